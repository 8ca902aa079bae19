"""Tests with the unmodified command-line tools of Apache Kafka 4.4.0, started as its own scripts start them."""

from __future__ import annotations

import json
import re
import tempfile
from pathlib import Path

import pytest
from java_tools import Tools, assert_matches

from checks import expect
from data import topic_name
from scenarios import CODECS, eventually

pytestmark = [pytest.mark.suite("java-tools"), pytest.mark.full, pytest.mark.needs("kafka")]


def test_topics_tool_creates_alters_and_deletes(tools: Tools) -> None:
    topic = tools.create("java-topics", 2, "retention.ms=7200000")
    assert_matches("list", tools.call("kafka-topics", "--list"), f"^{topic}$")
    described = tools.call("kafka-topics", "--describe", "--topic", topic)
    assert_matches(
        "describe",
        described,
        rf"Topic: {topic}\s+TopicId: \S{{22}}\s+PartitionCount: 2\s+ReplicationFactor: 1\s+Configs:.*retention.ms=72",
    )
    for partition in (0, 1):
        assert_matches("describe", described, rf"Partition: {partition}\s+Leader: (\d+)\s+Replicas: \1\s+Isr: \1")
    tools.call("kafka-topics", "--alter", "--topic", topic, "--partitions", "5")
    assert_matches("after alter", tools.call("kafka-topics", "--describe", "--topic", topic), "PartitionCount: 5")
    fewer = tools.call("kafka-topics", "--alter", "--topic", topic, "--partitions", "3", code=1)
    assert_matches("fewer partitions", fewer, "InvalidPartitionsException")
    again = tools.call("kafka-topics", "--create", "--topic", topic, code=1)
    assert_matches("an existing topic", again, "already exists")
    replicas = tools.call("kafka-topics", "--create", "--topic", topic_name("rf"), "--replication-factor", "3", code=1)
    assert_matches("3 replicas", replicas, "InvalidReplicationFactorException")
    tools.call("kafka-topics", "--create", "--if-not-exists", "--topic", topic)
    tools.call("kafka-topics", "--delete", "--topic", topic)
    expect("still listed", topic in tools.call("kafka-topics", "--list").split(), False)
    tools.call("kafka-topics", "--describe", "--topic", topic, code=1)


def test_topic_with_manual_replica_assignment(tools: Tools) -> None:
    leader = re.search(r"id: (\d+)", tools.call("kafka-broker-api-versions"))
    node = leader.group(1) if leader else "?"
    topic = topic_name("java-manual")
    tools.call("kafka-topics", "--create", "--topic", topic, "--replica-assignment", f"{node},{node}")
    assert_matches("describe", tools.call("kafka-topics", "--describe", "--topic", topic), "PartitionCount: 2")


@pytest.mark.parametrize("codec", CODECS)
def test_console_producer_and_consumer_round_trip(tools: Tools, codec: str) -> None:
    topic = tools.create(f"java-console-{codec}")
    lines = [f"h1:{index},h1:again\tkey{index}\tvalue {index}" for index in range(500)]
    tools.call(
        "kafka-console-producer",
        *["--topic", topic, "--compression-codec", codec],
        *["--reader-property", "parse.key=true", "--reader-property", "parse.headers=true"],
        given="\n".join(lines) + "\n",
    )
    shown = [word for name in ("key", "headers", "offset") for word in ("--formatter-property", f"print.{name}=true")]
    got = tools.consume(topic, 500, *shown)
    wanted = []
    for index, line in enumerate(lines):
        headers, key, value = line.split("\t")
        wanted.append(f"Offset:{index}\t{headers}\t{key}\t{value}")
    expect("lines", got, wanted)


def test_get_offsets_by_time(tools: Tools) -> None:
    topic = tools.create("java-offsets", 2, "message.timestamp.type=CreateTime")
    tools.call("kafka-console-producer", "--topic", topic, given="".join(f"{i}\n" for i in range(100)))
    for time, low, high in [
        ("earliest", 0, 0),
        ("latest", 100, 100),
        ("max-timestamp", 1, 100),
        ("-1", 100, 100),
        ("-2", 0, 0),
        ("0", 0, 0),
    ]:
        output = tools.call("kafka-get-offsets", "--topic", topic, "--time", time)
        offsets = [int(line.split(":")[2] or -1) for line in output.split()]
        # The sticky partitioner chooses the partitions, so check the sum.
        if time == "max-timestamp":
            offsets = [offset + 1 for offset in offsets]
        if not low <= sum(offsets) <= high:
            raise AssertionError(f"--time {time}: {output!r} does not sum up to {low}–{high}")


