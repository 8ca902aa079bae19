"""Validation on produce, on a single node: which records pass, and in which order."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import confluent_kafka
import pytest
from archives import unpack
from batch_client import CODECS, Producer
from cli_tool import LONG_TIMEOUTS
from link_site import await_value
from registry_validation import (
    IDS,
    INVALID_CONFIG,
    INVALID_RECORD,
    KEYS,
    MANAGED,
    PAYLOAD,
    PAYLOADS,
    UNKNOWN_ID,
    VALUES,
    Produced,
    RegistrySite,
    avro_record,
    batch,
    framed,
    produce_request,
    record,
    single_node,
)

import wire
from prerequisites import ROOT

pytestmark = [
    pytest.mark.suite("registry-validation"),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

STRATEGY = "confluent.value.subject.name.strategy"
JAVA_PACKAGE = "io.confluent.kafka.serializers.subject."
PROTO = """syntax = "proto3"; package shop;
    message Order { int64 id = 1; string state = 2; message Line { string item = 1; } }
    message Refund { int64 id = 1; }"""
JSON_SCHEMA = json.dumps({"title": "shop.Cart", "properties": {"id": {"type": "integer"}}, "required": ["id"]})
# Larger than the window through which the log decompresses, so that a worker must check the record.
LARGE = bytes(100_000)
RECORD_BYTES_MAX = 8 << 20


@pytest.fixture(scope="module")
def site(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistrySite]:
    with single_node(binary, tmp_path_factory.mktemp("validation")) as started:
        yield started


def avro_string(text: bytes) -> bytes:
    return wire.varint(len(text)) + text


@pytest.mark.default(normal="schema-validation")
def test_ids_of_all_versions_of_the_subject_and_nulls_are_accepted(site: RegistrySite) -> None:
    topic = site.new_topic(IDS)
    ids = [site.register(f"{topic}-value", schema) for schema in ('"int"', '"long"')]
    values = [framed(ids[0]), None, framed(ids[1], b"the payload is not checked"), framed(ids[0], b"")]
    site.accepts(topic, *(record(value, b"the key is not checked") for value in values))
    assert site.values(topic) == values


@pytest.mark.default(failure="schema-validation")
def test_batch_with_invalid_records_is_rejected_with_their_indexes(site: RegistrySite) -> None:
    topic, valid = site.new_subject()
    foreign = site.register("another-value", '"double"')
    result = site.produce(topic, valid, b"{}", valid, b"", framed(UNKNOWN_ID), None, framed(foreign), valid[:4], valid)
    unregistered = f"is not registered under subject '{topic}-value'; register it"
    causes = {1: "byte 123", 3: "too short", 4: f"{UNKNOWN_ID} {unregistered}", 6: unregistered, 7: "too short"}
    assert (result.code, list(result.records)) == (INVALID_RECORD, list(causes))
    assert all(cause in (result.records[index] or "") for index, cause in causes.items()), result
    assert site.values(topic) == []


def test_many_invalid_records_get_a_bounded_response(site: RegistrySite) -> None:
    result = site.produce(site.new_topic(IDS), *[b"{}"] * 2_000)
    assert (len(result.records), sum(message is not None for message in result.records.values())) == (1_024, 20)


@pytest.mark.parametrize(
    "switches", [(KEYS, VALUES), [f"redpanda.{it}.schema.id.validation" for it in ("key", "value")]]
)
def test_keys_and_values_have_their_own_switches_and_subjects(site: RegistrySite, switches: list[str]) -> None:
    topic = site.new_topic({switches[0]: "true"})
    key, value = framed(site.register(f"{topic}-key", '"int"')), framed(site.register(f"{topic}-value"))
    site.accepts(topic, record(b"any", None), record(b"any", key))
    site.rejects(topic, record(None, value), f"subject '{topic}-key'")
    site.configure(topic, {switches[1]: "true"})
    site.accepts(topic, record(value, key))
    assert list(site.produce(topic, record(value, key), record(key, key), record(value, value)).records) == [1, 2]
    site.configure(topic, {switches[0]: "false", switches[1]: None})
    site.accepts(topic, record(b"any", b"any"))


@pytest.mark.parametrize("configs", [IDS, PAYLOADS], ids=["ids", "payloads"])
def test_last_header_precedes_the_prefix_and_either_may_have_a_guid(
    site: RegistrySite, configs: dict[str, str]
) -> None:
    topic, valid = site.new_subject(configs)
    guid = b"\1" + uuid.UUID(site.rest("GET", f"/subjects/{topic}-value/versions/1")["guid"]).bytes
    site.accepts(topic, guid + b"\0", record(b"\0", __value_schema_id=guid), record(b"\0", __value_schema_id=valid[:5]))
    site.accepts(
        topic, record(valid, __value_schema_id=None, __key_schema_id=b"x"), record(None, __value_schema_id=b"")
    )
    site.rejects(topic, b"\1" + bytes(17), "00000000-0000-0000-0000-000000000000 is not registered")
    site.rejects(topic, record(b"\0", __key_schema_id=guid), "too short")
    twice = record(valid, __value_schema_id=guid)
    twice.headers += [("__value_schema_id", framed(UNKNOWN_ID, b"")), ("trace", b"1")]
    for invalid in (twice, record(b"{}", trace=b"1")):
        assert list(site.produce(topic, valid, invalid).records) == [1]


@pytest.mark.parametrize(
    ("config", "strategy", "subject"),
    [
        (STRATEGY, f"{JAVA_PACKAGE}RecordNameStrategy", "{name}"),
        (STRATEGY, f"{JAVA_PACKAGE}TopicRecordNameStrategy", "{topic}-{name}"),
        ("redpanda.value.subject.name.strategy", "TopicRecordNameStrategy", "{topic}-{name}"),
    ],
)
def test_strategies_name_the_subject_after_the_record(
    site: RegistrySite, config: str, strategy: str, subject: str
) -> None:
    topic = site.new_topic(IDS | {config: strategy})

    def register(name: str, schema: str, kind: str) -> int:
        return site.register(subject.format(topic=topic, name=name), schema, kind)

    proto = register("shop.Order", PROTO, "PROTOBUF")
    register("shop.Order.Line", PROTO, "PROTOBUF")
    user, cart = register("shop.User", avro_record("shop.User"), "AVRO"), register("shop.Cart", JSON_SCHEMA, "JSON")
    order, line, refund = (framed(proto, indexes) for indexes in (b"\0", b"\4\0\0", b"\2\2"))
    site.accepts(topic, framed(user), framed(cart), order, line, order)
    assert list(site.produce(topic, order, refund, order, framed(proto, b"\2\x10")).records) == [1, 3]
    misplaced = site.register(f"{topic}-value", avro_record("shop.Other"))
    site.rejects(topic, framed(misplaced), f"subject '{subject.format(topic=topic, name='shop.Other')}'")
    site.rejects(topic, framed(site.register("unnamed")), "no record name")
    site.rejects(topic, framed(UNKNOWN_ID), f"has no schema {UNKNOWN_ID}")
    site.configure(topic, {config: "TopicNameStrategy"})
    site.accepts(topic, framed(misplaced))


@pytest.mark.parametrize(
    ("config", "value"), [("schema.validation.context", ".{}"), ("confluent.schema.validation.context.name", "{}")]
)
def test_ids_are_those_of_the_topics_context(site: RegistrySite, config: str, value: str) -> None:
    topic = site.new_topic(IDS)
    site.configure(topic, {config: value.format(topic)})
    default = framed(site.register(f"{topic}-value", avro_record("InDefault")))
    site.rejects(topic, default, f"subject ':.{topic}:{topic}-value'")
    site.accepts(topic, framed(site.register(f":.{topic}:{topic}-value")))
    site.configure(topic, {config: None})
    site.accepts(topic, default)


def test_alias_into_another_context_selects_that_contexts_schema(site: RegistrySite) -> None:
    topic, _ = site.new_subject(PAYLOADS)
    aliased = site.register(f":.{topic}:shared", avro_record("Flags", a="boolean", b="boolean", c="boolean"))
    assert "Flags" not in site.rest("GET", f"/schemas/ids/{aliased}")["schema"]
    site.rest("PUT", f"/config/{topic}-value", {"alias": f":.{topic}:shared"})
    await_value("error of Produce", lambda: site.produce(topic, framed(aliased, b"\1\1\1")).code, 0)
    site.rejects(topic, framed(aliased, b"\0"), "does not match")


@pytest.mark.parametrize(
    ("kind", "schema", "valid", "invalid"),
    [
        ("AVRO", avro_record("Order", id="long", state="string"), b"\2\4ok", [b"", b"\2\4o", b"\2\4ok!", b"\2\2\xff"]),
        ("PROTOBUF", PROTO, b"\0\x08\1\x12\2ok", [b"", b"\0\x12\2o", b"\0\x12\1\xff", b"\2\x10", b"\0\x08"]),
        ("JSON", JSON_SCHEMA, b'{"id": 1}', [b"", b"{}", b'{"id": "1"}', b'{"id": 1} x', b'{"id": 1']),
    ],
    ids=["avro", "protobuf", "json"],
)
def test_payloads_must_decode_completely(
    site: RegistrySite, kind: str, schema: str, valid: bytes, invalid: list[bytes]
) -> None:
    """Case 28: a truncated payload is reported with the reason."""
    topic = site.new_topic(PAYLOADS)
    schema_id = site.register(f"{topic}-value", schema, kind)
    site.accepts(topic, framed(schema_id, valid), None)
    for payload in invalid:
        site.rejects(topic, framed(schema_id, payload), f"does not match schema {schema_id} of subject '{topic}-value'")
    site.configure(topic, {PAYLOAD: "false"})
    site.accepts(topic, *(framed(schema_id, payload) for payload in invalid))


def test_soft_deleted_schema_is_accepted_until_it_is_deleted_permanently(site: RegistrySite) -> None:
    topic, valid = site.new_subject(PAYLOADS)
    site.register("keeps-the-id")
    site.rest("DELETE", f"/subjects/{topic}-value")
    assert f"{topic}-value" not in site.rest("GET", "/subjects")
    site.accepts(topic, valid)
    site.rest("DELETE", f"/subjects/{topic}-value?permanent=true")
    assert f"{topic}-value" not in site.rest("GET", "/subjects?deleted=true")
    site.rejects(topic, valid, "is not registered")


@pytest.mark.parametrize("stored", ["producer", "uncompressed", "zstd"])
def test_small_and_large_records_are_checked_in_every_codec(site: RegistrySite, stored: str) -> None:
    topic, valid = site.new_subject(IDS | {"compression.type": stored})
    for codec in CODECS:
        for padding in (bytes(200), LARGE):
            site.accepts(topic, valid + padding, valid, codec=codec)
            result = site.produce(
                topic, valid + padding, framed(UNKNOWN_ID, padding), valid, b"x" + padding, codec=codec
            )
            assert (result.code, list(result.records)) == (INVALID_RECORD, [1, 3]), codec
    assert site.offset(topic) == 4 * len(CODECS)


def test_every_produce_version_is_checked(site: RegistrySite) -> None:
    topic, valid = site.new_subject()
    for version in range(3, 14):
        results = []
        for value in (valid, b"{}"):
            request = produce_request(topic, batch(value))
            request["TopicData"][0]["TopicId"] = site.topic_id(topic)
            results.append(Produced.of(site.call("Produce", version, request)))
        assert [(it.code, list(it.records)) for it in results] == [(0, []), (INVALID_RECORD, [0] * (version >= 8))]


def test_invalid_batch_does_not_affect_other_topics_of_its_request(site: RegistrySite) -> None:
    (first, _), (second, valid), plain = site.new_subject(), site.new_subject(PAYLOADS), site.new_topic({})
    request = produce_request(first, batch(b"{}"))
    for topic, value in ((second, valid), (plain, b"{}")):
        request["TopicData"] += produce_request(topic, batch(value))["TopicData"]
    responses = site.call("Produce", 9, request)["Responses"]
    assert [it["PartitionResponses"][0]["ErrorCode"] for it in responses] == [INVALID_RECORD, 0, 0]


@pytest.mark.parametrize("is_idempotent", [True, False], ids=["idempotent", "plain"])
def test_later_batches_stay_behind_a_parked_one(site: RegistrySite, is_idempotent: bool) -> None:
    topic, valid = site.new_subject()
    producer_id = site.new_producer_id()
    values = [valid + bytes([number]) + (bytes(2_000_000) if number % 5 == 0 else b"") for number in range(10)]
    batches = [
        batch(value, codec="gzip", producer=Producer(producer_id, 0, number) if is_idempotent else None)
        for number, value in enumerate(values)
    ]
    assert [(it.code, it.offset) for it in site.pipeline(topic, *batches)] == [(0, at) for at in range(10)]
    if is_idempotent:
        assert [(it.code, it.offset) for it in site.pipeline(topic, *batches[5:])] == [(0, at) for at in range(5, 10)]
    assert site.values(topic) == values


def test_acks_0_keeps_the_order_and_an_invalid_record_closes_the_connection(site: RegistrySite) -> None:
    topic, valid = site.new_subject()
    with site.at_leader(topic) as channel:
        for value in (valid + LARGE, valid, b"{}"):
            channel.send("Produce", 9, produce_request(topic, batch(value, codec="gzip"), acks=0))
        with pytest.raises(wire.Closed):
            channel.receive()
    await_value("the values", lambda: site.values(topic), [valid + LARGE, valid])


def test_librdkafka_commits_validated_records_in_order_and_must_abort_after_an_invalid_one(site: RegistrySite) -> None:
    topic, valid = site.new_subject(PAYLOADS)
    values = [valid[:5] + avro_string(b"%d" % number) for number in range(500)]
    settings: dict[str, Any] = {"bootstrap.servers": site.bootstrap, "log_level": 0, "batch.num.messages": 10}
    producer = confluent_kafka.Producer(settings | {"transactional.id": topic})
    producer.init_transactions(90)
    for is_valid in (True, True, False):
        producer.begin_transaction()
        for value in values if is_valid else [b"{}"]:
            producer.produce(topic, value)
        if is_valid:
            producer.commit_transaction(90)
            continue
        with pytest.raises(confluent_kafka.KafkaException) as raised:
            producer.commit_transaction(90)
        assert raised.value.args[0].txn_requires_abort()
        producer.abort_transaction(90)
    await_value("the last stable offset", lambda: site.offset(topic, is_committed=True) - site.offset(topic), 0)
    assert site.values(topic) == values * 2


def test_hostile_payloads_exhaust_a_budget_while_other_clients_continue(site: RegistrySite) -> None:
    """Case 27."""
    nulls = wire.varint(10**9) + b"\0"
    hostile = [
        ("AVRO", json.dumps({"type": "array", "items": "null"}), nulls),
        ("AVRO", avro_record("Node", next=["null", "Node"]), b"\2" * 100_000 + b"\0"),
        ("JSON", "{}", b"[" * 100_000 + b"]" * 100_000),
        ("PROTOBUF", PROTO, b"\0" + b"\x7b" * 100_000),
    ]
    other, valid = site.new_subject(PAYLOADS)
    for kind, schema, payload in hostile:
        topic = site.new_topic(PAYLOADS)
        value = framed(site.register(f"{topic}-value", schema, kind), payload)
        with ThreadPoolExecutor() as pool:
            results = pool.submit(site.pipeline, topic, *[batch(value, codec="gzip")] * 5)
            site.accepts(other, valid)
            assert {(it.code, *it.records) for it in results.result()} == {(INVALID_RECORD, 0)}, schema


def test_record_that_decompresses_beyond_the_limit_is_rejected_unread(site: RegistrySite) -> None:
    """Case 27."""
    topic, valid = site.new_subject()
    large = valid + bytes(RECORD_BYTES_MAX)
    site.rejects(topic, large, f"at most {RECORD_BYTES_MAX}; split it, or raise max.message.bytes", codec="zstd")
    site.configure(topic, {"max.message.bytes": str(2 * RECORD_BYTES_MAX)})
    await_value("error of Produce", lambda: site.produce(topic, large, codec="zstd").code, 0)


def config_errors(site: RegistrySite, name: str, value: str) -> list[tuple[int, str]]:
    """Set a config in a new topic and through both config APIs. Return the error codes and messages."""
    configs = [{"Name": name, "Value": value}]
    topic = {"Name": f"new-{uuid.uuid4()}", "NumPartitions": 1, "ReplicationFactor": 1, "Configs": configs}
    request = {"Resources": [{"ResourceType": 2, "ResourceName": site.new_topic({}), "Configs": configs}]}
    results = site.call("CreateTopics", 7, {"Topics": [topic]})["Topics"]
    results += site.call("IncrementalAlterConfigs", 1, request)["Responses"]
    results += site.call("AlterConfigs", 2, request)["Responses"]
    return [(it["ErrorCode"], it["ErrorMessage"] or "") for it in results]


def expect_invalid_config(site: RegistrySite, name: str, value: str, remedy: str) -> None:
    errors = config_errors(site, name, value)
    assert all(code == INVALID_CONFIG and remedy in message for code, message in errors), errors


def test_unknown_strategy_is_an_invalid_config(site: RegistrySite) -> None:
    expect_invalid_config(site, STRATEGY, "com.example.Strategy", "TopicRecordNameStrategy")


def test_configs_require_a_registry(binary: Path, tmp_path: Path) -> None:
    with single_node(binary, tmp_path, has_registry=False) as site:
        for name, value in [(VALUES, "TRUE"), (KEYS, "true"), (PAYLOAD, "true"), (STRATEGY, "RecordNameStrategy")]:
            expect_invalid_config(site, name, value, "schema.registry.port")
        assert config_errors(site, VALUES, "false") == [(0, "")] * 3
        assert not {VALUES, PAYLOAD, MANAGED} & set(site.configs(site.new_topic({})))


def test_configs_require_a_finalized_upgrade(binary: Path, tmp_path: Path) -> None:
    unpack(ROOT / "tests/stored/format-10/node.tar.xz", tmp_path / "data")
    with single_node(binary, tmp_path) as site:
        expect_invalid_config(site, VALUES, "true", "chronik upgrade finalize")
        site.tool.text("upgrade", "finalize", *LONG_TIMEOUTS)
        site.accepts(*site.new_subject())
