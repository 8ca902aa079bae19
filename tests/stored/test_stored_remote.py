"""The current build reads the buckets and links that earlier builds wrote. `generate_remote.py` makes the fixtures."""

from __future__ import annotations

import tarfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from archives import unpack
from cli_tool import LONG_TIMEOUTS, Tool
from generate_remote import COMMITTED_OFFSET, GROUP, TOPICS, VALUES, await_rows, use_portable_url, with_bucket
from kafka.admin import KafkaAdminClient
from kafka.errors import KafkaError

from checks import expect
from cluster import retried
from daemon import Chronik

pytestmark = [pytest.mark.suite("stored"), pytest.mark.default, pytest.mark.chronik_only]

# The newest come first. pytest shares a node among tests only if its archive has the same index in their parameters.
ARCHIVES = sorted(
    Path(__file__).resolve().parent.glob("format-*/remote.tar.xz"),
    key=lambda archive: int(archive.parent.name.removeprefix("format-")),
    reverse=True,
)
WITH_TABLES = [archive for archive in ARCHIVES if int(archive.parent.name.removeprefix("format-")) >= 13]


def format_of(archive: Path) -> str:
    return archive.parent.name


@pytest.fixture(scope="module", params=ARCHIVES, ids=format_of)
def archive(request: pytest.FixtureRequest) -> Path:
    return Path(request.param)


@pytest.fixture(scope="module")
def directory(archive: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp(format_of(archive))
    unpack(archive, path)
    return path


@pytest.fixture(scope="module")
def tool(archive: Path, directory: Path, binary: Path) -> Iterator[Tool]:
    """The CLI of the stored node, whose contents are checked first. Each test writes to different topics."""
    node = with_bucket(binary, directory)
    if archive in WITH_TABLES:
        use_portable_url(node, directory)
    try:
        node.start()
        yield expect_contents(node)
    finally:
        node.kill()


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


def test_stored_node_serves_its_evicted_records_and_keeps_its_link(tool: Tool) -> None:
    states = {it["name"]: it["state"] for it in tool.json("link", "status", "move", *LONG_TIMEOUTS)["topics"]}
    expect("the states", states, {"mirror": "mirroring", "promoted": "promoted"})
    refusal = tool.error_text("produce", "mirror", *LONG_TIMEOUTS, given=b"new")
    expect("the mirror is read-only", "read-only" in refusal, True)
    tool.text("produce", "promoted", *LONG_TIMEOUTS, given=b"new")
    tool.text("produce", "tiered", *LONG_TIMEOUTS, given=b"new")
    tool.text("remote", "flush", *LONG_TIMEOUTS)


def test_stored_bucket_is_restored(archive: Path, binary: Path, tmp_path: Path) -> None:
    unpack(archive, tmp_path)
    node = with_bucket(binary, tmp_path, "restored")
    inspected = Tool(node.binary, node.bootstrap).json("remote", "inspect", node.configs["remote.storage.url"])
    node.configs["restore"] = inspected["cluster_id"]
    try:
        node.start()
        expect_contents(node)
    finally:
        node.kill()


@pytest.mark.parametrize("archive", ARCHIVES[:-1], ids=format_of, indirect=True)
def test_stored_deletion_is_undone_and_a_protection_holds(tool: Tool) -> None:
    tool.text("topic", "undelete", "deleted", *LONG_TIMEOUTS)
    records = tool.json_lines("consume", "deleted", "--from", "start", *LONG_TIMEOUTS)
    expect("the records", [it["value"] for it in records], VALUES)
    refused = tool.run("topic", "delete", "plain", "--yes", *LONG_TIMEOUTS)
    assert refused.returncode == 1 and b"deletion.protection" in refused.stderr


@pytest.mark.parametrize("archive", WITH_TABLES, ids=format_of, indirect=True)
def test_stored_table_is_continued(tool: Tool, archive: Path, directory: Path) -> None:
    with tarfile.open(archive) as tar:
        stored_files = {directory / name for name in tar.getnames()}
    tool.text("produce", "plain", *LONG_TIMEOUTS, given=b"new")
    await_rows(tool, len(VALUES) + 1)
    assert stored_files & set(directory.glob("bucket/iceberg/*/data/*"))
