"""The error codes for requests that are well-formed but invalid."""

from __future__ import annotations

import time
import uuid

import pytest

from checks import expect
from data import topic_name
from wire import (
    API_VERSIONS,
    CREATE_TOPICS,
    DELETE_TOPICS,
    FETCH,
    LIST_OFFSETS,
    METADATA,
    NO_TAGS,
    PRODUCE,
    Batch,
    Closed,
    Connection,
    Reader,
    array,
    batch,
    compact_array,
    compact_string,
    create_topic,
    delete_topic,
    fetch,
    i8,
    i16,
    i32,
    i64,
    new_topic,
    produce,
    produce_body,
    string,
    uvarint,
)

pytestmark = [pytest.mark.suite("raw"), pytest.mark.default(failure="produce-and-fetch")]

CREATE_PARTITIONS, ELECT_LEADERS = 37, 43
OFFSET_OUT_OF_RANGE, CORRUPT_MESSAGE, UNKNOWN_TOPIC_OR_PARTITION, REQUEST_TIMED_OUT = 1, 2, 3, 7
MESSAGE_TOO_LARGE, INVALID_TOPIC, INVALID_REQUIRED_ACKS = 10, 17, 21
INVALID_TIMESTAMP, UNSUPPORTED_VERSION, INVALID_PARTITIONS, INVALID_REQUEST = 32, 35, 37, 42
FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH = 70, 71
UNKNOWN_LEADER_EPOCH, UNSUPPORTED_COMPRESSION = 75, 76
INVALID_RECORD, UNKNOWN_TOPIC_ID = 87, 100

ILLEGAL_NAMES = ["", ".", "..", "a b", "a/b", "ä", "a\x00b", "x" * 250]


def assert_produce_rejected(
    connection: Connection, topic: str, label: str, records: bytes | None, code: int, **settings: int
) -> None:
    """Assert that a produce fails with this code and appends nothing."""
    before = fetch(connection, topic)[1]
    expect(label, produce(connection, topic, records, **settings)[0], code)
    expect(f"{label}: high watermark", fetch(connection, topic)[1], before)


def test_future_api_versions_request_gets_the_supported_range(bootstrap: str) -> None:
    with Connection(bootstrap) as connection:
        reader = connection.request(API_VERSIONS, 99, compact_string("a") + compact_string("1") + NO_TAGS)
        expect("error", reader.i16(), UNSUPPORTED_VERSION)
        expect("number of keys", reader.i32(), 1)
        expect("key and versions", (reader.i16(), reader.i16(), reader.i16()), (API_VERSIONS, 0, 5))
        expect("trailing bytes", len(reader.data) - reader.at, 0)
        # The connection stays open, so that the client can negotiate a version.
        expect("ApiVersions v0", connection.request(API_VERSIONS, 0, b"").i16(), 0)


def test_invalid_client_software_name_is_rejected(bootstrap: str) -> None:
    for name, version in [("", "1"), ("a b", "1"), ("ok", ""), ("ok", "1 2"), ("-a", "1"), ("a", "1-")]:
        with Connection(bootstrap) as connection:
            body = compact_string(name) + compact_string(version) + NO_TAGS
            expect(f"{name!r} {version!r}", connection.request(API_VERSIONS, 3, body).i16(), INVALID_REQUEST)


def test_corrupt_batches_are_rejected(bootstrap: str) -> None:
    topic = topic_name("raw-corrupt")
    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        expect("good", produce(connection, topic, batch(b"good").encode()), (0, 0))
        good = batch(b"a", b"b")
        assert_produce_rejected(connection, topic, "wrong CRC", batch(b"a", crc=1).encode(), CORRUPT_MESSAGE)
        flipped = bytearray(good.encode())
        flipped[-2] ^= 1
        assert_produce_rejected(connection, topic, "a flipped bit", bytes(flipped), CORRUPT_MESSAGE)
        assert_produce_rejected(
            connection, topic, "more records than declared", Batch(good.records, 1).encode(), INVALID_RECORD
        )
        assert_produce_rejected(
            connection, topic, "fewer records than declared", Batch(good.records, 3).encode(), INVALID_RECORD
        )
        assert_produce_rejected(connection, topic, "no records", Batch(b"", 0).encode(), INVALID_RECORD)
        assert_produce_rejected(connection, topic, "a count of -1", Batch(b"", -1).encode(), INVALID_RECORD)
        delta = batch(b"a", b"b", last_offset_delta=5).encode()
        assert_produce_rejected(connection, topic, "a last offset delta that is not the count", delta, INVALID_RECORD)
        assert_produce_rejected(connection, topic, "two batches", good.encode() * 2, INVALID_RECORD)
        assert_produce_rejected(
            connection, topic, "a control batch", batch(b"a", attributes=0x20).encode(), INVALID_RECORD
        )
        assert_produce_rejected(
            connection, topic, "a base offset of 5", batch(b"a", base_offset=5).encode(), INVALID_RECORD
        )
        expect("good again", produce(connection, topic, good.encode()), (0, 1))


