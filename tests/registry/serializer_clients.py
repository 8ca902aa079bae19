"""Drives the real serializers in serializers/, and carries their records through Kafka.

Each program reads one JSON request per line, and handles it with a new registry client, so that no cache hides a
response. The operations are:

- `serialize` returns the `record`, and the value that a deserializer with the same registry client has `read` from it.
- `deserialize` returns the value of a `record`.
- `call` returns the result of a `method` of the registry client.

A response is `{"result"}` or `{"code", "error"}`. The code is the registry's, -1 if no node responded, or else 0.
"""

from __future__ import annotations

import json
import subprocess
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from typing import Any

import pytest
import serializer_schemas
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic
from ports import free_port
from registry_port import PORT
from serializer_schemas import Schema

import prerequisites
from cluster import Cluster, retried

CLIENTS = ("python", "confluent-go", "javascript", "franz-go")
MARKS = [
    pytest.mark.suite("registry-serializers"),
    pytest.mark.full,
    pytest.mark.chronik_only,
    pytest.mark.needs("serializers-python", "serializers-go", "serializers-javascript"),
]
HEADER = "__value_schema_id"
VALIDATED = {"confluent.value.schema.validation": "true", "schema.validation.payload": "true"}
TIMEOUT_S = 120
# No response, a timeout, failed forwarding, and no leader.
UNAVAILABLE = (-1, 50002, 50003, 50004)
# The methods that register a schema, and that look it up.
REGISTER = {
    "python": ("register_schema", "lookup_schema"),
    "confluent-go": ("Register", "GetIDFullResponse"),
    "javascript": ("register", "getIdFullResponse"),
    "franz-go": ("CreateSchema", "LookupSchema"),
}


class ClientError(Exception):
    """The error that a client returned."""

    def __init__(self, client: str, code: int, message: str) -> None:
        super().__init__(f"{client}: {code}: {message}")
        self.code = code


@dataclass(frozen=True)
class Record:
    """A record's value, and its header with the schema's GUID."""

    value: bytes
    header: bytes | None = None

    @property
    def schema_id(self) -> int:
        """The id in the value's prefix."""
        assert self.value[0] == 0
        return int.from_bytes(self.value[1:5])


