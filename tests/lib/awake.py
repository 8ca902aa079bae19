"""Keeps the cores from halting while latencies are measured.

A virtual core that has halted waits for its host before it runs again. With thousands of wake-ups a second that has
taken 40 % of the time, and doubled the median of a produce.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator

from cluster import Node

# Runs only while its core has nothing else to do, and ends with the process that has started it.
SPIN = """
import os, sys
core, parent = map(int, sys.argv[1:])
os.sched_setaffinity(0, {core})
os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
while os.getppid() == parent:
    pass
"""


@contextlib.contextmanager
def cores() -> Iterator[None]:
    """No core halts meanwhile. Nodes are to be started within."""
    commands = ([sys.executable, "-c", SPIN, str(core), str(os.getpid())] for core in os.sched_getaffinity(0))
    spinners = [subprocess.Popen(command) for command in commands]
    # Linux shares the cores out among sessions first: a spinner gives way only to processes of its own.
    Node.has_own_session = False
    try:
        yield
    finally:
        Node.has_own_session = True
        for spinner in spinners:
            spinner.kill()
            spinner.wait()
