"""Lints and renders the chart, without a cluster."""

from __future__ import annotations

import json
import re
import subprocess
import tomllib
from pathlib import Path

import pytest
from control_plane import CHART, Object, helm_environment, helm_path

from prerequisites import ROOT, program

pytestmark = [
    pytest.mark.suite("chart", area="ops"),
    pytest.mark.full,
    pytest.mark.needs("helm", "prometheus"),
    pytest.mark.no_server,
]

EVERYTHING = (
    "tls.existingSecret=certificate,external.enabled=true,rack.enabled=true,serviceMonitor.enabled=true,"
    "prometheusRule.enabled=true,remoteStorage.url=s3://bucket,remoteStorage.existingSecret=keys"
)


def helm(directory: Path, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
    command = [helm_path(), *arguments]
    return subprocess.run(command, env=helm_environment(directory), capture_output=True, text=True, check=False)


def parse(directory: Path, yaml: str) -> list[Object]:
    """Parse YAML documents with Helm's own parser."""
    chart = directory / "parser"
    (chart / "templates").mkdir(parents=True, exist_ok=True)
    (chart / "Chart.yaml").write_text("apiVersion: v2\nname: parser\nversion: 1.0.0\n")
    (chart / "input").write_text(yaml)
    template = '{{ range .Files.Get "input" | splitList "\\n---\\n" }}\n# json {{ fromYaml . | toJson }}{{ end }}'
    (chart / "templates/output.yaml").write_text(template)
    return [json.loads(line) for line in re.findall("^# json (.*)", helm(directory, "template", chart).stdout, re.M)]


def render(directory: Path, *options: str | Path, release: str = "chronik") -> dict[str, Object]:
    """Return the rendered objects by kind and name."""
    result = helm(directory, "template", release, CHART, "--namespace=streaming", *options)
    assert result.returncode == 0, result.stderr
    return {f"{found['kind']}/{found['metadata']['name']}": found for found in parse(directory, result.stdout)}


@pytest.mark.default(normal="chart")
def test_chart_passes_lint_and_has_the_version_of_the_server(tmp_path: Path) -> None:
    result = helm(tmp_path, "lint", "--strict", CHART, "--set", EVERYTHING)
    assert result.returncode == 0, result.stdout
    version = tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    assert f'\nappVersion: "{version}"\n' in (CHART / "Chart.yaml").read_text()


def test_scaling_changes_neither_the_pods_nor_their_settings(tmp_path: Path) -> None:
    one, five = (render(tmp_path, "--set", f"{EVERYTHING},replicas={count}") for count in (1, 5))
    assert one["StatefulSet/chronik"]["spec"] | {"replicas": 5} == five["StatefulSet/chronik"]["spec"]
    assert one["ConfigMap/chronik"]["data"] | {"replicas": "5"} == five["ConfigMap/chronik"]["data"]
    pod = one["StatefulSet/chronik"]["spec"]["template"]["spec"]
    assert (pod["enableServiceLinks"], pod["automountServiceAccountToken"]) == (False, False)


def test_settings_keep_their_values_and_restart_the_pods(tmp_path: Path) -> None:
    text = 'User:CN="a, b";$(HOME) \\ <é>'
    config = {"log.retention.ms": 604800000000, "log": {"retention": {"bytes": -1}}, "super.users": text, "x": False}
    (tmp_path / "values.json").write_text(json.dumps({"config": config}))
    changed = render(tmp_path, "--values", tmp_path / "values.json", "--set", "config.min.insync.replicas=3")
    assert tomllib.loads(changed["ConfigMap/chronik"]["data"]["chronik.toml"]) == {
        "log.retention.ms": "604800000000",
        "log.retention.bytes": "-1",
        "min.insync.replicas": "3",
        "super.users": text,
        "x": "false",
    }
    templates = [found["StatefulSet/chronik"]["spec"]["template"] for found in (changed, render(tmp_path))]
    assert templates[0] != templates[1]


def test_load_balancers_have_one_name_each_and_names_fit(tmp_path: Path) -> None:
    external = {"enabled": True, "type": "LoadBalancer", "host": "k{id}.example.com", "annotations": {"a": "k{id}"}}
    (tmp_path / "values.json").write_text(json.dumps({"external": external, "replicas": 11}))
    objects = render(tmp_path, "--values", tmp_path / "values.json", release="a" * 53)
    balancers = [found for found in objects.values() if found.get("spec", {}).get("type") == "LoadBalancer"]
    assert {found["metadata"]["annotations"]["a"] for found in balancers} == {f"k{node}" for node in range(11)}
    assert max(len(found["metadata"]["name"]) for found in objects.values()) <= 63


def test_alerts_are_those_of_the_manual_limited_to_the_release(tmp_path: Path) -> None:
    rules = render(tmp_path, "--set", EVERYTHING)["PrometheusRule/chronik"]["spec"]
    (tmp_path / "rules.yml").write_text(json.dumps(rules))
    subprocess.run([program("promtool", "prometheus"), "check", "rules", tmp_path / "rules.yml"], check=True)
    for rule in rules["groups"][0]["rules"]:
        scope = 'job="streaming/chronik"'
        assert scope in rule["expr"], rule
        rule["expr"] = rule["expr"].replace(f"{{{scope}}}", "").replace(f"{scope},", "")
    assert [rules] == parse(tmp_path, (ROOT / "docs/monitoring/alerts.yml").read_text())


@pytest.mark.parametrize(
    ("values", "cause"),
    [
        ("replicas=0", "replicas"),
        ("replicaCount=5", "replicaCount"),
        ("auth.enable=false", "enable"),
        ("auth.enabled=false,tls.existingSecret=certificate", "set auth.enabled=true"),
        ("config.cluster.peers=a:1:2", "config sets cluster.peers"),
        ("config.admin.password=secret", "config sets admin.password"),
        ("external.enabled=true,external.type=LoadBalancer", "set external.host"),
        ("remoteStorage.url=s3://key:secret@bucket", "remoteStorage.url must"),
        ("remoteStorage.url=https://bucket", "remoteStorage.url must"),
        ("remoteStorage.url=s3://bucket,remoteStorage.endpoint=minio:9000", "endpoint"),
        ("remoteStorage.url=gs://bucket,remoteStorage.region=eu", "applies only to s3://"),
        ("remoteStorage.url=file:///mnt,remoteStorage.endpoint=http://a", "does not apply to file://"),
        ("remoteStorage.restore=abc", "set remoteStorage.url"),
        ("prometheusRule.enabled=true", "serviceMonitor.enabled=true"),
    ],
)
@pytest.mark.default(failure="chart")
def test_invalid_values_are_refused(tmp_path: Path, values: str, cause: str) -> None:
    result = helm(tmp_path, "template", CHART, "--set", values)
    assert result.returncode != 0 and cause in result.stderr


def test_remote_storage_sets_the_variables_of_its_provider(tmp_path: Path) -> None:
    def added(objects: dict[str, Object]) -> dict[str, str]:
        variables = objects["StatefulSet/chronik"]["spec"]["template"]["spec"]["containers"][0]["env"]
        prefixes = ("AWS_", "AZURE_", "GOOGLE_", "CHRONIK_RE")
        return {found["name"]: found["value"] for found in variables if found["name"].startswith(prefixes)}

    remote = {
        "url": "s3://bucket/prefix",
        "endpoint": "http://minio:9000",
        "region": "eu-west-1",
        "existingSecret": "bucket-keys",
        "restore": "-1234e5",
    }
    values = {"remoteStorage": remote, "serviceAccount": {"annotations": {"eks.amazonaws.com/role-arn": "arn:a"}}}
    (tmp_path / "values.json").write_text(json.dumps(values))
    objects = render(tmp_path, "--values", tmp_path / "values.json")
    assert added(objects) == {
        "CHRONIK_REMOTE_STORAGE_URL": "s3://bucket/prefix",
        "AWS_ENDPOINT_URL": "http://minio:9000",
        "AWS_REGION": "eu-west-1",
        "CHRONIK_RESTORE": "-1234e5",
    }
    container = objects["StatefulSet/chronik"]["spec"]["template"]["spec"]["containers"][0]
    assert container["envFrom"] == [{"secretRef": {"name": "bucket-keys"}}]
    assert objects["ServiceAccount/chronik"]["metadata"]["annotations"] == {"eks.amazonaws.com/role-arn": "arn:a"}
    for url, variable in [("az://container", "AZURE_STORAGE_ENDPOINT"), ("gs://bucket", "GOOGLE_BASE_URL")]:
        objects = render(tmp_path, "--set", f"remoteStorage.url={url},remoteStorage.endpoint=https://host")
        assert added(objects) == {"CHRONIK_REMOTE_STORAGE_URL": url, variable: "https://host"}
    assert added(render(tmp_path)) == {}


def test_values_of_an_earlier_chart_still_render(tmp_path: Path) -> None:
    """`helm upgrade --reuse-values` does not add the new chart's defaults."""
    earlier = render(tmp_path, "--set", "remoteStorage=null,serviceAccount=null")
    assert earlier["StatefulSet/chronik"] == render(tmp_path)["StatefulSet/chronik"]
