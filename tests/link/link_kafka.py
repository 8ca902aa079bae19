"""Apache Kafka as the source of a link, and MirrorMaker 2."""

from __future__ import annotations

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from link_site import Site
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
        # With a short session, a stalled node would fence itself.
        node.configs = SMALL_INTERNAL_TOPICS | SHORT_SESSIONS | {"broker.session.timeout.ms": "9000"} | configs
        _log_into(node, logs)
        try:
            node.start()
            yield Site(schemas, [node])
        finally:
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
