"""Transaction tests with KafkaJS. They are defined in transactions.js."""

from __future__ import annotations

import pytest
from client_program import ClientProgram
from group_scenarios import GROUP_CONFIGS

from prerequisites import kafkajs

pytestmark = [
    pytest.mark.suite("transactions-kafkajs"),
    pytest.mark.full,
    pytest.mark.needs("kafkajs"),
    pytest.mark.broker_configs(GROUP_CONFIGS),
]
TESTS = ["commits_and_aborts"]


@pytest.fixture(scope="module")
def program() -> ClientProgram:
    return ClientProgram(["node", kafkajs() / "suite.js"], "transactions", TESTS)


@pytest.mark.parametrize("name", TESTS)
def test_kafkajs_transactions(program: ClientProgram, bootstrap: str, name: str) -> None:
    program.run(bootstrap, name)
