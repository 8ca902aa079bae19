"""Compaction on three nodes: replicas that were offline, and transactions that are larger than the dedupe buffer."""

from __future__ import annotations

import shutil
import struct
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import confluent_kafka
import pytest

import wire
from checks import expect
from cluster import Cluster, Node, eventually, reassign

pytestmark = [
    pytest.mark.suite("cluster-compaction", processes=4),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

TOPIC = "compacted"
SETTINGS = {
    "CHRONIK_LOG_CLEANER_BACKOFF_MS": "200",
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "CHRONIK_TRANSACTION_STATE_LOG_NUM_PARTITIONS": "1",
}
TIMEOUT_S = 60.0
CONTROL_BATCH = 0x20


@dataclass
class StoredBatch:
    """The header of a batch on a node's disk."""

    base_offset: int
    is_marker: bool
    record_count: int


def stored_batches(node: Node) -> list[StoredBatch]:
    """Return the batches on a node's disk. Raises `OSError` if the cleaner replaces a segment meanwhile."""
    batches = []
    for path in node.segment_files(TOPIC, 0):
        data, position = path.read_bytes(), 0
        while position + 61 <= len(data):
            base_offset, length, attributes, count = struct.unpack_from(">qi9xh34xi", data, position)
            batches.append(StoredBatch(base_offset, bool(attributes & CONTROL_BATCH), count))
            position += 12 + length
    return batches


def stores(node: Node, offset: int) -> bool:
    """Return whether a node still has the record of a single-record batch."""
    return any(batch.base_offset == offset and batch.record_count > 0 for batch in stored_batches(node))


class CompactedTopic:
    """A compacted topic with one partition on all three nodes, and a transactional producer."""

    def __init__(self, cluster: Cluster, is_long: bool) -> None:
        cluster.start()
        self.cluster = cluster
        self.retention_s = 2.0 if is_long else 0.5
        configs = {
            "cleanup.policy": "compact",
            "delete.retention.ms": str(int(1_000 * self.retention_s)),
            "segment.ms": "300",
            "min.cleanable.dirty.ratio": "0.01",
        }
        with cluster.nodes[0].connect() as connection:
            expect("CreateTopics", wire.create_topic(connection, TOPIC, 1, configs), 0)
        cluster.catch_up()
        self.reassign([1, 2, 3])
        self.elect(cluster.nodes[0])
        self.producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "writer"})
        self.producer.init_transactions(TIMEOUT_S)
        self.filler_count = 0

    def reassign(self, replicas: list[int]) -> None:
        """Reassign the partition, and wait until exactly these replicas are in sync."""
        first = self.cluster.nodes[0]
        with first.connect() as connection:
            expect("AlterPartitionReassignments", reassign(connection, TOPIC, 0, replicas), 0)

        def is_done() -> bool:
            described = first.describe(TOPIC)[0]
            return described.replicas == replicas and sorted(described.isr) == sorted(replicas)

        eventually(f"{replicas} are in sync", is_done)

    def elect(self, node: Node) -> None:
        """Make a replica the preferred leader, and elect it."""
        replicas = self.cluster.nodes[0].describe(TOPIC)[0].replicas
        self.reassign([node.node_id, *(other for other in replicas if other != node.node_id)])
        partitions = wire.array(wire.string(TOPIC) + wire.array(wire.i32(0)))

        def leads() -> bool:
            with node.connect() as connection:
                # ElectLeaders v0 elects preferred leaders.
                connection.request(43, 0, partitions + wire.i32(10_000))
            return all(other.describe(TOPIC)[0].leader == node.node_id for other in self.cluster.running())

        eventually(f"node {node.node_id} leads", leads)

    def write(self, key: str, value: str | None) -> int:
        """Write one record in the open transaction and return its offset."""
        results: list[tuple[object, int]] = []
        self.producer.produce(TOPIC, value, key, on_delivery=lambda error, sent: results.append((error, sent.offset())))
        self.producer.flush(TIMEOUT_S)
        expect("delivery errors", [error for error, _ in results], [None])
        return results[0][1]

    def commit(self, key: str, value: str | None) -> int:
        """Write one record in its own transaction and return its offset."""
        self.producer.begin_transaction()
        offset = self.write(key, value)
        self.producer.commit_transaction(TIMEOUT_S)
        return offset

    def commit_filler(self) -> None:
        """Commit one of a few other keys."""
        self.filler_count += 1
        self.commit(f"filler {self.filler_count % 3}", str(self.filler_count))
        time.sleep(0.1)

    def outlast_retention(self) -> None:
        """Commit other keys for six times `delete.retention.ms`, and for at least 12 passes of each running cleaner."""

        def pass_counts() -> list[int]:
            return [node.log().count(f"cleaned the log partition={TOPIC}-0") for node in self.cluster.running()]

        before, end = pass_counts(), time.monotonic() + 6 * self.retention_s
        self.fill_until(
            "compaction continues",
            lambda: (
                time.monotonic() > end
                and all(now >= 12 + then for now, then in zip(pass_counts(), before, strict=True))
            ),
        )

    def fill_until(self, what: str, check: Callable[[], object]) -> None:
        """Commit other keys until a condition holds."""

        def fill_and_check() -> object:
            self.commit_filler()
            return check()

        eventually(what, fill_and_check)

    def await_removal(self, offsets: list[int], nodes: list[Node]) -> None:
        """Commit other keys until none of these nodes has a record at these offsets."""
        self.fill_until(
            f"offsets {offsets} are removed", lambda: not any(stores(node, at) for node in nodes for at in offsets)
        )

    def stop_last_node(self) -> Node:
        """Stop node 3, a follower, once it has every record."""
        node = self.cluster.nodes[2]
        expect("exit code", node.stop(), 0)
        return node

    def state_from(self, node: Node) -> dict[str, str]:
        """Return the final state of a `read_committed` consumer when this node leads, without filler keys."""
        if not node.alive():
            node.start()
        self.elect(node)
        last = self.commit("end", "")
        settings = {"bootstrap.servers": node.bootstrap, "group.id": "unused", "enable.auto.commit": False}
        consumer = confluent_kafka.Consumer({**settings, "isolation.level": "read_committed"})
        consumer.assign([confluent_kafka.TopicPartition(TOPIC, 0, 0)])
        state: dict[str, str | None] = {}

        def has_read_all() -> bool:
            for message in consumer.consume(10_000, 0.1):
                expect("fetch error", message.error(), None)
                value = message.value()
                state[message.key().decode()] = None if value is None else value.decode()
                if message.offset() == last:
                    return True
            return False

        try:
            eventually("the last stable offset reaches the end", has_read_all, TIMEOUT_S)
        finally:
            consumer.close()
        return {key: value for key, value in state.items() if value is not None and key.startswith("k")}


