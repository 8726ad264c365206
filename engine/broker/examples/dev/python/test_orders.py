"""Orders are kept for a week: a test with a broker of its own, and without waiting for a week.

pip install confluent-kafka==2.16.1
python3 -m unittest test_orders.py
"""

import json
import os
import subprocess
import unittest
import urllib.request

from confluent_kafka import Consumer, Producer, TopicPartition

WEEK_MS = 7 * 24 * 3600 * 1000


class Broker:
    """A broker that lives as long as this object, and at most as long as this process."""

    def __init__(self, *arguments: str) -> None:
        command = [os.environ.get("MILLRACE", "millrace"), "dev", *arguments]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.process.stdout
        said = json.loads(self.process.stdout.readline())
        if "error" in said:
            raise RuntimeError(said["error"])
        self.kafka: str = said["kafka"]
        self.http: str = said["http"]

    def pass_time(self, millis: int) -> None:
        """Turns the broker's clock. What was due has happened when this returns."""
        body = json.dumps({"advance_ms": millis}).encode()
        urllib.request.urlopen(f"http://{self.http}/dev/clock", body).close()

    def stop(self) -> None:
        self.process.communicate()  # closes its standard input, and waits


class Orders(unittest.TestCase):
    def setUp(self) -> None:
        self.broker = Broker("--topic", "orders")
        self.addCleanup(self.broker.stop)

    def test_they_are_kept_for_a_week(self) -> None:
        producer = Producer({"bootstrap.servers": self.broker.kafka})
        for number in range(3):
            producer.produce("orders", f"order {number}")
        self.assertEqual(producer.flush(30), 0)

        settings = {"bootstrap.servers": self.broker.kafka, "group.id": "shop", "auto.offset.reset": "earliest"}
        consumer = Consumer(settings)
        self.addCleanup(consumer.close)
        consumer.subscribe(["orders"])
        read = [message.value() for message in consumer.consume(3, timeout=30)]
        self.assertEqual(read, [b"order 0", b"order 1", b"order 2"])

        self.broker.pass_time(WEEK_MS + 1)
        first_and_next = consumer.get_watermark_offsets(TopicPartition("orders", 0), timeout=30)
        self.assertEqual(first_and_next, (3, 3), "no order is left")


if __name__ == "__main__":
    unittest.main()
