"""Follows the advice of refusals and warnings, and checks the cluster that it leaves."""

from __future__ import annotations

import itertools
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from brokers import Brokers
from cli_tool import Tool, printed
from membership import add_node, await_bootstrap, members
from test_cli_effects import warnings
from workload import all_in_sync

from checks import expect
from cluster import Cluster, create_assigned_topic, eventually, reassign
from schema_codec import Schemas

pytestmark = [pytest.mark.suite("cli-nodes", processes=3), pytest.mark.full, pytest.mark.chronik_only]

PARTITIONS = 6
RECORDS = [str(number) for number in range(60)]
BROKER_RESOURCE, INVALID_REQUEST = 4, 42
# Distinct values for a setting, so that each change reaches the metadata log.
LIMITS = itertools.count(10_000)
UNCLEAN = "unclean.leader.election.enable"


@contextmanager
def cluster_with_orders(binary: Path, **settings: str) -> Iterator[tuple[Cluster, Tool]]:
    """Three nodes, and a topic with records, three replicas and `min.insync.replicas=2`."""
    with Cluster(binary, settings=settings) as cluster:
        cluster.start()
        await_bootstrap(cluster)
        tool = Tool(binary, cluster.bootstrap)
        tool.text("topic", "create", "orders", "-p", str(PARTITIONS), "-r", "3", "min.insync.replicas=2")
        all_in_sync(cluster, ["orders"])
        tool.text("produce", "orders", given="\n".join(RECORDS).encode())
        yield cluster, tool


@pytest.fixture(scope="module")
def healthy(binary: Path) -> Iterator[tuple[Cluster, Tool]]:
    with cluster_with_orders(binary) as found:
        yield found


def refusal(tool: Tool, line: str, given: str = "") -> str:
    done = tool.run(*shlex.split(line), given=given.encode())
    assert done.returncode == 1, printed(done)
    return done.stderr.decode()


def follow(tool: Tool, message: str, topic: str = "TOPIC") -> str:
    """Run the first command that a message suggests, and return its warnings."""
    found = re.search(r"(?:['`]|run: )chronik ([^'`\n]+)", message)
    assert found, message
    return warnings(tool, f"{found[1].replace('TOPIC', topic)} --yes")


def expect_warnings(tool: Tool, line: str, *parts: str) -> None:
    found = warnings(tool, f"{line} --dry-run")
    assert all(part in found for part in parts) and bool(found) == bool(parts), f"{line}: {found}"


def await_success(tool: Tool, line: str) -> None:
    eventually(f"{line} succeeds", lambda: tool.run(*line.split()).returncode == 0)


def kill(cluster: Cluster, node_id: int) -> None:
    cluster.nodes[node_id - 1].kill()
    eventually(f"node {node_id} is fenced", lambda: not members(cluster)[node_id]["is_in_service"])
    cluster.catch_up()


def expect_to_survive_a_restart(cluster: Cluster, tool: Tool) -> None:
    """While a node is stopped, all records are readable, and each partition and the metadata accept a change."""
    tool.text("status", "--wait", "2m")
    node = next(cluster.running())
    node.stop()
    for index in range(PARTITIONS):
        await_success(tool, f"produce orders 0 -p {index}")
    expect("the records", set(tool.text("consume", "orders", "--from", "start").split()), set(RECORDS))
    await_success(tool, f"config set max.groups={next(LIMITS)} --yes")
    node.start()
    cluster.wait_until_ready()
    tool.text("status", "--wait", "2m")


@pytest.mark.parametrize("setting", ["cluster.replace.after.ms=86400000", "cluster.balance.enabled=true"])
def test_setting_of_the_controller_is_refused_for_one_node(healthy: tuple[Cluster, Tool], setting: str) -> None:
    cluster, tool = healthy
    name, value = setting.split("=")
    assert re.search("only be set cluster-wide.*; omit --node", refusal(tool, f"config set {setting} --node 2 --yes"))
    resource = {"ResourceType": BROKER_RESOURCE, "ResourceName": "1", "Configs": [{"Name": name, "Value": value}]}
    for api, version in (("AlterConfigs", 2), ("IncrementalAlterConfigs", 1)):
        (response,) = Brokers(Schemas(), cluster.nodes[:1]).call(api, version, {"Resources": [resource]})["Responses"]
        expect(api, response["ErrorCode"], INVALID_REQUEST)
    expect("warnings", warnings(tool, f"config set {setting} --yes"), "")
    cluster.catch_up()
    for node in "123":
        (config,) = tool.json("config", "get", name, "--node", node)["configs"]
        expect(f"{name} on node {node}", (config["value"], config["source"]), (value, "cluster"))


