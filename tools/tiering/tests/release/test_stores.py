"""Azurite, store faults, credentials from a service, and the health of restored and expiring clusters."""

import contextlib
import datetime
import http.client
import http.server
import json
import os
import re
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
import storage
from azurite import azurite
from cluster import VOTERS, Cluster, wait_until
from confluent_kafka import Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec
from minio import ACCESS_KEY, SECRET_KEY, Minio
from test_minio import DEADLINE, PARTITIONS, TOPIC_SETTINGS, assert_holds, consumer, is_complete, restore, running, write

Request = http.server.BaseHTTPRequestHandler
Response = tuple[int, dict[str, str], bytes]
Records = list[tuple[int, int, str]]


@contextlib.contextmanager
def server(respond: Callable[[Request, bytes], Response], tls: ssl.SSLContext | None = None) -> Iterator[str]:
    """Serves HTTP on loopback, and yields the URL."""

    def serve(request: Request) -> None:
        status, headers, body = respond(request, request.rfile.read(int(request.headers.get("content-length", 0))))
        request.send_response_only(status)
        for header in headers.items():
            if header[0].lower() != "transfer-encoding":
                request.send_header(*header)
        request.end_headers()
        request.wfile.write(body)

    handler = type("Handler", (Request,), {f"do_{method}": serve for method in ("GET", "HEAD", "PUT", "POST", "DELETE")})
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler) as listener:
        if tls:
            listener.socket = tls.wrap_socket(listener.socket, server_side=True)
        threading.Thread(target=listener.serve_forever, daemon=True).start()
        try:
            yield f"http{'s' if tls else ''}://127.0.0.1:{listener.server_port}"
        finally:
            listener.shutdown()


def fill(cluster: Cluster) -> Records:
    cluster.create("plain", len(PARTITIONS), *TOPIC_SETTINGS)
    records = write(cluster, "plain", 4)
    commit(cluster)
    storage.await_eviction(cluster, "plain")
    return records


def commit(cluster: Cluster) -> None:
    with consumer(cluster) as reader:
        reader.commit(offsets=[TopicPartition("plain", 0, 0)], asynchronous=False)


def await_finding(cluster: Cluster, level: str, text: str) -> None:
    """Waits until both millctl and the console report the text."""
    wait_until(
        lambda: text in str(json.loads(cluster.ask(1, "cluster", "health", "--json").stdout or "{}").get(level)), f"millctl lacks {text}", DEADLINE
    )
    wait_until(lambda: text in cluster.page(1, "api/v1/cluster")[1], f"the console lacks {text}", DEADLINE)


def delete_records(cluster: Cluster, before: int) -> None:
    cluster.ask(1, "topic", "delete-records", "plain", "--partition", "0", "--before", str(before), check=True)


@pytest.fixture
def bucket(tmp_path: Path) -> Path:
    (tmp_path / "bucket").mkdir()
    return tmp_path / "bucket"


def test_azurite_serves_evicted_records_and_a_restore(tmp_path: Path) -> None:
    with azurite(tmp_path / "azurite") as settings, running(tmp_path / "old", settings) as old:
        records = fill(old)
        assert_holds(old, "plain", records)
        old.healthy(DEADLINE)
        with running(tmp_path / "new", settings) as new:
            wait_until(lambda: is_complete(restore(new), {"plain": records}), "the store lacks records or the group", DEADLINE)
            old.end()
            restore(new, "--yes")
            assert_holds(new, "plain", records)


def test_uploads_outlast_denied_deletes_and_failed_renewals(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    outage, refused_renewal, refused_delete = threading.Event(), threading.Event(), threading.Event()

    def credentials(*_: object) -> Response:
        if outage.is_set():
            refused_renewal.set()
            return 500, {}, b""
        # Such a token is always due for renewal.
        expiry = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=290)
        return 200, {}, json.dumps({"AccessKeyId": ACCESS_KEY, "SecretAccessKey": SECRET_KEY, "Token": "", "Expiration": expiry.isoformat()}).encode()

    def store(request: Request, body: bytes) -> Response:
        if request.command == "POST":
            if b".data" in body:
                refused_delete.set()
            return 403, {}, b"<Error><Code>AccessDenied</Code></Error>"
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", minio.port)) as connection:
            connection.request(request.command, request.path, body, dict(request.headers))
            response = connection.getresponse()
            return response.status, dict(response.headers), response.read()

    with Minio(tmp_path / "minio") as minio, server(store) as endpoint, server(credentials) as service:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            monkeypatch.delenv(name)
        (tmp_path / "token").write_text("dummy")
        monkeypatch.setenv("AWS_CONTAINER_CREDENTIALS_FULL_URI", service)
        monkeypatch.setenv("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", str(tmp_path / "token"))
        settings = minio.settings("prefix") | {"remote.storage.endpoint": endpoint, "remote.storage.credentials": "container"}
        with running(tmp_path / "cluster", settings) as cluster:
            fill(cluster)
            outage.set()
            delete_records(cluster, 240)
            assert refused_delete.wait(DEADLINE) and refused_renewal.wait(DEADLINE)
            write(cluster, "plain", 4)
            storage.await_eviction(cluster, "plain")
            await_finding(cluster, "problems", "AccessDenied")
            wait_until(lambda: "stalled" not in cluster.ask(1, "cluster", "health").stdout, "uploads are stalled", DEADLINE)


