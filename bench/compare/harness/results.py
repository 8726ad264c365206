"""Stores the runs of each comparison in a file, with the build and the machine that produced them."""

import argparse
import hashlib
import json
import pathlib
import platform
import re
import subprocess
from typing import Any

from . import clients, install, proc
from .comparisons import Run

# Everything that must be equal for results to appear in the same tables.
Setup = dict[str, Any]


class SetupMismatch(Exception):
    """A stored result comes from another build or machine."""


class Results:
    """A directory of results that all have the same setup."""

    def __init__(self, directory: pathlib.Path, setup: Setup) -> None:
        self.directory, self.setup = directory, setup
        self.runs: dict[str, list[Run]] = {}
        directory.mkdir(parents=True, exist_ok=True)
        for path in sorted(directory.glob("*.json")):
            stored = json.loads(path.read_text())
            if changed := [
                f"{name} was {stored['setup'].get(name)}, is {value}" for name, value in setup.items() if stored["setup"].get(name) != value
            ]:
                raise SetupMismatch(f"{path} is from another build or machine ({'; '.join(changed)}): remove {directory} or choose other --results")
            self.runs[path.stem] = stored["runs"]

    def save(self, name: str, runs: list[Run]) -> None:
        """Replaces the file atomically, so that an interruption leaves no partial result."""
        temporary = self.directory / f"{name}.tmp"
        temporary.write_text(json.dumps({"setup": self.setup, "runs": runs}, indent=1))
        temporary.replace(self.directory / f"{name}.json")
        self.runs[name] = runs


def current_setup(options: argparse.Namespace) -> Setup:
    """Describes the programs and the machine. The commit is that of millrace-bench, so the programs beside it must come from one build."""
    report = json.loads(clients.run([options.bench, "produce", "--embedded", "--data-dir", options.dir, "--count", 1, "--warm-up", 0, "--json"]))
    commit, build = describe_build(report["place"]["commit"] or "unknown", options.binary.parent.name)
    if commit not in (version := clients.run([options.cargo_binary, "--version"]).strip()):
        raise SetupMismatch(f"{options.cargo_binary} is {version}, but {options.bench} is from {commit}: build both from one commit")
    place, machine_id = proc.place(install.ROOT), pathlib.Path("/etc/machine-id")
    java = subprocess.run(["java", "--version"], capture_output=True, text=True, check=True).stdout.split()[1]
    return {
        "quick": options.quick,
        "commit": commit,
        "build": build,
        **{name: _digest(options.binary.with_name(name)) for name in ("millrace", "millrace-bench", "millctl")},
        "cargo": _digest(options.cargo_binary),
        "kafka": install.kafka_version(),
        "java": java,
        "machine": machine_id.read_text().strip() if machine_id.exists() else platform.node(),
        "cpu": place["cpu"],
        "cores": place["cores"],
        "memory_gib": round(place["memory_mib"] / 1024),
        "kernel": re.split(r"[^\d.]", place["kernel"])[0],
        "kernel_release": place["kernel"],
        "file_system": report["file_system"],
    }


def describe_build(stamp: str, directory: str) -> tuple[str, str]:
    """Returns the commit and the kind of build. `tools/packaging/build` appends the kind to the commit, and Cargo names the directory."""
    commit, _, kind = stamp.partition("+")
    if kind.startswith("pgo"):
        return commit, "packaged build with profile-guided optimization"
    return commit, f"{kind or directory} build"


def _digest(path: pathlib.Path) -> str:
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()[:16]
