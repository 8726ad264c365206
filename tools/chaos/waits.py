"""How long a producer waits for each acknowledgement, and whether its records are stored exactly once."""

import collections
import pathlib
import statistics
import subprocess
import threading
import time

from cluster import Cluster, Violation, wait_until

HERE = pathlib.Path(__file__).resolve().parent
FIRST_WITHIN = 30.0


class TimedProducer:
    """`timed_client.py`, and the times that it has reported, by the number of the record."""

    def __init__(self, python: pathlib.Path, cluster: Cluster, topic: str, partitions: int, name: str, size: int) -> None:
        command = [str(python), str(HERE / "timed_client.py"), cluster.bootstrap(), topic, str(partitions), name, str(size)]
        self.name, self.partitions = name, partitions
        self.times: dict[str, dict[int, float]] = {"sent": {}, "acknowledged": {}, "failed": {}}
        self.child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self) -> None:
        for line in self.child.stdout or ():
            event, number, at = line.split()
            self.times[event][int(number)] = float(at)

    def await_every_partition(self) -> None:
        failure = f"the {self.name} producer cannot write to a healthy cluster"
        wait_until(lambda: all(number in self.times["acknowledged"] for number in range(self.partitions)), failure, FIRST_WITHIN)

    def stop(self) -> None:
        """Lets it deliver what it has sent, as far as it can."""
        self.child.stdin.close()
        self.reader.join()

    def kill(self) -> None:
        self.child.kill()
        self.child.wait()

    def spans(self, since: float, before: float = float("inf")) -> list[tuple[float, float]]:
        """When each record of a period was sent and acknowledged. One that never was counts until now."""
        now, acknowledged = time.monotonic(), self.times["acknowledged"]
        return [(at, acknowledged.get(number, now)) for number, at in self.times["sent"].items() if since <= at < before]

    def median(self, since: float, before: float) -> float:
        return statistics.median(end - begin for begin, end in self.spans(since, before))

    def audit(self, keys: collections.Counter[str]) -> tuple[int, int]:
        """How many of its records were not delivered, and how many are stored more than once."""
        copies = {number: keys[f"{self.name}-{number}"] for number in self.times["sent"]}
        lost = [number for number in self.times["acknowledged"] if not copies[number]]
        if lost:
            raise Violation(f"{len(lost)} acknowledged records are missing, for example {self.name}-{lost[0]}")
        return len(copies) - len(self.times["acknowledged"]), sum(count > 1 for count in copies.values())
