"""Evaluates the alerts of Iceberg tables on synthetic series, with their real durations."""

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
        ("overdue_seconds", "60+0x30", []),
        ("overdue_seconds", "0+60x30", ["TableStalled"]),
        ("gap_records", "0+0x30", []),
        ("gap_records", "0+0x20 7+0x9", ["TableGap"]),
        # A table has no series while it is off.
        ("gap_records", "_x25 7+0x5", ["TableGap"]),
        ("missed_tombstones", "0+0x30", []),
        ("missed_tombstones", "1+0x30", ["TableMissedTombstones"]),
        ("invalid_rows", "3+0x30", []),
        ("invalid_rows", "3+0x20 0+0x9", []),
        ("invalid_rows", "3+0x20 4+0x9", ["TableInvalidRows"]),
        ("warnings", "0+0x25 1+0x4", []),
        ("warnings", "2+0x30", ["TableWarnings"]),
        ("publish_failing", "0+0x27 1+0x2", []),
        ("publish_failing", "1+0x30", ["TablePublishingFails"]),
    ],
)
def test_table_problem_fires_its_alert(tmp_path: Path, name: str, values: str, firing: list[str]) -> None:
    expect_firing(tmp_path, f'chronik_table_{name}{{job="chronik", topic="t"}}', values, firing)


@pytest.mark.parametrize(
    ("state", "firing"), [("active", []), ("paused", ["TablePaused"]), ("failing", ["TablePaused"])]
)
def test_lasting_state_fires_an_alert(tmp_path: Path, state: str, firing: list[str]) -> None:
    expect_firing(tmp_path, f'chronik_table_state{{job="chronik", topic="t", state="{state}"}}', "1+0x30", firing)
