"""Runs a consumer group whose members are processes, applies faults to them, and checks the group's history.

The member programs are in `members/`. Each prints its events as JSON lines.
"""

from __future__ import annotations

import json
import random
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Protocol

import offsets_log
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic
from group_history import History, violations

import prerequisites
from data import topic_name

HERE = Path(__file__).resolve().parent
SESSION_MS = 4_000
CHAOS_S = 18.0
# Events that must occur in a group of some size. That depends on which members are paused, so it may take longer.
REQUIRED_EVENTS = ("joined", "left", "killed", "slept")
# Time limit from the last fault until everything is committed: a session timeout and a rebalance on a busy machine.
CATCH_UP_S = 180.0
LEAVE_S = 60.0
NUDGE_S = 5.0
RECORDS_PER_S = 400
# A member whose assignor has this prefix uses the consumer protocol (KIP-848), with that assignor of the broker.
SERVER_SIDE = "server-"


@dataclass(frozen=True)
class Client:
    """A client library, and the command that starts a member with it."""

    name: str
    assignors: tuple[str, ...]
    # Returns the start of the command. It is called only for clients that run, and fails if one is not installed.
    program: Callable[[], list[str]]
    members_max: int = 5
    supports_static: bool = True


def python(program: str) -> Callable[[], list[str]]:
    return lambda: [sys.executable, str(HERE / "members" / program)]


def go(library: str) -> Callable[[], list[str]]:
    return lambda: [str(prerequisites.go_suite()), "member", library]


def kafkajs() -> list[str]:
    prerequisites.kafkajs()
    return ["node", str(HERE / "members" / "kafkajs.js")]


def java() -> list[str]:
    options = ["-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"]
    options += ["-Dorg.slf4j.simpleLogger.defaultLogLevel=error", "-cp", f"{prerequisites.kafka_libs()}/*"]
    return ["java", *options, "org.apache.kafka.tools.VerifiableConsumer"]


CLIENTS = [
    Client("kafka-python", ("range", "roundrobin", "sticky"), python("kafka_python.py")),
    Client("confluent", ("range", "roundrobin"), python("confluent.py")),
    Client("confluent", ("cooperative-sticky",), python("confluent.py"), 20),
    Client("aiokafka", ("range", "roundrobin", "sticky"), python("aiokafka_member.py")),
    Client("kafkajs", ("roundrobin",), kafkajs, supports_static=False),
    Client("franz", ("range",), go("franz"), 20),
    Client("franz", ("roundrobin", "sticky", "cooperative-sticky"), go("franz")),
    Client("sarama", ("range", "roundrobin", "sticky"), go("sarama")),
    Client("java", ("Range", "RoundRobin", "Sticky", "CooperativeSticky"), java, 3),
]


def find_client(name: str, assignor: str) -> Client:
    """Return the entry of `CLIENTS` with this name and assignor."""
    return next(client for client in CLIENTS if client.name == name and assignor in client.assignors)


class MemberOwner(Protocol):
    """The owner of a member process: it provides the settings and receives the events."""

    bootstrap: str
    topic: str
    client: Client
    assignor: str
    directory: Path
    session_ms: int

    def on_event(self, member: str, instance: str, event: dict) -> None:
        """Handle an event of a member."""

    def gone(self, member: str) -> None:
        """Record that a member owns nothing from now on."""


def java_arguments(group: MemberOwner, name: str, instance: str, assignor: str) -> list[str]:
    """Return the arguments of Kafka's VerifiableConsumer, which already prints the events that the other members do."""
    arguments = ["--bootstrap-server", group.bootstrap]
    arguments += ["--topic", group.topic, "--group-id", group.topic, "--reset-policy", "earliest"]
    # The client id has no option of its own.
    properties = f"client.id={name}\n"
    if assignor.startswith(SERVER_SIDE):
        arguments += ["--group-protocol", "consumer", "--group-remote-assignor", assignor.removeprefix(SERVER_SIDE)]
    else:
        arguments += ["--session-timeout", str(group.session_ms)]
        arguments += ["--assignment-strategy", f"org.apache.kafka.clients.consumer.{assignor}Assignor"]
        properties += "heartbeat.interval.ms=400\n"
    settings = group.directory / f"{name}.properties"
    settings.write_text(properties)
    arguments += ["--command-config", str(settings)]
    if instance:
        arguments += ["--group-instance-id", instance]
    return arguments


