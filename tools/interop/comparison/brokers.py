"""Starts Apache Kafka and Millrace with equivalent settings."""

import contextlib
import pathlib
from collections.abc import Iterator

from harness import install, secured
from harness.broker import Apache

from . import codec, differences
from .client import Client
from .generators.topics import BROKER_ID
from .session import Brokers

KAFKA_VERSION = "4.4"
# Nothing expires during a run, so that its speed does not matter.
SETTINGS = {
    "node.id": str(BROKER_ID),
    "connections.max.reauth.ms": "0",
    "log.retention.check.interval.ms": "3600000",
    "offsets.topic.num.partitions": "4",
    "transaction.state.log.num.partitions": "2",
    "group.consumer.session.timeout.ms": "600000",
    "group.consumer.min.session.timeout.ms": "45000",
    "group.consumer.max.session.timeout.ms": "600000",
    "group.consumer.heartbeat.interval.ms": "5000",
    "group.consumer.min.heartbeat.interval.ms": "5000",
}
# Kafka waits for nothing, assigns partitions within the heartbeat, and keeps its broker registered on a busy machine.
KAFKA_SETTINGS = {
    "controller.quorum.append.linger.ms": "0",
    "group.coordinator.append.linger.ms": "0",
    "group.consumer.assignment.interval.ms": "0",
    "group.consumer.assignor.offload.enable": "false",
    "broker.session.timeout.ms": "600000",
    "log.cleaner.dedupe.buffer.size": "2097152",
}


def load_apis() -> dict[str, codec.Api]:
    libraries = pathlib.Path(install.java_packages(Apache.PACKAGES[KAFKA_VERSION])).parent
    return codec.load_apis(next(libraries.glob("kafka-clients-*.jar")))


@contextlib.contextmanager
def start(binary: pathlib.Path, logs: pathlib.Path) -> Iterator[Brokers]:
    apis = load_apis()
    with contextlib.ExitStack() as stack:
        millrace = secured.Secured(binary, logs / "millrace.log", SETTINGS)
        stack.callback(millrace.stop)
        kafka = secured.SecuredApache(logs / "kafka.log", KAFKA_VERSION, SETTINGS | KAFKA_SETTINGS)
        stack.callback(kafka.stop)
        brokers = Brokers(Client("Kafka", kafka.addresses["plain"], apis), Client("Millrace", millrace.bootstrap, apis), apis, differences.load())
        for client in brokers:
            client.prepare()
        yield brokers
