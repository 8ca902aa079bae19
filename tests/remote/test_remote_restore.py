"""Rebuilding an erased cluster from its bucket."""

from __future__ import annotations

import contextlib
import hashlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from brokers import EARLIEST, GROUP_KEY, LATEST, TOPIC_RESOURCE, Brokers, Error, await_value, error_code
from confluent_kafka import Consumer, KafkaException, Producer
from remote_site import ONLY_FLUSHES, RETAINED, Site
from remote_storage import URL, Directory, S3Prefix
from remote_topic import BATCH_RECORDS, EARLIEST_LOCAL, TIERED, UNTIERED, RemoteTopic
from remote_transactions import Abandoned, TransactionalWriter, values_of
from s3_proxy import S3Proxy
from workload import read_all

import security
from checks import expect
from cluster import eventually
from schema_codec import Message

pytestmark = [
    pytest.mark.suite("remote-lifecycle", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

NewSite = Callable[..., Site]

RESTORE = "restore"
# A restore takes the group offsets from an older checkpoint.
SECURED = RETAINED | {
    "cluster.secret": security.SECRET,
    "admin.password": security.PASSWORD,
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512",
}
USER, USER_PASSWORD = "alice", "her-password"
COMPACTED = UNTIERED | {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "0"}


def client_settings(site: Site, login: tuple[str, str] | None = None) -> dict[str, Any]:
    """Return librdkafka's settings for a user, by default the one that the tests' own requests use."""
    settings = {"bootstrap.servers": site.bootstrap, "log_level": 0}
    if credentials := login or site.login:
        settings |= {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "SCRAM-SHA-512"}
        settings |= {"sasl.username": credentials[0], "sasl.password": credentials[1]}
    return settings


def read(site: Site, topic: RemoteTopic, isolation: str = "read_committed") -> dict[tuple[int, int], bytes]:
    """Return a topic's values by partition and offset."""
    settings = client_settings(site) | {"isolation.level": isolation, "auto.offset.reset": "earliest"}
    return read_all(site.bootstrap, topic.name, len(topic.partitions), settings)


def on(site: Site, topic: RemoteTopic) -> RemoteTopic:
    """Return a topic of the erased cluster as the restored one has it."""
    restored = RemoteTopic(site, topic.name)
    expect("id and partitions", (restored.id, restored.partitions), (topic.id, topic.partitions))
    restored.acknowledged = topic.acknowledged
    return restored


def commit_offset(site: Site, group: str, topic: RemoteTopic, offset: int) -> None:
    """Commit an offset of partition 0."""
    topics = [{"Name": topic.name, "Partitions": [{"PartitionIndex": 0, "CommittedOffset": offset}]}]
    response = site.call_coordinator(group, GROUP_KEY, "OffsetCommit", 8, {"GroupId": group, "Topics": topics})
    expect("error of OffsetCommit", error_code(response), 0)


def committed_offset(site: Site, group: str, topic: RemoteTopic) -> int:
    """Return a group's offset of partition 0, or -1."""
    request = {"GroupId": group, "Topics": [{"Name": topic.name, "PartitionIndexes": [0]}]}
    response = site.call_coordinator(group, GROUP_KEY, "OffsetFetch", 7, request)
    expect("error of OffsetFetch", error_code(response), 0)
    return response["Topics"][0]["Partitions"][0]["CommittedOffset"]


def table(topic: RemoteTopic) -> dict[bytes | None, bytes]:
    """Return the newest value of each key that is not deleted."""
    newest = {record.key: record.value for record in topic.read().values()}
    return {key: value for key, value in newest.items() if value is not None}


def compacted_topic_with_deleted_keys(site: Site) -> RemoteTopic:
    """Create `_schemas`. The bucket has values whose tombstones the replicas have already dropped."""
    topic = site.new_topic(COMPACTED, name="_schemas")
    producer = Producer(client_settings(site))

    def put(key: str, value: bytes | None) -> None:
        producer.produce(topic.name, value, key)
        assert producer.flush(90) == 0

    for number in range(10):
        put(f"key-{number}", b"first")
    site.await_backup(topic)
    for number in range(5):
        put(f"key-{number}", None)
    put("key-9", b"second")

    def are_tombstones_dropped() -> bool:
        put("filler", bytes(600_000))
        site.await_backup(topic)
        return all(record.key != b"key-0" for record in topic.read().values())

    eventually("the cleaner drops the tombstones", are_tombstones_dropped)
    return topic


def scram_credential() -> Message:
    """Return the user's SCRAM-SHA-512 credential."""
    salted = hashlib.pbkdf2_hmac("sha512", USER_PASSWORD.encode(), b"salt", 4096)
    return {"Name": USER, "Mechanism": 2, "Iterations": 4096, "Salt": b"salt", "SaltedPassword": salted}


def security_state(site: Site) -> list[Message]:
    """Return the users, the ACLs and the quotas."""
    anything = {"ResourceTypeFilter": 1, "PatternTypeFilter": 1, "Operation": 1, "PermissionType": 1}
    unnamed = dict.fromkeys(["ResourceNameFilter", "PrincipalFilter", "HostFilter"])
    return [
        site.call("DescribeUserScramCredentials", 0, {"Users": [{"Name": USER}]})["Results"],
        site.call("DescribeAcls", 3, anything | unnamed)["Resources"],
        site.call("DescribeClientQuotas", 1, {"Components": []})["Entries"],
    ]


@contextlib.contextmanager
def load_until_erased(site: Site, topics: list[RemoteTopic]) -> Iterator[list[TransactionalWriter]]:
    """Write overlapping transactions, with offsets of the group `live`. At the end, erase the nodes under this load."""
    writers = [TransactionalWriter(client_settings(site)) for _ in range(2)]
    consumer = Consumer(client_settings(site) | {"group.id": "live"})
    group_metadata = consumer.consumer_group_metadata()
    consumer.close()

    def run() -> None:
        for writer in writers:
            writer.begin()
        for step in itertools.count():
            for writer in writers:
                for topic, partition in itertools.product(topics, range(2)):
                    writer.send(topic.name, partition, 32_768)
                writer.flush()
            writer = writers[step % 2]
            last = max(
                at for name, index, at in writer.transactions[-1].records if (name, index) == (topics[0].name, 0)
            )
            writer.send_offset(group_metadata, topics[0].name, last + 1)
            writer.end(commits=step % 3 != 0)
            writer.begin()
            time.sleep(0.05)

    errors: list[Exception] = []

    def run_until_erased() -> None:
        try:
            run()
        except Exception as error:
            errors.append(error)

    # librdkafka may ignore the timeout of a call once its brokers are gone, so the thread may never end.
    load = threading.Thread(target=run_until_erased, daemon=True)
    load.start()
    try:
        yield writers
    finally:
        site.erase()
        for writer in writers:
            writer.is_abandoned.set()
            writer.producer.purge()
        load.join(10)
    assert all(isinstance(error, Abandoned | KafkaException) for error in errors), errors


def verify_prefix(site: Site, topic: RemoteTopic, writers: list[TransactionalWriter], uploaded_end: int) -> None:
    """Check that each partition has all records up to some offset, and that only committed ones are visible."""
    everything = read(site, topic, "read_uncommitted")
    lasts = {index: max(at for partition, at in everything if partition == index) for index in topic.partitions}
    assert min(lasts.values()) >= uploaded_end

    def expected(*outcomes: bool | None) -> dict[tuple[int, int], bytes]:
        values = values_of(writers, topic.name, *outcomes)
        return {(partition, at): value for (partition, at), value in values.items() if at <= lasts[partition]}

    expect(f"offsets of {topic.name}", sorted(everything), sorted(expected(True, False, None)))
    expect(f"records of {topic.name}", everything, expected(True, False))
    committed = read(site, topic)
    assert 0 < len(committed) < len(everything)
    expect(f"committed offsets of {topic.name}", sorted(committed), sorted(expected(True)))
    for partition in topic.partitions:
        fetched = topic.fetch(topic.offset(LATEST, partition), partition, IsolationLevel=1, MaxWaitMs=0)
        expect("no transaction is open", fetched["LastStableOffset"], fetched["HighWatermark"])


def test_three_nodes_erased_under_transactional_load_are_restored_onto_one(new_site: NewSite, prefix: S3Prefix) -> None:
    """Includes Redpanda's restore caveats: `_schemas` returns, and no group is beyond a log end."""
    site = new_site(3, prefix, SECURED).start()
    cluster_id = site.cluster_id()
    topics = [site.new_topic(configs | {"max.message.bytes": "999999"}, partitions=2) for configs in (TIERED, UNTIERED)]
    configs = [site.configs(TOPIC_RESOURCE, topic.name) for topic in topics]
    assert error_code(site.call("AlterUserScramCredentials", 0, {"Upsertions": [scram_credential()]})) == Error.NONE
    with site.connect() as channel:
        assert security.create_acl(channel.connection, USER, topics[0].name) == Error.NONE
        assert security.set_quota(channel.connection, "user", USER, "producer_byte_rate", 1e9) == Error.NONE
    compacted = compacted_topic_with_deleted_keys(site)
    site.await_restorable(compacted)
    users, values = security_state(site), table(compacted)
    commit_offset(site, "behind", topics[0], 3)
    commit_offset(site, "ahead", topics[0], 10**9)

    with load_until_erased(site, topics) as writers:
        for topic, partition in itertools.product(topics, range(2)):
            site.await_restorable(topic, partition, end_offset=60)
        eventually("records are evicted", lambda: topics[0].offset(EARLIEST_LOCAL) > 0)
        site.await_restorable(RemoteTopic(site, "__consumer_offsets"))

    restored = new_site(1, prefix, SECURED | {RESTORE: cluster_id}).start()
    topics = [on(restored, topic) for topic in topics]
    for topic, before in zip(topics, configs, strict=True):
        verify_prefix(restored, topic, writers, uploaded_end=50)
        assert restored.configs(TOPIC_RESOURCE, topic.name) == before
    assert set(values) == {b"filler", *(f"key-{it}".encode() for it in range(5, 10))}
    expect("the compacted topic", table(on(restored, compacted)), values)

    offsets = {group: committed_offset(restored, group, topics[0]) for group in ("behind", "ahead", "live")}
    assert offsets["behind"] == 3
    assert 0 < offsets["ahead"] <= topics[0].offset(LATEST)
    assert 0 < offsets["live"] <= topics[0].offset(LATEST)

    assert security_state(restored) == users
    as_user = client_settings(restored, (USER, USER_PASSWORD))
    expect("the user's records", read_all(restored.bootstrap, topics[0].name, 2, as_user), read(restored, topics[0]))
    denied = Brokers(site.schemas, restored.nodes, (USER, USER_PASSWORD)).metadata(topics[1].name)
    assert error_code(denied) == Error.TOPIC_AUTHORIZATION_FAILED

    # A new transaction does not inherit the state of an old producer.
    before_write, writer = read(restored, topics[0]), TransactionalWriter(client_settings(restored))
    writer.begin()
    writer.send(topics[0].name)
    writer.end(commits=True)
    written = before_write | values_of([writer], topics[0].name, True)
    await_value("records after a new transaction", lambda: read(restored, topics[0]), written)


@pytest.mark.default(normal="restore")
@pytest.mark.needs_only()
def test_restore_after_a_flush_is_exact_and_can_be_repeated(new_site: NewSite, directory: Directory) -> None:
    # Only the flush uploads the active segments.
    configs = RETAINED | {"remote.upload.interval.ms": "3600000"}
    site = new_site(3, directory, configs).start()
    topics = [site.new_topic(TIERED), site.new_topic(UNTIERED)]
    excluded = site.new_topic(UNTIERED | {"remote.backup.enable": "false"})
    for topic in [*topics, excluded]:
        topic.write(2)
        topic.delete_records(5)

    for node_count in (3, 1):
        for topic in topics:
            topic.write(1)
        topics[0].await_evicted()
        ends = [topic.write_batch() + BATCH_RECORDS for topic in topics]
        commit_offset(site, "readers", topics[0], ends[0] - 1)
        site.flush()
        cluster_id = site.cluster_id()
        site.erase()

        site = new_site(node_count, directory, configs | {RESTORE: cluster_id}).start()
        topics = [on(site, topic) for topic in topics]
        for topic, end in zip(topics, ends, strict=True):
            assert (topic.offset(EARLIEST), topic.offset(LATEST)) == (5, end)
            assert len(topic.state()["ReplicaNodes"]) == node_count
            topic.verify(5)
        assert committed_offset(site, "readers", topics[0]) == ends[0] - 1
        assert not on(site, excluded).read()

        # The variable is still set, and must not roll these records back.
        assert [topic.write_batch() for topic in topics] == ends
        site.stop()
        site.start()
        for topic in topics:
            topic.verify(5)


def test_inspect_shows_what_a_restore_returns_and_changes_nothing(new_site: NewSite, prefix: S3Prefix) -> None:
    site = new_site(1, prefix, ONLY_FLUSHES)
    empty = site.command("inspect", prefix.variables[URL])
    assert (empty.returncode, len(empty.stderr.splitlines())) == (1, 1), empty.stderr

    topic = site.start().new_topic()
    topic.write(2)
    site.flush()
    cluster_id = site.cluster_id()
    site.erase()
    objects = prefix.sizes()
    report = site.inspect()
    assert report["cluster_id"] == cluster_id
    assert topic.name in [it["name"] for it in report["topics"]]
    text = site.command("inspect", prefix.variables[URL]).stdout
    assert cluster_id in text
    assert topic.name in text
    assert prefix.sizes() == objects


def test_flush_fails_while_the_bucket_does(new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy) -> None:
    site = new_site(1, prefix).start()
    topic = site.new_topic()
    with proxy.fault("deny", "PUT", topic.prefix()):
        topic.write_batch()
        failed = site.command("flush", "-b", site.bootstrap, "--wait", "1s")
        assert failed.returncode == 10, failed.stdout + failed.stderr
    site.flush()
    assert site.objects(topic)[-1].end_offset == BATCH_RECORDS


def test_flush_and_reclaim_work_right_after_a_node_has_stopped(new_site: NewSite, directory: Directory) -> None:
    """Metadata responses still list the node."""
    site = new_site(3, directory).start()
    site.new_topic().write_batch()
    site.flush()
    site.stop(3)
    eventually("node 3 is fenced", lambda: site.node(1).unfenced_nodes() == [1, 2])
    for command in (["reclaim", "--dry-run"], ["flush"]):
        done = site.command(*command, "-b", site.node(1).bootstrap)
        assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.default(failure="restore")
@pytest.mark.needs_only()
def test_restore_refuses_a_running_cluster_a_wrong_id_and_an_empty_location(
    new_site: NewSite, directory: Directory, tmp_path: Path
) -> None:
    # A restore waits a checkpoint interval for signs of the owner. With a short one, a stall would let it proceed.
    site = new_site(1, directory, ONLY_FLUSHES).start()
    topic, cluster_id = site.new_topic(), site.cluster_id()
    owners = directory.sizes("owner/")
    assert "running" in new_site(1, directory, {RESTORE: cluster_id}).refusal(meanwhile=site.flush)
    assert cluster_id in new_site(1, directory, {RESTORE: "AAAAAAAAAAAAAAAAAAAAAg"}).refusal()
    empty = Directory(tmp_path / "empty")
    assert empty.variables[URL] in new_site(1, empty, {RESTORE: cluster_id}).refusal()
    assert directory.sizes("owner/") == owners
    topic.write(2)
    site.flush()
    topic.await_evicted()
