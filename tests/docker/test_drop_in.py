"""The image replaces Kafka's images in Compose files, and still runs as earlier Chronik images did."""

from __future__ import annotations

import os
import re
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from docker_engine import NODE_IMAGE, Engine
from kafka import KafkaConsumer, KafkaProducer, TopicPartition
from pages import blocks
from ports import free_port

from checks import expect
from cluster import eventually
from prerequisites import ROOT

pytestmark = [
    pytest.mark.suite("docker"),
    pytest.mark.long,
    pytest.mark.needs("docker"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
    pytest.mark.root,
]
COMPOSE_FILES = sorted(Path(__file__).with_name("compose").glob("*.yml"))
WAIT_S = 120
# Starts a container with the arguments of `docker run`, and returns its name.
Start = Callable[..., str]


def owned(path: Path, uid: int, mode: int = 0o755) -> Path:
    """Give a file, or a new directory, to a user."""
    if not path.exists():
        path.mkdir()
    os.chown(path, uid, uid)
    path.chmod(mode)
    return path


def inspect(engine: Engine, container: str, field: str) -> str:
    """Return a field of a container's state."""
    return engine.run("docker", "inspect", "--format", f"{{{{.State.{field}}}}}", container).strip()


def await_healthy(engine: Engine, container: str) -> None:
    """Wait for a container's health check, and fail with its log if it exits."""

    def is_settled() -> bool:
        return inspect(engine, container, "Health.Status") != "starting"

    eventually(f"the health check of {container} has a result", is_settled, WAIT_S)
    assert inspect(engine, container, "Health.Status") == "healthy", engine.run("docker", "logs", container)


def server_uid(engine: Engine, container: str) -> int:
    """Return the uid of the container's first process, after checking that it is the server."""
    name, *uids = engine.run("docker", "exec", container, "ps", "-o", "comm=,ruid=,euid=,suid=", "1").split()
    expect("process 1", name, "chronik-server")
    (uid,) = set(uids)
    return int(uid)


def stop_gracefully(engine: Engine, container: str) -> None:
    """Send SIGTERM, and check that the server handled it."""
    engine.run("docker", "stop", "-t", "60", container)
    expect("exit code", inspect(engine, container, "ExitCode"), "0")


@pytest.fixture
def start(engine: Engine) -> Iterator[Start]:
    """A function that starts containers, which are removed after the test."""
    names: list[str] = []

    def run(*arguments: str) -> str:
        names.append(f"chronik-test-{uuid.uuid4().hex[:8]}")
        engine.run("docker", "run", "-d", "--name", names[-1], *arguments)
        return names[-1]

    yield run
    engine.run("docker", "rm", "-f", "-v", *names, check=False)


@pytest.mark.parametrize("source", COMPOSE_FILES, ids=lambda path: path.stem)
def test_compose_file_works_with_only_the_image_replaced(engine: Engine, source: Path, tmp_path: Path) -> None:
    file = tmp_path / "compose.yml"
    file.write_text(re.sub(r"image: .*", f"image: {NODE_IMAGE}", source.read_text()))
    ports = {name: free_port() for name in ("PORT", "PORT_1", "PORT_2")}
    (tmp_path / ".env").write_text("".join(f"{name}={port}\n" for name, port in ports.items()))
    for uid in (1000, 1001):
        owned(tmp_path / f"uid-{uid}", uid)
    bootstrap = f"localhost:{ports['PORT']}"

    def compose(*arguments: str, check: bool = True) -> str:
        project = ("-p", "chronik-drop-in", "-f", str(file), "--env-file", str(tmp_path / ".env"))
        return engine.run("docker-compose", *project, *arguments, check=check)

    def up() -> str:
        compose("up", "-d")
        broker, init = (compose("ps", "-q", service).strip() for service in ("kafka", "init"))
        await_healthy(engine, broker)
        expect("exit code of the init container", engine.run("docker", "wait", init, timeout_s=WAIT_S).strip(), "0")
        return broker

    try:
        broker = up()
        assert server_uid(engine, broker) != 0
        producer = KafkaProducer(bootstrap_servers=bootstrap, acks="all")
        expect("partitions", len(producer.partitions_for("orders")), 4)
        producer.send("orders", b"first", partition=3).get(WAIT_S)
        producer.close()
        stop_gracefully(engine, broker)
        # `down` drops anonymous volumes, so the record survives only in the file's own volume.
        compose("down")
        up()
        consumer = KafkaConsumer(
            bootstrap_servers=bootstrap, auto_offset_reset="earliest", consumer_timeout_ms=WAIT_S * 1000
        )
        consumer.assign([TopicPartition("orders", 3)])
        expect("record", next(consumer).value, b"first")
        consumer.close()
    finally:
        print(compose("logs", "--no-color", "--tail=40", check=False))
        compose("down", "-v", "-t", "0", check=False)


def test_compose_file_of_the_manual_creates_its_topic(engine: Engine, tmp_path: Path) -> None:
    text = next(block.text for block in blocks("docs/docker.md") if block.language == "yaml")
    text = text.replace("image: chronik", f"image: {NODE_IMAGE}").replace('"9092:', f'"127.0.0.1:{free_port()}:')
    (tmp_path / "compose.yml").write_text(text)
    compose = ("docker-compose", "-p", "chronik-drop-in", "-f", str(tmp_path / "compose.yml"))
    try:
        assert "Created topic orders." in engine.run(*compose, "up", "--exit-code-from", "init")
    finally:
        engine.run(*compose, "down", "-v", "-t", "0", check=False)


def test_user_is_numeric_and_not_root(engine: Engine) -> None:
    expect("user", engine.run("docker", "inspect", "--format", "{{.Config.User}}", NODE_IMAGE).strip(), "10001")


def test_image_has_ca_certificates(engine: Engine) -> None:
    bundle = engine.run("docker", "run", "--rm", NODE_IMAGE, "cat", "/etc/ssl/certs/ca-certificates.crt")
    assert bundle.count("BEGIN CERTIFICATE") > 50


def test_every_script_is_at_every_path(engine: Engine) -> None:
    tools = (ROOT / "docker/tools.txt").read_text().split()
    paths = [
        f"{at}{tool}{end}"
        for at in ("", "/opt/kafka/bin/", "/opt/bitnami/kafka/bin/")
        for tool in tools
        for end in ("", ".sh")
    ]
    script = 'for tool; do "$tool" --version 2>&1 | head -n 1; done'
    lines = engine.run("docker", "run", "--rm", NODE_IMAGE, "bash", "-c", script, "-", *paths).splitlines()
    expect("scripts that are not Chronik's", [line for line in lines if "chronik" not in line.lower()], [])
    expect("lines", len(lines), len(paths))


def test_switching_users_cannot_reach_root(engine: Engine) -> None:
    script = (
        "for uid in 1000 1001; do /usr/local/lib/chronik/become-$uid --reuid 0 id -u 2>/dev/null || echo denied; done"
    )
    expect("output", engine.run("docker", "run", "--rm", NODE_IMAGE, "sh", "-c", script).split(), ["denied"] * 2)


def test_private_secret_selects_its_owner(engine: Engine, start: Start, tmp_path: Path) -> None:
    secret = tmp_path / "password"
    secret.write_text("secret")
    container = start("-v", f"{owned(secret, 1000, 0o600)}:/etc/kafka/secrets/password", NODE_IMAGE)
    await_healthy(engine, container)
    expect("uid", server_uid(engine, container), 1000)


def test_foreign_owner_without_new_privileges_names_the_remedy(engine: Engine, start: Start, tmp_path: Path) -> None:
    volume = f"{owned(tmp_path / 'data', 1000)}:/var/lib/kafka/data"
    container = start("--security-opt=no-new-privileges", "-v", volume, NODE_IMAGE)
    expect("exit code", engine.run("docker", "wait", container).strip(), "1")
    assert 'user: "1000"' in engine.run("docker", "logs", container)


@pytest.mark.parametrize(("uid", "target"), [(1000, "/var/lib/kafka/data"), (1001, "/bitnami/kafka/data")])
def test_volume_without_kafkas_metadata_is_refused_unchanged(
    engine: Engine, start: Start, tmp_path: Path, uid: int, target: str
) -> None:
    data = owned(tmp_path / "data", uid)
    (data / "meta.properties").write_text("version=1\nnode.id=1\ncluster.id=MkU3OEVBNTcwNTJENDM2Qk\n")
    (owned(data / "orders-0", uid) / "00000000000000000000.log").write_bytes(b"records")
    before = {path: path.stat().st_mtime_ns for path in (data, *data.rglob("*"))}
    script = "kafka-storage format -g -t $(kafka-storage random-uuid) -c /etc/kafka/kafka.properties && /run.sh"
    container = start("-v", f"{data}:{target}", NODE_IMAGE, "bash", "-c", script)
    expect("exit code", engine.run("docker", "wait", container).strip(), "1")
    assert "Apache Kafka" in engine.run("docker", "logs", container)
    expect("files", {path: path.stat().st_mtime_ns for path in (data, *data.rglob("*"))}, before)


@pytest.mark.parametrize("user", ["1000:1000", "1001", "appuser", "4321:4321"])
def test_any_user_can_run_without_a_volume(engine: Engine, start: Start, user: str) -> None:
    await_healthy(engine, start("--user", user, NODE_IMAGE))


def test_node_without_kafka_settings_keeps_its_own_defaults(engine: Engine, start: Start) -> None:
    container = start(NODE_IMAGE)
    await_healthy(engine, container)
    assert "3 partitions" in engine.run("docker", "exec", container, "chronik", "topic", "create", "orders")


def test_kafka_sample_configuration_starts(engine: Engine, start: Start) -> None:
    script = (
        "cd /opt/kafka; bin/kafka-storage.sh format --standalone -t MkU3OEVBNTcwNTJENDM2Qk -c config/server.properties"
        " && exec bin/kafka-server-start.sh config/server.properties"
    )
    container = start(NODE_IMAGE, "sh", "-c", script)
    await_healthy(engine, container)
    output = engine.run("docker", "exec", container, "kafka-cluster", "cluster-id", "-b", "localhost:9092")
    expect("output", output, "Cluster ID: MkU3OEVBNTcwNTJENDM2Qk\n")


@pytest.mark.parametrize("arguments", [["--config", "node.toml"], ["server", "--config", "node.toml"]])
def test_flags_and_a_chronik_volume_work_as_before(
    engine: Engine, start: Start, tmp_path: Path, arguments: list[str]
) -> None:
    data = owned(tmp_path / "data", 10001, 0o700)
    (data / "node.toml").write_text("kafka.port = 9999\n")
    hardened = ("--read-only", "--cap-drop=ALL", "--security-opt=no-new-privileges")
    container = start(*hardened, "-v", f"{data}:/var/lib/chronik", NODE_IMAGE, *arguments)
    await_healthy(engine, container)
    expect("uid", server_uid(engine, container), 10001)
    assert (data / "raft").is_dir()
    engine.run(
        "docker", "run", "--rm", f"--network=container:{container}", NODE_IMAGE, "status", "-b", "localhost:9999"
    )
    stop_gracefully(engine, container)


def test_no_chronik_command_is_mistaken_for_a_program(engine: Engine) -> None:
    overview = engine.run("docker", "run", "--rm", NODE_IMAGE, "help")
    section = overview.partition("Commands:\n")[2].partition("\n\n")[0]
    commands = re.findall(r"^  (\S+)", section, re.MULTILINE)
    commands += re.findall(r"\w+", " ".join(re.findall(r"\[alias(?:es)?:([^]]*)]", section)))
    assert {"status", "groups"} <= set(commands)
    script = 'for name; do /entrypoint.sh "$name" --help 2>&1 | grep -q "Usage: chronik" || echo "$name"; done'
    expect("shadowed commands", engine.run("docker", "run", "--rm", NODE_IMAGE, "sh", "-c", script, "-", *commands), "")
