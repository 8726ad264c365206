"""Packs a data directory for the test `stored`."""

import pathlib
import subprocess


def pack(data: str, archive: pathlib.Path) -> None:
    """The files are sparse: most of a segment is zeros that were never written."""
    how = ["--sparse", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--use-compress-program=zstd -q -19"]
    subprocess.run(["tar", *how, "-C", data, "-cf", str(archive), "."], check=True)
