"""Leaves behind the traces of clients that have stopped: ended transactions, and the members of killed consumers."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Callable, Iterable

from confluent_kafka import Producer

from cluster import eventually

CONSUMER = """
import json, sys, confluent_kafka
consumer = getattr(confluent_kafka, sys.argv[1])(json.loads(sys.argv[2]))
consumer.subscribe([sys.argv[3]])
while True:
    consumer.poll(0.2)
"""


def transact(bootstrap: str, topic: str, outcomes: Iterable[bool], record_count: int = 1) -> None:
    """Write one transaction to partition 0 for each outcome, and commit it if that is true."""
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": topic, "log_level": 0, "linger.ms": 0})
    producer.init_transactions(120)
    for commits in outcomes:
        producer.begin_transaction()
        for _ in range(record_count):
            producer.produce(topic, b"paid", b"key", partition=0)
        assert producer.flush(120) == 0
        (producer.commit_transaction if commits else producer.abort_transaction)(120)


def kill_consumer(
    topic: str, settings: dict[str, str], has_joined: Callable[[], object], kind: str = "Consumer"
) -> None:
    """Start a consumer in a process of its own, and kill it once it has joined its group."""
    with subprocess.Popen([sys.executable, "-c", CONSUMER, kind, json.dumps(settings), topic]) as process:
        try:
            eventually("the consumer has joined", has_joined)
        finally:
            process.kill()
