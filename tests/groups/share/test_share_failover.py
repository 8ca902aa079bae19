"""Scripted requests of share groups on three nodes, while leaders and coordinators change."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest
from brokers import (
    EARLIEST,
    STATE_TOPIC,
    TOPIC_RESOURCE,
    Brokers,
    Error,
    Topic,
    await_value,
    error_code,
    until_successful,
)
from share_clusters import node_id, start_stopped_nodes
from share_group import (
    ACKNOWLEDGED,
    ARCHIVED,
    ARCHIVING,
    DLQ_NAME,
    DLQ_OPT_IN,
    RESET,
    ShareGroup,
    dead_offsets,
    new_dlq,
)
from share_session import ACCEPT, REJECT, RELEASE, Deliveries, Session, deliveries

from cluster import eventually
from daemon import Daemon
from data import topic_name

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
]

NewGroup = Callable[[Topic], ShareGroup]


@pytest.fixture
def brokers(nodes: Brokers) -> Brokers:
    return nodes


def move_leader(topic: Topic, to: Daemon) -> None:
    """Make a node the preferred leader of partition 0, and elect it."""
    brokers = topic.brokers
    first = node_id(brokers, to)
    partitions = [{"PartitionIndex": 0, "Replicas": [first, *({1, 2, 3} - {first})]}]
    request = {"TimeoutMs": 30_000, "Topics": [{"Name": topic.name, "Partitions": partitions}]}
    assert error_code(brokers.call("AlterPartitionReassignments", 0, request)) == Error.NONE

    def is_elected() -> bool:
        brokers.call("ElectLeaders", 2, {"TopicPartitions": [{"Topic": topic.name, "Partitions": [0]}]})
        described = [brokers.metadata(topic.name, node)["Topics"][0] for node in brokers.running()]
        return {it["Partitions"][0]["LeaderId"] for it in described} == {first}

    eventually(f"node {first} leads {topic.name}", is_elected)


def acquire_from_new_leader(group: ShareGroup) -> tuple[Session, Deliveries]:
    """Open sessions until one acquires records. A leader returns errors until it has read the state."""

    def attempt() -> tuple[Session, Deliveries]:
        session = group.session("successor")
        fetched = session.fetch(MaxWaitMs=5_000)
        if not fetched.acquired:
            session.disconnect()
        assert fetched.acquired, fetched
        return session, fetched.acquired

    return until_successful(attempt)


def other_node(brokers: Brokers, *taken: Daemon) -> Daemon:
    """Return a node that is none of these."""
    return next(node for node in brokers.nodes if node not in taken)


@contextmanager
def failing_state_writes(brokers: Brokers, victim: Daemon) -> Iterator[None]:
    """Kill a node, and make the writes of the share coordinators fail by requiring it in the ISR."""
    victim.kill()

    def isr_sizes() -> set[int]:
        described = [brokers.metadata(STATE_TOPIC, node)["Topics"][0] for node in brokers.running()]
        return {len(it["IsrNodes"]) for topic in described for it in topic["Partitions"]}

    await_value("ISR sizes of the state topic", isr_sizes, {2})
    brokers.configure(TOPIC_RESOURCE, STATE_TOPIC, {"min.insync.replicas": 3})
    try:
        yield
    finally:
        brokers.configure(TOPIC_RESOURCE, STATE_TOPIC, {"min.insync.replicas": 2})


def test_only_the_leader_and_the_coordinators_serve_a_group(group: ShareGroup, topic: Topic, nodes: Brokers) -> None:
    topic.produce(1)
    group.start()
    leader = topic.leader()
    follower = group.session(node=other_node(nodes, leader))
    assert follower.fetch().error == Error.NOT_LEADER_OR_FOLLOWER
    assert follower.response["Responses"][0]["Partitions"][0]["CurrentLeader"]["LeaderId"] == node_id(nodes, leader)
    assert [(it["NodeId"], it["Port"]) for it in follower.response["NodeEndpoints"]] == [
        (node_id(nodes, leader), leader.port)
    ]

    heartbeat = {"GroupId": group.name, "MemberId": "a", "SubscribedTopicNames": [topic.name]}
    wrong = other_node(nodes, nodes.coordinator(group.name))
    assert error_code(nodes.call("ShareGroupHeartbeat", 1, heartbeat, wrong)) == Error.NOT_COORDINATOR
    wrong = other_node(nodes, group.share_coordinator())
    assert error_code(nodes.call("ReadShareGroupState", 0, group.state_request(), wrong)) == Error.NOT_COORDINATOR


def test_leader_change_fails_the_acknowledgement_and_delivers_again(
    group: ShareGroup, topic: Topic, nodes: Brokers, is_kafka: bool
) -> None:
    """Detects this bug: a former leader still accepts acknowledgements, or the new one skips their records.

    Locks are not stored, so the new leader counts only the deliveries that were released.
    """
    topic.produce(6)
    session, old = group.start().session(), topic.leader()
    assert session.acquire() == deliveries(0, 5)
    assert session.acknowledge((0, 3, [ACCEPT, RELEASE, REJECT, ACCEPT])) == Error.NONE
    move_leader(topic, other_node(nodes, old))
    successor, acquired = acquire_from_new_leader(group)
    assert acquired == {1: 2, 4: 1, 5: 1}
    # Kafka's old leader has forgotten the partition.
    refusal = Error.UNKNOWN_TOPIC_OR_PARTITION if is_kafka else Error.NOT_LEADER_OR_FOLLOWER
    assert session.acknowledge((4, 5, ACCEPT)) == refusal
    assert session.fetch().error == Error.NOT_LEADER_OR_FOLLOWER

    # The old leader must not continue with what it knew before.
    assert successor.acknowledge((1, 1, ACCEPT), (4, 5, [ACCEPT, RELEASE])) == Error.NONE
    move_leader(topic, old)
    assert acquire_from_new_leader(group)[1] == {5: 2}


@pytest.mark.chronik_only
def test_leader_change_ends_a_parked_fetch(group: ShareGroup, topic: Topic, nodes: Brokers) -> None:
    """On Kafka, the fetch waits until MaxWaitMs has passed."""
    session = group.start().session()
    session.park()
    move_leader(topic, other_node(nodes, topic.leader()))
    assert (session.receive_fetch().error or session.fetch().error) == Error.NOT_LEADER_OR_FOLLOWER


def test_missing_dead_letter_topic_is_not_created_by_default(
    group: ShareGroup, topic: Topic, nodes: Brokers, is_kafka: bool
) -> None:
    name = topic_name("dlq.missing")
    topic.produce(2)
    session = group.start({DLQ_NAME: name}).session()
    assert session.acquire() == deliveries(0, 1)
    assert session.acknowledge((1, 1, REJECT)) == Error.NONE
    await_value("the stored state", lambda: group.stored(1), ARCHIVED if is_kafka else ARCHIVING)
    assert error_code(nodes.metadata(name)) == Error.UNKNOWN_TOPIC_OR_PARTITION
    if not is_kafka:
        dlq = Topic.create(nodes, 1, name, DLQ_OPT_IN)
        await_value("dead letters", lambda: set(dead_offsets(dlq)), {1})


@pytest.mark.chronik_only
def test_dead_letters_are_adapted_to_a_strict_topic_on_another_node(
    group: ShareGroup, topic: Topic, nodes: Brokers
) -> None:
    configs = {"cleanup.policy": "compact", "max.message.bytes": "1000", "message.timestamp.before.max.ms": "0"}
    dlq = Topic.create(nodes, 1, topic_name("dlq.strict"), DLQ_OPT_IN | configs)
    if dlq.leader() is topic.leader():
        move_leader(dlq, other_node(nodes, topic.leader()))
    topic.produce(20)
    session = group.start({DLQ_NAME: dlq.name}).session()
    assert session.acquire_through(19) == deliveries(0, 19)
    assert session.acknowledge((0, 19, REJECT)) == Error.NONE
    await_value("dead letters", lambda: set(dead_offsets(dlq)), set(range(20)))


@pytest.mark.default(failure="share-groups")
@pytest.mark.needs_only()
def test_locks_and_members_survive_the_loss_of_their_coordinators(
    new_group: NewGroup, topic: Topic, nodes: Brokers
) -> None:
    """A member also joins a second group just after that group's share coordinator has died."""
    topic.produce(4)
    victim = other_node(nodes, topic.leader())

    def group_on_victim() -> ShareGroup:
        group = new_group(topic)
        assert group.share_coordinator() is victim and nodes.coordinator(group.name) is victim
        return group

    # After earlier failovers, the victim may lead no partition of the internal topics.
    new_group(topic).start()
    for name in (STATE_TOPIC, "__consumer_offsets"):
        move_leader(Topic(nodes, name), victim)
    group, later = until_successful(group_on_victim).start(), until_successful(group_on_victim)
    later.configure({RESET: "earliest"})
    assert group.join("a") == Error.NONE
    session, epoch = group.session(), group.epochs["a"]
    assert session.acquire() == deliveries(0, 3)
    assert session.acknowledge((0, 0, ACCEPT)) == Error.NONE

    victim.kill()
    assert later.join("a") == Error.NONE
    await_value("error of the acknowledgement", lambda: session.acknowledge((1, 2, [ACCEPT, RELEASE])), Error.NONE)
    assert (group.heartbeat("a"), group.epochs["a"]) == (Error.NONE, epoch)
    assert group.session("b").available() == {2: 2}
    assert group.lag() == 2
    later.await_assignment("a", [0])
    assert later.session().acquire_through(3).items() >= deliveries(0, 3).items()


