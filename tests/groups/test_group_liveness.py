"""Ordinary consumers keep their offsets, get every partition of their topics, and have lag metrics."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import kafka
import probes
import pytest
from cli_tool import Tool
from confluent_kafka import Consumer, TopicPartition
from consumers import close_consumer
from group_client import OFFSET_COMMIT, on_coordinator
from kafka.coordinator.assignors.range import RangePartitionAssignor
from streams_application import ALL_TASKS, PARTITIONS, RESUME_TIMEOUT_S, Jvm, compile_instances

import wire
from cluster import Cluster, await_leader, create_assigned_topic, create_topics, eventually, grow_topic, reassign
from kafka_python_join import resume_join
from prerequisites import jars

pytestmark = [pytest.mark.suite("groups-liveness", processes=3), pytest.mark.full, pytest.mark.chronik_only]

OFFSET_FETCH = 9
SETTINGS = {
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
    "CHRONIK_OFFSETS_RETENTION_CHECK_INTERVAL_MS": "200",
}


class Site:
    """One node, and the librdkafka consumers that are running."""

    def __init__(self, cluster: Cluster) -> None:
        self.node = cluster.nodes[0]
        self.consumers: list[Consumer] = []
        self.values: list[bytes | None] = []

    def create(self, **partition_counts: int) -> None:
        with self.node.connect() as connection:
            created = create_topics(connection, {name: (count, 1) for name, count in partition_counts.items()})
        assert all(code == 0 for code, _ in created.values())

    def grow(self, topic: str, partition_count: int) -> None:
        with self.node.connect() as connection:
            assert grow_topic(connection, topic, partition_count) == 0

    def produce(self, topic: str, *values: bytes, partition: int = 0) -> None:
        records = wire.batch(*values).encode()
        with self.node.connect() as connection:
            eventually("a write", lambda: wire.produce(connection, topic, records, partition=partition)[0] == 0)

    def start(self, group: str, topics: list[str], config: dict[str, Any] | None = None) -> Consumer:
        config = {"enable.auto.commit": False, "topic.metadata.refresh.interval.ms": 500} | (config or {})
        if "group.protocol" not in config:
            config["heartbeat.interval.ms"] = 200
        consumer = Consumer({"bootstrap.servers": self.node.bootstrap, "group.id": group} | config)
        consumer.subscribe(topics)
        self.consumers.append(consumer)
        return consumer

    def stop(self, consumer: Consumer, is_static: bool = False) -> None:
        self.consumers.remove(consumer)
        close_consumer(consumer, unsubscribes=not is_static)

    def poll_until(self, label: str, check: Callable[[], object], timeout_s: float = 90.0) -> None:
        def poll() -> object:
            messages = [consumer.poll(0.05) for consumer in self.consumers]
            self.values += [message.value() for message in messages if message is not None and not message.error()]
            return check()

        eventually(label, poll, timeout_s)

    def await_assigned(self, count: int, *consumers: Consumer) -> None:
        """Wait until each consumer has a partition, and together they have `count`."""

        def is_assigned() -> bool:
            counts = [len(consumer.assignment()) for consumer in consumers]
            return all(counts) and sum(counts) == count

        self.poll_until(f"{count} partitions are assigned", is_assigned)

    def commit(self, group: str, topic: str, offsets: list[int], retention_ms: int = -1) -> None:
        """Commit without being a member, with OffsetCommit v2."""
        entries = [wire.i32(index) + wire.i64(offset) + wire.string("") for index, offset in enumerate(offsets)]
        body = wire.string(group) + wire.i32(-1) + wire.string("") + wire.i64(retention_ms)
        body += wire.array(wire.string(topic) + wire.array(*entries))

        def send(coordinator: str) -> tuple[int, None]:
            with wire.Connection(coordinator) as connection:
                reader = connection.request(OFFSET_COMMIT, 2, body)
            reader.i32(), reader.string(), reader.i32(), reader.i32()
            return reader.i16(), None

        assert on_coordinator(self.node.bootstrap, group, send)[0] == 0

    def committed(self, group: str, topic: str) -> int:
        """Return a group's offset in partition 0, with OffsetFetch v1."""
        body = wire.string(group) + wire.array(wire.string(topic) + wire.array(wire.i32(0)))
        with self.node.connect() as connection:
            reader = connection.request(OFFSET_FETCH, 1, body)
        reader.i32(), reader.string(), reader.i32(), reader.i32()
        offset, _, code = reader.i64(), reader.string(), reader.i16()
        assert code == 0
        return offset

    def await_expiry_check(self, topic: str) -> None:
        self.commit("canary", topic, [0], retention_ms=0)
        self.poll_until("an expiry check", lambda: self.committed("canary", topic) == -1)

    def rebalance_count(self) -> float:
        lines = probes.get(self.node, "/metrics")[1].splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith("chronik_consumergroup_rebalances_"))


