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

use super::followers::{apply_response, as_stored, empty_response, replicate_first_record, write};
use super::leadership::{
    INDEX, TOPIC, apply, batch, delete, elect_leader, idempotent_options, low_watermark, produce,
    replica_fetch, three_brokers, three_brokers_with,
};
use super::{Fixture, LOG_DIR, code, take_response, without_deadlock};
use crate::config::BrokerConfig;
use crate::partition::{Confirmation, LeaderResponse, Proof};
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
    let response: AlterPartitionReassignmentsResponse = fixture.call(1, &request(partitions));
    assert_eq!((response.error_code, &response.error_message), (0, &None));
    let results = response.responses.iter().flat_map(|topic| &topic.partitions);
    results
        .map(|partition| {
            assert_eq!(partition.error_code == 0, partition.error_message.is_none(), "{partition:?}");
            code(partition.error_code)
        })
        .collect()
}

pub(super) fn reassign(fixture: &Fixture, target: &[i32]) {
    assert_eq!(alter(fixture, &[("shared", 0, Some(target))]), [ErrorCode::None]);
}

/// The replicas, adding replicas and removing replicas of each reassignment in progress.
fn reassignments(fixture: &Fixture) -> Vec<(Vec<i32>, Vec<i32>, Vec<i32>)> {
    let response: ListPartitionReassignmentsResponse =
        fixture.call(0, &ListPartitionReassignmentsRequest::default());
    let partitions = response.topics.into_iter().flat_map(|topic| topic.partitions);
    partitions.map(|found| (found.replicas, found.adding_replicas, found.removing_replicas)).collect()
}

/// The leader, leader epoch and replicas of `shared-0`.
fn leader_and_replicas(fixture: &Fixture) -> (Option<i32>, i32, Vec<i32>) {
    let image = fixture.image();
    let state = image.topic_by_id(TOPIC).unwrap().partition(INDEX).unwrap();
    let replicas = state.replicas.iter().map(|node| node.get()).collect();
    (state.leader.map(NodeId::get), state.leader_epoch.get(), replicas)
}

fn run_controller(fixture: &Fixture) {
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
    assert_eq!(take_response::<ListPartitionReassignmentsResponse>(&listed, 0).topics.len(), 1);
}

#[test]
fn without_a_quorum_the_list_comes_from_the_local_image() {
    let fixture = four_brokers();
    reassign(&fixture, &[4, 1, 2]);
    fixture.metadata.hold_barriers();
    let listed = fixture.send(0, &ListPartitionReassignmentsRequest::default());
    fixture.advance(400);
    assert_eq!(take_response::<ListPartitionReassignmentsResponse>(&listed, 0).topics.len(), 1);
}

