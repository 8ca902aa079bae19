"""Checks the files of a finished chaos run: the clients' journals and output, and all nodes' logs and segments."""

from __future__ import annotations

import contextlib
import json
from bisect import bisect
from collections import Counter
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import faults
import journal
import partition_checker

import changes

TOPIC, JAVA_TOPIC, PARTITIONS = "chaos", "chaos-java", 6
# The letters of the producers of `TOPIC`, and the file names of the consumer and the Java producer.
PRODUCERS, READER, JAVA = ("c", "k"), "reader", "java"
# The number of checker processes. Each holds all replicas of one partition in memory.
PROCESSES = 2
# The Java producer's errors for a record that it was about to send when SIGTERM closed it. The record was not sent.
CLOSED = ("Cannot perform operation after producer has been closed", "Producer closed while send in progress")
# Acknowledgements may stop up to this long before the recorded start of the fault that delays them.
IN_FLIGHT_S = 0.3


@dataclass
class RunHistory:
    """The run's own history. It is saved after each fault, so that an interrupted run can be checked."""

    seed: int
    nodes: list[int] = field(default_factory=list)
    # The name, start and end of each fault, by the monotonic clock.
    faults: list[tuple[str, float, float]] = field(default_factory=list)
    # The number of consumers that deadlocked and were replaced.
    deadlock_count: int = 0

    def write(self, directory: Path) -> None:
        """Save the history atomically in the run's directory."""
        temporary = directory / "run.json.new"
        temporary.write_text(json.dumps(vars(self)))
        temporary.rename(directory / "run.json")

    @classmethod
    def read(cls, directory: Path) -> RunHistory:
        """Load the history of an earlier run."""
        return cls(**json.loads((directory / "run.json").read_text()))


@dataclass
class Task:
    """One partition to check."""

    directory: Path
    nodes: list[int]
    topic: str
    partition: int
    # The sequence limit of each producer letter, and the names of the producers' journals.
    sent_below: dict[str, int]
    names: list[str]


@dataclass
class Outcome:
    """The result of checking a run."""

    verdict: partition_checker.Verdict = field(default_factory=partition_checker.Verdict)
    errors: list[str] = field(default_factory=list)
    # The start and end, in milliseconds, of each pause in the first producer's acknowledgements of a partition.
    gaps: list[tuple[int, int]] = field(default_factory=list)


def check_partition(task: Task) -> tuple[partition_checker.Verdict, list[tuple[int, int]]]:
    """Compare a partition's replicas with each other and with the clients' journals."""
    verdict = partition_checker.Verdict()
    label = f"{task.topic}-{task.partition}"
    replicas = {
        str(node): partition_checker.segments(task.directory / f"chronik-data-{node}" / label) for node in task.nodes
    }
    verdict.byte_count = sum(map(len, replicas.values()))
    partition_checker.compare(replicas, verdict, label)
    gaps: list[tuple[int, int]] = []
    # The other replicas are identical, or the difference has been reported.
    found = partition_checker.codes(replicas[str(task.nodes[0])], verdict, label)
    replicas.clear()
    if task.names:
        partition_checker.check_order(found, task.sent_below, verdict, label)
        for name in task.names:
            acknowledged = journal.read(journal.path(task.directory, name, task.partition))
            found_gaps = partition_checker.check_acknowledged(found, acknowledged, verdict, label)
            gaps += found_gaps if name == PRODUCERS[0] else []
        seen = journal.read(journal.path(task.directory, journal.consumer_name(task.topic), task.partition))
        partition_checker.check_consumed(found, seen, verdict, label)
    return verdict, gaps


