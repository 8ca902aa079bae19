"""Encodes requests and decodes responses of any version from Apache Kafka's message schemas.

`kafka_messages.json` records those of Kafka 4.4's client jar (Apache License 2.0), so that tests need no Java. To
record them again, run this file with the directory of Kafka's jars.

A message is a dict with the schema's field names. A request may hold fields of all versions; only those of the encoded
version are sent. The codec shares nothing with Chronik's, so it can check Chronik's responses.
"""

from __future__ import annotations

import json
import re
import struct
import sys
import zipfile
from pathlib import Path
from typing import Any

import wire

Message = dict[str, Any]

NUMBERS = {"bool": ">?", "int8": ">b", "int16": ">h", "uint16": ">H", "int32": ">i", "int64": ">q", "float64": ">d"}
UUID_BYTES = 16
RECORDING = Path(__file__).with_name("kafka_messages.json")


def includes(versions: str, version: int) -> bool:
    """Whether a range such as `3+`, `0-2` or `none` includes a version."""
    if versions == "none":
        return False
    low, _, high = versions.rstrip("+").partition("-")
    return int(low) <= version and (versions.endswith("+") or version <= int(high or low))


class Codec:
    """One version of one message."""

    def __init__(self, schema: Message, version: int) -> None:
        self.fields = schema["fields"]
        self.structs = {common["name"]: common["fields"] for common in schema.get("commonStructs", [])}
        self.version = version
        self.is_flexible = includes(schema["flexibleVersions"], version)

    def _split(self, fields: list[Message]) -> tuple[list[Message], dict[int, Message]]:
        """Return this version's untagged fields, and its tagged fields by tag."""
        present = [field for field in fields if includes(field["versions"], self.version)]
        tagged = {int(field["tag"]): field for field in present if "tag" in field}
        return [field for field in present if "tag" not in field], tagged

    def _is_nullable(self, field: Message, kind: str) -> bool:
        """Whether a value of type `kind` may be null. The elements of an array never are."""
        return kind == field["type"] and includes(field.get("nullableVersions", "none"), self.version)

    def _length(self, length: int, kind: str) -> bytes:
        if self.is_flexible:
            return wire.uvarint(length + 1)
        return wire.i16(length) if kind == "string" else wire.i32(length)

    def encode(self, message: Message, fields: list[Message] | None = None) -> bytes:
        """Encode a struct, without tagged fields. Missing fields get their defaults."""
        fields = self.fields if fields is None else fields
        if unknown := set(message) - {field["name"] for field in fields}:
            raise ValueError(f"the schema has no field {unknown}")
        parts = [
            self._encode(message.get(field["name"], _default(field)), field, field["type"])
            for field in self._split(fields)[0]
        ]
        return b"".join(parts) + (wire.NO_TAGS if self.is_flexible else b"")

    def _encode(self, value: Any, field: Message, kind: str) -> bytes:
        if kind in NUMBERS:
            return struct.pack(NUMBERS[kind], value)
        if kind == "uuid":
            return value
        if kind.startswith("[]") or kind in {"string", "bytes", "records"}:
            if value is None:
                return self._length(-1, kind)
            if kind.startswith("[]"):
                return self._length(len(value), kind) + b"".join(self._encode(one, field, kind[2:]) for one in value)
            data = value.encode() if kind == "string" else value
            return self._length(len(data), kind) + data
        if value is None:
            return wire.i8(-1)
        marker = wire.i8(1) if self._is_nullable(field, kind) else b""
        return marker + self.encode(value, field.get("fields") or self.structs[kind])

    def decode(self, reader: wire.Reader, fields: list[Message] | None = None) -> Message:
        """Decode a struct. A null or a tag that this version does not allow is an error."""
        untagged, tagged = self._split(self.fields if fields is None else fields)
        message = {field["name"]: self._decode(reader, field, field["type"]) for field in untagged}
        for tag, data in (reader.tagged() if self.is_flexible else {}).items():
            message[tagged[tag]["name"]] = self._decode(data, tagged[tag], tagged[tag]["type"])
        return message

    def _decode(self, reader: wire.Reader, field: Message, kind: str) -> Any:
        is_nullable = self._is_nullable(field, kind)
        if kind in NUMBERS:
            return struct.unpack(NUMBERS[kind], reader.take(struct.calcsize(NUMBERS[kind])))[0]
        if kind == "uuid":
            return reader.take(UUID_BYTES)
        if not kind.startswith("[]") and kind not in {"string", "bytes", "records"}:
            if is_nullable and reader.i8() < 0:
                return None
            return self.decode(reader, field.get("fields") or self.structs[kind])
        length = reader.uvarint() - 1 if self.is_flexible else reader.i16() if kind == "string" else reader.i32()
        if length < 0:
            if not is_nullable:
                raise ValueError(f"{field['name']} is null, which version {self.version} does not allow")
            return None
        if kind.startswith("[]"):
            return [self._decode(reader, field, kind[2:]) for _ in range(length)]
        return reader.take(length).decode() if kind == "string" else reader.take(length)


