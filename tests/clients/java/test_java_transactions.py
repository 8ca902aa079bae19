"""Kafka's tools for transactions: listing open transactions, finding hanging ones, and aborting them."""

from __future__ import annotations

import re
import time

import pytest
from java_tools import Tools, assert_matches

import kafka_tools
import wire
from checks import expect
from cluster import eventually
from daemon import Daemon

pytestmark = [
    pytest.mark.suite("transactions-java-tools"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
]

# The attribute of a batch that belongs to a transaction.
TRANSACTIONAL = 0x10


def produced(tools: Tools, topic: str, transactional_id: str, count: int) -> None:
    """Records in transactions of 50 ms each."""
    output = tools.run(
        "kafka-producer-perf-test",
        *["--topic", topic, "--num-records", str(count), "--record-size", "10", "--throughput", "2000"],
        *["--producer-props", f"bootstrap.servers={tools.bootstrap}"],
        *["--transactional-id", transactional_id, "--transaction-duration-ms", "50"],
    )
    assert_matches("produced", output, rf"^{count} records sent")


def test_committed_transactions_are_listed_and_described(tools: Tools) -> None:
    topic = tools.create("java-transactions", 2)
    produced(tools, topic, topic, 1000)
    places = ["--from-beginning", "--max-messages", "1000", "--timeout-ms", "20000"]
    output = tools.call("kafka-console-consumer", "--topic", topic, "--isolation-level", "read_committed", *places)
    expect("committed", len(output.splitlines()), 1000)
    listed = tools.call("kafka-transactions", "list")
    assert_matches("listed", listed, rf"^{topic}\s+\d+\s+\d+\s+CompleteCommit")
    described = tools.call("kafka-transactions", "describe", "--transactional-id", topic)
    assert_matches("described", described, rf"^\d+\s+{topic}\s+\d+\s+\d+\s+CompleteCommit\s+\d+")
    filtered = tools.call("kafka-transactions", "list", "--duration-filter", "1000000")
    expect("older than a quarter of an hour", topic in filtered, False)


def open_transaction(tools: Tools, topic: str) -> tuple[int, int]:
    """Open a transaction and leave it open. Return its producer id and epoch."""
    with wire.Connection(tools.bootstrap, 30.0) as connection:
        deadline = time.monotonic() + 60
        code = -1
        while code != 0:
            # FindCoordinator v1 of a transactional id, and InitProducerId v0.
            connection.request(wire.FIND_COORDINATOR, 1, wire.string(topic) + wire.i8(1))
            reader = connection.request(22, 0, wire.string(topic) + wire.i32(600_000))
            reader.i32()
            code = reader.i16()
            if time.monotonic() > deadline:
                raise AssertionError(f"InitProducerId: error {code}")
        producer_id, epoch = reader.i64(), reader.i16()
        partitions = wire.array(wire.string(topic) + wire.array(wire.i32(0)))
        reader = connection.request(24, 0, wire.string(topic) + wire.i64(producer_id) + wire.i16(epoch) + partitions)
        reader.i32(), reader.i32(), reader.string(), reader.i32(), reader.i32()
        expect("AddPartitionsToTxn", reader.i16(), 0)
    return producer_id, epoch


def test_force_terminate_aborts_an_open_transaction(tools: Tools) -> None:
    """An operator ends a transaction whose producer is gone."""
    topic = tools.create("java-forced")
    open_transaction(tools, topic)
    output = tools.call("kafka-transactions", "describe", "--transactional-id", topic)
    assert_matches("open", output, rf"\s{topic}\s+\d+\s+0\s+Ongoing\s+600000\s+\d+\s+\d+\s+{topic}-0")
    assert_matches("listed", tools.call("kafka-transactions", "list"), rf"^{topic}\s+\d+\s+\d+\s+Ongoing")
    tools.call("kafka-transactions", "forceTerminateTransaction", "--transactionalId", topic)
    output = tools.call("kafka-transactions", "describe", "--transactional-id", topic)
    assert_matches("ended", output, rf"\s{topic}\s+\d+\s+\d+\s+(CompleteAbort|Empty)")


def leave_open(tools: Tools, topic: str) -> tuple[int, int]:
    """Write a record in an open transaction, then a plain record. Return the producer id and epoch."""
    producer_id, epoch = open_transaction(tools, topic)
    left = wire.batch(b"left", attributes=TRANSACTIONAL, producer_id=producer_id, producer_epoch=epoch, base_sequence=0)
    with wire.Connection(tools.bootstrap, 30.0) as connection:
        reader = connection.request(wire.PRODUCE, 7, wire.produce_body(topic, left.encode(), transactional_id=topic))
        reader.i32(), reader.string(), reader.i32(), reader.i32()
        expect("left open", (reader.i16(), reader.i64()), (0, 0))
        expect("after it", wire.produce(connection, topic, wire.batch(b"after").encode()), (0, 1))
    return producer_id, epoch


def test_abort_by_start_offset_unblocks_consumers(tools: Tools) -> None:
    """An operator aborts a dead producer's transaction in one partition, identified by its start offset."""
    topic = tools.create("java-aborted")
    producer_id, epoch = leave_open(tools, topic)
    of_partition = ["--topic", topic, "--partition", "0"]
    producers = tools.call("kafka-transactions", "describe-producers", *of_partition)
    assert_matches("open", producers, rf"^{producer_id}\s+{epoch}\s+-?\d+\s+0\s+\d+\s+0\s*$")
    tools.call("kafka-transactions", "abort", *of_partition, "--start-offset", "0")
    places = ["--from-beginning", "--max-messages", "1", "--timeout-ms", "20000"]
    output = tools.call("kafka-console-consumer", "--topic", topic, "--isolation-level", "read_committed", *places)
    expect("read", output.split(), ["after"])
    producers = tools.call("kafka-transactions", "describe-producers", *of_partition)
    assert_matches("ended", producers, rf"^{producer_id}\s+{epoch}\s+\d+\s+0\s+\d+\s+None\s*$")


def test_find_hanging_ignores_completed_transactions(tools: Tools) -> None:
    topic = tools.create("java-hanging")
    produced(tools, topic, topic, 100)
    output = tools.call("kafka-transactions", "find-hanging", "--broker-id", broker_id(tools))
    expect("hanging", [line for line in output.splitlines() if topic in line], [])
    producers = tools.call("kafka-transactions", "describe-producers", "--topic", topic, "--partition", "0")
    assert_matches("producers", producers, r"^\d+\s+\d+\s+\d+\s+-?\d+\s+\d+\s+None")


def test_kafka_decoder_reads_the_transaction_state_log(tools: Tools, broker: Daemon) -> None:
    """Kafka's decoder reads the records of `__transaction_state`."""
    topic = tools.create("java-state")
    producer_id, _ = open_transaction(tools, topic)
    files = ",".join(str(path) for path in broker.data_dir.glob("__transaction_state-*/*.log"))
    _, output, errors = kafka_tools.call(
        tools.libs, kafka_tools.DUMP_LOG, "--transaction-log-decoder", "--files", files
    )
    expect("complaints", re.findall(r"Error at offset.*|.*Exception.*", output + errors), [])
    assert_matches(
        "ongoing", output, rf'"{topic}".*"producerId":{producer_id},.*"transactionStatus":"Ongoing",.*"topic":"{topic}"'
    )


def test_producers_work_across_transaction_version_changes(tools: Tools) -> None:
    """Producers keep working when transaction.version is downgraded and upgraded again."""

    def level() -> str:
        output = tools.call("kafka-features", "describe")
        assert_matches(
            "feature", output, r"^Feature: transaction.version\s+SupportedMinVersion: 0\s+SupportedMaxVersion: 2\s"
        )
        assert_matches("metadata.version", output, r"^Feature: metadata.version .* FinalizedVersionLevel: 4\.\d-IV\d ")
        assert_matches("ELR", output, r"^Feature: eligible.leader.replicas.version .* FinalizedVersionLevel: 1 ")
        found = re.search(r"transaction.version.*FinalizedVersionLevel: (\d+)", output)
        return found.group(1) if found else "none"

    topic = tools.create("java-features")
    expect("level", level(), "2")
    produced(tools, topic, topic, 100)
    tools.call("kafka-features", "downgrade", "--feature", "transaction.version=1")
    expect("level", level(), "1")
    produced(tools, topic, topic, 100)
    tools.call("kafka-features", "upgrade", "--feature", "transaction.version=2")
    expect("level", level(), "2")
    produced(tools, topic, topic, 100)
    places = ["--from-beginning", "--max-messages", "300", "--timeout-ms", "20000"]
    output = tools.call("kafka-console-consumer", "--topic", topic, "--isolation-level", "read_committed", *places)
    expect("committed", len(output.splitlines()), 300)


def broker_id(tools: Tools) -> str:
    node = re.search(r"id: (\d+)", tools.call("kafka-broker-api-versions"))
    return node.group(1) if node else "?"


# Keep this test last: it makes the coordinators forget all transactional ids.
def test_hanging_transaction_is_found_and_aborted(tools: Tools) -> None:
    """After `__transaction_state` is deleted, an open transaction hangs. The tool finds and aborts it."""
    topic = tools.create("java-orphaned")
    producer_id, _ = leave_open(tools, topic)

    def found() -> list[list[str]]:
        output = tools.call("kafka-transactions", "find-hanging", "--topic", topic, "--max-transaction-timeout", "0")
        return [line.split()[:3] for line in output.splitlines() if topic in line]

    expect("while its coordinator knows it", found(), [])
    tools.call("kafka-topics", "--delete", "--topic", "__transaction_state")
    eventually("it is found", lambda: found() == [[topic, "0", str(producer_id)]])
    tools.call("kafka-transactions", "abort", "--topic", topic, "--partition", "0", "--start-offset", "0")
    expect("after the abort", found(), [])
