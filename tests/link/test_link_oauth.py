"""Links and the CLI authenticate with tokens that they request for client credentials."""

from __future__ import annotations

import base64
import http.server
import json
import shutil
import ssl
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from link_runbook import with_bucket
from link_site import await_same_records, await_value, until_successful
from link_source import Source
from link_tool import INVALID_ARGUMENTS, REFUSED, Link, expect_match
from token_issuer import AUDIENCE, ISSUER, Issuer

import security
from checks import expect

pytestmark = [
    pytest.mark.suite("link-behavior", processes=6),
    pytest.mark.full,
    pytest.mark.needs("kafka", "openssl"),
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSource = Callable[..., Source]
SECRET = "staple-of-the-client"
BASIC = base64.b64encode(f"operator:{SECRET}".encode()).decode()
MODULE = security.JAAS.format("oauthbearer.OAuthBearerLoginModule")
COMMON = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token.endpoint.url={url}\n"
JAVA = (
    "sasl.login.callback.handler.class=org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginCallbackHandler\n"
    f'sasl.jaas.config={MODULE} clientId="operator" clientSecret="{SECRET}" scope="kafka" '
    'ssl.truststore.type="PEM" ssl.truststore.location="{ca}";\n'
)
LIBRDKAFKA = (
    f"sasl.oauthbearer.method=oidc\nsasl.oauthbearer.client.id=operator\nsasl.oauthbearer.client.secret={SECRET}\n"
    "sasl.oauthbearer.scope=kafka\nhttps.ca.location={ca}\n"
)


class Endpoint(http.server.ThreadingHTTPServer):
    """A token endpoint with TLS on loopback."""

    def __init__(self, directory: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.directory, self.issuer, self.lifetime_s, self.is_available = directory, Issuer(directory), 600, True
        self.url = f"https://localhost:{self.server_port}/token"
        self.tokens: list[str] = []
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(directory / "server.pem", directory / "server.key")
        self.socket = context.wrap_socket(self.socket, server_side=True)


class Handler(http.server.BaseHTTPRequestHandler):
    server: Endpoint

    def do_POST(self) -> None:
        request = (self.headers["Authorization"], self.rfile.read(int(self.headers["Content-Length"])))
        status, document = 401, {"error": "invalid_client", "error_description": SECRET}
        if not self.server.is_available:
            status = 503
        elif request == (f"Basic {BASIC}", b"grant_type=client_credentials&scope=kafka"):
            token, _ = self.server.issuer.token("operator", claims={"exp": int(time.time()) + self.server.lifetime_s})
            self.server.tokens.append(token)
            status, document = 200, {"access_token": token}
        body = json.dumps(document).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture
def endpoint() -> Iterator[Endpoint]:
    with security.certificate_authority("server") as directory, Endpoint(directory) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture
def source(new_source: NewSource, endpoint: Endpoint) -> Source:
    keys = endpoint.directory / "keys.json"
    keys.write_bytes(endpoint.issuer.keys)
    configs = {
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER",
        "sasl.oauthbearer.jwks.endpoint.url": keys.as_uri(),
        "sasl.oauthbearer.expected.issuer": ISSUER,
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "connections.max.reauth.ms": "3600000",
    }
    started = new_source("SASL_PLAINTEXT", configs)
    started.fill("orders")
    return started


@pytest.mark.parametrize("style", [JAVA, LIBRDKAFKA], ids=["java", "librdkafka"])
def test_tokens_are_renewed_and_no_secret_is_revealed(
    new_link: NewLink, new_source: NewSource, source: Source, endpoint: Endpoint, tmp_path: Path, style: str
) -> None:
    configs = with_bucket(tmp_path) | {"log": "debug", "link.oauthbearer.allowed.urls": endpoint.url}
    destination = new_source(configs=configs)
    link = new_link(source, destination)
    ca = shutil.copy(endpoint.directory / "ca.pem", link.home)
    file = link.client_properties("\ufeff" + (COMMON + style).format(url=endpoint.url, ca=ca).replace("\n", "\r\n"))
    link.tool.text("produce", "orders", "by-token", "-b", source.link_address, "--command-config", file)
    expect("tokens for all connections of one command", len(endpoint.tokens), 1)

    endpoint.lifetime_s = 6
    outputs = [link.create("--source-config", file)]
    Path(ca).unlink()
    destination.crash()
    count = len(endpoint.tokens)
    await_value("tokens are renewed", lambda: len(endpoint.tokens) >= count + 2, True)
    endpoint.is_available = False
    outputs.append(str(link.await_topic("orders", "mirroring", "token endpoint.*503")))
    source.write("orders")
    endpoint.is_available, endpoint.lifetime_s = True, 600
    await_same_records(source, destination, "orders")
    outputs.append(link.promote())
    until_successful(lambda: link.tool.text("remote", "flush"))
    broker = {"ResourceType": 4, "ResourceName": "1", "ConfigurationKeys": None}
    outputs.append(str(destination.demand("DescribeConfigs", 4, {"Resources": [broker]})))
    destination.node.stop()
    outputs += [it.read_text("latin-1") for it in (destination.node.log_path, *tmp_path.rglob("*")) if it.is_file()]
    expect("revealed secrets", [it for it in (SECRET, BASIC, *endpoint.tokens) if it in "".join(outputs)], [])


def test_wrong_secret_unknown_ca_and_forbidden_urls_are_refused(
    new_link: NewLink, new_source: NewSource, source: Source, endpoint: Endpoint
) -> None:
    link = new_link(source, new_source(configs={"link.oauthbearer.allowed.urls": endpoint.url}))
    correct = (COMMON + LIBRDKAFKA).format(url=endpoint.url, ca=endpoint.directory / "ca.pem")
    token_file = Path(link.client_properties(endpoint.issuer.token("operator")[0] + "\r\n", "token"))
    from_file = COMMON.format(url=token_file.as_uri())
    link.tool.text("topic", "list", "-b", source.link_address, "--command-config", link.client_properties(from_file))
    with security.certificate_authority() as other:
        for text, code, cause in (
            (correct.replace(SECRET, SECRET + "-2"), REFUSED, "401 .invalid_client"),
            (correct.replace(str(endpoint.directory), str(other)), REFUSED, "certificate.*https.ca.location"),
            (correct.replace("/token", "/other"), REFUSED, "link.oauthbearer.allowed.urls"),
            (from_file, INVALID_ARGUMENTS, "from a file"),
        ):
            options = ("--source", source.link_address, "--source-config", link.client_properties(text))
            refusal = link.run("create", *options, code=code)
            expect_match("the refusal", refusal, cause)
            assert SECRET not in refusal
    expect("granted tokens", endpoint.tokens, [])
