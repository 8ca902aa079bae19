"""The current build opens data that earlier releases wrote, and finds it unchanged.

Each `format-N` directory has data from a released chronik-server and a table of its contents, both from `generate.py`.
The tests start the current build on a copy of the data, on other ports. It must serve the same table, accept new writes
of every kind, and keep those across a restart. The `release-COMMIT` directories come from `generate_secured.py`.
"""

from __future__ import annotations

import tempfile
from pathlib import Path

import generate_secured as secured
import pytest
import streams_client
from archives import unpack
from batch_client import Client, Producer, Record, encode
from brokers import Brokers, Topic
from cli_tool import LONG_TIMEOUTS, Tool
from generate import (
    LIVE_GROUP,
    LIVE_HEARTBEAT_MS,
    LONG_SESSIONS,
    RELEASED_OFFSETS,
    SHARE_GROUP,
    SHARE_TOPIC,
    STREAMS_GROUP,
)
from group_client import Member, feature_level
from kafka import OffsetAndMetadata, TopicPartition
from kafka.admin import KafkaAdminClient, NewTopic
from share_client import ACCEPT, ShareMember
from stored_contents import Contents, check_same, read, read_file

from checks import expect
from cluster import Cluster, Node, catch_up, eventually, retried
from daemon import Chronik
from schema_codec import Schemas

pytestmark = [pytest.mark.suite("stored"), pytest.mark.default, pytest.mark.chronik_only]

HERE = Path(__file__).resolve().parent
SETTINGS = LONG_SESSIONS | {
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    # The data ages in the repository, and must not expire.
    "CHRONIK_LOG_RETENTION_MS": "-1",
    "CHRONIK_OFFSETS_RETENTION_MINUTES": "2147483647",
}
# Later than every stored timestamp, and than the clock of any test run.
NEW_MS = 4_133_980_800_000
FORMATS = sorted(path.name for path in HERE.glob("format-*"))
RELEASES = sorted(path.name for path in HERE.glob("release-*"))


@pytest.fixture(autouse=True)
def clusters_on_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the data on a real file system, even if `scripts/test` puts other clusters in memory."""
    monkeypatch.setattr("cluster.CLUSTERS_IN", None)


def resume_member(address: str, stored: Contents) -> None:
    """The stored member of a consumer group (since format 5) continues at its epoch, under its group's config."""
    for described in stored.get(f"group {LIVE_GROUP}", {}).get("members", []):
        member = Member(address, LIVE_GROUP, described["id"], described["epoch"])
        member.heartbeat()
        expect("the member's epoch", member.epoch, described["epoch"])
        expect("the member's heartbeat interval", member.interval_ms, LIVE_HEARTBEAT_MS)
        member.commit("codecs", 0, 9)


def resume_streams_member(address: str, stored: Contents) -> None:
    """The stored member of a streams group (since format 6) continues at its epoch."""
    for described in stored.get(f"streams group {STREAMS_GROUP}", {}).get("members", []):
        epoch = described["epoch"]
        expect("the streams member's epoch", streams_client.heartbeat(address, STREAMS_GROUP, epoch), epoch)


def resume_share_group(bootstrap: str, stored: Contents) -> None:
    """A stored share group (since format 6) gets only its released records again, and the one that is new."""
    if f"lag of share group {SHARE_GROUP}" not in stored:
        return
    new_offset = stored[f"log of {SHARE_TOPIC}-0"]["log_end_offset"]
    expected = dict.fromkeys(RELEASED_OFFSETS, 2) | {new_offset: 1}
    with Client(bootstrap) as client:
        member = ShareMember(client, SHARE_GROUP, SHARE_TOPIC)
        member.join()
        expect("the delivery counts", member.fetch(len(expected)), expected)
        member.leave(dict.fromkeys(expected, ACCEPT))


def write_more(bootstrap: str, stored: Contents, replicas: int) -> Contents:
    """Write a batch to each partition, a record from each stored producer, a new topic and group offsets.

    Returns the table of contents after these writes.
    """
    logs = {name.removeprefix("log of "): log for name, log in stored.items() if name.startswith("log of ")}
    admin = KafkaAdminClient(bootstrap_servers=bootstrap.split(","))
    with Client(bootstrap) as client:
        for partition, log in logs.items():
            topic, index = partition.rsplit("-", 1)
            batch = encode([Record(b"new", b"x" * 100, 0)], "gzip")
            expect(f"a new record of {partition}", client.produce(topic, int(index), batch), log["log_end_offset"])
        for name, state in stored.items():
            if not name.startswith("producer "):
                continue
            producer_id, partition = name.removeprefix("producer ").split(" in ")
            topic, index = partition.rsplit("-", 1)
            producer = Producer(int(producer_id), state["epoch"], state["last_sequence"] + 1)
            end = client.offset_at(topic, int(index), -1)
            batch = encode([Record(b"new", b"of a known producer", NEW_MS)], producer=producer)
            expect(f"the next batch of {name}", client.produce(topic, int(index), batch), end)
            expect(f"a retry of that batch by {name}", client.produce(topic, int(index), batch), end)
        known = [int(name.split()[1]) for name in stored if name.startswith("producer ")]
        expect("a new producer gets an unused id", client.init_producer_id().producer_id > max(known), True)
        admin.create_topics([NewTopic("new", 1, replicas)])
        expect("the first record of a new topic", client.produce("new", 0, encode([Record(None, b"1", 0)])), 0)
    admin.alter_group_offsets("simple", {TopicPartition("codecs", 0): OffsetAndMetadata(9, "new", -1)})
    admin.close()
    first = bootstrap.split(",", maxsplit=1)[0]
    resume_member(first, stored)
    resume_streams_member(first, stored)
    resume_share_group(bootstrap, stored)
    catch_up(bootstrap.split(","))
    return read(bootstrap)


