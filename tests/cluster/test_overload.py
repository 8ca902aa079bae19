"""Overload causes only backpressure: slow consumers, produce bursts, few open files and little memory.

Run these tests one at a time, since each one loads the machine. `--long` runs them at full size.
"""

from __future__ import annotations

import contextlib
import gzip
import re
import signal
import socket
import ssl
import struct
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import cache, partial
from pathlib import Path

import pytest
from ports import free_port

import security
import wire
from checks import expect
from cluster import CLUSTERS_IN, Cluster, Node, eventually, metadata
from daemon import Chronik
from security import metric

pytestmark = [
    pytest.mark.suite("cluster-overload"),
    pytest.mark.full,
    pytest.mark.needs("openssl"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

MB, MIB = 1_000_000, 1 << 20
HEARTBEAT = 12
GZIP = 1
FETCH_BYTES = 50 * MB
# A slow consumer reads this much ten times a second.
SLOW_READ_BYTES = MB // 10
# Far above any normal latency, and below the 50 s that a slow consumer needs for one response.
BLOCKED_S = 20.0


class Limited(Chronik):
    """A single node under a process limit, such as `--nofile=1024`."""

    limit = ""

    def command(self) -> list[str]:
        return ["prlimit", self.limit, *super().command()] if self.limit else super().command()


@contextlib.contextmanager
def single_node(binary: Path, limit: str = "", settings: dict[str, str] | None = None) -> Iterator[Chronik]:
    """Run a single node with an HTTP port."""
    with tempfile.TemporaryDirectory(prefix="chronik-overload-", dir=CLUSTERS_IN) as directory:
        node = Limited(binary, Path(directory) / "data")
        node.limit = limit
        node.settings |= {"CHRONIK_HTTP_PORT": str(free_port()), **(settings or {})}
        node.spawn()
        try:
            security.await_ready(node)
            yield node
            expect("the node runs", node.alive(), True)
        except Exception:
            print(node.log_tail(), flush=True)
            raise
        finally:
            node.kill()


@contextlib.contextmanager
def three_nodes(binary: Path, settings: dict[str, str] | None = None) -> Iterator[Cluster]:
    """Run a cluster whose nodes have HTTP ports."""
    with Cluster(binary, settings=settings) as cluster:
        for node in cluster.nodes:
            node.settings["CHRONIK_HTTP_PORT"] = str(free_port())
        cluster.start()
        yield cluster


@cache
def batch_of(size: int) -> bytes:
    """Return a batch of one record whose value has this size."""
    return wire.batch(bytes(size)).encode()


def create_topic(connection: wire.Connection, topic: str, partitions: int, replicas: list[int]) -> None:
    """Create a topic whose partitions all have these replicas, and wait until the first of them leads all."""
    nodes = wire.array(*map(wire.i32, replicas))
    assignment = wire.array(*[wire.i32(index) + nodes for index in range(partitions)])
    wanted = wire.string(topic) + wire.i32(-1) + wire.i16(-1) + assignment + wire.array()
    reader = connection.request(wire.CREATE_TOPICS, 2, wire.array(wanted) + wire.i32(60_000) + wire.i8(0))
    reader.i32(), reader.i32(), reader.string()
    expect(f"create {topic}", reader.i16(), 0)

    def is_ready() -> bool:
        states = {(found.leader, len(found.isr)) for found in metadata(connection, [topic]).topics[topic]}
        return states == {(replicas[0], len(replicas))}

    eventually(f"{topic} has its leader and ISR", is_ready)


def send_produce(connection: wire.Connection, topic: str, partitions: Iterable[int], size: int) -> None:
    """Send Produce v7 with acks=all and one batch for each partition."""
    batch = batch_of(size)
    data = wire.array(*[wire.i32(index) + wire.i32(len(batch)) + batch for index in partitions])
    head = wire.string(None) + wire.i16(-1) + wire.i32(30_000)
    connection.send(wire.PRODUCE, 7, head + wire.array(wire.string(topic) + data))


def produce_errors(connection: wire.Connection) -> Counter[int]:
    """Return the error codes in the next produce response, without the successes."""
    reader = connection.receive()
    reader.i32(), reader.i32(), reader.string()
    errors = Counter[int]()
    for _ in range(reader.i32()):
        reader.i32()
        if code := reader.i16():
            errors[code] += 1
        reader.take(24)
    return errors


def fill(connection: wire.Connection, topic: str, partitions: int, size: int) -> None:
    """Append one batch to each partition, in requests of about 1 MB."""
    step = max(1, MB // len(batch_of(size)))
    for first in range(0, partitions, step):
        send_produce(connection, topic, range(first, min(first + step, partitions)), size)
        expect(f"errors of a produce to {topic}", produce_errors(connection), Counter())


def send_fetch(connection: wire.Connection, topic: str, partitions: int, offset: int = 0) -> None:
    """Send Fetch v4 for all partitions, up to 1 MiB of each."""
    wanted = wire.array(*[wire.i32(index) + wire.i64(offset) + wire.i32(MIB) for index in range(partitions)])
    head = wire.i32(-1) + wire.i32(0) + wire.i32(1) + wire.i32(50 * MIB) + wire.i8(0)
    connection.send(wire.FETCH, 4, head + wire.array(wire.string(topic) + wanted))


def receive(connection: wire.Connection, data: bytearray, size: int) -> None:
    """Read until `data` has this size."""
    while len(data) < size:
        part = connection.socket.recv(min(MIB, size - len(data)))
        if not part:
            raise wire.Closed
        data += part


def fetch_outcomes(connection: wire.Connection, size: int, received: bytes = b"") -> Counter[str]:
    """Read the rest of a fetch response, and count its partitions by outcome. Batches have values of `size` bytes."""
    data = bytearray(received)
    receive(connection, data, 4)
    receive(connection, data, 4 + int.from_bytes(data[:4], "big"))
    reader = wire.Reader(bytes(data))
    reader.take(16), reader.string()
    outcomes = Counter[str]()
    for _ in range(reader.i32()):
        reader.i32()
        code = reader.i16()
        reader.take(20)
        records = reader.take(max(0, reader.i32()))
        # The broker sets the base offset and the leader epoch, in the first 16 bytes.
        is_intact = records[16:] == batch_of(size)[16:]
        outcomes[f"error {code}" if code else "intact" if is_intact else f"{len(records)} other bytes"] += 1
    return outcomes


class SlowConsumers:
    """Consumers that read at 1 MB/s. Every fourth stops after its first bytes."""

    def __init__(self, connect: Callable[[], wire.Connection]) -> None:
        self.connect = connect
        self.connections: list[wire.Connection] = []
        # The bytes that the first consumer has read.
        self.received = bytearray()
        self.ended = threading.Event()
        self.pool = ThreadPoolExecutor(1)
        self.reading = self.pool.submit(self.read)

    def __enter__(self) -> SlowConsumers:
        return self

    def __exit__(self, *_: object) -> None:
        self.ended.set()
        self.pool.shutdown()
        for connection in self.connections:
            connection.socket.close()

    def add(self, topic: str, partitions: int, offset: int) -> None:
        """Start another consumer, and wait until its response begins."""
        connection = self.connect()
        connection.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 2 * SLOW_READ_BYTES)
        send_fetch(connection, topic, partitions, offset)
        receive(connection, bytearray() if self.connections else self.received, 4)
        self.connections.append(connection)

    def read(self) -> None:
        read_bytes = Counter[int]()
        while not self.ended.wait(0.1):
            for number, connection in enumerate(self.connections[:]):
                # On a slow machine a response would end before the test.
                if number % 4 != 3 and read_bytes[number] < FETCH_BYTES // 2:
                    read_bytes[number] += SLOW_READ_BYTES
                    data = self.received if number == 0 else bytearray()
                    receive(connection, data, len(data) + SLOW_READ_BYTES)

    def finish_first(self, size: int) -> Counter[str]:
        """Stop reading slowly, and read the first consumer's response to its end."""
        self.ended.set()
        self.reading.result()
        return fetch_outcomes(self.connections[0], size, bytes(self.received))


def serve_beside_slow_consumers(
    is_long: bool, node: Chronik, connect: Callable[[], wire.Connection], replicas: list[int]
) -> None:
    """Slow consumers each fetch 50 MB, in groups that read different recent records, while other clients work."""
    count, generations = (200, 8) if is_long else (24, 3)
    partitions = FETCH_BYTES // MB
    with connect() as client, SlowConsumers(connect) as consumers:
        create_topic(client, "slow", partitions, replicas[:1])
        create_topic(client, "other", 1, replicas)
        for generation in range(generations):
            fill(client, "slow", partitions, MB)
            for _ in range(count // generations):
                consumers.add("slow", partitions, generation)
        for offset in range(20):
            fill(client, "other", 1, MB)
            send_fetch(client, "other", 1, offset)
            expect("a fast consumer", fetch_outcomes(client, MB), Counter(intact=1))
            expect("the ISR", sorted(metadata(client, ["other"]).topics["other"][0].isr), sorted(replicas))
            client.request(HEARTBEAT, 0, wire.string("group") + wire.i32(1) + wire.string("member"))
            expect("connections that wait for memory", metric(node, "chronik_request_memory_waiting"), 0)
        expect("responses are still unsent", metric(node, "chronik_response_memory_bytes") > 0, True)
        expect("a slow consumer", consumers.finish_first(MB), Counter(intact=partitions))
    eventually("the memory is released", lambda: metric(node, "chronik_response_memory_bytes") == 0)
    print(f"# peak RSS {node.memory_bytes() // MIB} MiB with {count} slow consumers", flush=True)


def test_slow_consumers_block_no_other_client(binary: Path, is_long: bool) -> None:
    with three_nodes(binary) as cluster:
        node = cluster.nodes[0]
        serve_beside_slow_consumers(is_long, node, partial(node.connect, BLOCKED_S), [1, 2, 3])


def test_slow_consumers_over_tls_stay_within_the_memory_setting(binary: Path, is_long: bool) -> None:
    memory_bytes = 128 * MIB
    with security.certificate_authority("server") as directory:
        context = ssl.create_default_context(cafile=directory / "ca.pem")
        settings = {"CHRONIK_MEMORY_BYTES": str(memory_bytes), **security.tls_settings(directory)}
        with single_node(binary, settings=settings) as node:

            def connect() -> wire.Connection:
                connection = wire.Connection(node.bootstrap, BLOCKED_S)
                connection.socket = context.wrap_socket(connection.socket, server_hostname="localhost")
                return connection

            serve_beside_slow_consumers(is_long, node, connect, [1])
            expect("the setting", metric(node, "chronik_memory_budget_bytes"), memory_bytes)
            expect("peak RSS is within the setting", node.memory_bytes() <= memory_bytes, True)


def burst(node: Chronik, topic: str, partitions: int, shape: tuple[int, int, int]) -> Counter[int]:
    """Run producers that pipeline five requests each. `shape` is producers, batches per request, and batch size."""
    producers, batches, size = shape

    def produce(number: int) -> Counter[int]:
        with wire.Connection(node.bootstrap) as connection:
            for request in range(5):
                first = (number * 5 + request) * batches
                send_produce(connection, topic, [(first + at) % partitions for at in range(batches)], size)
            return sum((produce_errors(connection) for _ in range(5)), Counter())

    batch_of(size)
    with ThreadPoolExecutor(producers) as pool:
        return sum(pool.map(produce, range(producers)), Counter())


@contextlib.contextmanager
def paused_briefly(node: Node) -> Iterator[None]:
    """Stop a node for the first 0.7 s of the block, which is too short to fence it."""
    assert node.process is not None
    node.pause()
    timer = threading.Timer(0.7, node.process.send_signal, [signal.SIGCONT])
    timer.start()
    try:
        yield
    finally:
        timer.join()


@pytest.mark.failure_detection
def test_produce_burst_causes_no_error_and_no_isr_change(binary: Path, is_long: bool) -> None:
    partitions, scale = 720, 1 if is_long else 16
    budget = str(256 * MIB // scale)
    settings = {"CHRONIK_QUEUED_MAX_REQUEST_BYTES": budget, "CHRONIK_SOCKET_REQUEST_MAX_BYTES": budget}
    with three_nodes(binary, None if is_long else settings) as cluster:
        leader, (follower, other) = cluster.leader(), cluster.followers()
        with leader.connect() as client:
            create_topic(client, "burst", partitions, [leader.node_id, follower.node_id, other.node_id])
        started = time.monotonic()
        with paused_briefly(follower):
            errors = burst(leader, "burst", partitions, (120, 20, MB // 20 // scale))
        print(
            f"# the burst took {time.monotonic() - started:.1f} s, peak RSS {leader.memory_bytes() // MIB} MiB",
            flush=True,
        )
        expect("produce errors", errors, Counter())
        for node in cluster.nodes:
            shrinks = re.findall(r"^\w+_isrshrinks\w* (.*)", security.page(node, "/metrics"), re.MULTILINE)
            expect(f"ISR shrinks on node {node.node_id}", [float(count) for count in shrinks], [0])


def test_mixed_load_stays_within_the_memory_setting(binary: Path, is_long: bool) -> None:
    memory_bytes, partitions, consumer_count = (512 * MIB, 10_000, 40) if is_long else (128 * MIB, 500, 20)
    with three_nodes(binary, {"CHRONIK_MEMORY_BYTES": str(memory_bytes)}) as cluster:
        node = cluster.nodes[0]
        with node.connect(wire.TIMEOUT_S) as client, SlowConsumers(node.connect) as consumers:
            create_topic(client, "wide", partitions, [1, 2, 3])
            fill(client, "wide", partitions, FETCH_BYTES // partitions)
            for _ in range(consumer_count):
                consumers.add("wide", partitions, 0)
            producers = 120 if is_long else 30
            expect("produce errors", burst(node, "wide", partitions, (producers, 20, MB // 20)), Counter())
            expect("the last partition", wire.fetch(client, "wide", partitions - 1)[0], 0)
        peaks = [each.memory_bytes() for each in cluster.nodes]
        print(f"# peak RSS {[peak // MIB for peak in peaks]} MiB of {memory_bytes // MIB}", flush=True)
        expect("peak RSS is within the setting", max(peaks) <= memory_bytes, True)


def fetch_old_records(binary: Path, partitions: int, open_files: int) -> None:
    """Write to all partitions, restart, and read all of them in one fetch while another response is unread."""
    size = 8 * MB // partitions
    with single_node(binary, f"--nofile={open_files}") as node:
        with wire.Connection(node.bootstrap) as client:
            create_topic(client, "wide", partitions, [1])
            fill(client, "wide", partitions, size)
        expect("the exit code", node.stop(), 0)
        node.start()
        with wire.Connection(node.bootstrap) as stalled, wire.Connection(node.bootstrap) as client:
            eventually("the last partition is served", lambda: wire.fetch(client, "wide", partitions - 1)[0] == 0)
            send_fetch(stalled, "wide", partitions)
            received = stalled.socket.recv(1)
            send_fetch(client, "wide", partitions)
            expect("the fetch", fetch_outcomes(client, size), Counter(intact=partitions))
            expect("the stalled fetch", fetch_outcomes(stalled, size, received), Counter(intact=partitions))
        expect("a lack of files is logged", "Too many open files" in node.log_path.read_text(), False)


def test_one_fetch_reads_more_partitions_than_files_may_be_open(binary: Path, is_long: bool) -> None:
    fetch_old_records(binary, *((3_000, 1_024) if is_long else (600, 512)))


@pytest.mark.long
def test_one_fetch_reads_thousands_of_partitions_under_20000_files(binary: Path) -> None:
    for partitions in (3_000, 10_000):
        fetch_old_records(binary, partitions, 20_000)


def address_space_limit(binary: Path) -> str:
    """Return a limit that leaves 64 MB beside the program, whose size depends on how it was built."""
    loadable = 1
    with binary.open("rb") as file:
        position, entry_bytes, count = struct.unpack("<32xQ14xHH", file.read(58))
        file.seek(position)
        segments = [struct.unpack_from("<I36xQ", file.read(entry_bytes)) for _ in range(count)]
    return f"--as={sum(size for kind, size in segments if kind == loadable) + 64 * MB}"


@pytest.mark.parametrize("resource", ["address_space", "data_size"])
def test_process_memory_limit_sizes_the_caches(binary: Path, resource: str) -> None:
    """Produce 200 MB to 64 partitions under a process limit of at most 128 MB, and read them back."""
    limit = address_space_limit(binary) if resource == "address_space" else f"--data={128 * MB}"
    with single_node(binary, limit) as node, wire.Connection(node.bootstrap) as client:
        create_topic(client, "large", 64, [1])
        expect("produce errors", burst(node, "large", 64, (40, 1, MB)), Counter())
        for offset in range(3):
            send_fetch(client, "large", 50, offset)
            expect("the fetch", fetch_outcomes(client, MB), Counter(intact=50))
        budget = metric(node, "chronik_memory_budget_bytes")
        expect("the default follows the limit", 0 < budget < 128 * MB, True)
        security.await_line(node, rf"Memory budget: {int(budget) // MIB} MiB, from the .* \(ulimit")
        print(f"# budget {budget // MIB:.0f} MiB, peak RSS {node.memory_bytes() // MIB} MiB", flush=True)


def test_highly_compressed_batch_is_compacted_under_a_memory_limit(binary: Path) -> None:
    """One batch of 100 kB holds 100 MB of records. The cleaner rewrites it without its first record."""
    settings = {
        "CHRONIK_LOG_CLEANUP_POLICY": "compact",
        "CHRONIK_LOG_CLEANER_BACKOFF_MS": "100",
        "CHRONIK_LOG_ROLL_MS": "100",
    }
    with single_node(binary, address_space_limit(binary), settings) as node, wire.Connection(node.bootstrap) as client:
        create_topic(client, "compacted", 1, [1])
        records = b"".join(wire.record(delta, bytes(MB // 2), b"%d" % max(delta, 1)) for delta in range(200))
        batch = replace(wire.batch(), records=gzip.compress(records), count=200, attributes=GZIP)
        client.send(wire.PRODUCE, 7, wire.produce_body("compacted", batch.encode()))
        expect("produce errors", produce_errors(client), Counter())

        def is_compacted() -> bool:
            # A later append rolls the segment.
            client.send(wire.PRODUCE, 7, wire.produce_body("compacted", wire.batch(b"v").encode()))
            expect("produce errors", produce_errors(client), Counter())
            _, _, fetched = wire.fetch(client, "compacted", 0)
            return fetched[57:61] == wire.i32(199)

        eventually("the first batch has 199 records", is_compacted)
