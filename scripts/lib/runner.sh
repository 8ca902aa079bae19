# shellcheck shell=bash
# Runs units side by side, and notes how each has ended.

# One line for each unit that has ended: passed, failed or skipped, and its name.
OUTCOMES=$LOGS/outcomes

# How many units have ended so.
count() { grep -c "^$1 " "$OUTCOMES" || true; }

# Whether /dev/shm has room for the data of all clusters that run at once.
has_memory_for_clusters() {
    local free_kib
    free_kib=$(df --output=avail /dev/shm 2>/dev/null | tail -n 1)
    [ -w /dev/shm ] && [ "${free_kib:-0}" -ge $((2 << 20)) ]
}

# Say once more, in short, which units and cases have failed: a CI may show only the end of a long output.
repeat_failures() {
    local name
    while read -r _ name; do
        echo "FAILED $name"
        { grep -E -m 4 '^not ok|^error|\.\.\. FAILED$' "$LOGS/$name.log" || tail -n 4 "$LOGS/$name.log"; } | cut -c1-300 | sed 's/^/    /'
    done < <(grep '^failed ' "$OUTCOMES")
}

# Run the build, then the units that need it side by side, then what looks at what those have left.
run_units() {
    local unit computing=() clusters=() others=() last=()
    : >"$OUTCOMES"
    trap 'end_all $(jobs -p); exit 143' TERM INT
    for unit in "$@"; do
        case $unit in
            build) ;;
            # Figures are taken one after the other.
            clippy | cargo-test | simulation | *-figures) computing+=("$unit") ;;
            dump-log) last+=("$unit") ;;
            chaos | cluster-* | console | monitoring | security | rights | transactions-failover | cli-nodes) clusters+=("$unit") ;;
            *) others+=("$unit") ;;
        esac
    done
    # Clusters on a disk are slow to sync where others write to it: they get no company.
    if [ -z "${CLUSTERS_IN:-}" ]; then
        others=("${clusters[@]}" "${others[@]}")
        clusters=()
    fi
    # Downloads go on beside the build.
    install_early "${clusters[@]}" "${others[@]}" &
    if is_in build "$*"; then
        run_unit build &
        wait $!
        if grep -q "^failed build" "$OUTCOMES"; then
            echo "There is nothing to test: the other units are left out."
            return
        fi
    fi
    # What computes gives way to what waits for a broker.
    (renice -n 10 -p $BASHPID >/dev/null && at_once 1 "${computing[@]}") &
    # Clusters keep the processors busy, and the others mostly wait: side by side they leave no core idle.
    at_once "$SUITES_AT_ONCE" "${clusters[@]}" &
    (
        # Not joined by "&&", behind which bash would go on after commands that fail.
        at_once "$SUITES_AT_ONCE" "${others[@]}"
        at_once 1 "${last[@]}"
    ) &
    wait
}

# Install what units need, quietly: they do it again when they run, and fail where it fails.
install_early() {
    local unit
    for unit in "$@"; do
        (install_for "$unit") </dev/null >/dev/null 2>&1 || true
    done
}

# Run units, so many at once: at_once COUNT UNIT…
at_once() {
    local room=$1 unit
    shift
    for unit in "$@"; do
        if [ "$room" = 0 ]; then
            wait -n || true
            room=1
        fi
        room=$((room - 1))
        run_unit "$unit" &
    done
    wait
}

# End processes and all that they have started, the first ones first, since they would start more.
end_all() {
    local process below
    for process in "$@"; do
        below=$(ps -o pid= --ppid "$process" || true)
        kill "$process" 2>/dev/null || true
        # shellcheck disable=SC2086 # These are several.
        end_all $below
    done
}

# Print what a unit has measured, and keep it by commit.
record_figures() {
    mkdir -p "$CACHE/figures"
    cp "$LOGS/$1.log" "$CACHE/figures/$(date +%Y-%m-%d-%H%M)-$(git describe --always --dirty)-$1"
    sed 's/^/    /' "$LOGS/$1.log"
}

# Run one unit: one line with its outcome and what it took, and the end of its log if it failed.
run_unit() {
    local name=$1 log="$LOGS/$1.log" started=$SECONDS code=0 skips user system took TIMEFORMAT="%0U %0S"
    if [ "$BROKER" = kafka ] && [[ $name = crash || $name = stored || $name = chaos || $name = cluster-* || $name = cli-nodes || $name = docs || $name = foreign-directories || $name = metrics || $name = docker ]]; then
        echo "SKIP $name (it starts and kills Chronik's own nodes)"
        echo "skipped $name" >>"$OUTCOMES"
        return
    fi
    # Not behind "||" or "if", where bash would go on after commands that fail.
    set +e
    {
        time {
            (
                set -euo pipefail
                install_for "$name"
                execute_unit "$name"
            ) </dev/null >"$log" 2>&1
        }
    } 2>"$log.processor"
    code=$?
    set -e
    read -r user system <"$log.processor"
    rm "$log.processor"
    took="$((SECONDS - started)) s, $((user + system)) s of a processor"
    if [ $code = 77 ]; then
        echo "SKIP $name ($(grep '^skip' "$log" | tail -n 1))"
        echo "skipped $name" >>"$OUTCOMES"
        return
    fi
    if [ $code = 0 ]; then
        skips=$(grep -c '^skip ' "$log" || true)
        [ "$skips" = 0 ] && skips="" || skips=", $skips skipped"
        echo "PASS $name ($took$skips)"
        if [[ $name = *-figures ]]; then record_figures "$name"; fi
        echo "passed $name" >>"$OUTCOMES"
        return
    fi
    # In one piece, since others end meanwhile: the cases that failed, then the end, which is where a crash or a time
    # limit shows.
    printf '%s\n' "$(
        echo "FAIL $name (exit code $code after $took; $log)"
        grep '^not ok' "$log" | cut -c1-600 | sed 's/^/    /'
        echo "    --- end of the log"
        tail -n 40 "$log" | cut -c1-600 | sed 's/^/    /'
    )"
    echo "failed $name" >>"$OUTCOMES"
}
