"""The topic configs of tiered storage, on a single broker. These tests also pass with `--kafka`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from brokers import EARLIEST, TOPIC_RESOURCE, Brokers, Error, error_code
from remote_topic import EARLIEST_LOCAL, LATEST_TIERED, MIB, TIERED, UNTIERED, UPLOADED, RemoteTopic

from cluster import eventually
from daemon import Daemon
from data import topic_name
from schema_codec import Message, Schemas

pytestmark = [
    pytest.mark.suite("remote-topics"),
    pytest.mark.full,
    pytest.mark.needs("kafka", kafka=["tiered-storage"]),
]

NewTopic = Callable[..., RemoteTopic]

INVALID = {
    "compacted": {"cleanup.policy": "compact"},
    "compacted and deleted": {"cleanup.policy": "compact,delete"},
    "local time above total": {"retention.ms": "1000", "local.retention.ms": "1001"},
    "local size above total": {"retention.bytes": "1000", "local.retention.bytes": "1001"},
    "unlimited local time": {"retention.ms": "1000", "local.retention.ms": "-1"},
    "unlimited local size": {"retention.bytes": "1000", "local.retention.bytes": "-1"},
    "local time below -2": {"local.retention.ms": "-3"},
    "no copying, shorter local time": {"remote.log.copy.disable": "true", "local.retention.ms": "1000"},
    "no copying, smaller local size": {"remote.log.copy.disable": "true", "local.retention.bytes": "1000"},
    "lag above local time": {"local.retention.ms": "1000", "remote.copy.lag.ms": "1001"},
    "lag above local size": {"local.retention.bytes": "1000", "remote.copy.lag.bytes": "1001"},
}


def try_create(brokers: Brokers, configs: dict[str, str]) -> Message:
    """Send CreateTopics, and return the topic's result."""
    topic: Message = {"Name": topic_name("invalid"), "NumPartitions": 1, "ReplicationFactor": 1}
    topic["Configs"] = [{"Name": name, "Value": value} for name, value in configs.items()]
    return brokers.call("CreateTopics", 7, {"Topics": [topic]})["Topics"][0]


def await_other_eviction(new_topic: NewTopic) -> None:
    """Wait until the broker has uploaded and evicted another topic, to show that it skips the test's topic."""
    witness = new_topic()
    witness.write(2)
    witness.await_evicted()


def test_new_topic_has_kafkas_defaults(single: Brokers, new_topic: NewTopic) -> None:
    defaults = {
        "remote.storage.enable": "false",
        "local.retention.ms": "-2",
        "local.retention.bytes": "-2",
        "remote.log.copy.disable": "false",
        "remote.log.delete.on.disable": "false",
        "remote.copy.lag.ms": "0",
        "remote.copy.lag.bytes": "-1",
    }
    configs = single.configs(TOPIC_RESOURCE, new_topic({}).name)
    assert {name: configs.get(name) for name in defaults} == defaults


@pytest.mark.chronik_only
def test_new_topic_is_backed_up_by_default(single: Brokers, new_topic: NewTopic) -> None:
    """Kafka has no `remote.backup.enable`."""
    assert single.configs(TOPIC_RESOURCE, new_topic({}).name)["remote.backup.enable"] == "true"


@pytest.mark.parametrize("case", INVALID)
def test_invalid_configs_are_rejected_on_creation_and_alteration(
    single: Brokers, new_topic: NewTopic, case: str
) -> None:
    result = try_create(single, UPLOADED | INVALID[case])
    assert result["ErrorCode"] == Error.INVALID_CONFIG
    assert result["ErrorMessage"]

    topic = new_topic(UPLOADED)
    before = single.configs(TOPIC_RESOURCE, topic.name)
    assert single.alter_configs(TOPIC_RESOURCE, topic.name, dict(INVALID[case])) == Error.INVALID_CONFIG
    assert single.configs(TOPIC_RESOURCE, topic.name) == before


def test_compacted_topic_cannot_become_tiered(single: Brokers, new_topic: NewTopic) -> None:
    topic = new_topic({"cleanup.policy": "compact"})
    assert single.alter_configs(TOPIC_RESOURCE, topic.name, {"remote.storage.enable": "true"}) == Error.INVALID_CONFIG


