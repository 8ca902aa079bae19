"""Announces the log files of the servers that tests start, to be searched for panics and saved after a failure."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

Process = subprocess.Popen[bytes] | subprocess.Popen[str]
# Called with the log file and the process after each start.
LISTENERS: list[Callable[[Path, Process | None], None]] = []


def announce(path: Path, process: Process | None = None) -> None:
    """Call the listeners, and append the path to the file that `TEST_LOG_INDEX` names, if it is set.

    That file is for a runner that has to kill a hung pytest process. A restart repeats the path.
    Without a process, the log is tracked until the current test or fixture ends.
    """
    if index := os.environ.get("TEST_LOG_INDEX"):
        with Path(index).open("a") as file:
            file.write(f"{path.absolute()}\n")
    for listener in LISTENERS:
        listener(path, process)
