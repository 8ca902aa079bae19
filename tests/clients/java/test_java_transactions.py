"""Kafka's tools for transactions: who has one under way, what hangs, and how it is aborted."""

from __future__ import annotations

import re
import time

from java_tools import Tools, has

import kafka_tools
import wire
from checks import expect
from cluster import eventually
from daemon import Daemon

# The attribute of a batch that belongs to a transaction.
TRANSACTIONAL = 0x10


def produced(tools: Tools, topic: str, transactional_id: str, count: int) -> None:
    """Records in transactions of 50 ms each."""
    said = tools.run(
        "kafka-producer-perf-test",
        *["--topic", topic, "--num-records", str(count), "--record-size", "10", "--throughput", "2000"],
        *["--producer-props", f"bootstrap.servers={tools.bootstrap}"],
        *["--transactional-id", transactional_id, "--transaction-duration-ms", "50"],
    )
    has("produced", said, rf"^{count} records sent")


def test_committed_transactions_are_listed_and_described(tools: Tools) -> None:
    topic = tools.create("java-transactions", 2)
    produced(tools, topic, topic, 1000)
    places = ["--from-beginning", "--max-messages", "1000", "--timeout-ms", "20000"]
    said = tools.ask("kafka-console-consumer", "--topic", topic, "--isolation-level", "read_committed", *places)
    expect("committed", len(said.splitlines()), 1000)
    listed = tools.ask("kafka-transactions", "list")
    has("listed", listed, rf"^{topic}\s+\d+\s+\d+\s+CompleteCommit")
    described = tools.ask("kafka-transactions", "describe", "--transactional-id", topic)
    has("described", described, rf"^\d+\s+{topic}\s+\d+\s+\d+\s+CompleteCommit\s+\d+")
    filtered = tools.ask("kafka-transactions", "list", "--duration-filter", "1000000")
    expect("older than a quarter of an hour", topic in filtered, False)


def open_transaction(tools: Tools, topic: str) -> tuple[int, int]:
    """A transaction that nobody ends: its producer id and epoch."""
    with wire.Connection(tools.bootstrap, 30.0) as connection:
        deadline = time.monotonic() + 60
        code = -1
        while code != 0:
            # FindCoordinator v1 of a transactional id, and InitProducerId v0.
            connection.ask(wire.FIND_COORDINATOR, 1, wire.string(topic) + wire.i8(1))
            reader = connection.ask(22, 0, wire.string(topic) + wire.i32(600_000))
            reader.i32()
            code = reader.i16()
            if time.monotonic() > deadline:
                raise AssertionError(f"InitProducerId: error {code}")
        producer_id, epoch = reader.i64(), reader.i16()
        partitions = wire.array(wire.string(topic) + wire.array(wire.i32(0)))
        reader = connection.ask(24, 0, wire.string(topic) + wire.i64(producer_id) + wire.i16(epoch) + partitions)
        reader.i32(), reader.i32(), reader.string(), reader.i32(), reader.i32()
        expect("AddPartitionsToTxn", reader.i16(), 0)
    return producer_id, epoch


def test_force_terminate_aborts_an_open_transaction(tools: Tools) -> None:
    """An operator ends a transaction whose producer is gone."""
    topic = tools.create("java-forced")
    open_transaction(tools, topic)
    said = tools.ask("kafka-transactions", "describe", "--transactional-id", topic)
    has("open", said, rf"\s{topic}\s+\d+\s+0\s+Ongoing\s+600000\s+\d+\s+\d+\s+{topic}-0")
    has("listed", tools.ask("kafka-transactions", "list"), rf"^{topic}\s+\d+\s+\d+\s+Ongoing")
    tools.ask("kafka-transactions", "forceTerminateTransaction", "--transactionalId", topic)
    said = tools.ask("kafka-transactions", "describe", "--transactional-id", topic)
    has("ended", said, rf"\s{topic}\s+\d+\s+\d+\s+(CompleteAbort|Empty)")


def leave_open(tools: Tools, topic: str) -> tuple[int, int]:
    """One record of an open transaction, and a plain one behind it; the producer id and epoch."""
    producer_id, epoch = open_transaction(tools, topic)
    left = wire.batch(b"left", attributes=TRANSACTIONAL, producer_id=producer_id, producer_epoch=epoch, base_sequence=0)
    with wire.Connection(tools.bootstrap, 30.0) as connection:
        reader = connection.ask(wire.PRODUCE, 7, wire.produce_body(topic, left.encode(), transactional_id=topic))
        reader.i32(), reader.string(), reader.i32(), reader.i32()
        expect("left open", (reader.i16(), reader.i64()), (0, 0))
        expect("after it", wire.produce(connection, topic, wire.batch(b"after").encode()), (0, 1))
    return producer_id, epoch


