//! Transactions end to end, on a broker that is both the transaction coordinator and the partition leader.

use std::sync::Arc;

use chronik_controller::TRANSACTIONS_TOPIC;
use chronik_metadata::{
    AssignPartition, CreateTopic, DeleteTopic, SetFeatureLevel, SetFormatVersion, SetPartitionLeader,
    UpdateIsr,
};
use chronik_protocol::messages::add_partitions_to_txn_request::{
    AddPartitionsToTxnTopic, AddPartitionsToTxnTransaction,
};
use chronik_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use chronik_protocol::messages::txn_offset_commit_request::{
    TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use chronik_protocol::messages::{
    AddOffsetsToTxnRequest, AddOffsetsToTxnResponse, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    DeleteTopicsRequest, DeleteTopicsResponse, DescribeTransactionsRequest, DescribeTransactionsResponse,
    EndTxnRequest, EndTxnResponse, FindCoordinatorRequest, FindCoordinatorResponse, InitProducerIdRequest,
    InitProducerIdResponse, ListTransactionsRequest, ListTransactionsResponse, OffsetFetchRequest,
    OffsetFetchResponse, TxnOffsetCommitRequest, TxnOffsetCommitResponse,
};
use chronik_protocol::records::BatchOptions;
use chronik_types::{ErrorCode, NodeId, PartitionIndex, ProducerId, TopicId};
use parking_lot::Mutex;

use super::audit::{audited, take};
use super::leadership::{apply, idempotent_options};
use super::transactions::{batch, outcomes, produce};
use super::{Fixture, code, connection, take_response, without_deadlock};
use crate::connection::{ConnectionId, Connections};
use crate::reply::Reply;

/// The transactional id.
const ID: &str = "t";
const TIMEOUT_MS: i32 = 10_000;
const NONE: ErrorCode = ErrorCode::None;

/// The producer id and epoch.
type Producer = (i64, i16);

/// Initializes a transactional producer as clients do, with `FindCoordinator` and `InitProducerId`.
pub(super) fn begin(fixture: &Fixture) -> Producer {
    begin_as(fixture, ID)
}

pub(super) fn begin_as(fixture: &Fixture, name: &str) -> Producer {
    let find =
        FindCoordinatorRequest { key_type: 1, coordinator_keys: vec![name.to_owned()], ..Default::default() };
    let found: FindCoordinatorResponse = fixture.call(6, &find);
    assert_eq!((found.coordinators[0].error_code, found.coordinators[0].node_id), (0, 1), "{found:?}");
    let init = InitProducerIdRequest {
        transactional_id: Some(name.to_owned()),
        transaction_timeout_ms: TIMEOUT_MS,
        producer_id: ProducerId::NONE.get(),
        producer_epoch: -1,
        ..Default::default()
    };
    let given: InitProducerIdResponse = fixture.call(4, &init);
    assert_eq!(code(given.error_code), NONE);
    (given.producer_id, given.producer_epoch)
}

pub(super) fn add(fixture: &Fixture, producer: Producer, partitions: &[i32]) -> Vec<ErrorCode> {
    add_as(fixture, ID, producer, partitions)
}

pub(super) fn add_as(
    fixture: &Fixture,
    name: &str,
    (id, epoch): Producer,
    partitions: &[i32],
) -> Vec<ErrorCode> {
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: name.to_owned(),
        v3_and_below_producer_id: id,
        v3_and_below_producer_epoch: epoch,
        v3_and_below_topics: vec![AddPartitionsToTxnTopic {
            name: "a".to_owned(),
            partitions: partitions.to_vec(),
        }],
        ..Default::default()
    };
    let response: AddPartitionsToTxnResponse = fixture.call(3, &request);
    let results =
        response.results_by_topic_v3_and_below.into_iter().flat_map(|topic| topic.results_by_partition);
    results.map(|result| code(result.partition_error_code)).collect()
}

fn end_request((id, epoch): Producer, committed: bool) -> EndTxnRequest {
    EndTxnRequest { transactional_id: ID.to_owned(), producer_id: id, producer_epoch: epoch, committed }
}

pub(super) fn end(fixture: &Fixture, producer: Producer, committed: bool) -> ErrorCode {
    end_as(fixture, ID, producer, committed)
}

