"""Clusters that are started with only their ids, ports and peers lose no acknowledged record with one disk."""

from __future__ import annotations

import re
import shutil
import subprocess
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import kafka
import pytest
from brokers import await_value, until_successful
from cli_tool import LONG_TIMEOUTS, Tool
from kafka.admin import KafkaAdminClient, NewTopic
from membership import add_node
from small_disk import SmallDisk
from workload import read_all

import kafka_tools
import wire
from checks import expect
from cluster import Cluster, Node, create_assigned_topic, eventually

# `failure_detection` removes the only setting that nodes in tests otherwise get.
pytestmark = [
    pytest.mark.suite("cluster-mission"),
    pytest.mark.full,
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]

TOPIC, GROUP, OFFSETS = "orders", "billing", "__consumer_offsets"
FIRST = kafka.TopicPartition(TOPIC, 0)
COORDINATOR_NOT_AVAILABLE, NOT_ENOUGH_REPLICAS = 15, 19
OFFSET_COMMIT, DESCRIBE_CONFIGS, TOPIC_RESOURCE, DEFAULT_SOURCE = 8, 32, 2, 5
# The partition and offset of each acknowledged value.
Acknowledged = dict[tuple[int, int], bytes]


def servers(cluster: Cluster) -> list[str]:
    return [node.bootstrap for node in cluster.running()]


def write(cluster: Cluster, label: str, partitions: int = 3, topic: str = TOPIC) -> Acknowledged:
    """Write 10 records to each partition through kafka-python, with `acks=all`."""
    producer = kafka.KafkaProducer(bootstrap_servers=servers(cluster), acks="all", enable_idempotence=True)
    try:
        values = [f"{label}-{number}".encode() for number in range(10 * partitions)]
        futures = [producer.send(topic, value, partition=at % partitions) for at, value in enumerate(values)]
        results = [future.get(wire.TIMEOUT_S) for future in futures]
        return {(result.partition, result.offset): value for result, value in zip(results, values, strict=True)}
    finally:
        producer.close(timeout=wire.TIMEOUT_S)


def try_produce(node: Node, acks: int = -1) -> int:
    """Send a record that is larger than a page to the first partition, and return the error code."""
    with node.connect() as connection:
        return wire.produce(connection, TOPIC, wire.batch(bytes(50_000)).encode(), acks=acks)[0]


def coordinator(node: Node, group: str) -> int:
    with node.connect() as connection:
        reader = connection.request(wire.FIND_COORDINATOR, 0, wire.string(group))
    expect("error of FindCoordinator", reader.i16(), 0)
    return reader.i32()


def try_commit(node: Node, group: str, offset: int) -> int:
    """Send one OffsetCommit v2 for the first partition, and return the error code."""
    partition = wire.i32(0) + wire.i64(offset) + wire.string("")
    topics = wire.array(wire.string(TOPIC) + wire.array(partition))
    body = wire.string(group) + wire.i32(-1) + wire.string("") + wire.i64(-1) + topics
    with node.connect() as connection:
        reader = connection.request(OFFSET_COMMIT, 2, body)
    reader.i32(), reader.string(), reader.i32(), reader.i32()
    return reader.i16()


def commit(cluster: Cluster, offset: int) -> None:
    with closing(kafka.KafkaConsumer(bootstrap_servers=servers(cluster), group_id=GROUP)) as consumer:
        consumer.commit({FIRST: kafka.OffsetAndMetadata(offset, "", -1)})


def committed(cluster: Cluster, group: str = GROUP) -> object:
    with closing(kafka.KafkaConsumer(bootstrap_servers=servers(cluster), group_id=group)) as consumer:
        return consumer.committed(FIRST)


def min_isr(node: Node, topic: str) -> tuple[str | None, int]:
    """Return the value and the source of a topic's `min.insync.replicas`."""
    resource = wire.i8(TOPIC_RESOURCE) + wire.string(topic) + wire.array(wire.string("min.insync.replicas"))
    with node.connect() as connection:
        reader = connection.request(DESCRIBE_CONFIGS, 1, wire.array(resource) + wire.i8(0))
    reader.i32(), reader.i32()
    expect("error of DescribeConfigs", reader.i16(), 0)
    reader.string(), reader.i8(), reader.string(), reader.i32(), reader.string()
    value, _ = reader.string(), reader.i8()
    return value, reader.i8()