class Process:
    """A member process, and the thread that reads its events. It has the group's client and assignor by default."""

    def __init__(
        self, group: MemberOwner, name: str, instance: str, client: Client | None = None, assignor: str = ""
    ) -> None:
        self.group = group
        self.name = name
        self.instance = instance
        self.client = client or group.client
        self.is_asleep = False
        assignor = assignor or group.assignor
        if self.client.name == "java":
            arguments = java_arguments(group, name, instance, assignor)
        else:
            arguments = [group.bootstrap, group.topic, group.topic, assignor, name, str(group.session_ms), instance]
        command = [*self.client.program(), *arguments]
        with (group.directory / f"{name}.err").open("wb") as errors:
            self.process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors, text=True
            )
        self.reader = threading.Thread(target=self._read, daemon=True)
        self.reader.start()

    def _read(self) -> None:
        stream = self.process.stdout
        if stream is None:
            return
        with (self.group.directory / f"{self.name}.out").open("w") as kept:
            for line in stream:
                kept.write(line)
                kept.flush()
                if line.startswith("{"):
                    try:
                        event = json.loads(line)
                    except ValueError:
                        # The member was killed in the middle of this line.
                        continue
                    self.group.on_event(self.name, self.instance, event)

    def alive(self) -> bool:
        return self.process.poll() is None

    def signal(self, number: signal.Signals) -> None:
        if self.alive():
            self.process.send_signal(number)

    def kill(self) -> None:
        """Send SIGKILL. The member owns nothing from now on, even if it is assigned partitions before the signal
        arrives.
        """
        self.group.gone(self.name)
        self.process.kill()
        self.wait()
        self.group.gone(self.name)

    def sleep(self) -> None:
        self.group.gone(self.name)
        self.is_asleep = True
        self.signal(signal.SIGSTOP)
        self.group.gone(self.name)

    def wake(self) -> None:
        self.is_asleep = False
        self.signal(signal.SIGCONT)

    def wait(self) -> None:
        try:
            self.process.wait(LEAVE_S)
        except subprocess.TimeoutExpired:
            self.process.kill()
            self.process.wait()
            raise AssertionError(f"{self.name} did not leave within {LEAVE_S:.0f} s") from None
        finally:
            self.reader.join(LEAVE_S)


