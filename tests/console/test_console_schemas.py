"""The console decodes records with a schema registry, and shows its subjects."""

from __future__ import annotations

import json
import re
import struct
import subprocess
import urllib.request
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

import pytest
from confluent_kafka import Producer, admin
from console_driver import PHONE, Console, check_both_themes, request, screenshot
from console_site import ADMIN_PASSWORD, PASSWORD, Site, running
from playwright.sync_api import Browser, Locator, Page
from playwright.sync_api import expect as shows
from ports import free_port

from checks import expect
from cluster import eventually

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

MARKUP = "<img src=x onerror=alert(1)>/?#%"
# A double cannot hold this number.
BIG = 2**60 + 1
BIG_ZIGZAG = bytes.fromhex("828080808080808020")
ID = {"name": "id", "type": "long"}
NOTE = {"name": "note", "type": "string", "default": MARKUP}
MONEY = {"name": "money.proto", "subject": "money", "version": 1}


def order(*fields: object) -> str:
    return json.dumps({"type": "record", "name": "Order", "fields": fields})


def frame(schema_id: int, payload: bytes) -> bytes:
    return struct.pack(">bi", 0, schema_id) + payload


def register(url: str, subject: str, schema: str, **members: object) -> int:
    body, headers = json.dumps({"schema": schema} | members).encode(), {"Content-Type": "application/json"}
    target = f"{url}/subjects/{quote(subject, safe='')}/versions"
    with urllib.request.urlopen(urllib.request.Request(target, body, headers), timeout=30) as response:
        return int(json.load(response)["id"])


def produce(site: Site, topic: str, *values: bytes, key: bytes | None = None) -> None:
    producer = Producer(site.settings)
    for value in values:
        producer.produce(topic, value, key, partition=0)
    expect("unsent records", producer.flush(60), 0)
    eventually("the topic is listed", lambda: topic in site.admin.list_topics(timeout=5).topics)


def values(page: Page) -> Locator:
    return page.locator("tr.row td:nth-child(5)")


def subjects(page: Page) -> Locator:
    return page.get_by_role("region", name="Subjects").get_by_role("link")


@dataclass
class Registry:
    """A node with a registry, and the id of the first schema of `orders-value`."""

    site: Site
    url: str
    order_id: int


@pytest.fixture(scope="module")
def registry(binary: Path, browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Registry]:
    port = free_port()
    url, settings = f"http://127.0.0.1:{port}", {"CHRONIK_SCHEMA_REGISTRY_PORT": str(port), "CHRONIK_CONSOLE": "write"}
    with running(binary, browser, tmp_path_factory.mktemp("schemas"), settings) as site:
        eventually("the registry accepts a schema", lambda: register(url, MARKUP, '"int"') > 0)
        avro = register(url, "orders-value", order(ID))
        register(url, "orders-value", order(ID, NOTE))
        register(url, "money", 'syntax = "proto3"; message Money { string unit = 1; }', schemaType="PROTOBUF")
        payment = 'syntax = "proto3"; import "money.proto"; message Payment { Money money = 1; }'
        protobuf = register(url, "payments-value", payment, schemaType="PROTOBUF", references=[MONEY])
        plain = register(url, "prices-value", '{"type":"object"}', schemaType="JSON")
        records = [frame(avro, BIG_ZIGZAG), frame(protobuf, b"\0\x0a\x05\x0a\x03EUR"), frame(plain, b'{"price":1.10}')]
        key = frame(register(url, "mixed-key", '"string"'), b"\x06c-1")
        produce(site, "mixed", *records, frame(avro, b"\x80"), frame(999, b"\x02"), key=key)
        produce(site, "orders", frame(avro, b"\x02"))
        yield Registry(site, url, avro)


