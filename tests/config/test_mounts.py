"""A volume that is missing never looks like a new node, at the start or later."""

from __future__ import annotations

import contextlib
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cli_tool import Tool
from confluent_kafka import Producer
from namespaces import require_privileges
from ports import free_port

import wire
from cluster import Cluster, await_same_segments, create_topics, eventually, write_everywhere
from daemon import Chronik

pytestmark = [pytest.mark.suite("mounts"), pytest.mark.full, pytest.mark.chronik_only]

TIMEOUT_S = 60
NEW_DISK, NOT_MOUNTED = "new-disk", "is not mounted"
NO_BOOTSTRAP = {"CHRONIK_CLUSTER_BOOTSTRAP_ENABLED": "false"}


class Mounts:
    """Mounts in the test's own namespace."""

    def __init__(self, root: Path) -> None:
        self.root, self.points = root, list[Path]()

    def disk(self, name: str) -> Path:
        """Return a new file system."""
        self._mount(self.root / name, "-t", "tmpfs", "-o", "size=256m", name)
        return self.root / name

    def bind(self, source: Path, point: Path) -> None:
        self._mount(point, "--bind", str(source))

    def unmount(self, *points: Path) -> None:
        for point in points:
            subprocess.run(["umount", "--lazy", point], check=True)
            self.points.remove(point)

    def _mount(self, point: Path, *arguments: str) -> None:
        if not point.exists():
            point.mkdir(parents=True)
        subprocess.run(["mount", *arguments, point], check=True)
        self.points.append(point)


@pytest.fixture
def mounts(tmp_path: Path) -> Iterator[Mounts]:
    require_privileges("mount a tmpfs")
    mounts = Mounts(tmp_path)
    yield mounts
    mounts.unmount(*reversed(mounts.points))


@pytest.fixture(autouse=True)
def state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The directory in which the nodes record their mounts."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    return tmp_path / "state/chronik/mounts"


@pytest.fixture
def node(binary: Path, tmp_path: Path) -> Iterator[Chronik]:
    node = Chronik(binary, tmp_path / "data")
    node.configs = {"bind": "127.0.0.1", "console": "off"}
    yield node
    node.kill()


@contextlib.contextmanager
def running(node: Chronik) -> Iterator[None]:
    node.start()
    yield
    assert node.stop() == 0


def produce(node: Chronik) -> int:
    """Append a record, and return its offset."""
    results = []

    def is_written() -> bool:
        with wire.Connection(node.bootstrap) as connection:
            wire.create_topic(connection, "orders")
            results.append(wire.produce(connection, "orders", wire.batch(b"value").encode(), acks=-1))
        return results[-1][0] == 0

    eventually("the record is written", is_written)
    return results[-1][1]


def run_once(node: Chronik) -> int:
    with running(node):
        return produce(node)


def empty(directory: Path) -> None:
    for path in directory.iterdir():
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()


def expect_refusal(node: Chronik, *parts: object) -> None:
    """Check that the start fails with these words, and writes nothing."""
    before = sorted(node.data_dir.rglob("*"))
    with pytest.raises(RuntimeError, match="exited with code 1 during startup"):
        node.start()
    assert [part for part in parts if str(part) not in node.log_tail(1)] == [], node.log_tail()
    assert sorted(node.data_dir.rglob("*")) == before


def expect_exit(node: Chronik, lost: str) -> None:
    assert node.process is not None
    assert node.process.wait(TIMEOUT_S) == 1
    assert lost in node.log_tail() and "was deleted, replaced or unmounted" in node.log_tail()


@pytest.mark.privileged
def test_single_node_waits_for_its_disk_but_accepts_an_emptied_or_replaced_one(
    node: Chronik, mounts: Mounts, tmp_path: Path, state: Path
) -> None:
    disk, point = mounts.disk("disk"), tmp_path / "mnt"
    node.data_dir = point / "chronik"
    mounts.bind(disk, point)
    assert run_once(node) == 0
    mounts.unmount(point)
    expect_refusal(node, NOT_MOUNTED, f"touch {node.data_dir / NEW_DISK}")
    mounts.bind(disk, point)
    assert run_once(node) == 1

    empty(disk)
    assert run_once(node) == 0
    mounts.unmount(point)
    mounts.bind(mounts.disk("replacement"), point)
    assert run_once(node) == 0
    assert len(list(state.iterdir())) == 1

    mounts.unmount(point)
    node.data_dir.mkdir()
    (node.data_dir / NEW_DISK).touch()
    assert run_once(node) == 0
    assert not (node.data_dir / NEW_DISK).exists()
    shutil.rmtree(node.data_dir)
    assert run_once(node) == 0


