"""Each test gets its own broker, with the topics of topics.yaml."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import billing
import pytest
from chronik import Cluster
from kafka import KafkaConsumer, KafkaProducer

pytestmark = pytest.mark.chronik(file="topics.yaml")


@contextmanager
def running(cluster: Cluster, output_topic: str) -> Iterator[tuple[KafkaProducer, KafkaConsumer]]:
    """Run the application. Yield a producer for its input, and a consumer of one of its outputs."""
    servers, stop = cluster.bootstrap_servers, threading.Event()
    producer = KafkaProducer(bootstrap_servers=servers, acks="all")
    consumer = KafkaConsumer(
        output_topic, bootstrap_servers=servers, auto_offset_reset="earliest", consumer_timeout_ms=60_000
    )
    with closing(producer), closing(consumer), ThreadPoolExecutor() as threads:
        application = threads.submit(billing.run, servers, stop)
        try:
            yield producer, consumer
        finally:
            stop.set()
            application.result()


def order(number: int) -> bytes:
    return json.dumps({"id": number, "quantity": 3, "unit_cents": 250}).encode()


def test_order_gets_an_invoice(chronik: Cluster) -> None:
    with running(chronik, "invoices") as (producer, invoices):
        producer.send("orders", order(1))
        assert json.loads(next(invoices).value) == {"order": 1, "cents": 750}


def test_unreadable_order_becomes_a_dead_letter(chronik: Cluster) -> None:
    with running(chronik, "dlq.orders") as (producer, dead_letters):
        producer.send("orders", b'{"id": 1}')
        letter = next(dead_letters)
        assert (letter.value, letter.headers) == (b'{"id": 1}', [("error", b"KeyError('quantity')")])


def test_billing_continues_after_a_broker_crashes(chronik_cluster: Cluster) -> None:
    with running(chronik_cluster, "invoices") as (producer, invoices):
        producer.send("orders", order(1))
        assert json.loads(next(invoices).value)["order"] == 1
        chronik_cluster.leader("orders", 0).kill()
        producer.send("orders", order(2))
        # The first order may be billed again.
        assert any(json.loads(invoice.value)["order"] == 2 for invoice in invoices)
