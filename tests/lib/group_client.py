"""Requests for consumer groups (KIP-848), group configs and feature levels. A member here never leaves its group."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import wire
from checks import expect
from cluster import eventually

OFFSET_COMMIT, DESCRIBE_CONFIGS, INCREMENTAL_ALTER_CONFIGS = 8, 32, 44
CONSUMER_GROUP_HEARTBEAT, CONSUMER_GROUP_DESCRIBE, LIST_CONFIG_RESOURCES = 68, 69, 74
GROUP_RESOURCE, GROUP_SOURCE = 32, 8
UNSUPPORTED_VERSION, GROUP_ID_NOT_FOUND = 35, 69
# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR.
RETRIABLE = (14, 15, 16)
FINALIZED_FEATURES_TAG = 2
UUID_BYTES = 16
NULL = wire.uvarint(0)

Item = TypeVar("Item")


def flexible_request(address: str, key: int, version: int, body: bytes) -> wire.Reader:
    """Like `request_on`, on a new connection."""
    with wire.Connection(address) as connection:
        return request_on(connection, key, version, body)


def request_on(connection: wire.Connection, key: int, version: int, body: bytes) -> wire.Reader:
    """Send a request of a flexible version, and return its response after the header."""
    header = wire.i16(key) + wire.i16(version) + wire.i32(1) + wire.string("stored") + wire.NO_TAGS
    connection.frame(header + body + wire.NO_TAGS)
    reader = connection.receive()
    reader.i32()
    if key != wire.API_VERSIONS:
        reader.tagged()
    return reader


def read_string(reader: wire.Reader) -> str | None:
    """Read a nullable compact string."""
    data = reader.compact_bytes()
    return None if data is None else data.decode()


def read_structs(reader: wire.Reader, read: Callable[[], Item]) -> list[Item]:
    """Read an array of structs. `read` reads one without its tagged fields."""
    items = []
    for _ in range(reader.uvarint() - 1):
        items.append(read())
        reader.tagged()
    return items


def _coordinator(address: str, group: str) -> str:
    with wire.Connection(address) as connection:
        reader = connection.request(wire.FIND_COORDINATOR, 0, wire.string(group))
    expect(f"the error of FindCoordinator for {group}", reader.i16(), 0)
    reader.i32()
    return f"{reader.string()}:{reader.i32()}"


def on_coordinator(address: str, group: str, call: Callable[[str], tuple[int, Item]]) -> tuple[int, Item]:
    """Run `call`, which returns (error code, result), on a group's coordinator once it has loaded the group."""
    outcomes: list[tuple[int, Item]] = []

    def has_responded() -> bool:
        outcomes.append(call(_coordinator(address, group)))
        return outcomes[-1][0] not in RETRIABLE

    eventually(f"the coordinator of {group} responds", has_responded)
    return outcomes[-1]


class Member:
    """A member of a consumer group."""

    def __init__(self, address: str, group: str, member_id: str, epoch: int = 0) -> None:
        self.address, self.group, self.member_id, self.epoch = address, group, member_id, epoch
        self.interval_ms = 0
        self.assignment: dict[bytes, list[int]] = {}

    def join(self, topic: str, partition_count: int) -> None:
        """Subscribe to a topic, and wait for all its partitions."""
        self.heartbeat(topic)

        def has_all() -> bool:
            self.heartbeat()
            return sum(map(len, self.assignment.values())) == partition_count

        eventually(f"{self.member_id} owns all partitions of {topic}", has_all)

    def heartbeat(self, topic: str | None = None) -> None:
        """Send a heartbeat that changes nothing, or with `topic` one that joins."""
        body = wire.compact_string(self.group) + wire.compact_string(self.member_id) + wire.i32(self.epoch)
        if topic is None:
            body += NULL + NULL + wire.i32(-1) + NULL + NULL + NULL + NULL
        else:
            body += wire.compact_string(f"instance of {self.member_id}") + wire.compact_string("rack-1")
            body += wire.i32(300_000) + wire.compact_array(wire.compact_string(topic))
            body += NULL + wire.compact_string("range") + wire.compact_array()

        def send(coordinator: str) -> tuple[int, wire.Reader]:
            reader = flexible_request(coordinator, CONSUMER_GROUP_HEARTBEAT, 1, body)
            reader.i32()
            return reader.i16(), reader

        code, reader = on_coordinator(self.address, self.group, send)
        message = read_string(reader)
        expect(f"the error of a heartbeat of {self.member_id} ({message})", code, 0)
        read_string(reader)
        self.epoch, self.interval_ms = reader.i32(), reader.i32()
        if reader.i8() >= 0:
            self.assignment = dict(read_structs(reader, lambda: (reader.take(UUID_BYTES), reader.compact_i32s())))

    def commit(self, topic: str, index: int, offset: int) -> None:
        """Commit an offset with the member's epoch."""
        partition = wire.i32(index) + wire.i64(offset) + wire.i32(0) + wire.compact_string("of a member") + wire.NO_TAGS
        topics = wire.compact_array(wire.compact_string(topic) + wire.compact_array(partition) + wire.NO_TAGS)
        member = wire.i32(self.epoch) + wire.compact_string(self.member_id) + NULL

        def send(coordinator: str) -> tuple[int, None]:
            reader = flexible_request(coordinator, OFFSET_COMMIT, 9, wire.compact_string(self.group) + member + topics)
            reader.i32(), reader.uvarint(), read_string(reader), reader.uvarint(), reader.i32()
            return reader.i16(), None

        expect(f"the error of a commit by {self.member_id}", on_coordinator(self.address, self.group, send)[0], 0)


