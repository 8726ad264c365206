"""A share group with backoff and dead letters on a topic with delayed delivery, and the checks of its ledgers (queue_client.py)."""

import collections
import pathlib
import time

from clients import DELIVERED_WITHIN, HERE, STOPPED_WITHIN, Process
from cluster import VOTERS, Cluster, Violation

TOPIC, DEAD_LETTERS, GROUP = "jobs", "dlq.jobs", "workers"
WORKERS = 3
DRAINED_WITHIN = 120.0
RULES = {"scheduler": ["write", f"topic:{TOPIC}"], "worker": ["read", f"topic:{TOPIC}", f"group:{GROUP}"]}
GROUP_SETTINGS = (
    "share.auto.offset.reset=earliest",
    "share.record.lock.duration.ms=15000",
    "share.delivery.count.limit=10",
    "share.retry.backoff.ms=100",
    "share.retry.backoff.max.ms=1000",
    f"errors.deadletterqueue.topic.name={DEAD_LETTERS}",
    "errors.deadletterqueue.copy.record.enable=true",
)


def rows(process: Process, kind: str) -> list[list[str]]:
    """Returns the complete lines of one kind."""
    lines = process.ledger.read_text(encoding="utf-8").split("\n")[:-1]
    return [line.split()[1:] for line in lines if line.startswith(kind)]


class Queue:
    """The topics, the producer and the workers."""

    def __init__(self, cluster: Cluster, python: pathlib.Path) -> None:
        self.cluster = cluster
        replicated = ["--partitions", "3", "--replication-factor", "3", "--config", "min.insync.replicas=2"]
        for topic, setting in ((TOPIC, "delivery.delay.max.ms=60000"), (DEAD_LETTERS, "errors.deadletterqueue.group.enable=true")):
            cluster.patiently("topic create", "topic", "create", topic, *replicated, "--config", setting)
        cluster.patiently("queue alter", "queue", "alter", GROUP, *(f"--config={setting}" for setting in GROUP_SETTINGS))

        def start(name: str, user: str, role: str, *rest: str) -> Process:
            ledger = cluster.directory / "ledgers" / name
            command = [python, HERE / "queue_client.py", role, cluster.bootstrap(), TOPIC, ledger, *rest]
            return Process(name, command, ledger, cluster.as_user(user), True)

        self.producer = start("scheduler", "scheduler", "produce")
        self.workers = [start(f"worker-{number}", "worker", "work", GROUP) for number in range(WORKERS)]

    def check(self) -> int:
        """Stops the clients, checks all jobs, and returns their number."""
        self.producer.stop(DELIVERED_WITHIN)
        jobs = collections.Counter(job for (job,) in rows(self.producer, "s"))
        deadline = time.monotonic() + DRAINED_WITHIN
        while unfinished := self.unfinished(set(jobs)):
            if time.monotonic() > deadline:
                raise Violation(f"{len(unfinished)} jobs were neither accepted nor written as dead letters, for example {min(unfinished)}")
            time.sleep(1.0)
        for worker in self.workers:
            worker.stop(STOPPED_WITHIN)
        visible = collections.Counter(self.read(TOPIC))
        if visible != jobs:
            raise Violation(f"delayed records are missing: {list(jobs - visible)[:3]}, or duplicated: {list(visible - jobs)[:3]}")
        if twice := [job for job, count in collections.Counter(self.read(DEAD_LETTERS)).items() if count > 1]:
            raise Violation(f"{len(twice)} jobs have two dead letters, for example {twice[0]}")
        for job, received, _ in self.rows("d"):
            if int(received) < int(job.split(":")[2]):
                raise Violation(f"job {job} was delivered early, at {received}")
        # A deposed leader may still deliver a finished job, but only a current leader can confirm it.
        confirmed = collections.Counter(job for job, _, _ in self.rows("c"))
        if twice := [job for job, count in confirmed.items() if count > 1]:
            raise Violation(f"{len(twice)} jobs were confirmed twice, for example {twice[0]}")
        return len(jobs)

    def unfinished(self, jobs: set[str]) -> set[str]:
        """A confirmation can be lost with its connection, so a job counts as accepted once a worker has tried to accept it."""
        accepted = {job for job, _, count in self.rows("d") if ":accept:" in job or (":retry:" in job and count != "1")}
        return jobs - accepted - set(self.read(DEAD_LETTERS))

    def rows(self, kind: str) -> list[list[str]]:
        return [row for worker in self.workers for row in rows(worker, kind)]

    def read(self, topic: str) -> list[str]:
        return self.cluster.ask(VOTERS[0], "consume", topic, check=True).stdout.splitlines()
