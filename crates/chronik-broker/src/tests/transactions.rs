//! Transactions at the partition leader: verification, markers, `read_committed` fetches and hanging transactions.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::BytesMut;
use chronik_metadata::{ConfigResource, SCHEMA_REGISTRY_FORMAT, SetConfig, SetFormatVersion};
use chronik_protocol::messages::describe_producers_request::TopicRequest;
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic};
use chronik_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use chronik_protocol::messages::{
    DescribeProducersRequest, DescribeProducersResponse, FetchRequest, FetchResponse, ProduceRequest,
    ProduceResponse, WriteTxnMarkersRequest, WriteTxnMarkersResponse,
};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_types::{ErrorCode, Now, ProducerEpoch, ProducerId, TimestampMs};
use parking_lot::Mutex;

use super::leadership::apply;
use super::produce::request;
use super::{Fixture, Pending, code, take_response};
use crate::clock::Clock as _;
use crate::transactions::hanging::{ActiveProducers, ActiveProducersCallback, HangingTransactions};
use crate::transactions::{Coordinators, VerificationCallback, VerificationRequest};

/// Mock coordinators that hold verification requests until a test responds to them.
#[derive(Default)]
struct MockCoordinators(Mutex<Vec<(VerificationRequest, VerificationCallback)>>);

impl Coordinators for MockCoordinators {
    fn verify(&self, _now: Now, request: VerificationRequest, done: VerificationCallback) {
        self.0.lock().push((request, done));
    }
}

impl MockCoordinators {
    /// Responds to the oldest request with `code` for each of its partitions, and returns the request.
    fn respond(&self, fixture: &Fixture, code: ErrorCode) -> VerificationRequest {
        let (request, done) = self.0.lock().remove(0);
        done(fixture.clock.now(), request.partitions.iter().map(|_| code).collect());
        request
    }

    fn count(&self) -> usize {
        self.0.lock().len()
    }
}

fn fixture() -> (Fixture, Arc<MockCoordinators>) {
    let fixture = Fixture::new();
    fixture.create_topic("a", 2, &[]);
    let coordinators = Arc::new(MockCoordinators::default());
    fixture.broker.admissions.set_coordinators(Arc::clone(&coordinators) as Arc<dyn Coordinators>);
    (fixture, coordinators)
}

pub(super) fn batch(producer: i64, epoch: i16, sequence: i32) -> BytesMut {
    let mut builder = BatchBuilder::new(BatchOptions {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(epoch),
        base_sequence: sequence,
        is_transactional: true,
        ..BatchOptions::default()
    });
    builder.append(TimestampMs(1_000_000), None, Some(b"value"), &[]).unwrap();
    builder.finish().unwrap()
}

/// Produces batches with the transactional id `t` to partitions of `a`.
pub(super) fn produce(fixture: &Fixture, version: i16, parts: &[(i32, BytesMut)]) -> Pending {
    let parts: Vec<(&str, i32, &[u8])> =
        parts.iter().map(|(index, records)| ("a", *index, &records[..])).collect();
    let mut request = ProduceRequest { transactional_id: Some("t".to_owned()), ..request(-1, &parts) };
    if 13 <= version {
        let topic_id = fixture.image().topic("a").unwrap().id;
        for topic in &mut request.topic_data {
            topic.topic_id = topic_id;
        }
    }
    fixture.send(version, &request)
}

/// The error code and base offset of each partition in the response.
pub(super) fn outcomes(pending: &Pending, version: i16) -> Vec<(ErrorCode, i64)> {
    let response: ProduceResponse = take_response(pending, version);
    let partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    partitions.map(|found| (code(found.error_code), found.base_offset)).collect()
}

