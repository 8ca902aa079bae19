"""How the leader of a partition delivers records to a share group: locks, acknowledgements and their limits."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from brokers import Error, Topic, await_value
from share_group import DELIVERY_LIMIT, LOCK_DURATION, LOCK_MS, SHORT_LOCK_MS, ShareGroup
from share_session import (
    ACCEPT,
    BATCH_OPTIMIZED,
    GAP,
    RECORD_LIMIT,
    REJECT,
    RELEASE,
    RENEW,
    RENEWAL,
    Ack,
    Deliveries,
    Fetched,
    deliveries,
    each,
)

import wire
from cluster import eventually

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
]

WINDOW = "share.partition.max.record.locks"


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.default(normal="share-groups")
@pytest.mark.needs_only()
def test_only_released_records_are_delivered_again(group: ShareGroup, topic: Topic, version: int) -> None:
    values = [f"value {offset}".encode() for offset in range(8)]
    topic.append(wire.batch(*values))
    session = group.start().session(version=version)
    assert session.acquire() == deliveries(0, 7)
    assert [record.value for record in session.fetched[0].records.values()] == values
    assert session.response["AcquisitionLockTimeoutMs"] == LOCK_MS

    assert session.acknowledge((0, 3, [ACCEPT, RELEASE, REJECT, GAP]), (4, 5, RELEASE), (6, 7, ACCEPT)) == Error.NONE
    assert session.response.get("AcquisitionLockTimeoutMs") == (LOCK_MS if version == 2 else None)
    other = group.session("b")
    assert other.available() == {1: 2, 4: 2, 5: 2}
    assert other.fetch((1, 1, ACCEPT), (4, 5, [RELEASE, ACCEPT]), MaxRecords=0) == Fetched()
    assert session.available() == {4: 3}


def test_record_is_locked_for_one_member_of_each_group(
    new_group: Callable[[Topic], ShareGroup], group: ShareGroup, topic: Topic
) -> None:
    topic.produce(2, 2)
    first, second = group.start().session(), group.session("b")
    assert first.acquire(MaxRecords=2) == deliveries(0, 1)
    assert second.acquire() == deliveries(2, 3)
    assert first.available() == {}
    assert new_group(topic).start().session().acquire_through(4) == deliveries(0, 4)


def test_acknowledgement_of_a_record_that_the_member_does_not_hold_fails(group: ShareGroup, topic: Topic) -> None:
    topic.produce(4, 2)
    owner, other = group.start().session(), group.session("b")
    assert owner.acquire(MaxRecords=4) == deliveries(0, 3)
    assert other.acquire() == deliveries(4, 5)
    assert other.acknowledge((0, 3, ACCEPT)) == Error.INVALID_RECORD_STATE
    fetched = other.fetch((1, 1, RELEASE))
    assert (fetched.error, fetched.ack_error) == (Error.NONE, Error.INVALID_RECORD_STATE)
    assert other.acknowledge((5, 6, ACCEPT)) == Error.INVALID_REQUEST
    assert owner.acknowledge((2, 2, ACCEPT)) == Error.NONE
    assert owner.acknowledge((2, 2, ACCEPT)) == Error.INVALID_RECORD_STATE
    # The acknowledgements of one partition fail together.
    assert owner.acknowledge((0, 1, ACCEPT), (3, 4, ACCEPT)) == Error.INVALID_RECORD_STATE
    assert owner.acknowledge((0, 1, RELEASE), (3, 3, RELEASE)) == Error.NONE
    assert other.available() == {0: 2, 1: 2, 3: 2}


def test_acknowledgement_below_the_start_offset_is_ignored(group: ShareGroup, topic: Topic) -> None:
    topic.produce(2)
    session = group.start().session()
    assert session.acquire() == deliveries(0, 1)
    assert session.acknowledge((0, 1, ACCEPT)) == Error.NONE
    assert session.acknowledge((0, 1, RELEASE)) == Error.NONE
    assert session.available() == {}


def test_malformed_acknowledgements_change_nothing(group: ShareGroup, topic: Topic) -> None:
    topic.produce(4)
    session = group.start().session()
    assert session.acquire() == deliveries(0, 3)
    malformed: list[list[Ack]] = [
        [(1, 0, ACCEPT)],
        [(2, 3, ACCEPT), (0, 1, ACCEPT)],
        [(0, 2, ACCEPT), (1, 3, ACCEPT)],
        [(0, 3, [])],
        [(0, 3, [ACCEPT, ACCEPT])],
        [(0, 3, 5)],
        [(0, 3, -1)],
        [(0, 2**63 - 1, ACCEPT)],
        # Without IsRenewAck.
        [(0, 3, RENEW)],
    ]
    for acks in malformed:
        assert (session.acknowledge(*acks), session.response["ErrorCode"]) == (Error.INVALID_REQUEST, 0), acks
        assert session.fetch(*acks, MaxWaitMs=0) == Fetched(ack_error=Error.INVALID_REQUEST), acks
    assert session.acknowledge((0, 3, RELEASE)) == Error.NONE
    assert session.available() == deliveries(0, 3, 2)


# --- limits of a fetch


@pytest.mark.parametrize(("mode", "last"), [(BATCH_OPTIMIZED, 9), (RECORD_LIMIT, 6)], ids=["batch", "record"])
def test_max_records_is_exceeded_only_to_the_end_of_a_batch(
    group: ShareGroup, topic: Topic, mode: int, last: int
) -> None:
    topic.produce(5, 5, 5)
    session = group.start().session()
    assert session.acquire(MaxRecords=7, ShareAcquireMode=mode) == deliveries(0, last)
    assert list(session.fetched[0].records) == list(range(last + 1))
    assert group.session("b").available() == deliveries(last + 1, 14)


def test_record_limit_also_applies_to_released_records_and_across_partitions(group: ShareGroup, topic: Topic) -> None:
    topic.grow(2)
    topic.produce(6)
    topic.produce(6, partition=1)
    session = group.start().session()
    assert session.acquire() == deliveries(0, 5)
    assert session.acknowledge((0, 5, RELEASE)) == Error.NONE
    assert session.acquire(MaxRecords=2, ShareAcquireMode=RECORD_LIMIT) == deliveries(0, 1, 2)

    both, counts = group.session("b", [0, 1]), []

    def has_all() -> bool:
        both.fetch(MaxRecords=3, ShareAcquireMode=RECORD_LIMIT)
        counts.append(sum(len(it.acquired) for it in both.fetched.values()))
        return sum(counts) >= 10

    eventually("the other ten records are delivered", has_all)
    assert (max(counts), sum(counts)) == (3, 10)


def test_batch_size_splits_the_acquired_ranges_at_batch_boundaries(group: ShareGroup, topic: Topic) -> None:
    topic.produce(3, 3, 3, 3)
    session = group.start().session()
    assert session.acquire(BatchSize=5) == deliveries(0, 11)
    ranges = session.response["Responses"][0]["Partitions"][0]["AcquiredRecords"]
    assert [(it["FirstOffset"], it["LastOffset"]) for it in ranges] == [(0, 5), (6, 11)]


def test_batch_above_max_bytes_is_delivered_alone(group: ShareGroup, topic: Topic) -> None:
    """Detects this bug: a batch larger than MaxBytes blocks its share partition."""
    for _ in range(2):
        topic.append(wire.batch(bytes(5_000)))
    session = group.start().session()
    for offset in range(2):
        assert session.acquire(MaxBytes=100) == {offset: 1}
        assert session.fetched[0].records[offset].value == bytes(5_000)


def test_fetch_with_a_limit_of_zero_acquires_nothing(group: ShareGroup, topic: Topic) -> None:
    topic.produce(1, 1)
    session = group.start().session()
    assert session.acquire(MaxRecords=1) == {0: 1}
    assert session.fetch(MaxRecords=0) == Fetched()
    assert session.fetch(MaxBytes=0) == Fetched()
    assert session.available() == {1: 1}


def test_parked_fetch_returns_when_records_are_produced(group: ShareGroup, topic: Topic) -> None:
    session = group.start().session()
    session.park()
    topic.produce(2)
    assert session.wake_up() == deliveries(0, 1)


@pytest.mark.chronik_only
@pytest.mark.parametrize("cause", ["release", "disconnect"])
def test_parked_fetch_returns_when_another_member_gives_up_records(group: ShareGroup, topic: Topic, cause: str) -> None:
    """On Kafka, the fetch waits until MaxWaitMs has passed."""
    topic.produce(2)
    owner, waiting = group.start().session(), group.session("b")
    assert owner.acquire() == deliveries(0, 1)
    waiting.park()
    if cause == "release":
        assert owner.acknowledge((0, 1, RELEASE)) == Error.NONE
    else:
        owner.disconnect()
    assert waiting.wake_up() == deliveries(0, 1, 2)


# --- the in-flight window


@pytest.mark.parametrize("mode", [BATCH_OPTIMIZED, RECORD_LIMIT], ids=["batch", "record"])
def test_full_window_delivers_only_released_records(group: ShareGroup, topic: Topic, mode: int) -> None:
    """Detects this bug: the limit on record locks is exceeded, or holds back released records.

    The window starts at the first unfinished offset, however many later records are finished.
    """
    topic.produce(*[25] * 6)
    session, other = group.start({WINDOW: 100}).session(), group.session("b")
    assert session.acquire(ShareAcquireMode=mode) == deliveries(0, 99)
    assert other.fetch(ShareAcquireMode=mode) == Fetched()
    assert session.acknowledge((1, 89, ACCEPT), (90, 99, RELEASE)) == Error.NONE
    assert other.acquire(ShareAcquireMode=mode) == deliveries(90, 99, 2)
    assert other.acknowledge((90, 99, ACCEPT)) == Error.NONE
    assert other.fetch(ShareAcquireMode=mode) == Fetched()
    assert session.acknowledge((0, 0, ACCEPT)) == Error.NONE
    assert other.acquire(ShareAcquireMode=mode) == deliveries(100, 149)


def test_acknowledgement_that_moves_the_window_wakes_a_parked_fetch(group: ShareGroup, topic: Topic) -> None:
    """Detects this bug: a parked ShareFetch keeps waiting after an acknowledgement has moved the window."""
    topic.produce(*[25] * 6)
    session, waiting = group.start({WINDOW: 100}).session(), group.session("b")
    assert session.acquire() == deliveries(0, 99)
    waiting.park()
    assert session.acknowledge((0, 24, ACCEPT)) == Error.NONE
    assert waiting.wake_up() == deliveries(100, 124)


def test_batch_larger_than_the_window_is_delivered(group: ShareGroup, topic: Topic) -> None:
    topic.produce(150)
    session = group.start({WINDOW: 100}).session()
    accepted: Deliveries = {}
    while 149 not in accepted:
        acquired = session.acquire()
        assert session.acknowledge((min(acquired), max(acquired), ACCEPT)) == Error.NONE
        accepted |= acquired
    assert accepted == deliveries(0, 149)


# --- locks


def test_expired_lock_wakes_a_parked_fetch_and_fences_its_former_owner(group: ShareGroup, topic: Topic) -> None:
    """An acknowledgement that arrives after the lock has expired must not change the record."""
    topic.produce(3)
    late, other = group.start({LOCK_DURATION: SHORT_LOCK_MS}).session(), group.session("b")
    assert late.acquire() == deliveries(0, 2)
    assert late.response["AcquisitionLockTimeoutMs"] == SHORT_LOCK_MS
    other.send_fetch(MaxWaitMs=LOCK_MS)
    assert other.wake_up() == deliveries(0, 2, 2)
    assert late.acknowledge((0, 2, ACCEPT)) == Error.INVALID_RECORD_STATE
    assert late.acquire_through(2) == deliveries(0, 2, 3)


def test_lock_on_a_part_of_a_batch_expires_each_time(group: ShareGroup, topic: Topic) -> None:
    """Every way of acquiring a record must start its timer."""
    topic.produce(4)
    session = group.start({LOCK_DURATION: SHORT_LOCK_MS, DELIVERY_LIMIT: 10}).session()
    assert session.acquire(MaxRecords=2, ShareAcquireMode=RECORD_LIMIT) == deliveries(0, 1)
    counts = deliveries(0, 1) | deliveries(2, 3, 0)
    while min(counts.values()) < 2:
        for offset, count in session.acquire().items():
            assert count == counts[offset] + 1
            counts[offset] = count


@pytest.mark.parametrize("api", ["ShareAcknowledge", "ShareFetch"])
def test_renewal_restarts_the_lock_timer(group: ShareGroup, topic: Topic, api: str) -> None:
    """A renewed lock gets the group's current duration. The lock that expires afterwards shows that it has."""
    topic.produce(3)
    session = group.start().session()
    assert session.acquire() == deliveries(0, 2)

    def renew(offset: int, duration_ms: int) -> None:
        group.configure({LOCK_DURATION: duration_ms})
        await_value(
            "lock duration", lambda: session.acknowledge() or session.response["AcquisitionLockTimeoutMs"], duration_ms
        )
        if api == "ShareFetch":
            assert session.fetch((offset, offset, RENEW), **RENEWAL) == Fetched()
        else:
            assert session.acknowledge((offset, offset, RENEW), IsRenewAck=True) == Error.NONE
        assert session.response["AcquisitionLockTimeoutMs"] == duration_ms

    renew(1, SHORT_LOCK_MS)
    other = group.session("b")
    assert other.acquire() == {1: 2}
    assert session.acknowledge((1, 1, RENEW), IsRenewAck=True) == Error.INVALID_RECORD_STATE
    assert session.acknowledge((0, 0, RENEW), (2, 2, ACCEPT), IsRenewAck=True) == Error.NONE


