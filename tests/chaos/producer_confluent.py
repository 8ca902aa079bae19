"""An idempotent librdkafka producer. It records each acknowledgement in its journal, and prints errors.

producer_confluent.py NAME DIRECTORY BOOTSTRAP TOPIC PARTITIONS RECORDS_PER_SECOND
"""

from __future__ import annotations

import contextlib
import faulthandler
import signal
import struct
import sys
import time
import traceback
from pathlib import Path
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Producer
from journal import Journal, code_of, producer_letters

# The delivery errors of records whose producer had a fatal error.
ABANDONED = (KafkaError._PURGE_QUEUE, KafkaError._PURGE_INFLIGHT, KafkaError._FATAL)


def settings(bootstrap: str, rate: int) -> dict[str, Any]:
    """Return the settings of an application that must not lose records."""
    return {
        "bootstrap.servers": bootstrap,
        "enable.idempotence": True,
        "acks": "all",
        "linger.ms": 20,
        # Enough to buffer the records of a 20-second outage.
        "queue.buffering.max.messages": 20 * rate,
        "message.timeout.ms": 120_000,
        "socket.timeout.ms": 5_000,
        "reconnect.backoff.max.ms": 200,
        "topic.metadata.refresh.interval.ms": 2_000,
        "log_level": 0,
    }


def print_error(error: object) -> None:
    """Print an error on one line. Its traceback goes to standard error."""
    if isinstance(error, Exception):
        traceback.print_exception(error)
    print(str(error).replace("\n", " "), flush=True)


def main() -> None:
    """Send until SIGTERM, then wait for the records in flight."""
    (name, directory, bootstrap, topic), (partitions, rate) = sys.argv[1:5], map(int, sys.argv[5:7])
    running = True

    def stop(*_: object) -> None:
        nonlocal running
        running = False

    signal.signal(signal.SIGTERM, stop)
    journal = Journal(Path(directory), name, partitions)
    abandoned_count = 0

    def on_delivery(error: Any, message: Any) -> None:
        nonlocal abandoned_count
        if error is None:
            value_code = code_of(message.value())
            journal.write(message.partition(), message.offset(), value_code, int(time.monotonic() * 1000))
        elif error.code() in ABANDONED:
            abandoned_count += 1
        else:
            print_error(error)

    number, began = 0, time.monotonic()

    def send(producer: Producer, letter: str) -> None:
        """Send until SIGTERM or a fatal error."""
        nonlocal number
        while running:
            due = int((time.monotonic() - began) * rate)
            while number < due and running:
                try:
                    producer.produce(
                        topic, f"{letter}:{number}".encode(), partition=number % partitions, on_delivery=on_delivery
                    )
                except BufferError:
                    break
                number += 1
                if number % 1000 == 0:
                    producer.poll(0)
            producer.poll(0.005)

    left = 0
    for letter in producer_letters(name):
        producer = Producer(settings(bootstrap, rate))
        try:
            send(producer, letter)
            left = producer.flush(130)
            break
        except (KafkaException, SystemError) as error:
            # The Python binding raises SystemError. An application survives either error: it abandons the records in
            # flight and continues with a new producer.
            print_error(error)
            with contextlib.suppress(KafkaException, SystemError, struct.error):
                producer.purge()
                producer.flush(10)
    journal.close()
    if abandoned_count:
        print(f"{abandoned_count} records were abandoned")
    if left:
        print(f"{left} records have no delivery report")
    # This line comes last, so it shows that the journal is complete.
    print(f"# sent {number}", flush=True)


faulthandler.enable()
main()
