"""A topic's name comes back while clients run: consumers get all records of the new topic, and producers resume."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from brokers import TOPIC_RESOURCE, Brokers, Topic, until_successful
from cli_tool import LONG_TIMEOUTS, Tool
from running_client import LIBRARIES, RunningClient, RunningClients, suspended, values

import wire
from checks import expect
from cluster import Cluster
from daemon import settings_of
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("recreated-topics"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

NewBrokers = Callable[..., Brokers]
NAME = "orders"


@pytest.fixture
def clients(kafka_libs: Path) -> Iterator[RunningClients]:
    with RunningClients(kafka_libs) as started:
        yield started


@pytest.fixture
def new_brokers(new_cluster: Callable[..., Cluster]) -> NewBrokers:
    def new(size: int = 1, configs: dict[str, str] | None = None) -> Brokers:
        settings = settings_of({"offsets.topic.num.partitions": "1"} | (configs or {}))
        cluster = new_cluster(ids=list(range(1, size + 1)), settings=settings)
        cluster.start()
        return Brokers(Schemas(), cluster.nodes)

    return new


def write(topic: Topic, written: list[str], partition: int = 0) -> None:
    until_successful(lambda: topic.append(wire.batch(*(value.encode() for value in written)), partition))


def expect_next(consumers: list[RunningClient], expected: list[str]) -> None:
    for consumer in consumers:
        consumer.expect_next(expected)


def read_five(clients: RunningClients, topic: Topic, partition: int = 0) -> list[RunningClient]:
    """Return a consumer of each library that is at offset 5."""
    write(topic, values("old", 5), partition)
    settings = {"bootstrap.servers": topic.brokers.bootstrap}
    consumers = [clients.consumer(library, NAME, settings, partition) for library in LIBRARIES]
    expect_next(consumers, values("old", 5))
    return consumers


def await_snapshot(brokers: Brokers) -> None:
    """Fill the metadata log of a single node until a new snapshot replaces it."""
    filler, data_dir = Topic.create(brokers), brokers.nodes[0].data_dir
    earlier = set(data_dir.rglob("snapshot-*.bin"))
    long = ",".join(f"{partition}:1" for partition in range(4_000))
    for number in itertools.count():
        value = f"{number}:2,{long}"
        brokers.configure(TOPIC_RESOURCE, filler.name, {"leader.replication.throttled.replicas": value})
        if set(data_dir.rglob("snapshot-*.bin")) - earlier:
            return


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize("protocol", ["", "classic", "consumer"])
def test_consumer_gets_all_records_of_each_new_topic(
    new_brokers: NewBrokers, clients: RunningClients, library: str, protocol: str
) -> None:
    brokers = new_brokers()
    topic = Topic.create(brokers, name=NAME)
    write(topic, values("old", 5))
    group = {"group.id": "billing", "group.protocol": protocol} if protocol else {}
    # A request that is in flight at the suspension would otherwise create the topic.
    settings = {"bootstrap.servers": brokers.bootstrap, "allow.auto.create.topics": "false"}
    consumer = clients.consumer(library, NAME, settings | group)
    consumer.expect_next(values("old", 5))
    for written in (values("second", 10), values("third", 20)):
        with suspended([consumer]):
            topic.delete()
            topic = Topic.create(brokers, name=NAME)
            write(topic, written)
        consumer.expect_next(written)


def test_auto_created_topic_is_read_from_its_start_after_a_restart_from_a_snapshot(
    new_brokers: NewBrokers, clients: RunningClients
) -> None:
    brokers = new_brokers()
    topic, (node,) = Topic.create(brokers, name=NAME), brokers.nodes
    consumers = read_five(clients, topic)
    with suspended(consumers):
        topic.delete()
        await_snapshot(brokers)
        node.stop()
        node.start()
        brokers.call("Metadata", 12, {"Topics": [{"Name": NAME}], "AllowAutoTopicCreation": True})
        write(Topic(brokers, NAME), values("new", 10))
    expect_next(consumers, values("new", 10))


def test_partition_that_is_added_again_is_read_from_its_start(new_brokers: NewBrokers, clients: RunningClients) -> None:
    brokers = new_brokers(3)
    topic = Topic.create(brokers, 2, NAME)
    consumers = read_five(clients, topic, 1)
    with suspended(consumers):
        topic.delete()
        topic = Topic.create(brokers, 1, NAME)
        topic.grow(2)
        write(topic, values("new", 10), 1)
    expect_next(consumers, values("new", 10))


def test_undeleted_topic_continues_for_its_consumers_and_starts_over_for_those_of_its_replacement(
    new_brokers: NewBrokers, clients: RunningClients, binary: Path, tmp_path: Path
) -> None:
    brokers = new_brokers(1, {"remote.storage.url": f"file://{tmp_path}"})
    original = Topic.create(brokers, name=NAME)
    own = read_five(clients, original)
    with suspended(own):
        write(original, values("later", 5))
        original.delete()
        replacement = Topic.create(brokers, name=NAME)
        others = read_five(clients, replacement)
        with suspended(others):
            replacement.delete()
            tool = Tool(binary, brokers.bootstrap)
            deleted = tool.json("topic", "undelete", "--list")["topics"]
            (first,) = [it["id"] for it in deleted if it["record_count"] == 10]
            tool.text("topic", "undelete", NAME, "--id", first, "--wait", "2m", *LONG_TIMEOUTS)
    expect_next(others, values("old", 5) + values("later", 5))
    expect_next(own, values("later", 5))


@pytest.mark.parametrize("was_mirror", [False, True], ids=["topic", "mirror"])
def test_mirror_is_read_from_its_start(
    new_brokers: NewBrokers, clients: RunningClients, binary: Path, was_mirror: bool
) -> None:
    source, brokers = new_brokers(), new_brokers()
    tool = Tool(binary, brokers.bootstrap)
    link = ("link", "create", "copy", "--source", source.bootstrap, "--topics", NAME, "--yes", *LONG_TIMEOUTS)
    original = Topic.create(source if was_mirror else brokers, name=NAME)
    if was_mirror:
        tool.text(*link)
    write(original, values("old", 5))
    consumers = [clients.consumer(library, NAME, {"bootstrap.servers": brokers.bootstrap}) for library in LIBRARIES]
    expect_next(consumers, values("old", 5))
    with suspended(consumers):
        original.delete()
        write(Topic.create(source, name=NAME), values("new", 10))

        def copy() -> None:
            if was_mirror:
                tool.text("link", "resume", "copy", "--truncate", "--yes", *LONG_TIMEOUTS)
            expect("the mirror's records", len(Topic(brokers, NAME).read()), 10)

        if not was_mirror:
            tool.text(*link)
        until_successful(copy)
    expect_next(consumers, values("new", 10))


def test_idempotent_producers_resume_in_a_replicated_topic(new_brokers: NewBrokers, clients: RunningClients) -> None:
    """A producer continues its sequence numbers. If a leader took that for a gap, it would reject them for a minute."""
    brokers = new_brokers(3)
    topic = Topic.create(brokers, name=NAME, replicas=[1, 2, 3])
    producers = [clients.producer(library, NAME, {"bootstrap.servers": brokers.bootstrap}) for library in LIBRARIES]
    for replicas in ([2, 3, 1], [2, 3, 1], None):
        for producer, library in zip(producers, LIBRARIES, strict=True):
            producer.send(values(library, 3))
        stored = [record.value for record in topic.read().values()]
        expect("the records", stored, [value.encode() for library in LIBRARIES for value in values(library, 3)])
        if replicas:
            topic.delete()
            topic = Topic.create(brokers, name=NAME, replicas=replicas)
            continued = wire.batch(b"continued", producer_id=7, producer_epoch=0, base_sequence=5)
            topic.delete_records(topic.append(continued) + 1)
