"""Three nodes with many partitions: a kill, a rejoin, a rolling restart, and the timeouts that govern them.

There are 900 partitions, or 10,000 with `--long`.
"""

from __future__ import annotations

import re
import signal
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import probes
import pytest
from power_cuts import kill_together

import log_messages
import wire
from checks import expect
from cluster import Cluster, Node, Partition, create_topics, eventually

pytestmark = [
    pytest.mark.suite("cluster-many-partitions"),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]

TOPIC = "many"
PROBE = "probe"
HANDED_OVER = r"Handed over all leaderships in (\d+) ms"
FENCED = re.compile(rf"broker (\d+){log_messages.BROKER_IS_FENCED}")
RECORD = wire.batch(b"value").encode()


def partitions(node: Node, topic: str = TOPIC) -> list[Partition]:
    """Return the partitions of a topic in this node's metadata."""
    return node.metadata([topic]).topics[topic]


def await_all(node: Node, what: str, preferred: bool = False) -> None:
    """Wait until every partition has three in-sync replicas, and if `preferred` its preferred leader."""

    def is_reached() -> bool:
        # Each check costs the node a response with all partitions.
        time.sleep(0.2)
        return all(len(it.isr) == 3 and (not preferred or it.leader == it.replicas[0]) for it in partitions(node))

    began = time.monotonic()
    eventually(what, is_reached, timeout_s=180)
    print(f"# {what}: {time.monotonic() - began:.1f} s", flush=True)


def commit_index(node: Node) -> int:
    """Return the number of committed entries of the metadata log."""
    found = probes.metric(node, "chronik_raft_commit_index")
    if found is None:
        raise AssertionError("the metrics have no commit index")
    return int(found)


def produce(node: Node, indexes: list[int]) -> dict[int, int]:
    """Write one record to each of these partitions with `acks=all`, and return the acknowledged offsets."""
    data = [wire.i32(index) + wire.i32(len(RECORD)) + RECORD for index in indexes]
    body = wire.string(None) + wire.i16(-1) + wire.i32(30_000) + wire.array(wire.string(TOPIC) + wire.array(*data))
    with node.connect(timeout_s=60) as connection:
        reader = connection.request(wire.PRODUCE, 3, body)
    reader.i32(), reader.string()
    outcomes = [(reader.i32(), reader.i16(), reader.i64(), reader.i64()) for _ in range(reader.i32())]
    return {index: offset for index, error, offset, _ in outcomes if error == 0}


class Writer:
    """Writes to all partitions, and checks that no acknowledged offset is assigned again."""

    def __init__(self, cluster: Cluster, partition_count: int) -> None:
        self.cluster = cluster
        self.last = dict.fromkeys(range(partition_count), -1)

    def write_everywhere(self, what: str) -> None:
        """Get one more record acknowledged in every partition."""
        left, lost = set(self.last), list[int]()

        def attempt() -> bool:
            by_leader = defaultdict[int, list[int]](list)
            for index, partition in enumerate(partitions(next(self.cluster.running()))):
                if index in left:
                    by_leader[partition.leader].append(index)
            for node in (node for node in self.cluster.running() if node.node_id in by_leader):
                for index, offset in produce(node, by_leader[node.node_id]).items():
                    if offset <= self.last[index]:
                        lost.append(index)
                    self.last[index] = offset
                    left.remove(index)
            return not left

        began = time.monotonic()
        eventually(what, attempt, timeout_s=180)
        expect("partitions that have lost an acknowledged record", lost, [])
        print(f"# {what}: {time.monotonic() - began:.1f} s", flush=True)


@contextmanager
def probing(survivors: list[Node]) -> Iterator[None]:
    """Write to a partition that only these nodes hold, and expect every request to succeed."""
    ids = [node.node_id for node in survivors]
    with survivors[0].connect() as connection:
        assignment = wire.array(wire.i32(0) + wire.array(*map(wire.i32, ids)))
        topic = wire.string(PROBE) + wire.i32(-1) + wire.i16(-1) + assignment + wire.array()
        connection.request(wire.CREATE_TOPICS, 2, wire.array(topic) + wire.i32(30_000) + wire.i8(0))
        expect("the probe's partition", partitions(survivors[0], PROBE), [Partition(0, ids[0], ids, ids)])
        eventually("the probe is written to", lambda: wire.produce(connection, PROBE, RECORD)[0] == 0)
        stop, errors, pauses = threading.Event(), Counter[object](), [0.0]

        def write() -> None:
            while not stop.wait(0.05):
                began = time.monotonic()
                try:
                    errors[wire.produce(connection, PROBE, RECORD)[0]] += 1
                except (OSError, wire.Closed) as error:
                    errors[repr(error)] += 1
                    return
                pauses.append(time.monotonic() - began)

        thread = threading.Thread(target=write)
        thread.start()
        try:
            yield
        finally:
            stop.set()
            thread.join()
    print(f"# longest pause of an unrelated partition: {max(pauses):.2f} s", flush=True)
    expect("error codes of an unrelated partition", set(errors), {0})


@contextmanager
def others_stay_active(cluster: Cluster, stopped: Node) -> Iterator[None]:
    """Expect that no node but `stopped` loses its quorum lease or is fenced."""
    positions = {node: node.log_size() for node in cluster.nodes if node is not stopped}
    yield
    for node, position in positions.items():
        log = node.log_since(position)
        expect(f"node {node.node_id} has lost quorum contact", log_messages.QUORUM_LEASE_LOST in log, False)
        expect("healthy nodes that were fenced", set(FENCED.findall(log)) - {str(stopped.node_id)}, set())


