"""Runs the example of docs/single-sign-on.md on other ports, with Keycloak, Chromium, librdkafka and the Java client.

The console and Keycloak have different host names, so the `SameSite` rules of the cookies apply.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import audit_events
import process_logs
import pytest
from archives import unpack
from cli_tool import Tool, printed
from identity_providers import DISCOVERY
from pages import blocks, is_as_shown
from playwright.sync_api import Page, expect, sync_playwright
from ports import free_port
from token_clients import consume_with_java, produce_with_librdkafka
from web_client import WebClient

from cluster import eventually
from daemon import Chronik
from prerequisites import jars, program
from security import METRICS_TOKEN, broker

pytestmark = [
    pytest.mark.suite("keycloak"),
    pytest.mark.long,
    pytest.mark.needs("keycloak", "chromium"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

TIMEOUT_MS = 120_000


class Example:
    """The code blocks of the page, with free ports."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.provider_port, self.http_port = directory, str(free_port()), str(free_port())
        self.issuer = f"http://127.0.0.1:{self.provider_port}/realms/main"
        self.console = f"http://localhost:{self.http_port}/"
        found = blocks("docs/single-sign-on.md")
        for block in found:
            block.text = block.text.replace("8080", self.provider_port).replace("9644", self.http_port)
        self.files = {it.rule.file: it.text for it in found if it.rule.file}
        (self.start,) = [it.text for it in found if it.rule.suite == "keycloak"]
        self.console_blocks = [it for it in found if it.language == "console"]

    def run_commands(self, tool: Tool) -> None:
        """Run the commands whose output the page shows, in one shell, and compare their output."""
        script, shown = "set -e; exec 2>&1\n", ""
        for block in self.console_blocks:
            for command, output in block.commands():
                code = next((code for text, code in block.rule.exits.items() if text in command), 0)
                script += f"code=0; {{ {command}}} || code=$?; [ $code = {code} ]\n"
                shown += output
        done = tool.shell(script)
        assert done.returncode == 0, printed(done)
        assert is_as_shown(shown, done.stdout.decode()), done.stdout.decode()


@pytest.fixture(scope="module")
def example(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Example]:
    """The example, with Keycloak running."""
    example = Example(tmp_path_factory.mktemp("example"))
    unpack(next(jars("keycloak").glob("*.tar.gz")), example.directory)
    (home,) = example.directory.iterdir()
    (home / "data/import").mkdir(parents=True)
    (home / "data/import/main-realm.json").write_text(example.files["main-realm.json"])
    # The run is too short for the optimizing compiler.
    environment = os.environ | {"JAVA_OPTS_APPEND": "-XX:TieredStopAtLevel=1"}
    with (home / "keycloak.log").open("wb") as log:
        process = subprocess.Popen(
            example.start, shell=True, cwd=home, env=environment, stdout=log, stderr=log, start_new_session=True
        )
    process_logs.announce(home / "keycloak.log", process)
    try:
        eventually("Keycloak responds", lambda: WebClient().send(example.issuer + DISCOVERY).json(), 900)
        yield example
    finally:
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.fixture(scope="module")
def node(binary: Path, example: Example) -> Iterator[Chronik]:
    """The example's node, with an audit log and short sessions, after the example's commands."""
    port = free_port()
    tool = Tool(binary, f"localhost:{port}", {"CHRONIK_METRICS_TOKEN": METRICS_TOKEN})
    directory = Path(tool.directory.name)
    (directory / "chronik-server").symlink_to(binary)
    for name, text in example.files.items():
        (directory / name).write_text(text)
    settings = {
        "CHRONIK_PROPERTIES": str(directory / "server.properties"),
        "CHRONIK_HTTP_PORT": example.http_port,
        "CHRONIK_AUDIT_LOG": str(example.directory / "audit.json"),
        "CHRONIK_CONSOLE_OIDC_SESSION_MS": "20000",
    }
    with broker(binary, example.directory, settings, port) as node:
        example.run_commands(tool)
        yield node


@pytest.fixture
def page() -> Iterator[Page]:
    """A page in Chromium. Any script error fails the test."""
    rules = "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1"
    executable, errors = os.environ.get("CHROMIUM") or program("chromium"), list[str]()
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=executable, args=["--no-proxy-server", rules])
        page = browser.new_page()
        page.set_default_timeout(TIMEOUT_MS)
        page.on("pageerror", lambda error: errors.append(str(error)))
        yield page
    assert errors == []


def test_clients_get_the_acls_of_their_group(example: Example, node: Chronik, kafka_libs: Path) -> None:
    client = (node.bootstrap, f"{example.issuer}/protocol/openid-connect/token", "change-me")
    assert [produce_with_librdkafka(*client, topic) for topic in ("payments", "salaries")] == [0, 29]
    assert consume_with_java(*client, "payments", kafka_libs, example.directory) == "paid"


@pytest.mark.usefixtures("node")
def test_person_logs_in_keeps_the_page_after_expiry_and_logs_out(example: Example, page: Page, logs: Path) -> None:
    topics, button = f"{example.console}#/topics", page.get_by_role("button", name="Use single sign-on")
    topic = page.get_by_role("link", name="payments", exact=True).first
    page.goto(topics)
    button.wait_for()
    page.screenshot(path=logs / "login.png")
    button.click()
    page.locator("#username").fill("alice")
    page.locator("#password").fill("change-me")
    page.keyboard.press("Enter")
    topic.wait_for()
    page.screenshot(path=logs / "header.png")
    expect(page.locator(".user, .user-groups")).to_have_text(["alice", "payments"], timeout=TIMEOUT_MS)
    assert page.url == topics and "salaries" not in page.inner_text("main")

    # Keycloak still has its own session, so it shows no form.
    with page.expect_event("load"):
        callback = page.wait_for_event("request", lambda it: "/oidc/callback?" in it.url).url
    topic.wait_for()
    assert page.url == topics

    page.goto(callback)
    assert "already finished" in page.get_by_role("alert").inner_text()
    page.screenshot(path=logs / "error.png")
    page.get_by_role("link", name="Try again").click()
    page.get_by_role("button", name="Log out").click()
    button.wait_for()

    def event_types() -> set[int]:
        return {it["type_uid"] for it in audit_events.read(example.directory / "audit.json") if it.user == "alice"}

    eventually("the login and the logout are audited", lambda: event_types() >= {300201, 300202})
