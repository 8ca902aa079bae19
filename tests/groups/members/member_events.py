"""Shared code of the Python group members: their arguments, their event output, and SIGTERM handling."""

from __future__ import annotations

import json
import signal
import sys
import time
from collections.abc import Iterable
from types import FrameType


class Member:
    """The arguments of a member. It prints its events to standard output, one JSON object per line."""

    def __init__(self) -> None:
        self.bootstrap, self.topic, self.group, self.assignor, self.name, session, instance = sys.argv[1:8]
        self.session_timeout_ms = int(session)
        # The client default is 3 s.
        self.heartbeat_interval_ms = min(3_000, self.session_timeout_ms // 10)
        self.instance = instance or None
        self.leaves = False
        signal.signal(signal.SIGTERM, self._leave)

    def _leave(self, _number: int, _frame: FrameType | None) -> None:
        self.leaves = True

    def emit(self, name: str, **fields: object) -> None:
        print(json.dumps({"name": name, "time_ns": time.time_ns(), **fields}), flush=True)

    def consumed(self, positions: Iterable[tuple[int, int]]) -> None:
        """Report the consumed records, which may have gaps."""
        ranges: list[list[int]] = []
        for partition, offset in sorted(positions):
            if ranges and ranges[-1][0] == partition and ranges[-1][2] == offset - 1:
                ranges[-1][2] = offset
            else:
                ranges.append([partition, offset, offset])
        if ranges:
            self.emit("consumed", ranges=ranges)

    def committed(self, positions: Iterable[tuple[int, int]]) -> None:
        """Report the offsets that the coordinator acknowledged. A negative offset means none."""
        if offsets := [[partition, offset] for partition, offset in positions if offset >= 0]:
            self.emit("committed", offsets=offsets)
