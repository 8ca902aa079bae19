"""Leaderships leave a node that is slow, unreachable or unstable, and no other node."""

from __future__ import annotations

import contextlib
import re
import time
from pathlib import Path

import pytest
from host_cluster import KAFKA_PORT
from membership import cli
from partial_failures import SETTINGS, TOPIC, on_hosts, under_load
from workload import all_in_sync

import wire
from checks import expect
from cluster import LONG_BROKER_SESSION, Cluster, Node, create_topics, eventually
from daemon import settings_of

pytestmark = [pytest.mark.suite("cluster-standings", processes=3), pytest.mark.full, pytest.mark.chronik_only]

# Only an early removal takes a follower out of the ISR.
LONG_LAG = {"CHRONIK_REPLICA_LAG_TIME_MAX_MS": "600000"}
# Longer than a returned node waits for its leaderships, and than the window of a path's median.
OBSERVED_S = 15
# A standing ends after at most a minute without a fault.
RECOVERY_S = 180
ON_ANY_NODE = pytest.mark.parametrize("is_controller", [False, True], ids=["follower", "controller"])


def verdicts(cluster: Cluster) -> set[tuple[int, str]]:
    """Return each node that a controller has named, with its standing."""
    logs = "".join(node.log() for node in cluster.nodes)
    return {(int(node), standing) for node, standing in re.findall(r"[Nn]ode (\d+) is (degraded|unstable):", logs)}


def leads(node: Node, witness: Node) -> bool:
    return any(partition.leader == node.node_id for partition in witness.describe(TOPIC))


def await_degraded(cluster: Cluster, node: Node, witness: Node) -> None:
    eventually("the node is named", lambda: verdicts(cluster))
    eventually("it leads nothing", lambda: not leads(node, witness))
    eventually("no write waits for it", lambda: all(node.node_id not in it.isr for it in witness.describe(TOPIC)))
    eventually("it is not the controller", lambda: cluster.leader() is not node)


def await_recovery(cluster: Cluster, node: Node, witness: Node, standing: str) -> None:
    eventually("the node leads again", lambda: leads(node, witness), RECOVERY_S)
    all_in_sync(cluster, [TOPIC])
    expect("the named nodes", verdicts(cluster), {(node.node_id, standing)})


def pick(cluster: Cluster, is_controller: bool) -> tuple[Node, Node]:
    """Return the node that gets the fault, and another one."""
    follower, witness = cluster.followers()
    return cluster.leader() if is_controller else follower, witness


@ON_ANY_NODE
@pytest.mark.privileged
@pytest.mark.needs("network")
def test_node_with_an_unreachable_kafka_port_is_degraded(binary: Path, is_controller: bool) -> None:
    with on_hosts(binary, {}) as (cluster, network), under_load(cluster) as producer:
        node, witness = pick(cluster, is_controller)
        for other in set(cluster.nodes) - {node}:
            network.cut_port(node.node_id, KAFKA_PORT, other.host)
        producer.await_writes("during the fault")
        await_degraded(cluster, node, witness)
        expect("exit code", node.stop(), 0)
        node.start()
        time.sleep(OBSERVED_S)
        expect("it leads after a restart", leads(node, witness), False)
        producer.await_writes("after the restart")
        network.heal()
        await_recovery(cluster, node, witness, "degraded")


@pytest.mark.privileged
@pytest.mark.needs("network")
def test_node_whose_large_packets_are_dropped_is_degraded(binary: Path) -> None:
    with on_hosts(binary, {}) as (cluster, network), under_load(cluster) as producer:
        node, witness = pick(cluster, False)
        for other in set(cluster.nodes) - {node}:
            network.drop_large(node.node_id, KAFKA_PORT, other.host)
        await_degraded(cluster, node, witness)
        producer.await_writes("during the fault")
        network.heal()
        await_recovery(cluster, node, witness, "degraded")


@pytest.mark.privileged
@pytest.mark.needs("network")
def test_node_that_cannot_fetch_keeps_the_partitions_that_need_it(binary: Path) -> None:
    with on_hosts(binary, {}) as (cluster, network), under_load(cluster) as producer:
        node, witness = pick(cluster, False)
        with witness.connect() as connection:
            expect("CreateTopics", create_topics(connection, {"pairs": (3, 2)})["pairs"], (0, None))
        cluster.catch_up()
        led = [index for index, it in enumerate(witness.describe("pairs")) if it.leader == node.node_id]
        expect("partitions that it leads", len(led), 1)
        for other in set(cluster.nodes) - {node}:
            network.cut_port(other.node_id, KAFKA_PORT, node.host)
        await_degraded(cluster, node, witness)
        producer.await_writes("during the fault")
        time.sleep(OBSERVED_S)
        with node.connect() as connection:
            expect("produce", wire.produce(connection, "pairs", wire.batch(b"value").encode(), partition=led[0])[0], 0)
        network.heal()


