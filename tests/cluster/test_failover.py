"""Producers continue when a leader is killed, paused, partitioned from the network, or shut down gracefully.

One producer per partition writes continuously with `acks=all` and follows leader changes by Kafka's protocol. The tests
check that all producers resume, that a graceful shutdown causes no error in an application, and that error responses
name the new leader (KIP-951).

Waiting times are printed (see them with `-s`) but not checked, because they depend on machine load. The result of a
round is the longest wait of any producer after the fault. If the fault makes a node unresponsive, the request timeout
is 1 s: with the client default of 30 s, only that timeout would be measured.

`FAILOVER_ROUNDS` sets the number of faults per test, and `ROLLING_RESTARTS` the number of rolling restarts. With
`--kafka`, `test_producers_resume_after_a_leader_is_killed` measures Apache Kafka instead.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from host_cluster import HostCluster
from leader_tracking import (
    PartitionResponse,
    TrackingProducer,
    await_progress,
    fetch_body,
    parse_fetch_response,
    parse_produce_response,
    produce_body,
    stopped_on_exit,
)
from network import Network
from workload import Producer, all_in_sync, led_by

import wire
from checks import expect
from cluster import Cluster, Node, await_leader, create_topics, eventually, metadata, topic_id
from kafka_cluster import KafkaCluster, KafkaNode

pytestmark = [
    pytest.mark.suite("cluster-failover", processes=4),
    pytest.mark.full,
    pytest.mark.needs("network"),
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]

ROUNDS = int(os.environ.get("FAILOVER_ROUNDS", "1"))
ROLLING_RESTARTS = int(os.environ.get("ROLLING_RESTARTS", "1"))
TOPIC, PARTITIONS = "failover", 3
SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3"}
REQUEST_TIMEOUT_S, SILENCE_TIMEOUT_S = 30.0, 1.0
# Time limit for producers to resume: longer than all timeouts, even on a busy machine.
RESUME_TIMEOUT_S = 180.0
# Goal for the maximum latency of an application's record during a rolling restart.
ROLL_GOAL_S = 0.5
# An unresponsive node has been detected after this time.
SILENCE_S_MIN = 3.2
# The seed has no effect: links are cut, not degraded at random.
SEED = 1
ELECT_LEADERS = 43
NOT_LEADER_OR_FOLLOWER = 6
ON_ANY_LEADER = pytest.mark.parametrize("is_controller", [False, True], ids=["broker", "controller"])


class Measurements:
    """The results of all rounds of one test."""

    def __init__(self, name: str, goal_s: float) -> None:
        self.name, self.goal_s = name, goal_s
        self.gaps_s: list[float] = []
        self.errors: Counter[str] = Counter()

    def percentile(self, share: float) -> float:
        """Return the result at this fraction of the sorted results."""
        return sorted(self.gaps_s)[min(len(self.gaps_s) - 1, int(len(self.gaps_s) * share))]

    def add(self, gap_s: float, producers: list[TrackingProducer]) -> None:
        """Record the result of a round."""
        self.gaps_s.append(gap_s)
        for producer in producers:
            self.errors += producer.errors
            producer.errors.clear()

    def print_summary(self) -> None:
        """Print the distribution and the goal on one line."""
        shown = ", ".join(
            f"{name} {self.percentile(share):.3f}" for name, share in (("median", 0.5), ("p90", 0.9), ("p99", 0.99))
        )
        worst = max(self.gaps_s)
        met = "met" if worst <= self.goal_s else "MISSED"
        print(
            f"# {self.name}: {shown}, worst {worst:.3f} s of {len(self.gaps_s)}; goal {self.goal_s} s: {met}; "
            + "errors: "
            + (", ".join(f"{count} × {what}" for what, count in self.errors.most_common()) or "nothing"),
            flush=True,
        )


def elect_preferred(node: Node | KafkaNode) -> None:
    """Elect the preferred leader of every partition with ElectLeaders v0."""
    with node.connect() as connection:
        connection.request(ELECT_LEADERS, 0, wire.i32(-1) + wire.i32(10_000))


class Scenario:
    """A cluster with its topic, and the producers that write to it."""

    def __init__(self, cluster: Any, request_timeout_s: float) -> None:
        self.cluster = cluster
        self.nodes: list[Any] = cluster.nodes
        with self.nodes[0].connect() as connection:
            created = create_topics(connection, {TOPIC: (PARTITIONS, 3)})
        expect("CreateTopics", created[TOPIC][0], 0)
        self.restore()
        brokers = {node.node_id: node.bootstrap for node in self.nodes}
        self.producers = [TrackingProducer(brokers, TOPIC, index, request_timeout_s) for index in range(PARTITIONS)]

    def metadata_snapshot(self) -> Any:
        """Return the metadata of the first node that responds."""
        for node in self.nodes:
            if node.alive():
                with contextlib.suppress(OSError, wire.Closed), node.connect(5.0) as connection:
                    return metadata(connection, [TOPIC])
        raise AssertionError("no node responds")

    def restore(self) -> None:
        """Start stopped nodes, and wait until all replicas are in sync and all preferred leaders lead."""
        for node in self.nodes:
            if not node.alive():
                node.spawn()
        for node in self.nodes:
            node.wait_until_ready()
        elected_s = 0.0

        def is_restored() -> bool:
            nonlocal elected_s
            for node in self.nodes:
                with node.connect(5.0) as connection:
                    response = metadata(connection, [TOPIC]).topics[TOPIC]
                if len(response) != PARTITIONS or any(len(partition.isr) != 3 for partition in response):
                    return False
                if any(partition.leader != partition.replicas[0] for partition in response):
                    if time.monotonic() - elected_s > 1:
                        elected_s = time.monotonic()
                        elect_preferred(self.controller())
                    return False
            return True

        eventually("the cluster has recovered", is_restored, 120)

    def controller(self) -> Any:
        """Return the leader of the metadata log."""
        return self.cluster.leader()

    def victim(self, is_controller: bool) -> Any:
        """Return a partition leader that is, or is not, the controller."""
        controller = self.controller()
        leaders = {partition.leader for partition in self.metadata_snapshot().topics[TOPIC]}
        return next(node for node in self.nodes if node.node_id in leaders and (node is controller) == is_controller)

    def others(self, node: Any) -> list[Any]:
        """Return the other nodes."""
        return [other for other in self.nodes if other is not node]

    def settle(self) -> None:
        """Wait until all producers are making progress."""
        await_progress(self.producers, time.monotonic() + 0.3, RESUME_TIMEOUT_S, lambda: None)

    def measure(self, measurements: Measurements, fault: Callable[[], None], lasts_s: float) -> None:
        """Apply a fault and record the longest wait after it."""
        self.settle()
        for producer in self.producers:
            producer.errors.clear()
        began = time.monotonic()
        fault()
        await_progress(self.producers, began + lasts_s, RESUME_TIMEOUT_S, lambda: None)
        measurements.add(max(producer.gap_s(began) for producer in self.producers), self.producers)


def kill_rounds(cluster: Any, measurements: Measurements, is_controller: bool) -> None:
    """Kill a leader in each round."""
    scenario = Scenario(cluster, REQUEST_TIMEOUT_S)
    with stopped_on_exit(scenario.producers):
        for _ in range(ROUNDS):
            # Once a node fetches and votes again, it has no background work left.
            scenario.restore()
            scenario.measure(measurements, scenario.victim(is_controller).kill, 1.5)
    measurements.print_summary()


def describe_role(is_controller: bool) -> str:
    return "that is the controller" if is_controller else "that is not the controller"


@ON_ANY_LEADER
def test_producers_resume_after_a_leader_is_killed(
    request: pytest.FixtureRequest, is_kafka: bool, is_controller: bool
) -> None:
    cluster = (
        KafkaCluster(request.getfixturevalue("kafka_libs"))
        if is_kafka
        else Cluster(request.getfixturevalue("binary"), settings=SETTINGS)
    )
    with cluster:
        cluster.start()
        kill_rounds(cluster, Measurements(f"kill -9 of a leader {describe_role(is_controller)}", 1.0), is_controller)


@ON_ANY_LEADER
@pytest.mark.chronik_only
def test_graceful_shutdown_of_a_leader_causes_no_application_error(binary: Path, is_controller: bool) -> None:
    """Measure the wait of protocol-level producers, and check the errors of a librdkafka application."""
    measurements = Measurements(f"graceful shutdown of a leader {describe_role(is_controller)}", 0.1)
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        scenario = Scenario(cluster, REQUEST_TIMEOUT_S)
        application = Application()
        with stopped_on_exit(scenario.producers):
            for _ in range(ROUNDS):
                scenario.restore()
                with application.writing(cluster):
                    scenario.measure(measurements, scenario.victim(is_controller).stop, 1.0)
        measurements.print_summary()
        application.print_summary()
        led_count = sum(len(producer.redirected_to) for producer in scenario.producers)
        print(f"#   an error response redirected a producer to the new leader {led_count} times", flush=True)


class Application:
    """Latencies and errors of librdkafka producers with default settings, over several rounds.

    Each round has its own producer: after repeated connection failures within seconds, librdkafka backs off from that
    broker for up to 10 s, regardless of the cluster's state.
    """

    def __init__(self) -> None:
        self.took_s: list[float] = []
        self.errors: list[str] = []

    @contextlib.contextmanager
    def writing(self, cluster: Cluster) -> Iterator[None]:
        """Produce for the duration of the block."""
        producer = Producer(cluster.bootstrap, TOPIC, True)
        producer.partitions = PARTITIONS
        producer.thread.start()
        # After a failure, the cluster may no longer respond.
        end_s_max = 5.0
        try:
            # Wait for all leaders: the producer connects to each one when it first has a record for it.
            eventually(
                "every partition is written",
                lambda: len({position[0] for position in list(producer.acknowledged)}) == PARTITIONS,
            )
            eventually("the producer makes progress", lambda: len(producer.acknowledged) > 100)
            # The latency of the first records is unrelated to failover.
            producer.spans_s.clear()
            yield
            end_s_max = 90.0
        finally:
            producer.stopping.set()
            producer.thread.join(end_s_max)
        self.took_s += producer.took_s()
        self.errors += producer.errors
        expect("every record is acknowledged", len(producer.acknowledged), producer.sent_count)

    def print_summary(self) -> None:
        """Print the latencies, and fail if an application saw an error."""
        ordered = sorted(self.took_s)
        latency_ms = [ordered[min(len(ordered) - 1, int(len(ordered) * share))] * 1000 for share in (0.5, 0.99, 0.999)]
        print(
            f"#   applications meanwhile: {len(ordered)} records acknowledged, {len(self.errors)} errors; latency "
            f"median {latency_ms[0]:.1f}, p99 {latency_ms[1]:.1f}, p99.9 {latency_ms[2]:.1f}, "
            f"worst {ordered[-1] * 1000:.1f} ms",
            flush=True,
        )
        expect("no error reaches an application", self.errors, [])


@pytest.mark.chronik_only
def test_killed_leader_causes_no_application_error(binary: Path) -> None:
    """Measure the longest wait of a librdkafka record, including the client's own retries and backoffs."""
    measurements = Measurements("kill -9 of a leader, seen by a librdkafka application", 1.0)
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        scenario = Scenario(cluster, REQUEST_TIMEOUT_S)
        with stopped_on_exit(scenario.producers):
            for number in range(ROUNDS):
                scenario.restore()
                application = Application()
                with application.writing(cluster):
                    scenario.victim(number % 2 == 1).kill()
                    time.sleep(3)
                expect("no error reaches an application", application.errors, [])
                measurements.add(max(application.took_s), [])
        measurements.print_summary()


