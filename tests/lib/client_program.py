"""Runs the tests that are written in Go, JavaScript or Rust.

Each such program runs one test with `PROGRAM HOST:PORT TEST`, and prints its tests' names with `PROGRAM list GROUP`.
The pytest modules repeat the names, so that pytest can collect them before the program is built.
"""

from __future__ import annotations

import subprocess
from pathlib import Path


class ClientProgram:
    """A test program. Creating it checks that `names` are exactly the tests of `group`, so that none is left out."""

    def __init__(self, command: list[str | Path], group: str, names: list[str]) -> None:
        self.command = command
        listed = subprocess.run([*command, "list", group], stdout=subprocess.PIPE, text=True, check=True).stdout
        if difference := set(listed.split()) ^ set(names):
            raise AssertionError(f"the program and the pytest module disagree on these tests: {sorted(difference)}")

    def run(self, bootstrap: str, name: str) -> None:
        """Run one test against a broker."""
        __tracebackhide__ = True
        result = subprocess.run([*self.command, bootstrap, name], capture_output=True, text=True, check=False)
        if result.returncode != 0:
            raise AssertionError(f"{name} exited with code {result.returncode}: {result.stderr}{result.stdout}")
