"""The console's pages in Chromium, on a three-node cluster with a demo workload.

Set `CONSOLE_SCREENSHOTS` to a directory to save a screenshot of each page in both themes.

The tests use one theme, or both with `--long`.
"""

from __future__ import annotations

import contextlib
import http.client
import http.server
import json
import os
import re
import signal
import subprocess
import threading
import time
import urllib.parse
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer
from console_driver import (
    PHONE,
    SCREENSHOTS,
    ZONE,
    Console,
    check_accessibility,
    check_both_themes,
    request,
    screenshot,
)
from consumers import closing_consumer
from playwright.sync_api import Browser, Page
from ports import free_ports

import log_messages
import wire
from checks import expect
from cluster import Cluster, catch_up, eventually
from scene import LARGE_NUMBER, LARGE_VALUE_BYTES, Scene

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console", "openssl", "kafka"),
    pytest.mark.heavy,
    pytest.mark.failure_detection,
    pytest.mark.chronik_only,
]

PAGES = {
    "overview": "",
    "topics": "topics",
    "messages": "topics/orders",
    "partitions": "topics/orders/partitions",
    "readers": "topics/orders/groups",
    "settings": "topics/orders/settings",
    "groups": "groups",
    "group": "groups/billing",
    "tables": "tables",
    "table": "topics/orders/table",
    "nodes": "nodes",
    "events": "events",
    "nothing": "nothing",
}


def column(page: Page, number: int) -> list[str]:
    """Return the texts in one column of the record table."""
    return page.locator(f"tr.row td:nth-child({number})").all_inner_texts()


@pytest.fixture(scope="module")
def shared_cluster(binary: Path) -> Iterator[Cluster]:
    """Three nodes with a console each. The second is in write mode."""
    with Cluster(binary) as cluster:
        for node, port in zip(cluster.nodes, free_ports(3), strict=True):
            node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_HTTP_BIND": "127.0.0.1"}
        cluster.nodes[1].settings["CHRONIK_CONSOLE"] = "write"
        cluster.start()
        yield cluster


@pytest.fixture(scope="module")
def scene(shared_cluster: Cluster, is_long: bool) -> Iterator[Scene]:
    """The demo workload."""
    with Scene(shared_cluster.bootstrap, 40 if is_long else 10) as scene:
        yield scene
        # Without a quorum, the workload's clients would stop only after their timeouts.
        spawn_killed_nodes(shared_cluster)


@pytest.fixture
def cluster(shared_cluster: Cluster, scene: Scene) -> Cluster:
    """The cluster under its workload. Nodes that an earlier test killed are restarted."""
    if spawn_killed_nodes(shared_cluster):
        shared_cluster.wait_until_ready()
    return shared_cluster


@pytest.fixture
def port(cluster: Cluster) -> int:
    """The HTTP port of the first node."""
    return int(cluster.nodes[0].settings["CHRONIK_HTTP_PORT"])


@pytest.fixture
def console(browser: Browser, port: int) -> Console:
    """The console of the first node."""
    return Console(browser, f"http://127.0.0.1:{port}/")


def spawn_killed_nodes(cluster: Cluster) -> bool:
    """Start the nodes that a test killed, and return whether there were any."""
    killed = [node for node in cluster.nodes if node.process and node.process.poll() == -signal.SIGKILL]
    for node in killed:
        node.spawn()
    return bool(killed)


def api(port: int, path: str) -> Any:
    """GET a path of the console's API, and return the JSON response."""
    status, _, body = request(port, f"/api/v1/{path}")
    expect(f"status of {path}", (status, body if status != 200 else ""), (200, ""))
    return json.loads(body)


