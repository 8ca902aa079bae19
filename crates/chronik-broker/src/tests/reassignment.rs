//! `AlterPartitionReassignments`, `ListPartitionReassignments` and `AlterReplicaLogDirs`, and this broker's part in a
//! reassignment as leader, added replica or removed replica.

use std::path::Path;
use std::sync::Arc;

use bytes::BytesMut;
use chronik_disk::Disk as _;
use chronik_log::AppendOrigin;
use chronik_metadata::{SetReplicas, UpdateIsr};
use chronik_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use chronik_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use chronik_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsTopics;
use chronik_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse, ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse,
    ProduceResponse,
};
use chronik_protocol::records::BatchOptions;
use chronik_replication::FollowerFetch;
use chronik_replication::follower::EpochEnd;
use chronik_types::{ErrorCode, LeaderEpoch, NodeId, Offset, TopicPartition};
use parking_lot::Mutex;

use super::followers::{answer, follow_first, stamped, take, write};
use super::leadership::{
    INDEX, TOPIC, apply, batch, delete, fetched, lead, low_watermark, numbered, produce, three_brokers,
    three_brokers_with,
};
use super::{Fixture, LOG_DIR, code, response, without_deadlock};
use crate::config::BrokerConfig;
use crate::partition::{Confirmation, LeaderResponse};
use crate::partitions::Partitions;

/// Broker 1 leads `shared-0`, which has replicas on brokers 1, 2 and 3. Broker 4 has no replicas.
fn four_brokers() -> Fixture {
    let fixture = three_brokers();
    fixture.add_broker(4, false);
    fixture.broker.partitions.clean_up_stray_logs();
    fixture
}

fn request(partitions: &[(&str, i32, Option<&[i32]>)]) -> AlterPartitionReassignmentsRequest {
    let topics = partitions.iter().map(|(name, partition_index, replicas)| ReassignableTopic {
        name: (*name).to_owned(),
        partitions: vec![ReassignablePartition {
            partition_index: *partition_index,
            replicas: replicas.map(<[i32]>::to_vec),
        }],
    });
    AlterPartitionReassignmentsRequest { topics: topics.collect(), ..Default::default() }
}

/// The error of each partition.
fn alter(fixture: &Fixture, partitions: &[(&str, i32, Option<&[i32]>)]) -> Vec<ErrorCode> {
    let answer: AlterPartitionReassignmentsResponse = fixture.call(1, &request(partitions));
    assert_eq!((answer.error_code, &answer.error_message), (0, &None));
    let answers = answer.responses.iter().flat_map(|topic| &topic.partitions);
    answers
        .map(|partition| {
            assert_eq!(partition.error_code == 0, partition.error_message.is_none(), "{partition:?}");
            code(partition.error_code)
        })
        .collect()
}

fn reassign(fixture: &Fixture, target: &[i32]) {
    assert_eq!(alter(fixture, &[("shared", 0, Some(target))]), [ErrorCode::None]);
}

/// The replicas, adding replicas and removing replicas of each reassignment in progress.
fn moving(fixture: &Fixture) -> Vec<(Vec<i32>, Vec<i32>, Vec<i32>)> {
    let answer: ListPartitionReassignmentsResponse =
        fixture.call(0, &ListPartitionReassignmentsRequest::default());
    let partitions = answer.topics.into_iter().flat_map(|topic| topic.partitions);
    partitions.map(|found| (found.replicas, found.adding_replicas, found.removing_replicas)).collect()
}

/// The leader, leader epoch and replicas of `shared-0`.
fn held(fixture: &Fixture) -> (Option<i32>, i32, Vec<i32>) {
    let image = fixture.image();
    let state = image.topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap();
    let replicas = state.replicas.iter().map(|node| node.get()).collect();
    (state.leader.map(NodeId::get), state.leader_epoch.get(), replicas)
}

fn run(fixture: &Fixture) {
    fixture.broker.controller.run(fixture.broker.cluster.clock.now());
}

