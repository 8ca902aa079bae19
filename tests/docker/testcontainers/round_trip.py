"""Starts an image with Testcontainers for Python, and prints a record after producing and consuming it.

Usage: round_trip.py IMAGE zookeeper|kraft
"""

import sys

from kafka import KafkaConsumer, KafkaProducer
from testcontainers.community.kafka import KafkaContainer

image, mode = sys.argv[1:]
container = KafkaContainer(image)
with container.with_kraft() if mode == "kraft" else container:
    servers = container.get_bootstrap_server()
    producer = KafkaProducer(bootstrap_servers=servers)
    producer.send("greetings", b"hello").get(60)
    producer.close()
    consumer = KafkaConsumer("greetings", bootstrap_servers=servers, group_id="readers", auto_offset_reset="earliest")
    print("consumed", next(consumer).value.decode())
    consumer.close()
