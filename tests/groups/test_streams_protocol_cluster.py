"""Kafka Streams with `group.protocol=streams` (KIP-1071), `exactly_once_v2` and one standby replica, on three nodes.

The application counts words through a repartition topic, under load. After each step, the instances must run exactly
their assigned tasks and count new words. At the end, the committed counts of each word must be 1, 2, … up to its number
of input records, and no task may have been active on two instances.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from consumer_protocol_group import three_nodes
from streams_application import Application, Jvm, compile_instances
from streams_history import Event, GroupLog, violations
from streams_messages import counting_topics
from streams_requests import await_streams_groups

from cluster import Cluster
from kafka_cluster import KafkaCluster
from prerequisites import jars
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("groups-streams", processes=2),
    pytest.mark.full,
    pytest.mark.needs("kafka", "streams", long=["streams-4.3.1"]),
    pytest.mark.heavy,
]

CONFIGS = {
    "transaction.state.log.num.partitions": "3",
    "transaction.state.log.replication.factor": "3",
    "group.initial.rebalance.delay.ms": "0",
    "group.streams.initial.rebalance.delay.ms": "500",
    "group.streams.num.standby.replicas": "1",
    "group.streams.session.timeout.ms": "6000",
    "group.streams.min.session.timeout.ms": "6000",
    "group.streams.heartbeat.interval.ms": "500",
    "group.streams.min.heartbeat.interval.ms": "500",
}
KAFKA_CONFIGS = {"transaction.abort.timed.out.transaction.cleanup.interval.ms": "1000"}


@pytest.fixture(scope="module")
def nodes(
    request: pytest.FixtureRequest, is_kafka: bool, kafka_libs: Path, logs: Path
) -> Iterator[Cluster | KafkaCluster]:
    """A running cluster of Chronik, or of Kafka with `--kafka`."""
    binary = None if is_kafka else request.getfixturevalue("binary")
    with three_nodes(binary, kafka_libs, CONFIGS | (KAFKA_CONFIGS if is_kafka else {})) as cluster:
        await_streams_groups(Schemas(), cluster.bootstrap.split(","))
        yield cluster
        for node in cluster.nodes:
            (logs / node.log_path.name).write_bytes(node.log_path.read_bytes())


# Kafka Streams 4.4.0 sends version 1 of StreamsGroupHeartbeat, and 4.3.1 sends version 0.
@pytest.fixture(scope="module", params=["streams", pytest.param("streams-4.3.1", marks=pytest.mark.long)])
def release(request: pytest.FixtureRequest) -> str:
    """The prerequisite with the jars of Kafka Streams."""
    return str(request.param)


@pytest.fixture(scope="module")
def class_path(release: str, tmp_path_factory: pytest.TempPathFactory) -> str:
    classes = tmp_path_factory.mktemp("classes")
    compile_instances(jars(release), classes)
    return f"{classes}:{jars(release)}/*"


@pytest.fixture(scope="module")
def jvm(class_path: str, logs: Path, release: str) -> Iterator[Jvm]:
    """The JVM of all instances that are neither paused nor killed."""
    shared = Jvm(class_path, logs / f"{release}.log")
    yield shared
    shared.kill()


@pytest.fixture
def application(nodes: Cluster | KafkaCluster, kafka_libs: Path, tmp_path: Path) -> Iterator[Application]:
    with Application(nodes, Schemas(), kafka_libs, tmp_path) as created:
        yield created


@pytest.fixture
def rounds(is_long: bool) -> range:
    return range(3 if is_long else 1)


def test_application_continues_from_its_offsets_after_the_classic_protocol(application: Application, jvm: Jvm) -> None:
    """Detects this bug: converting a classic group to a streams group drops its offsets or its members.

    Without its offsets, the application would count the input again. It also returns to `classic`.
    """
    classic = application.start(jvm, "classic")
    application.await_counts()
    application.stop(classic)
    streams = application.start(jvm)
    application.await_progress()
    application.stop(streams)
    application.start(jvm, "classic")
    application.await_counts()
    application.verify()


def test_counts_are_exact_while_instances_join_hang_die_and_leave(
    application: Application, jvm: Jvm, class_path: str, logs: Path, release: str, rounds: range
) -> None:
    """The paused instance resumes after others have taken over its tasks. Its pending work must not count."""
    oldest = application.start(jvm)
    for number in rounds:
        own = Jvm(class_path, logs / f"{release}-killed-{number}.log")
        try:
            application.await_progress()
            newest, victim = application.start(jvm), application.start(own)
            application.await_progress()
            application.await_standbys_and_hosts()

            own.process.send_signal(signal.SIGSTOP)
            application.members.remove(victim)
            application.await_progress()
            own.process.send_signal(signal.SIGCONT)
            application.members.add(victim)
            application.await_progress()
        finally:
            own.kill()
        application.members.remove(victim)
        application.await_progress()
        application.stop(oldest)
        oldest = newest
    application.await_progress()
    application.verify()


def test_counts_are_exact_while_the_coordinator_and_a_leader_are_killed(
    application: Application, jvm: Jvm, rounds: range
) -> None:
    """On a busy machine, this test can time out on Kafka."""

    def restart_after_progress(node_id: int) -> None:
        (victim,) = [node for node in application.nodes if node.node_id == node_id]
        victim.kill()
        try:
            application.await_progress()
        finally:
            victim.start()
        application.await_in_sync()

    application.start(jvm), application.start(jvm)
    for _ in rounds:
        application.await_progress()
        application.await_in_sync()
        coordinator = application.coordinator().node_id
        # The new coordinator has to finish the rebalance that this instance starts.
        joining = application.start(jvm)
        application.await_join(joining)
        restart_after_progress(coordinator)

        application.stop(joining)
        application.await_progress()
        leaders = application.leaders(*counting_topics(application.name))
        restart_after_progress(min(leaders - {application.coordinator().node_id} or leaders))
    application.await_progress()
    application.verify()


def test_checker_allows_two_owners_only_after_a_removal() -> None:
    events = [Event(10, "a", "opened", "0_0"), Event(30, "b", "opened", "0_0")]
    log = GroupLog(assignments=[{"a": frozenset(["0_0"])}])
    assert len(violations(log, events)) == 1
    assert violations(log, [*events, Event(20, "a", "closed", "0_0")]) == []
    # A removal does not count if the instance had joined again before it opened the task.
    log.removals_ms["a"], log.joins_ms["a"] = [2], [5]
    assert len(violations(log, events)) == 1
    log.removals_ms["a"].append(20)
    assert violations(log, events) == []
    log.assignments.append({"a": frozenset(["0_0"]), "b": frozenset(["0_0"])})
    assert len(violations(log, events)) == 1
