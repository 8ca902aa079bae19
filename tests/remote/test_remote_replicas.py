"""Elections, new replicas and restarts of tiered partitions, on three nodes."""

from __future__ import annotations

import pytest
from brokers import EARLIEST, LATEST, Error, await_value, error_code, until_successful
from remote_site import Site
from remote_topic import BATCH_RECORDS, EARLIEST_LOCAL, MIB, SEGMENT_RECORDS, TIERED, UNTIERED, UPLOADED, RemoteTopic
from s3_proxy import S3Proxy

import wire
from cluster import eventually
from schema_codec import Message

pytestmark = [
    pytest.mark.suite("remote-cluster", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]


def end_of_epoch(topic: RemoteTopic, epoch: int) -> tuple[int, int]:
    """Return the epoch and the end offset of an OffsetForLeaderEpoch response."""
    topics = [{"Topic": topic.name, "Partitions": [{"Partition": 0, "LeaderEpoch": epoch}]}]
    response = topic.brokers.call("OffsetForLeaderEpoch", 4, {"ReplicaId": -1, "Topics": topics}, topic.leader())
    assert error_code(response) == Error.NONE
    (partition,) = response["Topics"][0]["Partitions"]
    return partition["LeaderEpoch"], partition["EndOffset"]


def test_new_leader_near_retention_bytes_counts_nothing_twice(site: Site) -> None:
    """KAFKA-20732"""
    # Both tiers have all 3.5 MiB.
    topic = site.new_topic(UPLOADED | {"retention.bytes": str(4 * MIB)})
    topic.write_objects(4)
    for leader in (2, 3):
        topic.move_leader(leader)
        site.storage.await_checkpoints(3)
        assert topic.offset(EARLIEST) == 0
    topic.verify()


def test_restart_of_the_only_replica_keeps_the_earliest_offset(site: Site) -> None:
    """KAFKA-15351"""
    topic = site.new_topic(replicas=[3])
    topic.write(3)
    local_start = topic.await_evicted()
    for stop in (site.node(3).stop, site.node(3).kill):
        stop()
        site.start()
        assert (topic.offset(EARLIEST), topic.offset(EARLIEST_LOCAL)) == (0, local_start)
        topic.verify()


def test_retention_yields_a_valid_start_on_leaders_with_different_segments(site: Site) -> None:
    """KAFKA-16890"""
    topic = site.new_topic(UPLOADED | {"segment.bytes": str(3 * MIB // 2)}, [1, 2])
    site.stop(2)
    topic.write_objects(4)
    topic.configure({"segment.bytes": MIB})
    site.start()
    assert topic.segment_offsets(site.node(1))[1] != topic.segment_offsets(site.node(2))[1]

    topic.move_leader(2)
    end = topic.write_objects(1)
    topic.configure({"retention.bytes": 2 * MIB, "local.retention.bytes": 1})
    topic.await_evicted()
    eventually("retention moves the start", lambda: topic.offset(EARLIEST) >= 2 * SEGMENT_RECORDS)
    site.await_no_garbage(topic)
    start = topic.offset(EARLIEST)
    # A record has 32 KiB.
    assert end - start >= 64
    for leader in (2, 1):
        topic.move_leader(leader)
        assert topic.offset(EARLIEST) == start
        topic.verify(start)


@pytest.mark.parametrize("configs", [TIERED, UNTIERED], ids=["tiered", "backup-only"])
def test_unclean_leader_adopts_the_uploaded_records_and_uploads_without_a_gap(
    site: Site, configs: dict[str, str]
) -> None:
    """KAFKA-15241"""
    topic = site.new_topic(configs | {"unclean.leader.election.enable": "true"}, [1, 2])
    topic.write_batch()
    site.stop(2)
    end = topic.write(2)
    site.await_restorable(topic)
    site.node(1).kill()
    site.start(2)

    assert topic.write_batch() == end
    topic.write(2)
    site.await_backup(topic)
    objects = site.objects(topic)
    assert [it.base_offset for it in objects] == [0, *(it.end_offset for it in objects[:-1])]
    topic.verify()
    site.start()
    topic.move_leader(1)
    topic.verify()


def test_every_replica_keeps_evicting_while_the_leader_moves(site: Site) -> None:
    """Aiven issues 562 and 596"""
    topic = site.new_topic()
    topic.write(1)
    for leader in (2, 3, 1, 3):
        topic.write(1)
        topic.move_leader(leader)
        topic.await_evicted()
    topic.verify()


def test_new_and_moved_replicas_copy_only_the_local_tail(site: Site, proxy: S3Proxy) -> None:
    topic = site.new_topic(replicas=[1])
    topic.write(4)
    local_start = topic.await_evicted()
    # The eviction has read the objects' trailers.
    reads = proxy.seen("GET", rf"{topic.prefix()}.*\.data")
    for replicas in ([1, 2], [3, 2]):
        topic.reassign(*replicas)
        for node in topic.running_replicas():
            assert topic.segment_offsets(node) == [local_start]
    assert proxy.seen("GET", rf"{topic.prefix()}.*\.data") == reads
    assert topic.offset(EARLIEST) == 0
    topic.write(1)
    topic.await_evicted()
    topic.verify()


def test_follower_behind_the_leaders_local_start_rejoins_and_can_lead(site: Site) -> None:
    topic = site.new_topic(replicas=[1, 2])
    topic.write_batch()
    site.stop(2)
    topic.write(3)
    local_start = topic.await_evicted()
    site.start()
    assert topic.segment_offsets(site.node(2)) == [local_start]
    topic.move_leader(2)
    assert topic.offset(EARLIEST) == 0
    topic.verify()


def test_leader_epochs_of_evicted_records_are_known_to_old_and_new_replicas(site: Site) -> None:
    topic = site.new_topic(replicas=[1, 2])
    ends = {}
    for leader in (2, 1):
        epoch = topic.leader_epoch()
        ends[epoch] = topic.write(1)
        topic.move_leader(leader)
    topic.write(2)
    assert topic.await_evicted() > max(ends.values())
    for replicas in ([1, 2], [3]):
        topic.reassign(*replicas)
        assert [end_of_epoch(topic, epoch) for epoch in ends] == list(ends.items())
        assert topic.list_offset(EARLIEST)["LeaderEpoch"] == min(ends)


def test_idempotent_retry_is_recognized_by_a_replica_that_never_had_the_batch(site: Site) -> None:
    topic = site.new_topic(replicas=[1])

    def init_producer() -> Message:
        response = site.call("InitProducerId", 4, {"TransactionalId": None, "TransactionTimeoutMs": 60_000})
        assert error_code(response) == Error.NONE
        return response

    # A broker's first producer id needs the controller, which may be changing.
    producer = until_successful(init_producer)

    def send(sequence: int) -> tuple[int, int]:
        identity = {"producer_id": producer["ProducerId"], "producer_epoch": producer["ProducerEpoch"]}
        return topic.send_batch(wire.batch(b"value", base_sequence=sequence, **identity).encode())

    assert [send(0), send(1)] == [(Error.NONE, 0), (Error.NONE, 1)]
    end = topic.write(2) + BATCH_RECORDS
    topic.write_batch()
    topic.await_evicted()
    topic.reassign(2)

    # The new leader may return a retriable error until it has the producer's state.
    await_value("the response to the retry", lambda: send(1), (Error.NONE, 1))
    assert topic.offset(LATEST) == end
    assert send(5)[0] == Error.OUT_OF_ORDER_SEQUENCE_NUMBER
    assert send(2) == (Error.NONE, end)
