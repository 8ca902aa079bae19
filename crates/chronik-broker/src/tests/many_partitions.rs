//! Large metadata changes: the work of the Raft thread, an apply thread that lags, and the number of entries.
//!
//! With [`Fixture::hold_applies`], a proposal does only what the Raft thread does.

use std::sync::Arc;
use std::thread;

use bytes::BytesMut;
use chronik_log::{AppendError, AppendOrigin};
use chronik_metadata::{
    AssignPartition, Command, CommandBatch, ConfigResource, CreateTopic, DeleteTopic, Delta, FenceBroker,
    MetadataImage, MetadataLog as _, SetConfig, SetPartitionLeader, SetReplicas, UpdateIsr,
};
use chronik_protocol::messages::{DeleteTopicsRequest, ProduceResponse};
use chronik_protocol::records::BatchOptions;
use chronik_replication::FollowerFetch;
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, Offset, PartitionIndex, TopicId, TopicPartition};
use parking_lot::Mutex;

use super::leadership::{apply, batch, elect_leader, produce, three_brokers};
use super::{Fixture, LOG_DIR, NODE, take_response};
use crate::node::Task;
use crate::partition::Proof;

const MANY: TopicId = TopicId(500);
const ALL: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];

/// The commands that create the topic `many`; the first replica is the preferred leader.
fn create(topic_id: TopicId, count: i32, replicas: &[NodeId], leader: i32, isr: &[NodeId]) -> Vec<Command> {
    let mut commands: Vec<Command> = vec![CreateTopic::new("many", topic_id, count, 3).into()];
    for index in (0..count).map(PartitionIndex) {
        commands.push(AssignPartition::new(topic_id, index, replicas).into());
        commands.push(SetPartitionLeader::new(topic_id, index, Some(NodeId(leader))).into());
        commands.push(UpdateIsr::new(topic_id, index, isr, None).into());
    }
    commands
}

/// This broker has `count` open partitions of the topic `many`.
fn with_partitions(count: i32, leader: i32, isr: &[NodeId]) -> Fixture {
    let fixture = three_brokers();
    apply(&fixture, create(MANY, count, &ALL, leader, isr));
    for index in 0..count {
        fixture.partition("many", index);
    }
    fixture
}

fn elect(count: i32, leader: i32) -> Vec<Command> {
    let election = |index| SetPartitionLeader::new(MANY, PartitionIndex(index), Some(NodeId(leader))).into();
    (0..count).map(election).collect()
}

fn assign(fixture: &Fixture, index: i32, replicas: &[NodeId]) -> Command {
    let (image, index) = (fixture.image(), PartitionIndex(index));
    let epoch = image.topic("many").unwrap().partition(index).unwrap().partition_epoch;
    SetReplicas::new(MANY, index, epoch, replicas, None).into()
}

fn has_log(fixture: &Fixture, index: i32) -> bool {
    fixture.broker.partitions.logs.get(&TopicPartition::new("many", index)).is_some()
}

fn led_count(fixture: &Fixture) -> usize {
    let open = fixture.broker.partitions.open_partitions();
    open.iter()
        .filter(|partition| partition.topic_id == MANY && partition.check_leader(Proof::Lease).is_ok())
        .count()
}

/// Broker `node` fetches a partition from offset 0.
fn fetch(fixture: &Fixture, node: i32, index: i32) {
    let partition = fixture.partition("many", index);
    let (node, offset) = (NodeId(node), Offset::ZERO);
    let broker_epoch = fixture.image().broker(node).map(|broker| broker.epoch);
    let fetch = FollowerFetch { node, broker_epoch, fetch_offset: offset, log_start_offset: offset };
    partition.replica_fetched(fixture.broker.cluster.clock.now(), partition.leader_epoch(), fetch);
}

fn in_sync_count(fixture: &Fixture, node: i32) -> usize {
    let image = fixture.image();
    image.topic("many").unwrap().partitions().filter(|(_, state)| state.isr.contains(&NodeId(node))).count()
}

fn entry_count(fixture: &Fixture) -> u64 {
    fixture.image().applied_index().get()
}

type Outcome = Arc<Mutex<Option<Result<Offset, AppendError>>>>;

/// Appends one record with `acks=all`.
fn append(fixture: &Fixture, index: i32) -> Outcome {
    let outcome = Outcome::default();
    let slot = Arc::clone(&outcome);
    fixture.partition("many", index).append(
        fixture.broker.cluster.clock.now(),
        BytesMut::from(&batch(BatchOptions::default())[..]),
        AppendOrigin::Client,
        Box::new(move |_, appended| *slot.lock() = Some(appended.map(|appended| appended.last_offset))),
    );
    outcome
}

