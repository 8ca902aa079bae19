"""A single broker is repeatedly killed with SIGKILL under load, and restarted on the same data.

Long-lived producers run through every crash and retry unacknowledged records. Short-lived producers last one round.
Half of each kind are idempotent. After each restart, every acknowledged record must be readable. At the end, Kafka's
DumpLogSegments must find no error in any file.

`CRASH_ROUNDS` sets the number of rounds (default: 6, or 50 with `--long`), and `CRASH_SEED` the seed. If the test
fails, `--keep-clusters` keeps the data.
"""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from crash_history import History, check

from daemon import Chronik, Daemon
from dumplog import check as check_dump

pytestmark = [
    pytest.mark.suite("crash"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

IDEMPOTENT, PLAIN = "crash-once", "crash-plain"
PARTITION_COUNT = 4
UNACKNOWLEDGED_MAX = 500
CODECS = ["none", "lz4", "zstd", "snappy", "gzip"]
# The whole log is read once in this many rounds. The other rounds read only the new records.
FULL_READ_EVERY = 10
READ_TIMEOUT_S = 300.0

Log = dict[tuple[str, int], list[tuple[int, bytes]]]


class Writer(threading.Thread):
    """A producer that sends numbered values to all partitions and records the acknowledgements."""

    def __init__(self, name: str, bootstrap: str, history: History, topic: str, seed: int) -> None:
        super().__init__(name=name, daemon=True)
        self.history = history
        self.topic = topic
        self.rng = random.Random(seed)
        self.stopping = threading.Event()
        self.is_paused = False
        self.number = 0
        self.producer = Producer(
            {
                "bootstrap.servers": bootstrap,
                "acks": "all",
                "enable.idempotence": topic == IDEMPOTENT,
                "compression.type": CODECS[seed % len(CODECS)],
                "linger.ms": 2,
                "message.timeout.ms": 300_000,
                "reconnect.backoff.max.ms": 200,
                "retry.backoff.max.ms": 200,
                # Refused connections are expected in this test, so do not log them.
                "log_level": 0,
                "error_cb": self.on_error,
            }
        )

    def on_error(self, error: object) -> None:
        """Only a fatal error matters: it means that the broker lost the producer's sequence."""
        if getattr(error, "fatal", lambda: False)():
            self.history.violations.append(f"{self.name}: fatal error: {error}")

    def run(self) -> None:
        while not self.stopping.is_set():
            if self.is_paused:
                self.producer.poll(0.02)
                continue
            size_bytes = self.rng.choice([10, 100, 1000, 3000])
            payload = self.rng.randbytes(size_bytes)
            value = f"{self.name}:{self.number}:".encode() + payload
            self.history.send(value)
            try:
                self.producer.produce(
                    self.topic, value, partition=self.number % PARTITION_COUNT, on_delivery=self.on_delivery
                )
            except BufferError:
                self.producer.poll(0.05)
                continue
            self.number += 1
            self.producer.poll(0)
            while len(self.producer) > UNACKNOWLEDGED_MAX and not self.stopping.is_set():
                self.producer.poll(0.02)
            # Leave CPU time for the other threads and the broker.
            if self.number % 20 == 0:
                self.stopping.wait(0.01)

    def on_delivery(self, error: object, message: object) -> None:
        """Record an acknowledgement. After an error, the record may be present or absent."""
        if error is None:
            position = (message.topic(), message.partition(), message.offset())  # type: ignore[attr-defined]
            self.history.acknowledge(position, message.value())  # type: ignore[attr-defined]

    def stop(self, flush_s: float) -> None:
        """Stop sending. If `flush_s` is positive, wait that long for the records in flight."""
        self.stopping.set()
        self.join()
        if flush_s > 0 and (left := self.producer.flush(flush_s)):
            self.history.violations.append(
                f"{self.name}: {left} records not delivered {flush_s:.0f} s after the last start"
            )
        self.producer.purge()
        self.producer.poll(0)


def create_topics(bootstrap: str) -> None:
    """Create the topics with small segments, so that many files are rolled and recovered."""
    admin = AdminClient({"bootstrap.servers": bootstrap})
    settings = {"segment.bytes": "1048576"}
    wanted = [NewTopic(topic, PARTITION_COUNT, 1, config=settings) for topic in (IDEMPOTENT, PLAIN)]
    for future in admin.create_topics(wanted).values():
        future.result(timeout=30)


def read(bootstrap: str, log: Log) -> None:
    """Append to `log` all records that follow those it already holds."""
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "unused",
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
            "check.crcs": True,
            "log_level": 0,
        }
    )
    try:
        ends = {}
        positions = []
        for position, records in log.items():
            low, high = watermarks(consumer, TopicPartition(*position))
            start = records[-1][0] + 1 if records else low
            if start < high:
                ends[position] = high
                positions.append(TopicPartition(*position, start))
        consumer.assign(positions)
        deadline = time.monotonic() + READ_TIMEOUT_S
        while ends and time.monotonic() < deadline:
            for message in consumer.consume(5000, timeout=0.2):
                if message.error():
                    raise KafkaException(message.error())
                position = (str(message.topic()), int(message.partition() or 0))
                offset = int(message.offset() or 0)
                log[position].append((offset, message.value() or b""))
                if offset + 1 >= ends.get(position, 1 << 62):
                    del ends[position]
        if ends:
            raise AssertionError(f"no records up to {ends} within {READ_TIMEOUT_S:.0f} s")
    finally:
        consumer.close()


