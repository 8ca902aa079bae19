"""A broker with Kafka's SASL settings on several listeners. The same files and tests work with `--kafka`."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from ports import free_port
from sasl_client import is_accepted, log_in
from token_issuer import AUDIENCE, ISSUER, Issuer

import wire
from cluster import eventually
from daemon import Chronik, Daemon, Kafka
from security import CREATE_ACLS, JAAS

pytestmark = [pytest.mark.suite("sasl-listeners"), pytest.mark.full, pytest.mark.needs("openssl")]

PLAIN, SCRAM = JAAS.format("plain.PlainLoginModule"), JAAS.format("scram.ScramLoginModule")
OAUTH = JAAS.format("oauthbearer.OAuthBearerLoginModule")
HANDLER = "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler"
SHA_256, SHA_512 = "SCRAM-SHA-256", "SCRAM-SHA-512"
MECHANISMS = {
    "inside": "PLAIN",
    "outside": f"PLAIN,{SHA_256}",
    "shared": "PLAIN",
    "stored": f"{SHA_256},{SHA_512}",
    "tokens": "OAUTHBEARER",
    "partner": "OAUTHBEARER",
}
JAAS_FILE = rf"""// Listeners without a section of their own.
KafkaServer {{
    {PLAIN} username="broker" password="broker" user_carol="c\t\"\101" /* user_gone="gone" */;
    {PLAIN} user_carol="second" "user_dave@example.com"="d;}}";
}};
outside.KafkaServer {{
    {PLAIN} user_bob="bob" user_erin="erin-plain";
    {SCRAM} user_frank="frank";
}};
"""
INITIAL_USERS = [f"{SHA_256}=[name=erin,password=erin-scram]", f'{SHA_512}=[name=grace,password="g]=",iterations=8192]']
ALLOW, DENY = 3, 2
TOPIC_AUTHORIZATION_FAILED, INVALID_REQUEST = 29, 42


@dataclass
class Setup:
    """The broker, the addresses of its SASL listeners, and its token issuer."""

    broker: Daemon
    addresses: dict[str, str]
    issuer: Issuer


class JaasKafka(Kafka):
    """Kafka with a JAAS file and initial SCRAM users."""

    options = ""

    def environment(self) -> dict[str, str]:
        return super().environment() | {"JAVA_TOOL_OPTIONS": self.options}

    def prepare(self) -> None:
        self.properties.write_text(self._properties())
        arguments = ["format", "--ignore-formatted", "-t", "Y2hyb25pay10ZXN0cy1rZg", "-c", str(self.properties)]
        users = [f"--add-scram={user}" for user in INITIAL_USERS]
        subprocess.run(self._java("kafka.tools.StorageTool", *arguments, *users), check=True, capture_output=True)


def properties(addresses: dict[str, str], http_url: str, file_url: str) -> dict[str, str]:
    """Return the security settings of both brokers."""
    protocols = [f"{name.upper()}:SASL_PLAINTEXT" for name in addresses]
    tokens, partner = "listener.name.tokens.oauthbearer", "listener.name.partner.oauthbearer"
    return {
        "listener.security.protocol.map": ",".join(["PLAINTEXT:PLAINTEXT", "CONTROLLER:PLAINTEXT", *protocols]),
        **{f"listener.name.{name}.sasl.enabled.mechanisms": value for name, value in MECHANISMS.items()},
        "listener.name.inside.plain.sasl.jaas.config": f'{PLAIN} user_alice="alice" user_bob="bob-inside";',
        "listener.name.inside.plain.connections.max.reauth.ms": "700000",
        "listener.name.stored.connections.max.reauth.ms": "800000",
        **{f"listener.name.stored.{name.lower()}.sasl.jaas.config": f"{SCRAM};" for name in (SHA_256, SHA_512)},
        "sasl.jaas.config": f'{PLAIN} user_unprefixed="unprefixed";',
        **{f"{prefix}.sasl.jaas.config": f"{OAUTH};" for prefix in (tokens, partner)},
        **{f"{prefix}.sasl.server.callback.handler.class": HANDLER for prefix in (tokens, partner)},
        "sasl.oauthbearer.expected.audience": f"other, {AUDIENCE}",
        f"{tokens}.sasl.oauthbearer.jwks.endpoint.url": http_url,
        "listener.name.tokens.sasl.oauthbearer.expected.issuer": ISSUER,
        "listener.name.partner.sasl.oauthbearer.jwks.endpoint.url": file_url,
        "listener.name.partner.sasl.oauthbearer.expected.audience": "overridden",
        f"{partner}.sasl.oauthbearer.expected.audience": "partners",
        f"{partner}.sasl.oauthbearer.allow.unverified.issuer": "true",
        f"{partner}.sasl.oauthbearer.sub.claim.name": "client_id",
        f"{partner}.sasl.oauthbearer.clock.skew.seconds": "7200",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
    }


@pytest.fixture(scope="module")
def setup(request: pytest.FixtureRequest, is_kafka: bool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Setup]:
    directory = tmp_path_factory.mktemp("listeners")
    issuer, keys_port = Issuer(directory), free_port()
    jaas, keys = directory / "jaas.conf", directory / "keys.json"
    jaas.write_text(JAAS_FILE, newline="\r\n")
    keys.write_bytes(issuer.keys)
    addresses = {name: f"127.0.0.1:{free_port()}" for name in MECHANISMS}
    urls = [f"http://127.0.0.1:{keys_port}/moved", f"file://{keys}"]
    settings = properties(addresses, *urls)
    sasl = ",".join(f"{name.upper()}://{address}" for name, address in addresses.items())
    broker: Daemon
    if is_kafka:
        broker = kafka = JaasKafka(request.getfixturevalue("kafka_libs"), directory / "data")
        listeners = f"PLAINTEXT://{kafka.bootstrap},{sasl}"
        controller = f"CONTROLLER://127.0.0.1:{kafka.controller_port}"
        kafka.configs = settings | {"listeners": f"{listeners},{controller}", "advertised.listeners": listeners}
        allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={','.join(urls)}"
        kafka.options = f"-Djava.security.auth.login.config={jaas} {allowed}"
    else:
        broker = chronik = Chronik(request.getfixturevalue("binary"), directory / "data")
        file = directory / "server.properties"
        settings["listeners"] = f"PLAINTEXT://{chronik.bootstrap},{sasl}"
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        chronik.settings = {
            "CHRONIK_PROPERTIES": str(file),
            "CHRONIK_JAVA_SECURITY_AUTH_LOGIN_CONFIG": str(jaas),
            "CHRONIK_SASL_SCRAM_INITIAL_USERS": ";".join(INITIAL_USERS),
        }
    with issuer.published(None, keys_port):
        try:
            broker.start()
            yield Setup(broker, addresses, issuer)
        finally:
            broker.kill()


@pytest.mark.parametrize(
    ("mechanism", "user", "password", "listeners"),
    [
        ("PLAIN", "alice", "alice", ["inside"]),
        ("PLAIN", "bob", "bob-inside", ["inside"]),
        ("PLAIN", "bob", "bob", ["outside"]),
        ("PLAIN", "carol", 'c\t"A', ["shared"]),
        ("PLAIN", "carol", "second", []),
        ("PLAIN", "dave@example.com", "d;}", ["shared"]),
        ("PLAIN", "gone", "gone", []),
        ("PLAIN", "broker", "broker", []),
        ("PLAIN", "unprefixed", "unprefixed", []),
        ("PLAIN", "frank", "frank", []),
        ("PLAIN", "erin", "erin-plain", ["outside"]),
        ("PLAIN", "erin", "erin-scram", []),
        (SHA_256, "erin", "erin-scram", ["outside", "stored"]),
        (SHA_256, "erin", "erin-plain", []),
        (SHA_256, "bob", "bob", []),
        (SHA_256, "frank", "frank", []),
        (SHA_256, "grace", "g]=", []),
        (SHA_512, "grace", "g]=", ["stored"]),
    ],
)
def test_a_password_is_valid_only_on_its_listeners(
    setup: Setup, mechanism: str, user: str, password: str, listeners: list[str]
) -> None:
    accepting = [name for name, address in setup.addresses.items() if is_accepted(address, mechanism, user, password)]
    assert accepting == listeners


def test_session_lifetimes_are_per_listener(setup: Setup) -> None:
    def lifetime_ms(listener: str, mechanism: str, user: str, password: str) -> int:
        with wire.Connection(setup.addresses[listener]) as connection:
            return log_in(connection, mechanism, user, password).lifetime_ms

    assert lifetime_ms("inside", "PLAIN", "alice", "alice") == 700_000
    assert lifetime_ms("stored", SHA_256, "erin", "erin-scram") == 800_000
    assert lifetime_ms("outside", SHA_256, "erin", "erin-scram") == 0


@pytest.mark.parametrize(
    ("claims", "listeners"),
    [
        ({}, ["tokens"]),
        ({"iss": "another"}, []),
        ({"aud": "overridden", "client_id": "app"}, []),
        ({"aud": "partners"}, []),
        ({"aud": "partners", "client_id": "app", "iss": "another"}, ["partner"]),
        ({"aud": ["partners", AUDIENCE], "client_id": "app"}, ["tokens", "partner"]),
        ({"aud": ["partners", AUDIENCE], "client_id": "app", "nbf": 3_600, "exp": 7_200}, ["partner"]),
    ],
)
def test_each_listener_validates_tokens_by_its_own_rules(
    setup: Setup, claims: dict[str, Any], listeners: list[str]
) -> None:
    claims = claims | {name: int(time.time()) + claims[name] for name in ("nbf", "exp") if name in claims}
    token, _ = setup.issuer.token("svc", claims=claims)
    accepting = [name for name, address in setup.addresses.items() if is_accepted(address, "OAUTHBEARER", "", token)]
    assert accepting == listeners


@pytest.mark.chronik_only
def test_a_rotated_key_is_accepted_at_its_first_use(setup: Setup, tmp_path: Path) -> None:
    rotated, address, original = Issuer(tmp_path, "2"), setup.addresses["tokens"], setup.issuer.keys
    assert not is_accepted(address, "OAUTHBEARER", "", rotated.token("svc")[0])
    setup.issuer.keys = rotated.keys
    try:
        assert is_accepted(address, "OAUTHBEARER", "", rotated.token("svc")[0])
        assert not is_accepted(address, "OAUTHBEARER", "", setup.issuer.token("svc")[0])
    finally:
        setup.issuer.keys = original


def create_acls(setup: Setup, topic: str, *entries: tuple[int, str]) -> list[int]:
    """Allow or deny alice all operations on a topic from some hosts. Return the error codes."""
    resource = wire.i8(2) + wire.string(topic) + wire.i8(3) + wire.string("User:alice")
    acls = [resource + wire.string(host) + wire.i8(2) + wire.i8(permission) for permission, host in entries]
    with wire.Connection(setup.broker.bootstrap) as connection:
        reader = connection.request(CREATE_ACLS, 1, wire.array(*acls))
    reader.i32()
    return [(reader.i16(), reader.string())[0] for _ in range(reader.i32())]


def is_allowed(setup: Setup, topic: str) -> bool:
    """Return whether alice may create a topic from 127.0.0.1."""
    with wire.Connection(setup.addresses["inside"]) as connection:
        log_in(connection, "PLAIN", "alice", "alice")
        return wire.create_topic(connection, topic) != TOPIC_AUTHORIZATION_FAILED


@pytest.mark.parametrize(
    ("host", "is_match"),
    [
        ("127.0.0.0/8", True),
        ("127.0.0.1/32", True),
        ("127.9.9.9/8", True),
        ("127.000.000.000/31", True),
        ("0.0.0.0/0", True),
        ("127.0.0.2/31", False),
        ("10.0.0.0/8", False),
        ("::/0", False),
        ("localhost", False),
    ],
)
def test_acl_hosts_may_be_networks(setup: Setup, host: str, is_match: bool) -> None:
    name = host.replace("/", "-").replace(":", "x")
    allowed, denied, last = f"allow-{name}", f"deny-{name}", f"last-{name}"
    assert (
        create_acls(setup, allowed, (ALLOW, host)) + create_acls(setup, denied, (DENY, host), (ALLOW, "*")) == [0] * 3
    )
    create_acls(setup, last, (ALLOW, "*"))
    eventually("the broker has all ACLs", lambda: is_allowed(setup, last))
    assert (is_allowed(setup, allowed), is_allowed(setup, denied)) == (is_match, not is_match)


def test_invalid_networks_are_rejected(setup: Setup) -> None:
    hosts = ["10.0.0.0/33", "10.0.0/8", "10.0.0.0/", "localhost/8", "::1/129", "::ffff:127.0.0.0/104"]
    assert create_acls(setup, "invalid", *((DENY, host) for host in hosts)) == [INVALID_REQUEST] * len(hosts)
