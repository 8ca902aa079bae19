"""Replication on three nodes that lose leaders, followers, disks or all nodes under load.

A producer with `acks=all` records every acknowledgement. Afterwards each acknowledged record must be stored once, at
its offset, and the segments of all replicas must be equal below the high watermark. `KILL_ROUNDS` sets the number of
leaders that are killed one after the other.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import shutil
import signal
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from itertools import pairwise
from pathlib import Path

import kafka
import pytest
from leader_tracking import PACE_S, TrackingProducer, parse_produce_response, produce_body, stopped_on_exit
from verified_load import (
    CONSUMER,
    PARTITIONS,
    Load,
    all_in_sync,
    await_equal_replicas,
    leader_of,
    lose_power,
    start_with_topic,
)

import wire
from checks import expect
from cluster import Cluster, Node, await_same_segments, create_topics, eventually

pytestmark = [
    pytest.mark.suite("cluster-replication", processes=4),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

KILL_ROUNDS = int(os.environ.get("KILL_ROUNDS", "2"))
SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2"}

# Longer than the quorum lease, after which an isolated node leads no partition.
ALONE_S = 4.0
# Segments of ten records each, and more records than a leader keeps in memory.
CORRUPTION_RECORDS, CORRUPTION_RECORD_BYTES = 80, 100_000
# About a gigabyte, which a replica must fetch from the start while producers run.
BULK_PARTITIONS, BULK_BATCHES, BULK_BATCH_BYTES = 60, 18, 950_000
# For the producers that write meanwhile.
REQUEST_TIMEOUT_S = 30.0
# Records for each topic that is created meanwhile.
FRESH_RECORDS = 20
# How long to write to a node after it resumes.
RESUMED_S = 2.0
# The first value of records that do not come from `Load`.
FIRST_OF_OTHERS = 1_000_000_000


@pytest.mark.default(normal="replication")
def test_acknowledged_records_are_on_every_replica(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        start_with_topic(cluster, "quiet")
        with Load(cluster, "quiet") as load:
            load.wait_for_more(300)
            load.check()
        all_in_sync(cluster, "quiet")
        await_equal_replicas(cluster, "quiet")


@pytest.mark.default(failure="replication")
def test_killed_leaders_are_replaced_without_loss(binary: Path) -> None:
    slowest = 0.0
    with Cluster(binary, settings=SETTINGS) as cluster:
        start_with_topic(cluster, "killed")
        with Load(cluster, "killed") as load:
            load.wait_for_more()
            for number in range(KILL_ROUNDS):
                victim = leader_of(cluster, "killed", number % PARTITIONS)
                victim.kill()
                took_s = load.wait_for_more()
                slowest = max(slowest, took_s)
                victim.spawn()
                victim.wait_until_ready()
                all_in_sync(cluster, "killed")
            load.check()
        await_equal_replicas(cluster, "killed")
    print(f"# 60 more records acknowledged within {slowest * 1000:.0f} ms of each kill", flush=True)


@pytest.mark.failure_detection
def test_writes_wait_while_two_of_three_nodes_are_down(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        start_with_topic(cluster, "pair")
        with Load(cluster, "pair") as load:
            load.wait_for_more()
            victims = [leader_of(cluster, "pair", 0), leader_of(cluster, "pair", 1)]
            survivor, own = leader_of(cluster, "pair", 2), 2
            for victim in victims:
                victim.kill()
            assert_acknowledges_nothing(survivor, "pair", ALONE_S)
            with survivor.connect() as connection:
                code, _, records = wire.fetch(connection, "pair", own)
            expect("committed records stay readable", (code, len(records) > 0), (0, True))
            for victim in victims:
                victim.spawn()
                victim.wait_until_ready()
                # One returning node is enough: `min.insync.replicas` is 2.
                load.wait_for_more()
            all_in_sync(cluster, "pair")
            load.check()
        await_equal_replicas(cluster, "pair")


def assert_acknowledges_nothing(node: Node, topic: str, lasts_s: float) -> None:
    """Check for a while that an isolated node acknowledges no record with `acks=all`, even as a former leader."""
    end, number = time.monotonic() + lasts_s, FIRST_OF_OTHERS
    with node.connect() as connection:
        while time.monotonic() < end:
            for index in range(PARTITIONS):
                number += 1
                records = wire.batch(f"{number}".encode()).encode()
                code, _ = wire.produce(connection, topic, records, partition=index, timeout_ms=500)
                expect(f"{topic}-{index} is written to", code == 0, False)


def test_killing_all_nodes_at_once_loses_no_record(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        start_with_topic(cluster, "all")
        with Load(cluster, "all") as load:
            for _ in range(2):
                load.wait_for_more()
                for node in cluster.nodes:
                    node.kill()
                for node in cluster.nodes:
                    node.spawn()
                cluster.wait_until_ready()
            load.wait_for_more()
            all_in_sync(cluster, "all")
            load.check()
        await_equal_replicas(cluster, "all")


def test_killing_all_nodes_with_a_power_loss_on_one_loses_no_record(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        start_with_topic(cluster, "tail")
        with Load(cluster, "tail") as load:
            load.wait_for_more(300)
            victim = leader_of(cluster, "tail", 0)
            for node in cluster.nodes:
                node.kill()
            lose_power(victim, "tail")
            for node in cluster.nodes:
                node.spawn()
            cluster.wait_until_ready()
            load.wait_for_more()
            all_in_sync(cluster, "tail")
            load.check()
        await_equal_replicas(cluster, "tail")


def test_replica_with_a_hole_in_its_log_fetches_the_missing_records(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS | {"CHRONIK_LOG_ROLL_MS": "1000"}) as cluster:
        start_with_topic(cluster, "holes")
        with Load(cluster, "holes") as load:
            load.wait_for_more(1_500)
            written_s = time.time()
            victim = next(node for node in cluster.nodes if node is not leader_of(cluster, "holes", 0))
            # A missing segment is detected through the checkpoint, so wait until it lists the oldest segments.
            eventually("there is a new checkpoint", lambda: victim.checkpoint_s() > written_s)
            victim.kill()
            gone, short = closed_segments(victim, "holes", 0)[1], closed_segments(victim, "holes", 1)[0]
            gone.unlink()
            with short.open("r+b") as segment:
                segment.truncate(short.stat().st_size - 3)
            position = victim.log_size()
            victim.spawn()
            victim.wait_until_ready()
            all_in_sync(cluster, "holes")
            eventually(
                "both holes are logged", lambda: victim.log_since(position).count("records are missing from there") == 2
            )
            load.check()
        await_equal_replicas(cluster, "holes")


def closed_segments(node: Node, topic: str, index: int) -> list[Path]:
    """Return the closed segments of a partition, oldest first."""
    found = node.segment_files(topic, index)[:-1]
    expect("there are at least two closed segments", len(found) >= 2, True)
    return found


@pytest.mark.failure_detection
def test_paused_leader_is_fenced_and_loses_no_acknowledged_record(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        start_with_topic(cluster, "asleep")
        with Load(cluster, "asleep") as load:
            load.wait_for_more()
            paused = leader_of(cluster, "asleep", 0)
            assert paused.process is not None
            with paused.connect() as connection:
                paused.pause()
                load.wait_for_more()
                # On resuming, the node handles the queued requests before it learns of the new leaders.
                result = write_to_paused_node(connection, "asleep", lambda: paused.process.send_signal(signal.SIGCONT))  # type: ignore[union-attr]
            with load.lock:
                load.acknowledged |= result
            all_in_sync(cluster, "asleep")
            load.wait_for_more()
            load.check()
        await_equal_replicas(cluster, "asleep")


def write_to_paused_node(
    connection: wire.Connection, topic: str, wake: Callable[[], None]
) -> dict[tuple[int, int], int]:
    """Write to a paused node, resume it, keep writing for a while, and return the records that it acknowledged."""
    numbers = itertools.count(FIRST_OF_OTHERS)
    acknowledged: dict[tuple[int, int], int] = {}
    refused: Counter[int] = Counter()

    def send() -> list[int]:
        sent = []
        for index in range(PARTITIONS):
            sent.append(next(numbers))
            records = wire.batch(f"{sent[-1]}".encode()).encode()
            connection.send(wire.PRODUCE, 7, wire.produce_body(topic, records, index, timeout_ms=1_000))
        return sent

    waiting = send()
    wake()
    end = time.monotonic() + RESUMED_S
    while waiting:
        for index, number in enumerate(waiting):
            reader = connection.receive()
            # Skip the correlation id, the topic and the partition.
            reader.i32(), reader.i32(), reader.string(), reader.i32(), reader.i32()
            code, offset = reader.i16(), reader.i64()
            if code == 0:
                acknowledged[index, offset] = number
            else:
                refused[code] += 1
        waiting = send() if time.monotonic() < end else []
    print(f"# the resumed node acknowledges {len(acknowledged)} and rejects {dict(refused)}", flush=True)
    expect("the resumed node rejects some records", refused.total() > 0, True)
    return acknowledged


@pytest.mark.default(normal="replication")
def test_rolling_restart_loses_no_record(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        start_with_topic(cluster, "rolled")
        with Load(cluster, "rolled") as load:
            load.wait_for_more()
            for node in cluster.nodes:
                node.stop()
                node.spawn()
                node.wait_until_ready()
                all_in_sync(cluster, "rolled")
            load.wait_for_more()
            load.check()
        await_equal_replicas(cluster, "rolled")


def test_nodes_that_lost_their_disks_replicate_everything_again(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        start_with_topic(cluster, "blank")
        with Load(cluster, "blank") as load:
            for node, is_all_gone in [(node, is_all_gone) for is_all_gone in (False, True) for node in cluster.nodes]:
                load.wait_for_more(300)
                node.kill()
                for path in node.data_dir.iterdir():
                    if path.is_file():
                        path.unlink()
                    elif is_all_gone or path.name != "raft":
                        shutil.rmtree(path)
                node.spawn()
                node.wait_until_ready()
                all_in_sync(cluster, "blank")
            load.wait_for_more()
            load.check()
        await_equal_replicas(cluster, "blank")


# Writes three gigabytes.
@pytest.mark.long
def test_initial_sync_of_a_replica_does_not_block_other_partitions(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            created = create_topics(connection, {"bulk": (BULK_PARTITIONS, 3), "steady": (1, 3)})
            expect("CreateTopics", [created["bulk"][0], created["steady"][0]], [0, 0])
        fill(cluster)
        victim = cluster.nodes[2]
        sync(victim, "bulk")
        victim.stop()
        for directory in victim.data_dir.glob("bulk-*"):
            shutil.rmtree(directory)
        brokers = {node.node_id: node.bootstrap for node in cluster.nodes}
        with stopped_on_exit([TrackingProducer(brokers, "steady", 0, REQUEST_TIMEOUT_S)]) as (steady,):
            victim.spawn()
            victim.wait_until_ready()
            eventually(
                "the node is in sync for the topic that it kept",
                lambda: count_under_replicated(cluster.nodes[0], "steady") == 0,
            )
            began, from_count = time.monotonic(), len(steady.acknowledged_s)
            waits_s, rounds, served_meanwhile = [], 0, 0
            while (count := count_under_replicated(cluster.nodes[0], "bulk")) > 0:
                expect("the initial sync ends", time.monotonic() - began < 600, True)
                print(f"# {count} partitions lack a replica", flush=True)
                name = f"fresh-{rounds}"
                rounds += 1
                with cluster.nodes[0].connect() as connection:
                    expect(f"create {name}", create_topics(connection, {name: (1, 3)})[name][0], 0)
                with stopped_on_exit([TrackingProducer(brokers, name, 0, REQUEST_TIMEOUT_S)]) as (fresh,):
                    enough = lambda fresh=fresh: len(fresh.acknowledged_s) > FRESH_RECORDS  # noqa: E731
                    eventually(f"{name} is written to", enough, 300)
                waits_s += waits(fresh, 1)
                served_meanwhile += count_under_replicated(cluster.nodes[0], "bulk") > 0
            # If the initial sync blocked other partitions, the first new topic would be written only after its end.
            expect("topics are created and written during the initial sync", served_meanwhile > 0, True)
        report_waits("a partition in sync", waits(steady, from_count))
        report_waits("topics created meanwhile", waits_s)
        print(f"# the initial sync took {time.monotonic() - began:.1f} s", flush=True)


@pytest.mark.default(failure="log-storage")
def test_corrupt_records_are_repaired_from_other_replicas(binary: Path) -> None:
    """Records are corrupted on the leader's disk, and then on the disk of a stopped follower."""
    with Cluster(binary, settings=SETTINGS | {"CHRONIK_LOG_SEGMENT_BYTES": "1048576"}) as cluster:
        start_with_topic(cluster, "corrupt")
        leader = leader_of(cluster, "corrupt", 0)
        follower = next(node for node in cluster.nodes if node is not leader)
        values = [f"{number}".encode().ljust(CORRUPTION_RECORD_BYTES, b".") for number in range(CORRUPTION_RECORDS)]
        with leader.connect() as connection:
            for value in values:
                expect("a record is written", wire.produce(connection, "corrupt", wire.batch(value).encode())[0], 0)
        await_same_segments(cluster.nodes, "corrupt", 0)
        intact = leader.segments("corrupt", 0)
        corrupt(leader, (1, 3))
        # Corruption is found by a read or by the daily scrub. The first reader gets an error.
        eventually("all are read", lambda: read_until_corruption(cluster) == values)
        eventually("the leader has repaired its disk", lambda: repair_count(leader) == 2)
        # Stop gracefully: after a kill, recovery would scan the newest data anyway and refetch from the damage on.
        follower.stop()
        corrupt(follower, (2, 4, 5))
        follower.spawn()
        follower.wait_until_ready()
        eventually(
            "corruption that occurred while the node was stopped is repaired", lambda: repair_count(follower) > 1
        )
        for node in cluster.nodes:

            def is_intact(node: Node = node) -> bool:
                return node.segments("corrupt", 0) == intact

            eventually(f"the records of node {node.node_id} are intact", is_intact)


