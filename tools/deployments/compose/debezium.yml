# The variables of Debezium's image.
services:
  kafka:
    image: millrace-kafka:0.2.0
    user: "1001"
    volumes: ["data:/kafka/data"]
    environment:
      CLUSTER_ID: q1Sh-9_ISia_zwGINzRvyQ
      NODE_ID: 7
      NODE_ROLE: combined
      KAFKA_CONTROLLER_QUORUM_VOTERS: 7@kafka:9093
      KAFKA_LISTENERS: PLAINTEXT://kafka:9092,CONTROLLER://kafka:9093
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092
      CREATE_TOPICS: orders:3:1,customers:1:1:compact
volumes: {data: {}}
