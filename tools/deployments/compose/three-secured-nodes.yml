# Three nodes that serve only clients with a password, over TLS.
x-common: &common
  CLUSTER_ID: q1Sh-9_ISia_zwGINzRvyQ
  KAFKA_PROCESS_ROLES: broker,controller
  KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka-1:9093,2@kafka-2:9093,3@kafka-3:9093
  KAFKA_LISTENERS: INSIDE://:19092,CONTROLLER://:9093,HOST://:9092
  KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,INSIDE:SASL_SSL,HOST:SASL_SSL
  KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
  KAFKA_SASL_ENABLED_MECHANISMS: PLAIN
  KAFKA_SASL_MECHANISM_INTER_BROKER_PROTOCOL: PLAIN
  KAFKA_OPTS: -Djava.security.auth.login.config=/etc/kafka/secrets/jaas.conf
  KAFKA_SSL_KEYSTORE_LOCATION: /etc/kafka/secrets/broker.p12
  KAFKA_SSL_KEYSTORE_PASSWORD: store-secret
  KAFKA_AUTHORIZER_CLASS_NAME: org.apache.kafka.metadata.authorizer.StandardAuthorizer
  KAFKA_SUPER_USERS: User:admin
services:
  kafka-1:
    image: millrace-kafka:0.2.0
    ports: ["29092:9092"]
    volumes: ["./secrets:/etc/kafka/secrets"]
    environment:
      <<: *common
      KAFKA_NODE_ID: 1
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka-1:19092,HOST://localhost:29092
  kafka-2:
    image: millrace-kafka:0.2.0
    ports: ["39092:9092"]
    volumes: ["./secrets:/etc/kafka/secrets"]
    environment:
      <<: *common
      KAFKA_NODE_ID: 2
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka-2:19092,HOST://localhost:39092
  kafka-3:
    image: millrace-kafka:0.2.0
    ports: ["49092:9092"]
    volumes: ["./secrets:/etc/kafka/secrets"]
    environment:
      <<: *common
      KAFKA_NODE_ID: 3
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka-3:19092,HOST://localhost:49092
