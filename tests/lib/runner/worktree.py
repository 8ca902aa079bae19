"""Runs scripts/test on the current commit in another worktree, so that editing can continue."""

from __future__ import annotations

import hashlib
import os
import subprocess
from pathlib import Path
from typing import NoReturn

from .journal import clean_tree, git
from .steps import StepFailed, UsageError, claim


def prepare() -> Path:
    """Check out the current commit, and return the directory. It stays, with its builds, for the next run."""
    if clean_tree() is None:
        raise UsageError("--detach tests the current commit, and needs a clean Git checkout; commit your changes")
    name = hashlib.sha256(bytes(Path.cwd())).hexdigest()[:8]
    directory = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "chronik/worktrees" / name
    directory.parent.mkdir(parents=True, exist_ok=True)
    os.set_inheritable(claim(directory.with_suffix(".lock"), directory), True)
    update = ["-C", str(directory), "checkout"] if directory.exists() else ["worktree", "add", str(directory)]
    command = ["git", *update, "--quiet", "--force", "--detach", str(git("rev-parse", "HEAD"))]
    if subprocess.run(command, check=False).returncode:
        raise StepFailed(f"cannot check out the commit in {directory}; delete that directory and try again")
    return directory


def run_detached(arguments: list[str]) -> NoReturn:
    """Replace this process with the worktree's runner, which inherits the worktree's lock."""
    directory = prepare()
    print(f"Running in {directory}", flush=True)
    # A build in this checkout must not replace the binaries under test.
    os.environ.pop("CARGO_TARGET_DIR", None)
    os.execv(directory / "scripts/test", [f"{directory}/scripts/test", *arguments])
