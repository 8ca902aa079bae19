"""Rebalancing: a cluster grows and shrinks under load, and a reassignment is visible in `/cluster` and the metrics."""

from __future__ import annotations

import urllib.request
from pathlib import Path

import pytest
from membership import cli, start_with_http
from steady_load import OLD, LoadOptions, grow_and_shrink_under_load, overview

import wire
from checks import expect
from cluster import Cluster, Node, create_topics, eventually, reassign

pytestmark = [
    pytest.mark.suite("cluster-growing"),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]


def test_no_record_is_lost_while_a_cluster_grows_and_shrinks(binary: Path) -> None:
    grow_and_shrink_under_load(binary, LoadOptions())


def metrics(node: Node) -> dict[str, float]:
    """Return a node's reassignment metrics."""
    with urllib.request.urlopen(
        f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/metrics", timeout=10
    ) as response:
        lines = response.read().decode().splitlines()
    samples = (line.rsplit(" ", 1) for line in lines if line.startswith(("chronik_move", "kafka_server_replicam")))
    return {name: float(value) for name, value in samples}


def test_reassignment_progress_is_reported(binary: Path) -> None:
    """An operator reassigns a partition of 2 MB from node 3 to node 4, at first throttled to 10 kB/s."""
    settings = {"CHRONIK_CLUSTER_MOVE_BYTES_PER_SECOND": "10000"}
    with Cluster(binary, ids=[1, 2, 3, 4], settings=settings) as cluster:
        start_with_http(cluster)
        leader = cluster.nodes[0]
        with leader.connect() as connection:
            expect("CreateTopics", create_topics(connection, {OLD: (1, 1)})[OLD][0], 0)
        eventually("the partition is on the first three nodes", lambda: is_placed_on(cluster, [1, 2, 3]))
        with leader.connect() as connection:
            for _ in range(40):
                expect("written", wire.produce(connection, OLD, wire.batch(b"x" * 50_000).encode(), acks=-1)[0], 0)
        begun, operator = 'chronik_moves{begun_by="cluster"}', 'chronik_moves{begun_by="operator"}'
        left, led = "chronik_move_bytes_left", "kafka_server_replicamanager_reassigningpartitions"
        expect(
            "metrics before the reassignment",
            [metrics(leader)[name] for name in (begun, operator, left, led)],
            [0.0] * 4,
        )
        with leader.connect() as connection:
            expect("AlterPartitionReassignments", reassign(connection, OLD, 0, [1, 2, 4]), 0)
        eventually(
            "all nodes report the reassignment",
            lambda: all(overview(node)["moving_partitions"] == 1 for node in cluster.nodes),
        )
        eventually("the leader reports the remaining bytes", lambda: overview(leader)["moves"][0]["bytes_left"])
        move = overview(leader)["moves"][0]
        bytes_left = move.pop("bytes_left")
        expect("the remaining bytes are plausible", 0 < bytes_left <= 40 * 51_000, True)
        result = {"topic": OLD, "partition": 0, "from": [1, 2, 3], "to": [1, 2, 4], "copying_to": [4]}
        expect("the move", move, result | {"is_automatic": False})
        found = metrics(leader)
        expect("counts", [found[begun], found[operator], found[led], found[left] > 0], [0.0, 1.0, 1.0, True])
        expect("the metric on a follower", metrics(cluster.nodes[1])[led], 0.0)
        cli(cluster, "config", "set", "cluster.move.bytes.per.second=50000000", "--yes")
        eventually("the reassignment completes", lambda: overview(leader)["moving_partitions"] == 0)
        expect("metrics after the reassignment", [metrics(leader)[name] for name in (operator, left, led)], [0.0] * 3)


def is_placed_on(cluster: Cluster, replicas: list[int]) -> bool:
    """Return whether these replicas are in sync and the first one leads. If not, request that assignment."""
    partition = cluster.nodes[0].metadata([OLD]).topics[OLD][0]
    if (partition.replicas, sorted(partition.isr), partition.leader) == (replicas, sorted(replicas), replicas[0]):
        return True
    with cluster.nodes[0].connect() as connection:
        reassign(connection, OLD, 0, replicas)
    return False
