"""The current build serves the schemas that earlier releases stored, and continues their ids."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from archives import unpack
from generate_registry import NEXT_ID, TOPIC, start_with_registry
from registry_port import RegistryPort

import wire
from checks import expect
from cluster import eventually
from daemon import Chronik

pytestmark = [pytest.mark.suite("stored"), pytest.mark.default, pytest.mark.chronik_only]

ARCHIVES = sorted(Path(__file__).resolve().parent.glob("format-*/registry.tar.xz"))
INVALID_RECORD = 87
ALL_VERSIONS = "/schemas?deleted=true&subjectPrefix=:*:"


@pytest.mark.parametrize("archive", ARCHIVES, ids=lambda path: path.parent.name)
def test_stored_schemas_settings_and_ids_are_kept(binary: Path, tmp_path: Path, archive: Path) -> None:
    node = Chronik(binary, tmp_path / "data")
    unpack(archive, node.data_dir)
    stored = json.loads(archive.with_name("registry.json").read_text())
    try:
        start_with_registry(node)
        with RegistryPort(node) as port, wire.Connection(node.bootstrap) as connection:
            # 0.4.0's GUIDs of schemas with metadata still resolve, but responses have Confluent's.
            for version in stored[ALL_VERSIONS]:
                expect(
                    "the schema of a GUID",
                    port.get(f"/schemas/guids/{version['guid']}").body["schema"],
                    version["schema"],
                )
                if "metadata" in version:
                    version["guid"] = port.get(f"/schemas/ids/{version['id']}").body["guid"]
            expect("the responses", {path: port.get(path).body for path in stored}, stored)
            eventually("the next id is assigned", lambda: port.register("new").body.get("id"))
            next_id = port.register("new").body["id"]
            # After format 11, a node recognizes the unpacked directory as a copy, and skips ids.
            assert next_id == NEXT_ID if archive.parent.name == "format-11" else next_id >= NEXT_ID + 100_000
            batch = wire.batch(b"unframed").encode()
            eventually("the topic validates", lambda: wire.produce(connection, TOPIC, batch, 8)[0] == INVALID_RECORD)
    finally:
        node.kill()
