"""A node shuts down when its terminal is closed, and ignores any other SIGHUP."""

from __future__ import annotations

import contextlib
import os
import pty
import signal
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import process_logs
import pytest

from cluster import eventually
from daemon import STOP_TIMEOUT_S, Chronik, responds

pytestmark = [pytest.mark.suite("terminal"), pytest.mark.full, pytest.mark.chronik_only]

# Longer than a node waits for a SIGHUP after its terminal has gone, and for the reverse.
GAP_S = 2.5
# These run as the session's leader. Each writes the node's process id to a file.
IN_FOREGROUND = 'echo $$ >pid; exec "$0" >log'
UNDER_SHELL = '"$0" >log & echo $! >pid; wait'
UNDER_NOHUP = 'echo $$ >pid; exec nohup "$0" >log'
DISOWNED = 'set -m; "$0" >log & echo $! >pid; disown; read -r'


@dataclass
class Session:
    """A node that a shell has started in a terminal."""

    node: Chronik
    leader: subprocess.Popen[bytes]
    terminal: contextlib.ExitStack
    pid: int

    def log(self) -> str:
        return (self.node.data_dir.parent / "log").read_text()

    def is_serving(self) -> bool:
        return responds(self.node.host, self.node.port, 30) and "Shutting down" not in self.log()


@contextlib.contextmanager
def in_terminal(binary: Path, directory: Path, script: str) -> Iterator[Session]:
    node = Chronik(binary, directory / "data")
    node.configs = {"console": "off"}
    master, slave = pty.openpty()
    with contextlib.ExitStack() as terminal:
        terminal.callback(os.close, master)
        # The tests themselves may run under nohup.
        command = ["env", "--default-signal=HUP", "setsid", "--ctty", "bash", "-c", script, str(node.binary)]
        leader = subprocess.Popen(
            command, env=node.environment(), cwd=directory, stdin=slave, stdout=slave, stderr=slave
        )
        os.close(slave)
        eventually("the shell has started the node", lambda: (directory / "pid").read_text().strip())
        pid = int((directory / "pid").read_text())
        try:
            eventually("the node serves", lambda: responds(node.host, node.port))
            process_logs.announce(directory / "log")
            yield Session(node, leader, terminal, pid)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
            leader.kill()
            leader.wait()


@pytest.mark.parametrize("script", [IN_FOREGROUND, UNDER_SHELL], ids=["leader", "under-a-shell"])
def test_closed_terminal_shuts_the_node_down_but_a_signal_alone_does_not(
    binary: Path, tmp_path: Path, script: str
) -> None:
    with in_terminal(binary, tmp_path, script) as session:
        os.kill(session.pid, signal.SIGHUP)
        time.sleep(GAP_S)
        assert session.is_serving()
        session.terminal.close()
        eventually("a graceful shutdown", lambda: "INFO Shut down" in session.log(), 30)
        assert "closed terminal" in session.log()
        assert session.leader.wait(STOP_TIMEOUT_S) == (0 if script == IN_FOREGROUND else -signal.SIGHUP)


@pytest.mark.parametrize("script", [UNDER_NOHUP, DISOWNED], ids=["nohup", "disowned"])
def test_detached_node_outlives_its_terminal_and_a_later_signal(binary: Path, tmp_path: Path, script: str) -> None:
    with in_terminal(binary, tmp_path, script) as session:
        session.terminal.close()
        time.sleep(GAP_S)
        os.kill(session.pid, signal.SIGHUP)
        time.sleep(GAP_S)
        assert session.is_serving()
