"""Three nodes with many partitions, under mixed load, through a kill, a rolling restart and a full disk.

The load is a producer that writes to every partition, a steady idempotent producer, bursts of large records,
transactions, a consumer group, a lagging consumer and slow consumers. No acknowledged record may be lost, each node's
resident memory must stay within `memory.bytes`, and only the node that a step affects may be fenced or lose its quorum
lease. There are 300 partitions, or 10,000 with `--long`.
"""

from __future__ import annotations

import contextlib
import re
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import confluent_kafka
import probes
import pytest
from mixed_load_clients import (
    BURST_RECORD_BYTES,
    RECORDS_PER_TRANSACTION,
    Client,
    Member,
    Position,
    Producer,
    SlowReader,
    Transactor,
    number_of,
)
from small_disk import SmallDisk

import log_messages
from checks import expect
from cluster import Cluster, Node, create_topics, eventually

pytestmark = [
    pytest.mark.suite("cluster-mixed-load"),
    pytest.mark.full,
    pytest.mark.heavy,
    # Beside other tests, a healthy node can wait so long for a core that it loses its lease.
    pytest.mark.last,
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]

PARTITIONS_PER_TOPIC = 100
BURSTS, BURST_PARTITIONS = "bursts", 12
STEADY, STEADY_PARTITIONS = "steady", 6
LEDGER, LEDGER_PARTITIONS = "ledger", 12
# Only a cluster that is stuck takes this long for a step.
STEP_TIMEOUT_S = 600.0
FENCED = re.compile(rf"broker (\d+){log_messages.BROKER_IS_FENCED}")


@dataclass(frozen=True)
class Size:
    """The size of a run."""

    partition_count: int
    memory_bytes: int
    records_per_burst: int
    burst_pause_s: float
    slow_readers_per_node: int


SHORT = Size(300, 256 << 20, 30, 2.0, 2)
LONG = Size(10_000, 512 << 20, 300, 10.0, 10)


def read_to_end(bootstrap: str, partitions: list[tuple[str, int]]) -> dict[Position, int]:
    """Return the numbers of all committed records, by position."""
    settings = {"bootstrap.servers": bootstrap, "group.id": "verifier", "enable.partition.eof": True}
    consumer = confluent_kafka.Consumer(settings | {"enable.auto.commit": False, "log_level": 0})
    consumer.assign([confluent_kafka.TopicPartition(topic, index, 0) for topic, index in partitions])
    found: dict[Position, int] = {}
    unfinished = set(partitions)

    def is_at_end() -> bool:
        for message in consumer.consume(1000, 0.2):
            if message.error() is None:
                found[message.topic(), message.partition(), message.offset()] = number_of(message)
            elif message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF:
                unfinished.discard((message.topic(), message.partition()))
        return not unfinished

    try:
        eventually("all partitions are read back", is_at_end, STEP_TIMEOUT_S)
    finally:
        consumer.close()
    return found


