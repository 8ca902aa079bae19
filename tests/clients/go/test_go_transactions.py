"""Transaction tests with franz-go and Sarama. They are defined in transactions.go."""

from __future__ import annotations

import pytest
from client_program import ClientProgram
from group_scenarios import GROUP_CONFIGS

from prerequisites import go_suite

pytestmark = [
    pytest.mark.suite("transactions-go"),
    pytest.mark.full,
    pytest.mark.needs("go"),
    pytest.mark.broker_configs(GROUP_CONFIGS),
]
TESTS = [
    "franz_transactions",
    "franz_consume_transform_produce",
    "sarama_transactions",
    "sarama_consume_transform_produce",
]


@pytest.fixture(scope="module")
def program() -> ClientProgram:
    return ClientProgram([go_suite()], "transactions", TESTS)


@pytest.mark.parametrize("name", TESTS)
def test_go_transactions(program: ClientProgram, bootstrap: str, name: str) -> None:
    program.run(bootstrap, name)
