"""Evaluates the alert of the audit log on synthetic series."""

from __future__ import annotations

from pathlib import Path

import pytest
from alert_rules import expect_firing

pytestmark = [
    pytest.mark.suite("monitoring"),
    pytest.mark.full,
    pytest.mark.needs("prometheus"),
    pytest.mark.no_server,
    pytest.mark.chronik_only,
]


# One sample per minute, in promtool's notation: start, step and count.
@pytest.mark.parametrize(
    ("values", "firing"),
    [("0+0x30", []), ("0+0x27 1+0x2", ["AuditEventsDropped"]), ("0+0x9 7+0x20", []), ("7+0x27 0+0x2", [])],
)
def test_only_recently_dropped_events_fire_the_alert(tmp_path: Path, values: str, firing: list[str]) -> None:
    expect_firing(tmp_path, 'chronik_audit_events_dropped_total{job="chronik"}', values, firing)
