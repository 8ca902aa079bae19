"""The schema registry's port on a real node. The server's Rust tests cover its HTTP rules."""

from __future__ import annotations

import resource
import socket
from contextlib import ExitStack
from pathlib import Path

import pytest
from ports import free_port, free_ports
from registry_port import PORT, RegistryPort

import wire
from cluster import eventually
from daemon import Chronik
from security import await_line, await_ready, broker, metric, page

pytestmark = [pytest.mark.suite("registry-listener"), pytest.mark.full, pytest.mark.chronik_only]

CONNECTIONS_MAX = 1_024
THREADS = {"registry-http", "schemas", "payloads"}
LOOPBACK = {"CHRONIK_BIND": "127.0.0.1"}
CLUSTERED = {"CHRONIK_CLUSTER_ENABLED": "true", "CHRONIK_NODE_ID": "1"}


def announces_registry(port: int) -> bool:
    """Whether a listener's ApiVersions response has the registry's feature."""
    with wire.Connection(f"127.0.0.1:{port}") as connection:
        software = wire.compact_string("tests") + wire.compact_string("1") + wire.NO_TAGS
        response = connection.request(wire.API_VERSIONS, 3, software)
        assert response.i16() == 0
        return b"chronik.schema.version" in response.data


def refusal(binary: Path, directory: Path, settings: dict[str, str]) -> tuple[int, str]:
    """Return the exit code and the output of a node that must refuse to start."""
    node = Chronik(binary, directory / "data")
    node.settings |= LOOPBACK | settings
    node.spawn()
    try:
        assert node.process
        return node.process.wait(60), node.log_path.read_text()
    finally:
        node.kill()


@pytest.mark.default(normal="registry-port")
def test_port_serves_many_requests_on_one_connection_and_has_metrics(binary: Path, tmp_path: Path) -> None:
    port = free_port()
    with broker(binary, tmp_path, LOOPBACK | {PORT: str(port)}) as node, RegistryPort(node) as registry:
        assert f"Schemas  http://localhost:{port}\n" in node.log_path.read_text()
        # The first change creates the topic, which may time out on a busy machine.
        eventually("the schema is registered", lambda: registry.register("orders%2Fnew-value").status == 200)
        registered = registry.get("/subjects/orders%2Fnew-value/versions/1")
        assert registered.headers["Content-Type"] == "application/vnd.schemaregistry.v1+json"
        assert registry.get(f"/schemas/ids/{registered.body['id']}").body["schema"] == '"string"'
        assert registry.get("/subjects?subjectPrefix=orders").body == ["orders/new-value"]
        assert registry.get("/metrics").code == 404
        assert registry.register("large", " " * (5 << 20)).code == 413
        assert registry.get("/subjects/missing/versions").code == 40401
        for name in ("connections", "subjects", "schemas", "current", 'topic_owner{owner="managed"}'):
            assert metric(node, f"chronik_schema_registry_{name}") == 1, name
        assert metric(node, 'chronik_schema_registry_requests_total{route="register",status="200"}') == 1
        assert THREADS.issubset(node.thread_names())


def test_variables_of_other_registries_enable_nothing(binary: Path, tmp_path: Path) -> None:
    port = free_port()
    variables = {
        "KAFKA_NODE_ID": "1",
        "KAFKA_SCHEMA_REGISTRY_URL": f"http://127.0.0.1:{port}",
        "KAFKA_SCHEMA_REGISTRY_PORT": str(port),
        "SCHEMA_REGISTRY_LISTENERS": f"http://127.0.0.1:{port}",
        "SCHEMA_REGISTRY_PORT": str(port),
        # Kubernetes sets this for a service named chronik-schema-registry.
        PORT: f"tcp://127.0.0.1:{port}",
    }
    with broker(binary, tmp_path, LOOPBACK | variables) as node:
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", port))
        assert THREADS.isdisjoint(node.thread_names())
        assert not announces_registry(node.port)
        assert "chronik_schema_registry" not in page(node, "/metrics")
        assert "Schemas " not in node.log_path.read_text()