#[test]
fn the_raft_thread_performs_no_file_operation() {
    let fixture = with_partitions(50, 2, &ALL);
    fixture.hold_applies();
    let without_io = |commands: Vec<Command>| {
        let before = fixture.disk.operation_count();
        apply(&fixture, commands);
        assert_eq!(fixture.disk.operation_count(), before);
    };
    let others = &ALL[1..];
    without_io(vec![UpdateIsr::new(MANY, PartitionIndex(49), others, None).into()]);
    without_io(vec![assign(&fixture, 49, others)]);
    without_io(elect(49, 1));
    let topic = ConfigResource::Topic("many".into());
    without_io(vec![SetConfig::new(&topic, "segment.bytes", Some("2000000".to_owned())).into()]);
    assert_eq!(led_count(&fixture), 0);
    fixture.run(Task::Apply);
    assert_eq!(led_count(&fixture), 49);
    assert_eq!(fixture.partition("many", 0).log().config().segment_bytes, 2_000_000);

    // A snapshot is delivered as the delta between two images.
    let (before, image) = (fixture.disk.operation_count(), fixture.image());
    fixture.broker.metadata_changed(&image, &Delta::between(&MetadataImage::default(), &image));
    assert_eq!(fixture.disk.operation_count(), before);

    without_io(vec![DeleteTopic::new(MANY).into()]);
    assert!(has_log(&fixture, 0));
    fixture.run(Task::Apply);
    assert!((0..50).all(|index| !has_log(&fixture, index)));
}

#[test]
fn the_epoch_file_is_written_before_the_first_append_and_not_at_the_election() {
    let fixture = with_partitions(50, 2, &ALL);
    let before = fixture.disk.operation_count();
    apply(&fixture, elect(50, 1));
    assert_eq!((led_count(&fixture), fixture.disk.operation_count()), (50, before));
    let partition = fixture.partition("many", 7);
    assert_eq!(partition.log().latest_epoch(), Some(LeaderEpoch(1)));
    append(&fixture, 7);
    let path = format!("{LOG_DIR}/many-7/leader-epoch-checkpoint");
    assert_eq!(chronik_disk::Disk::read_file(&*fixture.disk, path.as_ref()).unwrap(), b"0\n1\n1 0\n");
}

#[test]
fn a_write_that_hangs_delays_neither_the_raft_thread_nor_other_partitions() {
    let fixture = with_partitions(3, 1, &ALL);
    let waiting = append(&fixture, 0);
    fixture.hold_applies();
    let blocked_write = fixture.disk.block_next_write();
    let hanging = thread::scope(|scope| {
        let writer = scope.spawn(|| append(&fixture, 0));
        blocked_write.wait_until_started();
        apply(&fixture, elect(3, 2));
        assert!(fixture.run(Task::Apply).is_some(), "the role change of partition 0 is postponed");
        assert_eq!(led_count(&fixture), 0);
        assert!(matches!(*waiting.lock(), Some(Err(AppendError::CommitUnknown { .. }))));
        blocked_write.release();
        writer.join().unwrap()
    });
    assert!(matches!(*hanging.lock(), Some(Err(AppendError::CommitUnknown { .. }))));
    assert_eq!(fixture.run(Task::Apply), None);
    let open = fixture.broker.partitions.open_partitions();
    assert!(open.iter().all(|partition| partition.leader_epoch() == LeaderEpoch(1)));
}

#[test]
fn a_deposed_leader_acknowledges_nothing_while_the_apply_thread_lags() {
    let fixture = three_brokers();
    let partition = fixture.partition("shared", 0);
    fixture.hold_applies();
    elect_leader(&fixture, 2);
    let refused: ProduceResponse = take_response(&produce(&fixture, 9), 9);
    assert_eq!(refused.responses[0].partition_responses[0].error_code, ErrorCode::NotLeaderOrFollower.code());
    assert_eq!(partition.log().log_end_offset(), Offset::ZERO);
}

#[test]
fn a_response_is_sent_only_after_its_proposal_is_applied() {
    let fixture = with_partitions(2, 1, &ALL);
    fixture.hold_applies();
    let request =
        DeleteTopicsRequest { topic_names: vec!["many".to_owned()], timeout_ms: 1_000, ..Default::default() };
    fixture.metadata.hold();
    let pending = fixture.send(5, &request);
    fixture.run(Task::Apply);
    assert_eq!(fixture.metadata.release(), 1);
    assert!(fixture.image().topic("many").is_none() && pending.lock().is_none() && has_log(&fixture, 0));
    fixture.run(Task::Apply);
    assert!(pending.lock().is_some() && !has_log(&fixture, 0));
}

#[test]
fn a_topic_recreated_while_the_apply_thread_lags_gets_a_new_log() {
    let fixture = with_partitions(1, 1, &[NODE]);
    append(&fixture, 0);
    fixture.hold_applies();
    apply(&fixture, vec![DeleteTopic::new(MANY).into()]);
    apply(&fixture, create(TopicId(501), 1, &ALL, 1, &[NODE]));
    assert!(matches!(*append(&fixture, 0).lock(), Some(Ok(Offset::ZERO))));
    fixture.run(Task::Apply);
    assert!(matches!(*append(&fixture, 0).lock(), Some(Ok(Offset(1)))), "the new log is kept");
    let listed = chronik_disk::Disk::read_dir(&*fixture.disk, LOG_DIR.as_ref()).unwrap();
    assert!(!listed.iter().any(|entry| entry.name.ends_with("-stray")), "the old log is deleted");
}

