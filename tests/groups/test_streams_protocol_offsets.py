"""Offsets, deletion, type changes and reloading of a streams group (KIP-1071) work as in Kafka."""

from __future__ import annotations

import pytest
from group_requests import LEAVE_TEMPORARILY, Error, Topic, new_topic
from streams_messages import (
    NO_TASKS,
    counting_topics,
    counting_topology,
    key_values,
    partition_of,
    task_names,
    tasks,
)
from streams_requests import SCRIPTED_CONFIGS, TOPIC_RESOURCE, StreamsGroup, alter_configs, new_source

import wire
from cluster import eventually
from daemon import Daemon
from data import topic_name
from schema_codec import Message, Schemas

ALL = tasks(task_names(2))
CLASSIC_GROUP_RECORD = 2

pytestmark = [
    pytest.mark.suite("groups-streams", processes=2),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.broker_configs(SCRIPTED_CONFIGS | {"log.cleaner.backoff.ms": "200"}),
]


@pytest.fixture(scope="module")
def schemas() -> Schemas:
    return Schemas()


@pytest.fixture(scope="module")
def source(schemas: Schemas, bootstrap: str) -> Topic:
    return new_source(schemas, bootstrap, 2)


@pytest.fixture
def group(schemas: Schemas, bootstrap: str, source: Topic) -> StreamsGroup:
    return StreamsGroup(schemas, bootstrap, source)


def start_moving_a_task(group: StreamsGroup) -> tuple[int, int]:
    """Let member a revoke one of its two tasks of epoch 2 for b. Return the partitions that stay and that move."""
    assert group.join("a") == (2, ALL)
    assert group.join("b") == (3, NO_TASKS)
    assert group.confirm("a") == (2, group.target("a"))
    (kept,), (moved,) = group.target("a").active, group.target("b").active
    return partition_of(kept), partition_of(moved)


def start_classic(group: StreamsGroup) -> str:
    """Make a stable classic group at generation 1, and return the id of its member."""
    member = group.raw.new_classic_id()
    assert group.raw.join_classic(member, []) == Error.NONE
    assert group.raw.sync(member, 1, [0, 1]) == [0, 1]
    return member


def test_commit_needs_an_epoch_at_which_the_member_owned_the_task(group: StreamsGroup) -> None:
    commit, fetch = group.raw.commit, group.raw.fetch
    kept, moved = start_moving_a_task(group)
    assert commit("a", 2, {moved: 5}) == [Error.NONE]
    group.settle()
    assert commit("a", 3, {kept: 10}) == [Error.NONE]
    assert commit("b", 3, {moved: 11, 9: 1}, version=10) == [Error.NONE, Error.UNKNOWN_TOPIC_OR_PARTITION]
    assert commit("a", 3, {kept: 1}, version=8) == [Error.UNSUPPORTED_VERSION]
    assert commit("a", 4, {kept: 1}) == [Error.STALE_MEMBER_EPOCH]
    assert commit("unknown", 3, {kept: 1}) == [Error.UNKNOWN_MEMBER_ID]
    assert commit("", -1, {kept: 1}) == [Error.UNKNOWN_MEMBER_ID]
    # An earlier epoch is valid for a task that the member has owned since then (KIP-1251).
    assert commit("a", 2, {kept: 12}) == [Error.NONE]
    assert commit("a", 1, {kept: 1}) == [Error.STALE_MEMBER_EPOCH]
    assert commit("b", 2, {moved: 1}) == [Error.STALE_MEMBER_EPOCH]
    assert commit("a", 2, {kept: 1, moved: 1}) == [Error.STALE_MEMBER_EPOCH] * 2

    offsets = {kept: 12, moved: 11}
    assert [fetch(), fetch(version=8), fetch("a", 3), fetch("a", 3, version=10)] == [offsets] * 4
    assert [fetch("a", 2), fetch("a", 4)] == [Error.STALE_MEMBER_EPOCH] * 2
    assert fetch("unknown", 3) == Error.UNKNOWN_MEMBER_ID


def test_earlier_epoch_is_valid_only_for_inputs_of_active_tasks(group: StreamsGroup) -> None:
    group.topology = counting_topology(group.source.name, group.name)
    group.configure({"streams.num.standby.replicas": 1})
    repartition, changelog = (new_topic(group.address, name, 2) for name in counting_topics(group.name))
    group.await_metadata()
    assert group.join("a") == (2, tasks(task_names(2, 2)))
    group.join("b")
    owned = group.settle()["a"]
    for number, topic in enumerate([group.source, repartition, changelog]):
        group.raw.topic = topic
        for partition in range(2):
            expected = Error.NONE if f"{number}_{partition}" in owned.active else Error.STALE_MEMBER_EPOCH
            assert group.raw.commit("a", 2, {partition: 1}) == [expected], (topic.name, partition, owned)
            # The current epoch is valid for any partition.
            assert group.raw.commit("a", 3, {partition: 1}) == [Error.NONE]


