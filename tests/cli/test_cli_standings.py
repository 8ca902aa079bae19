"""Demotes and reinstates nodes, and prefers racks, with the command-line tool."""

from __future__ import annotations

import re
import urllib.request
from pathlib import Path
from typing import Any

import pytest
from cli_tool import LONG_TIMEOUTS, Tool, rows
from host_cluster import KAFKA_PORT, HostCluster
from network import Network
from ports import free_port

from checks import expect
from cluster import Cluster, Node, eventually

pytestmark = [pytest.mark.suite("cli-nodes", processes=3), pytest.mark.full, pytest.mark.chronik_only]

IMBALANCE = "kafka_controller_kafkacontroller_preferredreplicaimbalancecount"
NOTHING = {"changes": [], "is_applied": False}


def start(cluster: Cluster, racks: str) -> Tool:
    """Start the nodes in one rack of `racks` each, and create the topic orders."""
    for node, rack in zip(cluster.nodes, racks, strict=True):
        node.settings |= {"CHRONIK_RACK": rack, "CHRONIK_HTTP_PORT": str(free_port()), "CHRONIK_HTTP_BIND": "127.0.0.1"}
    cluster.start()
    tool = Tool(cluster.nodes[0].binary, cluster.bootstrap)
    tool.text("topic", "create", "orders", "-p", "12", "-r", "3", *LONG_TIMEOUTS)
    cluster.catch_up()
    return tool


def leaders(tool: Tool, topic: str) -> set[int]:
    (described,) = tool.json("topic", "describe", topic)["topics"]
    return {partition["leader"] for partition in described["partitions"]}


def findings(tool: Tool, check: str) -> list[tuple[str, str]]:
    return [(it["level"], it["sentence"]) for it in tool.json("doctor", check)["findings"]]


def metrics(node: Node) -> str:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/metrics") as response:
        return str(response.read().decode())


def expect_no_imbalance(cluster: Cluster, tool: Tool) -> None:
    eventually("no election is needed", lambda: tool.json("leader", "elect", "--all", "--dry-run") == NOTHING)
    expect("findings about the balance", findings(tool, "balance"), [])
    for node in cluster.nodes:
        eventually("no imbalance is counted", lambda node=node: f"\n{IMBALANCE} 0\n" in metrics(node))  # type: ignore[misc]
        expect("other leaders", re.findall(r"leader_is_preferred\{.*\} 0", metrics(node)), [])


def test_demoted_controller_hands_over_until_it_is_reinstated(binary: Path) -> None:
    with Cluster(binary) as cluster:
        tool = start(cluster, "abc")
        tool.text("topic", "create", "notes", "-p", "3", "-r", "1")
        eventually("all nodes vote", lambda: all(it["role"] in ("leads", "votes") for it in tool.json("node", "list")))
        number = cluster.nodes.index(cluster.leader()) + 1
        node = str(number)

        def member() -> Any:
            return tool.json("node", "list")[number - 1]

        expect("unknown node", "cannot demote node 9: " in tool.error_text("node", "demote", "9", "--yes"), True)
        expect("nothing to reinstate", tool.json("node", "reinstate", node, "--yes"), NOTHING)
        planned = tool.run("node", "demote", node, "--dry-run").stderr.decode()
        expect(planned, "keeps leading 1 partition, because no other replica exists: notes-" in planned, True)
        expect("after the dry run", member()["is_demoted"], False)

        (change,) = tool.json("node", "demote", node, "--yes", *LONG_TIMEOUTS)["changes"]
        expect("what moves", (change["moving_count"], change["moves_controller"]), (4, True))
        expect("what stays", [it["topic"] for it in change["staying"]], ["notes"])
        after = member()
        expect("the node", (after["standing"], after["leader_count"], after["role"]), ("demoted", 1, "votes"))
        expect("its row", rows(tool.text("node", "list"))[number - 1][-1], "demoted")
        expect("demoted again", tool.json("node", "demote", node, "--yes"), NOTHING)
        expect("status", "ready, demoted" in tool.text("status", "--wait", "60s"), True)
        expect("doctor", [level for level, _ in findings(tool, "nodes")], ["note"])
        expect_no_imbalance(cluster, tool)
        series = f'chronik_node_standing{{node="{node}",standing="demoted"}} 1'
        eventually("the metric", lambda: series in metrics(cluster.nodes[0]))

        tool.text("node", "reinstate", node, "--yes")
        eventually("its leaderships return", lambda: (member()["standing"], member()["leader_count"]) == ("normal", 5))


