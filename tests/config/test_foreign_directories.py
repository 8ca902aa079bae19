"""Chronik refuses to start on an Apache Kafka data directory that it cannot import; `tests/import` has the others.

It prints one line and changes no byte, and Kafka still serves all its data afterwards.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from ports import free_port

from checks import expect
from daemon import Chronik, Kafka

pytestmark = [
    pytest.mark.suite("foreign-directories"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
COMPACTED, GROUP = "compacted", "readers"
TOPICS = [*(f"codec-{codec}" for codec in CODECS), COMPACTED]
RECORDS = 200
# Kafka may take over a minute to start on a busy machine.
TIMEOUT_S = 300.0

Tree = dict[str, tuple[int, int, int, str]]


def fingerprint(root: Path) -> Tree:
    """Return the mode, size, modification time and checksum of a directory and of everything in it."""
    found: Tree = {}
    for path in [root, *sorted(root.rglob("*"))]:
        status = path.lstat()
        digest = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
        size = status.st_size if path.is_file() else 0
        found[str(path.relative_to(root))] = (status.st_mode, size, status.st_mtime_ns, digest)
    return found


def changes(before: Tree, after: Tree) -> list[str]:
    """Return the paths that differ between two fingerprints."""
    return sorted(name for name in before.keys() | after.keys() if before.get(name) != after.get(name))


class KafkaDirectory:
    """A Kafka broker with test data, on whose directory the tests start Chronik."""

    def __init__(self, binary: Path, libs: Path, directory: Path) -> None:
        self.binary = binary.resolve()
        self.directory = directory
        self.kafka = Kafka(libs, directory / "kafka")
        self.records: dict[str, list[tuple[int, bytes | None, bytes | None]]] = {}

    def fill(self) -> None:
        """Write records with each codec and a compacted topic."""
        admin = AdminClient({"bootstrap.servers": self.kafka.bootstrap})
        topics = [NewTopic(topic, 1, 1) for topic in TOPICS if topic != COMPACTED]
        topics.append(NewTopic(COMPACTED, 1, 1, config={"cleanup.policy": "compact"}))
        for future in admin.create_topics(topics).values():
            future.result(TIMEOUT_S)
        for topic in TOPICS:
            codec = topic.removeprefix("codec-") if topic != COMPACTED else "none"
            producer = Producer({"bootstrap.servers": self.kafka.bootstrap, "compression.type": codec, "linger.ms": 1})
            for number in range(RECORDS):
                producer.produce(topic, f"value {number}".encode(), str(number % 7).encode(), 0)
            expect(f"unacknowledged records of {topic}", producer.flush(TIMEOUT_S), 0)
        self.records = {topic: self.read(topic) for topic in TOPICS}

    def consumer(self) -> Consumer:
        return Consumer(
            {
                "bootstrap.servers": self.kafka.bootstrap,
                "group.id": GROUP,
                "enable.auto.commit": False,
                "auto.offset.reset": "error",
            }
        )

    def read(self, topic: str) -> list[tuple[int, bytes | None, bytes | None]]:
        """Return all records of a topic."""
        consumer = self.consumer()
        consumer.assign([TopicPartition(topic, 0, 0)])
        found: list[tuple[int, bytes | None, bytes | None]] = []
        while not found or found[-1][0] < RECORDS - 1:
            message = consumer.poll(TIMEOUT_S)
            if message is None or message.error():
                raise AssertionError(f"{topic} ends after {len(found)} records: {message and message.error()}")
            found.append((message.offset() or 0, message.key(), message.value()))
        consumer.close()
        return found

    def assert_refused(self, data_dir: Path, *fragments: str) -> None:
        """Check that Chronik refuses a directory, prints one line with `fragments`, and changes nothing.

        The directory is given by `CHRONIK_DATA_DIR`. Kafka's own directory is also given by Kafka's properties file.
        """
        before = fingerprint(data_dir)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")}
        # If the node wrongly starts, it must listen only on loopback.
        listener = {"CHRONIK_BIND": "127.0.0.1", "CHRONIK_KAFKA_PORT": str(free_port())}
        starts: list[tuple[list[str], dict[str, str]]] = [([], {"CHRONIK_DATA_DIR": str(data_dir), **listener})]
        if data_dir == self.kafka.data_dir:
            starts.append((["--properties", str(self.kafka.properties)], {}))
        for arguments, variables in starts:
            done = subprocess.run(
                [str(self.binary), *arguments],
                env={**inherited, **variables},
                cwd=self.directory,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                timeout=TIMEOUT_S,
                check=False,
            )
            expect(f"the exit code of a start with {arguments} {variables}: {done.stdout}", done.returncode, 1)
            expect(f"the lines of {done.stdout!r}", done.stdout.count("\n"), 1)
            for part in [str(data_dir), "CHRONIK_DATA_DIR", *fragments]:
                if part not in done.stdout:
                    raise AssertionError(f"{part!r} is not in {done.stdout!r}")
            expect("changed paths", changes(before, fingerprint(data_dir)), [])

    def assert_records_intact(self) -> None:
        """Check that Kafka serves the records that `fill` wrote."""
        expect("Kafka serves all records", {topic: self.read(topic) for topic in TOPICS} == self.records, True)


@pytest.fixture(scope="module")
def foreign(binary: Path, kafka_libs: Path) -> Iterator[KafkaDirectory]:
    """A Kafka broker with data. Each test starts or stops it as needed."""
    with tempfile.TemporaryDirectory(prefix="chronik-foreign-") as directory:
        foreign = KafkaDirectory(binary, kafka_libs, Path(directory))
        try:
            foreign.kafka.start()
            foreign.fill()
            yield foreign
        finally:
            foreign.kafka.kill()


def test_directory_of_a_running_kafka_is_refused(foreign: KafkaDirectory) -> None:
    """Kafka is paused during the check, so that it changes no file but keeps its lock."""
    if not foreign.kafka.alive():
        foreign.kafka.start()
    process = foreign.kafka.process
    if process is None:
        raise AssertionError("Kafka was not started")
    foreign.kafka.pause()
    try:
        foreign.assert_refused(foreign.kafka.data_dir, "Apache Kafka", f"another process ({process.pid})")
    finally:
        process.send_signal(signal.SIGCONT)
    foreign.assert_records_intact()


def test_directory_without_kraft_files_is_refused(foreign: KafkaDirectory) -> None:
    """First the directory looks like one from ZooKeeper mode. In the end it holds only partitions."""
    foreign.kafka.stop()
    copy = foreign.directory / "copy"
    shutil.copytree(foreign.kafka.data_dir, copy)
    shutil.rmtree(copy / "__cluster_metadata-0")
    (copy / "bootstrap.checkpoint").unlink(missing_ok=True)
    (copy / "meta.properties").write_text("version=0\nbroker.id=0\ncluster.id=gMvH_TYPSGCiN1l3tVQ4rA\n")
    foreign.assert_refused(copy, "Apache Kafka", "ZooKeeper mode")
    (copy / "meta.properties").unlink()
    foreign.assert_refused(copy, "Apache Kafka", "-checkpoint")
    for path in copy.iterdir():
        if path.is_file():
            path.unlink()
    foreign.assert_refused(copy, "another program")


def test_kafka_refuses_a_directory_that_chronik_uses(foreign: KafkaDirectory) -> None:
    """Both lock the same file. Kafka tries the lock only if the directory has a `meta.properties`."""
    chronik = Chronik(foreign.binary, foreign.directory / "chronik")
    kafka = Kafka(foreign.kafka.libs, chronik.data_dir)
    chronik.start()
    try:
        shutil.copy(foreign.kafka.data_dir / "meta.properties", chronik.data_dir)
        kafka.prepare()
        done = subprocess.run(
            kafka.command(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        if done.returncode == 0 or "Failed to acquire lock on file .lock" not in done.stdout:
            raise AssertionError(f"Kafka exited with {done.returncode}: {done.stdout[-2000:]}")
        expect("the exit code of Chronik", chronik.stop(), 0)
        chronik.start()
        expect("the exit code of Chronik after a second start", chronik.stop(), 0)
    finally:
        chronik.kill()
