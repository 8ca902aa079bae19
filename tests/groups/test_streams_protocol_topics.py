"""The broker validates the topology of a streams group (KIP-1071) and creates its internal topics, as Kafka does."""

from __future__ import annotations

import pytest
from group_requests import Error, Topic, new_topic
from streams_messages import (
    NO_TASKS,
    STREAMS_INVALID_TOPOLOGY,
    Status,
    counting_topics,
    counting_topology,
    internal_topic,
    subtopology,
    task_names,
    tasks,
    topology,
)
from streams_requests import SCRIPTED_CONFIGS, TOPIC_RESOURCE, StreamsGroup, new_source, partition_counts

import security
import wire
from cluster import eventually, grow_topic, topic_id
from data import topic_name
from schema_codec import Message, Schemas

# The ConfigSource of a config that is set on the topic.
TOPIC_CONFIG = 1
# Values of TopologyDescriptionStatus.
NOT_REQUESTED, NOT_STORED = 0, 1

# Internal topics must not get the default partition count.
pytestmark = [
    pytest.mark.suite("groups-streams", processes=2),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.broker_configs(SCRIPTED_CONFIGS | {"num.partitions": "7"}),
]


@pytest.fixture(scope="module")
def schemas() -> Schemas:
    return Schemas()


@pytest.fixture(scope="module")
def two(schemas: Schemas, bootstrap: str) -> Topic:
    """A topic of two partitions."""
    return new_source(schemas, bootstrap, 2)


@pytest.fixture(scope="module")
def three(schemas: Schemas, bootstrap: str) -> Topic:
    """A topic of three partitions."""
    return new_source(schemas, bootstrap, 3)


@pytest.fixture
def group(schemas: Schemas, bootstrap: str, two: Topic) -> StreamsGroup:
    return StreamsGroup(schemas, bootstrap, two)


def counts(group: StreamsGroup, *topics: str) -> list[int]:
    return partition_counts(group.schemas, group.address, *topics)


def topic_configs(group: StreamsGroup, topic: str) -> dict[str, str]:
    """Return the configs that are set on a topic."""
    resource = {"ResourceType": TOPIC_RESOURCE, "ResourceName": topic, "ConfigurationKeys": None}
    (result,) = group.raw.call("DescribeConfigs", 4, {"Resources": [resource]})["Results"]
    return {it["Name"]: it["Value"] for it in result["Configs"] if it["ConfigSource"] == TOPIC_CONFIG}


def grow(group: StreamsGroup, topic: str, partitions: int) -> None:
    with wire.Connection(group.address) as connection:
        assert grow_topic(connection, topic, partitions) == Error.NONE
    group.await_metadata()


def delete(group: StreamsGroup, topic: str) -> None:
    with wire.Connection(group.address) as connection:
        assert wire.delete_topic(connection, topic) == Error.NONE
    group.await_metadata()


def assert_not_ready(group: StreamsGroup, status: Status, *topics: str) -> None:
    """Check that the latest response has only this status, that it names the topics, and that no task is assigned."""
    assert list(group.statuses()) == [status]
    assert [topic for topic in topics if topic not in group.statuses()[status]] == [], group.statuses()
    assert group.state()[0] == "NotReady"
    assert {owned for _, owned in group.received.values()} == {NO_TASKS}


def test_group_has_no_tasks_while_a_source_topic_is_missing(group: StreamsGroup, two: Topic) -> None:
    late, changelog = topic_name("late"), topic_name("changelog")
    group.topology = topology(subtopology(two.name), subtopology(late, changelogs=[internal_topic(changelog)]))
    assert group.join("a") == (2, NO_TASKS)
    assert_not_ready(group, Status.MISSING_SOURCE_TOPICS, late)
    assert group.raw.listed() == ("streams", "streams", "NotReady")
    group.await_metadata()
    assert group.confirm("a") == (2, None)
    assert_not_ready(group, Status.MISSING_SOURCE_TOPICS, late)
    # The broker creates no source topic, although `auto.create.topics.enable` is true.
    assert counts(group, late, changelog) == [0, 0]

    new_topic(group.address, late, 3)
    assert group.settle() == {"a": tasks(task_names(2, 3))}
    assert group.statuses() == {}

    delete(group, late)
    group.confirm("a")
    assert_not_ready(group, Status.MISSING_SOURCE_TOPICS, late)


