"""Every verb and flag of Kafka's admin tools has the same outcome on Chronik and, with `--kafka`, on Apache Kafka.

`admin_steps.txt` has the commands. The manual lists each difference.
"""

from __future__ import annotations

import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

import pytest
from admin_steps import PACKAGE, TOOLS, Runner, read_sections
from confluent_kafka import Producer
from ports import free_ports

import kafka_tools
import wire
from cluster import eventually
from daemon import Daemon
from prerequisites import ROOT
from schema_codec import Message, Schemas, error_codes
from security import java_sasl_properties

pytestmark = [
    pytest.mark.suite("admin-tools"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.heavy,
]

SECTIONS = read_sections()
SEVERAL_DIRECTORIES = "log-directories"
# The flags that select no request. `--admin.config` and `--config-file` are former names of `--command-config`.
UNUSED_FLAGS = {"--help", "--version", "--admin.config", "--config-file", "--bootstrap-server", "--command-config"}
CLIENT_METRICS = 16
PROPERTIES = """
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers={CONTROLLER}
controller.listener.names=CONTROLLER
listeners={LISTENERS},CONTROLLER://{CONTROLLER}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,SASL:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT
sasl.enabled.mechanisms=PLAIN
listener.name.sasl.plain.sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
    user_admin="admin-test";
authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer
super.users=User:ANONYMOUS;User:admin
delegation.token.secret.key=a key that only this test uses
log.dirs={LOG_DIRS}
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
transaction.state.log.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.num.partitions=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
"""
# Loggers that Kafka's distribution has.
LOG4J = """
logger.requests.name=kafka.request.logger
logger.authorizer.name=kafka.authorizer.logger
logger.replicas.name=kafka.server.ReplicaManager
"""

Start = Callable[[int], AbstractContextManager[Runner]]


class Node(Daemon):
    """Kafka or Chronik, configured only by the same `server.properties`."""

    def __init__(self, directory: Path, arguments: list[str]) -> None:
        super().__init__(directory / "data")
        self.arguments = arguments

    def command(self) -> list[str]:
        return self.arguments

    def environment(self) -> dict[str, str]:
        (log4j := self.data_dir.with_name("log4j2.properties")).write_text(LOG4J)
        return {"PATH": os.environ["PATH"], "CHRONIK_CONSOLE": "off", "LOG4J_CONFIGURATION_FILE": str(log4j)}


@pytest.fixture(scope="module")
def start(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory, kafka_libs: Path, is_kafka: bool
) -> Start:
    """A function that runs a combined node with a number of log directories."""

    @contextmanager
    def running(directory_count: int) -> Iterator[Runner]:
        directory = tmp_path_factory.mktemp("admin-tools")
        file, login = directory / "server.properties", directory / "login.properties"
        if is_kafka:
            node = Node(directory, kafka_tools.command(kafka_libs, "kafka.Kafka", str(file)))
        else:
            node = Node(directory, [str(request.getfixturevalue("binary")), str(file)])
        sasl_port, controller_port = free_ports(2)
        log_dirs = [str(directory / name) for name in ("first", "second")]
        values = {
            "BROKER": node.bootstrap,
            "SASL": f"127.0.0.1:{sasl_port}",
            "CONTROLLER": f"127.0.0.1:{controller_port}",
            "CONTROLLER_PORT": str(controller_port),
            "LISTENERS": f"PLAINTEXT://{node.bootstrap},SASL://127.0.0.1:{sasl_port}",
            "FIRST_DIR": log_dirs[0],
            "SECOND_DIR": log_dirs[1],
            "PROPERTIES": str(file),
            "LOGIN": str(login),
        }
        file.write_text(PROPERTIES.format(LOG_DIRS=",".join(log_dirs[:directory_count]), **values))
        login.write_text("security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties("PLAIN", "admin", "admin-test"))
        kafka_tools.start(kafka_libs)
        if is_kafka:
            arguments = ["format", "--standalone", "-t", "Y2hyb25pay10ZXN0cy1rZg", "-c", str(file)]
            assert kafka_tools.call(kafka_libs, "kafka.tools.StorageTool", *arguments)[0] == 0
        try:
            node.start()
            yield Runner(kafka_libs, directory, is_kafka, values)
            assert node.alive(), node.log_tail()
        finally:
            node.kill()

    return running


def call(schemas: Schemas, address: str, api: str, version: int, request: Message) -> Message:
    """Repeat a request until it succeeds."""
    responses: list[Message] = []

    def succeeds() -> bool:
        responses[:] = [schemas.call(address, api, version, request)]
        assert not error_codes(responses[0]), responses[0]
        return True

    eventually(f"{api} succeeds", succeeds)
    return responses[0]


def populate(schemas: Schemas, address: str) -> None:
    """Create topics with records, and an empty group of each type."""
    now_ms = int(time.time() * 1000)
    with wire.Connection(address) as connection:
        for topic in ("orders", "trimmed", "ledger", "counter-counts-changelog"):
            wire.new_topic(connection, topic)
        for topic in ("orders", "trimmed"):
            producer = Producer({"bootstrap.servers": address})
            for number in range(5):
                producer.produce(topic, b"value", timestamp=now_ms - number)
            assert producer.flush(60) == 0
    call(schemas, address, "FindCoordinator", 3, {"Key": "billing"})
    subtopology = {
        "SubtopologyId": "0",
        "SourceTopics": ["orders"],
        "StateChangelogTopics": [{"Name": "counter-counts-changelog"}],
    }
    tasks: Message = {"ActiveTasks": [], "StandbyTasks": [], "WarmupTasks": []}
    streams = tasks | {"RebalanceTimeoutMs": 60_000, "Topology": {"Subtopologies": [subtopology]}, "ProcessId": "a"}
    share: Message = {"SubscribedTopicNames": ["orders"]}
    for api, version, group, fields in [
        ("ShareGroupHeartbeat", 1, "workers", share),
        ("StreamsGroupHeartbeat", 0, "counter", streams),
    ]:
        member: Message = {"GroupId": group, "MemberId": "member"}
        call(schemas, address, api, version, member | fields)
        call(schemas, address, api, version, member | {"MemberEpoch": -1})
    offsets = [{"Name": "orders", "Partitions": [{"CommittedOffset": 2}]}]
    for group in ("billing", "retired", "archive", "app", "counter"):
        call(schemas, address, "OffsetCommit", 8, {"GroupId": group, "Topics": offsets})


@pytest.fixture(scope="module")
def runner(start: Start) -> Iterator[Runner]:
    """A populated node with two open transactions."""
    with start(1) as started:
        address = started.values["BROKER"]
        populate(Schemas(), address)
        settings = {"bootstrap.servers": address, "transaction.timeout.ms": 900_000, "log_level": 0}
        for name in ("open", "stuck"):
            producer = Producer({**settings, "transactional.id": name})
            producer.init_transactions(60)
            producer.begin_transaction()
            producer.produce("ledger", b"value")
            assert producer.flush(60) == 0
        yield started


def check_section(runner: Runner, section: str) -> None:
    failures = [failure for step in SECTIONS[section] if (failure := runner.run(step))]
    assert not failures, "\n\n".join(failures)


@pytest.mark.parametrize("section", [name for name in SECTIONS if name != SEVERAL_DIRECTORIES])
def test_commands_have_kafkas_outcome(runner: Runner, section: str) -> None:
    check_section(runner, section)


def test_commands_for_several_log_directories_have_kafkas_outcome(start: Start) -> None:
    with start(2) as runner:
        check_section(runner, SEVERAL_DIRECTORIES)


def test_all_apis_have_kafkas_versions_while_a_subscription_exists(runner: Runner) -> None:
    schemas, address = Schemas(), runner.values["BROKER"]
    expected = {}
    for schema in schemas.by_name.values():
        if schema["type"] == "request" and "broker" in schema.get("listeners", []):
            low, _, high = schema["validVersions"].partition("-")
            expected[schema["name"]] = (int(low), int(high or low) - bool(schema.get("latestVersionUnstable")))
    assert len(expected) == 79
    # For librdkafka, Kafka advertises versions of Produce that it rejects.
    expected["ProduceRequest"] = (0, expected["ProduceRequest"][1])
    if runner.is_kafka:
        # Kafka lists these only with a plug-in that receives the metrics.
        del expected["GetTelemetrySubscriptionsRequest"], expected["PushTelemetryRequest"]
    resource = {"ResourceType": CLIENT_METRICS, "ResourceName": "all", "Configs": [{"Name": "metrics", "Value": "*"}]}
    call(schemas, address, "IncrementalAlterConfigs", 1, {"Resources": [resource]})
    listed = call(schemas, address, "ApiVersions", 0, {})["ApiKeys"]
    assert {
        f"{schemas.api_names[it['ApiKey']]}Request": (it["MinVersion"], it["MaxVersion"]) for it in listed
    } == expected


@pytest.mark.no_server
def test_steps_use_every_verb_and_flag(kafka_libs: Path) -> None:
    commands = [re.split("[ =]", step.command) for steps in SECTIONS.values() for step in steps]
    unused = {}
    for script, main in TOOLS.items():
        if script in ("kafka-cluster", "kafka-transactions"):
            # After printing their help, these end the JVM.
            command = kafka_tools.command(kafka_libs, PACKAGE + main, "--help")
            text = subprocess.run(command, capture_output=True, text=True, check=False).stdout
        else:
            text = "".join(kafka_tools.call(kafka_libs, PACKAGE + main, "--help")[1:])
        # A long flag may continue on the next line of its column.
        text = re.sub(r"(?m)^([* ]{0,2}--[\w-]+-)  .*\n  ([\w-]+)", r"\1\2", text)
        offered = set(re.findall(r"(?m)^[* ]{0,2}(--[a-z][\w.-]*)", text))
        offered |= set(re.findall(r"(?m)^    ([a-z][\w-]+)(?:  |$)", text.partition("arguments:")[2]))
        assert offered, text
        unused[script] = offered - UNUSED_FLAGS - {word for words in commands if words[0] == script for word in words}
    assert {script: words for script, words in unused.items() if words} == {}


@pytest.mark.no_server
def test_manual_lists_each_difference() -> None:
    manual = " ".join((ROOT / "docs/kafka-compatibility.md").read_text().partition("## Admin tools")[2].split())
    differences = [step for steps in SECTIONS.values() for step in steps if step.on_chronik]
    assert differences
    assert [step.command for step in differences if not step.manual or step.manual not in manual] == []
