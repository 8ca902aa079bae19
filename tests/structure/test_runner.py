"""Runs the runner's scheduler on small test modules that pass, fail, crash and hang."""

from __future__ import annotations

import fcntl
import math
import os
import sys
import textwrap
from pathlib import Path
from types import SimpleNamespace

import pytest
from runner import cargo, job, machine, processes, steps
from runner.__main__ import runnable
from runner.cases import Case, select
from runner.report import Report
from runner.scheduler import divide, run_jobs
from runner.selection import files_defining
from runner.steps import StepFailed, collect

pytestmark = [pytest.mark.suite("runner"), pytest.mark.default, pytest.mark.no_server]

HEADER = 'import os, pytest\npytestmark = [pytest.mark.suite("sample"), pytest.mark.full]\n'


@pytest.fixture(autouse=True)
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p runner.plugin\ntimeout = 300\n")
    monkeypatch.chdir(tmp_path)
    for name in ("PYTEST_ADDOPTS", "CI"):
        monkeypatch.delenv(name, raising=False)


def collect_module(source: str, header: str = HEADER) -> list[Case]:
    Path("test_sample.py").write_text(header + textwrap.dedent(source))
    return collect(Path(sys.executable))


def run_module(source: str, *options: str, limit_s: float = math.inf) -> Report:
    cases, report = collect_module(source), Report()
    report.expected_count = len(cases)
    command = [sys.executable, "-m", "pytest", *options]
    run_jobs(divide(cases), lambda *_: command, Path("logs").absolute(), 1, report, limit_s)
    return report


def outcomes(report: Report) -> list[tuple[str, str]]:
    return [(result.name.rpartition("::")[2], result.outcome) for result in report.results]


def test_each_test_runs_once_whatever_its_neighbours_do() -> None:
    report = run_module("""
        @pytest.fixture
        def broken():
            yield
            raise OSError("teardown")
        def test_fails(): assert 1 == 2
        def test_skips(): pytest.skip("a reason")
        def test_teardown_fails(broken): pass
        def test_exits(): os._exit(0)
        def test_passes(): pass
    """)
    assert outcomes(report) == [
        ("test_fails", "failed"),
        ("test_skips", "skipped"),
        ("test_teardown_fails", "failed"),
        ("test_exits", "failed"),
        ("test_passes", "passed"),
    ]
    assert not report.summarize(Path("times.tsv"))


def test_deadlock_that_holds_the_gil_is_killed_with_stacks_and_logs() -> None:
    """The module starts a detached process that holds a file lock, like a broker. `PyDLL` keeps the GIL."""
    report = run_module("""
        import ctypes, fcntl, pathlib, subprocess
        def test_starts_broker():
            log = open("broker.log", "w")
            fcntl.flock(log, fcntl.LOCK_EX)
            subprocess.run(["sh", "-c", "echo started; setsid sleep 900 &"], stdout=log)
            pathlib.Path(os.environ["TEST_LOG_INDEX"]).write_text(os.path.abspath("broker.log"))
        @pytest.mark.timeout(5)
        def test_deadlocks(record_property):
            record_property("seeds", "7..9")
            mutex, libc = ctypes.create_string_buffer(64), ctypes.PyDLL(None)
            libc.pthread_mutex_lock(mutex), libc.pthread_mutex_lock(mutex)
        def test_passes(): pass
    """)
    assert outcomes(report)[1:] == [("test_deadlocks", "failed"), ("test_passes", "passed")]
    assert [result.seeds for result in report.results] == ["", "7..9", ""]
    for expected in ("timed out after 5 s", "in test_deadlocks", "sleep 900"):
        assert expected in report.results[1].detail
    assert [path.read_text() for path in Path("logs/sample").glob("*broker.log")] == ["started\n"]
    with Path("broker.log").open() as log:
        fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)


def test_hang_at_exit_fails_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    add = Report.add

    def add_and_shorten_timeout(*arguments: object) -> None:
        add(*arguments)  # type: ignore[arg-type]
        monkeypatch.setattr(job, "BETWEEN_TESTS_TIMEOUT_S", 1)

    monkeypatch.setattr(Report, "add", add_and_shorten_timeout)
    report = run_module("""
        import threading
        def test_leaves_a_thread(): threading.Thread(target=threading.Event().wait).start()
    """)
    assert outcomes(report) == [("test_leaves_a_thread", "passed"), ("sample, outside its tests", "failed")]


def test_run_passes_only_if_every_selected_test_has_run() -> None:
    source = "def test_one(): pass\ndef test_two(): pass"
    assert not run_module(source, "-k", "one").summarize(Path("times.tsv"))
    assert run_module(source).summarize(Path("times.tsv"))


