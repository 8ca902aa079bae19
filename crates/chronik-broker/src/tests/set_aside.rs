//! Which records a follower sets aside before it drops them, and the APIs for them.

use chronik_disk::{Fault, FaultRule, Operation};
use chronik_metadata::{
    ConfigResource, DeleteTopic, RECOVERY_FORMAT, Reassignment, RegisterBroker, SetConfig, SetFormatVersion,
    SetPartitionLeader, SetReplicas, UpdateIsr,
};
use chronik_protocol::messages as m;
use chronik_types::{ErrorCode, NodeId, Offset};

use super::followers::{
    apply_response, as_stored, batch, diverging, empty_response, restart_with_hole, update_isr,
};
use super::holes::elect_uncleanly;
use super::leadership::{INDEX, TOPIC, apply, elect_leader, three_brokers};
use super::reassignment::{has_stray, remove_local_replica};
use super::{Fixture, Task, code};
use crate::partition::LeaderResponse;

pub(super) fn records(offsets: std::ops::Range<i64>) -> bytes::Bytes {
    offsets.flat_map(|at| as_stored(batch("value"), at, 1)).collect()
}

/// A follower outside the ISR with six records of epoch 1. It knows that three are committed.
pub(super) fn follower(format: u32) -> Fixture {
    let fixture = three_brokers();
    apply(&fixture, vec![SetFormatVersion::new(format).into()]);
    elect_leader(&fixture, 2);
    apply_response(&fixture, LeaderResponse { records: records(0..6), ..empty_response(1, 0, 3) });
    update_isr(&fixture, &[2, 3]);
    fixture
}

fn recover(fixture: &Fixture) {
    update_isr(fixture, &[2]);
    elect_uncleanly(fixture, 3);
    let mut recovered = UpdateIsr::new(TOPIC, INDEX, &[NodeId(3)], None);
    recovered.has_recovered = true;
    apply(fixture, vec![recovered.into()]);
}

/// Applies a response of the current leader, and returns the next fetch offset.
pub(super) fn respond(fixture: &Fixture, response: LeaderResponse) -> i64 {
    let leader_epoch = fixture.partition("shared", 0).leader_epoch();
    apply_response(fixture, LeaderResponse { leader_epoch, ..response }).0
}

pub(super) fn list(fixture: &Fixture) -> Vec<m::list_set_aside_response::ListedFile> {
    fixture.run(Task::Controller);
    fixture.call::<_, m::ListSetAsideResponse>(0, &m::ListSetAsideRequest::default()).files
}

/// The offsets that are set aside once the follower is in the ISR again.
pub(super) fn settled(fixture: &Fixture) -> Vec<i64> {
    update_isr(fixture, &[1, 2, 3]);
    let files = list(fixture);
    assert!(files.iter().all(|file| !file.is_pending));
    files.iter().flat_map(|file| file.start_offset..file.end_offset).collect()
}

#[test]
fn diverging_records_are_set_aside_only_if_they_may_have_been_committed() {
    for (format, is_recovery, end, expected) in [
        (RECOVERY_FORMAT, true, 4, vec![4, 5]),
        (RECOVERY_FORMAT, false, 3, vec![]),
        (RECOVERY_FORMAT, false, 1, vec![1, 2, 3, 4, 5]),
        (RECOVERY_FORMAT - 1, true, 1, vec![]),
    ] {
        let fixture = follower(format);
        if is_recovery {
            recover(&fixture);
        } else {
            elect_leader(&fixture, 3);
        }
        assert_eq!(respond(&fixture, diverging(0, 6, (1, end))), end);
        assert_eq!(settled(&fixture.restart()), expected);
    }
}

/// This replica has led since the recovery, in which another one has lost synced records.
#[test]
fn records_from_before_a_recovery_are_set_aside_even_if_the_log_has_later_ones() {
    let fixture = follower(RECOVERY_FORMAT);
    recover(&fixture);
    let epoch = fixture.partition("shared", 0).leader_epoch().get();
    let records = as_stored(batch("value"), 6, epoch);
    assert_eq!(respond(&fixture, LeaderResponse { records, ..empty_response(0, 6, 3) }), 7);
    assert_eq!(respond(&fixture, diverging(0, 7, (1, 4))), 4);
    assert_eq!(settled(&fixture), [4, 5, 6]);
}

