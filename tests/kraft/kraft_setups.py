"""Loads the Kafka configurations in `configs/`, and runs them as processes. `configs/README.md` defines the format."""

from __future__ import annotations

import json
import os
import re
import socket
import subprocess
import tomllib
import urllib.error
import urllib.request
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ClusterMetadata
from ports import free_port

from cluster import eventually
from daemon import Chronik

CONFIGS = Path(__file__).parent / "configs"
NAMES = sorted(path.stem for path in CONFIGS.glob("*.toml"))
TIMEOUT_S = 60


@dataclass
class Places:
    """What the placeholders of a configuration stand for."""

    # The host of a node.
    host: Callable[[int], str]
    # The port that stands for a node's usual port, such as 9092.
    port: Callable[[int, int], int]
    # The address to listen on.
    bind: str
    # The directory with certificates and keystores.
    secrets: str

    def fill(self, text: str, node: int) -> str:
        """Replace the placeholders in a node's settings."""

        def value(match: re.Match[str]) -> str:
            name, owner = match[1], int(match[2] or node)
            if name.isdigit():
                return str(self.port(owner, int(name)))
            known = {"id": str(node), "host": self.host(owner), "bind": self.bind, "secrets": self.secrets}
            return known.get(name) or ("" if name == "bind" else socket.gethostname())

        return re.sub(r"\{(id|host|bind|secrets|machine|\d+)(?::(\d+))?\}", value, text)


def load(name: str) -> dict[str, Any]:
    """Read a configuration."""
    return tomllib.loads((CONFIGS / f"{name}.toml").read_text())


class KraftNode(Chronik):
    """A process that takes everything but its directory and HTTP port from Kafka's settings."""

    def __init__(self, binary: Path, directory: Path, node_id: int, form: str, text: str) -> None:
        super().__init__(binary, directory / f"node-{node_id}")
        self.node_id, self.form, self.text = node_id, form, text
        self.properties = directory / f"node-{node_id}.properties"

    def prepare(self) -> None:
        self.properties.write_text(self.text)

    def environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("CHRONIK_", "KAFKA_"))}
        if self.form == "properties":
            kafka = {"CHRONIK_PROPERTIES": str(self.properties)}
        else:
            kafka = dict(line.split("=", 1) for line in self.text.splitlines() if line)
        own = {"DATA_DIR": str(self.data_dir), "HTTP_PORT": str(self.port), "HTTP_BIND": "127.0.0.1"}
        return inherited | kafka | {f"CHRONIK_{name}": value for name, value in own.items()} | self.settings

    def replace(self, old: str, new: str) -> None:
        """Change the settings for the next start."""
        if old not in self.text:
            raise AssertionError(f"the settings of node {self.node_id} lack {old!r}")
        self.text = self.text.replace(old, new)

    def get(self, path: str) -> dict[str, Any]:
        """Return a JSON response of the HTTP port, whatever its status."""
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://127.0.0.1:{self.port}{path}", timeout=TIMEOUT_S) as response:
                return dict(json.load(response))
        except urllib.error.HTTPError as error:
            return dict(json.load(error))

    def is_ready(self) -> bool:
        """Whether the node reports that it is ready. Fails if it has exited."""
        if not self.alive():
            raise RuntimeError(f"node {self.node_id} has exited\n{self.log_tail()}")
        return self.get("/health/ready").get("status") == "ready"

    def wait_until_ready(self) -> None:
        eventually(f"node {self.node_id} is ready", self.is_ready, TIMEOUT_S)

    def await_line(self, part: str) -> None:
        """Wait until the log contains `part`."""
        eventually(f"node {self.node_id} logs {part!r}", lambda: part in self.log_path.read_text(), TIMEOUT_S)

    def await_refusal(self, *parts: str) -> None:
        """Wait until the node exits with an error that contains all parts."""
        eventually(f"node {self.node_id} exits", lambda: not self.alive(), TIMEOUT_S)
        log = self.log_tail(6)
        if self.stop() == 0 or not all(part in log for part in parts):
            raise AssertionError(f"node {self.node_id} did not fail with {parts}:\n{log}")


