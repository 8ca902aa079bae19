"""The three-node cases, which measure only Chronik. Each starts its own cluster, and all topics have three replicas."""

from __future__ import annotations

import contextlib
import shutil
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from compare_node import CHRONIK_SETTINGS, Workload, Writer
from compare_tools import MB, Options, Sample, Samples, System, add_sample, receive_offsets, send_batch, tmpfs

import wire
from checks import expect
from cluster import Cluster, Node, create_topics, eventually, metadata

PARTITIONS, IDLE_REPLICAS = 10_000, 50_000
FEW_TOPICS, MANY_TOPICS, NEW_TOPICS = 500, 5_000, 20
# Below the usual limit of 1,024 open files.
CONNECTIONS = 900
# The controller limits the number of proposals in flight.
TOPICS_PER_REQUEST = 250
IDLE_S = 2.0
TIMEOUT_S = 180
DELETE_THREADS = 32
TOPIC = "many"
RECORD = wire.batch(bytes(100)).encode()


@contextlib.contextmanager
def three_nodes(options: Options, parent: Path | None = None) -> Iterator[tuple[Cluster, System]]:
    """Run a cluster."""
    with Cluster(options.binary, settings=CHRONIK_SETTINGS | options.settings, parent=parent) as cluster:
        cluster.start()
        yield cluster, System("chronik", cluster.nodes, options.go_suite)
        for node in cluster.nodes:
            node.kill()
        # On a file system that discards freed blocks, deleting 30,000 logs in sequence takes minutes.
        with ThreadPoolExecutor(DELETE_THREADS) as pool:
            list(pool.map(shutil.rmtree, cluster.directory.glob("*/*-[0-9]*/")))


def create(cluster: Cluster, names: list[str], partitions: int) -> None:
    """Create topics, and wait until every node knows them."""
    with cluster.nodes[0].connect(TIMEOUT_S) as connection:
        for first in range(0, len(names), TOPICS_PER_REQUEST):
            wanted = dict.fromkeys(names[first : first + TOPICS_PER_REQUEST], (partitions, 3))
            expect("CreateTopics", set(create_topics(connection, wanted, TIMEOUT_S * 1000).values()), {(0, None)})
    cluster.catch_up()


def await_stable(cluster: Cluster, options: Options) -> None:
    """Wait until every partition has its preferred leader and three in-sync replicas, and the followers have begun."""

    def is_stable() -> bool:
        time.sleep(0.2)
        topics = cluster.nodes[0].metadata().topics.values()
        return all(len(it.isr) == 3 and it.leader == it.replicas[0] for topic in topics for it in topic)

    eventually("all replicas are in sync", is_stable, TIMEOUT_S)
    time.sleep(IDLE_S * options.scale)


def resident_mb(system: System) -> float:
    """Return the resident memory of the largest node."""
    return max(node.memory_bytes("VmRSS") for node in system.nodes) / MB


def idle_cost(system: System, label: str, options: Options) -> Sample:
    """Measure the busiest node over one long interval, because a median of short ones would hide periodic work."""
    nodes = [System(system.name, [node], system.go_suite) for node in system.nodes]
    began, before = time.monotonic(), [node.cpu_s() for node in nodes]
    time.sleep(IDLE_S * options.rounds * options.scale)
    cpu_s = max(node.cpu_s() - earlier for node, earlier in zip(nodes, before, strict=True))
    return {f"cpu_percent_{label}": 100 * cpu_s / (time.monotonic() - began), f"rss_mb_{label}": resident_mb(system)}


