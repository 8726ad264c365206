"""The published comparisons, and the procedure that measures one of them.

The brokers of a comparison start once and run their load as a warm-up, Kafka until its JIT compiler is nearly idle. They then run it
in turns while the others are idle. A JVM is therefore warmed up once instead of five times, and keeps its compiled code.
"""

import argparse
import contextlib
import dataclasses
import os
import signal
import statistics
import sys
import time
from collections.abc import Iterator
from typing import Any, NamedTuple

from . import brokers, clients, loads, proc
from .loads import CARGO, FLUSH, KAFKA, MILLRACE, QUIC

ROUNDS = 5

# Above this median fraction of steal time, the figures describe the host.
MAX_STEAL = 0.1

# While the steal time is too high, further rounds replace the most disturbed ones.
MAX_ROUNDS = 10

# The brokers are idle when they use less than this fraction of a core during one interval.
IDLE_CORES, IDLE_INTERVAL_SECONDS, IDLE_TIMEOUT_SECONDS = 0.15, 0.2, 5

SIZES = dataclasses.replace(loads.SHORT, seconds="4s", singles=6_000, turns=1)
QUICK_SIZES = dataclasses.replace(loads.QUICK, seconds="1s", warm_seconds="300ms", singles=200)

# A JVM is warm when its JIT compiler uses at most this fraction of its CPU time, in two consecutive runs.
MAX_COMPILER_FRACTION = 0.1
MAX_WARM_UP_SECONDS_PER_JVM = 150

# The `load` and `config` of a run, and either its `error` or its `figures` and its `steal` and `compiler` fractions.
# A run whose figures were discarded has only its `excess_steal` instead.
Run = dict[str, Any]


class Series(NamedTuple):
    """A load on one broker configuration."""

    load: str
    config: str


@dataclasses.dataclass(frozen=True)
class Comparison:
    """Series that are measured in turns."""

    series: list[Series]
    sizes: loads.Sizes = SIZES
    # Whether every run has a new broker, without a warm-up.
    is_cold: bool = False
    # A shorter load that replaces the measured one in the warm-up.
    warm_up_load: str | None = None
    # Whether the result is useless without one of its series, as a chart is.
    needs_all_series: bool = False


def _series(load: str, *more: str) -> list[Series]:
    return [Series(load, config) for config in (MILLRACE, KAFKA, *more)]


COMPARISONS = {
    "curve": Comparison(_series("curve", QUIC, FLUSH), dataclasses.replace(SIZES, seconds="2s"), warm_up_load="keyed-warm-up", needs_all_series=True),
    "bulk": Comparison(_series("bulk", QUIC, CARGO, FLUSH), dataclasses.replace(SIZES, seconds="15s", warm_seconds="6s")),
    "keyed-6": Comparison(_series("keyed-6", QUIC, FLUSH)),
    "keyed-100": Comparison([Series("keyed-caching", MILLRACE), *_series("keyed-100", QUIC, CARGO, FLUSH)]),
    "keyed-fast": Comparison(_series("keyed-fast", QUIC, FLUSH)),
    "keyed-1000": Comparison(_series("keyed-1000", QUIC, FLUSH)),
    "keyed-replicated": Comparison(_series("keyed-replicated", QUIC, CARGO)),
    "keyed-highest": Comparison(_series("keyed-highest", QUIC), dataclasses.replace(SIZES, seconds="2s"), warm_up_load="keyed-fast"),
    "backlog": Comparison(_series("backlog", QUIC, CARGO)),
    "single": Comparison(_series("single", QUIC, CARGO, FLUSH), dataclasses.replace(SIZES, seconds="2s")),
    "read-back": Comparison(_series("read-back")),
    "singles": Comparison([Series("caching", MILLRACE), *_series("singles")]),
    "commits": Comparison(_series("commits"), dataclasses.replace(SIZES, singles=400)),
    "queue": Comparison(_series("queue")),
    "queue-work": Comparison(_series("queue-work")),
    "topics": Comparison(_series("topics"), is_cold=True),
}

# The comparisons of the README, which is written as soon as these have results.
HEADLINE = ("curve", "keyed-100", "bulk", "single", "backlog", "keyed-replicated")


def measure(comparison: Comparison, options: argparse.Namespace) -> list[Run]:
    """Returns the runs of all series. A failed run is recorded, but a failed start or warm-up raises one of `loads.FAILURES`."""
    sizes = QUICK_SIZES if options.quick else comparison.sizes
    # Cargo's build has a series of its own only beside another build.
    all_series = [series for series in comparison.series if series.config != CARGO or options.cargo_binary != options.binary]
    rounds: list[list[Run]] = []
    with contextlib.ExitStack() as stack:
        warm = {}
        for series in () if comparison.is_cold else all_series:
            warm[series] = stack.enter_context(_running(series, options))
            _warm_up(warm[series], series, comparison, options)
        for number in range(1 if options.quick else MAX_ROUNDS):
            runs = []
            for series in reversed(all_series) if number % 2 else all_series:
                with contextlib.nullcontext(warm[series]) if warm else _running(series, options) as broker:
                    _wait_until_idle([pid for each in warm.values() or [broker] for pid in each.pids])
                    runs.append(_run(broker, series, dataclasses.replace(sizes, is_repeat=bool(warm)), options))
            rounds.append(runs)
            if len(rounds) > ROUNDS:
                rounds.remove(max(rounds, key=_disturbance))
            kept = [run for each in rounds for run in each]
            if len(rounds) == ROUNDS and steal_time(kept) <= MAX_STEAL:
                break
            if len(rounds) == ROUNDS and not comparison.needs_all_series and (remaining := _without_disturbed_series(kept)):
                return remaining
    return kept


