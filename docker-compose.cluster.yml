# A three-node cluster, for docker-compose 1.29 or docker compose:
#
#   docker-compose -f docker-compose.cluster.yml up -d
#
# Clients on the host connect to localhost:9092, 9093 and 9094. The published ports lead to the EXTERNAL listener, which
# advertises these addresses. For clients on other machines, set CHRONIK_HOST to this machine's name. Containers on the
# chronik network connect to chronik-node-1:9092, chronik-node-2:9092 and chronik-node-3:9092.
#
# Health checks and metrics are at http://localhost:9644, 9645 and 9646. CHRONIK_CONSOLE=read enables the console on the
# same ports; it requires authentication if a cluster secret is set. KAFKA_PORT_1 to KAFKA_PORT_4 and HTTP_PORT_1 to
# HTTP_PORT_4 change the published ports.
#
# To add a fourth node, which receives its share of the partitions, and then decommission it:
#
#   docker-compose -f docker-compose.cluster.yml up -d chronik-node-4
#   docker exec chronik-node-1 chronik node list
#   docker exec chronik-node-1 chronik node remove 4 --yes
#   docker-compose -f docker-compose.cluster.yml rm -s -f chronik-node-4
#   docker volume rm "$(docker volume ls -q -f name=chronik-data-4)"
version: "3.8"

x-image: &image
  image: ${CHRONIK_IMAGE:-chronik}
  pull_policy: never

x-node: &node
  <<: *image
  depends_on:
    chronik-image: {condition: service_completed_successfully}
  restart: unless-stopped
  stop_grace_period: 30s
  networks: [chronik]

x-environment: &environment
  CHRONIK_CLUSTER_ENABLED: "true"
  CHRONIK_CLUSTER_PEERS: chronik-node-1:9092:9093,chronik-node-2:9092:9093,chronik-node-3:9092:9093
  CHRONIK_KAFKA_PORT: "9092"
  CHRONIK_CONSOLE: ${CHRONIK_CONSOLE:-}
  # Enables authentication (docs/security.md): echo "CHRONIK_CLUSTER_SECRET=$(openssl rand -base64 32)" >> .env
  CHRONIK_CLUSTER_SECRET: ${CHRONIK_CLUSTER_SECRET:-}

services:
  # Builds the image, and exits at once. If each node had a `build`, Compose without buildx would compile for each node.
  # With `scale: 0` there would be no container, but `up` in docker-compose 1.29 would recreate every stopped node.
  chronik-image:
    <<: *image
    build:
      context: .
      args:
        BASE: ${CHRONIK_BASE:-debian:bookworm-slim}
        BUILD_BASE: ${CHRONIK_BUILD_BASE:-rust:1.100-slim-bookworm}
        BINARY: ${CHRONIK_IMAGE_BINARY:-}
    entrypoint: ["true"]
    network_mode: none
    # Prevents an anonymous volume.
    tmpfs: [/var/lib/chronik]

  chronik-node-1:
    <<: *node
    container_name: chronik-node-1
    hostname: chronik-node-1
    environment:
      <<: *environment
      CHRONIK_NODE_ID: "1"
      CHRONIK_EXTERNAL_LISTENERS: EXTERNAL:19092=${CHRONIK_HOST:-localhost}:${KAFKA_PORT_1:-9092}
    ports: ["${KAFKA_PORT_1:-9092}:19092", "${HTTP_PORT_1:-9644}:9644"]
    volumes: ["chronik-data-1:/var/lib/chronik"]

  chronik-node-2:
    <<: *node
    container_name: chronik-node-2
    hostname: chronik-node-2
    environment:
      <<: *environment
      CHRONIK_NODE_ID: "2"
      CHRONIK_EXTERNAL_LISTENERS: EXTERNAL:19092=${CHRONIK_HOST:-localhost}:${KAFKA_PORT_2:-9093}
    ports: ["${KAFKA_PORT_2:-9093}:19092", "${HTTP_PORT_2:-9645}:9644"]
    volumes: ["chronik-data-2:/var/lib/chronik"]

  chronik-node-3:
    <<: *node
    container_name: chronik-node-3
    hostname: chronik-node-3
    environment:
      <<: *environment
      CHRONIK_NODE_ID: "3"
      CHRONIK_EXTERNAL_LISTENERS: EXTERNAL:19092=${CHRONIK_HOST:-localhost}:${KAFKA_PORT_3:-9094}
    ports: ["${KAFKA_PORT_3:-9094}:19092", "${HTTP_PORT_3:-9646}:9644"]
    volumes: ["chronik-data-3:/var/lib/chronik"]

  # Only this node sets CHRONIK_CLUSTER_JOIN. Changing the shared environment would recreate the other containers.
  chronik-node-4:
    <<: *node
    profiles: [grow]
    container_name: chronik-node-4
    hostname: chronik-node-4
    environment:
      <<: *environment
      CHRONIK_NODE_ID: "4"
      CHRONIK_CLUSTER_JOIN: chronik-node-1:9093,chronik-node-2:9093,chronik-node-3:9093
      CHRONIK_EXTERNAL_LISTENERS: EXTERNAL:19092=${CHRONIK_HOST:-localhost}:${KAFKA_PORT_4:-9095}
    ports: ["${KAFKA_PORT_4:-9095}:19092", "${HTTP_PORT_4:-9647}:9644"]
    volumes: ["chronik-data-4:/var/lib/chronik"]

networks:
  chronik:
    name: chronik

volumes:
  chronik-data-1:
  chronik-data-2:
  chronik-data-3:
  chronik-data-4:
