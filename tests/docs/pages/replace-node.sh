# shellcheck shell=bash
# shellcheck source=tests/docs/pages/diagnosis.sh
source "$ROOT/tests/docs/pages/diagnosis.sh"

# Start the node of the host nodeN, whose directories are below nodeN/.
start_host() { background "exec chronik-server --config node$1/etc/chronik.toml"; }

# Give the host nodeN the secrets, and a configuration that ends with the lines on standard input.
install_host() {
    mkdir -p "node$1/etc"
    cp cluster-secret admin-password metrics-token server.pem server.key "node$1/etc"
    cat >"node$1/etc/chronik.toml" <<END
bind = "node$1"
data.dir = "node$1/data"
cluster.enabled = true
http.port = 9644
cluster.secret.file = "node$1/etc/cluster-secret"
admin.password.file = "node$1/etc/admin-password"
metrics.token.file = "node$1/etc/metrics-token"
tls.cert = "node$1/etc/server.pem"
tls.key = "node$1/etc/server.key"
END
    cat >>"node$1/etc/chronik.toml"
}

# Run a command as the administrator of those hosts.
as_admin() { CHRONIK_COMMAND_CONFIG=admin.properties CHRONIK_METRICS_TOKEN=$(<metrics-token) "$@"; }

# Start a secured cluster as production.md does, with a loopback address for each host, and kill its node 3.
hosts_with_dead_node() {
    local name node
    stop
    printf '%s\n' "127.0.0.1 localhost" "127.0.0.1"{"1 node1","2 node2","3 node3","4 node4"} >hosts
    mount --bind hosts /etc/hosts
    for name in cluster-secret admin-password metrics-token; do openssl rand -hex 32 >$name; done
    certificate ca
    certificate server -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE \
        -addext subjectAltName=DNS:node1,DNS:node2,DNS:node3
    cat >admin.properties <<END
bootstrap.servers=node1:9092,node2:9092
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
  username="admin" password="$(<admin-password)";
ssl.truststore.type=PEM
ssl.truststore.location=$PWD/ca.pem
END
    for node in 1 2 3; do
        printf '%s\n' "node.id = $node" 'cluster.peers = "node1:9092:9093,node2:9092:9093,node3:9092:9093"' |
            install_host $node
        start_host $node
    done
    as_admin chronik status --wait 2m
    as_admin chronik topic create orders -p 3 -r 3
    as_admin chronik status --wait 2m
    seq 100 | as_admin chronik produce orders -p 0
    kill -KILL $!
    wait $! || true
}

# Finish the replacement, and check that node 4 has the records, and that clients accept its certificate.
host_replaces_dead_node() {
    await as_admin chronik topic list -b node4:9092
    as_admin chronik node remove 3 --yes
    as_admin chronik status --wait 2m
    as_admin has_all_records
    [ "$(chronik log dump node4/data/orders-0 --format json | wc -l)" = 100 ]
}