#[test]
fn a_reassignment_does_not_delay_or_fail_producers() {
    let fixture = four_brokers();
    let waiting = produce(&fixture, 9);
    reassign(&fixture, &[4, 1, 2]);
    assert_eq!(reassignments(&fixture), [(vec![4, 1, 2, 3], vec![4], vec![3])]);
    let named = ListPartitionReassignmentsTopics { name: "shared".to_owned(), partition_indexes: vec![0, 9] };
    let other = ListPartitionReassignmentsTopics { name: "other".to_owned(), partition_indexes: vec![0] };
    for (topics, count) in [(vec![named, other.clone()], 1), (vec![other], 0), (vec![], 0)] {
        let request = ListPartitionReassignmentsRequest { topics: Some(topics), ..Default::default() };
        let response: ListPartitionReassignmentsResponse = fixture.call(0, &request);
        assert_eq!((response.error_message, response.topics.len()), (None, count));
    }
    run_controller(&fixture);
    assert_eq!(reassignments(&fixture).len(), 1, "broker 4 has nothing yet");
    for node in [2, 3] {
        replica_fetch(&fixture, node, 1, 0);
    }
    let response: ProduceResponse = take_response(&waiting, 9);
    assert_eq!(
        response.responses[0].partition_responses[0].error_code, 0,
        "the added replica does not delay the producer"
    );
    replica_fetch(&fixture, 4, 1, 0);
    run_controller(&fixture);
    assert_eq!(
        (leader_and_replicas(&fixture), reassignments(&fixture)),
        ((Some(1), 0, vec![4, 1, 2]), vec![])
    );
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
        let response = Arc::new(Mutex::new(None));
        let slot = Arc::clone(&response);
        let done = Box::new(move |_, appended: Result<_, _>| *slot.lock() = Some(appended.is_ok()));
        let records = BytesMut::from(&batch(BatchOptions::default())[..]);
        let now = fixture.broker.cluster.clock.now();
        partition.append_with(now, records, AppendOrigin::Client, Confirmation::Appended, done);
        response
    };
    assert_eq!(*write().lock(), Some(true));
    reassign(&fixture, &[2, 3]);
    run_controller(&fixture);
    let late = write();
    fixture.advance(1);
    assert_eq!(
        (leader_and_replicas(&fixture).0, *late.lock()),
        (Some(1), None),
        "the first record is not replicated yet"
    );
    for node in [2, 3] {
        replica_fetch(&fixture, node, 1, 0);
    }
    fixture.advance(1);
    assert_eq!((leader_and_replicas(&fixture), reassignments(&fixture)), ((Some(2), 1, vec![2, 3]), vec![]));
    assert_eq!(*late.lock(), Some(false), "the late record must go to the next leader");
    assert!(!has_log(&fixture));
    assert_eq!(partition.check_leader(Proof::Lease), Err(ErrorCode::NotLeaderOrFollower));
    let response: ProduceResponse = take_response(&produce(&fixture, 9), 9);
    let error = response.responses[0].partition_responses[0].error_code;
    assert_eq!(code(error), ErrorCode::NotLeaderOrFollower, "the client must refresh its metadata");
}

/// A stalled in-sync replica must not delay producers for long.
#[test]
fn a_removed_leader_with_stalled_followers_resumes_appends_and_retries_later() {
    let fixture = four_brokers();
    let written = produce(&fixture, 9);
    reassign(&fixture, &[2, 3]);
    run_controller(&fixture);
    let late = produce(&fixture, 9);
    fixture.advance(50);
    assert_eq!(leader_and_replicas(&fixture).0, Some(1));
    assert_eq!(
        fixture.partition("shared", 0).log().log_end_offset().get(),
        2,
        "the second record is appended"
    );
    for node in [2, 3] {
        replica_fetch(&fixture, node, 2, 0);
    }
    assert!(written.lock().is_some() && late.lock().is_some());
    run_controller(&fixture);
    assert_eq!(leader_and_replicas(&fixture).0, Some(1), "the handover is not retried immediately");
    fixture.advance(1_000);
    run_controller(&fixture);
    assert_eq!(leader_and_replicas(&fixture), (Some(2), 1, vec![2, 3]));
}

#[test]
fn a_leader_that_shuts_down_during_a_handover_completes_its_pending_produce_requests() {
    without_deadlock(|| {
        let fixture = four_brokers();
        let written = produce(&fixture, 9);
        reassign(&fixture, &[2, 3]);
        run_controller(&fixture);
        let late = produce(&fixture, 9);
        fixture.broker.stop_waiting(fixture.broker.cluster.clock.now());
        assert!(written.lock().is_some() && late.lock().is_some());
        assert_eq!((leader_and_replicas(&fixture).0, fixture.timer_count()), (Some(1), 0));
    });
}

