"""ACLs and quotas: managing them with Kafka's tools, and their effect on clients and replicas."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import pytest
from secured_brokers import PLAIN, SecuredChronik

import kafka_tools
import security
import wire
from checks import expect
from cluster import Cluster, create_topics, eventually, metadata
from daemon import Chronik

pytestmark = [
    pytest.mark.suite("rights"),
    pytest.mark.full,
    pytest.mark.needs("openssl", "kafka"),
    pytest.mark.chronik_only,
]

ACLS = "org.apache.kafka.tools.AclCommand"
PRODUCER = "org.apache.kafka.tools.ConsoleProducer"
CONSUMER = "org.apache.kafka.tools.consumer.ConsoleConsumer"
TOPIC_EXISTS = 36
LIST_GROUPS = 16
wire.FIRST_FLEXIBLE[LIST_GROUPS] = 3
# The burst that an idle client may send, in seconds of its quota.
BURST_S = 10
BYTES_PER_S = 20_000


class AclTools:
    """A broker with an authorizer, and Kafka's tools run as one of its users."""

    def __init__(self, binary: Path, libs: Path, directory: Path) -> None:
        self.libs = libs
        self.directory = directory
        self.broker = SecuredChronik(binary, directory / "secured")

    def user(self, name: str) -> str:
        """Write the client properties of a user, and return their path."""
        file = self.directory / f"{name}.properties"
        file.write_text(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\n"
            f'sasl.jaas.config={PLAIN} username="{name}" password="{name}";\n'
        )
        return str(file)

    def acls(self, *arguments: str) -> str:
        """Run kafka-acls.sh as admin."""
        config = self.user("admin")
        return kafka_tools.run(self.libs, ACLS, self.broker.bootstrap, "--command-config", config, *arguments)

    def produce(self, user: str, topic: str) -> str:
        """Write one record as a user, and return the tool's output."""
        arguments = ["--bootstrap-server", self.broker.bootstrap, "--topic", topic]
        arguments += ["--command-config", self.user(user), "--command-property", "max.block.ms=60000"]
        arguments += kafka_tools.LONG_REQUEST_TIMEOUT
        _, output, errors = kafka_tools.call(self.libs, PRODUCER, *arguments, given="value\n")
        return output + errors

    def consume(self, user: str, topic: str, group: str) -> str:
        """Read one record in a group as a user, and return the tool's output."""
        arguments = ["--bootstrap-server", self.broker.bootstrap, "--topic", topic, "--group", group]
        arguments += ["--command-config", self.user(user), "--from-beginning", "--max-messages", "1"]
        _, output, errors = kafka_tools.call(self.libs, CONSUMER, *arguments, "--timeout-ms", "60000")
        return output + errors


@pytest.fixture
def tools(binary: Path, kafka_libs: Path, tmp_path: Path) -> Iterator[AclTools]:
    """A running broker with an authorizer and no ACLs."""
    tools = AclTools(binary, kafka_libs, tmp_path)
    try:
        tools.broker.start()
        yield tools
    finally:
        tools.broker.kill()


@pytest.mark.default(normal="acls", failure="acls")
def test_acls_set_with_kafka_acls_are_enforced(tools: AclTools) -> None:
    """A super user creates the first ACL, and a producer needs only Write on its topic."""
    expect("no ACL", "(principal=" in tools.acls("--list"), False)
    admin = ["--command-config", tools.user("admin")]
    create = ["--create", "--topic", "orders", "--partitions", "1"]
    kafka_tools.run(tools.libs, kafka_tools.TOPICS, tools.broker.bootstrap, *admin, *create)
    expect("alice is refused", "authoriz" in tools.produce("alice", "orders").lower(), True)
    tools.acls("--add", "--allow-principal", "User:alice", "--operation", "Write", "--topic", "orders")
    expect("alice writes", tools.produce("alice", "orders"), "")
    refused = tools.consume("alice", "orders", "readers")
    expect("alice does not read", "authoriz" in refused.lower(), True)
    prefixed = ["--resource-pattern-type", "prefixed"]
    tools.acls("--add", "--allow-principal", "User:alice", "--consumer", "--topic", "ord", "--group", "read", *prefixed)
    expect("alice reads", "value" in tools.consume("alice", "orders", "readers"), True)
    listed = tools.acls("--list", "--topic", "orders", "--resource-pattern-type", "match")
    expect("patterns that match", listed.count("ResourcePattern(") - listed.count("name=read"), 2)
    tools.acls("--remove", "--force", "--allow-principal", "User:alice", "--operation", "Write", "--topic", "orders")
    expect("alice is refused again", "authoriz" in tools.produce("alice", "orders").lower(), True)


@pytest.fixture
def open_broker(binary: Path, tmp_path: Path) -> Iterator[Chronik]:
    """A running broker without authentication."""
    node = Chronik(binary, tmp_path / "open")
    try:
        node.start()
        yield node
    finally:
        node.kill()


@pytest.fixture
def kafka_configs(kafka_libs: Path, open_broker: Chronik) -> Callable[..., str]:
    """Runs kafka-configs.sh against `open_broker`."""
    return partial(kafka_tools.run, kafka_libs, kafka_tools.CONFIGS, open_broker.bootstrap)


