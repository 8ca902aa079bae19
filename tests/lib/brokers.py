"""Sends raw requests to the right node of a single broker or a cluster, and manages topics and configs."""

from __future__ import annotations

import select
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from enum import IntEnum
from typing import Self, TypeVar

from kafka.record import MemoryRecords

import security
import wire
from checks import expect
from cluster import eventually, retried
from daemon import Daemon
from data import topic_name
from schema_codec import Codec, Message, Schemas, error_codes

STATE_TOPIC = "__share_group_state"
TOPIC_RESOURCE, GROUP_RESOURCE = 2, 32
GROUP_KEY, SHARE_KEY = 0, 2
EARLIEST, LATEST = -2, -1

Result = TypeVar("Result")


class Error(IntEnum):
    """Kafka's error codes."""

    NONE = 0
    OFFSET_OUT_OF_RANGE = 1
    UNKNOWN_TOPIC_OR_PARTITION = 3
    NOT_LEADER_OR_FOLLOWER = 6
    REQUEST_TIMED_OUT = 7
    COORDINATOR_LOAD_IN_PROGRESS = 14
    COORDINATOR_NOT_AVAILABLE = 15
    NOT_COORDINATOR = 16
    INVALID_TOPIC = 17
    INCONSISTENT_GROUP_PROTOCOL = 23
    INVALID_GROUP_ID = 24
    UNKNOWN_MEMBER_ID = 25
    TOPIC_AUTHORIZATION_FAILED = 29
    GROUP_AUTHORIZATION_FAILED = 30
    CLUSTER_AUTHORIZATION_FAILED = 31
    INVALID_CONFIG = 40
    INVALID_REQUEST = 42
    OUT_OF_ORDER_SEQUENCE_NUMBER = 45
    KAFKA_STORAGE_ERROR = 56
    NON_EMPTY_GROUP = 68
    GROUP_ID_NOT_FOUND = 69
    FENCED_LEADER_EPOCH = 74
    GROUP_MAX_SIZE_REACHED = 81
    UNKNOWN_TOPIC_ID = 100
    FENCED_MEMBER_EPOCH = 110
    INVALID_RECORD_STATE = 121
    SHARE_SESSION_NOT_FOUND = 122
    INVALID_SHARE_SESSION_EPOCH = 123
    FENCED_STATE_EPOCH = 124
    SHARE_SESSION_LIMIT_REACHED = 133
    GROUP_DELETION_FAILED = 134


COORDINATOR_ERRORS = {Error.COORDINATOR_LOAD_IN_PROGRESS, Error.COORDINATOR_NOT_AVAILABLE, Error.NOT_COORDINATOR}


def until_successful(call: Callable[[], Result], timeout_s: float = 90.0) -> Result:
    """Return the result of `call`, retrying after I/O errors and failed assertions."""
    return retried(call, lambda error: isinstance(error, OSError | AssertionError | wire.Closed), timeout_s)


def await_value(label: str, read: Callable[[], object], expected: object) -> None:
    """Wait until `read` returns the expected value."""
    until_successful(lambda: expect(label, read(), expected))


def error_code(response: Message) -> int:
    """Return the only error code in a response, or 0."""
    codes = error_codes(response) or {0}
    if len(codes) > 1:
        raise AssertionError(f"several error codes in {response}")
    return codes.pop()


def lagging_partitions(responses: Iterable[Message]) -> list[str]:
    """Return the partitions in Metadata responses that lack a leader or a full ISR."""
    return [
        f"{topic['Name']}-{it['PartitionIndex']}"
        for response in responses
        for topic in response["Topics"]
        for it in topic["Partitions"]
        if it["LeaderId"] < 0 or len(it["IsrNodes"]) < len(it["ReplicaNodes"])
    ]


@dataclass(frozen=True)
class Record:
    """A record in a response."""

    key: bytes | None
    value: bytes | None
    headers: list[tuple[str, bytes | None]]


