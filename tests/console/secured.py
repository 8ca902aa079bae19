"""The console of a cluster with a secret and certificates: the log-in, rights, and TLS on the HTTP port."""

from __future__ import annotations

import contextlib
import functools
import http.client
import json
import socket
import ssl
import subprocess
import tempfile
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, admin
from driver import PHONE, Console, check_accessibility, themes
from playwright.sync_api import Browser, Page
from ports import free_port, free_ports

from cluster import Cluster, eventually, retried
from daemon import Chronik
from report import Case, expect

PASSWORD, TOKEN = "a pass:wörd", "token-of-the-scraper"
HERE, THERE = "127.0.0.1", "127.0.0.2"
LISTS = ["overview", "topics?internal=1", "groups", "nodes", "events", "clients", "events?own=1", "clients?own=1"]


@dataclass
class Visitor:
    """A program at one node's HTTP port, which keeps its cookie. With a certificate to trust it speaks TLS."""

    port: int
    trusted: Path | None = None
    address: str = HERE
    headers: dict[str, str] = field(default_factory=dict)

    def send(self, path: str, body: object = None) -> http.client.HTTPResponse:
        """GET, or POST with a body. A path without a slash before it lies below /api/v1/."""
        place: dict[str, Any] = {"host": HERE, "port": self.port, "timeout": 60, "source_address": (self.address, 0)}
        connection = http.client.HTTPConnection(**place)
        if self.trusted:
            connection = http.client.HTTPSConnection(**place, context=ssl.create_default_context(cafile=self.trusted))
        headers = {"origin": f"http://{HERE}:{self.port}", "content-type": "application/json"} | self.headers
        method, text = ("GET", None) if body is None else ("POST", json.dumps(body).encode())
        connection.request(method, path if path.startswith("/") else f"/api/v1/{path}", text, headers)
        answer = connection.getresponse()
        if cookie := answer.headers["Set-Cookie"]:
            value, *flags = cookie.split("; ")
            expect("the cookie", flags, ["HttpOnly", "SameSite=Strict", *(["Secure"] if self.trusted else [])])
            self.headers = self.headers | {"cookie": value}
        return answer

    def text(self, path: str, body: object = None) -> str:
        """What the answer says."""
        return self.send(path, body).read().decode()

    def attempt(self, user: str, password: str = PASSWORD) -> int:
        """The status of one log-in."""
        return self.send("login", {"user": user, "password": password}).status

    def log_in(self, user: str, password: str = PASSWORD) -> Visitor:
        """Log in, as soon as the node knows the user."""
        eventually(f"{user} logs in", lambda: self.attempt(user, password) == 200)
        return self

    def sees(self, path: str, words: str) -> None:
        """Wait until an answer has these words."""

        def has_them() -> bool:
            assert words in (text := self.text(path)), text[:600]
            return True

        eventually(f"{path} has {words}", has_them, 45)


def await_ready(node: Chronik) -> None:
    """Wait for the start message: the node answers no client without TLS."""
    eventually("the start message", lambda: "Console  http" in node.log_path.read_text())


def lacks_format(error: Exception) -> bool:
    """Whether users and ACLs are still refused: a new cluster's metadata format is raised after its nodes are ready."""
    return isinstance(error, KafkaException) and error.args[0].code() == KafkaError.UNSUPPORTED_VERSION


def fill_in(page: Page, user: str, password: str = PASSWORD) -> None:
    """Log in by keyboard."""
    page.get_by_label("User").fill(user)
    page.keyboard.press("Tab")
    page.keyboard.insert_text(password)
    page.keyboard.press("Enter")


