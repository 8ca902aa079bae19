"""Lints and renders the chart, without a cluster."""

from __future__ import annotations

import json
import re
import shlex
import subprocess
import tomllib
from pathlib import Path

import pytest
from control_plane import CHART, Object, helm_environment, helm_path
from pages import blocks, is_as_shown

from prerequisites import ROOT, program

pytestmark = [
    pytest.mark.suite("chart"),
    pytest.mark.full,
    pytest.mark.needs("helm", "prometheus"),
    pytest.mark.no_server,
]

SIGN_ON = (
    "singleSignOn.issuerUrl=https://id.example/main,singleSignOn.clientId=chronik,"
    "singleSignOn.redirectUrl=https://kafka.example/ui/api/v1/oidc/callback"
)
EVERYTHING = (
    "tls.existingSecret=certificate,external.enabled=true,rack.enabled=true,serviceMonitor.enabled=true,"
    "prometheusRule.enabled=true,remoteStorage.url=s3://bucket,remoteStorage.existingSecret=keys,"
    f"schemaRegistry.enabled=true,audit.enabled=true,auth.groupsClaim=$.a.b,{SIGN_ON},singleSignOn.existingSecret=oidc"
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
    assert f'\nversion: {version}\nappVersion: "{version}"\n' in (CHART / "Chart.yaml").read_text()
    manifests = helm(tmp_path, "template", CHART, "--set", f"{EVERYTHING},provisioning.topics[0].name=a").stdout
    assert set(re.findall('image: "(.*)"', manifests)) == {f"chronik:{version}"}
    assert set(re.findall(r"/chronik:(\S+)", (ROOT / "docs/kubernetes.md").read_text())) == {version}


def test_installation_prints_what_the_manual_shows(tmp_path: Path) -> None:
    [[(command, shown)]] = [it.commands() for it in blocks("docs/kubernetes.md") if it.key == "helm install"]
    arguments = shlex.split(command.replace("charts/chronik", shlex.quote(str(CHART))))[1:]
    result = helm(tmp_path, *arguments, "--dry-run=client")
    assert is_as_shown(shown, result.stdout), result.stderr + result.stdout.partition("NOTES:")[2]


def test_scaling_changes_neither_the_pods_nor_their_settings(tmp_path: Path) -> None:
    one, five = (render(tmp_path, "--set", f"{EVERYTHING},replicas={count}") for count in (1, 5))
    assert one["StatefulSet/chronik"]["spec"] | {"replicas": 5} == five["StatefulSet/chronik"]["spec"]
    assert one["StatefulSet/chronik"]["metadata"] == five["StatefulSet/chronik"]["metadata"]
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
    [manual] = parse(tmp_path, (ROOT / "docs/monitoring/alerts.yml").read_text())
    manual["groups"][0]["rules"][0] |= {"alert": "AllNodesDown", "expr": "absent(chronik_build_info)"}
    assert rules == manual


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
        ("updateStrategy.rollingUpdate.maxUnavailable=2", "maxUnavailable"),
        ("serviceAccount.create=false,serviceAccount.annotations.a=b", "annotate the existing account"),
        ("provisioning.topics[0].name=false", "want string"),
        ("provisioning.topics[0].name=a,provisioning.topics[0].replicas=4", "more replicas than"),
        ("provisioning.users[0].name=a,provisioning.users[0].password=b", "passwordSecret"),
        ("auth.enabled=false,provisioning.acls[0].principal=a,provisioning.acls[0].operations=all", "not be enforced"),
        ("schemaRegistry.enabled=true,schemaRegistry.port=9644", "the nodes already use"),
        ("config.schema.registry.port=8081", "config sets schema.registry.port"),
        ("singleSignOn.existingSecret=oidc", "singleSignOn.issuerUrl must"),
        (f"{SIGN_ON},singleSignOn.issuerUrl=http://id.example", "singleSignOn.issuerUrl must"),
        (f"{SIGN_ON},singleSignOn.redirectUrl=https://kafka.example", "singleSignOn.redirectUrl must"),
        (f"{SIGN_ON},singleSignOn.clientId=", "set singleSignOn.clientId"),
        (f"{SIGN_ON},auth.transition=true", "singleSignOn needs enforced ACLs"),
        (f"{SIGN_ON},auth.enabled=false", "set auth.enabled=true"),
        ("config.console.oidc.client.secret=secret", "config sets console.oidc.client.secret"),
        ("audit.enabled=true,config.audit.log=/a", "config sets audit.log"),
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


def test_schema_registry_has_its_port_in_the_pods_the_services_and_the_policy(tmp_path: Path) -> None:
    policy = "networkPolicy.enabled=true,networkPolicy.schemaRegistryFrom[0].ipBlock.cidr=10.0.0.0/8"
    objects = render(tmp_path, "--set", f"{policy},schemaRegistry.enabled=true,schemaRegistry.port=18081")
    container = objects["StatefulSet/chronik"]["spec"]["template"]["spec"]["containers"][0]
    assert {"name": "CHRONIK_SCHEMA_REGISTRY_PORT", "value": "18081"} in container["env"]
    assert {"name": "schema-registry", "containerPort": 18081} in container["ports"]
    for service in ("Service/chronik", "Service/chronik-headless"):
        port = {"name": "schema-registry", "port": 18081, "targetPort": "schema-registry"}
        assert port in objects[service]["spec"]["ports"]
    rule = {"ports": [{"port": 18081}], "from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}
    assert rule in objects["NetworkPolicy/chronik"]["spec"]["ingress"]
    disabled = json.dumps(render(tmp_path, "--set", policy))
    assert not re.search(r"SCHEMA_REGISTRY|schema.registry|\b8081\b", disabled)


@pytest.mark.parametrize(
    ("values", "scheme", "clear_text"),
    [
        ("auth.enabled=true", "http", "true"),
        ("config.schema.registry.allow.clear.text=false", "http", "false"),
        ("auth.enabled=false", "http", None),
        ("tls.existingSecret=certificate", "https", None),
    ],
)
def test_schema_registry_without_tls_accepts_passwords_with_a_warning(
    tmp_path: Path, values: str, scheme: str, clear_text: str | None
) -> None:
    options = ["--dry-run=client", "--namespace=streaming", "--set", f"schemaRegistry.enabled=true,{values}"]
    result = helm(tmp_path, "install", "chronik", CHART, *options)
    assert f"{scheme}://chronik.streaming.svc.cluster.local:8081\n" in result.stdout, result.stderr
    settings = re.findall(r"schema.registry.allow.clear.text\W+(\w+)", result.stdout)
    assert settings == ([clear_text] if clear_text else [])
    assert ("send their passwords unencrypted" in result.stdout) == bool(clear_text)


def test_single_sign_on_reads_its_secret_from_a_volume(tmp_path: Path) -> None:
    objects = render(tmp_path, "--set", EVERYTHING)
    assert tomllib.loads(objects["ConfigMap/chronik"]["data"]["chronik.toml"]) == {
        "audit.log": "stdout",
        "console.oidc.client.id": "chronik",
        "console.oidc.client.secret.file": "/etc/chronik/oidc/client-secret",
        "console.oidc.issuer.url": "https://id.example/main",
        "console.oidc.redirect.url": "https://kafka.example/ui/api/v1/oidc/callback",
        "min.insync.replicas": "2",
        "sasl.oauthbearer.groups.claim.name": "$.a.b",
    }
    pod = objects["StatefulSet/chronik"]["spec"]["template"]["spec"]
    assert {"name": "oidc", "mountPath": "/etc/chronik/oidc", "readOnly": True} in pod["containers"][0]["volumeMounts"]
    assert {"name": "oidc", "secret": {"secretName": "oidc", "defaultMode": 0o440}} in pod["volumes"]
    assert "/etc/chronik/oidc" not in json.dumps(render(tmp_path, "--set", SIGN_ON))


def test_values_of_an_earlier_chart_still_render(tmp_path: Path) -> None:
    """`helm upgrade --reuse-values` does not add the new chart's defaults."""
    added = (
        "remoteStorage serviceAccount auth.transition provisioning service networkPolicy persistence.enabled "
        "updateStrategy extraInitContainers extraContainers commonLabels commonAnnotations schemaRegistry "
        "singleSignOn audit auth.groupsClaim shutdown.maxWaitSeconds repairRevision openShift"
    )
    earlier = render(tmp_path, "--set", ",".join(f"{name}=null" for name in added.split()))
    assert earlier["StatefulSet/chronik"] == render(tmp_path)["StatefulSet/chronik"]


def test_common_labels_reach_every_object_but_no_immutable_field(tmp_path: Path) -> None:
    labels = json.dumps({"team": "1", "app.kubernetes.io/name": "other"})
    values = f"{EVERYTHING},networkPolicy.enabled=true,provisioning.topics[0].name=a,commonAnnotations.owner=me"
    objects = render(tmp_path, "--set", values, "--set-json", f"commonLabels={labels}")
    pods = [found["spec"]["template"] for found in objects.values() if "template" in found.get("spec", {})]
    for found in [*objects.values(), *pods]:
        assert found["metadata"]["labels"].items() >= {"team": "1", "app.kubernetes.io/name": "chronik"}.items()
        assert found["metadata"]["annotations"]["owner"] == "me"
    plain = render(tmp_path)["StatefulSet/chronik"]["spec"]
    for field in ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"]:
        assert objects["StatefulSet/chronik"]["spec"][field] == plain[field]
    peers = objects["NetworkPolicy/chronik"]["spec"]["ingress"][0]["from"][0]["podSelector"]["matchLabels"]
    assert len(pods) == 3 and all(pod["metadata"]["labels"].items() >= peers.items() for pod in pods)


def test_platform_values_take_effect(tmp_path: Path) -> None:
    values = (
        "serviceAccount.create=false,serviceAccount.name=writer,service.annotations.owner=me,persistence.enabled=false,"
        "updateStrategy.type=OnDelete,networkPolicy.enabled=true,networkPolicy.kafkaFrom[0].ipBlock.cidr=10.0.0.0/8,"
        "extraInitContainers[0].name=first,extraContainers[0].name=proxy"
    )
    objects = render(tmp_path, "--set", f"{EVERYTHING},{values}")
    kinds = {found["kind"]: found for found in objects.values()}
    spec = kinds["StatefulSet"]["spec"]
    pod = spec["template"]["spec"]
    assert "ServiceAccount" not in kinds
    assert pod["serviceAccountName"] == kinds["ClusterRoleBinding"]["subjects"][0]["name"] == "writer"
    assert "volumeClaimTemplates" not in spec and {"name": "data", "emptyDir": {}} in pod["volumes"]
    assert spec["updateStrategy"] == {"type": "OnDelete"}
    names = [found["name"] for found in pod["initContainers"] + pod["containers"]]
    assert names == ["first", "read-rack", "chronik", "proxy"]
    assert objects["Service/chronik"]["metadata"]["annotations"] == {"owner": "me"}
    rules = {rule["ports"][0]["port"]: rule.get("from") for rule in kinds["NetworkPolicy"]["spec"]["ingress"][1:]}
    assert rules == {9092: [{"ipBlock": {"cidr": "10.0.0.0/8"}}], 9644: None, 8081: None, 9094: None}


def pod_of(directory: Path, *options: str) -> Object:
    return dict(render(directory, *options)["StatefulSet/chronik"]["spec"]["template"])


def test_own_affinity_keeps_the_spread_unless_it_replaces_it(tmp_path: Path) -> None:
    default = pod_of(tmp_path)["spec"]["affinity"]
    cases: dict[str, Object] = {"nodeAffinity": default, "podAntiAffinity": {}}
    for kind, expected in cases.items():
        affinity: Object = {kind: {}}
        assert (
            pod_of(tmp_path, f"--set-json=affinity={json.dumps(affinity)}")["spec"]["affinity"] == affinity | expected
        )


def test_open_shift_assigns_the_ids_that_the_user_has_not_chosen(tmp_path: Path) -> None:
    def ids(values: str) -> list[list[int | None]]:
        options = ["--api-versions=security.openshift.io/v1", "--set", f"provisioning.topics[0].name=a,{values}"]
        specs = [found.get("spec", {}) for found in render(tmp_path, *options).values()]
        contexts = [spec["template"]["spec"]["securityContext"] for spec in specs if "template" in spec]
        assert all(context["runAsNonRoot"] for context in contexts)
        return [[context.get(name) for name in ("runAsUser", "runAsGroup", "fsGroup")] for context in contexts]

    assert ids("replicas=3") == 3 * [[None, None, None]]
    assert ids("podSecurityContext.fsGroup=7") == 3 * [[None, None, 7]]
    assert ids("openShift.assignsIds=false") == 3 * [[10001, 10001, 10001]]


def test_azure_identity_labels_the_pods(tmp_path: Path) -> None:
    annotations = json.dumps({"azure.workload.identity/client-id": "a"})
    labels = pod_of(tmp_path, f"--set-json=serviceAccount.annotations={annotations}")["metadata"]["labels"]
    assert labels == pod_of(tmp_path)["metadata"]["labels"] | {"azure.workload.identity/use": "true"}


@pytest.mark.parametrize(
    ("values", "arguments", "grace_s"),
    [
        ("replicas=3", ["60", "604800"], 604830),
        ("shutdown.maxWaitSeconds=0", ["60", "60"], 90),
        ("shutdown.waitSeconds=0", None, 30),
    ],
)
def test_grace_period_covers_the_wait(tmp_path: Path, values: str, arguments: list[str] | None, grace_s: int) -> None:
    pod = pod_of(tmp_path, "--set", values)["spec"]
    hooks = pod["containers"][0].get("lifecycle")
    assert (hooks and hooks["preStop"]["exec"]["command"][2:], pod["terminationGracePeriodSeconds"]) == (
        arguments,
        grace_s,
    )


def test_declared_resources_keep_their_values_and_restart_no_pod(tmp_path: Path) -> None:
    topics = [{"name": "no", "config": {"retention.ms": 604800000000, "flush.ms": None}}]
    users = [{"name": "shop", "passwordSecret": {"name": "123"}}]
    (tmp_path / "values.json").write_text(json.dumps({"provisioning": {"topics": topics, "users": users}}))
    objects, plain = render(tmp_path, "--values", tmp_path / "values.json"), render(tmp_path)
    text = objects["ConfigMap/chronik-provisioning"]["data"]["resources.yaml"]
    assert "604800000000" in text and parse(tmp_path, text)[0]["topics"] == topics
    passwords = objects["Job/chronik-provisioning"]["spec"]["template"]["spec"]["volumes"][-1]["projected"]["sources"]
    assert passwords == [{"secret": {"name": "123", "items": [{"key": "password", "path": "0"}]}}]
    assert objects["StatefulSet/chronik"] == plain["StatefulSet/chronik"] and "Job/chronik-provisioning" not in plain


def test_targets_get_the_labels_of_strimzis_dashboards(tmp_path: Path) -> None:
    [endpoint] = render(tmp_path, "--set", EVERYTHING)["ServiceMonitor/chronik"]["spec"]["endpoints"]
    labels = {rule["targetLabel"]: rule.get("replacement") or rule["sourceLabels"] for rule in endpoint["relabelings"]}
    assert (labels["strimzi_io_cluster"], labels["strimzi_io_name"]) == ("chronik", "chronik-kafka")
    assert labels["kubernetes_pod_name"] == ["__meta_kubernetes_pod_name"]
