//! Both sides of replication: this broker as a follower that applies leader responses, and as the leader that sends
//! them.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use chronik_disk::{Crash, Disk as _};
use chronik_log::{AppendError, AppendOrigin, Appended, LogError, PendingBatch, ReadData, ReadRequest};
use chronik_metadata::{ConfigResource, DeleteTopic, SetConfig, UpdateIsr};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ReplicaState};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{FetchRequest, FetchResponse, ProduceResponse};
use chronik_protocol::records::{BatchBuilder, BatchOptions, patch_append};
use chronik_replication::follower::EpochEnd;
use chronik_types::{
    ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, ProducerEpoch, ProducerId, TimestampMs, TopicId,
};
use parking_lot::Mutex;

use super::leadership::{
    TOPIC, apply, create_shared, elect_leader, elect_leader_of, produce, replica_fetch, three_brokers,
};
use super::{Fixture, LOG_DIR, code, take_response};
use crate::clock::Clock as _;
use crate::node::Task;
use crate::partition::{Applied, Confirmation, LeaderResponse, Partition};

/// A batch of one record.
pub(super) fn batch(value: &str) -> BytesMut {
    batch_with(BatchOptions::default(), value)
}

fn batch_with(options: BatchOptions, value: &str) -> BytesMut {
    let mut builder = BatchBuilder::new(options);
    builder.append(TimestampMs(1_000_000), None, Some(value.as_bytes()), &[]).unwrap();
    builder.finish().unwrap()
}

/// A batch of one record from an idempotent producer.
fn idempotent(sequence: i32, value: &str) -> BytesMut {
    let options = BatchOptions {
        producer_id: ProducerId(5),
        producer_epoch: ProducerEpoch(0),
        base_sequence: sequence,
        ..BatchOptions::default()
    };
    batch_with(options, value)
}

/// The batch as a leader's log stores it, with its offset and leader epoch.
pub(super) fn as_stored(mut batch: BytesMut, offset: i64, epoch: i32) -> Bytes {
    patch_append(&mut batch, Offset(offset), LeaderEpoch(epoch));
    batch.freeze()
}

/// A response without records to a fetch at offset `from` in `epoch`.
pub(super) fn empty_response(epoch: i32, from: i64, high_watermark: i64) -> LeaderResponse {
    LeaderResponse {
        leader_epoch: LeaderEpoch(epoch),
        fetched_from: Offset(from),
        error: ErrorCode::None,
        high_watermark: Offset(high_watermark),
        log_start_offset: Offset(0),
        diverging: None,
        has_gaps: false,
        records: Bytes::new(),
    }
}

pub(super) fn diverging(epoch: i32, from: i64, (at_epoch, end): (i32, i64)) -> LeaderResponse {
    let end = EpochEnd { leader_epoch: LeaderEpoch(at_epoch), end_offset: Offset(end) };
    LeaderResponse { diverging: Some(end), ..empty_response(epoch, from, 0) }
}

/// Applies a leader response to `shared-0`, and returns the next fetch offset and the last fetched epoch.
pub(super) fn apply_response(fixture: &Fixture, response: LeaderResponse) -> (i64, i32) {
    let applied = fixture.partition("shared", 0).apply_response(fixture.clock.now(), response);
    let (Applied::At(position) | Applied::Wait { position, .. }) = applied else {
        panic!("the broker is not following: {applied:?}")
    };
    (position.fetch_offset.get(), position.last_fetched_epoch.get())
}

/// Replicates a first record from the leader of epoch 1.
pub(super) fn replicate_first_record(fixture: &Fixture, value: &str) {
    let records = as_stored(batch(value), 0, 1);
    assert_eq!(apply_response(fixture, LeaderResponse { records, ..empty_response(1, 0, 1) }), (1, 1));
}

/// Appends a client's batch to `shared-0` with `acks=1`.
pub(super) fn write(fixture: &Fixture, batch: BytesMut) -> Result<Appended, AppendError> {
    let result = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&result);
    let done = Box::new(move |_, appended| *slot.lock() = Some(appended));
    let partition = fixture.partition("shared", 0);
    partition.append_with(fixture.clock.now(), batch, AppendOrigin::Client, Confirmation::Appended, done);
    result.lock().take().expect("the append completes immediately")
}

/// All bytes of a partition's log.
pub(super) fn contents(partition: &Partition) -> Vec<u8> {
    let mut found = Vec::new();
    let mut next = partition.log().log_start_offset();
    while next < partition.log().log_end_offset() {
        let read = partition
            .log()
            .read(ReadRequest {
                start_offset: next,
                max_bytes: 1 << 20,
                at_least_one_batch: true,
                upper_bound_offset: partition.log().log_end_offset(),
            })
            .unwrap();
        match read.data {
            ReadData::Memory(parts) => found.extend(parts.iter().flat_map(|part| part.to_vec())),
            ReadData::File(region) => {
                let mut bytes = vec![0; usize::try_from(region.len_bytes).unwrap()];
                assert_eq!(region.file.read_at(&mut bytes, region.position).unwrap(), bytes.len());
                found.extend(bytes);
            }
            ReadData::Empty => panic!("empty read below the log end offset"),
        }
        next = read.next_offset;
    }
    found
}