def test_get_offsets_without_tiered_storage(tools: Tools) -> None:
    topic = tools.create("java-local")
    tools.call("kafka-console-producer", "--topic", topic, given="a\nb\n")
    output = tools.call("kafka-get-offsets", "--topic", topic, "--time", "earliest-local").strip()
    expect("earliest-local", output, f"{topic}:0:0")
    output = tools.call("kafka-get-offsets", "--topic", topic, "--time", "latest-tiered").strip()
    expect("latest-tiered, without tiered storage", output, "")


def test_delete_records_tool_advances_the_low_watermark(tools: Tools) -> None:
    topic = tools.create("java-delete-records")
    tools.call("kafka-console-producer", "--topic", topic, given="".join(f"{i}\n" for i in range(100)))
    with tempfile.TemporaryDirectory() as directory:
        plan = Path(directory) / "offsets.json"
        plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "offset": 30}]}))
        output = tools.call("kafka-delete-records", "--offset-json-file", str(plan))
        assert_matches("delete-records", output, rf"partition: {topic}-0\s+low_watermark: 30")
        plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "offset": 500}]}))
        output = tools.call("kafka-delete-records", "--offset-json-file", str(plan))
        assert_matches("past the end", output, "OffsetOutOfRangeException")
    expect("first lines", tools.consume(topic, 3), ["30", "31", "32"])


def test_log_dirs_reports_the_partition_size(tools: Tools) -> None:
    topic = tools.create("java-log-dirs")
    tools.call("kafka-console-producer", "--topic", topic, given="x" * 1000 + "\n")
    output = tools.call("kafka-log-dirs", "--describe", "--topic-list", topic)
    (described,) = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    (directory,) = described["brokers"][0]["logDirs"]
    expect("error", directory["error"], None)
    (partition,) = directory["partitions"]
    expect(
        "partition", [partition["partition"], partition["offsetLag"], partition["isFuture"]], [f"{topic}-0", 0, False]
    )
    if partition["size"] < 1000:
        raise AssertionError(f"size {partition['size']}, want at least the 1000 bytes of the record")


def test_verifiable_producer_gets_distinct_offsets(tools: Tools) -> None:
    topic = tools.create("java-verifiable", 3)
    output = tools.call("kafka-verifiable-producer", "--topic", topic, "--max-messages", "5000", "--acks", "-1")
    events = [json.loads(line) for line in output.splitlines() if line.startswith("{")]
    expect("acknowledged", sum(event["name"] == "producer_send_success" for event in events), 5000)
    (summary,) = [event for event in events if event["name"] == "tool_data"]
    expect("summary", [summary["sent"], summary["acked"]], [5000, 5000])
    offsets = {(event["partition"], event["offset"]) for event in events if event["name"] == "producer_send_success"}
    expect("distinct offsets", len(offsets), 5000)


@pytest.mark.parametrize("codec", ["none", "lz4"])
def test_producer_perf_test_stores_all_records(tools: Tools, codec: str) -> None:
    topic = tools.create(f"java-perf-{codec}", 6)
    output = tools.run(
        "kafka-producer-perf-test",
        *["--topic", topic, "--num-records", "100000", "--record-size", "200", "--throughput", "-1"],
        *["--producer-props", f"bootstrap.servers={tools.bootstrap}", f"compression.type={codec}", "acks=all"],
    )
    assert_matches("summary", output, r"^100000 records sent")
    ends = tools.call("kafka-get-offsets", "--topic", topic).split()
    expect("records in the log", sum(int(line.split(":")[2]) for line in ends), 100_000)


def test_console_producer_fails_over_the_size_limit(tools: Tools) -> None:
    topic = tools.create("java-large")
    settings = ["--command-property", "max.request.size=4000000", "--command-property", "buffer.memory=33554432"]
    tools.call("kafka-console-producer", "--topic", topic, *settings, given="x" * 1_048_000 + "\n")
    (line,) = tools.consume(topic, 1)
    expect("length", len(line), 1_048_000)
    output = tools.call(
        "kafka-console-producer", "--topic", topic, "--sync", *settings, given="x" * 1_100_000 + "\n", code=1
    )
    assert_matches("over the limit", output, "RecordTooLargeException")


def test_broker_api_versions_lists_the_apis(tools: Tools) -> None:
    output = tools.call("kafka-broker-api-versions")
    # Old librdkafka compresses only if this range begins at 0 (KAFKA-18659).
    assert_matches("Produce", output, r"Produce\(0\): 0 to \d+")
    for name, key in [("Fetch", 1), ("ListOffsets", 2), ("Metadata", 3), ("CreateTopics", 19), ("InitProducerId", 22)]:
        assert_matches(name, output, rf"{name}\({key}\): \d")


