"""Each kind of login gives the same user, ACLs and quotas on the ports that accept it, and a refusal on the others."""

from __future__ import annotations

import base64
import ssl
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlencode

import pytest
from access_site import Site
from audit_events import AUTHENTICATION, SUCCESS
from brokers import Channel, Error, error_code
from gssapi_client import GssapiClient
from identity_providers import person
from kdc import SERVICE, Kdc, running_kdc
from ports import free_port
from registry_port import RegistryPort, basic
from sasl_client import is_accepted, log_in
from web_client import Response, WebClient

import wire
from data import topic_name
from schema_codec import Message
from security import PASSWORD, certificate, certificate_authority, openssl, tls_settings

pytestmark = [
    pytest.mark.suite("access"),
    pytest.mark.full,
    pytest.mark.needs("openssl", "kerberos"),
    pytest.mark.chronik_only,
]

SCRAM, AS_TOKEN = "SCRAM-SHA-256", ",tokenauth=true"
TOPIC_AUTHORIZATION_FAILED, THROTTLING_QUOTA_EXCEEDED = 29, 89
# The HTTP ports that accept each kind. The Kafka port accepts all.
HTTP_PORTS = {
    "password": {"console", "registry", "catalog"},
    "OAuth": {"console", "registry", "catalog"},
    "certificate": {"registry"},
    "Kerberos": set(),
    "delegation token": set(),
}
# How each port tells a client what it accepts.
REMEDIES = {
    "console": "Log in with a user and a password",
    "registry": "send a user and a password with HTTP Basic authentication, or a bearer token",
    "catalog": "configure the client with the OAuth credential USER:PASSWORD",
}
WRONG_PASSWORD = "The user or the password is wrong"
# One record exceeds what a quota of 10 bytes per second allows in all its windows.
LARGE = "x" * 20_000


@dataclass
class Realm:
    """A node that accepts every kind of login, with the CA and the KDC that issue credentials for it."""

    site: Site
    ca: Path
    kdc: Kdc
    tls_address: str

    def tls(self, store: Path | None = None) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.ca / "ca.pem")
        context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        if store:
            context.load_cert_chain(store)
        return context

    def new_user(self) -> str:
        name = topic_name("user")
        self.site.tool.text("user", "create", name, given=PASSWORD.encode())
        return name


@pytest.fixture(scope="module")
def realm(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Realm]:
    with certificate_authority("server") as ca, running_kdc() as kdc:
        site, tls_address = Site(binary, tmp_path_factory.mktemp("logins")), f"127.0.0.1:{free_port()}"
        site.node.settings |= tls_settings(ca) | {"KAFKA_OPTS": f"-Djava.security.krb5.conf={kdc.config}"}
        configs = {
            "listeners": f"SASL_PLAINTEXT://{site.node.bootstrap},SSL://{tls_address}",
            "listener.name.ssl.ssl.client.auth": "required",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(ca / "ca.pem"),
            "ssl.principal.mapping.rules": "RULE:^CN=(user.*|admin)$/$1/",
            "sasl.enabled.mechanisms": f"PLAIN,{SCRAM},OAUTHBEARER,GSSAPI",
            "sasl.kerberos.service.name": "kafka",
            "listener.name.sasl_plaintext.gssapi.sasl.jaas.config": kdc.jaas_entry(SERVICE),
            # The usage of a quota must outlast a test.
            "quota.window.size.seconds": "60",
        }
        with site.running(configs):
            yield Realm(site, ca, kdc, tls_address)


