"""The REST catalog: its routes, its guards, and the cluster's users and ACLs."""

from __future__ import annotations

import http.client
import json
import re
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
from ports import free_port
from registry_port import PORT, RegistryPort, basic
from remote_storage import Directory
from table_readers import READERS, ReaderError, Readers, Source
from table_site import SECURED, Table, TableSite
from token_issuer import Issuer

from cluster import eventually
from daemon import Chronik
from security import JAAS, METRICS_TOKEN, PASSWORD, await_line, broker, java_sasl_properties

pytestmark = [pytest.mark.suite("tables"), pytest.mark.full, pytest.mark.chronik_only]
with_readers = pytest.mark.needs("iceberg", "iceberg-python")

TABLES = "namespaces/kafka/tables"
ADMIN = basic("admin", PASSWORD)
EXCHANGE = "urn:ietf:params:oauth:grant-type:token-exchange"


def call(
    node: Chronik, path: str, login: str = "", method: str = "GET", body: str | None = None, **headers: str
) -> tuple[int, Any]:
    """Return the status and the JSON of a response. A relative path is the catalog's."""
    with closing(http.client.HTTPConnection(f"127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}", timeout=60)) as port:
        headers |= {"Authorization": login} if login else {}
        port.request(method, path if path.startswith("/") else f"/iceberg/v1/{path}", body, headers)
        response = port.getresponse()
        data = response.read()
    return response.status, json.loads(data) if data.startswith(b"{") else data


def error_of(node: Chronik, path: str, login: str = "") -> tuple[int, str]:
    """Return the status and the type of an error in Iceberg's format."""
    status, body = call(node, path, login)
    assert body["error"]["code"] == status and body["error"]["message"]
    return status, body["error"]["type"]


def names(node: Chronik, login: str = "") -> list[str]:
    """Return the listed tables."""
    status, body = call(node, TABLES, login)
    assert status == 200, body
    return [it["name"] for it in body["identifiers"]]


def grant(node: Chronik, login: str = "", **form: str) -> tuple[int, Any]:
    """Request a token."""
    return call(node, "oauth/tokens", login, "POST", urlencode({"grant_type": "client_credentials"} | form))


def bearer(node: Chronik, login: str = "", **form: str) -> str:
    """Return the `Authorization` header for a new token."""
    status, body = grant(node, login, **form)
    assert (status, body.get("token_type"), body.get("expires_in")) == (200, "bearer", 3600), body
    return f"Bearer {body['access_token']}"


def filled(site: TableSite, name: str) -> Table:
    """Create a table with one row."""
    table = site.new_table(name=name)
    table.send([b"row"])
    table.await_committed()
    return table


def administer(site: TableSite, command: str, stdin: str = "") -> None:
    """Run a command of the CLI as the administrator."""
    properties = site.cluster.directory / "admin.properties"
    properties.write_text(f"security.protocol=SASL_PLAINTEXT\n{java_sasl_properties('PLAIN', 'admin', PASSWORD)}")
    arguments = [str(site.node(1).binary), *command.split(), "-b", site.bootstrap, "--command-config", str(properties)]
    subprocess.run(arguments, input=stdin, env={}, text=True, check=True, timeout=120)


def new_user(site: TableSite, user: str) -> str:
    """Create a user who may read the topic `granted`, and return its `Authorization` header."""
    administer(site, f"user create {user}", f"{user}: +%&password\n")
    administer(site, f"acl create --allow-principal {user} --operation read --topic granted")
    return basic(user, f"{user}: +%&password")


@pytest.fixture(scope="module")
def secured(binary: Path, new_directory: Callable[[], Directory]) -> Iterator[TableSite]:
    """Three secured nodes with the tables `granted` and `secret.one`. Node 1 has no registry."""
    with TableSite(
        binary, 3, new_directory(), SECURED | {"audit.log": "stdout", "metrics.token": METRICS_TOKEN}
    ) as site:
        del site.node(1).settings[PORT]
        filled(site.start(), "granted")
        filled(site, "secret.one")
        yield site


