"""A client that writes and reads record batches at partition leaders, with control over every field."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, TypeVar

from kafka.record import MemoryRecords
from kafka.record.default_records import DefaultRecordBatchBuilder

import wire
from cluster import eventually, metadata

CODECS = ("none", "gzip", "snappy", "lz4", "zstd")
EARLIEST, LATEST = -2, -1
NO_ERROR = 0
COORDINATOR_LOAD_IN_PROGRESS, OFFSET_NOT_AVAILABLE = 14, 78
# Errors that Kafka's clients retry, because nodes learn of a topic, a leader or an ISR at slightly different times:
# UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER, NOT_ENOUGH_REPLICAS.
RETRIABLE = (3, 5, 6, 19, OFFSET_NOT_AVAILABLE)
LEADER_TIMEOUT_S = 60.0

Headers = list[tuple[str, bytes | None]]
Result = TypeVar("Result")


@dataclass
class Record:
    """One record to be written."""

    key: bytes | None
    value: bytes | None
    timestamp_ms: int
    headers: Headers = field(default_factory=list)


@dataclass
class Producer:
    """An idempotent producer's identity, and the sequence of its next record in one partition."""

    producer_id: int = -1
    epoch: int = -1
    sequence: int = -1


def encode(records: list[Record], codec: str = "none", producer: Producer | None = None) -> bytes:
    """Encode these records as one batch."""
    sender = producer or Producer()
    batch = DefaultRecordBatchBuilder(
        2, CODECS.index(codec), 0, sender.producer_id, sender.epoch, sender.sequence, 1 << 24
    )
    for delta, record in enumerate(records):
        batch.append(delta, record.timestamp_ms, record.key, record.value, record.headers)
    return bytes(batch.build())


class Client:
    """Sends each request to the leader of its partition."""

    def __init__(self, bootstrap: str) -> None:
        self.bootstraps = bootstrap.split(",")
        self.connections: dict[str, wire.Connection] = {}

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self._disconnect()

    def _disconnect(self) -> None:
        for connection in self.connections.values():
            connection.socket.close()
        self.connections.clear()

    def any(self) -> wire.Connection:
        """Return a connection to the first node."""
        return self._connection(self.bootstraps[0])

    def _connection(self, address: str) -> wire.Connection:
        if address not in self.connections:
            self.connections[address] = wire.Connection(address)
        return self.connections[address]

    def leader(self, topic: str, index: int) -> wire.Connection:
        """Wait until a partition has a leader, and return a connection to it."""
        deadline = time.monotonic() + LEADER_TIMEOUT_S
        while True:
            response = metadata(self.any(), [topic])
            partitions = response.topics[topic]
            if index < len(partitions) and partitions[index].leader in response.brokers:
                host, port = response.brokers[partitions[index].leader]
                return self._connection(f"{host}:{port}")
            if time.monotonic() > deadline:
                raise AssertionError(f"{topic}-{index} has no leader within {LEADER_TIMEOUT_S:.0f} s")
            time.sleep(0.02)

    def on_leader(
        self, operation: str, topic: str, index: int, call: Callable[[wire.Connection], tuple[int, Result]]
    ) -> Result:
        """Run `call`, which returns (error code, result), on a partition's leader. Retry if the leader changes."""
        deadline = time.monotonic() + LEADER_TIMEOUT_S
        while True:
            try:
                code, result = call(self.leader(topic, index))
            except (ConnectionRefusedError, wire.Closed):
                # Metadata lists a dead leader until it is fenced, and a node without a quorum disconnects its clients.
                if time.monotonic() > deadline:
                    raise
                self._disconnect()
            else:
                if code == NO_ERROR:
                    return result
                if code not in RETRIABLE or time.monotonic() > deadline:
                    raise AssertionError(f"{operation} of {topic}-{index}: error {code}")
            time.sleep(0.02)

    def produce(self, topic: str, index: int, batch: bytes) -> int:
        """Append one batch, and return its base offset."""
        return self.on_leader(
            "produce", topic, index, lambda leader: wire.produce(leader, topic, batch, partition=index)
        )

    def offset_at(self, topic: str, index: int, timestamp_ms: int) -> int:
        """Return the first offset at or after a timestamp, `EARLIEST` or `LATEST`. Uses ListOffsets v1."""
        return self.offsets_at(topic, index, {timestamp_ms})[timestamp_ms]

    def offsets_at(self, topic: str, index: int, timestamps_ms: set[int]) -> dict[int, int]:
        """Return `offset_at` by timestamp. The requests are pipelined, after one lookup of the leader."""

        def list_offsets(leader: wire.Connection) -> tuple[int, dict[int, int]]:
            sent, offsets, error = {}, {}, NO_ERROR
            for timestamp_ms in timestamps_ms:
                partitions = wire.array(wire.i32(index) + wire.i64(timestamp_ms))
                body = wire.i32(-1) + wire.array(wire.string(topic) + partitions)
                sent[leader.send(wire.LIST_OFFSETS, 1, body)] = timestamp_ms
            while sent:
                reader = leader.receive()
                timestamp_ms = sent.pop(reader.i32())
                reader.i32(), reader.string(), reader.i32(), reader.i32()
                code, _, offsets[timestamp_ms] = reader.i16(), reader.i64(), reader.i64()
                error = error or code
            return error, offsets

        return self.on_leader(f"offsets at {timestamps_ms}", topic, index, list_offsets)

    def batches(self, topic: str, index: int) -> Iterator[Any]:
        """Yield all batches of a partition, from its log start offset to its end."""
        offset = self.offset_at(topic, index, EARLIEST)
        while offset < self.offset_at(topic, index, LATEST):

            def fetch(leader: wire.Connection, offset: int = offset) -> tuple[int, bytes]:
                code, high_watermark, data = wire.fetch(leader, topic, index, offset)
                if code == NO_ERROR and high_watermark <= offset:
                    # If the leader changed since ListOffsets, its high watermark may lag briefly (KIP-207).
                    return OFFSET_NOT_AVAILABLE, data
                return code, data

            records = MemoryRecords(self.on_leader(f"fetch at {offset}", topic, index, fetch))
            if not records.has_next():
                raise AssertionError(f"{topic}-{index} has nothing at {offset}, which is before its end")
            while (batch := records.next_batch()) is not None:
                if not batch.validate_crc():
                    raise AssertionError(f"{topic}-{index}: the batch at {batch.base_offset} fails its CRC")
                yield batch
                offset = batch.last_offset + 1

    def init_producer_id(self) -> Producer:
        """Create an idempotent producer with InitProducerId v0."""
        code, producer = NO_ERROR, Producer()

        def is_loaded() -> bool:
            nonlocal code, producer
            reader = self.any().request(wire.INIT_PRODUCER_ID, 0, wire.string(None) + wire.i32(60_000))
            reader.i32()
            code, producer = reader.i16(), Producer(reader.i64(), reader.i16(), 0)
            return code != COORDINATOR_LOAD_IN_PROGRESS

        eventually("the node has a block of producer ids", is_loaded)
        if code != NO_ERROR:
            raise AssertionError(f"InitProducerId: error {code}")
        return producer
