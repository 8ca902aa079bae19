# One node with a bind mount that belongs to uid 1001, as written for Bitnami's image.
version: "3.8"
services:
  kafka:
    image: bitnami/kafka:3.7
    ports: ["127.0.0.1:${PORT}:9094"]
    volumes: ["./uid-1001:/bitnami"]
    environment:
      - ALLOW_PLAINTEXT_LISTENER=yes
      - KAFKA_CFG_NODE_ID=0
      - KAFKA_CFG_PROCESS_ROLES=controller,broker
      - KAFKA_CFG_CONTROLLER_QUORUM_VOTERS=0@kafka:9093
      - KAFKA_CFG_LISTENERS=PLAINTEXT://:9092,CONTROLLER://:9093,EXTERNAL://:9094
      - KAFKA_CFG_ADVERTISED_LISTENERS=PLAINTEXT://:9092,EXTERNAL://localhost:${PORT}
      - KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP=CONTROLLER:PLAINTEXT,EXTERNAL:PLAINTEXT,PLAINTEXT:PLAINTEXT
      - KAFKA_CFG_CONTROLLER_LISTENER_NAMES=CONTROLLER
      - KAFKA_CFG_INTER_BROKER_LISTENER_NAME=PLAINTEXT
    healthcheck:
      test: ["CMD", "kafka-topics.sh", "--list", "--bootstrap-server", "localhost:9092"]
      interval: 1s
  init:
    image: bitnami/kafka:3.7
    depends_on:
      kafka: {condition: service_healthy}
    command: ["/opt/bitnami/kafka/bin/kafka-topics.sh", "--create", "--if-not-exists", "--bootstrap-server", "kafka:9092",
              "--topic", "orders", "--partitions", "4"]
