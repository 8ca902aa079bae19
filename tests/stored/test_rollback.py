"""Until an upgrade is finalized, the nodes and the bucket can return to the release that they ran before."""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import probes
import pytest
from cli_tool import LONG_TIMEOUTS, Tool
from generate import LONG_SESSIONS
from generate_remote import with_bucket
from membership import add_node
from ports import free_port
from registry_port import PORT
from rollback_workload import TIMEOUT_S, Workload
from table_readers import Readers

from checks import expect
from cluster import LONG_BROKER_SESSION, Cluster, Node, eventually, write_everywhere
from daemon import Chronik, settings_of

pytestmark = [pytest.mark.suite("cluster-upgrade"), pytest.mark.full, pytest.mark.chronik_only]

TABLES_FORMAT = 13
# Each has the fixture of its binary, its version and its data format. The full tier builds only the last release.
RELEASES = [
    pytest.param(("old_binary", "0.6.0", 16), id="release-6", marks=pytest.mark.needs("old-binary")),
    pytest.param(
        ("release_5_binary", "0.5.0", 13), id="release-5", marks=[pytest.mark.long, pytest.mark.needs("release-5")]
    ),
    pytest.param(
        ("release_4_binary", "0.4.0", 11), id="release-4", marks=[pytest.mark.long, pytest.mark.needs("release-4")]
    ),
    pytest.param(
        ("release_3_binary", "0.1.0", 8), id="release-3", marks=[pytest.mark.long, pytest.mark.needs("release-3")]
    ),
]
SETTINGS = LONG_SESSIONS | settings_of(
    LONG_BROKER_SESSION
    | {
        "offsets.topic.num.partitions": "1",
        "transaction.state.log.num.partitions": "1",
        "share.coordinator.state.topic.num.partitions": "1",
        "group.initial.rebalance.delay.ms": "0",
        "auto.leader.rebalance.enable": "false",
    }
)


@dataclass
class Release:
    """An earlier release."""

    binary: Path
    version: str
    data_format: int


@pytest.fixture(params=RELEASES)
def old(request: pytest.FixtureRequest) -> Release:
    fixture, version, data_format = request.param
    return Release(request.getfixturevalue(fixture), version, data_format)


@pytest.fixture
def source(old: Release, tmp_path: Path) -> Iterator[Chronik]:
    node = Chronik(old.binary, tmp_path / "source")
    node.configs = {"log.retention.ms": "-1"}
    node.start()
    yield node
    node.kill()


def new_cluster(build: Path, node_count: int, settings: dict[str, str]) -> Cluster:
    cluster = Cluster(build, list(range(1, node_count + 1)), settings)
    if node_count == 1:
        cluster.nodes[0].settings = settings | settings_of({"data.dir": str(cluster.nodes[0].data_dir)})
    probes.enable(cluster.nodes)
    return cluster


def restart(cluster: Cluster, nodes: list[Node], build: Path) -> None:
    """Start stopped nodes with a build, and wait until all replicas are in sync."""
    for node in nodes:
        node.binary = build
        node.spawn()
    cluster.wait_until_ready()
    for node in cluster.nodes:
        probes.await_in_sync(node)


def roll(cluster: Cluster, build: Path) -> None:
    for node in cluster.nodes:
        expect("the exit code", node.stop(), 0)
        restart(cluster, [node], build)


def kill_and_restart(cluster: Cluster, build: Path) -> None:
    for node in cluster.nodes:
        node.kill()
    restart(cluster, cluster.nodes, build)


def data_format(tool: Tool) -> int:
    return int(tool.json("status", "--wait", "1m")["data_format"])


def newest_format(node: Node) -> int:
    newest = probes.metric(node, "chronik_data_format_max")
    assert newest
    return int(newest)


def flush(tool: Tool) -> bool:
    """Return whether a checkpoint lacks only the load and the open transaction."""
    report = tool.text("remote", "flush", "--wait", "3s", code=10)
    return "ledger-0 has an open" in report and not any(it in report for it in ("mirror-", "jobs-", "tiered-"))