#[test]
fn kip_101_a_followers_high_watermark_is_the_leaders_capped_at_its_log_end_and_persists() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let records = [as_stored(batch("a"), 0, 1), as_stored(batch("b"), 1, 1)].concat().into();
    assert_eq!(apply_response(&fixture, LeaderResponse { records, ..empty_response(1, 0, 5) }), (2, 1));
    let high_watermark = |fixture: &Fixture| fixture.partition("shared", 0).high_watermark();
    assert_eq!(high_watermark(&fixture), Offset(2), "capped at the log end offset");
    let records = as_stored(batch("c"), 2, 1);
    assert_eq!(apply_response(&fixture, LeaderResponse { records, ..empty_response(1, 2, 1) }), (3, 1));
    assert_eq!(high_watermark(&fixture), Offset(2), "a lower leader value does not lower it");
    // A new leader also starts with a lower high watermark. The follower does not truncate to it.
    elect_leader(&fixture, 3);
    assert_eq!(apply_response(&fixture, empty_response(2, 3, 0)), (3, 1));
    assert_eq!(high_watermark(&fixture), Offset(2));
    let fixture = fixture.restart();
    assert_eq!(high_watermark(&fixture), Offset(2), "the high watermark survives a restart");
    assert_eq!(fixture.partition("shared", 0).log().log_end_offset(), Offset(3));
}

/// The responses that carry the high watermark also carry records, which a full disk rejects. Uncommitted records
/// cannot be deleted, so without the new high watermark the disk would stay full.
#[test]
fn a_follower_with_a_full_disk_still_updates_its_high_watermark_and_log_start() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let records = [as_stored(batch("a"), 0, 1), as_stored(batch("b"), 1, 1)].concat().into();
    assert_eq!(apply_response(&fixture, LeaderResponse { records, ..empty_response(1, 0, 0) }), (2, 1));
    fixture.disk.set_capacity_bytes(Some(fixture.disk.used_bytes()));
    let records = as_stored(batch("c"), 2, 1);
    let fetched_partition =
        LeaderResponse { records, log_start_offset: Offset(1), ..empty_response(1, 2, 3) };
    assert_eq!(apply_response(&fixture, fetched_partition), (2, 1));
    let partition = fixture.partition("shared", 0);
    assert_eq!((partition.log().log_start_offset(), partition.high_watermark()), (Offset(1), Offset(2)));
}

/// A leader assumes that a follower has all records below its fetch offset. A follower with a hole truncates to the
/// hole once it has left the ISR. A leader that is alone in the ISR continues with the log that it has.
#[test]
fn a_follower_with_a_hole_in_its_log_refetches_from_the_hole() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let records = [as_stored(batch("a"), 0, 1), as_stored(batch("b"), 1, 1), as_stored(batch("c"), 2, 1)];
    assert_eq!(
        apply_response(
            &fixture,
            LeaderResponse { records: records.concat().into(), ..empty_response(1, 0, 3) }
        ),
        (3, 1)
    );
    let fixture = restart_with_hole(fixture, 1);
    assert_eq!(
        hole(&fixture),
        (3, Some(1), (1, 1)),
        "in the ISR, the follower keeps its log and fetches at the hole"
    );
    update_isr(&fixture, &[2, 3]);
    apply_response(&fixture, empty_response(1, 1, 3));
    assert_eq!(hole(&fixture), (1, None, (1, 1)));
    assert_eq!(fixture.partition("shared", 0).high_watermark(), Offset(1));
    let records = records[1..].concat().into();
    assert_eq!(apply_response(&fixture, LeaderResponse { records, ..empty_response(1, 1, 3) }), (3, 1));
    update_isr(&fixture, &[1, 2, 3]);

    let fixture = restart_with_hole(fixture, 1);
    elect_leader(&fixture, 1);
    assert_eq!(hole(&fixture), (3, Some(1), (1, 1)), "another member of the ISR is a better leader");
    update_isr(&fixture, &[1]);
    fixture.run(Task::Controller);
    assert_eq!(hole(&fixture), (3, None, (3, 1)));
    update_isr(&fixture, &[1, 3]);
    elect_leader(&fixture, 3);
    assert_eq!(hole(&fixture), (3, None, (3, 1)), "after the broker has led, its log is authoritative");
    assert!(!fixture.disk.exists(&Path::new(LOG_DIR).join("shared-0/hole")).unwrap());
}