class Setup:
    """The nodes of one configuration, on loopback."""

    def __init__(self, binary: Path, directory: Path, name: str, secrets: Path | None = None) -> None:
        self.binary, self.config = binary, load(name)
        ports: dict[tuple[int, int], int] = defaultdict(free_port)
        self.places = Places(lambda _: "localhost", lambda *key: ports[key], "127.0.0.1", str(secrets))
        self.nodes = {
            node: KraftNode(binary, directory, node, self.config["form"], self.places.fill(group["settings"], node))
            for group in self.config["nodes"]
            for node in group["ids"]
        }

    def start(self, *ids: int) -> None:
        """Start the given nodes, or all, unless they run, and wait until they are ready."""
        self.spawn(*ids)
        for node in ids or self.nodes:
            self.nodes[node].wait_until_ready()

    def spawn(self, *ids: int) -> None:
        """Start the given nodes, or all, unless they run."""
        for node in ids or self.nodes:
            if not self.nodes[node].alive():
                self.nodes[node].spawn()

    def close(self) -> None:
        """Kill all nodes, and print their logs for pytest to show after a failure."""
        for node in self.nodes.values():
            node.kill()
            print(f"--- node {node.node_id}\n{node.log_tail(25)}")

    def address(self, node: int, listener: int = 0) -> str:
        """The address that a broker advertises for one of the configuration's listeners."""
        return self.places.fill(self.config["listeners"][listener]["advertised"], node)

    def client(self, node: int, listener: int = 0, key: str = "client") -> dict[str, Any]:
        """The settings of a librdkafka client."""
        settings = self.config["listeners"][listener].get(key, {})
        filled = {name: self.places.fill(value, node) for name, value in settings.items()}
        address = "localhost:" + self.address(node, listener).rsplit(":", 1)[1]
        return {"bootstrap.servers": address, "broker.address.family": "v4", "log_level": 0, **filled}

    def metadata(self, node: int, listener: int = 0, topic: str | None = None) -> ClusterMetadata:
        """What a client of this broker sees."""
        try:
            return AdminClient(self.client(node, listener)).list_topics(topic, timeout=TIMEOUT_S)
        except KafkaException as error:
            raise AssertionError(str(error)) from error

    def await_brokers(self, node: int, *ids: int) -> None:
        """Wait until a broker lists exactly these brokers."""
        eventually(f"node {node} lists {ids}", lambda: set(self.metadata(node).brokers) == set(ids), TIMEOUT_S)

    def produce(self, node: int, topic: str, value: str, listener: int = 0) -> None:
        """Write one record to partition 0 with acks=all."""
        outcomes: list[KafkaError | None] = []
        producer = Producer({**self.client(node, listener), "enable.idempotence": True})
        producer.produce(topic, value.encode(), partition=0, on_delivery=lambda error, _: outcomes.append(error))
        producer.flush(TIMEOUT_S)
        if outcomes != [None]:
            raise AssertionError(f"writing {value!r} through node {node}: {outcomes}")

    def consume(self, node: int, topic: str, count: int) -> list[str]:
        """Read the first records of partition 0."""
        consumer = Consumer({**self.client(node), "group.id": "reader", "enable.auto.commit": False})
        try:
            consumer.assign([TopicPartition(topic, 0, 0)])
            return [(record.value() or b"").decode() for record in consumer.consume(count, TIMEOUT_S)]
        finally:
            consumer.close()

    def chronik(self, node: int, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Run a `chronik` command against a broker."""
        command = ["chronik", *arguments, *([] if "-b" in arguments else ["-b", self.address(node)])]
        return subprocess.run(command, executable=self.binary, capture_output=True, text=True, check=False)

    def members(self, node: int) -> dict[int, dict[str, Any]]:
        """The output of `chronik node list`, by node id."""
        listed = self.chronik(node, "node", "list", "--format", "json")
        if listed.returncode != 0:
            raise AssertionError(listed.stderr)
        return {member["node"]: member for member in json.loads(listed.stdout)}

    def voters(self, node: int) -> set[int]:
        """The voters of the metadata quorum."""
        return {node for node, member in self.members(node).items() if member["role"] in ("leads", "votes")}
