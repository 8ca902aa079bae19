"""`consume --group` is a consumer group member."""

from __future__ import annotations

import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from cli_tool import TIMEOUT_S, Tool, make_topic
from confluent_kafka import Consumer

from cluster import eventually
from daemon import Daemon
from data import topic_name

pytestmark = pytest.mark.broker_configs({"group.initial.rebalance.delay.ms": "0"})


@pytest.fixture(scope="module")
def tool(binary: Path, broker: Daemon) -> Tool:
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
    consumer.close()
