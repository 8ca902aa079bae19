"""Checks that the recorded results for generated Avro schemas are those of Avro for Java.

A Rust test of chronik-schema compares Chronik with the recording. `CHRONIK_RECORD_ORACLE=1` rewrites it.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
from registry_avro_schemas import families

import prerequisites

pytestmark = [
    pytest.mark.suite("registry-avro-oracle"),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.no_server,
    pytest.mark.needs("avro"),
]

RECORDING = prerequisites.ROOT / "crates/chronik-schema/src/avro/tests/oracle.txt"
SEED = 58
FAMILY_COUNT = 130
FAMILY_SIZE = 8


def java_results(schemas: str) -> str:
    class_path = f"{prerequisites.jars('avro')}/*"
    source = Path(__file__).with_name("AvroOracle.java")
    command = ["java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", class_path, str(source)]
    return subprocess.run(command, input=schemas, stdout=subprocess.PIPE, encoding="utf-8", check=True).stdout


def test_recording_has_the_results_of_avro_for_java() -> None:
    results = java_results(families(SEED, FAMILY_COUNT, FAMILY_SIZE)).rstrip() + "\n"
    if os.environ.get("CHRONIK_RECORD_ORACLE"):
        RECORDING.write_text(results, encoding="utf-8")
    assert RECORDING.read_text(encoding="utf-8").splitlines() == results.splitlines()
