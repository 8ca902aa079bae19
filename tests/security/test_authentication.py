"""Authentication on one node: malformed input, transition mode, reauthentication, the audit log, and secrets."""

from __future__ import annotations

import base64
import hashlib
import hmac
import random
import socket
import ssl
import stat
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import cache, partial
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

import pytest
from token_issuer import Issuer

import kafka_tools
import security
import wire
from checks import expect
from cluster import Cluster, eventually, grow_topic
from daemon import Chronik
from security import PASSWORD, SASL_AUTHENTICATE, SASL_HANDSHAKE, SECRET, authenticate, await_line, sized

pytestmark = [
    pytest.mark.suite("security", processes=3),
    pytest.mark.full,
    pytest.mark.needs("openssl", "kcat", "kafka"),
    pytest.mark.chronik_only,
]

SETTINGS = {
    "CHRONIK_CLUSTER_SECRET": SECRET,
    "CHRONIK_ADMIN_PASSWORD": PASSWORD,
    "CHRONIK_SASL_ENABLED_MECHANISMS": "PLAIN,SCRAM-SHA-256",
}
TOPIC_AUTHORIZATION_FAILED, SASL_AUTHENTICATION_FAILED = 29, 58
DESCRIBE_CONFIGS, ALTER_CONFIGS, DELETE_ACLS, ALTER_USER_SCRAM_CREDENTIALS = 32, 33, 31, 51
# The prefix with which a node requests TLS from another node, on either port.
NODE_PREFIX = b"CHRONIKR\x00\x03"
# The prefix with which a console connects on behalf of a user, on the Kafka port and on the HTTP port.
CONSOLE_PREFIX = b"V"
# The TLS records after a ClientHello: a key exchange, ChangeCipherSpec, and an encrypted record.
RECORDS = [b"\x16\3\3\0\x25\x10\0\0\x21\x20" + b"\x09" * 32, b"\x14\3\3\0\1\1", b"\x17\3\3\0\x20" + bytes(32)]


@pytest.fixture
def rounds(is_long: bool) -> int:
    """The number of malformed inputs per test. Each closed connection occupies a local port for a minute."""
    return 3_000 if is_long else 300


@contextmanager
def secured_node(binary: Path, **settings: str) -> Iterator[Chronik]:
    """Run a node with a SASL_PLAINTEXT listener."""
    with security.certificate_authority() as directory, security.broker(binary, directory, SETTINGS | settings) as node:
        yield node


def connect(node: Chronik, ca_directory: Path | None = None, store: Path | None = None) -> wire.Connection:
    """Connect, with TLS if a CA directory is given, and with the client certificate in `store` if one is given."""
    connection = wire.Connection(node.bootstrap)
    if ca_directory:
        context = ssl.create_default_context(cafile=ca_directory / "ca.pem")
        if store:
            context.load_cert_chain(store)
        connection.socket = context.wrap_socket(connection.socket, server_hostname="localhost")
    return connection


def request(key: int, version: int, body: bytes) -> bytes:
    """Encode a request frame without its length. The correlation id is the API key."""
    return wire.i16(key) + wire.i16(version) + wire.i32(key) + wire.string("logins") + body


def sasl_frames(mechanism: str, messages: list[bytes], version: int = 1) -> list[bytes]:
    """Return the frames of a SASL exchange. After a version 0 handshake, the messages have no headers."""
    wrapped = [request(SASL_AUTHENTICATE, 1, sized(message)) for message in messages]
    return [request(SASL_HANDSHAKE, version, wire.string(mechanism)), *(wrapped if version else messages)]


def set_user(connection: wire.Connection, user: str, password: str) -> bytes:
    """Set a user's SCRAM-SHA-256 password, and return the salted password that the request carries."""
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), b"salt", 4096)
    change = wire.compact_string(user) + wire.i8(1) + wire.i32(4096) + wire.compact_string("salt")
    change += wire.uvarint(len(salted) + 1) + salted + wire.NO_TAGS
    # The first tags are the header's.
    body = wire.NO_TAGS + wire.compact_array() + wire.compact_array(change) + wire.NO_TAGS

    def is_set() -> bool:
        reader = connection.request(ALTER_USER_SCRAM_CREDENTIALS, 0, body)
        reader.tagged(), reader.i32(), reader.uvarint(), reader.compact_bytes()
        return reader.i16() == 0

    eventually(f"{user} has a password", is_set)
    return salted


