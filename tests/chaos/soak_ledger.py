"""Verifies a writer's numbered records while they are read, in memory that does not grow with their count."""

from __future__ import annotations

from collections.abc import Callable, Iterable


class Ledger:
    """The records of one writer, numbered from 0, and how far each reader has read each partition.

    A number is in every partition, or with `is_round_robin` only in partition `number % partitions`.
    """

    def __init__(
        self,
        name: str,
        readers: Iterable[str],
        partitions: int,
        fail: Callable[[str], None],
        *,
        is_round_robin: bool = False,
        end: int | None = 0,
    ) -> None:
        self.name, self.fail = name, fail
        self.step = partitions if is_round_robin else 1
        # The number after the last one that was written, or `None` while that is unknown.
        self.end = end
        # The next number, by reader and partition.
        self.positions = {(reader, index): index % self.step for reader in readers for index in range(partitions)}
        # Only those that a reader has yet to pass.
        self.aborted: set[int] = set()
        self.read_count = self.abort_count = 0

    def write(self, number: int) -> None:
        """Allow the numbers up to this one to be read. Each must be, unless it is aborted."""
        self.end = number + 1
        self._forbid_reads_from(self.end, "was never written")

    def abort(self, number: int) -> None:
        """Forbid the latest number."""
        self._forbid_reads_from(number, "was aborted")
        self.end = number + 1
        slowest = min(self.positions.values())
        self.aborted = {aborted for aborted in self.aborted if aborted >= slowest} | {number}
        self.abort_count += 1

    def read(self, reader: str, partition: int, number: int) -> None:
        """Verify a reader's next record."""
        self.read_count += 1
        expected = self._next(reader, partition)
        if number in self.aborted:
            self._report(reader, partition, f"{number} was aborted, but is read")
        elif (self.end is not None and number >= self.end) or (number - expected) % self.step:
            self._report(reader, partition, f"{number} was never written, but is read")
        elif number < expected:
            self._report(reader, partition, f"{number} is duplicated or out of order, expected {expected}")
        else:
            if number > expected:
                self._report(reader, partition, f"{expected} is lost or out of order, got {number}")
            self.positions[reader, partition] = number + self.step

    def unread(self) -> list[str]:
        """Describe the first missing record of each reader and partition."""
        return [
            f"{self.name}, partition {partition}, reader {reader}: {self._next(reader, partition)} is not read"
            for reader, partition in self.positions
            if self.end is None or self._next(reader, partition) < self.end
        ]

    def _next(self, reader: str, partition: int) -> int:
        number = self.positions[reader, partition]
        while number in self.aborted:
            number += self.step
        return number

    def _forbid_reads_from(self, number: int, reason: str) -> None:
        for (reader, partition), position in self.positions.items():
            if position - self.step >= number:
                self._report(reader, partition, f"{position - self.step} {reason}, but is read")

    def _report(self, reader: str, partition: int, problem: str) -> None:
        self.fail(f"{self.name}, partition {partition}, reader {reader}: {problem}")
