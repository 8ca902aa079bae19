"""Generates the fixture of a node with a schema registry, from format 11 on.

    export PYTHONPATH=tests/lib
    .cache/venv/tests/bin/python tests/stored/generate_registry.py CHRONIK-SERVER tests/stored/format-11

`registry.tar.xz` holds the directory of a node that was killed, and `registry.json` its responses to `READS`. The topic
`TOPIC` validates its values. The id before `NEXT_ID` is permanently deleted.
"""

from __future__ import annotations

import argparse
import json
import tempfile
from pathlib import Path

from cli_tool import Tool
from generate import pack
from ports import free_port
from registry_port import PORT, RegistryPort

from checks import expect
from cluster import eventually
from daemon import Chronik

TOPIC, NEXT_ID = "orders", 7
MONEY = {"name": "Money", "subject": "money", "version": 1}
CHANGES: list[tuple[str, str, object]] = [
    ("POST", "/subjects/money/versions", {"schema": '{"type":"fixed","name":"Money","size":8}'}),
    ("POST", "/subjects/orders-value/versions", {"schema": '["null","Money"]', "references": [MONEY]}),
    ("POST", "/subjects/proto/versions", {"schemaType": "PROTOBUF", "schema": 'syntax = "proto3"; message M {}'}),
    ("POST", "/subjects/json/versions", {"schemaType": "JSON", "schema": "{}", "metadata": {"properties": {"a": "b"}}}),
    ("POST", "/subjects/:.test:other/versions", {"schema": '"int"'}),
    ("POST", "/subjects/soft/versions", {"schema": '"long"'}),
    ("POST", "/subjects/hard/versions", {"schema": '"bytes"'}),
    ("DELETE", "/subjects/soft", None),
    ("DELETE", "/subjects/hard", None),
    ("DELETE", "/subjects/hard?permanent=true", None),
    ("PUT", "/config", {"compatibility": "FULL"}),
    ("PUT", "/config/json", {"compatibility": "NONE"}),
    ("PUT", "/mode/money", {"mode": "READONLY"}),
]
READS = ("/schemas?deleted=true&subjectPrefix=:*:", "/subjects", "/contexts", "/config", "/config/json", "/mode/money")


def start_with_registry(node: Chronik) -> None:
    """Start a node, and wait until its registry responds."""
    node.settings[PORT] = str(free_port())
    node.start()

    def responds() -> bool:
        with RegistryPort(node) as port:
            return port.get().status == 200

    eventually("the registry responds", responds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("output", type=Path)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        node = Chronik(options.binary, Path(name) / "data")
        try:
            start_with_registry(node)
            with RegistryPort(node) as port:
                for method, path, body in CHANGES:
                    expect(f"the status of {method} {path}", port.call(method, path, body).status, 200)
                responses = {path: port.get(path).body for path in READS}
            tool = Tool(options.binary, node.bootstrap)
            tool.text("topic", "create", TOPIC, "-p", "1", "confluent.value.schema.validation=true")
        finally:
            node.kill()
        (options.output / "registry.json").write_text(json.dumps(responses, indent=1) + "\n")
        pack(options.output / "registry.tar.xz", node.data_dir)


if __name__ == "__main__":
    main()