fn end(
    fixture: &Fixture,
    producer: i64,
    epoch: i16,
    is_committed: bool,
    partitions: &[i32],
) -> Vec<ErrorCode> {
    let marker = WritableTxnMarker {
        producer_id: producer,
        producer_epoch: epoch,
        transaction_result: is_committed,
        topics: vec![WritableTxnMarkerTopic {
            name: "a".to_owned(),
            partition_indexes: partitions.to_vec(),
            ..Default::default()
        }],
        coordinator_epoch: 3,
        ..Default::default()
    };
    let request = WriteTxnMarkersRequest { markers: vec![marker] };
    let response: WriteTxnMarkersResponse = fixture.call(1, &request);
    assert_eq!(response.markers[0].producer_id, producer);
    let found = &response.markers[0].topics[0].partitions;
    assert!(found.iter().map(|found| found.partition_index).eq(partitions.iter().copied()));
    found.iter().map(|found| code(found.error_code)).collect()
}

const NONE: ErrorCode = ErrorCode::None;

/// One verification covers all partitions of a request. The producer's later batches queue behind it.
#[test]
fn a_transactions_first_batch_is_appended_after_verification() {
    let (fixture, coordinators) = fixture();
    let first = produce(&fixture, 11, &[(0, batch(7, 0, 0)), (1, batch(7, 0, 0))]);
    let second = produce(&fixture, 11, &[(0, batch(7, 0, 1))]);
    assert!(first.lock().is_none() && second.lock().is_none());
    let request = coordinators.respond(&fixture, NONE);
    let partitions: Vec<i32> =
        request.partitions.iter().map(|coordinators| coordinators.partition.get()).collect();
    assert_eq!((&*request.transactional_id, partitions, request.adds), ("t", vec![0, 1], false));
    assert_eq!(outcomes(&first, 11), [(NONE, 0), (NONE, 0)]);
    assert_eq!(outcomes(&second, 11), [(NONE, 1)]);
    // Later batches of the transaction need no verification.
    assert_eq!(outcomes(&produce(&fixture, 11, &[(0, batch(7, 0, 2))]), 11), [(NONE, 2)]);
    assert_eq!(coordinators.count(), 0);
    assert_eq!(end(&fixture, 7, 0, true, &[0, 1, 5]), [NONE, NONE, ErrorCode::UnknownTopicOrPartition]);
    let next = produce(&fixture, 11, &[(0, batch(7, 0, 3))]);
    assert_eq!(coordinators.count(), 1, "the next transaction is verified again");
    coordinators.respond(&fixture, ErrorCode::TransactionAbortable);
    assert!(next.lock().is_none(), "a deposed coordinator may have rejected it");
    coordinators.respond(&fixture, ErrorCode::TransactionAbortable);
    assert_eq!(outcomes(&next, 11), [(ErrorCode::TransactionAbortable, -1)]);
    // A duplicate gets its cached result, regardless of its transaction's outcome.
    assert_eq!(outcomes(&produce(&fixture, 11, &[(0, batch(7, 0, 2))]), 11), [(NONE, 2)]);
    assert_eq!(coordinators.count(), 0);
}

/// Each request gets the error code of its own version, even if several share one verification.
#[test]
fn verification_errors_are_mapped_for_each_produce_version() {
    use ErrorCode::{
        ConcurrentTransactions, CoordinatorLoadInProgress, CoordinatorNotAvailable, InvalidProducerEpoch,
        InvalidProducerIdMapping, InvalidTxnState, NetworkException, NotCoordinator, NotEnoughReplicas,
        ProducerFenced, TransactionAbortable,
    };
    let versions = [10, 11, 12];
    for (outcome, expected) in [
        (ProducerFenced, [InvalidProducerEpoch; 3]),
        (InvalidProducerIdMapping, [InvalidProducerIdMapping; 3]),
        (TransactionAbortable, [InvalidTxnState, TransactionAbortable, TransactionAbortable]),
        (NetworkException, [NotEnoughReplicas; 3]),
        (CoordinatorLoadInProgress, [NotEnoughReplicas; 3]),
        (CoordinatorNotAvailable, [NotEnoughReplicas; 3]),
        (NotCoordinator, [NotEnoughReplicas; 3]),
        (ConcurrentTransactions, [NotEnoughReplicas, NotEnoughReplicas, ConcurrentTransactions]),
    ] {
        let (fixture, coordinators) = fixture();
        let waiting = versions.map(|version| {
            let sequence = i32::from(version) - 10;
            (produce(&fixture, version, &[(0, batch(7, 0, sequence))]), version)
        });
        while 0 < coordinators.count() {
            coordinators.respond(&fixture, outcome);
        }
        let errors = waiting.map(|(pending, version)| outcomes(&pending, version)[0].0);
        assert_eq!(errors, expected, "{outcome}");
    }
}

