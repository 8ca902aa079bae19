"""`chronik schema infer`, and the tables that its schemas give."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cli_tool import Tool, make_topic
from confluent_kafka import Producer
from remote_site import until_reported

pytestmark = [pytest.mark.suite("tables"), pytest.mark.full, pytest.mark.chronik_only]

ENVELOPE = b'{"schema": {"type": "struct", "fields": []}, "payload": {}}'
FRAMED = b'\0\0\0\0\1{"framed": 1}'


@pytest.fixture(scope="module")
def tool(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Tool]:
    """The tool, connected to a `chronik dev` that ends with its standard input."""
    tool, pipe = Tool(binary, "", {"TMPDIR": str(tmp_path_factory.mktemp("infer"))}), subprocess.PIPE
    del tool.environment["CHRONIK_BOOTSTRAP"]
    command = [str(tool.path), "dev", "--format=json", "--", "cat"]
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, env=tool.environment) as process:
        assert process.stdout
        tool.environment["CHRONIK_BOOTSTRAP"] = json.loads(process.stdout.readline())["bootstrap_servers"]
        yield tool


def producer(tool: Tool, settings: dict[str, str] | None = None) -> Producer:
    return Producer({"bootstrap.servers": tool.environment["CHRONIK_BOOTSTRAP"], "log_level": 0} | (settings or {}))


def send(tool: Tool, topic: str, values: list[Any], partition_count: int = 1) -> None:
    """Write bytes and tombstones as they are, and other values as JSON, to the partitions in turn."""
    client = producer(tool)
    for index, value in enumerate(values):
        data = value if value is None or isinstance(value, bytes) else json.dumps(value).encode()
        client.produce(topic, data, partition=index % partition_count)
    assert client.flush(120) == 0


def infer(tool: Tool, topic: str, *options: str) -> tuple[dict[str, Any], str]:
    """Return the schema and the notes."""
    done = tool.run("schema", "infer", topic, *options)
    assert done.returncode == 0, done
    return json.loads(done.stdout), done.stderr.decode()


def register(tool: Tool, topic: str) -> dict[str, Any]:
    return tool.json("schema", "create", f"{topic}-value", "-", given=tool.raw("schema", "infer", topic))


def described(tool: Tool, topic: str, rows: int, invalid: int) -> dict[str, Any]:
    def check() -> dict[str, Any]:
        table = tool.json("table", "describe", topic)
        assert (table["row_count"], table["invalid_row_count"]) == (rows, invalid), table
        return table

    return until_reported(check)


def test_invalid_rows_get_typed_columns_after_the_suggested_commands(tool: Tool) -> None:
    topic = make_topic(tool, "infer", "-p", "1", "iceberg.mode=schema", "iceberg.commit.interval.ms=200")
    first = {"id": 1, "price": 2, "at": "2026-03-01T10:00:00Z", "day": "2026-03-01", "tags": [], "none": None}
    second = {"id": None, "price": 2.5, "big": 2**64, "tags": ["a"], "user": {"ok": True}}
    send(tool, topic, [first, b"\xef\xbb\xbf" + json.dumps(second).encode()])
    described(tool, topic, 2, 2)
    notes = infer(tool, topic)[1]
    assert f"chronik schema create {topic}-value -" in notes and f"chronik table rebuild {topic}" in notes
    assert register(tool, topic)["type"] == "JSON"
    tool.text("table", "rebuild", topic, "--yes")
    columns = [(it["name"], it["type"].replace(" ", "")) for it in described(tool, topic, 2, 0)["columns"]]
    assert [column for column in columns if not column[0].startswith("kafka_")] == [
        ("id", "long"),
        ("price", "double"),
        ("at", "timestamptz"),
        ("day", "date"),
        ("tags", "list<string>"),
        ("none", "string"),
        ("big", "decimal(38,0)"),
        ("user", "struct<ok:boolean>"),
    ]
    assert "rebuild" not in infer(tool, topic)[1]


@pytest.mark.parametrize(
    "values",
    [
        [{"a": 1, "b": None, "c": [], "d": {}}, {"a": "x", "b": 1, "c": [{"e": 1}], "d": {"f": 1}, "new": True}],
        [{"day": "2026-03-01"}, {"day": "soon", "\u202e\x9b\n": 1}],
        ["text", [1]],
    ],
)
def test_each_later_schema_is_compatible_and_accepts_the_records(tool: Tool, values: list[Any]) -> None:
    topic = make_topic(tool, "infer", "-p", "1")
    for version, value in enumerate(values, 1):
        send(tool, topic, [json.dumps(value).encode()])
        assert register(tool, topic)["version"] == version
    lines = "\n".join(json.dumps(value) for value in values).encode()
    tool.raw("produce", topic, "--value-schema", "latest", given=lines)


def test_sample_has_old_and_new_records_of_all_partitions(tool: Tool) -> None:
    topic = make_topic(tool, "infer", "-p", "70")
    oldest, newest = ([{f"{age}{partition}": 1, "id": 1} for partition in range(70)] for age in ("old", "new"))
    send(tool, topic, [{"old": it} for it in oldest] + [{"id": 1}] * 1400 + [{"new": it} for it in newest], 70)
    schema, notes = infer(tool, topic, "--sample", "280")
    assert [len(schema["properties"][age]["properties"]) for age in ("old", "new")] == [71, 71]
    assert "sampled 280 records" in notes and infer(tool, topic, "--sample", "280")[0] == schema
    assert "sampled all of the topic's records (1,540)" in infer(tool, topic)[1]


def test_other_records_are_counted_and_uncommitted_ones_are_ignored(tool: Tool) -> None:
    topic = make_topic(tool, "infer", "-p", "1")
    client = producer(tool, {"transactional.id": topic})
    client.init_transactions(120)

    def begin(value: bytes) -> None:
        client.begin_transaction()
        client.produce(topic, value)
        assert client.flush(120) == 0

    begin(b'{"aborted": 1}')
    client.abort_transaction(120)
    send(tool, topic, [None, b"text", b"\xff", b"", b"[" * 1000, FRAMED, ENVELOPE, {"id": 1}])
    begin(b'{"open": 1}')
    schema, notes = until_reported(lambda: infer(tool, topic))
    client.abort_transaction(120)
    assert list(schema["properties"]) == ["id"]
    for text in ("1 record with a null value", "4 records without valid", "1 record with a schema id", "Connect's"):
        assert text in notes


@pytest.mark.parametrize(
    ("values", "text"),
    [([], "produce some"), ([ENVELOPE], "need no other schema"), ([FRAMED], "schema id"), ([b"a"], "offset 0")],
)
def test_topic_without_plain_json_is_an_error(tool: Tool, values: list[bytes], text: str) -> None:
    topic = make_topic(tool, "infer", "-p", "1")
    send(tool, topic, values)
    assert text in tool.error_text("schema", "infer", topic)


def test_keys_need_no_reachable_registry(tool: Tool) -> None:
    topic = make_topic(tool, "infer", "-p", "1")
    tool.text("produce", topic, "text", "-k", '{"shop": 1}')
    schema, notes = infer(tool, topic, "--key", "--schema-registry", "not a URL")
    assert list(schema["properties"]) == ["shop"] and f"{topic}-key" in notes
