//! The response to each request, by API version and transaction state.

use chronik_coordinator::{Coordinator as _, TransactionConfig, TransactionCoordinator, TransactionResponse};
use chronik_protocol::messages::InitProducerIdRequest;
use chronik_types::ErrorCode;
use chronik_types::ErrorCode::{
    ConcurrentTransactions, CoordinatorLoadInProgress, CoordinatorNotAvailable, InvalidProducerEpoch,
    InvalidProducerIdMapping, InvalidRequest, InvalidTransactionTimeout, InvalidTxnState, NotCoordinator,
    ProducerFenced, TransactionAbortable,
};

use crate::harness::{
    COMPLETE_ABORT, COMPLETE_COMMIT, EMPTY, Harness, ID, ONGOING, PARK_MS, PREPARE_ABORT, PREPARE_COMMIT,
    RequestResult, value,
};

#[test]
fn transaction_completes_under_both_protocol_versions() {
    let mut harness = Harness::new();
    let first = harness.init(None).unwrap();
    assert_eq!(first.1, 0);
    // A client of the original protocol keeps its epoch.
    harness.add(3, first, 0).unwrap();
    harness.add(3, first, 1).unwrap();
    let written = harness.log.len();
    harness.add(3, first, 1).unwrap();
    assert_eq!(harness.log.len(), written, "a partition that is already added is not written again");
    assert_eq!(harness.state(), (ONGOING, first));
    harness.end(4, first, true).unwrap();
    assert_eq!(harness.state(), (COMPLETE_COMMIT, first));
    // A client of transaction version 2 gets a new epoch with each `EndTxn` (KIP-890).
    harness.add(5, first, 0).unwrap();
    let next = (first.0, 1);
    assert_eq!(harness.end(5, first, false), Ok(next));
    assert_eq!(harness.state(), (COMPLETE_ABORT, next));
}

#[test]
fn end_txn_response_waits_for_the_decision_but_not_for_markers() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    (harness.auto_commit, harness.auto_write_markers) = (false, false);
    let end = harness.send_end(4, producer, true);
    assert!(!harness.responses.contains_key(&end), "GROUP-1");
    harness.commit_all();
    harness.response(end).unwrap();
    assert_eq!(harness.state().0, PREPARE_COMMIT);
    assert_eq!(harness.markers.len(), 1);
}

/// The result of `EndTxn` in each transaction state.
#[test]
fn end_txn_result_depends_on_the_transaction_state() {
    let raised: RequestResult = Ok((7, 6));
    let again: RequestResult = Ok((7, 5));
    // Columns: abort and commit with the previous epoch, then abort and commit with the current epoch.
    let table = [
        (EMPTY, [Err(ProducerFenced), Err(ProducerFenced), raised, Err(InvalidTxnState)]),
        (COMPLETE_ABORT, [again, Err(ProducerFenced), raised, Err(InvalidTxnState)]),
        (COMPLETE_COMMIT, [Err(InvalidTxnState), again, raised, Err(InvalidTxnState)]),
        (
            PREPARE_ABORT,
            [Err(ConcurrentTransactions), Err(ProducerFenced), Err(ProducerFenced), Err(ProducerFenced)],
        ),
        (
            PREPARE_COMMIT,
            [Err(InvalidTxnState), Err(ConcurrentTransactions), Err(ProducerFenced), Err(ProducerFenced)],
        ),
    ];
    for (status, expected) in table {
        let cases = [(4, false), (4, true), (5, false), (5, true)];
        for ((epoch, commits), expected) in cases.into_iter().zip(expected) {
            let mut harness = stuck(status);
            let end = harness.send_end(5, (7, epoch), commits);
            harness.advance(PARK_MS);
            assert_eq!(harness.response(end), expected, "state {status}, epoch {epoch}, commits: {commits}");
        }
        assert_eq!(stuck(status).end(5, (8, 5), true), Err(InvalidProducerIdMapping));
    }
    // A client that keeps its epoch.
    let table = [
        (EMPTY, [Err(InvalidTxnState); 2]),
        (COMPLETE_ABORT, [again, Err(InvalidTxnState)]),
        (COMPLETE_COMMIT, [Err(InvalidTxnState), again]),
        (PREPARE_ABORT, [Err(ConcurrentTransactions), Err(InvalidTxnState)]),
        (PREPARE_COMMIT, [Err(InvalidTxnState), Err(ConcurrentTransactions)]),
    ];
    for (status, expected) in table {
        for (commits, expected) in [false, true].into_iter().zip(expected) {
            let mut harness = stuck(status);
            let end = harness.send_end(4, (7, 5), commits);
            harness.advance(PARK_MS);
            assert_eq!(harness.response(end), expected, "state {status}, commits: {commits}");
        }
        assert_eq!(stuck(status).end(4, (7, 4), true), Err(ProducerFenced));
    }
}

/// An id in this state, whose markers are never written.
fn stuck(status: i8) -> Harness {
    let mut harness = Harness::new();
    harness.auto_write_markers = false;
    let mut value = value(status, 5);
    if [PREPARE_ABORT, PREPARE_COMMIT].contains(&status) {
        let partitions = chronik_protocol::messages::transaction_log_value::PartitionsSchema {
            topic: "orders".to_owned(),
            partition_ids: vec![0],
        };
        value.transaction_partitions = Some(vec![partitions]);
    }
    harness.log.push(crate::harness::record(&value));
    harness.fail_over();
    harness
}

