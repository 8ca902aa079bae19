"""Cluster identity: wiped, copied and re-addressed nodes never split a cluster unnoticed or displace a member."""

from __future__ import annotations

import contextlib
import re
import shutil
import signal
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
from membership import add_node, await_bootstrap, cli, create_and_write, logged_quorum, members, voter_count
from ports import free_ports

import wire
from checks import expect
from cluster import Cluster, Node, await_same_segments, eventually, is_up, write_everywhere
from log_messages import READY
from security import SECRET

pytestmark = [
    pytest.mark.suite("cluster-identity", processes=4),
    pytest.mark.full,
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]

TOPIC = "kept"


def cluster_ids(nodes: list[Node]) -> set[str | None]:
    """Return the cluster ids that these nodes report to clients."""
    return {node.metadata([]).cluster_id for node in nodes}


def addresses(nodes: list[Node]) -> dict[int, tuple[str, int]]:
    """Return the brokers of a Metadata response that lists exactly these nodes."""
    return {node.node_id: ("localhost", node.port) for node in nodes}


def wipe(node: Node) -> None:
    """Kill a node and empty its data directory."""
    node.kill()
    shutil.rmtree(node.data_dir)


def assert_start_is_refused(node: Node, *parts: str) -> None:
    """Start a node that must exit before it is ready, with a one-line error that contains all the given fragments."""
    position = node.log_size() if node.log_path.exists() else 0
    node.spawn()
    eventually(f"node {node.node_id} exits or is ready", lambda: not node.alive() or READY in node.log_since(position))
    log = node.log_since(position)
    expect(f"node {node.node_id} was ready", READY in log, False)
    lines = [line for line in log.splitlines() if "chronik-server: " in line]
    expect(f"{lines} has {parts}", [all(part in line for part in parts) for line in lines], [True])


def await_line(node: Node, position: int, *alternatives: str) -> None:
    """Wait until a node logs one of the given fragments after a position in its log."""
    eventually(f"one of {alternatives}", lambda: any(words in node.log_since(position) for words in alternatives))


def await_exit(node: Node, words: str) -> None:
    """Wait until a running node exits, with the given text in its log."""
    eventually(f"node {node.node_id} exits", lambda: not node.alive(), 30.0)
    expect(f"node {node.node_id} has logged '{words}'", words in node.log(), True)


def grow(cluster: Cluster) -> None:
    """Join nodes 2 and 3 to a running node 1, and wait until all three vote and have the topic."""
    for node_id in (2, 3):
        add_node(cluster, node_id).spawn()
    cluster.wait_until_ready()
    eventually("all vote", lambda: all(logged_quorum(node)[0] == [1, 2, 3] for node in cluster.nodes))
    # The next metadata entry also makes the new quorum durable on every node.
    create_and_write(cluster, TOPIC, 3, 3, cluster.nodes[0])


def assert_rejoins(cluster: Cluster, node: Node) -> None:
    """Wipe a node and start it unchanged: its first response must come from the same cluster."""
    (cluster_id,) = cluster_ids(cluster.nodes)
    wipe(node)
    node.start()
    expect("the cluster id", node.metadata([]).cluster_id, cluster_id)
    cluster.wait_until_ready()
    write_everywhere(cluster, TOPIC, node)


@contextlib.contextmanager
def plain_node(cluster: Cluster) -> Iterator[Node]:
    """Run node 1 without cluster settings and write a record. The settings are restored after the block."""
    first = cluster.nodes[0]
    plain = {"CHRONIK_DATA_DIR": str(first.data_dir)}
    clustered, first.settings = first.settings | plain, plain
    first.start()
    create_and_write(cluster, "first", 1, -1, first)
    yield first
    first.settings = clustered


# --- wiped nodes


@pytest.mark.default(failure="cluster-identity")
def test_wiped_first_node_rejoins_the_cluster_that_grew_from_it(binary: Path) -> None:
    """The node was a plain single node first."""
    with Cluster(binary, [1]) as cluster:
        with plain_node(cluster) as first:
            first.stop()
        cluster.start()
        grow(cluster)
        assert_rejoins(cluster, first)
        eventually("all vote", lambda: voter_count(cluster) == 3)
        expect("exit code", first.stop(), 0)
        first.start()
        cluster.wait_until_ready()


