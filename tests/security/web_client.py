"""An HTTP client that keeps cookies like a browser, but follows no redirect, and a server for the tests' own routes."""

from __future__ import annotations

import http.server
import json
import ssl
import threading
import urllib.request
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from email.message import Message
from http.cookiejar import CookieJar
from typing import Any
from urllib.parse import parse_qsl, urljoin, urlsplit

Request = http.server.BaseHTTPRequestHandler
# The status, the headers and the body.
Served = tuple[int, Iterable[tuple[str, str]], bytes]


@dataclass
class Response:
    """A complete response."""

    status: int
    headers: Message
    text: str

    def json(self) -> Any:
        """Return the body of a successful response."""
        assert self.status == 200, f"status {self.status}: {self.text}"
        return json.loads(self.text)


class WebClient:
    """The cookies of one browser."""

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self.cookies = CookieJar()
        self.opener = urllib.request.OpenerDirector()
        self.opener.add_handler(urllib.request.HTTPHandler())
        self.opener.add_handler(urllib.request.HTTPSHandler(context=tls))
        self.opener.add_handler(urllib.request.HTTPCookieProcessor(self.cookies))

    def send(self, url: str, body: bytes | None = None, headers: dict[str, str] | None = None) -> Response:
        """GET a URL, or POST a body to it."""
        with self.opener.open(urllib.request.Request(url, body, headers or {}), timeout=90) as response:
            return Response(response.status, response.headers, response.read().decode())

    def post(self, url: str, body: object) -> Response:
        """POST JSON as the console's pages do."""
        headers = {"Origin": urljoin(url, "/")[:-1], "Content-Type": "application/json", "X-Requested-With": "tests"}
        return self.send(url, json.dumps(body).encode(), headers)

    def redirect(self, url: str) -> str:
        """Return the URL to which a GET redirects."""
        response = self.send(url)
        assert response.status in (302, 303), f"status {response.status}: {response.text}"
        return urljoin(url, response.headers["Location"])


def query_of(url: str) -> dict[str, str]:
    """Return the parameters of a URL."""
    return dict(parse_qsl(urlsplit(url).query))


@contextmanager
def serving(port: int, respond: Callable[[Request], Served], tls: ssl.SSLContext | None = None) -> Iterator[None]:
    """Serve GET and POST on a loopback port."""

    class Handler(Request):
        def do_GET(self) -> None:
            status, headers, body = respond(self)
            self.send_response_only(status)
            for header in headers:
                self.send_header(*header)
            self.end_headers()
            self.wfile.write(body)

        do_POST = do_GET

    with http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler) as server:
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
