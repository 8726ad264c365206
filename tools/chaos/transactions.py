"""What must hold of transactions: ledgers of producers against what readers of committed records find in the end, on each replica."""

import collections
import pathlib

from cluster import VOTERS, Cluster, Violation

TOPICS = ("pairs-a", "pairs-b")
PARTITIONS = 2
PRODUCERS = 2
RECORDS = 5


def create(cluster: Cluster, *settings: str) -> None:
    for topic in TOPICS:
        cluster.create(topic, PARTITIONS, "min.insync.replicas=2", *settings)


def found(cluster: Cluster, broker: int, topic: str) -> collections.Counter[tuple[str, int]]:
    """How many records of each transaction a reader finds, by producer and number; a record that is there twice is a violation."""
    asked = cluster.ask(broker, "consume", topic, "--from", "earliest", "--format", "%v\\n", check=True)
    lines = asked.stdout.splitlines()
    doubled = [line for line, count in collections.Counter(lines).items() if count > 1]
    if doubled:
        raise Violation(f"{topic} has {doubled[0]} twice")
    return collections.Counter((name, int(number)) for name, number, _ in (line.rsplit("-", 2) for line in lines))


def check(cluster: Cluster, ledgers: dict[str, pathlib.Path]) -> int:
    """Each transaction is whole in every topic, or in none; those that were committed are, those that were aborted are not. Returns
    how many were committed."""
    told = {
        (name, int(number)): kind
        for name, path in ledgers.items()
        for kind, number in (line.split() for line in path.read_text(encoding="utf-8").splitlines())
    }
    for broker in VOTERS:
        in_topics = [found(cluster, broker, topic) for topic in TOPICS]
        for transaction in {*told, *in_topics[0], *in_topics[1]}:
            counts = [topic[transaction] for topic in in_topics]
            name, number = transaction
            wanted = {"c": [RECORDS], "x": [0], "u": [0, RECORDS]}.get(told.get(transaction, "none"), [])
            if counts[0] not in wanted or len(set(counts)) > 1:
                kind = told.get(transaction, "not known")
                raise Violation(f"transaction {number} of {name} is {kind}, and its topics have {counts} of {RECORDS} records (broker {broker})")
    return sum(kind == "c" for kind in told.values())
