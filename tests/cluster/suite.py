"""Clusters of three real nodes: what they agree on, what they write, and what they survive.

suite.py --binary target/release/chronik-server --libs DIRECTORY-OF-KAFKA-JARS [PART-OF-A-NAME]
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import itertools
import os
import re
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from ports import free_ports

import kafka_tools
import report
import wire
from cluster import (
    CLUSTERS_AT_ONCE,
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
from report import expect

BINARY = Path("target/release/chronik-server")
LIBS = ""
NOT_LEADER, TOPIC_EXISTS, INVALID_FACTOR, UNKNOWN_TOPIC = 6, 36, 38, 3
INCREMENTAL_ALTER_CONFIGS, DESCRIBE_CONFIGS, DELETE_RECORDS = 44, 32, 21

# The table of nine partitions on three nodes.
ROUND_ROBIN = [[[1, 2, 3], [2, 3, 1], [3, 1, 2]][index % 3] for index in range(9)]


def table(replicas: list[list[int]]) -> list[Partition]:
    """Partitions that are led by their first replica and wholly in sync."""
    return [Partition(0, nodes[0], nodes, nodes) for nodes in replicas]


def tool(node: Node, main: str, *arguments: str) -> str:
    """Run one of Kafka's own tools against one node; its output."""
    if not LIBS or not Path(LIBS).is_dir():
        raise report.Skip("no jars of Kafka are given")
    return kafka_tools.run(Path(LIBS), main, node.bootstrap, *arguments)


def describe(node: Node, topics: str) -> dict[str, list[tuple[int, list[int], list[int]]]]:
    """Leader, replicas and ISR of each partition of some topics by kafka-topics --describe."""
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


def everywhere(cluster: Cluster, topic: str, wanted: list[Partition]) -> None:
    """All nodes come to say this of a topic; the node that was asked to make it says so at once.

    Leaders that have moved are back where they are preferred after five seconds or, if that meets another change, ten.
    """
    # The first topic is told to who names it only. Who names others has them made.
    asked = [topic] if topic == "__meta" else None
    for node in cluster.running():

        def same(node: Node = node) -> bool:
            got = node.metadata(asked).topics.get(topic)
            if got != wanted:
                raise AssertionError(f"{got}")
            return True

        eventually(f"node {node.node_id} knows {topic}", same)


def lines_of(text: str, words: str) -> list[str]:
    return [line for line in text.splitlines() if words in line]


def wrote(node: Node, words: str, times: int) -> None:
    """A node has written a line so many times. It writes its log beside its work: what it has answered comes soon."""
    eventually(f"node {node.node_id} writes {words!r}", lambda: len(lines_of(node.log(), words)) >= times)
    expect(f"times that node {node.node_id} wrote {words!r}", len(lines_of(node.log(), words)), times)


# --- one cluster that works


def started_together_they_form_one_cluster() -> None:
    with Cluster(BINARY) as cluster:
        started = time.monotonic()
        cluster.start()
        print(f"# ready after {time.monotonic() - started:.2f} s", flush=True)
        seen = [node.metadata(None) for node in cluster.nodes]
        for about in seen:
            expect("brokers", sorted(about.brokers), [1, 2, 3])
            expect("cluster id", about.cluster_id, seen[0].cluster_id)
            expect("controller", about.controller, cluster.leader().node_id)
            expect("addresses", about.brokers, {n.node_id: ("localhost", n.port) for n in cluster.nodes})
            expect("topics", about.topics, {})
        everywhere(cluster, "__meta", table([[1, 2, 3]]))
        for node in cluster.nodes:
            expect("data directory", (cluster.directory / f"chronik-data-{node.node_id}").is_dir(), True)
        cluster.stop()


def the_table_is_round_robin_on_every_node() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        with cluster.leader().connect() as leader:
            outcome = create_topics(leader, {"orders": (9, 3), "single": (3, 1)})
            expect("create", {name: code for name, (code, _) in outcome.items()}, {"orders": 0, "single": 0})
        everywhere(cluster, "orders", table(ROUND_ROBIN))
        everywhere(cluster, "single", table([[1], [2], [3]]))
        rows = [(nodes[0], nodes, nodes) for nodes in ROUND_ROBIN]
        expect("leaders", sorted(row[0] for row in rows), [1, 1, 1, 2, 2, 2, 3, 3, 3])
        with ThreadPoolExecutor(3) as threads:
            described = list(threads.map(lambda node: describe(node, "orders|single"), cluster.nodes))
        for node, topics in zip(cluster.nodes, described, strict=True):
            expect(f"kafka-topics on node {node.node_id}", topics["orders"], rows)
            expect("RF 1", topics["single"], [(1, [1], [1]), (2, [2], [2]), (3, [3], [3])])


def kafka_python_sees_the_same_on_every_node() -> None:
    # Only this case needs the client.
    client: Any = importlib.import_module("kafka.admin")
    with Cluster(BINARY) as cluster:
        cluster.start()
        for number, node in enumerate(cluster.nodes):
            admin = client.KafkaAdminClient(bootstrap_servers=node.bootstrap)
            admin.create_topics([client.NewTopic(f"made-{number}", 9, 3)])
            admin.close()
        for number in range(3):
            # The controller has answered; the others may be a moment behind.
            everywhere(cluster, f"made-{number}", table(ROUND_ROBIN))
        for node in cluster.nodes:
            admin = client.KafkaAdminClient(bootstrap_servers=node.bootstrap)
            for number in range(3):
                (about,) = admin.describe_topics([f"made-{number}"])
                rows = sorted(about["partitions"], key=lambda p: p.get("partition_index", p.get("partition", 0)))
                got = [
                    (
                        row.get("leader_id", row.get("leader")),
                        list(row.get("replica_nodes", row.get("replicas"))),
                        list(row.get("isr_nodes", row.get("isr"))),
                    )
                    for row in rows
                ]
                expect(f"made-{number} on node {node.node_id}", got, [(n[0], n, n) for n in ROUND_ROBIN])
            about_cluster = admin.describe_cluster()
            brokers = about_cluster["brokers"]
            expect("brokers", sorted(b.get("node_id", b.get("broker_id")) for b in brokers), [1, 2, 3])
            expect("controller", about_cluster["controller_id"], cluster.leader().node_id)
            admin.close()


