# shellcheck shell=bash

# Shut down the single node gracefully, and start it again on its data.
restart_node() {
    kill "$(jobs -pr)"
    wait
    background chronik-server
    ready
}

# Check that both remaining nodes serve the record of the partition that node 2 has led.
has_failed_over() {
    local port
    for port in 9092 9094; do [ "$(chronik consume payments --from start -b "localhost:$port")" = "paid 42" ] || return 1; done
}
