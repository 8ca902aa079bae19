"""Runs commands whose exit code is the result of a test."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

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


def cargo_messages(command: list[str]) -> list[dict[str, Any]]:
    """Run a build, and return Cargo's messages. It repeats the warnings of targets that are already built."""
    done = subprocess.run([*command, "--message-format=json"], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    return [json.loads(line) for line in done.stdout.splitlines()]
