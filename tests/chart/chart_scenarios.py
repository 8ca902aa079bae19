"""The scenarios of test_chart_cluster.py, which runs them in new namespaces: chart_scenarios.py NAME BINARY DIR LOGS"""

from __future__ import annotations

import json
import os
import secrets
import sys
import threading
import traceback
from pathlib import Path

import confluent_kafka.admin
from chart_changes import change_security, platform, upgrade
from chart_outages import pod_down, refused_upgrades
from chart_placement import open_shift, spread
from control_plane import CHART, CORE, NAMESPACE, ControlPlane
from kubelet import NODE_ADDRESSES, Kubelet, http_get
from pod_network import PodNetwork
from release import BOOTSTRAP, NAME, TIMEOUT_S, TOPIC, Release, await_acknowledgements, load, wait_for
from workload import PARTITIONS, read_all

from checks import expect
from security import NEW_CA, NEW_KEY, openssl


def scaling(kubelet: Kubelet) -> None:
    """1, 3, 5 and 3 nodes, a rolling update, and scaling again over the old volumes, with the default values."""
    release = Release(kubelet)
    kubelet.api.check("helm", "install", NAME, str(CHART), "--set", "replicas=1")
    cluster_id, settings = release.await_nodes(1), release.client_settings()
    release.chronik(f"topic create {TOPIC} --partitions {PARTITIONS}")
    anonymous = release.pod(0).container
    assert anonymous is not None
    assert anonymous.execute(["env", "-u", "CHRONIK_COMMAND_CONFIG", "chronik", "topic", "list"]).returncode != 0

    with load(BOOTSTRAP, settings) as producer:
        grow_while_first_pod_is_down(release)
        expect("cluster id", release.await_nodes(3), cluster_id)
        release.await_replicas_on(range(3))

        uids = release.uids(3)
        release.upgrade("replicas=5")
        expect("cluster id", release.await_nodes(5), cluster_id)
        release.await_replicas_on(range(5))
        await_acknowledgements(producer)

        refused = kubelet.api.run("helm", *release.upgrade_arguments("replicas=2"))
        assert refused.returncode != 0, "two nodes cannot hold three replicas"
        assert "cannot scale down to 2" in "".join(log.read_text() for log in kubelet.logs.glob("*scale-down*"))
        expect("nodes that stay", sum(not member["is_leaving"] for member in release.members().values()), 5)
        expect("pods", kubelet.api.check("kubectl", "get", "sts", NAME, "-o=jsonpath={.spec.replicas}"), "5")

        release.upgrade("replicas=3")
        expect("cluster id", release.await_nodes(3), cluster_id)
        expect("pods after scaling", release.uids(3), uids)
        await_acknowledgements(producer)

        roll_with_a_lagging_node(release)
        expect("cluster id", release.await_nodes(3), cluster_id)
        assert "7" in release.chronik("config get num.partitions")

        # Node 3 starts on the volume of the removed node. A rollback then removes it again.
        release.upgrade("replicas=4")
        expect("cluster id", release.await_nodes(4), cluster_id)
        assert "deleting the data of the removed node" in release.pod(3).log.read_text()
        kubelet.api.check("helm", "rollback", NAME, f"--timeout={TIMEOUT_S}s")
        expect("cluster id", release.await_nodes(3), cluster_id)

    expect("password after the upgrades", release.client_settings(), settings)
    expect("failed nodes", [end for end in kubelet.exits if end[1] and "scale-down" not in end[0]], [])
    reinstall(release, cluster_id)


def grow_while_first_pod_is_down(release: Release) -> None:
    release.kubelet.held.add(f"{NAME}-0")
    release.delete_pod(0)
    release.upgrade("replicas=3")

    def are_waiting() -> bool:
        pods = [release.kubelet.pods.get(f"{NAME}-{node}") for node in (1, 2)]
        return all(pod and pod.failures["startupProbe"] >= 5 for pod in pods)

    wait_for("the new pods have failed five probes", are_waiting)
    expect("clusters without pod 0", [release.readiness(node)["cluster_id"] for node in (1, 2)], [None, None])
    release.kubelet.held.clear()