/// A follower that has lost its first segments refetches from its old log start, if the leader still has those records.
#[test]
fn a_follower_that_lost_the_start_of_its_log_refetches_it_if_the_leader_has_it() {
    let records = [as_stored(batch("a"), 0, 1), as_stored(batch("b"), 1, 1), as_stored(batch("c"), 2, 1)];
    let late = || {
        let fixture = three_brokers();
        elect_leader(&fixture, 2);
        let partition = fixture.partition("shared", 0);
        partition.log().truncate_fully_and_start_at(fixture.clock.now(), Offset(1)).unwrap();
        drop(partition);
        let tail = records[1..].concat().into();
        assert_eq!(
            apply_response(&fixture, LeaderResponse { records: tail, ..empty_response(1, 1, 3) }),
            (3, 1)
        );
        let fixture = restart_with_hole(fixture, 0);
        assert_eq!(hole(&fixture), (3, Some(0), (0, -1)));
        fixture
    };
    let fixture = late();
    assert_eq!(
        apply_response(&fixture, LeaderResponse { log_start_offset: Offset(1), ..empty_response(1, 0, 3) }),
        (3, 1)
    );
    assert_eq!(hole(&fixture), (3, None, (3, 1)), "the leader has deleted the lost records too");

    let fixture = late();
    let all = || LeaderResponse { records: records.concat().into(), ..empty_response(1, 0, 3) };
    assert_eq!(apply_response(&fixture, all()), (0, -1));
    assert_eq!(hole(&fixture), (3, Some(0), (0, -1)), "the follower is still in the ISR");
    update_isr(&fixture, &[2, 3]);
    assert_eq!(hole(&fixture), (3, Some(0), (0, -1)), "the follower waits for the leader's log start");
    let not_leader = LeaderResponse {
        error: ErrorCode::NotLeaderOrFollower,
        log_start_offset: Offset(-1),
        ..empty_response(1, 0, 0)
    };
    assert_eq!(apply_response(&fixture, not_leader), (0, -1));
    assert_eq!(hole(&fixture), (3, Some(0), (0, -1)));
    assert_eq!(apply_response(&fixture, all()), (0, -1));
    assert_eq!(hole(&fixture), (0, None, (0, -1)));
    assert_eq!(apply_response(&fixture, all()), (3, 1));
    assert_eq!(fixture.partition("shared", 0).log().log_start_offset(), Offset(0));
}

/// The leader's log start offset says nothing about a later hole.
#[test]
fn a_follower_that_lost_its_log_start_and_later_records_truncates_at_the_later_hole() {
    let records: Vec<Bytes> = (0..4).map(|at| as_stored(batch("a"), at, 1)).collect();
    let late = || {
        let fixture = three_brokers();
        elect_leader(&fixture, 2);
        let partition = fixture.partition("shared", 0);
        partition.log().truncate_fully_and_start_at(fixture.clock.now(), Offset(1)).unwrap();
        drop(partition);
        let tail = records[1..].concat().into();
        assert_eq!(
            apply_response(&fixture, LeaderResponse { records: tail, ..empty_response(1, 1, 4) }),
            (4, 1)
        );
        let fixture = restart_with_holes(fixture, "0\n2\n");
        assert_eq!(hole(&fixture), (4, Some(0), (0, -1)));
        fixture
    };
    let out_of_range = || LeaderResponse {
        error: ErrorCode::OffsetOutOfRange,
        log_start_offset: Offset(1),
        ..empty_response(1, 0, 4)
    };
    let resume = |fixture: &Fixture| {
        apply_response(fixture, empty_response(1, 2, 4));
        assert_eq!(hole(fixture), (2, None, (2, 1)));
        let records = records[2..].concat().into();
        assert_eq!(apply_response(fixture, LeaderResponse { records, ..empty_response(1, 2, 4) }), (4, 1));
    };
    // The leader responds before the follower has left the ISR.
    let fixture = late();
    assert_eq!(apply_response(&fixture, out_of_range()), (2, 1));
    assert_eq!(hole(&fixture), (4, Some(2), (2, 1)), "the follower is still in the ISR");
    update_isr(&fixture, &[2, 3]);
    resume(&fixture);
    // The leader responds after the follower has left the ISR.
    let fixture = late();
    update_isr(&fixture, &[2, 3]);
    assert_eq!(hole(&fixture).1, Some(0), "the follower waits for the leader's log start");
    assert_eq!(apply_response(&fixture, out_of_range()), (2, 1));
    resume(&fixture);
}

/// Restarts the node with a hole in its log at `offset`.
pub(super) fn restart_with_hole(fixture: Fixture, offset: i64) -> Fixture {
    restart_with_holes(fixture, &format!("{offset}\n"))
}

/// Restarts the node with these contents in the `hole` file of `shared-0`.
fn restart_with_holes(fixture: Fixture, file: &str) -> Fixture {
    let stopped = fixture.shut_down();
    stopped.disk.replace_file(&Path::new(LOG_DIR).join("shared-0/hole"), file.as_bytes()).unwrap();
    stopped.start()
}

/// The log end offset, the offset of the first hole, and the fetch position as offset and epoch.
fn hole(fixture: &Fixture) -> (i64, Option<i64>, (i64, i32)) {
    let partition = fixture.partition("shared", 0);
    let log = partition.log();
    let position = partition.fetch_position();
    let fetch_position = (position.fetch_offset.get(), position.last_fetched_epoch.get());
    (log.log_end_offset().get(), log.hole().map(Offset::get), fetch_position)
}

