"""Scripted members of a streams group (KIP-1071) get the same errors, epochs, tasks and statuses as from Kafka.

`scripts/test --kafka` confirms the expectations. Each test runs with versions 0 and 1 of StreamsGroupHeartbeat and
StreamsGroupDescribe. A heartbeat's result is an error code, or the member epoch and the assignment, which is `None` if
the response omits it.
"""

from __future__ import annotations

import pytest
from group_requests import GROUP_RESOURCE, LEAVE, LEAVE_TEMPORARILY, LONG_TIMEOUT_MS, Error, Topic, new_topic
from streams_messages import (
    NO_TASKS,
    Status,
    Tasks,
    counting_topics,
    counting_topology,
    encode_tasks,
    internal_topic,
    key_values,
    partition_of,
    subtopology,
    task_names,
    tasks,
    topology,
)
from streams_requests import HEARTBEAT_INTERVAL_MS, SCRIPTED_CONFIGS, StreamsGroup, alter_configs, new_source

from cluster import eventually
from data import topic_name
from schema_codec import Message, Schemas

ALL = tasks(task_names(2))

pytestmark = [
    pytest.mark.suite("groups-streams", processes=2),
    pytest.mark.full,
    pytest.mark.broker_configs(SCRIPTED_CONFIGS),
]


@pytest.fixture(scope="module")
def schemas() -> Schemas:
    return Schemas()


@pytest.fixture(scope="module")
def source(schemas: Schemas, bootstrap: str) -> Topic:
    return new_source(schemas, bootstrap, 2)


@pytest.fixture(params=[0, 1], ids=["v0", "v1"])
def group(request: pytest.FixtureRequest, schemas: Schemas, bootstrap: str, source: Topic) -> StreamsGroup:
    return StreamsGroup(schemas, bootstrap, source, request.param)


def make_stateful(group: StreamsGroup) -> None:
    """Give both tasks a changelog topic and one standby replica."""
    changelog = new_topic(group.address, topic_name("changelog"), 2)
    group.topology = topology(subtopology(group.source.name, changelogs=[internal_topic(changelog.name)]))
    group.configure({"streams.num.standby.replicas": 1})


@pytest.mark.default(normal="streams-groups")
def test_task_moves_only_after_its_owner_has_revoked_it(group: StreamsGroup) -> None:
    assert group.join("a") == (2, ALL)
    assert (group.response["HeartbeatIntervalMs"], group.response["Status"]) == (HEARTBEAT_INTERVAL_MS, [])
    assert group.heartbeat("a", 2, ALL) == (2, None)
    assert group.state() == ("Stable", 2, 2)

    assert group.join("b") == (3, NO_TASKS)
    assert group.state() == ("Reconciling", 3, 3)
    kept, moved = group.target("a"), group.target("b")
    assert sorted([*kept.active, *moved.active]) == sorted(ALL.active) and len(kept.active) == 1
    assert group.members() == {"a": (2, ALL, kept), "b": (3, NO_TASKS, moved)}
    assert group.heartbeat("a", 2) == (2, kept)
    # Neither missing lists nor a list with the task confirms the revocation.
    assert group.heartbeat("a", 2) == (2, None)
    assert group.heartbeat("a", 2, ALL) == (2, None)
    assert group.heartbeat("b", 3, NO_TASKS) == (3, None)
    # Unlike in a consumer group, the described assignment excludes the tasks that the member is revoking.
    assert group.members() == {"a": (2, kept, kept), "b": (3, NO_TASKS, moved)}
    assert group.heartbeat("a", 2, kept) == (3, None)
    assert group.state() == ("Reconciling", 3, 3)
    assert group.heartbeat("b", 3) == (3, moved)
    assert group.state() == ("Stable", 3, 3)

    assert group.heartbeat("b", LEAVE) == (LEAVE, None)
    assert group.response["Status"] == []
    assert group.state() == ("Assigning", 4, 3)
    assert group.heartbeat("a", 3) == (4, ALL)
    assert group.heartbeat("a", LEAVE) == (LEAVE, None)
    assert group.state() == ("Empty", 5, 5)
    assert group.join("a") == (6, ALL)


