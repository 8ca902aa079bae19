"""librdkafka's consumers at a round trip of 1.2 s, with the default configs of their groups' timing."""

from __future__ import annotations

import contextlib
import queue
import socket
import socketserver
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, ShareConsumer

import wire
from cluster import create_topics, eventually
from daemon import Chronik

pytestmark = [
    pytest.mark.suite("groups-consumer-protocol", processes=3),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

ROUND_TRIP_S = 1.2
TOPIC = "far"


def relay(source: socket.socket, target: socket.socket) -> None:
    """Forward each chunk half a round trip after its arrival, until either side closes."""
    in_transit: queue.SimpleQueue[tuple[float, bytes] | None] = queue.SimpleQueue()

    def receive() -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65_536):
                in_transit.put((time.monotonic() + ROUND_TRIP_S / 2, data))
        in_transit.put(None)

    threading.Thread(target=receive, daemon=True).start()
    with contextlib.suppress(OSError):
        while chunk := in_transit.get():
            time.sleep(max(0, chunk[0] - time.monotonic()))
            target.sendall(chunk[1])
        target.shutdown(socket.SHUT_RDWR)


@pytest.fixture
def distant(binary: Path, tmp_path: Path) -> Iterator[tuple[Chronik, str]]:
    """A broker, and the address of the delaying proxy that it advertises."""
    broker = Chronik(binary, tmp_path / "data")

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", broker.port)) as target:
                threading.Thread(target=relay, args=(target, self.request), daemon=True).start()
                relay(self.request, target)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever, daemon=True).start()
        address = f"127.0.0.1:{proxy.server_address[1]}"
        broker.configs |= {
            "listeners": f"PLAINTEXT://127.0.0.1:{broker.port}",
            "advertised.listeners": f"PLAINTEXT://{address}",
        }
        try:
            broker.start()
            yield broker, address
        finally:
            proxy.shutdown()
            broker.kill()


def test_consumer_and_share_consumer_join_and_receive_records(distant: tuple[Chronik, str]) -> None:
    broker, address = distant
    settings = {"bootstrap.servers": address}
    with (
        wire.Connection(broker.bootstrap) as connection,
        Consumer(settings | {"group.id": "consumers", "group.protocol": "consumer"}) as consumer,
        ShareConsumer(settings | {"group.id": "workers"}) as worker,
    ):
        assert create_topics(connection, {TOPIC: (1, 1)})[TOPIC][0] == 0
        consumer.subscribe([TOPIC])
        worker.subscribe([TOPIC])
        waiting = {"consumer", "share consumer"}

        def both_have_records() -> bool:
            assert wire.produce(connection, TOPIC, wire.batch(b"value").encode())[0] == 0
            for name, messages in (("consumer", consumer.consume(1, 0.2)), ("share consumer", worker.poll(0.2))):
                if any(message.error() is None for message in messages):
                    waiting.discard(name)
            assert not waiting
            return True

        eventually("both members receive records", both_have_records)
