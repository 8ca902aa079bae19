//! A follower of a tiered partition follows its leader's deletions, but not its evictions.

use chronik_coordinator::Producer;
use chronik_metadata::{
    CommitRemote, ConfigResource, RemoteContents, SetConfig, SetLogStart, SetRemoteLocation,
};
use chronik_protocol::records::{BatchOptions, ControlType, EndTxnMarker};
use chronik_types::{ErrorCode, Offset, ProducerEpoch, ProducerId};

use super::Setup;
use crate::clock::Clock as _;
use crate::partition::{Applied, LeaderResponse, marker_batch};
use crate::tests::dropped_records::{on_disk, recover_with, reported};
use crate::tests::followers::{apply_response, as_stored, batch, diverging, empty_response};
use crate::tests::leadership::{TOPIC, apply, create_shared, elect_leader, replica_fetch};
use crate::tests::set_aside::{records, respond, settled};

/// A follower with five committed records, none of which is in its bucket.
fn follower() -> Setup {
    let setup = Setup::new(&[]);
    let fixture = &setup.fixture;
    fixture.add_broker(2, false);
    fixture.add_broker(3, false);
    apply(fixture, create_shared(TOPIC));
    elect_leader(fixture, 2);
    set_head(&setup, 0, true);
    for offset in 0..5 {
        let records = as_stored(batch("value"), offset, 1);
        apply_response(fixture, LeaderResponse { records, ..empty_response(1, offset, offset + 1) });
    }
    setup
}

fn set_head(setup: &Setup, start_offset: i64, is_tiered: bool) {
    let (topic, name) = (ConfigResource::Topic("shared".into()), "remote.storage.enable".to_owned());
    let partition = setup.fixture.partition("shared", 0).key().into();
    let start =
        SetLogStart { partition, leader_epoch: 1, start_offset, is_tiered, size: None, size_version: 0 };
    apply(
        &setup.fixture,
        vec![SetConfig::new(&topic, name, Some(is_tiered.to_string())).into(), start.into()],
    );
    setup.pass(250);
}

/// Records that the offsets below `end_offset` are uploaded.
fn commit_upload(setup: &Setup, end_offset: i64) {
    let (fixture, partition) = (&setup.fixture, setup.fixture.partition("shared", 0));
    let epochs = vec![chronik_metadata::EpochStart { epoch: 1, start_offset: 0 }];
    let commit = CommitRemote {
        partition: partition.key().into(),
        leader_epoch: 1,
        generation: fixture.image().remote_generation(),
        version: fixture.image().remote_head(partition.key()).unwrap().version + 1,
        start_offset: 0,
        contents: Some(RemoteContents { manifest: "m".to_owned(), end_offset, epochs, ..Default::default() }),
    };
    apply(fixture, vec![commit.into()]);
}

fn report_leader_start(setup: &Setup, offset: i64) {
    let response = LeaderResponse { log_start_offset: Offset(offset), ..empty_response(1, 5, 5) };
    apply_response(&setup.fixture, response);
}

fn local_start(setup: &Setup) -> i64 {
    setup.fixture.partition("shared", 0).log().log_start_offset().get()
}

#[test]
fn follower_keeps_what_its_leader_has_evicted_until_it_is_deleted() {
    let setup = follower();
    report_leader_start(&setup, 4);
    assert_eq!(local_start(&setup), 0);
    set_head(&setup, 2, true);
    assert_eq!(local_start(&setup), 2);
    set_head(&setup, 4, false);
    assert_eq!(local_start(&setup), 4);
}

#[test]
fn follower_deletes_what_the_head_has_deleted_before_its_leader_responds() {
    let setup = follower();
    set_head(&setup, 2, true);
    report_leader_start(&setup, 4);
    assert_eq!(local_start(&setup), 2);
}

#[test]
fn follower_confirms_its_leaders_start_before_the_head_arrives() {
    let setup = follower();
    let response = LeaderResponse { log_start_offset: Offset(4), ..empty_response(1, 5, 5) };
    let applied = setup.fixture.partition("shared", 0).apply_response(setup.fixture.clock.now(), response);
    assert!(
        matches!(applied, Applied::At(position) if position.log_start_offset == Offset(4)),
        "{applied:?}"
    );
    assert_eq!(local_start(&setup), 0);
}

/// The upload ends between a transaction's record and its marker, and a leader that has lost both starts after it.
#[test]
fn follower_does_not_give_an_uploaded_transaction_the_outcome_of_a_later_marker() {
    for (marker_epoch, expected) in [(1, (0, 7)), (2, (6, 6))] {
        let setup = follower();
        let (fixture, partition) = (&setup.fixture, setup.fixture.partition("shared", 0));
        let producer = Producer { id: ProducerId(7), epoch: ProducerEpoch(0) };
        let (producer_id, producer_epoch) = (producer.id, producer.epoch);
        let options =
            BatchOptions { producer_id, producer_epoch, is_transactional: true, ..BatchOptions::default() };
        let records = as_stored(crate::tests::leadership::batch(options).into(), 5, 1);
        apply_response(fixture, LeaderResponse { records, ..empty_response(1, 5, 6) });
        commit_upload(&setup, 6);
        elect_leader(fixture, 3);
        let abort = EndTxnMarker { control_type: ControlType::Abort, coordinator_epoch: 0 };
        let records = as_stored(marker_batch(fixture.clock.now(), producer, abort).unwrap(), 6, marker_epoch);
        apply_response(
            fixture,
            LeaderResponse { records, log_start_offset: Offset(6), ..empty_response(2, 6, 7) },
        );
        assert_eq!((local_start(&setup), partition.log().log_end_offset().get()), expected);
        assert_eq!(partition.log().open_transactions().len(), 0);
    }
}

