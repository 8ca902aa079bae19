"""Uses each feature of a cluster and a secured node, and collects the facts of their commands, routes and metrics."""

from __future__ import annotations

import http.client
import json
import ssl
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import probes
import streams_client
from batch_client import Client
from cli_tool import LONG_TIMEOUTS, Tool
from confluent_kafka import Producer
from group_client import Member
from interface_facts import Facts, audit_facts, json_facts, metric_facts
from ports import free_port
from registry_port import PORT, RegistryPort, basic
from share_client import ACCEPT, ShareMember
from stored_tables import await_row_count
from token_issuer import Issuer

import security
from cluster import LONG_BROKER_SESSION, Cluster, create_assigned_topic, eventually
from daemon import Chronik, settings_of

TIMEOUT_S = 90
PASSWORD, TOKEN = "the-admin-password", "the-token-for-the-metrics"
# The members send no further heartbeats.
LONG_GROUP_SESSIONS = {
    f"group.{kind}.{name}session.timeout.ms": "900000"
    for kind in ("consumer", "share", "streams")
    for name in ("", "max.")
}
GROUPS = ("billing", "workers", "counter", "copy")
ROUTES = """
    overview pulse session topics topics/orders topics/orders/configs topics/orders/records topics/orders/records/0/0
    topics/orders/records/0/0/key topics/orders/records/0/0/value topics/absent groups nodes nodes/1/configs clients
    events links remote-storage live?want=pulse events?summary groups/copy/reset?to=start topics/orders/records?key=k
"""
CATALOG_ROUTES = """
    config namespaces namespaces/kafka namespaces/kafka/tables namespaces/kafka/tables?pageSize=1&pageToken=
    namespaces/kafka/tables/clicks namespaces/kafka/tables/absent
"""
ACL = {
    "principal": "User:bob",
    "host": "*",
    "permission": "allow",
    "operations": ["read"],
    "resource_type": "topic",
    "resource_name": "notes",
    "pattern_type": "literal",
}
CHANGES: dict[str, object] = {
    "topics": {"topic": "notes", "partitions": 1, "replicas": 1, "is_compacted": False},
    "topics/notes/configs": {"name": "retention.ms", "value": "86400000"},
    "topics/notes/records": {"key": "k", "value": "v"},
    "topics/notes/records/encoded": {
        "record": {"value": "edited"},
        "original": {"topic": "notes", "partition": 0, "offset": 0, "keep": ["key", "headers"]},
    },
    "topics/source/records/replay/plan": {"to": "notes"},
    "topics/source/records/replay": {"to": "notes"},
    "schemas/check": {"subject": "count", "type": "AVRO", "schema": '"int"'},
    "schemas": {"subject": "count", "type": "AVRO", "schema": '"int"'},
    "topics/notes/partitions": {"count": 2},
    "topics/notes/replicas": {"count": 1},
    "topics/notes/trim": {"name": "notes", "before": "end"},
    "groups/readers/reset": {"to": "end", "topic": "source"},
    "groups/readers/delete": {"name": "readers"},
    "topics/notes/delete": {"name": "notes"},
    "moves/cancel": {},
    "acls": ACL,
    "acls/delete": ACL,
    "users": {"user": "bob", "password": PASSWORD},
    "users/password": {"user": "bob", "password": PASSWORD},
    "users/delete": {"user": "bob", "name": "bob"},
    "quotas": {"entity": {"user": "bob"}, "values": {"producer_byte_rate": "1000000"}},
    "login": {"user": "admin", "password": PASSWORD},
    "logout": {},
}
SCHEMA = '{"type":"record","name":"Order","fields":[{"name":"k","type":"string"}]}'
VERSION = "/subjects/orders-value/versions/1"
REGISTRY_CHANGES: dict[str, object] = {
    "POST /subjects/:.test:other/versions": {"schema": '"int"', "metadata": {"properties": {"owner": "billing"}}},
    "POST /subjects/list/versions": {
        "schema": '{"type":"array","items":"Order"}',
        "references": [{"name": "Order", "subject": "orders-value", "version": 1}],
    },
    "POST /subjects/orders-value": {"schema": SCHEMA},
    "POST /compatibility/subjects/orders-value/versions?verbose=true": {"schema": '"int"'},
    f"POST /compatibility{VERSION}": {"schema": SCHEMA},
    "PUT /config/list": {"compatibility": "FULL"},
    "PUT /mode/list": {"mode": "READWRITE"},
}
REGISTRY_ROUTES = f"""
    /v1/metadata/id /v1/metadata/version /contexts /subjects /subjects/orders-value/versions {VERSION} {VERSION}/schema
    {VERSION}/referencedby /subjects/list/versions/latest /subjects/:.test:other/metadata?key=owner&value=billing
    /subjects/absent/versions /schemas /schemas/types /schemas/ids/1 /schemas/ids/1/schema /schemas/ids/1/subjects
    /schemas/ids/1/versions /schemas/guids/{{guid}} /schemas/guids/{{guid}}/ids /config /config/list /mode /mode/list
"""
REGISTRY_DELETIONS = ("/config/list", "/mode/list", "/subjects/list/versions/1", "/subjects/:.test:other")

