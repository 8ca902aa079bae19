"""Reads `admin_steps.txt`, and runs its commands with Kafka's tools."""

from __future__ import annotations

import re
import shlex
import tempfile
import time
from dataclasses import dataclass, field
from pathlib import Path

import kafka_tools

PACKAGE = "org.apache.kafka.tools."
# The main class of each script that administers a running cluster.
TOOLS = {
    "kafka-acls": "AclCommand",
    "kafka-broker-api-versions": "BrokerApiVersionsCommand",
    "kafka-client-metrics": "ClientMetricsCommand",
    "kafka-cluster": "ClusterTool",
    "kafka-configs": "ConfigCommand",
    "kafka-consumer-groups": "consumer.group.ConsumerGroupCommand",
    "kafka-delegation-tokens": "DelegationTokenCommand",
    "kafka-delete-records": "DeleteRecordsCommand",
    "kafka-features": "FeatureCommand",
    "kafka-get-offsets": "GetOffsetShell",
    "kafka-groups": "GroupsCommand",
    "kafka-leader-election": "LeaderElectionCommand",
    "kafka-log-dirs": "LogDirsCommand",
    "kafka-metadata-quorum": "MetadataQuorumCommand",
    "kafka-reassign-partitions": "reassign.ReassignPartitionsCommand",
    "kafka-share-groups": "consumer.group.ShareGroupCommand",
    "kafka-streams-application-reset": "StreamsResetter",
    "kafka-streams-groups": "streams.StreamsGroupCommand",
    "kafka-topics": "TopicCommand",
    "kafka-transactions": "TransactionsCommand",
}
# Kafka's brokers apply a change after they have confirmed it, so commands that only read are repeated for this long.
SETTLE_S = 20.0
READS = re.compile(r"(--)?(describe|describe-producers|list|verify)")


@dataclass
class Step:
    """One command, and the lines that say what must happen."""

    command: str
    expected: list[str] = field(default_factory=list)
    on_chronik: list[str] = field(default_factory=list)
    manual: str | None = None


def read_sections() -> dict[str, list[Step]]:
    """Return the steps of each section."""
    sections: dict[str, list[Step]] = {}
    steps: list[Step] = []
    for line in Path(__file__).with_suffix(".txt").read_text().splitlines():
        word, _, rest = line.strip().partition(" ")
        if line.startswith("["):
            steps = sections[line.strip("[]")] = []
        elif line.startswith("kafka-"):
            steps.append(Step(line))
        elif word == "manual":
            steps[-1].manual = rest
        elif word == "chronik":
            steps[-1].on_chronik.append(rest)
        elif line.startswith(" "):
            steps[-1].expected.append(line.strip())
    return sections


@dataclass
class Runner:
    """Runs steps against one broker."""

    libs: Path
    directory: Path
    is_kafka: bool
    values: dict[str, str]

    def run(self, step: Step) -> str | None:
        """Run a step, and return what went wrong."""
        script, *arguments = (self._argument(word) for word in shlex.split(step.command))
        if not any(word.startswith("--bootstrap-") for word in arguments):
            at = 1 if script == "kafka-cluster" else 0
            arguments[at:at] = ["--bootstrap-server", self.values["BROKER"]]
        expected = (not self.is_kafka and step.on_chronik) or step.expected or ["="]
        deadline = time.monotonic() + (SETTLE_S if any(map(READS.fullmatch, arguments)) else 0)
        while True:
            code, output, errors = kafka_tools.call(self.libs, PACKAGE + TOOLS[script], *arguments)
            text = re.sub(r"(?m)^\tat .*\n", "", output + errors)
            unmet = [line for line in expected if not self._is_met(line, code, text)]
            if not unmet:
                return None
            if time.monotonic() > deadline:
                return f"{step.command}\nexpected {unmet}, but the exit code is {code}:\n{text[:1000]}"
            time.sleep(0.5)

    def _argument(self, word: str) -> str:
        word = re.sub(r"\$([A-Z_]+)", lambda name: self.values.get(name[1], name[0]), word)
        if not word.startswith("@"):
            return word
        with tempfile.NamedTemporaryFile("w", dir=self.directory, delete=False) as file:
            file.write(word[1:])
        return file.name

    def _is_met(self, line: str, code: int, text: str) -> bool:
        pattern = re.sub(r"\$([A-Z_]+)", lambda name: re.escape(self.values.get(name[1], name[0])), line[2:])
        found = re.search(pattern, text)
        self.values |= found.groupdict() if found else {}
        # Several tools report an error, but exit with 0.
        has_failed = code != 0 or re.search(r"(?m)^Error|Exception", text) is not None
        return has_failed == (line[0] == "!") and bool(found) == (line[0] != "-")