def test_truncated_batches_are_rejected(bootstrap: str) -> None:
    topic = topic_name("raw-short")
    whole = batch(b"some value").encode()
    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        for length in range(len(whole)):
            assert_produce_rejected(
                connection, topic, f"the first {length} bytes of a batch", whole[:length], INVALID_RECORD
            )


def test_other_magic_values_are_rejected(bootstrap: str) -> None:
    topic = topic_name("raw-magic")
    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        for magic, code in [(0, INVALID_RECORD), (1, INVALID_RECORD), (3, CORRUPT_MESSAGE), (-1, CORRUPT_MESSAGE)]:
            assert_produce_rejected(connection, topic, f"magic {magic}", batch(b"a", magic=magic).encode(), code)


def test_produce_error_codes(bootstrap: str) -> None:
    topic = topic_name("raw-produce")
    good = batch(b"a").encode()
    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        expect("acks=2", produce(connection, topic, good, acks=2)[0], INVALID_REQUIRED_ACKS)
        expect("acks=-2", produce(connection, topic, good, acks=-2)[0], INVALID_REQUIRED_ACKS)
        expect("an unknown topic", produce(connection, topic_name("none"), good)[0], UNKNOWN_TOPIC_OR_PARTITION)
        expect("partition 9", produce(connection, topic, good, partition=9)[0], UNKNOWN_TOPIC_OR_PARTITION)
        expect("partition -1", produce(connection, topic, good, partition=-1)[0], UNKNOWN_TOPIC_OR_PARTITION)
        assert_produce_rejected(
            connection, topic, "over the limit", batch(b"x" * 1_048_600).encode(), MESSAGE_TOO_LARGE
        )
        assert_produce_rejected(
            connection, topic, "zstd before v7", batch(b"a", attributes=4).encode(), UNSUPPORTED_COMPRESSION, version=6
        )
        future = int(time.time() * 1000) + 7 * 86_400_000
        late = batch(b"a", base_timestamp_ms=future, max_timestamp_ms=future).encode()
        assert_produce_rejected(connection, topic, "a timestamp of next week", late, INVALID_TIMESTAMP)


def test_acks_0_gets_no_response_and_an_error_closes_the_connection(bootstrap: str) -> None:
    topic = topic_name("raw-acks0")
    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        fetch(connection, topic)
        connection.send(PRODUCE, 7, produce_body(topic, batch(b"a").encode(), acks=0))
        # The produce gets no response, so the next response belongs to this fetch.
        expect("high watermark", fetch(connection, topic, wait_ms=5000)[1], 1)
        connection.send(PRODUCE, 7, produce_body(topic, batch(b"a", crc=1).encode(), acks=0))
        try:
            response = connection.receive()
        except Closed:
            return
        raise AssertionError(f"got {response.data.hex()}, want a closed connection")


def test_illegal_topic_names_are_rejected(bootstrap: str) -> None:
    with Connection(bootstrap) as connection:
        for name in ILLEGAL_NAMES:
            expect(f"create {name[:20]!r}", create_topic(connection, name), INVALID_TOPIC)
            reader = connection.request(METADATA, 4, array(string(name)) + i8(1))
            expect(f"metadata of {name[:20]!r}", metadata_error(reader), INVALID_TOPIC)


