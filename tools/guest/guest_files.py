"""Debian's kernels, and the initial file system of a guest. Packages are unpacked under target/guest and never installed."""

import lzma
import os
import re
import shutil
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path

HERE = Path(__file__).resolve().parent
CACHE = Path(os.environ.get("CARGO_TARGET_DIR", HERE.parent.parent / "target")).resolve() / "guest"
SOURCES = "deb http://deb.debian.org/debian bookworm main\ndeb http://deb.debian.org/debian-security bookworm-security main\n"
# The metapackages of Debian 12, without the architecture.
KERNELS = {"6.1": "linux-image-cloud", "6.12": "linux-image-6.12-cloud"}
MODULES = ["virtio_pci", "virtio_blk", "virtio_console", "crc32c_generic", "xfs", "ext4"]


@dataclass(frozen=True)
class Architecture:
    name: str
    debian_name: str
    loader: str
    console: str
    qemu_options: str


X86_64 = Architecture("x86_64", "amd64", "lib64/ld-linux-x86-64.so.2", "ttyS0", "-cpu max,vendor=GenuineIntel")
ARM64 = Architecture("aarch64", "arm64", "lib/ld-linux-aarch64.so.1", "ttyAMA0", "-machine virt -cpu neoverse-n1")


def output(*command: object, cwd: Path | None = None) -> str:
    return subprocess.check_output([*map(str, command)], text=True, cwd=cwd)


def architecture_of(program: Path) -> Architecture:
    with program.open("rb") as file:
        elf_machine = file.read(20)[18]
    return {62: X86_64, 183: ARM64}[elf_machine]


def package(name: str, architecture: Architecture) -> Path:
    """Returns the directory with a package's files. A kernel's metapackage yields the kernel."""
    unpacked = CACHE / architecture.debian_name / name
    if unpacked.exists():
        return unpacked
    # A private state lets any user download packages of any architecture.
    state = unpacked.parent / "apt"
    (state / "lists/partial").mkdir(parents=True, exist_ok=True)
    (state / "sources.list").write_text(SOURCES)
    settings = {
        "APT::Architecture": architecture.debian_name,
        "APT::Architectures": architecture.debian_name,
        "APT::Sandbox::User": "root",
        "Dir::Cache": state,
        "Dir::Etc::SourceList": state / "sources.list",
        "Dir::Etc::SourceParts": os.devnull,
        "Dir::State::Lists": state / "lists",
        "Dir::State::status": os.devnull,
    }
    options = [f"-o{key}={value}" for key, value in settings.items()]
    output("apt-get", "-qq", *options, "update")
    kernel = re.search(r"Depends: (linux-image\S+)", output("apt-cache", *options, "depends", name))
    with tempfile.TemporaryDirectory(dir=state) as temporary:
        work = Path(temporary)
        output("apt-get", "-qq", *options, "download", kernel[1] if kernel else name, cwd=work)
        output("dpkg-deb", "--extract", *work.glob("*.deb"), work / "files")
        if kernel:
            if not (work / "files/lib").exists():
                (work / "files/lib").symlink_to("usr/lib")
            output("depmod", "--basedir", work / "files", kernel[1].removeprefix("linux-image-"))
        (work / "files").rename(unpacked)
    return unpacked


def kernel_image(version: str, architecture: Architecture) -> Path:
    [image] = package(f"{KERNELS[version]}-{architecture.debian_name}", architecture).glob("boot/vmlinuz-*")
    return image


def write_initrd(path: Path, kernel: Path, binaries: Path, architecture: Architecture) -> None:
    """Packs BusyBox, the programs with their libraries, the kernel's modules and `init`."""
    tools = f"{architecture.name}-linux-gnu"
    with tempfile.TemporaryDirectory() as temporary:
        root = Path(temporary)
        for directory in ["bin", "lib", "lib64", "modules"]:
            (root / directory).mkdir()
        shutil.copy(HERE / "init", root)
        shutil.copy(next(package("busybox-static", architecture).glob("**/bin/busybox")), root / "bin")
        for program in ["millrace", "millctl"]:
            output(f"{tools}-strip", "-o", root / "bin" / program, binaries / program)
        for library in [architecture.loader, "lib/libc.so.6", "lib/libm.so.6", "lib/libgcc_s.so.1"]:
            shutil.copy(output(f"{tools}-gcc", f"-print-file-name={Path(library).name}").strip(), root / library)
        release = kernel.name.removeprefix("vmlinuz-")
        needed = output("modprobe", "--dirname", kernel.parent.parent, "--set-version", release, "--all", "--show-depends", *MODULES)
        for number, module in enumerate(dict.fromkeys(re.findall(r"^insmod (.+\.ko\S*)", needed, re.MULTILINE))):
            content = Path(module).read_bytes()
            (root / f"modules/{number:02}.ko").write_bytes(lzma.decompress(content) if module.endswith(".xz") else content)
        output("sh", "-c", 'chmod -R a+rX . && find . | cpio --create --format=newc --owner=0:0 --quiet >"$0"', path, cwd=root)
