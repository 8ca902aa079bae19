"""Requests whose keywords or parameters the registry must not ignore."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from registry_nodes import call, demand, enable, record, register

from daemon import Chronik

pytestmark = [pytest.mark.suite("registry-inputs"), pytest.mark.full, pytest.mark.chronik_only]


@pytest.fixture(scope="module")
def node(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Chronik]:
    node = Chronik(binary, tmp_path_factory.mktemp("registry-parameters") / "data")
    enable([node])
    node.start()
    try:
        yield node
    finally:
        node.kill()


@pytest.mark.parametrize(("keyword", "tighter", "looser"), [("maxContains", 2, 4), ("minContains", 4, 2)])
def test_tighter_limit_on_contains_needs_force(node: Chronik, keyword: str, tighter: int, looser: int) -> None:
    def post(limit: int, query: str = "") -> int:
        schema = {"$schema": "https://json-schema.org/draft/2020-12/schema", "contains": {"const": 1}, keyword: limit}
        body = {"schemaType": "JSON", "schema": json.dumps(schema)}
        return call(node, "POST", f"/subjects/{keyword}/versions{query}", body).code

    assert [post(3), post(tighter), post(looser), post(tighter, "?force=true")] == [200, 409, 200, 200]


@pytest.mark.parametrize(
    ("case", "stored", "sent"),
    [
        ("unsorted", '"type":"int","z":1,"a":2', '"type":"int","a":2,"z":1'),
        ("sorted", '"type":"int","a":2,"z":1', '"type":"int","z":1,"a":2'),
        ("nested", '"type":{"type":"int","p":{"z":1,"a":2}}', '"type":{"type":"int","p":{"a":2,"z":1}}'),
        ("aliases", '"type":"int","aliases":["z","a"]', '"type":"int","aliases":["a","z"]'),
        ("doc", '"type":"int","doc":""', '"type":"int"'),
        ("default", '"type":"double","default":1', '"type":"double","default":1.0'),
    ],
)
def test_normalize_finds_a_schema_that_inlines_its_reference(node: Chronik, case: str, stored: str, sent: str) -> None:
    def item(members: str) -> str:
        return f'{{"type":"record","name":"Item","fields":[{{"name":"n",{members}}}]}}'

    register(node, f"item-{case}", item(stored))
    order = record("Order", item="Item")
    references = [{"name": "Item", "subject": f"item-{case}", "version": 1}]
    wanted = demand(node, "POST", f"/subjects/{case}/versions", {"schema": order, "references": references})["id"]
    inlined = {"schema": order.replace('"Item"', item(sent))}
    assert call(node, "POST", f"/subjects/{case}", inlined).code == 40403
    for path in (case, f"{case}/versions"):
        assert demand(node, "POST", f"/subjects/{path}?normalize=true", inlined)["id"] == wanted


def test_recursive_deletes_the_modes_in_one_context(node: Chronik) -> None:
    names = [":.team:", ":.team:a", ":.teams:a", "outside"]
    for name in names:
        demand(node, "PUT", f"/mode/{name}", {"mode": "READONLY"})
    assert demand(node, "DELETE", "/mode/:.team:?recursive=true") == {"mode": "READONLY"}
    assert [call(node, "GET", f"/mode/{name}").code for name in names] == [40409, 40409, 200, 200]
    demand(node, "DELETE", "/mode?recursive=true")
    assert [call(node, "GET", f"/mode/{name}").code for name in names] == [40409, 40409, 200, 40409]


def test_reads_follow_their_parameters(node: Chronik) -> None:
    def get(path: str) -> Any:
        return demand(node, "GET", path)

    register(node, "listed", '"int"')
    register(node, "listed", '"long"')
    demand(node, "DELETE", "/subjects/listed/versions/1")
    demand(node, "PUT", "/config/short", {"alias": "listed"})
    assert get("/subjects/listed/versions?deletedAsNegative=true") == [-1, 2]
    assert [it["aliases"] for it in get("/schemas?subjectPrefix=short&aliases=true")] == [["short"]]
    assert get("/schemas?resourceType=topic") == []
    text = 'syntax = "proto2"; message A { optional B b = 1; message B { extensions 5 to 9; } } '
    text += "extend A.B { optional int32 more = 5; }"
    demand(node, "POST", "/subjects/proto/versions", {"schemaType": "PROTOBUF", "schema": text})
    printed = get("/subjects/proto/versions/1?format=ignore_extensions")["schema"]
    assert "optional B b = 1" in printed and "exten" not in printed
    tagged = register(node, "tagged", '{"type":"int","confluent:tags":["PII"]}')
    assert call(node, "GET", f"/schemas/ids/{tagged}?findTags=PII").code == 422
    assert get("/subjects/listed/versions/2?findTags=PII")["version"] == 2
