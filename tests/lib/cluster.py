"""Chronik clusters on loopback: real processes on their own ports, started as a user would start them."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import ClassVar, TypeVar

from ports import free_ports

import wire
from daemon import STOP_TIMEOUT_S, Chronik, responds

# How many clusters may run in parallel. They mostly wait.
CLUSTERS_AT_ONCE = 4
# The directory for cluster data, instead of the temporary directory. On a disk that a build writes to, one fsync can
# outlast the election timeout of 500 ms, and the cluster then correctly elects another controller during a test.
CLUSTERS_IN = os.environ.get("CLUSTERS_IN") or None
FORBIDDEN = ("Failed to elect leader", "Failed to propose", "panicked")
# With this broker config, a node that stalls on a busy machine is not fenced. A killed node is still detected at once.
LONG_BROKER_SESSION = {"broker.session.timeout.ms": "15000"}

Result = TypeVar("Result")


def eventually(label: str, check: Callable[[], object], timeout_s: float = 90.0) -> None:
    """Wait until `check` returns a true value. Until the timeout, I/O errors and failed assertions count as false."""
    deadline = time.monotonic() + timeout_s
    last: object = None
    while True:
        try:
            last = check()
            if last:
                return
        except (OSError, AssertionError, wire.Closed) as error:
            last = error
        if time.monotonic() > deadline:
            raise AssertionError(f"{label}: not within {timeout_s:.0f} s, last {last!r}")
        time.sleep(0.02)


def retried(call: Callable[[], Result], is_retriable: Callable[[Exception], bool], timeout_s: float = 90.0) -> Result:
    """Return the result of `call`, retrying after retriable errors. Any other error is raised immediately."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            return call()
        except Exception as error:
            if not is_retriable(error) or time.monotonic() > deadline:
                raise
        time.sleep(0.02)


def catch_up(addresses: list[str]) -> None:
    """Wait until these nodes have applied every metadata change that any node has acknowledged.

    Metadata and most Describe requests read a node's current image. DescribeClientQuotas waits for the latest one.
    """

    def is_up_to_date(address: str) -> bool:
        with wire.Connection(address) as connection:
            reader = connection.request(wire.DESCRIBE_CLIENT_QUOTAS, 0, wire.array() + wire.i8(0))
        reader.i32()
        return reader.i16() == 0

    for address in addresses:
        eventually(f"{address} has the newest metadata", partial(is_up_to_date, address))


@dataclass
class Partition:
    """One partition in a Metadata response."""

    error: int
    leader: int
    replicas: list[int]
    isr: list[int]


@dataclass
class Metadata:
    """A Metadata v2 response."""

    brokers: dict[int, tuple[str, int]] = field(default_factory=dict)
    cluster_id: str | None = None
    controller: int = -1
    topics: dict[str, list[Partition]] = field(default_factory=dict)
    errors: dict[str, int] = field(default_factory=dict)


def metadata(connection: wire.Connection, topics: list[str] | None = None) -> Metadata:
    """Send Metadata v2 for all topics, or for the given topics, which creates those that are missing."""
    body = wire.i32(-1) if topics is None else wire.array(*[wire.string(topic) for topic in topics])
    reader = connection.request(wire.METADATA, 2, body)
    response = Metadata()
    for _ in range(reader.i32()):
        node = reader.i32()
        response.brokers[node] = (reader.string() or "", reader.i32())
        reader.string()
    response.cluster_id = reader.string()
    response.controller = reader.i32()
    for _ in range(reader.i32()):
        error, name = reader.i16(), reader.string() or ""
        reader.i8()
        partitions = {}
        for _ in range(reader.i32()):
            code, index, leader = reader.i16(), reader.i32(), reader.i32()
            replicas = [reader.i32() for _ in range(reader.i32())]
            partitions[index] = Partition(code, leader, replicas, [reader.i32() for _ in range(reader.i32())])
        response.errors[name] = error
        response.topics[name] = [partitions[index] for index in sorted(partitions)]
    return response


@dataclass
class Described:
    """One partition in a DescribeTopicPartitions response."""

    error: int
    leader: int
    replicas: list[int]
    isr: list[int]
    # Eligible leader replicas (KIP-966): replicas outside the ISR that may still be elected.
    elr: list[int]
    last_known_elr: list[int]


def unfenced_nodes(connection: wire.Connection) -> list[int]:
    """Return the unfenced nodes, from DescribeCluster v0."""
    reader = connection.request(wire.DESCRIBE_CLUSTER, 0, wire.i8(0) + wire.NO_TAGS)
    reader.i32()
    if (code := reader.i16()) != 0:
        raise AssertionError(f"describe the cluster: error {code}")
    reader.compact_bytes(), reader.compact_bytes(), reader.i32()
    nodes = []
    for _ in range(reader.uvarint() - 1):
        nodes.append(reader.i32())
        reader.compact_bytes(), reader.i32(), reader.compact_bytes(), reader.tagged()
    return sorted(nodes)