pub(super) fn update_isr(fixture: &Fixture, isr: &[i32]) {
    let isr: Vec<NodeId> = isr.iter().copied().map(NodeId).collect();
    apply(fixture, vec![UpdateIsr::new(TOPIC, PartitionIndex(0), &isr, None).into()]);
}

/// A fetch from replica 2 at the given offset and last fetched epoch.
pub(super) fn follower_request(epoch: i32, (fetch_offset, last_fetched_epoch): (i64, i32)) -> FetchRequest {
    let partition = FetchPartition {
        partition: 0,
        current_leader_epoch: epoch,
        fetch_offset,
        last_fetched_epoch,
        log_start_offset: 0,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    FetchRequest {
        replica_state: ReplicaState { replica_id: 2, replica_epoch: -1 },
        max_wait_ms: 0,
        min_bytes: 1,
        max_bytes: 1 << 20,
        session_epoch: -1,
        topics: vec![FetchTopic { topic_id: TOPIC, partitions: vec![partition], ..Default::default() }],
        ..Default::default()
    }
}

/// The only partition of a fetch response.
pub(super) fn only_partition(response: FetchResponse) -> PartitionData {
    response
        .responses
        .into_iter()
        .flat_map(|topic| topic.partitions)
        .next()
        .expect("the response has a partition")
}

#[test]
fn kip_279_logs_that_diverged_more_than_once_are_truncated_epoch_by_epoch() {
    let (leader, follower) = (three_brokers(), three_brokers());
    write(&leader, batch("common")).unwrap();
    // The same record under the same epoch, as if it had been replicated.
    write(&follower, batch("common")).unwrap();
    write(&follower, batch("lost in epoch 0")).unwrap();
    // Each broker leads in epochs that the other has not seen.
    for node in [2, 1] {
        elect_leader(&leader, node);
    }
    write(&leader, batch("of epoch 2")).unwrap();
    write(&leader, batch("of epoch 2 too")).unwrap();
    for node in [2, 3, 1] {
        elect_leader(&follower, node);
    }
    write(&follower, batch("lost in epoch 3")).unwrap();
    write(&follower, batch("lost in epoch 3 too")).unwrap();
    for node in [2, 1] {
        elect_leader(&leader, node);
    }
    write(&leader, batch("of epoch 4")).unwrap();
    elect_leader(&follower, 2);
    let mut position = (4, 3);
    let mut truncations = Vec::new();
    for _ in 0..10 {
        let fetched_partition = only_partition(leader.call(16, &follower_request(4, position)));
        assert_eq!(code(fetched_partition.error_code), ErrorCode::None);
        let is_end = fetched_partition.diverging_epoch.end_offset < 0
            && fetched_partition.records.as_ref().is_none_or(Bytes::is_empty);
        let diverging = (fetched_partition.diverging_epoch.end_offset >= 0).then_some(EpochEnd {
            leader_epoch: LeaderEpoch(fetched_partition.diverging_epoch.epoch),
            end_offset: Offset(fetched_partition.diverging_epoch.end_offset),
        });
        if diverging.is_some() {
            assert!(
                fetched_partition.records.as_ref().is_none_or(Bytes::is_empty),
                "a diverging response has no records"
            );
        }
        let records = fetched_partition.records.unwrap_or_default();
        position = apply_response(
            &follower,
            LeaderResponse {
                diverging,
                records,
                ..empty_response(4, position.0, fetched_partition.high_watermark)
            },
        );
        if diverging.is_some() {
            truncations.push(position);
        }
        if is_end {
            break;
        }
    }
    assert_eq!(
        truncations,
        [(2, 0), (1, 0)],
        "first to the end of the follower's epoch 0, then to the leader's"
    );
    assert_eq!(position, (4, 4));
    let [ours, theirs] = [&follower, &leader].map(|fixture| contents(&fixture.partition("shared", 0)));
    assert_eq!(ours, theirs, "REPL-3");
}

/// A fetch offset beyond the point of divergence does not show how much the follower has replicated.
#[test]
fn kip_101_a_follower_that_diverges_acknowledges_nothing() {
    let fixture = three_brokers();
    write(&fixture, batch("a")).unwrap();
    for node in [2, 1] {
        elect_leader(&fixture, node);
    }
    write(&fixture, batch("b")).unwrap();
    replica_fetch(&fixture, 3, 2, 0);
    let fetched_partition = only_partition(fixture.call(16, &follower_request(2, (2, 1))));
    assert_eq!(
        (fetched_partition.diverging_epoch.epoch, fetched_partition.diverging_epoch.end_offset),
        (0, 1)
    );
    assert_eq!(fixture.partition("shared", 0).high_watermark(), Offset(0));
    let fetched_partition = only_partition(fixture.call(16, &follower_request(2, (1, 0))));
    assert_eq!((fetched_partition.high_watermark, fetched_partition.diverging_epoch.end_offset), (1, -1));
}

#[test]
fn a_follower_whose_last_epoch_began_after_its_log_end_diverges() {
    let fixture = three_brokers();
    write(&fixture, batch("a")).unwrap();
    write(&fixture, batch("b")).unwrap();
    for node in [2, 1] {
        elect_leader(&fixture, node);
    }
    write(&fixture, batch("c")).unwrap();
    let diverging = only_partition(fixture.call(16, &follower_request(2, (1, 2)))).diverging_epoch;
    assert_eq!((diverging.epoch, diverging.end_offset), (0, 2));
}

#[test]
fn kip_320_a_fetch_with_an_older_epoch_is_fenced_and_a_newer_epoch_is_unknown() {
    let fixture = three_brokers();
    for node in [2, 1] {
        elect_leader(&fixture, node);
    }
    let fetch_error = |epoch: i32| {
        let fetched_partition = only_partition(fixture.call(16, &follower_request(epoch, (0, -1))));
        code(fetched_partition.error_code)
    };
    assert_eq!(fetch_error(1), ErrorCode::FencedLeaderEpoch);
    assert_eq!(fetch_error(3), ErrorCode::UnknownLeaderEpoch);
    assert_eq!(fetch_error(2), ErrorCode::None);
    assert_eq!(fetch_error(-1), ErrorCode::None);
}

/// Truncation rolls the producer state back to match the remaining log.
#[test]
fn kip_98_a_truncated_follower_that_becomes_leader_has_the_producer_state_of_its_log() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let records = [as_stored(idempotent(0, "a"), 0, 1), as_stored(idempotent(1, "b"), 1, 1)].concat().into();
    apply_response(&fixture, LeaderResponse { records, ..empty_response(1, 0, 1) });
    elect_leader(&fixture, 3);
    assert_eq!(apply_response(&fixture, diverging(2, 2, (1, 1))), (1, 1));
    elect_leader(&fixture, 1);
    let again = write(&fixture, idempotent(0, "a")).unwrap();
    assert!(again.is_duplicate && again.first_offset == Offset(0), "{again:?}");
    let early = write(&fixture, idempotent(2, "c"));
    assert!(matches!(early, Err(AppendError::SequenceAhead { last_sequence: 0, .. })), "{early:?}");
    let resent = write(&fixture, idempotent(1, "b")).unwrap();
    assert!(!resent.is_duplicate && resent.first_offset == Offset(1), "{resent:?}");
}

