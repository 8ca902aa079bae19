"""The share coordinator's APIs 83 to 87, which brokers send to each other."""

from __future__ import annotations

import pytest
from brokers import SHARE_KEY, STATE_TOPIC, TOPIC_RESOURCE, Brokers, Error, Topic, error_code
from share_group import ACKNOWLEDGED, ARCHIVED, AVAILABLE, STATE_APIS, ShareGroup, text_of
from share_session import ACCEPT, REJECT, RELEASE, deliveries

import wire

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
]


def initialize(group: ShareGroup, state_epoch: int, start: int) -> int:
    """Send InitializeShareGroupState, and return the error code."""
    return group.call_state("InitializeShareGroupState", StateEpoch=state_epoch, StartOffset=start)["ErrorCode"]


def summary(group: ShareGroup) -> list[int]:
    """Return the error code, state epoch, leader epoch, start offset and DeliveryCompleteCount."""
    result = group.call_state("ReadShareGroupStateSummary", LeaderEpoch=-1)
    return [result[name] for name in ("ErrorCode", "StateEpoch", "LeaderEpoch", "StartOffset", "DeliveryCompleteCount")]


def test_state_exists_from_initialization_until_deletion(group: ShareGroup) -> None:
    for _ in range(2):
        assert (group.read_state(), group.write_state(0)) == (Error.INVALID_REQUEST, Error.INVALID_REQUEST)
        assert summary(group) == [Error.NONE, 0, 0, -1, -1]
        assert group.call_state("DeleteShareGroupState")["ErrorCode"] == Error.NONE
        assert initialize(group, 3, 10) == Error.NONE
        assert group.read_state(leader_epoch=2) == (10, {})
        assert group.write_state(10, (11, 12, ACKNOWLEDGED, 1), LeaderEpoch=2, DeliveryCompleteCount=2) == Error.NONE
        assert summary(group) == [Error.NONE, 3, 2, 10, 2]
        assert group.call_state("DeleteShareGroupState")["ErrorCode"] == Error.NONE


def test_higher_delivery_count_and_then_higher_state_wins_a_merge(group: ShareGroup) -> None:
    assert initialize(group, 1, -1) == Error.NONE
    assert group.read_state() == (-1, {})
    assert group.write_state(0, (0, 5, AVAILABLE, 2), (8, 8, ARCHIVED, 1)) == Error.NONE
    assert group.write_state(-1, (1, 1, ACKNOWLEDGED, 2), (2, 2, AVAILABLE, 3), (3, 3, AVAILABLE, 1)) == Error.NONE
    assert group.write_state(-1, (1, 1, AVAILABLE, 2)) == Error.NONE
    states = dict.fromkeys(range(6), (AVAILABLE, 2)) | {1: (ACKNOWLEDGED, 2), 2: (AVAILABLE, 3), 8: (ARCHIVED, 1)}
    assert group.read_state() == (0, states)
    # A new start offset cuts a batch.
    assert group.write_state(4) == Error.NONE
    assert group.read_state() == (4, {offset: state for offset, state in states.items() if offset >= 4})


def test_late_write_does_not_lower_the_start_offset(group: ShareGroup) -> None:
    """Detects this bug: a delayed state write moves a share partition's start offset back."""
    assert initialize(group, 1, 0) == Error.NONE
    assert group.write_state(10, (11, 11, ACKNOWLEDGED, 1), DeliveryCompleteCount=1) == Error.NONE
    assert group.write_state(5, (5, 6, AVAILABLE, 1), (12, 12, AVAILABLE, 1), DeliveryCompleteCount=4) == Error.NONE
    assert group.read_state() == (10, {11: (ACKNOWLEDGED, 1), 12: (AVAILABLE, 1)})
    assert summary(group)[3:] == [10, 1]
    # At the same start offset the higher count stays, and a higher start offset brings its own.
    for start, count, expected in ((10, 0, 1), (10, 2, 2), (12, 0, 0)):
        assert group.write_state(start, DeliveryCompleteCount=count) == Error.NONE
        assert summary(group)[3:] == [start, expected]


def test_negative_epochs_are_rejected(group: ShareGroup) -> None:
    assert initialize(group, -1, 0) == Error.INVALID_REQUEST
    assert initialize(group, 0, 0) == Error.NONE
    codes = [
        group.read_state(leader_epoch=-1),
        group.write_state(1, LeaderEpoch=-1),
        group.write_state(1, StateEpoch=-1),
    ]
    assert codes == [Error.INVALID_REQUEST] * 3


def test_read_with_a_higher_leader_epoch_fences_the_old_leader(group: ShareGroup) -> None:
    """Detects this bug: a former leader still accepts acknowledgements, or the new one skips their records."""
    assert initialize(group, 1, 0) == Error.NONE
    assert group.read_state(leader_epoch=4) == (0, {})
    assert group.write_state(1, LeaderEpoch=4) == Error.NONE
    assert group.read_state(leader_epoch=5) == (1, {})
    assert group.write_state(2, LeaderEpoch=4) == Error.FENCED_LEADER_EPOCH
    assert group.read_state(leader_epoch=4) == Error.FENCED_LEADER_EPOCH
    assert group.read_state(leader_epoch=5) == (1, {})