class Login:
    """One credential of a user, and the way in which a client presents it to each port."""

    def __init__(self, realm: Realm, kind: str, user: str) -> None:
        self.realm, self.site, self.kind, self.user = realm, realm.site, kind, user
        self.tls, self.authorization = realm.tls(), ""
        if kind == "certificate":
            certificate(realm.ca, user)
            self.tls = realm.tls(realm.ca / f"{user}.store")
        elif kind == "Kerberos":
            self.tickets = realm.kdc.kinit(user)
            self.authorization = "Negotiate " + base64.b64encode(GssapiClient(self.tickets).ticket).decode()
        elif kind == "OAuth":
            self.sasl = ["OAUTHBEARER", "", self.site.provider.token(person(user))]
            self.authorization = f"Bearer {self.sasl[2]}"
        else:
            self.sasl = [SCRAM, user, PASSWORD] if kind == "password" else [SCRAM, *self._new_token(), AS_TOKEN]
            self.authorization = basic(*self.sasl[1:3])

    def _new_token(self) -> tuple[str, str]:
        token = Login(self.realm, "password", self.user).call("CreateDelegationToken", 3, {})
        assert token["ErrorCode"] == 0
        return token["TokenId"], base64.b64encode(token["Hmac"]).decode()

    @contextmanager
    def kafka(self) -> Iterator[Channel]:
        address = self.realm.tls_address if self.kind == "certificate" else self.site.node.bootstrap
        with closing(Channel(self.site.admin.schemas, address)) as channel:
            connection = channel.connection
            if self.kind == "certificate":
                connection.socket = self.tls.wrap_socket(connection.socket, server_hostname="localhost")
            elif self.kind == "Kerberos":
                GssapiClient(self.tickets).log_in(connection)
            else:
                mechanism, user, secret, *extensions = self.sasl
                log_in(connection, mechanism, user, secret, "".join(extensions))
            yield channel

    def call(self, api: str, version: int, request: Message) -> Message:
        with self.kafka() as channel:
            channel.send(api, version, request)
            return channel.receive()

    def produce(self, topic: str, value: str = "paid") -> Message:
        partitions = [{"Index": 0, "Records": wire.batch(value.encode()).encode()}]
        request = {"Acks": 1, "TimeoutMs": 30_000, "TopicData": [{"Name": topic, "PartitionData": partitions}]}
        return self.call("Produce", 9, request)

    def registry(self) -> RegistryPort:
        return RegistryPort(self.site.node, self.authorization, self.tls)

    def get(self, path: str) -> Response:
        """Send a request to the port of the console and the catalog."""
        headers = {"Authorization": self.authorization} if self.authorization else {}
        return WebClient(self.tls).send(self.site.url.replace("http:", "https:") + path, None, headers)

    def browser(self) -> WebClient:
        """Log in to the console's pages."""
        if self.kind == "OAuth":
            return self.site.sign_on(person(self.user))
        browser = WebClient()
        browser.post(self.site.api("login"), {"user": self.user, "password": PASSWORD}).json()
        return browser

    def http_outcomes(self) -> dict[str, tuple[int, str]]:
        """Return the status and the body of a request to each HTTP port."""
        with self.registry() as registry:
            reply = registry.get()
        is_sign_on, catalog = self.kind == "OAuth", self.get("/iceberg/v1/config")
        console = self.browser().send(self.site.api("topics")) if is_sign_on else self.get("/api/v1/topics")
        return {
            "console": (console.status, console.text),
            "registry": (reply.status, str(reply.body)),
            "catalog": (catalog.status, catalog.text),
        }


def logins_of(site: Site, user: str) -> dict[str, list[Message]]:
    """Return the user's groups at each service with a successful login."""
    events = [it for it in site.events() if it["class_uid"] == AUTHENTICATION and it["status_id"] == SUCCESS]
    return {it["service"]["name"]: it["user"].get("groups", []) for it in events if it.user == user}


@pytest.mark.parametrize("kind", HTTP_PORTS)
def test_login_has_the_same_user_and_acls_or_a_refusal_on_every_port(realm: Realm, kind: str) -> None:
    site, user, ports = realm.site, realm.new_user(), HTTP_PORTS[kind]
    login = Login(realm, kind, user)
    for port, (status, text) in login.http_outcomes().items():
        # A port cannot tell a token's id and HMAC from a user and a password.
        refusal = WRONG_PASSWORD if kind == "delegation token" else REMEDIES[port]
        assert status == 200 if port in ports else status == 401 and refusal in text, (port, status, text)
    for topic, is_allowed in ((site.topic(f"User:{user}"), True), (site.topic("User:*", f"User:{user}"), False)):
        assert error_code(login.produce(topic.name)) == (0 if is_allowed else TOPIC_AUTHORIZATION_FAILED)
        statuses = {}
        if "registry" in ports:
            with login.registry() as registry:
                statuses["registry"] = registry.register(f"{topic.name}-value").status
        if "console" in ports:
            statuses["console"] = login.browser().send(site.api(f"topics/{topic.name}/records")).status
        if "catalog" in ports:
            # The topic has no table, which only a user who may read it learns.
            status = login.get(f"/iceberg/v1/namespaces/kafka/tables/{topic.name}").status
            statuses["catalog"] = 200 if status == 404 else status
        assert statuses == dict.fromkeys(ports, 200 if is_allowed else 403)
    assert list(logins_of(site, user).values()) == [[]] * (1 + len(ports))


