"""The group checker reports each kind of violation, and accepts valid histories."""

from __future__ import annotations

import pytest
from group_history import History, violations

pytestmark = [pytest.mark.suite("groups-checker"), pytest.mark.default, pytest.mark.no_server]


def valid_history() -> History:
    """Two members; the second takes over partition 1."""
    history = History(ends={0: 3, 1: 3})
    history.assigned("a", [0, 1], 10, 1)
    history.delivered(0, 0, 2)
    history.delivered(1, 0, 0)
    history.revoked("a", [0, 1], 20)
    history.assigned("a", [0], 30, 2)
    history.assigned("b", [1], 30, 2)
    history.delivered(1, 0, 2)
    history.commits = [(0, 3), (1, 1), (1, 1), (1, 3)]
    history.generations = [(1, {"a": [0, 1]}), (2, {"a": [0], "b": [1]})]
    return history


def assert_violations(history: History, *names: str) -> None:
    assert [text.split(":")[0] for text in violations(history)] == list(names)


def test_valid_history_has_no_violation() -> None:
    assert_violations(valid_history())


def test_undelivered_record_violates_skip() -> None:
    history = valid_history()
    history.consumed[1].discard(1)
    assert_violations(history, "SKIP")
    history = valid_history()
    history.ends[2] = 1
    assert_violations(history, "SKIP")


def test_two_concurrent_owners_violate_owner() -> None:
    history = valid_history()
    history.assigned("c", [0], 40, 3)
    assert_violations(history, "OWNER")


def test_partition_in_two_current_assignments_violates_assignment() -> None:
    history = valid_history()
    history.assignments = [{"a": [0, 1]}, {"a": [0, 1], "b": []}, {"a": [0], "b": [1]}]
    assert_violations(history)
    history.assignments.append({"a": [0, 1], "b": [1]})
    assert_violations(history, "ASSIGNMENT")


def test_late_revocation_violates_owner() -> None:
    history = valid_history()
    history.assigned("c", [1], 40, 3)
    history.revoked("b", [1], 41)
    assert_violations(history, "OWNER")


def test_killed_member_owns_nothing() -> None:
    history = valid_history()
    history.gone("b", 35)
    history.assigned("c", [1], 40, 3)
    assert_violations(history)


def test_paused_member_owns_nothing_until_its_next_assignment() -> None:
    history = valid_history()
    history.gone("b", 35)
    history.assigned("c", [1], 40, 3)
    history.revoked("b", [1], 50)
    assert_violations(history)
    history.assigned("b", [1], 60, 4)
    assert_violations(history, "OWNER")


def test_kill_that_is_recorded_late_ends_ownership() -> None:
    history = valid_history()
    history.assigned("c", [1], 40, 3)
    history.revoked("b", [1], 45)
    history.gone("b", 38)
    assert_violations(history)


def test_assignment_read_after_the_kill_ends_at_the_kill() -> None:
    history = valid_history()
    history.revoked("b", [1], 35)
    history.gone("b", 45)
    history.assigned("b", [1], 40, 3)
    history.assigned("c", [1], 50, 4)
    assert_violations(history)
    history.assigned("b", [1], 55, 5)
    assert_violations(history, "OWNER")


def test_revocation_read_after_the_kill_ends_ownership_earlier() -> None:
    history = valid_history()
    history.assigned("c", [1], 40, 3)
    history.gone("b", 41)
    assert_violations(history, "OWNER")
    history.revoked("b", [1], 35)
    assert_violations(history)


def test_assignment_received_after_an_eviction_is_ignored() -> None:
    history = valid_history()
    history.gone("b", 35)
    history.assigned("b", [1], 45, 3)
    history.assigned("c", [1], 50, 4)
    history.revoked("b", [1], 55)
    assert_violations(history, "OWNER")
    history.evict("b", 42, None)
    assert_violations(history)


def test_assignment_after_rejoining_counts() -> None:
    history = valid_history()
    history.evict("b", 35, 38)
    history.assigned("b", [1], 38, 3)
    history.assigned("c", [1], 50, 4)
    history.evict("b", 35, 38)
    assert_violations(history, "OWNER")


def test_two_owners_in_one_generation_violate_generation() -> None:
    history = valid_history()
    history.revoked("b", [1], 40)
    history.assigned("a", [1], 50, 2)
    assert_violations(history, "GENERATION")


def test_restarted_static_member_keeps_its_identity() -> None:
    history = valid_history()
    for member, at in (("c1", 40), ("c2", 50)):
        history.gone("b", 35)
        history.gone("c1", 45)
        history.assigned(member, [1], at, 3, "instance")
    assert_violations(history)
    history.gone("c2", 60)
    history.assigned("d", [1], 70, 3, "another")
    assert_violations(history, "GENERATION")


def test_partition_assigned_twice_in_the_log_violates_generation() -> None:
    history = valid_history()
    history.generations.append((3, {"a": [0, 1], "b": [1]}))
    assert_violations(history, "GENERATION")


def test_decreasing_offset_violates_back() -> None:
    history = valid_history()
    history.commits.append((1, 2))
    assert_violations(history, "BACK")


def test_missing_acknowledged_commit_violates_lost() -> None:
    history = valid_history()
    history.committed(1, 3)
    assert_violations(history)
    history.committed(1, 4)
    assert_violations(history, "LOST")


def test_owners_lists_the_current_owners() -> None:
    history = valid_history()
    assert history.owners() == {0: ["a"], 1: ["b"]}
    history.assigned("c", [1], 40, 3)
    assert history.owners() == {0: ["a"], 1: ["b", "c"]}


def test_decreasing_generation_violates_old() -> None:
    history = valid_history()
    history.generations.append((1, {}))
    assert_violations(history, "OLD")
