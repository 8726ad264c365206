"""Holds a broker's writes to a number a second, as cloud volumes do, by a control group of the kernel."""

import contextlib
import os
import pathlib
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
def held(directory: pathlib.Path, writes: int) -> Iterator[pathlib.Path]:
    """A control group whose processes together write so often a second; a flush counts as a write."""
    is_old = (GROUPS / "blkio").is_dir()
    group = GROUPS / ("blkio" if is_old else "") / f"millrace-compare-{os.getpid()}"
    if not is_old:
        (GROUPS / "cgroup.subtree_control").write_text("+io")
    group.mkdir(exist_ok=True)
    try:
        disk = _disk(directory)
        if is_old:
            (group / "blkio.throttle.write_iops_device").write_text(f"{disk} {writes}")
        else:
            (group / "io.max").write_text(f"{disk} wiops={writes}")
        yield group
    finally:
        group.rmdir()


def put(group: pathlib.Path, pid: int) -> None:
    """Puts a process into a group, with all of its threads."""
    (group / "cgroup.procs").write_text(str(pid))
