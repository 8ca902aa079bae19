"""The current build restores the buckets that releases wrote. `generate_bucket.py` makes the fixtures."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
import stored_tables
from archives import unpack
from cli_tool import LONG_TIMEOUTS
from generate_bucket import PASSWORDS, TABLE_STEP_COUNT, contents, tool_of
from generate_remote import use_portable_url, with_bucket
from ports import free_port
from registry_port import PORT
from table_readers import Readers

pytestmark = [pytest.mark.suite("stored"), pytest.mark.default, pytest.mark.chronik_only]

FIXTURES = sorted(Path(__file__).resolve().parent.glob("bucket-*"))
WITH_TABLES = [path for path in FIXTURES if path.name not in ("bucket-e6809aa", "bucket-2fda79e3")]
# The data format in which each bucket's tables were created.
TABLE_FORMATS = {"bucket-e4ba0ba0": 13, "bucket-b8ad0d34": 16}


@pytest.mark.parametrize("fixture", FIXTURES, ids=[path.name for path in FIXTURES])
def test_released_bucket_is_verified_and_restored_whole(fixture: Path, binary: Path, tmp_path: Path) -> None:
    unpack(fixture / "bucket.tar.xz", tmp_path)
    node = with_bucket(binary, tmp_path)
    admin, url = tool_of(node, "admin"), node.configs["remote.storage.url"]
    report = json.loads(admin.text("remote", "verify", url, "--json"))
    assert report["object_count"] > 260 and not report["gaps"]
    node.configs |= {"restore": report["cluster_id"], "admin.password": PASSWORDS["admin"]}
    try:
        node.start()
        assert contents(node) == json.loads((fixture / "contents.json").read_text())
        assert tool_of(node, "alice").run("consume", "tiered", *LONG_TIMEOUTS).returncode == 1
        admin.text("produce", "paged", "new", *LONG_TIMEOUTS)
        admin.text("remote", "flush", *LONG_TIMEOUTS)
        assert admin.json("remote", "verify", url)["is_intact"]
        (paged,) = (topic for topic in admin.json("remote", "inspect", url)["topics"] if topic["name"] == "paged")
        assert (paged["partitions"][0]["start"], paged["partitions"][0]["end"]) == (0, 261)
    finally:
        node.kill()


@pytest.mark.needs("iceberg-python")
@pytest.mark.parametrize("fixture", WITH_TABLES, ids=lambda path: path.name)
def test_released_tables_are_continued(fixture: Path, binary: Path, tmp_path: Path, logs: Path) -> None:
    unpack(fixture / "bucket.tar.xz", tmp_path)
    node = with_bucket(binary, tmp_path)
    admin = tool_of(node, "admin")
    cluster_id = admin.json("remote", "inspect", node.configs["remote.storage.url"])["cluster_id"]
    node.configs |= {"restore": cluster_id, "admin.password": PASSWORDS["admin"]}
    node.settings[PORT] = str(free_port())
    use_portable_url(node, tmp_path)
    try:
        node.start()
        with Readers(logs) as readers:
            # A reader resolves the portable URL in its own working directory.
            Path(readers.home.name, "bucket").symlink_to(tmp_path / "bucket")
            stored_tables.check(admin, readers, TABLE_STEP_COUNT, TABLE_FORMATS[fixture.name])
            stored_tables.write(admin, TABLE_STEP_COUNT)
            stored_tables.check(admin, readers, TABLE_STEP_COUNT + 1, TABLE_FORMATS[fixture.name])
    finally:
        node.kill()