def the_log_says_what_people_look_for() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        leader = cluster.leader()
        follower = cluster.followers()[0]
        with follower.connect() as connection:
            expect("create", create_topics(connection, {"orders": (9, 3)})["orders"][0], 0)
            metadata(connection, ["invoices"])
        everywhere(cluster, "orders", table(ROUND_ROBIN))
        everywhere(cluster, "invoices", table(ROUND_ROBIN[:3]))
        for words in [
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
            wrote(leader, f" INFO {words}", 1)
        for words in [
            "Topic 'invoices' not found, attempting auto-creation",
            "Auto-creating topic 'invoices' in cluster mode with 3 peers",
            "Successfully auto-created topic 'invoices' with 3 partitions and replication factor 3",
        ]:
            wrote(follower, f" INFO {words}", 1)
        skipped = (
            "✓ Skipping metadata initialization - this node is a Raft follower "
            "(will receive metadata via Raft replication)"
        )
        for node in cluster.nodes:
            for topic, count in (("orders", 9), ("invoices", 3)):
                for index in range(count):
                    words = f" INFO Assigned partition {topic}/{index} to node {index % 3 + 1} (leader)"
                    wrote(node, words, 1)
            wrote(node, skipped, 0 if node is leader else 1)
            if node is not leader:
                expect("followers propose nothing", lines_of(node.log(), "Proposed Raft metadata"), [])


def any_node_takes_any_request() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        for round_number in range(3):
            order = [*cluster.nodes[round_number:], *cluster.nodes[:round_number]]
            connections = [node.connect() for node in order]
            first, second, third = connections
            name = f"round-{round_number}"
            expect("create", create_topics(first, {name: (3, 3)})[name], (0, None))
            expect("seen where it was made", metadata(first, [name]).topics[name], table(ROUND_ROBIN[:3]))
            expect("made again", create_topics(second, {name: (3, 3)})[name][0], TOPIC_EXISTS)
            expect("grown", grow_topic(third, name, 6), 0)
            expect("seen where it was grown", len(metadata(third, [name]).topics[name]), 6)
            expect("not grown to less", grow_topic(second, name, 5), 37)
            expect("deleted", delete_topics(second, [name]), {name: 0})
            expect("gone", delete_topics(first, [name]), {name: UNKNOWN_TOPIC})
            expect("the first topic, deleted", delete_topics(third, ["__meta"]), {"__meta": 0})
            everywhere(cluster, "__meta", table([[1, 2, 3]]))
            expect("made anew", create_topics(third, {name: (1, 1)})[name], (0, None))
            code, text = create_topics(first, {f"{name}-wide": (1, 4)})[f"{name}-wide"]
            expect("more replicas than nodes", (code, "4" in (text or ""), "3" in (text or "")), (38, True, True))
            for connection in connections:
                connection.socket.close()


def small_topics_have_leaders_on_all_nodes() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        together = {f"together-{number}": (1, 3) for number in range(30)}
        with cluster.nodes[0].connect() as connection:
            made = create_topics(connection, together)
            for number in range(30):
                made |= create_topics(connection, {f"single-{number}": (1, 1)})
            expect("created", {code for code, _ in made.values()}, {0})
            found = metadata(connection, None).topics
        leaders = [found[name][0].leader for name in made]
        # One leads the first topic too.
        expect("leaders", sorted(leaders.count(node) for node in (1, 2, 3)), [20, 20, 20])


def the_log_says_who_changed_a_topic() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        asked = cluster.followers()[0]
        with asked.connect() as connection:
            expect("create", create_topics(connection, {"told": (3, 3)})["told"], (0, None))
            expect("extend", grow_topic(connection, "told", 6), 0)
            expect("delete", delete_topics(connection, ["told"]), {"told": 0})
            host, port = connection.socket.getsockname()[:2]
        client = f"for client 'raw-suite' at {f'[{host}]' if ':' in host else host}:{port}"
        for words in [
            "Created topic 'told' with 3 partitions and replication factor 3",
            "Extended topic 'told' to 6 partitions",
            "Deleted topic 'told'",
        ]:
            for node in cluster.nodes:
                wrote(node, f" INFO {words} {client}", 1 if node is asked else 0)


def the_log_says_who_deleted_records() -> None:
    with Cluster(BINARY, [1]) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        with node.connect() as connection:
            wire.new_topic(connection, "told")
            expect("produce", wire.produce(connection, "told", wire.batch(b"a", b"b").encode(), acks=-1)[0], 0)
            before_1 = wire.array(wire.string("told") + wire.array(wire.i32(0) + wire.i64(1)))
            connection.ask(DELETE_RECORDS, 0, before_1 + wire.i32(60_000))
        wrote(
            node, " INFO told-0 starts at offset 1 now, no longer at 0: records were deleted for client 'raw-suite'", 1
        )


def the_log_says_what_retention_deleted() -> None:
    with Cluster(BINARY, [1], settings={"CHRONIK_LOG_RETENTION_CHECK_INTERVAL_MS": "200"}) as cluster:
        cluster.start()
        (node,) = cluster.nodes
        batch = wire.batch(b"a", b"b").encode()
        for topic, name, value, why in [("old", "ms", "1", "are older than"), ("large", "bytes", "0", "exceed")]:
            with node.connect() as connection:
                expect("create", wire.create_topic(connection, topic, configs={f"retention.{name}": value}), 0)
                expect("produce", wire.produce(connection, topic, batch, acks=-1), (0, 0))
            deleted = f" INFO Deleted 1 segments ({len(batch)} bytes) of {topic}-0, which starts at offset 2 now"
            wrote(node, f"{deleted}: 1 {why} retention.{name}={value}", 1)


def any_legal_id_and_address_will_do() -> None:
    ids = [0, 7, 2_147_483_647]
    with Cluster(BINARY, ids, {"CHRONIK_BIND": "127.0.0.1"}, host="127.0.0.1") as cluster:
        cluster.start()
        with cluster.nodes[2].connect() as connection:
            expect("create", create_topics(connection, {"ids": (3, 3)})["ids"], (0, None))
        everywhere(cluster, "ids", table([[0, 7, 2_147_483_647], [7, 2_147_483_647, 0], [2_147_483_647, 0, 7]]))
        about = cluster.nodes[0].metadata([])
        expect("addresses", about.brokers, {node.node_id: ("127.0.0.1", node.port) for node in cluster.nodes})
        cluster.leader().kill()
        with next(cluster.running()).connect() as connection:
            expect("two decide", create_topics(connection, {"two": (1, 1)})["two"], (0, None))


def one_two_or_five_nodes_are_a_cluster_too() -> None:
    for ids in ([1], [1, 2], [1, 2, 3, 4, 5]):
        with Cluster(BINARY, ids) as cluster:
            cluster.start()
            count = len(ids)
            with cluster.nodes[-1].connect() as connection:
                made = create_topics(connection, {"wide": (count, count), "wider": (1, count + 1)})
            expect("created", {name: code for name, (code, _) in made.items()}, {"wide": 0, "wider": INVALID_FACTOR})
            everywhere(cluster, "wide", table([ids[at:] + ids[:at] for at in range(count)]))
            everywhere(cluster, "__meta", table([ids[:3]]))
            cluster.stop()
            cluster.start()
            everywhere(cluster, "wide", table([ids[at:] + ids[:at] for at in range(count)]))


def racks_and_advertised_addresses_count() -> None:
    with Cluster(BINARY, settings={"CHRONIK_NUM_PARTITIONS": "5", "CHRONIK_REPLICATION_FACTOR": "2"}) as cluster:
        for node, rack in zip(cluster.nodes, ("near", "near", "far"), strict=True):
            node.settings |= {"CHRONIK_RACK": rack, "CHRONIK_ADVERTISE": f"127.0.0.1:{node.port}"}
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("create", create_topics(connection, {"spread": (6, 2)})["spread"], (0, None))
            metadata(connection, ["auto"])
            about = metadata(connection, None)
        expect("addresses", about.brokers, {node.node_id: ("127.0.0.1", node.port) for node in cluster.nodes})
        expect("each partition is in both racks", [3 in p.replicas for p in about.topics["spread"]], [True] * 6)
        auto = [(len(partition.replicas), partition.error) for partition in about.topics["auto"]]
        expect("defaults", auto, [(2, 0)] * 5)


def records_and_groups_work_across_nodes() -> None:
    # Only this case and one other need the client.
    kafka: Any = importlib.import_module("kafka")

    with Cluster(BINARY) as cluster:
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
        expect("and not again", [message.value for message in again], [])
        again.close()


def lag_is_complete_wherever_partitions_are() -> None:
    # Only a few cases need the client.
    kafka: Any = importlib.import_module("kafka")

    http_ports = free_ports(3)
    with Cluster(BINARY) as cluster:
        for node, port in zip(cluster.nodes, http_ports, strict=True):
            node.settings["CHRONIK_HTTP_PORT"] = str(port)
        cluster.start()
        with cluster.leader().connect() as connection:
            expect("create", create_topics(connection, {"alone": (6, 1)})["alone"][0], 0)
        producer = kafka.KafkaProducer(bootstrap_servers=cluster.bootstrap.split(","))
        for future in [producer.send("alone", b"x", partition=number % 6) for number in range(60)]:
            future.get(30)
        producer.close()
        # Of ten records in each of six partitions the group has read four in three of them.
        consumer = kafka.KafkaConsumer(bootstrap_servers=cluster.bootstrap.split(","), group_id="slow")
        read = [kafka.TopicPartition("alone", index) for index in range(3)]
        consumer.assign(read)
        for partition in read:
            consumer.seek(partition, 4)
        consumer.commit({partition: kafka.OffsetAndMetadata(4, "", -1) for partition in read})
        consumer.close()

        def told(name: str) -> float:
            """The sum over all nodes, each of which tells of the groups that it coordinates."""
            labels = r'\{consumergroup="slow",topic="alone"\}'
            texts = [
                urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30).read() for port in http_ports
            ]
            return sum(
                float(value) for text in texts for value in re.findall(f"^{name}{labels} (.+)$", text.decode(), re.M)
            )

        eventually("lag", lambda: told("kafka_consumergroup_lag_sum") == 18)
        eventually("the others", lambda: told("chronik_consumergroup_uncommitted_records") == 30)


