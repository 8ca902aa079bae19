"""Prints the pytest node ids that a name on the command line of scripts/test refers to.

    find_tests.py NAME [--long]

NAME is a path or node id, a test function with or without its parameters, or the id of a parameter, such as a test of
the Go client program. The output is empty if no test matches.
"""

from __future__ import annotations

import contextlib
import io
import re
import sys
from pathlib import Path

import pytest

from prerequisites import ROOT


def is_named(node_id: str, name: str) -> bool:
    """Return whether `name` refers to the test with this node id."""
    qualified, _, parameters = node_id.partition("[")
    function = qualified.rpartition("::")[2]
    parameters = parameters.removesuffix("]")
    return name in (function, f"{function}[{parameters}]", parameters)


class _Collector:
    """A pytest plugin that records the collected node ids."""

    def __init__(self) -> None:
        self.node_ids: list[str] = []

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        self.node_ids = [item.nodeid for item in session.items]


def _collect(*arguments: str) -> list[str]:
    collector = _Collector()
    with contextlib.redirect_stdout(io.StringIO()) as output:
        code = pytest.main(["--collect-only", "--quiet", *arguments], plugins=[collector])
    if code not in (pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED, pytest.ExitCode.USAGE_ERROR):
        raise SystemExit(f"{output.getvalue()}pytest could not collect the tests")
    return collector.node_ids


def _files_defining(name: str, *patterns: str) -> list[Path]:
    """Return the files that match a glob pattern and define the function `name`."""
    definition = re.compile(rf"\b(?:def|fn) {re.escape(name)}\(")
    return [path for pattern in patterns for path in ROOT.glob(pattern) if definition.search(path.read_text())]


def find(name: str, options: list[str]) -> list[str]:
    """Return the matching node ids. A test marked `long` matches its own name even without `--long`."""
    if "/" in name and Path(name.split("::", 1)[0]).exists():
        return _collect(name, *options)
    # Collecting every module takes seconds, so first search the sources. Tests in tests/lib are inherited by others.
    function = name.partition("[")[0]
    modules = []
    if function.startswith("test_") and not _files_defining(function, "tests/lib/*.py"):
        modules = _files_defining(function, "tests/*/test_*.py", "tests/*/*/test_*.py")
    return [node_id for node_id in _collect("--long", *map(str, modules)) if is_named(node_id, name)]


if __name__ == "__main__":
    print(*find(sys.argv[1], sys.argv[2:]), sep="\n")
