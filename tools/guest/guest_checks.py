"""The checks that run in a guest. None of them measures speed."""

import re

from guest_files import ARM64
from guest_load import PRODUCERS, Load
from guest_machine import Machine, Shell, check
from guest_retention import BROKER_FLAGS

IDLE_SECONDS = 10


def start_broker(shell: Shell, flags: str) -> None:
    """Starts a broker with two shards, whose log goes to the console. `$broker` is its process ID."""
    shell.run(f"rm -f /tmp/ready; millrace --data-dir /data/broker --cores 2 {BROKER_FLAGS} {flags} >/tmp/ready & broker=$!")
    shell.run("until [ -s /tmp/ready ] || ! kill -0 $broker; do sleep 0.2; done; grep ready /tmp/ready")


def stop_broker(shell: Shell) -> None:
    shell.run("kill $broker && wait $broker && millctl log verify /data/broker")


def host(machine: Machine, shell: Shell, flags: str) -> str:
    """Checks the guest itself, and the broker's choice of a runtime and of CPUs."""
    hardware = machine.hardware
    user, release, sector = shell.run("id -u; uname -r; cat /sys/block/vda/queue/logical_block_size").split()
    check(user != "0" and release.startswith(f"{hardware.kernel}.") and int(sector) == hardware.sector, "the guest is not as configured")
    shell.run(f"millrace check --data-dir /data/checked --cores 2 --quic 127.0.0.1:0 --kafka none --http none {flags}")
    is_portable = "--io portable" in flags or machine.architecture == ARM64 and "--io uring" not in flags
    has_rings = "io_uring" in shell.run("ls -l /proc/$broker/fd")
    check(has_rings != is_portable, "the broker has chosen the wrong runtime")
    allowed = "grep -s '^Name\\|^Cpus_allowed_list' /proc/$broker/task/*/status | cut -f 2 | xargs -n 2"
    # A thread that a shard has started inherits its name and its CPU.
    threads = set(re.findall(r"^(shard-\d+) (\S+)$", shell.run(allowed), re.MULTILINE))
    cpus = sorted(cpu for _, cpu in threads)
    # With two nodes, CPU 1 is the second hardware thread of CPU 0.
    check(cpus == ["0", "1" if hardware.nodes == 1 else "2"], f"the shards do not have a physical core each: {cpus}")
    return f"Linux {release}, io = {'uring' if has_rings else 'portable'}, shards on CPUs {' and '.join(cpus)}"


def idle(shell: Shell) -> str:
    """Checks that an idle broker does not count as waiting for I/O."""
    sample = "cut -d ' ' -f 1 /proc/uptime; sed -n 's/^some.*total=//p' /proc/pressure/io"
    started, before, ended, after = map(float, shell.run(f"sync; sleep 2; {sample}; sleep {IDLE_SECONDS}; {sample}").split())
    pressure = (after - before) / 1e6 / (ended - started)
    check(pressure < 0.01, f"an idle broker causes an I/O pressure of {pressure:.2%}")
    return f"I/O pressure of {pressure:.2%}"


def kill(shell: Shell, load: Load, flags: str) -> str:
    """Kills and restarts the broker under producers that keep running."""
    # `millctl` waits only a few seconds for a broker to start.
    load.start(shell, tolerated_failures=10 * PRODUCERS)
    load.await_chunks(shell, 2 * PRODUCERS)
    shell.run("kill -9 $broker; wait $broker; true")
    start_broker(shell, flags)
    load.await_chunks(shell, 2 * PRODUCERS)
    load.stop(shell)
    return f"{load.verify(shell)} acknowledged records are intact"


def cluster(shell: Shell) -> str:
    """Kills one of three brokers under load, and restarts it."""
    up, load = "millctl cluster up --nodes 3 --dir /data/cluster --detach", Load("bulk")
    healthy = "for _ in $(seq 120); do millctl cluster health && break; sleep 1; done; millctl cluster health"
    shell.run(f"{up} && . /data/cluster/env")
    shell.run(healthy)
    load.start(shell)
    load.await_chunks(shell, PRODUCERS)
    leader = re.search(r'"leader": ?(\d+)', shell.run("millctl topic describe bulk-0 --json"))
    assert leader, "a partition that has acknowledged records has a leader"
    shell.run(f"kill -9 $(cat /data/cluster/broker-{leader[1]}/pid)")
    load.await_chunks(shell, 2 * PRODUCERS)
    load.stop(shell)
    load.verify(shell)
    shell.run(up)
    shell.run(healthy)
    records = load.verify(shell)
    shell.run("millctl cluster verify && millctl cluster down --dir /data/cluster && unset MILLRACE_BROKER MILLRACE_CA")
    return f"{records} acknowledged records are intact after the loss of a leader"


def power_cuts(machine: Machine, load: Load, flags: str, cuts: int) -> None:
    """Cuts the power under load `cuts` times, and checks all records in the boot after each cut."""
    for cut in range(cuts + 1):
        with machine.boot() as shell:
            start_broker(shell, flags)
            if load.runs:
                print(f"power cut: {load.verify(shell)} acknowledged records are intact", flush=True)
            if cut == cuts:
                stop_broker(shell)
            else:
                load.retained.start(shell)
                load.start(shell)
                load.await_chunks(shell, machine.chance.randint(1, 5 * PRODUCERS))


def everything(machine: Machine, load: Load, flags: str) -> None:
    """Runs all checks in two boots."""
    with machine.boot() as shell:
        print(f"cluster: {cluster(shell)}", flush=True)
        start_broker(shell, flags)
        print(f"produce and kill: {kill(shell, load, flags)}", flush=True)
        print(f"host: {host(machine, shell, flags)}", flush=True)
        print(f"idle: {idle(shell)}", flush=True)
        load.retained.start(shell)
        load.start(shell)
        load.await_chunks(shell, 2 * PRODUCERS)
    power_cuts(machine, load, flags, cuts=0)
