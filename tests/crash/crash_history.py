"""The checker of the crash test: compares acknowledged records with the log. It does no IO, so it can be tested.

An acknowledged record must be in the log at its offset, unchanged, exactly once, and in its producer's order. A record
that was sent but never acknowledged may be present or absent.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from itertools import pairwise

Position = tuple[str, int, int]
"""Topic, partition, offset."""


@dataclass
class History:
    """Everything sent in all rounds so far. Every value is unique: `producer:number:payload`."""

    acknowledged: dict[Position, bytes] = field(default_factory=dict)
    sent: set[bytes] = field(default_factory=set)
    violations: list[str] = field(default_factory=list)

    def send(self, value: bytes) -> None:
        """Record that a value was passed to a producer."""
        self.sent.add(value)

    def acknowledge(self, position: Position, value: bytes) -> None:
        """Record an acknowledgement. The broker may assign each position to only one value."""
        earlier = self.acknowledged.get(position)
        if earlier is not None and earlier != value:
            self.violations.append(f"{position} was acknowledged for {truncated(earlier)} and for {truncated(value)}")
        self.acknowledged[position] = value


def truncated(value: bytes | None) -> str:
    """Return a value, truncated for a message."""
    return repr(value[:40]) if value is not None else "nothing"


def producer_and_number(value: bytes) -> tuple[bytes, int]:
    """Return the producer of a value, and the value's sequence number."""
    producer, number, _ = value.split(b":", 2)
    return producer, int(number)


def check(history: History, log: dict[tuple[str, int], list[tuple[int, bytes]]], idempotent: set[str]) -> list[str]:
    """Return the violations in `log`, which holds the (offset, value) pairs read from each partition.

    `idempotent` names the topics of idempotent producers. In those, even an unacknowledged record occurs at most once.
    A plain producer may duplicate a record after a lost response, but never one that was already acknowledged to it.
    """
    violations = list(history.violations)
    found: dict[Position, bytes] = {}
    for (topic, partition), records in log.items():
        offsets = [offset for offset, _ in records]
        if any(later <= earlier for earlier, later in pairwise(offsets)):
            violations.append(f"{topic}-{partition}: offsets do not increase")
        found.update({(topic, partition, offset): value for offset, value in records})
        violations += [
            f"{topic}-{partition} at {offset}: {truncated(value)} was never sent"
            for offset, value in records
            if value not in history.sent
        ]
        if topic in idempotent:
            violations += duplicates(topic, partition, records)
            violations += reorderings(topic, partition, records)
    for position, value in history.acknowledged.items():
        got = found.get(position)
        if got is None:
            violations.append(f"missing: {truncated(value)} was acknowledged at {position}")
        elif got != value:
            violations.append(f"changed: {position} was acknowledged for {truncated(value)} and holds {truncated(got)}")
    violations += acknowledged_twice(history)
    return violations


def duplicates(topic: str, partition: int, records: list[tuple[int, bytes]]) -> list[str]:
    """Report values that occur more than once in a partition."""
    positions: dict[bytes, int] = {}
    violations = []
    for offset, value in records:
        if value in positions:
            violations.append(
                f"duplicate: {topic}-{partition} holds {truncated(value)} at {positions[value]} and {offset}"
            )
        positions[value] = offset
    return violations


def reorderings(topic: str, partition: int, records: list[tuple[int, bytes]]) -> list[str]:
    """Report values that follow a later value of the same producer."""
    last: dict[bytes, int] = {}
    violations = []
    for offset, value in records:
        producer, number = producer_and_number(value)
        if number < last.get(producer, -1):
            violations.append(
                f"reordered: {topic}-{partition} at {offset}: {truncated(value)} follows {last[producer]}"
            )
        last[producer] = number
    return violations


def acknowledged_twice(history: History) -> list[str]:
    """Report values that were acknowledged at two positions."""
    positions: dict[bytes, Position] = {}
    violations = []
    for position, value in history.acknowledged.items():
        if value in positions:
            violations.append(f"duplicate: {truncated(value)} was acknowledged at {positions[value]} and {position}")
        positions[value] = position
    return violations