class Run:
    """A cluster with its clients."""

    def __init__(self, cluster: Cluster, size: Size) -> None:
        self.cluster, self.size = cluster, size
        topics = [f"wide-{number}" for number in range(size.partition_count // PARTITIONS_PER_TOPIC)]
        counts = dict.fromkeys(topics, PARTITIONS_PER_TOPIC)
        counts |= {STEADY: STEADY_PARTITIONS, BURSTS: BURST_PARTITIONS, LEDGER: LEDGER_PARTITIONS}
        with cluster.nodes[0].connect(STEP_TIMEOUT_S) as connection:
            for topic, count in counts.items():
                expect(f"creating {topic}", create_topics(connection, {topic: (count, 3)})[topic], (0, None))
        cluster.catch_up()
        bootstrap = cluster.bootstrap
        wide = [(topic, index) for topic in topics for index in range(PARTITIONS_PER_TOPIC)]
        bursts = [(BURSTS, index) for index in range(BURST_PARTITIONS)]
        steady = [(STEADY, index) for index in range(STEADY_PARTITIONS)]
        # librdkafka sends one request per partition, and with idempotence only five at a time to each node.
        self.wide = Producer(
            "wide producer", bootstrap, wide, count=len(wide) // 10, value_bytes=100, pause_s=0.25, is_idempotent=False
        )
        self.steady = Producer("steady producer", bootstrap, steady, count=20, value_bytes=100, pause_s=0.1)
        self.bursts = Producer(
            "burst producer",
            bootstrap,
            bursts,
            count=size.records_per_burst,
            value_bytes=BURST_RECORD_BYTES,
            pause_s=size.burst_pause_s,
        )
        self.transactor = Transactor(bootstrap, LEDGER, LEDGER_PARTITIONS)
        self.members = [Member(f"member {number}", bootstrap, "readers", topics) for number in range(2)]
        self.lagging = Member("lagging consumer", bootstrap, "lagging", [BURSTS], pause_s=1.0)
        slow = [
            SlowReader(f"slow consumer {number} of node {node.node_id}", node, BURSTS, BURST_PARTITIONS)
            for node in cluster.nodes
            for number in range(size.slow_readers_per_node)
        ]
        self.writers: list[Client] = [self.wide, self.steady, self.bursts, self.transactor]
        self.clients: list[Client] = [*self.writers, *self.members, self.lagging, *slow]
        self.peak_rss_bytes = 0

    def check_errors(self) -> None:
        """No client has seen an error that its library does not retry."""
        if errors := [error for client in self.clients for error in client.errors]:
            # Not an AssertionError, which `eventually` would retry.
            raise RuntimeError(f"{len(errors)} client errors, first: {errors[:3]}")

    def check_memory(self) -> None:
        """No running node has exceeded its memory setting."""
        for node in self.cluster.running():
            peak = node.memory_bytes()
            self.peak_rss_bytes = max(self.peak_rss_bytes, peak)
            if peak > self.size.memory_bytes:
                raise AssertionError(f"node {node.node_id} used {peak} bytes, and may use {self.size.memory_bytes}")

    def await_progress(self) -> None:
        """Wait until every partition accepts another record, and every kind of client makes progress."""
        sent_count = self.wide.sent_count + self.size.partition_count
        wanted = {client: client.progress + 1 for client in [*self.writers, *self.members, self.lagging]}
        wanted[self.wide] = sent_count

        def is_reached(client: Client) -> bool:
            self.check_errors()
            return client.progress >= wanted[client]

        try:
            for client in wanted:
                eventually(f"the {client.name} makes progress", partial(is_reached, client), STEP_TIMEOUT_S)
        except AssertionError as error:
            error.add_note("\n".join(client.describe() for client in wanted))
            raise

    def await_in_sync(self) -> None:
        """Wait for `/health/in-sync` on every node, as a rolling restart does."""
        for node in self.cluster.nodes:
            expect("the node has /health/in-sync", probes.await_in_sync(node, STEP_TIMEOUT_S), True)

    @contextlib.contextmanager
    def step(self, name: str, affected: Node | None = None) -> Iterator[None]:
        """Run a step after which all nodes are in sync again, and during which only `affected` may be fenced."""
        began = time.monotonic()
        positions = [node.log_size() for node in self.cluster.nodes]
        self.check_memory()
        yield
        self.await_in_sync()
        self.check_memory()
        healthy = {node.node_id for node in self.cluster.nodes if node is not affected}
        for node, position in zip(self.cluster.nodes, positions, strict=True):
            log = node.log_since(position)
            fenced = {int(node_id) for node_id in FENCED.findall(log)}
            expect(f"{name}: healthy nodes that node {node.node_id} fenced", fenced & healthy, set())
            if node is not affected:
                expect(
                    f"{name}: node {node.node_id} lost its quorum lease", log_messages.QUORUM_LEASE_LOST in log, False
                )
        print(f"# {name}: {time.monotonic() - began:.0f} s, peak RSS {self.peak_rss_bytes >> 20} MiB", flush=True)

    def kill(self, node: Node, role: str) -> None:
        """Kill a node, check that the others serve all partitions, and restart it."""
        with self.step(f"kill of {role}", node):
            node.kill()
            self.await_progress()
            node.start()

    def rolling_restart(self) -> None:
        """Restart each node gracefully."""
        for node in self.cluster.nodes:
            with self.step(f"restart of node {node.node_id}", node):
                expect(f"the exit code of node {node.node_id}", node.stop(), 0)
                node.start()
        self.await_progress()

    def full_disk(self, node: Node, disk: SmallDisk) -> None:
        """Fill a node's disk, check that the others serve all partitions, and free the space."""
        with self.step("full disk", node):
            disk.fill()
            eventually(
                "the node reports its full disk",
                lambda: probes.health(node, "ready").get("reason") == "disk_full",
                STEP_TIMEOUT_S,
            )
            self.await_progress()
            disk.empty()

    def stop(self, clients: list[Client]) -> None:
        """Stop clients and wait for them."""
        for client in clients:
            client.stopping.set()
        for client in clients:
            client.thread.join(STEP_TIMEOUT_S)
            expect(f"the {client.name} is still running", client.thread.is_alive(), False)
        self.check_errors()

    def await_read(self, members: list[Member], producer: Producer) -> None:
        """Wait until a group has read every record that was acknowledged to a producer."""
        unread = dict(producer.acknowledged)

        def has_read() -> bool:
            nonlocal unread
            self.check_errors()
            unread = {at: number for at, number in unread.items() if all(m.seen.get(at) != number for m in members)}
            return not unread

        try:
            eventually(f"the records of the {producer.name} are read", has_read, STEP_TIMEOUT_S)
        except AssertionError as error:
            partitions = {(topic, index) for topic, index, _ in unread}
            error.add_note(f"{len(unread)} records of {len(partitions)} partitions are unread: {sorted(unread)[:20]}")
            error.add_note("\n".join(member.describe() for member in members))
            raise

    def verify(self) -> None:
        """Compare the stored and the consumed records with the acknowledged ones."""
        self.stop(self.writers)
        self.lagging.pause_s = 0.0
        # The logs are checked first, so that a lost record is not reported as an unread one.
        for producer in (self.wide, self.steady, self.bursts):
            stored = read_to_end(self.cluster.bootstrap, producer.partitions)
            expect(f"records of the {producer.name}", len(producer.acknowledged), producer.sent_count)
            lost = producer.acknowledged.items() - stored.items()
            expect(f"lost records of the {producer.name}", sorted(lost)[:5], [])
            if producer.is_idempotent:
                expect(f"stored records of the {producer.name}", len(stored), producer.sent_count)
        self.await_read(self.members, self.wide)
        self.await_read([self.lagging], self.bursts)
        self.stop(self.clients)
        ledger = [(LEDGER, index) for index in range(LEDGER_PARTITIONS)]
        wanted = dict.fromkeys(self.transactor.committed, RECORDS_PER_TRANSACTION)

        def has_committed_records_only() -> bool:
            # The markers of the last transaction are written after its commit is acknowledged.
            expect("records by transaction", Counter(read_to_end(self.cluster.bootstrap, ledger).values()), wanted)
            return True

        eventually("read_committed returns the committed transactions", has_committed_records_only)
        self.check_memory()
        print(
            f"# verified {self.wide.sent_count + self.steady.sent_count} small records, "
            f"{self.bursts.sent_count} large records and {self.transactor.number} transactions",
            flush=True,
        )


@pytest.mark.privileged
def test_no_record_is_lost_through_kills_a_rolling_restart_and_a_full_disk(binary: Path, is_long: bool) -> None:
    size = LONG if is_long else SHORT
    settings = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_MEMORY_BYTES": str(size.memory_bytes)}
    with Cluster(binary, settings=settings) as cluster, contextlib.ExitStack() as stack:
        probes.enable(cluster.nodes)
        small = cluster.nodes[-1]
        disk = stack.enter_context(SmallDisk(small.data_dir))
        cluster.start()
        run = Run(cluster, size)
        with run.step("first records"):
            for client in run.clients:
                client.thread.start()
                stack.callback(client.stopping.set)
            run.await_progress()
        run.kill(cluster.followers()[0], "a follower")
        run.kill(cluster.leader(), "the controller")
        run.rolling_restart()
        run.full_disk(small, disk)
        with run.step("verification"):
            run.await_progress()
            run.verify()
