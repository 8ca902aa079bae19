"""Partitions get the replicas that they lack, and others take the place of a node that stays away.

balance.py --binary target/release/chronik-server

The cluster does it by itself, while a producer of librdkafka with `acks=all` goes on, and loses nothing.
"""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from pathlib import Path

from rolling import Producer, read_all

import report
from cluster import Cluster, Node, create_topics, eventually
from report import expect

WHAT = {"binary": Path("target/release/chronik-server")}
TOPIC = "moved"
PARTITIONS = 6
USUAL_REPLICAS = 3
WRITTEN_COUNT = 500


def is_whole(node: Node, wanted: set[int]) -> bool:
    """Whether each partition has all of its replicas on these nodes, and all in sync."""
    partitions = node.metadata([TOPIC]).topics[TOPIC]
    return all(
        len(partition.replicas) == USUAL_REPLICAS
        and set(partition.replicas) <= wanted
        and set(partition.isr) == set(partition.replicas)
        for partition in partitions
    )


def held(node: Node) -> set[int]:
    """The partitions of which a node has files."""
    return {partition for partition in range(PARTITIONS) if node.segment_files(TOPIC, partition)}


def assigned(node: Node) -> set[int]:
    """Those that it is to hold."""
    partitions = node.metadata([TOPIC]).topics[TOPIC]
    return {index for index, partition in enumerate(partitions) if node.node_id in partition.replicas}


def finish(cluster: Cluster, producer: Producer) -> None:
    """End the load, and look for what was acknowledged."""
    told_count = len(producer.acknowledged)
    eventually("records go on", lambda: len(producer.acknowledged) > told_count + WRITTEN_COUNT)
    producer.stopping.set()
    producer.thread.join(90)
    expect("no error reaches the producer", producer.errors, [])

    def is_read_back() -> bool:
        # By value: where a record was sent twice because of a lost answer, the producer does not learn its offset.
        found = Counter(read_all(cluster.bootstrap, TOPIC, PARTITIONS).values())
        wrong = [number for number in producer.acknowledged.values() if found[f"{number}".encode()] != 1]
        expect("missing or doubled", wrong[:5], [])
        return True

    # A preferred leader may take over just now. Its high watermark, where a consumer sees the end, lags for a moment.
    eventually("all that was acknowledged is there once", is_read_back)


def a_topic_that_was_made_before_the_last_node_came_gets_its_third_replica() -> None:
    settings = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_NUM_PARTITIONS": str(PARTITIONS)}
    with Cluster(WHAT["binary"], settings=settings) as cluster:
        one, two, three = cluster.nodes
        for node in (one, two):
            node.spawn()
        cluster.wait_until_ready()
        with one.connect() as connection:
            expect("the topic is made", create_topics(connection, {TOPIC: (PARTITIONS, -1)})[TOPIC][0], 0)
        expect(
            "the others hold it",
            [sorted(partition.replicas) for partition in one.metadata([TOPIC]).topics[TOPIC]],
            [[1, 2]] * PARTITIONS,
        )
        producer = Producer(cluster.bootstrap, TOPIC, True)
        producer.thread.start()
        eventually("records are written", lambda: len(producer.acknowledged) >= WRITTEN_COUNT)
        three.spawn()
        three.wait_until_ready()
        eventually("it has three replicas", lambda: is_whole(three, {1, 2, 3}))
        finish(cluster, producer)


def others_take_the_place_of_a_node_that_stays_away() -> None:
    settings = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_CLUSTER_REPLACE_AFTER_MS": "3000"}
    with Cluster(WHAT["binary"], ids=[1, 2, 3, 4], settings=settings) as cluster:
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("the topic is made", create_topics(connection, {TOPIC: (PARTITIONS, USUAL_REPLICAS)})[TOPIC][0], 0)
        producer = Producer(cluster.bootstrap, TOPIC, True)
        producer.thread.start()
        eventually("records are written", lambda: len(producer.acknowledged) >= WRITTEN_COUNT)
        lost = cluster.followers()[0]
        others = [node for node in cluster.nodes if node is not lost]
        lost.kill()
        eventually(
            "the others have its replicas",
            lambda: all(is_whole(node, {node.node_id for node in others}) for node in others),
        )
        lost.spawn()
        lost.wait_until_ready()
        eventually("it keeps nothing that is not its own", lambda: held(lost) == assigned(lost))
        expect("nor does it set anything aside", list(lost.data_dir.glob("*-stray")), [])
        finish(cluster, producer)


CASES = [
    a_topic_that_was_made_before_the_last_node_came_gets_its_third_replica,
    others_take_the_place_of_a_node_that_stays_away,
]


def main() -> int:
    """Run the cases that are asked for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default=str(WHAT["binary"]))
    parser.add_argument("only", nargs="?", default="")
    options = parser.parse_args()
    WHAT["binary"] = Path(options.binary)
    named = [(case.__name__.replace("_", " "), case) for case in CASES]
    return report.run(named, options.only.replace("_", " "))


if __name__ == "__main__":
    sys.exit(main())