pub(super) fn end_as(fixture: &Fixture, name: &str, producer: Producer, committed: bool) -> ErrorCode {
    let request = EndTxnRequest { transactional_id: name.to_owned(), ..end_request(producer, committed) };
    let response: EndTxnResponse = fixture.call(3, &request);
    code(response.error_code)
}

/// Produces one transactional record with the given sequence number.
fn write(fixture: &Fixture, (id, epoch): Producer, partition: i32, sequence: i32) -> ErrorCode {
    outcomes(&produce(fixture, 11, &[(partition, batch(id, epoch, sequence))]), 11)[0].0
}

/// The last stable offset and the high watermark.
fn offsets(fixture: &Fixture, partition: i32) -> (i64, i64) {
    let partition = fixture.partition("a", partition);
    (partition.last_stable_offset().get(), partition.high_watermark().get())
}

pub(super) fn state(fixture: &Fixture) -> String {
    state_of(fixture, ID)
}

pub(super) fn state_of(fixture: &Fixture, name: &str) -> String {
    let request = DescribeTransactionsRequest { transactional_ids: vec![name.to_owned()] };
    let response: DescribeTransactionsResponse = fixture.call(0, &request);
    assert_eq!(code(response.transaction_states[0].error_code), NONE);
    response.transaction_states[0].transaction_state.clone()
}

fn fixture() -> Fixture {
    let fixture = Fixture::new();
    fixture.create_topic("a", 2, &[]);
    fixture
}

#[test]
fn a_transaction_commits_in_all_of_its_partitions() {
    let fixture = fixture();
    let producer = begin(&fixture);
    assert_eq!(
        write(&fixture, producer, 0, 0),
        ErrorCode::TransactionAbortable,
        "the partition is not added yet"
    );
    assert_eq!(add(&fixture, producer, &[0, 1]), [NONE, NONE]);
    assert_eq!([0, 1].map(|partition| write(&fixture, producer, partition, 0)), [NONE, NONE]);
    assert_eq!((offsets(&fixture, 0), offsets(&fixture, 1), &*state(&fixture)), ((0, 1), (0, 1), "Ongoing"));
    assert_eq!(end(&fixture, producer, true), NONE);
    assert_eq!(
        (offsets(&fixture, 0), offsets(&fixture, 1), &*state(&fixture)),
        ((2, 2), (2, 2), "CompleteCommit")
    );
    assert_eq!(end(&fixture, producer, true), NONE, "a retry succeeds");
    // A late batch must not open a hanging transaction.
    assert_eq!(write(&fixture, producer, 0, 1), ErrorCode::TransactionAbortable);
    assert_eq!(offsets(&fixture, 0), (2, 2));
}

/// The decision commits while the apply thread updates the partitions, and its marker goes to a partition that is not
/// open yet.
#[test]
fn a_transaction_completes_if_an_isr_shrink_commits_its_decision() {
    without_deadlock(|| {
        let (fixture, topic, index, both) = (fixture(), TopicId(9), PartitionIndex(0), [1, 2].map(NodeId));
        fixture.add_broker(2, false);
        let isr = |nodes: &[NodeId]| UpdateIsr::new(topic, index, nodes, None).into();
        let created = CreateTopic::new(TRANSACTIONS_TOPIC, topic, 1, 2).into();
        let led = SetPartitionLeader::new(topic, index, Some(NodeId(1))).into();
        apply(
            &fixture,
            vec![created, AssignPartition::new(topic, index, &both).into(), led, isr(&both[..1])],
        );
        fixture.advance(1);
        let producer = begin(&fixture);
        assert_eq!(add(&fixture, producer, &[1]), [NONE]);
        apply(&fixture, vec![isr(&both)]);
        let ended = fixture.send(3, &end_request(producer, true));
        assert!(ended.lock().is_none(), "broker 2 lacks the decision");
        apply(&fixture, vec![isr(&both[..1])]);
        assert_eq!(
            (code(take_response::<EndTxnResponse>(&ended, 3).error_code), offsets(&fixture, 1)),
            (NONE, (1, 1))
        );
    });
}

#[test]
fn unknown_partitions_are_not_added() {
    let fixture = fixture();
    let producer = begin(&fixture);
    let unknown = ErrorCode::UnknownTopicOrPartition;
    assert_eq!(add(&fixture, producer, &[0, 7]), [ErrorCode::OperationNotAttempted, unknown]);
    assert_eq!(state(&fixture), "Empty");
}

