"""Writes to and inspects either side of a link with raw requests, which behave the same on Chronik and Kafka."""

from __future__ import annotations

import struct
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from brokers import EARLIEST, GROUP_KEY, LATEST, TOPIC_RESOURCE, lagging_partitions
from kafka.record import MemoryRecords

import security
import wire
from checks import expect
from cluster import Node, catch_up, retried
from daemon import Daemon
from schema_codec import Message, Schemas, error_codes

# Far above what a step takes on a busy machine.
TIMEOUT_S = 120.0
SET, DELETE = 0, 1
TRANSACTION_KEY = 1
GROUP_RESOURCE = 32
NOT_ENOUGH_REPLICAS, TOPIC_AUTHORIZATION_FAILED, POLICY_VIOLATION = 19, 29, 44
# NOT_LEADER_OR_FOLLOWER, and the errors of a node that does not know the partition or its leader yet.
LEADER_ERRORS = {3, 5, 6}
# The positions in a batch.
LENGTH_AT, EPOCH_AT, MAGIC_AT = 8, 12, 16
TRANSACTIONAL = 0x10

Result = TypeVar("Result")


def until_successful(call: Callable[[], Result]) -> Result:
    """Return the result of `call`, retrying after I/O errors and failed assertions."""
    return retried(call, lambda error: isinstance(error, OSError | AssertionError | wire.Closed), TIMEOUT_S)


def await_value(label: str, read: Callable[[], object], expected: object) -> None:
    """Wait until `read` returns the expected value."""
    until_successful(lambda: expect(label, read(), expected))


@dataclass(frozen=True)
class Batch:
    """A fetched record batch."""

    data: bytes

    @property
    def offsets(self) -> range:
        """The offsets from the first to the last, including those that compaction has removed."""
        (first,), (last_delta,) = struct.unpack_from(">q", self.data), struct.unpack_from(">i", self.data, 23)
        return range(first, first + last_delta + 1)

    @property
    def leader_epoch(self) -> int:
        return int(struct.unpack_from(">i", self.data, EPOCH_AT)[0])

    @property
    def record_count(self) -> int:
        return int(struct.unpack_from(">i", self.data, 57)[0])

    def without_epoch(self) -> bytes:
        """Return the bytes that a link must not change."""
        return self.data[:EPOCH_AT] + self.data[MAGIC_AT:]

    def records(self) -> list[Any]:
        """Return the records, or none for a transaction marker."""
        batch = MemoryRecords(self.data).next_batch()
        return [] if batch.is_control_batch else list(batch)


def split_batches(data: bytes) -> list[Batch]:
    """Return the complete batches in a response or a segment."""
    batches, at = [], 0
    while at + EPOCH_AT <= len(data):
        end = at + EPOCH_AT + struct.unpack_from(">i", data, at + LENGTH_AT)[0]
        if end > len(data):
            break
        batches.append(Batch(data[at:end]))
        at = end
    return batches


def keyed_batch(records: Sequence[tuple[str, bytes | None]]) -> bytes:
    """Encode a batch of keys and values. A value of `None` is a tombstone."""
    batch = wire.batch(count=len(records))
    for delta, (key, value) in enumerate(records):
        body = wire.i8(0) + wire.varint(0) + wire.varint(delta) + wire.varint(len(key)) + key.encode()
        body += (wire.varint(-1) if value is None else wire.varint(len(value)) + value) + wire.varint(0)
        batch.records += wire.varint(len(body)) + body
    return batch.encode()


