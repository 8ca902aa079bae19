"""Scripted requests of the consumer protocol (KIP-848) get the same errors, epochs and assignments as from Kafka.

`scripts/test --kafka` confirms the expectations. A heartbeat's result is an error code, or the member epoch and the
assignment, which is `None` if the response omits it.
"""

from __future__ import annotations

import pytest
from group_requests import (
    CLASSIC_MEMBER,
    CONSUMER_MEMBER,
    LEAVE,
    LEAVE_TEMPORARILY,
    LONG_TIMEOUT_MS,
    Error,
    RawGroup,
    Topic,
    await_consumer_groups,
    new_topic,
)

from cluster import eventually
from data import topic_name
from schema_codec import Message, Schemas

HEARTBEAT_INTERVAL_MS = 700
MEMBERS_MAX = 3
ALL = [0, 1, 2, 3]
# `range` orders members by id, and this one precedes every id that a broker generates.
FIRST = "!first"

pytestmark = [
    pytest.mark.suite("groups-consumer-protocol", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
    pytest.mark.broker_configs(
        {
            "offsets.topic.num.partitions": "1",
            "group.initial.rebalance.delay.ms": "0",
            "group.consumer.heartbeat.interval.ms": str(HEARTBEAT_INTERVAL_MS),
            "group.consumer.min.heartbeat.interval.ms": "100",
            "group.consumer.assignment.interval.ms": "0",
            "group.consumer.session.timeout.ms": str(LONG_TIMEOUT_MS),
            "group.consumer.min.session.timeout.ms": "1000",
            "group.consumer.max.session.timeout.ms": str(LONG_TIMEOUT_MS),
            "group.consumer.max.size": str(MEMBERS_MAX),
        },
        kafka={"group.consumer.assignor.offload.enable": "false"},
    ),
]


@pytest.fixture(scope="module")
def schemas() -> Schemas:
    return Schemas()


@pytest.fixture(scope="module")
def topic(schemas: Schemas, bootstrap: str) -> Topic:
    """A topic of four partitions that the coordinator already knows."""
    await_consumer_groups(schemas, [bootstrap])
    created = new_topic(bootstrap, topic_name("scripted"), len(ALL))

    def is_assigned() -> bool:
        probe = RawGroup(schemas, bootstrap, created)
        probe.call("FindCoordinator", 3, {"Key": probe.name})
        result = probe.join("probe")
        assert isinstance(result, tuple), probe.response
        return result[1] == ALL

    eventually("the coordinator assigns the topic", is_assigned)
    return created


@pytest.fixture
def group(schemas: Schemas, bootstrap: str, topic: Topic) -> RawGroup:
    return RawGroup(schemas, bootstrap, topic)


def split_between_a_and_b(group: RawGroup) -> None:
    """Make a stable group at epoch 3. Member a has owned 0 and 1 since epoch 2, and b has owned 2 and 3 since 3."""
    assert group.join("a") == (2, ALL)
    assert group.join("b") == (3, [])
    assert group.heartbeat("a", 2) == (2, [0, 1])
    assert group.heartbeat("a", 2, [0, 1]) == (3, None)
    assert group.heartbeat("b", 3) == (3, [2, 3])


def start_classic(group: RawGroup, user_data: bytes | None = None, **fields: object) -> str:
    """Make a stable classic group at generation 1, and return the id of its member."""
    member = group.new_classic_id(**fields)
    assert group.join_classic(member, [], "range", **fields) == Error.NONE
    assert (group.response["GenerationId"], group.response["Leader"]) == (1, member)
    assert group.sync(member, 1, ALL, user_data) == ALL
    return member


def test_partition_moves_only_after_its_owner_has_revoked_it(group: RawGroup) -> None:
    assert group.join("a") == (2, ALL)
    assert (group.response["MemberId"], group.response["HeartbeatIntervalMs"]) == ("a", HEARTBEAT_INTERVAL_MS)
    assert group.heartbeat("a", 2, ALL) == (2, None)
    assert group.state() == ("Stable", 2, 2)

    assert group.join("b") == (3, [])
    assert group.response["HeartbeatIntervalMs"] == HEARTBEAT_INTERVAL_MS
    assert group.state() == ("Reconciling", 3, 3)
    assert group.members() == {"a": (2, ALL, [0, 1]), "b": (3, [], [2, 3])}
    assert group.heartbeat("a", 2) == (2, [0, 1])
    # Neither a missing list nor a list with one of the partitions confirms the revocation.
    assert group.heartbeat("a", 2) == (2, None)
    assert group.heartbeat("a", 2, [0, 1, 2]) == (2, None)
    assert group.heartbeat("b", 3, []) == (3, None)
    # A member's described assignment includes the partitions that it is revoking.
    assert group.members() == {"a": (2, ALL, [0, 1]), "b": (3, [], [2, 3])}
    assert group.heartbeat("a", 2, [0, 1]) == (3, None)
    assert group.state() == ("Reconciling", 3, 3)
    assert group.heartbeat("b", 3) == (3, [2, 3])
    assert group.state() == ("Stable", 3, 3)

    assert group.heartbeat("b", LEAVE) == (LEAVE, None)
    assert group.state() == ("Assigning", 4, 3)
    assert group.heartbeat("a", 3) == (4, ALL)
    assert group.heartbeat("a", LEAVE) == (LEAVE, None)
    assert group.state() == ("Empty", 5, 5)
    assert group.join("a") == (6, ALL)


def test_wrong_epoch_is_fenced_unless_a_response_was_lost(group: RawGroup, is_kafka: bool) -> None:
    split_between_a_and_b(group)
    # Chronik repeats the assignment of the lost response, and also accepts a retry that omits the owned partitions.
    assert group.heartbeat("a", 2, [0, 1]) == (3, None if is_kafka else [0, 1])
    assert group.heartbeat("a", 2) == (Error.FENCED_MEMBER_EPOCH if is_kafka else (3, [0, 1]))
    assert group.heartbeat("a", 2, [0, 1, 2]) == Error.FENCED_MEMBER_EPOCH
    assert group.heartbeat("a", 1, []) == Error.FENCED_MEMBER_EPOCH
    assert group.heartbeat("a", 4, [0, 1]) == Error.FENCED_MEMBER_EPOCH
    assert group.heartbeat("unknown", 3) == Error.UNKNOWN_MEMBER_ID
    assert group.heartbeat("unknown", LEAVE) == Error.UNKNOWN_MEMBER_ID
    # A request with all fields gets the assignment, and so does a member that joins again.
    full: Message = {"RebalanceTimeoutMs": LONG_TIMEOUT_MS, "SubscribedTopicNames": [group.topic.name]}
    assert group.heartbeat("a", 3, [0, 1], **full) == (3, [0, 1])
    assert group.join("a") == (3, [0, 1])
    assert group.state() == ("Stable", 3, 3)


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"GroupId": ""}, Error.INVALID_REQUEST),
        ({"GroupId": " "}, Error.INVALID_REQUEST),
        ({"MemberId": ""}, Error.INVALID_REQUEST),
        ({"InstanceId": ""}, Error.INVALID_REQUEST),
        ({"RackId": ""}, Error.INVALID_REQUEST),
        ({"RebalanceTimeoutMs": -1}, Error.INVALID_REQUEST),
        ({"TopicPartitions": None}, Error.INVALID_REQUEST),
        ({"TopicPartitions": [{"Partitions": [0]}]}, Error.INVALID_REQUEST),
        ({"SubscribedTopicNames": None}, Error.INVALID_REQUEST),
        ({"MemberEpoch": LEAVE_TEMPORARILY}, Error.INVALID_REQUEST),
        ({"MemberEpoch": -3}, Error.INVALID_REQUEST),
        ({"MemberEpoch": 1}, Error.GROUP_ID_NOT_FOUND),
        ({"MemberEpoch": LEAVE}, Error.GROUP_ID_NOT_FOUND),
        ({"ServerAssignor": "sticky"}, Error.UNSUPPORTED_ASSIGNOR),
        ({"SubscribedTopicRegex": "["}, Error.INVALID_REGULAR_EXPRESSION),
        ({"SubscribedTopicRegex": "(?=a)b"}, Error.INVALID_REGULAR_EXPRESSION),
    ],
    ids=str,
)
def test_invalid_first_heartbeat_creates_no_group(group: RawGroup, fields: Message, error: Error) -> None:
    assert group.join("a", **fields) == error
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND


