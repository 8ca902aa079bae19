"""The membership of share groups: heartbeats, assignments, group types and group configs."""

from __future__ import annotations

from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest
from brokers import GROUP_RESOURCE, Brokers, Error, Topic, await_value, error_code
from share_group import LEAVE, RESET, ShareGroup, partitions_of
from share_session import ACCEPT, deliveries

from cluster import eventually
from data import topic_name
from schema_codec import Message

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
]

# The broker's `group.share.heartbeat.interval.ms` and `group.share.max.size`.
HEARTBEAT_INTERVAL_MS = 700
MEMBERS_MAX = 4


def settle(group: ShareGroup, members: list[str]) -> list[list[int]]:
    """Send heartbeats until all partitions are assigned and all members have the group's epoch."""

    def is_settled() -> bool:
        assert [group.heartbeat(member) for member in members] == [Error.NONE] * len(members)
        assigned = {partition for member in members for partition in group.assigned[member]}
        epochs = {group.epochs[member] for member in members}
        return assigned == set(group.topic.partitions) and epochs == {group.describe()["GroupEpoch"]}

    eventually("the assignment is stable", is_settled)
    return [group.assigned[member] for member in members]


def test_member_joins_is_described_and_leaves(group: ShareGroup, topic: Topic) -> None:
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND
    assert group.join("a", RackId="rack-1") == Error.NONE
    assert (group.response["MemberId"], group.response["HeartbeatIntervalMs"]) == ("a", HEARTBEAT_INTERVAL_MS)
    assert group.response["MemberEpoch"] > 0 and group.response["Assignment"] is not None
    group.await_assignment("a", [0])
    assert group.response["Assignment"]["TopicPartitions"] == [{"TopicId": topic.id, "Partitions": [0]}]
    epoch = group.epochs["a"]
    # Only a request with the subscription gets an unchanged assignment.
    assert (group.heartbeat("a"), group.response["Assignment"]) == (Error.NONE, None)
    assert group.heartbeat("a", SubscribedTopicNames=[topic.name]) == Error.NONE
    assert (group.epochs["a"], partitions_of(group.response["Assignment"])) == (epoch, [0])

    described = group.describe()
    fields = ("GroupState", "GroupEpoch", "AssignmentEpoch", "AssignorName")
    assert [described[name] for name in fields] == ["Stable", epoch, epoch, "simple"]
    assert described["Members"] == [
        {
            "MemberId": "a",
            "RackId": "rack-1",
            "MemberEpoch": epoch,
            "ClientId": "scripted",
            "ClientHost": "/127.0.0.1",
            "SubscribedTopicNames": [topic.name],
            "Assignment": {"TopicPartitions": [{"TopicId": topic.id, "TopicName": topic.name, "Partitions": [0]}]},
        }
    ]
    assert (
        group.listed() == group.listed(TypesFilter=["SHARE"], StatesFilter=["stable"]) == ("share", "share", "Stable")
    )
    assert group.listed(TypesFilter=["consumer", "classic"]) is None

    assert (group.leave("a"), group.epochs["a"]) == (Error.NONE, LEAVE)
    assert [group.describe()[name] for name in ("GroupState", "GroupEpoch", "Members")] == ["Empty", epoch + 1, []]
    assert group.listed(StatesFilter=["Empty"]) == ("share", "share", "Empty")


def test_wrong_epoch_is_fenced_unless_it_is_the_previous_one(group: ShareGroup) -> None:
    assert group.heartbeat("a", 1) == Error.GROUP_ID_NOT_FOUND
    assert group.leave("a") == Error.GROUP_ID_NOT_FOUND
    group.start()
    assert group.join("a") == Error.NONE
    epochs = [group.epochs["a"]]
    for member in "bc":
        assert (group.join(member), group.heartbeat("a")) == (Error.NONE, Error.NONE)
        epochs.append(group.epochs["a"])
    assert epochs == [epochs[0], epochs[0] + 1, epochs[0] + 2]
    assert group.heartbeat("a", epochs[0]) == Error.FENCED_MEMBER_EPOCH
    assert group.heartbeat("a", epochs[2] + 1) == Error.FENCED_MEMBER_EPOCH
    assert (group.heartbeat("a", epochs[1]), group.epochs["a"]) == (Error.NONE, epochs[2])
    assert (group.join("a"), group.epochs["a"]) == (Error.NONE, epochs[2])
    assert group.heartbeat("unknown", epochs[2]) == Error.UNKNOWN_MEMBER_ID
    assert group.leave("unknown") == Error.UNKNOWN_MEMBER_ID