def test_node_without_a_bucket_has_an_empty_catalog(binary: Path, tmp_path: Path) -> None:
    with broker(binary, tmp_path, {"CHRONIK_METRICS_TOKEN": METRICS_TOKEN}) as node:
        assert "GET /v1/{prefix}/namespaces" in call(node, "config?warehouse=any")[1]["endpoints"]
        assert call(node, "namespaces?pageToken=&parent=") == (200, {"namespaces": [["kafka"]]})
        assert call(node, "namespaces?parent=kafka") == (200, {"namespaces": []})
        assert call(node, "namespaces/kafka") == (200, {"namespace": ["kafka"], "properties": {}})
        assert [call(node, f"namespaces/{it}", method="HEAD") for it in ("kafka", "x")] == [(204, b""), (404, b"")]
        for path in ("namespaces?parent=x", "namespaces/kafka%1Fx", "namespaces/%ff/tables"):
            assert error_of(node, path) == (404, "NoSuchNamespaceException")
        assert error_of(node, "namespaces/kafka/views") == (404, "NotFoundException")
        assert names(node) == names(node, bearer(node, basic("any", "thing"))) == []
        assert "remote.storage.url" in call(node, f"{TABLES}/clicks")[1]["error"]["message"]
        assert call(node, "/metrics")[0] == 401


def test_table_is_served_until_its_topic_is_deleted(single: TableSite) -> None:
    node, table = single.node(1), filled(single, "db.public.orders")
    for path in (f"{TABLES}/db.public%2Eorders?snapshots=all", "namespaces/kafka%1Fdb%1Fpublic/tables/orders"):
        body = call(node, path)[1]
        key = table.directory + body["metadata-location"].removeprefix(f"{table.location}/")
        assert body["metadata"] == json.loads(single.storage.get(key)) and body["metadata"]["snapshots"]
        assert call(node, path, method="HEAD") == (204, b"")
    for method in ("POST", "DELETE"):
        status, body = call(node, f"{TABLES}/{table.name}", method=method, body="{}")
        assert status == 405 and "read-only" in body["error"]["message"]
    eventually("the metrics have the row", lambda: single.metric(f'chronik_table_rows{{topic="{table.name}"}}') == 1)
    assert "table-publisher" not in node.thread_names()
    table.delete()
    assert table.name not in names(node)
    for name in (table.name, single.new_topic({}).name, "a%2Fb", "%00"):
        assert error_of(node, f"{TABLES}/{name}") == (404, "NoSuchTableException")


def test_pages_list_each_table_once(single: TableSite) -> None:
    node, created = single.node(1), {single.new_table().name for _ in range(3)}
    eventually("the tables are listed", lambda: created <= set(names(node)))
    listed, token = [], ""
    for _ in names(node):
        page = call(node, f"{TABLES}?pageSize=1&pageToken={token}")[1]
        listed += [it["name"] for it in page["identifiers"]]
        token = page.get("next-page-token")
    assert (listed, token) == (names(node), None)
    assert call(node, f"{TABLES}?pageSize=1") == call(node, TABLES)
    assert error_of(node, f"{TABLES}?pageSize=0") == (400, "BadRequestException")


def test_configured_port_accepts_any_host_name_but_no_foreign_page(single: TableSite) -> None:
    assert call(single.node(1), "config", Host="service.example")[0] == 200
    assert call(single.node(1), "config", Origin="http://page.example")[0] == 403


