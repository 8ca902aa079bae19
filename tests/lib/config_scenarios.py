"""Tests of dynamic configs, for every Python client that can alter them."""

from __future__ import annotations

from functools import partial
from typing import Protocol

import pytest

import scenarios
from checks import expect
from data import Record, topic_name
from scenarios import ERROR_INVALID_CONFIG, ERROR_MESSAGE_TOO_LARGE, ERROR_UNKNOWN_TOPIC_OR_PARTITION, assert_rejected

ERROR_INVALID_REQUEST = 42
SOURCE_TOPIC = 1
SOURCE_BROKER = 2
SOURCE_DEFAULT = 5
# The id of the module's only broker.
BROKER_ID = "1"

# An operation, a config name, and a value if the operation takes one.
Change = tuple[str, str, str | None]


class ConfigAdapter(scenarios.Adapter, Protocol):
    """A client that alters configs. A method raises `KafkaError` if the broker returns an error."""

    incremental: bool

    def alter(self, kind: str, name: str, changes: list[Change]) -> None:
        """Change configs of a `topic` or a `broker`: SET, DELETE, APPEND or SUBTRACT."""
        ...

    def replace(self, topic: str, configs: dict[str, str]) -> None:
        """Set these configs of a topic, and no others."""
        ...

    def described(self, kind: str, name: str) -> dict[str, tuple[str | None, int]]:
        """Return each config's value and source id."""
        ...


def await_config(client: ConfigAdapter, kind: str, name: str, key: str, wanted: tuple[str | None, int]) -> None:
    """Wait until the broker describes a config with this value and source."""
    scenarios.eventually(
        f"{key} of {kind} {name} as {wanted}",
        lambda: client.described(kind, name).get(key),
        lambda found: found == wanted,
    )


