"""A producer whose segments retention deletes and reuses, and the check that their old contents never return as records."""

from guest_machine import Shell, check

TOPIC = "retained"
BROKER_FLAGS = "--log-retention-check-interval-ms 200"
CHUNK_RECORDS = 50
PADDING = "0123456789" * 400


class RetainedLoad:
    """Writes consecutive numbers to one partition, so that the record at each offset is known."""

    def __init__(self) -> None:
        # The end of the records that were acknowledged or served.
        self.end = 0

    def start(self, shell: Shell) -> None:
        """Starts the producer, and returns once a new segment has taken the file of a deleted one."""
        if not self.end:
            shell.run(f"millctl topic create {TOPIC} --partitions 1 --config segment.bytes=1MiB --config retention.bytes=1MiB")
        records = f'seq $n $((n + {CHUNK_RECORDS - 1})) | sed "s/.*/offset=& {PADDING}/"'
        produce = f"{records} | millctl produce {TOPIC} --batch-bytes 65536"
        shell.run(f'(n={self.end}; while {produce}; do n=$((n + {CHUNK_RECORDS})); echo "!{TOPIC} $n"; done; echo !failed) & retaining=$!')
        pause = "kill -0 $retaining || break; sleep 0.1"
        shell.run(f"until find /data/broker -name '*.free' | grep . >/tmp/spare; do {pause}; done")
        shell.run(f"while [ -e $(head -n 1 /tmp/spare) ]; do {pause}; done")

    def collect(self, shell: Shell) -> None:
        """Takes this producer's acknowledgements from the shell's events."""
        self.end = max([self.end, *(int(event.split()[1]) for event in shell.events if event.startswith(TOPIC))])
        shell.events[:] = [event for event in shell.events if not event.startswith(TOPIC)]

    def verify(self, shell: Shell) -> None:
        offsets = []
        for line in shell.run(f"millctl consume {TOPIC} --format '%o %v\\n'").splitlines():
            offset = int(line.split(" ")[0])
            check(line == f"{offset} offset={offset} {PADDING}", f"{TOPIC} has another record at its offset: {line[:100]}")
            offsets.append(offset)
        check(offsets and offsets[-1] + 1 >= self.end, f"{TOPIC} ends with {offsets[-1:]}, below the acknowledged offset {self.end}")
        check(offsets == list(range(offsets[0], offsets[-1] + 1)), f"{TOPIC} has a gap")
        check(len(offsets) >= (1 << 19) // len(PADDING), f"{TOPIC} has retained only {len(offsets)} records")
        self.end = offsets[-1] + 1
