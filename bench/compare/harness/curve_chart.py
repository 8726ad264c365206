"""Draws curves on logarithmic axes, such as the README's chart of the p99 against the rate."""

import html
import math
from collections.abc import Sequence
from typing import NamedTuple

WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM = 800, 430, 64, 24, 84, 56
LINE = 17
STYLE = """
svg { font: 13px system-ui, sans-serif; fill: #1f2328 }
.page { fill: #fff } .soft { fill: #59636e } .grid { stroke: #d1d9e0 } .title { font-size: 17px; font-weight: 600 }
.line { fill: none; stroke: currentColor; stroke-width: 2 } .dot { fill: currentColor; stroke: currentColor; stroke-width: 2 } .open { fill: #fff }
.s0 { color: #0969da } .s1 { color: #1a7f37 } .s2 { color: #bc4c00 } .s3 { color: #8250df } .s1 .line, .s3 .line { stroke-dasharray: 6 3 }
@media (prefers-color-scheme: dark) {
  svg { fill: #f0f6fc } .page, .open { fill: #0d1117 } .soft { fill: #9198a1 } .grid { stroke: #3d444d }
  .s0 { color: #4493f8 } .s1 { color: #3fb950 } .s2 { color: #f0883e } .s3 { color: #ab7df8 }
}
"""


class Point(NamedTuple):
    offered: int
    records_s: float
    p99_ms: float
    is_saturated: bool


class Dot(NamedTuple):
    x: float
    y: float
    is_hollow: bool = False


def _text(x: float, y: float, content: str, style: str = "soft", anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{style}" text-anchor="{anchor}">{html.escape(content)}</text>'


def draw(title: str, curves: dict[str, list[Point]]) -> str:
    dots = {name: [Dot(it.records_s, it.p99_ms, it.is_saturated) for it in curve] for name, curve in curves.items()}
    ticks: dict[float, str] = {it.offered: f"{it.offered:,}" for curve in curves.values() for it in curve}
    return plot(title, dots, ticks, ["Records per second. A hollow point did not reach its offered rate."])


def plot(title: str, curves: dict[str, list[Dot]], ticks: dict[float, str], caption: Sequence[str]) -> str:
    """Draws up to four curves. `ticks` labels the horizontal axis, and the lines of `caption` follow below it."""
    points = [point for curve in curves.values() for point in curve]
    low_x, high_x = (math.log10(0.85 * min(it.x for it in points)), math.log10(1.15 * max(it.x for it in points)))
    low_y, high_y = (math.floor(math.log10(min(it.y for it in points))), math.ceil(math.log10(1.01 * max(it.y for it in points))))
    height = HEIGHT + LINE * (len(caption) - 1)

    def x(value: float) -> float:
        return LEFT + (math.log10(value) - low_x) / (high_x - low_x) * (WIDTH - LEFT - RIGHT)

    def y(value: float) -> float:
        return HEIGHT - BOTTOM - (math.log10(value) - low_y) / (high_y - low_y) * (HEIGHT - TOP - BOTTOM)

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{html.escape(title)}</title><style>{STYLE}</style>",
        '<rect width="100%" height="100%" class="page"/>',
        _text(20, 30, title, "title"),
        *(_text(WIDTH / 2, HEIGHT - 12 + LINE * index, line, anchor="middle") for index, line in enumerate(caption)),
    ]
    for value in (10.0**power for power in range(low_y, high_y + 1)):
        parts += [f'<path d="M{LEFT} {y(value):.0f}H{WIDTH - RIGHT}" class="grid"/>', _text(LEFT - 8, y(value) + 4, f"{value:,.10g}", anchor="end")]
    for tick in sorted(it for it in ticks if low_x <= math.log10(it) <= high_x):
        parts += [
            f'<path d="M{x(tick):.0f} {TOP}V{HEIGHT - BOTTOM}" class="grid"/>',
            _text(x(tick), HEIGHT - BOTTOM + 18, ticks[tick], anchor="middle"),
        ]
    for index, (name, curve) in enumerate(curves.items()):
        left, path = (20 + index * (WIDTH - 40) // len(curves), "L".join(f"{x(it.x):.1f} {y(it.y):.1f}" for it in curve))
        dots = (f'<circle cx="{x(it.x):.1f}" cy="{y(it.y):.1f}" r="3.5" class="dot{" open" * it.is_hollow}"/>' for it in curve)
        parts += [f'<g class="s{index}"><path d="M{left} 54h24M{path}" class="line"/>', *dots, "</g>", _text(left + 30, 58, name, "name")]
    return "\n".join([*parts, "</svg>\n"])
