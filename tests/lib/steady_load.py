"""A cluster grows from 3 nodes to 4, to 5 and shrinks back to 3 under a steady load.

An idempotent producer with `acks=all` writes at a fixed rate; a consumer and a group read the topic. One of the two
removed nodes is running and the other is dead. No record may be lost, duplicated or reordered, and no replica may move
once the cluster is balanced. Latencies are printed for the time before and during the reassignments.

`test_growing.py` runs this with a light load, and `growing_figures.py` as a benchmark.
"""

from __future__ import annotations

import contextlib
import json
import os
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import confluent_kafka
from consumers import NO_REBOOTSTRAP
from membership import add_node, await_removed, cli, start_with_http

from checks import expect
from cluster import Cluster, Node, create_topics, eventually

TOPIC, OLD = "flow", "old"
PARTITIONS = 6
RECORD_BYTES = 10_000
NUMBER_BYTES = 8
MEGABYTE = 1_000_000
QUEUE_BYTES = 1000 * MEGABYTE
# Retention per partition. The consumers never lag that far behind.
RETENTION_BYTES = 200 * MEGABYTE
# How long latencies are measured before any reassignment: about as long as a new node needs to get its share.
BEFORE_S = 60
SETTINGS = {
    "CHRONIK_MIN_INSYNC_REPLICAS": "2",
    # Delete old segments evenly, before and during the moves. At the default of 5 minutes, one phase would have 1,400
    # deletions.
    "CHRONIK_LOG_RETENTION_CHECK_INTERVAL_MS": "5000",
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    # A new node gets its share of replicas after this time, if it is less than a minute.
    "CHRONIK_CLUSTER_REPLACE_AFTER_MS": "3000",
}


@dataclass
class LoadOptions:
    """The size of a run."""

    # MB/s that the producer writes.
    rate: float = 2.0
    # Data that is written before the load starts.
    stored_mb: int = 20
    # How long no replica may move at the end.
    stable_s: float = 5.0

    def is_measured(self) -> bool:
        """Return whether latencies are meaningful. The short run replicates too little data for that."""
        return self.stored_mb > LoadOptions.stored_mb


class Worker:
    """A background thread that runs until it is stopped."""

    def __init__(self) -> None:
        self.errors: list[str] = []
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def run(self) -> None:
        """Do the work."""
        raise NotImplementedError

    def stop(self) -> None:
        """Stop the thread and wait for it."""
        self.stopping.set()
        self.thread.join(120)
        expect(f"{type(self).__name__} is still running", self.thread.is_alive(), False)


