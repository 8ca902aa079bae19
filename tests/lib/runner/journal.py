"""Records results by Git tree and build, so that a run can be resumed. All worktrees of a repository share them."""

from __future__ import annotations

import contextlib
import json
import subprocess
import time
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from pathlib import Path

from .cases import Case
from .report import Result, totals

# An edit ends the recording within this time. A check after each test would cost minutes.
CHECK_INTERVAL_S = 5.0
# Older files do not affect the order of jobs.
HISTORY_AGE_MAX_S = 30 * 86400


@dataclass
class Entry:
    """One line of a journal."""

    suite: str
    name: str
    outcome: str
    wall_s: float
    seeds: str
    finished_at: float


def git(*arguments: str) -> str | None:
    """Return the output of a Git command in the current directory, or None if it fails."""
    try:
        return subprocess.run(["git", *arguments], capture_output=True, text=True, check=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return None


def clean_tree() -> str | None:
    """Return the id of the checked-out tree, unless a file differs from it or this is no checkout."""
    if not Path(".git").exists() or git("--no-optional-locks", "status", "--porcelain", "-unormal") != "":
        return None
    return git("rev-parse", "HEAD^{tree}")


def _directory() -> Path:
    return Path(git("rev-parse", "--git-common-dir") or ".git").absolute() / "test-results"


def _read(path: Path) -> Iterator[Entry]:
    for line in path.read_text(errors="replace").splitlines() if path.exists() else ():
        # A power loss may leave part of a line.
        with contextlib.suppress(ValueError, TypeError):
            yield Entry(**json.loads(line))


def latest_passes() -> dict[tuple[str, str], Entry]:
    """Return the latest pass of each test on any tree, by suite and name."""
    paths = [path for path in _directory().glob("*.jsonl") if time.time() - path.stat().st_mtime < HISTORY_AGE_MAX_S]
    entries = sorted((entry for path in paths for entry in _read(path)), key=lambda entry: entry.finished_at)
    return {(entry.suite, entry.name): entry for entry in entries if entry.outcome == "passed"}


class Journal:
    """The results of one tree with one build."""

    def __init__(self, tree: str, build: str) -> None:
        self._tree, self._build, self._commit = tree, build, git("rev-parse", "HEAD")
        self._path = _directory() / f"{tree}-{build}.jsonl"
        self._checked = -CHECK_INTERVAL_S
        self._is_recording = True
        # The passes whose module is still running, by job.
        self._pending: dict[Path | None, list[Result]] = {}

    def check(self) -> bool:
        """Return whether the checkout has stayed unchanged, as far as repeated calls have seen."""
        if self._is_recording and time.monotonic() - self._checked >= CHECK_INTERVAL_S:
            self._checked = time.monotonic()
            if clean_tree() != self._tree:
                self._stop("the checkout has changed; --detach allows edits during a run")
        return self._is_recording

    def add(self, result: Result) -> None:
        """Record a result. A pass counts once its module's fixtures have made their final checks."""
        pending = self._pending.setdefault(result.logs, [])
        if result.outcome == "passed":
            pending.append(result)
        else:
            self._append(result)
        if result.teardown == "passed":
            for passed in pending:
                self._append(passed)
        if result.teardown != "pending":
            pending.clear()

    def _append(self, result: Result) -> None:
        if not self.check():
            return
        entry = Entry(result.suite, result.name, result.outcome, round(result.wall_s, 2), result.seeds, time.time())
        try:
            self._path.parent.mkdir(exist_ok=True)
            with self._path.open("a") as file:
                file.write(json.dumps(asdict(entry)) + "\n")
        except OSError as error:
            self._stop(str(error))

    def _stop(self, cause: str) -> None:
        self._is_recording = False
        print(f"No more results are recorded: {cause}", flush=True)

    def _latest(self) -> dict[tuple[str, str], Entry]:
        latest: dict[tuple[str, str], Entry] = {}
        for entry in _read(self._path):
            if entry.outcome == "failed" and "::" not in entry.name:
                # A process failed outside its tests, and any of them may be the cause.
                latest = {key: it for key, it in latest.items() if it.suite != entry.suite or it.outcome == "failed"}
            earlier = latest.get((entry.suite, entry.name))
            # Neither a skip nor other seeds refute a failure.
            is_repeated = entry.outcome != "skipped" and (not earlier or earlier.seeds in ("", entry.seeds))
            if not earlier or earlier.outcome != "failed" or is_repeated:
                latest[entry.suite, entry.name] = entry
        return latest

    def has_failed(self, cases: list[Case]) -> bool:
        """Return whether one of these tests has a failure that no later run has refuted."""
        latest = self._latest()
        return any(latest[case.key].outcome == "failed" for case in cases if case.key in latest)

    def unpassed(self, cases: list[Case]) -> list[Case]:
        """Return the tests that have not run, or did not pass in their latest run."""
        passed = {key for key, entry in self._latest().items() if entry.outcome == "passed"}
        return [case for case in cases if case.key not in passed]

    def describe(self, cases: list[Case]) -> str:
        """Give the totals of these tests over all runs, their seeds, and each failure, even if a later run passed."""
        latest, suites = self._latest(), {case.suite for case in cases}
        entries = [latest[case.key] for case in cases if case.key in latest]
        counts = totals(entry.outcome for entry in entries)
        lines = [f"Tree {self._tree[:12]}, {self._build} build: {counts}, {len(cases) - len(entries)} not run"]
        lines += [f"  seeds of {entry.name}: {entry.seeds}" for entry in entries if entry.seeds]
        for entry in _read(self._path):
            if entry.outcome == "failed" and entry.suite in suites:
                later = ", and passed later" if latest.get((entry.suite, entry.name), entry).outcome == "passed" else ""
                lines.append(f"  failed{later}: {entry.name} {entry.seeds}".rstrip())
        return "\n".join(lines)

    def attach(self, text: str) -> None:
        """Append to the tested commit's note, which `git log --notes=tests` shows."""
        if git("notes", "--ref=tests", "append", "--message", text, str(self._commit)) is None:
            print("Cannot attach the totals with `git notes`; check that user.name and user.email are set")
