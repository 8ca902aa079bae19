"""The clusters and the topic of the tests in which a part of a cluster, or of its network, fails."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path

from host_cluster import HostCluster
from network import Network
from workload import PARTITIONS, Producer, all_in_sync, verified_producer

from checks import expect
from cluster import Cluster, create_topics

TOPIC = "orders"
SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2"}


@contextlib.contextmanager
def on_hosts(binary: Path, settings: dict[str, str], count: int = 3) -> Iterator[tuple[Cluster, Network]]:
    """Create a cluster whose nodes have their own network namespaces and an HTTP port, without starting it."""
    http = {"CHRONIK_HTTP_BIND": "0.0.0.0", "CHRONIK_HTTP_PORT": "9644"}
    ids = list(range(1, count + 1))
    with Network(ids, 0) as network, HostCluster(binary, network, SETTINGS | http | settings, ids) as cluster:
        yield cluster, network


@contextlib.contextmanager
def under_load(cluster: Cluster) -> Iterator[Producer]:
    """Start a cluster, and write to `TOPIC`. The records are read back at the end."""
    cluster.start()
    with cluster.nodes[0].connect() as connection:
        expect("CreateTopics", create_topics(connection, {TOPIC: (PARTITIONS, 3)})[TOPIC], (0, None))
    cluster.catch_up()
    all_in_sync(cluster, [TOPIC])
    with verified_producer(cluster.bootstrap, TOPIC) as producer:
        yield producer
