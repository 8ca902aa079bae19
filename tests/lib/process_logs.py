"""Announces the log files of the servers that tests start, so that they can be saved after a failure."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Callable
from pathlib import Path

# Called with the log file and the process after each start.
LISTENERS: list[Callable[[Path, subprocess.Popen[bytes]], None]] = []


def announce(path: Path, process: subprocess.Popen[bytes]) -> None:
    """Call the listeners, and append the path to the file that `TEST_LOG_INDEX` names, if it is set.

    That file is for a runner that has to kill a hung pytest process. A restart repeats the path.
    """
    if index := os.environ.get("TEST_LOG_INDEX"):
        with Path(index).open("a") as file:
            file.write(f"{path.absolute()}\n")
    for listener in LISTENERS:
        listener(path, process)
