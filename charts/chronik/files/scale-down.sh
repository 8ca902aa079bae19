# shellcheck shell=bash
# Drains and removes the nodes with an id of at least REPLICAS, before Helm deletes their pods. The hook runs this after
# client-properties.sh. The mounted ConfigMap still belongs to the release that is being replaced.
set -euo pipefail
trap 'exit 143' TERM

# It is missing during a first synchronization by Argo CD, which runs this hook then too.
current=$(cat /etc/chronik/chart/replicas 2>/dev/null || echo 0)
if ((current <= REPLICAS)); then
    echo "No node has to be removed."
    exit
fi
write_client_properties

# Prints the ids of the members that have to leave.
surplus_nodes() {
    local members id
    members=$(chronik node list --format json) || return
    for id in $(grep -oE '"node": ?[0-9]+' <<<"$members" | tr -dc '0-9\n' | sort -n); do
        if ((id >= REPLICAS)); then echo "$id"; fi
    done
}

# The dry runs check the disk space. The cluster then accepts or refuses all removals together, and moves no replica to
# a node that leaves next.
start_removals() {
    local id
    for id in $nodes; do chronik node remove "$id" --dry-run >/dev/null || return; done
    chronik config set "cluster.nodes.leaving=${nodes//$'\n'/,}" --yes
}

nodes=$(surplus_nodes)
until [ -z "$nodes" ] || start_removals; do
    # After an earlier attempt that timed out, a node may have left in the meantime.
    attempted=$nodes
    nodes=$(surplus_nodes)
    if [ "$nodes" = "$attempted" ]; then
        echo "error: cannot scale down to $REPLICAS nodes; nothing was changed. Resolve the cause above and try again" >&2
        exit 1
    fi
done

# The cluster does not respond for a moment if its controller is among the nodes that leave.
while ! nodes=$(surplus_nodes) || [ -n "$nodes" ]; do
    if [ "$nodes" != "${reported:-}" ]; then echo "Waiting for these nodes to be drained: ${nodes//$'\n'/ }"; fi
    reported=$nodes
    sleep 1
done
echo "The cluster has no node with an id of $REPLICAS or more."
