"""Reads orders, and writes an invoice for each. An order that cannot be read goes to a dead-letter topic."""

from __future__ import annotations

import json
import os
import threading

from kafka import KafkaConsumer, KafkaProducer


def invoice_for(order: bytes) -> bytes:
    fields = json.loads(order)
    return json.dumps({"order": fields["id"], "cents": int(fields["quantity"]) * int(fields["unit_cents"])}).encode()


def run(bootstrap_servers: str, stop: threading.Event) -> None:
    """Bill each order at least once, until `stop` is set."""
    producer = KafkaProducer(bootstrap_servers=bootstrap_servers, acks="all")
    consumer = KafkaConsumer(
        "orders", bootstrap_servers=bootstrap_servers, group_id="billing", auto_offset_reset="earliest"
    )
    while not stop.is_set():
        for records in consumer.poll(timeout_ms=100).values():
            for record in records:
                try:
                    topic, value, headers = "invoices", invoice_for(record.value), []
                except (KeyError, TypeError, ValueError) as error:
                    topic, value, headers = "dlq.orders", record.value, [("error", repr(error).encode())]
                # A later poll commits the offset, so wait for the acknowledgement first.
                producer.send(topic, value, key=record.key, headers=headers).get()
    consumer.close()
    producer.close()


if __name__ == "__main__":
    run(os.environ.get("KAFKA_BOOTSTRAP_SERVERS", "localhost:9092"), threading.Event())
