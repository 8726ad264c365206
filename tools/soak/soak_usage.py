"""Samples the resources of each broker, and detects growth."""

import contextlib
import os
import subprocess
from dataclasses import dataclass
from pathlib import Path
from statistics import median

from soak_brokers import Broker, Brokers, Violation

MIB = 1 << 20
# Shorter runs cannot tell growth from the cycles of retention.
MIN_MEASURED_S = 120


@dataclass(frozen=True)
class Resource:
    """The median of the last quarter after the warm-up may exceed that of the first by `fraction` of it plus `slack`."""

    name: str
    fraction: float
    slack: float


MEMORY = Resource("resident MiB", 0.1, 4)
RESOURCES = (MEMORY, Resource("open files", 0.1, 10), Resource("files on disk", 0.1, 10), Resource("MiB on disk", 0.25, 16))


def measure(broker: Broker) -> list[float]:
    """One value for each of `RESOURCES`."""
    process = Path(f"/proc/{broker.pid}")
    resident = int((process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
    entries = size = 0
    for directory, directories, files in os.walk(broker.directory / "data"):
        entries += len(directories) + len(files)
        for name in files:
            with contextlib.suppress(FileNotFoundError):
                size += os.stat(os.path.join(directory, name)).st_blocks * 512
    return [resident / MIB, len(os.listdir(process / "fd")), entries, size / MIB]


class Usage:
    def __init__(self, brokers: Brokers, warm_up_s: int, checks_memory: bool) -> None:
        self.brokers, self.warm_up_s, self.checks_memory = brokers, warm_up_s, checks_memory
        self.samples: dict[int, list[tuple[float, list[float]]]] = {broker.id: [] for broker in brokers.all}
        self.file = brokers.directory / "usage.csv"
        self.file.write_text(",".join(["second", "broker", *(resource.name for resource in RESOURCES)]) + "\n")

    def sample(self, second: float) -> None:
        for broker in self.brokers.all:
            try:
                values = measure(broker)
            except OSError as error:
                raise Violation(f"broker {broker.id} has ended: {error}") from error
            self.samples[broker.id].append((second, values))
            with self.file.open("a") as file:
                print(f"{second:.0f}", broker.id, *(f"{value:.1f}" for value in values), sep=",", file=file)

    def latest(self) -> str:
        """The highest current value of any broker, for each resource."""
        columns = zip(*(samples[-1][1] for samples in self.samples.values()))
        return ", ".join(f"{max(column):.0f} {resource.name}" for resource, column in zip(RESOURCES, columns))

    def check(self) -> None:
        grown = []
        for broker, samples in self.samples.items():
            if samples[-1][0] < self.warm_up_s + MIN_MEASURED_S:
                cause = f"it takes more than {MIN_MEASURED_S} s after the warm-up of {self.warm_up_s} s"
                subprocess.run([Path(__file__).resolve().parents[1] / "skip", "soak-growth", cause], check=True)
                return
            columns = zip(*(values for second, values in samples if second >= self.warm_up_s))
            for resource, column in zip(RESOURCES, columns):
                quarter = len(column) // 4
                first, last = median(column[:quarter]), median(column[-quarter:])
                is_checked = self.checks_memory or resource is not MEMORY
                line = f"broker {broker}: {resource.name} {first:.0f} -> {last:.0f}"
                print(line + ("" if is_checked else " (not checked)"))
                if is_checked and last > first * (1 + resource.fraction) + resource.slack:
                    grown.append(line)
        if grown:
            raise Violation("growth after the warm-up: " + "; ".join(grown))