#[test]
fn the_transaction_log_cannot_be_added_to_a_transaction() {
    let fixture = fixture();
    let (producer_id, producer_epoch) = begin(&fixture);
    let topics = vec![AddPartitionsToTxnTopic { name: TRANSACTIONS_TOPIC.to_owned(), partitions: vec![0] }];
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: ID.to_owned(),
        producer_id,
        producer_epoch,
        verify_only: false,
        topics,
    };
    let request = AddPartitionsToTxnRequest { transactions: vec![transaction], ..Default::default() };
    let response: AddPartitionsToTxnResponse = fixture.call(4, &request);
    let result = &response.results_by_transaction[0].topic_results[0].results_by_partition[0];
    assert_eq!(
        (code(result.partition_error_code), &*state(&fixture)),
        (ErrorCode::TopicAuthorizationFailed, "Empty")
    );
}

/// The leader's request may carry other producers' additions.
#[test]
fn a_leaders_addition_does_not_wait_for_the_marker_of_an_offline_partition() {
    let fixture = fixture();
    let producer @ (producer_id, producer_epoch) = begin(&fixture);
    add(&fixture, producer, &[1]);
    let topic = fixture.image().topic("a").unwrap().id;
    apply(&fixture, vec![SetPartitionLeader::new(topic, PartitionIndex(1), None).into()]);
    assert_eq!((end(&fixture, producer, true), &*state(&fixture)), (NONE, "PrepareCommit"));
    let transaction = AddPartitionsToTxnTransaction {
        transactional_id: ID.to_owned(),
        producer_id,
        producer_epoch,
        verify_only: false,
        topics: vec![AddPartitionsToTxnTopic { name: "a".to_owned(), partitions: vec![0] }],
    };
    let request = AddPartitionsToTxnRequest { transactions: vec![transaction], ..Default::default() };
    let response: AddPartitionsToTxnResponse = fixture.call(5, &request);
    let result = &response.results_by_transaction[0].topic_results[0].results_by_partition[0];
    assert_eq!(code(result.partition_error_code), ErrorCode::ConcurrentTransactions);
}

#[test]
fn a_replaced_producer_is_fenced() {
    let fixture = fixture();
    let older = begin(&fixture);
    assert_eq!(add(&fixture, older, &[0]), [NONE]);
    assert_eq!(write(&fixture, older, 0, 0), NONE);
    let newer = begin(&fixture);
    // One epoch bump aborts the open transaction, and one is for the new producer.
    assert_eq!(newer, (older.0, older.1 + 2));
    assert_eq!(offsets(&fixture, 0), (2, 2));
    assert_eq!(write(&fixture, older, 0, 1), ErrorCode::InvalidProducerEpoch);
    assert_eq!(end(&fixture, older, true), ErrorCode::ProducerFenced);
}

#[test]
fn a_transaction_is_aborted_at_its_timeout() {
    let fixture = fixture();
    let producer = begin(&fixture);
    add(&fixture, producer, &[0]);
    assert_eq!(write(&fixture, producer, 0, 0), NONE);
    fixture.advance(9_999);
    assert_eq!(state(&fixture), "Ongoing");
    fixture.advance(1);
    assert_eq!((&*state(&fixture), offsets(&fixture, 0)), ("CompleteAbort", (2, 2)));
    assert_eq!(end(&fixture, producer, true), ErrorCode::ProducerFenced);
}

/// A coordinator change loses no open transaction. The next coordinator also writes the markers of a decided one.
#[test]
fn an_open_transaction_survives_a_restart() {
    let fixture = fixture();
    let producer = begin(&fixture);
    add(&fixture, producer, &[0, 1]);
    assert_eq!(write(&fixture, producer, 0, 0), NONE);
    let fixture = fixture.restart();
    fixture.advance(1);
    assert_eq!(write(&fixture, producer, 0, 1), NONE);
    assert_eq!(write(&fixture, producer, 1, 0), NONE);
    assert_eq!(end(&fixture, producer, true), NONE);
    assert_eq!((offsets(&fixture, 0), offsets(&fixture, 1)), ((3, 3), (2, 2)));
}