#[test]
fn kip_98_a_duplicate_waits_for_its_original_to_be_committed() {
    let fixture = three_brokers();
    let original = write(&fixture, idempotent(0, "a")).unwrap();
    let outcome = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&outcome);
    let partition = fixture.partition("shared", 0);
    partition.append(
        fixture.clock.now(),
        idempotent(0, "a"),
        AppendOrigin::Client,
        Box::new(move |_, appended| *slot.lock() = Some(appended.unwrap())),
    );
    assert!(outcome.lock().is_none(), "the original is not replicated yet");
    replica_fetch(&fixture, 2, 1, 0);
    replica_fetch(&fixture, 3, 1, 0);
    let again = outcome.lock().take().expect("committed");
    assert!(again.is_duplicate);
    assert_eq!(again.first_offset, original.first_offset);
    assert_eq!(partition.log().log_end_offset(), Offset(1));
}

/// An append names the leader epoch in which it was decided, and is rejected in any other.
#[test]
fn a_batch_of_an_earlier_epoch_is_not_written_in_a_later_one() {
    let fixture = three_brokers();
    let partition = fixture.partition("shared", 0);
    let append_in = |epoch: i32| {
        let outcome = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&outcome);
        let done = Box::new(move |_, appended: Result<Appended, AppendError>| {
            *slot.lock() = Some(appended.map(|appended| appended.first_offset));
        });
        let pending = PendingBatch::new(batch("a"), AppendOrigin::Coordinator);
        partition.append_in(fixture.clock.now(), LeaderEpoch(epoch), pending, done);
        outcome.lock().take()
    };
    assert!(append_in(0).is_none(), "the batch is appended, and waits to be committed");
    assert_eq!(partition.log().log_end_offset(), Offset(1));
    for node in [2, 1] {
        elect_leader(&fixture, node);
    }
    for epoch in [0, 1, 3] {
        let refused = append_in(epoch).expect("the append fails immediately");
        assert!(matches!(refused, Err(AppendError::LeaderEpochRegressed { .. })), "{refused:?}");
    }
    assert_eq!(partition.log().log_end_offset(), Offset(1));
    assert!(append_in(2).is_none());
    assert_eq!(partition.log().log_end_offset(), Offset(2));
}

