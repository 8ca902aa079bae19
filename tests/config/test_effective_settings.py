"""Kafka's settings for limits, reloads, loggers and policies take effect in a running node."""

from __future__ import annotations

import socket
import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, Producer
from ports import free_port, free_ports

import wire
from cluster import eventually
from daemon import Chronik, responds
from security import SASL_AUTHENTICATE, SASL_HANDSHAKE, openssl, set_quota, sized

pytestmark = [pytest.mark.suite("config"), pytest.mark.full, pytest.mark.chronik_only]

Start = Callable[..., Chronik]
POLICY_VIOLATION, SASL_AUTHENTICATION_FAILED = 44, 58
SELECTOR = "replica.selector.class=org.apache.kafka.common.replica.RackAwareReplicaSelector"


class Node(Chronik):
    """A node that is configured by a `server.properties`."""

    def command(self) -> list[str]:
        return [str(self.binary), str(self.data_dir.with_suffix(".properties"))]

    def environment(self) -> dict[str, str]:
        return {"CHRONIK_CONSOLE": "off"}


@pytest.fixture
def start(binary: Path, tmp_path: Path) -> Iterator[Start]:
    """A function that starts a node with lines of properties, and with a listener named OTHER if it gets one."""
    nodes: list[Node] = []

    def started(*lines: str, other: tuple[str, int] | None = None, waits: bool = True) -> Node:
        nodes.append(node := Node(binary, tmp_path / f"data-{len(nodes)}"))
        own = [f"log.dirs={node.data_dir}", f"listeners=PLAINTEXT://{node.bootstrap}"]
        if other:
            own[-1] += f",OTHER://127.0.0.1:{other[1]}"
            own += [f"listener.security.protocol.map=PLAINTEXT:PLAINTEXT,OTHER:{other[0]}"]
        text = "\n".join([*own, *lines]).replace("{address}", node.bootstrap)
        node.data_dir.with_suffix(".properties").write_text(text)
        node.spawn()
        if waits:
            node.wait_until_ready()
        return node

    yield started
    for node in nodes:
        node.kill()
        print(node.log_tail())