def test_renewed_lock_outlives_the_lock_that_was_acquired_with_it(group: ShareGroup, topic: Topic) -> None:
    topic.produce(2)
    # Each renewal must arrive within the lock duration, even on a busy machine.
    session, other = group.start({LOCK_DURATION: 15_000}).session(), group.session("b")
    assert session.acquire() == deliveries(0, 1)
    expired: Deliveries = {}
    while not expired:
        assert session.acknowledge((0, 0, RENEW), IsRenewAck=True) == Error.NONE
        expired = other.fetch(MaxWaitMs=100).acquired
    assert expired == {1: 2}
    assert session.acknowledge((0, 0, ACCEPT)) == Error.NONE


def test_renewing_fetch_needs_limits_of_zero_and_fetches_nothing(group: ShareGroup, topic: Topic) -> None:
    topic.produce(1)
    session = group.start().session()
    assert session.acquire() == {0: 1}
    topic.produce(1)
    for limit in ("MaxWaitMs", "MinBytes", "MaxBytes", "MaxRecords"):
        assert session.fetch((0, 0, RENEW), **(RENEWAL | {limit: 1})).error == Error.INVALID_REQUEST, limit
    assert session.fetch((0, 0, RENEW), **RENEWAL) == Fetched()
    assert session.available() == {1: 1}