fn has_log(fixture: &Fixture) -> bool {
    let name = TopicPartition { topic: "shared".into(), partition: INDEX };
    fixture.broker.partitions.logs.get(&name).is_some()
}

#[test]
fn the_list_includes_a_reassignment_that_another_node_has_just_acknowledged() {
    let fixture = four_brokers();
    fixture.metadata.hold_barriers();
    let _altered = fixture.send(1, &request(&[("shared", 0, Some(&[4, 1, 2]))]));
    let listed = fixture.send(0, &ListPartitionReassignmentsRequest::default());
    assert_eq!(fixture.metadata.release_barriers(), 2);
    assert_eq!(response::<ListPartitionReassignmentsResponse>(&listed, 0).topics.len(), 1);
}

#[test]
fn without_a_quorum_the_list_comes_from_the_local_image() {
    let fixture = four_brokers();
    reassign(&fixture, &[4, 1, 2]);
    fixture.metadata.hold_barriers();
    let listed = fixture.send(0, &ListPartitionReassignmentsRequest::default());
    fixture.pass(400);
    assert_eq!(response::<ListPartitionReassignmentsResponse>(&listed, 0).topics.len(), 1);
}

#[test]
fn a_reassignment_does_not_delay_or_fail_producers() {
    let fixture = four_brokers();
    let waiting = produce(&fixture, 9);
    reassign(&fixture, &[4, 1, 2]);
    assert_eq!(moving(&fixture), [(vec![4, 1, 2, 3], vec![4], vec![3])]);
    let named = ListPartitionReassignmentsTopics { name: "shared".to_owned(), partition_indexes: vec![0, 9] };
    let other = ListPartitionReassignmentsTopics { name: "other".to_owned(), partition_indexes: vec![0] };
    for (topics, count) in [(vec![named, other.clone()], 1), (vec![other], 0), (vec![], 0)] {
        let request = ListPartitionReassignmentsRequest { topics: Some(topics), ..Default::default() };
        let answer: ListPartitionReassignmentsResponse = fixture.call(0, &request);
        assert_eq!((answer.error_message, answer.topics.len()), (None, count));
    }
    run(&fixture);
    assert_eq!(moving(&fixture).len(), 1, "broker 4 has nothing yet");
    for node in [2, 3] {
        fetched(&fixture, node, 1, 0);
    }
    let answer: ProduceResponse = response(&waiting, 9);
    assert_eq!(
        answer.responses[0].partition_responses[0].error_code, 0,
        "the added replica does not delay the producer"
    );
    fetched(&fixture, 4, 1, 0);
    run(&fixture);
    assert_eq!((held(&fixture), moving(&fixture)), ((Some(1), 0, vec![4, 1, 2]), vec![]));
    let partition = fixture.partition("shared", 0);
    assert!(partition.has_follower(NodeId(4)) && !partition.has_follower(NodeId(3)));
    assert!(has_log(&fixture));
}

/// The next leader must have all records acknowledged with `acks=1` before it takes over.
#[test]
fn a_removed_leader_hands_over_all_records_and_deletes_its_log() {
    let fixture = four_brokers();
    let partition = fixture.partition("shared", 0);
    let write = || {
        let answer = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&answer);
        let done = Box::new(move |_, appended: Result<_, _>| *slot.lock() = Some(appended.is_ok()));
        let records = BytesMut::from(&batch(BatchOptions::default())[..]);
        let now = fixture.broker.cluster.clock.now();
        partition.append_with(now, records, AppendOrigin::Client, Confirmation::Appended, done);
        answer
    };
    assert_eq!(*write().lock(), Some(true));
    reassign(&fixture, &[2, 3]);
    run(&fixture);
    let late = write();
    fixture.pass(1);
    assert_eq!((held(&fixture).0, *late.lock()), (Some(1), None), "the first record is not replicated yet");
    for node in [2, 3] {
        fetched(&fixture, node, 1, 0);
    }
    fixture.pass(1);
    assert_eq!((held(&fixture), moving(&fixture)), ((Some(2), 1, vec![2, 3]), vec![]));
    assert_eq!(*late.lock(), Some(false), "the late record must go to the next leader");
    assert!(!has_log(&fixture));
    assert_eq!(partition.check_leader(), Err(ErrorCode::NotLeaderOrFollower));
    let answer: ProduceResponse = response(&produce(&fixture, 9), 9);
    let told = answer.responses[0].partition_responses[0].error_code;
    assert_eq!(code(told), ErrorCode::NotLeaderOrFollower, "the client must refresh its metadata");
}

