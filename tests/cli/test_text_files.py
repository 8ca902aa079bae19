"""Every text file that the server or the CLI reads means the same, however an editor or a shell has saved it."""

from __future__ import annotations

import json
import re
import subprocess
import threading
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from cli_tool import TIMEOUT_S, Tool
from ports import free_port
from token_issuer import Issuer

from cluster import eventually
from daemon import Chronik

pytestmark = [pytest.mark.suite("cli", processes=2), pytest.mark.full, pytest.mark.chronik_only]

ENCODINGS: dict[str, Callable[[str], bytes]] = {
    "no-final-newline": lambda text: text.rstrip("\n").encode(),
    "utf-8-bom-crlf": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
    "utf-16-bom-crlf": lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    "utf-16-be-blank-line": lambda text: f"{text}\n".encode("utf-16-be"),
    "two-boms-cr": lambda text: ("\ufeff" + text.replace("\n", "\r")).encode("utf-16"),
}
PASSWORD, TOKEN = "sécret of the admin", "the-token-for-metrics"
PROVIDERS = """config.providers=file,dir
config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider
config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
"""
PLAIN = "org.apache.kafka.common.security.plain.PlainLoginModule required"
OAUTH = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;"


def login(user: str, password: str) -> str:
    """Return client properties whose first key matters."""
    return f"security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.username={user}\nsasl.password={password}\n"


@dataclass
class Site:
    """A secured node that has read all its files in one encoding, and a tool that is its administrator."""

    directory: Path
    encode: Callable[[str], bytes]
    node: Chronik
    issuer: Issuer
    tool: Tool
    http_port: int
    tls_port: int

    def file(self, name: str, text: str) -> str:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(self.encode(text))
        return str(path)

    def partitions(self, **fields: object) -> str:
        """Write a file that lists a partition of the topic `t`."""
        return self.file(
            "partitions.json", json.dumps({"partitions": [{"topic": "t", "partition": 0} | fields]}, indent=1)
        )

    def config(self, name: str) -> str:
        return self.tool.text("config", "get", name, "--node", "1", "--format", "json")

    def topics(self, properties: str, *arguments: str) -> str:
        """List the topics with these client properties."""
        return self.tool.text(
            "topic", "list", "--command-config", self.file("client.properties", properties), *arguments
        )

    def get(self, path: str) -> str:
        request = urllib.request.Request(f"http://127.0.0.1:{self.http_port}{path}")
        request.add_header("Authorization", f"Bearer {TOKEN}")
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT_S) as response:
            return str(response.read().decode())

    def script(self, name: str, *arguments: str) -> str:
        """Run a stand-in for one of Kafka's scripts."""
        link = self.tool.path.with_name(f"{name}.sh")
        link.symlink_to(self.tool.path)
        properties = self.file("script.properties", login("admin", PASSWORD))
        command = [str(link), "--bootstrap-server", self.node.bootstrap, "--command-config", properties, *arguments]
        done = subprocess.run(command, env=self.tool.environment, capture_output=True, timeout=TIMEOUT_S, check=False)
        assert done.returncode == 0, done
        return done.stdout.decode()


@pytest.fixture(scope="module")
def keys(tmp_path_factory: pytest.TempPathFactory) -> tuple[Issuer, str]:
    """An issuer of tokens, and a certificate with its key."""
    issuer = Issuer(tmp_path_factory.mktemp("keys"))
    words = "req -x509 -subj /CN=localhost -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    return issuer, issuer.openssl(*words.split(), "-key", str(issuer.key)).decode()


