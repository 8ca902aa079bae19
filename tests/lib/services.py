"""Runs other projects' servers on loopback."""

from __future__ import annotations

import http.client
import json
import os
import signal
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from cluster import eventually

START_TIMEOUT_S = 300


@contextmanager
def running(
    command: Sequence[str], log: Path, is_ready: Callable[[], object], stop: int = signal.SIGKILL, **options: Any
) -> Iterator[None]:
    """Run a server, from when it is ready until the `with` statement ends. `options` are those of `Popen`."""
    options = {"env": {"PATH": os.environ["PATH"], "TZ": "UTC", "LC_ALL": "C.UTF-8"}} | options
    with (
        log.open("ab") as output,
        subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, **options) as process,
    ):

        def has_started() -> object:
            if process.poll() is not None:
                raise RuntimeError(f"{command[0]} exited with code {process.returncode}; see {log}")
            return is_ready()

        try:
            eventually(f"the server with the log {log} is ready", has_started, START_TIMEOUT_S)
            yield
        finally:
            process.send_signal(stop)


def call(port: int, method: str, path: str, body: object = None) -> tuple[int, Any]:
    """Send JSON to a local port. Return the status and the JSON of the response."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        text = None if body is None else json.dumps(body)
        connection.request(method, path, text, {"Content-Type": "application/json"})
        response = connection.getresponse()
        data = response.read()
    return response.status, json.loads(data) if data.startswith((b"{", b"[")) else data
