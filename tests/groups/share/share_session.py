"""A share session that sends raw ShareFetch and ShareAcknowledge requests."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from brokers import Brokers, Record, Topic, decode_records, error_code

from checks import expect
from cluster import eventually
from daemon import Daemon
from schema_codec import Message, error_codes

GAP, ACCEPT, RELEASE, REJECT, RENEW = range(5)
# Values of ShareAcquireMode.
BATCH_OPTIMIZED, RECORD_LIMIT = 0, 1
CLOSE = -1
# Longer than any test waits, so a fetch with this MaxWaitMs only returns if something wakes it.
FOREVER_MS = 600_000
# The limits that a ShareFetch with IsRenewAck must have.
RENEWAL: Message = {"IsRenewAck": True, "MaxWaitMs": 0, "MinBytes": 0, "MaxBytes": 0, "MaxRecords": 0}

# The first and last offset, and one acknowledgement type for all offsets or for each.
Ack = tuple[int, int, int | list[int]]
# Delivery counts by offset.
Deliveries = dict[int, int]


def deliveries(first: int, last: int, count: int = 1) -> Deliveries:
    """Return a range of offsets with one delivery count."""
    return dict.fromkeys(range(first, last + 1), count)


def each(offsets: Iterable[int], kind: int) -> list[Ack]:
    """Return an acknowledgement of one type for each offset."""
    return [(offset, offset, kind) for offset in sorted(offsets)]


@dataclass
class Fetched:
    """One partition in a ShareFetch response."""

    error: int = 0
    ack_error: int = 0
    acquired: Deliveries = field(default_factory=dict)
    # The acquired offsets that have a record. A client acknowledges the others as gaps.
    records: dict[int, Record] = field(default_factory=dict)


class Session:
    """The session of one member on one node. Acknowledgements and results refer to its first partition."""

    def __init__(
        self, brokers: Brokers, node: Daemon, group: str, member: str, topic: Topic, partitions: list[int], version: int
    ) -> None:
        self.group, self.member, self.topic, self.partitions, self.version = group, member, topic, partitions, version
        self.channel = brokers.open(node)
        self.epoch = 0
        # The latest response, and its partitions if it is from ShareFetch.
        self.response: Message = {}
        self.fetched: dict[int, Fetched] = {}

    def disconnect(self) -> None:
        """Close the connection without closing the session."""
        self.channel.close()

    def _send(self, api: str, named: Iterable[int], acks: Sequence[Ack], fields: Message) -> None:
        batches = [
            {"FirstOffset": first, "LastOffset": last, "AcknowledgeTypes": kind if isinstance(kind, list) else [kind]}
            for first, last, kind in acks
        ]
        partitions = [
            {"PartitionIndex": index, "AcknowledgementBatches": batches if index == self.partitions[0] else []}
            for index in named
        ]
        request = {"GroupId": self.group, "MemberId": self.member, "ShareSessionEpoch": self.epoch}
        request["Topics"] = [{"TopicId": self.topic.id, "Partitions": partitions}] if partitions else []
        self.channel.send(api, self.version, request | fields)

    def _receive(self) -> None:
        self.response = self.channel.receive()
        if not self.response["ErrorCode"]:
            self.epoch += 1

    def send_fetch(self, *acks: Ack, **fields: object) -> None:
        """Send ShareFetch. It names the partitions only to open the session or to acknowledge."""
        limits = {"MaxWaitMs": 50, "MinBytes": 1, "MaxRecords": 500, "BatchSize": 500}
        named = self.partitions if self.epoch == 0 else self.partitions[:1] if acks else []
        self._send("ShareFetch", named, acks, limits | fields)

    def receive_fetch(self) -> Fetched:
        """Receive a ShareFetch response. A top-level error replaces the partition's error."""
        self._receive()
        self.fetched = {}
        for partition in (it for topic in self.response["Responses"] for it in topic["Partitions"]):
            ranges = [(it["FirstOffset"], it["LastOffset"], it["DeliveryCount"]) for it in partition["AcquiredRecords"]]
            offsets = [
                (offset, count)
                for first, last, count in ranges
                for offset, count in deliveries(first, last, count).items()
            ]
            acquired = dict(offsets)
            expect("acquired offsets ascend and are distinct", [offset for offset, _ in offsets], sorted(acquired))
            records = {at: record for at, record in decode_records(partition["Records"]).items() if at in acquired}
            errors = partition["ErrorCode"], partition["AcknowledgeErrorCode"]
            self.fetched[partition["PartitionIndex"]] = Fetched(*errors, acquired, records)
        if self.response["ErrorCode"]:
            return Fetched(self.response["ErrorCode"])
        return self.fetched.get(self.partitions[0], Fetched())

    def fetch(self, *acks: Ack, **fields: object) -> Fetched:
        """Send one ShareFetch with a short wait. `fields` adds or overrides fields of the request."""
        self.send_fetch(*acks, **fields)
        return self.receive_fetch()

    def acquire(self, **fields: object) -> Deliveries:
        """Fetch until a response has acquired records of the first partition. Any error fails the test."""

        def has_records() -> bool:
            fetched = self.fetch(**({"MaxWaitMs": 200} | fields))
            if codes := error_codes(self.response):
                raise RuntimeError(f"ShareFetch returned the errors {codes}: {self.response}")
            return bool(fetched.acquired)

        eventually(f"member {self.member} acquires records", has_records)
        return self.fetched[self.partitions[0]].acquired

    def acquire_through(self, last: int, **fields: object) -> Deliveries:
        """Fetch until this offset is acquired, and return all deliveries."""
        acquired: Deliveries = {}
        while last not in acquired:
            more = self.acquire(**fields)
            expect("offsets that are delivered twice", more.keys() & acquired.keys(), set())
            acquired |= more
        return acquired

    def available(self) -> Deliveries:
        """Acquire all available records, which may be none. It produces and accepts a record to find their end."""
        marker = self.topic.produce(1, partition=self.partitions[0])
        acquired = self.acquire_through(marker)
        expect("error of accepting the marker", self.acknowledge((marker, marker, ACCEPT)), 0)
        return {offset: count for offset, count in acquired.items() if offset != marker}

    def park(self) -> None:
        """Send ShareFetch without a time limit, and wait until it is parked. A broker may return early and empty."""

        def is_parked() -> bool:
            self.send_fetch(MaxWaitMs=FOREVER_MS)
            if not self.channel.has_response(0.2):
                return True
            if (fetched := self.receive_fetch()) != Fetched():
                raise RuntimeError(f"a fetch that should wait returned {fetched}")
            return False

        eventually("the fetch is parked", is_parked)

    def wake_up(self) -> Deliveries:
        """Return the records of a parked fetch."""
        return self.receive_fetch().acquired or self.acquire(MaxWaitMs=FOREVER_MS)

    def send_acknowledge(self, *acks: Ack, **fields: object) -> None:
        """Send ShareAcknowledge."""
        self._send("ShareAcknowledge", self.partitions[:1] if acks else [], acks, fields)

    def receive_acknowledge(self) -> int:
        """Receive a ShareAcknowledge response, and return its error code."""
        self._receive()
        return error_code(self.response)

    def acknowledge(self, *acks: Ack, **fields: object) -> int:
        """Send ShareAcknowledge, and return the error code."""
        self.send_acknowledge(*acks, **fields)
        return self.receive_acknowledge()

    def close(self, *acks: Ack) -> int:
        """Close the session with ShareAcknowledge, and return the error code."""
        return self.acknowledge(*acks, ShareSessionEpoch=CLOSE)
