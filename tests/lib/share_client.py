"""Requests for share groups (KIP-932), with a member that reads partition 0 of one topic."""

from __future__ import annotations

from batch_client import Client
from group_client import NULL, UUID_BYTES, flexible_request, on_coordinator, read_string, read_structs, request_on

import wire
from checks import expect
from cluster import eventually

SHARE_GROUP_HEARTBEAT, SHARE_FETCH, SHARE_ACKNOWLEDGE, DESCRIBE_SHARE_GROUP_OFFSETS = 76, 78, 79, 90
ACCEPT, RELEASE, REJECT = 1, 2, 3
# The member epoch that leaves a group, and the session epoch that closes a session.
FINAL_EPOCH = -1
UNKNOWN_MEMBER_ID = 25
FETCH_WAIT_MS, FETCH_BYTES, FETCH_RECORDS = 200, 1 << 20, 100


class ShareMember:
    """A member of a share group. It is used once: `join`, `fetch`, `leave`."""

    def __init__(self, client: Client, group: str, topic: str) -> None:
        self.client, self.group, self.topic = client, group, topic
        self.ids = wire.compact_string(group) + wire.compact_string("AAAAAAAAAAEAAAAAAAAAAQ")
        self.epoch = self.session_epoch = 0
        self.topic_id = b""

    def join(self) -> None:
        """Subscribe to the topic, and wait for its partition."""

        def is_assigned() -> bool:
            self._heartbeat()
            return bool(self.topic_id)

        eventually(f"the member of {self.group} has {self.topic}", is_assigned)

    def fetch(self, count: int) -> dict[int, int]:
        """Acquire at least `count` records, and return their delivery counts by offset."""
        acquired: dict[int, int] = {}
        limits = b"".join(map(wire.i32, (FETCH_WAIT_MS, 1, FETCH_BYTES, FETCH_RECORDS, FETCH_RECORDS)))

        def has_all() -> bool:
            reader = self._in_session(SHARE_FETCH, limits + self._topics({}) + wire.compact_array())
            reader.i32()
            # A response omits a partition without records, and a partition has retriable errors while its state loads.
            if reader.uvarint() > 1:
                reader.take(UUID_BYTES), reader.uvarint(), reader.i32(), reader.i16(), read_string(reader)
                reader.i16(), read_string(reader), reader.i32(), reader.i32(), reader.tagged(), reader.compact_bytes()
                for first, last, deliveries in read_structs(reader, lambda: (reader.i64(), reader.i64(), reader.i16())):
                    acquired.update(dict.fromkeys(range(first, last + 1), deliveries))
            return len(acquired) >= count

        eventually(f"the member of {self.group} acquires {count} records", has_all)
        return acquired

    def leave(self, acknowledgements: dict[int, int]) -> None:
        """Acknowledge records with a type for each offset, close the session, and leave the group."""
        self.session_epoch = FINAL_EPOCH
        reader = self._in_session(SHARE_ACKNOWLEDGE, self._topics(acknowledgements))
        reader.uvarint(), reader.take(UUID_BYTES), reader.uvarint(), reader.i32()
        expect("the error of the acknowledgements", reader.i16(), 0)
        self.epoch = FINAL_EPOCH
        self._heartbeat()

    def _heartbeat(self) -> None:
        topics = wire.compact_array(wire.compact_string(self.topic)) if self.epoch == 0 else NULL
        body = self.ids + wire.i32(self.epoch) + NULL + topics
        asked: list[str] = []

        def send(coordinator: str) -> tuple[int, wire.Reader]:
            asked.append(coordinator)
            reader = flexible_request(coordinator, SHARE_GROUP_HEARTBEAT, 1, body)
            reader.i32()
            return reader.i16(), reader

        code, reader = on_coordinator(self.client.bootstraps[0], self.group, send)
        if (self.epoch, code) == (FINAL_EPOCH, UNKNOWN_MEMBER_ID) and len(asked) > 1:
            # An earlier attempt has taken effect, although its coordinator has moved.
            return
        expect(f"the error of a heartbeat in {self.group} ({read_string(reader)})", code, 0)
        read_string(reader)
        self.epoch, _ = reader.i32(), reader.i32()
        if reader.i8() >= 0 and reader.uvarint() > 1:
            self.topic_id = reader.take(UUID_BYTES)

    def _topics(self, acknowledgements: dict[int, int]) -> bytes:
        batches = [
            wire.i64(offset) + wire.i64(offset) + wire.compact_array(wire.i8(kind)) + wire.NO_TAGS
            for offset, kind in sorted(acknowledgements.items())
        ]
        partition = wire.i32(0) + wire.compact_array(*batches) + wire.NO_TAGS
        return wire.compact_array(self.topic_id + wire.compact_array(partition) + wire.NO_TAGS)

    def _in_session(self, key: int, body: bytes) -> wire.Reader:
        """Send version 1 of a request of the share session, and return its response after the error message."""
        reader = request_on(self.client.leader(self.topic, 0), key, 1, self.ids + wire.i32(self.session_epoch) + body)
        reader.i32()
        code = reader.i16()
        # After an error, the next request opens a new session, as in Kafka's client. A new leader has no session.
        self.session_epoch = 0 if code else self.session_epoch + 1
        expect(f"the error of request {key} ({read_string(reader)})", code, 0)
        return reader


def share_group_lags(address: str, group: str) -> dict[str, int]:
    """Return the lag of a share group in each of its partitions, by `TOPIC-INDEX`."""

    def send(coordinator: str) -> tuple[int, dict[str, int]]:
        body = wire.compact_array(wire.compact_string(group) + NULL + wire.NO_TAGS)
        reader = flexible_request(coordinator, DESCRIBE_SHARE_GROUP_OFFSETS, 1, body)
        reader.i32(), reader.uvarint(), read_string(reader)
        codes, lags = [], {}
        for _ in range(reader.uvarint() - 1):
            topic, _ = read_string(reader), reader.take(UUID_BYTES)
            for _ in range(reader.uvarint() - 1):
                index = reader.i32()
                reader.i64(), reader.i32()
                lags[f"{topic}-{index}"] = reader.i64()
                codes.append(reader.i16())
                read_string(reader), reader.tagged()
            reader.tagged()
        return next(filter(None, [reader.i16(), *codes]), 0), lags

    code, lags = on_coordinator(address, group, send)
    expect(f"the error of describing the offsets of {group}", code, 0)
    return lags
