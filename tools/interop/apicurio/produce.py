"""Registers schemas and produces records with Confluent's serializers. Prints the expected JSON values by topic."""

import base64
import decimal
import json
import random
import sys
from collections.abc import Callable, Iterable

from confluent_kafka import Producer
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient, topic_subject_name_strategy
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf.duration_pb2 import Duration

COUNT = 2000
CONFIG = {"subject.name.strategy": topic_subject_name_strategy}
ADDRESS = {"type": "record", "name": "shop.Address", "fields": [{"name": "city", "type": "string"}]}
FIELDS = {
    "id": "int",
    "large": "long",
    "ratio": "double",
    "price": {"type": "bytes", "logicalType": "decimal", "precision": 12, "scale": 2},
    "digest": {"type": "fixed", "name": "Digest", "size": 4},
    "flags": {"type": "map", "values": {"type": "array", "items": "boolean"}},
    "address": ["null", "shop.Address"],
}
ORDER = {"type": "record", "name": "shop.Order", "fields": [{"name": name, "type": kind} for name, kind in FIELDS.items()]}
# The second message has the wire format of Duration, so Google's encoder can write it without generated code.
PROTO = """syntax = "proto3"; package shop; import "google/protobuf/timestamp.proto";
message Other { map<string, google.protobuf.Timestamp> times = 1; }
message Stock { int64 id = 1; Level stock_level = 2; enum Level { LOW = 0; HIGH = 1; } }"""

producer = Producer({"bootstrap.servers": sys.argv[1], "compression.type": "zstd", "batch.num.messages": 70})
registry = SchemaRegistryClient({"url": sys.argv[2]})
rng = random.Random(40)


def order(index: int) -> dict:
    return {
        "id": index,
        "large": rng.randrange(-(2**63), 2**63),
        "ratio": rng.random(),
        "price": decimal.Decimal(rng.randrange(-(10**9), 10**9)).scaleb(-2),
        "digest": rng.randbytes(4),
        "flags": {f'"{key}': [True, False][:key] for key in range(index % 4)},
        "address": rng.choice([None, {"city": "Z\u00fcrich\n"}]),
    }


def produce(topic: str, values: Iterable[dict], serialize: Callable) -> tuple[str, list[dict]]:
    values = list(values)
    for value in values:
        producer.produce(topic, serialize(value, SerializationContext(topic, MessageField.VALUE)))
    assert producer.flush(60) == 0
    return topic, values


def protobuf(value: dict, _: SerializationContext) -> bytes:
    # Apicurio 2 accepts only text, whereas Confluent's Python serializer registers a binary descriptor.
    schema = registry.register_schema("protobuf-value", Schema(PROTO, "PROTOBUF"))
    message = Duration(seconds=value["id"], nanos=int(value["stock_level"] == "HIGH"))
    return b"\0" + schema.to_bytes(4, "big") + b"\2\2" + message.SerializeToString()


registry.register_schema("address", Schema(json.dumps(ADDRESS), "AVRO"))
avro = Schema(json.dumps(ORDER), "AVRO", [SchemaReference("shop.Address", "address", 1)])
json_schema = json.dumps({"$schema": "http://json-schema.org/draft-07/schema#", "title": "Event", "type": "object"})
expected = [
    produce("avro", map(order, range(COUNT)), AvroSerializer(registry, avro, conf=CONFIG)),
    produce("protobuf", ({"id": index, "stock_level": rng.choice(["LOW", "HIGH"])} for index in range(COUNT)), protobuf),
    produce("json", ({"id": index} for index in range(COUNT)), JSONSerializer(json_schema, registry, conf=CONFIG)),
]
print(json.dumps(dict(expected), default=lambda value: base64.b64encode(value).decode() if isinstance(value, bytes) else float(value)))
