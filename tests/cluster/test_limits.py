"""Large requests, unbounded client state, bursts of authentications, and quota changes.

With `--long` the tests run at full size with default settings.
"""

from __future__ import annotations

import hashlib
import re
import resource
import struct
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from itertools import islice
from pathlib import Path

import confluent_kafka
import pytest
from cli_tool import Tool

import security
import wire
from checks import expect
from cluster import Cluster, await_leader, await_same_segments, create_topics, eventually, retried
from daemon import Chronik
from security import PASSWORD, SASL_AUTHENTICATE, SASL_HANDSHAKE, authenticate, await_line, metric, set_quota, sized
from wire import NO_TAGS, array, compact_array, compact_string, i8, i16, i32, i64, string, uvarint

pytestmark = [
    pytest.mark.suite("cluster-limits"),
    pytest.mark.full,
    pytest.mark.needs("openssl"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

OFFSET_COMMIT, OFFSET_FETCH, DESCRIBE_GROUPS, DESCRIBE_CONFIGS, DELETE_GROUPS = 8, 9, 15, 32, 42
INCREMENTAL_ALTER_CONFIGS, ALTER_USER_SCRAM_CREDENTIALS, DESCRIBE_PRODUCERS = 44, 51, 61
LIST_GROUPS, LIST_TRANSACTIONS = 16, 66
POLICY_VIOLATION, SASL_AUTHENTICATION_FAILED = 44, 58
MB = 1_000_000
# Requests that are sent before their responses are read.
WINDOW = 100
SASL_SETTINGS = {
    "CHRONIK_CLUSTER_SECRET": security.SECRET,
    "CHRONIK_ADMIN_PASSWORD": PASSWORD,
    "CHRONIK_SASL_ENABLED_MECHANISMS": "PLAIN,SCRAM-SHA-256",
}


@pytest.fixture(autouse=True, scope="module")
def raise_open_file_limit() -> None:
    """Some tests hold a thousand connections."""
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))


@contextmanager
def single_node(binary: Path, settings: dict[str, str] | None = None) -> Iterator[Chronik]:
    with security.certificate_authority() as directory, security.broker(binary, directory, settings or {}) as node:
        yield node


@contextmanager
def limited_node(binary: Path, is_long: bool, setting: str) -> Iterator[tuple[Chronik, wire.Connection, int]]:
    """Yield a node with topic `t`, a connection to it, and the value of a limit: its default, or 500."""
    with (
        single_node(binary, {} if is_long else {"CHRONIK_" + setting.upper().replace(".", "_"): "500"}) as node,
        wire.Connection(node.bootstrap) as connection,
    ):
        wire.new_topic(connection, "t")
        await_coordinators(connection)
        yield node, connection, int(metric(node, f'chronik_limit_max{{setting="{setting}"}}')) or 500


def await_coordinators(connection: wire.Connection) -> None:
    """Create the internal topics, and wait until ListGroups and ListTransactions report that they are loaded."""

    def is_found(key_type: int) -> bool:
        reader = connection.request(wire.FIND_COORDINATOR, 1, string("key") + i8(key_type))
        reader.i32()
        return reader.i16() == 0

    def are_transactions_loaded() -> bool:
        reader = connection.request(LIST_TRANSACTIONS, 0, NO_TAGS + compact_array() + compact_array() + NO_TAGS)
        reader.tagged(), reader.i32()
        return reader.i16() == 0

    eventually("both coordinators are found", lambda: is_found(0) and is_found(1))
    eventually("groups are loaded", lambda: connection.request(LIST_GROUPS, 0, b"").i16() == 0)
    eventually("transactional ids are loaded", are_transactions_loaded)


def restart(node: Chronik) -> None:
    expect("exit code", node.stop(), 0)
    node.spawn()
    security.await_ready(node, 2)


def memory_mb(node: Chronik, field: str = "VmHWM") -> int:
    """Return the peak resident memory of a node, or another field of its status."""
    return node.memory_bytes(field) // MB


