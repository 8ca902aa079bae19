"""The console of a cluster with a secret and certificates: authentication, ACLs, and TLS on the HTTP port."""

from __future__ import annotations

import contextlib
import json
import socket
import ssl
import subprocess
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, admin
from console_driver import PHONE, Console, check_accessibility, screenshot, themes
from console_login import LOCAL, OTHER, PASSWORD, ConsoleClient, submit_login
from playwright.sync_api import Browser
from ports import free_port, free_ports

import log_messages
from checks import expect
from cluster import Cluster, eventually, retried
from daemon import Chronik
from prerequisites import program

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console", "openssl", "kafka"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

TOKEN = "token-of-the-scraper"
LISTS = ["overview", "topics?internal=1", "groups", "nodes", "events", "clients", "events?own=1", "clients?own=1"]


def await_ready(node: Chronik) -> None:
    """Wait for the startup message, because the node does not respond to plaintext clients."""
    eventually("the startup message", lambda: "Console  http" in node.log_path.read_text())


def lacks_format(error: Exception) -> bool:
    """Whether users and ACLs are still rejected: a new cluster raises its metadata format after its nodes are ready."""
    return isinstance(error, KafkaException) and error.args[0].code() == KafkaError.UNSUPPORTED_VERSION


class Certificate:
    """A self-signed certificate for loopback, which all nodes use."""

    def __init__(self, directory: Path) -> None:
        self.path = directory / "node.pem"
        program("openssl")
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -keyout node.key"
            " -out node.pem -subj /CN=node -addext basicConstraints=CA:FALSE"
            " -addext subjectAltName=DNS:localhost,IP:127.0.0.1,IP:::1"
        )
        subprocess.run(command.split(), cwd=directory, check=True, capture_output=True)
        self.node_settings = {"CHRONIK_TLS_CERT": str(self.path), "CHRONIK_TLS_KEY": str(directory / "node.key")}

    def admin_settings(self, bootstrap: str) -> dict[str, str]:
        """Return the settings of a client that trusts this certificate and authenticates as `admin`."""
        return {
            "bootstrap.servers": bootstrap,
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self.path),
            "sasl.mechanism": "PLAIN",
            "sasl.username": "admin",
            "sasl.password": PASSWORD,
        }


class Secured:
    """Three nodes. The first has the default console mode, and the second is in write mode.

    `shop-a` and `vault` are each a topic and a group. The user alice may use only names with the prefix `shop-`.
    """

    def __init__(self, cluster: Cluster, certificate: Certificate) -> None:
        self.cluster, self.certificate = cluster, certificate
        cluster.nodes[1].settings["CHRONIK_CONSOLE"] = "write"
        for node, port in zip(cluster.nodes, free_ports(3), strict=True):
            node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "0"}
            node.spawn()
        for node in cluster.nodes:
            await_ready(node)
        settings = certificate.admin_settings(cluster.bootstrap) | {"log_level": "0"}
        self.admin = admin.AdminClient(settings | {"client.id": "vault"})
        retried(lambda: self.set_password("alice", PASSWORD), lacks_format)
        for kind in ("TOPIC", "GROUP"):
            self.allow("alice", kind, "shop-", "ALL")
        producer = Producer(settings)
        for name, future in self.admin.create_topics(
            [admin.NewTopic(name, 3, 3) for name in ("shop-a", "vault")]
        ).items():
            future.result()
            for partition in range(3):
                producer.produce(name, f"content {partition}", partition=partition)
            producer.flush()
            consumer = Consumer(settings | {"group.id": name, "auto.offset.reset": "earliest"})
            consumer.subscribe([name])
            expect("a record is read", consumer.poll(60) is not None, True)
            consumer.close()

    def set_password(self, user: str, password: str | None) -> None:
        """Create a user or change the password. Delete the user if `password` is `None`."""
        scram = admin.ScramMechanism.SCRAM_SHA_256
        change = admin.UserScramCredentialDeletion(user, scram)
        if password:
            change = admin.UserScramCredentialUpsertion(user, admin.ScramCredentialInfo(scram, 4096), password.encode())
        self.admin.alter_user_scram_credentials([change])[user].result()

    def allow(self, user: str, kind: str, prefix: str, operation: str, host: str = "*") -> None:
        """Add an ACL."""
        acl = admin.AclBinding(kind, prefix, "PREFIXED", f"User:{user}", host, operation, "ALLOW")
        self.admin.create_acls([acl])[acl].result()

    def client(self, node: int = 0) -> ConsoleClient:
        """Return a TLS client of a node that has not logged in."""
        return ConsoleClient(int(self.cluster.nodes[node].settings["CHRONIK_HTTP_PORT"]), self.certificate.path)


