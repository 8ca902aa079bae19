"""Evaluates the alerts on limits on synthetic series, with their real durations."""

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
    ("setting", "values", "firing"),
    [
        ("max.groups", "50+1x30", []),
        ("max.groups", "81+0x30", ["ClientLimitNear"]),
        ("max.producers.per.partition", "60+1x30", ["ClientLimitNear"]),
        # A peak that has not risen lately may be long past.
        ("max.producers.per.partition", "90+0x30", []),
    ],
)
def test_client_limit_warns_at_80_percent(tmp_path: Path, setting: str, values: str, firing: list[str]) -> None:
    labels = f'{{setting="{setting}"}}'
    expect_firing(tmp_path, f"chronik_limit_used{labels}", values, firing, {f"chronik_limit_max{labels}": 100})


@pytest.mark.parametrize(("values", "firing"), [("3+0x30", []), ("0+0x25 1+0x4", ["ClientLimitReached"])])
def test_recent_refusal_fires_an_alert(tmp_path: Path, values: str, firing: list[str]) -> None:
    expect_firing(tmp_path, 'chronik_limit_refusals_total{setting="max.groups"}', values, firing)


@pytest.mark.parametrize(
    ("used", "limit", "alert"),
    [
        ("process_resident_memory_bytes", "chronik_memory_limit_bytes", "MemoryNearLimit"),
        ("process_threads", "chronik_threads_limit", "ThreadsNearLimit"),
    ],
)
def test_cgroup_limit_warns_at_80_percent(tmp_path: Path, used: str, limit: str, alert: str) -> None:
    expect_firing(tmp_path, used, "80+0x30", [], {limit: 100})
    expect_firing(tmp_path, used, "81+0x30", [alert], {limit: 100})