def pipelined(
    connection: wire.Connection, key: int, version: int, bodies: Iterable[bytes], error: Callable[[wire.Reader], int]
) -> Counter[int]:
    """Send many requests, and count the responses by error code."""
    errors = Counter[int]()
    rest = iter(bodies)
    while window := list(islice(rest, WINDOW)):
        for body in window:
            connection.send(key, version, body)
        for _ in window:
            reader = connection.receive()
            reader.i32()
            errors[error(reader)] += 1
    return errors


def expect_reported(node: Chronik, setting: str) -> None:
    """Check that the refusals are counted, and logged with the name of the setting."""
    expect("refusals are counted", metric(node, f'chronik_limit_refusals_total{{setting="{setting}"}}') > 0, True)
    await_line(node, rf"(?:Refused|Rejected) .*{re.escape(setting)}=\d+ is reached; .* or raise the limit")
    print(f"# {setting}: {memory_mb(node, 'VmRSS')} MB resident", flush=True)


def doctor_limits(binary: Path, node: Chronik) -> str:
    """Return the output of `chronik doctor limits`, which must find a problem."""
    tool = Tool(binary, node.bootstrap, {"CHRONIK_METRICS_TOKEN": security.METRICS_TOKEN})
    with tool.directory:
        # On a busy machine, a scrape of 200,000 groups can take longer than `doctor` waits.
        return retried(
            lambda: tool.raw("doctor", "limits", "--strict", code=10).decode(),
            lambda error: "did not respond to HTTP GET" in str(error),
        )


def test_doctor_warns_before_connections_are_refused(binary: Path) -> None:
    with single_node(binary, {"CHRONIK_MAX_CONNECTIONS": "50"}) as node, ExitStack() as connections:
        for _ in range(41):
            connections.enter_context(wire.Connection(node.bootstrap)).request(LIST_GROUPS, 0, b"")
        assert re.search(r"uses 4\d of 50 for max.connections", doctor_limits(binary, node))
        for limit in ("group.share.max.share.sessions", "share-session-partitions", "configured-groups"):
            labels = f'{{setting="{limit}"}}'
            assert metric(node, f"chronik_limit_used{labels}") == 0 < metric(node, f"chronik_limit_max{labels}")


def expect_bounded(errors: Counter[int], limit: int) -> None:
    """Of `limit` + 1,000 requests, those above the limit were refused. Requests in flight may exceed it."""
    expect("error codes", set(errors), {0, POLICY_VIOLATION})
    expect(f"{errors[0]} accepted with a limit of {limit}", limit <= errors[0] <= limit + WINDOW, True)


# --- large requests


def repeated(count: int, item: bytes) -> bytes:
    return i32(count) + item * count


def offset_fetch(connection: wire.Connection, topics: bytes) -> wire.Reader:
    """Send OffsetFetch v3 for group `g`, and return the response after its throttle time."""
    reader = connection.request(OFFSET_FETCH, 3, string("g") + topics)
    reader.i32()
    return reader


