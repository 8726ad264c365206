"""The loads: what is done to a broker, and the figures that come of it.

Each load runs against a broker of its own that was just started and, where the load is one of throughput,
warmed up by a short run of the same kind, so that a JVM has compiled what it will run.
"""

import contextlib
import dataclasses
import itertools
import math
import statistics
import subprocess
import time
from collections.abc import Callable, Sequence
from typing import Any

import launcher

from . import clients, install, memory, nats, proc, suite, topics, wire

KAFKA, FLUSH, MILLRACE = "kafka", "kafka-flush", "millrace"
NATS, NATS_DURABLE = "nats", "nats-durable"

# Millrace with its load over the native protocol.
QUIC = "millrace-quic"

# The broker of `cargo run --release`, beside a packaged build.
CARGO = "millrace-cargo"

# Millrace of another build, to see what has changed.
EARLIER = "earlier"

# Millrace without io_uring.
PORTABLE = "portable"

# millrace-bench's broker that keeps nothing: what a client reaches against it is the client's own limit.
SINK = "sink"
SIZE = 1024

# Batches of 128 KiB for Kafka's producer, which by default would send what it has after 16 KiB.
LARGE_BATCHES = {"acks": "all", "batch.size": 131072, "linger.ms": 5}

# The same for millrace-bench: 64 records of 1 KiB.
BENCH_LARGE = ["--record-size", SIZE, "--batch", 64, "--in-flight", 5]

# What a cloud volume has by default, a second.
VOLUME_WRITES = 3000

# Seconds in which a thousand logs are made on such a volume, and come into a journal.
VOLUME_WARM_UP = "12s"

# Seconds until a JVM that shares two cores with such a load has compiled what it runs, and has caught up.
JVM_SPREAD_WARM_UP = "25s"

# A host's pauses come in spells of seconds, which decide a p99.9: so broker and bare threads take so many short turns.
SINGLES_TURNS = 8

# The memory of a container, and the part of it that another program asks for.
CONTAINER, ASKED = 2 << 30, 0.9

# Millrace takes free memory slowly. It is given so many seconds for that.
GROWING_SECONDS = 90

# The fraction of the target rate that counts as reached, as in millrace-bench.
REACHED_FRACTION = 0.95

# The rates of the keyed curve, which ends at the first that is not reached.
CURVE_RATES = (5_000, 10_000, 20_000, 40_000, 80_000, 160_000, 320_000, 640_000)

# Each of the bulk load's 64 partitions keeps about 50 MB, so that retention begins within the warm-up.
BULK_RETENTION = ("--topic-config", f"segment.bytes={16 << 20}", "--topic-config", f"retention.bytes={32 << 20}")

# By default, Kafka applies retention every five minutes and keeps deleted files for another minute, so no run would include that work.
KAFKA_PROMPT_RETENTION = (("log.initial.task.delay.ms", 1000), ("log.retention.check.interval.ms", 1000), ("log.segment.delete.delay.ms", 0))

# The records of a backlog, as a multiple of `Sizes.records`.
BACKLOG_FACTOR = 4

# A backlog was not cold if the broker read less than this fraction of it from the device.
COLD_FRACTION = 0.9

# The exceptions with which a run can fail.
FAILURES = (clients.ClientFailed, RuntimeError, OSError, launcher.Violation, wire.Refused, subprocess.SubprocessError)

Figures = dict[str, Any]

_topic_numbers = itertools.count()


@dataclasses.dataclass(frozen=True)
class Sizes:
    """How much of each load."""

    records: int
    warm_records: int
    seconds: str
    warm_seconds: str
    fill: str
    singles: int
    rounds: int
    turns: int = SINGLES_TURNS
    # Whether the broker has already run this load, so that it is warmed up and has the topics.
    is_repeat: bool = False


FULL = Sizes(records=1_000_000, warm_records=300_000, seconds="10s", warm_seconds="10s", fill="1GiB", singles=5_000, rounds=3)
SHORT = Sizes(records=500_000, warm_records=200_000, seconds="3s", warm_seconds="1s", fill="1GiB", singles=5_000, rounds=1)
QUICK = Sizes(records=50_000, warm_records=10_000, seconds="2s", warm_seconds="1s", fill="64MiB", singles=500, rounds=1)


def for_jvm(sizes: Sizes) -> Sizes:
    """A short run warms a JVM up for as long as a full one does."""
    return dataclasses.replace(sizes, warm_seconds=FULL.warm_seconds) if sizes == SHORT else sizes


def _new_topic(broker: Any, partitions: int, settings: Sequence[tuple[str, str]] = ()) -> str:
    """Creates a topic that no earlier run has used, and returns its name."""
    name = f"topic-{next(_topic_numbers)}"
    broker.create_topic(name, partitions, settings)
    return name


