"""Malformed frames (random bytes, wrong lengths and counts), and clients that are slow or never read."""

from __future__ import annotations

import contextlib
import gzip
import random
import socket
import time

import pytest

from checks import expect
from data import topic_name
from wire import (
    API_VERSIONS,
    CREATE_TOPICS,
    FETCH,
    LIST_OFFSETS,
    METADATA,
    NO_TAGS,
    PRODUCE,
    Batch,
    Closed,
    Connection,
    array,
    batch,
    compact_string,
    delete_topic,
    fetch,
    fetch_body,
    i8,
    i16,
    i32,
    new_topic,
    produce,
    produce_body,
    string,
    uvarint,
    varint,
)

pytestmark = [pytest.mark.suite("raw"), pytest.mark.full]

INT32_MAX = 0x7FFF_FFFF


def expect_closed(label: str, connection: Connection) -> None:
    """Assert that the broker closes the connection without a response."""
    try:
        response = connection.receive()
    except Closed:
        return
    except TimeoutError:
        raise AssertionError(f"{label}: the connection is still open") from None
    raise AssertionError(f"{label}: got {response.data[:100].hex()}, want a closed connection")


def closes(bootstrap: str, label: str, key: int, version: int, body: bytes) -> None:
    """Send a body with a valid header, and assert that the broker closes the connection."""
    with Connection(bootstrap) as connection:
        connection.send(key, version, body)
        expect_closed(label, connection)


def test_broker_survives_random_bytes(bootstrap: str) -> None:
    noise = random.Random(4)
    for _ in range(200):
        with Connection(bootstrap) as connection:
            connection.raw(noise.randbytes(noise.randrange(1, 3000)))


def test_broker_survives_random_frames(bootstrap: str) -> None:
    noise = random.Random(5)
    for _ in range(300):
        with Connection(bootstrap, timeout_s=0.02) as connection, contextlib.suppress(Closed, TimeoutError):
            connection.frame(noise.randbytes(noise.randrange(0, 400)))
            connection.receive()


def test_broker_survives_random_request_bodies(bootstrap: str) -> None:
    # A valid header with a known key, so that the noise reaches the decoder of each message.
    noise = random.Random(6)
    keys = [PRODUCE, FETCH, LIST_OFFSETS, METADATA, API_VERSIONS, 21, 22, 23, 32, 35, 37, 60, 61, 75]
    for _ in range(400):
        with Connection(bootstrap, timeout_s=0.02) as connection, contextlib.suppress(Closed, TimeoutError):
            connection.send(noise.choice(keys), noise.randrange(0, 14), noise.randbytes(noise.randrange(0, 200)))
            connection.receive()


def test_broker_survives_a_changed_byte_at_every_position(bootstrap: str) -> None:
    # Change one byte of a valid request, at each position in turn.
    noise = random.Random(7)
    topic = topic_name("raw-changed")
    for key, version, body in [
        (PRODUCE, 7, produce_body(topic, batch(b"x").encode())),
        (FETCH, 10, fetch_body(topic, 0, 0)),
        (METADATA, 4, array(string(topic)) + i8(0)),
    ]:
        for place in range(len(body)):
            changed = bytearray(body)
            changed[place] ^= noise.randrange(1, 256)
            with Connection(bootstrap, timeout_s=0.02) as connection, contextlib.suppress(Closed, TimeoutError):
                connection.send(key, version, bytes(changed))
                connection.receive()


def test_invalid_frame_length_closes_the_connection(bootstrap: str) -> None:
    for length in [-1, -0x8000_0000, INT32_MAX, 200_000_000]:
        with Connection(bootstrap) as connection:
            connection.raw(i32(length))
            expect_closed(f"a frame of {length} bytes", connection)


def test_frame_shorter_than_a_header_closes_the_connection(bootstrap: str) -> None:
    # Nothing shorter than a header can be a request.
    good = i16(METADATA) + i16(1) + i32(7)
    for length in range(len(good) + 1):
        with Connection(bootstrap) as connection:
            connection.frame(good[:length])
            expect_closed(f"a frame of {length} bytes", connection)


def test_broker_survives_truncated_frames(bootstrap: str) -> None:
    whole = i16(PRODUCE) + i16(7) + i32(1) + string("x") + produce_body("t", batch(b"x").encode())
    for length in range(len(whole)):
        with Connection(bootstrap) as connection:
            connection.raw(i32(len(whole)) + whole[:length])


