"""Log-ins on one node: damaged input before them, who needs none, sessions that end, the audit log, and secrets.

logins.py --binary chronik-server --libs KAFKA-JARS [--long] [NAME]
"""

from __future__ import annotations

import argparse
import base64
import hashlib
import hmac
import random
import socket
import ssl
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import cache, partial
from http.client import HTTPConnection, HTTPSConnection
from pathlib import Path

from tokens import Issuer

import kafka_tools
import report
import security
import wire
from cluster import Cluster, eventually, grow_topic
from daemon import Chronik
from report import expect
from security import PASSWORD, SASL_AUTHENTICATE, SASL_HANDSHAKE, SECRET, await_line, log_in, sized

OPTIONS = argparse.Namespace()
SETTINGS = {
    "CHRONIK_CLUSTER_SECRET": SECRET,
    "CHRONIK_ADMIN_PASSWORD": PASSWORD,
    "CHRONIK_SASL_ENABLED_MECHANISMS": "PLAIN,SCRAM-SHA-256",
}
TOPIC_AUTHORIZATION_FAILED, SASL_AUTHENTICATION_FAILED = 29, 58
DESCRIBE_CONFIGS, ALTER_CONFIGS, DELETE_ACLS, ALTER_USER_SCRAM_CREDENTIALS = 32, 33, 31, 51
# How a node asks another for TLS, on either port.
NODE_OPENING = b"CHRONIKR\x00\x03"
# How a console begins that asks for a visitor, on the Kafka port and on the HTTP port.
VISITOR_OPENING = b"V"
# What follows a hello: a key exchange, the change of ciphers, and an encrypted record.
RECORDS = [b"\x16\3\3\0\x25\x10\0\0\x21\x20" + b"\x09" * 32, b"\x14\3\3\0\1\1", b"\x17\3\3\0\x20" + bytes(32)]


@contextmanager
def secured_node(**settings: str) -> Iterator[Chronik]:
    """A node that speaks SASL_PLAINTEXT."""
    with security.authority() as directory, security.broker(OPTIONS.binary, directory, SETTINGS | settings) as node:
        yield node


def connect(node: Chronik, authority: Path | None = None, store: Path | None = None) -> wire.Connection:
    """A connection, with TLS where an authority is given, which shows the certificate of the store."""
    connection = wire.Connection(node.bootstrap)
    if authority:
        context = ssl.create_default_context(cafile=authority / "ca.pem")
        if store:
            context.load_cert_chain(store)
        connection.socket = context.wrap_socket(connection.socket, server_hostname="localhost")
    return connection


def request(key: int, version: int, body: bytes) -> bytes:
    """The frame of a request, without its length. Its correlation id is its key."""
    return wire.i16(key) + wire.i16(version) + wire.i32(key) + wire.string("logins") + body


def conversation(mechanism: str, messages: list[bytes], version: int = 1) -> list[bytes]:
    """The frames of a log-in. After a handshake of version 0 messages have no headers."""
    wrapped = [request(SASL_AUTHENTICATE, 1, sized(message)) for message in messages]
    return [request(SASL_HANDSHAKE, version, wire.string(mechanism)), *(wrapped if version else messages)]


def set_user(connection: wire.Connection, user: str, password: str) -> bytes:
    """Give a user a password for SCRAM-SHA-256; the salted password, which travels in its place."""
    salted = hashlib.pbkdf2_hmac("sha256", password.encode(), b"salt", 4096)
    change = wire.compact_string(user) + wire.i8(1) + wire.i32(4096) + wire.compact_string("salt")
    change += wire.uvarint(len(salted) + 1) + salted + wire.NO_TAGS
    # The first tags are the header's.
    body = wire.NO_TAGS + wire.compact_array() + wire.compact_array(change) + wire.NO_TAGS

    def is_set() -> bool:
        reader = connection.ask(ALTER_USER_SCRAM_CREDENTIALS, 0, body)
        reader.tagged(), reader.i32(), reader.uvarint(), reader.compact_bytes()
        return reader.i16() == 0

    eventually(f"{user} has a password", is_set)
    return salted