def test_30_mb_offset_fetch_is_refused_with_an_error_code(binary: Path) -> None:
    with single_node(binary) as node, wire.Connection(node.bootstrap) as connection:
        await_coordinators(connection)
        before_mb = memory_mb(node)
        reader = offset_fetch(connection, array(string("t") + repeated(30 * MB // 4, i32(0))))
        print(f"# peak memory: {before_mb} MB before, {memory_mb(node)} MB after", flush=True)
        expect("topics and error code", (reader.i32(), reader.i16()), (0, POLICY_VIOLATION))
        expect("peak memory grows by less than 70 MB", memory_mb(node) - before_mb < 70, True)
        expect_reported(node, "max.request.memory.bytes")


@pytest.mark.default(normal="client-limits")
def test_requests_for_100_000_partitions_are_served(binary: Path) -> None:
    with single_node(binary) as node, wire.Connection(node.bootstrap) as connection:
        await_coordinators(connection)
        one_topic = array(string("t") + array(*map(i32, range(100_000))))
        reader = offset_fetch(connection, one_topic)
        expect("one topic", (reader.i32(), reader.string(), reader.i32()), (1, "t", 100_000))
        many_topics = array(*(string(f"topic-{number}") + array(i32(0)) for number in range(100_000)))
        expect("one partition per topic", offset_fetch(connection, many_topics).i32(), 100_000)


def large_requests(size: int) -> Iterator[tuple[str, int, int, bytes]]:
    """Yield requests of about `size` bytes whose responses would be many times larger."""

    def filled(item: bytes) -> bytes:
        return repeated(size // len(item), item)

    def names(head: bytes = b"", tail: bytes = b"") -> bytes:
        count = size // (len(head) + 10 + len(tail))
        return i32(count) + b"".join(b"%b\0\x08%08d%b" % (head, number, tail) for number in range(count))

    def of_t(partition: bytes) -> bytes:
        return array(string("t") + filled(partition))

    yield "Metadata", wire.METADATA, 4, names() + i8(0)
    yield "DescribeGroups", DESCRIBE_GROUPS, 0, names()
    yield "DeleteGroups", DELETE_GROUPS, 0, names()
    yield "DescribeConfigs", DESCRIBE_CONFIGS, 1, names(i8(2), i32(-1)) + i8(1)
    yield "ListOffsets", wire.LIST_OFFSETS, 1, i32(-1) + of_t(i32(0) + i64(-1))
    yield "Fetch", wire.FETCH, 4, i32(-1) + i32(0) + i32(0) + i32(MB) + i8(0) + of_t(i32(0) + i64(0) + i32(MB))
    yield "OffsetCommit", OFFSET_COMMIT, 2, commit_head("g") + of_t(i32(0) + i64(0) + string(""))
    count = size // 28
    batches = i32(count) + b"".join(i32(index) + sized(bytes(20)) for index in range(count))
    yield "Produce", wire.PRODUCE, 7, string(None) + i16(1) + i32(1_000) + array(string("t") + batches)
    keys = uvarint(size // 9 + 1) + compact_string("a-group-") * (size // 9)
    yield "FindCoordinator", wire.FIND_COORDINATOR, 4, NO_TAGS + i8(0) + keys + NO_TAGS
    partitions = uvarint(size // 4 + 1) + b"".join(map(i32, range(size // 4)))
    topic = compact_string("t") + partitions + NO_TAGS
    yield "DescribeProducers", DESCRIBE_PRODUCERS, 0, NO_TAGS + compact_array(topic) + NO_TAGS


def test_large_requests_of_other_apis_close_their_connection(binary: Path, is_long: bool) -> None:
    size = 30 * MB if is_long else 2 * MB
    settings = {} if is_long else {"CHRONIK_MAX_REQUEST_MEMORY_BYTES": str(8 * MB)}
    for name, key, version, body in large_requests(size):
        # On one node, the peak would depend on how many threads have read a frame, because each may keep its memory.
        with single_node(binary, settings) as node, wire.Connection(node.bootstrap) as connection:
            wire.new_topic(connection, "t")
            await_coordinators(connection)
            before_mb = memory_mb(node)
            try:
                connection.request(key, version, body)
            except wire.Closed:
                await_line(node, f"its {name} request is too large")
            else:
                raise AssertionError(f"{name} was served, with a peak memory of {memory_mb(node)} MB")
            print(f"# {name}: peak memory {before_mb} MB before, {memory_mb(node)} MB after", flush=True)
            expect(f"peak memory grows by less than 70 MB for {name}", memory_mb(node) - before_mb < 70, True)


# --- state that clients create


def commit_head(group: str) -> bytes:
    return string(group) + i32(-1) + string("") + i64(-1)


def commit(connection: wire.Connection, groups: Iterable[str]) -> Counter[int]:
    """Commit an offset of partition 0 of `t` in each group."""

    def error(reader: wire.Reader) -> int:
        reader.i32(), reader.string(), reader.i32(), reader.i32()
        return reader.i16()

    offsets = array(string("t") + array(i32(0) + i64(1) + string("")))
    return pipelined(connection, OFFSET_COMMIT, 2, (commit_head(group) + offsets for group in groups), error)


def set_dynamic(connection: wire.Connection, setting: str, value: int, broker: str = "") -> None:
    """Set a config for one broker, or for all."""
    change = array(i8(4) + string(broker) + array(string(setting) + i8(0) + string(str(value))))
    reader = connection.request(INCREMENTAL_ALTER_CONFIGS, 0, change + i8(0))
    reader.i32(), reader.i32()
    expect(f"setting {setting}", reader.i16(), 0)


@pytest.mark.default(failure="client-limits")
def test_new_groups_are_refused_at_the_limit(binary: Path, is_long: bool) -> None:
    with limited_node(binary, is_long, "max.groups") as (node, connection, limit):
        expect_bounded(commit(connection, (f"g{number}" for number in range(limit + 1_000))), limit)
        expect_reported(node, "max.groups")
        report = " ".join(doctor_limits(binary, node).split())
        assert f"has reached its limit of {limit} for max.groups" in report and "groups start with 'g'" in report
        expect("an existing group", commit(connection, ["g0"]), {0: 1})
        connection.request(DELETE_GROUPS, 0, array(*(string(f"g{number}") for number in range(1, WINDOW + 2))))
        expect("a new group after deletions", commit(connection, ["new"]), {0: 1})
        set_dynamic(connection, "max.groups", 10)
        restart(node)
        with wire.Connection(node.bootstrap) as again:
            await_coordinators(again)
            expect("stored groups above the limit", commit(again, ["g0", "new"]), {0: 2})
            expect("another group", commit(again, ["another"]), {POLICY_VIOLATION: 1})
            set_dynamic(again, "max.groups", 2 * limit)
            expect("another group with a raised limit", commit(again, ["another"]), {0: 1})


def init_producer_ids(connection: wire.Connection, ids: Iterable[str]) -> Counter[int]:
    def error(reader: wire.Reader) -> int:
        reader.i32()
        return reader.i16()

    return pipelined(connection, wire.INIT_PRODUCER_ID, 1, (string(name) + i32(60_000) for name in ids), error)


def test_new_transactional_ids_are_refused_at_the_limit(binary: Path, is_long: bool) -> None:
    with limited_node(binary, is_long, "max.transactional.ids") as (node, connection, limit):
        expect_bounded(init_producer_ids(connection, (f"id-{number}" for number in range(limit + 1_000))), limit)
        expect_reported(node, "max.transactional.ids")
        expect("an existing id", init_producer_ids(connection, ["id-0"]), {0: 1})


def produce_as(connection: wire.Connection, producer_ids: Iterable[int], sequence: int = 0) -> Counter[int]:
    """Produce one record to partition 0 of `t` with each producer id."""

    def body(producer_id: int) -> bytes:
        batch = wire.batch(b"v", producer_id=producer_id, producer_epoch=0, base_sequence=sequence)
        return wire.produce_body("t", batch.encode())

    def error(reader: wire.Reader) -> int:
        reader.i32(), reader.string(), reader.i32(), reader.i32()
        return reader.i16()

    return pipelined(connection, wire.PRODUCE, 7, map(body, producer_ids), error)


def test_new_producer_ids_are_refused_at_the_limit(binary: Path, is_long: bool) -> None:
    with limited_node(binary, is_long, "max.producers.per.partition") as (node, connection, limit):
        expect_bounded(produce_as(connection, range(limit + 1_000)), limit)
        expect_reported(node, "max.producers.per.partition")
        expect("an existing producer", produce_as(connection, [0], 1), {0: 1})


def test_followers_with_a_lower_limit_replicate_all_producers(cluster: Cluster) -> None:
    with cluster.nodes[0].connect() as connection:
        expect("creation", create_topics(connection, {"t": (1, 3)})["t"][0], 0)
    leader = await_leader(cluster, cluster.nodes[0], "t", 0)
    followers = [node for node in cluster.nodes if node is not leader]
    for node in followers:
        with node.connect() as connection:
            set_dynamic(connection, "max.producers.per.partition", 1, str(node.node_id))
    with leader.connect() as connection:
        eventually("the leader accepts records", lambda: produce_as(connection, [0]) == {0: 1})
        expect("producers", produce_as(connection, range(1, 50)), {0: 49})
    await_same_segments(cluster.nodes, "t", 0)
    leader.stop()
    with await_leader(cluster, followers[0], "t", 0).connect() as connection:
        eventually("the next leader accepts records", lambda: produce_as(connection, [0], 1) == {0: 1})
        expect("existing producers", produce_as(connection, range(1, 50), 1), {0: 49})
        expect("a new producer", produce_as(connection, [50]), {POLICY_VIOLATION: 1})


def test_librdkafka_reports_each_refusal_as_a_policy_violation(binary: Path) -> None:
    settings = ["MAX_GROUPS", "MAX_TRANSACTIONAL_IDS", "MAX_PRODUCERS_PER_PARTITION"]
    with single_node(binary, {f"CHRONIK_{name}": "1" for name in settings}) as node:
        with wire.Connection(node.bootstrap) as connection:
            wire.new_topic(connection, "t")
            await_coordinators(connection)
            first = commit(connection, ["g"]), init_producer_ids(connection, ["id"]), produce_as(connection, [1 << 40])
            expect("the first of each", first, ({0: 1},) * 3)
        common = {"bootstrap.servers": node.bootstrap, "log_level": 0}
        errors: list[str] = []
        producer = confluent_kafka.Producer(common | {"enable.idempotence": True})
        producer.produce("t", b"v", on_delivery=lambda error, _: errors.append(str(error)))
        producer.flush(60)
        consumer = confluent_kafka.Consumer(common | {"group.id": "other"})
        consumer.subscribe(["t"])
        errors.append(str(consumer.poll(60).error()))
        consumer.close()
        try:
            confluent_kafka.Producer(common | {"transactional.id": "other"}).init_transactions(5)
        except confluent_kafka.KafkaException as error:
            errors.append(str(error))
        expect(str(errors), ["Policy violation" in error for error in errors], [True] * 3)


# --- authentication


def create_users(is_long: bool, connection: wire.Connection, users: list[str]) -> None:
    """Give users the same SCRAM-SHA-256 password, with the lowest iteration count, or the highest with `--long`."""
    iterations = 16_384 if is_long else 4_096
    salted = hashlib.pbkdf2_hmac("sha256", PASSWORD.encode(), b"salt", iterations)
    credential = i8(1) + i32(iterations) + compact_string("salt") + uvarint(len(salted) + 1) + salted + NO_TAGS
    changes = compact_array(*(compact_string(user) + credential for user in users))

    def are_created() -> bool:
        reader = connection.request(ALTER_USER_SCRAM_CREDENTIALS, 0, NO_TAGS + compact_array() + changes + NO_TAGS)
        reader.tagged(), reader.i32(), reader.uvarint(), reader.compact_bytes()
        return reader.i16() == 0

    eventually("the users are created", are_created)


@pytest.mark.parametrize(
    "users",
    [
        pytest.param(["app"] * 1_000, id="one_user"),
        pytest.param([f"app-{number}" for number in range(1_000)], id="different_users"),
    ],
)
def test_1000_concurrent_plain_authentications_succeed_after_a_restart(
    binary: Path, is_long: bool, users: list[str]
) -> None:
    with single_node(binary, SASL_SETTINGS) as node, ExitStack() as stack:
        with wire.Connection(node.bootstrap) as connection:
            expect("the administrator", authenticate(connection, "admin", PASSWORD), 0)
            create_users(is_long, connection, sorted(set(users)))
        restart(node)
        clients = [(user, PASSWORD) for user in users] + [(users[0], "wrong")]
        connections = [stack.enter_context(wire.Connection(node.bootstrap)) for _ in clients]
        for connection in connections:
            connection.send(SASL_HANDSHAKE, 1, string("PLAIN"))
        for connection in connections:
            connection.receive()
        for connection, (user, password) in zip(connections, clients, strict=True):
            connection.send(SASL_AUTHENTICATE, 1, sized(f"\0{user}\0{password}".encode()))
        errors = [struct.unpack(">ih", connection.receive().take(6))[1] for connection in connections]
        expect("right passwords", Counter(errors[:-1]), {0: len(users)})
        expect("a wrong password", errors[-1], SASL_AUTHENTICATION_FAILED)


def test_token_is_not_rejected_before_the_signing_keys_are_loaded(binary: Path) -> None:
    settings = SASL_SETTINGS | {
        "CHRONIK_SASL_ENABLED_MECHANISMS": "OAUTHBEARER",
        "CHRONIK_SASL_OAUTHBEARER_EXPECTED_ISSUER": "issuer",
        "CHRONIK_SASL_OAUTHBEARER_EXPECTED_AUDIENCE": "kafka",
    }
    with security.certificate_authority() as directory:
        settings["CHRONIK_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL"] = f"file:{directory}/missing.json"
        with single_node(binary, settings) as node, wire.Connection(node.bootstrap) as connection:
            expect("the handshake", connection.request(SASL_HANDSHAKE, 1, string("OAUTHBEARER")).i16(), 0)
            try:
                reader = connection.request(SASL_AUTHENTICATE, 1, sized(b"n,,\1auth=Bearer a.b.c\1\1"))
            except wire.Closed:
                await_line(node, "the signing keys cannot be read")
            else:
                raise AssertionError(f"the token got a response: {reader.data!r}")


# --- quotas


def throttle_ms(reader: wire.Reader) -> int:
    """Return the throttle time of a successful Produce v7 response."""
    reader.i32(), reader.string(), reader.i32(), reader.i32()
    expect("the error code", reader.i16(), 0)
    return int(struct.unpack(">i", reader.data[-4:])[0])


@pytest.mark.default(normal="quotas", failure="quotas")
@pytest.mark.needs_only()
def test_raised_quota_releases_a_throttled_producer(binary: Path) -> None:
    large, small = (wire.produce_body("t", wire.batch(bytes(size)).encode()) for size in (900_000, 10))
    with (
        single_node(binary) as node,
        wire.Connection(node.bootstrap) as admin,
        wire.Connection(node.bootstrap, 30) as producer,
    ):
        wire.new_topic(admin, "t")
        eventually("the quota is set", lambda: set_quota(admin, "client-id", None, "producer_byte_rate", 1024) == 0)
        expect("throttled for 14 minutes", throttle_ms(producer.request(wire.PRODUCE, 7, large)) // 60_000, 14)
        producer.send(wire.PRODUCE, 7, small)
        # The connection's task goes to sleep, so that the change has to wake it.
        time.sleep(0.2)
        expect("records while the producer is muted", wire.fetch(admin, "t", offset=1)[1], 1)
        expect("raising the quota", set_quota(admin, "client-id", None, "producer_byte_rate", 100 * MB), 0)
        with wire.Connection(node.bootstrap) as other:
            expect("the throttle of a new connection", throttle_ms(other.request(wire.PRODUCE, 7, large)), 0)
        reader = producer.receive()
        reader.i32()
        expect("the throttle of the muted connection", throttle_ms(reader), 0)