def await_default(cluster: Cluster, expected: str, *topics: str) -> None:
    for node in cluster.running():
        for topic in topics:
            await_value(f"the minimum ISR of {topic}", partial(min_isr, node, topic), (expected, DEFAULT_SOURCE))


def await_in_sync(cluster: Cluster) -> None:
    cluster.wait_until_ready()

    def isr_sizes() -> set[int]:
        return {len(it.isr) for node in cluster.nodes for topic in node.metadata().topics.values() for it in topic}

    await_value("the sizes of the ISRs", isr_sizes, {3})


def test_records_and_offsets_survive_while_each_node_in_turn_is_killed_and_emptied(binary: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        acknowledged = write(cluster, "first")
        commit(cluster, 0)
        await_default(cluster, "2", TOPIC, OFFSETS, "__meta")
        tool = Tool(binary, cluster.bootstrap)
        tool.text("doctor", "loss", "--strict", *LONG_TIMEOUTS)
        for node in cluster.nodes:
            node.kill()
            shutil.rmtree(node.data_dir)
            acknowledged |= write(cluster, f"without-{node.node_id}")
            commit(cluster, node.node_id)
            # A topic that is created during the outage also accepts writes.
            write(cluster, "new", topic=f"without-{node.node_id}")
            node.spawn()
            await_in_sync(cluster)
            tool.text("status", "--wait", "2m")
            expect("the committed offset", committed(cluster), node.node_id)
        expect("acknowledged records", len(acknowledged), 120)
        expect("records", read_all(cluster.bootstrap, TOPIC, 3), acknowledged)


@pytest.mark.privileged
def test_writes_and_commits_are_refused_while_only_one_replica_can_store_them(binary: Path) -> None:
    with Cluster(binary) as cluster, SmallDisk(cluster.nodes[1].data_dir, 256 << 20) as disk:
        last, _, stopped = cluster.nodes
        cluster.start()
        with last.connect() as connection:
            create_assigned_topic(connection, TOPIC, [[1, 2, 3]])
        acknowledged = write(cluster, "replicated", 1)
        group = until_successful(lambda: next(it for it in "abcdef" if coordinator(last, it) == 1))
        await_value("error of the first commit", lambda: try_commit(last, group, 10), 0)
        stopped.stop()
        disk.fill()

        expect("error with acks=1", try_produce(last, acks=1), 0)
        await_value("the ISR", lambda: last.describe(TOPIC)[0].isr, [1])
        expect("error with acks=all", try_produce(last), NOT_ENOUGH_REPLICAS)

        def lacks_other_replicas() -> bool:
            return all(it.isr == [it.leader] for it in last.describe(OFFSETS) if it.leader == 1)

        eventually("node 1 is alone in its ISRs of the offsets topic", lacks_other_replicas)
        expect("error of the commit", try_commit(last, group, 70), COORDINATOR_NOT_AVAILABLE)

        last.kill()
        shutil.rmtree(last.data_dir)
        disk.empty()
        for node in (stopped, last):
            node.spawn()
        await_in_sync(cluster)
        found = read_all(cluster.bootstrap, TOPIC, 1)
        # Node 2 may have stored the record with `acks=1` once it had space.
        found.pop((0, len(acknowledged)), None)
        expect("records", found, acknowledged)
        # As in Kafka, the outcome of a commit that has timed out is unknown.
        assert committed(cluster, group) in (10, 70)


def test_topics_that_are_created_before_the_third_node_starts_get_the_default_with_its_replicas(binary: Path) -> None:
    with Cluster(binary) as cluster:
        first, second, late = cluster.nodes
        for node in (first, second):
            node.spawn()
        cluster.wait_until_ready()
        acknowledged = write(cluster, "two nodes")
        commit(cluster, 1)
        await_default(cluster, "1", TOPIC, OFFSETS)
        late.spawn()
        cluster.wait_until_ready()
        await_default(cluster, "2", TOPIC, OFFSETS, "__meta")
        first.kill()
        acknowledged |= write(cluster, "three nodes")
        commit(cluster, 2)
        expect("records", read_all(cluster.bootstrap, TOPIC, 3), acknowledged)


@pytest.mark.parametrize(
    ("settings", "expected"),
    [({}, "2"), ({"KAFKA_NODE_ID": "1", "KAFKA_NUM_PARTITIONS": "3"}, "1")],
    ids=["chronik", "kafka"],
)
def test_single_node_decides_the_default_of_the_cluster_that_it_grows_into(
    new_cluster: Callable[..., Cluster], settings: dict[str, str], expected: str
) -> None:
    cluster = new_cluster(ids=[1])
    (first,) = cluster.nodes
    kept = {"CHRONIK_DATA_DIR": str(first.data_dir)}
    in_cluster, first.settings = first.settings | kept, kept | settings
    cluster.start()
    write(cluster, "alone")
    await_default(cluster, "1", TOPIC)
    cluster.stop()
    first.settings = in_cluster
    cluster.start()
    for node_id in (2, 3):
        add_node(cluster, node_id).spawn()
    await_in_sync(cluster)
    await_default(cluster, expected, TOPIC)


def test_survivor_of_a_quorum_recovery_refuses_writes_until_a_lost_node_is_replaced(binary: Path) -> None:
    with Cluster(binary) as cluster:
        survivor, *lost = cluster.nodes
        cluster.start()
        acknowledged = write(cluster, "before")
        cluster.catch_up()
        for node in lost:
            node.pause()
        for node in lost:
            node.kill()
            shutil.rmtree(node.data_dir)
        survivor.stop()
        output = subprocess.check_output([binary, "quorum"], env=survivor.environment(), cwd=cluster.directory)
        (token,) = re.findall(r"CHRONIK_QUORUM_RECOVER=(\S+?),", output.decode())
        survivor.settings["CHRONIK_QUORUM_RECOVER"] = token
        survivor.start()
        await_default(cluster, "2", TOPIC)
        await_value("the ISR", lambda: survivor.describe(TOPIC)[0].isr, [1])
        await_value("error with acks=all", partial(try_produce, survivor), NOT_ENOUGH_REPLICAS)
        lost[0].start()
        acknowledged |= write(cluster, "after")
        expect("records", read_all(cluster.bootstrap, TOPIC, 3), acknowledged)


def test_apply_sees_no_drift_and_the_default_follows_the_replication_factor(binary: Path, tmp_path: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        tool, file = Tool(binary, cluster.bootstrap), tmp_path / "topics.yaml"
        file.write_text(f"topics: [{{name: {TOPIC}, partitions: 3, replicas: 3}}]")
        tool.text("apply", "-f", str(file), "--yes", *LONG_TIMEOUTS)
        await_default(cluster, "2", TOPIC)
        expect("changes", tool.json("apply", "-f", str(file), "--dry-run")["changes"], [])
        for replicas, expected in ((2, "1"), (3, "2")):
            tool.text("topic", "alter", TOPIC, f"replicas={replicas}", "--yes", *LONG_TIMEOUTS)
            await_default(cluster, expected, TOPIC)


@pytest.mark.needs("kafka")
def test_kafka_topics_shows_no_override_and_only_partitions_below_their_default(binary: Path, kafka_libs: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        with closing(KafkaAdminClient(bootstrap_servers=servers(cluster))) as admin:
            admin.create_topics([NewTopic(f"replicas-{replicas}", 1, replicas) for replicas in (1, 2, 3)])
        cluster.catch_up()

        def describe(*options: str) -> str:
            return kafka_tools.run(kafka_libs, kafka_tools.TOPICS, cluster.bootstrap, "--describe", *options)

        assert "min.insync.replicas" not in describe()
        expect("partitions below their minimum", describe("--under-min-isr-partitions").strip(), "")
        at_minimum = describe("--at-min-isr-partitions")
        expect("topics at their minimum", [it for it in (1, 2, 3) if f"replicas-{it}" in at_minimum], [1])