/// The leader cannot compare the epoch of offset 5, because it has evicted or deleted its own record there.
#[test]
fn follower_forgets_uncommitted_records_that_end_at_its_leaders_start() {
    for is_tiered in [true, false] {
        for (high_watermark, next_epoch, is_kept) in [(5, 2, false), (5, 1, true), (6, 2, true)] {
            let setup = follower();
            set_head(&setup, 0, is_tiered);
            let (fixture, partition) = (&setup.fixture, setup.fixture.partition("shared", 0));
            let (producer_id, producer_epoch) = (ProducerId(7), ProducerEpoch(0));
            let options =
                BatchOptions { producer_id, producer_epoch, base_sequence: 0, ..BatchOptions::default() };
            let records = as_stored(crate::tests::leadership::batch(options).into(), 5, 1);
            apply_response(fixture, LeaderResponse { records, ..empty_response(1, 5, high_watermark) });
            elect_leader(fixture, 3);
            let records = as_stored(batch("value"), 6, next_epoch);
            apply_response(
                fixture,
                LeaderResponse { records, log_start_offset: Offset(6), ..empty_response(2, 6, 7) },
            );
            assert_eq!(!partition.log().idle_producers(Offset(6)).is_empty(), is_kept);
        }
    }
}

#[test]
fn follower_that_restarts_at_its_leaders_local_start_keeps_its_log_until_it_has_found_the_objects() {
    for is_lost in [false, true] {
        let setup = follower();
        let fixture = &setup.fixture;
        let location = fixture.image().remote_location_of(crate::tests::NODE).unwrap().to_owned();
        apply(
            fixture,
            [2, 3].map(|node_id| SetRemoteLocation { node_id, location: location.clone() }.into()).to_vec(),
        );
        elect_leader(fixture, 1);
        setup.pass(30_000);
        elect_leader(fixture, 2);
        setup.set_down(true);
        let (error, log_start_offset) = (ErrorCode::OffsetOutOfRange, Offset(9));
        let response = LeaderResponse { error, log_start_offset, ..empty_response(3, 5, 9) };
        assert_eq!(apply_response(fixture, response).0, 9);
        let pass = || {
            for _ in 0..3 {
                fixture.run(crate::node::Task::Controller);
                setup.pass(10_000);
            }
        };
        pass();
        assert_eq!(on_disk(fixture), [0, 1, 2, 3, 4]);
        if is_lost {
            chronik_remote::Bucket::delete(&setup.bucket.inner, setup.keys(".data"), Box::new(drop));
        }
        setup.set_down(false);
        pass();
        let expected: Vec<i64> = (0..5).filter(|_| is_lost).collect();
        assert_eq!((reported(fixture), on_disk(fixture)), (expected.clone(), expected));
    }
}

/// The elected replica had an empty log. It has adopted three records, and compaction has removed two of them since.
#[test]
fn follower_does_not_take_adopted_records_for_lost_after_their_compaction() {
    let setup = follower();
    let (fixture, topic) = (&setup.fixture, ConfigResource::Topic("shared".into()));
    set_head(&setup, 0, false);
    apply(fixture, vec![SetConfig::new(&topic, "cleanup.policy", Some("compact".to_owned())).into()]);
    commit_upload(&setup, 3);
    recover_with(fixture, 3, 0..0);
    assert_eq!(respond(fixture, diverging(0, 5, (1, 3))), 0);
    respond(fixture, LeaderResponse { records: records(2..3), ..empty_response(0, 0, 3) });
    assert_eq!(settled(fixture), [3, 4]);
}

/// After a restore, only the leader has the uploaded records until its followers have copied them.
#[test]
fn end_of_a_backup_waits_until_the_uploaded_records_are_committed() {
    let setup = follower();
    let (fixture, topic) = (&setup.fixture, ConfigResource::Topic("shared".into()));
    set_head(&setup, 0, false);
    let records = as_stored(batch("value"), 5, 1);
    apply_response(fixture, LeaderResponse { records, ..empty_response(1, 5, 5) });
    commit_upload(&setup, 6);
    apply(fixture, vec![SetConfig::new(&topic, "remote.backup.enable", Some("false".to_owned())).into()]);
    elect_leader(fixture, 1);
    let partition = fixture.partition("shared", 0);
    let has_objects = || fixture.image().remote_head(partition.key()).unwrap().contents.is_some();
    setup.pass(1_000);
    assert_eq!((partition.high_watermark(), has_objects()), (Offset(5), true));
    for node in [2, 3] {
        replica_fetch(fixture, node, 6, 0);
    }
    setup.pass(1_000);
    assert_eq!((partition.high_watermark(), has_objects()), (Offset(6), false));
}
