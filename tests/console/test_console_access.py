"""The console's pages for ACLs, users, quotas and node settings, its binary record formats and its chart history."""

from __future__ import annotations

import json
import struct
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer, admin
from console_driver import PHONE, check_accessibility, check_both_themes, request, screenshot
from console_site import ADMIN_PASSWORD, PASSWORD, Site, running
from playwright.sync_api import Browser, Page
from playwright.sync_api import expect as shows

from checks import expect
from cluster import eventually

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console", "openssl", "kafka"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture
def secured(binary: Path, browser: Browser, tmp_path: Path) -> Iterator[Site]:
    """A secured node in write mode."""
    settings = {"CHRONIK_ADMIN_PASSWORD": ADMIN_PASSWORD, "CHRONIK_CONSOLE": "write"}
    with running(binary, browser, tmp_path, settings) as site:
        yield site


@pytest.fixture
def unsecured(binary: Path, browser: Browser, tmp_path: Path) -> Iterator[Site]:
    """A node without authentication, in read mode."""
    with running(binary, browser, tmp_path, {"CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "0"}) as site:
        yield site


def submit(page: Page, verb: str) -> None:
    """Submit the open form."""
    page.locator("#form").get_by_role("button", name=verb, exact=True).click()


def post(page: Page, path: str, body: object) -> tuple[int, str]:
    """Send a change from the page's session, and return the status and the body."""
    script = """async ([path, body]) => {
        const response = await fetch(path, {method: "POST", headers: {"Content-Type": "application/json"}, body});
        return [response.status, await response.text()];
    }"""
    status, text = page.evaluate(script, [f"api/v1/{path}", json.dumps(body)])
    return status, text


def test_acls_are_created_and_deleted(secured: Site) -> None:
    with secured.page("acls") as page:
        page.get_by_text("No ACLs yet").wait_for()
        page.get_by_role("button", name="New ACL").click()
        page.get_by_label("Principal").fill(MARKUP)
        page.get_by_label("Permission").select_option("DENY")
        page.get_by_label("Resource name").fill("pay")
        page.get_by_label("with this prefix").check()
        for operation in ("read", "write"):
            page.get_by_label(operation, exact=True).check()
        page.get_by_label("Host").fill("db.example")
        submit(page, "Create")
        page.get_by_role("alert").get_by_text("not host names").wait_for()
        check_accessibility(page, "the ACL form")
        screenshot(page, "acl-form")
        page.get_by_label("Host").fill("10.0.0.7")
        submit(page, "Create")
        shows(page.locator("tbody tr", has_text=MARKUP)).to_have_count(2)
        denied = [f"User:{MARKUP} DENY {operation} TOPIC pay PREFIXED 10.0.0.7" for operation in ("READ", "WRITE")]
        expect("the ACLs", secured.acls(), denied)
        expect("elements made from a name", page.locator("main img").count(), 0)
        check_both_themes(page, "the ACL page")
        screenshot(page, "acls")
        page.locator("tbody tr", has_text="read").get_by_role("button", name="Delete").click()
        submit(page, "Delete ACL")
        shows(page.locator("tbody tr")).to_have_count(1)
        expect("the ACLs", secured.acls(), denied[1:])


def test_changes_without_an_effect_are_refused_or_get_a_warning(secured: Site) -> None:
    acl = {"principal": "spiffe://example.org/shop", "host": "*", "permission": "DENY", "operations": ["READ"]}
    acl |= {"resource_type": "TOPIC", "resource_name": "orders", "pattern_type": "LITERAL"}
    changes: list[tuple[str, Any, int, str]] = [
        ("acls", acl, 409, "User:spiffe://example.org/shop"),
        ("acls/delete", acl, 409, "no such ACL"),
        ("acls", acl | {"principal": "app-*"}, 200, "not a wildcard"),
        ("quotas", {"entity": {"user": "*"}, "values": {"produce": "1MB"}}, 409, "not a wildcard"),
        ("topics", {"topic": "latest", "is_compacted": True}, 200, "Created"),
        ("topics/latest/configs", {"name": "retention.ms", "value": "60000"}, 200, "no effect"),
        ("topics/latest/replicas", {"count": 1}, 200, "already has"),
    ]
    with secured.page("") as page:
        for path, body, status, part in changes:
            response = post(page, path, body)
            assert response[0] == status and part in response[1], (path, response)


def test_ten_thousand_acls_are_paged_and_searched(secured: Site) -> None:
    acls = [admin.AclBinding("TOPIC", f"t{n}", "LITERAL", f"User:u{n:05}", "*", "READ", "ALLOW") for n in range(10_000)]
    for start in range(0, len(acls), 500):
        for future in secured.admin.create_acls(acls[start : start + 500]).values():
            future.result()
    with secured.page("acls") as page:
        page.get_by_text("1 to 100 of 10,000").wait_for()
        page.get_by_role("button", name="Next").click()
        shows(page.locator("tbody tr").first).to_contain_text("User:u00100")
        page.get_by_label("Find ACLs").press_sequentially("U0987 read")
        shows(page.locator("tbody tr")).to_have_count(10)
        shows(page.locator("tbody tr").first).to_contain_text("User:u09870")
        page.set_viewport_size({"width": PHONE[0], "height": PHONE[1]})
        expect("width on a phone", page.evaluate("document.documentElement.scrollWidth"), PHONE[0])
        screenshot(page, "acls-phone")


def test_users_are_created_changed_and_deleted_without_logging_passwords(secured: Site) -> None:
    def enter(password: str, again: str, verb: str) -> None:
        page.get_by_label("Password", exact=True).fill(password)
        page.get_by_label("Repeat the password").fill(again)
        submit(page, verb)

    with secured.page("users") as page:
        page.get_by_role("button", name="New user").click()
        page.get_by_label("Name").fill("..")
        enter(PASSWORD, "mistyped", "Create")
        page.get_by_text("The passwords do not match").wait_for()
        enter(PASSWORD, PASSWORD, "Create")
        page.locator("tbody tr", has_text="SCRAM-SHA-512").wait_for()
        expect("the first password", secured.accepts("..", PASSWORD), True)
        check_accessibility(page, "the user page")
        screenshot(page, "users")
        expect("creating it again", post(page, "users", {"user": "..", "password": "other"})[0], 409)
        assert "24680" not in post(page, "users", {"user": "x", "password": 24680})[1]
        page.get_by_role("button", name="Password…").click()
        enter("the-second-one", "the-second-one", "Change")
        page.get_by_text("Changed the password").wait_for()
        expect("both passwords", [secured.accepts("..", it) for it in (PASSWORD, "the-second-one")], [False, True])
        expect("a wrong confirmation", post(page, "users/delete", {"user": "..", "name": "."})[0], 409)
        page.get_by_role("button", name="Delete…").click()
        page.get_by_label("Name").fill("..")
        submit(page, "Delete user")
        page.get_by_text("No SCRAM users yet").wait_for()
        expect("the users", secured.admin.describe_user_scram_credentials().result(), {})
    log = secured.node.log_path.read_text()
    expect("the log", ("Created user" in log, PASSWORD in log, "the-second-one" in log), (True, False, False))


def test_quotas_are_set_changed_and_deleted(secured: Site) -> None:
    def logged(text: str) -> None:
        eventually(text, lambda: text in secured.node.log_path.read_text())

    with secured.page("quotas") as page:
        page.get_by_role("button", name="New quota").click()
        page.get_by_label("Applies to").select_option("user client_id")
        page.get_by_label("User", exact=True).fill("alice")
        page.get_by_label("default for every client id").check()
        page.get_by_label("Produce").fill("1.5MB")
        page.get_by_label("Request time").fill("50%")
        screenshot(page, "quota-form")
        submit(page, "Set")
        page.locator("tbody tr", has_text="1500 kB/s").wait_for()
        logged("producer_byte_rate of user alice, client-id <default> to 1500000")
        check_accessibility(page, "the quota page")
        screenshot(page, "quotas")
        page.get_by_role("button", name="Change…").click()
        page.get_by_label("Produce").fill("")
        page.get_by_label("Consume").fill("2MiB")
        submit(page, "Set")
        shows(page.locator("tbody td.n:not(:last-child)")).to_have_text(["–", "2 MiB/s", "50%", "–", "–"])
        page.get_by_role("button", name="Delete…").click()
        submit(page, "Delete quotas")
        page.get_by_text("No quotas yet").wait_for()
        logged("Removed the quota request_percentage")


def test_user_without_cluster_permissions_can_neither_see_nor_change_access(secured: Site) -> None:
    secured.add_user("alice")
    acl = {"principal": "alice", "host": "*", "permission": "ALLOW", "operations": ["ALL"]}
    acl |= {"resource_type": "CLUSTER", "resource_name": "kafka-cluster", "pattern_type": "LITERAL"}
    changes: dict[str, Any] = {
        "acls": acl,
        "acls/delete": acl,
        "users": {"user": "bob", "password": "x"},
        "users/password": {"user": "alice", "password": "x"},
        "users/delete": {"user": "alice", "name": "alice"},
        "quotas": {"entity": {"user": "alice"}, "values": {"producer_byte_rate": None}},
    }
    with secured.page("", "alice", PASSWORD) as page:
        for path, permission in (("acls", "DESCRIBE"), ("users", "DESCRIBE"), ("quotas", "DESCRIBE_CONFIGS")):
            secured.console.open(page, path)
            page.get_by_role("alert").get_by_text(f"{path}: this requires the {permission} permission").wait_for()
            expect(f"{path} without a login", request(secured.port, f"/api/v1/{path}")[0], 401)
        screenshot(page, "not-permitted")
        secured.console.open(page, "nodes/1")
        page.get_by_role("alert").get_by_text("CLUSTER_AUTHORIZATION_FAILED").wait_for()
        expect(
            "changes", {path: post(page, path, body)[0] for path, body in changes.items()}, dict.fromkeys(changes, 403)
        )
    expect("the ACLs", secured.acls(), [])


def test_read_mode_without_an_authorizer_explains_itself_and_changes_nothing(unsecured: Site) -> None:
    unsecured.add_user("alice")
    with unsecured.console.page("acls") as page:
        page.get_by_text("This cluster has no authorizer").wait_for()
        screenshot(page, "no-authorizer")
        page.get_by_role("link", name="Users").click()
        page.locator("tbody tr", has_text="alice").wait_for()
        expect("buttons", page.locator("main button").all_inner_texts(), ["Refresh"])
        assert post(page, "users/delete", {"user": "alice", "name": "alice"})[0] in {403, 405}
        unsecured.console.errors.clear()
    expect("the users", list(unsecured.admin.describe_user_scram_credentials().result()), ["alice"])


def test_node_page_shows_its_settings(unsecured: Site) -> None:
    with unsecured.console.page("nodes") as page:
        page.get_by_role("link", name="Node 1").click()
        page.locator("tr", has_text="group.initial.rebalance.delay.ms").get_by_text("static config").wait_for()
        check_accessibility(page, "the node page")
        screenshot(page, "node")
        page.get_by_label("Find a setting").fill("NUM.PARTITIONS")
        shows(page.get_by_role("region", name="Settings").locator("td").first).to_contain_text("num.partitions")


def test_binary_keys_and_values_are_shown_as_integers_hex_or_schema_ids(unsecured: Site) -> None:
    producer = Producer(unsecured.settings)
    for key, value in (
        (struct.pack(">q", 65), b"\0\0\0\0\x07\x06abc\xf0\x01"),
        (struct.pack(">q", -(2**63) + 1), b'\0\0\0\x01\x00{"a":1}'),
        (struct.pack(">i", 7), struct.pack(">d", 1.5)),
        (b"text", b"a\tb\x01\x02\x03"),
    ):
        producer.produce("binary", value, key, partition=0)
    expect("unsent records", producer.flush(60), 0)
    with unsecured.console.page("topics/binary?from=start") as page:
        keys, values = (page.locator(f"tr.row td:nth-child({column})") for column in (4, 5))
        shows(keys).to_have_text(["65 int64", "-9223372036854775807 int64", "7 int32", "text"])
        automatic = [
            "schema 7 06616263f001",
            'schema 256 {"a":1}',
            "4609434218613702656 int64",
            "6 B binary 610962010203",
        ]
        shows(values).to_have_text(automatic)
        page.get_by_role("button", name="record 1 of").click()
        shows(page.locator("pre")).to_have_text('{\n  "a": 1\n}')
        shows(page.locator("dt:text('Schema id') + dd")).to_have_text("256")
        screenshot(page, "binary")
        page.get_by_label("Format of keys").select_option("hex")
        page.get_by_label("Format of values").select_option("float")
        page.reload()
        shows(keys).to_have_text(["0000000000000041", "8000000000000001", "00000007", "74657874"])
        shows(values.nth(2)).to_have_text("1.5")


def test_long_client_id_does_not_wrap_the_topic(unsecured: Site) -> None:
    producer = Producer(unsecured.settings)
    producer.produce("payments", b"x")
    expect("unsent records", producer.flush(60), 0)
    client_id = "consumer-payments-reconciliation-service-7f9c6d8b5-x2k"
    consumer = Consumer(unsecured.settings | {"group.id": "g", "client.id": client_id, "auto.offset.reset": "earliest"})
    consumer.subscribe(["payments"])
    eventually("the consumer reads", lambda: consumer.poll(0.5) is not None)
    with unsecured.console.page("groups/g") as page:
        partitions = page.get_by_role("region", name="Partitions")
        partitions.get_by_title(client_id).first.wait_for()
        topic = partitions.get_by_role("link", name="payments").first
        expect("lines of the topic", topic.evaluate("(link) => link.getClientRects().length"), 1)
        expect("hidden width", partitions.evaluate("(it) => it.scrollWidth - it.clientWidth"), 0)
        screenshot(page, "long-client-id")
    consumer.close()


def test_trim_by_time_keeps_newer_records_behind_an_open_transaction(secured: Site) -> None:
    producer = Producer(secured.settings | {"transactional.id": "open"})
    producer.init_transactions(120)
    producer.begin_transaction()
    producer.produce("recent", b"x", partition=0)
    expect("unsent records", producer.flush(60), 0)
    with secured.page("") as page:
        response = post(page, "topics/recent/trim", {"name": "recent", "before": "1h"})
    done = "recent has no records before that position; nothing was changed."
    expect("the response", response, (200, f'{{"done":"{done}"}}'))


@pytest.mark.long
def test_charts_have_history_from_before_the_first_login(secured: Site) -> None:
    """Takes a minute, because the node samples every 30 s."""
    secured.add_user("alice")
    acl = admin.AclBinding("TOPIC", "shop", "LITERAL", "User:alice", "*", "DESCRIBE", "ALLOW")
    secured.admin.create_acls([acl])[acl].result()
    producer = Producer(secured.settings)
    for _ in range(65):
        producer.produce("shop", b"x")
        producer.produce("vault", b"x")
        time.sleep(1)
    with secured.page("", "alice", PASSWORD) as page:
        page.locator(".legend", has_text="shop: ").wait_for()
        plots = page.evaluate("fetch('api/v1/overview').then((it) => it.json())")["plots"]
        screenshot(page, "history")
    assert plots["at"][-1] - plots["at"][0] >= 30_000, plots["at"]
    assert all(plots["records_in"][0]["values"][1:3]), plots["records_in"]
    expect("the lines", ([line["name"] for line in plots["records_in"]], plots["log_bytes"]), (["shop"], []))
