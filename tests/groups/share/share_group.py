"""Raw requests for one share group (KIP-932): membership, offsets, stored state and dead letters."""

from __future__ import annotations

import base64

from brokers import (
    GROUP_KEY,
    GROUP_RESOURCE,
    SHARE_KEY,
    Brokers,
    Record,
    Topic,
    await_value,
    error_code,
)
from share_session import Session

from checks import expect
from daemon import Daemon
from data import topic_name
from schema_codec import Message

LEAVE = -1
AVAILABLE, ACKNOWLEDGED, ARCHIVING, ARCHIVED = 0, 2, 3, 4
# The versions of the APIs 83 to 87.
STATE_APIS = {
    "InitializeShareGroupState": 0,
    "ReadShareGroupState": 0,
    "WriteShareGroupState": 1,
    "DeleteShareGroupState": 0,
    "ReadShareGroupStateSummary": 1,
}
RESET = "share.auto.offset.reset"
LOCK_DURATION = "share.record.lock.duration.ms"
DELIVERY_LIMIT = "share.delivery.count.limit"
DLQ_NAME = "errors.deadletterqueue.topic.name"
DLQ_OPT_IN = {"errors.deadletterqueue.group.enable": "true"}
# The lowest lock duration that Kafka allows.
SHORT_LOCK_MS = 1_000
# The broker's `group.share.record.lock.duration.ms`.
LOCK_MS = 600_000

# A record's delivery state and delivery count, by offset.
States = dict[int, tuple[int, int]]


def text_of(topic_id: bytes) -> str:
    """Return a topic id in Kafka's notation."""
    return base64.urlsafe_b64encode(topic_id).decode().rstrip("=")


def partitions_of(assignment: Message) -> list[int]:
    """Return the partitions of all topics in an assignment."""
    return sorted(partition for topic in assignment["TopicPartitions"] for partition in topic["Partitions"])


def new_dlq(brokers: Brokers, partitions: int = 1, replicas: list[int] | None = None) -> Topic:
    """Create a topic that may receive dead letters."""
    return Topic.create(brokers, partitions, topic_name("dlq.queue"), DLQ_OPT_IN, replicas)


def context_of(letter: Record) -> dict[str, str]:
    """Return the headers of a dead letter that describe its source, without their prefix."""
    prefix = "__dlq.errors."
    return {
        key.removeprefix(prefix): (value or b"").decode() for key, value in letter.headers if key.startswith(prefix)
    }


def dead_offsets(dlq: Topic, partition: int = 0) -> list[int]:
    """Return the source offsets of the dead letters in a partition, sorted and with duplicates."""
    return sorted(int(context_of(letter)["offset"]) for letter in dlq.read(partition).values())


