"""Generates a fixture with transactions, ACLs, racks, a feature level and a reassignment, which `format-N` lacks.

    export PYTHONPATH=tests/lib
    .cache/venv/tests/bin/python tests/stored/generate_secured.py CHRONIK-SERVER tests/stored/release-COMMIT

The data comes from a secured three-node cluster whose nodes were killed while a transaction was open and a reassignment
was in progress. `contents.json` holds the state that clients read just before. `test_stored_data.py` checks each
directory.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import Any

from generate import LONG_CONFIG_ITEMS, LONG_CONFIGS_COUNT, pack
from kafka import KafkaConsumer, KafkaProducer, OffsetAndMetadata, TopicPartition
from kafka.admin import (
    ACL,
    ACLFilter,
    ACLOperation,
    ACLPermissionType,
    ACLResourcePatternType,
    ConfigResource,
    KafkaAdminClient,
    NewTopic,
    ResourcePattern,
    ResourcePatternFilter,
    ResourceType,
)
from stored_contents import Contents, write_file

from checks import expect
from cluster import Cluster, eventually, retried

PASSWORD = "the password of the stored cluster"
SETTINGS = {
    "CHRONIK_CLUSTER_SECRET": "the-secret-of-the-stored-cluster-0123456789",
    "CHRONIK_ADMIN_PASSWORD": PASSWORD,
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_TRANSACTION_STATE_LOG_NUM_PARTITIONS": "3",
    # The data ages in the repository, and must not expire.
    "CHRONIK_LOG_RETENTION_MS": "-1",
    "CHRONIK_OFFSETS_RETENTION_MINUTES": "2147483647",
}
LEDGER, MOVED = TopicPartition("ledger", 0), TopicPartition("moved", 0)
FINISHED_ID, OPEN_ID, GROUP = "finished", "open", "ledger-readers"
FEATURE = "transaction.version"
COMMITTED = ["committed 0", "committed 2"]


def client_settings(cluster: Cluster) -> dict[str, Any]:
    """Connect to the running nodes as the user `admin`."""
    return {
        "bootstrap_servers": [node.bootstrap for node in cluster.running()],
        "security_protocol": "SASL_PLAINTEXT",
        "sasl_mechanism": "SCRAM-SHA-512",
        "sasl_plain_username": "admin",
        "sasl_plain_password": PASSWORD,
    }


def start(cluster: Cluster) -> Any:
    """Start each node in its own rack, and return an admin client once all are active."""
    for node in cluster.nodes:
        node.settings["CHRONIK_RACK"] = f"rack-{node.node_id}"
        node.spawn()
    for node in cluster.nodes:
        node.wait_until_ready()
    admin = retried(lambda: KafkaAdminClient(**client_settings(cluster)), is_retriable)
    eventually(
        "no node is fenced", lambda: [it.get("is_fenced") for it in admin.describe_cluster()["brokers"]] == [False] * 3
    )
    return admin


def is_retriable(error: Exception) -> bool:
    """Whether kafka-python marks an error as retriable."""
    return bool(getattr(error, "retriable", False))


def values(cluster: Cluster, partition: TopicPartition, isolation_level: str) -> list[str]:
    """The values of a partition, up to its end for this isolation level."""
    consumer = KafkaConsumer(**client_settings(cluster), isolation_level=isolation_level, enable_auto_commit=False)
    found: list[str] = []
    try:
        consumer.assign([partition])
        consumer.seek_to_beginning(partition)
        end = consumer.end_offsets([partition])[partition]

        def is_at_end() -> bool:
            found.extend(record.value.decode() for record in consumer.poll(timeout_ms=100).get(partition, []))
            return bool(consumer.position(partition) >= end)

        eventually(f"{partition} is read", is_at_end)
    finally:
        consumer.close()
    return found


def read(cluster: Cluster, admin: Any) -> Contents:
    """Everything that a restart must not change."""
    every_resource = ResourcePatternFilter(ResourceType.ANY, None, ACLResourcePatternType.ANY)
    acls, _ = admin.describe_acls(ACLFilter(None, None, ACLOperation.ANY, ACLPermissionType.ANY, every_resource))
    transactions = admin.describe_transactions([FINISHED_ID, OPEN_ID])
    return {
        "cluster": admin.describe_cluster()["cluster_id"],
        "acls": sorted(
            [
                acl.principal,
                acl.host,
                acl.operation.name,
                acl.permission_type.name,
                acl.resource_pattern.resource_type.name,
                acl.resource_pattern.resource_name,
                acl.resource_pattern.pattern_type.name,
            ]
            for acl in acls
        ),
        FEATURE: admin.describe_features()[FEATURE]["finalized"],
        "producer ids": {name: transactions[name].producer_id for name in sorted(transactions)},
        "read_committed": values(cluster, LEDGER, "read_committed"),
        "read_uncommitted": values(cluster, LEDGER, "read_uncommitted"),
        "group offset": admin.list_group_offsets(GROUP)[GROUP][LEDGER].offset,
        "moved": values(cluster, MOVED, "read_uncommitted"),
    }


def transact(producer: Any, value: str, group_offset: int) -> None:
    """Begin a transaction with one record and one group offset, and leave it open."""
    producer.begin_transaction()
    producer.send(LEDGER.topic, value.encode(), partition=0).get(60)
    producer.send_offsets_to_transaction({LEDGER: OffsetAndMetadata(group_offset, "", -1)}, GROUP)


def transactional_producer(cluster: Cluster, transactional_id: str) -> Any:
    """A producer that has taken over a transactional id."""
    producer = KafkaProducer(
        **client_settings(cluster), transactional_id=transactional_id, transaction_timeout_ms=900_000
    )
    producer.init_transactions()
    return producer


def generate(binary: Path, target: Path) -> None:
    """Write the archive and its contents."""
    with Cluster(binary, settings=SETTINGS) as cluster:
        admin = start(cluster)
        moved = NewTopic(MOVED.topic, -1, -1, replica_assignments={0: [1, 2]})
        admin.create_topics([NewTopic(LEDGER.topic, 1, 3), moved])
        prefix = ResourcePattern(ResourceType.TOPIC, "led", ACLResourcePatternType.PREFIXED)
        group = ResourcePattern(ResourceType.GROUP, GROUP)
        admin.create_acls(
            [
                ACL("User:alice", "*", ACLOperation.READ, ACLPermissionType.ALLOW, prefix),
                ACL("User:bob", "192.0.2.1", ACLOperation.ALL, ACLPermissionType.DENY, group),
            ]
        )
        admin.update_features({FEATURE: ("SAFE_DOWNGRADE", 1)})
        # These changes fill the metadata log, so that everything above is in a snapshot.
        long = ",".join(f"{partition}:1" for partition in range(LONG_CONFIG_ITEMS))
        for value in [*(f"{number}:2,{long}" for number in range(LONG_CONFIGS_COUNT)), ""]:
            configs = {"leader.replication.throttled.replicas": value}
            admin.alter_configs([ConfigResource("TOPIC", LEDGER.topic, configs)], raise_on_unknown=False)
        finished = transactional_producer(cluster, FINISHED_ID)
        for number, outcome in enumerate(["committed", "aborted", "committed", "aborted"]):
            transact(finished, f"{outcome} {number}", number)
            if outcome == "committed":
                finished.commit_transaction()
            else:
                finished.abort_transaction()
        finished.begin_transaction()
        finished.send(MOVED.topic, b"moved", partition=0).get(60)
        finished.commit_transaction()
        finished.close()
        unfinished = transactional_producer(cluster, OPEN_ID)
        transact(unfinished, "open", 9)
        contents = retried(lambda: read(cluster, admin), is_retriable)
        expect("the committed records", contents["read_committed"], COMMITTED)
        admin.close()
        # A reassignment to a node that is offline stays in progress.
        expect("the exit code of node 3", cluster.nodes[2].stop(), 0)
        admin = KafkaAdminClient(**client_settings(cluster))
        retried(lambda: admin.alter_partition_reassignments({MOVED: [2, 3]}), is_retriable)
        expect("reassignments in progress", list(retried(admin.list_partition_reassignments, is_retriable)), [MOVED])
        admin.close()
        for node in cluster.nodes:
            node.kill()
        unfinished.close(timeout=0)
        cluster.check_logs()
        for node in cluster.nodes:
            node.log_path.unlink()
        target.mkdir(parents=True)
        write_file(target / "contents.json", contents)
        pack(target / "cluster.tar.xz", cluster.directory)


def main() -> int:
    """Generate one directory."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the released chronik-server that writes the data")
    parser.add_argument("target", type=Path, help="a new directory, such as tests/stored/release-5908a2b")
    options = parser.parse_args()
    generate(options.binary, options.target)
    return 0


if __name__ == "__main__":
    sys.exit(main())
