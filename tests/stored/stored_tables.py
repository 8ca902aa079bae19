"""An append table and an upsert table, which one build writes and another continues.

They are written in steps. The stored buckets have the first steps, so the records of a step must never change.
"""

from __future__ import annotations

import json
from typing import Any

from cli_tool import LONG_TIMEOUTS, Tool
from remote_site import until_reported
from table_readers import Readers, Row, Source
from table_site import expect_rows

APPEND, UPSERT = "clicks", "accounts"
CONFIGS = {APPEND: ("iceberg.mode=schema",), UPSERT: ("iceberg.mode=text", "cleanup.policy=compact,delete")}
# The steps change few of these keys, so that the first data file gets position deletes instead of being rewritten.
KEY_COUNT = 100
# In a table that is created in this format or a later one, earlier rows get the default of a new field.
DEFAULTS_FORMAT, DEFAULT = 16, -1


def _records(topic: str, step: int) -> list[tuple[str, Any]]:
    if topic == APPEND:
        return [("key", {f"step_{it}": step for it in range(step + 1)})] * 2
    if step == 0:
        return [(f"key {number}", "first") for number in range(KEY_COUNT)]
    return [("key 0", f"step {step}"), (f"key {step}", None), *((f"key {step}{it}", "added") for it in "ab")]


def _rows(topic: str, step_count: int, absent: int | None = None) -> list[Row]:
    records = list(enumerate(record for step in range(step_count) for record in _records(topic, step)))
    if topic == APPEND:
        fields = {f"step_{step}": absent for step in range(step_count)}
        return [{"kafka_offset": offset, **fields, **value} for offset, (_, value) in records]
    last = {key: offset for offset, (key, _) in records}
    return [
        {"kafka_offset": offset, "kafka_key": key.encode(), "value": value}
        for offset, (key, value) in records
        if value and last[key] == offset
    ]


def write(tool: Tool, step: int) -> None:
    """Add a column and rows to the append table, and update, delete and insert keys in the upsert table.

    The records are deleted afterwards, so a build that rebuilds a table instead of continuing it loses rows.
    """
    fields = [{"name": f"step_{it}", "type": "int", "default": DEFAULT} for it in range(step + 1)]
    schema = json.dumps({"type": "record", "name": "Click", "fields": fields}).encode()
    tool.text("schema", "create", f"{APPEND}-value", "-", "--type", "avro", *LONG_TIMEOUTS, given=schema)
    for topic, configs in CONFIGS.items():
        if step == 0:
            tool.text("topic", "create", topic, "-p", "1", "iceberg.commit.interval.ms=500", *configs, *LONG_TIMEOUTS)
        lines = "\n".join(json.dumps({"key": key, "value": value}) for key, value in _records(topic, step))
        encoding = ("--value-schema", "latest") if topic == APPEND else ()
        tool.text("produce", topic, "--format", "json", *encoding, *LONG_TIMEOUTS, given=lines.encode())
    for topic in CONFIGS:
        await_row_count(tool, topic, len(_rows(topic, step + 1)))
        tool.text("topic", "trim", topic, "--before", "end", "--yes", *LONG_TIMEOUTS)


def await_row_count(tool: Tool, topic: str, count: int) -> Any:
    """Wait until a table has caught up with this many rows, and return its description."""
    wanted = {"state": "active", "row_count": count, "lag_records": 0, "gaps": []}

    def describe() -> Any:
        found = tool.json("table", "describe", topic, *LONG_TIMEOUTS)
        assert {name: found[name] for name in wanted} == wanted, found
        return found

    return until_reported(describe)


def check(tool: Tool, readers: Readers, step_count: int, first_format: int) -> None:
    """Check that DuckDB finds exactly the rows of these steps, in tables that were created in this data format."""
    for topic in CONFIGS:
        expected = _rows(topic, step_count, DEFAULT if first_format >= DEFAULTS_FORMAT else None)
        source = Source(path=await_row_count(tool, topic, len(expected))["metadata_location"])
        expect_rows(topic, readers.rows("duckdb", source, columns=list(expected[0])), expected)
