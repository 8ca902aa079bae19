"""Consumer group tests with confluent-kafka (librdkafka), using the classic protocol."""

from __future__ import annotations

import group_scenarios
import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka_adapter import Confluent
from consumers import close_consumer
from group_scenarios import GROUP_CONFIGS, GroupTests, Position

from data import Record

pytestmark = [
    pytest.mark.suite("groups-confluent-kafka"),
    pytest.mark.full,
    pytest.mark.broker_configs(GROUP_CONFIGS),
]


class ConfluentMember:
    """`group_scenarios.Member` for confluent-kafka."""

    def __init__(self, settings: dict[str, object], topic: str) -> None:
        self.consumer = Consumer(settings)
        self.is_static = "group.instance.id" in settings
        self.consumer.subscribe([topic])

    def poll(self) -> list[Position]:
        messages = self.consumer.consume(200, timeout=0.5)
        for message in messages:
            if message.error():
                raise KafkaException(message.error())
        return [(message.partition(), message.offset()) for message in messages]

    def commit(self) -> None:
        try:
            self.consumer.commit(asynchronous=False)
        except KafkaException as error:
            moved = [
                KafkaError._NO_OFFSET,
                KafkaError.ILLEGAL_GENERATION,
                KafkaError.REBALANCE_IN_PROGRESS,
                KafkaError.UNKNOWN_MEMBER_ID,
            ]
            if error.args[0].code() not in moved:
                raise

    def owned(self) -> set[int]:
        return {place.partition for place in self.consumer.assignment()}

    def close(self) -> None:
        close_consumer(self.consumer, unsubscribes=not self.is_static)


class ConfluentGroups:
    """`group_scenarios.GroupAdapter` for confluent-kafka."""

    assignors = ["range", "roundrobin", "cooperative-sticky"]

    def __init__(self, bootstrap: str) -> None:
        self.bootstrap = bootstrap
        self.client = Confluent(bootstrap)

    def create_topic(self, topic: str, partitions: int) -> None:
        self.client.create_topic(topic, partitions, 1, {})

    def produce(self, topic: str, count: int) -> None:
        partitions = group_scenarios.PARTITION_COUNT
        self.client.produce(topic, [Record(str(n).encode(), partition=n % partitions) for n in range(count)])

    def member(self, group: str, topic: str, assignor: str, instance: str | None = None) -> ConfluentMember:
        settings: dict[str, object] = {
            "bootstrap.servers": self.bootstrap,
            "group.id": group,
            "partition.assignment.strategy": assignor,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
            "session.timeout.ms": 10_000,
            "heartbeat.interval.ms": 500,
            "topic.metadata.refresh.interval.ms": 1000,
        }
        if instance is not None:
            settings["group.instance.id"] = instance
        return ConfluentMember(settings, topic)

    def committed(self, group: str, topic: str, partitions: int) -> dict[int, int]:
        consumer = Consumer({"bootstrap.servers": self.bootstrap, "group.id": group})
        try:
            places = [TopicPartition(topic, partition) for partition in range(partitions)]
            return {place.partition: place.offset for place in consumer.committed(places, timeout=30)}
        finally:
            consumer.close()


@pytest.fixture(scope="module")
def client(bootstrap: str) -> ConfluentGroups:
    return ConfluentGroups(bootstrap)


@pytest.fixture(params=ConfluentGroups.assignors)
def assignor(request: pytest.FixtureRequest) -> str:
    return request.param


class TestConfluentKafkaGroups(GroupTests):
    pass