@pytest.mark.privileged
def test_cluster_that_was_left_in_the_mount_point_is_refused(node: Chronik, mounts: Mounts) -> None:
    run_once(node)
    mounts.bind(mounts.disk("disk"), node.data_dir)
    run_once(node)
    mounts.unmount(node.data_dir)
    expect_refusal(node, NOT_MOUNTED)


@pytest.mark.privileged
def test_each_of_two_missing_disks_needs_its_confirmation(node: Chronik, mounts: Mounts) -> None:
    node.data_dir, metadata = mounts.disk("data"), mounts.disk("metadata")
    node.configs["metadata.log.dir"] = str(metadata)
    run_once(node)
    for point in (node.data_dir, metadata):
        mounts.unmount(point)
    for point in (node.data_dir, metadata):
        expect_refusal(node, NOT_MOUNTED, point / NEW_DISK)
        (point / NEW_DISK).touch()
    assert run_once(node) == 0


@pytest.mark.privileged
def test_mount_in_fstab_is_required_even_without_a_record(node: Chronik, mounts: Mounts, tmp_path: Path) -> None:
    fstab = tmp_path / "fstab"
    fstab.write_text(f"UUID=1234 {node.data_dir} ext4 nofail 0 2\n")
    mounts.bind(fstab, Path("/etc/fstab"))
    expect_refusal(node, NOT_MOUNTED, "/etc/fstab")
    mounts.disk(node.data_dir.name)
    assert run_once(node) == 0


@pytest.mark.privileged
@pytest.mark.parametrize("is_writable", [True, False])
def test_node_whose_state_directory_is_on_its_disk_uses_var_tmp_if_it_can(
    node: Chronik, mounts: Mounts, tmp_path: Path, is_writable: bool
) -> None:
    if tmp_path.is_relative_to("/var/tmp"):
        pytest.skip("the test hides /var/tmp")
    mounts.bind(mounts.disk("var-tmp"), Path("/var/tmp"))
    if not is_writable:
        subprocess.run(["mount", "--options-mode=ignore", "-o", "remount,bind,ro", "/var/tmp"], check=True)
    node.settings["XDG_STATE_HOME"] = str(mounts.disk(node.data_dir.name))
    run_once(node)
    mounts.unmount(node.data_dir)
    if is_writable:
        expect_refusal(node, NOT_MOUNTED)
    else:
        assert run_once(node) == 0


@pytest.mark.privileged
@pytest.mark.parametrize("subdirectory", ["", "kafka"])
def test_second_directory_that_binds_a_bare_mount_point_stays_offline(
    node: Chronik, mounts: Mounts, tmp_path: Path, state: Path, monkeypatch: pytest.MonkeyPatch, subdirectory: str
) -> None:
    host, second = tmp_path / "host", tmp_path / "second"
    environment = {name: value for name, value in node.environment().items() if name != "CHRONIK_DATA_DIR"}
    monkeypatch.setattr(node, "environment", lambda: environment | {"CHRONIK_LOG_DIRS": f"{node.data_dir},{second}"})

    def is_used_in_new_container(disk: Path | None) -> bool:
        if disk:
            mounts.bind(disk, host)
        (host / subdirectory).mkdir(exist_ok=True)
        mounts.bind(host / subdirectory, second)
        shutil.rmtree(state, ignore_errors=True)
        node.start()
        assert node.stop() == 0
        is_used = (second / "chronik-log-dir").exists()
        mounts.unmount(second, *([host] if disk else []))
        return is_used

    disk = mounts.disk("disk")
    assert is_used_in_new_container(disk)
    assert not is_used_in_new_container(None)
    assert is_used_in_new_container(disk)
    assert is_used_in_new_container(mounts.disk("replacement"))
    (host / subdirectory / NEW_DISK).touch()
    assert is_used_in_new_container(None)