def topic_id(connection: wire.Connection, topic: str) -> bytes:
    """Return the id of a topic, from Metadata v12."""
    wanted = bytes(16) + wire.compact_string(topic) + wire.NO_TAGS
    reader = connection.request(wire.METADATA, 12, wire.compact_array(wanted) + wire.i8(0) + wire.i8(0) + wire.NO_TAGS)
    reader.i32()
    for _ in range(reader.uvarint() - 1):
        reader.i32(), reader.compact_bytes(), reader.i32(), reader.compact_bytes(), reader.tagged()
    reader.compact_bytes(), reader.i32(), reader.uvarint()
    if (code := reader.i16()) != 0:
        raise AssertionError(f"Metadata of {topic}: error {code}")
    reader.compact_bytes()
    return reader.take(16)


def describe_topic(connection: wire.Connection, topic: str) -> list[Described]:
    """Describe one topic with DescribeTopicPartitions v0."""
    wanted = wire.compact_array(wire.compact_string(topic) + wire.NO_TAGS)
    # No cursor.
    reader = connection.request(
        wire.DESCRIBE_TOPIC_PARTITIONS, 0, wanted + wire.i32(2_000) + wire.i8(-1) + wire.NO_TAGS
    )
    reader.i32(), reader.uvarint()
    if (code := reader.i16()) != 0:
        raise AssertionError(f"describe {topic}: error {code}")
    reader.compact_bytes(), reader.take(16), reader.i8()
    partitions = {}
    for _ in range(reader.uvarint() - 1):
        error, index, leader, _ = reader.i16(), reader.i32(), reader.i32(), reader.i32()
        # Replicas, ISR, ELR, last known ELR, and replicas that are offline.
        nodes = [reader.compact_i32s() for _ in range(5)]
        partitions[index] = Described(error, leader, *nodes[:4])
        reader.uvarint()
    return [partitions[index] for index in sorted(partitions)]


def create_topics(
    connection: wire.Connection, topics: dict[str, tuple[int, int]], timeout_ms: int = 30_000
) -> dict[str, tuple[int, str | None]]:
    """Send CreateTopics v2 with (partitions, replication factor) by topic. Return (error code, message) by topic."""
    wanted = [
        wire.string(name) + wire.i32(partitions) + wire.i16(factor) + wire.array() + wire.array()
        for name, (partitions, factor) in topics.items()
    ]
    reader = connection.request(wire.CREATE_TOPICS, 2, wire.array(*wanted) + wire.i32(timeout_ms) + wire.i8(0))
    reader.i32()
    outcomes = {}
    for _ in range(reader.i32()):
        name = reader.string() or ""
        outcomes[name] = (reader.i16(), reader.string())
    return outcomes


def create_assigned_topic(connection: wire.Connection, name: str, assignments: list[list[int]]) -> None:
    """Create a topic with these replicas for each partition, using CreateTopics v2."""
    replicas = [wire.i32(index) + wire.array(*map(wire.i32, it)) for index, it in enumerate(assignments)]
    wanted = wire.string(name) + wire.i32(-1) + wire.i16(-1) + wire.array(*replicas) + wire.array()
    reader = connection.request(wire.CREATE_TOPICS, 2, wire.array(wanted) + wire.i32(60_000) + wire.i8(0))
    reader.i32(), reader.i32(), reader.string()
    if (code := reader.i16()) != 0:
        raise AssertionError(f"create {name}: error {code}: {reader.string()}")


def delete_topics(connection: wire.Connection, names: list[str]) -> dict[str, int]:
    """Send DeleteTopics v1, and return the error code of each topic."""
    body = wire.array(*[wire.string(name) for name in names]) + wire.i32(30_000)
    reader = connection.request(wire.DELETE_TOPICS, 1, body)
    reader.i32()
    outcomes = {}
    for _ in range(reader.i32()):
        name = reader.string() or ""
        outcomes[name] = reader.i16()
    return outcomes


def reassign(connection: wire.Connection, topic: str, index: int, replicas: list[int]) -> int:
    """Send AlterPartitionReassignments v0 for one partition, and return the error code."""
    nodes = wire.compact_array(*[wire.i32(node) for node in replicas])
    partitions = wire.compact_array(wire.i32(index) + nodes + wire.NO_TAGS)
    topics = wire.compact_array(wire.compact_string(topic) + partitions + wire.NO_TAGS)
    reader = connection.request(wire.ALTER_PARTITION_REASSIGNMENTS, 0, wire.i32(30_000) + topics + wire.NO_TAGS)
    reader.i32()
    if (code := reader.i16()) != 0:
        return code
    reader.compact_bytes(), reader.uvarint(), reader.compact_bytes(), reader.uvarint(), reader.i32()
    return reader.i16()