def internal_topics_are_made_as_asked_for() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        with cluster.followers()[0].connect() as connection:
            expect("create", create_topics(connection, {"__consumer_offsets": (4, 2)})["__consumer_offsets"][0], 0)
        everywhere(cluster, "__consumer_offsets", table([[2, 3], [3, 1], [1, 2], [2, 3]]))


def configs_change_through_followers() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        follower = cluster.followers()[0]
        if INCREMENTAL_ALTER_CONFIGS not in wire.advertised_keys(follower.bootstrap):
            raise report.Skip("configs cannot be changed yet")
        with follower.connect() as connection:
            expect("create", create_topics(connection, {"set": (1, 3)})["set"][0], 0)
        about = ["--entity-type", "topics", "--entity-name", "set"]
        cluster.catch_up()
        tool(follower, kafka_tools.CONFIGS, "--alter", "--add-config", "retention.ms=4321", *about)
        cluster.catch_up()
        for node in cluster.nodes:
            text = tool(node, kafka_tools.CONFIGS, "--describe", *about)
            expect(f"node {node.node_id} knows the config", "retention.ms=4321" in text, True)


def the_quorum_is_told_on_every_node() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()

        def ask(node: Node, what: str) -> str:
            return tool(node, kafka_tools.METADATA_QUORUM, "describe", what)

        def is_told_by(node: Node) -> bool:
            leader = cluster.leader().node_id
            status, replication = ask(node, "--status"), ask(node, "--replication")
            expect("leader", re.findall(r"LeaderId:\s+(\d+)", status), [str(leader)])
            expect("lag", re.findall(r"MaxFollowerLag:\s+(\d+)", status), ["0"])
            for port in cluster.raft_ports:
                expect("endpoints", f"CONTROLLER://localhost:{port}" in status, True)
            rows = re.findall(r"^(\d+)\s+\S+\s+(\d+)\s+(\d+)\s+(\S+)\s+(\d+)\s+(\w+)", replication, re.M)
            expect("nodes", sorted(int(row[0]) for row in rows), [1, 2, 3])
            expect("leader's row", [int(row[0]) for row in rows if row[5] == "Leader"], [leader])
            expect("ends", len({row[1] for row in rows}), 1)
            return True

        # A follower may still be writing the entries that found the cluster.
        for node in cluster.nodes:
            eventually(f"node {node.node_id} tells the quorum", partial(is_told_by, node))


