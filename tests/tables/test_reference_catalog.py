"""Publishing to Iceberg's reference REST server, on its JDBC catalog."""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from ports import free_port
from published import await_published, check_each_kind_of_change, commit
from remote_site import until_reported
from services import call, running
from table_readers import Readers, Source
from table_site import Table, TableSite, expect_rows

import prerequisites
from checks import expect
from kafka_tools import JAVA

pytestmark = [
    pytest.mark.suite("tables-engines"),
    pytest.mark.long,
    pytest.mark.needs("iceberg-rest", "iceberg-python"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

TABLES = "/v1/namespaces/kafka/tables"


class Reference:
    """The server's port, and the directory of its database and its warehouse."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.port = directory, free_port()
        self.url = f"http://127.0.0.1:{self.port}"

    def load(self, name: str) -> tuple[int, Any]:
        """Load a table."""
        return call(self.port, "GET", f"{TABLES}/{name}")

    def sql(self, statement: str) -> list[Any]:
        """Run a statement in the server's database."""
        with closing(sqlite3.connect(self.directory / "catalog.db", timeout=60, isolation_level=None)) as database:
            return database.execute(statement).fetchall()

    def drop_count(self) -> int:
        """Return how many entries have been dropped."""
        return len(self.sql("SELECT * FROM drops"))


@pytest.fixture(scope="module")
def reference(tmp_path_factory: pytest.TempPathFactory, table_logs: Path) -> Iterator[Reference]:
    """The running server."""
    server = Reference(tmp_path_factory.mktemp("catalog"))
    command = [*JAVA, "-cp", f"{prerequisites.jars('iceberg-rest')}/*"]
    command += [str(prerequisites.ROOT / "tests/lib/ReferenceCatalog.java"), str(server.port), str(server.directory)]
    with running(command, table_logs / "catalog.log", lambda: call(server.port, "GET", "/v1/namespaces")[0] == 200):
        server.sql("CREATE TABLE drops (name text)")
        server.sql(
            "CREATE TRIGGER dropped AFTER DELETE ON iceberg_tables BEGIN INSERT INTO drops VALUES (old.table_name); END"
        )
        yield server


@pytest.fixture
def publishing(new_site: Callable[..., TableSite], reference: Reference) -> TableSite:
    """A node that publishes to the server."""
    return new_site(configs={"iceberg.catalog.url": reference.url}).start()


def test_each_kind_of_change_is_published(publishing: TableSite, reference: Reference, readers: Readers) -> None:
    def check_rows(table: Table) -> None:
        rows = readers.rows("pyiceberg", Source(catalog=reference.url, name=table.name))
        expect_rows("the catalog's rows", rows, readers.rows("pyiceberg", table.in_catalog()))
        assert rows

    check_each_kind_of_change(publishing, reference.load, "db.orders", reference.drop_count, check_rows)


def test_catalog_writes_and_deletes_only_its_own_files(publishing: TableSite, reference: Reference) -> None:
    table = publishing.new_table()
    for _ in range(12):
        await_published(reference.load, commit(table))
    names = {Path(key).name for key in table.files("metadata/")}
    expect(
        "Chronik's files", names, {"version-hint.text"} | {f"v{it + 1}.metadata.json" for it in range(len(names) - 1)}
    )
    own = list(reference.directory.glob(f"warehouse/kafka/chronik_{table.id.hex()}/metadata/*.json"))
    assert 0 < len(own) <= 7, own


def test_foreign_table_is_never_replaced(publishing: TableSite, reference: Reference) -> None:
    call(reference.port, "POST", "/v1/namespaces", {"namespace": ["kafka"]})
    status, foreign = call(
        reference.port, "POST", TABLES, {"name": "taken", "schema": {"type": "struct", "fields": []}}
    )
    expect("status of the creation", status, 200)
    table = commit(publishing.new_table(name="taken"))

    def check() -> None:
        assert "has not published" in publishing.run("table", "describe", table.name)["publish_error"]

    until_reported(check)
    expect("the entry", reference.load("taken")[1]["metadata-location"], foreign["metadata-location"])
