"""Chronik nodes with a bucket and the registry, and topics that are Iceberg tables."""

from __future__ import annotations

import json
import time
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from itertools import zip_longest
from pathlib import Path
from typing import Any, Self

from brokers import LATEST, until_successful
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from ports import free_port
from registry_port import PORT, RegistryPort, basic
from remote_site import CONFIGS, RETAINED, Site, until_reported
from remote_storage import URL, Storage
from remote_topic import RemoteTopic
from table_readers import READERS, Readers, Row, Source

import security
from checks import expect
from cluster import eventually
from data import topic_name
from schema_codec import Schemas

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
TIMEOUT_S = 90
# Node configs with which clients must authenticate, and ACLs apply.
SECURED = {
    "cluster.secret": security.SECRET,
    "admin.password": security.PASSWORD,
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
}
# Node configs that lower the idle load of a cluster on the S3 server.
FEWER_CHECKPOINTS = {"remote.log.manager.task.interval.ms": "500"}
# Topic configs.
FAST = {"iceberg.commit.interval.ms": "200", "retention.ms": "-1"}
UPSERT = {"cleanup.policy": "compact"}


def expect_rows(label: str, rows: Sequence[Row], expected: Sequence[Row]) -> None:
    """Fail with the first row that differs."""
    for index, (row, wanted) in enumerate(zip_longest(rows, expected)):
        if row != wanted:
            shown: object = (row, wanted)
            if row and wanted:
                pairs = {name: (row.get(name, "missing"), wanted.get(name, "missing")) for name in row | wanted}
                shown = {name: pair for name, pair in pairs.items() if pair[0] != pair[1]}
            counts = f"{len(rows)} rows, expected {len(expected)}"
            raise AssertionError(f"{label}: {counts}; row {index} (found, expected): {shown!r:.3000}")


def latest(rows: Sequence[Row]) -> list[Row]:
    """Return the rows of an upsert table: the last one of each key, unless that is a tombstone."""
    last = {(row["kafka_partition"], row["kafka_key"]): row for row in rows}
    return [row for row in rows if last[row["kafka_partition"], row["kafka_key"]] is row and not row["kafka_tombstone"]]


def present(rows: Sequence[Row]) -> list[Row]:
    """Return rows without their nulls, and without the columns that every record fills."""
    kept = {"kafka_error", "kafka_extra"}
    return [
        {name: it for name, it in row.items() if it is not None and (name in kept or not name.startswith("kafka_"))}
        for row in rows
    ]


def as_text(rows: Sequence[Row]) -> list[Row]:
    """Convert rows of the mode `bytes` to the mode `text`."""
    values = [None if row["kafka_tombstone"] else row["kafka_value"].decode() for row in rows]
    return [row | {"kafka_value": None, "value": value} for row, value in zip(rows, values, strict=True)]


