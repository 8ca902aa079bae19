# shellcheck shell=bash
# shellcheck source=tests/docs/pages/diagnosis.sh
source "$ROOT/tests/docs/pages/diagnosis.sh"

# Give node 2 an empty disk, which is small enough to fill.
mount_small_disk() {
    mkdir -p .cache/cluster/node-2
    mount -t tmpfs -o size=30m tmpfs .cache/cluster/node-2
}

# Start a cluster, and take the disk of node 2 away.
fail_disk() {
    mount_small_disk
    scripts/cluster up
    chronik status --wait 2m
    orders_on_all_nodes
    umount --lazy .cache/cluster/node-2
    await_failover 2
}

# Whether the disk has been filled already. Two blocks of the page wait for the cluster, and share a rule.
is_filled() { chronik topic describe clicks; }

# Write 36 MB to `clicks`, nearly all of it three days old.
fill_disk() {
    topic_on clicks '[[1, 2, 3]]'
    clicks 3500 "3 days ago"
    clicks 100 now
    await status_has "node 2 is full. 2 errors" "4 partitions are under"
}

# Write this many records of 10 kB with this timestamp.
clicks() {
    head -c $(($1 * 7500)) /dev/urandom | base64 -w 10000 |
        sed "s/.*/{\"time\": \"$(date -u -d "$2" +%FT%TZ)\", \"value\": \"&\"}/" | chronik produce clicks --format json
}

# Overwrite four bytes of the records on node 2.
corrupt_segment() {
    printf XXXX | dd of=.cache/cluster/node-2/orders-0/00000000000000000000.log bs=1 seek=200 conv=notrunc
}
