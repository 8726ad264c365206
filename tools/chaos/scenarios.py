"""Faults that need a topic and a client of their own, and check the outcome themselves. Generators, as in `faults.py`."""

import contextlib
import os
import pathlib
import random
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from cluster import VOTERS, Violation

if TYPE_CHECKING:
    from faults import Stage

HERE = pathlib.Path(__file__).resolve().parent
# Longer than `replica.lag.time.max.ms`.
QUIET_SECONDS = 32.0
QUIET_PARTITIONS = 150
# Brokers must look for logs to compact this often, or an absence would have to last for minutes.
ABSENCE_SETTINGS = {"log.retention.check.interval.ms": 500}
COMPACTED = ("cleanup.policy=compact", "segment.bytes=65536", "min.cleanable.dirty.ratio=0.01", "delete.retention.ms=1000")
CROWD, CROWD_PARTITIONS, CROWD_RECORD_BYTES, CROWD_SECONDS = 60, 60, 900_000, 300
FILLERS, FILLER_BYTES, FILLER_INTERVAL = 40, 40_000, 0.2


@contextlib.contextmanager
def scripted(stage: "Stage", topic: str) -> Iterator[Callable[[str], None]]:
    """A function that has `scripted_client.py` carry out a command."""
    command = [str(stage.python), str(HERE / "scripted_client.py"), stage.cluster.bootstrap(), topic]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=stage.cluster.as_user("admin")) as child:

        def do(line: str) -> None:
            print(line, file=child.stdin, flush=True)
            if not child.stdout.readline():
                raise Violation(f"the client of {topic} failed at `{line}`")

        try:
            yield do
        finally:
            child.kill()


@contextlib.contextmanager
def busy_processors() -> Iterator[None]:
    """Keeps every processor busy. The loops end by themselves if this process is killed."""
    loop = f"import os\nwhile os.getppid() == {os.getpid()}: pass"
    children = [subprocess.Popen([sys.executable, "-c", loop]) for _ in range(2 * len(os.sched_getaffinity(0)))]
    try:
        yield
    finally:
        for child in children:
            child.kill()
            child.wait()


def quiet(stage: "Stage", chance: random.Random) -> Iterator[str]:
    """Partitions get no writes for a long time, then one each. No replica may leave an in-sync set, and no record may be duplicated.

    A busy machine makes it likely that the leader looks at its followers between the write and their reports.
    """
    cluster, topic = stage.cluster, f"quiet-{chance.getrandbits(32):x}"
    cluster.create(topic, QUIET_PARTITIONS)
    cluster.healthy()
    with scripted(stage, topic) as do:
        for partition in range(QUIET_PARTITIONS):
            do(f"send {partition} early-{partition} 10")
        until, before = time.monotonic() + QUIET_SECONDS, cluster.isr_changes()
        yield f"{QUIET_PARTITIONS} partitions for {QUIET_SECONDS:.0f} s"
        time.sleep(max(0.0, until - time.monotonic()))
        with busy_processors():
            for partition in range(QUIET_PARTITIONS):
                do(f"send {partition} late-{partition} 10")
    after, keys = cluster.isr_changes(), cluster.keys(topic)
    twice = [key for key, count in keys.items() if count > 1]
    if twice or len(keys) != 2 * QUIET_PARTITIONS:
        raise Violation(f"without a fault {len(twice)} records are stored twice and {2 * QUIET_PARTITIONS - len(keys)} are missing")
    if before != after:
        raise Violation(f"without a fault in-sync sets changed {after - before} times")
    cluster.patiently("topic delete", "topic", "delete", topic)


def crowd(stage: "Stage", chance: random.Random) -> Iterator[str]:
    """Many native consumers read a topic at once and overload all brokers. Each consumer must receive every record."""
    cluster, topic = stage.cluster, f"crowd-{chance.getrandbits(32):x}"
    cluster.create(topic, CROWD_PARTITIONS)
    with scripted(stage, topic) as do:
        for partition in range(CROWD_PARTITIONS):
            do(f"send {partition} large {CROWD_RECORD_BYTES}")
    command = [cluster.binaries / "millctl", "--broker", cluster.listen[VOTERS[0]]["quic"], "consume", topic, "--format", "%p\\n"]
    options = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, "env": cluster.as_user("admin")}
    with contextlib.ExitStack() as stack:
        consumers = [stack.enter_context(subprocess.Popen(command, **options)) for _ in range(CROWD)]
        for consumer in consumers:
            stack.callback(consumer.kill)
        yield f"{CROWD} consumers of {CROWD_PARTITIONS} partitions"
        for consumer in consumers:
            partitions, errors = consumer.communicate(timeout=CROWD_SECONDS)
            if consumer.returncode or sorted(map(int, partitions.split())) != list(range(CROWD_PARTITIONS)):
                raise Violation(f"a consumer did not receive every record: {errors}")
    cluster.patiently("topic delete", "topic", "delete", topic)


def absence(stage: "Stage", chance: random.Random) -> Iterator[str]:
    """A replica is away while a key is deleted, a transaction is aborted, and compaction may remove both markers. When it leads
    afterwards, a reader of committed records must see neither the key nor the aborted record.
    """
    cluster, topic, victim = stage.cluster, f"absence-{chance.getrandbits(32):x}", stage.victim(chance)
    others = [broker for broker in VOTERS if broker != victim]
    cluster.create(topic, 1, *COMPACTED)
    cluster.arrange(topic, [[*others, victim]])
    with scripted(stage, topic) as do:
        do("send 0 deleted 10")
        do("begin aborted")
        cluster.stop(victim)
        do("abort")
        do("send 0 deleted null")
        for _ in range(FILLERS):
            do(f"send 0 filler {FILLER_BYTES}")
            time.sleep(FILLER_INTERVAL)
        do("begin committed")
        do("commit")
    yield f"broker {victim}"
    cluster.start(victim)
    cluster.arrange(topic, [[victim, *others]])
    rows = cluster.ask(victim, "consume", topic, "--from", "earliest", "--format", "%k %v\\n", check=True).stdout.splitlines()
    values = dict(row.split(" ") for row in rows)
    found = sorted(key for key, value in values.items() if value.startswith("x"))
    if found != ["committed", "filler"]:
        raise Violation(f"after its absence broker {victim} serves the keys {found}, not only `committed` and `filler`")
    cluster.patiently("topic delete", "topic", "delete", topic)
