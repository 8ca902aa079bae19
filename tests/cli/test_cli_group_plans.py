"""Lag and record counts without markers, dry runs that fail as the change would, and changes to several objects."""

from __future__ import annotations

from pathlib import Path

import pytest
from cli_tool import LONG_TIMEOUTS, Tool, await_group_coordinators, make_topic, rows
from idle_clients import kill_consumer, transact

from cluster import eventually
from daemon import Daemon
from data import topic_name

pytestmark = [
    pytest.mark.suite("cli-groups", processes=2),
    pytest.mark.full,
    pytest.mark.chronik_only,
    pytest.mark.broker_configs(
        {
            "group.initial.rebalance.delay.ms": "0",
            "group.consumer.session.timeout.ms": "60000",
            "group.share.session.timeout.ms": "60000",
            "log.cleaner.backoff.ms": "200",
        }
    ),
]


@pytest.fixture(scope="module")
def tool(binary: Path, broker: Daemon) -> Tool:
    await_group_coordinators(broker.bootstrap)
    return Tool(binary, broker.bootstrap)


def new_group(tool: Tool, topic: str, to: str, *words: str) -> str:
    """Create a group at a position in a topic."""
    group = topic_name("readers")
    eventually("the reset", lambda: tool.text("group", "reset", group, "--topic", topic, "--to", to, "-y", *words))
    return group


def await_end(tool: Tool, topic: str, end: int) -> None:
    """Wait until the markers are written."""
    eventually("the end", lambda: tool.json("topic", "describe", topic)["topics"][0]["partitions"][0]["end"] == end)


def refusal(tool: Tool, *words: str) -> str:
    """Return the error of a change, which its dry run must have too."""
    error = tool.error_text(*words, "--dry-run")
    assert tool.error_text(*words, "--yes") == error
    return error


def test_markers_and_aborted_records_are_neither_lag_nor_records(tool: Tool, broker: Daemon) -> None:
    topic = make_topic(tool, "paid", "-p", "1")
    transact(broker.bootstrap, topic, [True] * 3 + [False] * 2, record_count=2)
    await_end(tool, topic, 15)
    done, behind = new_group(tool, topic, "8"), new_group(tool, topic, "7")
    assert tool.json("group", "describe", done, "--max-lag", "0")["lag"] == 0
    assert tool.json("group", "describe", behind, "--max-lag", "0", code=10)["lag"] == 1
    lags = {it["group"]: it["lag"] for it in tool.json("group", "list")["groups"]}
    assert (lags[done], lags[behind]) == (0, 1)
    warnings = [it["sentence"] for it in tool.json("status")["findings"] if it["check"] == "groups"]
    assert warnings == [f"{behind} has no members, and its lag is 1"]
    assert rows(tool.text("topic", "list", topic))[0][4] == "6"
    assert "6 records are replayed" in tool.text("group", "reset", done, "--to", "start", "--dry-run")
    marker = new_group(tool, topic, "2")
    assert b"passes no record" in tool.run("group", "reset", marker, "--to", "+1", "--dry-run").stderr
    assert "deletes 6 records" in tool.text("topic", "trim", topic, "--before", "end", "--dry-run")
    workers = new_group(tool, topic, "14", "--share", *LONG_TIMEOUTS)
    assert tool.json("group", "describe", workers)["lag"] == 0
    tool.text("group", "delete", done, behind, marker, workers, "--yes")


def test_consumer_that_has_read_up_to_a_marker_is_not_stalled(tool: Tool, broker: Daemon) -> None:
    topic = make_topic(tool, "paid", "-p", "1")
    transact(broker.bootstrap, topic, [True])
    await_end(tool, topic, 2)
    group = new_group(tool, topic, "1")
    settings = {"bootstrap.servers": broker.bootstrap, "group.id": group, "enable.auto.commit": "false"}
    kill_consumer(topic, settings, lambda: tool.json("group", "describe", group)["partitions"][0]["member"])
    assert [it for it in tool.json("doctor", "groups")["findings"] if group in it["sentence"]] == []


def test_large_transactional_topic_has_an_upper_bound_and_a_long_aborted_tail_is_no_lag(
    tool: Tool, broker: Daemon
) -> None:
    topic = make_topic(tool, "paid", "-p", "1")
    transact(broker.bootstrap, topic, [True, False], record_count=30_000)
    await_end(tool, topic, 60_002)
    assert rows(tool.text("topic", "list", topic))[0][4].startswith("≤ ")
    group = new_group(tool, topic, "30000")
    assert tool.json("group", "describe", group)["lag"] == 0
    tool.text("group", "reset", group, "--to", "start", "--yes")
    assert "Its lag is at most " in tool.text("group", "describe", group)
    tool.text("group", "delete", group, "--yes")


def test_compacted_tail_is_no_lag(tool: Tool, broker: Daemon) -> None:
    configs = ["cleanup.policy=compact", "delete.retention.ms=1", "max.compaction.lag.ms=100", "segment.ms=100"]
    topic = make_topic(tool, "compacted", "-p", "1", *configs)
    tool.text("produce", topic, "--format", "json", given=b'{"key":"a","value":"1"}\n{"key":"b","value":null}\n')
    group = new_group(tool, topic, "1")

    def is_removed() -> bool:
        # Only a further write makes the cleaner return.
        transact(broker.bootstrap, topic, [False])
        return len(tool.json_lines("consume", topic, "--from", "start")) == 1

    eventually("the tombstone is removed", is_removed)
    eventually("the last marker", lambda: tool.json("group", "describe", group)["lag"] == 0)


