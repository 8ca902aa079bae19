"""The group `operations`: starts, and throughput, transactions and failures on three nodes of each system."""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

from compare_cluster import IDLE_S, PARTITIONS, TIMEOUT_S, idle_cost, resident_mb
from compare_disk import tailing
from compare_node import (
    LATENCY_TURN_S,
    REPLICATED_TRANSACTION_LOG,
    SPARE_WARM_UPS,
    TURN_S,
    WORKLOADS,
    Workload,
    alternate,
    new_node,
    run_workload,
    warm_up_jvm,
)
from compare_site import Case, Site, in_rounds
from compare_tools import MB, Options, Runner, Sample, Samples, System, Turn
from compare_traffic import three_nodes
from compare_zones import PartitionWriter, await_nodes

import wire
from checks import expect
from cluster import create_topics, eventually
from daemon import Daemon, responds

CONFIGS = {
    **REPLICATED_TRANSACTION_LOG,
    "offsets.topic.replication.factor": "3",
    # Chronik would otherwise reassign the partitions that the cases place unevenly.
    "cluster.balance.enabled": "false",
}
# Kafka's controller limits the number of records that one request writes.
IDLE_TOPICS = 10
MISSED_MB = 1000
TRANSACTION_VERSIONS = (1, 2)
# The numbers of producers, and of partitions in each transaction.
TRANSACTION_SHAPES = ((1, 1), (1, 10), (100, 1), (100, 10))


def start_ms(node: Daemon) -> float:
    """Return the time from the start of a process until its first response. Formatting Kafka's disk does not count."""
    node.prepare()
    began = time.monotonic()
    node.spawn()
    # `wait_until_ready` polls too rarely for this, but explains a failure.
    while node.alive() and not responds(node.host, node.port) and time.monotonic() < began + TIMEOUT_S:
        time.sleep(0.001)
    seconds = time.monotonic() - began
    node.wait_until_ready()
    return seconds * 1000


def start(name: str, program: Path, options: Options) -> Sample:
    """Start a broker on an empty directory, give it many idle partitions, kill it, and start it again."""
    with tempfile.TemporaryDirectory(prefix="chronik-compare-") as directory, contextlib.ExitStack() as stack:
        node = new_node(name, program, Path(directory, "data"), options)
        stack.callback(node.kill)
        system, pause_s = System(name, [node], options.go_suite), IDLE_S * options.scale
        sample = {"start_ms": start_ms(node)}
        time.sleep(pause_s)
        sample |= idle_cost(system, "none", replace(options, rounds=1))
        began, count = time.monotonic(), options.scaled(PARTITIONS / IDLE_TOPICS)
        with wire.Connection(node.bootstrap, TIMEOUT_S) as connection:
            for topic in (f"idle{number}" for number in range(IDLE_TOPICS)):
                expect("CreateTopics", create_topics(connection, {topic: (count, 1)}, TIMEOUT_S * 1000)[topic][0], 0)
        # Kafka creates the logs after its response.
        Site(system, options, []).await_leader(topic, [count - 1])
        sample["create_ms"] = (time.monotonic() - began) * 1000
        time.sleep(pause_s)
        sample["rss_mb_many"] = resident_mb(system)
        node.kill()
        sample["restart_ms"] = start_ms(node)
        time.sleep(pause_s)
        return sample | {"rss_mb_restarted": resident_mb(system)}


def starts(options: Options, programs: dict[str, Path]) -> Samples:
    """Let the systems take turns at `start`."""
    return alternate({name: partial(start, name, it, options) for name, it in programs.items()}, options.rounds)


