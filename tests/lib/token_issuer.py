"""A mock OAuth issuer that signs tokens and publishes its key on loopback."""

from __future__ import annotations

import base64
import http.server
import json
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

ISSUER, AUDIENCE = "https://issuer.example", "kafka"
TOKEN_S = 60


def encoded(data: bytes | dict[str, Any]) -> str:
    """Encode bytes or JSON as unpadded base64url."""
    text = json.dumps(data).encode() if isinstance(data, dict) else data
    return base64.urlsafe_b64encode(text).rstrip(b"=").decode()


class Issuer:
    """Signs tokens, and publishes its key."""

    def __init__(self, directory: Path, key_id: str = "1") -> None:
        self.key_id = key_id
        self.key = directory / "tokens.key"
        self.openssl("genrsa", "-out", str(self.key), "2048")
        modulus = self.openssl("rsa", "-in", str(self.key), "-noout", "-modulus").decode().strip().split("=")[1]
        key = {"kty": "RSA", "use": "sig", "kid": key_id, "n": encoded(bytes.fromhex(modulus)), "e": "AQAB"}
        self.keys = json.dumps({"keys": [key]}).encode()

    @staticmethod
    def openssl(*arguments: str, stdin: bytes = b"") -> bytes:
        """Run openssl and return its output."""
        return subprocess.run(["openssl", *arguments], input=stdin, check=True, capture_output=True).stdout

    @staticmethod
    def settings(url: str) -> dict[str, str]:
        """Return the settings of a node that loads the keys from `url`."""
        return {
            "CHRONIK_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL": url,
            "CHRONIK_SASL_OAUTHBEARER_EXPECTED_ISSUER": ISSUER,
            "CHRONIK_SASL_OAUTHBEARER_EXPECTED_AUDIENCE": AUDIENCE,
        }

    def token(self, user: str, audience: str = AUDIENCE, claims: dict[str, Any] | None = None) -> tuple[str, float]:
        """Return a token for a user, and its expiry time."""
        now = time.time()
        claims = {"sub": user, "iss": ISSUER, "aud": audience, "iat": int(now), "exp": now + TOKEN_S} | (claims or {})
        signed = f"{encoded({'alg': 'RS256', 'kid': self.key_id})}.{encoded(claims)}"
        signature = self.openssl("dgst", "-sha256", "-sign", str(self.key), stdin=signed.encode())
        return f"{signed}.{encoded(signature)}", now + TOKEN_S

    @contextmanager
    def published(self, directory: Path | None, port: int) -> Iterator[None]:
        """Serve the current keys in chunks at /keys, and redirect other paths there.

        Uses HTTPS with the certificate `server` in `directory`, if that is given.
        """
        issuer = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                if self.request_version != "HTTP/1.1":
                    self.send_error(426)
                    return
                is_found = self.path == "/keys"
                self.send_response(200 if is_found else 302)
                self.send_header(*(("Content-Type", "application/json") if is_found else ("Location", "/keys")))
                self.send_header("Transfer-Encoding", "chunked")
                self.end_headers()
                for chunk in (issuer.keys[:9], issuer.keys[9:], b"") if is_found else (b"",):
                    self.wfile.write(b"%x\r\n%s\r\n" % (len(chunk), chunk))

            def log_message(self, *_: object) -> None:
                pass

        server = http.server.ThreadingHTTPServer(("localhost", port), Handler)
        if directory:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(directory / "server.pem", directory / "server.key")
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
            server.server_close()
