"""A start of Chronik on a data directory of Apache Kafka: it is refused with one line, and not a byte of it changes,
whether Kafka runs there or not. Afterwards Kafka serves everything that it had.

    suite.py --binary target/release/chronik-server --libs DIRECTORY-OF-JARS
"""

from __future__ import annotations

import argparse
import hashlib
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from ports import free_port

from daemon import Chronik, Kafka
from report import expect, run

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
COMPACTED, GROUP = "compacted", "readers"
TOPICS = [*(f"codec-{codec}" for codec in CODECS), COMPACTED]
RECORDS = 200
COMMITTED = 120
# A busy machine may take over a minute for the start of Kafka.
TIMEOUT_S = 300.0

Tree = dict[str, tuple[int, int, int, str]]


def fingerprint(root: Path) -> Tree:
    """Mode, size, time of the last change and checksum of everything in a directory, and of the directory itself."""
    found: Tree = {}
    for path in [root, *sorted(root.rglob("*"))]:
        told = path.lstat()
        digest = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
        size = told.st_size if path.is_file() else 0
        found[str(path.relative_to(root))] = (told.st_mode, size, told.st_mtime_ns, digest)
    return found


def changes(before: Tree, after: Tree) -> list[str]:
    """The names of what is not as it was."""
    return sorted(name for name in before.keys() | after.keys() if before.get(name) != after.get(name))


class Foreign:
    """Kafka with something of everything, and starts of Chronik on its directory."""

    def __init__(self, binary: Path, libs: Path, directory: Path) -> None:
        self.binary = binary.resolve()
        self.directory = directory
        self.kafka = Kafka(libs, directory / "kafka")
        self.kept: dict[str, list[tuple[int, bytes | None, bytes | None]]] = {}

    def fill(self) -> None:
        """Records in all codecs, a compacted topic, and a group that has read a part."""
        admin = AdminClient({"bootstrap.servers": self.kafka.bootstrap})
        topics = [NewTopic(topic, 1, 1) for topic in TOPICS if topic != COMPACTED]
        topics.append(NewTopic(COMPACTED, 1, 1, config={"cleanup.policy": "compact"}))
        for made in admin.create_topics(topics).values():
            made.result(TIMEOUT_S)
        for topic in TOPICS:
            codec = topic.removeprefix("codec-") if topic != COMPACTED else "none"
            producer = Producer({"bootstrap.servers": self.kafka.bootstrap, "compression.type": codec, "linger.ms": 1})
            for number in range(RECORDS):
                producer.produce(topic, f"value {number}".encode(), str(number % 7).encode(), 0)
            expect(f"records of {topic} without an answer", producer.flush(TIMEOUT_S), 0)
        consumer = self.consumer()
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            try:
                consumer.commit(offsets=[TopicPartition(TOPICS[0], 0, COMMITTED)], asynchronous=False)
                break
            except KafkaException:
                # The coordinator may still be loading its log.
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.1)
        consumer.close()
        self.kept = {topic: self.read(topic) for topic in TOPICS}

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
        """All records of a topic."""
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

    def refused(self, data_dir: Path, *said: str) -> None:
        """A start on this directory, by Kafka's own properties where it is Kafka's, and by the variable."""
        before = fingerprint(data_dir)
        bare = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")}
        # One that is not refused, as it should be, is not to be heard by others.
        place = {"CHRONIK_BIND": "127.0.0.1", "CHRONIK_KAFKA_PORT": str(free_port())}
        starts: list[tuple[list[str], dict[str, str]]] = [([], {"CHRONIK_DATA_DIR": str(data_dir), **place})]
        if data_dir == self.kafka.data_dir:
            starts.append((["--properties", str(self.kafka.properties)], {}))
        for arguments, variables in starts:
            done = subprocess.run(
                [str(self.binary), *arguments],
                env={**bare, **variables},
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
            for part in [str(data_dir), "CHRONIK_DATA_DIR", *said]:
                if part not in done.stdout:
                    raise AssertionError(f"{part!r} is not in {done.stdout!r}")
            expect("what has changed", changes(before, fingerprint(data_dir)), [])

    def beside_a_running_kafka(self) -> None:
        """It sleeps meanwhile, so that nothing changes by itself; what it has locked stays locked."""
        self.kafka.start()
        self.fill()
        process = self.kafka.process
        if process is None:
            raise AssertionError("Kafka was not started")
        self.kafka.fall_asleep()
        try:
            self.refused(self.kafka.data_dir, "Apache Kafka (meta.properties)", f"another process ({process.pid})")
        finally:
            process.send_signal(signal.SIGCONT)
        expect("whether Kafka has everything", {topic: self.read(topic) for topic in TOPICS} == self.kept, True)

    def after_kafkas_end(self) -> None:
        self.kafka.stop()
        self.refused(self.kafka.data_dir, "Apache Kafka (meta.properties)")

    def without_what_tells_kafkas_directory(self) -> None:
        """As the releases of the time of ZooKeeper left it, and with nothing but partitions."""
        copy = self.directory / "copy"
        shutil.copytree(self.kafka.data_dir, copy)
        shutil.rmtree(copy / "__cluster_metadata-0")
        (copy / "bootstrap.checkpoint").unlink(missing_ok=True)
        (copy / "meta.properties").write_text("version=0\nbroker.id=0\ncluster.id=gMvH_TYPSGCiN1l3tVQ4rA\n")
        self.refused(copy, "Apache Kafka (meta.properties)")
        (copy / "meta.properties").unlink()
        self.refused(copy, "Apache Kafka", "-checkpoint")
        for path in copy.iterdir():
            if path.is_file():
                path.unlink()
        self.refused(copy, "another program")

    def kafka_starts_again_and_has_everything(self) -> None:
        self.kafka.start()
        expect("whether Kafka has everything", {topic: self.read(topic) for topic in TOPICS} == self.kept, True)
        consumer = self.consumer()
        committed = consumer.committed([TopicPartition(TOPICS[0], 0)], timeout=TIMEOUT_S)
        consumer.close()
        expect("the group's offset", [place.offset for place in committed], [COMMITTED])
        self.kafka.stop()

    def kafka_refuses_a_directory_that_chronik_uses(self) -> None:
        """Both hold the same lock. Only a directory that says to be Kafka's gets as far as that."""
        chronik = Chronik(self.binary, self.directory / "chronik")
        kafka = Kafka(self.kafka.libs, chronik.data_dir)
        chronik.start()
        try:
            shutil.copy(self.kafka.data_dir / "meta.properties", chronik.data_dir)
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
                raise AssertionError(f"Kafka ended with {done.returncode}: {done.stdout[-2000:]}")
            expect("the exit code of Chronik", chronik.stop(), 0)
            chronik.start()
            expect("the exit code of Chronik after a second start", chronik.stop(), 0)
        finally:
            chronik.kill()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default="target/release/chronik-server", help="the chronik-server to run")
    parser.add_argument("--libs", default=os.environ.get("KAFKA_LIBS", ""), help="directory of Kafka's jars")
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="chronik-foreign-"))
    foreign = Foreign(Path(options.binary), Path(options.libs), directory)
    # Each goes on where the one before has ended.
    cases: list[Callable[[], None]] = [
        foreign.beside_a_running_kafka,
        foreign.after_kafkas_end,
        foreign.without_what_tells_kafkas_directory,
        foreign.kafka_starts_again_and_has_everything,
        foreign.kafka_refuses_a_directory_that_chronik_uses,
    ]
    try:
        return run([(case.__name__, case) for case in cases])
    finally:
        foreign.kafka.kill()
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    sys.exit(main())
