//! A decided transaction completes exactly once, even across coordinator failovers.

use std::collections::BTreeSet;

use chronik_types::ErrorCode::{InvalidTxnState, ProducerFenced};

use crate::harness::{
    COMPLETE_ABORT, COMPLETE_COMMIT, EMPTY, Harness, ONGOING, PREPARE_COMMIT, TIMEOUT_MS, value,
};

/// The client retries because the response was lost.
#[test]
fn retried_end_txn_gets_the_same_response_even_after_a_failover() {
    for version in [4, 5] {
        let mut harness = Harness::new();
        let producer = harness.init(None).unwrap();
        harness.add(version, producer, 0).unwrap();
        let first = harness.end(version, producer, true).unwrap();
        assert_eq!(harness.end(version, producer, true), Ok(first));
        harness.fail_over();
        assert_eq!(harness.end(version, producer, true), Ok(first));
    }
}

/// The same for `InitProducerId`: Kafka's next coordinator fences the client instead (KAFKA-20357).
#[test]
fn retried_epoch_bump_gets_the_same_epoch_even_after_a_failover() {
    let mut harness = Harness::new();
    let first = harness.init(None).unwrap();
    let next = harness.init(Some(first)).unwrap();
    assert_eq!(next, (first.0, 1));
    assert_eq!(harness.init(Some(first)), Ok(next));
    harness.fail_over();
    assert_eq!(harness.init(Some(first)), Ok(next));
}

/// A coordinator may fail between the decision and the last marker.
#[test]
fn each_new_coordinator_resumes_writing_markers() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    harness.add(3, producer, 1).unwrap();
    harness.auto_write_markers = false;
    harness.end(4, producer, true).unwrap();
    let mut numbers = BTreeSet::new();
    for _ in 0..3 {
        harness.fail_over();
        let markers = harness.markers.pop().unwrap();
        assert!(markers.commits);
        assert_eq!(markers.partitions.iter().count(), 2, "progress is not persisted");
        assert_eq!(harness.state().0, PREPARE_COMMIT);
        numbers.insert(markers.number);
        harness.markers.push(markers);
    }
    assert_eq!(numbers.len(), 1, "the markers keep their number");
    let markers = harness.markers.pop().unwrap();
    let effects = harness.coordinator.markers_written(harness.now, markers.number, &markers.partitions);
    harness.execute(effects);
    assert_eq!(harness.state().0, COMPLETE_COMMIT);
}

#[test]
fn failed_completion_write_is_retried() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    harness.auto_write_markers = false;
    harness.end(4, producer, true).unwrap();
    harness.append_error = Some(chronik_types::ErrorCode::NotEnoughReplicas);
    harness.write_all_markers();
    assert_eq!(harness.state().0, PREPARE_COMMIT);
    harness.advance(1_000);
    assert_eq!(harness.state().0, COMPLETE_COMMIT);
}

/// A client cannot know whether a partition was added, so it may abort an empty transaction.
#[test]
fn empty_transaction_can_be_aborted_but_not_committed() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    assert_eq!(harness.end(5, producer, true), Err(InvalidTxnState));
    let next = harness.end(5, producer, false).unwrap();
    assert_eq!(next, (producer.0, 1));
    assert_eq!(harness.state(), (COMPLETE_ABORT, next));
}

/// librdkafka may wait in `send_offsets_to_transaction` for a dead broker until one of its connections closes.
#[test]
fn producers_connection_is_closed_on_timeout_or_failover_of_an_open_transaction() {
    let mut harness = Harness::new();
    harness.connection = 5;
    let producer = harness.init(None).unwrap();
    for commits in [true, false] {
        harness.add(3, producer, 0).unwrap();
        harness.end(3, producer, commits).unwrap();
    }
    harness.connection = 6;
    harness.add(3, producer, 0).unwrap();
    harness.advance(u64::from(TIMEOUT_MS.unsigned_abs()) - 1);
    assert_eq!(harness.ended_connections, [0; 0]);
    harness.advance(1);
    assert_eq!((harness.state().0, &*harness.ended_connections), (COMPLETE_ABORT, &[6][..]));
    // The next coordinator does not know the connection, so the previous one closes it.
    let producer = harness.init(None).unwrap();
    harness.fail_over();
    assert_eq!(harness.ended_connections, [6], "no transaction is open");
    harness.add(3, producer, 0).unwrap();
    harness.fail_over();
    assert_eq!(harness.ended_connections, [6, 6]);
    harness.advance(TIMEOUT_MS.unsigned_abs().into());
    assert_eq!((harness.state().0, harness.ended_connections.len()), (COMPLETE_ABORT, 2));
}