@cache
def client_hello(version: ssl.TLSVersion) -> bytes:
    """Return the first record of a TLS client."""
    context, sent = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    context.maximum_version = version
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost").do_handshake()
    return sent.read()


def node_hello() -> bytes:
    """Return the first record of a node or a console. They use raw public keys (RFC 7250), which `ssl` lacks."""
    # After the headers: version, random bytes, session id, cipher suites, compression methods.
    hello = wire.Reader(client_hello(ssl.TLSVersion.TLSv1_3)[9:])
    hello.take(34), hello.take(hello.i8()), hello.take(hello.i16()), hello.take(hello.i8())
    extensions = hello.take(hello.i16())
    before = hello.data[: -len(extensions) - 2]
    extensions += b"".join(wire.i16(kind) + b"\0\2\1\2" for kind in (19, 20))
    body = before + wire.i16(len(extensions)) + extensions
    return b"\x16\3\1" + wire.i16(len(body) + 4) + b"\1\0" + wire.i16(len(body)) + body


def mutate(rng: random.Random, data: bytes) -> bytes:
    """Return the bytes with up to three parts replaced, inserted or removed."""
    for _ in range(rng.randint(1, 3)):
        at = rng.randint(0, len(data))
        part = rng.choice([rng.randbytes(1), rng.randbytes(9), b"", b"\0", b"\1", b",", b"=", b"\xff\xff"])
        part = rng.choice([part, part, "é".encode(), data[at : at + 40]])
        data = data[:at] + part + data[at + rng.choice([0, 1, len(part), len(part), len(data)]) :]
    return data


def mutated_handshake(rng: random.Random, prefix: bytes) -> bytes:
    """Return a mutated TLS handshake. After a non-empty prefix, only a node's ClientHello is accepted."""
    hellos = [client_hello(ssl.TLSVersion.TLSv1_2), client_hello(ssl.TLSVersion.TLSv1_3), node_hello()]
    hello = rng.choices(hellos, [1, 1, 4] if prefix else [4, 4, 1])[0]
    return mutate(rng, prefix + hello + b"".join(RECORDS[rng.randrange(4) :]))


def send_and_close(address: str, data: bytes) -> bytes:
    """Send bytes, read until the node closes the connection, and return the received bytes."""
    received = b""
    with wire.Connection(address) as connection:
        connection.raw(data)
        with suppress(OSError):
            connection.socket.shutdown(socket.SHUT_WR)
        with suppress(ConnectionError):
            while part := connection.socket.recv(1 << 16):
                received += part
    return received


@pytest.mark.default(failure="sasl")
@pytest.mark.needs_only("openssl")
def test_malformed_sasl_exchanges_never_authenticate(binary: Path, rounds: int) -> None:
    rng = random.Random(1)
    with security.certificate_authority() as directory:
        issuer = Issuer(directory)
        (directory / "keys.json").write_bytes(issuer.keys)
        messages = {
            "PLAIN": [b"admin\0admin\0wrong"],
            "SCRAM-SHA-256": [b"n,,n=ad=2Cmin,r=nonce", b"c=biws,r=nonce,p=" + base64.b64encode(bytes(32))],
            "OAUTHBEARER": [f"n,,\1auth=Bearer {issuer.token('admin', 'others')[0]}\1\1".encode(), b"\1"],
        }
        with secured_node(
            binary,
            **issuer.settings(f"file:{directory}/keys.json"),
            CHRONIK_SASL_ENABLED_MECHANISMS=",".join(messages),
            CHRONIK_CONNECTION_FAILED_AUTHENTICATION_DELAY_MS="0",
        ) as node:
            versions = request(wire.API_VERSIONS, 3, wire.NO_TAGS + wire.compact_string("a") * 2 + wire.NO_TAGS)
            last = request(wire.METADATA, 1, wire.array(wire.string("orders")))
            for _ in range(rounds):
                mechanism = rng.choice(list(messages))
                sasl_messages = [mutate(rng, one) if rng.random() < 0.6 else one for one in messages[mechanism]]
                frames = [versions, *sasl_frames(mechanism, sasl_messages, rng.randrange(2))]
                if rng.random() < 0.2:
                    frames = rng.choices(frames, k=5)
                frames = [mutate(rng, frame) if rng.random() < 0.1 else frame for frame in frames]
                # The node closes the connection. After a rejected token it first waits for one more message.
                sent = b"".join(sized(frame) for frame in [*frames, last, last])
                with connect(node) as connection, suppress(wire.Closed):
                    connection.raw(sent)
                    while True:
                        expect(f"Metadata is served after {sent!r}", b"orders" in connection.receive().data, False)
                send_and_close(node.bootstrap, mutate(rng, sent))
            for mechanism in messages:
                expect(
                    f"successful authentications with {mechanism}",
                    security.authentication_count(node, mechanism, "success"),
                    0,
                )
                expect(f"{mechanism} was reached", security.authentication_count(node, mechanism, "failure") > 20, True)
            with connect(node) as connection:
                expect("authentication afterwards", authenticate(connection, "admin", PASSWORD), 0)