def test_cross_origin_requests_are_rejected(port: int) -> None:
    """Other web pages must not be able to read a console on loopback through the browser."""
    status, headers, _ = request(port, "/", accept="text/html")
    policy = headers["Content-Security-Policy"]
    expect("policy", (status, "default-src 'self'" in policy, "unsafe" in policy), (200, True, False))
    overview = "/api/v1/overview"
    for expected, name, value in [
        (200, "sec_fetch_site", "same-origin"),
        (403, "sec_fetch_site", "cross-site"),
        (403, "sec_fetch_site", "same-site"),
        (403, "origin", "http://evil.example"),
        (403, "origin", "null"),
        (403, "host", f"evil.example:{port}"),
        (200, "host", f"localhost:{port}"),
    ]:
        status, headers, body = request(port, overview, **{name: value})
        expect(f"{name}: {value}", (status, "error" in json.loads(body)), (expected, expected != 200))
        expect("CORS header", headers["Access-Control-Allow-Origin"], None)
    expect("a change", request(port, overview, "POST")[0], 405)
    expect("a path outside the console", request(port, "/../Cargo.toml")[0], 404)


@pytest.mark.parametrize("theme", ["light", "dark"])
def test_every_page_is_accessible(console: Console, is_long: bool, theme: str) -> None:
    """Includes an expanded record. The default run checks half of the pages in each theme."""
    pages = list(PAGES.items())
    with console.page(theme=theme) as page:
        for name, path in pages if is_long or SCREENSHOTS else pages[0 if theme == "light" else 1 :: 2]:
            console.open(page, path)
            if name == "messages":
                page.locator("tbody tr button").first.click()
                page.get_by_text("Show as").wait_for()
            if name == "settings":
                page.get_by_text("retention.ms", exact=True).first.wait_for()
            check_accessibility(page, f"{name} in {theme}")
            screenshot(page, f"{name}-{theme}")


def test_every_page_fits_a_phone(console: Console) -> None:
    """Only tables may scroll horizontally."""
    with console.page(theme="dark", size=PHONE) as page:
        for name, path in PAGES.items():
            console.open(page, path)
            if name == "messages":
                page.locator("tbody tr").first.wait_for()
            wide = page.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth")
            expect(f"{name}: pixels beyond the edge", wide, 0)
            screenshot(page, f"{name}-phone")


def test_large_numbers_null_empty_binary_and_long_values_are_exact(console: Console, scene: Scene) -> None:
    exact = f'{{"id":{LARGE_NUMBER},"text":"a,b: {{}}"}}'
    for key, value in [
        ("exact", exact),
        ("tombstone", None),
        ("empty", ""),
        ("word", "null"),
        ("binary", b"\xff\x00"),
    ]:
        scene.send("kinds", key, value, partition=0)
    scene.send("kinds", "long", "x" * LARGE_VALUE_BYTES, partition=0)
    scene.producer.flush()
    with console.page("topics/kinds") as page:
        rows = page.locator("tbody tr.row")
        # The heading appears before the records do.
        rows.nth(5).wait_for()
        shown = {row.locator("td").nth(3).inner_text(): row.locator("td").nth(4).inner_text() for row in rows.all()}
        expected = {
            "exact": exact,
            "tombstone": "null",
            "empty": "empty",
            "word": "null",
            "binary": "2 B binary ff00",
        }
        expect("values", {key: shown[key] for key in expected}, expected)
        kinds = {
            key: page.locator("tr.row", has_text=key).locator("td").nth(4).locator(".kind").count()
            for key in ("tombstone", "word")
        }
        expect("a null value and the string null", kinds, {"tombstone": 1, "word": 0})
        page.get_by_role("button", name=re.compile("record 0 of")).click()
        formatted = f'{{\n  "id": {LARGE_NUMBER},\n  "text": "a,b: {{}}"\n}}'
        expect("formatted JSON", page.locator("pre").first.inner_text(), formatted)
        page.get_by_role("button", name=re.compile("record 5 of")).click()
        with page.expect_download() as download:
            page.get_by_role("link", name="download", exact=True).first.click()
        expect(
            "file",
            (download.value.suggested_filename, download.value.path().stat().st_size),
            ("kinds-0-5.value", LARGE_VALUE_BYTES),
        )


