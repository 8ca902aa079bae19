"""The error codes of transactional requests, for each version. Apache Kafka returns the same codes."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from confluent_kafka.admin import AdminClient, NewPartitions

import wire
from checks import expect
from data import topic_name
from wire import compact_string

pytestmark = [pytest.mark.suite("transactions-protocol"), pytest.mark.full]

ADD_PARTITIONS, ADD_OFFSETS, END, COMMIT_OFFSETS, FETCH_OFFSETS = 24, 25, 26, 28, 9
wire.FIRST_FLEXIBLE |= {ADD_PARTITIONS: 3, ADD_OFFSETS: 3, END: 3, COMMIT_OFFSETS: 3, FETCH_OFFSETS: 6}
TRANSACTIONAL = 0x10
TIMEOUT_MS = 60_000

NONE, UNKNOWN_TOPIC, INVALID_REQUEST, INVALID_PRODUCER_EPOCH = 0, 3, 42, 47
INVALID_TXN_STATE, INVALID_MAPPING, INVALID_TIMEOUT, CONCURRENT = 48, 49, 50, 51
NOT_ATTEMPTED, UNSTABLE_OFFSETS, FENCED, ABORTABLE = 55, 88, 90, 120
NOT_ENOUGH_REPLICAS, ILLEGAL_GENERATION, INVALID_GROUP, INVALID_PARTITIONS = 19, 22, 24, 37
# Errors of a coordinator that is loading, has moved, or is still completing the previous transaction.
RETRIABLE = (14, 15, 16, CONCURRENT)


@dataclass
class Producer:
    """A transactional producer that sends exactly the requests that the test specifies."""

    connection: wire.Connection
    name: str
    producer_id: int = -1
    epoch: int = -1

    def send_with_retries(self, key: int, version: int, body: bytes, skipped: int = 1) -> tuple[int, wire.Reader]:
        """Send until the error is not retriable. Return the error code after `skipped` int32 fields, and the reader."""
        deadline = time.monotonic() + 60
        while True:
            reader = self.connection.request(key, version, body)
            for _ in range(skipped):
                reader.i32()
            code = reader.i16()
            if code not in RETRIABLE or time.monotonic() > deadline:
                return code, reader

    def identity(self) -> bytes:
        """Encode the producer id and epoch."""
        return wire.i64(self.producer_id) + wire.i16(self.epoch)

    def init(self, timeout_ms: int = TIMEOUT_MS, current: tuple[int, int] = (-1, -1), version: int = 4) -> int:
        """Send InitProducerId, and adopt the returned id and epoch."""
        body = (
            compact_string(self.name)
            + wire.i32(timeout_ms)
            + wire.i64(current[0])
            + wire.i16(current[1])
            + wire.NO_TAGS
        )
        code, reader = self.send_with_retries(wire.INIT_PRODUCER_ID, version, body)
        if code == NONE:
            self.producer_id, self.epoch = reader.i64(), reader.i16()
        return code

    def add(self, *topics: str, version: int = 3) -> list[int]:
        """Send AddPartitionsToTxn for the first partition of each topic, and return the error codes."""
        topics_data = [compact_string(topic) + wire.compact_array(wire.i32(0)) + wire.NO_TAGS for topic in topics]
        body = compact_string(self.name) + self.identity() + wire.compact_array(*topics_data) + wire.NO_TAGS
        deadline = time.monotonic() + 60
        while True:
            reader = self.connection.request(ADD_PARTITIONS, version, body)
            reader.i32()
            codes = {}
            for _ in range(reader.uvarint() - 1):
                topic = (reader.compact_bytes() or b"").decode()
                reader.uvarint(), reader.i32()
                codes[topic] = reader.i16()
                reader.tagged(), reader.tagged()
            if not set(codes.values()) & set(RETRIABLE) or time.monotonic() > deadline:
                return [codes[topic] for topic in topics]

    def add_offsets(self, group: str, version: int = 3) -> int:
        """Send AddOffsetsToTxn."""
        body = compact_string(self.name) + self.identity() + compact_string(group) + wire.NO_TAGS
        return self.send_with_retries(ADD_OFFSETS, version, body)[0]

    def end(self, *, commits: bool, version: int = 3) -> int:
        """Send EndTxn. From version 5 on, it returns a new epoch."""
        body = compact_string(self.name) + self.identity() + wire.i8(commits) + wire.NO_TAGS
        code, reader = self.send_with_retries(END, version, body)
        if version >= 5 and code == NONE:
            self.producer_id, self.epoch = reader.i64(), reader.i16()
        return code

    def write(self, topic: str, sequence: int, version: int = 11) -> int:
        """Produce one record."""
        record = wire.batch(
            b"x",
            attributes=TRANSACTIONAL,
            producer_id=self.producer_id,
            producer_epoch=self.epoch,
            base_sequence=sequence,
        ).encode()
        part = wire.i32(0) + wire.uvarint(len(record) + 1) + record + wire.NO_TAGS
        topic_data = compact_string(topic) + wire.compact_array(part) + wire.NO_TAGS
        head = compact_string(self.name) + wire.i16(-1) + wire.i32(10_000)
        deadline = time.monotonic() + 60
        while True:
            reader = self.connection.request(
                wire.PRODUCE, version, head + wire.compact_array(topic_data) + wire.NO_TAGS
            )
            reader.uvarint(), reader.compact_bytes(), reader.uvarint(), reader.i32()
            code = reader.i16()
            # Produce reports a loading or busy coordinator as NOT_ENOUGH_REPLICAS (KIP-890).
            if code not in (*RETRIABLE, NOT_ENOUGH_REPLICAS) or time.monotonic() > deadline:
                return code

    def commit_offset(
        self, group: str, topic: str, offset: int, version: int = 3, generation: int = -1, member: str = ""
    ) -> int:
        """Send TxnOffsetCommit for one partition."""
        part = wire.i32(0) + wire.i64(offset) + wire.i32(-1) + compact_string(None) + wire.NO_TAGS
        topic_data = compact_string(topic) + wire.compact_array(part) + wire.NO_TAGS
        member_fields = wire.i32(generation) + compact_string(member) + compact_string(None)
        body = (
            compact_string(self.name)
            + compact_string(group)
            + self.identity()
            + member_fields
            + wire.compact_array(topic_data)
            + wire.NO_TAGS
        )
        deadline = time.monotonic() + 60
        while True:
            reader = self.connection.request(COMMIT_OFFSETS, version, body)
            reader.i32(), reader.uvarint(), reader.compact_bytes(), reader.uvarint(), reader.i32()
            code = reader.i16()
            if code not in RETRIABLE or time.monotonic() > deadline:
                return code

    def committed(self, group: str, topic: str) -> tuple[int, int]:
        """Send OffsetFetch v7 with `RequireStable`, and return the offset and the error code of the partition."""
        topic_data = compact_string(topic) + wire.compact_array(wire.i32(0)) + wire.NO_TAGS
        body = compact_string(group) + wire.compact_array(topic_data) + wire.i8(1) + wire.NO_TAGS
        reader = self.connection.request(FETCH_OFFSETS, 7, body)
        reader.i32()
        if reader.uvarint() == 1:
            # There are no topics, only a group-level error.
            return -1, reader.i16()
        reader.compact_bytes(), reader.uvarint(), reader.i32()
        offset, _, _ = reader.i64(), reader.i32(), reader.compact_bytes()
        return offset, reader.i16()


@pytest.fixture
def connection(bootstrap: str) -> Iterator[wire.Connection]:
    with wire.Connection(bootstrap) as opened:
        yield opened


def producer(connection: wire.Connection) -> Producer:
    """Return an initialized producer with a new transactional id."""
    initialized = Producer(connection, topic_name("transactional"))
    # This creates `__transaction_state`.
    connection.request(wire.FIND_COORDINATOR, 1, wire.string(initialized.name) + wire.i8(1))
    expect("InitProducerId", initialized.init(), NONE)
    return initialized


def test_init_producer_id_validates_its_fields_and_fences_old_epochs(connection: wire.Connection) -> None:
    client = producer(connection)
    first = (client.producer_id, client.epoch)
    expect("epoch", client.epoch, 0)
    expect("a timeout of zero", client.init(timeout_ms=0), INVALID_TIMEOUT)
    expect("a timeout above the maximum", client.init(timeout_ms=900_001), INVALID_TIMEOUT)
    expect("an id without an epoch", client.init(current=(first[0], -1)), INVALID_REQUEST)
    expect("an epoch without an id", client.init(current=(-1, 0)), INVALID_REQUEST)
    expect("an empty transactional id", Producer(connection, "").init(), INVALID_REQUEST)
    expect("an epoch bump", (client.init(current=first), client.producer_id, client.epoch), (NONE, first[0], 1))
    expect("a retry of the epoch bump", (client.init(current=first), client.epoch), (NONE, 1))
    expect("a new instance", (client.init(), client.epoch), (NONE, 2))
    expect("the old instance", client.init(current=first), FENCED)
    expect(
        "the old instance, before PRODUCER_FENCED existed",
        client.init(current=first, version=3),
        INVALID_PRODUCER_EPOCH,
    )
    expect("another producer id", client.init(current=(first[0] + 1_000_000, 2)), FENCED)


def test_transaction_version_1_requires_added_partitions(connection: wire.Connection) -> None:
    """The producer adds its partitions explicitly, and keeps its epoch."""
    topic = topic_name("protocol")
    wire.new_topic(connection, topic)
    client = producer(connection)
    for commits in (True, False):
        expect(f"EndTxn without a transaction, commit {commits}", client.end(commits=commits), INVALID_TXN_STATE)
    expect("produce before AddPartitionsToTxn", client.write(topic, 0), ABORTABLE)
    expect("the same with Produce v10", client.write(topic, 0, version=10), INVALID_TXN_STATE)
    expect("an unknown topic", client.add(topic, topic + "-gone"), [NOT_ATTEMPTED, UNKNOWN_TOPIC])
    expect("added", client.add(topic), [NONE])
    expect("added again", client.add(topic), [NONE])
    expect("written", client.write(topic, 0), NONE)
    expect("written again", client.write(topic, 0), NONE)
    expect("committed", client.end(commits=True), NONE)
    expect("committed again", client.end(commits=True), NONE)
    expect("abort after commit", client.end(commits=False), INVALID_TXN_STATE)
    expect("produce after the end", client.write(topic, 1), ABORTABLE)
    expect("the next transaction", (client.add(topic), client.write(topic, 1)), ([NONE], NONE))
    expect("aborted", (client.end(commits=False), client.end(commits=False)), (NONE, NONE))
    expect("commit after abort", client.end(commits=True), INVALID_TXN_STATE)


@pytest.mark.default(failure="transactions")
def test_fenced_producer_gets_the_error_of_each_api(connection: wire.Connection) -> None:
    topic = topic_name("zombies")
    wire.new_topic(connection, topic)
    client = producer(connection)
    expect("begun", (client.add(topic), client.write(topic, 0)), ([NONE], NONE))
    zombie = Producer(connection, client.name, client.producer_id, client.epoch)
    # The open transaction is aborted, which consumes an epoch that no producer gets.
    expect("replaced", (client.init(), client.epoch), (NONE, 2))
    expect("Produce", zombie.write(topic, 1), INVALID_PRODUCER_EPOCH)
    expect("AddPartitionsToTxn", zombie.add(topic), [FENCED])
    expect("AddOffsetsToTxn", zombie.add_offsets("g", version=3), FENCED)
    expect("EndTxn v3", zombie.end(commits=True), FENCED)
    expect("EndTxn v5", zombie.end(commits=True, version=5), FENCED)
    other = Producer(connection, client.name, client.producer_id + 1_000_000, 0)
    expect("another producer's id", (other.end(commits=True), other.add(topic)), (INVALID_MAPPING, [INVALID_MAPPING]))
    unknown = Producer(connection, topic_name("unused"), client.producer_id, 0)
    expect(
        "an unknown transactional id",
        (unknown.end(commits=True), unknown.add(topic)),
        (INVALID_MAPPING, [INVALID_MAPPING]),
    )


def test_transaction_version_2_bumps_the_epoch_with_each_transaction(connection: wire.Connection) -> None:
    """Partitions join a transaction when they are written to (KIP-890)."""
    topic = topic_name("raised")
    wire.new_topic(connection, topic)
    client = producer(connection)
    expect("nothing to commit", client.end(commits=True, version=5), INVALID_TXN_STATE)
    expect("nothing to abort", (client.end(commits=False, version=5), client.epoch), (NONE, 1))
    before = (client.producer_id, client.epoch)
    expect("written", client.write(topic, 0, version=12), NONE)
    expect("committed", (client.end(commits=True, version=5), client.epoch), (NONE, 2))
    again = Producer(connection, client.name, *before)
    expect("a retry of the commit", (again.end(commits=True, version=5), again.epoch), (NONE, 2))
    late = Producer(connection, client.name, *before)
    expect("abort after commit", late.end(commits=False, version=5), INVALID_TXN_STATE)
    expect("a late record", late.write(topic, 1, version=12), INVALID_PRODUCER_EPOCH)
    expect("the sequence restarts at 0", client.write(topic, 0, version=12), NONE)
    expect("aborted", (client.end(commits=False, version=5), client.epoch), (NONE, 3))
    expect("two epochs ago", late.end(commits=True, version=5), FENCED)


def test_transactional_offsets_become_visible_on_commit(connection: wire.Connection) -> None:
    topic = topic_name("offsets")
    wire.new_topic(connection, topic)
    client = producer(connection)
    # This creates `__consumer_offsets`.
    connection.request(wire.FIND_COORDINATOR, 1, wire.string(topic) + wire.i8(0))
    deadline = time.monotonic() + 60
    while client.committed(topic, topic) != (-1, NONE):
        expect("the group coordinator is available", time.monotonic() < deadline, True)
    expect("before the group is added", client.commit_offset(topic, topic, 5, version=4), ABORTABLE)
    expect("the same with TxnOffsetCommit v3", client.commit_offset(topic, topic, 5), INVALID_TXN_STATE)
    expect("added", client.add_offsets(topic), NONE)
    expect("an unknown generation", client.commit_offset(topic, topic, 5, generation=3, member="m"), ILLEGAL_GENERATION)
    expect("committed", client.commit_offset(topic, topic, 5), NONE)
    expect("the offset during the transaction", client.committed(topic, topic), (-1, UNSTABLE_OFFSETS))
    expect("ended", client.end(commits=True), NONE)
    while (found := client.committed(topic, topic)) == (-1, UNSTABLE_OFFSETS):
        expect("the marker arrives", time.monotonic() < deadline, True)
    expect("the offset after the commit", found, (5, NONE))
    expect("an empty group id", client.commit_offset("", topic, 9, version=5), INVALID_GROUP)
    expect("TxnOffsetCommit v5 without AddOffsetsToTxn", client.commit_offset(topic, topic, 9, version=5), NONE)
    expect("aborted", client.end(commits=False, version=5), NONE)
    while (found := client.committed(topic, topic))[1] == UNSTABLE_OFFSETS:
        expect("the marker arrives", time.monotonic() < deadline, True)
    expect("the offset after the abort", found, (5, NONE))


@pytest.mark.chronik_only
def test_open_transactions_commit_after_an_attempt_to_enlarge_their_topic(
    bootstrap: str, connection: wire.Connection
) -> None:
    """Transactional ids are hashed over the partitions of `__transaction_state`. Kafka lets them grow."""
    topic = topic_name("protocol")
    wire.new_topic(connection, topic)
    clients = [producer(connection) for _ in range(4)]
    for client in clients:
        expect("an open transaction", (client.add(topic), client.write(topic, 0)), ([NONE], NONE))
    admin = AdminClient({"bootstrap.servers": bootstrap})
    (result,) = admin.create_partitions([NewPartitions("__transaction_state", 61)]).values()
    error = result.exception()
    expect("the commits", [client.end(commits=True) for client in clients], [NONE] * 4)
    expect("CreatePartitions", error and error.args[0].code(), INVALID_PARTITIONS)