class Suite:
    """Three nodes. The first has no setting for its console, and the second takes changes."""

    def __init__(self, binary: Path, browser: Browser, stack: contextlib.ExitStack, pictures: Path | None) -> None:
        self.binary, self.browser, self.stack, self.pictures = binary, browser, stack, pictures
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.certificate = self.directory / "node.pem"
        command = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -keyout node.key"
            " -out node.pem -subj /CN=node -addext basicConstraints=CA:FALSE"
            " -addext subjectAltName=DNS:localhost,IP:127.0.0.1,IP:::1"
        )
        subprocess.run(command.split(), cwd=self.directory, check=True, capture_output=True)
        self.tls = {"CHRONIK_TLS_CERT": str(self.certificate), "CHRONIK_TLS_KEY": str(self.directory / "node.key")}

    def cases(self) -> list[tuple[str, Case]]:
        """All cases, named after their functions."""
        cases = [
            self.strangers_get_the_verdict_and_the_page,
            self.a_visitor_logs_in_and_out,
            self.a_user_sees_what_the_acls_allow,
            self.a_user_changes_what_the_acls_allow,
            self.acls_count_the_address_of_the_browser,
            self.sessions_end_with_the_password,
            self.failures_are_slowed_and_audited,
            self.only_nodes_ask_for_visitors,
            self.a_node_alone_needs_no_setting,
        ]
        return [(f"secured: {case.__name__.replace('_', ' ')}", case) for case in cases]

    def settings(self, bootstrap: str) -> dict[str, str]:
        """How a client logs in as admin."""
        return {
            "bootstrap.servers": bootstrap,
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": str(self.certificate),
            "sasl.mechanism": "PLAIN",
            "sasl.username": "admin",
            "sasl.password": PASSWORD,
        }

    @functools.cached_property
    def cluster(self) -> Cluster:
        """A topic, a group and a client `shop-a`, whose kind alice may use, and the same as `vault`."""
        secrets = {
            "CHRONIK_CLUSTER_SECRET": "s" * 32,
            "CHRONIK_ADMIN_PASSWORD": PASSWORD,
            "CHRONIK_METRICS_TOKEN": TOKEN,
        }
        cluster = self.stack.enter_context(Cluster(self.binary, settings=self.tls | secrets))
        cluster.nodes[1].settings["CHRONIK_CONSOLE"] = "write"
        for node, port in zip(cluster.nodes, free_ports(3), strict=True):
            node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "0"}
            node.spawn()
        for node in cluster.nodes:
            await_ready(node)
        settings = self.settings(cluster.bootstrap) | {"log_level": "0"}
        self.admin = admin.AdminClient(settings | {"client.id": "vault"})
        retried(lambda: self.set_password("alice", PASSWORD), lacks_format)
        for kind in ("TOPIC", "GROUP"):
            self.allow("alice", kind, "shop-", "ALL")
        producer = Producer(settings)
        for name, made in self.admin.create_topics(
            [admin.NewTopic(name, 3, 3) for name in ("shop-a", "vault")]
        ).items():
            made.result()
            for partition in range(3):
                producer.produce(name, f"content {partition}", partition=partition)
            producer.flush()
            consumer = Consumer(settings | {"group.id": name, "auto.offset.reset": "earliest"})
            consumer.subscribe([name])
            expect("a record is read", consumer.poll(60) is not None, True)
            consumer.close()
        return cluster

    def set_password(self, user: str, password: str | None) -> None:
        """Make a user or give another password; without one, delete the user."""
        scram = admin.ScramMechanism.SCRAM_SHA_256
        change = admin.UserScramCredentialDeletion(user, scram)
        if password:
            change = admin.UserScramCredentialUpsertion(user, admin.ScramCredentialInfo(scram, 4096), password.encode())
        self.admin.alter_user_scram_credentials([change])[user].result()

    def allow(self, user: str, kind: str, prefix: str, operation: str, host: str = "*") -> None:
        """Add an ACL."""
        acl = admin.AclBinding(kind, prefix, "PREFIXED", f"User:{user}", host, operation, "ALLOW")
        self.admin.create_acls([acl])[acl].result()

    def visitor(self, node: int = 0) -> Visitor:
        """A stranger who speaks TLS."""
        return Visitor(int(self.cluster.nodes[node].settings["CHRONIK_HTTP_PORT"]), self.certificate)

    def strangers_get_the_verdict_and_the_page(self) -> None:
        """The same port speaks TLS and plain HTTP. The scraper's token opens no page."""
        for stranger in (self.visitor(1), replace(self.visitor(1), trusted=None)):
            expect("the verdict", json.loads(stranger.text("/health/live")), {"status": "ok"})
            expect("a file of the page", stranger.send("/login.js").status, 200)
            paths = [*LISTS, "topics/vault/records", "live?want=topics", "/metrics", "/cluster"]
            expect("open to strangers", [path for path in paths if stranger.send(path).status != 401], [])
            expect("a change", stranger.send("topics", {"topic": "x"}).status, 401)
            scraper = replace(stranger, headers={"authorization": f"Bearer {TOKEN}"})
            opened = [path for path in paths if scraper.send(path).status != 401]
            expect("open to the token", opened, ["events?own=1", "clients?own=1", "/metrics", "/cluster"])
            expect("a foreign page", replace(stranger, headers={"origin": "null"}).attempt("alice"), 403)

    def a_visitor_logs_in_and_out(self) -> None:
        """A link leads over the log-in to its page."""
        console = Console(self.browser, f"https://localhost:{self.visitor().port}/")
        with console.page("topics/shop-a") as page:
            fill_in(page, "alice", "another")
            page.get_by_role("alert").get_by_text("The user or the password is wrong").wait_for()
            for theme in themes(page):
                check_accessibility(page, f"the log-in in {theme}")
                if self.pictures:
                    page.screenshot(path=self.pictures / f"login-{theme}.png")
            page.set_viewport_size({"width": PHONE[0], "height": PHONE[1]})
            expect("width on a phone", page.evaluate("document.documentElement.scrollWidth"), PHONE[0])
            fill_in(page, "alice")
            page.get_by_text("content").and_(page.locator("td")).first.wait_for()
            check_accessibility(page, "a page with its user")
            if self.pictures:
                page.screenshot(path=self.pictures / "logged-in-phone.png")
            page.get_by_role("button", name="Log out").click()
            page.get_by_role("heading", name="Log in").wait_for()
            console.errors[:] = [error for error in console.errors if "401" not in error]
        alice = self.visitor().log_in("alice")
        alice.send("logout", {})
        expect("the cookie afterwards", alice.send("topics").status, 401)

    def a_user_sees_what_the_acls_allow(self) -> None:
        """In lists, plots, events and clients, while admin looks at the same node."""
        root, alice = self.visitor().log_in("admin"), self.visitor().log_in("alice")
        for path in ("overview", "topics", "groups", "events", "clients"):
            root.sees(path, "vault")
            alice.sees(path, "User:alice" if path == "clients" else "shop-a")
        root.sees("events", '"missing":[]')
        alice.sees("overview", '"is_well":true')
        for partition in range(3):
            alice.sees("topics/shop-a/records", f"content {partition}")
        expect("leaks", [path for path in LISTS if "vault" in alice.text(path)], [])
        expect("clients of others", "User:admin" in alice.text("clients") + alice.text("clients?own=1"), False)
        expect("denials for looking", [node.node_id for node in self.cluster.nodes if "is denied" in node.log()], [])
        for path in (
            "topics/vault",
            "topics/vault/configs",
            "topics/vault/records",
            "topics/vault/records/0/0",
            "groups/vault",
        ):
            expect(path, alice.text(path), alice.text(path.replace("vault", "nothing")).replace("nothing", "vault"))

    def a_user_changes_what_the_acls_allow(self) -> None:
        """And only at a node that takes changes."""
        expect("read only", self.visitor().log_in("admin").send("topics", {"topic": "shop-b"}).status, 405)
        alice = self.visitor(1).log_in("alice")
        expect("her topic", json.loads(alice.text("topics", {"topic": "shop-b"})), {"done": "shop-b is there."})
        for path, body in [
            ("topics", {"topic": "other"}),
            ("topics/vault/records", {"value": "x"}),
            ("topics/vault/delete", {"name": "vault"}),
            ("groups/vault/delete", {"name": "vault"}),
        ]:
            said = alice.text(path, body)
            expect(said, "AUTHORIZATION_FAILED" in said, True)
        eventually("the log", lambda: f"User:alice at {HERE} has asked the console" in self.cluster.nodes[1].log())

    def acls_count_the_address_of_the_browser(self) -> None:
        """Not that of the node; and a cookie holds where it was given."""
        here, there = self.visitor(), replace(self.visitor(), address=THERE)
        self.set_password("carol", PASSWORD)
        self.allow("carol", "TOPIC", "vault", "READ", THERE)
        there.log_in("carol").sees("topics/vault/records", "content")
        here.log_in("carol").sees("topics/vault/records", "AUTHORIZATION_FAILED")
        expect("the cookie elsewhere", replace(there, address=HERE).send("topics").status, 401)

    def sessions_end_with_the_password(self) -> None:
        """When it is changed and when the user is deleted; an open page returns to the log-in."""
        bob = self.visitor()
        self.set_password("bob", PASSWORD)
        bob.log_in("bob")
        console = Console(self.browser, f"http://{HERE}:{bob.port}/")
        with console.page("topics") as page:
            fill_in(page, "bob")
            page.get_by_role("heading", name="Topics").wait_for()
            self.set_password("bob", "another")
            page.get_by_role("heading", name="Log in").wait_for()
            console.errors[:] = [error for error in console.errors if "401" not in error]
        expect("the old session and password", (bob.send("topics").status, bob.attempt("bob")), (401, 401))
        expect("the new one", bob.log_in("bob", "another").send("topics").status, 200)
        self.set_password("bob", None)
        eventually("the session ends", lambda: bob.send("topics").status == 401)

    def failures_are_slowed_and_audited(self) -> None:
        """The user still comes in from elsewhere, and no password stands in the log."""
        guesser, node = replace(self.visitor(2), address=THERE), self.cluster.nodes[2]
        eventually("a pause", lambda: guesser.attempt("admin", "a guess") == 429)
        expect("from elsewhere", self.visitor(2).attempt("admin"), 200)
        eventually("the log", lambda: f"log-in as 'admin' by PLAIN from {THERE} on the console" in node.log())
        expect("passwords in the log", ("a guess" in node.log(), PASSWORD in node.log()), (False, False))
        wrong = [("", ""), ("admin", ""), ("admin\0admin", PASSWORD), ("ANONYMOUS", "x"), ("x" * 2_000, "x")]
        expect("odd names", [guesser.attempt(*login) in (400, 401, 429) for login in wrong], [True] * len(wrong))

    def only_nodes_ask_for_visitors(self) -> None:
        """A connection that begins like a console's and lacks the keys of the nodes ends in its handshake."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        for port in (self.cluster.nodes[0].port, self.visitor().port):
            with (
                socket.create_connection((HERE, port), 60) as plain,
                contextlib.suppress(ssl.SSLError, ConnectionError),
            ):
                plain.sendall(b"V")
                context.wrap_socket(plain).close()
                raise AssertionError(f"port {port} has finished the handshake")

    def a_node_alone_needs_no_setting(self) -> None:
        """With a certificate alone, and with the password of admin, by which the command line asks too."""
        for number, more in enumerate([{"CHRONIK_HTTP_BIND": HERE}, {"CHRONIK_ADMIN_PASSWORD": PASSWORD}]):
            visitor, node = Visitor(free_port(), self.certificate), Chronik(self.binary, self.directory / f"n{number}")
            node.settings |= self.tls | more | {"CHRONIK_HTTP_PORT": str(visitor.port)}
            node.spawn()
            self.stack.callback(node.kill)
            await_ready(node)
            if "CHRONIK_ADMIN_PASSWORD" in more:
                expect("strangers", {visitor.send(path).status for path in LISTS}, {401})
                visitor.log_in("admin")
                file = self.directory / "admin.properties"
                lines = [f"{name}={value}" for name, value in self.settings(node.bootstrap).items()]
                file.write_text("\n".join(lines), encoding="utf-8")
                command = [str(self.binary), "clients", "-b", node.bootstrap, "--command-config", str(file)]
                told = subprocess.run(command, capture_output=True, text=True, check=False)
                expect(f"clients: {told.stderr}", "admin" in told.stdout, True)
            visitor.sees("overview", "The node is ready")
            node.kill()
