# shellcheck shell=bash
# The units that scripts/test runs: what each executes. What they need is in install.sh.

# Beyond all that a unit takes on a machine with too much to do: only what hangs is ended.
UNIT_S_MAX=$([ "$PROFILE" = release ] && echo 28800 || echo 7200)

# Linux shares the processors among sessions first, and each node has its own. In this script's session all suites, their
# JVMs and the compiler would together have the share of one node.
OWN_SESSION=(setsid --wait)

# Run a command that is ended where it hangs.
limited() { "${OWN_SESSION[@]}" timeout --kill-after=60 "$UNIT_S_MAX" "$@"; }

# `cargo test` as the gate has it, with lints: gate_cargo_test ARGUMENT…
gate_cargo_test() { RUSTC_WORKSPACE_WRAPPER=$PWD/scripts/lib/compile.sh limited cargo test --workspace --locked "$@"; }

# Fail by any warning of rustc or Clippy. Cargo repeats those of crates that are built already.
lint_rust() {
    if [ "$PROFILE" = release ]; then
        limited cargo clippy --workspace --all-targets --locked -- -D warnings
        return
    fi
    local said code=0
    said=$(CARGO_TERM_QUIET=false gate_cargo_test --all-targets --no-run --color never 2>&1) || code=$?
    grep -vE '^ +(Compiling|Executable) ' <<<"$said" || true
    [ $code = 0 ] && ! grep -qE '^warning: .* generated [0-9]+ warning' <<<"$said"
}

# Build the server and the simulation. In the gate that is done by way of two tests that run them: Cargo compiles nearly
# everything anew where tests turn on features that a plain build does not, such as the JSON of chronik-protocol. Without
# chronik-bench, which shares a crate with build scripts, those would be built in another way here than in cargo-test.
build_programs() {
    if [ "$PROFILE" = release ]; then
        limited cargo build --release --workspace --bins --locked
    else
        gate_cargo_test --no-run --test process --test groups --bin chronik-bench
    fi
}

# Run a suite against a broker of its own, whose data is kept for the dump-log unit: against_broker NAME COMMAND…
against_broker() {
    local name=$1
    shift
    against_broker_with "$name" "" "$@"
}

# The same with broker configs, NAME=VALUE separated by blanks: against_broker_with NAME CONFIGS COMMAND…
against_broker_with() {
    local name=$1 configs=() set=() config
    read -ra configs <<<"$2"
    shift 2
    for config in "${configs[@]}"; do set+=(--set "$config"); done
    limited python3 tests/lib/daemon.py "$BROKER" "${set[@]}" \
        --binary "$BINARY" --libs "$KAFKA_LIBS" --keep "$RUNS/$name" --log "$LOGS/$name.broker.log" -- "$@"
}

# Both brokers make up their groups as fast; Kafka's default is 3 s.
GROUPS_CONFIGS="group.initial.rebalance.delay.ms=500"

PYTHON=$CACHE/venv/tests/bin/python
declare -A SUITE_NEEDS SUITE_WORKERS SUITE_PATHS SUITE_FUNCTION

# Declares a suite that pytest runs: pytest_suite NAME "PREREQUISITE..." WORKERS PATH...
pytest_suite() {
    SUITE_NEEDS[$1]=$2
    SUITE_WORKERS[$1]=$3
    SUITE_PATHS[$1]=${*:4}
}

# Declares a suite that a shell function runs: program_suite NAME "PREREQUISITE..." FUNCTION
program_suite() {
    SUITE_NEEDS[$1]=$2
    SUITE_FUNCTION[$1]=$3
}

# Runs pytest with the options of this test run: run_pytest SUITE ARGUMENT...
run_pytest() {
    local options=(--verbose -raP "--binary=$BINARY" "--logs=$LOGS/$1" "--keep-data=$RUNS/$1" ${is_long:+--long})
    [ "$BROKER" = chronik ] || options+=(--kafka)
    [[ " ${SUITE_NEEDS[$1]} " != *" old-binary "* || -z $(old_binary) ]] || options+=("--old-binary=$(old_binary)")
    [ "${SUITE_WORKERS[$1]:-1}" = 1 ] || options+=("--numprocesses=${SUITE_WORKERS[$1]}" --maxschedchunk=1)
    limited "$PYTHON" -m pytest "${options[@]}" "${@:2}"
}