/// A stalled in-sync replica must not delay producers for long.
#[test]
fn a_removed_leader_with_stalled_followers_resumes_appends_and_retries_later() {
    let fixture = four_brokers();
    let written = produce(&fixture, 9);
    reassign(&fixture, &[2, 3]);
    run(&fixture);
    let late = produce(&fixture, 9);
    fixture.pass(50);
    assert_eq!(held(&fixture).0, Some(1));
    assert_eq!(
        fixture.partition("shared", 0).log().log_end_offset().get(),
        2,
        "the second record is appended"
    );
    for node in [2, 3] {
        fetched(&fixture, node, 2, 0);
    }
    assert!(written.lock().is_some() && late.lock().is_some());
    run(&fixture);
    assert_eq!(held(&fixture).0, Some(1), "the handover is not retried immediately");
    fixture.pass(1_000);
    run(&fixture);
    assert_eq!(held(&fixture), (Some(2), 1, vec![2, 3]));
}

#[test]
fn a_leader_that_shuts_down_during_a_handover_completes_its_pending_produce_requests() {
    without_deadlock(|| {
        let fixture = four_brokers();
        let written = produce(&fixture, 9);
        reassign(&fixture, &[2, 3]);
        run(&fixture);
        let late = produce(&fixture, 9);
        fixture.broker.stop_waiting(fixture.broker.cluster.clock.now());
        assert!(written.lock().is_some() && late.lock().is_some());
        assert_eq!((held(&fixture).0, fixture.timer_count()), (Some(1), 0));
    });
}

#[test]
fn each_partition_gets_its_own_error_and_valid_ones_are_reassigned() {
    let fixture = four_brokers();
    let wanted: [(&str, i32, Option<&[i32]>); 5] = [
        ("shared", 0, Some(&[4, 2, 3])),
        ("shared", 0, Some(&[4])),
        ("shared", 1, Some(&[4])),
        ("other", 0, None),
        ("__meta", 0, None),
    ];
    let [moved, twice, no_partition, no_topic, missing] = alter(&fixture, &wanted)[..] else { panic!() };
    assert_eq!((moved, twice), (ErrorCode::None, ErrorCode::InvalidRequest));
    assert_eq!([no_partition, no_topic, missing], [ErrorCode::UnknownTopicOrPartition; 3]);
    assert_eq!(moving(&fixture).len(), 1);
    assert_eq!(alter(&fixture, &[("shared", 0, None)]), [ErrorCode::None]);
    assert_eq!(held(&fixture), (Some(1), 0, vec![1, 2, 3]));
    assert_eq!(alter(&fixture, &[("shared", 0, None)]), [ErrorCode::NoReassignmentInProgress]);
    let answer: AlterPartitionReassignmentsResponse = fixture.call(0, &request(&[]));
    assert_eq!((answer.error_code, answer.responses.len()), (0, 0));
    let strict = AlterPartitionReassignmentsRequest {
        allow_replication_factor_change: false,
        ..request(&[("shared", 0, Some(&[1]))])
    };
    let answer: AlterPartitionReassignmentsResponse = fixture.call(1, &strict);
    let told = code(answer.responses[0].partitions[0].error_code);
    assert_eq!((told, answer.allow_replication_factor_change), (ErrorCode::InvalidReplicationFactor, false));
}

