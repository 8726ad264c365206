"""Runs containers from an image's file tree with namespaces, in place of a container engine."""

import contextlib
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
PROGRAMS = Path(os.environ["DEPLOYMENT_PROGRAMS"])
# The longest wait for anything, in seconds. It allows for a debug build on a busy machine.
PATIENCE = 90
SUBNET = "172.30.0"


def run(*command: str | Path, cwd: Path | None = None) -> str:
    result = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=PATIENCE * 2)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


def wait_until(condition: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.05)


class Image:
    """The file tree of an image, and the defaults from its Containerfile."""

    def __init__(self, kind: str, containerfile: str, root: Path) -> None:
        source = REPOSITORY / "tools/packaging/image"
        root.mkdir()
        run("bash", "-o", "pipefail", "-c", '"$0" "$1" "$2" | tar -x --numeric-owner', source / "tree", kind, PROGRAMS, cwd=root)
        lines = dict(line.split(" ", 1) for line in (source / containerfile).read_text().splitlines() if line[:1].isupper())
        self.root = root
        self.user = lines["USER"]
        self.directory = lines["WORKDIR"]
        self.environment = dict(pair.split("=", 1) for pair in lines["ENV"].split())
        self.entrypoint: list[str] = json.loads(lines.get("ENTRYPOINT", "[]"))
        self.command: list[str] = json.loads(lines.get("CMD", "[]"))


@dataclass
class Options:
    """The options of `docker run`."""

    environment: dict[str, str] = field(default_factory=dict)
    command: list[str] | None = None
    user: str | None = None
    aliases: list[str] = field(default_factory=list)
    # The container's port for each published port.
    ports: dict[int, int] = field(default_factory=dict)
    # The source of each mount point.
    mounts: dict[str, Path] = field(default_factory=dict)
    read_only: bool = False


