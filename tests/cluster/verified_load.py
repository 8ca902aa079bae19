"""A kafka-python producer whose acknowledged records are verified afterwards, and helpers for its topic."""

from __future__ import annotations

import re
import threading
import time
from typing import Any

import kafka

from checks import expect
from cluster import Cluster, Node, await_leader, await_same_segments, create_topics, eventually

# `end_offsets` of kafka-python 3.0 keeps retrying a former leader until its metadata expires.
CONSUMER = {"auto_offset_reset": "earliest", "metadata_max_age_ms": 1_000}
PARTITIONS = 3


class Load:
    """A producer with `acks=all` on its own thread, and its acknowledgements."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self.cluster, self.topic = cluster, topic
        self.bootstrap = [node.bootstrap for node in cluster.nodes]
        self.acknowledged: dict[tuple[int, int], int] = {}
        self.sent_count = 0
        self.failed_count = 0
        self.slowest_s = 0.0
        self.stopping = threading.Event()
        self.lock = threading.Lock()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def __enter__(self) -> Load:
        self.thread.start()
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        self.stopping.set()
        # After a failure or a timeout, do not wait for responses that may never come.
        if kind is None:
            self.stop()

    def stop(self) -> None:
        """Stop sending, and wait until every sent record has a result."""
        self.stopping.set()
        self.thread.join(300)

    def run(self) -> None:
        """Send records continuously, with a few in flight."""
        producer = kafka.KafkaProducer(
            bootstrap_servers=self.bootstrap,
            acks="all",
            enable_idempotence=True,
            retries=1_000_000,
            delivery_timeout_ms=240_000,
            request_timeout_ms=5_000,
            retry_backoff_ms=20,
            reconnect_backoff_ms=20,
            reconnect_backoff_max_ms=100,
            metadata_max_age_ms=1_000,
            linger_ms=0,
        )
        waiting: list[tuple[int, float, Any]] = []
        while not self.stopping.is_set():
            number = self.sent_count
            self.sent_count += 1
            future = producer.send(self.topic, f"{number}".encode(), partition=number % PARTITIONS)
            waiting.append((number, time.monotonic(), future))
            if len(waiting) >= 30:
                self.await_results(waiting)
            time.sleep(0.002)
        self.await_results(waiting)
        producer.close()

    def await_results(self, waiting: list[tuple[int, float, Any]]) -> None:
        """Wait for these sends and record their results."""
        for number, began, future in waiting:
            try:
                result = future.get(300)
            except kafka.errors.KafkaError:
                self.failed_count += 1
                continue
            self.slowest_s = max(self.slowest_s, time.monotonic() - began)
            with self.lock:
                self.acknowledged[result.partition, result.offset] = number
        waiting.clear()

    def count(self) -> int:
        """Return the number of acknowledged records."""
        with self.lock:
            return len(self.acknowledged)

    def wait_for_more(self, count: int = 60) -> float:
        """Wait until `count` more records are acknowledged, and return the time that took."""
        began, target = time.monotonic(), self.count() + count
        eventually("the producer is served", lambda: self.count() >= target, 120)
        return time.monotonic() - began

    def check(self) -> None:
        """Check that every acknowledged record is stored at its offset, and that no record is duplicated."""
        self.stop()
        consumer = kafka.KafkaConsumer(bootstrap_servers=self.bootstrap, **CONSUMER)
        partitions = [kafka.TopicPartition(self.topic, index) for index in range(PARTITIONS)]
        consumer.assign(partitions)
        ends = consumer.end_offsets(partitions, timeout_ms=300_000)
        found: dict[tuple[int, int], int] = {}
        deadline = time.monotonic() + 300
        while any(consumer.position(partition) < ends[partition] for partition in partitions):
            if time.monotonic() > deadline:
                raise AssertionError(f"only {len(found)} records could be read back, up to {ends}")
            for partition, records in consumer.poll(5_000).items():
                for record in records:
                    found[partition.partition, record.offset] = int(record.value)
        consumer.close()
        wrong = {
            position: (number, found.get(position))
            for position, number in self.acknowledged.items()
            if found.get(position) != number
        }
        # The producer retries for longer than any fault lasts.
        expect("sends that have failed", self.failed_count, 0)
        expect("acknowledged records are at their offsets", dict(list(wrong.items())[:5]), {})
        expect("distinct records", len(set(found.values())), len(found))
        expect("more than 100 records were acknowledged", len(self.acknowledged) > 100, True)
        print(
            f"# {len(self.acknowledged)} acknowledged, {self.failed_count} failed, "
            f"slowest response {self.slowest_s * 1000:.0f} ms",
            flush=True,
        )


def start_with_topic(cluster: Cluster, topic: str) -> None:
    """Start a cluster and create a topic with a replica on each node."""
    cluster.start()
    with cluster.nodes[0].connect() as connection:
        expect("CreateTopics", create_topics(connection, {topic: (PARTITIONS, 3)})[topic][0], 0)


def leader_of(cluster: Cluster, topic: str, index: int) -> Node:
    """Return the leader of a partition."""
    return await_leader(cluster, next(cluster.running()), topic, index)


def all_in_sync(cluster: Cluster, topic: str) -> None:
    """Wait until every node reports all replicas of all partitions as in sync."""
    for node in cluster.running():

        def is_in_sync(node: Node = node) -> bool:
            partitions = node.metadata([topic]).topics[topic]
            return len(partitions) == PARTITIONS and all(len(found.isr) == 3 for found in partitions)

        eventually(f"node {node.node_id} reports all replicas in sync", is_in_sync)


def await_equal_replicas(cluster: Cluster, topic: str) -> None:
    """Check REPL-3. No writes may be in flight."""
    for index in range(PARTITIONS):
        await_same_segments(cluster.nodes, topic, index)


def lose_power(node: Node, topic: str) -> None:
    """Simulate a power loss on a killed node: change the boot id, and drop the unsynced tail of a log."""
    registration = node.data_dir / "registration"
    result = registration.read_text()
    expect("the boot id is persisted", "boot.id=" in result, True)
    registration.write_text(re.sub("boot.id=.*", "boot.id=the-one-before", result))
    newest = node.segment_files(topic, 0)[-1]
    with newest.open("r+b") as segment:
        segment.truncate(newest.stat().st_size // 2)