def test_wrong_epoch_is_fenced_unless_a_response_was_lost(group: StreamsGroup) -> None:
    group.join("a"), group.join("b")
    owned = group.settle()["a"]
    # Chronik may repeat the assignment of the lost response.
    assert group.heartbeat("a", 2, owned) in [(3, None), (3, owned)]
    assert group.heartbeat("a", 2, ALL) == Error.FENCED_MEMBER_EPOCH
    assert group.heartbeat("a", 2, tasks(owned.active, ALL.active - owned.active)) == Error.FENCED_MEMBER_EPOCH
    assert group.heartbeat("a", 1, NO_TASKS) == Error.FENCED_MEMBER_EPOCH
    assert group.heartbeat("a", 4, owned) == Error.FENCED_MEMBER_EPOCH
    assert group.heartbeat("unknown", 3) == Error.UNKNOWN_MEMBER_ID
    assert group.heartbeat("unknown", LEAVE) == Error.UNKNOWN_MEMBER_ID
    # A fenced member joins again with its old id.
    assert group.join("a") == (3, owned)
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
        ({"Topology": None}, Error.INVALID_REQUEST),
        *(({f"{role}Tasks": None}, Error.INVALID_REQUEST) for role in ("Active", "Standby", "Warmup")),
        *(({f"{role}Tasks": encode_tasks(["0_0"])}, Error.INVALID_REQUEST) for role in ("Active", "Standby", "Warmup")),
        ({"MemberEpoch": 1}, Error.INVALID_REQUEST),
        ({"MemberEpoch": LEAVE_TEMPORARILY, "Topology": None}, Error.INVALID_REQUEST),
        ({"MemberEpoch": -3, "Topology": None}, Error.INVALID_REQUEST),
        ({"MemberEpoch": 1, "Topology": None}, Error.GROUP_ID_NOT_FOUND),
        ({"MemberEpoch": LEAVE, "Topology": None}, Error.GROUP_ID_NOT_FOUND),
    ],
    ids=str,
)
def test_invalid_first_heartbeat_creates_no_group(group: StreamsGroup, fields: Message, error: Error) -> None:
    assert group.join("a", **fields) == error
    assert group.response["ErrorMessage"]
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND


def test_invalid_later_heartbeat_changes_nothing(group: StreamsGroup) -> None:
    assert group.join("a") == (2, ALL)
    before = group.describe()
    invalid: list[Message] = [{"Topology": group.topology}]
    for role in ("ActiveTasks", "StandbyTasks", "WarmupTasks"):
        invalid += [{role: None}, *({role: encode_tasks([task])} for task in ("0_2", "0_-1", "1_0"))]
    for fields in invalid:
        assert group.heartbeat("a", 2, ALL, RackId="changed", **fields) == Error.INVALID_REQUEST, fields
    assert group.describe() == before
    assert group.heartbeat("a", 2, tasks(["0_0"]), WarmupTasks=encode_tasks(["0_1"])) == (2, None)


def test_changed_member_metadata_raises_the_epoch(group: StreamsGroup) -> None:
    assert group.join("a") == (2, ALL)
    changes: list[Message] = [{"RackId": "r"}, {"ClientTags": key_values({"zone": "1"})}]
    for epoch, fields in enumerate(changes, 3):
        assert group.confirm("a", **fields) == (epoch, None)
        assert group.confirm("a", **fields) == (epoch, None)
        assert group.confirm("a") == (epoch, None)


def test_full_group_rejects_only_new_members(group: StreamsGroup) -> None:
    """The size limit must not reject a member that joins again, or the successor of a static member."""
    group.join("a"), group.join("b"), group.join("c", InstanceId="i")
    owned = group.settle()
    assert group.join("d") == Error.GROUP_MAX_SIZE_REACHED
    assert group.join("d", InstanceId="other") == Error.GROUP_MAX_SIZE_REACHED
    assert group.join("b") == (4, owned["b"])
    assert group.heartbeat("c", LEAVE_TEMPORARILY, InstanceId="i") == (LEAVE_TEMPORARILY, None)
    assert group.join("d", InstanceId="i", ProcessId="process-c") == (4, owned["c"])


