"""kafka-python that logs in, for the behaviours `security.`: see harness/logins.py."""

import contextlib
from collections.abc import Callable
from typing import Any

from kafka import KafkaConsumer, KafkaProducer
from kafka.errors import KafkaError, TopicAuthorizationFailedError
from kafka.net.sasl.oauth import AbstractTokenProvider

from harness.driver import Context
from harness.logins import Log, Login
from harness.secured import UMLAUT

TIMEOUT = 10


class Provider(AbstractTokenProvider):
    def __init__(self, login: Login) -> None:
        super().__init__()
        self.login = login

    def token(self) -> str:
        return self.login.shown_token()


def settings(context: Context, login: Login) -> dict:
    settings = {"bootstrap_servers": context.bootstrap, "security_protocol": login.protocol, "metadata_max_age_ms": 1000, "bootstrap_timeout_ms": 5000}
    if login.user:
        settings |= {"sasl_mechanism": login.mechanism, "sasl_plain_username": login.user[0], "sasl_plain_password": login.user[1]}
    if login.token:
        settings |= {"sasl_mechanism": "OAUTHBEARER", "sasl_oauth_token_provider": Provider(login)}
    if login.tls:
        settings |= {"ssl_cafile": login.file("ca.pem")}
    if login.certificate:
        settings |= {"ssl_certfile": login.file(f"{login.certificate}.pem"), "ssl_keyfile": login.file(f"{login.certificate}.key")}
    return settings


def tried(call: Callable[..., Any], *arguments: Any, **more: Any) -> Any:
    with Log("kafka") as log:
        try:
            return call(*arguments, **more)
        except KafkaError as error:
            raise log.refused(error) from error


class Writer:
    def __init__(self, context: Context, login: Login) -> None:
        self.producer = tried(KafkaProducer, **settings(context, login))

    def write(self, topic: str, value: str) -> None:
        tried(lambda: self.producer.send(topic, value.encode()).get(TIMEOUT))

    def close(self) -> None:
        with contextlib.suppress(KafkaError):
            self.producer.close(1)


class Reader:
    def __init__(self, context: Context, login: Login, topic: str, group: str) -> None:
        more = {"group_id": group, "auto_offset_reset": "earliest", "enable_auto_commit": False}
        self.consumer = tried(KafkaConsumer, topic, **settings(context, login), **more)

    def read(self) -> list[str]:
        # Shorter polls can lose an assignment: see the driver.
        with Log("kafka.cluster") as log:
            found = tried(self.consumer.poll, 1500)
        # If a Metadata response reports the missing permission before a Fetch response does, the client stops fetching and only logs it.
        if not found and any("is not authorized" in line for line in log.said):
            raise log.refused(TopicAuthorizationFailedError())
        return [each.value.decode() for part in found.values() for each in part]

    def commit(self) -> None:
        self.consumer.commit()

    def close(self) -> None:
        self.consumer.close(autocommit=False)


class Client:
    # It does not escape names.
    odd = UMLAUT
    writer = Writer
    reader = Reader
