"""Every client of tests/clients on all four protocols, with right and with wrong credentials.

protocols.py --binary chronik-server --libs KAFKA-JARS --cache .cache [--long] [CLIENT]

A client writes the name of a topic to that topic, and prints what it reads back. Its environment has KAFKA_ADDRESS,
KAFKA_PROTOCOL and KAFKA_TOPIC; with TLS, KAFKA_CA and KAFKA_STORE (PEM files of the authority, and of its own key and
certificate); with SASL, KAFKA_MECHANISM and the KAFKA_PASSWORD of the user alice.

Without --long each SASL protocol is tried with one mechanism, PLAINTEXT is left to the clients' own suites, and rskafka
is built without TLS.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path

from ports import free_ports

import kafka_tools
import report
import wire
from cluster import eventually
from daemon import Chronik
from report import expect
from security import JAAS, PASSWORD, authority, broker, java_log_in, log_ins

OPTIONS = argparse.Namespace()
SOURCES = Path(__file__).parent.parent / "clients"
PYTHON_CLIENTS = ["confluent-kafka", "kafka-python", "kafka-python-2.0.2", "aiokafka"]
CLIENTS = ["java", "kcat", *PYTHON_CLIENTS, "kafkajs", "franz-go", "sarama", "rskafka"]
PROTOCOLS = ["PLAINTEXT", "SSL", "SASL_PLAINTEXT", "SASL_SSL"]
MECHANISMS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]
SOME_WAYS = [("SSL", ""), ("SASL_PLAINTEXT", "SCRAM-SHA-512"), ("SASL_SSL", "PLAIN")]
ALL_WAYS = [("PLAINTEXT", ""), ("SSL", "")] + [(one, mechanism) for one in PROTOCOLS[2:] for mechanism in MECHANISMS]
LIBRDKAFKA_NAMES = {
    "bootstrap.servers": "KAFKA_ADDRESS",
    "security.protocol": "KAFKA_PROTOCOL",
    "ssl.ca.location": "KAFKA_CA",
    "ssl.certificate.location": "KAFKA_STORE",
    "ssl.key.location": "KAFKA_STORE",
    "sasl.mechanism": "KAFKA_MECHANISM",
    "sasl.password": "KAFKA_PASSWORD",
}


def commands(client: str, given: dict[str, str]) -> list[list[str]]:
    """The programs that write and read, in their order. The first gets the record as its input."""
    topic = given["KAFKA_TOPIC"]
    settings = ["sasl.username=alice"]
    settings += [f"{name}={given[variable]}" for name, variable in LIBRDKAFKA_NAMES.items() if variable in given]
    if client == "kcat":
        kcat = ["kcat", "-m", "60", "-t", topic, *(f"-X{setting}" for setting in settings)]
        return [[*kcat, "-P"], [*kcat, "-C", "-o0", "-c1"]]
    if client in PYTHON_CLIENTS:
        source = SOURCES / client.removesuffix("-2.0.2") / "secured.py"
        return [[f"{OPTIONS.cache}/venv/{client}/bin/python", str(source), topic, *settings]]
    if client == "kafkajs":
        return [["node", f"{SOURCES}/kafkajs/secured.js"]]
    if client == "rskafka":
        return [[f"{OPTIONS.cache}/target-rskafka/debug/rskafka-suite", "secured"]]
    return [[f"{OPTIONS.cache}/go-suite", "secured", client]]


def java(node: Chronik, given: dict[str, str], tool: str, *arguments: str) -> tuple[int, str, str]:
    """Run one of Kafka's tools on the topic."""
    text = f"security.protocol={given['KAFKA_PROTOCOL']}\n"
    for store, variable in (("truststore", "KAFKA_CA"), ("keystore", "KAFKA_STORE")):
        if variable in given:
            text += f"ssl.{store}.type=PEM\nssl.{store}.location={given[variable]}\n"
    if "KAFKA_MECHANISM" in given:
        text += java_log_in(given["KAFKA_MECHANISM"], "alice", given["KAFKA_PASSWORD"])
    file = node.data_dir.with_name("client.properties")
    file.write_text(text)
    topic = given["KAFKA_TOPIC"]
    common = ["--bootstrap-server", given["KAFKA_ADDRESS"], "--command-config", str(file), "--topic", topic]
    return kafka_tools.call(OPTIONS.libs, f"org.apache.kafka.tools.{tool}", *common, *arguments, given=topic)


