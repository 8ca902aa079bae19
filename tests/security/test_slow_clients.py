"""Limits do not stop a harmless client that is slow, or whose records are large."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from running_client import LIBRARIES, RunningClients

import security
import wire
from checks import expect
from cluster import create_topics, eventually

pytestmark = [
    pytest.mark.suite("slow-clients"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.chronik_only,
]

SECURED = {"CHRONIK_ADMIN_PASSWORD": security.PASSWORD, "CHRONIK_SASL_ENABLED_MECHANISMS": "PLAIN,SCRAM-SHA-256"}


@pytest.fixture
def clients(kafka_libs: Path) -> Iterator[RunningClients]:
    with RunningClients(kafka_libs) as started:
        yield started


def fill(connection: wire.Connection, written: list[str]) -> None:
    """Create the topic `orders`, with one batch for each value."""
    expect("error of CreateTopics", create_topics(connection, {"orders": (1, 1)})["orders"][0], 0)

    def write(value: str) -> None:
        batch = wire.batch(value.encode()).encode()
        eventually("the write", lambda: wire.produce(connection, "orders", batch)[0] == 0)

    for value in written:
        write(value)


def test_java_consumer_that_polls_rarely_authenticates(binary: Path, tmp_path: Path, clients: RunningClients) -> None:
    """Each poll takes one step of the authentication."""
    with security.broker(binary, tmp_path, SECURED) as node, wire.Connection(node.bootstrap) as admin:
        expect("authentication", security.authenticate(admin, "admin", security.PASSWORD), 0)
        fill(admin, ["first"])
        sasl = security.java_sasl_properties("SCRAM-SHA-256", "admin", security.PASSWORD).splitlines()
        settings = {"bootstrap.servers": node.bootstrap, "security.protocol": "SASL_PLAINTEXT"}
        settings |= dict(line.split("=", 1) for line in sasl)
        clients.consumer("java", "orders", settings, pause_ms=5_000).expect_next(["first"], 600)


def test_silent_connections_give_way_to_a_client_at_the_connection_limit(binary: Path, tmp_path: Path) -> None:
    with security.broker(binary, tmp_path, SECURED | {"CHRONIK_MAX_CONNECTIONS": "5"}) as node:
        silent = [wire.Connection(node.bootstrap) for _ in range(5)]
        with wire.Connection(node.bootstrap, 90) as admin:
            expect("authentication", security.authenticate(admin, "admin", security.PASSWORD), 0)
        for connection in silent:
            connection.socket.close()


@pytest.mark.parametrize("library", LIBRARIES)
def test_batches_above_the_burst_of_a_fetch_quota_are_delivered(
    binary: Path, tmp_path: Path, clients: RunningClients, library: str
) -> None:
    with security.broker(binary, tmp_path, {}) as node, wire.Connection(node.bootstrap) as admin:
        written = [letter * 900_000 for letter in "ab"]
        fill(admin, written)
        expect("error of the quota", security.set_quota(admin, "client-id", None, "consumer_byte_rate", 50_000), 0)
        clients.consumer(library, "orders", {"bootstrap.servers": node.bootstrap}).expect_next(written)
