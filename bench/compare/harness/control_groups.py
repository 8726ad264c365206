"""Holds a broker to so many writes a second, as cloud volumes do, or to so much memory, as containers do. Takes root."""

import contextlib
import os
import pathlib
import tempfile
from collections.abc import Iterator

GROUPS = pathlib.Path("/sys/fs/cgroup")


def _disk(directory: pathlib.Path) -> str:
    """Number of the disk that a directory is on, not of the partition: only disks are held."""
    found = os.stat(directory).st_dev
    device = pathlib.Path(f"/sys/dev/block/{os.major(found)}:{os.minor(found)}").resolve()
    if (device / "partition").exists():
        device = device.parent
    return (device / "dev").read_text().strip()


@contextlib.contextmanager
def _group(old: tuple[str, str, str], new: tuple[str, str, str]) -> Iterator[pathlib.Path]:
    """A new group with a limit: its controller, file and text in version 1 of control groups, and in version 2."""
    is_old = (GROUPS / old[0]).is_dir()
    controller, name, text = old if is_old else new
    if not is_old:
        (GROUPS / "cgroup.subtree_control").write_text(f"+{controller}")
    group = pathlib.Path(tempfile.mkdtemp(prefix="millrace-compare-", dir=GROUPS / controller if is_old else GROUPS))
    try:
        (group / name).write_text(text)
        yield group
    finally:
        group.rmdir()


def of_writes(directory: pathlib.Path, writes: int) -> contextlib.AbstractContextManager[pathlib.Path]:
    """A group whose processes together write so often a second to the disk of a directory."""
    disk = _disk(directory)
    return _group(("blkio", "blkio.throttle.write_iops_device", f"{disk} {writes}"), ("io", "io.max", f"{disk} wiops={writes}"))


def of_memory(limit: int) -> contextlib.AbstractContextManager[pathlib.Path]:
    """A group whose processes together have so many bytes."""
    return _group(("memory", "memory.limit_in_bytes", str(limit)), ("memory", "memory.max", str(limit)))


def put(group: pathlib.Path, pid: int) -> None:
    """Puts a process into a group, with all of its threads."""
    (group / "cgroup.procs").write_text(str(pid))


def inside(group: pathlib.Path) -> list[str]:
    """What has to stand before a command for it to run in a group from its start."""
    return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
