"""The pods of the Helm chart, started from the minimal image."""

import base64
import http.client
import json
import socket
import ssl
from pathlib import Path
from typing import Any

from clients import Client, login, tls, tls_login
from containers import PROGRAMS, Engine, Image, run, wait_until
from pods import Release, certificate_secret, objects

PODS = [f"millrace-{number}.millrace-brokers.default.svc" for number in range(3)]
INSIDE = [f"{pod}:9092" for pod in PODS]
OUTSIDE = ["localhost:31000", "localhost:31001", "localhost:31002"]
BOOTSTRAP = "millrace.default.svc"


def render(engine: Engine, chart: Path, values: dict[str, Any]) -> str:
    return run("helm", "template", "millrace", chart, "--values", engine.file("values.json", json.dumps(values)))


def make_certificates(engine: Engine, *arguments: str) -> Path:
    hosts = [f"--host={number}={pod}" for number, pod in enumerate(PODS)]
    run(PROGRAMS / "millctl", "certs", "--nodes=0,1,2", f"--host={BOOTSTRAP}", *hosts, *arguments, cwd=engine.directory)
    return engine.directory / "certs"


def presented_certificate(host: str, ca: Path) -> bytes | None:
    with ssl.create_default_context(cafile=ca).wrap_socket(socket.create_connection((host, 9092)), server_hostname=host) as connection:
        return connection.getpeercert(binary_form=True)


def test_default_values(engine: Engine, minimal_image: Image, chart: Path) -> None:
    certs = make_certificates(engine)
    release = Release(engine, minimal_image, render(engine, chart, {}), {"millrace-certificates": certificate_secret(certs)})
    Client(f"{BOOTSTRAP}:9092").check(*INSIDE, replicas=3)
    Client(f"{BOOTSTRAP}:9092", tls(certs / "ca.pem")).check(*INSIDE, replicas=3)
    release.pods[0].output("millctl", "cluster", "health")

    for number, pod in enumerate(release.pods):
        files = [file for mount in pod.options.mounts for file in (pod.path(mount), *pod.path(mount).glob("*")) if file.is_file()]
        assert [file.read_bytes() for file in files if b"PRIVATE KEY" in file.read_bytes()] == [(certs / f"broker-{number}/key.pem").read_bytes()]

    release.stored["millrace-certificates"] = certificate_secret(make_certificates(engine, "--renew"))
    release.project()
    renewed = ssl.PEM_cert_to_DER_cert((certs / "broker-1/cert.pem").read_text())
    wait_until(lambda: presented_certificate(PODS[1], certs / "ca.pem") == renewed, "the renewed certificate")


def test_values_of_the_previous_release(engine: Engine, minimal_image: Image, chart: Path) -> None:
    """External addresses without a protocol keep the single port, which a user closes. Settings may name other files of the Secret."""
    values = {"external": {"addresses": OUTSIDE}, "racks": ["a", "b", "c"], "settings": {"bootstrap.user.file": "/certs/admin"}}
    secret = certificate_secret(make_certificates(engine)) | {"admin": b"admin:admin-secret\n"}
    Release(engine, minimal_image, render(engine, chart, values), {"millrace-certificates": secret})
    topic = Client(INSIDE[0], login("admin", "admin-secret", "SCRAM-SHA-512")).check(*OUTSIDE, replicas=3)
    Client(INSIDE[0]).refusal(topic)
    Client(OUTSIDE[0]).refusal(topic)


