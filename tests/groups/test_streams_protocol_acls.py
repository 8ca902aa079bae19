"""The ACLs of streams groups (KIP-1071) in a secured cluster, at a coordinator that is not the controller."""

from __future__ import annotations

from collections.abc import Callable
from enum import IntEnum

import pytest
from group_requests import Error, Topic
from streams_messages import NO_TASKS, Status, counting_topics, counting_topology, task_names, tasks
from streams_requests import SCRIPTED_CONFIGS, StreamsGroup, await_streams_groups, describe, partition_counts

import security
import wire
from cluster import LONG_BROKER_SESSION, Cluster, eventually
from data import topic_name
from schema_codec import Message, Schemas, error_codes

pytestmark = [
    pytest.mark.suite("groups-streams", processes=2),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.chronik_only,
]

TOPIC_AUTHORIZATION_FAILED, GROUP_AUTHORIZATION_FAILED = 29, 30
LITERAL, ALLOW = 3, 3
USERS = ("alice", "operator")
ALL = tasks(task_names(2, 2))


class Resource(IntEnum):
    """Kafka's resource types."""

    TOPIC = 2
    GROUP = 3
    CLUSTER = 4


class Operation(IntEnum):
    """Kafka's ACL operations."""

    READ = 3
    CREATE = 5
    DESCRIBE = 8


class AuthenticatedSchemas(Schemas):
    """Sends requests as a SASL/PLAIN user."""

    def __init__(self, user: str, password: str) -> None:
        super().__init__()
        self.user, self.password = user, password

    def call(self, bootstrap: str, api: str, version: int, request: Message) -> Message:
        with wire.Connection(bootstrap) as connection:
            assert security.authenticate(connection, self.user, self.password) == Error.NONE
            return self.exchange(connection, api, version, request)


class Secured:
    """A running cluster that denies every operation without an ACL."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.admin = AuthenticatedSchemas("admin", security.PASSWORD)
        self.users = {user: AuthenticatedSchemas(user, user) for user in USERS}

    def change(self, api: str, version: int, request: Message) -> Message:
        """Send a request as `admin`, and wait until every node has applied its changes."""
        response = self.admin.call(self.cluster.nodes[0].bootstrap, api, version, request)
        assert not error_codes(response), response
        self.catch_up()
        return response

    def catch_up(self) -> None:
        """Wait until every node has the latest metadata. DescribeClientQuotas waits for it."""
        for node in self.cluster.nodes:
            assert self.admin.call(node.bootstrap, "DescribeClientQuotas", 1, {"Components": []})["ErrorCode"] == 0

    def allow(self, user: str, operation: Operation, kind: Resource, *names: str) -> None:
        """Create an ACL for each resource name."""
        acl = {"ResourceType": kind, "ResourcePatternType": LITERAL, "Principal": f"User:{user}", "Host": "*"}
        acl |= {"Operation": operation, "PermissionType": ALLOW}
        self.change("CreateAcls", 2, {"Creations": [acl | {"ResourceName": name} for name in names]})

    def new_group(self, user: str) -> StreamsGroup:
        """Return a user's group with internal topics. Its coordinator has to ask another node to create them."""
        topic = {"Name": topic_name("source"), "NumPartitions": 2, "ReplicationFactor": 3}
        (created,) = self.change("CreateTopics", 7, {"Topics": [topic], "timeoutMs": 60_000})["Topics"]
        source = Topic(created["Name"], created["TopicId"])
        candidates: list[StreamsGroup] = []

        def is_suitable() -> bool:
            candidates.append(group := StreamsGroup(self.users[user], "", source))
            found = self.admin.call(self.cluster.nodes[0].bootstrap, "FindCoordinator", 3, {"Key": group.name})
            assert found["ErrorCode"] == 0 and found["NodeId"] != self.cluster.leader().node_id, found
            group.address = group.raw.bootstrap = f"{found['Host']}:{found['Port']}"
            return describe(self.admin, group.address, group.name)["ErrorCode"] == Error.GROUP_ID_NOT_FOUND

        eventually("a group's coordinator is not the controller", is_suitable)
        candidates[-1].topology = counting_topology(source.name, candidates[-1].name)
        return candidates[-1]

    def admit(self, user: str, group: StreamsGroup) -> None:
        """Allow a user to join a group, but not to create its internal topics."""
        self.allow(user, Operation.READ, Resource.GROUP, group.name)
        self.allow(user, Operation.DESCRIBE, Resource.TOPIC, *topics_of(group))


def topics_of(group: StreamsGroup) -> list[str]:
    return [group.source.name, *counting_topics(group.name)]


