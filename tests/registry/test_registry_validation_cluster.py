"""Validation on produce, on a node that must fetch the schemas from another."""

from __future__ import annotations

import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import pytest
from batch_client import Producer
from link_site import NOT_ENOUGH_REPLICAS, TRANSACTION_KEY, TRANSACTIONAL, await_value, until_successful
from link_source import STABLE_LEADERS
from ports import free_port
from registry_port import PORT
from registry_validation import (
    IDS,
    INVALID_RECORD,
    SCHEMA_TOPIC,
    UNKNOWN_ID,
    Produced,
    RegistrySite,
    avro_record,
    batch,
    framed,
    produce_request,
)

import wire
from cluster import Cluster, Node, await_same_segments, reassign
from daemon import settings_of

pytestmark = [
    pytest.mark.suite("registry-validation"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.chronik_only,
]

LEADER_NOT_AVAILABLE = 5
REQUEST_BYTES = 4 << 20
CONFIGS = STABLE_LEADERS | {
    "cluster.balance.enabled": "false",
    "offsets.topic.replication.factor": "1",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.replication.factor": "1",
    "transaction.state.log.min.isr": "1",
    "queued.max.request.bytes": str(REQUEST_BYTES),
    "socket.request.max.bytes": str(REQUEST_BYTES),
}


@dataclass
class Roles:
    """Three nodes, of which only the first has the registry's port."""

    site: RegistrySite
    nodes: list[Node]
    # The only replica of the registry's topic.
    writer: Node
    # Another node, which has no port and has not loaded any schema.
    validator: Node


@pytest.fixture
def roles(new_cluster: Callable[..., Cluster]) -> Iterator[Roles]:
    cluster = new_cluster(settings=settings_of(CONFIGS))
    cluster.nodes[0].settings[PORT] = str(free_port())
    cluster.start()
    site = RegistrySite(cluster.nodes)
    with site.tool.directory:
        site.register("first")
        leader = site.leader(SCHEMA_TOPIC)
        writer = next(node for node in cluster.nodes if node is leader)
        yield Roles(site, cluster.nodes, writer, next(node for node in cluster.nodes[1:] if node is not writer))


def settled(site: RegistrySite, topic: str, value: bytes) -> int:
    """Produce a value until its error is not retriable, and return that."""

    def attempt() -> int:
        result = site.produce(topic, value)
        assert result.code != NOT_ENOUGH_REPLICAS, result
        return result.code

    return until_successful(attempt)


def test_id_that_was_just_registered_is_accepted_by_every_node_and_replicated(roles: Roles) -> None:
    site = roles.site
    site.rest("PUT", "/config", {"compatibility": "NONE"})
    # The last node has no port, but finds the registry's topic.
    site.address = roles.nodes[-1].bootstrap
    site.catch_up()
    topics = [site.new_topic(IDS, replicas) for replicas in ([1, 2, 3], [2, 3, 1], [3, 1, 2])]
    for number in range(30):
        topic = topics[number % 3]
        assert settled(site, topic, framed(site.register(f"{topic}-value", avro_record(f"V{number}")))) == 0
    for topic in topics:
        assert settled(site, topic, framed(UNKNOWN_ID)) == INVALID_RECORD
        await_same_segments(roles.nodes, topic, 0)


def test_unavailable_registry_fails_only_unknown_ids_and_their_retries_keep_the_order(roles: Roles) -> None:
    site, replicas = roles.site, [roles.validator.node_id]
    (topic, known), plain = site.new_subject(IDS, replicas), site.new_topic({}, replicas)
    assert settled(site, topic, known) == 0
    producer_id, unknown = site.new_producer_id(), framed(UNKNOWN_ID)
    first, second = (batch(it, producer=Producer(producer_id, 0, at)) for at, it in enumerate([unknown, known]))
    roles.writer.kill()
    site.catch_up()

    def expect_both_to_fail() -> None:
        results = site.pipeline(topic, first, second)
        assert results[0].code == NOT_ENOUGH_REPLICAS and "registry is unavailable" in results[0].message, results
        if results[1].code == 0:
            raise RuntimeError("a batch has overtaken its producer's first")

    until_successful(expect_both_to_fail)
    with site.at_leader(topic) as channel:
        channel.send("Produce", 9, produce_request(topic, second))
        assert Produced.of(channel.receive()).code == LEADER_NOT_AVAILABLE
    site.accepts(topic, known, None)
    site.accepts(plain, b"any")
    site.rejects(topic, b"{}", "byte 123")

    # Twice the request memory, which these batches must not fill.
    flood = [batch(unknown + bytes(REQUEST_BYTES // 16))] * 32

    def expect_overflow() -> None:
        results = site.pipeline(topic, *flood)
        assert {it.code for it in results} == {NOT_ENOUGH_REPLICAS}
        assert sum("too many batches wait for the schema registry" in it.message for it in results) > 16

    until_successful(expect_overflow)

    site.start_stopped_nodes()
    site.rest("PUT", "/mode/imported", {"mode": "IMPORT"})
    site.rest("POST", "/subjects/imported/versions", {"schema": '"bytes"', "id": UNKNOWN_ID, "version": 1})
    assert site.register(f"{topic}-value", '"bytes"') == UNKNOWN_ID
    await_value("the retries", lambda: [it.offset for it in site.pipeline(topic, first, second)], [3, 4])
    assert site.values(topic) == [known, known, None, unknown, known]


def test_batch_that_is_parked_while_its_transaction_aborts_is_not_appended_after_the_marker(roles: Roles) -> None:
    site, validator = roles.site, roles.validator
    topic, valid = site.new_subject(IDS, [validator.node_id])
    site.address = validator.bootstrap

    def coordinate(api: str, version: int, request: dict[str, object]) -> dict[str, int]:
        return site.coordinate(topic, api, version, request, TRANSACTION_KEY)

    producer = coordinate("InitProducerId", 4, {"TransactionalId": topic, "TransactionTimeoutMs": 900_000})
    with validator.connect() as connection:
        assert reassign(connection, "__transaction_state", 0, [validator.node_id]) == 0
    await_value("replicas", lambda: site.partitions("__transaction_state")[0]["ReplicaNodes"], [validator.node_id])
    fields = {
        "TransactionalId": topic,
        "ProducerId": producer["ProducerId"],
        "ProducerEpoch": producer["ProducerEpoch"],
    }
    added = {**fields, "Topics": [{"Name": topic, "Partitions": [0]}]}
    coordinate("AddPartitionsToTxn", 3, {f"V3AndBelow{name}": value for name, value in added.items()})
    header = {"producer_id": producer["ProducerId"], "producer_epoch": producer["ProducerEpoch"], "base_sequence": 0}
    late = wire.batch(valid, attributes=TRANSACTIONAL, **header).encode()

    roles.writer.pause()
    site.catch_up(validator.bootstrap)
    await_value(
        "error of a null", lambda: Produced.of(site.call("Produce", 9, produce_request(topic, batch(None)))).code, 0
    )
    with validator.connect() as connection:
        connection.send(wire.PRODUCE, 7, wire.produce_body(topic, late, timeout_ms=60_000, transactional_id=topic))
        coordinate("EndTxn", 3, {**fields, "Committed": False})
        await_value("the marker", lambda: len(site.batches(topic)[-1].records()), 0)
        assert roles.writer.process
        roles.writer.process.send_signal(signal.SIGCONT)
        response = connection.receive()
    response.i32(), response.i32(), response.string(), response.i32(), response.i32()
    assert response.i16() != 0
    assert valid not in site.values(topic)
    assert settled(site, topic, valid) == 0
    assert site.offset(topic, is_committed=True) == site.offset(topic)
