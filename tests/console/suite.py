"""The console in a real browser, over a real cluster of three nodes.

suite.py --binary target/debug/chronik-server [--long] [--pictures DIRECTORY] [--only NAME]
"""

from __future__ import annotations

import argparse
import contextlib
import functools
import http.client
import http.server
import itertools
import json
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import secured
import write_mode
from confluent_kafka import Producer
from driver import PHONE, ZONE, Console, check_accessibility, check_both_themes, request
from namespaces import restart_on_own_loopback
from playwright.sync_api import Browser, Page, sync_playwright
from ports import free_port, free_ports

import wire
from cluster import Cluster, eventually
from daemon import Chronik
from report import Case, expect, run
from scene import LARGE_NUMBER, LARGE_VALUE_BYTES, Scene

PAGES = {
    "overview": "",
    "topics": "topics",
    "messages": "topics/orders",
    "partitions": "topics/orders/partitions",
    "readers": "topics/orders/groups",
    "settings": "topics/orders/settings",
    "groups": "groups",
    "group": "groups/billing",
    "nodes": "nodes",
    "events": "events",
    "nothing": "nothing",
}


def column(page: Page, number: int) -> list[str]:
    """What a column of the records shows."""
    return page.locator(f"tr.row td:nth-child({number})").all_inner_texts()


