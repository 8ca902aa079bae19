"""kafka-python with transactions: records and offsets that are committed together."""

from __future__ import annotations

import pytest
from group_scenarios import GROUP_CONFIGS
from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from kafka.structs import OffsetAndMetadata

import wire
from checks import expect
from cluster import eventually
from data import topic_name

pytestmark = [
    pytest.mark.suite("transactions-kafka-python"),
    pytest.mark.full,
    pytest.mark.broker_configs(GROUP_CONFIGS),
]

TIMEOUT_S = 60


def consumer(bootstrap: str, group: str) -> KafkaConsumer:
    """A consumer of committed records, from the beginning."""
    return KafkaConsumer(
        bootstrap_servers=bootstrap,
        group_id=group,
        isolation_level="read_committed",
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        consumer_timeout_ms=TIMEOUT_S * 1000,
    )


def test_consume_transform_produce_is_exactly_once(bootstrap: str) -> None:
    """A member copies each record, in upper case, in a transaction. Every third is aborted and then retried."""
    source, target = topic_name("source"), topic_name("target")
    values = [f"record {number}".encode() for number in range(8)]
    with wire.Connection(bootstrap, TIMEOUT_S) as connection:
        for topic in (source, target):
            wire.new_topic(connection, topic)
        expect("filled", wire.produce(connection, source, wire.batch(*values).encode()), (0, 0))
    producer = KafkaProducer(bootstrap_servers=bootstrap, transactional_id=target, transaction_timeout_ms=60_000)
    producer.init_transactions()
    place = TopicPartition(source, 0)
    member = consumer(bootstrap, target)
    member.subscribe([source])
    for attempt, message in enumerate(member):
        producer.begin_transaction()
        producer.send(target, message.value.upper()).get(TIMEOUT_S)
        offsets = {place: OffsetAndMetadata(message.offset + 1, "", -1)}
        producer.send_offsets_to_transaction(offsets, member.group_metadata())
        if attempt % 3 == 2:
            producer.abort_transaction()
            member.seek(place, message.offset)
            continue
        producer.commit_transaction()
        if message.value == values[-1]:
            break
    producer.close()
    member.close()
    reader = consumer(bootstrap, target)
    reader.assign([TopicPartition(target, 0)])
    expect("committed", [next(reader).value for _ in values], [value.upper() for value in values])
    eventually("the last offset is committed", lambda: reader.committed(place) == len(values))
    reader.close()