def only_leaders_serve_partitions() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("create", create_topics(connection, {"served": (3, 1)})["served"][0], 0)
        everywhere(cluster, "served", table([[1], [2], [3]]))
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


def restarts_change_nothing() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        with cluster.nodes[1].connect() as connection:
            expect("create", create_topics(connection, {"kept": (9, 3)})["kept"][0], 0)
        everywhere(cluster, "kept", table(ROUND_ROBIN))
        cluster_id = cluster.nodes[0].metadata([]).cluster_id
        for node in cluster.nodes:
            wrote(node, "Assigned partition kept/", 9)
        sizes = {node.node_id: node.log_size() for node in cluster.nodes}

        def check(how: str) -> None:
            everywhere(cluster, "kept", table(ROUND_ROBIN))
            for node in cluster.nodes:
                expect(f"{how}: cluster id", node.metadata([]).cluster_id, cluster_id)
                told = lines_of(node.log_since(sizes[node.node_id]), "Assigned partition kept/")
                expect(f"{how}: nothing is assigned twice on node {node.node_id}", told, [])

        cluster.stop()
        cluster.start()
        check("all together")
        for node in cluster.nodes:
            expect("exit code", node.stop(), 0)

            def is_fenced(node: Node = node) -> bool:
                return node.node_id not in next(cluster.running()).in_service()

            eventually("fenced", is_fenced)
            others = [other for other in cluster.nodes if other is not node]
            with others[0].connect() as connection:
                name = f"without-{node.node_id}"
                expect("two of three decide", create_topics(connection, {name: (2, 2)})[name], (0, None))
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


def a_day_with_one_node_away_is_an_ordinary_one() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        away = cluster.nodes[1]
        away.kill()
        eventually("fenced", lambda: all(away.node_id not in node.in_service() for node in cluster.running()))
        with cluster.nodes[0].connect() as connection:
            made = create_topics(connection, {"meanwhile": (9, 3), "wide": (1, 4)})
            expect(
                "created", {name: code for name, (code, _) in made.items()}, {"meanwhile": 0, "wide": INVALID_FACTOR}
            )
            expect("extended", grow_topic(connection, "meanwhile", 12), 0)
            metadata(connection, ["auto"])
            connection.ask(wire.FIND_COORDINATOR, 1, wire.string("group") + wire.i8(0))
            found = metadata(connection, None).topics
        for topic, count in (("meanwhile", 12), ("auto", 3), ("__consumer_offsets", 50)):
            replicas = [(sorted(state.replicas), sorted(state.isr)) for state in found[topic]]
            expect(f"replicas and ISRs of {topic}", replicas, [([1, 2, 3], [1, 3])] * count)
            led = [state.leader == next(node for node in state.replicas if node != 2) for state in found[topic]]
            expect(f"the first in service leads {topic}", led, [True] * count)
        away.spawn()
        cluster.wait_until_ready()
        everywhere(cluster, "meanwhile", table((ROUND_ROBIN * 2)[:12]))
        everywhere(cluster, "auto", table(ROUND_ROBIN[:3]))
        # What was made then survives the loss of another node.
        cluster.nodes[2].kill()
        records = wire.batch(b"value").encode()

        def is_written() -> bool:
            leader = away.metadata(["meanwhile"]).topics["meanwhile"][2].leader
            with cluster.nodes[leader - 1].connect() as connection:
                return wire.produce(connection, "meanwhile", records, partition=2)[0] == 0

        eventually("the partition of the lost node is written to", is_written)


