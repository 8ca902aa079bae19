//! Leadership of replicated partitions: requests that wait for followers, leader changes and elections.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use chronik_config::Settings;
use chronik_disk::{Fault, FaultRule, Operation};
use chronik_log::AppendOrigin;
use chronik_metadata::{
    AssignPartition, BeginControlledShutdown, Command, CommandBatch, ConfigResource, CreateTopic,
    FenceBroker, MetadataLog as _, ProposeError, RegisterBroker, SetConfig, SetPartitionLeader,
    UnfenceBroker, UpdateIsr,
};
use chronik_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use chronik_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use chronik_protocol::messages::{
    DeleteRecordsRequest, DeleteRecordsResponse, ElectLeadersRequest, ElectLeadersResponse, FetchRequest,
    FetchResponse, ListOffsetsRequest, ListOffsetsResponse, ProduceRequest, ProduceResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_replication::FollowerFetch;
use chronik_types::{
    BrokerEpoch, ErrorCode, LeaderEpoch, NodeId, Now, Offset, PartitionIndex, ProducerEpoch, ProducerId,
    TimestampMs, TopicId,
};
use parking_lot::Mutex;

use super::{Fixture, NODE, Pending, code, take_response};
use crate::config::{BrokerConfig, ClusterNode};
use crate::partition::{
    Applied, Confirmation, Isolation, LeaderResponse, Reader, Subscriber, Subscription, Watcher,
};

pub(super) const TOPIC: TopicId = TopicId(7);
pub(super) const INDEX: PartitionIndex = PartitionIndex(0);

pub(super) fn apply(fixture: &Fixture, commands: Vec<Command>) {
    fixture
        .metadata
        .propose(CommandBatch::new(commands), Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")));
}

/// This broker leads `shared-0`, and brokers 2 and 3 follow it.
pub(crate) fn three_brokers() -> Fixture {
    three_brokers_with(BrokerConfig::default())
}

pub(super) fn three_brokers_with(config: BrokerConfig) -> Fixture {
    let node = |id: i32| ClusterNode { id: NodeId(id), host: "h".to_owned(), kafka_port: 2, raft_port: 1 };
    let fixture =
        Fixture::with_config(BrokerConfig { cluster_nodes: [1, 2, 3].map(node).to_vec(), ..config });
    fixture.add_broker(2, false);
    fixture.add_broker(3, false);
    apply(&fixture, create_shared(TOPIC));
    fixture
}

/// Unfences a broker, and adds it to the ISRs of all its partitions.
pub(super) fn return_in_sync(fixture: &Fixture, node: i32) {
    let (image, node) = (fixture.image(), NodeId(node));
    let mut commands = vec![UnfenceBroker::new(node, None).into()];
    for topic in image.topics() {
        let own = topic.partitions().filter(|(_, state)| state.replicas.contains(&node));
        commands.extend(
            own.map(|(index, state)| Command::from(UpdateIsr::new(topic.id, index, &state.replicas, None))),
        );
    }
    apply(fixture, commands);
}

/// The commands that create the topic `shared`, with one partition on all three brokers.
pub(super) fn create_shared(topic_id: TopicId) -> Vec<Command> {
    let replicas = [1, 2, 3].map(NodeId);
    let mut create = CreateTopic::new("shared", topic_id, 1, 3);
    create.configs.insert("min.insync.replicas".to_owned(), "2".to_owned());
    vec![
        create.into(),
        AssignPartition::new(topic_id, INDEX, &replicas).into(),
        SetPartitionLeader::new(topic_id, INDEX, Some(NodeId(1))).into(),
        UpdateIsr::new(topic_id, INDEX, &replicas, None).into(),
    ]
}

pub(super) fn elect_leader(fixture: &Fixture, leader: i32) {
    elect_leader_of(fixture, TOPIC, leader);
}

pub(super) fn elect_leader_of(fixture: &Fixture, topic_id: TopicId, leader: i32) {
    apply(fixture, vec![SetPartitionLeader::new(topic_id, INDEX, Some(NodeId(leader))).into()]);
}

/// The batch options of the idempotent producer in these tests.
pub(super) fn idempotent_options(sequence: i32) -> BatchOptions {
    BatchOptions {
        producer_id: ProducerId(9),
        producer_epoch: ProducerEpoch(0),
        base_sequence: sequence,
        ..BatchOptions::default()
    }
}

/// A batch of one record.
pub(super) fn batch(options: BatchOptions) -> Bytes {
    let mut builder = BatchBuilder::new(options);
    builder.append(TimestampMs(1_000_000), None, Some(b"value"), &[]).unwrap();
    builder.finish().unwrap().freeze()
}

pub(super) fn produce(fixture: &Fixture, version: i16) -> Pending {
    produce_batch(fixture, version, batch(BatchOptions::default()))
}

pub(super) fn produce_with(fixture: &Fixture, version: i16, options: BatchOptions) -> Pending {
    produce_batch(fixture, version, batch(options))
}

pub(super) fn produce_batch(fixture: &Fixture, version: i16, records: Bytes) -> Pending {
    produce_with_acks(fixture, version, records, -1)
}

/// The request's timeout is one second.
pub(super) fn produce_with_acks(fixture: &Fixture, version: i16, records: Bytes, acks: i16) -> Pending {
    let records = Some(records);
    let topic = TopicProduceData {
        name: "shared".to_owned(),
        partition_data: vec![PartitionProduceData { index: 0, records }],
        ..Default::default()
    };
    let request = ProduceRequest { acks, timeout_ms: 1_000, topic_data: vec![topic], ..Default::default() };
    fixture.send(version, &request)
}

/// Follower `node` fetches `shared-0` at `fetch_offset`, and reports its log start offset.
pub(super) fn replica_fetch(fixture: &Fixture, node: i32, fetch_offset: i64, log_start_offset: i64) {
    let partition = fixture.partition("shared", 0);
    let broker_epoch: Option<BrokerEpoch> = fixture.image().broker(NodeId(node)).map(|broker| broker.epoch);
    let fetch = FollowerFetch {
        node: NodeId(node),
        broker_epoch,
        fetch_offset: Offset(fetch_offset),
        log_start_offset: Offset(log_start_offset),
    };
    partition.replica_fetched(fixture.broker.cluster.clock.now(), partition.leader_epoch(), fetch);
}

/// Records with `acks=1` are acknowledged before they are replicated. A controlled shutdown loses none of them.
#[test]
fn a_controlled_shutdown_hands_over_only_after_acknowledged_records_are_replicated() {
    let fixture = three_brokers();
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
    let handed_over = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&handed_over);
    fixture.broker.controller.hand_over(Box::new(move |outcome| *slot.lock() = Some(outcome)));
    let late = write();
    fixture.advance(1);
    assert!(handed_over.lock().is_none() && late.lock().is_none(), "the first record is not replicated yet");
    for node in [2, 3] {
        replica_fetch(&fixture, node, 1, 0);
    }
    fixture.advance(1);
    assert!(matches!(*handed_over.lock(), Some(Ok(0))));
    assert_eq!(*late.lock(), Some(false), "the late record must go to the next leader");
    assert_eq!(partition.log().log_end_offset(), Offset(1));
}

/// A stalled in-sync replica delays the shutdown, and producers, only briefly.
#[test]
fn a_controlled_shutdown_waits_only_briefly_for_a_stalled_follower() {
    let fixture = three_brokers();
    let written = produce(&fixture, 9);
    let handed_over = Arc::new(Mutex::new(None));
    let slot = Arc::clone(&handed_over);
    fixture.broker.controller.hand_over(Box::new(move |outcome| *slot.lock() = Some(outcome)));
    fixture.advance(249);
    assert!(handed_over.lock().is_none() && written.lock().is_none());
    fixture.advance(1);
    assert!(matches!(*handed_over.lock(), Some(Ok(0))));
    assert!(written.lock().is_some());
}

#[test]
fn kip_951_a_produce_pending_at_a_deposed_leader_returns_the_new_leader() {
    for version in [9, 10, 12] {
        let fixture = three_brokers();
        let pending = produce(&fixture, version);
        assert!(pending.lock().is_none(), "the request waits for the followers");
        elect_leader(&fixture, 2);
        let response: ProduceResponse = take_response(&pending, version);
        let partition = &response.responses[0].partition_responses[0];
        assert_eq!(code(partition.error_code), ErrorCode::NotLeaderOrFollower);
        let hosts: Vec<&str> = response.node_endpoints.iter().map(|node| node.host.as_str()).collect();
        if version >= 10 {
            let returned = (partition.current_leader.leader_id, partition.current_leader.leader_epoch);
            assert_eq!((returned, hosts), ((2, 1), vec!["host-2"]));
        } else {
            assert_eq!(hosts, Vec::<&str>::new());
        }
    }
}

#[test]
fn kip_951_a_fetch_pending_at_a_deposed_leader_returns_the_new_leader() {
    for version in [12, 16] {
        let fixture = three_brokers();
        let partition = FetchPartition {
            partition: 0,
            current_leader_epoch: -1,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let topic = FetchTopic { topic: "shared".to_owned(), topic_id: TOPIC, partitions: vec![partition] };
        let request = FetchRequest {
            max_wait_ms: 10_000,
            min_bytes: 1,
            max_bytes: 1 << 20,
            session_epoch: -1,
            topics: vec![topic],
            ..Default::default()
        };
        let pending = fixture.send(version, &request);
        assert!(pending.lock().is_none(), "the fetch waits for records");
        elect_leader(&fixture, 3);
        let response: FetchResponse = take_response(&pending, version);
        let partition = &response.responses[0].partitions[0];
        assert_eq!(code(partition.error_code), ErrorCode::NotLeaderOrFollower);
        assert_eq!(partition.current_leader.leader_id, 3);
        let hosts: Vec<&str> = response.node_endpoints.iter().map(|node| node.host.as_str()).collect();
        assert_eq!(hosts, if version >= 16 { vec!["host-3"] } else { Vec::new() });
    }
}

/// A watcher that applies a metadata command after records are committed, but before their producers get a response.
struct ApplyOnCommit(Arc<super::HeldMetadata>, Command);

impl Watcher for ApplyOnCommit {
    fn arrived(&self, _bytes: u64) -> bool {
        true
    }

    fn wake(self: Arc<Self>, _now: Now) {
        self.0.propose(CommandBatch::new(vec![self.1.clone()]), Box::new(|outcome| assert!(outcome.is_ok())));
    }
}

/// `min.insync.replicas` is checked before the append, and again when the request completes.
#[test]
fn acks_all_gets_not_enough_replicas_after_append_if_the_isr_shrinks_before_the_response() {
    let fixture = three_brokers();
    let pending = produce(&fixture, 9);
    let alone = UpdateIsr::new(TOPIC, INDEX, &[NodeId(1)], None).into();
    let now = fixture.broker.cluster.clock.now().monotonic;
    let subscriber = Subscriber::new(now, Reader::Consumer(Isolation::ReadUncommitted));
    subscriber.watch(0, Arc::new(ApplyOnCommit(Arc::clone(&fixture.metadata), alone)));
    let _subscription = Subscription::new(&fixture.partition("shared", 0), &subscriber, 0);
    replica_fetch(&fixture, 2, 1, 0);
    assert!(pending.lock().is_none(), "the request waits for the whole ISR, not the minimum");
    replica_fetch(&fixture, 3, 1, 0);
    let response: ProduceResponse = take_response(&pending, 9);
    let partition = &response.responses[0].partition_responses[0];
    assert_eq!(code(partition.error_code), ErrorCode::NotEnoughReplicasAfterAppend);
    assert_eq!(
        fixture.partition("shared", 0).high_watermark(),
        Offset(1),
        "the record is committed despite the error"
    );
    let log_end = |fixture: &Fixture| fixture.partition("shared", 0).log().log_end_offset();
    let refused: ProduceResponse = take_response(&produce(&fixture, 9), 9);
    assert_eq!(code(refused.responses[0].partition_responses[0].error_code), ErrorCode::NotEnoughReplicas);
    assert_eq!(log_end(&fixture), Offset(1), "a batch rejected before the append is not written");
}

/// A new leader reports no latest offset until its high watermark reaches the start of its epoch.
#[test]
fn kip_207_a_new_leader_returns_offset_not_available_until_its_epoch_start_is_committed() {
    let fixture = three_brokers();
    let pending = produce(&fixture, 9);
    elect_leader(&fixture, 2);
    elect_leader(&fixture, 1);
    assert!(pending.lock().is_some());
    let offset_at = |timestamp: i64, version: i16| {
        let partition = ListOffsetsPartition { timestamp, current_leader_epoch: -1, ..Default::default() };
        let topic = ListOffsetsTopic { name: "shared".to_owned(), partitions: vec![partition] };
        let request = ListOffsetsRequest { replica_id: -1, topics: vec![topic], ..Default::default() };
        let response: ListOffsetsResponse = fixture.call(version, &request);
        let partition = &response.topics[0].partitions[0];
        (code(partition.error_code), partition.offset)
    };
    for version in 1..=11 {
        let expected =
            if version < 5 { ErrorCode::LeaderNotAvailable } else { ErrorCode::OffsetNotAvailable };
        assert_eq!(offset_at(-1, version), (expected, -1), "version {version}");
        assert_eq!(offset_at(0, version), (expected, -1), "the only record may not be committed");
    }
    replica_fetch(&fixture, 2, 1, 0);
    replica_fetch(&fixture, 3, 1, 0);
    for version in 1..=11 {
        assert_eq!(offset_at(-1, version), (ErrorCode::None, 1), "version {version}");
    }
    let pending = produce(&fixture, 9);
    elect_leader(&fixture, 2);
    elect_leader(&fixture, 1);
    assert!(pending.lock().is_some());
    assert_eq!(offset_at(-1, 11), (ErrorCode::OffsetNotAvailable, -1));
    assert_eq!(offset_at(0, 11), (ErrorCode::None, 0), "committed records can still be looked up");
}

#[test]
fn kip_704_an_uncleanly_elected_leader_completes_its_recovery_before_it_expands_the_isr() {
    let fixture = three_brokers();
    apply(
        &fixture,
        vec![
            SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(2))).into(),
            UpdateIsr::new(TOPIC, INDEX, &[NodeId(2)], None).into(),
            SetPartitionLeader::new(TOPIC, INDEX, None).into(),
            FenceBroker::new(NodeId(2), None).into(),
        ],
    );
    fixture.metadata.hold();
    let now = fixture.broker.cluster.clock.now();
    let resource = ConfigResource::Topic("shared".into());
    let allow = SetConfig::new(&resource, "unclean.leader.election.enable", Some("true".to_owned()));
    fixture.metadata.inner.propose(CommandBatch::new(vec![allow.into()]), Box::new(|_| ()));
    fixture.partition("shared", 0);
    fixture.broker.controller.run(now);
    let state = || fixture.image().topic("shared").unwrap().partition(INDEX).unwrap().as_ref().clone();
    assert_eq!((state().leader, state().is_recovering), (Some(NodeId(1)), true));
    replica_fetch(&fixture, 3, 0, 0);
    assert_eq!(*state().isr, [NodeId(1)], "the ISR does not expand during recovery");
    assert_eq!(fixture.metadata.release(), 1, "the only proposal completes the recovery");
    assert!(!state().is_recovering);
    replica_fetch(&fixture, 3, 0, 0);
    assert_eq!(*state().isr, [NodeId(1), NodeId(3)]);
}

