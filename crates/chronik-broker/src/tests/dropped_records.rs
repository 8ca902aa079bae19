//! Everything that a replica drops stays on its disk until it is known not to be lost (ADR 95).

use std::ops::Range;
use std::path::Path;

use chronik_disk::{Crash, Disk as _, Fault, FaultRule, Operation};
use chronik_log::read_set_aside_batches;
use chronik_metadata::{
    ConfigResource, EpochStart, FenceBroker, GUARANTEE_FORMAT, LogReport, PartitionKey, RegisterBroker,
    ReportLog, SetConfig, SetPartitionLeader, UnfenceBroker, UpdateIsr,
};
use chronik_protocol::records::BatchIter;
use chronik_types::{ErrorCode, MonotonicMs, NodeId, Offset};

use super::followers::{as_stored, batch, diverging, empty_response, restart_with_hole, update_isr};
use super::gaps::{remove_segment, use_small_segments};
use super::leadership::{INDEX, TOPIC, apply, elect_leader};
use super::reassignment::has_stray;
use super::set_aside::{follower, list, records, respond, set_replicas, settled};
use super::{Fixture, LOG_DIR, Task};
use crate::partition::LeaderResponse;
use crate::partitions::Partitions;

/// Longer than the grace period of a removed replica.
const LONG_MS: u64 = 400_000;

/// A follower outside the ISR with six records of epoch 1, of which it knows three to be committed.
fn started() -> Fixture {
    let fixture = follower(GUARANTEE_FORMAT);
    fixture.broker.partitions.clean_up_stray_logs();
    fixture
}

/// Reports a log with these offsets of epoch 1.
fn report(fixture: &Fixture, node: i32, offsets: Range<i64>) {
    report_epochs(fixture, node, offsets.clone(), &[(1, offsets.start)]);
}

fn report_epochs(fixture: &Fixture, node: i32, offsets: Range<i64>, starts: &[(i32, i64)]) {
    let image = fixture.image();
    let leader_epoch = image.topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap().leader_epoch;
    let epochs = starts.iter().map(|&(epoch, start_offset)| EpochStart { epoch, start_offset }).collect();
    let (start_offset, end_offset) = (offsets.start, offsets.end);
    let report = LogReport { broker_id: node, start_offset, end_offset, epochs, gaps: Vec::new() };
    let (key, epoch) =
        (PartitionKey { topic_id: TOPIC, index: INDEX }, image.broker(NodeId(node)).unwrap().epoch);
    apply(fixture, vec![ReportLog::new(key, leader_epoch, epoch, report).into()]);
}

/// Elects a broker uncleanly, whose log has these offsets.
pub(super) fn recover_with(fixture: &Fixture, node: i32, offsets: Range<i64>) {
    recover_with_epochs(fixture, node, offsets.clone(), &[(1, offsets.start)]);
}

fn recover_with_epochs(fixture: &Fixture, node: i32, offsets: Range<i64>, starts: &[(i32, i64)]) {
    apply(fixture, vec![SetPartitionLeader::new(TOPIC, INDEX, None).into()]);
    update_isr(fixture, &[5 - node]);
    report_epochs(fixture, node, offsets, starts);
    let election =
        SetPartitionLeader { unclean: true, ..SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(node))) };
    let recovered = UpdateIsr::new(TOPIC, INDEX, &[NodeId(node)], None).with_recovery(true);
    apply(fixture, vec![election.into(), recovered.into()]);
}

/// The offsets of all set-aside records, including pending ones.
pub(super) fn on_disk(fixture: &Fixture) -> Vec<i64> {
    let batches = read_set_aside_batches(&fixture.disk, Path::new(LOG_DIR), TOPIC, INDEX).unwrap();
    let mut offsets: Vec<_> =
        BatchIter::new(&batches).map(|it| it.unwrap().header.base_offset.get()).collect();
    offsets.sort_unstable();
    offsets
}

/// The offsets that operators see, none of which is pending.
pub(super) fn reported(fixture: &Fixture) -> Vec<i64> {
    let files = list(fixture).into_iter().filter(|file| file.start_offset < file.end_offset);
    files.inspect(|file| assert!(!file.is_pending)).flat_map(|it| it.start_offset..it.end_offset).collect()
}

fn pass(fixture: &Fixture, ms: u64) {
    fixture.run(Task::Controller);
    fixture.advance(ms);
    fixture.run(Task::Controller);
}

fn starting_at(start: i64, response: LeaderResponse) -> LeaderResponse {
    LeaderResponse { log_start_offset: Offset(start), ..response }
}

fn out_of_range(start: i64) -> LeaderResponse {
    starting_at(start, LeaderResponse { error: ErrorCode::OffsetOutOfRange, ..empty_response(0, 6, 0) })
}

