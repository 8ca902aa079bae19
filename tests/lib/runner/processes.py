"""Starts a command, and inspects or kills it together with every process that it has started."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import time
import uuid
from collections.abc import Sequence
from pathlib import Path

POLL_INTERVAL_S = 0.1
# The time in which a terminated process may clean up.
TERMINATION_TIMEOUT_S = 30
# The time for the native stacks of all processes of one command.
DEBUGGER_TIMEOUT_S = 60


def _read(path: Path) -> str:
    """Read a file under /proc. It is empty if its process has exited, or is another user's."""
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""


class ProcessTree:
    """A command in its own session, with its output in a file.

    Linux divides CPU time among sessions first, and each node has its own. In a shared session, all tests and their
    JVMs would together get the share of one node.
    """

    def __init__(self, command: Sequence[str | Path], log: Path, variables: dict[str, str] | None = None) -> None:
        # Descendants inherit this variable, which identifies them after their parent has exited.
        self._tag = f"TEST_TREE_{uuid.uuid4().hex}"
        self.log = log
        self.started = self._printed = time.monotonic()
        self._log_bytes = 0
        self.cpu_s = 0.0
        with log.open("ab") as output:
            self._process = subprocess.Popen(
                command,
                env={**os.environ, **(variables or {}), self._tag: "1"},
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def exit_code(self) -> int | None:
        """Return the exit code, or None while the command runs."""
        if self._process.returncode is None:
            pid, status, usage = os.wait4(self._process.pid, os.WNOHANG)
            if pid:
                self._process.returncode = os.waitstatus_to_exitcode(status)
                self.cpu_s = usage.ru_utime + usage.ru_stime
        return self._process.returncode

    def duration(self) -> str:
        """Describe the wall and CPU time of a command that has just exited."""
        return f"{time.monotonic() - self.started:.0f} s, CPU {self.cpu_s:.0f} s"

    def silence_s(self) -> float:
        """Return for how long repeated calls have seen no new output."""
        if (size := self.log.stat().st_size) != self._log_bytes:
            self._log_bytes, self._printed = size, time.monotonic()
        return time.monotonic() - self._printed

    def log_tail(self, line_count: int = 40) -> str:
        """Return the end of the output."""
        return "\n".join(self.log.read_text(errors="replace").splitlines()[-line_count:])

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the command's own process, unless it has exited."""
        if self.exit_code() is None:
            os.kill(self._process.pid, number)

    def pids(self) -> list[int]:
        """Return the running processes of the tree, the command's own first."""
        members = [self._process.pid] if self.exit_code() is None else []
        parents = {}
        for directory in Path("/proc").glob("[0-9]*"):
            pid, status = int(directory.name), _read(directory / "stat").rpartition(")")[2].split()
            if status and status[0] != "Z":
                parents[pid] = int(status[1])
                if pid not in members and f"{self._tag}=" in _read(directory / "environ"):
                    members.append(pid)
        # A child may have an environment of its own.
        while children := [pid for pid, parent in parents.items() if parent in members and pid not in members]:
            members += children
        return members

    def native_stacks(self) -> str:
        """Describe where each thread waits in the kernel, and add its stack if gdb is installed and may attach."""
        lines, deadline = [], time.monotonic() + DEBUGGER_TIMEOUT_S
        for pid in self.pids():
            directory = Path(f"/proc/{pid}")
            lines.append(f"Process {pid}: " + _read(directory / "cmdline").replace("\0", " ")[:200])
            with contextlib.suppress(OSError):
                for thread in sorted((directory / "task").iterdir()):
                    lines.append(f"  thread {_read(thread / 'comm').strip()}: {_read(thread / 'wchan')}")
            if shutil.which("gdb") and (remaining_s := deadline - time.monotonic()) > 0:
                command = ["gdb", "--batch", "--nx", "--readnever", f"--pid={pid}", "--ex=thread apply all bt 25"]
                with contextlib.suppress(subprocess.TimeoutExpired):
                    done = subprocess.run(
                        command, stdin=subprocess.DEVNULL, capture_output=True, timeout=remaining_s, check=False
                    )
                    output = done.stdout.decode(errors="replace").splitlines()
                    lines += [f"  {line}" for line in output if line.startswith(("Thread", "#"))]
        return "\n".join(lines)

    def kill(self) -> None:
        """Kill all remaining processes."""
        deadline = time.monotonic() + TERMINATION_TIMEOUT_S
        while (pids := self.pids()) and time.monotonic() < deadline:
            for pid in pids:
                with contextlib.suppress(ProcessLookupError, PermissionError):
                    os.kill(pid, signal.SIGKILL)
            time.sleep(POLL_INTERVAL_S)


def terminate(trees: list[ProcessTree]) -> None:
    """Let the commands clean up after SIGTERM, and then kill all remaining processes."""
    try:
        for tree in trees:
            tree.send(signal.SIGTERM)
        deadline = time.monotonic() + TERMINATION_TIMEOUT_S
        while time.monotonic() < deadline and any(tree.exit_code() is None for tree in trees):
            time.sleep(POLL_INTERVAL_S)
    finally:
        for tree in trees:
            tree.kill()
