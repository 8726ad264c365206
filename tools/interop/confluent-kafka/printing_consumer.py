"""Prints the topic, partition, offset and value of each record until SIGTERM, for ../live. The arguments are JSON settings and the topics."""

import json
import signal
import sys
import threading

from confluent_kafka import Consumer

stopping = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: stopping.set())
consumer = Consumer(json.loads(sys.argv[1]))
consumer.subscribe(sys.argv[2:])
while not stopping.is_set():
    if (message := consumer.poll(0.2)) is None:
        continue
    if message.error():
        print(message.error(), file=sys.stderr)
    else:
        print(message.topic(), message.partition(), message.offset(), message.value().decode(), flush=True)
consumer.close()
