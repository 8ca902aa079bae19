"""Spark reads the tables through the catalog. All tests share one session."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import time, timedelta
from decimal import Decimal
from pathlib import Path

import pytest
from remote_storage import Directory
from table_readers import Readers, Row
from table_site import EPOCH, UPSERT, Table, TableSite, expect_rows
from table_values import avro, record

from checks import expect

pytestmark = [
    pytest.mark.suite("tables-engines"),
    pytest.mark.long,
    pytest.mark.needs("spark", "iceberg-python"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

COMMITS = 420


@pytest.fixture(scope="module")
def history(binary: Path, new_directory: Callable[[], Directory]) -> Iterator[tuple[Table, list[int]]]:
    """A table with a commit for each row, and the time of each of these commits."""
    with TableSite(binary, 1, new_directory(), {"remote.log.manager.task.interval.ms": "50"}) as site:
        table, times = site.start().new_table("text", {"iceberg.commit.interval.ms": "100"}), []
        for number in range(COMMITS):
            table.commit([b"%d" % number])
            appends = [it for it in table.metadata()["snapshots"] if it["summary"]["operation"] == "append"]
            times.append(appends[-1]["timestamp-ms"])
        yield table, times


def selected(readers: Readers, table: Table) -> list[Row]:
    """Wait for the commits, and return the result of `SELECT *` without Kafka's columns."""
    table.await_committed()
    rows = readers.spark(table.in_catalog(), "SELECT * FROM {table} ORDER BY kafka_offset")
    return [{name: it for name, it in row.items() if not name.startswith("kafka_")} for row in rows]


@pytest.mark.parametrize("first", [0, 100])
def test_stream_returns_each_row_once(history: tuple[Table, list[int]], readers: Readers, first: int) -> None:
    table, times = history
    options = {"stream-from-timestamp": str(times[first])} if first else {}
    rows = readers.spark(table.in_catalog(), "SELECT value FROM {table} ORDER BY kafka_offset", options)
    expect_rows("the stream", rows, [{"value": str(it)} for it in range(first, COMMITS)])


def test_time_travel_finds_the_snapshot_of_each_time(history: tuple[Table, list[int]], readers: Readers) -> None:
    table, times = history
    numbers = [*range(0, COMMITS, 29), COMMITS - 1]
    queries = [
        f"SELECT count(*) AS n FROM {{table}} TIMESTAMP AS OF '{EPOCH + timedelta(milliseconds=times[it])}'"
        for it in numbers
    ]
    counts = [readers.spark(table.in_catalog(), it)[0]["n"] for it in queries]
    expect("the rows at each time", counts, [it + 1 for it in numbers])


def test_time_is_a_string(single: TableSite, readers: Readers) -> None:
    table, schema = single.new_table("schema"), record(opens={"type": "int", "logicalType": "time-millis"})
    table.send(avro(readers, table, schema, [{"opens": time(9, 30, 1, 250000)}]))
    expect_rows("the table", selected(readers, table), [{"opens": "09:30:01.250000"}])


def test_name_of_a_metadata_column_gets_a_suffix(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema")
    table.send(avro(readers, table, record(_deleted="boolean"), [{"_deleted": True}]))
    expect_rows("the table", selected(readers, table), [{"_deleted_2": True}])


def test_widened_columns_cover_all_rows(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema")
    rows: list[Row] = [
        {"price": Decimal("19.99"), "weight": 2, "count": 3},
        {"price": Decimal("0.1234"), "weight": 2.5, "count": 2**40},
    ]
    for row, (digits, scale, weight, count) in zip(
        rows, [(10, 2, "int", "int"), (12, 4, "double", "long")], strict=True
    ):
        price = {"type": "bytes", "logicalType": "decimal", "precision": digits, "scale": scale}
        table.commit(avro(readers, table, record(price=price, weight=weight, count=count), [row]))
    replaced: list[Row] = [{"price_old": Decimal("19.99"), "weight_old": 2}, {"price_old": None, "weight_old": None}]
    expect_rows("the table", selected(readers, table), [row | it for row, it in zip(rows, replaced, strict=True)])


def test_upsert_table_has_the_latest_row_of_each_key(single: TableSite, readers: Readers) -> None:
    table = single.new_table("text", UPSERT)
    table.commit({"key": key, "value": f"{key}1"} for key in "abc")
    table.send([{"key": "a", "value": "a2"}, {"key": "b", "value": None}])
    expect_rows("the table", selected(readers, table), [{"value": "c1"}, {"value": "a2"}])
