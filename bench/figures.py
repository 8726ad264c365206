"""Figures with goals, in rows, measured again and again: what `table` and `cluster` are made of.

A row measures its figures once each time it is called, by what `millrace-bench` reports. Its median over the repeats is what counts.
A goal that is missed is in the table and is no error; what could not be measured is.
"""

import argparse
import json
import pathlib
import shlex
import statistics
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parent.parent

# Seconds that a run may take beyond what it measures: fill, warm-up, limits before and after.
SLACK_SECONDS = 120


class NotMeasured(Exception):
    """A run failed, or its report lacks what the row needs."""


class Bench:
    """Runs millrace-bench and keeps what was run, for the record."""

    def __init__(self, binary, directory):
        self.binary, self.directory, self.commands = binary, directory, []

    def note(self, shown):
        """Tells and remembers a command."""
        if shown not in self.commands:
            self.commands.append(shown)
        print(f"  {shown}", file=sys.stderr, flush=True)

    def run(self, line, seconds, broker=()):
        """The report of a run against its own broker, or against the one that the arguments `broker` name."""
        if self.directory and not broker:
            broker = ["--data-dir", self.directory]
        report = self._report(line, broker, seconds)
        if report["errors"]:
            raise NotMeasured(f"`{line}`: {report['errors']}")
        return report

    def limits(self):
        """What the machine can do at most, with nothing else going on."""
        return {"limits": self._report("limits", ["--dir", self.directory] if self.directory else [], 0)}

    def _report(self, line, more, seconds):
        arguments, shown = [*shlex.split(line), "--json", *more], f"millrace-bench {line}"
        self.note(shown)
        try:
            # A file, because a pipe that fills would stop the bench, and who waits for it.
            with tempfile.TemporaryFile() as out:
                done = subprocess.run(
                    [self.binary, *arguments], check=False, stdout=out, stderr=subprocess.PIPE, text=True, timeout=seconds + SLACK_SECONDS
                )
                out.seek(0)
                printed = out.read()
            return json.loads(printed)
        except subprocess.TimeoutExpired as error:
            raise NotMeasured(f"`{shown}` did not end") from error
        except (OSError, json.JSONDecodeError) as error:
            why = done.stderr.strip().splitlines()[-1:] if "done" in locals() else [str(error)]
            raise NotMeasured(f"`{shown}`: {' '.join(why) or error}") from error


def item(report, name):
    """One of the limits that a run measured."""
    for found in (report.get("limits") or {}).get("items", []):
        if found["name"] == name:
            return found
    raise NotMeasured(f"the report has no limit {name}")


def ack(report):
    if not report["ack_latency"]:
        raise NotMeasured("nothing was acknowledged")
    return report["ack_latency"]


class Figure:
    """One figure of a row: what it is, and what it should reach."""

    def __init__(self, what, most=None, least=None):
        self.what, self.most, self.least = what, most, least

    def goal(self):
        if self.least is not None and self.most is not None:
            return f"{self.least:g} to {self.most:g}"
        if self.most is not None:
            return f"at most {self.most:g}"
        return f"at least {self.least:g}" if self.least is not None else ""

    def met(self, value):
        """None where there is nothing to reach."""
        if self.least is None and self.most is None:
            return None
        return (self.least is None or value >= self.least) and (self.most is None or value <= self.most)


class Row:
    """A row of the table: its figures, and a function that measures them once, in their order. `once` rows are not
    repeated unless the number of repeats is said."""

    def __init__(self, what, figures, measure, once=False):
        self.what, self.figures, self.measure, self.once = what, figures, measure, once


def measured(name, row, options, times):
    """The row's repeats: a list of values for each figure, the commands, and why a repeat failed."""
    repeats = options.repeats or (1 if row.once or options.quick else 5)
    bench = Bench(options.binary, options.dir)
    samples, failures = [], []
    for repeat in range(repeats):
        print(f"{name}, {repeat + 1} of {repeats}", file=sys.stderr, flush=True)
        try:
            samples.append(row.measure(bench, times))
        except (NotMeasured, KeyError, TypeError, ZeroDivisionError, statistics.StatisticsError) as error:
            why = str(error) if isinstance(error, NotMeasured) else f"a report without {error!r}"
            failures.append(why)
            print(f"  not measured: {why}", file=sys.stderr, flush=True)
    figures = []
    for index, figure in enumerate(row.figures):
        values = [sample[index] for sample in samples]
        median = statistics.median(values) if values else None
        figures.append(
            {"what": figure.what, "goal": figure.goal(), "samples": values, "median": median, "met": None if median is None else figure.met(median)}
        )
    return {"name": name, "what": row.what, "figures": figures, "commands": bench.commands, "failures": failures}