def read_until_corruption(cluster: Cluster) -> list[bytes]:
    """Return the values that a consumer reads up to the end or the first corrupt batch."""
    consumer = kafka.KafkaConsumer(bootstrap_servers=cluster.bootstrap, **CONSUMER)
    partition = kafka.TopicPartition("corrupt", 0)
    consumer.assign([partition])
    end = consumer.end_offsets([partition], timeout_ms=300_000)[partition]
    values: list[bytes] = []
    with contextlib.suppress(kafka.errors.CorruptRecordError):
        while consumer.position(partition) < end:
            for records in consumer.poll(60_000).values():
                values.extend(record.value for record in records)
    consumer.close()
    return values


def corrupt(node: Node, record_indexes: tuple[int, ...]) -> None:
    """Invert a byte of some records in a node's first segment."""
    with node.segment_files("corrupt", 0)[0].open("r+b") as file:
        for index in record_indexes:
            position = index * CORRUPTION_RECORD_BYTES + CORRUPTION_RECORD_BYTES // 2
            file.seek(position)
            before = file.read(1)[0]
            file.seek(position)
            file.write(bytes([before ^ 0xFF]))


def repair_count(node: Node) -> int:
    """Return the number of batches that a node has repaired. A recheck during a slow repair may repeat it."""
    return len(set(re.findall(r"corrupt-0 is repaired at offset (\d+)", node.log())))


