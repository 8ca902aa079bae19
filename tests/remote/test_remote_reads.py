"""Reads from an S3 server that is slow, fails or returns corrupt data."""

from __future__ import annotations

import itertools
import re
from contextlib import ExitStack

import pytest
from brokers import EARLIEST, GROUP_RESOURCE, LATEST, Error, decode_records, error_code
from confluent_kafka import Consumer, KafkaError, Producer, ShareConsumer, TopicPartition
from remote_site import Site
from remote_topic import (
    BATCH_RECORDS,
    FOREVER_MS,
    TIERED,
    TOKEN_COUNT,
    UNTIERED,
    RemoteTopic,
    fetch,
    fetch_request,
    fetched_partitions,
    now_ms,
)
from remote_transactions import TransactionalWriter
from s3_proxy import Kind, S3Proxy

from checks import expect
from cluster import eventually
from data import topic_name

pytestmark = [
    pytest.mark.suite("remote-cluster", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]


@pytest.fixture
def topic(site: Site) -> RemoteTopic:
    """A topic with two evicted segments that no one has read."""
    created = site.new_topic()
    created.write(3)
    created.await_evicted()
    return created


def data_of(topic: RemoteTopic) -> str:
    """Return the pattern of a topic's data objects."""
    return rf"{topic.prefix(None)}.*\.data"


def test_gets_slower_than_the_fetch_wait_download_each_block_once(proxy: S3Proxy, topic: RemoteTopic) -> None:
    """Aiven issue 404"""
    with proxy.fault("delay", "GET", data_of(topic), delay_s=0.3) as fault:
        topic.verify(MaxWaitMs=20)
    # A follower may still be reading the trailers, which are small, for its eviction.
    blocks = [it for it in fault.hits if it.span is None or len(it.span) > 1024]
    assert blocks
    for one, other in itertools.combinations(blocks, 2):
        assert one.span and other.span
        assert one.target != other.target or one.span.stop <= other.span.start or other.span.stop <= one.span.start


def test_fetch_cancelled_while_an_index_loads_leaves_later_fetches_working(
    site: Site, proxy: S3Proxy, topic: RemoteTopic
) -> None:
    """Aiven issue 696"""
    with proxy.fault("hang", "GET", data_of(topic)) as fault, site.connect(topic.leader()) as channel:
        channel.send("Fetch", 12, fetch_request({(topic.name, 0): 0}, MaxWaitMs=FOREVER_MS))
        fault.await_hits()
    topic.verify()


def test_finished_download_completes_the_parked_fetch(site: Site, proxy: S3Proxy, topic: RemoteTopic) -> None:
    with site.connect(topic.leader()) as channel:
        with proxy.fault("hang", "GET", data_of(topic)) as fault:
            channel.send("Fetch", 12, fetch_request({(topic.name, 0): 0}, MaxWaitMs=FOREVER_MS))
            fault.await_hits()
            assert not channel.has_response(0)
        assert 0 in decode_records(fetched_partitions(channel.receive())[topic.name, 0]["Records"])


def test_one_fetch_advances_50_remote_partitions(site: Site) -> None:
    """Kafka pull request 19336"""
    topic = site.new_topic(TIERED | {"segment.ms": "60000"}, [1], partitions=50)
    for timestamp_ms, partition in itertools.product([now_ms() - 120_000, now_ms()], topic.partitions):
        topic.write_batch(partition, timestamp_ms)
    for partition in topic.partitions:
        topic.await_evicted(partition)
    offsets = {(topic.name, partition): 0 for partition in topic.partitions}
    with site.connect(topic.leader()) as channel:
        eventually(
            "one response has all partitions", lambda: all(it["Records"] for it in fetch(channel, offsets).values())
        )
        for (_, partition), fetched in fetch(channel, offsets).items():
            assert decode_records(fetched["Records"])[0].value == topic.acknowledged[partition][0] * TOKEN_COUNT


def test_hung_bucket_stalls_neither_produce_nor_local_reads_nor_elections(
    site: Site, proxy: S3Proxy, topic: RemoteTopic
) -> None:
    local = site.new_topic(UNTIERED)
    local.write_batch()
    end = topic.offset(LATEST)
    with proxy.fault("hang", ".*", ""):
        fetched = topic.fetch(0, MaxWaitMs=100)
        assert (fetched["ErrorCode"], fetched["Records"] or b"") == (Error.NONE, b"")
        with site.connect(topic.leader()) as channel:
            both = fetch(channel, {(topic.name, 0): 0, (local.name, 0): 0}, MaxWaitMs=FOREVER_MS)
        assert [both[name, 0]["ErrorCode"] for name in (topic.name, local.name)] == [Error.NONE] * 2
        assert len(decode_records(both[local.name, 0]["Records"])) == BATCH_RECORDS

        topic.write(2)
        topic.move_leader(2)
        topic.write(1)
        site.new_topic().write_batch()
        assert topic.offset(EARLIEST) == 0
        topic.verify(end)
    topic.await_evicted()
    topic.verify()


@pytest.mark.parametrize("kind", ["fail", "deny", "miss", "corrupt", "truncate"])
def test_failed_read_is_a_storage_error_and_later_succeeds(proxy: S3Proxy, topic: RemoteTopic, kind: Kind) -> None:
    with proxy.fault(kind, "GET", data_of(topic)) as fault:
        codes = []

        def has_failed_repeatedly() -> bool:
            fetched = topic.fetch(0)
            codes.append(fetched["ErrorCode"])
            if fetched["Records"] or fetched["ErrorCode"] not in (Error.NONE, Error.KAFKA_STORAGE_ERROR):
                pytest.fail(f"error {fetched['ErrorCode']} with {len(fetched['Records'] or b'')} bytes")
            return codes[-3:] == [Error.KAFKA_STORAGE_ERROR] * 3 and len(fault.hits) >= 2

        eventually("three fetches in a row fail", has_failed_repeatedly)
        topic.verify(topic.write_batch())
    topic.verify()


def test_corrupt_block_is_never_returned(proxy: S3Proxy, topic: RemoteTopic) -> None:
    """The trailer stays intact here. The test above corrupts it, so that no block is read."""
    with proxy.fault("corrupt", "GET", data_of(topic) + " from 0$"):
        offset = 0

        def has_failed() -> bool:
            nonlocal offset
            fetched = topic.fetch(offset)
            for at, record in decode_records(fetched["Records"]).items():
                if record.value != topic.acknowledged[0][at] * TOKEN_COUNT:
                    pytest.fail(f"the record at offset {at} is corrupt")
                offset = at + 1
            return fetched["ErrorCode"] == Error.KAFKA_STORAGE_ERROR

        eventually("a fetch reaches the corrupt block", has_failed)
    topic.verify()


@pytest.mark.default(failure="tiered-storage")
def test_consumer_keeps_its_position_through_a_bucket_outage(site: Site, proxy: S3Proxy, topic: RemoteTopic) -> None:
    settings = {"bootstrap.servers": site.bootstrap, "group.id": "unused", "enable.auto.commit": False}
    consumer = Consumer(settings | {"auto.offset.reset": "latest"})
    values: dict[int, bytes] = {}

    def poll() -> int:
        for message in consumer.consume(100, 0.1):
            if message.error() is None:
                values[message.offset()] = message.value()
            elif message.error().code() != KafkaError.KAFKA_STORAGE_ERROR:
                pytest.fail(str(message.error()))
        return len(values)

    try:
        with proxy.fault("fail", "GET", data_of(topic)) as fault:
            consumer.assign([TopicPartition(topic.name, 0, 0)])
            eventually("the consumer retries", lambda: poll() == 0 and len(fault.hits) >= 3)
        eventually("the consumer catches up", lambda: poll() >= len(topic.acknowledged[0]))
    finally:
        consumer.close()
    expect("values", values, {offset: token * TOKEN_COUNT for offset, token in topic.acknowledged[0].items()})


def test_read_committed_needs_no_later_object(site: Site, proxy: S3Proxy) -> None:
    """KAFKA-16780"""
    topic = site.new_topic()
    aborted, other = (TransactionalWriter({"bootstrap.servers": site.bootstrap}) for _ in range(2))
    for writer in (aborted, other):
        writer.begin()
        writer.send(topic.name)
        writer.flush()
    # The second transaction keeps the marker of the first out of the first object.
    aborted.end(commits=False)
    site.await_backup(topic, end_offset=1)
    other.end(commits=True)
    topic.write(2)
    topic.await_evicted()

    first, *later = site.objects(topic)
    assert (first.end_offset, bool(later)) == (1, True)
    with proxy.fault("hang", "GET", "|".join(re.escape(it.key) for it in later)):
        fetched = topic.await_fetch(0, IsolationLevel=1)
    assert [it["FirstOffset"] for it in fetched["AbortedTransactions"]] == [0]


def test_reads_cross_the_gaps_of_a_formerly_compacted_topic(site: Site) -> None:
    """KAFKA-15388"""
    compacted = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "remote.backup.enable": "false"}
    topic = site.new_topic(UNTIERED | compacted, [1])
    producer = Producer({"bootstrap.servers": site.bootstrap})
    # Compaction empties whole segments, and the ends of the others.
    for number in range(50):
        producer.produce(topic.name, bytes(100_000), str(number if number % 25 == 1 else "same").encode())
        assert producer.flush(90) == 0
    eventually("the log is compacted", lambda: len(topic.read()) < 15)
    topic.configure({"cleanup.policy": "delete"})
    site.storage.await_checkpoints()
    expected = topic.read()

    topic.configure(dict(TIERED))
    topic.await_evicted()
    expect("records", topic.read(start=topic.offset(EARLIEST)), expected)
    for offset in (2, 15, 27):
        following = [at for at in decode_records(topic.await_fetch(offset)["Records"]) if at >= offset]
        assert following[0] == min(at for at in expected if at >= offset)


