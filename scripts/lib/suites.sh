# shellcheck shell=bash
# Declares the suites of scripts/test: their prerequisites (see install.sh) and their commands.

# The time limit of a suite, in seconds. It only catches hangs: it is far above what a suite takes on a busy machine.
SUITE_TIMEOUT_S=$([ "$PROFILE" = release ] && echo 28800 || echo 7200)

# Linux divides CPU time among sessions first, and each node has its own session. Without `setsid`, all suites, their
# JVMs and the compiler would together get the share of one node.
OWN_SESSION=(setsid --wait)

# Runs a command in its own session, with the time limit.
limited() { "${OWN_SESSION[@]}" timeout --kill-after=60 "$SUITE_TIMEOUT_S" "$@"; }

PYTHON=$CACHE/venv/tests/bin/python
declare -A SUITE_NEEDS SUITE_WORKERS SUITE_PATHS SUITE_FUNCTION SUITE_PYTHON

# Declares a suite that pytest runs: pytest_suite NAME "PREREQUISITE..." WORKERS PATH...
pytest_suite() {
    SUITE_NEEDS[$1]="python $2"
    SUITE_WORKERS[$1]=$3
    SUITE_PATHS[$1]=${*:4}
}

# Declares a suite that a shell function runs: program_suite NAME "PREREQUISITE..." FUNCTION
# If the function runs pytest, declare the paths with pytest_suite first, so that its tests can be selected by name.
program_suite() {
    SUITE_NEEDS[$1]="python $2"
    SUITE_FUNCTION[$1]=$3
}

# Like program_suite, for a suite that does not need the Python environment.
tool_suite() {
    SUITE_NEEDS[$1]=$2
    SUITE_FUNCTION[$1]=$3
}

# Runs pytest with the options of this test run: run_pytest SUITE ARGUMENT...
run_pytest() {
    local options=(--verbose -raP "--binary=$BINARY" "--logs=$LOGS/$1" "--keep-data=$RUNS/$1" ${is_long:+--long})
    [ "$BROKER" = chronik ] || options+=(--kafka)
    [[ " ${SUITE_NEEDS[$1]} " != *" old-binary "* || -z $(old_binary) ]] || options+=("--old-binary=$(old_binary)")
    [ "${SUITE_WORKERS[$1]:-1}" = 1 ] || options+=("--numprocesses=${SUITE_WORKERS[$1]}" --maxschedchunk=1)
    limited "${SUITE_PYTHON[$1]:-$PYTHON}" -m pytest "${options[@]}" "${@:2}"
}

execute_suite() {
    local tests=()
    if [ -n "${SELECTED_TESTS[$1]:-}" ]; then
        mapfile -t tests < <(printf %s "${SELECTED_TESTS[$1]}")
        if [ "$1" = cargo-test ]; then run_named_rust_tests "${tests[@]}"; else run_pytest "$1" "${tests[@]}"; fi
    elif [ -n "${SUITE_FUNCTION[$1]:-}" ]; then
        "${SUITE_FUNCTION[$1]}" "$1"
    else
        read -ra tests <<<"${SUITE_PATHS[$1]}"
        run_pytest "$1" "${tests[@]}"
    fi
}

# Rust

# Runs `cargo test` on the workspace with Clippy as the compiler (see compile.sh): linted_cargo_test ARGUMENT...
linted_cargo_test() {
    RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/lib/compile.sh limited cargo test --workspace --locked "$@"
}

# Builds the server and the simulator.
#
# The default test run builds them through two tests that run them. Tests enable features that a plain build does not,
# such as JSON in chronik-protocol, so a plain build would compile nearly everything a second time. chronik-bench is
# included because it shares a dependency with build scripts, which would otherwise differ from those of cargo-test.
build_programs() {
    if [ "$PROFILE" = release ]; then
        limited cargo build --release --workspace --bins --locked
    else
        linted_cargo_test --no-run --test process --test groups --bin chronik-bench
    fi
}

build_server() {
    if [ "$BROKER" = chronik ] && [ -z "${CHRONIK_BINARY:-}" ]; then build_programs; fi
}
tool_suite build "" build_server

check_rust_format() { cargo fmt --all --check; }
tool_suite fmt "" check_rust_format

