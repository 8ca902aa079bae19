"""`chronik support-bundle`: its contents, with and without a quorum, and what it must never contain."""

from __future__ import annotations

import base64
import json
import re
import tarfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from cli_tool import LONG_TIMEOUTS, Tool
from ports import free_port

import security
from cluster import Cluster, eventually
from daemon import Chronik
from security import METRICS_TOKEN, PASSWORD, SECRET

pytestmark = [
    pytest.mark.suite("cli", processes=2),
    pytest.mark.full,
    pytest.mark.needs("openssl"),
    pytest.mark.chronik_only,
]

CLUSTER_FILES = {f"cluster/{name}.json" for name in ["doctor", "events", "status", "topics", "versions"]}
PORT_FILES = ["cluster.json", "health.json", "log.txt", "metrics.txt"]
# Every planted secret and record contains this.
PLANTED = "hunter2"
SMALL_TOPICS = {"CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3"}


@dataclass
class Bundle:
    files: dict[str, str]
    missing: dict[str, str]

    def json(self, name: str) -> Any:
        return json.loads(self.files[name])


def node_files(*nodes: int) -> set[str]:
    return {f"node-{node}/{name}" for node in nodes for name in [*PORT_FILES, "settings.json"]}


def collect(tool: Tool, *options: str, is_complete: bool) -> Bundle:
    """Write a bundle, and check that the output, the exit code and the archive agree."""
    path = Path(tool.directory.name) / "bundle.tar.gz"
    result = tool.run("support-bundle", str(path), *options)
    # `doctor` waits only 2 s for an HTTP port, which a busy machine can miss.
    for _ in range(5 if is_complete else 0):
        if re.findall(rb"not collected: (\S+):", result.stdout) != [b"cluster/doctor.json"]:
            break
        path.unlink()
        result = tool.run("support-bundle", str(path), *options)
    output = result.stdout.decode()
    assert result.returncode == (0 if is_complete else 1), output + result.stderr.decode()
    assert output.startswith(f"Wrote {'the' if is_complete else 'an incomplete'} support bundle to {path}\n")
    assert path.stat().st_mode & 0o777 == 0o600
    files = {}
    with tarfile.open(path) as archive:
        for member in archive:
            directory, name = member.name.split("/", 1)
            assert directory.endswith("-incomplete") != is_complete and member.mode == 0o600
            content = archive.extractfile(member)
            assert content is not None and f"\n{name} " in output
            files[name] = content.read().decode()
    path.unlink()
    manifest = json.loads(files["manifest.json"])
    assert manifest["is_complete"] == is_complete == (not manifest["missing"])
    assert all(f"\nnot collected: {name}: " in output for name in manifest["missing"])
    for name, text in (files | {"the output": output + result.stderr.decode()}).items():
        for secret in [PLANTED, PASSWORD, SECRET, METRICS_TOKEN]:
            assert secret not in text, (name, [line for line in text.splitlines() if secret in line])
    return Bundle(files, manifest["missing"])


@pytest.fixture(scope="module")
def certificates() -> Iterator[Path]:
    with security.certificate_authority("server", "client") as directory:
        yield directory


def secured(
    new_cluster: Callable[..., Cluster], binary: Path, directory: Path, settings: dict[str, str]
) -> tuple[Cluster, Tool]:
    """Start three nodes with SASL and TLS, and return a tool whose profile is that of the administrator."""
    secrets = {
        "CHRONIK_CLUSTER_SECRET": SECRET,
        "CHRONIK_ADMIN_PASSWORD": PASSWORD,
        "CHRONIK_METRICS_TOKEN": METRICS_TOKEN,
    }
    cluster = new_cluster(settings=SMALL_TOPICS | secrets | security.tls_settings(directory) | settings)
    for node in cluster.nodes:
        node.settings["CHRONIK_HTTP_PORT"] = str(free_port())
    security.start_cluster(cluster)
    (directory / "token").write_text(f"{METRICS_TOKEN}\n")
    variables = {"CHRONIK_PROFILE": "secured", "CHRONIK_METRICS_TOKEN_FILE": str(directory / "token")}
    tool = Tool(binary, "", variables)
    properties = login(directory, "admin", PASSWORD)
    tool.text("profile", "set", "secured", "-b", cluster.bootstrap, "--command-config", properties)
    tool.text("topic", "create", "orders", "--partitions=3", "--config=retention.ms=86400000", *LONG_TIMEOUTS)
    return cluster, tool


def login(directory: Path, user: str, password: str) -> str:
    path = directory / f"{user}.properties"
    jaas = security.JAAS.format("scram.ScramLoginModule")
    path.write_text(
        f"security.protocol=SASL_SSL\nssl.ca.location={directory / 'ca.pem'}\nsasl.mechanism=SCRAM-SHA-512\n"
        f'sasl.jaas.config={jaas} username="{user}" password="{password}";\n'
    )
    return str(path)


