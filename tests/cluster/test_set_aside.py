"""Records that survive a data loss are served or set aside."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest
from alert_rules import expect_firing
from cli_tool import Tool
from confluent_kafka import Producer
from membership import start_with_http
from probes import metric
from verified_load import leader_of

import wire
from checks import expect
from cluster import Cluster, Node, await_same_segments, create_topics, eventually, reassign

pytestmark = [
    pytest.mark.suite("cluster-replication", processes=4),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

TOPIC = "orders"
OTHER_TOPIC = "refunds"
SETTINGS = {"CHRONIK_LOG_SEGMENT_BYTES": "1048576"}
RECORDS = [
    {"key_base64": "/wA=", "value": None, "headers": [{"name": "a", "value": None}, {"name": "a", "value": ""}]},
    {"key": None, "value_base64": "gAo="},
    # Several segments.
    *({"key": "", "value": digit * 600_000} for digit in "123"),
]


def start_with_topic(cluster: Cluster, replica_count: int) -> Node:
    """Return the topic's leader."""
    start_with_http(cluster)
    with cluster.nodes[0].connect() as connection:
        expect("CreateTopics", create_topics(connection, {TOPIC: (1, replica_count)})[TOPIC][0], 0)
    return leader_of(cluster, TOPIC, 0)


def transact(producer: Producer, value: bytes) -> None:
    producer.begin_transaction()
    producer.produce(TOPIC, value)
    expect("undelivered records", producer.flush(60), 0)


def elect_uncleanly(chronik: Tool, node: Node) -> None:
    """Start a replica that is out of sync, and make it the leader."""
    node.spawn()
    node.wait_until_ready()

    def is_elected() -> bool:
        chronik.run("leader", "elect", TOPIC, "--unclean", "--yes")
        return node.describe(TOPIC)[0].leader == node.node_id

    eventually("the replica is elected", is_elected)


def warnings_of(chronik: Tool, *command: str) -> str:
    """Return the standard error of a dry run, whose JSON must not mention set-aside records."""
    done = chronik.run(*command, "--dry-run", "--format", "json")
    assert done.returncode == 0, done.stderr
    assert "aside" not in json.dumps(json.loads(done.stdout))
    return done.stderr.decode()


def expect_no_warning(chronik: Tool, *commands: tuple[str, ...]) -> None:
    for command in commands:
        assert "set-aside" not in warnings_of(chronik, *command)


def commit_one_and_abort_one(producer: Producer) -> None:
    transact(producer, b"committed")
    producer.commit_transaction(60)
    transact(producer, b"aborted")
    producer.abort_transaction(60)


def without_offsets(printed: bytes) -> list[object]:
    return [json.loads(line) | {"offset": 0} for line in printed.splitlines()]


