"""Renders the headline: the suite's loads on Millrace over both protocols, and on Kafka with and without flushes."""

import statistics

from .comparisons import ROUNDS
from .curve_chart import Point, draw
from .loads import CARGO, FLUSH, KAFKA, MILLRACE, QUIC
from .measurements import Measurements, table
from .results import Setup
from .table import number

CHART = "docs/headline.svg"
NAMES = {QUIC: "Millrace, QUIC", MILLRACE: "Millrace, Kafka port", KAFKA: "Kafka, defaults", FLUSH: "Kafka, each write flushed"}

# The table also shows the build that the README's first command runs.
COLUMNS = {QUIC: NAMES[QUIC], MILLRACE: NAMES[MILLRACE], CARGO: "The same, built by Cargo", KAFKA: NAMES[KAFKA], FLUSH: NAMES[FLUSH]}

# Each row has a title, a load and a template.
ROWS = (
    ("5,000 keyed records/s: CPU µs per record", "keyed-100", "{cpu_us_per_record}"),
    ("Bulk under retention: MB/s", "bulk", "{mb_s}"),
    ("Bulk: CPU seconds per GB", "bulk", "{cpu_s_per_gb}"),
    ("Backlog on 1,000 partitions: MB/s", "backlog", "{mb_s}"),
    ("Backlog: CPU seconds per GB", "backlog", "{cpu_s_per_gb}"),
    ("One record at a time: p50, ms", "single", "{ack_p50_ms}"),
    ("Three replicas, 2,000 keyed records/s: p50, ms", "keyed-replicated", "{ack_p50_ms}"),
    ("Three replicas: p99, ms", "keyed-replicated", "{ack_p99_ms}"),
)


def _steps(measured: Measurements, config: str) -> dict[int, dict[str, float]]:
    """Returns the medians at each rate that most runs have tried, up to the first that most have not reached. A failed run tries none."""
    series = measured.series.get(("curve", config), [])
    runs: list[dict[str, dict[str, float]]] = [run["figures"]["steps"] if "figures" in run else {} for run in series]
    steps = {}
    for rate in sorted({int(rate) for run in runs for rate in run}):
        tried = [run[str(rate)] for run in runs if str(rate) in run]
        if 2 * len(tried) <= len(runs):
            break
        steps[rate] = {name: statistics.median(each[name] for each in tried) for name in tried[0]}
        if steps[rate]["is_saturated"]:
            break
    return steps


def chart(measured: Measurements) -> str:
    def point(rate: int, step: dict[str, float]) -> Point:
        return Point(rate, step["records_s"], step["ack_p99_us"] / 1000, bool(step["is_saturated"]))

    curves = {name: [point(*step) for step in _steps(measured, config).items()] for config, name in NAMES.items()}
    return draw("Acknowledgement p99 in ms, for keyed records of 1 KiB on 100 partitions", {name: it for name, it in curves.items() if it})


def blocks(setup: Setup, measured: Measurements) -> dict[str, str]:
    """Returns the README's block, and the chart's figures for the results."""

    def cell(load: str, config: str, template: str) -> str:
        return measured.cell(load, config, template) if (load, config) in measured.series else ""

    columns = {config: name for config, name in COLUMNS.items() if any(config == each for _, each in measured.series)}
    rows = ([title, *(cell(load, config, template) for config in columns)] for title, load, template in ROWS)
    method = f"""Figures are medians of {ROUNDS} alternating runs of the {setup["build"]} at `{setup["commit"]}`, \
on {setup["cores"]} cores ({setup["cpu"]}) that the brokers share with the load, with at most {measured.steal()[0]:.1%} median steal time."""
    failed = [name for config, name in NAMES.items() if any("error" in run for run in measured.series.get(("curve", config), []))]
    caveats = "".join(f"\nSome runs of the chart failed for {name}." for name in failed)
    headline = f"""**Performance** compared with Apache Kafka {setup["kafka"]}, which by default does not wait for the disk \
([method and all results](bench/RESULTS.md)).
{method}
Only QUIC is encrypted here, and the chart's latencies include a linger time of 1 ms.{caveats}

![The p99 of acknowledgements against the rate of keyed records, for Millrace and Kafka]({CHART})

{table(["Records of 1 KiB", *columns.values()], *rows)}"""
    steps = [["broker", "offered records/s", "reached", "p50, ms", "p99, ms", "broker CPU, µs per record"]]
    for config, name in NAMES.items():
        label = measured.with_remarks(name, "curve", config)
        if ("curve", config) in measured.series and not _steps(measured, config):
            steps.append([label, "failed", "", "", "", ""])
        for index, (rate, step) in enumerate(_steps(measured, config).items()):
            figures = (step["records_s"], step["ack_p50_us"] / 1000, step["ack_p99_us"] / 1000, step["cpu_us_per_record"])
            steps.append(["" if index else label, f"{rate:,}", *map(number, figures)])
    return {"headline": headline, "curve": f"{method}\n\n{table(*steps)}"}
