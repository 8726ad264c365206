"""CPU time and memory of processes, and of the machine, from /proc."""

import contextlib
import os
import pathlib
import platform
import subprocess

TICKS = os.sysconf("SC_CLK_TCK")


def cpu_seconds(pid):
    """User and system time of all threads of a process, in seconds."""
    stat = pathlib.Path(f"/proc/{pid}/stat").read_text()
    fields = stat.rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS


def compiler_cpu_seconds(pids: list[int]) -> dict[int, float]:
    """Returns the CPU time of each thread of the JIT compilers in these processes."""
    found = {}
    for path in (path for pid in pids for path in pathlib.Path(f"/proc/{pid}/task").glob("*/stat")):
        # The thread may have exited.
        with contextlib.suppress(OSError):
            name, _, rest = path.read_text().rpartition(")")
            if "CompilerThre" in name:
                found[int(path.parent.name)] = sum(map(int, rest.split()[11:13])) / TICKS
    return found


def memory(pid):
    """Resident MiB of a process now, and at its peak."""
    found = {}
    for line in pathlib.Path(f"/proc/{pid}/status").read_text().splitlines():
        name, _, value = line.partition(":")
        if name in ("VmRSS", "VmHWM"):
            found[name] = int(value.split()[0]) / 1024
    return found["VmRSS"], found["VmHWM"]


def device_read_bytes(pid: int) -> int:
    """Returns the bytes that a process has read from storage devices."""
    counters = dict(line.split(": ") for line in pathlib.Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["read_bytes"])


def machine_cpu_seconds():
    """Busy time of all CPUs since the machine started, and time stolen by its host."""
    fields = pathlib.Path("/proc/stat").read_text().splitlines()[0].split()[1:]
    user, nice, system, _idle, _iowait, irq, softirq, steal = map(int, fields[:8])
    return (user + nice + system + irq + softirq) / TICKS, steal / TICKS


def children_cpu_seconds():
    """CPU time of the processes that this one started and waited for."""
    times = os.times()
    return times.children_user + times.children_system


def place(root):
    """What a result must say about where it was made."""
    cpus = pathlib.Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.partition(":")[2].strip() for line in cpus if line.startswith("model name")), platform.machine())
    describe = ["git", "-C", str(root), "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]
    commit = subprocess.run(describe, capture_output=True, text=True, check=False).stdout.strip()
    return {
        "cpu": model,
        "cores": len(os.sched_getaffinity(0)),
        "memory_mib": os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") // (1 << 20),
        "kernel": platform.release(),
        "commit": commit or "unknown",
    }