def test_version_0_gets_a_member_id_from_the_broker(group: RawGroup) -> None:
    assert group.join("", version=0) == (2, ALL)
    member = group.response["MemberId"]
    assert member
    assert group.heartbeat(member, 2, ALL, version=0) == (2, None)
    assert group.heartbeat("", 2, version=0) == Error.INVALID_REQUEST


def test_full_group_rejects_only_new_members(group: RawGroup) -> None:
    assert [group.join(member) for member in "abc"] == [(2, ALL), (3, []), (4, [])]
    assert group.join("d") == Error.GROUP_MAX_SIZE_REACHED
    assert group.join_classic("", []) == Error.GROUP_MAX_SIZE_REACHED
    assert group.join("c") == (4, [])


def test_uniform_is_the_default_and_keeps_partitions_with_their_owners(group: RawGroup) -> None:
    assert group.join("a", ServerAssignor=None) == (2, ALL)
    assert group.join("b", ServerAssignor=None) == (3, [])
    assert group.describe()["AssignorName"] == "uniform"
    before = {member: set(target) for member, (_, _, target) in group.members().items()}
    assert [len(target) for target in before.values()] == [2, 2]
    assert group.join("c", ServerAssignor=None) == (4, [])
    after = {member: set(target) for member, (_, _, target) in group.members().items()}
    assert sorted(partition for target in after.values() for partition in target) == ALL
    assert after["a"] <= before["a"] and after["b"] <= before["b"] and len(after["c"]) == 1