def roll_with_a_lagging_node(release: Release) -> None:
    """The first pod to be updated is ready but cannot replicate. The update must wait for it."""
    before = [release.pod(node) for node in range(3)]
    release.kubelet.without_replication.add(f"{NAME}-2")
    release.upgrade("config.num.partitions=7")
    wait_for("pod 2 is replaced", lambda: release.pod(2) is not before[2])
    lagging = release.pod(2)
    wait_for("node 2 serves clients", lambda: release.readiness(2).get("status") == "ready")
    failures = lagging.failures["startupProbe"] + 4
    wait_for("more probes", lambda: lagging.is_ready or lagging.failures["startupProbe"] >= failures)
    assert not lagging.is_ready and not before[1].deleted.is_set(), "the update did not wait for node 2"
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"{NAME}-0"}}
    drain = release.api.run(
        "kubectl", "create", "--raw", f"{before[0].path}/eviction", "-f-", stdin=json.dumps(eviction)
    )
    assert "disruption budget" in drain.stderr, drain
    release.kubelet.without_replication.clear()
    lagging.replication("delete")
    wait_for("pod 0 is replaced", lambda: release.pod(0) is not before[0])
    expect("exit codes of the preStop hooks", [pod.pre_stop_code for pod in before], [0, 0, 0])


def reinstall(release: Release, cluster_id: str) -> None:
    """The volumes and the Secret outlive the release, and `helm template` cannot replace the Secret."""
    api, settings = release.api, release.client_settings()
    records = read_all(BOOTSTRAP, TOPIC, settings=settings)
    rendered = api.check("helm", "template", NAME, str(CHART), "--show-only", "templates/secret.yaml")
    assert "immutable" in api.run("kubectl", "apply", "-f-", stdin=rendered).stderr
    api.check("helm", "uninstall", NAME)
    wait_for("the pods are gone", lambda: not api.items(f"{CORE}/pods?labelSelector=controller-revision-hash"))
    api.check("helm", "install", NAME, str(CHART))
    expect("cluster id", release.await_nodes(3), cluster_id)
    assert read_all(BOOTSTRAP, TOPIC, settings=settings) == records


def features(kubelet: Kubelet) -> None:
    """TLS, external access, racks and monitoring, applied from `helm template`; then node 0 loses its volume."""
    api, release = kubelet.api, Release(kubelet, "credentials")
    create_prerequisites(api)
    values = (
        "auth.existingSecret=credentials,tls.existingSecret=certificate,external.enabled=true,rack.enabled=true,"
        "serviceMonitor.enabled=true,prometheusRule.enabled=true"
    )

    def synchronize(replicas: int) -> None:
        """Do what Argo CD does: run the hook to completion, even the first time, and then apply the rest."""
        render = ["template", NAME, str(CHART), "--set", f"{values},replicas={replicas}"]
        hook = api.check("helm", *render, "--show-only", "templates/scale-down-hook.yaml")
        api.check("kubectl", "create", "-f-", stdin=hook)
        api.check("kubectl", "wait", "--for=condition=complete", f"--timeout={TIMEOUT_S}s", "-f-", stdin=hook)
        api.check("kubectl", "delete", "-f-", stdin=hook)
        api.check("kubectl", "apply", "--validate=strict", "-f-", stdin=api.check("helm", *render, "--no-hooks"))

    synchronize(4)
    cluster_id = release.await_nodes(4)
    release.chronik(f"topic create {TOPIC} --partitions {PARTITIONS}")
    settings = release.client_settings("SASL_SSL") | {"ssl.ca.location": str(api.directory / "ca.crt")}
    addresses = list(NODE_ADDRESSES.values())
    outside = f"{addresses[1]}:30093"
    admin = confluent_kafka.admin.AdminClient(settings | {"bootstrap.servers": outside})
    nodes = admin.describe_cluster(request_timeout=120).result().nodes
    expected = [(node, addresses[node % 3], 30092 + node, f"zone-{'abca'[node]}") for node in range(4)]
    expect("advertised nodes", sorted((node.id, node.host, node.port, node.rack) for node in nodes), expected)
    del admin
    scrape(release)
    container = release.pod(0).container
    assert container is not None
    bundle = container.execute(["chronik", "support-bundle", "/tmp/bundle.tar.gz", "--timeout=60s"])
    assert "\nnode-3/metrics.txt" in bundle.stdout and "\nnode-3/log.txt" in bundle.stdout, bundle

    with load(outside, settings):
        synchronize(3)
        expect("cluster id", release.await_nodes(3), cluster_id)
        lose_first_volume(release)
        expect("cluster id", release.await_nodes(3), cluster_id)
    assert read_all(BOOTSTRAP, TOPIC, settings=settings)


def unauthenticated(kubelet: Kubelet) -> None:
    """A cluster runs without authentication, and a Kubernetes node without the rack label is named."""
    api, release = kubelet.api, Release(kubelet, secret="")
    api.check("kubectl", "label", "node", "node-c", "topology.kubernetes.io/zone-")
    values = "auth.enabled=false,rack.enabled=true"
    assert "authentication is disabled" in api.check("helm", "install", NAME, str(CHART), "--set", values)
    log = kubelet.logs / f"{NAME}-2.log"
    wait_for("the missing label is reported", lambda: "node-c has no label" in log.read_text())
    api.check("kubectl", "label", "node", "node-c", "topology.kubernetes.io/zone=late")
    release.await_nodes(3)
    release.chronik(f"topic create {TOPIC} --partitions {PARTITIONS}")
    with load(BOOTSTRAP, {}):
        release.delete_pod(0)
        release.await_nodes(3)


