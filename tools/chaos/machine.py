"""Sets up what faults need of the machine around a cluster, and removes all of it again, also after a failure."""

import contextlib
import pathlib
import signal
import subprocess
from collections.abc import Iterator
from typing import Any

from access import Access
from cluster import SPARE, VOTERS, Cluster, data_places
from disks import DiskError, Disks
from network import Network, NetworkError
from throttles import Throttles


def skipped(what: str) -> None:
    subprocess.run([pathlib.Path(__file__).resolve().parents[1] / "skip", "chaos-faults", what], check=True)


def exit_on_signals() -> None:
    """Makes SIGTERM and SIGHUP unwind as Ctrl-C does: a file system that stays frozen blocks its processes for good."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)


def made(stack: contextlib.ExitStack, what: str, thing: Any, *arguments: Any) -> Any:
    """The network, disks or throttles, or None where the machine cannot make them."""
    stack.callback(thing.end)
    try:
        thing.begin(*arguments)
    except (NetworkError, DiskError) as error:
        skipped(f"{what}: {error}")
        return None
    return thing


@contextlib.contextmanager
def cluster_on_machine(binaries: pathlib.Path, directory: pathlib.Path, access: Access | None = None) -> Iterator[Cluster]:
    """A cluster that is not started yet. Its `network`, `disks` and `throttles` are None where the machine lacks them."""
    with contextlib.ExitStack() as stack:
        network = made(stack, "cut, lossy and slow links", Network((*VOTERS, SPARE)))
        disks = made(stack, "full, hung and slow disks", Disks(), data_places(directory))
        throttles = disks and made(stack, "slow disks", Throttles(disks))
        cluster = Cluster(binaries, directory, network, disks, access, throttles)
        stack.callback(cluster.end)
        # Before the brokers are killed: a process that waits for its disk does not end.
        if throttles:
            stack.callback(throttles.lift)
        if disks:
            stack.callback(disks.thaw_all)
        yield cluster
