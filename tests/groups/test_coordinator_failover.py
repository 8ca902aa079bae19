"""The coordinator of a group is killed repeatedly while its members consume and commit.

After each kill, every member must resume with the next coordinator, and every node must return offsets that are at
least the acknowledged commits. At the end no record may have been skipped, and the history of the group must satisfy
the rules of `group_history.py`. The last kill happens during a rebalance for a new member.
"""

from __future__ import annotations

import signal
import time
from collections import defaultdict
from dataclasses import replace
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, TopicPartition
from group_driver import Client, Group, find_client, find_coordinator

import wire
from checks import expect
from cluster import Cluster, Node, eventually

pytestmark = pytest.mark.chronik_only

SETTINGS = {
    "CHRONIK_MIN_INSYNC_REPLICAS": "2",
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "500",
    "CHRONIK_GROUP_MIN_SESSION_TIMEOUT_MS": "1000",
}
KILL_COUNT = 4
# Time limit for members to commit again. On a busy machine, sessions may expire meanwhile.
RESUME_TIMEOUT_S = 180.0
# With fewer, a member's commits might all have been acknowledged by the dead coordinator.
COMMITS_MIN = 3
# Two members for the whole test, and one that joins late.
MEMBERS_MAX = 3
DESCRIBE_GROUPS = 15
# The states of a rebalancing group, and the number of joins to try until a rebalance is observed.
REBALANCING = ("PreparingRebalance", "CompletingRebalance")
JOINS_MAX = 5
# Long enough that a group would be too slow if it waited for a session to expire.
LONG_SESSION_MS = 60_000


def describe_group(node: Node, group: str) -> tuple[str | None, int]:
    """Return the state and the member count of a group from its coordinator (DescribeGroups v0)."""
    with node.connect(5.0) as connection:
        reader = connection.request(DESCRIBE_GROUPS, 0, wire.array(wire.string(group)))
    reader.i32(), reader.i16(), reader.string()
    state = reader.string()
    reader.string(), reader.string()
    return state, reader.i32()


class ReplicatedGroup(Group):
    """A group on a cluster whose coordinators are killed."""

    replicas = 3

    def __init__(self, cluster: Cluster, logs: Path, client: Client, assignor: str) -> None:
        self.cluster = cluster
        broker_logs = [node.log_path for node in cluster.nodes]
        super().__init__(cluster.bootstrap, broker_logs, logs, client, assignor, static=False)
        self.commit_counts: dict[str, int] = defaultdict(int)

    def on_event(self, member: str, instance: str, event: dict) -> None:
        super().on_event(member, instance, event)
        if event["name"] == "committed":
            self.commit_counts[member] += 1

    def coordinator(self) -> Node:
        """Return the coordinator once all running nodes agree on it."""
        named: set[int] = set()

        def agree() -> bool:
            named.clear()
            named.update(find_coordinator(node, self.topic) for node in self.cluster.running())
            return len(named) == 1 and named <= {node.node_id for node in self.cluster.running()}

        eventually("the nodes name one coordinator", agree)
        return next(node for node in self.cluster.nodes if node.node_id in named)

    def await_progress(self) -> None:
        """Wait until every member has new acknowledged commits, and each partition has one owner."""
        before = dict(self.commit_counts)
        names = [member.name for member in self.members]

        def has_progressed() -> bool:
            counts = {name: self.commit_counts[name] - before.get(name, 0) for name in names}
            with self.lock:
                owner_counts = {partition: len(owners) for partition, owners in self.history.owners().items()}
            expect("members that commit nothing", [name for name in names if counts[name] < COMMITS_MIN], [])
            expect("owners of each partition", owner_counts, dict.fromkeys(range(self.partitions), 1))
            return True

        eventually("all members make progress", has_progressed, RESUME_TIMEOUT_S)

    def assert_no_commit_is_lost(self) -> None:
        """Check through each running node that the committed offsets are at least those acknowledged before."""
        for node in self.cluster.running():
            with self.lock:
                acknowledged = dict(self.history.acknowledged)
            reported = self.committed_offsets(node)
            smaller = {
                p: (reported.get(p), offset) for p, offset in acknowledged.items() if reported.get(p, -1) < offset
            }
            expect(f"offsets by node {node.node_id} that are smaller than acknowledged", smaller, {})

    def committed_offsets(self, node: Node) -> dict[int, int]:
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
        for node in self.cluster.nodes:

            def is_in_sync(node: Node = node) -> bool:
                reported = node.metadata(topics).topics
                return all(len(found.isr) == 3 for topic in topics for found in reported[topic])

            eventually(f"node {node.node_id} reports all replicas in sync", is_in_sync)

    def kill_coordinator(self, victim: Node) -> None:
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

    def join_until_rebalancing(self) -> Node:
        """Add a member, and return the coordinator during the rebalance. Retry if the rebalance ends unobserved."""
        for _ in range(JOINS_MAX):
            self.join()
            deadline = time.monotonic() + RESUME_TIMEOUT_S
            state, member_count = None, 0
            while member_count < MEMBERS_MAX:
                expect(f"another member joins: {state}, {member_count}", time.monotonic() < deadline, True)
                # The group's partition may move back to its preferred leader meanwhile.
                coordinator = self.coordinator()
                state, member_count = describe_group(coordinator, self.topic)
                if state in REBALANCING:
                    print(f"# {self.name}: the last kill happens in state {state}", flush=True)
                    return coordinator
            late = self.members.pop()
            late.signal(signal.SIGTERM)
            late.wait()
            self.gone(late.name)
            self.await_progress()
        raise AssertionError(f"{self.name}: no rebalance was observed in {JOINS_MAX} joins")

    def chaos(self) -> None:
        self.join()
        self.join()
        self.await_progress()
        self.all_in_sync()
        for _ in range(KILL_COUNT - 1):
            self.kill_coordinator(self.coordinator())
        self.kill_coordinator(self.join_until_rebalancing())
        self.await_progress()


class GroupWithDeparture(ReplicatedGroup):
    """A member leaves, and the coordinator dies before its partitions are reassigned."""

    session_ms = LONG_SESSION_MS

    def chaos(self) -> None:
        for _ in range(MEMBERS_MAX):
            self.join()
        self.await_progress()
        self.all_in_sync()
        victim = self.coordinator()
        leaver = self.members.pop()
        leaver.signal(signal.SIGTERM)
        leaver.wait()
        self.gone(leaver.name)
        self.kill_coordinator(victim)
        self.await_progress()


def run(kind: type[ReplicatedGroup], binary: Path, logs: Path, client_name: str, assignor: str) -> None:
    client = replace(find_client(client_name, assignor), members_max=MEMBERS_MAX)
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        kind(cluster, logs, client, assignor).run()


@pytest.mark.parametrize(
    ("client_name", "assignor"),
    [
        ("confluent", "cooperative-sticky"),
        pytest.param("confluent", "range", marks=pytest.mark.long),
        pytest.param("kafka-python", "range", marks=pytest.mark.long),
    ],
)
def test_members_resume_and_keep_their_offsets_after_coordinator_kills(
    binary: Path, logs: Path, client_name: str, assignor: str
) -> None:
    run(ReplicatedGroup, binary, logs, client_name, assignor)


def test_new_coordinator_does_not_wait_for_a_member_that_has_left(binary: Path, logs: Path) -> None:
    """The members have long sessions. The group loses one of them and its coordinator at the same time."""
    run(GroupWithDeparture, binary, logs / "left", "kafka-python", "range")
