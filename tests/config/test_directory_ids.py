"""A node with a separate `metadata.log.dir` starts only on disks that belong together. Renames stand in for mounts."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import probes
import pytest
from small_disk import SmallDisk

import wire
from cluster import Cluster, await_same_segments, create_topics, eventually, write_everywhere
from daemon import Chronik

pytestmark = [pytest.mark.suite("directory-ids"), pytest.mark.full, pytest.mark.chronik_only]

TIMEOUT_S = 60
ID_FILE, LIST_FILE, NEW_DISK = "directory-id", "raft/data-directories", "new-disk"


class Node(Chronik):
    """A single node with two disks."""

    def __init__(self, binary: Path, root: Path) -> None:
        root.mkdir(exist_ok=True)
        super().__init__(binary, root / "data")
        self.metadata_dir = root / "metadata"
        self.configs = {"bind": "127.0.0.1", "console": "off"}

    def environment(self) -> dict[str, str]:
        return {"CHRONIK_METADATA_LOG_DIR": str(self.metadata_dir), **super().environment()}

    def append(self) -> int:
        """Start, append a record, stop, and return the record's offset."""
        results = []

        def is_written() -> bool:
            with wire.Connection(self.bootstrap) as connection:
                wire.create_topic(connection, "orders")
                results.append(wire.produce(connection, "orders", wire.batch(b"value").encode(), acks=-1))
            return results[-1][0] == 0

        try:
            self.start()
            eventually("the record is written", is_written)
            assert self.stop() == 0
        finally:
            self.kill()
        return results[-1][1]


@pytest.fixture
def node(binary: Path, tmp_path: Path) -> Node:
    """A stopped node with one record."""
    node = Node(binary, tmp_path)
    assert node.append() == 0
    return node


@pytest.fixture
def cluster(binary: Path) -> Iterator[Cluster]:
    with Cluster(binary) as cluster:
        for node in cluster.nodes:
            node.settings["CHRONIK_METADATA_LOG_DIR"] = str(cluster.directory / f"metadata-{node.node_id}")
        probes.enable(cluster.nodes)
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            assert create_topics(connection, {"orders": (3, 3)})["orders"][0] == 0
        write_everywhere(cluster, "orders")
        yield cluster


def metadata_dir(node: Chronik) -> Path:
    return Path(node.environment()["CHRONIK_METADATA_LOG_DIR"])


def unmount(mount_point: Path) -> Path:
    """Leave an empty mount point, and return the disk."""
    disk = mount_point.rename(mount_point.with_suffix(".disk"))
    mount_point.mkdir()
    return disk


def exchange(one: Path, other: Path) -> None:
    aside = one.rename(one.with_suffix(".aside"))
    other.rename(one)
    aside.rename(other)


def expect_refusal(node: Chronik, *parts: object) -> None:
    """Check that the start fails with these words, and changes neither directory."""

    def files() -> dict[Path, int]:
        roots = [root for root in (node.data_dir, metadata_dir(node)) if root.exists()]
        return {path: path.lstat().st_mtime_ns for root in roots for path in (root, *root.rglob("*"))}

    before = files()
    done = subprocess.run(
        node.command(),
        env=node.environment(),
        cwd=node.working_directory,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )
    assert (done.returncode, [part for part in parts if str(part) not in done.stderr]) == (1, []), done.stderr
    assert files() == before


def expect_both_disks_required(node: Node) -> None:
    for name, mount_point in (("data", node.data_dir), ("metadata", node.metadata_dir)):
        disk = unmount(mount_point)
        expect_refusal(node, f"mount the {name} disk", f"touch {mount_point / NEW_DISK}")
        mount_point.rmdir()
        expect_refusal(node, f"mount the {name} disk")
        disk.rename(mount_point)
    exchange(node.data_dir, node.metadata_dir)
    expect_refusal(node, "are swapped")
    exchange(node.data_dir, node.metadata_dir)
    node.data_dir, node.metadata_dir = node.metadata_dir, node.data_dir
    expect_refusal(node, "are swapped")
    node.data_dir, node.metadata_dir = node.metadata_dir, node.data_dir


@pytest.mark.default
def test_unmounted_or_swapped_disks_are_refused(node: Node) -> None:
    expect_both_disks_required(node)
    assert node.append() == 1


def test_metadata_disk_alone_is_no_data_directory(node: Node) -> None:
    node.data_dir = node.metadata_dir
    expect_refusal(node, "mount the data disk")


def test_unmounted_volume_at_the_link_target_is_refused(node: Node) -> None:
    unmount(node.metadata_dir / "raft")
    expect_refusal(node, "mount the metadata disk")


@pytest.mark.privileged
def test_volume_inside_the_data_directory_counts_as_a_metadata_disk(binary: Path, tmp_path: Path) -> None:
    node = Node(binary, tmp_path)
    node.metadata_dir = node.data_dir
    with SmallDisk(node.data_dir / "raft"):
        node.append()
        aside = (node.data_dir / ID_FILE).rename(tmp_path / ID_FILE)
        expect_refusal(node, "mount the data disk")
        aside.rename(node.data_dir / ID_FILE)
    expect_refusal(node, "mount the metadata disk")


@pytest.mark.parametrize("disk", ["data", "metadata", "combined"])
def test_disk_of_another_cluster_is_refused(node: Node, tmp_path: Path, disk: str) -> None:
    other = Node(node.binary, tmp_path / "other")
    if disk == "combined":
        other.metadata_dir, disk = other.data_dir, "data"
    other.append()
    exchange(tmp_path / disk, tmp_path / "other" / disk)
    expect_refusal(node, "belongs to cluster")
    (tmp_path / disk / NEW_DISK).touch()
    expect_refusal(node, "belongs to cluster")