@pytest.mark.default(failure="tls")
@pytest.mark.needs_only("openssl")
def test_malformed_tls_handshakes_do_not_harm_a_cluster(binary: Path, rounds: int) -> None:
    """Covers client TLS, and node handshakes on both ports. `Cluster` searches the logs for panics."""
    rng = random.Random(2)
    with (
        security.certificate_authority("server") as directory,
        Cluster(binary, settings=SETTINGS | security.tls_settings(directory)) as cluster,
    ):
        security.start_cluster(cluster)
        node = cluster.nodes[0]
        raft = f"{node.host}:{cluster.raft_ports[0]}"
        for _ in range(rounds):
            for address, prefix in ((node.bootstrap, b""), (node.bootstrap, NODE_PREFIX), (raft, NODE_PREFIX)):
                send_and_close(address, mutated_handshake(rng, prefix))
        with connect(node, directory) as connection:
            expect("authentication afterwards", authenticate(connection, "admin", PASSWORD), 0)
            eventually("the cluster accepts a change", lambda: security.create_acl(connection, "alice", "orders") == 0)


def test_malformed_console_and_https_handshakes_do_not_harm_a_node(binary: Path, rounds: int) -> None:
    """Covers console handshakes on both ports, and TLS on the HTTP port. The log is searched for panics."""
    rng = random.Random(3)
    with (
        security.certificate_authority("server") as directory,
        secured_node(binary, **security.tls_settings(directory)) as node,
    ):
        port = int(node.settings["CHRONIK_HTTP_PORT"])
        http = f"{node.host}:{port}"
        for address, prefix in ((node.bootstrap, CONSOLE_PREFIX), (http, CONSOLE_PREFIX), (http, b"")):
            received = [send_and_close(address, mutated_handshake(rng, prefix)) for _ in range(rounds)]
            hello_count = sum(response.startswith(b"\x16\3\3") for response in received)
            expect(f"some reach the ServerHello, after {prefix!r} at {address}", hello_count > 10, True)
        with connect(node, directory) as connection:
            expect("authentication afterwards", authenticate(connection, "admin", PASSWORD), 0)
        context = ssl.create_default_context(cafile=directory / "ca.pem")
        with closing(HTTPSConnection(node.host, port, timeout=60, context=context)) as browser:
            browser.request("GET", "/health/live")
            expect("a page afterwards", browser.getresponse().status, 200)


def is_served(node: Chronik, ca_directory: Path | None = None, store: Path | None = None) -> bool:
    """Return whether a client without SASL authentication gets a Metadata response."""
    with suppress(wire.Closed, ssl.SSLError), connect(node, ca_directory, store) as connection:
        connection.request(wire.METADATA, 1, wire.array())
        return True
    return False


