"""Writes plain records behind an open transaction."""

from __future__ import annotations

from confluent_kafka import Producer

PLAIN_VALUES = [str(number) for number in range(100)]


def hold_back(bootstrap: str, topic: str) -> Producer:
    """Write `before`, then `undecided` in a transaction, then `PLAIN_VALUES`. Return the transaction's producer."""
    server = {"bootstrap.servers": bootstrap, "log_level": 0}
    slow, plain = Producer(server | {"transactional.id": topic, "transaction.timeout.ms": 900_000}), Producer(server)
    slow.init_transactions(120)
    slow.begin_transaction()
    for producer, values in [(plain, ["before"]), (slow, ["undecided"]), (plain, PLAIN_VALUES)]:
        for value in values:
            producer.produce(topic, value, partition=0)
        assert producer.flush(120) == 0
    return slow
