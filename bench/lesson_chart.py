"""Draws the chart of a lesson: four figures of two variants, with every run, the method and the interference."""

import dataclasses
import html
import json
from statistics import median

import figures

PANELS = ("Throughput, MB/s", "Broker CPU per record, µs", "Median latency, ms", "p99 latency, ms")
WIDTH, MARGIN, TOP, PANEL_HEIGHT, LABEL_WIDTH, BAR_WIDTH, LINE = 800, 20, 64, 104, 142, 172, 17
STYLE = """
svg { font: 13px system-ui, sans-serif; fill: #1f2328 }
.page { fill: #fff } .soft { fill: #59636e; font-size: 11px } .bar0 { fill: #b6bec8 } .bar1 { fill: #54aeff }
.title { font-size: 17px } .title, .panel { font-weight: 600 }
@media (prefers-color-scheme: dark) {
  svg { fill: #f0f6fc } .page { fill: #0d1117 } .soft { fill: #9198a1 } .bar0 { fill: #59636e } .bar1 { fill: #1f6feb }
}
"""


@dataclasses.dataclass(frozen=True)
class Run:
    """The values of `PANELS`, and the cores that the hypervisor and other processes used."""

    values: tuple[float, ...]
    stolen_cores: float
    other_cores: float

    @staticmethod
    def parse(text: str) -> "Run":
        report = json.loads(text)
        ack, usage = figures.ack(report), report["usage"]
        if report["errors"] or not usage["broker"]["cpu_seconds"]:
            raise figures.NotMeasured(report["errors"] or "the run is too short to measure CPU time")
        cpu = 1e6 * usage["broker"]["cpu_seconds"] / report["records"]
        values = (report["megabytes_per_second"], cpu, ack["p50_us"] / 1e3, ack["p99_us"] / 1e3)
        return Run(values, usage["stolen_cpu_seconds"] / usage["seconds"], usage["other_cpu_seconds"] / usage["seconds"])


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def ratio(runs: dict[str, list[Run]], index: int) -> str:
    """Describes the ratios of the second variant to the first within each pair."""
    ratios = [second.values[index] / first.values[index] for first, second in zip(*runs.values())]
    is_clear = len(ratios) > 1 and not min(ratios) <= 1 <= max(ratios) and abs(median(ratios) - 1) >= 0.1
    return f"× {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}){'' if is_clear else ', inconclusive'}"


def summary(runs: dict[str, list[Run]]) -> str:
    return "; ".join(f"{name.split(',')[0]} {ratio(runs, index)}" for index, name in enumerate(PANELS))


def text(x: float, y: float, content: str, style: str = "label") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{style}">{html.escape(content)}</text>'


def panel(runs: dict[str, list[Run]], index: int) -> list[str]:
    x, y = MARGIN + index % 2 * (WIDTH - MARGIN) // 2, TOP + index // 2 * PANEL_HEIGHT
    left, scale = x + LABEL_WIDTH, BAR_WIDTH / max(run.values[index] for side in runs.values() for run in side)
    parts = [text(x, y, PANELS[index], "panel"), text(left, y + 70, ratio(runs, index), "soft")]
    for row, (label, side) in enumerate(runs.items()):
        top, values = y + 12 + row * 24, [run.values[index] for run in side]
        parts.append(f'<rect x="{left}" y="{top}" width="{median(values) * scale:.1f}" height="18" class="bar{row}"/>')
        parts += [f'<circle cx="{left + value * scale:.1f}" cy="{top + 9}" r="2"/>' for value in values]
        parts += [text(x, top + 14, label), text(left + max(values) * scale + 8, top + 14, number(median(values)))]
    return parts


def draw(title: str, runs: dict[str, list[Run]], method: list[str], cores: int) -> str:
    every = [run for side in runs.values() for run in side]
    stolen, other = [run.stolen_cores / cores for run in every], [run.other_cores / cores for run in every]
    notes = [
        f"Alternating pairs: {len(every) // 2}. Bars are medians, dots are runs, and × is the median ratio within a pair, with its range.",
        *method,
        f"Steal time: median {median(stolen):.1%}, maximum {max(stolen):.1%}. Other processes and kernel threads: {median(other):.0%} of the CPUs.",
    ]
    bottom = TOP + 2 * PANEL_HEIGHT
    height = bottom + LINE * len(notes)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{html.escape(title)}</title><desc>{html.escape(summary(runs))}</desc><style>{STYLE}</style>",
        '<rect width="100%" height="100%" class="page"/>',
        text(MARGIN, 30, title, "title"),
        *(part for index in range(len(PANELS)) for part in panel(runs, index)),
        *(text(MARGIN, bottom + LINE * line, note, "soft") for line, note in enumerate(notes)),
        "</svg>\n",
    ]
    return "\n".join(parts)
