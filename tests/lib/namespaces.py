"""Namespaces of Linux, in which a test has mounts, ports or processes of its own."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys

from report import Skip


def unshare(*options: str) -> list[str]:
    """The beginning of a command that has its own mounts, and what the options add; skips where that is not allowed."""
    command = ["unshare", "--mount", *options, *(["--map-root-user"] if os.geteuid() else [])]
    tried = subprocess.run([*command, "true"], capture_output=True, text=True, check=False)
    if tried.returncode:
        raise Skip(f"this system gives no namespaces: {tried.stderr.strip()}")
    return command


def restart_on_own_loopback() -> None:
    """Run this program anew in a network that has a loopback and nothing else, where the system gives one."""
    mark = "TESTS_HAVE_OWN_LOOPBACK"
    if mark in os.environ:
        return
    with contextlib.suppress(Skip):
        command = [*unshare("--net"), "sh", "-c", 'PATH=$PATH:/usr/sbin ip link set lo up && exec "$@"', "sh"]
        os.execvpe(command[0], [*command, sys.executable, *sys.argv], os.environ | {mark: "1"})
