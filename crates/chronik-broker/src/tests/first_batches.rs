//! An idempotent producer's first batch must be appended before its later ones (ADR 14).

use std::thread;

use bytes::Bytes;
use chronik_metadata::UpdateIsr;
use chronik_protocol::messages::ProduceResponse;
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{
    ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, TimestampMs,
};

use super::leadership::{
    TOPIC, apply, batch, elect_leader, idempotent_options, produce, produce_batch, produce_with,
    replica_fetch, three_brokers,
};
use super::offload::DiskThreads;
use super::{Fixture, Pending, code, take_response, without_deadlock};
use crate::first_batches::{Sequence, WAITING_MAX};
use crate::partition::{Applied, LeaderResponse};

const INDEX: PartitionIndex = PartitionIndex(0);

/// Produces a batch with `acks=all`, lets the followers catch up, and returns the error code.
fn produce_replicated(fixture: &Fixture, records: Bytes) -> ErrorCode {
    replicate(fixture, &produce_batch(fixture, 9, records))
}

fn replicate(fixture: &Fixture, pending: &Pending) -> ErrorCode {
    for node in [2, 3] {
        replica_fetch(fixture, node, fixture.partition("shared", 0).log().log_end_offset().get(), 0);
    }
    let response: ProduceResponse = take_response(pending, 9);
    code(response.responses[0].partition_responses[0].error_code)
}

/// ADR 14, KAFKA-15591: two batches are in flight. The first is rejected, and the second arrives after the cause of the
/// rejection has gone.
#[test]
fn a_producers_first_batch_is_appended_before_its_second() {
    let fixture = three_brokers();
    let produce_replicated =
        |sequence: i32| produce_replicated(&fixture, batch(idempotent_options(sequence)));
    let in_sync = |nodes: &[i32]| {
        let nodes: Vec<NodeId> = nodes.iter().copied().map(NodeId).collect();
        apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &nodes, None).into()]);
    };
    in_sync(&[1]);
    assert_eq!(produce_replicated(0), ErrorCode::NotEnoughReplicas);
    in_sync(&[1, 2, 3]);
    assert_eq!(produce_replicated(1), ErrorCode::LeaderNotAvailable);
    assert_eq!(produce_replicated(0), ErrorCode::None);
    assert_eq!(produce_replicated(1), ErrorCode::None);
    in_sync(&[1]);
    assert_eq!(produce_replicated(2), ErrorCode::NotEnoughReplicas);
    in_sync(&[1, 2, 3]);
    assert_eq!(produce_replicated(3), ErrorCode::OutOfOrderSequenceNumber, "the log detects the gap itself");
}

#[test]
fn a_first_batch_appended_by_another_leader_is_not_awaited() {
    let fixture = three_brokers();
    let error = |pending: &Pending| {
        let response: ProduceResponse = take_response(pending, 9);
        code(response.responses[0].partition_responses[0].error_code)
    };
    elect_leader(&fixture, 2);
    assert_eq!(error(&produce_with(&fixture, 9, idempotent_options(0))), ErrorCode::NotLeaderOrFollower);
    let partition = fixture.partition("shared", 0);
    let records = batch(BatchOptions { partition_leader_epoch: LeaderEpoch(1), ..idempotent_options(0) });
    let position = partition.fetch_position();
    let response = LeaderResponse {
        leader_epoch: position.current_leader_epoch,
        fetched_from: position.fetch_offset,
        error: ErrorCode::None,
        high_watermark: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        diverging: None,
        has_gaps: false,
        records,
    };
    let applied = partition.apply_response(fixture.broker.cluster.clock.now(), response);
    assert!(matches!(applied, Applied::At(_)), "{applied:?}");
    elect_leader(&fixture, 1);
    let pending = produce_with(&fixture, 9, idempotent_options(1));
    for node in [2, 3] {
        replica_fetch(&fixture, node, 2, 0);
    }
    assert_eq!(error(&pending), ErrorCode::None);
}

fn of_size(sequence: i32, len_bytes: usize) -> Bytes {
    let mut builder = BatchBuilder::new(idempotent_options(sequence));
    builder.append(TimestampMs(1_000_000), None, Some(&vec![7_u8; len_bytes]), &[]).unwrap();
    builder.finish().unwrap().freeze()
}

fn with_nearly_full_disk() -> Fixture {
    let fixture = three_brokers();
    // Another producer's record creates the segment.
    drop(produce(&fixture, 9));
    fixture.disk.set_capacity_bytes(Some(fixture.disk.used_bytes() + 20_000));
    fixture
}

/// A producer whose state has expired does not start at 0.
#[test]
fn a_first_batch_rejected_by_a_full_disk_is_awaited() {
    for (first, second) in [(0, 1), (500, 501), (i32::MAX, 0)] {
        let fixture = with_nearly_full_disk();
        assert_eq!(produce_replicated(&fixture, of_size(first, 100_000)), ErrorCode::KafkaStorageError);
        assert_eq!(produce_replicated(&fixture, of_size(second, 100)), ErrorCode::LeaderNotAvailable);
        fixture.disk.set_capacity_bytes(None);
        assert_eq!(produce_replicated(&fixture, of_size(first, 100_000)), ErrorCode::None);
        assert_eq!(produce_replicated(&fixture, of_size(second, 100)), ErrorCode::None);
    }
}