def test_hung_timestamp_lookup_blocks_nothing_and_ends_with_a_leader_change(
    site: Site, proxy: S3Proxy, topic: RemoteTopic
) -> None:
    """KAFKA-15859"""
    with proxy.fault("hang", "GET", data_of(topic)) as fault, ExitStack() as stack:
        channels = [stack.enter_context(site.connect(topic.leader())) for _ in range(20)]
        for channel in channels:
            channel.send("ListOffsets", 11, topic.list_offsets_request(0, timeout_ms=FOREVER_MS))
        fault.await_hits()

        assert topic.write_batch() + BATCH_RECORDS == topic.offset(LATEST)
        response = site.call("ListOffsets", 11, topic.list_offsets_request(0, timeout_ms=100), topic.leader())
        assert error_code(response) == Error.REQUEST_TIMED_OUT
        assert not any(channel.has_response(0) for channel in channels)

        topic.move_leader(2)
        assert {error_code(channel.receive()) for channel in channels} == {Error.NOT_LEADER_OR_FOLLOWER}
    assert topic.offset(0) == 0


def test_reader_of_a_removed_object_continues_from_the_current_head(site: Site, proxy: S3Proxy) -> None:
    """Redpanda issue 15422"""
    topic = site.new_topic()
    topic.write_objects(3)
    topic.await_evicted()
    first = site.objects(topic)[0]
    with site.connect(topic.leader()) as channel:
        with proxy.fault("hang", "GET", re.escape(first.key)) as fault:
            channel.send("Fetch", 12, fetch_request({(topic.name, 0): 0}, MaxWaitMs=FOREVER_MS))
            fault.await_hits()
            topic.delete_records(first.end_offset)
            eventually("the object is removed", lambda: first.key not in site.storage.sizes(topic.prefix()))
        assert fetched_partitions(channel.receive())[topic.name, 0]["ErrorCode"] == Error.OFFSET_OUT_OF_RANGE
    topic.verify(first.end_offset)


def test_share_consumer_reads_across_both_tiers(site: Site, topic: RemoteTopic) -> None:
    group = topic_name("queue")
    site.configure(GROUP_RESOURCE, group, {"share.auto.offset.reset": "earliest"})
    values: dict[int, bytes] = {}
    with ShareConsumer({"bootstrap.servers": site.bootstrap, "group.id": group}) as consumer:
        consumer.subscribe([topic.name])

        def has_all() -> bool:
            values.update((message.offset(), message.value()) for message in consumer.poll(0.2))
            return len(values) >= len(topic.acknowledged[0])

        eventually("all records are delivered", has_all)
    expect("values", values, {offset: token * TOKEN_COUNT for offset, token in topic.acknowledged[0].items()})