class Suite:
    """What is tested, of the console of the first node."""

    def __init__(
        self, cluster: Cluster, scene: Scene, port: int, browser: Browser, options: argparse.Namespace
    ) -> None:
        self.cluster = cluster
        self.scene = scene
        self.port = port
        self.console = Console(browser, f"http://127.0.0.1:{port}/")
        self.pictures: Path | None = options.pictures
        self.is_long: bool = options.long

    def cases(self) -> list[tuple[str, Case]]:
        """All cases, in order: the last ones end nodes."""
        long: list[tuple[str, Case]] = [
            ("large records are cut and downloaded", self.large_records_are_cut_and_downloaded),
            ("a node that hangs keeps back nothing", self.a_node_that_hangs_keeps_back_nothing),
        ]
        return [
            ("only own pages are answered", self.only_own_pages_are_answered),
            ("every page is accessible, in light and dark", self.every_page_is_accessible),
            ("every page fits a phone", self.every_page_fits_a_phone),
            ("values are exact", self.values_are_exact),
            ("records are found from a place on", self.records_are_found_from_a_place_on),
            ("pages of records join without a gap", self.pages_of_records_join),
            ("what was found is saved", self.what_was_found_is_saved),
            ("a committed offset leads to its record", self.a_committed_offset_leads_to_its_record),
            ("a record is seen as it comes", self.a_record_is_seen_as_it_comes),
            ("names stay text", self.names_stay_text),
            ("it is used by keyboard", self.it_is_used_by_keyboard),
            ("it works below a proxy's path", self.it_works_below_a_path),
            ("lists name readers and bounds", self.lists_name_readers_and_bounds),
            ("lag moves on an open page", self.lag_moves_on_an_open_page),
            ("typed and shown times have one zone", self.typed_and_shown_times_have_one_zone),
            ("a filter runs no code", self.a_filter_runs_no_code),
            ("a group with members is not reset", self.a_group_with_members_is_not_reset),
            ("a reset needs no commit", self.a_reset_needs_no_commit),
            ("a group's page says why it rebalanced", self.a_rebalance_has_its_cause),
            *(long if self.is_long else []),
            ("a node that dies is named", self.a_node_that_dies_is_named),
            ("the pages stay without a majority", self.the_pages_stay_without_a_majority),
        ]

    def ask(self, path: str) -> Any:
        """What the server tells a page."""
        status, _, body = request(self.port, f"/api/v1/{path}")
        expect(f"status of {path}", (status, body if status != 200 else ""), (200, ""))
        return json.loads(body)

    def only_own_pages_are_answered(self) -> None:
        """A web page must not read a console on the loopback address through the browser."""
        status, headers, _ = request(self.port, "/", accept="text/html")
        policy = headers["Content-Security-Policy"]
        expect("policy", (status, "default-src 'self'" in policy, "unsafe" in policy), (200, True, False))
        overview = "/api/v1/overview"
        for wanted, name, value in [
            (200, "sec_fetch_site", "same-origin"),
            (403, "sec_fetch_site", "cross-site"),
            (403, "sec_fetch_site", "same-site"),
            (403, "origin", "http://evil.example"),
            (403, "origin", "null"),
            (403, "host", f"evil.example:{self.port}"),
            (200, "host", f"localhost:{self.port}"),
        ]:
            status, headers, body = request(self.port, overview, **{name: value})
            expect(f"{name}: {value}", (status, "error" in json.loads(body)), (wanted, wanted != 200))
            expect("foreign pages", headers["Access-Control-Allow-Origin"], None)
        expect("a change", request(self.port, overview, "POST")[0], 405)
        expect("a file outside", request(self.port, "/../Cargo.toml")[0], 404)

    def every_page_is_accessible(self) -> None:
        """All pages, also with a record that is opened. In the short run the themes take turns from page to page."""
        pages = list(PAGES.items())
        for first, theme in enumerate(("light", "dark")):
            with self.console.page(theme=theme) as page:
                for name, path in pages if self.is_long or self.pictures else pages[first::2]:
                    self.console.open(page, path)
                    if name == "messages":
                        page.locator("tbody tr button").first.click()
                        page.get_by_text("Show as").wait_for()
                    if name == "settings":
                        page.get_by_text("retention.ms", exact=True).first.wait_for()
                    check_accessibility(page, f"{name} in {theme}")
                    self.picture(page, f"{name}-{theme}")

    def every_page_fits_a_phone(self) -> None:
        """Nothing but tables has to be moved sideways."""
        with self.console.page(theme="dark", size=PHONE) as page:
            for name, path in PAGES.items():
                self.console.open(page, path)
                if name == "messages":
                    page.locator("tbody tr").first.wait_for()
                wide = page.evaluate("document.documentElement.scrollWidth - document.documentElement.clientWidth")
                expect(f"{name}: pixels beyond the edge", wide, 0)
                self.picture(page, f"{name}-phone")

    def picture(self, page: Page, name: str) -> None:
        """Keep what the page looks like, where somebody wants to see it."""
        if self.pictures:
            page.screenshot(path=self.pictures / f"{name}.png")

    def values_are_exact(self) -> None:
        """Large numbers, null, empty, binary and long values stay what they are."""
        exact = f'{{"id":{LARGE_NUMBER},"text":"a,b: {{}}"}}'
        for key, value in [
            ("exact", exact),
            ("tombstone", None),
            ("empty", ""),
            ("word", "null"),
            ("binary", b"\xff\x00"),
        ]:
            self.scene.send("kinds", key, value, partition=0)
        self.scene.send("kinds", "long", "x" * LARGE_VALUE_BYTES, partition=0)
        self.scene.producer.flush()
        with self.console.page("topics/kinds") as page:
            rows = page.locator("tbody tr.row")
            # The heading comes before the records.
            rows.nth(5).wait_for()
            shown = {row.locator("td").nth(3).inner_text(): row.locator("td").nth(4).inner_text() for row in rows.all()}
            wanted = {
                "exact": exact,
                "tombstone": "null",
                "empty": "empty",
                "word": "null",
                "binary": "2 B binary ff00",
            }
            expect("values", {key: shown[key] for key in wanted}, wanted)
            kinds = {
                key: page.locator("tr.row", has_text=key).locator("td").nth(4).locator(".kind").count()
                for key in ("tombstone", "word")
            }
            expect("null and the text", kinds, {"tombstone": 1, "word": 0})
            page.get_by_role("button", name=re.compile("record 0 of")).click()
            laid_out = f'{{\n  "id": {LARGE_NUMBER},\n  "text": "a,b: {{}}"\n}}'
            expect("laid out", page.locator("pre").first.inner_text(), laid_out)
            page.get_by_role("button", name=re.compile("record 5 of")).click()
            with page.expect_download() as download:
                page.get_by_role("link", name="download", exact=True).first.click()
            expect(
                "file",
                (download.value.suggested_filename, download.value.path().stat().st_size),
                ("kinds-0-5.value", LARGE_VALUE_BYTES),
            )

    def records_are_found_from_a_place_on(self) -> None:
        """From an offset, a time and the beginning, with a filter, of one partition and of all."""
        first = self.ask("topics/orders/records?from=start&limit=1")["records"][0]
        expect("the first", first["offset"], 0)
        with self.console.page("topics/orders?x") as page:
            page.get_by_label("Where to begin").select_option("time")
            page.get_by_label("Time, UTC").fill("1d")
            page.keyboard.press("Enter")
            page.get_by_role("button", name=re.compile("record 0 of")).first.wait_for()
            page.get_by_label("Where to begin").select_option("offset")
            page.get_by_label("Offset", exact=True).fill("7")
            page.keyboard.press("Enter")
            page.get_by_role("button", name=re.compile("record 7 of")).first.wait_for()
            page.get_by_label("Partition", exact=True).select_option("2")
            eventually("one partition", lambda: set(column(page, 2)) == {"2"})
            page.get_by_label("Filter", exact=True).fill('$.state = "paid" key:c-4')
            page.keyboard.press("Enter")
            eventually("what was paid", lambda: {"paid" in value for value in column(page, 5)} == {True})
            address = page.url
        with self.console.page(address.split("#/")[1]) as page:
            expect("a colleague sees", "paid" in page.locator("tr.row").first.inner_text(), True)
            page.get_by_label("Filter", exact=True).fill("$.state")
            page.keyboard.press("Enter")
            page.get_by_role("alert").get_by_text("needs an operator").wait_for()
            # The browser tells of refused requests itself.
            self.console.errors.clear()

    def pages_of_records_join(self) -> None:
        """Newest first, over all partitions: nothing is missing, nothing comes twice."""
        cursor, seen = "", []
        while True:
            page = self.ask(f"topics/payments/records?limit=37&cursor={cursor}")
            seen += [(record["partition"], record["offset"]) for record in page["records"]]
            cursor = urllib.parse.quote(str(page["cursor"]))
            if page["is_end"]:
                break
        expect("records", (len(seen), len(set(seen))), (300, 300))

    def what_was_found_is_saved(self) -> None:
        """One record a line, whole, the oldest first."""
        path = "/api/v1/topics/orders/records?from=start&partition=1&limit=20&save=1&filter=paid"
        status, headers, body = request(self.port, path)
        expect("file", (status, headers["Content-Disposition"]), (200, 'attachment; filename="orders.jsonl"'))
        records = [json.loads(line) for line in body.splitlines()]
        offsets = [record["offset"] for record in records]
        expect("records", (len(records), offsets == sorted(offsets)), (20, True))
        expect("values", {json.loads(record["value"])["state"] for record in records}, {"paid"})
        node = self.cluster.nodes[0]
        for words in ("topic create copy -p 6", "produce copy --format json"):
            command = [str(node.binary), *words.split(), "-b", node.bootstrap]
            subprocess.run(command, input=body, text=True, check=True, capture_output=True)
            self.cluster.catch_up()
        copied = request(self.port, "/api/v1/topics/copy/records?from=start&save=1")[2]

        def contents(lines: str) -> list[tuple[str, str, str]]:
            return sorted((one["time"], one["key"], one["value"]) for one in map(json.loads, lines.splitlines()))

        expect("the copy", contents(copied), contents(body))

    def a_committed_offset_leads_to_its_record(self) -> None:
        """One click from where a group stands to the record there."""
        with self.console.page("groups/billing") as page:
            page.get_by_text("It has no members, so nobody reads").wait_for()
            link = page.get_by_title("The record that comes next").first
            offset = link.inner_text().replace(",", "")
            link.click()
            page.get_by_role("button", name=re.compile(f"record {offset} of partition 0")).wait_for()
            page.get_by_text("Show as").wait_for()

    def a_record_is_seen_as_it_comes(self) -> None:
        """A page that follows a topic shows what is written meanwhile."""
        with self.console.page("topics/kinds") as page:
            page.get_by_role("button", name="Follow").click()
            began = time.monotonic()
            self.scene.send("kinds", "live", "seen as it comes")
            self.scene.producer.flush()
            page.get_by_text("seen as it comes").wait_for()
            print(f"# a record was seen after {time.monotonic() - began:.1f} s", flush=True)

    def names_stay_text(self) -> None:
        """What users write into names and values runs nowhere."""
        evil = "<img src=x onerror=document.title='evil'>"
        self.scene.send("kinds", evil, f'{{"a": "{evil}"}}', headers=[(evil, evil.encode())])
        self.scene.producer.flush()
        self.scene.leave_behind(evil)
        with self.console.page("topics/kinds") as page:
            page.locator("tr.row button").first.click()
            page.get_by_text("Show as").wait_for()
            expect("pictures", page.locator("img").count(), 0)
            self.console.open(page, "groups")
            page.get_by_role("link", name=evil).click()
            page.get_by_role("heading", name=evil).wait_for()
            expect("pictures and title", (page.locator("img").count(), page.title()), (0, f"{evil} · Chronik"))

    def it_is_used_by_keyboard(self) -> None:
        """From the overview to a record without a mouse."""
        with self.console.page() as page:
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

    def it_works_below_a_path(self) -> None:
        """A proxy may put it anywhere, with nothing to set."""

        class Proxy(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                if not self.path.startswith("/some/path/"):
                    self.send_error(404)
                    return
                upstream = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
                upstream.request(
                    "GET", self.path.removeprefix("/some/path"), headers={"accept": self.headers["accept"] or ""}
                )
                answer = upstream.getresponse()
                self.send_response(answer.status)
                self.send_header("Content-Type", answer.headers["Content-Type"])
                self.end_headers()
                # A page that is left closes its stream.
                with contextlib.suppress(ConnectionError):
                    while chunk := answer.read1(65536):
                        self.wfile.write(chunk)
                        self.wfile.flush()

            def log_message(self, *_: object) -> None:
                """Nothing."""

        port = self.port
        server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Proxy)
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            console = Console(self.console.browser, f"http://127.0.0.1:{server.server_port}/some/path/")
            with console.page("topics/orders") as page:
                page.locator("tr.row").first.wait_for()
                page.get_by_text("live, by node 1").wait_for()
        finally:
            server.shutdown()

    def lists_name_readers_and_bounds(self) -> None:
        """A topic has the groups that read it and no others, also one without members; a compacted one has a bound."""
        with self.console.page("topics") as page:
            page.locator("tr", has_text="orders").get_by_text(re.compile(r"billing [1-9][\d,]+")).wait_for()
            eventually("one bound", lambda: page.get_by_text("≤").all_inner_texts() == ["≤ 300"])
        eventually("readers", lambda: [one["group"] for one in self.ask("topics/clicks")["groups"]] == ["search"])

    def lag_moves_on_an_open_page(self) -> None:
        """Without a reload, and for a group without members."""
        with self.console.page("groups/billing") as page:
            sentence = page.get_by_text("records wait")
            first = sentence.inner_text()
            eventually("another lag", lambda: sentence.inner_text() != first)

    def typed_and_shown_times_have_one_zone(self) -> None:
        """Nothing is read before a time is given; it means the zone that the column names."""
        with self.cluster.nodes[0].connect() as connection:
            expect("topic", wire.create_topic(connection, "hours", configs={"retention.ms": "-1"}), 0)
        new_year_s = 1_577_836_800
        for hour in range(24):
            self.scene.send("hours", None, f"hour {hour}", timestamp=(new_year_s + 3_600 * hour) * 1_000)
        self.scene.producer.flush()
        with self.console.page("topics/hours") as page:
            page.get_by_text("hour 23").wait_for()
            asked: list[str] = []
            page.on("request", lambda sent: asked.append(sent.url))
            page.keyboard.press("z")
            page.get_by_role("columnheader", name=ZONE).wait_for()
            page.get_by_label("Where to begin").select_option("time")
            page.get_by_label(f"Time, {ZONE}").fill("2020-01-01T12:00")
            page.keyboard.press("Enter")
            eventually("the first record", lambda: column(page, 5)[:1] == ["hour 3"])
            expect("its time", column(page, 1)[0], "2020-01-01 12:00:00.000")
            expect("what was read", {"from=2020-01-01T03" in url for url in asked if "/records" in url}, {True})

    def large_records_are_cut_and_downloaded(self) -> None:
        """Records of 5 MB make a small page, which says where the rest is."""
        count, value = 30, "x" * 5_000_000
        with self.cluster.nodes[0].connect() as connection:
            expect("topic", wire.create_topic(connection, "large", configs={"max.message.bytes": "6000000"}), 0)
        producer = Producer({"bootstrap.servers": self.cluster.bootstrap, "message.max.bytes": 6_000_000})
        for _ in range(count):
            producer.produce("large", value)
            producer.flush()
        with self.console.page("topics/large") as page:
            page.locator("tr.row button").first.click()
            page.get_by_text("This is the beginning. The whole value has 5.0 MB").wait_for()
        expect("a small list", len(json.dumps(self.ask("topics/large/records"))) < count * 5_000, True)
        for offset in range(count):
            expect("download", request(self.port, f"/api/v1/topics/large/records/0/{offset}/value")[2] == value, True)

    def a_filter_runs_no_code(self) -> None:
        """What would be true as a script is text that no record has."""
        for text, count in [("$.order = 10", 1), ("$.order = 5+5", 0), ("1==1", 0), ("eval(1)", 0)]:
            found = self.ask(f"topics/payments/records?filter={urllib.parse.quote(text)}")
            expect(text, len(found["records"]), count)

    @contextlib.contextmanager
    def reset_form(self, group: str) -> Iterator[Page]:
        """The form that resets a group to the start, at the node that takes changes."""
        ((url, key),) = re.findall(r"(http://localhost:\d+/)(\?key=\w+)", self.cluster.nodes[1].log())
        console = Console(self.console.browser, url + key)
        with console.page(f"groups/{group}") as page:
            page.get_by_role("button", name="Reset…").click()
            page.get_by_label("To, UTC").fill("start")
            yield page
            # The browser tells of refused requests itself.
            console.errors.clear()

    def a_group_with_members_is_not_reset(self) -> None:
        """The refusal names them."""
        eventually("a member", lambda: self.ask("groups/search")["members"])
        with self.reset_form("search") as page:
            page.keyboard.press("Enter")
            page.get_by_role("alert").get_by_text("must stop first: search-1").wait_for()
            check_both_themes(page, "a form with a refusal")
            expect("claims of success", page.get_by_text("goes on at").count(), 0)

    def a_rebalance_has_its_cause(self) -> None:
        """The coordinator's reason reaches the page, in the words that `doctor` looks for."""
        with self.console.page("groups/search") as page:
            page.get_by_text(re.compile(r"preparing to rebalance: member search-1\S* joined")).first.wait_for()

    def a_reset_needs_no_commit(self) -> None:
        """A group is put at the start of a topic that it has never read."""
        with self.reset_form("billing") as page:
            page.get_by_label("Topic", exact=True).fill("payments")
            page.keyboard.press("Enter")
            page.get_by_text("billing goes on at start in 3 partitions").wait_for()
            page.get_by_role("link", name="payments").first.wait_for()

    def a_node_that_hangs_keeps_back_nothing(self) -> None:
        """It takes connections and answers none; the node behind it in the list is shown all the same."""
        node = self.cluster.nodes[1]
        with self.console.page() as page:
            node.fall_asleep()
            began = time.monotonic()
            try:
                page.get_by_role("heading", name="2 of 3 nodes are ready: node 2 is").wait_for()
                print(f"# a node that hangs was named after {time.monotonic() - began:.1f} s", flush=True)
            finally:
                os.kill(node.pid(), signal.SIGCONT)
        self.cluster.wait_until_ready()

    def the_pages_stay_without_a_majority(self) -> None:
        """The last node shows all nodes, and the topics as it knows them."""
        for node in self.cluster.nodes[1:]:
            node.kill()
        with self.console.page() as page:
            page.get_by_role("heading", name="1 of 3 nodes").wait_for()
            page.get_by_text("until a majority of the voters is back").wait_for()
            self.console.open(page, "topics")
            page.get_by_role("link", name="payments").wait_for()

    def a_node_that_dies_is_named(self) -> None:
        """An open page says so by itself, and shows the rest."""
        with self.console.page() as page:
            page.get_by_role("heading", name="All 3 nodes are ready").wait_for()
            began = time.monotonic()
            self.cluster.nodes[2].kill()
            page.get_by_role("heading", name="node 3 is away").wait_for()
            print(f"# a dead node was named after {time.monotonic() - began:.1f} s", flush=True)
            self.picture(page, "away")
            self.console.open(page, "topics/orders")
            page.locator("tr.row").first.wait_for()


