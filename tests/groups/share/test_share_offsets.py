"""The start offsets and lag of share groups, and the requests that describe, alter and delete them."""

from __future__ import annotations

import pytest
from brokers import Brokers, Error, Topic, await_value
from share_group import ShareGroup
from share_session import ACCEPT, REJECT, RELEASE, Session, deliveries

from cluster import eventually

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
]


def consume_all(group: ShareGroup, last: int) -> None:
    """Accept the records of partition 0 in a session that then ends."""
    session = group.session("earlier")
    assert session.acquire_through(last) == deliveries(0, last)
    assert session.close((0, last, ACCEPT)) == Error.NONE
    session.disconnect()


def new_session(group: ShareGroup) -> Session:
    """Return a session for a consumer that starts after the offsets were changed."""
    group.initialize()
    return group.session()


def test_lag_counts_the_records_that_are_not_finished(group: ShareGroup, topic: Topic) -> None:
    """The stored start offset may trail the leader's by one write. The lag does not."""
    topic.produce(10)
    session = group.start().session()
    assert group.offsets() == {0: (-1, -1)}
    assert session.acquire() == deliveries(0, 9)
    assert session.acknowledge((2, 3, ACCEPT), (4, 4, REJECT), (9, 9, RELEASE)) == Error.NONE
    assert group.offsets() == {0: (0, 7)}
    assert session.acknowledge((0, 1, ACCEPT)) == Error.NONE
    assert group.offsets()[0] in {(0, 5), (5, 5)}
    assert session.acknowledge((6, 6, ACCEPT)) == Error.NONE
    assert group.offsets() == {0: (5, 4)}
    topic.produce(3)
    assert group.offsets() == group.offsets([0]) == {0: (5, 7)}

    request = {"Groups": [{"GroupId": group.name, "Topics": None}]}
    (described,) = group.call("DescribeShareGroupOffsets", 0, request)["Groups"][0]["Topics"]
    partition = {"PartitionIndex": 0, "StartOffset": 5, "LeaderEpoch": 0, "ErrorCode": 0, "ErrorMessage": None}
    assert described == {"TopicName": topic.name, "TopicId": topic.id, "Partitions": [partition]}


def test_offsets_of_unknown_groups_and_topics_are_described_without_errors(group: ShareGroup) -> None:
    assert group.offsets() == {}
    assert group.offsets([0]) == {0: (-1, -1)}
    assert group.listed() is None
    group.start()
    assert group.offsets([0]) == {0: (-1, -1)}
    no_topics = {"Groups": [{"GroupId": group.name, "Topics": []}]}
    assert group.call("DescribeShareGroupOffsets", 1, no_topics)["Groups"][0]["Topics"] == []
    group.topic.name += "-missing"
    assert group.offsets([0]) == {0: (-1, -1)}


def test_offset_that_is_set_before_the_first_fetch_applies_in_a_recreated_topic(
    brokers: Brokers, group: ShareGroup, topic: Topic
) -> None:
    topic.delete()
    group.topic = Topic.create(brokers, name=topic.name)
    group.topic.produce(3, 3)
    assert group.alter_offsets({0: 3}) == Error.NONE
    assert new_session(group).acquire() == deliveries(3, 5)


def test_altered_offsets_replace_the_state_of_those_partitions(group: ShareGroup, topic: Topic) -> None:
    topic.grow(2)
    topic.produce(6)
    consume_all(group.start(), 5)
    assert group.alter_offsets({0: 2}) == Error.NONE
    (altered,) = group.response["Responses"]
    assert (altered["TopicName"], altered["TopicId"]) == (topic.name, topic.id)
    assert group.offsets() == {0: (2, 4), 1: (-1, -1)}
    assert group.read_state() == (2, {})
    session = new_session(group)
    assert session.acquire() == deliveries(2, 5)
    assert session.acknowledge((2, 5, ACCEPT)) == Error.NONE
    assert group.lag() == 0