def decode_records(data: bytes | None) -> dict[int, Record]:
    """Return the records of some batches by offset, without transaction markers."""
    batches = MemoryRecords(data or b"")
    records: dict[int, Record] = {}
    while batches.has_next():
        batch = batches.next_batch()
        expect("the batch's checksum is valid", batch.validate_crc(), True)
        if not batch.is_control_batch:
            records |= {it.offset: Record(it.key, it.value, list(it.headers)) for it in batch}
    return records


class Channel:
    """A connection that stays open between requests, as a share session requires."""

    def __init__(self, schemas: Schemas, address: str) -> None:
        self.schemas = schemas
        self.connection = wire.Connection(address)
        self.in_flight = ("", 0)

    def send(self, api: str, version: int, request: Message) -> None:
        """Send a request of a flexible version."""
        schema = self.schemas.by_name[f"{api}Request"]
        header = wire.i16(schema["apiKey"]) + wire.i16(version) + wire.i32(1) + wire.string("scripted") + wire.NO_TAGS
        self.connection.frame(header + Codec(schema, version).encode(request))
        self.in_flight = (api, version)

    def has_response(self, wait_s: float) -> bool:
        """Whether a response arrives within this time."""
        return bool(select.select([self.connection.socket], [], [], wait_s)[0])

    def receive(self) -> Message:
        """Decode the response to the latest request."""
        api, version = self.in_flight
        reader = self.connection.receive()
        reader.i32()
        if api != "ApiVersions":
            reader.tagged()
        response = Codec(self.schemas.by_name[f"{api}Response"], version).decode(reader)
        expect(f"bytes after the {api} response", len(reader.data) - reader.at, 0)
        return response

    def close(self) -> None:
        """Close the connection."""
        self.connection.socket.close()


