"""Starts three nodes of Chronik or Apache Kafka for share groups."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import probes
from brokers import Brokers

from cluster import LONG_BROKER_SESSION, Cluster
from daemon import Daemon, settings_of
from kafka_cluster import KafkaCluster
from prerequisites import kafka_libs
from schema_codec import Schemas

REPLICATION_CONFIGS = {
    "offsets.topic.num.partitions": "3",
    "offsets.topic.replication.factor": "3",
    "share.coordinator.state.topic.num.partitions": "3",
    "share.coordinator.state.topic.replication.factor": "3",
    "share.coordinator.state.topic.min.isr": "2",
    "min.insync.replicas": "2",
}
# Scripted sessions and requests go to one node, so leaders and coordinators must change only if a test changes them.
FIXED_LEADERS = LONG_BROKER_SESSION | {"auto.leader.rebalance.enable": "false", "cluster.balance.enabled": "false"}


@contextmanager
def three_nodes(binary: Path | None, configs: dict[str, str], logs: Path) -> Iterator[Brokers]:
    """Run Chronik, or Apache Kafka if there is no binary. The nodes write their logs to a directory."""
    configs = REPLICATION_CONFIGS | configs
    cluster = Cluster(binary, settings=settings_of(configs)) if binary else KafkaCluster(kafka_libs(), configs)
    with cluster:
        for node in cluster.nodes:
            node.log_path = logs / node.log_path.name
            node.log_path.unlink(missing_ok=True)
        if isinstance(cluster, Cluster):
            probes.enable(cluster.nodes)
        cluster.start()
        brokers = Brokers(Schemas(), cluster.nodes)
        brokers.await_share_groups()
        yield brokers


def start_stopped_nodes(brokers: Brokers) -> None:
    """Start the nodes that are not running, and wait until all replicas are in sync."""
    stopped = [node for node in brokers.nodes if not node.alive()]
    for node in stopped:
        node.spawn()
    for node in stopped:
        node.wait_until_ready()
    brokers.await_in_sync()


def node_id(brokers: Brokers, node: Daemon) -> int:
    """Return the id of a node."""
    return brokers.nodes.index(node) + 1
