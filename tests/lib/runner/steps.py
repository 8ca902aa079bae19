"""The steps before the tests: checking toolchains, collecting, installing and building."""

from __future__ import annotations

import fcntl
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from .cases import Case
from .processes import POLL_INTERVAL_S, ProcessTree, terminate
from .report import Report
from prerequisites import CACHE, ROOT

LOGS = CACHE / "logs"
INSTALLER = str(ROOT / "scripts/install-test-tools")
# These limits only catch hangs: they are far above what a busy machine takes.
STEP_SILENCE_MAX_S, COLLECTION_TIMEOUT_S = 3600, 600
# pytest's exit code if options such as `-k` leave no test.
NO_TESTS_COLLECTED = 5


class StepFailed(Exception):
    """A step has failed, so no test can run."""


class UsageError(Exception):
    """The command line selects no test, or cannot run now."""


def claim(lock: Path, directory: Path) -> int:
    """Reserve a directory until this process exits, and return the descriptor of its lock."""
    descriptor = os.open(lock, os.O_WRONLY | os.O_CREAT)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise UsageError(f"another run is using {directory}; wait for it, or use another checkout") from None
    return descriptor


def python_of(environment: str) -> Path:
    """Return the interpreter of an installed Python environment."""
    return CACHE / "venv" / environment / "bin/python"


def known_prerequisites() -> set[str]:
    """Return the names that the installer accepts."""
    return set(subprocess.check_output([INSTALLER, "--list"], text=True).split())


def install(arguments: Iterable[str]) -> None:
    """Run the installer in the foreground, and exit with its code if it fails. It prints the cause."""
    if code := subprocess.run([INSTALLER, *arguments], check=False).returncode:
        raise SystemExit(code)


def check_toolchains(prerequisites: Iterable[str]) -> None:
    """Exit if this machine lacks a toolchain that the prerequisites need."""
    install(["--check", *prerequisites])


def collect(python: Path, options: Sequence[str] = ()) -> list[Case]:
    """Return the tests of all tiers."""
    with tempfile.TemporaryDirectory() as directory:
        described = Path(directory) / "cases.json"
        command = [str(python), "-m", "pytest", "--collect-only", "-qqq", f"--describe={described}", *options]
        done = subprocess.run(command, capture_output=True, text=True, timeout=COLLECTION_TIMEOUT_S, check=False)
        if done.returncode not in (0, NO_TESTS_COLLECTED):
            raise StepFailed(f"pytest cannot collect the tests\n{done.stdout[-4000:]}{done.stderr}")
        return [Case(**fields) for fields in json.loads(described.read_text())]


def run_steps(steps: Mapping[str, list[list[str]]], report: Report, silence_max_s: float = STEP_SILENCE_MAX_S) -> None:
    """Run the named steps in parallel, and the commands of each step in order. Stop at the first failure."""
    remaining = {name: iter(commands) for name, commands in steps.items()}
    running: dict[str, ProcessTree] = {}

    def advance(name: str) -> None:
        running.pop(name, None)
        if command := next(remaining[name], None):
            running[name] = ProcessTree(command, LOGS / f"{name}.log")

    try:
        for name in steps:
            advance(name)
        while running:
            report.progress_if_silent(
                lambda: "; ".join(f"{name}: {tree.log_tail(1).strip()[:80]}" for name, tree in running.items())
            )
            time.sleep(POLL_INTERVAL_S)
            for name, tree in list(running.items()):
                if (code := tree.exit_code()) == 0:
                    report.progress(f"DONE {name} ({tree.duration()})")
                    advance(name)
                elif code is not None:
                    raise StepFailed(f"{name} failed with exit code {code}; see {tree.log}\n{tree.log_tail(60)}")
                elif tree.silence_s() > silence_max_s:
                    stacks = tree.native_stacks()
                    raise StepFailed(f"{name} has printed nothing for {silence_max_s} s; see {tree.log}\n{stacks}")
    finally:
        terminate(list(running.values()))
