"""Clients push their metrics (KIP-714), and the node serves them at /metrics/clients."""

from __future__ import annotations

import re
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import confluent_kafka
import pytest

import kafka_tools
import wire
from checks import expect
from cluster import create_topics, eventually
from daemon import Chronik
from prerequisites import program
from schema_codec import Message, Schemas, error_codes
from security import broker, page

pytestmark = [
    pytest.mark.suite("security", processes=3),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

CLIENT_METRICS = "org.apache.kafka.tools.ClientMetricsCommand"
ROUTE = "/metrics/clients"
INVALID_RECORD, TELEMETRY_TOO_LARGE = 87, 118


@pytest.fixture
def node(binary: Path, tmp_path: Path) -> Iterator[Chronik]:
    settings = {"CHRONIK_TELEMETRY_MAX_BYTES": "200000", "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "0"}
    with broker(binary, tmp_path, settings) as started:
        with wire.Connection(started.bootstrap) as connection:
            create_topics(connection, {"orders": (1, 1)})
        yield started


def subscribe_all(schemas: Schemas, node: Chronik) -> None:
    configs = [{"Name": "metrics", "Value": "*"}, {"Name": "interval.ms", "Value": "300"}]
    request = {"Resources": [{"ResourceType": 16, "ResourceName": "all", "Configs": configs}]}
    expect("errors", error_codes(schemas.call(node.bootstrap, "IncrementalAlterConfigs", 1, request)), set())


@pytest.mark.default(normal="client-telemetry")
def test_metrics_of_librdkafka_are_served_until_it_is_gone(node: Chronik) -> None:
    subscribe_all(Schemas(), node)
    consumer = confluent_kafka.Consumer(
        {"bootstrap.servers": node.bootstrap, "client.id": "app", "group.id": "readers"}
    )
    consumer.subscribe(["orders"])
    sample = r'^org_apache_kafka_consumer_coordinator_assigned_partitions\{client_id="app",.*group_id="readers".*\} 1$'

    def is_pushed() -> bool:
        consumer.poll(0.1)
        assert re.search(sample, text := page(node, ROUTE), re.MULTILINE), text
        return True

    try:
        eventually("the consumer's metrics", is_pushed, 30)
    finally:
        consumer.close()
    eventually("the metrics expire", lambda: page(node, ROUTE) == "")


@pytest.mark.default(failure="client-telemetry")
def test_invalid_pushes_get_kafkas_errors_and_a_scrape_needs_the_token(node: Chronik) -> None:
    subscribe_all(schemas := Schemas(), node)
    with wire.Connection(node.bootstrap) as connection:
        for payload, code in ((b"\xff" * 9, INVALID_RECORD), (bytes(200_001), TELEMETRY_TOO_LARGE), (None, 0)):
            client = schemas.exchange(connection, "GetTelemetrySubscriptions", 0, {})
            push: Message = {name: client[name] for name in ("ClientInstanceId", "SubscriptionId")}
            response = schemas.exchange(connection, "PushTelemetry", 0, push | {"Metrics": payload})
            expect("error of PushTelemetry", response["ErrorCode"], code)
    expect("the scrape", page(node, ROUTE), "")
    url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}{ROUTE}"
    with pytest.raises(urllib.error.HTTPError, match="401"):
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60)


@pytest.mark.heavy
@pytest.mark.needs("prometheus")
def test_kafkas_tools_manage_a_subscription_that_java_follows(node: Chronik, kafka_libs: Path) -> None:
    def run(main: str, *arguments: str, code: int = 0) -> str:
        return kafka_tools.run(kafka_libs, main, node.bootstrap, *arguments, code=code)

    entity, java = ("--entity-type", "client-metrics", "--entity-name", "java"), ("--name", "java")
    match = ("--match", "client_software_name=apache-kafka-java")
    run(CLIENT_METRICS, "--alter", *java, "--metrics", "org.apache.kafka.producer.record", "--interval", "500", *match)
    assert "between 100 and 3600000" in run(CLIENT_METRICS, "--alter", *java, "--interval", "5", code=1)
    expect("subscriptions", run(CLIENT_METRICS, "--list").split(), ["java"])
    assert "interval.ms=500" in run(CLIENT_METRICS, "--describe", *java)
    assert "metrics=org.apache.kafka.producer.record" in run(kafka_tools.CONFIGS, "--describe", *entity)

    arguments = ("--bootstrap-server", node.bootstrap, "--topic", "orders", "--throughput", "10")
    command = kafka_tools.command(kafka_libs, kafka_tools.VERIFIABLE_PRODUCER, *arguments)
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as producer:
        try:
            total = r"org_apache_kafka_producer_record_send_total\{.*\} [1-9]"
            eventually("the subscribed metrics", lambda: re.search(total, page(node, ROUTE)))
            assert "producer_topic" not in page(node, ROUTE)
            run(kafka_tools.CONFIGS, "--alter", *entity, "--add-config", "metrics=*")
            eventually("all metrics", lambda: 'topic="orders"' in page(node, ROUTE))
            # Exit code 3 is for advice on style, such as missing help texts.
            promtool = [program("promtool", "prometheus"), "check", "metrics"]
            checked = subprocess.run(promtool, input=page(node, ROUTE), capture_output=True, text=True, check=False)
            assert checked.returncode in {0, 3}, checked.stderr
            run(CLIENT_METRICS, "--delete", *java)
            expect("subscriptions", run(CLIENT_METRICS, "--list").split(), [])
            eventually("the pushes end", lambda: page(node, ROUTE) == "")
            assert producer.poll() is None
        finally:
            producer.kill()