def check_restore(workload: Workload, build: Path, directory: Path, wanted_format: int) -> None:
    """Restore a copy of the bucket. The copy is made while no node runs."""
    copy = Path(tempfile.mkdtemp(prefix="restore-", dir=directory))
    shutil.copytree(directory / "bucket", copy / "bucket")
    node = with_bucket(build, copy)
    tool = Tool(workload.tool.path, node.bootstrap)
    node.configs["restore"] = tool.json("remote", "inspect", node.configs["remote.storage.url"])["cluster_id"]
    try:
        node.start()
        expect("the restored cluster's format", data_format(tool), wanted_format)
        eventually("all is restored", lambda: workload.check(tool, [it for it in workload.values if it != "load"]))
    finally:
        node.kill()


@pytest.mark.needs("iceberg-python")
@pytest.mark.parametrize("node_count", [1, 3])
def test_upgrade_kill_rollback_and_finalization_lose_nothing(
    old: Release, binary: Path, source: Chronik, tmp_path: Path, logs: Path, node_count: int
) -> None:
    (tmp_path / "bucket").mkdir()
    remote = with_bucket(binary, tmp_path).configs | {"remote.checkpoint.retention.ms": "3000"}
    with new_cluster(old.binary, node_count, SETTINGS | settings_of(remote)) as cluster, Readers(logs) as readers:
        has_tables = old.data_format >= TABLES_FORMAT
        if has_tables:
            for node in cluster.nodes:
                node.settings[PORT] = str(free_port())
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        workload = Workload(cluster, tool, Tool(old.binary, source.bootstrap), readers if has_tables else None)
        with workload.load():
            workload.step()
            roll(cluster, binary)
            new_format = newest_format(cluster.nodes[0])
            workload.step()
            expect("the format", data_format(tool), old.data_format)
            eventually("the idle topics are in the bucket", lambda: flush(tool))
            for node in cluster.nodes:
                node.kill()
            check_restore(workload, old.binary, tmp_path, old.data_format)
            check_restore(workload, binary, tmp_path, new_format)
            restart(cluster, cluster.nodes, old.binary)
            workload.step()
            kill_and_restart(cluster, binary)
            workload.step()
            expect("the format", data_format(tool), old.data_format)
            tool.text("upgrade", "finalize", *LONG_TIMEOUTS)
            workload.step()
        workload.transactional.abort_transaction(TIMEOUT_S)
        expect("the format", data_format(tool), new_format)
        eventually("nothing is lost", lambda: workload.check(tool, list(workload.values)))


def test_unfinalized_node_grows_with_both_builds_replaces_a_disk_and_rolls_back(old: Release, binary: Path) -> None:
    with new_cluster(old.binary, 1, SETTINGS) as cluster:
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        tool.text("topic", "create", "before", "-p", "1")
        tool.text("produce", "before", "kept")
        if old.version == "0.1.0":
            assert "0.4.0 or later" in tool.error_text("upgrade", "finalize")
        cluster.nodes[0].settings |= settings_of(
            {"cluster.enabled": "true", "node.id": "1", "cluster.peers": cluster.peers}
        )
        roll(cluster, binary)
        for node_id, build in ((2, binary), (3, old.binary)):
            added = add_node(cluster, node_id)
            added.settings |= SETTINGS
            restart(cluster, [added], build)
        through_old = Tool(binary, cluster.nodes[2].bootstrap)
        builds = [(it["version"] == old.version, it["data_format"]) for it in through_old.json("node", "list")]
        expect("the builds", builds, [(False, old.data_format), (False, old.data_format), (True, old.data_format)])
        assert re.search(rf"different releases: {old.version}[^,;]* on node 3", through_old.text("doctor", "versions"))
        if old.data_format < newest_format(cluster.nodes[0]):
            assert "node 3 runs an older release" in through_old.error_text("upgrade", "finalize")
        tool.text("topic", "create", "after", "-p", "3")
        write_everywhere(cluster, "after")
        eventually("all nodes vote", lambda: all(it["role"] in ("leads", "votes") for it in tool.json("node", "list")))
        wiped = cluster.nodes[2]
        wiped.kill()
        shutil.rmtree(wiped.data_dir)
        restart(cluster, [wiped], binary)
        expect("the format", data_format(tool), old.data_format)
        roll(cluster, old.binary)
        write_everywhere(cluster, "after")
        expect("the records", tool.text("consume", "before", "--from", "start", *LONG_TIMEOUTS), "kept\n")


