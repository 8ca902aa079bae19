"""Linux namespaces, which give a test its own mounts, ports or processes.

A test that calls `unshare` has the marker `namespaces`. A test that mounts file systems or changes the network in its
own process has the marker `privileged`, and runs through `tests/lib/as-namespace-root`.
"""

from __future__ import annotations

import os
import subprocess

from prerequisites import MissingPrerequisite, program


def require_privileges(operation: str) -> None:
    """Fail with the remedy unless this process is root, on the machine or in a user namespace."""
    if os.geteuid():
        raise MissingPrerequisite(
            f"cannot {operation} without privileges; run this command through `tests/lib/as-namespace-root`, "
            "as scripts/test does for tests with the marker `privileged`"
        )


def unshare(*options: str) -> list[str]:
    """Return a command prefix that creates a mount namespace, and any others that the `unshare` options name."""
    command = [program("unshare", "util-linux"), "--mount", *options, *(["--map-root-user"] if os.geteuid() else [])]
    attempt = subprocess.run([*command, "true"], capture_output=True, text=True, check=False)
    if attempt.returncode:
        raise MissingPrerequisite(
            f"cannot create namespaces ({attempt.stderr.strip()}); run as root, or allow unprivileged user namespaces"
        )
    return command