def securing(kubelet: Kubelet) -> None:
    create_prerequisites(kubelet.api)
    change_security(kubelet)


def create_prerequisites(api: ControlPlane) -> None:
    """Create the Secrets, and the resource types of the Prometheus Operator without their schemas."""
    directory, domain = api.directory, f"{NAMESPACE}.svc.cluster.local"
    keys = []
    for key in ["cluster-secret", "admin-password", "metrics-token"]:
        keys.append(f"--from-literal={key}={secrets.token_urlsafe(32)}")
    api.check("kubectl", "create", "secret", "generic", "credentials", *keys)
    names = [f"DNS:{NAME}.{domain}", f"DNS:*.{NAME}-headless.{domain}", *(f"IP:{ip}" for ip in NODE_ADDRESSES.values())]
    (directory / "names").write_text(f"subjectAltName={','.join(names)}\n")
    openssl(directory, f"{NEW_CA} -keyout ca.key -out ca.crt")
    openssl(directory, f"req -new {NEW_KEY} -keyout tls.key -out tls.csr -subj /CN=broker")
    openssl(directory, "x509 -req -in tls.csr -CA ca.crt -CAkey ca.key -CAcreateserial -extfile names -out tls.crt")
    files = [f"--from-file={directory / name}" for name in ["tls.crt", "tls.key", "ca.crt"]]
    api.check("kubectl", "create", "secret", "generic", "certificate", *files)
    for kind in ["ServiceMonitor", "PrometheusRule"]:
        group, plural = "monitoring.coreos.com", f"{kind.lower()}s"
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": versions}
        definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
        api.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    api.check("kubectl", "wait", "--for=condition=established", "crd", "--all")


def scrape(release: Release) -> None:
    """Follow the ServiceMonitor to a Service, a port and a token."""
    [monitor] = release.api.items(f"/apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/servicemonitors")
    selector = ",".join(f"{name}={value}" for name, value in monitor["spec"]["selector"]["matchLabels"].items())
    [service] = release.api.items(f"{CORE}/services?labelSelector={selector}")
    [endpoint] = monitor["spec"]["endpoints"]
    [port] = [port["port"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"]]
    credentials = endpoint["authorization"]["credentials"]
    expect("Secret of the token", credentials["name"], release.secret_name)
    host = f"{NAME}-1.{service['metadata']['name']}.{NAMESPACE}.svc.cluster.local"
    assert "chronik_serving 1" in http_get(host, port, endpoint["path"], release.secret(credentials["key"]))[1]
    expect("status without the token", http_get(host, port, endpoint["path"])[0], 401)


def lose_first_volume(release: Release) -> None:
    """Node 0 starts with an empty volume while all other nodes are down. It must not bootstrap a second cluster."""
    kubelet = release.kubelet
    kubelet.held |= {f"{NAME}-{node}" for node in range(3)}
    release.delete_pod(0)
    kubelet.erase_claim(f"{NAME}-0")
    for node in (1, 2):
        pod = release.pod(node)
        release.api.request("DELETE", pod.path)
        assert pod.container is not None
        pod.container.signal(15)
    wait_for("all nodes are down", lambda: not any(release.pod(node).container for node in range(3)))
    kubelet.held.remove(f"{NAME}-0")
    first = release.pod(0)
    wait_for("five probes", lambda: first.is_ready or first.failures["startupProbe"] >= 5)
    expect("node 0 without its peers", release.readiness(0), {})
    kubelet.held.clear()


def main() -> None:
    name, binary, directory, logs = sys.argv[1], *map(Path, sys.argv[2:])

    def fail(failure: threading.ExceptHookArgs) -> None:
        traceback.print_exception(failure.exc_value)
        os._exit(1)

    threading.excepthook = fail
    os.umask(0o022)
    network = PodNetwork(directory, NODE_ADDRESSES)
    api = ControlPlane(directory, logs)
    without_pods = {it.__name__: it for it in (spread, open_shift, refused_upgrades)}
    with_pods = {it.__name__: it for it in (scaling, features, unauthenticated, securing, upgrade, platform, pod_down)}
    if name in without_pods:
        without_pods[name](api)
    else:
        with_pods[name](Kubelet(api, network, binary))


if __name__ == "__main__":
    main()