#[test]
fn kip_516_a_late_response_for_a_deleted_topic_is_not_written_to_its_recreated_topic() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let records = as_stored(batch("old"), 0, 1);
    apply_response(&fixture, LeaderResponse { records, ..empty_response(1, 0, 1) });
    let old = fixture.partition("shared", 0);
    let next_id = TopicId(8);
    apply(&fixture, vec![DeleteTopic::new(TOPIC).into()]);
    apply(&fixture, create_shared(next_id));
    for node in [2, 3] {
        elect_leader_of(&fixture, next_id, node);
    }
    // This response was in flight during the deletion, and its epoch is valid for the new topic too.
    let late = LeaderResponse { records: as_stored(batch("late"), 1, 1), ..empty_response(1, 1, 2) };
    assert_eq!(old.apply_response(fixture.clock.now(), late), Applied::Over);
    let new = fixture.partition("shared", 0);
    assert_eq!((new.topic_id, new.log().topic_id()), (next_id, next_id));
    assert_eq!((new.log().log_end_offset(), new.high_watermark()), (Offset(0), Offset(0)));
    let directories: Vec<String> =
        fixture.disk.read_dir(Path::new(LOG_DIR)).unwrap().into_iter().map(|entry| entry.name).collect();
    let renamed =
        directories.iter().filter(|name| name.starts_with("shared-0.") && name.ends_with("-delete"));
    assert_eq!(renamed.count(), 1, "{directories:?}");
    assert_eq!(old.log().log_end_offset(), Offset(1));
    // A fetch with the old topic id is rejected.
    let fetched_partition = only_partition(fixture.call(16, &follower_request(2, (0, -1))));
    assert_eq!(code(fetched_partition.error_code), ErrorCode::UnknownTopicId);
}

#[test]
fn deleting_a_topic_fails_its_pending_produce_and_fetch_requests() {
    let fixture = three_brokers();
    let produced = produce(&fixture, 9);
    let mut fetch_request = follower_request(0, (1, 0));
    fetch_request.max_wait_ms = 10_000;
    let fetching = fixture.send(16, &fetch_request);
    assert!(produced.lock().is_none() && fetching.lock().is_none(), "both wait");
    apply(&fixture, vec![DeleteTopic::new(TOPIC).into()]);
    let produced: ProduceResponse = take_response(&produced, 9);
    let error = code(produced.responses[0].partition_responses[0].error_code);
    assert!(
        matches!(error, ErrorCode::UnknownTopicOrPartition | ErrorCode::NotLeaderOrFollower),
        "{error:?}"
    );
    let fetched_partition = only_partition(take_response(&fetching, 16));
    assert!(
        matches!(
            code(fetched_partition.error_code),
            ErrorCode::UnknownTopicOrPartition | ErrorCode::UnknownTopicId
        ),
        "{fetched_partition:?}"
    );
}

#[test]
fn kip_227_a_session_reports_a_high_watermark_change_without_records() {
    let fixture = three_brokers();
    write(&fixture, batch("a")).unwrap();
    let mut fetch_request = follower_request(0, (0, -1));
    fetch_request.session_epoch = 0;
    let opened: FetchResponse = fixture.call(16, &fetch_request);
    let session_id = opened.session_id;
    assert_ne!(session_id, 0);
    assert_eq!(only_partition(opened).high_watermark, 0);
    // Replica 2 now has the record, and replica 3 fetches it next.
    let mut next = follower_request(0, (1, 0));
    (next.session_id, next.session_epoch, next.max_wait_ms) = (session_id, 1, 500);
    let waiting = fixture.send(16, &next);
    assert!(waiting.lock().is_none(), "there is nothing to read");
    replica_fetch(&fixture, 3, 1, 0);
    fixture.advance(500);
    let fetched_partition = only_partition(take_response(&waiting, 16));
    assert_eq!(
        (fetched_partition.high_watermark, fetched_partition.records.map(|records| records.len())),
        (1, Some(0))
    );
    let mut quiet = FetchRequest { topics: Vec::new(), ..follower_request(0, (1, 0)) };
    (quiet.session_id, quiet.session_epoch) = (session_id, 2);
    let fetched_partition: FetchResponse = fixture.call(16, &quiet);
    assert!(fetched_partition.responses.is_empty(), "nothing has changed: {fetched_partition:?}");
    let again: FetchResponse = fixture.call(16, &quiet);
    assert_eq!(
        code(again.error_code),
        ErrorCode::InvalidFetchSessionEpoch,
        "a session epoch cannot be reused"
    );
    let partition = fixture.partition("shared", 0);
    partition.log().delete_records(Offset(1)).unwrap();
    quiet.session_epoch = 3;
    let fetched_partition: FetchResponse = fixture.call(16, &quiet);
    assert_eq!(
        only_partition(fetched_partition).log_start_offset,
        1,
        "a new log start offset is reported without records too"
    );
}

#[test]
fn only_replicas_read_uncommitted_records() {
    let fixture = three_brokers();
    write(&fixture, batch("a")).unwrap();
    let fetch_as = |node: i32, epoch: i32| {
        let mut request = follower_request(epoch, (0, -1));
        request.replica_state.replica_id = node;
        let response = only_partition(fixture.call(17, &request));
        (code(response.error_code), response.records.is_some_and(|records| !records.is_empty()))
    };
    let epoch = fixture.partition("shared", 0).leader_epoch().get();
    assert_eq!(fetch_as(2, epoch), (ErrorCode::None, true));
    assert_eq!(fetch_as(4, epoch), (ErrorCode::UnknownLeaderEpoch, false));
    assert_eq!(fetch_as(4, -1), (ErrorCode::NotLeaderOrFollower, false));
}