def test_transition_mode_accepts_and_counts_unauthenticated_connections(binary: Path) -> None:
    with (
        security.certificate_authority("server") as directory,
        secured_node(binary, **security.tls_settings(directory), CHRONIK_SECURITY="transition") as node,
    ):
        unsecured_count = partial(security.metric, node, "chronik_connections_unsecured_total")
        with connect(node, directory) as admin:
            expect("admin", authenticate(admin, "admin", PASSWORD), 0)
            wire.new_topic(admin, "orders")
        expect("unsecured connections after an authenticated one", unsecured_count(), 0)
        for count, ca_directory in enumerate([None, directory], 1):
            with connect(node, ca_directory) as anonymous:
                expect(
                    "an unauthenticated client writes",
                    wire.produce(anonymous, "orders", wire.batch(b"value").encode())[0],
                    0,
                )
                expect("an unauthenticated client reads", wire.fetch(anonymous, "orders")[:2], (0, count))
            expect("each connection is counted once", unsecured_count(), count)
        with connect(node) as plaintext:
            expect("admin without TLS", authenticate(plaintext, "admin", PASSWORD), 0)
            wire.fetch(plaintext, "orders")
        expect("a login without TLS is counted too", unsecured_count(), 3)
        node.stop()
        del node.settings["CHRONIK_SECURITY"]
        node.spawn()
        security.await_ready(node, 2)
        expect(
            "unauthenticated clients are served afterwards",
            [is_served(node), is_served(node, directory)],
            [False, False],
        )


def test_security_stays_off_once_it_is_disabled(binary: Path) -> None:
    with secured_node(binary) as node:
        await_line(node, "secured from now on")
        node.stop()
        node.settings |= {"CHRONIK_CLUSTER_SECRET": "", "CHRONIK_ADMIN_PASSWORD": ""}
        node.spawn()
        await_line(node, "CHRONIK_SECURITY=off to disable authentication")
        eventually("the node exits", lambda: not node.alive())
        for start_count, mode in enumerate(["off", ""], 2):
            node.stop()
            node.settings["CHRONIK_SECURITY"] = mode
            node.spawn()
            security.await_ready(node, start_count)
            await_line(node, "no longer secured")
            with connect(node) as anonymous:
                expect(
                    f"unauthenticated CreateTopics with mode {mode!r}",
                    wire.create_topic(anonymous, f"topic-{start_count}"),
                    0,
                )


@pytest.mark.default(normal="tls acls", failure="acls")
@pytest.mark.needs_only("openssl")
def test_client_certificate_replaces_a_password(binary: Path) -> None:
    with (
        security.certificate_authority("server", "alice") as directory,
        security.certificate_authority("alice") as foreign,
    ):
        settings = security.tls_settings(directory) | {"CHRONIK_TLS_CLIENT_CA": str(directory / "ca.pem")}
        with secured_node(binary, **settings) as node, connect(node, directory) as admin:
            expect("a password without a certificate", authenticate(admin, "admin", PASSWORD), 0)
            for topic in ("hers", "orders"):
                wire.new_topic(admin, topic)
            eventually("alice has an ACL", lambda: security.create_acl(admin, "CN=alice", "hers") == 0)
            with connect(node, directory, directory / "alice.store") as alice:
                expect("her topic", wire.fetch(alice, "hers")[0], 0)
                expect("another", wire.fetch(alice, "orders")[0], TOPIC_AUTHORIZATION_FAILED)
            expect("a client without certificate or password", is_served(node, directory), False)
            expect("a certificate of another authority", is_served(node, directory, foreign / "alice.store"), False)


def test_stored_credentials_are_readable_only_by_the_owner(binary: Path) -> None:
    """The mode is also corrected if the directory was readable before, as after a restore."""
    with secured_node(binary) as node:
        with connect(node) as admin:
            expect("admin", authenticate(admin, "admin", PASSWORD), 0)
            salted = set_user(admin, "alice", "hers")
        node.stop()
        stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
        files = [path for path in node.data_dir.rglob("*") if path.is_file() and stored_key in path.read_bytes()]
        expect(
            "directories that contain the stored key",
            {path.relative_to(node.data_dir).parts[0] for path in files},
            {"raft"},
        )
        metadata = node.data_dir / "raft"
        expect("its mode", stat.filemode(metadata.stat().st_mode), "drwx------")
        metadata.chmod(0o755)
        node.spawn()
        security.await_ready(node, 2)
        expect("its mode after a start", stat.filemode(metadata.stat().st_mode), "drwx------")