def nodes_may_start_far_apart() -> None:
    with Cluster(BINARY) as cluster:
        third, second, first = cluster.nodes[2], cluster.nodes[1], cluster.nodes[0]
        words = "Waiting for a majority of the cluster's nodes"
        third.spawn()
        eventually("a node alone says that it waits", lambda: lines_of(third.log(), words))
        time.sleep(1)
        expect("and does", (third.alive(), is_up(third)), (True, False))
        waiting = lines_of(third.log(), words)
        expect("it says so once", len(waiting), 1)
        expect("and names whom", all(str(port) in waiting[0] for port in cluster.raft_ports[:2]), True)
        first.spawn()
        cluster.wait_until_ready()
        with first.connect() as connection:
            expect("two decide", create_topics(connection, {"early": (2, 2)})["early"], (0, None))
        time.sleep(3)
        second.spawn()
        cluster.wait_until_ready()
        expect("one cluster", len({node.metadata([]).cluster_id for node in cluster.nodes}), 1)
        everywhere(cluster, "early", table([[1, 3], [3, 1]]))
        with second.connect() as connection:
            expect("three serve", create_topics(connection, {"late": (9, 3)})["late"], (0, None))
        everywhere(cluster, "late", table(ROUND_ROBIN))


# --- faults


def the_leader_dies_amid_two_hundred_topics() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        leader, (asked, _) = cluster.leader(), cluster.followers()
        outcomes: dict[str, int | None] = {}
        begun = threading.Event()

        def create(part: range) -> None:
            with asked.connect() as connection:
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
        expect("calls answered", sum(code is not None for code in outcomes.values()), 200)
        made = [name for name, code in outcomes.items() if code == 0]
        print(f"# {len(made)} of 200 made, {took_s:.1f} s after the kill", flush=True)
        expect("topics made", len(made), 200)
        leader.spawn()
        cluster.wait_until_ready()
        for node in cluster.nodes:
            about = node.metadata(None)
            for name in made:
                replicas = [len(state.replicas) for state in about.topics.get(name, [])]
                factor = 3 if int(name.split("-")[1]) % 2 else 2
                expect(f"{name} on node {node.node_id}", replicas, [factor] * 3)
        for node in (node for node in cluster.nodes if node is not leader):
            for name in made:
                told = lines_of(node.log(), f"Assigned partition {name}/0 to")
                expect(f"times that node {node.node_id} assigned {name}", len(told) <= 1, True)


def a_leader_that_sleeps_is_replaced() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        leader, (first, second) = cluster.leader(), cluster.followers()
        os.kill(leader.pid(), signal.SIGSTOP)
        try:

            def is_fenced() -> bool:
                return leader.node_id not in first.in_service()

            eventually("it is fenced", is_fenced)
            with second.connect() as connection:
                expect("two decide", create_topics(connection, {"asleep": (2, 2)})["asleep"], (0, None))
        finally:
            os.kill(leader.pid(), signal.SIGCONT)
        cluster.wait_until_ready()
        with leader.connect() as connection:
            expect("it follows", create_topics(connection, {"awake": (3, 3)})["awake"], (0, None))
        eventually("it knows all", lambda: tells_the_same(leader, first))
        expect("another leads", cluster.leader() is not leader, True)


def brokers_are_fenced_once_and_return_once() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()

        def said(node: Node, positions: dict[Node, int]) -> list[str]:
            """What the controllers have said of a node, without saying the same twice.

            Another node may lead meanwhile, so that all logs are read; their lines begin with the time. A proposal that
            waits for a slow disk is made again after half a second, and said again.
            """
            lines = "".join(each.log_since(position) for each, position in positions.items()).splitlines()
            words = re.findall(rf"(?:F|Unf)encing broker {node.node_id}\b", "\n".join(sorted(lines)))
            return [change for change, _ in itertools.groupby(words)]

        def is_fenced(node: Node) -> bool:
            return all(node.node_id not in other.in_service() for other in cluster.running())

        def returns(node: Node, positions: dict[Node, int]) -> None:
            cluster.wait_until_ready()
            wanted = [f"Fencing broker {node.node_id}", f"Unfencing broker {node.node_id}"]
            eventually("it returns", lambda: said(node, positions) == wanted)
            time.sleep(1)
            expect("fenced once, until it returns", said(node, positions), wanted)

        def await_words(words: str, positions: dict[Node, int]) -> None:
            eventually(words, lambda: any(words in each.log_since(position) for each, position in positions.items()))

        for node in cluster.nodes:
            await_words(f"Unfencing broker {node.node_id}", dict.fromkeys(cluster.nodes, 0))
        for index, node in enumerate(cluster.followers()):
            sizes = {each: each.log_size() for each in cluster.nodes}
            node.kill() if index else node.stop()
            eventually("it is fenced", lambda: is_fenced(node))  # noqa: B023
            await_words(f"Fencing broker {node.node_id}: its process has ended", sizes)
            # Beyond the session timeout, which ends too.
            time.sleep(2.5)
            expect("and no more is said of it", said(node, sizes), [f"Fencing broker {node.node_id}"])
            node.spawn()
            returns(node, sizes)
        node = cluster.followers()[0]
        sizes = {each: each.log_size() for each in cluster.nodes}
        others = [other for other in cluster.nodes if other is not node]
        node.fall_asleep()
        try:
            eventually("it is fenced", lambda: all(node.node_id not in o.in_service() for o in others))
        finally:
            os.kill(node.pid(), signal.SIGCONT)
        returns(node, sizes)


def a_follower_far_behind_catches_up_by_snapshot() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        away, busy = cluster.followers()
        expect("exit code", away.stop(), 0)
        size = away.log_size()
        with busy.connect() as connection:
            for part in range(55):
                names = {f"brief-{part}-{number}": (1, 1) for number in range(100)}
                made = create_topics(connection, names)
                expect("made", {code for code, _ in made.values()}, {0})
                expect("deleted", set(delete_topics(connection, list(names)).values()), {0})
            expect("create", create_topics(connection, {"after": (6, 2)})["after"][0], 0)
        away.spawn()
        cluster.wait_until_ready()
        eventually("the same topics", lambda: tells_the_same(away, busy))
        eventually("a snapshot was taken", lambda: "metadata snapshot installed" in away.log_since(size))
        with away.connect() as connection:
            expect("and it works", create_topics(connection, {"again": (3, 3)})["again"][0], 0)


