"""DescribeConfigs shows the same values, sources, types and synonyms as Apache Kafka with the same settings."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster import eventually
from daemon import Chronik, Daemon, Kafka
from schema_codec import Message, Schemas, error_codes

pytestmark = [
    pytest.mark.suite("protocol"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

TOPIC, BROKER, GROUP = 2, 4, 32
RESOURCES = [(BROKER, "1"), (BROKER, ""), (GROUP, "readers"), (TOPIC, "orders")]
STATIC = {
    "log.retention.hours": "100",
    "num.io.threads": "4",
    "queued.max.requests": "100",
    "compression.type": "lz4",
    "group.consumer.session.timeout.ms": "50000",
    "group.consumer.assignors": "range",
    "group.share.delivery.count.limit": "7",
    "group.streams.acceptable.recovery.lag": "5",
    "group.streams.rack.aware.assignment.tags": "zone",
}
DYNAMIC = {
    (BROKER, "1"): {"leader.replication.throttled.rate": "100", "num.io.threads": "6", "plugin.setting": "1"},
    (BROKER, ""): {"follower.replication.throttled.rate": "200", "message.max.bytes": "2000000"},
    (GROUP, "readers"): {
        "consumer.session.timeout.ms": "55000",
        "consumer.assignment.interval.ms": "0",
        "share.auto.offset.reset": "by_duration:PT1H",
        "share.record.lock.duration.ms": "20000",
        "streams.assignor.name": "sticky",
        "streams.task.offset.interval.ms": "20000",
    },
    (TOPIC, "orders"): {"segment.ms": "60000", "min.cleanable.dirty.ratio": "0.25"},
}
# The values that differ on purpose, because Chronik shows the value that is in effect.
OTHER_VALUE = {
    # Failures are detected sooner.
    "broker.heartbeat.interval.ms",
    "broker.session.timeout.ms",
    "controller.quorum.election.timeout.ms",
    # These follow the machine.
    "log.cleaner.threads",
    "num.network.threads",
    "num.recovery.threads.per.data.dir",
    "num.replica.fetchers",
    "queued.max.request.bytes",
    "socket.listen.backlog.size",
    "socket.receive.buffer.bytes",
    "socket.send.buffer.bytes",
    # There is no JMX, and Kerberos needs a keytab.
    "metric.reporters",
    "sasl.enabled.mechanisms",
    # A store's type is detected from its content.
    "ssl.keystore.type",
    "ssl.truststore.type",
    # It shows the data directory, even if log.dirs sets it.
    "log.dir",
}
# Kafka stores a cluster-wide default when it enables eligible leader replicas. Chronik does not need one.
OTHER_SOURCE = {"min.insync.replicas", "log.dir"}
# The node id has a default, and a single node lowers the default replication factors to 1.
OTHER_DEFAULT = {"node.id", "broker.id", "offsets.topic.replication.factor", "transaction.state.log.replication.factor"}
OWN_GROUP_CONFIGS = {"share.retry.backoff.ms", "share.retry.backoff.max.ms"}
DEFAULT_SOURCE = 5

Described = dict[tuple[int, str, str], Message]


class ChronikWithProperties(Chronik):
    """Chronik, configured only by the file that a Kafka broker used."""

    def __init__(self, binary: Path, kafka: Kafka) -> None:
        super().__init__(binary, kafka.data_dir, kafka.port)
        self.properties = kafka.properties

    def command(self) -> list[str]:
        return [str(self.binary), "--properties", str(self.properties)]

    def environment(self) -> dict[str, str]:
        return {}


def describe(schemas: Schemas, broker: Daemon) -> Described:
    resources = [{"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": None} for kind, name in RESOURCES]
    response = schemas.call(broker.bootstrap, "DescribeConfigs", 4, {"Resources": resources, "IncludeSynonyms": True})
    assert not error_codes(response), response
    return {
        (result["ResourceType"], result["ResourceName"], config["Name"]): config
        for result in response["Results"]
        for config in result["Configs"]
    }


def observe(schemas: Schemas, broker: Daemon) -> tuple[Described, Described]:
    """Run a broker, and return its configs before and after the dynamic changes."""
    broker.start()
    try:
        topic = {"Name": "orders", "NumPartitions": 1, "ReplicationFactor": 1}
        assert not error_codes(schemas.call(broker.bootstrap, "CreateTopics", 7, {"Topics": [topic]}))
        eventually("the topic is described", lambda: describe(schemas, broker))
        before = describe(schemas, broker)
        for (kind, name), changes in DYNAMIC.items():
            configs = [{"Name": key, "Value": value} for key, value in changes.items()]
            request = {"Resources": [{"ResourceType": kind, "ResourceName": name, "Configs": configs}]}
            assert not error_codes(schemas.call(broker.bootstrap, "IncrementalAlterConfigs", 1, request))
        last = (TOPIC, "orders", "segment.ms")
        eventually("the changes are applied", lambda: describe(schemas, broker)[last]["Value"] == "60000")
        return before, describe(schemas, broker)
    finally:
        broker.kill()


def differences(kafka: Described, chronik: Described) -> Iterator[str]:
    for key, expected in kafka.items():
        name = key[2]
        if key not in chronik:
            # Chronik leaves out the defaults of settings that it does not have.
            is_set = expected["ConfigSource"] != DEFAULT_SOURCE and name not in OTHER_SOURCE
            if is_set or key[0] != BROKER or name.startswith("group.consumer."):
                yield f"{key} is missing"
            continue
        actual = chronik[key]
        fields = {"Value", "ConfigSource", "Synonyms", "IsSensitive", "ConfigType"}
        if name in OTHER_VALUE:
            fields -= {"Value", "Synonyms"}
            if actual["Value"] is None:
                yield f"{key} is null"
        if name in OTHER_DEFAULT:
            fields -= {"Synonyms"}
        if name in OTHER_SOURCE:
            fields -= {"ConfigSource", "Synonyms"}
        yield from (
            f"{key} {field}: {actual[field]}, not {expected[field]}"
            for field in fields
            if actual[field] != expected[field]
        )
    # Kafka's tools parse a throttle rate whenever it is listed. Internal group configs are listed only if they are set.
    yield from (
        f"{key} is listed"
        for key in chronik.keys() - kafka.keys()
        if (key[0] == GROUP and key[2] not in OWN_GROUP_CONFIGS) or "throttled" in key[2] or "alter.log" in key[2]
    )


def test_described_configs_match_kafka(binary: Path, kafka_libs: Path, tmp_path: Path) -> None:
    schemas = Schemas()
    kafka = Kafka(kafka_libs, tmp_path / "data")
    kafka.configs |= STATIC
    expected = observe(schemas, kafka)
    kafka.data_dir.rename(tmp_path / "kafka-data")
    actual = observe(schemas, ChronikWithProperties(binary, kafka))
    for from_kafka, from_chronik in zip(expected, actual, strict=True):
        assert len(from_kafka.keys() & from_chronik.keys()) > 100
        assert not (found := sorted(differences(from_kafka, from_chronik))), "\n".join(found)
