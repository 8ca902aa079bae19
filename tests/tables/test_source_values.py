"""Sources that widen, guess and drop their fields, or send more than their schema declares, with real readers."""

from __future__ import annotations

import itertools
import json
from collections.abc import Callable

import pytest
from remote_site import until_reported
from table_readers import ReaderError, Readers, Row
from table_site import UPSERT, Table, TableSite, expect_rows, present
from table_values import avro, envelope, record

pytestmark = [
    pytest.mark.suite("tables"),
    pytest.mark.full,
    pytest.mark.needs("iceberg-python"),
    pytest.mark.chronik_only,
]


def await_rows(readers: Readers, table: Table, expected: list[Row]) -> None:
    def check() -> None:
        for reader in ("pyiceberg", "duckdb"):
            expect_rows(reader, present(readers.rows(reader, table.in_catalog())), expected)

    until_reported(check)


def test_incremental_read_has_each_value_of_a_widened_field(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema")
    table.commit(avro(readers, table, record(price="int"), [{"price": 10}]))
    read = table.snapshot()["snapshot-id"]
    table.commit(avro(readers, table, record(price="int"), [{"price": 20}, {"price": 30}]))
    table.commit(avro(readers, table, record(price="double"), [{"price": 40.0}]))
    expected: list[Row] = [{"price_old": 20}, {"price_old": 30}, {"price": 40.0}]
    expect_rows("the read", present(readers.appended(table.in_catalog(), read)), expected)
    assert "price_old instead of price" in table.warnings()
    table.configure({"iceberg.snapshot.retention.ms": "1000"})
    await_rows(readers, table, [{"price": it} for it in (10.0, 20.0, 30.0, 40.0)])
    assert (table.columns(), table.warnings()) == ({"price": "double"}, "")


def test_incremental_read_fails_across_a_rebuild(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema")
    table.commit(avro(readers, table, record(price="int"), [{"price": 10}]))
    read = table.snapshot()["snapshot-id"]
    table.commit(avro(readers, table, record(price="int"), [{"price": 20}]))
    single.run("table", "rebuild", table.name, "--yes")
    await_rows(readers, table, [{"price": 10}, {"price": 20}])
    with pytest.raises(ReaderError, match="ancestor"):
        readers.appended(table.in_catalog(), read)
    assert present(readers.rows("duckdb", table.in_catalog(), snapshot=read)) == [{"price": 10}]


@pytest.mark.parametrize("step", [1, -1], ids=["nulls-first", "values-first"])
def test_names_have_the_values_of_documents(single: TableSite, readers: Readers, step: int) -> None:
    table = single.new_table("schema")
    documents: list[Row] = [{"price": None, "tags": []}, {"price": 9.5, "tags": [1, 2]}]
    for document in documents[::step]:
        table.commit([envelope(document)])
    await_rows(readers, table, present(documents[::step]))
    assert (list(table.columns()), table.warnings()) == (["price", "tags"], "")


def test_column_that_the_source_drops_and_adds_again_is_named(single: TableSite) -> None:
    table = single.new_table("schema", UPSERT)
    rows: list[Row] = [{"id": 1, "note": "dropped"}, {"id": 2}, {"id": 3, "note": "new"}]
    table.commit({"key": str(it["id"]), "value": envelope(it)} for it in rows)
    assert "the column note." in table.warnings()


@pytest.mark.parametrize(
    ("kind", "schema"), [("AVRO", record(id="long")), ("PROTOBUF", 'syntax = "proto3"; message M { int64 id = 1; }')]
)
def test_plain_json_keeps_undeclared_members(single: TableSite, readers: Readers, kind: str, schema: object) -> None:
    table = single.new_table("schema")
    single.register(f"{table.name}-value", schema, kind)
    table.commit([json.dumps({"id": 7, "campaign": "spring"}).encode()])
    await_rows(readers, table, [{"id": 7, "kafka_extra": '{"campaign":"spring"}'}])


def test_time_of_mysql_can_be_a_duration(single: TableSite, readers: Readers) -> None:
    table = single.new_table("schema")
    schema = {"type": "struct", "fields": [{"field": "t", "type": "int64", "name": "io.debezium.time.MicroTime"}]}
    table.commit(envelope({"t": hours * 3_600_000_000}, schema) for hours in (24, 25, -1))
    await_rows(readers, table, [{"t": f"{hours}:00:00.000000"} for hours in ("24", "25", "-01")])


def test_cost_has_no_step_at_a_number_of_schemas(new_site: Callable[..., TableSite]) -> None:
    site = new_site().start()
    subsets = [it for size in range(9) for it in itertools.combinations("abcdefgh", size)]

    def cpu_s(count: int) -> float:
        table, before_s = site.new_table("schema"), site.node(1).cpu_s()
        values = [envelope({"_id": 1} | dict.fromkeys(it, 1)) for it in subsets[-count:]]
        table.commit(itertools.islice(itertools.cycle(values), 20_000))
        return site.node(1).cpu_s() - before_s

    few_s, many_s = cpu_s(120), cpu_s(256)
    print(f"CPU time: {few_s:.2f} s with 120 schemas, {many_s:.2f} s with 256")
    assert many_s < 2 * few_s
