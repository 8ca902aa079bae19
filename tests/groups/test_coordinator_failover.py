"""The coordinator of a group is killed repeatedly while its members consume and commit.

After each kill, every member must resume with the next coordinator, and every node must return offsets that are at
least the acknowledged commits. At the end no record may have been skipped, and the history of the group must satisfy
the rules of `group_history.py`. The last kill happens during a rebalance for a new member.
"""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path

import pytest
from group_driver import find_client
from replicated_group import RESUME_TIMEOUT_S, ReplicatedGroup

import wire
from checks import expect
from cluster import Cluster
from kafka_cluster import AnyNode

pytestmark = [
    pytest.mark.suite("cluster-groups", processes=4),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

SETTINGS = {
    "CHRONIK_MIN_INSYNC_REPLICAS": "2",
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "500",
    "CHRONIK_GROUP_MIN_SESSION_TIMEOUT_MS": "1000",
}
KILL_COUNT = 4
# Two members for the whole test, and one that joins late.
MEMBERS_MAX = 3
DESCRIBE_GROUPS = 15
# The states of a rebalancing group, and the number of joins to try until a rebalance is observed.
REBALANCING = ("PreparingRebalance", "CompletingRebalance")
JOINS_MAX = 5
# Long enough that a group would be too slow if it waited for a session to expire.
LONG_SESSION_MS = 60_000


def describe_group(node: AnyNode, group: str) -> tuple[str | None, int]:
    """Return the state and the member count of a group from its coordinator (DescribeGroups v0)."""
    with node.connect(5.0) as connection:
        reader = connection.request(DESCRIBE_GROUPS, 0, wire.array(wire.string(group)))
    reader.i32(), reader.i16(), reader.string()
    state = reader.string()
    reader.string(), reader.string()
    return state, reader.i32()


class GroupWithKills(ReplicatedGroup):
    """The coordinator is killed several times, and at last during a rebalance."""

    def join_until_rebalancing(self) -> AnyNode:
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
            self.leave(self.members[-1])
            self.await_progress()
        raise AssertionError(f"{self.name}: no rebalance was observed in {JOINS_MAX} joins")

    def chaos(self) -> None:
        self.join()
        self.join()
        self.await_progress()
        self.all_in_sync()
        for _ in range(KILL_COUNT - 1):
            self.kill_and_restart(self.coordinator())
        self.kill_and_restart(self.join_until_rebalancing())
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
        self.leave(self.members[-1])
        self.kill_and_restart(victim)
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
@pytest.mark.default(failure="classic-groups")
def test_members_resume_and_keep_their_offsets_after_coordinator_kills(
    binary: Path, logs: Path, client_name: str, assignor: str
) -> None:
    run(GroupWithKills, binary, logs, client_name, assignor)


def test_new_coordinator_does_not_wait_for_a_member_that_has_left(binary: Path, logs: Path) -> None:
    """The members have long sessions. The group loses one of them and its coordinator at the same time."""
    run(GroupWithDeparture, binary, logs / "left", "kafka-python", "range")
