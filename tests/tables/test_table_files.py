"""What real readers make of a table's files: partitions, statistics, manifests and position deletes."""

from __future__ import annotations

import json
import math
import operator
from datetime import timedelta
from itertools import product
from typing import Any

import pytest
from remote_topic import now_ms
from table_readers import READERS, Filter, Readers, Row
from table_site import EPOCH, UPSERT, Table, TableSite, latest
from table_values import avro, record

import wire
from cluster import eventually

pytestmark = [
    pytest.mark.suite("tables"),
    pytest.mark.full,
    pytest.mark.needs("iceberg", "iceberg-python"),
    pytest.mark.chronik_only,
]

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
UNPARTITIONED = {"iceberg.partition.by": "none"}
COMPARISONS = {"=": operator.eq, "<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
# The header and the records of an Avro file.
AvroFile = tuple[dict[str, str], list[Row]]


def avro_files(readers: Readers, table: Table) -> list[AvroFile]:
    """Return the current manifest list, followed by its manifests."""

    def read(url: str) -> AvroFile:
        return readers.call(
            "read_avro", data=table.site.storage.get(url.replace(f"{table.location}/", table.directory))
        )

    listed = read(table.snapshot()["manifest-list"])
    return [listed, *(read(it["manifest_path"]) for it in listed[1])]


def types_of(schema: dict[str, Any]) -> dict[str, Any]:
    """Return the types of an Avro record's fields, without the null of optional ones."""
    return {it["name"]: it["type"][1] if isinstance(it["type"], list) else it["type"] for it in schema["fields"]}


def check_filters(readers: Readers, table: Table, filters: list[Filter], snapshot: int | None = None) -> None:
    """Check that each filtered scan returns the matching rows of a full one."""

    def matches(reader: str, found: Any, comparison: str, value: Any) -> bool:
        if found is None:
            return comparison == "null"
        if isinstance(found, float) and math.isnan(found):
            # DuckDB orders NaN above all numbers.
            return comparison == "nan" or (comparison in (">", ">=") and reader == "duckdb")
        return comparison in COMPARISONS and COMPARISONS[comparison](found, value)

    wrong = []
    for reader in READERS:
        rows = readers.rows(reader, table.by_path(), snapshot=snapshot)
        assert len(rows) == len(table.consume())
        for where in filters:
            expected = [row["kafka_offset"] for row in rows if matches(reader, row[where[0]], *where[1:])]
            found = [
                it["kafka_offset"] for it in readers.rows(reader, table.by_path(), where, ["kafka_offset"], snapshot)
            ]
            if reader == "java" and where[1][0] in "<>":
                # Its row filter orders null first and NaN last, while its file filter lets neither match.
                unordered = [
                    row for row in rows if any(matches(reader, row[where[0]], it, None) for it in ("null", "nan"))
                ]
                found = [it for it in found if it not in {row["kafka_offset"] for row in unordered}]
            if found != expected:
                wrong.append(f"{reader}, {where!a:.100}: {found}, expected {expected}")
    assert not wrong, "\n".join(wrong)


def test_log_append_time_replaces_the_timestamp_of_the_producer(single: TableSite, readers: Readers) -> None:
    table, began_ms = single.new_table(configs={"message.timestamp.type": "LogAppendTime"}), now_ms()
    table.send([{"value": b"v", "timestamp": at} for at in (1000, 5 * DAY_MS)], {"compression.type": "zstd"})
    assert [row["kafka_timestamp"] >= EPOCH + timedelta(milliseconds=began_ms) for row in table.consume()] == [True] * 2
    table.check(readers)


@pytest.mark.parametrize(("unit", "unit_ms"), [("hour", HOUR_MS), ("day", DAY_MS)])
def test_partitions_have_the_right_type_and_prune_no_match(
    single: TableSite, readers: Readers, unit: str, unit_ms: int
) -> None:
    table, edge_ms = single.new_table(configs={"iceberg.partition.by": unit}), 19_000 * DAY_MS
    times = [edge_ms, 1, edge_ms - 1, edge_ms + unit_ms, edge_ms + unit_ms - 1]
    table.send({"value": b"v", "timestamp": at} for at in times)
    table.append(wire.batch(b"no timestamp", base_timestamp_ms=-1, max_timestamp_ms=-1))
    table.check(readers)
    edge = EPOCH + timedelta(milliseconds=edge_ms)
    check_filters(
        readers, table, [*(("kafka_timestamp", it, edge) for it in COMPARISONS), ("kafka_timestamp", "null", None)]
    )

    entries = [entry for _, entries in avro_files(readers, table)[1:] for entry in entries]
    numbers = {at // unit_ms for at in times}
    expected = {it if unit == "hour" else EPOCH.date() + timedelta(days=it) for it in numbers}
    assert {it["data_file"]["partition"][f"kafka_timestamp_{unit}"] for it in entries} == {*expected, None}


def test_filters_on_long_strings_maximal_code_points_and_nan_miss_no_row(single: TableSite, readers: Readers) -> None:
    table, top = single.new_table("schema", UNPARTITIONED), "\U0010ffff"
    words = ["a" * 5000 + "z", top * 100, "a" + top * 100, "\ud7ff" * 100, "\uffff" * 100, "\x7f" * 100, "", None]
    numbers = [
        (math.nan,),
        (1.0, math.nan),
        (math.nan, -2.0),
        (math.inf,),
        (-math.inf, 3.0),
        (None, math.nan),
        (1.0,),
        (None,),
    ]
    keys = [b"\xff" * 100, b"\x01" + b"\xff" * 100, b"\x7f", b"\x80"] * 2
    schema = record(word=["null", "string"], number=["null", "double"])
    # Each commit is a file with bounds of its own, until the eighth causes a merge.
    for word, key, group in zip(words, keys, numbers, strict=True):
        values = avro(readers, table, schema, [{"word": word, "number": it} for it in group])
        table.commit({"key": key, "value": it} for it in values)
    table.await_merge()
    filters: list[Filter] = [("word", "=", it) for it in words[:-1]]
    filters += [("word", ">", top * 99), ("word", "<=", words[0]), ("word", "null", None)]
    filters += [("kafka_key", "=", it) for it in keys[:4]]
    filters += [*product(["number"], "=<>", [1.0]), ("number", "nan", None), ("number", "null", None)]
    appends = [it["snapshot-id"] for it in table.metadata()["snapshots"] if it["summary"]["operation"] == "append"]
    for snapshot in (appends[-1], None):
        check_filters(readers, table, filters, snapshot)


def test_manifests_have_the_names_and_headers_that_java_writes(single: TableSite, readers: Readers) -> None:
    table = single.new_table("text", UPSERT)
    table.commit({"key": str(it), "value": b"old"} for it in range(20))
    table.commit([{"key": "0", "value": b"new"}])
    (header, _), *manifests = avro_files(readers, table)
    listed = json.loads(header["avro.schema"])
    assert (listed["name"], types_of(listed)["partitions"]["items"]["name"]) == ("manifest_file", "r508")
    assert {header["content"] for header, _ in manifests} == {"data", "deletes"}
    for header, _ in manifests:
        assert [json.loads(header["schema"])] == table.metadata()["schemas"]
        assert (header["format-version"], json.loads(header["partition-spec"])) == ("2", [])
        entry = json.loads(header["avro.schema"])
        file = types_of(entry)["data_file"]
        fields = types_of(file)
        assert (entry["name"], file["name"], fields["partition"]["name"]) == ("manifest_entry", "r2", "r102")
        assert all("field-id" in it for schema in (listed, entry, file) for it in schema["fields"])
        for name, key in {
            "value_counts": 119,
            "null_value_counts": 121,
            "lower_bounds": 126,
            "upper_bounds": 129,
        }.items():
            assert (fields[name]["logicalType"], fields[name]["items"]["name"]) == ("map", f"k{key}_v{key + 1}")


def test_key_is_inserted_updated_and_deleted_within_a_commit_and_across_a_merge(
    single: TableSite, readers: Readers
) -> None:
    table = single.new_table(configs=UPSERT)
    steps: list[list[str | None]] = [["a", "b", None], ["c", None, "d"], ["e"], [None], [None, "f", "g"]]
    for number, values in enumerate(steps * 3):
        if number == 2 * len(steps):
            table.await_merge()
        # Without the other keys, each deletion would remove or rewrite a whole file.
        others = [(f"{number}-{it}", "kept") for it in range(20)] + [(f"{number // 2}-0", "changed")]
        table.send({"key": key, "value": value} for key, value in [*others, *(("key", it) for it in values)])
        table.check(readers, latest(table.consume()))
    table.send({"key": row["kafka_key"], "value": None} for row in latest(table.consume()))
    table.check(readers, [])


def test_expiry_removes_old_rows_snapshots_and_their_files(single: TableSite, readers: Readers) -> None:
    table = single.new_table()
    table.commit([{"value": b"old", "timestamp": now_ms() - 10 * DAY_MS}, b"new"])
    assert len(table.files("data/")) == 2
    table.configure({"iceberg.retention.ms": DAY_MS, "iceberg.snapshot.retention.ms": 1000})
    eventually("the old file is deleted", lambda: len(table.files("data/")) == 1)
    assert len(table.metadata()["snapshots"]) == 1
    table.check(readers, table.consume()[1:])


def test_wide_struct_leaves_statistics_to_the_other_columns(single: TableSite, readers: Readers) -> None:
    table, row = single.new_table("schema"), {f"c{number}": number for number in range(100)}
    schema = record("Envelope", before=record(**dict.fromkeys(row, "long")), after="Value", ts_ms="long")
    table.commit(avro(readers, table, schema, [{"before": row, "after": row, "ts_ms": 1}]))
    fields = {it["name"]: it for it in table.metadata()["schemas"][-1]["fields"]}
    [(_, [entry])] = avro_files(readers, table)[1:]
    bounded = {it["key"] for it in entry["data_file"]["lower_bounds"]}
    assert {fields["ts_ms"]["id"], fields["after"]["type"]["fields"][0]["id"]} <= bounded
