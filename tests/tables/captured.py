"""A PostgreSQL table's history, and the check that a table of Debezium's records equals it."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, datetime, time
from decimal import Decimal
from pathlib import Path
from typing import Any

from remote_site import until_reported
from table_readers import Readers, Row
from table_site import Table, expect_rows

from checks import expect

# With `ExtractNewRecordState`, and without it.
FORMS = ("flat", "envelope")
# For each of the first steps, PostgreSQL's rows and the new records of each form.
RECORDING = Path(__file__).with_name("debezium-records.json")
SELECT = "SELECT json_agg(orders ORDER BY id) FROM orders"

CREATE = r"""
CREATE TABLE orders (
    id integer PRIMARY KEY, price numeric(10,2), quantity integer, ratio numeric, day date, created timestamp,
    paid timestamptz, opens time, token uuid, details jsonb, sizes integer[], tags text[], raw bytea,
    note text DEFAULT 'none', body text
);
ALTER TABLE orders REPLICA IDENTITY FULL, ALTER body SET STORAGE EXTERNAL;
INSERT INTO orders VALUES (
    1, 19.99, 3, -3.14159265358979323846264338327950288419716939937511, '2026-03-04', '2026-03-04 05:06:07.123456',
    '2026-03-04 05:06:07.123456+02', '09:30:00.000250', 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11', '{"a": [1, null]}',
    '{1,NULL,-3}', '{zwölf,""}', '\x00ff', 'first', repeat('long ', 420)
);
INSERT INTO orders (id, note) VALUES (2, NULL);
INSERT INTO orders (id, price, created, paid) VALUES (3, -0.05, 'infinity', '-infinity');
INSERT INTO orders (id) VALUES (4);
"""
TYPES: dict[str, str] = {
    "id": "int",
    "price": "decimal(10,2)",
    "quantity": "int",
    "ratio": "string",
    "day": "date",
    "created": "timestamp",
    "paid": "timestamptz",
    "opens": "string",
    "token": "string",
    "details": "string",
    "sizes": "list<int>",
    "tags": "list<string>",
    "raw": "binary",
    "note": "string",
    "body": "string",
}
WIDE_TYPES = TYPES | {"cur": "string", "price": "decimal(12,4)", "quantity": "long"}
# The table's value for one in PostgreSQL's JSON.
CONVERSIONS: dict[str, Callable[[Any], object]] = {
    "ratio": str,
    "day": date.fromisoformat,
    "created": datetime.fromisoformat,
    "paid": datetime.fromisoformat,
    "opens": lambda it: time.fromisoformat(it).isoformat("microseconds"),
    "details": json.dumps,
    "raw": lambda it: bytes.fromhex(it.removeprefix("\\x")),
}
INFINITIES = ("infinity", "-infinity")


@dataclass(frozen=True)
class Step:
    """A transaction, and the types of the columns after it."""

    statements: str
    # A deletion counts once, although the envelope's topic also gets a tombstone.
    change_count: int
    types: dict[str, str]


STEPS = {
    "snapshot": Step(CREATE, 4, TYPES),
    # PostgreSQL keeps the large `body` of row 1 out of line, and logs no new value for it.
    "changes": Step(
        """
        UPDATE orders SET price = 20.50 WHERE id = 1;
        DELETE FROM orders WHERE id = 4;
        INSERT INTO orders (id, ratio, day, created, paid, opens, note)
            VALUES (5, 1200, 'infinity', '-infinity', 'infinity', '00:00', NULL);
        """,
        3,
        TYPES,
    ),
    "added column": Step(
        """
        ALTER TABLE orders ADD COLUMN cur text NOT NULL DEFAULT 'EUR';
        INSERT INTO orders (id, price, day, created, cur) VALUES (6, 1, '1969-12-31', '1969-12-31 23:59:59.5', 'USD');
        """,
        1,
        TYPES | {"cur": "string"},
    ),
    "widened columns": Step(
        """
        ALTER TABLE orders ALTER price TYPE numeric(12,4), ALTER quantity TYPE bigint;
        INSERT INTO orders (id, price, quantity) VALUES (7, 12345678.1234, 1099511627776);
        """,
        1,
        WIDE_TYPES,
    ),
}


def expected_row(source: Row) -> Row:
    """Convert a row of PostgreSQL's JSON."""
    row = {
        name: None if it is None or it in INFINITIES else CONVERSIONS.get(name, lambda same: same)(it)
        for name, it in source.items()
    }
    return row | {"key": source["id"], "has_error": any(it in INFINITIES for it in source.values())}


def type_name(kind: Any) -> str:
    """Return an Iceberg type of a source column in the notation of `TYPES`."""
    return kind.replace(" ", "") if isinstance(kind, str) else f"{kind['type']}<{kind.get('element')}>"


def check_table(readers: Readers, table: Table, form: str, types: dict[str, str], source_json: str) -> None:
    """Wait until a table has these types, and the rows that `SELECT` has returned."""
    expected = [expected_row(it) for it in json.loads(source_json, parse_float=Decimal)]
    is_flat = form == "flat"

    def check_types() -> None:
        columns = table.columns()
        expect(f"the key's type among {list(columns)}", columns.pop("key_id" if is_flat else "id", None), "int")
        if not is_flat:
            columns = {it["name"]: it["type"] for it in columns["after"]["fields"]}
        found = {name: type_name(it) for name, it in columns.items() if not name.endswith("_old")}
        expect(f"the types of {table.name}", found, types)

    def compared(row: Row) -> Row:
        values = (row if is_flat else row["after"]) or {}
        more = {"key": row["key_id" if is_flat else "id"], "has_error": row["kafka_error"] is not None}
        return {name: values.get(name) for name in types} | more

    def check_rows(reader: str) -> None:
        rows = sorted(map(compared, readers.rows(reader, table.in_catalog())), key=lambda it: it["key"])
        expect_rows(f"{table.name} in {reader}", rows, expected)

    table.await_committed()
    until_reported(check_types)
    # Old rows get a new column's default when their files are converted.
    until_reported(lambda: check_rows("duckdb"))
    check_rows("pyiceberg")
