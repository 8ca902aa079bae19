"""A member of a share group that uses confluent-kafka. share_load.py describes its arguments and its output."""

from __future__ import annotations

import json
import signal
import sys
import threading
import time

from confluent_kafka import AcknowledgeType, KafkaException, ShareConsumer


def emit(name: str, items: list) -> None:
    print(json.dumps([name, time.time_ns() // 1_000_000, items]), flush=True)


def process(consumer: ShareConsumer, accepts_all: bool) -> None:
    """Poll once, and acknowledge the records."""
    delivered = []
    for message in consumer.poll(0.2):
        kind = AcknowledgeType.ACCEPT
        if not accepts_all and message.offset() % 20 == 13:
            kind = AcknowledgeType.REJECT
        elif not accepts_all and message.offset() % 20 == 7 and message.delivery_count() == 1:
            kind = AcknowledgeType.RELEASE
        consumer.acknowledge(message, kind)
        delivered.append([message.partition(), message.offset(), message.delivery_count(), kind.value])
    if delivered:
        emit("delivered", delivered)
        results = consumer.commit_sync()
        emit("confirmed", [partition.partition for partition, error in results.items() if error is None])
        for error in filter(None, results.values()):
            print(error, file=sys.stderr)


def main() -> None:
    bootstrap, topic, group, name, mode = sys.argv[1:]
    leaves = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: leaves.set())
    settings = {"bootstrap.servers": bootstrap, "group.id": group, "client.id": name}
    with ShareConsumer(settings | {"share.acknowledgement.mode": "explicit"}) as consumer:
        emit("subscribed", [])
        consumer.subscribe([topic])
        while not leaves.is_set():
            try:
                process(consumer, mode == "accept")
            except KafkaException as error:
                # The client reports a lost connection to the application.
                if error.args[0].fatal():
                    raise
                print(error, file=sys.stderr)


if __name__ == "__main__":
    main()
