"""Verifies the Grafana dashboard and the alert rules against a three-node cluster and a real Prometheus server."""

from __future__ import annotations

import json
import re
import subprocess
import tempfile
import urllib.parse
import urllib.request
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from ports import free_port, free_ports
from registry_port import RegistryPort

from checks import expect
from cluster import Cluster, Node, eventually
from prerequisites import program
from scene import Scene

pytestmark = [
    pytest.mark.suite("monitoring"),
    pytest.mark.full,
    pytest.mark.needs("prometheus"),
    pytest.mark.chronik_only,
]

DOCS = Path(__file__).parents[2] / "docs"
DASHBOARD, ALERTS = DOCS / "monitoring/grafana.json", DOCS / "monitoring/alerts.yml"
MANUAL = DOCS / "monitoring.md"
NAME = re.compile(r"\b(?:kafka|chronik|process)_[a-z0-9_]+")
# promtool objects to these names, but other exporters use them and existing dashboards expect them.
KNOWN_WARNINGS = (
    "kafka_consumergroup_lag_sum",
    "kafka_consumergroup_current_offset_sum",
    "chronik_log_count",
    "kafka_server_socketservermetrics_connection_count",
    "kafka_server_socket_server_metrics_connection_count",
    "kafka_controller_kafkacontroller_activecontrollercount",
)


class Prometheus:
    """A Prometheus server that scrapes the given ports every second, and is otherwise configured as in the manual."""

    def __init__(self, directory: Path, ports: list[int]) -> None:
        self.port = free_port()
        rules = directory / "alerts.yml"
        # Shorten each `for` duration, so that only the alert's condition is tested.
        rules.write_text(re.sub(r"for: \w+", "for: 1s", ALERTS.read_text()))
        targets = ", ".join(f"'127.0.0.1:{port}'" for port in ports)
        config = directory / "prometheus.yml"
        (example,) = re.findall(r"```yaml\n(.*?)```", MANUAL.read_text(), re.S)
        adapted, count = re.subn(r"targets: \[.*\]", f"targets: [{targets}]", example.replace("15s", "1s"))
        expect("lists of targets in the manual", count, 1)
        config.write_text(adapted)
        self.log = (directory / "prometheus.log").open("wb")
        self.process = subprocess.Popen(
            [
                program("prometheus"),
                f"--config.file={config}",
                f"--storage.tsdb.path={directory / 'data'}",
                f"--web.listen-address=127.0.0.1:{self.port}",
            ],
            stdout=self.log,
            stderr=self.log,
        )

    def get(self, path: str, **parameters: str) -> Any:
        """Return the data of an API response."""
        url = f"http://127.0.0.1:{self.port}/api/v1/{path}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(url, timeout=30) as response:
            return json.load(response)["data"]

    def query(self, expression: str) -> list[Any]:
        """Return the current result of an expression."""
        return list(self.get("query", query=expression)["result"])

    def stop(self) -> None:
        """Stop the server."""
        self.process.terminate()
        self.process.wait(timeout=60)
        self.log.close()