def test_log_names_the_setting_that_a_misconfigured_client_lacks(binary: Path) -> None:
    metadata_request = sized(request(wire.METADATA, 1, wire.array()))
    with secured_node(binary) as node:
        send_and_close(node.bootstrap, client_hello(ssl.TLSVersion.TLSv1_3))
        await_line(node, r"from 127\.0\.0\.1:.*set security.protocol=SASL_PLAINTEXT in")
        with connect(node) as connection:
            connection.raw(metadata_request)
            await_line(node, r"from 127\.0\.0\.1:.*set its security.protocol to .*sasl.mechanism")
    with (
        security.certificate_authority("server") as directory,
        secured_node(binary, **security.tls_settings(directory)) as node,
    ):
        send_and_close(node.bootstrap, metadata_request)
        await_line(node, r"from 127\.0\.0\.1:.*set security.protocol=SASL_SSL in")


def test_four_byte_token_after_a_v0_handshake_is_accepted(binary: Path) -> None:
    with secured_node(binary) as node, connect(node) as admin:
        expect("admin", authenticate(admin, "admin", PASSWORD), 0)
        set_user(admin, "a", "b")
        with connect(node) as connection:
            for frame in sasl_frames("PLAIN", [b"\0a\0b"], 0):
                connection.frame(frame)
                response = connection.receive()
            expect("the response", response.data, b"")
            expect("a request of this user", wire.fetch(connection, "orders")[0], TOPIC_AUTHORIZATION_FAILED)


def test_requests_pipelined_behind_authentication_are_answered_in_order(binary: Path) -> None:
    """Also covers a reauthentication with a changed password, which is hashed on another thread."""
    settings = {"CHRONIK_CONNECTIONS_MAX_REAUTH_MS": "600000", "CHRONIK_SUPER_USERS": "User:alice"}
    produce = [request(wire.PRODUCE, 7, wire.produce_body("orders", wire.batch(b"value").encode()))] * 20
    with secured_node(binary, **settings) as node, connect(node) as admin:
        expect("admin", authenticate(admin, "admin", PASSWORD), 0)
        wire.new_topic(admin, "orders")
        offsets = []

        def pipeline(connection: wire.Connection, before: list[bytes], password: str) -> None:
            frames = [*before, *sasl_frames("PLAIN", [f"\0alice\0{password}".encode()]), *produce]
            connection.raw(b"".join(sized(frame) for frame in frames))
            for frame in frames:
                key, reader = wire.Reader(frame).i16(), connection.receive()
                expect("the API of the next response", reader.i32(), key)
                if key == wire.PRODUCE:
                    reader.i32(), reader.string(), reader.i32(), reader.i32()
                expect("its error", reader.i16(), 0)
                if key == wire.PRODUCE:
                    offsets.append(reader.i64())

        set_user(admin, "alice", "first")
        with connect(node) as connection:
            pipeline(connection, [], "first")
            set_user(admin, "alice", "second")
            # A connection may authenticate once per second.
            time.sleep(1.1)
            pipeline(connection, produce, "second")
        expect("offsets", offsets, list(range(60)))


@pytest.mark.long
def test_java_producer_survives_ten_reauthentications(binary: Path, kafka_libs: Path) -> None:
    """Without retries, so that a closed connection loses a record."""
    with secured_node(binary, CHRONIK_CONNECTIONS_MAX_REAUTH_MS="3000") as node:
        file = node.data_dir.with_name("admin.properties")
        own = "security.protocol=SASL_PLAINTEXT\nretries=0\nenable.idempotence=false\n"
        file.write_text(own + security.java_sasl_properties("SCRAM-SHA-256", "admin", PASSWORD))
        load = ["--topic", "orders", "--max-messages", "800", "--throughput", "20", "--command-config", str(file)]
        sasl_messages = kafka_tools.run(kafka_libs, kafka_tools.VERIFIABLE_PRODUCER, node.bootstrap, *load)
        expect("acknowledged records", sasl_messages.count("producer_send_success"), 800)
        expect(
            "ten authentications beyond those of two connections",
            security.authentication_count(node, "SCRAM-SHA-256", "success") >= 12,
            True,
        )