#[test]
fn a_deleted_topic_does_not_block_a_commit() {
    let fixture = fixture();
    fixture.create_topic("b", 1, &[]);
    let producer = begin(&fixture);
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: ID.to_owned(),
        v3_and_below_producer_id: producer.0,
        v3_and_below_producer_epoch: producer.1,
        v3_and_below_topics: ["a", "b"]
            .map(|name| AddPartitionsToTxnTopic { name: name.to_owned(), partitions: vec![0] })
            .to_vec(),
        ..Default::default()
    };
    let _: AddPartitionsToTxnResponse = fixture.call(1, &request);
    assert_eq!(write(&fixture, producer, 0, 0), NONE);
    let request =
        DeleteTopicsRequest { topic_names: vec!["b".to_owned()], timeout_ms: 1_000, ..Default::default() };
    let _: DeleteTopicsResponse = fixture.call(3, &request);
    assert_eq!(end(&fixture, producer, true), NONE);
    assert_eq!(state(&fixture), "CompleteCommit");
}

/// The client has abandoned its old connection and continued on a newer one (KAFKA-17754).
#[test]
fn a_delayed_end_txn_does_not_end_a_later_transaction() {
    let fixture = fixture();
    let producer = begin(&fixture);
    add(&fixture, producer, &[0]);
    let delayed = Fixture { connection: connection(0), ..fixture };
    let late = delayed.send(1, &end_request(producer, false));
    assert!(matches!(&*late.lock(), Some(Reply::Close(reason)) if reason.contains("late")));
    assert_eq!(state(&delayed), "Ongoing");
}

/// Records the connections that the broker closes.
#[derive(Default)]
struct Ended(Mutex<Vec<ConnectionId>>);

impl Connections for Ended {
    fn end(&self, connection: ConnectionId) {
        self.0.lock().push(connection);
    }

    fn resume(&self, _connection: ConnectionId) {}
}

/// The disconnect makes the producer refresh its metadata, regardless of which response it is waiting for.
#[test]
fn a_producer_is_disconnected_on_transaction_timeout_and_on_coordinator_loss() {
    let fixture = fixture();
    let ended = Arc::new(Ended::default());
    fixture.broker.cluster.set_connections(Arc::clone(&ended) as Arc<dyn Connections>);
    let producer = begin(&fixture);
    add(&fixture, producer, &[0]);
    fixture.advance(u64::from(TIMEOUT_MS.unsigned_abs()));
    assert_eq!((&*state(&fixture), &**ended.0.lock()), ("CompleteAbort", &[fixture.connection.id][..]));
    let producer = begin(&fixture);
    add(&fixture, producer, &[0]);
    let coordinators = fixture.image().topic(TRANSACTIONS_TOPIC).unwrap().id;
    apply(&fixture, vec![DeleteTopic::new(coordinators).into()]);
    assert_eq!(ended.0.lock().len(), 2);
}

fn commit_offset(fixture: &Fixture, producer: Producer, offset: i64) -> ErrorCode {
    commit_offset_of(fixture, "g", producer, offset)
}

fn commit_offset_of(fixture: &Fixture, group_id: &str, producer: Producer, offset: i64) -> ErrorCode {
    let request = TxnOffsetCommitRequest {
        transactional_id: ID.to_owned(),
        group_id: group_id.to_owned(),
        producer_id: producer.0,
        producer_epoch: producer.1,
        topics: vec![TxnOffsetCommitRequestTopic {
            name: "a".to_owned(),
            partitions: vec![TxnOffsetCommitRequestPartition {
                committed_offset: offset,
                ..Default::default()
            }],
        }],
        ..Default::default()
    };
    let response: TxnOffsetCommitResponse = fixture.call(3, &request);
    code(response.topics[0].partitions[0].error_code)
}

/// The stable committed offset, or the partition's error code.
fn committed(fixture: &Fixture) -> Result<i64, ErrorCode> {
    let request = OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: "g".to_owned(),
            topics: Some(vec![OffsetFetchRequestTopics {
                name: "a".to_owned(),
                partition_indexes: vec![0],
                ..Default::default()
            }]),
            ..Default::default()
        }],
        require_stable: true,
        ..Default::default()
    };
    let response: OffsetFetchResponse = fixture.call(8, &request);
    let found = &response.groups[0].topics[0].partitions[0];
    if found.error_code == 0 { Ok(found.committed_offset) } else { Err(code(found.error_code)) }
}

