"""MirrorMaker 2 as a process of its own, in both directions between two brokers.

Its settings are its defaults, except for:
- one replica instead of two or three, for each side is one broker;
- the intervals at which it looks for changes, 5 s instead of one to ten minutes, for these the check would wait.
"""

import pathlib
from types import TracebackType
from typing import Self

from harness import install
from launcher import Server

from .side import Side

REPLICAS = (
    "replication.factor",
    "checkpoints.topic.replication.factor",
    "heartbeats.topic.replication.factor",
    "offset-syncs.topic.replication.factor",
    "config.storage.replication.factor",
    "offset.storage.replication.factor",
    "status.storage.replication.factor",
)
# With their defaults, in seconds.
INTERVALS = {
    "refresh.topics.interval.seconds": 600,
    "refresh.groups.interval.seconds": 600,
    "sync.topic.configs.interval.seconds": 600,
    "emit.checkpoints.interval.seconds": 60,
}
INTERVAL_SECONDS = 5
# A setting of the workers, one for each target; its default is a minute. With it, MirrorMaker notes which offsets belong together.
FLUSH = "offset.flush.interval.ms"
STOP_SECONDS = 15


def settings(one: Side, other: Side) -> str:
    """The text of its file of settings."""
    lines = [f"clusters={one.alias},{other.alias}"]
    lines += [f"{each.alias}.bootstrap.servers={each.bootstrap}" for each in (one, other)]
    lines += [f"{one.alias}->{other.alias}.enabled=true", f"{other.alias}->{one.alias}.enabled=true"]
    lines += [f"{name}=1" for name in REPLICAS]
    lines += [f"{name}={INTERVAL_SECONDS}" for name in INTERVALS]
    lines += [f"{each.alias}.{FLUSH}={INTERVAL_SECONDS * 1000}" for each in (one, other)]
    return "\n".join([*lines, ""])


class MirrorMaker:
    """It runs from the beginning of a `with` to its end."""

    def __init__(self, settings: str, file: pathlib.Path) -> None:
        """`settings` are written into the file, and what it says into a log beside that."""
        self.file = file
        self.file.write_text(settings)
        self.log = file.with_suffix(".log")
        self.classes = install.java_packages("mirroring")

    def __enter__(self) -> Self:
        java = ["java", "-Xmx768m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", f"{LOGGING}:{self.classes}"]
        self.log.write_bytes(b"")
        self.server = Server([*java, "org.apache.kafka.connect.mirror.MirrorMaker", self.file], self.log, start_new_session=True)
        self.server.start()
        self.process = self.server.process
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None) -> None:
        self.server.stop(STOP_SECONDS)

    def says(self, text: str) -> bool:
        return text in self.log.read_text(errors="replace")

    def runs(self) -> bool:
        return self.server.is_running()

    def refusals(self) -> list[str]:
        """What it says of topics that it could not make or change; it goes on after these."""
        lines = self.log.read_text(errors="replace").splitlines()
        return sorted({line.split("Could not ", 1)[1] for line in lines if "Could not " in line})

    def errors(self) -> list[str]:
        """What else it calls an error. None of it keeps records or settings from the copy, or the comparison would show that."""
        lines = self.log.read_text(errors="replace").splitlines()
        return sorted({line.split(" ERROR ", 1)[1] for line in lines if " ERROR " in line})


# Holds a `log4j2.properties` that writes to the standard output.
LOGGING = pathlib.Path(__file__).resolve().parent