@contextlib.contextmanager
def running_site(binary: Path, settings: dict[str, str]) -> Iterator[Site]:
    with Cluster(binary, ids=[1], settings=SETTINGS | settings) as cluster:
        probes.enable(cluster.nodes)
        cluster.start()
        site = Site(cluster)
        try:
            yield site
        finally:
            for consumer in list(site.consumers):
                site.stop(consumer)


@pytest.fixture
def site(binary: Path) -> Iterator[Site]:
    with running_site(binary, {}) as running:
        yield running


def test_offsets_of_a_quiet_topic_outlast_a_restart_of_their_consumer(binary: Path) -> None:
    with running_site(binary, {"CHRONIK_OFFSETS_RETENTION_MINUTES": "1"}) as site:
        site.create(quiet=1, other=1)
        site.produce("quiet", b"old")
        protocol = {"group.protocol": "consumer"}
        configs = {"alone": protocol, "shared": protocol, "classic-shared": {}}
        consumers = {group: site.start(group, ["quiet"], config) for group, config in configs.items()}
        site.await_assigned(3, *consumers.values())
        for consumer in consumers.values():
            consumer.commit(offsets=[TopicPartition("quiet", 0, 1)], asynchronous=False)
        others = [site.start(group, ["other"], configs[group]) for group in ("shared", "classic-shared")]
        site.commit("unused", "quiet", [1])
        site.poll_until("the retention passes", lambda: site.committed("unused", "quiet") == -1, 180)
        site.await_assigned(5, *consumers.values(), *others)
        for consumer in consumers.values():
            site.stop(consumer)
        stable = 'chronik_consumergroup_state{consumergroup="classic-shared",state="Stable"}'
        site.poll_until("the classic group has rebalanced", lambda: probes.metric(site.node, stable))
        for _ in range(2):
            site.await_expiry_check("quiet")
            assert {group: site.committed(group, "quiet") for group in configs} == dict.fromkeys(configs, 1)
            site.node.kill()
            site.node.start()
        site.produce("quiet", b"new")
        site.start("alone", ["quiet"], protocol)
        site.poll_until("the new record is consumed", lambda: site.values == [b"new"])


@pytest.mark.parametrize(
    "config",
    [
        {"partition.assignment.strategy": "range"},
        {"partition.assignment.strategy": "cooperative-sticky"},
        {"group.protocol": "consumer"},
    ],
    ids=["eager", "cooperative", "consumer"],
)
def test_restart_of_a_static_member_rebalances_only_for_a_change(site: Site, config: dict[str, str]) -> None:
    site.create(first=2, second=1)
    members = {name: site.start("g", ["first"], config | {"group.instance.id": name}) for name in ("a", "b")}
    site.await_assigned(2, *members.values())

    def restart(name: str, topics: list[str]) -> None:
        site.stop(members[name], is_static=True)
        members[name] = site.start("g", topics, config | {"group.instance.id": name})

    before = site.rebalance_count()
    for name in members:
        restart(name, ["first"])
        site.await_assigned(2, *members.values())
    assert site.rebalance_count() == before

    restart("b", ["first", "second"])
    site.await_assigned(3, *members.values())


