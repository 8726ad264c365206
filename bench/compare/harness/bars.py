"""The figures that people ask for first, as bars: one for each broker."""

import html

from .rows import TITLES, Outcome
from .table import COLUMNS, number

# Load and figure of a row, and what its picture is called.
SHOWN = {
    ("volume-1000", "ack_p50_us"): "1,000 partitions on a cloud volume: median wait",
    ("spread-1000", "ack_p50_us"): "1,000 partitions on this device: median wait",
    ("produce-4", "mb_s"): "Four producers: throughput",
    ("produce-4", "cpu_s_per_gb"): "Four producers: processor time",
    ("read-back", "consume_mb_s"): "Reading back: throughput",
    ("read-back", "consume_cpu_s_per_gb"): "Reading back: processor time",
    ("single", "ack_p50_us"): "One record at a time: median wait",
    ("singles", "e2e_p99_us"): "1,000 records a second, end to end: p99",
}

WIDTH, LINE, NAME, FIGURE = 380, 24, 90, 60


def _picture(title: str, outcome: Outcome, colours: dict[str, int]) -> str:
    medians = {config: outcome.medians[config] for config in COLUMNS if config in outcome.medians}
    most = max(medians.values()) or 1
    better = "more" if outcome.row.unit == "MB/s" else "less"
    marks = []
    for line, (config, value) in enumerate(medians.items()):
        top, length = line * LINE, max(1.0, value / most * (WIDTH - NAME - FIGURE))
        marks.append(
            f'<text x="0" y="{top + 16}">{html.escape(COLUMNS[config])}</text>'
            f'<rect class="f{colours[config]}" x="{NAME}" y="{top + 4}" width="{length:.1f}" height="{LINE - 8}" rx="2"/>'
            f'<text x="{NAME + length + 6:.1f}" y="{top + 16}">{number(value)}</text>'
        )
    return (
        f'<div class="chart" style="flex: 0 1 26rem"><p>{html.escape(title)}</p>'
        f'<p class="soft">{html.escape(outcome.row.unit)}; {better} is better</p>'
        f'<svg viewBox="0 0 {WIDTH} {len(medians) * LINE}" role="img" aria-label="{html.escape(TITLES[outcome.row.load])}">'
        f"{''.join(marks)}</svg></div>"
    )


def pictures(outcomes: list[Outcome], colours: dict[str, int]) -> str:
    """Those for which two brokers or more were measured."""
    found = {(outcome.row.load, outcome.row.figure): outcome for outcome in outcomes if len(outcome.medians) > 1 and not outcome.row.against}
    return f'<div class="figures">{"".join(_picture(title, found[key], colours) for key, title in SHOWN.items() if key in found)}</div>\n'
