"""The brokers: each is started in an empty directory, watched through /proc, and stopped by its process id."""

import argparse
import contextlib
import os
import pathlib
import shutil
import subprocess
import tempfile
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import launcher
from launcher import free_port

from . import control_groups, install, kafka_cluster, nats, proc, wire
from .millrace_cluster import MillraceCluster

READY_SECONDS = 60
STOP_SECONDS = 30

# A start is timed by asking for an answer this often.
ASK_SECONDS = 0.002

# What kafka-server-start.sh and kafka-run-class.sh give the JVM unless told otherwise.
BROKER_JVM = [
    "-Xmx1G",
    "-Xms1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
]


class Broker:
    """A running broker."""

    def __init__(self, config, server, port, directory):
        self.config, self.server, self.address, self.directory = config, server, ("127.0.0.1", port), directory
        self.start_ms: float | None = None
        self.ready_line_ms: float | None = None
        self.quic = self.http = None
        # What has to stand before a command for it to share the broker's memory.
        self.beside: list[str] = []

    @property
    def pids(self) -> list[int]:
        return [self.pid]

    @property
    def pid(self):
        return self.server.pid

    @property
    def kafka(self):
        return f"{self.address[0]}:{self.address[1]}"

    def create_topic(self, name: str, partitions: int, settings: Sequence[tuple[str, str]] = ()) -> None:
        wire.create_topic(self.address, name, partitions, settings=settings)

    def usage(self):
        """CPU-seconds so far, resident MiB, and resident MiB at the peak."""
        return (proc.cpu_seconds(self.pid), *proc.memory(self.pid))

    def start(self) -> None:
        """Starts the broker, and times its first response and Millrace's ready line."""
        answers = nats.answers if self.config.startswith("nats") else wire.answers
        began = time.monotonic()
        self.server.start()
        with ThreadPoolExecutor() as pool:
            reader = pool.submit(self._read_ready_line, began) if isinstance(self.server, launcher.Broker) else None
            self.server.wait_until(lambda: answers(self.address), f"{self.config} does not answer", READY_SECONDS, ASK_SECONDS)
            self.start_ms = (time.monotonic() - began) * 1000
            if reader:
                reader.result()

    def _read_ready_line(self, began: float) -> None:
        self.server.wait_until_ready(READY_SECONDS)
        self.ready_line_ms = (time.monotonic() - began) * 1000
        self.quic, self.http = self.server.addresses.get("quic"), self.server.addresses.get("http")

    def stop(self):
        self.server.stop(STOP_SECONDS)

    def empty_caches(self) -> None:
        """Evicts the data files from the page cache. Millrace restarts to lose its own caches, while Kafka keeps its compiled code."""
        if isinstance(self.server, launcher.Broker):
            self.stop()
            self.start()
        os.sync()
        for path in (self.directory / "data").rglob("*"):
            with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def _server(command, directory):
    return launcher.Server(command, directory / "broker.err", stdout=subprocess.DEVNULL)


def _prepare_kafka(config, directory, settings):
    port, controller_port = free_port(), free_port()
    kafka_settings(directory, (port, controller_port), settings)
    log_dirs = directory / "data"
    # What it makes is the same each time, so it runs once.
    template = install.PLACE / f"formatted-{install.kafka_version()}"
    if not template.exists():
        kafka_format(directory)
        shutil.copytree(log_dirs, template)
    else:
        shutil.copytree(template, log_dirs)
    return Broker(config, kafka_node(directory), port, directory)


def kafka_settings(directory, ports, more):
    """Writes the settings of a node: those of the distribution, and `more`, which overrule them."""
    port, controller_port = ports
    text = (install.HERE / "kafka" / "server.properties").read_text()
    text = "\n".join(line for line in text.splitlines() if not line.startswith("#"))
    text = text.format(port=port, controller_port=controller_port, log_dirs=directory / "data")
    text += "".join(f"\n{name}={value}" for name, value in more.items())
    (directory / "server.properties").write_text(text + "\n")


