"""The clients of `test_mixed_load.py`. Each runs on its own thread and records what the cluster acknowledged."""

from __future__ import annotations

import contextlib
import threading
import time
from collections import deque
from typing import Any

import confluent_kafka
from consumers import NO_REBOOTSTRAP, close_consumer

import wire
from cluster import Node

# Longer than any fault lasts, so that a retriable error never reaches the application.
DELIVERY_TIMEOUT_MS = 600_000
BURST_RECORD_BYTES = 100_000
SLOW_READ_BYTES_PER_S = 1_000_000
RECORDS_PER_TRANSACTION = 6
# librdkafka does not retry the OffsetFetch for a new assignment if the coordinator has just moved. It reports this
# error and reads nothing until the next rebalance: https://github.com/confluentinc/librdkafka/issues/5586
OFFSET_FETCH_FAILED = "Failed to fetch committed offsets"
COORDINATOR_MOVED = (confluent_kafka.KafkaError.NOT_COORDINATOR, confluent_kafka.KafkaError.COORDINATOR_NOT_AVAILABLE)

# Topic, partition and offset.
Position = tuple[str, int, int]


def number_of(message: Any) -> int:
    """Return the sequence number that a producer of this module put into a record's key."""
    return int(message.key())


class Client:
    """A client that repeats one step until it is stopped."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.errors: list[str] = []
        # Increases with each success, so that the suite can wait for progress.
        self.progress = 0
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self._run, name=name, daemon=True)

    def step(self) -> None:
        """Do one unit of work."""
        raise NotImplementedError

    def close(self) -> None:
        """Finish after the last step."""

    def describe(self) -> str:
        """Return the state of the client, for the message of a failed test."""
        return f"{self.name}: progress {self.progress}"

    def _run(self) -> None:
        try:
            while not self.stopping.is_set():
                self.step()
            self.close()
        except Exception as error:
            self.errors.append(f"{self.name}: {error!r}")


class Producer(Client):
    """An `acks=all` producer that sends `count` records to the next partitions in turn, then pauses."""

    def __init__(
        self,
        name: str,
        bootstrap: str,
        partitions: list[tuple[str, int]],
        *,
        count: int,
        value_bytes: int,
        pause_s: float,
        is_idempotent: bool = True,
    ) -> None:
        super().__init__(name)
        self.partitions, self.count, self.value, self.pause_s = partitions, count, bytes(value_bytes), pause_s
        self.is_idempotent = is_idempotent
        self.producer = confluent_kafka.Producer(
            {
                "bootstrap.servers": bootstrap,
                "acks": "all",
                "enable.idempotence": is_idempotent,
                "linger.ms": 50,
                "delivery.timeout.ms": DELIVERY_TIMEOUT_MS,
                "log_level": 0,
            }
        )
        self.sent_count = 0
        self.acknowledged: dict[Position, int] = {}

    def _on_delivery(self, error: Any, message: Any) -> None:
        if error is not None:
            self.errors.append(f"{self.name}: {message.topic()}-{message.partition()}: {error}")
            return
        self.acknowledged[message.topic(), message.partition(), message.offset()] = number_of(message)
        self.progress += 1

    def step(self) -> None:
        # The backlog stays bounded if the cluster is slow.
        if len(self.producer) < 2 * self.count:
            for _ in range(self.count):
                topic, index = self.partitions[self.sent_count % len(self.partitions)]
                key = str(self.sent_count)
                self.producer.produce(topic, self.value, key, partition=index, on_delivery=self._on_delivery)
                self.sent_count += 1
        self.stopping.wait(self.pause_s)
        self.producer.poll(0)

    def close(self) -> None:
        if left := self.producer.flush(DELIVERY_TIMEOUT_MS / 1000):
            self.errors.append(f"{self.name}: {left} records have no delivery report")


class Transactor(Client):
    """A transactional producer that aborts every third transaction. Each record's key is its transaction's number."""

    def __init__(self, bootstrap: str, topic: str, partition_count: int) -> None:
        super().__init__("transactions")
        self.topic, self.partition_count = topic, partition_count
        self.producer = confluent_kafka.Producer(
            {
                "bootstrap.servers": bootstrap,
                "transactional.id": "production",
                "transaction.timeout.ms": DELIVERY_TIMEOUT_MS,
                "log_level": 0,
            }
        )
        self.number = 0
        self.committed: set[int] = set()

    def _retried(self, call: Any) -> bool:
        """Call until the outcome is known. False if the transaction has to be aborted."""
        while True:
            try:
                call(30)
            except confluent_kafka.KafkaException as exception:
                if exception.args[0].txn_requires_abort():
                    return False
                if not exception.args[0].retriable():
                    raise
            else:
                return True

    def step(self) -> None:
        if self.number == 0:
            self._retried(self.producer.init_transactions)
        self.number += 1
        self.producer.begin_transaction()
        for index in range(RECORDS_PER_TRANSACTION):
            partition = (self.number + index) % self.partition_count
            self.producer.produce(self.topic, b"", str(self.number), partition=partition)
        self.producer.flush(DELIVERY_TIMEOUT_MS / 1000)
        if self.number % 3 and self._retried(self.producer.commit_transaction):
            self.committed.add(self.number)
            self.progress += 1
        else:
            self._retried(self.producer.abort_transaction)
        self.stopping.wait(0.2)


class Member(Client):
    """A member of a consumer group. With a pause after each poll, it lags behind the producers."""

    def __init__(self, name: str, bootstrap: str, group: str, topics: list[str], pause_s: float = 0.0) -> None:
        super().__init__(name)
        self.pause_s = pause_s
        self.consumer = confluent_kafka.Consumer(
            {
                "bootstrap.servers": bootstrap,
                "group.id": group,
                "auto.offset.reset": "earliest",
                "queued.max.messages.kbytes": 8192,
                "log_level": 0,
                **NO_REBOOTSTRAP,
            }
        )
        self.topics = topics
        self.seen: dict[Position, int] = {}
        self.events: deque[str] = deque(maxlen=20)
        self._subscribe()

    def _record(self, event: str) -> None:
        self.events.append(f"{time.strftime('%T')} {event}")

    def _subscribe(self) -> None:
        self.consumer.subscribe(
            self.topics,
            on_assign=lambda _, partitions: self._record(f"assigned {len(partitions)} partitions"),
            on_revoke=lambda _, partitions: self._record(f"revoked {len(partitions)} partitions"),
        )

    def _on_error(self, error: Any) -> None:
        self._record(str(error))
        # Negative codes are errors inside the client, such as a closed connection.
        if OFFSET_FETCH_FAILED in error.str() and (error.code() < 0 or error.code() in COORDINATOR_MOVED):
            self.consumer.unsubscribe()
            self._subscribe()
        elif error.fatal() or error.code() > 0:
            self.errors.append(f"{self.name}: {error}")

    def describe(self) -> str:
        return f"{super().describe()}, latest events {list(self.events)}"

    def step(self) -> None:
        for message in self.consumer.consume(10 if self.pause_s else 1000, 0.2):
            if (error := message.error()) is None:
                self.seen[message.topic(), message.partition(), message.offset()] = number_of(message)
                self.progress += 1
            else:
                self._on_error(error)
        self.stopping.wait(self.pause_s)

    def close(self) -> None:
        close_consumer(self.consumer)


class SlowReader(Client):
    """Fetches up to 50 MB from one node, and reads the response at 1 MB/s."""

    def __init__(self, name: str, node: Node, topic: str, partition_count: int) -> None:
        super().__init__(name)
        self.node = node
        partitions = [wire.i32(index) + wire.i64(0) + wire.i32(10_000_000) for index in range(partition_count)]
        limits = wire.i32(-1) + wire.i32(500) + wire.i32(1) + wire.i32(50_000_000) + wire.i8(0)
        self.fetch_v4 = limits + wire.array(wire.string(topic) + wire.array(*partitions))

    def step(self) -> None:
        # The node may be stopped at any time.
        with (
            contextlib.suppress(OSError),
            self.node.connect() as connection,
            connection.socket.makefile("rb") as reader,
        ):
            connection.send(wire.FETCH, 4, self.fetch_v4)
            left = int.from_bytes(reader.read(4))
            while left > 0 and not self.stopping.is_set():
                if not (part := reader.read(min(left, SLOW_READ_BYTES_PER_S // 10))):
                    break
                left -= len(part)
                self.progress += 1
                time.sleep(0.1)
        self.stopping.wait(0.5)
