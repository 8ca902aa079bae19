"""The plugin in tests/lib/cluster_plugin.py: the broker session of clusters, and the logs of failed tests."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

import log_messages
from cluster import Node

pytestmark = [pytest.mark.suite("cluster-plugin"), pytest.mark.full, pytest.mark.chronik_only]

SESSION = "CHRONIK_BROKER_SESSION_TIMEOUT_MS"
CONFTEST = """
def pytest_addoption(parser):
    parser.addoption("--logs")
"""
# Each server has its own node id, and so its own log name.
SAMPLE_TESTS = """
import os
import tempfile
from contextlib import contextmanager
from pathlib import Path

import pytest

import security
from cluster import Cluster
from daemon import Chronik

BINARY = Path(os.environ["CHRONIK_BINARY"])

@contextmanager
def running(node_id):
    with Cluster(BINARY, [node_id]) as cluster:
        cluster.start()
        security.await_ready(cluster.nodes[0], 1)
        yield cluster.nodes[0]

@pytest.fixture
def failing_setup():
    with running(2):
        raise RuntimeError

@pytest.fixture(scope="module")
def shared_with_failing_teardown():
    with running(3) as node:
        yield node
    raise RuntimeError

def test_own():
    with running(1):
        raise RuntimeError

def test_single():
    with tempfile.TemporaryDirectory() as directory:
        daemon = Chronik(BINARY, Path(directory) / "node-0")
        try:
            daemon.start()
            security.await_ready(daemon, 1)
            raise RuntimeError
        finally:
            daemon.kill()

def test_setup(failing_setup):
    pass

def test_passing(shared_with_failing_teardown):
    with running(4):
        shared_with_failing_teardown.kill()

def test_shared(shared_with_failing_teardown):
    raise RuntimeError

def test_teardown(shared_with_failing_teardown):
    pass
"""


def unstarted_node() -> Node:
    return Node(Path("chronik-server"), Path("unused"), 1, 9092, "")


@pytest.fixture(scope="module")
def shared_node() -> Node:
    return unstarted_node()


def test_node_has_a_long_session_unless_it_sets_its_own() -> None:
    node = unstarted_node()
    assert node.environment()[SESSION] == "15000"
    node.settings[SESSION] = "3000"
    assert node.environment()[SESSION] == "3000"


@pytest.mark.failure_detection
def test_marker_restores_the_default_session_except_for_shared_nodes(shared_node: Node) -> None:
    assert [node.environment().get(SESSION) for node in (unstarted_node(), shared_node)] == [None, "15000"]


@pytest.mark.parametrize("release_1_binary", ["only the name of the argument counts"], ids=["release-1"])
def test_upgrade_tests_have_the_default_session(release_1_binary: str) -> None:
    assert unstarted_node().environment().get(SESSION) is None


@pytest.mark.parametrize("keeps_data", [False, True], ids=["default", "keep-clusters"])
def test_failed_tests_keep_the_logs_of_their_servers(binary: Path, tmp_path: Path, keeps_data: bool) -> None:
    logs, clusters, index = tmp_path / "logs", tmp_path / "clusters", tmp_path / "index"
    clusters.mkdir()
    for name, text in {"pytest.ini": "", "conftest.py": CONFTEST, "test_sample.py": SAMPLE_TESTS}.items():
        (tmp_path / name).write_text(text)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment |= {"CHRONIK_BINARY": str(binary), "CLUSTERS_IN": str(clusters), "TEST_LOG_INDEX": str(index)}
    environment["KEEP_CLUSTERS"] = "1" if keeps_data else ""
    command = [sys.executable, "-m", "pytest", "-p", "cluster_plugin", f"--logs={logs}", "--tb=short", "--color=no"]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert "3 failed, 2 passed, 2 errors" in done.stdout, done.stdout + done.stderr

    saved = {}
    for directory in logs.glob("failed/*"):
        assert f"Saved in {directory}\n" in done.stdout
        files = list(directory.iterdir())
        assert all(log_messages.READY in file.read_text() for file in files)
        saved[directory.name.split("-")[1]] = [file.stem.rsplit("-", 1)[1] for file in files]
    assert saved == {
        "test_own": ["1"],
        "test_single": ["0"],
        "test_setup": ["2"],
        "test_shared": ["3"],
        "test_teardown": ["3"],
    }
    assert re.findall(r"^/.*/node-(\d)\.log$", index.read_text(), re.MULTILINE) == ["1", "0", "2", "3", "4"]
    kept = sorted(path.name for path in clusters.glob("*/chronik-data-*"))
    assert kept == (["chronik-data-1", "chronik-data-2"] if keeps_data else [])
