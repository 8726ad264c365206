"""The medians and remarks of the published runs, as the cells of Markdown tables."""

import statistics
import string

from .comparisons import MAX_COMPILER_FRACTION, Run, steal_time
from .table import number

# A load is CPU-bound if the machine was busy for this fraction of the time.
CPU_BOUND_FRACTION = 0.9

KEYED_LOADS = {
    "keyed-6": "6, 2, 1,000",
    "keyed-100": "100, 10, 5,000",
    "keyed-fast": "100, 10, 20,000",
    "keyed-1000": "1,000, 10, 5,000",
    "keyed-replicated": "100, 10, 2,000; three replicas",
}


class Measurements:
    """The runs of all comparisons, by load and broker configuration."""

    def __init__(self, runs: dict[str, list[Run]], cores: int) -> None:
        self.cores = cores
        self.series: dict[tuple[str, str], list[Run]] = {}
        for run in (run for each in runs.values() for run in each):
            self.series.setdefault((run["load"], run["config"]), []).append(run)

    def cell(self, load: str, config: str, template: str) -> str:
        """Returns the medians with their remarks."""
        return self.with_remarks(self.medians(load, config, template), load, config)

    def with_remarks(self, text: str, load: str, config: str) -> str:
        remarks = self.remarks(load, config)
        return f"{text} ({remarks})" if remarks else text

    def medians(self, load: str, config: str, template: str) -> str:
        """Fills the template with the medians of the successful runs, if most runs were successful."""
        runs, figures = self.series.get((load, config)), self._figures(load, config)
        if not runs or "excess_steal" in runs[0]:
            return "not measured"
        if 2 * len(figures) <= len(runs):
            return "failed"
        medians = {}
        for _, name, _, _ in string.Formatter().parse(template):
            if name:
                stored, divisor = (name.removesuffix("_ms") + "_us", 1000) if name.endswith("_ms") else (name, 1)
                medians[name] = number(statistics.median(each[stored] for each in figures) / divisor)
        return template.format_map(medians)

    def remarks(self, load: str, config: str) -> str:
        """Describes failed runs, and runs whose figures reflect an overload or a cold JVM."""
        runs, figures = self.series.get((load, config), []), self._figures(load, config)
        if runs and "excess_steal" in runs[0]:
            return f"{statistics.median(run['excess_steal'] for run in runs):.0%} steal time"
        remarks = []
        if failed := len(runs) - len(figures):
            remarks.append(f"{failed} of {len(runs)} runs failed")
        if saturated := [each["records_s"] for each in figures if each.get("is_saturated")]:
            remarks.append(f"saturated in {len(saturated)} of {len(runs)} runs, at {statistics.median(saturated):,.0f} records/s")
        elif load in KEYED_LOADS and figures and statistics.median(map(self._busy_fraction, figures)) >= CPU_BOUND_FRACTION:
            remarks.append("CPU-bound")
        if figures and (compiler := statistics.median(run.get("compiler", 0) for run in runs if "figures" in run)) > MAX_COMPILER_FRACTION:
            remarks.append(f"{compiler:.0%} JIT")
        return "; ".join(remarks)

    def steal(self) -> tuple[float, float]:
        """Returns the highest median steal time of a series, and the highest of a run."""
        runs = [run for each in self.series.values() for run in each]
        return steal_time(runs), max((run.get("steal", 0) for run in runs), default=0)

    def _figures(self, load: str, config: str) -> list[dict[str, float]]:
        return [run["figures"] for run in self.series.get((load, config), []) if "figures" in run]

    def _busy_fraction(self, figures: dict[str, float]) -> float:
        return sum(figures[f"{user}_cpu_s"] for user in ("broker", "client", "other")) / figures["wall_s"] / self.cores


def table(*rows: list[str]) -> str:
    return "\n".join("|" + "".join(f" {cell} |" if cell else " |" for cell in row) for row in (rows[0], ["---"] * len(rows[0]), *rows[1:]))
