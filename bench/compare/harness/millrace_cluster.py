"""Three brokers of Millrace on loopback, as `millctl cluster up` makes them."""

import os
import pathlib
import subprocess
import time

NODES = 3
TOOL_SECONDS = 120


class MillraceCluster:
    """Runs until it is stopped. `tool` is millctl, `binary` the broker."""

    def __init__(self, config: str, directory: pathlib.Path, tool: pathlib.Path, binary: pathlib.Path) -> None:
        self.config, self.directory, self.tool = config, directory / "cluster", tool
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("MILLRACE_")}
        self.environment["MILLRACE_BIN"] = str(binary)
        began = time.monotonic()
        self._cluster("up", "--nodes", str(NODES), "--detach")
        self.start_ms = (time.monotonic() - began) * 1000
        lines = (self.directory / "env").read_text().splitlines()
        told = dict(line.removeprefix("export ").split("=", 1) for line in lines if line.startswith("export "))
        self.kafka, self.quic = (told[name].split(",")[0] for name in ("BOOTSTRAP_SERVERS", "MILLRACE_BROKER"))
        self.pids = [int(file.read_text().split()[0]) for file in sorted(self.directory.glob("broker-*/pid"))]

    def stop(self) -> None:
        self._cluster("down")

    def _cluster(self, *arguments: str) -> None:
        command = [str(self.tool), "cluster", *arguments, "--dir", str(self.directory)]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, env=self.environment, timeout=TOOL_SECONDS)
