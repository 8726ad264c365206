"""An emulated machine without a network, whose shell runs the host's commands as an ordinary user."""

import contextlib
import random
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import guest_files
from guest_disk import Disk

# Emulation is slow, so this limit only ends a boot that hangs.
BOOT_SECONDS = 1800
# A kernel patches its own code while it boots, and sometimes panics when QEMU runs a stale translation on another CPU.
BOOT_ATTEMPTS = 3
END_OF_COMMAND = "exit-code "


class Failure(Exception):
    """A check has failed."""


def check(condition: object, message: str) -> None:
    if not condition:
        raise Failure(message)


@dataclass(frozen=True)
class Hardware:
    kernel: str
    file_system: str
    sector: int
    # One node has two cores. Each of several nodes has one core with two hardware threads.
    nodes: int

    def __str__(self) -> str:
        return f"Linux {self.kernel}, {self.file_system}, sectors of {self.sector} bytes, NUMA nodes: {self.nodes}"

    def qemu_options(self) -> str:
        if self.nodes == 1:
            return "-smp 2 -m 4G"
        node = "-object memory-backend-ram,id=m{0},size=2G -numa node,memdev=m{0} -numa cpu,node-id={0},socket-id={0}"
        return " ".join([f"-smp sockets={self.nodes},cores=1,threads=2 -m {2 * self.nodes}G", *map(node.format, range(self.nodes))])


class Shell:
    """The shell of a running guest. Lines that background jobs print with a leading `!` are events."""

    def __init__(self, qemu: subprocess.Popen[str]) -> None:
        assert qemu.stdin and qemu.stdout
        self.commands, self.lines = qemu.stdin, qemu.stdout
        self.events: list[str] = []

    def run(self, command: str) -> str:
        """Returns a command's standard output, which must end with a newline. Standard error goes to the console."""
        print(f"{{ {command}\n}} </dev/null; echo {END_OF_COMMAND}$?", file=self.commands, flush=True)
        lines = []
        while not (line := self._read()).startswith(END_OF_COMMAND):
            lines.append(line)
        check(line == f"{END_OF_COMMAND}0\n", f"`{command}` failed with {line}{''.join(lines[-20:])}")
        return "".join(lines)

    def await_event(self) -> None:
        count = len(self.events)
        while len(self.events) == count:
            self._read()

    def _read(self) -> str:
        line = self.lines.readline()
        check(line, f"the guest has stopped, or has run for {BOOT_SECONDS} s")
        if not line.startswith("!"):
            return line
        self.events.append(line[1:].strip())
        return ""


class Machine:
    def __init__(self, hardware: Hardware, binaries: Path, directory: Path, chance: random.Random) -> None:
        self.hardware, self.chance = hardware, chance
        self.architecture = guest_files.architecture_of(binaries / "millrace")
        self.kernel = guest_files.kernel_image(hardware.kernel, self.architecture)
        self.initrd, self.console = directory / "initrd", directory / "console"
        guest_files.write_initrd(self.initrd, self.kernel, binaries, self.architecture)
        self.disk = Disk(directory, hardware.file_system, hardware.sector)

    @contextlib.contextmanager
    def boot(self) -> Iterator[Shell]:
        """Runs the machine, and cuts its power when the block ends."""
        for attempt in range(BOOT_ATTEMPTS):
            has_booted = False
            try:
                with self._run() as shell:
                    shell.run("true")
                    has_booted = True
                    yield shell
                return
            except Failure:
                if has_booted or attempt == BOOT_ATTEMPTS - 1:
                    raise
                print("the guest has stopped before any program started, and boots again", flush=True)

    @contextlib.contextmanager
    def _run(self) -> Iterator[Shell]:
        architecture = self.architecture
        command = [
            *f"qemu-system-{architecture.name} -accel tcg,thread=multi -nic none -nodefaults -display none -no-reboot".split(),
            *architecture.qemu_options.split(),
            *self.hardware.qemu_options().split(),
            *("-kernel", str(self.kernel), "-initrd", str(self.initrd), "-serial", f"file:{self.console}"),
            *("-append", f"console={architecture.console} quiet panic=-1 mitigations=off file_system={self.hardware.file_system}"),
            *("-chardev", "stdio,id=shell,signal=off", "-device", "virtio-serial-pci", "-device", "virtserialport,chardev=shell"),
            *self.disk.attach(),
        ]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=pipe, text=True, errors="replace") as qemu:
            watchdog = threading.Timer(BOOT_SECONDS, qemu.kill)
            watchdog.start()
            failure = None
            try:
                yield Shell(qemu)
                cut = self.disk.position()
            except (Failure, BrokenPipeError) as error:
                failure = error
            finally:
                # After SIGTERM, QEMU completes the entries of its log.
                qemu.terminate()
                _, errors = qemu.communicate()
                watchdog.cancel()
        if failure:
            console = self.console.read_text(errors="replace") if self.console.exists() else ""
            raise Failure("\n".join([str(failure), "The end of the console:", *console.splitlines()[-40:], errors]))
        self.disk.apply(cut, self.chance)
