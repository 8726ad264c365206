"""Sends generated requests to Millrace and to Apache Kafka, and compares the responses. `tools/interop/compare` runs it."""
