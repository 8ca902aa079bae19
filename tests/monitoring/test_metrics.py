"""The HTTP port of a single node: health routes, and metrics as parsed by Prometheus's Python client."""

from __future__ import annotations

import json
import re
import socket
import tempfile
import threading
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import NewTopic
from kafka.errors import KafkaError
from ports import free_port
from prometheus_client.openmetrics.parser import text_string_to_metric_families as parse_openmetrics
from prometheus_client.parser import text_string_to_metric_families as parse_plain

from checks import expect
from cluster import eventually
from daemon import Chronik
from kafka_python_join import resume_join

pytestmark = [pytest.mark.suite("metrics"), pytest.mark.full, pytest.mark.chronik_only]

NAME = re.compile(r"^[a-z][a-z0-9_]*$")
GROUP = 'a "group" \\ of\nlines'
# Metric names that existing Kafka dashboards use.
KAFKA_METRIC_NAMES = [
    "kafka_server_brokertopicmetrics_messagesin_total",
    "kafka_server_brokertopicmetrics_bytesin_total",
    "kafka_server_brokertopicmetrics_bytesout_total",
    "kafka_server_replicamanager_underreplicatedpartitions",
    "kafka_server_replicamanager_partitioncount",
    "kafka_server_replicamanager_leadercount",
    "kafka_controller_kafkacontroller_activecontrollercount",
    "kafka_controller_kafkacontroller_offlinepartitionscount",
    "kafka_network_requestmetrics_requests_total",
    "kafka_log_log_size",
    "kafka_brokers",
    "kafka_topic_partitions",
    "kafka_topic_partition_current_offset",
    "kafka_topic_partition_oldest_offset",
    "kafka_topic_partition_leader",
    "kafka_topic_partition_replicas",
    "kafka_topic_partition_in_sync_replica",
    "kafka_topic_partition_under_replicated_partition",
    "kafka_consumergroup_members",
    "kafka_consumergroup_current_offset",
    "kafka_consumergroup_lag",
    "kafka_consumergroup_lag_sum",
]

Sample = tuple[str, tuple[tuple[str, str], ...]]


class HttpPort:
    """The HTTP port under test."""

    def __init__(self, port: int) -> None:
        self.port = port

    def get(self, path: str, accept: str = "*/*", method: str = "GET") -> tuple[int, str, str]:
        """Return the status, content type and body of a response."""
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.port}{path}", headers={"Accept": accept}, method=method
        )
        try:
            with urllib.request.urlopen(request, timeout=20) as response:
                return response.status, response.headers["Content-Type"], response.read().decode()
        except urllib.error.HTTPError as error:
            return error.code, error.headers["Content-Type"], error.read().decode()

    def samples(self) -> dict[Sample, float]:
        """Return all samples, by name and labels."""
        text = self.get("/metrics")[2]
        return {
            (sample.name, tuple(sorted(sample.labels.items()))): sample.value
            for family in parse_plain(text)
            for sample in family.samples
        }

    def value(self, name: str, **labels: object) -> float | None:
        """Return the value of one sample, or `None` if it is missing."""
        sorted_labels = tuple(sorted((key, str(value)) for key, value in labels.items()))
        return self.samples().get((name, sorted_labels))

    def raw(self, *parts: bytes, pause_s: float = 0.0) -> bytes:
        """Send raw bytes and return the response, which is empty if the connection is reset."""
        with socket.create_connection(("127.0.0.1", self.port), timeout=20) as connection:
            try:
                for part in parts:
                    connection.sendall(part)
                    time.sleep(pause_s)
                received = b""
                while chunk := connection.recv(65536):
                    received += chunk
            except ConnectionError, BrokenPipeError:
                return b""
            return received


def families(text: str) -> Iterator[tuple[str, str, str]]:
    """Yield the name, help and type of each family in Prometheus's text format. TYPE must follow HELP."""
    lines = text.splitlines()
    for at, line in enumerate(lines):
        if line.startswith("# HELP "):
            _, _, name, help_text = line.split(" ", 3)
            kind = lines[at + 1].split(" ")
            expect(f"the line after the help of {name}", kind[:3], ["#", "TYPE", name])
            yield name, help_text, kind[3]


@pytest.fixture(scope="module")
def node(binary: Path) -> Iterator[Chronik]:
    """A node that must survive the tests and shut down gracefully."""
    with tempfile.TemporaryDirectory(prefix="chronik-metrics-") as directory:
        node = Chronik(binary, Path(directory) / "data")
        node.settings = {
            "CHRONIK_HTTP_PORT": str(free_port()),
            "CHRONIK_BIND": "127.0.0.1",
            "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
            "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "5",
        }
        try:
            node.start()
            yield node
            expect("the node is running", node.alive(), True)
            expect("exit code", node.stop(), 0)
        finally:
            node.kill()


