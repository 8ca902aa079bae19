"""Runs a share group whose members are processes with real clients, while its topic is written.

A member's arguments are `BOOTSTRAP TOPIC GROUP NAME MODE`. In the mode `accept`, it accepts all records. In `mixed`, it
rejects those whose offset modulo 20 is 13, and releases the first delivery of those with 7. It leaves after SIGTERM.

A member prints one JSON array per line: an event, the time in milliseconds, and a list.

- `subscribed` has an empty list.
- `delivered` lists the partition, offset, delivery count and acknowledgement type of each record of a poll.
- `confirmed` lists the partitions whose acknowledgements of that poll have succeeded.
"""

from __future__ import annotations

import functools
import json
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from brokers import LATEST, await_value
from confluent_kafka import Producer
from share_group import ShareGroup
from share_history import Delivery

import prerequisites
from checks import expect
from cluster import eventually

CLIENTS = ("java", "confluent", "franz")
MEMBERS = Path(__file__).resolve().parent / "members"
REJECTED_REMAINDER, PERIOD = 13, 20
WRITES_PER_S = 10
RECORDS_PER_WRITE = 5
# Covers a JVM's start, a failover and a client's backoff on a busy machine.
PROGRESS_TIMEOUT_S = 180.0


@functools.cache
def program(client: str) -> list[str]:
    """Return the start of a member's command line."""
    if client == "confluent":
        return [sys.executable, str(MEMBERS / "confluent_share_member.py")]
    if client == "franz":
        return [str(prerequisites.go_share_member())]
    libs = prerequisites.kafka_libs()
    jars = ":".join(str(jar) for pattern in ("kafka-clients-*", "slf4j-*") for jar in libs.glob(pattern))
    options = [
        "-Xmx256m",
        "-XX:+UseSerialGC",
        "-XX:TieredStopAtLevel=1",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    ]
    return ["java", *options, "-cp", jars, str(MEMBERS / "ShareMember.java")]


class Member:
    """A member process, and the thread that reads its events."""

    def __init__(self, group: ShareGroup, client: str, name: str, mode: str, logs: Path) -> None:
        self.name = name
        self.errors = logs / f"{group.name}-{name}.err"
        self.subscribed_ms = 0
        self.deliveries: list[Delivery] = []
        # When an acknowledgement of some partition was confirmed.
        self.confirmations: list[tuple[int, int]] = []
        self.is_paused = False
        command = [*program(client), group.brokers.bootstrap, group.topic.name, group.name, name, mode]
        with self.errors.open("wb") as errors:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=errors)
        self.reader = threading.Thread(target=self._read, daemon=True)
        self.reader.start()

    def _read(self) -> None:
        latest: list[Delivery] = []
        for line in self.process.stdout or []:
            # A member may be killed in the middle of a line.
            if not line.endswith(b"\n"):
                break
            event, time_ms, items = json.loads(line)
            if event == "subscribed":
                self.subscribed_ms = time_ms
            elif event == "delivered":
                latest = [
                    Delivery(self.name, partition, offset, count, ack, time_ms)
                    for partition, offset, count, ack in items
                ]
                self.deliveries += latest
            else:
                for delivery in latest:
                    delivery.confirmed_ms = time_ms if delivery.partition in items else None
                self.confirmations += [(time_ms, partition) for partition in items]

    def pause(self) -> None:
        """Stop the process, as in a long garbage collection."""
        self.is_paused = True
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Continue after `pause`."""
        self.is_paused = False
        self.process.send_signal(signal.SIGCONT)

    def end(self, number: signal.Signals) -> None:
        """Send a signal, and wait until the process has exited and its output is read."""
        self.process.send_signal(number)
        self.process.wait(PROGRESS_TIMEOUT_S)
        self.reader.join()


class Load:
    """The members of a group. Leaving the context kills those that still run."""

    def __init__(self, group: ShareGroup, logs: Path, mode: str) -> None:
        self.group, self.logs, self.mode = group, logs, mode
        self.started: list[Member] = []
        self.members: list[Member] = []

    def __enter__(self) -> Load:
        return self

    def __exit__(self, *_: object) -> None:
        for member in self.started:
            member.end(signal.SIGKILL)

    def add(self, client: str) -> Member:
        """Start a member."""
        member = Member(self.group, client, f"{client}-{len(self.started)}", self.mode, self.logs)
        self.started.append(member)
        self.members.append(member)
        return member

    def remove(self, member: Member, number: signal.Signals = signal.SIGTERM) -> None:
        """Let a member leave, or end it with another signal."""
        self.members.remove(member)
        member.end(number)

    def deliveries(self) -> list[Delivery]:
        """Return the deliveries to all members so far."""
        return [delivery for member in self.started for delivery in member.deliveries]

    def await_progress(self) -> None:
        """Wait for new confirmed acknowledgements of every partition, and of every member that is not paused."""
        before = {member: len(member.confirmations) for member in self.members if not member.is_paused}

        def has_progressed() -> bool:
            if exited := [str(member.errors) for member in before if member.process.poll() is not None]:
                raise RuntimeError(f"members have exited; see {exited}")
            new = {member.name: member.confirmations[count:] for member, count in before.items()}
            expect("members without progress", [name for name, confirmed in new.items() if len(confirmed) < 2], [])
            partitions = {partition for confirmed in new.values() for _, partition in confirmed}
            expect("partitions with progress", sorted(partitions), self.group.topic.partitions)
            return True

        eventually("the group makes progress", has_progressed, PROGRESS_TIMEOUT_S)

    def catch_up(self) -> dict[int, int]:
        """Wait until no partition has lag, and return the end offsets. The topic must not be written meanwhile."""
        topic = self.group.topic
        for partition in topic.partitions:
            await_value(f"lag of partition {partition}", functools.partial(self.group.lag, partition), 0)
        return {partition: topic.offset(LATEST, partition) for partition in topic.partitions}

    @contextmanager
    def producing(self) -> Iterator[None]:
        """Write to every partition in the background."""
        topic = self.group.topic
        settings = {"bootstrap.servers": topic.brokers.bootstrap, "enable.idempotence": True, "log_level": 0}
        producer = Producer(settings | {"reconnect.backoff.max.ms": 500})
        stops = threading.Event()

        def write() -> None:
            while not stops.is_set():
                for partition in topic.partitions * RECORDS_PER_WRITE:
                    producer.produce(topic.name, b"value", partition=partition)
                producer.poll(0)
                time.sleep(1 / WRITES_PER_S)

        thread = threading.Thread(target=write, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stops.set()
            thread.join()
        expect("records that are not written", producer.flush(PROGRESS_TIMEOUT_S), 0)
