"""What runs beside the native clients: a Kafka client of librdkafka, as a process that writes down what it was told.

    kafka_client.py produce BOOTSTRAP TOPIC NAME LEDGER
    kafka_client.py consume BOOTSTRAP TOPIC GROUP LEDGER PROTOCOL

It stops when its standard input ends, or when it is refused something. Where it has to log in, the variable KAFKA_SETTINGS has the settings
for that, as JSON. A ledger's lines, in the order of what happened:

    a SEQUENCE PARTITION OFFSET   a record was acknowledged there, or at an offset `None` that the client does not know
    f SEQUENCE REASON             a record was refused, or nobody knows
    e EPOCH                       the producer numbers its records in this epoch now
    n COUNT                       so many records were sent; the last line of a producer
    + PARTITION...                these partitions were assigned
    - PARTITION...                these were taken away
    r PARTITION OFFSET VALUE      a record was read
    c PARTITION OFFSET            a commit was acknowledged
    q                             the group's offsets are asked for
    o PARTITION OFFSET            that is what the group has committed
    l PARTITION OFFSET            the same, when nothing is committed any more and no fault is on

Not a part of the checks: it judges nothing, and shares no code with them.
"""

import json
import os
import sys
import threading

import confluent_kafka

INTERVAL = 0.02
COMMIT_EACH = 1.0
ASK_EACH = 0.5
# A member that has unsubscribed and is told of nothing for so long will not be told of anything more.
QUIET = 0.3
DELIVERED_WITHIN = 150.0
# Longer than any fault: a record that is given up may be stored or not, and then the ledger says nothing.
GIVEN_UP_MS = 600_000


# What a client is told that may not do something. Logins that are refused are in the brokers' logs.
REFUSALS = (
    confluent_kafka.KafkaError.TOPIC_AUTHORIZATION_FAILED,
    confluent_kafka.KafkaError.GROUP_AUTHORIZATION_FAILED,
    confluent_kafka.KafkaError.CLUSTER_AUTHORIZATION_FAILED,
    confluent_kafka.KafkaError.TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
)


def login():
    return json.loads(os.environ.get("KAFKA_SETTINGS", "{}"))


def end_if_refused(error):
    if error.code() in REFUSALS:
        print(f"refused: {error}", file=sys.stderr, flush=True)
        os._exit(1)


class Ledger:
    """A file of lines, written by several threads."""

    def __init__(self, path):
        self.file, self.lock = open(path, "w", encoding="utf-8"), threading.Lock()  # noqa: SIM115 - open as long as it is written

    def write(self, *words):
        with self.lock:
            self.file.write(" ".join(map(str, words)) + "\n")

    def close(self):
        with self.lock:
            self.file.close()


def until_input_ends():
    stop = threading.Event()

    def watch():
        sys.stdin.read()
        stop.set()

    threading.Thread(target=watch, daemon=True).start()
    return stop


def produce(bootstrap, topic, name, path):
    ledger, stop, count, fatal = Ledger(path), until_input_ends(), 0, []
    epochs = []

    def told_of_itself(statistics):
        epoch = json.loads(statistics)["eos"]["producer_epoch"]
        if epoch >= 0 and epoch not in epochs:
            epochs.append(epoch)
            ledger.write("e", epoch)

    def wrong(error):
        end_if_refused(error)
        if error.fatal():
            fatal.append(error)

    producer = confluent_kafka.Producer(
        {
            **login(),
            "bootstrap.servers": bootstrap,
            "client.id": name,
            "enable.idempotence": True,
            "acks": "all",
            "linger.ms": 5,
            "statistics.interval.ms": 1000,
            "stats_cb": told_of_itself,
            "message.timeout.ms": GIVEN_UP_MS,
            "log_level": 0,
            "error_cb": wrong,
        }
    )

    def told(sequence):
        def report(error, message):
            if error is None:
                ledger.write("a", sequence, message.partition(), message.offset())
            else:
                ledger.write("f", sequence, error)

        return report

    while not stop.wait(INTERVAL) and not fatal:
        for _ in range(4):
            try:
                producer.produce(topic, f"{name}-{count}".encode(), on_delivery=told(count))
            except BufferError:
                break
            count += 1
        producer.poll(0)
    left = producer.flush(DELIVERED_WITHIN)
    ledger.write("n", count)
    ledger.close()
    if fatal or left:
        sys.exit(f"{fatal[0] if fatal else ''} {left} records are not delivered after {DELIVERED_WITHIN:.0f} s")


