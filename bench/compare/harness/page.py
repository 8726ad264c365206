"""The result as a page: one file that needs nothing else, in the style of millrace-bench's pages."""

import html
import json
import re
import statistics
import subprocess
import tempfile

from . import bars, install
from .loads import EARLIER, FLUSH, KAFKA, MILLRACE, NATS, NATS_DURABLE, PORTABLE, SINK
from .rows import TITLES, figure_of, others
from .table import cells, columns, groups, headings, number

# Loads whose distributions of latency are worth a chart, and the figure that chooses the run to draw.
CHARTS = {"e2e": "e2e_p99_us", "produce-4": "ack_p99_us"}

# The order is that of the lines in the charts, whose colours are by their order.
COLOURS = {MILLRACE: 0, KAFKA: 1, "listener": 1, FLUSH: 2, SINK: 3, NATS: 4, NATS_DURABLE: 5, EARLIER: 3, PORTABLE: 2}
NAMES = {
    MILLRACE: "Millrace, durable",
    KAFKA: "Kafka, defaults",
    FLUSH: "Kafka, flush per message",
    SINK: "no broker: the client's own limit",
    NATS: "NATS JetStream",
    NATS_DURABLE: "NATS JetStream, sync for each message",
    EARLIER: "Millrace, an earlier build",
    PORTABLE: "Millrace without io_uring",
}

WIDTH, HEIGHT, EDGE = 220, 22, 8


def _strip(outcome, samples):
    """Every sample of a row as a dot on a line from zero."""
    row = outcome.row
    dots = [("listener", value) for _, value in others(row, samples)]
    for sample in samples:
        if sample["load"] == row.load and sample["config"] in outcome.medians:
            value = figure_of(sample["figures"], row.figure)
            if value is not None:
                dots.append((sample["config"], value))
    if not dots:
        return ""
    most = max(value for _, value in dots) or 1
    out = [(f'<svg viewBox="0 0 {WIDTH} {HEIGHT}" role="img" aria-label="all samples"><path class="grid" d="M{EDGE} {HEIGHT / 2}H{WIDTH - EDGE}"/>')]
    for config, value in dots:
        x = EDGE + value / most * (WIDTH - 2 * EDGE)
        label = html.escape(f"{NAMES.get(config, 'against')}: {number(value)} {row.unit}")
        out.append(f'<circle class="f{COLOURS[config]}" fill-opacity=".75" cx="{x:.1f}" cy="{HEIGHT / 2}" r="4.5"><title>{label}</title></circle>')
    return "".join(out) + "</svg>"


def _chart(load, samples, bench):
    """Percentiles of the brokers over one another, each of the run whose p99 is the median; millrace-bench draws."""
    files, directory = [], tempfile.TemporaryDirectory()
    with directory as place:
        for config, name in NAMES.items():
            of = [sample["figures"] for sample in samples if (sample["load"], sample["config"]) == (load, config)]
            of = [figures for figures in of if "report" in figures]
            if not of or config == SINK:
                continue
            chosen = statistics.median_low(sorted(figures[CHARTS[load]] for figures in of))
            report = next(figures["report"] for figures in of if figures[CHARTS[load]] == chosen)
            path = f"{place}/{config}.json"
            with open(path, "w", encoding="utf-8") as file:
                json.dump(report, file)
            files.append(f"{name}={path}")
        if not files:
            return ""
        made = f"{place}/page.html"
        subprocess.run([str(bench), "compare", *files, "--html", made], check=True, stdout=subprocess.DEVNULL)
        with open(made, encoding="utf-8") as file:
            chart = re.search(r"<h2>Latency by percentile</h2>(.*?)<h2>", file.read(), re.DOTALL)
    return f"<h2>Latency by percentile</h2>\n<p>{html.escape(TITLES[load])}</p>\n{chart[1]}" if chart else ""


def page(result, outcomes, bench):
    """The page of a result. `bench` is millrace-bench, which draws its charts."""
    style = (install.ROOT / "engine" / "reports" / "latency" / "src" / "style.css").read_text()
    legend = "".join(
        f'<span><svg viewBox="0 0 28 10"><circle class="f{COLOURS[config]}" cx="14" cy="5" r="4.5"/></svg>{html.escape(name)}</span>'
        for config, name in NAMES.items()
        if config in {sample["config"] for sample in result["samples"]}
    )
    place = result["place"]
    runs = f"Medians of {result['pairs']} pairs in turns" if result["pairs"] > 1 else "One pair"
    out = [
        (
            '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
            '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
            f"<title>Millrace and Apache Kafka</title>\n<style>\n{style}body {{ max-width: 86rem; }}\n"
            "td, th { white-space: nowrap; }\ntbody td:first-child { white-space: normal; }\n"
            "td.dots svg { display: block; width: 13rem; height: auto; }\ntd.dots { padding: .2rem 0 .1rem .7rem; }\n"
            "tr.load td { padding-top: 1.1rem; color: var(--ink); font-weight: 600; text-align: left; }\n</style>\n</head>\n<body>\n"
        ),
        "<h1>Millrace and Apache Kafka, side by side</h1>\n",
        (
            f'<p class="soft">{runs}; the ratio is the median of the pairs\' ratios, '
            f"Millrace over Kafka {html.escape(result['kafka_version'])} at its defaults. Every sample is a dot, from zero.</p>\n"
        ),
        (
            f'<p class="soft">{html.escape(place["cpu"])}, {place["cores"]} cores, {place["memory_mib"]:,} MiB, Linux '
            f"{html.escape(place['kernel'])}; commit {html.escape(place['commit'])}; {html.escape(result['made_at'])}</p>\n"
        ),
        "<p>Millrace has each acknowledged record on the device. Of the others only those that flush or sync have.</p>\n",
        bars.pictures(outcomes, COLOURS),
        *(_chart(load, result["samples"], bench) for load in CHARTS),
        "<h2>All figures</h2>\n",
        f'<div class="legend" style="margin-top:1rem">{legend}</div>\n<div class="table"><table>\n<thead><tr>',
    ]
    configs, titles = columns(outcomes), [*headings(outcomes), "samples"]
    out += [f"<th>{html.escape(title)}</th>" for title in titles]
    out.append("</tr></thead>\n")
    for title, of in groups(outcomes):
        out.append(f'<tr class="load"><td colspan="{len(titles)}">{html.escape(title)}</td></tr>\n')
        for outcome in of:
            colour = {True: "good", False: "bad", None: ""}[outcome.met]
            texts = cells(outcome, configs)
            parts = [f"<td>{html.escape(part)}</td>" for part in texts]
            parts[-2] = f'<td class="{colour}">{html.escape(texts[-2])}</td>'
            out.append(f'<tr>{"".join(parts)}<td class="dots">{_strip(outcome, result["samples"])}</td></tr>\n')
    out.append("</table></div>\n")
    out.append("<h2>Command</h2>\n<p><code>" + html.escape(result["command"]) + "</code></p>\n</body>\n</html>\n")
    return "".join(out)
