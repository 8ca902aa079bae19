"""Clusters that are secured, while they run too, and certificates that are replaced under load.

suite.py --binary target/release/chronik-server [--long] [NAME]
"""

from __future__ import annotations

import argparse
import re
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import report
import security
import wire
from cluster import Cluster, Node, eventually, metadata
from report import expect
from security import SECRET, await_ready

sys.path.insert(0, str(Path(__file__).parent.parent / "cluster"))
from rolling import Producer, read_all

OPTIONS = argparse.Namespace()
SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3"}
PARTITIONS = 3


def admin(binary: Path, settings: dict[str, str]) -> dict[str, Any]:
    """What librdkafka needs to be the administrator, by the words of the program itself."""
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
def three_nodes(settings: dict[str, str]) -> Iterator[Cluster]:
    """A cluster that runs, and whose logs are printed where its case fails."""
    with Cluster(OPTIONS.binary, settings=SETTINGS | settings) as cluster:
        try:
            security.start_cluster(cluster)
            yield cluster
        except Exception:
            for node in cluster.nodes:
                print(f"# the log of node {node.node_id}\n{node.log_tail(300)}", flush=True)
            raise


def producer(bootstrap: str, settings: dict[str, Any], topic: str) -> Producer:
    """A producer that has created its topic and written to each partition."""
    made = Producer(bootstrap, topic, True)
    made.settings |= settings
    made.partitions = PARTITIONS
    made.rest_s = 0.002
    made.thread.start()
    eventually("records are acknowledged", lambda: len({index for index, _ in made.acknowledged.copy()}) == PARTITIONS)
    return made


def finished(made: Producer, bootstrap: str, settings: dict[str, Any]) -> None:
    """End a producer, and check that nothing is lost and no error reached it."""
    made.stopping.set()
    made.thread.join(90)
    expect("no error reaches the producer", made.errors, [])
    expect("every record is acknowledged", len(made.acknowledged), made.sent_count)

    def is_read_back() -> bool:
        return not made.missing_from(read_all(bootstrap, made.topic, PARTITIONS, settings))

    # A preferred leader may take over just now. Its high watermark, where a consumer sees the end, lags for a moment.
    eventually("every acknowledged record is where it was", is_read_back)
    print(f"# {len(made.acknowledged)} records, slowest {max(made.took_s()) * 1000:.0f} ms", flush=True)


def restart(node: Node, settings: dict[str, str], lives: int) -> None:
    """Restart a node with the secret, and wait until its replicas are in sync, as an operator does before the next."""
    expect("the exit code", node.stop(), 0)
    node.settings |= settings
    node.spawn()
    await_ready(node, lives)
    password = admin(OPTIONS.binary, {"CHRONIK_CLUSTER_SECRET": SECRET})["sasl.password"]

    def is_in_sync() -> bool:
        with node.connect() as connection:
            expect("the log-in", security.log_in(connection, "admin", password), 0)
            return all(len(one.isr) == 3 for topic in metadata(connection).topics.values() for one in topic)

    eventually(f"node {node.node_id} is in sync", is_in_sync)


def refuses_to_start(node: Node, pattern: str) -> None:
    """Check that a node ends by itself, and says why."""
    position = node.log_size()
    node.spawn()
    eventually("the node ends", lambda: not node.alive())
    said = node.log_since(position)
    expect(f"{pattern!r} in {said[-400:]!r}", re.search(pattern, said) is not None, True)