# Observations without side effects, by subject.
Queries = dict[str, Callable[[], set[str]]]


class Target:
    """The commands and routes of a cluster or a single node."""

    def __init__(self, name: str, tool: Tool, nodes: list[Chronik], values: dict[str, object]) -> None:
        self.name, self.tool, self.nodes = name, tool, nodes
        # The values of the placeholders in commands, which differ between runs.
        self.values = values
        self.tls: ssl.SSLContext | None = None
        self.after_change: Callable[[], None] = lambda: None

    def change(self, *commands: str) -> Facts:
        """Run commands that must succeed."""
        facts = {}
        for command in commands:
            facts[f"{self.name}: chronik {command}"] = self._run(command, must_succeed=True)
            self.after_change()
        return facts

    def post(self, bodies: dict[str, object]) -> Facts:
        paths = {f"/api/v1/{route}": body for route, body in bodies.items()}
        return {f"{self.name}: POST {path}": self._request(self.nodes[0], path, body) for path, body in paths.items()}

    def commands(self, *commands: str) -> Queries:
        return {f"{self.name}: chronik {command}": partial(self._run, command) for command in commands}

    def routes(self, *routes: str) -> Queries:
        """Query each route on all nodes, because leaders and coordinators report more than the others."""

        def get(path: str) -> set[str]:
            return {fact for node in self.nodes for fact in self._request(node, path)}

        paths = (route if route.startswith("/") else f"/api/v1/{route}" for route in routes)
        return {f"{self.name}: GET {path}": partial(get, path) for path in paths}

    def registry(self, request: str, body: object = None) -> set[str]:
        """Send `METHOD PATH` to the schema registry."""
        method, path = request.format(**self.values).split()
        with RegistryPort(self.nodes[0]) as port:
            reply = port.call(method, path, body)
        assert request.startswith("GET") or reply.status == 200, f"{request}: {reply.body}"
        return {f"status {reply.status}", *json_facts(reply.body)}

    def _run(self, command: str, must_succeed: bool = False) -> set[str]:
        words = [word.format(**self.values) for word in command.split()]
        given = b'{"key": "k", "value": "v"}' if words[0] == "produce" else PASSWORD.encode()
        done = self.tool.run(*words, "--format", "json", *LONG_TIMEOUTS, given=given)
        assert done.returncode == 0 or not must_succeed, f"chronik {command}: {done.stderr.decode()}"
        fields = {fact for line in done.stdout.splitlines() for fact in json_facts(json.loads(line))}
        return {f"exit code {done.returncode}", *fields}

    @contextmanager
    def send(
        self, node: Chronik, request: str, headers: dict[str, str], body: str | None = None
    ) -> Iterator[http.client.HTTPResponse]:
        """Send `METHOD PATH` to a node's HTTP port."""
        port, (method, path) = int(node.settings["CHRONIK_HTTP_PORT"]), request.split()
        connection = http.client.HTTPConnection("localhost", port, timeout=TIMEOUT_S)
        if self.tls:
            connection = http.client.HTTPSConnection("localhost", port, timeout=TIMEOUT_S, context=self.tls)
            headers = headers | {"Origin": f"https://localhost:{port}"}
        with closing(connection):
            connection.request(method, path, body, headers)
            yield connection.getresponse()

    def _request(self, node: Chronik, path: str, body: object = None) -> set[str]:
        headers = {"Content-Type": "application/json"}
        if self.tls:
            headers["Authorization"] = basic("admin", PASSWORD) if path.startswith("/api") else f"Bearer {TOKEN}"
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body))
        with self.send(node, f"{method} {path}", headers, text) as response:
            assert body is None or response.status == 200, f"POST {path}: {response.read()!r}"
            facts = _response_facts(response)
            if path == "/metrics":
                facts.update(metric_facts(response.read().decode()))
            return facts


