"""A start explains settings and data that cannot work as meant, and `check` says the same without a start."""

from __future__ import annotations

import http.client
import json
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from cli_tool import Tool, await_group_coordinators, make_topic
from ports import free_port

from cluster import Cluster
from daemon import Chronik
from security import await_line, await_ready, broker, certificate_authority, openssl, tls_settings

pytestmark = [pytest.mark.suite("config"), pytest.mark.full, pytest.mark.chronik_only]

TIMEOUT_S = 90
Settings = dict[str, str]


def run(node: Chronik, *arguments: str) -> subprocess.CompletedProcess[str]:
    """Run the binary with the node's settings, until it exits."""
    return subprocess.run(
        [node.binary, *arguments],
        env=node.environment(),
        cwd=node.data_dir.parent,
        capture_output=True,
        text=True,
        timeout=TIMEOUT_S,
        check=False,
    )


def unstarted(binary: Path, directory: Path, settings: Settings) -> Chronik:
    """Return a node with the data directory that `broker` uses."""
    node = Chronik(binary, directory / "data")
    node.settings = {"CHRONIK_CONSOLE": "off", **settings}
    return node


def tree(root: Path) -> dict[Path, tuple[int, int]]:
    """Return the size and the time of the last change of everything in a directory."""
    return {path: (path.lstat().st_size, path.lstat().st_ctime_ns) for path in [root, *root.rglob("*")]}


def logged_warnings(node: Chronik) -> list[str]:
    """Return the warnings in a node's log, without their times and loggers."""
    return re.findall(r" WARN (.*) \(chronik\S*\)$", node.log_path.read_text(), re.M)


def check_warnings(node: Chronik, *arguments: str) -> list[str]:
    """Return the warnings of a check that finds no error."""
    done = run(node, "check", *arguments)
    assert done.returncode == 0, done.stdout + done.stderr
    return re.findall(r"^warning: (.*)", done.stdout, re.M)


@pytest.fixture
def keys() -> Iterator[Path]:
    """A directory with a certificate for localhost and 127.0.0.1."""
    with certificate_authority("server") as directory:
        yield directory


def reissue(keys: Path, extensions: str) -> None:
    """Replace the certificate with one for the same key."""
    (keys / "names").write_text(extensions)
    openssl(keys, "x509 -req -in server.csr -CA ca.pem -CAkey ca.key -days 30 -extfile names -out new.pem")
    (keys / "new.pem").replace(keys / "server.pem")


@pytest.fixture
def odd_platform(tmp_path: Path) -> Settings:
    """The variable that preloads `odd_platform.c`."""
    library, source = tmp_path / "odd_platform.so", Path(__file__).with_name("odd_platform.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
    return {"LD_PRELOAD": str(library)}


def test_start_names_an_advertised_host_that_the_certificate_lacks(binary: Path, tmp_path: Path, keys: Path) -> None:
    with broker(binary, tmp_path, tls_settings(keys) | {"CHRONIK_ADVERTISE": "127.0.0.2"}) as node:
        (warning,) = (line for line in logged_warnings(node) if "advertises" in line)
    assert "advertises 127.0.0.2, but its certificate is for DNS:localhost, IP:127.0.0.1" in warning
    assert "CHRONIK_ADVERTISE" in warning


def test_reloaded_certificate_is_compared_with_the_advertised_host(binary: Path, tmp_path: Path, keys: Path) -> None:
    with broker(binary, tmp_path, tls_settings(keys) | {"CHRONIK_ADVERTISE": "localhost"}) as node:
        assert "advertises" not in node.log_path.read_text()
        reissue(keys, "subjectAltName=DNS:other.example")
        await_line(node, "Listener PLAINTEXT reloaded its certificate")
        assert "advertises localhost, but its certificate is for DNS:other.example" in node.log_path.read_text()


@pytest.mark.parametrize(
    ("settings", "extensions", "expected"),
    [
        ({}, "subjectAltName=DNS:localhost", "advertises the IP address that a client connects to"),
        ({}, "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=clientAuth", "lacks the extended key usage serverAuth"),
        (
            {"CHRONIK_EXTERNAL_LISTENERS": "OUT:1=localhost:1"},
            "subjectAltName=IP:127.0.0.1",
            "Listener OUT advertises localhost",
        ),
    ],
    ids=["nothing-advertised", "client-certificate", "external-listener"],
)
def test_other_unsuitable_certificates_are_named(
    binary: Path, tmp_path: Path, keys: Path, settings: Settings, extensions: str, expected: str
) -> None:
    reissue(keys, extensions)
    (warning,) = check_warnings(unstarted(binary, tmp_path, tls_settings(keys) | settings))
    assert expected in warning


def test_check_names_a_certificate_that_expires_soon(binary: Path, tmp_path: Path, keys: Path) -> None:
    (warning,) = check_warnings(unstarted(binary, tmp_path, tls_settings(keys)))
    assert "expires in" in warning


def test_cookie_is_secure_if_a_proxy_ends_tls(binary: Path, tmp_path: Path) -> None:
    settings = {
        "CHRONIK_ADMIN_PASSWORD": "pencil",
        "CHRONIK_CONSOLE_OIDC_ISSUER_URL": f"http://127.0.0.1:{free_port()}",
        "CHRONIK_CONSOLE_OIDC_CLIENT_ID": "chronik",
        "CHRONIK_CONSOLE_OIDC_REDIRECT_URL": "https://kafka.example/api/v1/oidc/callback",
    }
    with broker(binary, tmp_path, settings) as node:
        port = int(node.settings["CHRONIK_HTTP_PORT"])
        for origin, is_secure in [("https://kafka.example", True), (f"http://127.0.0.1:{port}", False)]:
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=TIMEOUT_S)
            headers = {"Host": origin.split("//")[1], "Origin": origin, "Content-Type": "application/json"}
            connection.request("POST", "/api/v1/login", json.dumps({"user": "admin", "password": "pencil"}), headers)
            response = connection.getresponse()
            assert (response.status, "; Secure" in response.getheader("Set-Cookie", "")) == (200, is_secure)
            connection.close()