def metadata_error(reader: Reader) -> int:
    """The error code of the only topic of a Metadata v3 to v8 response."""
    reader.i32()
    for _ in range(reader.i32()):
        reader.i32(), reader.string(), reader.i32(), reader.string()
    reader.string(), reader.i32()
    expect("number of topics", reader.i32(), 1)
    return reader.i16()


def test_unknown_topic_name_is_reported(bootstrap: str) -> None:
    name = topic_name("raw-none")
    with Connection(bootstrap) as connection:
        reader = connection.request(METADATA, 4, array(string(name)) + i8(0))
        expect("metadata without auto-creation", metadata_error(reader), UNKNOWN_TOPIC_OR_PARTITION)
        expect("fetch", fetch(connection, name)[0], UNKNOWN_TOPIC_OR_PARTITION)
        reader = connection.request(LIST_OFFSETS, 1, i32(-1) + array(string(name) + array(i32(0) + i64(-1))))
        reader.i32(), reader.string(), reader.i32(), reader.i32()
        expect("list offsets", reader.i16(), UNKNOWN_TOPIC_OR_PARTITION)
        expect("delete", delete_topic(connection, name), UNKNOWN_TOPIC_OR_PARTITION)


def test_unknown_topic_id_is_reported(bootstrap: str) -> None:
    unknown = uuid.uuid4().bytes
    with Connection(bootstrap) as connection:
        place = i32(0) + i32(-1) + i64(0) + i32(-1) + i64(-1) + i32(1000) + NO_TAGS
        head = i32(0) + i32(1) + i32(1000) + i8(0) + i32(0) + i32(-1)
        body = head + compact_array(unknown + compact_array(place) + NO_TAGS) + compact_array() + compact_string("")
        reader = connection.request(FETCH, 13, i32(-1) + body + NO_TAGS)
        reader.i32()
        expect("Fetch v13", reader.i16(), 0)
        reader.i32(), reader.uvarint(), reader.take(16), reader.uvarint(), reader.i32()
        expect("Fetch v13, the partition", reader.i16(), UNKNOWN_TOPIC_ID)

        records = batch(b"a").encode()
        data = i32(0) + uvarint(len(records) + 1) + records + NO_TAGS
        body = uvarint(0) + i16(-1) + i32(1000) + compact_array(unknown + compact_array(data) + NO_TAGS) + NO_TAGS
        reader = connection.request(PRODUCE, 13, body)
        reader.uvarint(), reader.take(16), reader.uvarint(), reader.i32()
        expect("Produce v13", reader.i16(), UNKNOWN_TOPIC_ID)

        body = compact_array(unknown + uvarint(0) + NO_TAGS) + i8(0) + i8(0) + NO_TAGS
        reader = connection.request(METADATA, 12, body)
        reader.i32()
        for _ in range(reader.uvarint() - 1):
            reader.i32(), reader.take(reader.uvarint() - 1), reader.i32(), reader.compact_bytes(), reader.uvarint()
        reader.compact_bytes(), reader.i32(), reader.uvarint()
        expect("Metadata v12", reader.i16(), UNKNOWN_TOPIC_ID)

        body = compact_array(uvarint(0) + unknown + NO_TAGS) + i32(1000) + NO_TAGS
        reader = connection.request(DELETE_TOPICS, 6, body)
        reader.i32(), reader.uvarint(), reader.compact_bytes(), reader.take(16)
        expect("DeleteTopics v6", reader.i16(), UNKNOWN_TOPIC_ID)


