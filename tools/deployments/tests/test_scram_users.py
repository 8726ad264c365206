"""SCRAM users that start scripts and init containers create with Kafka's tools."""

from clients import Client, login
from confluent_kafka import KafkaError
from containers import Engine, Options

VARIABLES = {
    "KAFKA_LISTENERS": "PLAINTEXT://:9092,SASL_PLAINTEXT://:9093",
    "KAFKA_ADVERTISED_LISTENERS": "PLAINTEXT://kafka:9092,SASL_PLAINTEXT://kafka:9093",
    "KAFKA_SASL_ENABLED_MECHANISMS": "SCRAM-SHA-256,SCRAM-SHA-512",
}


def client(user: str, password: str, bits: int = 512) -> Client:
    return Client("kafka:9093", login(user, password, f"SCRAM-SHA-{bits}"))


def test_kafka_configs_before_and_after_the_start(engine: Engine) -> None:
    alter = ["kafka-configs.sh", "--alter", "--entity-type", "users", "--entity-name"]
    early = "early --zookeeper 127.0.0.1:2181 --add-config 'SCRAM-SHA-256=[password=one],SCRAM-SHA-512=[iterations=8192,password=t w\\o]'"
    broker = engine.start("kafka", Options(VARIABLES, ["sh", "-c", f"{' '.join(alter)} {early}; exec /entrypoint.sh /run.sh"]))
    broker.wait_for("Completed updating config for user early")
    topic = client("early", "one", 256).check()
    assert client("early", "t w\\o").consume(topic)
    assert client("early", "one").refusal(topic).code() == KafkaError._AUTHENTICATION

    late = [*alter, "l" * 200, "--bootstrap-server", "kafka:9092", "--add-config"]
    broker.output(*late, "SCRAM-SHA-512=[password=three]")
    assert client("l" * 200, "three").consume(topic)
    refused = broker.execute(*alter, "app", "--zookeeper", "127.0.0.1:2181", "--add-config", "SCRAM-SHA-512=[password=four,iterations=1000]")
    assert refused.returncode == 1 and "iterations" in refused.stderr
    assert "supports only" in broker.execute(*late, "producer_byte_rate=1000").stderr
