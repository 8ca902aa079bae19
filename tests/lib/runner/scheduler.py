"""Divides tests into jobs, and runs as many at once as their cost allows."""

from __future__ import annotations

import math
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from pathlib import Path

from .cases import Case
from .job import Job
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
    """Return the tests of each job. Neighbours stay together, because they share fixtures.

    Suites that can be split are the slow ones. They come first, so that none of them is left running alone.
    """
    groups = defaultdict(list)
    for case in cases:
        groups[case.suite, JOB_MARKERS.intersection(case.markers)].append(case)
    jobs = []
    for group in groups.values():
        size = max(JOB_TESTS_MIN, math.ceil(len(group) / group[0].processes))
        jobs += [group[start : start + size] for start in range(0, len(group), size)]
    return sorted(jobs, key=lambda job: (-job[0].processes, -len(job)))


def run_tests(cases: list[Case], command: PytestCommand, logs: Path, core_count: int, report: Report) -> None:
    """Run each test once."""
    queue = divide(cases)
    running: list[Job] = []
    job_counts: Counter[str] = Counter()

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
                job_counts[suite] += 1
                directory = logs / (suite if job_counts[suite] == 1 else f"{suite}.{job_counts[suite]}")
                running.append(Job(command(tests[0], directory), tests, directory, report))
            report.progress_if_silent(lambda: "Running " + ", ".join(job.directory.name for job in running))
            time.sleep(POLL_INTERVAL_S)
            for job in [job for job in running if job.poll()]:
                running.remove(job)
                if job.waiting:
                    queue.insert(0, list(job.waiting.values()))
    finally:
        terminate([job.tree for job in running])