/// A node may be the coordinator only in its own, outdated metadata.
#[test]
fn a_rejected_transaction_is_verified_again_after_a_metadata_update() {
    let (fixture, coordinators) = fixture();
    let pending = produce(&fixture, 11, &[(0, batch(7, 0, 0))]);
    fixture.metadata.hold_barriers();
    coordinators.respond(&fixture, ErrorCode::TransactionAbortable);
    assert_eq!((coordinators.count(), fixture.metadata.release_barriers()), (0, 1));
    coordinators.respond(&fixture, NONE);
    assert_eq!(outcomes(&pending, 11), [(NONE, 0)]);
}

#[test]
fn a_broker_with_a_full_disk_returns_a_retriable_error_if_verification_fails() {
    let (fixture, coordinators) = fixture();
    let pending = produce(&fixture, 10, &[(0, batch(7, 0, 0))]);
    fixture.broker.cluster.set_disk_state(chronik_disk::DiskState::Full);
    coordinators.respond(&fixture, ErrorCode::TransactionAbortable);
    assert_eq!(outcomes(&pending, 10)[0].0, ErrorCode::NotEnoughReplicas);
}

/// The broker retries for a client that starts its next transaction immediately, because the client's own retry would
/// take longer.
#[test]
fn verification_is_retried_on_concurrent_transactions() {
    let (fixture, coordinators) = fixture();
    let waiting = produce(&fixture, 12, &[(0, batch(7, 1, 0))]);
    for _ in 0..3 {
        assert!(coordinators.respond(&fixture, ErrorCode::ConcurrentTransactions).adds);
        assert_eq!(coordinators.count(), 0);
        fixture.advance(20);
    }
    coordinators.respond(&fixture, NONE);
    assert_eq!(outcomes(&waiting, 12), [(NONE, 0)]);
    let waiting = produce(&fixture, 12, &[(1, batch(7, 1, 0))]);
    for _ in 0..6 {
        coordinators.respond(&fixture, ErrorCode::ConcurrentTransactions);
        fixture.advance(150);
    }
    assert_eq!(outcomes(&waiting, 12), [(ErrorCode::ConcurrentTransactions, -1)]);
}

/// As above, but the coordinator responds only after the previous transaction has ended, so that transaction's marker
/// arrives during the verification.
#[test]
fn the_previous_transactions_marker_does_not_fail_the_next_verification() {
    let (fixture, coordinators) = fixture();
    let first = produce(&fixture, 12, &[(0, batch(7, 1, 0))]);
    coordinators.respond(&fixture, NONE);
    assert_eq!(outcomes(&first, 12), [(NONE, 0)]);
    let next = produce(&fixture, 12, &[(0, batch(7, 2, 0)), (1, batch(7, 2, 0))]);
    let behind = produce(&fixture, 12, &[(0, batch(7, 2, 1))]);
    assert_eq!(end(&fixture, 7, 2, true, &[0]), [NONE]);
    assert_eq!(coordinators.respond(&fixture, NONE).partitions.len(), 2);
    // The marker could have ended this transaction, so the partition is verified again.
    let again = coordinators.respond(&fixture, NONE);
    let partitions: Vec<i32> =
        again.partitions.iter().map(|coordinators| coordinators.partition.get()).collect();
    assert_eq!((partitions, again.adds), (vec![0], true));
    assert_eq!(outcomes(&next, 12), [(NONE, 2), (NONE, 0)]);
    assert_eq!((outcomes(&behind, 12), coordinators.count()), (vec![(NONE, 3)], 0));
    // If markers keep arriving, the client gets a retriable error.
    assert_eq!(end(&fixture, 7, 3, true, &[0]), [NONE]);
    let late = produce(&fixture, 12, &[(0, batch(7, 3, 0))]);
    for _ in 0..2 {
        assert_eq!(end(&fixture, 7, 3, true, &[0]), [NONE]);
        coordinators.respond(&fixture, NONE);
    }
    assert_eq!((outcomes(&late, 12), coordinators.count()), (vec![(ErrorCode::NotEnoughReplicas, -1)], 0));
}