def test_bundle_of_a_secured_cluster_is_complete_and_has_no_secret_or_record(
    new_cluster: Callable[..., Cluster], binary: Path, certificates: Path
) -> None:
    jaas = f'{security.JAAS.format("plain.PlainLoginModule")} username="a" password="{PLANTED} a";'
    url = f"https://user:{PLANTED}@localhost/token?key={PLANTED}"
    key = (certificates / "server.key").read_text()
    token = f"eyJhbGciOiJub25lIn0.e30.{PLANTED}"
    settings = {
        "CHRONIK_LINK_OAUTHBEARER_ALLOWED_URLS": url,
        "CHRONIK_DELEGATION_TOKEN_SECRET_KEY": PLANTED,
        "KAFKA_SASL_JAAS_CONFIG": jaas.replace(";", f' user_a="{PLANTED} a";'),
        "CHRONIK_LOG": "info,chronik_broker=debug",
    }
    cluster, tool = secured(new_cluster, binary, certificates, settings)
    tool.text("user", "create", "shop", "--password-stdin", given=f"{PLANTED}-of-shop\n".encode())
    tool.text("produce", "orders", f"--key={PLANTED}", f"--header=h={PLANTED}", given=f"{PLANTED}\n".encode())
    # A client can put anything into a name, which the logs and the metrics then have.
    for group in [jaas, url, token, key]:
        tool.text("consume", "orders", f"--group={group}", "--from=start", "-n1", *LONG_TIMEOUTS)
    assert tool.run("status", "--command-config", login(certificates, "shop", f"{PLANTED}-wrong")).returncode != 0
    eventually("a node logs a planted name", lambda: any(token in node.log() for node in cluster.nodes))

    bundle = collect(tool, *LONG_TIMEOUTS, is_complete=True)
    assert set(bundle.files) == {"manifest.json", *CLUSTER_FILES, *node_files(1, 2, 3)}
    everything = "".join(bundle.files.values())
    assert all(line not in everything for line in key.splitlines()[1:-1])
    assert base64.b64encode(f"admin:{PASSWORD}".encode()).decode() not in everything
    assert bundle.json("manifest.json")["tool"]["version"] in tool.text("version")
    assert list(bundle.json("cluster/versions.json")["builds"]) == ["1", "2", "3"]
    assert len(bundle.json("cluster/status.json")["nodes"]) == 3
    assert "quorum" in bundle.json("cluster/doctor.json")["passed"]
    assert any("orders" in event["text"] for event in bundle.json("cluster/events.json"))
    assert bundle.json("cluster/topics.json")["orders"] == {"retention.ms": {"value": "86400000", "source": "topic"}}
    values = bundle.json("node-2/settings.json")
    assert (values["node.id"]["value"], values["cluster.secret"]["value"]) == ("2", None)
    assert values["link.oauthbearer.allowed.urls"]["value"] == "https://***@localhost/token?***"
    assert "\nchronik_serving 1\n" in bundle.files["node-2/metrics.txt"]
    assert "starts as node 2" in bundle.files["node-2/log.txt"]
    assert "password=***" in "".join(bundle.files[f"node-{node}/log.txt"] for node in (1, 2, 3))

    # The bundle gives a user no more than the other commands do.
    del tool.environment["CHRONIK_METRICS_TOKEN_FILE"]
    shop = collect(tool, "--command-config", login(certificates, "shop", f"{PLANTED}-of-shop"), is_complete=False)
    assert not set(shop.files) & node_files(1, 2, 3) and "DESCRIBE_CONFIGS" in shop.missing["node-1/"]
    port = f"--http=localhost:{cluster.nodes[0].settings['CHRONIK_HTTP_PORT']}"
    shop = collect(tool, port, "--command-config", str(certificates / "shop.properties"), is_complete=False)
    assert "starts as node" not in "".join(shop.files.values())
    assert any(name.endswith("/log.txt") and "DESCRIBE" in reason for name, reason in shop.missing.items())
    without_token = collect(tool, *LONG_TIMEOUTS, is_complete=False)
    assert "CHRONIK_METRICS_TOKEN" in without_token.missing["node-1/metrics.txt"]
    assert "node-1/log.txt" in without_token.files


def test_bundle_without_a_quorum_has_the_survivor_and_names_the_others(
    new_cluster: Callable[..., Cluster], binary: Path, certificates: Path
) -> None:
    cluster, tool = secured(new_cluster, binary, certificates, {})
    survivor, dead, hanging = cluster.nodes
    dead.kill()
    hanging.pause()
    security.await_line(survivor, "lost contact with the metadata quorum")
    bundle = collect(tool, is_complete=False)
    assert set(bundle.files) >= CLUSTER_FILES | node_files(1), bundle.missing
    assert bundle.missing.keys() >= {"node-2/", "node-3/"}
    assert not bundle.json("cluster/status.json")["is_well"]
    assert "lost contact with the metadata quorum" in bundle.files["node-1/log.txt"]

    # A node that starts without a quorum serves only its HTTP port.
    hanging.kill()
    survivor.kill()
    survivor.spawn()
    port = survivor.settings["CHRONIK_HTTP_PORT"]
    eventually("the HTTP port is open", lambda: responds(survivor))
    bundle = collect(tool, f"--http=localhost:{port}", "--timeout=5s", is_complete=False)
    assert bundle.json(f"http-localhost-{port}/health.json")["status"] == "not ready"
    assert bundle.files.keys() >= {f"http-localhost-{port}/{name}" for name in ["log.txt", "metrics.txt"]}
    assert "--http" in bundle.missing["cluster/"]


