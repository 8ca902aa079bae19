"""Shared code of the Kafka Connect and Flink tests: a JVM that copies a topic and is killed inside a transaction."""

from __future__ import annotations

import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import Producer
from readers import COMMITTED, TIMEOUT_S, UNCOMMITTED, end_of, expect_once, values_of

import wire
from checks import expect
from data import topic_name
from kafka_tools import JAVA

PARTITIONS = 2
RECORDS_PER_FEED = 50
# A kill may hit a transaction that is about to commit, and then causes no abort.
KILLS_MAX = 6
POLL_S = 0.3


class Pipeline:
    """A source topic, its copy, and the process in between."""

    def __init__(self, bootstrap: str, libs: Path) -> None:
        self.bootstrap, self.libs = bootstrap, libs
        self.source = topic_name("source")
        # As MirrorMaker names the copy of a topic of the cluster `origin`.
        self.target = f"origin.{self.source}"
        self.scratch = tempfile.TemporaryDirectory(prefix="chronik-pipeline-")
        self.directory = Path(self.scratch.name)
        self.log_path = self.directory / "process.log"
        self.process: subprocess.Popen[bytes] | None = None
        self.sent = 0
        with wire.Connection(bootstrap, TIMEOUT_S) as connection:
            for topic in (self.source, self.target):
                wire.new_topic(connection, topic, PARTITIONS)
        self.producer = Producer({"bootstrap.servers": bootstrap, "enable.idempotence": True})

    def __enter__(self) -> Pipeline:
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self.kill()
        if kind is not None and self.log_path.exists():
            print(self.log()[-10_000:], flush=True)
        self.scratch.cleanup()

    def log(self) -> str:
        """Return the output of all processes so far."""
        return self.log_path.read_text(errors="replace")

    def start(self, *arguments: str) -> None:
        """Start a JVM with a main class and its arguments."""
        command = [*JAVA, f"-Djava.io.tmpdir={self.directory}", "-cp", f"{self.libs}/*:{self.directory}", *arguments]
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        """Kill the process."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def wait_until(self, what: str, check: Callable[[], bool], *, feeds: bool = False) -> None:
        """Wait for a condition while the process runs. With `feeds`, keep writing to the source."""
        deadline = time.monotonic() + TIMEOUT_S
        while not check():
            expect(f"exit code before {what}", self.process and self.process.poll(), None)
            if time.monotonic() > deadline:
                raise AssertionError(f"{what}: not within {TIMEOUT_S:.0f} s")
            if feeds:
                self.feed()
            time.sleep(POLL_S)

    def feed(self) -> None:
        """Write more numbered records to each partition of the source."""
        for number in range(self.sent, self.sent + RECORDS_PER_FEED):
            for partition in range(PARTITIONS):
                self.producer.produce(self.source, f"{partition} {number}".encode(), partition=partition)
        self.sent += RECORDS_PER_FEED
        expect("records that are not sent", self.producer.flush(TIMEOUT_S), 0)

    def has_open_transaction(self) -> bool:
        """Return whether the first partition of the copy has records above its last stable offset."""
        high_watermark = end_of(self.bootstrap, self.target, 0, UNCOMMITTED)
        return end_of(self.bootstrap, self.target, 0, COMMITTED) < high_watermark

    def catch_up(self) -> int:
        """Wait until every record is copied exactly once, and return the number of aborted records in the copy."""
        self.feed()
        return sum(self.check(partition) for partition in range(PARTITIONS))

    def check(self, partition: int) -> int:
        """`catch_up` for one partition."""
        wanted = [f"{partition} {number}".encode() for number in range(self.sent)]

        def values(isolation: str) -> list[bytes]:
            return values_of(self.bootstrap, self.target, partition, isolation)

        self.wait_until("the last record is copied", lambda: wanted[-1] in values(UNCOMMITTED))
        self.wait_until("the last record is committed", lambda: wanted[-1] in values(COMMITTED))
        expect_once(f"{self.target}-{partition}", values(COMMITTED), wanted)
        return len(values(UNCOMMITTED)) - len(wanted)

    def survives(self, fault: Callable[[], None]) -> None:
        """Apply a fault during an open transaction, repeating until one is aborted. Verify the copy each time."""
        before = self.catch_up()
        for _ in range(KILLS_MAX):
            self.wait_until("a transaction is open", self.has_open_transaction, feeds=True)
            fault()
            if aborted := self.catch_up() - before:
                print(f"# {fault.__name__}: {self.sent * PARTITIONS} records once, {aborted} aborted", flush=True)
                return
        raise AssertionError(f"{fault.__name__}: no transaction was aborted in {KILLS_MAX} tries")
