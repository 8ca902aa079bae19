"""Helpers that add and remove nodes, run the CLI against a cluster, and read the state of the quorum."""

from __future__ import annotations

import json
import re
import subprocess
import urllib.error
import urllib.request
from typing import Any

from ports import free_ports

from checks import expect
from cluster import (
    Cluster,
    Node,
    create_topics,
    eventually,
    write_everywhere,
)


def add_node(cluster: Cluster, node_id: int, peers: str | None = None) -> Node:
    """Add an unstarted node that is not in the peer list. It gets `peers` plus itself, or else addresses to join."""
    kafka_port, raft_port, http_port = free_ports(3)
    node = Node(cluster.nodes[0].binary, cluster.directory, node_id, kafka_port, "")
    node.settings = {
        "CHRONIK_NODE_ID": str(node_id),
        "CHRONIK_HTTP_PORT": str(http_port),
        "CHRONIK_REPLICATION_FACTOR": "3",
    }
    if peers is None:
        # The first contact may not be the leader, and any of them may be offline: one response is enough.
        contacts = ",".join(f"localhost:{port}" for port in cluster.raft_ports)
        node.settings |= {
            "CHRONIK_CLUSTER_JOIN": contacts,
            "CHRONIK_RAFT_PORT": str(raft_port),
            "CHRONIK_ADVERTISE": "localhost",
        }
    else:
        own = f"localhost:{kafka_port}:{raft_port}"
        node.settings |= {"CHRONIK_CLUSTER_ENABLED": "true", "CHRONIK_CLUSTER_PEERS": f"{peers},{own}"}
    cluster.nodes.append(node)
    return node


def start_with_http(cluster: Cluster) -> None:
    """Start all nodes, each with an HTTP port for health and metrics."""
    for node in cluster.nodes:
        node.settings["CHRONIK_HTTP_PORT"] = str(free_ports(1)[0])
    cluster.start()


def run_cli(cluster: Cluster, *arguments: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    """Run the CLI and check its exit code."""
    via = ",".join(node.bootstrap for node in cluster.running())
    done = subprocess.run(
        [cluster.nodes[0].binary, *arguments, "-b", via],
        capture_output=True,
        text=True,
        check=False,
        env={"PATH": "/usr/bin:/bin", "HOME": str(cluster.directory)},
        timeout=180,
    )
    expect(f"exit code of {' '.join(arguments)} ({done.stderr[:500]})", done.returncode, code)
    return done


def cli(cluster: Cluster, *arguments: str, code: int = 0) -> str:
    """Run the CLI and return its standard output, or its standard error if `code` is not 0."""
    done = run_cli(cluster, *arguments, code=code)
    return done.stdout if code == 0 else done.stderr


def members(cluster: Cluster) -> dict[int, Any]:
    """Return the output of `node list` by node id."""
    return {node["node"]: node for node in json.loads(cli(cluster, "node", "list", "--format", "json"))}


def await_bootstrap(cluster: Cluster) -> None:
    """Wait until the metadata of a new cluster has its members."""
    remove = ("node", "remove", "9", "--yes")
    eventually(
        "the metadata has members", lambda: "node 9 does not belong to the cluster" in cli(cluster, *remove, code=1)
    )
    cluster.catch_up()


def roles(cluster: Cluster) -> dict[int, str]:
    """Return the role of each node in the metadata quorum."""
    return {node: about["role"] for node, about in members(cluster).items()}


def voter_count(cluster: Cluster) -> int:
    return sum(role in ("leads", "votes") for role in roles(cluster).values())


def readiness(node: Node) -> dict[str, Any]:
    """Return the body of `/health/ready`."""
    url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/health/ready"
    try:
        with urllib.request.urlopen(url, timeout=5) as response:
            body = response.read()
    except urllib.error.HTTPError as error:
        body = error.read()
    body_json: dict[str, Any] = json.loads(body)
    return body_json


def await_removed(node: Node) -> None:
    """Wait until a node reports that it was removed. It keeps running without serving clients."""
    eventually(f"node {node.node_id} reports that it was removed", lambda: readiness(node).get("reason") == "removed")
    expect("the message names the remedy", "empty its data directory" in readiness(node)["message"], True)
    expect("the node is running", node.alive(), True)


def create_and_write(cluster: Cluster, topic: str, partitions: int, factor: int, through: Node) -> None:
    """Create a topic, write a record to each partition, and wait until all replicas have it."""
    with through.connect() as connection:
        expect(f"create {topic}", create_topics(connection, {topic: (partitions, factor)})[topic], (0, None))
    write_everywhere(cluster, topic, through)


def await_exit_with(node: Node, *parts: str) -> None:
    """Wait until a node exits, and check that its one error line contains all `parts`."""
    eventually(f"node {node.node_id} stops", lambda: not node.alive())
    lines = [line for line in node.log().splitlines() if "chronik-server: " in line]
    expect("one line", len(lines), 1)
    for part in parts:
        expect(f"'{lines[0]}' contains {part}", part in lines[0], True)


VOTERS = re.compile(r"quorum has the voters \[([\d, ]*)\] and the learners \[([\d, ]*)\]")


def logged_quorum(node: Node) -> tuple[list[int], list[int]]:
    """Return the voters and learners that a node logged last."""
    matches = VOTERS.findall(node.log())
    voters, learners = matches[-1] if matches else ("", "")
    return [int(id) for id in voters.split(",") if id], [int(id) for id in learners.split(",") if id]
