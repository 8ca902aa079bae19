"""Schemas, encoded values and their expected rows."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from table_readers import Readers, Row
from table_site import Table

import wire


def record(name: str = "Value", /, **fields: Any) -> dict[str, Any]:
    """Return an Avro record with fields of these types."""
    return {"type": "record", "name": name, "fields": [{"name": key, "type": it} for key, it in fields.items()]}


def avro(readers: Readers, table: Table, schema: Any, values: Sequence[Any]) -> list[bytes]:
    """Register a schema, and encode values as Confluent's serializer does."""
    head = table.site.register(f"{table.name}-value", schema)
    return [head + it for it in readers.call("encode_avro", schema=schema, values=values)]


def message(*fields: tuple[int, int | bytes]) -> bytes:
    """Encode a Protobuf message from field numbers and values, which are varints or have a length."""
    return b"".join(
        wire.uvarint(number << 3) + wire.uvarint(value % 2**64)
        if isinstance(value, int)
        else wire.uvarint(number << 3 | 2) + wire.uvarint(len(value)) + value
        for number, value in fields
    )


def decoded(records: Sequence[Row], values: Sequence[Row]) -> list[Row]:
    """Return the rows of consumed records whose values have these fields. A field that one lacks is null."""
    nulls = dict.fromkeys(["kafka_value", *(name for value in values for name in value)])
    return [row | nulls | value for row, value in zip(records, values, strict=True)]


def connect_schema(value: object) -> dict[str, Any]:
    """Return the schema that Debezium derives from a value of MongoDB. It declares a null as a string."""
    if isinstance(value, dict):
        return {"type": "struct", "fields": [connect_schema(it) | {"field": name} for name, it in value.items()]}
    if isinstance(value, list):
        return {"type": "array", "items": connect_schema(value[0] if value else None)}
    return {"type": {int: "int32", float: "double"}.get(type(value), "string")}


def envelope(payload: Row, schema: object = None) -> bytes:
    """Return a value in Connect's JSON, by default with a derived schema."""
    return json.dumps({"schema": schema or connect_schema(payload), "payload": payload}).encode()