#[test]
fn each_partition_gets_its_own_error_and_valid_ones_are_reassigned() {
    let fixture = four_brokers();
    let partitions: [(&str, i32, Option<&[i32]>); 5] = [
        ("shared", 0, Some(&[4, 2, 3])),
        ("shared", 0, Some(&[4])),
        ("shared", 1, Some(&[4])),
        ("other", 0, None),
        ("__meta", 0, None),
    ];
    let [moved, twice, no_partition, no_topic, missing] = alter(&fixture, &partitions)[..] else { panic!() };
    assert_eq!((moved, twice), (ErrorCode::None, ErrorCode::InvalidRequest));
    assert_eq!([no_partition, no_topic, missing], [ErrorCode::UnknownTopicOrPartition; 3]);
    assert_eq!(reassignments(&fixture).len(), 1);
    assert_eq!(alter(&fixture, &[("shared", 0, None)]), [ErrorCode::None]);
    assert_eq!(leader_and_replicas(&fixture), (Some(1), 0, vec![1, 2, 3]));
    assert_eq!(alter(&fixture, &[("shared", 0, None)]), [ErrorCode::NoReassignmentInProgress]);
    let response: AlterPartitionReassignmentsResponse = fixture.call(0, &request(&[]));
    assert_eq!((response.error_code, response.responses.len()), (0, 0));
    let strict = AlterPartitionReassignmentsRequest {
        allow_replication_factor_change: false,
        ..request(&[("shared", 0, Some(&[1]))])
    };
    let response: AlterPartitionReassignmentsResponse = fixture.call(1, &strict);
    let error = code(response.responses[0].partitions[0].error_code);
    assert_eq!(
        (error, response.allow_replication_factor_change),
        (ErrorCode::InvalidReplicationFactor, false)
    );
}

pub(super) fn remove_local_replica(fixture: &Fixture) {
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
    elect_leader(&fixture, 2);
    drop(fixture.partition("shared", 0));
    remove_local_replica(&fixture);
    assert!(has_log(&fixture), "a later entry may add the replica back");
    fixture.broker.partitions.clean_up_stray_logs();
    assert!(!has_log(&fixture));
    assert!(!has_stray(&fixture), "the log is deleted, not kept as stray");
}

/// After a forced recovery, the image may predate the reassignment that created the log.
#[test]
fn a_log_that_the_metadata_never_assigned_to_this_broker_becomes_stray() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    drop(fixture.partition("shared", 0));
    remove_local_replica(&fixture);
    let logs = Arc::clone(&fixture.broker.partitions.logs);
    Partitions::new(Arc::clone(&fixture.broker.cluster), logs).clean_up_stray_logs();
    assert!(!has_log(&fixture) && has_stray(&fixture));
}

/// A forced recovery may apply the uncommitted completion of a reassignment, and the new replicas may be on the lost
/// nodes.
#[test]
fn a_log_removed_during_a_forced_recovery_becomes_stray() {
    let fixture = three_brokers_with(BrokerConfig { recovers_quorum: true, ..BrokerConfig::default() });
    elect_leader(&fixture, 2);
    drop(fixture.partition("shared", 0));
    remove_local_replica(&fixture);
    fixture.broker.partitions.clean_up_stray_logs();
    assert!(!has_log(&fixture) && has_stray(&fixture));
}

pub(super) fn has_stray(fixture: &Fixture) -> bool {
    fixture.disk.read_dir(Path::new(LOG_DIR)).unwrap().iter().any(|entry| entry.name.ends_with("-stray"))
}

#[test]
fn alter_replica_log_dirs_accepts_only_the_current_directory() {
    let fixture = four_brokers();
    let move_to = |path: &str, topic: &str| {
        let topic = AlterReplicaLogDirTopic { name: topic.to_owned(), partitions: vec![0] };
        let dir = AlterReplicaLogDir { path: path.to_owned(), topics: vec![topic] };
        let response: AlterReplicaLogDirsResponse =
            fixture.call(2, &AlterReplicaLogDirsRequest { dirs: vec![dir] });
        code(response.results[0].partitions[0].error_code)
    };
    assert_eq!(move_to(LOG_DIR, "shared"), ErrorCode::None, "the replica has no files yet");
    drop(fixture.partition("shared", 0));
    assert_eq!(move_to(LOG_DIR, "shared"), ErrorCode::None);
    assert_eq!(move_to("/elsewhere", "shared"), ErrorCode::LogDirNotFound);
    assert_eq!(move_to(LOG_DIR, "other"), ErrorCode::UnknownTopicOrPartition);
}

