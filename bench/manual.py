"""Writes measured results into the manual: charts, and the blocks between `<!-- NAME -->` and `<!-- end -->`."""

import pathlib
import re

from figures import ROOT, NotMeasured

DOCS = ROOT / "docs"


def write_chart(path: str, svg: str, out: pathlib.Path | None) -> None:
    """Writes to `path` below docs, or into `out` if that is given."""
    file = out / pathlib.Path(path).name if out else DOCS / path
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text(svg, encoding="utf-8")


def write_block(page: str, name: str, content: str, out: pathlib.Path | None) -> None:
    """Prints the content. Unless `out` is given, it also replaces the block of that name."""
    print(f"{name}:\n{content}\n", flush=True)
    if out:
        return
    file, block = DOCS / page, re.compile(rf"(?<=<!-- {re.escape(name)} -->\n).*?<!-- end -->", re.DOTALL)
    text, count = block.subn(lambda _: f"\n{content}\n\n<!-- end -->", file.read_text(encoding="utf-8"))
    if count != 1:
        raise NotMeasured(f"docs/{page} must have one block `{name}`")
    file.write_text(text, encoding="utf-8")


def fenced(output: str) -> str:
    return "\n".join(["```text", *(line.rstrip() for line in output.strip("\n").splitlines()), "```"])


def table(heading: list[str], rows: list[list[str]]) -> str:
    return "\n".join(f"| {' | '.join(row)} |" for row in [heading, ["---"] * len(heading), *rows])


def number(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
