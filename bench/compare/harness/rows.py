"""The rows of the table: which figure of which load, what it should reach, and what came of it."""

import dataclasses
import statistics
from collections.abc import Iterator

from .loads import EARLIER, KAFKA, MILLRACE, SINK


@dataclasses.dataclass(frozen=True)
class Row:
    """A row. The goal is held against the median of the pairs' ratios, Millrace's figure over Kafka's; without Kafka
    the ratio is that to the earlier build."""

    title: str
    load: str
    figure: str
    unit: str
    # "at most" or "at least" this times Kafka's figure, "up to" this figure, or None where only the figures are of interest.
    goal: tuple | None = None
    # The figure of the other side where that is not the same figure of Kafka.
    against: str | None = None
    # The load of that figure, where it is another one of the same pair.
    against_load: str | None = None
    # The broker of that figure.
    against_config: str = MILLRACE


MOST, LEAST, WITHIN, UP_TO = "at most", "at least", "within", "up to"

# What a thousand partitions are to reach on a cloud volume, in microseconds.
VOLUME_GOALS = {"ack_p50_us": (UP_TO, 5_000), "ack_p99_us": (UP_TO, 30_000)}

# From this share of what a client reaches against the sink it is the client that limits.
CLIENT_LIMIT = 0.9

# What each load is, for the headings.
TITLES = {
    "start": "Start, with an empty directory",
    "produce": "Produce 1 KiB, acks=all, batches of 128 KiB: Kafka's producer-perf-test, 1 producer, 1 partition",
    "produce-1": "Produce 1 KiB, acks=all, batches of 64 KiB: millrace-bench --kafka, 1 producer, 1 partition",
    "produce-4": "Produce 1 KiB, acks=all, batches of 64 KiB: millrace-bench --kafka, 4 producers, 4 partitions",
    "single": "Produce 1 KiB, acks=all, one record at a time: millrace-bench --kafka",
    "spread-1": "5,000 records of 1 KiB a second, one a batch, 50 producers: millrace-bench --kafka, 1 partition",
    "spread-100": "The same over 100 partitions",
    "spread-1000": "The same over 1,000 partitions",
    "keyed-6": "Keyed records of 1 KiB, read by a group of two: 6 partitions, 2 producers, 1,000 a second",
    "keyed-100": "Keyed records: 100 partitions, 10 producers, 5,000 a second",
    "keyed-fast": "Keyed records: 100 partitions, 10 producers, 20,000 a second, linger 5 ms",
    "keyed-1000": "Keyed records: 1,000 partitions, 10 producers, 5,000 a second",
    "keyed-caching": "Keyed records with write.caching: 100 partitions, 10 producers, 5,000 a second",
    "keyed-highest": "Keyed records: 100 partitions, 10 producers, linger 5 ms, at increasing rates",
    "keyed-new": "Keyed records: the first seconds of a new topic of 1,000 partitions, on a volume of 3,000 writes a second",
    "keyed-alone": "Keyed records: 100 partitions, 10 producers, 2,000 a second",
    "keyed-replicated": "Keyed records on three brokers: 100 partitions with three replicas, 10 producers, 2,000 a second",
    "volume-1": "5,000 records a second from 50 producers, on a volume of 3,000 writes a second: 1 partition",
    "volume-100": "On that volume, 100 partitions",
    "volume-1000": "On that volume, 1,000 partitions",
    "volume-replicated": "Three brokers with such a volume each, 1,000 partitions with three replicas",
    "wide": "Batches of 64 KiB, 4 producers: 1,000 partitions, in Kafka's place the same with 4",
    "replicated": "Three brokers, batches of 64 KiB, 3 producers, 3 partitions with three replicas",
    "native-4": "Over QUIC: batches of 64 KiB, 4 producers, 4 partitions",
    "native-single": "Over QUIC: one record at a time",
    "native-tail": "Over QUIC: consumers at the tail of 2 partitions, beside their producers",
    "read-back": "librdkafka writes to 4 partitions and reads it back, on a broker that has had readers before",
    "pressure": "Another program takes 90 % of a container of 2 GiB; in Kafka's place the same before readers had any of it",
    "singles": "librdkafka, single records of 1 KiB, acks=all; threads that only wake each other and write are what the machine can do",
    "caching": "The same with write.caching; in Kafka's place threads that only wake each other",
    "produce-4-java": "Produce 1 KiB, acks=all, batches of 128 KiB: 4 producer-perf-tests, 4 partitions",
    "consume": "Consume 1 KiB: Kafka's consumer-perf-test, 1 partition",
    "consume-bench": "Consume 1 KiB: millrace-bench --kafka, 4 partitions",
    "e2e": "1,000 records a second, one a batch, acks=all: millrace-bench --kafka, open loop",
    "e2e-java": "One record at a time, acks=all: Kafka's end-to-end latency tool",
    "rebalance-classic": "A group of 3, classic protocol: a member leaves, until all partitions are consumed again",
    "rebalance-classic-fresh": "The same, within the members' first heartbeat interval",
    "rebalance-consumer": "A group of 3, consumer protocol: a member leaves, until all partitions are consumed again",
    "quic": "As above, 4 producers: Millrace over native QUIC, in Kafka's place Millrace over its Kafka listener",
    "transactions": "librdkafka, 1 producer: with a commit every 100 ms, in Kafka's place the same without transactions",
    "commits": "librdkafka: transactions of one record of 1 KiB, one after the other",
    "backlog": "One consumer reads a backlog on 1,000 partitions with cold caches",
    "queue": "A share group of 8 franz-go consumers drains 6 partitions",
    "queue-work": "The same with 300 consumers that work for 5 ms on each record",
    "topics": "10,000 topics are created in batches of 500",
    "rdkafka": "librdkafka: rdkafka_performance in bulk, then single records of 1 KiB, acks=all",
}

