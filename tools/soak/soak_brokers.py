"""The broker processes of a soak, on loopback."""

import argparse
import json
import re
import signal
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "testkit"))
import launcher  # noqa: E402
from launcher import Violation  # noqa: E402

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


class Broker(launcher.Broker):
    def __init__(self, number: int, program: Path, directory: Path, environment: dict[str, str]) -> None:
        self.id, self.directory, self.config = number, directory, directory / "millrace.toml"
        self.ports = {listener: launcher.free_port() for listener in ("quic", "kafka", "http")}
        super().__init__(program, directory / "broker.log", arguments=["serve", "--config", self.config], environment=environment)

    def address(self, listener: str) -> str:
        return f"127.0.0.1:{self.ports[listener]}"


class Brokers:
    def __init__(self, directory: Path, options: argparse.Namespace) -> None:
        self.directory, self.options = directory, options
        self.replicas: int = min(options.brokers, 3)
        self.environment = launcher.clean_environment(directory / "config")
        numbers = range(1, options.brokers + 1)
        self.all = [Broker(number, options.bin / "millrace", directory / f"broker-{number}", self.environment) for number in numbers]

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
            broker.config.write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in settings.items()))
            broker.start()
        for broker in self.all:
            broker.wait_until_ready(START_TIMEOUT_S)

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
            code, log = broker.exit_code(), broker.log()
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
        for broker in self.all:
            broker.signal(signal.SIGTERM)
        for broker in self.all:
            broker.wait(STOP_TIMEOUT_S)
        self.check()

    def kill(self) -> None:
        for broker in self.all:
            broker.kill()