def _response_facts(response: http.client.HTTPResponse) -> set[str]:
    kind = response.headers.get_content_type()
    fields = json_facts(json.load(response)) if kind == "application/json" else ()
    return {f"status {response.status} with {kind}", *fields}


@contextmanager
def _identity_provider(issuer: Issuer) -> Iterator[dict[str, str]]:
    """Yield the one document that a mock provider returns for discovery, keys and tokens."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response_only(200)
            self.end_headers()
            self.wfile.write(json.dumps(document | json.loads(issuer.keys)).encode())

        do_POST = do_GET

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        url = f"http://127.0.0.1:{server.server_port}"
        document = dict.fromkeys(("issuer", "authorization_endpoint", "token_endpoint", "jwks_uri"), url)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield document
        finally:
            server.shutdown()


def tour(binary: Path, directory: Path, observe: Callable[[Queries], Facts]) -> Facts:
    """Return all facts. `observe` repeats queries until their results have settled."""
    bucket, properties = directory / "bucket", directory / "admin.properties"
    bucket.mkdir()
    common = {"CHRONIK_BIND": "127.0.0.1", "CHRONIK_CONSOLE": "write"}
    configs = LONG_BROKER_SESSION | LONG_GROUP_SESSIONS | {"remote.storage.url": bucket.as_uri()}
    configs["remote.log.manager.task.interval.ms"] = "2000"
    secrets = {"CHRONIK_ADMIN_PASSWORD": PASSWORD, "CHRONIK_METRICS_TOKEN": TOKEN, "CHRONIK_ADVERTISE": "localhost"}
    issuer, audit_log, http_port = Issuer(directory), directory / "audit.json", free_port()
    with security.certificate_authority("server") as keys, _identity_provider(issuer) as provider:
        access = {
            "audit.log": str(audit_log),
            "http.port": str(http_port),
            "schema.registry.port": str(free_port()),
            "sasl.oauthbearer.groups.claim.name": "groups",
            "console.oidc.issuer.url": provider["issuer"],
            "console.oidc.client.id": "chronik",
            "console.oidc.client.secret": PASSWORD,
            "console.oidc.redirect.url": f"https://localhost:{http_port}/api/v1/oidc/callback",
        }
        secrets |= {"CHRONIK_TLS_CERT": str(keys / "server.pem"), "CHRONIK_TLS_KEY": str(keys / "server.key")}
        printed = subprocess.check_output([binary, "client-properties"], env=secrets, text=True)
        properties.write_text(printed.replace("server.pem", "ca.pem"))
        with (
            security.broker(binary, directory, common | secrets | settings_of(access)) as node,
            Cluster(binary, settings=common | settings_of(configs)) as cluster,
        ):
            address = f"localhost:{node.port}"
            tool = Tool(binary, address, {"CHRONIK_COMMAND_CONFIG": str(properties)})
            secured = Target("secured", tool, [node], {"log": node.data_dir / "source-0"})
            secured.tls = ssl.create_default_context(cafile=keys / "ca.pem")
            secured.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
            probes.enable(cluster.nodes)
            cluster.nodes[0].settings[PORT] = str(free_port())
            cluster.start()
            values = {"bucket": bucket.as_uri(), "source": address, "properties": properties}
            target = Target("cluster", Tool(binary, cluster.bootstrap), [*cluster.nodes], values)
            target.after_change = cluster.catch_up
            facts = _tour_secured(secured, observe) | _tour_schemas(target, directory, observe)
            facts |= _tour_logins(secured, issuer, provider)
            facts |= _tour_cluster(target, directory, observe) | _tour_tables(target, observe)
    return facts | audit_facts(audit_log.read_text()) | _tour_loss(binary, observe) | _tour_dev(binary)


def _tour_secured(target: Target, observe: Callable[[Queries], Facts]) -> Facts:
    facts = target.change(
        "topic create source -p 1",
        "produce source",
        "group reset readers --topic source --to start --yes",
        "user create alice",
        "user password alice --yes",
        "acl create --allow-principal alice --operation read --topic source",
        "acl create --allow-principal Group:payments --operation read --topic source",
        "quota set --user alice produce=10MB",
    )
    module = "org.apache.kafka.common.security.scram.ScramLoginModule"
    as_alice = f'sasl.jaas.config={module} required username="alice" password="{PASSWORD}";'
    target.tool.raw("topic", "create", "denied", "--command-property", as_alice, code=1)
    facts |= observe(
        target.commands("user list", "acl list", "quota list", "log dump {log}", "log verify {log}", "version")
        | target.commands("doctor configs acls", "doctor identity", "user sessions admin")
        | target.routes("users", "acls", "quotas", "session", "/metrics")
    )
    facts |= target.post(CHANGES)
    return facts | target.change(
        "quota delete --user alice --yes",
        "acl delete --principal alice --topic source --yes",
        "user delete alice --yes",
        "user create dave",
        "user revoke dave --yes",
    )


def _tour_logins(target: Target, issuer: Issuer, provider: dict[str, str]) -> Facts:
    """Request a token for the catalog, and use single sign-on as a member of a group."""
    facts, headers = {}, {"Content-Type": "application/x-www-form-urlencoded"}

    def send(request: str, body: str | None = None) -> http.client.HTTPMessage:
        with target.send(target.nodes[0], request, headers, body) as response:
            assert response.status < 400, f"{request}: {response.read()!r}"
            facts[f"login: {request.partition('?')[0]}"] = _response_facts(response)
        if cookie := response.headers["Set-Cookie"]:
            headers["Cookie"] = cookie.partition(";")[0]
        return response.headers

    send("POST /iceberg/v1/oauth/tokens", f"grant_type=client_credentials&client_id=admin&client_secret={PASSWORD}")
    query = dict(parse_qsl(urlsplit(send("GET /api/v1/oidc/login")["Location"]).query))
    claims = {"iss": provider["issuer"], "nonce": query["nonce"], "groups": ["payments"]}
    provider["id_token"] = issuer.token("carol", "chronik", claims)[0]
    send(f"GET /api/v1/oidc/callback?code=1&state={query['state']}")
    send("GET /api/v1/session")
    send("GET /api/v1/topics/source/records/0/0")
    return facts


def _tour_schemas(target: Target, directory: Path, observe: Callable[[Queries], Facts]) -> Facts:
    schema, export = directory / "order.avsc", directory / "schemas.json"
    schema.write_text(SCHEMA)
    target.values |= {"schema": schema, "export": export}
    facts = target.change("schema create orders-value {schema}", "schema config orders-value --compatibility none")
    facts |= {f"registry: {request}": target.registry(request, body) for request, body in REGISTRY_CHANGES.items()}
    with RegistryPort(target.nodes[0]) as port:
        target.values["guid"] = port.get(VERSION).body["guid"]
    export.write_text(target.tool.text("schema", "export"))
    requests = [f"GET {path}" for path in REGISTRY_ROUTES.split()]
    commands = ["list", "list orders-value", "get orders-value", "get --id 1", "check orders-value {schema}", "status"]
    commands += [
        "diff orders-value 1 latest",
        "config",
        "mode",
        "export",
        "import {export} --dry-run",
        "release --dry-run",
    ]
    facts |= observe(
        {f"registry: {request}": partial(target.registry, request) for request in requests}
        | target.commands(*(f"schema {command}" for command in commands))
        | target.routes("schemas", "schemas/subject?subject=orders-value", "schemas/id?id=1")
        | target.routes("schemas/version?subject=orders-value&version=1")
    )
    facts |= {f"registry: DELETE {path}": target.registry(f"DELETE {path}") for path in REGISTRY_DELETIONS}
    return facts | target.change("schema delete list --permanent --yes")


def _tour_cluster(target: Target, directory: Path, observe: Callable[[Queries], Facts]) -> Facts:
    target.values["resources"] = resources = directory / "resources.json"
    resources.write_text('{"topics": [{"name": "applied", "partitions": 1}]}')
    facts = target.change(
        "topic create orders payments -p 1 -r 3 remote.storage.enable=true",
        "topic alter orders retention.ms=2d --yes",
        "config set share.auto.offset.reset=earliest --group workers --yes",
        "produce orders",
        "link create old --source {source} --source-config {properties} --yes",
        "link alter old --rate 10MB --yes",
        "link status old --wait 90s",
        "apply --file {resources}",
        "remote flush",
        "profile set staging -b {source}",
    )
    # The fields of a finding appear only if there is one.
    target.change("topic alter payments min.insync.replicas=1 --yes")
    address = target.nodes[0].bootstrap
    _join_groups(address)
    producer = Producer({"bootstrap.servers": address, "transactional.id": "open", "transaction.timeout.ms": 900_000})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce("payments", b"value")
    assert producer.flush(TIMEOUT_S) == 0
    facts |= target.change("group copy billing copy --yes")
    facts |= observe(
        target.commands(
            *(f"{noun} list" for noun in ("topic", "group", "node", "move", "link", "transaction", "profile")),
            *(f"group describe {group}" for group in GROUPS),
            *("status", "doctor versions", "events -n 500", "clients", "node describe 1", "link status old"),
            *("topic describe orders", "topic describe absent", "topic create", "consume orders --from start"),
            *("config get --topic orders", "config get --node 1", "remote inspect {bucket}"),
            *("transaction describe open", "transaction producers payments", "transaction find-hanging"),
            *("transaction terminate open --dry-run", "node remove 3 --dry-run", "link resume old --dry-run"),
            *("remote verify {bucket}", "upgrade finalize --dry-run", "group describe --regex bill.*"),
            *("replay orders --to applied --dry-run", "topic delete --regex app.* --dry-run"),
        )
        | target.routes("/", "/cluster", "/health/live", "/health/ready", "/health/in-sync", "/metrics")
        | target.routes(*ROUTES.split(), *(f"groups/{group}" for group in GROUPS))
    )
    return facts | target.change(
        "transaction abort open --yes",
        "group delete-offsets copy --topic orders --dry-run",
        "group delete copy --yes",
        "group reset billing --to start --remove-members --yes",
        "group delete --regex bill.* --yes",
        "replay orders --to applied --yes",
        "config unset retention.ms --topic orders --yes",
        # This lists the groups, so it must precede the commands that move their coordinators.
        "topic trim orders --before end --yes",
        "leader elect orders --dry-run",
        "node demote 3 --yes",
        "node reinstate 3 --yes",
        "move cancel --all --yes",
        "link promote old --failover --yes",
        "link delete old --yes",
        "topic delete orders --yes",
        "topic undelete --list",
        "topic undelete orders --as returned",
        "profile use staging",
        "profile delete staging",
    )


def _tour_tables(cluster: Target, observe: Callable[[Queries], Facts]) -> Facts:
    target = Target("tables", cluster.tool, cluster.nodes, {})
    target.after_change = cluster.after_change
    target.change("topic create clicks views -p 1 iceberg.mode=text iceberg.commit.interval.ms=500")
    target.change("produce clicks", "produce views")
    for topic in ("clicks", "views"):
        await_row_count(target.tool, topic, 1)
    facts = observe(
        target.commands("table list", "table describe clicks", "doctor tables")
        | target.routes("tables", "tables/clicks", "/metrics", *(f"/iceberg/v1/{it}" for it in CATALOG_ROUTES.split()))
    )
    facts["tables: GET /metrics"] = {it for it in facts["tables: GET /metrics"] if it.startswith("chronik_table")}
    for path in ("/iceberg/v1/namespaces/kafka", "/iceberg/v1/namespaces/kafka/tables/clicks"):
        with target.send(target.nodes[0], f"HEAD {path}", {}) as response:
            facts[f"tables: HEAD {path}"] = {f"status {response.status}"}
    return facts | target.change("table rebuild clicks --yes", "topic delete views --yes", "table drop views --yes")


def _tour_loss(binary: Path, observe: Callable[[Queries], Facts]) -> Facts:
    """Elect a replica that lacks a record, which the former leader then sets aside."""
    with Cluster(binary, settings=settings_of(LONG_BROKER_SESSION)) as cluster:
        probes.enable(cluster.nodes)
        cluster.start()
        leader, follower, other = cluster.nodes
        target = Target("loss", Tool(binary, other.bootstrap), [leader], {})
        with other.connect() as connection:
            create_assigned_topic(connection, "orders", [[leader.node_id, follower.node_id]])
        cluster.catch_up()
        target.tool.text("produce", "orders", '{"id": 1}', *LONG_TIMEOUTS)
        facts = target.change("schema infer orders")
        follower.stop()
        target.change("produce orders")
        leader.stop()
        follower.start()

        def is_elected() -> bool:
            target.tool.run("leader", "elect", "orders", "--unclean", "--yes")
            return follower.describe("orders")[0].leader == follower.node_id

        eventually("the follower is elected", is_elected)
        leader.start()
        eventually("the record is set aside", lambda: target.tool.run("set-aside", "print", "orders").stdout)
        facts |= observe(target.commands("set-aside list", "set-aside print orders") | target.routes("/metrics"))
        facts["loss: GET /metrics"] = {it for it in facts["loss: GET /metrics"] if "set_aside" in it}
        return facts | target.change("set-aside discard orders --yes")


def _tour_dev(binary: Path) -> Facts:
    tool = Tool(binary, "")
    command = [str(tool.path), "dev", "--any-port", "--format", "json"]
    with subprocess.Popen(command, env=tool.environment, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout
            started = json.loads(process.stdout.readline())
            tool.environment["CHRONIK_DEV_DIR"] = started["directory"]
            controls = (f"dev {it} 1" for it in ("pause", "resume", "kill", "start", "restart", "stop"))
            return {"dev: chronik dev": set(json_facts(started))} | Target("dev", tool, [], {}).change(*controls)
        finally:
            process.terminate()


def _join_groups(address: str) -> None:
    consumer = Member(address, "billing", "the-consumer")
    consumer.join("orders", 1)
    consumer.commit("orders", 0, 1)
    streams_client.join(address, "counter", "orders")
    with Client(address) as client:
        worker = ShareMember(client, "workers", "orders")
        worker.join()
        worker.leave(dict.fromkeys(worker.fetch(1), ACCEPT))
        ShareMember(client, "workers", "orders").join()
