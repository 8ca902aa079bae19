"""Runs the command-line tools of Apache Kafka 4.4.0 against one broker, by the names of their scripts."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import kafka_tools
from checks import expect
from data import topic_name

TOOLS = {
    "kafka-topics": kafka_tools.TOPICS,
    "kafka-console-producer": "org.apache.kafka.tools.ConsoleProducer",
    "kafka-console-consumer": "org.apache.kafka.tools.consumer.ConsoleConsumer",
    "kafka-get-offsets": kafka_tools.GET_OFFSETS,
    "kafka-delete-records": kafka_tools.DELETE_RECORDS,
    "kafka-log-dirs": "org.apache.kafka.tools.LogDirsCommand",
    "kafka-verifiable-producer": kafka_tools.VERIFIABLE_PRODUCER,
    "kafka-verifiable-consumer": kafka_tools.VERIFIABLE_CONSUMER,
    "kafka-producer-perf-test": "org.apache.kafka.tools.ProducerPerformance",
    "kafka-consumer-perf-test": "org.apache.kafka.tools.ConsumerPerformance",
    "kafka-broker-api-versions": "org.apache.kafka.tools.BrokerApiVersionsCommand",
    "kafka-cluster": "org.apache.kafka.tools.ClusterTool",
    "kafka-configs": kafka_tools.CONFIGS,
    "kafka-acls": "org.apache.kafka.tools.AclCommand",
    "kafka-features": "org.apache.kafka.tools.FeatureCommand",
    "kafka-transactions": "org.apache.kafka.tools.TransactionsCommand",
    "kafka-consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
}


class Tools:
    """Starts the tools against one broker."""

    def __init__(self, bootstrap: str, libs: Path) -> None:
        self.bootstrap = bootstrap
        self.libs = libs
        kafka_tools.start(self.libs)

    def start(self, tool: str, *arguments: str) -> subprocess.Popen[bytes]:
        """Start a tool that runs until it is terminated."""
        command = kafka_tools.command(self.libs, TOOLS[tool], "--bootstrap-server", self.bootstrap, *arguments)
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL)

    def run(self, tool: str, *arguments: str, given: str = "", code: int | None = 0) -> str:
        """Run a tool and check its exit code, unless `code` is `None`. Return stdout, and stderr unless `code` is 0."""
        ended, output, errors = kafka_tools.call(self.libs, TOOLS[tool], *arguments, given=given)
        both = f"{output}\n{errors}"
        if code is not None:
            expect(f"exit code of {tool} {' '.join(arguments)} ({' '.join(both.split())[-600:]})", ended, code)
        return output if code == 0 else both

    def call(self, tool: str, *arguments: str, given: str = "", code: int | None = 0) -> str:
        """Like `run`, with --bootstrap-server added."""
        return self.run(tool, "--bootstrap-server", self.bootstrap, *arguments, given=given, code=code)

    def create(self, purpose: str, partitions: int = 1, *settings: str) -> str:
        topic = topic_name(purpose)
        configs = [word for setting in settings for word in ("--config", setting)]
        self.call("kafka-topics", "--create", "--topic", topic, "--partitions", str(partitions), *configs)
        return topic

    def consume(self, topic: str, count: int, *arguments: str) -> list[str]:
        places = ["--partition", "0", "--offset", "earliest", "--max-messages", str(count), "--timeout-ms", "20000"]
        return self.call("kafka-console-consumer", "--topic", topic, *places, *arguments).splitlines()


def assert_matches(label: str, text: str, pattern: str) -> None:
    if not re.search(pattern, text, re.MULTILINE):
        raise AssertionError(f"{label}: no {pattern!r} in {text[:800]!r}")
