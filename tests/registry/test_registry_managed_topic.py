"""Kafka clients cannot damage the topic that the schema registry manages."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from cli_tool import LONG_TIMEOUTS, printed
from link_site import DELETE, POLICY_VIOLATION, SET, TRANSACTION_KEY, TRANSACTIONAL, await_value
from registry_validation import (
    MANAGED,
    SCHEMA_TOPIC,
    Produced,
    RegistrySite,
    avro_record,
    produce_request,
    record,
    single_node,
)

import wire
from data import topic_name
from schema_codec import Message

pytestmark = [
    pytest.mark.suite("registry-validation"),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

APPEND, SUBTRACT = 2, 3
RELEASE = "chronik schema release"
NOOP = record(None, b'{"keytype":"NOOP","magic":0}')
RESOURCE = {"ResourceType": 2, "ResourceName": SCHEMA_TOPIC}


@pytest.fixture(scope="module")
def shared_site(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistrySite]:
    with single_node(binary, tmp_path_factory.mktemp("managed")) as started:
        started.register("first")
        yield started


@pytest.fixture
def site(shared_site: RegistrySite) -> Iterator[RegistrySite]:
    """A node whose registry must still have its schemas, and accept new ones, after the test."""
    yield shared_site
    subject = topic_name("after")
    assert shared_site.register(subject, avro_record("After", **{subject.replace("-", "_"): "int"})) > 1
    assert shared_site.rest("GET", "/subjects/first/versions") == [1]
    assert shared_site.rest("GET", "/chronik/status")["problems"] == []


def expect_violation(result: Message, remedy: str = RELEASE) -> None:
    assert result["ErrorCode"] == POLICY_VIOLATION and remedy in result["ErrorMessage"], result


def described_configs(site: RegistrySite) -> list[Message]:
    """Return the configs that are set on the registry's topic."""
    (result,) = site.demand("DescribeConfigs", 4, {"Resources": [RESOURCE | {"ConfigurationKeys": None}]})["Results"]
    return [it for it in result["Configs"] if it["ConfigSource"] == 1]


@pytest.mark.default(failure="managed-schema-topic")
def test_clients_cannot_write_trim_grow_or_delete_the_topic(site: RegistrySite) -> None:
    """Case 10: an external registry's first write is such a record."""
    end, result = site.offset(SCHEMA_TOPIC), site.produce(SCHEMA_TOPIC, NOOP)
    assert result.code == POLICY_VIOLATION and RELEASE in result.message
    assert site.try_trim(SCHEMA_TOPIC, end) == site.try_grow(SCHEMA_TOPIC, 2) == {POLICY_VIOLATION}
    for topic in ({"Name": SCHEMA_TOPIC}, {"Name": None, "TopicId": site.topic_id(SCHEMA_TOPIC)}):
        expect_violation(site.call("DeleteTopics", 6, {"Topics": [topic], "TimeoutMs": 60_000})["Responses"][0])
    assert site.offset(SCHEMA_TOPIC) == end


def test_transaction_cannot_write_to_the_topic_and_its_marker_is_harmless(site: RegistrySite) -> None:
    """Case 10."""

    def coordinate(api: str, version: int, request: Message) -> Message:
        return site.coordinate("writer", api, version, request, TRANSACTION_KEY)

    producer = coordinate("InitProducerId", 4, {"TransactionalId": "writer", "TransactionTimeoutMs": 900_000})
    fields = {"TransactionalId": "writer", **{name: producer[name] for name in ("ProducerId", "ProducerEpoch")}}
    added = {**fields, "Topics": [{"Name": SCHEMA_TOPIC, "Partitions": [0]}]}
    coordinate("AddPartitionsToTxn", 3, {f"V3AndBelow{name}": value for name, value in added.items()})
    header = {"producer_id": producer["ProducerId"], "producer_epoch": producer["ProducerEpoch"], "base_sequence": 0}
    data = wire.batch(b"{}", attributes=TRANSACTIONAL, **header).encode()
    for version in (9, 12):
        request = produce_request(SCHEMA_TOPIC, data, transactional_id="writer")
        assert Produced.of(site.call("Produce", version, request)).code == POLICY_VIOLATION
    coordinate("EndTxn", 3, {**fields, "Committed": True})
    await_value("the marker", lambda: len(site.batches(SCHEMA_TOPIC)[-1].records()), 0)