def test_replica_that_was_offline_returns_no_aborted_record(binary: Path, is_long: bool) -> None:
    """Without the abort marker, the producer's next commit marker would commit the aborted record."""
    with Cluster(binary, settings=SETTINGS) as cluster:
        topic = CompactedTopic(cluster, is_long)
        topic.commit("k", "A")
        topic.producer.begin_transaction()
        aborted = topic.write("k", "B")
        offline = topic.stop_last_node()
        topic.producer.abort_transaction(TIMEOUT_S)
        topic.outlast_retention()
        topic.await_removal([aborted], cluster.nodes[:2])
        expect("the state", topic.state_from(offline), {"k": "A"})
        topic.await_removal([aborted + 1], cluster.nodes)


@pytest.mark.default(failure="compaction")
def test_replica_that_was_offline_returns_no_deleted_key(binary: Path, is_long: bool) -> None:
    """The tombstone outlives a restart of the other replicas, and a change of their leader."""
    with Cluster(binary, settings=SETTINGS) as cluster:
        topic = CompactedTopic(cluster, is_long)
        topic.commit("kept", "A")
        value = topic.commit("k", "A")
        offline = topic.stop_last_node()
        tombstone = topic.commit("k", None)
        topic.await_removal([value], cluster.nodes[:2])
        for node in cluster.nodes[:2]:
            expect("exit code", node.stop(), 0)
            node.start()
        topic.outlast_retention()
        expect("the state", topic.state_from(offline), {"kept": "A"})
        topic.await_removal([tombstone], cluster.nodes)