@pytest.fixture(scope="module")
def secured(new_shared_cluster: Callable[..., Cluster], tmp_path_factory: pytest.TempPathFactory) -> Secured:
    users = " ".join(f'user_{user}="{user}"' for user in USERS)
    configs = SCRIPTED_CONFIGS | {
        **LONG_BROKER_SESSION,
        "offsets.topic.num.partitions": "3",
        "sasl.enabled.mechanisms": "PLAIN",
        "sasl.jaas.config": f"{security.JAAS.format('plain.PlainLoginModule')} {users};",
    }
    file = tmp_path_factory.mktemp("secured") / "server.properties"
    file.write_text("".join(f"{name}={value}\n" for name, value in configs.items()))
    settings = {"CHRONIK_CLUSTER_SECRET": security.SECRET, "CHRONIK_ADMIN_PASSWORD": security.PASSWORD}
    cluster = new_shared_cluster(settings=settings | {"CHRONIK_PROPERTIES": str(file)})
    security.start_cluster(cluster)
    started = Secured(cluster)
    await_streams_groups(started.admin, cluster.bootstrap.split(","))
    request = {"IncludeClusterAuthorizedOperations": False}
    address = cluster.nodes[0].bootstrap
    eventually(
        "all nodes are unfenced",
        lambda: len(started.admin.call(address, "DescribeCluster", 0, request)["Brokers"]) == 3,
    )
    return started


@pytest.mark.parametrize("withheld", range(3), ids=["source", "repartition", "changelog"])
def test_member_needs_read_on_the_group_and_describe_on_every_topic(secured: Secured, withheld: int) -> None:
    group = secured.new_group("alice")
    others = topics_of(group)
    last = others.pop(withheld)
    secured.allow("alice", Operation.DESCRIBE, Resource.GROUP, group.name)
    secured.allow("alice", Operation.DESCRIBE, Resource.TOPIC, *others)
    assert [group.join("a"), group.heartbeat("a", -1)] == [GROUP_AUTHORIZATION_FAILED] * 2
    secured.allow("alice", Operation.READ, Resource.GROUP, group.name)
    assert group.join("a") == TOPIC_AUTHORIZATION_FAILED
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND
    secured.allow("alice", Operation.DESCRIBE, Resource.TOPIC, last)
    assert group.join("a") == (2, NO_TASKS)


def test_internal_topics_are_created_only_with_create_on_all_of_them(secured: Secured) -> None:
    """Without the permission, the member waits with a status instead of failing."""
    group = secured.new_group("alice")
    repartition, changelog = counting_topics(group.name)
    secured.admit("alice", group)
    assert group.join("a") == (2, NO_TASKS)
    group.await_status("a", Status.MISSING_INTERNAL_TOPICS, "CREATE")
    secured.allow("alice", Operation.CREATE, Resource.TOPIC, repartition)
    group.await_status("a", Status.MISSING_INTERNAL_TOPICS, "CREATE")
    secured.catch_up()
    assert partition_counts(secured.admin, group.address, changelog) == [0]
    assert group.state()[0] == "NotReady"

    secured.allow("alice", Operation.CREATE, Resource.TOPIC, changelog)
    assert group.settle() == {"a": ALL}


def test_create_on_the_cluster_allows_internal_topics(secured: Secured) -> None:
    group = secured.new_group("operator")
    secured.admit("operator", group)
    secured.allow("operator", Operation.CREATE, Resource.CLUSTER, "kafka-cluster")
    group.join("a")
    assert group.settle() == {"a": ALL}


def test_existing_internal_topics_need_no_create(secured: Secured) -> None:
    group = secured.new_group("alice")
    secured.admit("alice", group)
    topics = [{"Name": name, "NumPartitions": 2, "ReplicationFactor": 3} for name in counting_topics(group.name)]
    secured.change("CreateTopics", 7, {"Topics": topics, "timeoutMs": 60_000})
    assert (group.join("a"), group.statuses()) == ((2, ALL), {})


@pytest.mark.parametrize("withheld", range(3), ids=["source", "repartition", "changelog"])
def test_description_needs_describe_on_the_group_and_on_every_topic(secured: Secured, withheld: int) -> None:
    group = secured.new_group("alice")
    group.schemas = secured.admin
    group.join("a")
    group.settle()
    group.schemas = secured.users["alice"]
    others = topics_of(group)
    last = others.pop(withheld)

    def assert_denied(error: int) -> None:
        described = group.describe()
        assert (described["ErrorCode"], described["Members"], described["Topology"]) == (error, [], None)
        assert last not in str(described)

    assert_denied(GROUP_AUTHORIZATION_FAILED)
    assert group.raw.listed() is None
    secured.allow("alice", Operation.DESCRIBE, Resource.GROUP, group.name)
    secured.allow("alice", Operation.DESCRIBE, Resource.TOPIC, *others)
    assert_denied(TOPIC_AUTHORIZATION_FAILED)
    assert group.raw.listed() == ("streams", "streams", "Stable")
    secured.allow("alice", Operation.DESCRIBE, Resource.TOPIC, last)
    assert group.target("a") == ALL
    assert group.describe(IncludeAuthorizedOperations=True)["AuthorizedOperations"] == 1 << Operation.DESCRIBE
