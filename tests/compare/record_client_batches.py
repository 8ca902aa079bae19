"""Writes one batch of each client and codec to the protocol crate's tests, which count the cost of validating it.

Usage: PYTHONPATH=tests/lib .cache/venv/tests/bin/python tests/compare/record_client_batches.py CHRONIK_SERVER
"""

from __future__ import annotations

import sys
from pathlib import Path

import confluent_kafka
import kafka
from compare_batches import CODECS, TOPIC, Recording, record, write_with_program

from prerequisites import ROOT

DIRECTORY = ROOT / "crates/chronik-protocol/tests/golden/clients"


def write_with_librdkafka(recording: Recording, address: str) -> None:
    """Produce one batch."""
    configs = {"bootstrap.servers": address, "compression.type": recording.codec, "linger.ms": "2000"}
    producer = confluent_kafka.Producer(configs)
    for line in recording.lines():
        key, value = line.encode().split(b" ", 1)
        producer.produce(TOPIC, value, key, on_delivery=lambda *_: None)
    producer.poll(60)
    producer.flush(60)


def write_with_kafka_python(recording: Recording, address: str) -> None:
    """Produce one batch."""
    producer = kafka.KafkaProducer(bootstrap_servers=address, compression_type=recording.codec, linger_ms=60_000)
    for line in recording.lines():
        key, value = line.encode().split(b" ", 1)
        producer.send(TOPIC, value, key)
    producer.flush()
    producer.close()


def main() -> None:
    """Record all batches."""
    writers = {"librdkafka": write_with_librdkafka, "kafka-python": write_with_kafka_python}
    DIRECTORY.mkdir(exist_ok=True)
    for client in [*writers, "franz-go", "sarama", "java"]:
        for codec in CODECS[1:]:
            batch = record(Recording(client, codec, 1), Path(sys.argv[1]), writers.get(client, write_with_program))
            (DIRECTORY / f"{client}.{codec}.batch").write_bytes(batch)


if __name__ == "__main__":
    main()