def test_removal_resumes_when_the_offline_replica_is_replaced(binary: Path, is_long: bool) -> None:
    """First the replica is rebuilt on an empty disk, then it is reassigned away while it is offline."""
    with Cluster(binary, settings=SETTINGS) as cluster:
        topic = CompactedTopic(cluster, is_long)
        offline = topic.stop_last_node()
        tombstone = topic.commit("k", None)
        topic.outlast_retention()
        eventually("the tombstone is kept", lambda: all(stores(node, tombstone) for node in cluster.nodes[:2]), 5.0)
        shutil.rmtree(offline.data_dir)
        offline.start()
        topic.reassign([1, 2, 3])
        topic.await_removal([tombstone], cluster.nodes)
        topic.commit("k2", "A")
        topic.stop_last_node()
        tombstone = topic.commit("k2", None)
        topic.reassign([1, 2])
        topic.await_removal([tombstone], cluster.nodes[:2])
        # The node gets the partition back before it has learnt that it had lost it, and still has its old log.
        with cluster.nodes[0].connect() as connection:
            expect("AlterPartitionReassignments", reassign(connection, TOPIC, 0, [1, 2, 3]), 0)
        expect("the state", topic.state_from(offline), {})


@pytest.mark.default(normal="compaction")
def test_transaction_larger_than_the_dedupe_buffer_is_compacted(binary: Path, is_long: bool) -> None:
    """One transaction updates 100 keys over and over; the next one has more keys than the buffer holds."""
    buffer_bytes, record_count = (4 << 20, 300_000) if is_long else (1_050_000, 63_000)
    with Cluster(binary, settings={**SETTINGS, "CHRONIK_LOG_CLEANER_DEDUPE_BUFFER_SIZE": str(buffer_bytes)}) as cluster:
        topic = CompactedTopic(cluster, is_long)
        for key_count in (100, record_count * 2 // 3):
            topic.producer.begin_transaction()
            for number in range(record_count):
                topic.producer.produce(TOPIC, str(number), f"k{number % key_count}")
                if number % 50_000 == 0:
                    topic.producer.flush(TIMEOUT_S)
            topic.producer.commit_transaction(TIMEOUT_S)

            def is_compacted(key_count: int = key_count) -> bool:
                counts = [
                    sum(it.record_count for it in stored_batches(node) if not it.is_marker) for node in cluster.nodes
                ]
                return max(counts) < key_count + 50

            topic.fill_until(f"{key_count} keys are compacted", is_compacted)
        expected = {f"k{number % key_count}": str(number) for number in range(record_count)}
        expect("the state", topic.state_from(cluster.nodes[1]), expected)


@pytest.mark.long
def test_tombstones_are_kept_until_an_older_replica_is_upgraded(
    binary: Path, release_2_binary: Path, is_long: bool
) -> None:
    """The older release does not report how far it has compacted."""
    with Cluster(release_2_binary, settings=SETTINGS) as cluster:
        # In a new cluster, the newer nodes could raise the metadata format before the older one has registered.
        cluster.start()
        cluster.stop()
        *upgraded, earlier = cluster.nodes
        for node in upgraded:
            node.binary = binary.resolve()
        topic = CompactedTopic(cluster, is_long)
        value, tombstone = topic.commit("k", "A"), topic.commit("k", None)
        topic.await_removal([value], cluster.nodes)
        topic.outlast_retention()
        eventually("the tombstone is kept", lambda: all(stores(node, tombstone) for node in cluster.nodes[:2]), 5.0)
        topic.stop_last_node()
        earlier.binary = cluster.nodes[0].binary
        earlier.start()
        topic.await_removal([tombstone], cluster.nodes)
