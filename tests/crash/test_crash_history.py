"""The crash checker reports each kind of violation, and accepts valid logs."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from crash_history import History, check

pytestmark = [pytest.mark.suite("crash-checker"), pytest.mark.default, pytest.mark.no_server]

Log = dict[tuple[str, int], list[tuple[int, bytes]]]


def valid_history() -> tuple[History, Log]:
    """Return twenty records in two topics, all acknowledged and all in the log."""
    history = History()
    log: Log = {("once", 0): [], ("plain", 0): []}
    for (topic, partition), records in log.items():
        for number in range(10):
            value = f"{topic}-producer:{number}:payload".encode()
            history.send(value)
            history.acknowledge((topic, partition, number), value)
            records.append((number, value))
    return history, log


def violations_after(damage: Callable[[History, Log], object]) -> str:
    history, log = valid_history()
    damage(history, log)
    return "\n".join(check(history, log, idempotent={"once"}))


def test_valid_log_has_no_violation() -> None:
    assert violations_after(lambda history, log: None) == ""


def test_record_missing_at_the_end_is_reported() -> None:
    assert "missing" in violations_after(lambda history, log: log["plain", 0].pop())


def test_record_missing_in_the_middle_is_reported() -> None:
    assert "missing" in violations_after(lambda history, log: log["once", 0].pop(4))


def test_missing_partition_is_reported() -> None:
    assert "missing" in violations_after(lambda history, log: log.pop(("plain", 0)))


def test_changed_record_is_reported() -> None:
    def damage(history: History, log: Log) -> None:
        history.send(b"plain-producer:3:other")
        log["plain", 0][3] = (3, b"plain-producer:3:other")

    assert "changed" in violations_after(damage)


def test_record_that_was_never_sent_is_reported() -> None:
    assert "never sent" in violations_after(lambda h, log: log["plain", 0].append((10, b"x:1:noise")))


def test_record_at_another_offset_is_reported() -> None:
    def damage(_: History, log: Log) -> None:
        log["plain", 0] = [(offset + 1, value) for offset, value in log["plain", 0]]

    assert "changed" in violations_after(damage)


def test_duplicate_from_an_idempotent_producer_is_reported() -> None:
    assert "duplicate" in violations_after(lambda h, log: log["once", 0].append((10, log["once", 0][9][1])))


def test_duplicate_from_a_plain_producer_is_accepted() -> None:
    assert violations_after(lambda h, log: log["plain", 0].append((10, log["plain", 0][9][1]))) == ""


def test_reordered_records_are_reported() -> None:
    def damage(history: History, log: Log) -> None:
        for number in (11, 10):
            value = f"once-producer:{number}:unacknowledged".encode()
            history.send(value)
            log["once", 0].append((log["once", 0][-1][0] + 1, value))

    assert "reordered" in violations_after(damage)


def test_decreasing_offsets_are_reported() -> None:
    assert "increase" in violations_after(lambda history, log: log["plain", 0].reverse())


def test_two_values_acknowledged_at_one_position_are_reported() -> None:
    assert "was acknowledged for" in violations_after(lambda h, _: h.acknowledge(("once", 0, 3), b"a:1:b"))


def test_one_value_acknowledged_at_two_positions_is_reported() -> None:
    def damage(history: History, log: Log) -> None:
        history.acknowledge(("plain", 0, 10), log["plain", 0][9][1])
        log["plain", 0].append((10, log["plain", 0][9][1]))

    assert "duplicate" in violations_after(damage)


def test_unacknowledged_records_may_be_present_or_absent() -> None:
    def send_more(history: History, log: Log) -> None:
        history.send(b"once-producer:10:lost")
        history.send(b"once-producer:11:kept")
        log["once", 0].append((10, b"once-producer:11:kept"))

    assert violations_after(send_more) == ""
