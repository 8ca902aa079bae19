"""A topic that remembers its acknowledged records, and raw requests for both of its tiers."""

from __future__ import annotations

import time
import uuid
from collections import defaultdict
from collections.abc import Iterable
from pathlib import Path

import crc32c
from brokers import (
    EARLIEST,
    LATEST,
    TOPIC_RESOURCE,
    Brokers,
    Channel,
    Error,
    Record,
    Topic,
    await_value,
    decode_records,
    error_code,
    until_successful,
)

import wire
from checks import expect
from cluster import eventually
from daemon import Daemon
from schema_codec import Message

MIB = 1 << 20
MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD = -3, -4, -5, -6
# A value repeats a random token of 16 bytes. Seven batches fill a segment of 1 MiB.
TOKEN_COUNT, BATCH_RECORDS, SEGMENT_RECORDS = 2048, 4, 28
# Longer than any test waits, so a request with this wait only returns if something completes it.
FOREVER_MS = 600_000

UNTIERED = {"segment.bytes": str(MIB), "retention.ms": "-1"}
# Uploaded segments stay local too.
UPLOADED = UNTIERED | {"remote.storage.enable": "true"}
# Only the active segment stays local.
TIERED = UPLOADED | {"local.retention.bytes": "1"}


def now_ms() -> int:
    """Return the current time."""
    return time.time_ns() // 1_000_000


def encode(batch: wire.Batch) -> bytes:
    """Encode a batch with a native checksum. That of `wire` is too slow for megabytes."""
    batch.crc = 0
    data = batch.encode()
    return data[:17] + crc32c.crc32c(data[21:]).to_bytes(4) + data[21:]


def fetch_request(offsets: dict[tuple[str, int], int], **fields: object) -> Message:
    """Return a Fetch request for offsets by topic and partition, with a consumer's default limits."""
    topics = defaultdict(list)
    for (name, index), offset in offsets.items():
        topics[name].append({"Partition": index, "FetchOffset": offset, "PartitionMaxBytes": MIB})
    request: Message = {"MaxWaitMs": 500, "MinBytes": 1, "MaxBytes": 50 * MIB}
    return request | {"Topics": [{"Topic": name, "Partitions": it} for name, it in topics.items()]} | fields


def fetched_partitions(response: Message) -> dict[tuple[str, int], Message]:
    """Return the partitions of a Fetch response."""
    expect("error of Fetch", response["ErrorCode"], 0)
    return {(topic["Topic"], it["PartitionIndex"]): it for topic in response["Responses"] for it in topic["Partitions"]}


def fetch(channel: Channel, offsets: dict[tuple[str, int], int], **fields: object) -> dict[tuple[str, int], Message]:
    """Send Fetch, and return its partitions."""
    channel.send("Fetch", 12, fetch_request(offsets, **fields))
    return fetched_partitions(channel.receive())


