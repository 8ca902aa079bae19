"""Applies one fault to a new cluster, and prints the seconds until a librdkafka producer with defaults has recovered.

    tests/lib/as-namespace-root python fault_trial.py PROGRAM SYSTEM CASE SCALE SETTINGS-AS-JSON

Both systems have their default timeouts. The fault lasts until the producer has recovered, or for `LIMIT_S`. The
records are read back afterwards.
"""

from __future__ import annotations

import contextlib
import json
import statistics
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from compare_node import CHRONIK_SETTINGS
from host_cluster import KAFKA_PORT, RAFT_PORT, HostCluster
from network import Network
from workload import Producer, verified_producer

import wire
from checks import unwind_when_terminated
from cluster import Node, create_assigned_topic, eventually, unfenced_nodes
from daemon import Daemon, settings_of
from kafka_cluster import AnyNode, KafkaNode, quorum_leader

TOPIC = "orders"
LIMIT_S, BEFORE_S = 60, 10
# The median is that of the records that are sent within this time.
WINDOW_S = 3


def kafka_node(libs: Path, directory: Path, network: Network, node_id: int) -> KafkaNode:
    """Configure a node of Kafka. Each third of the nodes has one controller, as an operator would place them."""
    voters = network.nodes[:: len(network.nodes) // 3]
    node = KafkaNode(libs, directory, node_id, KAFKA_PORT, {node_id: RAFT_PORT})
    node.host, node.wrapper = network.address(node_id), ["ip", "netns", "exec", network.namespace(node_id)]
    node.voters = ",".join(f"{voter}@{network.address(voter)}:{RAFT_PORT}" for voter in voters)
    node.configs = {"process.roles": "broker", "listeners": f"PLAINTEXT://{node.bootstrap}"}
    if node_id in voters:
        node.configs["process.roles"] += ",controller"
        node.configs["listeners"] += f",CONTROLLER://{node.host}:{RAFT_PORT}"
    return node


def start(nodes: list[AnyNode]) -> int:
    """Start the nodes with a rack for each third of them, and return the controller's id."""
    ids = [node.node_id for node in nodes]
    for node in nodes:
        configs = {"broker.rack": str((node.node_id - 1) * 3 // len(nodes)), "min.insync.replicas": "2"}
        if isinstance(node, Node):
            node.settings |= settings_of(configs | {"cluster.balance.enabled": "false"})
        else:
            node.configs |= configs
    with ThreadPoolExecutor(len(nodes)) as pool:
        list(pool.map(Daemon.spawn, nodes))
    for node in nodes:
        node.wait_until_ready()
    with nodes[0].connect() as connection:
        eventually("all nodes are unfenced", lambda: unfenced_nodes(connection) == ids)
        return quorum_leader(connection)


def seconds_until(is_recovered: Callable[[], bool]) -> float:
    """Return the time until a condition holds, or `LIMIT_S`."""
    began = time.monotonic()
    while not is_recovered() and time.monotonic() < began + LIMIT_S:
        time.sleep(0.02)
    return min(time.monotonic() - began, LIMIT_S)


def seconds_until_writes(producer: Producer) -> float:
    """Return the time until each partition has acknowledged a new record."""
    first = producer.sent_count
    return seconds_until(lambda: producer.has_delivered(first))


def seconds_until_fast(producer: Producer) -> float:
    """Return the time until the end of the first window whose median is below twice that of all earlier records."""
    usual_s, counts = statistics.median(producer.took_s()), list[tuple[float, int]]()

    def is_fast() -> bool:
        counts.append((time.monotonic(), producer.sent_count))
        if not (earlier := [it for it in counts if it[0] <= counts[-1][0] - WINDOW_S]):
            return False
        since, first = earlier[-1]
        fast_count = sum(since <= sent and done - sent < 2 * usual_s for sent, done in producer.spans_s.copy())
        # Records that are still waiting count as slow.
        return 2 * fast_count > counts[-1][1] - first

    return seconds_until(is_fast)


def measure(case: str, nodes: list[AnyNode], network: Network, scale: float) -> float:
    """Apply the fault to the controller's rack, or to one node that is not the controller."""
    controller, rack_size = start(nodes), len(nodes) // 3
    racks = [nodes[first : first + rack_size] for first in range(0, len(nodes), rack_size)]
    victim = nodes[controller % len(nodes)]
    # Each node leads as many partitions as any other, and each partition has a replica in each rack.
    assignments = [[racks[(it + step) % 3][it // 3 % rack_size].node_id for step in range(3)] for it in range(9)]
    if case == "isolated-leader":
        assignments = [assignments[victim.node_id - 1]]
    with wire.Connection(victim.bootstrap, 120) as connection:
        create_assigned_topic(connection, TOPIC, assignments)
    # The producer of the isolated leader has no other connection.
    bootstrap = victim.bootstrap if case == "isolated-leader" else ",".join(node.bootstrap for node in nodes)
    with verified_producer(bootstrap, TOPIC, len(assignments)) as producer:
        time.sleep(BEFORE_S * scale)
        if case == "slow-node":
            with victim.throttled():
                return seconds_until_fast(producer)
        if case == "isolated-leader":
            network.isolate(victim.node_id)
            seconds = seconds_until_writes(producer)
            network.heal()
            # Until it follows its successor, Kafka's node serves its old log as if that were complete.
            witness = nodes[controller - 1]
            eventually("the node is in sync", lambda: len(witness.metadata([TOPIC]).topics[TOPIC][0].isr) == 3)
        else:
            with victim.connect() as connection:
                rack = racks[(quorum_leader(connection) - 1) // rack_size]
            for node in rack:
                node.kill()
            if (seconds := seconds_until_writes(producer)) == LIMIT_S:
                for node in rack:
                    node.spawn()
        producer.await_writes("after the fault")
        return seconds


def main() -> None:
    """Run one trial."""
    program, (system, case, scale, settings) = Path(sys.argv[1]), sys.argv[2:]
    unwind_when_terminated()
    ids = list(range(1, 10 if case == "rack-failure" else 4))
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network(ids, 0))
        cluster = stack.enter_context(HostCluster(program, network, CHRONIK_SETTINGS | json.loads(settings), ids))
        nodes: list[AnyNode] = [*cluster.nodes]
        if system == "kafka":
            nodes = [kafka_node(program, cluster.directory, network, node_id) for node_id in ids]
        for node in nodes:
            stack.callback(node.kill)
        print(measure(case, nodes, network, float(scale)))


if __name__ == "__main__":
    main()
