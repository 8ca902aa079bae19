# shellcheck shell=bash

# The first offset that the leader of `clicks` is expected to have on its disk.
local_start=0

# Start three nodes with a directory as their bucket. They look for segments to evict every second.
cluster_with_bucket() {
    mount -t tmpfs tmpfs /run
    CHRONIK_REMOTE_STORAGE_URL=file:///run/bucket CHRONIK_LOG_RETENTION_CHECK_INTERVAL_MS=1000 three_nodes
    await sh -c 'chronik status | grep "checkpoint age"'
}

# Check that `clicks` is uploaded and in sync, and that its leader's disk starts at local_start.
has_settled() {
    chronik topic describe clicks --format json |
        grep -E "\"in_sync\":\[.,.,.\].*\"local_start\":$local_start,\"remote_bytes\":[1-9]"
}
