"""Records are copied from topic to topic in transactions while nodes are killed: each exactly once, or not at all.

Kafka's own `TransactionalMessageCopier` aborts some of its transactions at random, and so does a copier on librdkafka.
Each has its partition, reads what is committed, and writes copies and its offsets in one transaction. Whoever ends, by
an error or by having copied everything that there was, begins anew with the same transactional id. In the end readers
of committed records find every copy once, the groups' offsets stand at the end, and no transaction is open.

    failover.py --binary target/release/chronik-server --libs DIRECTORY-OF-JARS [--kills COUNT] [PART-OF-A-CASE-NAME]
    failover.py --kafka --libs DIRECTORY-OF-JARS [--kills COUNT] [PART-OF-A-CASE-NAME]
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import threading
import time
import traceback
from collections import Counter
from functools import partial
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from readers import expect_once, values_of

import kafka_tools
import report
from cluster import Cluster, Node, eventually
from data import topic_name
from kafka_cluster import KafkaCluster, KafkaNode
from report import Case, expect

CONFIGS = {
    "min.insync.replicas": "2",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "group.initial.rebalance.delay.ms": "0",
}
# Chronik's default is three replicas of everything.
KAFKA_CONFIGS = {
    **CONFIGS,
    "offsets.topic.replication.factor": "3",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
}
COPIER = "org.apache.kafka.tools.TransactionalMessageCopier"
TRANSACTIONS = "org.apache.kafka.tools.TransactionsCommand"
# Between two runs of Kafka's copier, so that each finds records for several transactions.
COPIER_PAUSE_S = 1.0
# librdkafka's transaction is open while its consumer waits, so that most kills meet one.
POLLS_PER_TRANSACTION = 4
PARTITIONS = 2
# Kafka's copier has the first partition, librdkafka's the second.
BY_KAFKA, BY_LIBRDKAFKA = range(PARTITIONS)
TIMEOUT_S = 60.0
TRANSACTION_TIMEOUT_MS = 20_000
RECORDS_PER_S = 100
# How long the last copies may take once all nodes are back, on a machine that does other things too.
FINISH_S = 240.0


class Copies:
    """A source topic, its copies, and the threads that write them."""

    def __init__(self, cluster: Cluster | KafkaCluster, libs: Path) -> None:
        self.cluster, self.libs = cluster, libs
        self.source, self.target = topic_name("source"), topic_name("target")
        # librdkafka writes each copy here too, in the same transaction.
        self.twin = topic_name("twin")
        self.is_ending = threading.Event()
        self.errors: list[str] = []
        self.restarts: Counter[str] = Counter()
        self.sent = [0] * PARTITIONS
        # Clients would tell of each connection to a node that is away.
        self.common = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        admin = AdminClient(self.common)
        topics = [NewTopic(name, PARTITIONS, 3) for name in (self.source, self.target, self.twin)]
        for future in admin.create_topics(topics).values():
            future.result(TIMEOUT_S)
        self.threads = [
            threading.Thread(target=self.guarded, args=(work,), daemon=True)
            for work in (self.fill, self.copy_by_kafka, self.copy_by_librdkafka)
        ]

    def guarded(self, work: Case) -> None:
        """Whatever ends one of them is told."""
        try:
            work()
        except Exception as error:
            self.errors.append(f"{work.__name__}: {type(error).__name__}: {error}")

    def group(self, partition: int) -> str:
        """Whose offsets tell how far a partition is copied."""
        return f"{self.target}-{partition}"

    def fill(self) -> None:
        """Numbered records into all partitions, until the end is near."""
        producer = Producer({**self.common, "enable.idempotence": True, "linger.ms": 100})
        while not self.is_ending.is_set():
            for partition in range(PARTITIONS):
                producer.produce(self.source, f"{partition} {self.sent[partition]}".encode(), partition=partition)
                self.sent[partition] += 1
            producer.poll(0)
            time.sleep(1 / RECORDS_PER_S)
        expect("records that are not sent", producer.flush(TIMEOUT_S), 0)

    def copied(self, partition: int) -> int:
        """What the group has committed."""
        consumer = Consumer({**self.common, "group.id": self.group(partition)})
        try:
            (place,) = consumer.committed([TopicPartition(self.source, partition)], timeout=TIMEOUT_S)
        except KafkaException as error:
            raise AssertionError(f"committed offsets: {error}") from error
        finally:
            consumer.close()
        return int(place.offset)

    def is_done(self, partition: int) -> bool:
        """Whether everything is copied, and nothing more will come."""
        if not self.is_ending.is_set() or self.threads[0].is_alive():
            return False
        try:
            return self.copied(partition) == self.sent[partition]
        except AssertionError:
            return False

    def copy_by_kafka(self) -> None:
        """Kafka's copier, which ends when it has copied what there was at its start."""
        arguments = {
            "--broker-list": self.cluster.bootstrap,
            "--input-topic": self.source,
            "--input-partition": str(BY_KAFKA),
            "--output-topic": self.target,
            "--consumer-group": self.group(BY_KAFKA),
            "--transactional-id": self.group(BY_KAFKA),
            "--transaction-size": "50",
            "--transaction-timeout": str(TRANSACTION_TIMEOUT_MS),
        }
        words = [word for pair in arguments.items() for word in pair]
        words += ["--enable-random-aborts", "--use-group-metadata"]
        while not self.is_done(BY_KAFKA):
            code, output, errors = kafka_tools.call(self.libs, COPIER, *words)
            with (self.cluster.directory / "copier.log").open("a") as log:
                log.write(output + errors)
            self.restarts["copier that has failed" if code else "copier that was done"] += 1
            time.sleep(COPIER_PAUSE_S)

    def copy_by_librdkafka(self) -> None:
        """Copies until all is done; a producer that has failed for good is replaced."""
        chance = random.Random(7)
        while not self.is_done(BY_LIBRDKAFKA):
            try:
                self.copy_for_a_while(chance)
            except KafkaException as error:
                self.restarts[f"librdkafka: {error.args[0].name()}"] += 1
                call = traceback.extract_tb(error.__traceback__)[-1].line
                print(f"# librdkafka begins anew after {error.args[0].name()} in {call}", flush=True)

    def copy_for_a_while(self, chance: random.Random) -> None:
        """Some dozen transactions, of which every fifth is aborted."""
        group = self.group(BY_LIBRDKAFKA)
        place = TopicPartition(self.source, BY_LIBRDKAFKA)
        producer = Producer(
            {**self.common, "transactional.id": group, "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS, "linger.ms": 0}
        )
        producer.init_transactions(TIMEOUT_S)
        consumer = Consumer(
            {**self.common, "group.id": group, "isolation.level": "read_committed", "enable.auto.commit": False}
        )
        try:
            for _ in range(50):
                (committed,) = consumer.committed([place], timeout=TIMEOUT_S)
                position = max(committed.offset, 0)
                consumer.assign([TopicPartition(place.topic, place.partition, position)])
                producer.begin_transaction()
                copied = sum(self.copy_some(consumer, producer) for _ in range(POLLS_PER_TRANSACTION))
                if not copied:
                    producer.abort_transaction(TIMEOUT_S)
                    if self.is_ending.is_set():
                        return
                    continue
                position += copied
                places = [TopicPartition(place.topic, place.partition, position)]
                producer.send_offsets_to_transaction(places, consumer.consumer_group_metadata(), TIMEOUT_S)
                try:
                    if chance.randrange(5) == 0:
                        producer.abort_transaction(TIMEOUT_S)
                    else:
                        producer.commit_transaction(TIMEOUT_S)
                except KafkaException as error:
                    if not error.args[0].txn_requires_abort():
                        raise
                    producer.abort_transaction(TIMEOUT_S)
        finally:
            consumer.close()

    def copy_some(self, consumer: Consumer, producer: Producer) -> int:
        """Send the records of one poll to both topics; how many they are."""
        messages = [message for message in consumer.consume(500, timeout=0.25) if message.error() is None]
        for message in messages:
            for topic in (self.target, self.twin):
                producer.produce(topic, message.value(), partition=BY_LIBRDKAFKA)
        return len(messages)

    def start(self) -> None:
        """Begin to fill and to copy."""
        for thread in self.threads:
            thread.start()

    def goes_on(self) -> None:
        """Wait until each copier has committed something more."""
        before = list[int]()

        def is_told() -> bool:
            before[:] = [self.copied(partition) for partition in range(PARTITIONS)]
            return True

        # Coordinators may be about to move.
        eventually("committed offsets are told", is_told, FINISH_S)

        def go_on() -> bool:
            expect("errors", self.errors, [])
            # Each look makes new connections.
            time.sleep(0.3)
            return all(before[partition] < self.copied(partition) for partition in range(PARTITIONS))

        eventually("copies go on", go_on, FINISH_S)

    def finish(self) -> None:
        """Copy what is left, and look at it."""
        self.is_ending.set()
        deadline = time.monotonic() + FINISH_S
        for thread in self.threads:
            thread.join(max(0.0, deadline - time.monotonic()))
        expect("errors", self.errors, [])
        expect("threads that still copy", [thread for thread in self.threads if thread.is_alive()], [])
        for topic, partition in [(self.target, BY_KAFKA), (self.target, BY_LIBRDKAFKA), (self.twin, BY_LIBRDKAFKA)]:
            wanted = [f"{partition} {number}".encode() for number in range(self.sent[partition])]
            expect_once(f"{topic}-{partition}", values_of(self.cluster.bootstrap, topic, partition), wanted)
        for node in self.cluster.nodes:
            # A follower may lack the last markers for a moment.
            eventually(f"nothing hangs on node {node.node_id}", partial(self.nothing_hangs, node.node_id), FINISH_S)

    def nothing_hangs(self, node_id: int) -> bool:
        """Kafka's tool finds no transaction in a node's replicas that coordinators do not know."""
        of_node = ["--broker-id", str(node_id), "--max-transaction-timeout", "0"]
        said = kafka_tools.run(self.libs, TRANSACTIONS, self.cluster.bootstrap, "find-hanging", *of_node)
        expect("hanging", said.strip().splitlines()[1:], [])
        return True


def all_in_sync(node: Node | KafkaNode, topics: list[str]) -> bool:
    """Whether a node sees all replicas of these topics in sync."""
    told = node.metadata(topics).topics
    return all(len(found.isr) == 3 for topic in topics for found in told[topic])


def cluster_of(binary: Path | None, libs: Path) -> Cluster | KafkaCluster:
    """Three nodes of Chronik, or of Apache Kafka where there is no binary."""
    if binary is None:
        return KafkaCluster(libs, KAFKA_CONFIGS)
    settings = {"CHRONIK_" + name.upper().replace(".", "_"): value for name, value in CONFIGS.items()}
    return Cluster(binary, settings=settings)


def kills(binary: Path | None, libs: Path, count: int) -> None:
    """One node after the other is killed, and comes back."""
    chance = random.Random(count)
    with cluster_of(binary, libs) as cluster:
        cluster.start()
        copies = Copies(cluster, libs)
        copies.start()
        copies.goes_on()
        topics = [copies.source, copies.target, copies.twin, "__consumer_offsets", "__transaction_state"]
        for number in range(count):
            victim = cluster.nodes[chance.randrange(3)]
            began = time.monotonic()
            victim.kill()
            copies.goes_on()
            took_s = time.monotonic() - began
            print(f"# kill {number + 1}: node {victim.node_id}, copies go on after {took_s:.1f} s", flush=True)
            victim.spawn()
            victim.wait_until_ready()
            for node in cluster.nodes:
                eventually(f"node {node.node_id} sees all in sync", partial(all_in_sync, node, topics))
        copies.finish()
        print(f"# {sum(copies.sent)} records copied, ends of copiers: {dict(copies.restarts)}", flush=True)


def cases(binary: Path | None, libs: Path, count: int) -> list[tuple[str, Case]]:
    return [("kills", partial(kills, binary, libs, count))]


def main() -> int:
    """Run the cases that are asked for."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/release/chronik-server"))
    parser.add_argument("--kafka", action="store_true", help="kill nodes of Apache Kafka instead")
    parser.add_argument("--libs", type=Path, default=Path(os.environ.get("KAFKA_LIBS", "")))
    parser.add_argument("--kills", type=int, default=4)
    parser.add_argument("only", nargs="?", default="")
    options = parser.parse_args()
    binary = None if options.kafka else options.binary
    return report.run(cases(binary, options.libs, options.kills), options.only)


if __name__ == "__main__":
    sys.exit(main())
