"""Renders the results as Markdown, and replaces the text between the marker comments of the documents."""

import pathlib
import re

from . import headline
from .comparisons import HEADLINE, ROUNDS, Run
from .loads import FLUSH, KAFKA, MILLRACE, QUIC
from .measurements import KEYED_LOADS, Measurements, table
from .results import Setup

# The blocks of each document. `<!-- compare:NAME -->` starts a block, and `<!-- /compare -->` ends it.
BLOCKS = {"README.md": ["headline"], "bench/RESULTS.md": ["curve", "method", "keyed", "batches", "transactions", "queues", "topics"]}

BROKERS = {MILLRACE: "Millrace", KAFKA: "Kafka"}

# In a template, `{ack_p50_ms}` is the median of the figure `ack_p50_us`, in milliseconds.
KEYED_COLUMNS = {
    "CPU-s per GB": "{cpu_s_per_gb}",
    "acknowledgement, p50": "{ack_p50_ms}",
    "acknowledgement, p99": "{ack_p99_ms}",
    "end to end, p50": "{e2e_p50_ms}",
    "end to end, p99": "{e2e_p99_ms}",
}


def render_headline(setup: Setup, runs: dict[str, list[Run]]) -> dict[str, str]:
    """Returns the text of the headline's blocks, and that of its chart under the file's name."""
    measured = Measurements({name: each for name, each in runs.items() if name in HEADLINE}, setup["cores"])
    has_curve = any("figures" in run for run in runs.get("curve", []))
    return headline.blocks(setup, measured) | ({headline.CHART: headline.chart(measured)} if has_curve else {})


def render(setup: Setup, runs: dict[str, list[Run]]) -> dict[str, str]:
    """Returns the text of the other blocks."""
    measured = Measurements(runs, setup["cores"])
    return {
        "method": _method(setup, measured),
        "keyed": _keyed(measured),
        "batches": _batches(measured),
        "transactions": _side_by_side(measured, ("librdkafka: transactions of one record per second", "commits", "{commits_s}")),
        "queues": _side_by_side(
            measured,
            ("8 consumers without work: confirmed records/s", "queue", "{records_s}"),
            ("the same: broker CPU-µs per record", "queue", "{cpu_us_per_record}"),
            ("300 consumers that work 5 ms per record: confirmed records/s, of 60,000 possible", "queue-work", "{records_s}"),
        ),
        "topics": _side_by_side(
            measured,
            ("seconds until a new broker has created 10,000 topics, in batches of 500", "topics", "{created_s}"),
            ("seconds until it lists them", "topics", "{listed_s}"),
        ),
    }


def write(root: pathlib.Path, blocks: dict[str, str]) -> None:
    """Replaces these blocks. If a marker is missing, raises `ValueError` and changes no document."""
    texts = {name: text for name, text in blocks.items() if name == headline.CHART}
    for document, names in BLOCKS.items():
        text = (root / document).read_text()
        for name in filter(blocks.__contains__, names):
            found = list(re.finditer(rf"<!-- compare:{name} -->\n((?:(?!<!-- compare:).)*?)<!-- /compare -->", text, re.DOTALL))
            if len(found) != 1:
                raise ValueError(f"{document} must have one block from <!-- compare:{name} --> to <!-- /compare -->")
            text = f"{text[: found[0].start(1)]}{blocks[name]}\n\n{text[found[0].end(1) :]}"
        texts[document] = text
    for document, text in texts.items():
        (root / document).write_text(text)


def _side_by_side(measured: Measurements, *rows: tuple[str, str, str], columns: dict[str, str] = BROKERS) -> str:
    """Each row has a title, a load and a template. `columns` has the title of each configuration."""
    cells = ([title, *(measured.cell(load, config, template) for config in columns)] for title, load, template in rows)
    return table(["measurement", *columns.values()], *cells)


def _method(setup: Setup, measured: Measurements) -> str:
    median, highest = measured.steal()
    return f"""`bench/compare/publish` measured the further comparisons with Apache Kafka {setup["kafka"]} (Java {setup["java"]}), \
using the {setup["build"]} at `{setup["commit"]}`.
Brokers and load shared {setup["cores"]} cores ({setup["cpu"]}), {setup["memory_gib"]} GiB and one {setup["file_system"]} file system, \
on Linux {setup["kernel"]}.
Figures are medians of {ROUNDS} alternating runs [after a warm-up](compare/README.md#published-comparisons).
The median steal time was at most {median:.1%} in each row, and single runs had up to {highest:.1%}."""


def _keyed(measured: Measurements) -> str:
    rows = [["partitions, producers, records/s", "broker", *KEYED_COLUMNS]]
    for load, title in KEYED_LOADS.items():
        ours = [(headline.NAMES[config], load, config) for config in (QUIC, MILLRACE)]
        caching = [("The same with `write.caching`", "keyed-caching", MILLRACE)] if load == "keyed-100" else []
        for name, source, config in (*ours, *caching, ("Kafka", load, KAFKA), ("Kafka, flush", load, FLUSH)):
            if (source, config) in measured.series:
                cells = [measured.medians(source, config, template) for template in KEYED_COLUMNS.values()]
                rows.append([title if config == QUIC else "", measured.with_remarks(name, source, config), *cells])
    limits = _side_by_side(
        measured,
        ("highest rate with a p99 under 50 ms, records/s", "keyed-highest", "{highest_records_s}"),
        ("backlog of 2 GB on 1,000 partitions, cold caches: MB/s", "backlog", "{mb_s}"),
        ("the same: CPU-s per GB", "backlog", "{cpu_s_per_gb}"),
        ("device bytes per delivered byte of that backlog", "backlog", "{read_amplification}"),
        columns={config: headline.NAMES[config] for config in (QUIC, MILLRACE, KAFKA)},
    )
    return f"{table(*rows)}\n\n{limits}"


def _batches(measured: Measurements) -> str:
    bulk = _side_by_side(
        measured,
        ("one record at a time: p50, µs", "single", "{ack_p50_us}"),
        ("the same: p99, µs", "single", "{ack_p99_us}"),
        ("librdkafka writes 0.5 GB to 4 partitions: MB/s", "read-back", "{produce_mb_s}"),
        ("the same: CPU-s per GB", "read-back", "{produce_cpu_s_per_gb}"),
        ("librdkafka reads it back: MB/s", "read-back", "{consume_mb_s}"),
        ("the same: CPU-s per GB", "read-back", "{consume_cpu_s_per_gb}"),
    )
    rows = [["librdkafka", "latency, µs", "Millrace", "Kafka", "bare threads"]]
    for title, mode in (("one record at a time", "ack"), ("end to end at 1,000 records/s", "e2e")):
        for name, load in ((title, "singles"), ("the same with `write.caching`", "caching")):
            for quantile in ("p50", "p99", "p99.9"):
                broker, bare = (f"{{{prefix}{mode}_{quantile.replace('.', '_')}_us}}" for prefix in ("", "bare_"))
                kafka = measured.cell(load, KAFKA, broker) if load == "singles" else ""
                cells = [measured.cell(load, MILLRACE, broker), kafka, measured.medians(load, MILLRACE, bare)]
                rows.append([name if quantile == "p50" else "", quantile, *cells])
    return f"{bulk}\n\n{table(*rows)}"
