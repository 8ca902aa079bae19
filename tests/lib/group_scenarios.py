"""Consumer group tests that every Python client runs, through an adapter.

Invariants: every record is delivered, each partition has one owner at a time, a committed offset
never decreases, and a restarted member resumes from the group's committed offsets.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from functools import partial
from typing import Protocol

import pytest

from checks import expect
from data import topic_name

WAIT_S = 180.0
PARTITION_COUNT = 6
# Kafka's default is 3 s. Setting it makes both brokers form groups equally fast.
GROUP_CONFIGS = {"group.initial.rebalance.delay.ms": "500"}

Position = tuple[int, int]
"""Partition and offset."""


class Member(Protocol):
    """One member of a group; all its methods are called from one thread."""

    def poll(self) -> list[Position]:
        """Poll for about half a second and return the positions of the records."""
        ...

    def commit(self) -> None:
        """Commit the polled offsets. Losing a partition since the poll is not an error."""
        ...

    def owned(self) -> set[int]:
        """The partitions that this member has now."""
        ...

    def close(self) -> None: ...


class GroupAdapter(Protocol):
    """One client."""

    assignors: list[str]

    def create_topic(self, topic: str, partitions: int) -> None: ...

    def produce(self, topic: str, count: int) -> None:
        """`count` records, spread evenly over the partitions."""
        ...

    def member(self, group: str, topic: str, assignor: str, instance: str | None = None) -> Member: ...

    def committed(self, group: str, topic: str, partitions: int) -> dict[int, int]: ...


class Worker(threading.Thread):
    """Runs one member until `leave` is called."""

    def __init__(self, make: Callable[[], Member], seen: Deliveries) -> None:
        super().__init__(daemon=True)
        self.make = make
        self.seen = seen
        self.leave_now = threading.Event()
        self.owned: set[int] = set()
        self.error: BaseException | None = None
        self.start()

    def run(self) -> None:
        try:
            member = self.make()
            try:
                while not self.leave_now.is_set():
                    self.seen.add(member.poll())
                    member.commit()
                    self.owned = member.owned()
            finally:
                self.owned = set()
                member.close()
        except BaseException as error:
            self.error = error

    def leave(self) -> None:
        """Leave the group gracefully."""
        self.leave_now.set()
        self.join(WAIT_S)
        if self.error is not None:
            raise self.error
        if self.is_alive():
            raise AssertionError(f"a member did not leave within {WAIT_S:.0f} s")


class Deliveries:
    """Counts the deliveries of each record, to any member."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.times: dict[Position, int] = {}

    def add(self, places: list[Position]) -> None:
        with self.lock:
            for place in places:
                self.times[place] = self.times.get(place, 0) + 1

    def has_all(self, each: int) -> bool:
        """Whether `each` records of every partition were delivered."""
        with self.lock:
            return all((p, offset) in self.times for p in range(PARTITION_COUNT) for offset in range(each))


def until(label: str, holds: Callable[[], bool], workers: list[Worker]) -> None:
    """Wait for a condition, or fail with the first worker's error."""
    deadline = time.monotonic() + WAIT_S
    while not holds():
        for worker in workers:
            if worker.error is not None:
                raise worker.error
        if time.monotonic() > deadline:
            owners = [sorted(worker.owned) for worker in workers]
            raise AssertionError(f"{label}: not within {WAIT_S:.0f} s; owners {owners}")
        time.sleep(0.05)


def is_balanced(workers: list[Worker]) -> bool:
    """Every partition has exactly one owner, and every member owns a partition."""
    owned = [worker.owned for worker in workers]
    return all(owned) and sorted(p for one in owned for p in one) == list(range(PARTITION_COUNT))


class GroupTests:
    """A client's test module subclasses this and defines two fixtures: `client` (a `GroupAdapter`) and `assignor`."""

    @pytest.mark.default(normal="classic-groups")
    def test_member_resumes_from_committed_offsets(self, client: GroupAdapter) -> None:
        topic = topic_name("group-one")
        client.create_topic(topic, PARTITION_COUNT)
        seen = Deliveries()
        for each in (100, 200):
            client.produce(topic, 100 * PARTITION_COUNT)
            worker = Worker(lambda: client.member(topic, topic, client.assignors[0]), seen)
            until("all records", partial(seen.has_all, each), [worker])
            worker.leave()
            wanted = dict.fromkeys(range(PARTITION_COUNT), each)
            expect("committed", client.committed(topic, topic, PARTITION_COUNT), wanted)
        expect("deliveries of each record", set(seen.times.values()), {1})

    def test_partitions_keep_one_owner_as_members_join_and_leave(self, client: GroupAdapter, assignor: str) -> None:
        topic = topic_name("group-many")
        client.create_topic(topic, PARTITION_COUNT)
        seen = Deliveries()

        def join() -> Worker:
            return Worker(lambda: client.member(topic, topic, assignor), seen)

        workers = [join()]
        before = dict.fromkeys(range(PARTITION_COUNT), -1)
        each = 0
        for step in ("join", "join", "leave", "join", "leave"):
            if step == "join":
                workers.append(join())
            else:
                workers.pop(0).leave()
            client.produce(topic, 50 * PARTITION_COUNT)
            each += 50
            until(f"one owner each after a {step}", lambda: is_balanced(workers), workers)
            until(f"all records after a {step}", partial(seen.has_all, each), workers)
            now = client.committed(topic, topic, PARTITION_COUNT)
            expect("committed offsets that decreased", {p: o for p, o in now.items() if o < before[p]}, {})
            before = now
        for worker in workers:
            worker.leave()
        expect(
            "committed", client.committed(topic, topic, PARTITION_COUNT), dict.fromkeys(range(PARTITION_COUNT), each)
        )

    def test_restarted_static_member_keeps_its_partitions(self, client: GroupAdapter) -> None:
        # A static member that restarts within its session gets its partitions back; the other one keeps its own.
        topic = topic_name("group-static")
        client.create_topic(topic, PARTITION_COUNT)
        seen = Deliveries()

        def join(instance: str) -> Worker:
            return Worker(lambda: client.member(topic, topic, client.assignors[0], instance), seen)

        stays, restarts = join("stays"), join("restarts")
        until("one owner each", lambda: is_balanced([stays, restarts]), [stays, restarts])
        kept, had = set(stays.owned), set(restarts.owned)
        restarts.leave()
        expect("assignment of the remaining member", stays.owned, kept)
        restarts = join("restarts")
        until("the previous assignment", lambda: restarts.owned == had and stays.owned == kept, [stays, restarts])
        client.produce(topic, 20 * PARTITION_COUNT)
        until("all records", partial(seen.has_all, 20), [stays, restarts])
        for worker in (stays, restarts):
            worker.leave()
