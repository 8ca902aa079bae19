"""The behaviour that ApiVersions v5, TxnOffsetCommit v6, DeleteGroups v3 and FindCoordinator v6 add.

`scripts/test --kafka protocol` confirms the expectations.
"""

from __future__ import annotations

import pytest

import wire
from cluster import eventually
from data import topic_name
from schema_codec import Message, Schemas, error_codes

NONE = 0
UNKNOWN_TOPIC_OR_PARTITION = 3
ILLEGAL_GENERATION = 22
UNKNOWN_MEMBER_ID = 25
INVALID_REQUEST = 42
NON_EMPTY_GROUP = 68
GROUP_ID_NOT_FOUND = 69
UNKNOWN_TOPIC_ID = 100
STALE_MEMBER_EPOCH = 113
REBOOTSTRAP_REQUIRED = 129
# COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR and CONCURRENT_TRANSACTIONS.
RETRIABLE = {14, 15, 16, 51}

NODE_ID = 1
LONG_TIMEOUT_MS = 900_000
SOFTWARE = {"ClientSoftwareName": "tests", "ClientSoftwareVersion": "1"}
OTHER_ID = "b3RoZXItY2x1c3Rlci1pZA"
TRANSACTION_KEY_TYPE, SHARE_KEY_TYPE = 1, 2

pytestmark = [
    pytest.mark.suite("protocol"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.broker_configs(
        {
            "offsets.topic.num.partitions": "1",
            "transaction.state.log.num.partitions": "1",
            "group.initial.rebalance.delay.ms": "0",
            "group.consumer.assignment.interval.ms": "0",
            "group.consumer.session.timeout.ms": str(LONG_TIMEOUT_MS),
            "group.consumer.max.session.timeout.ms": str(LONG_TIMEOUT_MS),
        }
    ),
]


class Client:
    """Sends requests to one broker, and retries them while a coordinator is not ready."""

    def __init__(self, schemas: Schemas, bootstrap: str) -> None:
        self.schemas, self.bootstrap = schemas, bootstrap

    def call(self, api: str, version: int, request: Message) -> Message:
        """Return the first response without a retriable error."""
        responses: list[Message] = []

        def is_final() -> bool:
            responses.append(self.schemas.call(self.bootstrap, api, version, request))
            assert not error_codes(responses[-1]) & RETRIABLE, responses[-1]
            return True

        eventually(f"{api} v{version} gets no retriable error", is_final)
        return responses[-1]

    def succeed(self, api: str, version: int, request: Message) -> Message:
        """Like `call`, for a request that must succeed."""
        response = self.call(api, version, request)
        assert not error_codes(response), response
        return response

    def feature_levels(self) -> dict[str, int]:
        """Return the finalized features."""
        features = self.succeed("ApiVersions", 4, SOFTWARE).get("FinalizedFeatures", [])
        return {feature["Name"]: feature["MaxVersionLevel"] for feature in features}


class Transaction:
    """A producer that commits offsets for a new group id. It never sends AddOffsetsToTxn."""

    def __init__(self, client: Client) -> None:
        self.client, self.group = client, topic_name("group")
        client.succeed("FindCoordinator", 3, {"Key": self.group, "KeyType": TRANSACTION_KEY_TYPE})
        request = {"TransactionalId": self.group, "TransactionTimeoutMs": LONG_TIMEOUT_MS}
        response = client.succeed("InitProducerId", 5, request)
        self.producer = {"TransactionalId": self.group} | {it: response[it] for it in ("ProducerId", "ProducerEpoch")}

    def send(self, version: int, topics: list[Message], **fields: object) -> list[Message]:
        """Send TxnOffsetCommit, and return the topics of the response."""
        request = self.producer | {"GroupId": self.group, "Topics": topics} | fields
        return self.client.call("TxnOffsetCommit", version, request)["Topics"]

    def commit(self, version: int, topic: Message, member: str, epoch: int, partition: int = 0) -> int:
        """Commit one offset as a member, and return the error code."""
        topics = [offsets(topic, partition)]
        (result,) = self.send(version, topics, MemberId=member, GenerationIdOrMemberEpoch=epoch)
        return result["Partitions"][0]["ErrorCode"]


def offsets(topic: Message, *partitions: int) -> Message:
    """Return a topic of a commit request, with offset 7 for each partition."""
    return topic | {"Partitions": [{"PartitionIndex": index, "CommittedOffset": 7} for index in partitions]}


def join_consumer_group(client: Client, group: str, topic: Message) -> int:
    """Join as member `a`, and return the epoch at which it is assigned the topic."""
    request: Message = {
        "GroupId": group,
        "MemberId": "a",
        "RebalanceTimeoutMs": LONG_TIMEOUT_MS,
        "SubscribedTopicNames": [topic["Name"]],
        "TopicPartitions": [],
    }

    def is_assigned() -> bool:
        response = client.succeed("ConsumerGroupHeartbeat", 1, request)
        request["MemberEpoch"] = response["MemberEpoch"]
        return bool(response["Assignment"] and response["Assignment"]["TopicPartitions"])

    eventually("the member is assigned the topic", is_assigned)
    return request["MemberEpoch"]


@pytest.fixture(scope="module")
def client(bootstrap: str) -> Client:
    """A client of a broker that has finalized its features and created the offsets topic."""
    new = Client(Schemas(), bootstrap)
    needed = {"group.version": 1, "transaction.version": 2}
    eventually("the features are finalized", lambda: needed.items() <= new.feature_levels().items())
    new.succeed("FindCoordinator", 3, {"Key": "any"})
    return new


@pytest.fixture(scope="module")
def cluster_id(client: Client) -> str:
    return client.succeed("DescribeCluster", 0, {})["ClusterId"]


@pytest.fixture(scope="module")
def topic(client: Client) -> Message:
    """The name and id of a topic with two partitions."""
    name = topic_name("versions")
    with wire.Connection(client.bootstrap) as connection:
        wire.new_topic(connection, name, 2)
    (described,) = client.succeed("Metadata", 12, {"Topics": [{"Name": name}]})["Topics"]
    return {"Name": name, "TopicId": described["TopicId"]}


def test_api_versions_accepts_the_right_ids_or_none(client: Client, cluster_id: str) -> None:
    expected = client.succeed("ApiVersions", 4, SOFTWARE)["ApiKeys"]
    assert client.succeed("ApiVersions", 5, SOFTWARE)["ApiKeys"] == expected
    ids = {"ClusterId": cluster_id, "NodeId": NODE_ID}
    assert client.succeed("ApiVersions", 5, SOFTWARE | ids)["ApiKeys"] == expected


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"ClusterId": OTHER_ID}, REBOOTSTRAP_REQUIRED),
        ({"ClusterId": ""}, REBOOTSTRAP_REQUIRED),
        ({"NodeId": NODE_ID + 1}, REBOOTSTRAP_REQUIRED),
        ({"NodeId": -2}, REBOOTSTRAP_REQUIRED),
        ({"ClusterId": None}, INVALID_REQUEST),
        ({"NodeId": -1}, INVALID_REQUEST),
        # The request is validated before its ids are compared.
        ({"ClusterId": OTHER_ID, "NodeId": -1}, INVALID_REQUEST),
        ({"ClusterId": OTHER_ID, "ClientSoftwareName": "a b"}, INVALID_REQUEST),
    ],
    ids=str,
)
def test_api_versions_rejects_a_wrong_or_single_id_and_keeps_the_connection(
    client: Client, cluster_id: str, fields: Message, error: int
) -> None:
    right = SOFTWARE | {"ClusterId": cluster_id, "NodeId": NODE_ID}
    with wire.Connection(client.bootstrap) as connection:
        response = client.schemas.exchange(connection, "ApiVersions", 5, right | fields)
        assert response == {"ErrorCode": error, "ApiKeys": [], "ThrottleTimeMs": 0}
        assert client.schemas.exchange(connection, "ApiVersions", 5, right)["ErrorCode"] == NONE