@pytest.mark.needs("streams")
@pytest.mark.heavy
def test_rolling_restart_of_static_streams_instances_causes_no_rebalance(site: Site, tmp_path: Path) -> None:
    site.create(**{"counter-input": PARTITIONS, "counter-output": PARTITIONS})
    compile_instances(jars("streams"), tmp_path)
    jvms: dict[str, Jvm] = {}

    def start(name: str) -> None:
        jvms[name] = Jvm(f"{jars('streams')}/*:{tmp_path}", tmp_path / f"{name}.log")
        configs = [f"bootstrap.servers={site.node.bootstrap}", "application.id=counter", "group.protocol=classic"]
        configs += [f"group.instance.id={name}", f"state.dir={tmp_path / name}", "session.timeout.ms=300000"]
        jvms[name].send("start", name, *configs)

    def are_all_tasks_running() -> bool:
        latest = [{event.detail: event.name for event in jvm.events} for jvm in jvms.values()]
        running = [[task for task, name in events.items() if name == "opened"] for events in latest]
        return all(running) and sorted(task for tasks in running for task in tasks) == sorted(ALL_TASKS)

    try:
        for name in ("a", "b"):
            start(name)
        eventually("both instances run tasks", are_all_tasks_running, RESUME_TIMEOUT_S)
        before = site.rebalance_count()
        for name in ("a", "b"):
            jvms[name].kill()
            start(name)
            eventually(f"{name} runs its tasks again", are_all_tasks_running, RESUME_TIMEOUT_S)
        assert site.rebalance_count() == before
    finally:
        for jvm in jvms.values():
            jvm.kill()


def test_static_member_gets_a_partition_that_was_added_during_its_restart(site: Site) -> None:
    site.create(orders=1)
    consumer = site.start("g", ["orders"], {"group.instance.id": "a"})
    site.await_assigned(1, consumer)
    site.stop(consumer, is_static=True)
    site.grow("orders", 2)
    site.await_assigned(2, site.start("g", ["orders"], {"group.instance.id": "a"}))


@pytest.mark.parametrize("config", [{}, {"group.protocol": "consumer"}], ids=["classic", "consumer"])
def test_new_partition_of_a_topic_that_the_leader_does_not_consume_is_assigned(
    site: Site, config: dict[str, str]
) -> None:
    site.create(first=1, second=1)
    leader = site.start("g", ["first"], config)
    site.await_assigned(1, leader)
    follower = site.start("g", ["second"], config | {"auto.offset.reset": "earliest"})
    site.await_assigned(2, leader, follower)
    site.grow("second", 2)
    site.produce("second", b"new", partition=1)
    site.poll_until("the new partition is consumed", lambda: site.values == [b"new"])


class FirstPartitionAssignor(RangePartitionAssignor):
    """Leaves all partitions but the first unassigned."""

    def assign(self, cluster: Any, members: Any) -> Any:
        assignments = super().assign(cluster, members)
        for assignment in assignments.values():
            assignment.assigned_partitions = [(topic, [0]) for topic, _ in assignment.assigned_partitions]
        return assignments


