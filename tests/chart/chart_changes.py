"""The scenarios that change a running release: its chart, its volumes and its security."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

from container import install_programs
from control_plane import CHART, CORE
from kubelet import Kubelet
from release import BOOTSTRAP, NAME, TIMEOUT_S, TOPIC, Release, load
from workload import PARTITIONS, read_all

from checks import expect
from prerequisites import ROOT

RELEASE_3 = "e6809aa"
TIMEOUT = f"--timeout={TIMEOUT_S}s"
TOPICS = [{"name": TOPIC, "partitions": PARTITIONS, "replicas": 3, "config": {"retention.ms": 604800000}}]


def provisioning(**resources: object) -> str:
    return f"--set-json=provisioning={json.dumps(resources)}"


def chart_of(commit: str, directory: Path) -> str:
    """Unpack the chart of a release, and return its path."""
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", commit, "charts"])
    subprocess.run(["tar", "-xC", directory], input=archive, check=True)
    return str(directory / "charts/chronik")


def expect_refusal(release: Release, values: str, remedy: str) -> None:
    result = release.api.run("helm", *release.upgrade_arguments(values))
    assert result.returncode != 0 and remedy in result.stderr, result


def logs_of(kubelet: Kubelet, job: str) -> str:
    return "".join(log.read_text() for log in kubelet.logs.glob(f"*-{job}-*"))


def upgrade(kubelet: Kubelet) -> None:
    """0.3.0's chart and image are upgraded and rolled back under load."""
    api, release = kubelet.api, Release(kubelet)
    kubelet.images["chronik:0.1.0"] = api.directory / "release-3"
    install_programs(Path(os.environ["CHRONIK_OLD_BINARY"]), api.directory / "release-3")
    api.check("helm", "install", NAME, chart_of(RELEASE_3, api.directory), "--set", "persistence.size=1.5Gi")
    cluster_id = release.await_nodes(3)
    release.chronik(f"topic create {TOPIC} --partitions {PARTITIONS}")
    with load(BOOTSTRAP, release.client_settings()):
        values = "commonLabels.team=streaming,networkPolicy.enabled=true,config.num.io.threads=8"
        notes = api.check("helm", *release.upgrade_arguments(values), provisioning(topics=TOPICS))
        assert "chronik upgrade finalize" in notes
        expect("cluster id", release.await_nodes(3), cluster_id)
        assert "0.1.0" not in release.chronik("version")
        assert "retention.ms: default -> 604800000" in logs_of(kubelet, "provisioning")
        api.check("helm", "rollback", NAME, TIMEOUT)
        expect("cluster id", release.await_nodes(3), cluster_id)
        assert "0.1.0" in release.chronik("version")
    expect("failed containers", [end for end in kubelet.exits if end[1]], [])
    enlarge_volumes(release)


def enlarge_volumes(release: Release) -> None:
    """No storage driver runs here, so only new claims have the new size."""
    uids = release.uids(3)
    release.upgrade("updateStrategy.type=OnDelete")
    expect_refusal(release, "persistence.size=20Gi", "#enlarge-the-volumes")
    expect_refusal(release, "persistence.storageClass=fast", "restore persistence.storageClass")
    expect_refusal(release, "persistence.enabled=false", "would lose its data")
    expect_refusal(release, "fullnameOverride=other", f"set fullnameOverride={NAME}")
    release.api.check("kubectl", "delete", "statefulset", NAME, "--cascade=orphan")
    release.upgrade("persistence.size=20Gi")
    release.api.check("kubectl", "wait", "--for=jsonpath={.status.readyReplicas}=3", TIMEOUT, f"statefulset/{NAME}")
    expect("pods", release.uids(3), uids)
    claims = release.api.items(f"{CORE}/persistentvolumeclaims?labelSelector=app.kubernetes.io/instance={NAME}")
    expect("claims that the manual's command selects", len(claims), 3)