def test_txn_offset_commit_by_topic_id_commits_only_known_partitions(client: Client, topic: Message) -> None:
    transaction = Transaction(client)
    unknown, zero = bytes(range(16)), bytes(16)
    topics = [offsets({"TopicId": unknown}, 0), offsets(topic, 1, 2), offsets({"TopicId": zero}, 0)]
    results = transaction.send(6, topics)
    assert {(it["TopicId"], one["PartitionIndex"]): one["ErrorCode"] for it in results for one in it["Partitions"]} == {
        (topic["TopicId"], 1): NONE,
        (topic["TopicId"], 2): UNKNOWN_TOPIC_OR_PARTITION,
        (unknown, 0): UNKNOWN_TOPIC_ID,
        (zero, 0): UNKNOWN_TOPIC_ID,
    }

    def committed() -> list[tuple[str, int, int]]:
        (group,) = client.succeed("OffsetFetch", 9, {"Groups": [{"GroupId": transaction.group, "Topics": None}]})[
            "Groups"
        ]
        found = [(it["Name"], one) for it in group["Topics"] for one in it["Partitions"]]
        return [(name, one["PartitionIndex"], one["CommittedOffset"]) for name, one in found]

    assert committed() == []
    client.succeed("EndTxn", 5, transaction.producer | {"Committed": True})
    eventually("the offset is committed", lambda: committed() == [(topic["Name"], 1, 7)])


