"""Every summary of a group or a topic agrees with the facts, in the commands and in the console."""

from __future__ import annotations

import json
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import streams_client
from cli_tool import LONG_TIMEOUTS, Tool, await_group_coordinators, make_topic, printed, rows
from confluent_kafka import Consumer, TopicPartition
from group_client import Member
from ports import free_port

from cluster import Cluster, eventually
from daemon import Chronik
from data import topic_name

pytestmark = [pytest.mark.suite("cli-groups", processes=2), pytest.mark.full, pytest.mark.chronik_only]

# No member expires during a test.
SESSIONS = {
    f"CHRONIK_GROUP_{kind}_{limit}SESSION_TIMEOUT_MS": "900000"
    for kind in ("CONSUMER", "STREAMS")
    for limit in ("", "MAX_")
}
EFFECTS = {
    "classic": "latest, the consumer's default, skips",
    "consumer": "latest, the consumer's default, skips",
    "share": "its consumers continue at the log start",
    "streams": "earliest, the default of Kafka Streams",
}


@dataclass
class Site:
    """A node with its console."""

    bootstrap: str
    port: int
    tool: Tool

    def console(self, path: str) -> Any:
        """Return the data of a page."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.port}/api/v1/{path}", timeout=60) as response:
            return json.load(response)

    def group_at(self, kind: str, topic: str, offset: int) -> str:
        """Create a group at an offset of partition 0. Consumer and streams groups have a member."""
        group = topic_name(kind)
        reset = ["group", "reset", group, "--topic", topic, "-p", "0", "--to", str(offset), "--yes", *LONG_TIMEOUTS]
        eventually("the reset", lambda: self.tool.text(*reset, *(["--share"] if kind == "share" else [])))
        if kind == "consumer":
            Member(self.bootstrap, group, "reader").join(topic, 1)
        elif kind == "streams":
            streams_client.join(self.bootstrap, group, topic)
        return group


@pytest.fixture(scope="module")
def site(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    port, node = free_port(), Chronik(binary, tmp_path_factory.mktemp("summaries") / "node")
    node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_HTTP_BIND": "127.0.0.1", "CHRONIK_CONSOLE": "read"}
    node.settings |= SESSIONS | {"CHRONIK_GROUP_STREAMS_INITIAL_REBALANCE_DELAY_MS": "0"}
    node.start()
    try:
        await_group_coordinators(node.bootstrap)
        yield Site(node.bootstrap, port, Tool(binary, node.bootstrap))
    finally:
        node.kill()


@pytest.fixture
def topic(site: Site) -> Iterator[str]:
    """A topic with 100 records in one partition. Deleting it ends the findings about its groups."""
    name = make_topic(site.tool, "orders", "-p", "1")
    site.tool.text("produce", name, given=b"x\n" * 100)
    yield name
    site.tool.text("topic", "delete", name, "--yes")


@pytest.mark.parametrize(("kind", "start"), [("classic", 100), ("share", 100), *((kind, 60) for kind in EFFECTS)])
def test_every_summary_names_the_unread_offsets_that_were_deleted(
    site: Site, topic: str, kind: str, start: int
) -> None:
    tool, group, offsets = site.tool, site.group_at(kind, topic, 10), f"offsets 10 to {start - 1} of {topic}-0"
    unaffected = site.group_at("classic", topic, 100)
    trim = ["topic", "trim", topic, "--before", str(start)]
    planned = tool.run(*trim, "--dry-run")
    assert f"affects {group}".encode() in planned.stdout and offsets.encode() in planned.stderr, printed(planned)
    assert tool.json(*trim, "--yes")["changes"][0]["unread_by"] == [group]

    described = tool.json("group", "describe", group, "--max-lag", "89", code=10)
    assert (described["type"], described["lag"]) == (kind, 100 - start)
    assert described["out_of_range"]["deleted_offset_count"] == start - 10
    tool.text("group", "describe", unaffected, "--max-lag", "0")
    if not described["members"]:
        assert tool.text("group", "reset", group, "--export").endswith(",0,10\n")
    assert rows(tool.text("group", "list", group))[0][-1] == f"{start - 10} unread offsets deleted"
    summaries = {
        "group describe": lambda: tool.on_terminal("group", "describe", group, "--max-lag", "90"),
        "group list": lambda: tool.json("group", "list", group),
        "status": lambda: tool.text("status"),
        "doctor": lambda: tool.text("doctor", "groups" if kind == "consumer" else "retention", "--strict", code=10),
        "the console's overview": lambda: site.console("overview")["overview"]["findings"],
        "the console's groups": lambda: site.console(f"groups?find={group}"),
        "the console's group": lambda: site.console(f"groups/{group}"),
        "the console's topic": lambda: site.console(f"topics/{topic}")["groups"],
    }
    for name, summary in summaries.items():

        def names_them(summary: Any = summary) -> bool:
            text = str(summary())
            assert offsets in text and EFFECTS[kind] in text, text
            return True

        eventually(f"{name} names the offsets and the reset", names_them)
    page = site.console(f"groups/{group}")
    assert page["trend"] is None and "resume" not in page["why"] and "no lag" not in page["why"], page

    if not described["members"]:
        done = tool.shell(described["out_of_range"]["remedy"] + " --yes")
        assert done.returncode == 0, printed(done)
        assert "out_of_range" not in tool.json("group", "describe", group, "--max-lag", str(100 - start))


def test_offset_beyond_the_log_end_is_not_caught_up(site: Site, topic: str) -> None:
    group = topic_name("ahead")
    with Consumer({"bootstrap.servers": site.bootstrap, "group.id": group}) as consumer:
        consumer.commit(offsets=[TopicPartition(topic, 0, 500)], asynchronous=False)
    wanted = f"offset 500 of {topic}-0 is beyond the log end 100"
    assert wanted in site.tool.text("group", "describe", group, "--max-lag", "0", code=10)
    assert wanted in site.tool.text("status")
    assert site.tool.text("group", "reset", group, "--export").endswith(",0,500\n")
    for option, offset in {"--to-current": 500, "--shift-by=0": 100}.items():
        assert site.tool.json("group", "reset", group, option, "--dry-run")["changes"][0]["becomes"] == offset


def test_topic_list_counts_the_in_sync_replicas_while_a_node_is_down(binary: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        tool.text("topic", "create", "orders", "-p", "6", "-r", "3")
        tool.text("topic", "create", "pairs", "-p", "6", "-r", "2")
        await_group_coordinators(cluster.leader().bootstrap)
        tool.text("group", "reset", "readers", "--topic", "orders", "--to", "start", "--yes")
        cluster.catch_up()

        def in_sync() -> list[str]:
            return [row[3] for row in rows(tool.text("topic", "list"))]

        eventually("all are in sync", lambda: in_sync() == ["all", "all"])
        cluster.followers()[0].kill()
        eventually("the replicas that remain", lambda: in_sync() == ["2 of 3", "1 to 2 of 2"])
        # Metadata responses still list the node for some seconds.
        assert sorted(row[2] for row in rows(tool.text("node", "list"))) == ["active", "active", "offline"]
        tool.text("transaction", "list")

        def lists_the_group() -> bool:
            done = tool.run("group", "list")
            # A new coordinator may still be loading, but the killed node is not missed.
            if done.returncode != 0 and b"COORDINATOR_LOAD_IN_PROGRESS" not in done.stderr:
                pytest.fail(printed(done))
            return done.returncode == 0 and b"readers" in done.stdout

        eventually("a complete list of groups", lists_the_group)