/// In this format, nothing shows at which offset the recovery began.
#[test]
fn a_log_that_predates_a_recovery_is_set_aside_even_below_the_leaders_start() {
    for start in [0, 4, 9] {
        let fixture = follower(RECOVERY_FORMAT);
        recover(&fixture);
        let (error, log_start_offset) = (ErrorCode::OffsetOutOfRange, Offset(start));
        assert_eq!(
            respond(&fixture, LeaderResponse { error, log_start_offset, ..empty_response(0, 6, 0) }),
            start
        );
        assert_eq!(settled(&fixture), [0, 1, 2, 3, 4, 5]);
    }
}

#[test]
fn the_reset_of_a_compacted_log_sets_aside_what_the_leader_does_not_return() {
    for (common_epoch, first) in [(1, 2), (0, 0)] {
        let fixture = follower(RECOVERY_FORMAT);
        let topic = ConfigResource::Topic("shared".into());
        apply(&fixture, vec![SetConfig::new(&topic, "cleanup.policy", Some("compact".to_owned())).into()]);
        recover(&fixture);
        assert_eq!(respond(&fixture, diverging(0, 6, (common_epoch, 2))), 0);
        respond(&fixture, LeaderResponse { records: records(0..first), ..empty_response(0, 0, first) });
        assert_eq!(settled(&fixture), (first..6).collect::<Vec<_>>());
    }
}

#[test]
fn records_after_a_hole_stay_set_aside_unless_the_leader_returns_them() {
    for end in [4, 6] {
        let fixture = restart_with_hole(follower(RECOVERY_FORMAT), 1);
        recover(&fixture);
        let response = LeaderResponse { records: records(1..end), ..empty_response(0, 1, end) };
        assert_eq!(respond(&fixture, response.clone()), 1);
        assert!(list(&fixture)[0].is_pending);
        assert_eq!(respond(&fixture, response), end);
        assert_eq!(settled(&fixture), (end..6).collect::<Vec<_>>());
    }
}

#[test]
fn a_full_disk_delays_the_truncation_and_the_records_go_with_their_topic() {
    let fixture = follower(RECOVERY_FORMAT);
    recover(&fixture);
    fixture.disk.inject(FaultRule::once(Operation::Write, "set-aside", Fault::NoSpace));
    assert_eq!(respond(&fixture, diverging(0, 6, (1, 4))), 6);
    assert_eq!(respond(&fixture, diverging(0, 6, (1, 4))), 4);
    assert_eq!(settled(&fixture), [4, 5]);
    apply(&fixture, vec![DeleteTopic::new(TOPIC).into()]);
    assert!(list(&fixture).is_empty());
}

#[test]
fn a_file_is_read_and_discarded_only_under_its_own_topic() {
    let fixture = follower(RECOVERY_FORMAT);
    recover(&fixture);
    respond(&fixture, diverging(0, 6, (1, 4)));
    settled(&fixture);
    let path = list(&fixture).remove(0).path;
    let read = |topic: &str| -> m::ReadSetAsideResponse {
        fixture.call(0, &m::ReadSetAsideRequest { topic: topic.into(), path: path.clone(), position: 0 })
    };
    let discard = |topic: &str, validate_only| {
        let request = m::DiscardSetAsideRequest { topic: topic.into(), path: path.clone(), validate_only };
        code(fixture.call::<_, m::DiscardSetAsideResponse>(0, &request).error_code)
    };
    assert_eq!([code(read("other").error_code), discard("other", false)], [ErrorCode::ResourceNotFound; 2]);
    assert_eq!(discard("shared", true), ErrorCode::None);
    assert_eq!(read("shared").batches, records(4..6));
    assert_eq!(discard("shared", false), ErrorCode::None);
    assert!(list(&fixture.restart()).is_empty());
}

#[test]
fn a_replica_that_is_removed_before_the_election_of_a_recovery_sets_its_log_aside() {
    let fixture = follower(RECOVERY_FORMAT);
    fixture.broker.partitions.clean_up_stray_logs();
    update_isr(&fixture, &[2]);
    let endpoints = fixture.image().broker(NodeId(2)).unwrap().endpoints.clone();
    let rebooted =
        RegisterBroker { previous_broker_epoch: Some(-1), ..RegisterBroker::new(NodeId(2), 99, endpoints) };
    apply(&fixture, vec![rebooted.into()]);
    set_replicas(&fixture, &[2, 3], None);
    assert_eq!(list(&fixture).pop().map(|it| it.start_offset..it.end_offset), Some(0..6));
}