def _default(field: Message) -> object:
    kind, text = field["type"], str(field.get("default", "")).lower()
    if text == "null":
        return None
    if kind == "bool":
        return text == "true"
    if kind in NUMBERS:
        return int(text or "0", 0)
    return {"string": "", "uuid": bytes(UUID_BYTES)}.get(kind, b"")


def recording_of(libs: Path) -> str:
    """Return the schemas in Kafka's client jar without their prose, as a JSON array with one on each line."""

    def without_prose(fields: Message) -> Message:
        return {name: value for name, value in fields.items() if name != "about"}

    with zipfile.ZipFile(next(libs.glob("kafka-clients-*.jar"))) as jar:
        names = sorted(name for name in jar.namelist() if re.match(r"common/message/.*\.json", name))
        texts = [re.sub(r"(?m)^\s*//.*", "", jar.read(name).decode()) for name in names]
    lines = [json.dumps(json.loads(text, object_hook=without_prose), separators=(",", ":")) for text in texts]
    return "[\n" + ",\n".join(lines) + "\n]\n"


class Schemas:
    """The request and response schemas of all APIs."""

    def __init__(self) -> None:
        schemas = json.loads(RECORDING.read_text())
        self.by_name = {schema["name"]: schema for schema in schemas}
        self.api_names = {s["apiKey"]: s["name"].removesuffix("Request") for s in schemas if s["type"] == "request"}

    def exists(self, api: str, version: int) -> bool:
        """Whether Kafka implements a version of an API."""
        return includes(self.by_name[f"{api}Request"]["validVersions"], version)

    def call(self, bootstrap: str, api: str, version: int, request: Message) -> Message:
        """Send a request on a new connection, and decode the whole response."""
        with wire.Connection(bootstrap) as connection:
            return self.exchange(connection, api, version, request)

    def exchange(self, connection: wire.Connection, api: str, version: int, request: Message) -> Message:
        """Like `call`, on an open connection."""
        schema = self.by_name[f"{api}Request"]
        codec = Codec(schema, version)
        tags = wire.NO_TAGS if codec.is_flexible else b""
        header = wire.i16(schema["apiKey"]) + wire.i16(version) + wire.i32(1) + wire.string("schemas") + tags
        connection.frame(header + codec.encode(request))
        reader = connection.receive()
        reader.i32()
        if codec.is_flexible and api != "ApiVersions":
            reader.tagged()
        response = Codec(self.by_name[f"{api}Response"], version).decode(reader)
        if reader.at != len(reader.data):
            raise ValueError(f"{api} v{version}: {len(reader.data) - reader.at} bytes follow the response")
        return response


def error_codes(value: object) -> set[int]:
    """Return all non-zero error codes in a response, at any depth."""
    if isinstance(value, list):
        return set().union(*map(error_codes, value))
    if not isinstance(value, dict):
        return set()
    own = {code for name, code in value.items() if name.endswith("ErrorCode") and code != 0}
    return own | error_codes(list(value.values()))


if __name__ == "__main__":
    RECORDING.write_text(recording_of(Path(sys.argv[1])))