ROWS = [
    Row("exec to first ApiVersions", "start", "start_ms", "ms", (MOST, 1 / 10)),
    Row("exec to its own ready line", "start", "ready_line_ms", "ms"),
    Row("resident, idle", "start", "resident_mib", "MiB"),
    Row("broker CPU", "produce", "cpu_s_per_gb", "CPU-s/GB", (MOST, 1 / 3)),
    Row("throughput", "produce", "mb_s", "MB/s"),
    Row("ack p50", "produce", "ack_p50_us", "us"),
    Row("ack p99", "produce", "ack_p99_us", "us"),
    Row("ack p99.9", "produce", "ack_p99_9_us", "us"),
    Row("client CPU", "produce", "client_cores", "cores"),
    Row("resident after the run", "produce", "resident_mib", "MiB", (MOST, 1 / 5)),
    Row("resident, peak", "produce", "peak_resident_mib", "MiB"),
    Row("throughput", "produce-1", "mb_s", "MB/s"),
    Row("broker CPU", "produce-1", "cpu_s_per_gb", "CPU-s/GB"),
    Row("ack p50", "produce-1", "ack_p50_us", "us"),
    Row("ack p99", "produce-1", "ack_p99_us", "us"),
    Row("throughput", "produce-4", "mb_s", "MB/s", (LEAST, 1)),
    Row("broker CPU", "produce-4", "cpu_s_per_gb", "CPU-s/GB"),
    Row("broker CPU", "produce-4", "broker_cores", "cores"),
    Row("client CPU", "produce-4", "client_cores", "cores"),
    Row("ack p50", "produce-4", "ack_p50_us", "us"),
    Row("ack p99", "produce-4", "ack_p99_us", "us"),
    Row("ack p99.9", "produce-4", "ack_p99_9_us", "us"),
    Row("throughput", "produce-4-java", "mb_s", "MB/s", (LEAST, 1)),
    Row("broker CPU", "produce-4-java", "cpu_s_per_gb", "CPU-s/GB"),
    Row("broker CPU", "produce-4-java", "broker_cores", "cores"),
    Row("client CPU", "produce-4-java", "client_cores", "cores"),
    Row("ack p50", "single", "ack_p50_us", "us"),
    Row("ack p99", "single", "ack_p99_us", "us"),
    Row("ack p99.9", "single", "ack_p99_9_us", "us"),
    Row("broker CPU", "single", "cpu_s_per_gb", "CPU-s/GB"),
    *(
        Row(title, load, figure, unit, VOLUME_GOALS.get(figure) if load in ("volume-1000", "volume-replicated") else None)
        for load in ("spread-1", "spread-100", "spread-1000", "volume-1", "volume-100", "volume-1000", "volume-replicated")
        for title, figure, unit in (
            ("records", "records_s", "a second"),
            ("ack p50", "ack_p50_us", "us"),
            ("ack p99", "ack_p99_us", "us"),
            ("broker CPU", "broker_cores", "cores"),
            ("taken by the host", "stolen_cores", "cores"),
        )
    ),
    Row("ack p50; in Kafka's place 1 partition", "spread-1000", "ack_p50_us", "us", (MOST, 1.5), against="ack_p50_us", against_load="spread-1"),
    *(
        Row(title, load, figure, unit, goal)
        for load, cpu in (("keyed-6", 1 / 2), ("keyed-100", 1 / 3), ("keyed-fast", 1 / 3), ("keyed-1000", 1 / 3))
        for title, figure, unit, goal in (
            ("records", "records_s", "a second", None),
            ("broker CPU", "cpu_s_per_gb", "CPU-s/GB", (MOST, cpu)),
            ("ack p50", "ack_p50_us", "us", None),
            ("ack p99", "ack_p99_us", "us", (MOST, 1)),
            ("end to end p50", "e2e_p50_us", "us", None),
            ("end to end p99", "e2e_p99_us", "us", (MOST, 1)),
            ("taken by the host", "stolen_cores", "cores", None),
        )
    ),
    *(
        Row(f"{title} {share}", "keyed-caching", figure, "us", (MOST, 0.8), against=figure, against_load="keyed-100", against_config=KAFKA)
        for share in ("p50", "p99")
        for title, figure in (("ack", f"ack_{share}_us"), ("end to end", f"e2e_{share}_us"))
    ),
    Row("broker CPU", "keyed-caching", "cpu_s_per_gb", "CPU-s/GB"),
    Row("highest rate with a p99 under 50 ms", "keyed-highest", "highest_records_s", "a second", (LEAST, 2)),
    Row("ack p99", "keyed-new", "ack_p99_us", "us", (UP_TO, 100_000)),
    Row("ack p50", "keyed-alone", "ack_p50_us", "us"),
    Row("broker CPU", "keyed-replicated", "cpu_s_per_gb", "CPU-s/GB"),
    Row("ack p50", "keyed-replicated", "ack_p50_us", "us"),
    Row("ack p50; in Kafka's place one broker", "keyed-replicated", "ack_p50_us", "us", (MOST, 2), against="ack_p50_us", against_load="keyed-alone"),
    Row("throughput", "wide", "many_mb_s", "MB/s", (LEAST, 0.8), against="few_mb_s"),
    Row("broker CPU", "wide", "many_cpu_s_per_gb", "CPU-s/GB", against="few_cpu_s_per_gb"),
    *(Row("throughput", load, "mb_s", "MB/s") for load in ("replicated", "native-4", "native-tail")),
    Row("ack p50", "native-single", "ack_p50_us", "us"),
    *(Row("broker CPU", load, "cpu_s_per_gb", "CPU-s/GB") for load in ("replicated", "native-4", "native-single", "native-tail")),
    Row("produce, throughput", "read-back", "produce_mb_s", "MB/s"),
    Row("produce, broker CPU", "read-back", "produce_cpu_s_per_gb", "CPU-s/GB"),
    Row("read back, throughput", "read-back", "consume_mb_s", "MB/s", (LEAST, 1.3)),
    Row("read back, broker CPU", "read-back", "consume_cpu_s_per_gb", "CPU-s/GB", (MOST, 1 / 2)),
    Row("resident", "read-back", "resident_mib", "MiB"),
    Row("until it has it", "pressure", "beside_s", "s", against="alone_s"),
    Row("the broker, resident after and before", "pressure", "resident_mib", "MiB", against="held_mib"),
    Row("one at a time, p50", "singles", "ack_p50_us", "us"),
    Row("one at a time, p99", "singles", "ack_p99_us", "us"),
    Row("one at a time, p99.9", "singles", "ack_p99_9_us", "us"),
    Row("end to end at 1,000 a second, p50", "singles", "e2e_p50_us", "us"),
    Row("end to end, p99", "singles", "e2e_p99_us", "us"),
    Row("end to end, p99.9", "singles", "e2e_p99_9_us", "us"),
    *(
        Row(f"{title}; in Kafka's place threads that write", "singles", figure, "us", against=f"bare_{figure}")
        for title, figure in (
            ("one at a time, p50", "ack_p50_us"),
            ("p99.9", "ack_p99_9_us"),
            ("end to end, p99.9", "e2e_p99_9_us"),
            ("the longest", "e2e_max_us"),
        )
    ),
    Row("taken by the host", "singles", "stolen_cores", "cores"),
    Row("one at a time, p50", "caching", "ack_p50_us", "us", against="bare_ack_p50_us"),
    Row("one at a time, p99", "caching", "ack_p99_us", "us", against="bare_ack_p99_us"),
    Row("one at a time, p99.9", "caching", "ack_p99_9_us", "us", (MOST, 1.5), against="bare_ack_p99_9_us"),
    Row("end to end at 1,000 a second, p50", "caching", "e2e_p50_us", "us", against="bare_e2e_p50_us"),
    Row("end to end, p99", "caching", "e2e_p99_us", "us", against="bare_e2e_p99_us"),
    Row("end to end, p99.9", "caching", "e2e_p99_9_us", "us", (MOST, 1.5), against="bare_e2e_p99_9_us"),
    Row("taken by the host", "caching", "stolen_cores", "cores"),
    Row("throughput", "consume", "mb_s", "MB/s", (LEAST, 1)),
    Row("broker CPU", "consume", "cpu_s_per_gb", "CPU-s/GB"),
    Row("client CPU", "consume", "client_cores", "cores"),
    Row("throughput", "consume-bench", "mb_s", "MB/s", (LEAST, 1)),
    Row("broker CPU", "consume-bench", "cpu_s_per_gb", "CPU-s/GB"),
    Row("broker CPU", "consume-bench", "broker_cores", "cores"),
    Row("client CPU", "consume-bench", "client_cores", "cores"),
    Row("end to end p50", "e2e", "e2e_p50_us", "us"),
    Row("end to end p99", "e2e", "e2e_p99_us", "us", (MOST, 1 / 5)),
    Row("end to end p99.9", "e2e", "e2e_p99_9_us", "us"),
    Row("end to end max", "e2e", "e2e_max_us", "us"),
    Row("ack p50", "e2e", "ack_p50_us", "us"),
    Row("ack p99", "e2e", "ack_p99_us", "us"),
    Row("broker CPU", "e2e", "broker_cores", "cores"),
    Row("mean", "e2e-java", "mean_us", "us"),
    Row("p50, whole milliseconds", "e2e-java", "p50_us", "us"),
    Row("p99, whole milliseconds", "e2e-java", "p99_us", "us"),
    Row("p99.9, whole milliseconds", "e2e-java", "p99_9_us", "us"),
    Row("time", "rebalance-classic", "ms", "ms", (MOST, 1 / 2)),
    Row("time", "rebalance-classic-fresh", "ms", "ms"),
    Row("time", "rebalance-consumer", "ms", "ms", (MOST, 1 / 2)),
    Row("throughput", "quic", "quic_mb_s", "MB/s", (WITHIN, 0.25), against="kafka_mb_s"),
    Row("broker CPU", "quic", "quic_cpu_s_per_gb", "CPU-s/GB", against="kafka_cpu_s_per_gb"),
    Row("client CPU", "quic", "quic_client_cpu_s_per_gb", "CPU-s/GB", against="kafka_client_cpu_s_per_gb"),
    Row("throughput", "transactions", "transactional_mb_s", "MB/s", (LEAST, 0.9), against="plain_mb_s"),
    Row("broker CPU", "transactions", "transactional_cpu_s_per_gb", "CPU-s/GB", against="plain_cpu_s_per_gb"),
    Row("commits", "commits", "commits_s", "a second", (LEAST, 1)),
    Row("until the record is acknowledged, p50", "commits", "ack_p50_us", "us"),
    Row("until the commit behind it is, p50", "commits", "commit_p50_us", "us"),
    Row("the same, p99", "commits", "commit_p99_us", "us"),
    Row("commit to acknowledgement of a record, p50", "commits", "commit_to_ack", ""),
    Row("produce, throughput", "rdkafka", "produce_mb_s", "MB/s"),
    Row("produce, broker CPU", "rdkafka", "produce_cpu_s_per_gb", "CPU-s/GB"),
    Row("consume, throughput", "rdkafka", "consume_mb_s", "MB/s"),
    Row("consume, broker CPU", "rdkafka", "consume_cpu_s_per_gb", "CPU-s/GB"),
    Row("one at a time, ack p50", "rdkafka", "ack_p50_us", "us"),
    Row("1,000 a second, end to end p50", "rdkafka", "e2e_p50_us", "us"),
    Row("1,000 a second, end to end p99", "rdkafka", "e2e_p99_us", "us"),
    Row("resident after all", "rdkafka", "resident_mib", "MiB"),
    Row("throughput", "backlog", "mb_s", "MB/s", (LEAST, 1)),
    Row("broker CPU", "backlog", "cpu_s_per_gb", "CPU-s/GB"),
    Row("device bytes per delivered byte", "backlog", "read_amplification", "", (UP_TO, 1.3)),
    *(Row("confirmed records", load, "records_s", "a second") for load in ("queue", "queue-work")),
    Row("broker CPU per record", "queue", "cpu_us_per_record", "us"),
    Row("created", "topics", "created_s", "s"),
    Row("listed", "topics", "listed_s", "s"),
]


