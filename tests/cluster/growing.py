"""A cluster goes from 3 nodes to 4, to 5 and back to 3 under a steady load, and applications notice nothing of it.

growing.py --binary target/release/chronik-server                               short, with little load
growing.py --binary target/release/chronik-server --rate 20 --old 2000 --calm 600    what a release is to show

An idempotent producer with acks=all writes at a steady rate, a consumer follows it, and a group reads the same. Of the
two nodes that go one lives and one has died. No record may be lost, doubled or out of order, and in the end nothing
moves any more. Prints how long records took before anything moved, while partitions did, and in each minute after.
"""

from __future__ import annotations

import argparse
import bisect
import contextlib
import importlib
import json
import math
import os
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import elastic

import report
import wire
from cluster import Cluster, Node, create_topics, eventually, reassign
from report import expect

TOPIC, OLD = "flow", "old"
PARTITIONS = 6
RECORD_BYTES = 10_000
NUMBER_BYTES = 8
MEGABYTE = 1_000_000
QUEUE_BYTES = 1000 * MEGABYTE
# How much of a partition is kept: a follower of the load is never that far behind.
RETENTION_BYTES = 200 * MEGABYTE
# How long latencies are measured before anything moves: about as long as a node takes to get its share.
BEFORE_S = 60
# How often the steal of the host is read.
STEAL_EVERY_S = 0.05
SETTINGS = {
    "CHRONIK_MIN_INSYNC_REPLICAS": "2",
    # Old segments go evenly, before and during the moves. Every 5 minutes, one phase would have 1,400 deletions.
    "CHRONIK_LOG_RETENTION_CHECK_INTERVAL_MS": "5000",
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    # Nodes that join get their share after as long as this, where that is less than a minute.
    "CHRONIK_CLUSTER_REPLACE_AFTER_MS": "3000",
}


@dataclass
class Options:
    """What is asked for."""

    # Megabytes a second, megabytes that are there before, and seconds of calm at the end.
    rate: float = 2.0
    old: int = 20
    calm: float = 5.0

    def is_measured(self) -> bool:
        """Whether latencies are of interest: the short run copies too little for that."""
        return self.old > Options.old


OPTIONS = Options()


