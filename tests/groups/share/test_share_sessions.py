"""Share sessions: their epochs, their partitions, their limit and their end."""

from __future__ import annotations

import pytest
from brokers import Error, Topic, await_value, error_code
from share_group import ShareGroup
from share_session import ACCEPT, CLOSE, Deliveries, Fetched, Session, deliveries

from cluster import eventually
from schema_codec import Message

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
]

# The broker's `group.share.max.share.sessions`.
SESSIONS_MAX = 12


@pytest.mark.parametrize("version", [1, 2])
def test_fetch_and_acknowledge_share_one_epoch(group: ShareGroup, version: int) -> None:
    session = group.start().session(version=version)
    assert session.fetch(ShareSessionEpoch=1).error == Error.SHARE_SESSION_NOT_FOUND
    assert session.acknowledge(ShareSessionEpoch=1) == Error.SHARE_SESSION_NOT_FOUND
    assert session.fetch(ShareSessionEpoch=CLOSE).error == Error.SHARE_SESSION_NOT_FOUND
    assert session.close() == Error.SHARE_SESSION_NOT_FOUND
    assert session.acknowledge(ShareSessionEpoch=0) == Error.INVALID_SHARE_SESSION_EPOCH
    assert session.fetch((0, 0, ACCEPT)).error == Error.INVALID_REQUEST

    assert session.fetch() == Fetched()
    assert session.acknowledge() == Error.NONE
    assert session.fetch() == Fetched()
    assert session.epoch == 3
    for wrong in (2, 4):
        assert session.fetch(ShareSessionEpoch=wrong).error == Error.INVALID_SHARE_SESSION_EPOCH
        assert session.acknowledge(ShareSessionEpoch=wrong) == Error.INVALID_SHARE_SESSION_EPOCH
    # A wrong epoch does not end the session.
    assert session.acknowledge() == Error.NONE
    assert session.close() == Error.NONE
    await_value("error after closing", lambda: session.acknowledge(ShareSessionEpoch=9), Error.SHARE_SESSION_NOT_FOUND)


@pytest.mark.parametrize(
    "fields", [{"GroupId": None}, {"MemberId": None}, {"MemberId": ""}, {"MemberId": "m" * 37}], ids=str
)
def test_invalid_group_or_member_id_is_rejected(group: ShareGroup, fields: Message) -> None:
    session = group.session()
    assert session.fetch(**fields).error == Error.INVALID_REQUEST
    assert session.acknowledge(ShareSessionEpoch=1, **fields) == Error.INVALID_REQUEST


def test_unknown_topic_or_partition_fails_only_that_partition(group: ShareGroup, topic: Topic) -> None:
    topic.produce(2)
    session = group.start().session(partitions=[0, 7])
    eventually("partition 0 is delivered", lambda: session.fetch().acquired)
    assert session.fetched[0].acquired == deliveries(0, 1)
    assert session.fetched[7].error == Error.UNKNOWN_TOPIC_OR_PARTITION

    batches = [{"FirstOffset": 0, "LastOffset": 0, "AcknowledgeTypes": [ACCEPT]}]
    unknown = {"TopicId": bytes(range(16)), "Partitions": [{"PartitionIndex": 0, "AcknowledgementBatches": batches}]}
    assert session.acknowledge(Topics=[unknown]) == Error.UNKNOWN_TOPIC_ID
    assert session.response["ErrorCode"] == Error.NONE
    other = group.session("b")
    assert other.fetch(Topics=[unknown | {"Partitions": [{"PartitionIndex": 0}]}]).error == Error.UNKNOWN_TOPIC_ID
    assert other.response["ErrorCode"] == Error.NONE


def test_partition_that_no_member_has_initialized_delivers_nothing(group: ShareGroup, topic: Topic) -> None:
    group.configure({"share.auto.offset.reset": "earliest"})
    topic.produce(2)
    session = group.session()
    eventually("the fetch fails", lambda: (fetched := session.fetch()).error or fetched.acquired)
    assert error_code(session.response) != Error.NONE and not session.fetched[0].acquired
    group.initialize()
    assert session.acquire() == deliveries(0, 1)


