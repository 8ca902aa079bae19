"""A secured node or cluster with groups, single sign-on and the audit log, together with its identity provider."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from urllib.parse import quote_plus

import audit_events
from audit_events import API_ACTIVITY, Event
from brokers import Brokers, Channel, Topic, error_code
from cli_tool import Tool
from identity_providers import CLIENT_ID, CLIENT_SECRET, Claims, MockProvider, Provider, person
from ports import free_port
from properties_node import write_properties
from registry_port import PORT, RegistryPort
from sasl_client import log_in
from token_issuer import AUDIENCE
from web_client import WebClient

import wire
from cluster import LONG_BROKER_SESSION, eventually
from daemon import Chronik
from data import topic_name
from log_messages import READY
from schema_codec import Message, Schemas
from security import METRICS_TOKEN, PASSWORD, SECRET, await_ready, java_sasl_properties

GROUPS_CLAIM = "sasl.oauthbearer.groups.claim.name"
CALLBACK = "/api/v1/oidc/callback"
# The last one is the start of every token.
SECRETS = (PASSWORD, SECRET, CLIENT_SECRET, METRICS_TOKEN, "eyJhbGci")


class Node(Chronik):
    """A node whose `configs` are in a properties file."""

    def __init__(self, binary: Path, data_dir: Path) -> None:
        super().__init__(binary, data_dir)
        self.settings = {"CHRONIK_HTTP_PORT": str(free_port()), "CHRONIK_HTTP_BIND": self.host}
        self.url = f"http://{self.host}:{self.settings['CHRONIK_HTTP_PORT']}"
        self.audit_path = data_dir.with_suffix(".json")

    def environment(self) -> dict[str, str]:
        configs = {"log.dirs": str(self.data_dir), "audit.log": str(self.audit_path)} | self.configs
        given = {name: value for name, value in configs.items() if value}
        path = write_properties(self.data_dir.with_suffix(".properties"), given)
        inherited = {name: value for name, value in super().environment().items() if not name.startswith("CHRONIK_")}
        return inherited | self.settings | {"CHRONIK_PROPERTIES": path}

    def restart(self, configs: dict[str, str]) -> None:
        """Restart gracefully with changed configs. An empty value removes a config."""
        assert self.stop() == 0
        start_count = self.log_path.read_text().count(READY)
        self.configs |= configs
        self.spawn()
        await_ready(self, start_count + 1)


class Site:
    """One node, or two brokers and a dedicated controller. `url` is the console's address behind a proxy."""

    def __init__(
        self,
        binary: Path,
        directory: Path,
        provider: type[Provider] = MockProvider,
        is_cluster: bool = False,
        url: str = "",
    ) -> None:
        self.nodes = [Node(binary, directory / f"node-{number}") for number in ([1, 2, 3] if is_cluster else [1])]
        self.brokers, self.node = self.nodes[:2], self.nodes[0]
        self.url = url or self.node.url
        self.provider = provider(directory, self.url + CALLBACK)
        self.admin = Brokers(Schemas(), self.brokers, ("admin", PASSWORD))
        client = directory / "admin.properties"
        client.write_text("security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties("PLAIN", "admin", PASSWORD))
        self.tool = Tool(binary, self.node.bootstrap, {"CHRONIK_COMMAND_CONFIG": str(client)})
        self.tool.environment["CHRONIK_METRICS_TOKEN"] = METRICS_TOKEN
        (directory / "client-secret").write_text(f"{CLIENT_SECRET}\n")
        for node in self.nodes:
            node.configs = {
                "listeners": f"SASL_PLAINTEXT://{node.bootstrap}",
                "admin.password": PASSWORD,
                "metrics.token": METRICS_TOKEN,
                "super.users": "Group:operators",
                "offsets.topic.num.partitions": "1",
                "group.initial.rebalance.delay.ms": "0",
                "delegation.token.secret.key": SECRET,
                "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256,OAUTHBEARER",
                "sasl.oauthbearer.jwks.endpoint.url": f"{self.provider.url}/jwks",
                "sasl.oauthbearer.expected.issuer": self.provider.url,
                "sasl.oauthbearer.expected.audience": AUDIENCE,
                "sasl.oauthbearer.sub.claim.name": "preferred_username",
                GROUPS_CLAIM: "groups",
                "console": "write",
                "console.oidc.issuer.url": self.provider.url,
                "console.oidc.client.id": CLIENT_ID,
                "console.oidc.client.secret.file": str(directory / "client-secret"),
                "console.oidc.redirect.url": self.url + CALLBACK,
            }
        for node in self.brokers:
            node.settings[PORT] = str(free_port())
        if is_cluster:
            self._form_cluster()

    def _form_cluster(self) -> None:
        controller = self.nodes[2]
        for number, node in enumerate(self.nodes, 1):
            node.configs |= LONG_BROKER_SESSION | {
                "node.id": str(number),
                "process.roles": "controller" if node is controller else "broker",
                "controller.quorum.voters": f"3@{controller.bootstrap}",
                "controller.listener.names": "CONTROLLER",
                "listener.security.protocol.map": "CONTROLLER:SASL_PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT",
                "cluster.secret": SECRET,
                "offsets.topic.replication.factor": "2",
            }
        controller.configs["listeners"] = f"CONTROLLER://{controller.bootstrap}"

    @contextmanager
    def running(self, configs: dict[str, str] | None = None) -> Iterator[Site]:
        """Run the provider and the nodes. Afterwards, all events must be valid, and no log may have a secret."""
        with self.provider, ExitStack() as stack:
            self.provider.start()
            for node in self.nodes:
                node.configs |= configs or {}
                stack.callback(node.kill)
                node.spawn()
            for node in self.nodes:
                node.wait_until_ready()
            self.await_brokers()
            yield self
            for node in self.nodes:
                assert node.stop() == 0
                text = node.log_path.read_text()
                if node.audit_path.is_file():
                    text += str(audit_events.read(node.audit_path))
                assert [it for it in SECRETS if it in text] == []

    def await_brokers(self) -> None:
        """Wait until all brokers are unfenced, and their HTTP ports serve too."""

        def counts() -> set[int]:
            return {len(self.admin.call("DescribeCluster", 0, {}, it)["Brokers"]) for it in self.brokers}

        eventually("the brokers are unfenced", lambda: counts() == {len(self.brokers)})
        eventually(
            "they are ready", lambda: all(WebClient().send(f"{it.url}/health/ready").json() for it in self.brokers)
        )

    def catch_up(self) -> None:
        """Wait until the brokers have applied all changes, as DescribeClientQuotas does."""
        for node in self.brokers:
            assert error_code(self.admin.call("DescribeClientQuotas", 1, {}, node)) == 0

    def topic(self, allow: str = "", deny: str = "") -> Topic:
        """Create a topic, with all operations on it and on the group of its name allowed or denied to a principal."""
        topic = Topic.create(self.admin, len(self.brokers))
        for option, principal in (("--allow-principal", allow), ("--deny-principal", deny)):
            if principal:
                resources = ("--topic", topic.name, "--group", topic.name)
                self.tool.text("acl", "create", option, principal, "--operation", "all", *resources)
        self.catch_up()
        return topic

    @contextmanager
    def connect(self, claims: Claims, address: str = "") -> Iterator[Channel]:
        """Yield a connection that has authenticated with a token."""
        with closing(Channel(self.admin.schemas, address or self.node.bootstrap)) as channel:
            log_in(channel.connection, "OAUTHBEARER", "", self.provider.token(claims))
            yield channel

    def call(self, claims: Claims, api: str, version: int, request: Message, address: str = "") -> int:
        """Send a request with a token, and return its error code."""
        with self.connect(claims, address) as channel:
            channel.send(api, version, request)
            return error_code(channel.receive())

    def registry(self, claims: Claims, node: Node | None = None) -> RegistryPort:
        """Connect to the registry with a token."""
        return RegistryPort(node or self.node, f"Bearer {self.provider.token(claims)}")

    def api(self, path: str, node: Node | None = None) -> str:
        """Return the URL of one of the console's routes."""
        return f"{node.url if node else self.url}/api/v1/{path}"

    def begin_login(self, browser: WebClient, claims: Claims, page: str = "", node: Node | None = None) -> str:
        """Log in at the provider, and return the URL of the callback."""
        return self.provider.authorize(browser.redirect(self.api(f"oidc/login?page={quote_plus(page)}", node)), claims)

    def sign_on(self, claims: Claims) -> WebClient:
        """Return a browser that has logged in to the console."""
        browser = WebClient()
        assert browser.redirect(self.begin_login(browser, claims)) == f"{self.url}/"
        return browser

    def user_of(self, browser: WebClient, node: Node | None = None) -> str | None:
        """Return the user of a browser's session."""
        return browser.send(self.api("session", node)).json().get("user")

    def expect_access(self, claims: Claims, topic: Topic, is_allowed: bool) -> None:
        """Check that Kafka's APIs, the registry and the console all allow or all deny a topic, through each broker."""
        browser, name = self.sign_on(claims), topic.name
        for partition, node in enumerate(self.brokers):
            with self.connect(claims, topic.leader(partition).bootstrap) as channel:
                produced, _ = wire.produce(channel.connection, name, wire.batch(b"paid").encode(), partition=partition)
                fetched, _, _ = wire.fetch(channel.connection, name, partition)
            assert (produced, fetched) == ((0, 0) if is_allowed else (29, 29))
            with self.registry(claims, node) as registry:
                reply = registry.register(
                    f"{name}-value", f'{{"type": "fixed", "name": "a", "size": 1, "n": {partition}}}'
                )
            assert reply.status == (200 if is_allowed else 403), reply.body
            # The partitions have different leaders, so the console also reads from the other broker.
            response = browser.send(self.api(f"topics/{name}/records", node))
            assert (response.status == 200) == is_allowed, response.text
            assert ("paid" if is_allowed else "TOPIC_AUTHORIZATION_FAILED") in response.text

    def events(self) -> list[Event]:
        """Return the events of all completed requests. A final login on each node shows that they are written."""
        marker = topic_name("marker")
        for node in self.nodes:

            def is_written(node: Node = node) -> bool:
                return any(it.user == marker for it in audit_events.read(node.audit_path))

            with self.connect(person(marker) | {"email": marker}, node.bootstrap):
                eventually("the last event is written", is_written)
        events = [event for node in self.nodes for event in audit_events.read(node.audit_path)]
        return sorted((it for it in events if not str(it.user).startswith("marker")), key=lambda it: it["time"])

    def activity(self, resource: str) -> list[tuple[str | None, str | None, int]]:
        """Return the user, the operation and the status of each event about a resource, except for counted repeats."""
        events = [it for it in self.events() if it["class_uid"] == API_ACTIVITY and "count" not in it]
        return [(it.user, it.operation, it["status_id"]) for it in events if resource in it.resources]
