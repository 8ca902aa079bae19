"""Compose files that rely on the defaults of Kafka's images either work, or are refused with a remedy."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from docker_engine import NODE_IMAGE, Engine
from ports import free_port

from checks import expect
from cluster import eventually
from prerequisites import ROOT, program

pytestmark = [
    pytest.mark.suite("docker"),
    pytest.mark.long,
    pytest.mark.needs("docker", "kcat"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
    pytest.mark.root,
]
WAIT_S = 120
PRODUCE = "chronik topic create orders && echo first | chronik produce orders"
CONSUME = "chronik consume orders --from start"


class Project:
    """A Compose project that runs a file of the directory `deployments`."""

    def __init__(self, engine: Engine, file: Path) -> None:
        self.engine, self.file = engine, file

    def compose(self, *arguments: str) -> str:
        return self.engine.run("docker-compose", "-p", "chronik-deployment", "-f", str(self.file), *arguments)

    def up(self, name: str, edit: Callable[[str], str] = str) -> None:
        text = (Path(__file__).with_name("deployments") / f"{name}.yml").read_text()
        self.file.write_text(edit(text).replace("image: chronik", f"image: {NODE_IMAGE}"))
        self.compose("up", "-d")

    def container(self, service: str) -> str:
        labels = ("project=chronik-deployment", f"service={service}")
        return self.engine.run("docker", "ps", "-aq", *(f"-f=label=com.docker.compose.{it}" for it in labels)).strip()

    def log(self, service: str = "kafka") -> str:
        return self.engine.run("docker", "logs", self.container(service))

    def shell(self, script: str, service: str = "kafka") -> str:
        """Run a script in a service once its node is ready."""
        waiting = f"until chronik-server health >/dev/null 2>&1; do sleep 0.3; done; {script}"
        return self.engine.run("docker", "exec", self.container(service), "sh", "-c", waiting, timeout_s=WAIT_S)

    def refusal(self, service: str) -> str:
        """Wait until a service fails, and return its log."""
        assert self.engine.run("docker", "wait", self.container(service), timeout_s=WAIT_S).strip() != "0"
        return self.log(service)


@pytest.fixture
def project(engine: Engine, tmp_path: Path) -> Iterator[Project]:
    project = Project(engine, tmp_path / "compose.yml")
    yield project
    print(project.compose("logs", "--no-color", "--tail=20"))
    project.compose("down", "-v", "-t", "0")


@pytest.mark.parametrize(("path", "user"), [("/tmp/kafka-logs", "root"), ("/tmp", "chronik"), ("/kafka", "chronik")])
def test_records_survive_in_a_volume_at_a_default_path(project: Project, path: str, user: str) -> None:
    project.up("default-log-dir", lambda text: text.replace("/tmp/kafka-logs", path).replace("root", user))
    project.shell(PRODUCE)
    assert "is unused" not in project.log()
    project.compose("down")
    project.compose("up", "-d")
    assert "first" in project.shell(CONSUME)


@pytest.mark.parametrize("user", ["10001", "1000", "1001"])
def test_new_volume_at_each_default_path_is_writable(engine: Engine, user: str) -> None:
    source = (ROOT / "crates/chronik-server/src/config/sources/volumes.rs").read_text()
    paths = re.findall(r'"(/.*?)"', source.partition("const KAFKA_DATA_DIRS")[2].partition("\n];")[0])
    assert "/tmp/kafka-logs" in paths
    volumes, directories = [f"--volume={it}" for it in paths], [f"{it}/raft" for it in paths]
    engine.run("docker", "run", "--rm", "--user", user, *volumes, NODE_IMAGE, "mkdir", *directories)


def test_data_in_the_images_own_volume_is_not_left_for_another_volume(project: Project) -> None:
    project.up("default-log-dir", lambda text: text.replace("/tmp/kafka-logs", "/data"))
    project.shell(PRODUCE)
    expect("unused volumes", re.findall(r"(\S+) is unused.*is lost", project.log()), ["/data"])
    # Compose passes the anonymous volume on to the new container, as it does in an upgrade.
    project.up("default-log-dir")
    assert "first" in project.shell(CONSUME)
    assert re.search("/tmp/kafka-logs is unused.*move the data", project.log())


def test_brokers_of_one_zookeeper_are_refused(project: Project) -> None:
    project.up("zookeeper-three-brokers")
    for service in ("east", "west", "north"):
        assert "controller.quorum.voters" in project.refusal(service)


def test_node_without_variables_serves_its_host_and_other_containers(engine: Engine, project: Project) -> None:
    port = free_port()
    # The node's port changes too, so that no client is sent to port 9092 of this machine.
    published = f'["127.0.0.1:{port}:{port}"]\n    command: ["--kafka-port={port}"]'
    project.up("no-variables", lambda text: text.replace('["9092:9092"]', published))
    project.shell(PRODUCE)
    project.compose("restart")
    project.shell("chronik status")
    kcat = (program("kcat"), "-b", f"127.0.0.1:{port}")
    assert f"at localhost:{port}" in engine.run(*kcat, "-L")
    assert "first" in engine.run(*kcat, "-C", "-t", "orders", "-e", "-X", "broker.address.family=v4")
    other = ("docker", "run", "--rm", "--network=chronik-deployment_default", NODE_IMAGE)
    assert "first" in engine.run(*other, *CONSUME.split(), "-b", f"kafka:{port}")


@pytest.mark.parametrize("advertised", ["kafka:9092", "localhost:19092"])
def test_cli_finds_the_listener_of_its_container(project: Project, advertised: str) -> None:
    project.up("listener-on-host-name", lambda text: advertised.join(text.rsplit("kafka:9092", 1)))
    assert "first" in project.shell(f"chronik status && {PRODUCE} && {CONSUME}")


def test_services_for_other_images_are_translated_or_refused(engine: Engine, project: Project) -> None:
    project.up("other-images")
    assert "KAFKA_ADVERTISED_LISTENERS: INSIDE://panda:9092" in project.refusal("panda")
    joined = engine.run("docker", "run", "--rm", NODE_IMAGE, "redpanda start", "--node-id 3", check=False)
    assert "KAFKA_NODE_ID: 3" in joined
    topics = "kafka-topics --bootstrap-server localhost:9092 --describe"
    eventually("the topic exists", lambda: "PartitionCount: 4" in project.shell(topics, "legacy"))
    assert "localhost" in project.shell("kafka-cluster list-endpoints -b 127.0.0.1:9092", "legacy")
