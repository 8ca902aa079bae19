"""A sample shop workload: topics with live traffic, an active consumer group, and a stopped one."""

from __future__ import annotations

import json
import threading
from types import TracebackType

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from consumers import NO_REBOOTSTRAP, close_consumer

from cluster import catch_up, retried

# Too large for a float to represent exactly.
LARGE_NUMBER = 1152921504606846977
LARGE_VALUE_BYTES = 900_000
TOPICS = {
    "orders": (6, 3, {}),
    "clicks": (12, 2, {}),
    "payments": (3, 3, {"cleanup.policy": "compact"}),
    "kinds": (1, 3, {}),
}
# While leaders and coordinators are being elected, librdkafka fails ListOffsets immediately, and OffsetCommit after a
# few attempts.
RETRIABLE = {
    KafkaError.LEADER_NOT_AVAILABLE,
    KafkaError.NOT_LEADER_FOR_PARTITION,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.NOT_COORDINATOR,
}


def is_retriable(error: Exception) -> bool:
    """Whether an application should retry after this error."""
    return isinstance(error, KafkaException) and error.args[0].code() in RETRIABLE


def order(number: int) -> tuple[str, str]:
    """Key and value of an order."""
    customer = f"c-{number % 97 + 400}"
    state = ("new", "paid", "sent")[number % 3]
    amount = round(number * 7.31 % 200, 2)
    return customer, json.dumps({"order": number, "customer": customer, "amount": amount, "state": state})


class Scene:
    """A context manager that runs the workload in the background."""

    def __init__(self, bootstrap: str, records_per_s: int = 40) -> None:
        self.bootstrap = bootstrap
        self.pause_s = 1 / records_per_s
        self.stopped = threading.Event()
        self.threads = [threading.Thread(target=self.write), threading.Thread(target=self.read)]
        self.producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 5, "message.max.bytes": 2_000_000})

    def __enter__(self) -> Scene:
        admin = AdminClient({"bootstrap.servers": self.bootstrap})
        made = admin.create_topics(
            [NewTopic(name, count, copies, config=config) for name, (count, copies, config) in TOPICS.items()]
        )
        for outcome in made.values():
            outcome.result()
        catch_up(self.bootstrap.split(","))
        for number in range(3_000):
            self.send("orders", *order(number))
            self.send("clicks", f"u-{number % 50}", f'{{"page": "/item/{number % 300}", "ms": {number % 90}}}')
            if number % 10 == 0:
                self.send("payments", f"p-{number % 40}", f'{{"order": {number}, "paid": true}}')
        self.producer.flush()
        self.leave_behind("billing")
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stopped.set()
        for thread in self.threads:
            thread.join()

    def send(self, topic: str, key: str | bytes | None, value: str | bytes | None, **more: object) -> None:
        """Queue a record in the producer."""
        self.producer.produce(topic, key=key, value=value, **more)
        self.producer.poll(0)

    def leave_behind(self, group: str) -> None:
        """Create a stopped group that has consumed the first half of the orders."""
        consumer = Consumer({"bootstrap.servers": self.bootstrap, "group.id": group, "enable.auto.commit": False})

        def commit() -> None:
            ends = {part: consumer.get_watermark_offsets(TopicPartition("orders", part))[1] for part in range(5)}
            consumer.commit(
                offsets=[TopicPartition("orders", part, end // 2) for part, end in ends.items()], asynchronous=False
            )

        retried(commit, is_retriable)
        consumer.close()

    def write(self) -> None:
        """Produce orders and clicks until stopped."""
        number = 3_000
        while not self.stopped.wait(self.pause_s):
            number += 1
            self.send("orders", *order(number))
            for visit in range(3 + number // 100 % 5):
                self.send("clicks", f"u-{number % 50}", f'{{"page": "/item/{(number + visit) % 300}"}}')
        self.producer.flush(10)

    def read(self) -> None:
        """Consume clicks and orders until stopped."""
        consumer = Consumer(
            {
                "bootstrap.servers": self.bootstrap,
                "group.id": "search",
                "client.id": "search-1",
                "auto.offset.reset": "earliest",
                "auto.commit.interval.ms": 1_000,
                **NO_REBOOTSTRAP,
            }
        )
        consumer.subscribe(["clicks", "orders"])
        while not self.stopped.is_set():
            try:
                consumer.consume(500, timeout=0.2)
            except KafkaException:
                # The partitions of a killed node are briefly unavailable.
                self.stopped.wait(0.2)
        close_consumer(consumer)
