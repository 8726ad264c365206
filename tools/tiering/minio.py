"""Runs MinIO on loopback with dummy credentials. It is installed from conda-forge unless it is on the PATH."""

import hashlib
import hmac
import http.client
import os
import pathlib
import shutil
import ssl
import subprocess
import sys
import time
from typing import Self

sys.path.append(str(pathlib.Path(__file__).resolve().parents[1] / "testkit"))
from launcher import Server, free_port  # noqa: E402

PREFIX = pathlib.Path(__file__).resolve().parents[2] / "target" / "tiering" / "minio"
PACKAGE = "minio-server=2025.01.20"
ACCESS_KEY, SECRET_KEY, BUCKET = "testkey", "testsecret", "millrace"
READY_WITHIN = 120.0


def program() -> str:
    if found := shutil.which("minio", path=f"{PREFIX}/bin:{os.environ['PATH']}"):
        return found
    if not shutil.which("micromamba"):
        raise RuntimeError("install minio or micromamba")
    channel = ["--override-channels", "--channel", "conda-forge"]
    subprocess.run(["micromamba", "create", "--quiet", "--yes", "--prefix", str(PREFIX), *channel, PACKAGE], check=True)
    return str(PREFIX / "bin" / "minio")


class Minio:
    """A server with one bucket, as a context manager. Its objects survive `kill` and `start`."""

    def __init__(self, directory: pathlib.Path, tls: bool = False) -> None:
        self.directory, self.port = directory, free_port()
        self.credentials = directory / "credentials"
        self.ca = directory / "ca.pem" if tls else None
        for name in ("data", "certs"):
            (directory / name).mkdir(parents=True)
        self.credentials.write_text(f"AWS_ACCESS_KEY_ID={ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY={SECRET_KEY}\n")
        if tls:
            self.issue("-subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign")
            self.issue(
                "-subj /CN=minio -keyout certs/private.key -out certs/public.crt -CA ca.pem -CAkey ca.key "
                "-addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1"
            )

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.kill()

    def settings(self, prefix: str) -> dict[str, str]:
        """Returns the broker settings for a prefix of the bucket."""
        return {
            "remote.storage.url": f"s3://{BUCKET}/{prefix}",
            "remote.storage.endpoint": f"{'https' if self.ca else 'http'}://127.0.0.1:{self.port}",
            "remote.storage.credentials": f"file:{self.credentials}",
            "remote.storage.ca.file": str(self.ca or "none"),
        }

    def start(self) -> None:
        """Starts the server and waits until it stores an object."""
        environment = {"HOME": str(self.directory), "MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY}
        # By default, MinIO contacts its vendor and serves a console on all addresses.
        environment |= dict.fromkeys(("MINIO_UPDATE", "MINIO_BROWSER", "MINIO_CALLHOME_ENABLE"), "off")
        command = [program(), "server", "--quiet", "--address", f"127.0.0.1:{self.port}", "--certs-dir", "certs", "data"]
        self.server = Server(command, self.directory / "minio.log", environment, cwd=self.directory)
        self.server.start()
        try:
            self.server.wait_until(self.stores_objects, "MinIO has not started", READY_WITHIN, pause=0.1)
        except BaseException:
            self.kill()
            raise

    def kill(self) -> None:
        self.server.kill()

    def stores_objects(self) -> bool:
        return self.put(f"/{BUCKET}") in (200, 409) and self.put(f"/{BUCKET}/ready") == 200

    def issue(self, options: str) -> None:
        command = f"openssl req -x509 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 {options}"
        subprocess.run(command.split(), cwd=self.directory, check=True, capture_output=True)

    def put(self, path: str) -> int | None:
        """Sends an empty PUT and returns its status, or None without a response."""
        host = f"127.0.0.1:{self.port}"
        connection = http.client.HTTPConnection(host, timeout=10)
        if self.ca:
            connection = http.client.HTTPSConnection(host, timeout=10, context=ssl.create_default_context(cafile=self.ca))
        try:
            connection.request("PUT", path, headers=signed_headers(host, path))
            return connection.getresponse().status
        except (OSError, http.client.HTTPException):
            return None
        finally:
            connection.close()


def signed_headers(host: str, path: str, method: str = "PUT") -> dict[str, str]:
    """Signs a request without a body with AWS Signature Version 4."""
    now, empty = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256().hexdigest()
    headers = {"host": host, "x-amz-content-sha256": empty, "x-amz-date": now}
    names, scope = ";".join(headers), f"{now[:8]}/us-east-1/s3/aws4_request"
    request = "\n".join([method, path, "", *(f"{name}:{value}" for name, value in headers.items()), "", names, empty])
    digest = f"AWS4{SECRET_KEY}".encode()
    for part in (*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(request.encode()).hexdigest()}"):
        digest = hmac.digest(digest, part.encode(), "sha256")
    return headers | {"authorization": f"AWS4-HMAC-SHA256 Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={digest.hex()}"}
