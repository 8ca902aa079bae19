"""Chronik nodes with a remote storage location, and Apache Kafka with `LocalTieredStorage`."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Self

import probes
from brokers import EARLIEST, LATEST, Brokers, Result, await_value, until_successful
from remote_storage import URL, DataObject, Storage
from remote_topic import TIERED, RemoteTopic

import prerequisites
import security
from checks import expect
from cluster import Cluster, Node, eventually, retried
from daemon import Kafka, settings_of
from data import topic_name
from schema_codec import Schemas

TASK_INTERVAL_MS, UPLOAD_INTERVAL_MS = 200, 300
# Configs that Kafka has too.
COMMON_CONFIGS = {
    "remote.log.manager.task.interval.ms": str(TASK_INTERVAL_MS),
    "log.retention.check.interval.ms": str(TASK_INTERVAL_MS),
    "log.cleaner.backoff.ms": str(TASK_INTERVAL_MS),
    "log.segment.delete.delay.ms": "0",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "share.coordinator.state.topic.num.partitions": "1",
    "auto.create.topics.enable": "false",
}
CONFIGS = COMMON_CONFIGS | {
    "remote.upload.interval.ms": str(UPLOAD_INTERVAL_MS),
    "remote.checkpoint.retention.ms": "1000",
    # Leaders and replicas move only if a test moves them, even on a busy machine.
    "broker.session.timeout.ms": "15000",
    "auto.leader.rebalance.enable": "false",
    "cluster.balance.enabled": "false",
    "min.insync.replicas": "1",
    "shutdown.timeout.ms": "60000",
}
# Cleanup deletes no checkpoint, and therefore no other object.
RETAINED = {"remote.checkpoint.retention.ms": "3600000"}
# After the first checkpoint, only a flush writes one. Nothing is in flight once it returns.
ONLY_FLUSHES = RETAINED | {"remote.log.manager.task.interval.ms": "3600000"}
# By default, a command waits only 10 s for a response.
LONG_TIMEOUTS = ("--timeout", "60s")
# The time between two runs of a command, each of which starts a process.
COMMAND_PAUSE_S = 0.3


def until_reported(check: Callable[[], Result]) -> Result:
    """Like `until_successful`, for checks that run commands. A report lacks the parts of nodes that respond late."""

    def pause_if_retriable(error: Exception) -> bool:
        time.sleep(COMMAND_PAUSE_S)
        return isinstance(error, OSError | AssertionError | LookupError | TypeError)

    return retried(check, pause_if_retriable)


def kafka_with_tiering(directory: Path) -> Kafka:
    """Return an unstarted broker that uses a directory for its jars, its data and its remote tier."""
    libs = directory / "libs"
    libs.mkdir()
    for jar in [*prerequisites.kafka_libs().glob("*.jar"), *prerequisites.jars("tiered-storage").glob("*.jar")]:
        (libs / jar.name).symlink_to(jar)
    kafka = Kafka(libs, directory / "data")
    kafka.configs = {
        "remote.log.storage.system.enable": "true",
        "remote.log.storage.manager.class.name": "org.apache.kafka.server.log.remote.storage.LocalTieredStorage",
        "remote.log.metadata.manager.listener.name": "PLAINTEXT",
        "rsm.config.dir": str(directory / "remote"),
        "rlmm.config.remote.log.metadata.topic.num.partitions": "1",
        "rlmm.config.remote.log.metadata.topic.replication.factor": "1",
        "rlmm.config.remote.log.metadata.topic.min.isr": "1",
        "log.initial.task.delay.ms": "1000",
    }
    return kafka


class Site(Brokers):
    """A single node or a cluster, and its location. Leaving a `with` statement erases the nodes."""

    def __init__(self, binary: Path, schemas: Schemas, count: int, storage: Storage, configs: dict[str, str]) -> None:
        self.cluster, self.storage = Cluster(binary, list(range(1, count + 1))), storage
        super().__init__(schemas, self.cluster.nodes)
        if "admin.password" in configs:
            self.login = ("admin", configs["admin.password"])
        for node in self.cluster.nodes:
            if count == 1:
                node.settings = {"CHRONIK_DATA_DIR": str(node.data_dir)}
            node.settings |= storage.variables | settings_of(configs)
        probes.enable(self.cluster.nodes)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self.cluster.close(has_failed=kind is not None)

    def node(self, number: int) -> Node:
        """Return a node by its id."""
        return self.cluster.nodes[number - 1]

    def start(self, *numbers: int, timeout_s: float = 90.0) -> Self:
        """Start these nodes, and wait until they serve. By default, start all and wait until the cluster is ready."""
        stopped = [node for node in (map(self.node, numbers) if numbers else self.cluster.nodes) if not node.alive()]
        start_counts = [node.log().count(security.READY) if node.log_path.exists() else 0 for node in stopped]
        for node in stopped:
            node.spawn()
        for node, count in zip(stopped, start_counts, strict=True):
            security.await_ready(node, count + 1, timeout_s)
        if not numbers:
            for node in self.cluster.nodes:
                await_value("brokers", lambda node=node: self.broker_count(node), len(self.nodes))  # type: ignore[misc]
            self.await_in_sync()
            self.await_share_groups()
            if all(URL in node.settings for node in self.cluster.nodes):
                # Nodes serve clients before the cluster has claimed the bucket.
                eventually("the bucket has a checkpoint", self.storage.checkpoints)
        return self

    def broker_count(self, node: Node) -> int:
        """Return the number of unfenced brokers according to a node."""
        return len(self.call("DescribeCluster", 0, {}, node)["Brokers"])

    def stop(self, *numbers: int) -> None:
        """Shut down nodes gracefully, by default all."""
        if not numbers:
            self.cluster.stop()
        for number in numbers:
            expect(f"exit code of node {number}", self.node(number).stop(), 0)

    def erase(self) -> None:
        """Kill all nodes, and delete their data."""
        self.cluster.close()

    def refusal(self, number: int = 1, meanwhile: Callable[[], object] = lambda: None) -> str:
        """Start a node that must refuse to run, and return its one error line. Repeat `meanwhile` until it exits."""
        node = self.node(number)
        position = node.log_size() if node.log_path.exists() else 0
        node.spawn()

        def has_exited() -> bool:
            meanwhile()
            return not node.alive()

        eventually(f"node {number} exits", has_exited)
        output = node.log_since(position)
        lines = [line for line in output.splitlines() if "chronik-server: " in line]
        assert node.process and node.process.returncode > 0 and len(lines) == 1, output
        return lines[0]

    def cluster_id(self) -> str:
        """Return the cluster's id."""
        return self.call("DescribeCluster", 0, {})["ClusterId"]

    def new_topic(
        self, configs: dict[str, str] = TIERED, replicas: list[int] | None = None, partitions: int = 1, name: str = ""
    ) -> RemoteTopic:
        """Create a topic, by default with a replica on each node and node 1 as its leader."""
        nodes = replicas or list(range(1, len(self.nodes) + 1))
        return RemoteTopic.create(self, partitions, name or topic_name("remote"), configs, nodes)

    def objects(self, topic: RemoteTopic, partition: int = 0) -> list[DataObject]:
        """Return the data objects in a partition's newest manifest. Cleanup may remove a manifest at any time."""
        return until_successful(lambda: self.storage.data_objects(topic.prefix(partition)))

    def await_backup(self, topic: RemoteTopic, partition: int = 0, end_offset: int | None = None) -> None:
        """Wait until a manifest reaches an offset, by default the log end. It may not be checkpointed yet."""
        wanted = topic.offset(LATEST, partition) if end_offset is None else end_offset
        eventually(
            f"{topic.name}-{partition} is uploaded up to offset {wanted}",
            lambda: any(it.end_offset >= wanted for it in self.objects(topic, partition)),
        )

    def await_restorable(self, topic: RemoteTopic, partition: int = 0, end_offset: int | None = None) -> None:
        """Wait until a restore would return a partition up to an offset, by default the log end."""
        wanted = topic.offset(LATEST, partition) if end_offset is None else end_offset
        self.await_backup(topic, partition, wanted)

        def check() -> None:
            partitions = {it["name"]: it["partitions"] for it in self.inspect()["topics"]}[topic.name]
            expect(f"a checkpoint has {topic.name} up to offset {wanted}", partitions[partition]["end"] >= wanted, True)

        until_reported(check)

    def await_no_garbage(self, topic: RemoteTopic) -> None:
        """Wait until partition 0 has one manifest, and exactly those of its objects that have retained records."""

        def check() -> None:
            start, prefix = topic.offset(EARLIEST), topic.prefix()
            needed = [it.key for it in self.objects(topic) if it.end_offset > start]
            keys = set(self.storage.sizes(prefix))
            expect("referenced objects that are missing", set(needed) - keys, set())
            expect("garbage", keys - {*needed, *self.storage.manifests(prefix)[-1:]}, set())

        until_successful(check)

    def await_no_objects(self, topic: RemoteTopic) -> None:
        """Wait until a topic's prefix is empty."""
        await_value(f"the objects of {topic.name}", lambda: self.storage.sizes(topic.prefix(None)), {})

    def metric(self, name: str, number: int | None = None) -> float:
        """Return the sum of the series that start with a name, on one node or on all that run."""
        nodes = [self.node(number)] if number else list(self.cluster.running())
        lines = [line for node in nodes for line in probes.get(node, "/metrics")[1].splitlines()]
        values = [float(line.split()[-1]) for line in lines if line.startswith(name)]
        expect(f"{name} is reported", bool(values), True)
        return sum(values)

    def chronik(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a command against the nodes."""
        command = [str(self.node(1).binary), *arguments, "-b", self.bootstrap, *LONG_TIMEOUTS]
        environment = {"HOME": str(self.cluster.directory)}
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=300)

    def command(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run `chronik remote` with the variables of the location."""
        environment = {"PATH": "/usr/bin:/bin", "HOME": str(self.cluster.directory)} | self.storage.variables
        command = [str(self.node(1).binary), "remote", *arguments, *LONG_TIMEOUTS]
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=300)

    def report(self, *arguments: str) -> Any:
        """Return the JSON output of a command that must succeed."""
        done = self.command(*arguments, "--format", "json")
        expect(f"exit code of remote {arguments[0]} ({done.stderr})", done.returncode, 0)
        return json.loads(done.stdout)

    def flush(self) -> Any:
        """Run `chronik remote flush`."""
        return self.report("flush", "-b", self.bootstrap)

    def inspect(self) -> Any:
        """Run `chronik remote inspect`, which needs no running node."""
        return self.report("inspect", self.storage.variables[URL])
