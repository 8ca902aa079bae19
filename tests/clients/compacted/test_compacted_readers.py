"""Seven clients read every shape of batch that compaction leaves, and get each record exactly once."""

from __future__ import annotations

import re
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import confluent_kafka
import pytest
from batch_client import Client, Producer, Record, encode
from kafka.record import MemoryRecords

import kafka_tools
import prerequisites
import wire
from checks import expect
from cluster import eventually
from daemon import Daemon
from data import topic_name

pytestmark = [
    pytest.mark.suite("compacted-readers"),
    pytest.mark.full,
    pytest.mark.chronik_only,
    pytest.mark.broker_configs(
        {"log.cleaner.backoff.ms": "100", "offsets.topic.num.partitions": "1", "group.initial.rebalance.delay.ms": "0"}
    ),
]

TIMEOUT_S = 60.0
# Several times the readers' fetch wait.
IDLE_S = 1.5
CONTROL, DELETE_HORIZON = 0x20, 0x40


class Topic:
    """A topic that is compacted once it is written. Its keys start with its name."""

    def __init__(self, broker: Daemon, client: Client, shape: str) -> None:
        self.broker, self.client, self.name = broker, client, topic_name(shape.replace("_", "-"))
        expect("CreateTopics", wire.create_topic(client.any(), self.name, 1, {"cleanup.policy": "compact"}), 0)

    def write(self, *keys: str, producer: Producer | None = None, codec: str = "none") -> None:
        """Write one batch. A key that ends with `-` stands for a tombstone."""
        now_ms = int(time.time() * 1000)
        records = [Record(f"{self.name}/{it[0]}".encode(), None if it[-1] == "-" else b"v", now_ms) for it in keys]
        self.client.produce(self.name, 0, encode(records, codec, producer))
        if producer is not None:
            producer.sequence += len(keys)

    def update(self, key: str, count: int) -> None:
        """Write a key repeatedly with a new idempotent producer."""
        producer = self.client.init_producer_id()
        for _ in range(count):
            self.write(key, producer=producer)

    def compact(self, delete_retention_ms: int = 100) -> None:
        configs = {"max.compaction.lag.ms": 100, "delete.retention.ms": delete_retention_ms}
        changes = [wire.string(name) + wire.i8(0) + wire.string(str(value)) for name, value in configs.items()]
        resource = wire.i8(2) + wire.string(self.name) + wire.array(*changes)
        reader = self.client.any().request(44, 0, wire.array(resource) + wire.i8(0))
        reader.i32(), reader.i32()
        expect("IncrementalAlterConfigs", reader.i16(), 0)

    def stored(self) -> list[Any]:
        """Return the batches on the disk."""
        files = sorted(self.broker.data_dir.rglob(f"{self.name}-0/*.log"))
        records = MemoryRecords(b"".join(path.read_bytes() for path in files))
        return list(iter(records.next_batch, None))

    def layout(self) -> str:
        """Describe each batch: its keys, `M` for a marker, `E` or `e` if it is empty, and `*` for a delete horizon."""

        def describe(batch: Any) -> str:
            keys = [record.key[-1:].decode() for record in batch]
            is_marker, has_horizon = batch.attributes & CONTROL, batch.attributes & DELETE_HORIZON
            return (("M" if keys else "E") if is_marker else "".join(keys) or "e") + ("*" if has_horizon else "")

        return " ".join(map(describe, self.stored()))

    def await_layout(self, layout: str) -> None:
        def check() -> bool:
            expect(self.name, self.layout(), layout)
            return True

        eventually(f"{self.name} is compacted", check, TIMEOUT_S)

    def records(self) -> list[tuple[int, str]]:
        batches = [batch for batch in self.stored() if not batch.attributes & CONTROL]
        return [(record.offset, record.key.decode()) for batch in batches for record in batch]


# Each function writes a topic, starts its compaction, and returns the layout that it ends with.


def one_run(topic: Topic) -> str:
    topic.write("a")
    topic.update("k", 10)
    topic.compact()
    return "a e e e e k"


def leading_and_inner_runs(topic: Topic) -> str:
    for key, count in [("k", 7), ("a", 1), ("k", 1), ("b", 1), ("k", 2), ("c", 1), ("k", 1)]:
        topic.update(key, count)
    topic.compact()
    return "e e e e e a e b e e c k"


def gaps_within_and_between_batches(topic: Topic) -> str:
    for codec in ("none", "gzip"):
        # These keys compress well, so the batch is not left uncompressed.
        topic.write("k", "a" if codec == "none" else "b", *"k" * 20, codec=codec)
        topic.write("k")
    topic.compact()
    return "a b k"


def delete_horizons(topic: Topic) -> str:
    topic.write("a", "b")
    topic.write("a-", "c", codec="gzip")
    topic.write("d-")
    topic.compact(3_600_000)
    return "b ac* d*"


def transactions(topic: Topic) -> str:
    producer = confluent_kafka.Producer({"bootstrap.servers": topic.broker.bootstrap, "transactional.id": topic.name})
    producer.init_transactions(TIMEOUT_S)
    for key, is_committed in [("a", True), ("k", False), ("k", True), ("b", False), ("k", True)]:
        producer.begin_transaction()
        producer.produce(topic.name, b"v", f"{topic.name}/{key}")
        producer.flush(TIMEOUT_S)
        (producer.commit_transaction if is_committed else producer.abort_transaction)(TIMEOUT_S)
    eventually("the last marker is written", lambda: topic.layout().count("M") == 5)
    topic.compact()
    # An abort gives librdkafka no new epoch, so these are the producer's last five batches.
    return "a M e M e M e M k M"


