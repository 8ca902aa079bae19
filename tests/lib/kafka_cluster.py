"""Three Apache Kafka nodes in combined mode on loopback, for comparison with three Chronik nodes."""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path

from ports import free_ports

import wire
from cluster import Metadata, Node, metadata
from daemon import Kafka

DESCRIBE_QUORUM = 55
wire.FIRST_FLEXIBLE[DESCRIBE_QUORUM] = 0


def quorum_leader(connection: wire.Connection) -> int:
    """Return the leader of the metadata quorum, using DescribeQuorum v0."""
    partition = wire.i32(0) + wire.NO_TAGS
    topic = wire.compact_string("__cluster_metadata") + wire.compact_array(partition) + wire.NO_TAGS
    reader = connection.request(DESCRIBE_QUORUM, 0, wire.compact_array(topic) + wire.NO_TAGS)
    if (code := reader.i16()) != 0:
        raise AssertionError(f"DescribeQuorum: error {code}")
    reader.uvarint(), reader.compact_bytes(), reader.uvarint(), reader.i32(), reader.i16()
    return reader.i32()


class KafkaNode(Kafka):
    """One node that is broker and controller."""

    def __init__(self, libs: Path, directory: Path, node_id: int, port: int, voters: dict[int, int]) -> None:
        super().__init__(libs, directory / f"kafka-{node_id}", port)
        self.node_id = node_id
        self.controller_port = voters[node_id]
        self.voters = ",".join(f"{node}@127.0.0.1:{place}" for node, place in voters.items())

    def _properties(self) -> str:
        lines = super()._properties().splitlines()
        kept = [line for line in lines if not line.startswith(("node.id=", "controller.quorum.voters="))]
        return "\n".join([*kept, f"node.id={self.node_id}", f"controller.quorum.voters={self.voters}"])

    def connect(self, timeout_s: float = 30.0) -> wire.Connection:
        """A connection to this node."""
        return wire.Connection(self.bootstrap, timeout_s)

    def metadata(self, topics: list[str] | None = None) -> Metadata:
        """Return this node's Metadata response."""
        with self.connect() as connection:
            return metadata(connection, topics)

    def pid(self) -> int:
        """Return the process id."""
        if self.process is None:
            raise AssertionError(f"node {self.node_id} was not started")
        return self.process.pid


AnyNode = Node | KafkaNode


def find_coordinator(node: AnyNode, group: str) -> int:
    """Return the coordinator of a group according to a node (FindCoordinator v1), or -1."""
    with node.connect(5.0) as connection:
        reader = connection.request(wire.FIND_COORDINATOR, 1, wire.string(group) + wire.i8(0))
    reader.i32()
    code = reader.i16()
    reader.string()
    return reader.i32() if code == 0 else -1


class KafkaCluster:
    """A Kafka cluster of three nodes."""

    def __init__(self, libs: Path, configs: dict[str, str] | None = None, kind: type[KafkaNode] = KafkaNode) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="kafka-cluster-"))
        ports = free_ports(6)
        voters = dict(zip([1, 2, 3], ports[3:], strict=True))
        self.nodes = [kind(libs, self.directory, number, port, voters) for number, port in enumerate(ports[:3], 1)]
        for node in self.nodes:
            node.configs |= configs or {}

    def __enter__(self) -> KafkaCluster:
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            node.kill()
        shutil.rmtree(self.directory, ignore_errors=True)

    @property
    def bootstrap(self) -> str:
        """The bootstrap servers: all nodes."""
        return ",".join(node.bootstrap for node in self.nodes)

    def prepare(self) -> None:
        """Format the data directories. Chronik needs no such step, so benchmarks do not count it as startup time."""
        for node in self.nodes:
            node.prepare()

    def start(self) -> None:
        """Start all nodes and wait until each responds."""
        self.prepare()
        for node in self.nodes:
            node.spawn()
        for node in self.nodes:
            node.wait_until_ready()

    def leader(self) -> KafkaNode:
        """Return the leader of the metadata quorum."""
        for node in self.nodes:
            if node.alive():
                with node.connect() as connection:
                    leader = quorum_leader(connection)
                return next(node for node in self.nodes if node.node_id == leader)
        raise AssertionError("no node runs")