def test_oversized_array_length_closes_the_connection(bootstrap: str) -> None:
    huge = i32(INT32_MAX)
    vast = uvarint(0xFFFF_FFFF)
    closes(bootstrap, "Metadata v1 of 2^31-1 topics", METADATA, 1, huge)
    closes(bootstrap, "Metadata v9 of 2^32-2 topics", METADATA, 9, vast)
    closes(bootstrap, "Metadata v4, more topics than bytes", METADATA, 4, i32(1000) + string("t") + i8(0))
    closes(bootstrap, "Produce v3 of 2^31-1 topics", PRODUCE, 3, string(None) + i16(1) + i32(1000) + huge)
    partitions = string(None) + i16(1) + i32(1000) + i32(1) + string("t") + huge
    closes(bootstrap, "Produce v7 of 2^31-1 partitions", PRODUCE, 7, partitions)
    flexible = uvarint(0) + i16(1) + i32(1000) + vast
    closes(bootstrap, "Produce v9 of 2^32-2 topics", PRODUCE, 9, flexible)
    closes(bootstrap, "Fetch v4 of 2^31-1 topics", FETCH, 4, i32(-1) + i32(0) + i32(0) + i32(0) + i8(0) + huge)
    closes(bootstrap, "CreateTopics v2 of 2^31-1 topics", CREATE_TOPICS, 2, huge)
    nested = i32(1) + string("t") + i32(1) + i16(1) + huge
    closes(bootstrap, "CreateTopics v2 of 2^31-1 assignments", CREATE_TOPICS, 2, nested)
    closes(bootstrap, "ListOffsets v1 of 2^31-1 topics", LIST_OFFSETS, 1, i32(-1) + huge)
    closes(bootstrap, "ApiVersions v3 of 2^31-1 tags", API_VERSIONS, 3, b"\x02a\x021" + uvarint(INT32_MAX))


def test_invalid_string_length_closes_the_connection(bootstrap: str) -> None:
    closes(bootstrap, "a name longer than the frame", METADATA, 1, i32(1) + i16(0x7FFF) + b"abc")
    closes(bootstrap, "a name of length -2", METADATA, 1, i32(1) + i16(-2))
    closes(bootstrap, "a compact name longer than the frame", METADATA, 9, uvarint(2) + uvarint(INT32_MAX) + b"abc")
    closes(bootstrap, "a varint of 6 bytes", METADATA, 9, b"\xff\xff\xff\xff\xff\x01")
    closes(
        bootstrap,
        "a tag longer than the frame",
        API_VERSIONS,
        3,
        b"\x02a\x021" + uvarint(1) + uvarint(9) + uvarint(INT32_MAX),
    )
    records = produce_body("t", b"")[:-4] + i32(INT32_MAX) + b"abc"
    closes(bootstrap, "records longer than the frame", PRODUCE, 7, records)


def test_unknown_tagged_field_is_ignored(bootstrap: str) -> None:
    with Connection(bootstrap) as connection:
        tagged = uvarint(1) + uvarint(77) + uvarint(3) + b"abc"
        reader = connection.request(API_VERSIONS, 3, compact_string("raw-suite") + compact_string("1.0") + tagged)
        expect("error", reader.i16(), 0)


def test_unknown_api_or_version_closes_the_connection(bootstrap: str) -> None:
    for key in [-1, 999, 0x7FFF]:
        closes(bootstrap, f"api key {key}", key, 0, b"")
    for key, version in [(METADATA, 99), (METADATA, -1), (PRODUCE, 99), (FETCH, 3), (CREATE_TOPICS, 1)]:
        closes(bootstrap, f"version {version} of api {key}", key, version, i32(0))


def test_produce_before_v3_closes_the_connection(bootstrap: str) -> None:
    # ApiVersions advertises Produce from v0 for old librdkafka, but v0 to v2 are not supported.
    for version in (0, 1, 2):
        body = i16(1) + i32(1000) + array(string("t") + array(i32(0) + i32(0)))
        closes(bootstrap, f"Produce v{version}", PRODUCE, version, body)


def test_request_sent_byte_by_byte_is_served(bootstrap: str) -> None:
    frame = i16(METADATA) + i16(1) + i32(9) + string("slow") + array()
    with Connection(bootstrap) as connection:
        for byte in i32(len(frame)) + frame:
            connection.raw(bytes([byte]))
            time.sleep(0.005)
        expect("correlation id", connection.receive().i32(), 9)


def test_pipelined_responses_keep_request_order(bootstrap: str) -> None:
    # The order also holds after a fetch that waits.
    topic = topic_name("raw-pipeline")
    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        sent = []
        for index in range(300):
            if index % 100 == 50:
                sent.append(connection.send(FETCH, 10, fetch_body(topic, 0, 0, wait_ms=300)))
            elif index % 3 == 0:
                sent.append(connection.send(METADATA, 1, array(string(topic))))
            elif index % 3 == 1:
                sent.append(connection.send(API_VERSIONS, 0, b""))
            else:
                sent.append(connection.send(API_VERSIONS, 3, compact_string("a") + compact_string("1") + NO_TAGS))
        expect("correlation ids", [connection.receive().i32() for _ in sent], sent)


