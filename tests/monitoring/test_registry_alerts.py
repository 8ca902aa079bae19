"""Evaluates the alerts of the schema registry on synthetic series, with their real durations."""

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
        ("current", "1+0x28 0+0x1", []),
        ("current", "1+0x20 0+0x9", ["SchemaRegistryNotCurrent"]),
        ("skipped_records", "0+0x30", []),
        ("skipped_records", "2+0x30", ["SchemaRecordsSkipped"]),
    ],
)
def test_lasting_registry_failure_fires_its_alert(tmp_path: Path, name: str, values: str, firing: list[str]) -> None:
    expect_firing(tmp_path, f'chronik_schema_registry_{name}{{job="chronik"}}', values, firing)