@pytest.fixture(scope="module")
def certificate() -> Iterator[Certificate]:
    with tempfile.TemporaryDirectory() as directory:
        yield Certificate(Path(directory))


@pytest.fixture(scope="module")
def secured(binary: Path, certificate: Certificate, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Secured]:
    secrets = {"CHRONIK_CLUSTER_SECRET": "s" * 32, "CHRONIK_ADMIN_PASSWORD": PASSWORD, "CHRONIK_METRICS_TOKEN": TOKEN}
    bucket = {"CHRONIK_REMOTE_STORAGE_URL": tmp_path_factory.mktemp("bucket").as_uri()}
    with Cluster(binary, settings=certificate.node_settings | secrets | bucket) as cluster:
        yield Secured(cluster, certificate)


def test_unauthenticated_client_gets_only_health_and_static_files(secured: Secured) -> None:
    """One port serves both TLS and plain HTTP. The metrics token gives no access to console pages."""
    for anonymous in (secured.client(1), replace(secured.client(1), trusted=None)):
        expect("health", json.loads(anonymous.text("/health/live")), {"status": "ok"})
        expect("a static file", anonymous.send("/login.js").status, 200)
        paths = [*LISTS, "topics/vault/records", "live?want=topics", "/metrics", "/cluster"]
        expect("paths open without authentication", [path for path in paths if anonymous.send(path).status != 401], [])
        expect("a change", anonymous.send("topics", {"topic": "x"}).status, 401)
        scraper = replace(anonymous, headers={"authorization": f"Bearer {TOKEN}"})
        opened = [path for path in paths if scraper.send(path).status != 401]
        expect("paths open to the token", opened, ["events?own=1", "clients?own=1", "/metrics", "/cluster"])
        expect("a cross-origin login", replace(anonymous, headers={"origin": "null"}).try_login("alice"), 403)


def test_login_leads_to_the_linked_page_and_logout_ends_the_session(secured: Secured, browser: Browser) -> None:
    console = Console(browser, f"https://localhost:{secured.client().port}/")
    with console.page("topics/shop-a") as page:
        submit_login(page, "alice", "another")
        page.get_by_role("alert").get_by_text("The user or the password is wrong").wait_for()
        for theme in themes(page):
            check_accessibility(page, f"the login page in {theme}")
            screenshot(page, f"login-{theme}")
        page.set_viewport_size({"width": PHONE[0], "height": PHONE[1]})
        expect("width on a phone", page.evaluate("document.documentElement.scrollWidth"), PHONE[0])
        submit_login(page, "alice")
        page.get_by_text("content").and_(page.locator("td")).first.wait_for()
        check_accessibility(page, "a page with its user")
        screenshot(page, "logged-in-phone")
        page.get_by_role("button", name="Log out").click()
        page.get_by_role("heading", name="Log in").wait_for()
        console.errors[:] = [error for error in console.errors if "401" not in error]
    alice = secured.client().authenticate("alice")
    elsewhere = replace(alice, port=secured.client(2).port)
    expect("logout on another node", elsewhere.send("logout", {}).status, 200)
    expect("the cookie after logout", alice.send("topics").status, 401)


