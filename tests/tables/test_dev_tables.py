"""The tables of a plain `chronik dev` and of the Python fixture."""

from __future__ import annotations

import importlib
import json
import shutil
import subprocess
from pathlib import Path

import pytest
from cli_tool import Tool
from pages import ROOT
from remote_site import until_reported
from table_readers import Readers, Source

pytestmark = [pytest.mark.suite("tables"), pytest.mark.full, pytest.mark.chronik_only]

# Creates a table, waits for its row, and lists the catalog's tables. A failed wait ends with the test's timeout.
TABLE_SCRIPT = """
set -e
chronik topic create t --config iceberg.mode=text >&2
chronik produce t row >&2
until chronik table describe t --format json | grep -q '"row_count":1,'; do sleep 0.2; done
curl -fsS "$ICEBERG_CATALOG_URL/v1/namespaces/kafka/tables"
"""


@pytest.fixture
def tool(binary: Path, tmp_path: Path) -> Tool:
    """The tool without a cluster, with its own TMPDIR."""
    (tmp_path / "tmp").mkdir()
    tool = Tool(binary, "", {"TMPDIR": str(tmp_path / "tmp")})
    del tool.environment["CHRONIK_BOOTSTRAP"]
    return tool


def dev(tool: Tool, script: str, *options: str) -> subprocess.CompletedProcess[bytes]:
    done = tool.run("dev", *options, "--", "sh", "-c", script)
    assert done.returncode == 0, done
    return done


def table_names(done: subprocess.CompletedProcess[bytes]) -> list[str]:
    return [table["name"] for table in json.loads(done.stdout)["identifiers"]]


@pytest.mark.needs("iceberg-python")
@pytest.mark.parametrize("nodes", [1, 3])
def test_fixture_has_tables_without_options(
    binary: Path, tmp_path: Path, readers: Readers, monkeypatch: pytest.MonkeyPatch, nodes: int
) -> None:
    monkeypatch.syspath_prepend(ROOT / "packaging/python")
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    package = importlib.import_module("chronik")
    monkeypatch.setattr(package, "_server", lambda: str(binary.resolve()))
    with package.Cluster(nodes) as cluster:
        cluster.run("topic", "create", "t", "--config", "iceberg.mode=schema")
        cluster.run("schema", "create", "t-value", "-", input='{"properties": {"n": {"type": "integer"}}}')

        def expect_rows(count: int) -> None:
            assert json.loads(cluster.run("table", "describe", "t", "--format=json"))["row_count"] == count

        cluster.run("produce", "t", '{"n": 7}')
        until_reported(lambda: expect_rows(1))
        source = Source(catalog=cluster.iceberg_catalog_url, name="t")
        assert readers.sql(source, "SELECT n FROM {table}") == [{"n": 7}]
        cluster.run("produce", "t", '{"n": 8}')
        until_reported(lambda: expect_rows(2))
    assert list(tmp_path.glob("chronik-dev-*")) == []


def test_data_directory_without_a_bucket_gets_one_and_keeps_its_records(tool: Tool, tmp_path: Path) -> None:
    data = f"--data-dir={tmp_path / 'data'}"
    script = 'chronik topic create old && chronik produce old kept && test -z "$ICEBERG_CATALOG_URL"'
    assert b"need a bucket" in dev(tool, script, data, "--set=remote.storage.url=").stderr
    assert not (tmp_path / "data/dev-bucket").exists()
    assert table_names(dev(tool, TABLE_SCRIPT, data)) == ["t"]
    assert dev(tool, "chronik consume old", data).stdout == b"kept\n"


def test_cluster_starts_again_after_its_nodes_data_is_deleted(tool: Tool, tmp_path: Path) -> None:
    for _ in range(2):
        assert table_names(dev(tool, TABLE_SCRIPT, f"--data-dir={tmp_path / 'data'}")) == ["t"]
        shutil.rmtree(tmp_path / "data/node-1")


def test_given_bucket_is_the_only_one_and_keeps_the_usual_intervals(tool: Tool, tmp_path: Path) -> None:
    done = dev(tool, "true", f"--data-dir={tmp_path / 'data'}", f"--set=remote.storage.url=file://{tmp_path}/own")
    assert ((tmp_path / "own").exists(), (tmp_path / "data/dev-bucket").exists()) == (True, False)
    assert b"  remote." not in done.stderr and b"  log.iceberg." not in done.stderr