def one_secret_secures_a_cluster_that_loses_its_leader() -> None:
    secret = {"CHRONIK_CLUSTER_SECRET": SECRET}
    with three_nodes(secret) as cluster:
        settings = admin(OPTIONS.binary, secret)
        running = producer(cluster.bootstrap, settings, "secured")
        eventually("the metadata notes it", lambda: any("secured from now on" in node.log() for node in cluster.nodes))
        leader = cluster.leader()
        leader.kill()
        count = len(running.acknowledged)
        eventually("it goes on", lambda: len(running.acknowledged) > count + 100)
        # Whoever does not know the secret is told which setting is wrong.
        leader.settings["CHRONIK_CLUSTER_SECRET"] = SECRET[::-1]
        refuses_to_start(leader, "CHRONIK_CLUSTER_SECRET is another")
        leader.settings["CHRONIK_CLUSTER_SECRET"] = ""
        # It says so itself, or the others do, where it was killed before its disk knew of the commit.
        refuses_to_start(leader, "CHRONIK_SECURITY=off|has not proved that it belongs")
        leader.settings |= secret
        leader.spawn()
        await_ready(leader, 2)
        finished(running, cluster.bootstrap, settings)
        # A lost .env opens nothing.
        cluster.stop()
        for node in cluster.nodes:
            node.settings["CHRONIK_CLUSTER_SECRET"] = ""
            node.spawn()
        for node in cluster.nodes:
            eventually("the node ends", lambda node=node: not node.alive())  # type: ignore[misc]
            expect("it says how to go on", "CHRONIK_SECURITY=off" in node.log_tail(), True)
        for node in cluster.nodes:
            node.settings["CHRONIK_SECURITY"] = "off"
            node.spawn()
        eventually("it is opened", lambda: any("not secured any more" in node.log() for node in cluster.nodes))
        eventually(
            "a stranger reads every record",
            lambda: not running.missing_from(read_all(cluster.bootstrap, running.topic, PARTITIONS, {})),
        )
        logs = "".join(node.log() for node in cluster.nodes)
        expect("no secret is in the logs", [word for word in (SECRET, settings["sasl.password"]) if word in logs], [])


def two_rolling_restarts_secure_a_cluster_that_runs() -> None:
    secret = {"CHRONIK_CLUSTER_SECRET": SECRET}
    with three_nodes({"CHRONIK_SASL_ENABLED_MECHANISMS": "SCRAM-SHA-512,PLAIN"}) as cluster:
        before = producer(cluster.bootstrap, {}, "open")
        for node in cluster.nodes:
            restart(node, secret | {"CHRONIK_SECURITY": "transition"}, 2)
        settings = admin(OPTIONS.binary, secret)
        # Applications learn to log in while those that have not go on.
        after = producer(cluster.bootstrap, settings, "secured")
        finished(before, cluster.bootstrap, settings)
        for node in cluster.nodes:
            restart(node, {"CHRONIK_SECURITY": ""}, 3)
        finished(after, cluster.bootstrap, settings)
        for node in cluster.nodes:
            try:
                node.metadata()
            except wire.Closed:
                continue
            raise AssertionError(f"node {node.node_id} serves a client that has not logged in")


def certificates_are_replaced_every_second_under_load() -> None:
    with (
        security.authority("server") as directory,
        security.broker(OPTIONS.binary, directory, security.tls_settings(directory)) as node,
    ):
        settings = {"security.protocol": "SSL", "ssl.ca.location": str(directory / "ca.pem")}
        running = producer(node.bootstrap, settings, "renewed")
        shown, expiries = set[str](), set[float]()

        def replace() -> bool:
            security.certificate(directory, "next")
            # Not together: the node may find the one without the other.
            for part in ("pem", "key"):
                (directory / f"next.{part}").rename(directory / f"server.{part}")
                # A handshake that fails is the end of the case.
                shown.add(ssl.get_server_certificate((node.host, node.port), ca_certs=settings["ssl.ca.location"]))
            expiries.add(
                security.metric(node, 'chronik_tls_certificate_expiry_timestamp_seconds{listener="PLAINTEXT"}')
            )
            return min(len(shown), len(expiries)) > (6 if OPTIONS.long else 1)

        deadline = time.monotonic() + 300
        while not replace():
            expect("new certificates are shown in time", time.monotonic() < deadline, True)
            time.sleep(1)
        finished(running, node.bootstrap, settings)


def main() -> int:
    """Run the cases whose name contains a word."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--long", action="store_true", help="replace certificates for a minute")
    parser.add_argument("name", nargs="?", default="")
    parser.parse_args(namespace=OPTIONS)
    cases = [
        one_secret_secures_a_cluster_that_loses_its_leader,
        two_rolling_restarts_secure_a_cluster_that_runs,
        certificates_are_replaced_every_second_under_load,
    ]
    return report.run([(case.__name__.replace("_", " "), case) for case in cases], OPTIONS.name, 3)


if __name__ == "__main__":
    sys.exit(main())