#[test]
fn a_request_may_have_transactional_batches_of_only_one_producer() {
    let (fixture, coordinators) = fixture();
    let mixed = produce(&fixture, 11, &[(0, batch(7, 0, 0)), (1, batch(8, 0, 0))]);
    assert_eq!(outcomes(&mixed, 11), [(ErrorCode::InvalidProducerIdMapping, -1); 2]);
    let nameless = ProduceRequest { transactional_id: None, ..request(-1, &[("a", 0, &batch(7, 0, 0))]) };
    let refused = outcomes(&fixture.send(11, &nameless), 11);
    assert_eq!(refused, [(ErrorCode::TransactionalIdAuthorizationFailed, -1)]);
    // After a transaction timeout, batches of two epochs can be queued. The later epoch gets its own verification.
    let old = produce(&fixture, 11, &[(0, batch(7, 0, 0))]);
    let new = produce(&fixture, 11, &[(0, batch(7, 1, 0))]);
    assert_eq!(coordinators.respond(&fixture, ErrorCode::ProducerFenced).producer.epoch, ProducerEpoch(0));
    assert_eq!(outcomes(&old, 11), [(ErrorCode::InvalidProducerEpoch, -1)]);
    assert_eq!(coordinators.respond(&fixture, NONE).producer.epoch, ProducerEpoch(1));
    assert_eq!(outcomes(&new, 11), [(NONE, 0)]);
}

/// Fetches partition 0 of `a`, with an isolation level.
fn fetch(fixture: &Fixture, isolation_level: i8, offset: i64) -> Pending {
    let partition = FetchPartition {
        partition: 0,
        current_leader_epoch: -1,
        fetch_offset: offset,
        last_fetched_epoch: -1,
        log_start_offset: -1,
        partition_max_bytes: 1 << 20,
        ..Default::default()
    };
    let topic = FetchTopic { topic: "a".to_owned(), partitions: vec![partition], ..Default::default() };
    let request = FetchRequest {
        replica_id: -1,
        max_wait_ms: 1_000,
        min_bytes: 1,
        max_bytes: 1 << 20,
        isolation_level,
        session_epoch: -1,
        topics: vec![topic],
        ..Default::default()
    };
    fixture.send(11, &request)
}

/// The last stable offset, the aborted transactions as producer and first offset, and whether there are records.
fn fetched(pending: &Pending) -> (i64, Option<Vec<(i64, i64)>>, bool) {
    let response: FetchResponse = take_response(pending, 11);
    let found = &response.responses[0].partitions[0];
    assert_eq!(code(found.error_code), NONE);
    let aborted = found.aborted_transactions.as_ref();
    let aborted = aborted.map(|all| all.iter().map(|one| (one.producer_id, one.first_offset)).collect());
    (found.last_stable_offset, aborted, found.records.as_ref().is_some_and(|records| !records.is_empty()))
}