def start_message(binary: Path) -> None:
    """A newcomer finds the console; where others may reach the port there is none unless it is asked for."""
    numbers = itertools.count()
    with tempfile.TemporaryDirectory() as directory:

        def told(**settings: str) -> tuple[str | None, Chronik]:
            node = Chronik(binary, Path(directory) / f"node-{next(numbers)}")
            node.settings |= settings
            node.start()
            eventually("the start message", lambda: "is ready for Kafka clients" in node.log_path.read_text())
            found = re.search(r"Console +http://localhost:(\d+)", node.log_path.read_text())
            return found and found[1], node

        def status(port: str | int) -> int:
            return request(int(port), "/api/v1/overview")[0]

        by_default = list[int]()

        def has_a_default_port() -> bool:
            port, node = told()
            try:
                if port:
                    by_default.append(status(port))
            finally:
                node.stop()
            return bool(port)

        # Other nodes on the same host may have all ten default ports for a while.
        eventually("a console by default", has_a_default_port, 600)
        expect("by default", by_default, [200])
        everywhere = free_port()
        for access, wanted in [(None, 403), ("read", 200), ("metadata", 200), ("off", 403)]:
            settings = {"CHRONIK_HTTP_PORT": str(everywhere)} | ({"CHRONIK_CONSOLE": access} if access else {})
            port, node = told(**settings)
            try:
                expect(
                    f"with {access}", (port, status(everywhere)), (str(everywhere) if wanted == 200 else None, wanted)
                )
                expect("metrics", request(everywhere, "/metrics", host="any.name")[0], 200)
                if access == "metadata":
                    expect("records", request(everywhere, "/api/v1/topics/x/records")[0], 403)
            finally:
                node.stop()