/// A transaction may consist of offsets alone. They are unstable until its marker, and a late commit is rejected.
#[test]
fn offsets_are_committed_with_their_transaction() {
    let fixture = fixture();
    let find = FindCoordinatorRequest {
        coordinator_keys: vec!["g".to_owned()],
        ..FindCoordinatorRequest::default()
    };
    let _: FindCoordinatorResponse = fixture.call(6, &find);
    let producer = begin(&fixture);
    assert_eq!(
        commit_offset(&fixture, producer, 5),
        ErrorCode::InvalidTxnState,
        "the group is not added yet"
    );
    assert_eq!(commit_offset_of(&fixture, "", producer, 5), ErrorCode::InvalidGroupId);
    for (offset, commits, expected) in [(5, true, 5), (9, false, 5), (7, true, 7)] {
        let request = AddOffsetsToTxnRequest {
            transactional_id: ID.to_owned(),
            producer_id: producer.0,
            producer_epoch: producer.1,
            group_id: "g".to_owned(),
        };
        let added: AddOffsetsToTxnResponse = fixture.call(3, &request);
        assert_eq!(code(added.error_code), NONE);
        assert_eq!(commit_offset(&fixture, producer, offset), NONE);
        assert_eq!(committed(&fixture), Err(ErrorCode::UnstableOffsetCommit));
        assert_eq!(end(&fixture, producer, commits), NONE);
        assert_eq!(committed(&fixture), Ok(expected));
        assert_eq!(
            commit_offset(&fixture, producer, 11),
            ErrorCode::InvalidTxnState,
            "the transaction has ended"
        );
    }
    let fixture = fixture.restart();
    fixture.advance(1);
    assert_eq!(committed(&fixture), Ok(7));
}

#[test]
fn list_transactions_applies_its_filters() {
    let fixture = fixture();
    let list = |request: ListTransactionsRequest| -> ListTransactionsResponse { fixture.call(2, &request) };
    assert_eq!(list(ListTransactionsRequest::default()).transaction_states, []);
    let producer = begin(&fixture);
    let count = |request| list(request).transaction_states.len();
    let by_state = |names: &[&str]| ListTransactionsRequest {
        state_filters: names.iter().map(|&name| name.to_owned()).collect(),
        ..Default::default()
    };
    assert_eq!((count(by_state(&["Empty"])), count(by_state(&["Ongoing"]))), (1, 0));
    assert_eq!(list(by_state(&["Ongoing", "Happy"])).unknown_state_filters, ["Happy"]);
    assert_eq!(count(by_state(&["Happy"])), 0);
    let by_producer = |id| ListTransactionsRequest { producer_id_filters: vec![id], ..Default::default() };
    assert_eq!((count(by_producer(producer.0)), count(by_producer(producer.0 + 1))), (1, 0));
    let by_pattern = |pattern: &str| ListTransactionsRequest {
        transactional_id_pattern: Some(pattern.to_owned()),
        ..Default::default()
    };
    assert_eq!((count(by_pattern("[st]")), count(by_pattern("s|u")), count(by_pattern(""))), (1, 0, 1));
    assert_eq!(code(list(by_pattern("(")).error_code), ErrorCode::InvalidRegularExpression);
}

#[test]
fn the_transaction_log_is_created_with_kafkas_defaults() {
    let fixture = fixture();
    begin(&fixture);
    assert_eq!(fixture.image().topic(TRANSACTIONS_TOPIC).unwrap().partitions().count(), 50);
    let config = fixture.partition(TRANSACTIONS_TOPIC, 0).log().config();
    assert_eq!(config.cleanup_policy, chronik_log::CleanupPolicy::COMPACT);
}

/// KIP-890: producing adds a partition to the transaction, and each `EndTxn` bumps the epoch.
#[test]
fn with_transaction_version_2_a_produce_adds_its_partitions() {
    let fixture = fixture();
    let producer = begin(&fixture);
    let mut epoch = producer.1;
    for commits in [true, false, true] {
        let current = (producer.0, epoch);
        let written =
            produce(&fixture, 12, &[(0, batch(current.0, epoch, 0)), (1, batch(current.0, epoch, 0))]);
        assert!(outcomes(&written, 12).iter().all(|(code, _)| *code == NONE));
        assert_eq!(state(&fixture), "Ongoing");
        let ended: EndTxnResponse = fixture.call(5, &end_request(current, commits));
        assert_eq!((code(ended.error_code), ended.producer_id), (NONE, producer.0));
        assert_eq!(ended.producer_epoch, epoch + 1);
        let late = produce(&fixture, 12, &[(0, batch(current.0, epoch, 1))]);
        assert_eq!(outcomes(&late, 12)[0].0, ErrorCode::InvalidProducerEpoch);
        epoch = ended.producer_epoch;
    }
    assert_eq!((offsets(&fixture, 0), offsets(&fixture, 1)), ((6, 6), (6, 6)));
}

