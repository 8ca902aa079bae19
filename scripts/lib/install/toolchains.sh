# shellcheck shell=bash
# Checks the toolchains, which the machine must provide. A check prints one line for each problem, with its remedy.

PYTHON_VERSION_MIN=3.14
JDK_VERSION_MIN=25
MAVEN_VERSION_MIN=3.10
NODE_VERSION_MIN=26

# Prints the first version number in a command's output, or nothing if the command fails.
version_of() {
    local output
    output=$("$@" 2>/dev/null </dev/null) || return 0
    # A number after a bracket is a color code, which Maven prints even in batch mode.
    if [[ $output =~ (^|[^[0-9])([0-9]+(\.[0-9]+)*) ]]; then echo "${BASH_REMATCH[2]}"; fi
}

# Compares versions: is_at_least VERSION MINIMUM
is_at_least() { printf '%s\n' "$2" "$1" | sort --version-sort --check=quiet; }

# check_version TITLE MINIMUM REMEDY COMMAND...
check_version() {
    local version
    version=$(version_of "${@:4}")
    if [ -z "$version" ]; then
        echo "$1 $2 or later is not installed, or '${*:4}' fails; $3"
    elif ! is_at_least "$version" "$2"; then
        echo "$1 $version is older than $2; $3"
    fi
}

# check_program PROGRAM REMEDY
check_program() { machine_has "$1" || echo "$1 is not installed; $2"; }

# Prints the remedy for a toolchain that distributions package: from_distribution DEBIAN-PACKAGE
from_distribution() { echo "install your distribution's package (Debian: $1)"; }

# Prints the remedy for a toolchain that is too old in most distributions: from_site URL
from_site() { echo "install it from $1, and add its bin directory to PATH"; }

check_rust() {
    local remedy="install rustup from https://rustup.rs, and add ~/.cargo/bin to PATH"
    if machine_has rustup; then remedy="run 'rustup toolchain install' in the checkout"; fi
    # rustup would otherwise download the toolchain of rust-toolchain.toml.
    RUSTUP_AUTO_INSTALL=0 check_version Rust "$(version_of grep ^rust-version Cargo.toml)" "$remedy" cargo --version
}

# Checks a subcommand of Cargo, unless Cargo itself is missing: check_component SUBCOMMAND
check_component() {
    local name=${1/fmt/rustfmt}
    RUSTUP_AUTO_INSTALL=0 cargo --version &>/dev/null || return 0
    cargo "$1" --version &>/dev/null || echo "$name is not installed; run 'rustup component add $name'"
}

check_jdk() {
    local remedy
    remedy=$(from_site https://adoptium.net)
    check_version JDK $JDK_VERSION_MIN "$remedy" java --version
    if machine_has java; then check_program javac "$remedy"; fi
}

# check_commit COMMIT
check_commit() {
    if ! machine_has git || git cat-file -e "$1^{commit}" 2>/dev/null; then return; fi
    if [ "$(git rev-parse --is-shallow-repository 2>/dev/null)" = true ]; then
        echo "this shallow clone lacks commit $1; run 'git fetch --unshallow'"
    else
        echo "this checkout lacks commit $1; use a full Git clone"
    fi
}

# Checks that a Debian package can be downloaded and unpacked: check_apt PACKAGE
check_apt() {
    local remedy
    remedy=$(from_distribution "$1")
    if [ "$1" = chromium ]; then remedy="install Chromium or Chrome, or set CHROMIUM to its path"; fi
    if ! machine_has apt-get dpkg-deb; then
        echo "$1 is not installed, and unpacking it needs apt-get and dpkg-deb; $remedy"
    elif [ "$1" = chromium ] && grep -qsx ID=ubuntu /etc/os-release; then
        echo "chromium is not installed, and Ubuntu has it only as a snap; $remedy"
    fi
}

check_toolchain() {
    case $1 in
        rust) check_rust ;;
        component:*) check_component "${1#*:}" ;;
        pip) echo "Python has neither pip $PIP_VERSION_MIN nor ensurepip; $(from_distribution python3-venv)" ;;
        cc | gcc) check_program "$1" "$(from_distribution build-essential)" ;;
        python) check_version Python $PYTHON_VERSION_MIN "$(from_site https://www.python.org/downloads)" python3 -V ;;
        jdk) check_jdk ;;
        maven) check_version Maven $MAVEN_VERSION_MIN "$(from_site https://maven.apache.org)" mvn --batch-mode --version ;;
        node) check_version Node.js $NODE_VERSION_MIN "$(from_site https://nodejs.org)" node --version ;;
        npm) check_program npm "$(from_site https://nodejs.org)" ;;
        git) check_program git "$(from_distribution git)" ;;
        rustup) check_program rustup "$(from_site https://rustup.rs)" ;;
        go)
            check_version Go "$(version_of grep '^go ' tests/clients/go/go.mod)" "$(from_site https://go.dev/dl)" go version
            ;;
        micromamba) check_program micromamba "install it as https://mamba.readthedocs.io describes, and add it to PATH" ;;
        ps) check_program ps "$(from_distribution procps)" ;;
        checkout) [ -e .git ] || echo "this directory is not a Git checkout; run the tests in a clone" ;;
        flock) check_program flock "$(from_distribution util-linux)" ;;
        commit:*) check_commit "${1#*:}" ;;
        apt:*) check_apt "${1#*:}" ;;
        system:*) can_install_system_wide || echo "${1#*:} is not installed; as root, $(from_distribution "${1#*:}")" ;;
        *) echo "toolchain '$1' has no check in ${BASH_SOURCE[0]}" ;;
    esac
}

# Checks the toolchains that standard input names, in parallel. Reports all problems, and fails if there is one.
check_toolchains() {
    local toolchain problems
    mapfile -t problems < <(
        while read -r toolchain; do
            if [ -n "$toolchain" ]; then check_toolchain "$toolchain" & fi
        done | sort -f
    )
    if [ ${#problems[@]} = 0 ]; then return; fi
    printf 'error: %s\n' "${problems[@]}" >&2
    return 1
}
