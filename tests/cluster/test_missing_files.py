"""Segment files that are deleted under running and stopped nodes."""

from __future__ import annotations

import shutil
from pathlib import Path

import kafka
import pytest
from alert_rules import expect_firing
from cli_tool import Tool
from verified_load import CONSUMER, leader_of

import wire
from checks import expect
from cluster import Cluster, Node, await_same_segments, create_topics, eventually

pytestmark = [
    pytest.mark.suite("cluster-replication", processes=4),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

TOPIC = "files"
SETTINGS = {"CHRONIK_LOG_SEGMENT_BYTES": "1048576"}
# Three segments of 100 records each.
RECORD_COUNT, RECORD_BYTES = 300, 10_400


def start_with_records(cluster: Cluster, replica_count: int) -> Node:
    """Start the cluster and write the records. Return their leader."""
    cluster.start()
    with cluster.nodes[0].connect() as connection:
        expect("CreateTopics", create_topics(connection, {TOPIC: (1, replica_count)})[TOPIC][0], 0)
    leader = leader_of(cluster, TOPIC, 0)
    produce(leader, RECORD_COUNT)
    return leader


def produce(leader: Node, count: int) -> None:
    with leader.connect() as connection:
        for _ in range(count):
            expect("a write", wire.produce(connection, TOPIC, wire.batch(b"." * RECORD_BYTES).encode())[0], 0)


def delete_oldest_segment(node: Node) -> int:
    """Return the first offset that remains."""
    oldest, following, *_ = node.segment_files(TOPIC, 0)
    for path in oldest.parent.glob(f"{oldest.stem}.*"):
        path.unlink()
    return int(following.stem)


def consume(cluster: Cluster, end: int) -> list[int]:
    """Return the offsets that a consumer reads from the start."""
    consumer = kafka.KafkaConsumer(bootstrap_servers=cluster.bootstrap, **CONSUMER)
    consumer.assign([kafka.TopicPartition(TOPIC, 0)])
    offsets: list[int] = []

    def has_reached_end() -> bool:
        offsets.extend(record.offset for records in consumer.poll(1_000).values() for record in records)
        return offsets[-1:] == [end - 1]

    try:
        eventually("the consumer reaches the end", has_reached_end)
    finally:
        consumer.close()
    return offsets


def test_oldest_segment_deleted_on_the_running_leader_is_served_and_restored(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        leader = start_with_records(cluster, 3)
        await_same_segments(cluster.nodes, TOPIC, 0)
        intact = leader.segments(TOPIC, 0)
        delete_oldest_segment(leader)
        expect("the offsets", consume(cluster, RECORD_COUNT), list(range(RECORD_COUNT)))
        eventually("the former leader has the segment again", lambda: leader.segments(TOPIC, 0) == intact)
        Tool(binary, cluster.bootstrap).text("status", "--wait", "1m")


def test_only_replica_serves_the_later_records_and_doctor_reports_the_loss(binary: Path) -> None:
    with Cluster(binary, ids=[1], settings=SETTINGS) as cluster:
        first = delete_oldest_segment(start_with_records(cluster, 1))
        expect("the offsets", consume(cluster, RECORD_COUNT), list(range(first, RECORD_COUNT)))
        report = Tool(binary, cluster.bootstrap).text("doctor", "data", "--strict", code=10)
        named = f"has lost {first} offsets of {TOPIC}-0"
        assert named in report, report
        eventually("status names the loss", lambda: named in Tool(binary, cluster.bootstrap).text("status"))


def test_directory_deleted_under_a_busy_leader_is_restored(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        leader = start_with_records(cluster, 3)
        shutil.rmtree(leader.data_dir / f"{TOPIC}-0")
        await_same_segments(cluster.nodes, TOPIC, 0)
        expect("the offsets", consume(cluster, RECORD_COUNT), list(range(RECORD_COUNT)))
        expect("running nodes", len(list(cluster.running())), 3)


def test_last_in_sync_replica_without_its_first_segment_waits_for_a_complete_one(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        leader = start_with_records(cluster, 2)
        follower = next(it for it in cluster.nodes if it is not leader and it.segment_files(TOPIC, 0))
        follower.stop()
        produce(leader, 5)
        leader.stop()
        first = delete_oldest_segment(leader)
        leader.spawn()
        leader.wait_until_ready()
        chronik = Tool(binary, leader.bootstrap)
        named = f"has lost {first} offsets of {TOPIC}-0"
        eventually("status names the loss", lambda: named in chronik.text("status", code=10))
        follower.spawn()
        follower.wait_until_ready()
        expect("the offsets", consume(cluster, RECORD_COUNT + 5), list(range(RECORD_COUNT + 5)))
        await_same_segments([leader, follower], TOPIC, 0)
        chronik.text("status", "--wait", "1m")


@pytest.mark.needs("prometheus")
@pytest.mark.parametrize(
    ("metric", "values", "firing"),
    [("missing", "_x30 9", []), ("missing", "_x25 9+0x5", ["SegmentsMissing"]), ("lost", "_x29 9 9", ["SegmentsLost"])],
)
def test_alerts_name_a_loss_that_lasts(tmp_path: Path, metric: str, values: str, firing: list[str]) -> None:
    expect_firing(tmp_path, f"chronik_log_{metric}_offsets", values, firing)