def kafka_format(directory):
    """Runs `kafka-storage format` for a node whose settings are written."""
    command = [
        "java",
        f"-Dlog4j2.configurationFile={install.HERE / 'kafka' / 'tools-log4j2.properties'}",
        "-cp",
        f"{install.kafka()}/*",
        "kafka.tools.StorageTool",
        "format",
        "-t",
        "bWlsbHJhY2UtY29tcGFyZQ",
        "-c",
        str(directory / "server.properties"),
    ]
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL)


def kafka_node(directory):
    """The server of a formatted node, not yet started."""
    logging = install.HERE / "kafka" / "broker-log4j2.properties"
    command = [
        "java",
        *BROKER_JVM,
        f"-Dkafka.logs.dir={directory}",
        f"-Dlog4j2.configurationFile={logging}",
        "-cp",
        f"{install.kafka()}/*",
        "kafka.Kafka",
        directory / "server.properties",
    ]
    return _server(command, directory)


def _prepare_millrace(config, directory, binary, flags, before):
    port = free_port()
    server = launcher.Broker(
        binary,
        directory / "broker.err",
        data_directory=directory / "data",
        arguments=flags,
        settings=launcher.LOOPBACK_LISTENERS | {"kafka": f"127.0.0.1:{port}"},
        environment=launcher.clean_environment(),
        prefix=before,
    )
    broker = Broker(config, server, port, directory)
    broker.beside = before
    return broker


def _prepare_nats(config, directory, is_durable):
    port = free_port()
    return Broker(config, _server([install.nats_server(), "-c", nats.settings(directory, port, is_durable)], directory), port, directory)


def _prepare_sink(config, directory, bench):
    port = free_port()
    return Broker(config, _server([bench, "sink", "--listen", f"127.0.0.1:{port}"], directory), port, directory)


def _binary(config: str, options: argparse.Namespace) -> pathlib.Path:
    """Returns the program of a configuration of Millrace."""
    if config == "earlier":
        return options.earlier_binary
    return options.cargo_binary if config == "millrace-cargo" else options.binary


def _prepare(config, directory, options, load, before):
    if config in ("millrace", "millrace-quic", "millrace-cargo", "portable"):
        flags = [*options.millrace_flag, *(["--io", "portable"] if config == "portable" else [])]
        return _prepare_millrace(config, directory, _binary(config, options), flags, before)
    if config == "earlier":
        return _prepare_millrace(config, directory, _binary(config, options), [], before)
    if config.startswith("nats"):
        return _prepare_nats(config, directory, is_durable=config == "nats-durable")
    if config == "sink":
        return _prepare_sink(config, directory, options.bench)
    flush = {"log.flush.interval.messages": 1} if config == "kafka-flush" else {}
    return _prepare_kafka(config, directory, dict(load.kafka_settings) | flush)


@contextlib.contextmanager
def running(config, options, load):
    """A fresh broker of a configuration, or three, answering and held to what the load says; stopped and removed at the end."""
    parent = pathlib.Path(options.dir)
    parent.mkdir(parents=True, exist_ok=True)
    directory = pathlib.Path(tempfile.mkdtemp(prefix=f"{config}.", dir=parent))
    broker: Broker | MillraceCluster | kafka_cluster.RunningKafkaCluster | None = None
    failed = True
    limits = contextlib.ExitStack()
    try:
        if load.is_replicated and config == "kafka":
            broker = kafka_cluster.RunningKafkaCluster(directory)
        elif load.is_replicated:
            broker = MillraceCluster(config, directory, options.binary.with_name("millctl"), _binary(config, options))
        else:
            before = control_groups.inside(limits.enter_context(control_groups.of_memory(load.memory))) if load.memory else []
            broker = alone = _prepare(config, directory, options, load, before)
            alone.start()
        assert broker is not None
        writes = options.writes_per_second or load.writes
        for pid in broker.pids if writes and config != "sink" else ():
            control_groups.put(limits.enter_context(control_groups.of_writes(directory, writes)), pid)
        yield broker
        failed = False
    finally:
        if broker is not None:
            broker.stop()
        limits.close()
        if not failed or not options.keep:
            shutil.rmtree(directory, ignore_errors=True)
        # What one broker left in the page cache must not be written back on the other's time.
        os.sync()
