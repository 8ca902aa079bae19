"""Produce, fetch and admin tests with rskafka. They are defined in src/main.rs."""

from __future__ import annotations

import pytest
from client_program import ClientProgram

from prerequisites import rskafka_suite
from scenarios import CODECS

pytestmark = [pytest.mark.suite("rskafka"), pytest.mark.full, pytest.mark.needs("rskafka")]

TESTS = [*[f"round_trip_{codec}" for codec in CODECS], "offsets", "many_partitions", "admin"]


@pytest.fixture(scope="module")
def program() -> ClientProgram:
    return ClientProgram([rskafka_suite()], "clients", TESTS)


@pytest.mark.parametrize("name", TESTS)
def test_rskafka(program: ClientProgram, bootstrap: str, name: str) -> None:
    program.run(bootstrap, name)