@with_readers
def test_duckdb_attaches_to_the_default_port(new_site: Callable[..., TableSite], readers: Readers) -> None:
    site = new_site()
    node = site.node(1)
    del node.settings["CHRONIK_HTTP_PORT"]
    node.settings["CHRONIK_CONSOLE"] = "read"
    filled(site.start(), "clicks")
    if "9644 to 9653 are in use" in node.log():
        pytest.skip("all default HTTP ports are in use")
    (port,) = re.findall(r"over HTTP on 127\.0\.0\.1:(\d+)", node.log())
    source = Source(catalog=f"http://localhost:{port}/iceberg")
    assert readers.sql(source, "SELECT count(*) AS n FROM c.kafka.clicks") == [{"n": 1}]
    node.settings["CHRONIK_HTTP_PORT"] = port
    status, body = call(node, "config", Host="service.example")
    assert status == 403 and "CHRONIK_HTTP_HOSTS" in body["error"]["message"]


@with_readers
def test_readers_list_and_load_only_readable_tables(secured: TableSite, readers: Readers) -> None:
    new_user(secured, "reader")
    source = replace(secured.catalog("granted"), login=("reader", "reader: +%&password"))
    for reader in READERS:
        assert readers.tables(reader, source) == ["kafka.granted"]
        assert len(readers.rows(reader, source)) == len(readers.rows(reader, secured.catalog("secret.one"))) == 1
        with pytest.raises(ReaderError, match=r"needs READ|403"):
            readers.rows(reader, replace(source, name="secret.one"))


def test_denial_is_audited_and_does_not_reveal_a_table(secured: TableSite) -> None:
    node, login = secured.node(1), new_user(secured, "curious")
    administer(secured, "acl create --allow-principal curious --operation describe --topic secret.one")
    for header in ("", f"Bearer {METRICS_TOKEN}", "Bearer chronik-catalog-anonymous", basic("nobody", "wrong")):
        for path in ("config", TABLES, f"{TABLES}/granted", "unknown"):
            assert error_of(node, path, header) == (401, "NotAuthorizedException")
    assert (names(node, login), names(node, ADMIN)) == (["granted"], ["granted", "secret.one"])
    for path, status in ((f"{TABLES}/secret.", 403), ("namespaces/kafka%1Fsecret/tables/", 404)):
        for method in ("GET", "HEAD"):
            existing, missing = (call(node, path + name, login, method) for name in ("one", "two"))
            assert existing[0] == status and str(existing) == str(missing).replace("two", "one")
    await_line(node, r'(?m)^(?=.*"class_uid":3002)(?=.*"name":"catalog").*nobody')
    await_line(node, r'(?m)^(?=.*"class_uid":6003)(?=.*/iceberg/v1/)(?=.*secret\.one).*curious')


def test_every_route_has_an_event_and_only_a_load_names_the_topic(secured: TableSite) -> None:
    node, login = secured.node(1), new_user(secured, "analyst")
    routes = [it.replace("/v1/{prefix}", "/v1") for it in call(node, "config", ADMIN)[1]["endpoints"]]
    for route in routes * 2:
        method, path = route.format(namespace="kafka", table="granted").split()
        assert call(node, f"/iceberg{path}", login, method)[0] in (200, 204), route
    assert call(node, "namespaces/kafka%1Fsecret/tables/one", login)[0] == 404
    assert call(node, f"{TABLES}/granted", login, "DELETE")[0] == 405
    await_line(node, r'(?m)^(?=.*"DELETE /iceberg/).*analyst')
    events = [json.loads(it) for it in node.log_path.read_text().splitlines() if '"class_uid":6003' in it]
    events = [it for it in events if it["actor"]["user"]["name"] == "analyst"]
    load = "GET /iceberg/v1/namespaces/{namespace}/tables/{table}"
    expected = [(it.replace(" ", " /iceberg"), 1) for it in routes] + [(load, 2), (load.replace("GET", "DELETE"), 2)]
    assert [(it["api"]["operation"], it["status_id"]) for it in events] == expected
    topics = [(it["api"]["operation"], it["resources"][0]) for it in events if it["resources"][0]["type"] == "topic"]
    assert topics == [(load, {"type": "topic", "name": name}) for name in ("granted", "secret.one")]


