"""Compares the verdicts of the CLI with what a real producer can do, while a fault lasts.

The cluster reacts to a fault meanwhile. So a verdict of health must come true within a time limit, and any other one is
compared only if it is the same before and after the comparison.
"""

from __future__ import annotations

import contextlib
import json
import random
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import probes
from cli_tool import Tool
from confluent_kafka import KafkaError, Message, Producer

from checks import expect
from cluster import Cluster, Node, eventually

TOPIC, PARTITIONS = "orders", 6
ALL = set(range(PARTITIONS))
# The time limit for writes that must succeed, and how long those are tried that must fail.
SUCCESS_S, FAILURE_S = 60, 4
HTTP_TIMEOUT_S = 3.0
# The time that a restarted node gets to catch up. The fault may prevent that.
SETTLING_S = 10.0
COMPARISONS_MAX = 4
# Longer than the quorum lease, during which a leader takes writes even if the quorum has ended.
LEASE_S = 2.0


def writable(cluster: Cluster, partitions: set[int], timeout_s: int) -> set[int]:
    """Return the partitions that acknowledge a record of a new producer with acks=all."""
    acknowledged: set[int] = set()

    def on_delivery(index: int, error: KafkaError | None, _: Message) -> None:
        if error is None:
            acknowledged.add(index)

    # Without a short limit, one attempt at a node that does not respond would take all the time.
    limits = {"socket.connection.setup.timeout.ms": 2000, "request.timeout.ms": 3000, "socket.timeout.ms": 3000}
    settings = {"bootstrap.servers": cluster.bootstrap, "acks": "all", "message.timeout.ms": 1000 * timeout_s}
    producer = Producer({**limits, **settings, "topic.metadata.refresh.interval.ms": 1000, "log_level": 0})
    for index in partitions:
        producer.produce(TOPIC, b"probe", partition=index, on_delivery=partial(on_delivery, index))
    producer.flush(timeout_s + 5)
    return acknowledged


def is_running(node: Node) -> bool:
    """Whether a node's process exists and is not paused."""
    return node.alive() and Path(f"/proc/{node.pid()}/stat").read_text().rsplit(")", 1)[1].split()[0] != "T"


def is_ready(node: Node) -> bool | None:
    """Whether `/health/ready` succeeds; `None` if the node runs, but this client cannot reach it."""
    try:
        return is_running(node) and probes.get(node, "/health/ready", HTTP_TIMEOUT_S)[0] == 200
    except OSError:
        return None


def is_in_sync(node: Node) -> bool:
    return probes.get(node, "/health/in-sync", HTTP_TIMEOUT_S)[0] == 200


def eventually_stable(compare: Callable[[], bool]) -> None:
    """Repeat a comparison that the cluster has invalidated by changing. Under some faults it never stops changing."""
    for _ in range(COMPARISONS_MAX):
        if compare():
            return


class ReportChecker:
    """Checks the reports of one cluster, and counts the verdicts that it has compared."""

    def __init__(self, cluster: Cluster, tool: Tool, rng: random.Random) -> None:
        self.cluster, self.tool, self.random = cluster, tool, rng
        self.compared: Counter[str] = Counter()

    def report(self, *arguments: str) -> Any:
        """Return a command's JSON, or `None` if it has not reached the cluster."""
        done = self.tool.run(*arguments, "--format", "json", "--timeout", "10s")
        assert done.returncode in (0, 3, 10), done.stderr
        return json.loads(done.stdout) if done.stdout else None

    def check(self, settles: bool) -> None:
        """Check each kind of verdict. Stopping comes first, because old evidence misleads most just after a failure.

        With `settles`, a restarted node gets some time to catch up. Otherwise it would keep the next one from stopping.
        """
        for node in self.random.sample(self.cluster.nodes, len(self.cluster.nodes)):
            if is_running(node) and self.stop_if_safe(node) and settles:
                with contextlib.suppress(AssertionError):
                    eventually("it is in sync", partial(is_in_sync, node), SETTLING_S)
        eventually_stable(self.compare_readiness)
        eventually_stable(self.compare_partitions)

    def stop_if_safe(self, node: Node) -> bool:
        """If a node is called safe to stop, stop it, require that all partitions take writes, and start it again."""
        verdict = self.report("status", "--without", str(node.node_id))
        if not verdict or not verdict["is_well"]:
            self.compared["not safe"] += 1
            return False
        node.stop()
        time.sleep(LEASE_S)
        expect(f"writable partitions after {verdict['verdict']!r}", writable(self.cluster, ALL, SUCCESS_S), ALL)
        node.spawn()
        self.compared["safe"] += 1
        return True

    def compare_readiness(self) -> bool:
        """Compare `status` with the nodes' own readiness, and with writes. Return whether the readiness was stable."""
        before = {node.node_id: is_ready(node) for node in self.cluster.nodes}
        status = self.report("status")
        if not status:
            return True
        if before != {node.node_id: is_ready(node) for node in self.cluster.nodes}:
            return False
        for node in status["nodes"]:
            ready = before[node["node"]]
            if ready is not None and node["state"] in ("ready", "not_ready"):
                expect(f"/health/ready of {node['node']} with {status['verdict']!r}", ready, node["state"] == "ready")
                self.compared["readiness"] += 1
        if status["is_well"]:
            expect(f"writable partitions with {status['verdict']!r}", writable(self.cluster, ALL, SUCCESS_S), ALL)
            self.compared["well"] += 1
        return True

    def offline_without_quorum(self) -> set[int] | None:
        """Return the partitions that are reported without a leader, if the quorum is reported as lost."""
        findings = (self.report("status") or {}).get("findings", [])
        is_lost = any(it["check"] == "quorum" and it["level"] == "error" for it in findings)
        described = self.report("topic", "describe", TOPIC) if is_lost else None
        if not described:
            return None
        return {it["partition"] for it in described["topics"][0]["partitions"] if it["leader"] is None}

    def compare_partitions(self) -> bool:
        """Without a quorum, exactly the partitions with a leader must take writes. Return whether they were stable."""
        offline = self.offline_without_quorum()
        if offline is None:
            return True
        written = writable(self.cluster, offline, FAILURE_S) | writable(self.cluster, ALL - offline, SUCCESS_S)
        if offline != self.offline_without_quorum():
            return False
        expect("writable partitions without a quorum", written, ALL - offline)
        self.compared["no quorum"] += 1
        return True