def test_assignor_balances_tasks_and_keeps_them_with_their_owners(group: StreamsGroup) -> None:
    group.topology = topology(subtopology(new_source(group.schemas, group.address, 6).name))
    group.join("a"), group.join("b")
    two = group.settle()
    assert [len(owned.active) for owned in two.values()] == [3, 3]
    group.join("c")
    three = group.settle()
    assert [len(owned.active) for owned in three.values()] == [2, 2, 2]
    assert three["a"].active < two["a"].active and three["b"].active < two["b"].active
    group.leave("a")
    after = group.settle()
    assert after["b"].active > three["b"].active and after["c"].active > three["c"].active
    assert after["b"].active | after["c"].active == task_names(6)


@pytest.mark.parametrize("states", [{"a": 0, "b": 1}, {"a": 1, "b": 0}], ids=["in-order", "crossed"])
def test_assignor_prefers_the_member_that_reports_more_state(group: StreamsGroup, states: dict[str, int]) -> None:
    # The members join while the source topic is missing, so that the first assignment sees both reports.
    name, changelog = topic_name("late"), new_topic(group.address, topic_name("changelog"), 2)
    group.topology = topology(subtopology(name, changelogs=[internal_topic(changelog.name)]))
    for member, partition in states.items():
        offsets = [{"SubtopologyId": "0", "Partition": partition, "Offset": 1_000}]
        group.join(member)
        group.confirm(member, TaskOffsets=offsets, TaskEndOffsets=offsets)
    new_topic(group.address, name, 2)
    assert group.settle() == {member: tasks([f"0_{partition}"]) for member, partition in states.items()}


def test_only_stateful_tasks_get_standbys_and_only_in_other_processes(group: StreamsGroup) -> None:
    group.topology = counting_topology(group.source.name, group.name)
    group.configure({"streams.num.standby.replicas": 2})
    group.join("a", ProcessId="first"), group.join("b", ProcessId="first")
    assert [owned.standby for owned in group.settle().values()] == [frozenset()] * 2

    group.join("c", ProcessId="second")
    a, b, c = (owned for _, owned in sorted(group.settle().items()))
    assert a.active | b.active | c.active == task_names(2, 2)
    # Two processes allow only one of the two standby replicas.
    stateful = task_names(0, 2)
    assert c.standby == stateful - c.active
    assert sorted([*a.standby, *b.standby]) == sorted(stateful & c.active)


def test_standby_becomes_active_without_being_revoked(group: StreamsGroup) -> None:
    make_stateful(group)
    assert group.join("a") == (2, ALL)
    group.join("b")
    kept, moved = group.target("a").active, group.target("b").active
    assert (group.target("a"), group.target("b")) == (tasks(kept, moved), tasks(moved, kept))
    # A standby does not wait for the active task of another process.
    assert group.received["b"] == (3, tasks([], kept))
    # The task that the member loses becomes its standby in the same response, so that it can keep the state.
    assert group.heartbeat("a", 2, ALL) == (2, tasks(kept, moved))
    assert group.confirm("b") == (3, None)
    assert group.confirm("a") == (3, None)
    assert group.confirm("b") == (3, tasks(moved, kept))

    group.leave("a")
    assert group.confirm("b") == (4, ALL)
    assert group.state() == ("Stable", 4, 4)


def test_active_task_waits_for_a_standby_in_the_same_process(group: StreamsGroup) -> None:
    make_stateful(group)
    group.join("a"), group.join("b", ProcessId="shared")
    b = group.settle()["b"]
    group.leave("a")
    assert group.join("c", ProcessId="shared") == (5, NO_TASKS)
    assert (group.target("b"), group.target("c")) == (tasks(b.active), tasks(b.standby))
    assert group.heartbeat("b", 3, b) == (3, tasks(b.active))
    assert group.confirm("c") == (5, None)
    assert group.confirm("b") == (5, None)
    assert group.confirm("c") == (5, tasks(b.standby))