def _without_disturbed_series(runs: list[Run]) -> list[Run] | None:
    """Discards the figures of a series that alone had too much steal time in every round. Its own load causes that, so more rounds do not help."""
    for series in {Series(run["load"], run["config"]) for run in runs}:
        own = [run for run in runs if Series(run["load"], run["config"]) == series]
        others = [run for run in runs if run not in own]
        if all(run.get("steal", 0) > MAX_STEAL for run in own) and steal_time(others) <= MAX_STEAL:
            return others + [series._asdict() | {"excess_steal": run["steal"]} for run in own]
    return None


def _disturbance(runs: list[Run]) -> float:
    """A round with a failed run is replaced last, so that the failure is reported."""
    return -1 if any("error" in run for run in runs) else steal_time(runs)


def steal_time(runs: list[Run]) -> float:
    """Returns the highest median steal time of a series."""
    series: dict[Series, list[float]] = {}
    for run in runs:
        if "steal" in run:
            series.setdefault(Series(run["load"], run["config"]), []).append(run["steal"])
    return max(map(statistics.median, series.values()), default=0)


@contextlib.contextmanager
def _running(series: Series, options: argparse.Namespace) -> Iterator[Any]:
    with brokers.running(series.config, options, loads.PUBLISHED_LOADS[series.load]) as broker:
        yield broker
        # The data is discarded, so Kafka need not flush and close each of its logs.
        if series.config in (KAFKA, FLUSH) and isinstance(broker, brokers.Broker):
            broker.server.signal(signal.SIGKILL)


def _warm_up(broker: Any, series: Series, comparison: Comparison, options: argparse.Namespace) -> None:
    series = series._replace(load=comparison.warm_up_load or series.load)
    deadline = time.monotonic() + MAX_WARM_UP_SECONDS_PER_JVM * len(broker.pids)
    loads.PUBLISHED_LOADS[series.load].run(broker, options, QUICK_SIZES if options.quick else dataclasses.replace(comparison.sizes, seconds="1s"))
    if options.quick or series.config not in (KAFKA, FLUSH):
        return
    # Repeats the whole run, because new connections and groups also invalidate compiled code.
    warm_runs = 0
    while warm_runs < 2 and time.monotonic() < deadline:
        run = _run(broker, series, dataclasses.replace(comparison.sizes, is_repeat=True), options, label="warm-up")
        if "error" in run:
            raise clients.ClientFailed(run["error"])
        warm_runs = warm_runs + 1 if run["compiler"] <= MAX_COMPILER_FRACTION else 0


def _wait_until_idle(pids: list[int]) -> None:
    """Keeps the write-back and background work of one run out of the next."""
    os.sync()
    deadline = time.monotonic() + IDLE_TIMEOUT_SECONDS
    # A broker that has exited fails its own next run.
    with contextlib.suppress(OSError):
        while time.monotonic() < deadline:
            before = sum(map(proc.cpu_seconds, pids))
            time.sleep(IDLE_INTERVAL_SECONDS)
            if sum(map(proc.cpu_seconds, pids)) - before < IDLE_CORES * IDLE_INTERVAL_SECONDS:
                return


def _run(broker: Any, series: Series, sizes: loads.Sizes, options: argparse.Namespace, label: str = "run") -> Run:
    began, (_, stolen) = time.monotonic(), proc.machine_cpu_seconds()
    try:
        cpu_before, compilers_before = sum(map(proc.cpu_seconds, broker.pids)), proc.compiler_cpu_seconds(broker.pids)
        figures = loads.PUBLISHED_LOADS[series.load].run(broker, options, sizes)
        compiling = sum(used - compilers_before.get(thread, 0) for thread, used in proc.compiler_cpu_seconds(broker.pids).items())
        compiler = compiling / (sum(map(proc.cpu_seconds, broker.pids)) - cpu_before or 1)
    except loads.FAILURES as error:
        print(f"  {series.load}, {series.config}: FAILED: {error}", file=sys.stderr)
        return series._asdict() | {"error": str(error)}
    seconds = time.monotonic() - began
    steal = (proc.machine_cpu_seconds()[1] - stolen) / seconds / (os.cpu_count() or 1)
    print(f"  {series.load}, {series.config}: {label} of {seconds:.0f} s, {steal:.1%} steal time, {compiler:.0%} JIT compiler", file=sys.stderr)
    figures.pop("report", None)
    return series._asdict() | {"figures": figures, "steal": steal, "compiler": compiler}