def tells_the_same(one: Node, other: Node) -> bool:
    """Whether two nodes know the same topics. Both are asked each time: replicas come back into the ISR and preferred
    leaders into their office meanwhile, so that what was told once is soon no longer so."""
    return one.metadata(None).topics == other.metadata(None).topics


def raft_log(node: Chronik) -> Path:
    """The newest file of a node's metadata log."""
    files = [path for path in (node.data_dir / "raft").iterdir() if path.is_file() and path.stat().st_size > 200]
    logs = [path for path in files if "snapshot" not in path.name and not path.name.startswith(".")]
    return max(logs, key=lambda path: path.name)


def a_torn_frame_is_cut_and_a_flipped_byte_stops_the_node() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        follower = cluster.followers()[0]
        with follower.connect() as connection:
            for number in range(20):
                create_topics(connection, {f"filler-{number}": (3, 3)})
        follower.kill()
        # What a crash leaves of a write that was not finished, and that nobody was told of.
        path = raft_log(follower)
        whole = path.read_bytes()
        path.write_bytes(whole + bytes(37))
        follower.spawn()
        cluster.wait_until_ready()
        eventually("it has all again", lambda: tells_the_same(follower, cluster.leader()))
        follower.kill()
        path = raft_log(follower)
        whole = path.read_bytes()
        flipped = bytearray(whole)
        flipped[len(flipped) // 2] ^= 0x40
        path.write_bytes(flipped)
        size = follower.log_size()
        follower.spawn()
        eventually("the node stops", lambda: not follower.alive())
        line = follower.log_since(size)
        expect("it names the file", path.name in line, True)
        expect("and a place in it", bool(re.search(r"\b(byte|position|offset)\D*\d+", line)), True)
        with cluster.leader().connect() as connection:
            expect("the others go on", create_topics(connection, {"without": (2, 2)})["without"][0], 0)


@contextlib.contextmanager
def small_disk(node: Chronik, size_mib: int) -> Iterator[None]:
    """A disk of its own for a node's data, which is gone with the node."""
    node.data_dir.mkdir(parents=True)
    mount = ["mount", "-t", "tmpfs", "-o", f"size={size_mib}m", "tmpfs", str(node.data_dir)]
    if subprocess.run(mount, capture_output=True, check=False).returncode != 0:
        raise report.Skip("this user may not mount a small disk")
    try:
        yield
    finally:
        node.kill()
        subprocess.run(["umount", str(node.data_dir)], check=True)


def fill(directory: Path) -> None:
    """Leave no room on a disk."""
    with (directory / "ballast").open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(4096))


def a_full_disk_under_the_metadata_log() -> None:
    with Cluster(BINARY) as cluster, small_disk(cluster.nodes[2], 16):
        node = cluster.nodes[2]
        cluster.start()
        fill(node.data_dir)
        with cluster.nodes[0].connect() as connection:
            for number in range(30):
                name = f"meanwhile-{number}"
                expect("the others decide", create_topics(connection, {name: (3, 2)})[name][0], 0)
        eventually("it follows without room", lambda: tells_the_same(node, cluster.nodes[0]))
        with node.connect() as connection:
            expect("and decides with them", create_topics(connection, {"room": (3, 3)})["room"][0], 0)


# Nothing is deleted before the node has been started anew.
FILLS = {
    "CHRONIK_LOG_SEGMENT_BYTES": str(1 << 20),
    "CHRONIK_LOG_RETENTION_BYTES": str(8 << 20),
    "CHRONIK_LOG_SEGMENT_DELETE_DELAY_MS": "0",
}
DELETES = {"CHRONIK_LOG_RETENTION_CHECK_INTERVAL_MS": "500"}


def nearly_fill(nodes: list[Node], connection: wire.Connection, records: bytes) -> None:
    """Write until one of these nodes has 2 MiB left, which is more than is fetched at once.

    With all acknowledgements, so that the leader has little that the others have not: it would not fit on their disks.
    """
    while all(os.statvfs(node.data_dir).f_bavail * 4096 > 2 << 20 for node in nodes):
        expect("written", wire.produce(connection, "filling", records)[0], 0)


def takes(connection: wire.Connection, records: bytes) -> bool:
    """Whether the leader of the topic that fills the disk takes these records."""
    return wire.produce(connection, "filling", records, acks=1)[0] == 0


def a_node_that_is_killed_with_a_full_disk_makes_room_by_itself() -> None:
    records = wire.batch(bytes(50_000)).encode()
    with tempfile.TemporaryDirectory(prefix="chronik-full-") as directory:
        node = Chronik(BINARY, Path(directory) / "data")
        node.settings |= FILLS
        with small_disk(node, 32):
            node.start()
            with wire.Connection(node.bootstrap) as connection:
                expect("create", wire.create_topic(connection, "filling"), 0)
                # Until the last page of the metadata log has no room for what a start writes.
                number = 0
                while raft_log(node).stat().st_size % 4096 < 3850:
                    expect("create", wire.create_topic(connection, f"page-{number}"), 0)
                    number += 1
                while takes(connection, records):
                    pass
            fill(node.data_dir)
            node.kill()
            node.settings |= DELETES
            node.spawn()

            def takes_records() -> bool:
                with wire.Connection(node.bootstrap) as connection:
                    return takes(connection, records)

            eventually("it takes records again", takes_records)