@pytest.fixture(scope="module", params=ENCODINGS)
def site(
    request: pytest.FixtureRequest, binary: Path, keys: tuple[Issuer, str], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Site]:
    directory, (issuer, certificate) = tmp_path_factory.mktemp("files"), keys
    node = Chronik(binary, directory / "data")
    site = Site(
        directory, ENCODINGS[request.param], node, issuer, Tool(binary, node.bootstrap), free_port(), free_port()
    )
    site.file("hours", "71\n")
    properties = f"""num.partitions=7
{PROVIDERS}
listeners=SASL_PLAINTEXT://{node.bootstrap},SASL_SSL://127.0.0.1:{site.tls_port}
sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512,OAUTHBEARER
super.users=User:jaas;User:bearer;User:carol;User:dave
offsets.topic.num.partitions=1
log.retention.hours=${{dir:{directory}:hours}}
log.roll.hours=${{file:{site.file("values.properties", "roll=72" + chr(10))}:roll}}
"""
    jaas = site.file("jaas.conf", f'KafkaServer {{\n// Users\n{PLAIN} user_jaas="größe";\n{OAUTH}\n}};\n')
    node.settings = Issuer.settings("file://" + site.file("keys.json", issuer.keys.decode() + "\n")) | {
        "CHRONIK_CONFIG": site.file("chronik.toml", 'rack = "größe"\nmax.connections = 99\n'),
        "CHRONIK_PROPERTIES": site.file("server.properties", properties),
        "KAFKA_OPTS": f"-Djava.security.auth.login.config={jaas}",
        "CHRONIK_ADMIN_PASSWORD_FILE": site.file("password", f"{PASSWORD}\n"),
        "CHRONIK_METRICS_TOKEN_FILE": site.file("token", f"{TOKEN}\n"),
        "CHRONIK_TLS_CERT": site.file("node.crt", certificate),
        "CHRONIK_TLS_KEY": site.file("node.key", issuer.key.read_text()),
        "CHRONIK_HTTP_PORT": str(site.http_port),
        "CHRONIK_CONSOLE": "read",
        "CHRONIK_SCHEMA_REGISTRY_PORT": str(free_port()),
        "CHRONIK_CONSOLE_CLIENT_CONFIG": site.file("console.properties", with_providers(site)),
    }
    (directory / "admin.properties").write_text(login("admin", PASSWORD))
    site.tool.environment["CHRONIK_COMMAND_CONFIG"] = str(directory / "admin.properties")
    try:
        node.start()
        eventually("the administrator creates a topic", lambda: site.tool.text("topic", "create", "t", "-p", "1"))
        site.tool.text("topic", "create", "visible", "-p", "1")
        yield site
    finally:
        node.kill()


def with_providers(site: Site) -> str:
    secrets = site.file("secrets.properties", f"password={PASSWORD}\n")
    return login("admin", f"${{file:{secrets}:password}}") + PROVIDERS


def console(site: Site) -> str:
    def topics() -> str:
        try:
            return site.get("/api/v1/topics")
        except OSError as error:
            raise AssertionError(error) from error

    eventually("the console lists the topics", lambda: "visible" in topics())
    return topics()


def tls(site: Site) -> str:
    properties = login("admin", PASSWORD).replace("SASL_PLAINTEXT", "SASL_SSL")
    return site.topics(f"{properties}ssl.ca.location={site.directory}/node.crt\n", "-b", f"127.0.0.1:{site.tls_port}")


def token_file(site: Site) -> str:
    token = site.file("bearer", site.issuer.token("bearer")[0] + "\n")
    properties = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n"
    return site.topics(f"{properties}sasl.oauthbearer.token.endpoint.url=file://{token}\n")


def profiles(site: Site) -> str:
    site.file("config/chronik/profiles.toml", '[first]\nbootstrap = "saved:1"\n')
    tool = Tool(site.node.binary, site.node.bootstrap, {"XDG_CONFIG_HOME": str(site.directory / "config")})
    return tool.text("profile", "list")


def logs_in(site: Site, user: str) -> str:
    return site.topics(login(user, "größe").replace("=PLAIN\n", "=SCRAM-SHA-512\n"))


def password_file(site: Site) -> str:
    site.tool.text("user", "create", "carol", "--password-file", site.file("carol", "größe\n"))
    return logs_in(site, "carol")


def apply(site: Site) -> str:
    password = site.file("dave", "größe\n")
    site.tool.text("apply", "-f", site.file("users.yaml", f"users:\n  - name: dave\n    passwordFile: {password}\n"))
    return logs_in(site, "dave")


def schemas(site: Site) -> str:
    schema = site.file("order.proto", 'syntax = "proto3";\n// An order\nmessage Order { string first = 1; }\n')
    site.tool.text("schema", "create", "orders-value", schema)
    site.tool.text("schema", "import", site.file("export.json", site.tool.text("schema", "export")), "--dry-run")
    return site.tool.text("schema", "export")


def source_config(site: Site) -> str:
    """A node refuses to link to itself, which it finds out only after it has authenticated."""
    words = ["--source", site.node.bootstrap, "--source-config", site.file("source.properties", with_providers(site))]
    return site.tool.run("link", "create", "copy", *words, "--dry-run").stderr.decode()


def added_configs(site: Site) -> str:
    file = site.file("topic.properties", "retention.ms=7777777\n")
    site.script("kafka-configs", "--alter", "--topic", "t", "--add-config-file", file)
    return site.tool.text("config", "get", "--topic", "t", "--format", "json")