def test_preferred_racks_lead_and_doctor_checks_the_racks(binary: Path) -> None:
    with Cluster(binary) as cluster:
        tool = start(cluster, "aab")
        wanted = [("warning", "rack a has 2 of 3 voters, so its failure loses the metadata quorum")]
        eventually("the quorum depends on rack a", lambda: findings(tool, "quorum") == wanted)
        tool.text("config", "set", "leader.racks=a", "--yes")
        eventually("the default applies", lambda: leaders(tool, "orders") == {1, 2})
        expect_no_imbalance(cluster, tool)
        tool.text("topic", "alter", "orders", "leader.racks=b,a", "--yes")
        eventually("rack b leads", lambda: leaders(tool, "orders") == {3})
        expect_no_imbalance(cluster, tool)
        tool.text("topic", "alter", "orders", "leader.racks=x", "--yes")
        typo = ("warning", "leader.racks of orders prefers rack x, but no node is in that rack")
        eventually("doctor finds the typo", lambda: typo in findings(tool, "balance"))


def test_node_that_keeps_crashing_is_named_until_it_is_reinstated(binary: Path) -> None:
    with Cluster(binary) as cluster:
        tool = start(cluster, "abc")
        eventually("all nodes vote", lambda: all(it["role"] in ("leads", "votes") for it in tool.json("node", "list")))
        steady, node = cluster.leader(), cluster.followers()[0]
        number = cluster.nodes.index(node) + 1
        evidence = f"node {number} is unstable: it was fenced 3 times within 10 minutes"

        def crash_is_reported() -> bool:
            node.kill()
            eventually("it is fenced", lambda: number not in steady.unfenced_nodes())
            node.start()
            eventually("it is active", lambda: number in steady.unfenced_nodes())
            return evidence in tool.run("status").stdout.decode()

        eventually("status gives the evidence", crash_is_reported)
        events = [it for it in tool.json_lines("events", "-n", "1000") if evidence in it["text"]]
        expect("warning events", [it["is_warning"] for it in events], [True])
        expect("the metric", f'chronik_node_standing{{node="{number}",standing="unstable"}} 1' in metrics(steady), True)
        tool.text("node", "reinstate", str(number), "--yes")
        eventually("the finding ends", lambda: evidence not in tool.run("status").stdout.decode())


@pytest.mark.privileged
@pytest.mark.needs("network")
@pytest.mark.parametrize("is_enforced", [True, False])
def test_status_names_a_node_that_its_peers_cannot_reach(binary: Path, is_enforced: bool) -> None:
    settings = {"CHRONIK_CLUSTER_DEMOTE_ENABLED": str(is_enforced).lower()}
    with Network([1, 2, 3], 1) as network, HostCluster(binary, network, settings) as cluster:
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        tool.text("topic", "create", "orders", "-p", "6", "-r", "3", "min.insync.replicas=2", *LONG_TIMEOUTS)
        tool.text("status", "--wait", "60s")
        for peer in (1, 2):
            network.cut_port(3, KAFKA_PORT, network.address(peer))
        evidence = "node 3 is degraded: nodes 1 and 2 cannot reach its Kafka port"
        eventually("status names node 3", lambda: evidence in tool.run("status").stdout.decode())
        expect("its standing", tool.json("node", "list")[2]["standing"], "degraded" if is_enforced else "normal")
        report = tool.text("doctor", "nodes", code=10 if is_enforced else 0)
        expect(report, evidence in report and "node 1 cannot reach node 3" in report, True)
        eventually("the leaders", lambda: leaders(tool, "orders") == ({1, 2} if is_enforced else {1, 2, 3}))
