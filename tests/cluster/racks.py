"""A consumer reads from the replica in its own rack (KIP-392), and goes on where that replica is lost.

racks.py --binary target/release/chronik-server

The consumer is librdkafka's, with `client.rack` and nothing else. Each node counts what it gives to readers, and one
that leads nothing gives records to consumers only.
"""

from __future__ import annotations

import argparse
import importlib
import itertools
import re
import sys
import threading
import time
import urllib.request
from pathlib import Path
from typing import Any

from ports import free_ports
from rolling import Producer, all_in_sync

import report
from cluster import Cluster, Node, await_leader, create_topics, eventually
from report import expect

WHAT = {"binary": Path("target/release/chronik-server")}
TOPIC = "near"
RACKS = {1: "east", 2: "north", 3: "west"}
# A follower that has nothing to copy asks again after this. Whoever reads from it must not wait for that.
FETCH_WAIT_MS = 60_000
# How long a record may take to be read: well below that, and well above what a busy machine takes.
READ_S = 30.0
WRITTEN_COUNT = 500


class Reader:
    """A consumer on a thread of its own."""

    def __init__(self, bootstrap: str, rack: str) -> None:
        self.kafka: Any = importlib.import_module("confluent_kafka")
        self.settings = {"bootstrap.servers": bootstrap, "group.id": "nobody", "client.rack": rack}
        # Offset, value, and when it came.
        self.records: list[tuple[int, int, float]] = []
        self.errors: list[str] = []
        self.stopping = threading.Event()
        self.thread = threading.Thread(target=self.run, daemon=True)

    def run(self) -> None:
        """Read the one partition from its beginning until told to stop."""
        consumer = self.kafka.Consumer(self.settings)
        consumer.assign([self.kafka.TopicPartition(TOPIC, 0, 0)])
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
        eventually("the consumer goes on", lambda: len(self.records) >= wanted)

    def longest_pause_s(self, since: float) -> float:
        """The longest time between two records from a moment on."""
        times = [since, *(at for _, _, at in self.records if at > since)]
        return max(later - earlier for earlier, later in itertools.pairwise(times))


def given_bytes(node: Node) -> int:
    """The bytes of the topic's records that a node has given to readers in its present life."""
    url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/metrics"
    text = urllib.request.urlopen(url, timeout=30).read().decode()
    name = "kafka_server_brokertopicmetrics_bytesout_total"
    found = re.search(rf'^{name}\{{topic="{TOPIC}"\}} (.+)$', text, re.M)
    return int(float(found[1])) if found else 0


def write_one(cluster: Cluster, number: int) -> None:
    """One record, with none after it."""
    kafka: Any = importlib.import_module("confluent_kafka")
    producer = kafka.Producer({"bootstrap.servers": cluster.bootstrap, "acks": "all"})
    producer.produce(TOPIC, f"{number}".encode(), partition=0)
    expect("it is written", producer.flush(60), 0)


def a_consumer_reads_in_its_rack_and_loses_nothing_with_the_replica_there() -> None:
    settings = {
        "CHRONIK_MIN_INSYNC_REPLICAS": "2",
        "CHRONIK_REPLICA_FETCH_WAIT_MAX_MS": str(FETCH_WAIT_MS),
        "CHRONIK_REPLICA_LAG_TIME_MAX_MS": str(2 * FETCH_WAIT_MS),
    }
    with Cluster(WHAT["binary"], settings=settings) as cluster:
        for node, port in zip(cluster.nodes, free_ports(3), strict=True):
            node.settings |= {"CHRONIK_RACK": RACKS[node.node_id], "CHRONIK_HTTP_PORT": str(port)}
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("the topic is made", create_topics(connection, {TOPIC: (1, 3)})[TOPIC][0], 0)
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
        eventually("the replica in the rack has given records", lambda: given_bytes(near) > 0)
        killed_at = time.monotonic()
        near.kill()
        reader.await_more()
        pause_s = reader.longest_pause_s(killed_at)
        print(f"# the replica is lost: a pause of {pause_s * 1000:.0f} ms", flush=True)
        expect("the consumer goes on at once", pause_s < READ_S, True)

        near.spawn()
        near.wait_until_ready()
        eventually("the consumer is back in its rack", lambda: given_bytes(near) > 0)
        producer.stopping.set()
        producer.thread.join(90)
        expect("no error reaches the producer", producer.errors, [])
        eventually("everything is read", lambda: len(reader.records) == producer.sent_count)

        number, given = producer.sent_count, [given_bytes(node) for node in (near, far)]
        began = time.monotonic()
        write_one(cluster, number)
        eventually("a record is read without one after it", lambda: len(reader.records) == number + 1, READ_S)
        print(f"# a record alone is read after {(time.monotonic() - began) * 1000:.0f} ms", flush=True)
        expect("it came from the replica in the rack", given_bytes(near) > given[0], True)
        expect("the other follower gives nothing", (given[1], given_bytes(far)), (0, 0))

        reader.stopping.set()
        reader.thread.join(30)
        expect("no error reaches the consumer", reader.errors, [])
        told = [(offset, value) for offset, value, _ in reader.records]
        expect("each record is read once, in order", told == [(at, at) for at in range(number + 1)], True)


def main() -> int:
    """Run the case."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=str(WHAT["binary"]))
    WHAT["binary"] = Path(parser.parse_args().binary)
    case = a_consumer_reads_in_its_rack_and_loses_nothing_with_the_replica_there
    return report.run([(case.__name__.replace("_", " "), case)], "")


if __name__ == "__main__":
    sys.exit(main())
