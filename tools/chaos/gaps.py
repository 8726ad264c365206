"""How long a producer waits when the leader of its partition goes: the longest time between two of its records.

Of any cluster that can be asked for the leader of a topic's only partition (`leader`) and for its addresses (`bootstrap`), and that
lets a broker go (`signal`, `await_end`), has it come back (`start`) and waits until all is well (`healthy`).
"""

import contextlib
import itertools
import pathlib
import subprocess
import threading
import time

HERE = pathlib.Path(__file__).resolve().parent
BEFORE, AFTER = 1.5, 4.0
# The leader may be gone before the call that ends it has returned.
MARGIN = 0.2
# Acknowledgements come again when the last one is no older.
GOES_ON = 0.1
GOES_ON_WITHIN = 120.0
# What the native producer sends, and how often.
LINE, INTERVAL = "x" * 100 + "\n", 0.005


class KafkaLoad:
    """A producer of librdkafka, and when each of its records was acknowledged."""

    def __init__(self, python, cluster, topic):
        command = [str(python), str(HERE / "steady_client.py"), cluster.bootstrap(), topic]
        self.child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.acknowledged, self.failed = [], 0
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        for line in self.child.stdout:
            if line == "failed\n":
                self.failed += 1
            else:
                self.acknowledged.append(float(line))

    def await_going_on(self):
        until = time.monotonic() + GOES_ON_WITHIN
        while not self.acknowledged or time.monotonic() - self.acknowledged[-1] > GOES_ON:
            if self.child.poll() is not None or time.monotonic() > until:
                raise RuntimeError(f"nothing is acknowledged any more; {len(self.acknowledged)} records were, {self.failed} failed")
            time.sleep(GOES_ON / 2)

    def stop(self):
        self.child.stdin.close()
        self.reader.join()
        if self.child.wait() != 0 or self.failed:
            raise RuntimeError(f"{self.failed} records failed; the client ended with {self.child.returncode}")
        return self.acknowledged


class NativeLoad:
    """`millctl produce`, which does not say when a record was acknowledged. So the topic is to have the time of the append in each."""

    def __init__(self, cluster, topic):
        self.cluster, self.topic, self.stopping = cluster, topic, threading.Event()
        self.child = subprocess.Popen(
            self.command("produce"), stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True, env=cluster.environment
        )
        self.writer = threading.Thread(target=self.write, daemon=True)
        self.writer.start()

    def command(self, *arguments):
        broker = min(self.cluster.running)
        return [str(self.cluster.binaries / "millctl"), "--broker", self.cluster.listen[broker]["quic"], *arguments, self.topic]

    def write(self):
        # If it ends, its exit code says so.
        with contextlib.suppress(BrokenPipeError):
            while not self.stopping.wait(INTERVAL) and self.child.poll() is None:
                self.child.stdin.write(LINE)
                self.child.stdin.flush()

    def await_going_on(self):
        """It is not known. What it has sent is awaited when it stops."""

    def stop(self):
        self.stopping.set()
        self.writer.join()
        _, said = self.child.communicate(timeout=GOES_ON_WITHIN)
        if self.child.returncode != 0:
            raise RuntimeError(f"millctl produce: {said.strip()}")
        read = subprocess.run(
            [*self.command("consume"), "--format", "%t\\n"],
            capture_output=True,
            text=True,
            check=True,
            timeout=GOES_ON_WITHIN,
            env=self.cluster.environment,
        )
        clocks = time.time() - time.monotonic()
        return [int(line) / 1000 - clocks for line in read.stdout.split()]


def gap(cluster, topic, begin_load, number):
    """Ends the leader with a signal under a load, and says how long the gap was. Each time a new client, for librdkafka waits ever
    longer for a broker whose end it has met (reconnect.backoff.max.ms).
    """
    load = begin_load(cluster, topic)
    try:
        load.await_going_on()
        time.sleep(BEFORE)
        leader, began = cluster.leader(topic), time.monotonic()
        cluster.signal(leader, number)
        time.sleep(AFTER)
        load.await_going_on()
        stored = load.stop()
    finally:
        load.child.kill()
        load.child.wait()
    cluster.await_end(leader)
    cluster.start(leader)
    cluster.healthy()
    since = [at for at in stored if at > began - MARGIN]
    return max(after - before for before, after in itertools.pairwise(since))
