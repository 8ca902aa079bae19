"""A table of release 0.5.0 keeps its columns, field ids and rules until it is rebuilt in a finalized cluster."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date, time
from pathlib import Path
from typing import Any

import pytest
from cli_tool import LONG_TIMEOUTS, Tool
from remote_site import until_reported
from remote_storage import Directory
from table_readers import Readers, Row
from table_site import UPSERT, Table, TableSite, expect_rows

from checks import expect

pytestmark = [
    pytest.mark.suite("cluster-upgrade"),
    pytest.mark.long,
    pytest.mark.needs("iceberg-python"),
    pytest.mark.chronik_only,
]

KEY = {"type": "record", "name": "Key", "fields": [{"name": "shop", "type": "int"}]}
# The later rules map each of these differently.
FIELDS: list[dict[str, Any]] = [
    {"name": "opens", "type": {"type": "int", "logicalType": "time-millis"}},
    {"name": "day", "type": {"type": "int", "connect.name": "io.debezium.time.Date"}},
]
NARROW = [*FIELDS, {"name": "price", "type": "int"}]
WIDE = [*FIELDS, {"name": "price", "type": "double"}, {"name": "cur", "type": "string", "default": "EUR"}]
VALUE = {"opens": time(9, 30), "day": 1}


@pytest.fixture
def site(release_5_binary: Path, tmp_path: Path) -> Iterator[TableSite]:
    """A running node of the release."""
    (tmp_path / "bucket").mkdir()
    with TableSite(release_5_binary, 1, Directory(tmp_path / "bucket")) as site:
        yield site.start()


def restart(site: TableSite, build: Path) -> None:
    node = site.node(1)
    expect("the exit code", node.stop(), 0)
    node.binary = build
    site.start()


def commit(readers: Readers, table: Table, shop: int, fields: list[dict[str, Any]], value: Row) -> None:
    def encoded(part: str, schema: object, data: Row) -> bytes:
        head = table.site.register(f"{table.name}-{part}", schema)
        return head + readers.call("encode_avro", schema=schema, values=[data])[0]

    schema = {"type": "record", "name": "Order", "fields": fields}
    table.commit([{"key": encoded("key", KEY, {"shop": shop}), "value": encoded("value", schema, VALUE | value)}])


def columns(table: Table) -> list[tuple[int, str, Any]]:
    metadata = table.metadata()
    (fields,) = (it["fields"] for it in metadata["schemas"] if it["schema-id"] == metadata["current-schema-id"])
    return [(it["id"], it["name"], it["type"]) for it in fields]


def check_rows(readers: Readers, table: Table, expected: list[Row]) -> None:
    for reader in ("duckdb", "pyiceberg"):
        rows = readers.rows(reader, table.in_catalog())
        found = [{name: it for name, it in row.items() if not name.startswith("kafka_")} for row in rows]
        expect_rows(f"the table in {reader}", found, expected)


@pytest.mark.parametrize("configs", [{}, UPSERT], ids=["append", "upsert"])
def test_columns_change_only_with_a_rebuild_after_finalization(
    site: TableSite, release_5_binary: Path, binary: Path, logs: Path, configs: dict[str, str]
) -> None:
    table, tool = site.new_table("schema", configs), Tool(binary, site.bootstrap)
    rows: list[Row] = []
    with Readers(logs) as readers:

        def add_rows() -> None:
            """Write each schema once. A new key replaces no row."""
            commit(readers, table, len(rows), NARROW, {"price": 2})
            commit(readers, table, len(rows) + 1, WIDE, {"price": 2.5, "cur": "USD"})
            rows.append(VALUE | {"price": 2, "price_2": None, "cur": None})
            rows.append(VALUE | {"price": None, "price_2": 2.5, "cur": "USD"})
            check_rows(readers, table, rows)

        add_rows()
        released = columns(table)
        for build in (binary, release_5_binary, binary):
            restart(site, build)
            add_rows()
            expect(f"the columns with {build}", columns(table), released)
        tool.text("upgrade", "finalize", *LONG_TIMEOUTS)
        restart(site, binary)
        add_rows()
        expect("the columns after finalization", columns(table), released)

        tool.text("table", "rebuild", table.name, "--yes", *LONG_TIMEOUTS)
        prices = [{"price": 2.0, "cur": "EUR"}, {"price": 2.5, "cur": "USD"}]
        typed = {"opens": "09:30:00.000000", "day": date(1970, 1, 2)}
        expected = [typed | prices[shop % 2] | {"shop": shop} for shop in range(len(rows))]
        until_reported(lambda: check_rows(readers, table, expected))
        added = [it[0] for it in columns(table) if not it[1].startswith("kafka_")]
        assert min(added) > max(released)[0], "the rebuilt table reuses a field id"