def test_invalid_heartbeats_create_no_group(group: ShareGroup) -> None:
    invalid: list[Message] = [
        {"GroupId": ""},
        {"MemberId": ""},
        {"MemberId": "m" * 37},
        {"RackId": ""},
        {"SubscribedTopicNames": None},
        {"SubscribedTopicNames": []},
        {"MemberEpoch": -2},
    ]
    for fields in invalid:
        assert group.join("a", **fields) == Error.INVALID_REQUEST, fields
    assert group.listed() is None


def test_full_group_rejects_only_new_members(group: ShareGroup) -> None:
    for number in range(MEMBERS_MAX):
        assert group.join(f"m{number}") == Error.NONE
    assert group.join("extra") == Error.GROUP_MAX_SIZE_REACHED
    assert group.join("m0") == Error.NONE
    assert group.leave("m1") == Error.NONE
    assert group.join("extra") == Error.NONE


def test_member_without_heartbeats_is_removed(group: ShareGroup) -> None:
    group.start().configure({"share.session.timeout.ms": 1_000, "share.heartbeat.interval.ms": 200})
    assert (group.join("a"), group.response["HeartbeatIntervalMs"]) == (Error.NONE, 200)
    await_value("members", group.members, [])
    assert group.heartbeat("a") == Error.UNKNOWN_MEMBER_ID


@pytest.mark.parametrize(("partitions", "members"), [(1, 3), (2, 4), (4, 2), (3, 2), (3, 4)])
def test_every_member_and_every_partition_gets_a_fair_share(
    group: ShareGroup, topic: Topic, partitions: int, members: int
) -> None:
    if partitions > 1:
        topic.grow(partitions)
    names = [f"m{number}" for number in range(members)]
    for name in names:
        assert group.join(name) == Error.NONE
    assignment = settle(group, names)
    sizes = [len(assigned) for assigned in assignment]
    sharers = Counter(partition for assigned in assignment for partition in assigned).values()
    assert min(sizes) >= 1 and max(sizes) - min(sizes) <= 1 and max(sharers) - min(sharers) <= 1, assignment
    # There is no revocation: the remaining member gets all partitions with its next heartbeat.
    for name in names[1:]:
        assert group.leave(name) == Error.NONE
    assert (group.heartbeat("m0"), group.assigned["m0"]) == (Error.NONE, topic.partitions)


def test_members_get_only_topics_that_they_subscribe_to(group: ShareGroup, topic: Topic, brokers: Brokers) -> None:
    later = topic_name("later")
    assert (group.join("a"), group.join("b", SubscribedTopicNames=[later])) == (Error.NONE, Error.NONE)
    group.await_assignment("a", [0])
    group.await_assignment("b", [])
    Topic.create(brokers, 2, later)
    group.await_assignment("b", [0, 1])
    assert group.heartbeat("b", SubscribedTopicNames=[topic.name]) == Error.NONE
    assert group.response["Assignment"]["TopicPartitions"] == [{"TopicId": topic.id, "Partitions": [0]}]
    group.await_assignment("a", [0])


