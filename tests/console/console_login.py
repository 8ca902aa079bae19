"""Logs in to the console, over HTTP or in a browser."""

from __future__ import annotations

import http.client
import json
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from playwright.sync_api import Page

from checks import expect
from cluster import eventually

PASSWORD = "a pass:wörd"
LOCAL, OTHER = "127.0.0.1", "127.0.0.2"


@dataclass
class ConsoleClient:
    """A client of one node's HTTP port that keeps its session cookie. It uses TLS if `trusted` is set."""

    port: int
    trusted: Path | None = None
    address: str = LOCAL
    headers: dict[str, str] = field(default_factory=dict)

    def send(self, path: str, body: object = None) -> http.client.HTTPResponse:
        """GET a path, or POST `body` to it. A path without a leading slash is relative to /api/v1/."""
        target: dict[str, Any] = {"host": LOCAL, "port": self.port, "timeout": 60, "source_address": (self.address, 0)}
        connection = http.client.HTTPConnection(**target)
        if self.trusted:
            connection = http.client.HTTPSConnection(**target, context=ssl.create_default_context(cafile=self.trusted))
        headers = {"origin": f"http://{LOCAL}:{self.port}", "content-type": "application/json"} | self.headers
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
        connection.request(method, path if path.startswith("/") else f"/api/v1/{path}", text, headers)
        response = connection.getresponse()
        if cookie := response.headers["Set-Cookie"]:
            value, *flags = cookie.split("; ")
            expect("the cookie", flags, ["HttpOnly", "SameSite=Strict", *(["Secure"] if self.trusted else [])])
            self.headers = self.headers | {"cookie": value}
        return response

    def text(self, path: str, body: object = None) -> str:
        """Return the body of the response."""
        return self.send(path, body).read().decode()

    def try_login(self, user: str, password: str = PASSWORD) -> int:
        """Try to log in once, and return the status."""
        return self.send("login", {"user": user, "password": password}).status

    def authenticate(self, user: str, password: str = PASSWORD) -> ConsoleClient:
        """Log in, as soon as the node knows the user."""
        eventually(f"{user} logs in", lambda: self.try_login(user, password) == 200)
        return self

    def await_text(self, path: str, fragment: str) -> None:
        """Wait until the response for `path` contains `fragment`."""

        def has_fragment() -> bool:
            assert fragment in (text := self.text(path)), text[:600]
            return True

        eventually(f"{path} has {fragment}", has_fragment, 45)


def submit_login(page: Page, user: str, password: str = PASSWORD) -> None:
    """Fill in and submit the login form with the keyboard."""
    page.get_by_label("User").fill(user)
    page.keyboard.press("Tab")
    page.keyboard.insert_text(password)
    page.keyboard.press("Enter")
