"""Kafka's command-line tools against a cluster with offline nodes. Every running node must give the correct result."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest

import kafka_tools
import prerequisites
import wire
from checks import expect
from cluster import Cluster, Node, await_same_segments, create_topics, eventually
from kafka_tools import CONFIGS, DELETE_RECORDS, GET_OFFSETS, LEADER_ELECTION, REASSIGN, TOPICS

pytestmark = [
    pytest.mark.suite("cluster-tools", processes=4),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.chronik_only,
]

SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2"}
TOPIC = "orders"
PARTITIONS = 3
NOT_ENOUGH_REPLICAS = 19
FILTERS = ("under-replicated", "unavailable", "under-min-isr", "at-min-isr")
THROTTLES = {f"{side}.replication.throttled.{what}" for side in ("leader", "follower") for what in ("rate", "replicas")}


def tool(node: Node, main: str, *arguments: str, code: int = 0) -> str:
    """Run one of Kafka's tools against one node."""
    return kafka_tools.run(prerequisites.kafka_libs(), main, node.bootstrap, *arguments, code=code)


def described(node: Node, which: str, topic: str = TOPIC) -> list[int]:
    """Return the partitions of a topic that `kafka-topics` lists with a filter."""
    output = tool(node, TOPICS, "--describe", "--topic", topic, f"--{which}-partitions")
    return sorted(int(found) for found in re.findall(rf"Topic: {topic}\s+Partition: (\d+)", output))


def create_topic(node: Node, topic: str, factor: int, *configs: str, partitions: int = PARTITIONS) -> None:
    """Create a topic with config overrides."""
    arguments = ["--partitions", str(partitions), "--replication-factor", str(factor)]
    for config in configs:
        arguments += ["--config", config]
    tool(node, TOPICS, "--create", "--topic", topic, *arguments)


def leaders(node: Node, topic: str = TOPIC) -> list[int]:
    """Return the leader of each partition according to a node."""
    return [partition.leader for partition in node.metadata([topic]).topics[topic]]


def in_sync(node: Node) -> list[int]:
    """Return the ISR size of each partition according to a node."""
    return [len(partition.isr) for partition in node.metadata([TOPIC]).topics[TOPIC]]


def await_in_sync(node: Node, count: int) -> None:
    """Wait until a node reports this ISR size for each partition."""
    eventually(f"node {node.node_id} sees {count} in sync", lambda: in_sync(node) == [count] * PARTITIONS)


def test_every_node_reports_under_replicated_partitions(binary: Path) -> None:
    everything, nothing = list(range(PARTITIONS)), list[int]()
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        one, two, three = cluster.nodes
        with one.connect() as connection:
            expect("CreateTopics", create_topics(connection, {TOPIC: (PARTITIONS, 3)})[TOPIC][0], 0)

        def check(what: str, expected: dict[str, list[int]]) -> None:
            cluster.catch_up()
            for node in cluster.running():
                found = {which: described(node, which) for which in FILTERS}
                expect(
                    f"{what}, at node {node.node_id}", found, {which: expected.get(which, nothing) for which in FILTERS}
                )

        check("with all three", {})
        three.kill()
        for node in (one, two):
            await_in_sync(node, 2)
        check("without one", {"under-replicated": everything, "at-min-isr": everything})
        three.spawn()
        three.wait_until_ready()
        for node in cluster.nodes:
            await_in_sync(node, 3)
        check("with all three again", {})


def led_by(node: Node, topic: str, wanted: list[int]) -> Callable[[], bool]:
    """Return a check that a node reports these leaders."""
    return lambda: leaders(node, topic) == wanted


def leaderless(node: Node, topic: str, index: int) -> Callable[[], bool]:
    """Return a check that a node reports no leader for a partition."""
    return led_at(node, topic, index, -1)


def led_at(node: Node, topic: str, index: int, wanted: int) -> Callable[[], bool]:
    """Return a check that a node reports this leader for a partition."""
    return lambda: leaders(node, topic)[index] == wanted


def assert_unclean_election_is_logged(nodes: list[Node], topic: str, index: int, leader: int) -> None:
    """Check that an election is logged once, with a warning that records may be lost."""
    words = f"Leader of {topic}-{index} is now {leader}"
    eventually("the election is logged", lambda: any(words in node.log() for node in nodes))
    lines = [line for node in nodes for line in node.log().splitlines() if words in line]
    expect("log lines of the election", len(lines), 1)
    expect("the line names the cause", "unclean election, records may be lost" in lines[0], True)


