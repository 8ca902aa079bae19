# shellcheck shell=bash
# shellcheck source=tests/docs/pages/diagnosis.sh
source "$ROOT/tests/docs/pages/diagnosis.sh"

# Lose the only in-sync replica of `orders`, which has three records more than the other replica.
lose_last_replica() {
    three_nodes
    topic_on orders '[[3, 2]]'
    seq 100 | chronik produce orders
    await node_has_all_records 2
    scripts/cluster stop 2
    seq 101 103 | chronik produce orders
    scripts/cluster kill 3
    scripts/cluster start 2
    await status_has "2 of 3 nodes are ready: node 3 is offline. 2 errors" "orders-0 is offline" "2 of 3 voters"
}

# Check that the topic has the records that were set aside too, and that the cluster is healthy.
has_recovered_records() {
    chronik consume orders --from start | diff - <(seq 103)
    chronik status --wait 2m
}

# Start a new cluster, and destroy two of its nodes.
lose_quorum() {
    three_nodes
    orders_on_all_nodes
    lose_disks 2 3
    await status_has "The metadata quorum is lost: start or reconnect nodes 2, 3." "the metadata quorum has no leader"
}

# Print the value for CHRONIK_QUORUM_RECOVER.
printed_value() { chronik-server quorum --node-id 1 --data-dir .cache/cluster/node-1 | grep -oP 'RECOVER=\K[^,\s]+'; }
