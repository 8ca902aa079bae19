"""Logs in to the console in a browser, through nginx, over HTTP with a host name.

Browsers send no `Sec-Fetch-Site` to such an address.
"""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from console_proxy import FROM_MANUAL, nginx
from playwright.sync_api import sync_playwright

from prerequisites import program
from security import PASSWORD, broker

pytestmark = [
    pytest.mark.suite("console-proxy"),
    pytest.mark.long,
    pytest.mark.needs("console", "nginx"),
    pytest.mark.chronik_only,
]

HOST = "kafka.example"
MINIMAL = "location /kafka/ { proxy_pass http://127.0.0.1:9644/; proxy_buffering off; }"


@pytest.mark.parametrize(
    "location",
    [FROM_MANUAL, MINIMAL, MINIMAL.replace("{", "{ proxy_http_version 1.1;")],
    ids=["manual", "minimal", "http-1.1"],
)
def test_a_user_logs_in_through_nginx(binary: Path, tmp_path: Path, location: str) -> None:
    with (
        broker(binary, tmp_path, {"CHRONIK_ADMIN_PASSWORD": PASSWORD}) as node,
        nginx(tmp_path, int(node.settings["CHRONIK_HTTP_PORT"]), location) as port,
        sync_playwright() as playwright,
    ):
        browser = playwright.chromium.launch(
            executable_path=os.environ.get("CHROMIUM") or program("chromium"),
            args=["--no-sandbox", "--no-proxy-server", f"--host-resolver-rules=MAP {HOST} 127.0.0.1"],
        )
        page = browser.new_page()
        page.set_default_timeout(120_000)
        page.goto(f"http://{HOST}:{port}/kafka/")
        page.get_by_label("User").fill("admin")
        page.keyboard.press("Tab")
        page.keyboard.insert_text(PASSWORD)
        with page.expect_response("**/api/v1/login") as login:
            page.keyboard.press("Enter")
        assert login.value.status == 200
        page.get_by_role("button", name="Log out").wait_for()
