"""Offsets mean the same after a move: with the source's leader epochs, in old message formats and in a bucket."""

from __future__ import annotations

import subprocess
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from cli_tool import LONG_TIMEOUTS
from confluent_kafka import Consumer, TopicPartition
from link_load import QUIET
from link_old_kafka import imitate
from link_site import TIMEOUT_S, Site, await_value, keyed_batch, until_successful
from link_source import Source
from link_tool import Link

from checks import expect
from kafka_tools import JAVA

pytestmark = [
    pytest.mark.suite("link-behavior", processes=6),
    pytest.mark.full,
    pytest.mark.needs("kafka", "openssl"),
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSource = Callable[..., Source]


def epoch_of(site: Site) -> int:
    return site.partitions("orders")[0]["LeaderEpoch"]


def epoch_end(site: Site, epoch: int) -> int:
    request = {"Topics": [{"Topic": "orders", "Partitions": [{"LeaderEpoch": epoch}]}]}
    response = until_successful(lambda: site.demand("OffsetForLeaderEpoch", 4, request, site.leader_address("orders")))
    return response["Topics"][0]["Partitions"][0]["EndOffset"]


def expect_continues(site: Site, offset: int, epoch: int) -> None:
    """Check that a position is no truncation, for librdkafka and for a client that validates it in Fetch."""
    assert offset <= epoch_end(site, epoch) and epoch <= epoch_of(site)
    site.commit("billing", "orders", [offset], leader_epoch=epoch)
    settings = {"bootstrap.servers": site.bootstrap, "group.id": "billing", "enable.auto.commit": False}
    for position in (TopicPartition("orders", 0, offset, leader_epoch=epoch), TopicPartition("orders", 0)):
        with closing(Consumer(settings | QUIET | {"auto.offset.reset": "earliest"})) as consumer:
            consumer.assign([position])
            record = consumer.poll(TIMEOUT_S)
            assert record is not None
            expect("the first record", (record.error(), record.offset()), (None, offset))
    wanted = {"FetchOffset": offset, "LastFetchedEpoch": epoch, "PartitionMaxBytes": 1}
    request = {"Topics": [{"Topic": "orders", "Partitions": [wanted]}]}
    response = site.demand("Fetch", 12, request, site.leader_address("orders"))
    expect("the divergence", response["Responses"][0]["Partitions"][0].get("DivergingEpoch"), None)


def test_source_epoch_is_no_truncation_after_local_elections(
    link: Link, source: Source, destination: Site, kafka_libs: Path
) -> None:
    source.fill("orders")
    link.mirror()
    local = epoch_of(destination)
    destination.leader("orders").stop()
    source.write("orders")
    link.sync()
    expect_continues(destination, 15, 0)
    link.promote()
    link.run("delete")
    destination.write("orders")
    expect_continues(destination, 15, 0)
    expect("ends of a source epoch and a local one", [epoch_end(destination, it) for it in (0, local)], [20, 10])
    program = [*JAVA, "-cp", f"{kafka_libs}/*", str(Path(__file__).with_name("SeekWithEpoch.java"))]
    printed = subprocess.check_output([*program, destination.bootstrap, "orders", "15", "0"], text=True)
    expect("the first offset of Java", printed.split()[-1], "15")


def test_higher_source_epoch_is_no_truncation_in_a_failback(new_link: NewLink, new_source: NewSource) -> None:
    primary, standby = new_source(), new_source()
    primary.fill("orders")
    there, back = new_link(primary, standby), new_link(standby, primary)
    there.mirror()
    there.promote("--failover")
    standby.write("orders")
    expect("the end for a client that has read lost records", epoch_end(standby, 0), 10)
    primary.delete_topic("orders")
    back.mirror()
    expect_continues(primary, 15, epoch_of(standby))
    back.promote("--failover")
    expect_continues(primary, 15, epoch_of(standby))
    expect_continues(primary, 5, 0)


@pytest.mark.parametrize("is_promoted", [False, True], ids=["mirror", "promoted"])
def test_tiered_mirror_follows_delete_records_and_keeps_source_epochs_in_a_restore(
    new_link: NewLink, new_source: NewSource, source: Source, tmp_path: Path, is_promoted: bool
) -> None:
    bucket = {"remote.storage.url": f"file://{tmp_path}", "remote.upload.interval.ms": "300"}
    bucket["remote.log.manager.task.interval.ms"] = "200"
    destination = new_source(configs=bucket)
    source.fill("orders")
    link = new_link(source, destination)
    link.mirror()
    destination.configure("orders", {"remote.storage.enable": "true", "local.retention.ms": "1", "segment.ms": "1"})
    source.write("orders")
    first_segment = destination.node.data_dir / "orders-0" / f"{0:020}.log"
    await_value("the first segment is local", first_segment.exists, False)
    expect("errors of DeleteRecords", source.try_trim("orders", 7), set())
    await_value("the start", lambda: destination.starts("orders"), [7])
    link.sync()
    if is_promoted:
        link.promote()
    expect_continues(destination, 15, 0)

    cluster_id = destination.metadata()["ClusterId"]
    destination.tool.text("remote", "flush", *LONG_TIMEOUTS)
    destination.node.stop()
    restored = new_source(configs=bucket | {"restore": cluster_id})
    expect("the next offset", restored.append("orders"), 20)
    expect(
        "the start, and the end of the source's epoch", (restored.starts("orders"), epoch_end(restored, 0)), ([7], 20)
    )
    expect_continues(restored, 15, 0)


def test_old_message_formats_are_converted_at_their_offsets(
    new_link: NewLink, new_source: NewSource, source: Source
) -> None:
    imitate(source, "2.1")
    destination = new_source()
    source.create_topic("orders", configs={"cleanup.policy": "compact"})
    for magic in (0, 1):
        for codec in range(4):
            name = f"old {magic} {codec}"
            source.append("orders", keyed_batch([(f"before {name}", b"new")]))
            source.append("orders", keyed_batch([(name, name.encode()), (f"{name} a", None), (f"{name} b", b"")]))
    link = new_link(source, destination)
    link.mirror()
    # The converted last batch must be recognized at the source.
    destination.crash()
    link.promote()
    copies, originals = destination.records("orders"), source.records("orders")
    for copy, original in zip(copies, originals, strict=True):
        timestamp = -1 if original.key.startswith(b"old 0") else original.timestamp
        expected = original.offset, original.key, original.value, timestamp
        expect("record", (copy.offset, copy.key, copy.value, copy.timestamp), expected)
