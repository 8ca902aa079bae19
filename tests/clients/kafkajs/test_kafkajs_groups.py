"""Consumer group tests with KafkaJS. They are defined in groups.js."""

from __future__ import annotations

import pytest
from client_program import ClientProgram
from group_scenarios import GROUP_CONFIGS

from prerequisites import kafkajs

pytestmark = [
    pytest.mark.suite("groups-kafkajs"),
    pytest.mark.full,
    pytest.mark.needs("kafkajs"),
    pytest.mark.broker_configs(GROUP_CONFIGS),
]
TESTS = [
    "reads_and_commits",
    "two_members_share",
]


@pytest.fixture(scope="module")
def program() -> ClientProgram:
    return ClientProgram(["node", kafkajs() / "suite.js"], "groups", TESTS)


@pytest.mark.parametrize("name", TESTS)
def test_kafkajs_groups(program: ClientProgram, bootstrap: str, name: str) -> None:
    program.run(bootstrap, name)
