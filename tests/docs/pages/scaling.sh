# shellcheck shell=bash

# Start a new cluster whose topic `orders` has four partitions and 100 records.
four_partitions_with_records() {
    three_nodes
    chronik topic create orders -p 4 -r 3
    chronik status --wait 2m
    seq 100 | chronik produce orders -p 0
}

# Check that no reassignment is in progress.
has_no_moves() { chronik move list 2>&1 | grep "no reassignments"; }

# Check that the cluster has N nodes, that each has its share of the replicas and leaderships, and that none moves.
is_balanced() {
    curl -fs localhost:9644/cluster | python3 -c '
import json, sys
nodes = json.load(sys.stdin)["nodes"]
assert len(nodes) == int(sys.argv[1]), nodes
for count in ([node[key] for node in nodes] for key in ("replicas", "leads")):
    assert max(count) - min(count) <= 1, nodes' "$1" && has_no_moves && chronik status
}

# Check that node N leads the first partition.
leads_partition_0() { chronik topic describe orders | grep -E "^0 +$1 "; }
