apiVersion: v2
name: millrace
description: A cluster of Millrace, the streaming broker for Kafka's clients
type: application
# `tools/packaging/build chart` sets both to the version of the broker.
version: 0.2.0
appVersion: 0.2.0
