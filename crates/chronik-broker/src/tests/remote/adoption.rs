//! A new leader that lacks uploaded records.

use chronik_coordinator::Producer;
use chronik_log::{AppendError, AppendOrigin, TransactionNumber};
use chronik_metadata::{RemoteState, SetRemoteState};
use chronik_protocol::records::{BatchBuilder, BatchOptions, ControlType, EndTxnMarker};
use chronik_types::{ErrorCode, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TimestampMs};

use super::retention::set_config;
use super::{EVICTION_MS, Setup, TIERED, TOPIC, UPLOAD_INTERVAL_MS, apply, code};
use crate::clock::Clock as _;
use crate::node::Task;
use crate::partition::{Partition, Proof, marker_batch};

/// Makes the replica lose its records from an offset on, and elects it again.
pub(super) fn lose_from(setup: &Setup, offset: i64) {
    lose_of(setup, &setup.fixture.partition(TOPIC, 0), offset);
}

fn lose_of(setup: &Setup, partition: &Partition, offset: i64) {
    setup.set_leader_of(partition, false);
    partition.log().truncate_to(setup.fixture.clock.now(), Offset(offset)).unwrap();
    partition.set_follower_high_watermark(Offset(offset));
    setup.set_leader_of(partition, true);
}

#[test]
fn leader_downloads_lost_records_before_it_leads() {
    let setup = Setup::new(&[]);
    setup.append(5);
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    setup.set_down(true);
    lose_from(&setup, 2);
    setup.pass(10_000);
    assert_eq!(code(setup.fetch(0).error_code), ErrorCode::NotLeaderOrFollower);
    assert_eq!(setup.fixture.broker.remote.stats().unwrap().adopting_count, 1);
    setup.set_down(false);
    setup.pass(20_000);
    setup.append(1);
    assert_eq!(setup.consume(0), [0, 1, 2, 3, 4, 5]);
}

#[test]
fn metadata_change_does_not_make_a_replica_lead_before_its_adopted_records_are_synced() {
    let setup = Setup::new(&[]);
    setup.upload(2);
    lose_from(&setup, 1);
    (0..100).for_each(|_| _ = setup.fixture.run(Task::Remote));
    let partition = setup.fixture.partition(TOPIC, 0);
    assert!(setup.local_offsets() == (0..4) && partition.log().recovery_point() < Offset(4));
    set_config(&setup, "retention.ms", "-1");
    assert_eq!(partition.check_leader(Proof::None), Err(ErrorCode::NotLeaderOrFollower));
    setup.pass(250);
    assert_eq!(setup.consume(0), [0, 1, 2, 3]);
}

#[test]
fn other_records_at_uploaded_offsets_are_replaced() -> Result<(), AppendError> {
    let setup = Setup::new(&[]);
    setup.append(4);
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    let (partition, now, uploaded) =
        (setup.fixture.partition(TOPIC, 0), setup.fixture.clock.now(), setup.fetch(0).records);
    setup.set_leader(false);
    partition.log().truncate_to(now, Offset(2))?;
    for _ in 0..4 {
        let mut builder = BatchBuilder::new(BatchOptions::default());
        builder.append(TimestampMs(1), None, Some(b"diverged"), &[]).unwrap();
        partition.log().append(now, builder.finish().unwrap(), AppendOrigin::Client, LeaderEpoch(1))?;
    }
    setup.set_leader(true);
    setup.pass(1_000);
    assert_eq!((setup.local_offsets(), setup.fetch(0).records), (0..4, uploaded));
    Ok(())
}

#[test]
fn empty_tiered_leader_serves_without_downloading_records() {
    let setup = Setup::new(&TIERED);
    setup.append(5);
    setup.pass(EVICTION_MS);
    setup.set_down(true);
    lose_from(&setup, 0);
    setup.pass(1_000);
    setup.append(1);
    assert_eq!((setup.local_offsets(), setup.consume(5)), (5..6, vec![5]));
}

#[test]
fn tiered_leader_does_not_wait_for_the_downloads_of_other_topics() {
    // More than may download at once.
    const OTHER_COUNT: i32 = 20;
    let setup = Setup::new(&TIERED);
    setup.fixture.create_topic("other", OTHER_COUNT, &[]);
    setup.append(5);
    for index in 0..OTHER_COUNT {
        setup.fixture.append("other", index, &[setup.now_ms()], BatchOptions::default());
    }
    setup.pass(EVICTION_MS);
    setup.set_down(true);
    (0..OTHER_COUNT).for_each(|index| lose_of(&setup, &setup.fixture.partition("other", index), 0));
    setup.pass(500);
    lose_from(&setup, 0);
    setup.pass(1_000);
    assert_eq!(setup.fixture.partition(TOPIC, 0).adopts_in(), None);
    assert_eq!(setup.fixture.broker.remote.stats().unwrap().adopting_count, OTHER_COUNT as usize);
}