def test_renamed_directories_keep_their_records(node: Node, tmp_path: Path) -> None:
    node.data_dir = node.data_dir.rename(tmp_path / "disk-1")
    assert node.append() == 1
    node.metadata_dir = node.metadata_dir.rename(tmp_path / "disk-2")
    assert node.append() == 2
    exchange(node.data_dir, node.metadata_dir)
    node.data_dir, node.metadata_dir = node.metadata_dir, node.data_dir
    assert node.append() == 3


def test_copied_metadata_log_is_used_although_the_original_exists(node: Node, tmp_path: Path) -> None:
    original = node.metadata_dir
    before = {path: path.read_bytes() for path in original.glob("raft/wal-*")}
    node.metadata_dir = shutil.copytree(original, tmp_path / "copy")
    assert node.append() == 1
    assert before and all(path.read_bytes() == contents for path, contents in before.items())
    shutil.rmtree(original)
    assert node.append() == 2


def test_metadata_log_that_is_moved_to_its_own_disk_is_required_there(binary: Path, tmp_path: Path) -> None:
    node = Node(binary, tmp_path)
    separate, node.metadata_dir = node.metadata_dir, node.data_dir
    node.append()
    node.metadata_dir = separate
    assert node.append() == 1
    separate.mkdir()
    (node.data_dir / "raft").rename(separate / "raft")
    expect_both_disks_required(node)
    assert node.append() == 2


@pytest.mark.parametrize("step_count", range(1, 6))
def test_crash_after_any_step_of_the_first_start_needs_no_repair(binary: Path, tmp_path: Path, step_count: int) -> None:
    node = Node(binary, tmp_path)
    node.start()
    node.kill()
    log = node.metadata_dir / "raft"
    steps = [
        [log],
        [node.data_dir / "raft"],
        [path for path in log.iterdir() if path != node.metadata_dir / LIST_FILE],
        [path for path in node.data_dir.iterdir() if path.name not in ("raft", ID_FILE)],
        [node.data_dir / ID_FILE],
        [node.metadata_dir / LIST_FILE],
    ]
    for path in (path for step in steps[step_count:] for path in step):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()
    assert node.append() == 0
    assert (node.metadata_dir / LIST_FILE).read_text() == (node.data_dir / ID_FILE).read_text()


@pytest.mark.parametrize(("old", "new"), [(b"{", b"\xff{"), (b'"node_id":1', b'"node_id":3')], ids=["syntax", "bit"])
def test_corrupt_id_files_lose_no_records(node: Node, old: bytes, new: bytes) -> None:
    def corrupt(path: Path) -> None:
        assert old in path.read_bytes()
        path.write_bytes(path.read_bytes().replace(old, new))

    corrupt(node.metadata_dir / LIST_FILE)
    assert node.append() == 1
    corrupt(node.data_dir / ID_FILE)
    expect_refusal(node, "no readable directory id")
    (node.data_dir / NEW_DISK).touch()
    assert node.append() == 2


@pytest.mark.parametrize("disk", ["data", "metadata"])
def test_single_node_accepts_a_confirmed_disk_and_then_refuses_the_old_one(
    node: Node, tmp_path: Path, disk: str
) -> None:
    mount_point = tmp_path / disk
    old = unmount(mount_point)
    (mount_point / NEW_DISK).touch()
    assert node.append() == 0
    assert not (mount_point / NEW_DISK).exists()
    exchange(mount_point, old)
    expect_refusal(node, "has been replaced" if disk == "data" else "belongs to cluster")
    exchange(mount_point, old)
    assert node.append() == 1


def test_cluster_refuses_another_nodes_disks_and_refills_confirmed_ones(cluster: Cluster) -> None:
    _, node, other = cluster.nodes
    disks = {node.data_dir: other.data_dir, metadata_dir(node): metadata_dir(other)}
    cluster.stop()
    for own, foreign in disks.items():
        exchange(own, foreign)
        expect_refusal(node, "belongs to node 3")
        exchange(own, foreign)
    cluster.start()
    for mount_point in disks:
        for member in cluster.nodes:
            probes.await_in_sync(member)
        node.kill()
        old = unmount(mount_point)
        expect_refusal(node, NEW_DISK)
        (mount_point / NEW_DISK).touch()
        node.start()
        for index in range(3):
            await_same_segments(cluster.nodes, "orders", index)
        node.stop()
        exchange(mount_point, old)
        expect_refusal(node, "has been replaced")
        exchange(mount_point, old)
        node.start()
    write_everywhere(cluster, "orders")


@pytest.mark.long
def test_earlier_release_is_protected_from_the_first_start_and_can_return(
    binary: Path, release_3_binary: Path, tmp_path: Path
) -> None:
    node = Node(release_3_binary, tmp_path)
    for offset in (0, 2):
        node.binary = release_3_binary
        assert node.append() == offset
        assert (node.metadata_dir / LIST_FILE).exists() == (offset > 0)
        node.binary = binary
        expect_both_disks_required(node)
        assert node.append() == offset + 1
    assert ID_FILE not in node.log_path.read_text()


@pytest.mark.long
def test_mount_point_that_the_earlier_release_filled_is_refused(
    binary: Path, release_3_binary: Path, tmp_path: Path
) -> None:
    earlier, node = Node(release_3_binary, tmp_path), Node(binary, tmp_path)
    assert (earlier.append(), node.append()) == (0, 1)
    disk = unmount(node.data_dir)
    assert earlier.append() == 0
    expect_refusal(node, "no readable directory id")
    exchange(node.data_dir, disk)
    assert node.append() == 2
