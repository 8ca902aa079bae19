"""Creates, uses and abandons topics, schemas, producers, groups and client ids, in rounds. It prints fatal errors.

soak_churn.py BOOTSTRAP REGISTRY_PORT,REGISTRY_PORT
"""

from __future__ import annotations

import contextlib
import faulthandler
import http.client
import json
import logging
import random
import signal
import sys
import time
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from typing import Any

import confluent_kafka
import kafka
import kafka.errors
from registry_port import RegistryPort, Reply
from soak_ledger import Ledger

import wire
from checks import expect
from cluster import create_topics, delete_topics

ROUND_S = 15
# The limit for each step. It covers a rolling restart on a busy machine.
TIMEOUT_S = 240
PARTITIONS = 2
UNKNOWN_TOPIC, TOPIC_EXISTS = 3, 36
# As in Confluent's clients.
RETRIED_STATUSES = (408, 429, 500, 502, 503, 504)
# The last value in each partition. All duplicates of the numbered records precede it.
END = b"end"

# The partition, offset and value of a record.
Record = tuple[int, int, bytes]


class Unavailable(Exception):
    """A response after which a client retries."""


def is_retriable(error: Exception) -> bool:
    """Whether an application may repeat the call that raised this error."""
    if isinstance(error, confluent_kafka.KafkaException):
        return bool(error.args[0].retriable())
    if isinstance(error, kafka.errors.KafkaError):
        return error.retriable or isinstance(error, kafka.errors.KafkaTimeoutError | kafka.errors.CommitFailedError)
    return isinstance(error, Unavailable | OSError | wire.Closed | http.client.HTTPException)


