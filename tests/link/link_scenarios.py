"""Scenarios that run with Chronik and with Apache Kafka as the source. Each links only its own topics."""

from __future__ import annotations

import time
from collections.abc import Callable
from itertools import count, pairwise

from link_load import GroupReader, read_committed
from link_site import (
    EARLIEST,
    Site,
    Transaction,
    await_same_replicas,
    await_value,
    expect_same_records,
    keyed_batch,
    until_successful,
)
from link_tool import Link

import wire
from checks import expect

COMPACTED = {"cleanup.policy": "compact", "segment.ms": "100", "min.cleanable.dirty.ratio": "0.01"}
MONTH_MS = 30 * 86_400_000


def compact(site: Site, topic: str, is_done: Callable[[], bool]) -> None:
    """Append records, which roll the segment of a `COMPACTED` topic, until the cleaner has done its work."""
    # The keys are unique, so that later passes of the cleaner change nothing.
    keys = (f"filler-{number}" for number in count())

    def attempt() -> None:
        time.sleep(0.2)
        site.append(topic, keyed_batch([(next(keys), b"")]))
        assert is_done(), f"{topic} is not compacted"

    until_successful(attempt)


def topics_partitions_and_configs_follow(link: Link, topic: str) -> None:
    source, destination, later = link.source, link.destination, f"{topic}-later"
    configs = {"retention.ms": "86400000", "max.message.bytes": "3000000", "message.timestamp.type": "LogAppendTime"}
    source.fill(topic, 2, configs)
    source.append(topic, wire.batch(bytes(2_000_000)).encode())
    link.mirror("--topics", f"{topic}.*")
    expect("configs", {name: destination.configs(topic)[name] for name in configs}, configs)
    assert destination.topic_id(topic) != source.topic_id(topic), "a mirror has a topic id of its own"
    expect("the local replication factor", {len(it["ReplicaNodes"]) for it in destination.partitions(topic)}, {3})

    source.fill(later, 3)
    source.grow(topic, 4)
    source.write(topic)
    source.configure(topic, {"retention.ms": "172800000", "message.timestamp.type": None, "segment.ms": "7200000"})
    await_value("the source's config", lambda: source.configs(topic)["segment.ms"], "7200000")
    link.sync()
    expect_same_records(source, destination, topic, later)
    changed = [destination.configs(topic)[name] for name in ("retention.ms", "message.timestamp.type", "segment.ms")]
    expect("changed, removed and added configs", changed, ["172800000", "CreateTime", "7200000"])


def transactions_are_copied(link: Link, topic: str) -> None:
    source, destination = link.source, link.destination
    source.create_topic(topic)
    Transaction(source, topic, name=f"{topic}-aborted").end(commits=False)
    Transaction(source, topic, name=f"{topic}-committed").end()
    still_open = Transaction(source, topic, name=f"{topic}-open")
    source.append(topic, wire.batch(b"plain").encode())
    link.mirror("--topics", topic)
    expect_same_records(source, destination, topic)
    visible = {(0, 2): f"{topic}-committed".encode()}
    expect("the last stable offset", destination.offset(topic, is_committed=True), 4)
    expect("committed records", read_committed(destination, topic), visible)

    destination.leader(topic).kill()
    still_open.end(commits=False)
    destination.start_stopped_nodes()
    link.sync()
    expect_same_records(source, destination, topic)
    expect("committed records", read_committed(destination, topic), visible | {(0, 5): b"plain"})


def group_offsets_follow(link: Link, topic: str, protocol: str) -> None:
    source, destination = link.source, link.destination
    source.fill(topic, 2)
    source.commit(f"{topic}-tool", topic, [3, 4], metadata="checkpoint 7")
    link.mirror("--topics", topic, "--groups", f"{topic}.*")
    copied = [(it["CommittedOffset"], it["Metadata"]) for it in destination.commits(f"{topic}-tool", topic)]
    expect("offsets and metadata", copied, [(3, "checkpoint 7"), (4, "checkpoint 7")])

    with GroupReader(source, f"{topic}-readers", topic, protocol) as before:
        before.await_positions([10, 10])
        await_value(
            "offsets while the group has a member", lambda: destination.committed(before.group, topic), [10, 10]
        )
    source.write(topic)
    link.promote()
    destination.write(topic)
    with GroupReader(destination, before.group, topic, protocol) as after:
        after.await_positions([30, 30])
    expect("offsets read after the move", after.offsets, {0: list(range(10, 30)), 1: list(range(10, 30))})


def share_start_offsets_follow(link: Link, topic: str) -> None:
    source, destination, group = link.source, link.destination, f"{topic}-workers"

    source.fill(topic, 2)
    source.set_start_offsets(group, topic, [3, 4])
    link.mirror("--topics", topic, "--groups", group)
    expect("start offsets", destination.start_offsets(group, topic), [3, 4])
    source.set_start_offsets(group, topic, [6, 10])
    link.promote()
    expect("start offsets", destination.start_offsets(group, topic), [6, 10])


def compacted_topic_is_copied(link: Link, topic: str, policy: str) -> None:
    """The topic has the cleanup `policy` once it is compacted. The destination's own cleaner must be off."""
    source, destination = link.source, link.destination
    source.create_topic(topic, configs=COMPACTED)
    source.append(topic, keyed_batch([("first", b"1"), ("replaced", b"1"), ("second", b"1"), ("replaced", b"2")]))
    for value in (b"3", b"4"):
        source.append(topic, keyed_batch([("replaced", value)]))
    compact(source, topic, lambda: [record.key for record in source.records(topic)].count(b"replaced") == 1)
    source.configure(topic, {"cleanup.policy": policy, "segment.ms": str(MONTH_MS)})
    await_value("the source's config", lambda: source.configs(topic)["segment.ms"], str(MONTH_MS))
    source.append(topic, keyed_batch([("last", b"1")]))
    batches = source.batches(topic)
    assert any(batch.record_count < len(batch.offsets) for batch in batches), "no batch is shortened"
    assert any(one.offsets.stop < other.offsets.start for one, other in pairwise(batches)), "the log has no gap"

    link.mirror("--topics", topic)
    expect_same_records(source, destination, topic)
    await_same_replicas(source, destination, topic)
    destination.crash()
    source.append(topic, keyed_batch([("after the kill", b"1")]))
    link.promote()
    link.run("delete")
    destination.crash()
    expect_same_records(source, destination, topic)
    await_same_replicas(source, destination, topic)
    link.expect_writable(topic)


def unlimited_default_retention_holds(link: Link, topic: str) -> None:
    """The source's `log.retention.ms` must be -1, and the destination must check retention often."""
    source, destination = link.source, link.destination
    then_ms = int(time.time() * 1000) - MONTH_MS
    old = wire.batch(b"old", base_timestamp_ms=then_ms, max_timestamp_ms=then_ms).encode()
    source.create_topic(topic)
    source.append(topic, old)
    link.mirror("--topics", topic)
    expect("retention.ms", destination.configs(topic)["retention.ms"], "-1")
    link.promote()
    # The local default deletes the same record in another topic.
    destination.create_topic("local")
    destination.append("local", old)
    await_value("the start of the local topic", lambda: destination.offset("local", which=EARLIEST), 1)
    expect_same_records(source, destination, topic)