def test_records_are_selected_by_offset_time_partition_and_filter(console: Console, port: int) -> None:
    first = api(port, "topics/orders/records?from=start&limit=1")["records"][0]
    expect("the first offset", first["offset"], 0)
    with console.page("topics/orders?x") as page:
        page.get_by_label("Start position").select_option("time")
        page.get_by_label("Time, UTC").fill("1d")
        page.keyboard.press("Enter")
        page.get_by_role("button", name=re.compile("record 0 of")).first.wait_for()
        page.get_by_label("Start position").select_option("offset")
        page.get_by_label("Offset", exact=True).fill("7")
        page.keyboard.press("Enter")
        page.get_by_role("button", name=re.compile("record 7 of")).first.wait_for()
        page.get_by_label("Partition", exact=True).select_option("2")
        eventually("one partition", lambda: set(column(page, 2)) == {"2"})
        page.get_by_label("Filter", exact=True).fill('$.state = "paid" key:c-4')
        page.keyboard.press("Enter")
        eventually("only paid orders", lambda: {"paid" in value for value in column(page, 5)} == {True})
        address = page.url
    with console.page(address.split("#/")[1]) as page:
        expect("the URL keeps the filter", "paid" in page.locator("tr.row").first.inner_text(), True)
        page.get_by_label("Filter", exact=True).fill("$.state")
        page.keyboard.press("Enter")
        page.get_by_role("alert").get_by_text("needs an operator").wait_for()
        # The browser logs each rejected request as an error.
        console.errors.clear()


def test_record_pagination_has_no_gaps_or_duplicates(port: int) -> None:
    cursor, seen = "", []
    while True:
        page = api(port, f"topics/payments/records?limit=37&cursor={cursor}")
        seen += [(record["partition"], record["offset"]) for record in page["records"]]
        cursor = urllib.parse.quote(str(page["cursor"]))
        if page["is_end"]:
            break
    expect("records", (len(seen), len(set(seen))), (300, 300))


def test_search_results_are_exported_and_can_be_produced_again(cluster: Cluster, port: int) -> None:
    """The export has one complete record per line, oldest first."""
    path = "/api/v1/topics/orders/records?from=start&partition=1&limit=20&save=1&filter=paid"
    status, headers, body = request(port, path)
    expect("file", (status, headers["Content-Disposition"]), (200, 'attachment; filename="orders.jsonl"'))
    records = [json.loads(line) for line in body.splitlines()]
    offsets = [record["offset"] for record in records]
    expect("records", (len(records), offsets == sorted(offsets)), (20, True))
    expect("values", {json.loads(record["value"])["state"] for record in records}, {"paid"})
    node = cluster.nodes[0]
    for words in ("topic create copy -p 6", "produce copy --format json"):
        command = [str(node.binary), *words.split(), "-b", node.bootstrap]
        subprocess.run(command, input=body, text=True, check=True, capture_output=True)
        cluster.catch_up()
    copied = request(port, "/api/v1/topics/copy/records?from=start&save=1")[2]

    def contents(lines: str) -> list[tuple[str, str, str]]:
        return sorted((one["time"], one["key"], one["value"]) for one in map(json.loads, lines.splitlines()))

    expect("the copy", contents(copied), contents(body))


def test_committed_offset_links_to_its_record(console: Console) -> None:
    with console.page("groups/billing") as page:
        page.get_by_text("It has no members. Start its consumers").wait_for()
        link = page.get_by_title("Show the next record to be consumed").first
        offset = link.inner_text().replace(",", "")
        link.click()
        page.get_by_role("button", name=re.compile(f"record {offset} of partition 0")).wait_for()
        page.get_by_text("Show as").wait_for()


