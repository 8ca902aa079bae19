"""Checks the files of a finished chaos run: the clients' journals and output, and all nodes' logs and segments."""

from __future__ import annotations

import contextlib
import itertools
import json
from bisect import bisect
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import faults
import journal
import replica_checker
from client_history import Entries, History
from leaders import Named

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
# Shorter pauses between two acknowledgements of a partition are normal.
GAP_MS_MIN = 100
# The sequence limit of a producer that did not report how many records it sent.
ANY_NUMBER = 1 << journal.NUMBER_BITS
# The time in which each record must be acknowledged after the last fault.
DEADLINE_MS = 120_000


@dataclass
class RunHistory:
    """The run's own history. It is saved after each fault, so that an interrupted run can be checked."""

    seed: int
    nodes: list[int] = field(default_factory=list)
    # The name, start and end of each fault, by the monotonic clock.
    faults: list[tuple[str, float, float]] = field(default_factory=list)
    # The number of consumers that deadlocked and were replaced.
    deadlock_count: int = 0
    # The leaders that nodes have named, each with the time in milliseconds.
    leaders: list[tuple[Named, int]] = field(default_factory=list)
    # The start in milliseconds of each complete final read, by the name of its consumer.
    scans: dict[str, int] = field(default_factory=dict)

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
    history: RunHistory
    checker: Path
    topic: str
    partition: int
    # The sequence limit of each producer letter, and the names of the producers' journals.
    sent_below: dict[str, int]
    names: list[str]


@dataclass
class Outcome:
    """The result of checking a run."""

    verdict: replica_checker.Verdict = field(default_factory=replica_checker.Verdict)
    # What `chronik-history` has found.
    violations: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    # The start and end, in milliseconds, of each pause in the first producer's acknowledgements of a partition.
    gaps: list[tuple[int, int]] = field(default_factory=list)
    acknowledged_count: int = 0

    def is_valid(self) -> bool:
        """Whether the run has passed."""
        return self.verdict.is_valid() and not self.violations and not self.errors


def pauses(entries: Entries) -> Iterator[tuple[int, int]]:
    """Yield the start and end time of each pause between acknowledgements."""
    times = itertools.pairwise(at_ms for _, _, at_ms in entries)
    return (pause for pause in times if pause[1] - pause[0] >= GAP_MS_MIN)


def check_partition(task: Task) -> Outcome:
    """Compare a partition's replicas with each other, and check the history of its clients."""
    outcome, run = Outcome(), task.history
    verdict, label = outcome.verdict, f"{task.topic}-{task.partition}"
    replicas = {
        str(node): replica_checker.segments(task.directory / f"chronik-data-{node}" / label) for node in run.nodes
    }
    verdict.byte_count = sum(map(len, replicas.values()))
    replica_checker.compare(replicas, verdict, label)
    # The other replicas are identical, or the difference has been reported.
    replica_checker.check_batches(replicas[str(run.nodes[0])], verdict, label)
    replicas.clear()
    if not task.names:
        return outcome

    def entries(name: str) -> Entries:
        return journal.read(journal.path(task.directory, name, task.partition))

    history = History(task.topic, task.partition, PARTITIONS if task.topic == TOPIC else 1)
    history.add_writes(itertools.chain(*map(entries, task.names)), task.sent_below)
    for name, start_ms in [(READER, 0), *run.scans.items()]:
        kind = "Fetch" if name == READER else "Scan"
        count = history.add_read(kind, start_ms, entries(journal.consumer_name(task.topic, name)))
        if count != verdict.record_count:
            outcome.errors.append(f"{name}: read {count} of the {verdict.record_count} records in {label}")
    for (topic, index, epoch, node), at_ms in run.leaders:
        if (topic, index) == (task.topic, task.partition):
            history.add(at_ms, at_ms, {"Leader": {"partition": history.partition, "epoch": epoch, "node": node}})
    for _, _, ended in run.faults[-1:]:
        history.add(int(ended * 1000), int(ended * 1000), {"Deadline": DEADLINE_MS})
    outcome.violations = history.check(task.checker)
    outcome.acknowledged_count = sum(1 for name in task.names for _ in entries(name))
    outcome.gaps = list(pauses(entries(PRODUCERS[0]))) if task.topic == TOPIC else []
    return outcome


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
        return ANY_NUMBER, [*errors, f"{JAVA}: did not finish"]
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


def check_run(directory: Path, history: RunHistory, checker: Path) -> Outcome:
    """Check a whole run, with this `chronik-history` program."""
    outcome = Outcome()
    logs = {node: directory / f"node-{node}.log" for node in history.nodes}
    outcome.errors += changes.wrongly_logged(logs, [TOPIC, JAVA_TOPIC])
    sent_below: dict[str, int] = {}
    sent_sum = 0
    for name in PRODUCERS:
        sent, errors = parse_output(directory, name)
        sent_below |= dict.fromkeys(journal.producer_letters(name), ANY_NUMBER if sent is None else sent)
        sent_sum += sent or 0
        outcome.errors += errors
    outcome.errors += parse_output(directory, READER)[1]
    java_below, errors = convert_java_output(directory)
    outcome.errors += errors
    if len(history.scans) < len(history.nodes):
        outcome.errors.append("the final reads did not finish")
    topics = [
        (TOPIC, PARTITIONS, sent_below, list(PRODUCERS)),
        (JAVA_TOPIC, PARTITIONS, {"": java_below}, [JAVA]),
        (faults.SIDE_TOPIC, faults.SIDE_PARTITIONS, {}, []),
    ]
    tasks = [
        Task(directory, history, checker, topic, index, limits, names)
        for topic, count, limits, names in topics
        for index in range(count)
    ]
    acknowledged: Counter[str] = Counter()
    with ProcessPoolExecutor(PROCESSES) as pool:
        for task, part in zip(tasks, pool.map(check_partition, tasks), strict=True):
            outcome.verdict.add(part.verdict)
            outcome.violations += part.violations
            outcome.errors += part.errors
            outcome.gaps += part.gaps
            acknowledged[task.topic] += part.acknowledged_count
    outcome.acknowledged_count = acknowledged.total()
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