def describe_consumer_group(address: str, group: str) -> dict[str, Any] | None:
    """Return a consumer group with its members, or None for a classic group."""

    def send(coordinator: str) -> tuple[int, wire.Reader]:
        body = wire.compact_array(wire.compact_string(group)) + wire.i8(0)
        reader = flexible_request(coordinator, CONSUMER_GROUP_DESCRIBE, 1, body)
        reader.i32(), reader.uvarint()
        return reader.i16(), reader

    code, reader = on_coordinator(address, group, send)
    # Before format 5, all groups are classic.
    if code in (GROUP_ID_NOT_FOUND, UNSUPPORTED_VERSION):
        return None
    expect(f"the error of describing {group}", code, 0)

    def assignment() -> dict[str | None, list[int]]:
        topics = read_structs(reader, lambda: (reader.take(UUID_BYTES), read_string(reader), reader.compact_i32s()))
        reader.tagged()
        return {name: sorted(partitions) for _, name, partitions in topics}

    def member() -> dict[str, Any]:
        found: dict[str, Any] = {
            "id": read_string(reader),
            "instance": read_string(reader),
            "rack": read_string(reader),
        }
        found |= {"epoch": reader.i32(), "client_id": read_string(reader)}
        # The client's host depends on the machine.
        read_string(reader)
        found |= {
            "topics": [read_string(reader) for _ in range(reader.uvarint() - 1)],
            "regex": read_string(reader) or None,
        }
        return found | {"assignment": assignment(), "target": assignment(), "type": reader.i8()}

    read_string(reader), read_string(reader)
    return {
        "state": read_string(reader),
        "epoch": reader.i32(),
        "target_epoch": reader.i32(),
        "assignor": read_string(reader),
        "members": read_structs(reader, member),
    }


def set_group_config(address: str, group: str, name: str, value: str) -> int:
    """Set one config of a group, and return the error code."""
    change = wire.string(name) + wire.i8(0) + wire.string(value)
    resource = wire.i8(GROUP_RESOURCE) + wire.string(group) + wire.array(change)
    with wire.Connection(address) as connection:
        reader = connection.request(INCREMENTAL_ALTER_CONFIGS, 0, wire.array(resource) + wire.i8(0))
    reader.i32(), reader.i32()
    return reader.i16()


def group_configs(address: str) -> dict[tuple[str, str], str | None]:
    """Return the configs that are set on any group, by group and name."""
    listed = flexible_request(address, LIST_CONFIG_RESOURCES, 1, wire.compact_array(wire.i8(GROUP_RESOURCE)))
    listed.i32()
    expect("the error of listing the groups with configs", listed.i16(), 0)
    found = {}
    for group, _ in read_structs(listed, lambda: (str(read_string(listed)), listed.i8())):
        resource = wire.i8(GROUP_RESOURCE) + wire.string(group) + wire.i32(-1)
        with wire.Connection(address) as connection:
            reader = connection.request(DESCRIBE_CONFIGS, 1, wire.array(resource) + wire.i8(0))
        reader.i32(), reader.i32()
        expect(f"the error of describing the configs of {group}", reader.i16(), 0)
        reader.string(), reader.i8(), reader.string()
        for _ in range(reader.i32()):
            name, value, _, source = str(reader.string()), reader.string(), reader.i8(), reader.i8()
            reader.i8(), reader.i32()
            if source == GROUP_SOURCE:
                found[group, name] = value
    return found


def feature_level(address: str, feature: str) -> int:
    """Return the finalized level of a feature as one node reports it."""
    reader = flexible_request(address, wire.API_VERSIONS, 3, wire.compact_string("stored") + wire.compact_string("1"))
    expect("the error of ApiVersions", reader.i16(), 0)
    read_structs(reader, lambda: reader.take(6))
    reader.i32()
    finalized = reader.tagged().get(FINALIZED_FEATURES_TAG, wire.Reader(NULL))
    levels = read_structs(finalized, lambda: (read_string(finalized), finalized.i16(), finalized.i16()))
    return next((level for name, level, _ in levels if name == feature), 0)