def test_added_partitions_are_initialized_and_the_others_keep_their_state(group: ShareGroup, topic: Topic) -> None:
    topic.produce(2)
    session = group.start().session()
    assert group.join("a") == Error.NONE
    assert session.acquire() == deliveries(0, 1)
    assert session.acknowledge((0, 0, ACCEPT)) == Error.NONE
    # The reset policy does not apply to added partitions.
    group.configure({RESET: "latest"})
    topic.grow(3)
    topic.produce(100, partition=2)
    group.await_assignment("a", [0, 1, 2])
    assert group.session("b", [2]).acquire_through(99) == deliveries(0, 99)
    assert group.lag() == 1
    assert session.acknowledge((1, 1, ACCEPT)) == Error.NONE


def test_recreated_topic_starts_with_new_state(group: ShareGroup, topic: Topic, brokers: Brokers) -> None:
    topic.produce(5)
    old = group.start().session()
    assert group.join("a") == Error.NONE
    assert old.acquire() == deliveries(0, 4)
    assert old.acknowledge((0, 2, ACCEPT)) == Error.NONE
    topic.delete()
    group.await_assignment("a", [])
    assert group.offsets() == {}
    assert old.acknowledge((3, 4, ACCEPT)) == Error.UNKNOWN_TOPIC_ID

    group.topic = Topic.create(brokers, 1, topic.name)
    group.topic.produce(2)
    group.await_assignment("a", [0])
    assert group.response["Assignment"]["TopicPartitions"][0]["TopicId"] == group.topic.id != topic.id
    # On Kafka, a fetch returns empty if reading the state takes longer than MaxWaitMs.
    eventually("the fetch fails", lambda: (fetched := old.fetch()).error or fetched.acquired)
    assert error_code(old.response) != Error.NONE and not any(it.acquired for it in old.fetched.values())
    assert group.session("b").acquire() == deliveries(0, 1)


def test_members_that_join_at_once_do_not_fence_each_others_initialization(group: ShareGroup, topic: Topic) -> None:
    """Detects this bug: the initialization of a share partition is lost, or several of them fence each other."""
    topic.grow(4)
    topic.produce(2)
    group.configure({RESET: "earliest"})
    names = [f"m{number}" for number in range(MEMBERS_MAX)]

    def join(name: str) -> int:
        request = {"GroupId": group.name, "MemberId": name, "SubscribedTopicNames": [topic.name]}
        return group.call("ShareGroupHeartbeat", 1, request)["MemberEpoch"]

    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(join, names))
    for name in names:
        assert group.join(name) == Error.NONE
    settle(group, names)
    session = group.session()
    assert session.acquire() == deliveries(0, 1)
    settle(group, names)
    assert session.acknowledge((0, 1, ACCEPT)) == Error.NONE


# --- group types


def requests_of_consumer_groups(group: ShareGroup) -> dict[str, tuple[int, Message]]:
    """Return the version and request of the APIs that create a group of another type."""
    name, topic = group.name, group.topic.name
    committed = [{"Name": topic, "Partitions": [{"PartitionIndex": 0, "CommittedOffset": 1}]}]
    timeouts = {"GroupId": name, "RebalanceTimeoutMs": 60_000}
    return {
        "OffsetCommit": (9, {"GroupId": name, "GenerationIdOrMemberEpoch": -1, "Topics": committed}),
        "ConsumerGroupHeartbeat": (
            1,
            timeouts | {"MemberId": "c", "SubscribedTopicNames": [topic], "TopicPartitions": []},
        ),
        "JoinGroup": (
            9,
            timeouts | {"SessionTimeoutMs": 60_000, "ProtocolType": "consumer", "Protocols": [{"Name": "range"}]},
        ),
    }


