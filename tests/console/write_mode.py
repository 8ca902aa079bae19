"""The changes of the console's write mode that need several nodes or a group, sent as its pages send them."""

from __future__ import annotations

import json
import re
import subprocess
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

from driver import Console, check_both_themes
from playwright.sync_api import Browser
from ports import free_port

import wire
from cluster import Cluster, Partition, create_topics, eventually
from report import expect

TOPIC, GROUP = "notes", "readers"
RECORD_COUNT = 20
OUT_OF_RANGE = 1
# At 1 kB a second the topic's 1 MB is copied for a quarter of an hour: the move is under way when it is cancelled.
SLOW_MOVES = {"CHRONIK_CLUSTER_MOVE_BYTES_PER_SECOND": "1000"}


class Visitor:
    """A browser that has followed the link of the start message."""

    def __init__(self, link: str) -> None:
        self.url = link.split("/?", maxsplit=1)[0]
        self.opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
        self.opener.open(urllib.request.Request(link, headers={"Accept": "text/html"}), timeout=60).close()

    def ask(self, path: str, body: object = None) -> tuple[int, Any]:
        """Status and JSON of a page, or of a change where there is a body."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json", "Origin": self.url}
        try:
            answer = self.opener.open(urllib.request.Request(f"{self.url}/api/v1/{path}", data, headers), timeout=60)
        except urllib.error.HTTPError as refusal:
            answer = refusal
        with answer:
            return answer.status, json.load(answer)

    def change(self, path: str, body: object, has_effect: Callable[[], bool]) -> None:
        """Ask for a change until it shows: an election may come between."""
        expect(f"the effect of {path} before it", has_effect(), False)

        def is_done() -> bool:
            answer = self.ask(path, body)
            assert has_effect(), f"{path} has answered {answer}"
            return True

        eventually(path, is_done)


def changes_take_effect(binary: Path, browser: Browser) -> None:
    """Each change has its effect in the cluster."""
    with Cluster(binary, [1, 2], SLOW_MOVES | {"CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "1"}) as cluster:
        first = cluster.nodes[0]
        first.settings |= {
            "CHRONIK_HTTP_PORT": str(free_port()),
            "CHRONIK_HTTP_BIND": "127.0.0.1",
            "CHRONIK_CONSOLE": "write",
        }
        cluster.start()
        eventually("the link", lambda: "?key=" in first.log())
        visitor = Visitor(re.findall(r"http://localhost:\d+/\?key=\w+", first.log())[0])
        with first.connect() as connection:
            expect("create", create_topics(connection, {TOPIC: (1, 1)})[TOPIC][0], 0)

        def partitions() -> list[Partition]:
            return first.metadata([TOPIC]).topics[TOPIC]

        with cluster.nodes[partitions()[0].replicas[0] - 1].connect() as leader:
            batch = wire.batch(b"x" * 50_000).encode()
            for _ in range(RECORD_COUNT):
                eventually("a record is written", lambda: wire.produce(leader, TOPIC, batch)[0] == 0)
            visitor.change(f"topics/{TOPIC}/replicas", {"count": 2}, lambda: len(partitions()[0].replicas) == 2)
            with Console(browser, f"{visitor.url}/").page("nodes") as page:
                page.get_by_role("heading", name="1 partition on the way").wait_for()
                check_both_themes(page, "the table of moves")
            visitor.change("moves/cancel", {}, lambda: len(partitions()[0].replicas) == 1)
            expect("a slip", visitor.ask(f"topics/{TOPIC}/trim", {"name": "note", "before": "end"})[0], 409)
            trimmed = {"name": TOPIC, "before": "end"}
            visitor.change(f"topics/{TOPIC}/trim", trimmed, lambda: wire.fetch(leader, TOPIC)[0] == OUT_OF_RANGE)
        visitor.change(f"topics/{TOPIC}/partitions", {"count": 3}, lambda: len(partitions()) == 3)

        def has_group() -> bool:
            status, groups = visitor.ask("groups")
            expect(f"status of the groups ({groups})", status, 200)
            return GROUP in json.dumps(groups)

        reset = [
            str(binary),
            "group",
            "reset",
            GROUP,
            "--topic",
            TOPIC,
            "--to",
            "start",
            "--yes",
            "-b",
            first.bootstrap,
        ]
        eventually("a commit", lambda: subprocess.run(reset, capture_output=True, check=False).returncode == 0)
        eventually("the group is shown", has_group)
        visitor.change(f"groups/{GROUP}/delete", {"name": GROUP}, lambda: not has_group())