class RemoteTopic(Topic):
    """An existing topic. Node `n` is `brokers.nodes[n - 1]`."""

    def __init__(self, brokers: Brokers, name: str) -> None:
        super().__init__(brokers, name)
        # The token of each acknowledged record, by partition and offset.
        self.acknowledged: defaultdict[int, dict[int, bytes]] = defaultdict(dict)

    def prefix(self, partition: int | None = 0) -> str:
        """Return the prefix of a partition's objects, or of all partitions'."""
        return f"data/{self.id.hex()}/" + ("" if partition is None else f"{partition}/")

    def configure(self, configs: dict[str, object]) -> None:
        """Set configs, and wait until all running nodes have them."""
        self.brokers.configure(TOPIC_RESOURCE, self.name, configs)

    def send_batch(self, data: bytes, partition: int = 0) -> tuple[int, int]:
        """Produce an encoded batch once. Return the error code and the base offset."""
        with self.brokers.connect(self.leader(partition)) as channel:
            return wire.produce(channel.connection, self.name, data, partition=partition, timeout_ms=60_000)

    def write_batch(self, partition: int = 0, timestamp_ms: int | None = None) -> int:
        """Produce a batch of 128 KiB until it is acknowledged, and return its base offset."""
        tokens = [uuid.uuid4().bytes for _ in range(BATCH_RECORDS)]
        at_ms = now_ms() if timestamp_ms is None else timestamp_ms
        values = (token * TOKEN_COUNT for token in tokens)
        data = encode(wire.batch(*values, base_timestamp_ms=at_ms, max_timestamp_ms=at_ms))

        def attempt() -> int:
            code, offset = self.send_batch(data, partition)
            expect(f"error of Produce to {self.name}-{partition}", code, 0)
            return offset

        base_offset = until_successful(attempt)
        self.acknowledged[partition] |= dict(enumerate(tokens, base_offset))
        return base_offset

    def write(self, segments: int, partition: int = 0, timestamp_ms: int | None = None) -> int:
        """Produce as much as fills a number of segments, and return the log end offset."""
        offsets = [
            self.write_batch(partition, timestamp_ms) for _ in range(segments * SEGMENT_RECORDS // BATCH_RECORDS)
        ]
        return offsets[-1] + BATCH_RECORDS

    def write_objects(self, count: int, partition: int = 0, timestamp_ms: int | None = None) -> int:
        """Like `write`, but no object gets more than one segment. Only Chronik uploads the active segment."""
        for _ in range(count):
            end_offset = self.write(1, partition, timestamp_ms)
            self.await_uploaded(partition)
        return end_offset

    def write_bulk(self, mebibytes: int, partition: int = 0) -> None:
        """Produce batches of about 128 KiB with records of 1 KiB, quickly and without remembering them."""
        data = encode(wire.batch(*[uuid.uuid4().bytes * 63 for _ in range(128)]))
        with self.brokers.connect(self.leader(partition)) as channel:
            for _ in range(mebibytes * MIB // len(data)):
                code, _ = wire.produce(channel.connection, self.name, data, partition=partition, timeout_ms=60_000)
                expect(f"error of Produce to {self.name}-{partition}", code, 0)

    def list_offsets_request(self, timestamp: int, partition: int = 0, timeout_ms: int = 60_000) -> Message:
        """Return a ListOffsets request for one partition."""
        wanted = {"Name": self.name, "Partitions": [{"PartitionIndex": partition, "Timestamp": timestamp}]}
        return {"ReplicaId": -1, "Topics": [wanted], "TimeoutMs": timeout_ms}

    def list_offset(self, timestamp: int, partition: int = 0) -> Message:
        """Return the partition of a successful ListOffsets response."""

        def attempt() -> Message:
            request = self.list_offsets_request(timestamp, partition)
            response = self.brokers.call("ListOffsets", 11, request, self.leader(partition))
            expect(f"error of ListOffsets {timestamp} for {self.name}-{partition}", error_code(response), 0)
            return response["Topics"][0]["Partitions"][0]

        return until_successful(attempt)

    def offset(self, timestamp: int, partition: int = 0) -> int:
        """Return the offset for a timestamp, or for one of the negative constants."""
        return self.list_offset(timestamp, partition)["Offset"]

    def await_offset(self, timestamp: int, expected: int, partition: int = 0) -> None:
        """Wait until `offset` returns a value."""
        await_value(
            f"offset {timestamp} of {self.name}-{partition}", lambda: self.offset(timestamp, partition), expected
        )

    def await_uploaded(self, partition: int = 0) -> None:
        """Wait until all records of a tiered partition are uploaded."""
        self.await_offset(LATEST_TIERED, self.offset(LATEST, partition) - 1, partition)

    def await_markers(self) -> None:
        """Wait until partition 0 has no open transaction. EndTxn returns before the markers are written."""

        def is_stable() -> bool:
            fetched = self.fetch(self.offset(LATEST), IsolationLevel=1, MaxWaitMs=0)
            return fetched["ErrorCode"] == Error.NONE and fetched["LastStableOffset"] == fetched["HighWatermark"]

        eventually(f"the transactions of {self.name}-0 have their markers", is_stable)

    def await_evicted(self, partition: int = 0, timeout_s: float = 90.0) -> int:
        """Wait until the leader has only its active segment, and the running followers little more.

        Return the leader's local start offset.
        """

        def local_start() -> int:
            bases = self.segment_offsets(self.leader(partition), partition)
            expect(f"the leader's segments {bases} are only the active one", len(bases) == 1 and bases[0] > 0, True)
            expect("the local start offset", self.offset(EARLIEST_LOCAL, partition), bases[0])
            for node in self.running_replicas(partition):
                own = self.segment_offsets(node, partition)
                expect(f"a replica has evicted all but {own}", len(own) in (1, 2) and own[0] > 0, True)
            return bases[0]

        return until_successful(local_start, timeout_s)

    def segment_files(self, node: Daemon, partition: int = 0) -> list[Path]:
        """Return a replica's local segments, the oldest first."""
        return sorted((node.data_dir / f"{self.name}-{partition}").glob("*.log"))

    def segment_offsets(self, node: Daemon, partition: int = 0) -> list[int]:
        """Return the base offsets of a replica's local segments."""
        return [int(path.stem) for path in self.segment_files(node, partition)]

    def state(self, partition: int = 0) -> Message:
        """Return a partition's entry in a Metadata response."""
        partitions = self.brokers.metadata(self.name)["Topics"][0]["Partitions"]
        return next(it for it in partitions if it["PartitionIndex"] == partition)

    def running_replicas(self, partition: int = 0) -> list[Daemon]:
        """Return the running nodes that have a replica."""
        nodes = [self.brokers.nodes[number - 1] for number in self.state(partition)["ReplicaNodes"]]
        return [node for node in nodes if node.alive()]

    def await_isr(self, replicas: Iterable[int]) -> None:
        """Wait until exactly these replicas of partition 0 are in sync."""
        await_value(f"the ISR of {self.name}-0", lambda: sorted(self.state()["IsrNodes"]), sorted(replicas))

    def reassign(self, *replicas: int) -> None:
        """Move partition 0 to these nodes, and make the first its leader."""
        topics = [{"Name": self.name, "Partitions": [{"PartitionIndex": 0, "Replicas": list(replicas)}]}]
        response = self.brokers.call("AlterPartitionReassignments", 0, {"TimeoutMs": 30_000, "Topics": topics})
        expect("error of AlterPartitionReassignments", error_code(response), 0)
        await_value(f"the replicas of {self.name}-0", lambda: self.state()["ReplicaNodes"], list(replicas))
        self.await_isr(replicas)

        def is_elected() -> bool:
            self.brokers.call("ElectLeaders", 2, {"TopicPartitions": [{"Topic": self.name, "Partitions": [0]}]})
            views = [self.brokers.metadata(self.name, node)["Topics"][0] for node in self.brokers.running()]
            leaders = {it["LeaderId"] for view in views for it in view["Partitions"] if it["PartitionIndex"] == 0}
            return leaders == {replicas[0]}

        eventually(f"node {replicas[0]} leads {self.name}-0", is_elected)
        self.offset(LATEST)

    def move_leader(self, leader: int) -> None:
        """Make another replica of partition 0 its leader."""
        self.reassign(leader, *(node for node in self.state()["ReplicaNodes"] if node != leader))

    def fetch(self, offset: int, partition: int = 0, **fields: object) -> Message:
        """Send one Fetch to the leader, and return the partition."""
        with self.brokers.connect(self.leader(partition)) as channel:
            return fetch(channel, {(self.name, partition): offset}, **fields)[self.name, partition]

    def await_fetch(self, offset: int, partition: int = 0, **fields: object) -> Message:
        """Fetch until a response has records. As for a consumer, OFFSET_OUT_OF_RANGE is final."""

        def attempt() -> Message:
            fetched = self.fetch(offset, partition, **fields)
            if fetched["ErrorCode"] == Error.OFFSET_OUT_OF_RANGE:
                raise RuntimeError(f"offset {offset} of {self.name}-{partition} is out of range: {fetched}")
            expect(f"error of Fetch at offset {offset} of {self.name}-{partition}", fetched["ErrorCode"], 0)
            expect(f"Fetch at offset {offset} of {self.name}-{partition} has records", bool(fetched["Records"]), True)
            return fetched

        return until_successful(attempt)

    def read(self, partition: int = 0, start: int | None = None, **fields: object) -> dict[int, Record]:
        """Return the records from an offset on, by default all. The last batch must be no marker."""
        first = offset = self.offset(EARLIEST, partition) if start is None else start
        end = self.offset(LATEST, partition)
        records: dict[int, Record] = {}
        while offset < end:
            records |= decode_records(self.await_fetch(offset, partition, **fields)["Records"])
            offset = max(offset, *records) + 1
        return {offset: record for offset, record in records.items() if offset >= first}

    def verify(self, start: int = 0, partition: int = 0, **fields: object) -> None:
        """Check that the log has no gap from an offset on, and that each acknowledged record is at its offset."""
        records = self.read(partition, start, **fields)
        expect("offsets", list(records), list(range(start, self.offset(LATEST, partition))))
        wanted = {offset: token for offset, token in self.acknowledged[partition].items() if offset >= start}
        wrong = [at for at, token in wanted.items() if at not in records or records[at].value != token * TOKEN_COUNT]
        expect(f"offsets of {self.name}-{partition} with lost or changed records", wrong, [])