#[test]
fn a_replica_removed_and_added_back_in_replayed_entries_is_kept_and_truncated_where_it_diverges() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    replicate_first_record(&fixture, "kept");
    let records = as_stored(batch(BatchOptions::default()).into(), 1, 1);
    assert_eq!(apply_response(&fixture, LeaderResponse { records, ..empty_response(1, 1, 1) }), (2, 1));
    remove_local_replica(&fixture);
    reassign(&fixture, &[2, 3, 1]);
    fixture.broker.partitions.clean_up_stray_logs();
    assert_eq!(fixture.partition("shared", 0).log().log_end_offset(), Offset(2));
    let diverging = Some(EpochEnd { leader_epoch: LeaderEpoch(1), end_offset: Offset(1) });
    assert_eq!(
        apply_response(
            &fixture,
            LeaderResponse { diverging, ..empty_response(leader_and_replicas(&fixture).1, 2, 1) }
        ),
        (1, 1)
    );
}

#[test]
fn delete_records_does_not_wait_for_a_lagging_added_replica() {
    let fixture = four_brokers();
    let _written = produce(&fixture, 9);
    reassign(&fixture, &[1, 2, 4]);
    for (node, offset) in [(2, 1), (3, 1), (4, 0)] {
        replica_fetch(&fixture, node, offset, 0);
    }
    let deleted = delete(&fixture, 1);
    for node in [2, 3] {
        replica_fetch(&fixture, node, 1, 1);
    }
    assert_eq!(low_watermark(&deleted), (1, ErrorCode::None));
}

/// Broker 3 has deleted the log that the late fetch refers to.
#[test]
fn a_fetch_from_before_a_replica_was_removed_is_ignored_after_it_is_added_back() {
    let fixture = four_brokers();
    let partition = fixture.partition("shared", 0);
    let _written = produce(&fixture, 9);
    replica_fetch(&fixture, 2, 1, 0);
    let old_epoch = partition.leader_epoch();
    reassign(&fixture, &[1, 2]);
    reassign(&fixture, &[1, 2, 3]);
    replica_fetch(&fixture, 2, 1, 0);
    let late = FollowerFetch {
        node: NodeId(3),
        broker_epoch: fixture.image().broker(NodeId(3)).map(|broker| broker.epoch),
        fetch_offset: Offset(1),
        log_start_offset: Offset::ZERO,
    };
    partition.replica_fetched(fixture.broker.cluster.clock.now(), old_epoch, late);
    run_controller(&fixture);
    assert_eq!(reassignments(&fixture), [(vec![1, 2, 3], vec![3], vec![])]);
    replica_fetch(&fixture, 3, 1, 0);
    run_controller(&fixture);
    assert_eq!(reassignments(&fixture), []);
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
            replica_fetch(&fixture, *node, end, 0);
        }
        run_controller(&fixture);
        let response: ProduceResponse = take_response(&written, 9);
        assert_eq!(response.responses[0].partition_responses[0].error_code, 0, "with {followers:?}");
    }
    assert_eq!((leader_and_replicas(&fixture).2, reassignments(&fixture)), (vec![1, 2, 4], vec![]));
}

/// A new leader makes an unknown producer wait for its earlier batches (ADR 14).
#[test]
fn a_producer_idle_during_a_reassignment_continues_immediately_at_the_new_leader() {
    let fixture = four_brokers();
    elect_leader(&fixture, 2);
    remove_local_replica(&fixture);
    reassign(&fixture, &[1]);
    let records = as_stored(batch(idempotent_options(7)).into(), 0, 1);
    apply_response(
        &fixture,
        LeaderResponse { records, ..empty_response(leader_and_replicas(&fixture).1, 0, 1) },
    );
    apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &[1, 2, 3].map(NodeId), None).into()]);
    elect_leader(&fixture, 1);
    run_controller(&fixture);
    assert_eq!(leader_and_replicas(&fixture).2, [1]);
    assert!(write(&fixture, batch(idempotent_options(7)).into()).unwrap().is_duplicate);
    assert_eq!(write(&fixture, batch(idempotent_options(8)).into()).unwrap().first_offset, Offset(1));
}
