"""A control group for each broker, which limits the I/O operations on its disk: `blkio` of cgroup v1, or `io` of v2. Needs root."""

import contextlib
import os
import pathlib

from disks import DiskError, Disks

ROOT = pathlib.Path("/sys/fs/cgroup")
SLOW_IOPS = 20


class Throttles:
    """Brokers start in their groups without a limit. `end` removes the groups, once the brokers have ended."""

    def __init__(self, disks: Disks) -> None:
        self.disks = disks
        self.groups: dict[int, pathlib.Path] = {}
        self.is_v1 = (ROOT / "blkio").is_dir()

    def begin(self) -> None:
        try:
            for broker in self.disks.mounted:
                group = self.parent() / f"millrace-chaos-{os.getpid()}-{broker}"
                group.mkdir()
                self.groups[broker] = group
                self.limit(broker, None)
        except OSError as error:
            self.end()
            raise DiskError(f"no control group limits I/O: {error}") from error

    def parent(self) -> pathlib.Path:
        """With v2 only the root may have both processes and children with controllers."""
        if not self.is_v1:
            return ROOT
        lines = (line.split(":", 2) for line in pathlib.Path("/proc/self/cgroup").read_text(encoding="utf-8").splitlines())
        own = next((path for _, names, path in lines if "blkio" in names.split(",")), "/")
        return ROOT / "blkio" / own.lstrip("/")

    def inside(self, broker: int) -> list[str]:
        """The prefix of a command that runs in this broker's group."""
        return ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(self.groups[broker] / "cgroup.procs")]

    def limit(self, broker: int, iops: int | None) -> None:
        """Limits reads and writes to so many a second each. None removes the limit."""
        number = self.disks.mounted[broker].stat().st_dev
        device, group = f"{os.major(number)}:{os.minor(number)}", self.groups[broker]
        if self.is_v1:
            for way in ("read", "write"):
                (group / f"blkio.throttle.{way}_iops_device").write_text(f"{device} {iops or 0}", encoding="utf-8")
        else:
            (group / "io.max").write_text(f"{device} riops={iops or 'max'} wiops={iops or 'max'}", encoding="utf-8")

    def lift(self) -> None:
        """Removes every limit."""
        for broker in self.groups:
            self.limit(broker, None)

    def end(self) -> None:
        for group in self.groups.values():
            with contextlib.suppress(FileNotFoundError):
                group.rmdir()
        self.groups = {}
