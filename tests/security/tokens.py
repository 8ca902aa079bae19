"""Clients that log in by tokens of an issuer, which the test is: its keys come over HTTPS.

tokens.py --binary target/release/chronik-server
"""

from __future__ import annotations

import argparse
import base64
import http.server
import importlib
import json
import ssl
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from ports import free_ports

import report
from cluster import eventually
from report import expect
from security import PASSWORD, authority, broker

WHAT: dict[str, Path] = {}
ISSUER, AUDIENCE = "https://issuer.example", "kafka"
TOKEN_S = 60


def encoded(data: bytes | dict[str, Any]) -> str:
    """Bytes or JSON as tokens have them."""
    text = json.dumps(data).encode() if isinstance(data, dict) else data
    return base64.urlsafe_b64encode(text).rstrip(b"=").decode()


class Issuer:
    """Signs tokens, and publishes its key."""

    def __init__(self, directory: Path) -> None:
        self.key = directory / "tokens.key"
        self.openssl("genrsa", "-out", str(self.key), "2048")
        modulus = self.openssl("rsa", "-in", str(self.key), "-noout", "-modulus").decode().strip().split("=")[1]
        key = {"kty": "RSA", "use": "sig", "kid": "1", "n": encoded(bytes.fromhex(modulus)), "e": "AQAB"}
        self.keys = json.dumps({"keys": [key]}).encode()

    @staticmethod
    def openssl(*arguments: str, given: bytes = b"") -> bytes:
        """What the openssl command prints."""
        return subprocess.run(["openssl", *arguments], input=given, check=True, capture_output=True).stdout

    @staticmethod
    def settings(url: str) -> dict[str, str]:
        """The settings of a node that finds the keys there."""
        return {
            "CHRONIK_SASL_OAUTHBEARER_JWKS_ENDPOINT_URL": url,
            "CHRONIK_SASL_OAUTHBEARER_EXPECTED_ISSUER": ISSUER,
            "CHRONIK_SASL_OAUTHBEARER_EXPECTED_AUDIENCE": AUDIENCE,
        }

    def token(self, user: str, audience: str = AUDIENCE) -> tuple[str, float]:
        """A token of a user, and when it ends."""
        now = time.time()
        claims = {"sub": user, "iss": ISSUER, "aud": audience, "iat": int(now), "exp": now + TOKEN_S}
        signed = f"{encoded({'alg': 'RS256', 'kid': '1'})}.{encoded(claims)}"
        signature = self.openssl("dgst", "-sha256", "-sign", str(self.key), given=signed.encode())
        return f"{signed}.{encoded(signature)}", now + TOKEN_S

    @contextmanager
    def published(self, directory: Path, port: int) -> Iterator[None]:
        """The keys, for whoever trusts the authority."""
        keys = self.keys

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.send_response(200)
                self.send_header("Content-Length", str(len(keys)))
                self.end_headers()
                self.wfile.write(keys)

            def log_message(self, *_: object) -> None:
                pass

        server = http.server.ThreadingHTTPServer(("localhost", port), Handler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(directory / "server.pem", directory / "server.key")
        server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()
            server.server_close()


def is_written(address: str, token: Callable[[], tuple[str, float]], value: str) -> bool:
    """Whether a record of somebody is taken who logs in by what `token` gives."""
    kafka: Any = importlib.import_module("kafka")
    provider: Any = importlib.import_module("kafka.net.sasl.oauth").AbstractTokenProvider

    class Provider(provider):  # type: ignore[misc]
        def token(self) -> str:
            return token()[0]

    producer = None
    try:
        producer = kafka.KafkaProducer(
            bootstrap_servers=address,
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="OAUTHBEARER",
            sasl_oauth_token_provider=Provider(),
            max_block_ms=4_000,
            bootstrap_timeout_ms=4_000,
        )
        producer.send("tokens", value.encode()).get(8)
    except kafka.errors.KafkaError:
        return False
    finally:
        if producer is not None:
            producer.close(timeout=0)
    return True


def tokens_let_their_users_in_once_the_issuer_answers() -> None:
    with authority("server") as directory:
        issuer = Issuer(directory)
        port, keys_port = free_ports(2)
        settings = {
            "CHRONIK_KAFKA_PORT": str(port),
            "CHRONIK_ADMIN_PASSWORD": PASSWORD,
            "CHRONIK_SASL_ENABLED_MECHANISMS": "OAUTHBEARER,SCRAM-SHA-256",
            **issuer.settings(f"https://localhost:{keys_port}/keys"),
            "CHRONIK_SASL_OAUTHBEARER_JWKS_CA": str(directory / "ca.pem"),
            "CHRONIK_SUPER_USERS": "User:svc",
        }
        with broker(WHAT["binary"], directory, settings) as node:
            address = f"localhost:{port}"
            good = partial(issuer.token, "svc")
            expect("a record before the keys are there", is_written(address, good, "early"), False)
            by_password = importlib.import_module("kafka").KafkaProducer(
                bootstrap_servers=address,
                security_protocol="SASL_PLAINTEXT",
                sasl_mechanism="SCRAM-SHA-256",
                sasl_plain_username="admin",
                sasl_plain_password=PASSWORD,
            )
            expect("SCRAM needs no issuer", by_password.send("tokens", b"scram").get(60).offset, 0)
            by_password.close()
            with issuer.published(directory, keys_port):
                eventually("the keys are read", lambda: is_written(address, good, "first"), 60)
                other = partial(issuer.token, "svc", "somebody-else")

                def is_refused() -> bool:
                    if is_written(address, other, "never"):
                        raise RuntimeError("a token for others is taken")
                    return "the token is for others (aud)" in node.log_path.read_text()

                eventually("a token for others is refused", is_refused)
            # The keys that are known count on.
            eventually("a record without the issuer", lambda: is_written(address, good, "more"))
            log = node.log_path.read_text()
            head, claims, _ = good()[0].split(".")
            expect("parts of tokens in the log", [part for part in (head, claims[:16]) if part in log], [])


def main() -> int:
    """Run the case."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True)
    WHAT["binary"] = parser.parse_args().binary
    name = tokens_let_their_users_in_once_the_issuer_answers.__name__.replace("_", " ")
    return report.run([(name, tokens_let_their_users_in_once_the_issuer_answers)])


if __name__ == "__main__":
    sys.exit(main())
