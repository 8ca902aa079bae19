# shellcheck shell=bash
# What the tests need beyond the Rust toolchain, Python, Node, Go, Java and Maven. Everything lands
# under .cache; only missing Debian packages are installed for the whole machine.

LOCKS=$CACHE/locks
mkdir -p "$LOCKS"

# Installs prerequisites by name: install_prerequisites NAME...
install_prerequisites() {
    local name
    for name in "$@"; do
        case $name in
            python) install_venv tests tests/requirements.txt ;;
            kafka-python-2.0.2) install_venv "$name" tests/clients/kafka-python/requirements-2.0.2.txt ;;
            kafka) install_kafka ;;
            streams | connect | flink) install_jars "$name" ;;
            kafkajs) install_kafkajs ;;
            go) install_go_suite ;;
            rskafka) install_rskafka_suite ;;
            old-binary) build_old_binary ;;
            network) install_network ;;
            kcat | openssl | curl | chromium | gcc) install_apt "$name" "$name" ;;
            e2fsprogs) install_apt mkfs.ext4 e2fsprogs ;;
            *)
                echo "unknown prerequisite '$name'" >&2
                return 2
                ;;
        esac
    done
}

# Install what one unit needs.
install_for() {
    local clients=tests/clients
    if [ -n "${SUITE_NEEDS[$1]+set}" ]; then
        # shellcheck disable=SC2086 # A list of words.
        install_prerequisites python ${SUITE_NEEDS[$1]}
        if [ "$BROKER" = kafka ]; then install_kafka; fi
        return
    fi
    case $1 in
        scripts)
            install_apt shellcheck shellcheck
            install_venv tools tests/requirements-lint.txt
            ;;
        kafka-python-2.0.2) install_venv "$1" $clients/kafka-python/requirements-2.0.2.txt ;;
        kafka-python | stored | cluster-replication | groups-kafka-python | transactions-kafka-python) install_venv_of kafka-python ;;
        confluent-kafka | cli | cli-nodes | cluster-balance | cluster-growing | cluster-growing-figures | cluster-racks | cluster-rolling | cluster-script | groups-confluent-kafka | transactions-confluent-kafka) install_venv_of confluent-kafka ;;
        cluster-mixed-load | cluster-limits | cluster-identity | cluster-disks) install_venv_of confluent-kafka ;;
        cluster-overload)
            install_apt openssl openssl
            install_venv_of confluent-kafka
            ;;
        cluster-many-partitions | cluster-compaction)
            install_venv_of confluent-kafka
            build_old_binary
            ;;
        groups-aiokafka | transactions-aiokafka) install_venv_of aiokafka ;;
        kafkajs | groups-kafkajs | transactions-kafkajs) install_kafkajs ;;
        go | groups-go | transactions-go) install_go_suite ;;
        rskafka) install_rskafka_suite ;;
        kcat) install_apt kcat kcat ;;
        cargo-test | rights | java-tools | log-compaction-tester | dump-log | cluster-tools | groups-java-tools | transactions-java-tools) install_kafka ;;
        chaos)
            install_kafka
            install_venv_of confluent-kafka
            install_venv_of kafka-python
            install_network
            ;;
        security)
            install_apt kcat kcat
            install_kafka
            install_venv_of confluent-kafka
            install_venv_of kafka-python
            install_for kafka-python-2.0.2
            install_venv_of aiokafka
            install_kafkajs
            install_go_suite
            install_rskafka_suite
            ;;
        transactions-streams) install_jars streams ;;
        transactions-connect | transactions-flink)
            install_jars "${1#transactions-}"
            install_venv_of confluent-kafka
            ;;
        crash | foreign-directories | transactions-failover)
            install_kafka
            install_venv_of confluent-kafka
            ;;
        cluster-upgrade)
            install_venv_of kafka-python
            build_old_binary
            ;;
        cluster-nodes)
            install_kafka
            install_venv_of kafka-python
            ;;
        cluster-in-sync)
            install_kafka
            install_venv_of kafka-python
            install_network
            ;;
        cluster-failover | failover-figures)
            install_venv_of confluent-kafka
            install_network
            ;;
        cluster-groups | groups-figures)
            install_venv_of confluent-kafka
            install_venv_of kafka-python
            ;;
        metrics) install_venv metrics tests/metrics/requirements.txt ;;
        console)
            install_apt chromium chromium
            install_apt ip iproute2
            install_venv console tests/console/requirements.txt
            install_node_packages tests/console
            ;;
        monitoring)
            install_apt promtool prometheus
            install_venv console tests/console/requirements.txt
            ;;
        cli-figures) install_venv_of confluent-kafka ;;
        docs)
            install_apt ip iproute2
            install_apt curl curl
            install_apt kcat kcat
            install_apt openssl openssl
            install_venv_of kafka-python
            if [ "$PROFILE" = release ]; then
                install_kafka
                install_kafkajs
                install_go_suite
                install_apt ssh openssh-client
                install_apt dropbear dropbear-bin
                install_nginx
            fi
            ;;
        docker)
            install_docker
            install_venv_of kafka-python
            ;;
        groups-load)
            install_kafka
            install_venv_of kafka-python
            install_venv_of confluent-kafka
            install_venv_of aiokafka
            install_kafkajs
            install_go_suite
            ;;
    esac
    # The broker that everything else is tested with.
    if [ "$BROKER" = kafka ]; then install_kafka; fi
}

