"""A rolling restart of three nodes under load causes only delays for applications.

Two librdkafka producers with default retries, one idempotent and one not, and a group of two consumers run through the
graceful restart of every node, including the controller. No error may reach the application, no acknowledged record may
be missing, and with idempotence no record may be duplicated. Each leader or ISR change must be logged once, on one
node, with its cause.
"""

from __future__ import annotations

import re
import time
from pathlib import Path

import probes
import pytest
from workload import PARTITIONS, Member, Producer, all_in_sync, led_by, read_all

import changes
from checks import expect
from cluster import Cluster, Node, create_topics, eventually

pytestmark = [
    pytest.mark.suite("cluster-rolling"),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3"}


def await_return(node: Node, topics: list[str]) -> None:
    """Wait for a restarted node as the manual describes."""
    if probes.await_in_sync(node):
        lagging = [state for topic in topics for state in node.describe(topic) if node.node_id not in state.isr]
        expect("a node that reports in sync is in every ISR", lagging, [])


def test_rolling_restart_loses_no_record_and_logs_each_change_once(binary: Path) -> None:
    topics = ["careful", "default"]
    with Cluster(binary, settings=SETTINGS) as cluster:
        probes.enable(cluster.nodes)
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            created = create_topics(connection, {topic: (PARTITIONS, 3) for topic in topics})
            expect("CreateTopics", [created[topic][0] for topic in topics], [0, 0])
        # A consumer reports an error if it reaches a node that does not know its topic yet.
        all_in_sync(cluster, topics)
        producers = [Producer(cluster.bootstrap, "careful", True), Producer(cluster.bootstrap, "default", False)]
        members = [Member(cluster, "careful") for _ in range(2)]
        for thread in [*(producer.thread for producer in producers), *(member.thread for member in members)]:
            thread.start()
        eventually("the group reads", lambda: all(member.seen for member in members))
        for producer in producers:
            # A client retries InitProducerId every 500 ms until it is connected, which delays its first records.
            producer.spans_s.clear()
        for node in cluster.nodes:
            position = node.log_size()
            node.stop()
            result = re.search(r"Handed over all leaderships in (\d+) ms", node.log_since(position))
            expect("the node logs its handover", result is not None, True)
            print(f"# node {node.node_id} handed over in {result.group(1) if result else '?'} ms", flush=True)
            # Two nodes have committed the handover; the third may apply it a moment later.
            eventually("the node leads no partition", lambda node=node: led_by(cluster, topics)[node.node_id] == 0)  # type: ignore[misc]
            node.spawn()
            await_return(node, topics)
            all_in_sync(cluster, [*topics, "__consumer_offsets"])
        eventually(
            "the preferred leaders are back",
            lambda: sorted(led_by(cluster, topics).values()) == [4, 4, 4],
            60,
        )
        time.sleep(1)
        for producer in producers:
            producer.stopping.set()
            producer.thread.join(90)
        sent = producers[0].sent_count
        eventually("the group has read everything", lambda: len(set().union(*[m.seen for m in members])) == sent)
        for member in members:
            member.stopping.set()
            member.thread.join(30)
        for producer in producers:
            what = "with idempotence" if producer.idempotent else "without"
            worst = sorted(producer.took_s())[-3:]
            print(
                f"# {what}: {len(producer.acknowledged)} acknowledged, slowest "
                + ", ".join(f"{took * 1000:.0f}" for took in worst)
                + " ms",
                flush=True,
            )
            expect(f"no error {what}", producer.errors, [])
            expect(f"every record is acknowledged {what}", len(producer.acknowledged), producer.sent_count)
            found = read_all(cluster.nodes[0].bootstrap, producer.topic)
            expect(f"acknowledged records that are missing {what}", producer.missing_from(found), {})
            if producer.idempotent:
                expect("distinct records", len(set(found.values())), len(found))
        expect("no error reaches the group", [error for member in members for error in member.errors], [])
        logs = {node.node_id: node.log_path for node in cluster.nodes}
        expect("changes that are not logged exactly once", changes.wrongly_logged(logs), [])
        found_leaders = {
            f"{topic}-{index}": partition.leader
            for topic, partitions in cluster.nodes[0].metadata(topics).topics.items()
            for index, partition in enumerate(partitions)
        }
        expect("changes that are not logged", changes.unlogged_changes(logs, found_leaders), [])
        lines = list(changes.logged_changes(logs))
        expect("both leader and ISR changes are logged", {line.is_leader_change for line in lines}, {True, False})
        causes = {line.cause for line in lines if line.what.startswith("Leader of")}
        planned = {f"broker {node.node_id} is stopping" for node in cluster.nodes} | {"it is the preferred leader"}
        expect("unexpected causes", sorted(causes - planned), [])
