"""The pytest plugin of the runner. It reads the markers of each test, and reports the progress of a job."""

from __future__ import annotations

import dataclasses
import faulthandler
import json
import os
import signal
import time
from collections.abc import Callable, Generator
from pathlib import Path

import pytest

from .cases import DEFAULT_NEEDS, TIERS, Case

# How much of each section of captured output a failure report keeps. The job's log has all of it.
SECTION_LINES_MAX = 15
# Starts the reason of a skip that no other machine and no rerun would avoid.
NOT_APPLICABLE = "not applicable: "


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("runner", "used by scripts/test")
    group.addoption("--describe", type=Path, help="Write the collected tests of all tiers to this file, as JSON")
    group.addoption("--job", type=Path, help="Run the tests listed in this directory, and report the progress there")


def pytest_configure(config: pytest.Config) -> None:
    if directory := config.getoption("job"):
        config.pluginmanager.register(JobReporter(directory))


def pytest_collection_finish(session: pytest.Session) -> None:
    if path := session.config.getoption("describe"):
        path.write_text(json.dumps([dataclasses.asdict(case) for item in session.items for case in describe(item)]))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """If `CI` is set, fail a skipped test, unless it is not applicable."""
    report = yield
    if report.skipped and os.environ.get("CI") and not (reason := skip_reason(report)).startswith(NOT_APPLICABLE):
        report.outcome, report.longrepr = "failed", f"cannot skip this test, because CI is set: {reason}"
    return report


def skip_reason(report: pytest.TestReport) -> str:
    """Return the reason that a skipped test has given."""
    reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else report.longreprtext
    return reason.removeprefix("Skipped: ")


def tier_of(item: pytest.Item) -> str | None:
    """Return the tier that the closest marker gives. A test's own markers end with those of its parameters."""
    markers = [marker for node in item.listchain() for marker in node.own_markers]
    return next((marker.name for marker in reversed(markers) if marker.name in TIERS), None)


def rust_targets_of(item: pytest.Item) -> list[str]:
    """Return the Cargo options that select a test's Rust programs."""
    return [option for marker in item.iter_markers("rust_targets") for option in marker.args]


def describe(item: pytest.Item) -> list[Case]:
    """Return the test, once for each Python environment that runs it. Fail if it lacks a suite or a tier."""
    suite = item.get_closest_marker("suite")
    tier = tier_of(item)
    if suite is None or tier is None:
        raise pytest.UsageError(
            f"{item.nodeid} would never run, because it lacks a suite or a tier; add to its module: "
            'pytestmark = [pytest.mark.suite("NAME"), pytest.mark.full]'
        )
    needs = [] if item.get_closest_marker("no_server") else ["server"]
    own_needs = item.get_closest_marker("needs_only")
    needs += own_needs.args if own_needs else ()
    for node, marker in item.iter_markers_with_node("needs"):
        needs += marker.args if node is item or not own_needs else ()
    covers = [
        f"{kind} {subject}"
        for marker in item.iter_markers(tier)
        for kind, subjects in marker.kwargs.items()
        for subject in subjects.split()
    ]
    if tier == "default":
        tier = "clients" if not DEFAULT_NEEDS.issuperset(needs) else "default" if covers else "internals"
    for marker in item.iter_markers("needs"):
        needs += marker.kwargs.get("long", ()) if tier == "long" or item.config.getoption("long", False) else ()
        needs += marker.kwargs.get("kafka", ()) if item.config.getoption("kafka", False) else ()
    timeout = item.get_closest_marker("timeout")
    case = Case(
        node_id=item.nodeid,
        suite=suite.args[0],
        tier=tier,
        has_own_tier=any(marker.name in TIERS for marker in item.own_markers),
        markers=sorted({marker.name for marker in item.iter_markers()}),
        needs=needs,
        rust_targets=rust_targets_of(item),
        covers=covers,
        processes=suite.kwargs.get("processes", 1),
        timeout_s=float(timeout.args[0] if timeout else item.config.getini("timeout")),
    )
    other_tier = max(tier, "full", key=TIERS.index)
    return [case] + [
        dataclasses.replace(case, suite=name, environment=name, tier=other_tier, needs=[*needs, name], covers=[])
        for marker in item.iter_markers("also_in")
        for name in marker.args
    ]


class JobReporter:
    """Runs the tests in a job's `tests.json`, and appends to its `events` when each one starts, fails and ends."""

    def __init__(self, directory: Path) -> None:
        self.node_ids = set(json.loads((directory / "tests.json").read_text()))
        self.events = (directory / "events").open("a", buffering=1)
        self.outcome = self.teardown = "passed"
        # This handler does not need the GIL, which a blocked extension module may hold. It stays until the exit.
        faulthandler.register(signal.SIGUSR1, os.open(directory / "stacks.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND))

    def _send(self, kind: str, **fields: object) -> None:
        self.events.write(json.dumps({"kind": kind, **fields}) + "\n")

    @pytest.fixture
    def record_property(self, record_property: Callable[[str, object], None]) -> Callable[[str, object], None]:
        """Extend pytest's fixture to report seeds at once, because a test that times out is killed."""

        def record(name: str, value: object) -> None:
            record_property(name, value)
            if name == "seeds":
                self._send("seeds", text=str(value))

        return record

    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        items[:] = [item for item in items if item.nodeid in self.node_ids]

    @pytest.hookimpl(tryfirst=True)
    def pytest_timeout_set_timer(self) -> bool:
        """Leave timeouts to the runner, which records the stacks before anything is cleaned up."""
        return True

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, object, object]:
        self._send("start", node_id=item.nodeid)
        self.outcome, started, cpu_s = "passed", time.monotonic(), sum(os.times()[:4])
        self.teardown = "pending" if nextitem and nextitem.path == item.path else "passed"
        result = yield
        wall_s, cpu_s = time.monotonic() - started, sum(os.times()[:4]) - cpu_s
        self._send("end", outcome=self.outcome, wall_s=wall_s, cpu_s=cpu_s, teardown=self.teardown)
        return result

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self.outcome = "failed"
            self.teardown = "failed" if report.when == "teardown" else self.teardown
            lines = [report.longreprtext]
            for title, text in report.sections:
                lines += [f"--- {title}", *text.splitlines()[-SECTION_LINES_MAX:]]
            self._send("detail", text="\n".join(lines))
        elif report.skipped and self.outcome != "failed":
            self.outcome = "skipped"
            self._send("detail", text=skip_reason(report))
