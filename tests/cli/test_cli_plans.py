"""The plan of a config change shows the records that it deletes, whether the value is set, unset or inherited."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest
from cli_tool import Tool, await_group_coordinators
from test_cli_effects import warnings
from test_cli_nodes import one_node

from cluster import eventually
from daemon import Chronik

pytestmark = [pytest.mark.suite("cli-admin"), pytest.mark.full, pytest.mark.chronik_only]

TOPICS = {
    "orders": [],
    "archive": ["retention.ms=-1"],
    "latest": ["cleanup.policy=compact"],
    "tiered": ["retention.ms=-1", "remote.storage.enable=true", "local.retention.ms=1", "segment.ms=100"],
}
EXPIRED = "retention deletes up to 30 records of"


def write(tool: Tool, topic: str, count: int, age_days: int) -> None:
    record = {"key": "k", "value": "v", "time": (datetime.now(UTC) - timedelta(days=age_days)).isoformat()}
    tool.text("produce", topic, "--format", "json", given=f"{json.dumps(record)}\n".encode() * count)


@pytest.fixture(scope="module")
def tool(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tool]:
    """Each topic has 30 records that are three days old, and 10 new ones. Only a dynamic default keeps the old ones."""
    settings = {
        "CHRONIK_LOG_RETENTION_HOURS": "48",
        "CHRONIK_LOG_RETENTION_CHECK_INTERVAL_MS": "200",
        "CHRONIK_LOG_CLEANER_ENABLE": "false",
        "CHRONIK_REMOTE_STORAGE_URL": f"file://{tmp_path_factory.mktemp('bucket')}",
        "CHRONIK_REMOTE_UPLOAD_INTERVAL_MS": "200",
        "CHRONIK_REMOTE_LOG_MANAGER_TASK_INTERVAL_MS": "200",
    }
    with one_node(binary, Chronik, **settings) as (node, tool):
        tool.text("config", "set", "log.retention.ms=7d", "--yes")
        for topic, configs in TOPICS.items():
            tool.text("topic", "create", topic, "-p", "1", *configs)
            write(tool, topic, 30, age_days=3)
            write(tool, topic, 10, age_days=0)
        tool.text("topic", "create", "empty")
        await_group_coordinators(node.bootstrap)
        for group, offset in (("behind", "5"), ("ahead", "35")):
            tool.text("group", "reset", group, "--topic", "orders", "--to", offset, "--yes")
        yield tool


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("topic alter orders retention=1d", [f"{EXPIRED} orders: those older than 1 day", "records: behind"]),
        ("topic alter orders retention=4d", []),
        ("topic alter orders retention=30d", []),
        ("topic alter empty retention=1ms cleanup.policy=compact,delete", []),
        ("topic alter archive retention=", []),
        ("topic alter archive retention.ms=1ms", ["up to 40 records of archive"]),
        ("topic alter orders retention.bytes=1", ["bytes of orders: the oldest records beyond 1 byte"]),
        ("topic alter orders retention.bytes=1GB", []),
        ("topic alter tiered retention.bytes=1GB", ["an unknown number of bytes in 1 partition of tiered"]),
        ("topic alter orders cleanup.policy=compact", ["compaction deletes up to 40 records of orders"]),
        ("topic alter latest cleanup.policy=delete retention=1d", [f"{EXPIRED} latest"]),
        ("topic alter latest delete.retention.ms=1s", ["tombstones"]),
        ("topic alter orders remote.backup.enable=false", ["gives up the backup"]),
        ("topic alter orders min.insync.replicas=2", ["counts as 1 for orders"]),
        ("config set consumer.session.timeout.ms=50s --group behind", ["while its type is classic"]),
        ("config set consumer.session.timeout.ms=50s --group new", []),
        ("config set retention.ms=1d --topic archive", [f"{EXPIRED} archive"]),
        ("config set log.retention.ms=1d", [f"{EXPIRED} orders", "behind"]),
        ("config set log.retention.ms=1d --node 1", [f"{EXPIRED} orders", "behind"]),
        ("config unset log.retention.ms", [f"{EXPIRED} orders: those older than 2 days", "behind"]),
    ],
)
def test_plan_shows_what_a_config_deletes(tool: Tool, line: str, expected: list[str]) -> None:
    found = warnings(tool, f"{line} --dry-run").splitlines()
    assert len(found) == len(expected) and all(part in it for part, it in zip(expected, found, strict=True)), found


def test_apply_shows_what_a_config_deletes(tool: Tool) -> None:
    file = "topics: [{name: archive, config: {retention.ms: 1d}}, {name: orders, config: {retention.ms: 30d}}]"
    assert warnings(tool, "apply -f - --dry-run", file) == f"{EXPIRED} archive: those older than 1 day"


def test_plan_counts_the_records_that_only_the_bucket_has(tool: Tool) -> None:
    line = "topic alter tiered remote.storage.enable=false remote.log.delete.on.disable=true --dry-run"
    eventually("records are evicted", lambda: "0 records of tiered: those that its leaders" in warnings(tool, line))


def test_unset_retention_deletes_what_the_plan_has_shown(tool: Tool) -> None:
    tool.text("topic", "create", "doomed", "-p", "1", "retention.ms=-1")
    write(tool, "doomed", 30, age_days=8)
    assert warnings(tool, "topic alter doomed retention= --yes") == f"{EXPIRED} doomed: those older than 7 days"
    eventually("the records are deleted", lambda: tool.text("consume", "doomed", "--from", "start") == "")
