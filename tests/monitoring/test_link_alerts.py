"""Evaluates the alerts of links on synthetic series, with their real durations."""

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
    ("name", "values", "firing"),
    [
        ("failing_offset_copies", "0+0x27 1+0x2", []),
        ("failing_offset_copies", "1+0x30", ["LinkOffsetCopyFails"]),
        ("failing_partitions", "1+0x30", ["LinkCopyingFails"]),
    ],
)
def test_lasting_link_failure_fires_its_alert(tmp_path: Path, name: str, values: str, firing: list[str]) -> None:
    expect_firing(tmp_path, f'chronik_link_{name}{{job="chronik", link="dr"}}', values, firing)
