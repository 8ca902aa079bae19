"""Records are copied between topics in transactions while nodes are killed. Each is copied exactly once.

Kafka's `TransactionalMessageCopier` and a copier that uses librdkafka both abort some transactions at random. Each has
its own partition, reads committed records, and writes the copies and its offsets in one transaction. A copier that
fails or reaches the end restarts with the same transactional id. Finally, `read_committed` consumers must find every
copy once, the committed offsets must be at the end, and no transaction may be open.

The number of kills is twice `KILL_ROUNDS`. With `--kafka`, the test runs against three nodes of Apache Kafka.
"""

from __future__ import annotations

import os
import random
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from readers import expect_once, values_of

import kafka_tools
from checks import expect
from cluster import Cluster, Node, eventually
from data import topic_name
from kafka_cluster import KafkaCluster, KafkaNode

pytestmark = [
    pytest.mark.suite("transactions-failover"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.heavy,
]

KILL_COUNT = 2 * int(os.environ.get("KILL_ROUNDS", "2"))
CONFIGS = {
    "min.insync.replicas": "2",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "group.initial.rebalance.delay.ms": "0",
}
# Chronik replicates the internal topics three times by default.
KAFKA_CONFIGS = {
    **CONFIGS,
    "offsets.topic.replication.factor": "3",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
}
COPIER = "org.apache.kafka.tools.TransactionalMessageCopier"
TRANSACTIONS = "org.apache.kafka.tools.TransactionsCommand"
# Pause between two runs of Kafka's copier, so that each finds records for several transactions.
COPIER_PAUSE_S = 1.0
# librdkafka's transaction stays open while its consumer polls, so that most kills hit an open transaction.
POLLS_PER_TRANSACTION = 4
PARTITIONS = 2
# Kafka's copier has the first partition, librdkafka's the second.
BY_KAFKA, BY_LIBRDKAFKA = range(PARTITIONS)
TIMEOUT_S = 60.0
TRANSACTION_TIMEOUT_MS = 20_000
RECORDS_PER_S = 100
# Time limit for the last copies once all nodes are back, on a busy machine.
FINISH_S = 240.0


class Copies:
    """A source topic, its copies, and the threads that write them."""

    def __init__(self, cluster: Cluster | KafkaCluster, libs: Path) -> None:
        self.cluster, self.libs = cluster, libs
        self.source, self.target = topic_name("source"), topic_name("target")
        # librdkafka writes each copy here too, in the same transaction.
        self.second_target = topic_name("twin")
        self.is_ending = threading.Event()
        self.errors: list[str] = []
        self.restarts: Counter[str] = Counter()
        self.sent = [0] * PARTITIONS
        # Clients would otherwise log each failed connection to an offline node.
        self.common = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}
        admin = AdminClient(self.common)
        topics = [NewTopic(name, PARTITIONS, 3) for name in (self.source, self.target, self.second_target)]
        for future in admin.create_topics(topics).values():
            future.result(TIMEOUT_S)
        self.threads = [
            threading.Thread(target=self.guarded, args=(work,), daemon=True)
            for work in (self.fill, self.copy_by_kafka, self.copy_by_librdkafka)
        ]

    def guarded(self, work: Callable[[], None]) -> None:
        """Run the work of a thread, and record any exception."""
        try:
            work()
        except Exception as error:
            self.errors.append(f"{work.__name__}: {type(error).__name__}: {error}")

    def group(self, partition: int) -> str:
        """Return the group whose offsets track the copying of a partition."""
        return f"{self.target}-{partition}"

    def fill(self) -> None:
        """Write numbered records to all partitions until the test is ending."""
        producer = Producer({**self.common, "enable.idempotence": True, "linger.ms": 100})
        while not self.is_ending.is_set():
            for partition in range(PARTITIONS):
                producer.produce(self.source, f"{partition} {self.sent[partition]}".encode(), partition=partition)
                self.sent[partition] += 1
            producer.poll(0)
            time.sleep(1 / RECORDS_PER_S)
        expect("records that are not sent", producer.flush(TIMEOUT_S), 0)

    def copied(self, partition: int) -> int:
        """Return the committed offset of the group."""
        consumer = Consumer({**self.common, "group.id": self.group(partition)})
        try:
            (source,) = consumer.committed([TopicPartition(self.source, partition)], timeout=TIMEOUT_S)
        except KafkaException as error:
            raise AssertionError(f"committed offsets: {error}") from error
        finally:
            consumer.close()
        return int(source.offset)

    def is_done(self, partition: int) -> bool:
        """Return whether the source is complete and fully copied."""
        if not self.is_ending.is_set() or self.threads[0].is_alive():
            return False
        try:
            return self.copied(partition) == self.sent[partition]
        except AssertionError:
            return False

    def copy_by_kafka(self) -> None:
        """Run Kafka's copier repeatedly. Each run exits after copying the records that existed at its start."""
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
        """Copy until done, replacing the producer after a fatal error."""
        rng = random.Random(7)
        while not self.is_done(BY_LIBRDKAFKA):
            try:
                self.copy_for_a_while(rng)
            except KafkaException as error:
                self.restarts[f"librdkafka: {error.args[0].name()}"] += 1
                call = traceback.extract_tb(error.__traceback__)[-1].line
                print(f"# librdkafka restarts after {error.args[0].name()} in {call}", flush=True)

    def copy_for_a_while(self, rng: random.Random) -> None:
        """Run up to 50 transactions, and abort about one in five."""
        group = self.group(BY_LIBRDKAFKA)
        source = TopicPartition(self.source, BY_LIBRDKAFKA)
        producer = Producer(
            {**self.common, "transactional.id": group, "transaction.timeout.ms": TRANSACTION_TIMEOUT_MS, "linger.ms": 0}
        )
        producer.init_transactions(TIMEOUT_S)
        consumer = Consumer(
            {**self.common, "group.id": group, "isolation.level": "read_committed", "enable.auto.commit": False}
        )
        try:
            for _ in range(50):
                (committed,) = consumer.committed([source], timeout=TIMEOUT_S)
                position = max(committed.offset, 0)
                consumer.assign([TopicPartition(source.topic, source.partition, position)])
                producer.begin_transaction()
                copied = sum(self.copy_some(consumer, producer) for _ in range(POLLS_PER_TRANSACTION))
                if not copied:
                    producer.abort_transaction(TIMEOUT_S)
                    if self.is_ending.is_set():
                        return
                    continue
                position += copied
                offsets = [TopicPartition(source.topic, source.partition, position)]
                producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), TIMEOUT_S)
                try:
                    if rng.randrange(5) == 0:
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
        """Send the records of one poll to both topics, and return their number."""
        messages = [message for message in consumer.consume(500, timeout=0.25) if message.error() is None]
        for message in messages:
            for topic in (self.target, self.second_target):
                producer.produce(topic, message.value(), partition=BY_LIBRDKAFKA)
        return len(messages)

    def start(self) -> None:
        """Start filling and copying."""
        for thread in self.threads:
            thread.start()

    def await_progress(self) -> None:
        """Wait until each copier has committed something more."""
        before = list[int]()

        def has_offsets() -> bool:
            before[:] = [self.copied(partition) for partition in range(PARTITIONS)]
            return True

        # Coordinators may be about to move.
        eventually("committed offsets are available", has_offsets, FINISH_S)

        def has_progressed() -> bool:
            expect("errors", self.errors, [])
            # Each check opens new connections.
            time.sleep(0.3)
            return all(before[partition] < self.copied(partition) for partition in range(PARTITIONS))

        eventually("the copiers make progress", has_progressed, FINISH_S)

    def finish(self) -> None:
        """Copy the remaining records and verify the result."""
        self.is_ending.set()
        deadline = time.monotonic() + FINISH_S
        for thread in self.threads:
            thread.join(max(0.0, deadline - time.monotonic()))
        expect("errors", self.errors, [])
        expect("threads that still copy", [thread for thread in self.threads if thread.is_alive()], [])
        for topic, partition in [
            (self.target, BY_KAFKA),
            (self.target, BY_LIBRDKAFKA),
            (self.second_target, BY_LIBRDKAFKA),
        ]:
            wanted = [f"{partition} {number}".encode() for number in range(self.sent[partition])]
            expect_once(f"{topic}-{partition}", values_of(self.cluster.bootstrap, topic, partition), wanted)
        for node in self.cluster.nodes:
            # A follower may lack the last markers for a moment.
            eventually(
                f"nothing hangs on node {node.node_id}",
                partial(self.has_no_hanging_transaction, node.node_id),
                FINISH_S,
            )

    def has_no_hanging_transaction(self, node_id: int) -> bool:
        """Check that `kafka-transactions find-hanging` finds nothing in a node's replicas."""
        of_node = ["--broker-id", str(node_id), "--max-transaction-timeout", "0"]
        output = kafka_tools.run(self.libs, TRANSACTIONS, self.cluster.bootstrap, "find-hanging", *of_node)
        expect("hanging", output.strip().splitlines()[1:], [])
        return True


