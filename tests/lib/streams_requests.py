"""Raw requests for one streams group (KIP-1071), on a single broker or at the group's coordinator."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain

from group_requests import GROUP_RESOURCE, LEAVE, LONG_TIMEOUT_MS, Error, RawGroup, Topic, new_topic
from streams_messages import NO_TASKS, Status, Tasks, decode_assignment, encode_tasks, subtopology, topology

from checks import expect
from cluster import eventually
from data import topic_name
from schema_codec import Message, Schemas, error_codes

HEARTBEAT_INTERVAL_MS = 700
MEMBERS_MAX = 3
TOPIC_RESOURCE = 2
# With these broker configs, a heartbeat's result does not depend on the time.
SCRIPTED_CONFIGS = {
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
    "group.initial.rebalance.delay.ms": "0",
    "group.streams.initial.rebalance.delay.ms": "0",
    "group.streams.heartbeat.interval.ms": str(HEARTBEAT_INTERVAL_MS),
    "group.streams.min.heartbeat.interval.ms": "100",
    "group.streams.assignment.interval.ms": "0",
    "group.streams.max.assignment.interval.ms": str(LONG_TIMEOUT_MS),
    "group.streams.session.timeout.ms": str(LONG_TIMEOUT_MS),
    "group.streams.min.session.timeout.ms": "1000",
    "group.streams.max.session.timeout.ms": str(LONG_TIMEOUT_MS),
    "group.streams.max.size": str(MEMBERS_MAX),
}

# An error code, or the member epoch and the assignment. An assignment of `None` means "unchanged".
HeartbeatResult = int | tuple[int, Tasks | None]
# A member's epoch, current assignment and target assignment.
MemberSummary = tuple[int, Tasks, Tasks]


def await_streams_groups(schemas: Schemas, addresses: Iterable[str]) -> None:
    """Wait until these nodes report `streams.version` 1. A new Chronik cluster finalizes its features after startup."""
    request = {"ClientSoftwareName": "tests", "ClientSoftwareVersion": "1"}
    for address in addresses:

        def is_enabled(address: str = address) -> bool:
            features = schemas.call(address, "ApiVersions", 3, request).get("FinalizedFeatures", [])
            return any(feature["Name"] == "streams.version" and feature["MaxVersionLevel"] >= 1 for feature in features)

        eventually(f"{address} has streams.version 1", is_enabled)


def describe(schemas: Schemas, address: str, group: str, version: int = 1, **fields: object) -> Message:
    """Return a group's entry in a StreamsGroupDescribe response."""
    (entry,) = schemas.call(address, "StreamsGroupDescribe", version, {"GroupIds": [group], **fields})["Groups"]
    return entry


def alter_configs(schemas: Schemas, address: str, kind: int, name: str, configs: dict[str, object]) -> int:
    """Set configs of a group or topic, and return the error code."""
    entries = [{"Name": key, "Value": str(value)} for key, value in configs.items()]
    request = {"Resources": [{"ResourceType": kind, "ResourceName": name, "Configs": entries}]}
    return schemas.call(address, "IncrementalAlterConfigs", 1, request)["Responses"][0]["ErrorCode"]


def partition_counts(schemas: Schemas, address: str, *topics: str) -> list[int]:
    """Return the partition count of each topic, or 0 if it does not exist. This creates no topic."""
    request = {"Topics": [{"Name": name} for name in topics], "AllowAutoTopicCreation": False}
    counts = {it["Name"]: len(it["Partitions"]) for it in schemas.call(address, "Metadata", 12, request)["Topics"]}
    return [counts[name] for name in topics]


def new_source(schemas: Schemas, bootstrap: str, partitions: int) -> Topic:
    """Create a topic on a single broker, and wait until the group coordinator runs and knows the topic."""
    await_streams_groups(schemas, [bootstrap])
    topic = new_topic(bootstrap, topic_name("source"), partitions)
    StreamsGroup(schemas, bootstrap, topic).await_metadata()
    return topic