@pytest.mark.parametrize("version", [3, 5, 6])
def test_transactional_commit_of_a_former_owner_is_rejected(group: StreamsGroup, version: int) -> None:
    """Under `exactly_once_v2`, only this check stops an instance that has lost a task."""

    def commit(member: str, epoch: int, partition: int, offset: int = 1) -> int:
        return group.commit_in_transaction(member, epoch, {partition: offset}, version)

    stale = Error.STALE_MEMBER_EPOCH if version >= 6 else Error.ILLEGAL_GENERATION
    assert commit("a", 2, 0) == (Error.GROUP_ID_NOT_FOUND if version >= 6 else Error.ILLEGAL_GENERATION)
    kept, moved = start_moving_a_task(group)
    assert commit("a", 2, moved, 10) == Error.NONE
    group.settle()
    assert commit("a", 2, moved) == stale
    assert commit("a", 4, kept) == stale
    assert commit("b", 2, moved) == stale
    assert commit("a", 2, kept, 11) == Error.NONE
    eventually("both transactions are committed", lambda: group.raw.fetch() == {moved: 10, kept: 11})

    group.leave("a")
    assert commit("a", 3, kept) == Error.UNKNOWN_MEMBER_ID
    # Joining again with the same id does not make the old epoch valid.
    group.settle()
    group.join("a")
    (regained,) = group.settle()["a"].active
    assert commit("a", 3, partition_of(regained)) == stale
    assert commit("a", 5, kept, 21) == Error.NONE
    # A producer that sends no group metadata is not checked.
    assert commit("", -1, moved, 20) == Error.NONE
    eventually("both transactions are committed", lambda: group.raw.fetch() == {moved: 20, kept: 21})


@pytest.mark.parametrize("version", [2, 3])
def test_group_is_listed_by_type_and_deleted_only_when_empty(group: StreamsGroup, version: int) -> None:
    raw = group.raw

    def delete() -> int:
        return raw.error_code("DeleteGroups", version, {"GroupsNames": [group.name]})

    assert group.join("a") == (2, ALL)
    assert raw.commit("a", 2, {0: 10, 1: 11}) == [Error.NONE] * 2
    assert raw.listed() == ("streams", "streams", "Stable")
    assert raw.listed(TypesFilter=["Streams"], StatesFilter=["STABLE"])
    assert not raw.listed(TypesFilter=["classic", "consumer", "share"])
    assert not raw.listed(StatesFilter=["Empty", "NotReady"])
    assert delete() == Error.NON_EMPTY_GROUP
    assert raw.delete_offset(0) == Error.GROUP_SUBSCRIBED_TO_TOPIC

    group.leave("a")
    assert raw.delete_offset(0) == Error.NONE
    assert raw.commit("", -1, {1: 12}) == [Error.NONE]
    assert raw.fetch() == {1: 12}
    assert raw.listed() == ("streams", "streams", "Empty")
    assert delete() == Error.NONE
    assert (raw.listed(), raw.fetch()) == (None, {})
    assert delete() == Error.GROUP_ID_NOT_FOUND
    assert group.heartbeat("a", 2) == Error.GROUP_ID_NOT_FOUND
    assert group.join("a") == (2, ALL)


def test_only_offsets_of_topics_outside_the_topology_are_deleted_while_it_runs(group: StreamsGroup) -> None:
    group.topology = counting_topology(group.source.name, group.name)
    repartition = new_topic(group.address, counting_topics(group.name)[0], 2)
    group.join("a")
    group.settle()
    unrelated = new_topic(group.address, topic_name("unrelated"), 1)
    for topic, error in [(repartition, Error.GROUP_SUBSCRIBED_TO_TOPIC), (unrelated, Error.NONE)]:
        group.raw.topic = topic
        assert group.raw.commit("a", group.received["a"][0], {0: 1}) == [Error.NONE]
        assert group.raw.delete_offset(0) == error


def test_classic_group_is_converted_only_when_empty_and_keeps_its_offsets(group: StreamsGroup) -> None:
    """The first streams client must neither remove a classic application's members nor lose its offsets."""
    raw = group.raw
    classic = start_classic(group)
    assert raw.commit(classic, 1, {0: 10}, version=8) == [Error.NONE]
    assert group.join("a") == Error.GROUP_ID_NOT_FOUND
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND
    assert raw.heartbeat_classic(classic, 1) == Error.NONE

    assert raw.leave_classic(classic) == Error.NONE
    # Only a valid join converts the group.
    assert group.heartbeat("a", 1) == Error.GROUP_ID_NOT_FOUND
    assert group.join("a", Topology=None) == Error.INVALID_REQUEST
    assert raw.listed() == ("classic", "consumer", "Empty")
    assert group.join("a") == (2, ALL)
    assert raw.listed() == ("streams", "streams", "Stable")
    assert raw.fetch("a", 2) == {0: 10}
    assert raw.commit("a", 2, {1: 11}) == [Error.NONE]

    group.leave("a")
    start_classic(group)
    assert raw.listed() == ("classic", "consumer", "Stable")
    assert raw.fetch() == {0: 10, 1: 11}


