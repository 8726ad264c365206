# One listener, JVM options and a health check with nc on the service's name.
services:
  kafka:
    image: millrace-kafka:0.2.0
    healthcheck:
      test: nc -z kafka 9092
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
      KAFKA_LISTENERS: PLAINTEXT://kafka:9092,CONTROLLER://kafka:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      KAFKA_AUTO_CREATE_TOPICS_ENABLE: true
      KAFKA_HEAP_OPTS: -Xmx400m -Xms400m
      KAFKA_OPTS: -javaagent:/tmp/agent.jar -Dotel.jmx.target.system=kafka-broker
      # Kubernetes and Docker's links add these for a service named kafka.
      KAFKA_PORT: tcp://172.30.0.254:9092
      KAFKA_SERVICE_HOST: 172.30.0.254
