# shellcheck shell=bash
# Sets up the shell that runs a page's commands, and defines the functions that the rules in pages/ may call.
#
# The test sets ROOT, BINARY and KAFKA_LIBS, and runs this in an empty directory with its own network, mount and PID
# namespaces. The manual's ports are therefore free, and no other host is reachable.
set -euo pipefail
ip link set lo up
# Use a tmpfs, so that the host's free disk space cannot trigger warnings.
mount -t tmpfs -o size=4g tmpfs "$PWD"
cd "$PWD"
mkdir -p bin scripts target/release
ln -s "$BINARY" bin/chronik
ln -s "$BINARY" bin/chronik-server
ln -s "$BINARY" target/release/chronik-server
cp "$ROOT/scripts/cluster" scripts/
# scripts/cluster runs cargo first, but the binary is already built.
ln -s /bin/true bin/cargo
export PATH=$PWD/bin:$PATH XDG_CONFIG_HOME=$PWD XDG_STATE_HOME=$PWD/state NO_COLOR=1
trap '[ $? = 0 ] || tail -n 8 background.log 2>/dev/null' EXIT

kafka_tool() { java -XX:TieredStopAtLevel=1 -Dorg.slf4j.simpleLogger.defaultLogLevel=error -cp "$KAFKA_LIBS/*" "$@"; }
kafka-acls.sh() { kafka_tool org.apache.kafka.tools.AclCommand "$@"; }
kafka-configs.sh() { kafka_tool org.apache.kafka.tools.ConfigCommand "$@"; }
kafka-console-consumer.sh() { kafka_tool org.apache.kafka.tools.consumer.ConsoleConsumer "$@"; }
kafka-console-share-consumer.sh() { kafka_tool org.apache.kafka.tools.consumer.ConsoleShareConsumer "$@"; }
kafka-features.sh() { kafka_tool org.apache.kafka.tools.FeatureCommand "$@"; }
kafka-leader-election.sh() { kafka_tool org.apache.kafka.tools.LeaderElectionCommand "$@"; }
kafka-reassign-partitions.sh() { kafka_tool org.apache.kafka.tools.reassign.ReassignPartitionsCommand "$@"; }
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

# Stop all nodes, and delete their data.
stop() {
    local job
    for job in $(jobs -pr); do kill "$job"; done
    wait
    [ ! -d .cache/cluster ] || scripts/cluster down -v
    rm -rf chronik-data
}

# Start a new single node with the exported CHRONIK_ variables.
one_node() {
    stop
    background chronik-server
    ready
}

# Start a new single node that requires authentication, and write admin.properties for its clients.
secured_node() {
    export CHRONIK_ADMIN_PASSWORD=a-password-for-the-manual
    one_node
    chronik-server client-properties >admin.properties
}

# Start a new cluster on ports 9092 to 9094.
three_nodes() {
    stop
    scripts/cluster up
    chronik status --wait 2m
}

# Run a real Cargo command in the checkout, and wait until the node that it starts is ready.
# AS_IN_CHECKOUT holds the test's own PATH and CARGO_ variables.
from_checkout() {
    background "export $AS_IN_CHECKOUT CHRONIK_DATA_DIR='$PWD/chronik-data'; cd '$ROOT'; exec $1"
    until grep -q Running background.log; do
        kill -0 $!
        sleep 1
    done
    ready
}