/// A `read_committed` fetch returns nothing at or beyond the last stable offset, and waits if there is nothing below
/// it. It lists exactly the aborted transactions that overlap the returned records.
#[test]
fn read_committed_fetches_wait_for_the_marker() {
    let (fixture, _) = fixture();
    let plain = || fixture.append("a", 0, &[1_000_000], BatchOptions::default());
    let of = |producer| BatchOptions {
        producer_id: ProducerId(producer),
        producer_epoch: ProducerEpoch(0),
        base_sequence: 0,
        is_transactional: true,
        ..BatchOptions::default()
    };
    assert_eq!(plain(), 0);
    fixture.append("a", 0, &[1_000_000], of(7));
    fixture.append("a", 0, &[1_000_000], of(8));
    assert_eq!(fetched(&fetch(&fixture, 1, 0)), (1, Some(vec![]), true));
    assert_eq!(
        fetched(&fetch(&fixture, 0, 1)),
        (1, None, true),
        "`read_uncommitted` reads to the high watermark"
    );
    let waiting = fetch(&fixture, 1, 1);
    plain();
    assert_eq!(end(&fixture, 8, 0, false, &[0]), [NONE]);
    plain();
    assert!(waiting.lock().is_none(), "the first transaction is still open");
    assert_eq!(end(&fixture, 7, 0, true, &[0]), [NONE]);
    assert_eq!(fetched(&waiting), (7, Some(vec![(8, 2)]), true));
    // A fetch after the marker must not list the aborted transaction. The consumer would skip the producer's next
    // committed records.
    assert_eq!(fetched(&fetch(&fixture, 1, 5)), (7, Some(vec![]), true));
    // At the log end, the fetch waits as usual.
    let waiting = fetch(&fixture, 1, 7);
    assert!(waiting.lock().is_none());
    plain();
    assert_eq!(fetched(&waiting), (8, Some(vec![]), true));
    // With an open transaction's first record deleted, the last stable offset is the log start offset.
    fixture.append("a", 0, &[1_000_000], of(9));
    plain();
    fixture.partition("a", 0).log().delete_records(chronik_types::Offset(9)).unwrap();
    let waiting = fetch(&fixture, 1, 9);
    fixture.advance(1_000);
    assert_eq!(fetched(&waiting), (9, Some(vec![]), false));
}

/// Kafka's `Admin` builds its abort request from these fields (KIP-664).
#[test]
fn an_open_transaction_can_be_aborted_with_the_values_from_describe_producers() {
    let (fixture, _) = fixture();
    let options = BatchOptions {
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(4),
        base_sequence: 0,
        is_transactional: true,
        ..BatchOptions::default()
    };
    let first_offset = fixture.append("a", 0, &[1_000_000], options);
    let describe = || {
        let topics = vec![TopicRequest { name: "a".to_owned(), partition_indexes: vec![0] }];
        let response: DescribeProducersResponse = fixture.call(0, &DescribeProducersRequest { topics });
        let found = &response.topics[0].partitions[0].active_producers[0];
        (found.producer_id, found.producer_epoch, found.coordinator_epoch, found.current_txn_start_offset)
    };
    assert_eq!(describe(), (7, 4, -1, first_offset));
    assert_eq!(end(&fixture, 7, 4, false, &[0]), [NONE]);
    assert_eq!(describe(), (7, 4, 3, -1));
    assert_eq!(fixture.partition("a", 0).last_stable_offset(), fixture.partition("a", 0).high_watermark());
}

/// Mock coordinators that report these active producers. `None` means that they are unreachable.
struct KnownProducers(Mutex<Option<BTreeSet<ProducerId>>>);

impl ActiveProducers for KnownProducers {
    fn timeout_ms_max(&self) -> u64 {
        600_000
    }

    fn query(&self, now: Now, _producers: BTreeSet<ProducerId>, done: ActiveProducersCallback) {
        done(now, self.0.lock().clone());
    }
}

/// An unclean election may lose a marker.
#[test]
fn a_transaction_unknown_to_all_coordinators_is_eventually_aborted() {
    let (fixture, _) = fixture();
    let known_producers = Arc::new(KnownProducers(Mutex::new(None)));
    let active_producers = Arc::clone(&known_producers) as Arc<dyn ActiveProducers>;
    let receiver = &fixture.broker.marker_receiver;
    HangingTransactions::watch(fixture.clock.now(), &fixture.broker.partitions, receiver, active_producers);
    for producer_id in [7, 8] {
        let options = BatchOptions {
            producer_id: ProducerId(producer_id),
            producer_epoch: ProducerEpoch(4),
            base_sequence: 0,
            is_transactional: true,
            ..BatchOptions::default()
        };
        fixture.append("a", 0, &[1_000_000], options);
    }
    let partition = fixture.partition("a", 0);
    let open = || -> Vec<i64> {
        partition.log().open_transactions().iter().map(|open| open.producer_id.get()).collect()
    };
    fixture.advance(60_000);
    fixture.advance(600_000);
    assert_eq!(open(), [7, 8], "a coordinator may still be about to end them");
    fixture.advance(60_000);
    assert_eq!(open(), [7, 8], "some coordinators were unreachable");
    for known in [&[8][..], &[7, 8], &[8]] {
        *known_producers.0.lock() = Some(known.iter().copied().map(ProducerId).collect());
        fixture.advance(60_000);
        assert_eq!(open(), [7, 8], "a coordinator that has just returned may report it at the next check");
    }
    fixture.advance(60_000);
    assert_eq!(open(), [8]);
    assert_eq!(partition.last_stable_offset().get(), 1);
}