#[test]
fn a_batch_that_arrives_while_the_first_fails_on_a_disk_thread_is_rejected() {
    without_deadlock(|| {
        let fixture = with_nearly_full_disk();
        let threads = DiskThreads::after_a_pause(&fixture);
        // The retry fails in the same way.
        for _ in 0..2 {
            let write = fixture.disk.block_next_write();
            let pending = thread::scope(|scope| {
                let first =
                    scope.spawn(|| (produce_batch(&fixture, 9, of_size(0, 100_000)), threads.run()).0);
                write.wait_until_started();
                let second = produce_batch(&fixture, 9, of_size(1, 100));
                write.release();
                [first.join().unwrap(), second]
            });
            threads.run();
            let codes = pending.map(|it| replicate(&fixture, &it));
            assert_eq!(codes, [ErrorCode::KafkaStorageError, ErrorCode::LeaderNotAvailable]);
        }
        fixture.disk.set_capacity_bytes(None);
        let pending = [of_size(0, 100_000), of_size(1, 100)].map(|it| produce_batch(&fixture, 9, it));
        threads.run();
        assert_eq!(pending.map(|it| replicate(&fixture, &it)), [ErrorCode::None; 2]);
        assert_eq!(fixture.partition("shared", 0).log().log_end_offset(), Offset(3));
    });
}

#[test]
fn a_batch_that_is_queued_with_a_failing_first_batch_is_rejected() {
    for first in [0, 500] {
        let fixture = with_nearly_full_disk();
        let threads = DiskThreads::after_a_pause(&fixture);
        // The duplicate makes the log write the first batch alone.
        let batches = [of_size(first, 100_000), of_size(first, 100_000), of_size(first + 1, 100)];
        let pending = batches.map(|it| produce_batch(&fixture, 9, it));
        threads.run();
        let full = ErrorCode::KafkaStorageError;
        assert_eq!(pending.map(|it| replicate(&fixture, &it)), [full, full, ErrorCode::LeaderNotAvailable]);
    }
}

#[test]
fn beyond_the_limit_of_tracked_batches_only_the_affected_partition_waits() {
    let fixture = with_nearly_full_disk();
    fixture.create_topic("other", 3, &[]);
    let (partitions, image) = (&fixture.broker.partitions, fixture.broker.cluster.metadata.image());
    let topic = image.topic("other").unwrap();
    let other = (0..3).find_map(|index| partitions.partition_of(topic, PartitionIndex(index)).ok()).unwrap();
    for producer in (1_000..).take(WAITING_MAX + 1).map(ProducerId) {
        let sequence = Sequence { producer, epoch: ProducerEpoch(0), base: 0 };
        other.record_rejection(Some(sequence), ErrorCode::NotEnoughReplicas);
    }
    let expired =
        |sequence| batch(BatchOptions { producer_id: ProducerId(999), ..idempotent_options(sequence) });
    assert_eq!(produce_replicated(&fixture, expired(500)), ErrorCode::None);
    assert_eq!(produce_replicated(&fixture, of_size(0, 100_000)), ErrorCode::KafkaStorageError);
    assert_eq!(produce_replicated(&fixture, of_size(1, 100)), ErrorCode::LeaderNotAvailable);
    fixture.disk.set_capacity_bytes(None);
    for records in [expired(501), of_size(0, 100_000), of_size(1, 100)] {
        assert_eq!(produce_replicated(&fixture, records), ErrorCode::None);
    }
}

#[test]
fn a_first_batch_corrupted_in_transit_is_awaited() {
    let fixture = three_brokers();
    let mut damaged = batch(idempotent_options(0)).to_vec();
    *damaged.last_mut().unwrap() ^= 1;
    assert_eq!(produce_replicated(&fixture, damaged.into()), ErrorCode::CorruptMessage);
    assert_eq!(produce_replicated(&fixture, batch(idempotent_options(1))), ErrorCode::LeaderNotAvailable);
    assert_eq!(produce_replicated(&fixture, batch(idempotent_options(0))), ErrorCode::None);
    assert_eq!(produce_replicated(&fixture, batch(idempotent_options(1))), ErrorCode::None);
}

#[test]
fn the_first_batch_of_a_new_producer_epoch_is_awaited() {
    let fixture = three_brokers();
    let of_epoch = |epoch: i16, sequence: i32| {
        batch(BatchOptions { producer_epoch: ProducerEpoch(epoch), ..idempotent_options(sequence) })
    };
    assert_eq!(produce_replicated(&fixture, of_epoch(0, 0)), ErrorCode::None);
    let in_sync = |nodes: &[i32]| {
        let nodes: Vec<NodeId> = nodes.iter().copied().map(NodeId).collect();
        apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &nodes, None).into()]);
    };
    in_sync(&[1]);
    assert_eq!(produce_replicated(&fixture, of_epoch(1, 0)), ErrorCode::NotEnoughReplicas);
    in_sync(&[1, 2, 3]);
    assert_eq!(produce_replicated(&fixture, of_epoch(1, 1)), ErrorCode::LeaderNotAvailable);
    assert_eq!(produce_replicated(&fixture, of_epoch(1, 0)), ErrorCode::None);
    assert_eq!(produce_replicated(&fixture, of_epoch(1, 1)), ErrorCode::None);
}