def test_wiped_first_node_rejoins_a_secured_cluster(binary: Path) -> None:
    secured = {"CHRONIK_CLUSTER_SECRET": SECRET}
    with Cluster(binary, [1], secured) as cluster:
        (first,) = cluster.nodes
        first.spawn()
        for node_id in (2, 3):
            node = add_node(cluster, node_id)
            node.settings |= secured
            node.spawn()
        eventually("all vote", lambda: all(logged_quorum(node)[0] == [1, 2, 3] for node in cluster.nodes))
        wipe(first)
        position = first.log_size()
        first.spawn()
        eventually("the node is ready", lambda: READY in first.log_since(position))
        expect("it has rejoined", "this node has all metadata of the cluster" in first.log_since(position), True)


def test_wiped_node_that_was_the_only_voter_is_refused(binary: Path) -> None:
    with Cluster(binary, [1], {"CHRONIK_CLUSTER_VOTERS_MAX": "1"}) as cluster:
        cluster.start()
        first, second = cluster.nodes[0], add_node(cluster, 2)
        second.spawn()
        cluster.wait_until_ready()
        create_and_write(cluster, TOPIC, 1, 2, first)
        real = cluster_ids(cluster.nodes)
        wipe(first)
        assert_start_is_refused(first, "only voter", "chronik-server quorum")
        # Apply the remedy that the error names.
        second.stop()
        second.settings["CHRONIK_QUORUM_RECOVER"] = str(*real)
        second.start()
        first.start()
        cluster.wait_until_ready()
        expect("one cluster", cluster_ids(cluster.nodes), real)


def test_second_cluster_stops_when_the_first_returns(binary: Path) -> None:
    with Cluster(binary, [1]) as cluster:
        cluster.start()
        grow(cluster)
        first, *others = cluster.nodes
        real = cluster_ids(cluster.nodes)
        # Stopped members return one by one, paused ones together.
        for is_paused in (False, True):
            for node in others:
                node.pause() if is_paused else node.kill()
            wipe(first)
            first.start()
            expect("the isolated node has the old cluster id", cluster_ids([first]) == real, False)
            if is_paused:
                for node in others:
                    assert node.process is not None
                    node.process.send_signal(signal.SIGCONT)
            else:
                others[0].spawn()
            await_exit(first, "Two clusters detected")
            assert_start_is_refused(first, "second cluster", "CHRONIK_DATA_DIR", "raft/conflict")
            expect("the member that returned runs", others[0].alive(), True)
            if not is_paused:
                others[1].spawn()
            cluster.wait_until_ready()
            wipe(first)
            first.start()
            cluster.wait_until_ready()
            expect("one cluster", cluster_ids(cluster.nodes), real)
            write_everywhere(cluster, TOPIC)


def test_wiped_majority_never_replaces_the_cluster(cluster: Cluster) -> None:
    await_bootstrap(cluster)
    create_and_write(cluster, TOPIC, 3, 3, cluster.nodes[0])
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
        expect("the node serves", is_up(node), False)
        expect("exit code", node.stop(), 0)
        node.settings["CHRONIK_VOTE_AFTER_LOSS"] = "true"
    for node in wiped:
        node.spawn()
    cluster.wait_until_ready()
    expect("one cluster", cluster_ids(cluster.nodes), real)
    expect("the topic", TOPIC in wiped[0].metadata().topics, True)


def test_two_nodes_lead_all_partitions_if_the_third_is_lost_in_a_full_outage(cluster: Cluster) -> None:
    create_and_write(cluster, TOPIC, 3, 3, cluster.nodes[0])
    cluster.catch_up()
    lost, *others = cluster.nodes
    # No node may notice that another has died.
    for node in cluster.nodes:
        node.pause()
    for node in cluster.nodes:
        node.kill()
    # A host that is down does not refuse connections, so its broker is fenced only after the session timeout.
    with socket.create_server(("127.0.0.1", cluster.raft_ports[0])):
        for node in others:
            node.spawn()
        cluster.wait_until_ready()

        def are_led() -> bool:
            return all(it.leader not in (-1, lost.node_id) for it in others[0].describe(TOPIC))

        eventually("all partitions have a leader", are_led, 30.0)


# --- a single node that gets a list of three


def test_nodes_that_start_before_a_single_node_is_restarted_join_it(binary: Path) -> None:
    with Cluster(binary) as cluster:
        others = cluster.nodes[1:]
        with plain_node(cluster) as first:
            real, records = cluster_ids([first]), first.segments("first", 0)
            for node in others:
                node.spawn()
            for node in others:
                await_line(node, 0, "runs as a single node", READY)
                expect("the node serves", READY in node.log(), False)
            expect("a node that waits can be stopped", others[1].stop(), 0)
            first.stop()
        # This one starts while the single node is offline.
        others[1].spawn()
        first.spawn()
        cluster.wait_until_ready()
        expect("one cluster", cluster_ids(cluster.nodes), real)
        await_same_segments(cluster.nodes, "first", 0)
        expect("the records", others[1].segments("first", 0), records)


