"""Every command and console route that writes records uses the producers' partition and encoding, or warns."""

from __future__ import annotations

import base64
import json
import subprocess
import threading
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from cli_tool import Tool, make_topic
from confluent_kafka import Producer
from kafka import KafkaProducer
from ports import free_port

from cluster import eventually
from daemon import Chronik
from security import METRICS_TOKEN, PASSWORD, broker, java_sasl_properties, metric

pytestmark = [pytest.mark.suite("cli-writes"), pytest.mark.full, pytest.mark.chronik_only]

KEYS = [f"c-{number}" for number in range(12)]
ORDER = '{"id": 1}'
SCHEMAS = {
    "avro": '{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "int"}]}',
    "protobuf": 'syntax = "proto3"; message Order { int32 id = 1; }',
    "json": '{"type": "object"}',
}
# The prefix of each framework's headers, and whether its partition is a binary number.
LETTER_HEADERS = {
    "__dlq.errors.": False,
    "__connect.errors.": False,
    "__streams.errors.": False,
    "kafka_dlt-original-": True,
    "kafka_original-": True,
    "x-original-": True,
}
Record = dict[str, Any]


@dataclass
class Site:
    """A secured node, with its tools and two independent clients."""

    tool: Tool
    bootstrap: str
    http_port: int
    properties: Path
    node: Chronik

    def topic(self, partition_count: int = 6) -> str:
        return make_topic(self.tool, "writes", "-p", str(partition_count))

    def librdkafka(self, topic: str, records: list[Record]) -> None:
        """Write records with confluent-kafka's defaults."""
        settings = {"bootstrap.servers": self.bootstrap, "security.protocol": "SASL_PLAINTEXT"}
        producer = Producer(
            settings | {"sasl.mechanism": "SCRAM-SHA-256", "sasl.username": "admin", "sasl.password": PASSWORD}
        )
        for record in records:
            producer.produce(topic, **record)
        assert producer.flush(60) == 0

    def filled(self, partitioner: str, keys: list[str] = KEYS, partition_count: int = 6) -> str:
        """Create a topic, and write each key with the client whose default is `partitioner`."""
        topic = self.topic(partition_count)
        if partitioner == "crc32":
            self.librdkafka(topic, [{"key": key, "value": "first"} for key in keys])
            return topic
        producer = KafkaProducer(
            bootstrap_servers=self.bootstrap,
            security_protocol="SASL_PLAINTEXT",
            sasl_mechanism="SCRAM-SHA-256",
            sasl_plain_username="admin",
            sasl_plain_password=PASSWORD,
        )
        for sent in [producer.send(topic, b"first", key.encode()) for key in keys]:
            sent.get(60)
        producer.close()
        return topic

    def with_subject(self, kind: str, part: str = "value") -> str:
        topic = self.topic(1)
        command = ("schema", "create", f"{topic}-{part}", "-", "--type", kind)
        eventually("the schema is registered", lambda: self.tool.text(*command, given=SCHEMAS[kind].encode()))
        return topic

    def holding(self, records: list[Record]) -> str:
        topic = self.topic(1)
        self.librdkafka(topic, records)
        return topic

    def records(self, topic: str) -> list[Record]:
        return self.tool.json_lines("consume", topic, "--from", "start")

    def split_keys(self, topic: str, record_count: int) -> set[str]:
        """Return the keys that are in several partitions."""
        records = self.records(topic)
        assert len(records) == record_count
        partitions = {record["key"]: record["partition"] for record in records}
        return {record["key"] for record in records if record["partition"] != partitions[record["key"]]}

    def request_count(self, api: str) -> float:
        return metric(self.node, f'kafka_network_requestmetrics_requests_total{{request="{api}"}}')

    def run(self, *words: str, given: str = "") -> list[str]:
        """Run a command, and return its warnings."""
        return warnings_of(self.tool.run(*words, given=given.encode()))

    def script(self, name: str, *words: str, given: str = "") -> list[str]:
        """Run the stand-in for one of Kafka's scripts, and return its warnings."""
        command = [name, "--bootstrap-server", self.bootstrap, "--command-config", str(self.properties), *words]
        return warnings_of(
            subprocess.run(
                command, executable=self.tool.path, input=given.encode(), capture_output=True, timeout=150, check=False
            )
        )

    def post(self, topic: str, route: str, body: Record) -> list[str]:
        """Call a route of the console, and return its warnings."""
        origin, credentials = f"http://127.0.0.1:{self.http_port}", base64.b64encode(f"admin:{PASSWORD}".encode())
        headers = {
            "Content-Type": "application/json",
            "Origin": origin,
            "Authorization": f"Basic {credentials.decode()}",
        }
        request = urllib.request.Request(f"{origin}/api/v1/topics/{topic}/{route}", json.dumps(body).encode(), headers)
        with urllib.request.urlopen(request, timeout=60) as response:
            return list(json.load(response).get("warnings", []))

    def resend(self, queue: str, topic: str) -> list[str]:
        """Resend the first letter of a queue in the console, and return the warnings."""
        original = {"topic": queue, "partition": 0, "offset": 0, "keep": ["key", "value", "headers"]}
        return self.post(topic, "records/encoded", {"record": {"value": None}, "original": original})


