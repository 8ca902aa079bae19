"""The shared client tests, with kafka-python. scripts/test runs them with the newest release and with 2.0.2."""

from __future__ import annotations

import pytest
from kafka_python_adapter import KafkaPython

from config_scenarios import ConfigTests
from scenarios import ClientTests

pytestmark = [
    pytest.mark.suite("kafka-python"),
    pytest.mark.default(normal="produce-and-fetch topic-configs"),
    pytest.mark.also_in("kafka-python-2.0.2"),
]


@pytest.fixture(scope="module")
def client(bootstrap: str) -> KafkaPython:
    return KafkaPython(bootstrap)


class TestKafkaPython(ClientTests, ConfigTests):
    pass
