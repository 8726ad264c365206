"""A broker with users, access rules and TLS: what the behaviours `security.` are shown on.

Its folder, which drivers are told with `--secured`, holds `ca.pem`, the authority to trust, and certificates of clients, each as
`NAME.pem` and `NAME.key`: `carol` of this authority, `stranger` of another one, `expired` of the past. Tokens are as in `tokens.py`.
`renew` is a program that exchanges the broker's certificate (`renewal.py`), and `audit` the broker's list of who was refused what, if it
keeps one.
"""

import json
import pathlib
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Mapping

from . import install, tokens, wire
from .broker import Apache, BrokerError, Millrace

ADMIN = ("admin", "admin-secret")
# May write and read everything, and so may those after her: one with a name and a password that have to be escaped, one whose name needs no
# escape, and one with a certificate.
ALICE = ("alice", "alice-secret")
ODD = ("a=b,c", 'pä ss,=" ')
UMLAUT = ("jürgen", 'pä ss,=" ')
CAROL = "carol"
# May read everything, but not as a member of a group, and write to a topic that nobody asks for: idempotent producers need that right.
RITA = ("rita", "rita-secret")
# May do nothing else.
BOB = ("bob", "bob-secret")

USERS = (ALICE, ODD, UMLAUT, RITA, BOB)
EVERY = ((wire.TOPIC, "*"), (wire.GROUP, "*"), (wire.TRANSACTIONAL_ID, "*"))
RULES = (
    *(wire.Rule(kind, name, user) for kind, name in EVERY for user in (ALICE[0], ODD[0], UMLAUT[0], CAROL, tokens.DORA)),
    wire.Rule(wire.TOPIC, "*", RITA[0], wire.READ),
    *(wire.Rule(wire.TOPIC, "unused", user[0], wire.WRITE) for user in (RITA, BOB)),
)

SETTINGS = {
    "super.users": "User:admin",
    "ssl.principal.mapping.rules": "RULE:^CN=([^,]+).*$/$1/L",
    # The shortest that there is: clients renew their login while they are watched.
    "connections.max.reauth.ms": "60000",
    "delegation.token.secret.key": "interop-token-key",
    # A burst of one second, so that a few batches exceed a quota.
    "quota.window.num": "2",
}
# What a broker's certificate says besides.
OF_BROKER = {"subjectAltName": "DNS:localhost,IP:127.0.0.1", "extendedKeyUsage": "serverAuth"}


class Secured(Millrace):
    """One broker, closed: everybody has to log in."""

    def __init__(self, binary: pathlib.Path, log: pathlib.Path, overrides: Mapping[str, str] | None = None) -> None:
        self.secured = _folder()
        try:
            settings = self.secured / "server.properties"
            files = {
                "tls.certificate.file": "broker.pem",
                "tls.key.file": "broker.key",
                "tls.client.ca.file": "ca.pem",
                "audit.file": "audit",
                "bootstrap.user.file": "admin.secret",
            }
            (self.secured / "admin.secret").touch(0o600)
            (self.secured / "admin.secret").write_text(":".join(ADMIN))
            stated = {**SETTINGS, **tokens.settings(self.secured), **{name: str(self.secured / file) for name, file in files.items()}}
            settings.write_text("".join(f"{name}={value}\n" for name, value in stated.items()))
            super().__init__(binary, log, ["--config", str(settings)], overrides)
        except BaseException:
            shutil.rmtree(self.secured, ignore_errors=True)
            raise
        millctl = str(self.binary.resolve().with_name("millctl"))
        _tell(self.secured, {"kafka": self.bootstrap, "quic": self.quic, "pid": self.process.pid, "millctl": millctl})
        wire.create_rules(self.bootstrap, RULES, ADMIN)
        wire.create_users(self.bootstrap, dict(USERS), ADMIN)

    def stop(self) -> None:
        super().stop()
        shutil.rmtree(self.secured, ignore_errors=True)


ASCII_ONLY = "the client escapes no names, and Apache Kafka takes none by SCRAM that is not ASCII"


