"""Produce, fetch and admin tests with KafkaJS. They are defined in suite.js."""

from __future__ import annotations

import pytest
from client_program import ClientProgram

from prerequisites import kafkajs

pytestmark = [pytest.mark.suite("kafkajs"), pytest.mark.default, pytest.mark.needs("kafkajs")]

TESTS = [
    "round_trip_None",
    "round_trip_GZIP",
    "round_trip_Snappy",
    "round_trip_ZSTD",
    "idempotent",
    "large_messages",
    "many_partitions",
    "offsets",
    "admin",
    "auto_creation",
]


@pytest.fixture(scope="module")
def program() -> ClientProgram:
    return ClientProgram(["node", kafkajs() / "suite.js"], "clients", TESTS)


@pytest.mark.parametrize("name", TESTS)
def test_kafkajs(program: ClientProgram, bootstrap: str, name: str) -> None:
    program.run(bootstrap, name)
