"""A link between two network namespaces that delays and drops packets. It needs root and /dev/net/tun, but not netem."""

import collections
import contextlib
import fcntl
import multiprocessing
import os
import random
import select
import struct
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
MTU = 1500
CLIENT_ADDRESS, BROKER_ADDRESS = "10.78.0.1", "10.78.0.2"


@dataclass(frozen=True)
class Ends:
    """The prefixes that run a command at each end of the link."""

    client: list[str]
    broker: list[str]


def relay(devices: list[int], delay_seconds: float, loss: float) -> None:
    randomness = random.Random(1)
    queue: collections.deque[tuple[float, int, bytes]] = collections.deque()
    while True:
        timeout = max(0, queue[0][0] - time.monotonic()) if queue else None
        for device in select.select(devices, [], [], timeout)[0]:
            target = devices[1 - devices.index(device)]
            with contextlib.suppress(BlockingIOError):
                while packet := os.read(device, MTU):
                    if randomness.random() >= loss:
                        queue.append((time.monotonic() + delay_seconds, target, packet))
        while queue and queue[0][0] <= time.monotonic():
            _, target, packet = queue.popleft()
            os.write(target, packet)


@contextlib.contextmanager
def lossy_link(delay_seconds: float, loss: float) -> Iterator[Ends]:
    """Each packet is delayed by `delay_seconds` or dropped with the probability `loss`, in both directions."""
    with contextlib.ExitStack() as cleanup:
        devices, prefixes = [], []
        for number, address in enumerate((CLIENT_ADDRESS, BROKER_ADDRESS)):
            name = f"lossy{os.getpid()}-{number}"
            subprocess.run(["ip", "netns", "add", name], check=True)
            cleanup.callback(subprocess.run, ["ip", "netns", "delete", name], check=False)
            device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
            cleanup.callback(os.close, device)
            fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", name.encode(), IFF_TUN | IFF_NO_PI))
            subprocess.run(["ip", "link", "set", name, "netns", name], check=True)
            for command in (f"address add {address}/24 dev {name}", f"link set {name} mtu {MTU} txqueuelen 10000 up", "link set lo up"):
                subprocess.run(["ip", "-n", name, *command.split()], check=True)
            devices.append(device)
            prefixes.append(["nsenter", f"--net=/run/netns/{name}"])
        process = multiprocessing.get_context("fork").Process(target=relay, args=(devices, delay_seconds, loss), daemon=True)
        process.start()
        cleanup.callback(process.join)
        cleanup.callback(process.kill)
        yield Ends(*prefixes)
