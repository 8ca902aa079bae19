"""Registers schemas and produces framed records with raw requests, for the tests of validation."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Any

from batch_client import Producer, Record, encode
from brokers import Channel
from cli_tool import Tool
from link_site import LEADER_ERRORS, Site, until_successful
from link_source import SMALL_INTERNAL_TOPICS
from ports import free_port
from registry_nodes import demand
from registry_port import PORT

import security
import wire
from checks import expect
from daemon import Chronik, settings_of
from data import topic_name
from schema_codec import Message, Schemas

KEYS, VALUES = "confluent.key.schema.validation", "confluent.value.schema.validation"
PAYLOAD, MANAGED = "schema.validation.payload", "schema.registry.managed"
IDS, PAYLOADS = {VALUES: "true"}, {VALUES: "true", PAYLOAD: "true"}
INVALID_CONFIG, INVALID_RECORD = 40, 87
SCHEMA_TOPIC = "_schemas"
UNKNOWN_ID = 999_999


@cache
def kafka_schemas() -> Schemas:
    """Return Kafka's message schemas."""
    return Schemas()


def framed(schema_id: int, payload: bytes = b"\0") -> bytes:
    """Return a key or value in Confluent's wire format. The default payload is Avro's empty string."""
    return b"\0" + wire.i32(schema_id) + payload


def record(value: bytes | None, key: bytes | None = None, **headers: bytes | None) -> Record:
    """Return a record with the current time."""
    return Record(key, value, int(time.time() * 1000), list(headers.items()))


def batch(*records: Record | bytes | None, codec: str = "none", producer: Producer | None = None) -> bytes:
    """Encode records, or values without keys."""
    return encode([it if isinstance(it, Record) else record(it) for it in records], codec, producer)


def avro_record(name: str, **fields: object) -> str:
    """Return the schema of an Avro record."""
    return json.dumps({"type": "record", "name": name, "fields": [{"name": k, "type": v} for k, v in fields.items()]})


def produce_request(topic: str, data: bytes, acks: int = -1, transactional_id: str | None = None) -> Message:
    """Return a Produce request for partition 0."""
    topics = [{"Name": topic, "PartitionData": [{"Index": 0, "Records": data}]}]
    return {"TransactionalId": transactional_id, "Acks": acks, "TimeoutMs": 60_000, "TopicData": topics}


@dataclass(frozen=True)
class Produced:
    """The result of one batch."""

    code: int
    offset: int
    message: str
    # The messages of the invalid records, by their index.
    records: dict[int, str | None]

    @classmethod
    def of(cls, response: Message) -> Produced:
        """Read a Produce response for one partition."""
        result = response["Responses"][0]["PartitionResponses"][0]
        errors = {it["BatchIndex"]: it["BatchIndexErrorMessage"] for it in result.get("RecordErrors", [])}
        return cls(result["ErrorCode"], result["BaseOffset"], result.get("ErrorMessage") or "", errors)


class RegistrySite(Site):
    """Nodes of which the first may have the registry's port."""

    def __init__(self, nodes: Sequence[Chronik]) -> None:
        super().__init__(kafka_schemas(), nodes)
        self.node = nodes[0]
        self.tool = Tool(self.node.binary, self.node.bootstrap)

    def rest(self, method: str, path: str, body: object = None) -> Any:
        """Repeat a request to the registry while that is unavailable, and return the body of its success."""
        return demand(self.node, method, path, body)

    def register(self, subject: str, schema: str = '"string"', kind: str = "AVRO") -> int:
        """Register a schema, and return its id."""
        return int(self.rest("POST", f"/subjects/{subject}/versions", {"schema": schema, "schemaType": kind})["id"])

    def new_topic(self, configs: dict[str, str], replicas: list[int] | None = None) -> str:
        """Create a topic with one partition, and return its name."""
        name = topic_name("validated")
        self.create_topic(name, 1, configs, replicas)
        return name

    def new_subject(self, configs: dict[str, str] = IDS, replicas: list[int] | None = None) -> tuple[str, bytes]:
        """Create a topic whose values are Avro strings. Return its name and a valid value."""
        topic = self.new_topic(configs, replicas)
        return topic, framed(self.register(f"{topic}-value"))

    @contextmanager
    def at_leader(self, topic: str) -> Iterator[Channel]:
        """Yield a connection to the leader of partition 0."""
        channel = Channel(self.schemas, self.leader(topic).bootstrap)
        try:
            yield channel
        finally:
            channel.close()

    def pipeline(self, topic: str, *batches: bytes) -> list[Produced]:
        """Send one request for each batch before reading the first response. Repeat that if no batch found a leader."""
        requests = [produce_request(topic, data) for data in batches]

        def attempt() -> list[Produced]:
            with self.at_leader(topic) as channel:
                for request in requests:
                    channel.send("Produce", 9, request)
                results = [Produced.of(channel.receive()) for _ in requests]
            assert any(it.code not in LEADER_ERRORS for it in results), results
            return results

        return until_successful(attempt)

    def produce(self, topic: str, *records: Record | bytes | None, codec: str = "none") -> Produced:
        """Send one batch."""
        return self.pipeline(topic, batch(*records, codec=codec))[0]

    def accepts(self, topic: str, *records: Record | bytes | None, codec: str = "none") -> None:
        """Check that a batch is appended."""
        result = self.produce(topic, *records, codec=codec)
        expect(f"error of Produce ({result.message})", result.code, 0)

    def rejects(self, topic: str, invalid: Record | bytes, cause: str, codec: str = "none") -> None:
        """Check that a record is reported with this cause, and that nothing of its batch is appended."""
        end = self.offset(topic)
        result = self.produce(topic, None, invalid, codec=codec)
        expect(f"error and invalid records ({result})", (result.code, list(result.records)), (INVALID_RECORD, [1]))
        assert cause in result.message and cause in (result.records[1] or ""), result
        expect("the end offset", self.offset(topic), end)

    def values(self, topic: str) -> list[bytes | None]:
        """Return the stored values."""
        return [it.value for it in self.records(topic)]


@contextmanager
def single_node(
    binary: Path, directory: Path, configs: dict[str, str] | None = None, *, has_registry: bool = True
) -> Iterator[RegistrySite]:
    """Run a node, which must shut down gracefully."""
    directory.mkdir(exist_ok=True)
    settings = settings_of(SMALL_INTERNAL_TOPICS | (configs or {})) | {"CHRONIK_BIND": "127.0.0.1"}
    with security.broker(binary, directory, settings | ({PORT: str(free_port())} if has_registry else {})) as node:
        site = RegistrySite([node])
        with site.tool.directory:
            yield site