# Fails on any warning of rustc or Clippy. Cargo replays the warnings of crates that are already built.
lint_rust() {
    if [ "$PROFILE" = release ]; then
        limited cargo clippy --workspace --all-targets --locked -- -D warnings
        return
    fi
    local output code=0
    output=$(CARGO_TERM_QUIET=false linted_cargo_test --all-targets --no-run --color never 2>&1) || code=$?
    grep -vE '^ +(Compiling|Executable) ' <<<"$output" || true
    [ $code = 0 ] && ! grep -qE '^warning: .* generated [0-9]+ warning' <<<"$output"
}
tool_suite clippy "" lint_rust

cargo_deny() { PATH=$PATH:$CACHE/cargo-deny/bin limited cargo deny --locked check --hide-inclusion-graph "$@"; }
check_dependencies() { cargo_deny bans licenses sources; }
tool_suite deny "cargo-deny" check_dependencies

# Downloads the RustSec advisory database.
check_advisories() { cargo_deny advisories; }
tool_suite advisories "cargo-deny" check_advisories

# Runs Rust tests, including those that plain `cargo test` ignores because they need Kafka's jars.
# Arguments go to the test binaries.
run_rust_tests() {
    if [ "$PROFILE" = release ]; then
        CHRONIK_EVERY_CASE=1 CHRONIK_SIMULATION_SEEDS=2000 CHRONIK_SIM_SEEDS=3000 \
            limited cargo test --workspace --locked -- --include-ignored "$@"
    else
        # --tests omits doctests: there are none, and searching for them parses each crate again.
        linted_cargo_test --tests --no-fail-fast -- --include-ignored "$@"
    fi
}
run_all_rust_tests() { run_rust_tests; }
tool_suite cargo-test "kafka" run_all_rust_tests

# Runs Rust tests by name, and fails if a name matches no test. This selects the whole workspace in order to reuse the
# build of the default test run: `--package` would resolve other features and compile the dependencies again.
run_named_rust_tests() {
    local name output=$LOGS/cargo-test.output
    run_rust_tests "$@" | tee "$output"
    for name in "$@"; do
        if ! grep -qE "^test ([^ ]+::)?$name( - should panic)? \.\.\. " "$output"; then
            echo "error: no Rust test is named '$name'"
            return 1
        fi
    done
}

run_simulation() {
    build_programs
    limited "$TARGET/chronik-sim" cluster --seeds "$SIMULATION_SEEDS"
    limited "$TARGET/chronik-sim" cluster --transactions --seeds "$SIMULATION_SEEDS"
    # cargo-test runs the first 8 seeds of these two.
    limited "$TARGET/chronik-sim" cluster --shares --seeds 8..16
    limited "$TARGET/chronik-sim" cluster --remote --seeds 8..20
    limited "$TARGET/chronik-sim" cluster --link --seeds 6..12
    if [ "$PROFILE" = release ]; then
        limited "$TARGET/chronik-sim" cluster --shares --seeds 16..1000
        limited "$TARGET/chronik-sim" cluster --remote --seeds 20..1000
        limited "$TARGET/chronik-sim" cluster --link --seeds 12..1000
        limited "$TARGET/chronik-sim" cluster --new-addresses --cancels --seeds 0..300
        limited "$TARGET/chronik-sim" identity --seeds 0..10000
        limited "$TARGET/chronik-sim" groups --seeds 0..10000
        limited "$TARGET/chronik-sim" consumer-groups --seeds 0..10000
        limited "$TARGET/chronik-sim" transactions --seeds 0..10000
    fi
}
tool_suite simulation "" run_simulation

# Linters for the other languages, and checks of the repository's structure