class ConfigTests:
    """A client's test module subclasses this and defines a `client` fixture that returns its `ConfigAdapter`."""

    @pytest.fixture
    def incremental_alter_configs(self, client: ConfigAdapter) -> None:
        if not client.incremental:
            pytest.skip("not applicable: this client version has no IncrementalAlterConfigs")

    @pytest.mark.usefixtures("incremental_alter_configs")
    def test_topic_config_change_takes_effect(self, client: ConfigAdapter) -> None:
        topic = scenarios.create(client, "change")
        large = [Record(b"x" * 3000)]
        client.produce(topic, large)
        client.alter("topic", topic, [("SET", "max.message.bytes", "2000"), ("SET", "retention.ms", " +77777777 ")])
        await_config(client, "topic", topic, "max.message.bytes", ("2000", SOURCE_TOPIC))
        await_config(client, "topic", topic, "retention.ms", ("77777777", SOURCE_TOPIC))
        assert_rejected("a record over the new limit", ERROR_MESSAGE_TOO_LARGE, lambda: client.produce(topic, large))
        client.alter("topic", topic, [("DELETE", "max.message.bytes", None)])
        await_config(client, "topic", topic, "max.message.bytes", (str(scenarios.MAX_MESSAGE_BYTES), SOURCE_DEFAULT))
        await_config(client, "topic", topic, "retention.ms", ("77777777", SOURCE_TOPIC))
        expect("offsets", client.produce(topic, large), [1])

    @pytest.mark.usefixtures("incremental_alter_configs")
    def test_list_config_supports_append_and_subtract(self, client: ConfigAdapter) -> None:
        topic = scenarios.create(client, "lists")
        client.alter("topic", topic, [("APPEND", "cleanup.policy", "compact")])
        await_config(client, "topic", topic, "cleanup.policy", ("delete,compact", SOURCE_TOPIC))
        client.alter("topic", topic, [("SUBTRACT", "cleanup.policy", "delete")])
        await_config(client, "topic", topic, "cleanup.policy", ("compact", SOURCE_TOPIC))
        client.alter("topic", topic, [("DELETE", "cleanup.policy", None)])
        await_config(client, "topic", topic, "cleanup.policy", ("delete", SOURCE_DEFAULT))
        assert_rejected(
            "APPEND to a config that is not a list",
            ERROR_INVALID_CONFIG,
            lambda: client.alter("topic", topic, [("APPEND", "retention.ms", "1")]),
        )

    @pytest.mark.usefixtures("incremental_alter_configs")
    def test_topics_inherit_a_changed_broker_config(self, client: ConfigAdapter) -> None:
        topic = scenarios.create(client, "follows")
        client.alter("broker", BROKER_ID, [("SET", "log.index.interval.bytes", "5000")])
        await_config(client, "broker", BROKER_ID, "log.index.interval.bytes", ("5000", SOURCE_BROKER))
        await_config(client, "topic", topic, "index.interval.bytes", ("5000", SOURCE_BROKER))
        client.alter("topic", topic, [("SET", "index.interval.bytes", "6000")])
        await_config(client, "topic", topic, "index.interval.bytes", ("6000", SOURCE_TOPIC))
        client.alter("broker", BROKER_ID, [("DELETE", "log.index.interval.bytes", None)])
        await_config(client, "broker", BROKER_ID, "log.index.interval.bytes", ("4096", SOURCE_DEFAULT))
        assert_rejected(
            "a read-only config",
            ERROR_INVALID_REQUEST,
            lambda: client.alter("broker", BROKER_ID, [("SET", "num.partitions", "5")]),
        )
        assert_rejected(
            "a wrong value",
            ERROR_INVALID_REQUEST,
            lambda: client.alter("broker", BROKER_ID, [("SET", "log.retention.ms", "soon")]),
        )

    @pytest.mark.usefixtures("incremental_alter_configs")
    @pytest.mark.default(failure="topic-configs")
    def test_invalid_topic_config_change_is_rejected(self, client: ConfigAdapter) -> None:
        topic = scenarios.create(client, "refusals")
        changes: list[tuple[str, int, Change]] = [
            ("an unknown config", ERROR_INVALID_CONFIG, ("SET", "no.such.config", "1")),
            ("a wrong value", ERROR_INVALID_CONFIG, ("SET", "retention.ms", "soon")),
            ("a value out of bounds", ERROR_INVALID_CONFIG, ("SET", "retention.ms", "-2")),
        ]
        for label, code, change in changes:
            assert_rejected(label, code, partial(client.alter, "topic", topic, [change]))
        assert_rejected(
            "an unknown topic",
            ERROR_UNKNOWN_TOPIC_OR_PARTITION,
            lambda: client.alter("topic", topic_name("never-there"), [("SET", "retention.ms", "5")]),
        )
        expect("source of the rejected config", client.described("topic", topic)["retention.ms"][1], SOURCE_DEFAULT)

    @pytest.mark.usefixtures("incremental_alter_configs")
    def test_harmful_broker_config_change_is_rejected(self, client: ConfigAdapter) -> None:
        for name, value in [
            ("log.retention.ms", "0"),
            ("log.roll.ms", "0"),
            ("max.connections.per.ip", "0"),
            ("max.connections", "0"),
            ("log.cleaner.dedupe.buffer.size", "1048576"),
            ("log.cleaner.threads", "0"),
            ("log.local.retention.ms", "604800001"),
            ("log.local.retention.ms", "-1"),
            ("num.io.threads", "0"),
            ("leader.replication.throttled.rate", "-1"),
            ("log.retention.hours", "5"),
            ("authorizer.class.name", "a.B"),
            ("advertised.listeners", "PLAINTEXT://host:1"),
        ]:
            assert_rejected(
                f"{name}={value}",
                ERROR_INVALID_REQUEST,
                partial(client.alter, "broker", BROKER_ID, [("SET", name, value)]),
            )

    @pytest.mark.usefixtures("incremental_alter_configs")
    def test_kafka_tuning_configs_are_accepted(self, client: ConfigAdapter) -> None:
        """Operators set these on running Kafka brokers. They must be accepted even if they have no effect."""
        names: dict[str, str | None] = {
            "num.io.threads": "9",
            "num.network.threads": "4",
            "num.replica.fetchers": "2",
            "num.recovery.threads.per.data.dir": "3",
            "background.threads": "11",
            "log.cleaner.threads": "2",
            "producer.id.expiration.ms": "86400001",
            "leader.replication.throttled.rate": "1000000",
            "follower.replication.throttled.rate": "1000000",
            "replica.alter.log.dirs.io.max.bytes.per.second": "1000000",
            "log.preallocate": "false",
            "transaction.partition.verification.enable": "true",
        }
        unknown = "plugin.no-broker-knows"
        changes: list[Change] = [("SET", name, value) for name, value in names.items()]
        client.alter("broker", BROKER_ID, [*changes, ("SET", unknown, "secret")])
        try:
            for name, value in names.items():
                await_config(client, "broker", BROKER_ID, name, (value, SOURCE_BROKER))
            await_config(client, "broker", BROKER_ID, unknown, (None, SOURCE_BROKER))
        finally:
            client.alter("broker", BROKER_ID, [("DELETE", name, None) for name in [*names, unknown]])

    @pytest.mark.usefixtures("incremental_alter_configs")
    def test_topic_configs_without_effect_are_accepted(self, client: ConfigAdapter) -> None:
        configs = {
            "preallocate": "true",
            "local.retention.ms": "-1",
            "local.retention.bytes": "5",
            "remote.log.copy.disable": "true",
            "remote.log.delete.on.disable": "true",
            "remote.storage.enable": "false",
        }
        topic = topic_name("tiered")
        client.create_topic(topic, 1, 1, configs)
        for name, value in configs.items():
            await_config(client, "topic", topic, name, (value, SOURCE_TOPIC))
        assert_rejected(
            "tiered storage",
            ERROR_INVALID_CONFIG,
            lambda: client.alter("topic", topic, [("SET", "remote.storage.enable", "true")]),
        )

    def test_alter_configs_replaces_all_topic_configs(self, client: ConfigAdapter) -> None:
        topic = scenarios.create(client, "replace", retention_ms="1234567", segment_ms="7654321")
        client.replace(topic, {"retention.ms": "88888888"})
        await_config(client, "topic", topic, "retention.ms", ("88888888", SOURCE_TOPIC))
        if client.incremental:
            await_config(client, "topic", topic, "segment.ms", ("604800000", SOURCE_DEFAULT))
