"""Other local users can read no file that has credentials or records, whatever the umask."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest
from cli_tool import Tool, make_topic

from cluster import eventually
from security import broker

pytestmark = [pytest.mark.suite("security"), pytest.mark.full, pytest.mark.chronik_only]


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    previous = os.umask(0o022)
    yield
    os.umask(previous)


def mode(path: Path) -> int:
    return path.stat().st_mode & 0o777


@pytest.mark.parametrize(("root_mode", "allowed"), [(0o755, 0o700), (0o2755, 0o750), (0o777, 0o750)], ids=oct)
def test_logs_and_bucket_are_private(binary: Path, tmp_path: Path, root_mode: int, allowed: int) -> None:
    bucket = tmp_path / "bucket"
    # An earlier release has left this directory readable.
    (bucket / "checkpoints").mkdir(parents=True)
    bucket.chmod(root_mode)
    with broker(binary, tmp_path, {"CHRONIK_REMOTE_STORAGE_URL": f"file://{bucket}"}) as node:
        tool = Tool(binary, node.bootstrap)
        topic = make_topic(tool, "cards", "iceberg.mode=bytes", "iceberg.commit.interval.ms=1000")
        tool.text("produce", topic, "the card's number")
        tool.text("remote", "flush", "--timeout", "60s")
        eventually("the table exists", lambda: list(bucket.glob("iceberg/**/*.json")))
    for name in ("checkpoints", "data", "iceberg"):
        assert mode(bucket / name) == allowed, name
        files = {mode(path) for path in (bucket / name).rglob("*") if path.is_file()}
        assert files == {0o644 if name == "iceberg" else allowed & 0o666}, name
    written = [path for directory in node.data_dir.iterdir() if directory.is_dir() for path in directory.rglob("*")]
    assert any(b"the card's number" in path.read_bytes() for path in written if path.is_file())
    assert [path for path in written if mode(path) & stat.S_IRWXO and path.name != ".lock"] == []
