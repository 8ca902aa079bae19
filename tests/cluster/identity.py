"""Cluster identity: wiped, copied and re-addressed nodes never split a cluster unnoticed or displace a member.

identity.py --binary target/release/chronik-server [--long] [PART-OF-A-NAME]
"""

from __future__ import annotations

import argparse
import contextlib
import re
import shutil
import signal
import socket
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

from elastic import WHAT, await_founders, members, newcomer, tool, voter_count, write
from ports import free_ports
from quorum import last_told

import report
import wire
from cluster import CLUSTERS_AT_ONCE, Cluster, Node, await_same_segments, eventually, is_up, write_everywhere
from report import expect
from security import READY, SECRET

TOPIC = "kept"


def cluster_ids(nodes: list[Node]) -> set[str | None]:
    """The cluster ids that these nodes report to clients."""
    return {node.metadata([]).cluster_id for node in nodes}


def addresses(nodes: list[Node]) -> dict[int, tuple[str, int]]:
    """The brokers that Metadata has if exactly these nodes are in it."""
    return {node.node_id: ("localhost", node.port) for node in nodes}


def wipe(node: Node) -> None:
    """Kill a node and empty its data directory."""
    node.kill()
    shutil.rmtree(node.data_dir)


def is_refused(node: Node, *parts: str) -> None:
    """Start a node that must exit with one line that has all parts, without ever being ready."""
    position = node.log_size() if node.log_path.exists() else 0
    node.spawn()
    eventually(f"node {node.node_id} exits or is ready", lambda: not node.alive() or READY in node.log_since(position))
    log = node.log_since(position)
    expect(f"node {node.node_id} was ready", READY in log, False)
    lines = [line for line in log.splitlines() if "chronik-server: " in line]
    expect(f"{lines} has {parts}", [all(part in line for part in parts) for line in lines], [True])


def await_line(node: Node, position: int, *alternatives: str) -> None:
    """Wait until a node has logged one of these after a position in its log."""
    eventually(f"one of {alternatives}", lambda: any(words in node.log_since(position) for words in alternatives))


def await_exit(node: Node, words: str) -> None:
    """Wait until a running node has exited with these words in its log."""
    eventually(f"node {node.node_id} exits", lambda: not node.alive(), 30.0)
    expect(f"node {node.node_id} has logged '{words}'", words in node.log(), True)


def grow(cluster: Cluster) -> None:
    """Join nodes 2 and 3 to a running node 1, and wait until all three vote and have the topic."""
    for node_id in (2, 3):
        newcomer(cluster, node_id).spawn()
    cluster.wait_until_ready()
    eventually("all vote", lambda: all(last_told(node)[0] == [1, 2, 3] for node in cluster.nodes))
    # The next metadata entry also makes the new quorum durable on every node.
    write(cluster, TOPIC, 3, 3, cluster.nodes[0])


def rejoins(cluster: Cluster, node: Node) -> None:
    """Wipe a node and start it unchanged: its first response must come from the same cluster."""
    (cluster_id,) = cluster_ids(cluster.nodes)
    wipe(node)
    node.start()
    expect("the cluster id", node.metadata([]).cluster_id, cluster_id)
    cluster.wait_until_ready()
    write_everywhere(cluster, TOPIC, node)


@contextlib.contextmanager
def plain_node(cluster: Cluster) -> Iterator[Node]:
    """Node 1 with a record, running without cluster settings. It has them back after the block."""
    first = cluster.nodes[0]
    plain = {"CHRONIK_DATA_DIR": str(first.data_dir)}
    clustered, first.settings = first.settings | plain, plain
    first.start()
    write(cluster, "first", 1, -1, first)
    yield first
    first.settings = clustered


# --- wiped nodes


def a_wiped_first_node_rejoins_the_cluster_that_grew_from_it() -> None:
    """The node was a plain single node first."""
    with Cluster(WHAT["binary"], [1]) as cluster:
        with plain_node(cluster) as first:
            first.stop()
        cluster.start()
        grow(cluster)
        rejoins(cluster, first)
        eventually("all vote", lambda: voter_count(cluster) == 3)
        expect("exit code", first.stop(), 0)
        first.start()
        cluster.wait_until_ready()


