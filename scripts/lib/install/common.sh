# shellcheck shell=bash
# Stamps, locks and dry runs for scripts/install-test-tools.
#
# Each installation step is a subshell that calls `begin` first, and creates its stamp file last. An interrupted step
# therefore starts again. In a dry run, steps change nothing, and print only the names of their toolchains.

fail() {
    echo "error: $1" >&2
    exit 1
}

# Succeeds if the machine has all these programs. Those in .cache/bin do not count, because they may be outdated.
machine_has() {
    local program path
    for program in "$@"; do
        path=$(type -P "$program") || return 1
        if [ "${path%/*}" -ef "$CACHE/bin" ]; then return 1; fi
    done
}

# Declares toolchains that the tests run, which --check reports even if there is nothing to install.
tests_need() {
    if [ -n "${is_check:-}" ]; then printf '%s\n' "$@"; fi
}

# Declares the toolchains of a step. In a dry run, this exits the step.
step_needs() {
    if [ -n "${is_dry_run:-}" ]; then
        printf '%s\n' "$@"
        exit 0
    fi
}

# Takes a lock until the step exits: lock NAME
lock() {
    local descriptor
    mkdir -p "$CACHE/locks"
    exec {descriptor}>"$CACHE/locks/$1"
    flock "$descriptor"
}

# Exits the step if its stamp exists, and otherwise returns with the lock held: begin STAMP LOCK TOOLCHAIN...
begin() {
    if [ -e "$1" ]; then exit 0; fi
    step_needs flock "${@:3}"
    lock "$2"
    if [ -e "$1" ]; then exit 0; fi
}

# Prints the name of the stamp for an installation from the content of standard input.
stamp_name() { echo "installed-$(sha256sum | cut -c1-16)"; }

# Prints the name of the stamp for a build of the Go or Rust sources in a directory.
stamp_name_of_sources() {
    find "$1" -name target -prune -o -regextype posix-extended -regex '.*\.(go|mod|sum|rs|toml|lock)' -print0 |
        LC_ALL=C sort -z | xargs -0 sha256sum | stamp_name
}
