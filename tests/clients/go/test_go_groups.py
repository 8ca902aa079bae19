"""Consumer group tests with franz-go and Sarama. They are defined in groups.go."""

from __future__ import annotations

import pytest
from client_program import ClientProgram
from group_scenarios import GROUP_CONFIGS

from prerequisites import go_suite

pytestmark = [
    pytest.mark.suite("groups-go"),
    pytest.mark.full,
    pytest.mark.needs("go"),
    pytest.mark.broker_configs(GROUP_CONFIGS),
]
TESTS = [
    "franz_group_range",
    "franz_group_roundrobin",
    "franz_group_sticky",
    "franz_group_cooperative-sticky",
    "sarama_group_range",
    "sarama_group_roundrobin",
    "sarama_group_sticky",
    "franz_static_member",
]


@pytest.fixture(scope="module")
def program() -> ClientProgram:
    return ClientProgram([go_suite()], "groups", TESTS)


@pytest.mark.parametrize("name", TESTS)
def test_go_groups(program: ClientProgram, bootstrap: str, name: str) -> None:
    program.run(bootstrap, name)
