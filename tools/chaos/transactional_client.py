"""A transactional producer of librdkafka, as a process that writes down what it was told.

    transactional_client.py BOOTSTRAP NAME LEDGER TOPIC TOPIC...

Each transaction writes the same lines to every topic; one in three is aborted. It begins anew under its transactional id when it is
told that it cannot go on, and stops when its standard input ends. A ledger's lines:

    c NUMBER   the transaction is committed
    x NUMBER   it was aborted
    u NUMBER   nobody knows: it is whole or not there

Not a part of the checks: it judges nothing, and shares no code with them.
"""

import random
import sys

import confluent_kafka
from kafka_client import Ledger, end_if_refused, login, until_input_ends

RECORDS = 5
PATIENCE = 60.0
# Shorter than what brokers allow, so that what a producer leaves open is soon aborted.
OPEN_AT_MOST_MS = 20_000


def begin(bootstrap, name):
    while True:
        producer = confluent_kafka.Producer(
            {
                **login(),
                "error_cb": end_if_refused,
                "bootstrap.servers": bootstrap,
                "client.id": name,
                "transactional.id": name,
                "linger.ms": 5,
                "log_level": 0,
                "transaction.timeout.ms": OPEN_AT_MOST_MS,
                "message.timeout.ms": OPEN_AT_MOST_MS,
            }
        )
        try:
            producer.init_transactions(PATIENCE)
            return producer
        except confluent_kafka.KafkaException as error:
            if not error.args[0].retriable():
                sys.exit(f"{name} cannot begin: {error}")


def run(producer, topics, name, number, aborts):
    """Carries one transaction out. Returns what has become of it."""
    producer.begin_transaction()
    for at in range(RECORDS):
        for topic in topics:
            producer.produce(topic, f"{name}-{number}-{at}".encode(), partition=at % 2)
    if aborts:
        producer.flush(PATIENCE)
        producer.abort_transaction(PATIENCE)
        return "x"
    while True:
        try:
            producer.commit_transaction(PATIENCE)
            return "c"
        except confluent_kafka.KafkaException as error:
            if not error.args[0].retriable():
                raise


def main():
    bootstrap, name, path, *topics = sys.argv[1:]
    ledger, stop, chance = Ledger(path), until_input_ends(), random.Random(name)
    producer, number = begin(bootstrap, name), 0
    while not stop.wait(0.02):
        number += 1
        try:
            ledger.write(run(producer, topics, name, number, chance.random() < 1 / 3), number)
        except confluent_kafka.KafkaException as error:
            what = error.args[0]
            end_if_refused(what)
            if what.txn_requires_abort():
                try:
                    producer.abort_transaction(PATIENCE)
                    ledger.write("x", number)
                    continue
                except confluent_kafka.KafkaException:
                    pass
            ledger.write("u", number)
            # Beginning under the id ends what is open, one way or the other.
            producer = begin(bootstrap, name)
    ledger.close()


if __name__ == "__main__":
    main()
