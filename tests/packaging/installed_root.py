"""A disposable copy of this machine, in which a test installs packages and starts the service."""

from __future__ import annotations

import os
import shlex
import subprocess
from pathlib import Path

from namespaces import unshare

from prerequisites import MissingPrerequisite, program

STAND_INS = Path(__file__).with_name("stand_ins")
PATH = "/stand_ins:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
# Creates the root directory below $1, and enters it. Changes to the system directories go to a tmpfs. The checkout and
# the user's files are not visible.
NEW_ROOT = f"""
mount -t tmpfs root "$1"
cd "$1"
mkdir root && cd root
for it in bin etc lib lib64 sbin usr var; do
    if [ -L /$it ]; then
        cp -P /$it .
    elif [ -d /$it ]; then
        mkdir $it ../$it.upper ../$it.work
        mount -t overlay overlay -o lowerdir=/$it,upperdir=../$it.upper,workdir=../$it.work $it
    fi
done
mkdir dev proc run tmp
chmod 1777 tmp
mount -t proc proc proc
cp -R {shlex.quote(str(STAND_INS))} stand_ins
"""
SETUP = f"""
ip link set lo up
{NEW_ROOT}
mount --rbind /dev dev
mkdir packages
mount --bind -r "$2" packages
exec chroot . bash -euxo pipefail -c "$3"
"""


def run_in_new_root(directory: Path, packages: Path, script: str) -> str:
    """Run a bash script as root, with `packages` at /packages and with its own network. Return its output."""
    if os.geteuid():
        raise MissingPrerequisite("installing a package needs root")
    program("ip", "iproute2")
    isolate = unshare("--net", "--pid", "--fork", "--kill-child")
    command = [*isolate, "sh", "-ec", SETUP, "sh", str(directory), str(packages), script]
    return subprocess.run(command, env={"PATH": PATH}, stdout=subprocess.PIPE, text=True, check=True).stdout