def watermarks(consumer: Consumer, position: TopicPartition) -> tuple[int, int]:
    """Return the watermarks of a partition. Retries, because the leader may be unknown just after a start."""
    deadline = time.monotonic() + READ_TIMEOUT_S
    while True:
        try:
            low, high = consumer.get_watermark_offsets(position, timeout=5)
            return low, high
        except KafkaException:
            if time.monotonic() > deadline:
                raise
            time.sleep(0.05)


def empty_log() -> Log:
    return {(topic, partition): [] for topic in (IDEMPOTENT, PLAIN) for partition in range(PARTITION_COUNT)}


def compare(daemon: Daemon, history: History, log: Log) -> list[str]:
    """Read the log, and check it against the records that were acknowledged before the read began."""
    before = History(dict(history.acknowledged), history.sent, list(history.violations))
    read(daemon.bootstrap, log)
    return check(before, log, idempotent={IDEMPOTENT})


def crash_rounds(daemon: Daemon, rounds: int, seed: int, cleanup: contextlib.ExitStack) -> list[str]:
    """Run the rounds, and return the violations. Stops at the first round that has any."""
    rng = random.Random(seed)
    history = History()
    log = empty_log()
    daemon.start()
    create_topics(daemon.bootstrap)
    long_lived = [
        Writer(f"lasting{number}", daemon.bootstrap, history, topic, seed=number)
        for number, topic in enumerate([IDEMPOTENT, PLAIN, IDEMPOTENT, PLAIN])
    ]
    for writer in long_lived:
        writer.start()
        cleanup.callback(writer.stop, flush_s=0)
    for number in range(1, rounds + 1):
        short_lived = [
            Writer(f"round{number}{topic}", daemon.bootstrap, history, topic, seed=seed + number)
            for topic in (IDEMPOTENT, PLAIN)
        ]
        for writer in short_lived:
            writer.start()
            cleanup.callback(writer.stopping.set)
        time.sleep(rng.uniform(0.1, 1.0))
        daemon.kill()
        for writer in short_lived:
            writer.stop(flush_s=0)
        if number % 5 == 0:
            # Also crash during recovery.
            daemon.spawn()
            time.sleep(rng.uniform(0.0, 0.15))
            daemon.kill()
        started = time.monotonic()
        daemon.start()
        ready_s = time.monotonic() - started
        if number % FULL_READ_EVERY == 0:
            log = empty_log()
        # A check takes time in proportion to the history, so writing meanwhile would make that grow exponentially.
        for writer in long_lived:
            writer.is_paused = True
        violations = compare(daemon, history, log)
        for writer in long_lived:
            writer.is_paused = False
        read_count = sum(map(len, log.values()))
        print(
            f"round {number}: ready after {ready_s:.2f} s, {len(history.acknowledged)} acknowledged, "
            f"{read_count} in the log, {len(violations)} violations",
            flush=True,
        )
        if violations:
            return violations
    for writer in long_lived:
        writer.stop(flush_s=60)
    violations = compare(daemon, history, empty_log())
    if daemon.stop() != 0 and isinstance(daemon, Chronik):
        violations.append("the broker did not exit with 0 after SIGTERM")
    daemon.start()
    violations += compare(daemon, history, empty_log())
    daemon.stop()
    return violations + check_dump([daemon.data_dir])


def test_acknowledged_records_survive_repeated_kills(
    new_broker: Callable[[Path], Daemon], is_long: bool, kafka_libs: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KAFKA_LIBS", str(kafka_libs))
    rounds = int(os.environ.get("CRASH_ROUNDS") or (50 if is_long else 6))
    seed = int(os.environ.get("CRASH_SEED") or time.time())
    print(f"CRASH_SEED={seed}", flush=True)
    directory = Path(tempfile.mkdtemp(prefix="chronik-crash-"))
    daemon = new_broker(directory / "data")
    has_failed = True
    try:
        with contextlib.ExitStack() as cleanup:
            violations = crash_rounds(daemon, rounds, seed, cleanup)
        assert not violations, "\n".join(violations[:30])
        has_failed = False
    finally:
        daemon.kill()
        if has_failed:
            print(daemon.log_tail())
        if has_failed and os.environ.get("KEEP_CLUSTERS"):
            print(f"data kept in {directory}")
        else:
            shutil.rmtree(directory, ignore_errors=True)
