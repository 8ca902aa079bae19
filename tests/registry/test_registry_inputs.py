"""Inputs for which the registry must give the same result as Confluent's, and commands that must not hide a problem."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from cli_tool import LONG_TIMEOUTS, Tool, make_topic, printed
from link_site import keyed_batch
from registry_nodes import call, demand, enable, record, register, schema_of
from registry_port import PORT

import wire
from checks import expect
from daemon import Chronik

pytestmark = [pytest.mark.suite("registry-inputs"), pytest.mark.full, pytest.mark.chronik_only]

ACCOUNT = (
    'syntax = "proto3"; message Account { map<string,string> labels = 1; '
    "message Credit { int64 credited = 1; } message Debit { int64 debited = 1; } }"
)
# What protoc makes of it, and Confluent's serializer for Python sends.
ACCOUNT_DESCRIPTOR = (
    "Cg1hY2NvdW50LnByb3RvIpQBCgdBY2NvdW50EiQKBmxhYmVscxgBIAMoCzIULkFjY291bnQuTGFiZWxz"
    "RW50cnkaLQoLTGFiZWxzRW50cnkSCwoDa2V5GAEgASgJEg0KBXZhbHVlGAIgASgJOgI4ARoaCgZDcmVk"
    "aXQSEAoIY3JlZGl0ZWQYASABKAMaGAoFRGViaXQSDwoHZGViaXRlZBgBIAEoA2IGcHJvdG8z"
)
OWNED = {"schema": record("G", a="int"), "metadata": {"properties": {"owner": "x"}}}


def started(binary: Path, directory: Path) -> Iterator[Chronik]:
    node = Chronik(binary, directory / "data")
    enable([node])
    node.start()
    try:
        yield node
    finally:
        node.kill()


@pytest.fixture(scope="module")
def node(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chronik]:
    """A node that the tests share."""
    yield from started(binary, tmp_path_factory.mktemp("registry-inputs"))


@pytest.fixture
def empty(binary: Path, tmp_path: Path) -> Iterator[Chronik]:
    """A node whose registry has no topic yet."""
    yield from started(binary, tmp_path)


@pytest.fixture
def tool(binary: Path, node: Chronik) -> Tool:
    return Tool(binary, node.bootstrap)


def protobuf(text: str) -> dict[str, Any]:
    return {"schemaType": "PROTOBUF", "schema": text}


def errors(tool: Tool, *words: str, code: int = 0, given: bytes = b"") -> str:
    """Run `chronik schema`, check its exit code, and return its standard error."""
    done = tool.run("schema", *words, *LONG_TIMEOUTS, given=given)
    expect(f"the exit code of {words} ({printed(done)})", done.returncode, code)
    return done.stderr.decode()


def decoded(node: Chronik, tool: Tool, topic: str, value: bytes) -> str:
    """Write a value to an empty topic, and return what `chronik consume` decodes."""
    with wire.Connection(node.bootstrap) as connection:
        expect("the error of the write", wire.produce(connection, topic, keyed_batch([("k", value)]), acks=-1)[0], 0)
    return tool.text("consume", topic, "--value-format", "schema")


def export_of(*versions: dict[str, Any], settings: list[Any] | None = None) -> bytes:
    return json.dumps({"versions": [{"version": 1} | it for it in versions], "settings": settings or []}).encode()


@pytest.mark.parametrize("query", ["", "?normalize=true"])
def test_descriptor_with_other_indexes_than_the_text_gets_its_own_id(node: Chronik, tool: Tool, query: str) -> None:
    """The descriptor counts the map's entry type, so its serializer writes the indexes [0, 1] for a Credit."""
    topic = make_topic(tool, "accounts", "-p", "1")
    subject = f"/subjects/{topic}-value"
    demand(node, "POST", f"{subject}/versions{query}", protobuf(ACCOUNT))
    descriptor = protobuf(ACCOUNT_DESCRIPTOR)
    expect("the lookup", call(node, "POST", subject + query, descriptor).code, 40403)
    registered = demand(node, "POST", f"{subject}/versions{query}", descriptor)
    expect("the version", registered["version"], 2)
    assert "credited" in decoded(node, tool, topic, b"\0" + registered["id"].to_bytes(4) + b"\x04\x00\x02\x08\x07")


