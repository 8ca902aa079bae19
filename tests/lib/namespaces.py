"""Linux namespaces, which give a test its own mounts, ports or processes."""

from __future__ import annotations

import os
import subprocess

from prerequisites import MissingPrerequisite, program


def unshare(*options: str) -> list[str]:
    """Return a command prefix that creates a mount namespace, and any others that the `unshare` options name."""
    command = [program("unshare", "util-linux"), "--mount", *options, *(["--map-root-user"] if os.geteuid() else [])]
    attempt = subprocess.run([*command, "true"], capture_output=True, text=True, check=False)
    if attempt.returncode:
        raise MissingPrerequisite(
            f"cannot create namespaces ({attempt.stderr.strip()}); run as root, or allow unprivileged user namespaces"
        )
    return command
