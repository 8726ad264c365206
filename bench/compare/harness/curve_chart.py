"""Draws the README's chart: the p99 against the rate, with logarithmic axes."""

import html
import math
from typing import NamedTuple

WIDTH, HEIGHT, LEFT, RIGHT, TOP, BOTTOM = 800, 430, 64, 24, 84, 56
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


def _text(x: float, y: float, content: str, style: str = "soft", anchor: str = "start") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" class="{style}" text-anchor="{anchor}">{html.escape(content)}</text>'


def draw(title: str, curves: dict[str, list[Point]]) -> str:
    points = [point for curve in curves.values() for point in curve]
    low_x, high_x = (math.log10(0.85 * min(it.records_s for it in points)), math.log10(1.15 * max(it.records_s for it in points)))
    low_y, high_y = (math.floor(math.log10(min(it.p99_ms for it in points))), math.ceil(math.log10(1.01 * max(it.p99_ms for it in points))))

    def x(rate: float) -> float:
        return LEFT + (math.log10(rate) - low_x) / (high_x - low_x) * (WIDTH - LEFT - RIGHT)

    def y(millis: float) -> float:
        return HEIGHT - BOTTOM - (math.log10(millis) - low_y) / (high_y - low_y) * (HEIGHT - TOP - BOTTOM)

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{HEIGHT}" viewBox="0 0 {WIDTH} {HEIGHT}" role="img">',
        f"<title>{html.escape(title)}</title><style>{STYLE}</style>",
        '<rect width="100%" height="100%" class="page"/>',
        _text(20, 30, title, "title"),
        _text(WIDTH / 2, HEIGHT - 12, "Records per second. A hollow point did not reach its offered rate.", anchor="middle"),
    ]
    for millis in (10.0**power for power in range(low_y, high_y + 1)):
        parts += [f'<path d="M{LEFT} {y(millis):.0f}H{WIDTH - RIGHT}" class="grid"/>', _text(LEFT - 8, y(millis) + 4, f"{millis:,g}", anchor="end")]
    for rate in sorted({it.offered for it in points if low_x <= math.log10(it.offered) <= high_x}):
        parts += [
            f'<path d="M{x(rate):.0f} {TOP}V{HEIGHT - BOTTOM}" class="grid"/>',
            _text(x(rate), HEIGHT - BOTTOM + 18, f"{rate:,}", anchor="middle"),
        ]
    for index, (name, curve) in enumerate(curves.items()):
        left, path = (20 + index * (WIDTH - 40) // len(curves), "L".join(f"{x(it.records_s):.1f} {y(it.p99_ms):.1f}" for it in curve))
        dots = (f'<circle cx="{x(it.records_s):.1f}" cy="{y(it.p99_ms):.1f}" r="3.5" class="dot{" open" * it.is_saturated}"/>' for it in curve)
        parts += [f'<g class="s{index}"><path d="M{left} 54h24M{path}" class="line"/>', *dots, "</g>", _text(left + 30, 58, name, "name")]
    return "\n".join([*parts, "</svg>\n"])
