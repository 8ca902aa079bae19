"""Evaluates the alerts of remote storage on synthetic series, with their real durations."""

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
# One sample per minute, for 30 minutes, in promtool's notation: start, step and count. A quiet partition waits for its
# upload, and one request in 1,000 fails. A second word in a name is the label `cause`.
HEALTHY = {
    "upload_lag_seconds": "590+0x30",
    "upload_overdue_seconds": "2+0x30",
    "checkpoint_age_seconds": "29+0x30",
    "checkpoint_interval_seconds": "30+0x30",
    "requests_total": "0+1000x30",
    "errors_total": "0+1x30",
    "corrupt_reads_total": "0+0x30",
    "writable": "1+0x30",
    "adopting_partitions": "0+0x30",
    "damaged_partitions": "0+0x30",
    "hold none": "0+0x30",
}


@pytest.mark.parametrize(
    ("changed", "firing"),
    [
        ({}, []),
        ({"requests_total": "0+0x30", "errors_total": "0+0x30"}, []),
        ({"checkpoint_age_seconds": "0+60x30", "checkpoint_interval_seconds": "3600+0x30"}, []),
        ({"writable": "1+0x25 0+0x4"}, []),
        ({"upload_overdue_seconds": "0+60x30"}, ["RemoteUploadsOverdue"]),
        ({"checkpoint_age_seconds": "0+60x30"}, ["RemoteCheckpointOld"]),
        ({"errors_total": "0+100x30"}, ["RemoteErrors"]),
        ({"corrupt_reads_total": "0+0x25 1+0x4"}, ["RemoteCorrupt"]),
        ({"writable": "0+0x30"}, ["RemoteNotWritable"]),
        ({"adopting_partitions": "3+0x30"}, ["RemotePartitionsWaiting"]),
        ({"damaged_partitions": "1+0x30"}, ["RemoteRecordsLost"]),
        ({"hold taken_over": "0+0x25 1+0x4"}, ["RemoteBucketNotTrusted"]),
        ({"hold unverified": "0+0x25 1+0x4"}, []),
        ({"hold unverified": "1+0x30"}, ["RemoteEvictionPaused"]),
    ],
)
def test_only_the_alert_for_a_problem_fires(tmp_path: Path, changed: dict[str, str], firing: list[str]) -> None:
    series = [
        {"series": f'chronik_remote_{name}{{job="chronik", instance="node1", cause="{cause}"}}', "values": values}
        for key, values in (HEALTHY | changed).items()
        for name, _, cause in [key.partition(" ")]
    ]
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
