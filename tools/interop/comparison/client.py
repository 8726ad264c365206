"""The connections to one broker, and the waits for its asynchronous work."""

import contextlib
import dataclasses
import itertools
import select
import socket
import struct
from collections.abc import Callable, Iterator, Mapping
from typing import Any, TypeVar

from harness import secured
from launcher import wait_until

from .codec import Api, Message

T = TypeVar("T")

# The connections. Two group members have their own, because a JoinGroup request blocks its connection.
ADMIN, USER, MEMBERS = "admin", "user", ("member-0", "member-1")
USER_PRINCIPAL = f"User:{secured.BOB[0]}"
CLIENT_ID = "compare"
TIMEOUT_SECONDS = 60
TOPIC_RESOURCE = 2
BARRIER_TOPIC = "barrier"
# These stand for a response that does not arrive.
CLOSED: Message = {"ErrorCode": "connection closed"}
UNANSWERED: Message = {"ErrorCode": "no response"}


@dataclasses.dataclass(frozen=True)
class Request:
    api: str
    version: int
    body: Message
    connection: str = ADMIN
    # A fact about the state or the arguments that an entry in the list of differences can require.
    case: str = ""
    # Receives Kafka's response.
    on_response: Callable[[Message], None] | None = None


class Connection:
    def __init__(self, address: str, apis: Mapping[str, Api], login: tuple[str, str]) -> None:
        host, port = address.rsplit(":", 1)
        self._socket = socket.create_connection((host, int(port)), TIMEOUT_SECONDS)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._apis, self._correlation_ids = apis, itertools.count()
        self._in_flight: list[tuple[Request, int]] = []
        self.is_closed = False
        credentials = f"\0{login[0]}\0{login[1]}".encode()
        for request in (Request("SaslHandshake", 1, {"Mechanism": "PLAIN"}), Request("SaslAuthenticate", 1, {"AuthBytes": credentials})):
            self.send([request])
            if (response := self.receive())["ErrorCode"]:
                raise RuntimeError(f"{login[0]} cannot log in at {address}: {response}")

    def send(self, requests: list[Request]) -> None:
        """Sends the requests in one write."""
        numbered = [(request, next(self._correlation_ids)) for request in requests]
        self._in_flight += numbered
        frames = [self._apis[it.api].encode_request(it.version, number, CLIENT_ID, it.body) for it, number in numbered]
        # `receive` reports a closed connection.
        with contextlib.suppress(ConnectionError):
            self._socket.sendall(b"".join(frames))

    def has_response(self) -> bool:
        return bool(select.select([self._socket], [], [], 0)[0])

    def is_idle(self) -> bool:
        return not self._in_flight

    def receive(self) -> Message:
        request, correlation_id = self._in_flight.pop(0)
        if request.body.get("Acks") == 0:
            return {}
        try:
            frame = self._read(struct.unpack(">i", self._read(4))[0])
        except ConnectionError:
            self.is_closed = True
            return CLOSED
        except TimeoutError:
            self.is_closed = True
            return UNANSWERED
        return self._apis[request.api].decode_response(request.version, correlation_id, frame)

    def close(self) -> None:
        self._socket.close()

    def _read(self, length: int) -> bytes:
        content = b""
        while len(content) < length:
            if not (piece := self._socket.recv(length - len(content))):
                raise ConnectionResetError
            content += piece
        return content


class Client:
    """One broker. Its own requests, such as those of `call`, are not compared."""

    def __init__(self, name: str, address: str, apis: Mapping[str, Api]) -> None:
        self.name, self._address, self._apis = name, address, apis
        self._connections: dict[str, Connection] = {}
        self._barriers = itertools.count(1)
        keys = {each["ApiKey"]: range(each["MinVersion"], each["MaxVersion"] + 1) for each in self.call("ApiVersions", 0)["ApiKeys"]}
        self.versions = {api.name: keys[api.key] for api in apis.values() if api.key in keys}

    def connection(self, name: str) -> Connection:
        if name in self._connections and self._connections[name].is_closed:
            self._connections.pop(name).close()
        if name not in self._connections:
            self._connections[name] = Connection(self._address, self._apis, secured.BOB if name == USER else secured.ADMIN)
        return self._connections[name]

    def close_busy_connections(self) -> None:
        for name in [name for name, connection in self._connections.items() if not connection.is_idle()]:
            self._connections.pop(name).close()

    def call(self, api: str, version: int, **body: Any) -> Message:
        connection = self.connection(ADMIN)
        connection.send([Request(api, version, body)])
        return connection.receive()

    def wait(self, description: str, condition: Callable[[], T]) -> T:
        return wait_until(condition, f"{self.name}: {description}", TIMEOUT_SECONDS, pause=0.002)

    def prepare(self) -> None:
        """Creates the internal topics, and waits until all coordinators have loaded."""
        self.call("CreateTopics", 7, Topics=[{"Name": BARRIER_TOPIC, "NumPartitions": 1, "ReplicationFactor": 1}])
        # Consecutive last characters reach every partition of the internal topics.
        keys = [f"key-{chr(code)}" for code in range(48, 123)]
        for key_type in (0, 1):
            self.wait("no coordinator", lambda it=key_type: not self.call("FindCoordinator", 3, Key=keys[0], KeyType=it)["ErrorCode"])
        groups = [{"GroupId": key, "Topics": None} for key in keys]
        self.wait("groups do not load", lambda: not any(error_codes(self.call("OffsetFetch", 8, Groups=groups))))
        not_found = {0, 105}
        self.wait("transactions do not load", lambda: set(error_codes(self.call("DescribeTransactions", 0, TransactionalIds=keys))) <= not_found)
        self.wait("no producer IDs", lambda: not self.call("InitProducerId", 1, TransactionalId=None)["ErrorCode"])

    def wait_for_metadata(self) -> None:
        """Returns when the broker has applied all committed metadata.

        Kafka shows a change before it has applied it to logs, coordinators and the authorizer, but applies one batch of changes after another.
        A second change that is made when the first is visible belongs to a later batch.
        """
        resource = {"ResourceType": TOPIC_RESOURCE, "ResourceName": BARRIER_TOPIC}

        def current() -> str:
            [result] = self.call("DescribeConfigs", 1, Resources=[resource | {"ConfigurationKeys": ["retention.bytes"]}])["Results"]
            return result["Configs"][0]["Value"]

        for _ in range(2):
            value = str(next(self._barriers))
            self.call("IncrementalAlterConfigs", 0, Resources=[resource | {"Configs": [{"Name": "retention.bytes", "Value": value}]}])
            self.wait("a change of metadata does not appear", lambda expected=value: current() == expected)

    def wait_for_markers(self, transactional_id: str) -> None:
        def state() -> str:
            return self.call("DescribeTransactions", 0, TransactionalIds=[transactional_id])["TransactionStates"][0]["TransactionState"]

        self.wait(f"the transaction of {transactional_id} does not end", lambda: not state().startswith("Prepare"))


def error_codes(value: Any) -> Iterator[int]:
    """Yields all error codes in a response, including zeros."""
    if isinstance(value, dict):
        for name, child in value.items():
            yield from [child] if name.endswith("ErrorCode") else error_codes(child)
    elif isinstance(value, list):
        for child in value:
            yield from error_codes(child)
