"""Stands in for the scheduler and the kubelet: runs the API server's pods with their volumes, probes and hooks."""

from __future__ import annotations

import base64
import contextlib
import os
import shutil
import signal
import subprocess
import threading
import time
import urllib.error
import urllib.request
from collections import Counter
from pathlib import Path

from container import Container, install_programs
from control_plane import API_SERVICE_ADDRESS, CORE, ControlPlane, Object
from pod_network import PodNetwork

NODE_ADDRESSES = {f"node-{zone}": f"10.0.0.{number}" for number, zone in enumerate("abc", 1)}
POLL_S = 0.5


def http_get(address: str, port: int, path: str, token: str = "", timeout_s: float = 10) -> tuple[int, str]:
    """Return the status and the body. The status is 0 if there is no response."""
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    try:
        request = urllib.request.Request(f"http://{address}:{port}{path}", headers=headers)
        with urllib.request.urlopen(request, timeout=timeout_s) as response:
            return response.status, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.read().decode()
    except OSError:
        return 0, ""


class Pod:
    """Runs one pod until it completes or is deleted."""

    def __init__(self, kubelet: Kubelet, manifest: Object) -> None:
        self.kubelet, self.api, self.manifest, self.spec = kubelet, kubelet.api, manifest, manifest["spec"]
        self.name, self.uid = manifest["metadata"]["name"], manifest["metadata"]["uid"]
        self.path = f"{CORE}/pods/{self.name}"
        self.directory = kubelet.directory / self.uid
        self.log = kubelet.logs / f"{self.name}.log"
        self.deleted = threading.Event()
        self.container: Container | None = None
        self.address = ""
        self.is_ready = False
        # Consecutive failures of each probe.
        self.failures: Counter[str] = Counter()
        self.pre_stop_code: int | None = None

    def run(self) -> None:
        ordinal = int(self.manifest["metadata"]["labels"].get("apps.kubernetes.io/pod-index", 0))
        self.spec["nodeName"] = node = list(NODE_ADDRESSES)[ordinal % len(NODE_ADDRESSES)]
        self.api.request("POST", f"{self.path}/binding", {"metadata": {"name": self.name}, "target": {"name": node}})
        while self.name in self.kubelet.held and not self.deleted.wait(POLL_S):
            pass
        self.address = self.kubelet.network.attach(self.uid)
        if self.name in self.kubelet.without_replication:
            self.replication("add")
        self.manifest["status"] = {"hostIP": NODE_ADDRESSES[node]}
        self._report(phase="Running", podIP=self.address, podIPs=[{"ip": self.address}], hostIP=NODE_ADDRESSES[node])
        while not self._project_volumes() and not self.deleted.wait(POLL_S):
            pass
        for spec in self.spec.get("initContainers", []):
            while not self.deleted.is_set() and self._start(spec).process.wait() != 0:
                self.deleted.wait(1)
        code = 1
        while not self.deleted.is_set():
            code = self._supervise(self.spec["containers"][0])
            if self.spec["restartPolicy"] == "Never":
                break
        self._report(phase="Failed" if code else "Succeeded")
        self.kubelet.network.detach(self.uid)
        self.deleted.wait()
        with contextlib.suppress(urllib.error.HTTPError):  # A new pod may have the name by now.
            self.api.request("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}})

    def replication(self, action: str) -> None:
        """Add or delete a rule that keeps the pod from reaching Kafka ports."""
        rule = ["ip", "-netns", self.uid, "rule", action, "ipproto", "tcp", "dport", "9092", "prohibit"]
        subprocess.run(rule, check=True)

    def _report(self, **status: object) -> None:
        conditions = [{"type": "Ready", "status": str(self.is_ready)}]
        body = {"metadata": {"uid": self.uid}, "status": status | {"conditions": conditions}}
        try:
            self.api.request("PATCH", f"{self.path}/status", body)
        except urllib.error.HTTPError:
            if not self.deleted.is_set():
                raise

    def _files(self, source: Object) -> dict[str, bytes] | None:
        """Return the files of a volume, or None if a required object is missing."""
        if "projected" in source:
            parts = [self._files(part) for part in source["projected"]["sources"]]
            return None if None in parts else {name: data for part in parts for name, data in (part or {}).items()}
        if token := source.get("serviceAccountToken"):
            path = f"{CORE}/serviceaccounts/{self.spec['serviceAccountName']}/token"
            issued = self.api.request("POST", path, {"spec": {"expirationSeconds": token["expirationSeconds"]}})
            return {token["path"]: issued["status"]["token"].encode()} if issued else None
        if reference := source.get("configMap"):
            found = self.api.request("GET", f"{CORE}/configmaps/{reference['name']}")
            files = {name: text.encode() for name, text in found.get("data", {}).items()}
        elif reference := source.get("secret"):
            found = self.api.request("GET", f"{CORE}/secrets/{reference.get('secretName') or reference['name']}")
            files = {name: base64.b64decode(text) for name, text in found.get("data", {}).items()}
            if found and "items" in reference:
                files = {item["path"]: files[item["key"]] for item in reference["items"]}
        else:
            assert source.keys() & {"emptyDir", "persistentVolumeClaim"}, f"unsupported volume {source}"
            return {}
        return files if found or reference.get("optional") else None

    def _volume_path(self, volume: Object) -> Path:
        claim = volume.get("persistentVolumeClaim")
        return Path(self.kubelet.claims / claim["claimName"] if claim else self.directory / volume["name"])

    def _project_volumes(self) -> bool:
        """Create or refresh the volumes, which belong to root and to `fsGroup`."""
        group = self.spec["securityContext"]["fsGroup"]
        for volume in self.spec["volumes"]:
            files, path = self._files(volume), self._volume_path(volume)
            if files is None:
                return False
            path.mkdir(parents=True, exist_ok=True)
            os.chown(path, 0, group)
            path.chmod(0o2775)
            for name, data in files.items():
                (path / ".new").write_bytes(data)
                (path / ".new").chmod(volume.get("secret", volume.get("projected", {})).get("defaultMode", 0o644))
                (path / ".new").rename(path / name)
        return True

    def _start(self, spec: Object) -> Container:
        volumes = {volume["name"]: self._volume_path(volume) for volume in self.spec["volumes"]}
        programs = self.kubelet.images.get(spec["image"], self.kubelet.programs)
        mounts = {"/usr/local/bin": (programs, True), "/etc/hosts": (self.kubelet.network.hosts, True)}
        mounts |= {use["mountPath"]: (volumes[use["name"]], use.get("readOnly", False)) for use in spec["volumeMounts"]}
        variables = {"KUBERNETES_SERVICE_HOST": API_SERVICE_ADDRESS, "KUBERNETES_SERVICE_PORT": "443"}
        return Container(self.manifest, spec, variables, self.directory / f"root-{spec['name']}", mounts, self.log)

    def _probe(self, spec: Object, kind: str) -> bool:
        probe = spec[kind]
        port = next(port["containerPort"] for port in spec["ports"] if port["name"] == probe["httpGet"]["port"])
        status, _ = http_get(self.address, port, probe["httpGet"]["path"], timeout_s=probe["timeoutSeconds"])
        self.failures[kind] = 0 if status == 200 else self.failures[kind] + 1
        return status == 200

    def _supervise(self, spec: Object) -> int:
        """Run the container once, and return its exit code."""
        self.container = container = self._start(spec)
        self.failures.clear()
        has_started = "startupProbe" not in spec
        due_s: Counter[str] = Counter()

        def is_due(kind: str, period_s: int) -> bool:
            if result := due_s[kind] <= time.monotonic():
                due_s[kind] = int(time.monotonic()) + period_s
            return result

        while container.process.poll() is None and not self.deleted.wait(POLL_S):
            if is_due("volumes", 5):
                self._project_volumes()
            for kind in ["readinessProbe", "livenessProbe"] if has_started else ["startupProbe"]:
                if kind in spec and is_due(kind, spec[kind]["periodSeconds"]):
                    is_up = self._probe(spec, kind)
                    has_failed = self.failures[kind] >= spec[kind]["failureThreshold"]
                    has_started |= is_up
                    if kind != "readinessProbe":
                        assert not has_failed, f"the {kind} of {self.name} failed"
                    elif is_up or has_failed:
                        self._set_ready(is_up)
        if container.process.poll() is None:
            self._terminate(container, spec)
        self._set_ready(False)
        code = container.process.wait()
        self.kubelet.exits.append((self.name, code))
        return code

    def _set_ready(self, is_ready: bool) -> None:
        if is_ready != self.is_ready:
            self.is_ready = is_ready
            self._report()

    def _terminate(self, container: Container, spec: Object) -> None:
        deadline_s = time.monotonic() + self.spec["terminationGracePeriodSeconds"]
        with contextlib.suppress(subprocess.TimeoutExpired):
            if "lifecycle" in spec:
                command = spec["lifecycle"]["preStop"]["exec"]["command"]
                self.pre_stop_code = container.execute(command, timeout_s=deadline_s - time.monotonic()).returncode
            container.signal(signal.SIGTERM)
            container.process.wait(deadline_s - time.monotonic())
        container.signal(signal.SIGKILL)


class Kubelet:
    """Runs every pod of the namespace, on three Kubernetes nodes in three zones."""

    def __init__(self, api: ControlPlane, network: PodNetwork, binary: Path) -> None:
        self.api, self.network, self.logs = api, network, api.logs
        self.directory = api.directory / "pods"
        self.claims, self.programs = api.directory / "claims", api.directory / "programs"
        install_programs(binary, self.programs)
        # The programs of other images than the current one.
        self.images: dict[str, Path] = {}
        # The newest pod of each name.
        self.pods: dict[str, Pod] = {}
        # The name and exit code of each container that has ended.
        self.exits: list[tuple[str, int]] = []
        # New pods with these names stay pending, or cannot fetch from other nodes.
        self.held: set[str] = set()
        self.without_replication: set[str] = set()
        for node in NODE_ADDRESSES:
            labels = {"topology.kubernetes.io/zone": node.replace("node", "zone"), "kubernetes.io/hostname": node}
            api.request("POST", "/api/v1/nodes", {"metadata": {"name": node, "labels": labels}})
        threading.Thread(target=self._watch, daemon=True).start()

    def _watch(self) -> None:
        running: dict[str, Pod] = {}
        while True:
            manifests = {manifest["metadata"]["uid"]: manifest for manifest in self.api.items(f"{CORE}/pods")}
            for uid, manifest in manifests.items():
                if uid not in running:
                    running[uid] = self.pods[manifest["metadata"]["name"]] = Pod(self, manifest)
                    threading.Thread(target=running[uid].run, daemon=True).start()
            for uid, pod in running.items():
                if uid not in manifests or "deletionTimestamp" in manifests[uid]["metadata"]:
                    pod.deleted.set()
            self.network.publish(self.api)
            time.sleep(POLL_S)

    def erase_claim(self, pod: str) -> None:
        shutil.rmtree(self.claims / f"data-{pod}")