def a_replica_that_is_killed_with_a_full_disk_comes_back_into_sync() -> None:
    records = wire.batch(bytes(50_000)).encode()
    with Cluster(BINARY, settings=FILLS) as cluster, small_disk(cluster.nodes[2], 32):
        node = cluster.nodes[2]
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("create", create_topics(connection, {"filling": (3, 3)})["filling"][0], 0)
            everywhere(cluster, "filling", table(ROUND_ROBIN[:3]))
            nearly_fill([node], connection, records)
            node.kill()
            fill(node.data_dir)
            for number in range(30):
                name = f"meanwhile-{number}"
                expect("the others decide", create_topics(connection, {name: (3, 2)})[name][0], 0)
            node.settings |= DELETES
            node.spawn()
            cluster.wait_until_ready()
            is_in_sync = lambda: 3 in node.metadata(["filling"]).topics["filling"][0].isr  # noqa: E731
            eventually("it is in sync", is_in_sync)
            eventually("written", lambda: wire.produce(connection, "filling", wire.batch(b"value").encode())[0] == 0)


def nodes_that_are_all_killed_with_full_disks_make_room_by_themselves() -> None:
    records = wire.batch(bytes(50_000)).encode()
    with Cluster(BINARY, settings=FILLS) as cluster, contextlib.ExitStack() as disks:
        for node in cluster.nodes:
            disks.enter_context(small_disk(node, 32))
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("create", create_topics(connection, {"filling": (3, 3)})["filling"][0], 0)
            everywhere(cluster, "filling", table(ROUND_ROBIN[:3]))
            nearly_fill(cluster.nodes, connection, records)
            while takes(connection, records):
                pass
        # Whoever starts them anew does so more than once.
        for settings in ({}, {}, DELETES):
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
                return takes(connection, records) and sorted(partition.isr) == [1, 2, 3]

        eventually("all of them take records again", all_in_sync)


def hostile_bytes_on_the_raft_port() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
        hello = b"CHRONIKR\x00\x01"
        attacks = [
            b"GET / HTTP/1.1\r\n\r\n",
            os.urandom(4096),
            hello + b"\xff" * 64,
            hello + (0x7FFFFFFF).to_bytes(4, "big") + bytes(4),
            b"CHRONIKR\x00\x63" + bytes(100),
            hello + (60_000).to_bytes(4, "big") + bytes(1000),
        ]
        held = []
        for port in cluster.raft_ports:
            for attack in attacks * 5:
                with socket.create_connection(("localhost", port), timeout=10) as attacker:
                    attacker.sendall(attack)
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


# --- configurations that cannot work


