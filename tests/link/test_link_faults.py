"""Sources that fail or lose records, and destinations that restart. A link names the cause and discards nothing."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable

import pytest
from cli_tool import Tool
from link_load import GroupReader
from link_site import (
    MAGIC_AT,
    Site,
    Transaction,
    await_same_records,
    await_same_replicas,
    await_value,
    expect_same_records,
    keyed_batch,
    until_successful,
)
from link_source import Source
from link_tool import POLL_PAUSE_S, REFUSED, SHORT_WAIT, UNHEALTHY, WAIT, Link, expect_match
from workload import read_all

import wire
from checks import expect

pytestmark = [
    pytest.mark.suite("link-behavior", processes=6),
    pytest.mark.full,
    pytest.mark.needs("kafka", "openssl"),
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSite = Callable[..., Site]


def expect_stopped(link: Link, topic: str, kept: list[list[bytes]], *reason: str) -> None:
    """Check that a topic stops with a reason, keeps its records, and is neither writable nor promoted."""
    link.await_topic(topic, "stopped", *reason)
    link.run("status", *WAIT, code=UNHEALTHY)
    expect_match("the refusal", link.run("promote", topic, *WAIT, code=REFUSED), topic, "stopped")
    link.expect_read_only(topic)
    expect(f"the records of {topic}", link.destination.contents(topic), kept)


@pytest.mark.default(failure="links")
@pytest.mark.needs_only("openssl")
def test_unreachable_source_is_named_and_the_link_recovers(link: Link, source: Source, destination: Site) -> None:
    source.fill("orders", 2)
    link.mirror("--topics", "orders")
    kept = destination.contents("orders")
    source.node.kill()
    source.proxy.cut()
    link.await_topic("orders", "mirroring", source.link_address)
    link.run("status", *SHORT_WAIT, code=UNHEALTHY)
    link.await_refusal(source.link_address)
    expect("the records", destination.contents("orders"), kept)
    source.node.start()
    source.proxy.restore()
    source.write("orders")
    await_same_records(source, destination, "orders")
    link.await_topic("orders", "mirroring")


@pytest.mark.parametrize("is_graceful", [True, False], ids=["stop", "kill"])
def test_link_continues_after_a_restart_of_all_nodes(
    link: Link, source: Source, destination: Site, is_graceful: bool
) -> None:
    for topic in ("orders", "promoted", "gone"):
        source.fill(topic, 2)
    link.mirror()
    link.promote("promoted")
    source.delete_topic("gone")
    link.await_topic("gone", "stopped", "deleted")
    for node in destination.nodes:
        if is_graceful and node.process:
            node.process.terminate()
        else:
            node.kill()
    for node in destination.nodes:
        expect("the exit code", node.process and node.process.wait(), 0 if is_graceful else -9)
    source.write("orders")
    source.fill("later")
    source.commit("billing", "orders", [11, 12])
    destination.start_stopped_nodes()
    await_same_records(source, destination, "orders", "later", "promoted")
    await_value("offsets", lambda: destination.committed("billing", "orders"), [11, 12])
    states = {"gone": "stopped", "later": "mirroring", "orders": "mirroring", "promoted": "promoted"}
    expect("states", link.states(), states)
    link.expect_read_only("orders", "gone")
    link.expect_writable("promoted")


@pytest.mark.parametrize("new_count", [4, 10, 25], ids=["shorter", "as-long", "longer"])
def test_source_restored_from_a_backup_stops_the_mirror_until_resume_truncate(
    link: Link, source: Source, destination: Site, new_count: int
) -> None:
    source.fill("orders")
    source.fill("unchanged")
    backup = source.node.data_dir.with_name("backup")
    source.node.stop()
    shutil.copytree(source.node.data_dir, backup)
    source.node.start()
    source.write("orders", label="lost")
    link.mirror()
    kept = destination.contents("orders")

    source.proxy.cut()
    source.node.stop()
    shutil.rmtree(source.node.data_dir)
    backup.rename(source.node.data_dir)
    source.node.start()
    source.write("orders", new_count, "new")
    source.proxy.restore()
    expect_stopped(link, "orders", kept, "truncat|differ")
    link.await_topic("unchanged", "mirroring")

    link.tool.run(*link.words("resume", "orders"))
    expect_stopped(link, "orders", kept, "--truncate")
    plan = link.tool.run(*link.words("resume", "orders", "--truncate", "--dry-run"))
    assert b"deletes the records of orders" in plan.stderr, plan
    expect("resume is applied", link.json("resume", "orders", "--truncate")["is_applied"], True)
    link.sync()
    expect_same_records(source, destination, "orders")


def test_all_replicas_equal_the_source_after_an_unclean_election_and_resume_truncate(
    new_link: NewLink, new_site: NewSite, destination: Site
) -> None:
    source = new_site()
    first, second, _ = source.nodes
    source.create_topic("orders", configs={"min.insync.replicas": "1"}, replicas=[1, 2])
    source.write("orders")
    link = new_link(source, destination)
    link.mirror()
    second.kill()
    await_value("the source's ISR", lambda: source.partitions("orders")[0]["IsrNodes"], [1])
    for _ in range(3):
        source.write("orders", label="lost")
    link.sync()
    await_same_replicas(source, destination, "orders")
    kept = destination.contents("orders")
    # This follower keeps the lost records while the others truncate them.
    offline = next(node for node in destination.nodes if node is not destination.leader("orders"))

    first.kill()
    second.start()
    tool = Tool(link.tool.path, second.bootstrap)

    def elect() -> None:
        time.sleep(POLL_PAUSE_S)
        tool.run("leader", "elect", "orders", "--unclean", "--yes")
        expect("the source's leader", source.partitions("orders")[0]["LeaderId"], 2)

    until_successful(elect)
    for _ in range(6):
        source.write("orders", 7, "new")
    expect_stopped(link, "orders", kept, "truncat|differ")
    offline.kill()
    until_successful(lambda: link.run("resume", "--truncate"))
    await_same_records(source, destination, "orders")
    destination.start_stopped_nodes()
    await_same_replicas(source, destination, "orders")


@pytest.mark.parametrize("lost_at", [0, 1], ids=["first", "middle"])
@pytest.mark.parametrize(("replica_count", "policy"), [(1, "delete"), (3, "delete"), (3, "compact")])
def test_segment_that_all_replicas_have_lost_is_copied_again(
    new_link: NewLink, new_site: NewSite, source: Source, replica_count: int, policy: str, lost_at: int
) -> None:
    destination = new_site({"default.replication.factor": str(replica_count)})
    source.create_topic("orders", configs={"segment.bytes": str(1 << 20), "cleanup.policy": policy})
    # Each segment has the marker of one transaction, and the record of the next. Those records have no keys.
    transaction = None
    for index in range(4):
        source.append("orders", keyed_batch([(str(index), bytes(600_000))]))
        if transaction:
            transaction.end(commits=index == 3)
        if policy == "delete" and index < 3:
            transaction = Transaction(source, "orders", name=f"payments-{index}")
    link = new_link(source, destination)
    link.mirror()
    source.proxy.cut()
    for node in destination.nodes:
        node.stop()
    replicas = [node.data_dir / "orders-0" for node in destination.nodes if (node.data_dir / "orders-0").exists()]
    expect("the number of replicas", len(replicas), replica_count)
    for replica in replicas:
        sorted(replica.glob("*.log"))[lost_at].unlink()
    for node in destination.nodes:
        node.spawn()
    until_successful(
        lambda: expect_match("the warnings", link.run("promote", "--failover", "--dry-run"), "orders-0: .* has lost")
    )
    source.proxy.restore()
    link.promote()
    await_same_records(source, destination, "orders")
    originals, copies = (read_all(site.bootstrap, "orders", 1) for site in (source, destination))
    expect("the offsets of committed records", sorted(copies), sorted(originals))
    destination.start_stopped_nodes()


def test_deleted_or_recreated_source_topic_stops_the_mirror(link: Link, source: Source, destination: Site) -> None:
    for topic in ("deleted", "recreated", "unchanged"):
        source.fill(topic)
    link.mirror()
    kept = destination.contents("recreated"), destination.contents("deleted")
    first_batch = source.batches("recreated")[0].data
    source.proxy.cut()
    source.delete_topic("deleted")
    source.delete_topic("recreated")
    source.create_topic("recreated")
    # Only the topic id tells the two topics apart.
    source.append("recreated", first_batch)
    source.write("recreated", label="new")
    source.write("unchanged")
    source.proxy.restore()
    expect_stopped(link, "recreated", kept[0], "recreated|created again")
    expect_stopped(link, "deleted", kept[1], "was deleted")
    await_same_records(source, destination, "unchanged")

    destination.configure("recreated", {"deletion.protection": "true"})
    assert "deletion.protection=false" in link.run("resume", "recreated", "--truncate", code=1)
    destination.configure("recreated", {"deletion.protection": "false"})
    link.run("resume", "recreated", "--truncate")
    await_same_records(source, destination, "recreated")
    link.promote("deleted", "--failover")
    link.expect_writable("deleted")


def test_other_cluster_at_the_source_address_stops_the_mirror(link: Link, source: Source, destination: Site) -> None:
    source.fill("orders")
    link.mirror()
    kept = destination.contents("orders")
    source.proxy.cut()
    source.node.stop()
    shutil.rmtree(source.node.data_dir)
    source.node.start()
    for topic in ("orders", "foreign"):
        source.fill(topic)
        source.write(topic, label="foreign")
    source.commit("billing", "orders", [5])
    source.proxy.restore()
    expect_stopped(link, "orders", kept, source.metadata()["ClusterId"])
    expect("topics", destination.topics(), ["orders"])
    expect("offsets", destination.committed("billing", "orders"), [-1])


def test_consumers_continue_while_the_source_elects_leaders(
    new_link: NewLink, new_site: NewSite, destination: Site
) -> None:
    def epoch(site: Site) -> int:
        return site.partitions("orders")[0]["LeaderEpoch"]

    source = new_site()
    source.fill("orders")
    link = new_link(source, destination)
    link.mirror()
    with GroupReader(destination, "early", "orders", "classic") as early:
        while epoch(source) < 2:
            source.leader("orders").stop()
            source.start_stopped_nodes()
            source.write("orders")
        end = source.offset("orders")
        source.commit("billing", "orders", [end - 5], leader_epoch=epoch(source))
        link.sync()
        # A consumer that sees a later epoch than the metadata's refreshes its metadata until the two match.
        seen = [batch.leader_epoch for batch in destination.batches("orders")]
        seen.append(destination.commits("billing", "orders")[0]["CommittedLeaderEpoch"])
        assert max(seen) <= epoch(destination), seen
        early.await_positions([end])

        link.promote()
        assert epoch(destination) > epoch(source)
        destination.write("orders")
        early.await_positions([end + 10])
    expect("offsets read across the promotion", early.offsets[0], list(range(end + 10)))
    with GroupReader(destination, "billing", "orders", "classic") as moved:
        moved.await_positions([end + 10])
    expect("offsets read after the move", moved.offsets[0], list(range(end - 5, end + 10)))


@pytest.mark.parametrize(
    ("position", "byte", "reason"),
    [(-2, b"?", "CRC|checksum"), (MAGIC_AT, b"\1", "format 1|magic 1")],
    ids=["bad-crc", "old-format"],
)
def test_invalid_batch_shows_in_status_and_is_not_skipped(
    link: Link, source: Source, destination: Site, position: int, byte: bytes, reason: str
) -> None:
    source.fill("orders")
    source.append("orders", wire.batch(b"damaged on its way").encode())
    source.write("orders")
    source.fill("other")
    intact = source.batches("orders")[1].data
    damaged = intact[:position] + byte + intact[position + 1 :]
    source.proxy.rewrite = lambda response: response.replace(intact, damaged)
    link.create()
    link.await_status(lambda status: expect_match("the status", str(status["topics"]), reason))
    await_same_records(source, destination, "other")
    link.run("promote", "orders", *SHORT_WAIT, code=REFUSED)
    assert destination.offset("orders") <= 10

    source.proxy.rewrite = lambda response: response
    if link.topic("orders")["state"] == "stopped":
        link.run("resume", "orders")
    link.sync()
    expect_same_records(source, destination, "orders")


def test_throttling_by_the_source_shows_in_status(link: Link, source: Source, destination: Site) -> None:
    source.create_topic("orders")
    link.mirror()
    source.tool.text("quota", "set", "--default-client-id", "consume=20KB")
    batch = wire.batch(bytes(100_000)).encode()
    for _ in range(30):
        source.append("orders", batch)
    link.await_topic("orders", "mirroring", "throttl")
    source.tool.text("quota", "delete", "--default-client-id", "--yes")
    link.sync()
    expect_same_records(source, destination, "orders")
