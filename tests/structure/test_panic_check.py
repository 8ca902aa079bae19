"""A panic in a server's log fails the test during which it was logged. The sample tests write the logs themselves."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from prerequisites import ROOT

pytestmark = [pytest.mark.suite("runner"), pytest.mark.default, pytest.mark.no_server]

SAMPLE = r"""
import json, pathlib, pytest
from daemon import Chronik

TIME = "[2025-04-02 16:59:09,621]"
MESSAGE = "Thread 'net-0' panicked: panicked at src/lib.rs:1:1"
TEXT = f"{TIME} ERROR {MESSAGE} (chronik_server::logging)\n"

def as_json(message): return json.dumps({"level": "ERROR", "message": message}, separators=(",", ":")) + "\n"
def start(name):
    server = Chronik(pathlib.Path("/bin/sh"), pathlib.Path(name))
    server.spawn()
    return server.log_path.open("a", buffering=1)

@pytest.fixture(scope="module")
def shared():
    log = start("shared")
    yield log
    log.write(TEXT)
@pytest.fixture
def in_setup(shared): shared.write(TEXT)

def test_text(shared): shared.write(TEXT)
def test_after_a_panic(shared): pass
def test_json(shared): shared.write(as_json(MESSAGE))
def test_before_logging_starts(shared): shared.write("thread 'main' (7) panicked at src/main.rs:1:1:\n")
def test_dropped_lines(shared): shared.write(f"{TIME} WARN 3 lines were dropped here because\n")
def test_client_text(shared): shared.write(f"{TIME} INFO Group {TEXT}" + as_json(f"Group {as_json(MESSAGE)}"))
def test_start_of_a_line(shared): print(TEXT[:40], end="", file=shared, flush=True)
def test_rest_of_the_line(shared): shared.write(TEXT[40:])
def test_deleted_log(): start("own").write(TEXT); pathlib.Path("own.log").unlink()
def test_skipped(shared): shared.write(TEXT); pytest.skip()
def test_expected_failure(shared): shared.write(TEXT); pytest.xfail()
def test_other_failure(shared): shared.write(TEXT); raise OSError("reset")
def test_setup(in_setup): pass
def test_shared_teardown(): pass
"""


def test_logged_panic_fails_exactly_one_test(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("PYTEST_ADDOPTS", "TEST_LOG_INDEX"):
        monkeypatch.delenv(name, raising=False)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p cluster_plugin --disable-plugin-autoload -rA\n")
    (tmp_path / "conftest.py").write_text("def pytest_addoption(parser): parser.addoption('--logs', default='logs')")
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    done = subprocess.run([sys.executable, "-m", "pytest"], cwd=tmp_path, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)

    def tests_with(outcome: str) -> list[str]:
        return re.findall(rf"^{outcome} test_sample.py::test_(\w+)", done.stdout, re.MULTILINE)

    assert tests_with("PASSED") == ["after_a_panic", "client_text", "start_of_a_line", "shared_teardown"]
    assert tests_with("ERROR") == ["setup", "shared_teardown"]
    assert tests_with("FAILED") == [
        *("text", "json", "before_logging_starts", "dropped_lines", "rest_of_the_line"),
        *("deleted_log", "skipped", "expected_failure", "other_failure"),
    ]
    assert "OSError: reset" in done.stdout
    assert re.search(r"own\.log: .* panicked at src/lib\.rs", done.stdout)


def test_server_logs_the_messages_of_the_sample() -> None:
    source = (ROOT / "crates/chronik-server/src/logging/mod.rs").read_text()
    assert """error!("Thread '{name}' panicked: """ in source
    assert '"{count} lines were dropped here ' in source
    assert '"[{time}] {} {text} ' in source