def test_changed_subscription_raises_the_epoch(group: RawGroup) -> None:
    assert group.join("a") == (2, ALL)
    assert group.heartbeat("a", 2, ALL, SubscribedTopicNames=[group.topic.name]) == (2, None)
    assert group.heartbeat("a", 2, ALL, SubscribedTopicNames=["absent"]) == (2, [])
    assert group.heartbeat("a", 2, []) == (3, None)
    assert group.state() == ("Stable", 3, 3)
    assert group.heartbeat("a", 3, SubscribedTopicNames=[group.topic.name]) == (4, ALL)


def test_regex_matches_whole_names(group: RawGroup) -> None:
    name = group.topic.name
    for member, regex in {"a": name[:-1], "b": name[1:], "c": f"{name[:-1]}."}.items():
        assert isinstance(group.join(member, SubscribedTopicNames=None, SubscribedTopicRegex=regex), tuple)

    def is_resolved() -> bool:
        # The number of epochs depends on how the broker batches the regexes.
        for member, (epoch, assigned, _) in group.members().items():
            group.heartbeat(member, epoch, assigned)
        assert {member: summary[1] for member, summary in group.members().items()} == {"a": [], "b": [], "c": ALL}
        return True

    eventually("only the member whose regex matches the whole name has partitions", is_resolved)
    epoch = group.members()["c"][0]
    assert group.heartbeat("c", epoch, ALL, SubscribedTopicRegex="") == (epoch, [])


def test_static_member_is_replaced_only_after_it_has_left(group: RawGroup) -> None:
    assert group.join("old", InstanceId="i") == (2, ALL)
    assert group.join("new", InstanceId="i") == Error.UNRELEASED_INSTANCE_ID
    assert group.heartbeat("new", 2, InstanceId="i") == Error.FENCED_INSTANCE_ID
    assert group.heartbeat("new", LEAVE_TEMPORARILY, InstanceId="i") == Error.FENCED_INSTANCE_ID
    assert group.heartbeat("old", 2, InstanceId="unknown") == Error.UNKNOWN_MEMBER_ID

    assert group.heartbeat("old", LEAVE_TEMPORARILY, InstanceId="i") == (LEAVE_TEMPORARILY, None)
    assert group.members() == {"old": (LEAVE_TEMPORARILY, ALL, ALL)}
    assert group.join("new", InstanceId="i") == (2, ALL)
    assert group.state() == ("Stable", 2, 2)
    assert group.members() == {"new": (2, ALL, ALL)}
    assert group.heartbeat("old", 2, InstanceId="i") == Error.FENCED_INSTANCE_ID
    assert group.commit("old", 2, {0: 1}) == [Error.UNKNOWN_MEMBER_ID]

    # An administrator removes a static member by its instance id.
    assert group.leave_classic("", "unknown") == Error.UNKNOWN_MEMBER_ID
    assert group.leave_classic("", "i") == Error.NONE
    assert group.state() == ("Empty", 3, 3)


