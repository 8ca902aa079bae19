"""The ISR on real nodes: a lagging follower leaves and rejoins it, `acks=all` is rejected below `min.insync.replicas`,
and an eligible leader replica is elected when the whole ISR is lost (KIP-966).
"""

from __future__ import annotations

import contextlib
import re
import signal
import time
import urllib.request
from collections.abc import Iterable
from pathlib import Path

import kafka
import pytest
import verified_load
from host_cluster import KAFKA_PORT, HostCluster
from leader_tracking import parse_produce_response
from leader_tracking import produce_body as flexible_produce_body
from network import Network

import kafka_tools
import log_messages
import wire
from checks import expect
from cluster import Cluster, Node, await_leader, await_same_segments, create_topics, eventually

pytestmark = [
    pytest.mark.suite("cluster-in-sync", processes=4),
    pytest.mark.full,
    pytest.mark.needs("kafka", "network"),
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]

SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2"}
# Well below the default of 30 s, to keep the test short, and well above the fetch time on a busy machine.
LAG_MS_MAX = 8_000
# The seed has no effect: links are cut, not degraded at random.
SEED = 1
HTTP_PORT = 9644
# Time limit for an ISR change on a busy machine.
CHANGE_S = 90.0
COMMITTED_COUNT = 10
# Time limit for a start and the election that follows. Without the election the partition waits forever.
ELECTED_S = 90.0
# Time limit for a consumer to read everything, and how long it then checks that no more records arrive.
READ_S, NO_MORE_S = 180.0, 2.0
# How long to check that a node with missing records is not elected. That would happen at the controller's next check.
NOT_ELECTED_S = 2.0
NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT = 6, 7
NOT_ENOUGH_REPLICAS, NOT_ENOUGH_REPLICAS_AFTER_APPEND = 19, 20


def isr_of(node: Node, topic: str, index: int = 0) -> list[int]:
    """Return the ISR according to a node."""
    return sorted(node.metadata([topic]).topics[topic][index].isr)


def await_isr(nodes: list[Node], topic: str, index: int, wanted: list[int]) -> None:
    """Wait until each of these nodes reports this ISR."""
    for node in nodes:

        def is_reached(node: Node = node) -> bool:
            expect(f"ISR of {topic}-{index} by node {node.node_id}", isr_of(node, topic, index), sorted(wanted))
            return True

        eventually("the ISR changes", is_reached, CHANGE_S)


# --- a lagging follower


def await_unreached(node: Node, count: int) -> None:
    """Wait until the metric of the alert LeaderUnreached has this value."""

    def is_reached() -> bool:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(f"http://{node.host}:{HTTP_PORT}/metrics", timeout=30) as page:
            found = re.findall(r"^chronik_unreached_leaders (\d+)", page.read().decode(), re.MULTILINE)
        expect(f"unreached leaders of node {node.node_id}", found, [str(count)])
        return True

    eventually("the metric changes", is_reached, CHANGE_S)