class Client:
    """A running program, with the URLs of all nodes."""

    def __init__(self, name: str, process: subprocess.Popen[str], urls: list[str]) -> None:
        self.name, self.process, self.urls = name, process, urls

    def _exchange(self, request: dict[str, Any]) -> Any:
        assert self.process.stdin and self.process.stdout
        print(json.dumps(request), file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        assert line, f"{self.name} exited"
        response = json.loads(line)
        if "error" in response:
            raise ClientError(self.name, response["code"], response["error"])
        return response["result"]

    def _request(self, operation: str, context: str = "", **members: Any) -> Any:
        """Send a request. Like an application, repeat it only while the registry is unavailable."""
        suffix = f"/contexts/{context}" if context and self.name != "franz-go" else ""
        urls = deque(url + suffix for url in self.urls)

        def attempt() -> Any:
            try:
                return self._exchange({"operation": operation, "urls": list(urls), "context": context, **members})
            finally:
                # After any error, the JavaScript client tries all URLs, and reports only the error of the last one.
                urls.rotate()

        return retried(attempt, lambda error: isinstance(error, ClientError) and error.code in UNAVAILABLE)

    def call(self, method: str, *arguments: Any, **options: Any) -> Any:
        """Call a method of the registry client."""
        return self._request("call", method=method, arguments=arguments, **options)

    def body(self, schema: Schema, context: str = "") -> dict[str, Any]:
        """Register a schema's references, and return the schema as the API takes it."""
        references = [
            {"name": it.name, "subject": it.name, "version": self.register(it.name, it, context=context)["version"]}
            for it in schema.references
        ]
        return {"schemaType": schema.format, "schema": schema.text, "references": references}

    def register(self, subject: str, schema: Schema, context: str = "", normalize: bool = False) -> Any:
        """Register the text of a schema with the registry client, and return the result of looking it up."""
        arguments = [subject, self.body(schema, context), *([] if self.name == "franz-go" else [normalize])]
        register, look_up = REGISTER[self.name]
        self.call(register, *arguments, context=context, normalize=normalize)
        return self.call(look_up, *arguments, context=context, normalize=normalize)

    def serialize(self, topic: str, schema: Schema, value: Any, mode: str = "register", **options: Any) -> Record:
        """Serialize a value, and check that a deserializer with the same registry client returns it.

        The modes are `register`, `lookup`, `latest` and `id`. The options are `id`, `context`, `normalize`,
        `in_header`, `strategy`, and `struct` for Go.
        """
        members = _described(schema)
        # Confluent's Protobuf serializers register the references themselves.
        if self.name == "franz-go" or (self.name == "python" and schema.format != "PROTOBUF"):
            members["schema"] = self.body(schema, options.get("context", ""))
        result = self._request("serialize", topic=topic, value=value, mode=mode, **members, **options)
        assert result["read"] == value
        record = result["record"]
        return Record(b64decode(record["value"]), record["header"] and b64decode(record["header"]))

    def write(self, topic: str, schema: Schema, value: Any, **options: Any) -> Record:
        """Register a schema and serialize a value with it, as this client's users do.

        Confluent's Avro and JSON serializers for Go and JavaScript take no schema: they derive one from the value. To
        use references, an application registers its schema, and sets `use.latest.version`.
        """
        if self.name in ("python", "franz-go") or schema.format == "PROTOBUF":
            return self.serialize(topic, schema, value, **options)
        self.register(f"{topic}-value", schema, options.get("context", ""), options.get("normalize", False))
        return self.serialize(topic, schema, value, "latest", **options)

    def deserialize(self, topic: str, schema: Schema, record: Record, **options: Any) -> Any:
        """Return a record's value. `schema` gives only the format, and the generated class for Protobuf."""
        encoded = {name: part and b64encode(part).decode() for name, part in vars(record).items()}
        return self._request("deserialize", topic=topic, record=encoded, **_described(schema), **options)


def _described(schema: Schema) -> dict[str, Any]:
    members: dict[str, Any] = {"schema": {"schemaType": schema.format, "schema": schema.text}}
    if schema.format == "PROTOBUF":
        members |= {"descriptors": serializer_schemas.descriptors(schema), "message": serializer_schemas.MESSAGE}
    return members


def start_cluster(new_cluster: Callable[..., Cluster]) -> Cluster:
    """Start three nodes with a registry."""
    cluster = new_cluster()
    for node in cluster.nodes:
        node.settings[PORT] = str(free_port())
    cluster.start()
    return cluster


@contextmanager
def running_clients(cluster: Cluster) -> Iterator[dict[str, Client]]:
    """Run all programs. They begin with different nodes, so that some requests are forwarded."""
    urls = [f"http://127.0.0.1:{node.settings[PORT]}" for node in cluster.nodes]
    with ExitStack() as stack:
        clients = {}
        for index, name in enumerate(CLIENTS):
            command = [*prerequisites.serializers("go"), name] if "go" in name else prerequisites.serializers(name)
            process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, encoding="utf-8")
            stack.enter_context(process)
            stack.callback(process.kill)
            clients[name] = Client(name, process, urls[index % 3 :] + urls[: index % 3])
        yield clients


class Topics:
    """Creates, writes and reads topics with one partition on three nodes."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.config = {"bootstrap.servers": cluster.bootstrap, "log_level": 0, "reconnect.backoff.max.ms": 200}
        self.producer = Producer(self.config | {"enable.idempotence": True, "message.timeout.ms": TIMEOUT_S * 1000})

    def create(self, configs: dict[str, dict[str, str]]) -> None:
        """Create topics with these configs."""
        admin = AdminClient(self.config)
        for done in admin.create_topics([NewTopic(name, 1, 3, config=it) for name, it in configs.items()]).values():
            done.result(TIMEOUT_S)
        self.cluster.catch_up()

    def produce(self, topic: str, record: Record) -> None:
        """Write a record, or raise the broker's error."""
        errors: list[KafkaError | None] = []
        headers: Any = [(HEADER, record.header)] if record.header else []
        self.producer.produce(topic, record.value, headers=headers, on_delivery=lambda error, _: errors.append(error))
        while not errors:
            self.producer.poll(0.05)
        if errors[0]:
            raise KafkaException(errors[0])

    def consume(self, topic: str) -> list[Record]:
        """Return all records of a topic."""
        config = {"group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True}
        consumer, records = Consumer(self.config | config | {"fetch.wait.max.ms": 10}), []
        try:
            consumer.assign([TopicPartition(topic, 0, 0)])
            while (message := consumer.poll(TIMEOUT_S)) is not None and not message.error():
                headers: Any = message.headers()
                records.append(Record(message.value() or b"", dict(headers or []).get(HEADER)))
            return records
        finally:
            consumer.close()
