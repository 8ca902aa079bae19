"""Tests of the image and the compose file on a real Docker engine."""

from __future__ import annotations

import contextlib
import json
import re
import shlex
import shutil
import tempfile
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import kafka
import pytest
from docker_engine import BASE_IMAGE, COMPOSE_FILE, NODE_IMAGE, PROJECT, STAGED, Engine
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.admin import NewTopic
from pages import blocks
from ports import free_port
from test_compose_build import cached_program

import wire
from checks import expect
from cluster import catch_up, eventually, metadata
from prerequisites import ROOT

pytestmark = [
    pytest.mark.suite("docker"),
    pytest.mark.long,
    pytest.mark.needs("docker"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
    pytest.mark.root,
]
NODES = (1, 2, 3)
# Compose starts this node only if it is named.
FOURTH = 4
HEALTHY_WAIT_S = 60


class ComposeCluster:
    """The nodes of the compose file, on free host ports."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.kafka_ports = {node: free_port() for node in (*NODES, FOURTH)}
        self.http_ports = {node: free_port() for node in (*NODES, FOURTH)}
        engine.environment.update(
            {
                "CHRONIK_IMAGE": NODE_IMAGE,
                "CHRONIK_BASE": BASE_IMAGE,
                "CHRONIK_BUILD_BASE": BASE_IMAGE,
                "CHRONIK_IMAGE_BINARY": STAGED,
                **{f"KAFKA_PORT_{node}": str(port) for node, port in self.kafka_ports.items()},
                **{f"HTTP_PORT_{node}": str(port) for node, port in self.http_ports.items()},
            }
        )

    def address(self, node: int) -> str:
        """Return the address of a node for clients on the host."""
        return f"localhost:{self.kafka_ports[node]}"

    def state(self, node: int) -> str:
        """Return the status of a container's health check."""
        output = self.engine.run("docker", "inspect", "--format", "{{.State.Health.Status}}", f"chronik-node-{node}")
        return output.strip()

    def await_healthy(self, *nodes: int) -> None:
        """Wait until Docker reports the containers as healthy."""
        deadline = time.monotonic() + HEALTHY_WAIT_S
        while any(self.state(node) != "healthy" for node in nodes):
            if time.monotonic() > deadline:
                logs = self.engine.compose("logs", "--tail=20", check=False)
                raise RuntimeError(f"not healthy after {HEALTHY_WAIT_S} s\n{logs}")
            time.sleep(0.3)

    def containers(self) -> set[str]:
        """Return the ids of the running containers."""
        return set(self.engine.run("docker", "ps", "-q", "-f", f"label=com.docker.compose.project={PROJECT}").split())

    def up(self) -> None:
        """Start the three nodes, unless they are running, and wait until they are healthy."""
        self.engine.compose("up", "-d")
        expect("containers", len(self.containers()), len(NODES))
        self.await_healthy(*NODES)

    def ensure_topic(self, name: str, partitions: int, replicas: int) -> None:
        """Create a topic, unless an earlier test has."""
        admin = KafkaAdminClient(bootstrap_servers=self.address(1))
        if name not in admin.list_topics():
            admin.create_topics([NewTopic(name, partitions, replicas)])
        admin.close()
        catch_up([self.address(node) for node in NODES])

    def metrics(self, node: int) -> str:
        """Return the metrics of a node."""
        with urllib.request.urlopen(f"http://localhost:{self.http_ports[node]}/metrics", timeout=10) as response:
            return response.read().decode()


def broker_ids(bootstrap: str) -> list[int]:
    """Return the ids of the brokers in a node's Metadata response."""
    with wire.Connection(bootstrap) as connection:
        return sorted(metadata(connection, []).brokers)


def broker_addresses(bootstrap: str) -> list[tuple[int, str, int]]:
    """Return the id, host and port of each broker, as one node reports them."""
    admin = KafkaAdminClient(bootstrap_servers=bootstrap)
    try:
        brokers = admin.describe_cluster()["brokers"]
        return sorted((broker["broker_id"], broker["host"], broker["port"]) for broker in brokers)
    finally:
        admin.close()


@pytest.fixture(scope="module")
def project(engine: Engine) -> Iterator[ComposeCluster]:
    """The compose project with its image built. Its containers may or may not be running."""
    cluster = ComposeCluster(engine)
    try:
        engine.compose("build")
        yield cluster
    finally:
        with contextlib.suppress(Exception):
            engine.compose("--profile", "grow", "down", "-v", check=False)


@pytest.fixture
def cluster(project: ComposeCluster) -> ComposeCluster:
    """The compose project, with three healthy nodes."""
    project.up()
    return project


@pytest.mark.usefixtures("project")
def test_compose_builds_the_image(engine: Engine) -> None:
    engine.run("docker", "image", "inspect", NODE_IMAGE)


def test_up_starts_three_healthy_nodes(project: ComposeCluster) -> None:
    project.up()


@pytest.mark.usefixtures("cluster")
def test_node_does_not_run_as_root(engine: Engine) -> None:
    expect("user", engine.run("docker", "exec", "chronik-node-1", "id", "-u").strip(), "10001")


def test_client_on_the_host_is_given_host_ports(cluster: ComposeCluster) -> None:
    expected = [(node, "localhost", cluster.kafka_ports[node]) for node in NODES]
    for node in NODES:
        expect(f"brokers by node {node}", broker_addresses(cluster.address(node)), expected)
    admin = KafkaAdminClient(bootstrap_servers=cluster.address(2))
    admin.create_topics([NewTopic("orders", 9, 3)])
    want = [(i, i % 3 + 1, [(i + r) % 3 + 1 for r in range(3)]) for i in range(9)]

    def is_placed() -> bool:
        partitions = admin.describe_topics(["orders"])[0]["partitions"]
        found = sorted((part["partition_index"], part["leader_id"], part["replica_nodes"]) for part in partitions)
        expect("placement", found, want)
        return True

    # The client may query a node that has not learned of the new topic yet.
    eventually("the topic is known", is_placed)
    admin.close()
    producer = KafkaProducer(bootstrap_servers=cluster.address(1), acks="all")
    sent = [producer.send("orders", f"{i}".encode(), partition=i % 9) for i in range(90)]
    for future in sent:
        future.get(20)
    producer.close()
    consumer = KafkaConsumer(
        "orders",
        bootstrap_servers=cluster.address(3),
        auto_offset_reset="earliest",
        consumer_timeout_ms=15_000,
    )
    values = {next(consumer).value for _ in range(90)}
    consumer.close()
    expect("records", len(values), 90)


def test_client_in_a_container_is_given_container_names(engine: Engine, cluster: ComposeCluster) -> None:
    cluster.ensure_topic("orders", 9, 3)
    site_packages = Path(kafka.__file__).parents[1]
    script = (
        "import json; from kafka import KafkaAdminClient, KafkaProducer\n"
        "admin = KafkaAdminClient(bootstrap_servers='chronik-node-2:9092')\n"
        "brokers = admin.describe_cluster()['brokers']\n"
        "producer = KafkaProducer(bootstrap_servers='chronik-node-3:9092')\n"
        "[producer.send('orders', b'x', partition=i).get(20) for i in range(9)]\n"
        "print(json.dumps(sorted((b['broker_id'], b['host'], b['port']) for b in brokers)))\n"
    )
    output = engine.run(
        *("docker", "run", "--rm", "--network=chronik", f"--volume={site_packages}:/site:ro"),
        *("--env=PYTHONPATH=/site", BASE_IMAGE, "python3", "-W", "ignore", "-c", script),
    )
    expected = [[node, f"chronik-node-{node}", 9092] for node in NODES]
    expect("brokers inside", json.loads(output.splitlines()[-1]), expected)


def test_killed_container_rejoins_and_learns_of_new_topics(engine: Engine, cluster: ComposeCluster) -> None:
    cluster.ensure_topic("orders", 9, 3)
    engine.run("docker", "kill", "chronik-node-2")
    eventually(
        "node 1 reports a fenced broker",
        lambda: "chronik_brokers_fenced 1" in cluster.metrics(1),
    )
    # Metadata still lists a dead broker for a while (ADR 16), and kafka-python's admin client fails if it picks that
    # one.
    eventually(
        "Metadata no longer lists node 2", lambda: [broker_ids(cluster.address(it)) for it in (1, 3)] == [[1, 3]] * 2
    )
    admin = KafkaAdminClient(bootstrap_servers=[cluster.address(1), cluster.address(3)])
    admin.create_topics([NewTopic("payments", 2, 2)])
    admin.close()
    engine.run("docker", "start", "chronik-node-2")
    cluster.await_healthy(2)
    admin = KafkaAdminClient(bootstrap_servers=cluster.address(2))
    expect("topics", {"orders", "payments"} <= set(admin.list_topics()), True)
    admin.close()


def test_fourth_node_joins_and_leaves(engine: Engine, cluster: ComposeCluster) -> None:
    """Runs the commands in the comment at the top of the compose file."""
    cluster.ensure_topic("orders", 9, 3)
    before, name = cluster.containers(), f"chronik-node-{FOURTH}"

    def replica_counts() -> list[int]:
        with urllib.request.urlopen(f"http://localhost:{cluster.http_ports[1]}/cluster", timeout=10) as response:
            return [node["replicas"] for node in json.load(response)["nodes"]]

    engine.compose("up", "-d", name)
    cluster.await_healthy(FOURTH)
    expected = [(node, "localhost", port) for node, port in cluster.kafka_ports.items()]
    expect("brokers", broker_addresses(cluster.address(FOURTH)), expected)
    tool = ("docker", "exec", "chronik-node-1", "chronik", "node")
    expect("the new node is listed", name in engine.run(*tool, "list"), True)
    eventually(
        "the replicas are balanced",
        lambda: max(counts := replica_counts()) - min(counts) <= 1 and len(counts) == FOURTH,
        180,
    )
    engine.run(*tool, "remove", str(FOURTH), "--yes")
    engine.compose("rm", "-s", "-f", name)
    engine.run("docker", "volume", "rm", f"{PROJECT}_chronik-data-{FOURTH}")
    eventually("three nodes remain", lambda: len(replica_counts()) == len(NODES))
    expect("no other container was recreated", cluster.containers(), before)


def test_volumes_keep_the_data_across_down_and_up(engine: Engine, cluster: ComposeCluster) -> None:
    cluster.ensure_topic("orders", 9, 3)
    cluster.ensure_topic("payments", 2, 2)
    engine.compose("down")
    cluster.up()
    admin = KafkaAdminClient(bootstrap_servers=cluster.address(1))
    expect("topics", {"orders", "payments"} <= set(admin.list_topics()), True)
    admin.close()


@pytest.mark.usefixtures("cluster")
def test_down_with_volumes_removes_everything(engine: Engine) -> None:
    engine.compose("down", "-v")
    for kind, *listing in (("containers", "ps", "-a"), ("volumes", "volume", "ls"), ("networks", "network", "ls")):
        left = engine.run("docker", *listing, "-q", "--filter", f"label=com.docker.compose.project={PROJECT}")
        expect(kind, left.split(), [])


def test_events_and_clients_work_with_the_setting_from_the_readme(engine: Engine, project: ComposeCluster) -> None:
    engine.compose("down", "-v")
    replacements = {"docker-compose -f": f"CHRONIK_CONSOLE=read docker-compose -p {PROJECT} -f"}
    run_block(engine, "README.md", "docker-compose", ROOT, replacements)
    project.await_healthy(*NODES)
    for command, column in (("events", "EVENT"), ("clients", "SOFTWARE")):
        assert column in engine.run("docker", "exec", "chronik-node-1", "chronik", command)
    engine.compose("down", "-v")


def run_block(engine: Engine, page: str, key: str, directory: Path, replacements: dict[str, str]) -> None:
    """Run a code block of the manual in a directory, after substituting the names and ports of these tests."""
    (text,) = [block.text for block in blocks(page) if block.key == key]
    for old, new in replacements.items():
        assert old in text, f"{page} has no {old!r} in its block with {key!r}"
        text = text.replace(old, new)
    engine.run("bash", "-euo", "pipefail", "-c", f"cd {shlex.quote(str(directory))}\n{text}")


def test_single_container_from_the_manual_accepts_records(engine: Engine) -> None:
    port = free_port()
    prebuilt = f"--build-arg BASE={BASE_IMAGE} --build-arg BUILD_BASE={BASE_IMAGE} --build-arg BINARY={STAGED}"
    replacements = {
        "-t chronik .": f"-t {NODE_IMAGE} {prebuilt} .",
        "--name chronik": f"--name {PROJECT}",
        "127.0.0.1:9092:": f"127.0.0.1:{port}:",
        "-v chronik:": f"-v {PROJECT}:",
        "127.0.0.1:9092 chronik": f"127.0.0.1:{port} {NODE_IMAGE}",
    }
    try:
        run_block(engine, "docs/getting-started.md", "docker run", ROOT, replacements)
        engine.run("docker", "exec", PROJECT, "bash", "-c", "until chronik-server health; do sleep 0.1; done")
        producer = KafkaProducer(bootstrap_servers=f"127.0.0.1:{port}", acks="all")
        expect("the first record's offset", producer.send("greetings", b"hello").get(60).offset, 0)
        producer.close()
    finally:
        engine.run("docker", "rm", "-f", PROJECT, check=False)
        engine.run("docker", "volume", "rm", PROJECT, check=False)


def test_secret_from_the_manual_secures_all_nodes(engine: Engine, project: ComposeCluster) -> None:
    """With the `.env` file from the security page, `admin` can connect and an unauthenticated client cannot."""
    engine.compose("down", "-v")
    with tempfile.TemporaryDirectory(prefix="chronik-compose-") as directory:
        shutil.copy(COMPOSE_FILE, directory)
        replacements = {"docker-compose -f": f"docker-compose -p {PROJECT} -f"}
        run_block(engine, "docs/security.md", "docker-compose", Path(directory), replacements)
    project.await_healthy(*NODES)
    # `blocks` adapts this command to a node outside a container.
    [properties] = re.findall(r"^(docker exec .* client-properties) >", (ROOT / "docs/security.md").read_text(), re.M)
    listing = "docker exec -i chronik-node-1 chronik node list --command-config /dev/stdin"
    listed = engine.run("bash", "-o", "pipefail", "-c", f"{properties} | {listing}")
    expect("nodes that admin sees", [node for node in NODES if f"chronik-node-{node}" in listed], list(NODES))
    for node in NODES:
        with wire.Connection(project.address(node)) as anonymous, contextlib.suppress(OSError, wire.Closed):
            metadata(anonymous)
            raise AssertionError(f"node {node} serves an unauthenticated client")
    engine.compose("down", "-v")


def test_compose_v2_accepts_the_file(engine: Engine) -> None:
    engine.run(str(cached_program("docker-compose-2", "docker-compose")), "-f", str(COMPOSE_FILE), "config", "--quiet")