#[test]
fn a_follower_with_a_newer_epoch_gets_unknown_leader_epoch_instead_of_not_leader() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let fetch_error = |current_leader_epoch: i32| {
        let partition = FetchPartition {
            current_leader_epoch,
            last_fetched_epoch: -1,
            partition_max_bytes: 1 << 20,
            ..Default::default()
        };
        let topic = FetchTopic { topic: "shared".to_owned(), topic_id: TOPIC, partitions: vec![partition] };
        let request =
            FetchRequest { replica_id: 3, session_epoch: -1, topics: vec![topic], ..Default::default() };
        let response: FetchResponse = fixture.call(12, &request);
        code(response.responses[0].partitions[0].error_code)
    };
    let known = fixture.partition("shared", 0).leader_epoch().get();
    assert_eq!(fetch_error(known), ErrorCode::NotLeaderOrFollower);
    // This broker may be about to learn that it leads, and this error makes the follower retry immediately.
    assert_eq!(fetch_error(known + 1), ErrorCode::UnknownLeaderEpoch);
}

#[test]
fn kip_98_a_duplicate_gets_its_original_offset_after_a_leader_change() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let partition = fixture.partition("shared", 0);
    let leader_epoch = partition.leader_epoch();
    for sequence in 0..3 {
        let options = BatchOptions {
            base_offset: Offset(i64::from(sequence)),
            partition_leader_epoch: leader_epoch,
            ..idempotent_options(sequence)
        };
        let response = LeaderResponse {
            leader_epoch,
            fetched_from: Offset(i64::from(sequence)),
            error: ErrorCode::None,
            high_watermark: Offset(i64::from(sequence)),
            log_start_offset: Offset(0),
            diverging: None,
            has_gaps: false,
            records: batch(options),
        };
        let applied = partition.apply_response(fixture.broker.cluster.clock.now(), response);
        assert!(matches!(applied, Applied::At(_)), "{applied:?}");
    }
    elect_leader(&fixture, 1);
    // The producer resends its unacknowledged batches. The new leader does not know yet that the last one is committed.
    let sent = |sequence: i32| produce_batch(&fixture, 9, batch(idempotent_options(sequence)));
    let returned = |pending: &Pending| {
        let response: ProduceResponse = take_response(pending, 9);
        let partition = &response.responses[0].partition_responses[0];
        (code(partition.error_code), partition.base_offset)
    };
    let duplicates: Vec<Pending> = (1..3).map(sent).collect();
    assert!(duplicates[1].lock().is_none(), "a duplicate also waits until it is committed");
    replica_fetch(&fixture, 2, 3, 0);
    replica_fetch(&fixture, 3, 3, 0);
    assert_eq!(
        duplicates.iter().map(returned).collect::<Vec<_>>(),
        [1, 2].map(|offset| (ErrorCode::None, offset))
    );
    let next = sent(3);
    replica_fetch(&fixture, 2, 4, 0);
    replica_fetch(&fixture, 3, 4, 0);
    assert_eq!(returned(&next), (ErrorCode::None, 3));
    assert_eq!(
        returned(&sent(7)).0,
        ErrorCode::LeaderNotAvailable,
        "the fifth batch may still be in flight to the previous leader (ADR 14)"
    );
    fixture.advance(60_000);
    assert_eq!(returned(&sent(7)).0, ErrorCode::OutOfOrderSequenceNumber);
}

