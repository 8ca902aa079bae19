# shellcheck shell=bash
# What the commands of a page find, and the functions that blocks.toml may call. The suite gives ROOT, BINARY and KAFKA_LIBS, and runs
# this in an empty directory with a network, mounts and processes of its own: the manual's ports are free, and no other host is reached.
set -euo pipefail
ip link set lo up
# A disk that is never nearly full.
mount -t tmpfs -o size=4g tmpfs "$PWD"
cd "$PWD"
mkdir -p bin scripts target/release
ln -s "$BINARY" bin/chronik
ln -s "$BINARY" bin/chronik-server
ln -s "$BINARY" target/release/chronik-server
cp "$ROOT/scripts/cluster" scripts/
# scripts/cluster builds first; the binary is there already.
ln -s /bin/true bin/cargo
export PATH=$PWD/bin:$PATH XDG_CONFIG_HOME=$PWD NO_COLOR=1
trap '[ $? = 0 ] || tail -n 8 background.log 2>/dev/null' EXIT

kafka_tool() { java -XX:TieredStopAtLevel=1 -Dorg.slf4j.simpleLogger.defaultLogLevel=error -cp "$KAFKA_LIBS/*" "$@"; }
kafka-acls.sh() { kafka_tool org.apache.kafka.tools.AclCommand "$@"; }
kafka-configs.sh() { kafka_tool kafka.admin.ConfigCommand "$@"; }
kafka-features.sh() { kafka_tool org.apache.kafka.tools.FeatureCommand "$@"; }
kafka-topics.sh() { kafka_tool org.apache.kafka.tools.TopicCommand "$@"; }
kafka-transactions.sh() { kafka_tool org.apache.kafka.tools.TransactionsCommand "$@"; }

# Start a command line that runs until `stop`.
background() { bash -c "$1" </dev/null >>background.log 2>&1 & }

# Repeat a command until it succeeds.
await() {
    local deadline=$((SECONDS + 120))
    until "$@" >awaited.log 2>&1; do
        [ $SECONDS -lt $deadline ] || { cat awaited.log && return 1; }
        sleep 0.1
    done
}

# Wait until the node at port 9092 serves.
ready() { await chronik-server health --url http://127.0.0.1:9644/health/ready; }

# End all nodes, and delete their data.
stop() {
    local job
    for job in $(jobs -pr); do kill "$job"; done
    wait
    [ ! -d .cache/cluster ] || scripts/cluster down -v
    rm -rf chronik-data
}

# A new single node, with the CHRONIK_ variables that are exported.
one_node() {
    stop
    background chronik-server
    ready
}

# A new single node that asks for a log-in, and admin.properties for its clients.
secured_node() {
    export CHRONIK_ADMIN_PASSWORD=a-password-for-the-manual
    one_node
    chronik-server client-properties >admin.properties
}

# A new cluster at ports 9092 to 9094.
three_nodes() {
    stop
    scripts/cluster up
    chronik status --wait 2m
}
