"""Features of the consumer protocol (KIP-848) on one broker, with confluent-kafka and with Kafka's tools."""

from __future__ import annotations

import json
import re
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from consumers import close_consumer
from group_requests import LEAVE_TEMPORARILY, LONG_TIMEOUT_MS, await_consumer_groups, describe, new_topic

import kafka_tools
import wire
from checks import expect
from cluster import eventually, grow_topic
from daemon import Daemon
from data import topic_name
from schema_codec import Message, Schemas

TIMEOUT_S = 120.0
CONSUMER_GROUPS = "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand"
GROUPS = "org.apache.kafka.tools.GroupsCommand"
FEATURES = "org.apache.kafka.tools.FeatureCommand"

# Chronik keeps its default intervals. Kafka's would make the tests slow.
pytestmark = [
    pytest.mark.suite("groups-consumer-protocol", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
    pytest.mark.broker_configs(
        {
            "offsets.topic.num.partitions": "1",
            "transaction.state.log.num.partitions": "1",
            "group.consumer.session.timeout.ms": str(LONG_TIMEOUT_MS),
            "group.consumer.max.session.timeout.ms": str(LONG_TIMEOUT_MS),
            "group.consumer.heartbeat.interval.ms": "500",
            "group.consumer.min.heartbeat.interval.ms": "500",
        },
        kafka={"group.consumer.assignment.interval.ms": "0"},
    ),
]

Partitions = set[tuple[str, int]]


class Member:
    """A consumer, with its partitions and the records that it has received."""

    def __init__(self, settings: dict[str, object], topics: list[str]) -> None:
        self.consumer = Consumer(settings)
        self.owned: Partitions = set()
        self.revoked: Partitions = set()
        self.received: dict[tuple[str, int], list[int]] = defaultdict(list)
        self.consumer.subscribe(topics, on_assign=self._on_assign, on_revoke=self._on_revoke)

    def _on_assign(self, _consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self.owned |= {(it.topic, it.partition) for it in partitions}

    def _on_revoke(self, _consumer: Consumer, partitions: list[TopicPartition]) -> None:
        self.revoked |= {(it.topic, it.partition) for it in partitions}
        self.owned -= {(it.topic, it.partition) for it in partitions}

    def poll(self) -> None:
        """Run the callbacks and receive records. Raise an error that ends the membership."""
        for message in self.consumer.consume(100, timeout=0.02):
            if (error := message.error()) is None:
                self.received[message.topic(), message.partition()].append(message.offset())
            elif error.fatal() or error.code() == KafkaError._FATAL:
                raise KafkaException(error)


class Group:
    """A group whose members this thread polls."""

    def __init__(self, schemas: Schemas, bootstrap: str) -> None:
        self.schemas, self.bootstrap = schemas, bootstrap
        self.name = topic_name("group")
        self.members: list[Member] = []

    def new_topic(self, suffix: str, partitions: int) -> str:
        """Create a topic whose name starts with the group's."""
        return new_topic(self.bootstrap, f"{self.name}-{suffix}", partitions).name

    def produce(self, topic: str, partition: int, count: int = 1) -> None:
        """Append records. A new partition may not have a leader yet."""
        records = wire.batch(*[b"value"] * count).encode()
        with wire.Connection(self.bootstrap) as connection:
            eventually("produce", lambda: wire.produce(connection, topic, records, partition=partition)[0] == 0)

    def join(self, topics: list[str], assignor: str | None = None, instance: str | None = None) -> Member:
        """Add a member."""
        settings: dict[str, object] = {
            "bootstrap.servers": self.bootstrap,
            "group.id": self.name,
            "group.protocol": "consumer",
            "client.id": "reader",
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
        settings |= {"group.remote.assignor": assignor} if assignor else {}
        settings |= {"group.instance.id": instance} if instance else {}
        self.members.append(Member(settings, topics))
        return self.members[-1]

    def leave(self, member: Member) -> None:
        """Close a member."""
        self.members.remove(member)
        close_consumer(member.consumer)

    def describe(self) -> Message:
        """Send ConsumerGroupDescribe."""
        return describe(self.schemas, self.bootstrap, self.name)

    def poll_until(self, label: str, condition: Callable[[], object]) -> None:
        """Poll all members until a condition holds."""

        def holds() -> bool:
            for member in self.members:
                member.poll()
            assert condition(), [sorted(member.owned) for member in self.members]
            return True

        eventually(label, holds, TIMEOUT_S)

    def await_shares(self, *counts: int) -> None:
        """Wait until the group is stable and its members own these numbers of partitions, in any order."""

        def is_stable() -> bool:
            shares = sorted(len(member.owned) for member in self.members)
            return shares == sorted(counts) and self.describe()["GroupState"] == "Stable"

        self.poll_until(f"the members own {counts} partitions", is_stable)
        expect("partitions with an owner", len(set().union(*(member.owned for member in self.members))), sum(counts))


@pytest.fixture(scope="module")
def schemas(bootstrap: str) -> Schemas:
    """Kafka's schemas, once the broker has enabled consumer groups."""
    loaded = Schemas()
    await_consumer_groups(loaded, [bootstrap])
    return loaded


@pytest.fixture
def group(schemas: Schemas, bootstrap: str) -> Iterator[Group]:
    created = Group(schemas, bootstrap)
    yield created
    for member in list(created.members):
        created.leave(member)


def assert_matches(text: str, pattern: str) -> None:
    assert re.search(pattern, text, re.MULTILINE), f"no {pattern!r} in:\n{text}"


def test_uniform_balances_all_topics_and_moves_only_the_new_members_share(group: Group) -> None:
    topics = [group.new_topic("a", 3), group.new_topic("b", 3)]
    first, second = group.join(topics), group.join(topics)
    group.await_shares(3, 3)
    assert group.describe()["AssignorName"] == "uniform"
    first.revoked.clear()
    second.revoked.clear()
    third = group.join(topics)
    group.await_shares(2, 2, 2)
    assert first.revoked | second.revoked == third.owned


def test_uniform_balances_unequal_subscriptions(group: Group) -> None:
    shared, other = group.new_topic("a", 3), group.new_topic("b", 3)
    group.join([shared, other], "uniform")
    group.await_shares(6)
    narrow = group.join([shared], "uniform")
    group.await_shares(3, 3)
    assert narrow.owned == {(shared, index) for index in range(3)}


def test_range_gives_a_member_the_same_partitions_of_each_topic(group: Group) -> None:
    topics = [group.new_topic("a", 3), group.new_topic("b", 3)]
    first, second = group.join(topics, "range", "instance-1"), group.join(topics, "range", "instance-2")
    group.await_shares(4, 2)
    assert group.describe()["AssignorName"] == "range"
    assert first.owned == {(topic, index) for topic in topics for index in (0, 1)}
    assert second.owned == {(topic, 2) for topic in topics}


def test_static_member_restarts_without_a_rebalance(group: Group) -> None:
    topics = [group.new_topic("a", 4)]
    staying, restarting = group.join(topics, instance="staying"), group.join(topics, instance="restarting")
    group.await_shares(2, 2)
    epoch, owned = group.describe()["GroupEpoch"], set(restarting.owned)
    staying.revoked.clear()

    group.leave(restarting)
    group.poll_until(
        "the member has left temporarily",
        lambda: LEAVE_TEMPORARILY in [member["MemberEpoch"] for member in group.describe()["Members"]],
    )
    restarted = group.join(topics, instance="restarting")
    group.await_shares(2, 2)
    assert (restarted.owned, staying.revoked, group.describe()["GroupEpoch"]) == (owned, set(), epoch)


def test_regex_picks_up_a_new_topic_and_ignores_a_partial_match(group: Group) -> None:
    group.new_topic("1-longer", 1)
    old = group.new_topic("1", 1)
    member = group.join([f"^{group.name}-[0-9]"])
    group.poll_until("the existing topic is assigned", lambda: (old, 0) in member.owned)
    new = group.new_topic("2", 1)
    group.produce(new, 0)
    group.poll_until("the new topic is consumed", lambda: member.received[new, 0])
    assert (member.owned, member.revoked) == ({(old, 0), (new, 0)}, set())


@pytest.mark.default(normal="consumer-protocol")
@pytest.mark.needs_only()
def test_added_partitions_are_assigned_and_consumed(group: Group) -> None:
    topic = group.new_topic("a", 1)
    member = group.join([topic])
    group.await_shares(1)
    with wire.Connection(group.bootstrap) as connection:
        expect("CreatePartitions", grow_topic(connection, topic, 3), 0)
    group.produce(topic, 2)
    group.poll_until("the new partition is consumed", lambda: member.received[topic, 2])
    assert (len(member.owned), member.revoked) == (3, set())


def test_transactional_commit_of_a_former_owner_is_rejected(group: Group) -> None:
    topic = group.new_topic("a", 2)
    producer = Producer({"bootstrap.servers": group.bootstrap, "transactional.id": group.name})
    producer.init_transactions(TIMEOUT_S)

    def commit(partition: int, offset: int, membership: bytes) -> None:
        producer.begin_transaction()
        producer.send_offsets_to_transaction([TopicPartition(topic, partition, offset)], membership, TIMEOUT_S)
        producer.commit_transaction(TIMEOUT_S)

    first = group.join([topic])
    group.await_shares(2)
    earlier = first.consumer.consumer_group_metadata()
    second = group.join([topic])
    group.await_shares(1, 1)
    ((_, kept),), ((_, moved),) = first.owned, second.owned

    commit(moved, 20, second.consumer.consumer_group_metadata())
    # The earlier epoch is still valid for the partition that the member has kept (KIP-1251).
    commit(kept, 10, earlier)
    with pytest.raises(KafkaException) as raised:
        commit(moved, 5, earlier)
    assert raised.value.args[0].code() == KafkaError.ILLEGAL_GENERATION
    producer.abort_transaction(TIMEOUT_S)
    committed = first.consumer.committed([TopicPartition(topic, kept), TopicPartition(topic, moved)], TIMEOUT_S)
    assert {it.partition: it.offset for it in committed} == {kept: 10, moved: 20}


def test_kafkas_tools_describe_reset_and_delete_a_group(group: Group, kafka_libs: Path) -> None:
    def run(*arguments: str) -> str:
        return kafka_tools.run(
            kafka_libs, CONSUMER_GROUPS, group.bootstrap, *kafka_tools.LONG_GROUP_TIMEOUT, *arguments
        )

    name, topic = group.name, group.new_topic("a", 1)
    group.produce(topic, 0, 10)
    member = group.join([topic])
    group.await_shares(1)
    member.consumer.commit(offsets=[TopicPartition(topic, 0, 4)], asynchronous=False)
    epoch = group.describe()["GroupEpoch"]

    assert_matches(run("--describe", "--group", name), rf"^{name}\s+{topic}\s+0\s+4\s+10\s+6\s+\S+\s+/\S+\s+reader")
    state = run("--describe", "--state", "--verbose", "--group", name)
    assert_matches(state, rf"^{name}\s.*\suniform\s+Stable\s+{epoch}\s+{epoch}\s+1\s*$")
    members = run("--describe", "--members", "--verbose", "--group", name)
    assert_matches(members, rf"^{name}\s.*\sreader\s+1\s+{epoch}\s+{topic}:0\s+{epoch}\s+{topic}:0")
    assert_matches(run("--list", "--type", "consumer"), rf"^{name}\s+Consumer")
    assert name not in run("--list", "--type", "classic")
    assert_matches(kafka_tools.run(kafka_libs, GROUPS, group.bootstrap, "--list"), rf"^{name}\s+Consumer\s+consumer")
    assert_matches(run("--delete", "--group", name), "GroupNotEmptyException")

    group.leave(member)
    eventually("the group is empty", lambda: group.describe()["GroupState"] == "Empty")
    reset = run("--reset-offsets", "--group", name, "--topic", topic, "--to-offset", "7", "--execute")
    assert_matches(reset, rf"{name}\s+{topic}\s+0\s+7")
    member = group.join([topic])
    group.poll_until("the member resumes", lambda: member.received[topic, 0])
    assert member.received[topic, 0][0] == 7

    group.leave(member)
    eventually("the group is empty", lambda: group.describe()["GroupState"] == "Empty")
    assert_matches(run("--delete", "--group", name), "was successful")
    assert name not in run("--list")


def test_kafkas_tools_show_the_feature_and_change_group_configs(group: Group, kafka_libs: Path) -> None:
    def configs(*arguments: str, code: int = 0) -> str:
        entity = ["--entity-type", "groups", "--entity-name", group.name]
        return kafka_tools.run(kafka_libs, kafka_tools.CONFIGS, group.bootstrap, *entity, *arguments, code=code)

    features = kafka_tools.run(kafka_libs, FEATURES, group.bootstrap, "describe")
    assert_matches(features, r"^Feature: group.version\s.*SupportedMaxVersion: 1\s+FinalizedVersionLevel: 1\s")

    settings = [
        "consumer.session.timeout.ms=50000",
        "consumer.heartbeat.interval.ms=6000",
        "consumer.assignment.interval.ms=2000",
    ]
    configs("--alter", "--add-config", ",".join(settings))
    eventually("the configs are described", lambda: set(settings) <= set(configs("--describe").split()))
    assert_matches(configs("--alter", "--add-config", "consumer.session.timeout.ms=1", code=1), "InvalidConfiguration")
    configs("--alter", "--delete-config", "consumer.session.timeout.ms")
    eventually("the config is deleted", lambda: set(settings) & set(configs("--describe").split()) == set(settings[1:]))
    assert f"consumer.session.timeout.ms={LONG_TIMEOUT_MS}" in configs("--describe", "--all").split()


def test_kafkas_decoder_reads_the_records_of_a_group(group: Group, broker: Daemon, kafka_libs: Path) -> None:
    topic = group.new_topic("a", 2)
    member = group.join([f"^{topic}"])
    group.await_shares(2)
    epoch = group.describe()["GroupEpoch"]

    def latest_records() -> dict[int, Message | None]:
        """Return the group's latest value of each record type, or `None` for a tombstone."""
        files = ",".join(map(str, sorted(broker.data_dir.glob("__consumer_offsets-0/*.log"))))
        code, output, errors = kafka_tools.call(kafka_libs, kafka_tools.DUMP_LOG, "--offsets-decoder", "--files", files)
        assert code == 0 and "Error at offset" not in output + errors, errors + output[-2000:]
        latest: dict[int, Message | None] = {}
        for key, value in re.findall(rf"key: (\{{.*\"{group.name}\".*\}}) payload: (.*)", output):
            latest[int(json.loads(key)["type"])] = None if value == "<DELETE>" else json.loads(value)["data"]
        return latest

    records = {kind: value for kind, value in latest_records().items() if value is not None}
    assert set(records) == {3, 5, 6, 7, 8, 16}
    assert (records[3]["epoch"], records[6]["assignmentEpoch"], records[8]["memberEpoch"]) == (epoch, epoch, epoch)
    assert [records[5][field] for field in ("clientId", "instanceId", "serverAssignor")] == ["reader", None, None]
    # Without an explicit null, Kafka reads the member as one of the classic protocol.
    assert records[5]["classicMemberMetadata"] is None
    assert topic in records[5]["subscribedTopicRegex"]
    assert records[16]["topics"] == [topic]
    assert [sorted(it["partitions"]) for it in records[7]["topicPartitions"]] == [[0, 1]]
    (assigned,) = records[8]["assignedPartitions"]
    assert (sorted(assigned["partitions"]), assigned["assignmentEpochs"]) == ([0, 1], [epoch, epoch])

    group.leave(member)
    eventually("the group is empty", lambda: group.describe()["GroupState"] == "Empty")
    assert {kind for kind, value in latest_records().items() if value is not None} == {3, 6}