def idle(options: Options) -> Samples:
    """Measure what idle partitions cost by themselves, and what they add to a record of another topic."""
    samples: Samples = {}
    # This case does not wait for the disk, and deleting its 150,000 replicas from one takes longer than the case.
    with three_nodes(options, tmpfs()) as (cluster, system):

        def measure_records(label: str) -> None:
            await_stable(cluster, options)
            for _ in range(options.rounds):
                sample = system.measure("produce", "probe", 100, f"-window 1 -seconds {options.scale}")
                add_sample(samples, "chronik", {f"record_us_{label}": sample["cpu_us_record"]})

        await_stable(cluster, options)
        add_sample(samples, "chronik", idle_cost(system, "none", options))
        system.load("create", "probe", "-partitions 1 -replicas 3")
        measure_records("none")
        for number in range(IDLE_REPLICAS // PARTITIONS):
            create(cluster, [f"idle{number}"], options.scaled(PARTITIONS))
            if number == 0:
                measure_records("many")
        await_stable(cluster, options)
        add_sample(samples, "chronik", idle_cost(system, "many", options))
    return samples


def leaders(cluster: Cluster) -> list[int]:
    """Return the leader of each partition of `TOPIC`."""
    return [partition.leader for partition in next(cluster.running()).metadata([TOPIC]).topics[TOPIC]]


def write_everywhere(cluster: Cluster, count: int) -> float:
    """Get a record acknowledged in each partition of `TOPIC`. Return when all were first seen to have live leaders."""
    left, led_at = set(range(count)), list[float]()

    def attempt() -> bool:
        known, nodes = leaders(cluster), list(cluster.running())
        if not set(known) <= {node.node_id for node in nodes}:
            return False
        led_at.append(time.monotonic())
        with contextlib.ExitStack() as stack:
            waiting = []
            for node in nodes:
                if led := [it for it in left if known[it] == node.node_id]:
                    waiting.append(stack.enter_context(node.connect(TIMEOUT_S)))
                    send_batch(waiting[-1], TOPIC, led, RECORD)
            for connection in waiting:
                left.difference_update(receive_offsets(connection))
        return not left

    eventually("every partition accepts a record", attempt, TIMEOUT_S)
    return led_at[0]


def failover(options: Options) -> Samples:
    """Kill a node that is not the controller and, after it has rejoined, the controller."""
    count, sample = options.scaled(PARTITIONS), Sample()
    with three_nodes(options) as (cluster, system):

        def kill(node: Node, role: str) -> None:
            began = time.monotonic()
            node.kill()
            sample[f"leaders_s_{role}"] = write_everywhere(cluster, count) - began
            sample[f"accepted_s_{role}"] = time.monotonic() - began

        empty_mb = resident_mb(system)
        create(cluster, [TOPIC], count)
        write_everywhere(cluster, count)
        await_stable(cluster, options)
        sample["replica_kb"] = (resident_mb(system) - empty_mb) * 1000 / count
        began = time.monotonic()
        write_everywhere(cluster, count)
        sample["accepted_s_healthy"] = time.monotonic() - began
        broker = cluster.followers()[0]
        kill(broker, "broker")
        broker.start()
        await_stable(cluster, options)
        kill(cluster.leader(), "controller")
    samples: Samples = {}
    add_sample(samples, "chronik", sample)
    return samples


def topics(options: Options) -> Samples:
    """Create topics of one partition, one at a time, beside few and many others."""
    samples: Samples = {}
    with three_nodes(options) as (cluster, system):
        count = options.scaled(NEW_TOPICS)
        for label, added in (("few", FEW_TOPICS), ("many", MANY_TOPICS - FEW_TOPICS)):
            create(cluster, [f"{label}{number}" for number in range(options.scaled(added))], 1)
            await_stable(cluster, options)
            for turn in range(options.rounds):
                before = system.cpu_s()
                with cluster.nodes[0].connect() as connection:
                    for name in (f"new-{label}-{turn}-{number}" for number in range(count)):
                        expect("CreateTopics", create_topics(connection, {name: (1, 3)}), {name: (0, None)})
                system.settle()
                add_sample(samples, "chronik", {f"topic_ms_{label}": (system.cpu_s() - before) * 1000 / count})
    return samples


def replicated(options: Options) -> Samples:
    """Measure the memory of connections, and then the cost of replicating 1 KB records in large batches."""
    samples: Samples = {}
    with three_nodes(options) as (cluster, system):
        node, count = cluster.nodes[0], options.scaled(CONNECTIONS)
        before = node.memory_bytes("VmRSS")
        with contextlib.ExitStack() as connections:
            for _ in range(count):
                metadata(connections.enter_context(node.connect()))
            add_sample(samples, "chronik", {"connection_kb": (node.memory_bytes("VmRSS") - before) / 1000 / count})
        with Writer(system, Workload("produce", 1000, 300, topic_flags="-replicas 3"), options) as writer:
            writer.turn(is_warm_up=True)
            for _ in range(options.rounds):
                add_sample(samples, "chronik", writer.turn())
        add_sample(samples, "chronik", {"peak_mb": max(node.memory_bytes() for node in cluster.nodes) / MB})
    return samples


CASES = {"replicated": replicated, "idle": idle, "topics": topics, "failover": failover}
