"""The shared client tests, with confluent-kafka (librdkafka)."""

from __future__ import annotations

import pytest
from confluent_kafka_adapter import Confluent

from config_scenarios import ConfigTests
from scenarios import ClientTests

pytestmark = [pytest.mark.suite("confluent-kafka"), pytest.mark.full]


@pytest.fixture(scope="module")
def client(bootstrap: str) -> Confluent:
    return Confluent(bootstrap)


class TestConfluentKafka(ClientTests, ConfigTests):
    pass
