"""Kafka's command-line tools for share groups, and its decoders of the coordinators' records."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path

import pytest
from brokers import STATE_TOPIC, Brokers, Error, Topic, await_value
from share_group import ACKNOWLEDGED, ARCHIVED, AVAILABLE, RESET, ShareGroup, text_of
from share_session import ACCEPT, REJECT, RELEASE, deliveries

import kafka_tools
import wire
from cluster import eventually
from daemon import Daemon
from schema_codec import Message

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
]

TOOLS = "org.apache.kafka.tools."
SHARE_GROUPS = f"{TOOLS}consumer.group.ShareGroupCommand"
SHARE_CONSUMER = f"{TOOLS}consumer.ConsoleShareConsumer"

# Runs a main class with arguments, and returns the words of each line of its standard output.
Tool = Callable[..., list[list[str]]]


@pytest.fixture
def tool(kafka_libs: Path, brokers: Brokers) -> Tool:
    def run(main: str, *arguments: str, code: int = 0) -> list[list[str]]:
        if main == SHARE_GROUPS:
            arguments = (*kafka_tools.LONG_GROUP_TIMEOUT, *arguments)
        exit_code, output, errors = kafka_tools.call(
            kafka_libs, main, "--bootstrap-server", brokers.bootstrap, *arguments
        )
        assert exit_code == code, output + errors
        return [line.split() for line in output.splitlines() if line.strip()]

    return run


def text(lines: list[list[str]]) -> str:
    """Return a tool's output with single spaces."""
    return " ".join(word for line in lines for word in line)


def test_groups_are_listed_and_described(tool: Tool, group: ShareGroup, topic: Topic, broker: Daemon) -> None:
    topic.produce(5)
    name, session = group.start().name, group.session()
    assert group.join("a") == Error.NONE
    assert session.acquire() == deliveries(0, 4)
    for offset in (0, 3):
        assert session.acknowledge((offset, offset, ACCEPT)) == Error.NONE

    assert [name] in tool(SHARE_GROUPS, "--list")
    assert [name, "Stable"] in tool(SHARE_GROUPS, "--list", "--state")
    assert name not in text(tool(SHARE_GROUPS, "--list", "--state", "Empty"))
    assert [name, "Share", "share"] in tool(f"{TOOLS}GroupsCommand", "--list", "--share")
    assert name not in text(tool(f"{TOOLS}GroupsCommand", "--list", "--consumer"))

    def describe(*options: str) -> list[list[str]]:
        return tool(SHARE_GROUPS, "--describe", "--group", name, *options)[1:]

    epoch = str(group.epochs["a"])
    assert describe() == [[name, topic.name, "0", "1", "3"]]
    assert describe("--offsets", "--verbose") == [[name, topic.name, "0", "0", "1", "3"]]
    assert describe("--members", "--verbose") == [[name, "a", "/127.0.0.1", "scripted", "1", epoch, f"{topic.name}:0"]]
    ((_, address, *state),) = describe("--state", "--verbose")
    assert address.endswith(f":{broker.port}") and state == ["(1)", "Stable", epoch, epoch, "1"]
    assert [name, "a", "/127.0.0.1", "scripted", "1", f"{topic.name}:0"] in tool(
        SHARE_GROUPS, "--describe", "--all-groups", "--members"
    )


