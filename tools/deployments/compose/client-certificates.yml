# TLS with client certificates on every listener. The stores are PKCS12, despite their names.
services:
  broker:
    image: millrace-kafka:0.2.0
    ports: ["9093:9093"]
    volumes: ["./secrets:/etc/kafka/secrets"]
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@broker:29093
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_LISTENERS: SSL://:9093,CONTROLLER://:29093,SSL-INSIDE://:19093
      KAFKA_ADVERTISED_LISTENERS: SSL://localhost:9093,SSL-INSIDE://broker:19093
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: SSL:SSL,CONTROLLER:PLAINTEXT,SSL-INSIDE:SSL
      KAFKA_INTER_BROKER_LISTENER_NAME: SSL-INSIDE
      KAFKA_SSL_KEYSTORE_FILENAME: pkcs12.keystore.jks
      KAFKA_SSL_KEYSTORE_CREDENTIALS: store-password
      KAFKA_SSL_KEY_CREDENTIALS: store-password
      KAFKA_SSL_TRUSTSTORE_FILENAME: pkcs12.truststore.jks
      KAFKA_SSL_TRUSTSTORE_CREDENTIALS: store-password
      KAFKA_SSL_CLIENT_AUTH: required
      KAFKA_SSL_ENDPOINT_IDENTIFICATION_ALGORITHM: ""