@pytest.mark.default(failure="consumer-protocol")
@pytest.mark.needs_only()
def test_member_that_does_not_revoke_is_removed(group: RawGroup) -> None:
    assert group.join("a", RebalanceTimeoutMs=500) == (2, ALL)
    assert group.join("b") == (3, [])
    assert group.heartbeat("a", 2, ALL) == (2, [0, 1])
    eventually("a is removed", lambda: group.heartbeat("a", 2, ALL) == Error.UNKNOWN_MEMBER_ID)
    assert group.heartbeat("b", 3) == (4, ALL)


def test_group_configs_override_the_interval_and_the_session_timeout(group: RawGroup) -> None:
    assert group.configure("consumer.heartbeat.interval.ms", 99) == Error.INVALID_CONFIG
    assert group.configure("consumer.session.timeout.ms", LONG_TIMEOUT_MS + 1) == Error.INVALID_CONFIG
    assert group.configure("consumer.unknown", 1) == Error.INVALID_CONFIG
    assert group.configure("consumer.heartbeat.interval.ms", 300) == Error.NONE
    assert group.join("a") == (2, ALL)
    eventually("the interval changes", lambda: group.join("a") and group.response["HeartbeatIntervalMs"] == 300)

    assert group.configure("consumer.session.timeout.ms", 1_000) == Error.NONE
    # The new interval shows that the coordinator also has the session timeout.
    assert group.configure("consumer.heartbeat.interval.ms", 400) == Error.NONE
    eventually("the interval changes", lambda: group.join("a") and group.response["HeartbeatIntervalMs"] == 400)
    # Restart the session timer, in case the configs changed during that heartbeat.
    group.join("a")
    eventually("the session expires", lambda: group.state()[0] == "Empty")


def test_commit_needs_an_epoch_at_which_the_member_owned_the_partition(group: RawGroup) -> None:
    assert group.commit("a", 2, {0: 1}) == [Error.GROUP_ID_NOT_FOUND]
    assert group.commit("a", 2, {0: 1}, version=8) == [Error.ILLEGAL_GENERATION]
    split_between_a_and_b(group)
    assert group.commit("a", 3, {0: 10}) == [Error.NONE]
    assert group.commit("b", 3, {2: 12, 9: 1}, version=10) == [Error.NONE, Error.UNKNOWN_TOPIC_OR_PARTITION]
    assert group.commit("a", 3, {0: 1}, version=8) == [Error.UNSUPPORTED_VERSION]
    assert group.commit("a", 4, {0: 1}) == [Error.STALE_MEMBER_EPOCH]
    assert group.commit("unknown", 3, {0: 1}) == [Error.UNKNOWN_MEMBER_ID]
    assert group.commit("", -1, {0: 1}) == [Error.UNKNOWN_MEMBER_ID]
    # An earlier epoch is valid for a partition that the member has owned since then (KIP-1251).
    assert group.commit("a", 2, {1: 11}) == [Error.NONE]
    assert group.commit("a", 1, {1: 1}) == [Error.STALE_MEMBER_EPOCH]
    assert group.commit("b", 2, {2: 1}) == [Error.STALE_MEMBER_EPOCH]
    assert group.commit("a", 2, {0: 1, 2: 1}) == [Error.STALE_MEMBER_EPOCH] * 2

    offsets = {0: 10, 1: 11, 2: 12}
    assert group.fetch() == offsets
    assert group.fetch(version=8) == offsets
    assert group.fetch("a", 3) == offsets
    assert group.fetch("a", 3, version=10) == offsets
    assert group.fetch("a", 2) == Error.STALE_MEMBER_EPOCH
    assert group.fetch("a", 4) == Error.STALE_MEMBER_EPOCH
    assert group.fetch("unknown", 3) == Error.UNKNOWN_MEMBER_ID

    # The same holds for a partition that the member is revoking.
    assert group.join("c") == (4, [])
    assert group.heartbeat("a", 3) == (4, None)
    assert group.heartbeat("a", 4, [0, 1], SubscribedTopicNames=[]) == (4, [])
    assert group.commit("a", 2, {0: 20}) == [Error.NONE]
    assert group.heartbeat("a", 4, []) == (5, None)
    assert group.commit("a", 4, {0: 1}) == [Error.STALE_MEMBER_EPOCH]
    assert group.fetch() == offsets | {0: 20}


