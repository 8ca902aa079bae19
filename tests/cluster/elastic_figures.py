"""Figures of a cluster that changes: pauses at the end of a move, joining, healing, and 500 changes under load.

elastic_figures.py --binary target/release/chronik-server [PART-OF-A-NAME] [--rounds 10] [--changes 500] [--rate 0.3]

Times are printed beside their goals and fail nothing. A record that is lost, doubled or out of order does.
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

import elastic
import growing
from growing import PARTITIONS, TOPIC

import report
import wire
from cluster import Cluster, Node, await_leader, create_topics, eventually, reassign
from report import expect

OPTIONS = argparse.Namespace()
# Records are written for this long after a change, so that its last pause is seen.
AFTER_S = 0.1
# Between a join and the next removal.
MOVES_PER_NODE, CANCELS_PER_NODE = 52, 15


@contextlib.contextmanager
def started(count: int, partitions: int, settings: dict[str, str] | None = None) -> Iterator[Cluster]:
    """So many nodes, and a topic of three replicas."""
    with Cluster(elastic.WHAT["binary"], list(range(1, count + 1)), settings) as cluster:
        elastic.start_with_http(cluster)
        elastic.write(cluster, TOPIC, partitions, 3, cluster.nodes[0])
        yield cluster


def tell(what: str, seconds: list[float], goal_ms: int | None = None) -> None:
    """One figure."""
    goal = f" (goal: {goal_ms} ms)" if goal_ms else ""
    median_ms, worst_ms = statistics.median(seconds) * 1000, max(seconds) * 1000
    print(f"# {what}: median {median_ms:.1f} ms, worst {worst_ms:.1f} ms of {len(seconds)}{goal}", flush=True)


def replicas(cluster: Cluster, index: int) -> list[int]:
    """The replicas of a partition, as the first node knows them."""
    return cluster.nodes[0].metadata([TOPIC]).topics[TOPIC][index].replicas


def move(cluster: Cluster, index: int, target: list[int], is_cancelled: bool = False) -> None:
    """Begin a move, and wait until the partition is at rest."""
    with cluster.nodes[0].connect() as connection:
        expect(f"{TOPIC}-{index} is to move to {target}", reassign(connection, TOPIC, index, target), 0)
    if is_cancelled:
        elastic.tool(cluster, "move", "cancel", TOPIC, "--yes")
    eventually(f"the move of {TOPIC}-{index} ends", lambda: len(replicas(cluster, index)) == len(target))


def longest_pause(cluster: Cluster, change: Callable[[], object]) -> float:
    """The longest time between two acknowledgements of partition 0 during a change.

    The producer sends one record at a time with acks=all, and tries the next node at once where one does not lead.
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
            raise AssertionError("no node takes a record")

        times = [write()]
        pool = stack.enter_context(ThreadPoolExecutor(1))
        changed, watched = pool.submit(change), pool.submit(time.sleep, AFTER_S)
        while not watched.done():
            times.append(write())
        changed.result()
    return max(later - earlier for earlier, later in itertools.pairwise(times))


def pauses_of_a_move() -> None:
    """From its beginning to after its end."""
    with started(4, 1) as cluster:

        def pause(place: int) -> float:
            target = replicas(cluster, 0)
            (target[place],) = {1, 2, 3, 4} - set(target)
            return longest_pause(cluster, lambda: move(cluster, 0, target))

        rounds = range(OPTIONS.rounds)
        tell("pause without a move", [longest_pause(cluster, lambda: None) for _ in rounds])
        tell("pause of a move whose leader stays", [pause(2) for _ in rounds], 10)
        tell("pause of a move whose leader changes", [pause(0) for _ in rounds], 100)


def pause_when_the_controller_is_removed() -> None:
    with started(4, 1) as cluster:
        controller = str(cluster.leader().node_id)
        pause = longest_pause(cluster, lambda: elastic.tool(cluster, "node", "remove", controller, "--yes"))
        tell("pause while the controller is removed", [pause], 100)