@pytest.fixture(scope="module")
def port(node: Chronik) -> HttpPort:
    """The HTTP port of the node."""
    return HttpPort(int(node.settings["CHRONIK_HTTP_PORT"]))


@pytest.fixture(scope="module")
def traffic(node: Chronik) -> None:
    """A topic and a group, so that the node serves all metric families. The group's name needs escaping."""
    create_and_fill(node, "traffic")
    join_and_commit(node, f"{GROUP} of traffic", "traffic").close()


def create_and_fill(node: Chronik, topic: str) -> None:
    """Create a topic with 20 records in partition 0 and 10 in partition 1."""
    admin = KafkaAdminClient(bootstrap_servers=node.bootstrap)
    admin.create_topics([NewTopic(topic, 2, 1)])
    admin.close()
    producer = KafkaProducer(bootstrap_servers=node.bootstrap)
    for i in range(30):
        producer.send(topic, b"value", partition=i % 3 // 2)
    producer.close()


def join_and_commit(node: Chronik, group: str, topic: str) -> KafkaConsumer:
    """Return a member of `group` that has committed offset 5 of partition 0."""
    consumer = KafkaConsumer(
        bootstrap_servers=node.bootstrap, group_id=group, enable_auto_commit=False, auto_offset_reset="earliest"
    )
    consumer.subscribe([topic])

    def has_committed() -> bool:
        polled = consumer.poll(timeout_ms=1000, max_records=1)
        resume_join(consumer)
        if not polled:
            return False
        try:
            consumer.seek(TopicPartition(topic, 0), 5)
            consumer.commit()
        except ValueError, KafkaError:
            # The client joins on a background thread, so the partition may be briefly unassigned again.
            return False
        return True

    eventually("a commit", has_committed)
    return consumer


def test_health_routes_report_live_and_ready(port: HttpPort) -> None:
    status, kind, body = port.get("/health/live")
    expect("live", (status, kind, json.loads(body)), (200, "application/json", {"status": "live"}))
    # A node accepts clients slightly before it reports ready.
    eventually("ready", lambda: port.get("/health/ready")[0] == 200)
    status, _, body = port.get("/health/ready")
    parsed = json.loads(body)
    expect("ready", (status, parsed["status"], parsed["node_id"]), (200, "ready", 1))
    expect("head", port.get("/health/ready", method="HEAD")[::2], (200, ""))
    expect("post", port.get("/health/ready", method="POST")[0], 405)
    expect("missing", port.get("/nothing")[0], 404)


@pytest.mark.default(normal="monitoring")
def test_counters_follow_produced_records(node: Chronik, port: HttpPort) -> None:
    topic = "orders"
    before = port.samples()
    create_and_fill(node, topic)
    after = port.samples()

    def increase(name: str, **labels: str) -> float:
        key = (name, tuple(sorted(labels.items())))
        return after[key] - before.get(key, 0.0)

    messages = "kafka_server_brokertopicmetrics_messagesin_total"
    expect("messages of the topic", increase(messages, topic=topic), 30)
    expect("messages of all topics", increase(messages), 30)
    expect("bytes in", increase("kafka_server_brokertopicmetrics_bytesin_total", topic=topic) > 150, True)
    expect("produce requests", increase("kafka_network_requestmetrics_requests_total", request="Produce") > 0, True)
    offsets = [port.value("kafka_topic_partition_current_offset", topic=topic, partition=p) for p in range(2)]
    expect("end offsets", offsets, [20, 10])
    expect("start", port.value("kafka_topic_partition_oldest_offset", topic=topic, partition=0), 0)
    expect("leader", port.value("kafka_topic_partition_leader", topic=topic, partition=1), 1)
    expect("partitions", port.value("kafka_topic_partitions", topic=topic), 2)
    expect("size", (port.value("kafka_log_log_size", topic=topic, partition=0) or 0) > 0, True)
    count = port.value("chronik_request_duration_seconds_count", request="Produce")
    requests = port.value("kafka_network_requestmetrics_requests_total", request="Produce")
    expect("latencies", count, requests)


def test_lag_follows_committed_offsets(node: Chronik, port: HttpPort) -> None:
    create_and_fill(node, "payments")
    consumer = join_and_commit(node, GROUP, "payments")
    expect("members", port.value("kafka_consumergroup_members", consumergroup=GROUP), 1)
    labels = {"consumergroup": GROUP, "topic": "payments"}
    expect("offset", port.value("kafka_consumergroup_current_offset", partition=0, **labels), 5)
    expect("lag", port.value("kafka_consumergroup_lag", partition=0, **labels), 15)
    lags = [port.value("kafka_consumergroup_lag", partition=p, **labels) or 0 for p in range(2)]
    expect("sum", port.value("kafka_consumergroup_lag_sum", **labels), sum(lags))
    expect("read", (port.value("kafka_server_brokertopicmetrics_bytesout_total", topic="payments") or 0) > 0, True)
    consumer.close()
    expect("members after the consumer leaves", port.value("kafka_consumergroup_members", consumergroup=GROUP), 0)


@pytest.mark.usefixtures("traffic")
def test_prometheus_and_openmetrics_formats_have_the_same_samples(port: HttpPort) -> None:
    status, kind, text = port.get("/metrics")
    expect("plain", (status, kind), (200, "text/plain; version=0.0.4; charset=utf-8"))
    plain = {sample.name for family in parse_plain(text) for sample in family.samples}
    _, kind, text = port.get("/metrics", accept="application/openmetrics-text;version=1.0.0,text/plain;q=0.5")
    expect("openmetrics", kind, "application/openmetrics-text; version=1.0.0; charset=utf-8")
    found = {sample.name for family in parse_openmetrics(text) for sample in family.samples}
    expect("the same samples", found ^ plain, set())
    expect("known names", [name for name in KAFKA_METRIC_NAMES if name not in plain], [])


@pytest.mark.usefixtures("traffic")
def test_every_family_has_a_valid_name_help_and_type(port: HttpPort) -> None:
    parsed = list(families(port.get("/metrics")[2]))
    names = [name for name, _, _ in parsed]
    expect("named once", sorted(set(names)), sorted(names))
    for name, help_text, kind in parsed:
        expect(f"name {name}", bool(NAME.match(name)), True)
        expect(f"help of {name}", help_text.strip() != "" and help_text.endswith("."), True)
        expect(f"_total of {name}", name.endswith("_total"), kind == "counter")
        expect(f"type of {name}", kind in ("counter", "gauge", "histogram"), True)


def test_partitions_beyond_the_series_limit_are_counted_as_omitted(node: Chronik, port: HttpPort) -> None:
    admin = KafkaAdminClient(bootstrap_servers=node.bootstrap)
    admin.create_topics([NewTopic(f"many-{i}", 1000, 1) for i in range(6)], timeout_ms=60_000)
    samples = port.samples()
    leaders = sum(1 for name, _ in samples if name == "kafka_topic_partition_leader")
    expect("series", leaders, 5000)
    omitted = samples[("chronik_metrics_omitted", (("kind", "topic_partition"),))]
    total = samples[("kafka_controller_kafkacontroller_globalpartitioncount", ())]
    expect("omitted partitions", omitted, total - 5000)
    admin.delete_topics([f"many-{i}" for i in range(6)], timeout_ms=60_000)
    admin.close()


@pytest.mark.default(failure="monitoring")
def test_malformed_requests_do_not_stop_the_http_port(port: HttpPort) -> None:
    expect("no HTTP", b" 200 " in port.raw(b"\x00\x01\x02\xff" * 100 + b"\r\n\r\n"), False)
    long = b"GET / HTTP/1.1\r\nX: " + b"a" * 100_000 + b"\r\n\r\n"
    expect("long header", b" 200 " in port.raw(long), False)
    many = b"GET / HTTP/1.1\r\n" + b"".join(b"X-%d: a\r\n" % i for i in range(1000)) + b"\r\n"
    expect("many headers", b" 200 " in port.raw(many), False)
    two = b"GET /health/live HTTP/1.1\r\nHost: a\r\n\r\n"
    expect("one request per connection", port.raw(two + two).count(b"HTTP/1.1 200"), 1)
    expect(
        "a body",
        b" 405 " in port.raw(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9999999999\r\n\r\nabc"),
        True,
    )
    expect("the port still responds", port.get("/health/live")[0], 200)


def test_stalled_connections_are_closed_after_a_timeout(port: HttpPort) -> None:
    began = time.monotonic()
    stalled = [threading.Thread(target=port.raw, args=(b"GET / HT",)) for _ in range(80)]
    for thread in stalled:
        thread.start()
    for thread in stalled:
        thread.join(60)
    expect("a connection is still open", any(thread.is_alive() for thread in stalled), False)
    expect("the connections stay open until the timeout", time.monotonic() - began > 4, True)
    expect("the port still responds", port.get("/health/live")[0], 200)
