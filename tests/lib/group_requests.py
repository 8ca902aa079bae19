"""Raw requests for one group, in the consumer protocol (KIP-848) and in the classic protocol."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import IntEnum

import wire
from checks import expect
from cluster import eventually, topic_id
from data import topic_name
from schema_codec import Codec, Message, Schemas, error_codes

# No member expires during a test, unless the test asks for it.
LONG_TIMEOUT_MS = 900_000
GROUP_RESOURCE = 32
LEAVE, LEAVE_TEMPORARILY = -1, -2
# Values of MemberType in ConsumerGroupDescribe.
CLASSIC_MEMBER, CONSUMER_MEMBER = 0, 1


class Error(IntEnum):
    """Kafka's error codes."""

    NONE = 0
    UNKNOWN_TOPIC_OR_PARTITION = 3
    COORDINATOR_LOAD_IN_PROGRESS = 14
    COORDINATOR_NOT_AVAILABLE = 15
    NOT_COORDINATOR = 16
    ILLEGAL_GENERATION = 22
    INCONSISTENT_GROUP_PROTOCOL = 23
    INVALID_GROUP_ID = 24
    UNKNOWN_MEMBER_ID = 25
    REBALANCE_IN_PROGRESS = 27
    UNSUPPORTED_VERSION = 35
    INVALID_CONFIG = 40
    INVALID_REQUEST = 42
    NON_EMPTY_GROUP = 68
    GROUP_ID_NOT_FOUND = 69
    MEMBER_ID_REQUIRED = 79
    GROUP_MAX_SIZE_REACHED = 81
    FENCED_INSTANCE_ID = 82
    GROUP_SUBSCRIBED_TO_TOPIC = 86
    UNKNOWN_TOPIC_ID = 100
    FENCED_MEMBER_EPOCH = 110
    UNRELEASED_INSTANCE_ID = 111
    UNSUPPORTED_ASSIGNOR = 112
    STALE_MEMBER_EPOCH = 113
    INVALID_REGULAR_EXPRESSION = 128


# An error code, or the member epoch and the assignment. An assignment of `None` means "unchanged".
HeartbeatResult = int | tuple[int, list[int] | None]
# A member's epoch, current assignment and target assignment.
MemberSummary = tuple[int, list[int], list[int]]


@dataclass(frozen=True)
class Topic:
    """A topic's name and id."""

    name: str
    id: bytes


def new_topic(bootstrap: str, name: str, partitions: int) -> Topic:
    """Create a topic on a single broker."""
    with wire.Connection(bootstrap) as connection:
        wire.new_topic(connection, name, partitions)
        return Topic(name, topic_id(connection, name))


def describe(schemas: Schemas, bootstrap: str, group: str, version: int = 1) -> Message:
    """Return a group's entry in a ConsumerGroupDescribe response."""
    return schemas.call(bootstrap, "ConsumerGroupDescribe", version, {"GroupIds": [group]})["Groups"][0]


def await_consumer_groups(schemas: Schemas, addresses: Iterable[str]) -> None:
    """Wait until these nodes report `group.version` 1. A new Chronik cluster finalizes its features after startup."""
    request = {"ClientSoftwareName": "tests", "ClientSoftwareVersion": "1"}
    for address in addresses:

        def is_enabled(address: str = address) -> bool:
            features = schemas.call(address, "ApiVersions", 3, request).get("FinalizedFeatures", [])
            return any(feature["Name"] == "group.version" and feature["MaxVersionLevel"] >= 1 for feature in features)

        eventually(f"{address} has group.version 1", is_enabled)


def partitions_of(assignment: Message) -> list[int]:
    """Return the partitions of all topics in an assignment."""
    return sorted(partition for topic in assignment["TopicPartitions"] for partition in topic["Partitions"])


