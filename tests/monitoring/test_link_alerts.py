"""Evaluates the alerts of links on synthetic series, with their real durations."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from prerequisites import program

pytestmark = [
    pytest.mark.suite("monitoring", area="ops"),
    pytest.mark.full,
    pytest.mark.needs("prometheus"),
    pytest.mark.no_server,
    pytest.mark.chronik_only,
]

ALERTS = Path(__file__).parents[2] / "docs/monitoring/alerts.yml"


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
    series = [{"series": f'chronik_link_{name}{{job="chronik", link="dr"}}', "values": values}]
    query = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "30m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in firing],
    }
    tests = [{"interval": "1m", "input_series": series, "promql_expr_test": [query]}]
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": tests}))
    command = [program("promtool", "prometheus"), "test", "rules", str(tmp_path / "test.yml")]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