def stopped(settings: dict[str, str], *parts: str) -> None:
    """A node with these settings ends by itself with one line that holds all parts."""
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")}
    done = subprocess.run(
        [str(BINARY.resolve())],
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


def half_configurations_stop_with_one_line() -> None:
    peers = "localhost:29092:29192,localhost:29093:29193,localhost:29094:29194"
    whole = {"CHRONIK_CLUSTER_ENABLED": "true", "CHRONIK_CLUSTER_PEERS": peers, "CHRONIK_NODE_ID": "1"}
    without = lambda name: {key: value for key, value in whole.items() if key != name}  # noqa: E731
    stopped(without("CHRONIK_CLUSTER_ENABLED"), "CHRONIK_CLUSTER_PEERS", "CHRONIK_CLUSTER_ENABLED", "true")
    stopped(without("CHRONIK_CLUSTER_PEERS"), "CHRONIK_CLUSTER_PEERS", "host:kafka_port:raft_port")
    stopped(without("CHRONIK_NODE_ID"), "CHRONIK_NODE_ID", "1, 2, 3")
    stopped({**whole, "CHRONIK_NODE_ID": "4"}, "CHRONIK_NODE_ID is '4'", "1, 2, 3", "4@host:kafka_port:raft_port")
    stopped({**whole, "CHRONIK_NODE_ID": "2147483648"}, "CHRONIK_NODE_ID is '2147483648'", "2147483647")
    stopped({**whole, "CHRONIK_NODE_ID": "-1"}, "CHRONIK_NODE_ID is '-1'", "2147483647")
    stopped({**whole, "CHRONIK_KAFKA_PORT": "29093"}, "CHRONIK_KAFKA_PORT is '29093'", "29092")
    twice = "localhost:29092:29192,localhost:29093:29192"
    stopped({**whole, "CHRONIK_CLUSTER_PEERS": twice}, "CHRONIK_CLUSTER_PEERS", "29192", "twice")
    large = "2147483648@localhost:1:2"
    stopped({**whole, "CHRONIK_CLUSTER_PEERS": large}, "CHRONIK_CLUSTER_PEERS", "2147483648", "2147483647")
    stopped({**whole, "CHRONIK_CLUSTER_PEERS": "a:1"}, "CHRONIK_CLUSTER_PEERS", "host:kafka_port:raft_port")


def a_list_that_disagrees_stops_the_node() -> None:
    with Cluster(BINARY) as cluster:
        wrong, other = cluster.nodes[2], free_ports(1)[0]
        right = wrong.settings["CHRONIK_CLUSTER_PEERS"]
        wrong.settings["CHRONIK_CLUSTER_PEERS"] = right.replace(str(cluster.raft_ports[0]), str(other))
        for node in cluster.nodes:
            node.spawn()
        eventually("the odd one out stops", lambda: not wrong.alive())
        line = lines_of(wrong.log(), "chronik-server: ")
        expect("one line", len(line), 1)
        for part in ("CHRONIK_CLUSTER_PEERS", str(other), str(cluster.raft_ports[0]), "same list"):
            expect(f"it says {part}", part in line[0], True)
        cluster.wait_until_ready()
        words = "CHRONIK_CLUSTER_PEERS is '"
        eventually("the others say it too", lambda: all(words in node.log() for node in cluster.nodes[:2]))
        wrong.settings["CHRONIK_CLUSTER_PEERS"] = right
        wrong.spawn()
        cluster.wait_until_ready()


def an_id_that_is_used_twice_stops_the_second_node() -> None:
    # As with containers: every host uses the same ports, so that only the id is wrong.
    with Cluster(BINARY) as cluster:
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
        expect("it says what to write", "set CHRONIK_NODE_ID=2" in line[0], True)
        expect("the others go on", [node.alive() for node in cluster.nodes], [True, False, True])


def a_data_directory_remembers_whose_it_is() -> None:
    with Cluster(BINARY) as cluster, Cluster(BINARY) as stranger:
        cluster.start()
        stranger.start()
        cluster.stop()
        stranger.stop()
        moved, settings = cluster.nodes[2], dict(cluster.nodes[2].settings)
        moved.settings["CHRONIK_DATA_DIR"] = str(stranger.nodes[2].data_dir)
        for node in cluster.nodes[:2]:
            node.spawn()
        for node in cluster.nodes[:2]:
            node.wait_until_ready()
        moved.spawn()
        eventually("a node of another cluster stops", lambda: not moved.alive())
        line = lines_of(moved.log(), "chronik-server: ")
        expect("it says why", len(line) == 1 and "cluster" in line[0] and "CHRONIK_DATA_DIR" in line[0], True)
        size = moved.log_size()
        moved.settings["CHRONIK_DATA_DIR"] = str(cluster.nodes[0].data_dir.parent / "copy")
        subprocess.run(["cp", "-r", str(stranger.nodes[0].data_dir), moved.settings["CHRONIK_DATA_DIR"]], check=True)
        moved.spawn()
        eventually("a node with another's directory stops", lambda: not moved.alive())
        line = lines_of(moved.log_since(size), "chronik-server: ")
        expect("it says why", len(line) == 1 and "node 1" in line[0], True)
        moved.settings = settings
        moved.spawn()
        cluster.wait_until_ready()


# --- how nodes reach each other


def records_are_replicated_though_nodes_cannot_reach_what_clients_are_told() -> None:
    nowhere = free_ports(1)[0]
    with Cluster(BINARY, settings={"CHRONIK_ADVERTISE": f"localhost:{nowhere}"}) as cluster:
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("create", create_topics(connection, {"orders": (3, 3)})["orders"], (0, None))
        write_everywhere(cluster, "orders")
        for node in cluster.nodes:
            told = node.metadata([]).brokers
            expect("what clients are told", told, dict.fromkeys([1, 2, 3], ("localhost", nowhere)))


def clients_leave_room_for_other_nodes() -> None:
    with Cluster(BINARY, settings={"CHRONIK_MAX_CONNECTIONS": "5"}) as cluster:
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


def a_node_moves_to_another_address_while_the_others_run() -> None:
    with Cluster(BINARY) as cluster:
        cluster.start()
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
                expect("told", other.metadata([]).brokers[moved.node_id], ("127.0.0.1", kafka_port))
        cluster.stop()
        sizes = [node.log_size() for node in cluster.nodes]
        cluster.start()
        write_everywhere(cluster, "kept")
        told = [lines_of(node.log_since(size), "same list") for node, size in zip(cluster.nodes, sizes, strict=True)]
        expect("all lists are the same", told, [[], [], []])


CASES: list[Callable[[], None]] = [
    half_configurations_stop_with_one_line,
    started_together_they_form_one_cluster,
    the_table_is_round_robin_on_every_node,
    kafka_python_sees_the_same_on_every_node,
    the_log_says_what_people_look_for,
    any_node_takes_any_request,
    small_topics_have_leaders_on_all_nodes,
    the_log_says_who_changed_a_topic,
    the_log_says_who_deleted_records,
    the_log_says_what_retention_deleted,
    any_legal_id_and_address_will_do,
    one_two_or_five_nodes_are_a_cluster_too,
    racks_and_advertised_addresses_count,
    records_and_groups_work_across_nodes,
    lag_is_complete_wherever_partitions_are,
    internal_topics_are_made_as_asked_for,
    configs_change_through_followers,
    the_quorum_is_told_on_every_node,
    only_leaders_serve_partitions,
    restarts_change_nothing,
    a_day_with_one_node_away_is_an_ordinary_one,
    nodes_may_start_far_apart,
    the_leader_dies_amid_two_hundred_topics,
    a_leader_that_sleeps_is_replaced,
    brokers_are_fenced_once_and_return_once,
    a_follower_far_behind_catches_up_by_snapshot,
    a_torn_frame_is_cut_and_a_flipped_byte_stops_the_node,
    a_full_disk_under_the_metadata_log,
    a_node_that_is_killed_with_a_full_disk_makes_room_by_itself,
    a_replica_that_is_killed_with_a_full_disk_comes_back_into_sync,
    nodes_that_are_all_killed_with_full_disks_make_room_by_themselves,
    hostile_bytes_on_the_raft_port,
    a_list_that_disagrees_stops_the_node,
    an_id_that_is_used_twice_stops_the_second_node,
    a_data_directory_remembers_whose_it_is,
    records_are_replicated_though_nodes_cannot_reach_what_clients_are_told,
    clients_leave_room_for_other_nodes,
    a_node_moves_to_another_address_while_the_others_run,
]


def main() -> int:
    """Run the cases that are asked for."""
    global BINARY, LIBS
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=str(BINARY))
    parser.add_argument("--libs", default=os.environ.get("KAFKA_LIBS", ""))
    parser.add_argument("only", nargs="?", default="")
    options = parser.parse_args()
    BINARY, LIBS = Path(options.binary), options.libs
    if Path(LIBS).is_dir():
        kafka_tools.start(Path(LIBS))
    named = [(case.__name__.replace("_", " "), case) for case in CASES]
    return report.run(named, options.only.replace("_", " "), CLUSTERS_AT_ONCE)


if __name__ == "__main__":
    sys.exit(main())