#[test]
fn a_produce_is_served_if_the_image_shows_leadership_before_the_apply_thread_runs() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let refused: ProduceResponse = take_response(&produce(&fixture, 9), 9);
    assert_eq!(code(refused.responses[0].partition_responses[0].error_code), ErrorCode::NotLeaderOrFollower);
    // Publish the next image without notifying the apply thread.
    fixture.metadata.subscribe(Box::new(|_, _| ()));
    elect_leader(&fixture, 1);
    let pending = produce(&fixture, 9);
    assert!(pending.lock().is_none(), "the request waits for the followers");
    replica_fetch(&fixture, 2, 1, 0);
    replica_fetch(&fixture, 3, 1, 0);
    let response: ProduceResponse = take_response(&pending, 9);
    assert_eq!(code(response.responses[0].partition_responses[0].error_code), ErrorCode::None);
}

/// Clients treat `DUPLICATE_SEQUENCE_NUMBER` as success, so the response must wait for the commit (ADR 12).
#[test]
fn a_duplicate_older_than_the_cached_batches_is_acknowledged_once_it_is_committed() {
    let fixture = three_brokers();
    let produced = |sequence| produce_with(&fixture, 9, idempotent_options(sequence));
    let sent: Vec<Pending> = (0..7).map(produced).collect();
    let again = produced(0);
    assert!(
        sent.iter().chain([&again]).all(|pending| pending.lock().is_none()),
        "all wait for the followers"
    );
    for follower in [2, 3] {
        replica_fetch(&fixture, follower, 1, 0);
    }
    assert!(
        sent[0].lock().is_some() && again.lock().is_none(),
        "the original may be at any offset before the third batch"
    );
    for follower in [2, 3] {
        replica_fetch(&fixture, follower, 2, 0);
    }
    let response: ProduceResponse = take_response(&again, 9);
    let partition = &response.responses[0].partition_responses[0];
    assert_eq!((code(partition.error_code), partition.base_offset), (ErrorCode::DuplicateSequenceNumber, -1));
    assert!(produced(1).lock().is_some(), "the original is already committed");
    let ahead: ProduceResponse = take_response(&produced(8), 9);
    let partition = &ahead.responses[0].partition_responses[0];
    assert_eq!(code(partition.error_code), ErrorCode::OutOfOrderSequenceNumber);
}