def convert_java_output(directory: Path) -> tuple[int, list[str]]:
    """Convert the Java producer's output to a journal. Return its sequence limit and its errors."""
    java_journal = journal.Journal(directory, JAVA, PARTITIONS)
    success_count, unsent_count, errors = 0, 0, []
    # The sent and acknowledged counts. The producer prints them last, so they are missing if it was killed.
    counted: tuple[int, int] | None = None
    with (directory / f"{JAVA}.out").open() as out:
        for line in out:
            with contextlib.suppress(json.JSONDecodeError):
                event = json.loads(line)
                if event.get("name") == "producer_send_success":
                    success_count += 1
                    java_journal.write(event["partition"], event["offset"], journal.code("", int(event["value"])), 0)
                elif event.get("name") == "producer_send_error" and event.get("message") in CLOSED:
                    unsent_count += 1
                elif event.get("name") == "producer_send_error":
                    errors.append(f"{JAVA}: {event.get('exception')}: {event.get('message')}")
                elif event.get("name") == "tool_data":
                    counted = int(event["sent"]), int(event["acked"])
    java_journal.close()
    if counted is None:
        return partition_checker.ANY_NUMBER, [*errors, f"{JAVA}: did not finish"]
    if counted != (success_count + unsent_count, success_count):
        errors.append(f"{JAVA}: {counted[0]} sent, {counted[1]} acknowledged, {success_count} reported individually")
    return counted[0], errors


def parse_output(directory: Path, name: str) -> tuple[int | None, list[str]]:
    """Parse a Python client's output. Return its sent count, or `None` if it did not finish, and its errors."""
    sent, errors = None, []
    for line in (directory / f"{name}.out").read_text(errors="replace").splitlines():
        if line.startswith("# "):
            sent = int(line.split()[2]) if line.startswith("# sent ") else 0
        else:
            errors.append(f"{name}: {line}")
    if sent is None:
        errors.append(f"{name}: did not finish")
    return sent, errors


def check_run(directory: Path, history: RunHistory) -> Outcome:
    """Check a whole run."""
    outcome = Outcome()
    logs = {node: directory / f"node-{node}.log" for node in history.nodes}
    outcome.errors += changes.wrongly_logged(logs, [TOPIC, JAVA_TOPIC])
    sent_below: dict[str, int] = {}
    sent_sum = 0
    for name in PRODUCERS:
        sent, errors = parse_output(directory, name)
        sent_below |= dict.fromkeys(
            journal.producer_letters(name), partition_checker.ANY_NUMBER if sent is None else sent
        )
        sent_sum += sent or 0
        outcome.errors += errors
    outcome.errors += parse_output(directory, READER)[1]
    java_below, errors = convert_java_output(directory)
    outcome.errors += errors
    tasks = [Task(directory, history.nodes, TOPIC, index, sent_below, list(PRODUCERS)) for index in range(PARTITIONS)]
    tasks += [
        Task(directory, history.nodes, JAVA_TOPIC, index, {"": java_below}, [JAVA]) for index in range(PARTITIONS)
    ]
    tasks += [
        Task(directory, history.nodes, faults.SIDE_TOPIC, index, {}, []) for index in range(faults.SIDE_PARTITIONS)
    ]
    acknowledged: Counter[str] = Counter()
    with ProcessPoolExecutor(PROCESSES) as pool:
        for task, (verdict, gaps) in zip(tasks, pool.map(check_partition, tasks), strict=True):
            outcome.gaps += gaps
            acknowledged[task.topic] += verdict.acknowledged_count
            outcome.verdict.add(verdict)
    # A run in which a producer wrote nothing proves nothing.
    outcome.errors += [
        f"nothing in {topic} was acknowledged" for topic in (TOPIC, JAVA_TOPIC) if not acknowledged[topic]
    ]
    # If the producers saw no error, every record must have been acknowledged.
    if not outcome.errors and acknowledged[TOPIC] != sent_sum:
        outcome.errors.append(f"{sent_sum} records were sent and {acknowledged[TOPIC]} acknowledged")
    return outcome


def gaps_by_kind(history: RunHistory, gaps: list[tuple[int, int]]) -> dict[str, list[float]]:
    """Return, by fault name, the longest pause in seconds that began during or after each occurrence of the fault."""
    longest = [0.0] * len(history.faults)
    begins_ms = [(began - IN_FLIGHT_S) * 1000 for _, began, _ in history.faults]
    for began_ms, ended_ms in gaps:
        number = bisect(begins_ms, began_ms) - 1
        if number >= 0:
            longest[number] = max(longest[number], (ended_ms - began_ms) / 1000)
    kinds: dict[str, list[float]] = {}
    for (name, _, _), gap_s in zip(history.faults, longest, strict=True):
        kinds.setdefault(name, []).append(gap_s)
    return kinds