def test_changed_standby_count_raises_the_epoch(group: StreamsGroup) -> None:
    make_stateful(group)
    group.join("a"), group.join("b")
    before = group.settle()
    group.configure({"streams.num.standby.replicas": 0})
    assert group.settle() == {member: tasks(owned.active) for member, owned in before.items()}
    assert group.state() == ("Stable", 4, 4)


def test_static_member_is_replaced_only_after_it_has_left(group: StreamsGroup) -> None:
    static = {"InstanceId": "i", "ProcessId": "same"}
    assert group.join("old", **static) == (2, ALL)
    assert group.join("new", **static) == Error.UNRELEASED_INSTANCE_ID
    assert group.heartbeat("new", 2, InstanceId="i") == Error.FENCED_INSTANCE_ID
    assert group.heartbeat("new", LEAVE_TEMPORARILY, InstanceId="i") == Error.FENCED_INSTANCE_ID
    assert group.heartbeat("old", 2, InstanceId="unknown") == Error.UNKNOWN_MEMBER_ID

    assert group.heartbeat("old", LEAVE_TEMPORARILY, InstanceId="i") == (LEAVE_TEMPORARILY, None)
    assert group.members() == {"old": (LEAVE_TEMPORARILY, ALL, ALL)}
    assert group.join("new", **static) == (2, ALL)
    assert group.state() == ("Stable", 2, 2)
    assert group.members() == {"new": (2, ALL, ALL)}
    assert group.heartbeat("old", 2, InstanceId="i") == Error.FENCED_INSTANCE_ID
    assert group.raw.commit("old", 2, {0: 1}) == [Error.UNKNOWN_MEMBER_ID]

    # A successor in another process needs a new target, because standbys depend on processes.
    assert group.heartbeat("new", LEAVE_TEMPORARILY, InstanceId="i") == (LEAVE_TEMPORARILY, None)
    assert group.join("moved", InstanceId="i", ProcessId="other") == (3, ALL)
    group.leave("moved", InstanceId="i")
    assert group.state() == ("Empty", 4, 4)


@pytest.mark.default(failure="streams-groups")
def test_member_that_does_not_revoke_is_removed(group: StreamsGroup) -> None:
    assert group.join("a", RebalanceTimeoutMs=300) == (2, ALL)
    assert group.join("b") == (3, NO_TASKS)
    eventually("a is removed", lambda: group.heartbeat("a", 2, ALL) == Error.UNKNOWN_MEMBER_ID)
    assert group.heartbeat("b", 3) == (4, ALL)


def test_silent_member_is_removed_after_the_session_timeout_of_its_group(group: StreamsGroup) -> None:
    group.configure({"streams.session.timeout.ms": 1_000, "streams.heartbeat.interval.ms": 300})
    assert group.join("a") == (2, ALL)
    assert group.response["HeartbeatIntervalMs"] == 300
    eventually("the session expires", lambda: group.state() == ("Empty", 3, 3))
    assert group.heartbeat("a", 2, ALL) == Error.UNKNOWN_MEMBER_ID