#[test]
fn a_produce_times_out_if_the_isr_falls_below_the_minimum_before_its_commit() {
    let fixture = three_brokers();
    let pending = produce(&fixture, 9);
    replica_fetch(&fixture, 2, 1, 0);
    assert!(pending.lock().is_none(), "the request waits for the whole ISR");
    // The ISR shrinks below `min.insync.replicas`, which is 2.
    apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &[NodeId(1)], None).into()]);
    assert!(pending.lock().is_none(), "the high watermark must not advance below the minimum ISR size");
    fixture.advance(1_000);
    let response: ProduceResponse = take_response(&pending, 9);
    assert_eq!(code(response.responses[0].partition_responses[0].error_code), ErrorCode::RequestTimedOut);
    let refused: ProduceResponse = take_response(&produce(&fixture, 9), 9);
    assert_eq!(code(refused.responses[0].partition_responses[0].error_code), ErrorCode::NotEnoughReplicas);
}

/// This broker, as a follower of `shared-0`, applies a response with one record to a fetch at `fetched_from`.
fn follow_one(fixture: &Fixture, fetched_from: Offset) -> Applied {
    let partition = fixture.partition("shared", 0);
    let position = partition.fetch_position();
    let mut builder = BatchBuilder::new(BatchOptions {
        base_offset: fetched_from,
        partition_leader_epoch: position.current_leader_epoch,
        ..BatchOptions::default()
    });
    builder.append(TimestampMs(1_000_000), None, Some(b"value"), &[]).unwrap();
    let response = LeaderResponse {
        leader_epoch: position.current_leader_epoch,
        fetched_from,
        error: ErrorCode::None,
        high_watermark: Offset::ZERO,
        log_start_offset: Offset::ZERO,
        diverging: None,
        has_gaps: false,
        records: builder.finish().unwrap().freeze(),
    };
    partition.apply_response(fixture.broker.cluster.clock.now(), response)
}

