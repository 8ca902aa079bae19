//! Only the newest producer of a transactional id can write.

use chronik_types::ErrorCode::{ConcurrentTransactions, CoordinatorNotAvailable, ProducerFenced};

use crate::harness::{COMPLETE_ABORT, Harness, ONGOING, PARK_MS};

#[test]
fn new_producer_aborts_its_predecessors_transaction() {
    let mut harness = Harness::new();
    let old = harness.init(None).unwrap();
    harness.add(3, old, 0).unwrap();
    let new = harness.init(None).unwrap();
    assert_eq!(new, (old.0, 2), "epoch 1 only fences the old producer");
    assert_eq!(harness.add(3, old, 0), Err(ProducerFenced));
    harness.add(3, new, 0).unwrap();
}

#[test]
fn request_outlasts_a_completion_of_six_round_trips_of_100_ms() {
    let mut harness = Harness::new();
    let old = harness.init(None).unwrap();
    harness.add(3, old, 0).unwrap();
    harness.auto_write_markers = false;
    let request = harness.send_init(5, None);
    harness.advance(600);
    harness.write_all_markers();
    assert_eq!(harness.response(request), Ok((old.0, 2)));
}

/// Otherwise repeated failures would exhaust the epochs.
#[test]
fn failed_fencing_write_consumes_no_epoch() {
    let mut harness = Harness::new();
    let old = harness.init(None).unwrap();
    harness.add(3, old, 0).unwrap();
    for _ in 0..3 {
        harness.append_error = Some(chronik_types::ErrorCode::NotEnoughReplicas);
        assert_eq!(harness.init(None), Err(CoordinatorNotAvailable));
        assert_eq!(harness.state(), (ONGOING, old));
    }
    harness.auto_write_markers = false;
    let request = harness.send_init(5, None);
    harness.advance(PARK_MS);
    assert_eq!(harness.response(request), Err(ConcurrentTransactions));
    harness.write_all_markers();
    assert_eq!(harness.state(), (COMPLETE_ABORT, (old.0, 1)));
    assert_eq!(harness.init(None), Ok((old.0, 2)));
}

/// The requests wait for each other's writes.
#[test]
fn concurrent_initializations_get_distinct_epochs() {
    let mut harness = Harness::new();
    harness.auto_commit = false;
    let request: Vec<_> = (0..3).map(|_| harness.send_init(5, None)).collect();
    while !harness.appended.is_empty() {
        harness.commit_all();
    }
    let epochs: Vec<_> = request.into_iter().map(|request| harness.response(request).unwrap().1).collect();
    assert_eq!(epochs, [0, 1, 2]);
}

/// A client that has just received a new producer id must not be fenced by its old state.
#[test]
fn pending_transition_is_checked_before_producer_and_epoch() {
    let last = i16::MAX - 1;
    let mut harness = Harness::with(&crate::harness::value(ONGOING, last));
    harness.auto_write_markers = false;
    let next = harness.end(5, (7, last), true).unwrap();
    harness.auto_commit = false;
    harness.write_all_markers();
    let add = harness.send_add(5, next, 0);
    assert!(!harness.responses.contains_key(&add), "the record with the new id is uncommitted");
    harness.commit_all();
    harness.response(add).unwrap();
}

#[test]
fn fenced_producers_end_txn_does_not_get_its_successors_epoch() {
    let mut harness = Harness::new();
    let old = harness.init(None).unwrap();
    let new = harness.init(None).unwrap();
    harness.add(3, new, 0).unwrap();
    harness.end(4, new, false).unwrap();
    assert_eq!(harness.end(5, old, false), Err(ProducerFenced));
}

/// Kafka 4.3.1 aborts that transaction, which fences both producers.
#[test]
fn fenced_producers_init_does_not_abort_its_successors_transaction() {
    let mut harness = Harness::new();
    let old = harness.init(None).unwrap();
    let new = harness.init(None).unwrap();
    harness.add(3, new, 0).unwrap();
    assert_eq!(harness.init(Some(old)), Err(ProducerFenced));
    assert_eq!(harness.state(), (ONGOING, new));
    // The transaction's own producer may still abort it this way, and continue.
    assert_eq!(harness.init(Some(new)), Ok((new.0, new.1 + 1)));
}
