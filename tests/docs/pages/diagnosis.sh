# shellcheck shell=bash
# The runbooks' pages source this file too.

# Create a topic whose partitions have these replicas, given as JSON, so that the output does not depend on placement.
topic_on() {
    python - "$@" <<'END'
import json, sys
from confluent_kafka.admin import AdminClient, NewTopic

name, replicas = sys.argv[1], json.loads(sys.argv[2])
admin = AdminClient({"bootstrap.servers": "127.0.0.1:9092"})
admin.create_topics([NewTopic(name, len(replicas), replica_assignment=replicas)])[name].result()
END
    chronik status --wait 2m
}

# Create `orders` with 100 records, which all three nodes have. Node N leads partition N - 1.
orders_on_all_nodes() {
    topic_on orders '[[1, 2, 3], [2, 3, 1], [3, 1, 2]]'
    seq 100 | chronik produce orders -p 0
    for node in 1 2 3; do await node_has_all_records $node; done
}

# Check that the output of `chronik status` contains each of these texts.
status_has() {
    local text
    chronik status >status.log || true
    cat status.log
    for text in "$@"; do grep -qF "$text" status.log || return 1; done
}

# Wait until `chronik status` reports that node N is offline, and that the others have taken over.
await_failover() {
    await status_has "2 of 3 nodes are ready: node $1 is offline. 2 errors" "3 partitions are under" "2 of 3 voters"
}