def test_remote_storage_is_shown_only_to_users_who_see_all_events(secured: Secured, browser: Browser) -> None:
    root, alice = secured.client().authenticate("admin"), secured.client().authenticate("alice")

    def reporting_nodes() -> list[int]:
        remote = json.loads(root.text("overview"))["overview"].get("remote_storage", {})
        return [node["node"] for node in remote.get("nodes", [])]

    eventually("all nodes report", lambda: reporting_nodes() == [1, 2, 3])
    alice.await_text("topics/shop-a", "partitions")
    expect("pages with remote storage", [it for it in ("overview", "topics/shop-a") if "remote" in alice.text(it)], [])
    scraper = replace(secured.client(), headers={"authorization": f"Bearer {TOKEN}"})
    statuses = [client.send("remote-storage?own=1").status for client in (root, scraper, alice, secured.client())]
    expect("statuses of a node's report", statuses, [200, 200, 403, 401])
    console = Console(browser, f"https://localhost:{secured.client().port}/")
    with console.page() as page:
        submit_login(page, "admin")
        page.get_by_role("region", name="Remote storage").get_by_text("file://").wait_for()
        check_accessibility(page, "the overview with remote storage")


def test_user_sees_only_resources_that_acls_allow(secured: Secured) -> None:
    """Covers lists, charts, events and clients, while `admin` uses the same node."""
    root, alice = secured.client().authenticate("admin"), secured.client().authenticate("alice")
    for path in ("overview", "topics", "groups", "events", "clients"):
        root.await_text(path, "vault")
        alice.await_text(path, "User:alice" if path == "clients" else "shop-a")
    root.await_text("events", '"missing":[]')
    alice.await_text("overview", '"is_well":true')
    for partition in range(3):
        alice.await_text("topics/shop-a/records", f"content {partition}")
    expect("leaks", [path for path in LISTS if "vault" in alice.text(path)], [])
    expect("clients of others", "User:admin" in alice.text("clients") + alice.text("clients?own=1"), False)
    expect(
        "nodes that logged a denial",
        [node.node_id for node in secured.cluster.nodes if log_messages.ACCESS_DENIED in node.log()],
        [],
    )
    for path in (
        "topics/vault",
        "topics/vault/configs",
        "topics/vault/records",
        "topics/vault/records/0/0",
        "groups/vault",
    ):
        expect(path, alice.text(path), alice.text(path.replace("vault", "nothing")).replace("nothing", "vault"))


def test_changes_need_both_an_acl_and_write_mode(secured: Secured) -> None:
    expect("read only", secured.client().authenticate("admin").send("topics", {"topic": "shop-b"}).status, 405)
    alice = secured.client(1).authenticate("alice")
    expect("an allowed topic", json.loads(alice.text("topics", {"topic": "shop-b"})), {"done": "Created topic shop-b."})
    for path, body in [
        ("topics", {"topic": "other"}),
        ("topics/vault/records", {"value": "x"}),
        ("topics/vault/delete", {"name": "vault"}),
        ("groups/vault/delete", {"name": "vault"}),
    ]:
        response_text = alice.text(path, body)
        expect(response_text, "AUTHORIZATION_FAILED" in response_text, True)
    eventually("the log", lambda: f"User:alice at {LOCAL} requested " in secured.cluster.nodes[1].log())


def test_acls_and_sessions_are_bound_to_the_browser_address(secured: Secured) -> None:
    local, other = secured.client(), replace(secured.client(), address=OTHER)
    secured.set_password("carol", PASSWORD)
    secured.allow("carol", "TOPIC", "vault", "READ", OTHER)
    other.authenticate("carol").await_text("topics/vault/records", "content")
    local.authenticate("carol").await_text("topics/vault/records", "AUTHORIZATION_FAILED")
    expect("the cookie from another address", replace(other, address=LOCAL).send("topics").status, 401)


