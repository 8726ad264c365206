"""Deployments that cannot work exit with a message that names the cause."""

import os
from pathlib import Path

import pytest
from containers import Engine, Options

ZOOKEEPER = {"KAFKA_ZOOKEEPER_CONNECT": "zookeeper:2181", "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://kafka:9092"}
TLS = {
    "KAFKA_ADVERTISED_LISTENERS": "SSL://kafka:9093",
    "KAFKA_SSL_KEYSTORE_CREDENTIALS": "store-password",
    "KAFKA_SSL_KEY_CREDENTIALS": "key-password",
}
CONTROLLERS = {"KAFKA_NODE_ID": "1", "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER", "CLUSTER_ID": "q1Sh-9_ISia_zwGINzRvyQ"}
SCRAM = "kafka-storage format --add-scram 'SCRAM-SHA-512=[name=app,password=secret]' && /etc/kafka/docker/run"

CASES = {
    "redpanda": (Options(command=["redpanda", "start", "--kafka-addr", "internal://0.0.0.0:9092"]), ["Redpanda", "KAFKA_LISTENERS"]),
    "strimzi": (Options(command=["/opt/kafka/kafka_run.sh"]), ["Strimzi", "Helm chart"]),
    "zookeeper service": (Options(command=["zookeeper-server-start.sh", "zookeeper.properties"]), ["ZooKeeper is not supported"]),
    "first broker on zookeeper": (
        Options({**ZOOKEEPER, "KAFKA_BROKER_ID": "1", "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": "3"}),
        ["ZooKeeper", "KAFKA_CONTROLLER_QUORUM_VOTERS"],
    ),
    "broker without an id on zookeeper": (Options(ZOOKEEPER), ["ZooKeeper"]),
    "second broker on zookeeper": (Options({**ZOOKEEPER, "KAFKA_BROKER_ID": "2", "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": "1"}), ["ZooKeeper"]),
    "scaled service on zookeeper": (Options({"KAFKA_ZOOKEEPER_CONNECT": "127.0.0.1:2181", "KAFKA_ADVERTISED_HOST_NAME": "kafka"}), ["ZooKeeper"]),
    "broker with topics on zookeeper": (Options({**ZOOKEEPER, "KAFKA_CREATE_TOPICS": "orders:1:1"}), ["ZooKeeper"]),
    "second node on zookeeper": (Options({"KAFKA_CFG_ZOOKEEPER_CONNECT": "127.0.0.1:2181", "KAFKA_CFG_NODE_ID": "2"}), ["ZooKeeper"]),
    "a directory twice": (Options({"KAFKA_LOG_DIRS": "/tmp/a,/tmp/a"}), ["KAFKA_LOG_DIRS", "distinct directories"]),
    "dedicated controller": (
        Options(
            {
                **CONTROLLERS,
                "KAFKA_PROCESS_ROLES": "controller",
                "KAFKA_LISTENERS": "CONTROLLER://:9093",
                "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@kafka:9093",
            }
        ),
        ["dedicated controllers"],
    ),
    "secured controller listener": (
        Options(
            {
                **CONTROLLERS,
                "KAFKA_PROCESS_ROLES": "broker,controller",
                "KAFKA_LISTENERS": "PLAINTEXT://:9092,CONTROLLER://:9093",
                "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
                "KAFKA_CONTROLLER_QUORUM_VOTERS": "1@kafka:9093,2@kafka-2:9093,3@kafka-3:9093",
            }
        ),
        ["millctl certs"],
    ),
    "java tool": (Options(command=["kafka-topics.sh", "--bootstrap-server", "localhost:9092", "--alter"]), ["millctl", "millrace health"]),
    "wrong store password": (
        Options({**TLS, "KAFKA_SSL_KEYSTORE_FILENAME": "broker.jks", "KAFKA_SSL_KEYSTORE_CREDENTIALS": "key-password"}),
        ["broker.jks", "password"],
    ),
    "missing store": (Options({**TLS, "KAFKA_SSL_KEYSTORE_FILENAME": "absent.jks"}), ["absent.jks"]),
    "missing jaas file": (
        Options({"KAFKA_LISTENERS": "SASL_PLAINTEXT://:9092", "KAFKA_OPTS": "-Djava.security.auth.login.config=/etc/kafka/absent.conf"}),
        ["absent.conf"],
    ),
    "several errors": (
        Options({"KAFKA_LISTENERS": "PLAINTEXT://:9092,OUTSIDE://:9094", "KAFKA_LOG_DIRS": "/tmp/a,/tmp/a", "KAFKA_NUM_PARTITIONS": "many"}),
        ["OUTSIDE", "distinct directories", "many"],
    ),
    "scram user beyond its rights": (
        Options({"KAFKA_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}, command=["sh", "-c", SCRAM]),
        ["must be in super.users"],
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_refused(engine: Engine, secrets: Path, case: str) -> None:
    options, words = CASES[case]
    options.mounts["/etc/kafka/secrets"] = secrets
    container = engine.start("kafka", options)
    assert container.exit_code() == 2
    assert [word for word in words if word not in container.log()] == []


def test_zookeeper_file_with_nested_directories(engine: Engine) -> None:
    file = engine.file(
        "server.properties", "broker.id=2\nlisteners=PLAINTEXT://:9092\nlog.dirs=/mnt/data,/mnt/data/2\nzookeeper.connect=a:2181,b:2181\n"
    )
    container = engine.start("kafka", Options(mounts={"/opt/kafka/config/server.properties": file}))
    assert container.exit_code() == 2 and "distinct directories" in container.log()


def test_two_mounted_files(engine: Engine) -> None:
    file = engine.file("server.properties", "num.partitions=2\n")
    container = engine.start("kafka", Options(mounts={"/opt/kafka/config/server.properties": file, "/etc/kafka/server.properties": file}))
    assert container.exit_code() == 2 and "select one with MILLRACE_CONFIG" in container.log()


@pytest.mark.parametrize(("mount", "directory"), [("/var/lib/kafka/data", "."), ("/bitnami", "kafka/data"), ("/kafka/data", "1")])
def test_kafkas_data_is_untouched(engine: Engine, mount: str, directory: str) -> None:
    volume = engine.volume("data", mount)
    (volume / directory / "orders-0").mkdir(parents=True)
    (volume / directory / "orders-0/00000000000000000000.log").write_bytes(b"records")
    (volume / directory / "meta.properties").write_text("version=1\ncluster.id=q1Sh-9_ISia_zwGINzRvyQ\nnode.id=1\n")
    (volume / directory / "recovery-point-offset-checkpoint").write_text("0\n0\n")
    for path in volume.rglob("*"):
        os.chown(path, 1000, 0)
    before = {path: path.is_file() and path.read_bytes() for path in volume.rglob("*")}
    container = engine.start("kafka", Options({"KAFKA_NODE_ID": "1"}, mounts={mount: volume}))
    assert container.exit_code() == 3 and "data of Apache Kafka" in container.log()
    assert {path: path.is_file() and path.read_bytes() for path in volume.rglob("*")} == before


def test_volume_of_another_user(engine: Engine) -> None:
    container = engine.start("kafka", Options(mounts={"/var/lib/kafka/data": engine.volume("of-root", "/absent")}))
    assert container.exit_code() == 3 and "/var/lib/kafka/data cannot be written by user 1000" in container.log()
