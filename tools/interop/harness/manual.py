"""Reads the files and commands of docs/migrate.md, so that tests run them as written."""

import re
import shlex

from . import install

PAGE = install.ROOT / "docs/migrate.md"


def properties(name: str, kafka: str, millrace: str = "") -> str:
    """Returns a properties file, with the addresses of the two clusters."""
    found = re.search(rf"```properties\n# {re.escape(name)}\n(.*?)```", PAGE.read_text(), re.DOTALL)
    if found is None:
        raise SystemExit(f"docs/migrate.md has no {name}")
    return found.group(1).replace("= KAFKA\n", f"= {kafka}\n").replace("= MILLRACE\n", f"= {millrace}\n")


def commands(heading: str) -> list[list[str]]:
    """Returns the arguments of the millctl commands in a section."""
    section = PAGE.read_text().split(f"## {heading}\n")[1].split("\n## ")[0]
    return [shlex.split(line) for line in re.findall(r"^ *millctl (.*)$", section, re.MULTILINE)]
