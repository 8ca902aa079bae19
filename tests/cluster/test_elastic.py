"""Cluster membership: nodes that join, change their address, are decommissioned, and return."""

from __future__ import annotations

import re
import shutil
import time
import urllib.error
import urllib.request
from pathlib import Path

import pytest
from membership import (
    add_node,
    await_bootstrap,
    await_exit_with,
    await_removed,
    cli,
    create_and_write,
    logged_quorum,
    members,
    roles,
    run_cli,
    start_with_http,
    voter_count,
)
from ports import free_ports

import wire
from checks import expect
from cluster import (
    Cluster,
    Node,
    await_same_segments,
    catch_up,
    create_topics,
    eventually,
    reassign,
    write_everywhere,
)

pytestmark = [
    pytest.mark.suite("cluster-elastic", processes=4),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

INVALID_REQUEST, NOT_REGISTERED = 42, 102


def unregister(node: Node, broker: int) -> tuple[int, str]:
    """Send UnregisterBroker v0 and return the error code and message."""
    with node.connect() as connection:
        reader = connection.request(wire.UNREGISTER_BROKER, 0, wire.i32(broker) + wire.NO_TAGS)
    reader.i32()
    return reader.i16(), (reader.compact_bytes() or b"").decode()


# --- joining


def test_fourth_node_joins_by_address_and_serves(cluster: Cluster) -> None:
    fourth = add_node(cluster, 4)
    fourth.spawn()
    cluster.wait_until_ready()
    create_and_write(cluster, "wide", 4, 4, fourth)
    expect("one cluster", len({node.metadata([]).cluster_id for node in cluster.nodes}), 1)
    eventually("three voters and one learner", lambda: (voter_count(cluster), roles(cluster)[4]) == (3, "learns"))
    # Every node restarts with unchanged settings: one at a time, then all together.
    for node in [fourth, *cluster.nodes[:3]]:
        expect("exit code", node.stop(), 0)
        node.spawn()
        cluster.wait_until_ready()
    create_and_write(cluster, "later", 4, 4, cluster.nodes[0])
    cluster.stop()
    cluster.start()
    create_and_write(cluster, "latest", 4, 4, cluster.nodes[1])


def test_fourth_node_joins_with_an_extended_peer_list(cluster: Cluster) -> None:
    fourth = add_node(cluster, 4, cluster.peers)
    fourth.spawn()
    cluster.wait_until_ready()
    create_and_write(cluster, "wide", 4, 4, fourth)
    longer, old = fourth.settings["CHRONIK_CLUSTER_PEERS"], cluster.peers
    without_third = ",".join(old.split(",")[:2])
    for node, peers in [(cluster.nodes[0], longer), (cluster.nodes[2], without_third), (fourth, old)]:
        expect("exit code", node.stop(), 0)
        node.settings["CHRONIK_CLUSTER_PEERS"] = peers
        node.spawn()
        cluster.wait_until_ready()
    create_and_write(cluster, "later", 4, 4, cluster.nodes[2])


def test_single_node_grows_into_a_cluster(binary: Path) -> None:
    with Cluster(binary, [1]) as cluster:
        cluster.start()
        create_and_write(cluster, "first", 1, 1, cluster.nodes[0])
        for node_id in (2, 3):
            add_node(cluster, node_id).spawn()
            cluster.wait_until_ready()
        create_and_write(cluster, "wide", 3, 3, cluster.nodes[2])
        eventually("all three vote", lambda: voter_count(cluster) == 3)
        # The voters must know that they vote before they can elect a leader.
        eventually(
            "both new nodes know the voters",
            lambda: all(sorted(logged_quorum(node)[0]) == [1, 2, 3] for node in cluster.nodes[1:]),
        )
        cluster.nodes[0].kill()
        # Until it is fenced the dead node is given replicas.
        cluster.wait_until_ready()
        create_and_write(cluster, "two", 2, 2, cluster.nodes[1])


def test_standalone_node_bootstraps_a_cluster_and_keeps_its_records(binary: Path) -> None:
    with Cluster(binary, [1]) as cluster:
        (first,) = cluster.nodes
        kept = {"CHRONIK_DATA_DIR": str(first.data_dir)}
        in_cluster, first.settings = first.settings | kept, kept
        cluster.start()
        create_and_write(cluster, "first", 1, -1, first)
        cluster_id, records = first.metadata([]).cluster_id, first.segments("first", 0)
        cluster.stop()
        first.settings = in_cluster
        cluster.start()
        for node_id in (2, 3):
            add_node(cluster, node_id).spawn()
            cluster.wait_until_ready()
        expect("the same cluster", {node.metadata([]).cluster_id for node in cluster.nodes}, {cluster_id})
        # No reassignment is requested: the topic automatically gets the replicas that one node could not provide.
        await_same_segments(cluster.nodes, "first", 0)
        expect("the old records", cluster.nodes[2].segments("first", 0), records)
        write_everywhere(cluster, "first")
        create_and_write(cluster, "wide", 3, 3, cluster.nodes[2])


def test_node_that_cannot_join_logs_the_reason(cluster: Cluster) -> None:
    taken = add_node(cluster, 2)
    taken.settings["CHRONIK_DATA_DIR"] = str(cluster.directory / "other")
    taken.spawn()
    await_exit_with(taken, "CHRONIK_NODE_ID is '2'", "such as 4, 5, 6")
    unreachable = add_node(cluster, 5)
    unreachable.settings["CHRONIK_ADVERTISE"] = "nowhere.invalid"
    unreachable.spawn()
    await_exit_with(unreachable, "does not reach node 5 at nowhere.invalid", "CHRONIK_ADVERTISE")
    early = add_node(cluster, 6)
    early.settings["CHRONIK_CLUSTER_JOIN"] = f"localhost:{free_ports(1)[0]}"
    early.spawn()
    eventually("the node waits", lambda: "is waiting to be admitted to a cluster" in early.log())
    expect("members", sorted(members(cluster)), [1, 2, 3])
    expect("the waiting node is running", early.alive(), True)


# Tests a race between two processes.
@pytest.mark.long
def test_one_of_two_nodes_joining_with_the_same_id_exits(cluster: Cluster) -> None:
    duplicates = [add_node(cluster, 4), add_node(cluster, 4)]
    duplicates[1].data_dir, duplicates[1].log_path = cluster.directory / "twin", cluster.directory / "twin.log"
    for node in duplicates:
        node.settings["CHRONIK_DATA_DIR"] = str(node.data_dir)
        node.spawn()
    eventually("one of them exits", lambda: not all(node.alive() for node in duplicates))
    refused, admitted = sorted(duplicates, key=Node.alive)
    await_exit_with(refused, "CHRONIK_NODE_ID", f"localhost:{admitted.settings['CHRONIK_RAFT_PORT']}")
    cluster.nodes.remove(refused)
    cluster.wait_until_ready()
    create_and_write(cluster, "wide", 4, 4, admitted)


def test_majority_is_counted_among_voters_not_the_peer_list(binary: Path) -> None:
    """A node exits if a peer rejects it and no majority agrees with it. Two of three voters are a majority."""
    with Cluster(binary, [1, 2, 3]) as cluster:
        cluster.start()
        cluster.stop()
        one, two, foreign = cluster.nodes
        # Another cluster has the third address from now on. Its node needs another id: as node 3, it would detect a
        # second cluster and exit after the first connection, possibly before the other node has connected.
        shutil.rmtree(foreign.data_dir)
        address = cluster.peers.split(",")[2].rpartition("@")[2]
        foreign.settings |= {"CHRONIK_NODE_ID": "9", "CHRONIK_CLUSTER_PEERS": f"9@{address}"}
        foreign.start()
        foreign.stop()
        unused = "".join(",{}@localhost:{}:{}".format(node_id, *free_ports(2)) for node_id in (4, 5))
        for node in (one, two):
            node.settings["CHRONIK_CLUSTER_PEERS"] += unused
            node.spawn()
        cluster.wait_until_ready()
        foreign.spawn()
        eventually(
            "the foreign node rejects both", lambda: all("and 3 was refused" in node.log() for node in (one, two))
        )
        # Twice the time that a rejected node waits for a majority.
        time.sleep(2)
        expect("running nodes", [node.alive() for node in (one, two, foreign)], [True] * 3)


def test_all_nodes_restart_at_new_addresses(cluster: Cluster) -> None:
    await_bootstrap(cluster)
    create_and_write(cluster, "kept", 3, 3, cluster.nodes[0])
    cluster.stop()
    ports = free_ports(6)
    peers = ",".join(f"localhost:{ports[at]}:{ports[at + 3]}" for at in range(3))
    for node, port in zip(cluster.nodes, ports, strict=False):
        node.port = port
        node.settings["CHRONIK_CLUSTER_PEERS"] = peers
    cluster.start()
    create_and_write(cluster, "later", 3, 3, cluster.nodes[1])
    # A joining node learns the new addresses.
    cluster.raft_ports = ports[3:4]
    add_node(cluster, 4).spawn()
    cluster.wait_until_ready()


# --- leaving


def test_decommissioned_node_rejoins_only_with_an_empty_disk(cluster: Cluster) -> None:
    fourth = add_node(cluster, 4)
    fourth.spawn()
    cluster.wait_until_ready()
    create_and_write(cluster, "kept", 4, 3, cluster.nodes[0])
    cli(cluster, "node", "remove", "4", "--yes")
    catch_up([node.bootstrap for node in cluster.nodes[:3]])
    await_removed(fourth)
    expect("exit code", fourth.stop(), 0)
    expect("members", sorted(members(cluster)), [1, 2, 3])
    # A start with the old data directory is rejected every time.
    fourth.spawn()
    await_removed(fourth)
    expect("exit code", fourth.stop(), 0)
    shutil.rmtree(fourth.data_dir)
    fourth.spawn()
    cluster.wait_until_ready()
    create_and_write(cluster, "wide", 4, 4, fourth)


@pytest.mark.default(failure="scaling")
def test_dead_node_is_unregistered_and_rejected_when_it_returns(cluster: Cluster) -> None:
    fourth = add_node(cluster, 4)
    fourth.spawn()
    cluster.wait_until_ready()
    code, text = unregister(cluster.nodes[0], 4)
    expect("unregistering a running node", (code, "cluster.nodes.leaving" in text), (INVALID_REQUEST, True))
    expect("unregistering an unknown node", unregister(cluster.nodes[0], 9)[0], NOT_REGISTERED)
    fourth.kill()
    eventually("the node is unregistered", lambda: unregister(cluster.nodes[1], 4)[0] in (0, NOT_REGISTERED))
    eventually("the node is no longer a member", lambda: sorted(members(cluster)) == [1, 2, 3])
    fourth.spawn()
    await_removed(fourth)


@pytest.mark.default(failure="reassignment")
def test_dead_node_is_removed_although_a_reassignment_targets_it(binary: Path) -> None:
    with Cluster(binary, ids=[1, 2, 3, 4]) as cluster:
        start_with_http(cluster)
        await_bootstrap(cluster)
        first = cluster.nodes[0]
        create_and_write(cluster, "kept", 1, 2, first)

        def replicas() -> list[int]:
            return first.metadata(["kept"]).topics["kept"][0].replicas

        dead = next(node for node in reversed(cluster.nodes[1:]) if node.node_id not in replicas())
        staying = replicas()[0]
        dead.kill()
        with first.connect() as connection:
            eventually("the reassignment starts", lambda: reassign(connection, "kept", 0, [staying, dead.node_id]) == 0)
        cli(cluster, "node", "remove", str(dead.node_id), "--yes")
        eventually("another node replaces it", lambda: len(replicas()) == 2 and dead.node_id not in replicas())


def test_controller_and_another_node_are_decommissioned_together(binary: Path) -> None:
    with Cluster(binary, [1, 2, 3, 4, 5]) as cluster:
        start_with_http(cluster)
        await_bootstrap(cluster)
        create_and_write(cluster, "kept", 5, 3, cluster.nodes[0])
        controller = cluster.leader()
        leaving = [controller, next(node for node in cluster.nodes if node is not controller)]
        ids = [str(node.node_id) for node in leaving]
        cli(cluster, "config", "set", f"cluster.nodes.leaving={','.join(ids)}", "--yes")
        for node in leaving:
            await_removed(node)
            node.kill()
        cluster.wait_until_ready()
        for index in range(5):
            await_same_segments(list(cluster.running()), "kept", index)
        with next(cluster.running()).connect() as connection:
            expect(
                "CreateTopics on the remaining nodes", create_topics(connection, {"later": (3, 3)})["later"], (0, None)
            )

        def is_named(node: Node) -> bool:
            url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/metrics"
            with urllib.request.urlopen(url, timeout=30) as response:
                named = re.findall(r'(?:peer|node|broker|replica)\w*="(\d+)"', response.read().decode())
            return not set(named).isdisjoint(ids)

        eventually("no metric names them", lambda: not any(map(is_named, cluster.running())))


def test_refused_removal_lists_all_reasons(cluster: Cluster) -> None:
    await_bootstrap(cluster)
    create_and_write(cluster, "wide", 1, 3, cluster.nodes[0])
    text = cli(cluster, "node", "remove", "3", "--yes", code=1)
    expect(text, "2 nodes would remain" in text and "wide-0" in text, True)
    text = cli(cluster, "node", "remove", "9", "--yes", code=1)
    expect(text, "node 9 does not belong to the cluster" in text, True)
    expect("nodes that are leaving", [node["is_leaving"] for node in members(cluster).values()], [False] * 3)


def test_removing_the_last_node_of_a_rack_warns_but_is_allowed(binary: Path) -> None:
    with Cluster(binary) as cluster:
        for node, rack in zip(cluster.nodes, ("east", "east", "west"), strict=True):
            node.settings["CHRONIK_RACK"] = rack
        cluster.start()
        await_bootstrap(cluster)
        warnings = [run_cli(cluster, "node", "remove", node, "--dry-run").stderr for node in ("2", "3")]
        expect(f"racks in {warnings}", [re.findall(r"in rack (\w+)", text) for text in warnings], [[], ["west"]])