def grow_topic(connection: wire.Connection, name: str, partitions: int) -> int:
    """Send CreatePartitions v0, and return the error code."""
    wanted = wire.string(name) + wire.i32(partitions) + wire.i32(-1)
    reader = connection.request(37, 0, wire.array(wanted) + wire.i32(30_000) + wire.i8(0))
    reader.i32(), reader.i32(), reader.string()
    return reader.i16()


class Node(Chronik):
    """One node of a cluster."""

    # Settings for the nodes that are created from now on, below their own. cluster_plugin.py sets them for each test.
    default_settings: ClassVar[dict[str, str]] = {}

    def __init__(self, binary: Path, directory: Path, node_id: int, kafka_port: int, peers: str) -> None:
        super().__init__(binary, directory / f"chronik-data-{node_id}", kafka_port)
        self.host = "localhost"
        self.node_id = node_id
        # The working directory is the default parent of the data directory.
        self.directory = self.working_directory = directory
        self._defaults = Node.default_settings
        self.log_path = directory / f"node-{node_id}.log"
        self.settings = {
            "CHRONIK_NODE_ID": str(node_id),
            "CHRONIK_CLUSTER_ENABLED": "true",
            "CHRONIK_CLUSTER_PEERS": peers,
        }

    def environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")}
        return {**inherited, "CHRONIK_KAFKA_PORT": str(self.port), **self._defaults, **self.settings}

    def pid(self) -> int:
        """Return the process id."""
        if self.process is None:
            raise AssertionError(f"node {self.node_id} was not started")
        return self.process.pid

    def connect(self, timeout_s: float = 30.0) -> wire.Connection:
        """A connection to this node and no other."""
        return wire.Connection(self.bootstrap, timeout_s)

    def metadata(self, topics: list[str] | None = None) -> Metadata:
        """Return this node's Metadata response."""
        with self.connect() as connection:
            return metadata(connection, topics)

    def unfenced_nodes(self) -> list[int]:
        """Return the unfenced nodes, according to this node. Metadata lists fenced nodes for a few seconds longer."""
        with self.connect() as connection:
            return unfenced_nodes(connection)

    def describe(self, topic: str) -> list[Described]:
        """Return this node's description of a topic's partitions, including their eligible leader replicas."""
        with self.connect() as connection:
            return describe_topic(connection, topic)

    def segment_files(self, topic: str, index: int) -> list[Path]:
        """The segments of a partition on this node's disk, the oldest first."""
        return sorted((self.data_dir / f"{topic}-{index}").glob("*.log"))

    def checkpoint_s(self) -> float:
        """Return when this node wrote its newest checkpoint, in seconds since the epoch."""
        paths = [path for path in self.data_dir.glob("chronik-checkpoint*") if path.suffix != ".tmp"]
        return max((path.stat().st_mtime for path in paths), default=0.0)

    def segments(self, topic: str, index: int) -> bytes:
        """Return the concatenated segment files of a partition on this node."""
        return b"".join(path.read_bytes() for path in self.segment_files(topic, index))

    def log(self) -> str:
        """Return the node's log output, across all restarts."""
        return self.log_path.read_text(errors="replace")

    def log_size(self) -> int:
        """Return the current size of the log output, for `log_since`."""
        return self.log_path.stat().st_size

    def log_since(self, position: int) -> str:
        """Return the log output from a position on."""
        with self.log_path.open("rb") as log:
            log.seek(position)
            return log.read().decode(errors="replace")