@pytest.mark.privileged
def test_lagging_follower_leaves_the_isr_and_rejoins(binary: Path) -> None:
    """Only its fetches to the leader are blocked, so the follower is not fenced. It logs a warning."""
    topic, settings = "lagging", SETTINGS | {"CHRONIK_REPLICA_LAG_TIME_MAX_MS": str(LAG_MS_MAX)}
    settings |= {"CHRONIK_HTTP_BIND": "0.0.0.0", "CHRONIK_HTTP_PORT": str(HTTP_PORT)}
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network([1, 2, 3], SEED))
        cluster = stack.enter_context(HostCluster(binary, network, settings))
        verified_load.start_with_topic(cluster, topic)
        # The leader is also the controller, which still receives the follower's heartbeats.
        leader = cluster.leader()
        slow, other = cluster.followers()
        partitions = leader.metadata([topic]).topics[topic]
        index = next(at for at, found in enumerate(partitions) if found.leader == leader.node_id)
        elsewhere = next(at for at, found in enumerate(partitions) if found.leader == other.node_id)
        with verified_load.Load(cluster, topic) as load:
            load.wait_for_more()
            positions = {node: node.log_size() for node in cluster.nodes}
            network.cut_port(leader.node_id, KAFKA_PORT, network.address(slow.node_id))
            await_isr(cluster.nodes, topic, index, [leader.node_id, other.node_id])
            load.wait_for_more()
            for node in cluster.nodes:
                expect(f"brokers according to node {node.node_id}", sorted(node.metadata([]).brokers), [1, 2, 3])
                expect(
                    f"ISR of another leader's partition on node {node.node_id}",
                    isr_of(node, topic, elsewhere),
                    [1, 2, 3],
                )
            copies = [len(node.segments(topic, index)) for node in (slow, leader)]
            expect("it lacks records", copies[0] < copies[1], True)
            await_unreached(slow, 1)
            warning = rf" WARN Records of broker {leader.node_id} have not been replicated to this node for \d+ s: "
            warning += rf".*{leader.host}:{KAFKA_PORT}.*CHRONIK_CLUSTER_PEERS"
            eventually("the follower logs a warning with the address", lambda: re.search(warning, slow.log()))
            network.heal()
            verified_load.all_in_sync(cluster, topic)
            await_unreached(slow, 0)
            load.check()
        logs = "".join(node.log_since(position) for node, position in positions.items())
        for what in ("fallen behind", "caught up"):
            lines = [line for line in logs.splitlines() if f"ISR of {topic}-{index} is now" in line and what in line]
            expect(f"log lines with {what!r}", len(lines), 1)
        expect("a broker was fenced", log_messages.FENCING_BROKER in logs, False)
        verified_load.await_equal_replicas(cluster, topic)


# --- fewer replicas than min.insync.replicas


