# shellcheck shell=bash

# Check that each node accepts the present password of `shop`, and has its ACLs.
every_node_admits_shop() {
    local port
    sed "s/username=.*/username=\"shop\" password=\"$(cat shop-password)\";/" admin.properties >shop.properties
    for port in 9092 9093 9094; do
        chronik topic describe orders --command-config shop.properties -b "localhost:$port" || return
    done
}
