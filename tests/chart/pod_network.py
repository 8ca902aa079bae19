"""Stands in for the network plugin, the cluster DNS and kube-proxy, inside the test's network and mount namespaces."""

from __future__ import annotations

import contextlib
import itertools
import os
import socket
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path

from control_plane import API_PORT, API_SERVICE_ADDRESS, CORE, NAMESPACE, ControlPlane, Object

GATEWAY = "10.244.0.1"
HOSTS_BYTES = 8192


def ip(arguments: str) -> None:
    subprocess.run(["ip", *arguments.split()], check=True)


def forward(address: tuple[str, int], target: Callable[[], tuple[str, int]]) -> None:
    """Forward each connection to the address that `target` returns at that time."""
    listener = socket.create_server(address)

    def copy(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def serve(client: socket.socket) -> None:
        with contextlib.suppress(OSError, KeyError), client, socket.create_connection(target()) as server:
            threading.Thread(target=copy, args=(client, server), daemon=True).start()
            copy(server, client)

    def accept() -> None:
        while True:
            threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()

    threading.Thread(target=accept, daemon=True).start()


class PodNetwork:
    """Gives each pod a new address, and publishes Services as the real EndpointSlice controller describes them."""

    def __init__(self, directory: Path, node_addresses: dict[str, str]) -> None:
        assert os.getpid() == 1, "run this through test_chart_cluster.py, which creates the namespaces"
        self.node_addresses = node_addresses
        self.numbers = itertools.count(2)
        self.node_ports: dict[tuple[str, int], tuple[str, int]] = {}
        self.listening: set[tuple[str, int]] = set()
        self.hosts = directory / "hosts"
        self.hosts.write_text("127.0.0.1 localhost\n")
        subprocess.run(["mount", "--bind", self.hosts, "/etc/hosts"], check=True)
        subprocess.run(["mount", "-t", "tmpfs", "run", "/run"], check=True)
        ip("link set lo up")
        ip("link add pods address 02:00:00:00:00:01 up type bridge")
        ip(f"address add {GATEWAY}/24 dev pods")
        for address in [API_SERVICE_ADDRESS, *node_addresses.values()]:
            ip(f"address add {address}/32 dev lo")
        forward((API_SERVICE_ADDRESS, 443), lambda: ("127.0.0.1", API_PORT))

    def attach(self, uid: str) -> str:
        """Create a pod's network namespace, and return its address."""
        number = next(self.numbers)
        address = f"10.244.0.{number}"
        ip(f"netns add {uid}")
        ip(f"link add pod{number} master pods up type veth peer name eth0 netns {uid}")
        for step in ["link set lo up", "link set eth0 up", f"address add {address}/24 dev eth0"]:
            ip(f"-netns {uid} {step}")
        ip(f"-netns {uid} route add default via {GATEWAY}")
        return address

    def detach(self, uid: str) -> None:
        ip(f"netns delete {uid}")

    def publish(self, api: ControlPlane) -> None:
        services = {service["metadata"]["name"]: service for service in api.items(f"{CORE}/services")}
        lines = ["127.0.0.1 localhost"]
        node_ports: dict[tuple[str, int], tuple[str, int]] = {}
        for part in api.items(f"/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"):
            name = part["metadata"]["labels"]["kubernetes.io/service-name"]
            for endpoint in part.get("endpoints") or []:
                if name in services and endpoint["conditions"]["ready"]:
                    address, domain = endpoint["addresses"][0], f"{name}.{NAMESPACE}.svc.cluster.local"
                    lines.append(f"{address} {domain}")
                    if "hostname" in endpoint:
                        lines.append(f"{address} {endpoint['hostname']}.{domain}")
                    node_ports |= self._node_ports(services[name], part, endpoint)
        # The file is a mount point, so it cannot be replaced. Its size is fixed, so that it is never empty.
        with self.hosts.open("r+") as hosts:
            hosts.write("\n".join(lines).ljust(HOSTS_BYTES, "\n"))
        self.node_ports = node_ports
        for listener in node_ports.keys() - self.listening:
            self.listening.add(listener)
            forward(listener, lambda listener=listener: self.node_ports[listener])  # type: ignore[misc]

    def _node_ports(self, service: Object, part: Object, endpoint: Object) -> dict[tuple[str, int], tuple[str, int]]:
        """Only the pod's own Kubernetes node serves the port, as with `externalTrafficPolicy: Local`."""
        targets = {port["name"]: (endpoint["addresses"][0], port["port"]) for port in part["ports"]}
        host = self.node_addresses[endpoint["nodeName"]]
        ports = service["spec"]["ports"]
        return {(host, port["nodePort"]): targets[port["name"]] for port in ports if "nodePort" in port}
