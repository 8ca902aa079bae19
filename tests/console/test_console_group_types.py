"""The Groups pages with share groups (KIP-932) and streams groups (KIP-1071)."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from confluent_kafka import ShareConsumer
from console_driver import Console, check_both_themes, request, screenshot
from playwright.sync_api import Browser, Page
from ports import free_port

import wire
from checks import expect
from cluster import eventually
from daemon import Chronik
from schema_codec import Message, Schemas

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console", "openssl", "kafka"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

LONG_TIMEOUT_MS = 900_000
ROLES = ("ActiveTasks", "StandbyTasks", "WarmupTasks")


@pytest.fixture(scope="module")
def node(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chronik]:
    """A node whose console is in write mode, and whose streams members do not expire."""
    node = Chronik(binary, tmp_path_factory.mktemp("group-types") / "node")
    node.settings |= {"CHRONIK_HTTP_PORT": str(free_port()), "CHRONIK_HTTP_BIND": "127.0.0.1"}
    node.settings["CHRONIK_CONSOLE"] = "write"
    node.configs |= {f"group.streams.{name}session.timeout.ms": str(LONG_TIMEOUT_MS) for name in ("", "max.")}
    try:
        node.start()
        eventually("the link", lambda: "?key=" in node.log_path.read_text())
        yield node
    finally:
        node.kill()


@pytest.fixture
def console(browser: Browser, node: Chronik) -> Console:
    """The console, with the key that allows changes."""
    return Console(browser, re.findall(r"http://localhost:\d+/\?key=\w+", node.log_path.read_text())[-1])


def has_group(node: Chronik, group: str, **fields: object) -> bool:
    """Whether the console has a group with these values."""
    status, _, body = request(int(node.settings["CHRONIK_HTTP_PORT"]), f"/api/v1/groups/{group}")
    return status == 200 and fields.items() <= json.loads(body).items()


def await_row(page: Page, table: str, *texts: str | None) -> None:
    """Wait until a table has a row whose cells start with these texts. `None` matches any cell."""

    def is_shown() -> bool:
        rows = page.get_by_role("region", name=table).locator("tbody tr").all()
        found = [[cell.strip() for cell in row.locator("td").all_inner_texts()] for row in rows]
        assert any(all(cell.startswith(text or "") for cell, text in zip(row, texts, strict=False)) for row in found), (
            found
        )
        return True

    eventually(f"{table} has the row {texts}", is_shown)


def test_share_group_is_shown_and_reset(binary: Path, node: Chronik, console: Console) -> None:
    """The client id is shown as text."""
    client_id = "<b>worker</b>"
    with wire.Connection(node.bootstrap) as connection:
        wire.new_topic(connection, "jobs")
        wire.produce(connection, "jobs", wire.batch(b"1", b"2", b"3").encode())
    create = ["group", "reset", "workers", "--share", "--topic", "jobs", "--to", "1", "--yes", "-b", node.bootstrap]
    eventually("the group is created", lambda: subprocess.run([binary, *create], check=False).returncode == 0)
    eventually("the console has the group", lambda: has_group(node, "workers", lag=2))
    with console.page("groups") as page:
        await_row(page, "Groups", "workers", None, "0", "2", "jobs", "share")
        page.get_by_role("link", name="workers").click()
        page.get_by_role("columnheader", name="Start offset").wait_for()
        await_row(page, "Partitions", "jobs", "0", "2", "1", "3")
        page.get_by_role("button", name="Reset…").click()
        page.get_by_text("acknowledged records after them are delivered again").wait_for()
        page.get_by_label("To, UTC").fill("end")
        page.get_by_role("region", name="Plan").wait_for()
        page.keyboard.press("Enter")
        await_row(page, "Partitions", "jobs", "0", "0", "3", "3")

        settings = {"bootstrap.servers": node.bootstrap, "group.id": "workers", "client.id": client_id}
        with ShareConsumer(settings) as consumer:
            consumer.subscribe(["jobs"])
            await_row(page, "Assignments", client_id, None, "jobs", "jobs-0")
            await_row(page, "Partitions", "jobs", "0", "0", "3", "3", client_id)
            page.get_by_text(re.compile(r"Type share, assignor simple, group epoch \d+")).wait_for()
            page.get_by_role("region", name="Events").get_by_text("joined").first.wait_for()
            expect("elements from the client id", page.locator("main td b").count(), 0)
            check_both_themes(page, "a share group")
            screenshot(page, "share-group")


def test_streams_group_shows_its_missing_topic_and_then_its_tasks(node: Chronik, console: Console) -> None:
    """The process id is shown as text."""
    schemas, process_id = Schemas(), "<b>process</b>"
    state: Message = {
        "GroupId": "counter",
        "MemberId": "thread",
        "MemberEpoch": 0,
        "RebalanceTimeoutMs": LONG_TIMEOUT_MS,
        "ProcessId": process_id,
        "Topology": {"Epoch": 0, "Subtopologies": [{"SubtopologyId": "0", "SourceTopics": ["clicks"]}]},
        **{role: [] for role in ROLES},
    }

    def heartbeat() -> bool:
        schemas.call(node.bootstrap, "FindCoordinator", 3, {"Key": "counter"})
        response = schemas.call(node.bootstrap, "StreamsGroupHeartbeat", 0, state)
        assert response["ErrorCode"] == 0, response
        state.update({role: response[role] for role in ROLES if response[role] is not None})
        state.update(MemberEpoch=response["MemberEpoch"], Topology=None)
        return True

    eventually("the member joins", heartbeat)
    eventually("the console has the group", lambda: has_group(node, "counter", state="NotReady"))
    with console.page("groups/counter") as page:
        notice = page.get_by_role("status").filter(has_text="Not ready: source topic clicks does not exist.")
        notice.get_by_text("chronik topic create clicks").wait_for()
        page.get_by_role("region", name="Events").get_by_text("joined").first.wait_for()
        check_both_themes(page, "a streams group that is not ready")
        screenshot(page, "streams-group-not-ready")

        with wire.Connection(node.bootstrap) as connection:
            wire.new_topic(connection, "clicks", 2)
            wire.produce(connection, "clicks", wire.batch(b"1", b"2", b"3").encode())
        eventually("the member has tasks", lambda: heartbeat() and state["ActiveTasks"])
        await_row(page, "Assignments", "schemas", process_id, None, "0_0, 0_1", "–")
        await_row(page, "Partitions", "clicks", "0", "3", "none", "3", "schemas")
        expect("notices and elements from the process id", (notice.count(), page.locator("main td b").count()), (0, 0))
        check_both_themes(page, "a streams group")
        screenshot(page, "streams-group")
