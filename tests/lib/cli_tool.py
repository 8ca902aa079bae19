"""Runs the command line tool with pipes or on a terminal."""

from __future__ import annotations

import fcntl
import json
import os
import pty
import re
import select
import struct
import subprocess
import tempfile
import termios
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import wire
from checks import expect
from cluster import eventually
from data import topic_name

TIMEOUT_S = 150
PRINTED_MAX = 2000
LIST_GROUPS = 16
# For the first use of a feature on a new cluster, which can be slow.
LONG_TIMEOUTS = ("--timeout", "60s")
# The commands whose examples test_cli_admin.py runs, because they need an authorizer or a transaction.
ADMIN_COMMANDS = tuple(
    f"chronik {name} "
    for name in ("acl", "user", "quota", "transaction", "leader", "group delete-offsets", "group copy")
)


class Tool:
    """The binary under the name `chronik`, connected to one cluster."""

    def __init__(self, binary: Path, bootstrap: str, settings: dict[str, str] | None = None) -> None:
        self.directory = tempfile.TemporaryDirectory(prefix="chronik-cli-")
        self.path = Path(self.directory.name) / "chronik"
        self.path.symlink_to(binary.resolve())
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")}
        # Ignore the profiles of the user who runs the tests.
        self.environment = inherited | {
            "HOME": self.directory.name,
            "XDG_CONFIG_HOME": f"{self.directory.name}/config",
            "PATH": f"{self.directory.name}:{inherited.get('PATH', '')}",
            "CHRONIK_BOOTSTRAP": bootstrap,
            **(settings or {}),
        }

    def run(self, *arguments: str, given: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        """Run the tool without checking its exit code."""
        return subprocess.run(
            [self.path, *arguments],
            input=given,
            capture_output=True,
            env=self.environment,
            timeout=TIMEOUT_S,
            check=False,
        )

    def raw(self, *arguments: str, given: bytes = b"", code: int = 0) -> bytes:
        """Run the tool, check its exit code and return its standard output."""
        done = self.run(*arguments, given=given)
        expect(f"exit code of chronik {' '.join(arguments)} ({printed(done)})", done.returncode, code)
        return done.stdout

    def text(self, *arguments: str, given: bytes = b"", code: int = 0) -> str:
        """Like `raw`, decoded."""
        return self.raw(*arguments, given=given, code=code).decode()

    def text_while(self, repeated: Callable[[], object], *arguments: str, code: int = 0) -> str:
        """Like `text`, calling `repeated` in a loop while the tool runs."""
        with ThreadPoolExecutor() as pool:
            run = pool.submit(self.text, *arguments, code=code)
            while wait([run], timeout=0.3).not_done:
                repeated()
        return run.result()

    def json(self, *arguments: str, given: bytes = b"", code: int = 0) -> Any:
        """Run the tool with JSON output and return the document."""
        return json.loads(self.raw(*arguments, "--format", "json", given=given, code=code))

    def json_lines(self, *arguments: str) -> list[Any]:
        """Run the tool with JSON output and return one document per line."""
        return [json.loads(line) for line in self.raw(*arguments, "--format", "json").splitlines()]

    def error_text(self, *arguments: str, given: bytes = b"", code: int = 1) -> str:
        """Check the exit code and that standard output is empty. Return standard error."""
        done = self.run(*arguments, given=given)
        words = done.stderr.decode()
        expect(
            f"exit code and data of chronik {' '.join(arguments)} ({words})",
            (done.returncode, done.stdout),
            (code, b""),
        )
        return words

    def shell(self, line: str) -> subprocess.CompletedProcess[bytes]:
        """Run a shell command line, such as an example from the help."""
        return subprocess.run(
            ["bash", "-o", "pipefail", "-c", line],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            cwd=self.directory.name,
            env=self.environment,
            timeout=TIMEOUT_S,
            check=False,
        )

    @contextmanager
    def streaming(self, *arguments: str) -> Iterator[Callable[[], Any]]:
        """Run a streaming command with JSON output on a terminal. Yield a function that reads the next document."""
        terminal, end = pty.openpty()
        process = subprocess.Popen([self.path, *arguments, "--format", "json"], stdout=end, env=self.environment)
        os.close(end)
        with os.fdopen(terminal, "rb", buffering=0) as lines:

            def document() -> Any:
                expect(f"chronik {' '.join(arguments)} prints", select.select([lines], [], [], TIMEOUT_S)[0], [lines])
                return json.loads(lines.readline())

            try:
                yield document
            finally:
                process.kill()
                process.wait()

    def on_terminal(self, *arguments: str, width: int = 80, typed: bytes = b"", code: int = 0) -> str:
        """Run the tool on a terminal and return its output. `typed` is the reply to the first prompt."""
        terminal, end = pty.openpty()
        fcntl.ioctl(end, termios.TIOCSWINSZ, struct.pack("HHHH", 50, width, 0, 0))
        process = subprocess.Popen(
            [self.path, *arguments], stdin=end, stdout=end, stderr=end, env=self.environment, start_new_session=True
        )
        os.close(end)
        sent = b""
        deadline = time.monotonic() + TIMEOUT_S
        try:
            while time.monotonic() < deadline:
                if not select.select([terminal], [], [], 1)[0]:
                    continue
                try:
                    chunk = os.read(terminal, 65536)
                except OSError:
                    # Reading a terminal fails once its last process has exited.
                    break
                sent += chunk
                if typed and sent.rstrip().endswith((b"]", b":")):
                    os.write(terminal, typed + b"\n")
                    typed = b""
            label = f"exit code of chronik {' '.join(arguments)} on a terminal ({sent[-PRINTED_MAX:]!r})"
            expect(label, process.wait(TIMEOUT_S), code)
        finally:
            process.kill()
            process.wait()
            os.close(terminal)
        return sent.decode().replace("\r\n", "\n")


def make_topic(tool: Tool, purpose: str, *words: str) -> str:
    """Create a unique topic and wait until its partitions have leaders."""
    name = topic_name(purpose)
    tool.text("topic", "create", name, *words)
    eventually(f"{name} has leaders", lambda: tool.run("consume", name, "-n", "1").returncode == 0)
    return name


def await_group_coordinators(bootstrap: str) -> None:
    """Create `__consumer_offsets` on a single broker, and wait until all its partitions are loaded.

    Until then, ListGroups fails, and the tool reports an incomplete list of groups.
    """
    with wire.Connection(bootstrap) as connection:
        eventually("a coordinator", lambda: connection.request(wire.FIND_COORDINATOR, 0, wire.string("any")).i16() == 0)
        eventually("all groups are loaded", lambda: connection.request(LIST_GROUPS, 0, b"").i16() == 0)


def printed(done: subprocess.CompletedProcess[bytes]) -> str:
    """Return stdout and stderr of a run, for a failure message."""
    return (done.stderr[:PRINTED_MAX] + done.stdout[:PRINTED_MAX]).decode(errors="replace")


def rows(table: str) -> list[list[str]]:
    """The cells of a table without its header. Two or more spaces separate cells."""
    return [re.split(r" {2,}", line.strip()) for line in table.splitlines()[1:]]