def test_single_node_is_refused_if_the_others_bootstrapped_while_it_was_offline(binary: Path) -> None:
    with Cluster(binary) as cluster:
        others = cluster.nodes[1:]
        with plain_node(cluster) as first:
            real = cluster_ids([first])
            first.stop()
        for node in others:
            node.spawn()
        cluster.wait_until_ready()
        assert_start_is_refused(first, "bootstrapped cluster", "empty their data directories")
        # Apply the remedy that the error names.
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
def original_and_copy(binary: Path) -> Iterator[tuple[Cluster, Cluster]]:
    """Yield a stopped cluster with records, and a second one with copies of its directories and its own peer list."""
    with Cluster(binary) as original, Cluster(binary) as copy:
        original.start()
        await_bootstrap(original)
        create_and_write(original, TOPIC, 3, 3, original.nodes[0])
        # After a kill, the stored metadata has active brokers and leaders.
        for node in original.nodes:
            node.kill()
        for source, target in zip(original.nodes, copy.nodes, strict=True):
            shutil.copytree(source.data_dir, target.data_dir)
        yield original, copy


def assert_intact(cluster: Cluster, topic: str) -> None:
    """Check that the running nodes list only each other, commit metadata and replicate records."""
    cluster.wait_until_ready()
    running = list(cluster.running())
    create_and_write(cluster, topic, 3, len(running), running[0])
    for node in running:
        brokers = node.metadata([]).brokers
        expect(f"brokers of node {node.node_id}", brokers.items() <= addresses(cluster.nodes).items(), True)


def test_restored_copy_forms_a_separate_cluster(binary: Path) -> None:
    with original_and_copy(binary) as (original, copy):
        original.start()
        copy.start()
        assert_intact(original, "of-original")
        assert_intact(copy, "of-copy")
        write_everywhere(copy, TOPIC)
        # Each side is offline in turn while the other looks for its members.
        for restarted, other in ((original, copy), (copy, original)):
            restarted.stop()
            other.nodes[2].stop()
            restarted.start()
            other.nodes[2].spawn()
            other.wait_until_ready()
        assert_intact(original, "later")
        assert_intact(copy, "later")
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


def test_partial_copy_never_contacts_or_names_the_original(binary: Path) -> None:
    with original_and_copy(binary) as (original, copy):
        with counting_connections(original.kafka_ports + original.raft_ports) as seen:
            for topic in ("of-copy", "after-restart"):
                for node in copy.nodes[:2]:
                    node.spawn()
                for node in copy.nodes[:2]:
                    node.wait_until_ready()
                    brokers = node.metadata([]).brokers
                    expect(f"first brokers {brokers}", brokers.items() <= addresses(copy.nodes).items(), True)
                assert_intact(copy, topic)
                copy.stop()
        expect("connections to the original's ports", seen, [])
        # The original starts after the copy, and then the last node of the copy.
        for node in copy.nodes[:2] + original.nodes:
            node.spawn()
        assert_intact(original, "of-original")
        copy.nodes[2].spawn()
        assert_intact(copy, "whole")
        assert_intact(original, "whole")


def test_cloned_node_is_refused_whether_or_not_the_original_runs(binary: Path) -> None:
    with original_and_copy(binary) as (original, copy):
        original.start()
        third, clone = original.nodes[2], copy.nodes[2]
        peers = original.peers.split(",")[:2] + copy.peers.split(",")[2:]
        clone.settings["CHRONIK_CLUSTER_PEERS"] = ",".join(peers)
        assert_start_is_refused(clone, "another process runs as this node", str(original.raft_ports[2]))
        assert_intact(original, "beside")
        third.stop()
        assert_start_is_refused(clone, "outdated copy", "empty data directory")
        third.spawn()
        assert_intact(original, "absent")


def test_clone_with_unchanged_settings_is_refused(binary: Path) -> None:
    """Like a cloned machine: it has the original's ports, and its name in the peer list resolves to the original."""
    with Cluster(binary, settings={"CHRONIK_BIND": "127.0.0.1"}, host="127.0.0.1") as cluster:
        cluster.start()
        await_bootstrap(cluster)
        third = cluster.nodes[2]
        third.stop()
        (cluster.directory / "clone").mkdir()
        clone = Node(binary, cluster.directory / "clone", 3, third.port, cluster.peers)
        clone.settings["CHRONIK_BIND"] = "127.0.0.2"
        shutil.copytree(third.data_dir, clone.data_dir)
        third.start()
        cluster.nodes.append(clone)
        assert_start_is_refused(clone, "another process runs as this node")
        cluster.nodes.remove(clone)
        create_and_write(cluster, TOPIC, 3, 3, third)


