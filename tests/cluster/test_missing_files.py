"""Segment files that are deleted or corrupted under running and stopped nodes."""

from __future__ import annotations

import os
import shutil
import signal
from pathlib import Path

import kafka
import pytest
from alert_rules import expect_firing
from cli_tool import Tool
from verified_load import CONSUMER, leader_of

import wire
from checks import expect
from cluster import Cluster, Node, await_leader, await_same_segments, create_topics, eventually

pytestmark = [
    pytest.mark.suite("cluster-replication", processes=4),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

TOPIC = "files"
SETTINGS = {"CHRONIK_LOG_SEGMENT_BYTES": "1048576"}
# Three segments of 100 records each.
RECORD_COUNT, RECORD_BYTES = 300, 10_400


def start_with_records(cluster: Cluster, replica_count: int, record_count: int = RECORD_COUNT) -> Node:
    """Start the cluster and write the records. Return their leader."""
    cluster.start()
    with cluster.nodes[0].connect() as connection:
        expect("CreateTopics", create_topics(connection, {TOPIC: (1, replica_count)})[TOPIC][0], 0)
    leader = leader_of(cluster, TOPIC, 0)
    produce(leader, record_count)
    return leader


def produce(leader: Node, count: int, acks: int = -1) -> None:
    records = wire.batch(b"." * RECORD_BYTES).encode()
    with leader.connect() as connection:
        for _ in range(count):
            expect("a write", wire.produce(connection, TOPIC, records, acks=acks)[0], 0)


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
        chronik = Tool(binary, cluster.bootstrap)
        report = chronik.text("doctor", "data", code=10)
        named = f"has lost {first} offsets of {TOPIC}-0"
        assert named in report, report
        eventually("status names the loss", lambda: named in chronik.text("status", code=10))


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


def test_retry_of_a_batch_that_the_leader_lost_before_its_replication_is_stored_again(binary: Path) -> None:
    settings = SETTINGS | {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_LOG_SCRUB_INTERVAL_MS": "500"}
    with Cluster(binary, settings=settings) as cluster:
        leader = start_with_records(cluster, 2, 100)
        follower = next(it for it in cluster.nodes if it is not leader and it.segment_files(TOPIC, 0))
        follower.pause()
        eventually("the ISR shrinks", lambda: leader.metadata([TOPIC]).topics[TOPIC][0].isr == [leader.node_id])
        value = b"retried".ljust(RECORD_BYTES, b"!")
        batch = wire.batch(value, producer_id=7, producer_epoch=0, base_sequence=0).encode()
        # The follower's last fetch may still return the first of these records.
        produce(leader, 50, acks=1)
        with leader.connect() as connection:
            expect("the first attempt", wire.produce(connection, TOPIC, batch, acks=1), (0, 150))
        produce(leader, 400, acks=1)
        os.truncate(leader.segment_files(TOPIC, 0)[1], 0)
        eventually("the leader notices", lambda: "has lost offsets 100 to 199" in leader.log())
        os.kill(follower.pid(), signal.SIGCONT)
        stored: list[bytes] = []

        def is_acknowledged_and_read() -> bool:
            with await_leader(cluster, leader, TOPIC, 0).connect() as connection:
                code, offset = wire.produce(connection, TOPIC, batch)
                if code == 0:
                    code, _, records = wire.fetch(connection, TOPIC, 0, offset)
                    stored[:] = [records]
                return code == 0

        eventually("the retry is acknowledged", is_acknowledged_and_read)
        assert value in stored[0], "the acknowledged record is missing"
        chronik = Tool(binary, cluster.bootstrap)
        eventually("later records are set aside", lambda: "Set aside offsets 500 to 550" in leader.log())
        assert TOPIC in chronik.text("status", code=10)


def test_replica_whose_corrupt_batch_the_others_have_compacted_fetches_its_log_again(binary: Path) -> None:
    settings = SETTINGS | {"CHRONIK_LOG_CLEANUP_POLICY": "compact", "CHRONIK_LOG_CLEANER_BACKOFF_MS": "100"}
    with Cluster(binary, settings=settings) as cluster:
        damaged = start_with_records(cluster, 3, 50)
        damaged.stop()
        with damaged.segment_files(TOPIC, 0)[0].open("r+b") as file:
            file.seek(RECORD_BYTES * 21 // 2)
            file.write(b"/")
        others = [it for it in cluster.nodes if it is not damaged]
        eventually("another node leads", lambda: await_leader(cluster, others[0], TOPIC, 0) is not damaged)
        produce(await_leader(cluster, others[0], TOPIC, 0), 60)
        eventually(
            "the others compact the batch",
            lambda: all(it.segment_files(TOPIC, 0)[0].stat().st_size < 2 * RECORD_BYTES for it in others),
        )
        damaged.spawn()
        damaged.wait_until_ready()

        def leads_with_intact_records() -> bool:
            with damaged.connect() as connection:
                code, _, records = wire.fetch(connection, TOPIC, 0, 0)
            return code == 0 and b"..." in records and b"./." not in records

        eventually("the node leads again, with intact records", leads_with_intact_records)
        expect("the offsets", consume(cluster, 110), list(range(99, 110)))
        Tool(binary, cluster.bootstrap).text("status", "--wait", "1m")


@pytest.mark.needs("prometheus")
@pytest.mark.parametrize(
    ("metric", "values", "firing"),
    [("missing", "_x30 9", []), ("missing", "_x25 9+0x5", ["SegmentsMissing"]), ("lost", "_x29 9 9", ["SegmentsLost"])],
)
def test_alerts_name_a_loss_that_lasts(tmp_path: Path, metric: str, values: str, firing: list[str]) -> None:
    expect_firing(tmp_path, f"chronik_log_{metric}_offsets", values, firing)
