"""Groups of the consumer protocol (KIP-848) on three nodes under load, with Java, confluent-kafka and franz-go.

After each step, every member must commit and each partition must have one owner. At the end, the history of the group
must satisfy the rules of `group_history.py`. The default run mixes the clients in one group.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from consumer_protocol_group import CLIENT_NAMES, RANGE, UNIFORM, ConsumerProtocolGroup, three_nodes
from group_driver import Process
from group_requests import CLASSIC_MEMBER, CONSUMER_MEMBER, Error, describe

from checks import expect
from cluster import Cluster, eventually
from kafka_cluster import KafkaCluster
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("groups-consumer-protocol", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
    pytest.mark.heavy,
]

CONFIGS = {
    "group.consumer.session.timeout.ms": "6000",
    "group.consumer.min.session.timeout.ms": "6000",
    "group.initial.rebalance.delay.ms": "500",
    "group.consumer.heartbeat.interval.ms": "500",
    "group.consumer.min.heartbeat.interval.ms": "500",
}
KAFKA_CONFIGS = {"group.consumer.assignment.interval.ms": "0"}
# The classic assignors, by the name that each client uses.
EAGER = {"java": "Range", "confluent": "range", "franz": "range"}
COOPERATIVE = {"java": "CooperativeSticky", "confluent": "cooperative-sticky", "franz": "cooperative-sticky"}

GROUPS = [
    pytest.param(CLIENT_NAMES, UNIFORM, id="mixed-uniform"),
    pytest.param(CLIENT_NAMES[::-1], RANGE, id="mixed-range", marks=pytest.mark.long),
    *(pytest.param((name,) * 3, UNIFORM, id=f"{name}-uniform", marks=pytest.mark.long) for name in CLIENT_NAMES),
]


@pytest.fixture
def nodes(
    request: pytest.FixtureRequest, is_kafka: bool, kafka_libs: Path, group_logs: Path
) -> Iterator[Cluster | KafkaCluster]:
    """A running cluster of Chronik, or of Kafka with `--kafka`."""
    binary = None if is_kafka else request.getfixturevalue("binary")
    with three_nodes(binary, kafka_libs, CONFIGS | (KAFKA_CONFIGS if is_kafka else {})) as cluster:
        yield cluster
        for node in cluster.nodes:
            (group_logs / node.log_path.name).write_bytes(node.log_path.read_bytes())


@pytest.fixture
def group_logs(request: pytest.FixtureRequest, logs: Path) -> Path:
    """A directory for the logs of one test's nodes and members."""
    directory = logs / request.node.name
    directory.mkdir(exist_ok=True)
    return directory


class GroupWithMemberFaults(ConsumerProtocolGroup):
    """Members join, hang, die and leave."""

    def chaos(self) -> None:
        for client in self.clients:
            self.add(client)
            self.await_progress()
        for member in self.members:
            member.sleep()
            # The others get its partitions when its session expires. It then has to join again.
            self.await_progress()
            member.wake()
            self.await_progress()
        dying, leaving = self.members[:2]
        self.members.remove(dying)
        dying.kill()
        self.add(self.clients[-1])
        self.await_progress()
        self.leave(leaving)
        self.await_progress()


class GroupWithNodeFaults(ConsumerProtocolGroup):
    """The coordinator is killed just after a member has left, and then the leader of a consumed partition."""

    def chaos(self) -> None:
        for client in (*self.clients, self.clients[-1]):
            self.add(client)
        self.await_progress()
        self.all_in_sync()
        coordinator = self.coordinator()
        self.leave(self.members[-1])
        self.kill_and_restart(coordinator)

        coordinator = self.coordinator()
        leaders = {partition.leader for partition in coordinator.metadata([self.topic]).topics[self.topic]}
        others = [node for node in self.nodes if node.node_id in leaders and node is not coordinator]
        self.kill_and_restart(others[0] if others else coordinator)
        self.await_progress()


class MigratingGroup(ConsumerProtocolGroup):
    """A rolling restart moves the members to the consumer protocol, and another one moves them back."""

    def __init__(
        self, cluster: Cluster | KafkaCluster, logs: Path, clients: tuple[str, ...], classic_assignors: dict[str, str]
    ) -> None:
        super().__init__(cluster, logs, clients, UNIFORM)
        self.classic_assignors = classic_assignors
        self.schemas = Schemas()

    def chaos(self) -> None:
        for client in self.clients:
            self.add(client, self.classic_assignors[client])
        self.await_progress()
        self.await_member_types(consumer_count=0)
        for restarted, member in enumerate(list(self.members), 1):
            self.restart(member, self.assignor)
            self.await_member_types(restarted)
        for restarted, member in enumerate(list(self.members), 1):
            self.restart(member, self.classic_assignors[member.client.name])
            self.await_member_types(len(self.members) - restarted)
        self.assert_no_commit_is_lost()

    def restart(self, member: Process, assignor: str) -> None:
        """Replace a member by one of the same client."""
        self.leave(member)
        self.add(member.client.name, assignor)
        self.await_progress()

    def await_member_types(self, consumer_count: int) -> None:
        """Wait until this many members use the consumer protocol. Without any, the group must be a classic one."""
        types = [CLASSIC_MEMBER] * (len(self.members) - consumer_count) + [CONSUMER_MEMBER] * consumer_count
        expected = (Error.NONE, types) if consumer_count else (Error.GROUP_ID_NOT_FOUND, [])

        def is_described() -> bool:
            group = describe(self.schemas, self.coordinator().bootstrap, self.topic)
            found = sorted(member["MemberType"] for member in group["Members"])
            expect("error and member types", (group["ErrorCode"], found), expected)
            return True

        eventually(f"{consumer_count} members use the consumer protocol", is_described)


@pytest.mark.parametrize(("clients", "assignor"), GROUPS)
def test_history_is_valid_while_members_join_hang_die_and_leave(
    nodes: Cluster | KafkaCluster, group_logs: Path, clients: tuple[str, ...], assignor: str
) -> None:
    GroupWithMemberFaults(nodes, group_logs, clients, assignor).run()


@pytest.mark.parametrize(("clients", "assignor"), GROUPS)
def test_history_is_valid_while_the_coordinator_and_a_leader_are_killed(
    nodes: Cluster | KafkaCluster, group_logs: Path, clients: tuple[str, ...], assignor: str
) -> None:
    GroupWithNodeFaults(nodes, group_logs, clients, assignor).run()


@pytest.mark.parametrize(
    ("clients", "classic_assignors"),
    [
        pytest.param(CLIENT_NAMES, EAGER, id="mixed-eager"),
        *(
            pytest.param((name,) * 3, COOPERATIVE, id=f"{name}-cooperative", marks=pytest.mark.long)
            for name in CLIENT_NAMES
        ),
    ],
)
def test_history_is_valid_while_a_group_migrates_from_classic_and_back(
    nodes: Cluster | KafkaCluster, group_logs: Path, clients: tuple[str, ...], classic_assignors: dict[str, str]
) -> None:
    MigratingGroup(nodes, group_logs, clients, classic_assignors).run()
