"""The CLI and the log say what a node waits for, what a result lacks, and why a connection was closed."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable
from pathlib import Path

import probes
import pytest
from cli_tool import Tool, await_group_coordinators
from kafka import KafkaConsumer, TopicPartition

import security
import wire
from cluster import Cluster, eventually
from daemon import Chronik

pytestmark = [pytest.mark.suite("cli-explanations"), pytest.mark.full, pytest.mark.chronik_only]

PASSWORD = "a-password-for-this-test"


def login(directory: Path, user: str) -> str:
    """Write the client properties of a user, and return the flag that names them."""
    lines = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=SCRAM-SHA-512"]
    path = directory / f"{user}.properties"
    path.write_text("\n".join([*lines, f"sasl.username={user}", f"sasl.password={PASSWORD}"]))
    return f"--command-config={path}"


def lines_with(node: Chronik, text: str) -> list[str]:
    return [line for line in node.log_path.read_text().splitlines() if text in line]


@pytest.mark.parametrize("is_secured", [False, True], ids=["open", "secured"])
def test_lone_node_names_the_nodes_that_it_waits_for(binary: Path, is_secured: bool) -> None:
    with Cluster(binary, settings={"CHRONIK_CLUSTER_SECRET": "s" * 32} if is_secured else {}) as cluster:
        first = cluster.nodes[0]
        first.spawn()
        eventually("the node waits", lambda: lines_with(first, "Waiting for a majority"))
        with first.connect(90) as early:
            for command in ("status", "doctor"):
                error = Tool(binary, first.bootstrap).error_text(command, "--timeout", "1s", code=3)
                assert "node 1 waits for a majority" in error
                assert "node 2 and node 3" in error
                assert (str(cluster.raft_ports[1]) in error) != is_secured, "addresses are not for everybody"
            down_first = Tool(binary, f"{cluster.nodes[2].bootstrap},{first.bootstrap}")
            assert "node 1 waits for a majority" in down_first.error_text("status", "--timeout", "1s", code=3)
            cluster.nodes[1].spawn()
            assert early.request(wire.API_VERSIONS, 0, b"").i16() == 0, "an early connection is served"


def test_early_clients_leave_a_starting_node_enough_files(binary: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Cluster(binary) as cluster, contextlib.ExitStack() as clients:
        first = cluster.nodes[0]
        command = ["prlimit", "--nofile=200", *first.command()]
        monkeypatch.setattr(first, "command", lambda: command)
        first.spawn()
        eventually("the node waits", lambda: lines_with(first, "Waiting for a majority"))
        for _ in range(200):
            clients.enter_context(socket.create_connection(("127.0.0.1", first.port), 30))
        cluster.nodes[1].spawn()
        eventually("the node starts", lambda: lines_with(first, "is ready"), 30)


def test_events_and_clients_accept_a_password_on_loopback_and_say_what_they_lack(binary: Path, tmp_path: Path) -> None:
    settings = {"CHRONIK_CLUSTER_SECRET": "s" * 32, "CHRONIK_ADMIN_PASSWORD": PASSWORD}
    with security.broker(binary, tmp_path, settings) as node:
        tool, admin = Tool(binary, node.bootstrap), login(tmp_path, "admin")
        tool.text("topic", "create", "orders", admin)
        eventually("the events", lambda: "Created topic 'orders'" in tool.text("events", admin), 20)
        assert "User:admin" in tool.text("clients", admin)
        assert "CHRONIK_METRICS_TOKEN" in tool.error_text("doctor", "limits", admin)

        tool.text("user", "create", "alice", "--password", PASSWORD, admin)
        alice = login(tmp_path, "alice")
        for command in ("events", "clients"):
            assert "requires DESCRIBE_CONFIGS on the cluster" in tool.error_text(command, alice)
        tool.text(
            "acl", "create", "--allow-principal=alice", "--cluster", "--operation=describe-configs", "--yes", admin
        )
        assert "requires DESCRIBE" in tool.error_text("events", alice)
        assert "requires DESCRIBE" in str(tool.json("clients", alice)["missing"])


def test_result_without_data_is_an_error(binary: Path, tmp_path: Path) -> None:
    with security.broker(binary, tmp_path, {"CHRONIK_METRICS_TOKEN": "", "CHRONIK_CONSOLE": "off"}) as node:
        for command in ("events", "clients"):
            assert "CHRONIK_CONSOLE=read" in Tool(binary, node.bootstrap).error_text(command)


def test_open_metrics_of_a_node_with_authentication_are_reported(binary: Path, tmp_path: Path) -> None:
    with security.broker(binary, tmp_path, {"CHRONIK_METRICS_TOKEN": "", "CHRONIK_ADMIN_PASSWORD": PASSWORD}) as node:
        assert lines_with(node, "anyone who reaches the HTTP port")
        report = Tool(binary, node.bootstrap).text("doctor", "exposed", login(tmp_path, "admin"))
        assert "/metrics of node 1 requires no token" in report


def test_closed_connections_are_explained_once(binary: Path, tmp_path: Path) -> None:
    with security.broker(binary, tmp_path, {}) as node:
        Tool(binary, node.bootstrap).text("topic", "create", "old")
        consumer = KafkaConsumer(bootstrap_servers=node.bootstrap, api_version=(0, 10, 2), client_id="legacy")
        with contextlib.closing(consumer):
            consumer.assign([TopicPartition("old", 0)])
            consumer.seek(TopicPartition("old", 0), 0)
            eventually("a warning", lambda: consumer.poll(200) or lines_with(node, "Closed connection"))
            consumer.poll(1_500)
        (line,) = lines_with(node, "Closed connection")
        for part in ("client id 'legacy'", "Fetch version 3", "oldest supported version is 4", "api_version"):
            assert part in line
        with socket.create_connection((node.host, node.port)) as browser:
            browser.sendall(b"GET / HTTP/1.1\r\n\r\n")
            eventually("a browser is recognized", lambda: lines_with(node, "the client speaks HTTP"))


def test_killed_node_is_one_event_and_each_offline_topic_another(
    binary: Path, new_cluster: Callable[..., Cluster]
) -> None:
    cluster = new_cluster(settings={"CHRONIK_HTTP_BIND": "127.0.0.1"})
    probes.enable(cluster.nodes)
    cluster.start()
    victim = cluster.followers()[0]
    tool = Tool(binary, cluster.leader().bootstrap)
    await_group_coordinators(cluster.leader().bootstrap)
    tool.text("topic", "create", "solo", "-p", "3", "-r", "1")
    victim.kill()
    cause = f"broker {victim.node_id} is fenced"
    eventually("the failover", lambda: cause in tool.text("events"))
    eventually("its summary", lambda: "leader changes" in tool.text("events"), 10)
    done = tool.run("events")
    offline, counts = [line for line in done.stdout.decode().splitlines() if cause in line]
    assert "! Topic 'solo' has 1 offline partition" in offline
    assert "1 offline partition in " in counts
    assert done.stderr.decode().count(f"node {victim.node_id}") == 1
    assert "has no leader" in tool.text("events", "solo")
    assert "ISR of __consumer_offsets-" in tool.text("events", "--details")
    assert any(event.get("is_detail") for event in tool.json_lines("events"))
    pages = [probes.get(cluster.leader(), f"/api/v1/events{query}")[1] for query in ("", "?summary=1")]
    assert ["ISR of __consumer_offsets-" in page for page in pages] == [True, False]