@pytest.mark.parametrize(
    ("line", "parts"),
    [
        (f"config set {UNCLEAN}=false --node 2", ["only while node 2 is the controller"]),
        (f"config set {UNCLEAN}=false", []),
        ("config set max.schemas.bytes=1MB --node 2", ["only node 2 would check it"]),
        ("topic alter orders leader.racks=east", ["skips rack east"]),
        ("config set remote.fetch.max.wait.ms=5", ["remote storage, which no node has"]),
        ("topic alter orders replicas=2", ["deletes 6 replicas of orders", "the restart of one node stops writes"]),
        ("topic alter orders replicas=1", ["deletes 12 replicas of orders", "loses records with a disk"]),
        ("topic alter orders min.insync.replicas=3", ["the restart of one node stops writes"]),
    ],
)
def test_change_that_misses_its_aim_or_costs_redundancy_gets_a_warning(
    healthy: tuple[Cluster, Tool], line: str, parts: list[str]
) -> None:
    expect_warnings(healthy[1], line, *parts)


def test_minimum_is_compared_with_the_replicas_of_the_same_change(healthy: tuple[Cluster, Tool]) -> None:
    tool = healthy[1]
    assert "stops writes" not in warnings(tool, "topic alter orders replicas=2 min.insync.replicas=1 --dry-run")
    tool.text("topic", "create", "pair", "-r", "2")
    tool.text("status", "--wait", "2m")
    expect_warnings(tool, "topic alter pair replicas=3 min.insync.replicas=2")


def test_rebalance_for_an_unknown_node_is_refused(healthy: tuple[Cluster, Tool]) -> None:
    assert "no such node" in refusal(healthy[1], "config set cluster.nodes.joining=9 --yes")


@pytest.mark.parametrize(
    ("setup", "line", "given"),
    [
        ("config set max.groups=9000 --node 2 --yes", "config set max.groups=8000 --yes", ""),
        ("topic create kept deletion.protection=true", "topic delete kept --yes", ""),
        ("topic create thin -r 1", "apply -f -", "topics: [{name: thin, replicas: 3}]"),
    ],
)
def test_command_has_its_effect_after_its_advice(
    healthy: tuple[Cluster, Tool], setup: str, line: str, given: str
) -> None:
    cluster, tool = healthy
    tool.text(*setup.split())
    cluster.catch_up()
    expect("the advice's warnings", follow(tool, tool.run(*line.split(), given=given.encode()).stderr.decode()), "")
    cluster.catch_up()
    eventually(f"{line} succeeds without a warning", lambda: warnings(tool, line, given) == "")
    expect_to_survive_a_restart(cluster, tool)


def test_dead_node_is_replaced_as_its_removal_advises(binary: Path) -> None:
    with cluster_with_orders(binary, CHRONIK_CLUSTER_BALANCE_ENABLED="false") as (cluster, tool):
        kill(cluster, 3)
        message = refusal(tool, "node remove 3 --yes")
        assert "add a replacement" in message and "replicas=" not in message, message
        expect_warnings(tool, "topic alter orders replicas=2", "on node 3", "does not get them back", "stops writes")
        expect_warnings(tool, "topic alter orders min.insync.replicas=3", "stops writes with acks=all to 6 partitions")
        add_node(cluster, 4).start()
        cluster.wait_until_ready()

        expect_warnings(tool, "config set cluster.nodes.joining=4", "moves no replica")
        with cluster.nodes[0].connect() as connection:
            tool.text("config", "set", "cluster.move.bytes.per.second=1", "--yes")
            tool.text("produce", "orders", "-p", "0", given=b"0\n" * 200_000)
            expect("the reassignment", reassign(connection, "orders", 0, [1, 2, 4]), 0)
        cluster.catch_up()
        expect_warnings(tool, "move cancel orders", "deletes 1 added replica", "offline node 3 are not replaced")
        tool.text("config", "unset", "cluster.move.bytes.per.second", "--yes")

        follow(tool, refusal(tool, "node remove 3 --yes"))
        assert "cannot tell whether the node has set-aside records" in warnings(tool, "node remove 3 --yes")
        expect("the nodes", sorted(members(cluster)), [1, 2, 4])
        expect_to_survive_a_restart(cluster, tool)