def test_short_help_has_the_common_settings_and_names_the_long_one(binary: Path, tmp_path: Path) -> None:
    node = unstarted(binary, tmp_path, {})
    for command in ([], ["check"]):
        short = run(node, *command, "-h").stdout
        assert len(short.splitlines()) < 100
        assert "--data-dir" in short and "chronik-server --help" in short and "--quota-window-num" not in short
    assert "--quota-window-num" in run(node, "--help").stdout


def test_every_short_help_of_the_cli_is_under_100_lines(binary: Path) -> None:
    tool = Tool(binary, "")
    reference = (Path(__file__).parents[2] / "docs/commands.md").read_text()
    commands = re.findall(r"^#+ `chronik ([a-z -]+)`", reference, re.M)
    assert "topic create" in commands
    assert [it for it in ["", *commands] if len(tool.text(*it.split(), "-h").splitlines()) >= 100] == []


def test_cli_and_apply_files_take_units_and_list_them(binary: Path, tmp_path: Path) -> None:
    with broker(binary, tmp_path, {}) as node:
        tool = Tool(binary, node.bootstrap)
        topic = make_topic(tool, "units")

        def described() -> str:
            return tool.text("topic", "describe", topic)

        for setting, shown in [
            ("retention=1y", "365d"),
            ("retention=6mo", "180d"),
            ("retention=2weeks", "14d"),
            ("retention=1.5h", "90m"),
            ("retention.bytes=10G", "10737418240"),
        ]:
            tool.text("topic", "alter", topic, setting, "--yes", "--timeout", "0.5 Min")
            assert shown in described()
        (file := tmp_path / "topics.yaml").write_text(f"topics:\n- name: {topic}\n  config:\n    retention: 3 Weeks\n")
        tool.text("apply", "--file", str(file), "--yes")
        assert "21d" in described()
        for setting, cause in [
            ("retention.ms=2fortnights", "the units ms, s, min"),
            ("retention.bytes=10XB", "KiB, MiB"),
            ("retention=6M", "ambiguous"),
            ("segment.bytes=10G", "the maximum is 2147483647"),
        ]:
            assert cause in tool.error_text("topic", "alter", topic, setting, "--yes", code=1)
        file.write_text(f"topics:\n- name: {topic}\n  config:\n    retention: soon\n")
        assert "the units ms" in tool.error_text("apply", "--file", str(file), "--yes", code=1)