def test_password_change_and_user_deletion_end_sessions(secured: Secured, browser: Browser) -> None:
    """An open page returns to the login form."""
    bob = secured.client()
    secured.set_password("bob", PASSWORD)
    bob.authenticate("bob")
    bob.port = secured.client(2).port
    expect("the session on another node", bob.send("topics").status, 200)
    console = Console(browser, f"http://{LOCAL}:{bob.port}/")
    with console.page("topics") as page:
        submit_login(page, "bob")
        page.get_by_role("heading", name="Topics").wait_for()
        secured.set_password("bob", "another")
        page.get_by_role("heading", name="Log in").wait_for()
        console.errors[:] = [error for error in console.errors if "401" not in error]
    expect("the old session and password", (bob.send("topics").status, bob.try_login("bob")), (401, 401))
    expect("the new password", bob.authenticate("bob", "another").send("topics").status, 200)
    secured.set_password("bob", None)
    eventually("the session ends", lambda: bob.send("topics").status == 401)


def test_failed_logins_are_throttled_and_logged(secured: Secured) -> None:
    """The user can still log in from another address, and the log contains no password."""
    guesser, node = replace(secured.client(2), address=OTHER), secured.cluster.nodes[2]
    eventually("throttling", lambda: guesser.try_login("admin", "a guess") == 429)
    expect("from another address", secured.client(2).try_login("admin"), 200)
    eventually("the log", lambda: f"authentication as 'admin' with PLAIN from {OTHER} on the console" in node.log())
    expect("passwords in the log", ("a guess" in node.log(), PASSWORD in node.log()), (False, False))
    wrong = [("", ""), ("admin", ""), ("admin\0admin", PASSWORD), ("ANONYMOUS", "x"), ("x" * 2_000, "x")]
    expect(
        "invalid credentials", [guesser.try_login(*login) in (400, 401, 429) for login in wrong], [True] * len(wrong)
    )


def test_console_handshake_fails_without_the_node_keys(secured: Secured) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    for port in (secured.cluster.nodes[0].port, secured.client().port):
        with (
            socket.create_connection((LOCAL, port), 60) as plain,
            contextlib.suppress(ssl.SSLError, ConnectionError),
        ):
            plain.sendall(b"V")
            context.wrap_socket(plain).close()
            raise AssertionError(f"port {port} completed the handshake")


@pytest.mark.parametrize(
    "settings",
    [
        pytest.param({"CHRONIK_HTTP_BIND": LOCAL}, id="certificate-only"),
        pytest.param({"CHRONIK_ADMIN_PASSWORD": PASSWORD}, id="admin-password"),
    ],
)
def test_secured_single_node_needs_no_console_setting(
    binary: Path, certificate: Certificate, tmp_path: Path, settings: dict[str, str]
) -> None:
    """With an admin password, the CLI can also query the HTTP port."""
    client, node = ConsoleClient(free_port(), certificate.path), Chronik(binary, tmp_path / "node")
    node.settings |= certificate.node_settings | settings | {"CHRONIK_HTTP_PORT": str(client.port)}
    node.spawn()
    try:
        await_ready(node)
        if "CHRONIK_ADMIN_PASSWORD" in settings:
            expect("statuses without authentication", {client.send(path).status for path in LISTS}, {401})
            client.authenticate("admin")
            file = tmp_path / "admin.properties"
            lines = [f"{name}={value}" for name, value in certificate.admin_settings(node.bootstrap).items()]
            file.write_text("\n".join(lines), encoding="utf-8")
            command = [str(binary), "clients", "-b", node.bootstrap, "--command-config", str(file)]
            result = subprocess.run(command, capture_output=True, text=True, check=False)
            expect(f"clients: {result.stderr}", "admin" in result.stdout, True)
        client.await_text("overview", "The node is ready")
    finally:
        node.kill()