def test_renewal_fails_in_version_1_and_if_the_group_disables_it(group: ShareGroup, topic: Topic) -> None:
    topic.produce(1)
    session = group.start({"share.renew.acknowledge.enable": "false"}).session()
    assert session.acquire() == {0: 1}
    assert session.acknowledge((0, 0, RENEW), IsRenewAck=True) == Error.INVALID_RECORD_STATE
    session.version = 1
    assert session.acknowledge((0, 0, RENEW)) == Error.INVALID_REQUEST
    assert session.acknowledge((0, 0, ACCEPT)) == Error.NONE


# --- the delivery limit


@pytest.mark.parametrize("cause", ["release", "expiry", "close"])
def test_record_is_archived_at_the_delivery_limit(group: ShareGroup, topic: Topic, cause: str) -> None:
    topic.produce(1)
    group.start({DELIVERY_LIMIT: 2, LOCK_DURATION: SHORT_LOCK_MS if cause == "expiry" else LOCK_MS})
    for count in (1, 2):
        session = group.session(f"m{count}")
        assert session.acquire() == {0: count}
        if cause == "release":
            assert session.acknowledge((0, 0, RELEASE)) == Error.NONE
        elif cause == "close":
            assert session.close() == Error.NONE
    await_value("lag", group.lag, 0)
    # `available` must accept its own record before the lock expires.
    group.configure({LOCK_DURATION: LOCK_MS})
    assert group.session().available() == {}


