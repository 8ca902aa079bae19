"""A librdkafka consumer that resumes where its journal ends. It records each record there, and prints errors.

consumer_confluent.py DIRECTORY BOOTSTRAP TOPIC,TOPIC PARTITIONS
"""

from __future__ import annotations

import faulthandler
import signal
import sys
import time
from pathlib import Path

from confluent_kafka import Consumer, TopicPartition
from journal import Journal, code_of, consumer_name


def main() -> None:
    """Consume until SIGTERM, and then until no more records arrive."""
    directory, bootstrap, topics, partitions = *sys.argv[1:4], int(sys.argv[4])
    faulthandler.enable()
    running = True

    def stop(*_: object) -> None:
        nonlocal running
        running = False

    signal.signal(signal.SIGTERM, stop)
    consumer = Consumer(
        {
            "bootstrap.servers": bootstrap,
            "group.id": "reader",
            "enable.auto.commit": False,
            "auto.offset.reset": "error",
            "check.crcs": True,
            "reconnect.backoff.max.ms": 200,
            "topic.metadata.refresh.interval.ms": 2_000,
            "log_level": 0,
        }
    )
    journals: dict[str, Journal] = {}
    positions: dict[tuple[str, int], int] = {}
    for topic in topics.split(","):
        journals[topic], offsets = Journal.resume(Path(directory), consumer_name(topic), partitions)
        positions |= {(topic, partition): offset for partition, offset in enumerate(offsets)}

    def assign() -> None:
        """Assign all partitions at their current positions."""
        consumer.assign([TopicPartition(*partition, offset) for partition, offset in positions.items()])

    assign()
    while True:
        # If SIGTERM arrives during a short poll, an empty result does not mean that the log has ended.
        was_running = running
        messages = consumer.consume(5_000, 0.2 if was_running else 3.0)
        if not was_running and not messages:
            break
        now_ms = int(time.monotonic() * 1000)
        for message in messages:
            if message.error() is not None:
                print(message.error(), flush=True)
                continue
            partition = message.topic(), message.partition()
            if message.offset() < positions[partition]:
                print(
                    f"{partition[0]}-{partition[1]} goes back from {positions[partition]} to {message.offset()}",
                    flush=True,
                )
                continue
            positions[partition] = message.offset() + 1
            journals[partition[0]].write(partition[1], message.offset(), code_of(message.value()), now_ms)
        # After an error, continue after the records that were returned with it, so that each is seen once.
        if any(message.error() is not None for message in messages):
            assign()
    # Close the journals first, in case closing the consumer fails.
    for journal in journals.values():
        journal.close()
    consumer.close()
    # This line comes last, so it shows that the journals are complete.
    print("# read all", flush=True)


main()
