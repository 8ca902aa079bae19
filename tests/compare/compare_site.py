"""The brokers of the group `conditions`, with their cloud disks and proxies, and the requests that its cases share."""

from __future__ import annotations

import contextlib
import functools
import os
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field

from cloud_disk import STANDARD, UNLIMITED, CloudDisk, Speed
from compare_node import alternate
from compare_tools import Options, Sample, Samples, System, Turn, receive_offsets, send_batch
from delay_proxy import DelayProxy

import wire
from checks import expect
from cluster import Partition, create_assigned_topic, eventually, metadata


@functools.cache
def batch(kilobytes: int) -> bytes:
    """Return a batch of 1 KB values."""
    return wire.batch(*(os.urandom(1000) for _ in range(kilobytes))).encode()


@dataclass
class Site:
    """One system, whose node ids begin at 1. Its disks and its network are fast except during a measurement."""

    system: System
    options: Options
    disks: list[CloudDisk]
    # Those of the brokers' ports come first, in the order of the nodes.
    proxies: list[DelayProxy] = field(default_factory=list)
    is_warming_up: bool = False

    @contextlib.contextmanager
    def slowed(self, speed: Speed = STANDARD, round_trip_s: float = 0) -> Iterator[None]:
        """Apply a condition, unless this is a warm-up turn."""

        def apply(speed: Speed, round_trip_s: float) -> None:
            for disk in self.disks:
                disk.set_speed(speed)
            for proxy in self.proxies:
                proxy.round_trip_s = round_trip_s

        self.system.settle()
        if not self.is_warming_up:
            apply(speed, round_trip_s)
        yield
        apply(UNLIMITED, 0)

    def connect(self, node_id: int = 1) -> wire.Connection:
        """Connect to a node, without a delay."""
        return wire.Connection(self.system.nodes[node_id - 1].bootstrap)

    def partitions(self, topic: str, node_id: int = 1) -> list[Partition]:
        """Return a node's view of a topic."""
        with self.connect(node_id) as connection:
            return metadata(connection, [topic]).topics[topic]

    def create(self, name: str, assignments: list[list[int]]) -> None:
        """Create a topic with these replicas for each partition, and wait until the first ones lead."""
        with self.connect() as connection:
            create_assigned_topic(connection, name, assignments)
        for leader in {it[0] for it in assignments}:
            self.await_leader(name, [index for index, it in enumerate(assignments) if it[0] == leader], leader)

    def await_leader(self, topic: str, partitions: list[int], node_id: int = 1) -> dict[int, int]:
        """Get one record acknowledged in each of these partitions, and return the offsets."""
        offsets: dict[int, int] = {}

        def attempt() -> bool:
            with self.connect(node_id) as connection:
                send_batch(connection, topic, partitions - offsets.keys(), batch(1))
                offsets.update(receive_offsets(connection))
            if len(offsets) < len(partitions):
                time.sleep(0.1)
            return len(offsets) == len(partitions)

        eventually(f"node {node_id} of {self.system.name} leads {topic}", attempt)
        return offsets

    @contextlib.contextmanager
    def topic(self, assignments: list[list[int]]) -> Iterator[str]:
        """Create a topic with one record in each partition, and delete it afterwards."""
        name = f"load{time.monotonic_ns()}"
        self.create(name, assignments)
        yield name
        self.system.delete(name)

    def write(self, topic: str, partitions: int, kilobytes: int, requests: int = 1, acks: int = -1) -> dict[int, int]:
        """Send requests with a batch for each partition to node 1. Return the end offsets."""
        with self.connect() as connection:
            for _ in range(requests):
                send_batch(connection, topic, range(partitions), batch(kilobytes), acks)
                expect("partitions that accept a batch", len(offsets := receive_offsets(connection)), partitions)
        return {index: offset + kilobytes for index, offset in offsets.items()}

    def read(self, topic: str, ends: dict[int, int], flags: str = "") -> Sample:
        """Read a whole topic with the Java consumer's limits."""
        sample = self.system.load("replay", topic, f"-from-start -readers 1 {flags}")
        expect("records read", sample["records"], sum(ends.values()))
        return sample

    def warm_up(self) -> None:
        """Let a JVM compile its produce and fetch paths. That suffices, because the injected delays dominate."""
        if self.system.name == "kafka":
            with self.topic([list(range(1, len(self.system.nodes) + 1))]) as topic:
                seconds = self.options.warm_up_s * self.options.scale
                self.system.load("latency", topic, f"-size 100 -rate 2000 -seconds {seconds}")


Case = Callable[[list[Site]], Samples]


def once(turn: Callable[[Site], Sample]) -> Case:
    """Return a case with one round."""
    return lambda sites: alternate({site.system.name: functools.partial(turn, site) for site in sites}, 1)


def in_rounds(prepare: Callable[[Site], Iterator[Turn]], warms_up: bool = True) -> Case:
    """Return a case in which the systems take turns. `prepare` yields the turn of one, and then cleans up."""

    def run(sites: list[Site]) -> Samples:
        with contextlib.ExitStack() as stack:
            turns = {site.system.name: stack.enter_context(contextlib.contextmanager(prepare)(site)) for site in sites}
            for site in sites if warms_up else []:
                site.is_warming_up = True
                turns[site.system.name]()
                site.is_warming_up = False
            return alternate(turns, sites[0].options.rounds)

    return run
