"""The scenarios that update a release while a pod is down."""

from __future__ import annotations

import re
import time

from chart_changes import TIMEOUT, chart_of
from control_plane import CHART, CORE, ControlPlane, Object
from kubelet import Kubelet, Pod
from release import BOOTSTRAP, NAME, STATEFUL_SET, TOPIC, Release, await_acknowledgements, load, wait_for
from workload import PARTITIONS, Producer

from checks import expect

# The last release whose chart does not check the pods.
RELEASE_6 = "b8ad0d34"
WAIT_S = 10


def is_current(api: ControlPlane, pod: Object) -> bool:
    """Whether a pod has the StatefulSet's latest template."""
    found = api.request("GET", STATEFUL_SET)
    is_observed = found["status"].get("observedGeneration") == found["metadata"]["generation"]
    revision = pod.get("metadata", {}).get("labels", {}).get("controller-revision-hash")
    return is_observed and revision == found["status"]["updateRevision"]


def refused_upgrades(api: ControlPlane) -> None:
    """The pods never run, and this sets their readiness. The release begins with an earlier chart."""

    def pod(node: int) -> Object:
        return api.request("GET", f"{CORE}/pods/{NAME}-{node}")

    def set_ready(node: int, is_ready: bool) -> None:
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
        api.request("PATCH", f"{CORE}/pods/{NAME}-{node}/status", {"status": status})

    def roll(*nodes: int) -> None:
        for node in nodes:
            wait_for(f"pod {node} is current", lambda node=node: is_current(api, pod(node)))  # type: ignore[misc]
            set_ready(node, True)

    def upgrade(values: str) -> list[str]:
        return ["upgrade", NAME, str(CHART), "--reuse-values", "--set", values]

    def refusal(values: str) -> str:
        before = api.request("GET", STATEFUL_SET)["metadata"]["generation"]
        result = api.run("helm", *upgrade(values))
        assert result.returncode != 0 and "could remove the quorum" in result.stderr, result
        expect("generation", api.request("GET", STATEFUL_SET)["metadata"]["generation"], before)
        return result.stderr

    api.check("helm", "install", NAME, chart_of(RELEASE_6, api.directory))
    roll(2, 1, 0)
    set_ready(0, False)
    assert f"not ready: {NAME}-0." in refusal("config.num.partitions=2")
    set_ready(0, True)
    uid = api.request("GET", STATEFUL_SET)["metadata"]["uid"]
    api.check("helm", *upgrade("config.num.partitions=2"))
    roll(2, 1, 0)
    expect("the StatefulSet", api.request("GET", STATEFUL_SET)["metadata"]["uid"], uid)

    # The update replaces these first, so they need no override.
    for down in [[2], [2, 1], [2, 1, 0]]:
        for node in down:
            set_ready(node, False)
        api.check("helm", *upgrade(f"config.num.partitions={10 + len(down)}"))
        roll(2, 1, 0)

    # These restart no pod.
    set_ready(1, False)
    uids = [pod(node)["metadata"]["uid"] for node in range(3)]
    api.check("helm", *upgrade("replicas=4,service.labels.team=streaming"))
    roll(3)
    api.check("helm", *upgrade("updateStrategy.type=OnDelete,config.num.partitions=3"))
    message = refusal("updateStrategy.type=RollingUpdate")
    expect("pods", [pod(node)["metadata"]["uid"] for node in range(3)], uids)

    # The advice gives the pod that is down the new template, before the update has reached it.
    [(override, command)] = re.findall(r"add --set (\S+), and then run: kubectl (.*)", message)
    assert command in api.check("helm", *upgrade(f"updateStrategy.type=RollingUpdate,{override}"))
    wait_for("the update has begun", lambda: is_current(api, pod(3)))
    api.check("kubectl", *command.split())
    wait_for("pod 1 is recreated", lambda: pod(1))
    assert is_current(api, pod(1)) and not is_current(api, pod(2))
    roll(3, 2, 1, 0)
    set_ready(0, False)
    assert override not in refusal("config.num.partitions=4")


def pod_down(kubelet: Kubelet) -> None:
    """While pod 0 is down, no kind of update stops another node, and a producer continues."""
    api, release = kubelet.api, Release(kubelet)
    api.check("helm", "install", NAME, str(CHART), "--set", f"shutdown.waitSeconds={WAIT_S}")
    cluster_id = release.await_nodes(3)
    release.chronik(f"topic create {TOPIC} --partitions {PARTITIONS}")

    def recover() -> None:
        kubelet.held.clear()
        expect("cluster id", release.await_nodes(3), cluster_id)

    with load(BOOTSTRAP, release.client_settings()) as producer:
        take_down_first_pod(release)
        api.check("kubectl", "rollout", "restart", f"statefulset/{NAME}")
        expect_waiting(release.pod(2), producer)
        recover()

        take_down_first_pod(release)
        release.upgrade("config.num.partitions=7,repairRevision=2")
        expect_waiting(release.pod(2), producer)
        release.delete_pod(0)
        assert is_current(api, release.pod(0).manifest)
        recover()

        # Two pods that wait for the same one then stop in turn.
        take_down_first_pod(release)
        api.check("helm", "rollback", NAME, TIMEOUT)
        waiting = [release.pod(1), release.pod(2)]
        api.request("DELETE", waiting[0].path)
        for pod in waiting:
            expect_waiting(pod, producer)
        kubelet.held = {f"{NAME}-1"}
        wait_for("pod 1 is replaced", lambda: release.pod(1) is not waiting[0])
        expect_waiting(waiting[1], producer, down=1)
        recover()
        expect("exit codes of the preStop hooks", [pod.pre_stop_code for pod in waiting], [0, 0])

    # The manual's command ends the wait, and so does an uninstallation.
    take_down_first_pod(release)
    pod = release.pod(2)
    api.request("DELETE", pod.path)
    assert pod.deleted.wait(60) and pod.container is not None
    pod.container.execute(["bash", "-c", "kill 1"])
    wait_for("pod 2 is replaced", lambda: release.pod(2) is not pod)
    wait_for("pods 1 and 2 are ready", lambda: release.pod(1).is_ready and release.pod(2).is_ready)
    api.check("helm", "uninstall", NAME)
    wait_for("the pods are gone", lambda: not api.items(f"{CORE}/pods?labelSelector=controller-revision-hash"))


def take_down_first_pod(release: Release) -> None:
    release.kubelet.held = {f"{NAME}-0"}
    release.delete_pod(0)
    container = release.pod(2).container
    assert container is not None
    wait_for("node 2 is needed", lambda: container.execute(["chronik", "status", "--without=2"]).returncode == 10)


def expect_waiting(pod: Pod, producer: Producer, down: int = 0) -> None:
    """A deleted pod outlasts `shutdown.waitSeconds`, serves the producer, and logs its reason."""
    wait_for(f"{pod.name} is deleted", pod.deleted.is_set)
    end_s = time.monotonic() + 2 * WAIT_S
    wait_for("the usual wait is over", lambda: pod.pre_stop_code is not None or time.monotonic() > end_s)
    expect(f"exit code of the preStop hook of {pod.name}", pod.pre_stop_code, None)
    await_acknowledgements(producer)
    assert f"until these pods are in sync: {NAME}-{down};" in pod.log.read_text()