def test_cluster_tool_shows_the_id_and_endpoints(tools: Tools) -> None:
    assert_matches(
        "cluster-id",
        tools.run("kafka-cluster", "cluster-id", "--bootstrap-server", tools.bootstrap),
        r"Cluster ID: \S{22}$",
    )
    output = tools.run("kafka-cluster", "list-endpoints", "--bootstrap-server", tools.bootstrap)
    host, port = tools.bootstrap.split(":")
    assert_matches("list-endpoints", output, rf"{re.escape(host)}\s+{port}")


def test_configs_tool_describes_topics_and_brokers(tools: Tools) -> None:
    topic = tools.create("java-configs", 1, "segment.bytes=2000000", "compression.type=producer")
    output = tools.call("kafka-configs", "--describe", "--all", "--entity-type", "topics", "--entity-name", topic)
    assert_matches(
        "segment.bytes",
        output,
        r"segment.bytes=2000000 sensitive=false synonyms=\{DYNAMIC_TOPIC_CONFIG:segment.bytes=2000000",
    )
    assert_matches("max.message.bytes", output, r"max.message.bytes=1048588 ")
    only_set = tools.call("kafka-configs", "--describe", "--entity-type", "topics", "--entity-name", topic)
    expect("retention.ms is not set", "retention.ms" in only_set, False)
    of_broker = ("--entity-type", "brokers", "--entity-name", broker_id(tools))
    broker = tools.call("kafka-configs", "--describe", "--all", *of_broker)
    assert_matches("a broker's configs", broker, r"message.max.bytes=1048588 ")


def test_configs_tool_alters_a_topic(tools: Tools) -> None:
    topic = tools.create("java-alter")
    of_topic = ("--entity-type", "topics", "--entity-name", topic)
    policy = "cleanup.policy=[compact,delete]"
    tools.call("kafka-configs", "--alter", *of_topic, "--add-config", f"retention.ms=77777777,{policy}")
    output = tools.call("kafka-configs", "--describe", *of_topic)
    assert_matches(
        "retention.ms",
        output,
        r"retention.ms=77777777 sensitive=false synonyms=\{DYNAMIC_TOPIC_CONFIG:retention.ms=77777777",
    )
    assert_matches(
        "cleanup.policy",
        output,
        r"cleanup.policy=compact,delete sensitive=false synonyms=\{DYNAMIC_TOPIC_CONFIG:cleanup.policy=compact,delete, "
        r"DEFAULT_CONFIG:log.cleanup.policy=delete\}",
    )
    tools.call("kafka-configs", "--alter", *of_topic, "--delete-config", "retention.ms")
    output = tools.call("kafka-configs", "--describe", *of_topic)
    expect("retention.ms is not set", "retention.ms" in output, False)
    assert_matches("cleanup.policy stays", output, r"cleanup.policy=compact,delete ")
    output = tools.call("kafka-configs", "--alter", *of_topic, "--add-config", "no.such=1", code=1)
    assert_matches("an unknown config", output, "Unknown topic config name: no.such")
    output = tools.call("kafka-configs", "--alter", *of_topic, "--add-config", "retention.ms=soon", code=1)
    assert_matches(
        "a wrong value", output, "Invalid value soon for configuration retention.ms: Not a number of type LONG"
    )


def test_broker_config_overrides_the_cluster_default(tools: Tools) -> None:
    topic = tools.create("java-follows")
    one = ("--entity-type", "brokers", "--entity-name", broker_id(tools))
    every = ("--entity-type", "brokers", "--entity-default")
    tools.call("kafka-configs", "--alter", *every, "--add-config", "log.index.interval.bytes=5000")
    tools.call("kafka-configs", "--alter", *one, "--add-config", "log.index.interval.bytes=6000")
    dynamic = r"DYNAMIC_BROKER_CONFIG:log.index.interval.bytes=6000, "
    default = r"DYNAMIC_DEFAULT_BROKER_CONFIG:log.index.interval.bytes=5000"
    built_in = r"DEFAULT_CONFIG:log.index.interval.bytes=4096\}"
    output = tools.call("kafka-configs", "--describe", *one)
    assert_matches(
        "one broker",
        output,
        rf"log.index.interval.bytes=6000 sensitive=false synonyms=\{{{dynamic}{default}, {built_in}",
    )
    output = tools.call("kafka-configs", "--describe", *every)
    assert_matches("all brokers", output, rf"log.index.interval.bytes=5000 sensitive=false synonyms=\{{{default}\}}")
    of_topic = ("--entity-type", "topics", "--entity-name", topic)
    output = tools.call("kafka-configs", "--describe", "--all", *of_topic)
    assert_matches(
        "a topic", output, rf" index.interval.bytes=6000 sensitive=false synonyms=\{{{dynamic}{default}, {built_in}"
    )
    tools.call("kafka-configs", "--alter", *one, "--delete-config", "log.index.interval.bytes")
    tools.call("kafka-configs", "--alter", *every, "--delete-config", "log.index.interval.bytes")
    output = tools.call("kafka-configs", "--describe", "--all", *of_topic)
    assert_matches("a topic again", output, rf" index.interval.bytes=4096 sensitive=false synonyms=\{{{built_in}")
    output = tools.call("kafka-configs", "--alter", *one, "--add-config", "num.partitions=5", code=1)
    assert_matches("a read-only config", output, r"Cannot update these configs dynamically: \[num.partitions\]")