#[test]
fn kip_74_a_follower_gets_a_first_batch_larger_than_its_max_bytes() {
    let fixture = three_brokers();
    write(&fixture, batch(&"large".repeat(1_000))).unwrap();
    write(&fixture, batch("small")).unwrap();
    let mut fetch_request = follower_request(0, (0, -1));
    fetch_request.max_bytes = 100;
    fetch_request.topics[0].partitions[0].partition_max_bytes = 1;
    let fetched_partition = only_partition(fixture.call(16, &fetch_request));
    let len = fetched_partition.records.map_or(0, |records| records.len());
    assert!((5_000..6_000).contains(&len), "{len} bytes");
}

/// The data served under a topic name belongs to exactly one topic id.
#[test]
fn kip_516_an_unknown_topic_id_and_a_log_with_another_topic_id_are_rejected() {
    let fixture = three_brokers();
    let mut fetch_request = follower_request(0, (0, -1));
    fetch_request.topics[0].topic_id = TopicId(99);
    assert_eq!(code(only_partition(fixture.call(16, &fetch_request)).error_code), ErrorCode::UnknownTopicId);
    // The directory stores its topic id, so another topic with the same name cannot open the log.
    let log = fixture.partition("shared", 0);
    let name = log.log().topic_partition().clone();
    let config = log.log().config();
    let refused = fixture.broker.partitions.logs.get_or_create(&name, TopicId(99), config);
    assert!(matches!(refused, Err(LogError::InconsistentTopicId { .. })));
}

/// A directory whose topic name is not in the metadata is kept, because this node may have lost its metadata.
#[test]
fn kip_516_a_directory_with_another_topic_id_becomes_stray_and_one_of_an_unknown_topic_stays() {
    let fixture = Fixture::new();
    // Both clusters generate the same sequence of topic ids, so use up the first two.
    for topic in ["first", "second"] {
        fixture.create_topic(topic, 1, &[]);
    }
    for topic in ["gone", "again"] {
        fixture.create_topic(topic, 1, &[]);
        fixture.append(topic, 0, &[1_000_000], BatchOptions::default());
    }
    // The node restarts in a cluster that has only one of the two topics, with a different id.
    let fixture = fixture.shut_down().in_new_cluster().start_unregistered(None).register();
    fixture.create_topic("again", 1, &[]);
    let served = |topic: &str| {
        fixture.broker.partitions.partition_by_name(topic, 0).map(|found| found.high_watermark())
    };
    assert_eq!(served("again"), Err(ErrorCode::InconsistentTopicId), "the old directory is still in place");
    fixture.broker.partitions.clean_up_stray_logs();
    assert_eq!(served("again"), Ok(Offset(0)), "the new topic is empty");
    assert_eq!(served("gone"), Err(ErrorCode::UnknownTopicOrPartition));
    let names = || {
        let entries = fixture.disk.read_dir(Path::new(LOG_DIR)).unwrap();
        entries.into_iter().map(|entry| entry.name).collect::<Vec<String>>()
    };
    let strays = || names().into_iter().filter(|name| name.ends_with("-stray")).count();
    assert_eq!(strays(), 1, "the directory is kept for an operator: {:?}", names());
    assert!(names().contains(&"gone-0".to_owned()), "{:?}", names());
    // A later topic with that name starts empty, and the old directory is kept as stray too.
    fixture.create_topic("gone", 1, &[]);
    assert_eq!(served("gone"), Ok(Offset(0)));
    assert_eq!(strays(), 2, "{:?}", names());
}

#[test]
fn a_log_is_set_aside_if_the_deletion_of_its_topic_was_applied_before_the_broker_started() {
    let fixture = Fixture::new();
    for topic in ["gone", "unknown"] {
        fixture.create_topic(topic, 1, &[]);
        fixture.append(topic, 0, &[1_000_000], BatchOptions::default());
    }
    let id = fixture.image().topic("gone").unwrap().id;
    let stopped = fixture.crash(Crash::Process).in_new_cluster();
    stopped.metadata.missed_deletions.lock().push(id);
    let fixture = stopped.start();
    let entries = fixture.disk.read_dir(Path::new(LOG_DIR)).unwrap();
    assert!(entries.iter().any(|it| it.name.starts_with("gone-0") && it.name.ends_with("-stray")));
    let logs = fixture.broker.partitions.logs.logs();
    let names: Vec<_> = logs.iter().map(|log| log.topic_partition().to_string()).collect();
    assert_eq!(names, ["unknown-0"]);
}