def test_broker_without_remote_storage_rejects_tiered_topics(
    new_broker: Callable[[Path], Daemon], schemas: Schemas, tmp_path: Path
) -> None:
    broker = new_broker(tmp_path / "data")
    try:
        broker.start()
        brokers = Brokers(schemas, [broker])
        assert try_create(brokers, TIERED)["ErrorCode"] == Error.INVALID_CONFIG
        topic = RemoteTopic.create(brokers)
        assert brokers.alter_configs(TOPIC_RESOURCE, topic.name, dict(TIERED)) == Error.INVALID_CONFIG
    finally:
        broker.kill()


def test_existing_records_are_tiered_once_the_topic_is(new_topic: NewTopic) -> None:
    topic = new_topic(UNTIERED)
    topic.write(3)
    topic.configure(dict(TIERED))
    topic.await_evicted()
    topic.verify()


def test_segments_older_than_local_retention_ms_are_evicted(new_topic: NewTopic) -> None:
    topic = new_topic(UPLOADED | {"local.retention.ms": "3600000"})
    old_end = topic.write(2, timestamp_ms=1_000)
    topic.write(2)
    topic.await_offset(EARLIEST_LOCAL, old_end)
    await_other_eviction(new_topic)
    assert topic.offset(EARLIEST_LOCAL) == old_end
    topic.verify()


def test_turning_tiering_off_requires_delete_on_disable(single: Brokers, new_topic: NewTopic) -> None:
    topic = new_topic()
    assert single.alter_configs(TOPIC_RESOURCE, topic.name, {"remote.storage.enable": "false"}) == Error.INVALID_CONFIG
    # AlterConfigs replaces all configs, so omitting the config turns it off too.
    resource = {"ResourceType": TOPIC_RESOURCE, "ResourceName": topic.name, "Configs": []}
    assert error_code(single.call("AlterConfigs", 2, {"Resources": [resource]})) == Error.INVALID_CONFIG


def test_turning_tiering_off_moves_the_log_start_and_it_can_be_turned_on_again(new_topic: NewTopic) -> None:
    topic = new_topic()
    topic.write(3)
    local_start = topic.await_evicted()

    topic.configure({"remote.storage.enable": "false", "remote.log.delete.on.disable": "true"})
    topic.await_offset(EARLIEST, local_start)
    assert topic.fetch(0)["ErrorCode"] == Error.OFFSET_OUT_OF_RANGE
    topic.write(2)
    topic.verify(local_start)

    # Clients see the new start before the background task has committed it.
    await_other_eviction(new_topic)
    topic.configure({"remote.storage.enable": "true"})
    assert topic.await_evicted() > local_start
    assert topic.offset(EARLIEST) == local_start
    topic.verify(local_start)


def test_with_copying_disabled_local_data_follows_total_retention(new_topic: NewTopic) -> None:
    """KAFKA-17236"""
    topic = new_topic()
    old_end = topic.write(3)
    local_start = topic.await_evicted()
    topic.configure({"remote.log.copy.disable": "true", "local.retention.bytes": "-2"})
    await_other_eviction(new_topic)
    topic.write(4)
    await_other_eviction(new_topic)
    assert topic.offset(LATEST_TIERED) < old_end
    assert topic.offset(EARLIEST_LOCAL) == local_start
    topic.verify()

    topic.configure({"retention.bytes": MIB})
    eventually("records that were never uploaded expire", lambda: topic.offset(EARLIEST) > old_end)
    eventually("their segments are deleted", lambda: topic.segment_offsets(topic.leader())[0] > old_end)
    topic.verify(topic.offset(EARLIEST_LOCAL))


def test_copy_lag_postpones_uploads(new_topic: NewTopic) -> None:
    topic = new_topic(UPLOADED | {"remote.copy.lag.ms": "3600000"})
    topic.write(3)
    await_other_eviction(new_topic)
    assert topic.offset(LATEST_TIERED) == -1
    topic.configure({"remote.copy.lag.ms": "0"})
    eventually("the upload starts", lambda: topic.offset(LATEST_TIERED) >= 0)
