"""Runs a copy of scripts/test in a small repository: resuming, the order of jobs, and the detached worktree."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from runner.__main__ import OVERRIDES
from runner.cases import Case
from runner.journal import Entry, Journal, clean_tree, git
from runner.report import Result
from runner.scheduler import ordered

from prerequisites import ROOT

pytestmark = [pytest.mark.suite("runner"), pytest.mark.default, pytest.mark.no_server, pytest.mark.needs("git")]

FILES = {
    ".gitignore": ".cache\n__pycache__\n",
    "pytest.ini": "[pytest]\ntestpaths = tests\naddopts = -p runner.plugin\ntimeout = 300\n",
    "scripts/install-test-tools": f"#!/bin/sh\nmkdir -p .cache/venv && ln -sfn '{sys.prefix}' .cache/venv/tests\n",
    "tests/conftest.py": """
def pytest_addoption(parser):
    for name in ("--binary", "--logs", "--keep-data"): parser.addoption(name)
""",
    "tests/test_sample.py": """
import os, pytest
pytestmark = [pytest.mark.suite("sample"), pytest.mark.full, pytest.mark.no_server]
@pytest.fixture(scope="module", autouse=True)
def shared():
    yield
    assert not os.environ.get("FAIL_TEARDOWN")
def test_steady(record_property): record_property("seeds", "7..9")
def test_flaky(): assert not os.environ.get("FAIL")
""",
}


@pytest.fixture(autouse=True)
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    shutil.copytree(ROOT / "tests/lib/runner", tmp_path / "checkout/tests/lib/runner")
    monkeypatch.chdir(tmp_path / "checkout")
    Path("scripts").mkdir()
    for name in ("scripts/test", "tests/lib/prerequisites.py"):
        shutil.copy(ROOT / name, name)
    for name, text in FILES.items():
        Path(name).write_text(text)
    Path("scripts/install-test-tools").chmod(0o755)
    for name in (*OVERRIDES.split(), "PYTEST_ADDOPTS", "TEST_BUILD"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    for command in ("init", "config user.name Test", "config user.email test@example.com", "add .", "commit -m first"):
        assert git(*command.split()) is not None


def run(*arguments: str, code: int = 0, **variables: str) -> str:
    command = ["scripts/test", "--full", *arguments]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def edit() -> None:
    Path(".gitignore").write_text(FILES[".gitignore"] + "other\n")


def test_resumed_run_repeats_only_the_failure_and_still_names_it() -> None:
    run(code=1, FAIL="1")
    resumed = run("--resume")
    assert resumed.endswith("\n1 passed, 0 failed, 0 skipped\n")
    for text in (resumed, git("notes", "--ref=tests", "show") or ""):
        assert "2 passed, 0 failed, 0 skipped, 0 not run" in text and "test_steady: 7..9" in text
        assert "failed, and passed later: tests/test_sample.py::test_flaky" in text
    assert "FAILED" in Path(".cache/logs/sample/pytest.log").read_text()


def test_passes_count_only_for_their_tree_and_build() -> None:
    edit()
    run()
    assert "commit your changes" in run("--resume", code=2)
    git("stash")
    assert "CRASH_ROUNDS" in run("--resume", code=2, CRASH_ROUNDS="1")
    assert "\n2 passed" in run("--resume")
    assert "\n2 passed" in run("--resume", TEST_BUILD="plain")
    edit()
    git("commit", "-am", "second")
    assert "\n2 passed" in run("--resume")


def test_detached_run_follows_the_commit_and_shares_its_results() -> None:
    assert "\n2 passed" in run("--detach", str(Path("tests/test_sample.py").absolute()))
    edit()
    assert "commit your changes" in run("--detach", code=2)
    git("commit", "-am", "second")
    assert "\n2 passed" in run("--detach", "--resume")
    assert not Path(".cache").exists()
    assert "\n0 passed" in run("--resume")


def test_pass_is_void_after_an_edit_or_if_its_process_fails() -> None:
    case, tree = Case("file::test", "suite", "full"), str(clean_tree())
    journal = Journal(tree, "plain")
    journal.add(Result(*case.key, "passed"))
    assert journal.unpassed([case]) == []
    journal.add(Result("suite", "suite, outside its tests", "failed"))
    assert journal.unpassed([case]) == [case]
    edit()
    Journal(tree, "plain").add(Result(*case.key, "passed"))
    assert journal.unpassed([case]) == [case]


def test_failed_teardown_repeats_the_whole_module() -> None:
    run(code=1, FAIL_TEARDOWN="1")
    assert "\n2 passed" in run("--resume")


def test_neither_a_skip_nor_other_seeds_refute_a_failure() -> None:
    case, journal = Case("file::test", "suite", "full"), Journal(str(clean_tree()), "plain")
    for outcome, seeds in (("failed", "1"), ("skipped", "1"), ("passed", "2")):
        journal.add(Result(*case.key, outcome, seeds=seeds))
        assert journal.has_failed([case])


def test_longest_jobs_start_first_or_the_stalest_if_time_is_limited() -> None:
    short, stale, slow, new = jobs = [[Case("test", suite, "full")] for suite in ("short", "stale", "slow", "new")]
    recorded = [("short", 1, 200), ("stale", 2, 100), ("slow", 9, 300)]
    passes = {(suite, "test"): Entry(suite, "test", "passed", wall_s, "", at) for suite, wall_s, at in recorded}
    assert ordered(jobs, passes, is_limited=False) == [new, slow, stale, short]
    assert ordered(jobs, passes, is_limited=True) == [new, stale, short, slow]