def fill(cluster: Cluster) -> None:
    """Write a large amount of data to every partition of `bulk`."""
    # The batch can be reused: its CRC covers neither the offset nor the leader epoch.
    records = wire.batch(bytes(BULK_BATCH_BYTES)).encode()

    def is_written(index: int) -> bool:
        with leader_of(cluster, "bulk", index).connect() as connection:
            body = produce_body("bulk", index, 30_000, records)
            return all(
                parse_produce_response(connection.request(wire.PRODUCE, 10, body)).code == 0
                for _ in range(BULK_BATCHES)
            )

    for index in range(BULK_PARTITIONS):
        eventually(f"bulk-{index} is written", partial(is_written, index))


def sync(node: Node, topic: str) -> None:
    """Sync a topic's segments. On a slow disk this may take longer than the time limit for a shutdown."""
    for path in node.data_dir.glob(f"{topic}-*/*.log"):
        with path.open("rb") as segment:
            os.fsync(segment.fileno())


def count_under_replicated(node: Node, topic: str) -> int:
    """Return the number of partitions with a replica that is not in sync."""
    return sum(len(found.isr) < len(found.replicas) for found in node.metadata([topic]).topics[topic])


def waits(follower: TrackingProducer, from_count: int) -> list[float]:
    """Return the latency of each acknowledgement, skipping the first `from_count`."""
    moments = follower.acknowledged_s[from_count - 1 :]
    return [later - earlier - PACE_S for earlier, later in pairwise(moments)]


def report_waits(label: str, waits_s: list[float]) -> None:
    """Print latency percentiles."""
    ordered = sorted(waits_s)
    p50, p99 = (ordered[int(len(ordered) * part)] * 1000 for part in (0.5, 0.99))
    print(f"# {label}: {len(ordered)} waits, p50 {p50:.0f}, p99 {p99:.0f}, max {ordered[-1] * 1000:.0f} ms", flush=True)
