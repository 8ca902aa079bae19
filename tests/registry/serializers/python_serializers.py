"""Runs Confluent's serializers for Python. serializer_clients.py describes the requests and responses."""

from __future__ import annotations

import json
import sys
from base64 import b64decode, b64encode
from typing import Any

import attrs
import httpx2
from confluent_kafka.schema_registry import Schema, SchemaRegistryClient, ServerConfig, header_schema_id_serializer
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.error import SchemaRegistryError
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory  # type: ignore[import-untyped]

HEADER = "__value_schema_id"
Request = dict[str, Any]


def message_class(request: Request) -> Any:
    """Return the class that protoc would generate. Its descriptor lacks the JSON names of the descriptor set."""
    pool = descriptor_pool.DescriptorPool()
    for file in descriptor_pb2.FileDescriptorSet.FromString(b64decode(request["descriptors"])).file:
        messages = list(file.message_type)
        for message in messages:
            messages.extend(message.nested_type)
            for field in message.field:
                field.ClearField("json_name")
        pool.Add(file)
    return message_factory.GetMessageClass(pool.FindMessageTypeByName(request["message"]))


def strategy(request: Request) -> dict[str, Any]:
    return {"subject.name.strategy.type": request["strategy"]} if "strategy" in request else {}


def serialize(registry: Any, request: Request) -> Any:
    config = strategy(request) | {
        "auto.register.schemas": request["mode"] == "register",
        "use.latest.version": request["mode"] == "latest",
        "use.schema.id": request.get("id"),
        "normalize.schemas": request.get("normalize", False),
    }
    if request.get("in_header"):
        config["schema.id.serializer"] = header_schema_id_serializer
    schema, value = Schema.from_dict(request["schema"]), request["value"]
    if schema.schema_type == "PROTOBUF":
        value = json_format.ParseDict(value, message_class(request)())
        serializer = ProtobufSerializer(type(value), registry, config)
    elif schema.schema_type == "JSON":
        serializer = JSONSerializer(schema, registry, conf=config)
    else:
        serializer = AvroSerializer(registry, schema, conf=config)
    context = SerializationContext(request["topic"], MessageField.VALUE, [])
    written = serializer(value, context)
    header = dict(context.headers).get(HEADER)
    record = {"value": b64encode(written).decode(), "header": header and b64encode(header).decode()}
    return {"record": record, "read": deserialize(registry, request | {"record": record})}


def deserialize(registry: Any, request: Request) -> Any:
    record, kind, config = request["record"], request["schema"]["schemaType"], strategy(request)
    headers = [(HEADER, b64decode(record["header"]))] if record["header"] else []
    arguments = b64decode(record["value"]), SerializationContext(request["topic"], MessageField.VALUE, headers)
    if kind == "PROTOBUF":
        return json_format.MessageToDict(ProtobufDeserializer(message_class(request), config, registry)(*arguments))
    if kind == "JSON":
        return JSONDeserializer(None, schema_registry_client=registry, conf=config)(*arguments)
    return AvroDeserializer(registry, conf=config)(*arguments)


def call(registry: Any, request: Request) -> Any:
    def typed(argument: Any) -> Any:
        if isinstance(argument, dict) and "schema" in argument:
            return Schema.from_dict(argument)
        return (
            ServerConfig.from_dict(argument)
            if request["method"] == "set_config" and isinstance(argument, dict)
            else argument
        )

    return getattr(registry, request["method"])(*map(typed, request["arguments"]))


def members(result: Any) -> Any:
    return result.to_dict() if hasattr(result, "to_dict") else attrs.asdict(result)


def respond(request: Request) -> dict[str, Any]:
    operation = {"serialize": serialize, "deserialize": deserialize, "call": call}[request["operation"]]
    try:
        with SchemaRegistryClient({"url": ",".join(request["urls"]), "retries.wait.ms": 20}) as registry:
            return {"result": operation(registry, request)}
    except SchemaRegistryError as error:
        return {"code": error.error_code, "error": error.error_message}
    except Exception as error:
        return {"code": -1 if isinstance(error, httpx2.TransportError) else 0, "error": repr(error)}


if __name__ == "__main__":
    for line in sys.stdin:
        print(json.dumps(respond(json.loads(line)), default=members), flush=True)
