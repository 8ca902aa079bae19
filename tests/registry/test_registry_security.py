"""The schema registry uses the cluster's users, tokens, certificates and ACLs."""

from __future__ import annotations

import json
import os
import re
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest
from ports import free_port, free_ports
from registry_port import PORT, RegistryPort, basic
from token_issuer import Issuer

import wire
from cluster import Cluster, eventually
from daemon import Chronik
from security import (
    JAAS,
    PASSWORD,
    SECRET,
    authenticate,
    authentication_count,
    await_line,
    broker,
    certificate,
    certificate_authority,
    java_sasl_properties,
    metric,
    start_cluster,
    tls_settings,
)

pytestmark = [
    pytest.mark.suite("registry-security"),
    pytest.mark.full,
    pytest.mark.needs("openssl"),
    pytest.mark.chronik_only,
]

ADMIN = basic("admin", PASSWORD)
CLUSTER_AUTHORIZATION_FAILED = 31
AUTHORIZER = {"CHRONIK_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer"}


def with_registry(**settings: str) -> dict[str, str]:
    """Return the settings of a node with a registry on loopback."""
    return {"CHRONIK_BIND": "127.0.0.1", PORT: str(free_port()), **settings}


def administer(node: Chronik, command: str, stdin: str = "") -> None:
    """Run a command of the CLI as the administrator."""
    properties = node.data_dir.parent / "admin.properties"
    login = java_sasl_properties("SCRAM-SHA-256", "admin", PASSWORD)
    properties.write_text(f"security.protocol=SASL_PLAINTEXT\n{login}")
    options = ["--bootstrap-server", node.bootstrap, "--command-config", str(properties)]
    arguments = [str(node.binary.with_name("chronik")), *command.split(), *options]
    environment = {"PATH": os.environ["PATH"]}
    done = subprocess.run(arguments, input=stdin, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


def allow(node: Chronik, user: str, operations: str, resource: str) -> None:
    """Create an ACL."""
    administer(node, f"acl create --allow-principal {user} --operation {operations} {resource}")


def new_user(node: Chronik, user: str) -> str:
    """Create a user, and return its `Authorization` header."""
    administer(node, f"user create {user}", f"{user}-password\n")
    return basic(user, f"{user}-password")


def trusting(directory: Path, identity: str | None = None) -> ssl.SSLContext:
    """Return a client's TLS context, with a client certificate if one is named."""
    context = ssl.create_default_context(cafile=directory / "ca.pem")
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if identity:
        context.load_cert_chain(directory / f"{identity}.store")
    return context


def code_of(node: Chronik, authorization: str | None = None, tls: ssl.SSLContext | None = None) -> int:
    """Return the error code of a read that needs no ACL, on a new connection."""
    with RegistryPort(node, authorization, tls) as registry:
        return registry.get("/schemas/types").code


def register_by_kafka_api(connection: wire.Connection, subject: str, caller: str | None = None) -> tuple[int, int]:
    """Register a schema with SchemaRegistry v0. Return the error code and the HTTP status."""
    fields = ["POST", f"/subjects/{subject}/versions", json.dumps({"schema": '"string"'}), caller, "_schemas"]
    reader = connection.request(wire.SCHEMA_REGISTRY, 0, b"".join(map(wire.compact_string, fields)) + wire.NO_TAGS)
    reader.i32()
    return reader.i16(), reader.i16()


@pytest.fixture(scope="module")
def node(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chronik]:
    """A secured single node."""
    settings = with_registry(CHRONIK_ADMIN_PASSWORD=PASSWORD, CHRONIK_SASL_ENABLED_MECHANISMS="SCRAM-SHA-256,PLAIN")
    with broker(binary, tmp_path_factory.mktemp("secured"), settings) as running:
        yield running


@pytest.mark.default(normal="registry-security", failure="registry-security")
def test_password_is_required_and_checked_only_once(node: Chronik) -> None:
    failures = metric(node, "chronik_schema_registry_authentication_failures_total")
    with RegistryPort(node) as registry:
        for header in (None, "Bearer a.b.c", "Basic !", basic("unknown", "guess"), basic("admin", "guess")):
            registry.authorization = header
            reply = registry.register("required-value")
            assert (reply.code, reply.headers["WWW-Authenticate"]) == (401, 'Basic realm="chronik"'), header
    assert metric(node, "chronik_schema_registry_authentication_failures_total") == failures + 5
    await_line(node, "Failed authentication as 'unknown' with PLAIN from 127.0.0.1 on the schema registry")
    assert code_of(node, ADMIN) == 200
    checks = authentication_count(node, "PLAIN", "success")
    assert [code_of(node, ADMIN) for _ in range(3)] == [200] * 3
    assert authentication_count(node, "PLAIN", "success") == checks
    assert "guess" not in node.log_path.read_text()


def test_changed_or_deleted_user_loses_access_on_an_open_connection(node: Chronik) -> None:
    with RegistryPort(node, new_user(node, "leaver")) as registry:
        assert registry.get("/schemas/types").code == 200
        administer(node, "user delete leaver --yes")
        administer(node, "user create leaver", "another-password\n")
        assert registry.get("/schemas/types").code == 401
        registry.authorization = basic("leaver", "another-password")
        assert registry.get("/schemas/types").code == 200
        administer(node, "user delete leaver --yes")
        assert registry.get("/schemas/types").code == 401


def test_repeated_wrong_passwords_delay_new_connections_but_not_established_ones(node: Chronik) -> None:
    header = new_user(node, "forgetful")
    with RegistryPort(node, header) as established:
        assert established.get("/schemas/types").code == 200

        def is_delayed() -> bool:
            return code_of(node, basic("forgetful", "wrong")) == 429 and code_of(node, header) == 429

        eventually("the cached password is delayed too", is_delayed)
        assert (established.get("/schemas/types").code, code_of(node, ADMIN)) == (200, 200)
    eventually("the delay ends", lambda: code_of(node, header) == 200)


def test_acls_of_a_topic_apply_to_its_subjects(node: Chronik) -> None:
    with RegistryPort(node, ADMIN) as admin, RegistryPort(node, new_user(node, "alice")) as alice:
        own = admin.register("orders-value").body["id"]
        foreign = admin.register("salaries-value", '"long"').body["id"]
        assert alice.get().body == []
        assert alice.get("/subjects/orders-value/versions").code == 40301
        allow(node, "alice", "describe", "--topic orders")
        assert alice.get().body == ["orders-value"]
        assert (alice.get(f"/schemas/ids/{own}").status, alice.get(f"/schemas/ids/{foreign}").status) == (200, 403)
        for operation, request in [
            ("write", partial(alice.register, "orders-key", '"int"')),
            ("alter-configs", partial(alice.call, "PUT", "/config/orders-key", {"compatibility": "NONE"})),
            ("delete", partial(alice.call, "DELETE", "/subjects/orders-key")),
        ]:
            assert request().code == 40301, operation
            allow(node, "alice", operation, "--topic orders")
            assert request().code == 200, operation
        assert alice.register("orders").code == 40301
        allow(node, "alice", "write", "--topic @orders")
        assert alice.register("orders").code == 200
        assert alice.call("PUT", "/config", {"compatibility": "FULL"}).code == 40301
        allow(node, "alice", "alter-configs", "--cluster")
        assert alice.call("PUT", "/config", {"compatibility": "FULL"}).code == 200
    await_line(node, "User:alice at 127.0.0.1 is denied WRITE on TOPIC '@orders'")
    await_line(node, "'orders-key'.* for User:alice at 127.0.0.1 .audit::schemas")


def test_kafka_port_applies_the_same_acls_and_lets_no_client_name_another_caller(node: Chronik) -> None:
    new_user(node, "carol")
    allow(node, "carol", "write", "--topic carts")
    with wire.Connection(node.bootstrap) as anonymous, pytest.raises(wire.Closed):
        register_by_kafka_api(anonymous, "carts-value")
    with wire.Connection(node.bootstrap) as carol:
        assert authenticate(carol, "carol", "carol-password") == 0
        assert register_by_kafka_api(carol, "carts-value") == (0, 200)
        assert register_by_kafka_api(carol, "carts") == (0, 403)
        assert register_by_kafka_api(carol, "carts", "127.0.0.1 User:admin")[0] == CLUSTER_AUTHORIZATION_FAILED
    with RegistryPort(node, ADMIN) as admin:
        assert admin.get("/subjects?subjectPrefix=carts").body == ["carts-value"]


def test_acls_apply_to_changes_that_are_forwarded_to_the_leader(new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster()
    for member in cluster.nodes:
        member.settings |= with_registry(CHRONIK_CLUSTER_SECRET=SECRET, CHRONIK_ADMIN_PASSWORD=PASSWORD)
    start_cluster(cluster)
    first = cluster.nodes[0]
    allow(first, "bob", "write", "--topic shop --prefixed")
    header = new_user(first, "bob")
    with ExitStack() as connections:
        bobs = [connections.enter_context(RegistryPort(member, header)) for member in cluster.nodes]
        admins = [connections.enter_context(RegistryPort(member, ADMIN)) for member in cluster.nodes]
        eventually("the topic has a leader", lambda: admins[0].register("first").status == 200)
        for index, (bob, admin) in enumerate(zip(bobs, admins, strict=True)):
            schema_id = bob.register(f"shop{index}-value", f'{{"type":"fixed","name":"F","size":{index}}}').body["id"]
            assert [other.get(f"/schemas/ids/{schema_id}").code for other in bobs] == [200] * 3
            assert bob.register("salaries-value").code == 40301
            assert bob.call("DELETE", f"/subjects/shop{index}-value").code == 40301
            assert admin.call("DELETE", f"/subjects/shop{index}-value").code == 200

        def audited() -> list[str]:
            logs = "".join(member.log_path.read_text() for member in cluster.nodes)
            return sorted(re.findall(r"'shop(\d)-value'.* for User:bob at 127.0.0.1 .audit::schemas", logs))

        eventually("each registration is audited once", lambda: audited() == ["0", "1", "2"])
        administer(first, "user delete bob --yes")
        for bob in bobs:
            eventually("the user is rejected", lambda bob=bob: bob.get().code == 401)  # type: ignore[misc]


def test_token_is_valid_until_it_expires(binary: Path, tmp_path: Path) -> None:
    issuer = Issuer(tmp_path)
    (tmp_path / "keys.json").write_bytes(issuer.keys)
    settings = with_registry(CHRONIK_ADMIN_PASSWORD=PASSWORD, CHRONIK_SASL_ENABLED_MECHANISMS="OAUTHBEARER")
    settings |= Issuer.settings((tmp_path / "keys.json").as_uri()) | {"CHRONIK_SUPER_USERS": "User:root"}
    with broker(binary, tmp_path, settings) as node, RegistryPort(node) as registry:
        assert registry.get().headers.get_all("WWW-Authenticate") == ['Bearer realm="chronik"']
        assert code_of(node, ADMIN) == 401, "no listener accepts a password"
        assert code_of(node, f"Bearer {issuer.token('root', audience='other')[0]}") == 401
        # A token's subject is never the built-in administrator.
        for user, code in [("root", 200), ("admin", 40301)]:
            registry.authorization = f"Bearer {issuer.token(user)[0]}"
            assert registry.register("orders-value").code == code

        def is_accepted_briefly() -> bool:
            registry.authorization = f"Bearer {issuer.token('root', claims={'exp': time.time() + 2})[0]}"
            return registry.get().code == 200

        eventually("a short token is accepted", is_accepted_briefly)
        eventually("it expires on the same connection", lambda: registry.get().code == 401, 50)


def test_required_certificate_names_the_user_and_a_password_alone_is_rejected(binary: Path) -> None:
    with certificate_authority("server", "root", "guest") as directory, certificate_authority("root") as foreign:
        settings = with_registry(CHRONIK_ADMIN_PASSWORD=PASSWORD, CHRONIK_SUPER_USERS="User:root")
        settings |= tls_settings(directory) | {
            "CHRONIK_TLS_CLIENT_CA": str(directory / "ca.pem"),
            "CHRONIK_SSL_CLIENT_AUTH": "required",
            "CHRONIK_SSL_PRINCIPAL_MAPPING_RULES": "RULE:^CN=(root|guest)$/$1/",
        }
        with broker(binary, directory, settings) as node:
            for identity, code in [("root", 200), ("guest", 40301), ("server", 401), (None, 401)]:
                with RegistryPort(node, tls=trusting(directory, identity)) as registry:
                    assert registry.register("orders-value").code == code, identity
            assert (code_of(node, ADMIN, trusting(directory)), code_of(node, ADMIN)) == (401, 401)
            untrusted = trusting(directory)
            untrusted.load_cert_chain(foreign / "root.store")
            with pytest.raises((ssl.SSLError, ConnectionError)):
                code_of(node, tls=untrusted)


def test_tls_only_node_serves_https_and_reloads_its_certificate(binary: Path) -> None:
    with (
        certificate_authority("server") as directory,
        broker(binary, directory, with_registry(**tls_settings(directory))) as node,
    ):
        assert f"Schemas  https://localhost:{node.settings[PORT]}" in node.log_path.read_text()
        assert code_of(node, tls=trusting(directory)) == 200
        certificate(directory, "server")
        renewed = (directory / "server.pem").read_text()
        address = ("127.0.0.1", int(node.settings[PORT]))
        eventually("the new certificate is served", lambda: ssl.get_server_certificate(address) == renewed)


def test_transition_accepts_anonymous_clients_but_no_wrong_password(binary: Path, tmp_path: Path) -> None:
    settings = with_registry(CHRONIK_ADMIN_PASSWORD=PASSWORD, CHRONIK_SECURITY="transition")
    with broker(binary, tmp_path, settings) as node:
        assert [code_of(node, header) for header in (None, ADMIN, basic("admin", "wrong"))] == [200, 200, 401]


@pytest.mark.parametrize(("allowed", "anonymous_code"), [("", 401), ("true", 40301)])
def test_open_listener_beside_a_secured_one_admits_anonymous_clients_only_if_allowed(
    binary: Path, tmp_path: Path, allowed: str, anonymous_code: int
) -> None:
    port, open_port = free_ports(2)
    (tmp_path / "server.properties").write_text(
        f"listeners=USERS://127.0.0.1:{port},OPEN://127.0.0.1:{open_port}\n"
        "listener.security.protocol.map=USERS:SASL_PLAINTEXT,OPEN:PLAINTEXT\n"
        "sasl.enabled.mechanisms=PLAIN\nsuper.users=User:root\n"
        f'listener.name.users.plain.sasl.jaas.config={JAAS.format("plain.PlainLoginModule")} user_root="secret";\n'
    )
    settings = with_registry(CHRONIK_PROPERTIES=str(tmp_path / "server.properties"), **AUTHORIZER)
    settings["CHRONIK_SCHEMA_REGISTRY_ALLOW_ANONYMOUS"] = allowed
    with broker(binary, tmp_path, settings, port) as node:
        for header, code in [(None, anonymous_code), (basic("root", "secret"), 200), (basic("root", "wrong"), 401)]:
            with RegistryPort(node, header) as registry:
                assert registry.register("orders-value").code == code


@pytest.mark.parametrize(
    ("user", "subject", "advice"),
    [
        ("advised-1", "advised-value", "topic 'advised'"),
        ("advised-2", "advised-shop.Order", "resource '@advised-shop.Order'"),
        ("advised-3", ":.team:advised-value", "resource '@:.team:advised-value'"),
    ],
)
def test_permission_that_a_denial_recommends_applies(node: Chronik, user: str, subject: str, advice: str) -> None:
    header = new_user(node, user)
    eventually("the user exists", lambda: code_of(node, header) == 200)
    resource = advice.split("'")[1]
    with RegistryPort(node, header) as registry:
        assert f"Grant WRITE on the {advice}" in registry.register(subject).body["message"]
        allow(node, f"User:{user}", "write", f"--topic {resource}")
        eventually("the registration", lambda: registry.register(subject).code == 200)
