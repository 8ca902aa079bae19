"""Starts, monitors and stops the client processes of a chaos run."""

from __future__ import annotations

import contextlib
import platform
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path

import journal
from run_checker import JAVA, JAVA_TOPIC, PARTITIONS, PRODUCERS, READER, TOPIC

# kafka-python and the Java producer use the most CPU per record, and are included only for their behaviour in faults.
OTHERS_SHARE, OTHERS_RATE_MAX = 0.1, 150
# Within this time, all producers have given up and the consumer has reached the end of the log.
EXIT_TIMEOUT_S = 150
# The fewest records that a final read gets in a second.
SCAN_RATE_MIN = 10_000
# The time that clients need to start.
START_S = 3.0
# A thread that waits this long for the same lock, without a timeout, is considered deadlocked.
DEADLOCK_S = 5.0
# The number of the futex system call, by architecture.
FUTEX = {"x86_64": "202", "aarch64": "98"}


class DeadlockError(Exception):
    """A client does not exit because it has deadlocked."""


class Client:
    """A client process. Its standard output and error go to files."""

    def __init__(self, name: str, command: list[str], directory: Path, stdin: int = subprocess.DEVNULL) -> None:
        self.name, self.command, self.directory = name, command, directory
        self.path = directory / f"{name}.out"
        # A replacement appends to the output of its predecessor.
        with self.path.open("ab") as out, (directory / f"{name}.err").open("ab") as err:
            self.process = subprocess.Popen(command, stdin=stdin, stdout=out, stderr=err)

    def stop(self) -> None:
        """Send SIGTERM. The client stops sending and waits for the records in flight."""
        if self.process.poll() is None:
            self.process.terminate()

    def wait(self) -> None:
        """Wait until the process exits."""
        deadline = time.monotonic() + EXIT_TIMEOUT_S
        while time.monotonic() < deadline:
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.process.wait(DEADLOCK_S)
                return
            if self.is_deadlocked():
                raise DeadlockError(self.name)
        stacks = self.stacks()
        self.abort()
        raise AssertionError(f"{self.name} does not exit: {stacks}")

    def abort(self) -> None:
        """Send SIGABRT, on which Python and Java write out their stacks, and then kill the process."""
        self.process.send_signal(signal.SIGABRT)
        time.sleep(1)
        self.kill()

    def locks(self) -> dict[str, str]:
        """Return the futex that each librdkafka thread waits for without a timeout, by thread name.

        An idle thread always waits with a timeout.
        """
        found = {}
        for task in Path(f"/proc/{self.process.pid}/task").glob("*"):
            with contextlib.suppress(OSError):
                name, call = (task / "comm").read_text().strip(), (task / "syscall").read_text().split()
                if name.startswith("rdk:") and call[0] == FUTEX.get(platform.machine()) and int(call[4], 16) == 0:
                    found[name] = call[1]
        return found

    def is_deadlocked(self) -> bool:
        """Whether librdkafka's main thread and another of its threads are deadlocked.

        This is a client bug that does not depend on the broker: librdkafka issue 5476. It occurs if a leader epoch
        response is handled while a broker that left the metadata is being removed. All partitions then stall, and the
        client logs nothing and cannot be closed.
        """
        locks = self.locks()
        deadline = time.monotonic() + DEADLOCK_S
        while len(locks) > 1 and "rdk:main" in locks and time.monotonic() < deadline:
            time.sleep(0.2)
            now = self.locks()
            locks = {name: lock for name, lock in locks.items() if now.get(name) == lock}
        return len(locks) > 1 and "rdk:main" in locks

    def stacks(self) -> str:
        """Return the stacks of all threads, if gdb is installed."""
        if shutil.which("gdb") is None:
            return ""
        command = ["gdb", "-p", str(self.process.pid), "-batch", "-ex", "thread apply all bt"]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def replace(self) -> Client:
        """Kill the process, and start another that resumes its work."""
        stacks = self.stacks()
        self.abort()
        with (self.directory / f"{self.name}.err").open("a") as err:
            err.write(stacks)
        replacement = Client(self.name, self.command, self.directory)
        # A client that is stopped during startup does not print its final line.
        time.sleep(START_S)
        return replacement

    def kill(self) -> None:
        """Kill the process, if it is running."""
        if self.process.poll() is None:
            self.process.kill()
            self.process.wait()


def java_command(libs: Path, bootstrap: str, rate: int, directory: Path) -> list[str]:
    """Return the command for an idempotent VerifiableProducer. Its values are numbers."""
    config = directory / f"{JAVA}.properties"
    lines = ["enable.idempotence=true", "retries=2147483647", "delivery.timeout.ms=120000", "request.timeout.ms=5000"]
    lines += ["reconnect.backoff.max.ms=200", "retry.backoff.ms=50", "metadata.max.age.ms=2000"]
    config.write_text("\n".join(lines))
    command = ["java", "-Xmx192m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]
    command += ["-Dorg.slf4j.simpleLogger.defaultLogLevel=off", "-cp", f"{libs}/*"]
    command += ["org.apache.kafka.tools.VerifiableProducer", "--bootstrap-server", bootstrap, "--topic", JAVA_TOPIC]
    return [*command, "--throughput", str(rate), "--acks", "-1", "--command-config", str(config)]


def start(libs: Path, bootstrap: str, records_per_second: int, directory: Path) -> dict[str, Client]:
    """Start all clients, and return them by name."""
    here = Path(__file__).parent
    other_rate = min(int(records_per_second * OTHERS_SHARE), OTHERS_RATE_MAX)
    rates = {"c": records_per_second - 2 * other_rate, "k": other_rate}
    programs = {"c": "producer_confluent.py", "k": "producer_kafka_python.py"}
    target = [str(directory), bootstrap, TOPIC, str(PARTITIONS)]
    commands = {
        name: [sys.executable, str(here / program), name, *target, str(rates[name])]
        for name, program in programs.items()
    }
    topics = ",".join((TOPIC, JAVA_TOPIC))
    commands[READER] = [
        sys.executable,
        str(here / "consumer_confluent.py"),
        str(directory),
        bootstrap,
        topics,
        str(PARTITIONS),
    ]
    commands[JAVA] = java_command(libs, bootstrap, other_rate, directory)
    return {name: Client(name, command, directory) for name, command in commands.items()}


def scan(name: str, bootstrap: str, record_count: int, directory: Path) -> None:
    """Read all records with a new consumer."""
    program = Path(__file__).with_name("scanner_confluent.py")
    command = [sys.executable, str(program), name, str(directory), bootstrap, f"{TOPIC},{JAVA_TOPIC}", str(PARTITIONS)]
    subprocess.run(command, timeout=EXIT_TIMEOUT_S + record_count / SCAN_RATE_MIN, check=True)


class AckCounter:
    """Counts the acknowledged records. The count lags slightly, because clients buffer their journals."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.java_count = self.java_read_bytes = 0

    def count(self) -> int:
        """Return the total of all producers."""
        with (self.directory / f"{JAVA}.out").open("rb") as out:
            out.seek(self.java_read_bytes)
            # The last line may be incomplete. Each line is counted once.
            complete, _, _ = out.read().rpartition(b"\n")
        self.java_count += complete.count(b'"producer_send_success"')
        self.java_read_bytes += len(complete)
        return self.java_count + sum(journal.count(self.directory, name, PARTITIONS) for name in PRODUCERS)


def stop(producers: Iterable[Client]) -> None:
    """Stop clients in parallel, and wait for them."""
    stopping = list(producers)
    for client in stopping:
        client.stop()
    for client in stopping:
        client.wait()
