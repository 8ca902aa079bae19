"""What the console and the lists of the command line take with 10,000 partitions and 1,000 groups on three nodes.

figures.py --binary target/release/chronik-server

Each group has commits in ten partitions. The console's share of a core is the time of its own threads, and the time in
which the three brokers answer its requests; the controller's own DescribeLogDirs, twice a minute, is among them.
Replication goes on beside it, so the nodes' whole share is printed too.
Figures beyond their goals are marked, and fail nothing.
"""

from __future__ import annotations

import argparse
import contextlib
import ctypes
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
from cluster import Cluster, Node, create_topics, eventually
from report import expect, unwind_when_terminated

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
# The first is as long as the console takes from one whole look to the next.
LOOKING_S, IDLE_S = 120, 5


def commit(connection: wire.Connection, number: int) -> bool:
    """OffsetCommit v2 for all partitions of a group's topic; whether this node has taken it."""
    offsets = wire.array(*[wire.i32(index) + wire.i64(0) + wire.string("") for index in range(PARTITIONS)])
    group = wire.string(f"g-{number}") + wire.i32(-1) + wire.string("") + wire.i64(-1)
    reader = connection.ask(OFFSET_COMMIT, 2, group + wire.array(wire.string(f"t-{number}") + offsets))
    reader.i32(), reader.string(), reader.i32(), reader.i32()
    return reader.i16() == 0


def fill(cluster: Cluster, replicas: int) -> None:
    """Make the topics and the groups."""
    with contextlib.ExitStack() as stack:
        connections = [stack.enter_context(node.connect(120)) for node in cluster.nodes]
        # FindCoordinator v0 has the topic of the offsets made.
        eventually("a coordinator", lambda: connections[0].ask(10, 0, wire.string("g-0")).i16() == 0)
        made = create_topics(connections[0], {f"t-{number}": (PARTITIONS, replicas) for number in range(COUNT)})
        expect("topics", {code for code, _ in made.values()}, {0})

        def is_taken(number: int) -> bool:
            return any(commit(connection, number) for connection in connections)

        for number in range(COUNT):
            eventually("a commit", functools.partial(is_taken, number))


def processor_s(node: Node) -> float:
    """What a node has taken, with its threads that have ended. /proc would tell hundredths of a second."""
    clock = ctypes.c_int()
    expect("the clock of a node", ctypes.CDLL(None).clock_getcpuclockid(node.pid(), ctypes.byref(clock)), 0)
    return time.clock_gettime(clock.value)


def console_s(node: Node) -> float:
    """The same without the threads of the broker. Those of the console's client end after each question."""
    others_ns = 0
    for task in Path(f"/proc/{node.pid()}/task").iterdir():
        with contextlib.suppress(OSError):
            if not (task / "comm").read_text().startswith(("console", "asker", "http", "tokio")):
                others_ns += int((task / "schedstat").read_text().split()[0])
    return processor_s(node) - others_ns / 1e9


def answering_s(node: Node) -> float:
    """How long a broker has taken for the kinds of requests that the console sends."""
    with urllib.request.urlopen(f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/metrics", timeout=60) as answer:
        sums = re.findall(r'chronik_request_duration_seconds_sum\{request="(\w+)"\} (\S+)', answer.read().decode())
    assert sums, "no durations of requests in /metrics"
    return sum(
        float(seconds) for api, seconds in sums if api.startswith(("Metadata", "List", "Describe", "OffsetFetch"))
    )


def tell_share(what: str, cluster: Cluster, seconds: float, step: Callable[[], object], goal: float) -> None:
    """Print the share of one core that the console takes while a step is repeated."""
    nodes = cluster.nodes
    answered = sum(map(answering_s, nodes))
    began, whole, own = time.monotonic(), sum(map(processor_s, nodes)), console_s(nodes[0])
    while time.monotonic() < began + seconds:
        step()
    scale = 100 / (time.monotonic() - began)
    whole, own = (sum(map(processor_s, nodes)) - whole) * scale, (console_s(nodes[0]) - own) * scale
    answered = (sum(map(answering_s, nodes)) - answered) * scale
    tell(what, own + answered, goal, "%")
    print(
        f"# its threads {own:.2f} %, the brokers' answers {answered:.2f} %; the nodes in all {whole:.2f} %", flush=True
    )


def has_collector(cluster: Cluster) -> bool:
    """Whether the console's thread runs at the first node."""
    return any(name.read_text() == "console\n" for name in Path(f"/proc/{cluster.nodes[0].pid()}/task").glob("*/comm"))


def tell(what: str, figure: float, goal: float, unit: str) -> None:
    """Print a figure beside its goal."""
    print(f"{what:<40}{figure:8.3f} {unit}  goal {goal:g}{'  MISSED' if figure > goal else ''}", flush=True)


def timed(what: str, work: Callable[[], Any], goal_s: float = 1) -> Any:
    """Print how long something takes."""
    began = time.monotonic()
    outcome = work()
    tell(what, time.monotonic() - began, goal_s, "s")
    return outcome


def measure(cluster: Cluster, binary: Path, port: int) -> None:
    """Print all figures."""

    def get(path: str) -> Any:
        return urllib.request.urlopen(f"http://127.0.0.1:{port}/api/v1/{path}", timeout=60)

    # The followers begin to fetch the new partitions.
    time.sleep(3)
    tell_share("of a core, with no page open", cluster, IDLE_S, lambda: time.sleep(0.5), 0.05)
    expect("a collector before the first look", has_collector(cluster), False)
    first = timed("first look", lambda: json.load(get("overview")))
    expect("what it shows", (first["partition_count"], first["group_count"]), (COUNT * PARTITIONS, COUNT))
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
            "lag moves on a group's page", lambda: eventually("it", lambda: b"1 record waits" in stream.readline()), 5
        )
    with get("live?want=overview") as stream:
        tell_share("of a core, while the overview is open", cluster, LOOKING_S, stream.readline, 0.5)
        cluster.nodes[2].kill()
        timed("a killed node is named", lambda: eventually("it", lambda: b"node 3 is" in stream.readline()), 5)
    timed("the collector ends after the last page", lambda: eventually("it", lambda: not has_collector(cluster)), 15)


def main() -> None:
    """Start a cluster, fill it, and measure."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--replicas", type=int, default=3, help="below 3, what scrapes ask of leaders is counted too")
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
