"""Who gets in from another machine, and who from the broker's own: see `docs/security.md`, "Who has to log in".

The broker runs in a network namespace, joined to this one by a pair of links: to it, whoever comes from here is on another machine. That takes
root and `ip`; where there is none, the behaviour is passed over.
"""

import concurrent.futures
import dataclasses
import json
import os
import pathlib
import shutil
import signal
import subprocess
import tempfile
import types
import urllib.error
import urllib.request
from typing import Self

from harness import install
from harness.broker import Broker
from harness.driver import Absent, Context, check, equal, until

# For who is let in, and for who is not.
PATIENCE, SHORT_PATIENCE = 15, 3
# The ways of a Kafka client, by its settings.
NOBODY, PLAIN, SCRAM, ENCRYPTED = "without a login", "PLAIN", "SCRAM", "PLAIN over TLS"


@dataclasses.dataclass(frozen=True)
class Row:
    """Who gets in with a setting of `security`."""

    security: str
    # By which ways Kafka clients do.
    here: frozenset[str]
    elsewhere: frozenset[str]
    # Whether `millctl` does without a login, and whether pages are shown.
    millctl_here: bool
    millctl_elsewhere: bool


EVERYBODY = frozenset({NOBODY})
BEFORE = Row("auto", EVERYBODY, EVERYBODY, True, True)
AFTERWARDS = (
    Row("auto", frozenset({PLAIN, SCRAM, ENCRYPTED}), frozenset({SCRAM, ENCRYPTED}), True, False),
    Row("required", frozenset({PLAIN, SCRAM, ENCRYPTED}), frozenset({SCRAM, ENCRYPTED}), False, False),
    Row("open", EVERYBODY, EVERYBODY, True, True),
)


class Machine:
    """Another machine, from the beginning of a `with` to its end."""

    def __init__(self) -> None:
        number = os.getpid() % (1 << 14)
        # Addresses for tests of networks (RFC 2544), which nobody has.
        net, first = f"198.18.{number >> 6}", (number & 63) * 4
        self.ours, self.address = f"{net}.{first + 1}", f"{net}.{first + 2}"
        self.name = f"mri{os.getpid()}"
        self.inside = ["nsenter", f"--net=/run/netns/{self.name}"]

    def __enter__(self) -> Self:
        missing = [tool for tool in ("ip", "nsenter") if shutil.which(tool) is None]
        if os.geteuid() != 0 or missing:
            raise Absent(f"passed over: another network needs {', '.join(missing) or 'root'}")
        try:
            self._ip("netns", "add", self.name)
            self._ip("link", "add", self.name, "type", "veth", "peer", "name", "eth0", "netns", self.name)
            self._ip("addr", "add", f"{self.ours}/30", "dev", self.name)
            self._ip("link", "set", self.name, "up")
            self._ip("-n", self.name, "addr", "add", f"{self.address}/30", "dev", "eth0")
            for link in ("lo", "eth0"):
                self._ip("-n", self.name, "link", "set", link, "up")
        except subprocess.CalledProcessError as error:
            self._remove()
            raise Absent(f"passed over: this machine has one network only: {error.stderr.strip()}") from error
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: types.TracebackType | None) -> None:
        self._remove()

    @staticmethod
    def _ip(*words: str) -> None:
        subprocess.run(["ip", *words], check=True, capture_output=True, text=True, timeout=PATIENCE)

    def _remove(self) -> None:
        for words in (("link", "del", self.name), ("netns", "del", self.name)):
            subprocess.run(["ip", *words], capture_output=True, timeout=PATIENCE)


