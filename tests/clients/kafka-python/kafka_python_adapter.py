"""Adapts kafka-python to the tests that all Python clients share."""

from __future__ import annotations

import re
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import kafka
import pytest
from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource, ConfigResourceType, KafkaAdminClient, NewPartitions, NewTopic
from kafka.errors import KafkaError as ClientError

import scenarios
from config_scenarios import Change
from data import Record
from scenarios import KafkaError

TIMEOUT_S = 30.0
# Indexed by Kafka's source id.
CONFIG_SOURCES = [
    "UNKNOWN",
    "DYNAMIC_TOPIC_CONFIG",
    "DYNAMIC_BROKER_CONFIG",
    "DYNAMIC_DEFAULT_BROKER_CONFIG",
    "STATIC_BROKER_CONFIG",
    "DEFAULT_CONFIG",
]
OLD = kafka.__version__.startswith("2.0.")
# Each 2.0.2 client probes the broker version. By default it gives up or guesses wrongly after 2 s.
LONG_TIMEOUTS: dict[str, Any] = {"api_version_auto_timeout_ms": 30_000} if OLD else {}


def translate_errors(call: Callable[[], Any]) -> Any:
    """Run a call, and convert the client's exception to `KafkaError`."""
    try:
        return call()
    except ClientError as error:
        raise KafkaError(getattr(error, "errno", -1), str(error)) from error


