"""Fixtures for the checks of the Cargo workspace."""

from __future__ import annotations

import json
import subprocess
from typing import Any

import pytest
from runner import cargo

from prerequisites import ROOT


@pytest.fixture(scope="session")
def cargo_messages() -> list[dict[str, Any]]:
    """Cargo's messages about all targets. It repeats the warnings of those that are already built."""
    done = subprocess.run([*cargo.test_build(), "--message-format=json"], cwd=ROOT, stdout=subprocess.PIPE, check=True)
    return [json.loads(line) for line in done.stdout.splitlines()]