def expired_markers(topic: Topic) -> str:
    """Markers without data get a delete horizon, and are then removed or emptied."""
    settings = {"bootstrap.servers": topic.broker.bootstrap, "transactional.id": topic.name}
    topic.write("a")
    for _ in range(3):
        # Each epoch ends the protection of the earlier batches.
        producer = confluent_kafka.Producer(settings)
        producer.init_transactions(TIMEOUT_S)
        producer.begin_transaction()
        producer.produce(topic.name, b"v", f"{topic.name}/k")
        producer.flush(TIMEOUT_S)
    confluent_kafka.Producer(settings).init_transactions(TIMEOUT_S)
    eventually("the last marker is written", lambda: topic.layout().count("M") == 3)
    topic.compact()
    topic.await_layout("a M M M")
    topic.write("b")
    return "a E b"


def trailing_empty_batches(topic: Topic) -> str:
    for key in "abc":
        topic.write(key)
    topic.update("k", 2)
    topic.write("k-")
    topic.compact()
    return "a b c e e e"


def trailing_gap_within_a_batch(topic: Topic) -> str:
    topic.write("a", "b", "c", *["k"] * 20, "k-", codec="gzip")
    topic.compact()
    return "abc*"


def only_an_empty_batch(topic: Topic) -> str:
    topic.write("k", "k", "k-")
    topic.compact()
    return "e"


Shape = Callable[[Topic], str]
SHAPES: dict[str, list[Shape]] = {
    "inner": [one_run, leading_and_inner_runs, gaps_within_and_between_batches, delete_horizons, transactions],
    "expired": [expired_markers, trailing_empty_batches, trailing_gap_within_a_batch, only_an_empty_batch],
}


def reader_command(reader: str, bootstrap: str, fetch_bytes: int, topics: list[str]) -> list[str | Path]:
    arguments = [bootstrap, str(fetch_bytes), *topics]
    if reader == "java":
        words = ["--bootstrap-server", bootstrap, "--include", "|".join(topics), "--from-beginning"]
        words += [
            "--isolation-level",
            "read_committed",
            "--command-property",
            f"max.partition.fetch.bytes={fetch_bytes}",
        ]
        for setting in ("print.offset=true", "print.key=true", "print.value=false"):
            words += ["--formatter-property", setting]
        main = "org.apache.kafka.tools.consumer.ConsoleConsumer"
        return [*kafka_tools.command(prerequisites.kafka_libs(), main, *words)]
    if reader == "kafkajs":
        return ["node", prerequisites.kafkajs() / "print_keys.js", *arguments]
    if reader in ("librdkafka", "kafka-python"):
        return [sys.executable, Path(__file__).with_name("print_keys.py"), reader, *arguments]
    return [prerequisites.go_suite(), "print-keys", reader, *arguments]


@pytest.mark.parametrize("shapes", SHAPES)
@pytest.mark.parametrize(
    "reader",
    [
        pytest.param("java", marks=[pytest.mark.needs("kafka"), pytest.mark.heavy]),
        pytest.param("kafkajs", marks=pytest.mark.needs("kafkajs")),
        *[pytest.param(name, marks=pytest.mark.needs("go")) for name in ("franz-go", "sarama", "kafka-go")],
        "librdkafka",
        "kafka-python",
    ],
)
def test_each_record_is_read_once(broker: Daemon, tmp_path: Path, reader: str, shapes: str) -> None:
    with Client(broker.bootstrap) as client:
        topics = [Topic(broker, client, shape.__name__) for shape in SHAPES[shapes]]
        for topic, layout in [(topic, shape(topic)) for topic, shape in zip(topics, SHAPES[shapes], strict=True)]:
            topic.await_layout(layout)
        wanted = {topic.name: topic.records() for topic in topics}
        # With the small size, a response ends after any batch, as it does at the end of a segment.
        outputs = {size: tmp_path / f"{size}-bytes" for size in (1 << 20, 64)}
        processes = []

        def has_read_all() -> bool:
            for path in outputs.values():
                text = path.read_text()
                found = re.findall(r"^Offset:(\d+)\t(\S+)\n", text, re.MULTILINE)
                for name, records in wanted.items():
                    read = [(int(offset), key) for offset, key in found if key.startswith(f"{name}/")]
                    expect(f"{name} in fetches of {path.name}, with the output\n{text[-1500:]}", read, records)
            return True

        try:
            for size, path in outputs.items():
                with path.open("wb") as output:
                    command = reader_command(reader, broker.bootstrap, size, list(wanted))
                    processes.append(subprocess.Popen(command, stdout=output, stderr=output))
            eventually("the compacted records are read", has_read_all, TIMEOUT_S)
            # The readers fetch at the end of each topic, and must then get the next record and no earlier one.
            time.sleep(IDLE_S)
            for topic in topics:
                wanted[topic.name].append((client.offset_at(topic.name, 0, -1), f"{topic.name}/z"))
                topic.write("z")
            eventually("the next records are read", has_read_all, TIMEOUT_S)
        finally:
            for process in processes:
                process.kill()
                process.wait()
            # Kafka's DumpLogSegments, which checks the remaining logs, rejects a time index entry of an empty batch.
            for topic in topics:
                wire.delete_topic(client.any(), topic.name)


def test_erased_key_leaves_the_disk_of_a_quiet_topic(broker: Daemon) -> None:
    with Client(broker.bootstrap) as client:
        topic = Topic(broker, client, "quiet")
        topic.compact()
        producer = confluent_kafka.Producer({"bootstrap.servers": broker.bootstrap})
        for key, value in [("k", b"v"), ("k", None), ("a", b"v")]:
            producer.produce(topic.name, value, key)
            expect("unsent records", producer.flush(TIMEOUT_S), 0)
        topic.await_layout("a")
