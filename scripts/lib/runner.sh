# shellcheck shell=bash
# Runs suites in parallel and records their outcomes.

# One line for each finished suite: passed, failed or skipped, then its name.
OUTCOMES=$LOGS/outcomes
# Matches the log lines that name a failure: from pytest, the test programs, the compiler and Rust tests.
FAILURE_LINE='^(FAILED|ERROR) |^not ok|^error|\.\.\. FAILED$'

# Prints the number of suites with an outcome: count OUTCOME
count() { grep -c "^$1 " "$OUTCOMES" || true; }

# Succeeds if /dev/shm has space for the data of all clusters that run at the same time.
has_memory_for_clusters() {
    local free_kib
    free_kib=$(df --output=avail /dev/shm 2>/dev/null | tail -n 1)
    [ -w /dev/shm ] && [ "${free_kib:-0}" -ge $((2 << 20)) ]
}

# Lists the failed suites and tests again, because a CI system may show only the end of the output.
summarize_failures() {
    local name
    while read -r _ name; do
        echo "FAILED $name"
        { grep -E -m 4 "$FAILURE_LINE" "$LOGS/$name.log" || tail -n 4 "$LOGS/$name.log"; } | cut -c1-300 | sed 's/^/    /'
    done < <(grep '^failed ' "$OUTCOMES")
}

# Runs the build, then the other suites in parallel, then dump-log, which reads the data that they wrote.
run_suites() {
    local suite cpu_bound=() clusters=() others=() last=()
    : >"$OUTCOMES"
    trap 'kill_trees $(jobs -p); exit 143' TERM INT
    for suite in "$@"; do
        case $suite in
            build) ;;
            # These run one at a time, which benchmarks require.
            clippy | macos | cargo-test | simulation | *-figures) cpu_bound+=("$suite") ;;
            dump-log) last+=("$suite") ;;
            chaos | cluster-* | link-* | chart-cluster | console | monitoring | security | rights | transactions-failover | groups-consumer-protocol | groups-share | groups-streams | remote-cluster | remote-lifecycle | cli-nodes) clusters+=("$suite") ;;
            *) others+=("$suite") ;;
        esac
    done
    # On a disk, other writers slow down a cluster's fsyncs. Use a single queue then, to halve the parallelism.
    if [ -z "${CLUSTERS_IN:-}" ]; then
        others=("${clusters[@]}" "${others[@]}")
        clusters=()
    fi
    # Download prerequisites during the build.
    install_early "${clusters[@]}" "${others[@]}" &
    if is_in build "$*"; then
        run_suite build &
        wait $!
        if grep -q "^failed build" "$OUTCOMES"; then
            echo "The build failed, so the other suites were not run."
            return
        fi
    fi
    # CPU-bound suites get a lower priority than suites that wait for a broker.
    (renice -n 10 -p $BASHPID >/dev/null && run_parallel 1 "${cpu_bound[@]}") &
    # Cluster suites keep the CPUs busy and the others mostly wait, so together they leave no core idle.
    run_parallel "$SUITES_AT_ONCE" "${clusters[@]}" &
    (
        # Do not join these with "&&": that would disable `set -e` inside the first call.
        run_parallel "$SUITES_AT_ONCE" "${others[@]}"
        run_parallel 1 "${last[@]}"
    ) &
    wait
}

# Installs the prerequisites of suites and ignores errors. Each suite installs them again and reports any error.
install_early() {
    local suite
    for suite in "$@"; do
        # A background job, because `|| true` on the subshell itself would disable `set -e` inside it.
        (install_for "$suite") </dev/null >/dev/null 2>&1 &
        wait $! || true
    done
}

# Runs suites, at most COUNT at a time: run_parallel COUNT SUITE...
run_parallel() {
    local free_slots=$1 suite
    shift
    for suite in "$@"; do
        if [ "$free_slots" = 0 ]; then
            wait -n || true
            free_slots=1
        fi
        free_slots=$((free_slots - 1))
        run_suite "$suite" &
    done
    wait
}

# Terminates processes and their descendants. Parents go first, so that they cannot start more children.
kill_trees() {
    local process children
    for process in "$@"; do
        children=$(ps -o pid= --ppid "$process" || true)
        kill "$process" 2>/dev/null || true
        # shellcheck disable=SC2086 # A list of process ids.
        kill_trees $children
    done
}

# Prints the results of a benchmark, and saves them under the date and commit.
record_figures() {
    mkdir -p "$CACHE/figures"
    cp "$LOGS/$1.log" "$CACHE/figures/$(date +%Y-%m-%d-%H%M)-$(git describe --always --dirty)-$1"
    sed 's/^/    /' "$LOGS/$1.log"
}

# Succeeds if a suite can only run Chronik's own nodes, so that --kafka does not apply.
is_chronik_only() {
    case $1 in
        crash | stored | chaos | cluster-* | cli-nodes | docs | console-proxy | foreign-directories | config | chart-cluster | packages | metrics | docker) ;;
        docker-figures | testcontainers | kafka-scripts | compare | link-* | remote-cluster | remote-lifecycle) ;;
        *) return 1 ;;
    esac
}

# Prints the totals of the last pytest run in a log, such as "20 passed, 1 skipped". Prints nothing for other logs.
pytest_totals() { sed -nE 's/^=+ ([0-9]+ [a-z]+.*) in [0-9.]+s.* =+$/\1/p' "$1" | tail -n 1; }

# Runs one suite. Prints a line with its outcome and duration, and the end of its log if it failed.
run_suite() {
    local name=$1 log="$LOGS/$1.log" started=$SECONDS code=0 totals user system duration TIMEFORMAT="%0U %0S"
    if [ "$BROKER" = kafka ] && is_chronik_only "$name"; then
        echo "SKIP $name (it starts and kills Chronik's own nodes)"
        echo "skipped $name" >>"$OUTCOMES"
        return
    fi
    # Do not use "||" or "if" here: they would disable `set -e` inside the subshell.
    set +e
    {
        time {
            (
                set -euo pipefail
                install_for "$name"
                execute_suite "$name"
            ) </dev/null >"$log" 2>&1
        }
    } 2>"$log.cpu"
    code=$?
    set -e
    read -r user system <"$log.cpu"
    rm "$log.cpu"
    duration="$((SECONDS - started)) s, CPU $((user + system)) s"
    totals=$(pytest_totals "$log")
    # pytest also exits with code 0 if it skipped every test.
    if [[ $code = 0 && -n $totals && $totals != *passed* ]]; then
        echo "SKIP $name ($(sed -nE 's/^SKIPPED \[[0-9]+\] [^ ]+ //p' "$log" | tail -n 1))"
        echo "skipped $name" >>"$OUTCOMES"
        return
    fi
    if [ $code = 0 ]; then
        echo "PASS $name ($duration${totals:+; $totals})"
        if [[ $name = *-figures ]]; then record_figures "$name"; fi
        echo "passed $name" >>"$OUTCOMES"
        return
    fi
    # pytest exits with code 5 if the selection is empty.
    if [ $code = 5 ] && grep -q '^=* test session starts' "$log"; then echo "error: no test was selected" >>"$log"; fi
    # Print the report in one write, because other suites print too. A crash or a timeout shows at the end of the log.
    printf '%s\n' "$(
        echo "FAIL $name (exit code $code after $duration; $log)"
        grep -E -m 40 "$FAILURE_LINE" "$log" | cut -c1-600 | sed 's/^/    /'
        echo "    --- end of the log"
        tail -n 40 "$log" | cut -c1-600 | sed 's/^/    /'
    )"
    echo "failed $name" >>"$OUTCOMES"
}