def test_group_configs_are_validated_and_returned_in_heartbeats(group: StreamsGroup) -> None:
    invalid = {
        "streams.heartbeat.interval.ms": 99,
        "streams.session.timeout.ms": LONG_TIMEOUT_MS + 1,
        "streams.assignment.interval.ms": LONG_TIMEOUT_MS + 1,
        "streams.num.standby.replicas": 3,
        "streams.initial.rebalance.delay.ms": -1,
        "streams.acceptable.recovery.lag": -1,
        "streams.task.offset.interval.ms": 0,
        "streams.assignor.name": "uniform",
        "streams.unknown": 1,
    }
    for name, value in invalid.items():
        code = alter_configs(group.schemas, group.address, GROUP_RESOURCE, group.name, {name: value})
        assert code == Error.INVALID_CONFIG, name

    def returned() -> tuple[int, int]:
        lag = group.response["AcceptableRecoveryLag" if group.version else "AcceptableRecoveryLagLegacy"]
        return group.response["TaskOffsetIntervalMs"], lag

    assert group.join("a") == (2, ALL)
    assert returned() == (60_000, 10_000 if group.version else 0)
    group.configure({"streams.task.offset.interval.ms": 20_000, "streams.acceptable.recovery.lag": 1 << 40})
    group.configure({"streams.assignor.name": "sticky", "streams.num.warmup.replicas": 1})
    assert group.confirm("a") == (2, None)
    assert returned() == (20_000, 1 << 40 if group.version else 0)


def test_first_assignment_waits_for_the_initial_delay(group: StreamsGroup) -> None:
    group.configure({"streams.initial.rebalance.delay.ms": LONG_TIMEOUT_MS})
    for member in "ab":
        assert group.join(member) == (1, NO_TASKS)
        assert list(group.statuses()) == [Status.ASSIGNMENT_DELAYED]
    assert group.heartbeat("a", 1, NO_TASKS) == (1, None)
    assert list(group.statuses()) == [Status.ASSIGNMENT_DELAYED]
    assert group.state() == ("Assigning", 3, 1)


def test_tasks_are_assigned_when_the_initial_delay_ends(group: StreamsGroup) -> None:
    group.configure({"streams.initial.rebalance.delay.ms": 300})
    assert group.join("a") == (1, NO_TASKS)
    assert (group.settle(), group.statuses()) == ({"a": ALL}, {})
    assert group.state() == ("Stable", 2, 2)


def test_later_assignment_waits_for_the_assignment_interval(group: StreamsGroup) -> None:
    group.configure({"streams.assignment.interval.ms": LONG_TIMEOUT_MS})
    assert (group.join("a"), group.statuses()) == ((2, ALL), {})
    assert group.join("b") == (2, NO_TASKS)
    assert list(group.statuses()) == [Status.ASSIGNMENT_DELAYED]
    assert group.confirm("a") == (2, None)
    assert group.state() == ("Assigning", 3, 2)
    group.configure({"streams.assignment.interval.ms": 0})
    assert [len(owned.active) for owned in group.settle().values()] == [1, 1]


@pytest.mark.parametrize("is_leaving", [False, True], ids=["staying", "leaving"])
def test_shutdown_request_reaches_every_member_until_the_group_is_empty(group: StreamsGroup, is_leaving: bool) -> None:
    group.join("failed"), group.join("b")
    if not is_leaving:
        group.confirm("failed", ShutdownApplication=True)
        assert list(group.statuses()) == [Status.SHUTDOWN_APPLICATION]
    group.leave("failed", ShutdownApplication=is_leaving)
    group.confirm("b")
    assert "failed" in group.statuses()[Status.SHUTDOWN_APPLICATION]
    group.join("c")
    assert list(group.statuses()) == [Status.SHUTDOWN_APPLICATION]
    group.leave("b")
    group.leave("c")
    assert (group.join("b"), group.statuses()) == ((8, ALL), {})


def test_missing_client_tags_are_reported_only_from_version_1(group: StreamsGroup) -> None:
    """A client of version 0 fails on a status code that it does not know."""
    group.configure({"streams.rack.aware.assignment.tags": "zone,row"})
    assert group.join("a", ClientTags=key_values({"row": "1"})) == (2, ALL)
    assert list(group.statuses()) == [Status.MISSING_CLIENT_TAGS] * group.version
    assert all("zone" in detail for detail in group.statuses().values())
    group.confirm("a", ClientTags=key_values({"row": "1", "zone": "1"}))
    assert group.statuses() == {}