class RawGroup:
    """A new group on a single broker, whose members subscribe to one topic."""

    def __init__(self, schemas: Schemas, bootstrap: str, topic: Topic) -> None:
        self.schemas, self.bootstrap, self.topic = schemas, bootstrap, topic
        self.name = topic_name("group")
        # The latest response.
        self.response: Message = {}

    def call(self, api: str, version: int, request: Message) -> Message:
        """Send a request and return its response."""
        self.response = self.schemas.call(self.bootstrap, api, version, request)
        return self.response

    def error_code(self, api: str, version: int, request: Message) -> int:
        """Send a request, and return the only error code in its response, or 0."""
        (code,) = error_codes(self.call(api, version, request)) or {0}
        return code

    # --- the consumer protocol

    def heartbeat(
        self, member: str, epoch: int, owned: list[int] | None = None, version: int = 1, **fields: object
    ) -> HeartbeatResult:
        """Send ConsumerGroupHeartbeat. `fields` adds or overrides fields of the request."""
        request: Message = {"GroupId": self.name, "MemberId": member, "MemberEpoch": epoch}
        if owned is not None:
            request["TopicPartitions"] = [{"TopicId": self.topic.id, "Partitions": owned}] if owned else []
        response = self.call("ConsumerGroupHeartbeat", version, request | fields)
        if response["ErrorCode"]:
            return response["ErrorCode"]
        return response["MemberEpoch"], response["Assignment"] and partitions_of(response["Assignment"])

    def join(self, member: str, version: int = 1, **fields: object) -> HeartbeatResult:
        """Send a first heartbeat. It selects `range`, whose result depends only on the member and instance ids."""
        first = {
            "RebalanceTimeoutMs": LONG_TIMEOUT_MS,
            "SubscribedTopicNames": [self.topic.name],
            "ServerAssignor": "range",
        }
        return self.heartbeat(member, 0, [], version, **(first | fields))

    def describe(self, version: int = 1) -> Message:
        """Send ConsumerGroupDescribe."""
        return describe(self.schemas, self.bootstrap, self.name, version)

    def state(self) -> tuple[str, int, int]:
        """Return the state, the group epoch and the epoch of the target assignment."""
        group = self.describe()
        expect("error of ConsumerGroupDescribe", group["ErrorCode"], 0)
        return group["GroupState"], group["GroupEpoch"], group["AssignmentEpoch"]

    def members(self) -> dict[str, MemberSummary]:
        """Return the members by their ids."""
        return {
            it["MemberId"]: (it["MemberEpoch"], partitions_of(it["Assignment"]), partitions_of(it["TargetAssignment"]))
            for it in self.describe()["Members"]
        }

    # --- offsets

    def commit(self, member: str, epoch: int, offsets: dict[int, int], version: int = 9) -> list[int]:
        """Send OffsetCommit, and return the error code of each partition."""
        partitions = [{"PartitionIndex": index, "CommittedOffset": offset} for index, offset in offsets.items()]
        topics = [{"Name": self.topic.name, "TopicId": self.topic.id, "Partitions": partitions}]
        request = {"GroupId": self.name, "MemberId": member, "GenerationIdOrMemberEpoch": epoch, "Topics": topics}
        (topic,) = self.call("OffsetCommit", version, request)["Topics"]
        codes = {partition["PartitionIndex"]: partition["ErrorCode"] for partition in topic["Partitions"]}
        return [codes[index] for index in offsets]

    def fetch(self, member: str | None = None, epoch: int = -1, version: int = 9) -> int | dict[int, int]:
        """Send OffsetFetch for all topics, and return the group's error code or its offsets."""
        wanted = {"GroupId": self.name, "MemberId": member, "MemberEpoch": epoch, "Topics": None}
        (group,) = self.call("OffsetFetch", version, {"Groups": [wanted]})["Groups"]
        partitions = [partition for topic in group["Topics"] for partition in topic["Partitions"]]
        return group["ErrorCode"] or {it["PartitionIndex"]: it["CommittedOffset"] for it in partitions}

    def delete_offset(self, partition: int) -> int:
        """Send OffsetDelete, and return the error code."""
        topics = [{"Name": self.topic.name, "Partitions": [{"PartitionIndex": partition}]}]
        return self.error_code("OffsetDelete", 0, {"GroupId": self.name, "Topics": topics})

    # --- the classic protocol

    def join_classic(self, member: str, owned: list[int], protocol: str = "range", **fields: object) -> int:
        """Send JoinGroup with a subscription of version 1, and return the error code."""
        partitions = [{"Topic": self.topic.name, "Partitions": owned}] if owned else []
        subscription = self._embed("Subscription", {"Topics": [self.topic.name], "OwnedPartitions": partitions})
        request = {
            "GroupId": self.name,
            "MemberId": member,
            "SessionTimeoutMs": LONG_TIMEOUT_MS,
            "RebalanceTimeoutMs": LONG_TIMEOUT_MS,
            "ProtocolType": "consumer",
            "Protocols": [{"Name": protocol, "Metadata": subscription}],
        }
        return self.error_code("JoinGroup", 9, request | fields)

    def new_classic_id(self, **fields: object) -> str:
        """Obtain a member id with JoinGroup."""
        expect("JoinGroup without a member id", self.join_classic("", [], "range", **fields), Error.MEMBER_ID_REQUIRED)
        return self.response["MemberId"]

    def sync(
        self, member: str, generation: int, own: list[int] | None = None, user_data: bytes | None = None
    ) -> int | list[int]:
        """Send SyncGroup, and return the error code or the assignment. A leader assigns `own` to itself."""
        request: Message = {"GroupId": self.name, "MemberId": member, "GenerationId": generation}
        if own is not None:
            assignment = {"AssignedPartitions": [{"Topic": self.topic.name, "Partitions": own}], "UserData": user_data}
            request["Assignments"] = [{"MemberId": member, "Assignment": self._embed("Assignment", assignment)}]
        if code := self.error_code("SyncGroup", 3, request):
            return code
        reader = wire.Reader(self.response["Assignment"])
        expect("version of the assignment", reader.i16(), 1)
        topics = Codec(self.schemas.by_name["ConsumerProtocolAssignment"], 1).decode(reader)["AssignedPartitions"]
        return partitions_of({"TopicPartitions": topics})

    def heartbeat_classic(self, member: str, generation: int) -> int:
        """Send Heartbeat, and return the error code."""
        return self.error_code("Heartbeat", 4, {"GroupId": self.name, "MemberId": member, "GenerationId": generation})

    def leave_classic(self, member: str, instance: str | None = None) -> int:
        """Send LeaveGroup, and return the error code."""
        members = [{"MemberId": member, "GroupInstanceId": instance}]
        return self.error_code("LeaveGroup", 5, {"GroupId": self.name, "Members": members})

    def describe_classic(self, version: int = 6) -> tuple[int, str, int]:
        """Send DescribeGroups, and return the error code, the state and the member count."""
        (group,) = self.call("DescribeGroups", version, {"Groups": [self.name]})["Groups"]
        return group["ErrorCode"], group["GroupState"], len(group["Members"])

    def _embed(self, kind: str, message: Message) -> bytes:
        return wire.i16(1) + Codec(self.schemas.by_name[f"ConsumerProtocol{kind}"], 1).encode(message)

    # --- administration

    def listed(self, **filters: list[str]) -> tuple[str, str, str] | None:
        """Send ListGroups, and return this group's type, protocol type and state if it is listed."""
        expect("error of ListGroups", self.error_code("ListGroups", 5, filters), 0)
        found = [group for group in self.response["Groups"] if group["GroupId"] == self.name]
        return (found[0]["GroupType"], found[0]["ProtocolType"], found[0]["GroupState"]) if found else None

    def delete(self) -> int:
        """Send DeleteGroups, and return the error code."""
        return self.error_code("DeleteGroups", 2, {"GroupsNames": [self.name]})

    def configure(self, name: str, value: object) -> int:
        """Set a group config, and return the error code."""
        configs = [{"Name": name, "Value": str(value)}]
        resource = {"ResourceType": GROUP_RESOURCE, "ResourceName": self.name, "Configs": configs}
        return self.error_code("IncrementalAlterConfigs", 1, {"Resources": [resource]})
