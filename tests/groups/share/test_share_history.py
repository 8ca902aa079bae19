"""The checker of share groups detects each violation, and accepts what correct brokers and slow members produce."""

from __future__ import annotations

import pytest
from share_history import Delivery, violations
from share_session import ACCEPT, REJECT, RELEASE

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
]

# The deliveries of one record as (count, acknowledgement, time, time of confirmation), and the expected violation.
HISTORIES: dict[str, tuple[list[tuple[int, int, int, int | None]], str | None]] = {
    "accepted": ([(1, ACCEPT, 1, 2)], None),
    "released-then-accepted": ([(1, RELEASE, 1, 2), (2, ACCEPT, 3, 4)], None),
    "unconfirmed-then-accepted": ([(1, ACCEPT, 1, None), (1, ACCEPT, 3, 4)], None),
    "slow-member-reports-late": ([(2, ACCEPT, 1, 2), (1, ACCEPT, 3, 4)], None),
    "slow-member-is-confirmed-late": ([(1, ACCEPT, 1, 4), (2, ACCEPT, 2, 3)], None),
    "member-of-the-old-leader-reports-late": ([(1, ACCEPT, 1, 2), (1, ACCEPT, 3, None)], None),
    "never-delivered": ([], "skipped"),
    "only-released": ([(1, RELEASE, 1, 2)], "skipped"),
    "lock-expires-after-rejection": ([(1, REJECT, 1, 2), (2, REJECT, 3, None)], "after it was finished"),
    "new-leader-lost-the-acceptance": ([(1, ACCEPT, 1, 2), (1, ACCEPT, 3, 4)], "after it was finished"),
}


@pytest.mark.parametrize("name", HISTORIES)
def test_checker_reports_exactly_the_violations(name: str) -> None:
    history, expected = HISTORIES[name]
    found = violations([Delivery("member", 0, 0, *delivery) for delivery in history], {0: 1})
    assert len(found) == bool(expected) and all(str(expected) in violation for violation in found)
