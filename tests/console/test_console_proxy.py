"""Logs in to the console in a browser, through nginx, over HTTP with a host name.

Browsers send no `Sec-Fetch-Site` to such an address.
"""

from __future__ import annotations

import os
import re
import socket
import subprocess
from pathlib import Path

import pytest
from playwright.sync_api import sync_playwright
from ports import free_port

from cluster import eventually
from prerequisites import ROOT, program
from security import PASSWORD, broker

pytestmark = [
    pytest.mark.suite("console-proxy"),
    pytest.mark.long,
    pytest.mark.needs("console", "nginx"),
    pytest.mark.chronik_only,
]

HOST = "kafka.example"
MINIMAL = "location /kafka/ { proxy_pass http://127.0.0.1:9644/; proxy_buffering off; }"
FROM_MANUAL = re.findall(r"```nginx\n(.*?)```", (ROOT / "docs/console.md").read_text(), re.DOTALL)[0]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.parametrize(
    "location",
    [FROM_MANUAL, MINIMAL, MINIMAL.replace("{", "{ proxy_http_version 1.1;")],
    ids=["manual", "minimal", "http-1.1"],
)
def test_a_user_logs_in_through_nginx(binary: Path, tmp_path: Path, location: str) -> None:
    port = free_port()
    with broker(binary, tmp_path, {"CHRONIK_ADMIN_PASSWORD": PASSWORD}) as node, sync_playwright() as playwright:
        paths = " ".join(f"{kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        server = f"listen 127.0.0.1:{port}; {location.replace('9644', node.settings['CHRONIK_HTTP_PORT'])}"
        # As root, nginx looks up a default group that not every distribution has. Otherwise it ignores `user`.
        (tmp_path / "nginx.conf").write_text(
            "user root; daemon off; master_process off; pid nginx.pid; events {}\n"
            f"http {{ access_log off; {paths} server {{ {server} }} }}\n"
        )
        proxy = subprocess.Popen([program("nginx"), "-e", "stderr", "-p", tmp_path, "-c", "nginx.conf"])
        try:
            eventually("nginx listens", lambda: is_listening(port))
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
        finally:
            proxy.kill()
            proxy.wait()