pub(super) fn set_replicas(fixture: &Fixture, replicas: &[i32], moving: Option<&Reassignment>) {
    let epoch = fixture.image().topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap().partition_epoch;
    let replicas: Vec<_> = replicas.iter().copied().map(NodeId).collect();
    // The controller would otherwise restore the replication factor.
    let wanted = replicas.len().try_into().ok();
    apply(fixture, vec![SetReplicas::new(TOPIC, INDEX, epoch, &replicas, moving).with_wanted(wanted).into()]);
}

/// The in-sync replicas may have lost records, which is known only when they register again.
#[test]
fn a_replica_that_is_removed_while_the_partition_has_no_leader_sets_its_log_aside() {
    let fixture = follower(RECOVERY_FORMAT);
    fixture.broker.partitions.clean_up_stray_logs();
    apply(&fixture, vec![SetPartitionLeader::new(TOPIC, INDEX, None).into()]);
    set_replicas(&fixture, &[2, 3], None);
    assert_eq!(list(&fixture).pop().map(|it| it.start_offset..it.end_offset), Some(0..6));
}

#[test]
fn a_replica_that_is_removed_after_a_recovery_deletes_its_log_only_if_the_leader_has_confirmed_it() {
    let [origin, target] = [[2, 3], [1, 2]].map(|nodes| nodes.map(NodeId).into());
    let moving = Reassignment { origin, target, is_automatic: false };
    for (moving, has_fetched) in [None, Some(&moving)].into_iter().flat_map(|it| [(it, false), (it, true)]) {
        let fixture = follower(RECOVERY_FORMAT);
        fixture.broker.partitions.clean_up_stray_logs();
        if moving.is_some() {
            set_replicas(&fixture, &[1, 2, 3], moving);
        }
        recover(&fixture);
        if has_fetched {
            respond(&fixture, empty_response(0, 6, 9));
        }
        set_replicas(&fixture, &[2, 3], None);
        assert_eq!(list(&fixture).is_empty(), has_fetched, "{moving:?}");
    }
}

/// A node that was cut off applies all these entries at once.
#[test]
fn an_in_sync_replica_that_learns_of_a_recovery_together_with_its_removal_sets_its_log_aside() {
    let fixture = follower(RECOVERY_FORMAT);
    fixture.broker.partitions.clean_up_stray_logs();
    update_isr(&fixture, &[1, 2, 3]);
    fixture.hold_applies();
    recover(&fixture);
    set_replicas(&fixture, &[2, 3], None);
    fixture.run(Task::Apply);
    assert_eq!(list(&fixture).pop().map(|it| it.start_offset..it.end_offset), Some(0..6));
}

#[test]
fn an_unreadable_log_that_is_removed_after_a_recovery_is_kept() {
    for is_recovery in [false, true] {
        let stopped = follower(RECOVERY_FORMAT).shut_down();
        stopped.disk.inject(FaultRule::always(Operation::ReadDir, "shared-0", Fault::Io));
        let fixture = stopped.start();
        fixture.broker.partitions.clean_up_stray_logs();
        assert_eq!(fixture.broker.partitions.logs.failed().len(), 1);
        if is_recovery {
            recover(&fixture);
        }
        set_replicas(&fixture, &[2, 3], None);
        assert!(fixture.broker.partitions.logs.failed().is_empty());
        assert_eq!(has_stray(&fixture), is_recovery);
    }
}

#[test]
fn a_replica_that_is_removed_before_it_has_caught_up_with_a_recovery_sets_its_log_aside() {
    for (is_running, is_in_sync) in [(false, false), (true, false), (true, true)] {
        let fixture = follower(RECOVERY_FORMAT);
        if is_running {
            fixture.broker.partitions.clean_up_stray_logs();
        }
        recover(&fixture);
        if is_in_sync {
            update_isr(&fixture, &[1, 2, 3]);
        }
        remove_local_replica(&fixture);
        fixture.broker.partitions.clean_up_stray_logs();
        let found = list(&fixture).pop().map(|it| (it.start_offset..it.end_offset, it.is_pending));
        assert_eq!(found, (!is_in_sync).then_some((0..6, false)));
    }
}
