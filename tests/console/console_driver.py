"""Drives the console in a browser, and sends single requests to a node's HTTP port."""

from __future__ import annotations

import contextlib
import http.client
import os
from collections.abc import Iterator
from pathlib import Path

from playwright.sync_api import Browser, Page

from checks import expect
from prerequisites import installed

AXE = Path(__file__).parent / "node_modules/axe-core/axe.min.js"
# UTC+9, without daylight saving time.
ZONE = "Asia/Tokyo"
DESKTOP, PHONE = (1240, 860), (390, 800)
# The timeout of every browser action.
TIMEOUT_MS = 30_000
SCREENSHOTS = os.environ.get("CONSOLE_SCREENSHOTS")


class Console:
    """The console of one node, in a browser."""

    def __init__(self, browser: Browser, url: str) -> None:
        self.browser = browser
        self.url = url
        self.errors: list[str] = []

    @contextlib.contextmanager
    def page(self, path: str = "", theme: str = "light", size: tuple[int, int] = DESKTOP) -> Iterator[Page]:
        """Open a page and wait for its data. Any script error fails the test."""
        width, height = size
        self.errors.clear()
        context = self.browser.new_context(
            color_scheme=theme, viewport={"width": width, "height": height}, timezone_id=ZONE, ignore_https_errors=True
        )
        context.set_default_timeout(TIMEOUT_MS)
        page = context.new_page()
        page.on("pageerror", lambda error: self.errors.append(f"{path}: {error}"))
        page.on(
            "console",
            lambda message: self.errors.append(f"{path}: {message.text}") if message.type == "error" else None,
        )
        try:
            self.open(page, path)
            yield page
        except Exception as error:
            error.add_note(f"script errors: {self.errors}")
            raise
        finally:
            context.close()
        expect("script errors", self.errors, [])

    def open(self, page: Page, path: str) -> None:
        """Navigate to another page of the console."""
        page.goto(f"{self.url}#/{path}")
        page.locator("main h1").first.wait_for()


def request(port: int, path: str, method: str = "GET", **headers: str) -> tuple[int, http.client.HTTPMessage, str]:
    """Return the status, headers and body of a response. Underscores in header names stand for hyphens."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    connection.request(method, path, headers=named)
    response = connection.getresponse()
    return response.status, response.headers, response.read().decode(errors="replace")


def themes(page: Page) -> Iterator[str]:
    """Switch a page to the dark theme and then to the light one, and yield each name while that theme is active."""
    for theme in ("dark", "light"):
        page.emulate_media(color_scheme=theme)
        page.locator(f"html[data-theme={theme}]").wait_for()
        yield theme


def screenshot(page: Page, name: str) -> None:
    """Save a screenshot, if `CONSOLE_SCREENSHOTS` names a directory."""
    if SCREENSHOTS:
        page.screenshot(path=Path(SCREENSHOTS) / f"{name}.png")


def check_both_themes(page: Page, label: str) -> None:
    """Check the accessibility of a page in its current state, in both themes."""
    for theme in themes(page):
        check_accessibility(page, f"{label} in {theme}")


def check_accessibility(page: Page, label: str) -> None:
    """Check the rules of WCAG 2 A and AA that can be automated."""
    page.evaluate(installed(AXE, "console").read_text())
    found = page.evaluate(
        "axe.run(document, {runOnly: ['wcag2a', 'wcag2aa', 'wcag21a', 'wcag21aa', 'wcag22aa']})"
        ".then((found) => found.violations.map((rule) => `${rule.id}: ${rule.nodes.map((node) => node.html + ' ' +"
        " node.failureSummary).slice(0, 2)}`))"
    )
    expect(f"accessibility of {label}", found, [])