#[test]
fn an_ordinary_failover_sets_nothing_aside_and_neither_does_retention() {
    for response in [diverging(0, 6, (1, 3)), out_of_range(9)] {
        let fixture = started();
        elect_leader(&fixture, 3);
        assert_ne!(respond(&fixture, response), 6);
        assert_eq!(on_disk(&fixture), [0; 0]);
    }
}

/// Otherwise the leader has the only copy of the committed records, and may have a corrupt one.
#[test]
fn a_compacted_log_keeps_its_committed_records_if_only_uncommitted_segments_diverge() {
    for (is_trusted, end) in [(true, 4), (false, 0)] {
        let fixture = started();
        let topic = ConfigResource::Topic("shared".into());
        apply(&fixture, vec![SetConfig::new(&topic, "cleanup.policy", Some("compact".to_owned())).into()]);
        let partition = fixture.partition("shared", 0);
        use_small_segments(&partition);
        respond(&fixture, LeaderResponse { records: records(6..10), ..empty_response(0, 6, 3) });
        assert!(
            partition.log().config().cleanup_policy.compact && partition.log().may_have_cleaned(Offset(4))
        );
        if is_trusted {
            elect_leader(&fixture, 3);
        } else {
            recover_with(&fixture, 3, 0..4);
        }
        assert_eq!(respond(&fixture, diverging(0, 10, (1, 4))), end);
    }
}

#[test]
fn records_that_an_unclean_election_has_lost_are_reported_although_the_leader_has_deleted_their_offsets() {
    for start in [5, 6, 9] {
        let fixture = started();
        respond(&fixture, empty_response(0, 6, 6));
        recover_with(&fixture, 3, 0..4);
        if start == 5 {
            respond(&fixture, starting_at(5, diverging(0, 6, (1, 5))));
        }
        let response =
            if start == 9 { out_of_range(9) } else { starting_at(start, empty_response(0, start, 9)) };
        assert_eq!(respond(&fixture, response), start);
        assert_eq!(settled(&fixture), [4, 5], "{start}");
    }
}

#[test]
fn a_log_competes_with_the_base_only_up_to_a_gap_above_its_high_watermark() {
    for (high_watermark, expected) in [(6, (6, 0)), (7, (10, 1))] {
        let fixture = started();
        use_small_segments(&fixture.partition("shared", 0));
        for at in 6..10 {
            let records = records(at..at + 1);
            respond(&fixture, LeaderResponse { records, ..empty_response(0, at, high_watermark) });
        }
        let stopped = fixture.shut_down();
        remove_segment(&stopped.disk, "shared", 6);
        let fixture = stopped.start();
        update_isr(&fixture, &[2]);
        let endpoints = fixture.image().broker(NodeId(2)).unwrap().endpoints.clone();
        let base = RegisterBroker::new(NodeId(2), 99, endpoints);
        apply(&fixture, vec![RegisterBroker { previous_broker_epoch: Some(-1), ..base }.into()]);
        for _ in 0..3 {
            pass(&fixture, 1_000);
            fixture.run(Task::Sync);
        }
        let image = fixture.image();
        let report = image.topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap().report_of(NodeId(1));
        assert_eq!(report.map(|it| (it.end_offset, it.gaps.len())), Some(expected));
        let election = SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(1)));
        let recovered = UpdateIsr::new(TOPIC, INDEX, &[NodeId(1)], None).with_recovery(true);
        apply(&fixture, vec![SetPartitionLeader { unclean: true, ..election }.into(), recovered.into()]);
        let end = fixture.partition("shared", 0).log().log_end_offset();
        assert_eq!((end.get(), on_disk(&fixture).contains(&9)), (expected.0, expected.0 < 10));
    }
}

#[test]
fn a_second_recovery_does_not_hide_what_the_first_has_lost() {
    let fixture = started();
    recover_with(&fixture, 3, 0..4);
    recover_with(&fixture, 2, 8..9);
    respond(&fixture, out_of_range(9));
    assert_eq!(settled(&fixture), [4, 5]);
}

#[test]
fn a_replica_that_is_removed_after_an_unclean_election_reports_only_the_lost_records() {
    for (end, lost) in [(4, vec![4, 5]), (6, vec![])] {
        let fixture = started();
        recover_with(&fixture, 3, 0..end);
        set_replicas(&fixture, &[2, 3], None);
        assert_eq!((reported(&fixture), on_disk(&fixture).len()), (lost.clone(), 6));
        pass(&fixture, LONG_MS);
        assert_eq!((reported(&fixture), on_disk(&fixture)), (lost.clone(), lost));
    }
}