@cache
def client_hello(version: ssl.TLSVersion) -> bytes:
    """The first record of a TLS client."""
    context, sent = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    context.maximum_version = version
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), sent, server_hostname="localhost").do_handshake()
    return sent.read()


def node_hello() -> bytes:
    """The first record of a node or a console: both ends show bare keys (RFC 7250), which `ssl` cannot do."""
    # Behind the headers of record and message: version and random bytes, then session, ciphers and compressions.
    hello = wire.Reader(client_hello(ssl.TLSVersion.TLSv1_3)[9:])
    hello.take(34), hello.take(hello.i8()), hello.take(hello.i16()), hello.take(hello.i8())
    extensions = hello.take(hello.i16())
    before = hello.data[: -len(extensions) - 2]
    extensions += b"".join(wire.i16(kind) + b"\0\2\1\2" for kind in (19, 20))
    body = before + wire.i16(len(extensions)) + extensions
    return b"\x16\3\1" + wire.i16(len(body) + 4) + b"\1\0" + wire.i16(len(body)) + body


def damaged(chance: random.Random, data: bytes) -> bytes:
    """The bytes with up to three parts replaced, inserted or cut out."""
    for _ in range(chance.randint(1, 3)):
        at = chance.randint(0, len(data))
        part = chance.choice([chance.randbytes(1), chance.randbytes(9), b"", b"\0", b"\1", b",", b"=", b"\xff\xff"])
        part = chance.choice([part, part, "é".encode(), data[at : at + 40]])
        data = data[:at] + part + data[at + chance.choice([0, 1, len(part), len(part), len(data)]) :]
    return data


def damaged_handshake(chance: random.Random, opening: bytes) -> bytes:
    """What a client of TLS says behind an opening, damaged. Behind one, only a node's hello leads further."""
    hellos = [client_hello(ssl.TLSVersion.TLSv1_2), client_hello(ssl.TLSVersion.TLSv1_3), node_hello()]
    hello = chance.choices(hellos, [1, 1, 4] if opening else [4, 4, 1])[0]
    return damaged(chance, opening + hello + b"".join(RECORDS[chance.randrange(4) :]))


def send_and_leave(address: str, data: bytes) -> bytes:
    """Send bytes, and read until the node has closed the connection too; what it has said."""
    heard = b""
    with wire.Connection(address) as connection:
        connection.raw(data)
        with suppress(OSError):
            connection.socket.shutdown(socket.SHUT_WR)
        with suppress(ConnectionError):
            while part := connection.socket.recv(1 << 16):
                heard += part
    return heard


def damaged_log_ins_let_no_client_in() -> None:
    chance = random.Random(1)
    with security.authority() as directory:
        issuer = Issuer(directory)
        (directory / "keys.json").write_bytes(issuer.keys)
        messages = {
            "PLAIN": [b"admin\0admin\0wrong"],
            "SCRAM-SHA-256": [b"n,,n=ad=2Cmin,r=nonce", b"c=biws,r=nonce,p=" + base64.b64encode(bytes(32))],
            "OAUTHBEARER": [f"n,,\1auth=Bearer {issuer.token('admin', 'others')[0]}\1\1".encode(), b"\1"],
        }
        with secured_node(
            **issuer.settings(f"file:{directory}/keys.json"),
            CHRONIK_SASL_ENABLED_MECHANISMS=",".join(messages),
            CHRONIK_CONNECTION_FAILED_AUTHENTICATION_DELAY_MS="0",
        ) as node:
            versions = request(wire.API_VERSIONS, 3, wire.NO_TAGS + wire.compact_string("a") * 2 + wire.NO_TAGS)
            last = request(wire.METADATA, 1, wire.array(wire.string("orders")))
            for _ in range(OPTIONS.rounds):
                mechanism = chance.choice(list(messages))
                said = [damaged(chance, one) if chance.random() < 0.6 else one for one in messages[mechanism]]
                frames = [versions, *conversation(mechanism, said, chance.randrange(2))]
                if chance.random() < 0.2:
                    frames = chance.choices(frames, k=5)
                frames = [damaged(chance, frame) if chance.random() < 0.1 else frame for frame in frames]
                # Ends with the connection. A refused token waits for one more message.
                sent = b"".join(sized(frame) for frame in [*frames, last, last])
                with connect(node) as connection, suppress(wire.Closed):
                    connection.raw(sent)
                    while True:
                        expect(f"Metadata is answered after {sent!r}", b"orders" in connection.answer().data, False)
                send_and_leave(node.bootstrap, damaged(chance, sent))
            for mechanism in messages:
                expect(f"log-ins by {mechanism}", security.log_ins(node, mechanism, "success"), 0)
                expect(f"{mechanism} was reached", security.log_ins(node, mechanism, "failure") > 20, True)
            with connect(node) as connection:
                expect("a log-in afterwards", log_in(connection, "admin", PASSWORD), 0)