def platform(kubelet: Kubelet) -> None:
    """Pods without volumes run under an existing account, and replace each other without a loss."""
    api, release = kubelet.api, Release(kubelet)
    api.check("kubectl", "create", "serviceaccount", "writer")
    values = (
        "serviceAccount.create=false,serviceAccount.name=writer,persistence.enabled=false,updateStrategy.type=OnDelete"
    )
    api.check("helm", "install", NAME, str(CHART), "--set", values, provisioning(topics=TOPICS), TIMEOUT)
    cluster_id = release.await_nodes(3)
    expect("claims", api.items(f"{CORE}/persistentvolumeclaims"), [])
    with load(BOOTSTRAP, release.client_settings()):
        release.upgrade("updateStrategy.type=RollingUpdate,commonLabels.team=streaming")
        expect("cluster id", release.await_nodes(3), cluster_id)
    expect_refusal(release, f"provisioning.topics[0].name={TOPIC},provisioning.topics[0].partitions=1", "provisioning")
    assert "cannot shrink" in logs_of(kubelet, "provisioning")


def change_security(kubelet: Kubelet) -> None:
    """Turn authentication and TLS on, and then off. The Secrets `credentials` and `certificate` must exist."""
    api, release = kubelet.api, Release(kubelet, secret="")
    values = "auth.enabled=false,shutdown.waitSeconds=5"
    api.check("helm", "install", NAME, str(CHART), "--set", values, provisioning(topics=TOPICS), TIMEOUT)
    cluster_id = release.await_nodes(3)
    expect_refusal(release, "auth.enabled=true", "auth.transition=true")

    password = "pä $(ss)"
    api.check("kubectl", "create", "secret", "generic", "shop", f"--from-literal=password={password}\n")
    resources = provisioning(
        users=[{"name": "shop", "passwordSecret": {"name": "shop"}}],
        acls=[{"principal": "shop", "operations": "all", "topic": TOPIC, "group": "*"}],
        quotas=[{"user": "shop", "produce": 10485760}],
    )
    with load(BOOTSTRAP, {}):
        api.check("helm", *release.upgrade_arguments("auth.enabled=true,auth.transition=true"), resources)
        release.secret_name = f"{NAME}-auth"
        expect("cluster id", release.await_nodes(3), cluster_id)
    records = read_all(BOOTSTRAP, TOPIC)
    shop = release.client_settings() | {"sasl.username": "shop", "sasl.password": password}

    def roll(values: str, settings: dict[str, object], *arguments: str) -> None:
        release.upgrade(values, *arguments)
        expect("cluster id", release.await_nodes(3), cluster_id)
        assert read_all(BOOTSTRAP, TOPIC, settings=settings) == records

    roll("auth.transition=false", shop)
    assert "No changes." in logs_of(kubelet, "provisioning") and password not in logs_of(kubelet, "provisioning")
    trust = {"security.protocol": "SASL_SSL", "ssl.ca.location": str(api.directory / "ca.crt")}
    roll("tls.existingSecret=certificate", shop | trust)

    disabled = "auth.enabled=false,tls.existingSecret="
    expect_refusal(release, "auth.existingSecret=credentials", "differ in cluster-secret")
    expect_refusal(release, disabled, "keep auth.transition=true")
    assert api.run("helm", "rollback", NAME, "1", TIMEOUT).returncode != 0
    assert "from enforced to off" in logs_of(kubelet, "scale-down")
    assert "pending-rollback" in logs_of(kubelet, "scale-down")
    uids, history = release.uids(3), json.loads(api.check("helm", "history", NAME, "--output=json"))
    [deployed] = [entry["revision"] for entry in history if entry["status"] == "deployed"]
    api.check("helm", "rollback", NAME, str(deployed), TIMEOUT)
    release.await_nodes(3)
    expect("pods after the return to the deployed revision", release.uids(3), uids)
    roll("auth.transition=true,tls.existingSecret=", {})
    roll(disabled, {}, provisioning(acls=[]))
