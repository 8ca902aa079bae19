"""A Kafka Streams application that counts words under load, with the steps and checks of its tests."""

from __future__ import annotations

import subprocess
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path

import streams_history
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from streams_history import Event, instance_of
from streams_messages import Tasks, counting_topics, decode_assignment, partition_of, task_names
from streams_requests import describe

from checks import expect
from cluster import Cluster, create_topics, eventually, retried
from data import topic_name
from kafka_cluster import AnyNode, KafkaCluster, find_coordinator
from kafka_tools import JAVA
from schema_codec import Schemas

SOURCE = Path(__file__).with_name("StreamsInstances.java")
PARTITIONS = 3
# Subtopology 0 reads the input, and subtopology 1 counts.
ALL_TASKS, STATEFUL_TASKS = task_names(PARTITIONS, PARTITIONS), task_names(0, PARTITIONS)
# Enough words to use every partition of the repartition topic, and coprime to the partition count.
WORDS = [f"word{number}" for number in range(13)]
RECORDS_PER_S = 25
# On a busy machine, sessions and transactions may expire meanwhile.
RESUME_TIMEOUT_S = 180.0
STREAMS_CONFIGS = {
    "processing.guarantee": "exactly_once_v2",
    "commit.interval.ms": "500",
    "replication.factor": "3",
    "consumer.metadata.max.age.ms": "10000",
    # Nothing reads the client metrics.
    "enable.metrics.push": "false",
}


def compile_instances(libs: Path, directory: Path) -> None:
    """Compile StreamsInstances.java into a directory."""
    options = ["-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC", "-proc:none"]
    subprocess.run(["javac", *options, "-cp", f"{libs}/*", "-d", directory, SOURCE], check=True)


class Jvm:
    """A process that runs instances of Kafka Streams."""

    def __init__(self, class_path: str, log_path: Path) -> None:
        self.log_path = log_path
        self.events: list[Event] = []
        command = [*JAVA, "-Dorg.slf4j.simpleLogger.defaultLogLevel=info", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
        command += ["-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS", "-cp", class_path, SOURCE.stem]
        with log_path.open("wb") as log:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log, text=True, bufsize=1
            )
        threading.Thread(target=self._read_events, daemon=True).start()

    def _read_events(self) -> None:
        for line in self.process.stdout or []:
            time_ms, instance, name, detail = line.rstrip("\n").split(" ", 3)
            self.events.append(Event(int(time_ms), instance, name, detail))

    def send(self, *words: str) -> None:
        """Send a command."""
        print(*words, file=self.process.stdin, flush=True)

    def kill(self) -> None:
        """Send SIGKILL, and wait for the exit."""
        self.process.kill()
        self.process.wait()