def warnings_of(done: subprocess.CompletedProcess[bytes]) -> list[str]:
    assert done.returncode == 0, done.stderr
    return [line for line in done.stderr.decode().splitlines() if line.startswith("warning: ")]


@pytest.fixture(scope="module")
def site(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory, http_port = tmp_path_factory.mktemp("writes"), free_port()
    settings = {"CHRONIK_ADMIN_PASSWORD": PASSWORD, "CHRONIK_CONSOLE": "write", "CHRONIK_HTTP_PORT": str(http_port)}
    settings |= {"CHRONIK_SCHEMA_REGISTRY_PORT": str(free_port()), "CHRONIK_BIND": "127.0.0.1"}
    settings |= {"CHRONIK_METRICS_TOKEN": METRICS_TOKEN}
    properties = directory / "admin.properties"
    properties.write_text(
        "security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties("SCRAM-SHA-256", "admin", PASSWORD)
    )
    with broker(binary, directory, settings) as node:
        tool = Tool(binary, node.bootstrap, {"CHRONIK_COMMAND_CONFIG": str(properties)})
        yield Site(tool, node.bootstrap, http_port, properties, node)


@dataclass
class Write:
    """One record to write. Each method is a way to write it, and returns the warnings."""

    site: Site
    topic: str
    key: str
    value: str = ORDER
    partitioner: str | None = None

    def command(self, *words: str, given: str = "") -> list[str]:
        return self.site.run(*words, *(["--partitioner", self.partitioner] if self.partitioner else []), given=given)

    def route(self, topic: str, route: str, body: Record) -> list[str]:
        return self.site.post(topic, route, body | ({"partitioner": self.partitioner} if self.partitioner else {}))

    def record(self) -> Record:
        return {"key": self.key, "value": self.value}

    def queue(self, **headers: str) -> str:
        pairs = [(f"__connect.errors.{name}", value) for name, value in headers.items()]
        return self.site.holding([self.record() | {"headers": pairs}])

    def produce_argument(self) -> list[str]:
        return self.command("produce", self.topic, self.value, "-k", self.key)

    def produce_file(self) -> list[str]:
        return self.command("produce", self.topic, "--file", "-", "-k", self.key, given=self.value)

    def produce_lines(self) -> list[str]:
        return self.command("produce", self.topic, "-K", "=", "-z", "zstd", given=f"{self.key}={self.value}\n")

    def produce_json(self) -> list[str]:
        return self.command("produce", self.topic, "--format", "json", given=json.dumps(self.record()))

    def produce_json_by_key(self) -> list[str]:
        line = json.dumps(self.record() | {"partition": 0})
        return self.command("topic", "produce", self.topic, line, "--format", "json", "--by-key")

    def produce_with_property(self) -> list[str]:
        value = {"crc32": "consistent_random", "murmur2": "murmur2_random"}.get(self.partitioner or "", "")
        return self.site.run(
            "produce", self.topic, self.value, "-k", self.key, f"--command-property=partitioner={value}"
        )

    def produce_tombstone(self) -> list[str]:
        return self.command("produce", self.topic, "--null", "-k", self.key)

    def replay_without_partition(self) -> list[str]:
        return self.command("replay", self.queue(topic=self.topic), "--yes")

    def replay_to_another_topic(self) -> list[str]:
        return self.command("replay", self.queue(topic="other", partition="0"), "--to", self.topic, "--yes")

    def replay_by_key(self) -> list[str]:
        return self.command("replay", self.queue(topic=self.topic, partition="0"), "--by-key", "--yes")

    def console_record(self) -> list[str]:
        return self.route(self.topic, "records", self.record())

    def console_form(self) -> list[str]:
        return self.route(self.topic, "records/encoded", {"record": self.record()})

    def console_resend(self) -> list[str]:
        original = {"topic": self.queue(), "partition": 0, "offset": 0, "keep": ["key", "value"]}
        return self.route(self.topic, "records/encoded", {"record": {"value": None}, "original": original})

    def console_replay(self) -> list[str]:
        queue = self.queue(topic=self.topic, partition="0")
        planned = self.route(queue, "records/replay/plan", {"by_key": True})
        assert self.route(queue, "records/replay", {"by_key": True}) == planned
        return planned

    def console_producer_script(self) -> list[str]:
        options = ("--topic", self.topic, "--property", "parse.key=true")
        return self.site.script("kafka-console-producer", *options, given=f"{self.key}\t{self.value}\n")

    def perf_test_script(self) -> list[str]:
        options = ("--topic", self.topic, "--num-records", "1", "--throughput", "-1", "--payload-monotonic")
        return self.site.script("kafka-producer-perf-test", *options)


Writer = Callable[[Write], list[str]]
# The writers that take a key, a value and a partitioner.
WRITERS: list[Writer] = [
    *(Write.produce_argument, Write.produce_file, Write.produce_lines, Write.produce_json),
    *(Write.produce_json_by_key, Write.produce_with_property),
    *(Write.replay_without_partition, Write.replay_to_another_topic, Write.replay_by_key),
    *(Write.console_record, Write.console_form, Write.console_resend, Write.console_replay),
]


@pytest.mark.parametrize("writer", [*WRITERS, Write.produce_tombstone, Write.console_producer_script])
def test_key_joins_its_earlier_records_or_gets_a_warning(site: Site, writer: Writer) -> None:
    java, librdkafka = site.filled("murmur2"), site.filled("crc32")
    assert writer(Write(site, java, "c-1")) == []
    assert site.split_keys(java, 13) == set()
    (warning,) = writer(Write(site, librdkafka, "c-1"))
    assert "would move 10 of 12 keys" in warning
    assert "They match the partitioner crc32" in warning
    assert site.split_keys(librdkafka, 13) == {"c-1"}


@pytest.mark.parametrize("writer", [*WRITERS, Write.produce_tombstone])
def test_chosen_partitioner_is_used_and_checked(site: Site, writer: Writer) -> None:
    librdkafka = site.filled("crc32")
    assert writer(Write(site, librdkafka, "c-1", partitioner="crc32")) == []
    assert site.split_keys(librdkafka, 13) == set()
    (warning,) = writer(Write(site, site.filled("murmur2"), "c-1", partitioner="crc32"))
    assert "They match the partitioner murmur2" in warning


@pytest.mark.parametrize("partitioner", ["murmur2", "crc32"])
@pytest.mark.parametrize("partition_count", [2, 7, 24])
def test_partitioners_agree_with_the_clients(site: Site, partitioner: str, partition_count: int) -> None:
    keys = [f"{'ö€k' * (number % 9)}{number}" for number in range(200)]
    topic = site.filled(partitioner, keys, partition_count)
    lines = "".join(f"{key}=second\n" for key in keys)
    assert site.run("produce", topic, "-K", "=", "--partitioner", partitioner, given=lines) == []
    assert site.split_keys(topic, 400) == set()


@pytest.mark.parametrize(("prefix", "is_binary"), LETTER_HEADERS.items())
@pytest.mark.parametrize("way", ["command", "console", "resend"])
def test_dead_letter_returns_to_its_partition(site: Site, prefix: str, is_binary: bool, way: str) -> None:
    topic = site.filled("crc32")

    def letter(record: Record) -> Record:
        partition = record["partition"].to_bytes(4) if is_binary else str(record["partition"])
        headers = {"topic": topic, "partition": partition, "offset": str(record["offset"])}
        return {"key": record["key"], "value": "first", "headers": [(prefix + it, headers[it]) for it in headers]}

    queue = site.holding([letter(record) for record in site.records(topic)])
    if way == "resend":
        for offset in range(12):
            original = {"topic": queue, "partition": 0, "offset": offset, "keep": ["key", "value"]}
            assert site.post(topic, "records/encoded", {"record": {"value": None}, "original": original}) == []
    else:
        assert (
            site.run("replay", queue, "--yes") if way == "command" else site.post(queue, "records/replay", {})
        ) == []
    assert site.split_keys(topic, 24) == set()


def test_partition_that_does_not_fit_the_topic_gets_a_warning(site: Site) -> None:
    exported = site.tool.text("consume", site.filled("crc32", partition_count=3), "--from", "start", "-o", "json")
    for target in (site.topic(3), site.filled("crc32", partition_count=3)):
        assert site.run("produce", target, "-o", "json", given=exported) == []
    for target in (site.topic(), site.filled("crc32"), site.filled("murmur2", partition_count=3)):
        (warning,) = site.run("produce", target, "-o", "json", given=exported)
        assert "a record keeps its partition" in warning
        assert "--by-key" in warning
    write = Write(site, site.filled("murmur2"), "c-1")
    (warning,) = site.run("replay", write.queue(topic=write.topic, partition="6"), "--yes")
    assert "does not have, so their records are partitioned by key" in warning
    assert site.resend(write.queue(topic=write.topic, partition="6"), write.topic) == [warning.split(": ", 1)[1]]
    assert site.split_keys(write.topic, 14) == set()
    other = next(str(it["partition"] ^ 1) for it in site.records(write.topic) if it["key"] == "c-1")
    (warning,) = site.run("replay", write.queue(topic=write.topic, partition=other), "--dry-run")
    assert f"keeps its partition {other}" in warning
    (warning,) = site.resend(write.queue(topic=write.topic, partition=other), write.topic)
    assert f"keeps its partition {other}" in warning
    assert site.run("produce", write.topic, "x", "-k", "c-1", "-p", other) == []


def test_unknown_partitioner_gets_a_warning_or_is_rejected(site: Site) -> None:
    custom = site.topic()
    site.librdkafka(custom, [{"key": key, "value": "x", "partition": 5} for key in KEYS])
    (warning,) = site.run("produce", custom, "x", "-k", "c-1")
    assert "a custom partitioner" in warning
    (warning,) = site.run(
        "produce", site.topic(), "x", "-k", "c-1", "--command-property=partitioner.class=shop.ByRegion"
    )
    assert "shop.ByRegion of the client properties is not supported" in warning
    assert "expected murmur2" in site.tool.error_text("produce", custom, "x", "--partitioner", "fnv1a", code=2)
    for writer in (Write.console_record, Write.console_form, Write.console_replay):
        with pytest.raises(urllib.error.HTTPError) as refused:
            writer(Write(site, custom, "c-1", partitioner="fnv1a"))
        assert "invalid partitioner 'fnv1a'" in refused.value.read().decode()


def test_user_who_cannot_read_the_topic_writes_with_a_warning(site: Site) -> None:
    topic = site.filled("crc32")
    site.tool.text("user", "create", "writer", given=PASSWORD.encode())
    site.tool.text("acl", "create", "--allow-principal", "writer", "--operation", "write", "--topic", topic)
    properties = site.properties.with_name("writer.properties")
    properties.write_text(
        "security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties("SCRAM-SHA-256", "writer", PASSWORD)
    )
    command = ("produce", topic, "x", "-k", "c-1", "--command-config", str(properties))
    (warning,) = site.run(*command)
    assert "lacks READ" in warning
    assert site.run(*command, "--partitioner", "crc32") == []


@pytest.mark.parametrize("writer", [*WRITERS, Write.console_producer_script, Write.perf_test_script])
def test_plain_value_gets_a_warning_if_the_consumers_expect_a_schema(site: Site, writer: Writer) -> None:
    for kind in ("avro", "protobuf"):
        topic = site.with_subject(kind)
        (warning,) = writer(Write(site, topic, "c-1"))
        assert f"the subject {topic}-value is {kind.upper()}" in warning
        assert "--value-schema latest" in warning or "encode_value" in warning
        assert len(site.records(topic)) == 1
    topic = site.with_subject("json")
    assert writer(Write(site, topic, "c-1")) == []
    site.run("produce", topic, "--value-schema", "latest", given=f"{ORDER}\n{ORDER}\n")
    (warning,) = writer(Write(site, topic, "c-1"))
    assert f"the subject {topic}-value is JSON" in warning
    (warning,) = writer(Write(site, site.holding([{"value": b"\0\0\0\0\x09\x02"}]), "c-1"))
    assert "the latest values of" in warning


@pytest.mark.parametrize("writer", [*WRITERS, Write.produce_tombstone, Write.console_producer_script])
def test_plain_key_gets_a_warning_if_it_has_a_subject(site: Site, writer: Writer) -> None:
    (warning,) = writer(Write(site, site.with_subject("avro", "key"), "c-1"))
    assert "--key-schema latest" in warning or "encode_key" in warning


def test_encoded_value_gets_a_warning_only_if_its_schema_is_of_another_subject(site: Site) -> None:
    avro, protobuf = site.with_subject("avro"), site.with_subject("protobuf")
    assert site.run("produce", avro, ORDER, "--value-schema", "latest") == []
    assert site.post(avro, "records/encoded", {"record": {"value": ORDER}, "encode_value": True}) == []
    assert site.run("produce", avro, "--null", "-k", "c-1") == []
    newer = SCHEMAS["avro"].replace("}]", '}, {"name": "note", "type": "string", "default": ""}]')
    site.tool.text("schema", "create", f"{avro}-value", "-", "--type", "avro", given=newer.encode())
    exported = site.tool.text("consume", avro, "--from", "start", "-o", "json")
    assert site.run("produce", avro, "-o", "json", given=exported) == []
    schema_id = site.records(avro)[0]["value_schema"]["id"]
    resent = {"record": {"value": None}, "original": {"topic": avro, "partition": 0, "offset": 0, "keep": ["value"]}}
    for (warning,) in (
        site.run("produce", protobuf, "-o", "json", given=exported),
        site.run("produce", protobuf, ORDER, "--value-schema", str(schema_id)),
        site.run("replay", avro, "--to", protobuf, "--dry-run"),
        site.post(protobuf, "records/encoded", resent),
    ):
        assert f"names schema {schema_id}, which is not a version of the subject {protobuf}-value" in warning


def test_share_letter_whose_original_is_deleted_gets_a_warning_about_its_headers(site: Site) -> None:
    topic = site.holding([{"key": "c-1", "value": "job", "headers": [("trace", "7f")]}])
    position = [("__dlq.errors.topic", topic), ("__dlq.errors.partition", "0"), ("__dlq.errors.offset", "0")]
    queue = site.holding([{"key": "c-1", "value": "job", "headers": position}])
    assert site.run("replay", queue, "--dry-run") == []
    site.tool.text("topic", "trim", topic, "--before", "end", "--yes")
    for (warning,) in (site.run("replay", queue, "--dry-run"), site.post(queue, "records/replay/plan", {})):
        assert "the headers of 1 record are lost" in warning
    (warning,) = site.resend(queue, topic)
    assert "the headers of 1 record are lost" in warning
    replaced = site.holding([{"key": "c-2", "value": "another job"}])
    queue = site.holding([{"key": "c-1", "value": "job", "headers": [("__dlq.errors.topic", replaced), *position[1:]]}])
    (warning,) = site.run("replay", queue, "--dry-run")
    assert "the headers of 1 record are lost" in warning


def test_missing_originals_are_not_requested_for_each_letter(site: Site) -> None:
    topic, letter_count = site.holding([{"value": "job"}]), 400
    origin = [("__dlq.errors.topic", topic), ("__dlq.errors.partition", "0")]
    # All offsets are past the end, as after the topic was recreated.
    offsets = [("__dlq.errors.offset", str(1 + number)) for number in range(letter_count)]
    queue = site.holding([{"value": "job", "headers": [*origin, offset]} for offset in offsets])
    before = site.request_count("ListOffsets")
    (warning,) = site.run("replay", queue, "--dry-run")
    assert 0 < site.request_count("ListOffsets") - before < letter_count / 2
    assert f"the headers of {letter_count} records are lost" in warning


@pytest.mark.parametrize(("status", "code", "warning_count"), [(403, 40301, 1), (500, 50001, 1), (404, 40401, 0)])
def test_unreadable_registry_gets_one_warning(site: Site, status: int, code: int, warning_count: int) -> None:
    class Registry(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = json.dumps({"error_code": code, "message": "refused"}).encode()
            self.send_response(status)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    topic, queue = site.topic(1), site.holding([{"key": "a", "value": "1"}, {"key": "b", "value": "2"}])
    with HTTPServer(("127.0.0.1", 0), Registry) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        option = f"--schema-registry=http://127.0.0.1:{server.server_port}"
        try:
            produced = site.run("produce", topic, "-K", ":", option, given="a:1\nb:2\n")
            replayed = site.run("replay", queue, "--to", topic, "--yes", option)
        finally:
            server.shutdown()
    for warnings in (produced, replayed):
        assert len(warnings) == warning_count, warnings
        assert all(f"cannot check the encoding of the records against the subject {topic}-" in it for it in warnings)
    assert len(site.records(topic)) == 4


def test_sample_finds_the_only_partition_with_records(site: Site) -> None:
    topic = site.topic(150)
    site.librdkafka(topic, [{"key": key, "value": "first", "partition": 149} for key in KEYS])
    (warning,) = site.run("produce", topic, "second", "-k", KEYS[0])
    assert f"of {len(KEYS)} keys in the latest records" in warning