class TableSite(Site):
    """A single node or a cluster. Each node serves the catalog and the registry."""

    def __init__(self, binary: Path, count: int, storage: Storage, configs: dict[str, str] | None = None) -> None:
        super().__init__(binary, Schemas(), count, storage, CONFIGS | RETAINED | (configs or {}))
        for node in self.cluster.nodes:
            node.settings.setdefault(PORT, str(free_port()))

    def without_registry(self) -> Self:
        """Disable the registry of the unstarted nodes."""
        for node in self.cluster.nodes:
            del node.settings[PORT]
        return self

    def client_settings(self) -> dict[str, Any]:
        """Return librdkafka's settings."""
        settings = {"bootstrap.servers": self.bootstrap, "log_level": 0, "reconnect.backoff.max.ms": 200}
        if self.login:
            settings |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
            settings |= {"sasl.username": self.login[0], "sasl.password": self.login[1]}
        return settings

    def catalog(self, name: str = "", number: int | None = None) -> Source:
        """Return the catalog of a node, by default the first running one. It has the login of the site."""
        node = self.node(number) if number else next(self.cluster.running())
        url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/iceberg"
        return Source(catalog=url, name=name, login=self.login, variables=self.storage.variables)

    def new_table(
        self, mode: str = "bytes", configs: dict[str, str] | None = None, partitions: int = 1, name: str = ""
    ) -> Table:
        """Create a topic with a short commit interval, a replica on each node and node 1 as its leader."""
        configs = FAST | {"iceberg.mode": mode} | (configs or {})
        return Table(self, self.new_topic(configs, None, partitions, name or topic_name("table")).name)

    def register(self, subject: str, schema: object, kind: str = "AVRO") -> bytes:
        """Register a schema without a compatibility check. Return the bytes that precede a value of it."""
        body = {"schemaType": kind, "schema": schema if isinstance(schema, str) else json.dumps(schema)}

        def attempt() -> int:
            with RegistryPort(next(self.cluster.running()), basic(*self.login) if self.login else None) as port:
                expect(
                    "status of the config", port.call("PUT", f"/config/{subject}", {"compatibility": "NONE"}).code, 200
                )
                reply = port.call("POST", f"/subjects/{subject}/versions", body)
            expect(f"status of the registration ({reply.body})", reply.code, 200)
            return reply.body["id"]

        # The last byte selects the first message of a Protobuf file.
        return b"\0" + until_reported(attempt).to_bytes(4) + (b"\0" if kind == "PROTOBUF" else b"")

    def run(self, *arguments: str) -> Any:
        """Return the JSON output of a command that must succeed."""
        done = self.chronik(*arguments, "--format", "json")
        expect(f"exit code of {arguments} ({done.stderr})", done.returncode, 0)
        return json.loads(done.stdout)