class ShareGroup:
    """A new group whose members subscribe to one topic."""

    def __init__(self, brokers: Brokers, topic: Topic) -> None:
        self.brokers, self.topic = brokers, topic
        self.name = topic_name("share")
        # The latest response.
        self.response: Message = {}
        # Each member's epoch and partitions, as of its latest heartbeat.
        self.epochs: dict[str, int] = {}
        self.assigned: dict[str, list[int]] = {}
        self.sessions: list[Session] = []

    def call(self, api: str, version: int, request: Message) -> Message:
        """Send a request to the group coordinator, and return its response."""
        self.response = self.brokers.call_coordinator(self.name, GROUP_KEY, api, version, request)
        return self.response

    def error_code(self, api: str, version: int, request: Message) -> int:
        """Send a request to the group coordinator, and return its error code."""
        return error_code(self.call(api, version, request))

    def configure(self, configs: dict[str, object]) -> None:
        """Set group configs."""
        self.brokers.configure(GROUP_RESOURCE, self.name, configs)

    def start(self, configs: dict[str, object] | None = None) -> ShareGroup:
        """Initialize the partitions through a member that then leaves. By default, the group starts at `earliest`."""
        self.configure({RESET: "earliest"} | (configs or {}))
        self.initialize()
        return self

    def initialize(self) -> None:
        """Join until all partitions are assigned, and leave."""
        expect("error of joining", self.join("starter"), 0)
        self.await_assignment("starter", self.topic.partitions)
        expect("error of leaving", self.leave("starter"), 0)

    # --- membership

    def heartbeat(self, member: str, epoch: int | None = None, **fields: object) -> int:
        """Send ShareGroupHeartbeat, by default with the member's epoch. Return the error code."""
        epoch = self.epochs[member] if epoch is None else epoch
        request = {"GroupId": self.name, "MemberId": member, "MemberEpoch": epoch}
        if code := self.error_code("ShareGroupHeartbeat", 1, request | fields):
            return code
        self.epochs[member] = self.response["MemberEpoch"]
        if self.response["Assignment"] is not None:
            self.assigned[member] = partitions_of(self.response["Assignment"])
        return 0

    def join(self, member: str, **fields: object) -> int:
        """Send a first heartbeat, and return the error code."""
        return self.heartbeat(member, 0, **({"SubscribedTopicNames": [self.topic.name]} | fields))

    def leave(self, member: str) -> int:
        """Leave the group, and return the error code."""
        return self.heartbeat(member, LEAVE)

    def await_assignment(self, member: str, partitions: list[int]) -> None:
        """Send heartbeats until a member has these partitions."""
        label = f"error and partitions of {member}"
        await_value(label, lambda: (self.heartbeat(member), self.assigned.get(member)), (0, partitions))

    def describe(self) -> Message:
        """Send ShareGroupDescribe."""
        return self.call("ShareGroupDescribe", 1, {"GroupIds": [self.name]})["Groups"][0]

    def members(self) -> list[str]:
        """Return the member ids."""
        return sorted(member["MemberId"] for member in self.describe()["Members"])

    def listed(self, **filters: list[str]) -> tuple[str, str, str] | None:
        """Send ListGroups, and return this group's type, protocol type and state if it is listed."""
        expect("error of ListGroups", self.error_code("ListGroups", 5, filters), 0)
        found = [group for group in self.response["Groups"] if group["GroupId"] == self.name]
        return (found[0]["GroupType"], found[0]["ProtocolType"], found[0]["GroupState"]) if found else None

    def delete(self) -> int:
        """Send DeleteGroups, and return the error code."""
        return self.error_code("DeleteGroups", 2, {"GroupsNames": [self.name]})

    # --- sessions

    def session(
        self, member: str = "a", partitions: list[int] | None = None, version: int = 2, node: Daemon | None = None
    ) -> Session:
        """Connect to a node, by default the leader of the first partition. A session needs no membership."""
        partitions = partitions or [0]
        node = node or self.topic.leader(partitions[0])
        self.sessions.append(Session(self.brokers, node, self.name, member, self.topic, partitions, version))
        return self.sessions[-1]

    def disconnect(self) -> None:
        """Close the connections of all sessions."""
        for session in self.sessions:
            session.disconnect()

    # --- offsets

    def offsets(self, partitions: list[int] | None = None) -> dict[int, tuple[int, int]]:
        """Return the start offset and lag of these partitions, by default of all that the group has."""
        topics = None if partitions is None else [{"TopicName": self.topic.name, "Partitions": partitions}]
        code = self.error_code("DescribeShareGroupOffsets", 1, {"Groups": [{"GroupId": self.name, "Topics": topics}]})
        expect("error of DescribeShareGroupOffsets", code, 0)
        described = [it for topic in self.response["Groups"][0]["Topics"] for it in topic["Partitions"]]
        return {it["PartitionIndex"]: (it["StartOffset"], it["Lag"]) for it in described}

    def lag(self, partition: int = 0) -> int:
        """Return the lag of a partition."""
        return self.offsets([partition])[partition][1]

    def alter_offsets(self, offsets: dict[int, int], topic: str = "") -> int:
        """Send AlterShareGroupOffsets, and return the error code."""
        partitions = [{"PartitionIndex": index, "StartOffset": offset} for index, offset in offsets.items()]
        topics = [{"TopicName": topic or self.topic.name, "Partitions": partitions}]
        return self.error_code("AlterShareGroupOffsets", 0, {"GroupId": self.name, "Topics": topics})

    def delete_offsets(self, topic: str = "") -> int:
        """Send DeleteShareGroupOffsets, and return the error code."""
        topics = [{"TopicName": topic or self.topic.name}]
        return self.error_code("DeleteShareGroupOffsets", 0, {"GroupId": self.name, "Topics": topics})

    # --- the share coordinator

    def state_key(self, partition: int = 0) -> str:
        """Return the key of a partition for FindCoordinator."""
        return f"{self.name}:{text_of(self.topic.id)}:{partition}"

    def share_coordinator(self, partition: int = 0) -> Daemon:
        """Return the node that stores the state of a partition."""
        return self.brokers.coordinator(self.state_key(partition), SHARE_KEY)

    def state_request(self, partition: int = 0, **fields: object) -> Message:
        """Return a request of `STATE_APIS` for one partition."""
        topics = [{"TopicId": self.topic.id, "Partitions": [{"Partition": partition, **fields}]}]
        return {"GroupId": self.name, "Topics": topics}

    def call_state(self, api: str, partition: int = 0, **fields: object) -> Message:
        """Send a request of `STATE_APIS` to the share coordinator, and return the partition's result."""
        key, request = self.state_key(max(partition, 0)), self.state_request(partition, **fields)
        (topic,) = self.brokers.call_coordinator(key, SHARE_KEY, api, STATE_APIS[api], request)["Results"]
        (result,) = topic["Partitions"]
        expect("topic id and partition", (topic["TopicId"], result["Partition"]), (self.topic.id, partition))
        return result

    def write_state(self, start: int, *batches: tuple[int, int, int, int], **fields: object) -> int:
        """Write batches of (first offset, last offset, state, delivery count), by default with current epochs."""
        names = ("FirstOffset", "LastOffset", "DeliveryState", "DeliveryCount")
        request: Message = {"LeaderEpoch": self.topic.leader_epoch(), "StartOffset": start, "DeliveryCompleteCount": 0}
        request["StateEpoch"] = self.call_state("ReadShareGroupStateSummary")["StateEpoch"]
        request["StateBatches"] = [dict(zip(names, batch, strict=True)) for batch in batches]
        request.update(fields)
        return self.call_state("WriteShareGroupState", **request)["ErrorCode"]

    def read_state(self, leader_epoch: int | None = None) -> int | tuple[int, States]:
        """Return an error code, or the start offset and states of partition 0. It fences no leader by default."""
        leader_epoch = self.topic.leader_epoch() if leader_epoch is None else leader_epoch
        result = self.call_state("ReadShareGroupState", LeaderEpoch=leader_epoch)
        states = {
            offset: (batch["DeliveryState"], batch["DeliveryCount"])
            for batch in result["StateBatches"]
            for offset in range(batch["FirstOffset"], batch["LastOffset"] + 1)
        }
        return result["ErrorCode"] or (result["StartOffset"], states)

    def stored(self, offset: int) -> int | None:
        """Return the stored delivery state of an offset, if it is in a state batch."""
        state = self.read_state()
        if isinstance(state, int):
            raise AssertionError(f"ReadShareGroupState returned error {state}")
        return state[1][offset][0] if offset in state[1] else None