class Offsets:
    """Asks for what the group has committed, as somebody who is no member."""

    def __init__(self, settings, topic, ledger):
        self.asker = confluent_kafka.Consumer({name: value for name, value in settings.items() if name != "group.protocol"})
        self.topic, self.ledger, self.partitions = topic, ledger, []

    def ask(self, kind):
        try:
            self.partitions = self.partitions or sorted(self.asker.list_topics(self.topic, 5.0).topics[self.topic].partitions)
            self.ledger.write("q")
            for found in self.asker.committed([confluent_kafka.TopicPartition(self.topic, each) for each in self.partitions], 5.0):
                if found.error is None and found.offset >= 0:
                    self.ledger.write(kind, found.partition, found.offset)
        except confluent_kafka.KafkaException as error:
            # The next question is answered.
            end_if_refused(error.args[0])

    def watch(self, stop):
        while not stop.wait(ASK_EACH):
            self.ask("o")


def consume(bootstrap, topic, group, path, protocol):
    ledger, stop = Ledger(path), until_input_ends()
    settings = {
        **login(),
        "error_cb": end_if_refused,
        "bootstrap.servers": bootstrap,
        "group.id": group,
        "group.protocol": protocol,
        "enable.auto.commit": False,
        "auto.offset.reset": "earliest",
        "topic.metadata.refresh.interval.ms": 5000,
        "log_level": 0,
        # Where every broker was gone for a moment it would drop them all, and can lock itself out for ever while it asks
        # one for the end of an epoch (librdkafka's issue 5476).
        "metadata.recovery.strategy": "none",
    }
    member, read, due, rebalances = confluent_kafka.Consumer(settings), {}, 0, 0

    def commit():
        offsets = [confluent_kafka.TopicPartition(topic, partition, offset) for partition, offset in read.items()]
        if not offsets:
            return
        try:
            for done in member.commit(offsets=offsets, asynchronous=False):
                if done.error is None:
                    ledger.write("c", done.partition, done.offset)
        except confluent_kafka.KafkaException as error:
            # Not the member any more, or nobody answers: the next commit has it all.
            end_if_refused(error.args[0])

    def assigned(_, partitions):
        nonlocal rebalances
        rebalances += 1
        ledger.write("+", *(each.partition for each in partitions))

    def revoked(_, partitions):
        commit()
        lost(_, partitions)

    def lost(_, partitions):
        nonlocal rebalances
        rebalances += 1
        for each in partitions:
            read.pop(each.partition, None)
        ledger.write("-", *(each.partition for each in partitions))

    def poll(seconds):
        for message in member.consume(500, seconds):
            if message.error() is None:
                ledger.write("r", message.partition(), message.offset(), message.value().decode())
                read[message.partition()] = message.offset() + 1
            else:
                end_if_refused(message.error())
                print(f"poll: {message.error()}", file=sys.stderr, flush=True)
                # librdkafka does not ask again, and would never read these partitions (its issue 5586).
                if "Failed to fetch committed offset" in message.error().str() and not stop.is_set():
                    member.unsubscribe()
                    member.subscribe([topic], on_assign=assigned, on_revoke=revoked, on_lost=lost)

    member.subscribe([topic], on_assign=assigned, on_revoke=revoked, on_lost=lost)
    offsets = Offsets(settings, topic, ledger)
    asker = threading.Thread(target=offsets.watch, args=(stop,))
    asker.start()
    while not stop.is_set():
        poll(0.1)
        due += 1
        if due * 0.1 >= COMMIT_EACH:
            due = 0
            commit()
            ledger.file.flush()
    commit()
    # Closing waits for ever where an assignment is on its way to its callback (librdkafka's issues 4041 and 4884): let there be none.
    member.unsubscribe()
    told = None
    while rebalances != told or member.assignment():
        told = rebalances
        poll(QUIET)
    member.close()
    asker.join()
    offsets.ask("l")
    offsets.asker.close()
    ledger.close()


if __name__ == "__main__":
    {"produce": produce, "consume": consume}[sys.argv[1]](*sys.argv[2:])
