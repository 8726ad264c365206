"""The list of known differences in `differences.toml`, and the section of the manual that it generates."""

import dataclasses
import json
import pathlib
import re
import tomllib
from typing import Any

from harness import install

from .client import Request
from .responses import Mismatch

LIST = pathlib.Path(__file__).with_name("differences.toml")
PAGE = install.ROOT / "docs" / "clients.md"
SECTION = re.compile(r"(?<=^## What differs from Kafka\n).*?(?=^## )", re.DOTALL | re.MULTILINE)
INTRODUCTION = """
<!-- Generated from tools/interop/comparison/differences.toml. To update: tools/interop/compare --manual write -->

A [test](../tools/interop/README.md#comparison-with-kafka) sends generated requests to Millrace and to Apache Kafka 4.4.
It fails on any difference that is not in this list.
The wording of error messages differs throughout.
"""
TABLE_HEADER = "| Setting | Millrace | Kafka | Reason |\n| --- | --- | --- | --- |\n"


@dataclasses.dataclass(frozen=True)
class Rule:
    """The mismatches that a difference explains. The header of `differences.toml` describes the fields."""

    api: str
    path: str
    kafka: str
    millrace: str
    versions: str = r"\d+"
    request: str = ""
    case: str = ""
    diverges: bool = False

    def matches(self, request: Request, mismatch: Mismatch) -> bool:
        patterns = (self.api, self.versions, self.path, self.kafka, self.millrace)
        texts = (request.api, str(request.version), mismatch.path, as_text(mismatch.kafka), as_text(mismatch.millrace))
        return (
            all(map(re.fullmatch, patterns, texts))
            and self.case in ("", request.connection, *request.case.split())
            and bool(re.search(self.request, as_text(request.body)))
        )


@dataclasses.dataclass(frozen=True)
class Difference:
    section: str
    text: str
    rules: tuple[Rule, ...]


def as_text(value: Any) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=lambda content: content.decode("latin-1"))


def load() -> list[Difference]:
    sections = tomllib.loads(LIST.read_text())
    return [
        Difference(section, entry["text"].strip(), tuple(Rule(**rule) for rule in entry.get("rules", ())))
        for section, entries in sections.items()
        for entry in entries
    ]


def page_with(differences: list[Difference]) -> str:
    """Returns the manual's page with its section generated from `differences`."""
    text = INTRODUCTION
    for section in dict.fromkeys(each.section for each in differences):
        entries = [each.text for each in differences if each.section == section]
        rows = [entry + "\n" for entry in entries if entry.startswith("|")]
        items = ["- " + entry.replace("\n", "\n  ") + "\n" for entry in entries if not entry.startswith("|")]
        text += f"\n### {section}\n\n" + (TABLE_HEADER if rows else "") + "".join(rows + items)
    page, count = SECTION.subn(lambda _: text + "\n", PAGE.read_text())
    assert count == 1, f"{PAGE} has no section for the differences"
    return page