class Group:
    """A group with its own topic, its members, and its history."""

    # The replication factor of the topic.
    replicas = 1
    session_ms = SESSION_MS

    def __init__(
        self, bootstrap: str, broker_logs: list[Path], logs: Path, client: Client, assignor: str, static: bool
    ) -> None:
        kind = "static" if static else "dynamic"
        self.name = f"{client.name}-{assignor}-{kind}"
        self.bootstrap = bootstrap
        self.broker_logs = broker_logs
        self.client = client
        self.assignor = assignor
        self.static = static
        self.topic = topic_name(f"load-{client.name}-{assignor}".lower())
        self.partitions = max(8, client.members_max)
        self.directory = logs / self.name
        self.directory.mkdir(parents=True, exist_ok=True)
        self.random = random.Random(self.name)
        self.history = History()
        self.lock = threading.Lock()
        self.members: list[Process] = []
        self.started = 0
        self.free_instances = [f"{self.topic}-instance-{n}" for n in range(client.members_max)] if static else []
        # The names of the members that ran with each instance id.
        self.instances: dict[str, set[str]] = {}
        self.fault_counts: dict[str, int] = {}

    # --- events of members

    def on_event(self, member: str, instance: str, event: dict) -> None:
        name = event["name"]
        at = event.get("time_ns") or int(event.get("timestamp", 0)) * 1_000_000
        with self.lock:
            if name in ("assigned", "partitions_assigned"):
                self.history.assigned(member, self._partitions(event), at, event.get("generation"), instance)
            elif name in ("revoked", "partitions_revoked"):
                self.history.revoked(member, self._partitions(event), at)
            elif name == "consumed":
                for partition, first, last in event["ranges"]:
                    self.history.delivered(partition, first, last)
            elif name == "committed":
                for partition, offset in event["offsets"]:
                    self.history.committed(partition, offset)
            elif name == "offsets_committed" and event["success"]:
                for part in event["offsets"]:
                    self.history.committed(part["partition"], part["offset"])
            elif name == "records_consumed":
                for part in event["partitions"]:
                    if part["count"] != part["maxOffset"] - part["minOffset"] + 1:
                        raise AssertionError(f"{member} reported {event}, which has gaps")
                    self.history.delivered(part["partition"], part["minOffset"], part["maxOffset"])

    def _partitions(self, event: dict) -> list[int]:
        return [
            partition["partition"] if isinstance(partition, dict) else partition
            for partition in event["partitions"] or []
        ]

    def gone(self, member: str) -> None:
        with self.lock:
            self.history.gone(member, time.time_ns())

    # --- faults

    def join(self, instance: str = "") -> None:
        self.started += 1
        if self.static and not instance:
            if not self.free_instances:
                return
            instance = self.free_instances.pop(0)
        name = f"{self.name}-m{self.started}"
        if instance:
            self.instances.setdefault(instance, set()).add(name)
        self.members.append(Process(self, name, instance))

    def _count(self, what: str) -> None:
        self.fault_counts[what] = self.fault_counts.get(what, 0) + 1

    def _pick_member(self) -> Process | None:
        awake = [member for member in self.members if not member.is_asleep]
        return self.random.choice(awake) if len(awake) > 1 else None

    def leave_one(self) -> None:
        if member := self._pick_member():
            self._count("left")
            self.members.remove(member)
            member.signal(signal.SIGTERM)
            member.wait()
            self.gone(member.name)
            if self.static:
                # A static member does not leave its group. Restart it immediately.
                self.join(member.instance)

    def kill_one(self) -> None:
        if member := self._pick_member():
            self._count("killed")
            self.members.remove(member)
            member.kill()
            if self.static:
                self.join(member.instance)

    def sleep_one(self, seconds: float) -> None:
        if member := self._pick_member():
            self._count("slept")
            member.sleep()
            threading.Timer(seconds, member.wake).start()

    def missing(self) -> list[str]:
        """Return the required events that have not occurred yet."""
        if self.static or self.client.members_max <= 3:
            return []
        return [what for what in REQUIRED_EVENTS if what not in self.fault_counts]

    def chaos(self) -> None:
        """Apply random changes until the time is up. A large group is filled first, so that it is large for a while."""
        self.join()
        for _ in range(self.client.members_max * 2 // 3 if self.client.members_max > 5 else 1):
            self.join()
        pause_s = 0.4 if self.client.members_max > 5 else 1.2
        end = time.monotonic() + CHAOS_S
        actions: list[str] = []
        while time.monotonic() < end or (self.missing() and time.monotonic() < end + CHAOS_S):
            time.sleep(pause_s * self.random.uniform(0.5, 1.5))
            if len(self.members) < self.client.members_max and self.random.random() < 0.4:
                self._count("joined")
                self.join()
                continue
            # Use every action once before repeating one.
            if not actions:
                actions = self.random.sample(["leave", "kill", "sleep", "doze"], 4)
            action = actions.pop()
            if action == "leave":
                self.leave_one()
            elif action == "kill":
                self.kill_one()
            else:
                # Pause for longer or shorter than the session timeout.
                self.sleep_one(SESSION_MS / 1000 + 2 if action == "sleep" else 1.5)

    # --- the course of a test

    def run(self) -> None:
        admin = AdminClient({"bootstrap.servers": self.bootstrap})
        admin.create_topics([NewTopic(self.topic, self.partitions, self.replicas)])[self.topic].result(30)
        producer = BackgroundProducer(self.bootstrap, self.topic, self.partitions)
        try:
            self.chaos()
            for member in self.members:
                member.wake()
            if not any(member.alive() for member in self.members):
                self.join()
            self._catch_up(producer)
        finally:
            producer.stop()
            self._end()
        log = self._read_log()
        self._record_evictions(log)
        if found := violations(self.history):
            raise AssertionError(f"{len(found)} violations: {'; '.join(found[:8])}")
        if missing := self.missing():
            raise AssertionError(f"no member {missing[0]} in this history: {self.fault_counts}")
        produced = sum(self.history.ends.values())
        print(
            f"# {self.name}: {produced} records, {self.history.deliveries} deliveries, {self.started} members started, "
            f"{self.fault_counts}, {len(self.history.generations)} generations in the log, "
            f"{len(self.history.commits)} commits",
            flush=True,
        )

    def _catch_up(self, producer: BackgroundProducer) -> None:
        """Wait until everything is committed.

        A commit that fails in a rebalance is only made up for by the member's next commit, so lagging partitions get
        another record from time to time.
        """
        producer.stop()
        deadline = time.monotonic() + CATCH_UP_S
        next_nudge = time.monotonic() + NUDGE_S
        consumer = Consumer({"bootstrap.servers": self.bootstrap, "group.id": self.topic})
        partitions = [TopicPartition(self.topic, index) for index in range(self.partitions)]
        try:
            while True:
                self.history.ends = dict(producer.ends)
                try:
                    committed = {tp.partition: tp.offset for tp in consumer.committed(partitions, timeout=10)}
                except KafkaException:
                    committed = {}
                behind = {p: committed.get(p) for p, end in self.history.ends.items() if committed.get(p) != end}
                if not behind:
                    return
                if time.monotonic() > deadline:
                    alive = [member.name for member in self.members if member.alive()]
                    wanted = {partition: self.history.ends[partition] for partition in behind}
                    raise AssertionError(
                        f"after {CATCH_UP_S:.0f} s {behind} are committed, want {wanted}; alive {alive}"
                    )
                if time.monotonic() > next_nudge:
                    next_nudge = time.monotonic() + NUDGE_S
                    producer.write(list(behind))
                time.sleep(0.3)
        finally:
            consumer.close()

    def _end(self) -> None:
        for member in self.members:
            member.wake()
            member.signal(signal.SIGTERM)
        for member in self.members:
            member.wait()

    def _record_evictions(self, log: offsets_log.GroupLog) -> None:
        """Record the members that the broker's log shows as evicted. On a busy machine, sessions may expire."""
        pattern = re.compile(r"^\[([^\]]+)\].*(session of member|session expired|removed members|has failed|not sync)")
        ids = re.compile(rf"({re.escape(self.name)}-m\d+|{re.escape(self.topic)}-instance-\d+)(-[\w-]{{22,36}})")
        logs = [path.read_text(errors="replace") for path in self.broker_logs if path.exists()]
        for line in "".join(logs).splitlines():
            if found := pattern.match(line):
                at = datetime.strptime(found.group(1), "%Y-%m-%d %H:%M:%S,%f").timestamp()
                for member_name, end_of_id in ids.findall(line):
                    later = [
                        time_ms
                        for _, time_ms, members in log.generations
                        if time_ms >= at * 1e3
                        and any(
                            member.startswith(f"{member_name}-") and member != member_name + end_of_id
                            for member in members
                        )
                    ]
                    for name in self.instances.get(member_name, {member_name}):
                        self.history.evict(name, int(at * 1e9), min(later) * 1_000_000 if later else None)

    def _read_log(self) -> offsets_log.GroupLog:
        log = offsets_log.read(self.bootstrap)[self.topic]
        self.history.commits = [(partition, offset) for topic, partition, offset in log.commits if topic == self.topic]
        self.history.generations = [
            (
                generation,
                {member: offsets_log.assigned_partitions(part, self.topic) for member, part in members.items()},
            )
            for generation, _, members in log.generations
        ]
        self.history.assignments = log.assignments
        if not self.history.commits or not (log.generations or log.assignments):
            raise AssertionError(f"{offsets_log.TOPIC} has no records of {self.topic}")
        return log


class BackgroundProducer:
    """Writes numbered records to every partition until it is stopped."""

    def __init__(self, bootstrap: str, topic: str, partitions: int) -> None:
        self.producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 5, "enable.idempotence": True})
        self.topic = topic
        self.ends = dict.fromkeys(range(partitions), 0)
        self.stopped = threading.Event()
        self.failed: str | None = None
        self.thread = threading.Thread(target=self._run, daemon=True)
        self.thread.start()

    def _delivered(self, error: object, message: object) -> None:
        if error is not None:
            self.failed = str(error)
            return
        self.ends[message.partition()] = max(self.ends[message.partition()], message.offset() + 1)  # type: ignore[attr-defined]

    def _run(self) -> None:
        number = 0
        while not self.stopped.is_set():
            for _ in range(RECORDS_PER_S // 20):
                partition = number % len(self.ends)
                self.producer.produce(
                    self.topic, str(number).encode(), partition=partition, on_delivery=self._delivered
                )
                number += 1
            self.producer.poll(0)
            time.sleep(0.05)
        self.producer.flush(30)

    def write(self, partitions: list[int]) -> None:
        """Write one more record to each of these partitions."""
        for partition in partitions:
            self.producer.produce(self.topic, b"one more", partition=partition, on_delivery=self._delivered)
        self.producer.flush(30)

    def stop(self) -> None:
        """Stop the background writes. `ends` then holds the end offset of each partition."""
        self.stopped.set()
        self.thread.join()
        if self.failed:
            raise AssertionError(f"a record could not be written: {self.failed}")
