"""Offsets and consumers across both tiers, on a single broker. These tests also pass with `--kafka`."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from brokers import EARLIEST, LATEST, Brokers, Error
from remote_topic import (
    BATCH_RECORDS,
    EARLIEST_LOCAL,
    EARLIEST_PENDING_UPLOAD,
    LATEST_TIERED,
    MAX_TIMESTAMP,
    SEGMENT_RECORDS,
    TOKEN_COUNT,
    UNTIERED,
    UPLOADED,
    RemoteTopic,
    now_ms,
)
from remote_transactions import TransactionalWriter, values_of
from workload import read_all

from checks import expect
from cluster import eventually

pytestmark = [
    pytest.mark.suite("remote-topics"),
    pytest.mark.full,
    pytest.mark.needs("kafka", kafka=["tiered-storage"]),
]

NewTopic = Callable[..., RemoteTopic]


def test_empty_tiered_partition_has_no_tiered_offsets(new_topic: NewTopic) -> None:
    topic = new_topic()
    expected = {EARLIEST: 0, MAX_TIMESTAMP: -1, EARLIEST_LOCAL: 0, LATEST_TIERED: -1, EARLIEST_PENDING_UPLOAD: -1}
    assert {timestamp: topic.offset(timestamp) for timestamp in expected} == expected


def test_list_offsets_reports_the_bounds_of_both_tiers(new_topic: NewTopic, is_kafka: bool) -> None:
    topic = new_topic()
    end = topic.write(3)
    assert topic.await_evicted() == 2 * SEGMENT_RECORDS
    # Kafka does not upload the active segment.
    uploaded_end = 2 * SEGMENT_RECORDS if is_kafka else end
    topic.await_offset(LATEST_TIERED, uploaded_end - 1)
    assert topic.offset(EARLIEST_PENDING_UPLOAD) == uploaded_end
    assert (topic.offset(EARLIEST), topic.offset(LATEST)) == (0, end)
    epochs = {topic.list_offset(it)["LeaderEpoch"] for it in (EARLIEST, EARLIEST_LOCAL, LATEST_TIERED)}
    assert epochs == {topic.leader_epoch()}
    assert [topic.await_fetch(offset)["LogStartOffset"] for offset in (0, end - 1)] == [0, 0]


def test_untiered_topic_has_no_tiered_offsets(new_topic: NewTopic) -> None:
    topic, witness = new_topic(UNTIERED), new_topic()
    topic.write(2)
    witness.write(2)
    witness.await_evicted()
    expected = {EARLIEST: 0, EARLIEST_LOCAL: 0, LATEST_TIERED: -1, EARLIEST_PENDING_UPLOAD: -1}
    assert {timestamp: topic.offset(timestamp) for timestamp in expected} == expected


def test_timestamps_in_and_between_the_tiers_give_the_right_offsets(new_topic: NewTopic) -> None:
    """Redpanda issue 8811"""
    topic, first_ms = new_topic(), now_ms() - 60_000
    times = {topic.write_batch(timestamp_ms=at_ms): at_ms for at_ms in range(first_ms, first_ms + 2_100, 100)}
    assert topic.await_evicted() in times
    for offset, at_ms in times.items():
        for wanted_ms in (at_ms - 50, at_ms):
            found = topic.list_offset(wanted_ms)
            assert (found["Offset"], found["Timestamp"]) == (offset, at_ms)
    assert topic.offset(max(times.values()) + 1) == -1


@pytest.mark.chronik_only
def test_largest_timestamp_is_found_in_the_remote_tier(new_topic: NewTopic) -> None:
    """Kafka ignores remote records for this lookup."""
    topic, largest_ms = new_topic(), now_ms()
    topic.write(1, timestamp_ms=largest_ms - 2_000)
    offset = topic.write_batch(timestamp_ms=largest_ms)
    topic.write(2, timestamp_ms=largest_ms - 1_000)
    assert topic.await_evicted() > offset
    found = topic.list_offset(MAX_TIMESTAMP)
    assert (found["Offset"], found["Timestamp"]) == (offset, largest_ms)
    later = topic.write_batch(timestamp_ms=largest_ms + 1)
    assert topic.offset(MAX_TIMESTAMP) == later


@pytest.mark.chronik_only
def test_segment_with_a_future_timestamp_is_evicted(new_topic: NewTopic) -> None:
    """KAFKA-20609, which Kafka 4.4.0 still has"""
    topic = new_topic(UPLOADED | {"local.retention.ms": "500"})
    topic.write_batch(timestamp_ms=now_ms() + 3_000_000)
    topic.write(2)
    eventually("the segment is evicted", lambda: topic.offset(EARLIEST_LOCAL) >= 2 * SEGMENT_RECORDS)
    topic.verify()


def test_delete_records_moves_the_start_within_the_remote_tier(new_topic: NewTopic) -> None:
    topic = new_topic()
    topic.write(4)
    local_start, start = topic.await_evicted(), SEGMENT_RECORDS + BATCH_RECORDS + 1
    topic.delete_records(start)
    assert (topic.offset(EARLIEST), topic.offset(EARLIEST_LOCAL)) == (start, local_start)
    assert topic.fetch(start - 1)["ErrorCode"] == Error.OFFSET_OUT_OF_RANGE
    assert topic.offset(0) == start
    topic.verify(start)


@pytest.mark.default(normal="tiered-storage")
@pytest.mark.needs_only()
def test_consumer_reads_across_both_tiers(single: Brokers, new_topic: NewTopic) -> None:
    topic = new_topic(partitions=2)
    for partition in topic.partitions:
        topic.write(3, partition)
    for partition in topic.partitions:
        topic.await_evicted(partition)
    expected = {
        (partition, offset): token * TOKEN_COUNT
        for partition, tokens in topic.acknowledged.items()
        for offset, token in tokens.items()
    }
    expect("records", read_all(single.bootstrap, topic.name, 2), expected)


def test_read_committed_hides_aborted_transactions_that_span_objects(single: Brokers, new_topic: NewTopic) -> None:
    topic = new_topic()
    writers = [TransactionalWriter({"bootstrap.servers": single.bootstrap}) for _ in range(2)]
    for writer in writers:
        writer.begin()
    # The transactions overlap, so the last stable offset, at which an upload ends, is always inside one of them.
    for step in range(8):
        for writer in writers * 3:
            writer.send(topic.name, size_bytes=100_000)
            writer.flush()
        writer = writers[step % 2]
        writer.end(commits=step % 3 == 1)
        writer.begin()
        if step == 4:
            eventually("some records are uploaded", lambda: topic.offset(LATEST_TIERED) >= 0)
    writers[0].end(commits=False)
    topic.await_markers()
    topic.await_evicted()

    committed = read_all(single.bootstrap, topic.name, 1, {"isolation.level": "read_committed"})
    expect("committed records", committed, values_of(writers, topic.name, True))
    everything = read_all(single.bootstrap, topic.name, 1, {"isolation.level": "read_uncommitted"})
    expect("all records", everything, values_of(writers, topic.name, True, False))
