"""Repairs a consumer's failure in the console, behind nginx: reads and resends dead letters, and skips a record."""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cli_tool import Tool
from confluent_kafka import Producer, admin
from console_driver import DESKTOP, PHONE, Console, check_both_themes, screenshot
from console_proxy import nginx
from console_site import ADMIN_PASSWORD, PASSWORD, Site, running
from playwright.sync_api import Browser, Page
from playwright.sync_api import expect as shows

from cluster import eventually

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console", "nginx"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

TIMEOUT_MS = 30_000
Record = dict[str, Any]
OWN_HEADERS = [{"name": "trace", "value": "7f"}]


@pytest.fixture(scope="module")
def site(binary: Path, browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("repairs")
    settings = {
        "CHRONIK_ADMIN_PASSWORD": ADMIN_PASSWORD,
        "CHRONIK_CONSOLE": "write",
        "CHRONIK_LOG_CLEANER_BACKOFF_MS": "200",
    }
    with running(binary, browser, directory, settings) as direct, nginx(directory, direct.port) as port:
        yield dataclasses.replace(direct, console=Console(browser, f"http://127.0.0.1:{port}/kafka/"))


@pytest.fixture(scope="module")
def tool(binary: Path, site: Site, tmp_path_factory: pytest.TempPathFactory) -> Tool:
    path = tmp_path_factory.mktemp("tool") / "admin.properties"
    path.write_text("".join(f"{name}={value}\n" for name, value in site.settings.items() if name != "log_level"))
    tool = Tool(binary, site.node.bootstrap)
    tool.text("profile", "set", "test", "-b", site.node.bootstrap, "--command-config", str(path))
    del tool.environment["CHRONIK_BOOTSTRAP"]
    tool.environment["CHRONIK_PROFILE"] = "test"
    return tool


def write(tool: Tool, topic: str, records: list[Record]) -> None:
    lines = "".join(json.dumps(record) + "\n" for record in records)
    tool.text("produce", topic, "--format", "json", given=lines.encode())


def read(tool: Tool, topic: str, *options: str) -> list[Record]:
    found = tool.json_lines("consume", topic, "--from", "start", *options)
    return [{name: it.get(name) for name in ("partition", "key", "value", "headers")} for it in found]


def failure(prefix: str, topic: str, offset: int) -> list[Record]:
    """Return the headers that describe the failure of a record in partition 2."""
    context = {"topic": topic, "partition": 2, "offset": offset, "group": "g", "message": "Offset rejected by client."}
    return [{"name": f"{prefix}.errors.{name}", "value": str(value)} for name, value in context.items()]


def job(number: int) -> Record:
    return {"partition": 2, "key": f"job-{number}", "value": f'{{"number": {number}}}', "headers": OWN_HEADERS}


def with_letters(tool: Tool, topic: str, prefix: str = "__dlq", **content: object) -> str:
    """Create a topic with two failed records, and return its queue. `content` goes into the second letter."""
    queue = f"dlq.{topic}"
    tool.text("topic", "create", topic, "-p", "3")
    tool.text("topic", "create", queue, "-p", "1")
    write(tool, topic, [job(0), job(1)])
    own = OWN_HEADERS if prefix == "__connect" else []
    second = {"value": None, "headers": own + failure(prefix, topic, 1)} | content
    write(tool, queue, [{"value": None, "headers": failure("__dlq", topic, 0)}, second])
    return queue


def on_both_screens(page: Page, name: str) -> Iterator[int]:
    """Yield the width of a phone and then of a desktop, and check that the page fits it."""
    for width, height in (PHONE, DESKTOP):
        page.set_viewport_size({"width": width, "height": height})
        yield width
        assert page.evaluate("document.documentElement.scrollWidth") == width
        screenshot(page, f"{name}-{width}")


COPY = {"key": "job-1", "value": '{"number": 1}'}
LETTERS: dict[str, tuple[str, Record]] = {
    "default": ("__dlq", {}),
    "copy": ("__dlq", COPY),
    "compacted": ("__dlq", {"key": "g:id:2:1", "value": ""}),
    "connect": ("__connect", COPY),
}


@pytest.mark.parametrize("kind", LETTERS)
def test_every_view_and_action_uses_the_record_of_a_dead_letter(site: Site, tool: Tool, kind: str) -> None:
    prefix, content = LETTERS[kind]
    queue, wanted = with_letters(tool, kind, prefix, **content), "$.number = 1 header:trace"
    assert [it["offset"] for it in tool.json_lines("consume", queue, "--from", "start", "--filter", wanted)] == [1]
    assert read(tool, queue, "--grep", "job-1") == read(tool, queue)[1:]
    tool.text("replay", queue, "--filter", wanted, "--yes")
    with site.page(f"topics/{queue}?filter={wanted.replace('=', '%3D')}") as page:
        shows(page.locator("tr.row td:nth-child(n+4)")).to_have_text(["job-1", '{"number": 1}'], timeout=TIMEOUT_MS)
        page.get_by_role("button", name="record 1 of").click()
        shows(page.locator(".detail")).to_contain_text(re.compile("trace: 7f.+Offset rejected by client", re.S))
        for _ in on_both_screens(page, f"letter-{kind}"):
            shows(page.get_by_label("Value", exact=True)).to_contain_text('"number": 1')
        page.get_by_role("button", name="Edit and resend").click()
        shows(page.get_by_label("Tombstone")).not_to_be_checked()
        for _ in on_both_screens(page, f"resend-{kind}"):
            shows(page.locator("#form").get_by_label("Key", exact=True)).to_have_value("job-1")
        page.locator("#form").get_by_label("Value", exact=True).fill("repaired")
        page.locator("#form").get_by_role("button", name="Write", exact=True).click()
        page.get_by_text("Wrote the record").wait_for()
    assert read(tool, kind) == [job(0), job(1), job(1), job(1) | {"value": "repaired"}]


@pytest.mark.parametrize("cause", ["deleted", "denied"])
def test_letter_without_a_readable_record_is_no_tombstone(site: Site, tool: Tool, cause: str) -> None:
    queue = with_letters(tool, cause, **COPY)
    site.add_user(cause)
    names = [queue, cause] if cause == "deleted" else [queue]
    acls = [admin.AclBinding("TOPIC", name, "LITERAL", f"User:{cause}", "*", "READ", "ALLOW") for name in names]
    for created in site.admin.create_acls(acls).values():
        created.result()
    if cause == "deleted":
        tool.text("topic", "trim", cause, "--before", "end", "--yes")
    with site.page(f"topics/{queue}", cause, PASSWORD) as page:
        values = ['{"number": 1}', re.compile("record unavailable")]
        shows(page.locator("tr.row td:nth-child(5)")).to_have_text(values, timeout=TIMEOUT_MS)
        page.get_by_role("button", name="record 0 of").click()
        page.get_by_text(f"{cause}-2:0 was deleted or may not be read").wait_for()
        shows(page.get_by_role("button", name="Edit and resend")).to_have_count(0)
        check_both_themes(page, "a letter without its record")
        screenshot(page, f"letter-{cause}")
        page.get_by_role("button", name="record 1 of").click()
        page.get_by_role("button", name="Edit and resend").click()
        page.locator("#form").get_by_role("button", name="Write", exact=True).click()
        page.locator("#form").get_by_role("alert").get_by_text("lacks an ACL").wait_for()
        screenshot(page, f"resend-{cause}")


def transact(site: Site, topic: str, outcomes: list[bool]) -> None:
    """Write one record in each transaction, and commit it if its outcome is true."""
    producer = Producer(site.settings | {"transactional.id": topic})
    producer.init_transactions(120)
    for commits in outcomes:
        producer.begin_transaction()
        producer.produce(topic, b"paid")
        assert producer.flush(120) == 0
        (producer.commit_transaction if commits else producer.abort_transaction)(120)


@pytest.mark.parametrize(("gap", "expected"), [("marker", 3), ("aborted", 5), ("compacted", 4), ("trimmed", 4)])
def test_skip_passes_one_record(site: Site, tool: Tool, gap: str, expected: int) -> None:
    topic = f"skip-{gap}"
    tool.text("topic", "create", topic, "-p", "1")
    if gap in ("marker", "aborted"):
        transact(site, topic, [True, gap == "marker", True, True])
    else:
        write(tool, topic, [{"key": key, "value": "v"} for key in "abbbc"])
    eventually("the reset", lambda: tool.text("group", "reset", topic, "--topic", topic, "--to", "1", "--yes"))
    if gap == "trimmed":
        tool.text("topic", "trim", topic, "--before", "3", "--yes")
    if gap == "compacted":
        compaction = ("cleanup.policy=compact", "segment.ms=1", "min.cleanable.dirty.ratio=0")
        tool.text("topic", "alter", topic, *compaction, "--yes")

        def is_compacted() -> bool:
            write(tool, topic, [{"key": "d", "value": "v"}])
            return len(read(tool, topic, "--filter", "key = b")) == 1

        eventually("the compaction", is_compacted)
    with site.page(f"groups/{topic}") as page:
        page.get_by_role("button", name="Skip…").click()
        effect = page.get_by_role("region", name="Plan").get_by_role("cell", name="1 record is skipped")
        for _ in on_both_screens(page, topic):
            shows(effect).to_be_in_viewport(ratio=1, timeout=TIMEOUT_MS)
        shows(page.get_by_text("aborted records precede it")).to_have_count(int(gap == "aborted"))
        page.get_by_role("button", name="Reset", exact=True).click()
        page.get_by_role("status").get_by_text("1 record is skipped").wait_for()
    assert tool.json("group", "describe", topic)["partitions"][0]["committed"] == expected


def test_first_screen_of_a_topic_has_records(site: Site, tool: Tool) -> None:
    tool.text("topic", "create", "first", "-p", "3")
    write(tool, "first", [job(number) for number in range(30)])
    with site.page("topics/first") as page:
        for _ in on_both_screens(page, "topic"):
            shows(page.locator("tr.row").nth(4)).to_be_in_viewport(ratio=1, timeout=TIMEOUT_MS)


def test_form_offers_the_partitioner_and_shows_the_warning_about_it(site: Site, tool: Tool) -> None:
    tool.text("topic", "create", "hashed", "-p", "6")
    producer = Producer(site.settings)
    for number in range(12):
        producer.produce("hashed", "first", f"c-{number}")
    assert producer.flush(60) == 0
    with site.page("topics/hashed") as page:
        for partitioner in ("crc32", ""):
            page.get_by_role("button", name="Write…").click()
            page.locator("#form").get_by_label("Key", exact=True).fill("c-1")
            page.get_by_label("Key hash").select_option(partitioner)
            page.locator("#form").get_by_role("button", name="Write", exact=True).click()
            page.get_by_text("Wrote the record").wait_for()
            shows(page.get_by_role("alert")).to_have_count(0 if partitioner else 1)
            if partitioner:
                assert len({it["partition"] for it in read(tool, "hashed", "--filter", "key = c-1")}) == 1
        for _ in on_both_screens(page, "warning"):
            shows(page.get_by_role("alert")).to_contain_text(re.compile("crc32", re.I))
