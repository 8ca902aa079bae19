"""Runs a command whose exit code is the result of a test."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from prerequisites import ROOT

FAILURE_LINES_MAX = 80


def run(*command: str | Path, cwd: Path = ROOT, variables: dict[str, str] | None = None) -> str:
    """Return the command's output, or fail the test with the end of it."""
    __tracebackhide__ = True
    done = subprocess.run(
        command,
        cwd=cwd,
        env={**os.environ, **(variables or {})},
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        errors="replace",
        check=False,
    )
    print(done.stdout)
    if done.returncode:
        tail = "\n".join(done.stdout.splitlines()[-FAILURE_LINES_MAX:])
        pytest.fail(f"exit code {done.returncode}: {' '.join(map(str, command))[:200]}\n{tail}", pytrace=False)
    return done.stdout
