"""Prints what `protoc`, Protobuf's Python library and `buf breaking` make of generated schemas, as JSON lines.

    protobuf_oracle.py files        descriptors, payloads, and the errors of edited files
    protobuf_oracle.py pairs BUF    the rules that each pair of schemas breaks
    protobuf_oracle.py compile      the results for the texts in standard input, which is a JSON list

It runs in the environment that `scripts/install-test-tools protoc` creates.
"""

from __future__ import annotations

import base64
import json
import os
import re
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory  # type: ignore[import-untyped]
from grpc_tools import protoc
from registry_protobuf_schemas import FileGenerator, edit, families

SEED = 58
FILE_COUNT = 60
EDITS_PER_FILE = 8
PAYLOADS_PER_FILE = 3
PAYLOAD_DEPTH_MAX = 2
TESTS = Path(__file__).resolve().parents[2] / "crates/chronik-schema/src/protobuf/tests"
# The name that Confluent's clients give a schema's file.
FILE_NAME = "default"
# Values by the C++ type of a field, which is an index from 1.
VALUES: list[list[Any]] = [
    [0, 1, -1, 300, 2**31 - 1, -(2**31)],
    [0, -2, 2**53 + 1, 2**63 - 1, -(2**63)],
    [0, 127, 128, 2**32 - 1],
    [0, 5, 2**64 - 1],
    [0.0, 0.1, -1e300, 5e-324, float("inf"), float("nan")],
    [0.0, 0.1, -2.5, 3e38, float("-inf")],
    [False, True],
]
WELL_KNOWN: dict[str, list[Any]] = {
    "Timestamp": ["1970-01-01T00:00:00Z", "0001-01-01T00:00:00.000000001Z", "9999-12-31T23:59:59.250Z"],
    "Duration": ["0s", "-0.000500s", "315576000000s"],
    "FieldMask": ["", "userId,item.name"],
    "Struct": [{}, {"a": [1.5, None, "x", True, {"b": []}]}],
}


def compile_text(text: str) -> tuple[Any, str]:
    """Return the descriptors of a file and its imports, or None and the first error without its names and numbers."""
    Path(FILE_NAME).write_text(text, encoding="utf-8")
    includes = [f"-I{path}" for path in (".", TESTS, Path(protoc.__file__).with_name("_proto"))]
    standard_error = os.dup(2)
    with Path("errors").open("w") as errors:
        os.dup2(errors.fileno(), 2)
        code = protoc.main(["protoc", *includes, "--include_imports", "--descriptor_set_out=out", FILE_NAME])
        os.dup2(standard_error, 2)
    os.close(standard_error)
    if code == 0:
        return descriptor_pb2.FileDescriptorSet.FromString(Path("out").read_bytes()).file, ""
    lines = Path("errors").read_text(errors="replace").splitlines()
    first = next(line for line in lines if line.startswith(FILE_NAME) and "warning:" not in line)
    return None, re.sub(r'"[^"]*"|\b\d+', "_", first.partition(": ")[2]).split(". ")[0].rstrip(".")


def shifts_indexes(message: Any) -> bool:
    """Whether a map's entry type precedes a nested message, whose index then differs from that in the source text."""
    # A group has no index in either form, because the registry stores it as a field.
    groups = {it.type_name.split(".")[-1] for it in [*message.field, *message.extension] if it.type == it.TYPE_GROUP}
    are_entries = [nested.options.map_entry for nested in message.nested_type if nested.name not in groups]
    return are_entries != sorted(are_entries) or any(map(shifts_indexes, message.nested_type))


def compile_result(text: str) -> dict[str, Any]:
    files, error = compile_text(text)
    return result(files, error) | {"shifts_indexes": bool(files) and any(map(shifts_indexes, files[-1].message_type))}


def scalar(rng: Random, field: Any) -> Any:
    if field.enum_type:
        return rng.choice(field.enum_type.values).number
    if field.type == field.TYPE_BYTES:
        return rng.choice([b"", b"\0\xfb\xff"])
    return rng.choice(["", 'é"\n😀'] if field.type == field.TYPE_STRING else VALUES[field.cpp_type - 1])