def test_offsets_are_reset(tool: Tool, group: ShareGroup, topic: Topic, tmp_path: Path) -> None:
    now_s = int(time.time())
    for age_s in (300, 200, 100):
        then_ms = (now_s - age_s) * 1000
        topic.append(wire.batch(b"a", b"b", base_timestamp_ms=then_ms, max_timestamp_ms=then_ms))
    name = group.start().name

    def reset(*options: str, code: int = 0) -> list[list[str]]:
        return tool(SHARE_GROUPS, "--reset-offsets", "--group", name, *options, code=code)

    assert reset("--all-topics", "--to-latest", "--dry-run")[1:] == [[name, topic.name, "0", "6"]]
    assert group.offsets() == {0: (-1, -1)}
    moment = datetime.fromtimestamp(now_s - 250, UTC).strftime("%Y-%m-%dT%H:%M:%S.000")
    targets = [(["--to-latest"], 6), (["--to-earliest"], 0), (["--to-datetime", moment], 2), (["--to-offset", "5"], 5)]
    for options, start in [*targets, (["--to-current"], 5)]:
        assert reset("--topic", topic.name, *options, "--execute")[1:] == [[name, topic.name, "0", str(start)]]
        assert group.offsets() == {0: (start, 6 - start)}

    plan = tmp_path / "plan.csv"
    plan.write_text(text(reset("--topic", f"{topic.name}:0", "--to-offset", "3", "--dry-run", "--export")))
    reset("--from-file", str(plan), "--execute")
    assert group.offsets() == {0: (3, 3)}
    assert group.join("a") == Error.NONE
    reset("--all-topics", "--to-earliest", "--execute", code=1)
    assert group.offsets() == {0: (3, 3)}


def test_offsets_and_groups_are_deleted(tool: Tool, group: ShareGroup, topic: Topic) -> None:
    name = group.start().name
    delete_offsets = ("--delete-offsets", "--group", name, "--topic", topic.name)
    assert group.join("a") == Error.NONE
    assert "is not EMPTY" in text(tool(SHARE_GROUPS, "--delete", "--group", name))
    assert "Error:" in text(tool(SHARE_GROUPS, *delete_offsets))
    assert group.leave("a") == Error.NONE
    assert tool(SHARE_GROUPS, *delete_offsets)[1:] == [[topic.name, "Successful"]]
    assert "has no offset information" in text(tool(SHARE_GROUPS, "--describe", "--group", name))
    assert "was successful" in text(tool(SHARE_GROUPS, "--delete", "--group", name))
    assert group.listed() is None


def test_console_consumer_releases_accepts_and_rejects(tool: Tool, group: ShareGroup, topic: Topic) -> None:
    options = ("--entity-type", "groups", "--entity-name", group.name)
    tool(f"{TOOLS}ConfigCommand", "--alter", *options, "--add-config", f"{RESET}=earliest")
    eventually(
        "the config is described",
        lambda: f"{RESET}=earliest" in text(tool(f"{TOOLS}ConfigCommand", "--describe", *options)),
    )

    def consume(*options: str) -> list[list[str]]:
        shown = ("--formatter-property", "print.delivery=true")
        return tool(
            SHARE_CONSUMER, "--topic", topic.name, "--group", group.name, "--max-messages", "1", *shown, *options
        )

    topic.append(wire.batch(b"first"))
    assert consume("--release") == [["Delivery:1", "first"]]
    ((delivery, value),) = consume()
    assert delivery != "Delivery:1" and value == "first"
    topic.append(wire.batch(b"second"))
    assert consume("--reject") == [["Delivery:1", "second"]]
    await_value("lag", group.lag, 0)
    assert group.members() == []


def test_performance_tool_consumes_all_records(tool: Tool, group: ShareGroup, topic: Topic) -> None:
    topic.produce(*[500] * 6)
    options = ("--topic", topic.name, "--group", group.start().name, "--num-records", "3000", "--timeout", "60000")
    header, values = (text([line]).split(", ") for line in tool(f"{TOOLS}ShareConsumerPerformance", *options)[-2:])
    assert dict(zip(header, values, strict=True))["data.consumed.in.nMsg"] == "3000"
    await_value("lag", group.lag, 0)


