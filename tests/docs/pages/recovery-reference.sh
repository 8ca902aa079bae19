# shellcheck shell=bash
# shellcheck source=tests/docs/pages/diagnosis.sh
source "$ROOT/tests/docs/pages/diagnosis.sh"

# Start a cluster whose node 2 cannot read its replica of orders-0, because the segment is a link to itself.
unreadable_replica() {
    local segment=$PWD/.cache/cluster/node-2/orders-0/00000000000000000000.log
    three_nodes
    orders_on_all_nodes
    scripts/cluster stop 2
    rm "$segment"
    ln -s "$segment" "$segment"
    scripts/cluster start 2
    await status_has "x orders-0 is under-replicated"
}
