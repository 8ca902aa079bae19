# shellcheck shell=bash
# Installs the prerequisites of the tests. The machine must have Rust, Python, Node.js, Go, Java and Maven, and
# micromamba. Debian packages are installed system-wide, npm packages beside their package.json, and
# everything else under .cache.

LOCKS=$CACHE/locks
mkdir -p "$LOCKS"
CARGO_DENY_VERSION=0.19.0

# Installs prerequisites by name: install_prerequisites NAME...
install_prerequisites() {
    local name
    for name in "$@"; do
        case $name in
            python) install_venv tests tests/requirements.txt ;;
            linters) install_venv tools tests/requirements-lint.txt ;;
            kafka-python-2.0.2) install_venv "$name" tests/clients/kafka-python/requirements-2.0.2.txt ;;
            cargo-deny) install_cargo_deny ;;
            kafka) install_kafka ;;
            streams | connect | flink) install_jars "$name" "tests/clients/java/$name/pom.xml" ;;
            streams-4.3.1 | tiered-storage | kafka-3.9) install_jars "$name" "tests/clients/java/$name/pom.xml" ;;
            kafkajs) install_node_packages tests/clients/kafkajs ;;
            go) build_go_suite ;;
            rskafka) build_rskafka_suite ;;
            old-binary) build_old_binary ;;
            docker) install_docker ;;
            testcontainers) install_testcontainers ;;
            nginx) install_nginx ;;
            helm) install_conda helm helm kubernetes-helm=4.2 ;;
            kubernetes) install_conda kubernetes kube-apiserver kubernetes-server=1.34 kubernetes-client=1.34 etcd ;;
            minio) install_conda minio minio minio-server=2025.01.20.14.49.07 ;;
            actionlint) install_conda actionlint actionlint actionlint=1.7 ;;
            rust-macos) install_conda rust-macos cargo rust=1.96 rust-std-aarch64-apple-darwin=1.96 ;;
            packaging)
                install_apt dpkg-shlibdeps dpkg-dev
                install_apt lintian lintian
                install_apt systemd-analyze systemd
                ;;
            kcat | openssl | curl | chromium | gcc | shellcheck | iptables) install_apt "$name" "$name" ;;
            e2fsprogs) install_apt mkfs.ext4 e2fsprogs ;;
            iproute2) install_apt ip iproute2 ;;
            prometheus) install_apt promtool prometheus ;;
            # For dropping and delaying packets between network namespaces.
            network) install_prerequisites iproute2 iptables ;;
            console)
                install_prerequisites chromium iproute2
                install_node_packages tests/console
                ;;
            ssh)
                install_apt ssh openssh-client
                install_apt dropbear dropbear-bin
                ;;
            *)
                echo "error: unknown prerequisite '$name'; scripts/lib/install.sh lists them" >&2
                return 2
                ;;
        esac
    done
}

# Installs the prerequisites of one suite.
install_for() {
    if [ -z "${SUITE_NEEDS[$1]+set}" ]; then
        echo "error: suite '$1' is listed in scripts/test but not declared in scripts/lib" >&2
        return 2
    fi
    # shellcheck disable=SC2086 # A list of words.
    install_prerequisites ${SUITE_NEEDS[$1]}
    if [ "$BROKER" = kafka ]; then install_kafka; fi
}

# Takes a lock until the subshell exits, so that parallel suites do not install the same thing: lock NAME
lock() {
    exec 9>"$LOCKS/$1"
    flock 9
}

# Runs a command as root, with sudo if necessary.
as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

# Prints the name of the file that marks an installation from the current content of FILE: stamp_of FILE
stamp_of() { echo "installed-$(sha256sum "$1" | cut -c1-16)"; }

# Installs a Debian package unless its program exists: install_apt PROGRAM PACKAGE
install_apt() (
    if PATH=$PATH:/usr/sbin:/sbin command -v "$1" >/dev/null; then exit; fi
    install_debian_package "$2"
)

install_debian_package() (
    lock "apt"
    # The package index of a new machine is empty or stale.
    as_root apt-get update -q
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "$1"
)

# Unpacks Debian's nginx into .cache/nginx. Installing the package would start a server on port 80.
install_nginx() (
    lock "apt"
    if [ -e "$CACHE/nginx/usr/sbin/nginx" ]; then exit; fi
    mkdir -p "$CACHE/nginx"
    cd "$CACHE/nginx" || return
    as_root apt-get update -q
    apt-get download -q nginx
    dpkg-deb --extract nginx_*.deb .
)

# Installs cargo-deny from conda-forge into .cache/cargo-deny, unless Cargo already finds it.
install_cargo_deny() (
    lock "cargo-deny"
    if PATH=$PATH:$CACHE/cargo-deny/bin cargo deny --version >/dev/null 2>&1; then exit; fi
    if ! command -v micromamba >/dev/null; then
        echo "error: cargo-deny is not installed; run 'cargo install --locked cargo-deny', or install micromamba" >&2
        exit 1
    fi
    rm -rf "$CACHE/cargo-deny"
    micromamba create --yes --quiet --prefix "$CACHE/cargo-deny" --override-channels --channel conda-forge \
        "cargo-deny=$CARGO_DENY_VERSION"
)