def test_altering_fences_a_session_that_outlived_its_member(group: ShareGroup, topic: Topic) -> None:
    topic.produce(6)
    session = group.start().session()
    assert session.acquire() == deliveries(0, 5)
    assert group.alter_offsets({0: 4}) == Error.NONE
    session.acknowledge((0, 5, ACCEPT))
    assert group.offsets() == {0: (4, 2)}
    assert group.session("b").acquire() == deliveries(4, 5)


def test_altering_creates_a_group_that_starts_at_those_offsets(group: ShareGroup, topic: Topic) -> None:
    topic.produce(5)
    assert group.alter_offsets({0: 3}) == Error.NONE
    await_value("offsets", group.offsets, {0: (3, 2)})
    assert group.listed() == ("share", "share", "Empty")
    assert new_session(group).acquire() == deliveries(3, 4)


def test_altering_an_unknown_topic_or_partition_fails_only_there(group: ShareGroup, topic: Topic) -> None:
    topic.produce(2)
    group.start()
    assert group.alter_offsets({0: 1}, topic="missing") == Error.UNKNOWN_TOPIC_OR_PARTITION
    assert group.alter_offsets({0: 1, 5: 1}) == Error.UNKNOWN_TOPIC_OR_PARTITION
    codes = {it["PartitionIndex"]: it["ErrorCode"] for it in group.response["Responses"][0]["Partitions"]}
    assert (group.response["ErrorCode"], codes) == (Error.NONE, {0: Error.NONE, 5: Error.UNKNOWN_TOPIC_OR_PARTITION})
    assert group.offsets() == {0: (1, 1)}


def test_group_with_members_cannot_be_altered_or_deleted(group: ShareGroup, topic: Topic) -> None:
    topic.produce(3)
    consume_all(group.start(), 2)
    assert group.join("a") == Error.NONE
    assert [group.alter_offsets({0: 0}), group.delete_offsets(), group.delete()] == [Error.NON_EMPTY_GROUP] * 3
    assert group.lag() == 0


@pytest.mark.parametrize("api", ["AlterShareGroupOffsets", "DeleteShareGroupOffsets"])
def test_empty_group_id_is_invalid(group: ShareGroup, api: str) -> None:
    assert group.error_code(api, 0, {"GroupId": "", "Topics": []}) == Error.INVALID_GROUP_ID


def test_deleting_offsets_removes_the_state_of_one_topic(group: ShareGroup, topic: Topic, brokers: Brokers) -> None:
    assert group.delete_offsets() == Error.GROUP_ID_NOT_FOUND
    kept = Topic.create(brokers)
    topic.produce(3)
    consume_all(group.start(), 2)
    assert group.delete_offsets("missing") == Error.UNKNOWN_TOPIC_OR_PARTITION
    assert group.delete_offsets(kept.name) == Error.UNKNOWN_TOPIC_OR_PARTITION
    assert group.alter_offsets({0: 0}, kept.name) == Error.NONE

    assert group.delete_offsets() == Error.NONE
    assert [(it["TopicName"], it["TopicId"]) for it in group.response["Responses"]] == [(topic.name, topic.id)]
    assert group.read_state() == Error.INVALID_REQUEST
    eventually("the other topic has offsets", group.offsets)
    assert [it["TopicName"] for it in group.response["Groups"][0]["Topics"]] == [kept.name]
    assert new_session(group).acquire() == deliveries(0, 2)


def test_deleted_group_starts_again_without_its_state(group: ShareGroup, topic: Topic) -> None:
    assert group.delete() == Error.GROUP_ID_NOT_FOUND
    topic.produce(3)
    consume_all(group.start(), 2)
    assert group.delete() == Error.NONE
    assert (group.listed(), group.offsets(), group.read_state()) == (None, {}, Error.INVALID_REQUEST)
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND
    session = group.start().session()
    assert session.acquire() == deliveries(0, 2)
    assert session.acknowledge((0, 2, ACCEPT)) == Error.NONE
