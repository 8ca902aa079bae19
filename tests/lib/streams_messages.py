"""The parts of the streams protocol's messages (KIP-1071): topologies, tasks and status codes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from enum import IntEnum
from typing import NamedTuple

from checks import expect
from schema_codec import Message

STREAMS_INVALID_TOPOLOGY = 130


class Status(IntEnum):
    """The status codes of StreamsGroupHeartbeat."""

    STALE_TOPOLOGY = 0
    MISSING_SOURCE_TOPICS = 1
    INCORRECTLY_PARTITIONED_TOPICS = 2
    MISSING_INTERNAL_TOPICS = 3
    SHUTDOWN_APPLICATION = 4
    ASSIGNMENT_DELAYED = 5
    MISSING_CLIENT_TAGS = 6


class Tasks(NamedTuple):
    """Active and standby tasks. As in Kafka Streams, `1_0` is partition 0 of subtopology 1."""

    active: frozenset[str]
    standby: frozenset[str]


def tasks(active: Iterable[str] = (), standby: Iterable[str] = ()) -> Tasks:
    """Return an assignment."""
    return Tasks(frozenset(active), frozenset(standby))


NO_TASKS = tasks()


def task_names(*counts: int) -> frozenset[str]:
    """Return all tasks of subtopologies 0, 1, … that have these task counts."""
    return frozenset(f"{number}_{partition}" for number, count in enumerate(counts) for partition in range(count))


def partition_of(task: str) -> int:
    """Return the input partition of a task."""
    return int(task.rpartition("_")[2])


def encode_tasks(names: Iterable[str]) -> list[Message]:
    """Return a TaskIds list."""
    partitions = defaultdict(list)
    for name in sorted(names):
        partitions[name.rpartition("_")[0]].append(partition_of(name))
    return [{"SubtopologyId": number, "Partitions": indexes} for number, indexes in partitions.items()]


def decode_tasks(ids: list[Message]) -> frozenset[str]:
    """Return the tasks in a TaskIds list."""
    names = [f"{it['SubtopologyId']}_{partition}" for it in ids for partition in it["Partitions"]]
    expect("tasks without duplicates", sorted(names), sorted(set(names)))
    return frozenset(names)


def decode_assignment(message: Message) -> Tasks:
    """Return the tasks in a message with three task lists. The `sticky` assignor never assigns warm-up tasks."""
    expect("warm-up tasks", message["WarmupTasks"], [])
    return Tasks(decode_tasks(message["ActiveTasks"]), decode_tasks(message["StandbyTasks"]))


def key_values(pairs: dict[str, str]) -> list[Message]:
    """Return a KeyValue list."""
    return [{"Key": key, "Value": value} for key, value in pairs.items()]


def internal_topic(
    name: str, partitions: int = 0, replication_factor: int = 0, configs: dict[str, str] | None = None
) -> Message:
    """Return a repartition or changelog topic. The broker chooses each number that is 0."""
    return {
        "Name": name,
        "Partitions": partitions,
        "ReplicationFactor": replication_factor,
        "TopicConfigs": key_values(configs or {}),
    }


def subtopology(
    *sources: str | Message,
    sinks: Iterable[str] = (),
    changelogs: Iterable[Message] = (),
    is_copartitioned: bool = False,
) -> Message:
    """Return a subtopology without an id. A source is a topic name, or an `internal_topic` for repartitioning."""
    topics = [source for source in sources if isinstance(source, str)]
    repartitioned = [source for source in sources if not isinstance(source, str)]
    indexes = {"SourceTopics": list(range(len(topics))), "RepartitionSourceTopics": list(range(len(repartitioned)))}
    return {
        "SourceTopics": topics,
        "RepartitionSourceTopics": repartitioned,
        "RepartitionSinkTopics": list(sinks),
        "StateChangelogTopics": list(changelogs),
        "CopartitionGroups": [indexes] if is_copartitioned else [],
    }


def topology(*subtopologies: Message, epoch: int = 0) -> Message:
    """Return a topology whose subtopologies have the ids 0, 1, …"""
    numbered = [{"SubtopologyId": str(number)} | it for number, it in enumerate(subtopologies)]
    return {"Epoch": epoch, "Subtopologies": numbered}


def counting_topology(source: str, application: str) -> Message:
    """Return the topology of a count by a new key: a stateless subtopology, a repartition topic and a stateful one."""
    repartition, changelog = counting_topics(application)
    return topology(
        subtopology(source, sinks=[repartition]),
        subtopology(internal_topic(repartition), changelogs=[internal_topic(changelog)]),
    )


def counting_topics(application: str) -> tuple[str, str]:
    """Return the repartition topic and the changelog topic of `counting_topology`."""
    return f"{application}-counts-repartition", f"{application}-counts-changelog"
