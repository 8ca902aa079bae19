"""An installation of the chart, and a client that writes to it."""

from __future__ import annotations

import base64
import json
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from control_plane import CHART, CORE, NAMESPACE, Object
from kubelet import Kubelet, Pod, http_get
from workload import PARTITIONS, Producer, read_all

from checks import expect
from cluster import eventually

NAME = "chronik"
BOOTSTRAP = f"{NAME}.{NAMESPACE}.svc.cluster.local:9092"
STATEFUL_SET = f"/apis/apps/v1/namespaces/{NAMESPACE}/statefulsets/{NAME}"
TOPIC = "orders"
TIMEOUT_S = 400


class Release:
    def __init__(self, kubelet: Kubelet, secret: str = f"{NAME}-auth") -> None:
        self.kubelet, self.api, self.secret_name = kubelet, kubelet.api, secret

    def upgrade_arguments(self, values: str) -> list[str]:
        return ["upgrade", NAME, str(CHART), "--reuse-values", "--set", values, f"--timeout={TIMEOUT_S}s"]

    def upgrade(self, values: str, *arguments: str) -> None:
        print(f"helm upgrade --set {values}", flush=True)
        self.api.check("helm", *self.upgrade_arguments(values), *arguments)

    def pod(self, node: int) -> Pod:
        return self.kubelet.pods[f"{NAME}-{node}"]

    def uids(self, count: int) -> list[str]:
        return [self.pod(node).uid for node in range(count)]

    def secret(self, key: str) -> str:
        return base64.b64decode(self.api.request("GET", f"{CORE}/secrets/{self.secret_name}")["data"][key]).decode()

    def chronik(self, arguments: str, node: int = 0) -> str:
        """Run the CLI in a pod, as `kubectl exec` would."""
        container = self.pod(node).container
        assert container is not None
        result = container.execute(["chronik", *arguments.split()])
        assert result.returncode == 0, f"chronik {arguments}: {result.stdout}{result.stderr}"
        return result.stdout

    def members(self) -> dict[int, Object]:
        return {member["node"]: member for member in json.loads(self.chronik("node list --format json"))}

    def readiness(self, node: int) -> Object:
        token = self.secret("metrics-token") if self.secret_name else ""
        _, body = http_get(self.pod(node).address or "127.0.0.1", 9644, "/health/ready", token)
        return dict(json.loads(body or "{}"))

    def await_nodes(self, count: int) -> str:
        """Wait until `count` pods are current and ready. Check that they form one cluster, and return its id."""

        def is_rolled_out() -> bool:
            found = self.api.request("GET", STATEFUL_SET)
            status = found["status"]
            counts = {status.get(field) for field in ["replicas", "readyReplicas", "updatedReplicas"]}
            is_observed = status.get("observedGeneration") == found["metadata"]["generation"]
            pods = [self.kubelet.pods.get(f"{NAME}-{node}") for node in range(count)]
            is_running = all(pod and pod.is_ready and not pod.deleted.is_set() for pod in pods)
            return is_observed and counts == {count} and is_running

        wait_for(f"{count} pods are ready", is_rolled_out)
        ids = {self.readiness(node)["cluster_id"] for node in range(count)}
        expect("number of cluster ids", len(ids), 1)
        expect("members", sorted(self.members()), list(range(count)))
        return str(ids.pop())

    def await_replicas_on(self, nodes: range) -> None:
        def is_balanced() -> bool:
            members = self.members()
            are_used = all(members[node]["replica_count"] for node in nodes)
            total = sum(member["replica_count"] for member in members.values())
            return are_used and total >= 3 * PARTITIONS and json.loads(self.chronik("move list --format json")) == []

        wait_for(f"nodes {list(nodes)} have replicas", is_balanced)

    def delete_pod(self, node: int) -> None:
        """Delete a pod, and wait until the StatefulSet has replaced it."""
        old = self.pod(node)
        self.api.request("DELETE", old.path)
        wait_for(f"{old.name} is replaced", lambda: self.pod(node) is not old)

    def client_settings(self, protocol: str = "SASL_PLAINTEXT") -> dict[str, Any]:
        return {
            "security.protocol": protocol,
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": "admin",
            "sasl.password": self.secret("admin-password"),
            "log_level": 2,
        }


def wait_for(label: str, check: Callable[[], object]) -> None:
    """Poll slowly, because each check calls the API server or starts a process."""
    print(f"waiting until {label}", flush=True)

    def slow_check() -> object:
        time.sleep(0.5)
        return check()

    eventually(label, slow_check, TIMEOUT_S)


def await_acknowledgements(producer: Producer) -> None:
    wanted = len(producer.acknowledged) + 100
    wait_for("more records are acknowledged", lambda: len(producer.acknowledged) >= wanted)


@contextmanager
def load(bootstrap: str, settings: dict[str, Any]) -> Iterator[Producer]:
    """Produce with acks=all. Afterwards, check that every record was acknowledged and is stored once."""
    producer = Producer(bootstrap, TOPIC, idempotent=True)
    producer.settings |= settings
    producer.rest_s = 0.02
    producer.thread.start()
    await_acknowledgements(producer)
    yield producer
    await_acknowledgements(producer)
    producer.stopping.set()
    producer.thread.join()
    expect("producer errors", producer.errors, [])
    expect("acknowledged records", len(producer.spans_s), producer.sent_count)
    found = read_all(bootstrap, TOPIC, settings=settings)
    copies = Counter(map(int, found.values()))
    wrong = {number: copies[number] for number in range(producer.sent_count) if copies[number] != 1}
    expect("copies of lost or duplicated records", wrong, {})
    # The acknowledgement of a retried batch may have no offset (ADR 12).
    unplaced = [position for position in producer.acknowledged if position[1] is None or position[1] < 0]
    for position in unplaced:
        del producer.acknowledged[position]
    expect("records at other offsets", producer.missing_from(found), {})
    without_offset = producer.sent_count - len(producer.acknowledged)
    print(f"{producer.sent_count} records were read back; {without_offset} were acknowledged without an offset")
