"""Finds the descendants of a process, to check later that all of them have exited."""

from __future__ import annotations

import os
import signal
import time
from contextlib import suppress
from pathlib import Path

WAIT_S = 60
# Positions in /proc/PID/stat, after the program's name.
STATE, PARENT, THREADS, START_TIME = 0, 1, 17, 19


class Descendants:
    """The processes below one, at the time of the call. A later process with the same id has another start time."""

    def __init__(self, pid: int) -> None:
        self.start_times = _below(pid)

    def assert_all_exit(self) -> None:
        """Wait for them, and kill those that remain."""
        deadline = time.monotonic() + WAIT_S
        while (left := [pid for pid in self.start_times if self._runs(pid)]) and time.monotonic() < deadline:
            time.sleep(0.02)
        for pid in left:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        assert not left, f"these processes kept running: {left}"

    def _runs(self, pid: int) -> bool:
        stat = _stat(pid)
        # The main thread may be a zombie while other threads still hold the files.
        return bool(stat) and stat[START_TIME] == self.start_times[pid] and (stat[STATE], stat[THREADS]) != ("Z", "1")


def _stat(pid: int) -> list[str]:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return []


def _below(parent: int) -> dict[int, str]:
    found: dict[int, str] = {}
    for pid in (int(path.name) for path in Path("/proc").glob("[0-9]*")):
        if (stat := _stat(pid)) and int(stat[PARENT]) == parent:
            found |= {pid: stat[START_TIME], **_below(pid)}
    return found