@pytest.mark.long
def test_unfinalized_cluster_cleans_its_bucket(release_3_binary: Path, binary: Path, tmp_path: Path) -> None:
    (tmp_path / "bucket").mkdir()
    remote = with_bucket(binary, tmp_path).configs | {"remote.checkpoint.retention.ms": "1000"}
    with new_cluster(release_3_binary, 1, settings_of(remote)) as cluster:
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        tool.text("topic", "create", "gone", "-p", "1")
        tool.text("produce", "gone", "record")
        tool.text("remote", "flush", *LONG_TIMEOUTS)
        configs = tool.json("config", "get", "--topic", "gone", "--all")
        roll(cluster, binary)
        # Tools write the listed configs back, which a config of a later format would prevent.
        expect("the configs", tool.json("config", "get", "--topic", "gone", "--all"), configs)
        objects = list(tmp_path.rglob("*.data"))
        tool.text("topic", "delete", "gone", "--yes")
        eventually("the objects are deleted", lambda: objects and not any(path.exists() for path in objects))


@pytest.mark.parametrize("old", RELEASES[:-1], indirect=True)
@pytest.mark.parametrize("older", ["server", "tool"])
def test_own_operations_work_across_releases(old: Release, binary: Path, tmp_path: Path, older: str) -> None:
    server, client = (old.binary, binary) if older == "server" else (binary, old.binary)
    (tmp_path / "bucket").mkdir()
    remote = settings_of(with_bucket(server, tmp_path).configs)
    with new_cluster(server, 1, remote) as cluster, new_cluster(binary, 1, {}) as origin:
        cluster.start()
        origin.start()
        tool, native = Tool(client, cluster.bootstrap), Tool(server, cluster.bootstrap)
        build = native.json("version")["version"].removesuffix(" (unknown commit)")
        assert f"version {build} on node" in tool.text("status", "--wait", "1m")

        tool.text("topic", "create", "gone", "-p", "1")
        tool.text("produce", "gone", "record")
        eventually("a flush is complete", lambda: tool.json("remote", "flush", *LONG_TIMEOUTS)["checkpoint"])
        tool.text("topic", "delete", "gone", "--yes", *LONG_TIMEOUTS)
        listed = tool.json("topic", "undelete", "--list")["topics"]
        expect("the deleted topics", [(it["topic"], it["record_count"]) for it in listed], [("gone", 1)])
        tool.text("topic", "undelete", "gone", "--as", "back", *LONG_TIMEOUTS)
        expect("the records", tool.text("consume", "back", "--from", "start", *LONG_TIMEOUTS), "record\n")

        generation = tool.json("remote", "flush", *LONG_TIMEOUTS)["generation"]
        tool.text("remote", "reclaim", "--yes", *LONG_TIMEOUTS)
        eventually("the generation rises", lambda: tool.json("remote", "flush")["generation"] > generation)

        Tool(binary, origin.bootstrap).text("topic", "create", "copied", "-p", "1")
        tool.text("link", "create", "move", "--source", origin.bootstrap, "--yes", *LONG_TIMEOUTS)
        eventually(
            "the mirror is listed",
            lambda: "move" in [it.get("mirror_of_link") for it in tool.json("topic", "list")["topics"]],
        )
