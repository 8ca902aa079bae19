"""Idempotent producers keep writing, whatever their timestamps, and however many producers others have leaked."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable

import confluent_kafka
import pytest
from batch_client import Client, Record, encode

import wire
from checks import expect
from cluster import Cluster, await_leader, create_assigned_topic, eventually

pytestmark = [pytest.mark.suite("cluster-producers", processes=2), pytest.mark.full, pytest.mark.chronik_only]

TOPIC = "orders"
MINUTE_MS = 60_000
DAY_MS = 24 * 60 * MINUTE_MS
POLICY_VIOLATION = 44


def new_producer(cluster: Cluster) -> confluent_kafka.Producer:
    """Return a producer that gives up before the 60 s for which a new leader may reject an unknown one."""
    settings = {"enable.idempotence": True, "delivery.timeout.ms": 40_000, "log_level": 0}
    return confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, **settings})


def deliver(producer: confluent_kafka.Producer, topic: str, timestamp_ms: int = 0) -> None:
    errors: list[str] = []
    producer.produce(topic, b"v", timestamp=timestamp_ms, on_delivery=lambda error, _: errors.append(str(error)))
    producer.flush()
    expect("delivery errors", errors, ["None"])


def await_retention_check(cluster: Cluster, topic: str) -> None:
    """Write an expired record to a new topic, and wait until each running node has deleted it."""
    nodes = list(cluster.running())
    with Client(nodes[0].bootstrap) as client:
        create_assigned_topic(client.any(), topic, [[node.node_id for node in nodes]])
        client.produce(topic, 0, encode([Record(None, b"v", 1)]))
    eventually(
        "the record is deleted",
        lambda: all([int(path.stem) for path in node.segment_files(topic, 0)] == [1] for node in nodes),
    )


@pytest.mark.parametrize("shift_ms", [-3 * DAY_MS, 30 * MINUTE_MS], ids=["old", "future"])
def test_timestamps_do_not_expire_a_producer(new_cluster: Callable[..., Cluster], shift_ms: int) -> None:
    cluster = new_cluster(settings={"CHRONIK_LOG_RETENTION_CHECK_INTERVAL_MS": "200"})
    cluster.start()
    timestamp_ms, producer = int(time.time() * 1000) + shift_ms, new_producer(cluster)
    with Client(cluster.bootstrap) as client:
        create_assigned_topic(client.any(), TOPIC, [[1, 2, 3]])
        batch = encode([Record(None, b"v", timestamp_ms)], producer=client.init_producer_id())
        expect("offset", client.produce(TOPIC, 0, batch), 0)
    deliver(producer, TOPIC, timestamp_ms)

    def expect_both_continue() -> None:
        deliver(producer, TOPIC, timestamp_ms)
        with Client(next(cluster.running()).bootstrap) as client:
            expect("offset of the retry", client.produce(TOPIC, 0, batch), 0)

    await_retention_check(cluster, "first")
    await_leader(cluster, cluster.nodes[0], TOPIC, 0).stop()
    expect_both_continue()

    for node in list(cluster.running()):
        node.kill()
    cluster.start()
    await_retention_check(cluster, "second")
    expect_both_continue()


def test_leaked_producers_do_not_stop_those_of_another_topic(new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster(settings={"CHRONIK_MAX_PRODUCER_STATES": "200"})
    cluster.start()
    with Client(cluster.bootstrap) as client:
        create_assigned_topic(client.any(), "leak", [[1, 2, 3]])
        create_assigned_topic(client.any(), TOPIC, [[1, 2, 3], [2, 3, 1]])
        client.produce("leak", 0, wire.batch(b"v").encode())
        leader, leaked = client.leader("leak", 0), [client.init_producer_id() for _ in range(300)]
        batches = (encode([Record(None, b"v", int(time.time() * 1000))], producer=it) for it in leaked)
        codes = Counter(wire.produce(leader, "leak", batch, acks=-1)[0] for batch in batches)
    expect("responses to the leaking service", codes, {0: 200, POLICY_VIOLATION: 100})
    for _ in range(5):
        deliver(new_producer(cluster), TOPIC)