def responds(node: Chronik) -> bool:
    try:
        return bool(security.page(node, "/metrics"))
    except OSError:
        return False


@pytest.mark.parametrize("is_last_release", [False, True])
def test_bundle_is_complete_with_a_client_certificate(
    binary: Path, old_binary: Path, certificates: Path, tmp_path: Path, is_last_release: bool
) -> None:
    settings = {
        "CHRONIK_SSL_CLIENT_AUTH": "required",
        "CHRONIK_SSL_TRUSTSTORE_LOCATION": str(certificates / "ca.pem"),
        "CHRONIK_SSL_TRUSTSTORE_TYPE": "PEM",
        "CHRONIK_CONSOLE": "metadata",
    }
    properties = tmp_path / "client.properties"
    properties.write_text(
        f"security.protocol=SSL\nssl.ca.location={certificates / 'ca.pem'}\n"
        f"ssl.certificate.location={certificates / 'client.pem'}\nssl.key.location={certificates / 'client.key'}\n"
    )
    server = old_binary if is_last_release else binary
    with security.broker(server, tmp_path, security.tls_settings(certificates) | settings) as node:
        tool = Tool(binary, node.bootstrap, {"CHRONIK_METRICS_TOKEN": METRICS_TOKEN})
        bundle = collect(tool, "--command-config", str(properties), *LONG_TIMEOUTS, is_complete=True)
    assert set(bundle.files) == {"manifest.json", *CLUSTER_FILES, *node_files(1)}


def test_log_has_no_key_of_the_console(binary: Path, tmp_path: Path) -> None:
    node = Chronik(binary, tmp_path / "data")
    node.settings |= {"CHRONIK_HTTP_PORT": str(free_port()), "CHRONIK_CONSOLE": "write", "CHRONIK_LOG_FORMAT": "json"}
    node.start()
    try:
        security.await_line(node, "Kafka Server started")
        [key] = re.findall(r"\?key=(\w+)", node.log_path.read_text())
        log = security.page(node, "/api/v1/events?own=1&log=1")
        assert "Ready for Kafka clients" in log and key not in log
    finally:
        node.kill()


def test_record_that_the_registry_quotes_in_its_log_is_removed(binary: Path, tmp_path: Path) -> None:
    with security.broker(binary, tmp_path, {"CHRONIK_CONSOLE": "metadata"}) as node:
        tool = Tool(binary, node.bootstrap, {"CHRONIK_METRICS_TOKEN": METRICS_TOKEN})
        tool.text("topic", "create", "_schemas", "--partitions=1", "--config=cleanup.policy=compact")
        tool.text("produce", "_schemas", f'--key="{PLANTED}"', given=b"{}\n")
        node.stop()
        node.settings["CHRONIK_SCHEMA_REGISTRY_PORT"] = str(free_port())
        node.spawn()
        security.await_ready(node, 2)
        security.await_line(node, f"skips the record .*{PLANTED}")
        bundle = collect(tool, *LONG_TIMEOUTS, is_complete=True)
    assert "skips the record at offset 0 of _schemas: ***" in bundle.files["node-1/log.txt"]


def test_unreachable_cluster_gives_a_bundle_that_says_so_and_no_file_is_overwritten(
    binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tool = Tool(binary, f"127.0.0.1:{free_port()}")
    bundle = collect(tool, is_complete=False)
    assert list(bundle.files) == ["manifest.json"] and "127.0.0.1" in bundle.missing["cluster/"]

    monkeypatch.chdir(tmp_path)
    printed = tool.json("support-bundle", code=1)
    [archive] = tmp_path.iterdir()
    assert (printed["path"], printed["is_complete"]) == (archive.name, False)
    assert printed["files"].keys() == {"manifest.json"} and printed["missing"] == bundle.missing
    content = archive.read_bytes()
    (tmp_path / "link").symlink_to("target")
    for name in [archive.name, "link", "."]:
        assert "it already exists" in tool.error_text("support-bundle", name, code=2)
    assert "cannot create absent/a" in tool.error_text("support-bundle", "absent/a", code=2)
    full = tool.shell(f"trap '' XFSZ; ulimit -f 0; chronik support-bundle {tmp_path}/partial")
    assert (full.returncode, full.stdout) == (1, b"") and b"cannot write" in full.stderr
    assert archive.read_bytes() == content and {path.name for path in tmp_path.iterdir()} == {archive.name, "link"}
