"""The nodes and topics of a soak run. Retention and expiry are short, so that their state can level off."""

from __future__ import annotations

from pathlib import Path

import probes
import registry_port
from confluent_kafka.admin import AdminClient, NewTopic
from ports import free_port

from cluster import LONG_BROKER_SESSION, Cluster
from daemon import settings_of

# The longest time without progress. A reader fails by this limit before retention deletes its records.
STALL_S = 450
CONFIGS = LONG_BROKER_SESSION | {
    "auto.create.topics.enable": "false",
    "min.insync.replicas": "2",
    "group.initial.rebalance.delay.ms": "0",
    # The caches are shares of this, and fill during the warm-up.
    "memory.bytes": "256Mi",
    "log.retention.ms": "600000",
    "log.retention.check.interval.ms": "15000",
    "log.roll.ms": "60000",
    "log.segment.delete.delay.ms": "15000",
    "log.cleaner.delete.retention.ms": "300000",
    "offsets.retention.minutes": "5",
    "offsets.retention.check.interval.ms": "30000",
    "offsets.topic.num.partitions": "3",
    "offsets.topic.segment.bytes": "1048576",
    "producer.id.expiration.ms": "480000",
    "transactional.id.expiration.ms": "480000",
    "transaction.remove.expired.transaction.cleanup.interval.ms": "30000",
    "transaction.state.log.num.partitions": "3",
    "transaction.state.log.segment.bytes": "1048576",
    "remote.upload.interval.ms": "60000",
    "remote.checkpoint.retention.ms": "120000",
    "remote.log.manager.task.interval.ms": "15000",
    "remote.cache.bytes": "4194304",
}
APPLICATION = "counter"
TIERED, IDEMPOTENT, INPUT, OUTPUT = "transactions", "idempotent", f"{APPLICATION}-input", f"{APPLICATION}-output"
PARTITIONS = {TIERED: 12, IDEMPOTENT: 3, INPUT: 3, OUTPUT: 3}
TABLE = {"iceberg.mode": "text", "iceberg.commit.interval.ms": "15000", "iceberg.snapshot.retention.ms": "120000"}
TOPIC_CONFIGS = {
    TIERED: TABLE | {"remote.storage.enable": "true", "local.retention.ms": "15000"},
    # Compaction would remove counts before the consumer has verified them.
    OUTPUT: TABLE | {"iceberg.upsert": "true"},
}
# A reader that pauses this long finds its next records only in the bucket.
LAG_S = 150


def new_cluster(binary: Path, directory: Path, bucket: Path) -> Cluster:
    """Return three unstarted nodes with a bucket, the schema registry and an audit log."""
    bucket.mkdir()
    cluster = Cluster(binary, settings=settings_of(CONFIGS | {"remote.storage.url": bucket.as_uri()}), parent=directory)
    probes.enable(cluster.nodes)
    for node in cluster.nodes:
        node.settings[registry_port.PORT] = str(free_port())
        node.settings["CHRONIK_AUDIT_LOG"] = str(directory / f"audit-{node.node_id}.json")
    return cluster


def create_topics(cluster: Cluster) -> None:
    """Create the topics that last for the whole run."""
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    topics = [NewTopic(name, count, 3, config=TOPIC_CONFIGS.get(name, {})) for name, count in PARTITIONS.items()]
    for future in admin.create_topics(topics, request_timeout=STALL_S).values():
        future.result()
    cluster.catch_up()