@contextmanager
def loaded_cluster(binary: Path, is_long: bool) -> Iterator[tuple[Cluster, Writer]]:
    """Start three nodes with default settings, and write a record to each partition."""
    partition_count = 10_000 if is_long else 900
    with Cluster(binary) as cluster:
        probes.enable(cluster.nodes)
        cluster.start()
        with cluster.nodes[0].connect(timeout_s=60) as connection:
            created = create_topics(connection, {TOPIC: (partition_count, 3)})
        expect("the topic is created", created, {TOPIC: (0, None)})
        cluster.catch_up()
        writer = Writer(cluster, partition_count)
        writer.write_everywhere("first records")
        await_all(cluster.nodes[0], "all replicas are in sync", preferred=True)
        yield cluster, writer


def test_survivors_keep_serving_through_a_kill_and_the_rejoin_is_batched(binary: Path, is_long: bool) -> None:
    """A node that is not the controller is killed and restarted; then the controller is killed."""
    with loaded_cluster(binary, is_long) as (cluster, writer):
        killed = cluster.followers()[0]
        survivors = [node for node in cluster.nodes if node is not killed]
        with probing(survivors), others_stay_active(cluster, killed):
            killed.kill()
            writer.write_everywhere("all partitions are written to after a kill")
            before = commit_index(survivors[0])
            killed.spawn()
            await_all(survivors[0], "the killed node is back in all ISRs")
            entry_count = commit_index(survivors[0]) - before
            print(f"# entries of the rejoin: {entry_count}", flush=True)
            await_all(survivors[0], "the preferred leaders are back", preferred=True)
        expect(f"{entry_count} entries are under one per ten partitions", entry_count * 10 < len(writer.last), True)
        controller = cluster.leader()
        with others_stay_active(cluster, controller):
            controller.kill()
            writer.write_everywhere("all partitions are written to after a kill of the controller")


def test_all_partitions_resume_after_all_nodes_are_killed(binary: Path, is_long: bool) -> None:
    """Each partition's replicas sync and report their logs before its election."""
    with loaded_cluster(binary, is_long) as (cluster, writer):
        kill_together(*cluster.nodes)
        began = time.monotonic()
        cluster.start()
        writer.write_everywhere("all partitions are written to once the nodes are ready")
        print(f"# the same since their start: {time.monotonic() - began:.1f} s", flush=True)
        await_all(cluster.nodes[0], "all replicas are back in sync")


def check_rolling_restart(first_binary: Path, binary: Path, is_long: bool) -> None:
    """Each node shuts down gracefully within its time limits, and no other node is disturbed."""
    with loaded_cluster(first_binary, is_long) as (cluster, writer):
        for node in cluster.nodes:
            other = next(it for it in cluster.nodes if it is not node)
            with others_stay_active(cluster, node):
                position, began = node.log_size(), time.monotonic()
                expect(f"the exit code of node {node.node_id}", node.stop(), 0)
                log = node.log_since(position)
                handover = re.search(HANDED_OVER, log)
                if handover is None:
                    raise AssertionError(f"node {node.node_id} has not handed over\n{node.log_tail()}")
                print(f"# handover: {handover[1]} ms; shutdown: {time.monotonic() - began:.1f} s", flush=True)
                expect("the logs were left unclosed", log_messages.LOGS_NOT_CLOSED in log, False)
                writer.write_everywhere(f"all partitions are written to without node {node.node_id}")
                node.binary = binary
                node.spawn()
                await_all(other, f"node {node.node_id} is back in all ISRs")
                node.wait_until_ready()
        writer.write_everywhere("all partitions are written to after the rolling restart")


def test_rolling_restart_hands_over_all_partitions(binary: Path, is_long: bool) -> None:
    check_rolling_restart(binary, binary, is_long)


@pytest.mark.long
def test_rolling_upgrade_hands_over_all_partitions(optimized_old_binary: Path, binary: Path, is_long: bool) -> None:
    """As the controller of 10,000 partitions, an unoptimized build would miss its heartbeats while a node rejoins."""
    check_rolling_restart(optimized_old_binary, binary, is_long)


def test_longer_session_timeout_delays_fencing(binary: Path) -> None:
    """A pause of twice the default session timeout fences no node and ends no lease; a longer one does."""
    with Cluster(binary, settings={"CHRONIK_BROKER_SESSION_TIMEOUT_MS": "9000"}) as cluster:
        cluster.start()
        controller, (paused, other) = cluster.leader(), cluster.followers()
        for node in (paused, other):
            node.pause()
        time.sleep(3.6)
        expect("the controller has lost its lease", log_messages.QUORUM_LEASE_LOST in controller.log(), False)
        assert other.process is not None
        other.process.send_signal(signal.SIGCONT)
        cluster_ids = [node.node_id for node in cluster.nodes]
        expect("unfenced nodes", controller.unfenced_nodes(), cluster_ids)
        cluster_ids.remove(paused.node_id)
        eventually("the paused node is fenced", lambda: controller.unfenced_nodes() == cluster_ids)


def test_lease_that_outlasts_the_session_is_refused(binary: Path) -> None:
    """The process exits with the code for invalid settings, and names both settings."""
    settings = {"CHRONIK_BROKER_SESSION_TIMEOUT_MS": "3000", "CHRONIK_QUORUM_LEASE_MS": "3000"}
    with Cluster(binary, settings=settings) as cluster:
        node = cluster.nodes[0]
        node.spawn()
        eventually("the node exits", lambda: not node.alive())
        expect("the exit code", node.stop(), 2)
        expect("the error", "quorum.lease.ms is 3000, but broker.session.timeout.ms is 3000" in node.log(), True)
