"""Replication from a distant leader. A delay proxy counts the connections and the bytes of each round trip."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest
from delay_proxy import DelayProxy

import wire
from cluster import Cluster, Node, create_topics, eventually

pytestmark = [pytest.mark.suite("cluster-fetch-window"), pytest.mark.full, pytest.mark.chronik_only]

MIB = 1 << 20
ROUND_TRIP_S = 0.3
BATCH_BYTES = 500_000


@contextlib.contextmanager
def distant_leader(binary: Path, settings: dict[str, str]) -> Iterator[tuple[Node, DelayProxy]]:
    """Start two nodes. The second reaches the first through the proxy."""
    with Cluster(binary, ids=[1, 2]) as cluster, DelayProxy(cluster.kafka_ports[0], ROUND_TRIP_S) as proxy:
        voters = ",".join(f"{number}@127.0.0.1:{port}" for number, port in enumerate(cluster.raft_ports, 1))
        advertised = [proxy.server_address[1], cluster.kafka_ports[1]]
        for node, raft_port, port in zip(cluster.nodes, cluster.raft_ports, advertised, strict=True):
            node.settings = settings | {
                "CHRONIK_DATA_DIR": str(node.data_dir),
                "CHRONIK_MEMORY_BYTES": str(2_048 * MIB),
                "KAFKA_NODE_ID": str(node.node_id),
                "KAFKA_PROCESS_ROLES": "broker,controller",
                "KAFKA_CONTROLLER_QUORUM_VOTERS": voters,
                "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
                "KAFKA_LISTENERS": f"PLAINTEXT://127.0.0.1:{node.port},CONTROLLER://127.0.0.1:{raft_port}",
                "KAFKA_ADVERTISED_LISTENERS": f"PLAINTEXT://127.0.0.1:{port}",
            }
        cluster.start()
        yield cluster.nodes[0], proxy


def replicate_backlog(leader: Node, proxy: DelayProxy, partition_count: int, batch_count: int) -> list[int]:
    """Replicate a backlog of the leader's partitions. Return the largest response of each connection with records."""
    records = wire.batch(bytes(BATCH_BYTES)).encode()
    with leader.connect(90) as connection:
        assert create_topics(connection, {"far": (2 * partition_count, 2)})["far"][0] == 0
        eventually("both replicas are in sync", lambda: all(len(state.isr) == 2 for state in leader.describe("far")))
        led = [index for index, state in enumerate(leader.describe("far")) if state.leader == leader.node_id]
        proxy.is_open.clear()
        for index in led * batch_count:
            assert wire.produce(connection, "far", records, partition=index, acks=1)[0] == 0
        proxy.is_open.set()
        for index in led:
            assert wire.produce(connection, "far", records, partition=index, timeout_ms=80_000)[0] == 0
    return [size for size in map(max, list(proxy.responses.values())) if size >= BATCH_BYTES]


def test_bytes_per_round_trip_grow_beyond_the_initial_limits(binary: Path) -> None:
    with distant_leader(binary, {}) as (leader, proxy):
        sizes = replicate_backlog(leader, proxy, partition_count=1, batch_count=160)
        print(f"# largest responses: {sizes}")
        assert 10 * MIB < max(sizes) <= 64 * MIB


def test_each_fetcher_has_a_connection_and_keeps_an_explicit_limit(binary: Path) -> None:
    settings = {"CHRONIK_NUM_REPLICA_FETCHERS": "5", "CHRONIK_REPLICA_FETCH_MAX_BYTES": str(MIB)}
    with distant_leader(binary, settings) as (leader, proxy):
        sizes = replicate_backlog(leader, proxy, partition_count=5, batch_count=10)
        assert 5 <= len(sizes) <= 10, "a main and a catch-up connection for each fetcher"
        assert max(sizes) <= MIB
