"""A producer of librdkafka at its defaults that sends numbered records to the partitions in turn, and reports when each is acknowledged.

    timed_client.py BOOTSTRAP TOPIC PARTITIONS NAME VALUE_BYTES

The producer named `idempotent` enables idempotence. Keys are NAME-NUMBER. It stops sending when its standard input ends. Output lines are
`sent`, `acknowledged` or `failed`, the number, and a time of the machine's monotonic clock.
"""

import functools
import sys
import time

import confluent_kafka
from kafka_client import until_input_ends

INTERVAL = 0.02
FLUSHED_WITHIN = 20


def main() -> None:
    bootstrap, topic, partitions, name, size = sys.argv[1:]
    producer = confluent_kafka.Producer({"bootstrap.servers": bootstrap, "enable.idempotence": name == "idempotent", "log_level": 0})
    stop, number, value = until_input_ends(), 0, b"x" * int(size)

    def report(number: int, error: object, _: object) -> None:
        print("failed" if error else "acknowledged", number, time.monotonic(), flush=True)

    while not stop.is_set():
        print("sent", number, time.monotonic(), flush=True)
        producer.produce(topic, value, f"{name}-{number}", number % int(partitions), on_delivery=functools.partial(report, number))
        number, due = number + 1, time.monotonic() + INTERVAL
        while (left := due - time.monotonic()) > 0:
            producer.poll(max(left, 0.001))
    producer.flush(FLUSHED_WITHIN)


if __name__ == "__main__":
    main()
