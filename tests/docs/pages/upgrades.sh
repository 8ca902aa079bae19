# shellcheck shell=bash

# Check that the metadata lists node N as offline.
is_offline() { chronik node list | grep -E "^$1 .* offline "; }

# Start a new cluster of the last release, with 100 records in `orders`. The binary under test is new/chronik-server.
last_release_with_records() {
    mkdir new
    ln -s "$BINARY" new/chronik-server
    CHRONIK_BINARY=$ROOT/.cache/old-binary/chronik-server three_nodes_with_records
}

# Check that the cluster is healthy, and that each node has its leadership back.
has_settled() { [ "$(chronik node list | awk '$5 == 1 && $NF == "normal"' | wc -l)" = 3 ] && chronik status; }