def test_abort_by_start_offset_unblocks_consumers(tools: Tools) -> None:
    """An operator ends what a producer that is gone has left open in a partition, by where it begins."""
    topic = tools.create("java-aborted")
    producer_id, epoch = leave_open(tools, topic)
    of_partition = ["--topic", topic, "--partition", "0"]
    producers = tools.ask("kafka-transactions", "describe-producers", *of_partition)
    has("open", producers, rf"^{producer_id}\s+{epoch}\s+-?\d+\s+0\s+\d+\s+0\s*$")
    tools.ask("kafka-transactions", "abort", *of_partition, "--start-offset", "0")
    places = ["--from-beginning", "--max-messages", "1", "--timeout-ms", "20000"]
    said = tools.ask("kafka-console-consumer", "--topic", topic, "--isolation-level", "read_committed", *places)
    expect("read", said.split(), ["after"])
    producers = tools.ask("kafka-transactions", "describe-producers", *of_partition)
    has("ended", producers, rf"^{producer_id}\s+{epoch}\s+\d+\s+0\s+\d+\s+None\s*$")


def test_find_hanging_ignores_completed_transactions(tools: Tools) -> None:
    topic = tools.create("java-hanging")
    produced(tools, topic, topic, 100)
    said = tools.ask("kafka-transactions", "find-hanging", "--broker-id", broker_id(tools))
    expect("hanging", [line for line in said.splitlines() if topic in line], [])
    producers = tools.ask("kafka-transactions", "describe-producers", "--topic", topic, "--partition", "0")
    has("producers", producers, r"^\d+\s+\d+\s+\d+\s+-?\d+\s+\d+\s+None")


def test_kafka_decoder_reads_the_transaction_state_log(tools: Tools, broker: Daemon) -> None:
    """Kafka's decoder reads the records of `__transaction_state`."""
    topic = tools.create("java-state")
    producer_id, _ = open_transaction(tools, topic)
    files = ",".join(str(path) for path in broker.data_dir.glob("__transaction_state-*/*.log"))
    _, said, errors = kafka_tools.call(tools.libs, kafka_tools.DUMP_LOG, "--transaction-log-decoder", "--files", files)
    expect("complaints", re.findall(r"Error at offset.*|.*Exception.*", said + errors), [])
    has("ongoing", said, rf'"{topic}".*"producerId":{producer_id},.*"transactionStatus":1,.*"topic":"{topic}"')


def test_producers_work_across_transaction_version_changes(tools: Tools) -> None:
    """Producers go over from one level to the other and back."""

    def level() -> str:
        said = tools.ask("kafka-features", "describe")
        has("feature", said, r"^Feature: transaction.version\s+SupportedMinVersion: 0\s+SupportedMaxVersion: 2\s")
        found = re.search(r"transaction.version.*FinalizedVersionLevel: (\d+)", said)
        return found.group(1) if found else "none"

    topic = tools.create("java-features")
    expect("level", level(), "2")
    produced(tools, topic, topic, 100)
    tools.ask("kafka-features", "downgrade", "--feature", "transaction.version=1")
    expect("level", level(), "1")
    produced(tools, topic, topic, 100)
    tools.ask("kafka-features", "upgrade", "--feature", "transaction.version=2")
    expect("level", level(), "2")
    produced(tools, topic, topic, 100)
    places = ["--from-beginning", "--max-messages", "300", "--timeout-ms", "20000"]
    said = tools.ask("kafka-console-consumer", "--topic", topic, "--isolation-level", "read_committed", *places)
    expect("committed", len(said.splitlines()), 300)


def broker_id(tools: Tools) -> str:
    node = re.search(r"id: (\d+)", tools.ask("kafka-broker-api-versions"))
    return node.group(1) if node else "?"


# Keep this test last: it makes the coordinators forget all transactional ids.
def test_hanging_transaction_is_found_and_aborted(tools: Tools) -> None:
    """With `__transaction_state` deleted no coordinator knows an open transaction: the tool finds it, and ends it."""
    topic = tools.create("java-orphaned")
    producer_id, _ = leave_open(tools, topic)

    def found() -> list[list[str]]:
        said = tools.ask("kafka-transactions", "find-hanging", "--topic", topic, "--max-transaction-timeout", "0")
        return [line.split()[:3] for line in said.splitlines() if topic in line]

    expect("while its coordinator knows it", found(), [])
    tools.ask("kafka-topics", "--delete", "--topic", "__transaction_state")
    eventually("it is found", lambda: found() == [[topic, "0", str(producer_id)]])
    tools.ask("kafka-transactions", "abort", "--topic", topic, "--partition", "0", "--start-offset", "0")
    expect("after the abort", found(), [])