@pytest.mark.default(failure="client-limits")
def test_client_that_never_reads_does_not_block_others(bootstrap: str) -> None:
    topic, batch_count = topic_name("raw-unread"), 20
    large, small = batch(b"x" * 500_000).encode(), batch(b"small").encode()
    with Connection(bootstrap) as earlier, Connection(bootstrap) as stalled:
        new_topic(earlier, topic)
        for offset in range(batch_count):
            expect("Produce", produce(earlier, topic, large), (0, offset))
        # Each response has 10 MB, so the socket buffers fill up. The requests fit into them.
        sent = [stalled.send(FETCH, 10, fetch_body(topic, 0, 0)) for _ in range(300)]
        assert stalled.socket.recv(1, socket.MSG_PEEK), "the broker closed the connection instead of responding"

        # Several new connections, because a broker may spread them over its threads.
        for offset in range(batch_count, batch_count + 16):
            with Connection(bootstrap) as later:
                expect("Produce on a new connection", produce(later, topic, small), (0, offset))
            code, end, records = fetch(earlier, topic, offset=offset)
            expect("Fetch on an earlier connection", (code, end, len(records)), (0, offset + 1, len(small)))
        code, _, records = fetch(earlier, topic)
        expect("Fetch of the same records", (code, len(records) > 9_000_000), (0, True))

        # This is more than the buffers hold, so the broker still had responses to write while it served the others.
        expect("responses of the stalled connection", [stalled.receive().i32() for _ in range(5)], sent[:5])


def test_broker_serves_500_connections(bootstrap: str) -> None:
    connections = [Connection(bootstrap) for _ in range(500)]
    try:
        for connection in connections[::50]:
            expect("error", connection.request(API_VERSIONS, 0, b"").i16(), 0)
    finally:
        for connection in connections:
            connection.socket.close()


def test_broker_survives_a_decompression_bomb(bootstrap: str) -> None:
    # 1 GB of zeros in 1 MB of gzip, as one record. Kafka accepts it, because it decompresses as a stream.
    # Either outcome is allowed, but the broker must respond in time and not run out of memory.
    topic = topic_name("raw-bomb")
    size = 1_000_000_000
    head = i8(0) + varint(0) + varint(0) + varint(-1) + varint(size)
    record = varint(len(head) + size + 1) + head
    compressed = bytearray(gzip.compress(record, 9))
    for _ in range(size // 10_000_000):
        compressed += _ZEROS
    compressed += gzip.compress(varint(0))
    bomb = Batch(bytes(compressed), 1, attributes=1, base_timestamp_ms=int(time.time() * 1000))
    bomb.max_timestamp_ms = bomb.base_timestamp_ms
    with Connection(bootstrap, timeout_s=60.0) as connection:
        new_topic(connection, topic)
        started = time.monotonic()
        code, _ = produce(connection, topic, bomb.encode())
        if code not in (0, 2, 87):
            raise AssertionError(f"error {code}, want one of 0, CORRUPT_MESSAGE, INVALID_RECORD")
        if time.monotonic() - started > 45:
            raise AssertionError("the bomb held its connection for more than 45 s")
        expect("high watermark", fetch(connection, topic)[1], 1 if code == 0 else 0)
        # Delete the topic: tools that inspect the log later would decompress the whole record.
        expect("delete", delete_topic(connection, topic), 0)


# One member of a gzip stream with 10 MB of zeros: members can be concatenated.
_ZEROS = gzip.compress(bytes(10_000_000), 9)


def test_garbage_in_a_compressed_batch_gets_a_response(bootstrap: str) -> None:
    # Kafka decompresses every batch and rejects this one with UNKNOWN_SERVER_ERROR (-1). A broker that does not
    # decompress accepts it, because the CRC is valid. Either way the broker must respond, and the log must
    # remain readable.
    topic = topic_name("raw-garbage")
    with Connection(bootstrap) as connection:
        new_topic(connection, topic)
        for codec in (1, 2, 3, 4):
            code, _ = produce(connection, topic, Batch(b"\x00garbage", 1, attributes=codec).encode())
            if code not in (0, -1, 2, 87):
                raise AssertionError(f"codec {codec}: error {code}")
        for codec in (5, 6, 7):
            code, _ = produce(connection, topic, Batch(b"\x00garbage", 1, attributes=codec).encode())
            if code not in (-1, 2, 76, 87):
                raise AssertionError(f"codec {codec}, which does not exist: error {code}")
        expect("fetch", fetch(connection, topic)[0], 0)
        expect("delete", delete_topic(connection, topic), 0)