class KafkaPython:
    """`scenarios.Adapter` for kafka-python."""

    null_header = False
    both_null = False
    idempotent = not OLD
    incremental = not OLD

    def __init__(self, bootstrap: str) -> None:
        self.bootstrap = bootstrap
        self.admin = KafkaAdminClient(bootstrap_servers=bootstrap, **LONG_TIMEOUTS)

    def create_topic(self, topic: str, partitions: int, replication: int, configs: dict[str, str]) -> None:
        new = NewTopic(topic, partitions, replication, topic_configs=configs)
        translate_errors(lambda: self.admin.create_topics([new]))

    def delete_topic(self, topic: str) -> None:
        translate_errors(lambda: self.admin.delete_topics([topic]))

    def grow_topic(self, topic: str, partitions: int) -> None:
        translate_errors(lambda: self.admin.create_partitions({topic: NewPartitions(partitions)}))

    def topics(self) -> dict[str, int]:
        name = "topic" if OLD else "name"
        return {about[name]: len(about["partitions"]) for about in translate_errors(self.admin.describe_topics)}

    def topic_configs(self, topic: str) -> dict[str, str]:
        resource = ConfigResource(ConfigResourceType.TOPIC, topic)
        settings = {} if OLD else {"config_filter": "all"}
        response = translate_errors(lambda: self.admin.describe_configs([resource], **settings))
        if OLD:
            ((_code, _text, _type, _name, entries),) = response[0].resources
            return {entry[0]: entry[1] for entry in entries}
        return {name: about["value"] for name, about in response["topic"][topic].items()}

    def alter(self, kind: str, name: str, changes: list[Change]) -> None:
        configs = {key: (operation, value) for operation, key, value in changes}
        resource = ConfigResource(kind, name, configs)
        response = translate_errors(
            lambda: self.admin.alter_configs([resource], raise_on_unknown=False, incremental=True)
        )
        self.raise_error(response[kind][name])

    def replace(self, topic: str, configs: dict[str, str]) -> None:
        resource = ConfigResource(ConfigResourceType.TOPIC, topic, configs)
        if OLD:
            response = translate_errors(lambda: self.admin.alter_configs([resource]))
            ((code, text, _type, _name),) = response.resources
            if code != 0:
                raise KafkaError(code, text)
            return
        # The public method would add the configs that are already set.
        replacing = self.admin._send_alter_configs_requests([resource], incremental=False)
        response = translate_errors(lambda: self.admin._manager.run(lambda: replacing))
        self.raise_error(response["topic"][topic])

    @staticmethod
    def raise_error(result: str) -> None:
        """Per-resource errors are strings, such as `[Error 40] InvalidConfigurationError: …`."""
        if result != "OK":
            code = re.search(r"\[Error (\d+)\]", result)
            raise KafkaError(int(code.group(1)) if code else -1, result)

    def described(self, kind: str, name: str) -> dict[str, tuple[str | None, int]]:
        resource = ConfigResource(ConfigResourceType[kind.upper()], name)
        if OLD:
            response = translate_errors(lambda: self.admin.describe_configs([resource], include_synonyms=True))
            ((_code, _text, _type, _name, entries),) = response[0].resources
            return {entry[0]: (entry[1], entry[3]) for entry in entries}
        response = translate_errors(
            lambda: self.admin.describe_configs([resource], include_synonyms=True, config_filter="all")
        )
        return {
            key: (about["value"], CONFIG_SOURCES.index(about["config_source"]))
            for key, about in response[kind][name].items()
        }

    def delete_records(self, topic: str, partition: int, before_offset: int) -> None:
        if OLD:
            pytest.skip("not applicable: this version has no delete_records")
        translate_errors(lambda: self.admin.delete_records({TopicPartition(topic, partition): before_offset}))

    def broker_count(self) -> int:
        return len(translate_errors(self.admin.describe_cluster)["brokers"])

    def produce(
        self, topic: str, records: list[Record], compression: str = "none", acks: int = -1, idempotent: bool = False
    ) -> list[int]:
        settings: dict[str, Any] = LONG_TIMEOUTS if OLD else {"enable_idempotence": idempotent}
        producer = KafkaProducer(
            bootstrap_servers=self.bootstrap,
            compression_type=None if compression == "none" else compression,
            acks="all" if acks == -1 else acks,
            linger_ms=20,
            # Without sequence numbers a retry may reorder batches.
            max_in_flight_requests_per_connection=5 if idempotent else 1,
            retries=10,
            max_request_size=4 * scenarios.MAX_MESSAGE_BYTES,
            **settings,
        )
        try:
            sent = [
                producer.send(
                    topic,
                    value=record.value,
                    key=record.key,
                    headers=record.headers,
                    partition=record.partition,
                    timestamp_ms=record.timestamp_ms,
                )
                for record in records
            ]
            producer.flush(timeout=TIMEOUT_S)
            return [translate_errors(partial(future.get, timeout=TIMEOUT_S)).offset for future in sent]
        finally:
            producer.close(timeout=TIMEOUT_S)

    def consumer(self) -> KafkaConsumer:
        return KafkaConsumer(
            bootstrap_servers=self.bootstrap,
            enable_auto_commit=False,
            auto_offset_reset="none",
            check_crcs=True,
            **LONG_TIMEOUTS,
        )

    def consume(self, topic: str, partition: int, offset: int, count: int) -> list[tuple[int, Record]]:
        consumer = self.consumer()
        consumed: list[tuple[int, Record]] = []
        deadline = time.monotonic() + TIMEOUT_S
        place = TopicPartition(topic, partition)
        try:
            consumer.assign([place])
            translate_errors(lambda: consumer.seek(place, offset))
            while len(consumed) < count and time.monotonic() < deadline:
                polled = translate_errors(lambda: consumer.poll(timeout_ms=1000, max_records=count - len(consumed)))
                for message in polled.get(place, []):
                    record = Record(
                        value=message.value,
                        key=message.key,
                        headers=[(name, value) for name, value in message.headers],
                        timestamp_ms=message.timestamp,
                        partition=message.partition,
                    )
                    consumed.append((message.offset, record))
        finally:
            consumer.close()
        return consumed

    def offsets(self, topic: str, partition: int) -> tuple[int, int]:
        consumer = self.consumer()
        place = TopicPartition(topic, partition)
        try:
            earliest = translate_errors(lambda: consumer.beginning_offsets([place]))[place]
            return earliest, translate_errors(lambda: consumer.end_offsets([place]))[place]
        finally:
            consumer.close()

    def offset_for_time(self, topic: str, partition: int, timestamp_ms: int) -> int | None:
        consumer = self.consumer()
        place = TopicPartition(topic, partition)
        try:
            found = translate_errors(lambda: consumer.offsets_for_times({place: timestamp_ms}))[place]
            return None if found is None or found.offset < 0 else found.offset
        finally:
            consumer.close()
