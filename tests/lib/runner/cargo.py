"""The Cargo builds that tests need. All test builds share one profile, so each crate compiles once (ADR 28)."""

from __future__ import annotations

import os
import re
from pathlib import Path

from prerequisites import ROOT

TARGET = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target")
# The names in `needs` markers that Cargo builds.
BUILDS = frozenset({"server", "simulator", "rust-tests"})

# If this variable is set, all builds of a run use Clippy as the compiler.
CLIPPY = "CHRONIK_CLIPPY"
# Builds the server and the simulator through two tests that run them, because tests enable features that a plain build
# does not.
_PROGRAMS = ("--test=launcher", "--test=command")


def test_build(*targets: str) -> list[str]:
    """Return the command that builds these targets, or all tests. With Clippy, that includes the benchmarks."""
    has_clippy = bool(os.environ.get(CLIPPY))
    # `--package` would resolve other features, and compile the dependencies again. Incremental compilation only slows
    # down a build that is made for a single run.
    return [
        "env",
        f"CARGO_INCREMENTAL={os.environ.get('CARGO_INCREMENTAL', '0')}",
        f"RUSTC_WORKSPACE_WRAPPER={ROOT}/scripts/lib/{'compile-with-clippy' if has_clippy else 'compile'}.sh",
        *("cargo", "test", "--workspace", "--locked", "--no-run"),
        *(targets or (["--all-targets"] if has_clippy else [])),
    ]


def program(name: str, is_release: bool) -> Path:
    """Return the path of a built program."""
    return TARGET / ("release" if is_release else "debug") / name


def build_commands(needs: set[str], released: set[str]) -> list[list[str]]:
    """Return the commands that build the members of `BUILDS` among `needs`; those in `released` as release builds."""
    tested = (needs & BUILDS) - released
    commands = [test_build() if "rust-tests" in tested else test_build(*_PROGRAMS)] if tested else []
    return commands + [
        ["cargo", "build", "--release", "--locked", f"--bin={name}"]
        for need, name in (("server", "chronik-server"), ("simulator", "chronik-sim"))
        if need in needs & released
    ]


def defines_test(name: str) -> bool:
    """Return whether this name, which may have a module path, looks like a Rust test or a planted bug."""
    function = re.escape(name.rpartition("::")[2])
    definition = re.compile(rf"\]\s+(async )?fn {function}\(| {function}: .* breaks ")
    return any(definition.search(path.read_text()) for path in ROOT.glob("crates/**/*.rs"))
