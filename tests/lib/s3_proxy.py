"""A loopback proxy in front of an S3 server, which records the requests and injects faults."""

from __future__ import annotations

import contextlib
import http.client
import re
import socket
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Literal
from urllib.parse import unquote

from cluster import eventually

# delay: forward the request later. hang: forward it when the fault ends, even if its sender has died. corrupt: flip a
# bit of the response. truncate: close the connection in the middle of the response. lose-reply: forward the request,
# and close the connection. The others are in `REFUSALS`.
Kind = Literal["delay", "hang", "corrupt", "truncate", "lose-reply", "deny", "expire", "fail", "lock", "miss"]
# The status and S3's error code of faults that do not forward the request.
REFUSALS = {
    "deny": (403, "AccessDenied"),
    "expire": (400, "ExpiredToken"),
    "fail": (503, "SlowDown"),
    # Only for requests without a checksum, as with Object Lock.
    "lock": (400, "InvalidRequest"),
    "miss": (404, "NoSuchKey"),
}


@dataclass(frozen=True)
class Request:
    """A request that has reached the proxy."""

    method: str
    # The decoded path and query.
    target: str
    # The bytes of a Range header.
    span: range | None

    def matches(self, methods: str, pattern: str) -> bool:
        """Whether the method matches one regular expression, and `TARGET` or `TARGET from START` contains another."""
        text = f"{self.target} from {self.span.start}" if self.span else self.target
        return bool(re.fullmatch(methods, self.method) and re.search(pattern, text))


@dataclass(eq=False)
class Fault:
    """A fault for the requests that match."""

    kind: Kind
    methods: str
    pattern: str
    delay_s: float
    hits: list[Request] = field(default_factory=list)
    has_ended: threading.Event = field(default_factory=threading.Event)

    def await_hits(self, count: int = 1) -> None:
        """Wait until the fault has affected this many requests."""
        eventually(f"{count} requests match {self.methods} {self.pattern}", lambda: len(self.hits) >= count)


class Handler(BaseHTTPRequestHandler):
    """Serves one connection. The Host header stays unchanged, because it is signed."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: S3Proxy

    def handle(self) -> None:
        self.upstream = http.client.HTTPConnection("127.0.0.1", self.server.target_port, timeout=90)
        # Nodes are killed, and abandon requests.
        with contextlib.closing(self.upstream), contextlib.suppress(OSError, http.client.HTTPException):
            super().handle()

    def log_message(self, *_: object) -> None:
        """Log nothing."""

    def relay(self) -> None:
        """Serve one request."""
        body = self.rfile.read(length := int(self.headers.get("Content-Length", 0)))
        if len(body) < length:
            raise ConnectionError("the sender has gone")
        bounds = re.fullmatch(r"bytes=(\d+)-(\d+)", self.headers.get("Range", ""))
        span = range(int(bounds[1]), int(bounds[2]) + 1) if bounds else None
        fault = self.server.record(Request(self.command, unquote(self.path), span))
        kind = fault.kind if fault else ""
        if kind in REFUSALS and not (kind == "lock" and "x-amz-checksum-sha256" in self.headers):
            status, code = REFUSALS[kind]
            text = f"<Error><Code>{code}</Code><Message>An injected fault</Message></Error>".encode()
            self.respond(status, [("Content-Type", "application/xml"), ("Content-Length", str(len(text)))], text)
            return
        if fault and kind == "hang":
            fault.has_ended.wait()
        elif fault and kind == "delay":
            time.sleep(fault.delay_s)
        status, headers, data = self.forward(body)
        if kind == "lose-reply":
            raise ConnectionError("the reply is lost")
        middle = len(data) // 2
        if kind == "corrupt" and data:
            data = data[:middle] + bytes([data[middle] ^ 1]) + data[middle + 1 :]
        self.respond(status, headers, data[:middle] if kind == "truncate" else data)
        self.close_connection |= kind == "truncate"

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = relay

    def forward(self, body: bytes) -> tuple[int, list[tuple[str, str]], bytes]:
        """Return the server's status, headers and body."""

        def attempt() -> http.client.HTTPResponse:
            self.upstream.request(self.command, self.path, body or None, dict(self.headers))
            return self.upstream.getresponse()

        try:
            response = attempt()
        except ConnectionError:
            # The server closes idle connections.
            self.upstream.close()
            response = attempt()
        data = response.read()
        headers = [(name, value) for name, value in response.getheaders() if name != "Transfer-Encoding"]
        if response.getheader("Content-Length") is None:
            headers.append(("Content-Length", str(len(data))))
        return response.status, headers, data

    def respond(self, status: int, headers: list[tuple[str, str]], data: bytes) -> None:
        """Send a response."""
        self.send_response_only(status)
        for name, value in headers:
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(data)


class S3Proxy(ThreadingHTTPServer):
    """The proxy. It serves inside a `with` statement."""

    request_queue_size = socket.SOMAXCONN

    def __init__(self, target_port: int) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.target_port = target_port
        self.faults: list[Fault] = []
        self.requests: list[Request] = []

    def __enter__(self) -> S3Proxy:
        threading.Thread(target=self.serve_forever, daemon=True).start()
        return self

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()

    def record(self, request: Request) -> Fault | None:
        """Record a request, and return the oldest fault that matches it."""
        self.requests.append(request)
        fault = next((it for it in list(self.faults) if request.matches(it.methods, it.pattern)), None)
        if fault:
            fault.hits.append(request)
        return fault

    @contextlib.contextmanager
    def fault(self, kind: Kind, methods: str, pattern: str, delay_s: float = 0) -> Iterator[Fault]:
        """Inject a fault until the `with` statement ends. See `Request.matches`."""
        fault = Fault(kind, methods, pattern, delay_s)
        self.faults.append(fault)
        try:
            yield fault
        finally:
            self.faults.remove(fault)
            fault.has_ended.set()

    def seen(self, methods: str, pattern: str) -> list[Request]:
        """Return the requests so far that match."""
        return [request for request in list(self.requests) if request.matches(methods, pattern)]
