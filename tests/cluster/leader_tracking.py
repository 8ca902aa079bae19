"""Minimal producers that follow leader changes by Kafka's protocol and record the time of each acknowledgement.

Like any client, they send to the known leader, take the new leader from an error response that names one (KIP-951),
otherwise request metadata from some broker, and disconnect from a broker after the request timeout.
"""

from __future__ import annotations

import contextlib
import select
import socket
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from itertools import pairwise

import wire
from cluster import metadata

# Errors after which clients look up the leader again. After other errors they retry the same broker.
LEADER_ERRORS = {3, 5, 6, 74, 76}
# The default `retry.backoff.ms` of the Java producer.
RETRY_BACKOFF_S = 0.1
# For this long after a lost connection, a broker gets metadata requests only if no other is available.
LOST_S = 5.0
# Pause between an acknowledgement and the next record. The measured gaps are hundreds of milliseconds.
PACE_S = 0.005


def produce_body(topic: str, partition: int, timeout_ms: int, records: bytes) -> bytes:
    """Encode a Produce v10 request, the first version whose responses name the new leader."""
    partition_data = wire.i32(partition) + wire.uvarint(len(records) + 1) + records + wire.NO_TAGS
    wanted = wire.compact_string(topic) + wire.compact_array(partition_data) + wire.NO_TAGS
    head = wire.compact_string(None) + wire.i16(-1) + wire.i32(timeout_ms)
    return head + wire.compact_array(wanted) + wire.NO_TAGS


@dataclass
class PartitionResponse:
    """The error code of a single-partition response, and the new leader if it names one (KIP-951)."""

    code: int
    leader: int = -1
    leader_epoch: int = -1
    # Broker addresses from the response.
    endpoints: dict[int, str] = field(default_factory=dict)


def read_hints(
    reader: wire.Reader, response: PartitionResponse, partition_fields: dict[int, wire.Reader], tag: int
) -> None:
    """Read the new leader from the tagged fields of the partition and of the response."""
    if tag in partition_fields:
        response.leader, response.leader_epoch = partition_fields[tag].i32(), partition_fields[tag].i32()
    endpoints = reader.tagged().get(0, wire.Reader(wire.compact_array()))
    for _ in range(endpoints.uvarint() - 1):
        node = endpoints.i32()
        host = (endpoints.compact_bytes() or b"").decode()
        response.endpoints[node] = f"{host}:{endpoints.i32()}"
        endpoints.compact_bytes(), endpoints.tagged()


def parse_produce_response(reader: wire.Reader) -> PartitionResponse:
    """Parse a Produce v10 response."""
    reader.uvarint(), reader.compact_bytes(), reader.uvarint(), reader.i32()
    response = PartitionResponse(reader.i16())
    reader.i64(), reader.i64(), reader.i64()
    for _ in range(reader.uvarint() - 1):
        reader.i32(), reader.compact_bytes(), reader.uvarint()
    reader.compact_bytes()
    fields = reader.tagged()
    # The throttle time follows the tagged fields of the topic.
    reader.tagged(), reader.i32()
    read_hints(reader, response, fields, 0)
    return response


def fetch_body(topic: bytes, partition: int, offset: int, wait_ms: int) -> bytes:
    """Encode a Fetch v16 request, the first version whose responses have the new leader's endpoint."""
    partition_data = (
        wire.i32(partition) + wire.i32(-1) + wire.i64(offset) + wire.i32(-1) + wire.i64(-1) + wire.i32(1 << 20)
    )
    wanted = topic + wire.compact_array(partition_data + wire.NO_TAGS) + wire.NO_TAGS
    head = wire.i32(wait_ms) + wire.i32(1) + wire.i32(1 << 20) + wire.i8(0) + wire.i32(0) + wire.i32(-1)
    return head + wire.compact_array(wanted) + wire.compact_array() + wire.compact_string("") + wire.NO_TAGS


def parse_fetch_response(reader: wire.Reader) -> PartitionResponse:
    """Parse a Fetch v16 response, skipping the records."""
    reader.i32()
    if (code := reader.i16()) != 0:
        raise AssertionError(f"Fetch: top-level error {code}")
    reader.i32(), reader.uvarint(), reader.take(16), reader.uvarint(), reader.i32()
    response = PartitionResponse(reader.i16())
    reader.i64(), reader.i64(), reader.i64()
    for _ in range(reader.uvarint() - 1):
        reader.i64(), reader.i64(), reader.tagged()
    reader.i32(), reader.compact_bytes()
    fields = reader.tagged()
    reader.tagged()
    read_hints(reader, response, fields, 1)
    return response


def is_closed(connection: wire.Connection) -> bool:
    """Return whether the peer has closed an idle connection."""
    readable, _, _ = select.select([connection.socket], [], [], 0)
    try:
        return bool(readable) and connection.socket.recv(1, socket.MSG_PEEK) == b""
    except OSError:
        return True