def test_a_record_from_the_future_is_evicted_and_can_be_deleted(tmp_path: Path, bucket: Path) -> None:
    with running(tmp_path / "cluster", {"remote.storage.url": f"file://{bucket}"}) as cluster:
        cluster.create("plain", len(PARTITIONS), "remote.storage.enable=true", "local.retention.ms=500", "segment.bytes=65536")
        producer = Producer({"bootstrap.servers": cluster.bootstrap(), "linger.ms": 1000})
        producer.list_topics("plain", DEADLINE)
        for minutes in (50, 20, 30, 10):
            producer.produce("plain", "x", partition=0, timestamp=int(time.time() + 60 * minutes) * 1000)
        assert producer.flush(DEADLINE) == 0
        write(cluster, "plain", 4)
        storage.await_eviction(cluster, "plain")
        delete_records(cluster, 1)
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap()})
        (found,) = admin.list_offsets({TopicPartition("plain", 0): OffsetSpec.max_timestamp()}).values()
        assert found.result(DEADLINE).offset == 2


def test_the_lag_of_a_read_only_topic_grows_without_readers(tmp_path: Path, bucket: Path) -> None:
    source = {"remote.storage.sources": f"owner=file://{bucket}", "remote.storage.poll.interval.ms": 500}
    with running(tmp_path / "owner", {"remote.storage.url": f"file://{bucket}"}) as owner, running(tmp_path / "reader", source) as reader:
        fill(owner)
        reader.patiently("attach", "storage", "attach", "plain", "--source", "owner")
        commit(reader)
        write(owner, "plain", 1)
        wait_until(
            lambda: any(re.search(r"millrace_group_lag\{.*\} 300\n", reader.page(it, "metrics")[1]) for it in VOTERS), "the lag is not 300", DEADLINE
        )


def test_a_restored_partition_is_unhealthy_until_its_head_is_back(tmp_path: Path, bucket: Path) -> None:
    settings = {"remote.storage.url": f"file://{bucket}"}
    with running(tmp_path / "old", settings) as old, running(tmp_path / "new", settings) as new:
        records = fill(old)
        wait_until(lambda: is_complete(restore(new), {"plain": records}), "the store lacks records or the group", DEADLINE)
        old.end()
        head = max(bucket.rglob("head"))
        away = head.rename(tmp_path / "head")
        head.write_text("MRH2")  # A head of a later format is not rebuilt.
        restore(new, "--yes")
        await_finding(new, "problems", "has read its state from the object store")
        away.rename(head)
        new.healthy(DEADLINE)


def test_an_expiring_certificate_is_a_warning_and_then_unhealthy(tmp_path: Path) -> None:
    with running(tmp_path / "cluster", {}) as cluster:
        ca = next(cluster.directory.rglob("ca-key.pem")).parent
        (ca / "index").touch()
        options = "database=index\nnew_certs_dir=.\nrand_serial=yes\ndefault_md=default\ncopy_extensions=copyall\npolicy=names"
        (ca / "ca.cnf").write_text(f"[ca]\ndefault_ca=own\n[own]\n{options}\n[names]\ncommonName=optional\n")
        end = time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + 30))
        for command in (
            "x509 -x509toreq -in broker-1/cert.pem -key broker-1/key.pem -copy_extensions copyall -out request",
            f"ca -batch -notext -preserveDN -config ca.cnf -cert ca.pem -keyfile ca-key.pem -in request -out broker-1/cert.pem -enddate {end}",
        ):
            subprocess.run(["openssl", *command.split()], cwd=ca, check=True, capture_output=True)
        for text in ("`server` expires in", "`server` expired"):
            wait_until(lambda text=text: text in cluster.said(1), f"the log lacks {text}", DEADLINE)
        wait_until(lambda: "`server` expired" in cluster.page(1, "api/v1/cluster")[1], "the console lacks the expiry", DEADLINE)
        assert cluster.ask(2, "cluster", "health").returncode != 0
