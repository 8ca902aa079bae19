"""aiokafka writes one record and prints what it reads back. See tests/security/test_security_protocols.py."""

import asyncio
from os import environ

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.helpers import create_ssl_context


async def main() -> None:
    """Write and read."""
    topic = environ["KAFKA_TOPIC"]
    settings = {"bootstrap_servers": environ["KAFKA_ADDRESS"], "security_protocol": environ["KAFKA_PROTOCOL"]}
    if authority := environ.get("KAFKA_CA"):
        settings["ssl_context"] = create_ssl_context(cafile=authority, certfile=environ["KAFKA_STORE"])
    if mechanism := environ.get("KAFKA_MECHANISM"):
        password = environ["KAFKA_PASSWORD"]
        settings |= {"sasl_mechanism": mechanism, "sasl_plain_username": "alice", "sasl_plain_password": password}
    async with AIOKafkaProducer(**settings) as producer:
        await producer.send_and_wait(topic, topic.encode())
    async with AIOKafkaConsumer(topic, **settings, auto_offset_reset="earliest") as consumer:
        print((await consumer.getone()).value.decode())


asyncio.run(main())
