"""Damaged files, an emptied disk and a leadership handover cost no record that some replica still has."""

from __future__ import annotations

import contextlib
import os
import shutil
from pathlib import Path

import pytest
from cli_tool import Tool
from disk_faults import injected
from power_cuts import boot, kill_together
from tracked_topic import MIN_ISR_2, TOPIC, TrackedTopic
from workload import PARTITIONS, Producer, led_by, read_all

from cluster import Cluster, eventually

pytestmark = [pytest.mark.suite("surviving-records", processes=2), pytest.mark.full, pytest.mark.chronik_only]

MIB = 1 << 20
# 100 such records fill 1 MiB.
RECORD_BYTES = 10_400


@pytest.mark.parametrize("zeroed_bytes", [None, 500_000, 2 * MIB], ids=["emptied", "zeroed-500kB", "zeroed-2MiB"])
def test_damaged_active_segment_of_the_leader_is_served_and_restored(binary: Path, zeroed_bytes: int | None) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        topic = TrackedTopic(cluster, MIN_ISR_2)
        topic.write(2000, RECORD_BYTES)
        with topic.leader().segment_files(TOPIC, 0)[-1].open("r+b") as segment:
            if zeroed_bytes:
                segment.write(bytes(zeroed_bytes))
            else:
                segment.truncate(0)
        topic.write(100)
        topic.check()


