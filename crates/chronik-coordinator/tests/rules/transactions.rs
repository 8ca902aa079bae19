//! Offsets that are committed as part of a transaction.

use chronik_coordinator::{Coordinator as _, Producer, Response};
use chronik_protocol::messages::TxnOffsetCommitRequestV6;
use chronik_protocol::messages::txn_offset_commit_request_v6::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use chronik_protocol::records::{ControlType, EndTxnMarker};
use chronik_types::{ErrorCode, Offset, ProducerEpoch, ProducerId};

use crate::common::{Commit, Harness, Join, error, replayed};

const PRODUCER: Producer = Producer { id: ProducerId(7), epoch: ProducerEpoch(0) };
const COMMIT: EndTxnMarker = EndTxnMarker { control_type: ControlType::Commit, coordinator_epoch: 3 };
const ABORT: EndTxnMarker = EndTxnMarker { control_type: ControlType::Abort, coordinator_epoch: 3 };

/// Commits partition 0 of `t0` in a transaction, with or without a member and generation.
fn commit(harness: &mut Harness, offset: i64, generation_id: i32, member_id: &str) -> ErrorCode {
    let context = harness.context_v(3);
    let request = TxnOffsetCommitRequestV6 {
        transactional_id: "id".to_owned(),
        group_id: "g".to_owned(),
        producer_id: PRODUCER.id.get(),
        producer_epoch: PRODUCER.epoch.get(),
        generation_id_or_member_epoch: generation_id,
        member_id: member_id.to_owned(),
        group_instance_id: None,
        topics: vec![TxnOffsetCommitRequestTopic {
            topic_id: chronik_types::TopicId::ZERO,
            name: "t0".to_owned(),
            partitions: vec![TxnOffsetCommitRequestPartition {
                committed_offset: offset,
                ..Default::default()
            }],
        }],
    };
    let effects =
        harness.coordinator.txn_offset_commit(harness.now, &context, &request, &crate::common::TestTopics);
    harness.execute(effects);
    match harness.response(context.request_id) {
        Some(Response::TxnOffsetCommit(response)) => error(response.topics[0].partitions[0].error_code),
        other => panic!("no response to the commit: {other:?}"),
    }
}

fn end(harness: &mut Harness, marker: EndTxnMarker) {
    let context = harness.context();
    let effects = harness.coordinator.end_transaction(harness.now, context.request_id, PRODUCER, marker);
    harness.execute(effects);
    assert_eq!(harness.response(context.request_id), Some(&Response::Ended(ErrorCode::None)));
}

/// A repeated commit or marker changes nothing.
#[test]
fn transactional_offsets_are_visible_only_after_a_commit_marker() {
    let mut harness = Harness::new();
    for _ in 0..2 {
        assert_eq!(commit(&mut harness, 5, -1, ""), ErrorCode::None);
    }
    let unstable = ErrorCode::UnstableOffsetCommit.code();
    assert_eq!(harness.fetch("g", "t0", 0).error_code, unstable);
    end(&mut harness, COMMIT);
    assert_eq!(harness.fetched("g", "t0", 0), 5);
    commit(&mut harness, 6, -1, "");
    end(&mut harness, ABORT);
    end(&mut harness, ABORT);
    assert_eq!(harness.fetched("g", "t0", 0), 5);
}

/// An offset without a marker is still pending after a load.
#[test]
fn replay_restores_pending_transactional_offsets() {
    let mut harness = Harness::new();
    commit(&mut harness, 5, -1, "");
    for (marker, offset) in [(None, -1), (Some(ABORT), -1), (Some(COMMIT), 5)] {
        let mut coordinator = replayed(&[], &harness.config, 9);
        coordinator.replay(Offset(0), Some(PRODUCER), &harness.log[0]).unwrap();
        if let Some(marker) = marker {
            coordinator.replay_marker(Offset(1), PRODUCER, marker);
        }
        drop(coordinator.loaded(harness.now));
        harness.coordinator = coordinator;
        let found = harness.fetch("g", "t0", 0);
        assert_eq!(found.committed_offset, offset);
        assert_eq!(found.error_code != 0, marker.is_none());
    }
}

