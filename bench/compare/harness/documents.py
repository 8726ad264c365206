"""Renders the results as Markdown, and replaces the text between the marker comments of the documents."""

import pathlib
import re
import statistics
import string

from .comparisons import MAX_COMPILER_FRACTION, ROUNDS, Run, steal_time
from .loads import FLUSH, KAFKA, MILLRACE
from .results import Setup
from .table import number

# The blocks of each document. `<!-- compare:NAME -->` starts a block, and `<!-- /compare -->` ends it.
BLOCKS = {"README.md": ["headline"], "bench/RESULTS.md": ["method", "keyed", "batches", "transactions", "queues", "topics"]}

# In a template, `{ack_p50_ms}` is the median of the figure `ack_p50_us`, in milliseconds.
ACK, END_TO_END = "{ack_p50_ms}, {ack_p99_ms}", "{e2e_p50_ms}, {e2e_p99_ms}"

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
        if not runs:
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


def render(setup: Setup, runs: dict[str, list[Run]]) -> dict[str, str]:
    """Returns the text of each block."""
    measured = Measurements(runs, setup["cores"])
    return {
        "headline": _headline(setup, measured),
        "method": _method(setup, measured),
        "keyed": _keyed(measured),
        "batches": _batches(measured),
        "transactions": _side_by_side(measured, ("librdkafka: transactions of one record per second", "commits", "{commits_s}")),
        "queues": _side_by_side(
            measured,
            ("8 consumers without work: confirmed records/s; broker CPU-µs per record", "queue", "{records_s}; {cpu_us_per_record}"),
            ("300 consumers that work 5 ms per record: confirmed records/s, of 60,000 possible", "queue-work", "{records_s}"),
        ),
        "topics": _side_by_side(
            measured, ("10,000 topics on a new broker, in batches of 500: s until created; listed", "topics", "{created_s}; {listed_s}")
        ),
    }


def write(root: pathlib.Path, blocks: dict[str, str]) -> None:
    """Replaces all blocks. If a marker is missing, raises `ValueError` and changes no document."""
    texts = {}
    for document, names in BLOCKS.items():
        text = (root / document).read_text()
        for name in names:
            found = list(re.finditer(rf"<!-- compare:{name} -->\n((?:(?!<!-- compare:).)*?)<!-- /compare -->", text, re.DOTALL))
            if len(found) != 1:
                raise ValueError(f"{document} must have one block from <!-- compare:{name} --> to <!-- /compare -->")
            text = f"{text[: found[0].start(1)]}{blocks[name]}\n\n{text[found[0].end(1) :]}"
        texts[document] = text
    for document, text in texts.items():
        (root / document).write_text(text)


def _table(*rows: list[str]) -> str:
    return "\n".join("|" + "".join(f" {cell} |" if cell else " |" for cell in row) for row in (rows[0], ["---"] * len(rows[0]), *rows[1:]))


def _side_by_side(measured: Measurements, *rows: tuple[str, str, str]) -> str:
    """Each row has a title, a load and a template."""
    cells = ([title, *(measured.cell(load, config, template) for config in (MILLRACE, KAFKA))] for title, load, template in rows)
    return _table(["measurement", "Millrace", "Kafka"], *cells)


def _headline(setup: Setup, measured: Measurements) -> str:
    rows = [["Load", "Broker", "CPU seconds per GB", "Acknowledgement p50, ms", "p99, ms"]]
    for title, load in (
        ("5,000 keyed records/s", "keyed-100"),
        ("20,000 keyed records/s", "keyed-fast"),
        ("2,000 keyed records/s, three replicas", "keyed-replicated"),
        ("One record at a time", "single"),
    ):
        for name, config in (("Millrace", MILLRACE), ("Kafka", KAFKA)):
            cells = [measured.medians(load, config, template) for template in ("{cpu_s_per_gb}", "{ack_p50_ms}", "{ack_p99_ms}")]
            rows.append([title if config == MILLRACE else "", measured.with_remarks(name, load, config), *cells])
    millrace, kafka = (measured.cell("backlog", config, "{mb_s} MB/s") for config in (MILLRACE, KAFKA))
    return f"""**Performance** compared with Apache Kafka {setup["kafka"]}, which by default does not wait for the disk.
Records have 1 KiB, and keyed loads use 100 partitions.
Figures are medians of {ROUNDS} runs of the {setup["build"]} at `{setup["commit"]}`, on {setup["cores"]} shared cores \
with at most {measured.steal()[0]:.1%} median steal time ([method and all results](bench/RESULTS.md)):

{_table(*rows)}

With cold caches, a consumer reads a backlog on 1,000 partitions at {millrace} from Millrace, and at {kafka} from Kafka."""