def test_id_that_another_context_has_too_names_the_new_schema_at_once(empty: Chronik) -> None:
    for number in range(1, 11):
        subject, staged, live = f"orders{number}-value", record(f"Staged{number}"), record(f"Live{number}")
        expect(
            "the ids", [register(empty, f":.staging:{subject}", staged), register(empty, subject, live)], [number] * 2
        )
        expect("the schema", demand(empty, "GET", f"/schemas/ids/{number}?subject={subject}")["schema"], live)


def test_id_in_the_first_context_is_not_mistaken_for_that_of_another_subject(empty: Chronik) -> None:
    register(empty, "other", record("Other"))
    expect("the id", register(empty, ":.staging:orders-value", record("Order")), 1)
    expect("the schema", demand(empty, "GET", "/schemas/ids/1?subject=orders-value")["schema"], record("Order"))


def test_lookup_of_the_text_alone_finds_a_version_with_metadata(node: Chronik) -> None:
    body = {"schema": record("Invoice")}
    version = demand(
        node, "POST", "/subjects/owned/versions", body | {"metadata": {"properties": {"owner": "billing"}}}
    )
    expect("the id", demand(node, "POST", "/subjects/owned", body)["id"], version["id"])


def test_imported_schema_with_metadata_keeps_confluents_guid(node: Chronik, tool: Tool) -> None:
    guid = "604e1a5b-a913-0af6-bccf-919ad1413e32"
    errors(tool, "import", "-", "--yes", given=export_of(OWNED | {"subject": ":.guids:a", "id": 1, "guid": guid}))
    expect("the GUID", demand(node, "GET", "/subjects/:.guids:a/versions/1")["guid"], guid)
    topic = make_topic(tool, "guids", "-p", "1")
    expect("the record", decoded(node, tool, topic, b"\1" + uuid.UUID(guid).bytes + b"\x0e"), '{"a":7}\n')


@pytest.mark.heavy
def test_long_history_of_wide_records_accepts_another_version(node: Chronik) -> None:
    def version(number: int) -> dict[str, Any]:
        fields = [{"name": f"f{at}", "type": ["null", "string"], "default": None} for at in range(999 + number)]
        return {"schema": json.dumps({"type": "record", "name": "Wide", "fields": fields}, separators=(",", ":"))}

    subject = ":.wide:a"
    demand(node, "PUT", f"/mode/{subject}", {"mode": "IMPORT"})
    for number in range(1, 63):
        demand(node, "POST", f"/subjects/{subject}/versions", version(number) | {"id": number, "version": number})
    demand(node, "DELETE", f"/mode/{subject}")
    demand(node, "PUT", f"/config/{subject}", {"compatibility": "FULL_TRANSITIVE"})
    expect("the version", demand(node, "POST", f"/subjects/{subject}/versions", version(63))["version"], 63)


def test_size_limit_applies_to_the_stored_text(node: Chronik, tool: Tool) -> None:
    def indented(field_count: int) -> bytes:
        fields = [{"name": f"field{at}", "type": "string", "doc": "x" * 60} for at in range(field_count)]
        return json.dumps({"type": "record", "name": "Large", "fields": fields}, indent=12).encode()

    assert len(indented(6_000)) > 1_400_000
    errors(tool, "create", "large", "-", given=indented(6_000))
    assert len(demand(node, "GET", "/subjects/large/versions/1")["schema"]) < 700_000
    assert "42209" in errors(tool, "create", "too-large", "-", given=indented(10_000), code=1)


