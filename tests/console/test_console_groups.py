"""The console's plan of a group reset, the charts of one group or topic, the read-only label and the schema form."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from console_driver import PHONE, Console, check_both_themes, request, screenshot
from console_site import ADMIN_PASSWORD, PASSWORD, Site, running
from idle_clients import kill_consumer, transact
from playwright.sync_api import Browser, Page
from playwright.sync_api import expect as shows
from ports import free_port

from cluster import eventually

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

TIMEOUT_MS = 30_000


def writable() -> dict[str, str]:
    return {"CHRONIK_CONSOLE": "write", "CHRONIK_SCHEMA_REGISTRY_PORT": str(free_port())}


@pytest.fixture(scope="module")
def site(binary: Path, browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with running(binary, browser, tmp_path_factory.mktemp("groups"), writable()) as started:
        eventually("the link", lambda: "?key=" in started.node.log_path.read_text())
        yield started


@pytest.fixture
def console(site: Site, browser: Browser) -> Console:
    """The console, with the key that allows changes."""
    return Console(browser, re.findall(r"http://localhost:\d+/\?key=\w+", site.node.log_path.read_text())[-1])


def chronik(binary: Path, site: Site, line: str, given: str = "") -> Any:
    """Run a command until it succeeds, and return its JSON."""
    output = [] if line.startswith("produce") else ["--format", "json"]
    command = [str(binary), *line.split(), *output, "-b", site.node.bootstrap]
    printed: list[str] = []

    def succeeds() -> bool:
        done = subprocess.run(command, input=given, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        printed.append(done.stdout)
        return True

    eventually(line, succeeds)
    return json.loads(printed[0]) if output else None


def api(site: Site, path: str) -> Any:
    return json.loads(request(site.port, f"/api/v1/{path}")[2])


def plan(page: Page, *rows: str) -> None:
    cells = [re.compile(r"\s*".join(map(re.escape, row.split()))) for row in rows]
    shows(page.get_by_role("region", name="Plan").locator("tbody tr")).to_have_text(cells, timeout=TIMEOUT_MS)


def test_group_of_a_killed_consumer_is_moved_past_one_record(binary: Path, site: Site, console: Console) -> None:
    chronik(binary, site, "topic create orders -p 2")
    for partition in (0, 1):
        chronik(binary, site, f"produce orders -p {partition}", "x\n" * 5)
    chronik(binary, site, "group reset billing --topic orders --to 2 --yes")
    settings = site.settings | {"group.id": "billing", "enable.auto.commit": "false", "group.protocol": "consumer"}
    kill_consumer("orders", settings, lambda: api(site, "groups/billing").get("members"))

    def commits() -> list[int]:
        return [it["committed"] for it in chronik(binary, site, "group describe billing")["partitions"]]

    with console.page("groups/billing") as page:
        page.get_by_role("button", name="Skip…").last.click()
        page.get_by_role("alert").get_by_text('select "Remove the members first"').wait_for()
        page.get_by_label("Remove the members first").check()
        plan(page, "orders 1 2 3 1 record is skipped")
        page.get_by_text("1 member of billing will be removed first").wait_for()
        check_both_themes(page, "the plan of a reset")
        screenshot(page, "reset-plan")
        assert commits() == [2, 2]
        page.get_by_role("button", name="Reset", exact=True).click()
        page.get_by_role("status").get_by_text("Reset billing to +1 in 1 partition").wait_for()
        assert commits() == [2, 3]

        page.get_by_role("button", name="Reset…").click()
        page.get_by_label("To, UTC").fill("9")
        page.get_by_role("alert").get_by_text("offset 9 is past the end of orders-0").wait_for()
        page.get_by_label("To, UTC").fill("1")
        plan(page, "orders 0 2 1 1 record is replayed", "orders 1 3 1 2 records are replayed")
        page.set_viewport_size({"width": PHONE[0], "height": PHONE[1]})
        screenshot(page, "reset-plan-phone")
        # The browser logs each rejected request as an error.
        console.errors[:] = [it for it in console.errors if "Failed to load resource" not in it]


def test_group_and_topic_have_their_own_charts_and_markers_are_no_lag(binary: Path, site: Site) -> None:
    chronik(binary, site, "topic create paid -p 1")
    transact(site.node.bootstrap, "paid", [True] * 3)
    chronik(binary, site, "group reset audit --topic paid --to start --yes")
    eventually("the lag", lambda: api(site, "groups/audit").get("lag") == 3)
    with site.console.page("groups/audit") as page:
        page.get_by_text("CHRONIK_CONSOLE=write, but changes require the link").wait_for()
        page.get_by_role("img", name="Lag: lag: 3").wait_for()
        chronik(binary, site, "group reset audit --to 2 --yes")
        page.get_by_text(re.compile("Catching up.+it reaches 0 in about")).wait_for()
        check_both_themes(page, "the chart of a group")
        screenshot(page, "group-chart")
        chronik(binary, site, "group reset audit --to 5 --yes")
        page.get_by_text("Caught up.").wait_for()
        assert "audit" not in json.dumps(api(site, "overview")["overview"]["findings"])
        site.console.open(page, "topics/paid")
        page.get_by_text(re.compile(r"^\s*3 records, ")).wait_for()
        page.get_by_role("img", name=re.compile(r"Records in: rate: \d")).wait_for()
        page.get_by_role("img", name=re.compile(r"Size: size: \d+ B")).wait_for()
        screenshot(page, "topic-charts")


def test_schema_is_checked_and_then_registered(binary: Path, site: Site, console: Console) -> None:
    with console.page("schemas") as page:
        page.get_by_role("button", name="Register…").click()
        page.get_by_label("Subject", exact=True).fill("counts-value")
        page.get_by_role("textbox", name="Schema", exact=True).fill('"int"')
        page.get_by_role("button", name="Check").click()
        page.get_by_text("The subject has no versions yet").wait_for()
        assert api(site, "schemas")["count"] == 0
        page.get_by_role("button", name="Register", exact=True).click()
        page.get_by_text("Registered: subject counts-value, version 1").wait_for()
        page.get_by_role("link", name="counts-value").click()
        page.get_by_role("region", name="Schema").wait_for()
        page.get_by_role("button", name="Register…").click()
        page.get_by_role("textbox", name="Schema", exact=True).fill('"boolean"')
        page.get_by_role("button", name="Register", exact=True).click()
        page.get_by_text("The schema is incompatible").wait_for()
        shows(page.locator(".preview li").first).to_contain_text("boolean")
        check_both_themes(page, "an incompatible schema")
        screenshot(page, "schema-check")
        page.get_by_role("textbox", name="Schema", exact=True).fill('"long"')
        page.get_by_role("button", name="Register", exact=True).click()
        page.get_by_text("Registered: subject counts-value, version 2").wait_for()
    assert api(site, "schemas/subject?subject=counts-value")["versions"] == [1, 2]


def test_default_console_says_how_to_allow_changes(binary: Path, browser: Browser, tmp_path: Path) -> None:
    with running(binary, browser, tmp_path, {}) as site:
        eventually("the console", lambda: api(site, "session"))
        with site.console.page("topics") as page:
            shows(page.locator(".mode")).to_have_text(
                re.compile("read-only.+start the node with CHRONIK_CONSOLE=write")
            )
            screenshot(page, "read-only")
        assert request(site.port, "/api/v1/schemas", "POST", origin=f"http://127.0.0.1:{site.port}")[0] == 405


def test_plans_and_the_schema_form_follow_the_acls(binary: Path, browser: Browser, tmp_path: Path) -> None:
    secured = {"CHRONIK_ADMIN_PASSWORD": ADMIN_PASSWORD}
    with running(binary, browser, tmp_path, writable() | secured) as site:

        def run(user: str, password: str, line: str) -> subprocess.CompletedProcess[str]:
            properties = tmp_path / f"{user}.properties"
            client = site.settings | {"sasl.username": user, "sasl.password": password}
            properties.write_text("".join(f"{name}={value}\n" for name, value in client.items()))
            command = [str(binary), *line.split(), "-b", site.node.bootstrap, "--command-config", str(properties)]
            return subprocess.run(command, capture_output=True, text=True, check=False)

        def succeeds(line: str) -> bool:
            return run("admin", ADMIN_PASSWORD, line).returncode == 0

        for line in (
            "topic create orders",
            "produce orders x",
            "group reset billing --topic orders --to start --yes",
            "acl add --allow-principal viewer --operation describe --topic orders --group billing --group new",
        ):
            eventually(line, partial(succeeds, line))
        site.add_user("viewer")
        eventually("the user", lambda: "Its lag is 1." in run("viewer", PASSWORD, "group describe billing").stdout)
        assert "is denied" not in site.node.log_path.read_text()
        for line, expected in [
            ("group reset billing --to end", "READ on group billing"),
            ("group reset new --topic orders --to end", "READ on topic orders"),
            ("group delete billing", "DELETE on group billing"),
            ("topic delete orders", "DELETE on topic orders"),
        ]:
            done = run("viewer", PASSWORD, f"{line} --dry-run")
            assert done.returncode == 1 and expected in done.stderr, done
        with site.page("groups/billing", "viewer", PASSWORD) as page:
            page.get_by_role("button", name="Skip…").click()
            page.get_by_role("alert").get_by_text("it requires READ on group billing").wait_for()
            site.console.open(page, "topics/orders/schemas")
            page.get_by_role("button", name="Register…").click()
            page.get_by_role("textbox", name="Schema", exact=True).fill('"int"')
            page.get_by_role("button", name="Register", exact=True).click()
            page.get_by_role("alert").get_by_text("subject orders-value").wait_for()
