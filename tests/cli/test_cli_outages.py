"""What the CLI, the console and the metrics report while nodes are down, or a group falls behind."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import probes
import pytest
from cli_tool import LONG_TIMEOUTS, Tool
from confluent_kafka import Consumer, Producer, TopicPartition
from host_cluster import HostCluster
from network import Network

from checks import expect
from cluster import Cluster, Node, eventually

pytestmark = [
    pytest.mark.suite("cli-outages", processes=3),
    pytest.mark.full,
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]


def start(binary: Path, cluster: Cluster, *configs: str) -> Tool:
    """Start a healthy cluster with the topic `orders`."""
    probes.enable(cluster.nodes)
    cluster.start()
    tool = Tool(binary, cluster.bootstrap)
    tool.text("topic", "create", "orders", "-p", "6", "-r", "3", *configs, *LONG_TIMEOUTS)
    tool.text("status", "--wait", "90s")
    return tool


def await_unready(nodes: list[Node]) -> None:
    eventually("no node is ready", lambda: all("reason" in probes.health(node, "ready") for node in nodes))


def lose_quorum(cluster: Cluster) -> Node:
    """Kill nodes 2 and 3 so that neither is fenced, and return node 1."""
    survivor, *others = cluster.nodes
    for node in others:
        assert node.process is not None
        node.process.kill()
    await_unready([survivor])
    return survivor


def page(node: Node, path: str) -> Any:
    status, body = probes.get(node, f"/api/v1/{path}")
    expect(f"status of {path} ({body})", status, 200)
    return json.loads(body)


def test_no_node_is_safe_to_stop_just_after_another_has_died(binary: Path) -> None:
    with Cluster(binary) as cluster:
        tool = start(binary, cluster, "min.insync.replicas=1")
        # The controller remembers its last contact with a follower.
        dead, other = cluster.followers()
        dead.kill()
        assert "is not safe to stop" in tool.text("status", "--without", str(other.node_id), code=10)
        eventually("the runbook", lambda: "docs/replace-node.md" in tool.text("status", code=10))


def test_cli_leads_with_the_lost_quorum(binary: Path) -> None:
    with Cluster(binary) as cluster:
        tool = start(binary, cluster)
        survivor = lose_quorum(cluster)
        status = tool.json("status", code=10)
        expect("states", [it["state"] for it in status["nodes"]], ["not_ready", "silent", "silent"])
        assert status["verdict"].startswith("The metadata quorum is lost: start or reconnect nodes 2, 3."), status
        assert not any(it["is_controller"] for it in status["nodes"])
        assert status["metadata_age_ms"] > 0
        assert any(it["sentence"].startswith("6 partitions are offline") for it in status["findings"]), status

        expect("in service", [it["is_in_service"] for it in tool.json("node", "list")], [True, False, False])
        for command in (["node", "list"], ["topic", "list"], ["topic", "describe", "orders"]):
            done = tool.run(*command)
            assert re.search(rb"the metadata is .* old", done.stderr), done
            assert b"active" not in done.stdout, done
        done = tool.run("node", "remove", "3", "--yes", "--timeout", "10s")
        assert done.returncode != 0 and b"the metadata quorum is lost" in done.stderr, done
        findings = tool.json("doctor", code=10)["findings"]
        expect("advice", [(at, it["check"]) for at, it in enumerate(findings) if it["advice"]], [(0, "quorum")])
        assert "advertised" not in {it["check"] for it in findings}
        expect("chronik_ready", probes.metric(survivor, "chronik_ready"), 0)
        assert (probes.metric(survivor, "chronik_metadata_age_seconds") or 0) >= 1.5

        for node in cluster.nodes[1:]:
            node.kill()
            node.spawn()
        assert not tool.json("status", "--wait", "90s")["is_quorum_lost"]
        expect("chronik_ready", probes.metric(survivor, "chronik_ready"), 1)


def test_console_shows_the_lost_quorum_on_every_page(binary: Path) -> None:
    with Cluster(binary, settings={"CHRONIK_CONSOLE": "read"}) as cluster:
        tool = start(binary, cluster)
        tool.text("group", "reset", "billing", "--topic", "orders", "--to", "start", "--yes", *LONG_TIMEOUTS)
        survivor = lose_quorum(cluster)
        nodes = page(survivor, "overview")["overview"]["nodes"]
        expect("ready nodes and controllers", [it for it in nodes if it["state"] == "ready" or it["is_controller"]], [])
        partitions = page(survivor, "topics/orders")["partitions"]
        expect("partitions", [(it["leader"], it["in_sync"]) for it in partitions], [(None, [1])] * 6)
        expect("offline partitions", page(survivor, "topics")["topics"][0]["offline_count"], 6)
        assert not any(it["may_stop"] for it in page(survivor, "nodes")["nodes"])
        for path in ("overview", "topics", "topics/orders", "groups", "nodes"):
            assert "the quorum is lost" in page(survivor, path)["stale_warning"], path
        expect("a group that may exist", probes.get(survivor, "/api/v1/groups/billing")[0], 503)


@pytest.mark.privileged
@pytest.mark.needs("network")
def test_readiness_agrees_with_the_nodes_while_the_network_fails(binary: Path) -> None:
    ids = [1, 2, 3, 4]
    with Network(ids, 1) as network, HostCluster(binary, network, {"CHRONIK_HTTP_BIND": "0.0.0.0"}, ids) as cluster:
        tool = start(binary, cluster)
        isolated = cluster.nodes[0]
        network.isolate(isolated.node_id)
        await_unready([isolated])
        # The isolated node's own metadata still has it active.
        through_isolated = Tool(binary, isolated.bootstrap)
        eventually("the others report", lambda: "node 1 is offline" in through_isolated.text("status", code=10))
        network.heal()
        tool.text("status", "--wait", "90s")

        for node in ids:
            network.isolate(node)
        await_unready(cluster.nodes)
        verdict = tool.json("status", code=10)["verdict"]
        assert "0 of 4 nodes are ready" in verdict, verdict
        assert "repair the network" in verdict, verdict


def test_group_is_described_without_a_quorum(binary: Path) -> None:
    with Cluster(binary) as cluster:
        voters = f"1@localhost:{cluster.raft_ports[0]}"
        for node, raft_port in zip(cluster.nodes, cluster.raft_ports, strict=True):
            controller, broker = f"CONTROLLER://localhost:{raft_port}", f"PLAINTEXT://{node.bootstrap}"
            node.settings = {
                "KAFKA_NODE_ID": str(node.node_id),
                "KAFKA_PROCESS_ROLES": "controller" if node.node_id == 1 else "broker",
                "KAFKA_LISTENERS": controller if node.node_id == 1 else broker,
                "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
                "KAFKA_CONTROLLER_QUORUM_VOTERS": voters,
                "KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR": "2",
                "KAFKA_OFFSETS_TOPIC_NUM_PARTITIONS": "2",
                "KAFKA_LOG_DIRS": str(node.data_dir),
                "CHRONIK_RAFT_PORT": str(raft_port),
            }
            node.spawn()
        tool = Tool(binary, cluster.nodes[1].bootstrap)
        eventually("the cluster forms", lambda: "All 3 nodes are ready" in tool.text("status"))
        tool.text("topic", "create", "orders", "-p", "2", "-r", "2", *LONG_TIMEOUTS)
        tool.text("produce", "orders", given=b"x\n" * 10)
        tool.text("group", "reset", "billing", "--topic", "orders", "--to", "start", "--yes", *LONG_TIMEOUTS)
        tool.text("status", "--wait", "90s")

        cluster.nodes[0].kill()

        def no_broker_lists_groups() -> bool:
            errors = tool.run("group", "list").stderr.decode()
            return all(f"groups that node {node} coordinates" in errors for node in (2, 3))

        eventually("the leases expire", no_broker_lists_groups)
        expect("lag", tool.json("group", "describe", "billing")["lag"], 10)
        assert "cannot find group nobody" in tool.error_text("group", "describe", "nobody", code=3)
        status = tool.json("status", code=10)
        assert status["verdict"].startswith("The metadata quorum is lost: start or reconnect node 1."), status
        assert "partitions" not in {it["check"] for it in status["findings"]}, "all partitions are still served"


def test_doctor_names_a_group_that_falls_behind(binary: Path) -> None:
    with Cluster(binary, ids=[1]) as cluster:
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        tool.text("topic", "create", "orders", "-p", "1", *LONG_TIMEOUTS)
        tool.text("produce", "orders", given=b"x\n" * 1000)
        producer = Producer({"bootstrap.servers": cluster.bootstrap})
        settings = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer = Consumer({"bootstrap.servers": cluster.bootstrap, **settings})
        consumer.subscribe(["orders"])

        def write_ten_times_as_much() -> None:
            for _ in range(30):
                producer.produce("orders", b"x")
            producer.flush(30)
            last = consumer.consume(3, 60)[-1].offset()
            assert last is not None
            consumer.commit(offsets=[TopicPartition("orders", 0, last + 1)], asynchronous=False)

        try:
            write_ten_times_as_much()
            text = tool.text_while(write_ten_times_as_much, "doctor", "groups", "--strict", code=10)
        finally:
            consumer.close()
        rates = re.search(r"billing is falling behind .* write (\d+) records per second, and it consumes (\d+)", text)
        assert rates, text
        assert int(rates[1]) > int(rates[2]) > 0, text