def a_wiped_first_node_rejoins_a_secured_cluster() -> None:
    secured = {"CHRONIK_CLUSTER_SECRET": SECRET}
    with Cluster(WHAT["binary"], [1], secured) as cluster:
        (first,) = cluster.nodes
        first.spawn()
        for node_id in (2, 3):
            node = newcomer(cluster, node_id)
            node.settings |= secured
            node.spawn()
        eventually("all vote", lambda: all(last_told(node)[0] == [1, 2, 3] for node in cluster.nodes))
        wipe(first)
        position = first.log_size()
        first.spawn()
        eventually("it is ready", lambda: READY in first.log_since(position))
        expect("it has rejoined", "this node has all metadata of the cluster" in first.log_since(position), True)


def a_wiped_node_that_was_the_only_voter_is_refused() -> None:
    with Cluster(WHAT["binary"], [1], {"CHRONIK_CLUSTER_VOTERS_MAX": "1"}) as cluster:
        cluster.start()
        first, second = cluster.nodes[0], newcomer(cluster, 2)
        second.spawn()
        cluster.wait_until_ready()
        write(cluster, TOPIC, 1, 2, first)
        real = cluster_ids(cluster.nodes)
        wipe(first)
        is_refused(first, "only voter", "chronik-server quorum")
        # The remedy in that line.
        second.stop()
        second.settings["CHRONIK_QUORUM_RECOVER"] = str(*real)
        second.start()
        first.start()
        cluster.wait_until_ready()
        expect("one cluster", cluster_ids(cluster.nodes), real)


def a_second_cluster_stops_when_the_first_returns() -> None:
    with Cluster(WHAT["binary"], [1]) as cluster:
        cluster.start()
        grow(cluster)
        first, *others = cluster.nodes
        real = cluster_ids(cluster.nodes)
        # Stopped members return one by one, paused ones together.
        for is_paused in (False, True):
            for node in others:
                node.fall_asleep() if is_paused else node.kill()
            wipe(first)
            first.start()
            expect("it cannot know better", cluster_ids([first]) == real, False)
            if is_paused:
                for node in others:
                    assert node.process is not None
                    node.process.send_signal(signal.SIGCONT)
            else:
                others[0].spawn()
            await_exit(first, "Two clusters detected")
            is_refused(first, "second cluster", "CHRONIK_DATA_DIR", "raft/conflict")
            expect("the member that returned runs", others[0].alive(), True)
            if not is_paused:
                others[1].spawn()
            cluster.wait_until_ready()
            wipe(first)
            first.start()
            cluster.wait_until_ready()
            expect("one cluster", cluster_ids(cluster.nodes), real)
            write_everywhere(cluster, TOPIC)


def a_wiped_majority_never_replaces_the_cluster() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        await_founders(cluster)
        write(cluster, TOPIC, 3, 3, cluster.nodes[0])
        *wiped, survivor = cluster.nodes
        real = cluster_ids(cluster.nodes)
        survivor.kill()
        for node in wiped:
            wipe(node)
        for node in wiped:
            node.spawn()
        cluster.wait_until_ready()
        survivor.spawn()
        for node in wiped:
            await_exit(node, "Two clusters detected")
        # While the survivor runs, empty nodes wait for an operator.
        positions = [node.log_size() for node in wiped]
        for node in wiped:
            wipe(node)
            node.spawn()
        for node, position in zip(wiped, positions, strict=True):
            await_line(node, position, "CHRONIK_VOTE_AFTER_LOSS")
            expect("it serves", is_up(node), False)
            expect("exit code", node.stop(), 0)
            node.settings["CHRONIK_VOTE_AFTER_LOSS"] = "true"
        for node in wiped:
            node.spawn()
        cluster.wait_until_ready()
        expect("one cluster", cluster_ids(cluster.nodes), real)
        expect("the topic", TOPIC in wiped[0].metadata().topics, True)


def two_nodes_lead_all_partitions_if_the_third_is_lost_in_a_full_outage() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        write(cluster, TOPIC, 3, 3, cluster.nodes[0])
        cluster.catch_up()
        lost, *others = cluster.nodes
        # No node may notice the end of another.
        for node in cluster.nodes:
            node.fall_asleep()
        for node in cluster.nodes:
            node.kill()
        # The port of a host that is down refuses nothing, so its broker is fenced only after the session timeout.
        with socket.create_server(("127.0.0.1", cluster.raft_ports[0])):
            for node in others:
                node.spawn()
            cluster.wait_until_ready()

            def are_led() -> bool:
                return all(it.leader not in (-1, lost.node_id) for it in others[0].describe(TOPIC))

            eventually("all partitions have a leader", are_led, 30.0)


