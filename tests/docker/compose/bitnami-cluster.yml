# Three nodes with named volumes, as written for Bitnami's image.
version: "3.8"
x-environment: &environment
  KAFKA_KRAFT_CLUSTER_ID: abcdefghijklmnopqrstuv
  KAFKA_CFG_PROCESS_ROLES: controller,broker
  KAFKA_CFG_CONTROLLER_QUORUM_VOTERS: 0@kafka:9093,1@kafka-1:9093,2@kafka-2:9093
  KAFKA_CFG_LISTENERS: PLAINTEXT://:9092,CONTROLLER://:9093,EXTERNAL://:9094
  KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,EXTERNAL:PLAINTEXT,PLAINTEXT:PLAINTEXT
  KAFKA_CFG_CONTROLLER_LISTENER_NAMES: CONTROLLER
  KAFKA_CFG_INTER_BROKER_LISTENER_NAME: PLAINTEXT
  KAFKA_CFG_MIN_INSYNC_REPLICAS: 2
services:
  kafka:
    image: bitnami/kafka:3.7
    ports: ["127.0.0.1:${PORT}:9094"]
    volumes: ["data-0:/bitnami/kafka"]
    environment:
      <<: *environment
      KAFKA_CFG_NODE_ID: 0
      KAFKA_CFG_ADVERTISED_LISTENERS: PLAINTEXT://kafka:9092,EXTERNAL://localhost:${PORT}
    healthcheck:
      test: ["CMD-SHELL", "bash -c '</dev/tcp/localhost/9092'"]
      interval: 1s
  kafka-1:
    image: bitnami/kafka:3.7
    user: root
    ports: ["127.0.0.1:${PORT_1}:9094"]
    volumes: ["data-1:/bitnami/kafka"]
    environment:
      <<: *environment
      KAFKA_CFG_NODE_ID: 1
      KAFKA_CFG_ADVERTISED_LISTENERS: PLAINTEXT://kafka-1:9092,EXTERNAL://localhost:${PORT_1}
  kafka-2:
    image: bitnami/kafka:3.7
    user: "1234"
    entrypoint: /opt/bitnami/scripts/kafka/entrypoint.sh
    command: /opt/bitnami/scripts/kafka/run.sh
    ports: ["127.0.0.1:${PORT_2}:9094"]
    volumes: ["data-2:/bitnami"]
    environment:
      <<: *environment
      KAFKA_CFG_NODE_ID: 2
      KAFKA_CFG_ADVERTISED_LISTENERS: PLAINTEXT://kafka-2:9092,EXTERNAL://localhost:${PORT_2}
  init:
    image: bitnami/kafka:3.7
    depends_on:
      kafka: {condition: service_healthy}
    entrypoint: ["/bin/bash", "-c"]
    command:
      - |
        until [ "$$(kafka-broker-api-versions.sh --bootstrap-server kafka:9092 | grep -c 'id: ')" = 3 ]; do sleep 0.2; done
        kafka-topics.sh --bootstrap-server kafka:9092 --create --if-not-exists --topic orders --partitions 4 --replication-factor 3
volumes:
  data-0:
  data-1:
  data-2:
