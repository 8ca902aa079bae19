"""Kafka's tools and Chronik's metrics on streams groups (KIP-1071), with scripted members and default intervals."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from group_requests import LONG_TIMEOUT_MS, Error, Topic
from streams_messages import (
    Status,
    counting_topics,
    counting_topology,
    key_values,
    subtopology,
    task_names,
    tasks,
    topology,
)
from streams_requests import StreamsGroup, new_source, partition_counts

import kafka_tools
import security
import wire
from cluster import eventually
from daemon import Daemon
from data import topic_name
from schema_codec import Message, Schemas

STREAMS_GROUPS = "org.apache.kafka.tools.streams.StreamsGroupCommand"
GROUPS = "org.apache.kafka.tools.GroupsCommand"
FEATURES = "org.apache.kafka.tools.FeatureCommand"
DEFAULT_HEARTBEAT_INTERVAL_MS = 5_000
RECORD_COUNT = 10
# The record types of a streams group in `__consumer_offsets`.
GROUP, MEMBER, TARGET_EPOCH, TARGET, CURRENT, TOPOLOGY = 17, 19, 20, 21, 22, 23

CONFIGS = {
    "offsets.topic.num.partitions": "1",
    "group.streams.initial.rebalance.delay.ms": "0",
    "group.streams.assignment.interval.ms": "0",
    "group.streams.num.standby.replicas": "1",
    "group.streams.session.timeout.ms": str(LONG_TIMEOUT_MS),
    "group.streams.max.session.timeout.ms": str(LONG_TIMEOUT_MS),
}
pytestmark = [
    pytest.mark.suite("groups-streams", processes=2),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.broker_configs(CONFIGS),
]


@pytest.fixture(scope="module")
def schemas() -> Schemas:
    return Schemas()


def filled_source(schemas: Schemas, bootstrap: str) -> Topic:
    """Create a topic of two partitions with `RECORD_COUNT` records each."""
    source = new_source(schemas, bootstrap, 2)
    with wire.Connection(bootstrap) as connection:
        for partition in range(2):
            records = wire.batch(*[b"value"] * RECORD_COUNT).encode()
            assert wire.produce(connection, source.name, records, partition=partition) == (Error.NONE, 0)
    return source


def running_group(schemas: Schemas, bootstrap: str, source: Topic) -> StreamsGroup:
    """Return a stable group with internal topics, whose only member, a, has committed the offsets 4 and 7."""
    group = StreamsGroup(schemas, bootstrap, source)
    group.topology = counting_topology(source.name, group.name)
    group.join("a")
    assert group.settle() == {"a": tasks(task_names(2, 2))}
    assert group.raw.commit("a", group.received["a"][0], {0: 4, 1: 7}) == [Error.NONE] * 2
    return group


@pytest.fixture(scope="module")
def source(schemas: Schemas, bootstrap: str) -> Topic:
    return filled_source(schemas, bootstrap)


@pytest.fixture
def group(schemas: Schemas, bootstrap: str, source: Topic) -> StreamsGroup:
    return running_group(schemas, bootstrap, source)


@pytest.fixture
def tool(kafka_libs: Path, bootstrap: str) -> Callable[..., str]:
    """Runs kafka-streams-groups.sh."""
    return partial(kafka_tools.run, kafka_libs, STREAMS_GROUPS, bootstrap, *kafka_tools.LONG_GROUP_TIMEOUT)


def rows(output: str, first: str) -> list[list[str]]:
    """Return the other words of each line that starts with a word, sorted."""
    return sorted(words[1:] for line in output.splitlines() if (words := line.split())[:1] == [first])


def test_tools_list_the_group_and_the_feature(group: StreamsGroup, tool: Callable[..., str], kafka_libs: Path) -> None:
    classic = StreamsGroup(group.schemas, group.address, group.source)
    assert classic.raw.commit("", -1, {0: 1}) == [Error.NONE]
    listed = tool("--list").split()
    assert group.name in listed and classic.name not in listed
    assert rows(tool("--list", "--state"), group.name) == [["Stable"]]
    assert rows(tool("--list", "--state", "Empty,NotReady"), group.name) == []

    everything = kafka_tools.run(kafka_libs, GROUPS, group.address, "--list")
    assert rows(everything, group.name) == [["Streams", "streams"]]
    features = kafka_tools.run(kafka_libs, FEATURES, group.address, "describe")
    assert re.search(r"Feature: streams.version\s.*SupportedMaxVersion: 1\s+FinalizedVersionLevel: 1\s", features)


def test_tool_describes_offsets_state_and_members(group: StreamsGroup, tool: Callable[..., str]) -> None:
    def described(*options: str) -> list[list[str]]:
        return rows(tool("--describe", "--group", group.name, *options), group.name)

    source, repartition = group.source.name, counting_topics(group.name)[0]
    lags = [[repartition, "0", "0"], [repartition, "1", "0"], [source, "0", "6"], [source, "1", "3"]]
    assert described() == lags
    verbose = [row[1:] for row in described("--offsets", "--verbose") if row[0] == source]
    assert verbose == [["0", "4", "-", "10", "6"], ["1", "7", "-", "10", "3"]]

    group.join("b")
    owned = group.settle()
    epoch = str(group.state()[1])
    (state,) = described("--state", "--verbose")
    assert state[0].endswith(group.address.rpartition(":")[2]) and state[-4:] == ["Stable", epoch, epoch, "2"]
    members = described("--members", "--verbose")
    assert [row[:7] for row in members] == [
        [epoch, "0", it, "streams", epoch, f"process-{it}", "schemas"] for it in "ab"
    ]
    for row in members:
        roles = dict(re.findall(r"([A-Z-]+): ((?:\d:\S+ ?)+)", " ".join(row)))
        printed = {
            role: {f"{it[0]}_{partition}" for it in text.split() for partition in re.findall(r"\d", it[1:])}
            for role, text in roles.items()
        }
        active, standby = owned[row[2]]
        assert printed == {"ACTIVE": active, "STANDBY": standby, "TARGET-ACTIVE": active, "TARGET-STANDBY": standby}


def test_tool_resets_and_deletes_offsets_only_of_an_empty_group(group: StreamsGroup, tool: Callable[..., str]) -> None:
    source = group.source.name
    reset = partial(tool, "--reset-offsets", "--group", group.name)
    delete = partial(tool, "--delete-offsets", "--group", group.name)
    assert "is inactive, but the current state is Stable" in reset("--all-input-topics", "--to-earliest", "--execute")
    assert "GroupSubscribedToTopicException" in delete("--input-topic", source)
    assert group.raw.fetch() == {0: 4, 1: 7}

    group.leave("a")
    planned = reset("--all-input-topics", "--to-latest", "--dry-run")
    assert rows(planned, group.name) == [[source, "0", "10"], [source, "1", "10"]]
    assert group.raw.fetch() == {0: 4, 1: 7}
    repartition, changelog = counting_topics(group.name)
    reset("--input-topic", source, "--shift-by", "-2", "--execute", "--delete-internal-topic", changelog)
    assert group.raw.fetch() == {0: 2, 1: 5}
    counts = partial(partition_counts, group.schemas, group.address, repartition, changelog)
    eventually("only the changelog topic is deleted", lambda: counts() == [2, 0])

    assert rows(delete("--input-topic", f"{source}:0"), source) == [["0", "Successful"]]
    assert group.raw.fetch() == {1: 5}
    assert rows(delete("--all-input-topics"), source) == [["1", "Successful"]]
    assert group.raw.fetch() == {}


def test_tool_deletes_an_empty_group_with_its_internal_topics(group: StreamsGroup, tool: Callable[..., str]) -> None:
    delete = partial(tool, "--delete", "--group", group.name, "--delete-all-internal-topics")
    counts = partial(partition_counts, group.schemas, group.address, group.source.name, *counting_topics(group.name))
    assert "GroupNotEmptyException" in delete()
    assert counts() == [2, 2, 2]
    group.leave("a")
    assert "was successful" in delete()
    eventually("only the internal topics are deleted", lambda: counts() == [2, 0, 0])
    assert group.name not in tool("--list")


def latest_records(broker: Daemon, libs: Path, group: str) -> dict[tuple[int, str | None], Message]:
    """Return the values of a group's streams records without a later tombstone, by record type and member id."""
    files = ",".join(map(str, sorted(broker.data_dir.glob("__consumer_offsets-0/*.log"))))
    code, output, errors = kafka_tools.call(libs, kafka_tools.DUMP_LOG, "--offsets-decoder", "--files", files)
    assert code == 0 and "Error at offset" not in output + errors, errors + output[-2000:]
    latest = {}
    for key_text, value in re.findall(rf"key: (\{{.*\"{group}\".*\}}) payload: (.*)", output):
        key = json.loads(key_text)
        latest[int(key["type"]), key["data"].get("memberId")] = value
    return {key: json.loads(value)["data"] for key, value in latest.items() if key[0] >= GROUP and value != "<DELETE>"}


def task_set(ids: list[Message]) -> set[str]:
    return {f"{it['subtopologyId']}_{partition}" for it in ids for partition in it["partitions"]}


def test_kafkas_decoder_reads_the_records_of_a_group(group: StreamsGroup, broker: Daemon, kafka_libs: Path) -> None:
    first_epoch = group.received["a"][0]
    endpoint = {"Host": "b.invalid", "Port": 8080}
    group.join("b", InstanceId="i", RackId="r", UserEndpoint=endpoint, ClientTags=key_values({"zone": "1"}))
    group.confirm("a")
    epoch, kept = first_epoch + 1, group.target("a")
    records = latest_records(broker, kafka_libs, group.name)
    of_group = {(kind, None) for kind in (GROUP, TARGET_EPOCH, TOPOLOGY)}
    assert set(records) == of_group | {(kind, member) for kind in (MEMBER, TARGET, CURRENT) for member in "ab"}

    metadata = records[GROUP, None]
    assert (metadata["epoch"], metadata["validatedTopologyEpoch"]) == (epoch, 0)
    assert metadata["lastAssignmentConfigs"] == [{"key": "num.standby.replicas", "value": "1"}]
    # The decoder omits tagged fields that have their default, which is -1 here.
    assert not {"storedDescriptionTopologyEpoch", "failedDescriptionTopologyEpoch"} & set(metadata)
    assert records[TARGET_EPOCH, None]["assignmentEpoch"] == epoch
    first, second = sorted(records[TOPOLOGY, None]["subtopologies"], key=lambda it: it["subtopologyId"])
    repartition, changelog = counting_topics(group.name)
    assert (first["sourceTopics"], first["repartitionSinkTopics"]) == ([group.source.name], [repartition])
    internal = second["repartitionSourceTopics"] + second["stateChangelogTopics"]
    assert [(it["name"], it["partitions"]) for it in internal] == [(repartition, 0), (changelog, 0)]

    fields = ("instanceId", "rackId", "processId", "userEndpoint", "clientTags")
    assert [records[MEMBER, "a"][field] for field in fields] == [None, None, "process-a", None, []]
    stored = ["i", "r", "process-b", {"host": "b.invalid", "port": 8080}, [{"key": "zone", "value": "1"}]]
    assert [records[MEMBER, "b"][field] for field in fields] == stored
    current = records[CURRENT, "a"]
    for record in (records[TARGET, "a"], current):
        assert (task_set(record["activeTasks"]), task_set(record["standbyTasks"])) == kept
    # State 2 is UNREVOKED_TASKS. The states of streams members have other numbers than those of consumer members.
    assert (current["memberEpoch"], current["state"], records[CURRENT, "b"]["state"]) == (first_epoch, 2, 3)
    assert task_set(current["activeTasksPendingRevocation"]) == task_names(2, 2) - kept.active
    for ids in current["activeTasks"] + current["activeTasksPendingRevocation"]:
        assert ids["assignmentEpochs"] == [first_epoch] * len(ids["partitions"])

    group.leave("a")
    group.leave("b", InstanceId="i")
    assert set(latest_records(broker, kafka_libs, group.name)) == of_group
    assert group.raw.delete() == Error.NONE
    assert latest_records(broker, kafka_libs, group.name) == {}