def retry[Result](call: Callable[[], Result]) -> Result:
    """Return the result of `call`. Retriable errors are logged, and retried after a pause."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return call()
        except Exception as error:
            if not is_retriable(error) or time.monotonic() > deadline:
                raise
            logging.warning("retrying after %r", error)
        time.sleep(1)


def fail(problem: str) -> None:
    """End the round."""
    raise AssertionError(problem)


def use_registry(ports: list[str], name: str) -> None:
    """Register a new schema, read it back by its id, and delete it permanently. Each request goes to a random node."""

    def attempt(method: str, path: str, body: object) -> Reply:
        with RegistryPort(random.choice(ports)) as port:
            reply = port.call(method, path, body)
        if reply.status in RETRIED_STATUSES:
            raise Unavailable(reply.body)
        return reply

    def call(method: str, path: str, body: object = None, *, repeated: int = 200) -> Any:
        """`repeated` is the error code if an earlier attempt took effect."""
        reply = retry(partial(attempt, method, path, body))
        assert reply.code in (200, repeated), f"{method} {path}: {reply.body}"
        return reply.body

    schema = {"type": "record", "name": name.replace("-", "_"), "fields": [{"name": "id", "type": "long"}]}
    schema_id = call("POST", f"/subjects/{name}/versions", {"schema": json.dumps(schema)})["id"]
    expect(f"schema {schema_id}", json.loads(call("GET", f"/schemas/ids/{schema_id}")["schema"]), schema)
    call("DELETE", f"/subjects/{name}", repeated=40404)
    call("DELETE", f"/subjects/{name}?permanent=true", repeated=40401)


def change_topic(bootstrap: str, request: Callable[[wire.Connection], int], repeated: int) -> None:
    """Send a request until it succeeds. `repeated` is the error code if an earlier attempt took effect."""

    def attempt() -> None:
        with wire.Connection(random.choice(bootstrap.split(","))) as connection:
            if (code := request(connection)) not in (0, repeated):
                raise Unavailable(f"error {code}")

    retry(attempt)


def librdkafka_settings(bootstrap: str, name: str) -> dict[str, Any]:
    """Return the settings that producers and consumers share."""
    return {
        "bootstrap.servers": bootstrap,
        "client.id": name,
        "topic.metadata.refresh.interval.ms": 5_000,
        "reconnect.backoff.max.ms": 1_000,
        # This avoids one cause of the deadlock in docs/troubleshooting.md.
        "metadata.recovery.strategy": "none",
    }


def write_with_librdkafka(bootstrap: str, name: str, ledger: Ledger) -> None:
    """Commit and abort transactions under a new transactional id."""
    settings = {"transactional.id": name, "transaction.timeout.ms": TIMEOUT_S * 1000}
    producer = confluent_kafka.Producer(librdkafka_settings(bootstrap, name) | settings)
    retry(lambda: producer.init_transactions(30))

    def is_committed(value: bytes, should_commit: bool) -> bool:
        producer.begin_transaction()
        try:
            for partition in range(PARTITIONS):
                producer.produce(name, value, partition=partition)
            producer.flush(TIMEOUT_S)
            if should_commit:
                retry(lambda: producer.commit_transaction(30))
                return True
        except confluent_kafka.KafkaException as error:
            # `produce` reports an earlier abortable error as a wrong state.
            if not error.args[0].txn_requires_abort() and error.args[0].code() != confluent_kafka.KafkaError._STATE:
                raise
            logging.warning("aborting after %r", error)
        retry(lambda: producer.abort_transaction(30))
        return False

    for number in range(3):
        (ledger.write if is_committed(b"%d" % number, number != 1) else ledger.abort)(number)
    assert any(is_committed(END, True) for _ in range(5)), "five transactions in a row had to be aborted"


def write_with_kafka_python(bootstrap: str, name: str, ledger: Ledger) -> None:
    """Write with a new idempotent producer."""
    settings = {"enable_idempotence": True, "delivery_timeout_ms": TIMEOUT_S * 1000, "max_block_ms": TIMEOUT_S * 1000}
    producer = retry(lambda: kafka.KafkaProducer(bootstrap_servers=bootstrap.split(","), client_id=name, **settings))
    with contextlib.closing(producer):
        for value in (b"0", b"1", b"2", END):
            for future in [producer.send(name, value, partition=partition) for partition in range(PARTITIONS)]:
                future.get(TIMEOUT_S)
    ledger.write(2)


def read_with_librdkafka(protocol: str, bootstrap: str, name: str) -> Iterator[list[Record]]:
    """Poll as the member of a group. It commits its offsets when it closes."""
    settings = {"group.id": name, "group.protocol": protocol, "auto.offset.reset": "earliest"}
    with contextlib.closing(confluent_kafka.Consumer(librdkafka_settings(bootstrap, name) | settings)) as consumer:
        consumer.subscribe([name])
        while True:
            messages = consumer.consume(100, 0.5)
            yield [(it.partition(), it.offset(), it.value()) for it in messages if it.error() is None]
            for error in (it.error() for it in messages if it.error() is not None):
                # A new consumer also recovers from a failed offset fetch; see docs/troubleshooting.md.
                raise confluent_kafka.KafkaException(error) if error.fatal() else Unavailable(error)


def read_with_kafka_python(bootstrap: str, name: str) -> Iterator[list[Record]]:
    """Poll as the member of a group. It commits its offsets when it closes."""
    settings = {"client_id": name, "group_id": name, "auto_offset_reset": "earliest", "metadata_max_age_ms": 5_000}
    consumer = kafka.KafkaConsumer(
        name, bootstrap_servers=bootstrap.split(","), isolation_level="read_committed", **settings
    )
    with contextlib.closing(consumer):
        while True:
            # kafka-python never finishes a rebalance that outlasts the poll; see docs/troubleshooting.md.
            batches = consumer.poll(TIMEOUT_S * 1000).values()
            yield [(it.partition, it.offset, it.value) for batch in batches for it in batch]


def verify(read: Callable[[], Any], ledger: Ledger) -> None:
    """Read each partition up to `END`. After a rebalance or with a new consumer, offsets may be delivered again."""
    next_offsets, unfinished = [0] * PARTITIONS, set(range(PARTITIONS))
    deadline = time.monotonic() + TIMEOUT_S

    def attempt() -> None:
        with contextlib.closing(read()) as polls:
            while unfinished:
                records = next(polls)
                assert time.monotonic() < deadline, f"partitions {unfinished} are not read within {TIMEOUT_S} s"
                for partition, offset, value in records:
                    if value == END:
                        unfinished.discard(partition)
                    elif offset >= next_offsets[partition]:
                        ledger.read("group", partition, int(value))
                        next_offsets[partition] = offset + 1

    retry(attempt)
    expect("missing records", ledger.unread(), [])


WRITERS_AND_READERS: list[tuple[Callable[[str, str, Ledger], None], Callable[[str, str], Iterator[list[Record]]]]] = [
    (write_with_librdkafka, read_with_kafka_python),
    (write_with_kafka_python, partial(read_with_librdkafka, "classic")),
    (write_with_librdkafka, partial(read_with_librdkafka, "consumer")),
]


def run_round(bootstrap: str, registry_ports: list[str], name: str, number: int) -> None:
    """Use `name` for a subject, a topic, a transactional id, a group and a client id."""
    use_registry(registry_ports, name)
    change_topic(bootstrap, lambda it: create_topics(it, {name: (PARTITIONS, 3)})[name][0], TOPIC_EXISTS)
    write, read = WRITERS_AND_READERS[number % len(WRITERS_AND_READERS)]
    ledger = Ledger(name, ["group"], PARTITIONS, fail)
    write(bootstrap, name, ledger)
    verify(partial(read, bootstrap, name), ledger)
    change_topic(bootstrap, lambda it: delete_topics(it, [name])[name], UNKNOWN_TOPIC)


def main() -> None:
    """Run rounds until SIGTERM."""
    bootstrap, registry_ports = sys.argv[1], sys.argv[2].split(",")
    faulthandler.enable()
    logging.basicConfig(format="%(asctime)s %(name)s %(message)s")
    signals: list[int] = []
    signal.signal(signal.SIGTERM, lambda number, _: signals.append(number))
    for number in count():
        began, name = time.monotonic(), f"churn-{time.time_ns() // 1_000_000}"
        try:
            run_round(bootstrap, registry_ports, name, number)
            print("# round", flush=True)
        except Exception as error:
            traceback.print_exc()
            print(f"{name}: {error!r}", flush=True)
        while not signals and time.monotonic() < began + ROUND_S:
            time.sleep(0.5)
        if signals:
            break
    print("# finished", flush=True)


if __name__ == "__main__":
    main()
