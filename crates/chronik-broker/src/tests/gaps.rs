//! A replica whose log has lost a segment, while its broker ran or was stopped.

use std::path::Path;

use chronik_disk::{Disk as _, OpenMode};
use chronik_metadata::{
    FenceBroker, LinkImage, MirrorImage, RECOVERY_FORMAT, SetFormatVersion, SetLink, SetMirror,
    SetPartitionLeader, UnfenceBroker, UpdateIsr,
};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{
    DescribeLogDirsRequest, DescribeLogDirsResponse, FetchRequest, ProduceResponse,
};
use chronik_protocol::records::{BatchIter, BatchOptions};
use chronik_types::{ErrorCode, NodeId, Offset};

use super::followers::{
    apply_response, as_stored, batch, diverging, empty_response, follower_request, only_partition,
    update_isr, write,
};
use super::leadership::{
    INDEX, TOPIC, apply, elect_leader, idempotent_options, produce_with, replica_fetch, three_brokers,
};
use super::{Fixture, LOG_DIR, NODE, Pending, Task, code, take_response};
use crate::partition::{LeaderResponse, Partition};

/// Makes the next appends to a log fill segments of two records each, until its settings change.
pub(super) fn use_small_segments(partition: &Partition) {
    let mut config = chronik_log::LogConfig::clone(&partition.log().config());
    config.segment_bytes = 2 * batch("value").len() as u64;
    partition.log().update_config(config.into());
}

pub(super) fn remove_segment(disk: &dyn chronik_disk::Disk, topic: &str, base_offset: i64) {
    disk.remove_file(&Path::new(LOG_DIR).join(format!("{topic}-0/{base_offset:020}.log"))).unwrap();
}

/// This broker leads `shared-0`, whose six committed records are in the segments 0, 2 and 4.
pub(super) fn leader() -> Fixture {
    let fixture = three_brokers();
    use_small_segments(&fixture.partition("shared", 0));
    (0..6).for_each(|_| _ = write(&fixture, batch("value")).unwrap());
    for node in [2, 3] {
        replica_fetch(&fixture, node, 6, 0);
    }
    fixture
}

/// The broker loses a segment while it is stopped, and an unclean election makes it the only in-sync replica.
fn elected_without(base_offset: i64) -> Fixture {
    let fixture = leader();
    apply(&fixture, vec![SetPartitionLeader::new(TOPIC, INDEX, None).into()]);
    let stopped = fixture.shut_down();
    remove_segment(&stopped.disk, "shared", base_offset);
    let fixture = stopped.start();
    // The fixture applies the leader's first ISR change at once, which only an open partition sees.
    assert!(fixture.partition("shared", 0).log().hole().is_some());
    let none = SetPartitionLeader::new(TOPIC, INDEX, None);
    let isr = UpdateIsr::new(TOPIC, INDEX, &[NodeId(2)], None);
    let election = SetPartitionLeader { unclean: true, ..SetPartitionLeader::new(TOPIC, INDEX, Some(NODE)) };
    apply(&fixture, vec![none.into(), isr.into(), election.into()]);
    assert_eq!(settle(&fixture), (1, vec![1]));
    fixture
}

/// The leader and the ISR after the broker has had time to act.
pub(super) fn settle(fixture: &Fixture) -> (i32, Vec<i32>) {
    for _ in 0..5 {
        fixture.run(Task::Apply);
        fixture.run(Task::Scrub);
        fixture.run(Task::Controller);
        fixture.advance(100);
    }
    let image = fixture.image();
    let state = image.topic("shared").unwrap().partition(INDEX).unwrap();
    assert!(!state.elr.contains(&NODE));
    (state.leader.unwrap().get(), state.isr.iter().map(|node| node.get()).collect())
}

/// The base offset and the number of records of each batch.
fn batches(data: &PartitionData) -> Vec<(i64, i32)> {
    let headers = BatchIter::new(data.records.as_deref().unwrap_or_default()).map(|it| it.unwrap().header);
    headers.map(|header| (header.base_offset.get(), header.record_count)).collect()
}

pub(super) fn consume(fixture: &Fixture, fetch_offset: i64) -> Result<Vec<(i64, i32)>, ErrorCode> {
    consume_with(fixture, 12, fetch_offset)
}

