"""Runs the files and commands of docs/replace-kafka.md."""

import os
import re
import shlex
import shutil
from pathlib import Path

import compose
from clients import Client, login, tls, tls_login
from containers import PROGRAMS, REPOSITORY, Container, Engine, Image, run
from pods import Release

PAGE = (REPOSITORY / "docs/replace-kafka.md").read_text()
SECTIONS = {section.split("\n")[0]: re.findall(r"```(\w+)\n(.*?)```", section, re.DOTALL) for section in re.split(r"\n#+ ", PAGE)}
RUN = {"One broker", "Logins and TLS", "Three brokers", "Kubernetes"}
NOT_RUN = {"Get the image", "Testcontainers"}


def follow(engine: Engine, section: str) -> str:
    """Saves the section's compose file and runs its commands. Returns their output."""
    (_, file), (_, commands) = SECTIONS[section]
    services: dict[str, Container] = {}
    output = ""
    for line in commands.splitlines():
        match shlex.split(line):
            case ["docker", "compose", "up", "--wait"]:
                services = compose.up(engine, file, engine.directory)
            case ["docker", "compose", "exec", service, *command]:
                output += services[service].output(*command)
            case _:
                run("bash", "-ec", line, cwd=engine.directory)
    return output


def test_every_section_is_accounted_for() -> None:
    assert {title for title, blocks in SECTIONS.items() if blocks} == RUN | NOT_RUN


def test_one_broker(engine: Engine) -> None:
    assert "hello" in follow(engine, "One broker")
    Client("kafka:19092").check()
    assert Client("localhost:9092").consume("orders") == [b"hello"]


def test_logins_and_tls(engine: Engine) -> None:
    follow(engine, "Logins and TLS")
    ca = engine.directory / "secrets/kafka.pem"
    topic = Client("localhost:9092", tls_login(ca, "app", "change-me")).check()
    Client("localhost:9092", tls(ca)).refusal(topic)
    Client("localhost:9092", login("app", "change-me")).refusal(topic)


def test_three_brokers(engine: Engine) -> None:
    follow(engine, "Three brokers")
    Client("localhost:9091").check("localhost:9091", "localhost:9092", "localhost:9093", replicas=3)


def test_kubernetes(engine: Engine, minimal_image: Image, chart: Path) -> None:
    (_, values), (_, commands) = SECTIONS["Kubernetes"]
    # The published ports stand in for the load balancers.
    values = re.sub(r"kafka-(\d)\.example\.com:9094", r"localhost:3100\1", values)
    engine.file("values.yaml", values)
    shutil.copy(chart, engine.directory)
    replacements = f"""PATH={PROGRAMS}:{os.environ["PATH"]}
kubectl() {{ echo "$@" >>kubectl.log; }}
helm() {{ test "$1" = install; command helm template "${{@:2}}" >manifest.yaml; }}
"""
    run("bash", "-ec", replacements + commands.replace("kafka-{id}.example.com", "localhost"), cwd=engine.directory)
    stored = {}
    for line in (engine.directory / "kubectl.log").read_text().splitlines():
        create, secret, generic, name, *sources = line.split()
        assert (create, secret, generic) == ("create", "secret", "generic")
        files = [source.removeprefix("--from-file=").rpartition("=") for source in sources]
        stored[name] = {key or Path(path).name: (engine.directory / path).read_bytes() for key, _, path in files}
    Release(engine, minimal_image, (engine.directory / "manifest.yaml").read_text(), stored)

    ca = engine.directory / "certs/ca.pem"
    user, password = (engine.directory / "admin.secret").read_text().strip().split(":")
    admin = tls_login(ca, user, password, "SCRAM-SHA-512")
    Client("millrace.default.svc:9092", admin).check(*(f"millrace-{n}.millrace-brokers.default.svc:9092" for n in range(3)), replicas=3)
    topic = Client("localhost:31000", admin).check("localhost:31000", "localhost:31001", "localhost:31002", replicas=3)
    Client("localhost:31000", tls(ca)).refusal(topic)
