"""A node's memory stays bounded with many tables, and in large backfills."""

from __future__ import annotations

import contextlib
import json
import os
import random
import re
import statistics
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from pathlib import Path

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


def busy_table_threads(pid: int) -> list[int]:
    """Return the niceness of each thread that converts records, or waits for a core to do so."""
    found = []
    for path in Path(f"/proc/{pid}/task").glob("*/stat"):
        with contextlib.suppress(OSError):
            if re.search(r"\(table-jobs.*\) R ", path.read_text()):
                found.append(os.getpriority(os.PRIO_PROCESS, int(path.parent.name)))
    return found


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


@pytest.mark.parametrize("is_upsert", [False, True], ids=["append", "upsert"])
def test_backfill_of_one_table_keeps_several_threads_busy(
    new_site: Callable[..., TableSite], readers: Readers, is_upsert: bool
) -> None:
    memory_bytes, count = 4 * MEMORY_BYTES, 20_000
    site = new_site(configs={"memory.bytes": str(memory_bytes), "iceberg.threads": "8"}).start()
    table = site.new_table("off", {"remote.backup.enable": "true"}, partitions=8)
    names = [f"field{it}" for it in range(20)]
    site.register(f"{table.name}-value", {"properties": {it: {"type": "integer"} for it in names}}, "JSON")
    for partition in table.partitions:
        values = (json.dumps(dict.fromkeys(names, it)) for it in range(count))
        table.send({"key": str(at % 1000), "value": it, "partition": partition} for at, it in enumerate(values))
    site.flush()
    process, samples = site.node(1).process, []
    assert process
    table.configure({"iceberg.mode": "schema", "iceberg.upsert": str(is_upsert).lower()})
    with ThreadPoolExecutor(1) as pool:
        committed = pool.submit(table.await_committed, TIMEOUT_S)
        while not wait([committed], 0.01).done:
            samples.append(busy_table_threads(process.pid))
        committed.result()
    counts = [len(it) for it in samples]
    busy = statistics.median(it for it in counts if it)
    print(f"busy threads: {sorted(Counter(counts).items())}; peak memory: {site.node(1).memory_bytes() // MIB} MiB")
    # Producers' requests take precedence over these threads.
    assert statistics.median(min(it) for it in samples if it) > os.getpriority(os.PRIO_PROCESS, process.pid)
    assert busy >= 4 and site.node(1).memory_bytes() <= memory_bytes // 3
    query = "SELECT count(*) AS n, min(field0) AS first FROM {table}"
    first = count - 1000 if is_upsert else 0
    assert readers.sql(table.by_path(), query) == [{"n": 8 * (count - first), "first": first}]
