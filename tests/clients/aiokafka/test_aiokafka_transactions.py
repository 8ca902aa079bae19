"""Transactions with aiokafka, which uses the oldest version of each request."""

from __future__ import annotations

import asyncio

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from group_scenarios import GROUP_CONFIGS

import wire
from checks import expect
from data import topic_name

pytestmark = [
    pytest.mark.suite("transactions-aiokafka"),
    pytest.mark.full,
    pytest.mark.broker_configs(GROUP_CONFIGS),
]

TIMEOUT_S = 180
VALUES = [f"record {number}".encode() for number in range(8)]


async def transform(bootstrap: str, source: str, target: str) -> None:
    """One transaction for each record. Every third is aborted, and the member goes back to the committed offset."""
    place = TopicPartition(source, 0)
    reading = {"bootstrap_servers": bootstrap, "isolation_level": "read_committed", "auto_offset_reset": "earliest"}
    async with (
        AIOKafkaConsumer(source, group_id=target, enable_auto_commit=False, **reading) as member,
        AIOKafkaProducer(bootstrap_servers=bootstrap, transactional_id=target) as producer,
    ):
        attempts = 0
        async for message in member:
            await producer.begin_transaction()
            await producer.send_and_wait(target, message.value.upper())
            await producer.send_offsets_to_transaction({place: message.offset + 1}, target)
            attempts += 1
            if attempts % 3 == 0:
                await producer.abort_transaction()
                await member.seek_to_committed(place)
                continue
            await producer.commit_transaction()
            if message.value == VALUES[-1]:
                break
        # aiokafka does not request stable offsets, and the last marker may still be in flight.
        while await member.committed(place) != len(VALUES):
            await asyncio.sleep(0.05)
    async with AIOKafkaConsumer(target, **reading) as reader:
        expect("committed", [(await reader.getone()).value for _ in VALUES], [value.upper() for value in VALUES])


def test_consume_transform_produce_is_exactly_once(bootstrap: str) -> None:
    """Each source record appears once in the target, in upper case."""
    source, target = topic_name("source"), topic_name("target")
    with wire.Connection(bootstrap, TIMEOUT_S) as connection:
        for topic in (source, target):
            wire.new_topic(connection, topic)
        expect("filled", wire.produce(connection, source, wire.batch(*VALUES).encode()), (0, 0))
    asyncio.run(asyncio.wait_for(transform(bootstrap, source, target), TIMEOUT_S))