#[test]
fn with_flush_messages_a_follower_acknowledges_only_flushed_records() {
    let fixture = three_brokers();
    let resource = ConfigResource::Topic("shared".into());
    apply(&fixture, vec![SetConfig::new(&resource, "flush.messages", Some("1".to_owned())).into()]);
    elect_leader(&fixture, 2);
    let applied = follow_one(&fixture, Offset::ZERO);
    let Applied::At(position) = applied else { panic!("{applied:?}") };
    assert_eq!(position.fetch_offset, Offset(1), "the next fetch acknowledges the record");
    let partition = fixture.partition("shared", 0);
    assert!(partition.is_syncing(), "that fetch waits");
    fixture.run(crate::node::Task::Sync);
    assert_eq!((partition.log().recovery_point(), partition.is_syncing()), (Offset(1), false));

    fixture.disk.inject(FaultRule::once(Operation::Sync, ".log", Fault::Io));
    follow_one(&fixture, Offset(1));
    fixture.run(crate::node::Task::Sync);
    assert!(partition.is_syncing(), "LOG-3: the record is never acknowledged");
}

#[test]
fn kafka_6975_a_follower_that_starts_within_a_batch_appends_the_whole_batch() {
    check_start_within_batch(0, Offset(4));
}

#[test]
fn kafka_6975_a_follower_whose_records_the_leader_has_deleted_restarts_within_a_batch() {
    check_start_within_batch(2, Offset(4));
}

#[test]
fn a_follower_starts_within_a_batch_if_the_leader_has_committed_nothing_after_its_start() {
    check_start_within_batch(0, Offset(2));
}

/// A follower with `record_count` records fetches from a leader whose log starts at the second record of a batch.
fn check_start_within_batch(record_count: usize, high_watermark: Offset) {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let partition = fixture.partition("shared", 0);
    let leader_epoch = partition.fetch_position().current_leader_epoch;
    let response = |error, fetched_from, records| LeaderResponse {
        leader_epoch,
        fetched_from: Offset(fetched_from),
        error,
        high_watermark,
        log_start_offset: Offset(2),
        diverging: None,
        has_gaps: false,
        records,
    };
    let batch = |base_offset, record_count| {
        let options = BatchOptions {
            base_offset: Offset(base_offset),
            partition_leader_epoch: leader_epoch,
            ..BatchOptions::default()
        };
        let mut builder = BatchBuilder::new(options);
        for _ in 0..record_count {
            builder.append(TimestampMs(1_000_000), None, Some(b"value"), &[]).unwrap();
        }
        builder.finish().unwrap().freeze()
    };
    let now = fixture.broker.cluster.clock.now();
    if record_count == 0 {
        partition.apply_response(now, response(ErrorCode::OffsetOutOfRange, 0, Bytes::new()));
    } else {
        partition.log().append_as_follower(now, batch(0, record_count), LeaderEpoch(1)).unwrap();
    }
    assert_eq!(partition.fetch_position().fetch_offset, Offset(2), "the leader's log start offset");
    let applied = partition.apply_response(now, response(ErrorCode::None, 2, batch(1, 3)));
    let Applied::At(position) = applied else { panic!("{applied:?}") };
    assert_eq!((position.log_start_offset, position.fetch_offset), (Offset(2), Offset(4)));
}

#[test]
fn a_broker_does_not_lead_in_an_epoch_of_another_incarnation_before_it_registers() {
    let fixture = three_brokers();
    let endpoints = fixture.image().broker(NODE).unwrap().endpoints.clone();
    apply(&fixture, vec![RegisterBroker::new(NODE, 99, endpoints).into()]);
    let partition = fixture.partition("shared", 0);
    assert_eq!(partition.log().latest_epoch(), None, "the log may have changed since the election");
    let refused: ProduceResponse = take_response(&produce(&fixture, 9), 9);
    let error = refused.responses[0].partition_responses[0].error_code;
    assert_eq!(code(error), ErrorCode::NotLeaderOrFollower);
}

pub(super) fn delete(fixture: &Fixture, before: i64) -> Pending {
    let partition = DeleteRecordsPartition { partition_index: 0, offset: before };
    let topic = DeleteRecordsTopic { name: "shared".to_owned(), partitions: vec![partition] };
    fixture.send(2, &DeleteRecordsRequest { topics: vec![topic], timeout_ms: 1_000 })
}

pub(super) fn low_watermark(pending: &Pending) -> (i64, ErrorCode) {
    let response: DeleteRecordsResponse = take_response(pending, 2);
    let partition = &response.topics[0].partitions[0];
    (partition.low_watermark, code(partition.error_code))
}

/// Three brokers with two committed records.
fn two_records() -> Fixture {
    let fixture = three_brokers();
    for end in [1, 2] {
        let pending = produce(&fixture, 9);
        replica_fetch(&fixture, 2, end, 0);
        replica_fetch(&fixture, 3, end, 0);
        assert!(pending.lock().is_some());
    }
    fixture
}

#[test]
fn kip_107_delete_records_completes_once_every_live_replica_has_deleted_them() {
    let fixture = two_records();
    let pending = delete(&fixture, 2);
    assert!(pending.lock().is_none(), "the followers still have the records");
    replica_fetch(&fixture, 2, 2, 2);
    replica_fetch(&fixture, 3, 2, 1);
    assert!(pending.lock().is_none());
    replica_fetch(&fixture, 3, 2, 2);
    assert_eq!(low_watermark(&pending), (2, ErrorCode::None));
    assert_eq!(
        low_watermark(&delete(&fixture, 1)),
        (2, ErrorCode::None),
        "there is nothing left to wait for"
    );
}

#[test]
fn kip_107_delete_records_does_not_wait_for_fenced_replicas() {
    let fixture = two_records();
    let pending = delete(&fixture, 1);
    replica_fetch(&fixture, 2, 2, 1);
    apply(&fixture, vec![FenceBroker::new(NodeId(3), None).into()]);
    assert_eq!(low_watermark(&pending), (1, ErrorCode::None));
}

#[test]
fn kip_107_delete_records_fails_on_timeout_and_on_a_leader_change() {
    let fixture = two_records();
    let late = delete(&fixture, 1);
    fixture.advance(1_000);
    assert_eq!(low_watermark(&late), (-1, ErrorCode::RequestTimedOut));
    let deposed = delete(&fixture, 2);
    elect_leader(&fixture, 2);
    assert_eq!(low_watermark(&deposed), (-1, ErrorCode::NotLeaderOrFollower));
}

fn elect(
    fixture: &Fixture,
    version: i16,
    election_type: i8,
    named: Option<&[(&str, &[i32])]>,
) -> ElectLeadersResponse {
    let topic_partitions = named.map(|topics| {
        topics
            .iter()
            .map(|(topic, partitions)| TopicPartitions {
                topic: (*topic).to_owned(),
                partitions: partitions.to_vec(),
            })
            .collect()
    });
    let request = ElectLeadersRequest { election_type, topic_partitions, timeout_ms: 1_000 };
    fixture.call(version, &request)
}

fn codes(response: &ElectLeadersResponse) -> Vec<(&str, i32, ErrorCode)> {
    let results = response.replica_election_results.iter();
    results
        .flat_map(|topic| {
            let partitions = topic.partition_result.iter();
            partitions.map(|result| (topic.topic.as_str(), result.partition_id, code(result.error_code)))
        })
        .collect()
}

fn leader(fixture: &Fixture) -> Option<i32> {
    fixture.image().topic("shared").unwrap().partition(INDEX).unwrap().leader.map(NodeId::get)
}

