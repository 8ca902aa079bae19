"""Namespaces of Linux, in which a test has mounts, ports or processes of its own."""

from __future__ import annotations

import os
import subprocess

from report import Skip


def unshare(*options: str) -> list[str]:
    """The beginning of a command that has its own mounts, and what the options add; skips where that is not allowed."""
    command = ["unshare", "--mount", *options, *(["--map-root-user"] if os.geteuid() else [])]
    tried = subprocess.run([*command, "true"], capture_output=True, text=True, check=False)
    if tried.returncode:
        raise Skip(f"this system gives no namespaces: {tried.stderr.strip()}")
    return command
