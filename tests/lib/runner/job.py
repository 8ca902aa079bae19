"""Runs some tests of one suite in a pytest process, and enforces their timeouts from outside."""

from __future__ import annotations

import contextlib
import json
import shutil
import signal
import time
from collections.abc import Sequence
from pathlib import Path

from .cases import Case
from .processes import POLL_INTERVAL_S, ProcessTree
from .report import Report, Result, totals

# The time that pytest may take to start, and to exit after its last test.
BETWEEN_TESTS_TIMEOUT_S = 300.0
# The time in which a process that is not stopped writes its Python stacks.
STACKS_TIMEOUT_S = 10


class Job:
    """A running pytest process. `plugin.JobReporter` is its other side."""

    def __init__(self, pytest: Sequence[str | Path], cases: list[Case], directory: Path, report: Report) -> None:
        self.cases = cases
        self.directory = directory
        # The tests that have not started.
        self.waiting = {case.node_id: case for case in cases}
        self._report = report
        self._results: list[Result] = []
        self._current: Case | None = None
        self._details: list[str] = []
        self._seeds = ""
        self._changed = time.monotonic()
        self._events_read = 0
        directory.mkdir(parents=True)
        (directory / "tests.json").write_text(json.dumps(list(self.waiting)))
        for name in ("events", "stacks.log", "log-index"):
            (directory / name).touch()
        files = dict.fromkeys(node_id.partition("::")[0] for node_id in self.waiting)
        command = [*pytest, "--verbose", "-raP", f"--job={directory}", *files]
        self.tree = ProcessTree(command, directory / "pytest.log", {"TEST_LOG_INDEX": str(directory / "log-index")})

    def poll(self) -> bool:
        """Report new results, and return whether the job is over. Tests that still wait then need another job."""
        code = self.tree.exit_code()
        self._read_events()
        if code is None:
            timeout_s = self._current.timeout_s if self._current else BETWEEN_TESTS_TIMEOUT_S
            if time.monotonic() - self._changed < timeout_s:
                return False
            self._save_logs()
            self._abort(f"timed out after {timeout_s:.0f} s\n{self._stacks()}")
        elif not self._current and code == 1 and self._has_failed():
            # With an option such as `-x`, the remaining tests must not run.
            self.waiting.clear()
        elif self._current or self.waiting or code:
            self._save_logs()
            self._abort(f"pytest exited unexpectedly with code {code}\n{self.tree.log_tail()}")
        self.tree.kill()
        outcomes = [result.outcome for result in self._results]
        verdict = "FAIL" if self._has_failed() else "PASS" if "passed" in outcomes else "SKIP"
        self._report.progress(f"{verdict} {self.directory.name} ({self.tree.duration()}; {totals(outcomes)})")
        return True

    def _has_failed(self) -> bool:
        return any(result.outcome == "failed" for result in self._results)

    def _read_events(self) -> None:
        with (self.directory / "events").open("rb") as events:
            events.seek(self._events_read)
            lines = [line for line in events.read().splitlines(keepends=True) if line.endswith(b"\n")]
        for line in lines:
            self._events_read += len(line)
            self._changed = time.monotonic()
            event = json.loads(line)
            if event["kind"] == "start":
                self._current = self.waiting.pop(event["node_id"])
            elif event["kind"] == "detail":
                self._details.append(event["text"])
            elif event["kind"] == "seeds":
                self._seeds = event["text"]
            else:
                self._finish(event["outcome"], event["wall_s"], event["cpu_s"], event["teardown"])

    def _finish(self, outcome: str, wall_s: float, cpu_s: float = 0, teardown: str = "failed") -> None:
        name = self._current.node_id if self._current else f"{self.directory.name}, outside its tests"
        detail, seeds = "\n".join(self._details), self._seeds
        result = Result(self.cases[0].suite, name, outcome, detail, wall_s, cpu_s, self.directory, seeds, teardown)
        self._current, self._details, self._seeds = None, [], ""
        self._results.append(result)
        self._report.add(result)

    def _stacks(self) -> str:
        path = self.directory / "stacks.log"
        self.tree.send(signal.SIGUSR1)
        deadline = time.monotonic() + STACKS_TIMEOUT_S
        while self.tree.exit_code() is None and time.monotonic() < deadline:
            size = path.stat().st_size
            time.sleep(POLL_INTERVAL_S)
            if 0 < size == path.stat().st_size:
                break
        # A test that is only slow would continue, and start the next one.
        self.tree.send(signal.SIGSTOP)
        native = self.tree.native_stacks()
        with path.open("a") as stacks:
            print(native, file=stacks)
        return path.read_text(errors="replace")

    def _save_logs(self) -> None:
        """Save the logs of the brokers, because pytest no longer can."""
        logs = dict.fromkeys((self.directory / "log-index").read_text().splitlines())
        for number, log in enumerate(map(Path, logs), 1):
            # The logs of earlier tests are deleted.
            with contextlib.suppress(FileNotFoundError):
                shutil.copy(log, self.directory / f"{number:02}-{log.parent.name}-{log.name}")

    def _abort(self, reason: str) -> None:
        """Fail the current test, or the job if there is none."""
        if self._current is None:
            # No test is the cause, so another process would fail in the same way.
            self.waiting.clear()
            self._report.expected_count += 1
        self._details.append(reason)
        self._finish("failed", time.monotonic() - self._changed)
