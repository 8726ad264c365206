"""The results of a lesson, as `millrace-bench compare` judges them, and their statement in words."""

import dataclasses
import json
import pathlib
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from typing import Any, Literal

from experiment import Report

# An interval that includes 1 shows that nothing changed only if it lies within this factor.
NARROW = 1.15

# The reports of the baseline and then of the technique, by label.
Runs = dict[str, list[Report]]


@dataclasses.dataclass(frozen=True)
class Figure:
    title: str
    unit: str
    # Its name in the output of `millrace-bench compare`.
    key: str
    read: Callable[[Report], float]
    is_paced: bool = False


THROUGHPUT = Figure("Throughput", "MB/s", "throughput", lambda report: report["megabytes_per_second"])
CPU = Figure("Broker CPU time per record", "µs", "CPU per record", lambda report: 1e6 * report["usage"]["broker"]["cpu_seconds"] / report["records"])
PACED_CPU = dataclasses.replace(CPU, is_paced=True)
MEDIAN = Figure("Median latency", "ms", "ack p50", lambda report: report["ack_latency"]["p50_us"] / 1e3, is_paced=True)


class Results:
    """Compares the runs at full speed and those at a fixed rate, as far as `figures` need them."""

    def __init__(self, bench: pathlib.Path, figures: Sequence[Figure], full_speed: Runs, paced: Runs) -> None:
        self.figures = figures
        self._runs = {figure: paced if figure.is_paced else full_speed for figure in figures}
        self._compared = {figure: compare(bench, runs)[figure.key] for figure, runs in self._runs.items()}
        self.pairs = len(self._reports(figures[0])) // 2

    def values(self, figure: Figure) -> dict[str, list[float]]:
        return {label: [figure.read(report) for report in reports] for label, reports in self._runs[figure].items()}

    def cpu_shares(self, user: Literal["stolen", "other"]) -> list[float]:
        usages = [report["usage"] for figure in {it.is_paced: it for it in self.figures}.values() for report in self._reports(figure)]
        return [usage[f"{user}_cpu_seconds"] / usage["seconds"] / usage["cpus"] for usage in usages]

    def verdict(self, figure: Figure) -> str:
        """Returns `higher`, `lower`, `no change` or `not determined`."""
        compared = self._compared[figure]
        if compared["verdict"] != "noise":
            return "higher" if compared["ratio"] > 1 else "lower"
        return "no change" if 1 / NARROW <= compared["interval"]["low"] and compared["interval"]["high"] <= NARROW else "not determined"

    def title(self, figure: Figure) -> str:
        rate = self._reports(figure)[0]["target_rate"]
        return f"{figure.title} at {f'{rate:,} records/s' if rate else 'full speed'}"

    def ratio(self, figure: Figure) -> str:
        return f"× {self._compared[figure]['ratio']:.2f} ({self._interval(figure)}), {self.verdict(figure)}"

    def statement(self) -> str:
        baseline, technique = self._runs[self.figures[0]]
        lines = (f"- {self.title(figure)} {self._change(figure)} (ratio {self._interval(figure)})." for figure in self.figures)
        return "\n".join([f"**Result** for {technique} instead of {baseline}:", "", *lines])

    def _reports(self, figure: Figure) -> list[Report]:
        return [report for reports in self._runs[figure].values() for report in reports]

    def _interval(self, figure: Figure) -> str:
        return "{low:.2f} to {high:.2f}".format(**self._compared[figure]["interval"])

    def _change(self, figure: Figure) -> str:
        ratio, verdict = self._compared[figure]["ratio"], self.verdict(figure)
        if verdict in ("higher", "lower"):
            return f"is {ratio:.1f} times as high" if ratio >= 2 else f"is {abs(ratio - 1):.0%} {verdict}"
        return "shows no change" if verdict == "no change" else "is not determined"


def compare(bench: pathlib.Path, runs: Runs) -> dict[str, Any]:
    """Returns the compared figures by name."""
    with tempfile.TemporaryDirectory() as directory:
        files = [pathlib.Path(directory, name) for name in ("baseline", "technique")]
        for file, reports in zip(files, runs.values()):
            file.write_text("\n".join(map(json.dumps, reports)), encoding="utf-8")
        [comparison] = json.loads(subprocess.check_output([bench, "compare", "--json", *files]))
    return {figure["name"]: figure for figure in comparison["figures"]}