#[test]
fn lost_markers_are_written_again_with_their_outcomes() {
    let setup = Setup::new(&[]);
    let write = |id| {
        let (producer_id, producer_epoch) = (ProducerId(id), ProducerEpoch(0));
        let options =
            BatchOptions { producer_id, producer_epoch, is_transactional: true, ..BatchOptions::default() };
        setup.fixture.append(TOPIC, 0, &[setup.now_ms()], options);
    };
    let end = |id, control_type| {
        let (now, producer) =
            (setup.fixture.clock.now(), Producer { id: ProducerId(id), epoch: ProducerEpoch(0) });
        let batch = marker_batch(now, producer, EndTxnMarker { control_type, coordinator_epoch: 0 }).unwrap();
        let origin = AppendOrigin::EndOfTransaction(TransactionNumber { number: 0, raises_epoch: false });
        setup.fixture.partition(TOPIC, 0).append(now, batch, origin, Box::new(|_, it| assert!(it.is_ok())));
    };
    // The third transaction stays open, so the upload ends before the markers of the first two.
    [1, 2, 3].into_iter().for_each(write);
    end(1, ControlType::Abort);
    end(2, ControlType::Commit);
    setup.pass(2 * UPLOAD_INTERVAL_MS);
    assert_eq!(setup.head().end_offset(), 2);
    lose_from(&setup, 2);
    setup.pass(1_000);
    let found = setup.fetch(0);
    let aborted: Vec<_> = found.aborted_transactions.iter().flatten().map(|it| it.first_offset).collect();
    assert_eq!((found.last_stable_offset, found.high_watermark, aborted), (4, 4, vec![0]));
}

#[test]
fn replica_without_the_batches_of_a_producer_recognizes_its_retry() {
    let setup = Setup::new(&TIERED);
    let (producer_id, producer_epoch) = (ProducerId(7), ProducerEpoch(0));
    let options = BatchOptions { producer_id, producer_epoch, base_sequence: 0, ..BatchOptions::default() };
    let timestamp = setup.now_ms();
    setup.append(1);
    assert_eq!(setup.fixture.append(TOPIC, 0, &[timestamp], options), 1);
    setup.pass(EVICTION_MS);
    lose_from(&setup, 0);
    setup.pass(2_000);
    assert_eq!((setup.fixture.append(TOPIC, 0, &[timestamp], options), setup.local_offsets()), (1, 2..2));
}

#[test]
fn new_leader_waits_exactly_while_the_controller_is_undecided() {
    let setup = Setup::new(&[]);
    setup.upload(1);
    let set_undecided = |is_undecided| {
        let old = RemoteState::clone(setup.fixture.image().remote_state().unwrap());
        let state = Some(RemoteState { is_undecided, ..old });
        apply(&setup.fixture, vec![SetRemoteState { expected_generation: 1, state }.into()]);
    };
    set_undecided(true);
    lose_from(&setup, 0);
    setup.pass(3_000);
    assert_eq!(setup.local_offsets(), 0..0);
    set_undecided(false);
    setup.pass(1_000);
    assert_eq!(setup.consume(0), [0, 1]);
}

/// Detects this bug: a restored partition starts empty if its backup is turned off before its download.
#[test]
fn end_of_a_backup_gives_up_uploaded_records_only_if_they_cannot_be_downloaded() {
    for (outage_ms, expected) in [(0, vec![0, 1, 2, 3]), (3_000, vec![0, 1, 2, 3]), (60_000, vec![0])] {
        let setup = Setup::new(&[]);
        setup.upload(2);
        let setup = setup.restart_with(|_| ());
        lose_from(&setup, 1);
        set_config(&setup, "remote.backup.enable", "false");
        setup.set_down(0 < outage_ms);
        setup.pass(outage_ms.max(1));
        setup.set_down(false);
        setup.pass(15_000);
        assert_eq!((setup.consume(0), &setup.head().contents), (expected, &None), "{outage_ms} ms");
    }
}
