"""Prints the offsets and keys of partition 0 of some topics, with librdkafka or kafka-python."""

from __future__ import annotations

import sys

import confluent_kafka
import kafka

MAX_WAIT_MS = 300


def print_key(offset: int, key: bytes) -> None:
    print(f"Offset:{offset}\t{key.decode()}", flush=True)


def read_with_librdkafka(bootstrap: str, fetch_bytes: int, topics: list[str]) -> None:
    settings = {"max.partition.fetch.bytes": fetch_bytes, "fetch.wait.max.ms": MAX_WAIT_MS}
    consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": topics[0], **settings})
    consumer.assign([confluent_kafka.TopicPartition(topic, 0, 0) for topic in topics])
    while True:
        message = consumer.poll()
        assert message.error() is None, message.error()
        print_key(message.offset(), message.key())


def read_with_kafka_python(bootstrap: str, fetch_bytes: int, topics: list[str]) -> None:
    consumer = kafka.KafkaConsumer(
        bootstrap_servers=bootstrap,
        auto_offset_reset="earliest",
        isolation_level="read_committed",
        max_partition_fetch_bytes=fetch_bytes,
        fetch_max_wait_ms=MAX_WAIT_MS,
    )
    consumer.assign([kafka.TopicPartition(topic, 0) for topic in topics])
    for message in consumer:
        print_key(message.offset, message.key)


if __name__ == "__main__":
    read = {"librdkafka": read_with_librdkafka, "kafka-python": read_with_kafka_python}[sys.argv[1]]
    read(sys.argv[2], int(sys.argv[3]), sys.argv[4:])
