"""The current build reads the buckets and links that earlier builds wrote. `generate_remote.py` makes the fixtures."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from archives import unpack
from cli_tool import LONG_TIMEOUTS, Tool
from generate_remote import COMMITTED_OFFSET, GROUP, PORTABLE_URL, TOPICS, VALUES, await_rows, with_bucket
from kafka.admin import KafkaAdminClient
from kafka.errors import KafkaError

from checks import expect
from cluster import retried
from daemon import Chronik

pytestmark = [pytest.mark.suite("stored"), pytest.mark.default, pytest.mark.chronik_only]

ARCHIVES = sorted(
    Path(__file__).resolve().parent.glob("format-*/remote.tar.xz"),
    key=lambda archive: int(archive.parent.name.removeprefix("format-")),
)
WITH_TABLES = [archive for archive in ARCHIVES if int(archive.parent.name.removeprefix("format-")) >= 13]


@pytest.fixture(params=ARCHIVES, ids=[archive.parent.name for archive in ARCHIVES])
def node(request: pytest.FixtureRequest, binary: Path, tmp_path: Path) -> Iterator[Chronik]:
    """The stored node, which is not started."""
    unpack(request.param, tmp_path)
    stored = with_bucket(binary, tmp_path)
    yield stored
    stored.kill()


def expect_contents(node: Chronik) -> Tool:
    tool = Tool(node.binary, node.bootstrap)
    tool.text("status", "--wait", "1m", *LONG_TIMEOUTS)
    for topic in TOPICS:
        records = tool.json_lines("consume", topic, "--from", "start", *LONG_TIMEOUTS)
        expect(f"the records of {topic}", [(it["offset"], it["value"]) for it in records], list(enumerate(VALUES)))
    admin = KafkaAdminClient(bootstrap_servers=node.bootstrap)
    # The coordinator may still be loading the group.
    listed = retried(lambda: admin.list_group_offsets(GROUP), lambda error: isinstance(error, KafkaError))
    offsets = {key.topic: it.offset for key, it in listed[GROUP].items()}
    admin.close()
    expect("the group's offsets", offsets, dict.fromkeys(TOPICS, COMMITTED_OFFSET))
    return tool


def test_stored_node_serves_its_evicted_records_and_keeps_its_link(node: Chronik) -> None:
    node.start()
    tool = expect_contents(node)
    states = {it["name"]: it["state"] for it in tool.json("link", "status", "move", *LONG_TIMEOUTS)["topics"]}
    expect("the states", states, {"mirror": "mirroring", "promoted": "promoted"})
    refusal = tool.error_text("produce", "mirror", *LONG_TIMEOUTS, given=b"new")
    expect("the mirror is read-only", "read-only" in refusal, True)
    tool.text("produce", "promoted", *LONG_TIMEOUTS, given=b"new")
    tool.text("produce", "tiered", *LONG_TIMEOUTS, given=b"new")
    tool.text("remote", "flush", *LONG_TIMEOUTS)


def test_stored_bucket_is_restored(node: Chronik) -> None:
    inspected = Tool(node.binary, node.bootstrap).json("remote", "inspect", node.configs["remote.storage.url"])
    node.data_dir = node.data_dir.with_name("restored")
    node.configs["restore"] = inspected["cluster_id"]
    node.start()
    expect_contents(node)


@pytest.mark.parametrize("node", ARCHIVES[1:], ids=[archive.parent.name for archive in ARCHIVES[1:]], indirect=True)
def test_stored_deletion_is_undone_and_a_protection_holds(node: Chronik) -> None:
    node.start()
    tool = expect_contents(node)
    tool.text("topic", "undelete", "deleted", *LONG_TIMEOUTS)
    records = tool.json_lines("consume", "deleted", "--from", "start", *LONG_TIMEOUTS)
    expect("the records", [it["value"] for it in records], VALUES)
    refused = tool.run("topic", "delete", "plain", "--yes", *LONG_TIMEOUTS)
    assert refused.returncode == 1 and b"deletion.protection" in refused.stderr


@pytest.mark.parametrize("node", WITH_TABLES, ids=[archive.parent.name for archive in WITH_TABLES], indirect=True)
def test_stored_table_is_continued(node: Chronik, tmp_path: Path) -> None:
    stored_files = set(tmp_path.glob("bucket/iceberg/*/data/*"))
    node.configs["remote.storage.url"] = PORTABLE_URL
    node.working_directory = tmp_path
    node.start()
    tool = expect_contents(node)
    tool.text("produce", "plain", *LONG_TIMEOUTS, given=b"new")
    await_rows(tool, len(VALUES) + 1)
    assert stored_files & set(tmp_path.glob("bucket/iceberg/*/data/*"))
