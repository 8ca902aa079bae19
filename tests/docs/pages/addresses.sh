# shellcheck shell=bash

# Check that node 1 leads all three partitions of `orders`, and that all their replicas are in sync.
is_led_by_node_1() { [ "$(chronik topic describe orders | awk '$2 == 1 && $4 == "all"' | wc -l)" = 3 ]; }

# Start a single node at port 7000 that advertises a closed port.
node_with_wrong_address() {
    background "exec chronik-server --kafka-port 7000 --http-port 7001 --advertise 127.0.0.1:5555 --data-dir wrong"
    await chronik-server health --url http://127.0.0.1:7001/health/ready
}
