"""An operator's mistakes with a bucket: each keeps the records, is reported, and has a way out."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from brokers import EARLIEST, LATEST, await_value
from remote_site import RETAINED, Site, until_reported
from remote_storage import URL, Directory, Storage
from remote_topic import EARLIEST_LOCAL, TIERED, UNTIERED, RemoteTopic
from workload import read_all

from checks import expect

pytestmark = [
    pytest.mark.suite("remote-mistakes", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.chronik_only,
]

NewSite = Callable[..., Site]

# The nodes give the details of a problem only to this machine.
LOCAL_HTTP = {"http.bind": "127.0.0.1"}
UNHEALTHY = 10


def await_error(site: Site, text: str) -> None:
    """Wait until `status` and `doctor` fail, and mention a text."""

    def check() -> None:
        for command in (["status"], ["doctor", "remote"]):
            done = site.chronik(*command, "--format", "json")
            assert done.returncode == UNHEALTHY and text in done.stdout, done.stdout + done.stderr

    until_reported(check)


def await_hold(site: Site, cause: str, number: int = 1) -> None:
    """Wait until a node reports this cause in its metrics."""
    series = f'chronik_remote_hold{{cause="{cause}"}}'
    await_value(series, lambda: site.metric(series, number), int(cause != "none"))


def succeed(site: Site, *arguments: str) -> None:
    """Run a command that must succeed."""
    done = site.chronik(*arguments)
    expect(f"exit code of {arguments} ({done.stdout}{done.stderr})", done.returncode, 0)


def on(site: Site, topic: RemoteTopic) -> RemoteTopic:
    """Return a topic as another cluster has it."""
    other = RemoteTopic(site, topic.name)
    other.acknowledged = topic.acknowledged
    return other


def restored_after_a_flush(new_site: NewSite, site: Site, storage: Storage) -> Site:
    """Flush and erase a cluster, and return a single node that has restored it."""
    site.flush()
    cluster_id = site.cluster_id()
    site.erase()
    return new_site(1, storage, LOCAL_HTTP | {"restore": cluster_id}).start()


def stopped_copy(new_site: NewSite, site: Site, configs: dict[str, str] | None = None) -> Site:
    """Stop a single node, and return another one with a copy of its directory and the same URL."""
    site.stop()
    copy = new_site(1, site.storage, LOCAL_HTTP | (configs or {}))
    shutil.copytree(site.node(1).data_dir, copy.node(1).data_dir, dirs_exist_ok=True)
    return copy


def restart_with(site: Site, storage: Storage) -> None:
    """Give all nodes another URL."""
    site.stop()
    site.storage = storage
    for node in site.cluster.nodes:
        node.settings |= storage.variables
    site.start(*range(1, len(site.nodes) + 1))


def backed_up_batches(site: Site, count: int) -> RemoteTopic:
    """Create a topic that is not tiered, with one object for each batch."""
    topic = site.new_topic(UNTIERED)
    for _ in range(count):
        topic.write_batch()
        site.await_backup(topic)
    return topic


def test_node_without_the_url_in_a_restore_costs_no_object(new_site: NewSite, directory: Directory) -> None:
    site = new_site(1, directory).start()
    topic, cluster_id = site.new_topic(UNTIERED, partitions=6), site.cluster_id()
    for partition in topic.partitions:
        topic.write_batch(partition)
    site.flush()
    site.erase()
    objects = directory.sizes("data/")

    restored = new_site(3, directory, LOCAL_HTTP | {"restore": cluster_id})
    del restored.node(3).settings[URL], restored.node(3).settings["CHRONIK_RESTORE"]
    restored.start(1, 2, 3)
    await_error(restored, "node 3 does not have the cluster's remote.storage.url")
    restored.stop(3)
    restored.node(3).settings |= directory.variables
    restored.start()
    succeed(restored, "status", "--wait", "60s")
    await_value("the lost cluster's checkpoints", lambda: directory.sizes("checkpoints/1/"), {})
    directory.await_checkpoints()
    assert directory.sizes("data/") == objects
    for partition in topic.partitions:
        on(restored, topic).verify(partition=partition)


def test_restore_keeps_the_cluster_id_after_a_start_without_its_setting(
    new_site: NewSite, directory: Directory
) -> None:
    site = new_site(1, directory).start()
    topic, cluster_id = backed_up_batches(site, 1), site.cluster_id()
    site.flush()
    site.erase()

    restored = new_site(1, directory)
    assert f"CHRONIK_RESTORE={cluster_id}" in restored.refusal()
    restored.node(1).settings["CHRONIK_RESTORE"] = cluster_id
    assert restored.start().cluster_id() == cluster_id
    on(restored, topic).verify()


def test_copied_data_directory_leaves_the_bucket_to_the_original(new_site: NewSite, directory: Directory) -> None:
    # With this interval, the copy finds only the checkpoint of the original's start, whose index is below its own.
    site = new_site(1, directory, LOCAL_HTTP | {"remote.log.manager.task.interval.ms": "3600000"}).start()
    copy = stopped_copy(new_site, site)
    before = directory.checkpoints()
    site.start()
    await_value("a new checkpoint", lambda: bool(directory.checkpoints() - before), True)
    copy.start()
    topic = site.new_topic()
    topic.write(2)

    def has_conceded() -> None:
        site.flush()
        assert copy.metric('chronik_remote_hold{cause="copied_cluster"}') == 1

    until_reported(has_conceded)
    await_error(copy, "two copies of this cluster")
    topic.await_evicted()
    succeed(site, "status")

    # Not even while the original is down.
    site.stop()
    objects = directory.sizes()
    copy.stop()
    copy.start()
    await_error(copy, "two copies of this cluster")
    assert directory.sizes() == objects
    site.start()
    topic.verify()


@pytest.mark.long
def test_unfinalized_original_reports_a_copy_that_started_first(
    new_site: NewSite, directory: Directory, release_3_binary: Path, binary: Path
) -> None:
    site = new_site(1, directory, LOCAL_HTTP)
    site.node(1).binary = release_3_binary
    copy = stopped_copy(new_site, site.start()).start()
    directory.await_checkpoints(16)
    site.node(1).binary = binary
    await_error(site.start(), "two copies of this cluster")
    copy.stop()
    succeed(site, "remote", "reclaim", "--yes")
    succeed(site, "status", "--wait", "60s")


def test_original_reclaims_the_bucket_from_a_copy_that_started_first(new_site: NewSite, directory: Directory) -> None:
    site = new_site(1, directory, LOCAL_HTTP).start()
    topic = site.new_topic()
    topic.write(2)
    topic.await_evicted()
    copy = stopped_copy(new_site, site).start()
    directory.await_checkpoints(8)
    end = RemoteTopic(copy, topic.name).write_objects(1)
    directory.await_checkpoints()
    site.start()
    await_error(site, "chronik remote reclaim")
    assert topic.offset(LATEST) < end
    topic.write(2)
    refused = site.chronik("remote", "reclaim", "--yes")
    assert refused.returncode != 0 and "checkpoints are still arriving" in refused.stderr, refused.stderr

    copy.stop()
    succeed(site, "remote", "reclaim", "--yes")
    topic.await_evicted()
    await_error(copy.start(), "has taken over the bucket")
    on(restored_after_a_flush(new_site, site, directory), topic).verify()


@pytest.mark.parametrize("is_original_last", [True, False])
def test_only_a_backup_adopts_the_uploads_of_a_stopped_cluster(
    new_site: NewSite, directory: Directory, is_original_last: bool
) -> None:
    site = new_site(1, directory, LOCAL_HTTP | RETAINED).start()
    topic = backed_up_batches(site, 1)
    copy = stopped_copy(new_site, site, RETAINED)
    first, last = (copy, site) if is_original_last else (site, copy)
    changed = RemoteTopic(first.start(), topic.name)
    changed.delete_records(changed.write_batch())
    first.flush()
    first.stop()
    last.start()
    if is_original_last:
        await_error(last, "two copies of this cluster")
        topic.verify()
    else:
        await_hold(last, "none")
        on(last, changed).verify(4)


@pytest.mark.parametrize("is_original_last", [True, False])
def test_copies_at_the_same_addresses_are_told_from_the_original(
    new_site: NewSite, directory: Directory, is_original_last: bool
) -> None:
    site = new_site(3, directory, LOCAL_HTTP | RETAINED).start()
    topic = backed_up_batches(site, 1)
    site.stop()
    paths = [node.data_dir for node in site.cluster.nodes]
    for path in paths:
        if is_original_last:
            shutil.copytree(path.rename(f"{path}.aside"), path)
        else:
            shutil.copytree(path, f"{path}.aside")
    changed = RemoteTopic(site.start(), topic.name)
    changed.delete_records(changed.write_batch())
    site.flush()
    site.stop()
    for path in paths:
        shutil.rmtree(path)
        Path(f"{path}.aside").rename(path)
    site.start()
    if is_original_last:
        await_error(site, "two copies of this cluster")
        succeed(site, "remote", "reclaim", "--yes")
        on(restored_after_a_flush(new_site, site, directory), topic).verify()
    else:
        changed.await_offset(EARLIEST, 4)
        succeed(site, "status", "--wait", "60s")
        changed.verify(4)


@pytest.mark.default(failure="tiered-storage")
@pytest.mark.needs_only()
def test_unmounted_directory_stops_the_eviction_on_all_nodes_until_it_returns(
    new_site: NewSite, directory: Directory, tmp_path: Path
) -> None:
    # A link in place of the mount: replacing it is atomic too.
    def mount(target: Path) -> None:
        (tmp_path / "next").symlink_to(target)
        (tmp_path / "next").replace(tmp_path / "volume")

    mount(directory.path)
    volume, empty = Directory(tmp_path / "volume"), Directory(tmp_path / "mount-point")
    site = new_site(3, volume, LOCAL_HTTP).start()
    topic = site.new_topic()
    topic.write(2)
    local_start = topic.await_evicted()
    mount(empty.path)
    topic.write(2)
    await_error(site, "must be mounted")
    await_hold(site, "unrecognized_bucket", 3)
    assert (topic.offset(EARLIEST_LOCAL), empty.sizes("owner/")) == (local_start, {})
    mount(directory.path)
    topic.await_evicted()
    succeed(site, "status", "--wait", "60s")
    on(restored_after_a_flush(new_site, site, volume), topic).verify()


@pytest.mark.default
@pytest.mark.needs_only()
def test_flush_uploads_a_deleted_object_again(new_site: NewSite, directory: Directory) -> None:
    site = new_site(1, directory).start()
    topic = backed_up_batches(site, 5)
    (directory.path / site.objects(topic)[2].key).unlink()
    on(restored_after_a_flush(new_site, site, directory), topic).verify()


@pytest.mark.parametrize("remedy", ["trim", "skip"])
def test_restore_without_an_object_is_reported_and_can_pass_it(
    new_site: NewSite, directory: Directory, remedy: str
) -> None:
    site = new_site(3, directory).start()
    topic, cluster_id = backed_up_batches(site, 5), site.cluster_id()
    site.flush()
    lost = site.objects(topic)[2]
    site.erase()
    (directory.path / lost.key).unlink()

    restored = new_site(3, directory, LOCAL_HTTP | {"restore": cluster_id}).start(1, 2, 3)
    trim = f"topic trim {topic.name} -p 0 --before {lost.end_offset}"
    await_error(restored, trim)
    flushed = restored.chronik("remote", "flush")
    assert flushed.returncode == UNHEALTHY and lost.key in flushed.stdout, flushed.stdout
    topic = on(restored, topic)
    if remedy == "trim":
        # The cluster would take an empty prefix, and forget its uploads, if its replicas had all records.
        restart_with(restored, Directory(directory.path / "mistyped"))
        await_error(restored, "until it has read from the bucket")
        restart_with(restored, directory)
        await_error(restored, trim)
        succeed(restored, *trim.split(), "--yes")
    else:
        topic.configure({"remote.lost.objects.skip": "true"})
    succeed(restored, "status", "--wait", "60s")
    assert topic.write_batch() == 20
    topic.move_leader(next(it for it in (1, 2) if restored.node(it) is not topic.leader()))
    offsets = [offset for _, offset in read_all(restored.bootstrap, topic.name, 1, {"auto.offset.reset": "earliest"})]
    assert offsets == [*range(lost.base_offset if remedy == "skip" else 0), *range(lost.end_offset, 24)]


def test_original_continues_on_a_copy_of_the_prefix_after_a_takeover(
    new_site: NewSite, directory: Directory, tmp_path: Path
) -> None:
    site = new_site(1, directory, LOCAL_HTTP).start()
    topic, cluster_id = site.new_topic(TIERED), site.cluster_id()
    topic.write(2)
    local_start = topic.await_evicted()
    site.stop()
    restored = new_site(1, directory, RETAINED | {"restore": cluster_id}).start()
    RemoteTopic(restored, topic.name).write_objects(1)
    await_error(site.start(), "has taken over the bucket")
    topic.write(2)

    other = Directory(tmp_path / "other")
    restart_with(site, other)
    await_error(site, "is not a complete copy")
    assert (topic.offset(EARLIEST), topic.offset(EARLIEST_LOCAL), other.sizes()) == (0, local_start, {})
    site.stop()
    shutil.copytree(directory.path, other.path, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*#*"))
    site.start()
    topic.await_evicted()
    on(restored_after_a_flush(new_site, site, other), topic).verify()
    succeed(restored, "status")


def test_outdated_copy_of_the_prefix_is_refused(new_site: NewSite, directory: Directory, tmp_path: Path) -> None:
    site = new_site(1, directory, LOCAL_HTTP | RETAINED).start()
    topic = site.new_topic()
    older = Directory(shutil.copytree(directory.path, tmp_path / "older", ignore=shutil.ignore_patterns("*#*")))
    objects = older.sizes()
    topic.write(2)
    topic.await_evicted()
    restart_with(site, older)
    topic.write(2)
    await_error(site, "is not a complete copy")
    restart_with(site, directory)
    topic.await_evicted()
    topic.verify()
    assert older.sizes() == objects