@pytest.mark.privileged
def test_member_exits_when_its_disk_is_unmounted_and_waits_for_it(binary: Path, mounts: Mounts, tmp_path: Path) -> None:
    with Cluster(binary, parent=tmp_path) as cluster:
        disk, member = mounts.disk("disk"), cluster.nodes[2]
        mounts.bind(disk, member.data_dir)
        cluster.start()
        with member.connect() as connection:
            assert create_topics(connection, {"orders": (1, 3)})["orders"][0] == 0
        mounts.unmount(member.data_dir)
        expect_exit(member, "The data directory")
        empty(member.data_dir)
        expect_refusal(member, NOT_MOUNTED)
        mounts.bind(disk, member.data_dir)
        member.start()
        write_everywhere(cluster, "orders")
        await_same_segments(cluster.nodes, "orders", 0)
        mounts.unmount(member.data_dir)


def replace(directory: Path) -> None:
    copy = shutil.copytree(directory, directory.with_suffix(".copy"))
    directory.rename(directory.with_suffix(".old"))
    copy.rename(directory)


@pytest.mark.parametrize(
    ("change", "lost"),
    [(shutil.rmtree, ""), (empty, "The metadata log"), (replace, "The data directory")],
    ids=["deleted", "emptied", "replaced"],
)
def test_idle_node_exits_when_its_directory_disappears(
    node: Chronik, change: Callable[[Path], None], lost: str
) -> None:
    node.start()
    produce(node)
    # The node must not write while the directory changes.
    node.pause()
    change(node.data_dir)
    assert node.process is not None
    node.process.send_signal(signal.SIGCONT)
    expect_exit(node, lost)
    assert run_once(node) == (1 if change is replace else 0)


def test_shutdown_writes_nothing_into_a_directory_that_has_taken_the_path(node: Chronik) -> None:
    node.start()
    node.data_dir.rename(node.data_dir.with_suffix(".old"))
    node.data_dir.mkdir()
    assert node.stop() == 1
    assert not (node.data_dir / "registration").exists()


def test_single_node_without_its_metadata_log_exits_and_starts_no_new_cluster(node: Chronik) -> None:
    node.start()
    produce(node)
    for path in node.data_dir.glob("raft/wal-*"):
        path.unlink()
    expect_exit(node, "The metadata log")
    expect_refusal(node, "the metadata log", "is missing")
    (node.data_dir / NEW_DISK).touch()
    with running(node):
        assert not (node.data_dir / NEW_DISK).exists()


def test_single_node_that_may_not_bootstrap_needs_its_data(node: Chronik) -> None:
    run_once(node)
    node.settings |= NO_BOOTSTRAP
    assert run_once(node) == 1
    empty(node.data_dir)
    expect_refusal(node, "has no cluster", *NO_BOOTSTRAP)


def test_running_producer_reveals_a_start_without_the_volume(node: Chronik, binary: Path) -> None:
    node.configs["http.port"] = str(free_port())
    producer = Producer({"bootstrap.servers": node.bootstrap, "enable.idempotence": True})

    def is_reported() -> bool:
        producer.produce("orders", b"value")
        producer.flush(1)
        return "has never issued" in Tool(binary, node.bootstrap).text("status")

    with running(node):
        producer.produce("orders", b"value")
        assert producer.flush(TIMEOUT_S) == 0
        assert not is_reported()
    empty(node.data_dir)
    with running(node):
        eventually("status warns", is_reported)


def test_empty_majority_that_may_not_bootstrap_waits_and_an_empty_member_joins(binary: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            assert create_topics(connection, {"orders": (1, 3)})["orders"][0] == 0
        write_everywhere(cluster, "orders")
        returning, emptied = cluster.nodes[1:]
        emptied.stop()
        cluster.stop()
        disk = returning.data_dir.rename(cluster.directory / "disk")
        empty(emptied.data_dir)
        for member in cluster.nodes:
            member.settings |= NO_BOOTSTRAP
        positions = {member: member.log_size() for member in (returning, emptied)}
        for member in positions:
            member.spawn()
        eventually(
            "the empty nodes wait",
            lambda: all("waiting to be admitted" in it.log_since(position) for it, position in positions.items()),
        )
        assert not any("became leader" in it.log_since(position) for it, position in positions.items())

        returning.kill()
        shutil.rmtree(returning.data_dir)
        disk.rename(returning.data_dir)
        for member in cluster.nodes[:2]:
            member.spawn()
        cluster.wait_until_ready()
        await_same_segments(cluster.nodes, "orders", 0)
