"""Starts the client processes of a soak run, and passes their output to the ledgers."""

from __future__ import annotations

import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import client_processes
import registry_port
import streams_application
from client_processes import Client
from soak_cluster import APPLICATION, IDEMPOTENT, INPUT, LAG_S, OUTPUT, PARTITIONS, TIERED
from soak_ledger import Ledger
from soak_tables import Tables

import prerequisites
from cluster import Cluster
from kafka_tools import JAVA

HERE = Path(__file__).parent
SOURCES = [HERE / "SoakClients.java", HERE.parent / "transactions/TransactionLoop.java", streams_application.SOURCE]
# The idempotent producers of the chaos tests, by the letter in their values.
PRODUCERS = {"c": ("librdkafka", "producer_confluent.py"), "k": ("kafka-python", "producer_kafka_python.py")}
RECORDS_PER_S = 3
WORDS = 13
STREAMS_CONFIGS = streams_application.STREAMS_CONFIGS | {
    "application.id": APPLICATION,
    "commit.interval.ms": "2000",
    "poll.ms": "500",
    "transaction.timeout.ms": "120000",
}


def compile_java(directory: Path) -> str:
    """Compile the Java clients, and return their class path."""
    class_path = f"{prerequisites.jars('streams')}/*:{directory}"
    options = ["-J-XX:TieredStopAtLevel=1", "-J-XX:+UseSerialGC", "-proc:none"]
    subprocess.run(["javac", *options, "-cp", class_path, "-d", directory, *SOURCES], check=True)
    return class_path


