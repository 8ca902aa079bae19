"""Reads the commits, generations and members of groups from `__consumer_offsets`, in Kafka's record format."""

from __future__ import annotations

import struct
import time
from collections import defaultdict
from dataclasses import dataclass, field

from confluent_kafka import Consumer, KafkaException, TopicPartition

import wire
from cluster import retried

TOPIC = "__consumer_offsets"
READ_S_MAX = 90.0
CONSUMER_MEMBER, CONSUMER_CURRENT_ASSIGNMENT = 5, 8


@dataclass
class Removal:
    """The removal of a member from a group of the consumer protocol. Times are in milliseconds."""

    member_id: str
    client_id: str
    time_ms: int
    # When a member with this client id joined again.
    rejoined_ms: int | None = None


@dataclass
class GroupLog:
    """The records of one group, in log order."""

    commits: list[tuple[str, int, int]] = field(default_factory=list)
    """Topic, partition, offset."""
    generations: list[tuple[int, int, dict[str, bytes]]] = field(default_factory=list)
    """A generation, its timestamp in milliseconds, and each member's id and assignment."""
    assignments: list[dict[str, list[int]]] = field(default_factory=list)
    """In the consumer protocol, the partitions that each member owns or is revoking, after each change."""
    client_ids: dict[str, str] = field(default_factory=dict)
    """The client id of each member of the consumer protocol."""
    removals: list[Removal] = field(default_factory=list)


class Reader:
    """Decodes the fields of a record in order."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        self.at = 0

    def number(self, form: str) -> int:
        (value,) = struct.unpack_from(f">{form}", self.data, self.at)
        self.at += struct.calcsize(f">{form}")
        return int(value)

    def bytes(self, length: int) -> bytes:
        if length < 0:
            return b""
        part = self.data[self.at : self.at + length]
        self.at += length
        return part

    def string(self) -> str:
        return self.bytes(self.number("h")).decode()


def assigned_partitions(assignment: bytes, topic: str) -> list[int]:
    """Return the partitions of a topic in a consumer's assignment."""
    if not assignment:
        return []
    reader = Reader(assignment)
    reader.number("h")
    found = []
    for _ in range(reader.number("i")):
        name = reader.string()
        partitions = [reader.number("i") for _ in range(reader.number("i"))]
        if name == topic:
            found += partitions
    return found


def add(log: GroupLog, topic_key: Reader, value: bytes | None) -> None:
    topic, partition = topic_key.string(), topic_key.number("i")
    if value is not None:
        reader = Reader(value)
        reader.number("h")
        log.commits.append((topic, partition, reader.number("q")))


def add_metadata(log: GroupLog, time_ms: int, value: bytes | None) -> None:
    if value is None:
        return
    reader = Reader(value)
    version = reader.number("h")
    reader.string()
    generation = reader.number("i")
    reader.string(), reader.string()
    if version >= 2:
        reader.number("q")
    members = {}
    for _ in range(reader.number("i")):
        member_id = reader.string()
        if version >= 3:
            reader.string()
        reader.string(), reader.string()
        if version >= 1:
            reader.number("i")
        reader.number("i")
        reader.bytes(reader.number("i"))
        members[member_id] = reader.bytes(reader.number("i"))
    log.generations.append((generation, time_ms, members))
    # A downgrade to the classic protocol also deletes the records of the members that stay.
    log.removals = [removal for removal in log.removals if removal.rejoined_ms or removal.member_id not in members]


def add_consumer_member(log: GroupLog, member_id: str, time_ms: int, value: bytes | None) -> None:
    if value is None:
        log.removals.append(Removal(member_id, log.client_ids.get(member_id, ""), time_ms))
        return
    reader = wire.Reader(value)
    # The version, the instance id and the rack.
    reader.i16(), reader.compact_bytes(), reader.compact_bytes()
    log.client_ids[member_id] = (reader.compact_bytes() or b"").decode()
    for removal in log.removals:
        if removal.client_id == log.client_ids[member_id] and removal.rejoined_ms is None:
            removal.rejoined_ms = time_ms


def add_current_assignment(log: GroupLog, member_id: str, value: bytes | None) -> None:
    """Add a member's assignment. The group must have only one topic."""
    members = dict(log.assignments[-1]) if log.assignments else {}
    members.pop(member_id, None)
    if value is not None:
        reader = wire.Reader(value)
        # The version, the epoch, the previous epoch and the state.
        reader.i16(), reader.i32(), reader.i32(), reader.i8()
        members[member_id] = []
        for _field in ("assigned", "pending revocation"):
            for _ in range(reader.uvarint() - 1):
                reader.take(16)
                members[member_id] += reader.compact_i32s()
                reader.tagged()
    log.assignments.append(members)


def read(bootstrap: str) -> dict[str, GroupLog]:
    """Return the records of every group in the log."""
    groups: dict[str, GroupLog] = defaultdict(GroupLog)
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "reads-offsets", "enable.auto.commit": False})

    def end_offsets() -> dict[int, int]:
        partitions = consumer.list_topics(TOPIC, timeout=10).topics[TOPIC].partitions
        return {p: consumer.get_watermark_offsets(TopicPartition(TOPIC, p), timeout=10)[1] for p in partitions}

    try:
        # Leadership may be returning to a restarted node.
        ends = retried(end_offsets, lambda error: isinstance(error, KafkaException))
        consumer.assign([TopicPartition(TOPIC, p, 0) for p in ends])
        missing = {p: end for p, end in ends.items() if end > 0}
        deadline = time.monotonic() + READ_S_MAX
        while missing:
            if time.monotonic() > deadline:
                raise AssertionError(f"{TOPIC} was not read within {READ_S_MAX:.0f} s; partitions {sorted(missing)}")
            for message in consumer.consume(1000, timeout=0.5):
                if message.error():
                    continue
                key = Reader(message.key())
                kind, group = key.number("h"), key.string()
                if kind in (0, 1):
                    add(groups[group], key, message.value())
                elif kind == 2:
                    add_metadata(groups[group], message.timestamp()[1], message.value())
                elif kind == CONSUMER_MEMBER:
                    add_consumer_member(groups[group], key.string(), message.timestamp()[1], message.value())
                elif kind == CONSUMER_CURRENT_ASSIGNMENT:
                    add_current_assignment(groups[group], key.string(), message.value())
                if message.offset() + 1 >= missing.get(message.partition(), 1 << 62):
                    del missing[message.partition()]
    finally:
        consumer.close()
    return groups