@pytest.mark.chronik_only
def test_member_with_an_endpoint_waits_for_a_missing_source_topic(group: StreamsGroup) -> None:
    """Kafka 4.4.0 returns UNKNOWN_SERVER_ERROR instead, because it cannot list the partitions of the endpoint."""
    group.topology = topology(subtopology(late := topic_name("late")))
    assert group.join("a", UserEndpoint={"Host": "a.invalid", "Port": 1}, EndpointInformationEpoch=-1) == (2, NO_TASKS)
    assert_not_ready(group, Status.MISSING_SOURCE_TOPICS, late)


@pytest.mark.parametrize("version", [0, 1], ids=["v0", "v1"])
def test_internal_topics_are_created_with_their_configs(group: StreamsGroup, three: Topic, version: int) -> None:
    repartition, changelog = counting_topics(group.name)
    configs = {
        repartition: {"cleanup.policy": "delete", "retention.ms": "-1", "segment.bytes": "52428800"},
        changelog: {"cleanup.policy": "compact", "message.timestamp.type": "CreateTime"},
    }
    group.version = version
    group.topology = topology(
        subtopology(group.source.name, three.name, sinks=[repartition]),
        subtopology(
            internal_topic(repartition, replication_factor=-1, configs=configs[repartition]),
            changelogs=[internal_topic(changelog, replication_factor=1, configs=configs[changelog])],
        ),
    )
    assert group.join("a") == (2, NO_TASKS)
    assert_not_ready(group, Status.MISSING_INTERNAL_TOPICS, repartition, changelog)
    assert group.settle() == {"a": tasks(task_names(3, 3))}
    assert counts(group, repartition, changelog) == [3, 3]
    assert {name: topic_configs(group, name) for name in configs} == configs

    first, second = group.describe()["Topology"]["Subtopologies"]
    assert sorted(first.pop("SourceTopics")) == sorted([group.source.name, three.name])
    assert first == {
        "SubtopologyId": "0",
        "RepartitionSinkTopics": [repartition],
        "StateChangelogTopics": [],
        "RepartitionSourceTopics": [],
    }
    described = [
        (it["Name"], it["Partitions"], {config["Key"]: config["Value"] for config in it["TopicConfigs"]})
        for it in second["RepartitionSourceTopics"] + second["StateChangelogTopics"]
    ]
    assert described == [(name, 3, configs[name]) for name in (repartition, changelog)]


def test_partition_counts_follow_a_chain_of_repartition_topics(group: StreamsGroup, three: Topic) -> None:
    inherited, fixed, last, changelog = (topic_name(name) for name in ("inherited", "fixed", "last", "changelog"))
    # The subtopologies are listed against the direction of the records.
    group.topology = topology(
        subtopology(internal_topic(last), changelogs=[internal_topic(changelog)]),
        subtopology(internal_topic(fixed, 5), three.name, sinks=[last]),
        subtopology(internal_topic(inherited), sinks=[fixed]),
        subtopology(group.source.name, sinks=[inherited]),
    )
    group.join("a")
    assert group.settle() == {"a": tasks(task_names(5, 5, 2, 2))}
    assert counts(group, inherited, fixed, last, changelog) == [2, 5, 5, 5]


def test_copartitioned_repartition_topic_gets_the_count_of_the_source(group: StreamsGroup, three: Topic) -> None:
    repartition, changelog = counting_topics(group.name)
    joining = subtopology(
        group.source.name, internal_topic(repartition), changelogs=[internal_topic(changelog)], is_copartitioned=True
    )
    group.topology = topology(subtopology(three.name, sinks=[repartition]), joining)
    group.join("a")
    assert group.settle() == {"a": tasks(task_names(3, 2))}
    assert counts(group, repartition, changelog) == [2, 2]


def test_copartitioned_repartition_topics_get_the_largest_count(group: StreamsGroup, three: Topic) -> None:
    left, right = topic_name("left"), topic_name("right")
    group.topology = topology(
        subtopology(group.source.name, sinks=[left]),
        subtopology(three.name, sinks=[right]),
        subtopology(internal_topic(left), internal_topic(right), is_copartitioned=True),
    )
    group.join("a")
    assert group.settle() == {"a": tasks(task_names(2, 3, 3))}
    assert counts(group, left, right) == [3, 3]


def test_copartitioned_sources_need_equal_partition_counts(group: StreamsGroup, three: Topic) -> None:
    small = new_source(group.schemas, group.address, 2)
    group.topology = topology(subtopology(small.name, three.name, is_copartitioned=True))
    assert group.join("a") == (2, NO_TASKS)
    assert_not_ready(group, Status.INCORRECTLY_PARTITIONED_TOPICS, small.name, three.name)
    grow(group, small.name, 3)
    assert (group.confirm("a"), group.statuses()) == ((3, tasks(task_names(3))), {})