lint_scripts() {
    local tools=$CACHE/venv/tools/bin sources unformatted
    shellcheck --external-sources scripts/test scripts/cluster scripts/compare scripts/lib/*.sh tests/docs/stage.sh .ci/run
    shellcheck --external-sources scripts/package scripts/check-macos packaging/debian/p* charts/chronik/files/*.sh
    shellcheck --external-sources docker/{entrypoint,health,install,run-as-owner,start,storage}
    "$tools/ruff" check --no-cache tests
    "$tools/ruff" format --no-cache --check tests
    # mypy needs unique module names. The client libraries are not installed in its environment.
    mapfile -t sources < <(find tests -maxdepth 3 -name '*.py' ! -name conftest.py ! -name secured.py)
    "$tools/mypy" --cache-dir "$CACHE/mypy" --disable-error-code import-not-found "${sources[@]}"
    unformatted=$(gofmt -l tests/clients/go tests/docker/testcontainers/go)
    if [ -n "$unformatted" ]; then
        echo "error: run gofmt on $unformatted"
        return 1
    fi
    cargo fmt --check --manifest-path tests/clients/rust/Cargo.toml
    run_pytest "$1" tests/structure
}
pytest_suite scripts "" 1 tests/structure
program_suite scripts "shellcheck linters" lint_scripts

# Clients. The tests of a module share one broker.

pytest_suite raw "" 1 tests/clients/raw
pytest_suite protocol "kafka" 1 tests/protocol
pytest_suite kafka-python "" 1 tests/clients/kafka-python/test_kafka_python.py
pytest_suite kafka-python-2.0.2 "kafka-python-2.0.2" 1 tests/clients/kafka-python/test_kafka_python.py
SUITE_PYTHON["kafka-python-2.0.2"]=$CACHE/venv/kafka-python-2.0.2/bin/python
pytest_suite confluent-kafka "" 1 tests/clients/confluent-kafka/test_confluent_kafka.py
pytest_suite kafkajs "kafkajs" 1 tests/clients/kafkajs/test_kafkajs.py
pytest_suite go "go" 1 tests/clients/go/test_go.py
pytest_suite rskafka "rskafka" 1 tests/clients/rust/test_rskafka.py
pytest_suite kcat "kcat" 1 tests/clients/kcat
pytest_suite java-tools "kafka" 2 tests/clients/java/test_java_tools.py
pytest_suite log-compaction-tester "kafka" 1 tests/clients/java/test_log_compaction_tester.py
pytest_suite dump-log "kafka" 1 tests/clients/java/test_dump_log.py

pytest_suite groups-kafka-python "" 1 tests/clients/kafka-python/test_kafka_python_groups.py
pytest_suite groups-confluent-kafka "" 1 tests/clients/confluent-kafka/test_confluent_kafka_groups.py
pytest_suite groups-aiokafka "" 1 tests/clients/aiokafka/test_aiokafka_groups.py
pytest_suite groups-kafkajs "kafkajs" 1 tests/clients/kafkajs/test_kafkajs_groups.py
pytest_suite groups-go "go" 1 tests/clients/go/test_go_groups.py
pytest_suite groups-java-tools "kafka" 2 tests/clients/java/test_java_groups.py

pytest_suite transactions-kafka-python "" 1 tests/clients/kafka-python/test_kafka_python_transactions.py
pytest_suite transactions-confluent-kafka "" 1 tests/clients/confluent-kafka/test_confluent_kafka_transactions.py
pytest_suite transactions-aiokafka "" 1 tests/clients/aiokafka/test_aiokafka_transactions.py
pytest_suite transactions-kafkajs "kafkajs" 1 tests/clients/kafkajs/test_kafkajs_transactions.py
pytest_suite transactions-go "go" 1 tests/clients/go/test_go_transactions.py
pytest_suite transactions-java-tools "kafka" 1 tests/clients/java/test_java_transactions.py
pytest_suite transactions-streams "streams" 1 tests/clients/java/test_streams.py

# The command-line tool, the manual and scripts/compare

pytest_suite cli "" 3 tests/cli/test_cli.py tests/cli/test_cli_clusters.py tests/cli/test_cli_group.py \
    tests/cli/test_cli_input.py tests/cli/test_cli_secret_files.py
pytest_suite cli-groups "kafka" 2 tests/cli/test_cli_{share,streams}_groups.py
pytest_suite cli-admin "" 1 tests/cli/test_cli_admin.py
pytest_suite cli-nodes "" 3 tests/cli/test_cli_nodes.py
pytest_suite docs "iproute2 curl kcat openssl ${is_long:+kafka kafkajs go ssh nginx}" 3 tests/docs

pytest_suite compare "go openssl" 1 tests/compare

cli_figures() { limited "$PYTHON" tests/cli/cli_figures.py --binary "$BINARY"; }
program_suite cli-figures "" cli_figures

# shellcheck source=scripts/lib/suites_cluster.sh
source scripts/lib/suites_cluster.sh