def test_records_that_an_unclean_election_drops_are_reported_printed_and_discarded(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        leader = start_with_topic(cluster, 2)
        chronik = Tool(binary, cluster.bootstrap)
        chronik.text("topic", "alter", TOPIC, "min.insync.replicas=1", "--yes")
        with leader.connect() as connection:
            expect("CreateTopics", create_topics(connection, {OTHER_TOPIC: (1, 2)})[OTHER_TOPIC][0], 0)
        chronik.text("produce", TOPIC, "replicated")
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "writer"})
        producer.init_transactions(60)
        follower = next(it for it in cluster.nodes if it is not leader and it.segment_files(TOPIC, 0))
        follower.stop()
        for record in RECORDS:
            chronik.text("produce", TOPIC, "--format", "json", given=json.dumps(record).encode())
        commit_one_and_abort_one(producer)
        consume = ("consume", TOPIC, "--from", "1", "--format", "json")
        committed = chronik.raw(*consume)
        expect("the committed records", len(committed.splitlines()), len(RECORDS) + 1)
        transact(producer, b"undecided")
        leader.stop()
        elect_uncleanly(chronik, follower)
        expect("missing nodes", len(chronik.json("set-aside", "list", code=1)["missing"]), 1)
        chronik.text("set-aside", "print", TOPIC, code=1)
        chronik.text("set-aside", "discard", TOPIC, "--yes", code=1)
        leader.spawn()
        leader.wait_until_ready()

        named = f"offsets 1 to 10 of {TOPIC}-0 on node {leader.node_id}"
        eventually("status names the records", lambda: named in chronik.run("status").stdout.decode())
        leader.kill()
        leader.spawn()
        cluster.wait_until_ready()
        assert named in chronik.text("status", code=10)
        assert named in chronik.text("doctor", "data", code=10)
        expect("the metric", metric(leader, f'chronik_log_set_aside_offsets{{topic="{TOPIC}",partition="0"}}'), 10)

        printed = chronik.run("set-aside", "print", TOPIC)
        assert (printed.returncode, printed.stdout) == (0, committed)
        for kind in (b"aborted", b"undecided"):
            assert b"1 record of " + kind in printed.stderr
        everything = chronik.json_lines("set-aside", "print", TOPIC, "--isolation-level", "read_uncommitted")
        expect("the last values", [it["value"] for it in everything[-3:]], ["committed", "aborted", "undecided"])
        chronik.text("produce", TOPIC, "--format", "json", given=printed.stdout)
        assert without_offsets(chronik.raw(*consume)) == without_offsets(committed)

        destructive = [("topic", "delete", TOPIC), ("node", "remove", str(leader.node_id))]
        assert all(named in warnings_of(chronik, *command) for command in destructive)
        expect_no_warning(chronik, ("topic", "delete", OTHER_TOPIC), ("node", "remove", str(follower.node_id)))

        chronik.text("set-aside", "discard", TOPIC, code=2)
        chronik.text("set-aside", "discard", TOPIC, "--dry-run")
        assert named in chronik.text("status", code=10)
        chronik.text("set-aside", "discard", TOPIC, "--yes")
        expect("the files", list(leader.data_dir.glob("set-aside*")), [])
        chronik.text("status", "--wait", "1m")
        expect_no_warning(chronik, *destructive)


