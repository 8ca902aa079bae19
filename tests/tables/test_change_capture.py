"""Debezium captures PostgreSQL's changes with Connect's JSON converter, and the tables equal the source.

`RECORD_DEBEZIUM=1` writes the records of test_captured_records.py again.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from captured import FORMS, RECORDING, SELECT, STEPS, WIDE_TYPES, check_table
from ports import free_port
from postgresql import DATABASE, USER, PostgreSql, postgresql
from remote_site import until_reported
from services import call, running
from table_readers import Readers
from table_site import FAST, Table, TableSite

import prerequisites
from checks import expect
from kafka_tools import JAVA

pytestmark = [
    pytest.mark.suite("tables-engines"),
    pytest.mark.long,
    pytest.mark.needs("debezium", "postgresql", "iceberg-python"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

CONVERTER = "org.apache.kafka.connect.json.JsonConverter"
# The manual's recipe, without the database's address and names.
RECIPE = {
    "connector.class": "io.debezium.connector.postgresql.PostgresConnector",
    "plugin.name": "pgoutput",
    "value.converter": CONVERTER,
    "value.converter.replace.null.with.default": "false",
    "topic.creation.default.partitions": "2",
    "topic.creation.default.replication.factor": "-1",
    "topic.creation.default.cleanup.policy": "compact",
    "topic.creation.default.iceberg.mode": "schema",
}
# For a deleted row, this sends `{"schema": …, "payload": null}` instead of a tombstone.
FLAT = {"transforms": "flat", "transforms.flat.type": "io.debezium.transforms.ExtractNewRecordState"}


@pytest.fixture
def three(new_site: Callable[..., TableSite]) -> TableSite:
    """Three running nodes without a registry."""
    site = new_site(3, configs={"broker.session.timeout.ms": "6000", "default.replication.factor": "3"})
    return site.without_registry().start()


@pytest.fixture
def database(table_logs: Path) -> Iterator[PostgreSql]:
    """The running source."""
    with postgresql(table_logs / "postgresql.log") as server:
        yield server


@pytest.fixture
def worker(three: TableSite, tmp_path: Path, table_logs: Path) -> Iterator[int]:
    """The port of a running Connect worker, with the converters of Kafka's sample configuration."""
    port, properties = free_port(), tmp_path / "worker.properties"
    settings = {
        "bootstrap.servers": three.bootstrap,
        "listeners": f"http://127.0.0.1:{port}",
        "key.converter": CONVERTER,
        "value.converter": CONVERTER,
        "offset.storage.file.filename": tmp_path / "offsets",
        "plugin.discovery": "service_load",
    }
    properties.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    command = [*JAVA, "-cp", f"{prerequisites.jars('connect')}/*:{prerequisites.jars('debezium')}/*"]
    command += ["org.apache.kafka.connect.cli.ConnectStandalone", str(properties)]
    with running(command, table_logs / "connect.log", lambda: call(port, "GET", "/health")[0] == 200):
        yield port


def start_capture(site: TableSite, database: PostgreSql, worker: int, form: str) -> Table:
    """Start a connector, and wait until it has created its topic."""
    config = {"database.hostname": "127.0.0.1", "database.port": str(database.port), "database.dbname": DATABASE}
    config |= {"database.user": USER, "topic.prefix": form, "slot.name": form}
    config |= RECIPE | (FLAT if form == "flat" else {}) | {f"topic.creation.default.{k}": it for k, it in FAST.items()}
    status, reply = call(worker, "PUT", f"/connectors/{form}/config", config)
    expect(f"status of creating the connector ({reply})", status, 201)

    def find() -> Table:
        tasks = call(worker, "GET", f"/connectors/{form}/status")[1]["tasks"]
        if tasks[0]["state"] == "FAILED":
            raise RuntimeError(tasks[0]["trace"])
        table = Table(site, f"{form}.public.orders")
        expect("partitions", len(table.partitions), 2)
        return table

    return until_reported(find)


def await_changes(table: Table, count: int) -> list[list[Any]]:
    """Wait until a topic has this many changes. Return the partition, the key and the value of each record."""

    def read() -> list[list[Any]]:
        rows = table.consume()
        changes = [it for it in rows if table.name.startswith("flat") or not it["kafka_tombstone"]]
        assert len(changes) >= count, changes
        return [
            [it["kafka_partition"], *(data and data.decode() for data in (it["kafka_key"], it["kafka_value"]))]
            for it in rows
        ]

    return until_reported(read)


def test_tables_equal_the_source_after_each_change_and_a_kill(
    three: TableSite, database: PostgreSql, worker: int, readers: Readers
) -> None:
    tables: dict[str, Table] = {}
    recording: dict[str, dict[str, Any]] = {}
    count = 0
    for name, step in STEPS.items():
        database.sql(step.statements)
        tables = tables or {form: start_capture(three, database, worker, form) for form in FORMS}
        count += step.change_count
        entry: dict[str, Any] = {"rows": database.sql(SELECT)}
        for form, table in tables.items():
            earlier = [record for it in recording.values() for record in it[form]]
            entry[form] = [it for it in await_changes(table, count) if it not in earlier]
            check_table(readers, table, form, step.types, entry["rows"])
        recording[name] = entry
    if os.environ.get("RECORD_DEBEZIUM"):
        RECORDING.write_text(json.dumps(recording, indent=1, ensure_ascii=False) + "\n")

    # The writer of a table dies while it has uncommitted changes.
    database.sql("INSERT INTO orders (id, price) SELECT it, it / 7.0 FROM generate_series(100, 199) it")
    await_changes(tables["flat"], count + 1)
    tables["flat"].leader(0).kill()
    database.sql("UPDATE orders SET quantity = id WHERE id % 2 = 1; DELETE FROM orders WHERE id % 10 = 2")
    for form, table in tables.items():
        await_changes(table, count + 100 + 54 + 11)
        check_table(readers, table, form, WIDE_TYPES, database.sql(SELECT))