def _shared_topic(broker: Any, name: str, partitions: int, replicas: int = 1, settings: Sequence[tuple[str, str]] = ()) -> tuple[str, str]:
    """Creates a topic unless an earlier run has, and returns the option of millrace-bench that selects it."""
    wire.create_topic(broker.address, name, partitions, replicas, settings=settings)
    launcher.wait_until(lambda: wire.first_partition(broker.address, name), f"topic {name} has no leader", 60)
    return "--topic", name


@contextlib.contextmanager
def metered(broker, figures):
    """Adds what broker, client and everything else took while the body ran, which must set `bytes` for CPU time
    per GB."""
    cpu, machine, ours = broker.usage()[0], proc.machine_cpu_seconds(), proc.children_cpu_seconds()
    began = time.monotonic()
    yield
    seconds = time.monotonic() - began
    broker_cpu, client_cpu = broker.usage()[0] - cpu, proc.children_cpu_seconds() - ours
    busy, stolen = (after - before for after, before in zip(proc.machine_cpu_seconds(), machine))
    _, resident, peak = broker.usage()
    figures.update(
        broker_cpu_s=broker_cpu,
        client_cpu_s=client_cpu,
        other_cpu_s=max(0.0, busy - broker_cpu - client_cpu),
        stolen_cpu_s=stolen,
        wall_s=seconds,
        resident_mib=resident,
        peak_resident_mib=peak,
    )
    if figures.get("bytes"):
        figures["cpu_s_per_gb"] = broker_cpu / (figures["bytes"] / 1e9)


def start(broker, _options, _sizes):
    """Nothing but the start, which every broker is timed for, and its memory a second later."""
    time.sleep(1)
    _, resident, peak = broker.usage()
    figures = {"resident_mib": resident, "peak_resident_mib": peak}
    if broker.ready_line_ms is not None:
        figures["ready_line_ms"] = broker.ready_line_ms
    return figures


def produce(broker, _options, sizes):
    """producer-perf-test, one producer, one partition."""
    broker.create_topic("produce", 1)
    clients.run(clients.producer_perf(broker, "produce", sizes.warm_records, SIZE, LARGE_BATCHES))
    figures: Figures = {}
    with metered(broker, figures):
        printed = clients.run(clients.producer_perf(broker, "produce", sizes.records, SIZE, LARGE_BATCHES))
        figures.update(clients.produced(printed, SIZE))
    return figures