# shellcheck source=scripts/lib/suites_cluster.sh
source scripts/lib/suites_cluster.sh

execute_unit() {
    local python="$CACHE/venv" clients=tests/clients
    if [ -n "${SUITE_PATHS[$1]:-}" ]; then
        # shellcheck disable=SC2086 # A list of paths.
        run_pytest "$1" ${SUITE_PATHS[$1]}
        return
    elif [ -n "${SUITE_FUNCTION[$1]:-}" ]; then
        "${SUITE_FUNCTION[$1]}" "$1"
        return
    fi
    case $1 in
        fmt) cargo fmt --all --check ;;
        clippy) lint_rust ;;
        cargo-test)
            if [ "$PROFILE" = release ]; then
                CHRONIK_EVERY_CASE=1 CHRONIK_SIMULATION_SEEDS=2000 CHRONIK_SIM_SEEDS=3000 limited cargo test --workspace --locked
            else
                # There are no examples in the documentation, and looking for them parses each crate once more.
                gate_cargo_test --tests --no-fail-fast
            fi
            ;;
        simulation)
            build_programs
            limited "$TARGET/chronik-sim" cluster --seeds "$SIMULATION_SEEDS"
            limited "$TARGET/chronik-sim" cluster --transactions --seeds "$SIMULATION_SEEDS"
            if [ "$PROFILE" = release ]; then
                limited "$TARGET/chronik-sim" cluster --new-addresses --cancels --seeds 0..300
                limited "$TARGET/chronik-sim" identity --seeds 0..10000
                limited "$TARGET/chronik-sim" groups --seeds 0..10000
                limited "$TARGET/chronik-sim" transactions --seeds 0..10000
            fi
            ;;
        scripts)
            shellcheck --external-sources scripts/test scripts/cluster scripts/lib/*.sh tests/docs/stage.sh .ci/run
            "$python/tools/bin/ruff" check --no-cache tests
            "$python/tools/bin/ruff" format --no-cache --check tests
            # The clients' packages are in environments of their own.
            # Several folders have a suite.py, which are one module to mypy.
            local sources
            for sources in "tests/crash/*.py tests/cluster/*.py tests/chaos/*.py" "tests/transactions/*.py" "tests/foreign/*.py" "tests/stored/*.py" "tests/cli/*.py" "tests/docs/*.py" "tests/security/*.py tests/cluster/rolling.py" "tests/console/*.py" "tests/monitoring/*.py"; do
                # shellcheck disable=SC2086 # These are patterns.
                "$python/tools/bin/mypy" --cache-dir "$CACHE/mypy" --disable-error-code import-not-found tests/lib $sources
            done
            python3 tests/docs/names.py
            python3 tests/structure/edges.py
            test -z "$(gofmt -l $clients/go)"
            cargo fmt --check --manifest-path $clients/rust/Cargo.toml
            ;;
        build)
            if [ "$BROKER" = chronik ] && [ -z "${CHRONIK_BINARY:-}" ]; then
                build_programs
            fi
            ;;
        raw) against_broker raw python3 $clients/raw/suite.py '{bootstrap}' ;;
        kafka-python-2.0.2)
            against_broker "$1" "$python/$1/bin/python" $clients/kafka-python/suite.py '{bootstrap}'
            ;;
        kafka-python)
            against_broker "$1" "$python/$1/bin/python" $clients/kafka-python/suite.py '{bootstrap}'
            ;;
        confluent-kafka)
            against_broker "$1" "$python/$1/bin/python" $clients/confluent-kafka/suite.py '{bootstrap}'
            ;;
        kafkajs)
            against_broker kafkajs node $clients/kafkajs/suite.js '{bootstrap}'
            ;;
        go)
            against_broker go "$CACHE/go-suite" '{bootstrap}'
            ;;
        rskafka)
            against_broker rskafka "$CACHE/target-rskafka/debug/rskafka-suite" '{bootstrap}'
            ;;
        kcat)
            against_broker kcat python3 $clients/kcat/suite.py '{bootstrap}'
            ;;
        java-tools)
            against_broker java-tools python3 $clients/java/suite.py '{bootstrap}'
            ;;
        log-compaction-tester)
            # Small segments and a ratio of next to nothing, so that the cleaner has much to do while the tool waits.
            against_broker_with "$1" "log.segment.bytes=1048576 log.cleaner.backoff.ms=200 \
                log.cleaner.min.cleanable.ratio=0.01 log.cleaner.delete.retention.ms=1000" bash tests/clients/java/log_compaction_tester.sh '{bootstrap}' "${CODECS[@]}"
            ;;
        dump-log)
            # Compaction leaves gaps between offsets, which the tool complains of.
            local folder folders=()
            for folder in "$RUNS"/*; do
                [[ $folder = */log-compaction-tester || $folder = */groups-* ]] || folders+=("$folder")
            done
            limited python3 tests/lib/dumplog.py "${folders[@]}"
            ;;
        chaos-checker) PYTHONPATH=$PYTHONPATH:tests/chaos python3 -m unittest discover -s tests/chaos -p 'test_*.py' ;;
        chaos)
            # What is there when the time is up is judged, with a CRC-32C that is not Python's own.
            CLUSTERS_IN="" "${OWN_SESSION[@]}" timeout --kill-after=900 $((UNIT_S_MAX + CHAOS_FAULTS * 60 + CHAOS_RECORDS / 1000)) \
                "$python/kafka-python/bin/python" tests/chaos/run.py \
                --binary "$BINARY" --venvs "$python" --libs "$KAFKA_LIBS" \
                --faults "$CHAOS_FAULTS" --records "$CHAOS_RECORDS" --seed "$CHAOS_SEED" ${is_long:+--long}
            ;;
        crash-checker) python3 -m unittest discover -s tests/crash -p 'test_*.py' ;;
        crash)
            limited "$python/confluent-kafka/bin/python" tests/crash/rounds.py "$BROKER" \
                --binary "$BINARY" --libs "$KAFKA_LIBS" --rounds "$CRASH_ROUNDS"
            ;;
        stored) CLUSTERS_IN="" limited "$python/kafka-python/bin/python" tests/stored/suite.py --binary "$BINARY" ;;
        cluster-upgrade)
            limited "$python/kafka-python/bin/python" tests/stored/upgrade.py --binary "$BINARY" --old "$(old_binary)"
            ;;
        cluster-nodes)
            limited "$python/kafka-python/bin/python" tests/cluster/suite.py \
                --binary "$BINARY" --libs "$KAFKA_LIBS"
            ;;
        cluster-replication)
            limited "$python/kafka-python/bin/python" tests/cluster/replication.py --binary "$BINARY" \
                --kills "$KILL_ROUNDS" ${is_long:+--long}
            ;;
        cluster-in-sync)
            limited "$python/kafka-python/bin/python" tests/cluster/in_sync.py \
                --binary "$BINARY" --libs "$KAFKA_LIBS"
            ;;
        cluster-rolling)
            limited "$python/confluent-kafka/bin/python" tests/cluster/rolling.py --binary "$BINARY"
            ;;
        cluster-failover)
            limited "$python/confluent-kafka/bin/python" tests/cluster/failover.py --binary "$BINARY" \
                --rounds "$FAILOVER_ROUNDS" --at-once 4
            ;;
        cluster-groups)
            limited "$python/confluent-kafka/bin/python" tests/groups/failover.py --binary "$BINARY" \
                --logs "$LOGS/$1" ${is_long:+--long}
            ;;
        cluster-quorum)
            limited python3 tests/cluster/quorum.py --binary "$BINARY"
            ;;
        cluster-racks)
            limited "$python/confluent-kafka/bin/python" tests/cluster/racks.py --binary "$BINARY"
            ;;
        cluster-balance)
            limited "$python/confluent-kafka/bin/python" tests/cluster/balance.py --binary "$BINARY"
            ;;
        cluster-growing)
            limited "$python/confluent-kafka/bin/python" tests/cluster/growing.py --binary "$BINARY"
            ;;
        cluster-growing-figures)
            limited "$python/confluent-kafka/bin/python" tests/cluster/growing.py --binary "$BINARY" --rate 20 --old 2000 --calm 600
            limited "$python/confluent-kafka/bin/python" tests/cluster/elastic_figures.py --binary "$BINARY"
            ;;
        cluster-elastic)
            limited python3 tests/cluster/elastic.py --binary "$BINARY" ${is_long:+--long}
            ;;
        cluster-mixed-load | cluster-overload | cluster-limits | cluster-identity | cluster-disks)
            local suite=${1#cluster-}
            limited "$python/confluent-kafka/bin/python" "tests/cluster/${suite//-/_}.py" --binary "$BINARY" ${is_long:+--long}
            ;;
        cluster-many-partitions | cluster-compaction)
            local suite=${1#cluster-} previous
            previous=$(old_binary)
            limited "$python/confluent-kafka/bin/python" "tests/cluster/${suite//-/_}.py" --binary "$BINARY" ${is_long:+--long} \
                ${previous:+--old-binary "$previous"}
            ;;
        cluster-tools)
            limited python3 tests/cluster/tools.py --binary "$BINARY" --libs "$KAFKA_LIBS"
            ;;
        cli)
            against_broker cli "$python/confluent-kafka/bin/python" tests/cli/suite.py '{bootstrap}' --data '{data}' --binary "$BINARY"
            limited python3 tests/cli/clusters.py "$BROKER" --binary "$BINARY" --libs "$KAFKA_LIBS"
            ;;
        cli-nodes)
            limited "$python/confluent-kafka/bin/python" tests/cli/nodes.py --binary "$BINARY"
            ;;
        cli-figures) limited "$python/confluent-kafka/bin/python" tests/cli/figures.py --binary "$BINARY" ;;
        docs)
            limited "$python/kafka-python/bin/python" tests/docs/suite.py --binary "$BINARY" --libs "$KAFKA_LIBS" ${is_long:+--long}
            ;;
        foreign-directories)
            limited "$python/confluent-kafka/bin/python" tests/foreign/suite.py --binary "$BINARY" --libs "$KAFKA_LIBS"
            ;;
        metrics)
            limited "$python/metrics/bin/python" tests/metrics/suite.py --binary "$BINARY"
            ;;
        console-figures)
            limited python3 tests/console/figures.py --binary "$BINARY"
            ;;
        console)
            limited "$python/console/bin/python" tests/console/suite.py --binary "$BINARY" ${is_long:+--long}
            ;;
        monitoring)
            limited "$python/console/bin/python" tests/monitoring/suite.py --binary "$BINARY"
            ;;
        security)
            limited python3 tests/security/protocols.py --binary "$BINARY" --libs "$KAFKA_LIBS" --cache "$CACHE" ${is_long:+--long}
            limited "$python/confluent-kafka/bin/python" tests/security/suite.py --binary "$BINARY" ${is_long:+--long}
            limited python3 tests/security/logins.py --binary "$BINARY" --libs "$KAFKA_LIBS" ${is_long:+--long}
            limited "$python/kafka-python/bin/python" tests/security/tokens.py --binary "$BINARY"
            ;;
        rights)
            local extent=all
            [ "$PROFILE" = dev ] && extent=some
            limited python3 tests/security/rights.py --binary "$BINARY" --libs "$KAFKA_LIBS"
            limited python3 tests/security/judge.py "$extent" --binary "$BINARY" --libs "$KAFKA_LIBS"
            ;;
        cluster-script)
            limited "$python/confluent-kafka/bin/python" tests/cluster-launch/suite.py --binary "$BINARY"
            ;;
        docker)
            PYTHONPATH=$PYTHONPATH:tests/docs limited "$python/kafka-python/bin/python" tests/docker/suite.py \
                --binary "$BINARY" --cache "$CACHE/docker"
            ;;
        failover-figures)
            limited "$python/confluent-kafka/bin/python" tests/cluster/failover.py --binary "$BINARY" --rounds 10
            ;;
        groups-figures) limited "$python/confluent-kafka/bin/python" tests/groups/standstill.py --binary "$BINARY" ;;
        cluster-figures)
            limited python3 tests/cluster/figures.py --binary "$BINARY"
            ;;
        groups-kafka-python)
            against_broker_with "$1" "$GROUPS_CONFIGS" "$python/kafka-python/bin/python" $clients/kafka-python/groups.py '{bootstrap}'
            ;;
        groups-confluent-kafka)
            against_broker_with "$1" "$GROUPS_CONFIGS" "$python/confluent-kafka/bin/python" $clients/confluent-kafka/groups.py '{bootstrap}'
            ;;
        groups-aiokafka)
            against_broker_with "$1" "$GROUPS_CONFIGS" "$python/aiokafka/bin/python" $clients/aiokafka/suite.py '{bootstrap}'
            ;;
        groups-kafkajs)
            against_broker_with "$1" "$GROUPS_CONFIGS" node $clients/kafkajs/suite.js '{bootstrap}' groups
            ;;
        groups-go)
            against_broker_with "$1" "$GROUPS_CONFIGS" "$CACHE/go-suite" '{bootstrap}' groups
            ;;
        groups-java-tools)
            against_broker_with "$1" "$GROUPS_CONFIGS" python3 $clients/java/groups.py '{bootstrap}'
            ;;
        transactions-protocol) against_broker "$1" python3 tests/transactions/protocol.py '{bootstrap}' ;;
        transactions-confluent-kafka)
            against_broker "$1" "$python/confluent-kafka/bin/python" $clients/confluent-kafka/transactions.py '{bootstrap}'
            ;;
        transactions-kafka-python)
            against_broker_with "$1" "$GROUPS_CONFIGS" "$python/kafka-python/bin/python" $clients/kafka-python/transactions.py '{bootstrap}'
            ;;
        transactions-aiokafka)
            against_broker_with "$1" "$GROUPS_CONFIGS" "$python/aiokafka/bin/python" $clients/aiokafka/transactions.py '{bootstrap}'
            ;;
        transactions-kafkajs) against_broker_with "$1" "$GROUPS_CONFIGS" node $clients/kafkajs/suite.js '{bootstrap}' transactions ;;
        transactions-go) against_broker_with "$1" "$GROUPS_CONFIGS" "$CACHE/go-suite" '{bootstrap}' transactions ;;
        transactions-java-tools) against_broker "$1" python3 $clients/java/transactions.py '{bootstrap}' '{data}' ;;
        transactions-streams)
            against_broker "$1" python3 $clients/java/streams_smoke.py '{bootstrap}' "$CACHE/streams/libs"
            ;;
        transactions-connect | transactions-flink)
            local program=${1#transactions-}
            against_broker "$1" "$python/confluent-kafka/bin/python" "tests/transactions/$program.py" '{bootstrap}' "$CACHE/$program/libs"
            ;;
        transactions-failover)
            local of_kafka=()
            [ "$BROKER" = chronik ] || of_kafka=(--kafka)
            limited "$python/confluent-kafka/bin/python" tests/transactions/failover.py "${of_kafka[@]}" \
                --binary "$BINARY" --libs "$KAFKA_LIBS" --kills "$((KILL_ROUNDS * 2))"
            ;;
        groups-checker) python3 -m unittest discover -s tests/groups -p 'test_*.py' ;;
        groups-load)
            against_broker_with "$1" "$GROUPS_CONFIGS group.min.session.timeout.ms=1000 offsets.topic.num.partitions=5" \
                "$python/confluent-kafka/bin/python" tests/groups/load.py '{bootstrap}' '{log}' "$LOGS/$1" "${LOAD_CASES[@]}"
            ;;
        groups-replay)
            limited python3 tests/groups/replay.py "$BROKER" --binary "$BINARY" --libs "$KAFKA_LIBS"
            ;;
        *)
            echo "unit '$1' is listed in scripts/test and not defined here"
            return 2
            ;;
    esac
}