# Installs packages from conda-forge into .cache/NAME, unless PROGRAM is there: install_conda NAME PROGRAM PACKAGE...
install_conda() (
    lock "conda"
    if [ -x "$CACHE/$1/bin/$2" ]; then exit; fi
    if ! command -v micromamba >/dev/null; then
        echo "error: cannot install $1; install micromamba, or link $2 to $CACHE/$1/bin/$2" >&2
        exit 1
    fi
    rm -rf "${CACHE:?}/$1"
    micromamba create --yes --quiet --prefix "$CACHE/$1" --override-channels --channel conda-forge "${@:3}"
)

# Installs one pip for all virtual environments, because a copy in each takes seconds to create.
install_pip() (
    lock "pip"
    if [ -e "$CACHE/pip/installed" ]; then exit; fi
    if ! python3 -m venv "$CACHE/pip"; then
        install_debian_package python3-venv
        python3 -m venv "$CACHE/pip"
    fi
    touch "$CACHE/pip/installed"
)

# Creates .cache/venv/NAME with the packages of a requirements file: install_venv NAME FILE
install_venv() (
    lock "venv-$1"
    local venv="$CACHE/venv/$1" stamp
    stamp="$venv/$(stamp_of "$2")"
    if [ -e "$stamp" ]; then exit; fi
    rm -rf "$venv"
    install_pip
    python3 -m venv --without-pip "$venv"
    "$CACHE/pip/bin/pip" --python "$venv/bin/python" install --quiet --disable-pip-version-check --requirement "$2"
    touch "$stamp"
)

# Downloads the dependencies of a POM into .cache/NAME/libs: install_jars NAME POM
install_jars() (
    lock "$1"
    local stamp
    stamp="$CACHE/$1/$(stamp_of "$2")"
    if [ -e "$stamp" ]; then exit; fi
    rm -rf "${CACHE:?}/$1"/{libs,installed-*}
    mvn --batch-mode --quiet --define style.color=never --file "$2" dependency:copy-dependencies "-DoutputDirectory=$CACHE/$1/libs"
    touch "$stamp"
)

# Downloads Apache Kafka's jars, unless KAFKA_LIBS is set. They contain Kafka's tools and the reference broker.
install_kafka() {
    if [ "$KAFKA_LIBS" = "$CACHE/kafka/libs" ]; then install_jars kafka tests/clients/java/pom.xml; fi
}

# Installs the packages in a directory's package-lock.json: install_node_packages DIRECTORY
install_node_packages() (
    lock "$(basename "$1")"
    local stamp
    stamp="$1/node_modules/$(stamp_of "$1/package-lock.json")"
    if [ -e "$stamp" ]; then exit; fi
    npm ci --prefix "$1" --no-audit --no-fund --loglevel=error
    touch "$stamp"
)

# Installs a Docker engine, and debootstrap to build a base image. The docker suite reports anything that is missing.
install_docker() {
    install_apt docker docker.io || true
    install_apt dockerd docker.io || true
    install_apt docker-compose docker-compose || true
    install_apt iptables iptables || true
    install_apt debootstrap debootstrap || true
}

# Installs Testcontainers for Python, Java, Node.js and Go.
install_testcontainers() (
    local programs=tests/docker/testcontainers
    install_venv testcontainers $programs/requirements.txt
    install_jars testcontainers $programs/java/pom.xml
    install_node_packages $programs/node
    lock "testcontainers-programs"
    (cd $programs/go && go build -o "$CACHE/testcontainers-go" .)
    # The Node.js module needs version 22.
    if [ ! -e "$CACHE/node/bin/node" ] && [ "$(node -p 'parseInt(process.versions.node)')" -lt 22 ]; then
        micromamba create --yes --quiet --prefix "$CACHE/node" --override-channels --channel conda-forge "nodejs>=22"
    fi
)

# Prints the released chronik-server for upgrade tests: CHRONIK_OLD_BINARY, else the one that this run builds, if any.
old_binary() {
    if [ -n "${CHRONIK_OLD_BINARY:-}" ]; then
        echo "$CHRONIK_OLD_BINARY"
    elif [ -n "$builds_old_binary" ]; then
        echo "$CACHE/old/target/debug/chronik-server"
    fi
}

build_old_binary() (
    if [ -z "$builds_old_binary" ] || [ -n "${CHRONIK_OLD_BINARY:-}" ]; then return; fi
    lock "old-binary"
    mkdir -p "$CACHE/old/$OLD_COMMIT"
    git archive "$OLD_COMMIT" | tar -x -C "$CACHE/old/$OLD_COMMIT"
    cd "$CACHE/old/$OLD_COMMIT" || return
    cargo build --quiet --locked --bin chronik-server --target-dir "$CACHE/old/target"
)

build_go_suite() (
    lock "go-suite"
    cd tests/clients/go && go build -o "$CACHE/go-suite" .
)

build_rskafka_suite() (
    lock "rskafka-suite"
    cargo build --quiet --locked --manifest-path tests/clients/rust/Cargo.toml --target-dir "$CACHE/target-rskafka" \
        ${is_long:+--features tls}
)
