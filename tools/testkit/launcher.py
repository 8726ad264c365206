"""Starts and stops brokers and other servers for the Python test suites and benchmarks.

Uses only the standard library, because each suite has its own virtual environment. Scripts add this directory to `sys.path`.
"""

import contextlib
import json
import os
import random
import select
import signal
import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, Self, TypeVar

# Below the ephemeral range, so that no outgoing connection takes a port during a restart.
PORTS = range(10_000, 32_000)
# With these settings the broker chooses its ports, and reports them in its ready line.
LOOPBACK_LISTENERS = dict.fromkeys(("quic", "kafka", "http"), "127.0.0.1:0")
START_SECONDS = 90.0
STOP_SECONDS = 20.0
POLL_SECONDS = 0.05
LOG_TAIL_CHARACTERS = 4000

T = TypeVar("T")
Argument = str | Path

_allocated_ports: set[int] = set()


class Violation(AssertionError):
    """A check has failed, or a wait has timed out."""


class BrokerError(Violation):
    """A server did not start, exited unexpectedly, or did not exit."""


def free_port() -> int:
    """Returns a loopback port that is free for TCP and UDP, and that this process has not been given before."""
    while True:
        # Scripts with the same seed must not choose the same ports.
        port = random.SystemRandom().choice(PORTS)
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp, contextlib.suppress(OSError):
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
            if port not in _allocated_ports:
                _allocated_ports.add(port)
                return port


def wait_until(condition: Callable[[], T], description: str | Callable[[], str], seconds: float = 15.0, pause: float = POLL_SECONDS) -> T:
    """Returns the first true value of `condition`, or raises `Violation`. A callable description is evaluated after the timeout."""
    deadline = time.monotonic() + seconds
    while not (value := condition()):
        if time.monotonic() > deadline:
            raise Violation(f"timed out after {seconds:g} s: {description() if callable(description) else description}")
        time.sleep(pause)
    return value


