# shellcheck shell=bash
# Installs libraries and builds test programs, with each language's own package manager.

# Python

# The first version of pip that can install into another environment.
PIP_VERSION_MIN=22.3

CONDA_PYTHON=$CACHE/conda-python/bin/python
install_conda_python() { install_conda conda-python pip python=3.11; }

# Prints the source of pip. Distributions package pip and ensurepip separately from Python, so both may be missing.
pip_source() {
    if is_at_least "$(version_of python3 -c 'import pip; print(pip.__version__)')" $PIP_VERSION_MIN; then
        echo machine
    elif python3 -c 'import ensurepip' 2>/dev/null; then
        echo ensurepip
    else
        echo conda
    fi
}

# Installs one pip for all virtual environments, because a copy in each takes seconds to create.
install_pip() (
    begin "$CACHE/pip/installed" pip python
    python3 -m venv --clear "$CACHE/pip"
    touch "$CACHE/pip/installed"
)

# Creates .cache/venv/NAME with the packages of a requirements file: install_venv NAME FILE [PYTHON]
install_venv() (
    local venv=$CACHE/venv/$1 python=python3 stamp
    tests_need python
    stamp=$venv/$(stamp_name <"$2")
    if [ -e "$stamp" ]; then exit 0; fi
    case $(pip_source) in
        ensurepip)
            install_pip
            python=$CACHE/pip/bin/python
            ;;
        conda)
            machine_has micromamba || step_needs pip
            install_conda_python
            python=$CONDA_PYTHON
            ;;
    esac
    begin "$stamp" "venv-$1" python
    rm -rf "$venv"
    "${3:-python3}" -m venv --without-pip "$venv"
    "$python" -m pip --python "$venv/bin/python" install --quiet --disable-pip-version-check --requirement "$2"
    touch "$stamp"
)

# kafka-python 2.0.2 cannot be imported from Python 3.12 on.
install_old_kafka_python() {
    install_conda_python
    install_venv kafka-python-2.0.2 tests/clients/kafka-python/requirements-2.0.2.txt "$CONDA_PYTHON"
}

# Java

# Downloads the dependencies of a POM into .cache/NAME/libs: install_jars NAME [POM]
install_jars() (
    local pom=${2:-tests/clients/java/$1/pom.xml} stamp
    tests_need jdk
    stamp=$CACHE/$1/$(stamp_name <"$pom")
    # All POMs share a lock, because Maven's local repository is not safe for parallel downloads.
    begin "$stamp" maven jdk maven
    rm -rf "${CACHE:?}/$1"/{libs,installed-*}
    # The optimizing compiler costs more CPU time than it saves in such a short run.
    MAVEN_OPTS="-XX:TieredStopAtLevel=1 ${MAVEN_OPTS:-}" mvn --batch-mode --quiet --define style.color=never \
        --file "$pom" dependency:copy-dependencies "-DoutputDirectory=$CACHE/$1/libs"
    touch "$stamp"
)

# Downloads Apache Kafka's tools and the reference broker, unless KAFKA_LIBS names another directory.
install_kafka() {
    tests_need jdk
    if [[ -z ${KAFKA_LIBS:-} || $(realpath -m "$KAFKA_LIBS") = "$(realpath -m "$CACHE/kafka/libs")" ]]; then
        install_jars kafka tests/clients/java/pom.xml
    fi
}

# Node.js

# Installs the packages in a directory's package-lock.json: install_node_packages DIRECTORY
install_node_packages() (
    local stamp
    tests_need node
    stamp=$1/node_modules/$(stamp_name <"$1/package-lock.json")
    begin "$stamp" "npm-${1##*/}" node npm
    npm ci --prefix "$1" --no-audit --no-fund --no-update-notifier --loglevel=error
    touch "$stamp"
)

# Go

