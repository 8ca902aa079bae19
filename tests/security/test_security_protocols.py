"""Every client of `tests/clients` on all four security protocols, with valid and invalid credentials.

A client writes the name of a topic to that topic, and prints what it reads back. It gets these variables:

- `KAFKA_ADDRESS`, `KAFKA_PROTOCOL` and `KAFKA_TOPIC`;
- with TLS, `KAFKA_CA` and `KAFKA_STORE`: PEM files of the CA, and of the client's key and certificate;
- with SASL, `KAFKA_MECHANISM` and the `KAFKA_PASSWORD` of the user alice.

Without `--long`, each SASL protocol is tried with one mechanism, PLAINTEXT is left to the clients' own suites, and
rskafka is built without TLS.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from ports import free_ports

import kafka_tools
import prerequisites
import wire
from checks import expect
from cluster import eventually
from daemon import Chronik
from security import JAAS, PASSWORD, authentication_count, broker, certificate_authority, java_sasl_properties

pytestmark = [
    pytest.mark.suite("security", processes=3),
    pytest.mark.full,
    pytest.mark.needs(
        "openssl", "kcat", "kafka", "kafka-python-2.0.2", "kafkajs", "go", "rskafka", long=["rskafka-tls"]
    ),
    pytest.mark.chronik_only,
]

SOURCES = Path(__file__).parent.parent / "clients"
PYTHON_CLIENTS = ["confluent-kafka", "kafka-python", "kafka-python-2.0.2", "aiokafka"]
CLIENTS = ["java", "kcat", *PYTHON_CLIENTS, "kafkajs", "franz-go", "sarama", "rskafka"]
PROTOCOLS = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
DEFAULT_COMBINATIONS = [("SSL", ""), ("SASL_PLAINTEXT", "SCRAM-SHA-512"), ("SASL_SSL", "PLAIN")]
ALL_COMBINATIONS = [("PLAINTEXT", ""), ("SSL", "")] + [
    (one, mechanism) for one in PROTOCOLS[2:] for mechanism in MECHANISMS
]
LIBRDKAFKA_NAMES = {
    "bootstrap.servers": "KAFKA_ADDRESS",
    "security.protocol": "KAFKA_PROTOCOL",
    "ssl.ca.location": "KAFKA_CA",
    "ssl.certificate.location": "KAFKA_STORE",
    "ssl.key.location": "KAFKA_STORE",
    "sasl.mechanism": "KAFKA_MECHANISM",
    "sasl.password": "KAFKA_PASSWORD",
}


def commands(client: str, variables: dict[str, str]) -> list[list[str]]:
    """Return the commands that write and read, in order. The first gets the record on its standard input."""
    topic = variables["KAFKA_TOPIC"]
    settings = ["sasl.username=alice"]
    settings += [
        f"{name}={variables[variable]}" for name, variable in LIBRDKAFKA_NAMES.items() if variable in variables
    ]
    if client == "kcat":
        kcat = [prerequisites.program("kcat"), "-m", "60", "-t", topic, *(f"-X{setting}" for setting in settings)]
        return [[*kcat, "-P"], [*kcat, "-C", "-o0", "-c1"]]
    if client in PYTHON_CLIENTS:
        source = SOURCES / client.removesuffix("-2.0.2") / "secured.py"
        python = prerequisites.old_kafka_python() if client.endswith("-2.0.2") else sys.executable
        return [[str(python), str(source), topic, *settings]]
    if client == "kafkajs":
        return [["node", str(prerequisites.kafkajs() / "secured.js")]]
    if client == "rskafka":
        return [[str(prerequisites.rskafka_suite()), "secured"]]
    return [[str(prerequisites.go_suite()), "secured", client]]


def java(node: Chronik, variables: dict[str, str], tool: str, *arguments: str) -> tuple[int, str, str]:
    """Run one of Kafka's tools on the topic."""
    text = f"security.protocol={variables['KAFKA_PROTOCOL']}\n"
    for store, variable in (("truststore", "KAFKA_CA"), ("keystore", "KAFKA_STORE")):
        if variable in variables:
            text += f"ssl.{store}.type=PEM\nssl.{store}.location={variables[variable]}\n"
    if "KAFKA_MECHANISM" in variables:
        text += java_sasl_properties(variables["KAFKA_MECHANISM"], "alice", variables["KAFKA_PASSWORD"])
    file = node.data_dir.with_name("client.properties")
    file.write_text(text)
    topic = variables["KAFKA_TOPIC"]
    common = ["--bootstrap-server", variables["KAFKA_ADDRESS"], "--command-config", str(file), "--topic", topic]
    return kafka_tools.call(
        prerequisites.kafka_libs(), f"org.apache.kafka.tools.{tool}", *common, *arguments, given=topic
    )


