"""Ids survive compaction, a restore, a link and the adoption of another registry's topic."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cli_tool import LONG_TIMEOUTS, Tool
from link_site import keyed_batch
from registry_nodes import SKIPPED, TOPIC, call, demand, enable, record, register, schema_of
from schema_records import stored_version

import wire
from checks import expect
from cluster import eventually
from daemon import Chronik

pytestmark = [pytest.mark.suite("registry-recovery"), pytest.mark.full, pytest.mark.chronik_only]

Start = Callable[..., tuple[Chronik, Tool]]
USER, PAYMENT = record("User", name="string"), record("Payment", cents="long")
POLICY_VIOLATION = 44


@pytest.fixture
def start(binary: Path, tmp_path: Path) -> Iterator[Start]:
    """A function that starts a single node with a registry and these configs."""
    nodes: list[Chronik] = []

    def start_node(configs: dict[str, str] | None = None) -> tuple[Chronik, Tool]:
        node = Chronik(binary, tmp_path / f"data-{len(nodes)}")
        nodes.append(node)
        node.configs = configs or {}
        enable([node])
        node.start()
        return node, Tool(binary, node.bootstrap)

    yield start_node
    for node in nodes:
        node.kill()


def append(node: Chronik, *records: tuple[str, bytes | None]) -> int:
    """Write to the topic as another registry does, and return the error code."""
    with wire.Connection(node.bootstrap) as connection:
        return wire.produce(connection, TOPIC, keyed_batch(records), acks=-1)[0]


def test_highest_id_is_not_reused_after_deletion_compaction_and_a_restart(start: Start) -> None:
    """Case 5."""
    node, tool = start({"log.cleaner.backoff.ms": "100"})
    register(node, "users", USER)
    tool.text("config", "set", "segment.ms=1", "min.cleanable.dirty.ratio=0", "--topic", TOPIC, "--yes")
    expect("the id", register(node, "payments", PAYMENT), 2)
    for query in ("", "?permanent=true"):
        demand(node, "DELETE", f"/subjects/payments{query}")

    def is_compacted() -> bool:
        for level in ("FULL", "NONE"):
            demand(node, "PUT", "/config", {"compatibility": level})
        return b"cents" not in tool.raw("consume", TOPIC, "--from", "start")

    eventually("compaction removes the schema", is_compacted)
    node.kill()
    node.start()
    expect("the next id", register(node, "orders", record("Order")), 3)


@pytest.mark.parametrize("topic", [TOPIC, "journal"])
def test_restore_has_the_schemas_of_its_records_and_skips_later_ids(start: Start, tmp_path: Path, topic: str) -> None:
    """Cases 6 and 7: the bucket is copied before the last registration."""
    (tmp_path / "bucket").mkdir()
    configs = {"remote.storage.url": f"file://{tmp_path}/bucket", "schema.registry.topic": topic}
    node, tool = start(configs | {"remote.upload.interval.ms": "3600000", "remote.log.manager.task.interval.ms": "500"})
    register(node, "users-value", USER)
    tool.text("topic", "create", "users", "-p", "1", "confluent.value.schema.validation=true")
    tool.text("produce", "users", "--value-schema", "latest", given=b'{"name":"Ada"}')

    def has_schemas() -> bool:
        topics = tool.json("remote", "inspect", configs["remote.storage.url"])["topics"]
        return any(it["name"] == topic and it["partitions"][0]["end"] > 0 for it in topics)

    eventually("the schemas are uploaded without a flush", has_schemas)
    tool.text("remote", "flush")
    node.kill()
    shutil.copytree(tmp_path / "bucket", tmp_path / "copy")
    node.start()
    expect("the id that is lost", register(node, "payments-value", PAYMENT), 2)
    node.kill()
    url = f"file://{tmp_path}/copy"
    restore = {"remote.storage.url": url, "restore": tool.json("remote", "inspect", url)["cluster_id"]}
    node, tool = start(configs | restore | {"remote.log.manager.task.interval.ms": "500"})
    expect("the schemas", [schema_of(node, 1), schema_of(node, 2)], [USER, None])
    tool.text("status", "--wait", "1m")
    expect("the records", tool.text("consume", "users", "--value-format", "schema").strip(), '{"name":"Ada"}')
    assert tool.run("produce", "users", given=b"unframed").returncode != 0
    assert SKIPPED < register(node, "orders", record("Order")) < 2 * SKIPPED
    assert SKIPPED < register(node, ":.new:orders", record("Order")) < 2 * SKIPPED


@pytest.mark.parametrize("is_failover", [False, True])
def test_mirror_is_read_only_until_its_promotion(start: Start, is_failover: bool) -> None:
    """Cases 7 and 9: only a failover may have lost ids."""
    (source, _), (node, tool) = start(), start()
    register(source, "users", USER)
    tool.text("link", "create", "move", "--source", source.bootstrap, "--yes", *LONG_TIMEOUTS)
    eventually("the mirror has the schema", lambda: schema_of(node, 1) == USER)
    expect("the id of a known schema", register(node, "users", USER), 1)
    refusal = call(node, "POST", "/subjects/payments/versions", {"schema": PAYMENT})
    assert refusal.code == 42205 and "chronik link promote" in refusal.body["message"], refusal
    if is_failover:
        source.kill()
    tool.text("link", "promote", "move", *["--failover"] * is_failover, "--yes", *LONG_TIMEOUTS)
    eventually("the registry is writable", lambda: demand(node, "GET", "/chronik/status")["writable"])
    expect("the next id", register(node, "payments", PAYMENT), 2 + SKIPPED * is_failover)


@pytest.mark.default(normal="registry-adoption", failure="registry-adoption")
def test_topic_of_another_registry_is_followed_and_has_one_writer_at_a_time(start: Start) -> None:
    """Cases 10 and 12."""
    node, tool = start()
    tool.text("topic", "create", TOPIC, "-p", "1", "cleanup.policy=compact", *LONG_TIMEOUTS)
    eventually("the other registry writes", lambda: append(node, stored_version("users", 7, USER)) == 0)
    expect("the error of two bad records", append(node, ("{", b"}"), stored_version("twice", 7, PAYMENT)), 0)
    expect("the schema", schema_of(node, 7), USER)
    expect("the skipped records", demand(node, "GET", "/chronik/status")["skipped_records"], 2)
    refusal = call(node, "POST", "/subjects/payments/versions", {"schema": PAYMENT})
    assert refusal.code == 42205 and "chronik schema adopt" in refusal.body["message"], refusal
    tool.text("schema", "adopt", "--yes", *LONG_TIMEOUTS)
    expect("the error of the other registry", append(node, stored_version("late", 8, '"int"')), POLICY_VIOLATION)
    expect("the next id", register(node, "payments", PAYMENT), 8)
    tool.text("schema", "release", "--yes", *LONG_TIMEOUTS)
    expect("the error after the release", append(node, stored_version("late", 9, '"int"')), 0)
    expect("its schema", schema_of(node, 9), '"int"')


def test_adoption_stores_the_next_id_before_compaction_can_remove_its_proof(start: Start) -> None:
    node, tool = start()
    tool.text("topic", "create", TOPIC, "-p", "1", "cleanup.policy=compact", *LONG_TIMEOUTS)
    key, value = stored_version("users", 7, USER)
    eventually("the other registry deletes a schema", lambda: append(node, (key, value), (key, None)) == 0)
    tool.text("schema", "adopt", "--yes", *LONG_TIMEOUTS)
    eventually("the topic has the next id", lambda: '{".":8}' in tool.text("consume", TOPIC, "--from", "start"))