def test_token_works_on_every_node_until_the_password_changes(secured: TableSite) -> None:
    login = new_user(secured, "leaver")
    first, second, third = secured.cluster.nodes
    token = bearer(first, login)
    refresh = {"grant_type": EXCHANGE, "subject_token": token.split()[1]}
    tokens = [token, bearer(second, token, **refresh), bearer(third, login, grant_type=EXCHANGE, subject_token="old")]
    tokens.append(bearer(first, client_id="leaver", client_secret="leaver: +%&password"))
    assert [names(node, it) for node in secured.cluster.nodes for it in tokens] == [["granted"]] * 12
    administer(secured, "user delete leaver --yes")
    administer(secured, "user create leaver", "another-password\n")
    assert {call(node, TABLES, it)[0] for node in secured.cluster.nodes for it in tokens} == {401}
    assert grant(second, token, **refresh)[1]["error"] == "invalid_client"
    assert refresh["subject_token"] not in second.log()


def test_token_opens_nothing_but_the_catalog(secured: TableSite) -> None:
    node = secured.node(2)
    token = bearer(node, ADMIN)
    assert [call(node, it, token)[0] for it in (f"{TABLES}/secret.one", "/metrics", "/api/v1/topics")] == [
        200,
        401,
        401,
    ]
    with RegistryPort(node, token) as registry:
        assert registry.get().status == 401


def test_bad_token_requests_get_oauth_errors_and_then_a_delay(secured: TableSite) -> None:
    node = secured.node(1)
    assert grant(node, ADMIN, grant_type="password")[1]["error"] == "unsupported_grant_type"
    assert grant(node, ADMIN, grant_type=EXCHANGE, actor_token="x")[1]["error"] == "invalid_request"
    assert call(node, "oauth/tokens", ADMIN, "POST", "{}")[1]["error"] == "invalid_request"
    assert grant(node)[1]["error"] == grant(node, basic("forgetful", "wrong"))[1]["error"] == "invalid_client"
    eventually("attempts are delayed", lambda: grant(node, client_id="forgetful", client_secret="wrong")[0] == 429)


def test_token_survives_the_restart_of_a_node_without_a_secret(binary: Path, tmp_path: Path) -> None:
    users = JAAS.format("plain.PlainLoginModule") + ' user_alice="hers";'
    settings = {"CHRONIK_ADMIN_PASSWORD": PASSWORD, "CHRONIK_SASL_ENABLED_MECHANISMS": "PLAIN"}
    port, file = free_port(), tmp_path / "server.properties"
    file.write_text(
        f"listeners=SASL_PLAINTEXT://127.0.0.1:{port}\nlistener.name.sasl_plaintext.plain.sasl.jaas.config={users}\n"
    )
    with broker(binary, tmp_path, settings | {"CHRONIK_PROPERTIES": str(file)}, port) as node:
        token = bearer(node, basic("alice", "hers"))
        node.kill()
        node.spawn()
        eventually("the token is accepted", lambda: names(node, token) == [])
        assert call(node, TABLES, token[:-1])[0] == 401


@pytest.mark.needs("openssl")
def test_groups_of_a_providers_token_apply(new_site: Callable[..., TableSite], tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    (tmp_path / "keys.json").write_bytes(issuer.keys)
    configs = {"sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512,OAUTHBEARER", "sasl.oauthbearer.groups.claim.name": "g"}
    site = new_site(configs=SECURED | configs)
    site.node(1).settings |= Issuer.settings((tmp_path / "keys.json").as_uri())
    filled(site.start(), "sales")
    administer(site, "acl create --allow-principal Group:analysts --operation read --topic sales")
    for group, status in (("analysts", 200), ("others", 403)):
        token = issuer.token("alice", claims={"g": [group]})[0]
        assert call(site.node(1), f"{TABLES}/sales", f"Bearer {token}")[0] == status
