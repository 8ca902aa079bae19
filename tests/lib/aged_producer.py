"""Brings a transactional id close to the limit of its producer epoch."""

from __future__ import annotations

import wire
from cluster import Node, eventually

# This leaves about 100 transactions. A JVM that has not warmed up is too slow to overtake a transaction's markers.
AGED_EPOCH = 32_660
# The number of requests in flight.
WINDOW = 200
TIMEOUT_S = 1800.0


def age(node: Node, transactional_id: str) -> None:
    """Send InitProducerId for a new transactional id until its epoch is `AGED_EPOCH`."""
    body = wire.string(transactional_id) + wire.i32(60_000)

    def coordinator() -> str:
        with node.connect() as connection:
            reader = connection.request(wire.FIND_COORDINATOR, 1, wire.string(transactional_id) + wire.i8(1))
        _, code, _, _ = reader.i32(), reader.i16(), reader.string(), reader.i32()
        assert code == 0, f"FindCoordinator: error {code}"
        return f"{reader.string()}:{reader.i32()}"

    def bump(connection: wire.Connection, count: int) -> int:
        for _ in range(count):
            connection.send(wire.INIT_PRODUCER_ID, 1, body)
        for _ in range(count):
            reader = connection.receive()
            _, _, code, _, epoch = reader.i32(), reader.i32(), reader.i16(), reader.i64(), reader.i16()
            assert code == 0, f"InitProducerId: error {code}"
        return epoch

    def is_aged() -> bool:
        with wire.Connection(coordinator()) as connection:
            epoch = bump(connection, 1)
            while epoch < AGED_EPOCH:
                # Requests that are in flight during an error may still take effect, so the last windows are small.
                epoch = bump(connection, max(1, min(WINDOW, (AGED_EPOCH - epoch) // 2)))
        return True

    eventually(f"{transactional_id} has epoch {AGED_EPOCH}", is_aged, TIMEOUT_S)
