"""Nodes with several log directories: moves, cordons, and disks that fail, fill up or are replaced."""

from __future__ import annotations

import contextlib
import json
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import probes
import pytest
from cli_tool import LONG_TIMEOUTS, Tool, printed
from link_site import Site, await_value
from link_source import SMALL_INTERNAL_TOPICS
from link_tool import Link
from small_disk import SmallDisk
from workload import PARTITIONS, Producer, read_all

import kafka_tools
import wire
from checks import expect
from cluster import LONG_BROKER_SESSION, Cluster, Node, eventually
from daemon import Chronik, Daemon, settings_of
from schema_codec import Message, Schemas, error_codes

pytestmark = [
    pytest.mark.suite("log-dirs", processes=2),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

TOPIC = "orders"
BROKER_RESOURCE = 4
UNKNOWN_TOPIC_OR_PARTITION, LEADER_NOT_AVAILABLE, REPLICA_NOT_AVAILABLE, INVALID_REPLICATION_FACTOR = 3, 5, 9, 38
INVALID_REPLICA_ASSIGNMENT, KAFKA_STORAGE_ERROR = 39, 56
REASSIGN = "org.apache.kafka.tools.reassign.ReassignPartitionsCommand"
CONFIGS = SMALL_INTERNAL_TOPICS | LONG_BROKER_SESSION | {"min.insync.replicas": "2", "log.segment.delete.delay.ms": "0"}

NewCluster = Callable[..., Cluster]


@pytest.fixture(scope="module")
def schemas() -> Schemas:
    return Schemas()


def second_dir(node: Daemon) -> Path:
    return node.data_dir.with_name(f"{node.data_dir.name}-b")


def unstarted(new_cluster: NewCluster, configs: dict[str, str] | None = None) -> Cluster:
    """Return three nodes with two log directories each."""
    cluster = new_cluster(settings=settings_of(CONFIGS | (configs or {})))
    probes.enable(cluster.nodes)
    for node in cluster.nodes:
        node.settings["CHRONIK_LOG_DIRS"] = f"{node.data_dir},{second_dir(node)}"
    return cluster


class SingleNode(Chronik):
    """A standalone node whose `log.dirs` a test can change."""

    def __init__(self, binary: Path, directory: Path) -> None:
        super().__init__(binary, directory / "a")
        self.dirs = [self.data_dir, second_dir(self)]
        self.metadata_dir: Path | None = None

    def environment(self) -> dict[str, str]:
        others = {name: value for name, value in super().environment().items() if name != "CHRONIK_DATA_DIR"}
        metadata = {"CHRONIK_METADATA_LOG_DIR": str(self.metadata_dir)} if self.metadata_dir else {}
        return others | metadata | {"CHRONIK_LOG_DIRS": ",".join(map(str, self.dirs))}

    def refusal(self) -> str:
        """Start a node that must refuse to run, and return its last output."""
        self.spawn()
        assert self.process is not None
        assert self.process.wait(60) != 0
        return self.log_tail(3)


@pytest.fixture
def single(binary: Path, tmp_path: Path) -> Iterator[SingleNode]:
    node = SingleNode(binary, tmp_path)
    yield node
    node.kill()


def describe(site: Site, node: Daemon) -> dict[Path, Message]:
    results = site.call("DescribeLogDirs", 5, {"Topics": None}, node.bootstrap)["Results"]
    return {Path(result["LogDir"]): result for result in results}


def held(site: Site, node: Daemon, directory: Path, topic: str = TOPIC, is_future: bool = False) -> list[int]:
    """Return the partitions of a topic in a log directory."""
    topics = [it for it in describe(site, node)[directory]["Topics"] if it["Name"] == topic]
    return [it["PartitionIndex"] for found in topics for it in found["Partitions"] if it["IsFutureKey"] == is_future]


def request_move(site: Site, node: Daemon, directory: Path, index: int, topic: str = TOPIC) -> set[int]:
    request = {"Dirs": [{"Path": str(directory), "Topics": [{"Name": topic, "Partitions": [index]}]}]}
    return error_codes(site.call("AlterReplicaLogDirs", 2, request, node.bootstrap))


def offline_on(site: Site, node_id: int) -> list[int]:
    return [it["PartitionIndex"] for it in site.partitions(TOPIC) if node_id in it["OfflineReplicas"]]


def break_disk(directory: Path) -> Path:
    """Put a file in place of a directory, as Kafka's tests do. Return the directory's new path."""
    away = directory.rename(directory.with_suffix(".away"))
    directory.touch()
    return away


@contextlib.contextmanager
def loaded(cluster: Cluster) -> Iterator[Producer]:
    """Run a producer with `acks=all`, and check its records afterwards."""
    producer = Producer(cluster.bootstrap, TOPIC, idempotent=True)
    producer.rest_s, producer.settings["log_level"] = 0.01, 0
    producer.thread.start()
    try:
        await_progress(producer)
        yield producer
        await_progress(producer)
    finally:
        producer.stopping.set()
        producer.thread.join(90)
    expect("errors of the producer", producer.errors, [])
    expect_stored(producer, cluster.bootstrap)


def await_progress(producer: Producer) -> None:
    """Wait until every partition has acknowledged a record that was sent after this call."""
    wanted = set(range(producer.sent_count + 1, producer.sent_count + 1 + PARTITIONS))
    eventually("all partitions accept records", lambda: wanted <= set(producer.acknowledged.copy().values()))


def expect_stored(producer: Producer, bootstrap: str) -> None:
    found = read_all(bootstrap, TOPIC)
    expect("lost records, and all records", (producer.missing_from(found), len(found)), ({}, producer.sent_count))


def fail_and_replace(site: Site, node: Node, producer: Producer) -> None:
    """Break a node's second disk while it runs, and restart the node with an empty one."""
    directory, process = second_dir(node), node.pid()
    affected, began = held(site, node, directory), time.monotonic()
    expect("partitions on the second disk", len(affected), PARTITIONS // 2)
    away = break_disk(directory)
    await_value("offline replicas", lambda: offline_on(site, node.node_id), affected)
    await_progress(producer)
    print(f"# all partitions accepted records {time.monotonic() - began:.1f} s after the disk failed", flush=True)
    in_sync = [it["PartitionIndex"] for it in site.partitions(TOPIC) if node.node_id in it["IsrNodes"]]
    expect("replicas that stay in sync", in_sync, held(site, node, node.data_dir))
    expect("the error of the directory", describe(site, node)[directory]["ErrorCode"], KAFKA_STORAGE_ERROR)
    expect("the metric", probes.metric(node, f'chronik_log_dir_offline{{log_dir="{directory}"}}'), 1)
    expect("the node", (probes.get(node, "/health/ready")[0], node.pid(), node.alive()), (200, process, True))
    tool = Tool(node.binary, site.bootstrap)
    assert f"node {node.node_id} has a failed log directory: {directory}" in printed(tool.run("doctor", *LONG_TIMEOUTS))
    listed = tool.json("node", "describe", str(node.node_id), *LONG_TIMEOUTS)["log_dirs"]
    expect("offline directories in the CLI", [it["path"] for it in listed if it["is_offline"]], [str(directory)])
    expect("exit code", node.stop(), 0)
    directory.unlink()
    shutil.rmtree(away)
    site.start_stopped_nodes()
    expect("partitions on the new disk", len(held(site, node, directory)), PARTITIONS // 2)


@pytest.mark.default(failure="log-directories")
def test_failed_disk_affects_only_its_partitions_and_is_refilled(new_cluster: NewCluster, schemas: Schemas) -> None:
    cluster = unstarted(new_cluster)
    cluster.start()
    site = Site(schemas, cluster.nodes)
    site.create_topic(TOPIC, PARTITIONS)
    with loaded(cluster) as producer:
        fail_and_replace(site, cluster.nodes[0], producer)


@pytest.mark.privileged
@pytest.mark.heavy
def test_disks_fail_fill_and_are_replaced_with_a_bucket_and_a_link(
    new_cluster: NewCluster, schemas: Schemas, binary: Path, tmp_path: Path
) -> None:
    bucket = {"remote.storage.url": f"file://{tmp_path}/bucket", "log.retention.check.interval.ms": "500"}
    cluster, mirror = unstarted(new_cluster, bucket), unstarted(new_cluster)
    first, second, third = cluster.nodes
    with SmallDisk(second_dir(second), 256 << 20) as disk:
        cluster.start()
        mirror.start()
        site, destination = Site(schemas, cluster.nodes), Site(schemas, mirror.nodes)
        site.create_topic(TOPIC, PARTITIONS, {"remote.storage.enable": "true", "local.retention.ms": "1000"})
        link = Link(binary, site, destination)
        link.create()
        with loaded(cluster) as producer:
            fail_and_replace(site, first, producer)

            def in_sync() -> list[int]:
                return [it["PartitionIndex"] for it in site.partitions(TOPIC) if second.node_id in it["IsrNodes"]]

            disk.fill()
            await_value("replicas that stay in sync", in_sync, held(site, second, second.data_dir))
            await_progress(producer)
            # The node's other disk is almost empty (kafka-quotas-plugin issue 2).
            report = printed(Tool(binary, site.bootstrap).run("doctor", *LONG_TIMEOUTS))
            assert f"the disk of {disk.directory} on node 2 is full" in report, report
            expect("readiness", probes.get(second, "/health/ready")[0], 200)
            expect(
                "a move off it",
                request_move(site, second, second.data_dir, held(site, second, disk.directory)[0]),
                set(),
            )
            eventually("the moved replica is in sync", lambda: len(in_sync()) == PARTITIONS // 2 + 1)
            disk.empty()
            probes.await_in_sync(second)

            for owner, node in ((site, third), (destination, mirror.nodes[0])):
                node.kill()
                shutil.rmtree(second_dir(node))
                owner.start_stopped_nodes()
        link.promote()
        expect_stored(producer, mirror.bootstrap)
        Tool(binary, site.bootstrap).json("remote", "flush", *LONG_TIMEOUTS)
        cluster_id = site.metadata()["ClusterId"]
        cluster.stop()
    restored = unstarted(new_cluster, bucket | {"restore": cluster_id})
    restored.start()
    expect_stored(producer, restored.bootstrap)


@pytest.mark.default(normal="log-directories")
def test_kafkas_tool_moves_replicas_under_load(
    new_cluster: NewCluster, schemas: Schemas, kafka_libs: Path, tmp_path: Path
) -> None:
    cluster = unstarted(new_cluster)
    cluster.start()
    site, node, file = Site(schemas, cluster.nodes), cluster.nodes[0], tmp_path / "plan.json"
    site.create_topic(TOPIC, PARTITIONS)

    def run(directory: Path, *arguments: str) -> str:
        targets = [
            {"topic": TOPIC, "partition": it["PartitionIndex"], "replicas": it["ReplicaNodes"]}
            | {"log_dirs": [str(directory) if other == node.node_id else "any" for other in it["ReplicaNodes"]]}
            for it in site.partitions(TOPIC)
        ]
        file.write_text(json.dumps({"version": 1, "partitions": targets}))
        return kafka_tools.run(kafka_libs, REASSIGN, site.bootstrap, "--reassignment-json-file", str(file), *arguments)

    with loaded(cluster):
        before = held(site, node, node.data_dir)
        run(second_dir(node), "--execute", "--replica-alter-log-dirs-throttle", "1")
        expect("future replicas", held(site, node, second_dir(node), is_future=True), before)
        assert "is still in progress" in run(second_dir(node), "--verify")
        run(second_dir(node), "--cancel", "--preserve-throttles")
        expect("future replicas after the cancellation", held(site, node, second_dir(node), is_future=True), [])
        run(second_dir(node), "--execute", "--replica-alter-log-dirs-throttle", "10000000")
        await_value("the first directory", lambda: held(site, node, node.data_dir), [])
        expect("completed moves", run(second_dir(node), "--verify").count("completed successfully"), PARTITIONS)
        node.kill()
        site.start_stopped_nodes()
        expect("the second directory", held(site, node, second_dir(node)), list(range(PARTITIONS)))
    eventually("the old copies are removed", lambda: not list(node.data_dir.glob(f"{TOPIC}-*")))


@pytest.mark.default(normal="log-directories")
def test_cordons_survive_a_restart_and_keep_new_replicas_away(new_cluster: NewCluster, schemas: Schemas) -> None:
    cluster = unstarted(new_cluster)
    cluster.start()
    site, node = Site(schemas, cluster.nodes[:1]), cluster.nodes[0]
    site.configure("1", {"cordoned.log.dirs": str(second_dir(node))}, BROKER_RESOURCE)
    node.stop()
    node.start()
    expect("cordons", [it["IsCordoned"] for it in describe(site, node).values()], [False, True])
    site.create_topic(TOPIC, 4, replicas=[1, 2])
    expect("the open directory", held(site, node, node.data_dir), [0, 1, 2, 3])
    expect("a move to the cordoned one", request_move(site, node, second_dir(node), 0), {INVALID_REPLICA_ASSIGNMENT})

    other = cluster.nodes[1]
    expect("a future replica", request_move(site, other, other.data_dir, 0, "later"), {UNKNOWN_TOPIC_OR_PARTITION})
    expect("a future replica", request_move(site, other, other.data_dir, 1, "later"), {UNKNOWN_TOPIC_OR_PARTITION})
    third = cluster.nodes[2]
    expect("another node's replica", request_move(site, third, third.data_dir, 0), {REPLICA_NOT_AVAILABLE})
    site.configure("1", {"cordoned.log.dirs": "*"}, BROKER_RESOURCE)

    def create(factor: int, is_validation: bool) -> set[int]:
        topic = {"Name": "later", "NumPartitions": 2, "ReplicationFactor": factor}
        request = {"Topics": [topic], "timeoutMs": 60_000, "validateOnly": is_validation}
        return error_codes(site.call("CreateTopics", 7, request))

    await_value("three replicas", lambda: create(3, True), {INVALID_REPLICATION_FACTOR})
    expect("two replicas", create(2, False), set())
    expect("their nodes", [sorted(it["ReplicaNodes"]) for it in site.partitions("later")], [[2, 3]] * 2)
    await_value("the remembered directory", lambda: held(site, other, other.data_dir, "later"), [0, 1])


@pytest.mark.failure_detection
def test_leader_that_cannot_report_its_failed_disk_exits(new_cluster: NewCluster, schemas: Schemas) -> None:
    cluster = unstarted(new_cluster, {"log.dir.failure.timeout.ms": "1000"})
    cluster.start()
    node = cluster.nodes[0]
    Site(schemas, cluster.nodes).fill(TOPIC, PARTITIONS)
    for other in cluster.nodes[1:]:
        other.pause()
    break_disk(second_dir(node))
    assert node.process is not None
    assert node.process.wait(120) != 0
    assert "Cannot report the failed log directory" in node.log()


def test_replaced_metadata_disk_loses_only_its_own_replicas(new_cluster: NewCluster, schemas: Schemas) -> None:
    cluster = unstarted(new_cluster)
    cluster.start()
    site, (node, follower, _) = Site(schemas, cluster.nodes), cluster.nodes
    site.create_topic(TOPIC, 2, {"min.insync.replicas": "1"}, [1, 2])
    site.create_topic("sole", 2, {"min.insync.replicas": "1"}, [1])
    follower.stop()
    for topic in (TOPIC, "sole"):
        site.write(topic)
    kept = {topic: held(site, node, second_dir(node), topic) for topic in (TOPIC, "sole")}
    node.kill()
    follower.start()
    shutil.rmtree(node.data_dir)
    node.data_dir.mkdir()
    (node.data_dir / "new-disk").touch()
    node.start()
    for topic, (index,) in kept.items():
        expect(f"records of {topic} on the other disk", len(site.records(topic, index)), 10)
    lost = site.partitions("sole")[1 - kept["sole"][0]]
    expect("the sole replica on the lost disk", (lost["LeaderId"], lost["OfflineReplicas"]), (-1, [1]))


def test_sole_replicas_wait_for_their_disk_or_an_unclean_election(single: SingleNode, schemas: Schemas) -> None:
    single.start()
    site, directory = Site(schemas, [single]), second_dir(single)
    site.fill(TOPIC, 2)
    (index,) = held(site, single, directory)

    def expect_offline() -> None:
        await_value("offline replicas", lambda: offline_on(site, 1), [index])
        expect("its error", site.partitions(TOPIC)[index]["ErrorCode"], LEADER_NOT_AVAILABLE)
        site.append(TOPIC, wire.batch(b"other").encode(), 1 - index)

    def elect() -> set[int]:
        wanted = [{"Topic": TOPIC, "Partitions": [index]}]
        request = {"ElectionType": 1, "TopicPartitions": wanted, "TimeoutMs": 60_000}
        return error_codes(site.call("ElectLeaders", 2, request))

    def list_empty_directory() -> None:
        directory.unlink()
        single.dirs.append(directory)

    away = break_disk(directory)
    expect_offline()
    assert elect() != set()
    # Unusable at the start, left out of the setting, and empty.
    for step in (lambda: None, single.dirs.pop, list_empty_directory):
        single.stop()
        step()
        single.start()
        expect_offline()

    single.stop()
    single.dirs = [away, single.data_dir]
    single.start()
    expect("the records of the returned disk", len(site.records(TOPIC, index)), 10)
    expect("the next offset", site.append(TOPIC, wire.batch(b"back").encode(), index), 10)

    single.stop()
    single.dirs = [single.data_dir, directory]
    single.start()
    expect_offline()
    expect("an unclean election", elect(), set())
    await_value("the first offset of the new log", lambda: site.try_append(TOPIC, partition=index), (0, 0))


def test_node_does_not_start_without_the_disk_of_its_metadata_log(single: SingleNode, schemas: Schemas) -> None:
    single.start()
    Site(schemas, [single]).fill(TOPIC, 2)
    single.stop()
    away = single.data_dir.rename(single.data_dir.with_suffix(".away"))
    assert "none of the directories has its node's metadata log" in single.refusal()
    single.dirs.append(away)
    single.start()
    expect("records", Site(schemas, [single]).ends(TOPIC), [10, 10])


def test_node_with_its_own_metadata_disk_survives_its_first_log_directory(
    single: SingleNode, schemas: Schemas, tmp_path: Path
) -> None:
    single.metadata_dir = tmp_path / "metadata"
    single.start()
    site = Site(schemas, [single])
    site.fill(TOPIC, 2)
    (index,) = held(site, single, single.data_dir)
    break_disk(single.data_dir)
    await_value("offline replicas", lambda: offline_on(site, 1), [index])
    single.stop()
    single.start()
    expect("the other partition", site.append(TOPIC, partition=1 - index), 10)
    single.stop()
    del single.dirs[0]
    single.start()
    expect("the same with one directory left", site.append(TOPIC, partition=1 - index), 11)


@pytest.mark.privileged
def test_full_first_disk_is_relieved_by_adding_another(single: SingleNode, schemas: Schemas) -> None:
    with SmallDisk(single.data_dir, 64 << 20) as disk:
        added = single.dirs.pop()
        single.start()
        site = Site(schemas, [single])
        site.create_topic(TOPIC)
        batch, count = wire.batch(bytes(500_000)).encode(), 0
        while site.try_append(TOPIC, batch)[0] == 0:
            count += 1
        disk.fill()
        single.kill()
        single.dirs.append(added)
        single.start()
        expect("the move", request_move(site, single, added, 0), set())
        await_value("the next offset", lambda: site.try_append(TOPIC, batch), (0, count))
        single.kill()


@pytest.mark.privileged
def test_unmounted_disk_is_offline_and_is_not_refilled(single: SingleNode, schemas: Schemas) -> None:
    site = Site(schemas, [single])
    with SmallDisk(second_dir(single), 64 << 20):
        single.start()
        site.fill(TOPIC, 2)
        single.stop()
    single.start()
    expect("the error of the directory", describe(site, single)[second_dir(single)]["ErrorCode"], KAFKA_STORAGE_ERROR)
    expect("files on the root file system", list(second_dir(single).iterdir()), [])
