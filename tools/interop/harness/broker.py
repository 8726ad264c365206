"""Starts the broker that the clients talk to: Millrace, a cluster of it, Apache Kafka, or one that runs already."""

import contextlib
import os
import pathlib
import shutil
import subprocess
import sys
import tempfile

import launcher
from launcher import BrokerError

from . import install


class Broker(launcher.Broker):
    """A broker as a child process; `bootstrap` is its Kafka listener's HOST:PORT, and `quic` and `http` those of its others if it has any."""

    def __init__(self, command, log, **options):
        pathlib.Path(log).write_bytes(b"")
        # It gets no terminal's signals: it is stopped here, when the drivers are through. `apache/start` exits when its input closes.
        super().__init__(command[0], log, arguments=command[1:], stdin=subprocess.PIPE, start_new_session=True, **options)
        try:
            self.start()
            self.wait_until_ready()
            if "kafka" not in self.addresses:
                raise BrokerError(f"the broker's ready line names no Kafka listener: {self.addresses}")
        except BaseException:
            self.stop()
            raise
        self.bootstrap, self.quic, self.http = self.addresses["kafka"], self.addresses.get("quic"), self.addresses.get("http")


class Millrace(Broker):
    """The binary, with data in a directory of its own on the disk that holds the cache (direct I/O needs a real one)."""

    # Short times for tests; everything else as a user finds it.
    SETTINGS = {
        "cores": "2",
        **launcher.LOOPBACK_LISTENERS,
        "group.streams.heartbeat.interval.ms": "500",
        "group.streams.session.timeout.ms": "6000",
        "group.streams.initial.rebalance.delay.ms": "0",
        "group.initial.rebalance.delay.ms": "0",
        "group.share.min.record.lock.duration.ms": "1000",
        "group.consumer.heartbeat.interval.ms": "500",
        "group.consumer.session.timeout.ms": "6000",
    }

    def __init__(self, binary, log, arguments=(), overrides=None):
        self.binary = pathlib.Path(binary)
        install.CACHE.mkdir(parents=True, exist_ok=True)
        self.data = tempfile.mkdtemp(prefix="data-", dir=install.CACHE)
        super().__init__([binary, *arguments], log, data_directory=self.data, settings={**self.SETTINGS, **(overrides or {})})

    def stop(self):
        super().stop()
        shutil.rmtree(self.data, ignore_errors=True)


class Cluster(launcher.LocalCluster):
    """Three brokers of the same build, each in a rack of its own, as `millctl cluster up` starts them."""

    def __init__(self, binary):
        install.CACHE.mkdir(parents=True, exist_ok=True)
        data = tempfile.mkdtemp(prefix="cluster-", dir=install.CACHE)
        racks = [f"rack-{number}" for number in range(1, self.NODES + 1)]
        super().__init__(pathlib.Path(binary).with_name("millctl"), binary, data, os.environ, ["--racks", ",".join(racks)])
        self.brokers = [{**{key: each[key] for key in ("id", "pid", "kafka", "http")}, "rack": rack} for each, rack in zip(self.brokers, racks)]
        self.bootstrap = self.addresses("kafka")

    def is_running(self):
        return any(pathlib.Path(f"/proc/{each['pid']}").exists() for each in self.brokers)

    def stop(self):
        with contextlib.suppress(BrokerError):
            super().stop()
        shutil.rmtree(self.directory, ignore_errors=True)


class Apache(Broker):
    CLUSTER_ID = "bWlsbHJhY2UtaW50ZXJvcA"
    # The directory whose pom.xml has the broker of each version.
    PACKAGES = {"3.9": "java-3.9", "4.3": "java-4", "4.4": "apache"}
    DEFAULT_VERSION = "4.3"

    def __init__(self, log, arguments=()):
        super().__init__([sys.executable, install.HERE / "apache" / "start", *arguments], log)


class Running:
    """A broker that somebody else started."""

    def __init__(self, bootstrap):
        self.bootstrap = bootstrap

    def is_running(self):
        return True

    def stop(self):
        pass