def test_follow_mode_shows_new_records(console: Console, scene: Scene) -> None:
    with console.page("topics/kinds") as page:
        page.get_by_role("button", name="Follow").click()
        began = time.monotonic()
        scene.send("kinds", "live", "seen as it comes")
        scene.producer.flush()
        page.get_by_text("seen as it comes").wait_for()
        print(f"# a record was seen after {time.monotonic() - began:.1f} s", flush=True)


def test_markup_in_names_and_values_is_shown_as_text(console: Console, scene: Scene) -> None:
    evil = "<img src=x onerror=document.title='evil'>"
    scene.send("kinds", evil, f'{{"a": "{evil}"}}', headers=[(evil, evil.encode())])
    scene.producer.flush()
    scene.leave_behind(evil)
    with console.page("topics/kinds") as page:
        page.locator("tr.row button").first.click()
        page.get_by_text("Show as").wait_for()
        expect("images", page.locator("img").count(), 0)
        console.open(page, "groups")
        page.get_by_role("link", name=evil).click()
        page.get_by_role("heading", name=evil).wait_for()
        expect("images and title", (page.locator("img").count(), page.title()), (0, f"{evil} · Chronik"))


@pytest.mark.default(normal="console")
def test_keyboard_alone_navigates_from_the_overview_to_a_record(console: Console) -> None:
    with console.page() as page:
        for key in "gt":
            page.keyboard.press(key)
        page.get_by_role("heading", name="Topics").wait_for()
        page.keyboard.press("/")
        page.keyboard.type("order")
        eventually("one topic is left", lambda: page.locator("tbody tr").count() == 1)
        for key in ("Escape", "j", "Enter"):
            page.keyboard.press(key)
        page.locator("tr.row").first.wait_for()
        for key in ("j", "Enter"):
            page.keyboard.press(key)
        page.get_by_text("Show as").wait_for()
        page.keyboard.press("z")
        page.keyboard.press("?")
        page.get_by_role("dialog").wait_for()


