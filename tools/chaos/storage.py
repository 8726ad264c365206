"""Tiered storage and several data directories: their settings, faults and checks.

The store is a directory, which brokers in different network namespaces can all reach.
"""

import json
import pathlib
import random
import shutil
import time
from collections.abc import Iterator
from typing import Any

from cluster import Cluster, Violation

EVICTED_WITHIN = 90.0
# Short intervals and small objects, so that every fault meets uploads, commits and evictions.
BROKER_SETTINGS = {
    "remote.storage.object.bytes": 128 << 10,
    "remote.storage.upload.interval.ms": 500,
    "remote.storage.commit.interval.ms": 200,
    "remote.storage.delete.delay.ms": 2000,
    "remote.storage.snapshot.interval.ms": 1000,
    "log.retention.check.interval.ms": 500,
    # The free space of the host must not affect a test.
    "remote.storage.disk.limit.percent": 100,
}
TOPIC_SETTINGS = ("remote.storage.enable=true", "local.retention.bytes=0")


def bucket(cluster: Cluster) -> pathlib.Path:
    return cluster.directory / "bucket"


def add_bucket(cluster: Cluster) -> None:
    bucket(cluster).mkdir()
    cluster.settings({"remote.storage.url": f"file://{bucket(cluster)}", **BROKER_SETTINGS})


def add_directories(cluster: Cluster) -> None:
    """Gives each broker three directories on its file system. The first holds the metadata."""
    for broker in cluster.listen:
        data, file = cluster.place(broker) / "data", cluster.place(broker) / "millrace.toml"
        cluster.log_dirs[broker] = [data / name for name in "abc"]
        listed = ",".join(map(str, cluster.log_dirs[broker]))
        file.write_text(file.read_text().replace(f"data.dir = {json.dumps(str(data))}", f"log.dirs = {json.dumps(listed)}"))


def bucket_outage(stage: Any, _: random.Random) -> Iterator[str]:
    root = bucket(stage.cluster)
    away = root.rename(root.with_suffix(".away"))
    try:
        yield "all brokers"
    finally:
        away.rename(root)


def failed_directory(stage: Any, chance: random.Random) -> Iterator[str]:
    """A directory disappears under a running broker, and returns with the broker's next start."""
    cluster, victim = stage.cluster, stage.victim(chance)
    directory = chance.choice(cluster.log_dirs[victim][1:])
    away = directory.rename(directory.with_suffix(".away"))
    yield f"directory {directory.name} of broker {victim}"
    cluster.check_running()
    cluster.kill(victim)
    shutil.rmtree(directory, ignore_errors=True)
    away.rename(directory)
    cluster.start(victim)


def await_eviction(cluster: Cluster, topic: str) -> None:
    """Waits until every replica has evicted all but its last two segments, and some offset 0 is only in the store."""
    topic_id = json.loads(cluster.patiently("topic describe", "topic", "describe", topic, "--json").stdout)["id"]
    roots = [root for broker in cluster.running for root in cluster.log_dirs.get(broker, [cluster.place(broker) / "data"])]
    until = time.monotonic() + EVICTED_WITHIN
    while True:
        logs = {str(log): sorted(int(file.stem) for file in log.glob("*.log")) for root in roots for log in root.glob(f"logs/{topic_id}-*")}
        if all(len(bases) <= 2 for bases in logs.values()) and any(0 not in bases for bases in logs.values()):
            return
        if time.monotonic() > until:
            raise Violation(f"{topic} is not evicted after {EVICTED_WITHIN:.0f} s; its local segments begin at {logs}")
        time.sleep(0.2)
