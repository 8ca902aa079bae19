"""Benchmarks the console and the CLI's list commands with 10,000 partitions and 1,000 groups on three nodes.

    console_figures.py --binary target/release/chronik-server

Each group has committed offsets in ten partitions. The console's CPU usage is the time of its own threads plus the time
that the three brokers spend on its requests. The latter includes the controller's own DescribeLogDirs, twice a minute.
Replication also uses CPU, so the nodes' total is printed too. Results that miss their goal are marked, but do not fail
the run.
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import json
import re
import subprocess
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ports import free_ports

import wire
from checks import expect, unwind_when_terminated
from cluster import Cluster, Node, create_topics, eventually

COUNT, PARTITIONS = 1_000, 10
OFFSET_COMMIT = 8
PAGES = [
    "overview",
    "topics?sort=size",
    "topics/t-7",
    "topics/t-7/records",
    "groups?sort=lag",
    "groups/g-7",
    "nodes",
    "events",
    "clients",
]
# The first duration equals the interval between the console's full refreshes.
OPEN_PAGE_S, IDLE_S = 120, 5


def commit(connection: wire.Connection, number: int) -> bool:
    """Commit all partitions of a group's topic with OffsetCommit v2. Return whether this node accepted the commit."""
    offsets = wire.array(*[wire.i32(index) + wire.i64(0) + wire.string("") for index in range(PARTITIONS)])
    group = wire.string(f"g-{number}") + wire.i32(-1) + wire.string("") + wire.i64(-1)
    reader = connection.request(OFFSET_COMMIT, 2, group + wire.array(wire.string(f"t-{number}") + offsets))
    reader.i32(), reader.string(), reader.i32(), reader.i32()
    return reader.i16() == 0


def fill(cluster: Cluster, replicas: int) -> None:
    """Create the topics and the groups."""
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(node.connect(120)) for node in cluster.nodes]
        # FindCoordinator v0 triggers the creation of the offsets topic.
        eventually("a coordinator", lambda: connections[0].request(10, 0, wire.string("g-0")).i16() == 0)
        created = create_topics(connections[0], {f"t-{number}": (PARTITIONS, replicas) for number in range(COUNT)})
        expect("topics", {code for code, _ in created.values()}, {0})

        def is_committed(number: int) -> bool:
            return any(commit(connection, number) for connection in connections)

        for number in range(COUNT):
            eventually("a commit", functools.partial(is_committed, number))


def console_s(node: Node) -> float:
    """Return a node's CPU time minus that of its broker threads. The console's client threads are short-lived."""
    others_ns = 0
    for task in Path(f"/proc/{node.pid()}/task").iterdir():
        with contextlib.suppress(OSError):
            if not (task / "comm").read_text().startswith(("console", "asker", "http", "tokio")):
                others_ns += int((task / "schedstat").read_text().split()[0])
    return node.cpu_s() - others_ns / 1e9


def request_handling_s(node: Node) -> float:
    """Return the time that a broker has spent on the request types that the console sends."""
    with urllib.request.urlopen(
        f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/metrics", timeout=60
    ) as response:
        sums = re.findall(r'chronik_request_duration_seconds_sum\{request="(\w+)"\} (\S+)', response.read().decode())
    assert sums, "no durations of requests in /metrics"
    return sum(
        float(seconds) for api, seconds in sums if api.startswith(("Metadata", "List", "Describe", "OffsetFetch"))
    )


def print_cpu_usage(label: str, cluster: Cluster, seconds: float, step: Callable[[], object], goal: float) -> None:
    """Print the console's CPU usage, as a percentage of one core, while `step` is repeated."""
    nodes = cluster.nodes
    handling = sum(map(request_handling_s, nodes))
    began, total, own = time.monotonic(), sum(map(Node.cpu_s, nodes)), console_s(nodes[0])
    while time.monotonic() < began + seconds:
        step()
    scale = 100 / (time.monotonic() - began)
    total, own = (sum(map(Node.cpu_s, nodes)) - total) * scale, (console_s(nodes[0]) - own) * scale
    handling = (sum(map(request_handling_s, nodes)) - handling) * scale
    print_result(label, own + handling, goal, "%")
    print(f"# console threads {own:.2f} %, request handling {handling:.2f} %; node total {total:.2f} %", flush=True)


def has_collector(cluster: Cluster) -> bool:
    """Whether the console's collector thread is running on the first node."""
    return any(name.read_text() == "console\n" for name in Path(f"/proc/{cluster.nodes[0].pid()}/task").glob("*/comm"))


def print_result(label: str, value: float, goal: float, unit: str) -> None:
    """Print a result and its goal."""
    print(f"{label:<40}{value:8.3f} {unit}  goal {goal:g}{'  MISSED' if value > goal else ''}", flush=True)


def timed(label: str, work: Callable[[], Any], goal_s: float = 1) -> Any:
    """Print the duration of `work`, and return its result."""
    began = time.monotonic()
    outcome = work()
    print_result(label, time.monotonic() - began, goal_s, "s")
    return outcome


def measure(cluster: Cluster, binary: Path, port: int) -> None:
    """Run all measurements."""

    def get(path: str) -> Any:
        return urllib.request.urlopen(f"http://127.0.0.1:{port}/api/v1/{path}", timeout=60)

    # The followers begin to fetch the new partitions.
    time.sleep(3)
    print_cpu_usage("CPU with no page open", cluster, IDLE_S, lambda: time.sleep(0.5), 0.05)
    expect("a collector runs before the first request", has_collector(cluster), False)
    first = timed("first request", lambda: json.load(get("overview")))
    expect("partitions and groups", (first["partition_count"], first["group_count"]), (COUNT * PARTITIONS, COUNT))
    expect("the partitions of the offsets topic count apart", first["internal_partition_count"] > 0, True)
    for page in PAGES:
        timed(page, functools.partial(lambda path: get(path).read(), page))
    for words in ("topic list", "group list", "status"):
        command = [str(binary), *words.split(), "-b", cluster.bootstrap]
        timed(f"chronik {words}", functools.partial(subprocess.run, command, check=True, stdout=subprocess.DEVNULL))
    leader = cluster.nodes[cluster.nodes[0].metadata(["t-7"]).topics["t-7"][0].leader - 1]
    with get("live?want=groups/g-7") as stream, leader.connect() as connection:
        stream.readline()
        expect("a record", wire.produce(connection, "t-7", wire.batch(b"x").encode()), (0, 0))
        timed(
            "lag moves on a group's page",
            lambda: eventually("the change", lambda: b"The lag is 1 record" in stream.readline()),
            5,
        )
    with get("live?want=overview") as stream:
        print_cpu_usage("CPU with the overview open", cluster, OPEN_PAGE_S, stream.readline, 0.5)
        cluster.nodes[2].kill()
        timed(
            "a killed node is reported", lambda: eventually("the change", lambda: b"node 3 is" in stream.readline()), 5
        )
    timed(
        "the collector stops after the last page",
        lambda: eventually("the change", lambda: not has_collector(cluster)),
        15,
    )


def main() -> None:
    """Start a cluster, fill it, and measure."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--replicas", type=int, default=3, help="below 3, the scrapes' requests to leaders also count")
    arguments = parser.parse_args()
    unwind_when_terminated()
    with Cluster(arguments.binary) as cluster:
        ports = free_ports(3)
        for node, port in zip(cluster.nodes, ports, strict=True):
            node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_HTTP_BIND": "127.0.0.1"}
        cluster.start()
        fill(cluster, arguments.replicas)
        measure(cluster, arguments.binary, ports[0])


if __name__ == "__main__":
    main()
