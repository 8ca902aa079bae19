"""The options of real serializers, on three nodes. Topics validate the schema ids and the payloads.

They are Confluent's for Python, Go and JavaScript, and franz-go's. Confluent's for Go needs a C compiler.
"""

from __future__ import annotations

import json
import uuid
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pytest
from cli_tool import Tool
from confluent_kafka import KafkaError, KafkaException
from registry_port import RegistryPort
from serializer_clients import (
    CLIENTS,
    MARKS,
    VALIDATED,
    Client,
    ClientError,
    Record,
    Topics,
    running_clients,
    start_cluster,
)
from serializer_schemas import FORMATS, MESSAGE, Schema, order, value

from cluster import Cluster

pytestmark = MARKS
each_client = pytest.mark.parametrize("name", CLIENTS)
each_format = pytest.mark.parametrize("kind", FORMATS)
each_confluent_client = pytest.mark.parametrize("name", [name for name in CLIENTS if name != "franz-go"])


@dataclass
class Site:
    """The cluster and the clients that the tests share."""

    clients: dict[str, Client]
    topics: Topics
    tool: Tool

    def new_topic(self, configs: dict[str, str] | None = None) -> str:
        """Create a topic with validation."""
        topic = f"orders-{uuid.uuid4().hex[:8]}"
        self.topics.create({topic: VALIDATED | (configs or {})})
        return topic

    def get(self, path: str) -> Any:
        """Return the registry's response to a GET request."""
        with RegistryPort(self.topics.cluster.nodes[0]) as registry:
            return registry.get(path).body

    def versions(self, subject: str) -> Any:
        """Return the versions of a subject."""
        return self.get(f"/subjects/{quote(subject, safe='')}/versions")

    def check_readers(self, topic: str, schema: Schema, values: list[Any], context: str = "") -> None:
        """Check that all deserializers and the CLI read these values from a topic."""
        records = self.topics.consume(topic)
        for reader in self.clients.values():
            assert [reader.deserialize(topic, schema, it, context=context) for it in records] == values, reader.name
        printed = self.tool.text("consume", topic, "--value-format", "schema")
        assert [json.loads(line) for line in printed.splitlines()] == values


@pytest.fixture(scope="module")
def site(new_shared_cluster: Callable[..., Cluster], binary: Path) -> Iterator[Site]:
    cluster = start_cluster(new_shared_cluster)
    with running_clients(cluster) as clients:
        # The tests share the customer's subject, which accepts its versions only in this order.
        for kind in FORMATS:
            clients["franz-go"].body(order(kind, 1))
        yield Site(clients, Topics(cluster), Tool(binary, cluster.bootstrap))


def code_of(call: Callable[[], object]) -> int:
    with pytest.raises(ClientError) as failure:
        call()
    return failure.value.code


@each_format
def test_guid_in_a_header_is_validated_and_read_by_all(site: Site, kind: str) -> None:
    topic, schema, written = site.new_topic(), order(kind, 3), value(kind, 3, "o-1")
    for client in site.clients.values():
        record = client.write(topic, schema, written, in_header=True)
        assert record.header and record.header[0] == 1
        assert site.get(f"/schemas/guids/{uuid.UUID(bytes=record.header[1:17])}")["schemaType"] == kind
        site.topics.produce(topic, record)
    site.check_readers(topic, schema, [written] * len(CLIENTS))


@each_format
@pytest.mark.parametrize("mode", ["latest", "id"])
def test_serializers_use_the_latest_version_or_a_given_id(site: Site, kind: str, mode: str) -> None:
    topic = site.new_topic()
    ids = [site.clients["franz-go"].register(f"{topic}-value", order(kind, it))["id"] for it in (2, 3)]
    version, options = (3, {}) if mode == "latest" else (2, {"id": ids[0]})
    for client in site.clients.values():
        record = client.serialize(topic, order(kind, version), value(kind, version, "o-1"), mode, **options)
        assert record.schema_id == ids[version - 2], client.name
        site.topics.produce(topic, record)
    assert site.versions(f"{topic}-value") == [1, 2]


@each_client
@pytest.mark.parametrize("version", [1, 3])
def test_protobuf_registered_as_text_is_found_without_auto_registration(site: Site, name: str, version: int) -> None:
    """Case 20: Python and JavaScript look up a descriptor, and Go the text that it prints from one."""
    # A context keeps out the references that other tests register as descriptors.
    topic, context, client = site.new_topic(), f".text-{name}-{version}", site.clients[name]
    schema, written = order("PROTOBUF", version), value("PROTOBUF", version, "o-1")
    assert code_of(lambda: client.serialize(topic, schema, written, "lookup", context=context)) == 40401
    registered = site.clients["franz-go"].register(f"{topic}-value", schema, context)
    assert client.serialize(topic, schema, written, "lookup", context=context).schema_id == registered["id"]
    other = order("PROTOBUF", 2), value("PROTOBUF", 2, "o-2")
    assert code_of(lambda: client.serialize(topic, *other, "lookup", context=context)) == 40403
    assert site.versions(f":{context}:{topic}-value") == [1]