def damaged_handshakes_harm_no_node() -> None:
    """TLS of clients, and the opening of nodes on both ports. The cluster searches its logs for panics."""
    chance = random.Random(2)
    with (
        security.authority("server") as directory,
        Cluster(OPTIONS.binary, settings=SETTINGS | security.tls_settings(directory)) as cluster,
    ):
        security.start_cluster(cluster)
        node = cluster.nodes[0]
        raft = f"{node.host}:{cluster.raft_ports[0]}"
        for _ in range(OPTIONS.rounds):
            for address, opening in ((node.bootstrap, b""), (node.bootstrap, NODE_OPENING), (raft, NODE_OPENING)):
                send_and_leave(address, damaged_handshake(chance, opening))
        with connect(node, directory) as connection:
            expect("a log-in afterwards", log_in(connection, "admin", PASSWORD), 0)
            eventually("the cluster takes a change", lambda: security.create_acl(connection, "alice", "orders") == 0)


def damaged_handshakes_of_consoles_and_browsers_harm_no_node() -> None:
    """The opening of a console on both ports, and TLS on the HTTP port. The node's log is searched for panics."""
    chance = random.Random(3)
    with security.authority("server") as directory, secured_node(**security.tls_settings(directory)) as node:
        port = int(node.settings["CHRONIK_HTTP_PORT"])
        http = f"{node.host}:{port}"
        for address, opening in ((node.bootstrap, VISITOR_OPENING), (http, VISITOR_OPENING), (http, b"")):
            heard = [send_and_leave(address, damaged_handshake(chance, opening)) for _ in range(OPTIONS.rounds)]
            hello_count = sum(answer.startswith(b"\x16\3\3") for answer in heard)
            expect(f"some get as far as the node's hello, behind {opening!r} at {address}", hello_count > 10, True)
        with connect(node, directory) as connection:
            expect("a log-in afterwards", log_in(connection, "admin", PASSWORD), 0)
        context = ssl.create_default_context(cafile=directory / "ca.pem")
        with closing(HTTPSConnection(node.host, port, timeout=60, context=context)) as browser:
            browser.request("GET", "/health/live")
            expect("a page afterwards", browser.getresponse().status, 200)


def is_served(node: Chronik, authority: Path | None = None, store: Path | None = None) -> bool:
    """Whether a client that does not log in gets an answer to Metadata."""
    with suppress(wire.Closed, ssl.SSLError), connect(node, authority, store) as connection:
        connection.ask(wire.METADATA, 1, wire.array())
        return True
    return False


def in_transition_clients_come_in_without_tls_or_log_in_and_are_counted() -> None:
    with (
        security.authority("server") as directory,
        secured_node(**security.tls_settings(directory), CHRONIK_SECURITY="transition") as node,
    ):
        unsecured_count = partial(security.metric, node, "chronik_connections_unsecured_total")
        with connect(node, directory) as admin:
            expect("admin", log_in(admin, "admin", PASSWORD), 0)
            wire.new_topic(admin, "orders")
        expect("who has logged in is not counted", unsecured_count(), 0)
        for count, authority in enumerate([None, directory], 1):
            with connect(node, authority) as stranger:
                expect("a stranger writes", wire.produce(stranger, "orders", wire.batch(b"value").encode())[0], 0)
                expect("and reads", wire.fetch(stranger, "orders")[:2], (0, count))
            expect("each connection is counted once", unsecured_count(), count)
        node.stop()
        del node.settings["CHRONIK_SECURITY"]
        node.spawn()
        security.await_ready(node, 2)
        expect("strangers afterwards", [is_served(node), is_served(node, directory)], [False, False])