def test_describe_shows_every_field_of_a_member(group: RawGroup) -> None:
    assert group.join("a", InstanceId="i", RackId="r") == (2, ALL)
    described = group.describe()
    assert (described["GroupId"], described["AssignorName"], described["ErrorMessage"]) == (group.name, "range", None)
    (member,) = described["Members"]
    for field in ("Assignment", "TargetAssignment"):
        (topic,) = member.pop(field)["TopicPartitions"]
        assert (topic["TopicId"], topic["TopicName"]) == (group.topic.id, group.topic.name)
    assert member == {
        "MemberId": "a",
        "InstanceId": "i",
        "RackId": "r",
        "MemberEpoch": 2,
        "ClientId": "schemas",
        "ClientHost": "/127.0.0.1",
        "SubscribedTopicNames": [group.topic.name],
        "SubscribedTopicRegex": "",
        "MemberType": CONSUMER_MEMBER,
    }
    assert group.describe(version=0)["GroupState"] == "Stable"
    assert group.error_code("ConsumerGroupDescribe", 1, {"GroupIds": [""]}) == Error.INVALID_GROUP_ID


def test_group_is_listed_by_type_and_deleted_only_when_empty(group: RawGroup) -> None:
    assert group.join("a") == (2, ALL)
    assert group.commit("a", 2, {0: 10, 1: 11}) == [Error.NONE] * 2
    assert group.listed() == ("consumer", "consumer", "Stable")
    assert group.listed(TypesFilter=["Consumer"], StatesFilter=["STABLE"])
    assert not group.listed(TypesFilter=["classic"])
    assert not group.listed(StatesFilter=["Empty", "Reconciling"])
    assert group.describe_classic() == (Error.GROUP_ID_NOT_FOUND, "Dead", 0)
    assert group.describe_classic(version=5) == (Error.NONE, "Dead", 0)
    assert group.delete() == Error.NON_EMPTY_GROUP
    assert group.delete_offset(0) == Error.GROUP_SUBSCRIBED_TO_TOPIC

    assert group.heartbeat("a", LEAVE) == (LEAVE, None)
    assert group.delete_offset(0) == Error.NONE
    assert group.commit("", -1, {2: 12}) == [Error.NONE]
    assert group.fetch() == {1: 11, 2: 12}
    assert group.listed() == ("consumer", "consumer", "Empty")
    assert group.delete() == Error.NONE
    assert group.listed() is None
    assert group.fetch() == {}
    assert group.delete() == Error.GROUP_ID_NOT_FOUND
    assert group.heartbeat("a", 2) == Error.GROUP_ID_NOT_FOUND
    assert group.join("a") == (2, ALL)