@pytest.mark.parametrize("is_empty", [False, True], ids=["stable", "empty"])
def test_share_group_rejects_the_requests_of_consumer_groups(group: ShareGroup, is_empty: bool) -> None:
    group.start()
    if not is_empty:
        assert group.join("a") == Error.NONE
    requests = requests_of_consumer_groups(group) | {
        "ConsumerGroupDescribe": (1, {"GroupIds": [group.name]}),
        "DescribeGroups": (6, {"Groups": [group.name]}),
    }
    codes = {api: group.error_code(api, *request) for api, request in requests.items()}
    assert codes == dict.fromkeys(requests, Error.GROUP_ID_NOT_FOUND) | {
        "JoinGroup": Error.INCONSISTENT_GROUP_PROTOCOL,
    }
    fetched = group.call("OffsetFetch", 9, {"Groups": [{"GroupId": group.name, "MemberId": None, "Topics": None}]})
    assert fetched["Groups"] == [{"GroupId": group.name, "Topics": [], "ErrorCode": Error.NONE}]
    assert group.listed() == ("share", "share", "Empty" if is_empty else "Stable")


@pytest.mark.parametrize("api", ["OffsetCommit", "ConsumerGroupHeartbeat"], ids=["empty-classic", "consumer"])
def test_consumer_group_rejects_the_requests_of_share_groups(group: ShareGroup, api: str) -> None:
    assert group.error_code(api, *requests_of_consumer_groups(group)[api]) == Error.NONE
    before = group.listed()
    codes = [group.join("a"), group.describe()["ErrorCode"], group.alter_offsets({0: 0}), group.delete_offsets()]
    assert codes == [Error.GROUP_ID_NOT_FOUND] * 4
    assert group.listed() == before


def test_id_of_a_deleted_share_group_can_have_another_type(group: ShareGroup) -> None:
    assert group.start().delete() == Error.NONE
    api = "ConsumerGroupHeartbeat"
    assert group.error_code(api, *requests_of_consumer_groups(group)[api]) == Error.NONE


# --- group configs

# Each config's default on this broker, valid values at its bounds, and invalid values.
CONFIGS: dict[str, tuple[str, list[object], list[object]]] = {
    "share.record.lock.duration.ms": ("600000", [1_000, 900_000], [999, 900_001, "long"]),
    "share.session.timeout.ms": ("600000", [1_000, 900_000], [999, 900_001]),
    "share.heartbeat.interval.ms": ("700", [100, 15_000], [99, 15_001]),
    "share.assignment.interval.ms": ("0", [0, 15_000], [-2, 15_001]),
    "share.delivery.count.limit": ("5", [2, 10], [1, 11]),
    "share.partition.max.record.locks": ("2000", [100, 4_000], [99, 4_001]),
    "share.auto.offset.reset": (
        "latest",
        ["earliest", "by_duration:PT0S", "by_duration:P2DT3H4M5.6S"],
        ["none", "by_duration", "by_duration:", "by_duration:1h", "by_duration:-PT1H"],
    ),
    "share.isolation.level": ("read_uncommitted", ["read_committed"], ["serializable"]),
    "share.renew.acknowledge.enable": ("true", ["false"], ["maybe"]),
    "errors.deadletterqueue.topic.name": ("", ["dlq.missing"], ["__consumer_offsets", "__dlq"]),
    "errors.deadletterqueue.copy.record.enable": ("false", ["true"], ["maybe"]),
}


@pytest.mark.parametrize("name", CONFIGS)
def test_group_config_has_a_default_and_bounds(brokers: Brokers, name: str) -> None:
    default, valid, invalid = CONFIGS[name]
    group = topic_name("configured")
    assert brokers.configs(GROUP_RESOURCE, group)[name] == default
    for value in valid:
        brokers.configure(GROUP_RESOURCE, group, {name: value})
    codes = {value: brokers.alter_configs(GROUP_RESOURCE, group, {name: value}) for value in invalid}
    assert codes == dict.fromkeys(invalid, Error.INVALID_CONFIG)
    assert brokers.configs(GROUP_RESOURCE, group)[name] == str(valid[-1])


def test_heartbeat_interval_must_be_below_the_session_timeout(brokers: Brokers) -> None:
    configs: dict[str, object] = {"share.session.timeout.ms": 2_000, "share.heartbeat.interval.ms": 2_000}
    assert brokers.alter_configs(GROUP_RESOURCE, topic_name("configured"), configs) == Error.INVALID_CONFIG