class Brokers:
    """The nodes of a cluster, as one user sees them."""

    def __init__(self, schemas: Schemas, nodes: Sequence[Daemon], login: tuple[str, str] | None = None) -> None:
        self.schemas, self.nodes, self.login = schemas, nodes, login

    @property
    def bootstrap(self) -> str:
        """The bootstrap servers: all nodes."""
        return ",".join(node.bootstrap for node in self.nodes)

    def running(self) -> list[Daemon]:
        """Return the running nodes."""
        return [node for node in self.nodes if node.alive()]

    def open(self, node: Daemon) -> Channel:
        """Connect to a node, and authenticate if there is a login."""
        channel = Channel(self.schemas, node.bootstrap)
        if self.login:
            expect("authentication", security.authenticate(channel.connection, *self.login), 0)
        return channel

    @contextmanager
    def connect(self, node: Daemon | None = None) -> Iterator[Channel]:
        """Yield a connection to a node, by default the first running one."""
        channel = self.open(node or self.running()[0])
        try:
            yield channel
        finally:
            channel.close()

    def call(self, api: str, version: int, request: Message, node: Daemon | None = None) -> Message:
        """Send a request on a new connection, and return its response."""
        with self.connect(node) as channel:
            channel.send(api, version, request)
            return channel.receive()

    def running_node(self, port: int) -> Daemon:
        """Return the node with this port, which must be running."""
        found = [node for node in self.running() if node.port == port]
        expect(f"running nodes with port {port}", len(found), 1)
        return found[0]

    def coordinator(self, key: str, key_type: int = GROUP_KEY) -> Daemon:
        """Wait until a running node is the coordinator of a key, and return it."""

        def find() -> Daemon:
            response = self.call("FindCoordinator", 6, {"KeyType": key_type, "CoordinatorKeys": [key]})
            expect(f"error of FindCoordinator for {key}", error_code(response), 0)
            return self.running_node(response["Coordinators"][0]["Port"])

        return until_successful(find)

    def call_coordinator(self, key: str, key_type: int, api: str, version: int, request: Message) -> Message:
        """Send a request to the coordinator of a key, and retry while that is unavailable."""

        def attempt() -> Message:
            response = self.call(api, version, request, self.coordinator(key, key_type))
            expect(f"coordinator errors of {api}", error_codes(response) & COORDINATOR_ERRORS, set())
            return response

        return until_successful(attempt)

    def feature_level(self, name: str, node: Daemon | None = None) -> int:
        """Return the finalized level of a feature."""
        response = self.call("ApiVersions", 3, {"ClientSoftwareName": "tests", "ClientSoftwareVersion": "1"}, node)
        return next((it["MaxVersionLevel"] for it in response.get("FinalizedFeatures", []) if it["Name"] == name), 0)

    def await_share_groups(self) -> None:
        """Wait until all nodes report `share.version` 2. A new Chronik cluster finalizes its features after startup."""
        for node in self.nodes:
            await_value("share.version", lambda node=node: self.feature_level("share.version", node), 2)  # type: ignore[misc]

    def metadata(self, topic: str, node: Daemon | None = None) -> Message:
        """Return a Metadata response for one topic, without creating it."""
        return self.call("Metadata", 12, {"Topics": [{"Name": topic}], "AllowAutoTopicCreation": False}, node)

    def await_in_sync(self) -> None:
        """Wait until each node reports a leader and a full ISR for every partition."""

        def lagging() -> list[str]:
            return lagging_partitions(self.call("Metadata", 12, {"Topics": None}, node) for node in self.nodes)

        await_value("partitions that are not in sync", lagging, [])

    def configs(self, kind: int, name: str, node: Daemon | None = None) -> dict[str, str | None]:
        """Return the configs of a topic or group."""
        resource = {"ResourceType": kind, "ResourceName": name, "ConfigurationKeys": None}
        (result,) = self.call("DescribeConfigs", 4, {"Resources": [resource]}, node)["Results"]
        expect(f"error of DescribeConfigs for {name}", result["ErrorCode"], 0)
        return {config["Name"]: config["Value"] for config in result["Configs"]}

    def alter_configs(self, kind: int, name: str, values: dict[str, object]) -> int:
        """Set configs of a topic or group, and return the error code."""
        configs = [{"Name": key, "Value": str(value)} for key, value in values.items()]
        resource = {"ResourceType": kind, "ResourceName": name, "Configs": configs}
        return error_code(self.call("IncrementalAlterConfigs", 1, {"Resources": [resource]}))

    def configure(self, kind: int, name: str, values: dict[str, object]) -> None:
        """Set configs of a topic or group, and wait until all running nodes have them."""
        expect(f"error of setting {values}", self.alter_configs(kind, name, values), 0)

        def is_applied() -> bool:
            reported = [self.configs(kind, name, node) for node in self.running()]
            return all(configs[key] == str(value) for configs in reported for key, value in values.items())

        eventually(f"the nodes apply {values}", is_applied)