fn give_away(fixture: &Fixture) {
    let others = [2, 3].map(NodeId);
    let epoch = fixture.image().topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap().partition_epoch;
    let next = chronik_types::PartitionEpoch(epoch.get() + 1);
    let commands = vec![
        UpdateIsr::new(TOPIC, INDEX, &others, Some(epoch)).into(),
        SetReplicas::new(TOPIC, INDEX, next, &others, None).into(),
    ];
    apply(fixture, commands);
}

/// During replay, one entry may remove a replica and the next one add it back.
#[test]
fn a_replica_removed_in_replayed_entries_is_deleted_only_once_the_metadata_is_current() {
    let fixture = three_brokers();
    lead(&fixture, 2);
    drop(fixture.partition("shared", 0));
    give_away(&fixture);
    assert!(has_log(&fixture), "a later entry may add the replica back");
    fixture.broker.partitions.clean_up_stray_logs();
    assert!(!has_log(&fixture));
    assert!(!has_stray(&fixture), "the log is deleted, not kept as stray");
}

/// After a forced recovery, the image may predate the reassignment that created the log.
#[test]
fn a_log_that_the_metadata_never_assigned_to_this_broker_becomes_stray() {
    let fixture = three_brokers();
    lead(&fixture, 2);
    drop(fixture.partition("shared", 0));
    give_away(&fixture);
    let logs = Arc::clone(&fixture.broker.partitions.logs);
    Partitions::new(Arc::clone(&fixture.broker.cluster), logs).clean_up_stray_logs();
    assert!(!has_log(&fixture) && has_stray(&fixture));
}

/// A forced recovery may apply the uncommitted completion of a reassignment, and the new replicas may be on the lost
/// nodes.
#[test]
fn a_log_removed_during_a_forced_recovery_becomes_stray() {
    let fixture = three_brokers_with(BrokerConfig { recovers_quorum: true, ..BrokerConfig::default() });
    lead(&fixture, 2);
    drop(fixture.partition("shared", 0));
    give_away(&fixture);
    fixture.broker.partitions.clean_up_stray_logs();
    assert!(!has_log(&fixture) && has_stray(&fixture));
}

fn has_stray(fixture: &Fixture) -> bool {
    fixture.disk.read_dir(Path::new(LOG_DIR)).unwrap().iter().any(|entry| entry.name.ends_with("-stray"))
}

#[test]
fn alter_replica_log_dirs_accepts_only_the_current_directory() {
    let fixture = four_brokers();
    let ask = |path: &str, topic: &str| {
        let topic = AlterReplicaLogDirTopic { name: topic.to_owned(), partitions: vec![0] };
        let dir = AlterReplicaLogDir { path: path.to_owned(), topics: vec![topic] };
        let answer: AlterReplicaLogDirsResponse =
            fixture.call(2, &AlterReplicaLogDirsRequest { dirs: vec![dir] });
        code(answer.results[0].partitions[0].error_code)
    };
    assert_eq!(ask(LOG_DIR, "shared"), ErrorCode::None, "the replica has no files yet");
    drop(fixture.partition("shared", 0));
    assert_eq!(ask(LOG_DIR, "shared"), ErrorCode::None);
    assert_eq!(ask("/elsewhere", "shared"), ErrorCode::LogDirNotFound);
    assert_eq!(ask(LOG_DIR, "other"), ErrorCode::ReplicaNotAvailable);
}