def test_default_interval_is_kafkas_also_while_a_source_topic_is_missing(group: StreamsGroup) -> None:
    """Kafka Streams waits twice the interval for a source topic."""
    group.confirm("a")
    assert group.response["HeartbeatIntervalMs"] == DEFAULT_HEARTBEAT_INTERVAL_MS

    waiting = StreamsGroup(group.schemas, group.address, group.source)
    waiting.join("a", Topology=topology(subtopology(topic_name("missing"))))
    intervals_ms = [waiting.response["HeartbeatIntervalMs"]]
    waiting.await_status("a", Status.MISSING_SOURCE_TOPICS)
    assert [*intervals_ms, waiting.response["HeartbeatIntervalMs"]] == [DEFAULT_HEARTBEAT_INTERVAL_MS] * 2


@pytest.mark.chronik_only
def test_consumer_group_metrics_cover_a_streams_group(schemas: Schemas, binary: Path, tmp_path: Path) -> None:
    settings = {"CHRONIK_" + name.upper().replace(".", "_"): value for name, value in CONFIGS.items()}
    with security.broker(binary, tmp_path, settings) as node:
        group = running_group(schemas, node.bootstrap, filled_source(schemas, node.bootstrap))

        def values(name: str, **labels: str) -> list[float]:
            wanted = {"consumergroup": group.name, **labels}
            lines = [line for line in security.page(node, "/metrics").splitlines() if line.startswith(f"{name}{{")]
            found = [line for line in lines if all(f'{key}="{value}"' in line for key, value in wanted.items())]
            return [float(line.split()[-1]) for line in sorted(found)]

        topic = group.source.name
        eventually("the lag is reported", lambda: values("kafka_consumergroup_lag", topic=topic) == [6, 3])
        assert values("kafka_consumergroup_current_offset", topic=topic) == [4, 7]
        assert values("kafka_consumergroup_lag_sum", topic=topic) == [9]
        assert values("chronik_consumergroup_state", state="Stable") == [1]
        group.join("b")
        eventually("both members are counted", lambda: values("kafka_consumergroup_members") == [2])
        assert values("chronik_consumergroup_state", state="Reconciling") == [1]
        group.leave("a")
        group.leave("b")
        eventually("no member is counted", lambda: values("kafka_consumergroup_members") == [0])
        assert values("kafka_consumergroup_lag_sum", topic=topic) == [9]
