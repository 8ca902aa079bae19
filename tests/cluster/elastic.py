"""Clusters that grow and shrink: real nodes that join, move, leave, and come back.

elastic.py --binary target/release/chronik-server [PART-OF-A-NAME]
"""

from __future__ import annotations

import argparse
import json
import re
import shutil
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ports import free_ports
from quorum import last_told

import report
import wire
from cluster import (
    CLUSTERS_AT_ONCE,
    Cluster,
    Node,
    await_same_segments,
    catch_up,
    create_topics,
    eventually,
    reassign,
    write_everywhere,
)
from report import expect

WHAT: dict[str, Path] = {"binary": Path("target/release/chronik-server")}
INVALID_REQUEST, NOT_REGISTERED = 42, 102


def newcomer(cluster: Cluster, node_id: int, peers: str | None = None) -> Node:
    """A node that is not in the cluster's list: it is given a list of its own, or an address to ask."""
    kafka_port, raft_port, http_port = free_ports(3)
    node = Node(WHAT["binary"], cluster.directory, node_id, kafka_port, "")
    node.settings = {
        "CHRONIK_NODE_ID": str(node_id),
        "CHRONIK_HTTP_PORT": str(http_port),
        "CHRONIK_REPLICATION_FACTOR": "3",
    }
    if peers is None:
        # The first does not lead, and any may be away: one has to answer.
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
    """Start all nodes, each with a port for health and metrics."""
    for node in cluster.nodes:
        node.settings["CHRONIK_HTTP_PORT"] = str(free_ports(1)[0])
    cluster.start()


