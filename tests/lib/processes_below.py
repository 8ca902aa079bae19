"""Finds the descendants of a process, to check later that all of them have exited."""

from __future__ import annotations

import os
import select
import signal
from contextlib import suppress
from pathlib import Path

WAIT_S = 60


class Descendants:
    """The processes below one, at the time of the call. A later process with the same id is never mistaken for one."""

    def __init__(self, pid: int) -> None:
        self.handles = {child: os.pidfd_open(child) for child in _below(pid)}

    def assert_all_exit(self) -> None:
        """Wait for them, and kill those that remain."""
        left = [pid for pid, handle in self.handles.items() if not select.select([handle], [], [], WAIT_S)[0]]
        for handle in self.handles.values():
            with suppress(ProcessLookupError):
                signal.pidfd_send_signal(handle, signal.SIGKILL)
            os.close(handle)
        assert not left, f"these processes kept running: {left}"


def _below(pid: int) -> list[int]:
    children = []
    for path in Path("/proc").glob("[0-9]*/stat"):
        with suppress(OSError):
            if int(path.read_text().rpartition(")")[2].split()[1]) == pid:
                children.append(int(path.parent.name))
    return [each for child in children for each in (child, *_below(child))]
