"""Clusters of real nodes: the metadata they agree on, the lines they log, and the faults they survive."""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import signal
import socket
import subprocess
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import kafka
import pytest
from kafka.admin import KafkaAdminClient, NewTopic
from ports import free_ports
from small_disk import SmallDisk

import kafka_tools
import log_messages
import prerequisites
import wire
from checks import expect
from cluster import (
    Cluster,
    Node,
    Partition,
    await_same_segments,
    create_topics,
    delete_topics,
    eventually,
    grow_topic,
    is_up,
    metadata,
    write_everywhere,
)
from daemon import Chronik
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("cluster-nodes", processes=4),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

NOT_LEADER, TOPIC_EXISTS, INVALID_FACTOR, UNKNOWN_TOPIC = 6, 36, 38, 3
DELETE_RECORDS = 21

# The assignment of nine partitions on three nodes.
ROUND_ROBIN = [[[1, 2, 3], [2, 3, 1], [3, 1, 2]][index % 3] for index in range(9)]
# A controller that stalls on a busy machine is not replaced. The first election takes this long too.
STABLE_CONTROLLER = {"CHRONIK_CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS": "4000"}


def expected_partitions(replicas: list[list[int]]) -> list[Partition]:
    """Return partitions that are led by their first replica and fully in sync."""
    return [Partition(0, nodes[0], nodes, nodes) for nodes in replicas]


def tool(node: Node, main: str, *arguments: str) -> str:
    """Run one of Kafka's tools against one node and return its output."""
    return kafka_tools.run(prerequisites.kafka_libs(), main, node.bootstrap, *arguments)


def describe(node: Node, topics: str) -> dict[str, list[tuple[int, list[int], list[int]]]]:
    """Return the leader, replicas and ISR of each partition, from `kafka-topics --describe`."""
    text = tool(node, kafka_tools.TOPICS, "--describe", "--topic", topics)
    row = r"^\tTopic: (\S+)\tPartition: (\d+)\tLeader: (\S+)\tReplicas: (\S+)\tIsr: (\S+)"
    found: dict[str, list[tuple[int, list[int], list[int]]]] = {}
    for topic, partition, leader, replicas, isr in re.findall(row, text, re.M):
        rows = found.setdefault(topic, [])
        expect(f"{topic}: partitions in order", int(partition), len(rows))
        rows.append((int(leader), ints(replicas), ints(isr)))
    return found


def ints(text: str) -> list[int]:
    return [int(part) for part in text.split(",")]


def await_on_all_nodes(cluster: Cluster, topic: str, wanted: list[Partition]) -> None:
    """Wait until all nodes report these partitions for a topic.

    Leadership returns to the preferred replica after five seconds, or after ten if another change intervenes.
    """
    # `__meta` is listed only if the request names it. Naming any other topic would auto-create it.
    target = [topic] if topic == "__meta" else None
    for node in cluster.running():

        def same(node: Node = node) -> bool:
            got = node.metadata(target).topics.get(topic)
            if got != wanted:
                raise AssertionError(f"{got}")
            return True

        eventually(f"node {node.node_id} knows {topic}", same)


def lines_of(text: str, fragment: str) -> list[str]:
    return [line for line in text.splitlines() if fragment in line]


def assert_logged(node: Node, fragment: str, times: int) -> None:
    """Check that a node logs a line exactly `times` times. Logging is asynchronous, so wait for the lines first."""
    eventually(f"node {node.node_id} logs {fragment!r}", lambda: len(lines_of(node.log(), fragment)) >= times)
    expect(f"times that node {node.node_id} logged {fragment!r}", len(lines_of(node.log(), fragment)), times)


# --- a healthy cluster


@pytest.mark.failure_detection
@pytest.mark.default(mission="M12")
def test_nodes_started_together_form_one_cluster(binary: Path) -> None:
    with Cluster(binary) as cluster:
        started = time.monotonic()
        cluster.start()
        print(f"# ready after {time.monotonic() - started:.2f} s", flush=True)
        seen = [node.metadata(None) for node in cluster.nodes]
        for described in seen:
            expect("brokers", sorted(described.brokers), [1, 2, 3])
            expect("cluster id", described.cluster_id, seen[0].cluster_id)
            expect("controller", described.controller, cluster.leader().node_id)
            expect("addresses", described.brokers, {n.node_id: ("localhost", n.port) for n in cluster.nodes})
            expect("topics", described.topics, {})
        await_on_all_nodes(cluster, "__meta", expected_partitions([[1, 2, 3]]))
        for node in cluster.nodes:
            expect("data directory", (cluster.directory / f"chronik-data-{node.node_id}").is_dir(), True)
        cluster.stop()


@pytest.mark.default(mission="M1 M7")
@pytest.mark.needs("kafka")
def test_every_node_reports_the_round_robin_assignment(cluster: Cluster) -> None:
    with cluster.leader().connect() as leader:
        outcome = create_topics(leader, {"orders": (9, 3), "single": (3, 1)})
        expect("create", {name: code for name, (code, _) in outcome.items()}, {"orders": 0, "single": 0})
    await_on_all_nodes(cluster, "orders", expected_partitions(ROUND_ROBIN))
    await_on_all_nodes(cluster, "single", expected_partitions([[1], [2], [3]]))
    rows = [(nodes[0], nodes, nodes) for nodes in ROUND_ROBIN]
    expect("leaders", sorted(row[0] for row in rows), [1, 1, 1, 2, 2, 2, 3, 3, 3])
    with ThreadPoolExecutor(3) as threads:
        described = list(threads.map(lambda node: describe(node, "orders|single"), cluster.nodes))
    for node, topics in zip(cluster.nodes, described, strict=True):
        expect(f"kafka-topics on node {node.node_id}", topics["orders"], rows)
        expect("RF 1", topics["single"], [(1, [1], [1]), (2, [2], [2]), (3, [3], [3])])


