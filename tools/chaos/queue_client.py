"""A librdkafka producer of delayed jobs, and a share consumer that works on them. Each writes a ledger until its standard input ends.

    queue_client.py produce BOOTSTRAP TOPIC LEDGER
    queue_client.py work BOOTSTRAP TOPIC LEDGER GROUP

A job is `NUMBER:VERDICT:DUE`. Times are in milliseconds since 1970. A ledger's lines:

    s JOB                   the broker acknowledged the job
    d JOB RECEIVED COUNT    the job was delivered, with this delivery count
    c JOB CONFIRMED COUNT   the broker confirmed that this delivery was accepted or rejected
"""

import itertools
import random
import sys
import time

from confluent_kafka import AcknowledgeType, KafkaException, Producer, ShareConsumer
from kafka_client import DELIVERED_WITHIN, GIVEN_UP_MS, INTERVAL, Ledger, end_if_refused, login, until_input_ends

DELAYS_MS = (0, 0, 50, 1000, 5000)
VERDICTS = ("accept",) * 8 + ("retry", "reject")


def now_ms():
    return time.time_ns() // 1_000_000


def produce(settings, topic, ledger):
    producer = Producer({**settings, "enable.idempotence": True, "message.timeout.ms": GIVEN_UP_MS, "error_cb": end_if_refused})
    stop, chance = until_input_ends(), random.Random(0)

    def delivered(error, record):
        if error:
            sys.exit(f"{record.value()} failed: {error}")
        ledger.write("s", record.value().decode())

    for number in itertools.takewhile(lambda _: not stop.wait(INTERVAL), itertools.count()):
        delay = chance.choice(DELAYS_MS)
        due = now_ms() + delay
        headers = {"millrace-deliver-at": str(due)} if delay else {}
        producer.produce(topic, f"{number}:{chance.choice(VERDICTS)}:{due}", str(number), headers=headers, on_delivery=delivered)
        producer.poll(0)
    if left := producer.flush(DELIVERED_WITHIN):
        sys.exit(f"{left} jobs were not acknowledged")


def verdict(record):
    if b":retry:" in record.value() and record.delivery_count() == 1:
        return AcknowledgeType.RELEASE
    return AcknowledgeType.REJECT if b":reject:" in record.value() else AcknowledgeType.ACCEPT


def work_once(consumer, ledger):
    records = list(consumer.poll(0.2))
    for record in records:
        ledger.write("d", record.value().decode(), now_ms(), record.delivery_count())
        consumer.acknowledge(record, verdict(record))
    results = consumer.commit_sync(10.0) if records else {}
    confirmed = {partition.partition for partition, error in results.items() if error is None}
    for record in records:
        if record.partition() in confirmed and verdict(record) != AcknowledgeType.RELEASE:
            ledger.write("c", record.value().decode(), now_ms(), record.delivery_count())
    ledger.file.flush()


def work(settings, topic, ledger, group):
    consumer = ShareConsumer({**settings, "group.id": group, "share.acknowledgement.mode": "explicit"})
    consumer.subscribe([topic])
    stop = until_input_ends()
    while not stop.is_set():
        try:
            work_once(consumer, ledger)
        except KafkaException as error:
            # Negative codes are the client's own reports of broken connections.
            if error.args[0].code() > 0 or error.args[0].fatal():
                raise
    consumer.close()


def main():
    role, bootstrap, topic, path, *rest = sys.argv[1:]
    ledger = Ledger(path)
    settings = {**login(), "bootstrap.servers": bootstrap, "log_level": 0, "reconnect.backoff.max.ms": 1000}
    {"produce": produce, "work": work}[role](settings, topic, ledger, *rest)
    ledger.close()


if __name__ == "__main__":
    main()
