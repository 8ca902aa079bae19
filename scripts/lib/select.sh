# shellcheck shell=bash
# Resolves the names on the command line of scripts/test: stages, suites and single tests.

# The suites to run, in order.
SELECTED_SUITES=()
# For suites of which only some tests run: their pytest node ids, or for cargo-test their names, one per line.
declare -A SELECTED_TESTS

add_suites() {
    local suite
    for suite in "$@"; do
        # Stages share suites, such as the build. Each runs once.
        is_in "$suite" "${SELECTED_SUITES[*]}" || SELECTED_SUITES+=("$suite")
    done
}

# Selects one test of a suite: add_test SUITE TEST
add_test() {
    # shellcheck disable=SC2046 # A list of words.
    add_suites $(with_build "$1")
    SELECTED_TESTS[$1]+=$2$'\n'
}

# Prints the packages that define a Rust function. The name may have a module path.
packages_defining() {
    [[ $1 =~ ^[a-zA-Z0-9_:]+$ ]] || return 0
    # The second form is a row in the simulator's table of planted bugs, from which a macro generates a test.
    { grep -rlE --include='*.rs' "\bfn ${1##*:}\(|^ +${1##*:} at [0-9]+:" crates || true; } | cut -d/ -f2 | sort -u
}

# Selects the Python tests with a name, in each suite that contains them. Sets `is_found` if there are any.
select_python_tests() {
    local ids id suite path
    install_prerequisites python
    ids=$("$PYTHON" tests/lib/find_tests.py "$1" ${is_long:+--long})
    [ -n "$ids" ] || return 0
    while read -r id; do
        is_found=
        for suite in $(all_suites); do
            for path in ${SUITE_PATHS[$suite]:-}; do
                if [[ $id = "$path" || $id = "$path"[/:[]* ]]; then
                    add_test "$suite" "$id"
                    is_found=1
                fi
            done
        done
        [ -n "$is_found" ] || usage_error "$id is in no suite; declare it in scripts/lib/suites.sh"
    done <<<"$ids"
}

# Fills SELECTED_SUITES and SELECTED_TESTS, or exits if a name is unknown: select_suites NAME...
select_suites() {
    local name suite is_found known whole_suites=()
    known="$STAGES $(all_suites)"
    for name in "$@"; do
        if is_in "$name" "$known"; then
            for suite in $(suites_of "$name"); do
                if [ -z "$is_long" ] && [ "$suite" != "$name" ] && is_in "$suite" "$LONG_SUITES"; then continue; fi
                add_suites "$suite"
                whole_suites+=("$suite")
            done
            continue
        fi
        is_found=
        select_python_tests "$name"
        if [ -z "$is_found" ]; then
            [ -n "$(packages_defining "$name")" ] ||
                usage_error "no stage, suite or test is named '$name'; scripts/test --list shows the stages and suites"
            add_test cargo-test "$name"
        fi
    done
    for suite in "${whole_suites[@]}"; do unset "SELECTED_TESTS[$suite]"; done
}

# Installs prerequisites, given by their own names or by stages and suites: install_named NAME...
install_named() {
    local name suite
    for name in "$@"; do
        if is_in "$name" "$STAGES $(all_suites)"; then
            for suite in $(suites_of "$name"); do install_for "$suite"; done
        else
            install_prerequisites "$name"
        fi
    done
}
