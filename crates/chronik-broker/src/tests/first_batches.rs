//! An idempotent producer's first batch must be appended before its later ones (ADR 14).

use bytes::Bytes;
use chronik_metadata::UpdateIsr;
use chronik_protocol::messages::ProduceResponse;
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerEpoch, TimestampMs};

use super::leadership::{
    TOPIC, apply, batch, elect_leader, idempotent_options, produce, produce_batch, produce_with,
    replica_fetch, three_brokers,
};
use super::{Fixture, Pending, code, take_response};
use crate::partition::{Applied, LeaderResponse};

const INDEX: PartitionIndex = PartitionIndex(0);

/// Produces a batch with `acks=all`, lets the followers catch up, and returns the error code.
fn produce_replicated(fixture: &Fixture, records: Bytes) -> ErrorCode {
    let pending = produce_batch(fixture, 9, records);
    for node in [2, 3] {
        replica_fetch(fixture, node, fixture.partition("shared", 0).log().log_end_offset().get(), 0);
    }
    let response: ProduceResponse = take_response(&pending, 9);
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

/// Here the log itself rejects the batch with a transient error, rather than the broker before the append.
#[test]
fn a_first_batch_rejected_by_a_full_disk_is_awaited() {
    let fixture = three_brokers();
    let of_size = |sequence: i32, len_bytes: usize| {
        let mut builder = BatchBuilder::new(idempotent_options(sequence));
        builder.append(TimestampMs(1_000_000), None, Some(&vec![7_u8; len_bytes]), &[]).unwrap();
        builder.finish().unwrap().freeze()
    };
    // Another producer's record creates the segment.
    drop(produce(&fixture, 9));
    fixture.disk.set_capacity_bytes(Some(fixture.disk.used_bytes() + 20_000));
    assert_eq!(produce_replicated(&fixture, of_size(0, 100_000)), ErrorCode::KafkaStorageError);
    assert_eq!(produce_replicated(&fixture, of_size(1, 100)), ErrorCode::LeaderNotAvailable);
    fixture.disk.set_capacity_bytes(None);
    assert_eq!(produce_replicated(&fixture, of_size(0, 100_000)), ErrorCode::None);
    assert_eq!(produce_replicated(&fixture, of_size(1, 100)), ErrorCode::None);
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
