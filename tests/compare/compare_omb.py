"""The group `omb`: the workloads of the OpenMessaging Benchmark, at a rate that three nodes sustain on two cores."""

from __future__ import annotations

import contextlib
import statistics
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import compare_operations
from compare_node import alternate, warm_up_jvm
from compare_operations import await_isr
from compare_site import Site
from compare_tools import Options, Runner, Sample, Samples, touch_page_cache
from compare_zones import NODE_IDS, await_nodes

VALUE_BYTES = 1024
RATE = 20_000
RECORDS = 1_000_000
WARM_UP_S = 3.0
HIGHEST_RATE_S = 10.0
# A fault begins, or a backlog ends, after this share of the records.
EVENT_SHARE = 0.2
# A load that waits for the end of its fault ends after this time at the latest.
LOAD_MAX_S = 270


def kill_leader(site: Site, _: str) -> None:
    """Kill a node, which leads a third of the partitions."""
    site.system.nodes[1].kill()


def rolling_restart(site: Site, topic: str) -> None:
    """Restart each node after a graceful shutdown, and wait until it is in sync."""
    for node_id, node in zip(NODE_IDS, site.system.nodes, strict=True):
        node.stop()
        node.start()
        await_nodes(site)
        await_isr(site, topic, set(NODE_IDS), node_id)


@dataclass(frozen=True)
class Workload:
    """A topic with three replicas, and its clients."""

    label: str
    partitions: int = 100
    # The number of producers, and of members in the group.
    clients: int = 4
    rate: int = RATE
    has_backlog: bool = False
    fault: Callable[[Site, str], None] | None = None

    def flags(self) -> str:
        """Return the arguments of the load that no duration changes."""
        return f"-size {VALUE_BYTES} -clients {self.clients} -members {self.clients} -rate {self.rate}"


HIGHEST = Workload("100 partitions, at half of the other system's highest rate", clients=1, rate=0)
# The cases that stop nodes come last, because a restarted JVM is cold.
WORKLOADS = {
    "omb-1": Workload("1 partition", 1, 1),
    "omb-16": Workload("16 partitions", 16, 1),
    "omb-100": Workload("100 partitions"),
    "omb-highest": HIGHEST,
    "omb-backlog": Workload("100 partitions, with a backlog", has_backlog=True),
    "omb-1000": Workload("1,000 partitions", 1000),
    "omb-kill": Workload("`kill -9` of a leader", fault=kill_leader),
    "omb-restart": Workload("A rolling restart", fault=rolling_restart),
}


def topic_of(site: Site, workload: Workload) -> contextlib.AbstractContextManager[str]:
    """Create a workload's topic, with a partition for each member."""
    partitions = max(workload.clients, site.options.scaled(workload.partitions))
    return site.system.topic(f"-partitions {partitions} -replicas 3")


def across_fault(site: Site, topic: str, flags: str, seconds: float, fault: Callable[[Site, str], None]) -> Sample:
    """Run a load for this time, or until its fault has ended."""
    with site.system.latency_during(topic, f"{flags} -seconds {LOAD_MAX_S}", {"GOGC": "400"}) as sample:
        began = time.monotonic()
        time.sleep(seconds * EVENT_SHARE)
        fault(site, topic)
        # The margin ensures that the last record was due.
        time.sleep(max(0, began + 1.01 * seconds - time.monotonic()))
    for node in site.system.nodes:
        if not node.alive():
            node.start()
    await_nodes(site)
    return sample


def at_fixed_rate(site: Site, workload: Workload) -> Sample:
    """Offer a million records on a schedule."""
    system, scale = site.system, site.options.scale
    records = site.options.scaled(RECORDS)
    seconds = records / workload.rate
    flags = f"{workload.flags()} -warm-up {WARM_UP_S * scale}s"
    if workload.has_backlog:
        flags += f" -backlog {seconds * EVENT_SHARE}s"
    with topic_of(site, workload) as topic:
        system.settle()
        touch_page_cache(records * VALUE_BYTES * system.copy_count())
        if workload.fault:
            sample = across_fault(site, topic, flags, seconds, workload.fault)
        else:
            sample = system.load("latency", topic, f"{flags} -seconds {seconds}")
    return sample | {"offered_s": workload.rate, "achieved_s": sample["records"] / sample["seconds"]}


def highest_rate(site: Site) -> Sample:
    """Measure the rate at which a producer writes while its consumer keeps up."""
    scale = site.options.scale
    limits = f"-records {site.options.scaled(RECORDS)} -seconds {HIGHEST_RATE_S * scale}"
    with topic_of(site, HIGHEST) as topic:
        sample = site.system.measure("latency", topic, VALUE_BYTES, f"{HIGHEST.flags()} {limits}")
    return {"highest_s": sample["records"] / sample["seconds"], "jit_cores": sample["jit_cores"]}


def run(sites: list[Site], case: str) -> Samples:
    """Measure each system once. One round has enough records for its p99.9."""
    workload, highest = WORKLOADS[case], Samples()
    if workload is HIGHEST:
        highest = alternate({it.system.name: partial(highest_rate, it) for it in sites}, sites[0].options.rounds)
        rate = statistics.median_high(highest[sites[-1].system.name]["highest_s"])
        workload = replace(workload, rate=max(1, round(rate / 2)))
    samples = alternate({it.system.name: partial(at_fixed_rate, it, workload) for it in sites}, 1)
    return {name: highest.get(name, {}) | metrics for name, metrics in samples.items()}


def warm_up(site: Site) -> Sample:
    """Run the workload with the most requests briefly."""
    workload = WORKLOADS["omb-100"]
    with topic_of(site, workload) as topic:
        flags = f"{workload.flags()} -seconds {HIGHEST_RATE_S * site.options.scale}"
        return site.system.measure("latency", topic, VALUE_BYTES, flags)


@contextlib.contextmanager
def started(options: Options, programs: dict[str, Path], _: list[str]) -> Iterator[Runner]:
    """Run a cluster of each system, and let the JVMs compile their code."""
    with compare_operations.clusters(options, programs) as sites:
        for site in (site for site in sites if site.system.name == "kafka"):
            warm_up_jvm(site.system, partial(warm_up, site), options.warm_up_s * options.scale)
        yield partial(run, sites)
