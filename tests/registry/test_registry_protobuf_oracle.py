"""Checks that the recorded results for generated Protobuf schemas are those of `protoc` and `buf breaking`.

Rust tests of chronik-schema compare Chronik with the recordings. `CHRONIK_RECORD_ORACLE=1` rewrites them.
"""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path

import pytest
from ports import free_port
from registry_port import PORT, RegistryPort

from prerequisites import CACHE, ROOT, installed
from security import broker

pytestmark = [
    pytest.mark.suite("registry-protobuf-oracle"),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.chronik_only,
    pytest.mark.needs("protoc", "buf"),
]

RECORDINGS = ROOT / "crates/chronik-schema/src/protobuf/tests"


def oracle(*arguments: str | Path, texts: list[str] | None = None) -> list[str]:
    python = installed(CACHE / "venv/protoc/bin/python", "protoc")
    command = [python, Path(__file__).with_name("protobuf_oracle.py"), *arguments]
    return subprocess.check_output(command, input=json.dumps(texts), text=True).splitlines()


def check_recording(name: str, lines: list[str]) -> None:
    if os.environ.get("CHRONIK_RECORD_ORACLE"):
        (RECORDINGS / name).write_text("\n".join([*lines, ""]))
    assert (RECORDINGS / name).read_text().splitlines() == lines


def test_recorded_descriptors_errors_and_payloads_are_those_of_protoc() -> None:
    check_recording("files.jsonl", oracle("files"))


def test_recorded_verdicts_are_those_of_buf() -> None:
    buf = installed(Path(__file__).parent / "buf/node_modules/.bin/buf", "buf")
    check_recording("pairs.jsonl", oracle("pairs", buf))


def test_protoc_compiles_each_returned_text_to_a_descriptor_that_finds_it(binary: Path, tmp_path: Path) -> None:
    files = [json.loads(line) for line in (RECORDINGS / "files.jsonl").read_text().splitlines()]
    texts = [file["text"] for file in files if "descriptor" in file]
    settings = {"CHRONIK_BIND": "127.0.0.1", PORT: str(free_port())}
    with broker(binary, tmp_path, settings) as node, RegistryPort(node) as registry:

        def post(path: str, text: str, status: int = 200) -> int | None:
            references = [] if "/common/" in path else [{"name": "common.proto", "subject": "common", "version": 1}]
            reply = registry.call("POST", path, {"schemaType": "PROTOBUF", "schema": text, "references": references})
            assert reply.status == status, (reply.body, text)
            return int(reply.body["id"]) if status == 200 else None

        post("/subjects/common/versions", (RECORDINGS / "common.proto").read_text())
        for normalize in ("false", "true"):
            subjects = [f"/subjects/{normalize}-{number}" for number in range(len(texts))]
            pairs = zip(subjects, texts, strict=True)
            ids = [post(f"{subject}/versions?normalize={normalize}", text) for subject, text in pairs]
            returned = [registry.get(f"/schemas/ids/{schema_id}").body["schema"] for schema_id in ids]
            results = map(json.loads, oracle("compile", texts=returned))
            for subject, schema_id, text, result in zip(subjects, ids, returned, results, strict=True):
                assert "descriptor" in result, (result, text)
                descriptor = result["descriptor"]
                if result["shifts_indexes"]:
                    # With a shared id, records would be read as another message.
                    post(subject, descriptor, status=404)
                    own_id = post(f"{subject}/versions?normalize={normalize}", descriptor)
                    assert post(subject, descriptor) == own_id != schema_id
                else:
                    assert post(subject, descriptor) == schema_id