def test_pending_records_are_printed_and_discarded_only_on_request(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        first = start_with_topic(cluster, 2)
        chronik = Tool(binary, cluster.bootstrap)
        chronik.text("topic", "alter", TOPIC, "min.insync.replicas=1", "--yes")
        chronik.text("produce", TOPIC, "replicated")
        second = next(it for it in cluster.nodes if it is not first and it.segment_files(TOPIC, 0))
        second.stop()
        chronik.text("produce", TOPIC, "dropped")
        first.stop()
        elect_uncleanly(chronik, second)
        first.spawn()
        first.wait_until_ready()
        eventually("the record is set aside", lambda: any(first.data_dir.glob("set-aside_*.records")))

        # A file stays pending while its replica is out of sync, and so while the partition has no leader.
        first.stop()
        second.stop()
        for kept in list(first.data_dir.glob("set-aside_*.records")):
            kept.rename(kept.with_suffix(".pending"))
        first.spawn()
        first.wait_until_ready()
        selection = (TOPIC, "--node", str(first.node_id))
        eventually("the file is listed", lambda: b"pending" in chronik.run("set-aside", "list", *selection).stdout)
        for command in [("print",), ("discard", "--yes")]:
            refused = chronik.run("set-aside", *command, *selection)
            assert (refused.returncode, refused.stdout) == (1, b"")
            assert b"still pending" in refused.stderr
        printed = chronik.json_lines("set-aside", "print", *selection, "--pending")
        expect("the values", [it["value"] for it in printed], ["dropped"])
        chronik.text("set-aside", "discard", *selection, "--pending", "--yes")
        expect("the files", list(first.data_dir.glob("set-aside*")), [])


def test_replaced_replica_reports_only_its_lost_records_and_their_transaction_keeps_its_outcome(binary: Path) -> None:
    with Cluster(binary) as cluster:
        leader = start_with_topic(cluster, 2)
        chronik = Tool(binary, cluster.bootstrap)
        chronik.text("topic", "alter", TOPIC, "min.insync.replicas=1", "--yes")
        chronik.text("produce", TOPIC, "replicated")
        producer = Producer({"bootstrap.servers": cluster.bootstrap, "transactional.id": "writer"})
        producer.init_transactions(60)
        transact(producer, b"first half")
        follower = next(it for it in cluster.nodes if it is not leader and it.segment_files(TOPIC, 0))
        other = next(it for it in cluster.nodes if it not in (leader, follower))
        follower.stop()
        producer.produce(TOPIC, b"second half")
        producer.commit_transaction(60)

        def values() -> list[str]:
            return [it["value"] for it in chronik.json_lines("consume", TOPIC, "--from", "start")]

        eventually("the marker is written", lambda: len(values()) == 3)
        leader.stop()
        elect_uncleanly(chronik, follower)
        with follower.connect() as connection:
            expect("the reassignment", reassign(connection, TOPIC, 0, [follower.node_id, other.node_id]), 0)
        eventually("the replica is replaced", lambda: leader.node_id not in follower.describe(TOPIC)[0].replicas)
        leader.spawn()
        cluster.wait_until_ready()
        named = f"offsets 2 to 3 of {TOPIC}-0 on node {leader.node_id}"
        eventually("status names the records", lambda: named in chronik.run("status").stdout.decode())

        printed = chronik.run("set-aside", "print", TOPIC)
        assert f"chronik set-aside commit {TOPIC}" in printed.stderr.decode()
        chronik.text("set-aside", "commit", TOPIC, "--dry-run")
        assert b"open transaction" in chronik.run("consume", TOPIC, "--from", "start").stderr
        chronik.text("set-aside", "commit", TOPIC, "--yes")
        chronik.text("produce", TOPIC, "--format", "json", given=printed.stdout)
        chronik.text("set-aside", "discard", TOPIC, "--yes")
        expect("the committed records", values(), ["replicated", "first half", "second half"])
        chronik.text("status", "--wait", "1m")


def test_stray_directory_is_named_until_it_is_deleted(binary: Path) -> None:
    with Cluster(binary) as cluster:
        node = start_with_topic(cluster, 3)
        chronik = Tool(binary, cluster.bootstrap)
        chronik.text("produce", TOPIC, "replicated")
        node.stop()
        stray = node.data_dir / f"{TOPIC}-0.{'0' * 32}-stray"
        shutil.copytree(node.data_dir / f"{TOPIC}-0", stray)
        node.spawn()
        cluster.wait_until_ready()
        assert stray.name in chronik.text("status", "--wait", "1m")
        assert stray.name in chronik.text("doctor", "data")
        assert stray.name.encode() in chronik.run("set-aside", "list").stderr
        shutil.rmtree(stray)
        assert "stray" not in chronik.text("status")


@pytest.mark.parametrize("lost", [([0], [0], [0, 1, 2]), ([1], [1], [3])], ids=["oldest", "different"])
def test_segment_that_any_replica_has_kept_is_served(binary: Path, lost: tuple[list[int], ...]) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        with start_with_topic(cluster, 3).connect() as connection:
            for _ in range(5):
                expect("a write", wire.produce(connection, TOPIC, wire.batch(b"." * 600_000).encode())[0], 0)
        await_same_segments(cluster.nodes, TOPIC, 0)
        cluster.stop()
        for node, indexes in zip(cluster.nodes, lost, strict=True):
            segments = node.segment_files(TOPIC, 0)
            for index in indexes:
                segments[index].unlink()
        for starting in (cluster.nodes[:2], cluster.nodes[2:]):
            for node in starting:
                node.spawn()
            for node in starting:
                node.wait_until_ready()
        await_same_segments(cluster.nodes, TOPIC, 0)
        chronik = Tool(binary, cluster.bootstrap)
        kept = [index for index in range(5) if any(index not in indexes for indexes in lost)]
        code = 0 if len(kept) == 5 else 10
        eventually("the status shows whether a record is lost", lambda: bool(chronik.text("status", code=code)))
        expect("the offsets", [it["offset"] for it in chronik.json_lines("consume", TOPIC, "--from", "start")], kept)
        eventually("nothing stays set aside", lambda: not chronik.json("set-aside", "list")["files"])


@pytest.mark.needs("prometheus")
def test_alert_fires_for_set_aside_records(tmp_path: Path) -> None:
    expect_firing(tmp_path, "chronik_log_set_aside_offsets", "_x29 9 9", ["RecordsSetAside"])
