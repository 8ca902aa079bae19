"""Retention, deletion and failed uploads: the bucket ends up with exactly the objects that are needed."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from brokers import EARLIEST, LATEST, Error, await_value
from remote_site import RETAINED, Site
from remote_storage import S3Prefix
from remote_topic import BATCH_RECORDS, EARLIEST_LOCAL, LATEST_TIERED, MIB, SEGMENT_RECORDS, TIERED, UNTIERED, now_ms
from s3_proxy import Fault, Kind, S3Proxy
from s3_server import S3Server

from cluster import eventually

pytestmark = [
    pytest.mark.suite("remote-cluster", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

NewSite = Callable[..., Site]

HOUR_MS = 3_600_000


def await_failed_uploads(fault: Fault, count: int) -> None:
    """Wait until uploads have failed this often. A repeated PUT keeps its key, and the next upload has a new one."""
    eventually(f"{count} uploads fail", lambda: len({it.target for it in list(fault.hits)}) > count)


def test_retention_ms_removes_expired_objects(site: Site) -> None:
    topic = site.new_topic()
    old_end = topic.write_objects(2, timestamp_ms=now_ms() - 2 * HOUR_MS)
    topic.write_objects(2)
    topic.await_evicted()
    topic.configure({"retention.ms": HOUR_MS})
    topic.await_offset(EARLIEST, old_end)
    site.await_no_garbage(topic)
    assert topic.fetch(old_end - 1)["ErrorCode"] == Error.OFFSET_OUT_OF_RANGE
    topic.verify(old_end)

    topic.configure({"retention.ms": 1})
    topic.await_offset(EARLIEST, topic.offset(LATEST))
    site.await_no_objects(topic)


@pytest.mark.parametrize("configs", [TIERED, UNTIERED], ids=["tiered", "backup-only"])
def test_retention_bytes_removes_the_oldest_objects(site: Site, configs: dict[str, str]) -> None:
    topic = site.new_topic(configs)
    for _ in range(5):
        end = topic.write(1)
        site.await_backup(topic)
    # With all records written, the start moves only once.
    topic.configure({"retention.bytes": 2 * MIB})
    eventually("retention moves the start", lambda: topic.offset(EARLIEST) >= 2 * SEGMENT_RECORDS)
    site.await_no_garbage(topic)
    start = topic.offset(EARLIEST)
    # A record has 32 KiB.
    assert end - start >= 64
    topic.verify(start)


def test_delete_records_removes_only_objects_below_the_new_start(site: Site) -> None:
    topic = site.new_topic()
    end = topic.write_objects(3)
    topic.await_evicted()
    first = site.objects(topic)[0]
    topic.delete_records(first.end_offset + 1)
    site.await_no_garbage(topic)
    assert first.key not in site.storage.sizes(topic.prefix())
    topic.move_leader(2)
    assert topic.offset(EARLIEST) == first.end_offset + 1
    topic.verify(first.end_offset + 1)

    topic.delete_records(end)
    site.await_no_objects(topic)
    topic.write(2)
    topic.await_evicted()
    topic.verify(end)


def test_turning_tiering_and_backup_off_empties_the_prefix(site: Site) -> None:
    topic = site.new_topic()
    topic.write(3)
    local_start = topic.await_evicted()
    off = {"remote.storage.enable": "false", "remote.backup.enable": "false"}
    topic.configure({**off, "remote.log.delete.on.disable": "true"})
    site.await_no_objects(topic)
    # A follower learns the new start from its next fetch.
    await_value("the follower's segments", lambda: topic.segment_offsets(site.node(2)), [local_start])
    topic.move_leader(2)
    assert topic.offset(EARLIEST) == local_start
    topic.verify(local_start)


def test_topic_deleted_while_its_replica_is_down_leaves_no_objects(site: Site) -> None:
    """Redpanda issue 6683"""
    deleted, kept = site.new_topic(replicas=[3]), site.new_topic(replicas=[1])
    for topic in (deleted, kept):
        topic.write(2)
        topic.await_evicted()
    site.stop(3)
    deleted.delete()
    recreated = site.new_topic(replicas=[1], name=deleted.name)
    recreated.write(2)
    site.await_no_objects(deleted)
    for topic in (recreated, kept):
        topic.await_evicted()
        topic.verify()


@pytest.mark.default(failure="retention")
def test_denied_uploads_keep_retained_records_and_free_expired_ones(site: Site, proxy: S3Proxy) -> None:
    """KAFKA-19952"""
    topic = site.new_topic()
    with proxy.fault("deny", "PUT", topic.prefix()) as fault:
        old_end = topic.write(2, timestamp_ms=now_ms() - 2 * HOUR_MS)
        topic.write(2)
        fault.await_hits()
        site.storage.await_checkpoints(3)
        assert (topic.offset(EARLIEST_LOCAL), topic.offset(LATEST_TIERED)) == (0, -1)

        topic.configure({"retention.ms": HOUR_MS})
        topic.await_offset(EARLIEST, old_end)
        replicas = topic.running_replicas()
        eventually("expired segments are deleted", lambda: all(topic.segment_offsets(it)[0] > 0 for it in replicas))
        topic.verify(old_end)
    topic.await_evicted()
    topic.verify(old_end)


def test_nothing_is_evicted_until_a_checkpoint_covers_it(site: Site, proxy: S3Proxy) -> None:
    topic = site.new_topic()
    with proxy.fault("fail", "PUT", "/checkpoints/") as fault:
        fault.await_hits()
        topic.write_objects(2)
        fault.await_hits(len(fault.hits) + 2)
        assert topic.offset(EARLIEST_LOCAL) == 0
    topic.await_evicted()


@pytest.mark.parametrize(
    ("kind", "pattern"), [("fail", "manifest"), ("lose-reply", "data"), ("lose-reply", "manifest")]
)
def test_leftovers_of_failed_uploads_neither_count_nor_remain(
    site: Site, proxy: S3Proxy, kind: Kind, pattern: str
) -> None:
    """KAFKA-17062 and KAFKA-17428"""
    topic = site.new_topic(TIERED | {"retention.bytes": str(3 * MIB)})
    topic.write_objects(1)
    with proxy.fault(kind, "PUT", rf"{topic.prefix()}.*\.{pattern}") as fault:
        topic.write(2)
        await_failed_uploads(fault, 1)
    topic.await_uploaded()
    topic.await_evicted()
    site.await_no_garbage(topic)
    assert topic.offset(EARLIEST) == 0
    topic.verify()


def test_objects_shrink_after_failed_uploads_and_grow_after_a_success(
    new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy
) -> None:
    # Only rolled segments are uploaded. With this memory, the size limit starts at twice the backlog.
    site = new_site(1, prefix, {"remote.upload.interval.ms": str(HOUR_MS), "memory.bytes": str(256 * MIB)}).start()
    topic = site.new_topic()
    with proxy.fault("deny", "PUT", topic.prefix()) as fault:
        topic.write(1)
        topic.write_batch()
        await_failed_uploads(fault, 2)
    topic.await_offset(LATEST_TIERED, SEGMENT_RECORDS - 1)
    topic.write(1)
    topic.await_offset(LATEST_TIERED, 2 * SEGMENT_RECORDS - 1)

    *small, last = [it.end_offset - it.base_offset for it in site.objects(topic)]
    # Two halvings leave a quarter of twice the eight batches.
    assert sum(small) == SEGMENT_RECORDS and max(small) <= 4 * BATCH_RECORDS
    assert last == SEGMENT_RECORDS
    topic.await_evicted()
    topic.verify()


@pytest.mark.parametrize(("method", "pattern"), [("GET", "manifest"), ("PUT", "data")])
def test_enabling_tiering_during_an_upload_keeps_the_evicted_records(
    new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy, method: str, pattern: str
) -> None:
    """The upload began as a backup, for which the records below the local start are deleted rather than evicted."""
    # Without cleanup, only the upload reads the manifest. The restart removes it from the cache.
    site = new_site(1, prefix, RETAINED).start()
    topic = site.new_topic(UNTIERED)
    end = topic.write(2)
    site.await_restorable(topic)
    site.stop()
    with proxy.fault("hang", method, rf"{topic.prefix()}.*\.{pattern}") as fault:
        site.start()
        topic.write_batch()
        fault.await_hits()
        # The eviction reads the manifest too.
        fault.methods = "NONE"
        topic.configure(dict(TIERED))
        assert topic.await_evicted() == end
    topic.await_uploaded()
    assert topic.offset(EARLIEST) == 0
    topic.verify()


def test_upload_of_a_deposed_leader_is_fenced_and_removed(site: Site, proxy: S3Proxy) -> None:
    """Redpanda issue 9072"""
    topic = site.new_topic()
    with proxy.fault("hang", "PUT", rf"{topic.prefix()}.*\.manifest") as fault:
        topic.write(2)
        fault.await_hits()
        orphans = set(site.storage.sizes(topic.prefix()))
        topic.move_leader(2)
    assert orphans
    topic.write_objects(1)
    topic.await_evicted()
    site.await_no_garbage(topic)
    assert not orphans & set(site.storage.sizes(topic.prefix()))
    topic.verify()


def test_killed_uploader_leaves_no_parts_and_no_orphan(site: Site, s3: S3Server, proxy: S3Proxy) -> None:
    """Aiven issue 295"""
    topic = site.new_topic(replicas=[3, 1, 2])
    # The PUT reaches the server after its sender has died.
    with proxy.fault("hang", "PUT", rf"{topic.prefix()}.*\.data") as fault:
        topic.write(2)
        fault.await_hits()
        site.node(3).kill()
    topic.write_objects(1)
    topic.await_evicted()
    site.await_no_garbage(topic)
    assert s3.multipart_upload_count() == 0
    assert not proxy.seen("POST", r"\?uploads")
    topic.verify()


def test_uploads_resume_without_a_restart_after_credentials_were_rejected(site: Site, proxy: S3Proxy) -> None:
    """Redpanda issue 8386. The server rejects static keys for a while; no provider refreshes the credentials."""
    topic = site.new_topic()
    with proxy.fault("expire", ".*", ""):
        topic.write(2)
        eventually("the upload is retried", lambda: len(proxy.seen("PUT", topic.prefix())) >= 2)
        assert topic.offset(LATEST_TIERED) == -1
    topic.await_evicted()
    topic.verify()


def test_unreadable_manifests_stop_cleanup_and_cost_no_object(site: Site, proxy: S3Proxy) -> None:
    topic = site.new_topic()
    topic.write_objects(2)
    site.await_no_garbage(topic)
    objects = site.objects(topic)
    with proxy.fault("corrupt", "GET", rf"{topic.prefix()}.*\.manifest") as fault:
        topic.delete_records(1)
        topic.write(1)
        fault.await_hits()
        # Checkpoints are retained for five task intervals.
        site.storage.await_checkpoints(8)
        assert {it.key for it in objects} <= set(site.storage.sizes(topic.prefix()))
    topic.await_uploaded()
    topic.await_evicted()
    site.await_no_garbage(topic)
    topic.verify(1)