class Topic:
    """An existing topic."""

    def __init__(self, brokers: Brokers, name: str) -> None:
        self.brokers, self.name = brokers, name

        def describe() -> Message:
            responses = [brokers.metadata(name, node) for node in brokers.running()]
            expect(f"errors of Metadata for {name}", error_codes(responses), set())
            return responses[0]["Topics"][0]

        described = until_successful(describe)
        self.id: bytes = described["TopicId"]
        self.partitions = list(range(len(described["Partitions"])))

    @classmethod
    def create(
        cls,
        brokers: Brokers,
        partitions: int = 1,
        name: str = "",
        configs: dict[str, str] | None = None,
        replicas: list[int] | None = None,
    ) -> Self:
        """Create a topic. Each partition has these replicas, by default on all nodes."""
        topic: Message = {"Name": name or topic_name("queue")}
        topic["Configs"] = [{"Name": key, "Value": value} for key, value in (configs or {}).items()]
        if replicas:
            assignments = [{"PartitionIndex": index, "BrokerIds": replicas} for index in range(partitions)]
            topic |= {"NumPartitions": -1, "ReplicationFactor": -1, "Assignments": assignments}
        else:
            topic |= {"NumPartitions": partitions, "ReplicationFactor": len(brokers.nodes)}
        expect("error of CreateTopics", error_code(brokers.call("CreateTopics", 7, {"Topics": [topic]})), 0)
        created = cls(brokers, topic["Name"])
        for partition in created.partitions:
            created.offset(LATEST, partition)
        return created

    def delete(self) -> None:
        """Delete the topic, and wait until it is gone from the metadata."""
        request = {"Topics": [{"Name": self.name}], "TimeoutMs": 30_000}
        expect("error of DeleteTopics", error_code(self.brokers.call("DeleteTopics", 6, request)), 0)
        missing = Error.UNKNOWN_TOPIC_OR_PARTITION
        await_value("error of Metadata", lambda: error_code(self.brokers.metadata(self.name)), missing)

    def grow(self, count: int) -> None:
        """Raise the partition count."""
        request = {"Topics": [{"Name": self.name, "Count": count, "Assignments": None}], "TimeoutMs": 30_000}
        expect("error of CreatePartitions", error_code(self.brokers.call("CreatePartitions", 3, request)), 0)
        self.partitions = list(range(count))
        self.offset(LATEST, count - 1)

    def leader(self, partition: int = 0) -> Daemon:
        """Wait until a running node leads a partition, and return it."""

        def find() -> Daemon:
            response = self.brokers.metadata(self.name)
            leaders = {it["PartitionIndex"]: it["LeaderId"] for it in response["Topics"][0]["Partitions"]}
            ports = {broker["NodeId"]: broker["Port"] for broker in response["Brokers"]}
            return self.brokers.running_node(ports.get(leaders.get(partition), -1))

        return until_successful(find)

    def leader_epoch(self) -> int:
        """Return the leader epoch of partition 0."""
        partitions = self.brokers.metadata(self.name)["Topics"][0]["Partitions"]
        return next(it["LeaderEpoch"] for it in partitions if it["PartitionIndex"] == 0)

    def offset(self, timestamp: int, partition: int = 0) -> int:
        """Return the `EARLIEST` or `LATEST` offset of a partition."""
        wanted = {"Name": self.name, "Partitions": [{"PartitionIndex": partition, "Timestamp": timestamp}]}

        def attempt() -> int:
            request = {"ReplicaId": -1, "Topics": [wanted]}
            response = self.brokers.call("ListOffsets", 7, request, self.leader(partition))
            expect(f"error of ListOffsets for {self.name}-{partition}", error_code(response), 0)
            return response["Topics"][0]["Partitions"][0]["Offset"]

        return until_successful(attempt)

    def append(self, batch: wire.Batch, partition: int = 0) -> int:
        """Produce a batch, and return its base offset."""
        with self.brokers.connect(self.leader(partition)) as channel:
            code, offset = wire.produce(channel.connection, self.name, batch.encode(), partition=partition)
        expect(f"error of Produce to {self.name}-{partition}", code, 0)
        return offset

    def produce(self, *counts: int, partition: int = 0) -> int:
        """Produce one batch for each record count, and return the last offset."""
        offsets = [self.append(wire.batch(*[b"value"] * count), partition) + count - 1 for count in counts]
        return offsets[-1]

    def read(self, partition: int = 0) -> dict[int, Record]:
        """Return the records of a small partition by offset."""
        records: dict[int, Record] = {}
        offset, end = self.offset(EARLIEST, partition), self.offset(LATEST, partition)
        with self.brokers.connect(self.leader(partition)) as channel:
            while offset < end:
                code, _, data = wire.fetch(channel.connection, self.name, partition, offset)
                expect(f"error of Fetch from {self.name}-{partition}", code, 0)
                records |= decode_records(data)
                offset = max(offset, *records) + 1
        return records

    def delete_records(self, before: int) -> None:
        """Raise the log start offset of partition 0."""
        topics = [{"Name": self.name, "Partitions": [{"PartitionIndex": 0, "Offset": before}]}]
        response = self.brokers.call("DeleteRecords", 2, {"Topics": topics, "TimeoutMs": 30_000}, self.leader())
        expect("error of DeleteRecords", error_code(response), 0)
