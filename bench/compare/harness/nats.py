"""NATS JetStream: its server and its own load generator, which speak no Kafka."""

import csv
import pathlib
import socket
import subprocess
import time

from . import install

STREAM = "compare"
SUBJECT = "compare"
CLIENT_SECONDS = 900


def settings(directory: pathlib.Path, port: int, is_durable: bool) -> pathlib.Path:
    """Writes the server's settings. It syncs every two minutes unless told otherwise."""
    sync = ", sync_interval: always" if is_durable else ""
    path = directory / "server.conf"
    path.write_text(f'listen: 127.0.0.1:{port}\njetstream {{ store_dir: "{directory / "data"}"{sync} }}\n')
    return path


def answers(address: tuple[str, int]) -> bool:
    """Whether a server greets at the address."""
    try:
        with socket.create_connection(address, timeout=1) as connection:
            return connection.recv(4) == b"INFO"
    except OSError:
        return False


def bench(address: str, directory: pathlib.Path, *arguments: object) -> list[dict[str, float]]:
    """Runs its load generator; a dictionary for each client."""
    found = directory / f"bench-{time.monotonic_ns()}.csv"
    command = [install.nats(), "-s", address, "--no-context", "bench", "js", *arguments, "--stream", STREAM, "--no-progress", "--csv", found]
    done = subprocess.run([str(part) for part in command], capture_output=True, text=True, timeout=CLIENT_SECONDS, check=False)
    if done.returncode != 0 or not found.exists():
        raise RuntimeError(f"nats bench ended with {done.returncode}: {(done.stderr or done.stdout).strip()[-1000:]}")
    with found.open(newline="") as file:
        return [
            {name.lstrip("#"): float(value) for name, value in line.items() if name.lstrip("#") not in ("RunID", "ClientID")}
            for line in csv.DictReader(file)
        ]


def figures(clients: list[dict[str, float]], records: int, size: int) -> dict[str, float]:
    """Throughput of all clients, and the latencies of the slowest."""
    seconds = max(client["DurationSecs"] for client in clients)
    found = {"bytes": records * size, "mb_s": records * size / 1e6 / seconds}
    for name, column in (("p50", "P50"), ("p99", "P99"), ("p99_9", "P99.9")):
        found[f"ack_{name}_us"] = max(client.get(f"{column}LatencyMicroSecs", 0.0) for client in clients)
    return found