/// KIP-447.
#[test]
fn stale_member_cannot_commit_transactional_offsets() {
    let mut harness = Harness::new();
    assert_eq!(commit(&mut harness, 5, 3, "gone"), ErrorCode::IllegalGeneration);
    let members = harness.stable_group("g", 1);
    assert_eq!(commit(&mut harness, 5, 0, &members[0]), ErrorCode::IllegalGeneration);
    assert_eq!(commit(&mut harness, 5, 1, "unknown"), ErrorCode::UnknownMemberId);
    assert_eq!(commit(&mut harness, 5, 1, &members[0]), ErrorCode::None);
    assert_eq!(commit(&mut harness, 5, -1, ""), ErrorCode::None, "a producer without group metadata");
    // While the group waits for its assignment, it accepts offsets of records that were already processed.
    harness.send_join(&Join { member_id: &members[0], ..Join::default() });
    assert_eq!(harness.state("g"), "CompletingRebalance");
    assert_eq!(commit(&mut harness, 6, 2, &members[0]), ErrorCode::None);
}

/// Otherwise the commit marker would find no offsets to apply.
#[test]
fn group_with_an_open_transaction_does_not_expire() {
    let mut harness = Harness::new();
    commit(&mut harness, 5, -1, "");
    let retention_ms = u64::try_from(harness.config.offsets_retention_ms()).unwrap();
    harness.advance(2 * retention_ms);
    assert_eq!(harness.state("g"), "Empty");
    end(&mut harness, COMMIT);
    assert_eq!(harness.fetched("g", "t0", 0), 5);
}

/// The offset counterpart of a delayed `EndTxn` (KAFKA-17754).
#[test]
fn delayed_transactional_commit_does_not_rewind_the_group() {
    let mut harness = Harness::new();
    let mut send = |connection, producer_epoch| {
        let mut context = harness.context_v(3);
        context.connection = connection;
        let request = TxnOffsetCommitRequestV6 {
            group_id: "g".to_owned(),
            producer_id: 7,
            producer_epoch,
            generation_id_or_member_epoch: -1,
            ..Default::default()
        };
        let topics = &crate::common::TestTopics;
        let effects = harness.coordinator.txn_offset_commit(harness.now, &context, &request, topics);
        harness.execute(effects);
        harness.response(context.request_id) == Some(&Response::Superseded)
    };
    assert_eq!([send(3, 0), send(4, 0), send(3, 0), send(4, 0)], [false, false, true, false]);
    // The producer that takes over may have an older connection.
    assert_eq!([send(2, 1), send(1, 1)], [false, true]);
}

#[test]
fn the_later_of_a_plain_and_a_transactional_commit_wins_live_and_on_replay() {
    for writers in [[None, Some(PRODUCER)], [Some(PRODUCER), None]] {
        let mut harness = Harness::new();
        let mut loading = replayed(&[], &harness.config, 9);
        for ((at, offset), writer) in [(0, 8), (1, 5)].into_iter().zip(writers) {
            let code = match writer {
                Some(_) => commit(&mut harness, offset, -1, ""),
                None => harness.commit(&Commit { offset, ..Commit::default() }),
            };
            assert_eq!(code, ErrorCode::None);
            loading.replay(Offset(at), writer, harness.log.last().unwrap()).unwrap();
        }
        end(&mut harness, COMMIT);
        assert_eq!(harness.fetched("g", "t0", 0), 5, "live, {writers:?}");
        loading.replay_marker(Offset(2), PRODUCER, COMMIT);
        drop(loading.loaded(harness.now));
        harness.coordinator = loading;
        assert_eq!(harness.fetched("g", "t0", 0), 5, "on replay, {writers:?}");
    }
}