def test_delegation_token_is_no_password_in_any_form(realm: Realm) -> None:
    site, (_, token_id, hmac, _) = realm.site, Login(realm, "delegation token", realm.new_user()).sasl
    assert is_accepted(site.node.bootstrap, SCRAM, token_id, hmac, AS_TOKEN)
    assert not any(is_accepted(site.node.bootstrap, it, token_id, hmac) for it in ("PLAIN", SCRAM))
    form = urlencode({"grant_type": "client_credentials", "client_id": token_id, "client_secret": hmac}).encode()
    for response in (
        WebClient().post(site.api("login"), {"user": token_id, "password": hmac}),
        WebClient().send(f"{site.url}/iceberg/v1/oauth/tokens", form),
    ):
        assert response.status == 401 and WRONG_PASSWORD in response.text, response


def test_certificate_named_admin_is_not_the_built_in_administrator_on_either_port(realm: Realm) -> None:
    login, topic = Login(realm, "certificate", "admin"), realm.site.topic().name
    with login.registry() as registry:
        outcomes = (error_code(login.produce(topic)), registry.register(f"{topic}-value").status)
    assert outcomes == (TOPIC_AUTHORIZATION_FAILED, 403)


@pytest.mark.parametrize("flaw", ["another CA", "expired", "unmapped"])
def test_invalid_certificate_is_refused_on_both_ports(realm: Realm, flaw: str) -> None:
    user = topic_name("guest" if flaw == "unmapped" else "user")
    login = Login(realm, "certificate", user)
    if flaw == "another CA":
        with certificate_authority(user) as other:
            login.tls = realm.tls(other / f"{user}.store")
    elif flaw == "expired":
        openssl(realm.ca, f"x509 -req -in {user}.csr -CA ca.pem -CAkey ca.key -days -1 -extfile names -out {user}.pem")
        login.tls.load_cert_chain(realm.ca / f"{user}.pem", realm.ca / f"{user}.key")
    refused = (ssl.SSLError, ConnectionError, wire.Closed)
    with pytest.raises(refused):
        login.call("DescribeCluster", 0, {})
    if flaw == "unmapped":
        status, text = login.http_outcomes()["registry"]
        assert status == 401 and "The certificate names no user" in text
    else:
        with pytest.raises(refused), login.registry() as registry:
            registry.get()
    assert logins_of(realm.site, user) == {}


@pytest.mark.parametrize("writer", ["Kafka port", "password", "OAuth"])
def test_all_logins_of_a_user_share_its_byte_quota(realm: Realm, writer: str) -> None:
    """One large record, through the Kafka port or one of the console's logins, uses up the quota."""
    site, user, topic = realm.site, realm.new_user(), realm.site.topic("User:*").name
    logins = {kind: Login(realm, kind, user) for kind in HTTP_PORTS}
    site.tool.text("quota", "set", "--user", user, "producer_byte_rate=10")

    def throttled() -> set[str]:
        return {kind for kind, login in logins.items() if login.produce(topic)["ThrottleTimeMs"]}

    assert throttled() == set()
    if writer == "Kafka port":
        assert error_code(logins["certificate"].produce(topic, LARGE)) == 0
    else:
        logins[writer].browser().post(site.api(f"topics/{topic}/records"), {"value": LARGE}).json()
    assert throttled() == set(logins)
    assert Login(realm, "password", realm.new_user()).produce(topic)["ThrottleTimeMs"] == 0


def test_exceeded_mutation_quota_refuses_every_login_but_not_the_registry_or_catalog(realm: Realm) -> None:
    site, user = realm.site, realm.new_user()
    logins = {kind: Login(realm, kind, user) for kind in HTTP_PORTS}
    site.tool.text("acl", "create", "--allow-principal", user, "--operation", "all", "--topic", user, "--prefixed")
    site.tool.text("quota", "set", "--user", user, "controller_mutation_rate=0.001")

    def create(login: Login, name: str) -> int:
        topics = [{"Name": name, "NumPartitions": 2, "ReplicationFactor": 1}]
        return error_code(login.call("CreateTopics", 7, {"Topics": topics, "timeoutMs": 30_000}))

    assert create(logins["Kerberos"], user) == 0
    codes = {kind: create(login, f"{user}-more") for kind, login in logins.items()}
    assert codes == dict.fromkeys(logins, THROTTLING_QUOTA_EXCEEDED)
    for kind in ("password", "OAuth"):
        response = logins[kind].browser().post(site.api("topics"), {"topic": f"{user}-more"})
        assert response.status == 409 and "THROTTLING_QUOTA_EXCEEDED" in response.text, response
        with logins[kind].registry() as registry:
            assert registry.register(f"{user}-value").status == 200
        assert logins[kind].get("/iceberg/v1/config").status == 200
    assert error_code(site.admin.metadata(f"{user}-more")) == Error.UNKNOWN_TOPIC_OR_PARTITION
