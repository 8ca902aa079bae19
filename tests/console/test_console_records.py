"""The console's record pages: long headers, searches, writing, resending and replaying."""

from __future__ import annotations

import base64
import json
import re
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Producer, admin
from console_driver import PHONE, check_both_themes, request, screenshot
from console_site import ADMIN_PASSWORD, PASSWORD, Site, running
from playwright.sync_api import Browser, Page, Route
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

TRACE = (
    "java.lang.IllegalStateException: <b>no</b>\n" + "\tat com.example.Shop.pay(Shop.java:42)\n" * 150 + "Caused by: it"
)
EVENTS = 'syntax = "proto3"; package p; message Paid { int32 id = 1; } message Cancelled { int32 id = 1; }'
Record = dict[str, Any]


@pytest.fixture(scope="module")
def registry_port() -> int:
    return free_port()


@pytest.fixture(scope="module")
def site(
    binary: Path, browser: Browser, tmp_path_factory: pytest.TempPathFactory, registry_port: int
) -> Iterator[Site]:
    settings = {
        "CHRONIK_ADMIN_PASSWORD": ADMIN_PASSWORD,
        "CHRONIK_CONSOLE": "write",
        "CHRONIK_SCHEMA_REGISTRY_PORT": str(registry_port),
    }
    with running(binary, browser, tmp_path_factory.mktemp("records"), settings) as site:
        yield site


def produce(site: Site, topic: str, records: list[Record], partition_count: int = 1) -> None:
    """Create a topic, and write records to it. Each has the arguments of `Producer.produce`."""
    site.admin.create_topics([admin.NewTopic(topic, partition_count)])[topic].result()
    producer = Producer(site.settings | {"compression.type": "lz4"})
    for record in records:
        producer.produce(topic, **record)
    assert producer.flush(60) == 0


def stored(page: Page, topic: str) -> list[Record]:
    """Return the exact records of a topic, oldest first."""
    text = page.evaluate("async (url) => (await fetch(url)).text()", f"api/v1/topics/{topic}/records?from=start&save=1")
    records = [json.loads(line) for line in text.split("\n") if line]
    return [{name: it[name] for name in it.keys() - {"topic", "offset", "time"}} for it in records]


def submit(page: Page, verb: str) -> None:
    page.locator("#form").get_by_role("button", name=verb, exact=True).click()


def write(page: Page) -> None:
    submit(page, "Write")
    page.get_by_text("Wrote the record").wait_for()


def edit_first_record(page: Page) -> None:
    page.get_by_role("button", name="record 0 of").first.click()
    page.get_by_role("button", name="Edit and resend").click()


def test_opened_record_shows_its_whole_key_and_headers(site: Site) -> None:
    key = "k" * 500 + "end"
    produce(site, "traces", [{"key": key, "value": "v", "headers": [("trace", TRACE), ("blob", bytes(range(100)))]}])
    with site.page("topics/traces") as page:
        page.get_by_role("button", name="record 0 of").click()
        shows(page.get_by_label("Header trace")).to_contain_text("Caused by")
        assert page.get_by_label("Header trace").inner_text() == TRACE
        assert page.get_by_label("Key", exact=True).inner_text() == key
        shows(page.get_by_label("Header blob")).to_contain_text("60 61 62 63")
        check_both_themes(page, "long headers")
        page.get_by_label("Header trace").scroll_into_view_if_needed()
        screenshot(page, "long-header")


def test_search_continues_by_itself_and_can_be_stopped(site: Site) -> None:
    """The topic has 108 MB, and one request scans 50 MB."""
    produce(site, "large", [{"key": f"c-{number}", "value": b"x" * 900_000} for number in range(120)])
    with site.page("topics") as page:
        held: list[Route] = []
        page.route(re.compile("cursor="), lambda route: held.append(route))  # noqa: PLW0108 (Playwright needs a function)
        site.console.open(page, "topics/large?filter=key %3D c-1")
        shows(page.locator(".more")).to_contain_text(re.compile(r"Searching. Scanned \d+, \d+ remaining"))
        check_both_themes(page, "a search")
        screenshot(page, "search")
        page.get_by_role("button", name="Stop").click()
        shows(page.get_by_role("progressbar")).to_have_count(0)
        held[0].continue_()
        page.unroute_all()
        page.get_by_role("button", name="Continue search").click()
        page.get_by_text("No more records").wait_for()
        shows(page.locator("tr.row td:nth-child(4)")).to_have_text(["c-1"])


