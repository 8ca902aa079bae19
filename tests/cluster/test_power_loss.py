"""Records that survive a power loss on any disk are served. The cuts are simulated, and real in the long tier."""

from __future__ import annotations

import os
import random
import re
import secrets
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import confluent_kafka
import pytest
from power_cuts import boot, powered
from tracked_topic import MIN_ISR_2, TOPIC, TrackedTopic
from workload import PARTITIONS, Producer, read_all

import kafka_tools
from cluster import Cluster, Node, eventually
from prerequisites import ROOT

pytestmark = [
    pytest.mark.suite("power-loss", processes=2),
    pytest.mark.full,
    pytest.mark.namespaces,
    pytest.mark.needs(long=["e2fsprogs"]),
    pytest.mark.chronik_only,
]

simulated_and_real = pytest.mark.parametrize(
    "is_real",
    [pytest.param(False, id="simulated"), pytest.param(True, id="ext4", marks=[pytest.mark.long, pytest.mark.root])],
)

SYNCED = "flush.messages=1"
TRANSACTION_LOOP = ROOT / "tests/transactions/TransactionLoop.java"
CUT_COUNT = 12
ATTEMPTS_MAX = 5


def attempts() -> Iterator[int]:
    """Repeat a scenario until it returns. Its cut loses nothing if a background sync precedes it."""
    yield from range(ATTEMPTS_MAX)
    pytest.fail(f"none of {ATTEMPTS_MAX} power cuts has lost a record")


def has_lost_records(topic: TrackedTopic, node: Node, intact: Node) -> bool:
    return any(node.segments(TOPIC, index) != intact.segments(TOPIC, index) for index in range(topic.partitions))


@simulated_and_real
def test_longest_log_wins_if_all_lose_power_and_the_shortest_boots_last(binary: Path, is_real: bool) -> None:
    for _ in attempts():
        with Cluster(binary) as cluster, powered(cluster, is_real, TOPIC) as power:
            *intact, short = cluster.nodes
            topic = TrackedTopic(cluster, MIN_ISR_2, partitions=3)
            topic.write(100)
            power.write_back(short)
            topic.write(900)
            power.write_back(*intact)
            power.cut(*cluster.nodes)
            if has_lost_records(topic, short, intact[0]):
                boot(cluster, *intact)
                boot(cluster, short)
                topic.check()
                return


@simulated_and_real
def test_stopped_replicas_keep_their_records_if_the_last_one_loses_power(binary: Path, is_real: bool) -> None:
    for _ in attempts():
        with Cluster(binary) as cluster, powered(cluster, is_real, TOPIC) as power:
            *stopped, last = cluster.nodes
            topic = TrackedTopic(cluster, "min.insync.replicas=1", partitions=3)
            topic.write(1)
            power.write_back(last)
            topic.write(999)
            for node in stopped:
                assert node.stop() == 0
            power.cut(last)
            if has_lost_records(topic, last, stopped[0]):
                cluster.start()
                topic.check()
                return


@simulated_and_real
def test_two_nodes_serve_a_synced_topic_after_all_lose_power(binary: Path, is_real: bool) -> None:
    with Cluster(binary) as cluster, powered(cluster, is_real) as power:
        topic = TrackedTopic(cluster, MIN_ISR_2, SYNCED, partitions=3)
        topic.write(1000)
        topic.check()
        power.cut(*cluster.nodes)
        boot(cluster, *cluster.nodes[:2])
        topic.check()


@simulated_and_real
def test_transactional_producer_restarts_after_its_coordinator_loses_epochs(
    binary: Path, kafka_libs: Path, is_real: bool
) -> None:
    committed: list[bytes] = []

    def run_transactions(count: int) -> None:
        command = kafka_tools.command(kafka_libs, str(TRANSACTION_LOOP), cluster.bootstrap, TOPIC, "1", str(count))
        done = subprocess.run(command, capture_output=True, check=False)
        assert done.returncode == 0 and b"abortable" not in done.stdout, (done.stdout + done.stderr).decode()
        committed.extend(re.findall(rb"committing (\d+)", done.stdout))
        # A transaction's markers are written after its commit.
        eventually("all commits are read", lambda: list(read_all(cluster.bootstrap, TOPIC, 1).values()) == committed)

    with Cluster(binary, ids=[1]) as cluster, powered(cluster, is_real, "__transaction_state") as power:
        TrackedTopic(cluster, SYNCED)
        # The coordinator keeps the producer id, with its first epoch. Each of Java's transactions has a new epoch.
        settings = {"bootstrap.servers": cluster.bootstrap, "transactional.id": TOPIC, "log_level": 0}
        confluent_kafka.Producer(settings).init_transactions(90)
        power.write_back(*cluster.nodes)
        run_transactions(100)
        power.cut(*cluster.nodes)
        cluster.start()
        run_transactions(5)


@pytest.mark.long
@pytest.mark.root
def test_synced_topic_loses_no_record_in_repeated_cuts_under_load(
    binary: Path, record_property: Callable[[str, object], None]
) -> None:
    def await_progress() -> None:
        topic.await_in_sync()
        wanted = producer.sent_count + rng.randrange(50, 200)
        eventually("the producer is served", lambda: producer.errors or len(producer.spans_s) >= wanted)
        assert producer.errors == []

    seed = int(os.environ.get("POWER_CUT_SEED") or secrets.randbelow(10**12))
    record_property("seeds", seed)
    print(f"Repeat with POWER_CUT_SEED={seed}")
    rng = random.Random(seed)
    with Cluster(binary) as cluster, powered(cluster, is_real=True) as power:
        topic = TrackedTopic(cluster, MIN_ISR_2, SYNCED, partitions=PARTITIONS)
        producer = Producer(cluster.bootstrap, TOPIC, idempotent=True)
        producer.settings |= {"log_level": 0, "reconnect.backoff.max.ms": 500}
        producer.rest_s = 0.002
        producer.thread.start()
        try:
            await_progress()
            for number in range(CUT_COUNT):
                nodes = rng.sample(cluster.nodes, 1 + number % len(cluster.nodes))
                power.cut(*nodes)
                boot(cluster, *nodes)
                await_progress()
        finally:
            producer.stopping.set()
            producer.thread.join()
        assert producer.errors == []
        # librdkafka reports no offset for a batch that a later one acknowledges, but the order implies each offset.
        wanted = {(it % PARTITIONS, it // PARTITIONS): str(it).encode() for it in range(producer.sent_count)}
        assert read_all(cluster.bootstrap, TOPIC) == wanted
        topic.check()
