"""The checks that the mock catalogs and the real one share."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from remote_site import until_reported
from table_site import Table, TableSite

from checks import expect

# Returns the status and the JSON with which a catalog loads the table of a name.
Load = Callable[[str], tuple[int, Any]]
# After this many commits, a catalog has begun to delete its own metadata files.
COMMITS = 9


def commit(table: Table) -> Table:
    """Add a row."""
    table.commit([b"row"])
    return table


def essence(metadata: dict[str, Any]) -> dict[str, Any]:
    """Return the parts of metadata that decide what a reader gets."""
    (schema,) = (it for it in metadata["schemas"] if it["schema-id"] == metadata["current-schema-id"])
    return {
        "columns": [(it["id"], it["name"], it["type"]) for it in schema["fields"]],
        "current": metadata.get("current-snapshot-id", -1),
        "state": metadata["properties"]["chronik.state"],
    } | {name: metadata[name] for name in ("table-uuid", "location", "default-spec-id", "snapshots", "snapshot-log")}


def await_published(load: Load, table: Table) -> None:
    """Wait until the catalog has the content of the newest version."""

    def check() -> None:
        status, entry = load(table.name)
        expect(f"status of loading {table.name} ({entry})", status, 200)
        expect(f"the catalog's {table.name}", essence(entry["metadata"]), essence(table.metadata()))

    until_reported(check)


def check_each_kind_of_change(
    site: TableSite,
    load: Load,
    name: str,
    drop_count: Callable[[], int],
    check_rows: Callable[[Table], None] = lambda _: None,
) -> None:
    """Change a table in each way, and wait for the catalog each time. Only a new definition may drop the entry."""

    def publish(*prices: float) -> None:
        for price in prices:
            table.commit([head + json.dumps({"price": price}).encode()])
        await_published(load, table)
        check_rows(table)

    def register(**types: str) -> bytes:
        schema = {"type": "object", "properties": {field: {"type": it} for field, it in types.items()}}
        return site.register(f"{name}-value", schema, "JSON")

    table, head = site.new_table("schema", name=name), register(price="integer")
    publish(0)
    drops = drop_count()
    publish(*range(COMMITS))
    first = table.metadata()["snapshots"][0]
    table.configure({"iceberg.snapshot.retention.ms": "1000"})

    def expire() -> None:
        publish(1)
        assert first not in table.metadata()["snapshots"]

    until_reported(expire)
    expect("drops without a new definition", drop_count(), drops)
    table.configure({"iceberg.snapshot.retention.ms": "3600000"})

    head = register(price="integer", note="string")
    publish(2, 3)
    # The column `price` gets a new field id.
    head = register(price="number", note="string")
    publish(4.5, 5.5)
    site.run("table", "rebuild", name, "--yes")
    publish(6.5)
    table.configure({"iceberg.mode": "off"})
    table.await_state("off")
    site.run("table", "drop", name, "--yes")
    table.configure({"iceberg.mode": "schema"})
    publish(7.5)
    table.delete()
    table = site.new_table("schema", name=name)
    publish(8.5, 9.5)
