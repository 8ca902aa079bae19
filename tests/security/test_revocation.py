"""`user revoke` ends a user's access on every port and node, and names what it cannot end."""

from __future__ import annotations

import base64
import re
import signal
import ssl
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode

import pytest
from access_site import Node, Site
from brokers import until_successful
from cli_tool import Tool, printed
from gssapi_client import GssapiClient
from identity_providers import person
from kdc import SERVICE, running_kdc
from properties_node import AUTHORIZER, sasl_node
from registry_port import RegistryPort, basic
from sasl_client import is_accepted, log_in
from web_client import WebClient

import wire
from cluster import eventually
from data import topic_name
from schema_codec import Message
from security import PASSWORD, broker, certificate_authority, java_sasl_properties, tls_settings

pytestmark = [pytest.mark.suite("access"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]

SCRAM, USER_PASSWORD, AS_TOKEN = "SCRAM-SHA-256", "the-users-password", ",tokenauth=true"
NO_QUORUM = "the metadata quorum is unavailable"
# Returns whether a client still has access.
Probe = Callable[[], bool]


@pytest.fixture(scope="module")
def site(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Two brokers and a dedicated controller."""
    with Site(binary, tmp_path_factory.mktemp("revocation"), is_cluster=True).running() as running:
        yield running


def is_open(connection: wire.Connection) -> bool:
    try:
        return connection.request(wire.API_VERSIONS, 0, b"").i16() == 0
    except wire.Closed:
        return False


def run(tool: Tool, *arguments: str, code: int = 0, given: str = "") -> str:
    """Check a command's exit code, and return its standard error. Only a success may print "Done"."""
    done = tool.run(*arguments, given=given.encode())
    assert done.returncode == code and not (code and b"Done" in done.stdout), printed(done)
    return done.stderr.decode()


def follow_hint(tool: Tool, text: str, command: str, options: str = "") -> None:
    """Run a suggested command as printed."""
    (line,) = re.findall(rf"run: (chronik {command} .*)", text)
    done = tool.shell(f"{line} {options}")
    assert done.returncode == 0, printed(done)


def accepted(status: int) -> bool:
    assert status in (200, 401), status
    return status == 200


@dataclass
class User:
    """A user with a password and an account at the provider. Its methods log in."""

    site: Site
    stack: ExitStack
    name: str

    @classmethod
    def create(cls, site: Site, stack: ExitStack, name: str) -> User:
        site.tool.text("user", "create", name, given=USER_PASSWORD.encode())
        site.catch_up()
        user = cls(site, stack, name)
        eventually("the controller knows it", lambda: is_accepted(site.nodes[2].bootstrap, SCRAM, name, USER_PASSWORD))
        return user

    def connect(self, node: Node, mechanism: str, user: str, secret: str, extensions: str = "") -> wire.Connection:
        connection = self.stack.enter_context(wire.Connection(node.bootstrap))
        log_in(connection, mechanism, user, secret, extensions)
        return connection

    def new_token(self, node: Node, request: Message | None = None) -> tuple[str, str]:
        with wire.Connection(node.bootstrap) as connection:
            log_in(connection, SCRAM, self.name, USER_PASSWORD)
            token = self.site.admin.schemas.exchange(connection, "CreateDelegationToken", 3, request or {})
        assert token["ErrorCode"] == 0
        return token["TokenId"], base64.b64encode(token["Hmac"]).decode()

    def kafka(self, node: Node, mechanism: str, user: str, secret: str, extensions: str = "") -> Probe:
        connection = self.connect(node, mechanism, user, secret, extensions)
        return lambda: is_open(connection)

    def registry(self, node: Node, authorization: str) -> Probe:
        port = self.stack.enter_context(RegistryPort(node, authorization))
        return lambda: accepted(port.get().status)

    def catalog(self, node: Node, authorization: str) -> Probe:
        url, headers = f"{node.url}/iceberg/v1/config", {"Authorization": authorization}
        return lambda: accepted(WebClient().send(url, headers=headers).status)

    def console(self, node: Node, browser: WebClient) -> Probe:
        return lambda: accepted(browser.send(self.site.api("topics", node)).status)

    def log_in_everywhere(self) -> dict[tuple[str, int], Probe]:
        """Return a probe for each kind of login and each node that serves it."""
        site, name = self.site, self.name
        probes: dict[tuple[str, int], Probe] = {}
        jwt, password, token = site.provider.token(person(name)), basic(name, USER_PASSWORD), self.new_token(site.node)
        by_password, by_provider = WebClient(), site.sign_on(person(name))
        by_password.post(site.api("login"), {"user": name, "password": USER_PASSWORD}).json()
        form = urlencode({"grant_type": "client_credentials"}).encode()
        granted = WebClient().send(f"{site.url}/iceberg/v1/oauth/tokens", form, {"Authorization": password}).json()
        for number, node in enumerate(site.nodes, 1):
            kinds = {
                "SCRAM": self.kafka(node, SCRAM, name, USER_PASSWORD),
                "PLAIN": self.kafka(node, "PLAIN", name, USER_PASSWORD),
                "OAUTHBEARER": self.kafka(node, "OAUTHBEARER", "", jwt),
                "delegation token": self.kafka(node, SCRAM, *token, AS_TOKEN),
                "new login with the delegation token": self.token_login(node, token),
            }
            if node in site.brokers:
                kinds |= {
                    "console password": self.console(node, by_password),
                    "console single sign-on": self.console(node, by_provider),
                    "registry password": self.registry(node, password),
                    "registry OAuth": self.registry(node, f"Bearer {jwt}"),
                    "catalog password": self.catalog(node, password),
                    "catalog token": self.catalog(node, f"Bearer {granted['access_token']}"),
                    "catalog OAuth": self.catalog(node, f"Bearer {jwt}"),
                }
            probes |= {(kind, number): probe for kind, probe in kinds.items()}
        assert [key for key, probe in probes.items() if not probe()] == []
        return probes

    def token_login(self, node: Node, token: tuple[str, str]) -> Probe:
        return lambda: is_accepted(node.bootstrap, SCRAM, *token, AS_TOKEN)


@pytest.fixture
def new_user(site: Site) -> Iterator[Callable[[str], User]]:
    with ExitStack() as stack:
        yield lambda name: User.create(site, stack, name)


def surviving(probes: dict[tuple[str, int], Probe]) -> set[str]:
    return {kind for (kind, _), probe in probes.items() if probe()}


# Each of these requests presents the provider's token again.
OAUTH_REQUESTS = {"registry OAuth", "catalog OAuth"}
WITHOUT_PASSWORD = {"SCRAM", "PLAIN", "OAUTHBEARER", "delegation token", "new login with the delegation token"}


def test_revoke_ends_every_login_of_one_user_on_every_node(site: Site, new_user: Callable[[str], User]) -> None:
    tool, name = site.tool, topic_name("leaver")
    probes, others = new_user(name).log_in_everywhere(), new_user(f"{name}2").log_in_everywhere()
    listed = tool.json("user", "sessions", f"User:{name}")["sessions"]
    logins = (SCRAM, "PLAIN", "OAUTHBEARER", "delegation token")
    assert {(it["kind"], it["node"], it["login"]) for it in listed} == {
        *(("connection", node, login) for node in (1, 2, 3) for login in logins),
        ("console session", None, "password"),
        ("console session", None, "single sign-on"),
        ("delegation token", None, ""),
    }
    assert len(listed) == 15
    assert not tool.json("user", "revoke", name, "--dry-run")["is_applied"]
    assert all(probe() for probe in probes.values())

    warnings = run(tool, "user", "revoke", name, "--yes")
    assert surviving(probes) == OAUTH_REQUESTS
    assert not any(is_accepted(node.bootstrap, SCRAM, name, USER_PASSWORD) for node in site.nodes)
    assert all(probe() for probe in others.values())
    assert "has an OAuth token, it can log in again" in warnings and "log in to the console again" in warnings
    assert ("admin", "RevokeSessions", 1) in site.activity(name)
    assert "--if-exists" in run(tool, "user", "revoke", name, "--yes", code=1)
    run(tool, "user", "revoke", name, "--yes", "--if-exists")

    topic = site.topic(allow=f"User:{name}")
    site.expect_access(person(name), topic, True)
    follow_hint(tool, warnings, "acl create")
    site.catch_up()
    site.expect_access(person(name), topic, False)


@pytest.mark.parametrize(("command", "has_password"), [("delete", False), ("password", True)])
def test_change_of_the_password_names_what_survives(
    site: Site, new_user: Callable[[str], User], command: str, has_password: bool
) -> None:
    name = topic_name("o'neill")
    probes = new_user(name).log_in_everywhere()
    warnings = run(site.tool, "user", command, name, "--yes", given="another-password")
    site.catch_up()
    assert re.search(r"keeps \d+ connections, 1 console session, 1 delegation token;", warnings), warnings
    assert surviving(probes) == WITHOUT_PASSWORD | OAUTH_REQUESTS | {"console single sign-on"}
    follow_hint(site.tool, warnings, "user revoke", "--yes")
    assert surviving(probes) == OAUTH_REQUESTS
    assert is_accepted(site.node.bootstrap, SCRAM, name, "another-password") == has_password


@pytest.mark.parametrize("route", ["users/delete", "users/password"])
def test_console_names_what_survives(site: Site, new_user: Callable[[str], User], route: str) -> None:
    user = new_user(topic_name("edited"))
    user.new_token(site.node)
    body = {"user": user.name} | ({"name": user.name} if "delete" in route else {"password": "another-password"})
    response = site.sign_on(person("olga", "operators")).post(site.api(route), body)
    assert response.status == 200 and "1 delegation token; to end that access" in response.text, response.text


def test_deny_for_a_member_of_a_super_group_warns_and_revoke_ends_its_open_page(site: Site) -> None:
    name = topic_name("operator")
    browser = site.sign_on(person(name, "operators"))
    warning = run(site.tool, "acl", "create", "--deny-principal", name, "--topic", "payments")
    assert "no effect while" in warning and "Group:operators" in warning
    follow_hint(site.tool, warning, "user sessions", "| grep 'single sign-on.*super user'")
    with browser.opener.open(urllib.request.Request(site.api("live?want=overview")), timeout=90) as stream:
        assert stream.readline()
        warnings = run(site.tool, "user", "revoke", name, "--yes")
        site.topic()
        stream.read()
    assert "a DENY ACL cannot lock out" in warnings and "acl create" not in warnings
    assert [site.user_of(browser, node) for node in site.brokers] == [None, None]
    assert site.user_of(site.sign_on(person(name, "operators"))) == name


def test_token_for_another_user_ends_with_its_requester(site: Site, new_user: Callable[[str], User]) -> None:
    user, owner = new_user(topic_name("requester")), new_user(topic_name("owner"))
    allow = ("--allow-principal", user.name, "--operation", "create-tokens", "--user-principal", f"User:{owner.name}")
    site.tool.text("acl", "create", *allow)
    site.catch_up()
    token = user.new_token(site.node, {"OwnerPrincipalType": "User", "OwnerPrincipalName": owner.name})
    probes = [user.kafka(site.node, SCRAM, *token, AS_TOKEN), user.token_login(site.node, token)]
    probes.append(owner.kafka(site.node, SCRAM, owner.name, USER_PASSWORD))
    run(site.tool, "user", "revoke", user.name, "--yes")
    assert [probe() for probe in probes] == [False, False, True]


def test_waiting_fetch_and_unfinished_login_end_too(site: Site, new_user: Callable[[str], User]) -> None:
    user = new_user(topic_name("waiting"))
    topic = site.topic(allow=f"User:{user.name}")
    (leader,) = (node for node in site.brokers if node.bootstrap == topic.leader(0).bootstrap)
    fetching = user.connect(leader, SCRAM, user.name, USER_PASSWORD)
    fetching.send(wire.FETCH, 10, wire.fetch_body(topic.name, 0, 0, wait_ms=600_000))

    def revoke() -> None:
        run(site.tool, "user", "revoke", user.name, "--yes")

    with wire.Connection(leader.bootstrap) as connection, pytest.raises(wire.Closed):
        log_in(connection, SCRAM, user.name, USER_PASSWORD, before_proof=revoke)
    with pytest.raises(wire.Closed):
        fetching.receive()


def test_revoke_needs_alter_on_the_cluster_and_one_user(
    site: Site, new_user: Callable[[str], User], tmp_path: Path
) -> None:
    auditor, name = new_user(topic_name("auditor")), topic_name("victim")
    browser, file = site.sign_on(person(name)), tmp_path / "auditor.properties"
    file.write_text("security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties("PLAIN", auditor.name, USER_PASSWORD))
    options = (name, "--brokers-only", "--command-config", str(file))
    assert "DESCRIBE permission" in run(site.tool, "user", "sessions", *options, code=1)
    site.tool.text("acl", "create", "--allow-principal", auditor.name, "--operation", "describe", "--cluster")
    site.catch_up()
    assert "single sign-on" in site.tool.text("user", "sessions", *options)
    for option in ("--dry-run", "--yes"):
        assert "ALTER permission" in run(site.tool, "user", "revoke", *options, option, code=1)
    assert site.user_of(browser) == name
    for other in ("ANONYMOUS", "*", "User:"):
        assert "Name one authenticated user" in run(site.tool, "user", "revoke", other, "--yes", code=1)


def test_caller_can_revoke_its_own_other_connections(site: Site) -> None:
    with wire.Connection(site.node.bootstrap) as connection:
        log_in(connection, SCRAM, "admin", PASSWORD)
        assert "in the nodes' configuration" in run(site.tool, "user", "revoke", "admin", "--yes")
        assert not is_open(connection)


def test_revoke_names_a_node_that_hangs_and_reaches_the_others(site: Site, new_user: Callable[[str], User]) -> None:
    user = new_user(topic_name("distant"))
    probes = [user.kafka(node, SCRAM, user.name, USER_PASSWORD) for node in site.nodes]
    process = site.nodes[1].process
    assert process
    site.nodes[1].pause()
    try:
        assert "node 2" in run(site.tool, "user", "sessions", user.name, code=1)
        assert "node 2" in run(site.tool, "user", "revoke", user.name, "--keep-password", "--yes", code=1)
        assert [probes[0](), probes[2]()] == [False, False]
    finally:
        process.send_signal(signal.SIGCONT)
    run(site.tool, "user", "revoke", user.name, "--yes")
    assert not probes[1]()


def test_revoke_names_a_node_that_is_offline(site: Site, new_user: Callable[[str], User]) -> None:
    user, node = new_user(topic_name("early")), site.nodes[1]
    probe = user.kafka(site.node, SCRAM, user.name, USER_PASSWORD)
    assert node.stop() == 0
    try:
        error = run(site.tool, "user", "revoke", user.name, "--yes", code=1)
        assert "node 2 is offline" in error and "deleted the SCRAM password" in error
        assert not probe() and not is_accepted(site.node.bootstrap, SCRAM, user.name, USER_PASSWORD)
    finally:
        node.spawn()
        node.wait_until_ready()
        site.await_brokers()


@contextmanager
def without_quorum(site: Site) -> Iterator[None]:
    """Kill the only controller, and start it again afterwards."""
    controller = site.nodes[2]
    controller.kill()
    try:
        yield
    finally:
        controller.start()
        until_successful(site.catch_up)
        site.await_brokers()


@pytest.mark.parametrize("options", [(), ("--keep-password",), ("--brokers-only",)], ids=str)
def test_revoke_without_a_quorum_fails_but_closes_the_connections(
    site: Site, new_user: Callable[[str], User], options: tuple[str, ...]
) -> None:
    user = new_user(topic_name("stranded"))
    probes = user.log_in_everywhere()
    connections = [user.kafka(node, SCRAM, user.name, USER_PASSWORD) for node in site.brokers]
    with without_quorum(site):
        error = run(site.tool, "user", "revoke", user.name, "--yes", *options, code=1)
        assert NO_QUORUM in error and "deleted the SCRAM password" not in error, error
        assert ("may still be valid" in error) == ("--keep-password" not in options), error
        assert not any(probe() for probe in connections)
    run(site.tool, "user", "revoke", user.name, "--yes", "--if-exists")
    assert surviving(probes) == OAUTH_REQUESTS


@pytest.mark.parametrize("options", [(), ("--brokers-only",)], ids=str)
def test_session_that_began_without_a_quorum_is_not_reported_as_absent(site: Site, options: tuple[str, ...]) -> None:
    """Only the node that has started this session knows it, and it ends when the quorum returns."""
    name = topic_name("unlisted")
    with without_quorum(site):
        browser = site.sign_on(person(name))
        assert site.user_of(browser) == name
        for command in (("revoke", "--if-exists", "--yes"), ("revoke", "--if-exists", "--dry-run"), ("sessions",)):
            assert NO_QUORUM in run(site.tool, "user", *command, name, *options, code=1)
    eventually("the session has ended", lambda: site.user_of(browser) is None)


@pytest.mark.parametrize("old", [1, 2, 3], ids=["bootstrap-broker", "other-broker", "controller"])
@pytest.mark.long
def test_revoke_beside_an_earlier_release_fails_until_that_node_is_upgraded(
    binary: Path, release_5_binary: Path, tmp_path: Path, old: int
) -> None:
    site = Site(binary, tmp_path, is_cluster=True)
    for node in site.nodes:
        node.binary = release_5_binary

    def upgrade(node: Node) -> None:
        assert node.stop() == 0
        node.binary = binary
        node.start()
        site.await_brokers()

    with site.running(), ExitStack() as stack:
        last = site.nodes[old - 1]
        for node in site.nodes:
            if node is not last:
                upgrade(node)
        user = User.create(site, stack, "alice")
        probes = user.log_in_everywhere()
        for command in (
            ("sessions",),
            ("revoke", "--dry-run"),
            ("revoke", "--yes"),
            ("revoke", "--yes", "--if-exists"),
        ):
            error = run(site.tool, "user", *command, "alice", code=1)
            assert re.findall(r"node (\d) runs a release that cannot", error) == [str(old)], error
        site.catch_up()
        remaining = {key for key, probe in probes.items() if key[0] not in OAUTH_REQUESTS and probe()}
        assert remaining == {(kind, old) for kind in ("SCRAM", "PLAIN", "OAUTHBEARER", "delegation token")}
        upgrade(last)
        probe = user.kafka(last, "OAUTHBEARER", "", site.provider.token(person("alice")))
        run(site.tool, "user", "revoke", "alice", "--yes")
        assert not probe()


def admin_tool(binary: Path, address: str, directory: Path, protocol: str = "SASL_PLAINTEXT", more: str = "") -> Tool:
    file = directory / "admin.properties"
    file.write_text(f"security.protocol={protocol}\n{more}" + java_sasl_properties(SCRAM, "admin", PASSWORD))
    return Tool(binary, address, {"CHRONIK_COMMAND_CONFIG": str(file)})


@pytest.mark.long
def test_revoke_deletes_the_password_on_an_earlier_release_and_names_the_node(
    binary: Path, release_5_binary: Path, tmp_path: Path
) -> None:
    with broker(release_5_binary, tmp_path, {"CHRONIK_ADMIN_PASSWORD": PASSWORD}) as node:
        tool = admin_tool(binary, node.bootstrap, tmp_path)
        tool.text("user", "create", "alice", given=USER_PASSWORD.encode())
        assert "may keep connections" in run(tool, "user", "password", "alice", given=USER_PASSWORD)
        assert "node 1 runs a release that cannot" in run(tool, "user", "revoke", "alice", "--yes", code=1)
        assert not is_accepted(node.bootstrap, SCRAM, "alice", USER_PASSWORD)


def test_revoke_closes_a_certificates_connection_and_warns_that_it_can_return(binary: Path) -> None:
    with certificate_authority("server", "alice") as directory, ExitStack() as stack:
        settings = tls_settings(directory) | {
            "CHRONIK_CLUSTER_SECRET": "c" * 32,
            "CHRONIK_ADMIN_PASSWORD": PASSWORD,
            "CHRONIK_TLS_CLIENT_CA": str(directory / "ca.pem"),
        }
        node = stack.enter_context(broker(binary, directory, settings))
        trust = f"ssl.truststore.type=PEM\nssl.truststore.location={directory / 'ca.pem'}\n"
        tool = admin_tool(binary, node.bootstrap, directory, "SASL_SSL", trust)
        context = ssl.create_default_context(cafile=directory / "ca.pem")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        context.load_cert_chain(directory / "alice.store")
        connection = stack.enter_context(wire.Connection(node.bootstrap))
        connection.socket = context.wrap_socket(connection.socket, server_hostname="localhost")
        assert is_open(connection)
        assert [it["login"] for it in tool.json("user", "sessions", "CN=alice")["sessions"]] == ["certificate"]
        assert "has a client certificate, it can log in again" in run(tool, "user", "revoke", "CN=alice", "--yes")
        with pytest.raises((wire.Closed, ssl.SSLError)):
            connection.receive()


@pytest.mark.needs("kerberos")
def test_revoke_closes_kerberos_and_configured_logins_and_warns_that_they_can_return(
    binary: Path, tmp_path: Path
) -> None:
    with running_kdc() as kdc, ExitStack() as stack:
        plain = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="hers";'
        configs = AUTHORIZER | {
            "admin.password": PASSWORD,
            "allow.everyone.if.no.acl.found": "true",
            "sasl.enabled.mechanisms": f"GSSAPI,PLAIN,{SCRAM}",
            "sasl.kerberos.service.name": "kafka",
            "listener.name.client.gssapi.sasl.jaas.config": " ".join(kdc.jaas_entry(SERVICE).split()),
            "listener.name.client.plain.sasl.jaas.config": plain,
        }
        variables = {"KAFKA_OPTS": f"-Djava.security.krb5.conf={kdc.config}"}
        node = stack.enter_context(sasl_node(binary, tmp_path, configs, variables))
        by_ticket, by_password = (stack.enter_context(wire.Connection(node.bootstrap)) for _ in range(2))
        GssapiClient(kdc.kinit("alice")).log_in(by_ticket)
        log_in(by_password, "PLAIN", "alice", "hers")
        warnings = run(admin_tool(binary, node.bootstrap, tmp_path), "user", "revoke", "alice", "--yes")
        assert [is_open(by_ticket), is_open(by_password)] == [False, False]
        for text in ("has a Kerberos ticket", "in the nodes' configuration", "would lock out other users too"):
            assert text in warnings


def test_connections_between_nodes_are_not_listed_as_anonymous(site: Site) -> None:
    site.tool.text("topic", "create", topic_name("replicated"), "-p", "1", "-r", "2")
    eventually("a follower connects", lambda: "replication" in site.tool.text("clients", "replication"))
    own = site.tool.json("clients", "replication")["clients"]
    assert {(client["user"], client["is_node"]) for client in own} == {("User:ANONYMOUS", True)}