def test_copartitioned_repartition_topic_with_another_fixed_count_is_not_created(group: StreamsGroup) -> None:
    fixed = topic_name("fixed")
    group.topology = topology(
        subtopology(new_source(group.schemas, group.address, 1).name, sinks=[fixed]),
        subtopology(group.source.name, internal_topic(fixed, 4), is_copartitioned=True),
    )
    assert group.join("a") == (2, NO_TASKS)
    assert_not_ready(group, Status.INCORRECTLY_PARTITIONED_TOPICS, fixed)
    group.await_metadata()
    assert counts(group, fixed) == [0]


def test_added_partitions_become_tasks_of_a_stateless_topology(group: StreamsGroup) -> None:
    group.topology = topology(subtopology(name := new_source(group.schemas, group.address, 1).name))
    assert group.join("a") == (2, tasks(task_names(1)))
    grow(group, name, 3)
    assert group.confirm("a") == (3, tasks(task_names(3)))


def test_added_partitions_stop_a_stateful_topology_until_its_changelog_grows(group: StreamsGroup) -> None:
    name, changelog = new_source(group.schemas, group.address, 1).name, topic_name("changelog")
    group.topology = topology(subtopology(name, changelogs=[internal_topic(changelog)]))
    group.join("a")
    group.settle()
    grow(group, name, 2)
    group.confirm("a")
    assert_not_ready(group, Status.INCORRECTLY_PARTITIONED_TOPICS, changelog)
    assert counts(group, changelog) == [1]
    grow(group, changelog, 2)
    assert group.settle() == {"a": tasks(task_names(2))}


def test_deleted_internal_topic_is_created_again(group: StreamsGroup) -> None:
    group.topology = counting_topology(group.source.name, group.name)
    changelog = counting_topics(group.name)[1]
    group.join("a")
    group.settle()
    with wire.Connection(group.address) as connection:
        old_id = topic_id(connection, changelog)
        delete(group, changelog)
        group.confirm("a")
        assert_not_ready(group, Status.MISSING_INTERNAL_TOPICS, changelog)
        assert group.settle() == {"a": tasks(task_names(2, 2))}
        assert topic_id(connection, changelog) != old_id


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"replication_factor": 3}, "eplication factor"),
        ({"configs": {"cleanup.policy": "unknown"}}, "cleanup.policy"),
    ],
    ids=["replication-factor", "config"],
)
def test_member_waits_if_an_internal_topic_cannot_be_created(group: StreamsGroup, fields: Message, cause: str) -> None:
    """The failure is a status that names the cause, not an error, and the group recovers."""
    changelog = topic_name("changelog")
    group.topology = topology(subtopology(group.source.name, changelogs=[internal_topic(changelog, **fields)]))
    assert group.join("a") == (2, NO_TASKS)
    group.await_status("a", Status.MISSING_INTERNAL_TOPICS, cause)
    assert_not_ready(group, Status.MISSING_INTERNAL_TOPICS, changelog)
    assert group.state() == ("NotReady", 2, 2)
    new_topic(group.address, changelog, 2)
    assert group.settle() == {"a": tasks(task_names(2))}


@pytest.mark.chronik_only
def test_internal_topics_count_toward_the_members_mutation_quota(group: StreamsGroup) -> None:
    def set_rate(partitions_per_s: float) -> None:
        with wire.Connection(group.address) as connection:
            assert security.set_quota(connection, "client-id", None, "controller_mutation_rate", partitions_per_s) == 0

    def join_with_changelog(joining: StreamsGroup) -> None:
        changelog = internal_topic(topic_name("changelog"))
        joining.topology = topology(subtopology(group.source.name, changelogs=[changelog]))
        joining.join("a")

    throttled = StreamsGroup(group.schemas, group.address, group.source)
    set_rate(0.001)
    try:
        # The first creation may exceed the quota.
        join_with_changelog(group)
        assert group.settle() == {"a": tasks(task_names(2))}
        join_with_changelog(throttled)
        throttled.await_status("a", Status.MISSING_INTERNAL_TOPICS, "quota")
    finally:
        set_rate(1e9)
    assert throttled.settle() == {"a": tasks(task_names(2))}


