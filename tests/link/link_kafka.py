"""Apache Kafka as the source of a link, and MirrorMaker 2."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from link_site import Site, await_value
from link_source import SMALL_INTERNAL_TOPICS

import prerequisites
from cluster import CLUSTERS_IN
from daemon import Daemon, Kafka
from kafka_cluster import KafkaCluster
from kafka_tools import JAVA
from schema_codec import Schemas

# A killed node is replaced, and may register again, after its session has expired.
SHORT_SESSIONS = {"broker.session.timeout.ms": "5000", "broker.heartbeat.interval.ms": "500"}
REPLICATED = {
    "offsets.topic.replication.factor": "3",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
    "min.insync.replicas": "2",
}


def _log_into(node: Daemon, logs: Path) -> None:
    node.log_path = logs / node.log_path.name
    node.log_path.unlink(missing_ok=True)


@contextmanager
def single_kafka(
    schemas: Schemas, libs: Path, logs: Path, configs: dict[str, str], name: str = "kafka"
) -> Iterator[Site]:
    """Run one Kafka node."""
    with tempfile.TemporaryDirectory(prefix="kafka-source-", dir=CLUSTERS_IN) as directory:
        node = Kafka(libs, Path(directory) / name)
        node.configs = SMALL_INTERNAL_TOPICS | configs
        _log_into(node, logs)
        try:
            node.start()
            yield Site(schemas, [node])
        finally:
            node.kill()


class Broker(Kafka):
    """A broker with a separate controller. After a kill, it starts only once the controller has fenced it.

    Before that, it would load its transactions under its old registration. If it is fenced while their markers are
    pending, Kafka takes the leaderless partitions for deleted ones, and never writes the markers.
    """

    def __init__(self, libs: Path, data_dir: Path, configs: dict[str, str]) -> None:
        super().__init__(libs, data_dir)
        self.controller = Kafka(libs, data_dir.with_name(f"{data_dir.name}-controller"), self.controller_port)
        shared = configs | {"controller.quorum.voters": f"2@{self.controller.bootstrap}"}
        self.configs = shared | {"process.roles": "broker", "listeners": f"PLAINTEXT://{self.bootstrap}"}
        listeners = dict.fromkeys(("listeners", "advertised.listeners"), f"CONTROLLER://{self.controller.bootstrap}")
        self.controller.configs = shared | listeners | {"process.roles": "controller", "node.id": "2"}

    def spawn(self) -> None:
        if self.process is not None:
            await_value("the broker is fenced", self._is_fenced, True)
        super().spawn()

    def _is_fenced(self) -> bool:
        log = self.controller.log_path.read_text(errors="replace")
        return log.rfind("Fencing broker 1") > log.rfind("broker 1 to unfence has been granted")


@contextmanager
def restartable_kafka(schemas: Schemas, libs: Path, logs: Path, configs: dict[str, str], name: str) -> Iterator[Site]:
    """Run one Kafka broker that a test may kill, and its controller."""
    with tempfile.TemporaryDirectory(prefix="kafka-source-", dir=CLUSTERS_IN) as directory:
        broker = Broker(libs, Path(directory) / name, SMALL_INTERNAL_TOPICS | configs)
        nodes = (broker.controller, broker)
        try:
            for node in nodes:
                _log_into(node, logs)
                node.spawn()
            for node in nodes:
                node.wait_until_ready()
            yield Site(schemas, [broker])
        finally:
            for node in nodes:
                node.kill()


@contextmanager
def three_kafkas(schemas: Schemas, libs: Path, logs: Path) -> Iterator[Site]:
    """Run three Kafka nodes."""
    with KafkaCluster(libs, SMALL_INTERNAL_TOPICS | SHORT_SESSIONS | REPLICATED) as cluster:
        for node in cluster.nodes:
            _log_into(node, logs)
        cluster.start()
        yield Site(schemas, cluster.nodes)


@contextmanager
def mirror_maker(properties: str, logs: Path) -> Iterator[subprocess.Popen[bytes]]:
    """Run MirrorMaker 2 as connect-mirror-maker.sh does."""
    file = logs / "mm2.properties"
    file.write_text(properties)
    class_path = f"{prerequisites.jars('connect')}/*"
    command = [*JAVA, "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", "-cp", class_path]
    with (logs / "mirror-maker.log").open("wb") as log:
        process = subprocess.Popen(
            [*command, "org.apache.kafka.connect.mirror.MirrorMaker", file], stdout=log, stderr=log
        )
    try:
        yield process
    finally:
        process.kill()
        process.wait()