@pytest.mark.chronik_only
def test_rolling_restart_causes_no_application_error(binary: Path) -> None:
    """Restart all nodes one by one under load."""
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            create_topics(connection, {TOPIC: (PARTITIONS, 3)})
        application = Application()
        for _ in range(ROLLING_RESTARTS):
            with application.writing(cluster):
                for node in cluster.nodes:
                    all_in_sync(cluster, [TOPIC])
                    node.stop()
                    node.spawn()
                    node.wait_until_ready()
                all_in_sync(cluster, [TOPIC])
                # The preferred leaders return automatically.
                eventually("leaders return", lambda: len(led_by(cluster, [TOPIC])) == len(cluster.nodes))
                time.sleep(1)
        print(
            f"# {ROLLING_RESTARTS} rolling restarts of three nodes; goal: worst {ROLL_GOAL_S * 1000:.0f} ms", flush=True
        )
        application.print_summary()


# --- leader hints in error responses


class LeaderChange:
    """A partition on three nodes whose leader is replaced, with checks of the leader hints in error responses."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("CreateTopics", create_topics(connection, {TOPIC: (1, 3)})[TOPIC][0], 0)
            self.topic_id = topic_id(connection, TOPIC)
        all_in_sync(cluster, [TOPIC])
        self.old = self.leader_by(cluster.nodes[0])
        self.others = [node for node in cluster.nodes if node is not self.old]
        # The log end offset, at which a fetch waits.
        self.end = 1
        with self.old.connect() as connection:
            expect("written", wire.produce(connection, TOPIC, wire.batch(b"value").encode()), (0, 0))

    def leader_by(self, node: Node) -> Node:
        """Return the leader according to a node's metadata."""
        return await_leader(self.cluster, node, TOPIC, 0)

    def next_leader(self) -> Node:
        """Return the new leader once both other nodes agree on it."""
        eventually(
            "the others agree on another leader",
            lambda: (
                self.old not in {self.leader_by(node) for node in self.others}
                and len({self.leader_by(node) for node in self.others}) == 1
            ),
        )
        return self.leader_by(self.others[0])

    def send_fetch(self, connection: wire.Connection, wait_ms: int) -> None:
        """Send a fetch at the log end offset."""
        connection.send(wire.FETCH, 16, fetch_body(self.topic_id, 0, self.end, wait_ms))

    def fetched(self, connection: wire.Connection) -> PartitionResponse:
        """Read the response to `send_fetch`."""
        reader = connection.receive()
        reader.i32(), reader.uvarint()
        return parse_fetch_response(reader)

    def check(self, what: str, response: PartitionResponse, leader: Node) -> None:
        """Check that a response is an error that names the new leader."""
        expect(f"{what}: the error", response.code, NOT_LEADER_OR_FOLLOWER)
        expect(f"{what}: the next leader", (response.leader, response.leader_epoch > 0), (leader.node_id, True))
        expect(f"{what}: its endpoint", response.endpoints, {leader.node_id: leader.bootstrap})


