"""The pages of a node in a browser, and single requests to its HTTP port."""

from __future__ import annotations

import contextlib
import http.client
from collections.abc import Iterator
from pathlib import Path

from playwright.sync_api import Browser, Page

from report import expect

AXE = Path(__file__).parent / "node_modules/axe-core/axe.min.js"
# Nine hours ahead of UTC, all year.
ZONE = "Asia/Tokyo"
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
        context = self.browser.new_context(
            color_scheme=theme, viewport={"width": width, "height": height}, timezone_id=ZONE, ignore_https_errors=True
        )
        context.set_default_timeout(PATIENCE_MS)
        page = context.new_page()
        page.on("pageerror", lambda error: self.errors.append(f"{path}: {error}"))
        page.on("console", lambda said: self.errors.append(f"{path}: {said.text}") if said.type == "error" else None)
        try:
            self.open(page, path)
            yield page
        except Exception as error:
            error.add_note(f"errors of scripts: {self.errors}")
            raise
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


def themes(page: Page) -> Iterator[str]:
    """Turn a page dark and then light, and name each theme while it holds."""
    for theme in ("dark", "light"):
        page.emulate_media(color_scheme=theme)
        page.locator(f"html[data-theme={theme}]").wait_for()
        yield theme


def check_both_themes(page: Page, what: str) -> None:
    """The accessibility of a page as it is now, in dark and in light."""
    for theme in themes(page):
        check_accessibility(page, f"{what} in {theme}")


def check_accessibility(page: Page, what: str) -> None:
    """WCAG 2 A and AA, as far as a program can tell."""
    page.evaluate(AXE.read_text())
    found = page.evaluate(
        "axe.run(document, {runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa']})"
        ".then((found) => found.violations.map((rule) => `${rule.id}: ${rule.nodes.map((node) => node.html + ' ' +"
        " node.failureSummary).slice(0, 2)}`))"
    )
    expect(f"accessibility of {what}", found, [])