def endpoints(group: StreamsGroup) -> dict[int, tuple[dict[str, list[int]], ...]] | None:
    """Return the active and the standby partitions in the latest heartbeat response, by the port of the endpoint."""
    if (entries := group.response["PartitionsByUserEndpoint"]) is None:
        return None
    return {
        entry["UserEndpoint"]["Port"]: tuple(
            {it["Topic"]: sorted(it["Partitions"]) for it in entry[role]}
            for role in ("ActivePartitions", "StandbyPartitions")
        )
        for entry in entries
    }


def test_endpoints_are_sent_to_members_with_another_endpoint_epoch(group: StreamsGroup) -> None:
    group.topology = counting_topology(group.source.name, group.name)
    group.configure({"streams.num.standby.replicas": 1})
    inputs = {"0": group.source.name, "1": counting_topics(group.name)[0]}

    def partitions(owned: Tasks) -> tuple[dict[str, list[int]], ...]:
        return tuple(
            {inputs[task[0]]: sorted(partition_of(it) for it in role if it[0] == task[0]) for task in role}
            for role in owned
        )

    group.join("a", UserEndpoint={"Host": "a.invalid", "Port": 1})
    group.join("b", UserEndpoint={"Host": "b.invalid", "Port": 65_535})
    group.join("without-endpoint")
    owned = group.settle()
    group.confirm("without-endpoint", EndpointInformationEpoch=-1)
    assert endpoints(group) == {1: partitions(owned["a"]), 65_535: partitions(owned["b"])}
    epoch = group.response["EndpointInformationEpoch"]
    group.confirm("a", EndpointInformationEpoch=epoch)
    assert (endpoints(group), group.response["EndpointInformationEpoch"]) == (None, epoch)

    group.leave("b")
    group.leave("without-endpoint")
    group.settle()
    group.confirm("a", EndpointInformationEpoch=epoch)
    assert endpoints(group) == {1: partitions(tasks(task_names(2, 2)))}
    epoch = group.response["EndpointInformationEpoch"]
    group.confirm("a", EndpointInformationEpoch=epoch, UserEndpoint={"Host": "a.invalid", "Port": 2})
    assert endpoints(group) == {2: partitions(tasks(task_names(2, 2)))}


def test_describe_shows_every_field_of_a_member(group: StreamsGroup) -> None:
    fields = {
        "InstanceId": "i",
        "RackId": "r",
        "ProcessId": "p",
        "UserEndpoint": {"Host": "a.invalid", "Port": 8080},
        "ClientTags": key_values({"zone": "1"}),
        "TaskOffsets": [{"SubtopologyId": "0", "Partition": 1, "Offset": 5}],
        "TaskEndOffsets": [{"SubtopologyId": "0", "Partition": 1, "Offset": 9}],
    }
    group.topology["Epoch"] = 7
    assert group.join("a", **fields) == (2, ALL)
    # Kafka forgets the task offsets of the heartbeat that creates the group. Later, null means "unchanged".
    for name in ("TaskOffsets", "TaskEndOffsets"):
        assert group.confirm("a", InstanceId="i", **{name: fields[name]}) == (2, None)
    described = group.describe()
    assert (described["GroupId"], described["ErrorMessage"], described["Topology"]["Epoch"]) == (group.name, None, 7)
    assert described.get("AssignorName") == ("sticky" if group.version else None)
    assignment = {"ActiveTasks": encode_tasks(ALL.active), "StandbyTasks": [], "WarmupTasks": []}
    others = {"MemberId": "a", "MemberEpoch": 2, "ClientId": "schemas", "ClientHost": "/127.0.0.1", "TopologyEpoch": 7}
    others |= {"Assignment": assignment, "TargetAssignment": assignment, "IsClassic": False}
    assert described["Members"] == [fields | others]

    group.join("b")
    (plain,) = [member for member in group.describe()["Members"] if member["MemberId"] == "b"]
    assert [plain[field] for field in fields] == [None, None, "process-b", None, [], [], []]
    assert group.describe(GroupIds=[""])["ErrorCode"] == Error.INVALID_GROUP_ID
