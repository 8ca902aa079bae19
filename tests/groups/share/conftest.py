"""The brokers that all tests of share groups use: a single broker, and a cluster of three nodes."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from brokers import Brokers, Topic
from share_clusters import FIXED_LEADERS, start_stopped_nodes, three_nodes
from share_group import ShareGroup

from checks import expect
from daemon import Chronik, Daemon
from schema_codec import Schemas

# No lock or member expires during a test, unless its group has a shorter timeout.
TIMEOUT_CONFIGS = {
    "group.share.record.lock.duration.ms": "600000",
    "group.share.min.record.lock.duration.ms": "1000",
    "group.share.max.record.lock.duration.ms": "900000",
    "group.share.session.timeout.ms": "600000",
    "group.share.min.session.timeout.ms": "1000",
    "group.share.max.session.timeout.ms": "900000",
}
# Internal configs that make Kafka assign and initialize partitions sooner.
KAFKA_CONFIGS = {"group.share.assignor.offload.enable": "false", "group.share.initialize.retry.interval.ms": "5000"}
INTERVAL_CONFIGS = {
    "group.share.heartbeat.interval.ms": "700",
    "group.share.min.heartbeat.interval.ms": "100",
    "group.share.assignment.interval.ms": "0",
}
BROKER_CONFIGS = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    # Tests count the records of the state topic, and then read that many.
    "share.coordinator.state.topic.prune.interval.ms": "86400000",
    "group.share.max.size": "4",
    "group.share.max.share.sessions": "12",
    "errors.deadletterqueue.auto.create.topics.enable": "true",
    "log.cleaner.backoff.ms": "200",
}
# The state topic is pruned all the time, so a new share coordinator loads a log without its first records.
CLUSTER_CONFIGS = {
    "share.coordinator.snapshot.update.records.per.snapshot": "20",
    "share.coordinator.state.topic.prune.interval.ms": "1000",
}
KAFKA_CLUSTER_CONFIGS = KAFKA_CONFIGS | {"share.coordinator.cold.partition.snapshot.interval.ms": "2000"}


@pytest.fixture(scope="session")
def share_logs(pytestconfig: pytest.Config, worker_id: str) -> Path:
    """A directory for the logs of the nodes and members."""
    directory = Path(pytestconfig.getoption("logs")).absolute() / f"share-{worker_id}"
    directory.mkdir(parents=True, exist_ok=True)
    return directory


@pytest.fixture(scope="session")
def broker(new_broker: Callable[[Path], Daemon], is_kafka: bool, share_logs: Path) -> Iterator[Daemon]:
    """Like the `broker` of other suites, but for all modules of this directory."""
    with tempfile.TemporaryDirectory(prefix="chronik-test-") as directory:
        daemon = new_broker(Path(directory) / "data")
        daemon.log_path = share_logs / "broker.log"
        daemon.log_path.unlink(missing_ok=True)
        daemon.configs |= TIMEOUT_CONFIGS | INTERVAL_CONFIGS | BROKER_CONFIGS
        if is_kafka:
            daemon.configs |= KAFKA_CONFIGS
        try:
            daemon.start()
            yield daemon
            assert daemon.alive(), f"the broker exited during the tests\n{daemon.log_tail()}"
            if isinstance(daemon, Chronik):
                expect(f"exit code after SIGTERM (see {daemon.log_path})", daemon.stop(), 0)
        finally:
            daemon.kill()


@pytest.fixture(scope="session")
def single_broker(broker: Daemon) -> Brokers:
    """The single broker, once it supports share groups."""
    brokers = Brokers(Schemas(), [broker])
    brokers.await_share_groups()
    return brokers


@pytest.fixture(scope="session")
def shared_nodes(request: pytest.FixtureRequest, is_kafka: bool, share_logs: Path) -> Iterator[Brokers]:
    """The cluster."""
    binary = None if is_kafka else request.getfixturevalue("binary")
    configs = TIMEOUT_CONFIGS | INTERVAL_CONFIGS | CLUSTER_CONFIGS
    configs |= KAFKA_CLUSTER_CONFIGS if is_kafka else FIXED_LEADERS
    with three_nodes(binary, configs, share_logs) as brokers:
        yield brokers


@pytest.fixture
def nodes(shared_nodes: Brokers) -> Brokers:
    """The cluster, with all nodes running and in sync. A test may leave nodes stopped."""
    start_stopped_nodes(shared_nodes)
    return shared_nodes


@pytest.fixture
def brokers(single_broker: Brokers) -> Brokers:
    """The brokers of `new_group`, `topic` and `group`. Modules that need a cluster override this fixture."""
    return single_broker


@pytest.fixture
def new_group(brokers: Brokers) -> Iterator[Callable[[Topic], ShareGroup]]:
    """A function that returns a new group for a topic. Its sessions end after the test."""
    groups: list[ShareGroup] = []

    def new(topic: Topic) -> ShareGroup:
        groups.append(ShareGroup(brokers, topic))
        return groups[-1]

    yield new
    for group in groups:
        group.disconnect()


@pytest.fixture
def topic(brokers: Brokers) -> Topic:
    """An empty topic with one partition."""
    return Topic.create(brokers)


@pytest.fixture
def group(new_group: Callable[[Topic], ShareGroup], topic: Topic) -> ShareGroup:
    """A group for `topic` that does not exist yet."""
    return new_group(topic)
