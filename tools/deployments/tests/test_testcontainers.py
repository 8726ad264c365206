"""The start sequences of the Testcontainers modules: a shell waits for a script, which is copied in once the mapped port is known."""

import re
from pathlib import Path

import pytest
from clients import Client, tls, tls_login
from containers import Container, Engine, Options, wait_until
from stores import STORE_PASSWORD

HOSTNAME = "3f2a9c1b7d5e"
MAPPED = 32768
CONFLUENT = "/etc/confluent/docker"
RUNNING = "Transitioning from RECOVERY to RUNNING.*\n"
COMMON = {
    "KAFKA_LISTENERS": "PLAINTEXT://0.0.0.0:9093,BROKER://0.0.0.0:9092",
    "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "BROKER:PLAINTEXT,PLAINTEXT:PLAINTEXT",
    "KAFKA_INTER_BROKER_LISTENER_NAME": "BROKER",
    "KAFKA_BROKER_ID": "1",
    "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": "1",
    "KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "KAFKA_TRANSACTION_STATE_LOG_MIN_ISR": "1",
    "KAFKA_LOG_FLUSH_INTERVAL_MESSAGES": str(2**63 - 1),
    "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
}
ADVERTISE = f"export KAFKA_ADVERTISED_LISTENERS=PLAINTEXT://localhost:{MAPPED},BROKER://{HOSTNAME}:9092"
ZOOKEEPER = ["printf 'clientPort=2181\\ndataDir=/var/lib/zookeeper/data\\n' >zookeeper.properties", "zookeeper-server-start zookeeper.properties &"]


def with_kraft(variables: dict[str, str]) -> dict[str, str]:
    return variables | {
        "KAFKA_NODE_ID": "1",
        "KAFKA_PROCESS_ROLES": "broker,controller",
        "KAFKA_LISTENERS": variables["KAFKA_LISTENERS"] + ",CONTROLLER://0.0.0.0:9094",
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": variables["KAFKA_LISTENER_SECURITY_PROTOCOL_MAP"] + ",CONTROLLER:PLAINTEXT",
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@localhost:9094",
    }


def formatting(arguments: str) -> list[str]:
    """The lines by which the modules make Confluent's `configure` format the storage."""
    command = f"kafka-storage format --ignore-formatted {arguments} -c /etc/kafka/kafka.properties"
    return [f"sed -i /KAFKA_ZOOKEEPER_CONNECT/d {CONFLUENT}/configure", f"echo '{command}' >>{CONFLUENT}/configure"]


def start(engine: Engine, options: Options, script: list[str], path: str = "/tmp/start.sh", shell: str = "") -> Container:
    options.command = ["sh", "-c", f"echo waiting; until [ -f {path} ]; do sleep 0.1; done; {shell} {path}"]
    options.ports[MAPPED] = 9093
    container = engine.start(HOSTNAME, options).wait_for("^waiting")
    container.copy(path, "\n".join(["#!/bin/bash", *script, ""]), 0o644 if shell else 0o777)
    return container


def check(container: Container, inside: str = HOSTNAME) -> None:
    Client(f"localhost:{MAPPED}").check()
    Client(f"{inside}:9092").check()
    assert not re.search("not found|No such file|Permission denied", container.log())


@pytest.mark.parametrize("run", ["/etc/kafka/docker/run", f"{CONFLUENT}/run"])
def test_java(engine: Engine, run: str) -> None:
    variables = with_kraft(COMMON) | {"CLUSTER_ID": "4L6g3nShT-eMCtK--X86sw", "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@tc-unresolved:9094"}
    # withListener("kafka:19092") adds a listener and a network alias.
    variables["KAFKA_LISTENERS"] += ",TC-0://kafka:19092"
    variables["KAFKA_LISTENER_SECURITY_PROTOCOL_MAP"] += ",TC-0:PLAINTEXT"
    check(start(engine, Options(variables, aliases=["kafka"]), [ADVERTISE + ",TC-0://kafka:19092", run]).wait_for(RUNNING))
    Client("kafka:19092").check()


def test_go(engine: Engine) -> None:
    variables = with_kraft(COMMON) | {"KAFKA_REST_BOOTSTRAP_SERVERS": COMMON["KAFKA_LISTENERS"]}
    script = [f"source {CONFLUENT}/bash-config", ADVERTISE, *formatting('-t "$(kafka-storage random-uuid)"'), f"echo >{CONFLUENT}/ensure"]
    script += [f"{CONFLUENT}/configure", f"{CONFLUENT}/launch"]
    check(start(engine, Options(variables), script, "/usr/sbin/start.sh", "bash").wait_for(RUNNING))


