"""What a device leaves to small durable writes while it copies, by `fio`: what a follower that catches up could reach if brokers took no time.

A copy reads as much as it writes, as the leader and the follower together do where they share the device, and makes what it wrote
durable every 4 MiB. Beside it, small durable writes come at random times, as produced batches do.
"""

import json
import shutil
import statistics
import subprocess

from figures import NotMeasured

# Each replica of each partition that the cluster's moderate load produces to, and how often a batch comes there.
WRITERS, WRITES_PER_SECOND = 4, 500

COMMON = """[global]
directory={directory}
direct=1
ioengine=io_uring
thread=1
time_based=1
runtime={seconds}
overwrite=1
"""
SMALL = """[small-{number}]
size=64m
rw=write
bs=4k
sync=dsync
rate_iops={writes}
rate_process=poisson
"""
COPY = """[written]
size=1g
rw=write
bs=512k
fdatasync=8
{rate}
[read]
size=1g
rw=read
bs=256k
iodepth=2
{rate}
"""


def copy(directory, seconds, most=None):
    """Copies for so long, at most so many MB/s: how many they were, and the p99 of small durable writes meanwhile, in microseconds.
    With `most` 0 nothing is copied. Reads and writes do not wait for each other: what counts is half of both.
    """
    if shutil.which("fio") is None:
        raise NotMeasured("there is no fio: apt-get install fio")
    jobs = COMMON.format(directory=directory, seconds=seconds)
    jobs += "".join(SMALL.format(number=number, writes=WRITES_PER_SECOND) for number in range(WRITERS))
    if most != 0:
        # fio's `m` is 2^20 bytes.
        jobs += COPY.format(rate="" if most is None else f"rate={most * 1_000_000}")
    done = subprocess.run(["fio", "--output-format=json", "-"], input=jobs, capture_output=True, text=True, timeout=seconds + 120, check=False)
    if done.returncode != 0:
        raise NotMeasured(f"fio: {done.stderr.strip()[-200:]}")
    # Notes may come before the report.
    report = json.loads(done.stdout[done.stdout.index("{") :])
    ended = {job["jobname"]: job for job in report["jobs"]}
    small = [job["write"]["clat_ns"]["percentile"]["99.000000"] / 1000 for name, job in ended.items() if name.startswith("small")]
    copied = 0 if most == 0 else (ended["written"]["write"]["bw_bytes"] + ended["read"]["read"]["bw_bytes"]) / 2
    return copied / 1e6, statistics.mean(small)
