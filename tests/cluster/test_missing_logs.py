"""Nodes that start without some or all of their logs. An empty log never replaces records that exist elsewhere."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import probes
import pytest
from cli_tool import LONG_TIMEOUTS, Tool, printed
from link_site import Site, await_value
from link_source import SMALL_INTERNAL_TOPICS

from checks import expect
from cluster import LONG_BROKER_SESSION, Cluster, Node, await_same_segments
from daemon import settings_of
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("log-dirs", processes=2),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.chronik_only,
]

TOPIC, GROUP = "orders", "billing"
RECORDS = 1000
# The last in-sync replica of each topic must be its only complete one, so that no other is eligible.
CONFIGS = SMALL_INTERNAL_TOPICS | LONG_BROKER_SESSION | {"min.insync.replicas": "1"}

NewCluster = Callable[..., Cluster]


@pytest.fixture(scope="module")
def schemas() -> Schemas:
    return Schemas()


def unstarted(new_cluster: NewCluster, configs: dict[str, str] | None = None) -> Cluster:
    cluster = new_cluster(settings=settings_of(CONFIGS | (configs or {})))
    probes.enable(cluster.nodes)
    return cluster


def leave_one_in_sync(cluster: Cluster, site: Site) -> Node:
    """Write records and an offset to three replicas, and stop the followers. Return the leader."""
    cluster.start()
    site.create_topic(TOPIC, 1, replicas=[1, 2, 3])
    site.write(TOPIC, RECORDS)
    site.commit(GROUP, TOPIC, [7])
    first, second, third = cluster.nodes
    for node in (second, third):
        node.stop()
    await_value("the ISR", lambda: first.metadata([TOPIC]).topics[TOPIC][0].isr, [1])
    return first


def delete(node: Node, pattern: str) -> None:
    for path in list(node.data_dir.glob(pattern)):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path)
        else:
            path.unlink()


@pytest.mark.parametrize(
    ("pattern", "is_killed"),
    [(f"{TOPIC}-0", False), (f"{TOPIC}-0", True), (f"{TOPIC}-0/*", False), ("*-*", False), ("*", False)],
    ids=["directory", "directory-after-a-kill", "files", "logs-and-checkpoint", "everything"],
)
def test_complete_replicas_keep_their_records_if_the_last_in_sync_one_loses_its_log(
    new_cluster: NewCluster, schemas: Schemas, binary: Path, pattern: str, is_killed: bool
) -> None:
    cluster = unstarted(new_cluster)
    site, tool = Site(schemas, cluster.nodes), Tool(binary, cluster.bootstrap)
    last = leave_one_in_sync(cluster, site)
    (last.kill if is_killed else last.stop)()
    delete(last, pattern)
    for node in cluster.nodes[1:]:
        node.spawn()
    for node in cluster.nodes[1:]:
        node.wait_until_ready()
    last.spawn()
    cluster.wait_until_ready()
    # The loss outlasts the checkpoint that omits the log.
    last.stop()
    last.spawn()
    cluster.wait_until_ready()

    expect("the leader", site.partitions(TOPIC)[0]["LeaderId"], -1)
    assert probes.metric(last, "chronik_lost_partitions"), "the alert does not fire"
    for command in ("status", "doctor"):
        done = tool.run(command, *LONG_TIMEOUTS)
        report = printed(done)
        assert done.returncode != 0 and "last in-sync replica is missing" in report, report
        assert "chronik leader elect" in report, report
    # A wiped node has lost the internal topics too.
    elected = [TOPIC, "-p", "0"] if pattern.startswith(TOPIC) else ["--all"]
    tool.text("leader", "elect", *elected, "--unclean", "--yes", *LONG_TIMEOUTS)
    await_value("the alert's metric", lambda: probes.metric(last, "chronik_lost_partitions"), 0)
    site.start_stopped_nodes()
    expect("records", len(site.records(TOPIC)), RECORDS)
    await_same_segments(cluster.nodes, TOPIC, 0)


@pytest.mark.parametrize("is_replaced", [False, True], ids=["all-partitions", "new-disk"])
def test_records_and_committed_offsets_survive_the_loss_of_all_logs_beside_a_metadata_disk(
    new_cluster: NewCluster, schemas: Schemas, binary: Path, tmp_path: Path, is_replaced: bool
) -> None:
    cluster = unstarted(new_cluster)
    site, (last, *others) = Site(schemas, cluster.nodes), cluster.nodes
    last.settings["CHRONIK_METADATA_LOG_DIR"] = str(tmp_path / "metadata")
    leave_one_in_sync(cluster, site)
    last.stop()
    delete(last, "*" if is_replaced else "*-[0-9]*/")
    if is_replaced:
        (last.data_dir / "new-disk").touch()
    cluster.start()
    Tool(binary, others[0].bootstrap).text("leader", "elect", "--all", "--unclean", "--yes", *LONG_TIMEOUTS)
    site.start_stopped_nodes()
    expect("records and the offset", (len(site.records(TOPIC)), site.committed(GROUP, TOPIC)), (RECORDS, [7]))


def test_last_in_sync_replica_leads_again_once_its_log_is_put_back(
    new_cluster: NewCluster, schemas: Schemas, tmp_path: Path
) -> None:
    cluster = unstarted(new_cluster)
    site = Site(schemas, cluster.nodes)
    last = leave_one_in_sync(cluster, site)
    last.stop()
    away = shutil.move(last.data_dir / f"{TOPIC}-0", tmp_path)
    cluster.start()
    expect("offline replicas", site.partitions(TOPIC)[0]["OfflineReplicas"], [1])
    last.stop()
    shutil.move(away, last.data_dir)
    site.start_stopped_nodes()
    expect("records", len(site.records(TOPIC)), RECORDS)


def test_sole_replica_continues_after_its_uploaded_records(
    new_cluster: NewCluster, schemas: Schemas, binary: Path, tmp_path: Path
) -> None:
    cluster = unstarted(new_cluster, {"remote.storage.url": f"file://{tmp_path}/bucket"})
    cluster.start()
    site, tool, node = Site(schemas, cluster.nodes), Tool(binary, cluster.bootstrap), cluster.nodes[0]
    site.create_topic(TOPIC, 1, {"remote.storage.enable": "true"}, [1])
    site.write(TOPIC, RECORDS)
    tool.json("remote", "flush", *LONG_TIMEOUTS)
    node.stop()
    delete(node, f"{TOPIC}-0")
    site.start_stopped_nodes()
    expect("the next offset", site.append(TOPIC), RECORDS)
    expect("records", len(site.records(TOPIC)), RECORDS + 1)
    named = "node 1 started without the only log of 1 of its partitions"
    assert named in printed(tool.run("doctor", *LONG_TIMEOUTS))
    await_value("status names the loss", lambda: named in printed(tool.run("status", *LONG_TIMEOUTS)), True)


def test_directory_that_was_removed_from_log_dirs_is_named(
    new_cluster: NewCluster, schemas: Schemas, binary: Path
) -> None:
    cluster = unstarted(new_cluster)
    site, tool, node = Site(schemas, cluster.nodes), Tool(binary, cluster.bootstrap), cluster.nodes[0]
    second = node.data_dir.with_name("second")
    both = node.settings["CHRONIK_LOG_DIRS"] = f"{node.data_dir},{second}"
    cluster.start()
    site.create_topic(TOPIC, 2, replicas=[1])
    site.write(TOPIC)
    node.stop()
    node.settings["CHRONIK_LOG_DIRS"] = str(node.data_dir)
    node.spawn()
    cluster.wait_until_ready()
    for command in (["doctor"], ["node", "describe", "1"]):
        report = printed(tool.run(*command, *LONG_TIMEOUTS))
        assert f"add {second} to log.dirs and restart the node, which loses nothing" in report, report
    node.stop()
    node.settings["CHRONIK_LOG_DIRS"] = both
    site.start_stopped_nodes()
    expect("end offsets", site.ends(TOPIC), [10, 10])
