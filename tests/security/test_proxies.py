"""Proxies in both directions: for a node's and the tool's own HTTP requests, and in front of the HTTP ports."""

from __future__ import annotations

import re
import select
import socket
import socketserver
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from access_site import Site
from audit_events import AUTHENTICATION
from identity_providers import person
from namespaces import unshare
from ports import free_port
from properties_node import write_properties
from registry_port import RegistryPort, basic
from sasl_client import is_accepted
from varied_provider import VariedProvider
from web_client import WebClient

from cluster import eventually
from prerequisites import ROOT, program
from security import NEW_CA, NEW_KEY, PASSWORD, await_line, openssl

pytestmark = [pytest.mark.suite("access"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]

# This machine, under an address that is not exempt from proxies as loopback is.
HOST = "0.0.0.0"
PROXY_AUTHORIZATION = f"Proxy-Authorization: {basic('me', 'p@ss')}\r\n"
SYSTEM_BUNDLE = "/etc/ssl/certs/ca-certificates.crt"
# These two occur only in headers.
CLIENT, DENIED = "192.0.2.7", "192.0.2.66"


def server_tls(directory: Path) -> ssl.SSLContext:
    """Create ca.pem, and server.pem with server.key for this machine."""
    (directory / "names").write_text(f"subjectAltName=IP:{HOST},IP:127.0.0.1\n")
    openssl(directory, f"{NEW_CA} -keyout ca.key -out ca.pem")
    openssl(directory, f"req -new {NEW_KEY} -keyout server.key -out server.csr -subj /CN=server")
    openssl(
        directory, "x509 -req -in server.csr -CA ca.pem -CAkey ca.key -CAcreateserial -extfile names -out server.pem"
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(directory / "server.pem", directory / "server.key")
    return tls


class HiddenProvider(VariedProvider):
    """Its URL has a closed port, so only the proxy reaches it."""

    def __init__(self, directory: Path, redirect_url: str) -> None:
        super().__init__(directory, redirect_url)
        self.url, self.tls = f"https://{HOST}:{free_port()}", server_tls(directory)


@contextmanager
def forward_proxy(port: int, provider_port: int, tls: ssl.SSLContext | None = None) -> Iterator[list[str]]:
    """Tunnel to the provider, and respond to plain requests with an empty list. Yields the request lines."""
    lines: list[str] = []

    class Handler(socketserver.StreamRequestHandler):
        def handle(self) -> None:
            head = [it.decode() for it in iter(lambda: self.rfile.readline() or b"\r\n", b"\r\n")]
            lines.extend(it.strip() for it in head[:1])
            if PROXY_AUTHORIZATION not in head:
                self.wfile.write(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n")
            elif not head[0].startswith("CONNECT"):
                self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]")
            else:
                self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
                with socket.create_connection(("127.0.0.1", provider_port)) as provider:
                    others = {self.connection: provider, provider: self.connection}
                    while data := (ready := select.select(others, [], [])[0][0]).recv(65_536):
                        others[ready].sendall(data)

    with socketserver.ThreadingTCPServer(("127.0.0.1", port), Handler) as server:
        server.daemon_threads = True
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield lines
        finally:
            server.shutdown()


def test_provider_and_registry_are_reached_through_the_proxy(binary: Path, tmp_path: Path) -> None:
    site, port = Site(binary, tmp_path, HiddenProvider), free_port()
    provider, url = site.provider, f"http://me:p%40ss@127.0.0.1:{port}"
    assert isinstance(provider, HiddenProvider)
    variables, ca = {"https_proxy": url, "http_proxy": url, "no_proxy": "other"}, str(tmp_path / "ca.pem")
    site.node.settings |= variables
    with forward_proxy(port, provider.port) as lines, site.running({"sasl.oauthbearer.jwks.ca": ca}):
        provider.access_token = provider.token(person("ann", "operators"))
        assert site.user_of(site.sign_on(person("ann"))) == "ann"
        assert is_accepted(site.node.bootstrap, "OAUTHBEARER", "", provider.access_token)
        assert set(lines) == {f"CONNECT {provider.url.removeprefix('https://')} HTTP/1.1"}

        registry = provider.url.replace("https", "http")
        site.tool.environment |= variables
        site.tool.text("schema", "list", "--schema-registry", registry)
        assert lines[-1].startswith(f"GET {registry}/")
        client = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER"} | {
            "sasl.oauthbearer.token.endpoint.url": f"{provider.url}/token",
            "https.ca.location": ca,
            "sasl.oauthbearer.client.id": "a",
            "sasl.oauthbearer.client.secret": "b",
        }
        command = ("topic", "list", "--command-config", write_properties(tmp_path / "oauth.properties", client))
        site.tool.text(*command)
        for change, cause in [
            ({"https_proxy": url.replace("p%40ss", "wrong-one")}, "HTTP 407 for CONNECT"),
            ({"https_proxy": url.replace("http", "socks5")}, "https_proxy is ignored"),
            ({"https_proxy": f"https://127.0.0.1:{provider.port}"}, "has failed: invalid peer certificate"),
            ({"no_proxy": HOST}, "connection refused"),
        ]:
            site.tool.environment |= variables | change
            done = site.tool.run(*command)
            assert done.returncode != 0 and cause in done.stderr.decode() and b"wrong-one" not in done.stderr


@pytest.mark.namespaces
@pytest.mark.parametrize("trusted", ["proxy", "provider"])
def test_https_proxy_is_used_only_if_the_system_trusts_its_ca(binary: Path, tmp_path: Path, trusted: str) -> None:
    """The node has its own mount namespace, in which the system trusts only the CA of the proxy or the provider."""
    site, port, directory = Site(binary, tmp_path, HiddenProvider), free_port(), tmp_path / "proxy"
    provider, cas = site.provider, {"proxy": directory / "ca.pem", "provider": tmp_path / "ca.pem"}
    directory.mkdir()
    mount = f'mount --no-mtab --bind "$0" {SYSTEM_BUNDLE} && exec "$@"'
    site.node.wrapper = [*unshare(), "sh", "-c", mount, str(cas[trusted])]
    site.node.settings |= {"https_proxy": f"https://me:p%40ss@127.0.0.1:{port}", "no_proxy": "other"}
    with (
        forward_proxy(port, provider.port, server_tls(directory)) as lines,
        site.running({"sasl.oauthbearer.jwks.ca": str(cas["provider"])}),
    ):
        if trusted == "provider":
            response = WebClient().send(site.api("oidc/login"))
            assert response.status == 502 and lines == [], response
            await_line(site.node, f"the proxy 127.0.0.1:{port} has failed: invalid peer certificate.*https_proxy")
            assert not re.search("p@ss|p%40ss", response.text + site.node.log_path.read_text())
            return
        token = provider.token(person("ann"))
        assert site.user_of(site.sign_on(person("ann"))) == "ann"
        assert is_accepted(site.node.bootstrap, "OAUTHBEARER", "", token)
        with RegistryPort(site.node, f"Bearer {token}") as registry:
            assert registry.get().status == 200
        assert WebClient().send(f"{site.url}/iceberg/v1/config", None, {"Authorization": f"Bearer {token}"}).json()
        assert set(lines) == {f"CONNECT {provider.url.removeprefix('https://')} HTTP/1.1"}


def addresses_of(site: Site, user: str) -> set[tuple[str, str]]:
    """Return the service and the address of each of a user's logins."""
    logins = [it for it in site.events() if it["class_uid"] == AUTHENTICATION and it.user == user]
    return {(it["service"]["name"], it["src_endpoint"]["ip"]) for it in logins}


@pytest.mark.parametrize("proxies", ["127.0.0.0/8", "127.0.0.2"])
def test_only_a_trusted_proxy_names_the_client_for_acls_events_and_delays(
    binary: Path, tmp_path: Path, proxies: str
) -> None:
    is_trusted = "/" in proxies
    with Site(binary, tmp_path).running({"http.trusted.proxies": proxies}) as site:
        topic = site.topic("User:bo").name
        site.tool.text("user", "create", "bo", given=PASSWORD.encode())
        deny = ("--deny-principal", "User:bo", "--deny-host", DENIED, "--operation", "all", "--topic", topic)
        site.tool.text("acl", "create", *deny)

        def headers(address: str, password: str = PASSWORD) -> dict[str, str]:
            return {"Authorization": basic("bo", password), "X-Forwarded-For": f"127.0.0.1, {address}"}

        with RegistryPort(site.node) as registry:
            for address in (CLIENT, DENIED, CLIENT):
                is_allowed = not is_trusted or address == CLIENT
                sent = headers(address) | {"Content-Type": "application/json"}
                registry.connection.request("POST", f"/subjects/{topic}-value/versions", r'{"schema": "\"int\""}', sent)
                with registry.connection.getresponse() as response:
                    assert response.read() and response.status == (200 if is_allowed else 403)
                records = WebClient().send(site.api(f"topics/{topic}/records"), None, headers(address))
                assert (records.status == 200) == is_allowed
                assert WebClient().send(f"{site.url}/iceberg/v1/config", None, headers(address)).status == 200
        expected = {CLIENT, DENIED} if is_trusted else {"127.0.0.1"}
        logins = addresses_of(site, "bo")
        assert {address for _, address in logins} == expected and len(logins) == 3 * len(expected)
        if not is_trusted:
            await_line(site.node, "Ignoring X-Forwarded-For from 127.0.0.1")
            return
        for url in (site.api("topics"), f"{site.url}/iceberg/v1/config"):
            statuses = (WebClient().send(url, None, headers(DENIED, "wrong")).status for _ in range(20))
            assert 429 in statuses
            assert WebClient().send(url, None, headers(CLIENT)).status == 200


@pytest.mark.needs("nginx")
def test_manuals_example_for_three_nodes_serves_the_console(binary: Path, tmp_path: Path) -> None:
    name, port = "kafka.example.com", free_port()
    site = Site(binary, tmp_path)
    server_tls(tmp_path)
    blocks = re.findall(r"```nginx\n(.*?)```", (ROOT / "docs/console.md").read_text(), re.DOTALL)
    (example,) = (it for it in blocks if "upstream" in it)
    example = re.sub(r"kafka\d:9644", site.node.url.removeprefix("http://"), example)
    example = example.replace("listen 443", f"listen 127.0.0.1:{port}").replace(
        "/etc/nginx/kafka", f"{tmp_path}/server"
    )
    paths = " ".join(f"{kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (tmp_path / "nginx.conf").write_text(
        "user root; daemon off; master_process off; pid nginx.pid; events {}\n"
        f"http {{ access_log off; {paths} {example} }}"
    )
    tls = ssl.create_default_context(cafile=tmp_path / "ca.pem")
    browser, api = WebClient(tls), f"https://127.0.0.1:{port}/api/v1"
    headers = {"Host": name, "Origin": f"https://{name}", "Content-Type": "application/json"}
    with site.running({"http.hosts": name, "http.trusted.proxies": "127.0.0.1"}):
        proxy = subprocess.Popen([program("nginx"), "-e", "stderr", "-p", tmp_path, "-c", "nginx.conf"])
        try:
            eventually("nginx serves the console", lambda: browser.send(f"{api}/session", None, headers).json())
            login = f'{{"user": "admin", "password": "{PASSWORD}"}}'.encode()
            assert browser.send(f"{api}/login", login, headers).status == 200
            assert browser.send(f"{api}/topics", None, headers).status == 200
        finally:
            proxy.kill()
            proxy.wait()
        upstream = WebClient().send(site.api("session"), None, {"Host": "chronik", "X-Forwarded-Host": name})
        assert upstream.status == 403 and "proxy_set_header Host" in upstream.text
