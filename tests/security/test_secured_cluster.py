"""Secured clusters, enabling security on a running cluster, and certificate rotation under load."""

from __future__ import annotations

import re
import ssl
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from workload import Producer, read_all

import security
import wire
from checks import expect
from cluster import Cluster, Node, eventually, metadata
from security import SECRET, await_ready

pytestmark = [
    pytest.mark.suite("security", processes=3),
    pytest.mark.full,
    pytest.mark.needs("openssl", "kcat", "kafka"),
    pytest.mark.chronik_only,
]

SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3"}
PARTITIONS = 3


def admin_settings(binary: Path, settings: dict[str, str]) -> dict[str, Any]:
    """Return librdkafka's settings for the administrator, from the output of `client-properties`."""
    printed = subprocess.run(
        [str(binary), "client-properties"], env=settings, capture_output=True, text=True, check=True
    )
    properties = dict(line.split("=", 1) for line in printed.stdout.splitlines() if not line.startswith("#"))
    password = properties["sasl.jaas.config"].split('password="')[1].split('"')[0]
    return {
        "security.protocol": properties["security.protocol"],
        "sasl.mechanism": properties["sasl.mechanism"],
        "sasl.username": "admin",
        "sasl.password": password,
    }


@contextmanager
def three_nodes(binary: Path, settings: dict[str, str]) -> Iterator[Cluster]:
    """Run a cluster, and print its logs if the test fails."""
    with Cluster(binary, settings=SETTINGS | settings) as cluster:
        try:
            security.start_cluster(cluster)
            yield cluster
        except Exception:
            for node in cluster.nodes:
                print(f"# the log of node {node.node_id}\n{node.log_tail(300)}", flush=True)
            raise


def start_producer(bootstrap: str, settings: dict[str, Any], topic: str) -> Producer:
    """Start a producer, and wait until it has auto-created its topic and written to each partition."""
    producer = Producer(bootstrap, topic, True)
    producer.settings |= settings
    producer.partitions = PARTITIONS
    producer.rest_s = 0.002
    producer.thread.start()
    eventually(
        "records are acknowledged", lambda: len({index for index, _ in producer.acknowledged.copy()}) == PARTITIONS
    )
    return producer


def stop_and_verify(producer: Producer, bootstrap: str, settings: dict[str, Any]) -> None:
    """Stop a producer, and check that no record is lost and no error reached it."""
    producer.stopping.set()
    producer.thread.join(90)
    expect("no error reaches the producer", producer.errors, [])
    expect("every record is acknowledged", len(producer.acknowledged), producer.sent_count)

    def is_read_back() -> bool:
        return not producer.missing_from(read_all(bootstrap, producer.topic, PARTITIONS, settings))

    # A preferred leader election may be in progress. The new leader's high watermark lags for a moment.
    eventually("acknowledged records are at their offsets", is_read_back)
    print(f"# {len(producer.acknowledged)} records, slowest {max(producer.took_s()) * 1000:.0f} ms", flush=True)


def restart(binary: Path, node: Node, settings: dict[str, str], start_count: int) -> None:
    """Restart a node with more settings, and wait until its replicas are in sync, as in a rolling restart."""
    expect("the exit code", node.stop(), 0)
    node.settings |= settings
    node.spawn()
    await_ready(node, start_count)
    password = admin_settings(binary, {"CHRONIK_CLUSTER_SECRET": SECRET})["sasl.password"]

    def is_in_sync() -> bool:
        with node.connect() as connection:
            expect("authentication", security.authenticate(connection, "admin", password), 0)
            return all(len(one.isr) == 3 for topic in metadata(connection).topics.values() for one in topic)

    eventually(f"node {node.node_id} is in sync", is_in_sync)


def assert_start_fails(node: Node, pattern: str) -> None:
    """Check that a node exits at startup with a matching error."""
    position = node.log_size()
    node.spawn()
    eventually("the node exits", lambda: not node.alive())
    log = node.log_since(position)
    expect(f"{pattern!r} in {log[-400:]!r}", re.search(pattern, log) is not None, True)


