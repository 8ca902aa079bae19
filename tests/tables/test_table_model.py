"""A sample of the seeded histories of `model.rs` in chronik-table, through real readers.

Each value of a record is in the column of its field's name, or in one that `doctor` names. No row has any other value.
"""

from __future__ import annotations

import json
import random
import re
from collections.abc import Iterator
from typing import Any

import pytest
from table_readers import Readers, Row
from table_site import UPSERT, Table, TableSite, latest, present
from table_values import avro, connect_schema, envelope, record

pytestmark = [
    pytest.mark.suite("tables-engines"),
    pytest.mark.full,
    pytest.mark.needs("spark", "iceberg-python"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

ENCODINGS = ("avro", "protobuf", "json", "connect", "documents", "plain")
ARRAY = {"type": "array"}
# Each type's value for a number, and its names in Avro, Protobuf and JSON Schema.
TYPES: dict[str, tuple[Any, Any, str, Any]] = {
    "int": (int, "int", "optional int32", {"type": "integer"}),
    "double": (lambda it: it + 0.5, "double", "optional double", {"type": "number"}),
    "text": (lambda it: f"v{it}", "string", "optional string", {"type": "string"}),
    "list": (lambda it: [it], ARRAY | {"items": "int"}, "repeated int32", ARRAY | {"items": {"type": "integer"}}),
}


def history(choices: random.Random) -> Iterator[tuple[dict[str, str], Row]]:
    """Yield the source's types and a record, after each of several changes."""
    types = {"fa": "int"}
    for step in range(10):
        name = choices.choice(["fa", "fb", "fc"])
        if name in types and choices.random() < 0.4:
            del types[name]
        elif step % 2:
            types[name] = choices.choice(["double", *TYPES])
        values = {name: TYPES[kind][0](10 * step + at) for at, (name, kind) in enumerate(types.items())}
        blank: dict[str, Any] = {
            name: [] if kind == "list" else None for name, kind in types.items() if choices.random() < 0.3
        }
        yield dict(types), {"id": step} | values | blank


def produce(readers: Readers, table: Table, encoding: str, types: dict[str, str], value: Row) -> None:
    subject, key = f"{table.name}-value", str(value["id"] % 4)
    if encoding == "avro":
        schema = record(id="int", **{name: ["null", TYPES[it][1]] for name, it in types.items()})
        (data,) = avro(readers, table, schema, [value])
    elif encoding == "connect":
        data = envelope(value, connect_schema({"id": 0} | {name: TYPES[it][0](0) for name, it in types.items()}))
    elif encoding == "documents":
        data = envelope(value)
    elif encoding == "protobuf":
        fields = "".join(f"{TYPES[it][2]} {name} = {ord(name[1])};" for name, it in types.items())
        table.site.register(subject, f'syntax = "proto3"; message Value {{ int32 id = 1; {fields} }}', "PROTOBUF")
        data = json.dumps(value).encode()
    else:
        properties = {"id": TYPES["int"][3]} | {name: TYPES[it][3] for name, it in types.items()}
        head = table.site.register(subject, {"type": "object", "properties": properties}, "JSON")
        data = head * (encoding == "json") + json.dumps(value).encode()
    table.commit([{"key": key, "value": data}])


def check(label: str, rows: list[Row], records: list[Row], named: set[str]) -> None:
    for raw, row in zip(rows, present(rows), strict=True):
        # Plain JSON has the subject's latest schema, which may lack a field.
        row.update(json.loads(row.pop("kafka_extra", "{}")))
        values = {name: it for name, it in records[raw["kafka_offset"]].items() if it not in (None, [])}
        context = f"{label}: {row} for {values}; doctor names {named}"
        for name, value in values.items():
            assert any(it == value and (column == name or column in named) for column, it in row.items()), context
        for column, value in row.items():
            assert value in (None, [], values.get(column.split("_")[0])), context


@pytest.mark.parametrize("seed", range(2 * len(ENCODINGS)))
def test_each_reader_gets_the_values_of_the_source(single: TableSite, readers: Readers, seed: int) -> None:
    encoding, is_upsert = ENCODINGS[seed // 2], seed % 2
    table, records = single.new_table("schema", UPSERT if is_upsert else {}), []
    for types, value in history(random.Random(seed)):
        produce(readers, table, encoding, types, value)
        records.append(value)
    table.commit([{"key": "0", "value": None}])
    records.append({})
    source, named = table.in_catalog(), set(re.findall(r"\bf[a-c]\w*", table.warnings()))
    offsets = [it["kafka_offset"] for it in (latest if is_upsert else list)(table.consume())]
    query = "SELECT * FROM {table} ORDER BY kafka_offset"
    scans = {it: readers.rows(it, source) for it in ("pyiceberg", "duckdb")} | {"spark": readers.spark(source, query)}
    if not is_upsert:
        scans["Spark's stream"] = readers.spark(source, query, {})
    for label, rows in scans.items():
        assert [it["kafka_offset"] for it in rows] == offsets, label
        check(label, rows, records, named)
    # PyIceberg refuses a read that starts after the current snapshot.
    for snapshot in table.metadata()["snapshots"][:-1]:
        rows = readers.appended(source, snapshot["snapshot-id"])
        assert is_upsert or int(snapshot["summary"]["total-records"]) + len(rows) == len(records)
        check(f"the read after {snapshot['sequence-number']}", rows, records, named)
