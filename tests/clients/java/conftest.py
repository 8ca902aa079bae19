"""Fixtures for the tests with Kafka's Java tools."""

from __future__ import annotations

from pathlib import Path

import pytest
from java_tools import Tools


@pytest.fixture(scope="module")
def tools(bootstrap: str, kafka_libs: Path) -> Tools:
    """Kafka's command-line tools, connected to the module's broker."""
    return Tools(bootstrap, kafka_libs)
