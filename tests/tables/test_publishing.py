"""Publishing to another REST catalog, which a mock on loopback plays."""

from __future__ import annotations

import json
import ssl
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import pytest
from remote_site import until_reported
from remote_storage import Directory
from table_site import Table, TableSite

from cluster import eventually
from security import certificate_authority

pytestmark = [pytest.mark.suite("tables"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]

SECRET = "s3cret:+&"
NAMESPACES = "/api/v1/main/lake/namespaces"
NAMESPACE = f"{NAMESPACES}/raw%20data%1Fkafka"


def error(status: int, message: str, kind: str = "RESTException") -> tuple[int, Any]:
    """Return a response in Iceberg's format."""
    return status, {"error": {"message": message, "type": kind, "code": status}}


class Catalog(ThreadingHTTPServer):
    """A catalog with TLS, OAuth, a warehouse and a prefix."""

    def __init__(self, certificates: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificates / "server.store")
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.ca, self.secret, self.token = certificates / "ca.pem", SECRET, "t0ken"
        self.namespaces: list[list[str]] = []
        self.tables: dict[str, str] = {}
        # By table: the response that replaces a load, or a registration.
        self.loads: dict[str, tuple[int, Any]] = {}
        self.registrations: dict[str, tuple[int, Any]] = {}

    def respond(self, path: str, authorization: str | None, body: str) -> tuple[int, Any]:
        """Return the status and the JSON for a request."""
        if path == "/api/v1/oauth/tokens":
            form = {"grant_type": "client_credentials", "client_id": "id", "client_secret": self.secret, "scope": "all"}
            if dict(parse_qsl(body)) != form:
                return 401, {"error": "invalid_client", "error_description": f"{SECRET}\nin {body}"}
            return 200, {"access_token": self.token, "token_type": "bearer", "expires_in": 3600}
        if authorization != f"Bearer {self.token}":
            return error(401, f"{authorization} is revoked")
        if path == "/api/v1/config?warehouse=a%26b":
            return 200, {"defaults": {"prefix": "unused"}, "overrides": {"prefix": "main/lake"}}
        if path == NAMESPACES:
            self.namespaces.append(levels := json.loads(body)["namespace"])
            return (200, {"namespace": levels}) if self.namespaces.count(levels) == 1 else error(409, "it exists")
        return self.respond_for_table(path, body)

    def respond_for_table(self, path: str, body: str) -> tuple[int, Any]:
        """Register or load a table."""
        name = path.removeprefix(f"{NAMESPACE}/tables/").partition("?")[0]
        if path == f"{NAMESPACE}/register" and self.namespaces[:2] == [["raw data"], ["raw data", "kafka"]]:
            request = json.loads(body)
            name = request["name"]
            if name in self.registrations or not request["overwrite"]:
                return self.registrations.get(name, error(409, "it exists"))
            self.tables[name] = request["metadata-location"]
            self.loads.pop(name, None)
        if name not in self.tables:
            return error(404, "it is missing", "NoSuchTableException")
        return self.loads.get(name, (200, {"metadata-location": self.tables[name], "metadata": {}}))

    def await_current(self, table: Table) -> None:
        """Wait until the catalog has the newest version."""
        eventually(
            f"{table.name} is published",
            lambda: self.tables.get(table.name) == f"{table.location}/metadata/v{table.version()}.metadata.json",
        )


class Handler(BaseHTTPRequestHandler):
    """Passes requests to the catalog."""

    server: Catalog

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        status, reply = self.server.respond(self.path, self.headers["Authorization"], body)
        data = json.dumps(reply).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def catalog() -> Iterator[Catalog]:
    """The running mock."""
    with certificate_authority("server") as directory, Catalog(directory) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def publishing(binary: Path, new_directory: Callable[[], Directory], catalog: Catalog) -> Iterator[TableSite]:
    """A node that publishes to the mock."""
    configs = {"url": f"https://127.0.0.1:{catalog.server_port}/api/", "credential": f"id:{SECRET}", "scope": "all"}
    configs |= {"namespace": "raw data.kafka", "warehouse": "a&b"}
    with TableSite(binary, 1, new_directory(), {f"iceberg.catalog.{name}": it for name, it in configs.items()}) as site:
        site.node(1).settings["CHRONIK_ICEBERG_CATALOG_CA"] = str(catalog.ca)
        yield site.start()


def commit(table: Table) -> Table:
    """Add a row."""
    table.send([b"row"])
    table.await_committed()
    return table


def await_error(table: Table, part: str) -> str:
    """Wait until publishing fails with this text, and return the whole error."""

    def read() -> str:
        text = table.site.run("table", "describe", table.name)["publish_error"]
        assert part in (text or "")
        return text

    return until_reported(read)


def test_new_versions_and_a_recreated_topic_replace_the_entry(publishing: TableSite, catalog: Catalog) -> None:
    for _ in range(2):
        table = publishing.new_table(name="db.orders")
        catalog.await_current(commit(table))
        catalog.await_current(commit(table))
        table.delete()


def test_entry_of_a_deleted_file_is_replaced(publishing: TableSite, catalog: Catalog) -> None:
    catalog.await_current(table := commit(publishing.new_table()))
    catalog.loads[table.name] = error(404, f"no file {catalog.tables[table.name]}", "NotFoundException")
    catalog.await_current(commit(table))


def test_foreign_table_is_never_replaced(publishing: TableSite, catalog: Catalog) -> None:
    foreign = f"file:///another-cluster/iceberg/{'0' * 32}/metadata/v1.metadata.json"
    catalog.loads["unreadable"] = error(404, f"no file {foreign}", "NotFoundException")
    for name, cause in (("foreign", "has not published"), ("unreadable", "loading the table")):
        catalog.tables[name] = foreign
        await_error(table := publishing.new_table(name=name), cause)
        assert catalog.tables.pop(name) == foreign
        catalog.await_current(table)


@pytest.mark.parametrize("status", [200, 409])
def test_catalog_that_ignores_overwrite_is_reported(publishing: TableSite, catalog: Catalog, status: int) -> None:
    catalog.await_current(table := commit(publishing.new_table()))
    kept = (200, {"metadata-location": catalog.tables[table.name]})
    catalog.registrations[table.name] = kept if status == 200 else error(409, "it exists")
    await_error(commit(table), "ignores 'overwrite'")
    assert publishing.metric(f'chronik_table_publish_failing{{topic="{table.name}"}}') == 1
    del catalog.registrations[table.name]
    catalog.await_current(table)


def test_refused_credential_stops_no_commit_and_is_not_logged(publishing: TableSite, catalog: Catalog) -> None:
    catalog.await_current(table := commit(publishing.new_table()))
    catalog.secret, catalog.token = "another", "t0ken-2"
    try:
        text = await_error(commit(table), "cannot get a token")
        commit(table)
    finally:
        catalog.secret = SECRET
    catalog.await_current(table)
    assert "\n" not in text and "iceberg.catalog.credential" in text
    assert not any(it in text + publishing.node(1).log() for it in ("s3cret", "t0ken"))


@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("url", "glue://region", "Glue is not supported"),
        ("url", "127.0.0.1:PORT", "not a valid URL"),
        ("url", "https://id:s3cret@127.0.0.1:PORT", "iceberg.catalog.credential"),
        ("url", "https://127.0.0.1:PORT?warehouse=a", "iceberg.catalog.warehouse"),
        ("token.url", "file:///token", "not a valid URL"),
        ("namespace", "a..b", "not a namespace"),
        ("credential", "s3cret:", "has no secret"),
    ],
)
def test_bad_setting_prevents_the_start(
    new_site: Callable[..., TableSite], catalog: Catalog, name: str, value: str, cause: str
) -> None:
    site = new_site(configs={f"iceberg.catalog.{name}": value.replace("PORT", str(catalog.server_port))})
    assert cause in site.refusal()
    assert "s3cret" not in site.node(1).log()