@pytest.mark.parametrize("mode", ["zookeeper", "kraft"])
def test_python(engine: Engine, mode: str) -> None:
    if mode == "kraft":
        # The last character of this id has bits that do not belong to its 16 bytes.
        variables = with_kraft(COMMON) | {"CLUSTER_ID": "MkU3OEVBNTcwNTJENDM2Qk"}
        script, ready = formatting("-t MkU3OEVBNTcwNTJENDM2Qk"), "Kafka Server started"
    else:
        variables = COMMON
        script, ready = [*ZOOKEEPER, "export KAFKA_ZOOKEEPER_CONNECT=localhost:2181"], r"\[KafkaServer id=1\] started"
    script += [
        ADVERTISE.replace(HOSTNAME, "$(hostname -i | cut -d' ' -f1)"),
        f". {CONFLUENT}/bash-config",
        f"{CONFLUENT}/configure",
        f"{CONFLUENT}/launch",
    ]
    container = start(engine, Options(variables), script, "/start.sh", "sh").wait_for(ready)
    check(container, inside=container.address)


def wait_for_ports(container: Container, *ports: int) -> None:
    """Waits as the module for Node.js does, and checks that each of its three probes works."""
    for port in ports:
        probes = [f"nc -vz -w 1 localhost {port}", f"cat /proc/net/tcp* | awk '{{print $2}}' | grep -i :0*{port:x}", f"</dev/tcp/localhost/{port}"]
        wait_until(lambda probes=probes: container.execute("/bin/bash", "-c", " && ".join(probes)).returncode == 0, f"port {port}")


def test_node(engine: Engine) -> None:
    variables = COMMON | {"KAFKA_ZOOKEEPER_CONNECT": "localhost:2181", "KAFKA_CONFLUENT_SUPPORT_METRICS_ENABLE": "false"}
    container = start(engine, Options(variables), [ADVERTISE, f"echo '' >{CONFLUENT}/ensure", *ZOOKEEPER, f"{CONFLUENT}/run"])
    wait_for_ports(container, 2181, 9093)
    check(container)


@pytest.mark.parametrize("mode", ["zookeeper", "kraft"])
def test_node_with_sasl(engine: Engine, secrets: Path, mode: str) -> None:
    variables = COMMON | {
        "KAFKA_LISTENERS": "SECURE://0.0.0.0:9096," + COMMON["KAFKA_LISTENERS"],
        "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": COMMON["KAFKA_LISTENER_SECURITY_PROTOCOL_MAP"] + ",SECURE:SASL_SSL",
        "KAFKA_SSL_PROTOCOL": "TLSv1.2",
        "KAFKA_SSL_KEYSTORE_LOCATION": "/etc/kafka/secrets/server.pfx",
        "KAFKA_SSL_KEYSTORE_PASSWORD": STORE_PASSWORD,
        "KAFKA_SSL_KEYSTORE_TYPE": "PKCS12",
        "KAFKA_SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512",
        "KAFKA_LISTENER_NAME_SECURE_SCRAM-SHA-512_SASL_JAAS_CONFIG": "org.apache.kafka.common.security.scram.ScramLoginModule required;",
    }
    if mode == "kraft":
        variables = with_kraft(variables) | {"CLUSTER_ID": "4L6g3nShT-eMCtK--X86sw"}
        prepare = formatting('-t 4L6g3nShT-eMCtK--X86sw --add-scram "SCRAM-SHA-512=[name=app,password=app-secret]"')
    else:
        variables, prepare = variables | {"KAFKA_ZOOKEEPER_CONNECT": "localhost:2181"}, ZOOKEEPER
    variables["KAFKA_ADVERTISED_LISTENERS"] = "BROKER://localhost:9092"
    options = Options(variables, ports={32769: 9096}, mounts={"/etc/kafka/secrets/server.pfx": secrets / "broker.p12"})
    container = start(engine, options, [ADVERTISE + ",SECURE://localhost:32769", *prepare, f"{CONFLUENT}/run"])
    wait_for_ports(container, 9093, 9096)
    if mode == "zookeeper":
        user = ["--entity-type", "users", "--entity-name", "app", "--add-config", "SCRAM-SHA-512=[password=app-secret]"]
        container.output("kafka-configs", "--alter", "--zookeeper", "localhost:2181", *user)
    topic = Client("localhost:32769", tls_login(secrets / "ca.pem", "app", "app-secret", "SCRAM-SHA-512")).check()
    Client("localhost:32769", tls_login(secrets / "ca.pem", "app", "wrong", "SCRAM-SHA-512")).refusal(topic)
    Client("localhost:32769", tls(secrets / "ca.pem")).refusal(topic)
    check(container)
