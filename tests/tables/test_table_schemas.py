"""The mode `schema` with real readers: the types and the evolution of Avro, Protobuf and JSON Schema."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import pytest
from table_readers import READERS, Readers, Row
from table_site import TableSite, expect_rows
from table_values import avro, decoded, message, record

pytestmark = [
    pytest.mark.suite("tables"),
    pytest.mark.full,
    pytest.mark.needs("iceberg", "iceberg-python"),
    pytest.mark.chronik_only,
]

INSTANT = datetime(2024, 2, 29, 23, 59, 58, 123000, UTC)
PROTO3 = 'syntax = "proto3"; import "google/protobuf/timestamp.proto"; '


def logical(base: str, name: str, **more: int) -> dict[str, Any]:
    return {"type": base, "logicalType": name, **more}


def properties(**fields: Any) -> dict[str, Any]:
    return {
        "type": "object",
        "properties": {key: {"type": it} if isinstance(it, str) else it for key, it in fields.items()},
    }


def test_avro_types_keep_their_values_and_can_be_filtered(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema")
    fields: dict[str, tuple[Any, Any]] = {
        "flag": ("boolean", True),
        "small": ("int", -(2**31)),
        "large": ("long", 2**63 - 1),
        "single": ("float", 1.5),
        "wide": ("double", -1e300),
        "word": ("string", "zwölf"),
        "raw": ("bytes", b"\0\xff"),
        "digest": ({"type": "fixed", "name": "Digest", "size": 2}, b"\xfe\xff"),
        "colour": ({"type": "enum", "name": "Colour", "symbols": ["RED", "BLUE"]}, "BLUE"),
        "price": (logical("bytes", "decimal", precision=9, scale=2), Decimal("-1.28")),
        "total": (logical("bytes", "decimal", precision=18, scale=2), Decimal("1234567890123456.78")),
        "debt": (logical("bytes", "decimal", precision=38, scale=4), Decimal("-12345678901234567890123.4567")),
        "born": (logical("int", "date"), date(1969, 12, 31)),
        "alarm": (logical("int", "time-millis"), time(23, 59, 1, 5000)),
        "seen": (logical("long", "timestamp-millis"), INSTANT),
        "wall": (logical("long", "local-timestamp-micros"), INSTANT.replace(tzinfo=None)),
    }
    schema = record(**{name: ["null", kind] for name, (kind, _) in fields.items()})
    values = [{name: value for name, (_, value) in fields.items()}, dict.fromkeys(fields)]
    table.send(avro(readers, table, schema, values))
    values[0]["alarm"] = "23:59:01.005000"
    expected = decoded(table.consume(), values)
    table.check(readers, expected)
    for reader in READERS:
        for name, value in values[0].items():
            expect_rows(f"{name} in {reader}", readers.rows(reader, table.by_path(), (name, "=", value)), expected[:1])


def test_avro_unions_become_structs_and_recursive_types_json(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema")
    schema = record(either=["null", "long", "string"], nothing=record("Empty"), next=["null", "Value"])
    last: Row = {"either": None, "nothing": {}, "next": None}
    table.commit(avro(readers, table, schema, [last | {"either": 7, "next": last}, last | {"either": "7"}, last]))
    for reader in READERS:
        rows = readers.rows(reader, table.by_path())
        assert [it["either"] for it in rows] == [{"long": 7, "string": None}, {"long": None, "string": "7"}, None]
        assert (json.loads(rows[0]["next"]), rows[0]["nothing"], rows[1]["next"]) == (last, "{}", None)


def test_old_and_new_avro_schemas_alternate_within_a_batch(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema")
    old = record(count="int", ratio="float", name="string", code="int", gone="string", at=record("At", x="int"))
    new = record(at=record("At", y="string", x="long"), count="long", ratio="double", code="string", title="string")
    new["fields"][-1]["aliases"] = ["name"]
    first = {"count": 1, "ratio": 0.5, "name": "a", "code": 4, "gone": "g", "at": {"x": 1}}
    second = {"count": 2**40, "ratio": 0.1, "title": "b", "code": "four", "at": {"x": 2**41, "y": "y"}}
    encoded = avro(readers, table, old, [first])
    table.send(encoded)
    table.check(readers, decoded(table.consume(), [first]))

    table.send((avro(readers, table, new, [second]) + encoded) * 3)
    first = {"count": 1, "ratio": 0.5, "title": "a", "code_2": 4, "gone": "g", "at": {"x": 1, "y": None}}
    expected = decoded(table.consume(), [first, *[second, first] * 3])
    table.check(readers, expected)
    # The first file has the bounds of the narrower types, and the former name.
    for reader in READERS:
        for where in (("count", "=", 1), ("ratio", ">", 0.25), ("title", "=", "a"), ("code", "null", None)):
            expect_rows(f"{where} in {reader}", readers.rows(reader, table.by_path(), where), expected[::2])


def test_structs_in_lists_and_maps_can_be_null_or_empty_also_after_a_merge(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema", {"iceberg.partition.by": "none"})
    item = record("Item", n=["null", "int"], tags={"type": "array", "items": ["null", "string"]})
    schema = record(
        one=["null", item],
        many=["null", {"type": "array", "items": ["null", "Item"]}],
        named=["null", {"type": "map", "values": ["null", "Item"]}],
        grid={"type": "array", "items": {"type": "array", "items": "long"}},
    )
    full, empty = {"n": 1, "tags": ["a", None, ""]}, {"n": None, "tags": list[str]()}
    values: list[Row] = [
        {
            "one": full,
            "many": [full, None, empty],
            "named": {"a": full, "b": None, "": empty},
            "grid": [[1, 2], [], [3]],
        },
        {"one": empty, "many": [], "named": {}, "grid": []},
        {"one": None, "many": None, "named": None, "grid": [[]]},
        {"one": full, "many": [None], "named": {"a": None}, "grid": [[4]]},
    ]
    encoded = avro(readers, table, schema, values)
    for _ in range(8):
        table.commit(encoded)
    table.await_merge()
    table.commit(encoded)
    for reader in READERS:
        expected = decoded(table.consume(), values * 9)
        if reader == "pyiceberg":
            # It reads a null list or map of structs as empty, also in its own tables.
            expected = [row | {"many": row["many"] or [], "named": row["named"] or {}} for row in expected]
        expect_rows(reader, readers.rows(reader, table.by_path()), expected)


def test_protobuf_fields_match_by_number_and_timestamps_keep_their_instants(
    single: TableSite, readers: Readers
) -> None:
    table = single.new_table("schema")
    common = """uint32 small = 3; uint64 large = 4; Kind kind = 5; google.protobuf.Timestamp seen = 6;
        repeated Item items = 7; map<int32, Item> by_id = 8; optional int32 rank = 9;
        enum Kind { NONE = 0; GIFT = 1; }"""

    def register(own: str, item: str) -> bytes:
        schema = f"{PROTO3} message Order {{ {own} {common} message Item {{ string sku = 1; {item} }} }}"
        return single.register(f"{table.name}-value", schema, "PROTOBUF")

    old, item = register("string name = 1; int32 count = 2;", ""), message((1, b"s"))
    seen, entry = message((1, int(INSTANT.timestamp())), (2, 123_000_000)), message((1, -1), (2, item))
    full = message((1, b"a"), (2, -5), (3, 2**32 - 1), (4, 2**64 - 1), (5, 1), (6, seen), (7, item), (8, entry), (9, 0))
    table.commit([old + full])
    new = register("string title = 1; int64 count = 2; bool paid = 10;", "int32 size = 2;")
    early = message((1, -1), (2, 999_999_000))
    table.send([new + message((2, 2**40), (6, early), (7, message((2, 3)))), old + full, new])
    # The first row gets the defaults of the new fields when its file is rewritten.
    table.await_merge()

    stored = {"sku": "s", "size": 0}
    first: Row = {"title": "a", "count": -5, "small": 2**32 - 1, "large": Decimal(2**64 - 1), "kind": "GIFT", "rank": 0}
    first |= {"seen": INSTANT, "items": [stored], "by_id": {-1: stored}, "paid": False}
    defaults: Row = {
        "title": "",
        "count": 0,
        "small": 0,
        "large": 0,
        "kind": "NONE",
        "items": [],
        "by_id": {},
        "paid": False,
    }
    second = {
        "count": 2**40,
        "seen": datetime(1969, 12, 31, 23, 59, 59, 999_999, UTC),
        "items": [{"sku": "", "size": 3}],
    }
    table.check(readers, decoded(table.consume(), [first, defaults | second, first, defaults]))


def test_json_with_and_without_a_schema_id_evolves_and_keeps_undeclared_properties(
    single: TableSite, readers: Readers
) -> None:
    table = single.new_table("schema")
    subject, lines = f"{table.name}-value", {"type": "array", "items": properties(price="number")}
    old = single.register(subject, properties(id="integer", user=properties(name="string"), lines=lines), "JSON")
    first = {"id": 2**53 + 1, "user": {"name": "zwölf"}, "lines": [{"price": 1.5}, {"price": 2}]}
    table.commit([json.dumps(first | {"paid": True}).encode()])
    schema = properties(id="integer", user=properties(name="string", age="integer"), lines=lines, paid="boolean")
    new = single.register(subject, schema, "JSON")
    second = {"user": {"name": "b", "age": 3}, "lines": [], "paid": False}
    table.send(head + json.dumps(value).encode() for head, value in ((new, second), (old, first), (b"", second)))
    first["user"] = {"name": "zwölf", "age": None}
    table.check(readers, decoded(table.consume(), [first | {"kafka_extra": '{"paid":true}'}, second, first, second]))


def test_garbage_and_an_unknown_schema_id_keep_their_bytes_and_later_records_convert(
    single: TableSite, readers: Readers
) -> None:
    table = single.new_table("schema")
    (valid,) = avro(readers, table, record(word="string"), [{"word": "fine"}])
    invalid = [
        b"\0" + (999_999).to_bytes(4) + valid[5:],
        b"\xffgarbage",
        b"",
        valid[:3],
        valid[:-1],
        valid[:-1] + b"\xff",
    ]
    table.commit([*invalid, {"value": None}, valid])
    values: list[Row] = [{"kafka_value": it} for it in invalid]
    expected = decoded(table.consume(), [*values, {}, {"word": "fine"}])
    for reader in READERS:
        rows = readers.rows(reader, table.in_catalog())
        assert [bool(row["kafka_error"]) for row in rows] == [True] * len(invalid) + [False, False]
        assert "999999" in rows[0]["kafka_error"]
        expect_rows(reader, [row | {"kafka_error": None} for row in rows], expected)
    assert table.progress()["invalid_count"] == len(invalid)


def test_names_that_differ_only_in_case_are_both_read_regardless_of_case(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema")
    schema = record(id="int", ID="int", Kafka_Offset="int", inner=record("Inner", a="int", A="int"))
    table.send(avro(readers, table, schema, [{"id": 1, "ID": 2, "Kafka_Offset": 3, "inner": {"a": 4, "A": 5}}]))
    table.check(
        readers, decoded(table.consume(), [{"id": 1, "ID_2": 2, "Kafka_Offset_2": 3, "inner": {"a": 4, "A_2": 5}}])
    )
    for reader in READERS:
        assert readers.rows(reader, table.by_path(), columns=["Id", "id_2"], ignores_case=True) == [
            {"id": 1, "ID_2": 2}
        ]


def test_json_properties_with_unusual_names_are_all_read(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema")
    # The first could be taken for the nested field, and the last two for columns of Iceberg.
    names = ["a.b", "two words", "1st", "größe", "", "_pos", "kafka_timestamp_day"]
    single.register(
        f"{table.name}-value", properties(a=properties(b="integer"), **dict.fromkeys(names, "string")), "JSON"
    )
    table.commit([json.dumps({"a": {"b": 1}} | {name: f"<{name}>" for name in names}).encode()])
    for reader in READERS:
        (row,) = readers.rows(reader, table.by_path())
        assert row["a"] == {"b": 1}
        assert {it for it in row.values() if isinstance(it, str)} == {f"<{name}>" for name in names}, reader


def test_fields_of_a_key_are_columns(single: TableSite, readers: Readers) -> None:
    table, schema = single.new_table("schema"), record("Key", shop="long", sku="string")
    [key] = readers.call("encode_avro", schema=schema, values=[{"shop": 4711, "sku": "ab"}])
    [value] = avro(readers, table, record(total="long"), [{"total": 5}])
    table.commit([{"key": single.register(f"{table.name}-key", schema) + key, "value": value}])
    table.check(readers, decoded(table.consume(), [{"shop": 4711, "sku": "ab", "total": 5}]))


def test_infinite_timestamp_costs_only_its_field(single: TableSite, readers: Readers) -> None:
    table, schema = single.new_table("schema"), record(id="long", until=logical("long", "timestamp-millis"))
    head = single.register(f"{table.name}-value", schema)
    [value] = readers.call(
        "encode_avro", schema=record(id="long", until="long"), values=[{"id": 1, "until": 2**63 - 1}]
    )
    table.commit([head + value])
    query = "SELECT id, until IS NULL AS is_null, kafka_error LIKE '%until%' AS is_named FROM {table}"
    assert readers.sql(table.by_path(), query) == [{"id": 1, "is_null": True, "is_named": True}]
