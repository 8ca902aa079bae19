"""The group commands and `doctor` with streams groups (KIP-1071), whose members are scripted."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from cli_tool import Tool, await_group_coordinators, make_topic, rows

from cluster import eventually
from daemon import Daemon
from data import topic_name
from schema_codec import Message, Schemas

# No member expires during a test.
LONG_TIMEOUT_MS = 900_000
ROLES = ("ActiveTasks", "StandbyTasks", "WarmupTasks")

pytestmark = [
    pytest.mark.suite("cli-groups", processes=2),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.broker_configs(
        {
            "group.streams.initial.rebalance.delay.ms": "0",
            "group.streams.assignment.interval.ms": "0",
            "group.streams.session.timeout.ms": str(LONG_TIMEOUT_MS),
            "group.streams.max.session.timeout.ms": str(LONG_TIMEOUT_MS),
        }
    ),
]


class Member:
    """A stream thread in a process of its own. It owns its assigned tasks from its next heartbeat on."""

    def __init__(self, send: Callable[[Message], Message], name: str, subtopologies: list[Message]) -> None:
        self.send, self.name, self.subtopologies = send, name, subtopologies
        self.epoch = 0
        self.tasks: Message = {role: [] for role in ROLES}

    def heartbeat(self) -> bool:
        """Send a heartbeat, which joins the group if necessary. Return True."""
        request = {"MemberId": self.name, "MemberEpoch": self.epoch, **self.tasks}
        if self.epoch == 0:
            topology = {"Epoch": 0, "Subtopologies": self.subtopologies}
            request |= {
                "RebalanceTimeoutMs": LONG_TIMEOUT_MS,
                "ProcessId": f"process-{self.name}",
                "Topology": topology,
            }
        response = self.send(request)
        assert response["ErrorCode"] == 0, response
        self.epoch = response["MemberEpoch"]
        if response["ActiveTasks"] is not None:
            self.tasks = {role: response[role] for role in ROLES}
        return True


class Application:
    """A new streams group, as its members and the tool see it."""

    def __init__(self, tool: Tool, schemas: Schemas) -> None:
        self.tool, self.schemas, self.name = tool, schemas, topic_name("app")
        self.members: list[Member] = []

    def send(self, request: Message) -> Message:
        """Send a heartbeat of this group."""
        bootstrap = self.tool.environment["CHRONIK_BOOTSTRAP"]
        self.schemas.call(bootstrap, "FindCoordinator", 3, {"Key": self.name})
        return self.schemas.call(bootstrap, "StreamsGroupHeartbeat", 0, {"GroupId": self.name} | request)

    def join(self, name: str, *subtopologies: Message) -> Member:
        """Add a member."""
        member = Member(self.send, name, list(subtopologies))
        eventually(f"{name} joins", member.heartbeat)
        self.members.append(member)
        return member

    def describe(self) -> Any:
        """Return the JSON of `group describe`."""
        return self.tool.json("group", "describe", self.name)

    def settle(self) -> None:
        """Send heartbeats until the group is stable."""

        def is_stable() -> bool:
            return all(member.heartbeat() for member in self.members) and self.describe()["state"] == "Stable"

        eventually("the group is stable", is_stable)

    def findings(self, *command: str) -> list[tuple[str, str]]:
        """Return the sentence and advice of each finding about this group."""
        found = self.tool.json(*command)["findings"]
        return [(it["sentence"], it["advice"]) for it in found if it.get("about") == {"group": self.name}]


@pytest.fixture(scope="module")
def tool(binary: Path, broker: Daemon) -> Tool:
    await_group_coordinators(broker.bootstrap)
    return Tool(binary, broker.bootstrap)


@pytest.fixture(scope="module")
def schemas() -> Schemas:
    return Schemas()


@pytest.fixture
def app(tool: Tool, schemas: Schemas) -> Application:
    return Application(tool, schemas)


def reading(*topics: str, **fields: object) -> Message:
    """Return subtopology 0, with these source topics."""
    return {"SubtopologyId": "0", "SourceTopics": list(topics), **fields}


def test_missing_source_topic_is_named_until_it_is_created(tool: Tool, app: Application) -> None:
    source, store = topic_name("clicks"), f"{app.name}-store-changelog"
    app.join("a", reading(source, StateChangelogTopics=[{"Name": store}]))
    reason, remedy = f"source topic {source} does not exist", f"chronik topic create {source} --if-not-exists"
    found = app.describe()
    assert (found["type"], found["state"]) == ("streams", "NotReady")
    missing = {"missing_source_topics": [source], "missing_internal_topics": [store]}
    assert found["not_ready"] == {"reason": reason, "remedy": remedy, **missing}
    lines = tool.text("group", "describe", app.name).splitlines()
    assert lines[0] == f"{app.name} is not ready, with 1 member. Its lag is 0."
    assert lines[2:] == [
        f"Cause: {reason}.",
        f"Missing source topics: {source}",
        f"Missing internal topics: {store}",
        f"Remedy: {remedy}",
    ]
    assert app.findings("doctor", "groups") == [(f"{app.name} is not ready: {reason}", remedy)]

    assert tool.shell(remedy).returncode == 0
    app.settle()
    assert "not_ready" not in app.describe()
    assert app.findings("status") == []


def test_internal_topic_that_cannot_be_created_is_named(tool: Tool, app: Application) -> None:
    store = f"{app.name}-store-changelog"
    source = make_topic(tool, "clicks")
    app.join("a", reading(source, StateChangelogTopics=[{"Name": store, "ReplicationFactor": 3}]))
    [(sentence, advice)] = app.findings("status")
    assert sentence == f"{app.name} is not ready: internal topic {store} does not exist"
    assert "replication.factor" in advice


def test_joined_topics_with_different_partition_counts_are_named(tool: Tool, app: Application) -> None:
    left, right = make_topic(tool, "left", "-p", "2"), make_topic(tool, "right", "-p", "3")
    app.join("a", reading(left, right, CopartitionGroups=[{"SourceTopics": [0, 1]}]))
    assert app.describe()["not_ready"]["reason"].startswith(f"{left} has 2 partitions and {right} has 3")


def test_tasks_are_shown_and_a_member_that_keeps_one_is_named(tool: Tool, app: Application) -> None:
    source = make_topic(tool, "clicks", "-p", "2")
    tool.text("produce", source, "-p", "0", given=b"x\n" * 3)
    tool.text("config", "set", "streams.num.standby.replicas=1", "--group", app.name, "--yes")
    eventually("the config is set", lambda: "standby" in tool.text("config", "get", "--group", app.name))
    subtopology = reading(source, StateChangelogTopics=[{"Name": f"{app.name}-store-changelog"}])
    slow = app.join("slow", subtopology)
    app.settle()
    [listed] = tool.json("group", "list", app.name, "--type", "streams")["groups"]
    assert (listed["member_count"], listed["lag"], listed["topics"]) == (1, 3, [source])
    assert [it["member"] for it in app.describe()["partitions"]] == ["slow", "slow"]

    def members() -> dict[str, Any]:
        return {it["id"]: it for it in app.describe()["members"]}

    new = app.join("new", subtopology)
    eventually("the target changes", lambda: new.heartbeat() and members()["new"]["target_tasks"]["active"])
    [moving] = members()["new"]["target_tasks"]["active"]
    [kept] = {"0_0", "0_1"} - {moving}
    lines = tool.text("group", "describe", app.name, "--members").splitlines()
    assert lines[1].startswith("Type streams, ") and lines[1].endswith(", topology epoch 0."), lines
    cells = {it[0]: it for it in rows("\n".join(lines[2:]))}
    assert cells["slow"][4:] == [f"0_0,0_1 -> {kept}", f"- -> {moving}", "-", "reconciling"]
    assert (cells["new"][2], cells["new"][4], cells["new"][7]) == ("process-new", f"- -> {moving}", "waiting for tasks")
    assert "slow -> new" in tool.text("group", "describe", app.name)

    # The member learns that it must revoke the task, but never confirms it.
    slow.heartbeat()
    [(sentence, _)] = app.findings("doctor", "groups")
    assert f"(member slow) blocks the rebalance of {app.name}: it has not revoked task {moving} after" in sentence

    app.settle()
    assert members()["new"]["tasks"] == {"active": [moving], "standby": [kept], "warmup": []}
    assert members()["new"]["partitions"] == [f"{source}-{moving[-1]}"]


def test_reset_skips_repartition_topics_and_delete_keeps_them(tool: Tool, app: Application) -> None:
    source, shuffled = make_topic(tool, "clicks", "-p", "1"), f"{app.name}-by-user-repartition"
    tool.text("produce", source, given=b"x\n" * 3)
    second = {"SubtopologyId": "1", "RepartitionSourceTopics": [{"Name": shuffled}]}
    app.join("a", reading(source, RepartitionSinkTopics=[shuffled]), second)
    app.settle()
    assert "stop its consumers first" in tool.error_text("group", "reset", app.name, "--to", "end", "--yes")

    tool.text("group", "reset", app.name, "--to", "2", "--remove-members", "--yes")
    found = app.describe()
    assert (found["type"], found["state"], found["lag"]) == ("streams", "Empty", 1)
    assert {it["topic"]: it["committed"] for it in found["partitions"]} == {source: 2, shuffled: None}
    tool.text("group", "delete-offsets", app.name, "--topic", source, "--yes")
    assert app.describe()["lag"] == 3

    deleted = tool.run("group", "delete", app.name, "--yes")
    assert deleted.returncode == 0 and f"chronik topic delete {shuffled}" in deleted.stderr.decode(), deleted
    assert f"group {app.name} does not exist" in tool.error_text("group", "describe", app.name)
    tool.text("topic", "describe", shuffled)
