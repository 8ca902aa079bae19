"""Evaluates the manual's alert rules on a synthetic series."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

from prerequisites import ROOT, program

ALERTS = ROOT / "docs/monitoring/alerts.yml"


def expect_firing(
    directory: Path, name: str, values: str, firing: list[str], constants: dict[str, int] | None = None
) -> None:
    """Check which alerts fire after 30 minutes. `values` has one sample per minute, in promtool's notation.

    `constants` are further series, whose values do not change.
    """
    series = [{"series": name, "values": values}]
    series += [{"series": other, "values": f"{value}+0x30"} for other, value in (constants or {}).items()]
    query = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "30m",
        "exp_samples": [{"labels": f'{{alertname="{alert}"}}', "value": 1} for alert in firing],
    }
    tests = [{"interval": "1m", "input_series": series, "promql_expr_test": [query]}]
    (directory / "test.yml").write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": tests}))
    command = [program("promtool", "prometheus"), "test", "rules", str(directory / "test.yml")]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
