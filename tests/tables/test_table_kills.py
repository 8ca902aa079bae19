"""After 100 kills under transactional load and one restore, each reader agrees with a `read_committed` consumer."""

from __future__ import annotations

import random
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

import pytest
import table_load
from brokers import LATEST
from remote_storage import S3Prefix
from table_load import ENVELOPE, PARTITIONS, new_producers
from table_readers import Readers, Row
from table_site import FEWER_CHECKPOINTS, UPSERT, Table, TableSite, latest
from table_values import decoded

from cluster import eventually

pytestmark = [
    pytest.mark.suite("tables-load"),
    pytest.mark.full,
    pytest.mark.needs("iceberg", "iceberg-python", "minio"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

KILLS = 100
CONFIGS = FEWER_CHECKPOINTS | {"min.insync.replicas": "2", "remote.checkpoint.retention.ms": "30000"}
# Expiry, cleanup and compaction run between the kills too.
TOPIC_CONFIGS = {"iceberg.commit.interval.ms": "500", "iceberg.snapshot.retention.ms": "30000", "segment.ms": "10000"}


def kill_under_load(tables: list[Table], head: bytes, count: int, erases: bool, logs: Path) -> None:
    """Kill and restart nodes, mostly the writers. A table reads new records between any two kills."""
    site = tables[0].site
    command = [sys.executable, table_load.__file__, site.bootstrap, head.hex(), *(it.name for it in tables)]

    def start_load() -> subprocess.Popen[bytes]:
        with (logs / "load.log").open("ab") as log:
            return subprocess.Popen(command, stderr=log)

    load = start_load()

    def await_progress(table: Table) -> None:
        before = table.progress()["positions"]

        def has_advanced() -> bool:
            nonlocal load
            load = load if load.poll() is None else start_load()
            time.sleep(0.1)
            return bool(table.progress()["positions"] != before)

        eventually(f"the table of {table.name} advances", has_advanced, 3 * table_load.STALL_S)

    try:
        for number in range(count):
            await_progress(table := tables[number % len(tables)])
            # Any moment of a commit interval can be hit.
            time.sleep(random.uniform(0, 0.5))
            (table.leader() if number % 5 else random.choice(site.nodes)).kill()
            site.start(1, 2, 3).await_in_sync()
        await_progress(tables[0])
        if erases:
            site.erase()
    finally:
        load.kill()
        load.wait()


def expected_rows(readers: Readers, table: Table, head: bytes) -> list[Row]:
    records = table.consume()
    payloads = [it["kafka_value"].removeprefix(head) for it in records if not it["kafka_tombstone"]]
    values = iter(readers.call("decode_avro", schema=ENVELOPE, values=payloads))
    return decoded(records, [{} if it["kafka_tombstone"] else next(values) for it in records])


@pytest.mark.timeout(1800)
def test_append_and_upsert_tables_are_exact_after_kills_and_a_restore(
    new_site: Callable[..., TableSite], prefix: S3Prefix, readers: Readers, scale: float, logs: Path
) -> None:
    site, half = new_site(3, prefix, CONFIGS).start(), round(KILLS * scale / 2)
    head, cluster_id = site.register("customers-value", ENVELOPE), site.cluster_id()
    kinds = {"changes": {}, "customers": UPSERT}
    tables = [site.new_table("schema", TOPIC_CONFIGS | it, PARTITIONS, name) for name, it in kinds.items()]
    kill_under_load(tables, head, half, True, logs)
    site = new_site(3, prefix, CONFIGS | {"restore": cluster_id}).start()
    changes, customers = tables = [Table(site, name) for name in kinds]
    kill_under_load(tables, head, half, False, logs)
    new_producers(site.bootstrap)

    for table in tables:
        table.await_committed()
    appended, upserted = expected_rows(readers, changes, head), latest(expected_rows(readers, customers, head))
    offset_count = sum(changes.offset(LATEST, it) for it in changes.partitions)
    print(f"{2 * half} kills: {offset_count} offsets, {len(appended)} appended rows, {len(upserted)} upserted rows")
    assert half < len(upserted) < len(appended) < offset_count
    for table, expected in ((changes, appended), (customers, upserted)):
        for source in (table.by_path(), table.in_catalog()):
            table.check(readers, expected, source)
        assert table.progress()["gaps"] == []
