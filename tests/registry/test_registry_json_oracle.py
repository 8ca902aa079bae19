"""The verdicts with which Rust's tests compare JSON Schema compatibility are those of `jsonsubschema`."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest

from prerequisites import CACHE, ROOT, installed

pytestmark = [
    pytest.mark.suite("registry-json-oracle"),
    pytest.mark.full,
    pytest.mark.no_server,
    pytest.mark.heavy,
    pytest.mark.needs("jsonsubschema"),
]

VERDICTS = ROOT / "crates/chronik-schema/src/json_schema/tests/oracle.jsonl"


def test_stored_verdicts_are_those_of_the_oracle() -> None:
    python = installed(CACHE / "venv/jsonsubschema/bin/python", "jsonsubschema")
    # The order of the oracle's sets decides whether it finds a verdict before an unsupported case.
    environment = os.environ | {"PYTHONHASHSEED": "0"}
    printed = subprocess.check_output([python, Path(__file__).with_name("json_oracle.py")], text=True, env=environment)
    assert printed.splitlines() == VERDICTS.read_text().splitlines()