#[test]
fn a_replica_removed_and_added_back_in_replayed_entries_is_kept_and_truncated_where_it_diverges() {
    let fixture = three_brokers();
    lead(&fixture, 2);
    follow_first(&fixture, "kept");
    let records = stamped(batch(BatchOptions::default()).into(), 1, 1);
    assert_eq!(take(&fixture, LeaderResponse { records, ..answer(1, 1, 1) }), (2, 1));
    give_away(&fixture);
    reassign(&fixture, &[2, 3, 1]);
    fixture.broker.partitions.clean_up_stray_logs();
    assert_eq!(fixture.partition("shared", 0).log().log_end_offset(), Offset(2));
    let diverging = Some(EpochEnd { leader_epoch: LeaderEpoch(1), end_offset: Offset(1) });
    assert_eq!(take(&fixture, LeaderResponse { diverging, ..answer(held(&fixture).1, 2, 1) }), (1, 1));
}

#[test]
fn delete_records_does_not_wait_for_a_lagging_added_replica() {
    let fixture = four_brokers();
    let _written = produce(&fixture, 9);
    reassign(&fixture, &[1, 2, 4]);
    for (node, offset) in [(2, 1), (3, 1), (4, 0)] {
        fetched(&fixture, node, offset, 0);
    }
    let deleted = delete(&fixture, 1);
    for node in [2, 3] {
        fetched(&fixture, node, 1, 1);
    }
    assert_eq!(low_watermark(&deleted), (1, ErrorCode::None));
}

/// Broker 3 has deleted the log that the late fetch refers to.
#[test]
fn a_fetch_from_before_a_replica_was_removed_is_ignored_after_it_is_added_back() {
    let fixture = four_brokers();
    let partition = fixture.partition("shared", 0);
    let _written = produce(&fixture, 9);
    fetched(&fixture, 2, 1, 0);
    let old_epoch = partition.leader_epoch();
    reassign(&fixture, &[1, 2]);
    reassign(&fixture, &[1, 2, 3]);
    fetched(&fixture, 2, 1, 0);
    let late = FollowerFetch {
        node: NodeId(3),
        broker_epoch: fixture.image().broker(NodeId(3)).map(|broker| broker.epoch),
        fetch_offset: Offset(1),
        log_start_offset: Offset::ZERO,
    };
    partition.replica_fetched(fixture.broker.cluster.clock.now(), old_epoch, late);
    run(&fixture);
    assert_eq!(moving(&fixture), [(vec![1, 2, 3], vec![3], vec![])]);
    fetched(&fixture, 3, 1, 0);
    run(&fixture);
    assert_eq!(moving(&fixture), []);
}

/// `min.insync.replicas` is 2.
#[test]
fn no_produce_fails_while_a_partition_grows_from_one_replica_to_three() {
    let fixture = four_brokers();
    reassign(&fixture, &[1]);
    reassign(&fixture, &[1, 2, 4]);
    for (end, followers) in [(1, &[][..]), (2, &[2]), (3, &[2]), (4, &[2, 4]), (5, &[2, 4])] {
        let written = produce(&fixture, 9);
        for node in followers {
            fetched(&fixture, *node, end, 0);
        }
        run(&fixture);
        let answer: ProduceResponse = response(&written, 9);
        assert_eq!(answer.responses[0].partition_responses[0].error_code, 0, "with {followers:?}");
    }
    assert_eq!((held(&fixture).2, moving(&fixture)), (vec![1, 2, 4], vec![]));
}

/// A new leader makes an unknown producer wait for its earlier batches (ADR 14).
#[test]
fn a_producer_idle_during_a_reassignment_continues_immediately_at_the_new_leader() {
    let fixture = four_brokers();
    lead(&fixture, 2);
    give_away(&fixture);
    reassign(&fixture, &[1]);
    let records = stamped(batch(numbered(7)).into(), 0, 1);
    take(&fixture, LeaderResponse { records, ..answer(held(&fixture).1, 0, 1) });
    apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &[1, 2, 3].map(NodeId), None).into()]);
    lead(&fixture, 1);
    run(&fixture);
    assert_eq!(held(&fixture).2, [1]);
    assert!(write(&fixture, batch(numbered(7)).into()).unwrap().is_duplicate);
    assert_eq!(write(&fixture, batch(numbered(8)).into()).unwrap().first_offset, Offset(1));
}