class Worker:
    """Something that goes on until it is told to stop."""

    def __init__(self) -> None:
        self.kafka: Any = importlib.import_module("confluent_kafka")
        self.errors: list[str] = []
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def run(self) -> None:
        """What it does."""
        raise NotImplementedError

    def stop(self) -> None:
        """Let it come to its end."""
        self.stopping.set()
        self.thread.join(120)
        expect(f"{type(self).__name__} has ended", self.thread.is_alive(), False)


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
        # Half of what the producer's queue holds: a cluster that is slower than the rate would have it overflow.
        self.unanswered_max = QUEUE_BYTES // 2 // RECORD_BYTES
        self.sent_count = 0
        self.acknowledged_count = 0
        # When each record was sent, and how long it took.
        self.took_s: list[tuple[float, float]] = []

    def run(self) -> None:
        """Send as many records as are due, again and again."""
        producer = self.kafka.Producer(self.settings)
        padding = bytes(range(250)) * (RECORD_BYTES // 250)
        began = time.monotonic()
        while not self.stopping.is_set() and self.sent_count < self.count_max:
            due_count = min(int((time.monotonic() - began) * self.per_s), self.count_max)
            while self.sent_count < min(due_count, self.acknowledged_count + len(self.errors) + self.unanswered_max):
                self.send(producer, padding)
            producer.poll(0.005)
        if left := producer.flush(100):
            self.errors.append(f"{left} records have no outcome")

    def send(self, producer: Any, padding: bytes) -> None:
        """Send the next number."""
        number, sent = self.sent_count, time.monotonic()
        self.sent_count += 1

        def told(error: Any, _message: Any) -> None:
            if error is not None:
                self.errors.append(str(error))
                return
            self.acknowledged_count += 1
            self.took_s.append((sent, time.monotonic() - sent))

        value = number.to_bytes(NUMBER_BYTES, "big") + padding[NUMBER_BYTES:]
        producer.produce(self.topic, value, partition=number % PARTITIONS, on_delivery=told)

    def sent_in(self, *spans: tuple[float, float]) -> list[tuple[float, float]]:
        """The records that were sent in these times, each a beginning and an end."""
        return [(sent, took) for sent, took in self.took_s if any(since <= sent < until for since, until in spans)]


def p99_ms(records: list[tuple[float, float]]) -> float:
    """What 99 of 100 records took at the most."""
    took = sorted(took for _, took in records)
    return took[len(took) * 99 // 100] * 1000 if took else float("nan")


class Reader(Worker):
    """A consumer that holds each record against the one before it."""

    def __init__(self, bootstrap: str, topic: str, group: str | None) -> None:
        super().__init__()
        self.topic, self.group = topic, group
        self.settings = {
            "bootstrap.servers": bootstrap,
            "group.id": group or "nobody",
            "auto.offset.reset": "earliest" if group else "error",
            "auto.commit.interval.ms": 500,
            "enable.auto.commit": group is not None,
        }
        self.next_numbers: dict[int, int] = {}

    def follow(self, other: Reader) -> None:
        """Read in one group with another: what one has read the other goes on from."""
        self.next_numbers = other.next_numbers

    def run(self) -> None:
        """Read until told to stop."""
        consumer = self.kafka.Consumer(self.settings)
        if self.group is None:
            consumer.assign([self.kafka.TopicPartition(self.topic, index, 0) for index in range(PARTITIONS)])
        else:
            consumer.subscribe([self.topic])
        while not self.stopping.is_set():
            for message in consumer.consume(500, 0.1):
                if message.error() is None:
                    self.take(message.partition(), int.from_bytes(message.value()[:NUMBER_BYTES], "big"))
                elif message.error().code() == self.kafka.KafkaError._AUTO_OFFSET_RESET:
                    self.errors.append(str(message.error()))
        consumer.close()

    def take(self, partition: int, number: int) -> None:
        """Each number follows the last one of its partition. Groups may get again what was not committed."""
        wanted = self.next_numbers.get(partition, partition)
        if number > wanted or (number < wanted and self.group is None):
            self.errors.append(f"partition {partition}: {number} came where {wanted} was to come")
        self.next_numbers[partition] = max(wanted, number + PARTITIONS)

    def read_count(self) -> int:
        """How many records were read, those that came again aside."""
        # A copy, since readers add partitions meanwhile.
        return sum((following - partition) // PARTITIONS for partition, following in self.next_numbers.copy().items())


def stolen_s() -> float:
    """For how long the host of this machine has taken its cores so far, for each core."""
    ticks = int(Path("/proc/stat").read_text().split()[8])
    return ticks / os.sysconf("SC_CLK_TCK") / (os.cpu_count() or 1)


class Steals(Worker):
    """Notes when the host has taken a core: one percent of steal, in a few pauses, decides a p99 by itself."""

    def __init__(self) -> None:
        super().__init__()
        self.seen_at: list[float] = []

    def run(self) -> None:
        """Read the steal until told to stop."""
        known_s = stolen_s()
        while not self.stopping.wait(STEAL_EVERY_S):
            if known_s < (now_s := stolen_s()):
                known_s = now_s
                self.seen_at.append(time.monotonic())

    def spared(self, records: list[tuple[float, float]]) -> list[tuple[float, float]]:
        """The records near whose sending no steal was seen. How long they took plays no part, or slow ones would go."""

        def seen_before(moment: float) -> int:
            return bisect.bisect(self.seen_at, moment)

        near_s = 2 * STEAL_EVERY_S
        return [(sent, took) for sent, took in records if seen_before(sent - near_s) == seen_before(sent + near_s)]


@dataclass
class Phase:
    """A time in which partitions moved, or one without moves to compare it with."""

    name: str
    began: float = field(default_factory=time.monotonic)
    ended: float = 0.0
    # When partitions were seen on their way, and the replicas of each node in the end.
    moving_at: list[float] = field(default_factory=list)
    shares: list[int] = field(default_factory=list)
    stolen_before_s: float = field(default_factory=stolen_s)
    # Latencies of two phases compare where this is alike.
    stolen_percent: float = 0.0

    def end(self) -> None:
        """Note that it is over."""
        self.ended = time.monotonic()
        self.stolen_percent = 100 * (stolen_s() - self.stolen_before_s) / (self.ended - self.began)

    def moves(self) -> tuple[float, float]:
        """When partitions were first and last seen on their way; the whole phase where they were too quick for that."""
        return (self.moving_at[0], self.moving_at[-1]) if len(self.moving_at) > 1 else (self.began, self.ended)


def overview(node: Node) -> dict[str, Any]:
    """What a node says at /cluster."""
    with urllib.request.urlopen(f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/cluster", timeout=10) as answer:
        told: dict[str, Any] = json.loads(answer.read())
    return told


def is_shared(cluster: Cluster, ids: set[int], phase: Phase) -> bool:
    """Whether these nodes have equal shares of everything, or one more, and nothing moves."""
    # Asking more often would slow down the producer, which runs in this process.
    time.sleep(0.1)
    told = overview(next(cluster.running()))
    if told["moving_partitions"]:
        phase.moving_at.append(time.monotonic())
    phase.shares = held = [node["replicas"] for node in told["nodes"]]
    is_even = max(held) - min(held) <= 1
    return is_even and told["moving_partitions"] == 0 and {node["id"] for node in told["nodes"]} == ids


def moved(cluster: Cluster, ids: set[int], name: str, change: Callable[[], object]) -> Phase:
    """Change who belongs to the cluster, and wait until these nodes share everything."""
    phase = Phase(name)
    change()
    eventually(f"{sorted(ids)} share everything", lambda: is_shared(cluster, ids, phase), 120 + OPTIONS.old / 5)
    phase.end()
    return phase


def holders(node: Node) -> dict[str, list[list[int]]]:
    """Who holds the partitions of all topics, in whatever order: leads are evened out without a copy."""
    topics = node.metadata([TOPIC, OLD, "__consumer_offsets"]).topics
    return {name: [sorted(partition.replicas) for partition in partitions] for name, partitions in topics.items()}


def logged_moves(cluster: Cluster) -> int:
    """How many moves the controllers have logged as begun."""
    return sum(node.log().count(" moves from ") for node in cluster.nodes)


def is_calm(cluster: Cluster) -> bool:
    """Whether the controller is about nothing."""
    balance = overview(cluster.leader())["balance"]
    return balance is not None and balance["because"] is None and balance["moves_to_begin"] is None


def grow_and_shrink(cluster: Cluster) -> list[Phase]:
    """From 3 nodes to 5, and back."""
    phases = []
    for node_id in (4, 5):
        newcomer = elastic.newcomer(cluster, node_id)
        newcomer.settings |= SETTINGS
        phases.append(moved(cluster, set(range(1, node_id + 1)), f"node {node_id} joins", newcomer.spawn))
    leaving, dying = cluster.nodes[1], cluster.nodes[4]

    def remove(node: Node) -> None:
        elastic.tool(cluster, "node", "remove", str(node.node_id), "--yes", "--no-wait")

    phases.append(moved(cluster, {1, 3, 4, 5}, "a living node leaves", lambda: remove(leaving)))
    elastic.is_removed(leaving)
    expect("exit code", leaving.stop(), 0)
    dying.kill()
    phases.append(moved(cluster, {1, 3, 4}, "a dead node leaves", lambda: remove(dying)))
    return phases


def rest(seconds: float) -> list[Phase]:
    """Let time go by, in phases as long as the one before the moves."""
    phases = []
    for since_s in range(0, math.ceil(seconds), BEFORE_S):
        phases.append(phase := Phase(f"from {since_s} s after the moves"))
        time.sleep(min(seconds - since_s, BEFORE_S))
        phase.end()
    return phases


def tell(writer: Writer, before: Phase, phases: list[Phase], after: list[Phase], steals: Steals) -> None:
    """How long records took. The phases after the moves show what the host alone does to that."""
    usual = writer.sent_in((before.began, before.ended))
    usual_ms = p99_ms(usual)
    print(
        f"# {writer.sent_count} records; 99 of 100 took {usual_ms:.1f} ms at the most before, "
        f"with {before.stolen_percent:.0f} % steal"
    )
    for phase in phases:
        since, until = phase.moves()
        during_ms = p99_ms(writer.sent_in((since, until)))
        print(
            f"# {phase.name}: {during_ms:.1f} ms ({during_ms / usual_ms:.1f} times; goal: 2) "
            f"in {until - since:.1f} s of moves, with {phase.stolen_percent:.0f} % steal; "
            f"replicas by node: {phase.shares}"
        )
    during = writer.sent_in(*(phase.moves() for phase in phases))
    print(f"# during all copies: {p99_ms(during):.1f} ms ({p99_ms(during) / usual_ms:.1f} times; goal: 2)")
    spared_usual, spared = steals.spared(usual), steals.spared(during)
    print(
        f"# of the {len(spared_usual) / max(len(usual), 1):.0%} and {len(spared) / max(len(during), 1):.0%} of "
        f"records that met no steal: {p99_ms(spared_usual):.1f} ms before, and {p99_ms(spared):.1f} ms during all "
        f"copies ({p99_ms(spared) / p99_ms(spared_usual):.1f} times)"
    )
    for phase in after:
        after_ms = p99_ms(writer.sent_in((phase.began, phase.ended)))
        print(
            f"# {phase.name}: {after_ms:.1f} ms ({after_ms / usual_ms:.1f} times), "
            f"with {phase.stolen_percent:.0f} % steal"
        )
    print(f"# no replica has moved in the {OPTIONS.calm:.0f} s after", flush=True)


@contextlib.contextmanager
def load(cluster: Cluster, megabytes_per_s: float) -> Iterator[Writer]:
    """A producer, a consumer and a group. Afterwards each record has been acknowledged, and read once and in order."""
    writer = Writer(cluster.bootstrap, TOPIC, megabytes_per_s)
    follower = Reader(cluster.bootstrap, TOPIC, None)
    members = [Reader(cluster.bootstrap, TOPIC, "readers") for _ in range(2)]
    members[1].follow(members[0])
    workers: list[Worker] = [writer, follower, *members]
    for worker in workers:
        worker.thread.start()
    eventually("the group reads", lambda: members[0].read_count() > 0)
    yield writer
    writer.stop()
    expect("every record is acknowledged", (writer.errors, writer.acknowledged_count), ([], writer.sent_count))
    eventually("all is read", lambda: follower.read_count() == members[0].read_count() == writer.sent_count)
    for worker in workers[1:]:
        worker.stop()
        expect("each record came once and in order", worker.errors[:5], [])


def read_again(cluster: Cluster, writer: Writer) -> None:
    """All that a producer has written is there, once and in order."""
    again = Reader(",".join(node.bootstrap for node in cluster.running()), writer.topic, None)
    again.thread.start()
    eventually("old records are read", lambda: again.read_count() == writer.sent_count, 90 + OPTIONS.old / 5)
    again.stop()
    expect("they are as they were", again.errors[:5], [])


def a_cluster_grows_and_shrinks_under_load() -> None:
    with Cluster(elastic.WHAT["binary"], settings=SETTINGS) as cluster:
        elastic.start_with_http(cluster)
        with cluster.nodes[0].connect() as connection:
            made = create_topics(connection, {TOPIC: (PARTITIONS, 3), OLD: (PARTITIONS, 3)})
        expect("the topics are made", [code for code, _ in made.values()], [0, 0])
        retention = f"retention.bytes={RETENTION_BYTES}"
        # All replicas roll and sync together, every 3 s at 20 MB/s: the time before the moves has several rolls too.
        elastic.tool(cluster, "config", "set", retention, "segment.bytes=10000000", "--topic", TOPIC, "--yes")
        old = Writer(cluster.bootstrap, OLD, 200, OPTIONS.old * MEGABYTE // RECORD_BYTES)
        old.thread.start()
        old.thread.join(600)
        expect("old records are written", (old.errors, old.acknowledged_count), ([], old.count_max))
        if OPTIONS.is_measured():
            # Old records are on the disk: the kernel would write them in the middle of what is measured.
            os.sync()
        steals = Steals()
        steals.thread.start()
        with load(cluster, OPTIONS.rate) as writer:
            if OPTIONS.is_measured():
                # Until retention deletes as much as is written.
                time.sleep(RETENTION_BYTES * PARTITIONS / (OPTIONS.rate * MEGABYTE))
            before = Phase("before")
            time.sleep(BEFORE_S if OPTIONS.is_measured() else 2.0)
            before.end()
            phases = grow_and_shrink(cluster)
            eventually("the controller is about nothing", lambda: is_calm(cluster))
            settled, begun_count = holders(cluster.nodes[0]), logged_moves(cluster)
            expect("the moves so far are logged", begun_count > 0, True)
            after = rest(OPTIONS.calm)
            expect("nothing moves any more", holders(cluster.nodes[0]), settled)
            expect("nor has anything moved there and back", logged_moves(cluster), begun_count)
            eventually("nor is anything to", lambda: is_calm(cluster))
        steals.stop()
        read_again(cluster, old)
        tell(writer, before, phases, after, steals)


def metrics(node: Node) -> dict[str, float]:
    """What a node's metrics say of moves."""
    with urllib.request.urlopen(f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/metrics", timeout=10) as answer:
        lines = answer.read().decode().splitlines()
    samples = (line.rsplit(" ", 1) for line in lines if line.startswith(("chronik_move", "kafka_server_replicam")))
    return {name: float(value) for name, value in samples}


def what_moves_is_told() -> None:
    """An operator moves a partition of 2 MB from node 3 to node 4, at first at 10 kB a second."""
    settings = {"CHRONIK_CLUSTER_MOVE_BYTES_PER_SECOND": "10000"}
    with Cluster(elastic.WHAT["binary"], ids=[1, 2, 3, 4], settings=settings) as cluster:
        elastic.start_with_http(cluster)
        leader = cluster.nodes[0]
        with leader.connect() as connection:
            expect("the topic is made", create_topics(connection, {OLD: (1, 1)})[OLD][0], 0)
        eventually("it is moved to the first three", lambda: put(cluster, [1, 2, 3]))
        with leader.connect() as connection:
            for _ in range(40):
                expect("written", wire.produce(connection, OLD, wire.batch(b"x" * 50_000).encode(), acks=-1)[0], 0)
        begun, operator = 'chronik_moves{begun_by="cluster"}', 'chronik_moves{begun_by="operator"}'
        left, led = "chronik_move_bytes_left", "kafka_server_replicamanager_reassigningpartitions"
        expect("nothing moves", [metrics(leader)[name] for name in (begun, operator, left, led)], [0.0] * 4)
        with leader.connect() as connection:
            expect("it is to move", reassign(connection, OLD, 0, [1, 2, 4]), 0)
        eventually("all know", lambda: all(overview(node)["moving_partitions"] == 1 for node in cluster.nodes))
        eventually("the leader knows how much is left", lambda: overview(leader)["moves"][0]["bytes_left"])
        move = overview(leader)["moves"][0]
        bytes_left = move.pop("bytes_left")
        expect("between", 0 < bytes_left <= 40 * 51_000, True)
        told = {"topic": OLD, "partition": 0, "from": [1, 2, 3], "to": [1, 2, 4], "copying_to": [4]}
        expect("the move", move, told | {"is_automatic": False})
        found = metrics(leader)
        expect("counts", [found[begun], found[operator], found[led], found[left] > 0], [0.0, 1.0, 1.0, True])
        expect("another leads none that moves", metrics(cluster.nodes[1])[led], 0.0)
        elastic.tool(cluster, "config", "set", "cluster.move.bytes.per.second=50000000", "--yes")
        eventually("it has moved", lambda: overview(leader)["moving_partitions"] == 0)
        expect("nothing moves any more", [metrics(leader)[name] for name in (operator, left, led)], [0.0] * 3)


def put(cluster: Cluster, replicas: list[int]) -> bool:
    """Whether these hold the old records, the first as their leader; has them do so."""
    partition = cluster.nodes[0].metadata([OLD]).topics[OLD][0]
    if (partition.replicas, sorted(partition.isr), partition.leader) == (replicas, sorted(replicas), replicas[0]):
        return True
    with cluster.nodes[0].connect() as connection:
        reassign(connection, OLD, 0, replicas)
    return False


CASES = [a_cluster_grows_and_shrinks_under_load, what_moves_is_told]


def main() -> int:
    """Run the cases that are asked for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=str(elastic.WHAT["binary"]))
    parser.add_argument("only", nargs="?", default="")
    parser.add_argument("--rate", type=float, default=OPTIONS.rate, help="megabytes a second")
    parser.add_argument("--old", type=int, default=OPTIONS.old, help="megabytes that are there before")
    parser.add_argument("--calm", type=float, default=OPTIONS.calm, help="seconds in which nothing may move in the end")
    options = parser.parse_args()
    elastic.WHAT["binary"] = Path(options.binary).resolve()
    # The producer shares the interpreter with the consumers and with the looks at moves, and would wait 5 ms for each.
    sys.setswitchinterval(0.0005)
    OPTIONS.rate, OPTIONS.old, OPTIONS.calm = options.rate, options.old, options.calm
    named = [(case.__name__.replace("_", " "), case) for case in CASES]
    return report.run(named, options.only.replace("_", " "))


if __name__ == "__main__":
    sys.exit(main())
