# shellcheck shell=bash

# Start nodes 2 and 3 as the page says, and check that the cluster serves with two nodes and is complete with three.
other_two_nodes() {
    export CHRONIK_CLUSTER_ENABLED=true CHRONIK_CLUSTER_PEERS=localhost:9092:9192,localhost:9093:9193,localhost:9094:9194
    background "CHRONIK_NODE_ID=2 CHRONIK_KAFKA_PORT=9093 exec chronik-server"
    await chronik topic create early --if-not-exists
    background "CHRONIK_NODE_ID=3 CHRONIK_KAFKA_PORT=9094 exec chronik-server"
    await chronik topic create orders -p 9 -r 3 --if-not-exists
    await chronik status --without 3
}
