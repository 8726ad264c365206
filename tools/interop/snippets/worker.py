# worker.py
from confluent_kafka import AcknowledgeType, ShareConsumer

consumer = ShareConsumer({"bootstrap.servers": "127.0.0.1:9092", "group.id": "workers", "share.acknowledgement.mode": "explicit"})
consumer.subscribe(["jobs"])
finished = 0
while finished < 3:
    for job in consumer.poll(1.0):
        if job.value() == b"flaky" and job.delivery_count() == 1:
            consumer.acknowledge(job, AcknowledgeType.RELEASE)
            continue
        print(job.value(), "delivery", job.delivery_count())
        consumer.acknowledge(job, AcknowledgeType.REJECT if job.value() == b"broken" else AcknowledgeType.ACCEPT)
        finished += 1
    consumer.commit_sync()
consumer.close()