@pytest.mark.parametrize(
    ("version", "unknown_topic", "unknown_group"),
    [(5, UNKNOWN_TOPIC_OR_PARTITION, ILLEGAL_GENERATION), (6, UNKNOWN_TOPIC_ID, GROUP_ID_NOT_FOUND)],
)
def test_txn_offset_commit_to_an_unknown_group_fails_only_the_known_topics(
    client: Client, topic: Message, version: int, unknown_topic: int, unknown_group: int
) -> None:
    absent = {"Name": "absent", "TopicId": bytes(range(16))}
    topics = [offsets(topic, 0), offsets(absent, 0)]
    results = Transaction(client).send(version, topics, MemberId="a", GenerationIdOrMemberEpoch=1)
    key = "TopicId" if version >= 6 else "Name"
    assert {it[key]: error_codes(it) for it in results} == {topic[key]: {unknown_group}, absent[key]: {unknown_topic}}


@pytest.mark.parametrize(("version", "stale"), [(5, ILLEGAL_GENERATION), (6, STALE_MEMBER_EPOCH)])
def test_txn_offset_commit_checks_the_member_epoch(client: Client, topic: Message, version: int, stale: int) -> None:
    transaction = Transaction(client)
    epoch = join_consumer_group(client, transaction.group, topic)
    assert transaction.commit(version, topic, "a", epoch) == NONE
    assert transaction.commit(version, topic, "a", epoch + 1) == stale
    assert transaction.commit(version, topic, "a", epoch - 1) == stale
    assert transaction.commit(version, topic, "b", epoch) == UNKNOWN_MEMBER_ID

    # A changed subscription raises the epoch. The earlier one stays valid for the partitions that the member keeps.
    request = {"GroupId": transaction.group, "MemberId": "a", "MemberEpoch": epoch}
    request |= {"SubscribedTopicNames": [topic["Name"], "absent"]}
    eventually("the epoch rises", lambda: client.succeed("ConsumerGroupHeartbeat", 1, request)["MemberEpoch"] > epoch)
    assert transaction.commit(version, topic, "a", epoch) == NONE


@pytest.mark.parametrize("version", [5, 6])
def test_txn_offset_commit_to_a_classic_group_checks_the_generation(
    client: Client, topic: Message, version: int
) -> None:
    transaction = Transaction(client)
    join = {"GroupId": transaction.group, "SessionTimeoutMs": LONG_TIMEOUT_MS, "RebalanceTimeoutMs": LONG_TIMEOUT_MS}
    joined = client.succeed("JoinGroup", 3, join | {"ProtocolType": "other", "Protocols": [{"Name": "any"}]})
    member, generation = joined["MemberId"], joined["GenerationId"]
    client.succeed("SyncGroup", 3, {"GroupId": transaction.group, "MemberId": member, "GenerationId": generation})
    assert transaction.commit(version, topic, member, generation) == NONE
    assert transaction.commit(version, topic, member, generation + 1) == ILLEGAL_GENERATION


def test_delete_groups_has_no_message_for_ordinary_results(client: Client, topic: Message) -> None:
    empty, active, absent = (topic_name(purpose) for purpose in ("empty", "active", "absent"))
    client.succeed("OffsetCommit", 9, {"GroupId": empty, "Topics": [offsets(topic, 0)]})
    join_consumer_group(client, active, topic)
    results = client.call("DeleteGroups", 3, {"GroupsNames": [empty, active, absent]})["Results"]
    assert {it["GroupId"]: (it["ErrorCode"], it["ErrorMessage"]) for it in results} == {
        empty: (NONE, None),
        active: (NON_EMPTY_GROUP, None),
        absent: (GROUP_ID_NOT_FOUND, None),
    }


def test_share_coordinator_is_found_from_version_6_with_a_valid_key(client: Client) -> None:
    def find(version: int, *keys: str) -> dict[str, tuple[int, int]]:
        response = client.call("FindCoordinator", version, {"KeyType": SHARE_KEY_TYPE, "CoordinatorKeys": keys})
        return {it["Key"]: (it["ErrorCode"], it["NodeId"]) for it in response["Coordinators"]}

    eventually("share groups are enabled", lambda: client.feature_levels().get("share.version"))
    # The topic need not exist, and a group id may contain the separator.
    valid = [f"group:{OTHER_ID}:0", f"a:b:{OTHER_ID}:3"]
    malformed = ["group", f"group:{OTHER_ID}", f":{OTHER_ID}:0", "group:topic:0", f"group:{OTHER_ID}:x"]
    assert find(5, *valid) == dict.fromkeys(valid, (INVALID_REQUEST, -1))
    expected = dict.fromkeys(valid, (NONE, NODE_ID)) | dict.fromkeys(malformed, (INVALID_REQUEST, -1))
    assert find(6, *valid, *malformed) == expected
