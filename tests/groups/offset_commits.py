"""Commits and fetches the offsets of many groups with raw requests."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

import daemon
import wire
from wire import Connection, array, i32, i64, string

OFFSET_COMMIT, OFFSET_FETCH = 8, 9
TOPIC = "replayed"


def commit_body(group: str, partitions: int, offset: int) -> bytes:
    """Encode OffsetCommit v3 for a group without members."""
    entries = [i32(partition) + i64(offset + partition) + string("") for partition in range(partitions)]
    return string(group) + i32(-1) + string("") + i64(-1) + array(string(TOPIC) + array(*entries))


def commit(connection: Connection, group: str, partitions: int, offset: int) -> None:
    reader = connection.request(OFFSET_COMMIT, 3, commit_body(group, partitions, offset))
    reader.i32()
    for _ in range(reader.i32()):
        reader.string()
        for _ in range(reader.i32()):
            reader.i32()
            if (code := reader.i16()) != 0:
                raise AssertionError(f"{group}: a commit is refused with error {code}")


def fetch_offsets(connection: Connection, group: str, partitions: list[int]) -> dict[int, int] | None:
    """Send OffsetFetch v2. Return `None` while the group is loading."""
    topics = array(string(TOPIC) + array(*[i32(partition) for partition in partitions]))
    reader = connection.request(OFFSET_FETCH, 2, string(group) + topics)
    offsets = {}
    for _ in range(reader.i32()):
        reader.string()
        for _ in range(reader.i32()):
            partition, offset = reader.i32(), reader.i64()
            reader.string(), reader.i16()
            offsets[partition] = offset
    return None if reader.i16() else offsets


def await_offsets(broker: daemon.Daemon, groups: list[str], wanted: dict[int, int]) -> None:
    """Wait until every group is loaded, and check that it has these offsets."""
    with Connection(broker.bootstrap) as connection:
        for group in groups:
            deadline = time.monotonic() + 60
            while (found := fetch_offsets(connection, group, list(wanted))) is None:
                if time.monotonic() > deadline:
                    raise AssertionError(f"{group} is not loaded within 60 s")
                time.sleep(0.002)
            if found != wanted:
                raise AssertionError(f"{group} has different offsets than it committed: {str(found)[:300]}")


def await_coordinator(connection: Connection, group: str) -> None:
    deadline = time.monotonic() + 60
    while True:
        reader = connection.request(wire.FIND_COORDINATOR, 1, string(group) + wire.i8(0))
        reader.i32()
        if reader.i16() == 0:
            return
        if time.monotonic() > deadline:
            raise AssertionError("there is no coordinator")
        time.sleep(0.1)


def commit_offsets(broker: daemon.Daemon, groups: list[str], partitions: int, rounds: int) -> None:
    def commit_all(share: list[str]) -> None:
        with Connection(broker.bootstrap) as connection:
            for number in range(rounds):
                for group in share:
                    commit(connection, group, partitions, 1000 * number)

    with Connection(broker.bootstrap) as connection:
        wire.new_topic(connection, TOPIC, partitions)
        await_coordinator(connection, groups[0])
    # The coordinators of a newly created `__consumer_offsets` may still be loading.
    await_offsets(broker, groups, {0: -1})
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(commit_all, [groups[start::4] for start in range(4)]))