@pytest.mark.parametrize("api", ["ShareAcknowledge", "ShareFetch"])
def test_closing_applies_the_acknowledgements_and_releases_the_rest(group: ShareGroup, topic: Topic, api: str) -> None:
    topic.produce(4)
    session = group.start().session()
    assert session.acquire() == deliveries(0, 3)
    topic.produce(1)
    if api == "ShareFetch":
        assert session.fetch((0, 1, ACCEPT), ShareSessionEpoch=CLOSE) == Fetched()
    else:
        assert session.close((0, 1, ACCEPT)) == Error.NONE
    other = group.session("b")
    acquired: Deliveries = {}
    while len(acquired) < 3:
        acquired |= other.acquire()
    assert acquired == deliveries(2, 3, 2) | {4: 1}


@pytest.mark.parametrize("is_fetching", [False, True], ids=["idle", "fetching"])
def test_disconnecting_ends_the_session_and_releases_its_records(
    group: ShareGroup, topic: Topic, is_fetching: bool
) -> None:
    """The records must not wait for the lock duration, which is ten minutes here."""
    topic.produce(3)
    session, other = group.start().session(), group.session("b")
    assert session.acquire() == deliveries(0, 2)
    assert other.fetch() == Fetched()
    if is_fetching:
        session.send_fetch(MaxWaitMs=500)
    session.disconnect()
    assert other.acquire() == deliveries(0, 2, 2)
    again = group.session()
    await_value(
        "error on a new connection", lambda: again.acknowledge(ShareSessionEpoch=99), Error.SHARE_SESSION_NOT_FOUND
    )


def test_session_that_is_opened_again_outlives_its_old_connection(group: ShareGroup, topic: Topic) -> None:
    old, new = group.start().session(), group.session()
    assert old.fetch() == Fetched()
    assert old.fetch() == Fetched()
    topic.produce(2)
    assert new.acquire() == deliveries(0, 1)
    old.disconnect()
    assert group.session("b").available() == {}
    assert new.acknowledge((0, 1, ACCEPT)) == Error.NONE


def test_partitions_are_added_to_a_session_and_forgotten(group: ShareGroup, topic: Topic) -> None:
    """A partition that is forgotten together with its last acknowledgements must leave the session."""
    topic.grow(2)
    topic.produce(2)
    topic.produce(1, partition=1)
    session = group.start().session()
    assert session.acquire() == deliveries(0, 1)
    assert list(session.fetched) == [0]
    session.fetch(Topics=[{"TopicId": topic.id, "Partitions": [{"PartitionIndex": 1}]}])
    eventually(
        "partition 1 is delivered", lambda: any(it.acquired for it in session.fetched.values()) or session.fetch().error
    )
    assert session.fetched[1].acquired == {0: 1}

    forgotten = [{"TopicId": topic.id, "Partitions": [0]}]
    topic.produce(1)
    assert session.fetch((0, 0, ACCEPT), ForgottenTopicsData=forgotten) == Fetched()
    # The member still holds offset 1, and acknowledging it does not add the partition again.
    assert session.acknowledge((1, 1, ACCEPT)) == Error.NONE
    assert session.fetch() == Fetched()
    assert group.session("b").available() == {2: 1}


def test_session_limit_rejects_new_sessions_until_one_ends(group: ShareGroup) -> None:
    group.start()
    opened: list[Session] = []
    for number in range(SESSIONS_MAX):
        opened.append(group.session(f"m{number}"))
        # The sessions of earlier tests end when the broker notices their closed connections.
        await_value("error of a session within the limit", lambda: opened[-1].fetch(MaxWaitMs=0).error, Error.NONE)
    extra = group.session("extra")
    assert extra.fetch().error == Error.SHARE_SESSION_LIMIT_REACHED
    assert opened[0].fetch() == Fetched()
    # A member may replace its own session.
    assert opened[0].fetch(ShareSessionEpoch=0) == Fetched()
    assert opened[1].close() == Error.NONE
    await_value("error after a session is closed", lambda: extra.fetch().error, Error.NONE)
    for session in (extra, opened[0], *opened[2:]):
        assert session.close() == Error.NONE
