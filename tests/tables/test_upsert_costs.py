"""The cost of an upsert follows its records, not its table. With `TABLES_SCALE=50`, this gives the manual's figures."""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from functools import partial

import pytest
from remote_topic import MIB
from table_readers import Readers
from table_site import Table, TableSite

pytestmark = [
    pytest.mark.suite("tables-load"),
    pytest.mark.full,
    pytest.mark.needs("iceberg", "iceberg-python"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

MEMORY_BYTES, TIMEOUT_S, CHUNK = 1024 * MIB, 1200, 50_000
FIELDS = {"id": "integer", "status": "string", "note": "string", "total": "number"}
SCHEMA = {"type": "object", "properties": {name: {"type": kind} for name, kind in FIELDS.items()}}


def record(number: int) -> dict[str, bytes]:
    """A random key of 36 bytes that the number decides, and a value of about 140."""
    value = f'{{"id":{number},"status":"paid","note":"{"n" * 85}","total":{number % 9973}.5}}'
    return {"key": b"%036x" % (pow(number + 2, 17, 2**127 - 1) * 0x9E3779B97F4A7C15 % 2**128), "value": value.encode()}


def measure(table: Table, work: Callable[[], None]) -> dict[str, float]:
    """Return the node's CPU time and the bytes that it reads from the bucket, until the table has caught up."""

    def counters() -> dict[str, float]:
        read_bytes = table.site.metric("chronik_remote_downloaded_bytes_total")
        return {"cpu_s": table.site.node(1).cpu_s(), "read_mb": read_bytes / 1e6}

    before = counters()
    work()
    table.await_committed(TIMEOUT_S)
    return {name: round(value - before[name], 3) for name, value in counters().items()}


def costs(site: TableSite, readers: Readers, count: int) -> dict[str, dict[str, float]]:
    table = site.new_table("off", {"iceberg.upsert": "true", "iceberg.snapshot.retention.ms": "3600000"})
    site.register(f"{table.name}-value", SCHEMA, "JSON")
    for start in range(0, count, CHUNK):
        table.send(map(record, range(start, min(count, start + CHUNK))), {"compression.type": "lz4"})
    site.flush()
    figures = {"backfill": measure(table, partial(table.configure, {"iceberg.mode": "schema"}))}
    # The first of these may include the backfill's last merge.
    commits = [measure(table, partial(table.send, [record(random.randrange(count))])) for _ in range(5)]
    figures["commit"] = sorted(commits, key=lambda it: it["read_mb"])[2]
    query = "SELECT count(*) AS n, count(DISTINCT id) AS ids FROM {table}"
    assert readers.sql(table.by_path(), query) == [{"n": count, "ids": count}]
    peak_bytes = site.node(1).memory_bytes()
    print(f"{count} keys: {json.dumps(figures)}, peak memory {peak_bytes // MIB} MiB")
    assert peak_bytes <= MEMORY_BYTES
    return figures


def test_ten_times_the_keys_cost_a_commit_little_more(
    new_site: Callable[..., TableSite], readers: Readers, scale: float
) -> None:
    configs = {"memory.bytes": str(MEMORY_BYTES), "remote.log.manager.task.interval.ms": "1000"}
    small, large = (costs(new_site(configs=configs).start(), readers, round(it * scale)) for it in (20_000, 200_000))
    assert large["commit"]["read_mb"] < 4 * small["commit"]["read_mb"]
    assert large["backfill"]["read_mb"] < 15 * small["backfill"]["read_mb"]