@ON_ANY_NODE
def test_slow_node_is_degraded(binary: Path, is_controller: bool) -> None:
    with Cluster(binary, settings=SETTINGS | LONG_LAG) as cluster, under_load(cluster) as producer:
        node, witness = pick(cluster, is_controller)
        with node.throttled():
            await_degraded(cluster, node, witness)
            producer.await_writes("without the slow node")
        await_recovery(cluster, node, witness, "degraded")


@pytest.mark.privileged
@pytest.mark.needs("network")
def test_leaders_stop_waiting_on_a_dead_path(binary: Path) -> None:
    with on_hosts(binary, LONG_LAG) as (cluster, network), under_load(cluster) as producer:
        network.partition(*(node.node_id for node in cluster.followers()))
        producer.await_writes("during the fault")
        network.heal()
        all_in_sync(cluster, [TOPIC])
        expect("the named nodes", verdicts(cluster), set())


@pytest.mark.privileged
@pytest.mark.needs("network")
@pytest.mark.failure_detection
def test_flapping_node_stops_leading(binary: Path) -> None:
    with on_hosts(binary, {}) as (cluster, network), under_load(cluster) as producer:
        node, witness = pick(cluster, is_controller=False)
        # Three fencings suffice, but those just after a change of the controller do not count.
        for _ in range(5):
            if verdicts(cluster):
                break
            network.isolate(node.node_id)
            eventually("the node is fenced", lambda: node.node_id not in witness.unfenced_nodes())
            producer.await_writes("without the node")
            network.heal()
            all_in_sync(cluster, [TOPIC])
        time.sleep(OBSERVED_S)
        expect("it leads between its failures", leads(node, witness), False)
        await_recovery(cluster, node, witness, "unstable")


def test_rolling_restarts_demote_no_node(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster, under_load(cluster) as producer:
        # Three crashes would make a node unstable.
        for node in cluster.nodes * 3:
            expect("exit code", node.stop(), 0)
            producer.await_writes(f"without node {node.node_id}")
            node.start()
            all_in_sync(cluster, [TOPIC])
        time.sleep(OBSERVED_S)
        eventually("each node leads", lambda: all(leads(node, node) for node in cluster.nodes))
        expect("the named nodes", verdicts(cluster), set())


@pytest.mark.parametrize("offsets_s", [(0.3, 0.3, 0), (0, 0.45, 0)], ids=["in-turn", "two-together"])
def test_evenly_slow_nodes_are_not_demoted(binary: Path, offsets_s: tuple[float, ...]) -> None:
    # The cluster keeps its controller, which could demote a node.
    settings = SETTINGS | {"CHRONIK_CONTROLLER_QUORUM_ELECTION_TIMEOUT_MS": "4000"}
    with Cluster(binary, settings=settings) as cluster, under_load(cluster) as producer:
        with contextlib.ExitStack() as faults:
            for node, offset_s in zip(cluster.nodes, offsets_s, strict=True):
                faults.enter_context(node.throttled())
                # Nodes that run at the same moments do not wait for each other.
                time.sleep(offset_s)
            time.sleep(2 * OBSERVED_S)
            producer.await_writes("on slow nodes")
        time.sleep(OBSERVED_S)
        expect("the named nodes", verdicts(cluster), set())


@pytest.mark.long
def test_slow_node_is_degraded_only_after_an_upgrade_is_finalized(binary: Path, release_5_binary: Path) -> None:
    def roll(build: Path) -> None:
        for node in cluster.nodes:
            expect("exit code", node.stop(), 0)
            node.binary = build
            node.start()
            all_in_sync(cluster, [TOPIC])

    settings = SETTINGS | settings_of(LONG_BROKER_SESSION)
    with Cluster(release_5_binary, settings=settings) as cluster, under_load(cluster):
        roll(binary)
        node, witness = pick(cluster, is_controller=False)
        with node.throttled():
            time.sleep(2 * OBSERVED_S)
        expect("the named nodes", verdicts(cluster), set())
        roll(release_5_binary)
        roll(binary)
        cli(cluster, "upgrade", "finalize")
        with node.throttled():
            await_degraded(cluster, node, witness)