class ReplicaSet:
    """Three replicas on five nodes, so that the metadata quorum survives the loss of two replicas."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self.cluster, self.topic = cluster, topic
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("CreateTopics", create_topics(connection, {topic: (1, 3)})[topic][0], 0)
        found = cluster.nodes[0].metadata([topic]).topics[topic][0]
        by_id = {node.node_id: node for node in cluster.nodes}
        self.leader = by_id[found.leader]
        self.followers = [by_id[node] for node in found.replicas if node != found.leader]
        self.others = [node for node in cluster.nodes if node is not self.leader and node not in self.followers]
        await_isr(cluster.nodes, topic, 0, found.replicas)
        for number in range(COMMITTED_COUNT):
            expect("written while all are in sync", self.write(acks=-1), (0, number))

    def write(
        self, version: int = 7, timeout_ms: int = 10_000, value: bytes = b"value", **settings: int
    ) -> tuple[int, int]:
        """Produce one record to the leader, and return the error code and the offset."""
        with self.leader.connect() as connection:
            records = wire.batch(value).encode()
            return wire.produce(connection, self.topic, records, version, timeout_ms=timeout_ms, **settings)

    def read(self) -> tuple[int, int, bool]:
        """Fetch, and return the error code, the high watermark, and whether there are records."""
        with self.leader.connect() as connection:
            code, high_watermark, records = wire.fetch(connection, self.topic)
        return code, high_watermark, len(records) > 0

    def await_sole_isr_member(self) -> None:
        """Wait until the leader and the nodes without a replica report the leader as the only ISR member."""
        await_isr([self.leader, *self.others], self.topic, 0, [self.leader.node_id])

    def assert_acks_all_is_rejected(self) -> None:
        """Check that every Produce version with `acks=all` fails with NOT_ENOUGH_REPLICAS."""
        for version in (3, 5, 7, 8):
            expect(f"acks=all, version {version}", self.write(version)[0], NOT_ENOUGH_REPLICAS)
        with self.leader.connect() as connection:
            body = flexible_produce_body(self.topic, 0, 10_000, wire.batch(b"value").encode())
            response = parse_produce_response(connection.request(wire.PRODUCE, 10, body))
        expect("acks=all, version 10", response.code, NOT_ENOUGH_REPLICAS)

    def consume(self, count: int) -> list[tuple[int, bytes]]:
        """Consume from the running nodes, and return the offsets and values of `count` records, or more if there are
        any.
        """
        consumer = kafka.KafkaConsumer(
            bootstrap_servers=[node.bootstrap for node in self.cluster.running()], **verified_load.CONSUMER
        )
        partition = kafka.TopicPartition(self.topic, 0)
        consumer.assign([partition])
        consumer.seek(partition, 0)
        found: list[tuple[int, bytes]] = []
        end = time.monotonic() + READ_S
        while time.monotonic() < end:
            was_short = len(found) < count
            # Poll briefly: only the call's timeout limits how long the client waits for its own thread.
            polled = consumer.poll(int(NO_MORE_S * 1000))
            found += [(message.offset, message.value) for part in polled.values() for message in part]
            if was_short and len(found) >= count:
                end = time.monotonic() + NO_MORE_S
        consumer.close()
        return found

    def assert_consumer_reads(self, count: int) -> None:
        """Check that a consumer receives exactly the committed records."""
        offsets = [offset for offset, _ in self.consume(count)]
        expect("records that a consumer gets", offsets, list(range(count)))


def test_isr_below_the_minimum_rejects_only_acks_all(binary: Path) -> None:
    with Cluster(binary, ids=[1, 2, 3, 4, 5], settings=SETTINGS) as cluster:
        replica_set = ReplicaSet(cluster, "few")
        for victim in replica_set.followers:
            victim.kill()
        replica_set.await_sole_isr_member()
        replica_set.assert_acks_all_is_rejected()
        with replica_set.leader.connect() as connection:
            body = wire.produce_body("few", wire.batch(b"value").encode(), acks=0)
            connection.send(wire.PRODUCE, 7, body)
            # Same connection, so this follows the request without a response. Rejected records have no offsets.
            accepted = wire.produce(connection, "few", wire.batch(b"value").encode(), acks=1)
        expect("acks=0 and acks=1 are accepted", accepted, (0, COMMITTED_COUNT + 1))
        # KIP-966: below the minimum nothing is committed, regardless of `acks`.
        expect("committed records are readable", replica_set.read(), (0, COMMITTED_COUNT, True))
        replica_set.assert_consumer_reads(COMMITTED_COUNT)
        back = replica_set.followers[0]
        back.spawn()
        back.wait_until_ready()
        await_isr([replica_set.leader, *replica_set.others, back], "few", 0, [replica_set.leader.node_id, back.node_id])
        expect("writes resume with two replicas", replica_set.write(), (0, COMMITTED_COUNT + 2))
        expect("all records are committed", replica_set.read(), (0, COMMITTED_COUNT + 3, True))
        replica_set.assert_consumer_reads(COMMITTED_COUNT + 3)


def test_pending_produce_is_not_acknowledged_if_the_isr_shrinks_below_the_minimum(binary: Path) -> None:
    with Cluster(binary, ids=[1, 2, 3, 4, 5], settings=SETTINGS) as cluster:
        replica_set = ReplicaSet(cluster, "waiting")
        try:
            for paused in replica_set.followers:
                paused.pause()
            began = time.monotonic()
            code, _ = replica_set.write(timeout_ms=6_000)
            print(f"# error {code} after {time.monotonic() - began:.1f} s", flush=True)
            if code == NOT_LEADER_OR_FOLLOWER:
                # A paused node was the controller and its successor was late, so the leader lost its quorum lease (ADR
                # 13).
                replica_set.await_sole_isr_member()
                eventually(
                    "the leader has its quorum lease again", lambda: replica_set.write()[0] == NOT_ENOUGH_REPLICAS
                )
            else:
                # The record is not committed, so Kafka also returns a timeout, or error 20 if it has just been
                # committed.
                expect(
                    f"error {code} is an expected one",
                    code in (REQUEST_TIMED_OUT, NOT_ENOUGH_REPLICAS_AFTER_APPEND),
                    True,
                )
                expect(
                    "the ISR at the time of the response",
                    isr_of(replica_set.leader, "waiting"),
                    [replica_set.leader.node_id],
                )
            replica_set.assert_acks_all_is_rejected()
            expect("committed records are readable", replica_set.read(), (0, COMMITTED_COUNT, True))
        finally:
            for paused in replica_set.followers:
                paused.process.send_signal(signal.SIGCONT)  # type: ignore[union-attr]
        replicas = [replica_set.leader.node_id, *(node.node_id for node in replica_set.followers)]
        await_isr(cluster.nodes, "waiting", 0, replicas)
        # The pending record was appended and is now committed: a producer that retries it must be idempotent.
        expect("writes resume", replica_set.write(), (0, COMMITTED_COUNT + 1))
        replica_set.assert_consumer_reads(COMMITTED_COUNT + 2)


# --- eligible leaders (KIP-966)


def await_described(nodes: Iterable[Node], topic: str, leader: int, isr: list[int], elr: list[int]) -> None:
    """Wait until each of these nodes reports this leader, ISR and ELR."""
    for node in nodes:

        def is_reached(node: Node = node) -> bool:
            response = node.describe(topic)[0]
            found = (response.leader, sorted(response.isr), sorted(response.elr), response.last_known_elr)
            expect(f"leader, ISR, ELR and last known ELR by node {node.node_id}", found, (leader, isr, elr, []))
            return True

        eventually(f"{topic} has the expected state", is_reached, CHANGE_S)


def shrink_isr_to_leader(replica_set: ReplicaSet) -> list[tuple[int, bytes]]:
    """Kill the followers one after the other, writing in between. Return the acknowledged records."""
    (early, eligible), leader = replica_set.followers, replica_set.leader.node_id
    early.kill()
    # Two replicas meet the minimum, so the high watermark advances and the killed follower is not eligible.
    await_described(replica_set.cluster.running(), replica_set.topic, leader, sorted([leader, eligible.node_id]), [])
    acknowledged = [(number, b"value") for number in range(COMMITTED_COUNT)]
    for number in range(COMMITTED_COUNT, 2 * COMMITTED_COUNT):
        value = f"without the first, {number}".encode()
        expect("written while two are in sync", replica_set.write(value=value), (0, number))
        acknowledged.append((number, value))
    eligible.kill()
    await_described(replica_set.cluster.running(), replica_set.topic, leader, [leader], [eligible.node_id])
    return acknowledged


def assert_stays_leaderless(replica_set: ReplicaSet) -> None:
    """Check for a while that no node reports a leader."""
    end = time.monotonic() + NOT_ELECTED_S
    while time.monotonic() < end:
        for node in replica_set.cluster.running():
            expect(f"the leader by node {node.node_id}", node.describe(replica_set.topic)[0].leader, -1)
        time.sleep(0.1)


def start_and_await_election(replica_set: ReplicaSet, node: Node) -> None:
    """Start a node, and wait until all nodes report it as the leader."""
    began = time.monotonic()
    node.spawn()
    for other in replica_set.cluster.running():

        def reports_leader(other: Node = other) -> bool:
            return other.describe(replica_set.topic)[0].leader == node.node_id

        what = f"node {other.node_id} reports node {node.node_id} as the leader"
        eventually(what, reports_leader, began + ELECTED_S - time.monotonic())
    print(f"# elected {time.monotonic() - began:.1f} s after its start", flush=True)
    replica_set.leader = node


def await_converged(replica_set: ReplicaSet, replicas: list[Node], acknowledged: list[tuple[int, bytes]]) -> None:
    """Wait until all replicas are in sync and equal, and a consumer gets exactly the acknowledged records."""
    await_isr(replica_set.cluster.nodes, replica_set.topic, 0, [node.node_id for node in replicas])
    await_same_segments(replicas, replica_set.topic, 0)

    def is_committed() -> bool:
        replica_set.leader = await_leader(replica_set.cluster, replica_set.leader, replica_set.topic, 0)
        expect("error, high watermark, and whether there are records", replica_set.read(), (0, len(acknowledged), True))
        return True

    eventually("the leader serves all records", is_committed)
    found = replica_set.consume(len(acknowledged))
    expect("consumed records", found, acknowledged)


def test_eligible_replica_is_elected_with_all_acknowledged_records(binary: Path, kafka_libs: Path) -> None:
    """The last leader stays offline, and its followers return."""
    topic = "eligible"
    with Cluster(binary, ids=[1, 2, 3, 4, 5], settings=SETTINGS) as cluster:
        replica_set = ReplicaSet(cluster, topic)
        last, (early, eligible) = replica_set.leader, replica_set.followers
        acknowledged = shrink_isr_to_leader(replica_set)
        arguments = ["--describe", "--topic", topic]
        response = kafka_tools.run(kafka_libs, kafka_tools.TOPICS, replica_set.others[0].bootstrap, *arguments)
        rows = re.findall(r"Leader: (\S+)\s.*Isr: (\S*)\s+Elr: (\S*)\s+LastKnownElr: (\S*)", response)
        wanted = [(str(last.node_id), str(last.node_id), str(eligible.node_id), "")]
        expect(f"leader, ISR, ELR and last known ELR by kafka-topics, {response!r}", rows, wanted)
        expect("acks=1 is accepted", replica_set.write(value=b"never committed", acks=1), (0, len(acknowledged)))
        expect("the record is not committed", replica_set.read()[:2], (0, len(acknowledged)))
        last.kill()
        # Three of the five nodes are online again, and the only replica among them lacks records.
        early.spawn()
        early.wait_until_ready()
        await_described(cluster.running(), topic, -1, [last.node_id], [eligible.node_id])
        assert_stays_leaderless(replica_set)
        start_and_await_election(replica_set, eligible)
        await_described(cluster.running(), topic, eligible.node_id, sorted([early.node_id, eligible.node_id]), [])
        expect("offset of the next record", replica_set.write(value=b"next"), (0, len(acknowledged)))
        acknowledged.append((len(acknowledged), b"next"))
        found = replica_set.consume(len(acknowledged))
        expect("consumed records", found, acknowledged)
        line = re.compile(rf"Leader of {topic}-0 is now {eligible.node_id} \(leader epoch \d+\): (.+)")
        eventually("the election is logged", lambda: any(line.search(node.log()) for node in cluster.nodes))
        logged = "".join(node.log() for node in cluster.nodes)
        lines = line.findall(logged)
        print(f"# logged causes: {lines}", flush=True)
        expect("log lines of the election", len(lines), 1)
        expect("an unclean election is logged", log_messages.UNCLEAN_ELECTION in logged, False)
        last.spawn()
        last.wait_until_ready()
        await_converged(replica_set, [last, early, eligible], acknowledged)


def test_replica_that_may_have_lost_records_is_no_longer_eligible(binary: Path) -> None:
    """The eligible replica loses power, so the partition waits for the last leader, which was only killed."""
    topic = "lossy"
    with Cluster(binary, ids=[1, 2, 3, 4, 5], settings=SETTINGS) as cluster:
        replica_set = ReplicaSet(cluster, topic)
        last, (early, eligible) = replica_set.leader, replica_set.followers
        acknowledged = shrink_isr_to_leader(replica_set)
        last.kill()
        verified_load.lose_power(eligible, topic)
        for node in (eligible, early):
            node.spawn()
        cluster.wait_until_ready()
        await_described(cluster.running(), topic, -1, [last.node_id], [])
        assert_stays_leaderless(replica_set)
        start_and_await_election(replica_set, last)
        await_converged(replica_set, [last, early, eligible], acknowledged)
