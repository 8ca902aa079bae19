"""Evaluates the alerts for nodes, groups, logs and certificates on synthetic series, with their real durations."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from prerequisites import program

pytestmark = [
    pytest.mark.suite("monitoring"),
    pytest.mark.full,
    pytest.mark.needs("prometheus"),
    pytest.mark.no_server,
    pytest.mark.chronik_only,
]

ALERTS = Path(__file__).parents[2] / "docs/monitoring/alerts.yml"
UP, INFO = 'up{job="a",instance="1"}', 'chronik_build_info{job="a",instance="1"}'
EXPIRY = "chronik_tls_certificate_expiry_timestamp_seconds"
RECREATED, STARTED = "chronik_recreated_logs", "process_start_time_seconds"
LAG, OFFSET = (f'kafka_consumergroup_{name}_sum{{consumergroup="g",topic="t"}}' for name in ("lag", "current_offset"))
DAY_S = 86400
STANDING = 'chronik_node_standing{{node="3",standing="{}"}}'


@pytest.mark.parametrize(
    ("series", "firing"),
    [
        pytest.param({UP: "1x30", INFO: "1x30", 'up{job="web"}': "0x30"}, [], id="another-job-is-down"),
        pytest.param({UP: "1x5 0x25", INFO: "1x5 stale"}, ["AllNodesDown"], id="down"),
        pytest.param({INFO: "1x5 stale", 'chronik_build_info{job="b"}': "1x30"}, ["AllNodesDown"], id="targets-vanish"),
        pytest.param({'up{job="chronik"}': "0x30"}, ["AllNodesDown"], id="never-started"),
        pytest.param({INFO: "1x29 stale"}, [], id="restart"),
        pytest.param({INFO: "1x30", 'up{job="a",instance="2"}': "0x30"}, ["NodeNotScraped"], id="one-is-down"),
        pytest.param({STANDING.format("degraded"): "1x30"}, ["NodeImpaired"], id="degraded"),
        pytest.param({STANDING.format("unstable"): "1x30"}, ["NodeImpaired"], id="unstable"),
        pytest.param({STANDING.format(name): "1x30" for name in ("normal", "settling", "demoted")}, [], id="demoted"),
        pytest.param({"chronik_metadata_age_seconds": "0x28 60 120"}, ["MetadataStale"], id="stale"),
        pytest.param({"chronik_metadata_age_seconds": "0x29 2"}, [], id="election"),
        pytest.param({LAG: "0+5400x30", OFFSET: "0+600x30"}, ["GroupFallingBehind"], id="falling-behind"),
        pytest.param({LAG: "0+5x30", OFFSET: "0+600x30"}, ["GroupFallingBehind"], id="falling-behind-slowly"),
        pytest.param({LAG: "10 500 " * 16, OFFSET: "0+600x30"}, [], id="rhythm-of-commits"),
        pytest.param({LAG: "0x9 90000-600x20", OFFSET: "0+600x30"}, [], id="catching-up"),
        pytest.param({"chronik_sharegroup_lag": "0+90x30"}, ["ShareGroupFallingBehind"], id="share-group"),
        pytest.param({"chronik_lost_partitions": "0x29 1"}, ["LogMissing"], id="lost"),
        pytest.param({"chronik_unissued_id_seen": "0x29 1"}, ["UnissuedIdUsed"], id="unissued-id"),
        pytest.param({RECREATED: "1x30", STARTED: "0x30"}, ["LogMissing"], id="recreated"),
        pytest.param({RECREATED: "1x30", STARTED: f"-{DAY_S}x30"}, [], id="recreated-long-ago"),
        pytest.param({EXPIRY: f"{15 * DAY_S}x30"}, [], id="valid"),
        pytest.param({EXPIRY: f"{13 * DAY_S}x30"}, ["CertificateExpiring"], id="expiring"),
        pytest.param({EXPIRY: "600x30"}, ["CertificateExpired"], id="expired"),
        pytest.param({"chronik_tls_certificate_refused": "1x30"}, ["CertificateRefused"], id="refused"),
    ],
)
def test_only_the_expected_alerts_fire(tmp_path: Path, series: dict[str, str], firing: list[str]) -> None:
    query = {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": "30m",
        "exp_samples": [{"labels": f'{{alertname="{name}"}}', "value": 1} for name in firing],
    }
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    tests = [{"interval": "1m", "input_series": inputs, "promql_expr_test": [query]}]
    (tmp_path / "test.yml").write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": tests}))
    subprocess.run([program("promtool", "prometheus"), "test", "rules", tmp_path / "test.yml"], check=True)