def clean_environment(config_home: Path | None = None) -> dict[str, str]:
    """Returns the environment without the caller's Millrace settings. millctl keeps its files in `config_home`."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith("MILLRACE_")}
    return environment | ({"XDG_CONFIG_HOME": str(config_home)} if config_home else {})


class Server:
    """A child process that can be restarted. As a context manager, it is started and finally killed.

    Output is appended to `log_path`, or goes to the caller's streams if that is None. `options` are passed to `subprocess.Popen`.
    """

    def __init__(self, command: Sequence[Argument], log_path: Path | None, environment: Mapping[str, str] | None = None, **options: Any) -> None:
        self.command, self.log_path = [str(word) for word in command], log_path
        self._options = {"env": environment, **options}
        self._process: subprocess.Popen[bytes] | None = None
        self._log_start = 0

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def start(self) -> None:
        """Starts the process without waiting for it."""
        assert not self.is_running(), "the server is already running"
        with open(self.log_path, "ab") if self.log_path else contextlib.nullcontext() as log:
            self._log_start = log.tell() if log else 0
            streams: dict[str, Any] = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log}
            self._process = subprocess.Popen(self.command, **(streams | self._options))

    def wait_until(self, condition: Callable[[], object], description: str, seconds: float, pause: float = POLL_SECONDS) -> None:
        """Like the function `wait_until`, but also fails when the process exits, and reports the end of its log."""

        def holds() -> object:
            if not (value := condition()) and not self.is_running():
                raise self._error(f"exited with {self.process.returncode}: {description}")
            return value

        wait_until(holds, lambda: str(self._error(description)), seconds, pause)

    def signal(self, number: int) -> None:
        self.process.send_signal(number)

    def wait(self, seconds: float = STOP_SECONDS) -> int:
        """Waits until the process exits, and returns its exit code."""
        try:
            return self.process.wait(seconds)
        except subprocess.TimeoutExpired:
            raise self._error(f"still running after {seconds:g} s") from None

    def stop(self, seconds: float = STOP_SECONDS) -> None:
        """Sends SIGTERM, and kills the process if it does not exit. To check for a clean shutdown, use `signal` and `wait`."""
        if self.is_running():
            self.signal(signal.SIGTERM)
            with contextlib.suppress(BrokerError):
                self.wait(seconds)
        self.kill()

    def kill(self) -> None:
        if self.is_running():
            self.process.kill()
            self.process.wait()

    @property
    def process(self) -> subprocess.Popen[bytes]:
        assert self._process, "the server has not been started"
        return self._process

    @property
    def pid(self) -> int:
        return self.process.pid

    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    def exit_code(self) -> int | None:
        """Returns None while the process runs, and before its start."""
        return self._process.poll() if self._process else None

    def log(self) -> str:
        """Returns the log since the last start."""
        if not (self.log_path and self._process):
            return ""
        with open(self.log_path, "rb") as log:
            log.seek(self._log_start)
            return log.read().decode(errors="replace")

    def _error(self, problem: str) -> BrokerError:
        return BrokerError(f"{problem} ({self.log_path or ' '.join(self.command)})\n{self.log()[-LOG_TAIL_CHARACTERS:]}".rstrip())


class Broker(Server):
    """A Millrace broker, or another server that prints its ready line: `ready NAME=HOST:PORT ...`.

    `settings` are passed as flags. `prefix` is a command that executes the program, such as `ip netns exec NAME`.
    As a context manager, it also waits for the ready line.
    """

    def __init__(
        self,
        program: Argument,
        log_path: Path | None,
        *,
        data_directory: Path | None = None,
        arguments: Sequence[Argument] = (),
        settings: Mapping[str, object] | None = None,
        environment: Mapping[str, str] | None = None,
        prefix: Sequence[Argument] = (),
        **options: Any,
    ) -> None:
        settings = {**({"data.dir": data_directory} if data_directory else {}), **(settings or {})}
        flags = [f"--{key.replace('.', '-')}={value}" for key, value in settings.items()]
        super().__init__([*prefix, program, *arguments, *flags], log_path, environment, stdout=subprocess.PIPE, **options)
        self.addresses: dict[str, str] = {}

    def __enter__(self) -> Self:
        self.start()
        try:
            self.wait_until_ready()
        except BaseException:
            self.kill()
            raise
        return self

    def wait_until_ready(self, seconds: float = START_SECONDS) -> None:
        """Reads the ready line into `addresses`. Call it once after each start."""
        output, line, deadline = self.process.stdout, b"", time.monotonic() + seconds
        assert output, "a broker's standard output is a pipe"
        while not line.endswith(b"\n"):
            # Unlike `select`, `poll` accepts file descriptors above 1023.
            poller = select.poll()
            poller.register(output, select.POLLIN)
            if not poller.poll(max(0, deadline - time.monotonic()) * 1000):
                raise self._error(f"the broker was not ready within {seconds:g} s")
            if not (piece := os.read(output.fileno(), 4096)):
                raise self._error(f"the broker exited with {self.wait()} before it was ready")
            line += piece
        self.addresses = dict(word.split("=", 1) for word in line.decode().split() if "=" in word)


class LocalCluster:
    """Three brokers that `millctl cluster up` runs in `directory`. `arguments` are further options of that command."""

    NODES = 3
    COMMAND_SECONDS = 120

    def __init__(self, millctl: Path, program: Path, directory: Path, environment: Mapping[str, str], arguments: Sequence[str] = ()) -> None:
        self._millctl, self.directory = millctl, directory
        self.environment = {**environment, "MILLRACE_BIN": str(program)}
        try:
            # The `id`, `pid` and listener addresses of each broker.
            self.brokers: list[dict[str, Any]] = json.loads(self._run("up", "--nodes", str(self.NODES), "--detach", "--json", *arguments))
        except BaseException:
            with contextlib.suppress(BrokerError):
                self.stop()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        self._run("down")

    def addresses(self, listener: str) -> str:
        """Returns the addresses of one listener of all brokers, separated by commas."""
        return ",".join(broker[listener] for broker in self.brokers)

    def _run(self, *arguments: str) -> str:
        command = [str(self._millctl), "cluster", *arguments, "--dir", str(self.directory)]
        try:
            result = subprocess.run(command, env=self.environment, capture_output=True, text=True, timeout=self.COMMAND_SECONDS)
        except (OSError, subprocess.TimeoutExpired) as error:
            raise BrokerError(f"millctl cluster {arguments[0]} failed: {error}") from error
        if result.returncode:
            raise BrokerError(f"millctl cluster {arguments[0]} failed: {result.stderr.strip()}")
        return result.stdout