def test_plans_name_the_data_of_offline_nodes_and_starting_them_loses_nothing(binary: Path) -> None:
    with cluster_with_orders(binary) as (cluster, tool):
        with cluster.nodes[0].connect() as connection:
            create_assigned_topic(connection, "pair", [[3, 2]])
        tool.text("status", "--wait", "2m")
        kill(cluster, 2)
        assert "not a majority: start the others" in refusal(tool, "node remove 1 --dry-run")
        await_success(tool, "produce pair last")
        cluster.nodes[2].kill()
        cluster.nodes[1].start()
        kill(cluster, 3)
        all_offline = "an unknown number of records in 1 partition of pair"
        for line, *parts in [
            ("leader elect pair --unclean", "only the offline replicas on node 3 have"),
            (f"topic alter pair {UNCLEAN}=true", "unclean election in 1 offline partition of pair"),
            (f"config set {UNCLEAN}=true", "unclean election in 1 offline partition of pair"),
            ("topic alter pair retention=1h", all_offline),
            ("topic alter pair cleanup.policy=compact", all_offline),
            ("topic alter pair replicas=1", "may wait for offline replicas"),
            ("topic delete pair", "cannot count the records of pair", "on the offline node 3"),
            ("topic delete orders", "on the offline node 3"),
        ]:
            expect_warnings(tool, line, *parts)
        assert "only complete replica of pair-0: start it" in refusal(tool, "node remove 3 --dry-run")
        cluster.nodes[2].start()
        expect_to_survive_a_restart(cluster, tool)
        expect("the records", tool.text("consume", "pair", "--from", "start"), "last\n")


@pytest.mark.parametrize("new_id", [3, 4])
def test_runbook_replaces_a_node_that_had_the_only_complete_replicas(binary: Path, new_id: int) -> None:
    with cluster_with_orders(binary) as (cluster, tool):
        with cluster.nodes[0].connect() as connection:
            create_assigned_topic(connection, "pair", [[3, 2]])
            create_assigned_topic(connection, "single", [[3]])
        tool.text("status", "--wait", "2m")
        for topic in ("pair", "single"):
            tool.text("produce", topic, "first")
        kill(cluster, 2)
        await_success(tool, "produce pair lost")
        cluster.nodes[2].kill()
        cluster.nodes[1].start()
        kill(cluster, 3)
        assert "docs/replace-node.md if its data is lost" in refusal(tool, "node remove 3 --dry-run")

        await_success(tool, "leader elect pair --unclean --yes")
        if new_id == 3:
            shutil.rmtree(cluster.nodes[2].data_dir)
            cluster.nodes[2].start()
            await_success(tool, "produce single new")
            expect("the records", tool.text("consume", "single", "--from", "start"), "new\n")
        else:
            tool.text("topic", "delete", "single", "--yes")
            add_node(cluster, 4).start()
            cluster.wait_until_ready()
            tool.text("node", "remove", "3", "--yes")
        expect("the records", tool.text("consume", "pair", "--from", "start"), "first\n")
        expect_to_survive_a_restart(cluster, tool)


def test_cluster_shrinks_as_the_removal_of_an_active_node_advises(binary: Path) -> None:
    with cluster_with_orders(binary) as (cluster, tool):
        assert "add a node first" in refusal(tool, "node remove 3 --yes")
        add_node(cluster, 4).start()
        cluster.wait_until_ready()
        tool.text("topic", "alter", "orders", "replicas=4", "--yes")
        eventually("the replicas are added", lambda: tool.json("move", "list") == [])
        assert "stops writes" not in follow(tool, refusal(tool, "node remove 3 --yes"), "orders")
        eventually("the replicas are deleted", lambda: tool.json("move", "list") == [])
        expect("warnings", warnings(tool, "node remove 3 --yes"), "")
        cluster.nodes[2].kill()
        expect_to_survive_a_restart(cluster, tool)

        assert "the restart of one node stops writes" in follow(tool, refusal(tool, "node remove 4 --yes"), "orders")
        eventually("the replicas are deleted", lambda: tool.json("move", "list") == [])
        expect_warnings(tool, "node remove 4", "the cluster stops whenever one is down")