pub(super) fn consume_with(
    fixture: &Fixture,
    version: i16,
    fetch_offset: i64,
) -> Result<Vec<(i64, i32)>, ErrorCode> {
    let partitions =
        vec![FetchPartition { fetch_offset, partition_max_bytes: 1 << 20, ..Default::default() }];
    let topics = vec![FetchTopic { topic: "shared".to_owned(), partitions, ..Default::default() }];
    let data =
        only_partition(fixture.call(version, &FetchRequest { replica_id: -1, topics, ..Default::default() }));
    if data.error_code == 0 { Ok(batches(&data)) } else { Err(code(data.error_code)) }
}

/// A follower fetches at its log end offset. Returns the leader's log start offset and the batches.
fn follow(fixture: &Fixture, node: i32, end: i64) -> (i64, Vec<(i64, i32)>) {
    let epoch = fixture.partition("shared", 0).leader_epoch().get();
    let mut request = follower_request(epoch, (end, if end == 0 { -1 } else { 0 }));
    request.replica_state.replica_id = node;
    let data = only_partition(fixture.call(16, &request));
    (data.log_start_offset, batches(&data))
}

/// The leader shows that it has the record at `offset`.
pub(super) fn offer(fixture: &Fixture, offset: i64) {
    let (epoch, records) =
        (fixture.partition("shared", 0).leader_epoch().get(), as_stored(batch("value"), offset, 0));
    assert_eq!(
        apply_response(fixture, LeaderResponse { records, ..empty_response(epoch, offset, 6) }).0,
        offset
    );
}

pub(super) fn reported_lag(fixture: &Fixture) -> i64 {
    let response: DescribeLogDirsResponse = fixture.call(4, &DescribeLogDirsRequest { topics: None });
    response.results[0].topics.iter().find(|topic| topic.name == "shared").unwrap().partitions[0].offset_lag
}

pub(super) fn offsets(fixture: &Fixture) -> (i64, i64) {
    let partition = fixture.partition("shared", 0);
    (partition.log().log_start_offset().get(), partition.log().log_end_offset().get())
}

#[test]
fn a_running_leader_that_loses_a_segment_hands_over_and_fetches_it_again() {
    for base_offset in [0, 2, 4] {
        let fixture = leader().restart();
        update_isr(&fixture, &[1, 2]);
        elect_leader(&fixture, 1);
        remove_segment(&fixture.disk, "shared", base_offset);
        assert_eq!(consume(&fixture, base_offset), Err(ErrorCode::KafkaStorageError));
        assert_eq!(settle(&fixture), (2, vec![2]), "although the ISR falls below its minimum");
        offer(&fixture, base_offset);
        assert_eq!(offsets(&fixture), (0, base_offset));
    }
}

#[test]
fn a_running_follower_that_loses_a_segment_truncates_only_in_a_new_leader_epoch() {
    for isr in [vec![1, 2, 3], vec![2, 3]] {
        let fixture = leader();
        elect_leader(&fixture, 2);
        let fixture = fixture.restart();
        update_isr(&fixture, &isr);
        let partition = fixture.partition("shared", 0);
        let epoch = partition.fetch_position().current_leader_epoch;
        remove_segment(&fixture.disk, "shared", 2);
        (0..5).for_each(|_| _ = fixture.run(Task::Scrub));
        offer(&fixture, 2);
        assert_eq!(offsets(&fixture), (0, 6), "an earlier fetch may still admit it to the ISR");
        assert_eq!(settle(&fixture), (2, vec![2, 3]));
        offer(&fixture, 2);
        assert_eq!((offsets(&fixture), partition.leader_epoch().get()), ((0, 2), epoch.get() + 1));
    }
}

#[test]
fn a_follower_that_finds_a_loss_while_it_truncates_gets_a_new_leader_epoch_too() {
    let fixture = leader();
    elect_leader(&fixture, 2);
    let fixture = fixture.restart();
    update_isr(&fixture, &[2, 3]);
    let epoch = fixture.partition("shared", 0).fetch_position().current_leader_epoch.get();
    remove_segment(&fixture.disk, "shared", 0);
    apply_response(&fixture, diverging(epoch, 6, (0, 1)));
    assert_eq!(offsets(&fixture), (1, 1), "the hole now precedes the log start offset");
    assert_eq!(settle(&fixture), (2, vec![2, 3]));
    offer(&fixture, 0);
    assert_eq!(offsets(&fixture), (0, 0));
}

