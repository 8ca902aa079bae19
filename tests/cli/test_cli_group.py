"""`consume --group` is a consumer group member, and the group commands show groups of the consumer protocol."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from cli_tool import TIMEOUT_S, Tool, await_group_coordinators, make_topic, rows
from confluent_kafka import Consumer
from consumers import close_consumer, closing_consumer

from cluster import eventually
from daemon import Daemon
from data import topic_name

pytestmark = [
    pytest.mark.suite("cli", processes=2),
    pytest.mark.full,
    pytest.mark.broker_configs(
        {
            "group.initial.rebalance.delay.ms": "0",
            "group.consumer.heartbeat.interval.ms": "500",
            "group.consumer.min.heartbeat.interval.ms": "500",
        }
    ),
]


@pytest.fixture(scope="module")
def tool(binary: Path, broker: Daemon) -> Tool:
    await_group_coordinators(broker.bootstrap)
    return Tool(binary, broker.bootstrap)


def assignments(tool: Tool, group: str) -> dict[str, list[str]]:
    """The partitions of each member, by client id."""
    return {it["client_id"]: it["partitions"] for it in tool.json("group", "describe", group)["members"]}


@contextmanager
def following(tool: Tool, name: str, group: str) -> Iterator[subprocess.Popen[bytes]]:
    command = [str(tool.path), "consume", name, "--group", group, "--follow"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, env=tool.environment) as process:
        try:
            yield process
        finally:
            process.kill()


def test_each_run_continues_after_the_last_printed_record(tool: Tool) -> None:
    name, group = make_topic(tool, "cli-member", "-p", "2"), topic_name("cli-member")
    tool.text("produce", name, "-K", ":", given="".join(f"{index}:{index}\n" for index in range(30)).encode())
    consume = ["consume", name, "--group", group, "--timeout", "60s"]
    runs = [tool.text(*consume, *words).split() for words in (["-n", "7"], ["--from-beginning"], [])]
    assert [len(run) for run in runs] == [7, 23, 0]
    assert sorted(int(value) for run in runs for value in run) == list(range(30))
    described = tool.json("group", "describe", group)
    assert (described["lag"], described["members"]) == (0, [])


def test_a_new_group_can_start_at_the_end(tool: Tool) -> None:
    name, group = make_topic(tool, "cli-latest", "-p", "1"), topic_name("cli-latest")
    consume = ["consume", name, "-g", group, "--consumer-property", "auto.offset.reset=latest", "--timeout", "60s"]
    tool.text("produce", name, "old")
    assert tool.text(*consume) == ""
    tool.text("produce", name, "new")
    assert tool.text(*consume) == "new\n"


def test_records_that_cannot_be_written_are_not_committed(tool: Tool) -> None:
    name, group = make_topic(tool, "cli-full", "-p", "1"), topic_name("cli-full")
    tool.text("produce", name, "kept")
    assert tool.shell(f"chronik consume {name} --group {group} --timeout 60s > /dev/full").returncode == 1
    assert tool.text("consume", name, "--group", group) == "kept\n"


@pytest.mark.parametrize(
    ("assignor", "is_leader"),
    [("range", True), ("range", False), ("roundrobin", True), ("cooperative-sticky", True)],
)
def test_partitions_are_shared_and_handed_over_on_interrupt(tool: Tool, assignor: str, is_leader: bool) -> None:
    name, group = make_topic(tool, "cli-shared", "-p", "4"), topic_name("cli-shared")
    settings = {"group.id": group, "client.id": "other", "partition.assignment.strategy": assignor}
    servers = {"bootstrap.servers": tool.environment["CHRONIK_BOOTSTRAP"], "heartbeat.interval.ms": "200"}
    consumer = Consumer(settings | servers)

    def has_shares(**counts: int) -> bool:
        consumer.poll(0.1)
        return {client: len(partitions) for client, partitions in assignments(tool, group).items()} == counts

    if not is_leader:
        consumer.subscribe([name])
        eventually("the other consumer has all partitions", lambda: has_shares(other=4))
    with following(tool, name, group) as process:
        if is_leader:
            eventually("the tool has all partitions", lambda: has_shares(chronik=4))
            consumer.subscribe([name])
        eventually("each has half", lambda: has_shares(chronik=2, other=2))
        own = assignments(tool, group)["chronik"][0].rsplit("-", 1)[1]
        tool.text("produce", name, "mine", "-p", own)
        assert process.stdout is not None
        assert process.stdout.readline() == b"mine\n"
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_S) == -signal.SIGINT
    assert "chronik" not in assignments(tool, group)
    assert tool.json("group", "describe", group)["partitions"][int(own)]["committed"] == 1
    eventually("the other consumer has all partitions", lambda: has_shares(other=4))
    close_consumer(consumer)


def test_consumer_protocol_group_is_described_and_its_blocking_member_is_named(tool: Tool) -> None:
    """A consumer that does not poll keeps sending heartbeats, but cannot revoke its partitions."""
    name, group = make_topic(tool, "cli-848", "-p", "2"), topic_name("cli-848")
    tool.text("produce", name, "-p", "0", given=b"x\n" * 3)
    settings = {
        "bootstrap.servers": tool.environment["CHRONIK_BOOTSTRAP"],
        "group.id": group,
        "group.protocol": "consumer",
        "enable.auto.commit": "false",
    }

    def has_state(state: str, polling: list[Consumer], **counts: int) -> bool:
        for consumer in polling:
            consumer.poll(0.1)
        found = tool.json("group", "describe", group)
        return (found["state"], {it["client_id"]: len(it["partitions"]) for it in found["members"]}) == (state, counts)

    def findings() -> list[str]:
        found = tool.json("doctor", "groups")["findings"]
        return [it["sentence"] for it in found if it.get("about") == {"group": group}]

    with (
        closing_consumer(Consumer(settings | {"client.id": "slow"})) as slow,
        closing_consumer(Consumer(settings | {"client.id": "new"})) as new,
    ):
        slow.subscribe([name], on_revoke=lambda *_: None)
        eventually("one member has both", lambda: has_state("Stable", [slow], slow=2) and len(slow.assignment()) == 2)
        [listed] = tool.json("group", "list", group)["groups"]
        assert (listed["type"], listed["member_count"], listed["lag"]) == ("consumer", 1, 3)
        assert "stop its consumers first: slow at" in tool.error_text("group", "reset", group, "--to", "end", "--yes")

        new.subscribe([name])
        eventually("the target changes", lambda: has_state("Reconciling", [new], slow=2, new=0))
        [finding] = findings()
        assert finding.startswith("consumer slow at ") and f"has not revoked {name}-" in finding, finding
        lines = tool.text("group", "describe", group, "--members").splitlines()
        assert lines[1].startswith("Type consumer, assignor uniform, group epoch "), lines
        [cells] = [it for it in rows("\n".join(lines[2:])) if it[0] == "slow"]
        assert (cells[2], cells[4], cells[5], cells[7]) == ("consumer", name, f"{name}:0,1", "revoking")
        assert cells[6] in {f"{name}:0", f"{name}:1"}
        assert "slow -> new" in tool.text("group", "describe", group)

        eventually("each has one", lambda: has_state("Stable", [slow, new], slow=1, new=1))
        assert findings() == []
    eventually("the members have left", lambda: has_state("Empty", []))
    tool.text("group", "reset", group, "--topic", name, "--to", "end", "--yes")
    described = tool.json("group", "describe", group)
    assert [it["committed"] for it in described["partitions"]] == [3, 0]
    tool.text("group", "delete", group, "--yes")
    assert f"group {group} does not exist" in tool.error_text("group", "describe", group)