class Clients:
    """The processes, and what they have reported."""

    def __init__(self, directory: Path, fail: Callable[[str], None]) -> None:
        self.directory, self.fail = directory, fail
        self.processes: dict[str, Client] = {}
        self.read_bytes: Counter[str] = Counter()
        self.transactions = Ledger("Java transactions", ["live", "lagging"], PARTITIONS[TIERED], fail)
        # Each word counts as a partition.
        self.words = Ledger("Kafka Streams", ["live"], WORDS, fail, is_round_robin=True)
        self.idempotent = {
            letter: Ledger(name, ["live"], PARTITIONS[IDEMPOTENT], fail, is_round_robin=True, end=None)
            for letter, (name, _) in PRODUCERS.items()
        }
        self.ledgers = [self.transactions, self.words, *self.idempotent.values()]
        self.tables = Tables()
        self.producer_ids: list[int] = []
        self.abortable_errors: Counter[str] = Counter()
        self.churn_rounds = self.deadlocks = 0
        self.is_stopping = False
        # The processes and Java threads that have ended.
        self.finished: set[str] = set()

    def start(self, cluster: Cluster, class_path: str, transactions_per_s: float, seed: int) -> None:
        """Start all processes."""
        properties = {
            "bootstrap": cluster.bootstrap,
            "tiered": f"{TIERED}:{PARTITIONS[TIERED]}",
            "topics": ",".join(f"{topic}:{PARTITIONS[topic]}" for topic in (TIERED, IDEMPOTENT, OUTPUT)),
            "transactions.per.second": transactions_per_s,
            "seed": seed,
            "lag.seconds": LAG_S,
            "words.topic": INPUT,
            "words": WORDS,
            "word.interval.ms": 1000 // RECORDS_PER_S,
            "org.slf4j.simpleLogger.defaultLogLevel": "info",
            "org.slf4j.simpleLogger.showDateTime": "true",
            "org.slf4j.simpleLogger.dateTimeFormat": "HH:mm:ss.SSS",
        }
        java = [*JAVA, "-Xmx256m", *(f"-D{name}={value}" for name, value in properties.items()), "-cp", class_path]
        self.processes["java"] = Client("java", [*java, "SoakClients"], self.directory, stdin=subprocess.PIPE)
        configs = STREAMS_CONFIGS | {"bootstrap.servers": cluster.bootstrap}
        configs["state.dir"] = str(self.directory / "streams-state").replace(" ", "\\u0020")
        self.send("start streams " + " ".join(f"{name}={value}" for name, value in configs.items()))

        target = [str(self.directory), cluster.bootstrap, IDEMPOTENT, str(PARTITIONS[IDEMPOTENT]), str(RECORDS_PER_S)]
        for letter, (_, program) in PRODUCERS.items():
            command = [sys.executable, str(Path(client_processes.__file__).with_name(program)), letter, *target]
            self.processes[letter] = Client(letter, command, self.directory)
        registries = ",".join(node.settings[registry_port.PORT] for node in cluster.nodes)
        command = [sys.executable, str(HERE / "soak_churn.py"), cluster.bootstrap, registries]
        self.processes["churn"] = Client("churn", command, self.directory)

    def send(self, command: str) -> None:
        """Send a command to the JVM."""
        stdin = self.processes["java"].process.stdin
        assert stdin is not None
        stdin.write(f"{command}\n".encode())
        stdin.flush()

    def stop_writing(self) -> None:
        """Make all writers finish their records in flight, and end."""
        self.is_stopping = True
        self.send("stop-writing")
        for name in (*PRODUCERS, "churn"):
            self.processes[name].stop()

    def has_stopped_writing(self) -> bool:
        """Whether all writers have ended."""
        return {*PRODUCERS, "churn", "transactions", "words"} <= self.finished

    def kill(self) -> None:
        """Kill all processes."""
        for client in self.processes.values():
            client.kill()

    def poll(self) -> None:
        """Process the new output, and check that no process has exited early."""
        for name, client in self.processes.items():
            code = client.process.poll()
            with client.path.open("rb") as output:
                output.seek(self.read_bytes[name])
                complete, newline, _ = output.read().rpartition(b"\n")
            self.read_bytes[name] += len(complete + newline)
            for line in complete.decode(errors="replace").splitlines():
                if name == "java":
                    self._on_java_line(line)
                else:
                    self._on_python_line(name, line)
            if code is not None and name not in self.finished:
                self.finished.add(name)
                self.fail(f"the client {name} exited with code {code}; see {name}.err")
        churn = self.processes["churn"]
        if churn.is_deadlocked():
            self.deadlocks += 1
            if self.is_stopping:
                churn.kill()
                self.finished.add("churn")
            else:
                self.processes["churn"] = churn.replace()

    def progress(self) -> dict[str, int]:
        """Return the counters that must keep rising."""
        return {"churn": self.churn_rounds} | {
            f"{ledger.name}, reader {reader}": min(at for (other, _), at in ledger.positions.items() if other == reader)
            for ledger in self.ledgers
            for reader in {reader for reader, _ in ledger.positions}
        }

    def unread(self) -> list[str]:
        """Describe the records that a reader has yet to read."""
        return [text for ledger in self.ledgers for text in ledger.unread()]

    def _on_python_line(self, name: str, line: str) -> None:
        match line.split():
            case ["#", "sent", count]:
                self.idempotent[name].write(int(count) - 1)
                self.finished.add(name)
            case ["#", "round"]:
                self.churn_rounds += 1
            case ["#", "finished"]:
                self.finished.add(name)
            case _:
                self.fail(f"{PRODUCERS[name][0] if name in PRODUCERS else name}: {line}")

    def _on_java_line(self, line: str) -> None:
        match line.split():
            case ["read", reader, topic, partition, key, value]:
                self._on_record(reader, topic, int(partition), key, value)
            case ["committing", number]:
                self.transactions.write(int(number))
            case ["aborted", number]:
                self.transactions.abort(int(number))
            case ["abortable", *error]:
                self.abortable_errors[" ".join(error)[:300]] += 1
            case ["producer", producer_id]:
                self.producer_ids.append(int(producer_id))
            case ["sending", number]:
                self.words.write(int(number))
            case ["finished", thread] | [_, thread, "stopped", *_]:
                self.finished.add(thread)
            case ["fatal", *_] | [_, "streams", "failed", *_] | ["read", *_]:
                self.fail(f"Java: {line}")

    def _on_record(self, reader: str, topic: str, partition: int, key: str, value: str) -> None:
        if reader == "live":
            self.tables.on_record(topic, partition, key, value)
        letter, _, number = value.partition(":")
        if topic == TIERED and value.isdigit():
            self.transactions.read(reader, partition, int(value))
        elif topic == OUTPUT and key.isdigit() and int(key) < WORDS and value.isdigit():
            # The words are written in a cycle, so a word's count identifies its input record.
            self.words.read(reader, int(key), (int(value) - 1) * WORDS + int(key))
        elif topic == IDEMPOTENT and letter in self.idempotent and number.isdigit():
            self.idempotent[letter].read(reader, partition, int(number))
        else:
            self.fail(f"{topic}-{partition} has a record that was never written: {key} {value}")
