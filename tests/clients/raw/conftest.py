"""Tests that send raw bytes, including requests that no client would send.

The expected responses are those of Apache Kafka 4.4.0. `scripts/test --kafka raw` verifies them.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from checks import expect
from data import topic_name
from wire import Connection, batch, fetch, new_topic, produce


@pytest.fixture(autouse=True)
def broker_still_serves(bootstrap: str) -> Iterator[None]:
    """After each test, check on a new connection that the broker still creates, produces and fetches."""
    yield
    topic = topic_name("raw-good")
    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        good = batch(b"good")
        expect("produce after the test", produce(connection, topic, good.encode()), (0, 0))
        code, high_watermark, records = fetch(connection, topic)
        expect("fetch after the test", (code, high_watermark, records[61:]), (0, 1, good.records))