def number(value):
    return f"{value:.0f}" if abs(value) >= 100 else f"{value:.2f}"


def markdown(rows, place, began):
    """The table, and the commands under it."""
    lines = [
        f"Measured {time.strftime('%Y-%m-%d %H:%M UTC', time.gmtime(began))} on {place}.",
        "",
        "| what | figure | median | from, to | reach | |",
        "| --- | --- | --- | --- | --- | --- |",
    ]
    for row in rows:
        for index, figure in enumerate(row["figures"]):
            if figure["median"] is None:
                cells = ["", "", figure["goal"], "not measured"]
            else:
                low, high = min(figure["samples"]), max(figure["samples"])
                verdict = {None: "", True: "met", False: "missed"}[figure["met"]]
                cells = [number(figure["median"]), f"{number(low)}, {number(high)}", figure["goal"], verdict]
            what = row["what"] if index == 0 else ""
            lines.append(f"| {what} | {figure['what']} | {' | '.join(cells)} |")
    lines += ["", "The commands, by row:", ""]
    for row in rows:
        lines += [f"- {row['what']}:"] + [f"  `{command}`" for command in row["commands"]]
        lines += [f"  not measured: {why}" for why in row["failures"]]
    return "\n".join(lines) + "\n"


def place(options):
    """The machine and the program, as the bench gives them."""
    command = [options.binary, "limits", "--duration", "10ms", "--json"]
    if options.dir:
        command += ["--dir", options.dir]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=SLACK_SECONDS)
    if done.returncode != 0:
        sys.exit(f"{options.binary}: {done.stderr.strip()}")
    found = json.loads(done.stdout)["place"]
    return f"{found['cores']} x {found['cpu']}, Linux {found['kernel']}, commit {found.get('commit') or 'unknown'}"


def parsed(rows, description):
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    once = [name for name, row in rows.items() if row.once]
    parser.add_argument("--repeats", type=int, default=0, metavar="N", help=f"repeats of each row (default 5; of {', '.join(once)} 1)")
    parser.add_argument("--quick", action="store_true", help="one short repeat: shows that everything runs")
    parser.add_argument("--only", default="", metavar="ROW,...", help=f"of {', '.join(rows)}")
    parser.add_argument("--json", metavar="FILE", help="write every sample to this file")
    parser.add_argument("--markdown", metavar="FILE", help="write the table to this file instead of printing it")
    parser.add_argument(
        "--binary",
        default=str(ROOT / "target" / "release" / "millrace-bench"),
        metavar="FILE",
        help="millrace-bench (default target/release/millrace-bench)",
    )
    parser.add_argument("--dir", metavar="DIR", help="a directory on the device to use (default that of temporary files)")
    options = parser.parse_args()
    options.chosen = [name for name in options.only.split(",") if name] or list(rows)
    for name in options.chosen:
        if name not in rows:
            parser.error(f"there is no row {name!r}; there are {', '.join(rows)}")
    if options.repeats < 0:
        parser.error("--repeats is a number from 1 on")
    if not pathlib.Path(options.binary).is_file():
        parser.error(f"{options.binary} is not there: cargo build --release -p millrace-bench")
    return options


def main(rows, description, times_of):
    """The command of a table: its rows by name, what it says of itself, and how long it measures when it is quick, and when not."""
    options = parsed(rows, description)
    began, times = time.time(), times_of(options.quick)
    where = place(options)
    done = []
    for name in options.chosen:
        done.append(measured(name, rows[name], options, times))
        # After each row, so that what is interrupted has lost little.
        if options.json:
            document = {"made_at": int(began), "place": where, "quick": options.quick, "rows": done}
            pathlib.Path(options.json).write_text(json.dumps(document, indent=1) + "\n")
        if options.markdown:
            pathlib.Path(options.markdown).write_text(markdown(done, where, began))
    if not options.markdown:
        print(markdown(done, where, began), end="")
    return 1 if any(row["failures"] for row in done) else 0
