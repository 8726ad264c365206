"""Runs Azurite's blob service on loopback with a dummy account. It is installed from npm."""

import base64
import contextlib
import email.utils
import hmac
import http.client
import os
import pathlib
import subprocess
import time
from collections.abc import Iterator

from minio import READY_WITHIN, free_port

VERSION = "3.35.0"
PREFIX = pathlib.Path(__file__).resolve().parents[2] / "target" / "tiering" / f"azurite-{VERSION}"
ACCOUNT, KEY, CONTAINER = "account", "ZHVtbXk=", "millrace"


@contextlib.contextmanager
def azurite(directory: pathlib.Path) -> Iterator[dict[str, str]]:
    """Yields the broker settings for a container."""
    program = PREFIX / "node_modules/.bin/azurite-blob"
    if not program.exists():
        subprocess.run(["npm", "install", "--silent", "--no-audit", "--ignore-scripts", "--prefix", PREFIX, f"azurite@{VERSION}"], check=True)
    directory.mkdir()
    (directory / "credentials").write_text(f"AZURE_STORAGE_ACCOUNT_KEY={KEY}\n")
    port = free_port()
    # By default, Azurite contacts its vendor.
    options = f"--disableTelemetry --silent --skipApiVersionCheck --inMemoryPersistence --blobHost 127.0.0.1 --blobPort {port}"
    environment = {"PATH": os.environ["PATH"], "AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}
    with subprocess.Popen([program, *options.split()], cwd=directory, env=environment) as process:
        try:
            until = time.monotonic() + READY_WITHIN
            while (status := create_container(port)) not in (201, 409):
                if status or process.poll() is not None or time.monotonic() > until:
                    raise RuntimeError(f"Azurite has not created the container: status {status}")
                time.sleep(0.2)
            yield {
                "remote.storage.url": f"az://{ACCOUNT}/{CONTAINER}/prefix",
                "remote.storage.endpoint": f"http://127.0.0.1:{port}/{ACCOUNT}",
                "remote.storage.credentials": f"file:{directory}/credentials",
            }
        finally:
            process.kill()


def create_container(port: int) -> int | None:
    """Returns the status, or None without a response."""
    path = f"/{ACCOUNT}/{CONTAINER}"
    headers = {"x-ms-date": email.utils.formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
    signed = "\n".join(["PUT", *[""] * 11, *(f"{name}:{value}" for name, value in headers.items()), f"/{ACCOUNT}{path}", "restype:container"])
    signature = base64.b64encode(hmac.digest(base64.b64decode(KEY), signed.encode(), "sha256")).decode()
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        try:
            connection.request("PUT", f"{path}?restype=container", headers=headers | {"authorization": f"SharedKey {ACCOUNT}:{signature}"})
            return connection.getresponse().status
        except OSError:
            return None
