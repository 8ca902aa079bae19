"""A console session is valid on every node, as a proxy that spreads connections requires."""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import probes
import pytest
from console_driver import Console
from console_login import LOCAL, OTHER, PASSWORD, ConsoleClient, submit_login
from playwright.sync_api import Browser
from ports import free_port

from cluster import Cluster, Node, eventually
from security import await_ready, start_cluster

pytestmark = [
    pytest.mark.suite("console"),
    pytest.mark.full,
    pytest.mark.needs("console"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

SECRET = {"CHRONIK_CLUSTER_SECRET": "s" * 32, "CHRONIK_ADMIN_PASSWORD": PASSWORD}
JAAS = "KAFKA_LISTENER_NAME_OUTSIDE_PLAIN_SASL_JAAS_CONFIG"


def http_port(node: Node) -> int:
    return int(node.settings["CHRONIK_HTTP_PORT"])


def users(cluster: Cluster, client: ConsoleClient) -> list[str | None]:
    """Return the user that each running node takes the client for."""
    return [json.loads(replace(client, port=http_port(it)).text("session")).get("user") for it in cluster.running()]


def restart(node: Node, start_count: int = 2) -> None:
    assert node.stop() == 0
    node.spawn()
    await_ready(node, start_count)


@contextlib.contextmanager
def round_robin(cluster: Cluster) -> Iterator[int]:
    """Run a proxy that takes the next node, and the next of two source addresses, for each connection."""
    routes = zip(itertools.cycle([http_port(node) for node in cluster.nodes]), itertools.cycle([LOCAL, OTHER]))

    class Relay(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            port, source = next(routes)
            with contextlib.suppress(OSError), socket.create_connection((LOCAL, port), 60, (source, 0)) as node:
                peers = {node: self.request, self.request: node}
                while (ready := select.select(list(peers), [], [], 60)[0]) and (data := ready[0].recv(65536)):
                    peers[ready[0]].sendall(data)

    with socketserver.ThreadingTCPServer((LOCAL, 0), Relay) as proxy:
        proxy.daemon_threads = True
        threading.Thread(target=proxy.serve_forever).start()
        try:
            yield proxy.server_address[1]
        finally:
            proxy.shutdown()


def test_login_through_a_proxy_survives_a_rolling_restart_until_the_logout(binary: Path, browser: Browser) -> None:
    with Cluster(binary, settings=SECRET | {"CHRONIK_CONSOLE": "write"}) as cluster:
        probes.enable(cluster.nodes)
        start_cluster(cluster)
        ended = ConsoleClient(http_port(cluster.nodes[0])).authenticate("admin")
        assert users(cluster, ended) == ["admin"] * 3
        ended.send("logout", {})
        assert users(cluster, ended) == [None] * 3
        with (
            round_robin(cluster) as port,
            (console := Console(browser, f"http://{LOCAL}:{port}/")).page("topics") as page,
        ):
            submit_login(page, "admin")
            page.get_by_role("heading", name="Topics").wait_for()
            for node in cluster.nodes:
                restart(node)
            page.get_by_role("button", name="New topic").click()
            page.get_by_label("Name").fill("notes")
            page.get_by_role("button", name="Create").click()
            page.get_by_role("heading", name="notes").wait_for()
            page.get_by_role("button", name="Log out").click()
            page.get_by_role("heading", name="Log in").wait_for()
            console.errors[:] = [error for error in console.errors if "Failed to load resource" not in error]
        assert users(cluster, ended) == [None] * 3


def test_login_without_a_quorum_works_on_one_node_and_spreads_later(binary: Path) -> None:
    with Cluster(binary, settings=SECRET) as cluster:
        probes.enable(cluster.nodes)
        start_cluster(cluster)
        first, *others = cluster.nodes
        ended = ConsoleClient(http_port(first)).authenticate("admin")
        for node in others:
            node.kill()
        client = ConsoleClient(http_port(first)).authenticate("admin")
        assert ended.send("logout", {}).status == 503
        assert users(cluster, client) + users(cluster, ended) == ["admin", None]
        for node in others:
            node.spawn()
        for node in others:
            await_ready(node, 2)
        eventually(
            "all nodes agree", lambda: users(cluster, client) + users(cluster, ended) == ["admin"] * 3 + [None] * 3
        )


def test_nodes_without_a_shared_secret_accept_a_session_until_the_configured_password_changes(binary: Path) -> None:
    with Cluster(binary) as cluster:
        probes.enable(cluster.nodes)
        for node in cluster.nodes:
            listeners = f"INSIDE://{LOCAL}:{node.port},OUTSIDE://{LOCAL}:{free_port()}"
            node.settings |= {
                "KAFKA_LISTENERS": listeners,
                "KAFKA_ADVERTISED_LISTENERS": listeners,
                "KAFKA_INTER_BROKER_LISTENER_NAME": "INSIDE",
                "KAFKA_LISTENER_SECURITY_PROTOCOL_MAP": "INSIDE:PLAINTEXT,OUTSIDE:SASL_PLAINTEXT",
                "KAFKA_SASL_ENABLED_MECHANISMS": "PLAIN",
                JAAS: 'org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="first";',
            }
        start_cluster(cluster)
        client = ConsoleClient(http_port(cluster.nodes[0])).authenticate("ann", "first")
        assert users(cluster, client) == ["ann"] * 3
        changed = cluster.nodes[2]
        changed.settings[JAAS] = changed.settings[JAAS].replace("first", "second")
        restart(changed)
        assert users(cluster, client) == ["ann", "ann", None]


def test_write_key_of_one_node_works_on_all_until_that_node_restarts(binary: Path) -> None:
    with Cluster(binary, settings={"CHRONIK_CONSOLE": "write"}) as cluster:
        probes.enable(cluster.nodes)
        start_cluster(cluster)
        first, second, third = cluster.nodes
        eventually("the link", lambda: "?key=" in first.log())
        link = re.findall(r"/\?key=\w+", first.log())[0]
        client = ConsoleClient(http_port(second))
        assert client.send(link[:-1]).status == 200
        eventually("another node accepts the link", lambda: client.send(link).status == 303)
        client.port = http_port(third)
        client.await_text("session", '"may_change":true')
        restart(first)
        client.await_text("session", '"may_change":false')


@pytest.mark.long
def test_sessions_work_before_an_upgrade_is_finalized_and_allow_a_rollback(
    binary: Path, release_3_binary: Path
) -> None:
    with Cluster(release_3_binary, settings=SECRET) as cluster:
        probes.enable(cluster.nodes)
        start_cluster(cluster)
        for node in cluster.nodes:
            node.binary = binary
            restart(node)
        client = ConsoleClient(http_port(cluster.nodes[0])).authenticate("admin")
        assert users(cluster, client) == ["admin"] * 3
        cluster.nodes[0].binary = release_3_binary
        restart(cluster.nodes[0], 3)
        assert users(cluster, client) == [None, "admin", "admin"]