class Application:
    """A new application with its input and output topics. A thread writes words from `__enter__` until `verify`."""

    def __init__(self, cluster: Cluster | KafkaCluster, schemas: Schemas, libs: Path, state_dir: Path) -> None:
        self.nodes: Sequence[AnyNode] = cluster.nodes
        self.bootstrap, self.schemas, self.libs, self.state_dir = cluster.bootstrap, schemas, libs, state_dir
        self.name = topic_name("counter")
        self.input, self.output = f"{self.name}-input", f"{self.name}-output"
        # The JVM of every instance that was started, and the instances that should be members now.
        self.jvms: dict[str, Jvm] = {}
        self.members: set[str] = set()
        # The acknowledged input records, and the committed counts in the output, by word.
        self.written: Counter[str] = Counter()
        self.counts: dict[str, list[int]] = defaultdict(list)
        self.stopping = threading.Event()
        self.writer = threading.Thread(target=self._write_words)
        settings = {"group.id": "unused", "enable.auto.commit": False, "isolation.level": "read_committed"}
        self.reader = Consumer({"bootstrap.servers": self.bootstrap, "log_level": 2, **settings})

    def __enter__(self) -> Application:
        # A Kafka node reports a topic before its coordinator knows it, and Kafka 4.4.0 then fails an instance that has
        # an endpoint. Once a node reports the second topic, its coordinator knows the first.
        for topic in (self.input, self.output):
            with self.nodes[0].connect() as connection:
                expect(f"error when creating {topic}", create_topics(connection, {topic: (PARTITIONS, 3)})[topic][0], 0)
            self.await_in_sync(topic)
        self.reader.assign([TopicPartition(self.output, partition, 0) for partition in range(PARTITIONS)])
        self.writer.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stopping.set()
        self.writer.join()
        self.reader.close()

    def _write_words(self) -> None:
        def on_delivery(error: object, record: streams_history.Record) -> None:
            if error is None:
                self.written[record.value().decode()] += 1

        producer = Producer({"bootstrap.servers": self.bootstrap, "enable.idempotence": True, "log_level": 2})
        for number in count():
            if self.stopping.wait(1 / RECORDS_PER_S):
                break
            word = WORDS[number % len(WORDS)]
            producer.produce(self.input, word, partition=number % PARTITIONS, on_delivery=on_delivery)
            producer.poll(0)
        producer.flush(60)

    # --- instances

    def start(self, jvm: Jvm, protocol: str = "streams") -> str:
        """Start an instance with an empty state directory, and return its name."""
        instance = f"{self.name}-{len(self.jvms) + 1}"
        configs = STREAMS_CONFIGS | {
            "bootstrap.servers": self.bootstrap,
            "application.id": self.name,
            "client.id": instance,
            "group.protocol": protocol,
            "state.dir": str(self.state_dir / instance),
            # Instances only exchange this address. Nothing connects to it.
            "application.server": f"{instance}.invalid:1",
        }
        self.jvms[instance] = jvm
        self.members.add(instance)
        jvm.send("start", instance, *(f"{name}={value}" for name, value in configs.items()))
        return instance

    def stop(self, instance: str) -> None:
        """Shut down an instance gracefully."""
        self.members.remove(instance)
        self.jvms[instance].send("stop", instance)
        eventually(f"{instance} has stopped", lambda: self.details(instance, "stopped"), RESUME_TIMEOUT_S)

    def events(self) -> list[Event]:
        """Return the events of all instances so far. Fail if a stream thread has died."""
        events = [event for instance, jvm in self.jvms.items() for event in jvm.events if event.instance == instance]
        if failures := [event for event in events if event.name == "failed"]:
            raise RuntimeError(f"{failures}; see {self.jvms[failures[0].instance].log_path}")
        return sorted(events, key=lambda event: event.time_ms)

    def details(self, instance: str, name: str) -> list[str]:
        """Return the details of an instance's events with a name."""
        return [event.detail for event in self.events() if (event.instance, event.name) == (instance, name)]

    def open_tasks(self, instance: str) -> set[str]:
        """Return the active tasks that an instance runs."""
        latest = {
            event.detail: event.name
            for event in self.events()
            if event.instance == instance and event.name in {"opened", "closed"}
        }
        return {task for task, name in latest.items() if name == "opened"}

    # --- nodes

    def coordinator(self) -> AnyNode:
        """Wait until the first running node names a running node as the coordinator, and return that node."""
        running = {node.node_id: node for node in self.nodes if node.alive()}
        return retried(
            lambda: running[find_coordinator(running[min(running)], self.name)],
            lambda error: isinstance(error, LookupError | OSError),
        )

    def leaders(self, *topics: str) -> set[int]:
        """Return the ids of the nodes that lead partitions of these topics."""
        known = self.coordinator().metadata().topics
        return {partition.leader for topic in topics for partition in known[topic]} - {-1}

    def await_in_sync(self, *topics: str) -> None:
        """Wait until every node reports three in-sync replicas for these topics, or for all topics."""

        def is_in_sync() -> bool:
            for node in self.nodes:
                known = node.metadata().topics
                sizes = {len(partition.isr) for topic in topics or known for partition in known.get(topic, [])}
                assert sizes == {3} and set(topics) <= set(known), f"node {node.node_id}: {known}"
            return True

        eventually("all replicas are in sync", is_in_sync, RESUME_TIMEOUT_S)

    # --- conditions

    def await_join(self, instance: str) -> None:
        """Wait until an instance is a member. It may have no tasks yet."""

        def is_member() -> bool:
            group = describe(self.schemas, self.coordinator().bootstrap, self.name)
            return instance in [instance_of(member["ClientId"]) for member in group["Members"]]

        eventually(f"{instance} has joined", is_member)

    def await_stable(self) -> dict[str, Tasks]:
        """Wait until the members run all tasks evenly, with one standby each if possible. Return their tasks."""
        owned: dict[str, Tasks] = {}

        def is_stable() -> bool:
            running = {instance: self.open_tasks(instance) for instance in self.members}
            group = describe(self.schemas, self.coordinator().bootstrap, self.name)
            expect("error and state", (group["ErrorCode"], group["GroupState"]), (0, "Stable"))
            owned.clear()
            owned.update({instance_of(it["ClientId"]): decode_assignment(it["Assignment"]) for it in group["Members"]})
            expect("the tasks that the instances run", running, {name: it.active for name, it in owned.items()})
            return True

        poll("the group is stable", is_stable)
        expect("active tasks", sorted(task for it in owned.values() for task in it.active), sorted(ALL_TASKS))
        sizes = [len(it.active) for it in owned.values()]
        assert max(sizes) - min(sizes) <= 1, owned
        standbys = sorted(task for it in owned.values() for task in it.standby - it.active)
        expect("standby tasks", standbys, sorted(STATEFUL_TASKS) if len(owned) > 1 else [])
        return owned

    def await_counts(self) -> None:
        """Wait until the output has every record that is acknowledged now, and at least one more of each word."""
        extra = 0 if self.stopping.is_set() else 1
        wanted = {word: self.written[word] + extra for word in WORDS}

        def has_counts() -> bool:
            self.events()
            for record in self.reader.consume(10_000, timeout=0.1):
                if record.error() is None:
                    self.counts[record.key().decode()].append(int(record.value()))
                elif record.error().fatal():
                    raise KafkaException(record.error())
            expect("words that are behind", [word for word in WORDS if len(self.counts[word]) < wanted[word]], [])
            return True

        poll("the output is up to date", has_counts)

    def await_progress(self) -> dict[str, Tasks]:
        """Wait until the group is stable and counts new words. Return each instance's tasks."""
        owned = self.await_stable()
        self.await_counts()
        return owned

    def await_standbys_and_hosts(self) -> None:
        """Wait until each standby has loaded records, and each instance knows where all partitions are active."""
        inputs = {"0": self.input, "1": counting_topics(self.name)[0]}

        def is_informed() -> bool:
            owned = self.await_stable()
            hosts = {
                f"{name}.invalid/{inputs[task[0]]}-{partition_of(task)}"
                for name, it in owned.items()
                for task in it.active
            }
            for instance in owned:
                self.jvms[instance].send("hosts", instance)
            for instance, (_, standby) in owned.items():
                expect(f"empty standbys of {instance}", standby - set(self.details(instance, "replicated")), set())
                expect(f"hosts according to {instance}", set(["", *self.details(instance, "hosts")][-1].split()), hosts)
            return True

        poll("standbys and hosts are known", is_informed)

    def verify(self) -> None:
        """Stop the input and the instances. Every record must be counted once, and no task was active twice."""
        self.stopping.set()
        self.writer.join()
        words = Counter(record.value().decode() for record in streams_history.read_topic(self.bootstrap, self.input))
        expect("the input", words, self.written)
        self.await_counts()
        for instance in sorted(self.members):
            self.stop(instance)
        self.await_counts()
        for word, total in words.items():
            wrong = [(index, found) for index, found in enumerate(self.counts[word], 1) if index != found]
            expect(f"wrong counts of {word}, and its total", (wrong, len(self.counts[word])), ([], total))

        log = streams_history.read_group_log(self.bootstrap, self.libs, self.name)
        assert log.assignments, "`__consumer_offsets` has no assignment of the group"
        expect("violations", streams_history.violations(log, self.events()), [])
        removals = {name: len(times) for name, times in log.removals_ms.items()}
        print(f"# {words.total()} records, {len(log.assignments)} assignments, removals: {removals}", flush=True)


def poll(label: str, check: Callable[[], bool]) -> None:
    """Like `eventually`, with longer pauses and a longer time limit, because these conditions take seconds."""

    def paced() -> bool:
        time.sleep(0.2)
        return check()

    eventually(label, paced, RESUME_TIMEOUT_S)
