"""Another program that asks for memory while a broker has it. As a command: `memory.py BYTES` takes so much and prints the seconds."""

import mmap
import pathlib
import subprocess
import sys
import time


def seconds_to_take(count: int, before: list[str]) -> float:
    """How long a new process needs until it has so many bytes. It fails if that is killed. `before` stands before its command."""
    command = [*before, sys.executable, str(pathlib.Path(__file__)), str(count)]
    return float(subprocess.run(command, check=True, capture_output=True, text=True, timeout=120).stdout)


def _take(count: int) -> None:
    began = time.monotonic()
    taken = mmap.mmap(-1, count, flags=mmap.MAP_PRIVATE)
    taken.madvise(mmap.MADV_HUGEPAGE)
    for at in range(0, count, mmap.PAGESIZE):
        taken[at] = 1
    print(time.monotonic() - began)


if __name__ == "__main__":
    _take(int(sys.argv[1]))