/// A topic that validates payloads, so that every batch waits for the worker, which runs when the test says so.
struct Validating {
    fixture: Fixture,
    coordinators: Arc<MockCoordinators>,
    jobs: Arc<Mutex<Vec<Job>>>,
}

type Job = Box<dyn FnOnce() + Send>;

impl Validating {
    fn new() -> Self {
        let ((fixture, coordinators), jobs) = (fixture(), Arc::<Mutex<Vec<Job>>>::default());
        apply(&fixture, vec![SetFormatVersion::new(SCHEMA_REGISTRY_FORMAT).into()]);
        let enable =
            |name| SetConfig::new(&ConfigResource::Topic("a".into()), name, Some("true".to_owned())).into();
        // The batches have no keys, which are exempt.
        apply(&fixture, ["confluent.key.schema.validation", "schema.validation.payload"].map(enable).into());
        let queue = Arc::clone(&jobs);
        let payloads = move |job| {
            queue.lock().push(job);
            true
        };
        fixture.threads.divert_pool_jobs(Box::new(payloads));
        Self { fixture, coordinators, jobs }
    }

    fn send(&self, sequence: i32) -> Pending {
        produce(&self.fixture, 11, &[(0, batch(7, 0, sequence))])
    }

    fn only_job(&self) -> Job {
        let mut jobs = self.jobs.lock();
        assert_eq!(jobs.len(), 1, "only the head of the queue is checked");
        jobs.remove(0)
    }
}

#[test]
fn batches_wait_for_the_coordinator_and_then_for_their_schemas_in_order() {
    let topic = Validating::new();
    let mut pending = vec![topic.send(0), topic.send(1)];
    assert!(topic.jobs.lock().is_empty(), "the transaction is verified first");
    topic.coordinators.respond(&topic.fixture, NONE);
    // The transaction is not open yet, but will be when this batch is the head.
    pending.push(topic.send(2));
    for (offset, at) in (0..).zip(0..pending.len()) {
        assert!(pending[at..].iter().all(|it| it.lock().is_none()));
        topic.only_job()();
        assert_eq!(outcomes(&pending[at], 11), [(NONE, offset)]);
    }
    assert_eq!((topic.coordinators.count(), topic.jobs.lock().len()), (0, 0));
}

#[test]
fn a_batch_whose_transaction_ends_during_the_check_of_its_schemas_is_rejected() {
    let topic = Validating::new();
    let pending = topic.send(0);
    topic.coordinators.respond(&topic.fixture, NONE);
    assert_eq!(end(&topic.fixture, 7, 0, false, &[0]), [NONE]);
    topic.only_job()();
    assert_eq!(outcomes(&pending, 11), [(ErrorCode::NotEnoughReplicas, -1)]);
    assert!(topic.fixture.partition("a", 0).log().open_transactions().is_empty());
}

#[test]
fn an_interrupted_check_fails_the_queue_and_later_batches_wait_for_the_first() {
    let topic = Validating::new();
    let pending = [topic.send(0), topic.send(1)];
    topic.coordinators.respond(&topic.fixture, NONE);
    drop(topic.only_job());
    assert_eq!(pending.map(|it| outcomes(&it, 11)[0].0), [ErrorCode::NotEnoughReplicas; 2]);
    let early = topic.send(2);
    topic.coordinators.respond(&topic.fixture, NONE);
    topic.only_job()();
    assert_eq!(outcomes(&early, 11), [(ErrorCode::LeaderNotAvailable, -1)]);
    let retried = topic.send(0);
    topic.coordinators.respond(&topic.fixture, NONE);
    topic.only_job()();
    assert_eq!(outcomes(&retried, 11), [(NONE, 0)]);
}
