"""The console marks mirrors, withheld records and control characters."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import pytest
from cli_tool import Tool
from console_driver import Console, check_accessibility, screenshot
from open_transaction import hold_back
from playwright.sync_api import Browser, Page
from ports import free_port

from cluster import eventually
from daemon import Chronik
from security import broker

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]


@pytest.fixture(scope="module")
def node(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chronik]:
    node = Chronik(binary, tmp_path_factory.mktemp("notices") / "data")
    node.settings |= {"CHRONIK_HTTP_PORT": str(free_port()), "CHRONIK_CONSOLE": "write"}
    try:
        node.start()
        eventually("the link", lambda: "?key=" in node.log_path.read_text())
        yield node
    finally:
        node.kill()


@pytest.fixture(scope="module")
def chronik(binary: Path, node: Chronik) -> Tool:
    return Tool(binary, node.bootstrap)


@pytest.fixture(scope="module")
def console(browser: Browser, node: Chronik) -> Console:
    return Console(browser, f"http://localhost:{node.settings['CHRONIK_HTTP_PORT']}/")


@pytest.fixture
def page(console: Console, node: Chronik) -> Iterator[Page]:
    """A page that may make changes."""
    with console.page("topics") as page:
        page.goto(re.findall(r"http://\S+key=\w+", node.log_path.read_text())[0])
        yield page


def test_demoted_node_is_marked_and_noted(chronik: Tool, console: Console, page: Page) -> None:
    node = str(chronik.json("node", "list")[0]["node"])
    chronik.text("node", "demote", node, "--yes")
    try:
        console.open(page, "")
        page.get_by_role("cell").get_by_text("demoted", exact=True).wait_for()
        page.get_by_role("list", name="Findings").get_by_text(f"node {node} is demoted").wait_for()
    finally:
        chronik.text("node", "reinstate", node, "--yes")


def test_open_transaction_is_named_and_fails_a_download(node: Chronik, console: Console, page: Page) -> None:
    hold_back(node.bootstrap, "held")
    console.open(page, "topics/held")
    page.get_by_text("an open transaction holds back up to 101 records, in held-0 from offset 1").wait_for()
    page.get_by_role("link", name="Download").click()
    page.get_by_role("alert").get_by_text("The download would be incomplete").wait_for()
    check_accessibility(page, "withheld records")
    screenshot(page, "held-back")
    page.get_by_role("button", name="Include uncommitted records").click()
    page.get_by_role("link", name="101", exact=True).wait_for()
    with page.expect_download() as download:
        page.get_by_role("link", name="Download").click()
    assert len(download.value.path().read_text().splitlines()) == 102
    console.errors[:] = [error for error in console.errors if "409" not in error]


def test_mirror_is_marked_until_it_is_promoted(
    binary: Path, tmp_path: Path, chronik: Tool, console: Console, page: Page
) -> None:
    """The marks need no response from the source."""
    mark = "read-only mirror of link old"
    with broker(binary, tmp_path, {}) as source:
        chronik.text("topic", "create", "copied", "-b", source.bootstrap)
        chronik.text("link", "create", "old", "--source", source.bootstrap, "--yes")
        eventually("the mirror", lambda: "copied" in chronik.text("topic", "list"))
    for command in (["topic", "list", "copied"], ["topic", "describe", "copied"]):
        assert mark in chronik.text(*command)
        assert chronik.json(*command)["topics"][0]["mirror_of_link"] == "old"
    console.open(page, "topics")
    page.get_by_role("cell").get_by_text(mark).wait_for()
    console.open(page, "topics/copied")
    page.get_by_role("button", name="Follow").wait_for()
    assert (page.get_by_text(mark).count(), page.get_by_role("button", name="Write…").count()) == (1, 0)
    screenshot(page, "mirror")
    chronik.text("link", "promote", "old", "--failover", "--yes")
    page.get_by_role("button", name="Write…").wait_for()
    assert mark not in chronik.text("topic", "describe", "copied")


def test_control_characters_are_escaped_and_right_to_left_names_isolated(
    chronik: Tool, console: Console, page: Page
) -> None:
    name, shown, hebrew = "a\u202e\u061c\x1bb", r"a\u{202e}\u{61c}\u{1b}b", "שלום"
    chronik.text("topic", "create", "names")
    record = {"key": name, "value": f"{name}\nsecond line", "headers": [{"name": name, "value": name}]}
    chronik.text("produce", "names", "--format", "json", given=json.dumps(record).encode())
    for group in (name, hebrew):
        chronik.text("consume", "names", "--group", group)
    for path in ("groups", "topics/names", "events", "topics", f"groups/{quote(name)}"):
        console.open(page, path)
        page.get_by_text(shown[:9]).first.wait_for()
        if path == "topics/names":
            page.locator("tr.row button").click()
            assert page.locator("pre").inner_text() == f"{shown}\nsecond line"
        if path == "topics":
            link = page.get_by_role("link", name=hebrew)
            assert link.evaluate("(a) => a.offsetLeft < a.nextElementSibling.offsetLeft"), "the lag follows the name"
            screenshot(page, "names")
        assert not set(page.content()) & set(name[1:-1]), path
    page.get_by_role("button", name="Delete…").click()
    page.get_by_label("Name").fill(shown)
    page.get_by_role("button", name="Delete group").click()
    page.get_by_role("heading", name="Groups").wait_for()