def round_trip(node: Chronik, client: str, given: dict[str, str]) -> str:
    """What a client reads back."""
    if client == "java":
        java(node, given, "ConsoleProducer", *kafka_tools.PATIENT_PRODUCER)
        first = ["--partition", "0", "--offset", "0", "--max-messages", "1"]
        return java(node, given, "consumer.ConsoleConsumer", *first)[1]
    run = partial(subprocess.check_output, input=given["KAFKA_TOPIC"], env=os.environ | given, text=True, timeout=120)
    return "".join(run(command) for command in commands(client, given))


def be_refused(node: Chronik, client: str, given: dict[str, str], refusals: Callable[[], float]) -> None:
    """Let a client try until the node has refused it: many would go on for ever."""
    before = refusals()
    what = f"{given['KAFKA_TOPIC']} is refused"
    if client == "java":
        expect("the exit code", java(node, given, "TopicCommand", "--describe")[0], 1)
        eventually(what, lambda: refusals() > before)
        return
    command = commands(client, given)[0]
    with subprocess.Popen(command, env=os.environ | given, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            eventually(what, lambda: refusals() > before)
        finally:
            process.kill()


def refusals(node: Chronik, mechanism: str) -> float:
    """How often a node has refused a password of this mechanism, or else a certificate."""
    if mechanism:
        return log_ins(node, mechanism, "failure")
    return node.log_path.read_text().count("invalid peer certificate")


def comes_in_with_right_credentials_only(client: str) -> None:
    ways = ALL_WAYS if OPTIONS.long else [way for way in SOME_WAYS if client != "rskafka" or "SSL" not in way[0]]
    with authority("server", "alice") as directory, authority("alice") as foreign:
        ports = dict(zip(PROTOCOLS, free_ports(4), strict=True))
        listeners = ",".join(f"{protocol}://localhost:{port}" for protocol, port in ports.items())
        users = f'{JAAS.format("plain.PlainLoginModule")} user_alice="{PASSWORD}";'
        file = directory / "server.properties"
        file.write_text(
            f"listeners={listeners}\nadvertised.listeners={listeners}\n"
            f"ssl.keystore.type=PEM\nssl.keystore.location={directory}/server.store\n"
            f"ssl.truststore.type=PEM\nssl.truststore.location={directory}/ca.pem\n"
            f"listener.name.ssl.ssl.client.auth=required\nlistener.name.sasl_ssl.plain.sasl.jaas.config={users}\n"
            f"sasl.enabled.mechanisms={','.join(MECHANISMS)}\n"
            "group.initial.rebalance.delay.ms=0\noffsets.topic.num.partitions=1\n"
        )
        with (
            broker(OPTIONS.binary, directory, {"CHRONIK_PROPERTIES": str(file)}, ports["PLAINTEXT"]) as node,
            wire.Connection(node.bootstrap) as observer,
        ):
            for protocol, mechanism in ways:
                topic, address = f"{protocol}-{mechanism}", f"localhost:{ports[protocol]}"
                wire.new_topic(observer, topic)
                right = {"KAFKA_ADDRESS": address, "KAFKA_PROTOCOL": protocol, "KAFKA_TOPIC": topic}
                wrong = {}
                if "SSL" in protocol:
                    right |= {"KAFKA_CA": f"{directory}/ca.pem", "KAFKA_STORE": f"{directory}/alice.store"}
                    wrong = {"KAFKA_STORE": f"{foreign}/alice.store"}
                if mechanism:
                    right |= {"KAFKA_MECHANISM": mechanism, "KAFKA_PASSWORD": PASSWORD}
                    wrong = {"KAFKA_PASSWORD": "wrong"}
                if wrong:
                    be_refused(node, client, right | wrong, partial(refusals, node, mechanism))
                    expect(f"records in {topic} before", wire.fetch(observer, topic), (0, 0, b""))
                expect("what is read back", round_trip(node, client, right).strip(), topic)


def main() -> int:
    """Run the clients whose name contains a word."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("binary", "libs", "cache"):
        parser.add_argument(f"--{name}", type=Path, required=True)
    parser.add_argument("--long", action="store_true")
    parser.add_argument("client", nargs="?", default="")
    parser.parse_args(namespace=OPTIONS)
    kafka_tools.start(OPTIONS.libs)
    case = comes_in_with_right_credentials_only
    return report.run([(client, partial(case, client)) for client in CLIENTS], OPTIONS.client, 3)


if __name__ == "__main__":
    sys.exit(main())