class Table(RemoteTopic):
    """An existing topic and its table. After undeleting, the table keeps the id that the topic had first."""

    def __init__(self, site: TableSite, name: str, table_id: bytes | None = None) -> None:
        super().__init__(site, name)
        self.site, self.table_id = site, table_id or self.id
        # The prefix of the table's keys in the bucket.
        self.directory = f"iceberg/{self.table_id.hex()}/"
        self.location = f"{site.storage.variables[URL]}/{self.directory[:-1]}"

    def by_path(self) -> Source:
        """Return the table's directory, for a reader."""
        return Source(path=self.location, variables=self.site.storage.variables)

    def in_catalog(self, number: int | None = None) -> Source:
        """Return the table in a node's catalog, for a reader."""
        return self.site.catalog(self.name, number)

    def send(self, records: Iterable[bytes | dict[str, Any]], settings: dict[str, Any] | None = None) -> None:
        """Produce values, or records with the arguments of librdkafka's `produce`, by default to partition 0."""
        producer = Producer(self.site.client_settings() | {"linger.ms": 1000, "max.in.flight": 1} | (settings or {}))
        producer.list_topics(self.name, TIMEOUT_S)
        errors: list[object] = []
        for record in records:
            fields = {"partition": 0} | (record if isinstance(record, dict) else {"value": record})
            producer.produce(self.name, on_delivery=lambda error, _: errors.extend([error] if error else []), **fields)
        expect("unsent records and errors", (producer.flush(TIMEOUT_S), errors), (0, []))

    def consume(self) -> list[Row]:
        """Return the records of a `read_committed` consumer, as the rows of the mode `bytes`."""
        settings = {"group.id": "unused", "enable.auto.commit": False, "isolation.level": "read_committed"}
        settings |= {"enable.partition.eof": True, "fetch.wait.max.ms": 20}
        consumer = Consumer(self.site.client_settings() | settings)
        rows, unread, deadline = [], set(self.partitions), time.monotonic() + TIMEOUT_S
        try:
            consumer.assign([TopicPartition(self.name, index, OFFSET_BEGINNING) for index in unread])
            while unread:
                assert time.monotonic() < deadline, f"cannot read partitions {unread} of {self.name} to their end"
                for message in consumer.consume(1000, 0.05):
                    if not message.error():
                        rows.append(_row_of(message))
                    elif message.error().code() == KafkaError._PARTITION_EOF:
                        unread.discard(message.partition())
        finally:
            consumer.close()
        return sorted(rows, key=lambda row: (row["kafka_partition"], row["kafka_offset"]))

    def files(self, prefix: str = "") -> dict[str, int]:
        """Return the sizes of the table's objects, by their keys in the bucket."""
        return self.site.storage.sizes(self.directory + prefix)

    def version(self) -> int:
        """Return the version that the hint names."""
        return int(self.site.storage.get(f"{self.directory}metadata/version-hint.text"))

    def metadata(self) -> dict[str, Any]:
        """Wait until the table exists, and return the metadata that the hint names."""
        get = self.site.storage.get
        return json.loads(until_successful(lambda: get(f"{self.directory}metadata/v{self.version()}.metadata.json")))

    def snapshot(self) -> dict[str, Any]:
        """Return the current snapshot."""
        metadata = self.metadata()
        return next(it for it in metadata["snapshots"] if it["snapshot-id"] == metadata["current-snapshot-id"])

    def columns(self) -> dict[str, Any]:
        """Return the types of the current schema's columns, without Kafka's."""
        metadata = self.metadata()
        (fields,) = (it["fields"] for it in metadata["schemas"] if it["schema-id"] == metadata["current-schema-id"])
        return {it["name"]: it["type"] for it in fields if not it["name"].startswith("kafka_")}

    def warnings(self) -> str:
        """Return what `chronik doctor` says about this table's current version."""
        version = self.version()

        def describe() -> None:
            assert version <= self.site.run("table", "describe", self.name)["version"]

        until_reported(describe)
        findings = json.loads(self.site.chronik("doctor", "tables", "--format", "json").stdout)["findings"]
        return " ".join(it["sentence"] for it in findings if it["sentence"].startswith(f"table {self.name}:"))

    def progress(self) -> dict[str, Any]:
        """Return the table's offsets, gaps and counts."""
        return json.loads(self.metadata()["properties"]["chronik.progress"])

    def await_state(self, state: str) -> dict[str, Any]:
        """Wait until `chronik table describe` reports a state, and return the description."""

        def describe() -> dict[str, Any]:
            done = self.site.chronik("table", "describe", self.name, "--format", "json")
            assert done.stdout and json.loads(done.stdout)["state"] == state, done.stdout + done.stderr
            return json.loads(done.stdout)

        return until_reported(describe)

    def commit(self, records: Iterable[bytes | dict[str, Any]]) -> None:
        """Produce records, and wait until the table has them."""
        self.send(records)
        self.await_committed()

    def await_merge(self) -> None:
        """Wait until a snapshot has replaced data files."""

        def is_merged() -> bool:
            summaries = [it["summary"] for it in self.metadata()["snapshots"]]
            return any(it["operation"] == "replace" and int(it.get("deleted-data-files", 0)) for it in summaries)

        eventually(f"files of {self.name} are merged", is_merged)

    def await_committed(self, timeout_s: float = TIMEOUT_S) -> None:
        """Wait until the table has reached the current end of each partition."""
        ends = [self.offset(LATEST, partition) for partition in self.partitions]

        def has_reached() -> bool:
            offsets = [it["next_offset"] for it in self.progress()["positions"]]
            if any(at < end for at, end in zip_longest(offsets, ends, fillvalue=0)):
                time.sleep(0.1)
                raise AssertionError(f"it is at {offsets}")
            return True

        eventually(f"the table of {self.name} reaches the offsets {ends}", has_reached, timeout_s)

    def check(self, readers: Readers, expected: Sequence[Row] | None = None, source: Source | None = None) -> None:
        """Wait for the commits, and compare each reader's rows with these, by default with the consumer's."""
        self.await_committed()
        expected = self.consume() if expected is None else expected
        for reader in READERS:
            expect_rows(f"{self.name} in {reader}", readers.rows(reader, source or self.in_catalog()), expected)


def _row_of(message: Any) -> Row:
    timestamp_ms = message.timestamp()[1]
    return {
        "kafka_partition": message.partition(),
        "kafka_offset": message.offset(),
        "kafka_timestamp": None if timestamp_ms == -1 else EPOCH + timedelta(milliseconds=timestamp_ms),
        "kafka_key": message.key(),
        "kafka_value": message.value(),
        "kafka_headers": [{"key": key, "value": value} for key, value in message.headers() or []],
        "kafka_tombstone": message.value() is None,
        "kafka_error": None,
    }