class Writer(Worker):
    """An idempotent producer that writes numbers at a steady rate, to each partition in turn."""

    def __init__(self, bootstrap: str, topic: str, megabytes_per_s: float, count_max: int = sys.maxsize) -> None:
        super().__init__()
        self.topic, self.count_max = topic, count_max
        self.per_s = megabytes_per_s * MEGABYTE / RECORD_BYTES
        self.settings = {
            "bootstrap.servers": bootstrap,
            "enable.idempotence": True,
            "linger.ms": 2,
            "queue.buffering.max.kbytes": QUEUE_BYTES // 1024,
        }
        # Half of the producer's queue, which would overflow if the cluster is slower than the rate.
        self.in_flight_max = QUEUE_BYTES // 2 // RECORD_BYTES
        self.sent_count = 0
        self.acknowledged_count = 0
        # When each record was sent, and how long it took.
        self.took_s: list[tuple[float, float]] = []

    def run(self) -> None:
        """Send the records that are due, until stopped."""
        producer = confluent_kafka.Producer(self.settings)
        padding = bytes(range(250)) * (RECORD_BYTES // 250)
        began = time.monotonic()
        while not self.stopping.is_set() and self.sent_count < self.count_max:
            due_count = min(int((time.monotonic() - began) * self.per_s), self.count_max)
            while self.sent_count < min(due_count, self.acknowledged_count + len(self.errors) + self.in_flight_max):
                self.send(producer, padding)
            producer.poll(0.005)
        if left := producer.flush(100):
            self.errors.append(f"{left} records have no delivery report")

    def send(self, producer: Any, padding: bytes) -> None:
        """Send the next number."""
        number, sent = self.sent_count, time.monotonic()
        self.sent_count += 1

        def on_delivery(error: Any, _message: Any) -> None:
            if error is not None:
                self.errors.append(str(error))
                return
            self.acknowledged_count += 1
            self.took_s.append((sent, time.monotonic() - sent))

        value = number.to_bytes(NUMBER_BYTES, "big") + padding[NUMBER_BYTES:]
        producer.produce(self.topic, value, partition=number % PARTITIONS, on_delivery=on_delivery)

    def sent_in(self, *spans: tuple[float, float]) -> list[tuple[float, float]]:
        """Return the records that were sent in these (start, end) intervals."""
        return [(sent, took) for sent, took in self.took_s if any(since <= sent < until for since, until in spans)]


def p99_ms(records: list[tuple[float, float]]) -> float:
    """Return the 99th percentile of the latencies."""
    took = sorted(took for _, took in records)
    return took[len(took) * 99 // 100] * 1000 if took else float("nan")


class Reader(Worker):
    """A consumer that verifies the order of records in each partition."""

    def __init__(self, bootstrap: str, topic: str, group: str | None) -> None:
        super().__init__()
        self.topic, self.group = topic, group
        self.settings = {
            "bootstrap.servers": bootstrap,
            "group.id": group or "unused",
            "auto.offset.reset": "earliest" if group else "error",
            "auto.commit.interval.ms": 500,
            "enable.auto.commit": group is not None,
            **NO_REBOOTSTRAP,
        }
        self.next_numbers: dict[int, int] = {}

    def share_progress_with(self, other: Reader) -> None:
        """Share the expected numbers with another member of the same group."""
        self.next_numbers = other.next_numbers

    def run(self) -> None:
        """Read until stopped."""
        consumer = confluent_kafka.Consumer(self.settings)
        if self.group is None:
            consumer.assign([confluent_kafka.TopicPartition(self.topic, index, 0) for index in range(PARTITIONS)])
        else:
            consumer.subscribe([self.topic])
        while not self.stopping.is_set():
            for message in consumer.consume(500, 0.1):
                if message.error() is None:
                    self.check_order(message.partition(), int.from_bytes(message.value()[:NUMBER_BYTES], "big"))
                elif message.error().code() == confluent_kafka.KafkaError._AUTO_OFFSET_RESET:
                    self.errors.append(str(message.error()))
        consumer.close()

    def check_order(self, partition: int, number: int) -> None:
        """Check that a number follows the last one of its partition. A group may read uncommitted records again."""
        wanted = self.next_numbers.get(partition, partition)
        if number > wanted or (number < wanted and self.group is None):
            self.errors.append(f"partition {partition}: got {number}, expected {wanted}")
        self.next_numbers[partition] = max(wanted, number + PARTITIONS)

    def read_count(self) -> int:
        """Return the number of distinct records read."""
        # A copy, since readers add partitions meanwhile.
        return sum((expected - partition) // PARTITIONS for partition, expected in self.next_numbers.copy().items())


@dataclass
class Phase:
    """A period with reassignments, or one without them for comparison."""

    name: str
    began: float = field(default_factory=time.monotonic)
    ended: float = 0.0
    # Times at which reassignments were in progress, and the final replica count of each node.
    moving_at: list[float] = field(default_factory=list)
    shares: list[int] = field(default_factory=list)

    def end(self) -> None:
        """End the phase."""
        self.ended = time.monotonic()

    def moves(self) -> tuple[float, float]:
        """Return when reassignments were first and last observed, or the whole phase if they were too quick."""
        return (self.moving_at[0], self.moving_at[-1]) if len(self.moving_at) > 1 else (self.began, self.ended)


def overview(node: Node) -> dict[str, Any]:
    """Return the body of `/cluster`."""
    with urllib.request.urlopen(
        f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/cluster", timeout=10
    ) as response:
        result: dict[str, Any] = json.loads(response.read())
    return result


def is_balanced(cluster: Cluster, ids: set[int], phase: Phase) -> bool:
    """Return whether these nodes' replica counts differ by at most one, and no reassignment is in progress."""
    # Polling more often would slow down the producer, which runs in this process.
    time.sleep(0.1)
    result = overview(next(cluster.running()))
    if result["moving_partitions"]:
        phase.moving_at.append(time.monotonic())
    phase.shares = held = [node["replicas"] for node in result["nodes"]]
    is_even = max(held) - min(held) <= 1
    return is_even and result["moving_partitions"] == 0 and {node["id"] for node in result["nodes"]} == ids


def await_rebalance(
    cluster: Cluster, ids: set[int], name: str, change: Callable[[], object], stored_mb: int = LoadOptions.stored_mb
) -> Phase:
    """Change the membership, and wait until the replicas are balanced over these nodes."""
    phase = Phase(name)
    change()
    eventually(f"{sorted(ids)} are balanced", lambda: is_balanced(cluster, ids, phase), 120 + stored_mb / 5)
    phase.end()
    return phase


def replica_sets(node: Node) -> dict[str, list[list[int]]]:
    """Return the replicas of all partitions, sorted, because leadership is rebalanced without copying data."""
    topics = node.metadata([TOPIC, OLD, "__consumer_offsets"]).topics
    return {name: [sorted(partition.replicas) for partition in partitions] for name, partitions in topics.items()}


def logged_moves(cluster: Cluster) -> int:
    """Return the number of reassignments that the controllers have logged as started."""
    return sum(node.log().count(" Reassigning ") for node in cluster.nodes)


def is_balancer_idle(cluster: Cluster) -> bool:
    """Return whether the balancer has nothing to do."""
    balance = overview(cluster.leader())["balance"]
    return balance is not None and balance["because"] is None and balance["moves_to_begin"] is None


def grow_and_shrink(cluster: Cluster, stored_mb: int) -> list[Phase]:
    """Grow from 3 nodes to 5, and shrink back."""
    phases = []
    for node_id in (4, 5):
        node = add_node(cluster, node_id)
        node.settings |= SETTINGS
        phases.append(
            await_rebalance(cluster, set(range(1, node_id + 1)), f"node {node_id} joins", node.spawn, stored_mb)
        )
    leaving, dying = cluster.nodes[1], cluster.nodes[4]

    def remove(node: Node) -> None:
        cli(cluster, "node", "remove", str(node.node_id), "--yes", "--no-wait")

    phases.append(await_rebalance(cluster, {1, 3, 4, 5}, "a running node leaves", lambda: remove(leaving), stored_mb))
    await_removed(leaving)
    expect("exit code", leaving.stop(), 0)
    dying.kill()
    phases.append(await_rebalance(cluster, {1, 3, 4}, "a dead node leaves", lambda: remove(dying), stored_mb))
    return phases


def print_latencies(writer: Writer, before: Phase, phases: list[Phase]) -> None:
    """Print the produce p99 before the moves and during each phase."""
    usual_ms = p99_ms(writer.sent_in((before.began, before.ended)))
    print(f"# {writer.sent_count} records; p99 before the moves: {usual_ms:.1f} ms")
    for phase in phases:
        since, until = phase.moves()
        during_ms = p99_ms(writer.sent_in((since, until)))
        print(f"# {phase.name}: p99 {during_ms:.1f} ms in {until - since:.1f} s; replicas by node: {phase.shares}")


@contextlib.contextmanager
def load(cluster: Cluster, megabytes_per_s: float) -> Iterator[Writer]:
    """Run a producer, a consumer and a group, then check that each record was acknowledged and read in order, once."""
    writer = Writer(cluster.bootstrap, TOPIC, megabytes_per_s)
    consumer = Reader(cluster.bootstrap, TOPIC, None)
    members = [Reader(cluster.bootstrap, TOPIC, "readers") for _ in range(2)]
    members[1].share_progress_with(members[0])
    workers: list[Worker] = [writer, consumer, *members]
    for worker in workers:
        worker.thread.start()
    eventually("the group reads", lambda: members[0].read_count() > 0)
    yield writer
    writer.stop()
    expect("every record is acknowledged", (writer.errors, writer.acknowledged_count), ([], writer.sent_count))
    eventually("every record is read", lambda: consumer.read_count() == members[0].read_count() == writer.sent_count)
    for worker in workers[1:]:
        worker.stop()
        expect("order violations", worker.errors[:5], [])


def read_again(cluster: Cluster, writer: Writer, stored_mb: int = LoadOptions.stored_mb) -> None:
    """Check that all records of a producer are stored once and in order."""
    again = Reader(",".join(node.bootstrap for node in cluster.running()), writer.topic, None)
    again.thread.start()
    eventually("old records are read", lambda: again.read_count() == writer.sent_count, 90 + stored_mb / 5)
    again.stop()
    expect("order violations", again.errors[:5], [])


def grow_and_shrink_under_load(binary: Path, options: LoadOptions) -> None:
    """Run the whole scenario."""
    with Cluster(binary, settings=SETTINGS) as cluster:
        start_with_http(cluster)
        with cluster.nodes[0].connect() as connection:
            created = create_topics(connection, {TOPIC: (PARTITIONS, 3), OLD: (PARTITIONS, 3)})
        expect("CreateTopics", [code for code, _ in created.values()], [0, 0])
        retention = f"retention.bytes={RETENTION_BYTES}"
        # All replicas roll and sync together, every 3 s at 20 MB/s: the time before the moves has several rolls too.
        cli(cluster, "config", "set", retention, "segment.bytes=10000000", "--topic", TOPIC, "--yes")
        old = Writer(cluster.bootstrap, OLD, 200, options.stored_mb * MEGABYTE // RECORD_BYTES)
        old.thread.start()
        old.thread.join(600)
        expect("old records are written", (old.errors, old.acknowledged_count), ([], old.count_max))
        if options.is_measured():
            # Sync now, or the kernel would write the old records during the measurement.
            os.sync()
        with load(cluster, options.rate) as writer:
            if options.is_measured():
                # Until retention deletes as much as is written.
                time.sleep(RETENTION_BYTES * PARTITIONS / (options.rate * MEGABYTE))
            before = Phase("before")
            time.sleep(BEFORE_S if options.is_measured() else 2.0)
            before.end()
            phases = grow_and_shrink(cluster, options.stored_mb)
            eventually("the balancer is idle", lambda: is_balancer_idle(cluster))
            settled, begun_count = replica_sets(cluster.nodes[0]), logged_moves(cluster)
            expect("the moves so far are logged", begun_count > 0, True)
            time.sleep(options.stable_s)
            expect("the replicas are unchanged", replica_sets(cluster.nodes[0]), settled)
            expect("number of logged moves", logged_moves(cluster), begun_count)
            eventually("the balancer stays idle", lambda: is_balancer_idle(cluster))
        read_again(cluster, old, options.stored_mb)
        print_latencies(writer, before, phases)
        print(f"# no replica moved in the following {options.stable_s:.0f} s", flush=True)
