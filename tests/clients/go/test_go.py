"""Produce, fetch and admin tests with franz-go and Sarama. They are defined in franz.go and sarama.go."""

from __future__ import annotations

import pytest
from client_program import ClientProgram

from prerequisites import go_suite
from scenarios import CODECS

pytestmark = [pytest.mark.suite("go"), pytest.mark.default, pytest.mark.needs("go")]

TESTS = [
    *[
        f"{test}_{codec}"
        for test in ("franz_round_trip", "franz_plain_producer", "sarama_round_trip")
        for codec in CODECS
    ],
    "franz_many_partitions",
    "franz_large_records",
    "franz_auto_creation",
    "franz_offsets",
    "franz_delete_and_recreate",
    "franz_invalid_requests",
    "sarama_idempotent",
    "sarama_admin",
]


@pytest.fixture(scope="module")
def program() -> ClientProgram:
    return ClientProgram([go_suite()], "clients", TESTS)


@pytest.mark.parametrize("name", TESTS)
def test_go(program: ClientProgram, bootstrap: str, name: str) -> None:
    program.run(bootstrap, name)