def test_configs_tool_changes_a_log_level(tools: Tools) -> None:
    loggers = ("--entity-type", "broker-loggers", "--entity-name", broker_id(tools))
    before = re.search(r"root=([A-Z]+) ", tools.call("kafka-configs", "--describe", *loggers))
    tools.call("kafka-configs", "--alter", *loggers, "--add-config", "root=ERROR")
    assert_matches("the root logger", tools.call("kafka-configs", "--describe", *loggers), r"root=ERROR ")
    level = before.group(1) if before else "?"
    tools.call("kafka-configs", "--alter", *loggers, "--add-config", f"root={level}")
    assert_matches("the root logger again", tools.call("kafka-configs", "--describe", *loggers), rf"root={level} ")
    output = tools.call("kafka-configs", "--alter", *loggers, "--add-config", "no.such=INFO", code=1)
    assert_matches("an unknown logger", output, r"Invalid broker logger\(s\): no.such")


def test_tiered_storage_configs_from_mirror_maker_are_accepted(tools: Tools) -> None:
    """MirrorMaker 2 copies these configs. They have no effect without tiered storage."""
    configs = [
        "preallocate=true",
        "local.retention.ms=5",
        "local.retention.bytes=6",
        "remote.log.copy.disable=true",
        "remote.log.delete.on.disable=true",
        "remote.storage.enable=false",
    ]
    topic = tools.create("java-mirrored", 1, *configs)
    of_topic = ("--entity-type", "topics", "--entity-name", topic)
    # A Kafka broker learns of a new topic asynchronously.
    output = eventually(
        "the new topic's configs",
        lambda: tools.call("kafka-configs", "--describe", *of_topic, code=None),
        lambda output: "preallocate" in output,
    )
    for config in configs:
        assert_matches("a config without effect", output, f"{re.escape(config)} ")


def test_broker_configs_show_listeners_and_log_dirs(tools: Tools) -> None:
    of_broker = ("--entity-type", "brokers", "--entity-name", broker_id(tools))
    output = tools.call("kafka-configs", "--describe", "--all", *of_broker)
    port = tools.bootstrap.split(":")[1]
    assert_matches(
        "listeners", output, rf"^\s*listeners=PLAINTEXT://\S*:{port}\b.* synonyms=\{{STATIC_BROKER_CONFIG:listeners="
    )
    assert_matches("log.dirs", output, r"^\s*log.dirs=/\S+ sensitive=false synonyms=\{STATIC_BROKER_CONFIG:log.dirs=/")
    assert_matches("advertised.listeners", output, r"^\s*advertised.listeners=")


def test_acl_requests_fail_without_an_authorizer(tools: Tools) -> None:
    resource = ("--topic", "java-acls")
    output = tools.call("kafka-acls", "--list", code=1)
    assert_matches("list of ACLs", output, "SecurityDisabledException: No Authorizer is configured on the broker")
    output = tools.call("kafka-acls", "--add", "--allow-principal", "User:a", "--operation", "read", *resource, code=1)
    assert_matches("a new ACL", output, "SecurityDisabledException: No Authorizer is configured")
    output = tools.call(
        "kafka-acls", "--remove", "--force", "--allow-principal", "User:a", "--operation", "read", *resource, code=1
    )
    assert_matches("ACL removal", output, "SecurityDisabledException: No Authorizer is configured")
    for entity_type in ("users", "clients", "ips"):
        output = tools.call("kafka-configs", "--describe", "--entity-type", entity_type)
        expect(f"configs of {entity_type}", output.strip(), "")


def test_producer_perf_test_with_a_transactional_id(tools: Tools) -> None:
    topic = tools.create("java-transactions")
    output = tools.run(
        "kafka-producer-perf-test",
        *["--topic", topic, "--num-records", "10", "--record-size", "10", "--throughput", "-1"],
        *["--producer-props", f"bootstrap.servers={tools.bootstrap}", "--transactional-id", "t"],
    )
    assert_matches("transactions", output, r"^10 records sent")


def broker_id(tools: Tools) -> str:
    node = re.search(r"id: (\d+)", tools.call("kafka-broker-api-versions"))
    return node.group(1) if node else "?"
