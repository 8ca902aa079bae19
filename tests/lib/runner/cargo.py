"""The Cargo builds that tests need: the plain one of `cargo run`, or the optimized one of CI (ADR 28)."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Sequence
from pathlib import Path

from prerequisites import ROOT

TARGET = ROOT / (os.environ.get("CARGO_TARGET_DIR") or "target")
# The names in `needs` markers that Cargo builds.
BINARIES = {"server": ("chronik-server", "chronik"), "simulator": ("chronik-sim",), "checker": ("chronik-history",)}
BUILDS = frozenset({*BINARIES, "rust-tests"})
# The variable that selects a run's build, and its values.
MODE, PLAIN, OPTIMIZED = "TEST_BUILD", "plain", "optimized"
# Cargo resolves the features of these apart, so they cannot use chronik-features.
BUILD_TIME_CRATES = ("chronik-build-info", "chronik-protocol-gen", "protobuf-build")
ALL_TARGETS = ("--workspace", "--all-targets")


def is_optimized() -> bool:
    """Return whether this run compiles with Clippy, and optimizes the busiest libraries."""
    return os.environ.get(MODE) == OPTIMIZED


def command(*arguments: str) -> list[str]:
    """Return a Cargo command that uses this run's build."""
    # Incremental compilation only slows down a build that is made for a single run.
    optimized = ["env", "CARGO_INCREMENTAL=0", f"RUSTC_WORKSPACE_WRAPPER={ROOT}/scripts/lib/compile.sh"]
    return [*(optimized if is_optimized() else []), "cargo", *arguments]


def test_build(targets: Sequence[str]) -> list[str]:
    """Return the command that builds the test programs that these Cargo options select, or all without options."""
    return command("test", "--locked", "--no-run", *(targets or ALL_TARGETS))


def release_profile(name: str) -> str:
    """Return the profile of a program's release build. The simulator keeps its assertions and overflow checks."""
    return "checked" if name == "chronik-sim" else "release"


def program(name: str, is_release: bool) -> Path:
    """Return the path of a built program."""
    return TARGET / (release_profile(name) if is_release else "debug") / name


def build_commands(needs: set[str], released: set[str], rust_targets: Iterable[Sequence[str]]) -> list[list[str]]:
    """Return the commands that build these Rust tests, and the binaries of `needs`: those in `released` for release."""

    def binaries(names: set[str]) -> list[str]:
        return [f"--bin={binary}" for name in sorted(names) for binary in BINARIES.get(name, ())]

    selections = sorted(set(map(tuple, rust_targets)))
    # The optimized broker takes one core for minutes, in which the others can compile the tests of later tiers.
    if () in selections or (selections and is_optimized()):
        commands = [test_build(())]
    else:
        packages = tuple(selection[0] for selection in selections if len(selection) == 1)
        commands = [test_build(it) for it in [packages, *(it for it in selections if len(it) > 1)] if it]
    if options := binaries(needs - released):
        commands.append(command("build", "--locked", *options))
    for name in sorted(needs & released):
        profile = release_profile(BINARIES[name][0])
        commands.append(["cargo", "build", f"--profile={profile}", "--locked", *binaries({name})])
    return commands


def targets_defining(name: str) -> list[str]:
    """Return Cargo's options for the programs with this Rust test or planted bug. The name may have a module path."""
    function = name.rpartition("::")[2]
    definition = re.compile(rf"\]\s+(async )?fn {re.escape(function)}\(| {re.escape(function)}: .* breaks ")
    options = set()
    for path in ROOT.glob("crates/*/*/**/*.rs"):
        if function in (text := path.read_text()) and definition.search(text):
            crate, directory, first, *_ = path.relative_to(ROOT / "crates").parts
            is_program = first.endswith(".rs") or (ROOT / "crates" / crate / directory / first / "main.rs").exists()
            target = "--lib" if directory == "src" else f"--test={Path(first).stem}" if is_program else "--tests"
            options |= {f"--package={crate}", target}
    return sorted(options)