# Let one unit at a time install something: lock NAME, until the subshell ends.
lock() {
    exec 9>"$LOCKS/$1"
    flock 9
}

# Run a command as root, by sudo where needed.
as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

# Install a Debian package unless its program is there: install_apt PROGRAM PACKAGE
install_apt() (
    lock "apt"
    if command -v "$1" >/dev/null; then exit; fi
    # The index of a fresh machine is empty or old.
    as_root apt-get update -q
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "$2"
)

# Debian's nginx, unpacked into .cache/nginx: an installed one would listen at port 80.
install_nginx() (
    lock "apt"
    if [ -e "$CACHE/nginx/usr/sbin/nginx" ]; then exit; fi
    mkdir -p "$CACHE/nginx"
    cd "$CACHE/nginx" || return
    as_root apt-get update -q
    apt-get download -q nginx
    dpkg-deb --extract nginx_*.deb .
)

# One pip for all environments: a copy in each takes seconds to make.
install_pip() (
    lock "pip"
    if [ -e "$CACHE/pip/installed" ]; then exit; fi
    if ! python3 -m venv "$CACHE/pip"; then
        install_apt no-program-tells-this python3-venv
        python3 -m venv "$CACHE/pip"
    fi
    touch "$CACHE/pip/installed"
)

# Make .cache/venv/NAME with the packages of a requirements file: install_venv NAME FILE
install_venv() (
    lock "venv-$1"
    local venv="$CACHE/venv/$1" wanted stamp
    stamp="$venv/installed-$(sha256sum "$2" | cut -c1-16)"
    wanted=$2
    if [ -e "$stamp" ]; then exit; fi
    rm -rf "$venv"
    install_pip
    python3 -m venv --without-pip "$venv"
    "$CACHE/pip/bin/pip" --python "$venv/bin/python" install --quiet --disable-pip-version-check --requirement "$wanted"
    touch "$stamp"
)

# The environment of one client: install_venv_of CLIENT
install_venv_of() { install_venv "$1" "tests/clients/$1/requirements.txt"; }

# What cuts and spoils links between network namespaces.
install_network() {
    install_apt ip iproute2
    install_apt iptables iptables
}

# Kafka's own jars: the tools, and the broker that the suites were written against.
install_kafka() (
    lock "kafka"
    local pom=tests/clients/java/pom.xml stamp
    stamp="$CACHE/kafka/installed-$(sha256sum $pom | cut -c1-16)"
    if [ "$KAFKA_LIBS" != "$CACHE/kafka/libs" ] || [ -e "$stamp" ]; then exit; fi
    rm -rf "$CACHE/kafka"
    mvn --batch-mode --quiet --define style.color=never --file $pom dependency:copy-dependencies "-DoutputDirectory=$KAFKA_LIBS"
    touch "$stamp"
)

# The jars of tests/clients/java/NAME/pom.xml, into .cache/NAME/libs: install_jars NAME
install_jars() (
    lock "$1"
    local pom=tests/clients/java/$1/pom.xml stamp
    stamp="$CACHE/$1/installed-$(sha256sum "$pom" | cut -c1-16)"
    if [ -e "$stamp" ]; then exit; fi
    rm -rf "${CACHE:?}/$1"
    mvn --batch-mode --quiet --define style.color=never --file "$pom" dependency:copy-dependencies "-DoutputDirectory=$CACHE/$1/libs"
    touch "$stamp"
)

# What a folder's package-lock.json names: install_node_packages FOLDER
install_node_packages() (
    lock "$(basename "$1")"
    local folder=$1 stamp
    stamp="$folder/node_modules/installed-$(sha256sum "$folder/package-lock.json" | cut -c1-16)"
    if [ -e "$stamp" ]; then exit; fi
    npm ci --prefix "$folder" --no-audit --no-fund --loglevel=error
    touch "$stamp"
)

install_kafkajs() { install_node_packages tests/clients/kafkajs; }

# A Docker engine and what makes a base image for it. Where they cannot be installed the unit says so itself.
install_docker() {
    install_apt docker docker.io || true
    install_apt dockerd docker.io || true
    install_apt docker-compose docker-compose || true
    install_apt iptables iptables || true
    install_apt debootstrap debootstrap || true
}

# The released chronik-server to upgrade from: the one that is given, or that --long has built; else nothing.
old_binary() {
    if [ -n "${CHRONIK_OLD_BINARY:-}" ]; then
        echo "$CHRONIK_OLD_BINARY"
    elif [ "$PROFILE" = release ]; then
        echo "$CACHE/old/target/debug/chronik-server"
    fi
}

build_old_binary() (
    if [ "$PROFILE" != release ] || [ -n "${CHRONIK_OLD_BINARY:-}" ]; then return; fi
    lock "old-binary"
    mkdir -p "$CACHE/old/$OLD_COMMIT"
    git archive "$OLD_COMMIT" | tar -x -C "$CACHE/old/$OLD_COMMIT"
    cd "$CACHE/old/$OLD_COMMIT" || return
    cargo build --quiet --locked --bin chronik-server --target-dir "$CACHE/old/target"
)

install_go_suite() (
    lock "go-suite"
    cd tests/clients/go && go build -o "$CACHE/go-suite" .
)

install_rskafka_suite() (
    lock "rskafka-suite"
    cargo build --quiet --locked --manifest-path tests/clients/rust/Cargo.toml --target-dir "$CACHE/target-rskafka" \
        ${is_long:+--features tls}
)