/// The elected replica has copied the log after compaction had removed offset 5, and counts it toward epoch 2.
#[test]
fn an_elected_log_has_had_all_records_before_an_epoch_that_it_shares() {
    for (has_matched, lost) in [(true, vec![]), (false, vec![5])] {
        let fixture = started();
        elect_leader(&fixture, 3);
        if has_matched {
            respond(&fixture, empty_response(0, 6, 6));
        }
        recover_with_epochs(&fixture, 3, 0..7, &[(1, 0), (2, 5)]);
        set_replicas(&fixture, &[2, 3], None);
        assert_eq!(reported(&fixture), lost);
    }
}

#[test]
fn a_removed_replica_is_deleted_after_a_grace_period_with_a_leader_and_a_current_image() {
    let fixture = started();
    set_replicas(&fixture, &[2, 3], None);
    pass(&fixture, 60_000);
    assert_eq!((list(&fixture).len(), on_disk(&fixture).len()), (0, 6));
    *fixture.metadata.lease_until.lock() = MonotonicMs(0);
    pass(&fixture, LONG_MS);
    *fixture.metadata.lease_until.lock() = MonotonicMs(u64::MAX);
    apply(&fixture, [2, 3].map(|node| FenceBroker::new(NodeId(node), None).into()).to_vec());
    pass(&fixture, LONG_MS);
    assert!(list(&fixture)[0].is_pending, "operators can read the records of a partition without a leader");
    apply(&fixture, vec![UnfenceBroker::new(NodeId(2), None).into()]);
    elect_leader(&fixture, 2);
    pass(&fixture, 60_000);
    assert_eq!(on_disk(&fixture).len(), 6);
    pass(&fixture, LONG_MS);
    assert_eq!((list(&fixture).len(), on_disk(&fixture).len()), (0, 0));
}

#[test]
fn a_removed_replica_reports_what_the_others_lose_within_the_grace_period() {
    for seed in 0..4 {
        let fixture = started();
        set_replicas(&fixture, &[2, 3], None);
        let fixture = fixture.crash(Crash::PowerLoss { seed }).start();
        fixture.broker.partitions.clean_up_stray_logs();
        recover_with(&fixture, 3, 0..4);
        assert_eq!(reported(&fixture), [4, 5]);
        recover_with(&fixture, 2, 0..2);
        assert_eq!(reported(&fixture), [2, 3, 4, 5]);
    }
}

#[test]
fn a_full_disk_sheds_a_removed_replica_without_a_grace_period() {
    let fixture = started();
    fixture.disk.set_capacity_bytes(Some(fixture.disk.used_bytes()));
    set_replicas(&fixture, &[2, 3], None);
    assert_eq!((list(&fixture).len(), on_disk(&fixture).len(), has_stray(&fixture)), (0, 0, false));
    assert!(fixture.broker.partitions.logs.logs().is_empty());
}

#[test]
fn a_full_disk_keeps_a_removed_replica_while_too_few_others_are_in_sync() {
    let fixture = started();
    let topic = ConfigResource::Topic("shared".into());
    apply(&fixture, vec![SetConfig::new(&topic, "min.insync.replicas", Some("2".to_owned())).into()]);
    set_replicas(&fixture, &[2, 3], None);
    update_isr(&fixture, &[2]);
    fixture.disk.set_capacity_bytes(Some(fixture.disk.used_bytes()));
    pass(&fixture, 60_000);
    assert_eq!(on_disk(&fixture).len(), 6);
    update_isr(&fixture, &[2, 3]);
    pass(&fixture, 1_000);
    assert_eq!(on_disk(&fixture).len(), 0);
}

#[test]
fn a_removed_replica_whose_recovery_waits_for_disk_space_is_set_aside_afterwards() {
    let stopped = started().crash(Crash::Process);
    stopped.disk.remove_file(&Path::new(LOG_DIR).join("shared-0/leader-epoch-checkpoint")).unwrap();
    stopped.disk.disable_reservations();
    stopped.disk.set_capacity_bytes(Some(stopped.disk.used_bytes()));
    let fixture = stopped.start();
    set_replicas(&fixture, &[2, 3], None);
    fixture.broker.partitions.clean_up_stray_logs();
    assert_eq!(fixture.broker.partitions.logs.failed().len(), 1);
    fixture.disk.set_capacity_bytes(None);
    fixture.run(Task::Maintenance);
    assert!(fixture.broker.partitions.logs.logs().is_empty());
    recover_with(&fixture, 3, 0..4);
    assert_eq!((reported(&fixture), has_stray(&fixture)), (vec![4, 5], false));
}

#[test]
fn a_removed_replica_that_cannot_be_recovered_is_set_aside_too() {
    let stopped = started().shut_down();
    stopped.disk.inject(FaultRule::once(Operation::ReadDir, "shared-0", Fault::Io));
    let fixture = stopped.start();
    fixture.broker.partitions.clean_up_stray_logs();
    assert_eq!(fixture.broker.partitions.logs.failed().len(), 1);
    set_replicas(&fixture, &[2, 3], None);
    recover_with(&fixture, 3, 0..4);
    assert_eq!((reported(&fixture), has_stray(&fixture)), (vec![4, 5], false));
}