def test_kafka_decodes_the_records_of_both_coordinators(
    kafka_libs: Path, broker: Daemon, group: ShareGroup, topic: Topic
) -> None:
    def records(name: str, decoder: str) -> list[tuple[int, Message, Message | None]]:
        """Return the type, key and value of the group's records. A tombstone's value is `None`."""
        files = ",".join(map(str, sorted(broker.data_dir.glob(f"{name}-0/*.log"))))
        code, output, errors = kafka_tools.call(kafka_libs, kafka_tools.DUMP_LOG, decoder, "--files", files)
        assert code == 0 and "Error at offset" not in output + errors, errors + output[-2000:]
        found = re.findall(rf"key: (\{{.*\"{group.name}\".*\}}) payload: (.*)", output)
        decoded = [
            (json.loads(key), None if value == "<DELETE>" else json.loads(value)["data"]) for key, value in found
        ]
        return [(int(key["type"]), key["data"], value) for key, value in decoded]

    def group_records() -> dict[int, Message]:
        """Return the values that compaction would keep, by type."""
        latest = {
            (kind, key.get("memberId")): value
            for kind, key, value in records("__consumer_offsets", "--offsets-decoder")
        }
        return {kind: value for (kind, _), value in latest.items() if value is not None}

    topic.produce(4)
    session, topic_id = group.start().session(), text_of(topic.id)
    assert group.join("a") == Error.NONE
    assert session.acquire() == deliveries(0, 3)
    assert session.acknowledge((1, 3, [ACCEPT, RELEASE, REJECT])) == Error.NONE

    values, epoch = group_records(), group.epochs["a"]
    assigned = [{"topicId": topic_id, "partitions": [0]}]
    assert set(values) == {10, 11, 12, 13, 14, 15}
    assert values[10] == {
        "rackId": None,
        "clientId": "scripted",
        "clientHost": "/127.0.0.1",
        "subscribedTopicNames": [topic.name],
    }
    assert (values[11]["epoch"], values[12]["assignmentEpoch"], values[14]["memberEpoch"]) == (epoch, epoch, epoch)
    assert values[13]["topicPartitions"] == values[14]["assignedPartitions"] == assigned
    initialized = [assigned[0] | {"topicName": topic.name}]
    assert values[15] == {"initializingTopics": [], "initializedTopics": initialized, "deletingTopics": []}

    (first_kind, key, snapshot), *_, (last_kind, _, update) = records(STATE_TOPIC, "--share-group-state-decoder")
    assert (first_kind, last_kind, key) == (0, 1, {"groupId": group.name, "topicId": topic_id, "partition": 0})
    assert snapshot and (snapshot["startOffset"], snapshot["stateBatches"]) == (-1, [])
    assert update and (update["startOffset"], update["deliveryCompleteCount"]) == (0, 2)
    batches = [
        (it["firstOffset"], it["lastOffset"], it["deliveryState"], it["deliveryCount"]) for it in update["stateBatches"]
    ]
    assert batches == [(1, 1, ACKNOWLEDGED, 1), (2, 2, AVAILABLE, 1), (3, 3, ARCHIVED, 1)]

    assert session.close((0, 0, ACCEPT)) == Error.NONE
    assert (group.leave("a"), group.delete()) == (Error.NONE, Error.NONE)
    assert group_records() == {}
    assert records(STATE_TOPIC, "--share-group-state-decoder")[-1] == (0, key, None)


@pytest.mark.parametrize(
    ("name", "formatter", "types"),
    [
        ("__consumer_offsets", "consumer.ShareGroupMessageFormatter", {10, 11, 12, 13, 14, 15}),
        (STATE_TOPIC, "consumer.group.share.ShareGroupStateMessageFormatter", {0, 1}),
    ],
    ids=["groups", "state"],
)
def test_formatter_prints_all_records(
    tool: Tool, group: ShareGroup, name: str, formatter: str, types: set[int]
) -> None:
    """This also reads the records of all earlier tests."""
    group.start()
    assert group.write_state(0) == Error.NONE
    count = str(len(Topic(group.brokers, name).read()))
    options = ("--topic", name, "--partition", "0", "--offset", "earliest", "--max-messages", count)
    output = text(tool(f"{TOOLS}consumer.ConsoleConsumer", *options, "--formatter", TOOLS + formatter))
    printed = re.findall(rf'"key":\{{"type":(\d+),"data":\{{"groupId":"{group.name}"', output)
    assert set(map(int, printed)) == types
