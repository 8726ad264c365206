"""Producers of librdkafka that carry out commands from standard input, and answer each with a line when it is complete.

scripted_client.py BOOTSTRAP TOPIC

send PARTITION KEY BYTES   a record of a producer at its defaults, so without idempotence; `null` bytes make a tombstone
begin KEY                  opens a transaction with one record in partition 0
abort, commit              ends it
"""

import sys

import confluent_kafka
from kafka_client import login

WITHIN = 60


def main() -> None:
    bootstrap, topic = sys.argv[1:]
    settings = {**login(), "bootstrap.servers": bootstrap, "linger.ms": 0, "reconnect.backoff.max.ms": 300, "log_level": 0}
    plain, transactional, errors = confluent_kafka.Producer(settings), None, []

    def send(producer: confluent_kafka.Producer, partition: int, key: str, value: bytes | None) -> None:
        producer.produce(topic, value, key, partition, on_delivery=lambda error, _: error and errors.append(error))
        if producer.flush(WITHIN) or errors:
            sys.exit(f"{key} is not delivered: {errors}")

    for line in sys.stdin:
        match line.split():
            case ["send", partition, key, size]:
                send(plain, int(partition), key, None if size == "null" else b"x" * int(size))
            case ["begin", key]:
                if transactional is None:
                    transactional = confluent_kafka.Producer({**settings, "transactional.id": topic})
                    transactional.init_transactions(WITHIN)
                transactional.begin_transaction()
                send(transactional, 0, key, b"x")
            case ["abort"]:
                transactional.abort_transaction(WITHIN)
            case ["commit"]:
                transactional.commit_transaction(WITHIN)
            case _:
                sys.exit(f"no such command: {line}")
        print("done", flush=True)


if __name__ == "__main__":
    main()