def test_fetch_error_codes(bootstrap: str) -> None:
    topic = topic_name("raw-fetch")
    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        produce(connection, topic, batch(b"a").encode())
        expect("offset 2", fetch(connection, topic, offset=2)[0], OFFSET_OUT_OF_RANGE)
        expect("offset -1", fetch(connection, topic, offset=-1)[0], OFFSET_OUT_OF_RANGE)
        expect("offset 1", fetch(connection, topic, offset=1), (0, 1, b""))
        expect("partition 7", fetch(connection, topic, 7)[0], UNKNOWN_TOPIC_OR_PARTITION)
        unknown = fetch(connection, topic, session=12345, epoch=1)
        expect("an unknown session", unknown[0], FETCH_SESSION_ID_NOT_FOUND)
        none = fetch(connection, topic, session=0, epoch=5)
        expect("epoch 5 of no session", none[0], FETCH_SESSION_ID_NOT_FOUND)
        for leader_epoch, code in [(0, 0), (1, UNKNOWN_LEADER_EPOCH), (-1, 0)]:
            head = i32(-1) + i32(0) + i32(1) + i32(1000) + i8(0) + i32(0) + i32(-1)
            place = i32(0) + i32(leader_epoch) + i64(0) + i64(0) + i32(1000)
            reader = connection.request(FETCH, 10, head + array(string(topic) + array(place)) + array())
            reader.i32(), reader.i16(), reader.i32(), reader.i32(), reader.string(), reader.i32(), reader.i32()
            expect(f"leader epoch {leader_epoch}", reader.i16(), code)


def test_fetch_session_returns_only_changes(bootstrap: str) -> None:
    topic = topic_name("raw-session")

    def session_fetch(connection: Connection, session: int, epoch: int, offset: int | None) -> tuple[int, int, int]:
        """Error, session id and number of partitions in the response."""
        head = i32(-1) + i32(100) + i32(1) + i32(1 << 20) + i8(0) + i32(session) + i32(epoch)
        places = (
            [] if offset is None else [string(topic) + array(i32(0) + i32(-1) + i64(offset) + i64(0) + i32(1 << 20))]
        )
        reader = connection.request(FETCH, 10, head + array(*places) + array())
        reader.i32()
        code, given = reader.i16(), reader.i32()
        return code, given, reader.i32()

    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        produce(connection, topic, batch(b"a").encode())
        code, session, count = session_fetch(connection, 0, 0, 0)
        expect("a new session", (code, count), (0, 1))
        if session == 0:
            # A broker may decline sessions; then every fetch is a full one.
            return
        expect("from offset 1", session_fetch(connection, session, 1, 1), (0, session, 0))
        expect("nothing new", session_fetch(connection, session, 2, None), (0, session, 0))
        produce(connection, topic, batch(b"b").encode())
        expect("something new", session_fetch(connection, session, 3, None), (0, session, 1))
        expect("a wrong epoch", session_fetch(connection, session, 9, None)[0], INVALID_FETCH_SESSION_EPOCH)
        session_fetch(connection, session, -1, None)
        expect("a closed session", session_fetch(connection, session, 4, None)[0], FETCH_SESSION_ID_NOT_FOUND)


def test_create_topics_error_codes(bootstrap: str) -> None:
    def create(topic: bytes) -> int:
        with Connection(bootstrap) as connection:
            reader = connection.request(CREATE_TOPICS, 4, array(topic) + i32(10_000) + i8(0))
            reader.i32(), reader.i32(), reader.string()
            return reader.i16()

    fresh = string(topic_name("raw-create"))
    nothing = array() + array()
    expect("partitions -1", create(string(topic_name("raw-create")) + i32(-1) + i16(-1) + nothing), 0)
    expect("partitions -2", create(fresh + i32(-2) + i16(1) + nothing), INVALID_PARTITIONS)
    expect("replication 0", create(fresh + i32(1) + i16(0) + nothing), 38)
    manual = array(i32(0) + array(i32(1)))
    expect("assignment with partitions", create(fresh + i32(1) + i16(-1) + manual + array()), INVALID_REQUEST)
    gap = array(i32(1) + array(i32(1)))
    expect("assignment that begins at 1", create(fresh + i32(-1) + i16(-1) + gap + array()), 39)
    unknown_broker = array(i32(0) + array(i32(4321)))
    expect("assignment to an unknown broker", create(fresh + i32(-1) + i16(-1) + unknown_broker + array()), 39)
    twice = array(i32(0) + array(i32(1), i32(1)))
    expect("assignment with one broker twice", create(fresh + i32(-1) + i16(-1) + twice + array()), 39)
    with Connection(bootstrap) as connection:
        same = fresh + i32(1) + i16(1) + nothing
        reader = connection.request(CREATE_TOPICS, 4, array(same, same) + i32(10_000) + i8(0))
        reader.i32(), reader.i32(), reader.string()
        expect("one name twice", reader.i16(), INVALID_REQUEST)


