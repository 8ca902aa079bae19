"""Measures how long consumer groups stall while a broker is offline for a few seconds.

    stall_figures.py --binary target/release/chronik-server [--faults 27] [--seed N] [--steady]

Several groups, each with members of one client, consume topics that are written continuously. The coordinator of one
group is killed or stopped, stays offline for 2 to 10 s, and restarts. In every second fault, members are also replaced,
as in a deployment. A record's wait runs from its acknowledgement until a member receives it, so time without a
partition leader does not count.

The program checks nothing. It prints the longest wait of each group for each fault.
"""

from __future__ import annotations

import argparse
import itertools
import random
import signal
import sys
import tempfile
import threading
import time
from dataclasses import dataclass, field
from pathlib import Path

from confluent_kafka import Message, Producer
from group_driver import Client, Process, find_client

from cluster import Cluster, Node, create_topics, eventually
from data import topic_name
from kafka_cluster import find_coordinator

PARTITIONS = 4
MEMBERS = 2
RECORDS_PER_S = 10
OFFLINE_S = (2.0, 10.0)
# Time after the node's restart for its leaderships to return and for evicted members to rejoin.
AFTER_S = 18.0
# Default session timeouts: 45 s in Java, librdkafka and kafka-python 3, and 10 s in earlier kafka-python.
GROUPS = [
    ("confluent", "range", 45_000),
    ("confluent", "cooperative-sticky", 45_000),
    ("kafka-python", "range", 10_000),
]
SETTINGS = {"CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "9"}


@dataclass
class TimedGroup:
    """A group whose records are timed. `Process` starts its members."""

    bootstrap: str
    directory: Path
    client: Client
    assignor: str
    session_ms: int
    topic: str = ""
    members: list[Process] = field(default_factory=list)
    acknowledged: dict[tuple[int, int], float] = field(default_factory=dict)
    # Records that a member received before the producer got the acknowledgement.
    read_early: set[tuple[int, int]] = field(default_factory=set)
    # The group's position in each partition.
    ends: dict[int, int] = field(default_factory=dict)
    waits: list[tuple[float, float]] = field(default_factory=list)
    lock: threading.Lock = field(default_factory=threading.Lock)
    started: int = 0

    def __post_init__(self) -> None:
        self.topic = topic_name(f"standstill-{self.client.name}-{self.assignor}".lower())

    def join(self) -> Process:
        """Add a member."""
        self.started += 1
        self.members.append(Process(self, f"{self.client.name}-{self.assignor}-m{self.started}", ""))
        return self.members[-1]

    def gone(self, _member: str) -> None:
        """Do nothing: partition ownership is not checked here."""

    def on_delivery(self, error: object, message: Message) -> None:
        """Handle a delivery report."""
        if error is not None:
            return
        position = message.partition(), message.offset()
        with self.lock:
            if position in self.read_early:
                self.read_early.remove(position)
            else:
                self.acknowledged[position] = time.time()

    def on_event(self, _member: str, _instance: str, event: dict) -> None:
        """Record the wait of each record that a member reports."""
        if event["name"] != "consumed":
            return
        at = event["time_ns"] / 1e9
        with self.lock:
            for partition, first, last in event["ranges"]:
                for offset in range(first, last + 1):
                    if since := self.acknowledged.pop((partition, offset), None):
                        self.waits.append((since, at - since))
                    elif offset >= self.ends.get(partition, 0):
                        self.read_early.add((partition, offset))
                    self.ends[partition] = max(offset + 1, self.ends.get(partition, 0))

    def longest_wait(self, since: float) -> float:
        """Return the longest wait of the records acknowledged after `since`, including those not yet consumed."""
        now = time.time()
        with self.lock:
            waits = [wait for at, wait in self.waits if at >= since]
            return max([0.0, *waits, *(now - at for at in self.acknowledged.values() if at >= since)])

    def has_started(self) -> bool:
        """Return whether the group has consumed its first records and is caught up."""
        return bool(self.waits) and self.is_caught_up()

    def is_caught_up(self) -> bool:
        """Return whether all but the newest records have been consumed."""
        now = time.time()
        with self.lock:
            return all(now - at < 3.0 for at in self.acknowledged.values())


class BackgroundProducer:
    """Writes to all partitions of all topics until it is stopped."""

    def __init__(self, bootstrap: str, groups: list[TimedGroup]) -> None:
        self.producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True, "log_level": 0})
        self.groups = groups
        self.stopped = threading.Event()
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _run(self) -> None:
        while not self.stopped.wait(1 / RECORDS_PER_S):
            for group, partition in itertools.product(self.groups, range(PARTITIONS)):
                self.producer.produce(group.topic, b"x", partition=partition, on_delivery=group.on_delivery)
            self.producer.poll(0)

    def stop(self) -> None:
        """Stop writing."""
        self.stopped.set()
        self.thread.join()
        self.producer.flush(30)