def test_changes_and_denials_are_in_the_audit_log(binary: Path) -> None:
    with secured_node(binary, CHRONIK_LOG="warn,audit=info") as node, connect(node) as admin:
        expect("admin", authenticate(admin, "admin", PASSWORD), 0)
        set_user(admin, "alice", "hers")
        wire.new_topic(admin, "orders")
        grow_topic(admin, "orders", 2)
        config = wire.i8(2) + wire.string("orders") + wire.array(wire.string("retention.ms") + wire.string("5"))
        admin.request(ALTER_CONFIGS, 1, wire.array(config) + wire.i8(0))
        security.create_acl(admin, "bob", "orders")
        wire.delete_topic(admin, "orders")
        expect("a quota", security.set_quota(admin, "user", "bob", "producer_byte_rate", 5), 0)
        with connect(node) as impatient:
            expect("admin", authenticate(impatient, "admin", PASSWORD), 0)
            # A client deletes all ACLs and disconnects without waiting for the response.
            any_kind, any_name = wire.i8(1), wire.string(None)
            impatient.send(DELETE_ACLS, 1, wire.array((any_kind + any_name) * 2 + any_name + any_kind * 2))
        with connect(node) as connection:
            expect("an unknown user", authenticate(connection, "eve\nforged", "guess"), SASL_AUTHENTICATION_FAILED)
        with connect(node) as connection:
            expect("alice", authenticate(connection, "alice", "hers"), 0)
            wire.create_topic(connection, "hers")
        changes = ["Set the SCRAM-SHA-256 password of user 'alice'", "Added the ACL", "Removed the ACL"]
        changes += ["Created topic", "Extended topic", "Deleted topic", "Config retention.ms", "producer_byte_rate"]
        for change in changes:
            await_line(node, rf"{change}.* User:admin, client 'raw-suite' at 127\.0\.0\.1:.*\(audit")
        await_line(node, r"Failed authentication as 'eve\?forged' with PLAIN from 127\.0\.0\.1 .*\(audit")
        await_line(node, r"(?i)User:alice at 127\.0\.0\.1 is denied create on topic 'hers'.*\(audit")


def test_http_port_serves_only_health_without_authentication(binary: Path) -> None:
    with secured_node(binary) as node:
        for path, status in {"/health/live": 200, "/metrics": 401, "/cluster": 401}.items():
            with closing(HTTPConnection(node.host, int(node.settings["CHRONIK_HTTP_PORT"]), timeout=60)) as connection:
                connection.request("GET", path)
                expect(path, connection.getresponse().status, status)


def test_secrets_appear_in_no_log_metric_response_or_file(binary: Path) -> None:
    alice_password, wrong = "the-password-of-alice", "a-mistyped-password"
    with security.certificate_authority("server") as directory:
        key = (directory / "server.key").read_text()
        tls = {"CHRONIK_TLS_CERT": str(directory / "server.pem"), "CHRONIK_SSL_KEYSTORE_KEY": key}
        with secured_node(binary, **tls, CHRONIK_LOG="trace") as node, connect(node, directory) as admin:
            expect("admin", authenticate(admin, "admin", PASSWORD), 0)
            salted = set_user(admin, "alice", alice_password)
            seen = {}
            for number, message in enumerate(
                [f"\0alice\0{alice_password}", f"\0alice\0{wrong}", f"alice {alice_password}"]
            ):
                with connect(node, directory) as connection:
                    for frame in sasl_frames("PLAIN", [message.encode()]):
                        connection.frame(frame)
                        seen[f"response {number}"] = connection.receive().data
            of_broker = wire.array(wire.i8(4) + wire.string("1") + wire.i32(-1)) + wire.i8(1)
            seen["configs"] = admin.request(DESCRIBE_CONFIGS, 1, of_broker).data
            expect("the configs name the key", b"ssl.keystore.key" in seen["configs"], True)
            seen |= {path: security.page(node, path).encode() for path in ("/metrics", "/cluster")}
            node.stop()
            seen |= {str(path): path.read_bytes() for path in node.data_dir.parent.rglob("*") if path.is_file()}
            expect("the log is searched", b"authenticated with" in seen[str(node.log_path)], True)
    texts = [SECRET, PASSWORD, security.METRICS_TOKEN, alice_password, wrong, key.splitlines()[2]]
    for secret in [salted, *(text.encode() for text in texts)]:
        forms = [secret, secret.hex().encode(), base64.b64encode(secret), str(list(secret))[1:-1].encode()]
        expect(
            f"occurrences of {secret!r}", [source for source in seen if any(form in seen[source] for form in forms)], []
        )