#[test]
fn an_old_epoch_gets_invalid_producer_epoch_in_a_partition_that_was_never_added() {
    let fixture = fixture();
    let (id, epoch) = begin(&fixture);
    begin(&fixture);
    for version in [7, 11, 12] {
        let refused = outcomes(&produce(&fixture, version, &[(0, batch(id, epoch, 0))]), version);
        assert_eq!(refused, [(ErrorCode::InvalidProducerEpoch, -1)], "version {version}");
    }
}

#[test]
fn a_transaction_version_change_does_not_affect_open_transactions() {
    let fixture = fixture();
    apply(&fixture, vec![SetFormatVersion::new(3).into()]);
    let set_level =
        |level| apply(&fixture, vec![SetFeatureLevel::new("transaction.version".to_owned(), level).into()]);
    let (id, epoch) = begin(&fixture);
    let write_adding =
        |partition| outcomes(&produce(&fixture, 12, &[(partition, batch(id, epoch, 0))]), 12)[0].0;
    assert_eq!(write_adding(0), NONE);
    set_level(1);
    assert_eq!(write_adding(1), NONE);
    let ended: EndTxnResponse = fixture.call(5, &end_request((id, epoch), true));
    assert_eq!((code(ended.error_code), ended.producer_epoch), (NONE, epoch + 1));
    // A version 1 producer keeps its epoch when the level is raised again.
    let producer = (id, epoch + 1);
    for sequence in 0..2 {
        assert_eq!(add(&fixture, producer, &[0]), [NONE]);
        set_level(2);
        assert_eq!((write(&fixture, producer, 0, sequence), end(&fixture, producer, true)), (NONE, NONE));
    }
    assert_eq!((offsets(&fixture, 0), offsets(&fixture, 1)), ((6, 6), (2, 2)));
}

#[test]
fn a_restarted_coordinator_fences_without_waiting_for_a_timeout() {
    let fixture = fixture();
    let older = begin(&fixture);
    add(&fixture, older, &[0]);
    assert_eq!(write(&fixture, older, 0, 0), NONE);
    // Without its previous registration, the node would assume a data loss.
    let epoch = fixture.broker.cluster.registered_epoch().unwrap();
    let previous = crate::PreviousRegistration { epoch, incarnations: Vec::new() };
    let fixture = fixture.shut_down().start_unregistered(Some(previous)).finish_startup();
    fixture.advance(1);
    assert_eq!((begin(&fixture), offsets(&fixture, 0)), ((older.0, older.1 + 2), (2, 2)));
}

/// Uses the broker's real coordinators, and the default `transaction.max.timeout.ms` of 15 minutes.
#[test]
fn a_broker_aborts_a_transaction_that_its_coordinators_do_not_know() {
    let fixture = fixture();
    begin(&fixture);
    fixture.append("a", 0, &[1_000_000], BatchOptions { is_transactional: true, ..idempotent_options(0) });
    let after_minutes = |count| {
        (0..count).for_each(|_| fixture.advance(60_000));
        offsets(&fixture, 0)
    };
    assert_eq!([after_minutes(16), after_minutes(3)], [(0, 1), (2, 2)]);
}

#[test]
fn init_producer_id_has_an_audit_event_only_if_it_aborts() {
    let fixture = fixture();
    begin(&fixture);
    let fixture = audited(fixture);
    let producer = begin(&fixture);
    assert_eq!(add(&fixture, producer, &[0]), [NONE]);
    // A dry run sends an invalid timeout.
    fixture.send(4, &InitProducerIdRequest { transactional_id: Some(ID.to_owned()), ..Default::default() });
    assert!(take(&fixture).is_empty());
    begin(&fixture);
    let [event] = <[_; 1]>::try_from(take(&fixture)).unwrap();
    assert_eq!(event["status_id"], 1);
    assert_eq!(event["resources"][0]["name"], ID);
    assert_eq!(event["resources"][0]["data"]["producer_id"], producer.0);
}
