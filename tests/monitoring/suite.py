"""The board and the alerts, held against what three nodes serve and what a real Prometheus makes of it.

suite.py --binary target/debug/chronik-server
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
import urllib.parse
import urllib.request
from functools import partial
from pathlib import Path
from typing import Any

from ports import free_port, free_ports

from cluster import Cluster, eventually
from report import expect, run
from scene import Scene

DOCS = Path(__file__).parents[2] / "docs"
BOARD, ALERTS = DOCS / "monitoring/grafana.json", DOCS / "monitoring/alerts.yml"
MANUAL = DOCS / "monitoring.md"
NAME = re.compile(r"\b(?:kafka|chronik|process)_[a-z0-9_]+")
# What promtool objects to, and other exporters have too: dashboards know these names.
KNOWN_COMPLAINTS = (
    "kafka_consumergroup_lag_sum",
    "kafka_consumergroup_current_offset_sum",
    "chronik_log_count",
    "kafka_server_socketservermetrics_connection_count",
    "kafka_server_socket_server_metrics_connection_count",
    "kafka_controller_kafkacontroller_activecontrollercount",
)


class Prometheus:
    """A server of its own that scrapes some ports every second, and is otherwise set up as the manual says."""

    def __init__(self, directory: Path, ports: list[int]) -> None:
        self.port = free_port()
        rules = directory / "alerts.yml"
        # An alert that waits five minutes for its condition is tested by its condition.
        rules.write_text(re.sub(r"for: \w+", "for: 1s", ALERTS.read_text()))
        targets = ", ".join(f"'127.0.0.1:{port}'" for port in ports)
        config = directory / "prometheus.yml"
        (shown,) = re.findall(r"```yaml\n(.*?)```", MANUAL.read_text(), re.S)
        own, count = re.subn(r"targets: \[.*\]", f"targets: [{targets}]", shown.replace("15s", "1s"))
        expect("lists of targets in the manual", count, 1)
        config.write_text(own)
        self.log = (directory / "prometheus.log").open("wb")
        self.process = subprocess.Popen(
            [
                "prometheus",
                f"--config.file={config}",
                f"--storage.tsdb.path={directory / 'data'}",
                f"--web.listen-address=127.0.0.1:{self.port}",
            ],
            stdout=self.log,
            stderr=self.log,
        )

    def ask(self, path: str, **parameters: str) -> Any:
        """An answer of its API."""
        url = f"http://127.0.0.1:{self.port}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url, timeout=30) as answer:
            return json.load(answer)["data"]

    def query(self, expression: str) -> list[Any]:
        """The series that an expression gives now."""
        return list(self.ask("query", query=expression)["result"])

    def stop(self) -> None:
        """End it."""
        self.process.terminate()
        self.process.wait(timeout=60)
        self.log.close()


class Suite:
    """What is tested."""

    def __init__(self, cluster: Cluster, ports: list[int], prometheus: Prometheus) -> None:
        self.cluster = cluster
        self.ports = ports
        self.prometheus = prometheus

    def scrape(self) -> str:
        """What all nodes serve."""
        texts = []
        for port in self.ports:
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=30) as answer:
                texts.append(answer.read().decode())
        return "\n".join(texts)

    def metrics_are_well_formed(self) -> None:
        """`promtool check metrics` has nothing new to say."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.ports[0]}/metrics", timeout=30) as answer:
            text = answer.read()
        checked = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, check=False)
        complaints = (checked.stdout + checked.stderr).decode().splitlines()
        new = [line for line in complaints if line and line.split(" ")[0] not in KNOWN_COMPLAINTS]
        expect("complaints", new, [])

    def every_name_is_served(self) -> None:
        """Board, alerts and manual name nothing that no node tells."""

        def are_served() -> bool:
            served = set(NAME.findall(self.scrape()))
            for page in (BOARD, ALERTS, MANUAL, DOCS / "troubleshooting.md"):
                # The manual also has prefixes, and the name of a program.
                named = {it for it in NAME.findall(page.read_text()) if not it.endswith("_")} - {"kafka_exporter"}
                expect(f"names of {page.name} that nobody serves", sorted(named - served), [])
            return True

        # The scene's consumer may not have joined its group yet.
        eventually("all names are served", are_served)

    def alerts_are_explained(self) -> None:
        """Prometheus takes the rules, and each leads to a paragraph."""
        subprocess.run(["promtool", "check", "rules", str(ALERTS)], check=True, stdout=subprocess.DEVNULL)
        manual = (DOCS / "troubleshooting.md").read_text()
        anchors = set(re.findall(r'<a id="([a-z-]+)">', manual))
        named = re.findall(r"alert: (\w+)|troubleshooting\.md#([a-z-]+)", ALERTS.read_text())
        alerts, linked = [alert for alert, _ in named if alert], [anchor for _, anchor in named if anchor]
        expect("paragraphs", (len(alerts), set(linked) - anchors), (len(linked), set()))
        expect("alerts that the manual does not name", [alert for alert in alerts if f"`{alert}`" not in manual], [])

    def every_panel_has_data(self) -> None:
        """Each query of the board gives something, for all topics and groups."""
        board = json.loads(BOARD.read_text())
        queries = {
            f"{panel['title']} {target['refId']}": target["expr"]
            for panel in board["panels"]
            for target in panel.get("targets", [])
        }
        for variable in ("job", "topic", "group"):
            queries = {name: query.replace(f"${variable}", ".*") for name, query in queries.items()}
        queries = {
            name: query.replace("$__rate_interval", "10s").replace("[6h]", "[10s]") for name, query in queries.items()
        }
        empty = set(queries)

        def all_have_data() -> bool:
            empty.difference_update([name for name in empty if self.prometheus.query(queries[name])])
            return not empty

        try:
            eventually("data", all_have_data)
        except AssertionError:
            expect("panels without data", sorted(empty), [])

    def variables_have_values(self) -> None:
        """Each variable of the board has values, and "All" matches everything while it has none."""
        variables = [it for it in json.loads(BOARD.read_text())["templating"]["list"] if it["type"] == "query"]
        expect("All", [(it["includeAll"], it["allValue"]) for it in variables], [(True, ".*")] * 3)
        for variable in variables:
            ((name, label),) = re.findall(r"label_values\((\w+), (\w+)\)", variable["query"]["query"])
            eventually(f"values of {label}", partial(self.prometheus.query, f'{name}{{{label}!=""}}'))

    def groups_and_clients_are_told(self) -> None:
        """Lag of a group without members, one instance for the cluster; rebalances, libraries and idle threads."""
        for query in (
            'sum(kafka_consumergroup_lag{consumergroup="billing"}) > 0',
            'chronik_consumergroup_uncommitted_records{consumergroup="billing"} > 0',
            'count(kafka_topic_partition_leader{topic="clicks", instance="chronik"}) == 12',
            'chronik_consumergroup_rebalances_total{cause="joined"} > 0',
            'chronik_clients{software="confluent-kafka-python"} > 0',
            "0 < kafka_network_socketserver_networkprocessoravgidle_percent < 1",
            "kafka_server_raftmetrics_log_end_offset > 0",
        ):
            eventually(query, partial(self.prometheus.query, query))

    def alerts_fire(self) -> None:
        """None while all is well; and that of a node when it is killed."""

        def firing() -> set[str]:
            alerts = self.prometheus.ask("alerts")["alerts"]
            return {alert["labels"]["alertname"] for alert in alerts if alert["state"] == "firing"}

        # The group that has stopped is stuck; the disk of this machine is as it is.
        eventually("no alert fires", lambda: firing() <= {"GroupStuck", "DiskLow", "DiskFullInADay", "ProduceSlow"})
        self.cluster.nodes[2].kill()
        eventually("NodeAway fires", lambda: {"NodeAway", "UnderReplicated"} <= firing())


def main() -> int:
    """Run the cases over one cluster."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--binary", type=Path, required=True)
    arguments = parser.parse_args()
    with Cluster(arguments.binary.resolve()) as cluster, tempfile.TemporaryDirectory() as directory:
        ports = free_ports(3)
        for node, port in zip(cluster.nodes, ports, strict=True):
            node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_HTTP_BIND": "127.0.0.1"}
        cluster.start()
        with Scene(cluster.bootstrap):
            prometheus = Prometheus(Path(directory), ports)
            try:
                suite = Suite(cluster, ports, prometheus)
                return run(
                    [
                        ("metrics are well formed", suite.metrics_are_well_formed),
                        ("every name is served", suite.every_name_is_served),
                        ("alerts are explained", suite.alerts_are_explained),
                        ("every panel has data", suite.every_panel_has_data),
                        ("variables have values", suite.variables_have_values),
                        ("groups and clients are told", suite.groups_and_clients_are_told),
                        ("alerts fire", suite.alerts_fire),
                    ]
                )
            finally:
                prometheus.stop()


if __name__ == "__main__":
    sys.exit(main())