# Create a network namespace with this host name, a node on its loopback address, and an SSH server for this shell.
other_host() {
    mkdir -m 700 home home/.ssh
    # The SSH client and server read the home directory from /etc/passwd, not from HOME.
    printf '%s\n' {root:x:0:0,operator:x:1000:1000}"::$PWD/home:/bin/sh" >passwd
    mount --bind passwd /etc/passwd
    ssh-keygen -q -t ed25519 -N "" -f home/.ssh/id_ed25519
    cp home/.ssh/id_ed25519.pub home/.ssh/authorized_keys
    # RemoteCommand keeps the session open, as an interactive user would.
    printf '%s\n' "Host $1" "HostName 10.0.0.2" "Port 2222" "User operator" "StrictHostKeyChecking no" \
        "RemoteCommand sleep 600" >home/.ssh/config
    dropbearkey -t ed25519 -f host-key
    mount -t tmpfs tmpfs /run
    ip netns add "$1"
    ip link add here type veth peer name there netns "$1"
    ip address add 10.0.0.1/24 dev here
    ip link set here up
    ip -n "$1" address add 10.0.0.2/24 dev there
    ip -n "$1" link set there up
    ip -n "$1" link set lo up
    background "exec ip netns exec $1 chronik-server"
    # As root, the server would set the groups of each session, which a user namespace forbids.
    background "exec ip netns exec $1 unshare --map-user=1000 --map-group=1000 dropbear -F -E -s -r host-key -p 2222"
    await ssh -o RemoteCommand=none "$1" true
}

# Start nginx on port 8080 with the settings in the given file.
nginx_with() {
    cat >nginx.conf <<END
user root; daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path .; proxy_temp_path .; fastcgi_temp_path .; uwsgi_temp_path .; scgi_temp_path .;
    server { listen 127.0.0.1:8080; include $1; }
}
END
    background "exec nginx -e stderr -p '$PWD' -c nginx.conf"
}

# Check that the console's page and its endless event stream are served at this URL.
console_at() {
    await curl -fs -H "Accept: text/html" "$1/"
    grep -i "<title>" awaited.log
    background "exec curl -fsN -o events '$1/api/v1/live?want=overview'"
    await grep -q '"nodes"' events
}

# Start a new cluster whose topic `orders` has 100 records on every node.
three_nodes_with_records() {
    three_nodes
    chronik topic create orders -p 3 -r 3 min.insync.replicas=2
    chronik status --wait 2m
    seq 100 | chronik produce orders -p 0
}

# Check that consumers can read those records.
has_all_records() { chronik consume orders --from start | diff - <(seq 100); }

# Check that the data directory of node N holds those records.
node_has_all_records() { [ "$(chronik log dump ".cache/cluster/node-$1/orders-0" --format json | wc -l)" = 100 ]; }

# Run `doctor --strict`, which may only warn that this directory is in memory.
doctor_finds_only_tmpfs() {
    chronik doctor --strict >doctor.log || [ $? = 10 ]
    cat doctor.log
    awk '/^[!x] / && !/tmpfs/ { exit 1 }' doctor.log
}

# Stop node N, and check that those records are readable and that each partition accepts another.
survives_without() {
    local partition
    scripts/cluster stop "$1"
    await has_all_records
    for partition in 0 1 2; do await chronik produce orders more -p $partition; done
}

# Start a separate node at port 19092, or restart it. Its process id is in source_pid.
start_source_node() {
    background "exec chronik-server --kafka-port 19092 --data-dir source"
    export source_pid=$!
    await chronik topic list -b localhost:19092
}

# Start that node as the source of a link, with 100 records in `orders`, of which the group `billing` has read 40.
source_node() {
    start_source_node
    chronik topic create orders -p 1 -b localhost:19092
    seq 100 | chronik produce orders -b localhost:19092
    await chronik group reset billing --topic orders --to 40 --yes -b localhost:19092
}

# Check that the cluster at this address has those records, and that the group continues after the 40th.
has_source_data() {
    chronik consume orders --from start --until 100 -b "$1" | diff - <(seq 100)
    [ "$(chronik consume --next billing -b "$1")" = 41 ]
}

# Kill these nodes and delete their data directories.
lose_disks() {
    local node
    for node in "$@"; do scripts/cluster kill "$node"; done
    for node in "$@"; do rm -r ".cache/cluster/node-$node"; done
}

# Create a self-signed certificate NAME.pem with the key NAME.key. Further arguments go to openssl.
certificate() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -out "$1.pem" -subj "/CN=$1" \
        "${@:2}"
}

# Check that the node at port 9092 presents the certificate NAME.pem.
presents_certificate() { openssl s_client -connect localhost:9092 </dev/null | openssl x509 | cmp - "$1.pem"; }