/// A log that has lost its topic id belongs to no topic. Deleting a later topic with the same name, whose partition was
/// never opened, must not delete it.
#[test]
fn an_unclaimed_log_is_not_deleted_with_a_topic_of_the_same_name() {
    let fixture = Fixture::new();
    fixture.create_topic("gone", 1, &[]);
    fixture.append("gone", 0, &[1_000_000], BatchOptions::default());
    let stopped = fixture.crash(Crash::Process);
    stopped.disk.remove_file(&Path::new(LOG_DIR).join("gone-0/partition.metadata")).unwrap();
    let fixture = stopped.in_new_cluster().start();
    fixture.create_topic("gone", 1, &[]);
    apply(&fixture, vec![DeleteTopic::new(fixture.image().topic("gone").unwrap().id).into()]);
    let entries = fixture.disk.read_dir(Path::new(LOG_DIR)).unwrap();
    assert!(entries.iter().any(|entry| entry.name == "gone-0"), "{entries:?}");
}

#[test]
fn kip_516_a_directory_with_another_topic_id_becomes_stray_even_if_a_full_disk_delayed_its_recovery() {
    let fixture = Fixture::new();
    // Both clusters generate the same sequence of topic ids, so `again` must not be the first topic here.
    fixture.create_topic("gone", 1, &[]);
    fixture.create_topic("again", 1, &[]);
    fixture.append("again", 0, &[1_000_000], BatchOptions::default());
    let name = fixture.partition("again", 0).log().topic_partition().clone();
    let stopped = fixture.crash(Crash::Process);
    let disk = &stopped.disk;
    disk.remove_file(&Path::new(LOG_DIR).join("again-0/leader-epoch-checkpoint")).unwrap();
    disk.disable_reservations();
    disk.set_capacity_bytes(Some(disk.used_bytes()));
    let fixture = stopped.in_new_cluster().start();
    assert!(fixture.broker.partitions.logs.get(&name).is_none());
    fixture.disk.set_capacity_bytes(None);
    fixture.run(Task::Maintenance);
    assert!(fixture.broker.partitions.logs.get(&name).is_some());
    fixture.create_topic("again", 1, &[]);
    let partition = fixture.broker.partitions.partition_by_name("again", 0).unwrap();
    assert_eq!(partition.log().log_end_offset(), Offset(0), "the new topic is empty");
    let names = fixture.disk.read_dir(Path::new(LOG_DIR)).unwrap().into_iter().map(|entry| entry.name);
    assert_eq!(names.filter(|name| name.ends_with("-stray")).count(), 1);
}

/// Delays the next `count` writes to `disk` and one more, so that a thread that waits for the writer's lock acquires it
/// next.
fn slow_writes(disk: &super::TestDisk, count: u32) {
    let again = disk.clone();
    disk.during_next_write(move || {
        // Nothing is sent on this channel, so this is a sleep.
        let (_sender, receiver) = mpsc::channel::<()>();
        assert!(receiver.recv_timeout(Duration::from_millis(3)).is_err());
        if count > 0 {
            slow_writes(&again, count - 1);
        }
    });
}

/// A node restarts after topics were deleted and one was recreated. While it renames the stray directories one by one,
/// another thread opens the new topic, as the fetchers would. The new log must not be mistaken for the old one.
#[test]
fn kip_516_a_log_opened_during_stray_cleanup_is_not_treated_as_stray() {
    for _ in 0..5 {
        let fixture = Fixture::new();
        let strays: Vec<String> = (0..20).map(|number| format!("gone-{number:02}")).collect();
        // Both clusters generate the same sequence of topic ids, so use up those that the second one will need.
        for number in 0..=strays.len() {
            fixture.create_topic(&format!("earlier-{number}"), 1, &[]);
        }
        for topic in strays.iter().map(String::as_str).chain(["made-again"]) {
            fixture.create_topic(topic, 1, &[]);
            fixture.append(topic, 0, &[1_000_000], BatchOptions::default());
        }
        let fixture = fixture.shut_down().in_new_cluster().start_unregistered(None).register();
        for topic in strays.iter().map(String::as_str).chain(["made-again"]) {
            fixture.create_topic(topic, 1, &[]);
        }
        let open = || fixture.broker.partitions.partition_by_name("made-again", 0);
        assert_eq!(
            open().map(|_| ()),
            Err(ErrorCode::InconsistentTopicId),
            "the old directory is still in place"
        );
        slow_writes(&fixture.disk, 60);
        std::thread::scope(|scope| {
            scope.spawn(|| while open().is_err() {});
            fixture.broker.partitions.clean_up_stray_logs();
        });
        let partition = open().expect("the new partition is open");
        assert!(
            partition.log().check_usable().is_ok(),
            "the new topic's log was closed, and would never be reopened"
        );
    }
}

/// Followers must accept every batch that the leader accepted, even if the topic's configs have changed since.
#[test]
fn a_follower_replicates_a_batch_larger_than_the_current_segment_size() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let resource = ConfigResource::Topic("shared".into());
    let smaller = SetConfig::new(&resource, "segment.bytes".to_owned(), Some((1 << 20).to_string()));
    apply(&fixture, vec![smaller.into()]);
    let records = as_stored(batch(&"x".repeat(2 << 20)), 0, 1);
    let position = apply_response(&fixture, LeaderResponse { records, ..empty_response(1, 0, 1) });
    assert_eq!(position, (1, 1), "the follower would fetch the same batch forever");
}
