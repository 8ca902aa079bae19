"""What producers of transactions are told, request by request: the codes of each version, which Apache Kafka gives too.

protocol.py BOOTSTRAP [PART-OF-A-CASE-NAME]
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import report
import wire
from data import topic_name
from report import expect

ADD_PARTITIONS, ADD_OFFSETS, END, COMMIT_OFFSETS, FETCH_OFFSETS = 24, 25, 26, 28, 9
wire.FIRST_FLEXIBLE |= {ADD_PARTITIONS: 3, ADD_OFFSETS: 3, END: 3, COMMIT_OFFSETS: 3, FETCH_OFFSETS: 6}
TRANSACTIONAL = 0x10
TIMEOUT_MS = 60_000

NONE, UNKNOWN_TOPIC, INVALID_REQUEST, INVALID_PRODUCER_EPOCH = 0, 3, 42, 47
INVALID_TXN_STATE, INVALID_MAPPING, INVALID_TIMEOUT, CONCURRENT = 48, 49, 50, 51
NOT_ATTEMPTED, UNSTABLE_OFFSETS, FENCED, ABORTABLE = 55, 88, 90, 120
NOT_ENOUGH_REPLICAS, ILLEGAL_GENERATION, INVALID_GROUP = 19, 22, 24
# A coordinator that loads, is elsewhere or is busy with the transaction before is asked again.
PASSING = (14, 15, 16, CONCURRENT)


def name_of(text: str | None) -> bytes:
    """A string in the form of flexible versions."""
    return wire.compact_string(text)


@dataclass
class Producer:
    """A client that says what it is told to, by its transactional id."""

    connection: wire.Connection
    name: str
    producer_id: int = -1
    epoch: int = -1

    def ask_until_settled(self, key: int, version: int, body: bytes, skipped: int = 1) -> tuple[int, wire.Reader]:
        """The first code of the answer, behind so many numbers of four bytes, and what follows."""
        deadline = time.monotonic() + 60
        while True:
            reader = self.connection.ask(key, version, body)
            for _ in range(skipped):
                reader.i32()
            code = reader.i16()
            if code not in PASSING or time.monotonic() > deadline:
                return code, reader

    def identity(self) -> bytes:
        """Who asks, as in every request of a transaction."""
        return wire.i64(self.producer_id) + wire.i16(self.epoch)

    def init(self, timeout_ms: int = TIMEOUT_MS, named: tuple[int, int] = (-1, -1), version: int = 4) -> int:
        """InitProducerId: takes over the id."""
        body = name_of(self.name) + wire.i32(timeout_ms) + wire.i64(named[0]) + wire.i16(named[1]) + wire.NO_TAGS
        code, reader = self.ask_until_settled(wire.INIT_PRODUCER_ID, version, body)
        if code == NONE:
            self.producer_id, self.epoch = reader.i64(), reader.i16()
        return code

    def add(self, *topics: str, version: int = 3) -> list[int]:
        """AddPartitionsToTxn of the first partition of each topic; their codes."""
        places = [name_of(topic) + wire.compact_array(wire.i32(0)) + wire.NO_TAGS for topic in topics]
        body = name_of(self.name) + self.identity() + wire.compact_array(*places) + wire.NO_TAGS
        deadline = time.monotonic() + 60
        while True:
            reader = self.connection.ask(ADD_PARTITIONS, version, body)
            reader.i32()
            codes = {}
            for _ in range(reader.uvarint() - 1):
                topic = (reader.compact_bytes() or b"").decode()
                reader.uvarint(), reader.i32()
                codes[topic] = reader.i16()
                reader.tagged(), reader.tagged()
            if not set(codes.values()) & set(PASSING) or time.monotonic() > deadline:
                return [codes[topic] for topic in topics]

    def add_offsets(self, group: str, version: int = 3) -> int:
        """AddOffsetsToTxn."""
        body = name_of(self.name) + self.identity() + name_of(group) + wire.NO_TAGS
        return self.ask_until_settled(ADD_OFFSETS, version, body)[0]

    def end(self, *, commits: bool, version: int = 3) -> int:
        """EndTxn; from version 5 on it gives another epoch."""
        body = name_of(self.name) + self.identity() + wire.i8(commits) + wire.NO_TAGS
        code, reader = self.ask_until_settled(END, version, body)
        if version >= 5 and code == NONE:
            self.producer_id, self.epoch = reader.i64(), reader.i16()
        return code

    def write(self, topic: str, sequence: int, version: int = 11) -> int:
        """Produce of one record."""
        record = wire.batch(
            b"x",
            attributes=TRANSACTIONAL,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            base_sequence=sequence,
        ).encode()
        part = wire.i32(0) + wire.uvarint(len(record) + 1) + record + wire.NO_TAGS
        place = name_of(topic) + wire.compact_array(part) + wire.NO_TAGS
        head = name_of(self.name) + wire.i16(-1) + wire.i32(10_000)
        deadline = time.monotonic() + 60
        while True:
            reader = self.connection.ask(wire.PRODUCE, version, head + wire.compact_array(place) + wire.NO_TAGS)
            reader.uvarint(), reader.compact_bytes(), reader.uvarint(), reader.i32()
            code = reader.i16()
            # NOT_ENOUGH_REPLICAS is how Produce tells of a coordinator that loads or is busy (KIP-890).
            if code not in (*PASSING, NOT_ENOUGH_REPLICAS) or time.monotonic() > deadline:
                return code

    def commit_offset(
        self, group: str, topic: str, offset: int, version: int = 3, generation: int = -1, member: str = ""
    ) -> int:
        """TxnOffsetCommit of one partition."""
        part = wire.i32(0) + wire.i64(offset) + wire.i32(-1) + name_of(None) + wire.NO_TAGS
        place = name_of(topic) + wire.compact_array(part) + wire.NO_TAGS
        who = wire.i32(generation) + name_of(member) + name_of(None)
        body = name_of(self.name) + name_of(group) + self.identity() + who + wire.compact_array(place) + wire.NO_TAGS
        deadline = time.monotonic() + 60
        while True:
            reader = self.connection.ask(COMMIT_OFFSETS, version, body)
            reader.i32(), reader.uvarint(), reader.compact_bytes(), reader.uvarint(), reader.i32()
            code = reader.i16()
            if code not in PASSING or time.monotonic() > deadline:
                return code

    def committed(self, group: str, topic: str) -> tuple[int, int]:
        """OffsetFetch v7 with `RequireStable`: the offset and the code of the partition."""
        place = name_of(topic) + wire.compact_array(wire.i32(0)) + wire.NO_TAGS
        body = name_of(group) + wire.compact_array(place) + wire.i8(1) + wire.NO_TAGS
        reader = self.connection.ask(FETCH_OFFSETS, 7, body)
        reader.i32()
        if reader.uvarint() == 1:
            # No topic, but an error of the whole group.
            return -1, reader.i16()
        reader.compact_bytes(), reader.uvarint(), reader.i32()
        offset, _, _ = reader.i64(), reader.i32(), reader.compact_bytes()
        return offset, reader.i16()


def producer(connection: wire.Connection) -> Producer:
    """A producer with an id of its own, which has begun."""
    begun = Producer(connection, topic_name("transactional"))
    # This makes the topic of coordinators.
    connection.ask(wire.FIND_COORDINATOR, 1, wire.string(begun.name) + wire.i8(1))
    expect("InitProducerId", begun.init(), NONE)
    return begun


def beginnings(connection: wire.Connection) -> None:
    """Who may take over an id."""
    me = producer(connection)
    first = (me.producer_id, me.epoch)
    expect("epoch", me.epoch, 0)
    expect("no time at all", me.init(timeout_ms=0), INVALID_TIMEOUT)
    expect("more time than there is", me.init(timeout_ms=900_001), INVALID_TIMEOUT)
    expect("an id without an epoch", me.init(named=(first[0], -1)), INVALID_REQUEST)
    expect("an epoch without an id", me.init(named=(-1, 0)), INVALID_REQUEST)
    expect("no name", Producer(connection, "").init(), INVALID_REQUEST)
    expect("it goes on", (me.init(named=first), me.producer_id, me.epoch), (NONE, first[0], 1))
    expect("its answer was lost", (me.init(named=first), me.epoch), (NONE, 1))
    expect("another takes over", (me.init(), me.epoch), (NONE, 2))
    expect("the first one returns", me.init(named=first), FENCED)
    expect("and has never heard of fencing", me.init(named=first, version=3), INVALID_PRODUCER_EPOCH)
    expect("somebody else's id", me.init(named=(first[0] + 1_000_000, 2)), FENCED)


def first_protocol(connection: wire.Connection) -> None:
    """Producers that add their partitions themselves, and keep their epoch."""
    topic = topic_name("protocol")
    wire.new_topic(connection, topic)
    me = producer(connection)
    for commits in (True, False):
        expect(f"an end before anything, commit {commits}", me.end(commits=commits), INVALID_TXN_STATE)
    expect("before it is added", me.write(topic, 0), ABORTABLE)
    expect("before it is added, in other words", me.write(topic, 0, version=10), INVALID_TXN_STATE)
    expect("one that is not there", me.add(topic, topic + "-gone"), [NOT_ATTEMPTED, UNKNOWN_TOPIC])
    expect("added", me.add(topic), [NONE])
    expect("added again", me.add(topic), [NONE])
    expect("written", me.write(topic, 0), NONE)
    expect("written again", me.write(topic, 0), NONE)
    expect("committed", me.end(commits=True), NONE)
    expect("committed again", me.end(commits=True), NONE)
    expect("aborted after all", me.end(commits=False), INVALID_TXN_STATE)
    expect("after the end", me.write(topic, 1), ABORTABLE)
    expect("the next one", (me.add(topic), me.write(topic, 1)), ([NONE], NONE))
    expect("aborted", (me.end(commits=False), me.end(commits=False)), (NONE, NONE))
    expect("committed after all", me.end(commits=True), INVALID_TXN_STATE)


def zombies(connection: wire.Connection) -> None:
    """Whoever was replaced is told so, in the words of each version."""
    topic = topic_name("zombies")
    wire.new_topic(connection, topic)
    me = producer(connection)
    expect("begun", (me.add(topic), me.write(topic, 0)), ([NONE], NONE))
    zombie = Producer(connection, me.name, me.producer_id, me.epoch)
    # What it has left open is aborted, which takes an epoch that nobody is given.
    expect("replaced", (me.init(), me.epoch), (NONE, 2))
    expect("it writes", zombie.write(topic, 1), INVALID_PRODUCER_EPOCH)
    expect("it adds", zombie.add(topic), [FENCED])
    expect("it adds, in other words", zombie.add_offsets("g", version=3), FENCED)
    expect("it ends", zombie.end(commits=True), FENCED)
    expect("it ends, and takes epochs", zombie.end(commits=True, version=5), FENCED)
    stranger = Producer(connection, me.name, me.producer_id + 1_000_000, 0)
    expect(
        "another producer's id", (stranger.end(commits=True), stranger.add(topic)), (INVALID_MAPPING, [INVALID_MAPPING])
    )
    unknown = Producer(connection, topic_name("nobody"), me.producer_id, 0)
    expect(
        "a name that nobody has", (unknown.end(commits=True), unknown.add(topic)), (INVALID_MAPPING, [INVALID_MAPPING])
    )


def second_protocol(connection: wire.Connection) -> None:
    """Producers that leave it to partitions to join, and get another epoch with each end (KIP-890)."""
    topic = topic_name("raised")
    wire.new_topic(connection, topic)
    me = producer(connection)
    expect("nothing to commit", me.end(commits=True, version=5), INVALID_TXN_STATE)
    expect("nothing to abort", (me.end(commits=False, version=5), me.epoch), (NONE, 1))
    before = (me.producer_id, me.epoch)
    expect("written", me.write(topic, 0, version=12), NONE)
    expect("committed", (me.end(commits=True, version=5), me.epoch), (NONE, 2))
    again = Producer(connection, me.name, *before)
    expect("its answer was lost", (again.end(commits=True, version=5), again.epoch), (NONE, 2))
    late = Producer(connection, me.name, *before)
    expect("aborted after all", late.end(commits=False, version=5), INVALID_TXN_STATE)
    expect("a late record", late.write(topic, 1, version=12), INVALID_PRODUCER_EPOCH)
    expect("the sequence begins anew", me.write(topic, 0, version=12), NONE)
    expect("aborted", (me.end(commits=False, version=5), me.epoch), (NONE, 3))
    expect("two epochs ago", late.end(commits=True, version=5), FENCED)


def offsets(connection: wire.Connection) -> None:
    """Offsets of a group wait for the end of their transaction."""
    topic = topic_name("offsets")
    wire.new_topic(connection, topic)
    me = producer(connection)
    # This makes the topic of groups.
    connection.ask(wire.FIND_COORDINATOR, 1, wire.string(topic) + wire.i8(0))
    deadline = time.monotonic() + 60
    while me.committed(topic, topic) != (-1, NONE):
        expect("the group's coordinator is there", time.monotonic() < deadline, True)
    expect("before the group is added", me.commit_offset(topic, topic, 5, version=4), ABORTABLE)
    expect("before it is added, in other words", me.commit_offset(topic, topic, 5), INVALID_TXN_STATE)
    expect("added", me.add_offsets(topic), NONE)
    expect("of no generation", me.commit_offset(topic, topic, 5, generation=3, member="m"), ILLEGAL_GENERATION)
    expect("committed", me.commit_offset(topic, topic, 5), NONE)
    expect("not decided", me.committed(topic, topic), (-1, UNSTABLE_OFFSETS))
    expect("ended", me.end(commits=True), NONE)
    while (found := me.committed(topic, topic)) == (-1, UNSTABLE_OFFSETS):
        expect("the marker comes", time.monotonic() < deadline, True)
    expect("decided", found, (5, NONE))
    expect("of no group", me.commit_offset("", topic, 9, version=5), INVALID_GROUP)
    expect("without being added", me.commit_offset(topic, topic, 9, version=5), NONE)
    expect("aborted", me.end(commits=False, version=5), NONE)
    while (found := me.committed(topic, topic))[1] == UNSTABLE_OFFSETS:
        expect("the marker comes", time.monotonic() < deadline, True)
    expect("as before", found, (5, NONE))


def main() -> int:
    """Run the cases of the command line."""
    bootstrap, *only = sys.argv[1:]

    def on_connection(case: Callable[[wire.Connection], None]) -> None:
        with wire.Connection(bootstrap) as connection:
            case(connection)

    listed = [beginnings, first_protocol, zombies, second_protocol, offsets]
    return report.run([(case.__name__, partial(on_connection, case)) for case in listed], only[0] if only else "")


if __name__ == "__main__":
    sys.exit(main())
