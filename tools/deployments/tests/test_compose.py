"""Each compose file starts unchanged, serves a client on every listener, and refuses the clients that Kafka refuses."""

import signal
from collections.abc import Callable
from pathlib import Path

import compose
import pytest
from clients import Client, login, tls, tls_login
from confluent_kafka import KafkaError
from confluent_kafka.admin import AclBinding, AclOperation, AclPermissionType, AdminClient, ResourcePatternType, ResourceType
from containers import PATIENCE, REPOSITORY, Container, Engine

Up = Callable[[str], list[Container]]
CLUSTER_ID = "q1Sh-9_ISia_zwGINzRvyQ"
INSIDE = ["kafka-1:19092", "kafka-2:19092", "kafka-3:19092"]
OUTSIDE = ["localhost:29092", "localhost:39092", "localhost:49092"]


@pytest.fixture
def up(engine: Engine, secrets: Path) -> Up:
    return lambda name: list(compose.up(engine, (REPOSITORY / f"tools/deployments/compose/{name}.yml").read_text(), secrets.parent).values())


def assert_native_port_is_closed(broker: Container, topic: str, port: int = 9644) -> None:
    millctl = ["millctl", "--broker", f"127.0.0.1:{port}"]
    result = broker.execute(*millctl, "consume", topic, "--count", "1")
    assert result.returncode != 0 and not result.stdout, result
    result = broker.execute(*millctl, "topic", "create", "stranger")
    assert result.returncode != 0 and "MILLRACE_CREDENTIALS" in result.stderr, result


def test_two_listeners(up: Up) -> None:
    (broker,) = up("two-listeners")
    Client("localhost:9092").check()
    Client("broker:19092").check()
    metadata = Client("localhost:9092").metadata()
    assert (metadata.cluster_id, list(metadata.brokers)) == (CLUSTER_ID, [1])
    assert broker.path("/tmp/kraft-combined-logs/meta.properties").exists()
    assert broker.stop() == 0


def test_client_certificates(up: Up, secrets: Path) -> None:
    (broker,) = up("client-certificates")
    for address in ("localhost:9093", "broker:19093"):
        topic = Client(address, tls(secrets / "ca.pem", secrets / "client.pem")).check()
        Client(address).refusal(topic)
        Client(address, tls(secrets / "ca.pem")).refusal(topic)
        Client(address, tls(secrets / "ca.pem", secrets / "stranger.pem")).refusal(topic)
    assert broker.execute("nc", "-z", "localhost", "9092").returncode == 1
    assert_native_port_is_closed(broker, topic)


def test_jaas_file(up: Up) -> None:
    (broker,) = up("jaas-file")
    for address in ("localhost:9094", "broker:19094"):
        topic = Client(address, login("app", "app-secret")).check()
        Client(address).refusal(topic)
        assert Client(address, login("app", "admin-secret")).refusal(topic).code() == KafkaError._AUTHENTICATION
    assert "app-secret" not in broker.log() + broker.output("millrace", "config")
    assert_native_port_is_closed(broker, topic)


def test_three_nodes(up: Up) -> None:
    brokers = up("three-nodes")
    Client(INSIDE[0]).check(*INSIDE, replicas=3)
    topic = Client(OUTSIDE[2]).check(*OUTSIDE, replicas=3)
    assert Client(OUTSIDE[0]).metadata().cluster_id == CLUSTER_ID
    assert all("trust" in broker.log() for broker in brokers)
    brokers[0].stop(signal.SIGKILL)
    assert len(Client(OUTSIDE[1]).consume(topic, 3)) == 3
    brokers[0].start().wait_for()
    Client(OUTSIDE[0]).produce(topic, 3, b"after the restart")


def test_three_secured_nodes(up: Up, secrets: Path) -> None:
    brokers = up("three-secured-nodes")
    ca = secrets / "ca.pem"
    for addresses in (INSIDE, OUTSIDE):
        topic = Client(addresses[0], tls_login(ca, "admin", "admin-secret")).check(*addresses, replicas=3)
        Client(addresses[1], tls(ca)).refusal(topic)
        Client(addresses[2], login("admin", "admin-secret")).refusal(topic)
    assert Client(OUTSIDE[0], tls_login(ca, "app", "app-secret")).refusal(topic).code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert_native_port_is_closed(brokers[0], topic, port=9093)


def test_confluent(up: Up) -> None:
    (broker,) = up("confluent")
    Client("localhost:9092").check()
    Client("broker:29092").check()
    assert broker.execute("nc", "-z", "localhost", "29092").returncode == 1
    assert broker.path("/var/lib/kafka/data/meta.properties").exists()


def test_large_records(up: Up, engine: Engine) -> None:
    (broker,) = up("large-records")
    Client("127.0.0.1:29092").check()
    Client("kafka:9093").check(size=45_000_000)
    topic = Client("kafka:9092").check()
    assert Client("kafka:9092").topic_setting(topic, "retention.ms") == str(24 * 3600 * 1000)
    assert broker.stop() == 0
    engine.remove_all()
    up("large-records")
    assert Client("kafka:9092").consume(topic)


def test_authorizer_without_logins(up: Up) -> None:
    (broker,) = up("authorizer")
    for address in ("kafka:19092", "127.0.0.1:9092", "localhost:29092"):
        topic = Client(address).check()
    admin = AdminClient(Client("kafka:19092").settings)
    rule = AclBinding(ResourceType.TOPIC, topic, ResourcePatternType.LITERAL, "User:alice", "*", AclOperation.ALL, AclPermissionType.ALLOW)
    admin.create_acls([rule])[rule].result(PATIENCE)
    assert Client("127.0.0.1:9092").refusal(topic).code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert "ZooKeeper" in broker.log()


def test_jks(up: Up, secrets: Path) -> None:
    up("jks")
    Client("localhost:9092").check()
    Client("kafka:29092", tls(secrets / "ca.pem")).check()
    topic = Client("kafka:29092", tls(secrets / "ca.pem", secrets / "client.pem")).check()
    Client("kafka:29092").refusal(topic)
    assert Client("localhost:9092").metadata().cluster_id == CLUSTER_ID


def test_debezium(up: Up, engine: Engine) -> None:
    up("debezium")
    client = Client("kafka:9092")
    client.check()
    metadata = client.metadata()
    assert list(metadata.brokers) == [7] and len(metadata.topics["orders"].partitions) == 3
    assert client.topic_setting("customers", "cleanup.policy") == "compact"
    assert any(engine.volume("data", "/kafka/data").rglob("meta.properties"))


def test_one_listener(up: Up) -> None:
    up("one-listener")
    Client("kafka:9092").check()
    Client("kafka:9092").produce("created-on-first-use", 1, b"x")


def test_bitnami(up: Up, engine: Engine) -> None:
    up("bitnami")
    Client("kafka:9092").check(resolve=True)
    assert Client("kafka:9092").metadata().cluster_id == CLUSTER_ID
    assert (engine.volume("data", "/bitnami") / "kafka/data/meta.properties").exists()


def test_bitnami_secured(up: Up, secrets: Path) -> None:
    up("bitnami-secured")
    ca = secrets / "ca.pem"
    topic = Client("kafka:9092", tls_login(ca, "audit", "audit-secret")).check()
    Client("kafka:9092", tls(ca)).refusal(topic)
    assert Client("kafka:9092", tls_login(ca, "audit", "app-secret")).refusal(topic).code() == KafkaError._AUTHENTICATION
