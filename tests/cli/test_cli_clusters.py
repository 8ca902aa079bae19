"""Commands that need several nodes, against three nodes of Chronik or Apache Kafka."""

from __future__ import annotations

import json
import subprocess
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cli_tool import LONG_TIMEOUTS, Tool, rows
from ports import free_port

from checks import expect
from cluster import LONG_BROKER_SESSION, Cluster, eventually
from daemon import settings_of
from kafka_cluster import KafkaCluster
from prerequisites import kafka_libs

pytestmark = [pytest.mark.suite("cli", processes=2), pytest.mark.full]

# Kafka's throttle lets the first fetch responses through, 1 MB each.
MEGABYTES = 12


@pytest.fixture(scope="module")
def tool(binary: Path, is_kafka: bool) -> Iterator[Tool]:
    """The tool, connected to a cluster of three nodes."""
    settings = settings_of(LONG_BROKER_SESSION)
    with KafkaCluster(kafka_libs()) if is_kafka else Cluster(binary, settings=settings) as cluster:
        cluster.start()
        connected = Tool(binary, cluster.bootstrap)
        eventually("all nodes are listed", lambda: len(connected.json("node", "list")) == 3)
        yield connected


def test_standalone_console_shows_the_cluster(tool: Tool) -> None:
    """The console of the tool shows a cluster without being one of its nodes."""
    port = free_port()
    command = [str(tool.path), "console", "--port", str(port)]
    console = subprocess.Popen(command, env=tool.environment, stderr=subprocess.PIPE)
    try:
        assert console.stderr is not None
        expect("console URL", f"http://localhost:{port}" in console.stderr.readline().decode(), True)

        def are_ready() -> bool:
            with urllib.request.urlopen(f"http://localhost:{port}/api/v1/overview", timeout=30) as response:
                overview = json.load(response)["overview"]
            expect("nodes", [node["state"] for node in overview["nodes"]], ["ready"] * 3)
            return True

        # A node that responds late is shown as unreachable.
        eventually("the console shows all nodes", are_ready)
    finally:
        console.terminate()
        console.wait()


@pytest.mark.default(normal="reassignment")
def test_throttled_reassignment_is_listed_and_cancelled(tool: Tool) -> None:
    """A throttled reassignment that adds a replica is listed, and cancelling it restores the original replicas."""

    def replicas() -> Any:
        return tool.json("topic", "describe", "slow")["topics"][0]["partitions"][0]["replicas"]

    tool.text(
        "topic", "create", "slow", "-p", "1", "-r", "1", "follower.replication.throttled.replicas=*", *LONG_TIMEOUTS
    )
    for node in "123":
        tool.text("config", "set", "follower.replication.throttled.rate=1000", "--node", node, "--yes", *LONG_TIMEOUTS)
    tool.text("produce", "slow", *LONG_TIMEOUTS, given=(b"x" * 99_999 + b"\n") * 10 * MEGABYTES)
    (origin,) = replicas()
    tool.text("topic", "alter", "slow", "replicas=2", "--yes")

    def is_listed() -> bool:
        found = tool.json("move", "list")
        expect("reassignments", [(it["topic"], it["partition"], it["removing"]) for it in found], [("slow", 0, [])])
        (added,), left = found[0]["adding"], found[0]["bytes_left"] or 0
        expect(f"where to, and {left} bytes left", (found[0]["to"], left > 1_000_000), ([origin, added], True))
        table = rows(tool.text("move", "list"))
        expect("the table", [row[:5] for row in table], [["slow", "0", f"{origin},{added}", str(added), "-"]])
        return True

    eventually("the reassignment is listed", is_listed)
    expect("a dry run", len(tool.json("move", "cancel", "slow", "--dry-run")["changes"]), 1)
    tool.text("move", "cancel", "slow", "--yes")
    eventually("the reassignment is cancelled", lambda: (tool.json("move", "list"), replicas()) == ([], [origin]))


@pytest.mark.chronik_only
def test_dry_run_of_a_replication_factor_follows_the_topic_policy(tool: Tool) -> None:
    def replica_counts() -> list[int]:
        return [len(it["replicas"]) for it in tool.json("topic", "describe", "kept")["topics"][0]["partitions"]]

    tool.text("topic", "create", "kept", "-p", "1", "-r", "2", *LONG_TIMEOUTS)
    tool.text("config", "set", "topic.policy.ranges=replicas:2..", "--yes", *LONG_TIMEOUTS)
    try:
        shrink = ("topic", "alter", "kept", "replicas=1", "--dry-run")
        eventually("the policy is named", lambda: b"POLICY_VIOLATION" in tool.run(*shrink).stderr)
        tool.text("topic", "alter", "kept", "replicas=3", "--dry-run", *LONG_TIMEOUTS)
        expect("replicas", replica_counts(), [2])
    finally:
        tool.text("config", "unset", "topic.policy.ranges", "--yes", *LONG_TIMEOUTS)


def test_node_demote_needs_chronik(is_kafka: bool, tool: Tool) -> None:
    expect("standings", {"standing" in node for node in tool.json("node", "list")}, {not is_kafka})
    reported = tool.error_text("node", "demote", "9", "--yes")
    expect(reported, ("kafka-reassign-partitions.sh" if is_kafka else "has no node 9") in reported, True)


def test_node_remove_is_rejected_with_the_reason(is_kafka: bool, tool: Tool) -> None:
    """Kafka cannot reassign a node's partitions by itself, and Chronik keeps a node that three replicas need."""
    tool.text("topic", "create", "wide", "-p", "1", "-r", "3", *LONG_TIMEOUTS)
    words = "only Chronik" if is_kafka else "nodes would remain"

    def is_rejected() -> bool:
        reported = tool.error_text("node", "remove", "3", "--dry-run")
        expect(reported, words in reported, True)
        return True

    eventually("the error gives the reason", is_rejected)