/// A follower opens its partition only for the first response.
#[test]
fn a_fetch_before_the_partition_is_opened_delays_the_truncation_too() {
    let fixture = leader();
    elect_leader(&fixture, 2);
    update_isr(&fixture, &[2, 3]);
    let fixture = fixture.restart();
    let (image, partitions) = (fixture.image(), &fixture.broker.partitions);
    let topic = image.topic("shared").unwrap();
    let epoch = topic.partition(INDEX).unwrap().leader_epoch;
    assert_eq!(partitions.fetch_position(topic, INDEX, epoch).fetch_offset, Offset(6));
    remove_segment(&fixture.disk, "shared", 2);
    (0..5).for_each(|_| _ = fixture.run(Task::Scrub));
    assert!(partitions.get(TOPIC, INDEX).is_none());
    offer(&fixture, 2);
    assert_eq!(offsets(&fixture), (0, 6));
}

#[test]
fn an_elected_replica_without_a_segment_hands_over_to_a_follower_that_has_it() {
    for base_offset in [0, 2, 4] {
        let fixture = elected_without(base_offset);
        assert_eq!(follow(&fixture, 3, base_offset), (0, vec![]), "it neither deletes nor skips the records");
        assert_eq!(settle(&fixture), (1, vec![1]));
        assert_eq!(consume(&fixture, base_offset), Err(ErrorCode::KafkaStorageError));
        assert_eq!(reported_lag(&fixture), 2);
        assert_eq!(follow(&fixture, 2, 6).0, 0);
        assert_eq!(settle(&fixture), (2, vec![2]));
        offer(&fixture, base_offset);
        assert_eq!((offsets(&fixture), reported_lag(&fixture)), ((0, base_offset), 0));
    }
}

#[test]
fn a_new_leader_counts_its_lost_first_segment_as_committed_only_in_a_recovery() {
    for (is_recovery, high_watermark) in [(false, 0), (true, 2)] {
        let fixture = three_brokers();
        apply(&fixture, vec![SetFormatVersion::new(RECOVERY_FORMAT).into()]);
        use_small_segments(&fixture.partition("shared", 0));
        (0..6).for_each(|_| _ = write(&fixture, batch("value")).unwrap());
        elect_leader(&fixture, 2);
        let stopped = fixture.shut_down();
        remove_segment(&stopped.disk, "shared", 0);
        let fixture = stopped.start();
        let partition = fixture.partition("shared", 0);
        update_isr(&fixture, if is_recovery { &[2] } else { &[1, 2] });
        let election = SetPartitionLeader::new(TOPIC, INDEX, Some(NODE));
        apply(&fixture, vec![SetPartitionLeader { unclean: is_recovery, ..election }.into()]);
        assert_eq!((offsets(&fixture), partition.high_watermark()), ((0, 6), Offset(high_watermark)));
    }
}

#[test]
fn the_follower_with_most_of_a_lost_segment_skips_the_rest_and_leads() {
    for base_offset in [0, 2, 4] {
        let fixture = elected_without(base_offset);
        assert_eq!(follow(&fixture, 3, base_offset + 1).1, [], "broker 2 may have more");
        assert_eq!(follow(&fixture, 2, base_offset).1, []);
        assert_eq!(follow(&fixture, 3, base_offset + 1).1, [(base_offset + 1, 0)]);
        assert_eq!(fixture.partition("shared", 0).log().lost_offset_count(), 1);
        follow(&fixture, 3, 6);
        assert_eq!(settle(&fixture), (3, vec![3]));
    }
}

#[test]
fn a_loss_is_accepted_once_every_replica_has_shown_that_it_lacks_the_records() {
    let fixture = elected_without(0);
    apply(&fixture, vec![FenceBroker::new(NodeId(3), None).into()]);
    follow(&fixture, 2, 0);
    settle(&fixture);
    assert_eq!((offsets(&fixture), reported_lag(&fixture)), ((0, 6), 2), "broker 3 may have them");
    follow(&fixture, 3, 0);
    settle(&fixture);
    assert_eq!((offsets(&fixture), reported_lag(&fixture)), ((2, 6), 0));
    assert_eq!(fixture.partition("shared", 0).log().lost_offset_count(), 2);
}

#[test]
fn an_offline_replica_that_is_being_replaced_may_still_return_the_lost_records() {
    let fixture = elected_without(0);
    apply(&fixture, vec![FenceBroker::new(NodeId(3), None).into()]);
    super::reassignment::reassign(&fixture, &[1, 2]);
    for (pause_ms, lost_count) in [(0, 0), (chronik_controller::REPORT_WAIT_MS, 2)] {
        fixture.advance(pause_ms);
        follow(&fixture, 2, 0);
        settle(&fixture);
        assert_eq!(fixture.partition("shared", 0).log().lost_offset_count(), lost_count);
    }
}

