# shellcheck shell=bash

# Print the page's chronik.toml.
page_settings() { sed -n '/^   node.id = 1/,/^   restore = /s/^   //p' "$ROOT/docs/backup.md"; }

# Start node N with the settings in a file, whose paths are moved into this directory.
start_host() {
    sed -e "s|^node.id = 1|node.id = $1|; s|/var/lib/chronik|data-$1|; s|/etc/chronik|etc|" \
        -e "s|/var/log/chronik/|$1-|; s|s3://my-bucket/chronik|file:///run/bucket|" "$2" >"node$1.toml"
    background "CHRONIK_BIND=node$1 exec chronik-server --config node$1.toml"
    host_pids[$1]=$!
}

# The page's command starts the nodes of all three hosts.
sudo() {
    local node
    [ "$*" = "systemctl enable --now chronik" ]
    for node in 1 2 3; do start_host $node restore.toml; done
}

# Start a secured cluster with the id that the page restores, and with its topic, group and an application's user.
old_cluster() {
    local name node
    mount -t tmpfs tmpfs /run
    printf '%s\n' "127.0.0.1 localhost" "127.0.0.11 node1" "127.0.0.12 node2" "127.0.0.13 node3" >hosts
    mount --bind hosts /etc/hosts
    mkdir etc
    for name in cluster-secret admin-password metrics-token shop-password; do openssl rand -hex 32 >etc/$name; done
    (cd etc && certificate server -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:node1,DNS:node2,DNS:node3)
    for name in admin shop; do
        cat >$name.properties <<END
bootstrap.servers=node1:9092,node2:9092,node3:9092
security.protocol=SASL_SSL
sasl.mechanism=SCRAM-SHA-512
sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
  username="$name" password="$(cat etc/$name-password)";
ssl.truststore.type=PEM
ssl.truststore.location=$PWD/etc/server.pem
END
    done
    export CHRONIK_COMMAND_CONFIG=$PWD/admin.properties
    page_settings | sed 's/^restore =/cluster.id =/' >old.toml
    for node in 1 2 3; do start_host $node old.toml; done
    await chronik status --wait 10s
    chronik topic create orders -p 1
    chronik user create shop <etc/shop-password
    chronik acl create --allow-principal shop --producer --consumer --topic orders --group billing
    seq 100 | chronik produce orders
    await chronik group reset billing --topic orders --to 40 --yes
    chronik status --wait 2m
}

# Kill all nodes, and delete their data.
lose_cluster() {
    kill -9 "${host_pids[@]}"
    wait
    rm -r data-[123]
}

# Check that the application's user reads all records, and that its group continues after the 40th.
has_everything() {
    chronik consume orders --from start --command-config shop.properties | diff - <(seq 100) &&
        [ "$(chronik consume --next billing)" = 41 ]
}

# The last step: remove `restore`, forbid the bootstrap, and restart the nodes one at a time.
finish_restore() {
    local node
    sed 's/^restore = .*/cluster.bootstrap.enabled = false/' restore.toml >final.toml
    for node in 1 2 3; do
        kill "${host_pids[node]}"
        wait "${host_pids[node]}"
        start_host $node final.toml
        await chronik status --wait 10s
    done
}