def run_tool(cluster: Cluster, *arguments: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    """Run the command line, which must end with this exit code."""
    via = ",".join(node.bootstrap for node in cluster.running())
    done = subprocess.run(
        [WHAT["binary"], *arguments, "-b", via],
        capture_output=True,
        text=True,
        check=False,
        env={"PATH": "/usr/bin:/bin", "HOME": str(cluster.directory)},
        timeout=180,
    )
    expect(f"exit code of {' '.join(arguments)} ({done.stderr[:500]})", done.returncode, code)
    return done


def tool(cluster: Cluster, *arguments: str, code: int = 0) -> str:
    """What the command line says of a change, or of why it is none."""
    done = run_tool(cluster, *arguments, code=code)
    return done.stdout if code == 0 else done.stderr


def members(cluster: Cluster) -> dict[int, Any]:
    """The nodes of the cluster as the command line lists them."""
    return {node["node"]: node for node in json.loads(tool(cluster, "node", "list", "--format", "json"))}


def await_founders(cluster: Cluster) -> None:
    """Wait until a new cluster's metadata has its members, which its controller writes once the format is raised."""
    remove = ("node", "remove", "9", "--yes")
    eventually("there are members", lambda: "node 9 does not belong to the cluster" in tool(cluster, *remove, code=1))
    cluster.catch_up()


def roles(cluster: Cluster) -> dict[int, str]:
    """What each node does for the metadata log."""
    return {node: about["role"] for node, about in members(cluster).items()}


def voter_count(cluster: Cluster) -> int:
    return sum(role in ("leads", "votes") for role in roles(cluster).values())


def readiness(node: Node) -> dict[str, Any]:
    """What a node says at /health/ready."""
    url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/health/ready"
    try:
        with urllib.request.urlopen(url, timeout=5) as answer:
            body = answer.read()
    except urllib.error.HTTPError as error:
        body = error.read()
    told: dict[str, Any] = json.loads(body)
    return told


def is_removed(node: Node) -> None:
    """A node says that it was removed, and lives on without serving anybody."""
    eventually(f"node {node.node_id} says that it was removed", lambda: readiness(node).get("reason") == "removed")
    expect("it says what to do", "empty its data directory" in readiness(node)["message"], True)
    expect("it lives", node.alive(), True)


def write(cluster: Cluster, topic: str, partitions: int, factor: int, through: Node) -> None:
    """Make a topic, write a record to each partition, and see it on all replicas."""
    with through.connect() as connection:
        expect(f"create {topic}", create_topics(connection, {topic: (partitions, factor)})[topic], (0, None))
    write_everywhere(cluster, topic, through)


def stops_with(node: Node, *parts: str) -> None:
    """A node ends with one line that has all of these words."""
    eventually(f"node {node.node_id} stops", lambda: not node.alive())
    lines = [line for line in node.log().splitlines() if "chronik-server: " in line]
    expect("one line", len(lines), 1)
    for part in parts:
        expect(f"'{lines[0]}' says {part}", part in lines[0], True)


def unregister(node: Node, broker: int) -> tuple[int, str]:
    """UnregisterBroker v0."""
    with node.connect() as connection:
        reader = connection.ask(wire.UNREGISTER_BROKER, 0, wire.i32(broker) + wire.NO_TAGS)
    reader.i32()
    return reader.i16(), (reader.compact_bytes() or b"").decode()


# --- joining


def a_fourth_node_joins_by_an_address_and_serves() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        fourth = newcomer(cluster, 4)
        fourth.spawn()
        cluster.wait_until_ready()
        write(cluster, "wide", 4, 4, fourth)
        expect("one cluster", len({node.metadata([]).cluster_id for node in cluster.nodes}), 1)
        eventually("three vote", lambda: (voter_count(cluster), roles(cluster)[4]) == (3, "learns"))
        # All go on as they were started, in any order, with and without the others.
        for node in [fourth, *cluster.nodes[:3]]:
            expect("exit code", node.stop(), 0)
            node.spawn()
            cluster.wait_until_ready()
        write(cluster, "later", 4, 4, cluster.nodes[0])
        cluster.stop()
        cluster.start()
        write(cluster, "latest", 4, 4, cluster.nodes[1])


def a_fourth_node_joins_with_the_longer_list() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        fourth = newcomer(cluster, 4, cluster.peers)
        fourth.spawn()
        cluster.wait_until_ready()
        write(cluster, "wide", 4, 4, fourth)
        longer, old = fourth.settings["CHRONIK_CLUSTER_PEERS"], cluster.peers
        without_third = ",".join(old.split(",")[:2])
        for node, peers in [(cluster.nodes[0], longer), (cluster.nodes[2], without_third), (fourth, old)]:
            expect("exit code", node.stop(), 0)
            node.settings["CHRONIK_CLUSTER_PEERS"] = peers
            node.spawn()
            cluster.wait_until_ready()
        write(cluster, "later", 4, 4, cluster.nodes[2])


def a_single_node_becomes_a_cluster() -> None:
    with Cluster(WHAT["binary"], [1]) as cluster:
        cluster.start()
        write(cluster, "first", 1, 1, cluster.nodes[0])
        for node_id in (2, 3):
            newcomer(cluster, node_id).spawn()
            cluster.wait_until_ready()
        write(cluster, "wide", 3, 3, cluster.nodes[2])
        eventually("all three vote", lambda: voter_count(cluster) == 3)
        # The voters have to know it themselves before they can elect.
        eventually("both know it", lambda: all(sorted(last_told(node)[0]) == [1, 2, 3] for node in cluster.nodes[1:]))
        cluster.nodes[0].kill()
        # Until it is fenced the dead node is given replicas.
        cluster.wait_until_ready()
        write(cluster, "two", 2, 2, cluster.nodes[1])


def a_node_that_ran_without_a_cluster_begins_one_and_keeps_its_records() -> None:
    with Cluster(WHAT["binary"], [1]) as cluster:
        (first,) = cluster.nodes
        kept = {"CHRONIK_DATA_DIR": str(first.data_dir)}
        in_cluster, first.settings = first.settings | kept, kept
        cluster.start()
        write(cluster, "first", 1, -1, first)
        cluster_id, records = first.metadata([]).cluster_id, first.segments("first", 0)
        cluster.stop()
        first.settings = in_cluster
        cluster.start()
        for node_id in (2, 3):
            newcomer(cluster, node_id).spawn()
            cluster.wait_until_ready()
        expect("the same cluster", {node.metadata([]).cluster_id for node in cluster.nodes}, {cluster_id})
        # Nobody asks for it: the topic gets the replicas that one node could not give it.
        await_same_segments(cluster.nodes, "first", 0)
        expect("the old records", cluster.nodes[2].segments("first", 0), records)
        write_everywhere(cluster, "first")
        write(cluster, "wide", 3, 3, cluster.nodes[2])


def who_cannot_join_is_told_why() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        taken = newcomer(cluster, 2)
        taken.settings["CHRONIK_DATA_DIR"] = str(cluster.directory / "other")
        taken.spawn()
        stops_with(taken, "CHRONIK_NODE_ID is '2'", "such as 4, 5, 6")
        unreachable = newcomer(cluster, 5)
        unreachable.settings["CHRONIK_ADVERTISE"] = "nowhere.invalid"
        unreachable.spawn()
        stops_with(unreachable, "does not reach node 5 at nowhere.invalid", "CHRONIK_ADVERTISE")
        early = newcomer(cluster, 6)
        early.settings["CHRONIK_CLUSTER_JOIN"] = f"localhost:{free_ports(1)[0]}"
        early.spawn()
        eventually("it waits", lambda: "waits to be taken into a cluster" in early.log())
        expect("members", sorted(members(cluster)), [1, 2, 3])
        expect("and lives", early.alive(), True)


def of_two_nodes_that_join_under_one_id_one_ends() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        twins = [newcomer(cluster, 4), newcomer(cluster, 4)]
        twins[1].data_dir, twins[1].log_path = cluster.directory / "twin", cluster.directory / "twin.log"
        for node in twins:
            node.settings["CHRONIK_DATA_DIR"] = str(node.data_dir)
            node.spawn()
        eventually("one of them ends", lambda: not all(node.alive() for node in twins))
        refused, admitted = sorted(twins, key=Node.alive)
        stops_with(refused, "CHRONIK_NODE_ID", f"localhost:{admitted.settings['CHRONIK_RAFT_PORT']}")
        cluster.nodes.remove(refused)
        cluster.wait_until_ready()
        write(cluster, "wide", 4, 4, admitted)


def a_majority_is_of_the_voters_however_long_the_list_is() -> None:
    """A node ends when a peer refuses it and no majority agrees with it. Two of three voters are one."""
    with Cluster(WHAT["binary"], [1, 2, 3]) as cluster:
        cluster.start()
        cluster.stop()
        one, two, stranger = cluster.nodes
        # Another cluster has the third address from now on.
        shutil.rmtree(stranger.data_dir)
        stranger.settings["CHRONIK_CLUSTER_PEERS"] = cluster.peers.split(",")[2]
        stranger.start()
        stranger.stop()
        unused = "".join(",{}@localhost:{}:{}".format(node_id, *free_ports(2)) for node_id in (4, 5))
        for node in (one, two):
            node.settings["CHRONIK_CLUSTER_PEERS"] += unused
            node.spawn()
        cluster.wait_until_ready()
        stranger.spawn()
        eventually("it refuses both", lambda: all("and 3 do not speak" in node.log() for node in (one, two)))
        # Twice what a refused node waits for a majority.
        time.sleep(2)
        expect("both go on", [one.alive(), two.alive()], [True, True])


def all_nodes_come_back_elsewhere() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        await_founders(cluster)
        write(cluster, "kept", 3, 3, cluster.nodes[0])
        cluster.stop()
        ports = free_ports(6)
        peers = ",".join(f"localhost:{ports[at]}:{ports[at + 3]}" for at in range(3))
        for node, port in zip(cluster.nodes, ports, strict=False):
            node.port = port
            node.settings["CHRONIK_CLUSTER_PEERS"] = peers
        cluster.start()
        write(cluster, "later", 3, 3, cluster.nodes[1])
        # A newcomer is told where they are now.
        cluster.raft_ports = ports[3:4]
        newcomer(cluster, 4).spawn()
        cluster.wait_until_ready()


# --- leaving


def a_living_node_leaves_and_comes_back_as_a_new_one() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        fourth = newcomer(cluster, 4)
        fourth.spawn()
        cluster.wait_until_ready()
        write(cluster, "kept", 4, 3, cluster.nodes[0])
        tool(cluster, "node", "remove", "4", "--yes")
        catch_up([node.bootstrap for node in cluster.nodes[:3]])
        is_removed(fourth)
        expect("exit code", fourth.stop(), 0)
        expect("members", sorted(members(cluster)), [1, 2, 3])
        # Its disk is refused at each start, also where nobody is told of that before.
        fourth.spawn()
        is_removed(fourth)
        expect("exit code", fourth.stop(), 0)
        shutil.rmtree(fourth.data_dir)
        fourth.spawn()
        cluster.wait_until_ready()
        write(cluster, "wide", 4, 4, fourth)


def a_dead_node_is_removed_and_refused_when_it_returns() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        fourth = newcomer(cluster, 4)
        fourth.spawn()
        cluster.wait_until_ready()
        code, text = unregister(cluster.nodes[0], 4)
        expect("one that lives", (code, "cluster.nodes.leaving" in text), (INVALID_REQUEST, True))
        expect("one that nobody knows", unregister(cluster.nodes[0], 9)[0], NOT_REGISTERED)
        fourth.kill()
        eventually("it is unregistered", lambda: unregister(cluster.nodes[1], 4)[0] in (0, NOT_REGISTERED))
        eventually("it is forgotten", lambda: sorted(members(cluster)) == [1, 2, 3])
        fourth.spawn()
        is_removed(fourth)


def a_dead_node_is_removed_although_a_partition_is_to_move_there() -> None:
    with Cluster(WHAT["binary"], ids=[1, 2, 3, 4]) as cluster:
        start_with_http(cluster)
        await_founders(cluster)
        first = cluster.nodes[0]
        write(cluster, "kept", 1, 2, first)

        def replicas() -> list[int]:
            return first.metadata(["kept"]).topics["kept"][0].replicas

        dead = next(node for node in reversed(cluster.nodes[1:]) if node.node_id not in replicas())
        staying = replicas()[0]
        dead.kill()
        with first.connect() as connection:
            eventually("it is to move", lambda: reassign(connection, "kept", 0, [staying, dead.node_id]) == 0)
        tool(cluster, "node", "remove", str(dead.node_id), "--yes")
        eventually("another has its place", lambda: len(replicas()) == 2 and dead.node_id not in replicas())


def the_controller_and_another_node_leave_at_once() -> None:
    with Cluster(WHAT["binary"], [1, 2, 3, 4, 5]) as cluster:
        start_with_http(cluster)
        await_founders(cluster)
        write(cluster, "kept", 5, 3, cluster.nodes[0])
        controller = cluster.leader()
        leaving = [controller, next(node for node in cluster.nodes if node is not controller)]
        ids = [str(node.node_id) for node in leaving]
        tool(cluster, "config", "set", f"cluster.nodes.leaving={','.join(ids)}", "--yes")
        for node in leaving:
            is_removed(node)
            node.kill()
        cluster.wait_until_ready()
        for index in range(5):
            await_same_segments(list(cluster.running()), "kept", index)
        with next(cluster.running()).connect() as connection:
            expect("the others decide", create_topics(connection, {"later": (3, 3)})["later"], (0, None))

        def is_named(node: Node) -> bool:
            url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/metrics"
            with urllib.request.urlopen(url, timeout=30) as answer:
                named = re.findall(r'(?:peer|node|broker|replica)\w*="(\d+)"', answer.read().decode())
            return not set(named).isdisjoint(ids)

        eventually("no metric names them", lambda: not any(map(is_named, cluster.running())))


def all_that_keeps_a_node_is_told_at_once() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        await_founders(cluster)
        write(cluster, "wide", 1, 3, cluster.nodes[0])
        text = tool(cluster, "node", "remove", "3", "--yes", code=1)
        expect(text, "2 nodes would remain" in text and "wide-0" in text, True)
        text = tool(cluster, "node", "remove", "9", "--yes", code=1)
        expect(text, "node 9 does not belong to the cluster" in text, True)
        expect("nobody leaves", [node["is_leaving"] for node in members(cluster).values()], [False] * 3)


def a_rack_that_would_be_lost_is_told_and_keeps_no_node() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        for node, rack in zip(cluster.nodes, ("east", "east", "west"), strict=True):
            node.settings["CHRONIK_RACK"] = rack
        cluster.start()
        await_founders(cluster)
        told = [run_tool(cluster, "node", "remove", node, "--dry-run").stderr for node in ("2", "3")]
        expect(f"told: {told}", [re.findall(r"in rack (\w+)", text) for text in told], [[], ["west"]])


CASES: list[Callable[[], None]] = [
    a_fourth_node_joins_by_an_address_and_serves,
    a_fourth_node_joins_with_the_longer_list,
    a_single_node_becomes_a_cluster,
    a_node_that_ran_without_a_cluster_begins_one_and_keeps_its_records,
    who_cannot_join_is_told_why,
    a_majority_is_of_the_voters_however_long_the_list_is,
    the_controller_and_another_node_leave_at_once,
    all_nodes_come_back_elsewhere,
    a_living_node_leaves_and_comes_back_as_a_new_one,
    a_dead_node_is_removed_and_refused_when_it_returns,
    a_dead_node_is_removed_although_a_partition_is_to_move_there,
    all_that_keeps_a_node_is_told_at_once,
    a_rack_that_would_be_lost_is_told_and_keeps_no_node,
]
# A race between two processes: run with --long, or by name.
LONG_CASES = [of_two_nodes_that_join_under_one_id_one_ends]


def main() -> int:
    """Run the cases that are asked for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=str(WHAT["binary"]))
    parser.add_argument("only", nargs="?", default="")
    parser.add_argument("--long", action="store_true")
    options = parser.parse_args()
    WHAT["binary"] = Path(options.binary).resolve()
    cases = CASES + LONG_CASES if options.long or options.only else CASES
    named = [(case.__name__.replace("_", " "), case) for case in cases]
    return report.run(named, options.only.replace("_", " "), CLUSTERS_AT_ONCE)


if __name__ == "__main__":
    sys.exit(main())
