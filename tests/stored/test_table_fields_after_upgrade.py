"""A table of the last release continues after an upgrade and a rollback, and keeps its columns until it is rebuilt."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from remote_site import until_reported
from remote_storage import Directory
from table_readers import Readers, Row
from table_site import UPSERT, TableSite, expect_rows, present

from checks import expect

pytestmark = [
    pytest.mark.suite("cluster-upgrade"),
    pytest.mark.full,
    pytest.mark.needs("iceberg-python", "old-binary"),
    pytest.mark.chronik_only,
]


@pytest.mark.parametrize("configs", [{}, UPSERT], ids=["append", "upsert"])
def test_table_continues_in_each_build(
    old_binary: Path, binary: Path, tmp_path: Path, logs: Path, configs: dict[str, str]
) -> None:
    (tmp_path / "bucket").mkdir()
    with TableSite(old_binary, 1, Directory(tmp_path / "bucket")) as site, Readers(logs) as readers:
        table, rows = site.start().new_table("schema", configs), list[Row]()

        def add(name: str, kind: str, value: object, column: str = "") -> None:
            schema = {"type": "struct", "fields": [{"field": name, "type": kind}]}
            text = json.dumps({"schema": schema, "payload": {name: value}})
            table.commit([{"key": str(len(rows)), "value": text}])
            rows.append({column or name: value})

        def check() -> None:
            for reader in ("duckdb", "pyiceberg"):
                found = present(readers.rows(reader, table.in_catalog()))
                found = [{name: it for name, it in row.items() if not name.endswith("_old")} for row in found]
                expect_rows(f"the table in {reader}", found, present(rows))

        def restart(build: Path) -> None:
            expect("the exit code", site.node(1).stop(), 0)
            site.node(1).binary = build
            site.start()

        # The first type of `price` is a guess.
        add("price", "string", None)
        for step, build in enumerate((old_binary, binary, old_binary, binary)):
            restart(build)
            add("price", "double", 9.5, "price_2")
            add(f"widened{step}", "int32", 1)
            add(f"widened{step}", "double", 1.5)
            check()
        site.run("upgrade", "finalize")
        add("price", "double", 9.5, "price_2")
        add("rate", "string", None)
        add("rate", "double", 0.5)
        check()

        site.run("table", "rebuild", table.name, "--yes")
        rows[:] = [{name.removesuffix("_2"): it for name, it in row.items()} for row in rows]
        until_reported(check)
