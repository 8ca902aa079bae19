"""The console's write mode (`CHRONIK_CONSOLE=write`)."""

from __future__ import annotations

import json
import re
import subprocess
import tempfile
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from console_driver import Console, check_both_themes, request
from playwright.sync_api import Browser
from ports import free_port

import wire
from checks import expect
from cluster import Cluster, Partition, create_topics, eventually
from daemon import Chronik

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console", "openssl", "kafka"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

TOPIC, GROUP = "notes", "readers"
RECORD_COUNT = 20
OUT_OF_RANGE = 1
# At 1 kB/s, copying the topic's 1 MB takes 15 minutes, so the reassignment is still running when it is cancelled.
SLOW_REASSIGNMENTS = {"CHRONIK_CLUSTER_MOVE_BYTES_PER_SECOND": "1000"}


class ConsoleClient:
    """An HTTP client that has opened the link in the startup message, and sends requests as the pages do."""

    def __init__(self, link: str) -> None:
        self.url = link.split("/?", maxsplit=1)[0]
        self.opener = urllib.request.build_opener(urllib.request.HTTPCookieProcessor())
        self.opener.open(urllib.request.Request(link, headers={"Accept": "text/html"}), timeout=60).close()

    def send(self, path: str, body: object = None) -> tuple[int, Any]:
        """GET a path, or POST `body` to it. Return the status and the JSON response."""
        data = None if body is None else json.dumps(body).encode()
        headers = {"Content-Type": "application/json", "Origin": self.url}
        try:
            response = self.opener.open(urllib.request.Request(f"{self.url}/api/v1/{path}", data, headers), timeout=60)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, json.load(response)

    def change(self, path: str, body: object, has_effect: Callable[[], bool]) -> None:
        """Request a change until it takes effect. Retries, because an election may interfere."""
        expect(f"{path} has its effect before it is requested", has_effect(), False)

        def is_done() -> bool:
            response = self.send(path, body)
            assert has_effect(), f"{path} returned {response}"
            return True

        eventually(path, is_done)


def test_changes_need_the_key_from_the_startup_message(binary: Path, browser: Browser) -> None:
    """Only a browser that opened the link can make changes. Deleting a topic requires typing its name."""
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        node = Chronik(binary, Path(directory) / "node")
        node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_HTTP_BIND": "127.0.0.1", "CHRONIK_CONSOLE": "write"}
        node.start()
        try:
            eventually("the link", lambda: "?key=" in node.log_path.read_text())
            link = re.search(r"http://localhost:\d+/\?key=\w+", node.log_path.read_text())
            assert link is not None
            own = {
                "origin": f"http://127.0.0.1:{port}",
                "host": f"127.0.0.1:{port}",
                "content_type": "application/json",
            }
            for headers in (
                own,
                own | {"cookie": f"chronik-console-{port}=0"},
                {},
                own | {"origin": "http://evil.example"},
            ):
                expect(f"a change with {headers}", request(port, "/api/v1/topics", "POST", **headers)[0], 403)
            console = Console(browser, f"http://localhost:{port}/")
            with console.page("topics") as page:
                expect("buttons without the key", page.get_by_role("button", name="New topic").count(), 0)
                page.goto(link[0])
                expect("the key remains in the URL", "key" in page.url, False)
                console.open(page, "topics")
                page.get_by_role("button", name="New topic").click()
                page.get_by_label("Name").fill("notes")
                page.get_by_label("Partitions").fill("2")
                page.get_by_role("button", name="Create").click()
                page.get_by_role("heading", name="notes").wait_for()
                page.get_by_role("button", name="Write…").click()
                page.get_by_label("Value", exact=True).fill("the first note")
                page.get_by_role("button", name="Write", exact=True).click()
                page.get_by_text("Wrote the record to offset 0").wait_for()
                page.locator("tr.row", has_text="the first note").wait_for()
                console.open(page, "topics/notes/settings")
                page.locator("tr", has_text="retention.ms").last.get_by_role("button").click()
                page.get_by_label("Value", exact=True).fill("nonsense")
                page.get_by_role("button", name="Set").click()
                page.get_by_role("alert").get_by_text("retention.ms").wait_for()
                page.get_by_label("Value", exact=True).fill("86400000")
                page.get_by_role("button", name="Set").click()
                page.locator("tr", has_text="this topic").get_by_text("1 day").wait_for()
                # The browser logs each rejected request as an error.
                console.errors.clear()
                console.open(page, "topics/notes/partitions")
                page.get_by_role("button", name="Delete…").click()
                page.get_by_label("Name").fill("note")
                expect(
                    "the button is disabled for a mistyped name",
                    page.get_by_role("button", name="Delete topic").is_disabled(),
                    True,
                )
                page.get_by_label("Name").fill("notes")
                page.get_by_role("button", name="Delete topic").click()
                page.get_by_text("No topics yet").wait_for()
        finally:
            node.stop()


def test_changes_to_replicas_records_partitions_and_groups_take_effect(binary: Path, browser: Browser) -> None:
    with Cluster(binary, [1, 2], SLOW_REASSIGNMENTS | {"CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "1"}) as cluster:
        first = cluster.nodes[0]
        first.settings |= {
            "CHRONIK_HTTP_PORT": str(free_port()),
            "CHRONIK_HTTP_BIND": "127.0.0.1",
            "CHRONIK_CONSOLE": "write",
        }
        cluster.start()
        eventually("the link", lambda: "?key=" in first.log())
        client = ConsoleClient(re.findall(r"http://localhost:\d+/\?key=\w+", first.log())[0])
        with first.connect() as connection:
            expect("create", create_topics(connection, {TOPIC: (1, 1)})[TOPIC][0], 0)

        def partitions() -> list[Partition]:
            return first.metadata([TOPIC]).topics[TOPIC]

        with cluster.nodes[partitions()[0].replicas[0] - 1].connect() as leader:
            batch = wire.batch(b"x" * 50_000).encode()
            for _ in range(RECORD_COUNT):
                eventually("a record is written", lambda: wire.produce(leader, TOPIC, batch)[0] == 0)
            client.change(f"topics/{TOPIC}/replicas", {"count": 2}, lambda: len(partitions()[0].replicas) == 2)
            with Console(browser, f"{client.url}/").page("nodes") as page:
                page.get_by_role("heading", name="1 reassignment in progress").wait_for()
                check_both_themes(page, "the table of reassignments")
            client.change("moves/cancel", {}, lambda: len(partitions()[0].replicas) == 1)
            expect(
                "a mistyped confirmation",
                client.send(f"topics/{TOPIC}/trim", {"name": "note", "before": "end"})[0],
                409,
            )
            trimmed = {"name": TOPIC, "before": "end"}
            client.change(f"topics/{TOPIC}/trim", trimmed, lambda: wire.fetch(leader, TOPIC)[0] == OUT_OF_RANGE)
        client.change(f"topics/{TOPIC}/partitions", {"count": 3}, lambda: len(partitions()) == 3)

        def has_group() -> bool:
            status, groups = client.send("groups")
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
        client.change(f"groups/{GROUP}/delete", {"name": GROUP}, lambda: not has_group())
