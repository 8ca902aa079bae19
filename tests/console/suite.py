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
import sys
import tempfile
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from playwright.sync_api import Browser, Page, sync_playwright
from ports import free_port, free_ports

from cluster import Cluster, eventually
from daemon import Chronik
from report import Case, expect, run
from scene import LARGE_NUMBER, LARGE_VALUE_BYTES, Scene

AXE = Path(__file__).parent / "node_modules/axe-core/axe.min.js"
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
DESKTOP, PHONE = (1240, 860), (390, 800)
# The longest that anything may take; what it took is printed.
PATIENCE_MS = 30_000


class Console:
    """The pages of one node in a browser."""

    def __init__(self, browser: Browser, url: str) -> None:
        self.browser = browser
        self.url = url
        self.errors: list[str] = []

    @contextlib.contextmanager
    def page(self, path: str = "", theme: str = "light", size: tuple[int, int] = DESKTOP) -> Iterator[Page]:
        """A page that has its data; what its scripts complain of fails the case."""
        width, height = size
        self.errors.clear()
        context = self.browser.new_context(color_scheme=theme, viewport={"width": width, "height": height})
        context.set_default_timeout(PATIENCE_MS)
        page = context.new_page()
        page.on("pageerror", lambda error: self.errors.append(f"{path}: {error}"))
        page.on("console", lambda said: self.errors.append(f"{path}: {said.text}") if said.type == "error" else None)
        try:
            self.open(page, path)
            yield page
        finally:
            context.close()
        expect("errors of scripts", self.errors, [])

    def open(self, page: Page, path: str) -> None:
        """Go to another page."""
        page.goto(f"{self.url}#/{path}")
        page.locator("main h1").first.wait_for()


def request(port: int, path: str, method: str = "GET", **headers: str) -> tuple[int, http.client.HTTPMessage, str]:
    """Status, headers and body; headers are given as `sec_fetch_site`."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    connection.request(method, path, headers=named)
    answer = connection.getresponse()
    return answer.status, answer.headers, answer.read().decode(errors="replace")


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
        """All cases, in order: the last one ends a node."""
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
            ("a node that dies is named", self.a_node_that_dies_is_named),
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

    def check_accessibility(self, page: Page, what: str) -> None:
        """WCAG 2 A and AA, as far as a program can tell."""
        page.evaluate(AXE.read_text())
        found = page.evaluate(
            "axe.run(document, {runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa']})"
            ".then((found) => found.violations.map((rule) => `${rule.id}: ${rule.nodes.map((node) => node.html + ' ' +"
            " node.failureSummary).slice(0, 2)}`))"
        )
        expect(f"accessibility of {what}", found, [])

    def every_page_is_accessible(self) -> None:
        """All pages, also with a record that is opened."""
        for half, theme in enumerate(("light", "dark")):
            # In short each page is looked at in one of them.
            pages = list(PAGES.items()) if self.is_long else list(PAGES.items())[half::2]
            with self.console.page(theme=theme) as page:
                for name, path in pages:
                    self.console.open(page, path)
                    if name == "messages":
                        page.locator("tbody tr button").first.click()
                        page.get_by_text("Show as").wait_for()
                    if name == "settings":
                        page.get_by_text("retention.ms", exact=True).first.wait_for()
                    self.check_accessibility(page, f"{name} in {theme}")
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

        port, node = told()
        try:
            expect("by default", port and status(port), 200)
        finally:
            node.stop()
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
    parser.add_argument("--long", action="store_true", help="look at each page in light and in dark")
    parser.add_argument("--pictures", type=Path, help="where to keep what the pages look like")
    parser.add_argument("--only", default="")
    arguments = parser.parse_args()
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
        cluster.start()
        browser = playwright.chromium.launch(
            executable_path=os.environ.get("CHROMIUM", "/usr/bin/chromium"),
            args=["--no-sandbox", "--disable-dev-shm-usage"],
        )
        with Scene(cluster.bootstrap) as scene:
            suite = Suite(cluster, scene, ports[0], browser, arguments)
            written = ("changes need the key", functools.partial(changes_need_the_key, binary, browser))
            return run([*([] if arguments.only else alone), written, *suite.cases()], arguments.only)


if __name__ == "__main__":
    sys.exit(main())