def test_three_formats_are_decoded_filtered_and_linked(registry: Registry) -> None:
    with registry.site.console.page("topics/mixed?from=start") as page:
        avro = f'Avro {registry.order_id} {{"id":{BIG}}}'
        shows(values(page).nth(0)).to_have_text(avro)
        shows(values(page).nth(1)).to_have_text(re.compile(r'Protobuf \d+ {"money":{"unit":"EUR"}}'))
        shows(values(page).nth(2)).to_have_text(re.compile(r'JSON Schema \d+ {"price":1\.10}'))
        shows(page.locator("tr.row td:nth-child(4)").first).to_contain_text('"c-1"')
        page.get_by_role("button", name="record 0 of").click()
        shows(page.locator("pre")).to_have_text(f'{{\n  "id": {BIG}\n}}')
        check_both_themes(page, "decoded records")
        screenshot(page, "decoded")
        page.get_by_role("link", name="hex", exact=True).click()
        shows(page.locator("pre")).to_contain_text(BIG_ZIGZAG.hex(" "))
        page.get_by_label("Filter").fill(f"key:c-1 $.id = {BIG}")
        page.keyboard.press("Enter")
        shows(values(page)).to_have_text([avro])
        values(page).get_by_role("link").click()
        page.get_by_role("link", name="orders-value, version 1").click()
        shows(page.get_by_role("region", name="Schema")).not_to_contain_text("note")
    download = request(registry.site.port, "/api/v1/topics/mixed/records/0/0/value/decoded")
    expect("the decoded download", download[2], f'{{"id":{BIG}}}')


def test_undecodable_values_are_shown_raw_with_the_reason(registry: Registry) -> None:
    """Case 28: a payload is truncated, or its id is unknown."""
    with registry.site.console.page("topics/mixed?from=3") as page:
        shows(values(page)).to_have_text([f"▲ schema {registry.order_id} 80", "▲ schema 999 02"])
        for offset, reason in ((3, "it does not match schema"), (4, "the registry has no schema 999")):
            page.get_by_role("button", name=f"record {offset} of").click()
            page.get_by_text(f"Not decoded: {reason}").wait_for()


def test_written_json_is_encoded_with_the_latest_schema(registry: Registry) -> None:
    site = registry.site
    with site.console.page() as page:
        page.goto(re.findall(r"http://\S+key=\w+", site.node.log_path.read_text())[0].replace("localhost", "127.0.0.1"))
        with page.expect_response(re.compile("schemas")):
            site.console.open(page, "topics/orders")
        values(page).first.wait_for()
        page.get_by_role("button", name="Write…").click()
        shows(page.get_by_label("Encode this JSON")).to_be_checked()
        page.locator("textarea").fill('{"id": "x"}')
        page.get_by_role("button", name="Write", exact=True).click()
        page.get_by_role("alert").get_by_text("cannot encode the value with the latest schema").wait_for()
        site.console.errors.clear()
        page.locator("textarea").fill(f'{{"id": {BIG}, "note": "new"}}')
        page.get_by_role("button", name="Write", exact=True).click()
        shows(values(page).first).to_contain_text(f'{{"id":{BIG},"note":"new"}}')


def test_subject_shows_its_topic_differences_and_references(registry: Registry) -> None:
    console = registry.site.console
    with console.page("topics/orders/schemas") as page:
        shows(page.locator("tbody td")).to_have_text(
            ["orders-value", "Avro", "2", re.compile(r"\d"), "BACKWARDdefault"]
        )
        subjects(page).click()
        shows(page.get_by_role("region", name="Schema")).to_contain_text(MARKUP)
        shows(page.get_by_role("link", name="orders", exact=True)).to_have_attribute("href", "#/topics/orders")
        page.get_by_label("Compare with").select_option("1")
        page.reload()
        shows(page.locator(".added", has_text='"name": "note"')).to_have_count(1)
        shows(page.locator(".removed")).to_have_count(0)
        check_both_themes(page, "differences")
        screenshot(page, "differences")
        console.open(page, "schemas/money")
        page.get_by_role("link", name="payments-value, version 1").click()
        page.get_by_role("link", name="money, version 1").wait_for()
        check_both_themes(page, "a subject")


