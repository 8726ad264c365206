# JKS stores and optional client certificates beside a plaintext listener. The command edits Confluent's scripts.
services:
  kafka:
    image: millrace-kafka:0.2.0
    ports: ["9092:9092"]
    volumes:
      - ./secrets/broker.jks:/etc/kafka/secrets/broker.jks
      - ./secrets/trust.jks:/etc/kafka/secrets/trust.jks
      - ./secrets/store-password:/etc/kafka/secrets/store-password
      - ./secrets/key-password:/etc/kafka/secrets/key-password
    command:
      - bash
      - -c
      - |
        sed -i 's/cub zk-ready/true/' /etc/confluent/docker/ensure &&
        echo 'kafka-storage format --ignore-formatted -t q1Sh-9_ISia_zwGINzRvyQ -c /etc/kafka/kafka.properties' >>/etc/confluent/docker/ensure &&
        /etc/confluent/docker/run
    environment:
      KAFKA_BROKER_ID: 1
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:29093
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_LISTENERS: SSL://kafka:29092,CONTROLLER://kafka:29093,PLAINTEXT_HOST://0.0.0.0:9092
      KAFKA_ADVERTISED_LISTENERS: SSL://kafka:29092,PLAINTEXT_HOST://localhost:9092
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,SSL:SSL,PLAINTEXT_HOST:PLAINTEXT
      KAFKA_INTER_BROKER_LISTENER_NAME: SSL
      KAFKA_SSL_KEYSTORE_FILENAME: broker.jks
      KAFKA_SSL_KEYSTORE_CREDENTIALS: store-password
      KAFKA_SSL_KEY_CREDENTIALS: key-password
      KAFKA_SSL_TRUSTSTORE_FILENAME: trust.jks
      KAFKA_SSL_TRUSTSTORE_CREDENTIALS: store-password
      KAFKA_SSL_CLIENT_AUTH: requested
      # Kafka has no such settings, but files like this one set them.
      KAFKA_SECURITY_PROTOCOL: SSL
      KAFKA_SSL_ENABLED_MECHANISMS: PLAIN,SSL