#[test]
fn fencing_error_depends_on_the_request_version() {
    let mut harness = Harness::new();
    let old = harness.init(None).unwrap();
    harness.init(None).unwrap();
    assert_eq!(harness.add(1, old, 0), Err(InvalidProducerEpoch));
    assert_eq!(harness.add(2, old, 0), Err(ProducerFenced));
    assert_eq!(harness.end(1, old, true), Err(InvalidProducerEpoch));
    assert_eq!(harness.end(2, old, true), Err(ProducerFenced));
    let unknown = Some((old.0 + 100, 0));
    let request = harness.send_init(3, unknown);
    assert_eq!(harness.response(request), Err(InvalidProducerEpoch));
    assert_eq!(harness.init(unknown), Err(ProducerFenced));
}

#[test]
fn verification_reports_whether_a_partition_is_in_the_transaction() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    assert_eq!(harness.verify(producer, 0), ErrorCode::None);
    assert_eq!(harness.verify(producer, 1), TransactionAbortable);
    assert_eq!(harness.verify((producer.0, 7), 0), ProducerFenced);
    assert_eq!(harness.verify((producer.0 + 1, 0), 0), InvalidProducerIdMapping);
}

#[test]
fn invalid_init_producer_id_is_rejected_without_a_write() {
    let mut harness = Harness::new();
    assert_eq!(harness.init(Some((5, -1))), Err(InvalidRequest));
    for timeout_ms in [0, -1, 900_001] {
        let context = harness.context(5);
        let request = InitProducerIdRequest {
            transactional_id: Some(ID.to_owned()),
            transaction_timeout_ms: timeout_ms,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        };
        let effects = harness.coordinator.init_producer_id(harness.now, &context, &request);
        harness.execute(effects);
        assert_eq!(harness.response(context.request_id), Err(InvalidTransactionTimeout), "{timeout_ms}");
    }
    assert!(harness.log.is_empty());
}

#[test]
fn loading_or_unloaded_coordinator_rejects_requests() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    harness.auto_commit = false;
    let end = harness.send_end(4, producer, true);
    let parked = harness.send_add(3, producer, 1);
    let effects = harness.coordinator.unload();
    harness.execute(effects);
    assert_eq!(harness.response(end), Err(NotCoordinator));
    assert_eq!(harness.response(parked), Err(NotCoordinator));
    assert_eq!(harness.end(4, producer, true), Err(NotCoordinator));
    harness.coordinator = TransactionCoordinator::new(TransactionConfig::default(), 9);
    assert_eq!(harness.end(4, producer, true), Err(CoordinatorLoadInProgress));
}

#[test]
fn failed_write_fails_the_request_and_changes_nothing() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.append_error = Some(ErrorCode::NotEnoughReplicas);
    assert_eq!(harness.add(3, producer, 0), Err(CoordinatorNotAvailable));
    assert_eq!(harness.state().0, EMPTY);
    harness.add(3, producer, 0).unwrap();
}

/// KAFKA-17754.
#[test]
fn delayed_end_txn_does_not_end_the_next_transaction() {
    let mut harness = Harness::new();
    harness.connection = 3;
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    // Its EndTxn is delayed, so the client reconnects and retries.
    harness.connection = 4;
    harness.end(4, producer, true).unwrap();
    harness.add(3, producer, 1).unwrap();
    harness.connection = 3;
    for late in [harness.send_end(4, producer, true), harness.send_add(3, producer, 0)] {
        assert_eq!(harness.responses.remove(&late), Some(TransactionResponse::Superseded));
    }
    assert_eq!(harness.state().0, ONGOING);
}

#[test]
fn new_producer_may_have_an_older_connection_than_the_fenced_one() {
    let mut harness = Harness::new();
    harness.connection = 8;
    let first = harness.init(None).unwrap();
    harness.connection = 3;
    harness.auto_commit = false;
    let request = harness.send_init(5, None);
    // The first producer continues until it is fenced.
    harness.connection = 9;
    let add = harness.send_add(3, first, 0);
    harness.commit_all();
    assert_eq!(harness.response(add), Err(ProducerFenced));
    harness.connection = 3;
    harness.auto_commit = true;
    let next = harness.response(request).unwrap();
    harness.add(3, next, 0).unwrap();
}

#[test]
fn concurrent_request_is_parked_before_it_is_rejected() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    harness.auto_write_markers = false;
    harness.end(4, producer, true).unwrap();
    let add = harness.send_add(3, producer, 0);
    assert!(!harness.responses.contains_key(&add), "the markers are in flight");
    harness.write_all_markers();
    harness.response(add).unwrap();
    // The wait is bounded.
    harness.end(4, producer, true).unwrap();
    let add = harness.send_add(3, producer, 0);
    harness.advance(PARK_MS);
    assert_eq!(harness.response(add), Err(ConcurrentTransactions));
}

#[test]
fn request_fails_if_its_write_never_commits() {
    let mut harness = Harness::new();
    harness.auto_commit = false;
    let request = harness.send_init(5, None);
    harness.advance(10_000);
    assert_eq!(harness.response(request), Err(CoordinatorNotAvailable));
}
