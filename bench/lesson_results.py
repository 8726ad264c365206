"""The results of a lesson, as `millrace-bench compare` judges them, and their statement in words."""

import dataclasses
import json
import pathlib
import subprocess
import tempfile
from typing import Any, Literal

THROUGHPUT, CPU, MEDIAN, P99 = "throughput", "CPU per record", "ack p50", "ack p99"


@dataclasses.dataclass(frozen=True)
class Claim:
    """The verdict on one figure that the text of a lesson predicts."""

    text: str
    figure: str
    verdict: Literal["better", "worse"]


@dataclasses.dataclass(frozen=True)
class Run:
    """The JSON reports of the two loads on one broker."""

    full_speed: str
    fixed_rate: str

    def value(self, figure: str) -> float:
        report, ack = json.loads(self.full_speed), json.loads(self.fixed_rate)["ack_latency"]
        cpu = 1e6 * report["usage"]["broker"]["cpu_seconds"] / report["records"]
        return {THROUGHPUT: report["megabytes_per_second"], CPU: cpu, MEDIAN: ack["p50_us"] / 1e3, P99: ack["p99_us"] / 1e3}[figure]

    def cores(self, user: Literal["stolen", "other"]) -> float:
        usage = json.loads(self.full_speed)["usage"]
        return usage[f"{user}_cpu_seconds"] / usage["seconds"]


class Results:
    """`runs` has the baseline and then the technique, by label."""

    def __init__(self, bench: pathlib.Path, runs: dict[str, list[Run]], rate: int) -> None:
        self.runs, self.rate = runs, rate
        full_speed = compare(bench, [[run.full_speed for run in side] for side in runs.values()])
        fixed_rate = compare(bench, [[run.fixed_rate for run in side] for side in runs.values()])
        self.figures = {THROUGHPUT: full_speed[THROUGHPUT], CPU: full_speed[CPU], MEDIAN: fixed_rate[MEDIAN], P99: fixed_rate[P99]}

    def confirms(self, claim: Claim) -> bool:
        return self.figures[claim.figure]["verdict"] == claim.verdict

    def ratio(self, name: str) -> str:
        figure = self.figures[name]
        noise = ", within noise" if figure["verdict"] == "noise" else ""
        return f"× {figure['ratio']:.2f} ({figure['interval']['low']:.2f} to {figure['interval']['high']:.2f}){noise}"

    def change(self, name: str) -> str:
        ratio = self.figures[name]["ratio"]
        if self.figures[name]["verdict"] == "noise":
            return "does not change measurably"
        return f"is {ratio:.1f} times as high" if ratio >= 2 else f"is {abs(ratio - 1):.0%} {'higher' if ratio > 1 else 'lower'}"

    def statement(self, claim: Claim) -> str:
        baseline, technique = self.runs
        return (
            f"**Result** for {technique} instead of {baseline}: throughput {self.change(THROUGHPUT)}, and CPU time per record {self.change(CPU)}.\n"
            f"At {self.rate:,} records per second, the median latency {self.change(MEDIAN)}, and p99 {self.change(P99)}.\n"
        ) + ("" if self.confirms(claim) else f"This measurement does not confirm the expected effect, {claim.text}.\n")


def compare(bench: pathlib.Path, variants: list[list[str]]) -> dict[str, Any]:
    """Returns the compared figures by name."""
    with tempfile.TemporaryDirectory() as directory:
        files = [pathlib.Path(directory, name) for name in ("baseline", "technique")]
        for file, reports in zip(files, variants):
            file.write_text("".join(reports), encoding="utf-8")
        [comparison] = json.loads(subprocess.check_output([bench, "compare", "--json", *files]))
    return {figure["name"]: figure for figure in comparison["figures"]}
