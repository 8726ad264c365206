"""Draws the chart of a lesson: the figures of two variants, with every run, the method and the interference."""

import html
from statistics import geometric_mean, median

from lesson_results import Figure, Results
from manual import number

WIDTH, MARGIN, TOP, PANEL_HEIGHT, BAR_LEFT, BAR_WIDTH, LINE = 800, 20, 64, 104, 250, 520, 17
STYLE = """
svg { font: 13px system-ui, sans-serif; fill: #1f2328 }
.page { fill: #fff } .soft { fill: #59636e; font-size: 11px } .bar0 { fill: #b6bec8 } .bar1 { fill: #54aeff }
.title { font-size: 17px } .value { text-anchor: end } .title, .panel, .value { font-weight: 600 }
@media (prefers-color-scheme: dark) {
  svg { fill: #f0f6fc } .page { fill: #0d1117 } .soft { fill: #9198a1 } .bar0 { fill: #59636e } .bar1 { fill: #1f6feb }
}
"""


def text(x: float, y: float, content: str, style: str = "label") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{style}">{html.escape(content)}</text>'


def panel(results: Results, figure: Figure, y: int) -> list[str]:
    sides = results.values(figure)
    scale = BAR_WIDTH / max(max(values) for values in sides.values())
    parts = [text(MARGIN, y, f"{results.title(figure)}, {figure.unit}", "panel"), text(BAR_LEFT, y + 70, results.ratio(figure), "soft")]
    for row, (label, values) in enumerate(sides.items()):
        top, mean = y + 12 + row * 24, geometric_mean(values)
        parts.append(f'<rect x="{BAR_LEFT}" y="{top}" width="{mean * scale:.1f}" height="18" class="bar{row}"/>')
        parts += [f'<circle cx="{BAR_LEFT + value * scale:.1f}" cy="{top + 9}" r="2"/>' for value in values]
        # The value is at the base of its bar, where no dot can cover it or be mistaken for it.
        parts += [text(MARGIN, top + 14, label), text(BAR_LEFT - 8, top + 14, number(mean), "value")]
    return parts


def draw(title: str, results: Results, method: list[str]) -> str:
    summary = "; ".join(f"{results.title(figure)} {results.ratio(figure)}" for figure in results.figures)
    stolen, other = results.cpu_shares("stolen"), results.cpu_shares("other")
    notes = [
        f"Alternating pairs: {results.pairs}. Bars are geometric means, dots are runs, and × is the ratio with its 99% confidence interval.",
        *method,
        f"Steal time: median {median(stolen):.1%}, maximum {max(stolen):.1%}. Other processes and kernel threads: {median(other):.0%} of the CPUs.",
    ]
    bottom = TOP + len(results.figures) * PANEL_HEIGHT
    height = bottom + LINE * len(notes)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{html.escape(title)}</title><desc>{html.escape(summary)}</desc><style>{STYLE}</style>",
        '<rect width="100%" height="100%" class="page"/>',
        text(MARGIN, 30, title, "title"),
        *(part for index, figure in enumerate(results.figures) for part in panel(results, figure, TOP + index * PANEL_HEIGHT)),
        *(text(MARGIN, bottom + LINE * line, note, "soft") for line, note in enumerate(notes)),
        "</svg>\n",
    ]
    return "\n".join(parts)
