"""Requests for streams groups (KIP-1071), with one member that never leaves its group."""

from __future__ import annotations

from typing import Any

from group_client import NULL, flexible_request, on_coordinator, read_string, read_structs

import wire
from checks import expect
from cluster import eventually

STREAMS_GROUP_HEARTBEAT, STREAMS_GROUP_DESCRIBE = 88, 89
MEMBER_ID = "the-streams-member"
EMPTY = wire.compact_array()
# The first byte of a nullable struct.
ABSENT, PRESENT = wire.i8(-1), wire.i8(1)
# The fields after the epochs of a heartbeat that changes nothing.
UNCHANGED = NULL * 2 + wire.i32(-1) + ABSENT + NULL * 4 + ABSENT + NULL


def heartbeat(address: str, group: str, epoch: int, fields: bytes = UNCHANGED) -> int:
    """Send a heartbeat of the member, and return its new epoch."""
    body = wire.compact_string(group) + wire.compact_string(MEMBER_ID) + wire.i32(epoch) + wire.i32(0)
    body += fields + NULL * 2 + wire.i8(0)

    def send(coordinator: str) -> tuple[int, wire.Reader]:
        reader = flexible_request(coordinator, STREAMS_GROUP_HEARTBEAT, 0, body)
        reader.i32()
        return reader.i16(), reader

    code, reader = on_coordinator(address, group, send)
    expect(f"the error of a heartbeat in {group} ({read_string(reader)})", code, 0)
    read_string(reader)
    return reader.i32()


def join(address: str, group: str, topic: str) -> None:
    """Join with a topology that reads a topic into a state store, and wait until the member has its tasks."""
    changelog = wire.compact_string(f"{group}-store-changelog") + wire.i32(0) + wire.i16(0) + EMPTY + wire.NO_TAGS
    subtopology = wire.compact_string("0") + wire.compact_array(wire.compact_string(topic)) + EMPTY
    subtopology += wire.compact_array(changelog) + EMPTY * 3 + wire.NO_TAGS
    topology = PRESENT + wire.i32(0) + wire.compact_array(subtopology) + wire.NO_TAGS
    tags = wire.compact_array(wire.compact_string("zone") + wire.compact_string("a") + wire.NO_TAGS)
    fields = NULL + wire.compact_string("rack-1") + wire.i32(300_000) + topology + EMPTY * 3
    epoch = heartbeat(address, group, 0, fields + wire.compact_string("the-process") + ABSENT + tags)

    def has_tasks() -> bool:
        nonlocal epoch
        epoch = heartbeat(address, group, epoch)
        described = describe_streams_group(address, group)
        return described["state"] == "Stable" and bool(described["members"][0]["assignment"][0])

    eventually(f"the member of {group} has tasks", has_tasks)


def describe_streams_group(address: str, group: str) -> dict[str, Any]:
    """Return a streams group with its topology and its members."""

    def send(coordinator: str) -> tuple[int, wire.Reader]:
        body = wire.compact_array(wire.compact_string(group)) + wire.i8(0)
        reader = flexible_request(coordinator, STREAMS_GROUP_DESCRIBE, 0, body)
        reader.i32(), reader.uvarint()
        return reader.i16(), reader

    code, reader = on_coordinator(address, group, send)
    expect(f"the error of describing {group}", code, 0)

    def strings() -> list[str | None]:
        return [read_string(reader) for _ in range(reader.uvarint() - 1)]

    def pairs() -> dict[str | None, str | None]:
        return dict(read_structs(reader, lambda: (read_string(reader), read_string(reader))))

    def topics() -> list[Any]:
        return read_structs(reader, lambda: [read_string(reader), reader.i32(), reader.i16(), pairs()])

    def topology() -> list[Any]:
        expect(f"the marker of the topology of {group}", reader.take(1), PRESENT)
        epoch = reader.i32()
        subtopologies = read_structs(reader, lambda: [read_string(reader), strings(), strings(), topics(), topics()])
        reader.tagged()
        return [epoch, subtopologies]

    def tasks() -> list[dict[str | None, list[int]]]:
        """Read the active, standby and warm-up tasks."""
        roles = [dict(read_structs(reader, lambda: (read_string(reader), reader.compact_i32s()))) for _ in range(3)]
        reader.tagged()
        return roles

    def member() -> dict[str, Any]:
        found: dict[str, Any] = {"id": read_string(reader), "epoch": reader.i32(), "instance": read_string(reader)}
        found |= {"rack": read_string(reader), "client_id": read_string(reader)}
        # The client's host depends on the machine.
        read_string(reader)
        found |= {"topology_epoch": reader.i32(), "process": read_string(reader)}
        expect("the marker of the endpoint", reader.take(1), ABSENT)
        found["tags"] = pairs()
        expect("the task offsets", reader.take(2), EMPTY * 2)
        return found | {"assignment": tasks(), "target": tasks(), "is_classic": reader.i8()}

    read_string(reader), read_string(reader)
    return {
        "state": read_string(reader),
        "epoch": reader.i32(),
        "target_epoch": reader.i32(),
        "topology": topology(),
        "members": read_structs(reader, member),
    }
