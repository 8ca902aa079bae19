"""The console's pages for a group whose unread records were deleted."""

from __future__ import annotations

from pathlib import Path

import pytest
from cli_tool import Tool, make_topic
from console_driver import screenshot
from console_site import running
from playwright.sync_api import Browser

from cluster import eventually

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]


def test_group_whose_unread_records_were_deleted_is_not_caught_up(
    binary: Path, browser: Browser, tmp_path: Path
) -> None:
    with running(binary, browser, tmp_path, {"CHRONIK_CONSOLE": "read"}) as site:
        tool = Tool(binary, site.node.bootstrap)
        topic = make_topic(tool, "orders", "-p", "1")
        tool.text("produce", topic, given=b"x\n" * 100)
        eventually("the reset", lambda: tool.text("group", "reset", "billing", "--topic", topic, "--to", "10", "--yes"))
        tool.text("topic", "trim", topic, "--before", "end", "--yes")
        with site.console.page("groups") as page:
            page.get_by_text("unread records deleted").wait_for()
            site.console.open(page, "groups/billing")
            page.get_by_text(f"offsets 10 to 99 of {topic}-0 were deleted before they were read").wait_for()
            page.get_by_text("No trend.").wait_for()
            screenshot(page, "group-out-of-range")