class Served:
    """A broker on that machine, and clients of it on both."""

    def __init__(self, machine: Machine, programs: pathlib.Path, place: pathlib.Path) -> None:
        self.machine, self.place, self.millctl = machine, place, programs / "millctl"
        self.settings, self.secret = place / "server.properties", place / "admin.secret"
        self.settings.write_text("security=auto\n")
        command = [*machine.inside, str(programs / "millrace"), "--config", str(self.settings), "--data-dir", str(place / "data")]
        for listener in ("kafka", "quic", "http"):
            command += [f"--{listener}", "0.0.0.0:0"]
        self.broker = Broker([*command, "--cores", "1", "--shard-pinned", "false"], place / "log")
        said = (self.broker.bootstrap, self.broker.quic, self.broker.http)
        self.kafka, self.quic, self.http = (address.rsplit(":", 1)[1] for address in said)

    def log(self) -> str:
        return (self.place / "log").read_text()

    def at(self, is_here: bool, port: str) -> str:
        """The broker, as its own machine calls it, or this one."""
        return f"{'127.0.0.1' if is_here else self.machine.address}:{port}"

    def run(self, is_here: bool, *command: str) -> subprocess.CompletedProcess[str]:
        environment = {**os.environ, "MILLRACE_KNOWN_BROKERS": str(self.place / "known")}
        inside = self.machine.inside if is_here else []
        return subprocess.run([*inside, *command], env=environment, capture_output=True, text=True, timeout=4 * PATIENCE)

    def secure(self, security: str) -> None:
        """Changes the setting while the broker runs."""
        word = "reloaded; changed settings: security"
        before = self.log().count(word)
        self.settings.write_text(f"security={security}\n")
        os.kill(self.broker.process.pid, signal.SIGHUP)
        until(lambda: self.log().count(word) > before, f"security={security} is in force")

    def kcat(self, is_here: bool, way: str, wanted: bool) -> None:
        settings: dict[str, str] = {}
        if way != NOBODY:
            name, password = self.secret.read_text().strip().split(":", 1)
            settings = {"security.protocol": "SASL_PLAINTEXT", "sasl.username": name, "sasl.password": password}
            settings["sasl.mechanism"] = "SCRAM-SHA-512" if way == SCRAM else "PLAIN"
        if way == ENCRYPTED:
            settings |= {"security.protocol": "SASL_SSL", "ssl.ca.location": str(self.place / "data" / "tls" / "cert.pem")}
            settings["ssl.endpoint.identification.algorithm"] = "none"
        words = [word for setting in settings.items() for word in ("-X", "=".join(setting))]
        done = self.run(is_here, "kcat", "-L", "-m", str(PATIENCE if wanted else SHORT_PATIENCE), "-b", self.at(is_here, self.kafka), *words)
        said = f"a client {way}, {'on the same' if is_here else 'from another'} machine: {done.stdout}{done.stderr}"
        equal(done.returncode == 0, wanted, said)
        if way == PLAIN and not wanted:
            check("SCRAM-SHA-512" in done.stderr, f"the client does not say what it may use instead: {done.stderr}")

    def ask(self, is_here: bool, wanted: bool) -> None:
        """Without a login."""
        done = self.run(is_here, str(self.millctl), "cluster", "describe", "--broker", self.at(is_here, self.quic))
        equal(done.returncode == 0, wanted, f"millctl {'on the same' if is_here else 'from another'} machine: {done.stderr}")

    def page(self, path: str) -> int:
        """The status of a page that is asked for from another machine."""
        try:
            with urllib.request.urlopen(f"http://{self.at(False, self.http)}{path}", timeout=PATIENCE) as answer:
                return int(answer.status)
        except urllib.error.HTTPError as error:
            return error.code

    def look(self, row: Row) -> None:
        """Tries all ways, from both machines."""
        ways = (NOBODY,) if row.here == EVERYBODY else (NOBODY, PLAIN, SCRAM, ENCRYPTED)
        with concurrent.futures.ThreadPoolExecutor() as pool:
            tried = [
                pool.submit(self.kcat, is_here, way, way in allowed) for is_here, allowed in ((True, row.here), (False, row.elsewhere)) for way in ways
            ]
            for each in tried:
                each.result()
        self.ask(True, row.millctl_here)
        self.ask(False, row.millctl_elsewhere)
        equal((self.page("/healthz"), self.page("/metrics")), (200, 200 if row.millctl_elsewhere else 401), f"pages with security={row.security}")


def elsewhere(context: Context) -> None:
    programs = pathlib.Path(json.loads((context.secured / "broker.json").read_text())["millctl"]).parent
    with tempfile.TemporaryDirectory(dir=install.CACHE, prefix="elsewhere-") as place, Machine() as machine:
        served = Served(machine, programs, pathlib.Path(place))
        try:
            served.look(BEFORE)
            check("may read and delete everything" in served.log(), "the log does not say that the broker is open")
            made = served.run(
                True, str(served.millctl), "user", "create", "admin", "--save", str(served.secret), "--broker", served.at(True, served.quic)
            )
            check(made.returncode == 0, f"the first user is not made: {made.stderr}")
            for row in AFTERWARDS:
                if row.security != "auto":
                    served.secure(row.security)
                served.look(row)
        finally:
            served.broker.stop()
