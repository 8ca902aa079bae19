"""Each reader returns a topic's records: by path and through the catalog, from a directory and from an S3 server."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from remote_storage import S3Prefix
from table_readers import READERS, Readers
from table_site import SECURED, UPSERT, TableSite, as_text, expect_rows, latest

pytestmark = [
    pytest.mark.suite("tables"),
    pytest.mark.full,
    pytest.mark.needs("iceberg", "iceberg-python", "minio"),
    pytest.mark.chronik_only,
]

RECORDS: list[dict[str, Any]] = [
    {"key": b"a", "value": b"first", "headers": [("twice", b"\xff"), ("twice", b""), ("null", None)]},
    {"key": b"b", "value": "zwölf 🦀".encode(), "timestamp": 1_500_000_000_123},
    {"key": b"a", "value": b"another partition", "partition": 1},
    {"key": b"\x00\xff", "value": b""},
    {"key": b"", "value": b"empty key", "partition": 1},
    {"key": b"b", "value": None},
    {"key": b"a", "value": b"second"},
]


@pytest.mark.default(normal="tables")
@pytest.mark.needs_only()
def test_records_are_committed_once_across_a_kill(single: TableSite) -> None:
    table = single.new_table(partitions=2)
    table.send(RECORDS)
    table.await_committed()
    single.node(1).kill()
    single.start()
    table.send(RECORDS)
    table.await_committed()
    assert table.metadata()["location"] == table.location
    assert int(table.snapshot()["summary"]["total-records"]) == 2 * len(RECORDS)


@pytest.mark.default(failure="tables")
@pytest.mark.needs_only()
def test_conflicting_config_is_named_and_an_invalid_record_stops_nothing(single: TableSite) -> None:
    table = single.new_table("text")
    refused = single.chronik("topic", "alter", table.name, "remote.backup.enable=false", "--yes")
    assert refused.returncode == 1 and "iceberg.mode" in refused.stderr and "remote.backup.enable" in refused.stderr
    table.send([b"\xff", b"valid"])
    table.await_committed()
    assert (table.progress()["invalid_count"], table.snapshot()["summary"]["total-records"]) == (1, "2")


@pytest.mark.default(normal="tables")
@pytest.mark.needs_only("iceberg", "iceberg-python")
def test_three_readers_return_the_records(single: TableSite, readers: Readers) -> None:
    table = single.new_table("text", partitions=2)
    table.send(RECORDS)
    table.check(readers, as_text(table.consume()))


@pytest.mark.parametrize("kind", ["bytes", "text", "upsert"])
@pytest.mark.parametrize("nodes", ["single", "site"], ids=["file", "s3"])
def test_empty_current_and_earlier_rows_are_read_by_path_and_through_the_catalog(
    request: pytest.FixtureRequest, readers: Readers, nodes: str, kind: str
) -> None:
    site: TableSite = request.getfixturevalue(nodes)
    table = site.new_table("text" if kind == "text" else "bytes", UPSERT if kind == "upsert" else {}, partitions=2)
    convert: Any = {"bytes": list, "text": as_text, "upsert": latest}[kind]
    table.check(readers, [], table.by_path())
    table.send(RECORDS[:4])
    table.await_committed()
    snapshot, earlier = table.snapshot()["snapshot-id"], convert(table.consume())
    table.send(RECORDS[4:])
    current = convert(table.consume())
    # In the cluster, this node is not the writer.
    for source in (table.by_path(), table.in_catalog(len(site.nodes))):
        table.check(readers, current, source)
        assert readers.sql(source, "SELECT count(*) AS n FROM {table}") == [{"n": len(current)}]
        for reader in READERS:
            expect_rows(f"the earlier snapshot in {reader}", readers.rows(reader, source, snapshot=snapshot), earlier)


def test_readers_log_in_to_a_secured_node(
    new_site: Callable[..., TableSite], prefix: S3Prefix, readers: Readers
) -> None:
    site = new_site(1, prefix, SECURED).start()
    table = site.new_table("schema")
    table.send([site.register(f"{table.name}-value", '"long"') + b"\x54"])
    table.check(readers, [table.consume()[0] | {"kafka_value": None, "value": 42}])
    for reader in READERS:
        assert readers.tables(reader, site.catalog()) == [f"kafka.{table.name}"]