class Site:
    """The nodes of a source or a destination, as one user sees them."""

    def __init__(self, schemas: Schemas, nodes: Sequence[Daemon], address: str = "") -> None:
        """`address` replaces the nodes' own addresses, to select another listener."""
        self.schemas, self.nodes, self.address = schemas, nodes, address
        # The user and password for SASL/PLAIN.
        self.login: tuple[str, str] | None = None

    @property
    def bootstrap(self) -> str:
        """The bootstrap servers."""
        return self.address or ",".join(node.bootstrap for node in self.nodes)

    @property
    def link_address(self) -> str:
        """The value of `--source`."""
        return self.bootstrap

    # --- requests

    def _default_address(self) -> str:
        return self.address or next(node.bootstrap for node in self.nodes if node.alive())

    def catch_up(self, address: str = "") -> None:
        """Wait until one node of a Chronik cluster, or all that run, have applied every acknowledged change."""
        if isinstance(self.nodes[0], Node):
            catch_up([address] if address else [node.bootstrap for node in self.nodes if node.alive()])

    def call(self, api: str, version: int, request: Message, address: str = "") -> Message:
        """Send a request on a new connection, by default to the first running node."""
        with wire.Connection(address or self._default_address()) as connection:
            if self.login:
                expect("error of the authentication", security.authenticate(connection, *self.login), 0)
            return self.schemas.exchange(connection, api, version, request)

    def demand(self, api: str, version: int, request: Message, address: str = "") -> Message:
        """Like `call`, for a request that must succeed."""
        response = self.call(api, version, request, address)
        expect(f"errors of {api} ({response})"[:500], error_codes(response), set())
        return response

    def coordinator(self, key: str, key_type: int = GROUP_KEY) -> str:
        """Return the address of a coordinator."""
        found = self.demand("FindCoordinator", 4, {"KeyType": key_type, "CoordinatorKeys": [key]})["Coordinators"][0]
        return f"{found['Host']}:{found['Port']}"

    def coordinate(self, key: str, api: str, version: int, request: Message, key_type: int = GROUP_KEY) -> Message:
        """Repeat a request to a coordinator until it succeeds."""
        return until_successful(lambda: self.demand(api, version, request, self.coordinator(key, key_type)))

    # --- metadata

    def metadata(self, topic: str | None = None, address: str = "") -> Message:
        """Return the current metadata of one topic, without creating it, or of all topics."""
        self.catch_up(address or self._default_address())
        return self._cached_metadata(topic, address)

    def _cached_metadata(self, topic: str | None, address: str = "") -> Message:
        topics = None if topic is None else [{"Name": topic}]
        return self.call("Metadata", 12, {"Topics": topics, "AllowAutoTopicCreation": False}, address)

    def topics(self) -> list[str]:
        """Return the names of all topics but the internal ones."""
        return sorted(topic["Name"] for topic in self.metadata()["Topics"] if not topic["IsInternal"])

    def partitions(self, topic: str) -> list[Message]:
        """Return the metadata of a topic's partitions, in order."""
        return sorted(self.metadata(topic)["Topics"][0]["Partitions"], key=lambda it: it["PartitionIndex"])

    def topic_id(self, topic: str) -> bytes:
        return self.metadata(topic)["Topics"][0]["TopicId"]

    def leader_address(self, topic: str, partition: int = 0) -> str:
        """Return the address of a partition's leader, which may be outdated."""
        response = self._cached_metadata(topic)
        leaders = {it["PartitionIndex"]: it["LeaderId"] for it in response["Topics"][0]["Partitions"]}
        addresses = {it["NodeId"]: f"{it['Host']}:{it['Port']}" for it in response["Brokers"]}
        assert leaders.get(partition) in addresses, f"{topic}-{partition} has no leader"
        return addresses[leaders[partition]]

    def leader(self, topic: str, partition: int = 0) -> Daemon:
        """Wait until a running node leads a partition, and return it."""

        def find() -> Daemon:
            address = self.leader_address(topic, partition)
            found = [node for node in self.nodes if node.alive() and address.endswith(f":{node.port}")]
            assert found, f"the leader of {topic}-{partition} at {address} is not running"
            return found[0]

        return until_successful(find)

    def start_stopped_nodes(self) -> None:
        """Start the nodes that are not running, and wait until all replicas are in sync."""
        stopped = [node for node in self.nodes if not node.alive()]
        for node in stopped:
            node.spawn()
        for node in stopped:
            node.wait_until_ready()

        def lagging() -> list[str]:
            return lagging_partitions(self.metadata(address=node.bootstrap) for node in self.nodes)

        await_value("partitions that are not in sync", lagging, [])

    def crash(self) -> None:
        """Kill all nodes, and start them again."""
        for node in self.nodes:
            node.kill()
        self.start_stopped_nodes()

    # --- topics

    def create_topic(
        self, name: str, partitions: int = 1, configs: dict[str, str] | None = None, replicas: list[int] | None = None
    ) -> None:
        """Create a topic with replicas on these nodes, or on all. Wait for the leader of its last partition."""
        topic: Message = {"Name": name, "NumPartitions": partitions, "ReplicationFactor": len(self.nodes)}
        topic["Configs"] = [{"Name": key, "Value": value} for key, value in (configs or {}).items()]
        if replicas:
            assignments = [{"PartitionIndex": index, "BrokerIds": replicas} for index in range(partitions)]
            topic |= {"NumPartitions": -1, "ReplicationFactor": -1, "Assignments": assignments}
        self.demand("CreateTopics", 7, {"Topics": [topic], "timeoutMs": 120_000})
        self.offset(name, partitions - 1)

    def delete_topic(self, name: str) -> None:
        self.demand("DeleteTopics", 6, {"Topics": [{"Name": name}], "TimeoutMs": 60_000})
        await_value(f"{name} is listed", lambda: name in self.topics(), False)

    def try_grow(self, topic: str, count: int) -> set[int]:
        """Raise the partition count, and return the error codes."""
        request = {"Topics": [{"Name": topic, "Count": count, "Assignments": None}], "TimeoutMs": 60_000}
        return error_codes(self.call("CreatePartitions", 3, request))

    def grow(self, topic: str, count: int) -> None:
        expect("errors of CreatePartitions", self.try_grow(topic, count), set())
        self.offset(topic, count - 1)

    def configs(self, name: str, kind: int = TOPIC_RESOURCE) -> dict[str, str | None]:
        """Return the effective configs of a topic."""
        self.catch_up(self._default_address())
        resource = {"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": None}
        (result,) = until_successful(lambda: self.demand("DescribeConfigs", 4, {"Resources": [resource]}))["Results"]
        return {config["Name"]: config["Value"] for config in result["Configs"]}

    def configure(self, name: str, values: Mapping[str, str | None], kind: int = TOPIC_RESOURCE) -> None:
        """Set configs of a topic. A value of `None` removes one."""
        configs = [
            {"Name": key, "ConfigOperation": DELETE if value is None else SET, "Value": value}
            for key, value in values.items()
        ]
        resource = {"ResourceType": kind, "ResourceName": name, "Configs": configs}
        self.demand("IncrementalAlterConfigs", 1, {"Resources": [resource]})

    def group_configs(self, group: str) -> dict[str, str | None]:
        return self.configs(group, GROUP_RESOURCE)

    def configure_group(self, group: str, values: Mapping[str, str | None]) -> None:
        self.configure(group, values, GROUP_RESOURCE)

    # --- records

    def _at_leader(self, topic: str, partition: int, api: str, version: int, request: Message) -> Message:
        """Send a request to a partition's leader, and repeat it only if that node was not the leader."""

        def attempt() -> Message:
            response = self.call(api, version, request, self.leader_address(topic, partition))
            expect(f"leader errors of {api} for {topic}-{partition}", error_codes(response) & LEADER_ERRORS, set())
            return response

        return until_successful(attempt)

    def produce_batch(
        self, topic: str, batch: bytes = b"", partition: int = 0, transactional_id: str | None = None
    ) -> Message:
        """Produce a batch, by default of one record. Return the partition's response."""
        data = [{"Index": partition, "Records": batch or wire.batch(b"local").encode()}]
        request: Message = {"TransactionalId": transactional_id, "Acks": -1, "TimeoutMs": 60_000}
        request["TopicData"] = [{"Name": topic, "PartitionData": data}]
        return self._at_leader(topic, partition, "Produce", 9, request)["Responses"][0]["PartitionResponses"][0]

    def try_append(
        self, topic: str, batch: bytes = b"", partition: int = 0, transactional_id: str | None = None
    ) -> tuple[int, int]:
        """Like `produce_batch`. Return the error code and the base offset."""
        result = self.produce_batch(topic, batch, partition, transactional_id)
        return result["ErrorCode"], result["BaseOffset"]

    def append(self, topic: str, batch: bytes = b"", partition: int = 0, transactional_id: str | None = None) -> int:
        """Like `try_append`, for a batch that must be accepted. Return its base offset."""

        def attempt() -> tuple[int, int]:
            result = self.try_append(topic, batch, partition, transactional_id)
            assert result[0] != NOT_ENOUGH_REPLICAS, f"{topic}-{partition} has too few in-sync replicas"
            return result

        code, offset = until_successful(attempt)
        expect(f"error of Produce to {topic}-{partition}", code, 0)
        return offset

    def write(self, topic: str, count: int = 10, label: str = "value") -> None:
        """Append one batch with `count` records to each partition."""
        for partition in range(len(self.partitions(topic))):
            values = [f"{label}-{partition}-{number}".encode() for number in range(count)]
            self.append(topic, wire.batch(*values).encode(), partition)

    def fill(self, topic: str, partitions: int = 1, configs: dict[str, str] | None = None) -> None:
        """Create a topic with 10 records in each partition."""
        self.create_topic(topic, partitions, configs)
        self.write(topic)

    def try_trim(self, topic: str, offset: int) -> set[int]:
        """Delete the records of partition 0 before an offset, and return the error codes."""
        request = {"Topics": [{"Name": topic, "Partitions": [{"Offset": offset}]}], "TimeoutMs": 60_000}
        return error_codes(self._at_leader(topic, 0, "DeleteRecords", 2, request))

    def offset(self, topic: str, partition: int = 0, which: int = LATEST, is_committed: bool = False) -> int:
        """Return the start offset, the high watermark or the last stable offset of a partition."""
        wanted = {"Name": topic, "Partitions": [{"PartitionIndex": partition, "Timestamp": which}]}
        request = {"ReplicaId": -1, "IsolationLevel": int(is_committed), "Topics": [wanted]}
        response = until_successful(
            lambda: self.demand("ListOffsets", 8, request, self.leader_address(topic, partition))
        )
        return response["Topics"][0]["Partitions"][0]["Offset"]

    def starts(self, topic: str) -> list[int]:
        """Return the start offsets of a topic."""
        return [self.offset(topic, partition, EARLIEST) for partition in range(len(self.partitions(topic)))]

    def ends(self, topic: str) -> list[int]:
        """Return the high watermarks of a topic."""
        return [self.offset(topic, partition) for partition in range(len(self.partitions(topic)))]

    def batches(self, topic: str, partition: int = 0) -> list[Batch]:
        """Fetch a partition from its start to its high watermark."""
        position, end = self.offset(topic, partition, EARLIEST), self.offset(topic, partition)
        batches: list[Batch] = []
        while position < end:
            wanted = {"Partition": partition, "FetchOffset": position, "PartitionMaxBytes": 4 << 20}
            request = {"MinBytes": 1, "Topics": [{"Topic": topic, "Partitions": [wanted]}]}
            response = self._at_leader(topic, partition, "Fetch", 12, request)
            expect(f"errors of Fetch for {topic}-{partition} at {position}", error_codes(response), set())
            fetched = split_batches(response["Responses"][0]["Partitions"][0]["Records"] or b"")
            assert fetched, f"{topic}-{partition} has no batch at {position}, below its end {end}"
            batches += fetched
            position = fetched[-1].offsets.stop
        return batches

    def contents(self, topic: str) -> list[list[bytes]]:
        """Return the batches of each partition, without their leader epochs."""
        indexes = range(len(self.partitions(topic)))
        return [[batch.without_epoch() for batch in self.batches(topic, index)] for index in indexes]

    def records(self, topic: str, partition: int = 0) -> list[Any]:
        """Return all records of a partition, including those of aborted transactions."""
        return [record for batch in self.batches(topic, partition) for record in batch.records()]

    # --- groups and producers

    def commit(self, group: str, topic: str, offsets: list[int], metadata: str = "", leader_epoch: int = -1) -> None:
        """Commit an offset for each partition, as a consumer outside the group."""
        shared = {"CommittedMetadata": metadata, "CommittedLeaderEpoch": leader_epoch}
        partitions = [{"PartitionIndex": index, "CommittedOffset": at, **shared} for index, at in enumerate(offsets)]
        request = {"GroupId": group, "Topics": [{"Name": topic, "Partitions": partitions}]}
        self.coordinate(group, "OffsetCommit", 8, request)

    def commits(self, group: str, topic: str) -> list[Message]:
        """Return a group's OffsetFetch entry for each partition."""
        wanted = {"Name": topic, "PartitionIndexes": list(range(len(self.partitions(topic))))}
        response = self.coordinate(group, "OffsetFetch", 7, {"GroupId": group, "Topics": [wanted]})
        return sorted(response["Topics"][0]["Partitions"], key=lambda it: it["PartitionIndex"])

    def committed(self, group: str, topic: str) -> list[int]:
        """Return a group's committed offsets, with -1 for none."""
        return [entry["CommittedOffset"] for entry in self.commits(group, topic)]

    def set_start_offsets(self, group: str, topic: str, offsets: list[int]) -> None:
        """Set a share group's start offset in each partition."""
        partitions = [{"PartitionIndex": index, "StartOffset": offset} for index, offset in enumerate(offsets)]
        request = {"GroupId": group, "Topics": [{"TopicName": topic, "Partitions": partitions}]}
        self.coordinate(group, "AlterShareGroupOffsets", 0, request)

    def start_offsets(self, group: str, topic: str) -> list[int]:
        """Return a share group's start offsets."""
        wanted = {"TopicName": topic, "Partitions": list(range(len(self.partitions(topic))))}
        response = self.coordinate(
            group, "DescribeShareGroupOffsets", 0, {"Groups": [{"GroupId": group, "Topics": [wanted]}]}
        )
        partitions = response["Groups"][0]["Topics"][0]["Partitions"]
        return [it["StartOffset"] for it in sorted(partitions, key=lambda it: it["PartitionIndex"])]

    def new_producer_id(self, address: str = "") -> int:
        request = {"TransactionalId": None, "TransactionTimeoutMs": 60_000}
        return until_successful(lambda: self.demand("InitProducerId", 4, request, address))["ProducerId"]