class StreamsGroup:
    """A new group. Unless a test replaces `topology`, it has one stateless subtopology that reads `source`."""

    def __init__(self, schemas: Schemas, address: str, source: Topic, version: int = 1) -> None:
        self.schemas, self.address, self.source, self.version = schemas, address, source, version
        # Sends the requests that are not specific to streams groups, with the same group id.
        self.raw = RawGroup(schemas, address, source)
        self.name = self.raw.name
        self.topology = topology(subtopology(source.name))
        # The latest heartbeat response.
        self.response: Message = {}
        # The epoch and the tasks that each member has received last.
        self.received: dict[str, tuple[int, Tasks]] = {}

    # --- heartbeats

    def heartbeat(self, member: str, epoch: int, owned: Tasks | None = None, **fields: object) -> HeartbeatResult:
        """Send StreamsGroupHeartbeat. `fields` adds or overrides fields of the request."""
        request: Message = {"GroupId": self.name, "MemberId": member, "MemberEpoch": epoch}
        if owned is not None:
            request |= {"ActiveTasks": encode_tasks(owned.active), "StandbyTasks": encode_tasks(owned.standby)}
            request |= {"WarmupTasks": []}
        response = self.schemas.call(self.address, "StreamsGroupHeartbeat", self.version, request | fields)
        self.response = response
        if response["ErrorCode"]:
            return response["ErrorCode"]
        expect("member id of the response", response["MemberId"], member)
        if response["ActiveTasks"] is None:
            expect("other task lists", (response["StandbyTasks"], response["WarmupTasks"]), (None, None))
        assignment = None if response["ActiveTasks"] is None else decode_assignment(response)
        previous = self.received.pop(member, (0, NO_TASKS))[1]
        if response["MemberEpoch"] >= 0:
            self.received[member] = (response["MemberEpoch"], previous if assignment is None else assignment)
        return response["MemberEpoch"], assignment

    def join(self, member: str, **fields: object) -> HeartbeatResult:
        """Send a first heartbeat. By default, each member is a process of its own."""
        first = {"RebalanceTimeoutMs": LONG_TIMEOUT_MS, "Topology": self.topology, "ProcessId": f"process-{member}"}
        return self.heartbeat(member, 0, NO_TASKS, **(first | {"ClientTags": []} | fields))

    def confirm(self, member: str, **fields: object) -> HeartbeatResult:
        """Send a heartbeat with the epoch and the tasks that the member has received last. It must succeed."""
        epoch, owned = self.received[member]
        result = self.heartbeat(member, epoch, owned, **fields)
        assert isinstance(result, tuple), self.response
        return result

    def leave(self, member: str, **fields: object) -> None:
        """Send a last heartbeat. It must succeed."""
        expect(f"result when {member} leaves", self.heartbeat(member, LEAVE, None, **fields), (LEAVE, None))

    def statuses(self) -> dict[Status, str]:
        """Return the details in the latest heartbeat response, by status code."""
        return {Status(status["StatusCode"]): status["StatusDetail"] for status in self.response["Status"]}

    def settle(self) -> dict[str, Tasks]:
        """Send heartbeats until the group is stable, and return each member's tasks. No task may be active twice."""

        def is_stable() -> bool:
            statuses: dict[Status, str] = {}
            for member in sorted(self.received):
                if isinstance(self.heartbeat(member, *self.received[member]), int):
                    raise RuntimeError(f"the heartbeat of {member} failed: {self.response}")
                statuses |= self.statuses()
                active = list(chain.from_iterable(owned.active for _, owned in self.received.values()))
                if len(active) != len(set(active)):
                    raise RuntimeError(f"a task is active on two members: {self.received}")
            assert self.state()[0] == "Stable", statuses
            return True

        eventually("the group is stable", is_stable)
        settled = {member: (epoch, owned, owned) for member, (epoch, owned) in self.received.items()}
        expect("the described members", self.members(), settled)
        return {member: owned for member, (_, owned) in self.received.items()}

    def await_status(self, member: str, status: Status, detail: str = "") -> None:
        """Send heartbeats until the response has only this status, and its detail contains a text."""

        def has_status() -> bool:
            self.confirm(member)
            assert list(self.statuses()) == [status] and detail in self.statuses()[status], self.statuses()
            return True

        eventually(f"{member} has the status {status.name}", has_status)

    # --- administration

    def describe(self, **fields: object) -> Message:
        """Send StreamsGroupDescribe."""
        return describe(self.schemas, self.address, self.name, self.version, **fields)

    def state(self) -> tuple[str, int, int]:
        """Return the state, the group epoch and the epoch of the target assignment."""
        group = self.describe()
        expect("error of StreamsGroupDescribe", group["ErrorCode"], 0)
        return group["GroupState"], group["GroupEpoch"], group["AssignmentEpoch"]

    def members(self) -> dict[str, MemberSummary]:
        """Return the members by their ids."""
        return {
            member["MemberId"]: (
                member["MemberEpoch"],
                decode_assignment(member["Assignment"]),
                decode_assignment(member["TargetAssignment"]),
            )
            for member in self.describe()["Members"]
        }

    def target(self, member: str) -> Tasks:
        """Return a member's target assignment. Tests read it if the assignor may choose among equal results."""
        return self.members()[member][2]

    def configure(self, configs: dict[str, object]) -> None:
        """Set group configs, and wait until the coordinator has them."""
        code = alter_configs(self.schemas, self.address, GROUP_RESOURCE, self.name, configs)
        expect(f"error when setting {configs}", code, Error.NONE)
        self.await_metadata()

    def await_metadata(self) -> None:
        """Wait until the coordinator has all earlier metadata changes, by waiting for a later one to another group."""
        probe = StreamsGroup(self.schemas, self.address, self.source)
        interval_ms = 6_000
        configs: dict[str, object] = {"streams.heartbeat.interval.ms": interval_ms}
        expect("error of the probe", alter_configs(self.schemas, self.address, GROUP_RESOURCE, probe.name, configs), 0)

        def has_config() -> bool:
            # On Kafka, this creates `__consumer_offsets`.
            probe.raw.call("FindCoordinator", 3, {"Key": probe.name})
            probe.join("probe")
            assert probe.response["HeartbeatIntervalMs"] == interval_ms, probe.response
            return True

        eventually("the coordinator has the latest metadata", has_config)
        probe.leave("probe")

    def commit_in_transaction(self, member: str, epoch: int, offsets: dict[int, int], version: int) -> int:
        """Commit offsets of the source topic in a new transaction, and return the error code of TxnOffsetCommit."""
        name = topic_name("transaction")

        def succeeds(api: str, api_version: int, request: Message) -> bool:
            response = self.raw.call(api, api_version, request)
            assert not error_codes(response), response
            return True

        eventually("a coordinator exists", lambda: succeeds("FindCoordinator", 3, {"Key": name, "KeyType": 1}))
        start = {"TransactionalId": name, "TransactionTimeoutMs": 60_000}
        eventually("the producer has an id", lambda: succeeds("InitProducerId", 4, start))
        producer = {"TransactionalId": name} | {key: self.raw.response[key] for key in ("ProducerId", "ProducerEpoch")}
        # From version 5, TxnOffsetCommit adds the partition of `__consumer_offsets` to the transaction.
        if version < 5:
            succeeds("AddOffsetsToTxn", 3, producer | {"GroupId": self.name})
        partitions = [{"PartitionIndex": index, "CommittedOffset": offset} for index, offset in offsets.items()]
        topics = [{"Name": self.source.name, "TopicId": self.source.id, "Partitions": partitions}]
        request = {"GroupId": self.name, "MemberId": member, "GenerationIdOrMemberEpoch": epoch, "Topics": topics}
        code = self.raw.error_code("TxnOffsetCommit", version, producer | request)
        if code == Error.NONE:
            succeeds("EndTxn", 5 if version >= 5 else 3, producer | {"Committed": True})
        return code
