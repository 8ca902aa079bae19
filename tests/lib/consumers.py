"""Avoids the hangs of confluent-kafka consumers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from confluent_kafka import Consumer

# A librdkafka consumer can deadlock if it drops a broker for which it has queued OffsetForLeaderEpoch requests:
# https://github.com/confluentinc/librdkafka/issues/5476
# Version 2.16 drops all brokers to rebootstrap once it has lost each connection, as in a quick rolling restart.
NO_REBOOTSTRAP = {"metadata.recovery.strategy": "none"}


def close_consumer(consumer: Consumer, unsubscribes: bool = True) -> None:
    """Close a consumer, even during a rebalance. Records that it has not yet returned are discarded.

    `Consumer.close` can hang if a rebalance callback is pending: librdkafka ends the membership while the callback
    runs, and drops the callback's request without a response (librdkafka issue 4884). The callback holds the GIL, so
    no timeout can interrupt it. Unsubscribing prevents new callbacks, and polling runs the pending ones.

    A static member of the classic protocol leaves its group if it unsubscribes.
    """
    if unsubscribes:
        consumer.unsubscribe()
    while consumer.poll(0) is not None:
        pass
    consumer.close()


@contextmanager
def closing_consumer(consumer: Consumer) -> Iterator[Consumer]:
    """Yield a consumer, and close it with `close_consumer`."""
    try:
        yield consumer
    finally:
        close_consumer(consumer)
