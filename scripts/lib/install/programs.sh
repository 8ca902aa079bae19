# shellcheck shell=bash
# Installs prebuilt programs. conda-forge's builds run on any distribution; Debian has the programs that it lacks.
#
# A `provide_` function does nothing if the machine has the programs, and otherwise adds them to .cache/bin.

# Creates .cache/bin/NAME, which runs a command: add_program NAME [VARIABLE=VALUE]... COMMAND...
add_program() {
    if [ -n "${is_dry_run:-}" ]; then return; fi
    local path=$CACHE/bin/$1 script=$'#!/bin/sh\n' quote="'\\''" word
    shift
    while [[ $1 =~ ^[A-Z_]+= ]]; do
        script+="export '${1//\'/"$quote"}'"$'\n'
        shift
    done
    [ -x "$1" ] || fail "the installed packages lack $1"
    script+="exec"
    for word in "$@"; do script+=" '${word//\'/"$quote"}'"; done
    script+=' "$@"'
    if [[ -x $path && $(<"$path") = "$script" ]]; then return; fi
    # Replace the file atomically, because a test may be running it.
    mkdir -p "$CACHE/bin"
    echo "$script" >"$path.$$"
    chmod +x "$path.$$"
    mv "$path.$$" "$path"
}

# Prints the path of a program in an installation: program_in DIRECTORY PROGRAM
program_in() { PATH=$1/usr/sbin:$1/sbin:$1/usr/bin:$1/bin type -P "$2" || echo "$1/bin/$2"; }

# conda-forge

# Installs packages into .cache/NAME: install_conda NAME PACKAGE...
install_conda() (
    local prefix=$CACHE/$1 stamp
    # A user without micromamba may link the programs into .cache/NAME/bin.
    if [[ -d $prefix/bin && ! -d $prefix/conda-meta ]]; then exit 0; fi
    stamp=$prefix/$(stamp_name <<<"${*:2}")
    begin "$stamp" conda micromamba
    rm -rf "$prefix"
    micromamba create --yes --quiet --root-prefix "$CACHE/mamba" --prefix "$prefix" \
        --override-channels --channel conda-forge "${@:2}"
    touch "$stamp"
)

# provide_from_conda PACKAGE=VERSION PROGRAM...
provide_from_conda() {
    local name=${1%%=*} program
    if machine_has "${@:2}"; then return; fi
    install_conda "$name" "$1"
    for program in "${@:2}"; do add_program "$program" "$(program_in "$CACHE/$name" "$program")"; done
}

# Debian's packages, unpacked without root

# Runs apt-get with the machine's sources and list of installed packages, but with its own state in .cache/apt.
private_apt_get() {
    mkdir -p "$CACHE"/apt/{lists,archives}/partial
    # The machine's hooks would update system-wide state.
    cat >"$CACHE/apt/apt.conf" <<END
#clear APT::Update::Pre-Invoke;
#clear APT::Update::Post-Invoke;
#clear APT::Update::Post-Invoke-Success;
Dir::State::Lists "$CACHE/apt/lists";
Dir::Cache "$CACHE/apt";
Dir::Cache::Archives "archives";
Dir::Cache::PkgCache "pkgcache.bin";
Debug::NoLocking "true";
APT::Sandbox::User "root";
Acquire::Languages "none";
Acquire::IndexTargets::deb::DEP-11::DefaultEnabled "false";
END
    apt-get --config-file "$CACHE/apt/apt.conf" -qq "$@"
}