#[test]
fn merged_reassignments_delete_a_log_only_if_the_last_one_removes_the_replica() {
    let others = &ALL[1..];
    let fixture = with_partitions(2, 2, others);
    fixture.broker.partitions.clean_up_stray_logs();
    fixture.hold_applies();
    apply(&fixture, vec![assign(&fixture, 0, others), assign(&fixture, 1, others)]);
    apply(&fixture, vec![assign(&fixture, 0, &ALL)]);
    apply(&fixture, elect(2, 3));
    fixture.run(Task::Apply);
    assert_eq!((has_log(&fixture, 0), has_log(&fixture, 1)), (true, false));
}

#[test]
fn a_log_is_kept_if_a_newer_image_assigns_its_partition_again() {
    let others = &ALL[1..];
    let fixture = with_partitions(1, 2, others);
    fixture.broker.partitions.clean_up_stray_logs();
    fixture.hold_applies();
    apply(&fixture, vec![assign(&fixture, 0, others)]);
    // Keep the next delta out of the apply thread's queue.
    fixture.metadata.subscribe(Box::new(|_, _| ()));
    apply(&fixture, vec![assign(&fixture, 0, &ALL)]);
    fixture.run(Task::Apply);
    assert!(has_log(&fixture, 0));
}

#[test]
fn a_handover_counts_as_committed_before_it_is_applied() {
    let fixture = with_partitions(10, 1, &ALL);
    fixture.hold_applies();
    fixture.metadata.hold();
    let is_applied = Arc::new(Mutex::new(false));
    let slot = Arc::clone(&is_applied);
    fixture.broker.controller.hand_over(Box::new(move |outcome| *slot.lock() = outcome.is_ok()));
    fixture.run(Task::Apply);
    assert_eq!(fixture.broker.controller.committed_hand_over(), None);
    assert_eq!(fixture.metadata.release(), 1);
    assert_eq!((fixture.broker.controller.committed_hand_over(), *is_applied.lock()), (Some(0), false));
    fixture.run(Task::Apply);
    assert_eq!((led_count(&fixture), *is_applied.lock()), (0, true));
}

#[test]
fn a_rejoin_of_3000_isrs_takes_few_entries() {
    let fixture = with_partitions(3_000, 1, &ALL[..2]);
    let before = entry_count(&fixture);
    // A hundred partitions catch up each second.
    for index in 0..3_000 {
        fetch(&fixture, 3, index);
        fixture.advance(10);
        if index == 0 {
            assert_eq!(in_sync_count(&fixture, 3), 1, "a single change does not wait");
        }
    }
    fixture.advance(250);
    assert_eq!(in_sync_count(&fixture, 3), 3_000);
    let entries = entry_count(&fixture) - before;
    assert!(entries < 150, "{entries}");
}

/// Broker 2 rejoins the ISRs of the even partitions of 100, and broker 3 those of the odd ones. `competing` is applied
/// before their last batch. Returns the number of entries that the batch takes.
fn rejoin_behind(fixture: &Fixture, competing: Vec<Command>) -> u64 {
    for index in 0..100 {
        fetch(fixture, 2 + index % 2, index);
    }
    fixture.metadata.hold();
    fixture.advance(250);
    fixture.metadata.inner.propose(CommandBatch::new(competing), Box::new(|done| assert!(done.is_ok())));
    let before = entry_count(fixture);
    assert_eq!(fixture.metadata.release(), 1);
    fixture.advance(250);
    entry_count(fixture) - before
}

#[test]
fn stale_isr_changes_do_not_fail_the_others_of_their_batch() {
    let fixture = with_partitions(100, 1, &[NODE]);
    let no_leader = |index| SetPartitionLeader::new(MANY, PartitionIndex(index), None).into();
    assert_eq!(rejoin_behind(&fixture, [20, 40, 61].map(no_leader).to_vec()), 2);
    assert_eq!((in_sync_count(&fixture, 2), in_sync_count(&fixture, 3)), (48, 49));
}

#[test]
fn a_fenced_broker_fails_only_its_own_isr_changes() {
    let fixture = with_partitions(100, 1, &[NODE]);
    assert_eq!(rejoin_behind(&fixture, vec![FenceBroker::new(NodeId(3), None).into()]), 2);
    assert_eq!(in_sync_count(&fixture, 2), 50);
    assert!(matches!(*append(&fixture, 99).lock(), Some(Ok(_))), "the leader does not wait for broker 3");
}

#[test]
fn preferred_leaders_return_in_steps() {
    let fixture = three_brokers();
    apply(&fixture, create(MANY, 1_200, &ALL, 2, &ALL));
    let mut counts = vec![0];
    for _ in 0..25 {
        fixture.run(Task::Controller);
        let image = fixture.image();
        counts.push(
            image.topic("many").unwrap().partitions().filter(|(_, state)| state.leader == Some(NODE)).count(),
        );
        fixture.advance(250);
    }
    counts.dedup();
    assert_eq!(counts, [0, 500, 1_000, 1_200]);
}
