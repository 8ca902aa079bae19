"""Share groups on three nodes with a cluster secret: ACLs, requests between the nodes, and quotas."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest
from brokers import SHARE_KEY, Brokers, Error, Topic, await_value, error_code
from share_clusters import FIXED_LEADERS, REPLICATION_CONFIGS
from share_group import DLQ_NAME, STATE_APIS, ShareGroup, dead_offsets, new_dlq
from share_session import ACCEPT, REJECT, Deliveries, Session, deliveries

import security
import wire
from cluster import Cluster
from daemon import settings_of
from data import topic_name
from schema_codec import Message, Schemas

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
    pytest.mark.chronik_only,
]

USER, USER_PASSWORD = "alice", "her-password"
TOPIC, GROUP = 2, 3
READ, DELETE, DESCRIBE = 3, 6, 8
CONFIGS = {
    "cluster.secret": security.SECRET,
    "admin.password": security.PASSWORD,
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
    "sasl.scram.initial.users": f"SCRAM-SHA-512=[name={USER},password={USER_PASSWORD}]",
    "errors.deadletterqueue.auto.create.topics.enable": "true",
    "group.share.record.lock.duration.ms": "60000",
}


@pytest.fixture(scope="module")
def brokers(new_shared_cluster: Callable[..., Cluster]) -> Brokers:
    """The cluster as its administrator sees it."""
    cluster = new_shared_cluster(settings=settings_of(REPLICATION_CONFIGS | FIXED_LEADERS | CONFIGS))
    security.start_cluster(cluster)
    admin = Brokers(Schemas(), cluster.nodes, ("admin", security.PASSWORD))
    admin.await_share_groups()
    await_value("brokers", lambda: len(admin.call("Metadata", 12, {"Topics": []})["Brokers"]), 3)
    return admin


@pytest.fixture
def user(brokers: Brokers) -> Brokers:
    """The cluster as a user without ACLs sees it."""
    return Brokers(brokers.schemas, brokers.nodes, (USER, USER_PASSWORD))


def catch_up(brokers: Brokers) -> None:
    """Wait until all nodes have the latest metadata. DescribeClientQuotas waits for it."""
    for node in brokers.nodes:
        assert error_code(brokers.call("DescribeClientQuotas", 1, {"Components": []}, node)) == Error.NONE


def allow(brokers: Brokers, resource: int, name: str, operation: int) -> None:
    """Allow the user one operation on a topic or group."""
    acl = {"ResourceType": resource, "ResourceName": name, "Operation": operation}
    creation = acl | {"Principal": f"User:{USER}", "Host": "*", "PermissionType": 3}
    assert error_code(brokers.call("CreateAcls", 3, {"Creations": [creation]})) == Error.NONE
    catch_up(brokers)


@pytest.fixture
def session(user: Brokers, group: ShareGroup, topic: Topic) -> Iterator[Session]:
    """A session of the user on the leader."""
    opened = Session(user, topic.leader(), group.name, "user", topic, [0], 2)
    yield opened
    opened.disconnect()


@pytest.mark.parametrize(
    ("api", "group_operation", "topic_operation"),
    [
        ("ShareGroupHeartbeat", READ, DESCRIBE),
        ("ShareGroupDescribe", DESCRIBE, DESCRIBE),
        ("DescribeShareGroupOffsets", DESCRIBE, DESCRIBE),
        ("AlterShareGroupOffsets", READ, READ),
        ("DeleteShareGroupOffsets", DELETE, READ),
    ],
)
def test_group_request_needs_an_acl_on_the_group_and_on_the_topic(
    brokers: Brokers, user: Brokers, group: ShareGroup, api: str, group_operation: int, topic_operation: int
) -> None:
    name, topic = group.start().name, group.topic.name
    requests: dict[str, tuple[int, Message]] = {
        "ShareGroupHeartbeat": (1, {"GroupId": name, "MemberId": "a", "SubscribedTopicNames": [topic]}),
        "ShareGroupDescribe": (1, {"GroupIds": [name]}),
        "DescribeShareGroupOffsets": (
            1,
            {"Groups": [{"GroupId": name, "Topics": [{"TopicName": topic, "Partitions": [0]}]}]},
        ),
        "AlterShareGroupOffsets": (0, {"GroupId": name, "Topics": [{"TopicName": topic, "Partitions": [{}]}]}),
        "DeleteShareGroupOffsets": (0, {"GroupId": name, "Topics": [{"TopicName": topic}]}),
    }
    version, request = requests[api]
    if api == "ShareGroupDescribe":
        assert group.join("a") == Error.NONE
        group.await_assignment("a", [0])

    steps = [
        (GROUP, name, group_operation, Error.GROUP_AUTHORIZATION_FAILED),
        (TOPIC, topic, topic_operation, Error.TOPIC_AUTHORIZATION_FAILED),
    ]
    for resource, resource_name, operation, denial in steps:
        # The next weaker ACL is not enough.
        if weaker := {READ: DESCRIBE, DELETE: READ}.get(operation):
            allow(brokers, resource, resource_name, weaker)
        assert error_code(user.call(api, version, request, brokers.coordinator(name))) == denial
        allow(brokers, resource, resource_name, operation)
    assert error_code(user.call(api, version, request, brokers.coordinator(name))) == Error.NONE


def test_offsets_of_all_topics_omit_those_that_the_user_may_not_describe(
    brokers: Brokers, user: Brokers, group: ShareGroup, topic: Topic
) -> None:
    allow(brokers, GROUP, group.start().name, DESCRIBE)

    def topics() -> list[str]:
        request = {"Groups": [{"GroupId": group.name, "Topics": None}]}
        response = user.call("DescribeShareGroupOffsets", 1, request, brokers.coordinator(group.name))
        assert error_code(response) == Error.NONE
        return [it["TopicName"] for it in response["Groups"][0]["Topics"]]

    assert topics() == []
    allow(brokers, TOPIC, topic.name, DESCRIBE)
    assert topics() == [topic.name]


def test_fetching_and_acknowledging_need_read_on_the_group_and_on_the_topic(
    brokers: Brokers, group: ShareGroup, topic: Topic, session: Session
) -> None:
    topic.produce(2)
    allow(brokers, GROUP, group.start().name, DESCRIBE)
    allow(brokers, TOPIC, topic.name, DESCRIBE)
    assert session.fetch().error == Error.GROUP_AUTHORIZATION_FAILED
    assert session.acknowledge(ShareSessionEpoch=1) == Error.GROUP_AUTHORIZATION_FAILED

    allow(brokers, GROUP, group.name, READ)
    assert session.fetch().error == Error.TOPIC_AUTHORIZATION_FAILED
    # The check also applies to a partition that is only in the session.
    assert session.fetch().error == Error.TOPIC_AUTHORIZATION_FAILED
    assert session.fetch((0, 0, ACCEPT)).ack_error == Error.TOPIC_AUTHORIZATION_FAILED
    assert session.acknowledge((0, 0, ACCEPT)) == Error.TOPIC_AUTHORIZATION_FAILED

    allow(brokers, TOPIC, topic.name, READ)
    assert session.acquire() == deliveries(0, 1)
    assert session.acknowledge((0, 1, ACCEPT)) == Error.NONE


def test_state_requests_need_cluster_action(brokers: Brokers, user: Brokers, group: ShareGroup, topic: Topic) -> None:
    allow(brokers, GROUP, group.start().name, READ)
    allow(brokers, TOPIC, topic.name, READ)
    node = group.share_coordinator()
    codes = {
        api: error_code(user.call(api, version, group.state_request(), node)) for api, version in STATE_APIS.items()
    }
    request = {"KeyType": SHARE_KEY, "CoordinatorKeys": [group.state_key()]}
    codes["FindCoordinator"] = error_code(user.call("FindCoordinator", 6, request))
    assert codes == dict.fromkeys(codes, Error.CLUSTER_AUTHORIZATION_FAILED)
    assert group.read_state() == (-1, {})


@pytest.mark.parametrize("is_created", [False, True], ids=["existing", "auto-created"])
def test_nodes_write_state_and_dead_letters_to_each_other(
    brokers: Brokers, user: Brokers, new_group: Callable[[Topic], ShareGroup], is_created: bool
) -> None:
    """Detects this bug: secured nodes refuse each other's share state writes or dead letters.

    The user has no ACL on the dead-letter topic, and all but one leader are on other nodes than it.
    """
    topic = Topic.create(brokers, 6)
    dlq = topic_name("dlq.created") if is_created else new_dlq(brokers).name
    group = new_group(topic)
    while all(group.share_coordinator(index) is topic.leader(index) for index in topic.partitions):
        group = new_group(topic)
    allow(brokers, GROUP, group.start({DLQ_NAME: dlq}).name, READ)
    allow(brokers, TOPIC, topic.name, READ)
    assert len({topic.leader(index) for index in topic.partitions}) == 3
    for index in topic.partitions:
        topic.produce(2, partition=index)
        session = Session(user, topic.leader(index), group.name, f"m{index}", topic, [index], 2)
        group.sessions.append(session)
        assert session.acquire() == deliveries(0, 1)
        assert session.close((0, 1, [ACCEPT, REJECT])) == Error.NONE
    letters = Topic(brokers, dlq)
    await_value("dead letters", lambda: [at for it in letters.partitions for at in dead_offsets(letters, it)], [1] * 6)
    await_value("lags", lambda: [lag for _, lag in group.offsets().values()], [0] * 6)
    assert group.delete() == Error.NONE
    assert group.read_state() == Error.INVALID_REQUEST


def test_consumer_byte_rate_throttles_fetches_and_locks_no_withheld_record(
    brokers: Brokers, group: ShareGroup, topic: Topic, session: Session
) -> None:
    for _ in range(30):
        topic.append(wire.batch(bytes(5_000)))
    allow(brokers, GROUP, group.start().name, READ)
    allow(brokers, TOPIC, topic.name, READ)

    def set_rate(bytes_per_s: float) -> None:
        with brokers.connect() as channel:
            assert security.set_quota(channel.connection, "user", USER, "consumer_byte_rate", bytes_per_s) == 0
        catch_up(brokers)

    set_rate(5_000)
    try:
        held: Deliveries = {}
        throttled_count = 0
        while throttled_count < 2:
            assert len(held) < 30, "all records were delivered without throttling"
            held |= session.fetch(MaxRecords=1, MaxWaitMs=500).acquired
            assert error_code(session.response) == Error.NONE
            throttled_count += session.response["ThrottleTimeMs"] > 0
    finally:
        set_rate(1e9)
    assert group.session("admin").available() == {offset: 1 for offset in range(30) if offset not in held}
