# Bitnami's users and certificate directory, started by its scripts as its user.
services:
  kafka:
    image: millrace-kafka:0.2.0
    user: "1001"
    command: /opt/bitnami/scripts/kafka/entrypoint.sh /opt/bitnami/scripts/kafka/run.sh
    volumes:
      - ./secrets/broker.pem:/opt/bitnami/kafka/config/certs/kafka.keystore.pem:ro
      - ./secrets/broker.key:/opt/bitnami/kafka/config/certs/kafka.keystore.key:ro
      - ./secrets/ca.pem:/opt/bitnami/kafka/config/certs/kafka.truststore.pem:ro
    environment:
      KAFKA_CFG_NODE_ID: 0
      KAFKA_CFG_PROCESS_ROLES: controller,broker
      KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: 0@kafka:9093
      KAFKA_CFG_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CFG_LISTENERS: SASL_SSL://:9092,CONTROLLER://:9093
      KAFKA_CFG_ADVERTISED_LISTENERS: SASL_SSL://kafka:9092
      KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,SASL_SSL:SASL_SSL
      KAFKA_CFG_INTER_BROKER_LISTENER_NAME: SASL_SSL
      KAFKA_CFG_SASL_MECHANISM_INTER_BROKER_PROTOCOL: PLAIN
      KAFKA_CLIENT_LISTENER_NAME: SASL_SSL
      KAFKA_CLIENT_USERS: app,audit
      KAFKA_CLIENT_PASSWORDS: app-secret,audit-secret
      KAFKA_TLS_TYPE: PEM
      KAFKA_TLS_CLIENT_AUTH: none
