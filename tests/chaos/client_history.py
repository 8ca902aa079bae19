"""Converts the clients' journals of one partition to a history, and passes it to `chronik-history`."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import journal

# The largest producer number and record count of a history. No producer has that number.
LIMIT = (1 << 32) - 1

Entries = Iterable[tuple[int, int, int]]
"""Offset, code and time."""
Run = tuple[int, int, int, int, int]
"""The first offset, producer and number of consecutive records, their count, and the time of the last."""


class History:
    """The calls that concern one partition. With `step`, its producers send it only every such number."""

    def __init__(self, topic: str, index: int, step: int) -> None:
        self.partition, self.step, self.remainder = {"topic": 1, "index": index}, step, index % step
        self.lines: list[str] = []
        self.add(0, 0, {"Topic": {"name": topic, "id": 1}})

    def add(self, start_ms: int, end_ms: int, operation: dict[str, Any], outcome: str = "Success") -> None:
        """Add a call."""
        call = {"start_ms": start_ms, "end_ms": end_ms, "outcome": outcome, "operation": operation}
        self.lines.append(json.dumps(call))

    def runs(self, entries: Entries) -> Iterator[Run]:
        """Merge the entries that have consecutive offsets and values."""
        first = producer = number = count = last_ms = 0
        for offset, code, at_ms in entries:
            its_number, remainder = divmod(journal.number_of(code), self.step)
            is_known = code != journal.NO_CODE and remainder == self.remainder
            its_producer = code >> journal.NUMBER_BITS if is_known else LIMIT
            if (offset, its_producer, its_number) != (first + count, producer, number + count) or first < 0:
                if count:
                    yield first, producer, number, count, last_ms
                first, producer, number, count = offset, its_producer, its_number, 0
            count, last_ms = count + 1, at_ms
        if count:
            yield first, producer, number, count, last_ms

    def add_writes(self, acknowledged: Entries, sent_below: dict[str, int]) -> None:
        """Add the acknowledged records, and with an unknown outcome all others below each producer's limit."""

        def produce(run: Run, outcome: str) -> None:
            offset, producer, number, count, at_ms = run
            values = {"first": {"producer": producer, "number": number}, "count": min(count, LIMIT)}
            stored = {"partition": self.partition, "delivery": "Idempotent", "offset": None if offset < 0 else offset}
            self.add(0, at_ms, {"Produce": stored | values}, outcome)

        covered: dict[int, list[tuple[int, int]]] = {}
        for run in self.runs(acknowledged):
            produce(run, "Success")
            covered.setdefault(run[1], []).append((run[2], run[2] + run[3]))
        for letter, limit in sent_below.items():
            producer, count = ord(letter) if letter else 0, -((self.remainder - limit) // self.step)
            position = 0
            for begin, end in sorted([*covered.get(producer, []), (count, LIMIT)]):
                if position < begin:
                    produce((journal.NO_OFFSET, producer, position, begin - position, 0), "Unknown")
                position = max(position, end)

    def add_read(self, kind: str, start_ms: int, entries: Entries) -> int:
        """Add a `Fetch` or a `Scan` that began at offset 0, and return the number of its records."""
        runs = list(self.runs(entries))
        read = {
            "partition": self.partition,
            "is_read_committed": False,
            "offsets": {"start": 0, "end": max((offset + count for offset, _, _, count, _ in runs), default=0)},
            # The fields of a run and of a value, in their order.
            "runs": [(offset, (producer, number), count) for offset, producer, number, count, _ in runs],
        }
        self.add(start_ms, max(start_ms, runs[-1][4] if runs else 0), {kind: read})
        return sum(run[3] for run in runs)

    def check(self, checker: Path) -> list[str]:
        """Return the violations."""
        done = subprocess.run([checker], input="\n".join(self.lines), capture_output=True, text=True, check=False)
        if done.returncode != (1 if done.stdout else 0):
            raise RuntimeError(f"{checker} exited with code {done.returncode}: {done.stderr}")
        return done.stdout.splitlines()