def test_initialization_with_a_higher_state_epoch_resets_the_state_and_fences_writes(group: ShareGroup) -> None:
    assert initialize(group, 5, 0) == Error.NONE
    assert group.write_state(8, (9, 9, ARCHIVED, 1), StateEpoch=5) == Error.NONE
    assert initialize(group, 4, 0) == Error.FENCED_STATE_EPOCH
    assert initialize(group, 6, 3) == Error.NONE
    assert group.write_state(9, StateEpoch=5) == Error.FENCED_STATE_EPOCH
    assert group.read_state() == (3, {})
    assert group.call_state("ReadShareGroupState")["StateEpoch"] == 6


@pytest.mark.parametrize("api", STATE_APIS)
def test_unknown_or_negative_partition_is_rejected(group: ShareGroup, api: str) -> None:
    needs_state = api in ("ReadShareGroupState", "WriteShareGroupState")
    unknown = Error.INVALID_REQUEST if needs_state else Error.UNKNOWN_TOPIC_OR_PARTITION
    assert group.call_state(api, -1)["ErrorCode"] == Error.INVALID_REQUEST
    assert group.call_state(api, 1)["ErrorCode"] == unknown
    assert group.brokers.call(api, STATE_APIS[api], group.state_request() | {"GroupId": ""})["Results"] == []
    group.topic.id = bytes(range(16))
    assert group.call_state(api)["ErrorCode"] == unknown


def test_one_request_has_a_result_for_each_partition(group: ShareGroup, topic: Topic) -> None:
    topic.grow(2)
    assert initialize(group, 1, 0) == Error.NONE
    partitions = [{"Partition": index, "StateEpoch": 1, "StartOffset": 7} for index in range(2)]
    request = {"GroupId": group.name, "Topics": [{"TopicId": topic.id, "Partitions": partitions}]}
    (result,) = group.brokers.call("WriteShareGroupState", 0, request)["Results"]
    assert {it["Partition"]: it["ErrorCode"] for it in result["Partitions"]} == {0: 0, 1: Error.INVALID_REQUEST}
    assert group.read_state() == (7, {})


def test_leader_stores_acknowledgements_but_not_locks(group: ShareGroup, topic: Topic) -> None:
    topic.produce(5)
    session = group.start().session()
    assert session.acquire() == deliveries(0, 4)
    assert session.acknowledge((1, 3, [ACCEPT, RELEASE, REJECT])) == Error.NONE
    assert group.read_state() == (0, {1: (ACKNOWLEDGED, 1), 2: (AVAILABLE, 1), 3: (ARCHIVED, 1)})


def test_leader_continues_from_stored_state_with_gaps(group: ShareGroup, topic: Topic) -> None:
    topic.produce(4, 4, 4)
    group.start()
    batches = [(2, 2, ACKNOWLEDGED, 1), (5, 6, AVAILABLE, 2), (7, 8, ARCHIVED, 1)]
    assert group.write_state(1, *batches, DeliveryCompleteCount=3) == Error.NONE
    assert group.session().available() == {1: 1, 3: 1, 4: 1, 5: 3, 6: 3, 9: 1, 10: 1, 11: 1}


def test_find_coordinator_validates_share_keys(group: ShareGroup, brokers: Brokers) -> None:
    def code(key: str, version: int = 6) -> int:
        return error_code(brokers.call("FindCoordinator", version, {"KeyType": SHARE_KEY, "CoordinatorKeys": [key]}))

    group.share_coordinator()
    topic_id = text_of(group.topic.id)
    assert code(f"group:with:colons:{topic_id}:0") == Error.NONE
    malformed = ["", "group", f"group:{topic_id}", f":{topic_id}:0", "group:not an id:0", f"group:{topic_id}:first"]
    assert {key: code(key) for key in malformed} == dict.fromkeys(malformed, Error.INVALID_REQUEST)
    assert code(group.state_key(), version=5) == Error.INVALID_REQUEST


def test_state_topic_is_internal_and_keeps_its_records(group: ShareGroup, brokers: Brokers) -> None:
    group.start()
    configs = brokers.configs(TOPIC_RESOURCE, STATE_TOPIC)
    assert [configs[name] for name in ("cleanup.policy", "retention.ms", "segment.bytes")] == [
        "delete",
        "-1",
        "104857600",
    ]
    assert brokers.metadata(STATE_TOPIC)["Topics"][0]["IsInternal"]
    with brokers.connect() as channel:
        assert wire.produce(channel.connection, STATE_TOPIC, wire.batch(b"value").encode())[0] == Error.INVALID_TOPIC
