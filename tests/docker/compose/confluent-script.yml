# An older recipe for Confluent's image: the command edits the start scripts. The container runs as a given user.
version: "3.8"
services:
  kafka:
    image: confluentinc/cp-kafka:7.3.0
    user: "1000:1000"
    ports: ["127.0.0.1:${PORT}:9092"]
    volumes: ["data:/var/lib/kafka"]
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_LISTENERS: PLAINTEXT://:29092,CONTROLLER://:29093,HOST://:9092
      KAFKA_ADVERTISED_LISTENERS: PLAINTEXT://kafka:29092,HOST://localhost:${PORT}
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,HOST:PLAINTEXT
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:29093
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
    command:
      - bash
      - -c
      - |
        sed -i '/KAFKA_ZOOKEEPER_CONNECT/d' /etc/confluent/docker/configure
        sed -i 's/cub zk-ready/echo ignore zk-ready/' /etc/confluent/docker/ensure
        echo "kafka-storage format --ignore-formatted -t $$(kafka-storage random-uuid) -c /etc/kafka/kafka.properties" >> /etc/confluent/docker/ensure
        exec /etc/confluent/docker/run
    healthcheck:
      test: nc -z localhost 9092 || exit 1
      interval: 1s
  init:
    image: confluentinc/cp-kafka:7.3.0
    depends_on:
      kafka: {condition: service_healthy}
    command: bash -c "kafka-topics --create --if-not-exists --bootstrap-server kafka:29092 --topic orders --partitions 4"
volumes:
  data:
