//! A broker whose quorum lease has expired. The cluster may have elected other leaders without its knowledge (ADR 13).
//!
//! It has `quorum.lease.required=true`. Serving without a lease needs real followers, so the simulator tests that.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_controller::OFFSETS_TOPIC;
use chronik_log::{AppendError, AppendOrigin, Appended};
use chronik_metadata::SetPartitionLeader;
use chronik_protocol::messages::describe_topic_partitions_request::TopicRequest;
use chronik_protocol::messages::describe_topic_partitions_response::DescribeTopicPartitionsResponsePartition;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{
    DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse, FetchRequest, FetchResponse,
    FindCoordinatorRequest, JoinGroupResponse, ListGroupsRequest, ListGroupsResponse, ListOffsetsRequest,
    ListOffsetsResponse, MetadataRequest, MetadataResponse, OffsetCommitResponse, ProduceResponse,
};
use chronik_protocol::records::BatchOptions;
use chronik_replication::FollowerFetch;
use chronik_types::{ErrorCode, MonotonicMs, NodeId, Offset, PartitionIndex, TimestampMs};

use super::groups::{commit_request, committed_or_error, find_coordinator, join};
use super::leadership::{
    TOPIC, apply, batch, elect_leader, idempotent_options, produce, produce_batch, replica_fetch,
    three_brokers_with,
};
use super::{Fixture, NODE, Pending, code, connection, take_response};
use crate::clock::Clock as _;
use crate::partition::{Confirmation, Proof};
use crate::{ControllerChannel, ForwardCallback, Reply};

/// The time at which the initial lease ends.
const LEASE_MS: u64 = 500;

/// One of three brokers. It leads `shared-0`, which has one committed record, and its lease expires in a millisecond.
fn leading() -> Fixture {
    let settings =
        chronik_config::Settings { quorum_lease_required: true, ..chronik_config::Settings::default() };
    let fixture = three_brokers_with(crate::BrokerConfig {
        settings: settings.into(),
        ..crate::BrokerConfig::default()
    });
    let pending = produce(&fixture, 9);
    replica_fetch(&fixture, 2, 1, 0);
    replica_fetch(&fixture, 3, 1, 0);
    assert_eq!(produced(&pending, 9).0, ErrorCode::None);
    *fixture.metadata.lease_until.lock() = MonotonicMs(LEASE_MS);
    fixture.advance(LEASE_MS);
    fixture
}

fn renew_lease(fixture: &Fixture) {
    *fixture.metadata.lease_until.lock() = fixture.clock.now().monotonic.plus_ms(60_000);
    fixture.advance(1_000);
}

/// The error code and the leader hint of a produce response.
fn produced(pending: &Pending, version: i16) -> (ErrorCode, i32) {
    let response: ProduceResponse = take_response(pending, version);
    let partition = &response.responses[0].partition_responses[0];
    (code(partition.error_code), partition.current_leader.leader_id)
}

fn fetch(fixture: &Fixture, replica: i32, offset: i64, max_wait_ms: i32) -> Pending {
    let partition = FetchPartition {
        partition: 0,
        current_leader_epoch: if replica < 0 { -1 } else { 0 },
        fetch_offset: offset,
        last_fetched_epoch: -1,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topic = FetchTopic { topic: "shared".to_owned(), topic_id: TOPIC, partitions: vec![partition] };
    let request = FetchRequest {
        replica_id: replica,
        max_wait_ms,
        min_bytes: 1,
        max_bytes: 1 << 20,
        session_epoch: -1,
        topics: vec![topic],
        ..Default::default()
    };
    fixture.send(12, &request)
}

/// The error code of a fetch response, and whether it has records.
fn fetched_records(pending: &Pending) -> (ErrorCode, bool) {
    let response: FetchResponse = take_response(pending, 12);
    let partition = &response.responses[0].partitions[0];
    let has_records = partition.records.as_ref().is_some_and(|records| !records.is_empty());
    (code(partition.error_code), has_records)
}

/// Both followers fetch at the log end offset.
fn followers_catch_up(fixture: &Fixture, topic: &str, index: i32) {
    let partition = fixture.partition(topic, index);
    for node in [2, 3].map(NodeId) {
        let fetch = FollowerFetch {
            node,
            broker_epoch: fixture.image().broker(node).map(|broker| broker.epoch),
            fetch_offset: partition.log().log_end_offset(),
            log_start_offset: partition.log().log_start_offset(),
        };
        partition.replica_fetched(fixture.clock.now(), partition.leader_epoch(), fetch);
    }
}

fn metadata_leader(fixture: &Fixture, topic: &str) -> (i32, ErrorCode) {
    let topic = MetadataRequestTopic { name: Some(topic.to_owned()), ..Default::default() };
    let response: MetadataResponse =
        fixture.call(9, &MetadataRequest { topics: Some(vec![topic]), ..Default::default() });
    let partition = &response.topics[0].partitions[0];
    (partition.leader_id, code(partition.error_code))
}

/// The leader according to `DescribeTopicPartitions`, which Kafka's `Admin` uses.
fn described_leader(fixture: &Fixture, topic: &str) -> i32 {
    described(fixture, topic).leader_id
}

fn described(fixture: &Fixture, topic: &str) -> DescribeTopicPartitionsResponsePartition {
    let request = DescribeTopicPartitionsRequest {
        topics: vec![TopicRequest { name: topic.to_owned() }],
        response_partition_limit: 10,
        ..Default::default()
    };
    let mut response: DescribeTopicPartitionsResponse = fixture.call(0, &request);
    response.topics.remove(0).partitions.remove(0)
}

/// A controller channel that reaches no node.
struct Disconnected;

impl ControllerChannel for Disconnected {
    fn forward(&self, _to: NodeId, _frame: Bytes, done: ForwardCallback) {
        done(None);
    }

    fn is_connected(&self, _node: NodeId) -> bool {
        false
    }
}

/// With two of three nodes offline there is no quorum to shrink the ISRs, but admin tools must still show the outage.
#[test]
fn a_broker_without_a_lease_describes_unreachable_replicas_as_offline() {
    let fixture = leading();
    fixture.broker.cluster.set_controller_channel(Arc::new(Disconnected));
    elect_leader(&fixture, 2);
    let before = described(&fixture, "shared");
    assert_eq!((before.leader_id, before.isr_nodes.len()), (2, 3), "the lease is still valid");
    fixture.advance(1);
    let alone = described(&fixture, "shared");
    assert_eq!((alone.leader_id, alone.isr_nodes, alone.offline_replicas), (-1, vec![1], vec![2, 3]));
}

const NOT_LEADER: (ErrorCode, i32) = (ErrorCode::NotLeaderOrFollower, -1);

#[test]
fn lease_expiry_fails_pending_and_new_produce_requests() {
    let fixture = leading();
    let pending = produce(&fixture, 10);
    assert!(pending.lock().is_none(), "the request waits for the followers");
    fixture.advance(1);
    assert_eq!(produced(&pending, 10), NOT_LEADER, "the request fails before its timeout");
    for acks_version in [3, 10] {
        assert_eq!(produced(&produce(&fixture, acks_version), acks_version).0, NOT_LEADER.0);
    }
    renew_lease(&fixture);
    let pending = produce(&fixture, 10);
    replica_fetch(&fixture, 2, 3, 0);
    replica_fetch(&fixture, 3, 3, 0);
    assert_eq!(produced(&pending, 10).0, ErrorCode::None);
}

#[test]
fn a_produce_that_starts_waiting_as_the_lease_expires_also_fails() {
    let fixture = leading();
    fixture.advance(1);
    *fixture.metadata.lease_until.lock() = fixture.clock.now().monotonic;
    let pending = produce(&fixture, 10);
    assert!(pending.lock().is_none());
    fixture.advance(250);
    assert_eq!(produced(&pending, 10), NOT_LEADER);
}

#[test]
fn without_a_lease_consumers_get_committed_records_and_then_not_leader() {
    let fixture = leading();
    let waiting = fetch(&fixture, -1, 1, 10_000);
    let follower = fetch(&fixture, 2, 1, 10_000);
    assert!(waiting.lock().is_none() && follower.lock().is_none(), "both wait for records");
    fixture.advance(1);
    assert_eq!(fetched_records(&waiting), (ErrorCode::NotLeaderOrFollower, false));
    assert!(follower.lock().is_none(), "followers are checked by leader epoch instead");
    assert_eq!(fetched_records(&fetch(&fixture, -1, 0, 10_000)), (ErrorCode::None, true));
    assert_eq!(fetched_records(&fetch(&fixture, -1, 1, 10_000)).0, ErrorCode::NotLeaderOrFollower);
    let beyond = fetched_records(&fetch(&fixture, -1, 9, 0)).0;
    assert_eq!(beyond, ErrorCode::NotLeaderOrFollower, "a new leader may have that offset");
    let partition = ListOffsetsPartition { timestamp: -1, ..Default::default() };
    let topic = ListOffsetsTopic { name: "shared".to_owned(), partitions: vec![partition] };
    let request = ListOffsetsRequest { replica_id: -1, topics: vec![topic], ..Default::default() };
    let response: ListOffsetsResponse = fixture.call(7, &request);
    assert_eq!(code(response.topics[0].partitions[0].error_code), ErrorCode::NotLeaderOrFollower);
    renew_lease(&fixture);
    assert!(fetch(&fixture, -1, 1, 10_000).lock().is_none(), "with a lease the fetch waits again");
}

#[test]
fn a_broker_without_a_lease_does_not_report_itself_as_leader() {
    let fixture = leading();
    assert_eq!(metadata_leader(&fixture, "shared"), (1, ErrorCode::None));
    fixture.advance(1);
    assert_eq!(metadata_leader(&fixture, "shared"), (-1, ErrorCode::LeaderNotAvailable));
    assert_eq!(described_leader(&fixture, "shared"), -1, "kafka-topics.sh lists it as unavailable");
    renew_lease(&fixture);
    assert_eq!(metadata_leader(&fixture, "shared"), (1, ErrorCode::None));
    assert_eq!(described_leader(&fixture, "shared"), 1);
}

/// librdkafka can stay with the wrong broker forever if it sees two leaders in one epoch.
#[test]
fn a_leader_whose_followers_have_stopped_names_no_other_leader_in_any_version() {
    let mut fixture = leading();
    for version in 1..=13 {
        fixture.advance(1_000);
        fixture.connection = connection(2);
        let response: MetadataResponse = fixture.call(version, &all_topics());
        assert_eq!(response.topics[0].partitions[0].leader_id, -1, "version {version}");
        assert_eq!(
            (described_leader(&fixture, "shared"), produced(&produce(&fixture, 10), 10)),
            (-1, NOT_LEADER)
        );
    }
}

fn all_topics() -> MetadataRequest {
    MetadataRequest { topics: None, ..Default::default() }
}

/// Sends a `Metadata` request after a pause, and returns the throttle time. The connection must stay open.
fn throttle_after(fixture: &Fixture, pause_ms: u64) -> i32 {
    fixture.advance(pause_ms);
    fixture.call::<_, MetadataResponse>(12, &all_topics()).throttle_time_ms
}

#[test]
fn repeated_lookups_without_a_lease_are_throttled_less_and_less_often() {
    let fixture = leading();
    let (mut pauses_ms, mut gap_ms) = (Vec::new(), 0);
    for _ in 0..400 {
        gap_ms += 100;
        let throttle_ms = throttle_after(&fixture, 100);
        if 0 < throttle_ms {
            pauses_ms.push(std::mem::take(&mut gap_ms));
            fixture.advance(throttle_ms.try_into().unwrap());
        }
    }
    assert_eq!(pauses_ms[..6], [2_000, 1_000, 2_000, 4_000, 8_000, 8_000]);
    renew_lease(&fixture);
    assert!((0..200).all(|_| throttle_after(&fixture, 100) == 0));
}

#[test]
fn a_client_that_ignores_its_throttle_time_gets_the_response_and_is_disconnected() {
    let find = FindCoordinatorRequest { key: "g".to_owned(), ..Default::default() };
    for is_metadata in [true, false] {
        let fixture = leading();
        find_coordinator(&fixture);
        let is_closed_after = |pause_ms| {
            fixture.advance(pause_ms);
            let pending = if is_metadata { fixture.send(1, &all_topics()) } else { fixture.send(0, &find) };
            matches!(pending.lock().take().unwrap(), Reply::Last(..))
        };
        assert_eq!([2_000, 1_000, 1_000].map(is_closed_after), [false, false, true]);
    }
}

#[test]
fn periodic_refreshes_health_checks_and_chroniks_tools_are_not_sent_elsewhere() {
    let fixture = leading();
    assert!((0..5).all(|_| throttle_after(&fixture, 30_000) == 0));
    for _ in 0..5 {
        fixture.advance(1_000);
        let brokers = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
        assert_eq!(fixture.call::<_, MetadataResponse>(12, &brokers).throttle_time_ms, 0);
    }
    fixture.connection.set_client_info("status", "chronik", "1");
    assert!((0..5).all(|_| throttle_after(&fixture, 1_000) == 0));
}

#[test]
fn a_partition_with_one_replica_is_served_without_a_lease() {
    let fixture = leading();
    fixture.create_topic("own", 1, &[]);
    let topic_id = fixture.image().topic("own").unwrap().id;
    assert_eq!(
        fixture.image().topic_by_id(topic_id).unwrap().partition(PartitionIndex(0)).unwrap().replicas.len(),
        1
    );
    let leader = metadata_leader(&fixture, "own");
    fixture.advance(1);
    assert_eq!(metadata_leader(&fixture, "own"), leader);
    if leader.0 == NODE.get() {
        assert!(fixture.partition("own", 0).check_leader(Proof::Lease).is_ok());
    }
}

#[test]
fn groups_unload_at_lease_expiry_and_reload_if_the_broker_is_still_leader() {
    let fixture = leading();
    assert_eq!(code(find_coordinator(&fixture).error_code), ErrorCode::None);
    let group_partition = PartitionIndex(chronik_coordinator::partition_for("g", 50).unwrap());
    elect_coordinator(&fixture, group_partition, NODE.get());
    assert_eq!(find_coordinator(&fixture).node_id, NODE.get());
    let joining = fixture.send(9, &join("", None));
    assert!(joining.lock().is_none(), "the coordinator's write waits for the followers");
    fixture.advance(1);
    let rejected: JoinGroupResponse = take_response(&joining, 9);
    assert_eq!(code(rejected.error_code), ErrorCode::NotCoordinator);
    assert_eq!(code(find_coordinator(&fixture).error_code), ErrorCode::CoordinatorNotAvailable);
    let listed: ListGroupsResponse = fixture.call(5, &ListGroupsRequest::default());
    assert_eq!(
        code(listed.error_code),
        ErrorCode::CoordinatorNotAvailable,
        "another broker may coordinate groups"
    );
    renew_lease(&fixture);
    assert_eq!(find_coordinator(&fixture).node_id, NODE.get());
    let loading: JoinGroupResponse = fixture.call(9, &join("", None));
    assert_eq!(
        code(loading.error_code),
        ErrorCode::CoordinatorLoadInProgress,
        "the coordinator reloads its log"
    );
    followers_catch_up(&fixture, OFFSETS_TOPIC, group_partition.get());
    for _ in 0..20 {
        fixture.advance(100);
    }
    // The write that was pending when the lease expired is now committed, so the group exists.
    let known: JoinGroupResponse = fixture.call(9, &join("", None));
    assert_eq!(code(known.error_code), ErrorCode::MemberIdRequired, "the coordinator accepts members again");
}

/// Elects `node` as leader of a partition of `__consumer_offsets`.
fn elect_coordinator(fixture: &Fixture, group_partition: PartitionIndex, node: i32) {
    let topic = fixture.image().topic(OFFSETS_TOPIC).unwrap().id;
    apply(fixture, vec![SetPartitionLeader::new(topic, group_partition, Some(NodeId(node))).into()]);
}

/// A broker with a valid lease that coordinates the group `g`, and the group's replicated partition.
fn coordinating_shared() -> (Fixture, PartitionIndex) {
    let fixture = leading();
    renew_lease(&fixture);
    fixture.create_topic("t", 2, &[]);
    assert_eq!(code(find_coordinator(&fixture).error_code), ErrorCode::None);
    let group_partition = PartitionIndex(chronik_coordinator::partition_for("g", 50).unwrap());
    elect_coordinator(&fixture, group_partition, NODE.get());
    followers_catch_up(&fixture, OFFSETS_TOPIC, group_partition.get());
    (fixture, group_partition)
}

fn commit(fixture: &Fixture, offset: i64) -> Pending {
    fixture.send(8, &commit_request("t", "g", None, offset, ""))
}

/// The error code of an `OffsetCommit` response.
fn commit_error(pending: &Pending) -> ErrorCode {
    let response: OffsetCommitResponse = take_response(pending, 8);
    code(response.topics[0].partitions[0].error_code)
}

#[test]
fn an_offset_commit_is_acknowledged_once_it_is_replicated() {
    let (fixture, group_partition) = coordinating_shared();
    let pending = commit(&fixture, 5);
    assert!(pending.lock().is_none(), "the commit is not replicated yet");
    followers_catch_up(&fixture, OFFSETS_TOPIC, group_partition.get());
    assert_eq!(commit_error(&pending), ErrorCode::None);
    let pending = commit(&fixture, 6);
    assert!(pending.lock().is_none());
    elect_coordinator(&fixture, group_partition, 2);
    assert_eq!(
        commit_error(&pending),
        ErrorCode::NotCoordinator,
        "the next coordinator may or may not have the commit"
    );
}

#[test]
fn an_undecided_offset_commit_is_reloaded_if_the_lease_returns_and_expires_between_two_checks() {
    let (fixture, group_partition) = coordinating_shared();
    let pending = commit(&fixture, 5);
    followers_catch_up(&fixture, OFFSETS_TOPIC, group_partition.get());
    assert_eq!(commit_error(&pending), ErrorCode::None);
    *fixture.metadata.lease_until.lock() = fixture.clock.now().monotonic;
    fixture.advance(1_000);
    // The lease returns for less than the interval between two checks, and the groups are loaded in that time.
    *fixture.metadata.lease_until.lock() = fixture.clock.now().monotonic.plus_ms(100);
    assert_eq!(commit_error(&commit(&fixture, 6)), ErrorCode::CoordinatorLoadInProgress);
    for _ in 0..20 {
        fixture.advance(1);
    }
    let pending = commit(&fixture, 6);
    assert!(pending.lock().is_none(), "the commit is not replicated yet");
    fixture.advance(300);
    assert_eq!(commit_error(&pending), ErrorCode::NotCoordinator);
    renew_lease(&fixture);
    followers_catch_up(&fixture, OFFSETS_TOPIC, group_partition.get());
    for _ in 0..20 {
        fixture.advance(100);
    }
    assert_eq!(committed_or_error(&fixture, "g"), Ok(6), "the write was in the log, and is now committed");
}

#[test]
fn a_failed_offset_commit_is_not_acknowledged_when_a_later_one_succeeds() {
    let (fixture, _) = coordinating_shared();
    let (first, second) = (commit(&fixture, 5), commit(&fixture, 6));
    let now = fixture.clock.now();
    let shard = fixture.broker.groups.shard_of(now, "g");
    // Two threads write to the log, and the later, successful write reports its outcome first.
    shard.decide(
        now,
        1,
        Ok(Appended {
            first_offset: Offset(1),
            last_offset: Offset(1),
            log_append_time: TimestampMs::NONE,
            log_start_offset: Offset(0),
            is_duplicate: false,
            sync_up_to: None,
        }),
    );
    assert!(first.lock().is_none() && second.lock().is_none());
    shard.decide(now, 0, Err(AppendError::OffsetsExhausted));
    assert_eq!(commit_error(&first), ErrorCode::UnknownServerError);
    assert_eq!(commit_error(&second), ErrorCode::None);
    assert_eq!(committed_or_error(&fixture, "g"), Ok(6));
}

/// The record is in the log, but the leader cannot know whether it will be committed.
#[test]
fn an_offset_commit_with_an_unknown_outcome_reloads_the_coordinator() {
    let (fixture, group_partition) = coordinating_shared();
    let pending = commit(&fixture, 6);
    let now = fixture.clock.now();
    let undecided = AppendError::CommitUnknown { last_offset: Offset(0) };
    fixture.broker.groups.shard_of(now, "g").decide(now, 0, Err(undecided));
    assert_eq!(commit_error(&pending), ErrorCode::NotCoordinator);
    assert_eq!(committed_or_error(&fixture, "g"), Err(ErrorCode::CoordinatorLoadInProgress));
    followers_catch_up(&fixture, OFFSETS_TOPIC, group_partition.get());
    for _ in 0..20 {
        fixture.advance(1);
    }
    assert_eq!(committed_or_error(&fixture, "g"), Ok(6));
}

#[test]
fn groups_are_not_loaded_while_an_offset_commit_is_queued_for_the_log() {
    let (fixture, group_partition) = coordinating_shared();
    let first = commit(&fixture, 5);
    followers_catch_up(&fixture, OFFSETS_TOPIC, group_partition.get());
    assert_eq!(commit_error(&first), ErrorCode::None);
    // Another thread's write to the partition blocks on the disk.
    let partition = fixture.partition(OFFSETS_TOPIC, group_partition.get());
    let blocked_write = fixture.disk.block_next_write();
    let now = fixture.clock.now();
    let writer = std::thread::spawn(move || {
        let batch = BytesMut::from(&*batch(BatchOptions::default()));
        let done = Box::new(|_, appended: Result<Appended, AppendError>| assert!(appended.is_ok()));
        partition.append_with(now, batch, AppendOrigin::Coordinator, Confirmation::Appended, done);
    });
    blocked_write.wait_until_started();
    let pending = commit(&fixture, 6);
    assert!(pending.lock().is_none(), "the commit is queued");
    *fixture.metadata.lease_until.lock() = fixture.clock.now().monotonic;
    fixture.advance(1_000);
    assert_eq!(commit_error(&pending), ErrorCode::NotCoordinator);
    renew_lease(&fixture);
    let committed_offset = || committed_or_error(&fixture, "g");
    for _ in 0..20 {
        assert_eq!(committed_offset(), Err(ErrorCode::CoordinatorLoadInProgress));
        fixture.advance(100);
    }
    blocked_write.release();
    writer.join().unwrap();
    followers_catch_up(&fixture, OFFSETS_TOPIC, group_partition.get());
    for _ in 0..20 {
        fixture.advance(100);
    }
    assert_eq!(committed_offset(), Ok(6));
}

/// `OUT_OF_ORDER_SEQUENCE_NUMBER` would make librdkafka resend the appended batch in a new epoch (ADR 14).
#[test]
fn a_batch_waits_for_those_that_failed_without_a_lease() {
    let fixture = leading();
    let sent = |sequence| produce_batch(&fixture, 9, batch(idempotent_options(sequence)));
    let appended = sent(0);
    fixture.advance(1_000);
    for failed in [appended, sent(1)] {
        assert_eq!(produced(&failed, 9).0, ErrorCode::NotLeaderOrFollower);
    }
    renew_lease(&fixture);
    assert_eq!(produced(&sent(2), 9).0, ErrorCode::LeaderNotAvailable);
    let retries = [0, 1, 2].map(sent);
    replica_fetch(&fixture, 2, 4, 0);
    replica_fetch(&fixture, 3, 4, 0);
    assert_eq!(retries.map(|it| produced(&it, 9).0), [ErrorCode::None; 3]);
    assert_eq!(fixture.partition("shared", 0).log().log_end_offset(), Offset(4));
}

#[test]
fn a_producer_whose_state_has_expired_keeps_its_order_across_a_lost_lease() {
    let fixture = leading();
    let sent = |sequence| produce_batch(&fixture, 9, batch(idempotent_options(sequence)));
    fixture.advance(1_000);
    assert_eq!(produced(&sent(100), 9).0, ErrorCode::NotLeaderOrFollower);
    renew_lease(&fixture);
    assert_eq!(produced(&sent(101), 9).0, ErrorCode::LeaderNotAvailable);
}