#[test]
fn kip_460_preferred_leaders_are_elected_on_request() {
    for version in 0..=2 {
        let fixture = three_brokers();
        let shared: &[(&str, &[i32])] = &[("shared", &[0, 9]), ("missing", &[0])];
        let unknown = ErrorCode::UnknownTopicOrPartition;
        let response = elect(&fixture, version, 0, Some(shared));
        let expected =
            [("shared", 0, ErrorCode::ElectionNotNeeded), ("shared", 9, unknown), ("missing", 0, unknown)];
        assert_eq!(codes(&response), expected);
        elect_leader(&fixture, 3);
        let response = elect(&fixture, version, 0, Some(shared));
        assert_eq!(codes(&response)[0], ("shared", 0, ErrorCode::None));
        assert_eq!((response.error_code, leader(&fixture)), (0, Some(1)));
        assert_eq!(
            codes(&elect(&fixture, version, 0, None)),
            [],
            "partitions that need no election are omitted"
        );
        elect_leader(&fixture, 2);
        assert_eq!(codes(&elect(&fixture, version, 0, None)), [("shared", 0, ErrorCode::None)]);
        assert_eq!(leader(&fixture), Some(1));
        elect_leader(&fixture, 2);
        apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &[NodeId(2), NodeId(3)], None).into()]);
        let response = elect(&fixture, version, 0, Some(&[("shared", &[0])]));
        assert_eq!(codes(&response), [("shared", 0, ErrorCode::PreferredLeaderNotAvailable)]);
    }
}

#[test]
fn preferred_leaders_return_automatically_once_clients_can_have_reconnected() {
    let fixture = three_brokers();
    let run_controller = |ms: u64| {
        for _ in 0..ms / 100 {
            fixture.advance(100);
            fixture.broker.controller.run(fixture.broker.cluster.clock.now());
        }
    };
    run_controller(20_000);
    // Broker 1 is fenced briefly, and then unfenced.
    elect_leader(&fixture, 2);
    apply(&fixture, vec![FenceBroker::new(NodeId(1), None).into()]);
    run_controller(200);
    return_in_sync(&fixture, 1);
    run_controller(2_900);
    assert_eq!(leader(&fixture), Some(2), "broker 1 has only just returned");
    run_controller(5_200);
    assert_eq!(leader(&fixture), Some(1));
    // After a longer outage, clients back off for longer before they reconnect.
    elect_leader(&fixture, 2);
    apply(&fixture, vec![FenceBroker::new(NodeId(1), None).into()]);
    run_controller(2_000);
    return_in_sync(&fixture, 1);
    run_controller(7_900);
    assert_eq!(leader(&fixture), Some(2));
    run_controller(400);
    assert_eq!(leader(&fixture), Some(1));
}

#[test]
fn leaders_return_only_after_the_imbalance_check_interval_if_it_is_set() {
    let fixture = three_brokers_with(BrokerConfig {
        settings: Settings { leader_imbalance_check_interval_seconds: Some(60), ..Settings::default() }
            .into(),
        ..Default::default()
    });
    elect_leader(&fixture, 2);
    for (seconds, expected) in [(55, 2), (10, 1)] {
        for _ in 0..seconds * 10 {
            fixture.advance(100);
            fixture.broker.controller.run(fixture.broker.cluster.clock.now());
        }
        assert_eq!(leader(&fixture), Some(expected));
    }
}

#[test]
fn leaders_stay_if_auto_leader_rebalance_is_disabled() {
    let fixture = three_brokers_with(BrokerConfig {
        settings: Settings { auto_leader_rebalance_enable: false, ..Settings::default() }.into(),
        ..Default::default()
    });
    elect_leader(&fixture, 2);
    for _ in 0..200 {
        fixture.advance(100);
        fixture.broker.controller.run(fixture.broker.cluster.clock.now());
    }
    assert_eq!(leader(&fixture), Some(2));
    assert_eq!(
        codes(&elect(&fixture, 2, 0, None)),
        [("shared", 0, ErrorCode::None)],
        "a manual election still works"
    );
    assert_eq!(leader(&fixture), Some(1));
}

#[test]
fn a_broker_in_controlled_shutdown_is_not_elected() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let epoch = fixture.image().broker(NodeId(1)).unwrap().epoch;
    apply(&fixture, vec![BeginControlledShutdown::new(NodeId(1), epoch).into()]);
    let response = elect(&fixture, 2, 0, Some(&[("shared", &[0])]));
    assert_eq!(codes(&response), [("shared", 0, ErrorCode::PreferredLeaderNotAvailable)]);
}