@pytest.mark.parametrize(
    ("kind", "settings", "change"),
    [
        ("Consumer", {}, "reset --to end"),
        ("Consumer", {"group.instance.id": "one"}, "delete"),
        ("Consumer", {"group.protocol": "consumer"}, "delete-offsets --topic TOPIC"),
        ("Consumer", {"group.protocol": "consumer", "group.instance.id": "one"}, "reset --to end"),
        ("ShareConsumer", {}, "delete"),
    ],
)
def test_group_of_a_killed_consumer_is_changed_after_removing_its_member(
    tool: Tool, broker: Daemon, kind: str, settings: dict[str, str], change: str
) -> None:
    topic = make_topic(tool, "killed", "-p", "1")
    group = new_group(tool, topic, "start", *(["--share", *LONG_TIMEOUTS] if kind == "ShareConsumer" else []))

    def assigned() -> list[list[str]]:
        return [it["partitions"] for it in tool.json("group", "describe", group)["members"]]

    client = settings | {"bootstrap.servers": broker.bootstrap, "group.id": group, "client.id": "gone"}
    kill_consumer(topic, client, lambda: assigned() == [[f"{topic}-0"]], kind)
    verb, *words = change.replace("TOPIC", topic).split()
    assert "gone at 127.0.0.1. If they were killed, add --remove-members" in refusal(tool, "group", verb, group, *words)
    planned = tool.run("group", verb, group, *words, "--remove-members", "--dry-run")
    assert f"1 member of {group} will be removed first" in planned.stderr.decode()
    assert len(assigned()) == 1
    tool.text("group", verb, group, *words, "--remove-members", "--yes")
    left = [it["member_count"] for it in tool.json("group", "list", group)["groups"]]
    assert left == ([] if verb == "delete" else [0])


def test_several_groups_are_described_and_deleted(tool: Tool) -> None:
    topic, prefix = make_topic(tool, "read", "-p", "1"), topic_name("run")
    tool.text("produce", topic, "x")
    one, two, other = f"{prefix}-1", f"{prefix}-2", f"other-{prefix}-1"
    for group, to in [(one, "end"), (two, "start"), (other, "end")]:
        tool.text("group", "reset", group, "--topic", topic, "--to", to, "--yes")
    assert tool.json("group", "describe", one)["group"] == one
    for selection in ([one, two], ["--regex", f"{prefix}-.*"]):
        described = tool.json("group", "describe", *selection, "--max-lag", "0", code=10)["groups"]
        assert [(it["group"], it["lag"]) for it in described] == [(one, 0), (two, 1)]
    assert "does not exist" in refusal(tool, "group", "delete", one, "missing")
    assert "no group matches" in refusal(tool, "group", "delete", "--regex", prefix)
    plan = tool.text("group", "delete", "--regex", f"{prefix}-.*", "--yes")
    assert [it[0] for it in rows(plan)] == [one, two, "Done."]
    assert [it["group"] for it in tool.json("group", "list", prefix)["groups"]] == [other]


def test_pattern_deletes_topics_but_no_internal_or_protected_one(tool: Tool) -> None:
    prefix = topic_name("run")
    names = [f"{prefix}-1", f"{prefix}-2"]
    tool.text("topic", "create", *names, f"_{prefix}-1")
    tool.text("topic", "alter", names[1], "deletion.protection=true", "--yes")
    for selection in ([names[1]], ["--regex", f"{prefix}-.*"]):
        assert f"topic alter {names[1]} deletion.protection=false" in refusal(tool, "topic", "delete", *selection)
    tool.text("topic", "alter", names[1], "deletion.protection=false", "--yes")
    planned = [it["topic"] for it in tool.json("topic", "delete", "--regex", ".*", "--dry-run")["changes"]]
    assert set(names) <= set(planned) and not any(name.startswith("_") for name in planned)
    assert "no topic matches" in refusal(tool, "topic", "delete", "--regex", "__consumer_offsets")
    tool.text("topic", "delete", "--regex", prefix, "--if-exists", "--yes")
    tool.text("topic", "delete", "--regex", f".*{prefix}-.*", "--yes")
    assert [it["topic"] for it in tool.json("topic", "list", prefix)["topics"]] == [f"_{prefix}-1"]


def test_plan_of_a_reset_says_that_it_creates_the_group(tool: Tool) -> None:
    done = tool.run("group", "reset", "biling", "--to", "start", "--topic", make_topic(tool, "new"), "--dry-run")
    assert b"group biling does not exist, and will be created" in done.stderr


def test_options_without_effect_are_refused_or_noted(tool: Tool) -> None:
    topic = make_topic(tool, "options", "-p", "2")
    group = new_group(tool, topic, "start")
    twice = ["--topic", f"{topic}:0", "-p", "1", "--to", "end", "--yes"]
    assert "selected twice" in tool.error_text("group", "reset", group, *twice, code=2)
    for words, expected in [
        (["delete-offsets", group, "--topic", f"{topic}:0,7", "--dry-run"], f"{topic}-7 is skipped"),
        (["describe", group, "--members", "--all"], "--all has no effect"),
    ]:
        assert expected in tool.run("group", *words).stderr.decode()