def test_written_record_has_headers_and_a_partition(site: Site) -> None:
    produce(site, "written", [], 3)
    with site.page("topics/written") as page:
        page.get_by_role("button", name="Write…").click()
        page.locator("#form").get_by_label("Partition").fill("2")
        page.get_by_label("Format of the value").select_option("hex")
        page.get_by_label("Value", exact=True).fill("ff0")
        for number, value_format in ((1, "text"), (2, "null")):
            page.get_by_role("button", name="Add header").click()
            page.get_by_label(f"Name of header {number}").fill("trace")
            page.get_by_label(f"Value of header {number}").fill("7f")
            page.get_by_label(f"Format of the header {number}").select_option(value_format)
        submit(page, "Write")
        page.get_by_role("alert").get_by_text("pairs of hex digits").wait_for()
        page.get_by_label("Value", exact=True).fill("ff 00")
        write(page)
        headers = [{"name": "trace", "value": "7f"}, {"name": "trace", "value": None}]
        assert stored(page, "written") == [{"partition": 2, "key": None, "value_base64": "/wA=", "headers": headers}]


def test_resent_record_keeps_the_bytes_that_are_not_edited(site: Site) -> None:
    headers = [("a", b"\xff\0"), ("a", None), ("b", b"x\ry"), ("trace", TRACE)]
    produce(site, "resent", [{"key": b"", "value": "one\r\ntwo", "headers": headers, "partition": 1}], 3)
    with site.page("topics/resent") as page:
        edit_first_record(page)
        write(page)
        edit_first_record(page)
        page.locator("#form").get_by_label("Value", exact=True).fill("one\nthree")
        page.get_by_role("button", name="Remove header 4").click()
        check_both_themes(page, "the resend form")
        screenshot(page, "resend")
        page.set_viewport_size({"width": PHONE[0], "height": PHONE[1]})
        screenshot(page, "resend-phone")
        write(page)
        original, copy, edited = stored(page, "resent")
        assert copy == original
        assert edited == original | {"value": "one\r\nthree", "headers": original["headers"][:3]}


def test_edited_json_is_encoded_as_the_message_of_the_original(site: Site, registry_port: int) -> None:
    def register() -> int:
        credentials = base64.b64encode(f"admin:{ADMIN_PASSWORD}".encode()).decode()
        body = json.dumps({"schema": EVENTS, "schemaType": "PROTOBUF"}).encode()
        headers = {"Content-Type": "application/json", "Authorization": f"Basic {credentials}"}
        url = f"http://127.0.0.1:{registry_port}/subjects/events-value/versions"
        with urllib.request.urlopen(urllib.request.Request(url, body, headers), timeout=30) as response:
            return int(json.load(response)["id"])

    eventually("the registry accepts a schema", register)
    prefix = b"\0" + register().to_bytes(4) + b"\x02\x02"
    produce(site, "events", [{"value": prefix + b"\x08\x01"}])
    with site.page("topics/events") as page:
        edit_first_record(page)
        value = page.locator("#form").get_by_label("Value", exact=True)
        value.fill('{"id": 2}')
        write(page)
        assert stored(page, "events")[1]["value"].encode() == prefix + b"\x08\x02"


def test_dead_letters_are_replayed_as_planned_and_with_the_permissions_of_the_user(site: Site) -> None:
    produce(site, "orders", [], 6)
    origin = [("__connect.errors.topic", "orders")]
    letters: list[Record] = [
        {"key": f"c-{at}", "value": ["paid", "open"][at % 2], "headers": origin} for at in range(5)
    ]
    produce(site, "dlq", letters)
    with site.page("topics/dlq?filter=paid") as page:
        page.get_by_role("button", name="Replay…").click()
        shows(page.locator("#form").get_by_role("button", name="Replay", exact=True)).to_be_disabled()
        submit(page, "Show plan")
        shows(page.get_by_role("region", name="Plan").locator("td")).to_have_text(["orders", "3", "0:0-4"])
        check_both_themes(page, "the replay form")
        screenshot(page, "replay")
        assert stored(page, "orders") == []
        producer = Producer(site.settings)
        producer.produce("dlq", "paid", "after the plan", headers=origin)
        assert producer.flush(60) == 0
        submit(page, "Replay")
        page.get_by_text("Replayed 3 dead letters to orders.").wait_for()
        assert sorted(record["key"] for record in stored(page, "orders")) == ["c-0", "c-2", "c-4"]
    site.add_user("reader")
    acls = [
        admin.AclBinding("TOPIC", name, "LITERAL", "User:reader", "*", "READ", "ALLOW") for name in ("dlq", "orders")
    ]
    for created in site.admin.create_acls(acls).values():
        created.result()
    with site.page("topics/dlq", "reader", PASSWORD) as page:
        page.get_by_role("button", name="record 1 of").click()
        page.get_by_role("button", name="Replay this letter").click()
        submit(page, "Show plan")
        page.get_by_role("alert").get_by_text("cannot write to orders: the user needs WRITE").wait_for()
    own = {"origin": f"http://127.0.0.1:{site.port}", "content_type": "application/json"}
    assert request(site.port, "/api/v1/topics/dlq/records/replay", "POST", **own)[0] in (401, 403)
