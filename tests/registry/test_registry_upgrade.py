"""The GUIDs and texts that earlier releases issued, during a rolling upgrade and on the way back."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from registry_nodes import call, demand, enable, record

from checks import expect
from cluster import Cluster, Node, eventually

pytestmark = [pytest.mark.suite("registry-upgrade"), pytest.mark.full, pytest.mark.chronik_only]

OWNED = {"schema": record("G", a="int"), "metadata": {"properties": {"owner": "x"}}}
RELEASE_4_GUID, CONFLUENT_GUID = "cc1b25b2-c32d-18fe-5626-927ed343e458", "604e1a5b-a913-0af6-bccf-919ad1413e32"
NESTED = {
    "schemaType": "PROTOBUF",
    "schema": 'syntax = "proto3"; message A { message B { int32 x = 1; enum E { Z = 0; } } }',
}


def replace(node: Node, program: Path) -> None:
    node.kill()
    node.binary = program
    node.start()


def register(node: Node, subject: str, body: object) -> tuple[int, int, str]:
    response = demand(node, "POST", f"/subjects/{subject}/versions", body)
    return response["id"], response["version"], response["guid"]


def test_ids_and_guids_of_the_last_release_stay_the_same(
    new_cluster: Callable[..., Cluster], binary: Path, old_binary: Path
) -> None:
    cluster = new_cluster()
    enable(cluster.nodes)
    for node in cluster.nodes:
        node.binary = old_binary
    cluster.start()
    first, second, last = cluster.nodes
    issued = [register(first, "owned", OWNED), register(first, "nested", NESTED)]
    expect("the version with metadata", issued[0], (1, 1, CONFLUENT_GUID))
    for node, build in ((first, binary), (second, binary), (last, binary), (first, old_binary)):
        replace(node, build)
        expect("the versions", [register(node, "owned", OWNED), register(node, "nested", NESTED)], issued)


@pytest.mark.long
def test_guids_and_texts_of_release_4_stay_valid(
    new_cluster: Callable[..., Cluster], binary: Path, release_4_binary: Path
) -> None:
    cluster = new_cluster()
    enable(cluster.nodes)
    for node in cluster.nodes:
        node.binary = release_4_binary
    cluster.start()
    first, _, last = cluster.nodes

    def check(*guids: str) -> None:
        codes = [call(node, "GET", f"/schemas/guids/{guid}").code for node in cluster.nodes for guid in guids]
        expect(f"the responses for {guids}", set(codes), {200})

    expect("the version with metadata", register(first, "owned", OWNED), (1, 1, RELEASE_4_GUID))
    nested = register(first, "nested", NESTED)

    for node in cluster.nodes[:2]:
        replace(node, binary)
    mixed = register(first, "mixed", OWNED | {"schema": record("Mixed")})
    check(register(first, "owned", OWNED)[2], demand(first, "GET", "/subjects/mixed/versions/1")["guid"], mixed[2])

    replace(last, binary)
    eventually("the GUID is Confluent's", lambda: register(first, "owned", OWNED) == (1, 1, CONFLUENT_GUID))
    check(RELEASE_4_GUID, CONFLUENT_GUID, nested[2], mixed[2])
    expect("the Protobuf versions", [register(first, it, NESTED) for it in ("nested", "other")], [nested] * 2)
    reprinted = register(first, ":.new:nested", NESTED)
    expect("the GUID of the new text", reprinted[2], "3cef166b-fff8-aaba-5922-00dfc5647286")

    replace(last, release_4_binary)
    eventually("the GUID is 0.4.0's", lambda: register(first, "owned", OWNED) == (1, 1, RELEASE_4_GUID))
    check(RELEASE_4_GUID, nested[2], mixed[2], reprinted[2])
    expect("the new text at 0.4.0", register(last, ":.new:nested", NESTED), reprinted)