def test_server_takes_units_in_every_source_and_describes_plain_numbers(binary: Path, tmp_path: Path) -> None:
    (properties := tmp_path / "server.properties").write_text("log.retention.hours=2w\nbroker.session.timeout.ms=9s\n")
    (toml := tmp_path / "chronik.toml").write_text('log.segment.bytes = "1.5 MiB"\n')
    settings = {"CHRONIK_PROPERTIES": str(properties), "CHRONIK_CONFIG": str(toml), "CHRONIK_LOG_ROLL_MS": "1.5H"}
    with broker(binary, tmp_path, settings) as node:
        command = ["kafka-configs", "--bootstrap-server", node.bootstrap, "--describe", "--broker", "1", "--all"]
        described = subprocess.run(command, executable=binary, capture_output=True, text=True, check=True).stdout
    for expected in ("retention.hours=336", "session.timeout.ms=9000", "segment.bytes=1572864", "roll.ms=5400000"):
        assert f"{expected} " in described
    refused = run(node, "--log-retention-ms", "2fortnights")
    assert refused.returncode == 2 and "the units ms, s, min" in refused.stderr


def test_start_names_its_data_beside_a_mistyped_directory(binary: Path, tmp_path: Path) -> None:
    (used := tmp_path / "kafka").mkdir()
    with broker(binary, used, {}):
        pass
    with broker(binary, tmp_path, {"CHRONIK_DATA_DIR": str(tmp_path / "kafak/data")}) as node:
        (warning,) = logged_warnings(node)
    assert f"{used}/data holds data of node 1" in warning and "CHRONIK_DATA_DIR" in warning


def test_only_idle_data_of_the_same_node_id_counts_as_ignored(binary: Path, tmp_path: Path) -> None:
    beside = unstarted(binary, tmp_path, {"CHRONIK_DATA_DIR": str(tmp_path / "other")})
    with broker(binary, tmp_path, {}):
        assert check_warnings(beside) == []
    assert check_warnings(beside, "--node-id", "2") == []
    assert len(check_warnings(beside)) == 1


def test_kafkas_directory_in_an_overridden_setting_is_named(binary: Path, tmp_path: Path) -> None:
    (kafka := tmp_path / "far/away/kafka-logs").mkdir(parents=True)
    (kafka / "meta.properties").write_text("version=1\nnode.id=1\ncluster.id=abc\n")
    (properties := tmp_path / "server.properties").write_text(f"log.dirs={kafka}\n")
    with broker(binary, tmp_path, {"CHRONIK_PROPERTIES": str(properties)}) as node:
        (warning,) = logged_warnings(node)
    assert f"{kafka} holds data of Apache Kafka" in warning


def test_check_beside_a_running_node_prints_its_warnings(binary: Path, tmp_path: Path, keys: Path) -> None:
    settings = {
        "CHRONIK_ADVERTISE": "127.0.0.2",
        "CHRONIK_SUPER_USERS": "User:alice",
        "CHRONIK_MEMORY_BYTES": "1PiB",
        "CHRONIK_MAX_CONNECTIONS": "2000000000",
        "CHRONIK_AUDIT_LOG": str(tmp_path / "audit.log"),
    }
    reissue(keys, "subjectAltName=DNS:localhost")
    with broker(binary, tmp_path, tls_settings(keys) | settings) as node:
        assert node.process
        warnings = check_warnings(node)
        assert warnings == logged_warnings(node)
        for name in ("ADVERTISE", "SUPER_USERS", "MEMORY_BYTES", "MAX_CONNECTIONS"):
            assert any(f"CHRONIK_{name}" in warning for warning in warnings), name
        assert check_warnings(unstarted(binary, tmp_path, {}), "--pid", str(node.process.pid)) == warnings


def test_check_writes_nothing(binary: Path, tmp_path: Path) -> None:
    settings = {
        "CHRONIK_METADATA_LOG_DIR": str(tmp_path / "metadata"),
        "CHRONIK_AUDIT_LOG": str(tmp_path / "audit.log"),
        "CHRONIK_REMOTE_STORAGE_URL": f"file://{tmp_path}/bucket",
        "XDG_STATE_HOME": str(tmp_path / "state"),
    }
    node = unstarted(binary, tmp_path, settings)

    def unchanging_check(*arguments: str) -> list[str]:
        before, warnings = tree(tmp_path), check_warnings(node, *arguments)
        assert tree(tmp_path) == before
        return warnings

    assert unchanging_check() == []
    node.start()
    node.kill()
    (tmp_path / "data/directory-id").unlink(missing_ok=True)
    (tmp_path / "data/new-disk").touch()
    assert unchanging_check() == unchanging_check("--data-dir", f"{tmp_path}/metadata/../data") == []
    (tmp_path / "metadata").rename(tmp_path / "moved")
    (tmp_path / "data/raft").unlink()
    (warning,) = unchanging_check("--metadata-log-dir", str(tmp_path / "moved"))
    assert "moved or replaced metadata log" in warning