def _method(setup: Setup, measured: Measurements) -> str:
    median, highest = measured.steal()
    return f"""`bench/compare/publish` measured the comparisons with Apache Kafka {setup["kafka"]} (Java {setup["java"]}), \
using the {setup["build"]} at `{setup["commit"]}`.
Brokers and load shared {setup["cores"]} cores ({setup["cpu"]}), {setup["memory_gib"]} GiB and one {setup["file_system"]} file system, \
on Linux {setup["kernel"]}.
Figures are medians of {ROUNDS} alternating runs [after a warm-up](compare/README.md#published-comparisons).
The median steal time was at most {median:.1%} in each row, and single runs had up to {highest:.1%}."""


def _keyed(measured: Measurements) -> str:
    rows = [["partitions, producers, records/s", "broker", "CPU-s per GB", "acknowledgement", "end to end"]]
    for load, title in KEYED_LOADS.items():
        caching = [("Millrace, `write.caching`", "keyed-caching", MILLRACE)] if load == "keyed-100" else []
        for name, source, config in (("Millrace", load, MILLRACE), *caching, ("Kafka", load, KAFKA), ("Kafka, flush", load, FLUSH)):
            if (source, config) in measured.series:
                cells = [measured.medians(source, config, template) for template in ("{cpu_s_per_gb}", ACK, END_TO_END)]
                rows.append([title if name == "Millrace" else "", measured.with_remarks(name, source, config), *cells])
    limits = _side_by_side(
        measured,
        ("highest rate with a p99 under 50 ms, records/s", "keyed-highest", "{highest_records_s}"),
        ("backlog of 2 GB on 1,000 partitions, cold caches: MB/s; CPU-s per GB", "backlog", "{mb_s}; {cpu_s_per_gb}"),
        ("device bytes per delivered byte of that backlog", "backlog", "{read_amplification}"),
    )
    return f"{_table(*rows)}\n\n{limits}"


def _batches(measured: Measurements) -> str:
    bulk = _side_by_side(
        measured,
        ("four producers: MB/s; CPU-s per GB", "produce-4", "{mb_s}; {cpu_s_per_gb}"),
        ("one record at a time: p50, p99, µs", "single", "{ack_p50_us}, {ack_p99_us}"),
        ("librdkafka writes 0.5 GB to 4 partitions: MB/s; CPU-s per GB", "read-back", "{produce_mb_s}; {produce_cpu_s_per_gb}"),
        ("librdkafka reads it back", "read-back", "{consume_mb_s}; {consume_cpu_s_per_gb}"),
    )
    rows = [["librdkafka: p50, p99, p99.9 in µs", "Millrace", "Kafka", "bare threads"]]
    for title, mode in (("one record at a time", "ack"), ("end to end at 1,000 records/s", "e2e")):
        broker, bare = ("; ".join(f"{{{prefix}{mode}_{quantile}_us}}" for quantile in ("p50", "p99", "p99_9")) for prefix in ("", "bare_"))
        for name, load, kafka in ((title, "singles", measured.cell("singles", KAFKA, broker)), ("the same with `write.caching`", "caching", "")):
            rows.append([name, measured.cell(load, MILLRACE, broker), kafka, measured.medians(load, MILLRACE, bare)])
    return f"{bulk}\n\n{_table(*rows)}"