@pytest.mark.default(failure="registry-port")
def test_taken_port_is_reported_with_its_variable(binary: Path, tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", free_port())) as taken:
        code, output = refusal(binary, tmp_path, {PORT: str(taken.getsockname()[1])})
    assert code == 1 and f"another process uses that port. Stop it, or choose another port with {PORT}" in output
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("settings", "cause"),
    [
        ({"CHRONIK_KAFKA_PORT": "{port}"}, "also this node's Kafka port"),
        ({"CHRONIK_HTTP_PORT": "{port}"}, "also this node's HTTP port"),
        ({"CHRONIK_EXTERNAL_LISTENERS": "OUT:{port}"}, "also this node's port for another listener"),
        (
            CLUSTERED | {"CHRONIK_CLUSTER_PEERS": "1@127.0.0.1:{other}:{port}", "CHRONIK_KAFKA_PORT": "{other}"},
            "also this node's Raft port",
        ),
        ({PORT: "http"}, f"{PORT} is 'http'"),
        ({"CHRONIK_SCHEMA_REGISTRY_TOPIC": "my schemas"}, "CHRONIK_SCHEMA_REGISTRY_TOPIC is 'my schemas'"),
        ({"CHRONIK_SCHEMA_REGISTRY_TOPIC": "__consumer_offsets"}, "internal topic"),
    ],
)
def test_invalid_settings_are_refused(binary: Path, tmp_path: Path, settings: dict[str, str], cause: str) -> None:
    port, other = free_ports(2)
    filled = {name: value.format(port=port, other=other) for name, value in settings.items()}
    code, output = refusal(binary, tmp_path, {PORT: str(port)} | filled)
    assert code == 2 and cause in output, output


def test_controller_only_node_shares_the_setting_but_offers_no_registry(binary: Path, tmp_path: Path) -> None:
    port, quorum, http = free_ports(3)
    shared = {
        PORT: str(port),
        "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
        "KAFKA_CONTROLLER_QUORUM_VOTERS": f"9@127.0.0.1:{quorum}",
    }
    controller = Chronik(binary, tmp_path / "controller")
    controller.settings |= shared | {
        "CHRONIK_HTTP_PORT": str(http),
        "KAFKA_NODE_ID": "9",
        "KAFKA_PROCESS_ROLES": "controller",
        "KAFKA_LISTENERS": f"CONTROLLER://127.0.0.1:{quorum}",
    }
    controller.spawn()
    try:
        await_line(controller, "Controller 9 is ready")
        assert f"{PORT} has no effect on a controller-only node" in controller.log_path.read_text()
        kafka = free_port()
        own = {
            "KAFKA_NODE_ID": "1",
            "KAFKA_PROCESS_ROLES": "broker",
            "KAFKA_LISTENERS": f"PLAINTEXT://127.0.0.1:{kafka}",
        }
        # The broker could not bind the port if the controller had.
        with broker(binary, tmp_path, shared | own, kafka) as node, RegistryPort(node) as registry:
            assert registry.register("orders-value").code == 200
            assert (announces_registry(kafka), announces_registry(quorum)) == (True, False)
            assert THREADS.isdisjoint(controller.thread_names())
            assert "chronik_schema_registry" not in page(controller, "/metrics")
    finally:
        controller.kill()


def test_node_without_a_quorum_reports_that_it_is_starting_and_stops_gracefully(binary: Path, tmp_path: Path) -> None:
    node = Chronik(binary, tmp_path / "data")
    raft, other_kafka, other_raft = free_ports(3)
    peers = f"1@127.0.0.1:{node.port}:{raft},2@127.0.0.1:{other_kafka}:{other_raft}"
    node.settings |= LOOPBACK | CLUSTERED | {PORT: str(free_port()), "CHRONIK_CLUSTER_PEERS": peers}
    node.spawn()
    try:
        await_line(node, "Schema registry on")
        with RegistryPort(node) as registry:
            assert registry.get().code == 503
            assert node.stop() == 0
    finally:
        node.kill()


def test_idle_clients_at_the_limit_keep_out_neither_a_client_nor_a_health_check(binary: Path, tmp_path: Path) -> None:
    hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard_limit, hard_limit))
    port = free_port()
    with ExitStack() as idle, broker(binary, tmp_path, LOOPBACK | {PORT: str(port)}) as node:
        for index in range(CONNECTIONS_MAX + 50):
            idle.enter_context(socket.create_connection(("127.0.0.1", port))).sendall(b"GET /sub"[: index % 9])
        assert '"live"' in page(node, "/health/live")
        eventually("evictions", lambda: metric(node, "chronik_schema_registry_connections_evicted_total") >= 50)
        assert metric(node, "chronik_schema_registry_connections") <= CONNECTIONS_MAX
        with RegistryPort(node) as registry:
            assert registry.get("/schemas/types").status == 200


def test_restarted_node_serves_its_schemas_on_the_same_port(binary: Path, tmp_path: Path) -> None:
    with broker(binary, tmp_path, LOOPBACK | {PORT: str(free_port())}) as node:
        with RegistryPort(node) as registry:
            schema_id = registry.register("orders-value").body["id"]
            assert node.stop() == 0
        node.spawn()
        await_ready(node, 2)
        with RegistryPort(node) as registry:
            assert registry.get(f"/schemas/ids/{schema_id}").body["schema"] == '"string"'
