"""A node that is configured like a Kafka broker behaves like one."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import KafkaError, KafkaException, Message, Producer
from confluent_kafka.admin import AdminClient, ConfigResource, ResourceType
from kafka import KafkaConsumer

from checks import expect
from daemon import Chronik

pytestmark = [pytest.mark.suite("config"), pytest.mark.full, pytest.mark.chronik_only]

TIMEOUT_S = 60.0
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
GID = 20000


class Node(Chronik):
    """A node that has only the arguments and variables that a test gives it."""

    def __init__(self, binary: Path, data_dir: Path) -> None:
        super().__init__(binary, data_dir)
        self.launcher: list[str] = []
        self.arguments: list[str] = []
        self.settings = {"KAFKA_LISTENERS": f"PLAINTEXT://127.0.0.1:{self.port}", "KAFKA_LOG_DIRS": str(data_dir)}

    def command(self) -> list[str]:
        return [*self.launcher, str(self.binary), *self.arguments]

    def environment(self) -> dict[str, str]:
        return {"PATH": os.environ["PATH"], "CHRONIK_CONSOLE": "off", **self.settings}

    def run_as(self, uid: int) -> None:
        self.launcher = ["setpriv", f"--reuid={uid}", f"--regid={GID}", "--clear-groups"]


@pytest.fixture
def node(binary: Path) -> Iterator[Node]:
    with tempfile.TemporaryDirectory(prefix="chronik-config-") as directory:
        Path(directory).chmod(0o755)
        node = Node(binary, Path(directory) / "data")
        yield node
        if node.alive():
            node.kill()


def produce(node: Node, **settings: str) -> int | None:
    """Write one record with acks=all, and return its offset."""
    offsets: list[int | None] = []

    def on_delivery(error: KafkaError | None, message: Message) -> None:
        offsets.append(None if error else message.offset())

    own = {name.replace("_", "."): value for name, value in settings.items()}
    producer = Producer({"bootstrap.servers": node.bootstrap, "acks": "all", **own})
    producer.produce("orders", b"value", partition=0, on_delivery=on_delivery)
    producer.flush(TIMEOUT_S)
    return offsets[0] if offsets else None


def is_rejected(node: Node, user: str, password: str) -> bool:
    """Return whether a PLAIN login fails with an authentication error."""
    errors: list[KafkaError] = []
    login = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "sasl.username": user}
    client = Producer({"bootstrap.servers": node.bootstrap, "sasl.password": password, **login}, error_cb=errors.append)
    for _ in range(int(TIMEOUT_S)):
        try:
            client.list_topics(timeout=1)
            return False
        except KafkaException:
            client.poll(0)
        if any(error.code() == KafkaError._AUTHENTICATION for error in errors):
            return True
    return False


@pytest.mark.default(normal="kafka-settings", failure="kafka-settings")
def test_provider_supplies_the_password_and_the_placeholder_is_rejected(node: Node) -> None:
    properties = node.data_dir.parent / "server.properties"
    properties.write_text(
        "config.providers=env\n"
        "config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider\n"
        f"listeners=SASL_PLAINTEXT://127.0.0.1:{node.port}\nsasl.enabled.mechanisms=PLAIN\n"
        f'listener.name.sasl_plaintext.plain.sasl.jaas.config={PLAIN} user_app="${{env:PW}}";\n'
    )
    node.arguments = [str(properties), "--override", f"log.dirs={node.data_dir}"]
    node.settings = {"PW": "from-the-variable"}
    node.start()
    expect("the password is rejected", is_rejected(node, "app", "from-the-variable"), False)
    expect("the placeholder is rejected", is_rejected(node, "app", "${env:PW}"), True)
    expect("the log shows the password", "from-the-variable" in node.log_tail(1000), False)


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"])
def test_bitnami_users_authenticate(node: Node, mechanism: str) -> None:
    node.settings = {
        "KAFKA_CFG_LISTENERS": f"CLIENT://127.0.0.1:{node.port}",
        "KAFKA_CFG_LISTENER_SECURITY_PROTOCOL_MAP": "CLIENT:SASL_PLAINTEXT",
        "KAFKA_CFG_INTER_BROKER_LISTENER_NAME": "CLIENT",
        "KAFKA_CFG_LOG_DIRS": str(node.data_dir),
        "KAFKA_CLIENT_USERS": "shop,billing",
        "KAFKA_CLIENT_PASSWORDS": "first,second",
    }
    node.start()
    login = {"sasl_mechanism": mechanism, "sasl_username": "billing", "sasl_password": "second"}
    expect("offset", produce(node, security_protocol="SASL_PLAINTEXT", **login), 0)
    expect("the default user is rejected", is_rejected(node, "user", "bitnami"), True)


def test_min_insync_replicas_above_the_replication_factor_accepts_writes(node: Node) -> None:
    node.settings |= {"KAFKA_MIN_INSYNC_REPLICAS": "2", "KAFKA_DEFAULT_REPLICATION_FACTOR": "1"}
    node.start()
    expect("offset", produce(node), 0)
    expect("the log names the source", "Configuration: KAFKA_* variables" in node.log_tail(1000), True)


def test_empty_cleanup_policy_reaches_topics(node: Node) -> None:
    node.settings["KAFKA_LOG_CLEANUP_POLICY"] = ""
    node.start()
    produce(node)
    admin = AdminClient({"bootstrap.servers": node.bootstrap})
    (described,) = admin.describe_configs([ConfigResource(ResourceType.TOPIC, "orders")]).values()
    expect("cleanup.policy", described.result(TIMEOUT_S)["cleanup.policy"].value, "")


def test_metadata_log_dir_holds_the_metadata_across_restarts(node: Node) -> None:
    metadata = node.data_dir.parent / "metadata"
    node.settings["KAFKA_METADATA_LOG_DIR"] = str(metadata)
    for offset in range(2):
        node.start()
        expect("offset", produce(node), offset)
        expect("exit code", node.stop(), 0)
    expect("files of the metadata log", len(list((metadata / "raft").iterdir())) > 1, True)


def test_only_addresses_with_an_override_are_admitted(node: Node) -> None:
    node.settings |= {"KAFKA_MAX_CONNECTIONS_PER_IP": "0", "KAFKA_MAX_CONNECTIONS_PER_IP_OVERRIDES": "127.0.0.1:50"}
    node.start()
    expect("offset", produce(node), 0)
    with socket.create_connection(("127.0.0.1", node.port), TIMEOUT_S, ("127.0.0.2", 0)) as other:
        expect("the connection is closed", other.recv(1), b"")


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_control_characters_in_ids_do_not_reach_the_log(node: Node, log_format: str) -> None:
    node.settings |= {"CHRONIK_LOG_FORMAT": log_format, "KAFKA_GROUP_INITIAL_REBALANCE_DELAY_MS": "0"}
    node.start()
    produce(node)
    controls = "\x1b\x07\x9b\u202e"
    name = f"marked{controls}"
    consumer = KafkaConsumer(
        "orders",
        bootstrap_servers=node.bootstrap,
        group_id=name,
        client_id=name,
        auto_offset_reset="earliest",
        consumer_timeout_ms=TIMEOUT_S * 1000,
    )
    next(consumer)
    consumer.close()
    node.stop()
    log = node.log_tail(1000)
    expect("the log names the group", "marked" in log, True)
    expect("raw characters", [char for char in controls if char in log], [])


def test_read_only_data_is_reported_with_its_owner_and_works_once_it_is_writable(node: Node) -> None:
    uid = os.geteuid()
    if uid == 0:
        # File permissions apply to root only without its capabilities.
        node.binary = Path(shutil.copy(node.binary, node.data_dir.parent))
        node.launcher = ["setpriv", "--bounding-set=-all", "--inh-caps=-all"]
    node.start()
    expect("offset", produce(node), 0)
    node.stop()

    subprocess.run(["chmod", "-R", "a-w", *node.data_dir.iterdir()], check=True)
    refused = subprocess.run(
        node.command(), check=False, env=node.environment(), capture_output=True, text=True, timeout=TIMEOUT_S
    )
    for part in (str(node.data_dir), f"runs as uid {uid}", f"has uid {uid}", f"chown -R {uid}"):
        assert part in refused.stderr, refused.stderr

    subprocess.run(["chmod", "-R", "u+w", node.data_dir], check=True)
    node.start()
    expect("offset", produce(node), 1)


@pytest.mark.long
@pytest.mark.root
def test_data_directory_of_another_user_works_if_the_group_can_write(node: Node) -> None:
    """An unprivileged user namespace has only one uid, so this needs the real root."""
    assert os.geteuid() == 0, "this test changes users; run it as root"
    node.binary = Path(shutil.copy(node.binary, node.data_dir.parent))
    node.data_dir.mkdir()
    os.chown(node.data_dir, 0, GID)
    node.data_dir.chmod(0o2775)
    node.run_as(20001)
    node.start()
    expect("offset", produce(node), 0)
    node.stop()

    node.run_as(20002)
    refused = subprocess.run(
        node.command(), check=False, env=node.environment(), capture_output=True, text=True, timeout=TIMEOUT_S
    )
    for part in (str(node.data_dir), "uid 20002", "uid 20001", "chown -R 20002"):
        assert part in refused.stderr, refused.stderr

    # Kubernetes does this for `fsGroup`.
    subprocess.run(["chmod", "-R", "g+rwX", node.data_dir], check=True)
    node.start()
    expect("offset", produce(node), 1)