def time_until(node: Node, what: str, is_done: Callable[[], object]) -> float:
    """Start a node; the seconds until something is so."""
    began = time.monotonic()
    node.spawn()
    eventually(what, is_done)
    return time.monotonic() - began


def start_of_an_empty_node() -> None:
    with started(3, PARTITIONS) as cluster:

        def join(node: Node) -> float:
            took = time_until(node, "it is ready", lambda: elastic.readiness(node)["status"] == "ready")
            node.kill()
            elastic.tool(cluster, "node", "remove", str(node.node_id), "--yes")
            return took

        tell("start to ready", [join(elastic.newcomer(cluster, 4 + number)) for number in range(OPTIONS.rounds)], 2000)


def refusal_of_an_unreachable_node() -> None:
    """The node advertises one address of the loopback, and binds another."""
    with started(3, 1) as cluster:

        def refuse(node: Node) -> float:
            node.settings |= {"CHRONIK_ADVERTISE": "127.0.0.2", "CHRONIK_BIND": "127.0.0.1"}
            took = time_until(node, "it ends", lambda: not node.alive())
            elastic.stops_with(node, f"does not reach node {node.node_id} at 127.0.0.2")
            return took

        tell("start to refusal", [refuse(elastic.newcomer(cluster, 4 + number)) for number in range(3)], 5000)


def first_record_during_copies() -> None:
    """A node is given 100 partitions at 1 MB/s, while topics are made that it has a replica of too."""
    with started(3, 1, {"CHRONIK_CLUSTER_MOVE_BYTES_PER_SECOND": "1000000"}) as cluster:
        first = cluster.nodes[0]

        def first_record(topic: str) -> float:
            with first.connect() as connection:
                expect("the topic is made", create_topics(connection, {topic: (1, 3)})[topic][0], 0)
            cluster.catch_up()
            with await_leader(cluster, first, topic, 0).connect() as connection:
                began = time.monotonic()
                expect("it is written", wire.produce(connection, topic, wire.batch(b"value").encode(), acks=-1)[0], 0)
                return time.monotonic() - began

        with first.connect() as connection:
            expect("the topic is made", create_topics(connection, {growing.OLD: (100, 1)})[growing.OLD][0], 0)
        cluster.catch_up()
        records = wire.batch(bytes(900_000)).encode()
        for index in range(100):
            with await_leader(cluster, first, growing.OLD, index).connect() as connection:
                expect("it is written", wire.produce(connection, growing.OLD, records, partition=index, acks=-1)[0], 0)
        os.sync()
        tell("first record of a topic", [first_record(f"before-{number}") for number in range(OPTIONS.rounds)])
        with first.connect() as connection:
            for index in range(100):
                expect("it is to move", reassign(connection, growing.OLD, index, [1, 2, 3]), 0)
        tell("the same during 100 copies", [first_record(f"during-{number}") for number in range(OPTIONS.rounds)])
        expect("most of them are still under way", growing.overview(first)["moving_partitions"] > 50, True)


def healing_of_a_topic() -> None:
    """It is made and written while a node is away. The time begins with that node's start."""
    with started(3, 1) as cluster:
        first, _, away = cluster.nodes

        def heal(topic: str) -> float:
            away.kill()
            eventually("it is away", lambda: first.in_service() == [1, 2])
            with first.connect() as connection:
                expect("the topic is made", create_topics(connection, {topic: (PARTITIONS, -1)})[topic][0], 0)
            writer = growing.Writer(first.bootstrap, topic, 10, PARTITIONS)
            writer.run()
            expect("it is written", writer.acknowledged_count, PARTITIONS)
            return time_until(away, "it is whole", lambda: all(len(it.isr) == 3 for it in first.describe(topic)))

        tell("start to three replicas in sync", [heal(f"healed-{number}") for number in range(OPTIONS.rounds)], 5000)


