"""A Java or librdkafka client in a process of its own, which a test can suspend while it changes the cluster.

Both programs take `consume|produce TOPIC PARTITION PAUSE_MS SETTING=VALUE...`. A consumer prints each value, and a
producer prints each line of its input once that is acknowledged. With a `group.id`, a consumer subscribes to the topic.
With a pause, the Java consumer calls `poll(Duration.ZERO)` at that interval.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

from checks import expect
from cluster import eventually
from kafka_tools import JAVA

LIBRARIES = ["java", "librdkafka"]


def values(prefix: str, count: int) -> list[str]:
    """Return distinct record values."""
    return [f"{prefix} {number}" for number in range(count)]


class RunningClient:
    """One client process, and the lines that it has printed."""

    def __init__(self, command: list[str]) -> None:
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.lines: list[str] = []
        self.reader = threading.Thread(target=self._read)
        self.reader.start()

    def _read(self) -> None:
        assert self.process.stdout
        for line in self.process.stdout:
            self.lines.append(line.rstrip("\n"))

    def expect_next(self, expected: list[str], timeout_s: float = 90) -> None:
        """Wait for the last of these values, and check that exactly these have arrived since the previous call."""
        eventually(
            f"{expected[-1][:20]!r} arrives",
            lambda: expected[-1] in self.lines or self.process.poll() is not None,
            timeout_s,
        )
        expect("the values", self.lines, expected)
        self.lines.clear()

    def send(self, written: list[str]) -> None:
        """Produce these values, and wait for their acknowledgements."""
        print(*written, sep="\n", file=self.process.stdin, flush=True)
        self.expect_next(written)

    def close(self) -> None:
        with self.process:
            self.process.kill()
            self.reader.join()


class RunningClients(ExitStack):
    """Starts clients, and kills them at its exit."""

    def __init__(self, kafka_libs: Path) -> None:
        super().__init__()
        java = [*JAVA, "-cp", f"{kafka_libs}/*", str(Path(__file__).with_name("RunningClient.java"))]
        self.programs = {"java": java, "librdkafka": [sys.executable, __file__]}

    def _start(self, library: str, arguments: list[object], settings: dict[str, str]) -> RunningClient:
        pairs = [f"{name}={value}" for name, value in settings.items()]
        client = RunningClient([*self.programs[library], *map(str, arguments), *pairs])
        self.callback(client.close)
        return client

    def consumer(
        self, library: str, topic: str, settings: dict[str, str], partition: int = 0, pause_ms: int = 0
    ) -> RunningClient:
        """Start a consumer at the earliest offset."""
        settings = {"auto.offset.reset": "earliest"} | settings
        return self._start(library, ["consume", topic, partition, pause_ms], settings)

    def producer(self, library: str, topic: str, settings: dict[str, str]) -> RunningClient:
        """Start an idempotent producer for partition 0."""
        return self._start(library, ["produce", topic, 0, 0], {"enable.idempotence": "true"} | settings)


@contextmanager
def suspended(clients: list[RunningClient]) -> Iterator[None]:
    """Stop these processes for a while, so that they see only the result of several changes."""
    for client in clients:
        client.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for client in clients:
            client.process.send_signal(signal.SIGCONT)


def _produce(topic: str, partition: int, settings: dict[str, str]) -> None:
    producer = Producer(settings)
    for line in sys.stdin:
        value = line.rstrip("\n")
        producer.produce(
            topic,
            value,
            partition=partition,
            on_delivery=lambda error, _, value=value: print(error or value, flush=True),
        )
        producer.flush()


def _consume(topic: str, partition: int, settings: dict[str, str]) -> None:
    consumer = Consumer({"group.id": "unused", "enable.auto.commit": "group.id" in settings} | settings)
    if "group.id" in settings:
        consumer.subscribe([topic])
    else:
        consumer.assign([TopicPartition(topic, partition)])
    while True:
        record = consumer.poll(1)
        if record is not None and record.error():
            print(record.error(), file=sys.stderr)
        elif record is not None:
            print((record.value() or b"").decode(), flush=True)


if __name__ == "__main__":
    run = _produce if sys.argv[1] == "produce" else _consume
    run(sys.argv[2], int(sys.argv[3]), dict(pair.split("=", 1) for pair in sys.argv[5:]))
