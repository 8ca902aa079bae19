"""A consumer fetches from the replica in its rack (KIP-392), and continues if that replica is lost.

The consumer is librdkafka with only `client.rack` set. The test reads each node's bytes-out metric: a node that leads
no partition sends records only to consumers.
"""

from __future__ import annotations

import itertools
import re
import threading
import time
import urllib.request
from pathlib import Path

import confluent_kafka
import pytest
from ports import free_ports
from workload import Producer, all_in_sync

from checks import expect
from cluster import Cluster, Node, await_leader, create_topics, eventually

pytestmark = [pytest.mark.suite("cluster-racks"), pytest.mark.full, pytest.mark.chronik_only]

TOPIC = "near"
RACKS = {1: "east", 2: "north", 3: "west"}
# The fetch wait of an idle follower. A consumer of that follower must not have to wait this long.
FETCH_WAIT_MS = 60_000
# Time limit for reading a record: well below the fetch wait, and well above the time on a busy machine.
READ_S = 30.0
WRITTEN_COUNT = 500


class Reader:
    """A consumer on its own thread."""

    def __init__(self, bootstrap: str, rack: str) -> None:
        self.settings = {"bootstrap.servers": bootstrap, "group.id": "unused", "client.rack": rack}
        # Offset, value, and time of arrival.
        self.records: list[tuple[int, int, float]] = []
        self.errors: list[str] = []
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def run(self) -> None:
        """Read the partition from its beginning until stopped."""
        consumer = confluent_kafka.Consumer(self.settings)
        consumer.assign([confluent_kafka.TopicPartition(TOPIC, 0, 0)])
        while not self.stopping.is_set():
            message = consumer.poll(0.2)
            if message is None:
                continue
            if message.error() is not None:
                self.errors.append(str(message.error()))
                continue
            self.records.append((message.offset(), int(message.value()), time.monotonic()))
        consumer.close()

    def await_more(self) -> None:
        """Wait until it has read some more records."""
        wanted = len(self.records) + WRITTEN_COUNT
        eventually("the consumer makes progress", lambda: len(self.records) >= wanted)

    def longest_pause_s(self, since: float) -> float:
        """Return the longest time between two records after `since`."""
        times = [since, *(at for _, _, at in self.records if at > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))


def bytes_out(node: Node) -> int:
    """Return the bytes of the topic that a node has sent since its process started."""
    url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/metrics"
    text = urllib.request.urlopen(url, timeout=30).read().decode()
    name = "kafka_server_brokertopicmetrics_bytesout_total"
    found = re.search(rf'^{name}\{{topic="{TOPIC}"\}} (.+)$', text, re.M)
    return int(float(found[1])) if found else 0


def write_one(cluster: Cluster, number: int) -> None:
    """Write a single record."""
    producer = confluent_kafka.Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
    producer.produce(TOPIC, f"{number}".encode(), partition=0)
    expect("produce", producer.flush(60), 0)


@pytest.mark.default(normal="racks", failure="racks")
def test_consumer_fetches_from_its_rack_and_survives_the_loss_of_that_replica(binary: Path) -> None:
    settings = {
        "CHRONIK_MIN_INSYNC_REPLICAS": "2",
        "CHRONIK_REPLICA_FETCH_WAIT_MAX_MS": str(FETCH_WAIT_MS),
        "CHRONIK_REPLICA_LAG_TIME_MAX_MS": str(2 * FETCH_WAIT_MS),
    }
    with Cluster(binary, settings=settings) as cluster:
        for node, port in zip(cluster.nodes, free_ports(3), strict=True):
            node.settings |= {"CHRONIK_RACK": RACKS[node.node_id], "CHRONIK_HTTP_PORT": str(port)}
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("CreateTopics", create_topics(connection, {TOPIC: (1, 3)})[TOPIC][0], 0)
        all_in_sync(cluster, [TOPIC])
        leader = await_leader(cluster, cluster.nodes[0], TOPIC, 0).node_id
        near, far = [node for node in cluster.nodes if node.node_id != leader]

        producer = Producer(cluster.bootstrap, TOPIC, True)
        producer.partitions = 1
        producer.thread.start()
        eventually("records are written", lambda: len(producer.acknowledged) >= WRITTEN_COUNT)
        reader = Reader(cluster.bootstrap, RACKS[near.node_id])
        reader.thread.start()
        reader.await_more()

        # The leader serves the consumer itself while the follower is out of the ISR.
        eventually("the replica in the rack serves records", lambda: bytes_out(near) > 0)
        killed_at = time.monotonic()
        near.kill()
        reader.await_more()
        pause_s = reader.longest_pause_s(killed_at)
        print(f"# the replica is lost: a pause of {pause_s * 1000:.0f} ms", flush=True)
        expect("the consumer resumes promptly", pause_s < READ_S, True)

        near.spawn()
        near.wait_until_ready()
        eventually("the consumer is back in its rack", lambda: bytes_out(near) > 0)
        producer.stopping.set()
        producer.thread.join(90)
        expect("no error reaches the producer", producer.errors, [])
        eventually("everything is read", lambda: len(reader.records) == producer.sent_count)

        number, before = producer.sent_count, [bytes_out(node) for node in (near, far)]
        began = time.monotonic()
        write_one(cluster, number)
        eventually("the last record is read without a later one", lambda: len(reader.records) == number + 1, READ_S)
        print(f"# a single record is read after {(time.monotonic() - began) * 1000:.0f} ms", flush=True)
        expect("the record came from the replica in the rack", bytes_out(near) > before[0], True)
        expect("bytes sent by the other follower", (before[1], bytes_out(far)), (0, 0))

        reader.stopping.set()
        reader.thread.join(30)
        expect("no error reaches the consumer", reader.errors, [])
        consumed = [(offset, value) for offset, value, _ in reader.records]
        expect("each record is read once, in order", consumed == [(at, at) for at in range(number + 1)], True)
