"""Checks a listener with librdkafka."""

import itertools
import logging
import socket
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic, ResourceType
from containers import PATIENCE, wait_until

Settings = dict[str, Any]
NUMBERS = itertools.count()


def login(user: str, password: str, mechanism: str = "PLAIN") -> Settings:
    return {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": password}


def tls(ca: Path, certificate: Path | None = None) -> Settings:
    """The certificate's key is beside it, with the extension .key."""
    identity = {"ssl.certificate.location": str(certificate), "ssl.key.location": str(certificate.with_suffix(".key"))} if certificate else {}
    return {"security.protocol": "SSL", "ssl.ca.location": str(ca), **identity}


def tls_login(ca: Path, user: str, password: str, mechanism: str = "PLAIN") -> Settings:
    return {**tls(ca), **login(user, password, mechanism), "security.protocol": "SASL_SSL"}


def _resolved(address: str) -> str:
    host, port = address.split(":")
    return f"{socket.gethostbyname(host)}:{port}"


class Client:
    def __init__(self, address: str, settings: Settings | None = None) -> None:
        self.address = address
        self.settings = {"bootstrap.servers": address, "broker.address.family": "v4", "logger": logging.getLogger(address), **(settings or {})}

    def check(self, *advertised: str, replicas: int = 1, size: int = 10, resolve: bool = False) -> str:
        """Checks the advertised addresses, by default the bootstrap address, and a round trip on each broker. Returns the topic.

        With `resolve`, a broker may advertise its IP address instead of its name.
        """
        expected = sorted(advertised or [self.address])
        admin = AdminClient(self.settings)
        wait_until(lambda: len(admin.list_topics(timeout=PATIENCE).brokers) >= len(expected), "all brokers")
        found = sorted(f"{broker.host}:{broker.port}" for broker in admin.list_topics(timeout=PATIENCE).brokers.values())
        if resolve:
            found, expected = sorted(map(_resolved, found)), sorted(map(_resolved, expected))
        assert found == expected, f"{self.address} advertises {found}"
        topic = f"topic-{next(NUMBERS)}"
        admin.create_topics([NewTopic(topic, len(expected), replicas)], operation_timeout=PATIENCE)[topic].result()
        self.produce(topic, len(expected), b"x" * size)
        assert self.consume(topic, len(expected)) == [b"x" * size] * len(expected)
        return topic

    def produce(self, topic: str, partitions: int, value: bytes) -> None:
        errors = []
        producer = Producer({**self.settings, "message.max.bytes": len(value) + 10_000, "enable.idempotence": True})
        for partition in range(partitions):
            producer.produce(topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error))
        producer.flush(PATIENCE)
        assert errors == [None] * partitions, errors

    def consume(self, topic: str, partitions: int = 1) -> list[bytes]:
        """Returns the first record of each partition. The commit needs the coordinator's address."""
        consumer = Consumer({**self.settings, "group.id": topic, "enable.auto.commit": False, "fetch.wait.max.ms": 50})
        try:
            consumer.assign([TopicPartition(topic, partition, 0) for partition in range(partitions)])
            messages = consumer.consume(partitions, PATIENCE)
            assert [message.error() for message in messages] == [None] * partitions, messages
            assert not any(partition.error for partition in consumer.commit(asynchronous=False))
            return [message.value() for message in messages]
        finally:
            consumer.close()

    def refusal(self, topic: str) -> KafkaError:
        """Checks that the client cannot write to a topic that another client has written to, and returns the error."""
        errors: list[KafkaError] = []
        deliveries: list[KafkaError | None] = []
        producer = Producer({**self.settings, "error_cb": errors.append})
        producer.produce(topic, b"stranger", on_delivery=lambda error, _: deliveries.append(error))

        def has_ended() -> bool:
            producer.poll(0)
            return bool(errors or deliveries)

        wait_until(has_ended, f"a refusal from {self.address}")
        producer.flush(0.2)
        assert all(error is not None for error in deliveries), f"{self.address} accepted a record"
        error = (errors or deliveries)[0]
        producer.purge()
        producer.flush(1)
        assert error and "Connection refused" not in error.str() and error.code() != KafkaError._RESOLVE, error
        return error

    def topic_setting(self, topic: str, name: str) -> str:
        admin = AdminClient(self.settings)
        (future,) = admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]).values()
        return future.result(PATIENCE)[name].value

    def metadata(self) -> Any:
        return AdminClient(self.settings).list_topics(timeout=PATIENCE)