def an_unreachable_address_is_named(binary: Path, browser: Browser) -> None:
    """A console apart from its cluster, whose node advertises a port at which nothing listens."""
    port, closed = free_ports(2)
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        node = Chronik(binary, Path(directory) / "node")
        node.settings["CHRONIK_ADVERTISE"] = f"127.0.0.1:{closed}"
        node.start()
        stack.callback(node.kill)
        command = [str(binary), "console", "-b", node.bootstrap, "--port", str(port)]
        stack.callback(stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL)).kill)
        eventually("the console", lambda: request(port, "/")[0] == 200)
        with Console(browser, f"http://127.0.0.1:{port}/").page() as page:
            page.get_by_label("Findings").get_by_text(f"cannot be reached at 127.0.0.1:{closed}").first.wait_for()


def changes_need_the_key(binary: Path, browser: Browser) -> None:
    """Who comes by the link can change things; what is gone for good has to be typed."""
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        node = Chronik(binary, Path(directory) / "node")
        node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_HTTP_BIND": "127.0.0.1", "CHRONIK_CONSOLE": "write"}
        node.start()
        try:
            eventually("the link", lambda: "?key=" in node.log_path.read_text())
            link = re.search(r"http://localhost:\d+/\?key=\w+", node.log_path.read_text())
            assert link is not None
            own = {
                "origin": f"http://127.0.0.1:{port}",
                "host": f"127.0.0.1:{port}",
                "content_type": "application/json",
            }
            for headers in (
                own,
                own | {"cookie": f"chronik-console-{port}=0"},
                {},
                own | {"origin": "http://evil.example"},
            ):
                expect(f"a change with {headers}", request(port, "/api/v1/topics", "POST", **headers)[0], 403)
            console = Console(browser, f"http://localhost:{port}/")
            with console.page("topics") as page:
                expect("buttons for others", page.get_by_role("button", name="New topic").count(), 0)
                page.goto(link[0])
                expect("the key in the address", "key" in page.url, False)
                console.open(page, "topics")
                page.get_by_role("button", name="New topic").click()
                page.get_by_label("Name").fill("notes")
                page.get_by_label("Partitions").fill("2")
                page.get_by_role("button", name="Create").click()
                page.get_by_role("heading", name="notes").wait_for()
                page.get_by_role("button", name="Write…").click()
                page.get_by_label("Value", exact=True).fill("the first note")
                page.get_by_role("button", name="Write", exact=True).click()
                page.get_by_text("The record is at offset 0").wait_for()
                page.locator("tr.row", has_text="the first note").wait_for()
                console.open(page, "topics/notes/settings")
                page.locator("tr", has_text="retention.ms").last.get_by_role("button").click()
                page.get_by_label("Value", exact=True).fill("nonsense")
                page.get_by_role("button", name="Set").click()
                page.get_by_role("alert").get_by_text("retention.ms").wait_for()
                page.get_by_label("Value", exact=True).fill("86400000")
                page.get_by_role("button", name="Set").click()
                page.locator("tr", has_text="this topic").get_by_text("1 day").wait_for()
                # The browser tells of what was refused by itself.
                console.errors.clear()
                console.open(page, "topics/notes/partitions")
                page.get_by_role("button", name="Delete…").click()
                page.get_by_label("Name").fill("note")
                expect("a slip", page.get_by_role("button", name="Delete topic").is_disabled(), True)
                page.get_by_label("Name").fill("notes")
                page.get_by_role("button", name="Delete topic").click()
                page.get_by_text("There are no topics yet").wait_for()
        finally:
            node.stop()