def test_nothing_is_confirmed_or_assigned_until_its_state_is_stored(
    new_group: NewGroup, group: ShareGroup, topic: Topic, nodes: Brokers, is_kafka: bool
) -> None:
    """An initialization that has failed must be repeated."""
    topic.produce(2)
    session, later = group.start().session(), new_group(topic)
    assert session.acquire() == deliveries(0, 1)
    with failing_state_writes(nodes, other_node(nodes, topic.leader())):
        assert later.join("a") == Error.NONE
        session.send_acknowledge((1, 1, ACCEPT))
        # The leader may retry the write for a long time before it responds.
        code = session.receive_acknowledge() if session.channel.has_response(2.0) else None
        assert code != Error.NONE
        assert (later.heartbeat("a"), later.assigned["a"]) == (Error.NONE, [])
    if code is None:
        code = session.receive_acknowledge()
    # After an error, Kafka rolls the acknowledgement back. Chronik keeps it, and writes it again.
    if is_kafka and code != Error.NONE:
        assert session.acknowledge((1, 1, ACCEPT)) == Error.NONE
    await_value("the stored state", lambda: group.stored(1), ACKNOWLEDGED)
    assert session.acknowledge((0, 0, RELEASE)) == Error.NONE
    assert session.available() == {0: 2}
    later.await_assignment("a", [0])
    assert later.read_state() == (-1, {})