def test_check_prints_every_error_with_its_source(binary: Path, tmp_path: Path) -> None:
    (toml := tmp_path / "chronik.toml").write_text('num.partitons = 3\nlog.roll.ms = "soon"\n')
    node = unstarted(binary, tmp_path, {"CHRONIK_KAFKA_PROT": "1", "CHRONIK_CONFIG": str(toml)})
    done = run(node, "check", "--node-id=x")
    errors = re.findall(r"^error: (\S+(?: in \S+)?)", done.stdout, re.M)
    expected = ["CHRONIK_KAFKA_PROT", f"num.partitons in {toml}", "--node-id", f"log.roll.ms in {toml}"]
    assert (done.returncode, errors) == (1, expected)
    assert run(node, "check", "--nonsense").returncode == 1


@pytest.fixture(scope="module")
def secured_directory(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The parent of the data directory of a stopped node with a password."""
    directory = tmp_path_factory.mktemp("secured")
    with broker(binary, directory, {"CHRONIK_ADMIN_PASSWORD": "pencil"}):
        return directory


@pytest.mark.parametrize(
    "flags",
    [
        "--admin-password=",
        "--node-id=2",
        "--cluster-id=other",
        "--cluster-enabled",
        "--tls-cert=missing.pem --tls-key=missing.key",
        "--audit-log=missing/audit.log",
        "--data-dir=data.log/below",
        "--data-dir=.",
        "--console=read --http-port=0 --console-client-config=missing.properties",
        "--kafka-port={port} --http-port={port}",
        "--data-dir=empty --cluster-bootstrap-enabled=false",
    ],
)
def test_check_prints_the_error_of_a_start(binary: Path, secured_directory: Path, flags: str) -> None:
    node = unstarted(binary, secured_directory, {"CHRONIK_ADMIN_PASSWORD": "pencil"})
    arguments = flags.format(port=node.port).split()
    checked, started = run(node, "check", *arguments), run(node, *arguments)
    assert started.returncode != 0 and checked.returncode == 1
    assert f"error: {started.stderr.removeprefix('chronik-server: ')}" in checked.stdout


def test_changed_partition_count_of_an_internal_topic_is_named(binary: Path, tmp_path: Path) -> None:
    with broker(binary, tmp_path, {"CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "1"}) as node:
        await_group_coordinators(node.bootstrap)
        (warning,) = check_warnings(node, "--offsets-topic-num-partitions=2")
        assert "__consumer_offsets exists, and its partition count stays 1" in warning
        assert check_warnings(node) == []


def test_file_system_without_directory_syncs_is_named(binary: Path, tmp_path: Path, odd_platform: Settings) -> None:
    node = unstarted(binary, tmp_path, odd_platform | {"NO_DIRECTORY_SYNC": "1"})
    for _ in ("missing", "existing"):
        started = run(node)
        assert started.returncode == 1 and "the file system cannot sync directories" in started.stderr
        assert "uid" not in started.stderr and "cannot sync directories" in run(node, "check").stdout
        node.data_dir.mkdir(exist_ok=True)


def test_memory_high_limits_the_budget(binary: Path, tmp_path: Path, odd_platform: Settings) -> None:
    for name, text in {"cgroup": "0::/\n", "memory.max": "max\n", "memory.high": f"{256 << 20}\n"}.items():
        (tmp_path / name).write_text(text)
    with broker(binary, tmp_path, odd_platform | {"CGROUP_FILES": str(tmp_path)}) as node:
        assert "Memory budget: 256 MiB, from the cgroup limit" in node.log_path.read_text()


def test_new_inode_numbers_are_named_as_a_cause_of_skipped_ids(binary: Path, tmp_path: Path) -> None:
    with broker(binary, tmp_path, {}) as node:
        make_topic(Tool(binary, node.bootstrap), "kept")
    shutil.copytree(node.data_dir, tmp_path / "renumbered")
    with broker(binary, tmp_path, {"CHRONIK_DATA_DIR": str(tmp_path / "renumbered")}) as node:
        await_ready(node, 2)
        assert any("is a copy" in line and "inode numbers" in line for line in logged_warnings(node))


def test_check_finds_nothing_beside_the_nodes_of_a_cluster(binary: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        make_topic(Tool(binary, cluster.nodes[0].bootstrap), "checked")
        assert [check_warnings(node) for node in cluster.nodes] == [[], [], []]
        cluster.nodes[2].kill()
        assert check_warnings(cluster.nodes[2]) == []