#[test]
fn a_stray_directory_is_listed_until_it_is_deleted_and_its_lost_records_are_reported_once() {
    let fixture = follower(GUARANTEE_FORMAT);
    set_replicas(&fixture, &[2, 3], None);
    recover_with(&fixture, 3, 0..4);
    let logs = std::sync::Arc::clone(&fixture.broker.partitions.logs);
    Partitions::new(std::sync::Arc::clone(&fixture.broker.cluster), logs).clean_up_stray_logs();
    let fixture = fixture.restart();
    fixture.broker.partitions.clean_up_stray_logs();
    assert_eq!(reported(&fixture), [4, 5]);
    for (_, file) in fixture.broker.partitions.set_aside_files() {
        fixture.broker.partitions.logs.discard_set_aside(&file).unwrap();
    }
    let fixture = fixture.restart();
    fixture.broker.partitions.clean_up_stray_logs();
    let [stray] = &list(&fixture)[..] else { panic!("{:?}", list(&fixture)) };
    assert!(stray.topic == "shared" && stray.path.ends_with("-stray") && 0 < stray.size_bytes, "{stray:?}");
    fixture.disk.remove_dir_all(Path::new(&stray.path)).unwrap();
    assert!(list(&fixture).is_empty());
}

#[test]
fn a_late_member_reports_the_records_that_all_compared_members_lack() {
    assert_eq!(reported_after_kills(&started()), [4, 5]);
}

#[test]
fn a_late_leader_does_not_report_its_uncommitted_records() {
    let fixture = started();
    update_isr(&fixture, &[1, 2, 3]);
    elect_leader(&fixture, 1);
    apply(&fixture, vec![SetPartitionLeader::new(TOPIC, INDEX, None).into()]);
    assert!(reported_after_kills(&fixture).is_empty());
}

#[test]
fn a_deposed_leader_does_not_report_its_uncommitted_records() {
    let fixture = started();
    update_isr(&fixture, &[1, 2, 3]);
    for leader in [1, 2] {
        elect_leader(&fixture, leader);
    }
    assert!(reported_after_kills(&fixture).is_empty());
}

/// The other members return from a kill with four records, and one of them is elected.
fn reported_after_kills(fixture: &Fixture) -> Vec<i64> {
    for node in [2, 3].map(NodeId) {
        let broker = fixture.image().broker(node).cloned().unwrap();
        let killed = RegisterBroker {
            previous_broker_epoch: Some(broker.epoch.get()),
            is_after_unclean_exit: true,
            ..RegisterBroker::new(node, 99, broker.endpoints.clone())
        };
        apply(fixture, vec![killed.into(), UnfenceBroker::new(node, None).into()]);
    }
    report(fixture, 2, 0..4);
    report(fixture, 3, 0..4);
    elect_leader(fixture, 3);
    assert_eq!(fixture.image().topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap().recovery_epoch, None);
    assert_eq!(respond(fixture, diverging(0, 6, (1, 4))), 4);
    settled(fixture)
}

#[test]
fn records_after_a_hole_are_kept_until_they_are_fetched_again_or_known_to_be_uncommitted() {
    let fixture = restart_with_hole(started(), 1);
    elect_leader(&fixture, 3);
    let response = LeaderResponse { records: records(1..5), ..empty_response(0, 1, 5) };
    assert_eq!(respond(&fixture, response.clone()), 1);
    assert_eq!(on_disk(&fixture), [1, 2, 3, 4, 5]);
    assert_eq!(respond(&fixture, response), 5);
    assert_eq!((settled(&fixture), on_disk(&fixture)), (vec![], vec![]));
}

#[test]
fn records_that_the_leader_has_compacted_away_are_not_lost_unless_it_had_gaps() {
    for (has_gaps, lost) in [(false, vec![]), (true, vec![1, 2, 3, 4, 5])] {
        let fixture = started();
        let topic = ConfigResource::Topic("shared".into());
        apply(&fixture, vec![SetConfig::new(&topic, "cleanup.policy", Some("compact".to_owned())).into()]);
        let fixture = restart_with_hole(fixture, 1);
        elect_leader(&fixture, 3);
        assert_eq!(
            respond(&fixture, LeaderResponse { records: records(4..6), ..empty_response(0, 1, 6) }),
            0
        );
        assert_eq!(on_disk(&fixture).len(), 6);
        respond(&fixture, LeaderResponse { records: records(0..1), has_gaps, ..empty_response(0, 0, 8) });
        let records = as_stored(batch("value"), 7, 2);
        assert_eq!(respond(&fixture, LeaderResponse { records, ..empty_response(0, 1, 8) }), 8);
        assert_eq!(settled(&fixture), lost);
    }
}