# --- a single node that gets a list of three


def nodes_that_start_before_a_single_node_is_restarted_join_it() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        others = cluster.nodes[1:]
        with plain_node(cluster) as first:
            real, records = cluster_ids([first]), first.segments("first", 0)
            for node in others:
                node.spawn()
            for node in others:
                await_line(node, 0, "runs as a single node", READY)
                expect("it serves", READY in node.log(), False)
            expect("a node that waits can be stopped", others[1].stop(), 0)
            first.stop()
        # This one starts while the single node is offline.
        others[1].spawn()
        first.spawn()
        cluster.wait_until_ready()
        expect("one cluster", cluster_ids(cluster.nodes), real)
        await_same_segments(cluster.nodes, "first", 0)
        expect("the records", others[1].segments("first", 0), records)


def a_single_node_is_refused_if_the_others_bootstrapped_while_it_was_offline() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        others = cluster.nodes[1:]
        with plain_node(cluster) as first:
            real = cluster_ids([first])
            first.stop()
        for node in others:
            node.spawn()
        cluster.wait_until_ready()
        is_refused(first, "bootstrapped cluster", "empty their data directories")
        # The remedy in that line.
        for node in others:
            wipe(node)
        first.start()
        for node in others:
            node.spawn()
        cluster.wait_until_ready()
        expect("one cluster", cluster_ids(cluster.nodes), real)
        write_everywhere(cluster, "first")


# --- copies


@contextlib.contextmanager
def original_and_copy() -> Iterator[tuple[Cluster, Cluster]]:
    """A stopped cluster with records, and copies of its directories with a peer list of their own."""
    with Cluster(WHAT["binary"]) as original, Cluster(WHAT["binary"]) as copy:
        original.start()
        await_founders(original)
        write(original, TOPIC, 3, 3, original.nodes[0])
        # The stored metadata has active brokers and leaders then.
        for node in original.nodes:
            node.kill()
        for source, target in zip(original.nodes, copy.nodes, strict=True):
            shutil.copytree(source.data_dir, target.data_dir)
        yield original, copy


def is_intact(cluster: Cluster, topic: str) -> None:
    """The running nodes name only each other, commit metadata and replicate records."""
    cluster.wait_until_ready()
    running = list(cluster.running())
    write(cluster, topic, 3, len(running), running[0])
    for node in running:
        brokers = node.metadata([]).brokers
        expect(f"brokers of node {node.node_id}", brokers.items() <= addresses(cluster.nodes).items(), True)


def a_restore_rehearsal_forms_a_separate_cluster() -> None:
    with original_and_copy() as (original, copy):
        original.start()
        copy.start()
        is_intact(original, "of-original")
        is_intact(copy, "of-copy")
        write_everywhere(copy, TOPIC)
        # Each side is offline in turn while the other looks for its members.
        for restarted, other in ((original, copy), (copy, original)):
            restarted.stop()
            other.nodes[2].stop()
            restarted.start()
            other.nodes[2].spawn()
            other.wait_until_ready()
        is_intact(original, "later")
        is_intact(copy, "later")
        expect("topics of the original", "of-copy" in original.nodes[0].metadata().topics, False)
        expect("topics of the copy", "of-original" in copy.nodes[0].metadata().topics, False)


