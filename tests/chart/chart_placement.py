"""The scenarios in which the control plane admits and places the pods, which never run."""

from __future__ import annotations

from control_plane import CHART, CORE, ControlPlane, Object
from release import NAME, STATEFUL_SET, wait_for

from checks import expect

LARGE, SMALL = {"cpu": "64", "memory": "256Gi", "pods": "110"}, {"cpu": "2", "memory": "4Gi", "pods": "110"}


def pods(api: ControlPlane) -> list[Object]:
    return api.items(f"{CORE}/pods?labelSelector=app.kubernetes.io/component=broker")


def place(api: ControlPlane, machines: list[tuple[dict[str, str], str]]) -> list[int]:
    """Install the chart on machines with these sizes and zones, and return the index of each pod's machine."""
    for index, (size, zone) in enumerate(machines):
        labels = {"kubernetes.io/hostname": str(index)} | ({"topology.kubernetes.io/zone": zone} if zone else {})
        status = {"capacity": size, "allocatable": size}
        api.request("POST", "/api/v1/nodes", {"metadata": {"name": str(index), "labels": labels}, "status": status})
    # Nothing provides volumes here.
    api.check("helm", "install", NAME, str(CHART), "--set", "persistence.enabled=false")
    wait_for("the pods are scheduled", lambda: sum("nodeName" in pod["spec"] for pod in pods(api)) == 3)
    placed = sorted(int(pod["spec"]["nodeName"]) for pod in pods(api))
    api.check("helm", "uninstall", NAME)
    api.check("kubectl", "delete", "pods,nodes", "--all", "--force")
    return placed


def spread(api: ControlPlane) -> None:
    """Left to itself, the scheduler prefers large machines."""
    api.start_scheduler()
    expect("without zones", place(api, [(LARGE, ""), (SMALL, ""), (SMALL, "")]), [0, 1, 2])
    expect("in one zone", place(api, [(LARGE, "a"), (SMALL, "a"), (SMALL, "a")]), [0, 1, 2])
    expect("in two zones", place(api, [(LARGE, "a"), (SMALL, "b"), (SMALL, "b")]), [0, 1, 2])
    expect("in three zones", place(api, [(SMALL, "a"), (SMALL, "b"), *3 * [(LARGE, "c")]])[:2], [0, 1])
    expect("on one machine", place(api, [(SMALL, "")]), [0, 0, 0])


def open_shift(api: ControlPlane) -> None:
    """With OpenShift's API group, a new release has no fixed ids, and one that has pods keeps its own."""

    def user() -> object:
        return api.request("GET", STATEFUL_SET)["spec"]["template"]["spec"]["securityContext"].get("runAsUser")

    group, plural = "security.openshift.io", "securitycontextconstraints"
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {"type": "object"}}}
    names = {"kind": "SecurityContextConstraints", "plural": plural}
    spec = {"group": group, "scope": "Cluster", "names": names, "versions": [version]}
    definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec}
    api.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    wait_for("the group is served", lambda: group in api.check("kubectl", "api-versions"))

    api.check("helm", "install", NAME, str(CHART))
    expect("user of a new release", user(), None)
    wait_for("the pods exist", lambda: api.request("GET", STATEFUL_SET)["status"]["replicas"] == 3)
    for assigns_ids, expected in [("true", None), ("false", 10001), ("true", 10001)]:
        api.check("helm", "upgrade", NAME, str(CHART), "--set", f"openShift.assignsIds={assigns_ids}")
        expect(f"user after an upgrade with assignsIds={assigns_ids}", user(), expected)
