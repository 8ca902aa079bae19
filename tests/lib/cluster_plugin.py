"""A pytest plugin that keeps clusters stable on a busy machine, and checks and saves the servers' logs.

Each `cluster.Node` gets a long broker session, unless its settings have another one. The marker `failure_detection`
turns that off. For a shared cluster, it must be on the fixture's class or module. Benchmarks run without pytest, and
therefore with the server's defaults.

A test fails if a server logs a panic during its setup, call or teardown, because a handler's panic only closes the
connection. Servers log asynchronously, so a shared server's panic may instead fail the next test.

A failed test's logs go to `failed/TEST` in the `--logs` directory: those of its own servers, and of all shared ones.
"""

from __future__ import annotations

import re
import shutil
import zlib
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

import process_logs
import pytest

from cluster import LONG_BROKER_SESSION, Node
from daemon import settings_of

# A test, or the class, module or session of a shared fixture.
Scope = pytest.Item | pytest.Collector
NAME_CHARS_MAX = 180
OLD_BINARY_FIXTURE = re.compile(r"(\w+_)?old_binary|release_\d+_binary")
# Matches the start of a text or JSON message, which a client cannot forge: the server escapes line breaks, and quotes
# in JSON. Dropped lines may have included a panic. Rust's own message appears if logging has not started yet.
PANIC = re.compile(
    rb"""(\[[^]]*\] [A-Z]+ |\{.*"message":")(Thread '[^']*' panicked|\d+ lines were dropped here)"""
    rb"|thread '.* panicked at "
)
PANICS_SHOWN_MAX = 5


@dataclass
class Log:
    """A server's log. It is held open, because a `with` block deletes it before pytest sees the failure."""

    path: Path
    file: BinaryIO
    process: process_logs.Process | None
    scope: Scope
    searched_bytes: int = 0

    def read_panics(self) -> Iterator[str]:
        """Yield the panics that the server has logged since the last call."""
        self.file.seek(self.searched_bytes)
        for line in self.file:
            if PANIC.match(line):
                yield f"{self.path}: {line.decode(errors='replace').rstrip()}"
            elif not line.endswith(b"\n"):
                break
            self.searched_bytes += len(line)


def default_settings(scope: Scope) -> dict[str, str]:
    """Return the default settings of the nodes that a test or a shared fixture creates."""
    # Earlier releases refuse to start with the setting.
    has_old_binary = any(map(OLD_BINARY_FIXTURE.fullmatch, getattr(scope, "fixturenames", ())))
    return {} if has_old_binary or scope.get_closest_marker("failure_detection") else settings_of(LONG_BROKER_SESSION)


def failure_directory(item: pytest.Item) -> Path:
    """Return the directory for the logs of a failed test."""
    name = re.sub(r"[^\w.-]+", "-", f"{item.path.stem}-{item.name}")[:NAME_CHARS_MAX].rstrip("-")
    # The checksum separates tests whose names differ only in the characters that were dropped.
    return Path(item.config.getoption("logs")).absolute() / "failed" / f"{name}-{zlib.crc32(item.nodeid.encode()):08x}"


def fail_report(report: pytest.TestReport, reason: str) -> None:
    """Turn any outcome into a failure, and keep the text of an earlier failure."""
    report.longrepr = f"{reason}\n\n{report.longreprtext}" if report.failed else reason
    report.outcome = "failed"
    # pytest's exit code ignores a failure with this attribute.
    vars(report).pop("wasxfail", None)


class ClusterPlugin:
    """Tracks the test or fixture that is running, and the logs of the servers that each has started."""

    def __init__(self) -> None:
        self.scope: Scope | None = None
        # By device and inode: a path may be reused for another server's log.
        self.logs: dict[tuple[int, int], Log] = {}

    @contextmanager
    def _within(self, scope: Scope) -> Iterator[None]:
        outer = self.scope, Node.default_settings
        self.scope, Node.default_settings = scope, default_settings(scope)
        try:
            yield
        finally:
            self.scope, Node.default_settings = outer

    def track(self, path: Path, process: process_logs.Process | None) -> None:
        """Hold a log open. After a restart, it still belongs to the scope of the first start."""
        status = path.stat()
        if (key := (status.st_dev, status.st_ino)) in self.logs:
            self.logs[key].process = process
        elif self.scope is not None:
            self.logs[key] = Log(path, path.open("rb"), process, self.scope)

    def _save(self, directory: Path) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        for number, log in enumerate(list(self.logs.values()), 1):
            log.file.seek(0)
            with (directory / f"{number:02}-{log.path.parent.name}-{log.path.name}").open("wb") as copy:
                shutil.copyfileobj(log.file, copy)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, object, object]:
        # Logs of an earlier run would mislead.
        shutil.rmtree(failure_directory(item), ignore_errors=True)
        with self._within(item):
            result = yield
        remaining_scopes = nextitem.listchain() if nextitem else []
        for key, log in list(self.logs.items()):
            if log.scope not in remaining_scopes and (log.process is None or log.process.poll() is not None):
                self.logs.pop(key).file.close()
        return result

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator[None, object, object]:
        with self._within(request.node):
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if panics := [panic for log in list(self.logs.values()) for panic in log.read_panics()]:
            fail_report(report, "\n".join(["A server panicked, or dropped log lines:", *panics[:PANICS_SHOWN_MAX]]))
        if report.failed and self.logs:
            directory = failure_directory(item)
            try:
                self._save(directory)
                text = f"Saved in {directory}"
            except OSError as error:
                # An exception in this hook would end the session.
                text = f"Cannot save them in {directory}: {error}"
            report.sections.append(("Logs of the servers", text))
        return report


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "failure_detection: clusters have the server's default broker session instead of a long one"
    )
    plugin = ClusterPlugin()
    config.pluginmanager.register(plugin)
    process_logs.LISTENERS.append(plugin.track)
