"""Kills, restarts, slows and upgrades the nodes of a soak run, one at a time.

Each step is short, so that verification continues.
"""

from __future__ import annotations

import contextlib
import http.client
import random
import time
from collections import Counter
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import probes
from cli_tool import Tool
from soak_cluster import STALL_S

from cluster import Cluster, Node

# A restart would hide a leak, so one node runs from the second fault until this share of the duration has passed.
SPARED_UNTIL = 0.9
# The longer times exceed the broker session.
DOWN_S = (0, 2, 5, 20)
# Twice the time in which a cluster should recover from a slow node.
SLOW_S = 40


def until(label: str, check: Callable[[], bool]) -> Iterator[None]:
    """Yield until a condition holds."""
    deadline = time.monotonic() + STALL_S
    while not check():
        assert time.monotonic() < deadline, f"{label}: not within {STALL_S} s"
        yield


def pause(seconds: float) -> Iterator[None]:
    """Yield for some time."""
    end = time.monotonic() + seconds
    yield from until("the pause ends", lambda: time.monotonic() >= end)


class Faults:
    """A seeded sequence of faults. The cluster recovers fully after each."""

    def __init__(
        self, cluster: Cluster, seed: int, upgrade: Path | None, log: Callable[[str], None], fail: Callable[[str], None]
    ) -> None:
        self.nodes, self.random, self.log, self.fail = cluster.nodes, random.Random(seed), log, fail
        self.counts: Counter[str] = Counter()
        # The node that is meant to be offline.
        self.stopped: Node | None = None
        self.steps: Generator[None] | None = None
        # The first rolling restart upgrades the nodes to this program.
        self.upgrade = upgrade
        self.others = self.random.sample(self.nodes, len(self.nodes) - 1)

    def begin(self, share_of_run: float) -> None:
        """Choose the next fault."""
        is_late = share_of_run >= SPARED_UNTIL
        if not self.counts or (is_late and self.counts["rolling restart"] < 2):
            kind, nodes = "rolling restart", self.nodes
        elif self.counts.total() == 1 or is_late:
            kind, nodes = "kill", [self.random.choice(self.nodes)]
        else:
            kinds = ("kill", "kill", "restart", "slow node") if self.counts["slow node"] else ("slow node",)
            kind, nodes = self.random.choice(kinds), [self.random.choice(self.others)]
        self.counts[kind] += 1
        self.steps = self._slow_down(nodes[0]) if kind == "slow node" else self._restart(kind, nodes)

    def step(self) -> None:
        """Continue the current fault, and check that no other node has exited."""
        for node in self.nodes:
            if node is not self.stopped and not node.alive():
                raise AssertionError(f"node {node.node_id} has exited\n{node.log_tail(10)}")
        try:
            if self.steps is not None:
                next(self.steps)
        except StopIteration:
            self.steps = None

    def _slow_down(self, node: Node) -> Generator[None]:
        self.log(f"slow node: node {node.node_id}")
        with node.throttled():
            yield from pause(SLOW_S)
        yield from until(f"all replicas are in sync after node {node.node_id} was slow", self._is_in_sync)
        self.log("slow node: all replicas are in sync")

    def _restart(self, kind: str, nodes: list[Node]) -> Generator[None]:
        for node in nodes:
            self.log(f"{kind}: node {node.node_id}")
            self.stopped = node
            yield from self._kill(node) if kind == "kill" else self._stop(node)
            node.binary = self.upgrade or node.binary
            node.spawn()
            self.stopped = None
            yield from until(f"all replicas are in sync after the {kind} of node {node.node_id}", self._is_in_sync)
        self.log(f"{kind}: all replicas are in sync")
        if self.upgrade:
            self.log(Tool(self.upgrade, nodes[0].bootstrap).text("upgrade", "finalize", "--yes", "--timeout=1m"))
            self.upgrade = None

    def _kill(self, node: Node) -> Iterator[None]:
        node.kill()
        yield from pause(self.random.choice(DOWN_S))

    def _stop(self, node: Node) -> Iterator[None]:
        assert node.process is not None
        node.process.terminate()
        yield from until(f"node {node.node_id} shuts down", lambda: not node.alive())
        if node.process.returncode != 0:
            self.fail(f"node {node.node_id} exited with code {node.process.returncode} after SIGTERM")

    def _is_in_sync(self) -> bool:
        with contextlib.suppress(OSError, http.client.HTTPException):
            return all(probes.get(node, "/health/in-sync", 5.0)[0] == 200 for node in self.nodes)
        return False