def coordinator(cluster: Cluster, group: TimedGroup) -> Node:
    """Return the coordinator of a group according to the first running node."""
    found: list[Node] = []

    def is_named() -> bool:
        named = find_coordinator(next(iter(cluster.running())), group.topic)
        found.extend(node for node in cluster.nodes if node.node_id == named)
        return bool(found)

    eventually(f"{group.topic} has a coordinator", is_named)
    return found[0]


class Fault:
    """One outage of a node, during which members may be replaced."""

    def __init__(self, cluster: Cluster, groups: list[TimedGroup], number: int, seed: int, steady: bool) -> None:
        self.cluster, self.groups, self.number = cluster, groups, number
        self.random = random.Random(seed * 1_000 + number)
        self.steady = steady or number % 2 == 0

    def run(self) -> dict[str, float]:
        """Run the outage, wait until all groups have caught up, and return the longest wait of each."""
        victim = coordinator(self.cluster, self.groups[self.number % len(self.groups)])
        is_killed, offline_s = self.random.random() < 0.5, self.random.uniform(*OFFLINE_S)
        began = time.time()
        changes: list[threading.Thread] = []
        if not self.steady:
            for group in self.groups:
                at_s = self.random.uniform(0, offline_s + 4)
                changes.append(threading.Thread(target=self.replace, args=(group, at_s)))
                changes[-1].start()
        if is_killed:
            victim.kill()
        else:
            victim.stop()
        time.sleep(max(0.0, began + offline_s - time.time()))
        victim.spawn()
        victim.wait_until_ready()
        returned_s = time.time() - began
        time.sleep(AFTER_S)
        for change in changes:
            change.join()
        for group in self.groups:
            eventually(f"{group.topic} catches up", group.is_caught_up, 120.0)
        waits = {f"{group.client.name} {group.assignor}": group.longest_wait(began) for group in self.groups}
        summary = ", ".join(f"{name} {wait:.1f} s" for name, wait in waits.items())
        how = "killed" if is_killed else "stopped"
        kind = "steady" if self.steady else "members come and go"
        at = time.strftime("%H:%M:%S", time.gmtime(began))
        print(
            f"# {self.number:3} {at} node {victim.node_id} {how}, back after {returned_s:.1f} s, {kind}: {summary}",
            flush=True,
        )
        return waits

    def replace(self, group: TimedGroup, at_s: float) -> None:
        """A member leaves, and another one joins a moment later, as in a deployment."""
        time.sleep(at_s)
        leaver = group.members.pop(0)
        leaver.signal(signal.SIGTERM)
        time.sleep(self.random.uniform(0, 2))
        group.join()
        leaver.wait()


def measure(options: argparse.Namespace, logs: Path) -> None:
    """Run all faults and print a summary."""
    found: dict[str, list[float]] = {}
    with Cluster(options.binary, settings=SETTINGS) as cluster:
        cluster.start()
        groups = [
            TimedGroup(cluster.bootstrap, logs, find_client(name, assignor), assignor, session_ms)
            for name, assignor, session_ms in GROUPS
        ]
        with cluster.nodes[0].connect() as connection:
            create_topics(connection, {group.topic: (PARTITIONS, 3) for group in groups})
        producer = BackgroundProducer(cluster.bootstrap, groups)
        try:
            for group in groups:
                for _ in range(MEMBERS):
                    group.join()
            time.sleep(3.0)
            for group in groups:
                eventually(f"{group.topic} reads", group.has_started, 60.0)
            for number in range(options.faults):
                for name, wait in Fault(cluster, groups, number, options.seed, options.steady).run().items():
                    found.setdefault(name, []).append(wait)
        finally:
            producer.stop()
            for member in [member for group in groups for member in group.members]:
                member.process.kill()
            if options.logs:
                for node in cluster.nodes:
                    (logs / node.log_path.name).write_bytes(node.log_path.read_bytes())
    print("group | faults | median s | 90 % s | worst s | above 1 s | above 5 s")
    for name, waits in found.items():
        waits.sort()
        above = [sum(wait > limit for wait in waits) for limit in (1, 5)]
        figures = waits[len(waits) // 2], waits[len(waits) * 9 // 10], waits[-1]
        print(f"{name} | {len(waits)} | {' | '.join(f'{figure:.1f}' for figure in figures)} | {above[0]} | {above[1]}")


def main() -> int:
    """Parse the arguments and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/release/chronik-server"))
    parser.add_argument("--faults", type=int, default=27)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--steady", action="store_true", help="do not replace members")
    parser.add_argument("--logs", type=Path, help="directory in which to keep the logs of members and nodes")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="chronik-standstill-") as directory:
        measure(options, options.logs or Path(directory))
    return 0


if __name__ == "__main__":
    sys.exit(main())
