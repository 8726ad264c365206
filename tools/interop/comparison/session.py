"""Sends the requests of one seed to both brokers, compares the responses, and waits until both have settled."""

import collections
import dataclasses
from collections.abc import Iterator, Mapping

from .client import Client, Request, error_codes
from .codec import Api, Message
from .differences import Difference, Rule, as_text
from .responses import Identifiers, Mismatch, mismatches, normalize

METADATA_WRITES = {"CreateTopics", "DeleteTopics", "CreatePartitions", "AlterConfigs", "IncrementalAlterConfigs", "CreateAcls", "DeleteAcls"}
TRANSACTION_ENDS = {"InitProducerId", "EndTxn"}
COORDINATOR_LOAD_IN_PROGRESS, CONCURRENT_TRANSACTIONS = 14, 51


@dataclasses.dataclass
class Brokers:
    """What all seeds share."""

    kafka: Client
    millrace: Client
    apis: Mapping[str, Api]
    differences: list[Difference]
    rule_uses: collections.Counter[Rule] = dataclasses.field(default_factory=collections.Counter)
    # The number of compared responses by API and version.
    coverage: collections.Counter[tuple[str, int]] = dataclasses.field(default_factory=collections.Counter)

    def __iter__(self) -> Iterator[Client]:
        return iter((self.kafka, self.millrace))

    def versions(self, api: str) -> list[int]:
        # Both advertise Produce from version 0, but accept it only from version 3.
        return [it for it in self.kafka.versions[api] if it in self.millrace.versions[api] and (api != "Produce" or it >= 3)]


@dataclasses.dataclass
class UnlistedDifference(Exception):
    request: Request
    mismatches: list[Mismatch]
    kafka: Message
    millrace: Message


class Diverged(Exception):
    """A listed difference has left the brokers in different states."""


class Session:
    def __init__(self, brokers: Brokers, prefix: str) -> None:
        self.brokers, self.prefix = brokers, prefix
        self.identifiers = Identifiers()
        self.transcript: list[str] = []

    def send(self, request: Request) -> Message:
        """Returns Kafka's response."""
        return self.pipeline([request])[0]

    def pipeline(self, requests: list[Request]) -> list[Message]:
        """Sends the requests on the connection of the first, without waiting for responses."""
        requests = self.start([dataclasses.replace(request, connection=requests[0].connection) for request in requests])
        return self.finish(requests, retry=len(requests) == 1)

    def record(self, requests: list[Request]) -> list[Request]:
        """Adds requests to the transcript. Returns them with only the fields of their versions."""
        requests = [dataclasses.replace(it, body=self.brokers.apis[it.api].restrict(it.version, it.body)) for it in requests]
        for index, it in enumerate(requests):
            self.transcript.append(f"{'  pipelined' if index else it.connection}: {it.api} v{it.version} {as_text(it.body)} {it.case}".rstrip())
        return requests

    def exchange(self, client: Client, request: Request) -> Message:
        """Sends a request to one broker."""
        connection = client.connection(request.connection)
        connection.send([self._for(client, request)])
        return connection.receive()

    def start(self, requests: list[Request]) -> list[Request]:
        """Sends requests, and returns them for `finish`."""
        requests = self.record(requests)
        for client in self.brokers:
            client.connection(requests[0].connection).send([self._for(client, request) for request in requests])
        return requests

    def finish(self, requests: list[Request], retry: bool = False) -> list[Message]:
        """Receives and compares the responses. With `retry`, a request is repeated while a coordinator asks for that."""
        responses = []
        for client in self.brokers:
            connections = [client.connection(request.connection) for request in requests]
            responses.append([connection.receive() for connection in connections])
            if retry:
                responses[-1] = [self._retry(client, requests[0], responses[-1][0])]
        for kafka, millrace in zip(*responses):
            self.identifiers.learn(kafka, millrace)
        for request, kafka, millrace in zip(requests, *responses):
            self.transcript.append(f"    {request.api} errors: {[code for code in error_codes(kafka) if code]}")
            self.compare(request, kafka, millrace)
            if request.on_response:
                request.on_response(kafka)
        self._settle(requests)
        return responses[0]

    def compare(self, request: Request, kafka: Message, millrace: Message) -> None:
        self.brokers.coverage[request.api, request.version] += 1
        millrace = self.identifiers.to_kafka(millrace)
        rules = [rule for difference in self.brokers.differences for rule in difference.rules]
        if any(group.get("GroupState", "").endswith("Rebalance") for group in kafka.get("Groups", ())):
            request = dataclasses.replace(request, case=f"{request.case} rebalancing")
        fetched = [it for topic in kafka.get("Responses", ()) for it in topic.get("Partitions", ())]
        if any(0 <= it["LastStableOffset"] < it.get("LogStartOffset", 0) for it in fetched):
            request = dataclasses.replace(request, case=f"{request.case} unstable-log-start")
        unlisted, diverges = [], False
        for mismatch in mismatches(normalize(kafka, self.prefix), normalize(millrace, self.prefix)):
            if rule := next((rule for rule in rules if rule.matches(request, mismatch)), None):
                self.brokers.rule_uses[rule] += 1
                diverges |= rule.diverges
            else:
                unlisted.append(mismatch)
        if unlisted and not diverges:
            self.fail(UnlistedDifference(request, unlisted, kafka, millrace))
        if diverges:
            raise Diverged

    def fail(self, difference: UnlistedDifference) -> None:
        raise difference

    def _for(self, client: Client, request: Request) -> Request:
        return request if client is self.brokers.kafka else dataclasses.replace(request, body=self.identifiers.to_millrace(request.body))

    def _retry(self, client: Client, request: Request, response: Message) -> Message:
        def final_response() -> Message | None:
            return None if is_temporary(response := self.exchange(client, request)) else response

        def is_temporary(response: Message) -> bool:
            return not {COORDINATOR_LOAD_IN_PROGRESS, CONCURRENT_TRANSACTIONS}.isdisjoint(error_codes(response))

        return client.wait(f"{request.api} is always to be retried", final_response) if is_temporary(response) else response

    def _settle(self, requests: list[Request]) -> None:
        for client in self.brokers:
            if any(request.api in METADATA_WRITES and not request.body.get("ValidateOnly") for request in requests):
                client.wait_for_metadata()
            for request in requests:
                if request.api in TRANSACTION_ENDS and request.body.get("TransactionalId"):
                    client.wait_for_markers(request.body["TransactionalId"])
