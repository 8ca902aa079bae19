"""What a link copies, and what mirrors refuse."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest
from link_scenarios import (
    COMPACTED,
    compact,
    compacted_topic_is_copied,
    group_offsets_follow,
    share_start_offsets_follow,
    topics_partitions_and_configs_follow,
    transactions_are_copied,
    unlimited_default_retention_holds,
)
from link_site import (
    EARLIEST,
    POLICY_VIOLATION,
    Site,
    await_same_records,
    await_same_replicas,
    await_value,
    expect_same_records,
    keyed_batch,
)
from link_source import Source
from link_tool import REFUSED, Link, expect_match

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
NewSource = Callable[..., Source]
# The APIs that read: Fetch, ListOffsets, Metadata, OffsetFetch, FindCoordinator, DescribeGroups, ListGroups,
# ApiVersions, OffsetForLeaderEpoch, DescribeAcls, DescribeConfigs, DescribeClientQuotas, DescribeUserScramCredentials,
# DescribeCluster, DescribeProducers and DescribeShareGroupOffsets.
READING_APIS = {1, 2, 3, 9, 10, 15, 16, 18, 23, 29, 32, 48, 50, 60, 61, 90}


def test_new_topics_partitions_and_configs_follow(link: Link) -> None:
    topics_partitions_and_configs_follow(link, "orders")


def test_new_topics_partitions_and_offsets_follow_without_a_refresh(
    link: Link, source: Source, destination: Site
) -> None:
    source.fill("orders")
    link.mirror()
    source.fill("refunds", 2, {"retention.ms": "86400000"})
    source.grow("orders", 3)
    source.write("orders")
    source.commit("billing", "orders", [12, 3, 4])
    await_same_records(source, destination, "orders", "refunds")
    expect("retention.ms", destination.configs("refunds")["retention.ms"], "86400000")
    await_value("offsets", lambda: destination.committed("billing", "orders"), [12, 3, 4])


@pytest.mark.long
def test_changed_config_follows_without_a_refresh(link: Link, source: Source, destination: Site) -> None:
    source.fill("orders")
    link.mirror()
    source.configure("orders", {"retention.ms": "86400000"})
    await_value("retention.ms", lambda: destination.configs("orders")["retention.ms"], "86400000")


def test_aborted_and_open_transactions_stay_hidden(link: Link) -> None:
    transactions_are_copied(link, "payments")


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_group_continues_at_its_copied_offsets(link: Link, protocol: str) -> None:
    group_offsets_follow(link, "orders", protocol)


def test_share_group_gets_its_start_offsets(link: Link) -> None:
    share_start_offsets_follow(link, "jobs")


@pytest.mark.parametrize("policy", ["compact", "delete"])
def test_gaps_and_shortened_batches_are_copied_and_survive_a_kill(
    new_link: NewLink, source: Source, new_site: NewSite, policy: str
) -> None:
    compacted_topic_is_copied(new_link(source, new_site({"log.cleaner.enable": "false"})), "customers", policy)


def test_unlimited_retention_of_the_source_broker_holds_here(
    new_link: NewLink, new_source: NewSource, new_site: NewSite
) -> None:
    source = new_source(configs={"log.retention.ms": "-1"})
    unlimited_default_retention_holds(new_link(source, new_site({"log.retention.check.interval.ms": "200"})), "ledger")


def test_mirror_refuses_records_deletions_and_partitions_until_promoted(
    link: Link, source: Source, destination: Site
) -> None:
    source.fill("orders")
    link.mirror()
    link.expect_read_only("orders")
    expect("errors of DeleteRecords", destination.try_trim("orders", 5), {POLICY_VIOLATION})
    expect("errors of CreatePartitions", destination.try_grow("orders", 2), {POLICY_VIOLATION})
    expect_match("the error of produce", link.tool.error_text("produce", "orders", "value"), "mirror|policy")
    expect_same_records(source, destination, "orders")

    link.promote()
    expect("errors of DeleteRecords", destination.try_trim("orders", 5), set())
    destination.grow("orders", 2)
    link.expect_writable("orders")


def test_existing_local_topic_is_never_overwritten(link: Link, source: Source, destination: Site) -> None:
    for topic in ("orders", "clicks", "empty"):
        source.fill(topic, 2, {"retention.ms": "86400000"})
    source.commit("billing", "orders", [2, 2])
    destination.create_topic("empty")
    destination.create_topic("orders")
    destination.write("orders", 3, "local")
    before = destination.contents("orders"), destination.configs("orders")
    expect_match("the output of create", link.create(), "orders", "exists")
    expect_match("the warnings", "\n".join(link.sync()["warnings"]), "orders", "empty")
    expect("states", link.states(), {"clicks": "mirroring"})
    link.run("resume", "orders", "--truncate", code=REFUSED)
    link.promote()
    expect("the local topic", (destination.contents("orders"), destination.configs("orders")), before)
    expect("the empty topic", destination.ends("empty"), [0])
    expect("offsets for the local topic", destination.committed("billing", "orders"), [-1])
    link.expect_writable("orders", "empty")


def test_mirror_deleted_here_is_copied_again_only_after_resume(link: Link, source: Source, destination: Site) -> None:
    source.fill("orders")
    link.mirror()
    destination.delete_topic("orders")
    link.sync()
    expect("topics", destination.topics(), [])
    link.run("resume", "orders")
    link.sync()
    expect_same_records(source, destination, "orders")
    destination.delete_topic("orders")
    link.run("delete")
    expect("the source's records", source.ends("orders"), [10])


def test_source_is_only_read_and_gets_no_topic(link: Link, source: Source) -> None:
    for topic in ("orders", "gone"):
        source.fill(topic, 2)
    source.commit("billing", "orders", [3, 4])
    before = source.contents("orders"), source.contents("__consumer_offsets")
    link.mirror("--topics", "orders|gone|missing")
    source.delete_topic("gone")
    link.await_topic("gone", "stopped", "deleted")
    link.tool.run(*link.words("resume", "gone"))
    link.promote("orders")
    link.expect_writable("orders")
    link.promote("gone", "--failover")
    link.run("delete")
    assert wire.FETCH in source.proxy.requests
    expect("APIs that do not only read", set(source.proxy.requests) - READING_APIS, set())
    expect("the source's topics", source.topics(), ["orders"])
    expect("the source's records", (source.contents("orders"), source.contents("__consumer_offsets")), before)


def test_rate_limits_all_nodes_together_and_can_be_raised(link: Link, source: Source, destination: Site) -> None:
    rate, batch = 100_000, wire.batch(bytes(10_000)).encode()
    source.create_topic("orders", 3)
    for partition in range(3):
        source.append("orders", batch, partition)
    link.mirror("--rate", "100KB")
    began = time.monotonic()
    with wire.Connection(source.bootstrap) as connection:
        for number in range(1_500):
            expect("error of Produce", wire.produce(connection, "orders", batch, partition=number % 3)[0], 0)
    # A slow machine only copies less. The link may begin with a burst of a few seconds.
    await_value("the link has copied 600 KB", lambda: sum(destination.ends("orders")) >= 60, True)
    copied = sum(destination.ends("orders")) * len(batch)
    assert copied <= rate * (time.monotonic() - began + 3), f"{copied} bytes in {time.monotonic() - began:.1f} s"
    link.run("alter", "--rate", "50MB")
    link.sync()
    expect_same_records(source, destination, "orders")


def test_compacted_partition_without_room_in_responses_is_not_taken_for_a_gap(
    link: Link, source: Source, destination: Site
) -> None:
    source.create_topic("customers", 30, configs={"cleanup.policy": "compact"})
    for partition in range(30):
        source.append("customers", keyed_batch([("key", bytes(20_000))]), partition)
    # At this rate, each response has room for one batch.
    link.mirror("--rate", "200KB")
    expect_same_records(source, destination, "customers")


def test_retention_that_passes_the_fetch_position_moves_the_mirror_to_the_new_start(
    link: Link, source: Source, destination: Site
) -> None:
    source.fill("orders")
    link.mirror()
    source.proxy.cut()
    source.write("orders")
    source.configure("orders", {"retention.ms": "1"})
    await_value("the source's start", lambda: source.offset("orders", which=EARLIEST), 20)
    source.configure("orders", {"retention.ms": None})
    await_value("retention.ms", lambda: source.configs("orders")["retention.ms"] == "1", False)
    source.write("orders")
    source.proxy.restore()
    link.sync()
    expect_same_records(source, destination, "orders")
    await_same_replicas(source, destination, "orders")


def test_start_offsets_match_mid_batch_after_leader_changes_during_delete_records(
    link: Link, source: Source, destination: Site
) -> None:
    source.fill("orders")
    source.write("orders")
    link.mirror()
    # Kill the leader before it can see the new start, and then right after it has.
    for start, is_seen in ((3, False), (14, True)):
        leader = destination.leader("orders")
        if not is_seen:
            source.proxy.passes_fetches.clear()
        expect("errors of DeleteRecords", source.try_trim("orders", start), set())
        if is_seen:
            await_value("the mirror's start", lambda: destination.offset("orders", which=EARLIEST), start)
        leader.kill()
        source.proxy.passes_fetches.set()
        await_same_records(source, destination, "orders")
        destination.start_stopped_nodes()
    link.promote()
    destination.leader("orders").kill()
    expect_same_records(source, destination, "orders")


def test_new_mirror_starts_mid_batch_where_the_source_starts(link: Link, source: Source, destination: Site) -> None:
    for topic, start in (("orders", 14), ("emptied", 20)):
        source.fill(topic)
        source.write(topic)
        expect("errors of DeleteRecords", source.try_trim(topic, start), set())
    link.mirror()
    expect_same_records(source, destination, "orders", "emptied")
    link.promote()
    destination.crash()
    expect_same_records(source, destination, "orders", "emptied")
    link.expect_writable("orders", "emptied")


def test_key_deleted_while_the_link_is_paused_beyond_delete_retention_does_not_return(
    link: Link, source: Source, destination: Site
) -> None:
    def keys(site: Site) -> set[bytes]:
        latest = {record.key: record.value for record in site.records("customers")}
        return {key for key, value in latest.items() if value is not None}

    source.create_topic("customers", configs=COMPACTED | {"delete.retention.ms": "1000"})
    source.append("customers", keyed_batch([("deleted", b"1")]))
    source.append("customers", keyed_batch([("kept", b"1")]))
    link.mirror()
    source.proxy.cut()
    source.append("customers", keyed_batch([("deleted", None)]))
    compact(source, "customers", lambda: all(record.key != b"deleted" for record in source.records("customers")))
    source.proxy.restore()
    link.sync()
    expect("keys", keys(destination), keys(source))
    expect("the end", destination.ends("customers"), source.ends("customers"))
    destination.leader("customers").kill()
    expect("keys at the next leader", keys(destination), keys(source))


def test_restart_of_the_link_never_rewinds_a_group_that_has_moved(
    link: Link, source: Source, destination: Site
) -> None:
    source.fill("orders", 2)
    for group in ("moved", "stayed"):
        source.commit(group, "orders", [2, 2])
    link.mirror()
    destination.commit("moved", "orders", [8, 9])
    destination.crash()
    link.run("alter", "--rate", "50MB")
    for group in ("moved", "stayed"):
        source.commit(group, "orders", [4, 5])
    link.sync()
    expect("offsets", [destination.committed(group, "orders") for group in ("moved", "stayed")], [[8, 9], [4, 5]])
    link.promote()
    source.commit("stayed", "orders", [1, 1])
    link.sync()
    expect("offsets", [destination.committed(group, "orders") for group in ("moved", "stayed")], [[8, 9], [4, 5]])


def test_restart_of_the_link_never_rewinds_a_share_group_that_has_moved(
    link: Link, source: Source, destination: Site
) -> None:
    source.fill("jobs", 2)
    source.set_start_offsets("workers", "jobs", [2, 2])
    link.mirror()
    destination.set_start_offsets("workers", "jobs", [8, 9])
    destination.crash()
    link.sync()
    expect("start offsets", destination.start_offsets("workers", "jobs"), [8, 9])


def test_copied_offset_beyond_the_mirror_is_capped_so_lag_is_never_negative(
    link: Link, source: Source, destination: Site
) -> None:
    source.fill("orders")
    source.commit("billing", "orders", [2])
    link.mirror()
    source.proxy.passes_fetches.clear()
    source.write("orders")
    source.commit("billing", "orders", [17], leader_epoch=0)
    await_value("the offset has changed", lambda: destination.committed("billing", "orders") != [2], True)
    (entry,) = destination.commits("billing", "orders")
    expect("offset and leader epoch", (entry["CommittedOffset"], entry["CommittedLeaderEpoch"]), (10, -1))
    source.proxy.passes_fetches.set()
    await_value("the offset", lambda: destination.committed("billing", "orders"), [17])
