"""A link's memory with many partitions, and its effect on local producers."""

from __future__ import annotations

import select
import statistics
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import count, islice

import pytest
from link_site import Site
from link_source import Source
from link_tool import Link

import wire
from checks import expect

pytestmark = [
    pytest.mark.suite("link-load"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSite = Callable[..., Site]
MIB = 1 << 20
PARTITIONS_PER_TOPIC = 250


def write_all_partitions(source: Source, topic: str, batch: bytes) -> None:
    """Append a batch to every partition of a topic, with one request."""
    data = [{"Index": index, "Records": batch} for index in range(len(source.partitions(topic)))]
    source.demand(
        "Produce", 9, {"Acks": -1, "TimeoutMs": 60_000, "TopicData": [{"Name": topic, "PartitionData": data}]}
    )


def test_many_mirrored_partitions_stay_within_the_memory_setting(
    new_link: NewLink, source: Source, new_site: NewSite, is_long: bool
) -> None:
    memory_bytes, partitions = (256 * MIB, 5_000) if is_long else (128 * MIB, 500)
    # The backlog is twice the setting.
    batch = wire.batch(bytes(2 * memory_bytes // partitions // 4)).encode()
    topics = [f"wide-{number}" for number in range(partitions // PARTITIONS_PER_TOPIC)]
    for topic in topics:
        source.create_topic(topic, PARTITIONS_PER_TOPIC)
        for _ in range(4):
            write_all_partitions(source, topic, batch)
    destination = new_site({"memory.bytes": str(memory_bytes)})
    link = new_link(source, destination)
    link.mirror()
    for topic in topics:
        write_all_partitions(source, topic, wire.batch(b"last").encode())
    link.promote()

    peaks = [node.memory_bytes() for node in destination.nodes]
    print(f"# peak RSS {[peak // MIB for peak in peaks]} MiB of {memory_bytes // MIB}, with {partitions} partitions")
    assert max(peaks) <= memory_bytes
    listed = link.tool.json("topic", "list", "--timeout", "60s")["topics"]
    expect(
        "records",
        {topic["topic"]: topic["record_count"] for topic in listed},
        dict.fromkeys(topics, 5 * PARTITIONS_PER_TOPIC),
    )
    for topic, index in ((topics[0], 0), (topics[-1], PARTITIONS_PER_TOPIC - 1)):
        copies = [[it.without_epoch() for it in site.batches(topic, index)] for site in (destination, source)]
        expect(f"batches of {topic}-{index}", *copies)


def test_partitions_are_appended_on_several_threads_that_start_with_the_link(
    link: Link, source: Source, destination: Site
) -> None:
    def thread_count() -> int:
        return destination.nodes[0].thread_names().count("link-jobs")

    source.create_topic("wide", 60)
    write_all_partitions(source, "wide", wire.batch(bytes(100_000)).encode())
    expect("threads without a link", thread_count(), 0)
    link.mirror()
    assert thread_count() >= 2


class InterleavedProducer:
    """Keeps one Produce in flight, and measures its wait in the bytes that the link fetches meanwhile.

    The link's Fetch responses drive it, so a stall of the test process counts for nothing. It never delays the link.
    """

    def __init__(self, connection: wire.Connection, topic: str) -> None:
        self.connection = connection
        self.request = wire.produce_body(topic, wire.batch(bytes(100)).encode(), timeout_ms=60_000)
        self.lock = threading.Lock()
        self.is_finished = False
        # One entry for each request.
        self.waits_bytes: list[int] = []
        # The error code and base offset of each response.
        self.results: list[tuple[int, int]] = []
        self._send()

    def on_fetch_response(self, response: bytes) -> bytes:
        with self.lock:
            if not self.is_finished:
                if self._has_response():
                    self._receive()
                    self._send()
                self.waits_bytes[-1] += len(response)
        return response

    def finish(self) -> None:
        """Wait for the last response."""
        with self.lock:
            self.is_finished = True
            self._receive()

    def _has_response(self) -> bool:
        poll = select.poll()
        poll.register(self.connection.socket, select.POLLIN)
        return bool(poll.poll(0))

    def _send(self) -> None:
        self.connection.send(wire.PRODUCE, 7, self.request)
        self.waits_bytes.append(0)

    def _receive(self) -> None:
        reader = self.connection.receive()
        reader.i32(), reader.i32(), reader.string(), reader.i32(), reader.i32()
        self.results.append((reader.i16(), reader.i64()))


def test_local_producers_are_served_during_catch_up(new_link: NewLink, source: Source, new_site: NewSite) -> None:
    """No Produce waits while the link fetches half of its backlog.

    Both topics have the same replicas, so a node that stalls delays both. The link runs at most about 16 MiB and one
    response ahead of a follower, and the setting keeps that response from growing.
    """
    destination = new_site({"replica.fetch.response.max.bytes": str(10 * MIB)})
    link = new_link(source, destination)
    batch, rounds = wire.batch(bytes(250_000)).encode(), 400
    source.create_topic("backlog")
    for _ in range(rounds):
        write_all_partitions(source, "backlog", batch)
    source.proxy.passes_fetches.clear()
    link.create()
    leader = destination.leader("backlog")
    destination.create_topic("local", replicas=destination.partitions("backlog")[0]["ReplicaNodes"])
    # After this, the followers fetch the new topic.
    destination.append("local")

    with wire.Connection(leader.bootstrap) as connection:
        producer = InterleavedProducer(connection, "local")
        source.proxy.rewrite = producer.on_fetch_response
        source.proxy.passes_fetches.set()
        link.sync()
        producer.finish()
    waits_bytes, backlog_bytes = producer.waits_bytes, rounds * len(batch)
    print(f"# MiB fetched during each Produce: {[wait // MIB for wait in waits_bytes]}")
    expect("the end of the mirror", destination.ends("backlog"), [rounds])
    expect("errors and offsets of Produce", producer.results, [(0, 1 + at) for at in range(len(waits_bytes))])
    assert sum(waits_bytes) >= backlog_bytes, "the producer missed a part of the catch-up"
    assert max(waits_bytes) < backlog_bytes / 2, "a Produce waited for the catch-up"


@pytest.mark.long
def test_local_latency_during_catch_up_is_reported(link: Link, source: Source, destination: Site) -> None:
    """Reports the ratio of the p99 latencies, which only an idle machine with a release build can judge."""
    batch, rounds = wire.batch(bytes(250_000)).encode(), 600
    source.create_topic("backlog", 3)
    for _ in range(rounds):
        write_all_partitions(source, "backlog", batch)
    destination.create_topic("local")
    record, offsets = wire.batch(bytes(100)).encode(), count()

    with wire.Connection(destination.leader("local").bootstrap) as connection:

        def latency_ms() -> float:
            time.sleep(0.002)
            began = time.monotonic()
            result = wire.produce(connection, "local", record, timeout_ms=60_000)
            expect("error and offset of Produce", result, (0, next(offsets)))
            return (time.monotonic() - began) * 1000

        idle = list(islice(iter(latency_ms, None), 300))
        # The proxy runs in this process, and would delay the producer.
        link.run("create", "--source", source.bootstrap)
        with ThreadPoolExecutor() as pool:
            catch_up = pool.submit(link.sync)
            busy = [latency_ms(), latency_ms()]
            while not catch_up.done():
                busy.append(latency_ms())
    expect("the lag", catch_up.result()["topics"][0]["lag_records"], 0)
    expect("the ends", destination.ends("backlog"), [rounds] * 3)
    before, during = (statistics.quantiles(it, n=100, method="inclusive")[-1] for it in (idle, busy))
    print(
        f"# p99 {before:.1f} ms idle, {during:.1f} ms for {len(busy)} records during catch-up: {during / before:.1f}x"
    )