@pytest.mark.default(normal="sasl")
@pytest.mark.needs_only("openssl")
def test_cluster_secured_by_one_secret_survives_a_controller_kill(binary: Path) -> None:
    secret = {"CHRONIK_CLUSTER_SECRET": SECRET}
    with three_nodes(binary, secret) as cluster:
        settings = admin_settings(binary, secret)
        running = start_producer(cluster.bootstrap, settings, "secured")
        eventually(
            "the secured state is persisted", lambda: any("secured from now on" in node.log() for node in cluster.nodes)
        )
        leader = cluster.leader()
        leader.kill()
        count = len(running.acknowledged)
        eventually("the producer makes progress", lambda: len(running.acknowledged) > count + 100)
        # A node with the wrong secret exits and names the setting.
        leader.settings["CHRONIK_CLUSTER_SECRET"] = SECRET[::-1]
        assert_start_fails(leader, "CHRONIK_CLUSTER_SECRET differs")
        leader.settings["CHRONIK_CLUSTER_SECRET"] = ""
        # The node detects this itself. If it was killed before it persisted the commit, the others reject it.
        assert_start_fails(leader, "CHRONIK_SECURITY=off|has not authenticated")
        leader.settings |= secret
        leader.spawn()
        await_ready(leader, 2)
        stop_and_verify(running, cluster.bootstrap, settings)
        # Losing the secret, such as a .env file, does not disable security.
        cluster.stop()
        for node in cluster.nodes:
            node.settings["CHRONIK_CLUSTER_SECRET"] = ""
            node.spawn()
        for node in cluster.nodes:
            eventually("the node exits", lambda node=node: not node.alive())  # type: ignore[misc]
            expect("the error names the remedy", "CHRONIK_SECURITY=off" in node.log_tail(), True)
        for node in cluster.nodes:
            node.settings["CHRONIK_SECURITY"] = "off"
            node.spawn()
        eventually("security is disabled", lambda: any("no longer secured" in node.log() for node in cluster.nodes))
        eventually(
            "an unauthenticated client reads every record",
            lambda: not running.missing_from(read_all(cluster.bootstrap, running.topic, PARTITIONS, {})),
        )
        logs = "".join(node.log() for node in cluster.nodes)
        expect("no secret is in the logs", [word for word in (SECRET, settings["sasl.password"]) if word in logs], [])


def test_two_rolling_restarts_secure_a_running_cluster(binary: Path) -> None:
    secret = {"CHRONIK_CLUSTER_SECRET": SECRET}
    with three_nodes(binary, {"CHRONIK_SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512,PLAIN"}) as cluster:
        before = start_producer(cluster.bootstrap, {}, "open")
        for node in cluster.nodes:
            restart(binary, node, secret | {"CHRONIK_SECURITY": "transition"}, 2)
        settings = admin_settings(binary, secret)
        # Applications switch to authentication while the others keep running.
        after = start_producer(cluster.bootstrap, settings, "secured")
        stop_and_verify(before, cluster.bootstrap, settings)
        for node in cluster.nodes:
            restart(binary, node, {"CHRONIK_SECURITY": ""}, 3)
        stop_and_verify(after, cluster.bootstrap, settings)
        for node in cluster.nodes:
            try:
                node.metadata()
            except wire.Closed:
                continue
            raise AssertionError(f"node {node.node_id} serves an unauthenticated client")


def test_certificate_rotation_under_load_causes_no_error(binary: Path, is_long: bool) -> None:
    with (
        security.certificate_authority("server") as directory,
        security.broker(binary, directory, security.tls_settings(directory)) as node,
    ):
        settings = {"security.protocol": "SSL", "ssl.ca.location": str(directory / "ca.pem")}
        running = start_producer(node.bootstrap, settings, "renewed")
        presented, expiries = set[str](), set[float]()

        def replace() -> bool:
            security.certificate(directory, "next")
            # One file at a time, so that the node may see a certificate without its key.
            for part in ("pem", "key"):
                (directory / f"next.{part}").rename(directory / f"server.{part}")
                # A failed handshake fails the test.
                presented.add(ssl.get_server_certificate((node.host, node.port), ca_certs=settings["ssl.ca.location"]))
            expiries.add(
                security.metric(node, 'chronik_tls_certificate_expiry_timestamp_seconds{listener="PLAINTEXT"}')
            )
            return min(len(presented), len(expiries)) > (6 if is_long else 1)

        deadline = time.monotonic() + 300
        while not replace():
            expect("new certificates are presented in time", time.monotonic() < deadline, True)
            time.sleep(1)
        stop_and_verify(running, node.bootstrap, settings)