def payloads(site: Site) -> str:
    words = ["--topic", "visible", "--num-records", "2", "--throughput", "-1"]
    site.script("kafka-producer-perf-test", *words, "--payload-file", site.file("payloads", "größe\nb\n"))
    return "start\n" + site.tool.text("consume", "visible")


def aws_credentials(site: Site) -> str:
    """Return the signatures that a mock of S3 receives. It also stands in for the instance metadata service."""
    seen: list[str] = []

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            seen.append(self.headers.get("Authorization", ""))
            self.send_error(403)

        def log_message(self, *_: object) -> None:
            pass

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{server.server_port}"
        tool = Tool(site.node.binary, site.node.bootstrap)
        tool.environment = {name: value for name, value in tool.environment.items() if not name.startswith("AWS_")} | {
            "AWS_SHARED_CREDENTIALS_FILE": site.file(
                "credentials", "[p]\naws_access_key_id=KEY\naws_secret_access_key=s\n"
            ),
            "AWS_CONFIG_FILE": site.file("aws", "[profile p]\nregion=eu-north-1\n"),
            "AWS_PROFILE": "p",
            "AWS_ENDPOINT_URL": url,
            "AWS_METADATA_ENDPOINT": url,
        }
        errors = tool.run("remote", "inspect", "s3://bucket").stderr.decode()
        server.shutdown()
    return json.dumps([seen, errors])


# The files, how to see their effect, and a regular expression for it.
FILES: dict[str, tuple[Callable[[Site], str], str]] = {
    "chronik.toml": (lambda site: site.config("broker.rack"), '"größe"'),
    "server.properties": (lambda site: site.config("num.partitions"), '"7"'),
    "directory provider": (lambda site: site.config("log.retention.hours"), '"71"'),
    "file provider": (lambda site: site.config("log.roll.hours"), '"72"'),
    "JAAS": (lambda site: site.topics(login("jaas", "größe")), "visible"),
    "admin.password.file, --command-config": (lambda site: site.topics(with_providers(site)), "visible"),
    "metrics.token.file": (lambda site: site.get("/metrics"), "chronik_build_info"),
    "console.client.config": (console, "visible"),
    "certificate, key, CA": (tls, "visible"),
    "JWKS, token": (token_file, "visible"),
    "profiles.toml": (profiles, "saved:1"),
    "--password-file": (password_file, "visible"),
    "apply, passwordFile": (apply, "visible"),
    "schema, export": (schemas, "string first = 1"),
    "--source-config": (source_config, "this cluster|itself"),
    "leader elect": (
        lambda site: site.tool.error_text("leader", "elect", "--file", site.partitions(partition=7)),
        "t-7",
    ),
    "--path-to-json-file": (
        lambda site: site.script(
            "kafka-leader-election", "--election-type", "preferred", "--path-to-json-file", site.partitions()
        ),
        "t-0",
    ),
    "--reassignment-json-file": (
        lambda site: site.script(
            "kafka-reassign-partitions", "--verify", "--reassignment-json-file", site.partitions(replicas=[1])
        ),
        "t-0 is completed",
    ),
    "--add-config-file": (added_configs, "7777777"),
    "--offset-json-file": (
        lambda site: site.script("kafka-delete-records", "--offset-json-file", site.partitions(offset=0)),
        "t-0\\s+low_watermark: 0",
    ),
    "--payload-file": (payloads, "\ngröße\nb\n"),
    "AWS credentials and config": (aws_credentials, r"Credential=KEY/\d+/eu-north-1/"),
}


@pytest.mark.parametrize("file", FILES)
def test_file_is_read_in_every_encoding(site: Site, file: str) -> None:
    observe, expected = FILES[file]
    observed = observe(site)
    assert re.search(expected, observed), observed


@pytest.mark.parametrize("providers", ["", PROVIDERS, "config.providers=v\nconfig.providers.v.class=a.Vault\n"])
def test_unresolved_placeholder_of_the_console_does_not_prevent_the_start(
    binary: Path, tmp_path: Path, providers: str
) -> None:
    properties = tmp_path / "console.properties"
    properties.write_text(login("admin", "${a:b}") + providers)
    node = Chronik(binary, tmp_path / "data")
    node.settings = {"CHRONIK_HTTP_PORT": str(free_port()), "CHRONIK_CONSOLE_CLIENT_CONFIG": str(properties)}
    try:
        node.start()
        eventually("a topic is created", lambda: Tool(binary, node.bootstrap).text("topic", "create", "t", "-p", "1"))
        assert "All values are used as written" in node.log_path.read_text()
    finally:
        node.kill()
