"""The soak's checks detect lost, duplicated and aborted records, and growth that restarts would hide."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from soak_cluster import OUTPUT, TIERED
from soak_ledger import Ledger
from soak_resources import GROWS, LEVELS_OFF, MIB, TOO_SHORT, Series, judge
from soak_tables import Tables

pytestmark = [pytest.mark.suite("soak-checks"), pytest.mark.full, pytest.mark.no_server]


def problems_of(history: str, *, partitions: int = 1, end: int | None = 0) -> list[str]:
    """Replay writes (`w3`), aborts (`a3`) and reads (`r3`) of a round-robin writer, and return the problems."""
    problems: list[str] = []
    ledger = Ledger("writer", ["reader"], partitions, problems.append, is_round_robin=True, end=end)
    for event in history.split():
        number = int(event[1:])
        if event[0] == "r":
            ledger.read("reader", number % partitions, number)
        else:
            (ledger.write if event[0] == "w" else ledger.abort)(number)
    return [problem.partition(": ")[2] for problem in problems + ledger.unread()]


@pytest.mark.parametrize(
    ("history", "problems"),
    [
        pytest.param("w0 r0 a1 w2 a2 w3 r3 a4", [], id="correct"),
        pytest.param("w2 r0 r2", ["1 is lost or out of order, got 2"], id="lost"),
        pytest.param("w0 a1 w2 w3 r0 r3", ["2 is lost or out of order, got 3"], id="lost-after-abort"),
        pytest.param("w1 r0", ["1 is not read"], id="last-lost"),
        pytest.param("w1 r0 r0 r1", ["0 is duplicated or out of order, expected 1"], id="duplicated"),
        pytest.param("w0 r0 r0", ["0 is duplicated or out of order, expected 1"], id="last-duplicated"),
        pytest.param("a0 w1 r0 r1", ["0 was aborted, but is read"], id="aborted"),
        pytest.param("w0 r0 a0", ["0 was aborted, but is read"], id="aborted-after-read"),
        pytest.param("w0 r0 r1", ["1 was never written, but is read"], id="uncommitted"),
    ],
)
def test_ledger_reports_each_wrong_record(history: str, problems: list[str]) -> None:
    assert problems_of(history) == problems


def test_records_are_checked_against_a_count_that_arrives_last() -> None:
    assert problems_of("r1 r0 r2 r3 w3", partitions=2, end=None) == []
    assert problems_of("r1 r0 r2 w3", partitions=2, end=None) == ["3 is not read"]
    assert problems_of("r1 r0 r2 w1", partitions=2, end=None) == ["2 was never written, but is read"]
    assert problems_of("r0", end=None) == ["1 is not read"]


def test_aborts_are_kept_only_until_every_reader_has_passed_them() -> None:
    problems: list[str] = []
    ledger = Ledger("writer", ["live", "lagging"], 1, problems.append)
    for number in range(0, 1000, 2):
        ledger.abort(number)
        ledger.write(number + 1)
        ledger.read("live", 0, number + 1)
        if number >= 10:
            ledger.read("lagging", 0, number - 9)
    assert problems == []
    assert len(ledger.aborted) == 6
    assert ledger.unread() == ["writer, partition 0, reader lagging: 991 is not read"]


def memory(minutes: range, mib_at_age: Callable[[int], float]) -> Series:
    return [(minute * 60, int(mib_at_age(minute - minutes.start) * MIB)) for minute in minutes]


def test_memory_that_rises_only_at_first_or_briefly_levels_off() -> None:
    assert judge("memory", [memory(range(90), lambda age: min(20 + age, 50) + 30 * (age > 85))])[0] == LEVELS_OFF


def test_leak_is_reported_although_a_restart_resets_it() -> None:
    stretches = (range(10), range(10, 70), range(70, 90))
    assert judge("memory", [memory(minutes, lambda age: 30 + age / 4) for minutes in stretches])[0] == GROWS


@pytest.mark.parametrize("incarnations", [1, 9])
def test_short_incarnations_get_no_verdict(incarnations: int) -> None:
    stretches = [range(10 * index, 10 * index + 10) for index in range(incarnations)]
    assert judge("memory", [memory(minutes, lambda _: 30) for minutes in stretches])[0] == TOO_SHORT


@pytest.mark.parametrize(
    ("topic", "right", "wrong"),
    [(TIERED, "123", ["", "12", "1223", "132", "124"]), (OUTPUT, "3", ["", "2", "23", "33"])],
)
def test_table_with_missing_repeated_or_outdated_rows_is_detected(topic: str, right: str, wrong: list[str]) -> None:
    tables = Tables()
    for value in "123":
        tables.on_record(topic, 0, "key", value)
    for values in [right, *wrong]:
        rows = [{"kafka_partition": 0, "kafka_key": b"key", "value": value} for value in values]
        assert (tables.difference(topic, rows) is None) == (values == right)