def test_listeners_https_and_scraping(engine: Engine, minimal_image: Image, chart: Path, secrets: Path) -> None:
    values = {
        "internal": {"protocol": "SASL_PLAINTEXT"},
        "external": {"addresses": OUTSIDE, "protocol": "SASL_SSL", "tlsSecret": "company"},
        "https": {"enabled": True},
        "monitoring": True,
        "scraping": {"credentials": "prometheus"},
        "caBundle": {"configMap": "authorities"},
        "env": [{"name": "MILLRACE_BOOTSTRAP_USER_FILE", "value": "/users/admin"}],
        "volumes": [{"name": "users", "secret": {"secretName": "users", "defaultMode": 0o440}}],
        "volumeMounts": [{"name": "users", "mountPath": "/users"}],
    }
    stored = {
        "millrace-certificates": certificate_secret(make_certificates(engine)),
        "company": {"tls.crt": (secrets / "broker.pem").read_bytes(), "tls.key": (secrets / "broker.key").read_bytes()},
        "users": {"admin": b"admin:admin-secret\n"},
        "prometheus": {"username": b"admin", "password": b"admin-secret"},
        "authorities": {"ca.crt": (secrets / "ca.pem").read_bytes()},
    }
    release = Release(engine, minimal_image, render(engine, chart, values), stored)
    admin = ("admin", "admin-secret", "SCRAM-SHA-512")
    Client(f"{BOOTSTRAP}:9092", login(*admin)).check(*INSIDE, replicas=3)
    topic = Client(OUTSIDE[0], tls_login(secrets / "ca.pem", *admin)).check(*OUTSIDE, replicas=3)
    Client(INSIDE[0]).refusal(topic)
    Client(OUTSIDE[0], login(*admin)).refusal(topic)
    pod = release.pods[1]
    assert pod.path(pod.options.environment["SSL_CERT_FILE"]).read_bytes() == stored["authorities"]["ca.crt"]

    (endpoint,) = objects(release.manifest, "PodMonitor")[0]["spec"]["podMetricsEndpoints"]
    assert endpoint["scheme"] == "https"

    def lookup(reference: dict[str, str]) -> bytes:
        return stored[reference["name"]][reference["key"]]

    def scrape(headers: dict[str, str]) -> int:
        context = ssl.create_default_context(cadata=lookup(endpoint["tlsConfig"]["ca"]["secret"]).decode())
        connection = http.client.HTTPConnection(pod.address, release.ports[endpoint["port"]])
        connection.connect()
        connection.sock = context.wrap_socket(connection.sock, server_hostname=endpoint["tlsConfig"]["serverName"])
        connection.request("GET", "/metrics", headers=headers)
        return connection.getresponse().status

    credentials = base64.b64encode(lookup(endpoint["basicAuth"]["username"]) + b":" + lookup(endpoint["basicAuth"]["password"])).decode()
    assert (scrape({}), scrape({"Authorization": f"Basic {credentials}"})) == (401, 200)


def test_volumes_and_an_unreachable_bucket(engine: Engine, minimal_image: Image, chart: Path) -> None:
    stored = {
        "millrace-certificates": certificate_secret(make_certificates(engine)),
        "keys": {"credentials": b"AWS_ACCESS_KEY_ID=testkey\nAWS_SECRET_ACCESS_KEY=testsecret\n"},
    }
    bucket = {"url": "s3://records/prefix", "endpoint": "http://127.0.0.1:9000", "secret": "keys"}
    release = Release(engine, minimal_image, render(engine, chart, {"storage": {"volumes": 3}, "bucket": bucket}), stored)
    Client(f"{BOOTSTRAP}:9092").check(*INSIDE, replicas=3)

    claims = [claim["metadata"]["name"] for claim in objects(release.manifest, "StatefulSet")[0]["spec"]["volumeClaimTemplates"]]
    assert claims == ["data", "data-1", "data-2"]
    assert all((engine.directory / f"millrace-0-{claim}/data/meta.properties").exists() for claim in claims)
    status = release.pods[0].output("millctl", "storage", "status")
    assert "/var/lib/millrace-2/data" in status
    assert bucket["url"] in status
    assert "testsecret" not in status + release.pods[0].log()


def test_only_changed_settings_restart_the_brokers(engine: Engine, chart: Path) -> None:
    def template(values: dict[str, Any]) -> dict[str, Any]:
        return objects(render(engine, chart, values), "StatefulSet")[0]["spec"]["template"]

    assert template({"racks": list("abc")}) == template({"brokers": 5, "racks": list("abcab")})
    assert template({}) != template({"settings": {"num.partitions": 2}})


def test_services_keep_brokers_that_lag(engine: Engine, chart: Path) -> None:
    services = objects(render(engine, chart, {"external": {"addresses": OUTSIDE}}), "Service")
    assert [service["spec"].get("publishNotReadyAddresses") for service in services] == [True] * 5