def test_requests_of_other_protocols_do_not_change_a_streams_group(group: StreamsGroup) -> None:
    raw = group.raw
    assert group.join("a", InstanceId="i") == (2, ALL)
    assert raw.join_classic("", []) == Error.INCONSISTENT_GROUP_PROTOCOL
    assert [raw.heartbeat_classic("a", 2), raw.sync("a", 2)] == [Error.UNKNOWN_MEMBER_ID] * 2
    assert [raw.leave_classic("a"), raw.leave_classic("", "i")] == [Error.UNKNOWN_MEMBER_ID] * 2
    assert raw.describe_classic() == (Error.GROUP_ID_NOT_FOUND, "Dead", 0)
    assert raw.describe_classic(version=5) == (Error.NONE, "Dead", 0)
    assert [raw.join("b"), raw.heartbeat("a", -1), raw.describe()["ErrorCode"]] == [Error.GROUP_ID_NOT_FOUND] * 3
    assert group.state() == ("Stable", 2, 2)

    group.leave("a", InstanceId="i")
    assert raw.join("b") == Error.GROUP_ID_NOT_FOUND
    assert raw.listed() == ("streams", "streams", "Empty")


def test_consumer_group_is_not_converted_even_when_empty(group: StreamsGroup) -> None:
    assert isinstance(group.raw.join("consumer"), tuple)
    assert [group.join("a"), group.heartbeat("consumer", -1)] == [Error.GROUP_ID_NOT_FOUND] * 2
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND
    assert group.raw.heartbeat("consumer", -1) == (-1, None)
    assert group.join("a") == Error.GROUP_ID_NOT_FOUND
    assert group.raw.delete() == Error.NONE
    assert group.join("a") == (2, ALL)


def members_by_id(group: StreamsGroup) -> dict[str, Message]:
    return {member["MemberId"]: member for member in group.describe()["Members"]}


def compact_away(broker: Daemon, group: StreamsGroup, key: bytes) -> None:
    """Compact `__consumer_offsets` until no record has this key."""

    def has_key() -> bool:
        return any(key in path.read_bytes() for path in broker.data_dir.glob("__consumer_offsets-0/*.log"))

    assert has_key()
    configs: dict[str, object] = {"segment.ms": 200, "delete.retention.ms": 0, "min.cleanable.dirty.ratio": 0}
    assert alter_configs(group.schemas, group.address, TOPIC_RESOURCE, "__consumer_offsets", configs) == Error.NONE
    filler = StreamsGroup(group.schemas, group.address, group.source)
    # New records roll the active segment, and give the cleaner a reason to run again.
    eventually("the key is removed", lambda: filler.raw.commit("", -1, {0: 1}) == [Error.NONE] and not has_key())


def test_group_continues_after_compaction_and_a_restart(broker: Daemon, group: StreamsGroup) -> None:
    """Compaction removes the classic group's tombstone, so an offset is the first record of the group id."""
    classic = start_classic(group)
    assert group.raw.commit(classic, 1, {0: 10}, version=8) == [Error.NONE]
    assert group.raw.leave_classic(classic) == Error.NONE
    kept, moved = start_moving_a_task(group)

    # A second group has the other kinds of state: internal topics, standbys, and a static member that is offline.
    other = StreamsGroup(group.schemas, group.address, group.source)
    other.topology = counting_topology(group.source.name, other.name)
    other.configure({"streams.num.standby.replicas": 1})
    static = {"InstanceId": "i", "RackId": "r", "ProcessId": "p", "ClientTags": key_values({"zone": "1"})}
    other.join("a", UserEndpoint={"Host": "a.invalid", "Port": 1}), other.join("old", **static)
    inherited = other.settle()["old"]
    other.heartbeat("old", LEAVE_TEMPORARILY, InstanceId="i")
    before = [(it.state(), members_by_id(it)) for it in (group, other)]

    compact_away(broker, group, wire.i16(CLASSIC_GROUP_RECORD) + wire.string(group.name))
    broker.stop()
    broker.start()
    eventually("the groups are loaded", lambda: group.describe()["ErrorCode"] == Error.NONE)
    assert [(it.state(), members_by_id(it)) for it in (group, other)] == before
    assert group.raw.fetch() == {0: 10}

    # The revocation is still pending, and the reload raises no epoch.
    assert group.confirm("b") == (3, None)
    assert group.settle() == {"a": tasks([f"0_{kept}"]), "b": tasks([f"0_{moved}"])}
    assert group.state() == ("Stable", 3, 3)
    assert group.raw.commit("a", 2, {kept: 1}) == [Error.NONE]
    assert group.raw.commit("b", 2, {moved: 1}) == [Error.STALE_MEMBER_EPOCH]
    assert other.join("new", **static) == (before[1][0][1], inherited)
