"""Benchmarks of cluster changes: reassignment pauses, joining, re-replication, and 500 changes under load.

    elastic_figures.py --binary target/release/chronik-server [NAME] [--rounds 10] [--changes 500] [--rate 0.3]

Times are printed with their goals and never fail the run. A lost, duplicated or reordered record does.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import itertools
import os
import random
import statistics
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import membership
import steady_load
from steady_load import PARTITIONS, TOPIC

import wire
from checks import expect, unwind_when_terminated
from cluster import Cluster, Node, await_leader, create_topics, eventually, reassign

OPTIONS = argparse.Namespace()
# Records are written for this long after a change, to include its last pause.
AFTER_S = 0.1
# Between a join and the next removal.
MOVES_PER_NODE, CANCELS_PER_NODE = 52, 15


@contextlib.contextmanager
def started(count: int, partitions: int, settings: dict[str, str] | None = None) -> Iterator[Cluster]:
    """Start `count` nodes and create a topic with three replicas."""
    with Cluster(OPTIONS.binary, list(range(1, count + 1)), settings) as cluster:
        membership.start_with_http(cluster)
        membership.create_and_write(cluster, TOPIC, partitions, 3, cluster.nodes[0])
        yield cluster


def print_result(what: str, seconds: list[float], goal_ms: int | None = None) -> None:
    """Print the median and the maximum of a measurement."""
    goal = f" (goal: {goal_ms} ms)" if goal_ms else ""
    median_ms, worst_ms = statistics.median(seconds) * 1000, max(seconds) * 1000
    print(f"# {what}: median {median_ms:.1f} ms, worst {worst_ms:.1f} ms of {len(seconds)}{goal}", flush=True)


def replicas(cluster: Cluster, index: int) -> list[int]:
    """Return the replicas of a partition according to the first node."""
    return cluster.nodes[0].metadata([TOPIC]).topics[TOPIC][index].replicas


def move(cluster: Cluster, index: int, target: list[int], is_cancelled: bool = False) -> None:
    """Start a reassignment and wait until it has ended."""
    with cluster.nodes[0].connect() as connection:
        expect(f"reassign {TOPIC}-{index} to {target}", reassign(connection, TOPIC, index, target), 0)
    if is_cancelled:
        membership.cli(cluster, "move", "cancel", TOPIC, "--yes")
    eventually(f"the reassignment of {TOPIC}-{index} ends", lambda: len(replicas(cluster, index)) == len(target))


def longest_pause(cluster: Cluster, change: Callable[[], object]) -> float:
    """Return the longest time between two acknowledgements of partition 0 during a change.

    The producer sends one record at a time with `acks=all`, and tries the next node immediately after an error.
    """
    record = wire.batch(b"value").encode()
    with contextlib.ExitStack() as stack:
        ring = itertools.cycle([stack.enter_context(node.connect()) for node in cluster.running()])
        connection = next(ring)

        def write() -> float:
            nonlocal connection
            deadline = time.monotonic() + 60
            while time.monotonic() < deadline:
                with contextlib.suppress(OSError, wire.Closed):
                    if wire.produce(connection, TOPIC, record, acks=-1)[0] == 0:
                        return time.monotonic()
                connection = next(ring)
            raise AssertionError("no node accepts a record")

        times = [write()]
        pool = stack.enter_context(ThreadPoolExecutor(1))
        changed, watched = pool.submit(change), pool.submit(time.sleep, AFTER_S)
        while not watched.done():
            times.append(write())
        changed.result()
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def pauses_of_a_move() -> None:
    """Measure from the start of a reassignment until after its end."""
    with started(4, 1) as cluster:

        def pause(position: int) -> float:
            target = replicas(cluster, 0)
            (target[position],) = {1, 2, 3, 4} - set(target)
            return longest_pause(cluster, lambda: move(cluster, 0, target))

        rounds = range(OPTIONS.rounds)
        print_result("pause without a move", [longest_pause(cluster, lambda: None) for _ in rounds])
        print_result("pause of a move whose leader stays", [pause(2) for _ in rounds], 10)
        print_result("pause of a move whose leader changes", [pause(0) for _ in rounds], 100)


def pause_when_the_controller_is_removed() -> None:
    with started(4, 1) as cluster:
        controller = str(cluster.leader().node_id)
        pause = longest_pause(cluster, lambda: membership.cli(cluster, "node", "remove", controller, "--yes"))
        print_result("pause while the controller is removed", [pause], 100)


def time_until(node: Node, what: str, is_done: Callable[[], object]) -> float:
    """Start a node and return the seconds until a condition holds."""
    began = time.monotonic()
    node.spawn()
    eventually(what, is_done)
    return time.monotonic() - began


def start_of_an_empty_node() -> None:
    with started(3, PARTITIONS) as cluster:

        def join(node: Node) -> float:
            took = time_until(node, "the node is ready", lambda: membership.readiness(node)["status"] == "ready")
            node.kill()
            membership.cli(cluster, "node", "remove", str(node.node_id), "--yes")
            return took

        print_result(
            "start to ready", [join(membership.add_node(cluster, 4 + number)) for number in range(OPTIONS.rounds)], 2000
        )


def refusal_of_an_unreachable_node() -> None:
    """The node advertises one address of the loopback, and binds another."""
    with started(3, 1) as cluster:

        def refuse(node: Node) -> float:
            node.settings |= {"CHRONIK_ADVERTISE": "127.0.0.2", "CHRONIK_BIND": "127.0.0.1"}
            took = time_until(node, "the node exits", lambda: not node.alive())
            membership.await_exit_with(node, f"does not reach node {node.node_id} at 127.0.0.2")
            return took

        print_result(
            "start to refusal", [refuse(membership.add_node(cluster, 4 + number)) for number in range(3)], 5000
        )


def first_record_during_initial_sync() -> None:
    """A node replicates 100 partitions at 1 MB/s, while new topics with a replica on it are created."""
    with started(3, 1, {"CHRONIK_CLUSTER_MOVE_BYTES_PER_SECOND": "1000000"}) as cluster:
        first = cluster.nodes[0]

        def first_record(topic: str) -> float:
            with first.connect() as connection:
                expect("CreateTopics", create_topics(connection, {topic: (1, 3)})[topic][0], 0)
            cluster.catch_up()
            with await_leader(cluster, first, topic, 0).connect() as connection:
                began = time.monotonic()
                expect("produce", wire.produce(connection, topic, wire.batch(b"value").encode(), acks=-1)[0], 0)
                return time.monotonic() - began

        with first.connect() as connection:
            expect("CreateTopics", create_topics(connection, {steady_load.OLD: (100, 1)})[steady_load.OLD][0], 0)
        cluster.catch_up()
        records = wire.batch(bytes(900_000)).encode()
        for index in range(100):
            with await_leader(cluster, first, steady_load.OLD, index).connect() as connection:
                expect("produce", wire.produce(connection, steady_load.OLD, records, partition=index, acks=-1)[0], 0)
        os.sync()
        print_result("first record of a topic", [first_record(f"before-{number}") for number in range(OPTIONS.rounds)])
        with first.connect() as connection:
            for index in range(100):
                expect("AlterPartitionReassignments", reassign(connection, steady_load.OLD, index, [1, 2, 3]), 0)
        print_result(
            "first record during 100 reassignments",
            [first_record(f"during-{number}") for number in range(OPTIONS.rounds)],
        )
        expect("most reassignments are still in progress", steady_load.overview(first)["moving_partitions"] > 50, True)


def rereplication_of_a_topic() -> None:
    """The topic is created and written while a node is offline. Measure from the start of that node."""
    with started(3, 1) as cluster:
        first, _, offline = cluster.nodes

        def rereplicate(topic: str) -> float:
            offline.kill()
            eventually("the node is fenced", lambda: first.unfenced_nodes() == [1, 2])
            with first.connect() as connection:
                expect("CreateTopics", create_topics(connection, {topic: (PARTITIONS, -1)})[topic][0], 0)
            writer = steady_load.Writer(first.bootstrap, topic, 10, PARTITIONS)
            writer.run()
            expect("produce", writer.acknowledged_count, PARTITIONS)
            return time_until(
                offline, "all replicas are in sync", lambda: all(len(it.isr) == 3 for it in first.describe(topic))
            )

        print_result(
            "start to three replicas in sync",
            [rereplicate(f"healed-{number}") for number in range(OPTIONS.rounds)],
            5000,
        )


def run_change_cycle(cluster: Cluster, rng: random.Random, done: Counter[str]) -> None:
    """Add a node, reassign partitions, cancel reassignments, and remove the oldest node other than the first."""
    node = membership.add_node(cluster, len(cluster.nodes) + 1)
    node.settings |= steady_load.SETTINGS
    ids = {node.node_id for node in (*cluster.running(), node)}
    steady_load.await_rebalance(cluster, ids, "a node joins", node.spawn)
    done["joins"] += 1

    def move_any(is_cancelled: bool) -> None:
        index = rng.randrange(PARTITIONS)
        eventually("no reassignment is in progress", lambda: len(replicas(cluster, index)) == 3)
        origin = replicas(cluster, index)
        target = rng.sample([*rng.sample(origin, 2), *(ids - set(origin))], 3)
        move(cluster, index, target, is_cancelled)
        # A small partition may arrive before the cancel.
        is_back = is_cancelled and replicas(cluster, index) != target
        expect("the replicas", replicas(cluster, index), origin if is_back else target)
        done["cancels" if is_back else "moves"] += 1

    enabled, rate = "cluster.balance.enabled", "cluster.move.bytes.per.second"
    membership.cli(cluster, "config", "set", f"{enabled}=false", "--yes")
    for _ in range(MOVES_PER_NODE):
        move_any(is_cancelled=False)
    membership.cli(cluster, "config", "set", f"{rate}=100000", "--yes")
    for _ in range(CANCELS_PER_NODE):
        move_any(is_cancelled=True)
    membership.cli(cluster, "config", "unset", enabled, rate, "--yes")
    leaving = list(cluster.running())[1]
    if done["joins"] % 2 == 0:
        leaving.kill()
    done["removals alive" if leaving.alive() else "removals dead"] += 1
    remove = functools.partial(membership.cli, cluster, "node", "remove", str(leaving.node_id), "--yes")
    steady_load.await_rebalance(cluster, ids - {leaving.node_id}, "a node leaves", remove)
    leaving.kill()


def many_changes_under_load() -> None:
    rng, done = random.Random(OPTIONS.seed), Counter[str]()
    with Cluster(OPTIONS.binary, settings=steady_load.SETTINGS) as cluster:
        membership.start_with_http(cluster)
        with cluster.nodes[0].connect() as connection:
            expect("CreateTopics", create_topics(connection, {TOPIC: (PARTITIONS, 3)})[TOPIC][0], 0)
        with steady_load.load(cluster, OPTIONS.rate) as writer:
            while done.total() < OPTIONS.changes:
                run_change_cycle(cluster, rng, done)
                print(f"# {done.total()} changes: {dict(done)}", flush=True)
        steady_load.read_again(cluster, writer)
        print(f"# seed {OPTIONS.seed}: {writer.sent_count} records, none lost, duplicated or reordered", flush=True)


BENCHMARKS = [
    pauses_of_a_move,
    pause_when_the_controller_is_removed,
    start_of_an_empty_node,
    refusal_of_an_unreachable_node,
    first_record_during_initial_sync,
    rereplication_of_a_topic,
    many_changes_under_load,
]


def main() -> int:
    """Run the selected benchmarks."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/release/chronik-server"))
    parser.add_argument("only", nargs="?", default="", help="run only benchmarks whose name contains this")
    parser.add_argument("--rounds", type=int, default=10, help="number of samples per measurement")
    parser.add_argument("--changes", type=int, default=500, help="total reassignments, cancellations, joins, removals")
    parser.add_argument("--rate", type=float, default=0.3, help="MB/s during the changes; each move copies all data")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.parse_args(namespace=OPTIONS)
    unwind_when_terminated()
    selected = [benchmark for benchmark in BENCHMARKS if OPTIONS.only.replace(" ", "_") in benchmark.__name__]
    if not selected:
        parser.error(f"no benchmark name contains {OPTIONS.only!r}")
    for benchmark in selected:
        benchmark()
    return 0


if __name__ == "__main__":
    sys.exit(main())