def test_subjects_are_paged_searched_and_stay_text(registry: Registry) -> None:
    for number in range(55):
        register(registry.url, f"many-{number:02}", '"int"')
    with registry.site.console.page("schemas", size=PHONE) as page:
        shows(subjects(page)).to_have_count(50)
        page.get_by_text("managed by this cluster").wait_for()
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        check_both_themes(page, "subjects")
        screenshot(page, "subjects")
        page.get_by_label("Find subjects").fill("MANY")
        page.get_by_text("1 to 50 of 55").wait_for()
        page.get_by_role("button", name="Next").click()
        shows(subjects(page)).to_have_text([f"many-{number}" for number in range(50, 55)])
        page.get_by_label("Find subjects").fill("onerror")
        shows(subjects(page)).to_have_text([MARKUP])
        subjects(page).click()
        shows(page.get_by_role("region", name="Schema")).to_have_text('"int"')
        shows(page.locator("main h1")).to_have_text(MARKUP)


def test_external_registry_is_filtered_by_topic_acls(
    registry: Registry, binary: Path, browser: Browser, tmp_path: Path
) -> None:
    url = registry.url.replace("//", "//reader:hidden-password@")
    settings = {"CHRONIK_ADMIN_PASSWORD": ADMIN_PASSWORD, "CHRONIK_CONSOLE_SCHEMA_REGISTRY_URL": url}
    with running(binary, browser, tmp_path, settings) as site:
        produce(site, "orders", frame(registry.order_id, BIG_ZIGZAG))
        produce(site, "prices", b"x")
        site.add_user("alice")
        acl = admin.AclBinding("TOPIC", "orders", "LITERAL", "User:alice", "*", "READ", "ALLOW")
        site.admin.create_acls([acl])[acl].result()
        with site.page("schemas", "alice", PASSWORD) as page:
            shows(subjects(page)).to_have_text(["orders-value"])
            site.console.open(page, "schemas/prices-value")
            page.get_by_text("Not permitted").wait_for()
            site.console.open(page, "topics/orders")
            shows(values(page)).to_contain_text([str(BIG)])
        with site.page("schemas?find=prices") as page:
            shows(subjects(page)).to_have_text(["prices-value"])
            page.get_by_text(f"External registry at {registry.url}.").wait_for()
        assert "hidden-password" not in site.node.log_path.read_text()


def test_cluster_without_a_registry_explains_it_and_a_standalone_console_uses_another(
    registry: Registry, binary: Path, browser: Browser, tmp_path: Path
) -> None:
    with running(binary, browser, tmp_path, {}) as site:
        produce(site, "orders", frame(registry.order_id, b"\x02"))
        with site.console.page("schemas") as page:
            page.get_by_text("This cluster has no schema registry").wait_for()
            check_both_themes(page, "no registry")
            site.console.open(page, "topics/orders")
            shows(values(page)).to_have_text([f"schema {registry.order_id} 02"])
        port = free_port()
        options = ["-b", site.node.bootstrap, "--port", str(port), "--schema-registry", registry.url]
        with subprocess.Popen([binary, "console", *options]) as process:
            try:
                eventually("the console listens", lambda: request(port, "/")[0] == 200)
                with Console(browser, f"http://127.0.0.1:{port}/").page("topics/orders") as page:
                    shows(values(page)).to_have_text([f'Avro {registry.order_id} {{"id":1}}'])
            finally:
                process.kill()


def test_unreachable_registry_is_reported_and_fails_a_filtered_download(
    binary: Path, browser: Browser, tmp_path: Path
) -> None:
    settings = {"CHRONIK_CONSOLE_SCHEMA_REGISTRY_URL": f"http://reader:hidden-password@127.0.0.1:{free_port()}"}
    with running(binary, browser, tmp_path, settings) as site:
        produce(site, "orders", frame(1, b"\x02"))
        with site.console.page("topics/orders?filter=id") as page:
            page.get_by_text("filtered and shown as raw bytes").wait_for()
        for path, expected in (("topics/orders/records?filter=id&save=1", 409), ("schemas", 503)):
            status, _, body = request(site.port, f"/api/v1/{path}")
            expect(path, (status, "is unreachable" in body, "hidden-password" in body), (expected, True, False))
