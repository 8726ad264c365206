"""Draws histograms over time as a heat map, with logarithmic scales for latency and colour."""

import html
import math
from collections import Counter

from lesson_chart import STYLE, text

WIDTH, LEFT, RIGHT, TOP, PLOT_HEIGHT, LINE = 800, 74, 24, 50, 240, 17
ROWS_PER_DECADE = 8


def draw(title: str, columns: list[Counter[int]], caption: list[str]) -> str:
    """Each column counts the samples by their latency in nanoseconds."""
    cells: Counter[tuple[int, int]] = Counter()
    for column, counts in enumerate(columns):
        for nanoseconds, count in counts.items():
            cells[column, math.floor(ROWS_PER_DECADE * math.log10(max(nanoseconds, 1) / 1e6))] += count
    low, high = min(row for _, row in cells) // ROWS_PER_DECADE, max(row for _, row in cells) // ROWS_PER_DECADE + 1
    cell_width, cell_height = (WIDTH - LEFT - RIGHT) / len(columns), PLOT_HEIGHT / (high - low) / ROWS_PER_DECADE
    bottom, most = TOP + PLOT_HEIGHT, max(cells.values())
    height = bottom + LINE * (len(caption) + 1)

    def y(row: int) -> float:
        return bottom - (row - low * ROWS_PER_DECADE) * cell_height

    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img">',
        f"<title>{html.escape(title)}</title><style>{STYLE}.cell {{ fill: #1f6feb }} .axis {{ text-anchor: end }}</style>",
        '<rect width="100%" height="100%" class="page"/>',
        text(20, 30, title, "title"),
        *(text(LEFT, bottom + LINE * line + 5, note, "soft") for line, note in enumerate(caption, 1)),
    ]
    for power in range(low, high + 1):
        level = y(power * ROWS_PER_DECADE)
        parts += [f'<rect x="{LEFT}" y="{level:.0f}" width="{WIDTH - LEFT - RIGHT}" height="0.5" class="bar0"/>']
        parts += [text(LEFT - 8, level + 4, f"{10.0**power:,g} ms", "soft axis")]
    for (column, row), count in sorted(cells.items()):
        box = f'x="{LEFT + column * cell_width:.1f}" y="{y(row + 1):.1f}" width="{cell_width:.1f}" height="{cell_height:.1f}"'
        parts.append(f'<rect {box} opacity="{0.08 + 0.92 * (math.log(count) / math.log(most + 1)) ** 2:.2f}" class="cell"/>')
    return "\n".join([*parts, "</svg>\n"])
