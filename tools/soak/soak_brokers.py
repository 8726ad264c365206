"""The broker processes of a soak, on loopback."""

import argparse
import json
import os
import random
import re
import socket
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

# Below the ports that Linux gives to outgoing connections.
PORTS = range(10_000, 32_000)
START_TIMEOUT_S = 120
STOP_TIMEOUT_S = 120
FAILURE = re.compile(r"^.*(Sanitizer|panicked|fatal signal)", re.MULTILINE)
REPORT_LINES = 80

# Small limits, so that every cache and log reaches its steady size during the warm-up.
SETTINGS: dict[str, object] = {
    "shard.pinned": False,
    "shard.tail.bytes": "1MiB",
    "shard.cache.bytes": "2MiB",
    "shard.recycle.bytes": "4MiB",
    "log.segment.bytes": "1MiB",
    "log.roll.ms": "15s",
    # Well above the session timeout of a group member, so that no record expires before it is read.
    "log.retention.ms": "120s",
    "log.retention.check.interval.ms": "2s",
    "auto.create.topics.enable": False,
    "offsets.topic.num.partitions": 4,
    "offsets.topic.segment.bytes": "1MiB",
    "transaction.state.log.num.partitions": 4,
    "transaction.state.log.segment.bytes": "1MiB",
}
# An instrumented broker is many times slower.
SANITIZED_SETTINGS: dict[str, object] = {"broker.session.timeout.ms": 10_000, "shutdown.timeout.ms": "90s", "shard.stall.ms": 10_000}


class Violation(Exception):
    """A check of the soak has failed."""


@dataclass
class Broker:
    id: int
    directory: Path
    ports: dict[str, int]
    process: subprocess.Popen[bytes] | None = None

    def address(self, listener: str) -> str:
        return f"127.0.0.1:{self.ports[listener]}"

    def log(self) -> str:
        return (self.directory / "broker.log").read_text(errors="replace")


def free_ports(count: int) -> list[int]:
    ports: set[int] = set()
    while len(ports) < count:
        port = random.choice(PORTS)
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        ports.add(port)
    return list(ports)


class Brokers:
    def __init__(self, directory: Path, options: argparse.Namespace) -> None:
        self.directory, self.options = directory, options
        self.replicas: int = min(options.brokers, 3)
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("MILLRACE_")}
        self.environment["XDG_CONFIG_HOME"] = str(directory / "config")
        ports = free_ports(3 * options.brokers)
        self.all = [
            Broker(number, directory / f"broker-{number}", {listener: ports.pop() for listener in ("quic", "kafka", "http")})
            for number in range(1, options.brokers + 1)
        ]

    def bootstrap(self, listener: str) -> str:
        return ",".join(broker.address(listener) for broker in self.all)

    def millctl(self, *arguments: str) -> list[str]:
        return [str(self.options.millctl), "--broker", self.bootstrap("quic"), *arguments]

    def start(self) -> None:
        """Starts all brokers and waits until each is ready."""
        cluster = self.cluster_settings() if len(self.all) > 1 else {}
        for broker in self.all:
            settings = SETTINGS | (SANITIZED_SETTINGS if self.options.sanitized else {}) | cluster.get(broker.id, {})
            settings |= {listener: broker.address(listener) for listener in broker.ports}
            settings |= {"node.id": broker.id, "data.dir": str(broker.directory / "data"), "cores": self.options.shards, "io": self.options.io}
            broker.directory.mkdir()
            config = broker.directory / "millrace.toml"
            config.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
            command = [self.options.bin / "millrace", "serve", "--config", config]
            with open(broker.directory / "broker.log", "ab") as log:
                broker.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, env=self.environment)
        deadline = time.monotonic() + START_TIMEOUT_S
        while not all("ready quic=" in broker.log() for broker in self.all):
            self.check()
            if time.monotonic() > deadline:
                raise Violation(f"the brokers are not ready after {START_TIMEOUT_S} s")
            time.sleep(0.2)

    def cluster_settings(self) -> dict[int, dict[str, object]]:
        nodes = ",".join(str(broker.id) for broker in self.all)
        command = [self.options.millctl, "certs", "--dir", self.directory / "certs", "--nodes", nodes, "--json"]
        certificates = json.loads(subprocess.run(command, check=True, capture_output=True, env=self.environment).stdout)
        files = {entry["id"]: entry for entry in certificates["brokers"]}
        return {
            broker.id: {
                "cluster.id": certificates["cluster_id"],
                "controller.quorum.voters": ",".join(f"{voter.id}@{voter.address('quic')}" for voter in self.all[:3]),
                "advertised.quic": broker.address("quic"),
                "tls.certificate.file": files[broker.id]["certificate"],
                "tls.key.file": files[broker.id]["key"],
                "tls.ca.file": certificates["authority"]["certificate"],
                "min.insync.replicas": 2,
            }
            for broker in self.all
        }

    def failure(self) -> str | None:
        """Describes the first crash, panic or sanitizer report, if there is one."""
        for broker in self.all:
            if broker.process is None:
                continue
            code, log = broker.process.poll(), broker.log()
            if found := FAILURE.search(log):
                return f"broker {broker.id} reports:\n" + "\n".join(log[found.start() :].splitlines()[:REPORT_LINES])
            if code:
                return f"broker {broker.id} has exited with {code}:\n" + "\n".join(log.splitlines()[-10:])
        return None

    def check(self) -> None:
        if failure := self.failure():
            raise Violation(failure)

    def stop(self) -> None:
        """Shuts the brokers down, which must be clean."""
        for process in self.processes():
            process.terminate()
        try:
            for process in self.processes():
                process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired as error:
            raise Violation(f"a broker has not stopped after {STOP_TIMEOUT_S} s") from error
        self.check()

    def kill(self) -> None:
        for process in self.processes():
            process.kill()
            process.wait()

    def processes(self) -> list[subprocess.Popen[bytes]]:
        return [broker.process for broker in self.all if broker.process]
