"""Prints the progress of a run, and its summary."""

from __future__ import annotations

import os
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from pathlib import Path

# The longest time without output.
SILENCE_MAX_S = 20
SLOWEST_COUNT = 10
# How much of a failure is printed when it happens, and again in the summary. The logs have all of it.
DETAIL_LINES_MAX, SUMMARY_LINES_MAX, LINE_CHARS_MAX = 200, 6, 400


@dataclass
class Result:
    """The outcome of one test or program: passed, failed or skipped."""

    suite: str
    name: str
    outcome: str
    detail: str = ""
    wall_s: float = 0
    # Includes a child process once it has exited, so a shared broker counts toward its last test.
    cpu_s: float = 0
    logs: Path | None = None
    # The seeds that it drew, from `record_property("seeds", ...)`.
    seeds: str = ""
    # The teardown of its module's fixtures: passed, failed or pending.
    teardown: str = "passed"


def _print_indented(lines: list[str]) -> None:
    for line in lines:
        print(f"    {line[:LINE_CHARS_MAX]}", flush=True)


def totals(outcomes: Iterable[str]) -> str:
    """Count the outcomes."""
    counts = Counter(outcomes)
    return ", ".join(f"{counts[outcome]} {outcome}" for outcome in ("passed", "failed", "skipped"))


class Report:
    """The results so far."""

    def __init__(self) -> None:
        self.results: list[Result] = []
        self.expected_count = 0
        self.on_result: Callable[[Result], None] = lambda _: None
        self.on_poll: Callable[[], object] = lambda: None
        self._started = self._printed = time.monotonic()

    def progress(self, text: str) -> None:
        """Print a line, after the elapsed time and the number of finished tests."""
        self._printed = time.monotonic()
        minutes, seconds = divmod(int(self._printed - self._started), 60)
        finished = f" {len(self.results)}/{self.expected_count}" if self.expected_count else ""
        print(f"[{minutes:02}:{seconds:02}{finished}] {text[:LINE_CHARS_MAX]}", flush=True)

    def progress_if_silent(self, describe: Callable[[], str]) -> None:
        """Print the current activity if nothing was printed recently. Each loop that waits calls this."""
        self.on_poll()
        if time.monotonic() - self._printed >= SILENCE_MAX_S:
            self.progress(describe())

    def add(self, result: Result) -> None:
        """Record a result, and print it at once if it is a failure."""
        self.results.append(result)
        self.on_result(result)
        if result.outcome == "failed":
            self.progress(f"FAILED {result.name}")
            _print_indented(result.detail.splitlines()[:DETAIL_LINES_MAX])

    def summarize(self, times_file: Path) -> bool:
        """Save the times, and print the slowest, skipped and failed tests. Return whether the run has passed."""
        by_time = sorted(self.results, key=lambda result: -result.wall_s)
        rows = [f"{it.wall_s:.2f}\t{it.cpu_s:.2f}\t{it.outcome}\t{it.suite}\t{it.name}\n" for it in by_time]
        times_file.write_text("wall_s\tcpu_s\toutcome\tsuite\ttest\n" + "".join(rows))
        print(f"\nSlowest tests (all times are in {os.path.relpath(times_file)}):")
        _print_indented([f"{it.wall_s:4.0f} s, CPU {it.cpu_s:3.0f} s  {it.name}" for it in by_time[:SLOWEST_COUNT]])
        skipped = Counter((it.suite, it.detail.strip()) for it in self.results if it.outcome == "skipped")
        for (suite, reason), count in skipped.items():
            print(f"SKIPPED {count} in {suite}: {reason}")
        # A CI system may show only the end of the output.
        failed = [result for result in self.results if result.outcome == "failed"]
        for result in failed:
            print(f"FAILED {result.name}" + (f" (logs: {os.path.relpath(result.logs)})" if result.logs else ""))
            lines = result.detail.splitlines()
            _print_indented(([line for line in lines if line.startswith("E ")] or lines)[:SUMMARY_LINES_MAX])
        missing_count = self.expected_count - len(self.results)
        unfinished = f"; {missing_count} tests did not finish" if missing_count > 0 else ""
        self.progress(f"Used {sum(os.times()[:4]) / 60:.1f} CPU minutes{unfinished}")
        return not failed and not unfinished