@pytest.mark.parametrize("poison", [0, 5, 15])
def test_poison_record_is_archived_without_its_neighbours(group: ShareGroup, topic: Topic, poison: int) -> None:
    """Detects this bug: valid records reach the delivery limit together with a poison record.

    The consumer fails on every response that has the poison record, and accepts all others.
    """
    topic.produce(16)
    session = group.start().session()
    accepted: set[int] = set()
    failed_sizes: list[int] = []
    while len(accepted) < 15 or len(failed_sizes) < 5:
        acquired = session.acquire()
        if poison in acquired:
            failed_sizes.append(len(acquired))
            assert acquired[poison] == len(failed_sizes)
        else:
            accepted |= set(acquired)
        assert session.acknowledge(*each(acquired, RELEASE if poison in acquired else ACCEPT)) == Error.NONE
    assert failed_sizes[:3] == [16, 16, 16] and failed_sizes[3] <= 8 and failed_sizes[4:] == [1]
    assert session.available() == {}
    assert group.lag() == 0


@pytest.mark.chronik_only
def test_released_record_waits_for_the_retry_backoff_while_others_are_delivered(
    group: ShareGroup, topic: Topic
) -> None:
    topic.produce(1)
    session = group.start({"share.retry.backoff.ms": 600_000}).session()
    assert session.acquire() == {0: 1}
    assert session.acknowledge((0, 0, RELEASE)) == Error.NONE
    assert session.available() == {}
    session.park()
    group.configure({"share.retry.backoff.max.ms": 100})
    assert session.wake_up() == {0: 2}
