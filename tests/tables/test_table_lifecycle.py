"""Tables together with tiering, compaction, deletion, links, offline nodes, holds, restores and upgrades."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from datetime import UTC, datetime

import pytest
from archives import unpack
from brokers import EARLIEST, LATEST, await_value
from remote_storage import URL, Directory
from remote_topic import TIERED, UNTIERED
from table_readers import READERS, Readers
from table_site import FAST, UPSERT, Table, TableSite, as_text, expect_rows, latest

from cluster import eventually
from prerequisites import ROOT

pytestmark = [
    pytest.mark.suite("tables"),
    pytest.mark.full,
    pytest.mark.needs("iceberg", "iceberg-python", "minio"),
    pytest.mark.chronik_only,
]

NewSite = Callable[..., TableSite]

ON: dict[str, object] = {"iceberg.mode": "bytes"}
# Cleanup soon deletes the files of earlier snapshots.
EXPIRING: dict[str, object] = {"iceberg.snapshot.retention.ms": 1000}


def pause(table: Table) -> None:
    table.configure({"iceberg.mode": "off"})
    table.await_state("off")


def restore(new_site: NewSite, table: Table, configs: dict[str, str]) -> Table:
    """Erase a table's cluster, and return the table on a node that has restored it."""
    cluster_id = table.site.cluster_id()
    table.site.erase()
    return Table(new_site(1, table.site.storage, configs | {"restore": cluster_id}).start(), table.name)


def write_without_commits(table: Table) -> None:
    """Check that no file changes while new records are checkpointed, for longer than `EXPIRING` retains."""
    before = table.files()
    table.configure(EXPIRING)
    table.send([b"meanwhile"] * 3)
    table.site.await_restorable(table)
    table.site.storage.await_checkpoints(15)
    assert table.files() == before


def test_new_table_has_the_evicted_records_from_the_log_start_on(site: TableSite, readers: Readers) -> None:
    table = site.new_table("off", TIERED)
    table.write(3)
    table.delete_records(2)
    assert table.await_evicted() > 2
    assert not table.files()
    table.configure(ON)
    table.write(1)
    table.check(readers)
    assert table.progress()["gaps"] == []


def test_table_that_was_off_beyond_retention_resumes_with_a_gap(site: TableSite, readers: Readers) -> None:
    table = site.new_table(configs=UNTIERED)
    table.commit([b"before"])
    before = table.consume()
    pause(table)
    table.write(3)
    table.configure({"retention.ms": 1000})
    table.await_offset(EARLIEST, end := table.offset(LATEST))
    table.configure({"retention.ms": -1})
    table.send([b"after"])
    site.flush()
    table.configure(ON)
    table.check(readers, before + table.consume())
    assert table.progress()["gaps"] == [{"partition": 0, "start_offset": 1, "end_offset": end}]


@pytest.mark.parametrize("is_upsert", [True, False], ids=["upsert", "append"])
def test_table_that_was_off_during_compaction_resumes(site: TableSite, readers: Readers, is_upsert: bool) -> None:
    configs = {"min.cleanable.dirty.ratio": "0", "iceberg.upsert": str(is_upsert).lower()}
    table = site.new_table(configs=UNTIERED | UPSERT | configs)
    table.commit({"key": key, "value": "first"} for key in "abc")
    pause(table)
    table.send({"key": key, "value": value} for key, value in (("a", "second"), ("b", None), ("a", "third")))

    def is_compacted_in_the_bucket() -> bool:
        table.write(1)
        site.await_backup(table)
        return 3 not in table.read() and first not in site.objects(table)

    first, written = site.objects(table)[0], table.consume()
    eventually("the compacted log replaces the first object", is_compacted_in_the_bucket)
    table.configure(ON)
    if is_upsert:
        table.check(readers, latest(table.consume()))
        return
    table.await_committed()
    for reader in READERS:
        rows = readers.rows(reader, table.in_catalog())
        expect_rows(f"the first rows in {reader}", rows[:5], written[:3] + written[4:])
        expect_rows(f"the latest rows in {reader}", latest(rows), latest(table.consume()))


def test_recreated_topic_gets_a_new_table_and_the_undeleted_one_continues(site: TableSite, readers: Readers) -> None:
    old = site.new_table(partitions=2)
    old.commit([b"old"] * 3)
    old.send([b"just before the deletion"])
    old.delete()
    new = site.new_table(name=old.name)
    new.send([b"new"])
    new.check(readers)

    site.run("topic", "undelete", old.name, "--as", f"{old.name}.back", "--wait", "2m")
    back = Table(site, f"{old.name}.back", old.id)
    back.send([b"back", {"value": b"back", "partition": 1}])
    assert len(back.consume()) == 6
    back.check(readers)
    new.check(readers)
    assert not Table(site, back.name).files()