def produced(connection: wire.Connection) -> PartitionResponse:
    """Produce one record and return the response."""
    records = wire.batch(b"value").encode()
    return parse_produce_response(connection.request(wire.PRODUCE, 10, produce_body(TOPIC, 0, 10_000, records)))


@pytest.mark.chronik_only
def test_errors_name_the_new_leader_after_a_kill(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        change = LeaderChange(cluster)
        change.old.kill()
        leader = change.next_leader()
        bystander = next(node for node in change.others if node is not leader)
        with bystander.connect() as connection:
            change.check("Produce v10", produced(connection), leader)
            change.send_fetch(connection, 0)
            change.check("Fetch v16", change.fetched(connection), leader)
        with leader.connect() as connection:
            expect("produce at the new leader", produced(connection).code, 0)


@pytest.mark.chronik_only
def test_errors_name_the_new_leader_after_a_graceful_shutdown(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        change = LeaderChange(cluster)
        with change.old.connect() as connection:
            # The response proves that the leader has accepted the connection before it stops.
            metadata(connection, [TOPIC])
            # The fetch is parked at the leader until the handover.
            change.send_fetch(connection, 25_000)
            change.old.stop()
            change.check("a Fetch v16 that waits", change.fetched(connection), change.next_leader())


# --- unresponsive leaders


@ON_ANY_LEADER
@pytest.mark.chronik_only
def test_producers_resume_while_a_leader_is_paused(binary: Path, is_controller: bool) -> None:
    measurements = Measurements(f"a paused leader {describe_role(is_controller)}", 3.0)
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        scenario = Scenario(cluster, SILENCE_TIMEOUT_S)
        with stopped_on_exit(scenario.producers):
            for _ in range(ROUNDS):
                scenario.restore()
                victim = scenario.victim(is_controller)
                try:
                    scenario.measure(measurements, lambda victim=victim: pause(victim), SILENCE_S_MIN)  # type: ignore[misc]
                finally:
                    victim.process.send_signal(signal.SIGCONT)
        measurements.print_summary()


def pause(node: Any) -> None:
    node.process.send_signal(signal.SIGSTOP)


def isolate_from_nodes(network: Network, scenario: Scenario, victim: Any) -> None:
    for other in scenario.others(victim):
        network.partition(victim.node_id, other.node_id)


def isolate_from_nodes_and_clients(network: Network, scenario: Scenario, victim: Any) -> None:
    network.cut(victim.node_id, f"{network.subnet}.0/24")
    for other in scenario.others(victim):
        network.cut(other.node_id, network.address(victim.node_id))


def drop_incoming(network: Network, scenario: Scenario, victim: Any) -> None:
    for other in scenario.others(victim):
        network.cut(victim.node_id, network.address(other.node_id))


def drop_outgoing(network: Network, scenario: Scenario, victim: Any) -> None:
    for other in scenario.others(victim):
        network.cut(other.node_id, network.address(victim.node_id))


@ON_ANY_LEADER
@pytest.mark.parametrize("fault", [isolate_from_nodes, isolate_from_nodes_and_clients, drop_incoming, drop_outgoing])
@pytest.mark.chronik_only
@pytest.mark.privileged
def test_producers_resume_during_a_network_partition(
    binary: Path, fault: Callable[[Network, Scenario, Any], None], is_controller: bool
) -> None:
    """Each node runs in its own network namespace."""
    measurements = Measurements(f"{fault.__name__} for a leader {describe_role(is_controller)}", 3.0)
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network([1, 2, 3], SEED))
        cluster = stack.enter_context(HostCluster(binary, network, SETTINGS))
        cluster.start()
        scenario = Scenario(cluster, SILENCE_TIMEOUT_S)
        with stopped_on_exit(scenario.producers):
            for _ in range(ROUNDS):
                scenario.restore()
                victim = scenario.victim(is_controller)
                try:
                    scenario.measure(
                        measurements,
                        lambda victim=victim: fault(network, scenario, victim),  # type: ignore[misc]
                        SILENCE_S_MIN,
                    )
                finally:
                    network.heal()
        measurements.print_summary()
