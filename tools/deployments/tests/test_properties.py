"""Brokers that are configured by a mounted server.properties, by a few variables, or not at all."""

from pathlib import Path

import pytest
from clients import Client, login, tls, tls_login
from confluent_kafka import KafkaError
from containers import Container, Engine, Options
from stores import STORE_PASSWORD

APACHE = "/mnt/shared/config/server.properties"


def create(engine: Engine, properties: str, name: str = "kafka", options: Options | None = None) -> Container:
    options = options or Options()
    options.mounts[APACHE] = engine.file(f"{name}.properties", properties)
    return engine.create(name, options)


@pytest.mark.parametrize("variables", [{}, {"KAFKA_HEAP_OPTS": "-Xmx512m", "KAFKA_LOG4J_ROOT_LOGLEVEL": "WARN"}])
def test_no_configuration(engine: Engine, variables: dict[str, str]) -> None:
    engine.start("kafka", Options(variables, ports={9092: 9092})).wait_for()
    Client("localhost:9092").check()


def test_override_keeps_backslashes(engine: Engine) -> None:
    options = Options(command=["kafka-server-start.sh", APACHE, "--override", r"log.dirs=/tmp/a\w"])
    container = create(engine, "num.partitions=2\n", options=options).start().wait_for()
    assert container.path(r"/tmp/a\w/meta.properties").exists()


def test_sample_file_with_overrides(engine: Engine) -> None:
    properties = """\ufeff# Saved on Windows.
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
num.network.threads=3
log.dirs=/tmp/kraft-combined-logs
log.retention.hours=168
message.max.bytes=2000000
""".replace("\n", "\r\n")
    script = "cd /mnt/shared; kafka-storage.sh format -t $(kafka-storage.sh random-uuid) -c config/server.properties --standalone && "
    script += "exec /opt/kafka/bin/kafka-server-start.sh config/server.properties --override log.retention.hours=2"
    volume = engine.volume("logs", "/tmp/kraft-combined-logs")
    options = Options(command=["sh", "-c", script], ports={9092: 9092}, mounts={"/tmp/kraft-combined-logs": volume})
    broker = create(engine, properties, options=options).start().wait_for()
    client = Client("localhost:9092")
    topic = client.check()
    assert (client.topic_setting(topic, "retention.ms"), client.topic_setting(topic, "max.message.bytes")) == ("7200000", "2000000")
    assert broker.path("/tmp/kraft-combined-logs/meta.properties").exists()
    assert broker.stop() == 0
    broker.start().wait_for()
    assert client.consume(topic)


@pytest.mark.parametrize("path", [APACHE, "/bitnami/kafka/config/server.properties", "/etc/kafka/server.properties"])
def test_variables_override_a_mounted_file(engine: Engine, path: str) -> None:
    file = engine.file("server.properties", "listeners=PLAINTEXT://:9192\nadvertised.listeners=PLAINTEXT://replaced:9192\n")
    engine.start("kafka", Options({"KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://kafka:9192"}, mounts={path: file}, user="4711")).wait_for()
    Client("kafka:9192").check()


def test_inside_and_outside(engine: Engine) -> None:
    properties = """listeners=INSIDE://:19092,OUTSIDE://:9092
advertised.listeners=INSIDE://kafka:19092,OUTSIDE://localhost:9092
listener.security.protocol.map=INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT
inter.broker.listener.name=INSIDE
"""
    create(engine, properties, options=Options(ports={9092: 9092})).start().wait_for()
    Client("kafka:9092").check("localhost:9092")
    Client("kafka:19092").check()


def test_variables_alone(engine: Engine) -> None:
    variables = {"KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://kafka:29092", "KAFKA_LOG_RETENTION_HOURS": "3", "KAFKA_MESSAGE_MAX_BYTES": "50000000"}
    engine.start("kafka", Options(variables)).wait_for()
    client = Client("kafka:29092")
    assert client.topic_setting(client.check(size=2_000_000), "retention.ms") == "10800000"