def test_assignor_may_leave_partitions_unassigned_and_doctor_names_them(site: Site, binary: Path) -> None:
    site.create(orders=3)

    @contextlib.contextmanager
    def running_member() -> Iterator[None]:
        consumer = kafka.KafkaConsumer(
            "orders",
            bootstrap_servers=site.node.bootstrap,
            group_id="picky",
            group_instance_id="a",
            partition_assignment_strategy=[FirstPartitionAssignor],
        )

        def is_assigned() -> bool:
            consumer.poll(timeout_ms=200)
            resume_join(consumer)
            return consumer.assignment() == {kafka.TopicPartition("orders", 0)}

        with contextlib.closing(consumer):
            eventually("the first partition is assigned", is_assigned)
            yield

    with running_member():
        report = Tool(binary, site.node.bootstrap).run("doctor", "groups", "--strict")
    before = site.rebalance_count()
    with running_member():
        assert site.rebalance_count() == before
    assert b"no member of picky is assigned orders-1, orders-2" in report.stdout
    assert report.returncode != 0


def test_running_group_has_lag_metrics_among_abandoned_groups(site: Site) -> None:
    site.create(wide=100, orders=1)
    site.produce("orders", b"1", b"2", b"3")
    site.commit("payments", "orders", [1])
    site.await_assigned(1, site.start("payments", ["orders"]))
    for number in range(110):
        site.commit(f"anonymous.{number}", "wide", [0] * 100)
    labels = 'consumergroup="payments",topic="orders"'
    assert probes.metric(site.node, f'kafka_consumergroup_lag{{{labels},partition="0"}}') == 2
    assert probes.metric(site.node, f"kafka_consumergroup_lag_sum{{{labels}}}") == 2


def test_lag_sum_includes_the_partitions_beyond_the_series_limit(site: Site) -> None:
    site.create(wide=99)
    site.produce("wide", b"1", partition=98)
    for number in range(102):
        site.commit(f"g{number}", "wide", [0] * 99)
    lines = probes.get(site.node, "/metrics")[1].splitlines()
    assert [line.split()[-1] for line in lines if line.startswith("kafka_consumergroup_lag_sum{")] == ["1"] * 102


@pytest.mark.parametrize("has_offset", [False, True], ids=["no-commit", "negative-offset"])
def test_records_without_a_committed_offset_are_reported_as_in_group_describe(
    site: Site, binary: Path, has_offset: bool
) -> None:
    site.create(orders=1)
    site.produce("orders", b"1", b"2", b"3")
    if has_offset:
        site.commit("g", "orders", [-1])
    site.await_assigned(1, site.start("g", ["orders"]))
    labels = '{consumergroup="g",topic="orders"}'
    assert Tool(binary, site.node.bootstrap).json("group", "describe", "g")["lag"] == 3
    assert probes.metric(site.node, f"chronik_consumergroup_uncommitted_records{labels}") == 3
    assert probes.metric(site.node, f"kafka_consumergroup_lag_sum{labels}") is None


def test_lag_is_not_taken_from_a_replica_that_is_out_of_sync(binary: Path) -> None:
    # The rate keeps the coordinator's new replica behind.
    settings = {"CHRONIK_CLUSTER_BALANCE_ENABLED": "false", "CHRONIK_CLUSTER_MOVE_BYTES_PER_SECOND": "1024"}
    with Cluster(binary, settings=SETTINGS | settings) as cluster:
        probes.enable(cluster.nodes)
        cluster.start()
        site = Site(cluster)
        site.create(other=1)
        site.commit("g", "other", [0])
        coordinator = await_leader(cluster, site.node, "__consumer_offsets", 0)
        site.node = leader = next(node for node in cluster.nodes if node is not coordinator)
        with leader.connect() as connection:
            create_assigned_topic(connection, "orders", [[leader.node_id]])
        cluster.catch_up()
        for _ in range(20):
            site.produce("orders", b"x" * 500_000)
        site.commit("g", "orders", [0])
        with leader.connect() as connection:
            assert reassign(connection, "orders", 0, [leader.node_id, coordinator.node_id]) == 0
        cluster.catch_up()
        lag = 'kafka_consumergroup_lag_sum{consumergroup="g",topic="orders"}'
        eventually("the lag is that of the leader", lambda: probes.metric(coordinator, lag) == 20)
        assert coordinator.node_id not in leader.describe("orders")[0].isr