@contextlib.contextmanager
def counting_connections(ports: list[int]) -> Iterator[list[int]]:
    """Listen on these ports. The list gets the port of each connection."""
    seen: list[int] = []

    def accept(listener: socket.socket, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                listener.accept()[0].close()
                seen.append(port)

    with contextlib.ExitStack() as stack:
        for port in ports:
            listener = stack.enter_context(socket.create_server(("127.0.0.1", port)))
            stack.callback(listener.shutdown, socket.SHUT_RDWR)
            threading.Thread(target=accept, args=(listener, port), daemon=True).start()
        yield seen


def a_partial_copy_never_contacts_or_names_the_original() -> None:
    with original_and_copy() as (original, copy):
        with counting_connections(original.kafka_ports + original.raft_ports) as seen:
            for topic in ("of-copy", "after-restart"):
                for node in copy.nodes[:2]:
                    node.spawn()
                for node in copy.nodes[:2]:
                    node.wait_until_ready()
                    brokers = node.metadata([]).brokers
                    expect(f"first brokers {brokers}", brokers.items() <= addresses(copy.nodes).items(), True)
                is_intact(copy, topic)
                copy.stop()
        expect("connections to the original's ports", seen, [])
        # The original starts after the copy, and then the last node of the copy.
        for node in copy.nodes[:2] + original.nodes:
            node.spawn()
        is_intact(original, "of-original")
        copy.nodes[2].spawn()
        is_intact(copy, "whole")
        is_intact(original, "whole")


def a_cloned_node_is_refused_beside_its_original_and_in_its_absence() -> None:
    with original_and_copy() as (original, copy):
        original.start()
        third, clone = original.nodes[2], copy.nodes[2]
        peers = original.peers.split(",")[:2] + copy.peers.split(",")[2:]
        clone.settings["CHRONIK_CLUSTER_PEERS"] = ",".join(peers)
        is_refused(clone, "another process runs as this node", str(original.raft_ports[2]))
        is_intact(original, "beside")
        third.stop()
        is_refused(clone, "outdated copy", "empty data directory")
        third.spawn()
        is_intact(original, "absent")


def a_clone_with_unchanged_settings_is_refused() -> None:
    """As a cloned machine: it has the ports of its original, and the name in the list leads to the original."""
    with Cluster(WHAT["binary"], settings={"CHRONIK_BIND": "127.0.0.1"}, host="127.0.0.1") as cluster:
        cluster.start()
        await_founders(cluster)
        third = cluster.nodes[2]
        third.stop()
        (cluster.directory / "clone").mkdir()
        clone = Node(WHAT["binary"], cluster.directory / "clone", 3, third.port, cluster.peers)
        clone.settings["CHRONIK_BIND"] = "127.0.0.2"
        shutil.copytree(third.data_dir, clone.data_dir)
        third.start()
        cluster.nodes.append(clone)
        is_refused(clone, "another process runs as this node")
        cluster.nodes.remove(clone)
        write(cluster, TOPIC, 3, 3, third)


def the_copy_of_a_one_node_cluster_runs_beside_its_original() -> None:
    with Cluster(WHAT["binary"], [1]) as original, Cluster(WHAT["binary"], [1]) as copy:
        original.start()
        write(original, TOPIC, 1, 1, original.nodes[0])
        original.stop()
        shutil.copytree(original.nodes[0].data_dir, copy.nodes[0].data_dir)
        original.start()
        copy.start()
        for cluster in (original, copy):
            expect("brokers", cluster.nodes[0].metadata([]).brokers, addresses(cluster.nodes))
            write_everywhere(cluster, TOPIC)


# --- a peer list with other names for the same hosts


def a_cluster_with_a_new_list_keeps_its_advertised_addresses() -> None:
    with Cluster(WHAT["binary"], settings={"CHRONIK_ADVERTISE": "localhost"}) as cluster:
        cluster.start()
        await_founders(cluster)
        write(cluster, TOPIC, 3, 3, cluster.nodes[0])
        cluster.stop()
        for node in cluster.nodes:
            node.settings["CHRONIK_CLUSTER_PEERS"] = cluster.peers.replace("localhost", "127.0.0.1")
        cluster.start()
        is_intact(cluster, "later")


def a_node_with_a_new_list_accepts_an_unlisted_member_that_has_not_moved() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        await_founders(cluster)
        newcomer(cluster, 4).spawn()
        cluster.wait_until_ready()
        write(cluster, TOPIC, 4, 4, cluster.nodes[0])
        first = cluster.nodes[0]
        first.stop()
        first.settings["CHRONIK_CLUSTER_PEERS"] = cluster.peers.replace("localhost", "127.0.0.1")
        first.start()
        cluster.wait_until_ready()
        write(cluster, "later", 4, 4, first)


# --- addresses that are used again


def a_node_cannot_join_at_the_address_of_a_dead_member() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        await_founders(cluster)
        third = cluster.nodes[2]
        third.kill()
        fourth = newcomer(cluster, 4)
        fourth.port = third.port
        fourth.settings["CHRONIK_RAFT_PORT"] = str(cluster.raft_ports[2])
        is_refused(fourth, "address of node 3", "CHRONIK_NODE_ID=3", "chronik node remove 3")
        expect("members", sorted(members(cluster)), [1, 2, 3])
        tool(cluster, "node", "remove", "3", "--yes")
        fourth.spawn()
        cluster.wait_until_ready()
        write(cluster, TOPIC, 3, 3, fourth)


def admit_without_starting(cluster: Cluster, node_id: int) -> None:
    """Request admission in the name of a node that never starts, and respond to the probe of the controller."""
    kafka_port, raft_port = free_ports(2)
    disk_id = bytes([7]) * 16

    def text(value: str) -> bytes:
        return wire.i32(len(value)) + value.encode()

    def opening(payload: bytes) -> bytes:
        return b"CHRONIKR" + wire.i16(2) + wire.i32(len(payload)) + wire.crc32c(payload).to_bytes(4) + payload

    join = wire.i8(3) + wire.i32(node_id) * 2 + text("") * 2 + disk_id
    join += text(f"{node_id}@localhost:{kafka_port}:{raft_port}")
    leader_port = cluster.raft_ports[cluster.nodes.index(cluster.leader())]
    with (
        socket.create_server(("127.0.0.1", raft_port)) as listener,
        socket.create_connection(("127.0.0.1", leader_port), timeout=30) as asking,
    ):
        listener.settimeout(30)
        asking.sendall(opening(join))
        with listener.accept()[0] as probe:
            probe.recv(4096)
            probe.sendall(opening(wire.i8(0) + disk_id + text("")))
        eventually("it is admitted", lambda: re.search(rf"Node {node_id} at \S+ joins", cluster.leader().log()))


def a_node_that_never_starts_blocks_no_join_or_removal() -> None:
    with Cluster(WHAT["binary"]) as cluster:
        cluster.start()
        await_founders(cluster)
        write(cluster, TOPIC, 3, 2, cluster.nodes[0])
        admit_without_starting(cluster, 4)
        tool(cluster, "node", "remove", "3", "--yes")
        cluster.nodes[2].kill()
        newcomer(cluster, 5).spawn()
        cluster.wait_until_ready()
        tool(cluster, "node", "remove", "4", "--yes")
        eventually("members", lambda: sorted(members(cluster)) == [1, 2, 5])


CASES: list[Callable[[], None]] = [
    a_wiped_first_node_rejoins_the_cluster_that_grew_from_it,
    a_second_cluster_stops_when_the_first_returns,
    a_wiped_first_node_rejoins_a_secured_cluster,
    a_wiped_node_that_was_the_only_voter_is_refused,
    a_wiped_majority_never_replaces_the_cluster,
    two_nodes_lead_all_partitions_if_the_third_is_lost_in_a_full_outage,
    nodes_that_start_before_a_single_node_is_restarted_join_it,
    a_single_node_is_refused_if_the_others_bootstrapped_while_it_was_offline,
    a_restore_rehearsal_forms_a_separate_cluster,
    a_partial_copy_never_contacts_or_names_the_original,
    a_cloned_node_is_refused_beside_its_original_and_in_its_absence,
    a_clone_with_unchanged_settings_is_refused,
    the_copy_of_a_one_node_cluster_runs_beside_its_original,
    a_cluster_with_a_new_list_keeps_its_advertised_addresses,
    a_node_with_a_new_list_accepts_an_unlisted_member_that_has_not_moved,
    a_node_cannot_join_at_the_address_of_a_dead_member,
    a_node_that_never_starts_blocks_no_join_or_removal,
]


def main() -> int:
    """Run the selected cases."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=str(WHAT["binary"]))
    parser.add_argument("only", nargs="?", default="")
    parser.add_argument("--long", action="store_true", help="every case has its full size already")
    options = parser.parse_args()
    WHAT["binary"] = Path(options.binary).resolve()
    named = [(case.__name__.replace("_", " "), case) for case in CASES]
    return report.run(named, options.only.replace("_", " "), CLUSTERS_AT_ONCE)


if __name__ == "__main__":
    sys.exit(main())
