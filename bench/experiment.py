"""Runs a new broker and its loads for `lessons`, `curves`, `cases` and `shapes`, and has their common command line."""

import argparse
import contextlib
import ctypes
import dataclasses
import json
import os
import pathlib
import platform
import subprocess
import sys
import tempfile
from collections.abc import Callable, Collection, Iterator
from typing import Any

from figures import ROOT, SLACK_SECONDS, NotMeasured

sys.path[:0] = [str(ROOT / "tools" / "chaos"), str(ROOT / "tools" / "testkit")]
import machine  # noqa: E402
from disks import DiskError, Disks  # noqa: E402
from launcher import Broker, BrokerError, clean_environment, free_port  # noqa: E402
from throttles import Throttles  # noqa: E402

CORES = len(os.sched_getaffinity(0))
MACHINE = f"{CORES} {platform.machine()} cores, Linux {platform.release().split('-')[0]}"
PLACE = f"One broker and the load share {MACHINE}, and use loopback."
PR_SET_THP_DISABLE = 41
# The load generator reports a lower fraction of the offered rate as not reached.
SUSTAINED = 0.95

Report = dict[str, Any]


@dataclasses.dataclass(frozen=True)
class Setup:
    """A broker's flags and surroundings."""

    flags: str = ""
    protocol: str = "kafka"
    # Puts the data on a loop device with this limit, where 0 is unlimited. Needs root.
    iops: int | None = None
    # Arguments of `ip link set lo`, in a new network namespace. Needs root.
    loopback: str = ""
    huge_pages: bool = True


class Experiment:
    """A running broker with an empty data directory. `cleanup` ends it and its loads, and removes its files."""

    def __init__(self, cleanup: contextlib.ExitStack, setup: Setup, options: argparse.Namespace) -> None:
        self._cleanup, self._programs = cleanup, options.bin
        self.directory = pathlib.Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="millrace-experiment.", dir=options.dir)))
        self._environment = clean_environment(self.directory)
        prefix = [] if setup.iops is None else self._mount(setup.iops)
        if setup.loopback:
            prefix += ["unshare", "--net", "sh", "-c", f'ip link set lo up {setup.loopback} && exec "$@"', "sh"]
        # Kafka uses the TCP port and QUIC the UDP port.
        self._address = f"127.0.0.1:{free_port()}"
        self.broker = Broker(
            options.bin / "millrace",
            self.directory / "log",
            data_directory=self.directory / "data",
            arguments=["serve", f"--kafka={self._address}", f"--quic={self._address}", "--http=none", *setup.flags.split()],
            environment=self._environment,
            prefix=prefix,
            preexec_fn=None if setup.huge_pages else _disable_huge_pages,
        )
        cleanup.enter_context(self.broker)
        self._target = f"{'--kafka' if setup.protocol == 'kafka' else '--broker'} {self._address} --broker-pid {self.broker.pid}"
        self._inside = ["nsenter", f"--net=/proc/{self.broker.pid}/ns/net"] if setup.loopback else []

    def limit_iops(self, iops: int) -> None:
        self._throttles.limit(1, iops)

    def start(self, load: str) -> Callable[[], Report]:
        """Starts `millrace-bench produce` with these flags. Returns a function that waits for its report."""
        command = [*self._inside, self._programs / "millrace-bench", *f"produce {load} {self._target} --progress 0 --json".split()]
        process = self._cleanup.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=self._environment))
        self._cleanup.callback(process.kill)

        def finish() -> Report:
            output, errors = process.communicate(timeout=SLACK_SECONDS + _seconds(load))
            # A missed rate also sets the exit code, but is a result.
            report = json.loads(output or "{}")
            if not report.get("records") or report["errors"]:
                raise NotMeasured(f"the load failed: {errors.decode().strip() or report.get('errors') or 'no record was acknowledged'}")
            return report

        return finish

    def measure(self, load: str) -> Report:
        return self.start(load)()

    def millctl(self, arguments: str) -> str:
        """Runs `millctl` in the experiment's directory, and returns its standard output."""
        command = [*self._inside, self._programs / "millctl", "--broker", self._address, *arguments.split()]
        done = subprocess.run(command, check=False, capture_output=True, text=True, env=self._environment, cwd=self.directory, timeout=SLACK_SECONDS)
        if done.returncode:
            raise NotMeasured(f"millctl {arguments}: {done.stderr.strip()}")
        return done.stdout

    def _mount(self, iops: int) -> list[str]:
        """Returns the prefix of a command to which the limit applies."""
        disks = Disks()
        self._cleanup.callback(disks.end)
        disks.begin({1: self.directory / "data"})
        self._throttles = Throttles(disks)
        self._cleanup.callback(self._throttles.end)
        self._throttles.begin()
        self.limit_iops(iops)
        return self._throttles.inside(1)


def _disable_huge_pages() -> None:
    if ctypes.CDLL(None).prctl(PR_SET_THP_DISABLE, *map(ctypes.c_ulong, (1, 0, 0, 0))) != 0:
        raise OSError("cannot disable huge pages")


def _seconds(load: str) -> float:
    """Returns an upper bound of the planned time of a load whose length comes from `timing`."""
    return sum(float(word.removesuffix("ms")) / 1000 for word in load.split() if word.endswith("ms")) * (1 + load.count(","))


@contextlib.contextmanager
def started(setup: Setup, options: argparse.Namespace) -> Iterator[Experiment]:
    with contextlib.ExitStack() as cleanup:
        yield Experiment(cleanup, setup, options)


def timing(warm_up: float, seconds: float) -> str:
    return f"--warm-up {warm_up * 1000:.0f}ms --duration {seconds * 1000:.0f}ms"


def round_rate(rate: float) -> int:
    """Rounds to two significant digits."""
    return max(1, int(float(f"{rate:.2g}")))


def is_sustained(report: Report) -> bool:
    return report["records_per_second"] >= SUSTAINED * report["target_rate"] and not any(report["lost"].values())


def parser(description: str | None, names: Collection[str], programs: str = "target/release") -> argparse.ArgumentParser:
    result = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    result.add_argument("names", nargs="*", metavar="NAME", help=f"of these, by default all: {', '.join(names)}")
    result.add_argument("--only", type=lambda text: text.split(","), default=[], metavar="NAME,...", help="the same as these names")
    result.add_argument("--bin", type=pathlib.Path, default=ROOT / programs, help=f"directory of the programs (default: {programs})")
    result.add_argument("--dir", type=pathlib.Path, help="a directory on the disk to measure (default: the temporary directory)")
    result.add_argument("--out", type=pathlib.Path, help="write charts to this directory, and leave docs unchanged")
    return result


def main(command_line: argparse.ArgumentParser, names: Collection[str], run: Callable[[str, argparse.Namespace], bool]) -> None:
    """Calls `run` for each selected name. Exits with 1 if one could not be measured, or returned False for an unexpected result."""
    options, failed = command_line.parse_args(), False
    options.bin, options.names = options.bin.resolve(), options.names + options.only
    if unknown := set(options.names) - set(names):
        command_line.error(f"unknown name: {', '.join(sorted(unknown))}")
    if getattr(options, "seconds", 1) <= 0:
        command_line.error("--seconds must be positive")
    machine.exit_on_signals()
    for name in options.names or names:
        try:
            if not run(name, options):
                print(f"{name}: the result is not the expected one", file=sys.stderr)
                failed = True
        except (NotMeasured, BrokerError, DiskError, OSError, subprocess.SubprocessError) as error:
            print(f"{name}: NOT MEASURED: {error}", file=sys.stderr)
            failed = True
    sys.exit(failed)