@pytest.mark.default(normal="quotas")
def test_quotas_are_managed_with_kafka_configs(kafka_configs: Callable[..., str]) -> None:
    """Covers users, clients and IP addresses, by name and as defaults."""
    for kind, name, quota in [
        ("users", ["--entity-name", "al"], "consumer_byte_rate=2000.0"),
        ("users", ["--entity-default"], "request_percentage=200.0"),
        ("clients", ["--entity-name", "eager"], f"producer_byte_rate={BYTES_PER_S}.0"),
        ("ips", ["--entity-name", "10.9.8.7"], "connection_creation_rate=5.0"),
    ]:
        entity = ["--entity-type", kind, *name]
        kafka_configs("--alter", *entity, "--add-config", quota)
        expect(f"{kind} {name}", quota in kafka_configs("--describe", *entity), True)
    kafka_configs("--alter", "--entity-type", "users", "--entity-name", "al", "--delete-config", "consumer_byte_rate")
    described = kafka_configs("--describe", "--entity-type", "users", "--entity-name", "al")
    expect("removed", "consumer_byte_rate" in described, False)


@pytest.mark.default(failure="quotas")
def test_client_that_ignores_the_throttle_time_is_limited_anyway(
    open_broker: Chronik, kafka_configs: Callable[..., str]
) -> None:
    """The broker mutes the connection, so a client that sends again immediately still gets only its quota."""
    entity = ["--entity-type", "clients", "--entity-default"]
    kafka_configs("--alter", *entity, "--add-config", f"producer_byte_rate={BYTES_PER_S}")
    with wire.Connection(open_broker.bootstrap) as connection:
        wire.new_topic(connection, "orders")
        value = bytes(BYTES_PER_S)
        begin = time.monotonic()
        for _ in range(BURST_S + 4):
            wire.produce(connection, "orders", wire.batch(value).encode())
        took_s = time.monotonic() - begin
    expect(f"{took_s:.1f} s are at least three", took_s >= 3.0, True)


def test_client_over_its_request_quota_is_throttled(binary: Path) -> None:
    """The quota is a millionth of a thread: ten seconds of it are less than one request takes."""
    with (
        security.certificate_authority() as directory,
        security.broker(binary, directory, {}) as node,
        wire.Connection(node.bootstrap) as connection,
    ):
        eventually(
            "a quota", lambda: security.set_quota(connection, "client-id", None, "request_percentage", 1e-4) == 0
        )
        eventually(
            "a response has the maximum throttle time", lambda: connection.request(LIST_GROUPS, 1, b"").i32() == 1_000
        )
        begin = time.monotonic()
        waits_ms = [connection.request(LIST_GROUPS, 1, b"").i32() for _ in range(3)]
        took_s = time.monotonic() - begin
    expect("the throttle times", waits_ms, [1_000] * 3)
    # The first throttle began before the clock was read.
    expect(f"{took_s:.1f} s are about two at least", took_s >= 1.9, True)


def test_address_over_its_connection_rate_is_disconnected(binary: Path) -> None:
    """A burst of ten seconds of the rate is accepted."""
    with (
        security.certificate_authority() as directory,
        security.broker(binary, directory, {}) as node,
        ExitStack() as stack,
    ):
        admin = stack.enter_context(wire.Connection(node.bootstrap))
        eventually("a quota", lambda: security.set_quota(admin, "ip", node.host, "connection_creation_rate", 1) == 0)
        served_count = 0
        for connection in [stack.enter_context(wire.Connection(node.bootstrap)) for _ in range(100)]:
            with suppress(wire.Closed):
                connection.request(wire.API_VERSIONS, 0, b"")
                served_count += 1
        expect(f"{served_count} of 100 are served", BURST_S <= served_count < 100, True)
        security.await_line(node, "connection_creation_rate\\)")


@pytest.mark.parametrize("secured", [False, True], ids=["open", "secured"])
def test_replicas_stay_in_sync_while_clients_exhaust_every_limit(binary: Path, secured: bool) -> None:
    """Followers are exempt: they connect and fetch a megabyte, while a consumer would wait minutes for either."""
    settings = {"CHRONIK_MIN_INSYNC_REPLICAS": "3"}
    if secured:
        settings |= {"CHRONIK_CLUSTER_SECRET": security.SECRET, "CHRONIK_ADMIN_PASSWORD": security.PASSWORD}
        settings |= {"CHRONIK_SASL_ENABLED_MECHANISMS": "PLAIN"}
    with Cluster(binary, settings=settings) as cluster, ExitStack() as stack:
        leader, follower, _ = cluster.nodes
        leader.settings |= {"CHRONIK_MAX_CONNECTIONS": "120", "CHRONIK_MAX_CONNECTION_CREATION_RATE": "1"}
        security.start_cluster(cluster)
        admin = stack.enter_context(leader.connect(90))
        if secured:
            expect("authentication", security.authenticate(admin, "admin", security.PASSWORD), 0)
        eventually("a quota", lambda: security.set_quota(admin, "client-id", None, "consumer_byte_rate", 1_000) == 0)
        eventually("the topic", lambda: create_topics(admin, {"copied": (3, 3)})["copied"][0] in (0, TOPIC_EXISTS))
        megabyte = wire.batch(bytes(1_000_000)).encode()

        def is_committed_by_all() -> bool:
            partitions = metadata(admin, ["copied"]).topics["copied"]
            led = [index for index, one in enumerate(partitions) if one.leader == leader.node_id and len(one.isr) == 3]
            return bool(led) and wire.produce(admin, "copied", megabyte, partition=led[0])[0] == 0

        # First the connection rate is exhausted when the follower returns, then `max.connections` too.
        for start_count, client_count in ((2, 110), (3, 50)):
            follower.stop()
            for _ in range(client_count):
                stack.enter_context(leader.connect()).send(wire.API_VERSIONS, 0, b"")
            follower.spawn()
            security.await_ready(follower, start_count)
            eventually("all replicas have the record", is_committed_by_all, 60)
