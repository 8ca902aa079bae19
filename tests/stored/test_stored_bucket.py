"""The current build restores the buckets that releases wrote. `generate_bucket.py` makes the fixtures."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from archives import unpack
from cli_tool import LONG_TIMEOUTS
from generate_bucket import PASSWORDS, contents, tool_of
from generate_remote import with_bucket

pytestmark = [pytest.mark.suite("stored"), pytest.mark.default, pytest.mark.chronik_only]

FIXTURES = sorted(Path(__file__).resolve().parent.glob("bucket-*"))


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
        assert admin.json("remote", "verify", url)["object_count"] > report["object_count"]
    finally:
        node.kill()