# Unpacks a package, and those of its dependencies that the machine lacks, into .cache/debian/PACKAGE.
unpack_debian_package() (
    local root=$CACHE/debian/$1 archive
    begin "$root/installed" apt "apt:$1"
    rm -rf "$root" "$CACHE/apt/archives"
    # Mirrors delete replaced packages, so old lists are unusable.
    private_apt_get update
    private_apt_get install --download-only --reinstall --no-install-recommends "$1"
    mkdir -p "$root"
    for archive in "$CACHE"/apt/archives/*.deb; do dpkg-deb --extract "$archive" "$root"; done
    rm -rf "$CACHE/apt/archives"
    touch "$root/installed"
)

# Like add_program, with the libraries of an unpacked package: add_debian_program PACKAGE NAME ARGUMENT...
add_debian_program() {
    local directory libraries=$CACHE/debian/$1/usr/lib
    # libpulse finds its private library by an absolute path.
    for directory in "$CACHE/debian/$1"/{usr/,}lib/*-linux-gnu*{,/pulseaudio}; do
        if [ -d "$directory" ]; then libraries+=:$directory; fi
    done
    add_program "$2" "LD_LIBRARY_PATH=$libraries" "${@:3}"
}

# provide_from_debian PACKAGE PROGRAM...
provide_from_debian() {
    local program
    if machine_has "${@:2}"; then return; fi
    unpack_debian_package "$1"
    for program in "${@:2}"; do add_debian_program "$1" "$program" "$(program_in "$CACHE/debian/$1" "$program")"; done
}

provide_iptables() {
    local root=$CACHE/debian/iptables extensions
    if machine_has iptables; then return; fi
    unpack_debian_package iptables
    extensions=("$root"/usr/lib/*/xtables)
    add_debian_program iptables iptables "XTABLES_LIBDIR=${extensions[0]}" "$(program_in "$root" iptables-nft)"
}

provide_chromium() {
    local root=$CACHE/debian/chromium browser fonts=()
    if [ -n "${CHROMIUM:-}" ] || machine_has chromium; then return; fi
    for browser in google-chrome chromium-browser; do
        if machine_has $browser; then
            add_program chromium "$(type -P $browser)"
            return
        fi
    done
    unpack_debian_package chromium
    # Chromium cannot draw text without fonts. The unpacked configuration finds those below XDG_DATA_HOME.
    if [ -e "$root/etc/fonts/fonts.conf" ]; then
        fonts=("FONTCONFIG_PATH=$root/etc/fonts" "XDG_DATA_HOME=$root/usr/share")
    fi
    add_debian_program chromium chromium "${fonts[@]}" "$root/usr/lib/chromium/chromium"
}

provide_kerberos() {
    provide_from_debian krb5-kdc krb5kdc kdb5_util
    provide_from_debian krb5-admin-server kadmin.local
    provide_from_debian krb5-user kinit
}

provide_ssh() {
    provide_from_conda openssh=10 ssh ssh-keygen
    provide_from_debian dropbear-bin dropbear dropbearkey
}

# Debian's packages, installed system-wide for tests that need root anyway

as_root() {
    if [ "$EUID" = 0 ]; then "$@"; else sudo -n "$@"; fi
}

can_install_system_wide() { machine_has apt-get && as_root true 2>/dev/null; }

# Installs a package unless the machine has its program: install_system_wide PACKAGE PROGRAM
install_system_wide() (
    if machine_has "$2"; then exit 0; fi
    step_needs flock "system:$1"
    lock apt
    as_root apt-get update -q
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "$1"
)

# Installs Docker, each major version of Compose, and debootstrap for a base image. The tests report what is missing.
install_docker() {
    install_conda docker-compose-2 docker-compose=2.40.1
    install_conda docker-compose-5 docker-compose=5.5
    install_conda docker-buildx docker-buildx=0.29
    can_install_system_wide || return 0
    install_system_wide docker.io docker || true
    install_system_wide docker.io dockerd || true
    install_system_wide docker-compose docker-compose || true
    install_system_wide iptables iptables || true
    install_system_wide debootstrap debootstrap || true
}

install_packaging_tools() {
    install_system_wide dpkg-dev dpkg-shlibdeps
    install_system_wide lintian lintian
    install_system_wide systemd systemd-analyze
    # The tests run these in an overlay of the root file system, with the system's PATH.
    install_system_wide iproute2 ip
    install_system_wide kcat kcat
    install_system_wide logrotate logrotate
    install_system_wide xfsprogs mkfs.xfs
}
