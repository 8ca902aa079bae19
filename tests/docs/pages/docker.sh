# shellcheck shell=bash

# Start a cluster with the ids and host names of containers, each on a loopback address: named_nodes ID@HOST...
named_nodes() {
    local node peers
    peers=$(printf '%s:9092:9093,' "$@")
    for node in "$@"; do echo "127.0.1.$((${node%@*} + 1)) ${node#*@}"; done | cat - /etc/hosts >hosts
    mount --bind hosts /etc/hosts
    for node in "$@"; do
        background "exec chronik-server --node-id ${node%@*} --bind ${node#*@} --http-port 9644 \
            --cluster-enabled true --cluster-peers ${peers%,}"
    done
}

# Run a command against the node with this host name, without a terminal, as in its container: on_node HOST COMMAND...
on_node() { "${@:2}" -b "$1" 2>&1 | cat; }
