"""During each chaos fault, the CLI's verdicts agree with what clients can do, also after a node is stopped."""

from __future__ import annotations

import contextlib
import os
import random
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import faults
import probes
import pytest
from cli_tool import LONG_TIMEOUTS, Tool
from host_cluster import NODE_IDS, HostCluster
from network import Network
from report_checker import PARTITIONS, TOPIC, ReportChecker

from cluster import Cluster, await_leader

pytestmark = [
    pytest.mark.suite("chaos-reports"),
    pytest.mark.full,
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]

Fault = Callable[[faults.Targets], None]
# The faults of the full tier. The long tier has all.
SAMPLE = [faults.kill_follower, faults.kill_two, faults.pause_controller, faults.isolate_all, faults.bridge]
# Some faults have many phases.
CHECKS_PER_FAULT_MAX = 2


@dataclass
class CheckedTargets(faults.Targets):
    """Targets whose faults last until the reports are checked."""

    checker: ReportChecker
    check_count: int = 0

    def wait(self, longest_s: float) -> None:
        super().wait(longest_s)
        if self.check_count < CHECKS_PER_FAULT_MAX:
            self.check_count += 1
            self.checker.check(settles=True)


def cases(categories: list[faults.Faults], *marks: pytest.MarkDecorator) -> list[object]:
    return [
        pytest.param(
            fault, bool(marks), id=fault.__name__, marks=[*marks, *([] if fault in SAMPLE else [pytest.mark.long])]
        )
        for category in categories
        for fault in category
    ]


@pytest.mark.parametrize(
    ("fault", "needs_network"),
    cases([faults.KILLS, faults.STOPS, faults.PAUSES])
    + cases(faults.NETWORK_FAULTS, pytest.mark.privileged, pytest.mark.needs("network")),
)
def test_reports_are_true_during_a_fault(
    binary: Path, fault: Fault, needs_network: bool, record_property: Callable[[str, object], None]
) -> None:
    seed = int(os.environ.get("CHAOS_SEED") or time.time())
    record_property("seeds", seed)
    rng = random.Random(seed)
    settings = {"CHRONIK_REPLICA_LAG_TIME_MAX_MS": "2000"}
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network(NODE_IDS, seed)) if needs_network else None
        cluster = stack.enter_context(
            HostCluster(binary, network, settings | {"CHRONIK_HTTP_BIND": "0.0.0.0"})
            if network
            else Cluster(binary, settings=settings)
        )
        probes.enable(cluster.nodes)
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        # With 1, only the quorum keeps a second node from stopping.
        minimum = f"min.insync.replicas={1 if fault is faults.kill_follower else rng.choice([1, 2])}"
        tool.text("topic", "create", TOPIC, "-p", str(PARTITIONS), "-r", "3", minimum, *LONG_TIMEOUTS)
        tool.text("status", "--wait", "90s")
        checker = ReportChecker(cluster, tool, rng)
        leader = await_leader(cluster, cluster.nodes[0], TOPIC, 0)
        targets = CheckedTargets(cluster.nodes, network, None, rng, TOPIC, leader, cluster.leader(), leader, checker)
        fault(targets)
        if targets.check_count == 0:
            checker.check(settles=True)

        if network:
            network.heal()
        for node in cluster.nodes:
            if not node.alive():
                node.spawn()
        tool.text("status", "--wait", "120s")
        checker.check(settles=False)
        # A tool that never calls a node safe to stop would pass otherwise.
        tool.text("status", "--without", str(leader.node_id), "--wait", "120s")
        print(f"# seed {seed}, {minimum}: {dict(checker.compared)}")
