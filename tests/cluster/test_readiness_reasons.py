"""The readiness of a node that cannot finish its start gives the reason that its log has."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import probes
import pytest

from cluster import Cluster, Node, eventually

pytestmark = [pytest.mark.suite("readiness-reasons"), pytest.mark.full, pytest.mark.chronik_only]


@pytest.fixture
def stopped(binary: Path) -> Iterator[Cluster]:
    with Cluster(binary) as cluster:
        yield cluster


def start_and_expect(node: Node, words: str) -> None:
    probes.enable([node])
    node.spawn()
    eventually(f"the log has '{words}'", lambda: words in node.log())
    eventually(f"readiness has '{words}'", lambda: words in probes.health(node, "ready")["message"])


def test_single_node_at_a_peers_address_is_named(stopped: Cluster) -> None:
    single, node, _ = stopped.nodes
    single.settings = {}
    single.start()
    start_and_expect(node, f"node 1 runs as a single node at localhost:{single.port}")


def test_unconnected_peers_are_named(stopped: Cluster) -> None:
    start_and_expect(stopped.nodes[0], f"connected yet: 2@localhost:{stopped.kafka_ports[1]}")


def test_failing_join_is_explained(stopped: Cluster) -> None:
    node, (own, absent, _) = stopped.nodes[0], stopped.raft_ports
    del node.settings["CHRONIK_CLUSTER_PEERS"]
    node.settings |= {
        "CHRONIK_CLUSTER_JOIN": f"localhost:{absent}",
        "CHRONIK_RAFT_PORT": str(own),
        "CHRONIK_ADVERTISE": "localhost",
    }
    start_and_expect(node, "waiting to be admitted to a cluster")


def test_absent_bootstrap_servers_are_explained(stopped: Cluster) -> None:
    node = stopped.nodes[0]
    node.settings = {
        "KAFKA_NODE_ID": "1",
        "KAFKA_PROCESS_ROLES": "broker,controller",
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_LISTENERS": f"PLAINTEXT://localhost:{node.port},CONTROLLER://localhost:{stopped.raft_ports[0]}",
        "KAFKA_CONTROLLER_QUORUM_BOOTSTRAP_SERVERS": ",".join(f"localhost:{port}" for port in stopped.raft_ports),
    }
    start_and_expect(node, "No cluster runs at controller.quorum.bootstrap.servers")