def test_python_deserializer_shares_a_client_with_a_protobuf_serializer(site: Site) -> None:
    """Case 21: the client caches the response to the registration, from which the deserializer expects a descriptor."""
    topic, client = site.new_topic(), site.clients["python"]
    schema, written = order("PROTOBUF", 3), value("PROTOBUF", 3, "o-1")
    # `serialize` reads the record with the same client: after a new version, an existing one and a lookup.
    records = [client.serialize(topic, schema, written, mode) for mode in ("register", "register", "lookup")]
    assert len({record.schema_id for record in records}) == 1


@each_format
def test_normalized_spellings_from_all_clients_are_one_version(site: Site, kind: str) -> None:
    topic, context, written = site.new_topic(), f".normalized-{kind}", value(kind, 3, "o-1")
    ids = {
        (client.name, is_reordered): client.write(
            topic, order(kind, 3, is_reordered=is_reordered), written, normalize=True, context=context
        ).schema_id
        for client in site.clients.values()
        for is_reordered in (False, True)
    }
    assert len(set(ids.values())) == 1, ids
    assert site.versions(f":{context}:{topic}-value") == [1]


@each_format
def test_context_in_the_url_has_its_own_ids_and_is_used_for_validation(site: Site, kind: str) -> None:
    context, schema, written = f".team-{kind}", order(kind, 3), value(kind, 3, "o-1")
    topic = site.new_topic({"schema.validation.context": context})
    # The same ids name other schemas in the default context.
    site.clients["franz-go"].register(f"{topic}-value", order(kind, 1))
    records = [client.write(topic, schema, written, context=context) for client in site.clients.values()]
    assert records[0].schema_id == 3, "the address and the customer have the first ids"
    for record in records:
        site.topics.produce(topic, record)
    site.check_readers(topic, schema, [written] * len(CLIENTS), context)


@each_confluent_client
@pytest.mark.parametrize("strategy", ["RECORD", "TOPIC_RECORD"])
def test_record_name_strategies_agree_with_validation(site: Site, name: str, strategy: str) -> None:
    config = "io.confluent.kafka.serializers.subject." + strategy.title().replace("_", "") + "NameStrategy"
    topic = site.new_topic({"confluent.value.subject.name.strategy": config})
    # The serializers for Go and JavaScript name the subject after the file's first message.
    schema = Schema("PROTOBUF", "order.proto", 'syntax = "proto3"; package shop; message Order { string id = 1; }')
    record = site.clients[name].serialize(topic, schema, {"id": "o-1"}, strategy=strategy)
    subject = MESSAGE if strategy == "RECORD" else f"{topic}-{MESSAGE}"
    assert subject in site.get(f"/schemas/ids/{record.schema_id}/subjects")
    site.topics.produce(topic, record)


@pytest.mark.parametrize("kind", ["AVRO", "JSON"])
@pytest.mark.parametrize("name", ["confluent-go", "javascript"])
def test_schemas_derived_from_values_evolve(site: Site, name: str, kind: str) -> None:
    topic, client, derived = site.new_topic(), site.clients[name], Schema(kind, "", "")
    short, long = {"id": "o-1", "tags": ["a"]}, {"id": "o-2", "tags": ["b"], "quantity": 3}
    # Go derives a closed object, which may gain a field. The other schemas are open or lack defaults, so they lose one.
    steps = [("short", short), ("long", long)][:: 1 if (name, kind) == ("confluent-go", "JSON") else -1]
    for struct, written in steps:
        record = client.serialize(topic, derived, written, struct=struct)
        assert client.serialize(topic, derived, written, "lookup", struct=struct) == record
        site.topics.produce(topic, record)
    assert code_of(lambda: client.serialize(topic, derived, {"id": 7}, struct="incompatible")) == 409
    assert site.versions(f"{topic}-value") == [1, 2]
    site.check_readers(topic, derived, [written for _, written in steps])


@each_format
def test_deserializers_read_what_the_cli_encodes(site: Site, kind: str) -> None:
    topic, values = site.new_topic(), [value(kind, version, "o-1") for version in (1, 3)]
    message = ["--message", MESSAGE] if kind == "PROTOBUF" else []
    # For Protobuf, the CLI encodes with a schema that arrived as a descriptor.
    ids = [site.clients["python"].write(topic, order(kind, it), value(kind, it, "o-1")).schema_id for it in (1, 3)]
    for selected, written in zip((str(ids[0]), "latest"), values, strict=True):
        site.tool.text("produce", topic, json.dumps(written), "--value-schema", selected, *message)
    site.check_readers(topic, order(kind, 3), values)


@each_format
def test_record_of_another_subject_or_a_truncated_one_is_rejected(site: Site, kind: str) -> None:
    topic, other, client = site.new_topic(), site.new_topic(), site.clients["python"]
    written = value(kind, 3, "o-1")
    good = client.write(topic, order(kind, 3), written)
    for bad in (client.write(other, order(kind, 1), value(kind, 1, "o-2")), Record(good.value[:-1])):
        with pytest.raises(KafkaException) as failure:
            site.topics.produce(topic, bad)
        assert failure.value.args[0].code() == KafkaError.INVALID_RECORD
    site.topics.produce(topic, good)
    assert site.topics.consume(topic) == [good]
