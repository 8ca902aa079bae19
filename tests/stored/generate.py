"""Generates the fixtures of one storage format: archives of a chronik-server's data, and tables of their contents.

    export PYTHONPATH=tests/lib
    .cache/venv/tests/bin/python tests/stored/generate.py CHRONIK-SERVER tests/stored/format-6

Run it once per format, with the first release that writes the format, and add a row to the manual's table of formats
("Upgrades"). Never change the directories of earlier formats.

`node.tar.xz` holds a single node that was killed with SIGKILL. `cluster.tar.xz` holds three nodes that were shut down
together. Each archive has a table of its contents (see `stored_contents.py`), read from the brokers just before.

Segments are small because `segment.ms` is short and the record timestamps are an hour apart. All time-based expiry is
disabled, so that the data will still be there in ten years.
"""

from __future__ import annotations

import argparse
import io
import lzma
import shutil
import struct
import sys
import tarfile
import tempfile
import time
from pathlib import Path

import streams_client
from batch_client import CODECS, Client, Record, encode
from group_client import Member, set_group_config
from kafka import KafkaConsumer, OffsetAndMetadata, TopicPartition
from kafka.admin import ConfigResourceType, KafkaAdminClient, NewTopic, UserScramCredentialUpsertion
from kafka.record import MemoryRecords
from ports import free_ports
from share_client import ACCEPT, REJECT, RELEASE, ShareMember
from stored_contents import read, write_file

import wire
from checks import expect
from cluster import Cluster, Node, eventually
from daemon import Chronik
from kafka_python_join import resume_join