#[test]
fn kip_460_an_unclean_election_applies_only_to_leaderless_partitions() {
    let fixture = three_brokers();
    let shared: &[(&str, &[i32])] = &[("shared", &[0])];
    assert_eq!(codes(&elect(&fixture, 2, 1, Some(shared))), [("shared", 0, ErrorCode::ElectionNotNeeded)]);
    apply(
        &fixture,
        vec![
            UpdateIsr::new(TOPIC, INDEX, &[NodeId(1)], None).into(),
            SetPartitionLeader::new(TOPIC, INDEX, None).into(),
            FenceBroker::new(NodeId(1), None).into(),
            FenceBroker::new(NodeId(2), None).into(),
        ],
    );
    assert_eq!(codes(&elect(&fixture, 2, 0, None)), [("shared", 0, ErrorCode::PreferredLeaderNotAvailable)]);
    assert_eq!(codes(&elect(&fixture, 2, 1, Some(shared))), [("shared", 0, ErrorCode::None)]);
    assert_eq!(leader(&fixture), Some(3));
    apply(
        &fixture,
        vec![SetPartitionLeader::new(TOPIC, INDEX, None).into(), FenceBroker::new(NodeId(3), None).into()],
    );
    let response = elect(&fixture, 2, 1, Some(shared));
    assert_eq!(codes(&response), [("shared", 0, ErrorCode::EligibleLeadersNotAvailable)]);
    let response = elect(&fixture, 2, 7, Some(shared));
    assert_eq!(code(response.error_code), ErrorCode::InvalidRequest);
    assert_eq!(codes(&response), [("shared", 0, ErrorCode::InvalidRequest)]);
}

#[test]
fn kip_106_enabling_unclean_elections_elects_an_unfenced_replica() {
    for is_of_topic in [true, false] {
        check_unclean_by_config(is_of_topic);
    }
}

/// Enables unclean elections with the topic config or with the cluster default.
fn check_unclean_by_config(is_of_topic: bool) {
    let fixture = three_brokers();
    apply(
        &fixture,
        vec![
            SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(2))).into(),
            UpdateIsr::new(TOPIC, INDEX, &[NodeId(2)], None).into(),
            FenceBroker::new(NodeId(2), None).into(),
        ],
    );
    let run_controller = || {
        let now = fixture.broker.cluster.clock.now();
        fixture.broker.controller.run(now);
        fixture.broker.controller.run(now);
    };
    run_controller();
    assert_eq!(leader(&fixture), None, "only broker 2 has all records");
    let name = "unclean.leader.election.enable";
    let allow = |resource: &ConfigResource, value: Option<&str>| {
        apply(&fixture, vec![SetConfig::new(resource, name, value.map(str::to_owned)).into()]);
        run_controller();
        leader(&fixture)
    };
    let topic = ConfigResource::Topic("shared".into());
    assert_eq!(allow(&topic, Some("false")), None);
    assert_eq!(
        allow(&ConfigResource::BrokerDefault, Some("true")),
        None,
        "the topic config takes precedence"
    );
    let elected = if is_of_topic { allow(&topic, Some("true")) } else { allow(&topic, None) };
    assert_eq!(elected, Some(1), "set on the topic: {is_of_topic}");
}

/// An election may be planned before the new leader is fenced, and applied afterwards.
#[test]
fn kip_966_a_leader_that_was_fenced_before_it_was_elected_is_replaced() {
    let fixture = three_brokers();
    let run_controller = || {
        let now = fixture.broker.cluster.clock.now();
        fixture.broker.controller.run(now);
        fixture.broker.controller.run(now);
    };
    let command = UpdateIsr::new(TOPIC, INDEX, &[NodeId(1)], None).with_elr(&[NodeId(3)]);
    apply(&fixture, vec![command.into(), FenceBroker::new(NodeId(3), None).into()]);
    run_controller();
    assert_eq!(leader(&fixture), Some(1), "there is nothing to do");
    elect_leader(&fixture, 3);
    run_controller();
    assert_eq!(leader(&fixture), Some(1), "broker 3 is fenced");
}

/// The outcome of an ISR expansion is unknown. Its retries fail for reasons that reveal nothing about the first
/// attempt.
#[test]
fn kip_497_an_isr_expansion_with_an_unknown_outcome_holds_back_the_high_watermark() {
    let high_watermark = |outcomes: Vec<ProposeError>| {
        let fixture = three_brokers();
        let two = || apply(&fixture, vec![UpdateIsr::new(TOPIC, INDEX, &[1, 2].map(NodeId), None).into()]);
        let partition = fixture.partition("shared", 0);
        two();
        for node in [2, 3] {
            replica_fetch(&fixture, node, 0, 0);
        }
        // Broker 3 has joined the ISR. Remove it again.
        two();
        fixture.metadata.hold();
        replica_fetch(&fixture, 3, 0, 0);
        for outcome in outcomes {
            let (_, done) = fixture.metadata.held.lock().as_mut().unwrap().remove(0);
            done(Err(outcome));
            partition.check_replicas(fixture.broker.cluster.clock.now(), u64::MAX, |_, _| {});
        }
        let value = BytesMut::from(&batch(BatchOptions::default())[..]);
        partition.append(
            fixture.broker.cluster.clock.now(),
            value,
            AppendOrigin::Client,
            Box::new(|_, _| ()),
        );
        fixture.advance(60_000);
        replica_fetch(&fixture, 2, 1, 0);
        partition.high_watermark().get()
    };
    let unknown = || ProposeError::TimedOut { timeout_ms: 5_000 };
    assert_eq!(high_watermark(vec![ProposeError::Busy]), 1, "the proposal was definitely rejected");
    assert_eq!(high_watermark(vec![unknown()]), 0);
    assert_eq!(high_watermark(vec![unknown(), ProposeError::Busy]), 0);
    assert_eq!(high_watermark(vec![unknown(), ProposeError::Busy, ProposeError::DiskFull]), 0);
}