#[test]
fn followers_reach_the_end_of_a_log_whose_last_segment_is_lost_everywhere() {
    let fixture = elected_without(4);
    for node in [2, 3] {
        follow(&fixture, node, 4);
    }
    settle(&fixture);
    assert_eq!(follow(&fixture, 2, 4).1, [(4, 0)]);
    follow(&fixture, 2, 6);
    assert_eq!(settle(&fixture), (1, vec![1, 2]));
}

#[test]
fn the_only_replica_serves_the_records_after_a_lost_segment() {
    let fixture = Fixture::new();
    fixture.create_topic("shared", 1, &[]);
    use_small_segments(&fixture.partition("shared", 0));
    (0..6).for_each(|_| _ = fixture.append("shared", 0, &[1_000_000], BatchOptions::default()));
    let fixture = fixture.restart();
    remove_segment(&fixture.disk, "shared", 2);
    assert_eq!(consume(&fixture, 2), Err(ErrorCode::KafkaStorageError));
    settle(&fixture);
    assert_eq!(consume(&fixture, 2), Ok(vec![(4, 1), (5, 1)]));
    let partition = fixture.partition("shared", 0);
    assert_eq!((partition.log().lost_offset_count(), partition.log().log_end_offset()), (2, Offset(6)));
}

fn produce(fixture: &Fixture, sequence: i32) -> Pending {
    produce_with(fixture, 9, idempotent_options(sequence))
}

fn error_of(pending: &Pending) -> ErrorCode {
    code(take_response::<ProduceResponse>(pending, 9).responses[0].partition_responses[0].error_code)
}

/// Empties a segment of the running broker, and lets it notice.
fn empty_segment(fixture: &Fixture, base_offset: i64) {
    let path = Path::new(LOG_DIR).join(format!("shared-0/{base_offset:020}.log"));
    fixture.disk.open(&path, OpenMode::ReadWrite).unwrap().truncate(0).unwrap();
    fixture.partition("shared", 0).log().report_missing_file();
    fixture.run(Task::Scrub);
}

/// This broker has six committed records. Two more wait for the fenced followers, and the last two had `acks=1`.
fn leader_with_waiting_requests() -> (Fixture, [Pending; 2]) {
    let fixture = leader();
    let waiting = [0, 1].map(|sequence| produce(&fixture, sequence));
    (0..2).for_each(|_| _ = write(&fixture, batch("value")).unwrap());
    let isr = UpdateIsr::new(TOPIC, INDEX, &[NODE], None).with_elr(&[NodeId(2), NodeId(3)]);
    let [second, third] = [2, 3].map(|node| FenceBroker::new(NodeId(node), None).into());
    apply(&fixture, vec![second, third, isr.into()]);
    (fixture, waiting)
}

#[test]
fn a_leader_that_loses_uncommitted_records_hands_over_and_sets_the_later_ones_aside() {
    // A follower may have a part of the segment, and the gap may precede the leader's epoch. After two new epochs, the
    // leader cannot know that no other broker has committed these records.
    for (end, epoch_count) in [(6, 0), (7, 0), (6, 1), (7, 1), (6, 2), (7, 2)] {
        let (fixture, waiting) = leader_with_waiting_requests();
        if 0 < epoch_count {
            let election = SetPartitionLeader::new(TOPIC, INDEX, Some(NODE));
            apply(
                &fixture,
                vec![SetPartitionLeader { always_new_epoch: true, ..election }.into(); epoch_count],
            );
        }
        empty_segment(&fixture, 6);
        let partition = fixture.partition("shared", 0);
        replica_fetch(&fixture, 2, end, 0);
        replica_fetch(&fixture, 3, 6, 0);
        assert_eq!(settle(&fixture), (1, vec![1]));
        assert!(partition.log().is_awaiting_repair() && !partition.allow_skipping_gap(Offset(end)));
        assert_eq!(waiting.each_ref().map(error_of), [ErrorCode::NotLeaderOrFollower; 2]);
        assert_eq!(0 < partition.log().lost_offset_count(), epoch_count == 2);

        apply(&fixture, vec![UnfenceBroker::new(NodeId(2), None).into()]);
        replica_fetch(&fixture, 2, end, 0);
        assert_eq!(settle(&fixture), (2, vec![2]));
        apply(&fixture, vec![SetFormatVersion::new(RECOVERY_FORMAT).into()]);
        apply_response(&fixture, empty_response(partition.leader_epoch().get(), 6, 6));
        assert_eq!(offsets(&fixture), (0, 6));
        assert!(partition.log().active_producers().is_empty());
        let files = fixture.broker.partitions.set_aside_files();
        assert_eq!(
            files.into_iter().map(|(_, file)| file.offsets).collect::<Vec<_>>(),
            [Offset(8)..Offset(10)]
        );
    }
}

