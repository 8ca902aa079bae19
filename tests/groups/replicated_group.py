"""A group on three nodes of Chronik or Apache Kafka, with the steps and checks that failover tests share."""

from __future__ import annotations

import signal
import time
from collections import defaultdict
from collections.abc import Sequence
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, TopicPartition
from group_driver import Client, Group, Process

from checks import expect
from cluster import Cluster, eventually
from kafka_cluster import AnyNode, KafkaCluster, find_coordinator

# Time limit for members to commit again. On a busy machine, sessions may expire meanwhile.
RESUME_TIMEOUT_S = 180.0
# With fewer, a member's commits might all have been acknowledged by the dead coordinator.
COMMITS_MIN = 3


class ReplicatedGroup(Group):
    """A group on a cluster whose nodes are killed."""

    replicas = 3

    def __init__(self, cluster: Cluster | KafkaCluster, logs: Path, client: Client, assignor: str) -> None:
        self.nodes: Sequence[AnyNode] = cluster.nodes
        broker_logs = [node.log_path for node in cluster.nodes]
        super().__init__(cluster.bootstrap, broker_logs, logs, client, assignor, static=False)
        self.commit_counts: dict[str, int] = defaultdict(int)

    def on_event(self, member: str, instance: str, event: dict) -> None:
        super().on_event(member, instance, event)
        if event["name"] == "committed" or (event["name"] == "offsets_committed" and event["success"]):
            self.commit_counts[member] += 1

    def running(self) -> list[AnyNode]:
        """Return the running nodes."""
        return [node for node in self.nodes if node.alive()]

    def leave(self, member: Process) -> None:
        """Shut down a member gracefully."""
        self.members.remove(member)
        member.signal(signal.SIGTERM)
        member.wait()
        self.gone(member.name)

    def coordinator(self) -> AnyNode:
        """Return the coordinator once all running nodes agree on it."""
        named: set[int] = set()

        def agree() -> bool:
            named.clear()
            named.update(find_coordinator(node, self.topic) for node in self.running())
            return len(named) == 1 and named <= {node.node_id for node in self.running()}

        eventually("the nodes name one coordinator", agree)
        return next(node for node in self.nodes if node.node_id in named)

    def await_progress(self) -> None:
        """Wait until every member that is not paused has new acknowledged commits, and each partition has one owner."""
        before = dict(self.commit_counts)
        names = [member.name for member in self.members if not member.is_asleep]

        def has_progressed() -> bool:
            if exited := [member.name for member in self.members if not member.alive()]:
                raise RuntimeError(f"{exited} exited; see the logs in {self.directory}")
            counts = {name: self.commit_counts[name] - before.get(name, 0) for name in names}
            with self.lock:
                owner_counts = {partition: len(owners) for partition, owners in self.history.owners().items()}
            expect("members that commit nothing", [name for name in names if counts[name] < COMMITS_MIN], [])
            expect("owners of each partition", owner_counts, dict.fromkeys(range(self.partitions), 1))
            return True

        eventually("all members make progress", has_progressed, RESUME_TIMEOUT_S)

    def assert_no_commit_is_lost(self) -> None:
        """Check through each running node that the committed offsets are at least those acknowledged before."""
        for node in self.running():
            with self.lock:
                acknowledged = dict(self.history.acknowledged)
            reported = self.committed_offsets(node)
            smaller = {
                p: (reported.get(p), offset) for p, offset in acknowledged.items() if reported.get(p, -1) < offset
            }
            expect(f"offsets by node {node.node_id} that are smaller than acknowledged", smaller, {})

    def committed_offsets(self, node: AnyNode) -> dict[int, int]:
        """Fetch the committed offsets, bootstrapping from this node."""
        consumer = Consumer({"bootstrap.servers": node.bootstrap, "group.id": self.topic})
        partitions = [TopicPartition(self.topic, index) for index in range(self.partitions)]
        found: dict[int, int] = {}

        def has_offsets() -> bool:
            try:
                found.update(
                    (partition.partition, partition.offset) for partition in consumer.committed(partitions, timeout=10)
                )
            except KafkaException as error:
                raise AssertionError(str(error)) from error
            return True

        try:
            eventually(f"node {node.node_id} returns the committed offsets", has_offsets)
        finally:
            consumer.close()
        return found

    def all_in_sync(self) -> None:
        """Wait until every node reports all replicas of the topic and of `__consumer_offsets` as in sync."""
        topics = [self.topic, "__consumer_offsets"]
        for node in self.nodes:

            def is_in_sync(node: AnyNode = node) -> bool:
                reported = node.metadata(topics).topics
                return all(len(found.isr) == 3 for topic in topics for found in reported[topic])

            eventually(f"node {node.node_id} reports all replicas in sync", is_in_sync)

    def kill_and_restart(self, victim: AnyNode) -> None:
        """Kill a node, wait until all members resume, and restart it."""
        began = time.monotonic()
        victim.kill()
        successor = self.coordinator()
        expect("the killed node is still the coordinator", successor is victim, False)
        self.await_progress()
        took_s = time.monotonic() - began
        self.assert_no_commit_is_lost()
        print(f"# {self.name}: node {victim.node_id} killed, all members resumed after {took_s:.1f} s", flush=True)
        victim.spawn()
        victim.wait_until_ready()
        self.all_in_sync()
        self.assert_no_commit_is_lost()