def test_writes_resume_if_the_directory_of_the_leader_is_deleted_before_a_sync(binary: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        topic = TrackedTopic(cluster, MIN_ISR_2, "flush.messages=100")
        topic.write(10, record_bytes=10)
        shutil.rmtree(topic.leader().data_dir / f"{TOPIC}-0")
        # These are too small for an index entry, so the sync is the first to miss a file.
        topic.write(100, record_bytes=10)
        topic.check()


@pytest.mark.parametrize("leader_loss", [5, 1], ids=["more", "equal"])
def test_followers_keep_their_logs_if_the_leader_also_lacks_the_oldest_segments(binary: Path, leader_loss: int) -> None:
    with Cluster(binary) as cluster, contextlib.ExitStack() as files:
        cluster.start()
        topic = TrackedTopic(cluster, MIN_ISR_2, f"segment.bytes={MIB}")
        topic.write(1000, RECORD_BYTES)
        leader = topic.leader()
        followers = [node for node in cluster.nodes if node is not leader]
        for node in [*followers, leader]:
            assert node.stop() == 0
        for node in cluster.nodes:
            for segment in node.segment_files(TOPIC, 0)[: leader_loss if node is leader else 1]:
                for path in segment.parent.glob(f"{segment.stem}.*"):
                    path.unlink()
        oldest = [node.segment_files(TOPIC, 0)[0] for node in followers]
        # The inode of an open file is not reused.
        opened = {path: files.enter_context(path.open("rb")) for path in oldest}
        boot(cluster, *followers)
        boot(cluster, leader)
        topic.check(first_offset=min(int(path.stem) for path in oldest))
        fetched_again = [path for path, file in opened.items() if path.stat().st_ino != os.fstat(file.fileno()).st_ino]
        assert fetched_again == []


@pytest.mark.parametrize("are_followers_killed", [True, False], ids=["killed", "stopped"])
def test_killed_leader_with_a_shortened_segment_costs_no_record(binary: Path, are_followers_killed: bool) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        topic = TrackedTopic(cluster, MIN_ISR_2)
        topic.write(100)
        leader = topic.leader()
        followers = [node for node in cluster.nodes if node is not leader]
        [segment] = leader.segment_files(TOPIC, 0)
        kept_bytes = segment.stat().st_size
        topic.write(100)
        if not are_followers_killed:
            assert [node.stop() for node in followers] == [0, 0]
        kill_together(*cluster.running())
        os.truncate(segment, kept_bytes)
        # The quorum needs the leader, so it is not fenced for being late.
        boot(cluster, leader, followers[-1])
        topic.check()


def test_status_reports_the_only_replica_that_is_shortened_after_a_kill(binary: Path) -> None:
    def is_checkpointed() -> bool:
        topic.write(1)
        return written_s < node.checkpoint_s()

    with Cluster(binary, [1]) as cluster:
        # The report must not depend on the HTTP port, which may be closed or need a token.
        cluster.nodes[0].settings["CHRONIK_METRICS_TOKEN"] = "a-token-that-status-lacks"
        cluster.start()
        topic, [node] = TrackedTopic(cluster), cluster.nodes
        topic.write(100)
        [segment] = node.segment_files(TOPIC, 0)
        kept_bytes = segment.stat().st_size
        topic.write(100)
        written_s = segment.stat().st_mtime
        eventually("a checkpoint has the records", is_checkpointed)
        node.kill()
        os.truncate(segment, kept_bytes)
        node.start()
        tool = Tool(binary, cluster.bootstrap)
        eventually("the loss is reported", lambda: f"of {TOPIC}-0, and no other" in tool.run("status").stdout.decode())
        assert tool.run("status").returncode == 10


@pytest.mark.parametrize("is_killed", [True, False], ids=["killed", "stopped"])
@pytest.mark.parametrize("lost_segments", [slice(1), slice(None)], ids=["first", "all"])
def test_last_leader_without_its_checkpoint_and_segments_costs_no_record(
    binary: Path, is_killed: bool, lost_segments: slice
) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        topic = TrackedTopic(cluster, "min.insync.replicas=1", f"segment.bytes={MIB}")
        topic.write(300, RECORD_BYTES)
        leader = topic.leader()
        # This leaves a checkpoint. The followers then leave the ISR without entering the ELR.
        assert leader.stop() == 0
        leader.start()
        topic.await_in_sync()
        leader = topic.leader()
        assert [node.stop() for node in cluster.nodes if node is not leader] == [0, 0]
        if is_killed:
            leader.kill()
        else:
            assert leader.stop() == 0
        segments = leader.segment_files(TOPIC, 0)[lost_segments]
        files = [path for segment in segments for path in segment.parent.glob(f"{segment.stem}.*")]
        for path in [*files, *leader.data_dir.glob("chronik-checkpoint*")]:
            path.unlink()
        cluster.start()
        topic.check()


@pytest.mark.needs("gcc")
def test_intact_replicas_lead_if_all_are_killed_and_one_disk_is_emptied(binary: Path) -> None:
    with Cluster(binary) as cluster, contextlib.ExitStack() as faults:
        slow = injected(cluster, "delayed-fsync", "", delay_ms=50)
        cluster.start()
        topic = TrackedTopic(cluster, "min.insync.replicas=1", partitions=3)
        topic.write(100)
        for node in cluster.nodes:
            faults.enter_context(slow(node))
        # The order of the registrations varies, so each node takes a turn.
        for emptied in cluster.nodes:
            kill_together(*cluster.nodes)
            shutil.rmtree(emptied.data_dir)
            cluster.start()
            topic.check()


@pytest.mark.needs("gcc")
def test_return_to_the_preferred_leader_loses_no_record_with_acks_1(binary: Path) -> None:
    def await_progress() -> None:
        wanted = producer.sent_count + 10 * PARTITIONS
        eventually("the producer is served", lambda: len(producer.spans_s) >= wanted)

    with Cluster(binary) as cluster, contextlib.ExitStack() as faults:
        slow, restarted = injected(cluster, "slow", f"/{TOPIC}-", delay_ms=20), cluster.nodes[-1]
        cluster.start()
        topic = TrackedTopic(cluster, MIN_ISR_2, partitions=PARTITIONS)
        preferred = led_by(cluster, [TOPIC])
        assert restarted.stop() == 0
        topic.await_in_sync()
        for node in cluster.nodes:
            faults.enter_context(slow(node))
        producer = Producer(cluster.bootstrap, TOPIC, idempotent=False)
        producer.settings |= {"acks": 1, "log_level": 0}
        producer.rest_s = 0.002
        producer.thread.start()
        try:
            await_progress()
            restarted.start()
            eventually("the preferred leaders lead", lambda: led_by(cluster, [TOPIC]) == preferred)
            await_progress()
        finally:
            producer.stopping.set()
            producer.thread.join()
        assert producer.errors == []
        faults.close()
        # This waits until the producer's records are committed.
        topic.write(1)
        found = set(read_all(cluster.bootstrap, TOPIC).values())
        lost = [number for number in range(producer.sent_count) if str(number).encode() not in found]
        assert lost == []