def test_full_restart_keeps_the_state_and_finishes_a_deletion(
    new_group: NewGroup, group: ShareGroup, topic: Topic, nodes: Brokers
) -> None:
    """The nodes crash after the group coordinator has begun to delete a group, whose state still exists."""
    topic.produce(60)
    session = group.start().session()
    assert group.join("a") == Error.NONE
    assert session.acquire() == deliveries(0, 59)
    # Enough writes for snapshots, so that the first records of the state topic are deleted.
    for offset in range(1, 55):
        assert session.acknowledge((offset, offset, RELEASE if offset == 30 else ACCEPT)) == Error.NONE
    state = Topic(nodes, STATE_TOPIC)
    eventually("the state topic is pruned", lambda: any(state.offset(EARLIEST, it) for it in state.partitions))

    doomed = new_group(topic).start()
    victim = other_node(nodes, nodes.coordinator(doomed.name))
    with failing_state_writes(nodes, victim), nodes.connect(nodes.coordinator(doomed.name)) as channel:
        channel.send("DeleteGroups", 3, {"GroupsNames": [doomed.name]})
        await_value("offsets of a group that is being deleted", doomed.offsets, {})
        if channel.has_response(1.0):
            assert error_code(channel.receive()) != Error.NONE
        for node in nodes.nodes:
            node.kill()
        start_stopped_nodes(nodes)

    epoch = group.epochs["a"]
    assert (group.heartbeat("a"), group.epochs["a"]) == (Error.NONE, epoch)
    await_value("offsets", group.offsets, {0: (0, 7)})
    assert acquire_from_new_leader(group)[1] == {0: 1, 30: 2} | deliveries(55, 59)
    # The new coordinator may have finished the deletion by itself.
    assert doomed.delete() in (Error.NONE, Error.GROUP_ID_NOT_FOUND)
    assert (doomed.listed(), doomed.read_state()) == (None, Error.INVALID_REQUEST)


@pytest.mark.chronik_only
@pytest.mark.parametrize("leader_fault", [None, "killed"])
def test_dead_letter_waits_for_its_topic(
    new_group: NewGroup, nodes: Brokers, is_long: bool, leader_fault: str | None
) -> None:
    """Detects this bug: a dead letter is lost if its leader dies or the dead-letter topic is offline.

    Kafka archives the record after five attempts.
    """
    topic = Topic.create(nodes, replicas=[1, 2, 3])
    dlq = new_dlq(nodes, replicas=[3])
    topic.produce(2)
    group = new_group(topic).start({DLQ_NAME: dlq.name})
    nodes.nodes[2].kill()
    session, acquired = acquire_from_new_leader(group)
    assert acquired == deliveries(0, 1)
    await_value("error of the rejection", lambda: session.acknowledge((1, 1, REJECT)), Error.NONE)
    deadline = time.monotonic() + (70 if is_long else 2)
    while time.monotonic() < deadline:
        assert group.stored(1) == ARCHIVING
        assert not session.fetch(MaxWaitMs=500).acquired
    if leader_fault:
        topic.leader().kill()
    start_stopped_nodes(nodes)
    if leader_fault:
        # A leader reads the state when the first fetch arrives.
        assert acquire_from_new_leader(group)[1] == {0: 1}
    await_value("dead letters", lambda: set(dead_offsets(dlq)), {1})
    await_value("the stored state", lambda: group.stored(1), ARCHIVED)