class TrackingProducer:
    """Sends one record at a time to one partition with `acks=all`, on its own thread."""

    def __init__(self, brokers: dict[int, str], topic: str, partition: int, request_timeout_s: float) -> None:
        self.brokers, self.topic, self.partition = brokers, topic, partition
        self.request_timeout_s = request_timeout_s
        # When each record was acknowledged.
        self.acknowledged_s: list[float] = [time.monotonic()]
        # Counts of errors, by description.
        self.errors: Counter[str] = Counter()
        # Leaders that were named in an error and acknowledged the next record, with no metadata request in between.
        self.redirected_to: list[int] = []
        self.hinted = -1
        self.stopping = threading.Event()
        self.leader = -1
        self.metadata_node = partition
        self.connections: dict[int, wire.Connection] = {}
        self.lost_s: dict[int, float] = {}
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        """Send until stopped."""
        records = wire.batch(b"x" * 100).encode()
        body = produce_body(self.topic, self.partition, int(self.request_timeout_s * 1000), records)
        while not self.stopping.is_set():
            if self.leader < 0 and not self.find_leader():
                self.stopping.wait(RETRY_BACKOFF_S)
                continue
            leader = self.leader
            try:
                response = parse_produce_response(self.connect(leader).request(wire.PRODUCE, 10, body))
            except (OSError, wire.Closed) as error:
                self.drop_connection(leader, error)
                self.leader = -1
                self.stopping.wait(0 if self.find_leader() and self.leader != leader else RETRY_BACKOFF_S)
                continue
            if response.code == 0:
                self.acknowledged_s.append(time.monotonic())
                if self.hinted == leader:
                    self.redirected_to.append(leader)
                self.hinted = -1
                self.stopping.wait(PACE_S)
                continue
            self.handle_error(response)
        for connection in self.connections.values():
            connection.socket.close()

    def handle_error(self, response: PartitionResponse) -> None:
        """Switch to the new leader if the error names it, otherwise retry after a backoff."""
        is_named = response.leader >= 0
        self.errors[f"error {response.code}" + (", which names the next leader" if is_named else "")] += 1
        if response.code in LEADER_ERRORS:
            self.leader = response.leader
            # Clients connect to the endpoint in the response.
            is_found = is_named and response.endpoints.get(response.leader) == self.brokers[response.leader]
            self.hinted = response.leader if is_found else -1
        if response.code not in LEADER_ERRORS or not is_named:
            self.stopping.wait(RETRY_BACKOFF_S)

    def connect(self, node: int) -> wire.Connection:
        """Return the connection to a broker. A broker that does not accept it in time counts as offline.

        A connection that the broker closed while it was idle, for example in a restart, is replaced without counting an
        error: real clients watch all their connections and would have noticed.
        """
        if node in self.connections and is_closed(self.connections[node]):
            self.connections.pop(node).socket.close()
        if node not in self.connections:
            self.connections[node] = wire.Connection(self.brokers[node], self.request_timeout_s)
        return self.connections[node]

    def drop_connection(self, node: int, error: Exception) -> None:
        """Record that a broker closed the connection or timed out."""
        self.errors["timed out" if isinstance(error, TimeoutError) else "disconnected"] += 1
        self.lost_s[node] = time.monotonic()
        if connection := self.connections.pop(node, None):
            connection.socket.close()

    def find_leader(self) -> bool:
        """Request metadata from the next broker, preferring one that has not just failed. Return whether it names a
        leader.
        """
        self.hinted = -1
        recently = time.monotonic() - LOST_S
        nodes = [node for node in sorted(self.brokers) if self.lost_s.get(node, 0.0) < recently] or sorted(self.brokers)
        self.metadata_node = (
            nodes[(nodes.index(self.metadata_node) + 1) % len(nodes)] if self.metadata_node in nodes else nodes[0]
        )
        try:
            response = metadata(self.connect(self.metadata_node), [self.topic]).topics[self.topic]
        except (OSError, wire.Closed) as error:
            self.drop_connection(self.metadata_node, error)
            return False
        self.leader = response[self.partition].leader if self.partition < len(response) else -1
        return self.leader >= 0

    def last_s(self) -> float:
        """Return the time of the latest acknowledgement."""
        return self.acknowledged_s[-1]

    def gap_s(self, since_s: float) -> float:
        """Return the longest wait for an acknowledgement after `since_s`."""
        moments = [since_s, *(moment for moment in list(self.acknowledged_s) if moment > since_s)]
        return max((later - earlier for earlier, later in pairwise(moments)), default=float("inf"))


@contextlib.contextmanager
def stopped_on_exit(producers: list[TrackingProducer]) -> Iterator[list[TrackingProducer]]:
    """Stop these producers at the end of the block."""
    try:
        yield producers
    finally:
        for producer in producers:
            producer.stopping.set()
        for producer in producers:
            producer.thread.join(60)


def await_progress(
    producers: list[TrackingProducer], since_s: float, timeout_s: float, check: Callable[[], None]
) -> None:
    """Wait until every producer has an acknowledgement that is recent and later than `since_s`."""
    deadline = time.monotonic() + timeout_s
    while True:
        check()
        now = time.monotonic()
        if now >= since_s and all(producer.last_s() > max(since_s, now - 0.2) for producer in producers):
            return
        if now > deadline:
            late = [f"{producer.topic}-{producer.partition}" for producer in producers if producer.last_s() < since_s]
            raise AssertionError(f"nothing is acknowledged for {timeout_s:.0f} s by the leaders of {late}")
        time.sleep(0.02)