def a_secured_node_that_is_told_to_open_stays_open() -> None:
    with secured_node() as node:
        await_line(node, "secured from now on")
        node.stop()
        node.settings |= {"CHRONIK_CLUSTER_SECRET": "", "CHRONIK_ADMIN_PASSWORD": ""}
        node.spawn()
        await_line(node, "CHRONIK_SECURITY=off to open everything")
        eventually("the node ends", lambda: not node.alive())
        for lives, mode in enumerate(["off", ""], 2):
            node.stop()
            node.settings["CHRONIK_SECURITY"] = mode
            node.spawn()
            security.await_ready(node, lives)
            await_line(node, "not secured any more")
            with connect(node) as stranger:
                expect(f"a stranger's topic with {mode!r}", wire.create_topic(stranger, f"topic-{lives}"), 0)


def a_certificate_does_in_the_place_of_a_password() -> None:
    with security.authority("server", "alice") as directory, security.authority("alice") as foreign:
        settings = security.tls_settings(directory) | {"CHRONIK_TLS_CLIENT_CA": str(directory / "ca.pem")}
        with secured_node(**settings) as node, connect(node, directory) as admin:
            expect("a password without a certificate", log_in(admin, "admin", PASSWORD), 0)
            for topic in ("hers", "orders"):
                wire.new_topic(admin, topic)
            eventually("she has a right", lambda: security.create_acl(admin, "CN=alice", "hers") == 0)
            with connect(node, directory, directory / "alice.store") as alice:
                expect("her topic", wire.fetch(alice, "hers")[0], 0)
                expect("another", wire.fetch(alice, "orders")[0], TOPIC_AUTHORIZATION_FAILED)
            expect("neither of the two", is_served(node, directory), False)
            expect("a certificate of another authority", is_served(node, directory, foreign / "alice.store"), False)


def what_is_kept_of_passwords_is_closed_to_other_users() -> None:
    """Also where the directory was open before, as after a restore."""
    with secured_node() as node:
        with connect(node) as admin:
            expect("admin", log_in(admin, "admin", PASSWORD), 0)
            salted = set_user(admin, "alice", "hers")
        node.stop()
        stored_key = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
        files = [path for path in node.data_dir.rglob("*") if path.is_file() and stored_key in path.read_bytes()]
        expect("where her key lies", {path.relative_to(node.data_dir).parts[0] for path in files}, {"raft"})
        metadata = node.data_dir / "raft"
        expect("its mode", stat.filemode(metadata.stat().st_mode), "drwx------")
        metadata.chmod(0o755)
        node.spawn()
        security.await_ready(node, 2)
        expect("its mode after a start", stat.filemode(metadata.stat().st_mode), "drwx------")


def the_log_names_the_setting_that_a_client_lacks() -> None:
    ask = sized(request(wire.METADATA, 1, wire.array()))
    with secured_node() as node:
        send_and_leave(node.bootstrap, client_hello(ssl.TLSVersion.TLSv1_3))
        await_line(node, r"from 127\.0\.0\.1:.*set security.protocol=SASL_PLAINTEXT in")
        with connect(node) as connection:
            connection.raw(ask)
            await_line(node, r"from 127\.0\.0\.1:.*security.protocol should be .*sasl.mechanism")
    with security.authority("server") as directory, secured_node(**security.tls_settings(directory)) as node:
        send_and_leave(node.bootstrap, ask)
        await_line(node, r"from 127\.0\.0\.1:.*set security.protocol=SASL_SSL in")


def a_bare_token_of_four_bytes_is_taken() -> None:
    with secured_node() as node, connect(node) as admin:
        expect("admin", log_in(admin, "admin", PASSWORD), 0)
        set_user(admin, "a", "b")
        with connect(node) as connection:
            for frame in conversation("PLAIN", [b"\0a\0b"], 0):
                connection.frame(frame)
                answer = connection.answer()
            expect("the answer", answer.data, b"")
            expect("a request of this user", wire.fetch(connection, "orders")[0], TOPIC_AUTHORIZATION_FAILED)