# The consumer group whose member stays, and the heartbeat interval in its group config.
LIVE_GROUP, LIVE_HEARTBEAT_MS = "live", 6_000
# The share group, its topic, and the offsets of the records that it has released.
SHARE_GROUP, SHARE_TOPIC, RELEASED_OFFSETS = "sharers", "queue", (2, 5)
STREAMS_GROUP = "streamers"
# The members of the consumer group and the streams group send no heartbeats, and must outlast a test run.
LONG_SESSIONS = {
    "CHRONIK_GROUP_CONSUMER_SESSION_TIMEOUT_MS": "3600000",
    "CHRONIK_GROUP_CONSUMER_MAX_SESSION_TIMEOUT_MS": "86400000",
    "CHRONIK_GROUP_STREAMS_SESSION_TIMEOUT_MS": "3600000",
    "CHRONIK_GROUP_STREAMS_MAX_SESSION_TIMEOUT_MS": "86400000",
}
SETTINGS = LONG_SESSIONS | {
    # The timestamps are older than the default retention of one week.
    "CHRONIK_LOG_RETENTION_MS": "-1",
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_SHARE_COORDINATOR_STATE_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_LOG_CLEANER_BACKOFF_MS": "100",
    "CHRONIK_GROUP_INITIAL_REBALANCE_DELAY_MS": "0",
}
INCREMENTAL_ALTER_CONFIGS = 44
ALTER_CLIENT_QUOTAS = 49
HOUR_MS = 3_600_000
# 1 January 2026 and 1 January 2100. A producer expires a day after its last timestamp, so the idempotent producers use
# the latter.
CREATED_MS, FUTURE_MS = 1_767_225_600_000, 4_102_444_800_000
MILLENNIUM_MS = str(1000 * 365 * 24 * HOUR_MS)
SEGMENT_EACH_HOUR = {"segment_ms": str(HOUR_MS // 2)}
# A snapshot replaces the metadata log when the log reaches 4 MB, and a config value is at most 32 kB.
LONG_CONFIGS_COUNT, LONG_CONFIG_ITEMS = 200, 4_000


def varied_records(seed: int) -> list[Record]:
    """Return records with every kind of key, value and header."""
    at_ms = CREATED_MS + seed * HOUR_MS
    return [
        Record(b"key", b"value %d" % seed, at_ms),
        Record(None, b"no key", at_ms + 1),
        Record(b"no value", None, at_ms + 2),
        Record(None, None, at_ms + 3),
        Record(b"", b"", at_ms + 4, [("empty", b""), ("null", None)]),
        Record(b"\xff\x00\x80", "größer".encode(), at_ms + 5, [("twice", b"1"), ("twice", b"2"), ("größe", b"\xff")]),
        Record(b"long", b"abc" * 300, at_ms + 6),
    ]


def numbered_records(number: int, count: int = 3, at_ms: int = CREATED_MS) -> list[Record]:
    """Return records with timestamps in hour `number`: by default three, with the keys 0 to 2."""
    return [Record(b"%d" % key, b"%d.%d" % (number, key), at_ms + number * HOUR_MS + key) for key in range(count)]


def stored_offsets(partition: Path) -> list[int]:
    """Return the offsets of the records in a partition's segments."""
    data = b"".join(path.read_bytes() for path in sorted(partition.glob("*.log")))
    return [record.offset for batch in MemoryRecords(data) for record in batch]


class Populator:
    """Populates a broker or a cluster with every kind of stored state."""

    def __init__(self, bootstrap: str, data_dirs: list[Path]) -> None:
        self.bootstrap, self.data_dirs = bootstrap, data_dirs
        self.client = Client(bootstrap)
        self.admin = KafkaAdminClient(bootstrap_servers=bootstrap.split(","))

    def fill(self) -> None:
        """Write each kind of state in turn."""
        self.codecs_and_times()
        self.idempotent_producer()
        self.segments_and_deleted_records()
        self.compacted()
        self.moved()
        # One group config is in the snapshot, and `consumer_group` puts another in the log.
        self.group_config(LIVE_GROUP, "consumer.session.timeout.ms", 2 * HOUR_MS)
        self.deleted_topic("deleted-early", "replaced-early")
        self.metadata_snapshot()
        self.groups()
        self.consumer_group()
        self.share_group()
        self.streams_group()
        self.settings()
        self.users_and_quotas()
        self.deleted_topic("deleted", "replaced")
        self.admin.close()

    def topic(self, name: str, partitions: int = 1, /, **configs: str) -> None:
        """Create a topic. Underscores in config names stand for dots."""
        named = {key.replace("_", "."): value for key, value in configs.items()}
        self.admin.create_topics([NewTopic(name, partitions, len(self.data_dirs), topic_configs=named)])

    def alter(self, kind: ConfigResourceType, name: str, **configs: str | None) -> None:
        """Set dynamic configs, or delete those that are None, with IncrementalAlterConfigs v0.

        kafka-python cannot send the empty resource name, which selects all brokers.
        """
        changes = [
            wire.string(key.replace("_", ".")) + wire.i8(value is None) + wire.string(value)
            for key, value in configs.items()
        ]
        resource = wire.i8(kind.value) + wire.string(name) + wire.array(*changes)
        # A per-broker change must be sent to that broker. The first node has id 1.
        reader = self.client.any().request(INCREMENTAL_ALTER_CONFIGS, 0, wire.array(resource) + wire.i8(0))
        reader.i32(), reader.i32()
        if (code := reader.i16()) != 0:
            raise RuntimeError(f"alter {kind.name} {name!r}: error {code}, {reader.string()}")

    def codecs_and_times(self) -> None:
        """Write batches with each codec, with both CreateTime and LogAppendTime."""
        self.topic("codecs", 2)
        self.topic("appended", message_timestamp_type="LogAppendTime")
        for seed, codec in enumerate(CODECS):
            for index in range(2):
                self.client.produce("codecs", index, encode(varied_records(2 * seed + index), codec))
            self.client.produce("appended", 0, encode(varied_records(seed), codec))

    def idempotent_producer(self) -> None:
        """Write with two idempotent producers across several segments, so that segments begin with producer state."""
        self.topic("idempotent", message_timestamp_after_max_ms=MILLENNIUM_MS, **SEGMENT_EACH_HOUR)
        for _ in range(2):
            producer = self.client.init_producer_id()
            for number in range(3):
                self.client.produce("idempotent", 0, encode(numbered_records(number, at_ms=FUTURE_MS), "lz4", producer))
                producer.sequence += 3

    def segments_and_deleted_records(self) -> None:
        """Write two logs of six segments. One has a batch per record; the other's start offset is inside a batch."""
        for name in ("segments", "shortened"):
            self.topic(name, index_interval_bytes="1", **SEGMENT_EACH_HOUR)
        for number in range(6):
            for record in numbered_records(number):
                self.client.produce("segments", 0, encode([record]))
            self.client.produce("shortened", 0, encode(numbered_records(number)))
        self.admin.delete_records({TopicPartition("shortened", 0): 7})

    def compacted(self) -> None:
        """Write a compacted log. Except in the active segment, only the last record of each key remains."""
        self.topic(
            "compacted",
            cleanup_policy="compact",
            min_cleanable_dirty_ratio="0.01",
            delete_retention_ms=MILLENNIUM_MS,
            **SEGMENT_EACH_HOUR,
        )
        for number in range(4):
            self.client.produce("compacted", 0, encode(numbered_records(number, count=4 - number), "zstd"))
        tombstone = Record(b"1", None, CREATED_MS + 4 * HOUR_MS)
        self.client.produce("compacted", 0, encode([tombstone]))
        # Key 3 was last written in the first batch, 2 in the second, 0 in the fourth; key 1 is deleted.
        active = self.client.produce("compacted", 0, encode(numbered_records(5)))
        wanted = [3, 6, 9, 10, *range(active, active + 3)]

        def is_clean() -> bool:
            # Each node compacts its own replica, and any of them may be the leader after a restart.
            return all(stored_offsets(data_dir / "compacted-0") == wanted for data_dir in self.data_dirs)

        eventually(f"the cleaners leave the offsets {wanted}", is_clean, 60)
        # Prevent further compaction of this topic, even after more writes.
        self.alter(ConfigResourceType.TOPIC, "compacted", min_cleanable_dirty_ratio="1.0")

    def moved(self) -> None:
        """Reassign a partition away from one of the three nodes (since format 2)."""
        if len(self.data_dirs) == 1:
            return
        self.topic("moved")
        self.client.produce("moved", 0, encode(numbered_records(1)))
        partition = TopicPartition("moved", 0)
        self.admin.alter_partition_reassignments({partition: [3, 2]})
        eventually("the reassignment finishes", lambda: not self.admin.list_partition_reassignments())
        eventually("the old replica is deleted", lambda: not (self.data_dirs[0] / "moved-0").exists())

    def metadata_snapshot(self) -> None:
        """Fill the metadata log until a snapshot replaces it. Later changes are in the log again."""
        long = ",".join(f"{partition}:1" for partition in range(LONG_CONFIG_ITEMS))
        for number in range(LONG_CONFIGS_COUNT):
            value = f"{number}:2,{long}"
            self.alter(ConfigResourceType.TOPIC, "codecs", leader_replication_throttled_replicas=value)
        self.alter(ConfigResourceType.TOPIC, "codecs", leader_replication_throttled_replicas="0:1")

    def groups(self) -> None:
        """Commit offsets with and without metadata and with and without a member, then delete an offset and a group."""
        partitions = [TopicPartition("codecs", index) for index in range(2)]
        consumer = KafkaConsumer(
            "codecs",
            bootstrap_servers=self.bootstrap.split(","),
            group_id="member",
            auto_offset_reset="earliest",
            enable_auto_commit=False,
        )
        deadline = time.monotonic() + 60
        while consumer.assignment() != set(partitions) and time.monotonic() < deadline:
            resume_join(consumer)
            consumer.poll(timeout_ms=100)
        consumer.commit({partitions[0]: OffsetAndMetadata(5, "", -1), partitions[1]: OffsetAndMetadata(6, "größer", 0)})
        consumer.close()
        self.admin.alter_group_offsets(
            "simple",
            {partitions[0]: OffsetAndMetadata(1, "", -1), partitions[1]: OffsetAndMetadata(2, "with metadata", 0)},
        )
        for group in ("shortened", "deleted"):
            self.admin.alter_group_offsets(group, {partition: OffsetAndMetadata(3, "", -1) for partition in partitions})
        self.admin.delete_group_offsets("shortened", partitions[:1])
        self.admin.delete_groups(["deleted"])

    def group_config(self, group: str, name: str, value: int | str) -> None:
        """Set a config of a group (since format 5)."""
        code = set_group_config(self.client.bootstraps[0], group, name, str(value))
        expect(f"the error of setting {name}", code, 0)

    def consumer_group(self) -> None:
        """Leave a stable consumer group with one static member and its offsets (since format 5)."""
        self.group_config(LIVE_GROUP, "consumer.heartbeat.interval.ms", LIVE_HEARTBEAT_MS)
        member = Member(self.client.bootstraps[0], LIVE_GROUP, "the-member")
        member.join("codecs", 2)
        for index in range(2):
            member.commit("codecs", index, 7 + index)

    def share_group(self) -> None:
        """Leave an empty share group with accepted, released and rejected records (since format 6)."""
        self.topic(SHARE_TOPIC, errors_deadletterqueue_group_enable="false")
        self.client.produce(SHARE_TOPIC, 0, encode(numbered_records(1, count=6)))
        self.group_config(SHARE_GROUP, "share.auto.offset.reset", "earliest")
        member = ShareMember(self.client, SHARE_GROUP, SHARE_TOPIC)
        member.join()
        expect("the delivery counts", member.fetch(6), dict.fromkeys(range(6), 1))
        member.leave({0: ACCEPT, 1: ACCEPT, 3: REJECT, 4: ACCEPT} | dict.fromkeys(RELEASED_OFFSETS, RELEASE))

    def streams_group(self) -> None:
        """Leave a stable streams group with one member and a changelog topic (since format 6)."""
        self.group_config(STREAMS_GROUP, "streams.initial.rebalance.delay.ms", 0)
        streams_client.join(self.client.bootstraps[0], STREAMS_GROUP, "codecs")

    def settings(self) -> None:
        """Set configs of a topic, of one broker and of all brokers. Delete one topic config and one broker config."""
        self.alter(ConfigResourceType.TOPIC, "segments", retention_ms=MILLENNIUM_MS, max_message_bytes="2000000")
        self.alter(ConfigResourceType.TOPIC, "segments", max_message_bytes=None)
        self.alter(ConfigResourceType.BROKER, "1", log_index_interval_bytes="5000", log_flush_interval_ms="60000")
        self.alter(ConfigResourceType.BROKER, "1", log_flush_interval_ms=None)
        self.alter(
            ConfigResourceType.BROKER, "", log_retention_ms=MILLENNIUM_MS, log_cleaner_delete_retention_ms=MILLENNIUM_MS
        )

    def users_and_quotas(self) -> None:
        """Create two SCRAM users, a produce quota for one of them, and a default quota (since format 4)."""
        users = [("alice", "SCRAM-SHA-256"), ("alice", "SCRAM-SHA-512"), ("bob", "SCRAM-SHA-512")]
        for name, mechanism in users:
            user = UserScramCredentialUpsertion(name, mechanism, f"{name}'s password", salt=b"the salt")
            errors = [error for error in self.admin.alter_user_scram_credentials([user]).values() if error]
            if errors:
                raise RuntimeError(f"a password for {name}: {errors}")
        for kind, entity, bytes_per_s in [("user", "alice", 1e9), ("client-id", None, 2.5e9)]:
            named = wire.array(wire.string(kind) + wire.string(entity))
            quota = wire.array(wire.string("producer_byte_rate") + struct.pack(">d", bytes_per_s) + wire.i8(0))
            reader = self.client.any().request(ALTER_CLIENT_QUOTAS, 0, wire.array(named + quota) + wire.i8(0))
            reader.i32(), reader.i32()
            if (code := reader.i16()) != 0:
                raise RuntimeError(f"a quota for {kind} {entity}: error {code}, {reader.string()}")

    def deleted_topic(self, deleted: str, replaced: str) -> None:
        """Delete two topics, and create one of them again."""
        for name in (deleted, replaced):
            self.topic(name)
            self.client.produce(name, 0, encode(numbered_records(1)))
            self.admin.delete_topics([name])
        self.topic(replaced)
        self.client.produce(replaced, 0, encode(numbered_records(2)))


def pack(archive: Path, directory: Path) -> None:
    """Archive a directory reproducibly: the bytes depend only on file names and contents."""
    plain = io.BytesIO()
    with tarfile.open(fileobj=plain, mode="w", format=tarfile.GNU_FORMAT) as tar:
        for path in sorted(directory.rglob("*")):
            entry = tarfile.TarInfo(str(path.relative_to(directory)))
            if path.is_dir():
                entry.type, entry.mode = tarfile.DIRTYPE, 0o755
                tar.addfile(entry)
            else:
                entry.size, entry.mode = path.stat().st_size, 0o644
                with path.open("rb") as content:
                    tar.addfile(entry, content)
    archive.write_bytes(lzma.compress(plain.getvalue(), preset=9 | lzma.PRESET_EXTREME))


def generate_node(binary: Path, target: Path) -> None:
    """Generate the fixture of a single node that was killed."""
    with tempfile.TemporaryDirectory(prefix="chronik-stored-") as name:
        node = Chronik(binary, Path(name) / "data")
        node.settings = SETTINGS
        try:
            node.start()
            Populator(node.bootstrap, [node.data_dir]).fill()
            write_file(target / "node.json", read(node.bootstrap))
        finally:
            node.kill()
        pack(target / "node.tar.xz", node.data_dir)


def add_and_remove_node(cluster: Cluster, populator: Populator) -> None:
    """Add a node and decommission it. The metadata keeps the id of its disk (since format 3)."""
    kafka_port, raft_port = free_ports(2)
    fourth = Node(cluster.nodes[0].binary, cluster.directory, 4, kafka_port, "")
    fourth.settings = {
        "CHRONIK_NODE_ID": "4",
        "CHRONIK_CLUSTER_JOIN": f"localhost:{cluster.raft_ports[0]}",
        "CHRONIK_RAFT_PORT": str(raft_port),
        "CHRONIK_ADVERTISE": "localhost",
    }
    try:
        fourth.start()
        populator.alter(ConfigResourceType.BROKER, "", cluster_nodes_leaving="4")
        eventually("the node is removed", lambda: "was removed from its cluster" in fourth.log())
    finally:
        fourth.kill()
    shutil.rmtree(fourth.data_dir)
    fourth.log_path.unlink()


def generate_cluster(binary: Path, target: Path) -> None:
    """Generate the fixture of three nodes that shut down gracefully."""
    with Cluster(binary, settings=SETTINGS) as cluster:
        cluster.start()
        populator = Populator(cluster.bootstrap, [node.data_dir for node in cluster.nodes])
        add_and_remove_node(cluster, populator)
        populator.fill()
        write_file(target / "cluster.json", read(cluster.bootstrap))
        cluster.stop()
        for node in cluster.nodes:
            node.log_path.unlink()
        pack(target / "cluster.tar.xz", cluster.directory)


def main() -> int:
    """Generate both archives and their tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the chronik-server that writes the data")
    parser.add_argument("target", type=Path, help="a new directory, such as tests/stored/format-6")
    options = parser.parse_args()
    options.target.mkdir(parents=True)
    generate_node(options.binary, options.target)
    generate_cluster(options.binary, options.target)
    return 0


if __name__ == "__main__":
    sys.exit(main())