@pytest.mark.parametrize(
    ("operation", "name", "value"),
    [
        (SET, MANAGED, "false"),
        (DELETE, MANAGED, None),
        (SET, "cleanup.policy", "delete"),
        (APPEND, "cleanup.policy", "delete"),
        (SUBTRACT, "cleanup.policy", "compact"),
        (DELETE, "cleanup.policy", None),
        (SET, "unclean.leader.election.enable", "true"),
        (DELETE, "flush.messages", None),
        (SET, "remote.backup.enable", "false"),
    ],
)
def test_config_change_that_could_lose_schemas_is_rejected(
    site: RegistrySite, operation: int, name: str, value: str | None
) -> None:
    before = site.configs(SCHEMA_TOPIC)
    configs = [{"Name": name, "ConfigOperation": operation, "Value": value}, {"Name": "segment.ms", "Value": "77777"}]
    for validates_only in (True, False):
        request = {"Resources": [RESOURCE | {"Configs": configs}], "ValidateOnly": validates_only}
        expect_violation(site.call("IncrementalAlterConfigs", 1, request)["Responses"][0])
    assert site.configs(SCHEMA_TOPIC) == before


def test_legacy_alter_configs_must_repeat_the_protected_configs(site: RegistrySite) -> None:
    own = {it["Name"]: it["Value"] for it in described_configs(site)}

    def replace(configs: dict[str, str]) -> Message:
        resource = RESOURCE | {"Configs": [{"Name": name, "Value": value} for name, value in configs.items()]}
        return site.call("AlterConfigs", 2, {"Resources": [resource]})["Responses"][0]

    for omitted in (MANAGED, "cleanup.policy"):
        expect_violation(replace({name: value for name, value in own.items() if name != omitted}))
    expect_violation(replace({}))
    compaction = {"segment.ms": "60000", "delete.retention.ms": "1000", "min.cleanable.dirty.ratio": "0.1"}
    assert replace(own | compaction)["ErrorCode"] == 0
    assert (own | compaction).items() <= site.configs(SCHEMA_TOPIC).items()


def test_ownership_is_a_read_only_config_that_mirror_maker_does_not_copy(site: RegistrySite) -> None:
    assert [(it["Name"], it["Value"]) for it in described_configs(site) if it["ReadOnly"]] == [(MANAGED, "true")]


@pytest.mark.parametrize(
    ("entry", "code", "output"),
    [
        ("{name: _schemas, config: {cleanup.policy: delete}}", 1, RELEASE),
        ("{name: _schemas, config: {schema.registry.managed: null}}", 0, "No changes."),
        ("{name: _schemas, partitions: 2}", 1, RELEASE),
        ("{name: claimed, config: {schema.registry.managed: true}}", 0, "No changes."),
    ],
    ids=["policy", "ownership", "partitions", "claim"],
)
def test_apply_changes_nothing(site: RegistrySite, tmp_path: Path, entry: str, code: int, output: str) -> None:
    before, file = site.configs(SCHEMA_TOPIC), tmp_path / "resources.yaml"
    file.write_text(f"topics: [{entry}]\n")
    done = site.tool.run("apply", "-f", str(file), *LONG_TIMEOUTS)
    assert done.returncode == code and output in " ".join((done.stdout + done.stderr).decode().split()), printed(done)
    assert (site.configs(SCHEMA_TOPIC), "claimed" in site.topics()) == (before, False)


@pytest.mark.default(normal="managed-schema-topic")
def test_released_topic_belongs_to_clients_until_it_is_adopted(site: RegistrySite) -> None:
    site.rest("POST", "/chronik/release")
    site.accepts(SCHEMA_TOPIC, NOOP)
    request = {"Resources": [RESOURCE | {"Configs": [{"Name": MANAGED, "Value": "true"}]}]}
    expect_violation(site.call("IncrementalAlterConfigs", 1, request)["Responses"][0], "chronik schema adopt")
    site.rest("POST", "/chronik/adopt")
    assert site.produce(SCHEMA_TOPIC, NOOP).code == POLICY_VIOLATION