def test_time_limit_lets_running_jobs_finish_and_fails_the_run() -> None:
    report = run_module("def test_one(): pass\n@pytest.mark.last\ndef test_two(): pass", limit_s=0)
    assert outcomes(report) == [("test_one", "passed")]
    assert not report.summarize(Path("times.tsv"))


def test_step_is_limited_by_its_silence_and_not_its_duration(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each poll takes a virtual minute, and the step prints during the first ten."""
    polls: list[float] = []

    def sleep(seconds: float) -> None:
        polls.append(seconds)
        Path("build.log").write_text("." * min(len(polls), 10))

    clock = SimpleNamespace(sleep=sleep, monotonic=lambda: 60.0 * len(polls))
    monkeypatch.setattr(steps, "time", clock)
    monkeypatch.setattr(processes, "time", clock)
    monkeypatch.setattr(steps, "LOGS", Path())
    monkeypatch.setattr(processes.ProcessTree, "native_stacks", lambda _: f"in minute {len(polls)}")
    with pytest.raises(StepFailed, match="in minute 13"):
        steps.run_steps({"build": [["sleep", "900"]]}, Report(), silence_max_s=150)


def test_name_needs_only_its_own_file_or_program(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(cargo.ROOT)
    monkeypatch.setenv(cargo.MODE, cargo.PLAIN)
    assert files_defining("test_name_needs_only_its_own_file_or_program") == [os.path.relpath(__file__)]
    assert files_defining("docs") == []
    targets = cargo.targets_defining("producers::batches_of_one_call_are_checked_against_each_other")
    commands = cargo.build_commands({"rust-tests"}, set(), [targets])
    assert commands == [["cargo", "test", "--locked", "--no-run", "--package=chronik-log", "--test=suite"]]


@pytest.mark.parametrize("marker", ["full", 'suite("sample")'])
def test_module_without_suite_or_tier_is_rejected(marker: str) -> None:
    with pytest.raises(StepFailed, match="test_forgotten would never run"):
        collect_module("def test_forgotten(): pass", f"import pytest\npytestmark = pytest.mark.{marker}\n")


def test_closest_tier_marker_decides_what_a_name_selects() -> None:
    cases = collect_module("""
        @pytest.mark.default(mission="M1")
        @pytest.mark.parametrize("size", ["small", pytest.param("large", marks=pytest.mark.long)])
        def test_sizes(size): pass
        def test_other(): pass
    """)
    small, large, other = cases
    assert [case.tier for case in cases] == ["default", "long", "full"]
    for name in ("sample", "test_sample.py", "./test_sample.py"):
        assert [select(cases, name, tier) for tier in ("default", None, "long")] == [[small], [small, other], cases]
    assert select(cases, "test_sizes", None) == [small, large]
    assert select(cases, "large", None) == select(cases, large.node_id, None) == [large]
    assert select(cases, "mission", None) == [small]
    assert select(cases, "test_size", None) == []


def test_jobs_have_each_test_once_and_do_not_mix_privileges() -> None:
    cases = [Case(f"t{n}", "s", "full", markers=["privileged"] * (n == 4), processes=3) for n in range(11)]
    jobs = divide(cases)
    assert sorted((case for tests in jobs for case in tests), key=cases.index) == cases
    assert [len(tests) for tests in jobs] == [4, 4, 2, 1] and jobs[-1] == [cases[4]]


@pytest.mark.parametrize(("ci", "outcome"), [("", "skipped"), ("true", "failed")])
def test_missing_privilege_is_a_skip_that_fails_in_ci(ci: str, outcome: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("CI", ci)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(machine, "_namespace_error", lambda: "needs user namespaces")
    cases = [Case(marker, "s", "full", markers=[marker]) for marker in ("heavy", "root", "privileged")]
    report = Report()
    assert runnable(cases, report) == cases[:1]
    assert outcomes(report) == [("root", outcome), ("privileged", outcome)]


@pytest.mark.parametrize(("ci", "outcome"), [("", "skipped"), ("true", "failed")])
def test_skip_fails_in_ci_unless_the_test_is_not_applicable(
    ci: str, outcome: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CI", ci)
    report = run_module("""
        @pytest.fixture
        def disk(): pytest.skip("the mount has failed")
        def test_call(): pytest.skip("no IPv6")
        def test_setup(disk): pass
        @pytest.mark.skip
        def test_marker(): pass
        def test_old_client(): pytest.skip("not applicable: this client has no transactions")
    """)
    assert [found for _, found in outcomes(report)] == [outcome, outcome, outcome, "skipped"]
    assert "the mount has failed" in report.results[1].detail