def produce_requests_right_behind_a_log_in_are_answered_in_order() -> None:
    """Also behind a second one, whose password has changed and is hashed on another thread meanwhile."""
    settings = {"CHRONIK_CONNECTIONS_MAX_REAUTH_MS": "600000", "CHRONIK_SUPER_USERS": "User:alice"}
    produce = [request(wire.PRODUCE, 7, wire.produce_body("orders", wire.batch(b"value").encode()))] * 20
    with secured_node(**settings) as node, connect(node) as admin:
        expect("admin", log_in(admin, "admin", PASSWORD), 0)
        wire.new_topic(admin, "orders")
        offsets = []

        def pipeline(connection: wire.Connection, before: list[bytes], password: str) -> None:
            frames = [*before, *conversation("PLAIN", [f"\0alice\0{password}".encode()]), *produce]
            connection.raw(b"".join(sized(frame) for frame in frames))
            for frame in frames:
                key, reader = wire.Reader(frame).i16(), connection.answer()
                expect("the API of the next answer", reader.i32(), key)
                if key == wire.PRODUCE:
                    reader.i32(), reader.string(), reader.i32(), reader.i32()
                expect("its error", reader.i16(), 0)
                if key == wire.PRODUCE:
                    offsets.append(reader.i64())

        set_user(admin, "alice", "first")
        with connect(node) as connection:
            pipeline(connection, [], "first")
            set_user(admin, "alice", "second")
            # A connection may log in once a second.
            time.sleep(1.1)
            pipeline(connection, produce, "second")
        expect("offsets", offsets, list(range(60)))


def a_java_producer_lives_through_ten_ends_of_its_session() -> None:
    """Without retries, so that a closed connection loses a record."""
    with secured_node(CHRONIK_CONNECTIONS_MAX_REAUTH_MS="3000") as node:
        file = node.data_dir.with_name("admin.properties")
        own = "security.protocol=SASL_PLAINTEXT\nretries=0\nenable.idempotence=false\n"
        file.write_text(own + security.java_log_in("SCRAM-SHA-256", "admin", PASSWORD))
        load = ["--topic", "orders", "--max-messages", "800", "--throughput", "20", "--command-config", str(file)]
        said = kafka_tools.run(OPTIONS.libs, kafka_tools.VERIFIABLE_PRODUCER, node.bootstrap, *load)
        expect("acknowledged records", said.count("producer_send_success"), 800)
        expect("ten beside those of two connections", security.log_ins(node, "SCRAM-SHA-256", "success") >= 12, True)


def changes_and_refusals_are_in_the_audit_log() -> None:
    with secured_node(CHRONIK_LOG="warn,audit=info") as node, connect(node) as admin:
        expect("admin", log_in(admin, "admin", PASSWORD), 0)
        set_user(admin, "alice", "hers")
        wire.new_topic(admin, "orders")
        grow_topic(admin, "orders", 2)
        config = wire.i8(2) + wire.string("orders") + wire.array(wire.string("retention.ms") + wire.string("5"))
        admin.ask(ALTER_CONFIGS, 1, wire.array(config) + wire.i8(0))
        security.create_acl(admin, "bob", "orders")
        wire.delete_topic(admin, "orders")
        expect("a quota", security.set_quota(admin, "user", "bob", "producer_byte_rate", 5), 0)
        with connect(node) as hasty:
            expect("admin", log_in(hasty, "admin", PASSWORD), 0)
            # All ACLs are deleted by a client that does not wait for the answer.
            any_kind, any_name = wire.i8(1), wire.string(None)
            hasty.send(DELETE_ACLS, 1, wire.array((any_kind + any_name) * 2 + any_name + any_kind * 2))
        with connect(node) as connection:
            expect("a stranger", log_in(connection, "eve\nforged", "guess"), SASL_AUTHENTICATION_FAILED)
        with connect(node) as connection:
            expect("alice", log_in(connection, "alice", "hers"), 0)
            wire.create_topic(connection, "hers")
        changes = ["Set the SCRAM-SHA-256 password of user 'alice'", "Added the ACL", "Removed the ACL"]
        changes += ["Created topic", "Extended topic", "Deleted topic", "Config retention.ms", "producer_byte_rate"]
        for change in changes:
            await_line(node, rf"{change}.* User:admin, client 'raw-suite' at 127\.0\.0\.1:.*\(audit")
        await_line(node, r"Refused a log-in as 'eve\?forged' by PLAIN from 127\.0\.0\.1 .*\(audit")
        await_line(node, r"(?i)User:alice at 127\.0\.0\.1 is denied create on topic 'hers'.*\(audit")


