"""A value survives `consume | produce`, and payload validation refuses only what is invalid or expensive."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from registry_validation import (
    INVALID_RECORD,
    PAYLOADS,
    RegistrySite,
    avro_record,
    batch,
    framed,
    record,
    single_node,
)

import wire
from checks import expect

pytestmark = [pytest.mark.suite("registry-validation"), pytest.mark.full, pytest.mark.chronik_only]

EVENTS = f"[{avro_record('Created', id='long')}, {avro_record('Deleted', id='long')}]"
DELETED = "message Deleted { int64 id = 1; }"
MESSAGES = f'syntax = "proto3"; message Created {{ int64 id = 1; }} {DELETED}'
DECIMAL = {"type": "bytes", "logicalType": "decimal", "precision": 20, "scale": 2}
TIMESTAMP = {"type": "long", "logicalType": "timestamp-millis"}


@pytest.fixture(scope="module")
def site(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegistrySite]:
    with single_node(binary, tmp_path_factory.mktemp("values")) as running:
        yield running


def with_schema(site: RegistrySite, schema: str, kind: str = "AVRO", *payloads: bytes) -> tuple[str, int]:
    """Create a topic that validates payloads and has these. Return it with the id of its schema."""
    topic = site.new_topic(PAYLOADS)
    schema_id = site.register(f"{topic}-value", schema, kind)
    if payloads:
        site.accepts(topic, *(framed(schema_id, it) for it in payloads))
    return topic, schema_id


@pytest.mark.parametrize(
    ("kind", "schema", "payloads"),
    [
        pytest.param("AVRO", EVENTS, [b"\0\x0e", b"\2\x0e"], id="records"),
        pytest.param("AVRO", '["null", "int", "long"]', [b"\2\x0e", b"\4\x0e", b"\0"], id="numbers"),
        pytest.param("AVRO", json.dumps(["string", "bytes", TIMESTAMP]), [b"\0\2a", b"\2\2a", b"\4\2"], id="texts"),
        pytest.param("PROTOBUF", MESSAGES, [b"\0\x08\7", b"\2\2\x08\7"], id="messages"),
        pytest.param("PROTOBUF", f'syntax = "proto3"; {DELETED}', [b"\0\x08\7\x10\1"], id="unknown-field"),
        pytest.param("PROTOBUF", "message M { optional string s = 1; }", [b"\0\x0a\1\xff"], id="not-utf-8"),
        pytest.param("JSON", "{}", [b"null", b'{"@type":"a","n":[1.50,123456789012345678901]}'], id="json"),
    ],
)
def test_copy_has_the_same_payloads(site: RegistrySite, kind: str, schema: str, payloads: list[bytes]) -> None:
    """Both JSON records and bare decoded values are encoded to the bytes that they came from."""
    source, _ = with_schema(site, schema, kind, *payloads)
    copy, schema_id = with_schema(site, schema, kind)
    lines = site.tool.raw("consume", source, "--format", "json")
    site.tool.json("produce", copy, "--value-schema", "latest", given=lines)
    values = site.tool.raw("consume", source, "--value-format", "schema")
    site.tool.text("produce", copy, "--value-schema", "latest", given=values)
    expect("the copies", site.values(copy), [framed(schema_id, it) for it in payloads] * 2)


def test_key_is_copied_with_its_message(site: RegistrySite) -> None:
    topic = site.new_topic({})
    key = framed(site.register(f"{topic}-key", MESSAGES, "PROTOBUF"), b"\2\2\x08\7")
    site.accepts(topic, record(None, key))
    site.tool.json(
        "produce", topic, "--key-schema", "latest", given=site.tool.raw("consume", topic, "--format", "json")
    )
    expect("the keys", [it.key for it in site.records(topic)], [key, key])


def test_output_names_the_event_and_grep_finds_it(site: RegistrySite) -> None:
    avro, _ = with_schema(site, EVENTS, "AVRO", b"\0\x0e", b"\2\x0e")
    found = site.tool.json_lines("consume", avro, "--grep", "Deleted")
    expect("Avro", [it["value_decoded"] for it in found], [{"Deleted": {"id": 7}}])
    error = site.tool.error_text("produce", avro, '{"id":7}', "--value-schema", "latest", code=2)
    assert "fits both 'Created' and 'Deleted'" in error, error
    protobuf, _ = with_schema(site, MESSAGES, "PROTOBUF", b"\0\x08\7", b"\2\2\x08\7")
    found = site.tool.json_lines("consume", protobuf, "--grep", "Deleted")
    expect("Protobuf", [(it["value_schema"]["message"], it["value_decoded"]) for it in found], [("Deleted", {"id": 7})])


def test_copy_into_a_newer_schema_keeps_the_value_or_fails(site: RegistrySite) -> None:
    source, _ = with_schema(site, f'syntax = "proto3"; {DELETED}', "PROTOBUF", b"\0\x08\7")
    copy, schema_id = with_schema(site, MESSAGES, "PROTOBUF")
    lines = site.tool.raw("consume", source, "--format", "json")
    site.tool.json("produce", copy, "--value-schema", "latest", given=lines)
    expect("the copy", site.values(copy), [framed(schema_id, b"\2\2\x08\7")])

    topic, _ = with_schema(site, avro_record("R", f="string"), "AVRO", b"\4" + "é".encode())
    site.register(f"{topic}-value", avro_record("R", f="bytes"))
    lines = site.tool.raw("consume", topic, "--format", "json")
    error = site.tool.error_text("produce", topic, "--format", "json", "--value-schema", "latest", given=lines, code=2)
    assert "would change the value" in error, error


def test_copy_converts_one_record_type_but_does_not_merge_two(site: RegistrySite) -> None:
    created, _ = with_schema(site, avro_record("Created", id="long"), "AVRO", b"\x0e")
    deleted, schema_id = with_schema(site, avro_record("Deleted", id="long"), "AVRO", b"\x10")
    first, second = (site.tool.raw("consume", it, "--format", "json") for it in (created, deleted))
    site.tool.json("produce", deleted, "--value-schema", "latest", given=first)
    expect("the records", site.values(deleted), [framed(schema_id, b"\x10"), framed(schema_id, b"\x0e")])
    error = site.tool.error_text(
        "produce", deleted, "--format", "json", "--value-schema", "latest", given=first + second, code=2
    )
    assert "both would become Deleted" in error, error


def test_text_is_not_stored_as_the_bytes_of_a_decimal(site: RegistrySite) -> None:
    topic, schema_id = with_schema(site, avro_record("Price", p=DECIMAL))
    for text in ["12,50", "+5.00", ".5", " 1.50", "$5", "1e3", "n/a"]:
        error = site.tool.error_text("produce", topic, json.dumps({"p": text}), "--value-schema", "latest", code=2)
        assert "field 'p'" in error and "write a number without quotes" in error, error
    site.tool.text("produce", topic, '{"p": "12.50"}', "--value-schema", "latest")
    expect("the values", site.values(topic), [framed(schema_id, b"\4" + (1250).to_bytes(2))])


@pytest.mark.parametrize(
    ("pattern", "valid", "invalid"),
    [
        pytest.param(r"^(?!\s*$).+", "some text " * 20_000, " " * 12_000, id="lookahead"),
        pytest.param(r"^((?!secret).)*$", "some text " * 20_000, "a secret", id="repeated-lookahead"),
        pytest.param(r"^[\w-\.]+@([\w-]+\.)+[\w-]{2,4}$", "a.b-c@d.org", "a+b@d.org", id="hyphen"),
        pytest.param(r"^\p{XDigit}+\Q.*\E$", "0aF.*", "0aFxx", id="java"),
    ],
)
def test_pattern_is_enforced(site: RegistrySite, pattern: str, valid: str, invalid: str) -> None:
    topic, schema_id = with_schema(site, json.dumps({"type": "string", "pattern": pattern}), "JSON")
    site.accepts(topic, framed(schema_id, json.dumps(valid).encode()))
    site.tool.text("produce", topic, "--value-schema", "latest", given=json.dumps(valid).encode())
    site.rejects(topic, framed(schema_id, json.dumps(invalid).encode()), "does not match the pattern")


def test_result_of_a_record_does_not_depend_on_its_batch(site: RegistrySite) -> None:
    def event(number: int) -> dict[str, Any]:
        return {"properties": {"type": {"const": f"event-{number}"}}, "required": ["type", "id"]}

    schema = json.dumps({"oneOf": [event(number) for number in range(300)]})
    with_schema(site, schema, "JSON", *[b'{"id":1234567890,"type":"event-299"}'] * 300)

    # These records need several turns of the worker.
    topic, schema_id = with_schema(site, '{"type": "array", "items": "null"}')
    valid, expensive = (framed(schema_id, wire.varint(count) + b"\0") for count in (9_000, 100_000))
    site.accepts(topic, *[valid] * 200, codec="gzip")
    (result,) = site.pipeline(topic, batch(*[valid] * 199, expensive, codec="gzip"))
    expect("error and invalid records", (result.code, list(result.records)), (INVALID_RECORD, [199]))