class Transaction:
    """An open transaction with one record in partition 0 of each topic."""

    def __init__(self, site: Site, *topics: str, name: str = "payments") -> None:
        self.site, self.name = site, name
        producer = self._call("InitProducerId", 4, {"TransactionalId": name, "TransactionTimeoutMs": 900_000})
        producer_id, epoch = producer["ProducerId"], producer["ProducerEpoch"]
        self.fields = {"TransactionalId": name, "ProducerId": producer_id, "ProducerEpoch": epoch}
        added = {**self.fields, "Topics": [{"Name": topic, "Partitions": [0]} for topic in topics]}
        self._call("AddPartitionsToTxn", 3, {f"V3AndBelow{field}": value for field, value in added.items()})
        header = {"producer_id": producer_id, "producer_epoch": epoch, "base_sequence": 0}
        batch = wire.batch(name.encode(), attributes=TRANSACTIONAL, **header).encode()
        self.offsets = {topic: site.append(topic, batch, transactional_id=name) for topic in topics}

    def _call(self, api: str, version: int, request: Message) -> Message:
        return self.site.coordinate(self.name, api, version, request, TRANSACTION_KEY)

    def end(self, commits: bool = True) -> None:
        """Commit or abort, and wait for the markers."""
        self._call("EndTxn", 3, {**self.fields, "Committed": commits})
        for topic, offset in self.offsets.items():
            self._await_marker(topic, offset)

    def _await_marker(self, topic: str, offset: int) -> None:
        await_value(f"{topic} has the marker", lambda: self.site.offset(topic, is_committed=True) > offset, True)


