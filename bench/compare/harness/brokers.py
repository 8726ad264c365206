"""The brokers: each is started in an empty directory, watched through /proc, and stopped by its process id."""

import contextlib
import os
import pathlib
import shutil
import signal
import socket
import subprocess
import tempfile
import threading
import time
from collections.abc import Sequence

from . import control_groups, install, nats, proc, wire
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


def free_ports(count):
    """Ports that nobody listened on a moment ago."""
    sockets = [socket.socket() for _ in range(count)]
    for each in sockets:
        each.bind(("127.0.0.1", 0))
    ports = [each.getsockname()[1] for each in sockets]
    for each in sockets:
        each.close()
    return ports


class Broker:
    """A running broker."""

    def __init__(self, config, process, address, directory):
        self.config, self.process, self.address, self.directory = config, process, address, directory
        self.start_ms = None
        self.ready_line_ms = None
        self.quic = self.http = None
        # What has to stand before a command for it to share the broker's memory.
        self.beside: list[str] = []
        self.reader: threading.Thread | None = None

    @property
    def pids(self) -> list[int]:
        return [self.pid]

    @property
    def pid(self):
        return self.process.pid

    @property
    def kafka(self):
        return f"{self.address[0]}:{self.address[1]}"

    def create_topic(self, name: str, partitions: int, settings: Sequence[tuple[str, str]] = ()) -> None:
        wire.create_topic(self.address, name, partitions, settings=settings)

    def usage(self):
        """CPU-seconds so far, resident MiB, and resident MiB at the peak."""
        return (proc.cpu_seconds(self.pid), *proc.memory(self.pid))

    def _await_answer(self, began):
        answers = nats.answers if self.config.startswith("nats") else wire.answers
        while not answers(self.address):
            if self.process.poll() is not None:
                raise RuntimeError(f"{self.config} ended with {self.process.returncode}; see {self.directory}")
            if time.monotonic() - began > READY_SECONDS:
                raise RuntimeError(f"{self.config} did not answer within {READY_SECONDS} s")
            time.sleep(ASK_SECONDS)
        self.start_ms = (time.monotonic() - began) * 1000

    def stop(self):
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
            try:
                self.process.wait(STOP_SECONDS)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()


def _spawn(command, directory, **options):
    with open(directory / "broker.err", "wb") as errors:
        return subprocess.Popen([str(part) for part in command], stderr=errors, **options)


def _start_kafka(config, directory, flush):
    port, controller_port = free_ports(2)
    kafka_settings(directory, (port, controller_port), {"log.flush.interval.messages": 1} if flush else {})
    log_dirs = directory / "data"
    # What it makes is the same each time, so it runs once.
    template = install.PLACE / f"formatted-{install.kafka_version()}"
    if not template.exists():
        kafka_format(directory)
        shutil.copytree(log_dirs, template)
    else:
        shutil.copytree(template, log_dirs)
    began = time.monotonic()
    return Broker(config, kafka_node(directory), ("127.0.0.1", port), directory), began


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
    """The process of a formatted node."""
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
    return _spawn(command, directory, stdout=subprocess.DEVNULL)


def _start_millrace(config, directory, binary, flags, before):
    (port,) = free_ports(1)
    command = [
        *before,
        binary,
        "--data-dir",
        directory / "data",
        "--kafka",
        f"127.0.0.1:{port}",
        "--quic",
        "127.0.0.1:0",
        "--http",
        "127.0.0.1:0",
        *flags,
    ]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("MILLRACE_")}
    began = time.monotonic()
    process = _spawn(command, directory, stdout=subprocess.PIPE, env=environment, text=True)
    broker = Broker(config, process, ("127.0.0.1", port), directory)
    broker.beside = before

    def read_ready_line():
        line = process.stdout.readline()
        broker.ready_line_ms = (time.monotonic() - began) * 1000
        addresses = dict(part.split("=", 1) for part in line.split()[1:])
        broker.quic, broker.http = addresses.get("quic"), addresses.get("http")

    reader = threading.Thread(target=read_ready_line, daemon=True)
    reader.start()
    broker.reader = reader
    return broker, began


def _start_nats(config, directory, is_durable):
    (port,) = free_ports(1)
    settings = nats.settings(directory, port, is_durable)
    began = time.monotonic()
    return Broker(config, _spawn([install.nats_server(), "-c", settings], directory, stdout=subprocess.DEVNULL), ("127.0.0.1", port), directory), began


def _start_sink(config, directory, bench):
    (port,) = free_ports(1)
    began = time.monotonic()
    process = _spawn([bench, "sink", "--listen", f"127.0.0.1:{port}"], directory, stdout=subprocess.DEVNULL)
    return Broker(config, process, ("127.0.0.1", port), directory), began


def _start(config, directory, options, before):
    if config in ("millrace", "portable"):
        flags = [*options.millrace_flag, *(["--io", "portable"] if config == "portable" else [])]
        return _start_millrace(config, directory, options.binary, flags, before)
    if config == "earlier":
        return _start_millrace(config, directory, options.earlier_binary, [], before)
    if config.startswith("nats"):
        return _start_nats(config, directory, is_durable=config == "nats-durable")
    if config == "sink":
        return _start_sink(config, directory, options.bench)
    return _start_kafka(config, directory, flush=config == "kafka-flush")


@contextlib.contextmanager
def running(config, options, load):
    """A fresh broker of a configuration, or three, answering and held to what the load says; stopped and removed at the end."""
    parent = pathlib.Path(options.dir)
    parent.mkdir(parents=True, exist_ok=True)
    directory = pathlib.Path(tempfile.mkdtemp(prefix=f"{config}.", dir=parent))
    broker: Broker | MillraceCluster | None = None
    failed = True
    limits = contextlib.ExitStack()
    try:
        if load.is_replicated:
            binary = options.earlier_binary if config == "earlier" else options.binary
            broker = MillraceCluster(config, directory, options.binary.with_name("millctl"), binary)
        else:
            before = control_groups.inside(limits.enter_context(control_groups.of_memory(load.memory))) if load.memory else []
            alone, began = _start(config, directory, options, before)
            broker = alone
            alone._await_answer(began)
            if alone.reader:
                alone.reader.join(READY_SECONDS)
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