def test_table_follows_new_partitions_and_leaders_while_one_node_is_offline(site: TableSite, readers: Readers) -> None:
    table = site.new_table()
    table.commit([b"first"])
    table.grow(3)
    site.await_in_sync()
    table.leader().kill()
    table.send({"value": b"offline", "partition": it} for it in table.partitions)
    table.check(readers)
    site.start()
    table.move_leader(1)
    table.send([b"returned"])
    table.check(readers, source=table.in_catalog(1))


def test_mirror_has_a_table_that_continues_after_its_promotion(
    single: TableSite, site: TableSite, readers: Readers
) -> None:
    origin = single.new_table(partitions=2)
    origin.send({"value": str(it), "partition": it % 2} for it in range(10))
    origin.delete_records(2)
    configs = [f"--topic-config={name}={value}" for name, value in (FAST | {"iceberg.mode": "text"}).items()]
    site.run("link", "create", "old", "--source", single.bootstrap, "--topics", origin.name, *configs, "--yes")
    mirror = Table(site, origin.name)
    await_value("the mirror's records", mirror.consume, origin.consume())
    mirror.check(readers, as_text(origin.consume()))
    site.run("link", "promote", "old", "--yes")
    mirror.send([b"promoted"])
    mirror.check(readers, as_text(mirror.consume()))


def test_nothing_is_committed_or_deleted_during_a_hold(new_site: NewSite, readers: Readers) -> None:
    site = new_site(3).start()
    table = site.new_table()
    for _ in range(3):
        table.commit([b"before"])
    rows, manifests = table.consume(), table.files("manifests/").keys()
    site.stop(3)
    url = site.node(3).settings.pop(URL)
    site.start(3)
    table.await_state("held")
    write_without_commits(table)
    expect_rows("rows during the hold", readers.rows("duckdb", table.in_catalog()), rows)
    site.node(3).settings[URL] = url
    site.stop(3)
    site.start()
    eventually("cleanup continues", lambda: manifests - table.files("manifests/").keys())
    table.check(readers)


def test_restore_skips_and_repeats_no_row(new_site: NewSite, readers: Readers) -> None:
    table = new_site().start().new_table(partitions=2)
    table.commit([b"in the table"])
    pause(table)
    table.send([b"only in the backup", {"value": b"only in the backup", "partition": 1}])
    table.site.flush()
    table.send([b"perhaps lost"])
    table = restore(new_site, table, {})
    table.configure(ON)
    table.send([b"after"])
    assert len(table.consume()) >= 4
    table.check(readers)


def test_restore_to_a_time_pauses_the_table_until_a_rebuild(new_site: NewSite, readers: Readers) -> None:
    table = new_site().start().new_table()
    table.commit([b"kept"])
    table.site.flush()
    time = datetime.now(UTC).isoformat()
    table.site.storage.await_checkpoints()
    table.commit([b"mistake"])
    rows = table.consume()
    table = restore(new_site, table, {"restore.time": time})
    assert table.consume() == rows[:1]
    assert "chronik table rebuild" in str(table.await_state("paused"))
    # The new records take the offset of the mistake, and pass it.
    write_without_commits(table)
    expect_rows("rows of the paused table", readers.rows("duckdb", table.in_catalog()), rows)
    table.site.run("table", "rebuild", table.name, "--yes")
    table.check(readers)


def test_copied_prefix_changes_neither_table_until_a_rebuild(
    new_site: NewSite, new_directory: Callable[[], Directory], readers: Readers
) -> None:
    first, second = new_directory(), new_directory()
    original = new_site(1, first).start().new_table()
    for _ in range(3):
        original.commit([b"original"])
    rows, cluster_id = original.consume(), original.site.cluster_id()
    original.site.flush()
    original.site.erase()
    files = original.files()
    shutil.copytree(first.path, second.path, dirs_exist_ok=True)
    copy = Table(new_site(1, second, {"restore": cluster_id}).start(), original.name)
    assert original.location in str(copy.await_state("paused"))
    write_without_commits(copy)
    assert copy.files() == files

    copied = copy.files("data/").keys()
    copy.site.run("table", "rebuild", copy.name, "--yes")
    eventually("the copied files are deleted", lambda: not copied & copy.files().keys())
    assert original.files() == files
    expect_rows("rows of the original", readers.rows("duckdb", original.by_path()), rows)
    shutil.rmtree(first.path)
    copy.check(readers)


def test_tables_are_refused_until_the_upgrade_is_finalized(new_site: NewSite, readers: Readers) -> None:
    site = new_site(3)
    unpack(ROOT / "tests/stored/format-12/cluster.tar.xz", site.cluster.directory)
    table = Table(site.start(), site.new_topic({}).name)
    table.send([b"before"])
    for command in (("create", "refused", "--config"), ("alter", table.name, "--yes")):
        refused = site.chronik("topic", *command, "iceberg.mode=bytes")
        assert refused.returncode == 1 and "chronik upgrade finalize" in refused.stderr, refused.stderr
    assert not site.storage.sizes("iceberg/")
    site.run("upgrade", "finalize")
    table.configure({**FAST, **ON})
    table.check(readers)
