"""Kafka's Java client and the CLI connect with each kind of key material. The same tests work with `--kafka`.

One broker has a listener for each connection. Every listener requires a client certificate, and only the expected
principals are super users.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from key_material import CA, KEY_PASSWORD, STORE_PASSWORD, Case, Material, Settings, certificate_cases, format_cases
from ports import free_port

import kafka_tools
import wire
from cluster import eventually
from daemon import Chronik, Daemon, Kafka

pytestmark = [
    pytest.mark.suite("tls"),
    pytest.mark.long,
    pytest.mark.needs("openssl", "kafka"),
    pytest.mark.heavy,
]

TOPIC = "visible-to-super-users"
TIMEOUTS = {"request.timeout.ms": "60000", "default.api.timeout.ms": "60000"}


@dataclass(frozen=True)
class Listener:
    """The settings of a listener and of its client."""

    name: str
    port: int
    server: Settings
    client: Settings
    case: Case


@dataclass(frozen=True)
class Setup:
    """The running broker."""

    broker: Daemon
    files: Material
    listeners: list[Listener]


class ChronikWithProperties(Chronik):
    """Chronik with its configs in a properties file."""

    def environment(self) -> dict[str, str]:
        return {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")}

    def command(self) -> list[str]:
        file = write_properties(self.data_dir.with_suffix(".properties"), self.configs)
        return [str(self.binary), "--properties", str(file), "--data-dir", str(self.data_dir)]


def write_properties(path: Path, settings: Settings) -> Path:
    path.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    return path


def listeners_of(name: str, case: Case, good: Case) -> Iterator[Listener]:
    """Use an accepted case on both sides at once, and a rejected case on one side at a time."""
    if not case.refusal:
        yield Listener(name, free_port(), case.identity | case.trust, case.identity | case.trust, case)
        return
    yield Listener(f"{name}_client", free_port(), good.identity | case.trust, case.identity | good.trust, case)
    # Chronik does not start with a short key.
    if name != "rsa_1024":
        yield Listener(f"{name}_server", free_port(), case.identity | good.trust, good.identity | case.trust, case)


def broker_configs(broker: Daemon, listeners: list[Listener]) -> Settings:
    plain = f"PLAINTEXT://{broker.bootstrap}"
    controller = [f"CONTROLLER://127.0.0.1:{broker.controller_port}"] if isinstance(broker, Kafka) else []
    users = ";".join(f"User:{name}" for name in {"ANONYMOUS", *(one.case.principal for one in listeners)})
    protocols = ["PLAINTEXT:PLAINTEXT", "CONTROLLER:PLAINTEXT", *(f"{one.name.upper()}:SSL" for one in listeners)]

    def addresses(host: str) -> list[str]:
        return [plain, *(f"{one.name.upper()}://{host}:{one.port}" for one in listeners)]

    return {
        "listeners": ",".join(addresses("127.0.0.1") + controller),
        "advertised.listeners": ",".join(addresses("localhost")),
        "listener.security.protocol.map": ",".join(protocols),
        "num.network.threads": "1",
        "ssl.client.auth": "required",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": users.replace("\\", "\\\\").replace("ü", "\\u00fc"),
        **{f"listener.name.{one.name}.{name}": value for one in listeners for name, value in one.server.items()},
    }


@pytest.fixture(scope="module")
def setup(binary: Path, kafka_libs: Path, is_kafka: bool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Setup]:
    files = Material(tmp_path_factory.mktemp("tls"))
    files.issue("ca", "ca", CA)
    good = Case(files.issue("good", "ca"), files.trusting("ca"))
    cases = {"good": good} | certificate_cases(files) | format_cases(files)
    listeners = [listener for name, case in cases.items() for listener in listeners_of(name, case, good)]
    data_dir = files.directory / "data"
    broker = Kafka(kafka_libs, data_dir) if is_kafka else ChronikWithProperties(binary, data_dir)
    broker.configs = broker_configs(broker, listeners)
    broker.start()
    try:
        with wire.Connection(broker.bootstrap) as connection:
            wire.new_topic(connection, TOPIC)
        yield Setup(broker, files, listeners)
    finally:
        broker.kill()


def client_file(setup: Setup, settings: Settings) -> str:
    return str(write_properties(setup.files.directory / "client.properties", {"security.protocol": "SSL"} | settings))


def cli(binary: Path, setup: Setup, address: str, settings: Settings) -> str:
    """Return the output of `chronik topic list`."""
    link = setup.files.directory / "chronik"
    if not link.exists():
        link.symlink_to(binary.resolve())
    command = [str(link), "topic", "list", "-b", address, "--command-config", client_file(setup, settings)]
    return subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False).stdout


def test_java_client_connects_with_each_kind_of_material(setup: Setup, kafka_libs: Path, is_kafka: bool) -> None:
    wrong = {}
    for listener in setup.listeners:
        # Kafka lists only the subject of a trusted leaf as an issuer, so the Java client withholds its certificate.
        if is_kafka and listener.name == "trusted_leaf":
            continue
        is_verified_by_chronik = not is_kafka and listener.name.endswith("_client")
        expected = listener.case.java_accepts and not is_verified_by_chronik
        arguments = ["--bootstrap-server", f"localhost:{listener.port}", "--list", "--command-config"]
        file = client_file(setup, listener.client | TIMEOUTS)
        _, output, errors = kafka_tools.call(kafka_libs, "org.apache.kafka.tools.TopicCommand", *arguments, file)
        if (TOPIC in output) != expected:
            wrong[listener.name] = (output + errors)[:300]
    assert not wrong


def test_cli_connects_with_each_kind_of_material(setup: Setup, binary: Path, is_kafka: bool) -> None:
    wrong = {}
    for listener in setup.listeners:
        output = cli(binary, setup, f"localhost:{listener.port}", listener.client)
        refusal = listener.case.refusal
        if not refusal:
            is_right = TOPIC in output
        elif not listener.name.endswith("_client") or listener.name == "rsa_1024_client":
            is_right = refusal in output and TOPIC not in output
        elif is_kafka:
            is_right = (TOPIC in output) == listener.case.java_accepts
        else:
            is_right = TOPIC not in output
        if not is_right:
            wrong[listener.name] = output
    assert not wrong


def test_cli_verifies_host_names_unless_disabled(setup: Setup, binary: Path) -> None:
    listener = next(one for one in setup.listeners if one.name == "v1")
    address = f"127.0.0.1:{listener.port}"
    assert "subjectAltName=IP:127.0.0.1" in cli(binary, setup, address, listener.client)
    assert TOPIC in cli(binary, setup, address, listener.client | {"ssl.endpoint.identification.algorithm": ""})


@pytest.mark.chronik_only
def test_rejected_client_certificate_is_logged_with_the_remedy(setup: Setup, binary: Path) -> None:
    listener = next(one for one in setup.listeners if one.name == "sha1_client")

    def is_logged() -> bool:
        cli(binary, setup, f"localhost:{listener.port}", listener.client)
        return "-sha256" in setup.broker.log_path.read_text()

    eventually("the remedy is in the log", is_logged)


@pytest.mark.chronik_only
def test_replaced_key_store_is_reloaded(setup: Setup, binary: Path) -> None:
    listener = next(one for one in setup.listeners if one.name == "pkcs12_openssl_legacy")
    client = setup.listeners[0].client | setup.files.trusting("p384ca")
    assert TOPIC not in cli(binary, setup, f"localhost:{listener.port}", client)
    (setup.files.directory / "legacy.p12").write_bytes((setup.files.directory / "p384.p12").read_bytes())
    eventually("the listener reloads", lambda: "reloaded its certificate" in setup.broker.log_path.read_text())
    assert TOPIC in cli(binary, setup, f"localhost:{listener.port}", client)


@pytest.mark.chronik_only
def test_errors_show_no_key_and_no_password(setup: Setup, binary: Path, tmp_path: Path) -> None:
    files = setup.files
    key = files.text("good.key").replace("\n", " ")
    body = key.split()[3]
    inline = {"ssl.keystore.certificate.chain": files.text("good.crt").replace("\n", " ")}
    for settings, part in [
        (inline | {"ssl.keystore.key": key.split("-----END")[0]}, "PEM block 1"),
        (inline | {"ssl.keystore.key": key.replace(body, body + "!")}, "PEM block 1"),
        (inline | {"ssl.keystore.key": body}, "no private key"),
        ({"ssl.keystore.location": key}, "instead of a path"),
        (files.store("keystore", "keys.jks", password=KEY_PASSWORD), "ssl.keystore.password"),
        (files.store("keystore", "keys.jks", password=STORE_PASSWORD), "ssl.key.password"),
        (files.store("keystore", "trust.p12", password=STORE_PASSWORD), "no private key"),
        (files.store("keystore", "short.pem"), "rsa:2048"),
        (files.store("keystore", "good.pem", "PKCS11"), "PKCS12"),
    ]:
        node = ChronikWithProperties(binary, tmp_path / "data")
        node.configs = {"listeners": f"SSL://{node.bootstrap}"} | settings
        server = subprocess.run(
            node.command(), env=node.environment(), capture_output=True, text=True, timeout=60, check=False
        )
        assert server.returncode != 0
        for output in (server.stdout + server.stderr, cli(binary, setup, node.bootstrap, settings)):
            assert part in output
            for secret in (body[40:60], STORE_PASSWORD, KEY_PASSWORD):
                assert secret not in output
                assert str(list(secret.encode()))[1:-1] not in output
