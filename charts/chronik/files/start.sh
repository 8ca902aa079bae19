#!/usr/bin/env bash
# Starts a node. Only node 0 can bootstrap a cluster, as its only member; all other nodes join it.
set -euo pipefail
# shellcheck source=charts/chronik/files/common.sh
source /etc/chronik/chart/common.sh
# shellcheck source=charts/chronik/files/client-properties.sh
source /etc/chronik/chart/client-properties.sh
# PID 1 ignores signals that it does not handle.
trap 'exit 143' TERM

# Nodes join through the first three, which every cluster keeps when it scales down.
SEEDS=(0 1 2)
REMOVED_MARKER=$CHRONIK_DATA_DIR.removed

# Succeeds if no cluster exists, and fails if one does. Node 0 may have lost its volume, so an offline seed could be a
# member of a cluster: this waits until each seed responds.
is_new_cluster() {
    local id body silent reported=
    while :; do
        silent=
        for ((id = 1; id < $(replicas); id++)); do
            body=$(readiness_of "$(host_of $id)")
            if [[ $body == *'"cluster_id":"'* ]]; then return 1; fi
            if [[ $body == *'"cluster_id":null'* && $body == *'"commit_index":0,'* ]]; then continue; fi
            if ((id < ${#SEEDS[@]})); then silent+=" $CLUSTER_NAME-$id"; fi
        done
        if [ -z "$silent" ]; then return 0; fi
        if [ "$silent" != "$reported" ]; then
            log "the data directory is empty; waiting until these pods report whether a cluster exists:$silent"
            reported=$silent
        fi
        sleep 0.5
    done
}

# A volume that is left over from scaling down belongs to a removed node, which the cluster does not admit again. If the
# node reports that before it is first ready, this restarts the container with an empty data directory.
reset_if_removed() {
    local body
    while kill -0 $$ 2>/dev/null; do
        body=$(readiness_of localhost)
        if is_ready "$body"; then return; fi
        if [[ $body == *'"reason":"removed"'* ]]; then
            log "this volume belongs to a removed node; restarting to join as a new node"
            touch "$REMOVED_MARKER"
            kill -TERM $$
            return
        fi
        sleep 0.5
    done
}

if [ -e "$REMOVED_MARKER" ]; then
    log "deleting the data of the removed node"
    rm -rf "$CHRONIK_DATA_DIR"
    sync --file-system "$REMOVED_MARKER"
    rm "$REMOVED_MARKER"
    # A marker that came back after a power loss would delete the new node's data.
    sync "$(dirname "$REMOVED_MARKER")"
fi

write_client_properties

export CHRONIK_NODE_ID=$NODE_ID CHRONIK_CLUSTER_ENABLED=true
CHRONIK_CLUSTER_PEERS=$NODE_ID@$(host_of "$NODE_ID"):9092:9093
export CHRONIK_CLUSTER_PEERS

if [ "$NODE_ID" = 0 ] && [ ! -e "$CHRONIK_DATA_DIR/raft/members" ] && is_new_cluster; then
    log "no other pod belongs to a cluster; bootstrapping one"
else
    contacts=
    for id in "${SEEDS[@]}"; do
        if [ "$id" != "$NODE_ID" ]; then contacts+=,$(host_of "$id"):9093; fi
    done
    export CHRONIK_CLUSTER_JOIN=${contacts#,}
fi

if [ -e /tmp/rack ]; then
    CHRONIK_RACK=$(</tmp/rack)
    export CHRONIK_RACK
fi

if [ -n "${EXTERNAL_HOST:-}" ]; then
    host=${EXTERNAL_HOST//'{id}'/$NODE_ID}
    if [[ $host == *:* ]]; then host=[$host]; fi
    export CHRONIK_EXTERNAL_LISTENERS=EXTERNAL:9094=$host:${EXTERNAL_PORT:-$((EXTERNAL_FIRST_PORT + NODE_ID))}
fi

if [ -e "$CHRONIK_DATA_DIR" ]; then reset_if_removed & fi
exec chronik-server