def test_admin_request_with_zero_timeout_changes_nothing(bootstrap: str) -> None:
    old, fresh = topic_name("raw-late"), topic_name("raw-late")
    with Connection(bootstrap) as connection:
        new_topic(connection, old)

        def is_there(name: str) -> bool:
            return metadata_error(connection.request(METADATA, 4, array(string(name)) + i8(0))) == 0

        for timeout_ms in (0, -1, -(1 << 31)):
            for validate_only in (0, 1):
                wanted = string(fresh) + i32(1) + i16(1) + array() + array()
                reader = connection.request(CREATE_TOPICS, 4, array(wanted) + i32(timeout_ms) + i8(validate_only))
                response = (reader.i32(), reader.i32(), reader.string(), reader.i16(), reader.string())
                expect(f"create in {timeout_ms} ms", response, (0, 1, fresh, REQUEST_TIMED_OUT, None))
            body = array(string(old) + i32(3) + i32(-1)) + i32(timeout_ms) + i8(0)
            reader = connection.request(CREATE_PARTITIONS, 1, body)
            response = (reader.i32(), reader.i32(), reader.string(), reader.i16(), reader.string())
            expect(f"extend in {timeout_ms} ms", response, (0, 1, old, REQUEST_TIMED_OUT, None))
            reader = connection.request(
                DELETE_TOPICS, 5, compact_array(compact_string(old)) + i32(timeout_ms) + NO_TAGS
            )
            deleted = (reader.i32(), reader.uvarint(), reader.compact_bytes(), reader.i16(), reader.uvarint())
            expect(f"delete in {timeout_ms} ms", deleted, (0, 2, old.encode(), REQUEST_TIMED_OUT, 0))
            reader = connection.request(ELECT_LEADERS, 1, i8(0) + array(string(old) + array(i32(0))) + i32(timeout_ms))
            expect(f"elect in {timeout_ms} ms", (reader.i32(), reader.i16()), (0, REQUEST_TIMED_OUT))
        # If the broker had started the change anyway, it would complete before this request does.
        new_topic(connection, topic_name("raw-after"))
        expect("created", is_there(fresh), False)
        expect("deleted", is_there(old), True)
        expect("extended", fetch(connection, old, 1)[0], UNKNOWN_TOPIC_OR_PARTITION)


def test_produce_does_not_recreate_a_deleted_topic(bootstrap: str) -> None:
    topic = topic_name("raw-deleted")
    with Connection(bootstrap) as connection:
        new_topic(connection, topic, 2)
        expect("delete", delete_topic(connection, topic), 0)
        for number in range(3):
            code = produce(connection, topic, batch(b"a").encode(), partition=number)[0]
            expect("produce", code, UNKNOWN_TOPIC_OR_PARTITION)
        # If the broker had started the change anyway, it would complete before this request does.
        new_topic(connection, topic_name("raw-after"))
        reader = connection.request(METADATA, 4, array(string(topic)) + i8(0))
        expect("the topic", metadata_error(reader), UNKNOWN_TOPIC_OR_PARTITION)
        new_topic(connection, topic)
        expect("produce after recreation", produce(connection, topic, batch(b"a").encode())[0], 0)


def test_list_offsets_with_special_and_unordered_timestamps(bootstrap: str) -> None:
    topic = topic_name("raw-list")
    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        for stamp, value in [(1000, b"a"), (5000, b"b"), (2000, b"c")]:
            produce(connection, topic, batch(value, base_timestamp_ms=stamp, max_timestamp_ms=stamp).encode())
        for requested, returned in [
            (-2, (0, -1, 0)),
            (-1, (0, -1, 3)),
            (0, (0, 1000, 0)),
            (1500, (0, 5000, 1)),
            (6000, (0, -1, -1)),
        ]:
            reader = connection.request(
                LIST_OFFSETS, 1, i32(-1) + array(string(topic) + array(i32(0) + i64(requested)))
            )
            reader.i32(), reader.string(), reader.i32(), reader.i32()
            expect(f"timestamp {requested}", (reader.i16(), reader.i64(), reader.i64()), returned)
