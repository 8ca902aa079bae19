"""Every place that takes a pattern for names matches whole names, in the syntax that the manual gives for it."""

from __future__ import annotations

import json
import re
import subprocess
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path

import pytest
from brokers import Brokers, Topic, error_code, until_successful
from cli_tool import TIMEOUT_S, Tool

from daemon import Chronik, Daemon
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("cli", processes=2),
    pytest.mark.full,
    pytest.mark.chronik_only,
    pytest.mark.broker_configs({"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}),
]

NAMES = {"a", "ab", "b", "cb"}
GROUP_KEY, TRANSACTION_KEY = 0, 1
BROKER_RESOURCE, CLIENT_METRICS_RESOURCE = 4, 16
INVALID_REGULAR_EXPRESSION = 128
ENV_PROVIDER = "config.providers.env.class=org.apache.kafka.common.config.provider.EnvVarConfigProvider"


class Syntax(Enum):
    JAVA = auto()
    RE2 = auto()
    STORED = auto()


# The names that a pattern selects in the syntaxes of Java, of RE2 and of stored patterns. None is a refusal.
Selected = set[str] | None
PATTERNS: dict[str, tuple[Selected, Selected, Selected]] = {
    "a|b": ({"a", "b"}, {"a", "b"}, {"a", "b"}),
    "(?i)^A.*$": ({"a", "ab"}, {"a", "ab"}, {"a", "ab"}),
    "a)|(b": (None, None, None),
    "(?!a).*b": ({"b", "cb"}, None, None),
    r"\Qa\Eb": ({"ab"}, {"ab"}, None),
    "[[:alpha:]]": ({"a"}, {"a", "b"}, {"a", "b"}),
}


@dataclass
class Site:
    """A broker with a topic, a group and a transactional id of each name, and an empty broker."""

    brokers: Brokers
    tool: Tool
    empty: Brokers
    empty_tool: Tool

    def script(self, name: str, *arguments: str) -> Selected:
        """Run a stand-in for one of Kafka's scripts, and return the names that begin its lines."""
        link = self.tool.path.with_name(f"{name}.sh")
        if not link.exists():
            link.symlink_to(self.tool.path)
        command = [str(link), "--bootstrap-server", self.brokers.bootstrap, *arguments]
        done = subprocess.run(command, env=self.tool.environment, capture_output=True, timeout=TIMEOUT_S, check=False)
        if re.search(b"invalid regex|Invalid rule", done.stdout + done.stderr):
            assert done.returncode == 1
            return None
        return {line.split(":")[0] for line in done.stdout.decode().splitlines()}

    def command(self, *arguments: str, tool: Tool | None = None) -> Selected:
        """Run a command, and return the names among the strings of its JSON."""
        done = (tool or self.tool).run(*arguments, "--format", "json")
        if b"expected a regular expression" in done.stderr:
            assert done.returncode == 2
            return None
        assert done.returncode == 0, done
        return {name for name in NAMES if json.dumps(name).encode() in done.stdout}

    def link(self, *arguments: str) -> Selected:
        words = ("link", "create", "copy", "--source", self.brokers.bootstrap, "--dry-run", *arguments)
        return self.command(*words, tool=self.empty_tool)

    def list_transactions(self, pattern: str) -> Selected:
        response = self.brokers.call("ListTransactions", 2, {"TransactionalIdPattern": pattern})
        if response["ErrorCode"] == INVALID_REGULAR_EXPRESSION:
            return None
        return {it["TransactionalId"] for it in response["TransactionStates"]}

    def allowlist(self, pattern: str) -> Selected:
        allowed = set()
        for name in NAMES:
            lines = ["config.providers=env", ENV_PROVIDER, f"config.providers.env.param.allowlist.pattern={pattern}"]
            words = [it for line in [*lines, f"client.id=${{env:{name}}}"] for it in ("--command-property", line)]
            self.tool.environment[name] = "value"
            done = self.tool.run("topic", "list", *words)
            if b"should be a regular expression" in done.stderr:
                return None
            assert done.returncode == 0 or b"is not allowed" in done.stderr, done
            allowed |= {name} if done.returncode == 0 else set()
        return allowed

    def policy(self, name_pattern: str, exempt_pattern: str) -> Selected:
        """Return the topics that this policy lets a client create."""
        configs = {"topic.policy.name.pattern": name_pattern, "topic.policy.exempt.pattern": exempt_pattern}
        if self.empty.alter_configs(BROKER_RESOURCE, "", dict(configs)):
            return None
        topics = [{"Name": name, "NumPartitions": 1, "ReplicationFactor": 1} for name in NAMES]
        response = self.empty.call("CreateTopics", 7, {"Topics": topics, "validateOnly": True})
        self.empty.configure(BROKER_RESOURCE, "", dict.fromkeys(configs, ""))
        return {it["Name"] for it in response["Topics"] if it["ErrorCode"] == 0}

    def client_metrics(self, pattern: str) -> Selected:
        configs: dict[str, object] = {"match": f"client_software_name={pattern}", "metrics": "*"}
        if self.empty.alter_configs(CLIENT_METRICS_RESOURCE, "all", configs):
            return None
        subscribed = set()
        for name in NAMES:
            with self.empty.connect() as channel:
                channel.send("ApiVersions", 3, {"ClientSoftwareName": name, "ClientSoftwareVersion": "1"})
                channel.receive()
                channel.send("GetTelemetrySubscriptions", 0, {})
                subscribed |= {name} if channel.receive()["RequestedMetrics"] else set()
        return subscribed

    def subscription(self, pattern: str) -> Selected:
        group, member = uuid.uuid4().hex, {"MemberId": uuid.uuid4().hex, "RebalanceTimeoutMs": 60_000}
        request = member | {"GroupId": group, "MemberEpoch": 0, "SubscribedTopicRegex": pattern, "TopicPartitions": []}

        def assigned() -> list[Selected]:
            response = self.brokers.call_coordinator(group, GROUP_KEY, "ConsumerGroupHeartbeat", 1, request)
            if response["ErrorCode"] == INVALID_REGULAR_EXPRESSION:
                return [None]
            request["MemberEpoch"] = response["MemberEpoch"]
            ids = {it["TopicId"] for it in (response["Assignment"] or {}).get("TopicPartitions", [])}
            assert ids, response
            return [{name for name in NAMES if Topic(self.brokers, name).id in ids}]

        return until_successful(assigned)[0]


def complement(names: Selected) -> Selected:
    return None if names is None else NAMES - names


PLACES: dict[str, tuple[Syntax, Callable[[Site, str], Selected]]] = {
    "kafka-topics": (Syntax.JAVA, lambda site, it: site.script("kafka-topics", "--list", "--topic", it)),
    "kafka-get-offsets": (Syntax.JAVA, lambda site, it: site.script("kafka-get-offsets", "--topic", it)),
    "kafka-console-consumer": (
        Syntax.JAVA,
        lambda site, it: site.script(
            "kafka-console-consumer", "--include", it, "--from-beginning", "--timeout-ms", "5000"
        ),
    ),
    "allowlist.pattern": (Syntax.JAVA, Site.allowlist),
    "client metrics": (Syntax.JAVA, Site.client_metrics),
    "topic delete": (Syntax.RE2, lambda site, it: site.command("topic", "delete", "--regex", it, "--dry-run")),
    "group describe": (Syntax.RE2, lambda site, it: site.command("group", "describe", "--regex", it)),
    "group delete": (Syntax.RE2, lambda site, it: site.command("group", "delete", "--regex", it, "--dry-run")),
    "transaction list": (Syntax.RE2, lambda site, it: site.command("transaction", "list", "--pattern", it)),
    "ListTransactions": (Syntax.RE2, Site.list_transactions),
    "SubscribedTopicRegex": (Syntax.RE2, Site.subscription),
    "topic.policy.name.pattern": (Syntax.STORED, lambda site, it: site.policy(it, "none")),
    "topic.policy.exempt.pattern": (Syntax.STORED, lambda site, it: site.policy("none", it)),
    "link --topics": (Syntax.STORED, lambda site, it: site.link("--topics", it, "--groups", "")),
    "link --exclude-topics": (
        Syntax.STORED,
        lambda site, it: complement(site.link("--exclude-topics", it, "--groups", "")),
    ),
}


@pytest.fixture(scope="module")
def site(binary: Path, broker: Daemon, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    brokers, tool = Brokers(Schemas(), [broker]), Tool(binary, broker.bootstrap)
    brokers.await_share_groups()
    for name in NAMES:
        Topic.create(brokers, name=name)
        tool.text("produce", name, given=name.encode())
    # The commands for groups print their topic too, so its name is not among the names.
    Topic.create(brokers, name="other")
    for name in NAMES:
        topic = {"Name": "other", "Partitions": [{"PartitionIndex": 0, "CommittedOffset": 0}]}
        request = {"GroupId": name, "GenerationIdOrMemberEpoch": -1, "Topics": [topic]}
        assert error_code(brokers.call_coordinator(name, GROUP_KEY, "OffsetCommit", 8, request)) == 0
        request = {"TransactionalId": name, "TransactionTimeoutMs": 60_000}
        assert error_code(brokers.call_coordinator(name, TRANSACTION_KEY, "InitProducerId", 4, request)) == 0
    empty = Chronik(binary, tmp_path_factory.mktemp("empty") / "data")
    try:
        empty.start()
        empty_brokers = Brokers(Schemas(), [empty])
        empty_brokers.await_share_groups()
        yield Site(brokers, tool, empty_brokers, Tool(binary, empty.bootstrap))
    finally:
        empty.kill()


@pytest.mark.parametrize("place", PLACES)
def test_pattern_selects_the_same_names_in_every_place_of_a_syntax(site: Site, place: str) -> None:
    syntax, select = PLACES[place]
    expected = {pattern: names[list(Syntax).index(syntax)] for pattern, names in PATTERNS.items()}
    assert {pattern: select(site, pattern) for pattern in PATTERNS} == expected


def test_group_filter_of_a_link_has_the_stored_syntax(site: Site) -> None:
    """The preview of a link does not list its groups, so only the refusals are compared."""
    for pattern, (_, _, stored) in PATTERNS.items():
        assert (site.link("--groups", pattern, "--topics", "other") is None) == (stored is None), pattern