def test_console_works_under_a_proxy_path_without_configuration(browser: Browser, port: int) -> None:

    class Proxy(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if not self.path.startswith("/some/path/"):
                self.send_error(404)
                return
            upstream = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
            upstream.request(
                "GET", self.path.removeprefix("/some/path"), headers={"accept": self.headers["accept"] or ""}
            )
            response = upstream.getresponse()
            self.send_response(response.status)
            self.send_header("Content-Type", response.headers["Content-Type"])
            self.end_headers()
            # The browser closes the event stream when it leaves a page.
            with contextlib.suppress(ConnectionError):
                while chunk := response.read1(65536):
                    self.wfile.write(chunk)
                    self.wfile.flush()

        def log_message(self, *_: object) -> None:
            """Suppress the access log."""

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        console = Console(browser, f"http://127.0.0.1:{server.server_port}/some/path/")
        with console.page("topics/orders") as page:
            page.locator("tr.row").first.wait_for()
            page.get_by_text("live, via node 1").wait_for()
    finally:
        server.shutdown()


def test_topic_list_shows_consuming_groups_and_bounds(console: Console, port: int) -> None:
    """A topic lists exactly its groups, including empty ones. A compacted topic's record count is an upper bound."""
    with console.page("topics") as page:
        page.locator("tr", has_text="orders").get_by_text(re.compile(r"billing [1-9][\d,]+")).wait_for()
        eventually("one bound", lambda: page.get_by_text("≤").all_inner_texts() == ["≤ 300"])
    eventually("readers", lambda: [one["group"] for one in api(port, "topics/clicks")["groups"]] == ["search"])


def test_lag_of_an_empty_group_updates_without_a_reload(console: Console) -> None:
    with console.page("groups/billing") as page:
        sentence = page.get_by_text("The lag is")
        first = sentence.inner_text()
        eventually("another lag", lambda: sentence.inner_text() != first)


def test_entered_and_displayed_times_use_the_same_zone(console: Console, cluster: Cluster, scene: Scene) -> None:
    """No records are requested until a time is entered."""
    with cluster.nodes[0].connect() as connection:
        expect("topic", wire.create_topic(connection, "hours", configs={"retention.ms": "-1"}), 0)
    new_year_s = 1_577_836_800
    for hour in range(24):
        scene.send("hours", None, f"hour {hour}", timestamp=(new_year_s + 3_600 * hour) * 1_000)
    scene.producer.flush()
    with console.page("topics/hours") as page:
        page.get_by_text("hour 23").wait_for()
        requested: list[str] = []
        page.on("request", lambda sent: requested.append(sent.url))
        page.keyboard.press("z")
        page.get_by_role("columnheader", name=ZONE).wait_for()
        page.get_by_label("Start position").select_option("time")
        page.get_by_label(f"Time, {ZONE}").fill("2020-01-01T12:00")
        page.keyboard.press("Enter")
        eventually("the first record", lambda: column(page, 5)[:1] == ["hour 3"])
        expect("its time", column(page, 1)[0], "2020-01-01 12:00:00.000")
        expect("requests for records", {"from=2020-01-01T03" in url for url in requested if "/records" in url}, {True})


@pytest.mark.long
def test_large_records_are_truncated_and_can_be_downloaded(console: Console, cluster: Cluster, port: int) -> None:
    count, value = 30, "x" * 5_000_000
    with cluster.nodes[0].connect() as connection:
        expect("topic", wire.create_topic(connection, "large", configs={"max.message.bytes": "6000000"}), 0)
    producer = Producer({"bootstrap.servers": cluster.bootstrap, "message.max.bytes": 6_000_000})
    for _ in range(count):
        producer.produce("large", value)
        producer.flush()
    with console.page("topics/large") as page:
        page.locator("tr.row button").first.click()
        page.get_by_text("The value is truncated. Its full size is 5.0 MB").wait_for()
    expect("a small list", len(json.dumps(api(port, "topics/large/records"))) < count * 5_000, True)
    for offset in range(count):
        expect("download", request(port, f"/api/v1/topics/large/records/0/{offset}/value")[2] == value, True)


@pytest.mark.parametrize(("text", "count"), [("$.order = 10", 1), ("$.order = 5+5", 0), ("1==1", 0), ("eval(1)", 0)])
def test_filter_is_not_evaluated_as_code(port: int, text: str, count: int) -> None:
    """An expression that would be true as a script is plain text, which no record contains."""
    found = api(port, f"topics/payments/records?filter={urllib.parse.quote(text)}")
    expect(text, len(found["records"]), count)


@contextlib.contextmanager
def reset_form(browser: Browser, cluster: Cluster, group: str) -> Iterator[Page]:
    """Open the form that resets a group to the start, on the node in write mode."""
    url, key = re.findall(r"(http://localhost:\d+/)(\?key=\w+)", cluster.nodes[1].log())[-1]
    console = Console(browser, url + key)
    with console.page(f"groups/{group}") as page:
        page.get_by_role("button", name="Reset…").click()
        page.get_by_label("To, UTC").fill("start")
        yield page
        # The browser logs each rejected request as an error.
        console.errors.clear()


def test_reset_of_an_active_group_is_rejected_and_names_its_members(
    browser: Browser, cluster: Cluster, port: int
) -> None:
    eventually("a member", lambda: api(port, "groups/search")["members"])
    with reset_form(browser, cluster, "search") as page:
        page.get_by_role("alert").get_by_text("stop its consumers first: search-1").wait_for()
        expect("the button without a plan", page.get_by_role("button", name="Reset", exact=True).is_enabled(), False)
        check_both_themes(page, "a form with an error")
        expect("success messages", page.get_by_text(log_messages.GROUP_RESET.format(group="search")).count(), 0)


def test_group_page_shows_the_cause_of_a_rebalance(console: Console) -> None:
    with console.page("groups/search") as page:
        page.get_by_text(re.compile(r"preparing to rebalance: member search-1\S* joined")).first.wait_for()


def test_events_page_requests_each_partitions_changes_only_on_demand(console: Console) -> None:
    with console.page("events") as page:
        details = page.get_by_label("each partition's changes")
        with page.expect_response(re.compile(r"/api/v1/events\?$")):
            details.check()
        page.get_by_text("chronik events --details").wait_for()
        with page.expect_response(re.compile(r"/api/v1/events\?summary=1$")):
            details.uncheck()


def test_group_page_shows_the_assignments_of_a_consumer_protocol_group(
    console: Console, cluster: Cluster, port: int
) -> None:
    """The client id is shown as text."""
    with cluster.nodes[0].connect() as connection:
        expect("topic", wire.create_topic(connection, "parcels"), 0)
    catch_up(cluster.bootstrap.split(","))
    client_id = "<b>courier</b>"
    settings = {"group.id": "shipping", "group.protocol": "consumer", "client.id": client_id}
    with closing_consumer(Consumer(settings | {"bootstrap.servers": cluster.bootstrap})) as consumer:
        consumer.subscribe(["parcels"])

        def is_assigned() -> bool:
            consumer.poll(0.1)
            return [it["partitions"] for it in api(port, "groups/shipping")["members"]] == [["parcels-0"]]

        eventually("the member has its partition", is_assigned)
        with console.page("groups/shipping") as page:
            page.get_by_text(re.compile(r"Type consumer, assignor uniform, group epoch \d+")).wait_for()
            member = page.get_by_role("region", name="Assignments").locator("tbody tr")
            member.wait_for()
            client, protocol, epoch, *topics, _ = member.locator("td").all_inner_texts()
            expect("member", (client.startswith(client_id), protocol, int(epoch) > 0), (True, "consumer", True))
            expect("subscription, current and target", topics, ["parcels", "parcels-0", "parcels-0"])
            check_both_themes(page, "a consumer group")


def test_group_can_be_reset_on_a_topic_that_it_never_consumed(browser: Browser, cluster: Cluster) -> None:
    with reset_form(browser, cluster, "billing") as page:
        page.get_by_label("Topic", exact=True).fill("payments")
        page.get_by_role("region", name="Plan").get_by_text("payments").first.wait_for()
        page.keyboard.press("Enter")
        page.get_by_role("status").get_by_text("Reset billing to start in 3 partitions").wait_for()
        page.get_by_role("link", name="payments").first.wait_for()


@pytest.mark.long
def test_hung_node_does_not_hide_the_other_nodes(console: Console, cluster: Cluster) -> None:
    """The node accepts connections but never responds. The node after it in the list is still shown."""
    node = cluster.nodes[1]
    with console.page() as page:
        node.pause()
        began = time.monotonic()
        try:
            page.get_by_role("heading", name="2 of 3 nodes are ready: node 2 is").wait_for()
            print(f"# a hung node was reported after {time.monotonic() - began:.1f} s", flush=True)
        finally:
            os.kill(node.pid(), signal.SIGCONT)
    cluster.wait_until_ready()


@pytest.mark.default(failure="console")
def test_open_page_reports_a_killed_node_and_keeps_working(console: Console, cluster: Cluster) -> None:
    with console.page() as page:
        page.get_by_role("heading", name="All 3 nodes are ready").wait_for()
        began = time.monotonic()
        cluster.nodes[2].kill()
        page.get_by_role("heading", name="node 3 is offline").wait_for()
        print(f"# a dead node was reported after {time.monotonic() - began:.1f} s", flush=True)
        screenshot(page, "offline")
        console.open(page, "topics/orders")
        page.locator("tr.row").first.wait_for()


def test_pages_show_the_last_known_state_without_a_quorum(console: Console, cluster: Cluster) -> None:
    for node in cluster.nodes[1:]:
        node.kill()
    with console.page() as page:
        page.get_by_role("heading", name="The metadata quorum is lost").wait_for()
        page.get_by_text("until a majority of the voters is online").wait_for()
        console.open(page, "topics")
        page.get_by_role("link", name="payments").wait_for()