@pytest.fixture(scope="module")
def cluster(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes with HTTP ports, remote storage, a schema registry and a table, under the demo workload."""
    bucket = tmp_path_factory.mktemp("bucket")
    with Cluster(binary) as cluster:
        for node, port in zip(cluster.nodes, free_ports(3), strict=True):
            node.settings |= {"CHRONIK_HTTP_PORT": str(port), "CHRONIK_HTTP_BIND": "127.0.0.1"}
            node.settings["CHRONIK_REMOTE_STORAGE_URL"] = bucket.as_uri()
            node.settings["CHRONIK_SCHEMA_REGISTRY_PORT"] = str(free_port())
            node.settings["CHRONIK_AUDIT_LOG"] = "stdout"
        cluster.start()
        with RegistryPort(cluster.nodes[0]) as registry:
            eventually("a schema is registered", lambda: registry.register("orders-value").status == 200)
        create = [str(binary), "topic", "create", "table", "--config", "iceberg.mode=text", "-b", cluster.bootstrap]
        eventually("a table is created", lambda: subprocess.run(create, check=False).returncode == 0)
        with Scene(cluster.bootstrap):
            yield cluster


@pytest.fixture(scope="module")
def prometheus(cluster: Cluster) -> Iterator[Prometheus]:
    """A Prometheus server that scrapes the cluster."""
    with tempfile.TemporaryDirectory() as directory:
        server = Prometheus(Path(directory), [int(node.settings["CHRONIK_HTTP_PORT"]) for node in cluster.nodes])
        try:
            yield server
        finally:
            server.stop()


def scrape(node: Node) -> bytes:
    """Return the metrics of a node."""
    url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/metrics"
    with urllib.request.urlopen(url, timeout=30) as response:
        return bytes(response.read())


def test_promtool_accepts_the_metrics(cluster: Cluster) -> None:
    command = [program("promtool", "prometheus"), "check", "metrics"]
    checked = subprocess.run(command, input=scrape(cluster.nodes[0]), capture_output=True, check=False)
    warnings = (checked.stdout + checked.stderr).decode().splitlines()
    new = [line for line in warnings if line and line.split(" ")[0] not in KNOWN_WARNINGS]
    expect("new promtool warnings", new, [])


def test_every_metric_in_the_dashboard_alerts_and_manual_is_served(cluster: Cluster) -> None:

    def are_served() -> bool:
        served = set(NAME.findall("\n".join(scrape(node).decode() for node in cluster.nodes)))
        for page in (DASHBOARD, ALERTS, MANUAL, DOCS / "metrics.md", DOCS / "troubleshooting.md"):
            # The manual also mentions prefixes, the program kafka_exporter, and the columns of tables.
            named = {it for it in NAME.findall(page.read_text()) if not it.endswith("_")}
            named -= {"kafka_exporter", "kafka_error", "kafka_value"}
            # test_link_alerts.py covers the metrics that only a cluster with a link has.
            named = {it for it in named if not it.startswith("chronik_link_")}
            # This appears with the first request that lacks an ACL, and this cluster has no ACLs.
            named -= {"chronik_authorization_would_deny_total"}
            # Only a node in a limited cgroup has these.
            named -= {"chronik_memory_limit_bytes", "chronik_threads_limit"}
            expect(f"metrics in {page.name} that no node serves", sorted(named - served), [])
        return True

    # The workload's consumer may not have joined its group yet.
    eventually("all names are served", are_served)


def test_alert_rules_are_valid_and_link_to_the_manual() -> None:
    subprocess.run(
        [program("promtool", "prometheus"), "check", "rules", str(ALERTS)], check=True, stdout=subprocess.DEVNULL
    )
    manual = (DOCS / "troubleshooting.md").read_text()
    anchors = set(re.findall(r'<a id="([a-z-]+)">', manual))
    named = re.findall(r"alert: (\w+)|troubleshooting\.md#([a-z-]+)", ALERTS.read_text())
    alerts, linked = [alert for alert, _ in named if alert], [anchor for _, anchor in named if anchor]
    expect("links and missing anchors", (len(alerts), set(linked) - anchors), (len(linked), set()))
    expect("alerts that the manual does not name", [alert for alert in alerts if f"`{alert}`" not in manual], [])


def test_every_dashboard_panel_has_data(prometheus: Prometheus) -> None:
    """The dashboard's variables are set to match all topics and groups."""
    dashboard = json.loads(DASHBOARD.read_text())
    queries = {
        f"{panel['title']} {target['refId']}": target["expr"]
        for top in dashboard["panels"]
        # A collapsed row contains its panels.
        for panel in (top, *top.get("panels", []))
        for target in panel.get("targets", [])
    }
    for variable in ("job", "topic", "group"):
        queries = {name: query.replace(f"${variable}", ".*") for name, query in queries.items()}
    queries = {
        name: query.replace("$__rate_interval", "10s").replace("[6h]", "[10s]") for name, query in queries.items()
    }
    empty = set(queries)

    def all_have_data() -> bool:
        empty.difference_update([name for name in empty if prometheus.query(queries[name])])
        return not empty

    try:
        eventually("data", all_have_data)
    except AssertionError:
        expect("panels without data", sorted(empty), [])


def test_every_dashboard_variable_has_values(prometheus: Prometheus) -> None:
    """Also checks that "All" matches everything, even while a variable has no values yet."""
    variables = [it for it in json.loads(DASHBOARD.read_text())["templating"]["list"] if it["type"] == "query"]
    expect("All", [(it["includeAll"], it["allValue"]) for it in variables], [(True, ".*")] * 3)
    for variable in variables:
        ((name, label),) = re.findall(r"label_values\((\w+), (\w+)\)", variable["query"]["query"])
        eventually(f"values of {label}", partial(prometheus.query, f'{name}{{{label}!=""}}'))


def test_every_node_matches_the_selectors_of_strimzis_dashboards(prometheus: Prometheus) -> None:
    labels = 'namespace!="",strimzi_io_cluster="chronik",strimzi_io_name="chronik-kafka"'
    series = f'kafka_server_replicamanager_leadercount{{{labels},kubernetes_pod_name=~"chronik-.*"}}'
    eventually("three brokers", partial(prometheus.query, f"count(sum by (kubernetes_pod_name) ({series})) == 3"))


def test_group_and_client_metrics_have_plausible_values(prometheus: Prometheus) -> None:
    """Covers the lag of an empty group, the cluster-wide `instance` label, rebalances, clients and idle threads."""
    for query in (
        'sum(kafka_consumergroup_lag{consumergroup="billing"}) > 0',
        'chronik_consumergroup_uncommitted_records{consumergroup="billing"} > 0',
        'count(kafka_topic_partition_leader{topic="clicks", instance="chronik"}) == 12',
        'chronik_consumergroup_rebalances_total{cause="joined"} > 0',
        'chronik_clients{software="confluent-kafka-python"} > 0',
        "0 < kafka_network_socketserver_networkprocessoravgidle_percent < 1",
        "kafka_server_raftmetrics_log_end_offset > 0",
    ):
        eventually(query, partial(prometheus.query, query))


@pytest.mark.default(failure="monitoring")
def test_alerts_fire_only_after_a_node_is_killed(cluster: Cluster, prometheus: Prometheus) -> None:

    def firing() -> set[str]:
        alerts = prometheus.get("alerts")["alerts"]
        return {alert["labels"]["alertname"] for alert in alerts if alert["state"] == "firing"}

    # The workload has a stopped group, and the disk alerts and the latency alert depend on the test machine.
    eventually("no alert fires", lambda: firing() <= {"GroupStuck", "DiskLow", "DiskFullInADay", "ProduceSlow"})
    cluster.nodes[2].kill()
    try:
        eventually("NodeAway fires", lambda: {"NodeAway", "UnderReplicated"} <= firing())
    finally:
        cluster.nodes[2].start()
