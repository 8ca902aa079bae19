"""Evaluates the alerts of dead-letter queues on synthetic series, with their real durations."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from prerequisites import program

pytestmark = [
    pytest.mark.suite("monitoring"),
    pytest.mark.default,
    pytest.mark.needs("prometheus"),
    pytest.mark.no_server,
    pytest.mark.chronik_only,
]

ALERTS = Path(__file__).parents[2] / "docs/monitoring/alerts.yml"


@pytest.mark.parametrize(
    ("metric", "values", "firing"),
    [
        ('dead_letters_total{result="written"}', "0+9x30", []),
        ("waiting_dead_letters", "0+0x29 7", []),
        ("waiting_dead_letters", "0+0x25 7+0x4", ["DeadLettersWaiting"]),
        ('dead_letters_total{result="failed"}', "0+0x25 1+0x4", ["DeadLettersIncomplete"]),
        ("truncated_dead_letters_total", "0+0x25 1+0x4", ["DeadLettersIncomplete"]),
    ],
)
def test_only_the_alert_for_a_problem_fires(tmp_path: Path, metric: str, values: str, firing: list[str]) -> None:
    series = [{"series": f"chronik_sharegroup_{metric}", "values": values}]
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