def test_every_node_reports_unavailable_and_under_min_isr_partitions(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        one, two, three = cluster.nodes
        create_topic(one, "alone", 1, "min.insync.replicas=1")
        create_topic(one, "paired", 2)
        # Replicas are [1], [2], [3] and [1, 2], [2, 3], [3, 1].
        three.kill()
        for node in (one, two):
            eventually(f"node {node.node_id} sees no leader", led_by(node, "alone", [1, 2, -1]))
            eventually(f"node {node.node_id} sees leaders", led_by(node, "paired", [1, 2, 1]))
        # Kafka's tools send requests to any node, not only to the bootstrap server.
        for node in (one, two):
            for topic, expected in (
                # Kafka's tool counts a leaderless partition as under its minimum ISR.
                ("alone", {"unavailable": [2], "under-min-isr": [2], "at-min-isr": [0, 1, 2]}),
                ("paired", {"under-replicated": [1, 2], "under-min-isr": [1, 2], "at-min-isr": [0]}),
            ):
                found = {which: described(node, which, topic) for which in FILTERS}
                wanted = {which: expected.get(which, []) for which in FILTERS}
                expect(f"{topic} without node 3, at node {node.node_id}", found, wanted)


@pytest.mark.failure_detection
def test_operator_can_force_an_unclean_election(binary: Path) -> None:
    """A replica outside the ISR and the ELR leads only after an explicit unclean election."""
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        one, two, three = cluster.nodes
        create_topic(one, "risky", 2, "min.insync.replicas=1", partitions=2 * PARTITIONS)
        # Partitions 1 and 4 are on nodes 2 and 3; node 2 alone is in sync when it dies.
        three.kill()
        eventually("node 3 leaves the ISR", lambda: len(two.metadata(["risky"]).topics["risky"][1].isr) == 1)
        two.kill()
        three.spawn()
        eventually("the partition has no leader", lambda: leaders(one, "risky")[1] == -1)
        three.wait_until_ready()
        # Node 1 was alone, and reports no leader for its own partitions until it has its quorum lease again.
        cluster.catch_up()
        for node in (one, three):
            for index in (1, 4):
                eventually("it waits for node 2", leaderless(node, "risky", index))
        for node in (one, three):
            expect(f"unavailable, at node {node.node_id}", described(node, "unavailable", "risky"), [1, 4])
        arguments = ["--topic", "risky", "--partition", "1"]
        output = tool(one, LEADER_ELECTION, "--election-type", "preferred", *arguments, code=1)
        expect("the preferred election fails", "PreferredLeaderNotAvailableException" in output, True)
        # One of the two is the controller, and the other is not.
        tool(three, LEADER_ELECTION, "--election-type", "unclean", *arguments)
        expect("leader of the other partition", leaders(three, "risky")[4], -1)
        tool(one, LEADER_ELECTION, "--election-type", "unclean", "--topic", "risky", "--partition", "4")
        for node in (one, three):
            for index in (1, 4):
                # The tool gets its response once that node has applied the change; the other may be a moment behind.
                eventually(f"node 3 leads, at node {node.node_id}", led_at(node, "risky", index, 3))
        for node in (one, three):
            expect("unavailable partitions", described(node, "unavailable", "risky"), [])
        for index in (1, 4):
            assert_unclean_election_is_logged([one, three], "risky", index, 3)
        two.spawn()
        two.wait_until_ready()
        eventually("node 2 is in sync again", lambda: len(one.metadata(["risky"]).topics["risky"][1].isr) == 2)


def produce(node: Node, topic: str, index: int = 0, acks: int = -1) -> tuple[int, int]:
    """Write one record, and return the error code and the offset."""
    with node.connect() as connection:
        return wire.produce(connection, topic, wire.batch(b"value").encode(), partition=index, acks=acks)


def high_watermark(node: Node, topic: str, index: int = 0) -> int:
    """Return the high watermark of a partition at its leader."""
    with node.connect() as connection:
        code, offset, _ = wire.fetch(connection, topic, index)
    expect("fetched", code, 0)
    return offset


def isr_is(node: Node, topic: str, index: int, wanted: list[int]) -> Callable[[], bool]:
    """Return a check that a node reports this ISR."""
    return lambda: sorted(node.metadata([topic]).topics[topic][index].isr) == wanted


@pytest.mark.failure_detection
def test_enabling_unclean_elections_elects_an_out_of_sync_replica(binary: Path) -> None:
    allow = ["--alter", "--add-config", "unclean.leader.election.enable=true"]
    topics, index = ("risky", "daring"), 1
    with Cluster(binary, settings={"CHRONIK_MIN_INSYNC_REPLICAS": "1"}) as cluster:
        cluster.start()
        one, two, three = cluster.nodes
        with one.connect() as connection:
            created = create_topics(connection, dict.fromkeys(topics, (PARTITIONS, 2)))
        expect("CreateTopics", [code for code, _ in created.values()], [0, 0])
        for topic in topics:
            # On nodes 2 and 3.
            eventually("node 2 leads", led_at(two, topic, index, 2))
            eventually("written to both", lambda topic=topic: produce(two, topic, index) == (0, 0))  # type: ignore[misc]
        three.kill()
        for topic in topics:
            eventually("node 3 leaves the ISR", isr_is(two, topic, index, [2]))
            cluster.catch_up()
            expect("written to node 2 alone", produce(two, topic, index), (0, 1))
        two.kill()
        three.spawn()
        three.wait_until_ready()

        def check(wanted: dict[str, int]) -> None:
            for node in (one, three):
                for topic, leader in wanted.items():
                    what = f"node {node.node_id} sees {topic} led by {leader}"
                    eventually(what, led_at(node, topic, index, leader))

        check({"risky": -1, "daring": -1})
        tool(one, CONFIGS, *allow, "--entity-type", "topics", "--entity-name", "risky")
        check({"risky": 3, "daring": -1})
        tool(three, CONFIGS, *allow, "--entity-type", "brokers", "--entity-default")
        check({"risky": 3, "daring": 3})
        for topic in topics:
            assert_unclean_election_is_logged([one, three], topic, index, 3)
            eventually("the next record", lambda topic=topic: produce(three, topic, index)[0] == 0)  # type: ignore[misc]
            expect("the high watermark after overwriting the lost record", high_watermark(three, topic, index), 2)
        two.spawn()
        two.wait_until_ready()
        for topic in topics:
            eventually("node 2 is in sync again", isr_is(one, topic, index, [2, 3]))
            await_same_segments([two, three], topic, index)


def test_changed_min_insync_replicas_takes_effect_immediately(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        one, two, three = cluster.nodes
        with one.connect() as connection:
            # Partition 0 is on nodes 1 and 2, partition 1 on 2 and 3.
            expect("CreateTopics", create_topics(connection, {TOPIC: (PARTITIONS, 2)})[TOPIC][0], 0)
        eventually("written to both", lambda: produce(one, TOPIC) == (0, 0))
        two.kill()

        def check(what: str, elr: list[int]) -> None:
            for node in (one, three):

                def is_reached(node: Node = node) -> bool:
                    state = node.describe(TOPIC)[0]
                    expect(what, (state.leader, state.isr, state.elr), (1, [1], elr))
                    return True

                eventually(f"node {node.node_id} reports the leader as the only ISR member", is_reached)

        def change(node: Node, minimum: int) -> None:
            arguments = ["--alter", "--add-config", f"min.insync.replicas={minimum}"]
            tool(node, CONFIGS, *arguments, "--entity-type", "topics", "--entity-name", TOPIC)

        check("with a minimum of two", [2])
        expect("acks=all is refused", produce(one, TOPIC)[0], NOT_ENOUGH_REPLICAS)
        expect("acks=1 is accepted", produce(one, TOPIC, acks=1), (0, 1))
        expect("the record is not committed", high_watermark(one, TOPIC), 1)
        change(three, 1)
        eventually("acks=all is accepted", lambda: produce(one, TOPIC) == (0, 2))
        expect("all records are committed", high_watermark(one, TOPIC), 3)
        check("with a minimum of one", [])
        expect("at their minimum", described(three, "at-min-isr"), [0, 1])
        change(one, 2)
        eventually("acks=all is refused again", lambda: produce(one, TOPIC)[0] == NOT_ENOUGH_REPLICAS)
        end = high_watermark(one, TOPIC)
        expect("acks=1 is accepted", produce(one, TOPIC, acks=1), (0, end))
        expect("the record is not committed", high_watermark(one, TOPIC), end)
        two.spawn()
        two.wait_until_ready()
        eventually("acks=all is accepted with two", lambda: produce(one, TOPIC) == (0, end + 1))
        expect("all records are committed", high_watermark(one, TOPIC), end + 2)


def test_operator_can_elect_preferred_leaders(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("CreateTopics", create_topics(connection, {TOPIC: (PARTITIONS, 3)})[TOPIC][0], 0)
        cluster.catch_up()
        last = cluster.nodes[2]
        expect("preferred", leaders(last), [1, 2, 3])
        output = tool(last, LEADER_ELECTION, "--election-type", "preferred", "--topic", TOPIC, "--partition", "0")
        expect("nothing to do", "Valid replica already elected for partitions" in output, True)
        for number, node in enumerate(cluster.nodes):
            victim = cluster.nodes[(number + 1) % 3]
            victim.stop()
            # Two nodes have committed the handover; the third may apply it a moment later.
            eventually("the node leads no partition", lambda: victim.node_id not in leaders(node))  # noqa: B023
            victim.spawn()
            victim.wait_until_ready()
            await_in_sync(node, 3)
            path = cluster.directory / "elect.json"
            partitions = [{"topic": TOPIC, "partition": index} for index in range(PARTITIONS)]
            path.write_text(json.dumps({"partitions": partitions}))
            tool(node, LEADER_ELECTION, "--election-type", "preferred", "--path-to-json-file", str(path))
            cluster.catch_up()
            expect("leaders after the election", leaders(node), [1, 2, 3])
        tool(cluster.nodes[0], LEADER_ELECTION, "--election-type", "preferred", "--all-topic-partitions")
        output = tool(last, LEADER_ELECTION, "--election-type", "unclean", "--topic", TOPIC, "--partition", "1")
        expect("the partition already has a leader", "Valid replica already elected for partitions" in output, True)
        output = tool(
            last,
            LEADER_ELECTION,
            "--election-type",
            "preferred",
            "--topic",
            "missing",
            "--partition",
            "0",
            code=1,
        )
        expect("no such topic", "UnknownTopicOrPartitionException" in output, True)


def test_records_are_deleted_on_every_replica(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            expect("CreateTopics", create_topics(connection, {TOPIC: (PARTITIONS, 3)})[TOPIC][0], 0)
        leader = cluster.nodes[0]
        with leader.connect() as connection:
            for _ in range(10):
                expect("written", wire.produce(connection, TOPIC, wire.batch(b"value").encode())[0], 0)
        path = cluster.directory / "delete.json"
        wanted = {"partitions": [{"topic": TOPIC, "partition": 0, "offset": 7}], "version": 1}
        path.write_text(json.dumps(wanted))
        output = tool(leader, DELETE_RECORDS, "--offset-json-file", str(path))
        expect("deleted", f"partition: {TOPIC}-0\tlow_watermark: 7" in output, True)
        leader.stop()
        output = tool(cluster.nodes[1], GET_OFFSETS, "--topic", TOPIC, "--partitions", "0", "--time", "earliest")
        expect("the next leader's log starts there", output.strip(), f"{TOPIC}:0:7")


def assignment(topic: str, replicas: list[list[int]]) -> str:
    """Return the JSON input of `kafka-reassign-partitions`."""
    partitions = [{"topic": topic, "partition": index, "replicas": nodes} for index, nodes in enumerate(replicas)]
    return json.dumps({"version": 1, "partitions": partitions})


def replicas(node: Node, topic: str) -> list[list[int]]:
    """Return the replicas of each partition according to a node, preferred leader first."""
    return [partition.replicas for partition in node.metadata([topic]).topics[topic]]


def run_reassign_tool(node: Node, verb: str, path: Path, *more: str, code: int = 0) -> str:
    """Run kafka-reassign-partitions with a plan."""
    return tool(node, REASSIGN, verb, "--reassignment-json-file", str(path), *more, code=code)


def throttles(node: Node, topic: str) -> set[str]:
    """Return the names of the throttles that are set on a topic or on any broker."""
    output = tool(node, CONFIGS, "--describe", "--entity-type", "topics", "--entity-name", topic)
    output += tool(node, CONFIGS, "--describe", "--entity-type", "brokers")
    return {name for name in THROTTLES if name in output}


def check_additional_reassignment_and_throttle_removal(cluster: Cluster, topic: str) -> None:
    """The topic is on [1, 2], [2, 3] and [3, 1], and its first partition is too large to replicate at 1 kB/s."""
    one, two, three = cluster.nodes
    plan, both = cluster.directory / "throttled.json", [[1, 3], [2, 1]]
    plan.write_text(assignment(topic, both[:1]))
    run_reassign_tool(one, "--execute", plan, "--throttle", "1000")
    cluster.catch_up()
    plan.write_text(assignment(topic, both))
    output = run_reassign_tool(two, "--execute", plan, code=1)
    expect(f"output: {output}", "there is an existing partition assignment" in output, True)
    run_reassign_tool(two, "--execute", plan, "--additional", "--throttle", "50000000")
    eventually("both have moved", lambda: replicas(one, topic)[:2] == both)
    cluster.catch_up()
    expect("throttles outlast the move", throttles(one, topic), THROTTLES)
    run_reassign_tool(three, "--verify", plan)
    cluster.catch_up()
    expect("throttles after --verify", throttles(one, topic), set())


def test_reassignments_can_be_executed_rolled_back_and_cancelled(binary: Path) -> None:
    topic, before, after = "moved", [[1, 2], [2, 3], [3, 1]], [[3, 1], [2, 1], [2, 3]]
    with Cluster(binary, settings={"CHRONIK_MIN_INSYNC_REPLICAS": "1"}) as cluster:
        cluster.start()
        one, two, three = cluster.nodes
        create_topic(one, topic, 2)
        expect("the initial assignment", replicas(one, topic), before)
        for index in range(PARTITIONS):
            leader = cluster.nodes[index]
            eventually("the preferred replica leads", led_at(leader, topic, index, leader.node_id))
            for offset in range(5):
                expect("written", produce(leader, topic, index, acks=1), (0, offset))
        plan, rollback, topics = (cluster.directory / f"{name}.json" for name in ("plan", "rollback", "topics"))
        topics.write_text(json.dumps({"version": 1, "topics": [{"topic": topic}]}))
        plan.write_text(assignment(topic, after))

        def await_assignment(wanted: list[list[int]], path: Path) -> None:
            for node in cluster.nodes:
                eventually(
                    f"node {node.node_id} sees it moved",
                    lambda node=node: replicas(node, topic) == wanted,  # type: ignore[misc]
                )
            output = run_reassign_tool(three, "--verify", path)
            for index in range(PARTITIONS):
                expect(f"output: {output}", f"Reassignment of partition {topic}-{index} is completed." in output, True)
            for index, nodes in enumerate(wanted):
                holders = [node for node in cluster.nodes if node.node_id in nodes]
                others = [node for node in cluster.nodes if node.node_id not in nodes]
                await_same_segments(holders, topic, index)
                (gone,) = [node.data_dir / f"{topic}-{index}" for node in others]
                eventually("the former replica deletes its log", lambda: not gone.exists())  # noqa: B023

                def has_all(index: int = index) -> bool:
                    # The new preferred replica may be elected at any time.
                    return high_watermark(cluster.nodes[leaders(one, topic)[index] - 1], topic, index) == 5

                eventually("all records are there", has_all)

        proposed = tool(
            two, REASSIGN, "--generate", "--topics-to-move-json-file", str(topics), "--broker-list", "1,2,3"
        )
        expect("a plan is generated", "Proposed partition reassignment configuration" in proposed, True)
        output = run_reassign_tool(two, "--execute", plan)
        expect(
            "the reassignment starts",
            "Successfully started partition reassignments for moved-0,moved-1,moved-2" in output,
            True,
        )
        rollback.write_text(next(line for line in output.splitlines() if line.startswith('{"version":1')))
        await_assignment(after, plan)
        run_reassign_tool(one, "--execute", rollback)
        await_assignment(before, rollback)

        # More than a minute's worth of data at the throttled rate. A follower fetches 1 MiB at a time.
        with one.connect() as connection:
            for _ in range(20):
                expect("written", wire.produce(connection, topic, wire.batch(bytes(500_000)).encode())[0], 0)
        plan.write_text(assignment(topic, [[1, 3]]))
        run_reassign_tool(one, "--execute", plan, "--throttle", "1000")
        cluster.catch_up()
        output = tool(two, REASSIGN, "--list")
        expect(f"output: {output}", "moved-0: replicas: 1,3,2. adding: 3. removing: 2." in output, True)
        expect("under-replicated partitions", described(two, "under-replicated", topic), [])
        output = run_reassign_tool(two, "--cancel", plan)
        expect(f"output: {output}", "Successfully cancelled partition reassignment for: moved-0" in output, True)
        cluster.catch_up()
        expect(
            "no reassignment is in progress", "No partition reassignments found." in tool(one, REASSIGN, "--list"), True
        )
        expect("the assignment after the cancellation", replicas(one, topic), before)
        check_additional_reassignment_and_throttle_removal(cluster, topic)