def change_much(cluster: Cluster, chance: random.Random, done: Counter[str]) -> None:
    """A node joins, partitions move, moves are cancelled, and the oldest node but the first is removed."""
    newcomer = elastic.newcomer(cluster, len(cluster.nodes) + 1)
    newcomer.settings |= growing.SETTINGS
    ids = {node.node_id for node in (*cluster.running(), newcomer)}
    growing.moved(cluster, ids, "a node joins", newcomer.spawn)
    done["joins"] += 1

    def move_any(is_cancelled: bool) -> None:
        index = chance.randrange(PARTITIONS)
        eventually("the partition is at rest", lambda: len(replicas(cluster, index)) == 3)
        origin = replicas(cluster, index)
        target = chance.sample([*chance.sample(origin, 2), *(ids - set(origin))], 3)
        move(cluster, index, target, is_cancelled)
        # A small partition may arrive before the cancel.
        is_back = is_cancelled and replicas(cluster, index) != target
        expect("where it is", replicas(cluster, index), origin if is_back else target)
        done["cancels" if is_back else "moves"] += 1

    enabled, rate = "cluster.balance.enabled", "cluster.move.bytes.per.second"
    elastic.tool(cluster, "config", "set", f"{enabled}=false", "--yes")
    for _ in range(MOVES_PER_NODE):
        move_any(is_cancelled=False)
    elastic.tool(cluster, "config", "set", f"{rate}=100000", "--yes")
    for _ in range(CANCELS_PER_NODE):
        move_any(is_cancelled=True)
    elastic.tool(cluster, "config", "unset", enabled, rate, "--yes")
    leaving = list(cluster.running())[1]
    if done["joins"] % 2 == 0:
        leaving.kill()
    done["removals alive" if leaving.alive() else "removals dead"] += 1
    remove = functools.partial(elastic.tool, cluster, "node", "remove", str(leaving.node_id), "--yes")
    growing.moved(cluster, ids - {leaving.node_id}, "a node leaves", remove)
    leaving.kill()


def many_changes_under_load() -> None:
    chance, done = random.Random(OPTIONS.seed), Counter[str]()
    with Cluster(elastic.WHAT["binary"], settings=growing.SETTINGS) as cluster:
        elastic.start_with_http(cluster)
        with cluster.nodes[0].connect() as connection:
            expect("the topic is made", create_topics(connection, {TOPIC: (PARTITIONS, 3)})[TOPIC][0], 0)
        with growing.load(cluster, OPTIONS.rate) as writer:
            while done.total() < OPTIONS.changes:
                change_much(cluster, chance, done)
                print(f"# {done.total()} changes: {dict(done)}", flush=True)
        growing.read_again(cluster, writer)
        print(f"# seed {OPTIONS.seed}: {writer.sent_count} records, none lost, doubled or out of order", flush=True)


CASES = [
    pauses_of_a_move,
    pause_when_the_controller_is_removed,
    start_of_an_empty_node,
    refusal_of_an_unreachable_node,
    first_record_during_copies,
    healing_of_a_topic,
    many_changes_under_load,
]


def main() -> int:
    """Print the figures that are asked for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=str(elastic.WHAT["binary"]))
    parser.add_argument("only", nargs="?", default="")
    parser.add_argument("--rounds", type=int, default=10, help="how often each time is taken")
    parser.add_argument("--changes", type=int, default=500, help="moves, cancels, joins and removals in one run")
    parser.add_argument("--rate", type=float, default=0.3, help="megabytes a second during these; each move copies all")
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.parse_args(namespace=OPTIONS)
    elastic.WHAT["binary"] = Path(OPTIONS.binary).resolve()
    return report.run([(case.__name__.replace("_", " "), case) for case in CASES], OPTIONS.only.replace("_", " "))


if __name__ == "__main__":
    sys.exit(main())