def expect_same_records(source: Site, destination: Site, *topics: str) -> None:
    """Check that every offset holds the same batch on both sides, and that the start and end offsets are the same."""
    for topic in topics:
        count = len(source.partitions(topic))
        expect(f"partitions of {topic}", len(destination.partitions(topic)), count)
        for index in range(count):
            label = f"{topic}-{index}"
            for name, which in (("start", EARLIEST), ("end", LATEST)):
                expect(
                    f"{name} of {label}", destination.offset(topic, index, which), source.offset(topic, index, which)
                )
            copies, originals = destination.batches(topic, index), source.batches(topic, index)
            for copy, original in zip(copies, originals, strict=False):
                expect(f"batch of {label} at {original.offsets}", copy.without_epoch(), original.without_epoch())
            expect(f"batches of {label}", len(copies), len(originals))


def await_same_records(source: Site, destination: Site, *topics: str) -> None:
    """Wait until `expect_same_records` holds."""
    until_successful(lambda: expect_same_records(source, destination, *topics))


def await_same_replicas(source: Site, destination: Site, topic: str, partition: int = 0) -> None:
    """Wait until the segment files of every node of the destination hold exactly the source's batches."""
    originals = [batch.without_epoch() for batch in source.batches(topic, partition)]

    def stored(node: Daemon) -> list[bytes]:
        files = sorted((node.data_dir / f"{topic}-{partition}").glob("*.log"))
        return [batch.without_epoch() for file in files for batch in split_batches(file.read_bytes())]

    def differing() -> list[str]:
        return [node.bootstrap for node in destination.nodes if stored(node) != originals]

    await_value(f"replicas of {topic}-{partition} that differ from the source", differing, [])
