"""Who comes in, and who does not: clients on all four protocols, and clusters that are secured, while they run too.

suite.py --binary target/release/chronik-server --libs KAFKA-JARS --venvs DIRECTORY [NAME]

With --long certificates are replaced under load for a minute, too.
"""

from __future__ import annotations

import argparse
import importlib
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from ports import free_ports

import kafka_tools
import report
from cluster import Cluster, Node, eventually
from daemon import Chronik
from report import expect

sys.path.insert(0, str(Path(__file__).parent.parent / "cluster"))
from rolling import Producer, read_all

WHAT = {name: Path() for name in ("binary", "libs", "venvs")}
LONG = threading.Event()
SECRET = "a secret of the tests that is long enough for a cluster"
PASSWORD = "correct-horse-battery-staple"
SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3"}
READY = "is ready for Kafka clients"
PROTOCOLS = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]
JAAS = "org.apache.kafka.common.security.{} required"
PARTITIONS = 3
NEW_KEY = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"


def openssl(directory: Path, arguments: str) -> None:
    """Run the openssl command in a directory."""
    subprocess.run(["openssl", *arguments.split()], cwd=directory, check=True, capture_output=True)


def authority(directory: Path) -> None:
    """Make an authority: ca.pem and ca.key."""
    openssl(
        directory,
        f"req -x509 {NEW_KEY} -days 9 -keyout ca.key -out ca.pem -subj /CN=ca",
    )


def certificate(directory: Path, name: str) -> None:
    """Make a certificate for localhost: NAME.pem and NAME.key."""
    (directory / "names").write_text("subjectAltName=DNS:localhost,IP:127.0.0.1\nbasicConstraints=CA:FALSE\n")
    openssl(
        directory,
        f"req -new {NEW_KEY} -keyout {name}.key -out {name}.csr -subj /CN={name}",
    )
    openssl(
        directory,
        f"x509 -req -in {name}.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days 8 -extfile names -out {name}.pem",
    )


@contextmanager
def broker(directory: Path, settings: dict[str, str], port: int | None = None) -> Iterator[Chronik]:
    """A node without others, whatever its listeners speak."""
    node = Chronik(WHAT["binary"], directory / "data", port)
    node.settings |= settings
    node.spawn()
    try:
        await_ready(node)
        yield node
        expect("it ends in good order", node.stop(), 0)
    finally:
        node.kill()


def await_ready(node: Chronik, lives: int = 1) -> None:
    """Wait until a node has said so often that it is ready: not all speak without TLS or a log-in."""

    def is_ready() -> bool:
        if not node.alive():
            raise RuntimeError(f"the node has ended\n{node.log_tail()}")
        return node.log_path.read_text(errors="replace").count(READY) >= lives

    eventually("the node is ready", is_ready)


# Clients: each sends one record and reads it back, or raises.