def replicated(workload: Workload) -> Case:
    """Return a single-node workload as a case with three replicas, which together write the same volume."""
    workload = replace(workload, megabytes=max(1, workload.megabytes // 3), topic_flags="-replicas 3")
    return lambda sites: run_workload(workload, [site.system for site in sites], sites[0].options)


def transactions(site: Site) -> Iterator[Turn]:
    """Measure the rate of transactions, and the time from a commit to a consumer, with both protocol versions."""
    system, options = site.system, site.options

    def run(action: str, version: int, producers: int, partitions: int) -> Sample:
        flags = f"-partitions {partitions} -clients {options.scaled(producers)} -transaction-version {version}"
        with system.topic(f"-partitions {partitions} -replicas 3") as topic:
            return system.measure(action, topic, 100, f"{flags} -seconds {TURN_S * options.scale}")

    def turn() -> Sample:
        sample = Sample()
        for version in TRANSACTION_VERSIONS:
            for producers, partitions in TRANSACTION_SHAPES:
                done = run("transact", version, producers, partitions)
                sample[f"v{version}_{producers}x{partitions}_per_s"] = done["records"] / partitions / done["seconds"]
            done = run("commit-latency", version, 1, 1)
            sample |= {f"v{version}_{metric}": value for metric, value in done.items() if metric.endswith("_ms")}
        return sample

    for version in TRANSACTION_VERSIONS if system.name == "kafka" else ():
        warm_up_jvm(system, partial(run, "transact", version, 20, 10), 3 * options.warm_up_s * options.scale)
    yield turn


def await_isr(site: Site, topic: str, nodes: set[int], node_id: int = 1) -> set[frozenset[int]]:
    """Wait until a node reports exactly these replicas as in sync, in each partition. Return all ISRs seen."""
    seen = set[frozenset[int]]()

    def is_reached() -> bool:
        seen.update(current := {frozenset(it.isr) for it in site.partitions(topic, node_id)})
        return current == {frozenset(nodes)}

    eventually(f"the ISR of {topic} is {nodes}", is_reached, TIMEOUT_S)
    return seen


def kill_leader(site: Site) -> Iterator[Turn]:
    """Kill a partition's leader, and measure the time until its successor acknowledges a record."""
    with site.topic([[1, 2, 3]]) as topic:
        writer = PartitionWriter(site, topic, 0, 1)

        def turn() -> Sample:
            writer.write()
            node, began = site.system.nodes[writer.leader - 1], time.monotonic()
            node.kill()
            writer.write()
            seconds = time.monotonic() - began
            node.start()
            await_isr(site, topic, {1, 2, 3}, writer.leader)
            await_nodes(site)
            return {"seconds": seconds}

        yield turn


def catch_up(site: Site) -> Iterator[Turn]:
    """Restart a follower that has missed a backlog, while clients tail another topic of the same leaders."""
    system, options, assignments = site.system, site.options, [[1, 2, 3], [2, 1, 3]] * 3

    def turn() -> Sample:
        before, sample = Sample(), Sample()
        with site.topic(assignments) as topic, site.topic(assignments) as other:
            system.nodes[2].kill()
            await_isr(site, topic, {1, 2})
            missed = system.load("produce", topic, f"-records {options.scaled(MISSED_MB * 1000)} -seconds 240")
            system.sync(topic)
            with tailing(site, other, before):
                time.sleep(LATENCY_TURN_S * options.scale)
            with tailing(site, other, sample):
                began = time.monotonic()
                system.nodes[2].spawn()
                sample["others_in_sync"] = min(len(isr - {3}) for isr in await_isr(site, topic, {1, 2, 3}))
                sample["seconds"] = time.monotonic() - began
            await_nodes(site)
        mb_s = missed["records"] * 1000 / MB / sample["seconds"]
        return sample | {"mb_s": mb_s, "before_p99_ms": before["tail_p99_ms"]}

    yield turn


# The cases that kill nodes come last, because a restarted JVM is cold.
CASES = {
    **{f"{case}-3": replicated(WORKLOADS[case]) for case in ("latency", "produce-100", "produce-1k")},
    "transactions": in_rounds(transactions, warms_up=False),
    "catch-up": in_rounds(catch_up, warms_up=False),
    "kill-leader": in_rounds(kill_leader, warms_up=False),
}


@contextlib.contextmanager
def clusters(options: Options, programs: dict[str, Path]) -> Iterator[list[Site]]:
    """Run a cluster of each system, with its default broker session. Kafka starts first: that occupies all cores."""
    with contextlib.ExitStack() as stack:
        sites: list[Site] = []
        for name in reversed(programs):
            system = stack.enter_context(three_nodes(name, programs[name], options, CONFIGS))
            system.spare_warm_up_s = SPARE_WARM_UPS * options.warm_up_s * options.scale
            sites.insert(0, Site(system, options, []))
            await_nodes(sites[0])
        yield sites


@contextlib.contextmanager
def started(options: Options, programs: dict[str, Path], _: list[str]) -> Iterator[Runner]:
    """Run the clusters for this group's cases."""
    with clusters(options, programs) as sites:
        yield lambda case: CASES[case](sites)