def configs(node: Chronik, arguments: str, code: int = 0) -> str:
    """Run the image's `kafka-configs`, and return its output."""
    command = ["kafka-configs", "--bootstrap-server", node.bootstrap, *arguments.split()]
    done = subprocess.run(command, executable=node.binary, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


def served(stack: ExitStack, address: str) -> wire.Connection:
    """Open a connection, and wait until the node responds on it."""
    connection = stack.enter_context(wire.Connection(address))
    assert connection.request(wire.API_VERSIONS, 0, b"").i16() == 0
    return connection


def test_listeners_connection_limit_is_its_own_and_dynamic(start: Start) -> None:
    port = free_port()
    node = start("listener.name.other.max.connections=2", other=("PLAINTEXT", port))
    with ExitStack() as stack:
        served(stack, f"127.0.0.1:{port}"), served(stack, f"127.0.0.1:{port}")
        waiting = stack.enter_context(wire.Connection(f"127.0.0.1:{port}"))
        waiting.send(wire.API_VERSIONS, 0, b"")
        assert not responds("127.0.0.1", port, 0.5)
        configs(node, "--alter --broker 1 --add-config listener.name.other.max.connections=50")
        assert waiting.receive().i32() == 1
        assert responds("127.0.0.1", port, 60)
        configs(node, "--alter --broker 1 --delete-config listener.name.other.max.connections")
        eventually("the limit of the file applies again", lambda: not responds("127.0.0.1", port, 0.5))
    assert responds("127.0.0.1", port, 60)
    assert "at least 1" in configs(node, "--alter --broker 1 --add-config listener.name.other.max.connections=0", 1)


def test_listeners_connection_rate_is_its_own_and_dynamic(start: Start) -> None:
    port, name = free_port(), "listener.name.other.max.connection.creation.rate"
    node = start(other=("PLAINTEXT", port))
    configs(node, f"--alter --broker 1 --add-config {name}=1")
    assert not all(responds("127.0.0.1", port, 0.5) for _ in range(100))
    configs(node, f"--alter --broker 1 --delete-config {name}")
    assert all(responds("127.0.0.1", port, 60) for _ in range(100))


def test_limits_for_addresses_are_dynamic(start: Start) -> None:
    node = start()

    def is_admitted() -> bool:
        with socket.create_connection((node.host, node.port), 60, ("127.0.0.2", 0)) as connection:
            try:
                connection.sendall(sized(wire.i16(wire.API_VERSIONS) + wire.i16(0) + wire.i32(1) + wire.string("a")))
                return bool(connection.recv(1))
            except ConnectionError:
                return False

    assert is_admitted()
    for overrides in ("127.0.0.2:0", "[localhost:50,127.0.0.2:0]"):
        configs(node, f"--alter --broker-defaults --add-config max.connections.per.ip.overrides={overrides}")
        eventually("the address is refused", lambda: not is_admitted())
        configs(node, "--alter --broker-defaults --delete-config max.connections.per.ip.overrides")
        eventually("the address is admitted", is_admitted)
    configs(node, "--alter --broker-defaults --add-config max.connections.per.ip.overrides=nonsense", 1)


@pytest.mark.needs("openssl")
def test_setting_the_current_store_path_reloads_it_and_reports_errors(start: Start, tmp_path: Path) -> None:
    store, trusted, port = tmp_path / "store.p12", tmp_path / "trusted.pem", free_port()

    def renew() -> str:
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem"
        openssl(tmp_path, f"req -x509 {key} -days 2 -subj /CN=localhost -out trusted.pem")
        openssl(tmp_path, "pkcs12 -export -in trusted.pem -inkey key.pem -out store.p12 -passout pass:store-test")
        return trusted.read_text()

    first = renew()
    stores = [
        f"ssl.keystore.location={store}",
        "ssl.keystore.password=store-test",
        f"ssl.truststore.location={trusted}",
    ]
    node = start(*stores, other=("SSL", port))
    assert ssl.get_server_certificate(("127.0.0.1", port)) == first
    reload = "--alter --broker 1 --add-config listener.name.other.ssl"
    for _ in range(2):
        renewed = renew()
        configs(node, f"{reload}.keystore.location={store}")
        assert ssl.get_server_certificate(("127.0.0.1", port)) == renewed
    configs(node, f"{reload}.truststore.location={trusted}")

    assert "only the current path" in configs(node, f"{reload}.keystore.location={trusted}", 1)
    assert "no TLS listener" in configs(node, f"{reload.replace('other', 'plaintext')}.keystore.location={store}", 1)
    everywhere = reload.replace("--broker 1", "--broker-defaults")
    assert "broker id must be specified" in configs(node, f"{everywhere}.keystore.location={store}", 1)
    store.write_bytes(b"half written")
    assert str(store) in configs(node, f"{reload}.keystore.location={store}", 1)
    assert ssl.get_server_certificate(("127.0.0.1", port)) == renewed


@pytest.mark.parametrize(("lines", "limit"), [([], 512 << 10), (["sasl.server.max.receive.size=100000"], 100_000)])
def test_login_may_be_as_large_as_the_receive_size(start: Start, lines: list[str], limit: int) -> None:
    port = free_port()
    module = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_a="test";'
    sasl = ["sasl.enabled.mechanisms=PLAIN", f"listener.name.other.plain.sasl.jaas.config={module}"]
    node = start(*sasl, *lines, other=("SASL_PLAINTEXT", port))

    def log_in(size: int) -> int:
        with wire.Connection(f"127.0.0.1:{port}") as connection:
            connection.request(SASL_HANDSHAKE, 1, wire.string("PLAIN"))
            return connection.request(SASL_AUTHENTICATE, 1, sized(b"\0a\0" + b"x" * size)).i16()

    assert log_in(limit - 100) == SASL_AUTHENTICATION_FAILED
    with pytest.raises(wire.Closed):
        log_in(limit)
    eventually("the log names the setting", lambda: "sasl.server.max.receive.size" in node.log_tail())


@pytest.mark.parametrize(("lines", "is_throttled"), [([], False), (["quota.window.num=2"], True)])
def test_quota_windows_set_the_burst(start: Start, lines: list[str], is_throttled: bool) -> None:
    with wire.Connection(start(*lines).bootstrap) as connection:
        wire.new_topic(connection, "orders")
        assert set_quota(connection, "client-id", None, "producer_byte_rate", 1000) == 0
        response = connection.request(wire.PRODUCE, 7, wire.produce_body("orders", wire.batch(bytes(5000)).encode()))
        assert (int.from_bytes(response.data[-4:]) > 0) == is_throttled


@pytest.mark.parametrize(("lines", "is_throttled"), [([], False), (["controller.quota.window.num=2"], True)])
def test_controller_quota_windows_set_the_burst(start: Start, lines: list[str], is_throttled: bool) -> None:
    topic = wire.string("orders") + wire.i32(8) + wire.i16(1) + wire.array() + wire.array()
    with wire.Connection(start(*lines).bootstrap) as connection:
        assert set_quota(connection, "client-id", None, "controller_mutation_rate", 1) == 0
        response = connection.request(wire.CREATE_TOPICS, 4, wire.array(topic) + wire.i32(60_000) + wire.i8(0))
        assert (response.i32() > 0) == is_throttled


@pytest.mark.parametrize("compression", ["producer", "lz4"])
def test_record_above_the_decompressed_limit_is_rejected(start: Start, compression: str) -> None:
    node = start("max.decompressed.message.bytes=2000", f"compression.type={compression}")
    producer = Producer({"bootstrap.servers": node.bootstrap, "compression.type": "gzip", "linger.ms": 100})

    def errors(*sizes: int) -> set[int | None]:
        outcomes: list[KafkaError | None] = []
        for size in sizes:
            producer.produce("orders", bytes(size), on_delivery=lambda error, _: outcomes.append(error))
        assert producer.flush(60) == 0
        return {error.code() if error else None for error in outcomes}

    assert errors(1900, 1900, 1900) == {None}
    assert errors(2100) == {KafkaError.INVALID_RECORD}
    configs(node, "--alter --topic orders --add-config max.decompressed.message.bytes=3000")
    assert errors(2100) == {None}


def test_kafkas_loggers_and_jmx_reporter_are_accepted(start: Start) -> None:
    node = start()
    configs(node, "--alter --broker 1 --add-config metric.reporters=org.apache.kafka.common.metrics.JmxReporter")
    configs(node, "--alter --broker 1 --add-config metric.reporters=com.example.Reporter", 1)
    configs(node, "--alter --broker-logger 1 --add-config kafka.request.logger=DEBUG,kafka.authorizer.logger=WARN")
    described = configs(node, "--describe --broker-logger 1")
    assert "  audit=WARN" in described and "  requests=DEBUG" in described
    eventually("requests are logged", lambda: "DescribeConfigs version" in node.log_tail())


@pytest.mark.parametrize(("lines", "replica"), [([], -1), ([SELECTOR], 2)])
def test_consumers_are_sent_to_their_rack_only_with_a_selector(start: Start, lines: list[str], replica: int) -> None:
    ports = free_ports(2)
    quorum = ["controller.listener.names=CONTROLLER", f"controller.quorum.voters=1@127.0.0.1:{ports[0]}", *lines]
    listeners = f"listeners=PLAINTEXT://{{address}},CONTROLLER://127.0.0.1:{ports[0]}"
    leader = start(*quorum, "node.id=1", "process.roles=broker,controller", listeners, "broker.rack=a")
    start(*quorum, "node.id=2", "process.roles=broker", "broker.rack=b")
    create = ["kafka-topics", "--create", "--topic", "orders", "--replica-assignment", "1:2"]
    subprocess.run([*create, "--bootstrap-server", leader.bootstrap], executable=leader.binary, check=True)
    with wire.Connection(leader.bootstrap) as connection:
        eventually("both have a record", lambda: wire.produce(connection, "orders", wire.batch(b"a").encode())[0] == 0)
        response = connection.request(wire.FETCH, 11, wire.fetch_body("orders", 0, 0) + wire.string("b"))
    response.take(14), response.string(), response.take(8)
    assert response.i16() == 0
    response.take(28)
    assert response.i32() == replica


@pytest.mark.default(normal="topic-policy", failure="topic-policy")
def test_topic_policy_of_the_file_applies_until_the_cluster_sets_another(start: Start) -> None:
    node = start("topic.policy.name.pattern=[a-z]+[.].+", "topic.policy.ranges=partitions:..4")
    with wire.Connection(node.bootstrap) as connection:
        assert wire.create_topic(connection, "shop.orders", 4) == 0
        assert wire.create_topic(connection, "orders") == wire.create_topic(connection, "a.b", 5) == POLICY_VIOLATION
        rules = "topic.policy.ranges=[partitions:..8,retention.ms:..604800000],topic.policy.exempt.pattern=_.*"
        configs(node, f"--alter --broker-defaults --add-config {rules}")
        assert wire.create_topic(connection, "a.b", 5) == wire.create_topic(connection, "_schemas", 9) == 0
    refusal = configs(node, "--alter --topic a.b --add-config retention.ms=-1", 1)
    assert "topic.policy.ranges requires retention.ms:..604800000" in refusal


def test_invalid_topic_policy_prevents_the_start(start: Start) -> None:
    node = start("topic.policy.ranges=partitions:9..1", waits=False)
    eventually("the node exits", lambda: not node.alive())
    assert node.stop() != 0 and "the minimum exceeds the maximum" in node.log_tail()