def test_inline_jaas(engine: Engine) -> None:
    properties = """listeners=SASL_PLAINTEXT://:9092
sasl.enabled.mechanisms=PLAIN
listener.name.sasl_plaintext.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required user_app="secret";
"""
    create(engine, properties).start().wait_for()
    topic = Client("kafka:9092", login("app", "secret")).check(resolve=True)
    Client("kafka:9092").refusal(topic)
    assert Client("kafka:9092", login("other", "secret")).refusal(topic).code() == KafkaError._AUTHENTICATION


@pytest.mark.parametrize(
    "properties",
    [
        "listeners=PLAINTEXT://:9092\nadvertised.listeners=PLAINTEXT://:9092\n",
        "authorizer.class.name=kafka.security.authorizer.AclAuthorizer\nallow.everyone.if.no.acl.found=true\n",
    ],
    ids=["empty host", "rules without logins"],
)
def test_anonymous_client_is_served(engine: Engine, properties: str) -> None:
    create(engine, properties).start().wait_for()
    Client("kafka:9092").check(resolve=True)


def test_three_files_form_a_cluster(engine: Engine) -> None:
    properties = """process.roles=broker,controller
cluster.id=AAECAwQFBgcICQoLDA0ODw
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
controller.listener.names=CONTROLLER
controller.quorum.voters=1@k1:9093,2@k2:9093,3@k3:9093
"""
    brokers = [create(engine, f"node.id={node}\n{properties}", f"k{node}") for node in (1, 2, 3)]
    for broker in brokers:
        broker.start()
    for broker in brokers:
        broker.wait_for()
    Client("k2:9092").check("k1:9092", "k2:9092", "k3:9092", replicas=3)


def test_a_certificate_for_each_listener(engine: Engine, secrets: Path) -> None:
    """The listeners of an operator's configuration: PKCS12 with client certificates, inline PEM with SASL, and plaintext."""
    certificate, key = ((secrets / name).read_text().replace("\n", "\\n") for name in ("broker.pem", "broker.key"))
    properties = f"""listeners=REPLICATION-9091://0.0.0.0:9091,PLAIN-9092://0.0.0.0:9092,TLS-9093://0.0.0.0:9093
advertised.listeners=REPLICATION-9091://kafka:9091,PLAIN-9092://kafka:9092,TLS-9093://kafka:9093
listener.security.protocol.map=REPLICATION-9091:SSL,PLAIN-9092:PLAINTEXT,TLS-9093:SASL_SSL
inter.broker.listener.name=REPLICATION-9091
listener.name.replication-9091.ssl.keystore.location=/secrets/broker.p12
listener.name.replication-9091.ssl.keystore.password={STORE_PASSWORD}
listener.name.replication-9091.ssl.keystore.type=PKCS12
listener.name.replication-9091.ssl.truststore.location=/secrets/pkcs12.truststore.jks
listener.name.replication-9091.ssl.truststore.password={STORE_PASSWORD}
listener.name.replication-9091.ssl.client.auth=required
listener.name.tls-9093.ssl.keystore.type=PEM
listener.name.tls-9093.ssl.keystore.certificate.chain={certificate}
listener.name.tls-9093.ssl.keystore.key={key}
listener.name.tls-9093.sasl.enabled.mechanisms=PLAIN
listener.name.tls-9093.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \\
    user_app="app-secret";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:CN=client;User:app
"""
    create(engine, properties, options=Options(mounts={"/secrets": secrets})).start().wait_for()
    ca = secrets / "ca.pem"
    Client("kafka:9091", tls(ca, secrets / "client.pem")).check()
    topic = Client("kafka:9093", tls_login(ca, "app", "app-secret")).check()
    Client("kafka:9091", tls(ca)).refusal(topic)
    assert Client("kafka:9091", tls(ca, secrets / "other.pem")).refusal(topic).code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
    assert Client("kafka:9092").refusal(topic).code() == KafkaError.TOPIC_AUTHORIZATION_FAILED