def finalize(binary: Path, address: str, name: str) -> None:
    """Check that the data still has its format, and raise it."""
    result = Tool(binary, address).json("upgrade", "finalize", *LONG_TIMEOUTS)
    expect("the format before", f"format-{result['previous_data_format']}", name)
    eventually("data of any format gets share.version 2", lambda: feature_level(address, "share.version") == 2)
    expect("group.version", feature_level(address, "group.version"), 1)


def check_preserved(stored: Contents, extended: Contents) -> None:
    """Check that the stored entries are unchanged, except for those that `write_more` overwrites."""
    rewritten = ("log of ", "lag of ", "producer ", "group simple in codecs-0", f"group {LIVE_GROUP} in codecs-0")
    kept = {name: value for name, value in stored.items() if not name.startswith(rewritten)}
    check_same("after new records", {name: extended.get(name) for name in kept}, kept)


@pytest.mark.parametrize("name", FORMATS)
def test_data_of_a_killed_node_opens_unchanged(binary: Path, name: str) -> None:
    stored = HERE / name
    expected = read_file(stored / "node.json")
    with tempfile.TemporaryDirectory(prefix="chronik-stored-") as directory:
        broker = Chronik(binary, Path(directory) / "data")
        broker.settings = SETTINGS
        unpack(stored / "node.tar.xz", broker.data_dir)
        try:
            broker.start()
            check_same("as it was stored", read(broker.bootstrap), expected)
            extended = write_more(broker.bootstrap, expected, 1)
            check_preserved(expected, extended)
            expect("the exit code", broker.stop(), 0)
            broker.start()
            check_same("after a restart", read(broker.bootstrap), extended)
            finalize(binary, broker.bootstrap, name)
            broker.kill()
            broker.start()
            check_same("after a crash", read(broker.bootstrap), extended)
        except Exception:
            print(broker.log_tail())
            raise
        finally:
            broker.kill()


@pytest.mark.parametrize("name", [name for name in FORMATS if int(name.removeprefix("format-")) >= 18])
def test_names_of_deleted_topics_keep_their_leader_epochs(binary: Path, tmp_path: Path, name: str) -> None:
    """The topics that end in `early` were deleted before the metadata snapshot."""
    broker = Chronik(binary, tmp_path / "data")
    broker.settings = SETTINGS
    unpack(HERE / name / "node.tar.xz", broker.data_dir)
    try:
        broker.start()
        brokers = Brokers(Schemas(), [broker])
        topics = [Topic.create(brokers, name=topic) for topic in ("unused", "deleted", "deleted-early")]
        expect("the leader epochs", [topic.leader_epoch() for topic in topics], [0, 1, 1])
    finally:
        broker.kill()


def await_in_sync(cluster: Cluster) -> None:
    """Wait until every node reports all replicas as in sync."""
    for node in cluster.nodes:

        def is_in_sync(node: Node = node) -> bool:
            topics = node.metadata().topics
            partitions = [partition for topic in topics.values() for partition in topic]
            return len(topics) > 0 and all(len(partition.isr) == len(partition.replicas) for partition in partitions)

        eventually(f"node {node.node_id} reports all replicas in sync", is_in_sync, 60)


@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.default(normal="upgrades")
def test_data_of_a_stopped_cluster_opens_unchanged(binary: Path, name: str) -> None:
    stored = HERE / name
    expected = read_file(stored / "cluster.json")
    with Cluster(binary, settings=SETTINGS) as nodes:
        unpack(stored / "cluster.tar.xz", nodes.directory)
        nodes.start()
        await_in_sync(nodes)
        check_same("as it was stored", read(nodes.bootstrap), expected)
        extended = write_more(nodes.bootstrap, expected, 3)
        check_preserved(expected, extended)
        finalize(binary, nodes.nodes[0].bootstrap, name)
        nodes.stop()
        nodes.start()
        await_in_sync(nodes)
        check_same("after a restart", read(nodes.bootstrap), extended)


@pytest.mark.parametrize("name", RELEASES)
def test_transactions_acls_and_a_reassignment_survive_an_upgrade(binary: Path, name: str) -> None:
    """The data opens unchanged, the reassignment finishes, and a new producer aborts the open transaction."""
    stored = HERE / name
    with Cluster(binary, settings=secured.SETTINGS) as cluster:
        unpack(stored / "cluster.tar.xz", cluster.directory)
        admin = secured.start(cluster)
        expected = read_file(stored / "contents.json")
        check_same("as it was stored", retried(lambda: secured.read(cluster, admin), secured.is_retriable), expected)

        def replicas() -> list[int]:
            return list(admin.describe_topics([secured.MOVED.topic])[0]["partitions"][0]["replica_nodes"])

        eventually("the reassignment finishes", lambda: replicas() == [2, 3])
        producer = secured.transactional_producer(cluster, secured.OPEN_ID)
        secured.transact(producer, "new", 10)
        producer.commit_transaction()
        producer.close()
        eventually(
            "only the new transaction is added",
            lambda: secured.values(cluster, secured.LEDGER, "read_committed") == [*secured.COMMITTED, "new"],
        )
        admin.close()