def round_trip(node: Chronik, client: str, variables: dict[str, str]) -> str:
    """Return the record that a client reads back."""
    if client == "java":
        java(node, variables, "ConsoleProducer", *kafka_tools.LONG_REQUEST_TIMEOUT)
        first = ["--partition", "0", "--offset", "0", "--max-messages", "1"]
        return java(node, variables, "consumer.ConsoleConsumer", *first)[1]
    run = partial(
        subprocess.check_output, input=variables["KAFKA_TOPIC"], env=os.environ | variables, text=True, timeout=120
    )
    return "".join(run(command) for command in commands(client, variables))


def assert_rejected(node: Chronik, client: str, variables: dict[str, str], refusals: Callable[[], float]) -> None:
    """Run a client until the node has rejected it. Many clients would retry forever."""
    before = refusals()
    what = f"{variables['KAFKA_TOPIC']} is refused"
    if client == "java":
        expect("the exit code", java(node, variables, "TopicCommand", "--describe")[0], 1)
        eventually(what, lambda: refusals() > before)
        return
    command = commands(client, variables)[0]
    with subprocess.Popen(
        command, env=os.environ | variables, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as process:
        try:
            eventually(what, lambda: refusals() > before)
        finally:
            process.kill()


def refusals(node: Chronik, mechanism: str) -> float:
    """Return how often a node has rejected a password of this mechanism or, without a mechanism, a certificate."""
    if mechanism:
        return authentication_count(node, mechanism, "failure")
    return node.log_path.read_text().count("invalid peer certificate")


@pytest.mark.parametrize("client", CLIENTS)
def test_client_connects_only_with_valid_credentials(binary: Path, is_long: bool, client: str) -> None:
    combinations = (
        ALL_COMBINATIONS
        if is_long
        else [pair for pair in DEFAULT_COMBINATIONS if client != "rskafka" or "SSL" not in pair[0]]
    )
    with certificate_authority("server", "alice") as directory, certificate_authority("alice") as foreign:
        ports = dict(zip(PROTOCOLS, free_ports(4), strict=True))
        listeners = ",".join(f"{protocol}://localhost:{port}" for protocol, port in ports.items())
        users = f'{JAAS.format("plain.PlainLoginModule")} user_alice="{PASSWORD}";'
        file = directory / "server.properties"
        file.write_text(
            f"listeners={listeners}\nadvertised.listeners={listeners}\n"
            f"ssl.keystore.type=PEM\nssl.keystore.location={directory}/server.store\n"
            f"ssl.truststore.type=PEM\nssl.truststore.location={directory}/ca.pem\n"
            f"listener.name.ssl.ssl.client.auth=required\nlistener.name.sasl_ssl.plain.sasl.jaas.config={users}\n"
            f"listener.name.sasl_plaintext.plain.sasl.jaas.config={users}\n"
            f"sasl.enabled.mechanisms={','.join(MECHANISMS)}\n"
            "group.initial.rebalance.delay.ms=0\noffsets.topic.num.partitions=1\n"
        )
        with (
            broker(binary, directory, {"CHRONIK_PROPERTIES": str(file)}, ports["PLAINTEXT"]) as node,
            wire.Connection(node.bootstrap) as observer,
        ):
            for protocol, mechanism in combinations:
                topic, address = f"{protocol}-{mechanism}", f"localhost:{ports[protocol]}"
                wire.new_topic(observer, topic)
                valid = {"KAFKA_ADDRESS": address, "KAFKA_PROTOCOL": protocol, "KAFKA_TOPIC": topic}
                invalid = {}
                if "SSL" in protocol:
                    valid |= {"KAFKA_CA": f"{directory}/ca.pem", "KAFKA_STORE": f"{directory}/alice.store"}
                    invalid = {"KAFKA_STORE": f"{foreign}/alice.store"}
                if mechanism:
                    valid |= {"KAFKA_MECHANISM": mechanism, "KAFKA_PASSWORD": PASSWORD}
                    invalid = {"KAFKA_PASSWORD": "wrong"}
                if invalid:
                    assert_rejected(node, client, valid | invalid, partial(refusals, node, mechanism))
                    expect(f"records in {topic} before", wire.fetch(observer, topic), (0, 0, b""))
                expect("the record read back", round_trip(node, client, valid).strip(), topic)
