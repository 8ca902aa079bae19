"""Finds the tests that the names on the command line refer to."""

from __future__ import annotations

import os
from pathlib import Path

from . import cargo
from .cases import Case, members, select
from .steps import UsageError, collect, python_of

RUST_TESTS = "tests/workspace/test_rust.py"


def files_defining(name: str) -> list[str]:
    """Return the paths to collect for a path or a Python test. Any other name needs all tests."""
    path = os.path.relpath(name.partition("::")[0] or ".")
    if path.startswith("tests/") and Path(path).exists():
        return [path]
    if not name.startswith("test_"):
        return []
    definition, found = f"def {name.partition('[')[0]}(", []
    for directory, children, files in os.walk("tests"):
        children[:] = sorted(set(children) - {"node_modules", "target"})
        for file in (Path(directory, it) for it in files if it.endswith(".py")):
            if definition in (text := file.read_text()):
                # Other modules may inherit a method, or import a helper's test.
                if f" {definition}" in text or not file.name.startswith("test_"):
                    return []
                found.append(str(file))
    return found


def collect_named(names: list[str], tier: str | None, options: list[str]) -> list[Case]:
    """Return the tests that the names refer to, in the order of their collection."""
    files = {name: files_defining(name) for name in names}
    # The names of aliases, suites and areas have neither character.
    rust_tests = [name for name in names if not files[name] and set(name) & set("_:") and cargo.targets_defining(name)]
    # This variable adds a case for each name.
    os.environ["RUST_TEST_NAMES"] = " ".join(rust_tests)
    files |= {name: [RUST_TESTS] for name in rust_tests}
    paths = sorted({path for found in files.values() for path in found}) if all(files.values()) else []
    cases = collect(python_of("tests"), [*options, *paths]) if names else []
    keys = set()
    for name in names:
        if found := select(cases, name, tier):
            keys |= {case.key for case in found}
        elif members(cases, name):
            raise UsageError(f"'{name}' has no test in the {tier or 'full'} tier; --list shows the tiers of its suite")
        else:
            raise UsageError(f"no area, suite or test is named '{name}'; --list shows the areas and suites")
    return [case for case in cases if case.key in keys]
