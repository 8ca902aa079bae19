"""A node's peak memory stays within `memory.bytes`, whatever its consumers read."""

from __future__ import annotations

import random
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from brokers import Error
from remote_site import Site
from remote_storage import S3Prefix
from remote_topic import MIB, TIERED, UNTIERED, RemoteTopic, fetch
from s3_server import S3Server

from cluster import eventually

pytestmark = [
    pytest.mark.suite("remote-lifecycle", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

MEMORY_BYTES = 256 * MIB
CONSUMERS, PARTITIONS = 200, 4


def start_node(new_site: Callable[..., Site], s3: S3Server) -> tuple[Site, RemoteTopic]:
    """Start a node that reaches the S3 server directly, and create a tiered topic."""
    site = new_site(1, S3Prefix(s3, s3.port), {"memory.bytes": str(MEMORY_BYTES)}).start()
    return site, site.new_topic(TIERED, partitions=PARTITIONS)


def fill(topic: RemoteTopic, mebibytes: int) -> list[int]:
    """Add records to all partitions, and return their local start offsets after eviction."""
    for partition in topic.partitions:
        topic.write_bulk(mebibytes // PARTITIONS, partition)
    return [topic.await_evicted(partition, timeout_s=600) for partition in topic.partitions]


def seek_randomly(topic: RemoteTopic, local_starts: list[int], seed: int, count: int) -> None:
    """Fetch from random remote offsets on one connection, each until it returns its batch."""
    choices = random.Random(seed)
    with topic.brokers.connect() as channel:
        for _ in range(count):
            partition = choices.randrange(PARTITIONS)
            offset = choices.randrange(local_starts[partition])

            def has_batch(partition: int = partition, offset: int = offset) -> bool:
                (fetched,) = fetch(channel, {(topic.name, partition): offset}).values()
                base_offset = int.from_bytes((fetched["Records"] or b"")[:8])
                # A batch of `write_bulk` has 128 records.
                if fetched["ErrorCode"] != Error.NONE or (fetched["Records"] and base_offset != offset - offset % 128):
                    raise RuntimeError(f"offset {offset}: error {fetched['ErrorCode']}, base offset {base_offset}")
                return bool(fetched["Records"])

            eventually(f"consumer {seed} reads offset {offset}", has_batch, timeout_s=300)


def test_200_consumers_seeking_at_random_stay_within_memory_at_ten_times_the_data(
    new_site: Callable[..., Site], s3: S3Server, is_long: bool
) -> None:
    """Redpanda issues 6549 and 7042"""
    site, topic = start_node(new_site, s3)
    mebibytes, seeks = (300, 20) if is_long else (32, 2)
    for added in (mebibytes, 9 * mebibytes):
        local_starts = fill(topic, added)
        with ThreadPoolExecutor(CONSUMERS) as pool:
            for consumer in [pool.submit(seek_randomly, topic, local_starts, it, seeks) for it in range(CONSUMERS)]:
                consumer.result()
        peak_bytes = site.node(1).memory_bytes()
        print(f"peak memory after {added} MiB more: {peak_bytes // MIB} of {MEMORY_BYTES // MIB} MiB")
        assert peak_bytes <= MEMORY_BYTES


def test_remote_partitions_fetched_with_an_idle_local_one_leak_no_memory(
    new_site: Callable[..., Site], s3: S3Server
) -> None:
    """KAFKA-19763"""
    site, topic = start_node(new_site, s3)
    fill(topic, 12)
    offsets = {(topic.name, partition): 0 for partition in topic.partitions} | {(site.new_topic(UNTIERED).name, 0): 0}
    received_bytes = 0
    with site.connect() as channel:

        def has_read_enough() -> bool:
            nonlocal received_bytes
            received_bytes += sum(len(it["Records"] or b"") for it in fetch(channel, offsets).values())
            return received_bytes > 2 * MEMORY_BYTES

        eventually("the consumer reads twice the node's memory", has_read_enough, timeout_s=300)
    assert site.node(1).memory_bytes() <= MEMORY_BYTES