def test_copy_of_a_one_node_cluster_runs_beside_its_original(binary: Path) -> None:
    with Cluster(binary, [1]) as original, Cluster(binary, [1]) as copy:
        original.start()
        create_and_write(original, TOPIC, 1, 1, original.nodes[0])
        original.stop()
        shutil.copytree(original.nodes[0].data_dir, copy.nodes[0].data_dir)
        original.start()
        copy.start()
        for cluster in (original, copy):
            expect("brokers", cluster.nodes[0].metadata([]).brokers, addresses(cluster.nodes))
            write_everywhere(cluster, TOPIC)


# --- a peer list with other names for the same hosts


def test_cluster_with_a_new_peer_list_keeps_its_advertised_addresses(binary: Path) -> None:
    with Cluster(binary, settings={"CHRONIK_ADVERTISE": "localhost"}) as cluster:
        cluster.start()
        await_bootstrap(cluster)
        create_and_write(cluster, TOPIC, 3, 3, cluster.nodes[0])
        cluster.stop()
        for node in cluster.nodes:
            node.settings["CHRONIK_CLUSTER_PEERS"] = cluster.peers.replace("localhost", "127.0.0.1")
        cluster.start()
        assert_intact(cluster, "later")


def test_node_with_a_new_peer_list_accepts_an_unlisted_member_that_has_not_moved(cluster: Cluster) -> None:
    await_bootstrap(cluster)
    add_node(cluster, 4).spawn()
    cluster.wait_until_ready()
    create_and_write(cluster, TOPIC, 4, 4, cluster.nodes[0])
    first = cluster.nodes[0]
    first.stop()
    first.settings["CHRONIK_CLUSTER_PEERS"] = cluster.peers.replace("localhost", "127.0.0.1")
    first.start()
    cluster.wait_until_ready()
    create_and_write(cluster, "later", 4, 4, first)


# --- reused addresses


def test_node_cannot_join_at_the_address_of_a_dead_member(cluster: Cluster) -> None:
    await_bootstrap(cluster)
    third = cluster.nodes[2]
    third.kill()
    fourth = add_node(cluster, 4)
    fourth.port = third.port
    fourth.settings["CHRONIK_RAFT_PORT"] = str(cluster.raft_ports[2])
    assert_start_is_refused(fourth, "address of node 3", "CHRONIK_NODE_ID=3", "chronik node remove 3")
    expect("members", sorted(members(cluster)), [1, 2, 3])
    cli(cluster, "node", "remove", "3", "--yes")
    fourth.spawn()
    cluster.wait_until_ready()
    create_and_write(cluster, TOPIC, 3, 3, fourth)


def admit_without_starting(cluster: Cluster, node_id: int) -> None:
    """Request admission in the name of a node that never starts, and respond to the probe of the controller."""
    kafka_port, raft_port = free_ports(2)
    disk_id = bytes([7]) * 16

    def text(value: str) -> bytes:
        return wire.i32(len(value)) + value.encode()

    def handshake(payload: bytes) -> bytes:
        return b"CHRONIKR" + wire.i16(2) + wire.i32(len(payload)) + wire.crc32c(payload).to_bytes(4) + payload

    join = wire.i8(3) + wire.i32(node_id) * 2 + text("") * 2 + disk_id
    join += text(f"{node_id}@localhost:{kafka_port}:{raft_port}")
    leader_port = cluster.raft_ports[cluster.nodes.index(cluster.leader())]
    with (
        socket.create_server(("127.0.0.1", raft_port)) as listener,
        socket.create_connection(("127.0.0.1", leader_port), timeout=30) as requester,
    ):
        listener.settimeout(30)
        requester.sendall(handshake(join))
        with listener.accept()[0] as probe:
            probe.recv(4096)
            probe.sendall(handshake(wire.i8(0) + disk_id + text("")))
        eventually("the node is admitted", lambda: re.search(rf"Node {node_id} at \S+ joins", cluster.leader().log()))


def test_node_that_never_starts_blocks_no_join_or_removal(cluster: Cluster) -> None:
    await_bootstrap(cluster)
    create_and_write(cluster, TOPIC, 3, 2, cluster.nodes[0])
    admit_without_starting(cluster, 4)
    cli(cluster, "node", "remove", "3", "--yes")
    cluster.nodes[2].kill()
    add_node(cluster, 5).spawn()
    cluster.wait_until_ready()
    cli(cluster, "node", "remove", "4", "--yes")
    eventually("members", lambda: sorted(members(cluster)) == [1, 2, 5])