/// The abort bumps the epoch once, and the producer can recover with `InitProducerId`.
#[test]
fn timed_out_transaction_is_aborted_and_its_producer_fenced() {
    for (end, add) in [(4, 3), (5, 5)] {
        let mut harness = Harness::new();
        let producer = harness.init(None).unwrap();
        harness.add(add, producer, 0).unwrap();
        harness.advance(TIMEOUT_MS.unsigned_abs().into());
        assert_eq!(harness.state(), (COMPLETE_ABORT, (producer.0, 1)), "the epoch is bumped once");
        assert_eq!(harness.end(end, producer, true), Err(ProducerFenced));
        assert_eq!(harness.add(3, producer, 0), Err(ProducerFenced));
        // The client may continue, because no other producer has taken over.
        assert_eq!(harness.init(Some(producer)), Ok((producer.0, 1)));
    }
}

/// A failover neither restarts nor shortens the timeout.
#[test]
fn loaded_transaction_keeps_its_remaining_time() {
    let mut harness = Harness::new();
    let producer = harness.init(None).unwrap();
    harness.add(3, producer, 0).unwrap();
    harness.advance(20_000);
    harness.fail_over();
    harness.advance(39_999);
    assert_eq!(harness.state().0, ONGOING);
    harness.advance(1);
    assert_eq!(harness.state().0, COMPLETE_ABORT);
    // By the previous coordinator's clock, it may have started in the future.
    let mut begun = value(ONGOING, 5);
    begun.transaction_start_timestamp_ms += 86_400_000;
    let mut harness = Harness::with(&begun);
    harness.advance(TIMEOUT_MS.unsigned_abs().into());
    assert_eq!(harness.state().0, COMPLETE_ABORT);
}

/// Epochs can run out in `EndTxn`, in a timeout abort and in `InitProducerId`.
#[test]
fn exhausted_epoch_rotates_the_producer_id() {
    let last = i16::MAX - 1;
    let mut harness = Harness::with(&value(ONGOING, last));
    let next = harness.end(5, (7, last), true).unwrap();
    assert_ne!(next.0, 7);
    assert_eq!(next.1, 0);
    assert_eq!(harness.state(), (COMPLETE_COMMIT, next));
    assert_eq!(harness.end(5, (7, last), true), Ok(next), "a retry gets the same response");

    let mut harness = Harness::with(&value(ONGOING, last));
    harness.advance(TIMEOUT_MS.unsigned_abs().into());
    let (status, after_timeout) = harness.state();
    assert_eq!((status, after_timeout.1), (COMPLETE_ABORT, 0));
    assert_ne!(after_timeout.0, 7);

    let mut harness = Harness::with(&value(EMPTY, last));
    let after_init = harness.init(None).unwrap();
    assert_eq!(after_init.1, 0);
    assert_ne!(after_init.0, 7);
}

/// The client's request version decides, not the cluster's `transaction.version`.
#[test]
fn markers_carry_the_epoch_that_their_client_expects() {
    for (version, add, epoch, transaction_version) in [(4, 3, 0, 0), (5, 5, 1, 2)] {
        let mut harness = Harness::new();
        let producer = harness.init(None).unwrap();
        harness.add(add, producer, 0).unwrap();
        harness.auto_write_markers = false;
        harness.end(version, producer, true).unwrap();
        let markers = &harness.markers[0];
        assert_eq!(markers.producer.epoch.get(), epoch);
        assert_eq!(markers.transaction_version, transaction_version);
    }
}

#[test]
fn wall_clock_jump_does_not_affect_the_timeout() {
    for jump_ms in [86_400_000, -86_400_000] {
        let mut harness = Harness::new();
        let producer = harness.init(None).unwrap();
        harness.add(3, producer, 0).unwrap();
        harness.now.wall.0 += jump_ms;
        harness.add(3, producer, 1).unwrap();
        harness.advance(u64::from(TIMEOUT_MS.unsigned_abs()) - 1);
        assert_eq!(harness.state().0, ONGOING, "{jump_ms}");
        harness.advance(1);
        assert_eq!(harness.state().0, COMPLETE_ABORT, "{jump_ms}");
    }
}