@dataclasses.dataclass
class Outcome:
    """What a row came to."""

    row: Row
    medians: dict
    ratios: list
    ratio: float | None = None
    met: bool | None = None
    at_limit: bool = False


def figure_of(sample, name):
    """A figure of a sample, also those that follow from others."""
    if name.endswith("_cores"):
        cpu, wall = sample.get(name.replace("_cores", "_cpu_s")), sample.get("wall_s")
        return cpu / wall if cpu is not None and wall else None
    return sample.get(name)


def others(row: Row, samples: list[dict]) -> Iterator[tuple[int, float]]:
    """The figure that a row holds Millrace against, in each pair that has it."""
    for sample in samples:
        if row.against and (sample["load"], sample["config"]) == (row.against_load or row.load, row.against_config):
            value = figure_of(sample["figures"], row.against)
            if value is not None:
                yield sample["pair"], value


def outcomes(samples):
    """The rows that have samples. A sample is `pair`, `load`, `config` and `figures`."""
    found = []
    for row in ROWS:
        of_load = [sample for sample in samples if sample["load"] == row.load]
        by_pair = {(sample["config"], sample["pair"]): sample["figures"] for sample in of_load}
        values: dict[str, dict[int, float]] = {}
        for (config, pair), figures in by_pair.items():
            value = figure_of(figures, row.figure)
            if value is not None:
                values.setdefault(config, {})[pair] = value
        ours, other = values.get(MILLRACE, {}), values.get(KAFKA) or values.get(EARLIER, {})
        if row.against:
            other = dict(others(row, samples))
            if not other:
                continue
            values.pop(KAFKA, None)
            values["listener"] = other
        ratios = [ours[pair] / other[pair] for pair in sorted(ours) if other.get(pair)]
        medians = {config: statistics.median(of.values()) for config, of in values.items()}
        if not medians:
            continue
        outcome = Outcome(row, medians, ratios)
        outcome.ratio = statistics.median(ratios) if ratios else None
        if row.goal and row.goal[0] == UP_TO:
            outcome.met = medians[MILLRACE] <= row.goal[1] if MILLRACE in medians else None
        elif ratios:
            is_of_goal = row.against or KAFKA in medians
            outcome.met = _met(row.goal, outcome.ratio) if is_of_goal else None
            outcome.at_limit = _at_limit(row, medians)
        found.append(outcome)
    return found


def _met(goal, ratio):
    if goal is None:
        return None
    kind, bound = goal
    if kind == MOST:
        return ratio <= bound
    if kind == LEAST:
        return ratio >= bound
    return min(ratio, 1 / ratio) >= 1 - bound


def _at_limit(row, medians):
    """Whether a throughput is about what the client reaches without a broker behind it."""
    limit = medians.get(SINK)
    return row.goal is not None and row.goal[0] == LEAST and bool(limit) and medians[MILLRACE] >= CLIENT_LIMIT * limit


def goal_text(row):
    """The goal in words."""
    if row.goal is None:
        return ""
    kind, bound = row.goal
    if kind == WITHIN:
        return f"within {bound:.0%}"
    if kind == UP_TO:
        return f"{kind} {bound:,}"
    factor = f"1/{round(1 / bound)}" if bound <= 1 / 2 else f"{bound:g}"
    return f"{kind} {factor}"