def fill(rng: Random, message: Any, depth: int) -> None:
    """Set some fields. A map gets one entry, because the order of several is undefined."""
    descriptor = message.DESCRIPTOR
    if descriptor.name in WELL_KNOWN:
        json_format.ParseDict(rng.choice(WELL_KNOWN[descriptor.name]), message)
        return
    for field in [*descriptor.fields, *descriptor.file.pool.FindAllExtensions(descriptor)]:
        if not field.is_required and (rng.random() < 0.2 or (field.message_type and depth == PAYLOAD_DEPTH_MAX)):
            continue
        held = message.Extensions[field] if field.is_extension else getattr(message, field.name)
        if field.message_type and field.message_type.GetOptions().map_entry:
            key, value = field.message_type.fields
            if value.message_type:
                fill(rng, held[scalar(rng, key)], depth + 1)
            else:
                held[scalar(rng, key)] = scalar(rng, value)
        elif field.is_repeated and field.message_type:
            for _ in range(2):
                fill(rng, held.add(), depth + 1)
        elif field.is_repeated:
            held.extend(scalar(rng, field) for _ in range(3))
        elif field.message_type:
            held.SetInParent()
            fill(rng, held, depth + 1)
        elif field.is_extension:
            message.Extensions[field] = scalar(rng, field)
        else:
            setattr(message, field.name, scalar(rng, field))


def indexes(descriptor: Any) -> list[int]:
    """Return the message indexes that Confluent's serializer for Python writes."""
    parent = descriptor.containing_type
    if parent is None:
        return [list(descriptor.file.message_types_by_name).index(descriptor.name)]
    return [*indexes(parent), [nested.name for nested in parent.nested_types].index(descriptor.name)]


def payloads(rng: Random, files: Any, names: list[str]) -> Iterator[dict[str, Any]]:
    pool = descriptor_pool.DescriptorPool()
    for file in files:
        pool.Add(file)
    classes = message_factory.GetMessageClassesForFiles([FILE_NAME], pool)
    for name in rng.choices(names, k=PAYLOADS_PER_FILE):
        descriptor = pool.FindMessageTypeByName(name[1:])
        message = (classes.get(descriptor.full_name) or message_factory.GetMessageClass(descriptor))()
        fill(rng, message, 0)
        yield {
            "message": descriptor.full_name,
            "indexes": indexes(descriptor),
            "bytes": base64.b64encode(message.SerializeToString()).decode(),
            "json": json_format.MessageToDict(
                message, preserving_proto_field_name=True, always_print_fields_with_no_presence=True
            ),
        }


def result(files: Any, error: str) -> dict[str, Any]:
    return {"descriptor": base64.b64encode(files[-1].SerializeToString()).decode()} if files else {"error": error}


def file_results() -> Iterator[dict[str, Any]]:
    for number in range(FILE_COUNT):
        rng = Random(SEED * 1000 + number)
        generator = FileGenerator(rng)
        text = generator.text()
        files, error = compile_text(text)
        line: dict[str, Any] = {"text": text, "payloads": [], "edits": []} | result(files, error)
        if files:
            line["payloads"] = list(payloads(rng, files, generator.messages))
            for start, end, replacement in [edit(rng, text) for _ in range(EDITS_PER_FILE)]:
                edited = text.encode()[:start] + replacement.encode() + text.encode()[end:]
                line["edits"].append([start, end, replacement, compile_text(edited.decode())[1]])
        yield line


def pair_results(buf: str) -> Iterator[dict[str, Any]]:
    """Compare all pairs in one run. Each has a file and a package of its own."""
    generated = list(families(Random(SEED)))
    for side in ("reader", "writer"):
        Path(side).mkdir()
    for family, (_, texts) in enumerate(generated):
        for reader, reader_text in enumerate(texts):
            for writer, writer_text in enumerate(texts):
                name = f"{family}_{reader}_{writer}"
                for side, text in (("reader", reader_text), ("writer", writer_text)):
                    Path(side, f"{name}.proto").write_text(re.sub(r"\b([pq])\b", rf"\g<1>{name}", text))
    config = json.dumps({"version": "v2", "breaking": {"use": ["WIRE", "MESSAGE_NO_DELETE"]}})
    command = [buf, "breaking", ".", "--against=../writer", f"--config={config}", "--error-format=json"]
    environment = os.environ | {"BUF_CACHE_DIR": str(Path("cache").absolute())}
    run = subprocess.run(command, cwd="reader", env=environment, stdout=subprocess.PIPE, text=True, check=False)
    assert run.returncode == 100, "buf must find breaking changes"
    rules = defaultdict(set)
    for finding in map(json.loads, run.stdout.splitlines()):
        rules[Path(finding["path"]).stem].add(finding["type"])
    for family, (name, texts) in enumerate(generated):
        for reader, text in enumerate(texts):
            broken = [sorted(rules[f"{family}_{reader}_{writer}"]) for writer in range(len(texts))]
            yield {"family": f"{name} {family}", "text": text, "rules": broken}


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        os.chdir(directory)
        if sys.argv[1] == "compile":
            lines: Iterator[dict[str, Any]] = map(compile_result, json.load(sys.stdin))
        else:
            lines = file_results() if sys.argv[1] == "files" else pair_results(sys.argv[2])
        for line in lines:
            print(json.dumps(line, sort_keys=True, separators=(",", ":")))


if __name__ == "__main__":
    main()