def all_in_sync(node: Node | KafkaNode, topics: list[str]) -> bool:
    """Return whether a node reports all replicas of these topics as in sync."""
    reported = node.metadata(topics).topics
    return all(len(found.isr) == 3 for topic in topics for found in reported[topic])


@pytest.fixture
def cluster(request: pytest.FixtureRequest, is_kafka: bool, kafka_libs: Path) -> Cluster | KafkaCluster:
    """Three unstarted nodes of the broker under test."""
    if is_kafka:
        return KafkaCluster(kafka_libs, KAFKA_CONFIGS)
    settings = {"CHRONIK_" + name.upper().replace(".", "_"): value for name, value in CONFIGS.items()}
    return Cluster(request.getfixturevalue("binary"), settings=settings)


@pytest.mark.default(failure="transactions")
def test_each_record_is_copied_exactly_once_while_nodes_are_killed(
    kafka_libs: Path, cluster: Cluster | KafkaCluster
) -> None:
    rng = random.Random(KILL_COUNT)
    with cluster:
        cluster.start()
        copies = Copies(cluster, kafka_libs)
        copies.start()
        copies.await_progress()
        topics = [copies.source, copies.target, copies.second_target, "__consumer_offsets", "__transaction_state"]
        for number in range(KILL_COUNT):
            victim = cluster.nodes[rng.randrange(3)]
            began = time.monotonic()
            victim.kill()
            copies.await_progress()
            took_s = time.monotonic() - began
            print(f"# kill {number + 1}: node {victim.node_id}, copying resumed after {took_s:.1f} s", flush=True)
            victim.spawn()
            victim.wait_until_ready()
            for node in cluster.nodes:
                eventually(f"node {node.node_id} reports all replicas in sync", partial(all_in_sync, node, topics))
        copies.finish()
        print(f"# {sum(copies.sent)} records copied, copier restarts: {dict(copies.restarts)}", flush=True)
