"""The basic guarantees of a three-node cluster: assignment, replication, failover, rebalancing and their metrics.

test_cluster_nodes.py has the round-robin assignment as clients see it, forwarded requests, and the required log lines.
"""

from __future__ import annotations

import os
import re
import signal
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from functools import partial

import kafka
import probes
import pytest
from brokers import await_value, until_successful
from kafka.admin import KafkaAdminClient, NewTopic
from membership import add_node, await_bootstrap, await_removed, cli

import wire
from checks import expect
from cluster import Cluster, Node, Partition, await_same_segments, eventually, topic_id
from daemon import settings_of

pytestmark = [
    pytest.mark.suite("cluster-mission"),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

Start = Callable[..., Cluster]
TOPIC = "orders"
ROUND_ROBIN = [[1, 2, 3], [2, 3, 1], [3, 1, 2]]
CONFIGS = {
    # Longer than any wait here: a paused node stays unfenced, and no failover can be due to an expired session.
    "broker.session.timeout.ms": "600000",
    "offsets.topic.num.partitions": "3",
}
REQUEST_TIMED_OUT, NOT_ENOUGH_REPLICAS = 7, 19
DESCRIBE_CONFIGS, TOPIC_RESOURCE = 32, 2
# The protobuf field numbers of the metadata commands.
COMMANDS = {4: "CreateTopic", 5: "AssignPartition", 6: "SetPartitionLeader", 7: "UpdateISR"}


@pytest.fixture
def start(new_cluster: Callable[..., Cluster]) -> Start:
    """A function that starts three nodes with HTTP ports, given broker configs."""

    def started(configs: dict[str, str] | None = None) -> Cluster:
        cluster = new_cluster(settings=settings_of(CONFIGS | (configs or {})))
        probes.enable(cluster.nodes)
        cluster.start()
        return cluster

    return started


def servers(cluster: Cluster) -> list[str]:
    return [node.bootstrap for node in cluster.running()]


def create(cluster: Cluster, partitions: int, configs: dict[str, str] | None = None, topic: str = TOPIC) -> None:
    """Create a topic with three replicas through kafka-python, and wait until all nodes know it."""
    with closing(KafkaAdminClient(bootstrap_servers=servers(cluster))) as admin:
        admin.create_topics([NewTopic(topic, partitions, 3, topic_configs=configs or {})])
    cluster.catch_up()


def write(cluster: Cluster, partitions: int, value: bytes, topic: str = TOPIC) -> None:
    """Write one record to each partition through kafka-python, with `acks=all`."""
    producer = kafka.KafkaProducer(bootstrap_servers=servers(cluster), acks="all", enable_idempotence=True)
    try:
        for future in [producer.send(topic, value, partition=index) for index in range(partitions)]:
            future.get(wire.TIMEOUT_S)
    finally:
        producer.close(timeout=wire.TIMEOUT_S)


def expect_values(cluster: Cluster, partitions: int, *values: bytes) -> None:
    """Check that kafka-python reads these values from each partition."""
    found: list[list[bytes]] = [[] for _ in range(partitions)]
    with closing(kafka.KafkaConsumer(bootstrap_servers=servers(cluster), auto_offset_reset="earliest")) as consumer:
        consumer.assign([kafka.TopicPartition(TOPIC, index) for index in range(partitions)])

        def poll() -> list[list[bytes]]:
            for partition, records in consumer.poll(timeout_ms=200).items():
                found[partition.partition] += [record.value for record in records]
            return found

        await_value("values by partition", poll, [list(values)] * partitions)


def produce(node: Node, topic: str, index: int, **fields: int) -> int:
    """Send one Produce request, by default with `acks=all`, and return the error code."""
    with node.connect(wire.TIMEOUT_S) as connection:
        return wire.produce(connection, topic, wire.batch(b"value").encode(), partition=index, **fields)[0]


def await_everywhere(nodes: list[Node], label: str, read: Callable[[Node], object], expected: object) -> None:
    for node in nodes:
        await_value(f"{label} on node {node.node_id}", partial(read, node), expected)


def partitions_of(node: Node, topic: str = TOPIC) -> list[Partition]:
    """Return a topic's partitions with sorted ISRs. This never creates the topic."""
    return [Partition(it.error, it.leader, it.replicas, sorted(it.isr)) for it in node.metadata().topics.get(topic, [])]


def await_round_robin(cluster: Cluster, topic: str = TOPIC) -> None:
    """Wait until all nodes report three partitions that are in sync and led by their first replicas."""
    expected = [Partition(0, replicas[0], replicas, [1, 2, 3]) for replicas in ROUND_ROBIN]
    await_everywhere(cluster.nodes, topic, lambda node: partitions_of(node, topic), expected)


def partition_metric(node: Node, name: str, index: int) -> float | None:
    return probes.metric(node, f'{name}{{topic="{TOPIC}",partition="{index}"}}')


def stored_proposal(node: Node) -> list[str]:
    """Return the commands of the entry in a node's metadata log that creates the topic."""
    log = b"".join(path.read_bytes() for path in sorted(node.data_dir.glob("raft/wal-*")))
    # An entry repeats field 3 (0x1a) for its commands. The first holds field 4 (0x22). Each has less than 128 bytes.
    first = re.search(rb"\x1a.\x22..{0,30}" + TOPIC.encode(), log, re.DOTALL)
    assert first, f"the metadata log of node {node.node_id} lacks the topic"
    at, commands = first.start(), []
    while log[at] == 0x1A:
        commands.append(COMMANDS.get(log[at + 2] >> 3, "another command"))
        at += 2 + log[at + 1]
    return commands


@pytest.mark.default(mission="M2")
def test_topic_is_assigned_by_three_commands_per_partition_in_one_proposal(start: Start) -> None:
    cluster = start()
    create(cluster, 9)
    expected = ["CreateTopic", *["AssignPartition", "SetPartitionLeader", "UpdateISR"] * 9]
    await_everywhere(cluster.nodes, "the proposal", stored_proposal, expected)


@pytest.mark.parametrize("configs", [{}, {"replication.factor": "5"}], ids=["default", "clamped"])
@pytest.mark.default(mission="M1 M3")
def test_producer_auto_creates_three_partitions_with_three_replicas(start: Start, configs: dict[str, str]) -> None:
    cluster = start(configs)
    write(cluster, 3, b"first")
    await_round_robin(cluster)
    expect_values(cluster, 3, b"first")
    # kafka-python sends Metadata first. Produce alone creates a topic too.
    produce(cluster.followers()[0], "unannounced", 0)
    await_round_robin(cluster, "unannounced")


def coordinators(node: Node) -> list[int]:
    """Return the coordinators of three groups, which are in different partitions of the offsets topic."""
    found = []
    with node.connect() as connection:
        for group in "abc":
            reader = connection.request(wire.FIND_COORDINATOR, 0, wire.string(group))
            expect("error of FindCoordinator", reader.i16(), 0)
            found.append(reader.i32())
    return found


def id_and_retention(node: Node) -> tuple[bytes, str | None]:
    """Return the topic's id and `retention.ms`. An admin client would choose the node itself."""
    resource = wire.i8(TOPIC_RESOURCE) + wire.string(TOPIC) + wire.array(wire.string("retention.ms"))
    with node.connect() as connection:
        reader = connection.request(DESCRIBE_CONFIGS, 1, wire.array(resource) + wire.i8(0))
        reader.i32(), reader.i32()
        expect("error of DescribeConfigs", reader.i16(), 0)
        reader.string(), reader.i8(), reader.string(), reader.i32(), reader.string()
        return topic_id(connection, TOPIC), reader.string()


@pytest.mark.default(mission="M6")
def test_topics_configs_and_coordinators_are_the_same_on_all_nodes_after_restarts(start: Start) -> None:
    cluster = start()
    create(cluster, 3, {"retention.ms": "987654321"})
    write(cluster, 3, b"kept")
    first = cluster.nodes[0]
    original_id, original_coordinators = id_and_retention(first)[0], until_successful(lambda: coordinators(first))
    expect("coordinators", sorted(original_coordinators), [1, 2, 3])

    def check() -> None:
        await_round_robin(cluster)
        await_everywhere(cluster.nodes, "id and config", id_and_retention, (original_id, "987654321"))
        await_everywhere(cluster.nodes, "coordinators", coordinators, original_coordinators)
        await_everywhere(cluster.nodes, "assignments", lambda it: it.log().count(f"Assigned partition {TOPIC}/"), 3)

    check()
    cluster.stop()
    cluster.start()
    check()
    for node in cluster.nodes:
        node.kill()
    cluster.start()
    check()
    expect_values(cluster, 3, b"kept")


@pytest.mark.default(mission="M8 M11")
def test_acks_all_waits_for_every_in_sync_replica_and_the_lag_is_a_metric(start: Start) -> None:
    cluster = start({"replica.lag.time.max.ms": "600000"})
    create(cluster, 3)
    write(cluster, 3, b"replicated")
    for index in range(3):
        expect("replicas with the record", sum(b"replicated" in it.segments(TOPIC, index) for it in cluster.nodes), 3)
    leader, slow = cluster.followers()
    index = leader.node_id - 1
    lag = partial(partition_metric, leader, "chronik_topic_partition_replica_lag", index)

    slow.pause()
    expect("error with acks=all", produce(leader, TOPIC, index, timeout_ms=1_000), REQUEST_TIMED_OUT)
    expect("error with acks=1", produce(leader, TOPIC, index, acks=1), 0)
    await_value("the lag", lag, 2)
    os.kill(slow.pid(), signal.SIGCONT)
    expect("error with acks=all", produce(leader, TOPIC, index, timeout_ms=60_000), 0)
    expect("the follower's log", slow.segments(TOPIC, index), leader.segments(TOPIC, index))
    await_value("the lag", lag, 0)


@pytest.mark.default(mission="M8")
def test_isr_follows_the_lag_and_min_insync_replicas_is_enforced(start: Start) -> None:
    cluster = start({"replica.lag.time.max.ms": "2000"})
    create(cluster, 3, {"min.insync.replicas": "2"})
    create(cluster, 3, {"min.insync.replicas": "3"}, "strict")
    leader, slow = cluster.followers()
    index, others = leader.node_id - 1, [node for node in cluster.nodes if node is not slow]

    def isrs(node: Node) -> list[list[int]]:
        return [partitions_of(node, topic)[index].isr for topic in (TOPIC, "strict")]

    slow.pause()
    for topic in (TOPIC, "strict"):
        await_value("error with acks=1", partial(produce, leader, topic, index, acks=1), 0)
    await_everywhere(others, "ISRs", isrs, [[node.node_id for node in others]] * 2)
    expect("unfenced nodes", leader.unfenced_nodes(), [1, 2, 3])
    await_value("error at the minimum", partial(produce, leader, TOPIC, index), 0)
    expect("error below the minimum", produce(leader, "strict", index), NOT_ENOUGH_REPLICAS)

    os.kill(slow.pid(), signal.SIGCONT)
    await_everywhere(cluster.nodes, "ISRs", isrs, [[1, 2, 3]] * 2)
    await_value("error with a full ISR", partial(produce, leader, "strict", index), 0)


def await_matching_metrics(cluster: Cluster) -> None:
    """Wait until the metrics of each partition's leader, and the nodes' shares, agree with the metadata."""

    def check() -> None:
        first = next(cluster.running())
        for index, it in enumerate(partitions_of(first)):
            names = [f"kafka_topic_partition_{name}" for name in ("leader", "replicas", "in_sync_replica")]
            found = [partition_metric(cluster.nodes[it.leader - 1], name, index) for name in names]
            expect(f"metrics of partition {index}", found, [it.leader, len(it.replicas), len(it.isr)])
        partitions = partitions_of(first) + first.metadata(["__meta"]).topics["__meta"]
        for node in (1, 2, 3):
            found = [probes.metric(first, f'chronik_node_{name}{{node="{node}"}}') for name in ("replicas", "leaders")]
            expect(f"metrics of node {node}", found, [len(partitions), sum(it.leader == node for it in partitions)])

    until_successful(check)


@pytest.mark.default(mission="M9 M11")
def test_dead_node_is_replaced_at_once_and_rejoins_as_the_metrics_show(start: Start) -> None:
    cluster = start({"min.insync.replicas": "2"})
    create(cluster, 3)
    write(cluster, 3, b"before")
    await_round_robin(cluster)
    await_matching_metrics(cluster)
    dead = cluster.leader()
    survivors = [node for node in cluster.nodes if node is not dead]
    ids = [node.node_id for node in survivors]

    def total(name: str) -> float:
        return sum(probes.metric(node, name) or 0 for node in survivors)

    counters = [f"kafka_server_replicamanager_isr{change}_total" for change in ("shrinks", "expands")]
    before = {name: total(name) for name in [*counters, "chronik_partition_elections_total"]}
    dead.kill()
    await_everywhere(
        survivors,
        "whether a survivor leads, and the ISR",
        lambda node: [(it.leader in ids, it.isr) for it in partitions_of(node)],
        [(True, ids)] * 3,
    )
    write(cluster, 3, b"during")
    expect_values(cluster, 3, b"before", b"during")
    await_matching_metrics(cluster)
    eventually("a survivor counts its election as controller", lambda: total("chronik_raft_elections_won_total"))

    dead.start()
    await_round_robin(cluster)
    for index in range(3):
        await_same_segments(cluster.nodes, TOPIC, index)
    await_matching_metrics(cluster)
    await_value("counters that have not risen", lambda: [name for name in before if total(name) <= before[name]], [])


def await_shares(nodes: list[Node], partitions: int) -> None:
    """Wait until exactly these nodes share the replicas and the leaderships evenly."""

    def check() -> None:
        found = partitions_of(nodes[0])
        expect("replica and ISR counts", [(len(it.replicas), len(it.isr)) for it in found], [(3, 3)] * partitions)
        for counts in (Counter(node for it in found for node in it.replicas), Counter(it.leader for it in found)):
            expect("nodes with a share", sorted(counts), [node.node_id for node in nodes])
            # The balancer also counts `__meta`.
            assert all(abs(count - counts.total() / len(nodes)) <= 1 for count in counts.values()), counts

    until_successful(check)


@pytest.mark.default(mission="M10", normal="scaling")
def test_joining_node_takes_its_share_and_leaving_node_hands_its_share_over(start: Start) -> None:
    # A new node gets its share after this time, instead of a minute.
    configs = {"cluster.replace.after.ms": "1000"}
    cluster = start(configs)
    await_bootstrap(cluster)
    create(cluster, 12)
    write(cluster, 12, b"three nodes")

    joining = add_node(cluster, 4)
    joining.settings |= settings_of(CONFIGS | configs)
    joining.start()
    await_shares(cluster.nodes, 12)
    write(cluster, 12, b"four nodes")

    leaving, *remaining = cluster.nodes
    cli(cluster, "node", "remove", str(leaving.node_id), "--yes", "--no-wait", "--timeout", "60s")
    await_removed(leaving)
    leaving.kill()
    await_shares(remaining, 12)
    for index in range(12):
        await_same_segments(remaining, TOPIC, index)
    expect_values(cluster, 12, b"three nodes", b"four nodes")