class Cluster:
    """Nodes that are configured as each other's peers."""

    def __init__(
        self,
        binary: Path,
        ids: list[int] | None = None,
        settings: dict[str, str] | None = None,
        host: str = "localhost",
        parent: Path | None = None,
    ) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="chronik-cluster-", dir=parent or CLUSTERS_IN))
        numbers = ids or [1, 2, 3]
        ports = free_ports(2 * len(numbers))
        self.kafka_ports, self.raft_ports = ports[: len(numbers)], ports[len(numbers) :]
        places = zip(numbers, self.kafka_ports, self.raft_ports, strict=True)
        named = "{0}@{3}:{1}:{2}" if ids else "{3}:{1}:{2}"
        self.peers = ",".join(named.format(*place, host) for place in places)
        self.nodes = [
            Node(binary, self.directory, number, port, self.peers)
            for number, port in zip(numbers, self.kafka_ports, strict=True)
        ]
        for node in self.nodes:
            node.settings |= settings or {}

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self.close(has_failed=kind is not None)

    def close(self, has_failed: bool = False) -> None:
        """Kill the nodes, check their logs and delete their data. `KEEP_CLUSTERS` keeps the data after a failure."""
        for node in self.nodes:
            node.kill()
        good = False
        try:
            # An earlier failure is more informative than a log check.
            if not has_failed:
                self.check_logs()
                good = True
        finally:
            if good or not os.environ.get("KEEP_CLUSTERS"):
                shutil.rmtree(self.directory, ignore_errors=True)
            else:
                print(f"# kept {self.directory}", flush=True)

    def start(self) -> None:
        """Start all nodes and wait until each responds."""
        for node in self.nodes:
            node.spawn()
        for node in self.nodes:
            # This also detects a node that has exited.
            node.wait_until_ready()
        self.wait_until_ready()

    def wait_until_ready(self) -> None:
        """Wait until every running node responds and sees all running nodes as unfenced."""
        for node in self.running():
            node.wait_until_ready()
        ids = sorted(node.node_id for node in self.running())
        for node in self.running():

            def sees_all(node: Node = node) -> bool:
                return node.unfenced_nodes() == ids

            eventually(f"node {node.node_id} sees {ids}", sees_all)

    def catch_up(self) -> None:
        """Wait until every running node has applied all acknowledged changes, because a client may contact any node."""
        catch_up([node.bootstrap for node in self.running()])

    @property
    def bootstrap(self) -> str:
        """The bootstrap servers: all nodes."""
        return ",".join(node.bootstrap for node in self.nodes)

    def stop(self) -> None:
        """Send SIGTERM to all nodes at once, and wait for them to exit."""
        for node in self.nodes:
            if node.process is not None and node.alive():
                node.process.terminate()
        for node in self.nodes:
            # Only wait here: a second signal would abort the graceful shutdown.
            if node.process is not None and (code := node.process.wait(timeout=STOP_TIMEOUT_S)) != 0:
                raise AssertionError(f"node {node.node_id} exited with code {code}\n{node.log_tail()}")

    def running(self) -> Iterator[Node]:
        """Return the running nodes."""
        return (node for node in self.nodes if node.alive())

    def leader(self) -> Node:
        """Return the leader of the metadata quorum, according to the nodes' log output."""
        newest: tuple[int, Node] | None = None
        for node in self.running():
            terms = [int(term) for term in re.findall(r"became leader at term (\d+)", node.log())]
            if terms and (newest is None or newest[0] < max(terms)):
                newest = (max(terms), node)
        if newest is None:
            raise AssertionError("the metadata quorum has no leader")
        return newest[1]

    def followers(self) -> list[Node]:
        """Return the running nodes other than the metadata leader."""
        leader = self.leader()
        return [node for node in self.running() if node is not leader]

    def check_logs(self) -> None:
        """Fail if a node has logged a forbidden message."""
        for node in self.nodes:
            if not node.log_path.exists():
                continue
            for words in FORBIDDEN:
                if words in node.log():
                    raise AssertionError(f"node {node.node_id} logged {words!r}\n{node.log_tail()}")


def await_same_segments(nodes: list[Node], topic: str, index: int) -> None:
    """Wait until the segments of these replicas are identical (REPL-3). No write may be in flight."""

    def are_equal() -> bool:
        copies = [node.segments(topic, index) for node in nodes]
        return len(copies[0]) > 0 and copies.count(copies[0]) == len(copies)

    eventually(f"the replicas of {topic}-{index} are the same", are_equal)


def write_everywhere(cluster: Cluster, topic: str, through: Node | None = None) -> None:
    """Produce a record to each partition, at the leader that one node reports, and wait for it on all replicas."""
    source = through or next(cluster.running())
    by_id = {node.node_id: node for node in cluster.nodes}

    def is_written(index: int) -> bool:
        # An unfenced node may not lead anything yet, and leadership may return to the preferred leader at any time.
        with await_leader(cluster, source, topic, index).connect() as connection:
            return wire.produce(connection, topic, wire.batch(b"value").encode(), partition=index, acks=-1)[0] == 0

    eventually(f"node {source.node_id} knows {topic}", lambda: source.metadata([topic]).topics[topic])
    for index, partition in enumerate(source.metadata([topic]).topics[topic]):
        eventually(f"{topic}-{index} is written to", partial(is_written, index))
        await_same_segments([by_id[node] for node in partition.replicas], topic, index)


def await_leader(cluster: Cluster, source: Node, topic: str, index: int) -> Node:
    """Wait until a node reports a partition's leader, and return it."""
    by_id = {node.node_id: node for node in cluster.nodes}
    return retried(
        lambda: by_id[source.metadata([topic]).topics[topic][index].leader],
        lambda error: isinstance(error, LookupError),
    )


def is_up(node: Node) -> bool:
    """Whether a node responds to requests."""
    with contextlib.suppress(OSError):
        return responds(node.host, node.port, 0.5)
    return False
