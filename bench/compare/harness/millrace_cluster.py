"""Three brokers of Millrace on loopback, as `millctl cluster up` makes them."""

import pathlib
import time

import launcher


class MillraceCluster(launcher.LocalCluster):
    """Runs until it is stopped. `tool` is millctl, `binary` the broker."""

    def __init__(self, config: str, directory: pathlib.Path, tool: pathlib.Path, binary: pathlib.Path) -> None:
        began = time.monotonic()
        super().__init__(tool, binary, directory / "cluster", launcher.clean_environment())
        self.config, self.start_ms = config, (time.monotonic() - began) * 1000
        self.kafka, self.quic = self.brokers[0]["kafka"], self.brokers[0]["quic"]
        self.pids = [broker["pid"] for broker in self.brokers]
        host, port = self.kafka.rsplit(":", 1)
        self.address = host, int(port)
