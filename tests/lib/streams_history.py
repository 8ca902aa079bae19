"""Checks that no task of a streams group was active twice, in `__consumer_offsets` and in the instances' events."""

from __future__ import annotations

import json
import re
import zipfile
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka import Message as Record
from streams_messages import decode_tasks

import wire
from cluster import eventually
from schema_codec import Codec, Message

MEMBER, CURRENT_ASSIGNMENT = 19, 22


class Event(NamedTuple):
    """A line that StreamsInstances.java has printed."""

    time_ms: int
    instance: str
    name: str
    detail: str


@dataclass
class GroupLog:
    """The records of one streams group."""

    # After each change, the tasks that are active or being revoked, by member id.
    assignments: list[dict[str, frozenset[str]]] = field(default_factory=list)
    # When the coordinator removed the member of each instance, and when the instance joined.
    removals_ms: dict[str, list[int]] = field(default_factory=lambda: defaultdict(list))
    joins_ms: dict[str, list[int]] = field(default_factory=lambda: defaultdict(list))

    def was_removed(self, instance: str, since_ms: int, until_ms: int) -> bool:
        """Whether an instance was outside the group at some time in a period."""
        for removed_ms in self.removals_ms[instance]:
            rejoined_ms = min((it for it in self.joins_ms[instance] if it >= removed_ms), default=until_ms)
            if removed_ms <= until_ms and rejoined_ms >= since_ms:
                return True
        return False


def instance_of(client_id: str) -> str:
    """Return the instance of a member. Its name is the `client.id` of Kafka Streams."""
    return client_id.partition("-StreamThread-")[0]


def read_topic(bootstrap: str, topic: str) -> list[Record]:
    """Return all records of a topic, including those of open transactions. Each partition is in order."""
    settings = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True}
    consumer = Consumer({"bootstrap.servers": bootstrap, "isolation.level": "read_uncommitted", **settings})
    records = []
    try:
        unfinished = set(consumer.list_topics(topic, timeout=60).topics[topic].partitions)
        consumer.assign([TopicPartition(topic, partition, 0) for partition in unfinished])

        def is_read() -> bool:
            for record in consumer.consume(10_000, timeout=0.1):
                if (error := record.error()) is None:
                    records.append(record)
                elif error.code() == KafkaError._PARTITION_EOF:
                    unfinished.discard(record.partition())
                elif error.fatal():
                    raise KafkaException(error)
            return not unfinished

        eventually(f"{topic} is read", is_read)
    finally:
        consumer.close()
    return records


def record_codec(libs: Path, name: str) -> Codec:
    """Return the codec of a record of the group coordinator, from the schema in Kafka's jar."""
    with zipfile.ZipFile(next(libs.glob("kafka-group-coordinator-[0-9]*.jar"))) as jar:
        text = jar.read(f"common/message/{name}.json").decode()
    return Codec(json.loads(re.sub(r"(?m)^\s*//.*", "", text)), 0)


def member_records(bootstrap: str, libs: Path, group: str) -> Iterator[tuple[int, int, str, Message | None]]:
    """Yield the time, type, member id and value of a group's member and current-assignment records."""
    codecs = {
        MEMBER: record_codec(libs, "StreamsGroupMemberMetadataValue"),
        CURRENT_ASSIGNMENT: record_codec(libs, "StreamsGroupCurrentMemberAssignmentValue"),
    }
    for record in read_topic(bootstrap, "__consumer_offsets"):
        key, value = wire.Reader(record.key()), record.value()
        if (kind := key.i16()) in codecs and key.string() == group:
            # A value starts with its version.
            decoded = None if value is None else codecs[kind].decode(wire.Reader(value[2:]))
            yield record.timestamp()[1], kind, key.string() or "", decoded


def read_group_log(bootstrap: str, libs: Path, group: str) -> GroupLog:
    """Read a group's records. `__consumer_offsets` must not have been compacted."""
    log = GroupLog()
    instances: dict[str, str] = {}
    owned: dict[str, frozenset[str]] = {}
    for time_ms, kind, member, value in member_records(bootstrap, libs, group):
        if kind == CURRENT_ASSIGNMENT:
            ids = value["ActiveTasks"] + value["ActiveTasksPendingRevocation"] if value else []
            owned = owned | {member: decode_tasks(ids)}
            log.assignments.append(owned)
        elif value is None:
            # Chronik repeats the records of a write that is still in flight in its next write, including tombstones.
            if member in instances:
                log.removals_ms[instances.pop(member)].append(time_ms)
        elif member not in instances:
            instances[member] = instance_of(value["ClientId"])
            log.joins_ms[instances[member]].append(time_ms)
    return log


def violations(log: GroupLog, events: Iterable[Event]) -> list[str]:
    """Return each time that a task had two owners.

    An instance that the coordinator has removed may still run its tasks until it notices. Its commits then fail.
    """
    found = []
    for owned in log.assignments:
        counts = Counter(task for tasks in owned.values() for task in tasks)
        found += [f"the coordinator assigned {task} twice: {owned}" for task, count in counts.items() if count > 1]
    opened_ms: dict[str, dict[str, int]] = defaultdict(dict)
    # The sort is stable, and events of different JVMs are several requests apart.
    for event in sorted(events, key=lambda event: event.time_ms):
        owners = opened_ms[event.detail]
        if event.name == "closed":
            owners.pop(event.instance, None)
        elif event.name == "opened":
            owners.pop(event.instance, None)
            for other, since_ms in owners.items():
                was_replaced = log.was_removed(other, since_ms, event.time_ms)
                if not was_replaced and not log.was_removed(event.instance, event.time_ms, event.time_ms):
                    found.append(f"{event.instance} opened {event.detail} at {event.time_ms}, while {other} ran it")
            owners[event.instance] = event.time_ms
    return found
