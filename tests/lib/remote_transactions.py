"""Transactional producers, and the record of what they wrote."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from confluent_kafka import KafkaException, Producer, TopicPartition

from cluster import eventually

# How long a call blocks before its writer checks whether it is abandoned.
POLL_S = 0.5
# librdkafka cannot resume `send_offsets_to_transaction`: after a timeout, the transaction may have to be aborted.
SEND_OFFSETS_TIMEOUT_S = 90


class Abandoned(Exception):
    """The test has erased the writer's cluster."""


@dataclass
class Transaction:
    """One transaction."""

    # The acknowledged values, by topic, partition and offset.
    records: dict[tuple[str, int, int], bytes] = field(default_factory=dict)
    # The outcome that the producer has requested, if any.
    commits: bool | None = None


class TransactionalWriter:
    """A librdkafka producer that keeps its transactions."""

    def __init__(self, settings: dict[str, Any]) -> None:
        own = {"transactional.id": uuid.uuid4().hex, "transaction.timeout.ms": 600_000, "linger.ms": 0}
        self.producer = Producer(settings | own)
        self.is_abandoned = threading.Event()
        self.transactions: list[Transaction] = []
        self.resume(self.producer.init_transactions)

    def resume(self, call: Callable[[float], int | None]) -> None:
        """Repeat a call with a short timeout until it neither fails nor returns a count of pending records."""

        def is_done() -> bool:
            if self.is_abandoned.is_set():
                raise Abandoned
            try:
                return not call(POLL_S)
            except KafkaException as error:
                if not error.args[0].retriable():
                    raise
                return False

        eventually("the producer's call completes", is_done)

    def begin(self) -> None:
        """Begin a transaction."""
        self.producer.begin_transaction()
        self.transactions.append(Transaction())

    def send(self, topic: str, partition: int = 0, size_bytes: int = 32) -> None:
        """Send a record with a unique value, without waiting."""
        transaction = self.transactions[-1]

        def on_delivery(error: Any, message: Any) -> None:
            if error is None:
                transaction.records[topic, partition, message.offset()] = message.value()

        value = uuid.uuid4().bytes * (size_bytes // 16)
        self.producer.produce(topic, value, partition=partition, on_delivery=on_delivery)

    def flush(self) -> None:
        """Wait until the records are acknowledged."""
        self.resume(self.producer.flush)

    def send_offset(self, group_metadata: bytes, topic: str, offset: int) -> None:
        """Add a group's offset of partition 0 to the transaction."""
        offsets = [TopicPartition(topic, 0, offset)]
        self.resume(
            lambda _: self.producer.send_offsets_to_transaction(offsets, group_metadata, SEND_OFFSETS_TIMEOUT_S)
        )

    def end(self, commits: bool) -> None:
        """Commit or abort the transaction, after its records are acknowledged."""
        self.flush()
        self.transactions[-1].commits = commits
        self.resume(self.producer.commit_transaction if commits else self.producer.abort_transaction)


def values_of(writers: list[TransactionalWriter], topic: str, *outcomes: bool | None) -> dict[tuple[int, int], bytes]:
    """Return a topic's acknowledged values by partition and offset, for transactions with one of these outcomes."""
    transactions = [it for writer in writers for it in writer.transactions if it.commits in outcomes]
    records = [record for it in transactions for record in it.records.items()]
    return {(partition, offset): value for (name, partition, offset), value in records if name == topic}
