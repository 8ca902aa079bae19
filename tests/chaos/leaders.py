"""Records the leaders that nodes name, and makes each replica the leader in turn."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator

import wire
from cluster import Node, eventually, reassign

ELECT_LEADERS = 43
POLL_S, TIMEOUT_S = 0.1, 1.0

Named = tuple[str, int, int, int]
"""A topic, a partition, a leader epoch and its leader."""


def named_leaders(node: Node, topics: list[str]) -> Iterator[Named]:
    """Yield the leaders in a node's response to Metadata v7."""
    with node.connect(TIMEOUT_S) as connection:
        reader = connection.request(wire.METADATA, 7, wire.array(*map(wire.string, topics)) + wire.i8(0))
    reader.i32()
    for _ in range(reader.i32()):
        reader.i32(), reader.string(), reader.i32(), reader.string()
    reader.string(), reader.i32()
    for _ in range(reader.i32()):
        _, topic, _ = reader.i16(), reader.string() or "", reader.i8()
        for _ in range(reader.i32()):
            _, index, leader, epoch = reader.i16(), reader.i32(), reader.i32(), reader.i32()
            # The replicas, the ISR and the offline replicas.
            for _ in range(3):
                reader.take(4 * reader.i32())
            if leader >= 0 and epoch >= 0:
                yield topic, index, epoch, leader


@contextlib.contextmanager
def watch(nodes: list[Node], topics: list[str], named: list[tuple[Named, int]]) -> Iterator[None]:
    """Poll all nodes during the block, and append each new leader that one names, with the time in milliseconds."""
    stopping = threading.Event()

    def poll(node: Node) -> None:
        seen: set[Named] = set()
        while not stopping.wait(POLL_S):
            with contextlib.suppress(OSError, wire.Closed):
                new = set(named_leaders(node, topics)) - seen
                named.extend([(leader, int(time.monotonic() * 1000)) for leader in new])
                seen |= new

    threads = [threading.Thread(target=poll, args=(node,)) for node in nodes]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        stopping.set()
        for thread in threads:
            thread.join()


def move_all(nodes: list[Node], topics: list[str], partitions: int, leader: Node, timeout_s: float) -> None:
    """Make a node the leader of all partitions, and wait until every node names it."""
    replicas = [leader.node_id, *(node.node_id for node in nodes if node is not leader)]
    indexes = wire.array(*map(wire.i32, range(partitions)))
    wanted = wire.array(*(wire.string(topic) + indexes for topic in topics))

    def is_leader() -> bool:
        with leader.connect() as connection:
            for topic in topics:
                for index in range(partitions):
                    reassign(connection, topic, index, replicas)
            connection.request(ELECT_LEADERS, 1, wire.i8(0) + wanted + wire.i32(30_000))
        views = [node.metadata(topics).topics[topic] for node in nodes for topic in topics]
        return all(partition.leader == leader.node_id for view in views for partition in view)

    eventually(f"node {leader.node_id} leads all partitions", is_leader, timeout_s)