def test_invalid_topology_creates_no_group_and_no_topic(group: StreamsGroup) -> None:
    source, one, other = group.source.name, topic_name("internal"), topic_name("internal")
    invalid = {
        "changelog with a partition count": [subtopology(source, changelogs=[internal_topic(one, 2)])],
        "Kafka's topic as a source": [subtopology("__consumer_offsets")],
        "Kafka's topic as a changelog": [subtopology(source, changelogs=[internal_topic("__transaction_state")])],
        "illegal source name": [subtopology("no spaces")],
        "illegal sink name": [subtopology(source, sinks=["a/b"])],
        "no source": [subtopology(changelogs=[internal_topic(one)])],
        "repartition topic without a writer": [subtopology(source, internal_topic(one))],
        "loop": [subtopology(internal_topic(one), sinks=[other]), subtopology(internal_topic(other), sinks=[one])],
    }
    results = {label: group.join("a", Topology=topology(*subtopologies)) for label, subtopologies in invalid.items()}
    assert results == dict.fromkeys(invalid, STREAMS_INVALID_TOPOLOGY)
    with_regex = subtopology(source) | {"SourceTopicRegex": [".*"]}
    assert group.join("a", Topology=topology(with_regex)) == Error.INVALID_REQUEST
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND
    group.await_metadata()
    assert counts(group, one, other) == [0, 0]


def test_inconsistent_topology_is_rejected(group: StreamsGroup) -> None:
    """Kafka returns UNKNOWN_SERVER_ERROR, so only the rejection is checked."""
    plain = subtopology(group.source.name)
    bad_indexes = [{field: [index]} for field in ("SourceTopics", "RepartitionSourceTopics") for index in (1, -1)]
    for indexes in bad_indexes:
        assert isinstance(group.join("a", Topology=topology(plain | {"CopartitionGroups": [indexes]})), int), indexes
    assert isinstance(group.join("a", Topology=topology(plain, plain | {"SubtopologyId": "0"})), int)
    assert group.describe()["ErrorCode"] == Error.GROUP_ID_NOT_FOUND
    assert group.join("a") == (2, tasks(task_names(2)))


def test_topology_cannot_be_updated_and_an_older_one_is_stale(group: StreamsGroup, three: Topic) -> None:
    own, other = subtopology(group.source.name), subtopology(three.name)
    group.topology = topology(own, epoch=1)
    assert (group.join("a"), group.statuses()) == ((2, tasks(task_names(2))), {})
    updates = [topology(other, epoch=1), topology(other, epoch=2), topology(own, epoch=2)]
    assert [group.join("b", Topology=update) for update in updates] == [Error.INVALID_REQUEST] * 3

    assert group.join("b", Topology=topology(other, epoch=0)) == (3, NO_TASKS)
    assert list(group.statuses()) == [Status.STALE_TOPOLOGY]
    group.confirm("b")
    assert list(group.statuses()) == [Status.STALE_TOPOLOGY]
    described = group.describe()
    assert {member["MemberId"]: member["TopologyEpoch"] for member in described["Members"]} == {"a": 1, "b": 0}
    assert described["Topology"]["Subtopologies"][0]["SourceTopics"] == [group.source.name]

    # Only deleting the group allows a new topology.
    group.leave("a")
    group.leave("b")
    assert group.join("a", Topology=updates[1]) == Error.INVALID_REQUEST
    assert group.raw.delete() == Error.NONE
    assert group.join("a", Topology=updates[1]) == (2, tasks(task_names(3)))


def test_topology_descriptions_are_neither_requested_nor_stored(group: StreamsGroup) -> None:
    group.join("a")
    assert group.response["TopologyDescriptionRequired"] is False
    update = {"GroupId": group.name, "MemberId": "a", "TopologyDescription": {"Subtopologies": [], "GlobalStores": []}}
    assert group.raw.error_code("StreamsGroupTopologyDescriptionUpdate", 0, update) == Error.UNSUPPORTED_VERSION
    for is_included, status in [(False, NOT_REQUESTED), (True, NOT_STORED)]:
        described = group.describe(IncludeTopologyDescription=is_included)
        assert (described["TopologyDescriptionStatus"], described["TopologyDescription"]) == (status, None)


def test_internal_topics_outlive_their_group(group: StreamsGroup) -> None:
    group.topology = counting_topology(group.source.name, group.name)
    group.join("a")
    eventually("the topics exist", lambda: group.confirm("a") and counts(group, *counting_topics(group.name)) == [2, 2])
    group.leave("a")
    assert group.raw.delete() == Error.NONE
    group.await_metadata()
    assert (group.join("a"), group.statuses()) == ((2, tasks(task_names(2, 2))), {})
