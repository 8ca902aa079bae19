"""A real Kubernetes control plane on the loopback address: etcd, kube-apiserver and kube-controller-manager."""

from __future__ import annotations

import json
import os
import secrets
import ssl
import subprocess
import urllib.error
import urllib.request
from pathlib import Path
from typing import Any

from cluster import eventually
from prerequisites import CACHE, ROOT, installed
from security import openssl

CHART = ROOT / "charts/chronik"
NAMESPACE = "streaming"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
API_PORT = 6443
API_SERVICE_ADDRESS = "10.96.0.1"
CONTROLLERS = "statefulset,job,garbagecollector,serviceaccount,root-ca-cert-publisher,endpointslice,disruption"
Object = dict[str, Any]


def helm_path() -> Path:
    return installed(CACHE / "helm/bin/helm", "helm")


def helm_environment(directory: Path) -> dict[str, str]:
    """Return an environment in which Helm knows only the kubeconfig in `directory`."""
    return {"PATH": os.environ["PATH"], "HOME": str(directory), "KUBECONFIG": str(directory / "kubeconfig")}


class ControlPlane:
    """Uses fixed ports, so it must run in its own network namespace. Its processes end with the PID namespace."""

    def __init__(self, directory: Path, logs: Path) -> None:
        self.directory, self.logs = directory, logs
        self.token = secrets.token_hex(16)
        self.certificate = directory / "certs/apiserver.crt"
        self.url = f"https://127.0.0.1:{API_PORT}"
        (directory / "tokens.csv").write_text(f"{self.token},admin,admin,system:masters\n")
        openssl(directory, "genrsa -out accounts.key 2048")
        kubeconfig = {
            "clusters": [
                {"name": "c", "cluster": {"server": self.url, "certificate-authority": str(self.certificate)}}
            ],
            "users": [{"name": "u", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "c", "user": "u", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        (directory / "kubeconfig").write_text(json.dumps(kubeconfig))
        (directory / "kubeconfig").chmod(0o600)
        self._start(
            "etcd",
            "--data-dir etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 "
            "--listen-peer-urls http://127.0.0.1:2380",
        )
        self._start(
            "kube-apiserver",
            f"--etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --secure-port {API_PORT} --cert-dir certs "
            f"--advertise-address {API_SERVICE_ADDRESS} --endpoint-reconciler-type none --token-auth-file tokens.csv "
            "--service-cluster-ip-range 10.96.0.0/16 --authorization-mode RBAC --service-account-key-file accounts.key "
            "--service-account-signing-key-file accounts.key --service-account-issuer https://kubernetes.default.svc "
            "--disable-admission-plugins StorageObjectInUseProtection,TaintNodesByCondition",
        )
        eventually("the API server is ready", self._is_ready, 300)
        self._start(
            "kube-controller-manager",
            f"--kubeconfig kubeconfig --controllers {CONTROLLERS} --leader-elect=false --secure-port 0 "
            f"--root-ca-file {self.certificate}",
        )
        # The API server rejects any pod that does not meet this standard.
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})

    def start_scheduler(self) -> None:
        """For tests that do not bind the pods themselves."""
        self._start("kube-scheduler", "--kubeconfig kubeconfig --leader-elect=false --secure-port 0")

    def _start(self, name: str, arguments: str) -> None:
        command = [str(installed(CACHE / "kubernetes/bin" / name, "kubernetes")), *arguments.split()]
        with (self.logs / f"{name}.log").open("w") as log:
            subprocess.Popen(command, cwd=self.directory, env={}, stdout=log, stderr=log)

    def _is_ready(self) -> bool:
        try:
            self.context = ssl.create_default_context(cafile=self.certificate)
            return self._send("GET", "/readyz", None) == b"ok"
        except OSError:
            return False

    def _send(self, method: str, path: str, body: Object | None) -> bytes:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(self.url + path, data, headers, method=method)
        with urllib.request.urlopen(request, timeout=120, context=self.context) as response:
            return bytes(response.read())

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        """Call the API. Returns an empty object if the object does not exist."""
        try:
            return dict(json.loads(self._send(method, path, body)))
        except urllib.error.HTTPError as error:
            if error.code == 404:
                return {}
            error.add_note(error.read().decode())
            raise

    def items(self, path: str) -> list[Object]:
        return list(self.request("GET", path)["items"])

    def run(self, program: str, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Run helm or kubectl against this control plane."""
        path = helm_path() if program == "helm" else CACHE / "kubernetes/bin/kubectl"
        command = [str(path), "--kubeconfig", str(self.directory / "kubeconfig"), *arguments]
        environment = helm_environment(self.directory)
        return subprocess.run(command, env=environment, input=stdin, capture_output=True, text=True, check=False)

    def check(self, program: str, *arguments: str, stdin: str = "") -> str:
        result = self.run(program, *arguments, stdin=stdin)
        assert result.returncode == 0, f"{program} {' '.join(arguments)}: {result.stderr}"
        return result.stdout