def test_import_stores_what_it_cannot_parse_and_lists_every_other_problem_first(binary: Path, empty: Chronik) -> None:
    tool, nested = Tool(binary, empty.bootstrap), json.loads(record("R26"))
    for depth in range(26):
        nested = {"type": "record", "name": f"R{depth}", "fields": [{"name": "next", "type": ["null", nested]}]}
    stored: list[dict[str, Any]] = [
        {"subject": "valid", "id": 1, "schema": '"int"'},
        {"subject": "negative", "id": 2} | protobuf('syntax = "proto3";\n\nmessage A {\n  int32 a = -1;\n}\n'),
        {"subject": "nested", "id": 3, "schema": json.dumps(nested, separators=(",", ":"))},
    ]
    unusable = export_of(
        *stored,
        {"subject": "", "id": 4, "schema": '"long"'},
        {"subject": "twice", "id": 1, "schema": '"string"'},
        settings=[{"subject": "valid", "mode": "FORWARD"}],
    )
    for option in ("--dry-run", "--yes"):
        text = errors(tool, "import", "-", option, given=unusable, code=1)
        parts = ("empty subject name", "subject twice", "mode of subject valid", "3 problems", "Nothing was changed")
        expect(f"the missing parts of {text}", [part for part in parts if part not in text], [])
    expect("the topic", demand(empty, "GET", "/chronik/status")["owner"], "missing")
    assert "subject nested: It is stored as text" in errors(tool, "import", "-", "--yes", given=export_of(*stored))
    expect("the texts", [schema_of(empty, it["id"]) for it in stored], [it["schema"] for it in stored])
    assert "already has everything" in errors(tool, "import", "-", "--yes", given=export_of(*stored))


def test_dry_runs_fail_if_the_real_run_would(binary: Path, empty: Chronik) -> None:
    tool = Tool(binary, empty.bootstrap)

    def refuse(cause: str, *words: str, given: bytes = b"") -> None:
        for option in ("--dry-run", "--yes"):
            assert cause in errors(tool, *words, option, given=given, code=1)

    tool.text("topic", "create", "_schemas", "-p", "1", *LONG_TIMEOUTS)
    refuse("cleanup.policy", "adopt")
    refuse("chronik schema adopt", "import", "-", given=export_of({"subject": "a", "id": 1, "schema": '"int"'}))
    tool.text("config", "set", "cleanup.policy=compact", "--topic", "_schemas", "--yes")
    errors(tool, "adopt", "--yes")

    register(empty, "part", record("Part"))
    references = [{"name": "Part", "subject": "part", "version": 1}]
    demand(empty, "POST", "/subjects/user/versions", {"schema": record("User", a="Part"), "references": references})
    refuse("reference", "delete", "part")
    errors(tool, "delete", "user", "--yes")
    refuse("reference", "delete", "part", "--permanent")
    expect("the versions that remain", demand(empty, "GET", "/subjects/part/versions"), [1])
    errors(tool, "delete", "user", "--permanent", "--yes")
    refuse("deleted permanently", "import", "-", given=export_of({"subject": "a", "id": 2, "schema": '"int"'}))
    errors(tool, "mode", "part", "--set", "readonly")
    refuse("READONLY", "delete", "part")


@pytest.fixture(scope="module")
def subjects(node: Chronik) -> None:
    register(node, "known", '"int"')
    demand(node, "PUT", "/config/known", {"compatibility": "NONE"})
    demand(node, "PUT", "/config/short", {"alias": "known"})
    demand(node, "PUT", "/mode/:.frozen:", {"mode": "READONLY_OVERRIDE"})


@pytest.mark.usefixtures("subjects")
@pytest.mark.parametrize(
    ("line", "code", "message"),
    [
        ("config knwon --compatibility full", 0, "check its spelling"),
        ("config short --compatibility full", 0, "only the settings of subject known apply"),
        ("config known --set validateFields=true", 0, "validateFields has no effect"),
        ('config known --set defaultMetadata={"owner":"x"}', 2, "unknown member 'owner'"),
        ('config known --set defaultRuleSet={"domainRules":[{"expression":""}]}', 2, "unknown member 'expression'"),
        ("config known --compatibility none --set compatibility=full", 2, "given twice"),
        ("config :.c: --set alias=known", 2, "only a subject can be an alias"),
        ("mode known --set readwrite --force", 0, "--force has an effect only"),
        ("mode :.frozen:a --set readwrite", 0, "has no effect while"),
        ("check known -", 0, "nothing was compared"),
        ("check :.frozen:a -", 0, "accepts no new version"),
        ("check known - --reference a=known --reference a=short", 2, "given twice"),
        ("export --also absent", 0, "adds nothing"),
        ("status --schema-registry URL", 0, "--schema-registry is ignored"),
    ],
)
def test_option_without_an_effect_is_refused_or_gets_a_warning(
    node: Chronik, tool: Tool, line: str, code: int, message: str
) -> None:
    words = line.replace("URL", f"http://127.0.0.1:{node.settings[PORT]}").split()
    assert message in errors(tool, *words, code=code, given=b'"string"')