def librdkafka(protocol: str, address: str, user: str, password: str, ca: Path) -> dict[str, Any]:
    """The settings of a client of librdkafka."""
    settings = {
        "log_level": "0",
        "bootstrap.servers": address,
        "security.protocol": protocol,
        "ssl.ca.location": str(ca),
    }
    if protocol.startswith("SASL"):
        settings |= {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": user, "sasl.password": password}
    return settings


def with_confluent_kafka(protocol: str, address: str, password: str, ca: Path) -> None:
    kafka: Any = importlib.import_module("confluent_kafka")
    settings = librdkafka(protocol, address, "alice", password, ca)
    producer = kafka.Producer({**settings, "message.timeout.ms": 6_000})
    outcomes: list[Any] = []
    producer.produce("confluent", protocol.encode(), on_delivery=lambda error, _: outcomes.append(error))
    producer.flush(10)
    if not outcomes or outcomes[0] is not None:
        raise ConnectionError(outcomes[0].name() if outcomes else "no outcome")
    consumer = kafka.Consumer({**settings, "group.id": f"confluent-{protocol}", "auto.offset.reset": "earliest"})
    consumer.subscribe(["confluent"])
    seen = set()
    deadline = time.monotonic() + 60
    while protocol.encode() not in seen and time.monotonic() < deadline:
        if (message := consumer.poll(0.5)) is not None and message.error() is None:
            seen.add(message.value())
    consumer.close()
    expect("the record is read back", protocol.encode() in seen, True)


def with_kafka_python(protocol: str, address: str, password: str, ca: Path) -> None:
    program = """
import sys
from kafka import KafkaConsumer, KafkaProducer, TopicPartition
protocol, address, password, ca = sys.argv[1:]
settings = dict(bootstrap_servers=address, security_protocol=protocol)
if "SSL" in protocol:
    settings |= dict(ssl_cafile=ca)
if "SASL" in protocol:
    settings |= dict(sasl_mechanism="PLAIN", sasl_plain_username="alice", sasl_plain_password=password)
producer = KafkaProducer(**settings, max_block_ms=6000)
sent = producer.send("kafka-python", protocol.encode()).get(30)
consumer = KafkaConsumer(**settings, auto_offset_reset="earliest", consumer_timeout_ms=60000)
consumer.assign([TopicPartition("kafka-python", sent.partition)])
assert any(record.offset == sent.offset and record.value == protocol.encode() for record in consumer)
"""
    python = str(WHAT["venvs"] / "kafka-python" / "bin" / "python")
    finish([python, "-c", program, protocol, address, password, str(ca)])


def with_kcat(protocol: str, address: str, password: str, ca: Path) -> None:
    settings = librdkafka(protocol, address, "alice", password, ca)
    if protocol.startswith("SASL"):
        # Old librdkafka repeats its nonce in SCRAM, which Kafka refuses too.
        settings["sasl.mechanism"] = "PLAIN"
    options = [part for name, value in settings.items() for part in ("-X", f"{name}={value}")]
    finish(["kcat", "-P", "-t", "kcat", *options, "-X", "message.timeout.ms=6000"], f"{protocol}\n")
    read = finish(["kcat", "-C", "-t", "kcat", "-e", "-q", *options])
    expect("kcat reads the record back", protocol in read.split(), True)


def with_kafkas_tools(protocol: str, address: str, password: str, ca: Path) -> None:
    lines = [f"security.protocol={protocol}", "default.api.timeout.ms=9000", "request.timeout.ms=6000"]
    if "SSL" in protocol:
        lines += ["ssl.truststore.type=PEM", f"ssl.truststore.location={ca}"]
    if "SASL" in protocol:
        module = JAAS.format("scram.ScramLoginModule")
        lines += ["sasl.mechanism=SCRAM-SHA-512", f'sasl.jaas.config={module} username="alice" password="{password}";']
    with tempfile.NamedTemporaryFile("w", suffix=".properties") as file:
        file.write("\n".join(lines))
        file.flush()
        topic = f"java-{protocol}"
        for words in (["--create", "--topic", topic], ["--list"]):
            said = kafka_tools.run(WHAT["libs"], kafka_tools.TOPICS, address, "--command-config", file.name, *words)
            expect("the topic is there", topic in said, True)


def finish(command: list[str], given: str = "") -> str:
    """Run a program; what it says."""
    done = subprocess.run(command, input=given, capture_output=True, text=True, timeout=120, check=False)
    if done.returncode != 0:
        raise ConnectionError(f"{Path(command[0]).name} ended with {done.returncode}: {done.stderr[-300:]}")
    return done.stdout


CLIENTS: list[Callable[[str, str, str, Path], None]] = [
    with_confluent_kafka,
    with_kafka_python,
    with_kcat,
    with_kafkas_tools,
]


def clients_come_in_by_every_protocol_and_nobody_with_a_wrong_password() -> None:
    with tempfile.TemporaryDirectory(prefix="chronik-security-") as name:
        directory = Path(name)
        authority(directory)
        certificate(directory, "server")
        ports = dict(zip(PROTOCOLS, free_ports(4), strict=True))
        listeners = ",".join(f"{protocol}://localhost:{port}" for protocol, port in ports.items())
        users = f'{JAAS.format("plain.PlainLoginModule")} user_alice="{PASSWORD}";'
        properties = directory / "server.properties"
        properties.write_text(
            f"listeners={listeners}\nadvertised.listeners={listeners}\nssl.keystore.type=PEM\n"
            f"ssl.keystore.location={directory}/store.pem\nlistener.name.sasl_ssl.plain.sasl.jaas.config={users}\n"
            "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512\nnum.partitions=3\n"
        )
        (directory / "store.pem").write_text(
            (directory / "server.key").read_text() + (directory / "server.pem").read_text()
        )
        with broker(directory, {"CHRONIK_PROPERTIES": str(properties)}, ports["PLAINTEXT"]) as node:
            for protocol, port in ports.items():
                for client in CLIENTS:
                    client(protocol, f"localhost:{port}", PASSWORD, directory / "ca.pem")
                    # Each takes seconds to give up.
                    if protocol == "SASL_SSL" or (LONG.is_set() and protocol == "SASL_PLAINTEXT"):
                        refused(client, protocol, f"localhost:{port}", "wrong", directory / "ca.pem")
            # Each on a port of another protocol: the log names what the client lacks.
            refused(with_confluent_kafka, "PLAINTEXT", f"localhost:{ports['SSL']}", "", directory / "ca.pem")
            refused(with_confluent_kafka, "SSL", f"localhost:{ports['PLAINTEXT']}", "", directory / "ca.pem")
            log = node.log_path.read_text()
            for protocol in ("SSL", "PLAINTEXT"):
                expect(f"the log names {protocol}", f"set security.protocol={protocol} in" in log, True)
            expect("no password is in the log", PASSWORD in log, False)
            for path in node.data_dir.rglob("*"):
                if path.is_file():
                    expect(f"no password is in {path.name}", PASSWORD.encode() in path.read_bytes(), False)


def refused(
    client: Callable[[str, str, str, Path], None], protocol: str, address: str, password: str, ca: Path
) -> None:
    """Check that a client does not come in."""
    try:
        client(protocol, address, password, ca)
    except (ConnectionError, AssertionError):
        return
    raise AssertionError(f"{client.__name__} came in by {protocol} with {password!r}")


def admin(binary: Path, settings: dict[str, str]) -> dict[str, Any]:
    """What librdkafka needs to be the administrator, by the words of the program itself."""
    printed = subprocess.run(
        [str(binary), "client-properties"], env=settings, capture_output=True, text=True, check=True
    )
    properties = dict(line.split("=", 1) for line in printed.stdout.splitlines() if not line.startswith("#"))
    password = properties["sasl.jaas.config"].split('password="')[1].split('"')[0]
    return {
        "security.protocol": properties["security.protocol"],
        "sasl.mechanism": properties["sasl.mechanism"],
        "sasl.username": "admin",
        "sasl.password": password,
    }


def make_topic(bootstrap: str, settings: dict[str, Any], topic: str) -> None:
    """Create a topic with three replicas."""
    kafka: Any = importlib.import_module("confluent_kafka.admin")
    client = kafka.AdminClient({"bootstrap.servers": bootstrap, **settings})
    client.create_topics([kafka.NewTopic(topic, PARTITIONS, 3)])[topic].result(60)


def producer(bootstrap: str, settings: dict[str, Any], topic: str) -> Producer:
    """A producer that runs."""
    made = Producer(bootstrap, topic, True)
    made.settings |= settings
    made.partitions = PARTITIONS
    made.thread.start()
    eventually("records are acknowledged", lambda: made.acknowledged)
    return made


def finished(made: Producer, bootstrap: str, settings: dict[str, Any]) -> None:
    """End a producer, and check that nothing is lost and no error reached it."""
    made.stopping.set()
    made.thread.join(90)
    expect("no error reaches the producer", made.errors, [])
    expect("every record is acknowledged", len(made.acknowledged), made.sent_count)
    found = read_all(bootstrap, made.topic, PARTITIONS, settings)
    expect("every acknowledged record is where it was", made.missing_from(found), {})
    print(f"# {len(made.acknowledged)} records, slowest {max(made.took_s()) * 1000:.0f} ms", flush=True)


def start_secured(cluster: Cluster) -> None:
    """Start all nodes of a cluster that answers nobody who has not logged in."""
    for node in cluster.nodes:
        node.spawn()
    for node in cluster.nodes:
        await_ready(node)


def restart(node: Node, settings: dict[str, str], lives: int) -> None:
    """Restart a node in good order with other settings."""
    node.stop()
    node.settings |= settings
    node.spawn()
    await_ready(node, lives)


def refuses_to_start(node: Node, words: str) -> None:
    """Check that a node ends by itself, and says why."""
    node.spawn()
    eventually("the node ends", lambda: not node.alive())
    expect(f"it says {words!r}", words in node.log_tail(), True)


def one_secret_secures_a_cluster_that_loses_its_leader() -> None:
    secret = {"CHRONIK_CLUSTER_SECRET": SECRET}
    with Cluster(WHAT["binary"], settings=SETTINGS | secret) as cluster:
        start_secured(cluster)
        settings = admin(WHAT["binary"], secret)
        make_topic(cluster.bootstrap, settings, "secured")
        running = producer(cluster.bootstrap, settings, "secured")
        leader = cluster.leader()
        leader.kill()
        count = len(running.acknowledged)
        eventually("it goes on", lambda: len(running.acknowledged) > count + 100)
        # Whoever does not know the secret is told which setting is wrong.
        leader.settings["CHRONIK_CLUSTER_SECRET"] = SECRET[::-1]
        refuses_to_start(leader, "CHRONIK_CLUSTER_SECRET is another")
        leader.settings["CHRONIK_CLUSTER_SECRET"] = ""
        refuses_to_start(leader, "CHRONIK_SECURITY=off")
        leader.settings |= secret
        leader.spawn()
        await_ready(leader, 2)
        finished(running, cluster.bootstrap, settings)
        # A lost .env opens nothing.
        cluster.stop()
        for node in cluster.nodes:
            node.settings["CHRONIK_CLUSTER_SECRET"] = ""
            node.spawn()
        for node in cluster.nodes:
            eventually("the node ends", lambda node=node: not node.alive())  # type: ignore[misc]
            expect("it says how to go on", "CHRONIK_SECURITY=off" in node.log_tail(), True)
        logs = "".join(node.log() for node in cluster.nodes)
        expect("no secret is in the logs", [word for word in (SECRET, settings["sasl.password"]) if word in logs], [])


def two_rolling_restarts_secure_a_cluster_that_runs() -> None:
    secret = {"CHRONIK_CLUSTER_SECRET": SECRET}
    with Cluster(WHAT["binary"], settings=SETTINGS) as cluster:
        cluster.start()
        make_topic(cluster.bootstrap, {}, "open")
        make_topic(cluster.bootstrap, {}, "secured")
        before = producer(cluster.bootstrap, {}, "open")
        for node in cluster.nodes:
            restart(node, secret | {"CHRONIK_SECURITY": "transition"}, 2)
        settings = admin(WHAT["binary"], secret)
        # Applications learn to log in while those that have not go on.
        after = producer(cluster.bootstrap, settings, "secured")
        finished(before, cluster.bootstrap, settings)
        for node in cluster.nodes:
            restart(node, {"CHRONIK_SECURITY": ""}, 3)
        finished(after, cluster.bootstrap, settings)
        refused(with_confluent_kafka, "PLAINTEXT", cluster.bootstrap, "", Path("/dev/null"))


def certificates_are_replaced_under_load() -> None:
    with tempfile.TemporaryDirectory(prefix="chronik-security-") as name:
        directory = Path(name)
        authority(directory)
        certificate(directory, "server")
        settings = {
            "CHRONIK_TLS_CERT": str(directory / "server.pem"),
            "CHRONIK_TLS_KEY": str(directory / "server.key"),
            "CHRONIK_ADVERTISE": "localhost",
        }
        with broker(directory, settings) as node:
            address = f"localhost:{node.port}"
            client = librdkafka("SSL", address, "", "", directory / "ca.pem")
            running = Producer(address, "renewed", True)
            running.settings |= client
            running.partitions = 1
            running.thread.start()
            errors: list[str] = []
            stopping = threading.Event()

            def connect() -> None:
                while not stopping.is_set():
                    try:
                        with_confluent_kafka("SSL", address, "", directory / "ca.pem")
                    except (ConnectionError, AssertionError) as error:
                        errors.append(str(error))

            connecting = threading.Thread(target=connect, daemon=True)
            connecting.start()
            end = time.monotonic() + 60
            while time.monotonic() < end:
                certificate(directory, "next")
                # Not together: a reader may find the one without the other.
                (directory / "next.pem").rename(directory / "server.pem")
                (directory / "next.key").rename(directory / "server.key")
                time.sleep(1)
            stopping.set()
            connecting.join(60)
            running.stopping.set()
            running.thread.join(60)
            expect("no client is refused", errors, [])
            expect("no error reaches the producer", running.errors, [])
            expect("other certificates were shown", "shows the certificate" in node.log_path.read_text(), True)


def main() -> int:
    """Run the cases whose name contains a word."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in WHAT:
        parser.add_argument(f"--{name}", required=True)
    parser.add_argument("--long", action="store_true", help="also what takes a minute")
    parser.add_argument("name", nargs="?", default="")
    options = parser.parse_args()
    WHAT.update({name: Path(getattr(options, name)) for name in WHAT})
    kafka_tools.start(WHAT["libs"])
    cases = [
        clients_come_in_by_every_protocol_and_nobody_with_a_wrong_password,
        one_secret_secures_a_cluster_that_loses_its_leader,
        two_rolling_restarts_secure_a_cluster_that_runs,
    ]
    if options.long:
        LONG.set()
        cases.append(certificates_are_replaced_under_load)
    return report.run([(case.__name__.replace("_", " "), case) for case in cases], options.name, 2)


if __name__ == "__main__":
    sys.exit(main())
