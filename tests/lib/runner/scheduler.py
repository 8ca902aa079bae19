"""Divides tests into jobs, and runs as many at once as their cost allows."""

from __future__ import annotations

import itertools
import math
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

from .cases import Case
from .job import Job
from .journal import Entry
from .processes import POLL_INTERVAL_S, terminate
from .report import Report

# Each core runs one job that is marked `heavy`, and this many jobs that mostly wait.
WAITING_JOBS_PER_CORE = 3
# Splitting a suite further saves less than another process and its fixtures cost.
JOB_TESTS_MIN = 3
# The tests of one job agree in these markers.
JOB_MARKERS = frozenset({"heavy", "privileged", "last"})

# Returns the pytest command for a job, given one of its tests and its log directory.
PytestCommand = Callable[[Case, Path], Sequence[str | Path]]


def divide(cases: list[Case]) -> list[list[Case]]:
    """Return the tests of each job. Neighbours stay together, because they share fixtures."""
    groups = defaultdict(list)
    for case in cases:
        groups[case.suite, JOB_MARKERS.intersection(case.markers)].append(case)
    jobs = []
    for group in groups.values():
        size = max(JOB_TESTS_MIN, math.ceil(len(group) / group[0].processes))
        jobs += [group[start : start + size] for start in range(0, len(group), size)]
    return jobs


def ordered(jobs: list[list[Case]], passes: Mapping[tuple[str, str], Entry], is_limited: bool) -> list[list[Case]]:
    """Put the longest jobs first, so that none is left running alone. If time is limited, the stalest precede them."""

    def rank(job: list[Case]) -> tuple[float, ...]:
        if any(case.key not in passes for case in job):
            # Suites that can be split are the slow ones.
            return 0, -math.inf, -job[0].processes, -len(job)
        entries = [passes[case.key] for case in job]
        return min(it.finished_at for it in entries) if is_limited else 0, -sum(it.wall_s for it in entries)

    return sorted(jobs, key=rank)


def run_jobs(
    jobs: list[list[Case]], command: PytestCommand, logs: Path, core_count: int, report: Report, limit_s: float
) -> None:
    """Run each test once. After `limit_s`, only the running jobs finish."""
    queue, deadline = list(jobs), time.monotonic() + limit_s
    running: list[Job] = []

    def may_start(case: Case) -> bool:
        if "last" in case.markers:
            return not running and all("last" in job[0].markers for job in queue)
        is_heavy = "heavy" in case.markers
        similar_count = sum(("heavy" in job.cases[0].markers) == is_heavy for job in running)
        return similar_count < core_count * (1 if is_heavy else WAITING_JOBS_PER_CORE)

    try:
        while queue or running:
            while tests := next((job for job in queue if may_start(job[0])), None):
                queue.remove(tests)
                suite = tests[0].suite
                names = (f"{suite}.{number}" if number > 1 else suite for number in itertools.count(1))
                directory = next(logs / name for name in names if not (logs / name).exists())
                running.append(Job(command(tests[0], directory), tests, directory, report))
            report.progress_if_silent(lambda: "Running " + ", ".join(job.directory.name for job in running))
            time.sleep(POLL_INTERVAL_S)
            for job in [job for job in running if job.poll()]:
                running.remove(job)
                if job.waiting:
                    queue.insert(0, list(job.waiting.values()))
            if time.monotonic() >= deadline:
                queue.clear()
    finally:
        terminate([job.tree for job in running])