class SecuredApache(Apache):
    """Apache Kafka with the same users and rules."""

    # Why it cannot show a behaviour, to nobody or to one client.
    absent = {
        "security.certificate": "Apache Kafka has one port for passwords and another one for certificates",
        "security.deleted": "Apache Kafka serves a user who is gone until the login ends",
        "kafka-python/security.scram-256": ASCII_ONLY,
        "kafka-python/security.scram-512": ASCII_ONLY,
        "kcat": "Debian's librdkafka says more than it should in SCRAM, and Apache Kafka refuses that",
        "security.elsewhere": "Apache Kafka asks everybody or nobody, wherever they are",
    }

    def __init__(self, log: pathlib.Path, version: str = Apache.DEFAULT_VERSION, overrides: Mapping[str, str] | None = None) -> None:
        self.secured = _folder()
        try:
            settings = [f"--set={name}={value}" for name, value in (overrides or {}).items()]
            super().__init__(log, ["--secured", str(self.secured), "--kafka", version, *settings])
        except BaseException:
            shutil.rmtree(self.secured, ignore_errors=True)
            raise
        _tell(self.secured, {"kafka": self.bootstrap})
        wire.create_rules(self.bootstrap, RULES, ADMIN)
        wire.create_users(self.bootstrap, dict(USERS), ADMIN)

    def stop(self) -> None:
        super().stop()
        shutil.rmtree(self.secured, ignore_errors=True)


def _folder() -> pathlib.Path:
    install.CACHE.mkdir(parents=True, exist_ok=True)
    place = pathlib.Path(tempfile.mkdtemp(prefix="secured-", dir=install.CACHE))
    make_certificates(place)
    tokens.make_tokens(place)
    return place


def _tell(place: pathlib.Path, broker: Mapping[str, object]) -> None:
    """Leaves word of the broker for those who exchange its certificate."""
    (place / "broker.json").write_text(json.dumps(broker))
    renew = place / "renew"
    command = shlex.join([sys.executable, "-m", "harness.renewal", str(place)])
    renew.write_text(f"#!/bin/sh\ncd {shlex.quote(str(install.HERE))} && exec {command}\n")
    renew.chmod(0o755)


def make_certificates(place: pathlib.Path) -> None:
    """What the folder holds: see the module."""
    _authority(place, "ca")
    _authority(place, "other")
    make_certificate(place, "broker", "ca", OF_BROKER)
    client = {"extendedKeyUsage": "clientAuth"}
    make_certificate(place, "carol", "ca", client, subject="/O=Interop/CN=Carol")
    make_certificate(place, "stranger", "other", client, subject="/O=Interop/CN=Carol")
    make_certificate(place, "expired", "ca", client, subject="/O=Interop/CN=Carol", days=-1)


def _openssl(*arguments: str | pathlib.Path) -> None:
    done = subprocess.run(["openssl", *map(str, arguments)], capture_output=True, text=True)
    if done.returncode:
        raise BrokerError(f"openssl {arguments[0]}: {done.stderr}")


def _key(place: pathlib.Path, name: str) -> None:
    _openssl("genpkey", "-algorithm", "EC", "-pkeyopt", "ec_paramgen_curve:P-256", "-out", place / f"{name}.key")


def _authority(place: pathlib.Path, name: str) -> None:
    _key(place, name)
    _openssl("req", "-x509", "-new", "-key", place / f"{name}.key", "-subj", f"/CN=interop {name}", "-days", "2", "-out", place / f"{name}.pem")


def make_certificate(
    place: pathlib.Path, name: str, authority: str, extensions: Mapping[str, str], subject: str = "/CN=localhost", days: int = 2
) -> None:
    """`NAME.pem` and `NAME.key`, signed by an authority of the folder. With `days` below 0 its time is over."""
    _key(place, name)
    asked, more = place / f"{name}.csr", place / f"{name}.ext"
    more.write_text("".join(f"{key}={value}\n" for key, value in extensions.items()))
    _openssl("req", "-new", "-key", place / f"{name}.key", "-subj", subject, "-out", asked)
    signer: list[str | pathlib.Path] = ["-CA", place / f"{authority}.pem", "-CAkey", place / f"{authority}.key", "-CAcreateserial"]
    _openssl("x509", "-req", "-in", asked, *signer, "-days", str(days), "-extfile", more, "-out", place / f"{name}.pem")