#[test]
fn a_leader_that_restarts_after_it_has_lost_uncommitted_records_still_sets_the_later_ones_aside() {
    let (fixture, _waiting) = leader_with_waiting_requests();
    empty_segment(&fixture, 6);
    replica_fetch(&fixture, 2, 6, 0);
    replica_fetch(&fixture, 3, 6, 0);
    settle(&fixture);
    apply(&fixture, vec![UnfenceBroker::new(NodeId(2), None).into()]);
    replica_fetch(&fixture, 2, 6, 0);
    assert_eq!(settle(&fixture), (2, vec![2]));
    apply(&fixture, vec![SetFormatVersion::new(chronik_metadata::GUARANTEE_FORMAT).into()]);
    let fixture = fixture.restart();
    assert_eq!(super::set_aside::respond(&fixture, empty_response(0, 6, 6)), 6);
    assert_eq!(super::set_aside::settled(&fixture), [8, 9]);
}

/// Its link would truncate all replicas at the gap's start, although the followers have committed records there.
#[test]
fn a_mirror_that_loses_uncommitted_records_hands_over_instead_of_copying_them_again() {
    let (fixture, _waiting) = leader_with_waiting_requests();
    let link = LinkImage { name: "old".to_owned(), revision: 1, ..Default::default() };
    let (topic, topic_id) = ("shared".to_owned(), TOPIC.into());
    let mirror = MirrorImage { topic, link: link.name.clone(), topic_id, ..Default::default() };
    apply(&fixture, vec![SetFormatVersion::new(RECOVERY_FORMAT).into()]);
    apply(
        &fixture,
        vec![SetLink { link, ..Default::default() }.into(), SetMirror { mirror, removes: false }.into()],
    );
    empty_segment(&fixture, 6);
    replica_fetch(&fixture, 2, 7, 0);
    replica_fetch(&fixture, 3, 6, 0);
    assert_eq!(settle(&fixture), (1, vec![1]));
    let partition = fixture.partition("shared", 0);
    assert!(partition.awaited_offsets().is_some());
    assert_eq!(partition.irreplaceable_offsets(), None);

    apply(&fixture, vec![UnfenceBroker::new(NodeId(2), None).into()]);
    replica_fetch(&fixture, 2, 7, 0);
    assert_eq!(settle(&fixture), (2, vec![2]));
    apply_response(&fixture, empty_response(partition.leader_epoch().get(), 6, 6));
    assert_eq!((offsets(&fixture), partition.log().lost_offset_count()), ((0, 6), 0));
    assert!(fixture.broker.partitions.set_aside_files().is_empty());
}

#[test]
fn the_retry_of_a_lost_batch_waits_for_the_other_replicas_and_fails_if_none_has_it() {
    let fixture = leader();
    let waiting = [0, 1, 2].map(|sequence| produce(&fixture, sequence));
    for node in [2, 3] {
        replica_fetch(&fixture, node, 9, 0);
    }
    assert_eq!(waiting.each_ref().map(error_of), [ErrorCode::None; 3]);
    let retry = |sequence| {
        let batch = super::leadership::batch(idempotent_options(sequence));
        write(&fixture, batch.into()).map(|it| it.first_offset.get()).map_err(|error| error.error_code())
    };
    update_isr(&fixture, &[1]);
    empty_segment(&fixture, 6);
    assert_eq!([1, 2].map(retry), [Err(ErrorCode::KafkaStorageError), Ok(8)]);
    apply(&fixture, [2, 3].map(|node| FenceBroker::new(NodeId(node), None).into()).to_vec());
    for node in [2, 3] {
        replica_fetch(&fixture, node, 6, 0);
    }
    settle(&fixture);
    assert_eq!([1, 2, 3].map(retry), [Err(ErrorCode::OutOfOrderSequenceNumber), Ok(8), Ok(9)]);
}