# Builds a package of a module to .cache/NAME: build_go_program NAME MODULE PACKAGE [cgo]
build_go_program() (
    local stamp has_cgo=0 compilers=(go)
    if [ -n "${4:-}" ]; then has_cgo=1 compilers+=(cc); fi
    tests_need go
    stamp=$CACHE/$1.$(stamp_name_of_sources "$2")
    begin "$stamp" go "${compilers[@]}"
    rm -f "$CACHE/$1".installed-*
    # Less garbage collection in the compiler, no cgo and no debug information make the first build cheaper.
    GOGC=400 CGO_ENABLED=$has_cgo go build -C "$2" -buildvcs=false -gcflags=all=-dwarf=false -ldflags=-w \
        -o "$CACHE/$1" "$3"
    touch "$stamp"
)

build_go_clients() {
    build_go_program go-suite tests/clients/go .
    build_go_program go-share-member tests/clients/go ./share-member
}

# Rust

# Extends the toolchain of rust-toolchain.toml: add_to_rust component|target NAME
add_to_rust() (
    step_needs flock rustup rust
    lock rustup
    rustup --quiet "$1" add "$2"
)

# build_rskafka_suite [FEATURE]
build_rskafka_suite() (
    local target=$CACHE/target-rskafka feature=${1:-} stamp
    stamp=$target/$(stamp_name_of_sources tests/clients/rust)
    begin "$stamp$feature" rskafka rust cc
    rm -f "$target"/installed-*
    cargo build --quiet --locked --manifest-path tests/clients/rust/Cargo.toml --target-dir "$target" \
        --features "$feature"
    # A build with the feature also serves the tests that do not need it.
    touch "$stamp" "$stamp$feature"
)

# Builds a version that reads the rustdoc JSON of rust-toolchain.toml's Rust. Optimizing it takes longer than it saves.
install_semver_checks() (
    local root=$CACHE/cargo-semver-checks
    begin "$root/installed-$1" cargo-semver-checks rust cc
    rm -rf "$root"
    CARGO_INCREMENTAL=0 nice cargo install cargo-semver-checks --quiet --locked --version "$1" --root "$root" --debug \
        --config profile.dev.debug=false --config 'profile.dev.package."*".opt-level=0' \
        --config 'profile.dev.package."*".debug-assertions=false'
    touch "$root/installed-$1"
)

# build_old_binary NAME PROFILE
build_old_binary() {
    if [ -z "${CHRONIK_OLD_BINARY:-}" ]; then build_release "$1" "$OLD_COMMIT" chronik-server "$2"; fi
}

# Links .cache/NAME/PROGRAM to an earlier build, which all checkouts share: build_release NAME COMMIT [PROGRAM [PROFILE]]
build_release() {
    local commit build program=${3:-chronik-server} profile=${4:-dev}
    local releases=${XDG_CACHE_HOME:-$HOME/.cache}/chronik/releases
    commit=$(git rev-parse --verify "$2^{commit}" 2>/dev/null) || commit=unknown
    build=$releases/$commit
    if [ "$profile" != dev ]; then build+=/$profile; fi
    (
        CACHE=$releases begin "$build/$program" "$commit" rust cc git "commit:$2"
        mkdir -p "$build/source"
        git archive "$commit" | tar --extract --directory "$build/source"
        cd "$build/source" || exit
        # The release's own version of Rust may not be installed.
        cp "$OLDPWD/rust-toolchain.toml" .
        CARGO_INCREMENTAL=0 cargo build --locked --profile "$profile" --bin "$program" --target-dir target
        mv "target/${profile/#dev/debug}/$program" ..
        rm -rf "$build/source"
    )
    if [ -z "${is_dry_run:-}" ]; then
        mkdir -p "$CACHE/$1"
        ln -sf "$build/$program" "$CACHE/$1/$program"
    fi
}

# Installs Testcontainers for Python, Java, Node.js and Go.
install_testcontainers() {
    local programs=tests/docker/testcontainers
    install_venv testcontainers $programs/requirements.txt
    install_jars testcontainers $programs/java/pom.xml
    install_node_packages $programs/node
    build_go_program testcontainers-go $programs/go .
}
