"""The librdkafka clients that run on either side of a link."""

from __future__ import annotations

import threading
from collections import defaultdict
from contextlib import suppress
from itertools import count
from typing import Any, Self

from confluent_kafka import Consumer, KafkaException, Producer
from link_site import TIMEOUT_S, Site, await_value
from workload import read_all

from checks import expect

PARTITIONS = 3
QUIET = {"log_level": 0, "reconnect.backoff.max.ms": 500}


def read_committed(site: Site, topic: str) -> dict[tuple[int, int], bytes]:
    """Return the values that a `read_committed` consumer gets, by partition and offset."""
    settings = {"isolation.level": "read_committed", "auto.offset.reset": "earliest", "enable.auto.commit": False}
    return read_all(site.bootstrap, topic, len(site.partitions(topic)), settings | QUIET)


class Client:
    """A client that runs on its own thread inside a `with` block. Its exception is raised at the end of the block."""

    def __init__(self) -> None:
        self.stopping = threading.Event()
        self.error: Exception | None = None
        # librdkafka may ignore the timeout of a call, and the thread must not keep the process from exiting then.
        self.thread = threading.Thread(target=self._run_and_keep_error, daemon=True)

    def run(self) -> None:
        raise NotImplementedError

    def _run_and_keep_error(self) -> None:
        try:
            self.run()
        except Exception as error:
            self.error = error

    def __enter__(self) -> Self:
        self.thread.start()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self.stopping.set()
        # After a failure, the client's brokers may be gone.
        if kind is None:
            self.thread.join(2 * TIMEOUT_S)
            assert not self.thread.is_alive(), f"the {type(self).__name__} does not stop"
        if self.error is not None:
            raise self.error


class IdempotentWriter(Client):
    """Writes the values in turn, or numbers if there are none."""

    def __init__(self, site: Site, topic: str, codec: str, values: list[str] | None = None) -> None:
        super().__init__()
        self.topic, self.values = topic, values
        self.settings = {"bootstrap.servers": site.bootstrap, "enable.idempotence": True, "compression.type": codec}
        self.acknowledged: dict[tuple[int, int], bytes] = {}

    def run(self) -> None:
        errors = []

        def on_delivery(error: Any, record: Any) -> None:
            if error is not None:
                errors.append(error)
            # The response to a retry may have no offset.
            elif record.offset() is not None and record.offset() >= 0:
                self.acknowledged[record.partition(), record.offset()] = record.value()

        producer = Producer(self.settings | QUIET | {"linger.ms": 100})
        for number in count():
            if self.stopping.wait(0.02):
                break
            value = self.values[number % len(self.values)] if self.values else f"{number:0200}"
            fields = {"key": str(number), "headers": [("trace", b"1")], "partition": number % PARTITIONS}
            producer.produce(self.topic, value, on_delivery=on_delivery, **fields)
            producer.poll(0)
        expect("unsent records and errors", (producer.flush(TIMEOUT_S), errors), (0, []))


class TransactionalWriter(Client):
    """Writes one record to each partition in each transaction, and aborts every third."""

    def __init__(self, site: Site, topic: str, label: str) -> None:
        super().__init__()
        self.topic, self.label = topic, label
        self.settings = {"bootstrap.servers": site.bootstrap, "transactional.id": f"{topic}-writer"}
        self.committed: list[bytes] = []
        self.aborted: list[bytes] = []

    def run(self) -> None:
        producer = None
        for number in count():
            # A new producer must first end its predecessor's transaction.
            if self.stopping.wait(0.1) and producer is not None:
                break
            value = f"{self.label}-{number}".encode()
            try:
                if producer is None:
                    producer = Producer(self.settings | QUIET)
                    producer.init_transactions(TIMEOUT_S)
                self._transact(producer, value, commits=number % 3 != 0)
            except KafkaException:
                # A killed node leaves the outcome unknown.
                producer = None

    def _transact(self, producer: Any, value: bytes, commits: bool) -> None:
        producer.begin_transaction()
        for partition in range(PARTITIONS):
            producer.produce(self.topic, value, partition=partition)
        producer.flush(TIMEOUT_S)
        (producer.commit_transaction if commits else producer.abort_transaction)(TIMEOUT_S)
        (self.committed if commits else self.aborted).append(value)


class GroupReader(Client):
    """The only member of a group. It commits what it reads, and reads only committed records."""

    def __init__(self, site: Site, group: str, topic: str, protocol: str) -> None:
        super().__init__()
        self.site, self.group, self.topic = site, group, topic
        self.settings = {
            "bootstrap.servers": site.bootstrap,
            "group.id": group,
            "group.protocol": protocol,
            "auto.offset.reset": "earliest",
            "auto.commit.interval.ms": 200,
            # Otherwise librdkafka may store the offset of a marker whose records it discards on close.
            "enable.auto.offset.store": False,
            "isolation.level": "read_committed",
        }
        if protocol == "classic":
            # If a restart outlasts the session, the consumer joins again, and waits for its old session to expire.
            self.settings["session.timeout.ms"] = 240_000
        # The offsets that it has read, by partition.
        self.offsets: dict[int, list[int]] = defaultdict(list)

    def run(self) -> None:
        consumer = Consumer(self.settings | QUIET)
        consumer.subscribe([self.topic])
        # librdkafka may hang if it is closed during a rebalance.
        while not (self.stopping.is_set() and consumer.assignment()):
            if (record := consumer.poll(0.1)) is not None and record.error() is None:
                self.offsets[record.partition()].append(record.offset())
                # The partition may have been revoked.
                with suppress(KafkaException):
                    consumer.store_offsets(record)
        consumer.close()

    def positions(self) -> set[tuple[int, int]]:
        """Return the partitions and offsets that it has read."""
        return {(partition, offset) for partition, offsets in list(self.offsets.items()) for offset in offsets}

    def await_positions(self, offsets: list[int]) -> None:
        """Wait until the group has committed these offsets."""
        await_value(f"offsets of {self.group}", lambda: self.site.committed(self.group, self.topic), offsets)
