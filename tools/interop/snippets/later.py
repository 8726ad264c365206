# later.py
from confluent_kafka import Producer

producer = Producer({"bootstrap.servers": "127.0.0.1:9092"})
producer.produce("jobs", b"in three seconds", headers={"millrace-deliver-after": "3000"})
producer.produce("jobs", b"now")
producer.flush()