def test_classic_group_is_upgraded_and_downgraded_with_its_member(group: RawGroup) -> None:
    classic = start_classic(group)
    assert group.commit(classic, 1, {0: 10}, version=8) == [Error.NONE]
    assert group.listed() == ("classic", "consumer", "Stable")
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND
    assert group.heartbeat(FIRST, 1) == Error.GROUP_ID_NOT_FOUND

    assert group.join(FIRST) == (2, [])
    assert group.listed() == ("consumer", "consumer", "Reconciling")
    assert group.members() == {classic: (1, ALL, [2, 3]), FIRST: (2, [], [0, 1])}
    types = {member["MemberId"]: member["MemberType"] for member in group.describe()["Members"]}
    assert types == {classic: CLASSIC_MEMBER, FIRST: CONSUMER_MEMBER}
    assert group.describe_classic() == (Error.GROUP_ID_NOT_FOUND, "Dead", 0)

    # A cooperative member needs two rounds: one to learn what to revoke, and one to confirm it.
    assert group.heartbeat_classic(classic, 1) == Error.REBALANCE_IN_PROGRESS
    assert group.sync(classic, 1) == Error.REBALANCE_IN_PROGRESS
    assert group.join_classic(classic, ALL) == Error.NONE
    joined = [group.response[field] for field in ("GenerationId", "ProtocolName", "Leader", "Members")]
    assert joined == [1, "range", "", []]
    assert group.sync(classic, 1) == [2, 3]
    assert group.heartbeat(FIRST, 2) == (2, None)
    assert group.commit(classic, 1, {1: 11}, version=8) == [Error.NONE]
    assert group.heartbeat_classic(classic, 1) == Error.REBALANCE_IN_PROGRESS
    assert group.join_classic(classic, [2, 3]) == Error.NONE
    assert group.response["GenerationId"] == 2
    assert group.sync(classic, 2) == [2, 3]
    assert group.heartbeat_classic(classic, 2) == Error.NONE
    assert group.heartbeat(FIRST, 2) == (2, [0, 1])
    assert group.state() == ("Stable", 2, 2)

    assert group.heartbeat_classic(classic, 1) == Error.ILLEGAL_GENERATION
    assert group.sync(classic, 3) == Error.ILLEGAL_GENERATION
    assert group.commit(classic, 3, {2: 1}) == [Error.ILLEGAL_GENERATION]
    assert group.commit(classic, 1, {0: 1}) == [Error.ILLEGAL_GENERATION]
    assert group.commit(classic, 1, {2: 12}) == [Error.NONE]
    assert group.heartbeat_classic(FIRST, 2) == Error.UNKNOWN_MEMBER_ID
    assert group.sync(FIRST, 2) == Error.UNKNOWN_MEMBER_ID
    assert group.join_classic("", [], "roundrobin") == Error.INCONSISTENT_GROUP_PROTOCOL
    assert group.join_classic("", [], ProtocolType="connect") == Error.INCONSISTENT_GROUP_PROTOCOL
    assert group.delete() == Error.NON_EMPTY_GROUP

    assert group.heartbeat(FIRST, LEAVE) == (LEAVE, None)
    assert group.listed() == ("classic", "consumer", "PreparingRebalance")
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND
    assert group.heartbeat_classic(classic, 2) == Error.REBALANCE_IN_PROGRESS
    assert group.join_classic(classic, [2, 3]) == Error.NONE
    assert (group.response["GenerationId"], group.response["Leader"]) == (3, classic)
    assert group.sync(classic, 3, ALL) == ALL
    assert group.describe_classic() == (Error.NONE, "Stable", 1)
    assert group.fetch() == {0: 10, 1: 11, 2: 12}


def test_classic_member_joins_and_leaves_a_consumer_group(group: RawGroup) -> None:
    assert group.join(FIRST) == (2, ALL)
    classic = group.new_classic_id()
    assert group.state() == ("Stable", 2, 2)
    assert group.join_classic(classic, []) == Error.NONE
    assert group.response["GenerationId"] == 3
    assert group.sync(classic, 3) == []
    # It has no reason to join again until its partitions are free.
    assert group.heartbeat_classic(classic, 3) == Error.NONE
    assert group.heartbeat(FIRST, 2) == (2, [0, 1])
    assert group.heartbeat(FIRST, 2, [0, 1]) == (3, None)
    assert group.heartbeat_classic(classic, 3) == Error.REBALANCE_IN_PROGRESS
    assert group.join_classic(classic, []) == Error.NONE
    assert group.sync(classic, 3) == [2, 3]
    assert group.state() == ("Stable", 3, 3)

    assert group.leave_classic("unknown") == Error.UNKNOWN_MEMBER_ID
    assert group.leave_classic(classic) == Error.NONE
    assert group.heartbeat_classic(classic, 3) == Error.UNKNOWN_MEMBER_ID
    assert group.heartbeat(FIRST, 3) == (4, ALL)


def test_empty_group_changes_its_type_and_keeps_its_offsets(group: RawGroup) -> None:
    assert group.commit("", -1, {0: 10}) == [Error.NONE]
    assert group.listed() == ("classic", "", "Empty")
    assert group.join("a") == (2, ALL)
    assert group.fetch("a", 2) == {0: 10}
    assert group.heartbeat("a", LEAVE) == (LEAVE, None)
    classic = start_classic(group)
    assert group.listed() == ("classic", "consumer", "Stable")
    assert group.leave_classic(classic) == Error.NONE
    assert group.join("a") == (2, ALL)
    assert group.fetch("a", 2) == {0: 10}


def test_group_with_user_data_in_an_assignment_is_not_upgraded(group: RawGroup) -> None:
    classic = start_classic(group, user_data=b"state of a custom assignor")
    assert group.join("a") == Error.GROUP_ID_NOT_FOUND
    assert group.heartbeat_classic(classic, 1) == Error.NONE


def test_group_of_another_protocol_type_is_not_upgraded(group: RawGroup) -> None:
    worker = start_classic(group, ProtocolType="connect")
    assert group.join("a") == Error.GROUP_ID_NOT_FOUND
    assert group.heartbeat_classic(worker, 1) == Error.NONE
