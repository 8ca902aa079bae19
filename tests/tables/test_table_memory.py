"""A node's memory stays bounded with many tables, and in large backfills."""

from __future__ import annotations

import random
from collections.abc import Callable

import pytest
from brokers import error_code
from remote_topic import MIB, now_ms
from table_readers import Readers
from table_site import Table, TableSite

pytestmark = [
    pytest.mark.suite("tables-load"),
    pytest.mark.full,
    pytest.mark.needs("iceberg", "iceberg-python"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

MEMORY_BYTES, ADDED_BYTES_MAX = 256 * MIB, 128 * MIB
TIMEOUT_S, DAY_MS = 600, 86_400_000


@pytest.fixture
def limited(new_site: Callable[..., TableSite]) -> TableSite:
    """A node whose peak memory is that of one test."""
    return new_site(configs={"memory.bytes": str(MEMORY_BYTES), "remote.log.manager.task.interval.ms": "1000"}).start()


def check_peak(site: TableSite, before_bytes: int) -> None:
    peak_bytes = site.node(1).memory_bytes()
    print(f"peak memory: {peak_bytes // MIB} MiB, and {before_bytes // MIB} MiB without tables")
    assert peak_bytes <= min(MEMORY_BYTES, before_bytes + ADDED_BYTES_MAX)


def backfill(table: Table, readers: Readers, count: int) -> None:
    """Turn a table on after its records are uploaded, and check the memory and the offsets."""
    table.site.flush()
    before_bytes = table.site.node(1).memory_bytes()
    table.configure({"iceberg.mode": "bytes"})
    table.await_committed(TIMEOUT_S)
    query = "SELECT count(*) AS n, count(DISTINCT (kafka_partition, kafka_offset)) AS offsets FROM {table}"
    assert readers.sql(table.by_path(), query) == [{"n": count, "offsets": count}]
    check_peak(table.site, before_bytes)


def test_1000_tables_stay_within_memory(limited: TableSite, readers: Readers, scale: float) -> None:
    before_bytes = limited.node(1).memory_bytes()
    names = [f"table-{number}" for number in range(round(1000 * scale))]
    configs = [{"Name": "iceberg.mode", "Value": "bytes"}, {"Name": "iceberg.commit.interval.ms", "Value": "5000"}]
    topics = [{"Name": name, "NumPartitions": 1, "ReplicationFactor": 1, "Configs": configs} for name in names]
    assert error_code(limited.call("CreateTopics", 7, {"Topics": topics})) == 0
    tables = [Table(limited, name) for name in names]
    for table in tables:
        table.write_batch()
    for table in tables:
        table.await_committed(TIMEOUT_S)
        assert table.snapshot()["summary"]["total-records"] == str(len(table.acknowledged[0]))
    assert len(readers.tables("pyiceberg", limited.catalog())) == len(names)
    tables[-1].check(readers)
    check_peak(limited, before_bytes)


def test_backfill_of_more_than_the_memory_stays_within_it(limited: TableSite, readers: Readers, scale: float) -> None:
    """The size is that of ten passes of `scripts/compare tables`, but the values do not compress."""
    table, count = limited.new_table("off", partitions=5), round(10_000 * scale)
    for partition in table.partitions * 2:
        table.send({"value": random.randbytes(4600), "partition": partition} for _ in range(count))
    backfill(table, readers, 10 * count)


def test_backfill_of_ten_years_of_shuffled_timestamps_stays_within_memory(
    limited: TableSite, readers: Readers, scale: float
) -> None:
    table = limited.new_table("off")
    times = [now_ms() - day * DAY_MS for day in range(round(3650 * scale))] * 5
    random.shuffle(times)
    table.send({"value": random.randbytes(460), "timestamp": at} for at in times)
    backfill(table, readers, len(times))
