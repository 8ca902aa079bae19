"""The group commands and `doctor` with share groups (KIP-932)."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from cli_tool import LONG_TIMEOUTS, Tool, await_group_coordinators, make_topic, rows
from confluent_kafka import AcknowledgeType, ShareConsumer

from cluster import eventually
from daemon import Daemon
from data import topic_name

DLQ_TOPIC = "errors.deadletterqueue.topic.name"
DLQ_ENABLE = "errors.deadletterqueue.group.enable"

pytestmark = [
    pytest.mark.suite("cli-groups", processes=2),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.broker_configs(
        {"group.share.min.heartbeat.interval.ms": "100", "group.share.heartbeat.interval.ms": "300"},
        kafka={"share.coordinator.state.topic.num.partitions": "2"},
    ),
]


@pytest.fixture(scope="module")
def tool(binary: Path, broker: Daemon) -> Tool:
    """The tool, once the cluster has enabled share groups and created their internal topic."""
    await_group_coordinators(broker.bootstrap)
    tool = Tool(binary, broker.bootstrap)
    reset = ["group", "reset", "first", "--share", "--topic", make_topic(tool, "first"), "--to", "end", "--yes"]
    eventually("a share group can be created", lambda: tool.text(*reset, *LONG_TIMEOUTS))
    return tool


def new_group(tool: Tool, record_count: int, partition_count: int = 1) -> tuple[str, str]:
    """Create a topic with records in partition 0, and a share group at its start. Return both names."""
    topic, group = make_topic(tool, "jobs", "-p", str(partition_count)), topic_name("workers")
    tool.text("produce", topic, "-p", "0", given="".join(f"{index}\n" for index in range(record_count)).encode())
    tool.text("group", "reset", group, "--share", "--topic", topic, "--to", "start", "--yes")
    return topic, group


def new_member(tool: Tool, group: str, topic: str, client_id: str) -> ShareConsumer:
    """Return a subscribed consumer that acknowledges explicitly."""
    settings = {"group.id": group, "client.id": client_id, "share.acknowledgement.mode": "explicit"}
    consumer = ShareConsumer(settings | {"bootstrap.servers": tool.environment["CHRONIK_BOOTSTRAP"]})
    consumer.subscribe([topic])
    return consumer


def positions(tool: Tool, group: str) -> list[tuple[int | None, int | None]]:
    """Return the start offset and lag of each partition."""
    return [(it["committed"], it["lag"]) for it in tool.json("group", "describe", group)["partitions"]]


def test_members_share_a_partition_and_acknowledged_records_are_not_lag(tool: Tool) -> None:
    topic, group = new_group(tool, 10)
    with new_member(tool, group, topic, "one") as one:
        received: list[Any] = []

        def has_all_records() -> bool:
            for message in one.poll(0.2):
                received.append(message)
                # The first record stays available, so the start offset cannot advance.
                is_first = message.offset() == 0
                one.acknowledge(message, AcknowledgeType.RELEASE if is_first else AcknowledgeType.ACCEPT)
            return len(received) >= 10

        eventually("the member has all records", has_all_records)
        one.commit_sync()
        eventually("one record is left", lambda: positions(tool, group) == [(0, 1)])
        assert "stop its consumers first: one at" in tool.error_text("group", "reset", group, "--to", "end", "--yes")
        for verb, *flags in (["delete-offsets", "--topic", topic], ["delete"]):
            assert "NON_EMPTY_GROUP" in tool.error_text("group", verb, group, *flags, "--yes", "--format", "json")

        with new_member(tool, group, topic, "two"):

            def is_shared() -> bool:
                return len(tool.json("group", "describe", group)["partitions"][0]["members"]) == 2

            eventually("both members have the partition", is_shared)
            lines = tool.text("group", "describe", group, "--members").splitlines()
            assert lines[0].startswith(f"{group} is stable with 2 members."), lines
            assert lines[1].startswith("Type share, assignor simple, group epoch "), lines
            members = sorted((it[0], *it[3:]) for it in rows("\n".join(lines[2:])))
            assert members == [("one", topic, f"{topic}:0"), ("two", topic, f"{topic}:0")]
            header, partition = tool.text("group", "describe", group).splitlines()[2:]
            assert header.split() == ["TOPIC", "PARTITION", "START", "END", "LAG", "MEMBERS"]
            assert partition.endswith(("one, two", "two, one")), partition


def test_reset_moves_the_start_offsets(tool: Tool) -> None:
    topic, group = new_group(tool, 10, partition_count=2)
    assert positions(tool, group) == [(0, 10), (0, 0)]
    [listed] = tool.json("group", "list", group, "--type", "share")["groups"]
    assert (listed["type"], listed["state"], listed["lag"], listed["topics"]) == ("share", "Empty", 10, [topic])
    assert tool.json("group", "list", group, "--type", "classic,streams")["groups"] == []
    assert tool.run("group", "describe", group, "--max-lag", "9").returncode == 10

    assert "10 offsets forward" in tool.text("group", "reset", group, "--to", "end", "--dry-run")
    assert positions(tool, group) == [(0, 10), (0, 0)]
    tool.text("group", "reset", group, "--to", "end", "--yes")
    changes = tool.json("group", "reset", group, "--to", "-3", "-p", "0", "--yes")["changes"]
    assert changes == [{"topic": topic, "partition": 0, "committed": 10, "becomes": 7}]
    assert positions(tool, group) == [(7, 3), (0, 0)]
    with new_member(tool, group, topic, "one") as one:
        offsets: list[int | None] = []

        def has_records() -> bool:
            offsets.extend(message.offset() for message in one.poll(0.2))
            return bool(offsets)

        eventually("the member receives records", has_records)
        assert offsets == [7, 8, 9]


def test_partition_without_a_start_offset_has_no_lag(tool: Tool) -> None:
    topic, group = make_topic(tool, "jobs", "-p", "2"), topic_name("workers")
    tool.text("produce", topic, "-p", "1", "old")
    tool.text("group", "reset", group, "--share", "--topic", f"{topic}:0", "--to", "start", "--yes")
    assert positions(tool, group) == [(0, 0), (None, 0)]
    assert "no start offset; share.auto.offset.reset applies" in tool.text("group", "describe", group)


def test_offsets_are_copied_between_group_types_and_deleted(tool: Tool) -> None:
    topic, group = new_group(tool, 10, partition_count=2)
    consumers, twin, migrated = (topic_name(name) for name in ("consumers", "twin", "migrated"))
    tool.text("group", "reset", consumers, "--topic", topic, "--to", "end", "--yes")
    words = tool.error_text("group", "reset", consumers, "--share", "--to", "start", "--yes", code=2)
    assert f"{consumers} is a classic group" in words

    tool.text("group", "copy", consumers, migrated, "--share", "--yes")
    tool.text("group", "copy", group, twin, "--yes")
    tool.text("group", "copy", group, consumers, "--yes")
    found = [tool.json("group", "describe", it) for it in (migrated, twin, consumers)]
    assert [(it["type"], it["lag"]) for it in found] == [("share", 0), ("share", 10), ("classic", 10)]

    assert "select whole topics" in tool.error_text("group", "delete-offsets", twin, "-t", f"{topic}:0", "-y", code=2)
    tool.text("group", "delete-offsets", twin, "--topic", topic, "--yes")
    assert positions(tool, twin) == []
    assert "select topics with --topic" in tool.error_text("group", "reset", twin, "--to", "end", "--yes", code=2)
    for name in (group, twin, migrated, consumers):
        tool.text("group", "delete", name, "--yes")
        assert f"group {name} does not exist" in tool.error_text("group", "describe", name)


def test_group_configs_are_shown_and_changed(tool: Tool) -> None:
    group, name = topic_name("workers"), "share.record.lock.duration.ms"
    tool.text("config", "set", f"{name}=20s", "--group", group, "--yes")
    eventually("it is set", lambda: [name, "20s", "group"] in rows(tool.text("config", "get", "--group", group)))
    assert "INVALID_CONFIG" in tool.error_text("config", "set", f"{name}=1s", "--group", group, "--yes")


def test_state_topic_is_internal(tool: Tool) -> None:
    def names(*flags: str) -> list[str]:
        return [it["topic"] for it in tool.json("topic", "list", *flags)["topics"]]

    assert "__share_group_state" in names("--all")
    assert "__share_group_state" not in names()


def test_doctor_reports_lag_without_members_and_unusable_dead_letter_topics(tool: Tool) -> None:
    """Running the suggested commands removes the findings."""
    # The largest lag is named first.
    _, abandoned = new_group(tool, 100)
    missing, closed, misnamed = (new_group(tool, 1)[1] for _ in range(3))
    topics = {missing: topic_name("dlq.missing"), closed: make_topic(tool, "dlq.closed"), misnamed: "failures"}

    def set_topic(group: str, topic: str) -> None:
        tool.text("config", "set", f"{DLQ_TOPIC}={topic}", "--group", group, "--yes")
        eventually("the config is set", lambda: topic in tool.text("config", "get", "--group", group))

    def dead_letter_findings(findings: list[Any]) -> dict[str, Any]:
        return {it["about"]["group"]: it for it in findings if "dead-letter topic" in it["sentence"]}

    for group, topic in topics.items():
        set_topic(group, topic)
    findings = tool.json("doctor", "groups")["findings"]
    assert f"{abandoned} has no members, and its lag is 100" in [it["sentence"] for it in findings]
    found = dead_letter_findings(findings)
    assert found[missing]["sentence"].endswith("it does not exist and is not created automatically")
    assert found[closed]["sentence"].endswith(f"it does not have {DLQ_ENABLE}=true")
    assert "the name does not start with 'dlq.'" in found[misnamed]["sentence"]

    assert tool.shell(found[missing]["advice"]).returncode == 0
    assert tool.shell(found[closed]["advice"] + " --yes").returncode == 0
    set_topic(misnamed, topics[missing])
    eventually("no findings", lambda: not dead_letter_findings(tool.json("doctor", "groups")["findings"]))
