"""GSSAPI authentication against MIT Kerberos, with nodes that are configured as Kafka's documentation describes."""

from __future__ import annotations

import os
import shutil
import struct
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest
from cli_tool import Tool, printed
from gssapi_client import GssapiClient, begin
from kdc import REALM, SERVICE, Kdc, running_kdc
from ports import free_ports
from properties_node import AUTHORIZER, refusal, sasl_node, write_properties
from sasl_client import Rejected

import kafka_tools
import wire
from checks import expect
from cluster import create_topics, eventually, metadata
from daemon import Chronik
from prerequisites import CACHE, debian_plugins, program
from security import SASL_HANDSHAKE, SECRET, authentication_count, await_line, await_ready

pytestmark = [
    pytest.mark.suite("security", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kerberos"),
    pytest.mark.chronik_only,
]

SASL_AUTHENTICATION_FAILED, TOPIC_AUTHORIZATION_FAILED = 58, 29
JAAS = "listener.name.client.gssapi.sasl.jaas.config"
RULES = rf"RULE:[2:$1@$0](App\\..*@{REALM})s/App\\.(.*)@.*/$1/L,RULE:[1:$1](nobody)s/.*/a@b/,DEFAULT"


@pytest.fixture(scope="module")
def kdc() -> Iterator[Kdc]:
    with running_kdc() as running:
        yield running


def kafka_opts(kdc: Kdc, directory: Path, principal: str = SERVICE) -> dict[str, str]:
    """Return the variable that names the JAAS file and krb5.conf."""
    jaas = directory / "jaas.conf"
    jaas.write_text(f"KafkaServer {{\n  {kdc.jaas_entry(principal)}\n}};\n")
    return {"KAFKA_OPTS": f"-Djava.security.krb5.conf={kdc.config} -Djava.security.auth.login.config={jaas}"}


@pytest.fixture(scope="module")
def node(binary: Path, kdc: Kdc, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chronik]:
    directory = tmp_path_factory.mktemp("kerberos")
    configs = AUTHORIZER | {
        "sasl.kerberos.service.name": "kafka",
        "sasl.kerberos.principal.to.local.rules": RULES,
        "super.users": "User:alice;User:orders",
    }
    with sasl_node(binary, directory, configs, kafka_opts(kdc, directory)) as started:
        yield started


def create_topic(node: Chronik, client: GssapiClient, name: str, authorization_id: bytes = b"") -> int:
    """Authenticate, and return the error code of creating a topic."""
    with wire.Connection(node.bootstrap) as connection:
        client.log_in(connection, authorization_id)
        return create_topics(connection, {name: (1, 1)})[name][0]


def expect_rejected(node: Chronik, token: bytes) -> None:
    with wire.Connection(node.bootstrap) as connection, pytest.raises(Rejected) as rejected:
        begin(connection)(token)
    expect("error code", rejected.value.args, (SASL_AUTHENTICATION_FAILED,))


@pytest.mark.default(normal="kerberos")
def test_cli_authenticates_with_a_keytab_or_a_ticket_cache(
    binary: Path, node: Chronik, kdc: Kdc, tmp_path: Path
) -> None:
    file, protocol = tmp_path / "client.properties", "security.protocol=SASL_PLAINTEXT\n"
    cached = f"{protocol}sasl.mechanism=GSSAPI\n"
    librdkafka = f"{protocol}sasl.kerberos.keytab={kdc.keytab('alice')}\nsasl.kerberos.principal=alice\n"
    cases = [
        (kdc.java_properties("alice"), kdc.environment),
        (librdkafka, kdc.environment),
        (cached, kdc.kinit("alice")),
    ]
    for number, (text, variables) in enumerate(cases):
        file.write_text(text)
        Tool(binary, node.bootstrap, variables).text("topic", "create", f"cli-{number}", "--command-config", str(file))
    done = Tool(binary, node.bootstrap, kdc.environment).run("topic", "list", "--command-config", str(file))
    assert done.returncode != 0 and "kinit" in printed(done), printed(done)


@pytest.mark.default(failure="kerberos")
def test_invalid_tickets_get_kafkas_error_and_affect_no_other_client(node: Chronik, kdc: Kdc) -> None:
    alice, before = kdc.kinit("alice"), authentication_count(node, "GSSAPI", "failure")
    kdc.keytab("http/localhost")
    ticket = GssapiClient(alice).ticket
    corrupt = ticket[:-1] + bytes([ticket[-1] ^ 1])
    tokens = [b"", b"no ticket", ticket[:100], corrupt, GssapiClient(alice, "http/localhost").ticket, bytes(70_000)]
    with wire.Connection(node.bootstrap) as established:
        GssapiClient(alice).log_in(established)
        for token in tokens:
            expect_rejected(node, token)
        assert metadata(established).brokers
    expect("failures", authentication_count(node, "GSSAPI", "failure") - before, len(tokens))
    await_line(node, "Failed authentication with GSSAPI .* cannot accept the ticket")
    expect("error of a later client", create_topic(node, GssapiClient(alice), "after-invalid"), 0)


@pytest.mark.heavy
def test_java_authenticates_with_a_keytab(node: Chronik, kdc: Kdc, kafka_libs: Path, tmp_path: Path) -> None:
    (file := tmp_path / "client.properties").write_text(kdc.java_properties("alice"))
    arguments = ("--bootstrap-server", node.bootstrap, "--command-config", str(file), "--create", "--topic", "java")
    java, *rest = kafka_tools.command(kafka_libs, kafka_tools.TOPICS, *arguments)
    command = [java, f"-Djava.security.krb5.conf={kdc.config}", *rest]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert "Created topic java" in done.stdout, done


@pytest.mark.needs("kcat", "sasl-gssapi")
def test_librdkafka_produces_and_consumes(node: Chronik, kdc: Kdc) -> None:
    settings = ("security.protocol=SASL_PLAINTEXT", "sasl.kerberos.min.time.before.relogin=0")
    kcat = [program("kcat"), "-b", node.bootstrap, "-t", "kcat", *(f"-X{it}" for it in settings)]
    environment = os.environ | kdc.kinit("alice")
    # conda-forge's build has its own plugin.
    if not Path(kcat[0]).is_relative_to(CACHE):
        environment["SASL_PATH"] = str(debian_plugins("libsasl2-modules-gssapi-mit", "sasl2"))
    subprocess.run([*kcat, "-P"], input=b"by ticket\n", env=environment, check=True, timeout=90)
    expect("records", subprocess.check_output([*kcat, "-Ceq"], env=environment, timeout=90), b"by ticket\n")


def test_tokens_without_request_headers_are_accepted_after_handshake_v0(node: Chronik, kdc: Kdc) -> None:
    """kafka-python 2.0 authenticates this way."""
    with wire.Connection(node.bootstrap) as connection:

        def exchange(token: bytes) -> bytes:
            connection.frame(token)
            return connection.receive().data

        expect("error of the handshake", connection.request(SASL_HANDSHAKE, 0, wire.string("GSSAPI")).i16(), 0)
        connection.frame(GssapiClient(kdc.kinit("alice")).last_token(exchange))
        expect("error of CreateTopics", create_topics(connection, {"raw": (1, 1)})["raw"][0], 0)


def test_rules_name_the_user_and_the_authorization_id_does_not(node: Chronik, kdc: Kdc) -> None:
    expect("error of App.Orders", create_topic(node, GssapiClient(kdc.kinit("App.Orders/host")), "mapped"), 0)
    as_alice = create_topic(node, GssapiClient(kdc.kinit("bob")), "denied", b"alice")
    expect("error of bob", as_alice, TOPIC_AUTHORIZATION_FAILED)
    await_line(node, "User:bob")
    with pytest.raises(Rejected):
        create_topic(node, GssapiClient(kdc.kinit("nobody")), "never")
    await_line(node, f"the rules map nobody@{REALM}")


def test_replayed_ticket_is_disconnected_without_an_error_also_after_a_restart(node: Chronik, kdc: Kdc) -> None:
    """KAFKA-7119: the client retries, because a valid ticket can look like a replay."""
    client = GssapiClient(kdc.kinit("alice"))
    expect("error of the first use", create_topic(node, client, "replayed"), 0)
    node.stop()
    node.spawn()
    await_ready(node, 2)
    with wire.Connection(node.bootstrap) as connection, pytest.raises(wire.Closed):
        begin(connection)(client.ticket)
    await_line(node, "client will retry.*replay")


def test_rotated_key_needs_no_restart_and_tickets_need_no_kdc(binary: Path, tmp_path: Path) -> None:
    with running_kdc() as kdc, sasl_node(binary, tmp_path, {}, kafka_opts(kdc, tmp_path)) as node:
        keytab, rotated = kdc.keytab(SERVICE), tmp_path / "rotated.keytab"
        old, new = kdc.kinit("alice"), kdc.kinit("alice")
        expect("error with the old key", create_topic(node, GssapiClient(old), "a"), 0)
        shutil.copy(keytab, rotated)
        kdc.rotate(SERVICE, rotated, "-e", "aes256-cts-hmac-sha384-192:normal")
        expect_rejected(node, GssapiClient(new).ticket)
        keytab.unlink()
        with pytest.raises(wire.Closed):
            create_topic(node, GssapiClient(old), "retried")
        shutil.copy(rotated, keytab)
        kdc.stop()
        expect("errors", [create_topic(node, GssapiClient(it), name) for it, name in ((old, "b"), (new, "c"))], [0, 0])
        (file := tmp_path / "client.properties").write_text(kdc.java_properties("alice"))
        done = Tool(binary, node.bootstrap, kdc.environment).run("topic", "list", "--command-config", str(file))
        assert done.returncode != 0 and "Cannot contact any KDC" in printed(done), printed(done)


def with_key_version_0(keytab: bytes) -> bytes:
    """Zero both version fields of each entry: one before the key, and one at the end."""
    result, at = bytearray(keytab), 2
    while at < len(keytab):
        size, name_count = struct.unpack_from(">iH", keytab, at)
        field, at = at + 6, at + 4 + size
        # The realm precedes the name's components. The name type and a timestamp follow them.
        for _ in range(name_count + 1):
            field += 2 + struct.unpack_from(">H", keytab, field)[0]
        result[field + 8] = 0
        result[at - 4 : at] = bytes(4)
    return bytes(result)


def test_keytab_with_key_version_0_is_accepted(binary: Path, kdc: Kdc, tmp_path: Path) -> None:
    """Keytabs for Active Directory may have it, whatever version the tickets name."""
    (keytab := tmp_path / "keytab").write_bytes(with_key_version_0(kdc.keytab(SERVICE).read_bytes()))
    with sasl_node(binary, tmp_path, {JAAS: kdc.jaas_entry(SERVICE, keytab)}, kdc.environment) as node:
        expect("error", create_topic(node, GssapiClient(kdc.kinit("alice")), "a"), 0)


def test_default_realm_is_that_of_the_service_without_a_krb5_conf(binary: Path, kdc: Kdc, tmp_path: Path) -> None:
    with sasl_node(
        binary, tmp_path, {JAAS: kdc.jaas_entry(SERVICE)}, {"KRB5_CONFIG": str(tmp_path / "absent")}
    ) as node:
        expect("error", create_topic(node, GssapiClient(kdc.kinit("alice")), "a"), 0)


def test_blocked_keytab_read_delays_no_produce(binary: Path, kdc: Kdc, tmp_path: Path) -> None:
    keytab, alice = Path(shutil.copy(kdc.keytab(SERVICE), tmp_path)), kdc.kinit("alice")
    configs = {JAAS: kdc.jaas_entry(SERVICE, keytab), "num.network.threads": "1"}
    with sasl_node(binary, tmp_path, configs, kdc.environment) as node, wire.Connection(node.bootstrap) as producer:
        GssapiClient(alice).log_in(producer)
        create_topics(producer, {"a": (1, 1)})
        # Reading a pipe blocks while its writer is open.
        keytab.unlink()
        os.mkfifo(keytab)
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(create_topic, node, GssapiClient(alice), "b")
            with keytab.open("wb"):
                eventually(
                    "a record is written", lambda: wire.produce(producer, "a", wire.batch(b"x").encode())[0] == 0
                )
                assert not waiting.done()
                keytab.unlink()
            assert isinstance(waiting.exception(), wire.Closed)


def test_token_above_the_listeners_limit_closes_the_connection(binary: Path, kdc: Kdc, tmp_path: Path) -> None:
    configs = {JAAS: kdc.jaas_entry(SERVICE), "listener.name.client.sasl.server.max.receive.size": "700000"}
    with sasl_node(binary, tmp_path, configs, kdc.environment) as node:
        expect_rejected(node, bytes(690_000))
        with wire.Connection(node.bootstrap) as connection, pytest.raises((wire.Closed, ConnectionError)):
            begin(connection)(bytes(700_000))
        await_line(node, r"the limit is 700000 \(sasl.server.max.receive.size\)")


def test_unusable_settings_prevent_the_start_and_name_the_remedy(binary: Path, kdc: Kdc, tmp_path: Path) -> None:
    entry, remedy = kdc.jaas_entry(SERVICE), "correct keyTab and principal"
    (libraries := tmp_path / "lib").mkdir()
    (libraries / "libgssapi_krb5.so.2").touch()
    cases: list[tuple[dict[str, str], dict[str, str], list[str]]] = [
        ({JAAS: kdc.jaas_entry(SERVICE, tmp_path / "absent")}, {}, ["absent", remedy]),
        ({JAAS: kdc.jaas_entry("kafka/other", kdc.keytab(SERVICE))}, {}, ["kafka/other", remedy]),
        ({JAAS: entry.replace("principal=", "user=")}, {}, ["has no principal"]),
        ({"sasl.enabled.mechanisms": "GSSAPI"}, {}, ["no Krb5LoginModule entry"]),
        ({JAAS: entry, "sasl.kerberos.principal.to.local.rules": "RULE:[1:$2]"}, {}, ["RULE:[1:$1@$0]"]),
        ({JAAS: entry}, {"LD_LIBRARY_PATH": str(libraries)}, ["cannot load", "libgssapi-krb5-2"]),
        ({JAAS: entry}, {"KAFKA_OPTS": f"-Djava.security.krb5.conf={tmp_path}/typo.conf"}, ["typo.conf"]),
    ]
    for configs, variables, words in cases:
        output = refusal(binary, tmp_path, configs, kdc.environment | variables)
        assert all(word in output for word in words), output


def test_cluster_with_kerberos_between_brokers_needs_only_a_node_secret(binary: Path, kdc: Kdc, tmp_path: Path) -> None:
    nodes, ports = [Chronik(binary, tmp_path / f"node-{number}") for number in (1, 2, 3)], free_ports(3)
    for number, (node, port) in enumerate(zip(nodes, ports, strict=True), 1):
        configs = AUTHORIZER | {
            "node.id": str(number),
            "process.roles": "broker,controller",
            "controller.quorum.voters": ",".join(f"{n}@localhost:{it}" for n, it in enumerate(ports, 1)),
            "controller.listener.names": "CONTROLLER",
            "listeners": f"SASL_PLAINTEXT://localhost:{node.port},CONTROLLER://localhost:{port}",
            "listener.security.protocol.map": "SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
            "security.inter.broker.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism.inter.broker.protocol": "GSSAPI",
            "sasl.mechanism.controller.protocol": "GSSAPI",
            "sasl.enabled.mechanisms": "GSSAPI",
            "sasl.kerberos.service.name": "kafka",
            "super.users": "User:kafka;User:alice",
        }
        file = write_properties(tmp_path / f"{number}.properties", configs)
        node.settings |= {"CHRONIK_PROPERTIES": file} | kafka_opts(kdc, tmp_path)
    with ExitStack() as cleanup:
        for node in nodes:
            cleanup.callback(node.kill)
        with pytest.raises(RuntimeError, match=r"(?s)GSSAPI.*CHRONIK_NODE_SECRET"):
            nodes[0].start()
        for node in nodes:
            node.settings["CHRONIK_NODE_SECRET"] = SECRET
            node.spawn()
        for node in nodes:
            await_ready(node)
        (client := tmp_path / "client.properties").write_text(kdc.java_properties("alice"))
        tool = Tool(binary, f"localhost:{nodes[0].port}", kdc.environment | {"CHRONIK_COMMAND_CONFIG": str(client)})
        create = ("topic", "create", "a", "--replication-factor", "3", "--config", "min.insync.replicas=3")
        eventually("a topic on all nodes", lambda: tool.run(*create).returncode == 0)
        tool.text("produce", "a", "replicated", "--timeout", "60s")
        with wire.Connection(f"localhost:{ports[0]}") as controller:
            GssapiClient(kdc.kinit("alice")).log_in(controller)
            expect("error on the controller listener", create_topics(controller, {"b": (1, 1)})["b"][0], 0)