class Container:
    def __init__(self, image: Image, name: str, address: str, directory: Path, options: Options) -> None:
        self.image, self.name, self.address, self.options = image, name, address, options
        self.root = directory / "root"
        self.log_file = directory / "log"
        self.namespace = f"c{address.rsplit('.', 1)[1]}"
        self.process: subprocess.Popen[bytes] | None = None
        for part in ("root", "upper", "work"):
            (directory / part).mkdir(parents=True)
        self.log_file.touch()
        run("mount", "-t", "overlay", "overlay", "-o", f"lowerdir={image.root},upperdir={directory}/upper,workdir={directory}/work", self.root)
        (self.root / "dev/fd").symlink_to("/proc/self/fd")
        devices = {f"/dev/{device}": Path("/dev", device) for device in ("null", "urandom", "zero")}
        self.mounts = {**devices, "/etc/hosts": Path("/etc/hosts"), **options.mounts}
        for target, source in self.mounts.items():
            self.path(target).parent.mkdir(parents=True, exist_ok=True)
            if source.is_dir():
                self.path(target).mkdir(exist_ok=True)
            else:
                self.path(target).touch()
            run("mount", "--bind", source, self.path(target))
        if options.read_only:
            run("mount", "-o", "remount,bind,ro", self.root)
        uid, _, gid = (options.user or image.user).partition(":")
        users = [line.split(":") for line in (image.root / "etc/passwd").read_text().splitlines()]
        self.uid, self.gid = next(((user[2], gid or user[3]) for user in users if uid in (user[0], user[2])), (uid, gid or "0"))

    def path(self, inside: str) -> Path:
        return self.root / inside.lstrip("/")

    def copy(self, inside: str, content: str, mode: int = 0o644) -> None:
        """Creates a file that belongs to root, as `docker cp` does."""
        temporary = self.path(inside + ".new")
        temporary.write_text(content)
        temporary.chmod(mode)
        temporary.rename(self.path(inside))

    def _environment(self) -> list[str]:
        variables = {"PATH": "/usr/bin", "HOME": "/tmp", "HOSTNAME": self.name, **self.image.environment, **self.options.environment}
        return ["env", "-i", *(f"{name}={value}" for name, value in variables.items())]

    def start(self) -> "Container":
        prepare = 'echo "$1" >/proc/sys/kernel/hostname && mount -t sysfs -o ro sysfs "$2/sys" && shift 2 && exec "$@"'
        outer = ["nsenter", f"--net=/run/netns/{self.namespace}", "unshare", "--mount", "--uts", "sh", "-c", prepare, "sh", self.name, str(self.root)]
        inner = [str(shutil.which("unshare")), "--pid", "--fork", "--mount-proc", f"--root={self.root}", f"--wd={self.image.directory}"]
        command = self.image.entrypoint + (self.options.command or self.image.command)
        with self.log_file.open("wb") as log:
            arguments = [*outer, *self._environment(), *inner, f"--setuid={self.uid}", f"--setgid={self.gid}", *command]
            self.process = subprocess.Popen(arguments, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        return self

    def _first_process(self) -> int | None:
        assert self.process
        while self.process.poll() is None:
            for child in subprocess.run(["pgrep", "-P", str(self.process.pid)], capture_output=True, text=True).stdout.split():
                with contextlib.suppress(OSError):
                    if re.search(r"^NSpid:.*\t1$", Path(f"/proc/{child}/status").read_text(), re.MULTILINE):
                        return int(child)
        return None

    def execute(self, *command: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs a command as `docker exec` does."""
        enter = [str(shutil.which("nsenter")), f"--target={self._first_process()}", "--mount", "--uts", "--net", "--pid", "--root", "--wd"]
        arguments = [*self._environment(), *enter, f"--setuid={self.uid}", f"--setgid={self.gid}", *command]
        return subprocess.run(arguments, input=stdin, capture_output=True, text=True, timeout=PATIENCE)

    def output(self, *command: str, stdin: str = "") -> str:
        result = self.execute(*command, stdin=stdin)
        assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
        return result.stdout

    def log(self) -> str:
        return self.log_file.read_text(errors="replace")

    def wait_for(self, pattern: str = "^ready ") -> "Container":
        def is_logged() -> bool:
            assert self.process and self.process.poll() is None, f"{self.name} exited"
            return re.search(pattern, self.log(), re.MULTILINE) is not None

        wait_until(is_logged, f"{pattern!r} in the log of {self.name}")
        return self

    def exit_code(self) -> int:
        """Waits for a container that must not start."""
        process = self.process
        assert process
        wait_until(lambda: process.poll() is not None or re.search("^ready ", self.log(), re.MULTILINE), f"the end of {self.name}")
        assert not re.search("^ready ", self.log(), re.MULTILINE), f"{self.name} started"
        return process.returncode

    def stop(self, how: signal.Signals = signal.SIGTERM) -> int:
        assert self.process
        if first := self._first_process():
            with contextlib.suppress(ProcessLookupError):
                os.kill(first, how)
        return self.process.wait(PATIENCE)


class PublishedPort:
    """Forwards a port on localhost to a container, as docker-proxy does."""

    def __init__(self, port: int, target: tuple[str, int]) -> None:
        self.target = target
        self.listener = socket.create_server(("127.0.0.1", port))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=[self.listener.accept()[0]], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection(self.target) as server:
            requests = threading.Thread(target=self._copy, args=[client, server], daemon=True)
            requests.start()
            self._copy(server, client)
            requests.join()

    @staticmethod
    def _copy(source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 18):
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)

    def close(self) -> None:
        self.listener.shutdown(socket.SHUT_RDWR)
        self.listener.close()


class Engine:
    """The containers of one test. The test process reaches them by name and through their published ports."""

    # Addresses are not reused, so that a test cannot meet the connections of an earlier one.
    hosts = iter(range(2, 255))

    def __init__(self, image: Image, directory: Path) -> None:
        self.image, self.directory = image, directory
        self.containers: list[Container] = []
        self.ports: list[PublishedPort] = []
        run("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", directory)
        Path("/etc/hosts").write_text("127.0.0.1 localhost\n")

    @staticmethod
    def prepare(directory: Path) -> None:
        """Creates the bridge and a private /etc/hosts, once for all tests."""
        assert os.getpid() == 1, "start the tests with tools/deployments/run, which isolates them from this machine"
        (directory / "hosts").touch(0o644)
        run("mount", "--bind", directory / "hosts", "/etc/hosts")
        Path("/run/netns").mkdir(exist_ok=True)
        run("mount", "-t", "tmpfs", "tmpfs", "/run/netns")
        run("sh", "-ec", f"ip link set lo up; ip link add name switch up type bridge; ip address add {SUBNET}.1/24 dev switch")
        run("ip", "link", "set", "switch", "address", "02:00:00:00:00:01")
        # Published ports are below this range, so that no outgoing connection can occupy one.
        Path("/proc/sys/net/ipv4/ip_local_port_range").write_text("50000 65535")

    def volume(self, name: str, like: str) -> Path:
        """Returns a named volume. A new one is a copy of the image's directory, as in Docker."""
        volume, template = self.directory / f"volume-{name}", self.image.root / like.lstrip("/")
        if not volume.exists() and template.exists():
            run("cp", "-a", template, volume)
        volume.mkdir(exist_ok=True)
        return volume

    def file(self, name: str, content: str) -> Path:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content)
        return path

    def create(self, name: str, options: Options, image: Image | None = None) -> Container:
        address = f"{SUBNET}.{next(self.hosts)}"
        container = Container(image or self.image, name, address, self.directory / address, options)
        self.containers.append(container)
        space = container.namespace
        outside = f"ip netns add {space}; ip link add name {space} master switch up type veth peer name eth0 netns {space}"
        inside = f"ip -n {space} link set lo up; ip -n {space} link set eth0 up; ip -n {space} address add {address}/24 dev eth0"
        run("sh", "-ec", f"{outside}; {inside}")
        with open("/etc/hosts", "a") as hosts:
            print(address, name, *options.aliases, file=hosts)
        self.ports += [PublishedPort(port, (address, target)) for port, target in options.ports.items()]
        return container

    def start(self, name: str, options: Options) -> Container:
        return self.create(name, options).start()

    def remove_all(self) -> None:
        """Removes the containers, and keeps the volumes."""
        for port in self.ports:
            port.close()
        for container in self.containers:
            print(f"--- {container.name}\n{container.log()}")
            if container.process:
                container.stop(signal.SIGKILL)
            run("ip", "netns", "delete", container.namespace)
        self.ports, self.containers = [], []
        Path("/etc/hosts").write_text("127.0.0.1 localhost\n")

    def close(self) -> None:
        self.remove_all()
        run("umount", "--lazy", self.directory)
