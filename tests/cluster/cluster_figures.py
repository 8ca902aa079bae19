"""Benchmarks of three nodes on this machine: startup, controller failover, and many partitions.

    cluster_figures.py --binary target/release/chronik-server [--kafka DIRECTORY-OF-KAFKA-JARS]

With `--kafka` it runs the comparable benchmarks on three combined nodes of Apache Kafka.

Each result is printed with its goal. A missed goal is reported but is not a failure, because results depend on machine
load.
"""

from __future__ import annotations

import argparse
import re
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import wire
from checks import unwind_when_terminated
from cluster import Cluster, Node, create_topics, delete_topics, eventually
from daemon import Chronik
from kafka_cluster import KafkaCluster, KafkaNode

ROUNDS = 5
IDLE_S = 10.0


def print_result(what: str, values: list[float], unit: str, goal: float) -> None:
    """Print the median and the worst of some values."""
    ordered = sorted(values)
    median, worst = ordered[len(ordered) // 2], ordered[-1]
    verdict = "met" if worst <= goal else "MISSED"
    print(
        f"{what}: median {median:.3f} {unit}, worst {worst:.3f} {unit} of {len(values)}; goal {goal} {unit}: {verdict}"
    )
    sys.stdout.flush()


def first_success(node: Node | KafkaNode, attempt: Callable[[wire.Connection], int], timeout_s: float = 30.0) -> float:
    """Retry an attempt at a node, ignoring errors, and return the time of its first success."""
    deadline = time.monotonic() + timeout_s
    while time.monotonic() < deadline:
        try:
            with node.connect(5.0) as connection:
                while attempt(connection) != 0:
                    time.sleep(0.005)
                return time.monotonic()
        except OSError, wire.Closed:
            time.sleep(0.005)
    raise AssertionError(f"no success at node {node.node_id} within {timeout_s:.0f} s")


def create(name: str, partitions: int = 3, factor: int = 3) -> Callable[[wire.Connection], int]:
    """Return an attempt to create a topic. An existing topic counts as success."""

    def attempt(connection: wire.Connection) -> int:
        code = create_topics(connection, {name: (partitions, factor)})[name][0]
        return 0 if code == 36 else code

    return attempt


def cold_start(binary: Path) -> float:
    with Cluster(binary) as cluster:
        started = time.monotonic()
        for node in cluster.nodes:
            node.spawn()
        return first_success(cluster.nodes[0], create("first")) - started


def controller_killed(binary: Path) -> list[float]:
    times = []
    with Cluster(binary) as cluster:
        cluster.start()
        for number in range(ROUNDS):
            leader, other = cluster.leader(), cluster.followers()[0]
            leader.kill()
            killed = time.monotonic()
            times.append(first_success(other, create(f"after-{number}", 3, 2)) - killed)
            leader.spawn()
            cluster.wait_until_ready()
    return times


def large_topic(cluster: Cluster, name: str, count: int) -> float:
    """Return the time from CreateTopics until every node reports a leader for every partition."""
    started = time.monotonic()
    with cluster.followers()[0].connect(60.0) as connection:
        code, text = create_topics(connection, {name: (count, 3)}, 60_000)[name]
        if code != 0:
            raise AssertionError(f"error {code}: {text}")
    for node in cluster.nodes:

        def has_all_leaders(node: Node = node) -> bool:
            found = node.metadata([name]).topics[name]
            return len(found) == count and all(partition.leader > 0 for partition in found)

        eventually("all partitions", has_all_leaders)
    return time.monotonic() - started


def restart_with_history(binary: Path, entries: int) -> tuple[float, list[float]]:
    with Cluster(binary) as cluster:
        cluster.start()
        creation_s = large_topic(cluster, "large", 10_000)
        with cluster.nodes[0].connect(60.0) as connection:
            for part in range(entries // 200):
                names = {f"brief-{part}-{number}": (1, 1) for number in range(100)}
                create_topics(connection, names)
                delete_topics(connection, list(names))
        times = []
        for _ in range(ROUNDS):
            node = cluster.followers()[0]
            node.kill()
            started = time.monotonic()
            node.spawn()
            while not is_serving(node):
                time.sleep(0.005)
            times.append(time.monotonic() - started)
        return creation_s, times


def is_serving(node: Node) -> bool:
    try:
        return len(node.metadata(["large"]).topics["large"]) == 10_000
    except OSError, wire.Closed:
        return False


def idle(binary: Path) -> tuple[list[float], list[float]]:
    with Cluster(binary) as cluster:
        cluster.start()
        time.sleep(2)
        before = [node.cpu_s() for node in cluster.nodes]
        time.sleep(IDLE_S)
        cpu = [100 * (node.cpu_s() - old) / IDLE_S for node, old in zip(cluster.nodes, before, strict=True)]
        return [resident_mb(node) for node in cluster.nodes], cpu


def stop_with_written(binary: Path, count: int) -> float:
    """Return the time from SIGTERM to exit for a node with one record in each of `count` partitions."""
    with tempfile.TemporaryDirectory() as directory:
        node = Chronik(binary, Path(directory) / "data")
        node.start()
        try:
            with wire.Connection(node.bootstrap, 60.0) as connection:
                wire.create_topic(connection, "written", count)
                records = wire.batch(b"value").encode()
                for partition in range(count):
                    code, _ = wire.produce(connection, "written", records, partition=partition)
                    if code != 0:
                        raise AssertionError(f"partition {partition}: error {code}")
            started = time.monotonic()
            node.stop()
            return time.monotonic() - started
        finally:
            node.kill()


def configs_of_many(binary: Path, count: int) -> tuple[float, float]:
    """Time one request that changes a config of `count` topics, and one that describes them all."""
    names = [f"topic-{number}" for number in range(count)]
    with tempfile.TemporaryDirectory() as directory:
        node = Chronik(binary, Path(directory) / "data")
        node.start()
        try:
            with wire.Connection(node.bootstrap, 120.0) as connection:
                for first in range(0, count, 1_000):
                    create_topics(connection, dict.fromkeys(names[first : first + 1_000], (1, 1)), 60_000)
                started = time.monotonic()
                change = wire.array(wire.string("retention.ms") + wire.i8(0) + wire.string("3600000"))
                changes = [wire.i8(2) + wire.string(name) + change for name in names]
                reader = connection.request(44, 0, wire.array(*changes) + wire.i8(0))
                reader.i32()
                if reader.i32() != count or reader.i16() != 0:
                    raise AssertionError("not all topics were changed")
                changed_s = time.monotonic() - started
                started = time.monotonic()
                wanted = [wire.i8(2) + wire.string(name) + wire.i32(-1) for name in names]
                reader = connection.request(32, 1, wire.array(*wanted) + wire.i8(0))
                reader.i32()
                if reader.i32() != count or reader.i16() != 0:
                    raise AssertionError("not all topics were described")
                return changed_s, time.monotonic() - started
        finally:
            node.kill()


def resident_mb(node: Node | KafkaNode) -> float:
    status = Path(f"/proc/{node.pid()}/status").read_text()
    return int(re.findall(r"VmRSS:\s+(\d+)", status)[0]) / 1024


def measure_kafka(libs: Path) -> None:
    """Run the comparable benchmarks on Apache Kafka."""
    with KafkaCluster(libs) as cluster:
        cluster.prepare()
        started = time.monotonic()
        for node in cluster.nodes:
            node.spawn()
        took_s = first_success(cluster.nodes[0], create("first"), 180.0) - started
        print_result("Kafka: cold start to the first topic", [took_s], "s", 2.0)
        for node in cluster.nodes:
            node.wait_until_ready()
        time.sleep(20)
        before = [node.cpu_s() for node in cluster.nodes]
        time.sleep(IDLE_S)
        cpu = [100 * (node.cpu_s() - old) / IDLE_S for node, old in zip(cluster.nodes, before, strict=True)]
        print_result("Kafka: idle memory", [resident_mb(node) for node in cluster.nodes], "MB", 30.0)
        print_result("Kafka: idle CPU", cpu, "% of a core", 1.0)
        started = time.monotonic()
        with cluster.nodes[0].connect(300.0) as connection:
            code, text = create_topics(connection, {"large": (10_000, 3)}, 300_000)["large"]
        if code == 0:
            print_result("Kafka: 10,000 partitions, until the response", [time.monotonic() - started], "s", 3.0)
        else:
            print(f"Kafka: 10,000 partitions in one request: error {code} {text}", flush=True)
    with KafkaCluster(libs) as cluster:
        cluster.start()
        first_success(cluster.nodes[0], create("first"), 180.0)
        leader = cluster.leader()
        other = next(node for node in cluster.nodes if node is not leader)
        leader.kill()
        killed = time.monotonic()
        took_s = first_success(other, create("after", 3, 2), 180.0) - killed
        print_result("Kafka: controller killed to the next topic", [took_s], "s", 1.0)


def main() -> int:
    """Measure everything."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default="target/release/chronik-server")
    parser.add_argument("--entries", type=int, default=100_000, help="metadata log entries before the restart")
    parser.add_argument("--kafka", metavar="DIRECTORY", help="Kafka's jars, to measure Kafka instead")
    options = parser.parse_args()
    unwind_when_terminated()
    if options.kafka:
        measure_kafka(Path(options.kafka))
        return 0
    binary = Path(options.binary)
    print_result("cold start to the first topic", [cold_start(binary) for _ in range(ROUNDS)], "s", 2.0)
    print_result("controller killed to the next topic", controller_killed(binary), "s", 1.0)
    creation_s, restarts = restart_with_history(binary, options.entries)
    print_result("10,000 partitions, seen on all nodes", [creation_s], "s", 3.0)
    print_result(f"restart with 10,000 partitions and {options.entries} entries", restarts, "s", 1.0)
    print_result("10,000 written partitions, SIGTERM to exit", [stop_with_written(binary, 10_000)], "s", 10.0)
    changed_s, described_s = configs_of_many(binary, 15_000)
    print_result("a config of 15,000 topics changed by one request", [changed_s], "s", 30.0)
    print_result("the configs of 15,000 topics described by one request", [described_s], "s", 30.0)
    memory, cpu = idle(binary)
    print_result("idle memory", memory, "MB", 30.0)
    print_result("idle CPU", cpu, "% of a core", 1.0)
    return 0


if __name__ == "__main__":
    sys.exit(main())