def main() -> int:
    """Run the cases over one cluster."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--long", action="store_true", help="more cases")
    parser.add_argument("--pictures", type=Path, help="where to keep what the pages look like")
    parser.add_argument("--only", default="")
    arguments = parser.parse_args()
    # Chromium ends its requests with ERR_NETWORK_CHANGED when another suite makes a bridge or starts a container.
    restart_on_own_loopback()
    binary = arguments.binary.resolve()
    if arguments.pictures:
        arguments.pictures.mkdir(parents=True, exist_ok=True)
    alone: list[tuple[str, Callable[[], None]]] = [
        ("the start message names it", functools.partial(start_message, binary))
    ]
    if arguments.only and arguments.only in alone[0][0]:
        return run(alone, arguments.only)
    with Cluster(binary) as cluster, sync_playwright() as playwright:
        ports = free_ports(3)
        for node, port in zip(cluster.nodes, ports, strict=True):
            node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_HTTP_BIND": "127.0.0.1"}
        cluster.nodes[1].settings["CHRONIK_CONSOLE"] = "write"
        cluster.start()
        browser = playwright.chromium.launch(
            executable_path=os.environ.get("CHROMIUM", "/usr/bin/chromium"),
            args=["--no-sandbox", "--disable-dev-shm-usage"],
        )
        with Scene(cluster.bootstrap, 40 if arguments.long else 10) as scene, contextlib.ExitStack() as stack:
            suite = Suite(cluster, scene, ports[0], browser, arguments)
            written = ("changes need the key", functools.partial(changes_need_the_key, binary, browser))
            apart = ("an unreachable address is named", lambda: an_unreachable_address_is_named(binary, browser))
            changed = (
                "changes take effect",
                lambda: write_mode.changes_take_effect(binary, browser),
            )
            logins = secured.Suite(binary, browser, stack, arguments.pictures).cases()
            code = run(
                [*([] if arguments.only else alone), written, changed, apart, *logins, *suite.cases()], arguments.only
            )
            # Without a majority the clients of the scene would wait for their timeouts.
            for node in cluster.nodes:
                if not node.alive():
                    node.spawn()
            return code


if __name__ == "__main__":
    sys.exit(main())