@pytest.mark.default(mission="M7")
def test_kafka_python_sees_the_same_metadata_on_every_node(new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster(settings=STABLE_CONTROLLER)
    cluster.start()
    for number, node in enumerate(cluster.nodes):
        admin = KafkaAdminClient(bootstrap_servers=node.bootstrap)
        admin.create_topics([NewTopic(f"created-{number}", 9, 3)])
        admin.close()
    for number in range(3):
        # The controller has responded; the other nodes may be a moment behind.
        await_on_all_nodes(cluster, f"created-{number}", expected_partitions(ROUND_ROBIN))
    for node in cluster.nodes:
        admin = KafkaAdminClient(bootstrap_servers=node.bootstrap)
        for number in range(3):
            (described,) = admin.describe_topics([f"created-{number}"])
            rows = sorted(described["partitions"], key=lambda p: p.get("partition_index", p.get("partition", 0)))
            got = [
                (
                    row.get("leader_id", row.get("leader")),
                    list(row.get("replica_nodes", row.get("replicas"))),
                    list(row.get("isr_nodes", row.get("isr"))),
                )
                for row in rows
            ]
            expect(f"created-{number} on node {node.node_id}", got, [(n[0], n, n) for n in ROUND_ROBIN])
        about_cluster = admin.describe_cluster()
        brokers = about_cluster["brokers"]
        expect("brokers", sorted(b.get("node_id", b.get("broker_id")) for b in brokers), [1, 2, 3])
        expect("controller", about_cluster["controller_id"], cluster.leader().node_id)
        admin.close()


@pytest.mark.default(mission="M3 M4")
def test_required_log_lines_are_written_once(new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster(settings=STABLE_CONTROLLER)
    cluster.start()
    leader = cluster.leader()
    follower = cluster.followers()[0]
    with follower.connect() as connection:
        expect("create", create_topics(connection, {"orders": (9, 3)})["orders"][0], 0)
        metadata(connection, ["invoices"])
    await_on_all_nodes(cluster, "orders", expected_partitions(ROUND_ROBIN))
    await_on_all_nodes(cluster, "invoices", expected_partitions(ROUND_ROBIN[:3]))
    for fragment in [
        "Cluster mode enabled - performing initial partition assignment",
        "Starting partition assignment for existing topics",
        "Cluster nodes: [1, 2, 3]",
        "Found 1 topics to assign",
        "Assigning topic 'orders': 9 partitions, RF=3",
        "Successfully assigned 9 partitions for topic 'orders'",
        "Partition assignment complete",
        "This node is Raft leader - initializing partition metadata for existing topics",
        "✓ Proposed Raft metadata for __meta-0: replicas=[1, 2, 3], leader=1, ISR=[1, 2, 3]",
        "✓ Initialized Raft partition metadata for orders-0: replicas=[1, 2, 3], leader=1, ISR=[1, 2, 3]",
        "✓ Initialized Raft partition metadata for orders-8: replicas=[3, 1, 2], leader=3, ISR=[3, 1, 2]",
        "✓ Completed Raft partition metadata initialization for topic 'orders' (leader node)",
        "became leader at term",
    ]:
        assert_logged(leader, f" INFO {fragment}", 1)
    for fragment in [
        "Topic 'invoices' not found, attempting auto-creation",
        "Auto-creating topic 'invoices' in cluster mode with 3 peers",
        "Successfully auto-created topic 'invoices' with 3 partitions and replication factor 3",
    ]:
        assert_logged(follower, f" INFO {fragment}", 1)
    skipped = (
        "✓ Skipping metadata initialization - this node is a Raft follower (will receive metadata via Raft replication)"
    )
    for node in cluster.nodes:
        for topic, count in (("orders", 9), ("invoices", 3)):
            for index in range(count):
                fragment = f" INFO Assigned partition {topic}/{index} to node {index % 3 + 1} (leader)"
                assert_logged(node, fragment, 1)
        assert_logged(node, skipped, 0 if node is leader else 1)
        if node is not leader:
            expect("followers propose nothing", lines_of(node.log(), log_messages.METADATA_PROPOSED), [])


@pytest.mark.default(mission="M5")
def test_any_node_handles_topic_requests(cluster: Cluster) -> None:
    for round_number in range(3):
        order = [*cluster.nodes[round_number:], *cluster.nodes[:round_number]]
        connections = [node.connect() for node in order]
        first, second, third = connections
        name = f"round-{round_number}"
        expect("create", create_topics(first, {name: (3, 3)})[name], (0, None))
        expect(
            "metadata on the node that created the topic",
            metadata(first, [name]).topics[name],
            expected_partitions(ROUND_ROBIN[:3]),
        )
        expect("creating the topic again", create_topics(second, {name: (3, 3)})[name][0], TOPIC_EXISTS)
        expect("adding partitions", grow_topic(third, name, 6), 0)
        expect("metadata on the node that added the partitions", len(metadata(third, [name]).topics[name]), 6)
        expect("reducing the partition count", grow_topic(second, name, 5), 37)
        expect("deleted", delete_topics(second, [name]), {name: 0})
        expect("deleting the topic again", delete_topics(first, [name]), {name: UNKNOWN_TOPIC})
        expect("deleting __meta", delete_topics(third, ["__meta"]), {"__meta": 0})
        await_on_all_nodes(cluster, "__meta", expected_partitions([[1, 2, 3]]))
        expect("recreating the topic", create_topics(third, {name: (1, 1)})[name], (0, None))
        code, text = create_topics(first, {f"{name}-wide": (1, 4)})[f"{name}-wide"]
        expect("more replicas than nodes", (code, "4" in (text or ""), "3" in (text or "")), (38, True, True))
        for connection in connections:
            connection.socket.close()


@pytest.mark.default(mission="M1")
def test_leaders_of_small_topics_are_spread_over_all_nodes(cluster: Cluster) -> None:
    together = {f"together-{number}": (1, 3) for number in range(30)}
    with cluster.nodes[0].connect() as connection:
        created = create_topics(connection, together)
        for number in range(30):
            created |= create_topics(connection, {f"single-{number}": (1, 1)})
        expect("created", {code for code, _ in created.values()}, {0})
        found = metadata(connection, None).topics
    # The first node also leads `__meta`.
    leaders = [1, *(found[name][0].leader for name in created)]
    expect("leaders", sorted(leaders.count(node) for node in (1, 2, 3)), [20, 20, 21])


def test_topic_changes_are_logged_with_the_client(cluster: Cluster) -> None:
    target = cluster.followers()[0]
    with target.connect() as connection:
        expect("create", create_topics(connection, {"logged": (3, 3)})["logged"], (0, None))
        expect("extend", grow_topic(connection, "logged", 6), 0)
        expect("delete", delete_topics(connection, ["logged"]), {"logged": 0})
        host, port = connection.socket.getsockname()[:2]
    client = f"for client 'raw-suite' at {f'[{host}]' if ':' in host else host}:{port}"
    for fragment in [
        "Created topic 'logged' with 3 partitions and replication factor 3",
        "Extended topic 'logged' to 6 partitions",
        "Deleted topic 'logged'",
    ]:
        for node in cluster.nodes:
            assert_logged(node, f" INFO {fragment} {client}", 1 if node is target else 0)


def test_deleted_records_are_logged_with_the_client(binary: Path) -> None:
    with Cluster(binary, [1]) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        with node.connect() as connection:
            wire.new_topic(connection, "logged")
            expect("produce", wire.produce(connection, "logged", wire.batch(b"a", b"b").encode(), acks=-1)[0], 0)
            before_1 = wire.array(wire.string("logged") + wire.array(wire.i32(0) + wire.i64(1)))
            connection.request(DELETE_RECORDS, 0, before_1 + wire.i32(60_000))
        assert_logged(
            node,
            " INFO logged-0 starts at offset 1 now, no longer at 0: records were deleted for client 'raw-suite'",
            1,
        )


@pytest.mark.default(normal="retention")
def test_retention_logs_the_deleted_segments(binary: Path) -> None:
    with Cluster(binary, [1], settings={"CHRONIK_LOG_RETENTION_CHECK_INTERVAL_MS": "200"}) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        batch = wire.batch(b"a", b"b").encode()
        for topic, name, value, why in [("old", "ms", "1", "are older than"), ("large", "bytes", "0", "exceed")]:
            with node.connect() as connection:
                expect("create", wire.create_topic(connection, topic, configs={f"retention.{name}": value}), 0)
                expect("produce", wire.produce(connection, topic, batch, acks=-1), (0, 0))
            deleted = f" INFO Deleted 1 segments ({len(batch)} bytes) of {topic}-0, which starts at offset 2 now"
            assert_logged(node, f"{deleted}: 1 {why} retention.{name}={value}", 1)


def test_any_valid_node_id_and_address_works(binary: Path) -> None:
    ids = [0, 7, 2_147_483_647]
    with Cluster(binary, ids, {"CHRONIK_BIND": "127.0.0.1"}, host="127.0.0.1") as cluster:
        cluster.start()
        with cluster.nodes[2].connect() as connection:
            expect("create", create_topics(connection, {"ids": (3, 3)})["ids"], (0, None))
        await_on_all_nodes(
            cluster, "ids", expected_partitions([[0, 7, 2_147_483_647], [7, 2_147_483_647, 0], [2_147_483_647, 0, 7]])
        )
        described = cluster.nodes[0].metadata([])
        expect("addresses", described.brokers, {node.node_id: ("127.0.0.1", node.port) for node in cluster.nodes})
        cluster.leader().kill()
        with next(cluster.running()).connect() as connection:
            expect("CreateTopics with two of three nodes", create_topics(connection, {"two": (1, 1)})["two"], (0, None))


@pytest.mark.parametrize("count", [1, 2, 5])
def test_cluster_of_any_size_assigns_partitions_and_restarts(binary: Path, count: int) -> None:
    ids = list(range(1, count + 1))
    with Cluster(binary, ids) as cluster:
        cluster.start()
        with cluster.nodes[-1].connect() as connection:
            created = create_topics(connection, {"wide": (count, count), "wider": (1, count + 1)})
        expect("created", {name: code for name, (code, _) in created.items()}, {"wide": 0, "wider": INVALID_FACTOR})
        await_on_all_nodes(cluster, "wide", expected_partitions([ids[at:] + ids[:at] for at in range(count)]))
        await_on_all_nodes(cluster, "__meta", expected_partitions([ids[:3]]))
        cluster.stop()
        cluster.start()
        await_on_all_nodes(cluster, "wide", expected_partitions([ids[at:] + ids[:at] for at in range(count)]))


def test_racks_advertised_addresses_and_topic_defaults_take_effect(binary: Path) -> None:
    with Cluster(binary, settings={"CHRONIK_NUM_PARTITIONS": "5", "CHRONIK_REPLICATION_FACTOR": "2"}) as cluster:
        for node, rack in zip(cluster.nodes, ("near", "near", "far"), strict=True):
            node.settings |= {"CHRONIK_RACK": rack, "CHRONIK_ADVERTISE": f"127.0.0.1:{node.port}"}
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("create", create_topics(connection, {"spread": (6, 2)})["spread"], (0, None))
            metadata(connection, ["auto"])
            described = metadata(connection, None)
        expect("addresses", described.brokers, {node.node_id: ("127.0.0.1", node.port) for node in cluster.nodes})
        expect("each partition is in both racks", [3 in p.replicas for p in described.topics["spread"]], [True] * 6)
        auto = [(len(partition.replicas), partition.error) for partition in described.topics["auto"]]
        expect("defaults", auto, [(2, 0)] * 5)


def test_records_and_groups_work_across_nodes(binary: Path) -> None:

    with Cluster(binary) as cluster:
        cluster.start()
        producer = kafka.KafkaProducer(bootstrap_servers=cluster.nodes[0].bootstrap, acks=1)
        sent = [producer.send("events", f"{number}".encode(), partition=number % 3) for number in range(300)]
        for future in sent:
            future.get(30)
        producer.close()
        read: list[int] = []
        consumer = kafka.KafkaConsumer(
            "events",
            bootstrap_servers=cluster.nodes[2].bootstrap,
            group_id="readers",
            auto_offset_reset="earliest",
            consumer_timeout_ms=60_000,
        )
        for message in consumer:
            read.append(int(message.value))
            if len(read) == 300:
                break
        consumer.commit()
        consumer.close()
        expect("everything is read", sorted(read), list(range(300)))
        again = kafka.KafkaConsumer(
            "events", bootstrap_servers=cluster.nodes[1].bootstrap, group_id="readers", consumer_timeout_ms=4_000
        )
        expect("records read again after the commit", [message.value for message in again], [])
        again.close()


def test_lag_metrics_cover_partitions_on_other_nodes(binary: Path) -> None:

    http_ports = free_ports(3)
    with Cluster(binary) as cluster:
        for node, port in zip(cluster.nodes, http_ports, strict=True):
            node.settings["CHRONIK_HTTP_PORT"] = str(port)
        cluster.start()
        with cluster.leader().connect() as connection:
            expect("create", create_topics(connection, {"alone": (6, 1)})["alone"][0], 0)
        producer = kafka.KafkaProducer(bootstrap_servers=cluster.bootstrap.split(","))
        for future in [producer.send("alone", b"x", partition=number % 6) for number in range(60)]:
            future.get(30)
        producer.close()
        # Each of six partitions has ten records. The group has read four records in three of them.
        consumer = kafka.KafkaConsumer(bootstrap_servers=cluster.bootstrap.split(","), group_id="slow")
        read = [kafka.TopicPartition("alone", index) for index in range(3)]
        consumer.assign(read)
        for partition in read:
            consumer.seek(partition, 4)
        consumer.commit({partition: kafka.OffsetAndMetadata(4, "", -1) for partition in read})
        consumer.close()

        def reported(name: str) -> float:
            """Sum a metric over all nodes. Each node reports the groups that it coordinates."""
            labels = r'\{consumergroup="slow",topic="alone"\}'
            texts = [
                urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30).read() for port in http_ports
            ]
            return sum(
                float(value) for text in texts for value in re.findall(f"^{name}{labels} (.+)$", text.decode(), re.M)
            )

        eventually("lag", lambda: reported("kafka_consumergroup_lag_sum") == 18)
        eventually(
            "records of partitions without a commit",
            lambda: reported("chronik_consumergroup_uncommitted_records") == 30,
        )


def test_internal_topic_can_be_created_with_an_explicit_size(cluster: Cluster) -> None:
    with cluster.followers()[0].connect() as connection:
        expect("create", create_topics(connection, {"__consumer_offsets": (4, 2)})["__consumer_offsets"][0], 0)
    await_on_all_nodes(cluster, "__consumer_offsets", expected_partitions([[2, 3], [3, 1], [1, 2], [2, 3]]))


@pytest.mark.needs("kafka")
def test_config_change_through_a_follower_reaches_all_nodes(cluster: Cluster) -> None:
    follower = cluster.followers()[0]
    with follower.connect() as connection:
        expect("create", create_topics(connection, {"set": (1, 3)})["set"][0], 0)
    described = ["--entity-type", "topics", "--entity-name", "set"]
    cluster.catch_up()
    tool(follower, kafka_tools.CONFIGS, "--alter", "--add-config", "retention.ms=4321", *described)
    cluster.catch_up()
    for node in cluster.nodes:
        text = tool(node, kafka_tools.CONFIGS, "--describe", *described)
        expect(f"node {node.node_id} knows the config", "retention.ms=4321" in text, True)


@pytest.mark.default(normal="metadata-quorum")
def test_all_voters_reach_the_end_of_the_metadata_log(cluster: Cluster) -> None:
    request = {"Topics": [{"TopicName": "__cluster_metadata", "Partitions": [{"PartitionIndex": 0}]}]}

    def is_reported_by(node: Node) -> bool:
        quorum = Schemas().call(node.bootstrap, "DescribeQuorum", 2, request)["Topics"][0]["Partitions"][0]
        expect("leader", quorum["LeaderId"], cluster.leader().node_id)
        ends = {voter["ReplicaId"]: voter["LogEndOffset"] for voter in quorum["CurrentVoters"]}
        expect("log end offsets", ends, dict.fromkeys([1, 2, 3], quorum["HighWatermark"]))
        return True

    for node in cluster.nodes:
        eventually(f"node {node.node_id} describes the quorum", partial(is_reported_by, node))


@pytest.mark.default(normal="metadata-quorum")
@pytest.mark.needs("kafka")
def test_every_node_describes_the_quorum(cluster: Cluster) -> None:

    def describe_quorum(node: Node, what: str) -> str:
        return tool(node, kafka_tools.METADATA_QUORUM, "describe", what)

    def is_reported_by(node: Node) -> bool:
        leader = cluster.leader().node_id
        status, replication = describe_quorum(node, "--status"), describe_quorum(node, "--replication")
        expect("leader", re.findall(r"LeaderId:\s+(\d+)", status), [str(leader)])
        expect("lag", re.findall(r"MaxFollowerLag:\s+(\d+)", status), ["0"])
        for port in cluster.raft_ports:
            expect("endpoints", f"CONTROLLER://localhost:{port}" in status, True)
        rows = re.findall(r"^(\d+)\s+\S+\s+(\d+)\s+(\d+)\s+(\S+)\s+(\d+)\s+(\w+)", replication, re.M)
        expect("nodes", sorted(int(row[0]) for row in rows), [1, 2, 3])
        expect("leader's row", [int(row[0]) for row in rows if row[5] == "Leader"], [leader])
        expect("distinct log end offsets", len({row[1] for row in rows}), 1)
        return True

    # A follower may still be writing the entries that bootstrap the cluster.
    for node in cluster.nodes:
        eventually(f"node {node.node_id} describes the quorum", partial(is_reported_by, node))


def test_only_leaders_serve_partitions(cluster: Cluster) -> None:
    with cluster.nodes[0].connect() as connection:
        expect("create", create_topics(connection, {"served": (3, 1)})["served"][0], 0)
    await_on_all_nodes(cluster, "served", expected_partitions([[1], [2], [3]]))
    for node in cluster.nodes:
        with node.connect() as connection:
            for index in range(3):
                own = index + 1 == node.node_id
                records = wire.batch(b"value").encode()
                code, _ = wire.produce(connection, "served", records, partition=index)
                expect(f"produce to {index} on node {node.node_id}", code, 0 if own else NOT_LEADER)
                code, _, found = wire.fetch(connection, "served", index)
                expect(f"fetch of {index} on node {node.node_id}", code, 0 if own else NOT_LEADER)
                expect("records", b"value" in found, own)


# --- restarts


@pytest.mark.default(mission="M3 M6", normal="cluster-identity log-storage")
def test_restarts_keep_the_cluster_id_and_the_assignment(cluster: Cluster) -> None:
    with cluster.nodes[1].connect() as connection:
        expect("create", create_topics(connection, {"kept": (9, 3)})["kept"][0], 0)
    await_on_all_nodes(cluster, "kept", expected_partitions(ROUND_ROBIN))
    cluster_id = cluster.nodes[0].metadata([]).cluster_id
    for node in cluster.nodes:
        assert_logged(node, "Assigned partition kept/", 9)
    sizes = {node.node_id: node.log_size() for node in cluster.nodes}

    def check(how: str) -> None:
        await_on_all_nodes(cluster, "kept", expected_partitions(ROUND_ROBIN))
        for node in cluster.nodes:
            expect(f"{how}: cluster id", node.metadata([]).cluster_id, cluster_id)
            reported = lines_of(node.log_since(sizes[node.node_id]), "Assigned partition kept/")
            expect(f"{how}: nothing is assigned twice on node {node.node_id}", reported, [])

    cluster.stop()
    cluster.start()
    check("all together")
    for node in cluster.nodes:
        expect("exit code", node.stop(), 0)

        def is_fenced(node: Node = node) -> bool:
            return node.node_id not in next(cluster.running()).unfenced_nodes()

        eventually("fenced", is_fenced)
        others = [other for other in cluster.nodes if other is not node]
        with others[0].connect() as connection:
            name = f"without-{node.node_id}"
            expect("CreateTopics with two of three nodes", create_topics(connection, {name: (2, 2)})[name], (0, None))
            auto = metadata(connection, [f"auto-{name}"]).topics[f"auto-{name}"]
            counts = [(len(partition.replicas), len(partition.isr)) for partition in auto]
            expect("a default is clamped to the nodes that have registered", counts, [(3, 2)] * 3)
        node.spawn()
        cluster.wait_until_ready()
        check(f"node {node.node_id}")
        sizes = {each.node_id: each.log_size() for each in cluster.nodes}
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    check("after kill -9 of all")


@pytest.mark.default(mission="M1 M2")
def test_topics_are_created_and_extended_while_a_node_is_offline(cluster: Cluster) -> None:
    offline = cluster.nodes[1]
    offline.kill()
    eventually("fenced", lambda: all(offline.node_id not in node.unfenced_nodes() for node in cluster.running()))
    with cluster.nodes[0].connect() as connection:
        created = create_topics(connection, {"during-outage": (9, 3), "wide": (1, 4)})
        expect(
            "created", {name: code for name, (code, _) in created.items()}, {"during-outage": 0, "wide": INVALID_FACTOR}
        )
        expect("extended", grow_topic(connection, "during-outage", 12), 0)
        metadata(connection, ["auto"])
        connection.request(wire.FIND_COORDINATOR, 1, wire.string("group") + wire.i8(0))
        found = metadata(connection, None).topics
    for topic, count in (("during-outage", 12), ("auto", 3), ("__consumer_offsets", 50)):
        replicas = [(sorted(state.replicas), sorted(state.isr)) for state in found[topic]]
        expect(f"replicas and ISRs of {topic}", replicas, [([1, 2, 3], [1, 3])] * count)
        led = [state.leader == next(node for node in state.replicas if node != 2) for state in found[topic]]
        expect(f"the first unfenced replica leads {topic}", led, [True] * count)
    offline.spawn()
    cluster.wait_until_ready()
    await_on_all_nodes(cluster, "during-outage", expected_partitions((ROUND_ROBIN * 2)[:12]))
    await_on_all_nodes(cluster, "auto", expected_partitions(ROUND_ROBIN[:3]))
    # Topics that were created meanwhile survive the loss of another node.
    cluster.nodes[2].kill()
    records = wire.batch(b"value").encode()

    def is_written() -> bool:
        leader = offline.metadata(["during-outage"]).topics["during-outage"][2].leader
        with cluster.nodes[leader - 1].connect() as connection:
            return wire.produce(connection, "during-outage", records, partition=2)[0] == 0

    eventually("the partition of the lost node is written to", is_written)


def test_nodes_started_far_apart_form_one_cluster(binary: Path) -> None:
    with Cluster(binary) as cluster:
        third, second, first = cluster.nodes[2], cluster.nodes[1], cluster.nodes[0]
        fragment = "Waiting for a majority of the cluster's nodes"
        third.spawn()
        eventually("a lone node logs that it is waiting", lambda: lines_of(third.log(), fragment))
        time.sleep(1)
        expect("the node is running, and is serving", (third.alive(), is_up(third)), (True, False))
        waiting = lines_of(third.log(), fragment)
        expect("number of log lines", len(waiting), 1)
        expect("the line names the other nodes", all(str(port) in waiting[0] for port in cluster.raft_ports[:2]), True)
        first.spawn()
        cluster.wait_until_ready()
        with first.connect() as connection:
            expect(
                "CreateTopics with two of three nodes", create_topics(connection, {"early": (2, 2)})["early"], (0, None)
            )
        time.sleep(3)
        second.spawn()
        cluster.wait_until_ready()
        expect("one cluster", len({node.metadata([]).cluster_id for node in cluster.nodes}), 1)
        await_on_all_nodes(cluster, "early", expected_partitions([[1, 3], [3, 1]]))
        with second.connect() as connection:
            expect("CreateTopics with three nodes", create_topics(connection, {"late": (9, 3)})["late"], (0, None))
        await_on_all_nodes(cluster, "late", expected_partitions(ROUND_ROBIN))


# --- faults


@pytest.mark.default(failure="metadata-quorum")
def test_all_200_topics_are_created_although_the_controller_is_killed(cluster: Cluster) -> None:
    leader, (target, _) = cluster.leader(), cluster.followers()
    outcomes: dict[str, int | None] = {}
    begun = threading.Event()

    def create(part: range) -> None:
        with target.connect() as connection:
            for number in part:
                name = f"topic-{number}"
                outcomes[name] = None
                outcomes[name] = create_topics(connection, {name: (3, 3 if number % 2 else 2)})[name][0]
                if number % 50 == 15:
                    begun.set()

    threads = [threading.Thread(target=create, args=(range(start, start + 50),)) for start in range(0, 200, 50)]
    for thread in threads:
        thread.start()
    begun.wait(30)
    leader.kill()
    killed = time.monotonic()
    for thread in threads:
        thread.join(90)
    took_s = time.monotonic() - killed
    expect("requests with a response", sum(code is not None for code in outcomes.values()), 200)
    created = [name for name, code in outcomes.items() if code == 0]
    print(f"# {len(created)} of 200 created, {took_s:.1f} s after the kill", flush=True)
    expect("topics created", len(created), 200)
    leader.spawn()
    cluster.wait_until_ready()
    for node in cluster.nodes:
        described = node.metadata(None)
        for name in created:
            replicas = [len(state.replicas) for state in described.topics.get(name, [])]
            factor = 3 if int(name.split("-")[1]) % 2 else 2
            expect(f"{name} on node {node.node_id}", replicas, [factor] * 3)
    for node in (node for node in cluster.nodes if node is not leader):
        for name in created:
            reported = lines_of(node.log(), f"Assigned partition {name}/0 to")
            expect(f"times that node {node.node_id} assigned {name}", len(reported) <= 1, True)


@pytest.mark.failure_detection
def test_paused_controller_is_replaced(cluster: Cluster) -> None:
    leader, (first, second) = cluster.leader(), cluster.followers()
    os.kill(leader.pid(), signal.SIGSTOP)
    try:

        def is_fenced() -> bool:
            return leader.node_id not in first.unfenced_nodes()

        eventually("the node is fenced", is_fenced)
        with second.connect() as connection:
            expect(
                "CreateTopics with two of three nodes",
                create_topics(connection, {"asleep": (2, 2)})["asleep"],
                (0, None),
            )
    finally:
        os.kill(leader.pid(), signal.SIGCONT)
    cluster.wait_until_ready()
    with leader.connect() as connection:
        expect("CreateTopics on the resumed node", create_topics(connection, {"awake": (3, 3)})["awake"], (0, None))
    eventually("the resumed node has all topics", lambda: has_same_topics(leader, first))
    expect("another node is elected", cluster.leader() is not leader, True)


@pytest.mark.failure_detection
def test_broker_is_fenced_and_unfenced_once_per_outage(cluster: Cluster) -> None:

    def fencing_events(node: Node, positions: dict[Node, int]) -> list[str]:
        """Return the fencing and unfencing lines about a node, without consecutive duplicates.

        The controller may change, so all logs are merged by their timestamps. A proposal that waits for a slow disk
        is repeated after half a second, and logged again.
        """
        lines = "".join(each.log_since(position) for each, position in positions.items()).splitlines()
        fragment = re.findall(rf"(?:F|Unf)encing broker {node.node_id}\b", "\n".join(sorted(lines)))
        return [change for change, _ in itertools.groupby(fragment)]

    def is_fenced(node: Node) -> bool:
        return all(node.node_id not in other.unfenced_nodes() for other in cluster.running())

    def returns(node: Node, positions: dict[Node, int]) -> None:
        cluster.wait_until_ready()
        wanted = [f"Fencing broker {node.node_id}", f"Unfencing broker {node.node_id}"]
        eventually("the node is unfenced", lambda: fencing_events(node, positions) == wanted)
        time.sleep(1)
        expect("fenced once, until it returns", fencing_events(node, positions), wanted)

    def await_line(fragment: str, positions: dict[Node, int]) -> None:
        eventually(fragment, lambda: any(fragment in each.log_since(position) for each, position in positions.items()))

    for node in cluster.nodes:
        await_line(f"Unfencing broker {node.node_id}", dict.fromkeys(cluster.nodes, 0))
    for index, node in enumerate(cluster.followers()):
        sizes = {each: each.log_size() for each in cluster.nodes}
        node.kill() if index else node.stop()
        eventually("the node is fenced", lambda: is_fenced(node))  # noqa: B023
        await_line(f"Fencing broker {node.node_id}: its process has ended", sizes)
        # Wait until the session timeout has expired too.
        time.sleep(2.5)
        expect("fencing events", fencing_events(node, sizes), [f"Fencing broker {node.node_id}"])
        node.spawn()
        returns(node, sizes)
    node = cluster.followers()[0]
    sizes = {each: each.log_size() for each in cluster.nodes}
    others = [other for other in cluster.nodes if other is not node]
    node.pause()
    try:
        eventually("the node is fenced", lambda: all(node.node_id not in o.unfenced_nodes() for o in others))
    finally:
        os.kill(node.pid(), signal.SIGCONT)
    returns(node, sizes)


def test_follower_far_behind_catches_up_by_snapshot(cluster: Cluster) -> None:
    offline, busy = cluster.followers()
    expect("exit code", offline.stop(), 0)
    size = offline.log_size()
    with busy.connect() as connection:
        for part in range(55):
            names = {f"brief-{part}-{number}": (1, 1) for number in range(100)}
            created = create_topics(connection, names)
            expect("created", {code for code, _ in created.values()}, {0})
            expect("deleted", set(delete_topics(connection, list(names)).values()), {0})
        expect("create", create_topics(connection, {"after": (6, 2)})["after"][0], 0)
    offline.spawn()
    cluster.wait_until_ready()
    eventually("the same topics", lambda: has_same_topics(offline, busy))
    eventually("a snapshot is installed", lambda: "metadata snapshot installed" in offline.log_since(size))
    with offline.connect() as connection:
        expect("CreateTopics on the follower", create_topics(connection, {"again": (3, 3)})["again"][0], 0)


def has_same_topics(one: Node, other: Node) -> bool:
    """Return whether two nodes report the same topics.

    Both are queried each time, because ISR changes and preferred leader elections soon outdate an earlier response.
    """
    return one.metadata(None).topics == other.metadata(None).topics


def raft_log(node: Chronik) -> Path:
    """Return the newest file of a node's metadata log."""
    files = [path for path in (node.data_dir / "raft").iterdir() if path.is_file() and path.stat().st_size > 200]
    logs = [path for path in files if "snapshot" not in path.name and not path.name.startswith(".")]
    return max(logs, key=lambda path: path.name)


def test_torn_metadata_frame_is_truncated_and_a_corrupt_one_stops_the_node(cluster: Cluster) -> None:
    follower = cluster.followers()[0]
    with follower.connect() as connection:
        for number in range(20):
            create_topics(connection, {f"filler-{number}": (3, 3)})
    follower.kill()
    # Simulate an incomplete, unacknowledged write before a crash.
    path = raft_log(follower)
    original = path.read_bytes()
    path.write_bytes(original + bytes(37))
    follower.spawn()
    cluster.wait_until_ready()
    eventually("the follower has all topics again", lambda: has_same_topics(follower, cluster.leader()))
    follower.kill()
    path = raft_log(follower)
    original = path.read_bytes()
    flipped = bytearray(original)
    flipped[len(flipped) // 2] ^= 0x40
    path.write_bytes(flipped)
    size = follower.log_size()
    follower.spawn()
    eventually("the node stops", lambda: not follower.alive())
    line = follower.log_since(size)
    expect("the error names the file", path.name in line, True)
    expect("the error names a position", bool(re.search(r"\b(byte|position|offset)\D*\d+", line)), True)
    with cluster.leader().connect() as connection:
        expect("CreateTopics on the other nodes", create_topics(connection, {"without": (2, 2)})["without"][0], 0)


@contextlib.contextmanager
def small_disk(node: Chronik, size_mib: int) -> Iterator[None]:
    """Mount a small tmpfs as a node's data directory. At the end, kill the node and unmount it."""
    with SmallDisk(node.data_dir, size_mib << 20):
        try:
            yield
        finally:
            node.kill()


def fill(directory: Path) -> None:
    """Use up all free space of a disk."""
    with (directory / "ballast").open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(4096))


@pytest.mark.failure_detection
@pytest.mark.privileged
def test_node_follows_the_metadata_log_with_a_full_disk(binary: Path) -> None:
    with Cluster(binary) as cluster, small_disk(cluster.nodes[2], 16):
        node = cluster.nodes[2]
        cluster.start()
        fill(node.data_dir)
        with cluster.nodes[0].connect() as connection:
            for number in range(30):
                name = f"during-outage-{number}"
                expect("CreateTopics on another node", create_topics(connection, {name: (3, 2)})[name][0], 0)
        eventually("the full node has all topics", lambda: has_same_topics(node, cluster.nodes[0]))
        with node.connect() as connection:
            expect(
                "CreateTopics on the full node", create_topics(connection, {"after-full": (3, 3)})["after-full"][0], 0
            )


# With these settings, retention deletes nothing before the node is restarted.
FILL_SETTINGS = {
    "CHRONIK_LOG_SEGMENT_BYTES": str(1 << 20),
    "CHRONIK_LOG_RETENTION_BYTES": str(8 << 20),
    "CHRONIK_LOG_SEGMENT_DELETE_DELAY_MS": "0",
}
DELETE_SETTINGS = {"CHRONIK_LOG_RETENTION_CHECK_INTERVAL_MS": "500"}


def nearly_fill(nodes: list[Node], connection: wire.Connection, records: bytes) -> None:
    """Write until one of these nodes has 2 MiB left, which is more than one fetch returns.

    With `acks=all` the leader stays only slightly ahead of the followers, whose disks could not hold a larger backlog.
    """
    while all(os.statvfs(node.data_dir).f_bavail * 4096 > 2 << 20 for node in nodes):
        expect("written", wire.produce(connection, "filling", records)[0], 0)


def accepts(connection: wire.Connection, records: bytes) -> bool:
    """Return whether the leader of the topic `filling` accepts these records."""
    return wire.produce(connection, "filling", records, acks=1)[0] == 0


@pytest.mark.privileged
def test_node_killed_with_a_full_disk_frees_space_on_restart(binary: Path) -> None:
    records = wire.batch(bytes(50_000)).encode()
    with tempfile.TemporaryDirectory(prefix="chronik-full-") as directory:
        node = Chronik(binary, Path(directory) / "data")
        node.settings |= FILL_SETTINGS
        with small_disk(node, 32):
            node.start()
            with wire.Connection(node.bootstrap) as connection:
                expect("create", wire.create_topic(connection, "filling"), 0)
                # Fill the last page of the metadata log, so that the entries of the next start need a new page.
                number = 0
                while raft_log(node).stat().st_size % 4096 < 3850:
                    expect("create", wire.create_topic(connection, f"page-{number}"), 0)
                    number += 1
                while accepts(connection, records):
                    pass
            fill(node.data_dir)
            node.kill()
            node.settings |= DELETE_SETTINGS
            node.spawn()

            def accepts_records() -> bool:
                with wire.Connection(node.bootstrap) as connection:
                    return accepts(connection, records)

            eventually("the node accepts records again", accepts_records)


@pytest.mark.failure_detection
@pytest.mark.privileged
def test_replica_killed_with_a_full_disk_rejoins_the_isr(binary: Path) -> None:
    records = wire.batch(bytes(50_000)).encode()
    with Cluster(binary, settings=FILL_SETTINGS) as cluster, small_disk(cluster.nodes[2], 32):
        node = cluster.nodes[2]
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("create", create_topics(connection, {"filling": (3, 3)})["filling"][0], 0)
            await_on_all_nodes(cluster, "filling", expected_partitions(ROUND_ROBIN[:3]))
            nearly_fill([node], connection, records)
            node.kill()
            fill(node.data_dir)
            for number in range(30):
                name = f"during-outage-{number}"
                expect("CreateTopics on another node", create_topics(connection, {name: (3, 2)})[name][0], 0)
            node.settings |= DELETE_SETTINGS
            node.spawn()
            cluster.wait_until_ready()
            is_in_sync = lambda: 3 in node.metadata(["filling"]).topics["filling"][0].isr  # noqa: E731
            eventually("the node is in sync", is_in_sync)
            eventually("written", lambda: wire.produce(connection, "filling", wire.batch(b"value").encode())[0] == 0)


@pytest.mark.failure_detection
@pytest.mark.privileged
def test_all_nodes_killed_with_full_disks_free_space_on_restart(binary: Path) -> None:
    records = wire.batch(bytes(50_000)).encode()
    with Cluster(binary, settings=FILL_SETTINGS) as cluster, contextlib.ExitStack() as disks:
        for node in cluster.nodes:
            disks.enter_context(small_disk(node, 32))
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("create", create_topics(connection, {"filling": (3, 3)})["filling"][0], 0)
            await_on_all_nodes(cluster, "filling", expected_partitions(ROUND_ROBIN[:3]))
            nearly_fill(cluster.nodes, connection, records)
            # Retention stops at the high watermark, which cannot advance while the followers' disks are full.
            filled_at, checkpoints = time.time(), [node.data_dir / "chronik-checkpoint" for node in cluster.nodes]
            eventually("checkpoints", lambda: all(filled_at < path.stat().st_mtime for path in checkpoints))
            while accepts(connection, records):
                pass
        # A supervisor or an operator restarts them more than once.
        for settings in ({}, {}, DELETE_SETTINGS):
            for node in cluster.nodes:
                node.kill()
                fill(node.data_dir)
                node.settings |= settings
            for node in cluster.nodes:
                node.spawn()
            cluster.wait_until_ready()

        def all_in_sync() -> bool:
            partition = cluster.nodes[0].metadata(["filling"]).topics["filling"][0]
            with cluster.nodes[partition.leader - 1].connect() as connection:
                return accepts(connection, records) and sorted(partition.isr) == [1, 2, 3]

        eventually("all nodes accept records again", all_in_sync)


def test_invalid_bytes_on_the_raft_port_do_not_harm_the_cluster(cluster: Cluster) -> None:
    hello = b"CHRONIKR\x00\x01"
    inputs = [
        b"GET / HTTP/1.1\r\n\r\n",
        os.urandom(4096),
        hello + b"\xff" * 64,
        hello + (0x7FFFFFFF).to_bytes(4, "big") + bytes(4),
        b"CHRONIKR\x00\x63" + bytes(100),
        hello + (60_000).to_bytes(4, "big") + bytes(1000),
    ]
    held = []
    for port in cluster.raft_ports:
        for data in inputs * 5:
            with socket.create_connection(("localhost", port), timeout=10) as sender:
                sender.sendall(data)
        held += [socket.create_connection(("localhost", port), timeout=10) for _ in range(100)]
    with cluster.followers()[0].connect() as connection:
        expect("create", create_topics(connection, {"calm": (9, 3)})["calm"][0], 0)
    leader = cluster.leader()
    leader.kill()
    leader.spawn()
    cluster.wait_until_ready()
    for silent in held:
        silent.close()
    for node in cluster.nodes:
        resident_kib = int(re.findall(r"VmRSS:\s+(\d+)", Path(f"/proc/{node.pid()}/status").read_text())[0])
        expect("memory", resident_kib < 100_000, True)


# --- invalid configurations


def assert_start_fails(binary: Path, settings: dict[str, str], *parts: str) -> None:
    """Check that a node with these settings exits with one line that contains all `parts`."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")}
    done = subprocess.run(
        [str(binary.resolve())],
        env={**inherited, **settings},
        capture_output=True,
        text=True,
        timeout=90,
        check=False,
        cwd="/tmp",
    )
    expect(f"{settings} stops", done.returncode in (1, 2), True)
    lines = done.stderr.strip().splitlines()
    expect(f"{settings}: one line", len(lines), 1)
    for part in parts:
        if part not in lines[0]:
            raise AssertionError(f"{lines[0]!r} lacks {part!r}")


@pytest.mark.default
def test_incomplete_cluster_settings_fail_with_one_line(binary: Path) -> None:
    peers = "localhost:29092:29192,localhost:29093:29193,localhost:29094:29194"
    complete = {"CHRONIK_CLUSTER_ENABLED": "true", "CHRONIK_CLUSTER_PEERS": peers, "CHRONIK_NODE_ID": "1"}
    without = lambda name: {key: value for key, value in complete.items() if key != name}  # noqa: E731
    assert_start_fails(
        binary, without("CHRONIK_CLUSTER_ENABLED"), "CHRONIK_CLUSTER_PEERS", "CHRONIK_CLUSTER_ENABLED", "true"
    )
    assert_start_fails(binary, without("CHRONIK_CLUSTER_PEERS"), "CHRONIK_CLUSTER_PEERS", "host:kafka_port:raft_port")
    assert_start_fails(binary, without("CHRONIK_NODE_ID"), "CHRONIK_NODE_ID", "1, 2, 3")
    assert_start_fails(
        binary, {**complete, "CHRONIK_NODE_ID": "4"}, "CHRONIK_NODE_ID is '4'", "1, 2, 3", "4@host:kafka_port:raft_port"
    )
    assert_start_fails(
        binary, {**complete, "CHRONIK_NODE_ID": "2147483648"}, "CHRONIK_NODE_ID is '2147483648'", "2147483647"
    )
    assert_start_fails(binary, {**complete, "CHRONIK_NODE_ID": "-1"}, "CHRONIK_NODE_ID is '-1'", "2147483647")
    assert_start_fails(binary, {**complete, "CHRONIK_KAFKA_PORT": "29093"}, "CHRONIK_KAFKA_PORT is '29093'", "29092")
    twice = "localhost:29092:29192,localhost:29093:29192"
    assert_start_fails(binary, {**complete, "CHRONIK_CLUSTER_PEERS": twice}, "CHRONIK_CLUSTER_PEERS", "29192", "twice")
    large = "2147483648@localhost:1:2"
    assert_start_fails(
        binary, {**complete, "CHRONIK_CLUSTER_PEERS": large}, "CHRONIK_CLUSTER_PEERS", "2147483648", "2147483647"
    )
    assert_start_fails(
        binary, {**complete, "CHRONIK_CLUSTER_PEERS": "a:1"}, "CHRONIK_CLUSTER_PEERS", "host:kafka_port:raft_port"
    )


def test_node_with_a_different_peer_list_exits(binary: Path) -> None:
    with Cluster(binary) as cluster:
        wrong, other = cluster.nodes[2], free_ports(1)[0]
        right = wrong.settings["CHRONIK_CLUSTER_PEERS"]
        wrong.settings["CHRONIK_CLUSTER_PEERS"] = right.replace(str(cluster.raft_ports[0]), str(other))
        for node in cluster.nodes:
            node.spawn()
        eventually("the node with the different list exits", lambda: not wrong.alive())
        line = lines_of(wrong.log(), "chronik-server: ")
        expect("one line", len(line), 1)
        for part in ("CHRONIK_CLUSTER_PEERS", str(other), str(cluster.raft_ports[0]), "same list"):
            expect(f"the error contains {part}", part in line[0], True)
        cluster.wait_until_ready()
        fragment = "CHRONIK_CLUSTER_PEERS is '"
        eventually(
            "the other nodes log the mismatch too", lambda: all(fragment in node.log() for node in cluster.nodes[:2])
        )
        wrong.settings["CHRONIK_CLUSTER_PEERS"] = right
        wrong.spawn()
        cluster.wait_until_ready()


def test_second_node_with_a_duplicate_id_exits(binary: Path) -> None:
    # As with containers: every host uses the same ports, so that only the id is wrong.
    with Cluster(binary) as cluster:
        kafka_port, raft_port = free_ports(2)
        for number, node in enumerate(cluster.nodes, 1):
            node.port = kafka_port
            node.settings["CHRONIK_BIND"] = f"127.0.0.{number}"
            node.settings["CHRONIK_DATA_DIR"] = str(cluster.directory / f"host-{number}")
            node.settings["CHRONIK_CLUSTER_PEERS"] = ",".join(
                f"127.0.0.{other}:{kafka_port}:{raft_port}" for other in (1, 2, 3)
            )
        impostor = cluster.nodes[1]
        impostor.settings["CHRONIK_NODE_ID"] = "1"
        for node in cluster.nodes:
            node.spawn()
        eventually("the second node 1 stops", lambda: not impostor.alive())
        line = lines_of(impostor.log(), "chronik-server: ")
        expect("one line", len(line), 1)
        expect("the error names the correct setting", "set CHRONIK_NODE_ID=2" in line[0], True)
        expect("running nodes", [node.alive() for node in cluster.nodes], [True, False, True])


def test_data_directory_of_another_cluster_or_node_is_refused(binary: Path) -> None:
    with Cluster(binary) as cluster, Cluster(binary) as foreign:
        cluster.start()
        foreign.start()
        cluster.stop()
        foreign.stop()
        moved, settings = cluster.nodes[2], dict(cluster.nodes[2].settings)
        moved.settings["CHRONIK_DATA_DIR"] = str(foreign.nodes[2].data_dir)
        for node in cluster.nodes[:2]:
            node.spawn()
        for node in cluster.nodes[:2]:
            node.wait_until_ready()
        moved.spawn()
        eventually("a node of another cluster stops", lambda: not moved.alive())
        line = lines_of(moved.log(), "chronik-server: ")
        expect(
            "the error names the cause", len(line) == 1 and "cluster" in line[0] and "CHRONIK_DATA_DIR" in line[0], True
        )
        size = moved.log_size()
        moved.settings["CHRONIK_DATA_DIR"] = str(cluster.nodes[0].data_dir.parent / "copy")
        subprocess.run(["cp", "-r", str(foreign.nodes[0].data_dir), moved.settings["CHRONIK_DATA_DIR"]], check=True)
        moved.spawn()
        eventually("a node with another node's directory stops", lambda: not moved.alive())
        line = lines_of(moved.log_since(size), "chronik-server: ")
        expect("the error names the cause", len(line) == 1 and "node 1" in line[0], True)
        moved.settings = settings
        moved.spawn()
        cluster.wait_until_ready()


# --- how nodes reach each other


def test_replication_works_if_nodes_cannot_reach_the_advertised_addresses(binary: Path) -> None:
    nowhere = free_ports(1)[0]
    with Cluster(binary, settings={"CHRONIK_ADVERTISE": f"localhost:{nowhere}"}) as cluster:
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("create", create_topics(connection, {"orders": (3, 3)})["orders"], (0, None))
        write_everywhere(cluster, "orders")
        for node in cluster.nodes:
            reported = node.metadata([]).brokers
            expect("advertised addresses", reported, dict.fromkeys([1, 2, 3], ("localhost", nowhere)))


def test_followers_connect_although_clients_have_reached_max_connections(binary: Path) -> None:
    with Cluster(binary, settings={"CHRONIK_MAX_CONNECTIONS": "5"}) as cluster:
        cluster.start()
        first, returning = cluster.nodes[0], cluster.nodes[2]
        with first.connect() as connection, contextlib.ExitStack() as clients:
            # Its first partition is led by the first node.
            expect("create", create_topics(connection, {"orders": (3, 3)})["orders"], (0, None))
            for _ in range(100):
                clients.enter_context(socket.create_connection((first.host, first.port)))
            returning.kill()
            returning.spawn()
            records = wire.batch(b"value").encode()
            eventually("produce", lambda: wire.produce(connection, "orders", records, acks=-1)[0] == 0)
            await_same_segments(cluster.nodes, "orders", 0)


def test_all_channels_of_the_peers_connect_although_clients_have_reached_max_connections(binary: Path) -> None:
    """Share groups, dead-letter queues and links have connections of their own, besides those of replication."""
    no_topics = wire.compact_string("group") + wire.compact_array() + wire.NO_TAGS
    first_requests = {
        "Fetch": (wire.FETCH, 10, wire.fetch_body("absent", 0, 0)),
        "Produce": (wire.PRODUCE, 7, wire.produce_body("absent", wire.batch(b"value").encode())),
        "ReadShareGroupState": (84, 0, wire.NO_TAGS + no_topics),
        "DescribeLinks": (32001, 0, wire.NO_TAGS + wire.compact_string(None) + b"\0\1\1" + wire.NO_TAGS),
    }
    with Cluster(binary, settings={"CHRONIK_MAX_CONNECTIONS": "5"}) as cluster, contextlib.ExitStack() as connections:
        cluster.start()
        node = cluster.nodes[0]
        for _ in range(10):
            connections.enter_context(socket.create_connection((node.host, node.port)))
        # One peer has at most 23 channels.
        for name, (key, version, body) in [*first_requests.items()] * 6:
            peer = connections.enter_context(wire.Connection(node.bootstrap))
            peer.frame(wire.i16(key) + wire.i16(version) + wire.i32(1) + wire.string("chronik-replica-fetcher") + body)
            assert peer.socket.recv(4), f"the connection for {name} was closed"


def test_node_changes_its_address_while_the_others_run(cluster: Cluster) -> None:
    with cluster.nodes[0].connect() as connection:
        expect("create", create_topics(connection, {"kept": (3, 3)})["kept"], (0, None))
    moved = cluster.nodes[2]
    before = f"localhost:{moved.port}:{cluster.raft_ports[2]}"
    kafka_port, raft_port = free_ports(2)
    after = f"127.0.0.1:{kafka_port}:{raft_port}"
    for node in [moved, *cluster.nodes[:2]]:
        expect("exit code", node.stop(), 0)
        node.settings["CHRONIK_CLUSTER_PEERS"] = cluster.peers.replace(before, after)
        if node is moved:
            node.host, node.port = "127.0.0.1", kafka_port
        node.spawn()
        cluster.wait_until_ready()
        write_everywhere(cluster, "kept")
        for other in cluster.nodes:
            expect("the advertised address", other.metadata([]).brokers[moved.node_id], ("127.0.0.1", kafka_port))
    cluster.stop()
    sizes = [node.log_size() for node in cluster.nodes]
    cluster.start()
    write_everywhere(cluster, "kept")
    reported = [lines_of(node.log_since(size), "same list") for node, size in zip(cluster.nodes, sizes, strict=True)]
    expect("all lists are the same", reported, [[], [], []])
