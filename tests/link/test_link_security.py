"""Secured sources and destinations: protocols, permissions, credentials, ACLs, quotas and `--deny-writes`."""

from __future__ import annotations

import base64
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import probes
import pytest
from link_site import (
    TOPIC_AUTHORIZATION_FAILED,
    Site,
    Transaction,
    await_same_records,
    await_value,
    expect_same_records,
    until_successful,
)
from link_source import SMALL_INTERNAL_TOPICS, STABLE_LEADERS, Source
from link_tool import REFUSED, SHORT_WAIT, UNHEALTHY, WAIT, Link, expect_match

import security
import wire
from checks import expect
from cluster import Cluster
from daemon import Chronik, settings_of
from schema_codec import Schemas
from security import PASSWORD, java_sasl_properties

pytestmark = [
    pytest.mark.suite("link-behavior", processes=6),
    pytest.mark.full,
    pytest.mark.needs("kafka", "openssl"),
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSite = Callable[..., Site]
NewSource = Callable[..., Source]
DELETE_ACLS, DESCRIBE_LINKS = 31, 32001
wire.FIRST_FLEXIBLE[DESCRIBE_LINKS] = 0


@pytest.fixture(scope="module")
def certificates() -> Iterator[Path]:
    with security.certificate_authority("server", "client") as directory:
        yield directory


def server_tls(certificates: Path, client_auth: str = "none") -> dict[str, str]:
    """Return the broker configs of a source with TLS."""
    return {
        "ssl.keystore.type": "PEM",
        "ssl.keystore.location": str(certificates / "server.store"),
        "ssl.truststore.type": "PEM",
        "ssl.truststore.location": str(certificates / "ca.pem"),
        "listener.name.link.ssl.client.auth": client_auth,
    }


def client_tls(link: Link, certificates: Path) -> str:
    """Copy a trust store and a key store beside the link's properties, and return the properties for them."""
    stores = {"truststore": "ca.pem", "keystore": "client.store"}
    return "".join(
        f"ssl.{kind}.type=PEM\nssl.{kind}.location={shutil.copy(certificates / name, link.home)}\n"
        for kind, name in stores.items()
    )


def login(link: Link, user: str, mechanism: str = "PLAIN", password: str = PASSWORD) -> tuple[str, str]:
    """Return the option with which a link authenticates at a SASL_PLAINTEXT source."""
    text = "security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties(mechanism, user, password)
    return "--source-config", link.client_properties(text)


def acls(source: Source) -> Any:
    return source.tool.json("acl", "list")


@pytest.mark.parametrize(
    ("protocol", "mechanism", "is_from_windows"),
    [
        ("PLAINTEXT", "", False),
        ("SSL", "", False),
        ("SASL_PLAINTEXT", "PLAIN", True),
        ("SASL_PLAINTEXT", "SCRAM-SHA-256", False),
        ("SASL_SSL", "PLAIN", False),
        ("SASL_SSL", "SCRAM-SHA-512", True),
    ],
)
def test_read_only_user_links_with_client_properties_that_are_then_deleted(
    new_link: NewLink,
    new_source: NewSource,
    destination: Site,
    certificates: Path,
    protocol: str,
    mechanism: str,
    is_from_windows: bool,
) -> None:
    uses_tls = protocol.endswith("SSL")
    source = new_source(protocol, server_tls(certificates, "none" if mechanism else "required") if uses_tls else {})
    link = new_link(source, destination)
    text = f"security.protocol={protocol}\n# As an application has it.\ngroup.id=billing\nacks=all\n"
    if uses_tls:
        text += client_tls(link, certificates)
    if mechanism:
        source.tool.text("user", "create", "reader", given=PASSWORD.encode())
        source.allow_reading()
        text += java_sasl_properties(mechanism, "reader", PASSWORD)
    source.fill("orders", 3, {"retention.ms": "86400000"})
    source.commit("billing", "orders", [1, 2, 3])
    link.create(
        "--source-config", link.client_properties("\ufeff" + text.replace("\n", "\r\n") if is_from_windows else text)
    )
    for name in ("client.properties", "ca.pem", "client.store"):
        (link.home / name).unlink(missing_ok=True)

    link.run("alter", "--rate", "50MB")
    destination.crash()
    source.write("orders")
    expect("warnings", link.sync()["warnings"], [])
    link.promote()
    expect_same_records(source, destination, "orders")
    expect("offsets", destination.committed("billing", "orders"), [1, 2, 3])
    expect("retention.ms", destination.configs("orders")["retention.ms"], "86400000")


def test_wrong_password_and_unknown_ca_are_refused_with_the_cause(
    new_link: NewLink, new_source: NewSource, certificates: Path
) -> None:
    link = new_link(new_source("SASL_SSL", server_tls(certificates)), new_source())

    def refusal(text: str) -> str:
        file = link.client_properties("security.protocol=SASL_SSL\n" + text)
        return link.run("create", "--source", link.source.link_address, "--source-config", file, code=REFUSED)

    wrong = java_sasl_properties("PLAIN", "reader", "wrong")
    expect_match("the refusal", refusal(client_tls(link, certificates) + wrong), "authenticat|password")
    with security.certificate_authority("client") as other:
        correct = java_sasl_properties("PLAIN", "reader", PASSWORD)
        expect_match("the refusal", refusal(client_tls(link, other) + correct), "certificate")
    expect("links", link.names(), [])


@pytest.mark.parametrize("operation", ["read", "all"])
def test_denied_access_is_named_and_the_link_recovers(
    new_link: NewLink, new_source: NewSource, destination: Site, operation: str
) -> None:
    source = new_source("SASL_PLAINTEXT")
    source.allow_reading()
    for topic in ("orders", "clicks"):
        source.fill(topic)
    link = new_link(source, destination)
    link.mirror(*login(link, "reader"))
    deny = ("--deny-principal", "reader", "--operation", operation, "--topic", "orders")
    source.tool.text("acl", "create", *deny)
    link.await_topic("orders", "mirroring", "authoriz|denie")
    for topic in ("orders", "clicks"):
        source.write(topic)
    await_same_records(source, destination, "clicks")
    link.run("status", *SHORT_WAIT, code=UNHEALTHY)
    link.await_refusal("orders", "authoriz|denie")
    expect("the end", destination.ends("orders"), [10])
    source.tool.text("acl", "delete", *deny, "--yes")
    await_same_records(source, destination, "orders")
    link.await_topic("orders", "mirroring")


def test_topics_and_groups_that_the_link_may_not_copy_are_reported(
    new_link: NewLink, new_source: NewSource, destination: Site
) -> None:
    source = new_source("SASL_PLAINTEXT")
    allow = ("acl", "create", "--allow-principal", "reader", "--operation")
    source.tool.text(*allow, "read", "--topic", "*")
    source.tool.text(*allow, "describe-configs", "--topic", "orders")
    for topic in ("orders", "clicks"):
        source.fill(topic)
    source.commit("billing", "orders", [3])
    link = new_link(source, destination)
    link.create(*login(link, "reader"))
    link.await_warning("clicks", "Describe on the group")
    link.run("status", *SHORT_WAIT, code=UNHEALTHY)
    expect_match("the refusal", link.run("promote", *WAIT, code=REFUSED), "clicks")
    expect_match("the warnings", link.promote("orders"), "No group offsets are copied")


def test_expired_credentials_show_in_status_until_alter_replaces_them(
    new_link: NewLink, new_source: NewSource, destination: Site
) -> None:
    source = new_source("SASL_PLAINTEXT")
    source.tool.text("user", "create", "reader", given=PASSWORD.encode())
    source.allow_reading()
    source.fill("orders")
    link = new_link(source, destination)
    link.mirror(*login(link, "reader", "SCRAM-SHA-512"))
    source.tool.text("user", "password", "reader", "--yes", given=b"the next password")
    source.proxy.cut()
    source.write("orders")
    source.proxy.restore()
    link.await_topic("orders", "mirroring", "authenticat|password")
    link.run("alter", *login(link, "reader", "SCRAM-SHA-512", "the next password"))
    link.sync()
    expect_same_records(source, destination, "orders")


def test_no_response_log_line_or_metric_contains_a_credential(
    new_link: NewLink, new_source: NewSource, new_site: NewSite, certificates: Path
) -> None:
    source, destination = new_source("SASL_SSL", server_tls(certificates)), new_site({"log": "trace"})
    source.fill("orders")
    link = new_link(source, destination)
    tls, wrong = "security.protocol=SASL_SSL\n" + client_tls(link, certificates), "mistyped-horse-battery"
    outputs = []

    def create(text: str, *arguments: str) -> int:
        file = link.client_properties(tls + text)
        done = link.tool.run(
            *link.words("create", "--source", source.link_address, "--source-config", file, *arguments)
        )
        outputs.append((done.stdout + done.stderr).decode())
        return done.returncode

    correct = java_sasl_properties("PLAIN", "operator", PASSWORD)
    assert create(java_sasl_properties("PLAIN", "operator", wrong)) != 0
    assert create(correct.replace(f'{PASSWORD}";', PASSWORD)) != 0
    expect("exit codes", [create(correct, "--dry-run"), create(correct, "--format", "json")], [0, 0])
    link.sync()
    outputs.append(link.run("alter", "--source-config", str(link.home / "client.properties")))
    source.proxy.cut()
    link.await_topic("orders", "mirroring", source.link_address)
    outputs.append(link.run("status"))
    source.proxy.restore()
    link.sync()
    outputs.append(link.promote())
    for words in (["link", "list"], ["link", "status", "move"], ["doctor", "links"], ["topic", "describe", "orders"]):
        outputs += [link.tool.text(*words), link.tool.text(*words, "--format", "json")]
    for node in destination.nodes:
        assert isinstance(node, Chronik)
        outputs += [security.page(node, path) for path in ("/metrics", "/api/v1/links", "/api/v1/events")]
        with wire.Connection(node.bootstrap) as connection:
            body = wire.compact_string(None) + wire.i8(0) + wire.i8(0) + wire.compact_array() + wire.NO_TAGS
            outputs.append(connection.request(DESCRIBE_LINKS, 0, body).data.decode("latin-1"))
        assert "orders" in outputs[-1]
    outputs.append(link.run("delete"))
    for node in destination.nodes:
        node.stop()
        outputs.append(node.log_path.read_text(errors="replace"))

    key_line = (certificates / "client.key").read_text().splitlines()[1]
    for secret in (PASSWORD, wrong, key_line):
        data = secret.encode()
        # As text, as Rust prints bytes, in hex and in base64.
        for form in (secret, str(list(data))[1:-1], data.hex(), base64.b64encode(data)[:-4].decode()):
            expect("lines with a credential", [it for text in outputs for it in text.splitlines() if form in it], [])


@pytest.fixture
def secured(new_cluster: Callable[..., Cluster], new_link: NewLink, new_source: NewSource, schemas: Schemas) -> Link:
    """A link from a secured source to three secured nodes. Its tool is the user `admin`."""
    settings = settings_of(SMALL_INTERNAL_TOPICS | STABLE_LEADERS)
    cluster = new_cluster(
        settings=settings | {"CHRONIK_CLUSTER_SECRET": security.SECRET, "CHRONIK_ADMIN_PASSWORD": "adm1n-password"}
    )
    probes.enable(cluster.nodes)
    security.start_cluster(cluster)
    link = new_link(new_source("SASL_PLAINTEXT"), Site(schemas, cluster.nodes))
    act_as(link, "admin", "adm1n-password")
    until_successful(lambda: link.tool.text("status", "--wait", "60s"))
    return link


def act_as(link: Link, user: str, password: str = PASSWORD) -> None:
    """Make the link's tool authenticate at the destination as a user."""
    text = "security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties("SCRAM-SHA-256", user, password)
    link.tool.environment["CHRONIK_COMMAND_CONFIG"] = link.client_properties(text, "destination.properties")


def test_only_cluster_administrators_manage_links(secured: Link) -> None:
    link = secured
    link.source.fill("orders", 3)
    grants = {
        "application": ("--operation", "all", "--topic", "*", "--group", "*"),
        "observer": ("--operation", "describe", "--cluster"),
        "manager": ("--operation", "alter", "--cluster"),
    }
    for user, grant in grants.items():
        link.tool.text("user", "create", user, given=PASSWORD.encode())
        link.tool.text("acl", "create", "--allow-principal", user, *grant)
    create = ("--source", link.source.link_address, *login(link, "operator"))
    link.run("create", *create)
    link.sync()

    changes = (["create", *create], ["create", *create, "--dry-run"], ["alter", "--rate", "1MB"], ["promote"])
    for user in ("application", "observer"):
        act_as(link, user)
        for command, *arguments in (*changes, ["promote", "--failover"], ["resume"], ["delete"]):
            expect_match(f"{command} by {user}", link.run(command, *arguments, code=REFUSED), "authoriz|permission|ACL")
    expect("states that the observer sees", link.states(), {"orders": "mirroring"})
    act_as(link, "application")
    link.run("status", code=REFUSED)
    link.tool.error_text("link", "list")

    act_as(link, "manager")
    link.promote()
    link.run("delete")
    act_as(link, "application")
    expect("records", len(link.tool.text("consume", "orders", "--from", "start").splitlines()), 30)


def test_acls_and_quotas_are_copied_only_on_request(secured: Link) -> None:
    link, source = secured, secured.source
    assert isinstance(source, Source)
    source.fill("orders")
    source.tool.text("user", "create", "alice", given=PASSWORD.encode())
    source.tool.text("acl", "create", "--allow-principal", "alice", "--consumer", "--topic", "orders", "--group", "g")
    prefixed = ("--topic", "ord", "--resource-pattern-type", "prefixed", "--deny-host", "127.0.0.2")
    source.tool.text("acl", "create", "--deny-principal", "bob", "--operation", "read", *prefixed)
    source.tool.text("quota", "set", "--user", "alice", "produce=10MB")
    source.tool.text("quota", "set", "--user", "alice", "--client-id", "batch", "consume=20MB")
    source.allow_reading()

    def copied() -> list[bool]:
        return [link.tool.json(kind, "list") == source.tool.json(kind, "list") for kind in ("acl", "quota")]

    # This user may not describe the cluster.
    refusal = link.run(
        "create", "--source", source.link_address, *login(link, "reader"), "--with", "acls", code=REFUSED
    )
    expect_match("the refusal", refusal, "ACL")
    link.mirror(*login(link, "operator"))
    link.run("alter", "--with", "acls,quotas", "--dry-run")
    expect("ACLs and quotas are copied", copied(), [False, False])
    link.run("alter", "--with", "quotas")
    await_value("ACLs and quotas are copied", copied, [False, True])
    link.run("alter", "--with", "acls,quotas")
    await_value("ACLs and quotas are copied", copied, [True, True])
    link.await_warning("alice")


def test_deny_writes_stops_the_source_producers_and_a_failed_promotion_removes_the_deny(
    new_link: NewLink, new_source: NewSource, destination: Site
) -> None:
    source = new_source("SASL_PLAINTEXT")
    source.allow_reading()
    source.tool.text("acl", "create", "--allow-principal", "writer", "--producer", "--topic", "*")
    writer, before = source.as_user("writer"), acls(source)
    for topic in ("orders", "clicks"):
        source.fill(topic)
    link = new_link(source, destination)
    link.mirror(*login(link, "reader"))
    expect_match("the refusal", link.run("promote", "--deny-writes", *WAIT, code=REFUSED), "ACL|ALTER")
    link.run("alter", *login(link, "operator"))
    link.run("promote", "--deny-writes", "--dry-run")
    expect("ACLs after a refusal and a dry run", acls(source), before)

    transaction = Transaction(source, "orders")
    link.sync()
    errors = set()
    with source.proxy.before_each(DELETE_ACLS, lambda: errors.add(writer.try_append("orders")[0])):
        link.await_refusal("open transaction", arguments=("orders", "--deny-writes"))
    assert TOPIC_AUTHORIZATION_FAILED in errors, f"errors of Produce before the removal of the DENY: {errors}"
    expect("ACLs after a failed promotion", acls(source), before)
    writer.append("orders")
    transaction.end()

    link.tool.text_while(lambda: writer.try_append("orders"), *link.words("promote", "orders", "--deny-writes", *WAIT))
    expect_same_records(source, destination, "orders")
    expect(
        "errors of Produce", [writer.try_append(it)[0] for it in ("orders", "clicks")], [TOPIC_AUTHORIZATION_FAILED, 0]
    )


def test_deny_writes_keeps_a_topic_without_acls_readable(
    new_link: NewLink, new_source: NewSource, destination: Site
) -> None:
    source = new_source("SASL_PLAINTEXT", {"allow.everyone.if.no.acl.found": "true"})
    source.fill("orders")
    link, writer, transaction = new_link(source, destination), source.as_user("writer"), Transaction(source, "orders")
    link.mirror(*login(link, "reader"))
    before = acls(source)
    link.await_refusal("open transaction", arguments=("--deny-writes",))
    expect("ACLs after a failed promotion", acls(source), before)
    transaction.end()

    link.promote("--deny-writes")
    expect_same_records(source, destination, "orders")
    expect("error of Produce", writer.try_append("orders")[0], TOPIC_AUTHORIZATION_FAILED)
    expect("the ends that a client sees", writer.ends("orders"), source.ends("orders"))


def test_deny_is_removed_after_the_node_that_drives_the_promotion_dies(
    new_link: NewLink, new_source: NewSource, destination: Site
) -> None:
    source = new_source("SASL_PLAINTEXT")
    source.fill("orders")
    Transaction(source, "orders")
    link, before = new_link(source, destination), acls(source)
    link.mirror(*login(link, "operator"))
    driver = destination.nodes[2]
    with link.promoting("--deny-writes", *WAIT, "-b", driver.bootstrap) as promotion:
        await_value("the source has a DENY", lambda: acls(source) != before, True)
        # Otherwise the command would repeat the promotion.
        promotion.kill()
        driver.kill()
    link.await_topic("orders", "mirroring")
    await_value("ACLs", lambda: acls(source), before)
