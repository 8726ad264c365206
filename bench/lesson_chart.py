"""Draws the chart of a lesson: four figures of two variants, with every run, the method and the interference."""

import html
from statistics import geometric_mean, median

from lesson_results import CPU, MEDIAN, P99, THROUGHPUT, Results

PANELS = {
    THROUGHPUT: "Throughput at full speed, MB/s",
    CPU: "Broker CPU per record at full speed, µs",
    MEDIAN: "Median latency at {:,} records/s, ms",
    P99: "p99 latency at {:,} records/s, ms",
}
WIDTH, MARGIN, TOP, PANEL_HEIGHT, LABEL_WIDTH, BAR_WIDTH, LINE = 800, 20, 64, 104, 142, 172, 17
STYLE = """
svg { font: 13px system-ui, sans-serif; fill: #1f2328 }
.page { fill: #fff } .soft { fill: #59636e; font-size: 11px } .bar0 { fill: #b6bec8 } .bar1 { fill: #54aeff }
.title { font-size: 17px } .title, .panel { font-weight: 600 }
@media (prefers-color-scheme: dark) {
  svg { fill: #f0f6fc } .page { fill: #0d1117 } .soft { fill: #9198a1 } .bar0 { fill: #59636e } .bar1 { fill: #1f6feb }
}
"""


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def text(x: float, y: float, content: str, style: str = "label") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{style}">{html.escape(content)}</text>'


def panel(results: Results, index: int) -> list[str]:
    runs, name = results.runs, list(PANELS)[index]
    x, y = MARGIN + index % 2 * (WIDTH - MARGIN) // 2, TOP + index // 2 * PANEL_HEIGHT
    left, scale = x + LABEL_WIDTH, BAR_WIDTH / max(run.value(name) for side in runs.values() for run in side)
    parts = [text(x, y, PANELS[name].format(results.rate), "panel"), text(left, y + 70, results.ratio(name), "soft")]
    for row, (label, side) in enumerate(runs.items()):
        top, values = y + 12 + row * 24, [run.value(name) for run in side]
        parts.append(f'<rect x="{left}" y="{top}" width="{geometric_mean(values) * scale:.1f}" height="18" class="bar{row}"/>')
        parts += [f'<circle cx="{left + value * scale:.1f}" cy="{top + 9}" r="2"/>' for value in values]
        parts += [text(x, top + 14, label), text(left + max(values) * scale + 8, top + 14, number(geometric_mean(values)))]
    return parts


def draw(title: str, results: Results, method: list[str], cores: int) -> str:
    summary = "; ".join(f"{name} {results.ratio(name)}" for name in PANELS)
    every = [run for side in results.runs.values() for run in side]
    stolen, other = [run.cores("stolen") / cores for run in every], [run.cores("other") / cores for run in every]
    notes = [
        f"Alternating pairs: {len(every) // 2}. Bars are geometric means, dots are runs, and × is the ratio with its 99% confidence interval.",
        *method,
        f"Steal time: median {median(stolen):.1%}, maximum {max(stolen):.1%}. Other processes and kernel threads: {median(other):.0%} of the CPUs.",
    ]
    bottom = TOP + 2 * PANEL_HEIGHT
    height = bottom + LINE * len(notes)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{html.escape(title)}</title><desc>{html.escape(summary)}</desc><style>{STYLE}</style>",
        '<rect width="100%" height="100%" class="page"/>',
        text(MARGIN, 30, title, "title"),
        *(part for index in range(len(PANELS)) for part in panel(results, index)),
        *(text(MARGIN, bottom + LINE * line, note, "soft") for line, note in enumerate(notes)),
        "</svg>\n",
    ]
    return "\n".join(parts)