def the_http_port_tells_strangers_a_verdict_only() -> None:
    with secured_node() as node:
        for path, status in {"/health/live": 200, "/metrics": 401, "/cluster": 401}.items():
            with closing(HTTPConnection(node.host, int(node.settings["CHRONIK_HTTP_PORT"]), timeout=60)) as connection:
                connection.request("GET", path)
                expect(path, connection.getresponse().status, status)


def planted_secrets_are_in_no_log_metric_answer_or_file() -> None:
    hers, wrong = "the-password-of-alice", "a-mistyped-password"
    with security.authority("server") as directory:
        key = (directory / "server.key").read_text()
        tls = {"CHRONIK_TLS_CERT": str(directory / "server.pem"), "CHRONIK_SSL_KEYSTORE_KEY": key}
        with secured_node(**tls, CHRONIK_LOG="trace") as node, connect(node, directory) as admin:
            expect("admin", log_in(admin, "admin", PASSWORD), 0)
            salted = set_user(admin, "alice", hers)
            seen = {}
            for number, message in enumerate([f"\0alice\0{hers}", f"\0alice\0{wrong}", f"alice {hers}"]):
                with connect(node, directory) as connection:
                    for frame in conversation("PLAIN", [message.encode()]):
                        connection.frame(frame)
                        seen[f"answer {number}"] = connection.answer().data
            of_broker = wire.array(wire.i8(4) + wire.string("1") + wire.i32(-1)) + wire.i8(1)
            seen["configs"] = admin.ask(DESCRIBE_CONFIGS, 1, of_broker).data
            expect("the configs name the key", b"ssl.keystore.key" in seen["configs"], True)
            seen |= {path: security.page(node, path).encode() for path in ("/metrics", "/cluster")}
            node.stop()
            seen |= {str(path): path.read_bytes() for path in node.data_dir.parent.rglob("*") if path.is_file()}
            expect("the log is searched", b"has logged in" in seen[str(node.log_path)], True)
    texts = [SECRET, PASSWORD, security.METRICS_TOKEN, hers, wrong, key.splitlines()[2]]
    for secret in [salted, *(text.encode() for text in texts)]:
        forms = [secret, secret.hex().encode(), base64.b64encode(secret), str(list(secret))[1:-1].encode()]
        expect(f"places of {secret!r}", [place for place in seen if any(form in seen[place] for form in forms)], [])


def main() -> int:
    """Run the cases whose name contains a word."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("binary", "libs"):
        parser.add_argument(f"--{name}", type=Path, required=True)
    parser.add_argument("--long", action="store_true")
    parser.add_argument("name", nargs="?", default="")
    parser.parse_args(namespace=OPTIONS)
    # Each connection keeps one of the system's ports for a minute after its end.
    OPTIONS.rounds = 3_000 if OPTIONS.long else 300
    cases = [
        damaged_log_ins_let_no_client_in,
        damaged_handshakes_harm_no_node,
        damaged_handshakes_of_consoles_and_browsers_harm_no_node,
        in_transition_clients_come_in_without_tls_or_log_in_and_are_counted,
        a_secured_node_that_is_told_to_open_stays_open,
        a_certificate_does_in_the_place_of_a_password,
        what_is_kept_of_passwords_is_closed_to_other_users,
        the_log_names_the_setting_that_a_client_lacks,
        a_bare_token_of_four_bytes_is_taken,
        produce_requests_right_behind_a_log_in_are_answered_in_order,
        changes_and_refusals_are_in_the_audit_log,
        the_http_port_tells_strangers_a_verdict_only,
        planted_secrets_are_in_no_log_metric_answer_or_file,
    ]
    if OPTIONS.long:
        cases.append(a_java_producer_lives_through_ten_ends_of_its_session)
    return report.run([(case.__name__.replace("_", " "), case) for case in cases], OPTIONS.name, 3)


if __name__ == "__main__":
    sys.exit(main())
