"""A disposable copy of this machine, in which a test installs packages and starts the service."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from namespaces import unshare

from prerequisites import MissingPrerequisite, program

# Changes to the system directories go to a tmpfs. The checkout and the user's files are not visible.
SETUP = """
ip link set lo up
mount -t tmpfs root "$1"
cd "$1"
mkdir root && cd root
for name in bin etc lib lib64 sbin usr var; do
    if [ -L /$name ]; then
        cp -P /$name .
    elif [ -d /$name ]; then
        mkdir $name ../$name.upper ../$name.work
        mount -t overlay overlay -o lowerdir=/$name,upperdir=../$name.upper,workdir=../$name.work $name
    fi
done
mkdir dev proc run tmp packages
chmod 1777 tmp
mount --rbind /dev dev
mount -t proc proc proc
mount --bind -r "$2" packages
exec chroot . bash -euxo pipefail -c "$3"
"""

# `start_service UNIT` does what systemd does with the unit's user, directories and command.
FUNCTIONS = """
start_service() {
    setting() { sed -n "s/^$2=//p" "$1"; }
    install -d -o "$(setting $1 User)" -m "$(setting $1 StateDirectoryMode)" "/var/lib/$(setting $1 StateDirectory)"
    install -d -o "$(setting $1 User)" -m "$(setting $1 LogsDirectoryMode)" "/var/log/$(setting $1 LogsDirectory)"
    env -i -C "$(setting $1 WorkingDirectory)" /usr/bin/setpriv --reuid "$(setting $1 User)" \\
        --regid "$(setting $1 Group)" --clear-groups --no-new-privs $(setting $1 ExecStart) >&2 &
    service=$!
    chronik status --wait 5m
}
stop_service() { kill $service; wait $service; }
"""


def run_in_new_root(directory: Path, packages: Path, script: str) -> str:
    """Run a bash script as root, with `packages` at /packages and with its own network. Return its output."""
    if os.geteuid():
        raise MissingPrerequisite("installing a package needs root")
    program("ip", "iproute2")
    isolate = unshare("--net", "--pid", "--fork", "--kill-child")
    command = [*isolate, "sh", "-ec", SETUP, "sh", str(directory), str(packages), FUNCTIONS + script]
    environment = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"}
    return subprocess.run(command, env=environment, stdout=subprocess.PIPE, text=True, check=True).stdout
