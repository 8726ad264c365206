"""The result as text: a line a row, medians side by side."""

from .loads import EARLIER, FLUSH, KAFKA, MILLRACE, NATS, NATS_DURABLE, PORTABLE, SINK
from .rows import TITLES, goal_text

# The brokers, and the columns in which they stand, as far as there is one with a figure.
COLUMNS = {
    KAFKA: "Kafka",
    FLUSH: "Kafka, flush",
    NATS: "NATS",
    NATS_DURABLE: "NATS, sync",
    EARLIER: "earlier",
    MILLRACE: "Millrace",
    PORTABLE: "portable",
    SINK: "no broker",
}

# Those that hold words and not figures.
WORDS = ("", "unit", "goal", "met")


def columns(outcomes):
    """The brokers that have a column."""
    seen = {config for outcome in outcomes for config in outcome.medians}
    return [config for config in COLUMNS if config in seen or (config == KAFKA and "listener" in seen)]


def headings(outcomes):
    """The texts above the columns."""
    return ["", "unit", *(COLUMNS[config] for config in columns(outcomes)), "ratio", "goal", "met"]


def number(value):
    """Three digits that say something."""
    if value is None:
        return ""
    if abs(value) >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if abs(value) >= 10 else f"{value:.2f}"


def cells(outcome, configs):
    """The texts of a row, with a figure for each of these brokers."""
    row, medians = outcome.row, outcome.medians
    shown = medians | ({KAFKA: medians.get("listener")} if row.against else {})
    met = {None: "", True: "met", False: "not met"}[outcome.met]
    if outcome.at_limit and not outcome.met:
        met = "client's limit"
    ratio = "" if outcome.ratio is None else f"{outcome.ratio:.3g}"
    figures = [number(shown.get(config)) for config in configs]
    return [row.title, row.unit, *figures, ratio, goal_text(row), met]


def groups(outcomes):
    """The rows by load, each with the heading of its load."""
    found: dict[str, list] = {}
    for outcome in outcomes:
        found.setdefault(outcome.row.load, []).append(outcome)
    return [(TITLES[load], of) for load, of in found.items()]


def text(outcomes):
    """The table."""
    titles, configs = headings(outcomes), columns(outcomes)
    lines = [titles] + [cells(outcome, configs) for outcome in outcomes]
    widths = [max(len(line[column]) for line in lines) for column in range(len(titles))]

    def line(texts):
        parts = [part.ljust(width) if title in WORDS else part.rjust(width) for title, part, width in zip(titles, texts, widths, strict=True)]
        return ("  " + "  ".join(parts)).rstrip()

    out = [line(titles)]
    for title, of in groups(outcomes):
        out += ["", title, *(line(cells(outcome, configs)) for outcome in of)]
    return "\n".join(out)