def produce_4_java(broker, _options, sizes):
    """Four producer-perf-tests at once, four partitions; throughput over the time from the first start to the
    last end is too rough, for a JVM starts in it, so it is the sum of what the four say."""
    broker.create_topic("produce", 4)
    clients.run(clients.producer_perf(broker, "produce", sizes.warm_records, SIZE, LARGE_BATCHES))
    figures: Figures = {}
    with metered(broker, figures):
        running = [
            subprocess.Popen(
                [str(part) for part in clients.producer_perf(broker, "produce", sizes.records // 4, SIZE, LARGE_BATCHES)],
                stdout=subprocess.PIPE,
                text=True,
            )
            for _ in range(4)
        ]
        found = [clients.produced(process.communicate(timeout=clients.CLIENT_SECONDS)[0], SIZE) for process in running]
        figures.update(
            bytes=sum(one["bytes"] for one in found), mb_s=sum(one["mb_s"] for one in found), ack_p99_us=max(one["ack_p99_us"] for one in found)
        )
    return figures


def _of_bench(report):
    """The figures of a report that the rows know."""
    usage = report["usage"]
    figures = {
        "mb_s": report["megabytes_per_second"],
        "records_s": report["records_per_second"],
        "bytes": report["bytes"],
        "broker_cpu_s": usage["broker"]["cpu_seconds"],
        "client_cpu_s": usage["load_cpu_seconds"],
        "other_cpu_s": usage["other_cpu_seconds"],
        "stolen_cpu_s": usage["stolen_cpu_seconds"],
        "wall_s": usage["seconds"],
        "cpu_s_per_gb": report["broker_cpu_seconds_per_gb"],
        "resident_mib": usage["broker"]["resident_bytes"] / (1 << 20),
        "peak_resident_mib": usage["broker"]["peak_resident_bytes"] / (1 << 20),
        "is_saturated": report["records_per_second"] < REACHED_FRACTION * (report["target_rate"] or 0)
        or clients.OVERLOAD_ERROR in report["errors"]
        or any(report["lost"][kind] for kind in ("unanswered", "unsent", "undelivered")),
    }
    for kind, latency in (("ack", report["ack_latency"]), ("e2e", report["end_to_end_latency"])):
        for name in ("p50", "p90", "p99", "p99_9", "max") if latency else ():
            figures[f"{kind}_{name}_us"] = latency[f"{name}_us"]
    return figures


def _of_keyed(report: dict[str, Any]) -> Figures:
    """Adds the broker's CPU time per record, unless no record has completed."""
    per_gb = report["broker_cpu_seconds_per_gb"]
    return _of_bench(report) | {"cpu_us_per_record": per_gb and per_gb * SIZE / 1000}


def _bench(broker, options, mode, *more, target=None):
    target = target or (["--broker", broker.quic] if broker.config == QUIC else ["--kafka", broker.kafka])
    return clients.bench(options.bench, mode, broker, target, "--label", f"{broker.config}: {mode}", *more)


def _suite(broker: Any, options: Any, load: str, *more: object, **changes: object) -> dict[str, Any]:
    """Runs a load of `millrace-bench suite` with further options, and with `changes` to its own."""
    protocol = "quic" if broker.config == QUIC else "kafka"
    return _bench(broker, options, *suite.arguments(options.bench, load, protocol, **changes), *more)


def bulk(broker: Any, options: Any, sizes: Sizes) -> Figures:
    """The suite's bulk load, under retention."""
    return _of_bench(_suite(broker, options, "bulk", *BULK_RETENTION, "--duration", sizes.seconds, "--warm-up", sizes.warm_seconds))


def curve(broker: Any, options: Any, sizes: Sizes) -> Figures:
    """The suite's keyed load at rising rates."""
    steps, topic = {}, _shared_topic(broker, "keyed-100", 100)
    times = ("--duration", sizes.seconds, "--warm-up", sizes.warm_seconds)
    for rate in CURVE_RATES[: 2 if options.quick else None]:
        report = _suite(broker, options, "keyed", *topic, *times, "--rate", rate, partitions=None)
        if not report["ack_latency"] or not report["broker_cpu_seconds_per_gb"]:
            # Nothing completed, so the step has no figures.
            break
        figures = _of_keyed(report)
        steps[str(rate)] = {name: figures[name] for name in ("records_s", "ack_p50_us", "ack_p99_us", "cpu_us_per_record", "is_saturated")}
        if figures["is_saturated"]:
            break
    return {"steps": steps}


def produce_4(broker, options, sizes):
    """millrace-bench over the Kafka protocol, four producers, four partitions; for NATS its own, four publishers."""
    if broker.config.startswith("nats"):
        return _nats_publish(broker, sizes, "async", sizes.warm_records, 4, "--batch", 5 * 64)
    report = _bench(
        broker, options, "produce", "--producers", 4, "--partitions", 4, *BENCH_LARGE, "--duration", sizes.seconds, "--warm-up", sizes.warm_seconds
    )
    return _of_bench(report) | {"report": report}


def _nats_publish(broker, sizes, way, records, publishers, *more):
    """Publishes to a stream on disk. It is done after a number of records, of which the mode that syncs gets few."""
    records = sizes.singles if broker.config == NATS_DURABLE else records
    found: Figures = {}
    with metered(broker, found):
        published = nats.bench(
            broker.kafka,
            broker.directory,
            "pub",
            way,
            nats.SUBJECT,
            "--create",
            "--storage",
            "file",
            "--maxbytes",
            "8GB",
            "--clients",
            publishers,
            "--msgs",
            records,
            "--size",
            SIZE,
            *more,
        )
        found.update(nats.figures(published, records, SIZE))
    return found


def produce_1(broker, options, sizes):
    """millrace-bench over the Kafka protocol, one producer, one partition."""
    report = _bench(broker, options, "produce", *BENCH_LARGE, "--duration", sizes.seconds, "--warm-up", sizes.warm_seconds)
    return _of_bench(report) | {"report": report}


def single(broker, options, sizes):
    """One record at a time."""
    if broker.config.startswith("nats"):
        return _nats_publish(broker, sizes, "sync", sizes.singles, 1)
    report = _suite(broker, options, "single", "--duration", sizes.seconds, "--warm-up", sizes.warm_seconds)
    return _of_bench(report) | {"report": report}


def _native(mode: str, *shape: object) -> Callable[..., Figures]:
    def native(broker: Any, options: Any, sizes: Sizes) -> Figures:
        """millrace-bench over QUIC."""
        is_filled = mode == "consume" and "tail" not in shape
        length = ["--fill", sizes.fill] if is_filled else ["--duration", sizes.seconds, "--warm-up", sizes.warm_seconds]
        return _of_bench(_bench(broker, options, mode, *shape, *length, target=["--broker", broker.quic]))

    return native


def replicated(broker: Any, options: Any, sizes: Sizes) -> Figures:
    """millrace-bench over the Kafka protocol, three producers, three partitions with three replicas."""
    return _of_bench(
        _bench(
            broker,
            options,
            "produce",
            "--producers",
            3,
            "--partitions",
            3,
            "--replicas",
            3,
            *BENCH_LARGE,
            "--duration",
            sizes.seconds,
            "--warm-up",
            sizes.warm_seconds,
        )
    )


def wide(broker: Any, options: Any, sizes: Sizes) -> Figures:
    """Large batches to 4 partitions, and to 1,000."""
    found: Figures = {}
    for name, partitions, warm_up in (("few", 4, sizes.warm_seconds), ("many", 1000, sizes.seconds)):
        report = _bench(
            broker,
            options,
            "produce",
            "--producers",
            4,
            "--partitions",
            partitions,
            "--record-size",
            SIZE,
            "--batch",
            64,
            "--in-flight",
            16,
            "--duration",
            sizes.seconds,
            "--warm-up",
            warm_up,
        )
        found |= {f"{name}_mb_s": report["megabytes_per_second"], f"{name}_cpu_s_per_gb": report["broker_cpu_seconds_per_gb"]}
    return found


def _spread(partitions, warm_up=None, replicas=1):
    def spread(broker, options, sizes):
        """5,000 records a second from 50 producers, each record a batch, over so many partitions."""
        is_cold = broker.config == KAFKA and not options.quick
        report = _bench(
            broker,
            options,
            "produce",
            "--producers",
            50,
            "--partitions",
            partitions,
            "--rate",
            5000,
            "--batch",
            1,
            "--in-flight",
            100,
            "--record-size",
            SIZE,
            "--replicas",
            replicas,
            "--duration",
            sizes.seconds,
            "--warm-up",
            JVM_SPREAD_WARM_UP if is_cold else warm_up or sizes.warm_seconds,
        )
        return _of_bench(report) | {"report": report}

    return spread


def _keyed(
    partitions: int, producers: int, rate: int, linger: str, *, replicas: int = 1, is_caching: bool = False, is_new: bool = False
) -> Callable[..., Figures]:
    def keyed(broker: Any, options: Any, sizes: Sizes) -> Figures:
        """Records with random keys from idempotent producers, read by one group of two."""
        is_kafka = broker.config in (KAFKA, FLUSH)
        first_warm_up = JVM_SPREAD_WARM_UP if is_kafka else "5s"
        warm_up = "0s" if is_new else sizes.warm_seconds if options.quick or sizes.is_repeat else first_warm_up
        topic = _shared_topic(broker, f"keyed-{partitions}", partitions, replicas, [("write.caching", "true")] if is_caching else [])
        times = ("--duration", sizes.seconds, "--warm-up", warm_up)
        report = _suite(broker, options, "keyed", *topic, *times, "--rate", rate, partitions=None, producers=producers, linger=linger)
        return _of_keyed(report) | {"report": report}

    return keyed


def keyed_highest(broker: Any, options: Any, sizes: Sizes) -> Figures:
    """The highest rate of keyed records with a p99 under 50 ms."""
    if broker.config == KAFKA and not options.quick and not sizes.is_repeat:
        _suite(broker, options, "keyed", "--rate", 20_000, "--duration", JVM_SPREAD_WARM_UP, linger="5ms")
    bound, rate = ("p99=1s", 2_000) if options.quick else ("p99=50ms", 40_000)
    report = _suite(broker, options, "keyed", "--ramp", bound, "--rate", rate, "--duration", sizes.seconds, "--warm-up", "500ms", linger="5ms")
    if report["ramp"]["highest"] is None:
        raise clients.ClientFailed(f"no rate met {bound}")
    return _of_bench(report) | {"highest_records_s": report["ramp"]["highest"]}


def backlog(broker: Any, options: Any, sizes: Sizes) -> Figures:
    """A consumer reads 1,000 partitions from the start, with cold caches."""
    topic, records = _shared_topic(broker, "backlog", 1000), BACKLOG_FACTOR * sizes.records
    if not sizes.is_repeat:
        _fill(broker, options, topic, records)
        for _ in range(2 if broker.config == KAFKA and not options.quick else 0):
            _bench(broker, options, "consume", *topic)
    broker.empty_caches()
    # Kafka has not restarted, so its logs are open.
    wire.open_logs(broker.address, "backlog", 1000)
    before = proc.device_read_bytes(broker.pid)
    report = _bench(broker, options, "consume", *topic)
    if report["records"] < records:
        raise clients.ClientFailed(f"only {report['records']} of {records} records were consumed")
    amplification = (proc.device_read_bytes(broker.pid) - before) / report["bytes"]
    if amplification < COLD_FRACTION:
        raise RuntimeError(f"the caches were not cold: {amplification:.2f} device bytes per delivered byte")
    return _of_bench(report) | {"read_amplification": amplification}


def _fill(broker: Any, options: Any, topic: tuple[str, str], records: int) -> None:
    _bench(broker, options, "produce", *topic, "--keys", "uniform", "--linger", "5ms", "--batch-bytes", "16KiB", "--warm-up", 0, "--count", records)


def _queue(consumers: int, work: str, factor: int) -> Callable[..., Figures]:
    def queue(broker: Any, options: Any, sizes: Sizes) -> Figures:
        """A new share group of franz-go consumers drains six partitions, which hold `factor` times `sizes.records`."""
        topic, records = _shared_topic(broker, "queue", 6), factor * sizes.records
        flags = {"broker": broker.kafka, "records": records, "consumers": consumers, "work": work, "longest": "8s"}
        command = [install.queue_load(), *(f"-{name}={value}" for name, value in flags.items())]
        if not sizes.is_repeat:
            _fill(broker, options, topic, records)
            if broker.config == KAFKA and not options.quick:
                clients.run(command)
        figures: Figures = {}
        with metered(broker, figures):
            rate, confirmed = map(float, clients.run(command).split())
        if not 0 < rate < math.inf:
            raise clients.ClientFailed("no records were confirmed in the timed part of the run")
        return figures | {"records_s": rate, "cpu_us_per_record": figures["broker_cpu_s"] * 1e6 / confirmed}

    return queue


def many_topics(broker: Any, options: Any, _sizes: Sizes) -> Figures:
    """Creates 10,000 topics in batches of 500."""
    broker.create_topic("ready", 1)
    created, listed = topics.create_all(broker.address, topics.batches(100 if options.quick else 10_000, 500), 1, 1)
    return {"created_s": created[-1], "listed_s": listed}


def consume(broker, options, sizes):
    """consumer-perf-test over a topic of one partition that producer-perf-test filled."""
    broker.create_topic("consume", 1)
    clients.run(clients.producer_perf(broker, "consume", sizes.records, SIZE, LARGE_BATCHES))
    clients.consumer_perf(broker, "consume", sizes.warm_records, SIZE)
    figures: Figures = {}
    with metered(broker, figures):
        figures.update(clients.consumer_perf(broker, "consume", sizes.records, SIZE))
    return figures


def consume_bench(broker, options, sizes):
    """millrace-bench over the Kafka protocol reads four partitions; for NATS its own, one reader. A first, short one warms up."""
    if broker.config.startswith("nats"):
        _nats_publish(broker, sizes, "async", sizes.warm_records, 4, "--batch", 5 * 64)
        found: Figures = {}
        with metered(broker, found):
            read = nats.bench(broker.kafka, broker.directory, "ordered", "--msgs", sizes.warm_records)
            found.update(nats.figures(read, sizes.warm_records, SIZE))
        return found
    shape = ["--partitions", 4, *BENCH_LARGE, "--fetch", "1MiB"]
    _bench(broker, options, "consume", *shape, "--fill", "64MiB")
    report = _bench(broker, options, "consume", *shape, "--fill", sizes.fill)
    return _of_bench(report) | {"report": report}


def e2e(broker, options, sizes):
    """millrace-bench over the Kafka protocol, 1,000 records a second in an open loop, one record a batch."""
    report = _bench(
        broker,
        options,
        "e2e",
        "--rate",
        1000,
        "--batch",
        1,
        "--in-flight",
        16,
        "--record-size",
        SIZE,
        "--duration",
        sizes.seconds,
        "--warm-up",
        sizes.warm_seconds,
    )
    return _of_bench(report) | {"report": report}


def e2e_java(broker, _options, sizes):
    """Kafka's end-to-end latency tool."""
    broker.create_topic("e2e", 1)
    clients.end_to_end_latency(broker, "e2e", sizes.singles // 5, SIZE)
    figures: Figures = {}
    with metered(broker, figures):
        figures.update(clients.end_to_end_latency(broker, "e2e", sizes.singles, SIZE))
    return figures


# A member sends its first heartbeat an interval, 3 s by default, after it has joined: a group that is older is settled.
SETTLED_MS, FRESH_MS = 3500, 500


def _rebalance(protocol, settled_ms=SETTLED_MS):
    def rebalance(broker, _options, sizes):
        """Three Java consumers of six partitions, of which one leaves."""
        broker.create_topic("rebalance", 6)
        rounds = clients.rebalance(broker, "rebalance", 6, protocol, sizes.rounds, settled_ms)
        return {"ms": statistics.median(rounds), "rounds_ms": rounds}

    return rebalance


def rdkafka(broker, _options, sizes):
    """librdkafka's clients: bulk both ways, then single records."""
    program, latency = install.rdkafka_performance(), install.rdkafka_latency()
    broker.create_topic("bulk", 1)
    clients.rdkafka_produce(program, broker, "bulk", sizes.warm_records, SIZE)
    figures: Figures = {}
    bulk: Figures = {}
    with metered(broker, bulk):
        bulk.update(clients.rdkafka_produce(program, broker, "bulk", sizes.records, SIZE))
    figures.update({f"produce_{name}": bulk[name] for name in ("mb_s", "cpu_s_per_gb", "client_cpu_s", "broker_cpu_s")})
    clients.rdkafka_consume(program, broker, "bulk", sizes.warm_records, SIZE)
    bulk = {}
    with metered(broker, bulk):
        bulk.update(clients.rdkafka_consume(program, broker, "bulk", sizes.records, SIZE))
    figures.update({f"consume_{name}": bulk[name] for name in ("mb_s", "cpu_s_per_gb", "client_cpu_s", "broker_cpu_s")})
    broker.create_topic("singles", 1)
    singles = clients.rdkafka_latency(latency, "ack", broker, "singles", sizes.singles, SIZE)
    figures.update(ack_p50_us=clients.quantile(singles, 0.5), ack_p99_us=clients.quantile(singles, 0.99))
    if broker.config == SINK:  # it delivers the last record over and over, which has no latency
        return figures
    broker.create_topic("paced", 1)
    paced = clients.rdkafka_latency(latency, "e2e", broker, "paced", sizes.singles, SIZE, 1000)
    figures.update(e2e_p50_us=clients.quantile(paced, 0.5), e2e_p99_us=clients.quantile(paced, 0.99))
    _, figures["resident_mib"], figures["peak_resident_mib"] = broker.usage()
    return figures


def _let_grow(broker: Any, options: Any, sizes: Sizes, resident_mib: float) -> None:
    """What a broker has seen that has run for a while: a reader that came late, and records that keep coming."""
    program = install.rdkafka_performance()
    broker.create_topic("earlier", 4)
    clients.rdkafka_produce(program, broker, "earlier", sizes.warm_records, SIZE)
    clients.rdkafka_consume(program, broker, "earlier", sizes.warm_records, SIZE, 4)
    if broker.config == KAFKA:  # it has to compile what it runs
        clients.rdkafka_produce(program, broker, "earlier", sizes.records, SIZE)
        for _ in range(3):
            clients.rdkafka_consume(program, broker, "earlier", sizes.records, SIZE, 4)
    until = time.monotonic() + GROWING_SECONDS
    while broker.config == MILLRACE and not options.quick and broker.usage()[1] < resident_mib and time.monotonic() < until:
        clients.rdkafka_produce(program, broker, "earlier", sizes.warm_records // 2, SIZE)
        time.sleep(0.5)


def read_back(broker: Any, options: Any, sizes: Sizes) -> Figures:
    """librdkafka writes to four partitions, and reads that back."""
    program = install.rdkafka_performance()
    found: Figures = {}
    # Buffers are up to twice as long as what was written from them.
    if not sizes.is_repeat:
        _let_grow(broker, options, sizes, 2 * sizes.records * SIZE / (1 << 20))
    topic = _new_topic(broker, 4)
    for name, run, more in (("produce", clients.rdkafka_produce, ()), ("consume", clients.rdkafka_consume, (4,))):
        figures: Figures = {}
        with metered(broker, figures):
            figures.update(run(program, broker, topic, sizes.records, SIZE, *more))
        found |= {f"{name}_mb_s": figures["mb_s"], f"{name}_cpu_s_per_gb": figures["cpu_s_per_gb"], "resident_mib": figures["resident_mib"]}
    return found


def pressure(broker: Any, options: Any, sizes: Sizes) -> Figures:
    """Another program of the container asks for nearly all of its memory, before readers have some of it and after."""
    asked = int(ASKED * CONTAINER)
    alone = memory.seconds_to_take(asked, broker.beside)
    _let_grow(broker, options, sizes, CONTAINER / 3 / (1 << 20))
    held = broker.usage()[1]
    beside = memory.seconds_to_take(asked, broker.beside)
    if not broker.server.is_running():
        raise RuntimeError("the broker was killed")
    return {"alone_s": alone, "beside_s": beside, "held_mib": held, "resident_mib": broker.usage()[1]}


def _singles(is_caching: bool) -> Callable[..., Figures]:
    def in_turns(broker: Any, mode: str, turns: int, records: int, *rate: int) -> Figures:
        """Quantiles of all turns together, of the broker and of threads that only wake each other."""
        times: dict[str, list[float]] = {mode: [], f"bare_{mode}": []}
        for _ in range(turns):
            topic = _new_topic(broker, 1, [("write.caching", "true")] if is_caching else [])
            times[mode] += clients.rdkafka_latency(install.rdkafka_latency(), mode, broker, topic, records, SIZE, *rate)
            if broker.config == MILLRACE:
                file = None if is_caching else broker.directory / f"bare-{topic}"
                times[f"bare_{mode}"] += clients.wakeups(install.wakeups(), mode, records, SIZE, *rate, file=file)
        shares = {"p50": 0.5, "p99": 0.99, "p99_9": 0.999, "max": 1}
        return {f"{who}_{name}_us": clients.quantile(sorted(of), share) for who, of in times.items() if of for name, share in shares.items()}

    def singles(broker: Any, options: Any, sizes: Sizes) -> Figures:
        """librdkafka with single records."""
        turns = 1 if options.quick else sizes.turns
        if broker.config == KAFKA and not sizes.is_repeat:  # it has to compile what it runs
            broker.create_topic("warm", 1)
            clients.rdkafka_latency(install.rdkafka_latency(), "e2e", broker, "warm", 4 * sizes.singles, SIZE, 2000)
        found: Figures = {}
        with metered(broker, found):
            found |= in_turns(broker, "ack", turns, sizes.singles)
            found |= in_turns(broker, "e2e", turns, sizes.singles // 3, 1000)
        return found

    return singles


# How often applications commit that copy from topic to topic.
COMMIT_MS = 100


def transactions(broker, _options, sizes):
    """librdkafka in bulk with a commit every 100 ms, and without transactions."""
    program = install.rdkafka_transactions()
    broker.create_topic("bulk", 1)
    clients.rdkafka_transactional_produce(program, broker, "bulk", sizes.warm_records, SIZE, COMMIT_MS)
    found: Figures = {}
    for name, commit_ms in (("plain", 0), ("transactional", COMMIT_MS)):
        figures: Figures = {}
        with metered(broker, figures):
            figures.update(clients.rdkafka_transactional_produce(program, broker, "bulk", sizes.records, SIZE, commit_ms))
        found |= {f"{name}_mb_s": figures["mb_s"], f"{name}_cpu_s_per_gb": figures["cpu_s_per_gb"]}
    return found


def commits(broker, _options, sizes):
    """librdkafka with one record a transaction, one after the other."""
    broker.create_topic("commits", 1)
    times = clients.rdkafka_commits(install.rdkafka_transactions(), broker, "commits", sizes.singles, SIZE)
    of_ack, of_commit, of_all = (sorted(column) for column in zip(*times))
    figures = {"commits_s": 1e6 * len(of_all) / sum(of_all)}
    for name, of in (("ack", of_ack), ("commit", of_commit), ("transaction", of_all)):
        figures |= {f"{name}_p50_us": clients.quantile(of, 0.5), f"{name}_p99_us": clients.quantile(of, 0.99)}
    figures["commit_to_ack"] = figures["commit_p50_us"] / figures["ack_p50_us"]
    return figures


def quic(broker, options, sizes):
    """The same load over both of Millrace's listeners, one after the other on one broker."""
    shape = ["--producers", 4, "--partitions", 4, *BENCH_LARGE, "--duration", sizes.seconds, "--warm-up", "1s"]
    found: Figures = {}
    for name, target in (("quic", ["--broker", broker.quic]), ("kafka", ["--kafka", broker.kafka])):
        report = _bench(broker, options, "produce", *shape, target=target)
        found |= {
            f"{name}_mb_s": report["megabytes_per_second"],
            f"{name}_cpu_s_per_gb": report["broker_cpu_seconds_per_gb"],
            f"{name}_client_cpu_s_per_gb": report["usage"]["load_cpu_seconds"] / (report["bytes"] / 1e9),
        }
    return found


@dataclasses.dataclass(frozen=True)
class Load:
    """A load and the brokers that it makes sense for."""

    run: Callable[..., Figures]
    configs: tuple = (KAFKA, EARLIER, MILLRACE)
    # Whether its client runs on Kafka's jars.
    java: bool = False
    # Three brokers of Millrace instead of one.
    is_replicated: bool = False
    # What each broker is held to: writes a second, and bytes of memory.
    writes: int | None = None
    memory: int | None = None
    # Settings of a single Kafka node that differ from its distribution's.
    kafka_settings: tuple[tuple[str, int], ...] = ()


OURS = (EARLIER, MILLRACE)

LOADS = {
    "start": Load(start),
    "produce": Load(produce, (KAFKA, FLUSH, EARLIER, MILLRACE, SINK), java=True),
    "produce-1": Load(produce_1, (KAFKA, FLUSH, EARLIER, MILLRACE, SINK)),
    "produce-4": Load(produce_4, (KAFKA, FLUSH, NATS, NATS_DURABLE, EARLIER, MILLRACE, PORTABLE, SINK)),
    "produce-4-java": Load(produce_4_java, (KAFKA, EARLIER, MILLRACE, SINK), java=True),
    "single": Load(single, (KAFKA, FLUSH, NATS, NATS_DURABLE, EARLIER, MILLRACE, PORTABLE)),
    "spread-1": Load(_spread(1), (KAFKA, EARLIER, MILLRACE)),
    "spread-100": Load(_spread(100, "4s"), (KAFKA, EARLIER, MILLRACE)),
    "spread-1000": Load(_spread(1000, "8s"), (KAFKA, EARLIER, MILLRACE)),
    "keyed-6": Load(_keyed(6, 2, 1000, "1ms"), (KAFKA, FLUSH, *OURS)),
    "keyed-100": Load(_keyed(100, 10, 5000, "1ms"), (KAFKA, FLUSH, *OURS)),
    "keyed-fast": Load(_keyed(100, 10, 20_000, "5ms"), (KAFKA, FLUSH, *OURS)),
    "keyed-1000": Load(_keyed(1000, 10, 5000, "1ms"), (KAFKA, FLUSH, *OURS)),
    "keyed-caching": Load(_keyed(100, 10, 5000, "1ms", is_caching=True), OURS),
    "keyed-highest": Load(keyed_highest),
    "keyed-new": Load(_keyed(1000, 10, 5000, "1ms", is_new=True), OURS, writes=VOLUME_WRITES),
    "keyed-alone": Load(_keyed(100, 10, 2000, "1ms"), (MILLRACE,)),
    "keyed-replicated": Load(_keyed(100, 10, 2000, "1ms", replicas=3), is_replicated=True),
    "volume-1": Load(_spread(1), writes=VOLUME_WRITES),
    "volume-100": Load(_spread(100, "4s"), writes=VOLUME_WRITES),
    "volume-1000": Load(_spread(1000, VOLUME_WARM_UP), writes=VOLUME_WRITES),
    "volume-replicated": Load(_spread(1000, VOLUME_WARM_UP, replicas=3), (MILLRACE,), is_replicated=True, writes=VOLUME_WRITES),
    "wide": Load(wide, (MILLRACE,)),
    "replicated": Load(replicated, OURS, is_replicated=True),
    "native-4": Load(_native("produce", "--producers", 4, "--partitions", 4, *BENCH_LARGE), OURS),
    "native-single": Load(_native("produce", "--record-size", SIZE, "--client-threads", 1), OURS),
    "native-tail": Load(_native("consume", "--from", "tail", "--producers", 2, "--partitions", 2, *BENCH_LARGE), OURS),
    "read-back": Load(read_back),
    "pressure": Load(pressure, (MILLRACE,), memory=CONTAINER),
    "singles": Load(_singles(is_caching=False)),
    "caching": Load(_singles(is_caching=True), OURS),
    "consume": Load(consume, java=True),
    "consume-bench": Load(consume_bench, (KAFKA, NATS, EARLIER, MILLRACE, SINK)),
    "e2e": Load(e2e, (KAFKA, FLUSH, EARLIER, MILLRACE)),
    "e2e-java": Load(e2e_java, (KAFKA, FLUSH, MILLRACE), java=True),
    "rebalance-classic": Load(_rebalance("classic"), java=True),
    "rebalance-classic-fresh": Load(_rebalance("classic", FRESH_MS), java=True),
    "rebalance-consumer": Load(_rebalance("consumer"), java=True),
    "rdkafka": Load(rdkafka, (KAFKA, EARLIER, MILLRACE, SINK)),
    "transactions": Load(transactions, (MILLRACE,)),
    "commits": Load(commits),
    "quic": Load(quic, (MILLRACE,)),
    "backlog": Load(backlog),
    "queue": Load(_queue(8, "0ms", 2)),
    "queue-work": Load(_queue(300, "5ms", 4)),
    "topics": Load(many_topics),
}

# Loads that only the published comparisons use, because the tables of `run` cannot show them.
PUBLISHED_LOADS = LOADS | {
    "curve": Load(curve),
    "bulk": Load(bulk, kafka_settings=KAFKA_PROMPT_RETENTION),
    "keyed-warm-up": Load(_keyed(100, 10, 20_000, "1ms")),
}

# Those whose clients are compiled here.
OF_RDKAFKA = ("rdkafka", "transactions", "commits", "read-back", "pressure", "singles", "caching")

# Names for several loads: where people run a broker, and what must not become slower from one release to the next.
SETS = {
    "field": [
        "spread-1",
        "spread-100",
        "spread-1000",
        "volume-1",
        "volume-100",
        "volume-1000",
        "volume-replicated",
        "wide",
        "read-back",
        "pressure",
        "singles",
        "caching",
        "produce-4",
        "single",
    ],
    "keyed": ["keyed-6", "keyed-100", "keyed-fast", "keyed-1000", "keyed-caching"],
    "release": ["produce-4", "produce-1", "single", "consume-bench", "native-4", "native-single", "native-tail", "replicated"],
}
