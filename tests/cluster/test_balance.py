"""Automatic re-replication: partitions get missing replicas, and other nodes replace one that stays offline.

A librdkafka producer with `acks=all` runs throughout and loses no record.
"""

from __future__ import annotations

from collections import Counter
from pathlib import Path

import pytest
from workload import Producer, read_all

from checks import expect
from cluster import Cluster, Node, create_topics, eventually

pytestmark = [
    pytest.mark.suite("cluster-balance"),
    pytest.mark.full,
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]

TOPIC = "moved"
PARTITIONS = 6
DEFAULT_REPLICAS = 3
WRITTEN_COUNT = 500


def is_fully_replicated(node: Node, wanted: set[int]) -> bool:
    """Return whether each partition has all of its replicas on these nodes, and all are in sync."""
    partitions = node.metadata([TOPIC]).topics[TOPIC]
    return all(
        len(partition.replicas) == DEFAULT_REPLICAS
        and set(partition.replicas) <= wanted
        and set(partition.isr) == set(partition.replicas)
        for partition in partitions
    )


def stored_partitions(node: Node) -> set[int]:
    """Return the partitions for which a node has segment files."""
    return {partition for partition in range(PARTITIONS) if node.segment_files(TOPIC, partition)}


def assigned_partitions(node: Node) -> set[int]:
    """Return the partitions that are assigned to a node."""
    partitions = node.metadata([TOPIC]).topics[TOPIC]
    return {index for index, partition in enumerate(partitions) if node.node_id in partition.replicas}


def finish(cluster: Cluster, producer: Producer) -> None:
    """Stop the producer and verify every acknowledged record."""
    acknowledged_count = len(producer.acknowledged)
    eventually("the producer makes progress", lambda: len(producer.acknowledged) > acknowledged_count + WRITTEN_COUNT)
    producer.stopping.set()
    producer.thread.join(90)
    expect("no error reaches the producer", producer.errors, [])

    def is_read_back() -> bool:
        # Compare by value: the producer does not learn the offset of a record that it resent after a lost response.
        found = Counter(read_all(cluster.bootstrap, TOPIC, PARTITIONS).values())
        wrong = [number for number in producer.acknowledged.values() if found[f"{number}".encode()] != 1]
        expect("missing or duplicate records", wrong[:5], [])
        return True

    # A preferred leader election may be in progress. The new leader's high watermark lags for a moment.
    eventually("every acknowledged record is stored once", is_read_back)


@pytest.mark.default(normal="balancing")
def test_topic_created_before_the_last_node_joins_gets_its_third_replica(binary: Path) -> None:
    settings = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_NUM_PARTITIONS": str(PARTITIONS)}
    with Cluster(binary, settings=settings) as cluster:
        one, two, three = cluster.nodes
        for node in (one, two):
            node.spawn()
        cluster.wait_until_ready()
        with one.connect() as connection:
            expect("CreateTopics", create_topics(connection, {TOPIC: (PARTITIONS, -1)})[TOPIC][0], 0)
        expect(
            "replicas before node 3 starts",
            [sorted(partition.replicas) for partition in one.metadata([TOPIC]).topics[TOPIC]],
            [[1, 2]] * PARTITIONS,
        )
        producer = Producer(cluster.bootstrap, TOPIC, True)
        producer.thread.start()
        eventually("records are written", lambda: len(producer.acknowledged) >= WRITTEN_COUNT)
        three.spawn()
        three.wait_until_ready()
        eventually("every partition has three replicas", lambda: is_fully_replicated(three, {1, 2, 3}))
        finish(cluster, producer)


@pytest.mark.default(failure="balancing")
def test_other_nodes_take_over_the_replicas_of_a_node_that_stays_offline(binary: Path) -> None:
    settings = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_CLUSTER_REPLACE_AFTER_MS": "3000"}
    with Cluster(binary, ids=[1, 2, 3, 4], settings=settings) as cluster:
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("CreateTopics", create_topics(connection, {TOPIC: (PARTITIONS, DEFAULT_REPLICAS)})[TOPIC][0], 0)
        producer = Producer(cluster.bootstrap, TOPIC, True)
        producer.thread.start()
        eventually("records are written", lambda: len(producer.acknowledged) >= WRITTEN_COUNT)
        lost = cluster.followers()[0]
        others = [node for node in cluster.nodes if node is not lost]
        lost.kill()
        eventually(
            "the other nodes hold its replicas",
            lambda: all(is_fully_replicated(node, {node.node_id for node in others}) for node in others),
        )
        lost.spawn()
        lost.wait_until_ready()
        eventually(
            "the node deletes replicas that are no longer assigned to it",
            lambda: stored_partitions(lost) == assigned_partitions(lost),
        )
        expect("stray directories", list(lost.data_dir.glob("*-stray")), [])
        finish(cluster, producer)
