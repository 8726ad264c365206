"""Credentials from the environment, web identities and instances, with mocks of the token services and the store on loopback."""

import json
import os
import ssl
import subprocess
from pathlib import Path

import pytest
from cluster import wait_until
from minio import Minio
from test_minio import DEADLINE, running
from test_stores import Request, Response, server

STS_RESPONSE = (
    "<Response><AssumeRoleWithWebIdentityResult><Credentials><AccessKeyId>issued</AccessKeyId><SecretAccessKey>dummy</SecretAccessKey>"
    "<SessionToken>dummy</SessionToken><Expiration>2200-01-01T00:00:00Z</Expiration></Credentials></AssumeRoleWithWebIdentityResult></Response>"
)


@pytest.mark.parametrize(
    ("url", "source", "authorization"),
    [
        ("s3://bucket/prefix", "environment", "Credential=static/"),
        ("s3://bucket/prefix", "web-identity", "Credential=issued/"),
        ("az://account/container/prefix", "environment", "SharedKey account:"),
        ("az://account/container/prefix", "web-identity", "Bearer issued"),
    ],
)
def test_only_the_configured_source_is_used(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, url: str, source: str, authorization: str) -> None:
    received: list[str] = []

    def tokens(request: Request, body: bytes) -> Response:
        if "projected-token" not in request.path + body.decode():
            return 403, {}, b""
        response = STS_RESPONSE if url.startswith("s3") else json.dumps({"access_token": "issued", "expires_in": 3600})
        return 200, {"content-length": str(len(response))}, response.encode()

    def store(request: Request, _: bytes) -> Response:
        received.append(request.headers.get("authorization", ""))
        return 503, {}, b""

    # STS requires TLS. MinIO only provides the certificates, and is not started.
    certificates = Minio(tmp_path / "tls", tls=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificates.directory / "certs/public.crt", certificates.directory / "certs/private.key")
    (tmp_path / "token").write_text("projected-token")
    with server(store, tls) as endpoint, server(tokens, tls) as service:
        for name in [name for name in os.environ if name.startswith(("AWS_", "AZURE_"))]:
            monkeypatch.delenv(name)
        variables = dict.fromkeys(("AWS_SECRET_ACCESS_KEY", "AWS_ROLE_ARN", "AZURE_CLIENT_ID", "AZURE_TENANT_ID"), "dummy")
        variables |= dict.fromkeys(("AWS_WEB_IDENTITY_TOKEN_FILE", "AZURE_FEDERATED_TOKEN_FILE"), str(tmp_path / "token"))
        variables |= dict.fromkeys(("AWS_ENDPOINT_URL_STS", "AZURE_AUTHORITY_HOST"), service)
        for name, value in (variables | {"AWS_ACCESS_KEY_ID": "static", "AZURE_STORAGE_ACCOUNT_KEY": "ZHVtbXk="}).items():
            monkeypatch.setenv(name, value)
        settings = {"url": url, "endpoint": endpoint, "credentials": source, "ca.file": str(certificates.ca)}
        with running(tmp_path / "cluster", {f"remote.storage.{name}": value for name, value in settings.items()}):
            wait_until(lambda: received, "the store has received no request", DEADLINE)
    assert all(authorization in header for header in received)


@pytest.mark.parametrize(
    ("source", "authorization"),
    # A service account signs its own JWT, whose header begins with these characters.
    [("environment", "Bearer eyJ"), ("instance", "Bearer issued")],
)
def test_gcs_uses_only_the_configured_source(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str, authorization: str) -> None:
    received: list[str] = []

    def metadata(request: Request, _: bytes) -> Response:
        if request.headers.get("metadata-flavor") != "Google":
            return 403, {}, b""
        return 200, {}, json.dumps({"access_token": "issued", "expires_in": 3600}).encode()

    def store(request: Request, _: bytes) -> Response:
        received.append(request.headers.get("authorization", ""))
        return 503, {}, b""

    key = subprocess.run(["openssl", "genpkey", "-algorithm", "RSA"], check=True, capture_output=True, text=True).stdout
    (tmp_path / "key.json").write_text(json.dumps({"private_key": key, "private_key_id": "dummy", "client_email": "dummy"}))
    with server(store) as endpoint, server(metadata) as service:
        # The client falls back from the host to the IP address, so both must name the mock.
        for name in ("GCE_METADATA_HOST", "GCE_METADATA_IP"):
            monkeypatch.setenv(name, service.removeprefix("http://"))
        monkeypatch.setenv("GOOGLE_APPLICATION_CREDENTIALS", str(tmp_path / "key.json"))
        # A gcloud login in the home directory would prevent the start.
        monkeypatch.setenv("HOME", str(tmp_path))
        settings = {"url": "gs://bucket/prefix", "endpoint": endpoint, "credentials": source}
        with running(tmp_path / "cluster", {f"remote.storage.{name}": value for name, value in settings.items()}):
            wait_until(lambda: received, "the store has received no request", DEADLINE)
    assert all(header.startswith(authorization) for header in received)


@pytest.mark.parametrize(("url", "authorization"), [("s3://bucket/prefix", "Credential=issued/"), ("az://account/container/prefix", "Bearer issued")])
def test_instance_credentials_come_from_the_configured_endpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, url: str, authorization: str) -> None:
    received: list[str] = []
    aws = {"AccessKeyId": "issued", "SecretAccessKey": "dummy", "Token": "dummy", "Expiration": "2200-01-01T00:00:00Z"}
    responses = {
        "/latest/api/token": "session",
        "/latest/meta-data/iam/security-credentials/": "role",
        "/latest/meta-data/iam/security-credentials/role": json.dumps(aws),
        "/identity": json.dumps({"access_token": "issued", "expires_on": "7258118400"}),
    }

    def metadata(request: Request, _: bytes) -> Response:
        response = responses.get(request.path.partition("?")[0])
        return (200, {}, response.encode()) if response else (404, {}, b"")

    def store(request: Request, _: bytes) -> Response:
        received.append(request.headers.get("authorization", ""))
        return 503, {}, b""

    with server(store) as endpoint, server(metadata) as service:
        monkeypatch.setenv("AWS_EC2_METADATA_SERVICE_ENDPOINT", f"{service}/")
        monkeypatch.setenv("IDENTITY_ENDPOINT", f"{service}/identity")
        settings = {"url": url, "endpoint": endpoint, "credentials": "instance"}
        with running(tmp_path / "cluster", {f"remote.storage.{name}": value for name, value in settings.items()}):
            wait_until(lambda: received, "the store has received no request", DEADLINE)
    assert all(authorization in header for header in received)
