"""The commands that need several nodes, against three of Chronik or of Apache Kafka.

clusters.py chronik|kafka --binary target/debug/chronik-server --libs .cache/kafka/libs
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import urllib.request
from functools import partial
from pathlib import Path
from typing import Any

from ports import free_port
from tool import PATIENT, Tool, rows

import report
from cluster import Cluster, eventually
from kafka_cluster import KafkaCluster
from report import Case, expect

# Kafka's throttle lets the first answers through, of 1 MB each.
MEGABYTES = 12


def console_shows(tool: Tool) -> None:
    """The console of the tool shows a cluster that it is no part of."""
    port = free_port()
    command = [str(tool.path), "console", "--port", str(port)]
    console = subprocess.Popen(command, env=tool.environment, stderr=subprocess.PIPE)
    try:
        assert console.stderr is not None
        expect("where it is", f"http://localhost:{port}" in console.stderr.readline().decode(), True)

        def are_ready() -> bool:
            with urllib.request.urlopen(f"http://localhost:{port}/api/v1/overview", timeout=30) as answer:
                overview = json.load(answer)["overview"]
            expect("nodes", [node["state"] for node in overview["nodes"]], ["ready"] * 3)
            return True

        # A node that answers late is shown as silent.
        eventually("the console shows all nodes", are_ready)
    finally:
        console.terminate()
        console.wait()


def moves(tool: Tool) -> None:
    """A partition gets a second replica under Kafka's throttle, is listed on its way, and stays where it was."""

    def replicas() -> Any:
        return tool.json("topic", "describe", "slow")["topics"][0]["partitions"][0]["replicas"]

    tool.text("topic", "create", "slow", "-p", "1", "-r", "1", "follower.replication.throttled.replicas=*", *PATIENT)
    for node in "123":
        tool.text("config", "set", "follower.replication.throttled.rate=1000", "--node", node, "--yes", *PATIENT)
    tool.text("produce", "slow", *PATIENT, given=(b"x" * 99_999 + b"\n") * 10 * MEGABYTES)
    (origin,) = replicas()
    tool.text("topic", "alter", "slow", "replicas=2", "--yes")

    def is_listed() -> bool:
        found = tool.json("move", "list")
        expect("what moves", [(it["topic"], it["partition"], it["removing"]) for it in found], [("slow", 0, [])])
        (added,), left = found[0]["adding"], found[0]["bytes_left"] or 0
        expect(f"where to, and {left} bytes left", (found[0]["to"], left > 1_000_000), ([origin, added], True))
        table = rows(tool.text("move", "list"))
        expect("the table", [row[:5] for row in table], [["slow", "0", f"{origin},{added}", str(added), "-"]])
        return True

    eventually("the move is listed", is_listed)
    tool.text("move", "cancel", "slow", "--yes")
    eventually("it stays", lambda: (tool.json("move", "list"), replicas()) == ([], [origin]))


def removal(is_kafka: bool, tool: Tool) -> None:
    """Kafka cannot hand a node's partitions over by itself, and Chronik keeps a node that three replicas need."""
    tool.text("topic", "create", "wide", "-p", "1", "-r", "3", *PATIENT)
    words = "only Chronik" if is_kafka else "nodes would remain"

    def is_refused() -> bool:
        told = tool.refusal("node", "remove", "3", "--dry-run")
        expect(told, words in told, True)
        return True

    eventually("the reason is told", is_refused)


def main() -> int:
    """Run the cases over one cluster."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("broker", choices=["chronik", "kafka"])
    parser.add_argument("--binary", type=Path, required=True, help="the chronik-server that has the tool")
    parser.add_argument("--libs", type=Path, required=True, help="directory of Kafka's jars")
    options = parser.parse_args()
    is_kafka = options.broker == "kafka"
    with KafkaCluster(options.libs) if is_kafka else Cluster(options.binary) as cluster:
        cluster.start()
        tool = Tool(options.binary, cluster.bootstrap)
        eventually("all nodes are there", lambda: len(tool.json("node", "list")) == 3)
        cases: list[tuple[str, Case]] = [
            ("cli-console", partial(console_shows, tool)),
            ("cli-moves", partial(moves, tool)),
            ("cli-removal", partial(removal, is_kafka, tool)),
        ]
        return report.run(cases, "")


if __name__ == "__main__":
    sys.exit(main())
